//! Lock code that works on an upstream works there while it is pending.

use support::{Cluster, Feature, Fleet, Kind, ServerOptions, Value};

use super::{RELEASE, adopt, pending, relaying, release, run, take};
use crate::common::{ended, patient, start};

#[tokio::test]
async fn errors_and_script_flags_are_those_of_the_upstream() {
    const UNDECLARED: &str = "--!df flags=allow-undeclared-keys\nredis.call('incr', 'count') return 1";
    const READ_ONLY: &str = "#!lua flags=no-writes\nreturn type(redis.pcall('del', KEYS[1]))";
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 4).await;
        let proxy = start(pending(&fleet)).await;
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
        let proxy = start(options.set("adopt_pending", "lock:*")).await;
        let mut client = proxy.connect().await;
        for _ in 0..20 {
            client.send(&["SET", "lock:a", "me", "NX", "EX", "50"]).await;
            client.send(&["EVAL", &format!("#!lua flags=allow-oom\n{RELEASE}"), "1", "lock:a", "me"]).await;
        }
        for replies in client.read_replies(40).await.chunks(2) {
            assert_eq!(replies, [Value::ok(), Value::Integer(1)], "{kind}");
        }
        assert!(proxy.command(&["EVAL", RELEASE, "2", "lock:a", "other", "me"]).await.is_error_with("CROSSSLOT"));
        assert!(adopt(&proxy, "list", 0).await.contains("adopt_pending"));

        // The script must find a switch of which the proxy knows nothing.
        assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
        run(&proxy, "SET redlock-proxy:switch:lock:* 1; SET lock:b me NX EX 50").await;
        assert!(primaries.holding("lock:b").await >= 2, "{kind}");
        assert!(adopt(&proxy, "switch lock:* --yes", 1).await.contains("lock:a"));
        assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
        adopt(&proxy, "switch lock:*", 0).await;
    }
}

#[tokio::test]
async fn pending_locks_are_neither_suggested_nor_served_for_an_upstream_with_several_shards() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (primaries, upstream) = tokio::join!(Fleet::start(kind, 1), Cluster::start(kind, 2, 0));
    let proxy = start(patient(primaries.addresses()).set("upstream", upstream.address(0))).await;
    take(&proxy, "lock:a", "me").await;
    let listed = adopt(&proxy, "list", 0).await;
    assert!(listed.contains("several shards") && !listed.contains("adopt_pending"), "{listed}");

    for shard in 0..2 {
        let arguments = [
            "--listen",
            "127.0.0.1:0",
            "--primary",
            &primaries.addresses()[0],
            "--upstream",
            &upstream.address(shard),
            "--set",
            "adopt_pending=lock:*",
        ];
        let refused = support::run_program(crate::common::PROXY, &arguments, &[]).await;
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains("adopt_pending cannot be used"), "{error}");
    }
}

#[tokio::test]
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
async fn cluster_clients_prevent_the_switch() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (primaries, upstream) = tokio::join!(Fleet::start(kind, 1), Cluster::start(kind, 1, 0));
    let options = patient(primaries.addresses()).set("upstream", upstream.address(0));
    let proxy = start(options.set("adopt_pending", "lock:*")).await;
    for commands in ["", "WATCH lock:a; MULTI; SET lock:a me NX EX 5; DEL lock:a; EXEC; CLUSTER SLOTS"] {
        run(&proxy, commands).await;
        assert!(adopt(&proxy, "switch lock:* --yes", 1).await.contains("--accept cluster"));
    }

    adopt(&proxy, "switch lock:* --yes --accept cluster", 0).await;
    assert!(proxy.command(&["CLUSTER", "SLOTS"]).await.is_error_with("ERR This instance has cluster support disabled"));
}

#[tokio::test]
async fn a_script_that_selects_its_own_database_moves() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    run(&proxy, "EVAL OWN 1 lock:a 0; DEL lock:a; SELECT 2; EVAL OWN 1 lock:b 2").await;
    assert!(adopt(&proxy, "switch *lock:* --yes", 1).await.contains("The switch is set."));

    run(&proxy, "EVAL OWN 1 lock:a 0").await;
    assert!(take(&proxy, "lock:a", "you").await.is_null() && !fleet[3].exists("lock:a").await);
    let elsewhere = "redis.pcall('select', 2) return redis.call('setnx', KEYS[1], 'you')";
    assert!(proxy.command(&["EVAL", elsewhere, "1", "lock:b"]).await.is_error());
}

#[tokio::test]
async fn a_script_that_ran_on_a_pending_lock_is_known_by_its_digest() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let digest = super::digest(&fleet[0], RELEASE).await;
    run(&proxy, &format!("EVAL RELEASE 1 lock:a me; EVALSHA {digest} 1 data me")).await;
}

#[tokio::test]
async fn a_script_reaches_undeclared_keys_if_the_upstream_allows_that() {
    let flags = (Kind::any() == Kind::Dragonfly).then(|| "--default_lua_flags=allow-undeclared-keys".to_owned());
    let options = ServerOptions { arguments: Vec::from_iter(flags), ..ServerOptions::default() };
    let fleet = Fleet::start_with(Kind::any(), 4, options).await;
    let proxy = start(pending(&fleet)).await;
    run(&proxy, "RPUSH names other").await;
    for names in ["ARGV", "redis.call('lrange', KEYS[2], 0, -1)"] {
        let script = format!("for _, key in ipairs({names}) do return redis.call('exists', key) end");
        assert_eq!(proxy.command(&["EVAL", &script, "2", "lock:a", "names", "other"]).await, Value::Integer(0));
    }
}
