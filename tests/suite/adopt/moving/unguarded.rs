//! What is relayed until the switch takes no lock on the upstream after it.

use std::time::Instant;

use redlock_proxy::limits::SWITCH_DRAIN_TIME;
use support::{Fleet, Kind, Value, eventually};

use super::{RELEASE, adopt, digest, pending, relaying, run, take};
use crate::common::start;

#[tokio::test]
async fn a_switch_that_only_the_upstream_knows_ends_the_relaying() {
    const TAKE: &str = "while true do return redis.call('setnx', KEYS[1], 'me') end";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "a*,b*,c*,d*").set("limits.request_bytes", 16_384)).await;
    let unseen = digest(&fleet[3], &format!("{TAKE} -- unseen")).await;
    let large = "x".repeat(20_000);
    let mut client = proxy.connect().await;
    for (key, command) in [
        ("a", &["MSETNX", "other", &large, "a", "me"][..]),
        ("b", &["EVAL", TAKE, "1", "b"]),
        ("c", &["EVALSHA", &unseen, "1", "c"]),
        ("d", &["INCR", "d"]),
    ] {
        assert_eq!(client.call(command).await, Value::Integer(1), "{key}");
        fleet[3].command(&["DEL", key, "other"]).await;
        fleet[3].command(&["SET", &format!("redlock-proxy:switch:{key}*"), "1"]).await;
        assert!(client.call(command).await.is_error() && !fleet[3].exists(key).await, "{key}");
    }
}

#[tokio::test]
async fn the_switch_waits_for_a_transaction_but_not_for_blpop() {
    const SWITCH: &str = "switch *lock:* --yes --accept code";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(pending(&fleet)).await, start(pending(&fleet)).await);
    let (mut client, mut blocked) = (second.connect().await, second.connect().await);
    blocked.send(&["BLPOP", "lock:signal", "0"]).await;
    client.call(&["MULTI"]).await;
    client.call(&["MSETNX", "lock:a", "me", "lock:b", "me"]).await;
    assert!(adopt(&first, SWITCH, 1).await.contains("--accept busy"));

    assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::Integer(1)]));
    client.call(&["DEL", "lock:a", "lock:b"]).await;
    adopt(&first, SWITCH, 0).await;
}

#[tokio::test]
async fn a_request_waits_for_the_outcome_of_a_switch() {
    const CLOSING: &str = "redlock-proxy:switch:*lock:*:closing";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = proxy.connect().await;
    for (key, outcome, is_refused) in
        [("lock:a", &["DEL", CLOSING][..], false), ("lock:b", &["SET", "redlock-proxy:switch:*lock:*", "1"], true)]
    {
        fleet[3].command(&["SET", CLOSING, "1"]).await;
        let reads = fleet[3].calls("exists").await;
        client.send(&["INCR", key]).await;
        eventually(async || fleet[3].calls("exists").await > reads + 6, "the proxy to poll").await;
        assert!(!fleet[3].exists(key).await);

        fleet[3].command(outcome).await;
        assert_eq!(client.read_reply().await.is_error(), is_refused);
    }
}

#[tokio::test]
async fn a_queued_lock_follows_the_switch_unless_it_is_watched() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let (mut plain, mut watcher) = (proxy.connect().await, proxy.connect().await);
    watcher.call(&["WATCH", "lock:a"]).await;
    for client in [&mut plain, &mut watcher] {
        client.call(&["MULTI"]).await;
        client.call(&["SET", "lock:a", "me", "EX", "50"]).await;
    }
    plain.call(&["INCR", "data"]).await;
    fleet[3].command(&["SET", "redlock-proxy:switch:*lock:*", "1"]).await;

    assert_eq!(plain.call(&["EXEC"]).await, Value::Array(vec![Value::ok(), Value::Integer(1)]));
    assert!(watcher.call(&["EXEC"]).await.is_null());
    assert!(take(&proxy, "lock:a", "you").await.is_null() && !fleet[3].exists("lock:a").await);
}

