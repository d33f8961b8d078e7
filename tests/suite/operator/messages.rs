//! Messages name the real cause.

use std::assert_matches;
use std::time::Duration;

use support::{
    Action, Cluster, Fleet, Kind, Proxy, ProxyOptions, Relay, Sentinel, Server, ServerOptions, Value, eventually,
    free_port, run_program, shared,
};

use support::resp::encode_command;

use super::{DAY, primaries};
use crate::common::texts::{logged, reason};
use crate::common::{PROXY, granted, patient, scripted, settled, start, voters};

async fn field(proxy: &Proxy, index: usize, name: &str) -> String {
    format!("{:?}", proxy.command(&["RPRIMARIES"]).await.items()[index].field(name))
}

/// Waits for the first primary's quarantine, and returns its reason.
async fn cause_of_quarantine(proxy: &Proxy, count: u64) -> String {
    eventually(async || proxy.counter("refills").await >= count, "the refill").await;
    voters(proxy, 3).await;
    field(proxy, 0, "last_error").await
}

#[tokio::test]
async fn a_server_that_refuses_and_closes_is_quoted() {
    let protected = "DENIED Redis is running in protected mode because protected mode is enabled";
    for (error, shown) in [(protected, "protected-mode no"), ("GONE the plan has ended", "the plan has ended")] {
        for login in ["", ":secret@"] {
            let node = scripted();
            node.on_connect(Action::error(error));
            let proxy = Proxy::start(PROXY, patient([format!("redis://{login}{}", node.address())])).await;
            let line = proxy.wait_for_log("does not vote").await;
            assert!(line.contains(shown) && !line.contains("TLS"), "{line}");
            assert!(format!("{:?}", proxy.command(&["RLOCK", "job", "30000"]).await).contains(shown));
        }
    }
}

#[tokio::test]
async fn hanging_scripts_are_named_and_cost_no_more_connections() {
    let node = scripted();
    for command in ["EVAL", "SCRIPT"] {
        node.on(command, Action::Silence);
    }
    let proxy = Proxy::start(PROXY, ProxyOptions::new([node.address()]).set("probe_interval_ms", 100)).await;
    assert!(proxy.wait_for_log("but no script").await.contains("silent replica"));
    node.forget_commands();
    node.wait_for("TIME", 30).await;
    assert_matches!(node.commands_named("EVAL")[..], []);
    assert!(field(&proxy, 0, "last_error").await.contains("SCRIPT FLUSH"));
    node.clear("EVAL");
    node.clear("SCRIPT");
    node.restart_empty();
    voters(&proxy, 1).await;
}

#[tokio::test]
async fn apply_gives_up_on_a_stuck_set() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let options = |indices: [usize; 3]| patient(indices.map(|index| fleet[index].address()));
    drop(start(options([0, 1, 2])).await);
    let options = options([0, 1, 3]);
    fleet[2].kill();
    let mut proxy = Proxy::start(PROXY, options).await;
    voters(&proxy, 2).await;
    assert_eq!(proxy.command(&["RPRIMARIES", "APPLY"]).await.items()[0].text(), "changed");
    let is_recorded =
        async || fleet[1].get("redlock-proxy:members").await.is_some_and(|it| it.contains(&fleet[3].address()));
    eventually(is_recorded, "the change to be stored").await;
    proxy.kill();
    fleet[0].restart().await;
    proxy.restart().await;
    assert!(primaries(&proxy, &["apply"]).await.expect_err("it is stuck").contains("primaries begin"));
    primaries(&proxy, &["begin", "--now", "--yes"]).await.expect("the advice helps");
    granted(&proxy.command(&["RLOCK", "job", "30000"]).await);
}

#[tokio::test]
async fn primaries_needs_no_upstream() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("upstream", format!("127.0.0.1:{}", free_port()))).await;
    assert!(primaries(&proxy, &[]).await.expect("all vote").contains(&fleet[0].address()));
    assert!(proxy.command(&["RPRIMARIES", "APPLY"]).await.is_error_with("UPSTREAMDOWN"));
}

#[tokio::test]
async fn a_failover_behind_one_address_is_no_restart() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let name = Relay::start(fleet[0].address());
    let options = patient([name.address(), fleet[1].address(), fleet[2].address()]);
    let proxy = start(options.set("probe_interval_ms", 100)).await;
    fleet[0].restart().await;
    assert!(cause_of_quarantine(&proxy, 1).await.contains("restarted"));
    // The successor must be older than the gap between the two servers.
    tokio::time::sleep(Duration::from_secs(5)).await;
    name.redirect(fleet[3].address());
    fleet[0].kill();
    assert!(cause_of_quarantine(&proxy, 2).await.contains("failed over"));
}

