//! A standalone primary that evicts keys has lost data.

use support::{Fleet, Kind, Proxy, Server, ServerOptions, eventually};

use crate::common::{LONGEST_TTL, PROXY, counted, granted, patient, start, take, voters};

async fn caches() -> Fleet {
    let mut fleet = Fleet::start_with(Kind::any(), 3, ServerOptions { evicts: true, ..ServerOptions::default() }).await;
    for server in fleet.iter_mut().filter(|server| server.kind() != Kind::Dragonfly) {
        // Unlike `allkeys-lru`, this spares the marker.
        server.config_set("maxmemory-policy", "volatile-lru").await;
        server.config_set("maxmemory", "8mb").await;
    }
    fleet
}

/// Fills the cache until it evicts, and empties it again. The lock `job` is among the victims.
async fn overflow(server: &Server) {
    let (mut client, value, mut keys) = (server.connect().await, "x".repeat(500_000), vec!["DEL".to_owned()]);
    while server.info("evicted_keys").await.as_deref() == Some("0") {
        let key = format!("cache:{}", keys.len());
        client.call(&["SET", &key, &value, "EX", "600"]).await;
        keys.push(key);
    }
    keys.push("locks:job".to_owned());
    client.call(&keys).await;
}

#[tokio::test]
async fn an_evicted_lock_is_not_granted_again_by_a_running_proxy_or_a_later_one() {
    for is_restarted in [false, true] {
        let fleet = caches().await;
        let options = patient(fleet.addresses()).set("key_prefix", "locks:").set("probe_interval_ms", 60_000);
        let mut proxy = start(options.clone()).await;
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        tokio::join!(overflow(&fleet[0]), overflow(&fleet[1]));
        if is_restarted {
            proxy.kill();
            proxy = Proxy::start(PROXY, options).await;
        }
        let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
        assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
        // Dragonfly also evicts keys without an expiry, and a later proxy then finds an empty server.
        assert!(reply.text().contains("evict") || (is_restarted && fleet[0].kind() == Kind::Dragonfly), "{reply:?}");
    }
}

#[tokio::test]
async fn one_primary_that_has_evicted_is_refilled_once() {
    let fleet = caches().await;
    let options = patient(fleet.addresses()).set("key_prefix", "locks:");
    let proxy = start(options.clone()).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
    overflow(&fleet[0]).await;
    counted(&proxy, "refills", 1).await;
    eventually(async || fleet[0].get("locks:job").await.as_ref() == Some(&lock.token), "the copy").await;
    voters(&proxy, 3).await;
    assert_eq!(start(options).await.counter("quarantines").await, 0);
}

#[tokio::test]
async fn a_server_that_cannot_evict_is_not_asked_with_each_lock() {
    let fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(patient(fleet.addresses()).set("probe_interval_ms", 60_000)).await;
    let (mut client, before) = (proxy.connect().await, fleet[0].calls("info").await);
    for number in 0..100 {
        take(&mut client, &fleet, &format!("job:{number}"), LONGEST_TTL).await;
    }
    assert!(fleet[0].calls("info").await < before + 20);
}