#[tokio::test]
async fn an_unseen_script_prevents_the_switch_until_it_is_judged() {
    const DATA: &str = "return(redis.call('scard',KEYS[1]))";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = relaying(&fleet).set("adopt_pending", "a:*,b:*");
    let (first, second) = (start(options.clone()).await, start(options).await);
    let (release, data) = (digest(&fleet[3], RELEASE).await, digest(&fleet[3], DATA).await);
    run(&second, &format!("SET a:1 me NX EX 50; EVALSHA {release} 1 a:1 me; EVALSHA {data} 1 b:1")).await;

    // Dragonfly lists its scripts.
    if Kind::any() != Kind::Dragonfly {
        assert!(adopt(&first, "switch a:* --yes", 1).await.contains("--accept scripts"));
        run(&first, &format!("SCRIPT LOAD RELEASE; SCRIPT LOAD {DATA}")).await;
    }
    assert!(adopt(&first, "switch b:* --yes", 1).await.contains("--accept code"));
    adopt(&first, "switch a:* --yes", 0).await;
}

#[tokio::test]
async fn the_right_to_lock_is_needed_only_after_the_switch() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, "users:\n  - {name: default, nopass: true, inspect: ['*']}\n").expect("it is writable");
    let proxy = start(pending(&fleet).argument("--config").argument(file.path().to_string_lossy())).await;
    run(&proxy, "SET lock:a me NX EX 50; DEL lock:a").await;
    assert!(adopt(&proxy, "switch *lock:* --yes", 1).await.contains("--accept rights"));

    run(&proxy, "RLOCKS ADOPTION *lock:* SWITCH").await;
    assert!(take(&proxy, "lock:a", "me").await.is_error_with("NOPERM"));
}

#[tokio::test]
async fn a_switch_that_waits_for_nothing_discards_unguarded_transactions() {
    const COMPUTED: &str = "return redis.call('set', KEYS[1] .. '', 'me', 'px', 50000)";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(pending(&fleet)).await, start(pending(&fleet)).await);
    let (mut plain, mut watcher) = (second.connect().await, second.connect().await);
    watcher.call(&["WATCH", "lock:a"]).await;
    plain.call(&["MULTI"]).await;
    plain.call(&["MSETNX", "lock:a", "me", "lock:b", "me"]).await;
    run(&first, "RLOCKS ADOPTION *lock:* SWITCH; SET lock:a you NX EX 50").await;

    assert!(plain.call(&["EXEC"]).await.is_error_with("EXECABORT"));
    watcher.call(&["MULTI"]).await;
    watcher.call(&["EVAL", COMPUTED, "1", "lock:a"]).await;
    assert!(watcher.call(&["EXEC"]).await.is_null());
    for client in [&mut plain, &mut watcher] {
        client.call(&["MULTI"]).await;
        client.call(&["GET", "lock:a"]).await;
        assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::bulk("you")]));
    }
}

/// 0.8's `adopt switch` sets no closing key.
#[tokio::test]
async fn an_unguarded_request_pauses_after_a_passed_check() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let began = Instant::now();
    run(&proxy, "RLOCKS ADOPTION *lock:*; INCR lock:a").await;
    assert!(began.elapsed() >= SWITCH_DRAIN_TIME);
}

#[tokio::test]
async fn a_refused_select_changes_nothing() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = proxy.connect().await;
    for command in [
        "SET lock:a me NX PX 1",
        "SELECT 99",
        "SET lock:a me NX PX 1",
        "MULTI",
        "SELECT 99",
        "DISCARD",
        "WATCH lock:a",
        "MULTI",
    ] {
        client.call(&command.split(' ').collect::<Vec<_>>()).await;
    }
    client.call(&["DEL", "lock:b"]).await;
    assert!(!client.call(&["EXEC"]).await.is_error());
    assert_eq!(proxy.counter("adopted_in_two_databases").await, 0);
}
