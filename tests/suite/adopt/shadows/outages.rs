//! With shadows, a lock command waits or fails as the application's other commands do.

use std::time::Duration;

use support::{Fleet, Kind, Value, eventually};

use super::{adopting, takes, takes_directly, vanishes};
use crate::adopt::hashes::{ENTER, LEAVE};
use crate::adopt::{release, take};
use crate::common::{granted, start};

#[apply(simulated)]
async fn commands_wait_for_a_paused_upstream() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:held", "me").await, Value::ok());
    assert!(takes_directly(&fleet[3], "lock:direct").await);

    fleet[3].pause();
    let mut waiting = Vec::new();
    for (command, expected) in [
        (&["SET", "lock:direct", "me", "NX", "EX", "50"][..], Value::NullBulk),
        (&["GET", "lock:direct"], Value::bulk("direct")),
        (&["SET", "lock:free", "me", "NX", "EX", "50"], Value::ok()),
        (&["DEL", "lock:held"], Value::Integer(1)),
    ] {
        let mut client = proxy.connect().await;
        client.send(command).await;
        assert!(client.is_quiet_for(Duration::from_millis(1_500)).await, "{command:?}");
        waiting.push((client, expected));
    }

    fleet[3].resume();
    for (client, expected) in &mut waiting {
        assert_eq!(client.read_reply().await, *expected);
    }
    assert!(!takes_directly(&fleet[3], "lock:free").await);
}

#[apply(simulated)]
async fn commands_fail_without_the_upstream_and_the_lock_stays() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());

    fleet[3].kill();
    for command in [
        &["SET", "lock:b", "me", "NX", "EX", "50"][..],
        &["GET", "lock:a"],
        &["EXPIRE", "lock:a", "50"],
        &["DEL", "lock:a"],
        &["RLOCK", "lock:b", "30000"],
    ] {
        assert!(proxy.command(command).await.is_error_with("UPSTREAMDOWN"), "{command:?}");
    }
    granted(&proxy.command(&["RLOCK", "job", "30000"]).await);

    fleet[3].restart().await;
    eventually(async || take(&proxy, "lock:b", "me").await == Value::ok(), "the upstream to be used again").await;
    assert!(take(&proxy, "lock:a", "you").await.is_null());
    assert_eq!(proxy.command(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
    assert!(!takes_directly(&fleet[3], "lock:a").await);
}

#[tokio::test]
async fn locks_are_renewed_and_released_while_the_upstream_is_full() {
    for &kind in Kind::all() {
        let mut fleet = Fleet::start(kind, 4).await;
        let proxy = start(adopting(&fleet)).await;
        let mut client = proxy.connect().await;
        for [string, hash] in [["lock:a", "lock:h"], ["lock:b", "lock:i"]] {
            assert_eq!(client.call(&["SET", string, "me", "NX", "PX", "20000"]).await, Value::ok());
            assert!(client.call(&["EVAL", ENTER, "1", hash, "me", "20000"]).await.is_null());

            // A full Dragonfly would keep the take's entry, which is replaced after the reply.
            for key in [string, hash] {
                eventually(async || fleet[3].pttl(key).await < 50_000, "the grant's entry").await;
            }
        }

        fleet[3].config_set("maxmemory", "1").await;
        eventually(async || client.call(&["SET", "data", "1"]).await.is_error(), "the upstream to be full").await;
        let refusal = take(&proxy, "lock:free", "me").await;
        assert!(refusal.is_error_with("OOM") || refusal.is_error_with("UPSTREAMDOWN"), "{kind}: {refusal:?}");
        for key in ["lock:a", "lock:h"] {
            assert_eq!(client.call(&["PEXPIRE", key, "60000"]).await, Value::Integer(1), "{kind}: {key}");
        }
        assert_eq!(release(&proxy, "lock:b", "me").await, Value::Integer(1), "{kind}");
        assert_eq!(client.call(&["EVAL", LEAVE, "1", "lock:i", "me"]).await, Value::Integer(0), "{kind}");

        fleet[3].config_set("maxmemory", "2gb").await;
        eventually(async || !client.call(&["SET", "data", "1"]).await.is_error(), "the upstream to have room").await;
        for key in ["lock:b", "lock:i"] {
            vanishes(&fleet[3], key).await;
        }
        for key in ["lock:a", "lock:h"] {
            // This rewrites the shadow, which must keep the renewal's expiry.
            assert_eq!(client.call(&["PEXPIRE", key, "10000", "GT"]).await, Value::Integer(0), "{kind}: {key}");
            assert!(!takes_directly(&fleet[3], key).await && fleet[3].pttl(key).await > 25_000, "{kind}: {key}");
        }
    }
}

#[tokio::test]
async fn a_client_keeps_its_lock_through_a_failover_of_the_upstream() {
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
        let renewal = holder.call(&["EXPIRE", "lock:a", "50"]).await;
        assert_ne!(renewal, Value::Integer(0));
        assert_ne!(rival.call(&["SET", "lock:a", "you", "NX", "EX", "50"]).await, Value::ok());
        renewal == Value::Integer(1) && fleet[4].exists("lock:a").await
    };
    eventually(has_shadow, "a shadow on the new master").await;
}
