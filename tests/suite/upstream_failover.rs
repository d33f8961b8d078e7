//! The proxy follows the upstream's primary through a failover.

use std::time::Duration;

use support::{
    ByteClient, Kind, Proxy, ProxyOptions, Relay, Sentinel, Server, ServerOptions, Value, eventually, free_port,
    shared, unique_key,
};

use crate::common::{PROXY, patient};

const SERVICE: &str = "main";

async fn server() -> Server {
    Server::start(Kind::Redis, ServerOptions::default()).await
}

/// Starts a primary and its replica.
async fn pair() -> (Server, Server) {
    let (primary, mut replica) = (server().await, server().await);
    replica.replicate(&primary).await;
    (primary, replica)
}

async fn options() -> ProxyOptions {
    patient(shared(Kind::any(), 3).await.addresses()).set("probe_interval_ms", 100).set("upstream_down", "error")
}

async fn proxy_before(upstream: &str) -> Proxy {
    Proxy::start(PROXY, options().await.set("upstream", upstream)).await
}

/// Starts a proxy whose `upstream` setting is written to a configuration file.
async fn proxy_by_file(upstream: &str) -> Proxy {
    start_by_file(options().await, upstream).await
}

async fn start_by_file(options: ProxyOptions, upstream: &str) -> Proxy {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("redlock.yaml");
    std::fs::write(&file, format!("upstream: {upstream}\n")).expect("the write succeeds");
    Proxy::start(PROXY, options.argument("--config").argument(file.display().to_string())).await
}

async fn upstream_is(proxy: &Proxy, state: &str) {
    let is = async || proxy.info("upstream").await.as_deref() == Some(state);
    eventually(is, format_args!("INFO to report upstream:{state}")).await;
}

