//! A proxy stays with its own cluster, and with the one set that has its name there.

use std::time::{Duration, Instant};

use support::{
    Authority, Cluster, ClusterOptions, Kind, Proxy, ProxyOptions, Relay, ServerOptions, TlsPort, Value, eventually,
    free_port, run_program,
};

use super::{DAY, field, hold, key_in, masters, options, patient_nodes};
use crate::common::{PROXY, start, voters};

#[tokio::test]
async fn a_node_of_another_cluster_at_a_masters_address_is_not_used() {
    let (own, other) = tokio::join!(masters(Kind::any(), 3), masters(Kind::any(), 4));
    let address = Relay::start(own.address(0));
    let map = format!("{{'{}': '{}'}}", own.address(0), address.address());
    // The address is even the seed, and the other cluster has the higher epoch.
    let proxy = start(options([address.address()]).set("cluster_address_map", map)).await;
    let lock = hold(&proxy, "job").await;
    address.redirect(other.address(0));
    address.cut();
    let before = address.accepted();
    eventually(async || address.accepted() > before + 30, "several attempts to use the address").await;
    for node in 0..4 {
        assert_eq!(other[node].command(&["DBSIZE"]).await, Value::Integer(0));
    }
    assert_eq!(field(&proxy, 1, "node").await, Value::bulk(own.id(1)));
    assert_eq!(proxy.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
}

#[tokio::test]
async fn other_slots_are_refused_with_the_setting_that_lets_the_set_grow() {
    let cluster = masters(Kind::any(), 3).await;
    let options = options(cluster.seeds()).set("members_memory_ms", 1_000);
    let three = start(options.clone()).await;
    let lock = hold(&three, "job").await;
    for (key, value) in [("cluster_members", "4"), ("cluster_members", "5"), ("cluster_slots", "1,2,3")] {
        let (status, log) = Proxy::fails(PROXY, free_port(), &options.clone().set(key, value)).await;
        assert!(status.code() == Some(78) && log.contains("`cluster_slots: [2730, 8192, 13653]`"), "{status}: {log}");
    }
    start(options.clone().set("cluster_members", 4).set("set_name", "separate")).await;

    let five = Proxy::start(PROXY, options.set("cluster_slots", "2730,8192,13653,4915,11468")).await;
    voters(&five, 3).await;
    let output = run_program(PROXY, &["primaries", "apply", &five.address()], &[]).await;
    assert!(output.status.success(), "{output:?}");
    voters(&five, 5).await;
    assert_eq!(cluster.command(&["GET", &key_in(11_468, "job")]).await, Value::bulk(&lock.token));
    assert!(five.command(&["RLOCK", "job", DAY]).await.is_null());
}

/// A master that is cut off stops serving when the others may replace it, however long that takes.
#[tokio::test]
async fn a_partition_that_outlasts_every_lock_has_no_second_holder() {
    let nodes = ClusterOptions { node_timeout: Duration::from_secs(4), behind_relays: true, ..patient_nodes() };
    let mut cluster = Cluster::start_with(Kind::Redis, 3, 1, nodes).await;
    let options = ProxyOptions::cluster([cluster.address(1)]).set("cluster_slots", "1,2,8192").set("max_ttl_ms", 1_000);
    let majority = start(options).await;
    // It reaches no other node, and so never learns of the failover.
    let nowhere = Relay::start(cluster.address(1));
    nowhere.refuse();
    let route = |node| {
        format!("'{}': '{}'", cluster.address(node), if node == 0 { cluster[0].address() } else { nowhere.address() })
    };
    let map = format!("{{{}}}", (0..6).map(route).collect::<Vec<_>>().join(", "));
    let options = ProxyOptions::cluster([cluster[0].address()]).set("cluster_slots", "1,2,8192");
    let cut_off = Proxy::start(PROXY, options.set("cluster_address_map", map).await_ready()).await;
    let token = cut_off.command(&["RLOCK", "leader", "1000", "OWNER", "a", "WAIT", "9000"]).await.items()[0].text();
    cluster.isolate(0);
    let mut valid_until = Instant::now();
    let rival_wins = async || {
        let asked = Instant::now();
        if let Value::Integer(left) = cut_off.command(&["REXTEND", "leader", &token, "1000"]).await {
            valid_until = asked + Duration::from_millis(left.unsigned_abs());
        }
        matches!(majority.command(&["RLOCK", "leader", "1000"]).await, Value::Array(_))
    };
    eventually(rival_wins, "the other side to grant the lock").await;
    assert!(valid_until < Instant::now());
    assert!(cut_off.command(&["RLOCK", "job", "1000"]).await.is_error_with("NOQUORUM"));
}

#[tokio::test]
async fn a_certificate_may_be_for_the_preferred_endpoint_or_for_the_host_name() {
    for name in ["127.0.0.1", "localhost"] {
        let authority = Authority::new();
        let tls = Some(TlsPort::new(&authority, authority.issue("node", &[name])));
        let server = ServerOptions { tls, ..ServerOptions::default() };
        let mut cluster = Cluster::start_with(Kind::Redis, 1, 0, ClusterOptions { server, ..patient_nodes() }).await;
        cluster[0].config_set("cluster-announce-hostname", "localhost").await;
        let address = cluster.address(0).replace("127.0.0.1", name);
        let proxy = start(options([format!("rediss://{address}?ca_file={}", authority.ca_file())])).await;
        assert_eq!(field(&proxy, 0, "current_address").await, Value::bulk(address));
    }
}

/// Redis Cloud and Redis Software forbid that.
#[tokio::test]
async fn no_script_calls_info() {
    let cluster = masters(Kind::Redis, 1).await;
    let mut monitor = cluster[0].connect().await;
    monitor.call(&["MONITOR"]).await;
    hold(&start(options(cluster.seeds())).await, "the-end").await;
    while let line = monitor.read_reply().await.text()
        && !line.contains("the-end")
    {
        assert!(!line.contains("lua] \"info\""), "{line}");
    }
}
