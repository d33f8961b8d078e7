//! What differs on a Dragonfly cluster. On other servers, the same tests use their own kind of cluster.

use std::any::Any;

use serde_json::json;
use support::{Fleet, Kind, ServerOptions, Value, eventually};

use super::{DAY, masters, options};
use crate::common::texts::logged;
use crate::common::{granted, patient, start};

/// Returns the address of a node, and what keeps the cluster running.
async fn cluster(shards: usize) -> (String, Box<dyn Any>) {
    if Kind::any() != Kind::Dragonfly {
        let cluster = masters(Kind::any(), shards).await;
        return (cluster.address(0), Box::new(cluster));
    }
    let options = ServerOptions { arguments: vec!["--cluster_mode=yes".to_owned()], ..ServerOptions::default() };
    let nodes = Fleet::start_with(Kind::Dragonfly, shards, options).await;
    let mut layout = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let range = json!({"start": 16_384 * index / shards, "end": 16_384 * (index + 1) / shards - 1});
        let id = node.command(&["CLUSTER", "MYID"]).await.text();
        let master = json!({"id": id, "ip": "127.0.0.1", "port": node.port()});
        layout.push(json!({"slot_ranges": [range], "master": master, "replicas": []}));
    }
    for node in nodes.iter() {
        assert_eq!(node.command(&["DFLYCLUSTER", "CONFIG", &json!(layout).to_string()]).await, Value::ok());
    }
    (nodes[0].address(), Box::new(nodes))
}

#[tokio::test]
async fn notices_pass_between_proxies() {
    let (seed, _cluster) = cluster(3).await;
    let (holder, waiter) = (start(options([seed.clone()])).await, start(options([seed])).await);
    granted(&holder.command(&["RLOCK", "job", DAY]).await);
    let is_announced = async || {
        waiter.command(&["RLOCK", "job", DAY, "WAIT", "200"]).await.is_null()
            && holder.counter("notices_received").await > 0
    };
    eventually(is_announced, "the waiter to be announced").await;
}

#[tokio::test]
async fn a_cluster_of_one_shard_votes_without_a_hash_tag() {
    let (node, _cluster) = cluster(1).await;
    granted(&start(patient([node])).await.command(&["RLOCK", "job", "60000"]).await);
}

#[tokio::test]
async fn full_coverage_is_mentioned_only_where_it_exists() {
    let (seed, _cluster) = cluster(3).await;
    let proxy = start(options([seed]).set("cluster_members", 5)).await;
    proxy.wait_for_log(logged::ON_ONE_SHARD).await;
    proxy.terminate();
    proxy.wait_for_log(logged::SHUTTING_DOWN).await;
    assert_eq!(proxy.log().contains("cluster-require-full-coverage"), Kind::any() != Kind::Dragonfly);
}

#[tokio::test]
async fn transactions_on_pending_locks_run_on_a_cluster_of_one_shard() {
    let ((node, _cluster), primaries) = tokio::join!(cluster(1), Fleet::start(Kind::any(), 1));
    let proxy = start(patient(primaries.addresses()).set("upstream", node).set("adopt_pending", "lock:*")).await;
    let mut client = proxy.connect().await;
    for (commands, count) in [
        ("MULTI;SETNX lock:a me;EXPIRE lock:a 50", 2),
        ("MULTI;HINCRBY lock:h me 1;EXPIRE lock:h 50", 2),
        ("MULTI;HINCRBY lock:lasting me 1", 1),
        ("WATCH lock:a;MULTI;DEL lock:a", 1),
        ("MULTI;DEL lock:h;INCR {lock:h}data", 2),
        ("WATCH other;MULTI;INCR other", 1),
    ] {
        for command in commands.split(';') {
            client.call(&command.split(' ').collect::<Vec<_>>()).await;
        }
        assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::Integer(1); count]));
    }
}
