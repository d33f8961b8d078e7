//! Lock code that works on an upstream works there while it is pending, and on a lock that still lives there.

use support::{Cluster, Feature, Fleet, Kind, Value};

use super::{RELEASE, adopted, list, pending, relaying, release, run, take};
use crate::common::texts::error;
use crate::common::{ended, patient, start};

#[tokio::test]
async fn errors_and_script_flags_are_those_of_the_upstream() {
    const UNDECLARED: &str = "--!df flags=allow-undeclared-keys\nredis.call('incr', 'count') return 1";
    const READ_ONLY: &str = "#!lua flags=no-writes\nreturn type(redis.pcall('del', KEYS[1]))";
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 4).await;
        let proxy = start(relaying(&fleet).set("adopt", "lock:*")).await;
        fleet[3].command(&["SET", "lock:a", "other", "EX", "600"]).await;
        let script = if kind == Kind::Dragonfly { UNDECLARED } else { READ_ONLY };
        for command in
            [&["DELEX", "lock:a", "IFEQ", "me"][..], &["DELIFEQ", "lock:a", "me"], &["EVAL", script, "1", "lock:a"]]
        {
            assert_eq!(proxy.command(command).await, fleet[3].command(command).await, "{kind}: {command:?}");
        }

        fleet[3].command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-unlink"]).await;
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["AUTH", "app", "secret"]).await, Value::ok());
        let denied = client.call(&["UNLINK", "lock:a"]).await;
        assert!(denied.is_error_with("NOPERM"), "{kind}: {denied:?}");
    }
}

#[tokio::test]
async fn locks_move_from_an_upstream_with_hash_slots() {
    for kind in Kind::all_with(Feature::ClusterBus) {
        let (primaries, upstream) = tokio::join!(Fleet::start(kind, 3), Cluster::start(kind, 1, 0));
        let options = patient(primaries.addresses()).set("upstream", upstream.address(0));
        let proxy = start(options.clone().set("adopt_pending", "lock:*")).await;
        let mut client = proxy.connect().await;
        for _ in 0..20 {
            client.send(&["SET", "lock:a", "me", "NX", "EX", "50"]).await;
            client.send(&["EVAL", &format!("#!lua flags=allow-oom\n{RELEASE}"), "1", "lock:a", "me"]).await;
        }
        for replies in client.read_replies(40).await.chunks(2) {
            assert_eq!(replies, [Value::ok(), Value::Integer(1)], "{kind}");
        }
        assert!(proxy.command(&["EVAL", RELEASE, "2", "lock:a", "other", "me"]).await.is_error_with("CROSSSLOT"));
        assert!(list(&proxy).await.contains("adopt_pending"));

        assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
        let proxy = start(options.set("adopt", "lock:*")).await;
        run(&proxy, "SET lock:b me NX EX 50").await;
        assert!(primaries.holding("lock:b").await >= 2, "{kind}");
        assert!(upstream.command(&["SET", "lock:b", "you", "NX"]).await.is_null(), "{kind}");
        assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn a_script_that_was_loaded_once_outlives_a_rolling_restart() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let mut proxies = [start(relaying(&fleet)).await, start(relaying(&fleet)).await];
    let digest = proxies[0].command(&["SCRIPT", "LOAD", RELEASE]).await.text();
    for proxy in &mut proxies {
        proxy.terminate();
        ended(proxy).await;
        *proxy = start(pending(&fleet)).await;
    }
    for proxy in proxies.iter().rev() {
        assert_eq!(proxy.command(&["EVALSHA", &digest, "1", "lock:a", "me"]).await, Value::Integer(0));
    }
}

#[tokio::test]
async fn cluster_clients_find_the_nodes_until_adoption() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (primaries, upstream) = tokio::join!(Fleet::start(kind, 1), Cluster::start(kind, 1, 0));
    let options = patient(primaries.addresses()).set("upstream", upstream.address(0));
    let pending = start(options.clone().set("adopt_pending", "lock:*")).await;
    run(&pending, "WATCH lock:a; MULTI; SET lock:a me NX EX 5; DEL lock:a; EXEC; CLUSTER SLOTS").await;

    let proxy = start(options.set("adopt", "lock:*")).await;
    assert!(proxy.command(&["CLUSTER", "SLOTS"]).await.is_error_with(error::NO_CLUSTER));
}

#[tokio::test]
async fn a_script_that_selects_its_own_database_moves() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    run(&start(pending(&fleet)).await, "SELECT 2; EVAL OWN 1 lock:b 2").await;

    let proxy = start(adopted(&fleet)).await;
    run(&proxy, "SELECT 2; EVAL OWN 1 lock:a 2; EVAL OWN 1 lock:b 2").await;
    assert_eq!([proxy.counter("adopted_commands").await, proxy.counter("adopted_upstream_commands").await], [1, 1]);
    let elsewhere = "redis.pcall('select', 2) return redis.call('setnx', KEYS[1], 'you')";
    assert!(proxy.command(&["EVAL", elsewhere, "1", "lock:b"]).await.is_error());
}

#[apply(simulated)]
async fn a_pending_lock_needs_no_right_to_lock() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let users = "[{name: default, nopass: true, relay: true}]";
    let proxy = start(pending(&fleet).set("users", users)).await;
    run(&proxy, "SET lock:a me NX EX 50; WATCH lock:a; MULTI; DEL lock:a; EXEC").await;

    let proxy = start(adopted(&fleet).set("users", users)).await;
    assert!(take(&proxy, "lock:a", "me").await.is_error_with("NOPERM"));
}
