//! Redisson's watchdog, called by the digests of its scripts.

use support::{Kind, Proxy, Server, Value, eventually, unique_key};

use super::{ENTER, enter};
use crate::adopt::{Front, adopting, lock, take, with_long_locks};
use crate::common::{settled, start};

const SINGLE: &str = "8e19a1ddbdee9138df9f32a480c57addab4353d1";
const BATCH: &str = "6a3d31570dc6f4b0bd32bcdc8e75667747c6f635";

/// Renews the locks of the field "me" for 59 s, and returns the result for each.
async fn renew(proxy: &Proxy, keys: &[String]) -> Vec<i64> {
    let count = keys.len().to_string();
    let keys_and_ttl = keys.iter().map(String::as_str).chain(["59000"]);
    let words: Vec<&str> =
        ["EVALSHA", BATCH, &count].into_iter().chain(keys_and_ttl).chain(keys.iter().map(|_| "me")).collect();
    proxy.command(&words).await.items().iter().map(Value::integer).collect()
}

#[apply(simulated)]
async fn a_batch_renews_each_lock_where_it_is() {
    let (fleet, _upstream, proxy) = with_long_locks(Kind::any()).await;
    let keys: Vec<String> = (0..150).map(|index| if index % 2 == 0 { lock() } else { unique_key("plain") }).collect();
    let mut client = proxy.connect().await;
    for key in &keys[5..] {
        assert!(client.call(&["EVAL", ENTER, "1", key, "me", "40000"]).await.is_null());
    }
    // The first two are free, and the next two have other holders. On the fifth, no quorum agrees.
    take(&proxy, &keys[2], "you").await;
    enter(&proxy, &keys[3], "you").await;
    let record = |state: &str| format!("\0hash\x001\nme:A0000000000001BA110{state}");
    fleet[0].command(&["SET", &keys[4], &record("000000000000000000000"), "PX", "50000"]).await;
    fleet[1].command(&["SET", &keys[4], &record("FFFFFFF0000000FFFFFFF"), "PX", "50000"]).await;
    settled(&proxy).await;

    assert_eq!(renew(&proxy, &keys).await, [&[0; 4][..], &[1; 146]].concat());
    for key in &keys[5..] {
        assert!(client.call(&["PTTL", key]).await.integer() > 40_000, "{key}");
    }
    assert!(proxy.counter("adopted_renewals_undecided").await >= 1);
    proxy.wait_for_log("watchdog is undecided").await;
    assert_eq!(renew(&proxy, &[keys[6].clone(), keys[0].clone(), keys[6].clone()]).await, [1, 0, 1]);
}

#[apply(simulated)]
async fn an_undecided_renewal_keeps_the_watchdog_running() {
    let ((mut fleet, mut upstream, proxy), keys) = (with_long_locks(Kind::any()).await, [lock(), unique_key("plain")]);
    let single = async || proxy.command(&["EVALSHA", SINGLE, "1", &keys[0], "59000", "me"]).await;
    assert_eq!((single().await, renew(&proxy, &keys).await), (Value::Integer(0), vec![0, 0]));
    // Either lock may live on the upstream.
    upstream.pause();
    assert_eq!(renew(&proxy, &keys).await, [1, 1]);
    upstream.kill();
    assert_eq!(renew(&proxy, &keys[1..]).await, [1]);
    upstream.restart().await;
    eventually(async || single().await == Value::Integer(0), "the upstream to be used again").await;

    let undecided = proxy.counter("adopted_renewals_undecided").await;
    fleet[0].pause();
    fleet[1].pause();
    assert_eq!(single().await, Value::Integer(1));
    assert!(undecided >= 3 && proxy.counter("adopted_renewals_undecided").await == undecided + 1);
}

#[apply(simulated)]
async fn the_watchdog_prolongs_a_lock_without_the_upstream() {
    let (fleet, mut upstream, proxy) = with_long_locks(Kind::any()).await;
    let keys = [[lock()], [lock()]];
    for [key] in &keys {
        assert!(proxy.command(&["EVAL", ENTER, "1", key, "me", "20000"]).await.is_null());
    }

    for (fail, key) in [Server::pause, Server::kill].into_iter().zip(&keys) {
        fail(&mut upstream);
        assert_eq!(renew(&proxy, key).await, [1]);
        eventually(async || fleet[0].pttl(&key[0]).await > 30_000, "the renewal").await;
    }
}

#[apply(simulated)]
async fn ping_is_answered_without_the_upstream_if_that_is_configured() {
    let Front { primaries, mut upstream, .. } = Front::start(Kind::any()).await;
    let proxy = start(adopting(primaries.addresses(), &upstream)).await;
    assert_eq!(proxy.command(&["PING"]).await, Value::simple("PONG"));
    upstream.pause();
    assert_eq!(proxy.command(&["PING"]).await, Value::simple("PONG"));
    upstream.kill();
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["PING", "there"]).await, Value::bulk("there"));
    assert!(client.call(&["GET", "data"]).await.is_error_with("UPSTREAMDOWN"));
}
