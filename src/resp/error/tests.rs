use proptest::prelude::*;

use super::*;

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn unknown(line: &str) -> String {
    let words = words(line);
    CommandError::unknown_command(&words[0], &words[1..]).to_string()
}

#[test]
fn unknown_command_error_matches_redis() {
    assert_eq!(unknown("FOO a b"), "ERR unknown command 'FOO', with args beginning with: 'a' 'b' ");
    assert_eq!(unknown("foo"), "ERR unknown command 'foo', with args beginning with: ");
}

#[test]
fn errors_truncate_input_like_redis() {
    // The expected replies were recorded from Redis 7.0.15.
    let (f, c) = ("f".repeat(200), "c".repeat(200));
    let shown = format!("ERR unknown command '{}', with args beginning with: ", "f".repeat(128));
    assert_eq!(unknown(&f), shown);
    let shown = format!("ERR unknown command 'foo', with args beginning with: 'a b' '{}' ", "c".repeat(122));
    assert_eq!(CommandError::unknown_command(b"foo", &["a\nb".into(), c.into(), "d".into()]).to_string(), shown);
    assert_eq!(
        CommandError::unknown_subcommand("client", b"a\r\nb").to_string(),
        "ERR unknown subcommand 'a  b'. Try CLIENT HELP."
    );
}

#[test]
fn binary_input_cannot_break_the_error_line() {
    assert_eq!(printable(b"a\xff\xfeb\x1b[31m", 128), "a??b [31m");
    assert_eq!(printable(b"a\0b", 128), "a");
    assert_eq!(printable("ä".as_bytes(), 1), "?");
}

#[test]
fn other_error_messages_are_stable() {
    let texts = [
        (CommandError::Arity("rlock"), "ERR wrong number of arguments for 'rlock' command"),
        (CommandError::Arity("client|setname"), "ERR wrong number of arguments for 'client|setname' command"),
        (CommandError::NoAuthentication, "NOAUTH Authentication required."),
        (CommandError::Syntax, "ERR syntax error"),
        (CommandError::Integer, "ERR value is not an integer or out of range"),
        (
            CommandError::TtlRange { command: "rlock", smallest_ms: 4, largest_ms: 60_000 },
            "ERR invalid expire time in 'rlock' command: 4 to 60000 milliseconds",
        ),
        (CommandError::Owner, "ERR invalid owner: 1 to 200 bytes"),
        (CommandError::Token, "ERR invalid token: 1 to 256 bytes"),
        (CommandError::Holder, "ERR invalid holder: the 12 hex digits that RINSPECT and RLOCKS show"),
        (CommandError::ListedLocks, "ERR COUNT is out of range: 1 to 10000"),
        (CommandError::KeyTooLong(4_096), "ERR key is too long: at most 4096 bytes"),
        (CommandError::KeyReserved, "ERR names beginning with 'redlock-proxy:' are reserved"),
        (CommandError::NoKeys, "ERR numkeys should be greater than 0"),
        (CommandError::MoreKeysThanArguments, "ERR Number of keys can't be greater than number of args"),
        (CommandError::TooManyKeys, "ERR too many keys: at most 64"),
        (CommandError::DuplicateKey, "ERR a key is named twice"),
        (CommandError::Timeout, "ERR timeout is not an integer or out of range"),
        (CommandError::TimeoutNegative, "ERR timeout is negative"),
        (
            CommandError::TimeoutRange(Duration::from_secs(3_600)),
            "ERR timeout is out of range: at most 3600000 milliseconds [MAXWAIT 3600000]",
        ),
        (CommandError::NotifyWithoutPushes, "ERR NOTIFY needs RESP3: send HELLO 3 first"),
        (CommandError::unknown_subcommand("client", b"NOPE"), "ERR unknown subcommand 'NOPE'. Try CLIENT HELP."),
    ];
    for (error, text) in texts {
        assert_eq!(Reply::from(error), Reply::Error(text.into()));
    }
}

proptest! {
    #[test]
    fn an_error_is_one_short_line_whatever_was_sent(words in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..9)) {
        let arguments: Vec<Bytes> = words[1..].iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let line = CommandError::unknown_command(&words[0], &arguments).to_string();
        prop_assert!(!line.contains(char::is_control));
        // 128 bytes each for the name and the arguments, plus the fixed text and the last argument's quotes.
        prop_assert!(line.len() <= 128 + 128 + 56 + 3, "{}", line.len());
    }
}
