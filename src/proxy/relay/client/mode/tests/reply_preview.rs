use super::*;

fn preview(bytes: &[u8]) -> ReplyPreview<'_> {
    ReplyPreview { kind: bytes.first().copied().unwrap_or_default(), bytes }
}

const HELLO_2: &str = "*4\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:2\r\n";
const HELLO_3: &str = "%2\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:3\r\n";

#[test]
fn protocol_is_read_from_the_hello_reply() {
    for (reply, version) in [
        (HELLO_2, Some(Version::Resp2)),
        (HELLO_3, Some(Version::Resp3)),
        // If the reply was too long to buffer or lacks the field, its type shows the version.
        ("%0\r\n", Some(Version::Resp3)),
        ("*0\r\n", Some(Version::Resp2)),
        ("+OK\r\n", None),
    ] {
        assert_eq!(preview(reply.as_bytes()).protocol(), version, "{reply}");
    }
}

#[test]
fn exec_protocol_comes_from_the_last_hello_not_from_data() {
    let data = "$26\r\n$6\r\nserver\r\n$5\r\nproto\r\n\r\n*2\r\n$5\r\nproto\r\n:3\r\n";
    for (elements, version) in [
        (format!("{HELLO_3}+OK\r\n{HELLO_2}{data}"), Some(Version::Resp2)),
        (format!("{HELLO_2}{HELLO_3}"), Some(Version::Resp3)),
        (data.to_owned(), None),
        (format!("+OK\r\n{}", &HELLO_2[..20]), None),
    ] {
        assert_eq!(preview(format!("*4\r\n{elements}").as_bytes()).last_protocol(), version, "{elements}");
    }
}