/// Returns whether a write from a new client reaches `server`.
async fn writes_to(proxy: &Proxy, server: &Server) -> bool {
    let Ok(mut client) = ByteClient::try_connect(proxy.address()).await else { return false };
    let key = unique_key("write");
    let sent = client.try_send_raw(support::resp::encode_command(&["SET", &key, "v"])).await;
    sent.is_ok() && client.try_read_reply().await.is_ok_and(|reply| reply == Value::ok()) && server.exists(&key).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_moves_from_the_primary_to_its_successor() {
    let (mut first, mut second) = pair().await;
    let proxy = proxy_before(&format!("{},{}", second.address(), first.address())).await;
    assert!(writes_to(&proxy, &first).await);
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "kept", "1"]).await, Value::ok());
    // Replication is asynchronous.
    eventually(async || second.exists("kept").await, "the replica to have it").await;

    // A planned failover: the servers swap roles and both stay up.
    second.promote().await;
    first.replicate(&second).await;
    client.expect_closed().await;
    eventually(async || writes_to(&proxy, &second).await, "the successor to be used").await;

    // A failover after a crash.
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["GET", "kept"]).await, Value::bulk("1"));
    second.kill();
    client.expect_closed().await;
    first.promote().await;
    eventually(async || writes_to(&proxy, &first).await, "the survivor to be used").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_without_a_primary_counts_as_unavailable() {
    let (mut primary, replica) = pair().await;
    let second = {
        let mut second = server().await;
        second.replicate(&primary).await;
        second
    };
    primary.kill();
    let proxy = proxy_before(&format!("{},{}", replica.address(), second.address())).await;
    upstream_is(&proxy, "down").await;
    let line = proxy.wait_for_log("the upstream has no usable server").await;
    assert!(line.contains(&format!("no primary: {}: is a replica", replica.address())), "{line}");
    assert!(!writes_to(&proxy, &replica).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_primary_that_returns_as_primary_gets_no_clients() {
    let (mut former, mut successor) = pair().await;
    let proxy = proxy_before(&format!("{},{}", former.address(), successor.address())).await;
    assert!(writes_to(&proxy, &former).await);
    former.kill();
    successor.promote().await;
    eventually(async || writes_to(&proxy, &successor).await, "the successor to be used").await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
    former.restart().await;
    for _ in 0..5 {
        assert!(writes_to(&proxy, &successor).await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(client.call(&["GET", "k"]).await, Value::bulk("v"));
}

/// Sentinel leaves the old primary running as a replica, and kills its clients. A client that reconnects before the
/// proxy has noticed must have its connection closed, rather than get a READONLY error that it would treat as final.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readonly_from_the_old_primary_closes_the_connection() {
    let (former, mut successor) = pair().await;
    let proxy = proxy_before(&format!("{},{}", former.address(), successor.address())).await;
    assert!(writes_to(&proxy, &former).await);
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
    successor.promote().await;
    let (host, port) =
        successor.address().rsplit_once(':').map(|(h, p)| (h.to_owned(), p.to_owned())).expect("an address");
    former.command(&["REPLICAOF", &host, &port]).await;
    client.send(&["SET", "k", "w"]).await;
    client.expect_eof().await;
    eventually(async || writes_to(&proxy, &successor).await, "the successor to be used").await;
}

/// Redis 6.2 and Dragonfly replicas wrap a script's READONLY error in an `ERR` reply. The test's Lua script returns
/// that text itself, so that the test works on any server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readonly_from_a_script_closes_the_connection() {
    let (primary, replica) = pair().await;
    let proxy = proxy_before(&format!("{},{}", primary.address(), replica.address())).await;
    eventually(async || writes_to(&proxy, &primary).await, "the primary to be found").await;
    let mut client = proxy.connect().await;
    let (fail, place) = ("return {err = ARGV[1]}", "ERR Error running script (call to f_0): @user_script:1:");
    for other in [&format!("{place} -OOM no memory"), "ERR no such key: -READONLY or so"] {
        assert!(client.call(&["EVAL", fail, "0", other]).await.is_error_with(other));
    }
    let refusal = format!("{place} -READONLY You can't write against a read only replica.");
    client.send(&["EVAL", fail, "0", &refusal]).await;
    client.expect_eof().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_failover_is_followed() {
    let secret = |password: &str| ServerOptions { password: Some(password.into()), ..ServerOptions::default() };
    let mut guarded = secret("data");
    guarded.arguments = ["--masterauth", "data"].map(str::to_owned).to_vec();
    let first = Server::start(Kind::Redis, guarded.clone()).await;
    let mut second = Server::start(Kind::Redis, guarded).await;
    second.replicate(&first).await;
    let mut sentinel = Sentinel::start(SERVICE, &first, Some("watch")).await;
    sentinel.knows_replicas(1).await;
    // An unreachable sentinel and one with an invalid host name (too long to be sent to a resolver) must be skipped.
    let (unreachable, invalid) = ("127.0.0.1:1", format!("{}:26379", "x".repeat(64)));
    let sentinels = format!("'{unreachable}', '{invalid}', 'redis://:watch@{}'", sentinel.address());
    let upstream = format!("{{sentinels: [{sentinels}], service: {SERVICE}, password: data}}");
    let proxy = start_by_file(options().await.set("auth.allow_anonymous", true), &upstream).await;
    eventually(async || writes_to(&proxy, &first).await, "the primary to be found").await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());

    sentinel.fail_over().await;
    client.expect_closed().await;
    eventually(async || writes_to(&proxy, &second).await, "the new primary to be used").await;

    // The upstream stays usable when the sentinel is down.
    sentinel.kill();
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(writes_to(&proxy, &second).await);
}

/// The proxy must switch to the new primary as soon as it is promoted. Sentinel's failover lasts until every replica
/// follows it, and the old primary accepts writes in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_is_used_before_a_slow_replica_follows() {
    let (former, successor) = pair().await;
    let mut slow = server().await;
    slow.replicate(&former).await;
    // This replica keeps its current replication link, but cannot establish a new one.
    for [name, value] in [["replica-priority", "0"], ["masterauth", "wrong"]] {
        assert_eq!(slow.command(&["CONFIG", "SET", name, value]).await, Value::ok());
    }
    // Stop Sentinel from demoting the old primary or killing its clients, either of which would alert the proxies.
    assert_eq!(former.command(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]).await, Value::ok());
    let mut sentinels = Vec::new();
    for _ in 0..3 {
        let sentinel = Sentinel::start(SERVICE, &former, None).await;
        for limit in ["down-after-milliseconds", "failover-timeout"] {
            assert_eq!(sentinel.command(&["SENTINEL", "SET", SERVICE, limit, "600000"]).await, Value::ok());
        }
        sentinels.push(sentinel);
    }
    let leader = &sentinels[0];
    leader.knows_replicas(2).await;
    let mut addresses: Vec<_> = sentinels.iter().map(Sentinel::address).collect();
    let mut proxies = Vec::new();
    for _ in 0..3 {
        // No periodic probe runs during the test.
        let options = options().await.set("probe_interval_ms", 60_000);
        let proxy = start_by_file(options, &format!("{{sentinels: {addresses:?}, service: {SERVICE}}}")).await;
        eventually(async || writes_to(&proxy, &former).await, "the primary to be found").await;
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
        proxies.push((proxy, client));
        addresses.rotate_left(1);
    }
    let listen = async || leader.command(&["CLIENT", "LIST"]).await.text().matches(" sub=2 ").count() == 3;
    eventually(listen, "the proxies to listen").await;

    leader.fail_over().await;
    for (proxy, mut client) in proxies {
        client.expect_closed().await;
        assert!(writes_to(&proxy, &successor).await, "{}", proxy.log());
    }
    let shown = leader.command(&["SENTINEL", "MASTER", SERVICE]).await;
    assert!(shown.items().iter().any(|word| word.text().contains("failover_in_progress")), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_errors_are_logged() {
    let primary = server().await;
    let sentinel = Sentinel::start(SERVICE, &primary, None).await;
    let proxy = proxy_by_file(&format!("{{sentinels: ['{}'], service: other}}", sentinel.address())).await;
    upstream_is(&proxy, "down").await;
    let line = proxy.wait_for_log("the upstream has no usable server").await;
    assert!(line.contains("service other: ") && line.contains("No such master with that name"), "{line}");
    let guarded = Sentinel::start(SERVICE, &primary, Some("watch")).await;
    let proxy = proxy_by_file(&format!("{{sentinels: ['{}'], service: {SERVICE}}}", guarded.address())).await;
    let line = proxy.wait_for_log("the upstream has no usable server").await;
    assert!(line.contains("NOAUTH"), "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_replica_serves_reads_and_is_reported_as_replica() {
    let (primary, mut replica) = pair().await;
    primary.command(&["SET", "k", "v"]).await;
    eventually(async || replica.exists("k").await, "the replica to have it").await;
    let proxy = proxy_before(&replica.address()).await;
    upstream_is(&proxy, "replica").await;
    proxy.wait_for_log("the upstream is a replica and refuses writes").await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["GET", "k"]).await, Value::bulk("v"));
    assert!(client.call(&["SET", "k", "w"]).await.is_error_with("READONLY"));
    replica.promote().await;
    upstream_is(&proxy, "up").await;
    // A client whose write was refused must reconnect, because its connection may lead to a server that has been
    // replaced.
    client.expect_closed().await;
    assert!(writes_to(&proxy, &replica).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_single_upstream_is_reported_as_replica() {
    let (other, mut upstream) = (server().await, server().await);
    let proxy = proxy_before(&upstream.address()).await;
    upstream_is(&proxy, "up").await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
    upstream.replicate(&other).await;
    upstream.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    client.expect_closed().await;
    upstream_is(&proxy, "replica").await;
    // Clients are not disconnected repeatedly when reconnecting would not help.
    let mut client = proxy.connect().await;
    for _ in 0..5 {
        assert!(client.call(&["SET", "k", "v"]).await.is_error_with("READONLY"));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn environment_variable_sets_sentinels_and_address_map() {
    let primary = server().await;
    let (sentinel, gateway) = (Sentinel::start(SERVICE, &primary, None).await, Relay::start(primary.address()));
    let map = format!("{{'{}': '{}'}}", primary.address(), gateway.address());
    let upstream = format!("{{sentinels: [{}], service: {SERVICE}, address_map: {map}}}", sentinel.address());
    let proxy = Proxy::start(PROXY, options().await.environment("REDLOCK_PROXY_UPSTREAM", upstream)).await;
    eventually(async || writes_to(&proxy, &primary).await, "the primary to be found").await;
    gateway.refuse();
    assert!(!writes_to(&proxy, &primary).await, "there is no way but through the gateway");
}

/// Waits until new connections to `address` reach exactly these servers.
async fn reads_from(address: &str, servers: &[&Server]) {
    let are_reached = async || {
        let mut ports = std::collections::HashSet::new();
        for _ in 0..4 {
            let mut client = ByteClient::connect(address).await;
            client.send(&["CONFIG", "GET", "port"]).await;
            let Ok(Value::Array(pair)) = client.try_read_reply().await else { return false };
            ports.insert(pair[1].text());
        }
        ports == servers.iter().map(|server| server.port().to_string()).collect()
    };
    eventually(are_reached, "reads to go there").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_go_to_linked_replicas_or_else_the_primary() {
    for is_watched in [false, true] {
        let ((primary, mut one), mut other) = (pair().await, server().await);
        other.replicate(&primary).await;
        let sentinel = Sentinel::start(SERVICE, &primary, None).await;
        sentinel.knows_replicas(2).await;
        let upstream = if is_watched {
            format!("{{sentinels: [{}], service: {SERVICE}}}", sentinel.address())
        } else {
            [&primary, &one, &other].map(Server::address).join(",")
        };
        let (port, reads) = (free_port(), format!("127.0.0.1:{}", free_port()));
        let listen = format!("['127.0.0.1:{port}', {{address: '{reads}', replicas: true}}]");
        let options = options().await.set("upstream", upstream).set("listen", listen).listens_as_configured();
        let proxy = Proxy::start_at(PROXY, port, options).await;
        reads_from(&reads, &[&one, &other]).await;
        eventually(async || writes_to(&proxy, &primary).await, "writes to go to the primary").await;
        let mut client = ByteClient::connect(&reads).await;
        assert!(client.call(&["SET", "k", "v"]).await.is_error_with("READONLY"));
        other.config_set("masterauth", "wrong").await;
        other.command(&["CLIENT", "KILL", "TYPE", "master"]).await;
        client.expect_closed().await;
        reads_from(&reads, &[&one]).await;
        one.kill();
        reads_from(&reads, &[&primary]).await;
    }
}
