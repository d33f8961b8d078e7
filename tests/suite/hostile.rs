//! Malformed input gets an error or a closed connection, uses bounded memory, and does not affect other clients.

use std::time::Duration;

use support::resp::{encode_command, parse};
use support::{ByteClient, Kind, Proxy, TIMEOUT, Value, shared, unique_key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::texts::error;
use crate::common::{Random, granted, patient, start, with_usage};

/// How much the proxy's memory may grow under hostile input. It is far less than the sizes that the test clients
/// announce or send.
const GROWTH_BYTES: u64 = 48 * 1024 * 1024;

/// A dedicated proxy, whose memory use and log are checked at the end of a test.
struct Target {
    proxy: Proxy,
    /// A well-behaved client that must keep being served.
    bystander: ByteClient,
    key: String,
    resident_bytes: u64,
}

impl Target {
    async fn start() -> Self {
        let proxy = start(patient(shared(Kind::any(), 3).await.addresses())).await;
        let bystander = proxy.connect().await;
        let mut target = Self { resident_bytes: 0, proxy, bystander, key: unique_key("bystander") };
        target.is_served().await;
        target.resident_bytes = target.proxy.footprint().resident_bytes;
        target
    }

    /// Asserts that the well-behaved client (`bystander`) can still take and release its lock.
    async fn is_served(&mut self) {
        let lock = granted(&self.bystander.call(&["RLOCK", &self.key, "30000"]).await);
        assert_eq!(self.bystander.call(&["RUNLOCK", &self.key, &lock.token]).await, Value::Integer(1));
    }

    async fn assert_healthy(&mut self) {
        self.is_served().await;
        let resident = self.proxy.footprint().resident_bytes;
        let grown = resident.saturating_sub(self.resident_bytes);
        assert!(grown < GROWTH_BYTES, "grown by {grown} bytes to {resident}");
        let log = self.proxy.log();
        assert!(!log.contains("panicked"), "{log}");
        assert_eq!(self.proxy.exit_status(), None);
    }

    /// Sends `bytes`, half-closes the connection, and returns all replies received until EOF or a reset.
    async fn answers_to(&self, bytes: &[u8]) -> Vec<Value> {
        let stream = TcpStream::connect(self.proxy.address()).await.expect("it accepts");
        let (mut from, mut to) = stream.into_split();
        let sent = async {
            // The proxy may have closed the connection already.
            let _ = to.write_all(bytes).await;
            let _ = to.shutdown().await;
        };
        let mut answer = Vec::new();
        let read = async { while matches!(from.read_buf(&mut answer).await, Ok(read) if read > 0) {} };
        let both = async { tokio::join!(sent, read) };
        timeout(TIMEOUT, both).await.unwrap_or_else(|_| panic!("no end to \"{}\"", bytes.escape_ascii()));
        values(&answer, bytes)
    }
}

/// Parses `answer`, the proxy's response to `bytes`, into replies. Asserts that they are valid RESP and that each error
/// is a single line.
fn values(answer: &[u8], bytes: &[u8]) -> Vec<Value> {
    let mut values = Vec::new();
    let mut rest = answer;
    while !rest.is_empty() {
        match parse(rest) {
            Ok(Some((value, length))) => {
                values.push(value);
                rest = &rest[length..];
            }
            // Truncated by a reset.
            Ok(None) => break,
            Err(reason) => panic!("{reason}: \"{}\" answers \"{}\"", answer.escape_ascii(), bytes.escape_ascii()),
        }
    }
    for value in &values {
        if let Value::Error(line) = value {
            let known = ["ERR ", "NOPROTO ", "WRONGPASS ", "NOQUORUM "].iter().any(|code| line.starts_with(code));
            assert!(known && !line.contains(char::is_control), "{line:?} to \"{}\"", bytes.escape_ascii());
        }
    }
    values
}

#[tokio::test]
async fn announced_lengths_take_no_memory() {
    let mut target = Target::start().await;
    // Announce 300 MB and 300,000 arguments in total, without sending them.
    let mut waiting = Vec::new();
    for _ in 0..300 {
        let mut client = target.proxy.connect().await;
        client.send_raw("*1024\r\n$4\r\nECHO\r\n$1000000\r\nbeginning").await;
        waiting.push(client);
    }
    // The 300 clients, the bystander, and the connection that sends INFO.
    let all_in = async || target.proxy.counter("connected_clients").await == 302;
    support::eventually(all_in, "all of them to be clients").await;
    target.assert_healthy().await;
}

#[tokio::test]
async fn nesting_and_endless_lines_are_refused_at_once() {
    let mut target = Target::start().await;
    let cases: [(Vec<u8>, &str); 6] = [
        ("*1\r\n".repeat(10_000).into_bytes(), error::NESTED_ARRAY),
        (vec![b'*'; 100_000], error::LONG_MULTIBULK_COUNT),
        (vec![0; 1_000_000], error::LONG_INLINE),
        (vec![b'"'; 100_000], error::LONG_INLINE),
        ([&b"*1\r\n$"[..], &vec![b'9'; 1_000_000]].concat(), error::LONG_BULK_COUNT),
        (b"*1\r\n$-2147483648\r\n".to_vec(), error::BULK_LENGTH),
    ];
    for (bytes, error) in cases {
        let answers = target.answers_to(&bytes).await;
        // A client that keeps sending may be reset before it reads the error.
        assert!(answers.is_empty() || answers == [Value::error(error)], "{answers:?}, not {error}");
        target.is_served().await;
    }
    target.assert_healthy().await;
}

#[tokio::test]
async fn nul_bytes_are_ordinary_bytes() {
    let mut target = Target::start().await;
    let nuls = target.answers_to(b"\0\0\0\r\nPING\r\n").await;
    assert_eq!(nuls, [Value::error(error::unknown_command("", "")), Value::simple("PONG")]);
    let split = target.answers_to(b"*2\r\n$4\r\nP\0NG\r\n$3\r\na\0b\r\n").await;
    assert_eq!(split, [Value::error(error::unknown_command("P", "'a' "))]);
    assert_eq!(target.answers_to(b"*2\r\n$4\r\nECHO\r\n$3\r\na\0b\r\n").await, [Value::bulk("a\0b")]);
    target.assert_healthy().await;
}

/// Returns a stream of commands and their expected replies. It mixes arrays and inline commands, and has arguments that
/// look like RESP framing.
fn script() -> (Vec<u8>, Vec<Value>) {
    let key = unique_key("script");
    let long = "x".repeat(20_000);
    let commands: Vec<(Vec<u8>, Value)> = vec![
        (encode_command(&["PING"]), Value::simple("PONG")),
        (encode_command(&["ECHO", "*1\r\n$4\r\nPING\r\n"]), Value::bulk("*1\r\n$4\r\nPING\r\n")),
        (b"PING inline\r\n".to_vec(), Value::bulk("inline")),
        (b"\r\n*0\r\n".to_vec(), Value::Null),
        (encode_command(&["RUNLOCK", &key, "nobody's"]), Value::Integer(0)),
        (encode_command(&["RLOCK", &key, "x"]), Value::error(with_usage("RLOCK", error::NOT_AN_INTEGER))),
        (encode_command(&["ECHO", &long]), Value::bulk(&long)),
        (encode_command(&["REXTEND", &key, "t", "1000"]), Value::NullBulk),
        (b"echo \"\\x00\\n'\" \n".to_vec(), Value::bulk("\0\n'")),
        (encode_command(&["ECHO", ""]), Value::bulk("")),
    ];
    let bytes = commands.iter().flat_map(|(bytes, _)| bytes.clone()).collect();
    // Blank lines have no reply.
    (bytes, commands.into_iter().map(|(_, reply)| reply).filter(|reply| *reply != Value::Null).collect())
}

#[tokio::test]
async fn a_client_that_sends_byte_by_byte_is_served_like_any_other() {
    let mut target = Target::start().await;
    let (bytes, replies) = script();
    let mut client = target.proxy.connect().await;
    for byte in &bytes[..2000.min(bytes.len())] {
        client.send_raw([*byte]).await;
    }
    client.send_raw(&bytes[2000.min(bytes.len())..]).await;
    assert_eq!(client.read_replies(replies.len()).await, replies);
    target.assert_healthy().await;
}

#[tokio::test]
async fn replies_do_not_depend_on_how_the_stream_is_split() {
    let mut target = Target::start().await;
    let (bytes, replies) = script();
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let mut client = target.proxy.connect().await;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let longest = if random.below(4) == 0 { 8192 } else { 40 };
            let (piece, remainder) = rest.split_at((1 + random.below(longest)).min(rest.len()));
            client.send_raw(piece).await;
            // Yield occasionally, so that some pieces arrive in separate reads.
            if random.below(4) == 0 {
                tokio::task::yield_now().await;
            }
            rest = remainder;
        }
        assert_eq!(client.read_replies(replies.len()).await, replies, "seed {seed}");
        assert!(client.is_quiet_for(Duration::ZERO).await, "seed {seed}");
    }
    target.assert_healthy().await;
}

