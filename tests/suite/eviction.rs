//! A standalone primary that evicts keys has lost data.

use support::Omission::{self, Absent, Blank};
use support::{Censor, Feature, Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually};

use crate::common::{LONGEST_TTL, PROXY, counted, former, granted, patient, start, take, take_with_retries, voters};
use crate::omissions::censors;

const MARKER: &str = "locks:redlock-proxy:marker";
const MEMBERS: &str = "locks:redlock-proxy:members";

async fn caches() -> Fleet {
    start_caches(3).await
}

pub(crate) async fn start_caches(count: usize) -> Fleet {
    let mut fleet =
        Fleet::start_with(Kind::any(), count, ServerOptions { evicts: true, ..ServerOptions::default() }).await;
    for server in fleet.iter_mut() {
        if server.kind() == Kind::Dragonfly {
            // Its limit applies to the whole process. The one that it needs to start takes too long to fill.
            server.config_set("maxmemory", "80mb").await;
            continue;
        }
        // Unlike `allkeys-lru`, this spares the marker.
        server.config_set("maxmemory-policy", "volatile-lru").await;
        server.config_set("maxmemory", "8mb").await;
    }
    fleet
}

/// Fills the cache until it evicts, and empties it again. The lock `job` is among the victims.
pub(crate) async fn overflow(server: &Server) {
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

/// Requests the lock until the set has waited long enough to store a checkpoint. A new set would have begun by then.
async fn assert_not_granted_again(proxy: &Proxy, fleet: &Fleet, case: impl std::fmt::Debug) {
    let has_waited = async || {
        let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
        assert!(reply.is_error_with("NOQUORUM"), "{case:?}: {reply:?}");
        fleet[0].get("locks:redlock-proxy:incarnations").await.is_some_and(|vector| vector.contains("+waited"))
    };
    eventually(has_waited, "the set to wait").await;
}

#[tokio::test]
async fn evictions_are_noticed_whichever_limits_info_hides() {
    let table: [&[Omission]; 4] = [
        &[Absent("maxmemory")],
        &[Absent("maxmemory_policy"), Absent("cache_mode")],
        &[Absent("maxmemory"), Absent("maxmemory_policy"), Absent("cache_mode")],
        &[Blank("maxmemory"), Blank("maxmemory_policy"), Blank("cache_mode")],
    ];
    for (omissions, is_restarted) in table.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let fleet = caches().await;
        let censors = censors(&fleet, omissions);
        let options = patient(censors.iter().map(Censor::address)).set("key_prefix", "locks:");
        let mut proxy = start(options.clone().set("probe_interval_ms", 60_000)).await;
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        if is_restarted {
            proxy.kill();
        }
        tokio::join!(overflow(&fleet[0]), overflow(&fleet[1]));
        if is_restarted {
            proxy = Proxy::start(PROXY, options).await;
        }
        let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
        assert!(reply.is_error_with("NOQUORUM"), "{omissions:?}, {is_restarted}: {reply:?}");
    }
}

#[tokio::test]
async fn a_hidden_count_of_evictions_is_not_taken_for_unchanged() {
    let fleet = caches().await;
    let censors = censors(&fleet, &[]);
    let proxy = start(patient(censors.iter().map(Censor::address)).set("key_prefix", "locks:")).await;
    for censor in &censors {
        censor.set(&[Absent("evicted_keys")]);
    }
    proxy.wait_for_log("drops live locks unnoticed").await;
    eventually(async || !proxy.command(&["RLOCK", "job", LONGEST_TTL]).await.is_error(), "locks to go on").await;
}

#[tokio::test]
async fn at_once_does_not_apply_to_a_set_that_has_evicted() {
    // The marker may have been deleted after an eviction, and some policies evict both keys.
    for (policy, gone) in [("volatile-lru", &[][..]), ("volatile-lru", &[MARKER]), ("allkeys-lru", &[MARKER, MEMBERS])]
    {
        let mut fleet = caches().await;
        for server in fleet.iter_mut().filter(|server| server.kind() != Kind::Dragonfly) {
            server.config_set("maxmemory-policy", policy).await;
        }
        let options = patient(fleet.addresses()).set("key_prefix", "locks:");
        let proxy = start(options.clone()).await;
        granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
        proxy.kill();
        for server in fleet.iter() {
            overflow(server).await;
            for key in gone {
                server.del(key).await;
            }
        }
        assert_not_granted_again(&Proxy::start(PROXY, options).await, &fleet, (policy, gone)).await;
    }
}

async fn volatile_cache() -> Fleet {
    let arguments = ["--maxmemory", "8mb", "--maxmemory-policy", "volatile-lru"].map(str::to_owned).to_vec();
    let options = ServerOptions { arguments, ..ServerOptions::default() };
    Fleet::start_with(Kind::any_with(Feature::MaxmemoryPolicy), 1, options).await
}

