//! Hash slots of a real Redis Cluster are the primaries.
//!
//! `max_ttl_ms` is a day, so a member that votes again after a fault has been refilled.

mod discovery;
mod dragonfly;
mod identity;
mod losses;
mod omissions;
mod one_shard;

use std::time::Duration;

use futures_util::future::join_all;
use support::{
    Cluster, ClusterOptions, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, run_program, tag_for,
};

use crate::common::{Browser, Lock, PATIENT_TIMEOUTS, PROXY, admin_address, get, granted, settled, start, voters};

const DAY: &str = "86400000";
/// The Redis Cluster hash slots that the proxy uses by default as its three primaries.
const SLOTS: [u16; 3] = [2730, 8192, 13653];

pub(crate) fn options(seeds: impl IntoIterator<Item = String>) -> ProxyOptions {
    ProxyOptions::cluster(seeds).set_all(&PATIENT_TIMEOUTS).set("probe_interval_ms", 100).set("max_ttl_ms", DAY)
}

/// Starts a Redis Cluster without replicas, with a `cluster-node-timeout` that a busy machine does not exceed.
pub(crate) async fn masters(kind: Kind, shards: usize) -> Cluster {
    Cluster::start_with(kind, shards, 0, patient_nodes()).await
}

fn patient_nodes() -> ClusterOptions {
    ClusterOptions { node_timeout: Duration::from_secs(15), ..ClusterOptions::default() }
}

/// Returns the field `name` that `RPRIMARIES` reports for the primary at `index`.
async fn field(proxy: &Proxy, index: usize, name: &str) -> Value {
    proxy.command(&["RPRIMARIES"]).await.items()[index].field(name).expect("the field exists").clone()
}

/// Returns the key under which the proxy stores `name` in the hash slot `slot`: the name, prefixed with a hash tag for
/// that slot.
fn key_in(slot: u16, name: &str) -> String {
    tag_for("redlock", slot) + name
}

/// Takes the lock `name` for a day, and waits until every primary has answered.
async fn hold(proxy: &Proxy, name: &str) -> Lock {
    let lock = granted(&proxy.command(&["RLOCK", name, DAY]).await);
    settled(proxy).await;
    lock
}

#[tokio::test]
async fn every_kind_of_lock_works() {
    join_all(Kind::all().iter().map(|kind| takes_every_kind(*kind))).await;
}

async fn takes_every_kind(kind: Kind) {
    let (cluster, upstream) = tokio::join!(masters(kind, 3), Server::start(kind, ServerOptions::default()));
    // Neither the braces in the prefix nor those in the names may change a key's slot.
    let options = options([cluster.address(0)]).set("key_prefix", "{app}:");
    let options = options.set("upstream", upstream.address()).set("adopt", "lock:*");
    let (one, other) = (start(options.clone()).await, start(options).await);
    let mut client = one.connect().await;
    for words in [&[][..], &["FENCE"], &["OWNER", "me", "TAKEOVER"], &["SESSION"], &["SHARED"], &["PERMITS", "1"]] {
        let name = format!("{{job}}{}", words.concat());
        let reply = client.call(&[&["RLOCK", &name, "60000"], words].concat()).await;
        let token = reply.items()[0].text();
        let rival = if words.first() == Some(&"PERMITS") { words } else { &[] };
        assert!(other.command(&[&["RLOCK", &name, "60000"], rival].concat()).await.is_null(), "{kind} {name}");
        assert!(matches!(client.call(&["REXTEND", &name, &token, "60000"]).await, Value::Integer(1..)), "{name}");
        assert_eq!(other.command(&["RINSPECT", &name]).await.field("state"), Some(&Value::bulk("held")), "{name}");
        let listed = other.command(&["RLOCKS"]).await;
        assert!(listed.items().len() == 1 && format!("{listed:?}").contains(&name), "{name}: {listed:?}");
        assert_eq!(other.command(&["RLOCKS", "MATCH", "other*"]).await.items(), []);
        assert_eq!(client.call(&["RUNLOCK", &name, &token]).await, Value::Integer(1), "{kind} {name}");
    }

    assert_ne!(client.call(&["RMLOCK", "2", "a", "b", "60000"]).await.items(), []);
    let holder = other.command(&["RINSPECT", "a"]).await.field("holder").expect("it is held").text();
    assert_eq!(other.command(&["RBREAK", "a", &holder]).await, Value::Integer(1));
    assert_eq!(client.call(&["SET", "lock:x", "mine", "NX", "PX", "60000"]).await, Value::ok());
    assert!(other.command(&["SET", "lock:x", "theirs", "NX", "PX", "60000"]).await.is_null());
    assert_eq!(other.command(&["GET", "lock:x"]).await, Value::bulk("mine"));
    assert_eq!(client.call(&["DEL", "lock:x"]).await, Value::Integer(1));

    for (node, slot) in SLOTS.into_iter().enumerate() {
        let keys = cluster[node].command(&["KEYS", "*"]).await;
        let is_own = |key: &Value| key.text().starts_with(&key_in(slot, "{app}:"));
        assert!(keys.items().len() > 1 && keys.items().iter().all(is_own), "{kind}: {keys:?}");
    }
}