#[tokio::test]
async fn garbage_gets_errors_or_a_closed_connection() {
    let mut target = Target::start().await;
    for seed in 0..150 {
        let mut random = Random::new(seed);
        let length = random.below(3000);
        let bytes: Vec<u8> = (0..length).map(|_| random.byte()).collect();
        target.answers_to(&bytes).await;
    }
    target.assert_healthy().await;
}

/// Sends valid commands with bytes changed, removed and inserted at random, which reaches deeper into the request
/// parser than pure noise. The proxy must answer with valid replies or close the connection.
#[tokio::test]
async fn mutated_commands_get_errors_or_a_closed_connection() {
    const PROTOCOL_BYTES: &[u8] = b"*$\r\n0123456789-+:\"'\\x \0";
    let mut target = Target::start().await;
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let (mut bytes, _) = script();
        for _ in 0..=random.below(6) {
            let position = random.below(bytes.len());
            let byte =
                if random.below(2) == 0 { PROTOCOL_BYTES[random.below(PROTOCOL_BYTES.len())] } else { random.byte() };
            match random.below(3) {
                0 => bytes[position] = byte,
                1 => drop(bytes.remove(position)),
                _ => bytes.insert(position, byte),
            }
        }
        target.answers_to(&bytes).await;
    }
    target.assert_healthy().await;
}

#[tokio::test]
async fn partial_requests_and_disconnects_leak_nothing() {
    let mut target = Target::start().await;
    let (bytes, _) = script();
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let mut client = target.proxy.connect().await;
        client.send_raw(&bytes[..random.below(300)]).await;
        match random.below(3) {
            0 => client.reset(),
            1 => client.shutdown_write().await,
            _ => drop(client),
        }
    }
    // The bystander and the connection that sends INFO.
    let gone = async || target.proxy.counter("connected_clients").await == 2;
    support::eventually(gone, "all other clients to disconnect").await;
    target.assert_healthy().await;
}
