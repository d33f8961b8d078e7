//! Invalid commands get exact error texts, reach no primary, and close the connection only after a framing error.

use std::collections::BTreeSet;

use support::scripted::Recorded;
use support::{ByteClient, Kind, ScriptedNode, Value};

use crate::common::texts::error;
use crate::common::{Rig, patient, start, with_usage};

/// A request and its expected error, without the leading `-` and the CRLF.
type Row = (Vec<String>, String);

fn row(line: &str, error: &str) -> Row {
    (line.split(' ').map(str::to_owned).collect(), error.to_owned())
}

const OWNER: &str = "ERR invalid owner: 1 to 200 bytes";
const TOKEN: &str = "ERR invalid token: 1 to 256 bytes";

fn arity() -> Vec<Row> {
    let counts = [
        ("rlock", &["RLOCK", "RLOCK k"][..]),
        ("runlock", &["RUNLOCK", "runlock k", "RUNLOCK k t x"]),
        ("rextend", &["REXTEND", "REXTEND k t", "rExtend k t 1000 x"]),
    ];
    let rows = counts.into_iter().flat_map(|(name, lines)| lines.iter().map(move |line| (name, line)));
    rows.map(|(name, line)| row(line, &error::arity(name))).collect()
}

fn times() -> Vec<Row> {
    let mut rows = Vec::new();
    for number in ["x", "", "+5000", " 5000", "5000 ", "05000", "5000.0", "0x10", "9223372036854775808", "5e3"] {
        rows.push((vec!["RLOCK".into(), "k".into(), number.into()], error::NOT_AN_INTEGER.into()));
        rows.push((vec!["REXTEND".into(), "k".into(), "t".into(), number.into()], error::NOT_AN_INTEGER.into()));
    }
    for number in ["3", "1", "0", "-1", "-9223372036854775808", "2678400001", "9223372036854775807"] {
        for (name, line) in [("rlock", format!("RLOCK k {number}")), ("rextend", format!("REXTEND k t {number}"))] {
            let refusal = if number.starts_with(['2', '9']) { error::above_max_ttl } else { error::invalid_ttl };
            rows.push(row(&line, &refusal(name, 4, error::LONGEST)));
        }
    }
    rows
}

fn names() -> Vec<Row> {
    let (long_key, long_owner, long_token) = ("k".repeat(4097), "o".repeat(201), "t".repeat(257));
    let mut rows = vec![
        row("RLOCK k 1000 NOPE", error::SYNTAX),
        row("RLOCK k 1000 WAIT 5s", "ERR timeout is not an integer or out of range"),
        row("RLOCK k 1000 OWNER", error::SYNTAX),
        row("RLOCK k 1000 OWNER a OWNER b", error::SYNTAX),
        row("RLOCK k 1000 OWNER a owner", error::SYNTAX),
        row("RLOCK k 1000 OWNER a b", error::SYNTAX),
        row(&format!("RLOCK k 1000 OWNER {long_owner}"), OWNER),
        row("RLOCK k 1000 OWNER ", OWNER),
    ];
    for (name, suffix) in [("RLOCK", "1000"), ("RUNLOCK", "t"), ("REXTEND", "t 1000")] {
        rows.push(row(&format!("{name} {long_key} {suffix}"), &error::key_too_long(4096)));
        rows.push(row(&format!("{name} redlock-proxy:x {suffix}"), error::RESERVED));
        rows.push(row(&format!("{name} redlock-proxy: {suffix}"), error::RESERVED));
    }
    for (name, suffix) in [("RUNLOCK k", ""), ("REXTEND k", " 1000")] {
        rows.push(row(&format!("{name} {suffix}"), TOKEN));
        rows.push(row(&format!("{name} {long_token}{suffix}"), TOKEN));
    }
    // Arguments are checked from left to right, and the first error is reported.
    rows.extend([
        row(&format!("RLOCK {long_key} x NOPE"), &error::key_too_long(4096)),
        row("RLOCK redlock-proxy:x x NOPE", error::RESERVED),
        row("RLOCK k x NOPE", error::NOT_AN_INTEGER),
        row("RLOCK k 1000 OWNER  NOPE", OWNER),
        row(&format!("REXTEND k {long_token} x"), TOKEN),
    ]);
    rows
}

