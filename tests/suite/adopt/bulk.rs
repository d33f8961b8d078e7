//! `KEYS` lists the shadows, so `MGET`, `EXISTS`, `DEL` and `UNLINK` take locks and data together.

use support::{ByteClient, Feature, Fleet, Kind, Server, ServerOptions, Value};

use super::hashes::ENTER;
use super::{adopting, take, with_long_locks};
use crate::common::start;
use crate::common::texts::error;

/// Stores data and takes locks, and then reads and deletes all that `KEYS` lists. Returns the replies.
async fn clear_cache(mut client: ByteClient, version: &str, deletion: &str) -> Vec<Value> {
    let large = "v".repeat(2_000_000);
    for command in [
        &["HELLO", version][..],
        &["SET", "a", "small"],
        &["SET", "large", &large],
        &["RPUSH", "queue", "job"],
        &["SET", "lock:string", "me", "NX", "EX", "50"],
        &["EVAL", ENTER, "1", "lock:hash", "me", "50000"],
    ] {
        assert!(!client.call(command).await.is_error());
    }

    let mut keys: Vec<String> = client.call(&["KEYS", "*"]).await.items().iter().map(Value::text).collect();
    keys.sort_unstable();
    let mut replies = vec![Value::bulk(keys.join(" ").as_str())];
    keys.extend(["lock:string", "a", "lock:free", "missing"].map(str::to_owned));
    for command in ["MGET", "EXISTS", deletion, "MGET", "EXISTS", deletion] {
        replies.push(client.call(&[&[command.to_owned()], &keys[..]].concat()).await);
    }
    replies.push(client.call(&["KEYS", "*"]).await);
    replies
}

#[tokio::test]
async fn what_keys_lists_is_read_and_deleted_as_on_one_server() {
    for &kind in Kind::all() {
        let upstream_kind = kind.or_redis_for(Feature::ReferenceReplies);
        let (primaries, servers) = tokio::join!(Fleet::start(kind, 3), Fleet::start(upstream_kind, 2));
        let proxy = start(adopting(primaries.addresses(), &servers[0])).await;
        for (version, deletion) in [("2", "DEL"), ("3", "UNLINK")] {
            let expected = clear_cache(servers[1].connect().await, version, deletion).await;
            let replies = clear_cache(proxy.connect().await, version, deletion).await;
            let shown = || format!("{replies:?}\n{expected:?}").replace("vvvv", "");
            assert!(replies == expected, "{kind}, RESP{version}: {}", shown());
        }
    }
}

#[apply(simulated)]
async fn a_command_on_too_many_locks_changes_nothing() {
    let (_primaries, upstream, proxy) = with_long_locks(Kind::any()).await;
    upstream.command(&["SET", "data", "v"]).await;
    assert_eq!(take(&proxy, "lock:0", "me").await, Value::ok());

    let locks = (0..=1_024).map(|number| format!("lock:{number}"));
    let words: Vec<String> = ["DEL", "data"].map(str::to_owned).into_iter().chain(locks).collect();
    assert!(proxy.command(&words).await.is_error_with(error::REFUSED));
    assert_eq!(proxy.command(&["EXISTS", "data", "lock:0"]).await, Value::Integer(2));
}

#[apply(simulated)]
async fn a_user_that_may_not_relay_reaches_no_data_beside_a_lock() {
    let primaries = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let users = "[{name: default, nopass: true, lock: ['*'], relay: false}]";
    let proxy = start(adopting(primaries.addresses(), &upstream).set("users", users)).await;
    upstream.command(&["SET", "data", "private"]).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());

    for command in ["MGET", "EXISTS", "DEL", "UNLINK"] {
        for [first, second] in [["lock:a", "data"], ["data", "lock:a"]] {
            let reply = proxy.command(&[command, first, second]).await;
            assert!(reply.is_error_with("NOPERM"), "{command} {first} {second}: {reply:?}");
        }
    }
    assert!(upstream.exists("data").await);
    assert_eq!(proxy.command(&["DEL", "lock:a", "lock:b"]).await, Value::Integer(1));
}
