//! Primaries configured as `{sentinels, service}` are discovered through real sentinels.

use std::net::TcpListener;

use futures_util::future::join_all;
use support::{
    Authority, Censor, Fault, Fleet, Kind, Omission, Proxy, ProxyOptions, Relay, Sentinel, Server, ServerOptions,
    TlsPort, Value, eventually, free_port, run_program,
};

use crate::common::{PROXY, granted, patient, reasons, start, voters};

const HOUR: &str = "3600000";

/// Starts a master, its replica, and a sentinel that monitors them as the service `locks`.
async fn service(password: Option<&str>, sentinel_password: Option<&str>) -> (Server, Server, Sentinel) {
    let options = ServerOptions { password: password.map(str::to_owned), ..ServerOptions::default() };
    let mut master = Server::start(Kind::Redis, options.clone()).await;
    let mut replica = Server::start(Kind::Redis, options).await;
    master.config_set("repl-diskless-sync-delay", "0").await;
    replica.replicate(&master).await;
    let sentinel = Sentinel::start("locks", &master, sentinel_password).await;
    sentinel.knows_replicas(1).await;
    (master, replica, sentinel)
}

/// Proxy options with a very long silence timeout and maximum TTL. A failover can then only be learned from the
/// sentinels, and the new master can only regain its vote by a refill.
fn options(primaries: Vec<String>) -> ProxyOptions {
    patient(primaries).set("max_ttl_ms", HOUR).set("silence_timeout_ms", 600_000).set("probe_interval_ms", 100)
}

/// Returns a field of the first primary in `RPRIMARIES`.
async fn first(proxy: &Proxy, field: &str) -> Value {
    proxy.command(&["RPRIMARIES"]).await.items()[0].field(field).expect("a documented field").clone()
}

/// Waits until the proxy uses `server` as its first primary, counts its votes, and has subscribed to release notices
/// there.
async fn moved_to(proxy: &Proxy, server: &Server) {
    let is_there = async || first(proxy, "current_address").await == Value::bulk(server.address());
    eventually(is_there, "the new master to be found").await;
    eventually(async || proxy.counter("quarantines").await > 0, "the failover to count as a loss").await;
    voters(proxy, 3).await;
    let channels = async || server.command(&["PUBSUB", "CHANNELS", "redlock-proxy:*"]).await;
    eventually(async || !channels().await.items().is_empty(), "the subscription to move").await;
}

