//! The recipe for an application on a Redis Cluster, whose nodes are both the primaries and the upstream.

use support::{Cluster, ClusterOptions, Feature, Fleet, Kind, Proxy, Value, eventually, tag_for};

use super::hashes::ENTER;
use super::{release, take};
use crate::cluster::options;
use crate::common::texts::error;
use crate::common::{patient, start, voters};

const SLOTS: [u16; 3] = [2730, 8192, 13653];

#[tokio::test]
async fn locks_survive_a_failover_of_each_shard() {
    let mut settings = ClusterOptions::default();
    settings.server.arguments = ["--cluster-require-full-coverage", "no"].map(str::to_owned).into();
    let mut cluster = Cluster::start_with(Kind::any_with(Feature::ClusterBus), 3, 1, settings).await;
    let nodes: Vec<String> = (0..6).map(|node| cluster.address(node)).collect();
    let options = options(cluster.seeds()).set("upstream", nodes.join(","));
    let proxy = start(options.set("adopt", "lock:*").set("adopt_shadows", false)).await;

    // The application's data must not prevent a refill.
    for slot in SLOTS {
        cluster.command(&["SET", &tag_for("data", slot), "text", "EX", "600"]).await;
    }
    assert_eq!(proxy.command(&["SET", "lock:string", "me", "NX", "EX", "600"]).await, Value::ok());
    let entered = proxy.command(&["EVAL", ENTER, "1", "lock:hash", "me", "600000"]).await;

    for slot in SLOTS {
        let master = cluster.master_of(slot).await;
        let refills = proxy.counter("refills").await;
        cluster[master].kill();
        let has_failed_over = async || {
            assert_eq!(proxy.command(&["EXPIRE", "lock:string", "600"]).await, Value::Integer(1));
            assert_ne!(take(&proxy, "lock:string", "you").await, Value::ok());
            proxy.counter("refills").await > refills
        };
        eventually(has_failed_over, "the replica's refill").await;
        cluster[master].restart().await;
        cluster.wait_stable().await;
        voters(&proxy, 3).await;

        assert!(take(&proxy, "lock:string", "you").await.is_null());
        assert_ne!(proxy.command(&["EVAL", ENTER, "1", "lock:hash", "you", "600000"]).await, entered);
        wakes_a_waiter(&proxy).await;
    }
    assert_eq!(release(&proxy, "lock:string", "me").await, Value::Integer(1));
    assert_eq!(proxy.command(&["HGET", "lock:hash", "me"]).await, Value::bulk("1"));
}

#[tokio::test]
async fn a_cluster_client_learns_no_nodes_from_a_proxy_that_adopts() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (primaries, upstream) = tokio::join!(Fleet::start(kind, 1), Cluster::start(kind, 1, 0));
    let options = || patient(primaries.addresses()).set("upstream", upstream.address(0));
    let (adopting, pending) = (options().set("adopt", "lock:*"), options().set("adopt_pending", "job:*"));

    for (options, is_refused) in [(options(), false), (pending, false), (adopting, true)] {
        let proxy = start(options).await;
        let mut client = proxy.connect().await;
        for subcommand in ["SLOTS", "shards", "Nodes"] {
            let reply = client.call(&["CLUSTER", subcommand]).await;
            assert_eq!(reply.is_error_with(error::NO_CLUSTER), is_refused, "{reply:?}");
            assert_eq!(reply.is_error(), is_refused, "{reply:?}");
        }

        assert_eq!(client.call(&["CLUSTER", "KEYSLOT", ""]).await, Value::Integer(0));
        // Clients ask any server whether it is a cluster, which must raise no alert.
        assert_eq!(proxy.counter("adopted_refused").await, 0);
    }
}

async fn wakes_a_waiter(proxy: &Proxy) {
    const UNLOCK: &str = "redis.call('publish', 'free', 'now') return redis.call('del', KEYS[1])";
    assert_eq!(take(proxy, "lock:new", "me").await, Value::ok());
    let mut waiter = proxy.connect().await;
    waiter.call(&["SUBSCRIBE", "free"]).await;
    let mut holder = proxy.connect().await;
    assert_eq!(holder.call(&["EVAL", UNLOCK, "1", "lock:new"]).await, Value::Integer(1));
    assert_eq!(waiter.read_reply().await.items()[2], Value::bulk("now"));
}