/// The proxy announces a lock's release with one `PUBLISH` per primary, and on a Redis Cluster each `PUBLISH` reaches
/// every node. Another proxy subscribes once per primary, and must still receive each message only once.
#[tokio::test]
async fn a_release_is_announced_once_per_member() {
    let cluster = masters(Kind::any(), 3).await;
    let (holder, waiter) = (start(options(cluster.seeds())).await, start(options(cluster.seeds())).await);
    for (node, slot) in SLOTS.into_iter().enumerate() {
        let channel = key_in(slot, "redlock-proxy:released");
        let subscribers = async || cluster[node].command(&["PUBSUB", "NUMSUB", &channel]).await.items()[1].clone();
        eventually(async || subscribers().await == Value::Integer(2), "both proxies to subscribe").await;
    }
    let lock = hold(&holder, "job").await;
    let mut client = waiter.connect().await;
    client.send(&["RLOCK", "job", "60000", "WAIT", "60000"]).await;
    eventually(async || holder.counter("notices_received").await >= 3, "the waiter to be announced").await;
    assert_eq!(holder.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
    granted(&client.read_reply().await);
    let all_arrived = async || {
        let sent = holder.counter("notices_sent").await;
        sent >= 3 && waiter.counter("notices_received").await == sent
    };
    eventually(all_arrived, "each notice to arrive once").await;
}

#[tokio::test]
async fn slot_shard_and_node_are_shown() {
    let cluster = masters(Kind::any(), 3).await;
    let proxy = start(options([cluster.address(1)]).set("admin.listen", "127.0.0.1:0")).await;
    let page = get(&admin_address(&proxy).await, "/state").await;
    let state: serde_json::Value = serde_json::from_str(&page.body).expect("JSON");
    for (index, (slot, shard)) in SLOTS.into_iter().zip(1..).enumerate() {
        assert_eq!(field(&proxy, index, "address").await, Value::bulk(format!("slot:{slot}")));
        assert_eq!(field(&proxy, index, "slot").await, Value::Integer(slot.into()));
        assert_eq!(field(&proxy, index, "shard").await, Value::Integer(shard));
        assert_eq!(field(&proxy, index, "node").await, Value::bulk(cluster.id(index)));
        assert_eq!(field(&proxy, index, "current_address").await, Value::bulk(cluster.address(index)));
        let shown = &state["primaries"][index];
        assert!(shown["slot"] == slot && shown["shard"] == shard && shown["node"] == cluster.id(index), "{shown}");
    }
}

#[tokio::test]
async fn shards_and_their_locks_are_shown_in_a_browser() {
    let cluster = masters(Kind::any(), 3).await;
    let proxy = start(options([cluster.address(1)]).set("admin.listen", "127.0.0.1:0")).await;
    hold(&proxy, "job").await;

    let mut page = Browser::open(&admin_address(&proxy).await).await;
    let card = format!("slot:{}|✓ votes|shard 1, node {}|at {}", SLOTS[0], &cluster.id(0)[..8], cluster.address(0));
    page.shows("servers", &[&card]).await;
    page.shows("locks", &["job|"]).await;
}

#[tokio::test]
async fn run_takes_its_lock_directly_from_the_cluster() {
    let cluster = masters(Kind::any(), 3).await;
    let proxy = start(options(cluster.seeds())).await;
    let seed = cluster.address(2);
    let timeouts = PATIENT_TIMEOUTS.map(|(key, ms)| format!("--set={key}={ms}"));
    let mut arguments = vec!["run", "--cluster", &seed];
    arguments.extend(timeouts.iter().map(String::as_str).chain(["job", "--", "true"]));
    let run = async || run_program(PROXY, &arguments, &[]).await;
    let output = run().await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    hold(&proxy, "job").await;
    let output = run().await;
    assert_eq!(output.status.code(), Some(75), "{output:?}");
}

#[tokio::test]
async fn apply_moves_a_member_to_another_slot() {
    let cluster = masters(Kind::any(), 3).await;
    let options = options(cluster.seeds()).set("members_memory_ms", 1_000);
    let before = start(options.clone()).await;
    let lock = hold(&before, "job").await;
    let both = Proxy::start(PROXY, options.clone().set("cluster_slots", "2730,8192,13653,16000")).await;
    voters(&both, 3).await;
    let output = run_program(PROXY, &["primaries", "apply", &both.address(), "--without", "slot:13653"], &[]).await;
    assert!(output.status.success(), "{output:?}");

    let after = start(options.set("cluster_slots", "2730,8192,16000")).await;
    assert_eq!(cluster.command(&["GET", &key_in(16_000, "job")]).await, Value::bulk(&lock.token));
    assert!(after.command(&["RLOCK", "job", DAY]).await.is_null());
    voters(&before, 2).await;
}