fn others() -> Vec<Row> {
    let no_password = "ERR AUTH <password> called without any password configured for the default user. \
                       Are you sure your configuration is correct?";
    let mut rows = vec![
        row("FOO a b", &error::unknown_command("FOO", "'a' 'b' ")),
        row("foo", &error::unknown_command("foo", "")),
        row("GET k", &error::unknown_command("GET", "'k' ")),
        row("CLIENT NOPE", "ERR unknown subcommand 'NOPE'. Try CLIENT HELP."),
        row("client maint_notifications on", "ERR unknown subcommand 'maint_notifications'. Try CLIENT HELP."),
        row("COMMAND NOPE x", "ERR unknown subcommand 'NOPE'. Try COMMAND HELP."),
        row("CONFIG SET save x", "ERR unknown subcommand 'SET'. Try CONFIG HELP."),
        row("AUTH x", no_password),
        row("HELLO 4", "NOPROTO unsupported protocol version"),
        row("HELLO 1", "NOPROTO unsupported protocol version"),
        row("HELLO x", "ERR Protocol version is not an integer or out of range"),
        row("SELECT 1", "ERR DB index is out of range"),
    ];
    // The error shows at most 128 bytes of the name, and 128 bytes of all arguments together.
    let name = "n".repeat(200);
    let shown = error::unknown_command(&"n".repeat(128), "'a' ");
    rows.push(row(&format!("{name} a"), &shown));
    rows.push((
        vec!["a\r\n-ERR forged\r\n".into(), "b\nc\0d".into()],
        error::unknown_command("a  -ERR forged  ", "'b c' "),
    ));
    rows
}

#[tokio::test]
async fn every_invalid_command_has_its_error_text() {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        node.forget_commands();
    }
    let rows: Vec<Row> = [arity(), times(), names(), others()].concat();
    for hello in ["2", "3"] {
        let mut client = proxy.connect().await;
        client.call(&["HELLO", hello]).await;
        for (command, error) in &rows {
            let error = &with_usage(&command[0], error);
            client.send(command).await;
            let found = client.read_reply().await;
            assert_eq!(found, Value::error(error), "{command:?}");
            // The same in a pipeline: the next command is still answered.
            client.send(command).await;
            client.send(&["PING"]).await;
            client.expect_bytes(format!("-{error}\r\n+PONG\r\n")).await;
        }
    }
    for node in &nodes {
        let asked: BTreeSet<String> = node.commands().iter().map(Recorded::name).collect();
        // Only probes are allowed: of the link, and of the subscription, which may also just have been set up. A new
        // proxy also connects once more, to search for long locks.
        let looks = ["ROLE", "TIME", "GET", "SUBSCRIBE", "PING", "CLIENT", "INFO", "SCAN"];
        assert!(asked.iter().all(|name| looks.contains(&name.as_str())), "{asked:?}");
    }
}

#[tokio::test]
async fn options_are_taken_in_any_order_and_case() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let mut client = proxy.connect().await;
    // The argument after OWNER is its value, even if it looks like an option. The minimum and maximum ttl are accepted.
    for (owner, ttl) in [("OWNER", "4"), ("owner", "60000"), ("WAIT", "30000")] {
        let key = support::unique_key("option");
        let reply = client.call(&["rLoCk", &key, ttl, "oWnEr", owner]).await;
        let fine = matches!(&reply, Value::Array(parts) if parts[0].text().starts_with(&format!("{owner}:")));
        // A ttl of 4 ms leaves at most 2 ms of validity, which may run out.
        assert!(fine || (ttl == "4" && reply.is_error_with("NOQUORUM")), "{reply:?}");
    }
}