#[tokio::test]
async fn a_cluster_has_failovers_and_migrations_but_no_false_warning() {
    let mut cluster = Cluster::start(Kind::Redis, 3, 1).await;
    let proxy = start(ProxyOptions::cluster(cluster.seeds()).set("max_ttl_ms", DAY)).await;
    cluster[0].kill();
    assert!(cause_of_quarantine(&proxy, 1).await.contains("failed over"));
    cluster.move_slot(2730, 1).await;
    assert!(cause_of_quarantine(&proxy, 2).await.contains("slot migrated"));
    let log = proxy.log();
    let (before, after) = log.split_once("primary failed over").expect("it is logged");
    assert!(!before.contains(logged::NO_REPLICA) && after.contains("primary slot migrated"), "{log}");
}

#[tokio::test]
async fn a_refill_reports_no_count_before_it_has_one() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    granted(&proxy.command(&["RLOCK", "job", "60000"]).await);
    settled(&proxy).await;
    fleet[0].restart().await;
    let is_refilled = async || {
        let progress = field(&proxy, 0, "refill").await;
        assert!(!progress.contains("of 0 locks"), "{progress}");
        proxy.counter("refills").await == 1
    };
    eventually(is_refilled, "the refill").await;
}

#[tokio::test]
async fn a_missing_upstream_password_is_reported_at_the_start() {
    let protected = ServerOptions { password: Some("today".to_owned()), ..ServerOptions::default() };
    let upstream = Server::start(Kind::any(), protected).await;
    let options = patient(support::shared(Kind::any(), 3).await.addresses()).set("upstream", upstream.address());
    let proxy = start(options.password("today")).await;
    assert!(matches!(proxy.command(&["GET", "key"]).await, Value::Error(_)));
    proxy.wait_for_log("add it to `upstream`").await;
}

#[tokio::test]
async fn the_environment_may_accept_an_obstacle() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("quarantine", "off")).await;
    for (accepted, code) in [("", 1), ("no_refill, no_sync", 0), ("few_votes", 64)] {
        let output =
            support::run_program(PROXY, &["primaries", &proxy.address()], &[("REDLOCK_ACCEPT", accepted)]).await;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
}

#[tokio::test]
async fn a_full_primary_is_reported_with_the_fencing_counters() {
    let mut fleet = Fleet::start(Kind::Redis, 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    fleet[0].config_set("maxmemory", "1").await;
    assert!(proxy.wait_for_log(reason::OUT_OF_MEMORY).await.contains("FENCE keeps a key for fence_retention_ms"));
}

#[tokio::test]
async fn a_dead_sentinel_is_logged_and_counted() {
    let master = Server::start(Kind::Redis, ServerOptions::default()).await;
    let others = Fleet::start(Kind::Redis, 2).await;
    let (live, mut dying) =
        (Sentinel::start("locks", &master, None).await, Sentinel::start("locks", &master, None).await);
    let service = format!("{{sentinels: ['{}', '{}'], service: locks}}", live.address(), dying.address());

    let for_primary = start(patient([vec![service.clone()], others.addresses()].concat())).await;
    let for_upstream = start(patient(shared(Kind::Redis, 3).await.addresses()).set("upstream", service)).await;
    dying.kill();

    for proxy in [for_primary, for_upstream] {
        eventually(async || proxy.counter("sentinel_errors").await > 2, "several failed queries").await;
        let log = proxy.log();
        let warnings = log.lines().filter(|line| line.contains("a sentinel does not report the master"));
        assert_eq!(warnings.filter(|line| line.contains(&dying.address())).count(), 1, "{log}");
    }
}

#[tokio::test]
async fn a_dragonfly_that_a_replica_can_block_is_named() {
    for (replicas, block_ms, is_named) in
        [(0, Some("30000"), false), (1, Some("30000"), true), (1, Some("300"), false), (1, None, true)]
    {
        let node = scripted();
        let info = format!(
            "redis_version:7.4.0\r\ndragonfly_version:df-v1.40.0\r\nrole:master\r\nmaster_replid:{:040}\r\n\
             connected_slaves:{replicas}\r\n",
            1
        );
        node.on("INFO", Action::bytes(format!("${}\r\n{info}\r\n", info.len())));
        let setting = block_ms.map(|ms| encode_command(&["replication_timeout", ms]));
        node.on("CONFIG", setting.map_or(Action::error("NOPERM no permission"), Action::Reply));

        let proxy = start(ProxyOptions::new([node.address()]).set("quarantine", "off")).await;
        let output = run_program(PROXY, &["primaries", "--via", &proxy.address()], &[]).await;
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.contains("--replication_timeout=300"), is_named, "{replicas}, {block_ms:?}: {printed}");
    }
}

