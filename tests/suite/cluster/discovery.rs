//! Finding the masters of the members' slots, and the warnings about the topology.

use support::{
    Authority, Cluster, ClusterOptions, Kind, Proxy, Relay, Server, ServerOptions, TlsPort, Value, eventually,
    free_port,
};

use super::{DAY, SLOTS, field, hold, key_in, masters, options, patient_nodes};
use crate::common::texts::logged;
use crate::common::{PROXY, patient, start, voters};

/// Waits until the proxy's reply to a lock request contains `words`.
async fn refuses_with(proxy: &Proxy, words: &str) {
    let says_so = async || proxy.command(&["RLOCK", "job", "1000"]).await.text().contains(words);
    eventually(says_so, format_args!("a refusal with {words:?}")).await;
}

#[tokio::test]
async fn the_seeds_may_be_gone_later() {
    let cluster = masters(Kind::any(), 3).await;
    let seed = Relay::start(cluster.address(0));
    let proxy = start(options([format!("127.0.0.1:{}", free_port()), seed.address()])).await;
    drop(seed);
    cluster.move_slot(SLOTS[0], 1).await;
    let has_followed = async || field(&proxy, 0, "current_address").await == Value::bulk(cluster.address(1));
    eventually(has_followed, "the member to follow its slot").await;
    voters(&proxy, 3).await;
    let warning = proxy.wait_for_log(&format!("the members in slots 2730 and 8192 {}", logged::ON_ONE_SHARD)).await;
    assert!(warning.contains("replace it by slot 1364"), "{warning}");
}

#[tokio::test]
async fn announced_host_names_are_mapped() {
    let mut cluster = masters(Kind::any(), 3).await;
    let (mut pairs, mut relays) = (Vec::new(), Vec::new());
    for node in 0..3 {
        cluster[node].config_set("cluster-announce-hostname", &format!("node{node}.invalid")).await;
        cluster[node].config_set("cluster-preferred-endpoint-type", "hostname").await;
        relays.push(Relay::start(cluster.address(node)));
        pairs.push(format!("'node{node}.invalid:{}': '{}'", cluster[node].port(), relays[node].address()));
    }
    for node in 0..3 {
        let slots = async || format!("{:?}", cluster[node].command(&["CLUSTER", "SLOTS"]).await);
        eventually(async || slots().await.matches(".invalid").count() == 3, "the host names to spread").await;
    }
    let proxy =
        start(options([cluster.address(0)]).set("cluster_address_map", format!("{{{}}}", pairs.join(", ")))).await;
    for (index, relay) in relays.iter().enumerate() {
        assert_eq!(field(&proxy, index, "current_address").await, Value::bulk(relay.address()));
    }
}

#[tokio::test]
async fn the_first_seeds_credentials_and_tls_apply_to_every_node() {
    let authority = Authority::new();
    let tls = Some(TlsPort::new(&authority, authority.issue("node", &["127.0.0.1"])));
    let server = ServerOptions { tls, ..ServerOptions::default() };
    let cluster = Cluster::start_with(Kind::Redis, 3, 0, ClusterOptions { server, ..patient_nodes() }).await;
    // The permissions in docs/operating.md and docs/deploying.md.
    let user = "ACL SETUSER redlock on >secret ~{redlock:* &{redlock:* -@all +info +time +client +eval +evalsha +set +get \
                +mget +del +pttl +pexpire +scan +strlen +publish +subscribe +cluster|slots +cluster|info \
                +cluster|getkeysinslot";
    for node in 0..3 {
        assert_eq!(cluster[node].command(&user.split(' ').collect::<Vec<_>>()).await, Value::ok());
    }
    let seed = |password| format!("rediss://redlock:{password}@{}?ca_file={}", cluster.address(0), authority.ca_file());
    let proxy = start(options([seed("secret"), cluster.address(1)])).await;
    let lock = hold(&proxy, "job").await;
    assert_eq!(cluster[2].command(&["FLUSHALL"]).await, Value::ok());
    let is_refilled = async || cluster[2].get(key_in(SLOTS[2], "job")).await.as_ref() == Some(&lock.token);
    eventually(is_refilled, "the lock to be copied back").await;

    refuses_with(&Proxy::start(PROXY, options([seed("wrong")])).await, "WRONGPASS").await;
}

#[tokio::test]
async fn the_wrong_flag_is_pointed_out() {
    let (cluster, server) = tokio::join!(masters(Kind::any(), 3), Server::start(Kind::any(), ServerOptions::default()));
    let nodes = Proxy::start(PROXY, patient(cluster.seeds())).await;
    for node in 0..3 {
        refuses_with(&nodes, &format!("{} a node of a cluster: name it with --cluster", cluster.address(node))).await;
    }
    refuses_with(&Proxy::start(PROXY, options([server.address()])).await, "name such a server with --primary").await;
}

#[tokio::test]
async fn small_clusters_work_and_say_what_a_failure_costs() {
    let check = async |shards: usize, words: &str| {
        let cluster = masters(Kind::any(), shards).await;
        let proxy = start(options(cluster.seeds())).await;
        hold(&proxy, "job").await;
        assert!(proxy.command(&["RLOCK", "job", DAY]).await.is_null());
        assert!(proxy.wait_for_log(words).await.contains("a failure of a master pauses them"));
    };
    tokio::join!(check(1, "the cluster has only one shard"), check(2, "the cluster has only two shards"));
}

#[tokio::test]
async fn a_shard_without_a_replica_is_reported_only_under_full_coverage() {
    let mut cluster = masters(Kind::any(), 3).await;
    let options = options(cluster.seeds()).set("cluster_members", 5);
    let strict = start(options.clone()).await;
    assert!(strict.wait_for_log(logged::NO_REPLICA).await.contains("set cluster-require-full-coverage to no"));
    assert_eq!(field(&strict, 4, "slot").await, Value::Integer(14_745));
    for node in 0..3 {
        cluster[node].config_set("cluster-require-full-coverage", "no").await;
    }
    // All warnings about one topology are logged together, and this one comes first.
    let lenient = start(options).await;
    lenient.wait_for_log(logged::ON_ONE_SHARD).await;
    hold(&lenient, "job").await;
    assert!(!lenient.log().contains(logged::NO_REPLICA), "{}", lenient.log());
}
