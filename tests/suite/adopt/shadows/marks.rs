//! Without the upstream, locks go on without shadows, unless their pattern may have locks there.

use support::{Fault, Fleet, Kind, Proxy, Relay, Value, eventually};

use super::{adopting, takes, takes_directly};
use crate::adopt::{release, take};
use crate::common::{ended, start};

/// Starts a proxy whose link to the upstream can be cut.
async fn linked(fleet: &Fleet, max_ttl_ms: u64) -> (Relay, Proxy) {
    let link = Relay::start(fleet[3].address());
    let options = adopting(fleet).set("upstream", link.address()).set("adopt", "lock:*,job:*");
    let proxy = start(options.set("max_ttl_ms", max_ttl_ms)).await;
    (link, proxy)
}

#[apply(simulated)]
async fn locks_go_on_while_the_upstream_is_silent_or_gone() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "lock:a", "me", "NX", "EX", "50"]).await, Value::ok());

    for is_killed in [false, true] {
        if is_killed {
            fleet[3].kill();
        } else {
            fleet[3].pause();
        }
        assert_eq!(client.call(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
        assert!(take(&proxy, "lock:a", "you").await.is_null());
        assert_eq!(client.call(&["SET", "lock:b", "me", "NX", "EX", "50"]).await, Value::ok());
        assert_eq!(client.call(&["DEL", "lock:b"]).await, Value::Integer(1));
    }
    assert_eq!(proxy.counter("adopted_without_shadow").await, 8);

    fleet[3].restart().await;
    assert_eq!(client.call(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
    assert!(!takes_directly(&fleet[3], "lock:a").await);
}

#[tokio::test]
async fn a_client_keeps_its_connection_and_its_lock_through_a_failover_of_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let follow = async |replica: usize, master: usize| {
        let port = fleet[master].port().to_string();
        assert_eq!(fleet[replica].command(&["REPLICAOF", "127.0.0.1", &port]).await, Value::ok());
    };
    follow(4, 3).await;
    let proxy = start(adopting(&fleet).set("upstream", fleet.addresses()[3..].join(","))).await;
    let (mut holder, mut rival) = (proxy.connect().await, proxy.connect().await);
    assert!(takes(&mut holder, "lock:a", "me").await && !takes(&mut rival, "lock:a", "you").await);

    assert_eq!(fleet[4].command(&["REPLICAOF", "NO", "ONE"]).await, Value::ok());
    fleet[4].command(&["FLUSHALL"]).await;
    follow(3, 4).await;
    let has_shadow = async || {
        assert_eq!(holder.call(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
        assert!(!takes(&mut rival, "lock:a", "you").await);
        fleet[4].exists("lock:a").await
    };
    eventually(has_shadow, "a shadow on the new master").await;
}

#[apply(simulated)]
async fn a_lock_from_before_the_move_gets_no_second_holder_at_a_proxy_that_is_cut_off() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    assert!(takes_directly(&fleet[3], "lock:leader").await);
    let (link, proxy) = linked(&fleet, 60_000).await;
    assert_eq!(take(&proxy, "lock:new", "me").await, Value::ok());

    link.set_both(Fault::BlackHole);
    for command in [&["SET", "lock:leader", "me", "NX", "EX", "50"][..], &["GET", "lock:leader"]] {
        assert!(proxy.command(command).await.is_error_with("UPSTREAMDOWN"), "{command:?}");
    }
    assert_eq!(release(&proxy, "lock:new", "me").await, Value::Integer(1));
    assert_eq!(take(&proxy, "job:unmarked", "me").await, Value::ok());
}

#[apply(simulated)]
async fn a_renewal_on_the_upstream_marks_its_pattern_until_the_lock_may_have_ended() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (link, cut_off) = linked(&fleet, 3_000).await;
    let (_link, other) = linked(&fleet, 3_000).await;
    fleet[3].command(&["SET", "lock:leader", "direct", "PX", "2500"]).await;
    link.set_both(Fault::BlackHole);

    let mut client = cut_off.connect().await;
    let mut attempt = async || client.call(&["SET", "lock:leader", "me", "NX", "PX", "2500"]).await;
    assert_eq!(other.command(&["PEXPIRE", "lock:leader", "2500"]).await, Value::Integer(1));
    assert!(attempt().await.is_error_with("UPSTREAMDOWN"));

    eventually(async || attempt().await == Value::ok(), "the mark to end").await;
    assert!(!fleet[3].exists("lock:leader").await);
}

#[apply(simulated)]
async fn a_stall_of_the_proxy_is_no_silence_of_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (link, proxy) = linked(&fleet, 60_000).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "lock:first", "me", "NX", "EX", "50"]).await, Value::ok());
    assert!(takes_directly(&fleet[3], "lock:a").await);

    link.hold_from("lock:a");
    client.send(&["SET", "lock:a", "me", "NX", "EX", "50"]).await;
    link.holding().await;
    proxy.pause();
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    link.heal();
    proxy.resume();
    assert!(client.read_reply().await.is_null());
}

#[apply(simulated)]
async fn a_refused_take_without_an_expiry_leaves_no_mark() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(proxy.command(&["SETNX", "lock:a", "you"]).await, Value::Integer(0));

    fleet[3].kill();
    assert_eq!(proxy.command(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_pattern_that_is_adopted_again_is_marked_for_the_locks_in_between() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let link = Relay::start(fleet[3].address());
    let options = adopting(&fleet).set("upstream", link.address());
    let proxy = start(options.clone()).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    eventually(async || proxy.counter("adopt_patterns_on_upstream").await == 0, "the scan").await;
    proxy.terminate();
    ended(&proxy).await;

    assert!(takes_directly(&fleet[3], "lock:between").await);
    link.set_both(Fault::BlackHole);
    let proxy = start(options).await;
    eventually(async || proxy.counter("adopt_patterns_on_upstream").await == 1, "the pattern to count").await;

    link.heal();
    let is_marked = async || !fleet[0].command(&["KEYS", "*mark:lock*"]).await.items().is_empty();
    eventually(is_marked, "the scan to succeed").await;
}
