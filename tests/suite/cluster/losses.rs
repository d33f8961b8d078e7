//! Failovers, migrations and evictions: each is a data loss of one member, which is refilled.

use futures_util::future::join_all;
use redlock_proxy::limits::SLOT_KEYS_LISTED;
use support::{Cluster, Kind, Proxy, Value, eventually, tag_for};

use super::{DAY, SLOTS, field, hold, key_in, masters, options};
use crate::common::{Lock, PROXY, start, voters};

/// Waits until the proxy has completed `refills` refills in all, and checks that the first primary has the lock `job`.
async fn is_refilled(cluster: &Cluster, proxy: &Proxy, lock: &Lock, refills: u64) {
    eventually(async || proxy.counter("refills").await >= refills, "a refill").await;
    voters(proxy, 3).await;
    assert_eq!(cluster.command(&["GET", &key_in(SLOTS[0], "job")]).await, Value::bulk(&lock.token));
}

async fn wait_for_reason(proxy: &Proxy, words: &str) {
    let says_so = async || {
        field(proxy, 0, "state").await.text() == "quarantined"
            && field(proxy, 0, "last_error").await.text().contains(words)
    };
    eventually(says_so, format_args!("a quarantine because of {words:?}")).await;
}

#[tokio::test]
async fn a_member_follows_failovers() {
    join_all(Kind::all().iter().map(|kind| follows_failovers(*kind))).await;
}

async fn follows_failovers(kind: Kind) {
    let mut cluster = Cluster::start(kind, 3, 1).await;
    let proxy = start(options([cluster.address(0)])).await;
    let lock = hold(&proxy, "job").await;
    // The proxy must not rely on replication, so the replica lacks the record.
    cluster.command(&["DEL", &key_in(SLOTS[0], "job")]).await;
    let promoted = cluster.fail_over(SLOTS[0]).await;
    is_refilled(&cluster, &proxy, &lock, 1).await;
    assert_eq!(field(&proxy, 0, "node").await, Value::bulk(cluster.id(promoted)));

    cluster.wait_stable().await;
    let refills = proxy.counter("refills").await;
    cluster[promoted].kill();
    is_refilled(&cluster, &proxy, &lock, refills + 1).await;
    assert_eq!(field(&proxy, 0, "node").await, Value::bulk(cluster.id(0)));
}

#[tokio::test]
async fn clusterdown_costs_no_data_and_no_connection() {
    let cluster = masters(Kind::any(), 3).await;
    let proxy = start(options(cluster.seeds())).await;
    hold(&proxy, "job").await;
    assert_eq!(cluster[0].command(&["CLUSTER", "DELSLOTS", "0"]).await, Value::ok());
    let is_down = async || field(&proxy, 0, "last_error").await == Value::bulk("the cluster is down");
    eventually(is_down, "the shard to be down").await;
    // Gossip never reassigns a slot that only its owner has dropped.
    assert_eq!(cluster[0].command(&["CLUSTER", "ADDSLOTS", "0"]).await, Value::ok());
    voters(&proxy, 3).await;
    assert_eq!(proxy.counter("quarantines").await, 0);
    assert!(proxy.info("primary0").await.is_some_and(|line| line.contains("reconnects=0")));
}

#[tokio::test]
async fn a_migration_is_a_loss_however_it_ends() {
    join_all(Kind::all().iter().map(|kind| migrates(*kind))).await;
}

async fn migrates(kind: Kind) {
    let cluster = masters(kind, 3).await;
    let proxy = start(options(cluster.seeds())).await;
    let lock = hold(&proxy, "job").await;
    let migration = cluster.begin_migration(SLOTS[0], 1).await;
    assert_eq!(migration.move_keys(|key| key.ends_with("job")).await, 1);
    wait_for_reason(&proxy, "its slot is migrating").await;
    hold(&proxy, "during").await;
    migration.abandon().await;
    is_refilled(&cluster, &proxy, &lock, 1).await;

    let refills = proxy.counter("refills").await;
    cluster.move_slot(SLOTS[0], 2).await;
    is_refilled(&cluster, &proxy, &lock, refills + 1).await;
    assert_eq!(field(&proxy, 0, "shard").await, field(&proxy, 2, "shard").await);
}

#[tokio::test]
async fn an_abandoned_migration_is_not_forgotten_with_the_proxy_that_saw_it() {
    let cluster = masters(Kind::any(), 3).await;
    let witness = start(options(cluster.seeds())).await;
    let lock = hold(&witness, "job").await;
    let migration = cluster.begin_migration(SLOTS[0], 1).await;
    migration.move_keys(|key| key.ends_with("job")).await;
    let marker = key_in(SLOTS[0], "redlock-proxy:marker");
    eventually(async || !cluster.keys_in(0, SLOTS[0]).await.contains(&marker), "the marker to be deleted").await;
    drop(witness);
    migration.abandon().await;
    is_refilled(&cluster, &Proxy::start(PROXY, options(cluster.seeds())).await, &lock, 1).await;
}

/// Makes the first shard evict its keys that have an expiry, which leaves the marker in place.
async fn evict(cluster: &mut Cluster) {
    cluster[0].config_set("maxmemory-policy", "volatile-lru").await;
    cluster[0].config_set("maxmemory", "1").await;
    let job = key_in(SLOTS[0], "job");
    eventually(async || !cluster[0].exists(&job).await, "the lock to be evicted").await;
}

