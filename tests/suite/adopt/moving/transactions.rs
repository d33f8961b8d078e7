//! A lock does not move between two commands of a transaction, where a rival could take it.

use support::{Feature, Fleet, Kind, Proxy, Value};

use super::{pending, relaying, run};
use crate::common::start;

/// How a transaction on a held lock ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Ran,
    Null,
    Discarded,
}

/// `K` is the lock, and `LARGE` exceeds `limits.request_bytes`. `SWITCH` sets the switch on the upstream alone, and `KNOWN` has the
/// proxy learn of it.
const TRANSACTIONS: [(&str, Outcome); 21] = [
    ("MULTI; DEL K; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; DEL K; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; PEXPIRE K 1; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; SWITCH; KNOWN; TAKE", Outcome::Ran),
    ("MULTI; SELECT 0; DEL K; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; SELECT 0; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; SELECT 1; SELECT 0; DEL K; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; SELECT 1; SELECT 0; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; SET data LARGE; DEL K; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; SET data LARGE; TAKE; SWITCH", Outcome::Ran),
    ("MULTI; DEL K; TAKE; SET data LARGE; SWITCH", Outcome::Ran),
    ("AUTH no-watch secret; MULTI; DEL K; TAKE; SWITCH", Outcome::Ran),
    ("WATCH data; MULTI; DEL K; SELECT 0; TAKE", Outcome::Ran),
    ("WATCH data; MULTI; DEL K; TAKE; SWITCH", Outcome::Null),
    ("WATCH data; MULTI; DEL K; SWITCH; KNOWN; TAKE", Outcome::Null),
    ("WATCH K; SWITCH; MULTI; DEL K; DEL K", Outcome::Null),
    ("MULTI; DEL K data; TAKE; SWITCH", Outcome::Discarded),
    ("MULTI; DEL K data; SWITCH; KNOWN; TAKE", Outcome::Discarded),
    ("MULTI; SET data LARGE; DEL K data; TAKE", Outcome::Discarded),
    ("AUTH no-watch secret; MULTI; DEL K data; TAKE", Outcome::Discarded),
    ("WATCH data; MULTI; DEL K; SELECT 1; SELECT 0; TAKE", Outcome::Discarded),
];

/// Runs `steps` and `EXEC` on the held lock `key`, which is its own pattern.
async fn outcome(fleet: &Fleet, proxy: &Proxy, key: &str, steps: &str) -> Outcome {
    let large = "x".repeat(20_000);
    let mut client = proxy.connect().await;
    for step in steps.replace("TAKE", "SET K new EX 50").split("; ") {
        let expand = |word| match word {
            "K" => key,
            "LARGE" => &large,
            word => word,
        };
        let reply = match step {
            "SWITCH" => fleet[3].command(&["SET", &format!("redlock-proxy:switch:{key}"), "1"]).await,
            "KNOWN" => proxy.command(&["GET", key]).await,
            _ => client.call(&step.split(' ').map(expand).collect::<Vec<_>>()).await,
        };
        assert!(!reply.is_error(), "{steps}: {step}: {reply:?}");
    }

    match client.call(&["EXEC"]).await {
        reply if reply.is_null() => Outcome::Null,
        reply if reply.is_error_with("EXECABORT") => Outcome::Discarded,
        Value::Array(_) => Outcome::Ran,
        reply => panic!("{steps}: {reply:?}"),
    }
}

#[tokio::test]
async fn a_failed_transaction_reports_its_later_errors_too() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = proxy.connect().await;
    client.call(&["MULTI"]).await;
    for _ in 0..2 {
        assert!(client.call(&["GET", "lock:a", "surplus"]).await.is_error_with("ERR wrong number"));
    }
}

#[tokio::test]
async fn all_commands_on_a_held_lock_run_on_the_upstream_or_none() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    fleet[3].command(&["ACL", "SETUSER", "no-watch", "on", ">secret", "~*", "+@all", "-watch"]).await;
    let keys: Vec<String> = (0..TRANSACTIONS.len()).map(|number| format!("lock:{number}")).collect();
    let proxy = start(relaying(&fleet).set("adopt_pending", keys.join(",")).set("limits.request_bytes", 16_384)).await;

    let mut wrong = Vec::new();
    for (key, (steps, expected)) in keys.iter().zip(TRANSACTIONS) {
        fleet[3].command(&["SET", key, "old", "EX", "500"]).await;
        let adopted = proxy.counter("adopted_commands").await;
        let found = outcome(&fleet, &proxy, key, steps).await;

        let value = fleet[3].command(&["GET", key]).await;
        let is_as_told = match found {
            Outcome::Ran if steps.contains("TAKE") => value == Value::bulk("new"),
            Outcome::Ran => value.is_null(),
            Outcome::Null | Outcome::Discarded => value == Value::bulk("old"),
        };
        let has_moved = proxy.counter("adopted_commands").await > adopted;
        if found != expected || !is_as_told || has_moved {
            wrong.push(format!("{steps}: {found:?}, {value:?}, has moved: {has_moved}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Dragonfly runs a connection's pipelined `WATCH`es in parallel, which corrupts its memory.
#[tokio::test]
async fn one_watch_covers_the_switches_of_all_patterns() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "lock:*,mutex:*,guard:*")).await;

    run(&proxy, "MULTI; SET lock:a me NX PX 50000; INCR visits; EXEC").await;
    assert_eq!(fleet[3].calls("watch").await, 1);

    // The client's own is the second.
    run(&proxy, "WATCH visits; MULTI; INCR visits; EXEC").await;
    assert_eq!(fleet[3].calls("watch").await, 3);
    assert_eq!(fleet[3].command(&["GET", "visits"]).await, Value::bulk("2"));
}

#[tokio::test]
async fn a_watched_transaction_publishes_only_if_it_runs() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    run(&proxy, "SET lock:held me EX 500").await;
    let mut subscriber = fleet[3].connect().await;
    subscriber.call(&["SUBSCRIBE", "free"]).await;

    let mut watchers = [("lock:moved", proxy.connect().await), ("lock:held", proxy.connect().await)];
    for (key, watcher) in &mut watchers {
        watcher.call(&["WATCH", key]).await;
    }
    run(&proxy, "RLOCKS ADOPTION *lock:* SWITCH; SET lock:moved you NX EX 50").await;
    for (key, watcher) in &mut watchers {
        for command in [&["MULTI"][..], &["DEL", key], &["PUBLISH", "free", key]] {
            watcher.call(command).await;
        }
        assert_eq!(watcher.call(&["EXEC"]).await.is_null(), *key == "lock:moved");
    }
    assert_eq!(subscriber.read_reply().await.items()[2], Value::bulk("lock:held"));
}

#[tokio::test]
async fn a_script_finds_its_lock_in_the_database_that_it_selects() {
    const TAKE: &str = "redis.pcall('select', 1) return redis.call('set', KEYS[1], 'me', 'nx', 'px', 50000)";
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(pending(&fleet)).await;
    run(&proxy, "SELECT 1; SET lock:a you NX EX 500; SELECT 0; RLOCKS ADOPTION *lock:* SWITCH; GET lock:b").await;

    let mut client = proxy.connect().await;
    for command in [&["MULTI"][..], &["SELECT", "1"], &["DISCARD"]] {
        client.call(command).await;
    }
    assert!(client.call(&["EVAL", TAKE, "1", "lock:a"]).await.is_null());
}