#[tokio::test]
async fn framing_errors_match_redis_and_close_the_connection() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let long = "x".repeat(70_000);
    let cases: Vec<(Vec<u8>, &str)> = vec![
        (b"*x\r\n".to_vec(), error::MULTIBULK_LENGTH),
        (b"*2147483648\r\n".to_vec(), error::MULTIBULK_LENGTH),
        (b"*99999999999999999999\r\n".to_vec(), error::MULTIBULK_LENGTH),
        (b"*1025\r\n".to_vec(), error::MULTIBULK_LENGTH),
        (b"*1\r\n$x\r\n".to_vec(), error::BULK_LENGTH),
        (b"*1\r\n$-1\r\n".to_vec(), error::BULK_LENGTH),
        (b"*1\r\n$536870913\r\n".to_vec(), error::BULK_LENGTH),
        (b"*1\r\n$1048577\r\n".to_vec(), error::BULK_LENGTH),
        (b"*1\r\n:1\r\n".to_vec(), "ERR Protocol error: expected '$', got ':'"),
        (b"*1\r\n*1\r\n$4\r\nPING\r\n".to_vec(), error::NESTED_ARRAY),
        (format!("*{long}").into_bytes(), error::LONG_MULTIBULK_COUNT),
        (format!("*1\r\n${long}").into_bytes(), error::LONG_BULK_COUNT),
        (long.clone().into_bytes(), error::LONG_INLINE),
        (b"PING \"x\r\n".to_vec(), "ERR Protocol error: unbalanced quotes in request"),
        (b"PING 'x'y\r\n".to_vec(), "ERR Protocol error: unbalanced quotes in request"),
    ];
    for (bytes, error) in cases {
        let mut client = proxy.connect().await;
        // Commands before the framing error are answered, commands after it are not.
        client.send_raw(b"PING\r\n").await;
        client.expect_bytes("+PONG\r\n").await;
        client.send_raw(&bytes).await;
        let _ = client.try_send_raw(b"\r\nPING\r\n").await;
        client.expect_bytes(format!("-{error}\r\n")).await;
        client.expect_eof().await;
    }
}

#[tokio::test]
async fn lenient_framing_of_redis_is_accepted() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let cases: [&[u8]; 6] = [
        b"\r\n\r\nPING\r\n",
        b"*0\r\nPING\r\n",
        b"*-1\r\nPING\r\n",
        b"ping\n",
        b"*1\r\n$4\r\npInG\r\n",
        b"\"PING\"\r\n",
    ];
    let mut client: ByteClient = proxy.connect().await;
    for bytes in cases {
        client.send_raw(bytes).await;
        client.expect_bytes("+PONG\r\n").await;
    }
}

#[tokio::test]
async fn inline_commands_take_and_release_locks() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let key = support::unique_key("inline");
    let mut client = proxy.connect().await;
    client.send_raw(format!("rlock \"{key}\\x00\" 30000 OWNER 'a b'\r\n")).await;
    let token = client.read_reply().await.items()[0].text();
    assert!(token.starts_with("a b:"), "{token}");
    assert_eq!(client.call(&["RUNLOCK", &format!("{key}\0"), &token]).await, Value::Integer(1));
}

#[tokio::test]
async fn errors_are_counted_by_kind() {
    let node = ScriptedNode::start();
    let proxy = start(patient([node.address()])).await;
    let mut client = proxy.connect().await;
    for mistake in ["NOPE", "RLOCK k", "RLOCK k x", "CLIENT NOPE", "HELLO 4"] {
        client.call(&mistake.split(' ').collect::<Vec<_>>()).await;
    }
    client.call(&["RLOCK", &"k".repeat(5000), "1000"]).await;
    client.call(&["AUTH", "x"]).await;
    client.send_raw("*x\r\n").await;
    client.expect_closed().await;
    for (field, count) in [("errors_syntax", 5), ("errors_limit", 1), ("errors_auth", 1), ("errors_protocol", 1)] {
        assert_eq!(proxy.counter(field).await, count, "{field}");
    }
}