#[tokio::test]
async fn neither_a_new_policy_nor_a_lower_max_ttl_hides_an_eviction() {
    for policy in ["volatile-lru", "noeviction"] {
        let mut fleet = volatile_cache().await;
        let options = patient(fleet.addresses()).set("key_prefix", "locks:").set("new_set", "wait");
        let proxy = start(options.clone().set("new_set", "at_once").set("max_ttl_ms", 3_600_000)).await;
        granted(&proxy.command(&["RLOCK", "job", "3600000"]).await);
        proxy.kill();
        overflow(&fleet[0]).await;
        fleet[0].config_set("maxmemory-policy", policy).await;
        assert_not_granted_again(&Proxy::start(PROXY, options).await, &fleet, policy).await;
        let marker = fleet[0].get(MARKER).await.expect("a marker");
        assert!(marker.contains(" 3600000 "), "{marker}");
    }
}

#[tokio::test]
async fn at_once_applies_to_an_unused_server_that_spares_markers() {
    let fleet = volatile_cache().await;
    overflow(&fleet[0]).await;
    let options = patient(fleet.addresses()).set("key_prefix", "locks:");
    granted(&start(options.clone()).await.command(&["RLOCK", "job", LONGEST_TTL]).await);
    assert_eq!(start(options).await.counter("quarantines").await, 0);
}

#[tokio::test]
async fn a_recorded_eviction_is_seen_during_an_upgrade() {
    let fleet = volatile_cache().await;
    let options = patient(fleet.addresses()).set("key_prefix", "locks:");
    let proxy = start(options.clone()).await;
    granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
    proxy.kill();
    overflow(&fleet[0]).await;
    // This one records the eviction, and is stopped before it reconnects.
    let proxy = Proxy::start(PROXY, options.clone().set("probe_interval_ms", 60_000)).await;
    proxy.wait_for_log("evicts keys under").await;
    proxy.kill();
    let reply = Proxy::start(former(), options).await.command(&["RLOCK", "job", LONGEST_TTL]).await;
    assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
}

#[tokio::test]
async fn evictions_before_the_upgrade_and_a_reset_of_their_count_are_no_loss() {
    let fleet = caches().await;
    tokio::join!(overflow(&fleet[0]), overflow(&fleet[1]), overflow(&fleet[2]));
    let options = patient(fleet.addresses()).set("key_prefix", "locks:").set("max_ttl_ms", 3_600_000);
    // It stores no count of evictions.
    drop(start(options.clone().set("evictions", "ignore")).await);
    let proxy = start(options.clone().set("probe_interval_ms", 100)).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", LONGEST_TTL]).await);
    for server in fleet.iter() {
        assert_eq!(server.command(&["CONFIG", "RESETSTAT"]).await, Value::ok());
    }
    assert!(proxy.command(&["REXTEND", "job", &lock.token, LONGEST_TTL]).await.integer() > 0);
    let later = start(options).await;
    assert_eq!((proxy.counter("quarantines").await, later.counter("quarantines").await), (0, 0));

    // New evictions still count.
    overflow(&fleet[0]).await;
    counted(&proxy, "quarantines", 1).await;
}

#[tokio::test]
async fn a_flush_after_old_evictions_is_one_loss_and_not_two() {
    let mut fleet = caches().await;
    overflow(&fleet[0]).await;
    let options = patient(fleet.addresses()).set("key_prefix", "locks:");
    drop(start(options.clone().set("evictions", "ignore")).await);
    let proxy = start(options.clone()).await;
    fleet[0].flushall().await;
    counted(&proxy, "refills", 1).await;
    assert_eq!(start(options).await.counter("quarantines").await, 0);
}

#[tokio::test]
async fn a_full_cache_grants_locks_if_evictions_are_ignored() {
    let fleet = caches().await;
    let options =
        |server: &Server| patient([server.address()]).set("key_prefix", "locks:").set("probe_interval_ms", 60_000);
    let (careful, ignoring) =
        (start(options(&fleet[0])).await, start(options(&fleet[1]).set("evictions", "ignore")).await);
    tokio::join!(overflow(&fleet[0]), overflow(&fleet[1]));
    let refusal = careful.command(&["RLOCK", "job", LONGEST_TTL]).await;
    assert!(refusal.is_error() && refusal.text().contains("evictions: ignore"), "{refusal:?}");
    take_with_retries(&ignoring, "job", LONGEST_TTL).await;
    assert!(ignoring.log().contains("drops live locks"), "{}", ignoring.log());

    // Every other loss still counts.
    fleet[1].command(&["FLUSHALL"]).await;
    assert!(ignoring.command(&["RLOCK", "job", LONGEST_TTL]).await.is_error_with("NOQUORUM"));
}