#[tokio::test]
async fn proxy_leaves_a_replaced_master_that_still_answers() {
    let (old, new, mut sentinel) = service(Some("of-servers"), Some("of-sentinel")).await;
    let mut others = Fleet::start(Kind::Redis, 2).await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let sentinels = format!(
        "'{}', 'redis://:of-sentinel@{}'",
        silent.local_addr().expect("the socket is bound"),
        sentinel.address()
    );
    let entry = format!("{{sentinels: [{sentinels}], service: locks, password: of-servers}}");
    let primaries = [vec![entry], others.addresses()].concat();
    let proxy = start(options(primaries.clone())).await;
    assert_eq!(first(&proxy, "address").await.text(), "sentinel:locks");
    assert_eq!(first(&proxy, "current_address").await.text(), old.address());

    // The replica misses this lock, so only a refill can bring it there.
    let mut old_client = old.connect().await;
    assert_eq!(new.command(&["CONFIG", "SET", "masterauth", "wrong"]).await, Value::ok());
    old_client.call(&["CLIENT", "KILL", "TYPE", "replica"]).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    sentinel.fail_over().await;
    moved_to(&proxy, &new).await;
    assert_eq!(new.get("job").await.as_ref(), Some(&lock.token));

    // From here on, every quorum needs the new master.
    others[1].kill();
    let mut run = vec!["run", "--set", "max_ttl_ms=3600000", "--set", "node_timeout_ms=900"];
    run.extend(primaries.iter().flat_map(|primary| ["--primary", primary]));
    run.extend(["other-job", "--", "true"]);
    let ran = run_program(PROXY, &run, &[]).await;
    assert!(ran.status.success(), "{ran:?}");
    sentinel.kill();
    assert_eq!(proxy.command(&["RLOCKS"]).await.items().len(), 1);
    assert_eq!(proxy.command(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
    assert!(!proxy.log().contains("of-se"), "{}", proxy.log());
}

#[tokio::test]
async fn proxy_leaves_a_frozen_master_and_keeps_the_members() {
    let (mut old, new, sentinel) = service(None, None).await;
    let authority = Authority::new();
    let tls = TlsPort::new(&authority, authority.issue("server", &["127.0.0.1"]));
    let encrypted = Server::start(Kind::Redis, ServerOptions { tls: Some(tls), ..ServerOptions::default() }).await;
    let encrypted_sentinel = Sentinel::start("locks", &encrypted, None).await;
    let plain = Server::start(Kind::Redis, ServerOptions::default()).await;
    let (address, ca) = (encrypted_sentinel.address(), authority.ca_file());
    let primaries = vec![
        format!("{{sentinels: ['{}'], service: locks, name: a}}", sentinel.address()),
        format!("{{sentinels: ['rediss://{address}?ca_file={ca}'], service: locks, name: b, tls: {{ca_file: {ca}}}}}"),
        plain.address(),
    ];
    let proxy = start(options(primaries)).await;
    let members = plain.get("redlock-proxy:members").await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);

    old.pause();
    moved_to(&proxy, &new).await;
    old.resume();
    assert_eq!(new.get("job").await, Some(lock.token));
    assert_eq!(proxy.command(&["RPRIMARIES", "APPLY"]).await.items()[0].text(), "done");
    assert_eq!(plain.get("redlock-proxy:members").await, members);

    let unknown = format!("{{sentinels: ['{}'], service: typo}}", sentinel.address());
    let proxy = Proxy::start(PROXY, options(vec![unknown])).await;
    proxy.wait_for_log("this primary does not vote").await;
    let expected = format!("no sentinel reports its master: {}: ERR No such master with that name", sentinel.address());
    assert_eq!(reasons(&proxy.command(&["RLOCK", "job", HOUR]).await).1, [("sentinel:typo".to_owned(), expected)]);
    assert_eq!(first(&proxy, "current_address").await, Value::NullBulk);
}

#[tokio::test]
async fn without_sentinels_a_master_votes_only_while_its_replicas_follow_it() {
    let (_master, replica, sentinel) = service(None, None).await;
    let (to_sentinel, to_replica) = (Relay::start(sentinel.address()), Relay::start(replica.address()));
    let map = format!("{{'{}': '{}'}}", replica.address(), to_replica.address());
    let entry = format!("{{sentinels: ['{}'], service: locks, address_map: {map}}}", to_sentinel.address());
    let proxy = start(options(vec![entry])).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    let extend = async || proxy.command(&["REXTEND", "job", &lock.token, HOUR]).await;
    let is_refused = async || matches!(extend().await, Value::Error(text) if text.contains("may have been replaced"));

    to_sentinel.set_both(Fault::BlackHole);
    eventually(async || extend().await.integer() > 0 && to_replica.accepted() > 3, "the replica to stand in").await;
    // The partition now cuts off the master and the proxy.
    to_replica.refuse();
    eventually(&is_refused, "the master to stop voting").await;
    to_replica.accept();
    eventually(async || !extend().await.is_error(), "the master to vote again").await;

    drop(sentinel);
    assert_eq!(replica.command(&["REPLICAOF", "NO", "ONE"]).await, Value::ok());
    eventually(&is_refused, "the promotion to be noticed").await;
}

#[tokio::test]
async fn replicas_that_are_not_listed_confirm_no_master() {
    let table: [(&str, &[Omission]); 4] = [
        ("no", &[]),
        ("yes", &[Omission::Reply("SENTINEL REPLICAS", "*0\r\n")]),
        ("yes", &[Omission::denied("SENTINEL REPLICAS"), Omission::Absent("num-slaves")]),
        ("no", &[Omission::Absent("num-slaves")]),
    ];
    join_all(table.map(async |(announced, omissions)| {
        let (_master, mut replica, sentinel) = service(None, None).await;
        replica.config_set("replica-announced", announced).await;
        let listed = async || sentinel.command(&["SENTINEL", "REPLICAS", "locks"]).await.items().len();
        eventually(async || listed().await == usize::from(announced == "yes"), "the sentinel to notice").await;
        let censor = Censor::start(sentinel.address(), omissions);
        let proxy = start(options(vec![format!("{{sentinels: ['{}'], service: locks}}", censor.address())])).await;
        let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);

        drop(censor);
        assert_eq!(replica.command(&["REPLICAOF", "NO", "ONE"]).await, Value::ok());
        let is_refused = async || is_unconfirmed(&proxy.command(&["REXTEND", "job", &lock.token, HOUR]).await);
        eventually(is_refused, format_args!("the master to stop voting: {announced}, {omissions:?}")).await;
        proxy.wait_for_log("a sentinel does not list all replicas").await;
    }))
    .await;
}

