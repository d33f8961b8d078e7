//! Lock code that is served but less safe than it looks is counted, and logged with its key and a remedy.

use support::{Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually, free_port, shared};

use crate::adopt::{Front, adopting, lock};
use crate::common::{PROXY, voters};

/// Waits until the proxy has logged `text`, and returns all log lines that contain it.
async fn logged(proxy: &Proxy, text: &str) -> Vec<String> {
    proxy.wait_for_log(text).await;
    proxy.log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

#[tokio::test]
async fn only_a_setnx_lock_that_ends_unreleased_is_reported() {
    let primaries = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let start = || Proxy::start(PROXY, adopting(primaries.addresses(), &upstream).set("max_ttl_ms", 3_000));
    let (proxy, other) = (start().await, start().await);
    voters(&proxy, 3).await;
    voters(&other, 3).await;
    let mut clients = [proxy.connect().await, other.connect().await];

    // Released or given an expiry, through this proxy and through the other.
    for (key, through, next) in [
        ("lock:released", 0, &["DEL"][..]),
        ("lock:released-elsewhere", 1, &["DEL"]),
        ("lock:timed", 0, &["PEXPIRE", "2700"]),
        ("lock:timed-elsewhere", 1, &["PEXPIRE", "500"]),
    ] {
        assert_eq!(clients[0].call(&["SETNX", key, "secret"]).await, Value::Integer(1));
        let command = [&[next[0], key], &next[1..]].concat();
        assert_eq!(clients[through].call(&command).await, Value::Integer(1));
    }
    // This one is extended through the other proxy until the abandoned one, which is taken later, has been reported.
    for key in ["lock:extended-elsewhere", "lock:abandoned"] {
        assert_eq!(clients[0].call(&["SETNX", key, "secret"]).await, Value::Integer(1));
    }
    let is_reported = async || {
        other.command(&["PEXPIRE", "lock:extended-elsewhere", "2900"]).await;
        // A busy machine can make the proxy miss the end of one lock.
        proxy.command(&["SETNX", "lock:abandoned", "secret"]).await;
        proxy.counter("adopted_ended_unreleased").await > 0
    };
    eventually(is_reported, "the abandoned lock to be reported").await;

    for (text, key) in [("ends by itself", "lock:released"), ("has ended unreleased", "lock:abandoned")] {
        let lines = logged(&proxy, text).await;
        assert!(matches!(&lines[..], [line] if line.contains(key) && line.contains("`max_ttl_ms`")), "{lines:#?}");
    }
    assert!(proxy.counter("adopted_without_expiry").await >= 6);
    assert!(!proxy.log().contains("secret"));
}

#[tokio::test]
async fn a_script_that_locks_outside_its_keys_is_reported_once() {
    const BUILDS: &str = "return redis.call('set', 'lock:' .. KEYS[1], ARGV[1], 'nx', 'px', 50000)";
    const BY_ARGUMENT: &str = "return redis.call('exists', ARGV[1])";
    let (Front { upstream: _upstream, proxy, .. }, key) = (Front::start(Kind::any()).await, lock());
    let digest = proxy.command(&["SCRIPT", "LOAD", BY_ARGUMENT]).await.text();
    proxy.command(&["EVALSHA", &digest, "0", "data"]).await;
    assert_eq!(proxy.counter("unadopted_scripts").await, 0);
    for _ in 0..2 {
        proxy.command(&["EVAL", BUILDS, "1", "built", "secret"]).await;
        proxy.command(&["EVALSHA", &digest, "0", &key]).await;
    }
    assert_eq!(proxy.counter("unadopted_scripts").await, 2);
    proxy.wait_for_log(&digest).await;
    let lines = logged(&proxy, "pass the key in KEYS").await;
    assert!(matches!(&lines[..], [one, other] if one.contains("lock:built") && other.contains(&key)), "{lines:#?}");
    assert!(!proxy.log().contains("secret"));
}

#[tokio::test]
async fn an_upstream_in_cluster_mode_is_reported_once() {
    for (is_cluster, password) in [(true, None), (true, Some("secret")), (false, None), (false, Some("secret"))] {
        let cluster =
            ["--cluster-enabled", if is_cluster { "yes" } else { "no" }, "--cluster-port", &free_port().to_string()]
                .map(str::to_owned);
        let options = ServerOptions {
            arguments: cluster.into(),
            password: password.map(str::to_owned),
            ..ServerOptions::default()
        };
        let upstream = Server::start(Kind::Redis, options).await;
        let proxy = Proxy::start(PROXY, adopting(shared(Kind::any(), 3).await.addresses(), &upstream)).await;
        proxy.wait_for_log("the upstream is reachable").await;
        let mut client = proxy.connect().await;
        if let Some(password) = password {
            assert_eq!(client.call(&["AUTH", password]).await, Value::ok());
            for _ in 0..2 {
                assert_eq!(client.call(&["CLUSTER", "KEYSLOT", ""]).await == Value::Integer(0), is_cluster);
            }
        }
        let info = client.call(&["INFO", "redlock"]).await.text();
        assert!(info.contains(&format!("upstream_cluster_mode:{}", u8::from(is_cluster))), "{info}");
        if is_cluster {
            let lines = logged(&proxy, "cluster mode").await;
            assert!(
                matches!(&lines[..], [line] if line.contains("lock:*") && line.contains("non-cluster")),
                "{lines:#?}"
            );
        }
    }
}

#[tokio::test]
async fn a_name_in_two_databases_or_on_the_upstream_is_reported() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let [ordinary, twice, unmoved] = [lock(), lock(), lock()];
    let (mut direct, mut client) = (upstream.connect().await, proxy.connect().await);
    direct.call(&["SELECT", "2"]).await;
    for key in [&ordinary, &unmoved] {
        direct.call(&["SET", key, "holder"]).await;
    }
    proxy.command(&["GET", &ordinary]).await;
    for (database, key) in [("0", &ordinary), ("1", &twice), ("2", &twice), ("2", &twice), ("2", &unmoved)] {
        client.call(&["SELECT", database]).await;
        client.call(&["SET", key, "me", "NX", "PX", "50000"]).await;
    }
    for (text, key) in [("from two databases", &twice), ("also exists on the upstream", &unmoved)] {
        let lines = logged(&proxy, text).await;
        assert!(matches!(&lines[..], [line] if line.contains(key)), "{lines:#?}");
    }
    assert_eq!([proxy.counter("adopted_in_two_databases").await, proxy.counter("adopted_on_upstream").await], [2, 1]);
}