#[tokio::test]
async fn an_eviction_is_a_loss_whose_reason_names_the_policy() {
    join_all(Kind::all().iter().map(|kind| evicts(*kind))).await;
}

async fn evicts(kind: Kind) {
    let mut cluster = masters(kind, 3).await;
    let proxy = start(options(cluster.seeds())).await;
    let lock = hold(&proxy, "job").await;
    evict(&mut cluster).await;
    proxy.wait_for_log("evicts keys under maxmemory-policy volatile-lru").await;
    cluster[0].config_set("maxmemory", "1gb").await;
    is_refilled(&cluster, &proxy, &lock, 1).await;
    proxy.wait_for_log("set its policy to noeviction").await;

    // The marker shows an eviction that no proxy has seen.
    drop(proxy);
    evict(&mut cluster).await;
    cluster[0].config_set("maxmemory", "1gb").await;
    is_refilled(&cluster, &Proxy::start(PROXY, options(cluster.seeds())).await, &lock, 1).await;
}

/// A cluster shard evicts a held lock's key, and the lock must not be granted again. The proxy's periodic probe would
/// notice the eviction only after a minute here, so the proxy must check for evictions with every batch of lock
/// requests.
#[tokio::test]
async fn a_shard_that_may_evict_is_checked_in_every_batch() {
    let mut cluster = masters(Kind::any(), 3).await;
    cluster[0].config_set("maxmemory-policy", "volatile-lru").await;
    cluster[0].config_set("maxmemory", "1gb").await;
    let proxy = start(options(cluster.seeds()).set("probe_interval_ms", 60_000)).await;
    hold(&proxy, "job").await;
    // Two members hold the lock, which is a quorum. Without the evicted record, the other two would grant it again.
    cluster.command(&["DEL", &key_in(SLOTS[1], "job")]).await;
    evict(&mut cluster).await;
    cluster[0].config_set("maxmemory", "1gb").await;
    let reply = proxy.command(&["RLOCK", "job", DAY]).await;
    assert!(Lock::of(&reply).is_none(), "{reply:?}");
    wait_for_reason(&proxy, "volatile-lru").await;
}

/// Fills the hash slot of the hash tag `tag` with `count` keys that have an expiry, as locks do.
async fn populate(cluster: &Cluster, tag: &str, count: usize) {
    let script = "for i = 1, ARGV[1] do redis.call('set', KEYS[1] .. i, i, 'px', ARGV[2]) end";
    let master = cluster.master_of(support::slot_of(tag)).await;
    assert!(cluster[master].command(&["EVAL", script, "1", tag, &count.to_string(), DAY]).await.is_null());
}

/// Returns a checksum of the names and values of the application's keys on every shard.
async fn digests(cluster: &Cluster) -> Vec<Value> {
    let script = "local sum = 0 for _, key in ipairs(redis.call('keys', '{app*')) do \
                  sum = sum + tonumber(redis.sha1hex(key .. redis.call('get', key)):sub(1, 7), 16) end return sum";
    join_all((0..3).map(async |node| cluster[node].command(&["EVAL", script, "0"]).await)).await
}

#[tokio::test]
async fn a_refill_neither_scans_nor_changes_the_applications_keys() {
    let cluster = masters(Kind::any(), 3).await;
    for slot in SLOTS {
        populate(&cluster, &tag_for("app", slot), 3_000).await;
        populate(&cluster, &tag_for("app", slot + 1), 3_000).await;
    }
    let proxy = start(options(cluster.seeds())).await;
    let lock = hold(&proxy, "job").await;
    let mut client = proxy.connect().await;
    for number in 0..2_500 {
        client.send(&["RLOCK", &number.to_string(), DAY]).await;
    }
    for _ in 0..2_500 {
        client.read_reply().await;
    }
    let locks = proxy.counter("rlock_granted").await;
    let lose_and_refill = async |refills| {
        let before = digests(&cluster).await;
        assert!(before.iter().all(|digest| matches!(digest, Value::Integer(1..))), "{before:?}");
        let own: Vec<String> = cluster.keys_in(0, SLOTS[0]).await;
        let own = own.iter().map(String::as_str).filter(|key| key.starts_with("{redlock:"));
        cluster.command(&["DEL"].into_iter().chain(own).collect::<Vec<_>>()).await;
        is_refilled(&cluster, &proxy, &lock, refills).await;
        let copies = cluster[0].command(&["KEYS", &key_in(SLOTS[0], "[0-9j]*")]).await;
        assert_eq!(copies.items().len() as u64, locks);
        assert_eq!(digests(&cluster).await, before);
        join_all((0..3).map(|node| cluster[node].calls("scan"))).await
    };
    assert_eq!(lose_and_refill(1).await, [0, 0, 0]);

    // A slot that is too large to list at once is scanned.
    populate(&cluster, &tag_for("app", SLOTS[1]), SLOT_KEYS_LISTED).await;
    assert!(matches!(lose_and_refill(2).await[..], [0, (1..), 0]));
    assert_eq!(proxy.command(&["RLOCKS", "MATCH", "job"]).await.items().len(), 1);
}