fn is_unconfirmed(reply: &Value) -> bool {
    reply.is_error() && reply.text().contains("may have been replaced")
}

#[tokio::test]
async fn one_sentinel_of_three_counts_only_once_it_has_met_another() {
    let (master, _replica, sentinel) = service(None, None).await;
    let sentinels = [sentinel.address(), "127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
    let proxy = Proxy::start(PROXY, options(vec![format!("{{sentinels: {sentinels:?}, service: locks}}")])).await;
    let take = async || proxy.command(&["RLOCK", "job", HOUR]).await;
    eventually(async || is_unconfirmed(&take().await), "the master to be doubted").await;
    let _peer = Sentinel::start("locks", &master, None).await;
    eventually(async || !take().await.is_error(), "the replica to stand in").await;
}

#[tokio::test]
async fn a_sentinel_that_withholds_its_health_is_not_believed() {
    let (_master, _replica, sentinel) = service(None, None).await;
    let no_list = Omission::denied("SENTINEL REPLICAS");
    let no_peers = Omission::Absent("num-other-sentinels");
    let censor = Censor::start(sentinel.address(), &[no_list, no_peers, Omission::denied("SENTINEL CKQUORUM")]);
    let proxy = start(options(vec![format!("{{sentinels: ['{}'], service: locks}}", censor.address())])).await;
    proxy.wait_for_log("a sentinel refuses SENTINEL CKQUORUM").await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    let extend = async || proxy.command(&["REXTEND", "job", &lock.token, HOUR]).await;
    let no_quorum = Omission::Reply("SENTINEL CKQUORUM", "-NOQUORUM 1 usable Sentinels\r\n");
    for omissions in [&[no_list, Omission::Absent("flags")][..], &[no_list, no_peers, no_quorum]] {
        censor.set(omissions);
        eventually(async || is_unconfirmed(&extend().await), "the master to stop voting").await;
        censor.set(&[no_list]);
        eventually(async || !extend().await.is_error(), "the master to vote again").await;
    }
}

#[tokio::test]
async fn a_sentinel_of_another_deployment_moves_neither_primary_nor_upstream() {
    let ((master, _replica, own), (_old, new, foreign)) = tokio::join!(service(None, None), service(None, None));
    foreign.fail_over().await;
    let port = async || foreign.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks"]).await.items()[1].text();
    eventually(async || port().await == new.port().to_string(), "a higher epoch").await;
    let second = Relay::start(own.address());
    let entry = format!("{{sentinels: {:?}, service: locks}}", [foreign.address(), own.address(), second.address()]);
    let proxy = start(options(vec![entry.clone()]).set("upstream", entry).set("key_prefix", "locks:")).await;
    assert_eq!(proxy.command(&["SET", "data", "1"]).await, Value::ok());
    granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    assert!(master.exists("data").await && master.exists("locks:job").await);
    assert_eq!(new.command(&["DBSIZE"]).await, Value::Integer(0));
}

#[tokio::test]
async fn the_proxys_own_address_is_never_its_upstream() {
    let server = Server::start(Kind::Redis, ServerOptions::default()).await;
    let (sentinel, port) = (Sentinel::start("locks", &server, None).await, free_port());
    assert_eq!(
        sentinel.command(&["SENTINEL", "MONITOR", "loop", "127.0.0.1", &port.to_string(), "2"]).await,
        Value::ok()
    );
    let upstream = format!("{{sentinels: ['{}'], service: loop}}", sentinel.address());
    let options = patient([server.address()]).set("upstream", upstream).set("upstream_down", "error");
    let reply = Proxy::start_at(PROXY, port, options).await.command(&["GET", "data"]).await;
    assert!(matches!(&reply, Value::Error(text) if text.contains("the proxy's own address")), "{reply:?}");
}

#[tokio::test]
async fn a_replica_that_names_its_master_by_host_name_confirms_it() {
    let (master, replica, sentinel) = service(None, None).await;
    assert_eq!(replica.command(&["REPLICAOF", "localhost", &master.port().to_string()]).await, Value::ok());
    eventually(async || replica.info("master_link_status").await.as_deref() == Some("up"), "the replica to follow")
        .await;
    // The sentinels cannot confirm the master, since only one of three answers.
    let _peer = Sentinel::start("locks", &master, None).await;
    let sentinels = [sentinel.address(), "127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
    let proxy = start(options(vec![format!("{{sentinels: {sentinels:?}, service: locks}}")])).await;
    granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    assert_eq!(replica.info("master_host").await.as_deref(), Some("localhost"));
}
