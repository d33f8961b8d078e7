//! Concurrent lock requests reach a primary as one script call. Each gets the same reply as it would on its own, even
//! if others in the group fail.

use support::resp::encode_command;
use support::{ByteClient, Kind, Proxy, Server, ServerOptions, Value};

use crate::common::{LONGEST_TTL, patient, settled, start};

const OPTIONS: [&[&str]; 3] = [&[], &["FENCE"], &["SHARED"]];
/// The token of a shared-lock holder that the proxy did not create.
const READER: &str = "0123456789012345678901234567890123456789.shared";

/// Starts a proxy with a single primary, so that each of the primary's answers determines the reply to the client.
async fn one_primary(kind: Kind) -> (Server, Proxy) {
    let server = Server::start(kind, ServerOptions::default()).await;
    let proxy = start(patient([server.address()])).await;
    (server, proxy)
}

/// Whether a test client sends its commands in one write, or waits for each reply before it sends the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sending {
    Pipelined,
    OneByOne,
}

/// Sends the commands, in one pipeline or one by one, and returns their replies.
async fn ask(client: &mut ByteClient, commands: &[Vec<String>], sending: Sending) -> Vec<Value> {
    let mut replies = Vec::new();
    for part in commands.chunks(if sending == Sending::Pipelined { commands.len() } else { 1 }) {
        client.send_raw(part.iter().flat_map(|words| encode_command(words)).collect::<Vec<_>>()).await;
        replies.extend(client.read_replies(part.len()).await);
    }
    replies
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn keys(name: &str) -> Vec<String> {
    (0..100).map(|number| format!("{name}:{number}")).collect()
}

fn counter(key: &str) -> String {
    format!("redlock-proxy:fence:{key}")
}

/// Builds an RLOCK for each key. Every third command has a longer TTL.
fn locking(keys: &[String], options: &[&str]) -> Vec<Vec<String>> {
    let ttls = [LONGEST_TTL, "50000", "50000"].into_iter().cycle();
    keys.iter().zip(ttls).map(|(key, ttl)| words(&[&["RLOCK", key, ttl], options].concat())).collect()
}

/// Builds an RUNLOCK for each key. Keys that were not granted get a token that matches no holder.
fn unlocking(keys: &[String], grants: &[Value]) -> Vec<Vec<String>> {
    let wrong = [READER.replace('0', "f"), "f".repeat(40)].into_iter().cycle();
    let tokens = grants.iter().zip(wrong).map(|(grant, wrong)| match grant {
        Value::Array(items) => items[0].text(),
        _ => wrong,
    });
    keys.iter().zip(tokens).map(|(key, token)| words(&["RUNLOCK", key, &token])).collect()
}

/// Fills the keys and their fence counters with the various values that a lock request may encounter.
async fn prefill(server: &Server, keys: &[String]) {
    let (mut client, huge) = (server.connect().await, "9".repeat(300_000));
    for (number, key) in keys.iter().enumerate() {
        let counter = counter(key);
        let command: &[&str] = match number % 11 {
            0 => &["SET", key, "another"],
            1 => &["SET", key, &huge],
            2 => &["RPUSH", key, "no lock"],
            3 => &["ZADD", key, "9000000000000", READER],
            4 => &["ZADD", key, "1", READER],
            5 => &["SET", &counter, "8000000000000000"],
            6 => &["SET", &counter, "soon"],
            7 => &["SET", &counter, &huge],
            8 => &["RPUSH", &counter, "no counter"],
            9 => &["SET", &counter, "7"],
            _ => continue,
        };
        assert!(!client.call(command).await.is_error());
    }
}

/// Summarizes each reply and the resulting server state, omitting random and clock-dependent values.
async fn outcome(server: &Server, keys: &[String], replies: &[Value]) -> Vec<String> {
    let (mut client, mut outcome) = (server.connect().await, Vec::new());
    for (key, reply) in keys.iter().zip(replies) {
        let mut line = match reply {
            Value::Array(items) => format!("granted, ahead {:?}", items.get(2).map(|number| number.integer() >> 52)),
            error if error.is_error_with("NOQUORUM") => "NOQUORUM".to_owned(),
            other => format!("{other:?}"),
        };
        for key in [key, &counter(key)] {
            let kind = client.call(&["TYPE", key]).await.text();
            let length = client.call(&[if kind == "zset" { "ZCARD" } else { "STRLEN" }, key]).await;
            let ends = client.call(&["PTTL", key]).await.integer() > 0;
            line = format!("{line}; {kind}, {length:?}, ends {ends}");
        }
        outcome.push(line);
    }
    outcome
}

#[tokio::test]
async fn grouped_requests_get_the_same_replies_as_single_ones() {
    for &kind in Kind::all() {
        let (server, proxy) = one_primary(kind).await;
        let mut client = proxy.connect().await;
        for options in OPTIONS {
            let mut outcomes = Vec::new();
            for sending in [Sending::OneByOne, Sending::Pipelined] {
                let keys = keys(&format!("{options:?}:{sending:?}"));
                prefill(&server, &keys).await;
                let grants = ask(&mut client, &locking(&keys, options), sending).await;
                settled(&proxy).await;
                let taken = outcome(&server, &keys, &grants).await;
                let releases = ask(&mut client, &unlocking(&keys, &grants), sending).await;
                outcomes.push([taken, outcome(&server, &keys, &releases).await].concat());
            }
            for (number, (alone, together)) in outcomes[0].iter().zip(&outcomes[1]).enumerate() {
                assert_eq!(together, alone, "{kind}, {options:?}, line {number}");
            }
        }
    }
}

#[tokio::test]
async fn each_reader_of_a_group_has_its_own_ttl() {
    for &kind in Kind::all() {
        let ((server, proxy), keys) = (one_primary(kind).await, keys("reader"));
        let commands = locking(&keys, &["SHARED"]);
        let now = async || {
            let time = server.command(&[
                "EVAL",
                "local t = redis.call('time') return t[1] * 1000 + math.floor(t[2] / 1000)",
                "0",
            ]);
            time.await.integer()
        };
        let before = now().await;
        let grants = ask(&mut proxy.connect().await, &commands, Sending::Pipelined).await;
        let after = now().await;
        for (command, grant) in commands.iter().zip(grants) {
            let ends = server.command(&["ZSCORE", &command[1], &grant.items()[0].text()]).await.text();
            let began = ends.parse::<i64>().expect("whole milliseconds") - command[2].parse::<i64>().expect("a ttl");
            assert!((before..=after).contains(&began), "{kind}: {command:?}");
        }
    }
}

/// Takes all locks in one pipeline and releases them in another. Returns the number of successful releases.
async fn lock_and_release(proxy: &Proxy, keys: &[String], options: &[&str]) -> usize {
    let mut client = proxy.connect().await;
    let grants = ask(&mut client, &locking(keys, options), Sending::Pipelined).await;
    let releases = ask(&mut client, &unlocking(keys, &grants), Sending::Pipelined).await;
    releases.iter().filter(|reply| **reply == Value::Integer(1)).count()
}

#[tokio::test]
async fn grouped_locks_take_few_calls_and_survive_script_flush() {
    for &kind in Kind::all() {
        for options in OPTIONS {
            let (server, proxy) = one_primary(kind).await;
            assert_eq!(lock_and_release(&proxy, &keys("first"), options).await, 100, "{kind}, {options:?}");
            let calls: u64 = server.calls_of(["eval", "evalsha"]).await.iter().sum();
            assert!(calls < 60, "{kind}, {options:?}: {calls} calls");
            assert_eq!(server.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
            assert_eq!(lock_and_release(&proxy, &keys("second"), options).await, 100, "{kind}, {options:?}");
        }
    }
}

#[tokio::test]
async fn key_denied_by_acl_does_not_fail_the_rest_of_its_group() {
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let own = ["~redlock-proxy:[^f]*", "~redlock-proxy:fence:allowed:*"];
        let user = [&["ACL", "SETUSER", "proxy", "on", ">secret", "+@all", "&*", "~allowed:*"][..], &own].concat();
        assert_eq!(server.command(&user).await, Value::ok());
        for options in OPTIONS {
            let proxy = start(patient([format!("redis://proxy:secret@{}", server.address())])).await;
            let mut keys = keys("allowed");
            keys[3] = "forbidden".to_owned();
            assert_eq!(lock_and_release(&proxy, &keys, options).await, 99, "{kind}, {options:?}");
        }
    }
}

/// The scripts for a group and for readers have their own rule against shortening, apart from that of `extend.lua`.
#[tokio::test]
async fn extensions_share_a_call_and_shorten_nothing() {
    for (kind, options) in Kind::all().iter().flat_map(|kind| [(kind, OPTIONS[0]), (kind, OPTIONS[2])]) {
        let (server, proxy) = one_primary(*kind).await;
        let mut client = proxy.connect().await;
        let keys = keys("job");
        let takes: Vec<_> = keys.iter().map(|key| words(&[&["RLOCK", key, "30000"], options].concat())).collect();
        let grants = ask(&mut client, &takes, Sending::Pipelined).await;
        server.command(&["DEL", &keys[0], &keys[1]]).await;
        server.command(&["HSET", &keys[1], "another", "type"]).await;
        server.command(&["SET", &keys[2], "another holder", "PX", "30000"]).await;
        let ttls = [LONGEST_TTL, "20000"].into_iter().cycle();
        let extend =
            |((key, grant), ttl): ((&String, &Value), _)| words(&["REXTEND", key, &grant.items()[0].text(), ttl]);
        let extensions: Vec<_> = keys.iter().zip(&grants).zip(ttls).map(extend).collect();

        let scripts = async || server.calls_of(["eval", "evalsha"]).await.iter().sum::<u64>();
        for sending in [Sending::Pipelined, Sending::OneByOne] {
            let before = scripts().await;
            for (index, reply) in ask(&mut client, &extensions, sending).await.iter().enumerate() {
                assert!(!reply.is_error() && reply.is_null() == (index < 3), "{kind}, {index}: {reply:?}");
                let left = server.pttl(&keys[index]).await;
                assert_eq!(
                    (left > 20_000, left > 30_000),
                    (index >= 2, index > 2 && index % 2 == 0),
                    "{kind}, {index}"
                );
            }
            assert_eq!(scripts().await - before < 50, sending == Sending::Pipelined, "{kind}, {options:?}");
        }
    }
}