#[tokio::test]
async fn a_wait_that_blocks_its_own_release_is_logged_once() {
    const WARNING: &str = "a WAIT holds back the release of its own lock";
    let fleet = shared(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let proxy = start(patient(fleet.addresses()).set("upstream", upstream.address())).await;
    let (mut client, key) = (proxy.connect().await, support::unique_key("cart"));

    // A pool may give the holder a connection on which another task has waited before.
    let lock = granted(&client.call(&["RLOCK", &key, "60000"]).await);
    assert!(client.call(&["RLOCK", &key, "60000", "WAIT", "10"]).await.is_null());
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    let lock = granted(&client.call(&["RLOCK", &key, "60000", "WAIT", "10"]).await);
    assert!(!proxy.log().contains(WARNING), "{}", proxy.log());

    let (wait, release) = (["RLOCK", &key, "60000", "WAIT", "100"], ["RUNLOCK", &key, &lock.token]);
    let round = [encode_command(&wait), encode_command(&["GET", "data"]), encode_command(&release)].concat();
    for _ in 0..2 {
        client.send_raw(round.clone()).await;
        client.read_replies(3).await;
    }
    assert!(proxy.wait_for_log(WARNING).await.contains(&key));
    assert_eq!(proxy.log().matches(WARNING).count(), 1);
}

#[tokio::test]
async fn a_new_set_lacks_no_refill_and_is_well_once_begun() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("new_set", "wait").set("refill_wait_ms", 500);
    let proxies = [Proxy::start(PROXY, options.clone()).await, Proxy::start(PROXY, options).await];
    for proxy in &proxies {
        proxy.wait_for_log("new set").await;
    }
    assert!(primaries(&proxies[0], &["--wait", "2s"]).await.is_err());
    assert!(!field(&proxies[0], 0, "refill").await.contains("refilled") && !proxies[0].log().contains("not refilled"));

    primaries(&proxies[0], &["begin", "--now", "--yes"]).await.expect("the set begins");
    primaries(&proxies[0], &[]).await.expect("a restart is allowed");
}

#[tokio::test]
async fn a_raise_of_max_ttl_is_shown_until_it_is_taken_back() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let with = async |max_ttl_ms: u64| start(patient(fleet.addresses()).set("max_ttl_ms", max_ttl_ms)).await;
    let higher = with(3_000).await;
    let proxy = with(1_000).await;
    let shown = async || primaries(&proxy, &["--wait", "30s"]).await.expect("the set is well");
    proxy.wait_for_log("the primaries store a max_ttl_ms of 3000").await;
    assert!(shown().await.contains("primaries lower-max-ttl"));

    let refusal = primaries(&proxy, &["lower-max-ttl"]).await.expect_err("the other proxy raises it again");
    assert!(refusal.contains("set max_ttl_ms on every proxy"), "{refusal}");

    drop(higher);
    let begun = primaries(&proxy, &["lower-max-ttl"]).await.expect("it is accepted");
    assert!(begun.contains("falls from 3000 to 1000"), "{begun}");
    granted(&proxy.command(&["RLOCK", "job", "1000"]).await);
    proxy.wait_for_log("is lowered from 3000 to 1000").await;
    assert!(!shown().await.contains("max_ttl_ms"));
}

#[tokio::test]
async fn a_session_lock_keeps_its_ttl_when_max_ttl_is_lowered_below_it() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let with = async |max_ttl_ms: u64| start(patient(fleet.addresses()).set("max_ttl_ms", max_ttl_ms)).await;
    let holding = start(patient(fleet.addresses())).await;
    let mut holder = holding.connect().await;
    let lock = granted(&holder.call(&["RLOCK", "job", "9000", "SESSION"]).await);

    let lowering = with(4_000).await;
    lowering.wait_for_log("the primaries store a max_ttl_ms of").await;
    primaries(&lowering, &["lower-max-ttl"]).await.expect("it is accepted");

    let renewals = holding.counter("session_renewals").await;
    support::eventually(async || holding.counter("session_renewals").await > renewals + 2, "more renewals").await;
    assert!(fleet[0].pttl("job").await > 4_000);
    assert_eq!(holder.call(&["RUNLOCK", "job", &lock.token]).await, support::Value::Integer(1));
}
