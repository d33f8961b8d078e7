//! The shipped HAProxy file moves clients off a failed proxy, and ends no other connection.

use std::path::Path;

use support::programs::Listening;
use support::{ByteClient, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually};

use crate::common::{Lock, admin_address, draining, get_until, patient, relays, start};

const SHIPPED: &str = include_str!("../../deploy/haproxy/haproxy.cfg");

/// Two proxies behind HAProxy. The first reaches the primaries through `routes`.
struct Balanced {
    fleet: Fleet,
    upstream: Server,
    routes: Vec<Relay>,
    proxies: [Proxy; 2],
    haproxy: Listening,
}

impl Balanced {
    async fn start() -> Self {
        let fleet = Fleet::start(Kind::any(), 3).await;
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let routes = relays(&fleet);
        let options = |primaries: Vec<String>| {
            patient(primaries).set("upstream", upstream.address()).set("admin.listen", "127.0.0.1:0")
        };
        let proxies = [
            start(options(routes.iter().map(Relay::address).collect())).await,
            start(options(fleet.addresses())).await,
        ];

        // A user's limit of descriptors is often lower than a service's.
        let mut settings = SHIPPED.replace("maxconn 10000", "maxconn 100");
        for (proxy, host) in proxies.iter().zip(["10.0.0.21", "10.0.0.22"]) {
            let admin = admin_address(proxy).await;
            let own = format!("{} port {}", proxy.address(), admin.rsplit(':').next().expect("a port"));
            settings = settings.replace(&format!("{host}:6379 port 9379"), &own);
        }
        assert!(!settings.contains("10.0.0."), "{settings}");

        let file = tempfile::NamedTempFile::new().expect("a file");
        let arguments = |port| {
            std::fs::write(&file, settings.replace("bind :6379", &format!("bind 127.0.0.1:{port}"))).expect("written");
            vec!["-db".to_owned(), "-q".to_owned(), "-f".to_owned(), file.path().display().to_string()]
        };
        let haproxy = Listening::start(Path::new("/usr/sbin/haproxy"), arguments).await;
        Self { fleet, upstream, routes, proxies, haproxy }
    }

    async fn connect(&self) -> ByteClient {
        ByteClient::connect(&format!("127.0.0.1:{}", self.haproxy.port())).await
    }

    /// Returns a connection that has reached the first proxy.
    async fn connect_to_first(&self) -> ByteClient {
        let run_id = self.proxies[0].info("run_id").await.expect("a run ID");
        for _ in 0..100 {
            let mut client = self.connect().await;
            if client.call(&["INFO", "redlock"]).await.text().contains(&run_id) {
                return client;
            }
        }
        panic!("the first proxy gets no connections");
    }

    /// Whether each of several new connections gets a lock.
    async fn grants_to_all(&self) -> bool {
        let mut has_failed = false;
        for _ in 0..6 {
            let reply = self.connect().await.call(&["RLOCK", &support::unique_key("job"), "30000"]).await;
            has_failed |= reply.is_error() || Lock::of(&reply).is_none();
        }
        !has_failed
    }
}

#[tokio::test]
async fn a_shutdown_fails_no_new_connection_and_is_not_cut_short() {
    let mut balanced = Balanced::start().await;
    let mut client = balanced.connect_to_first().await;

    balanced.upstream.pause();
    client.send(&["INCR", "count"]).await;
    eventually(async || balanced.proxies[0].counter("relay_commands").await > 0, "the command to be relayed").await;
    balanced.proxies[0].terminate();
    draining(&balanced.proxies[0]).await;

    // HAProxy's checks have failed several times by the end of this.
    for _ in 0..8 {
        assert!(balanced.grants_to_all().await);
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    balanced.upstream.resume();
    assert_eq!(client.read_reply().await, Value::Integer(1));
}

#[tokio::test]
async fn a_proxy_that_is_cut_off_loses_its_clients() {
    let balanced = Balanced::start().await;
    let mut client = balanced.connect_to_first().await;

    for route in &balanced.routes {
        route.refuse();
        route.reset();
    }
    eventually(async || balanced.grants_to_all().await, "the check to fail").await;
    let is_closed = async || client.try_send_raw("PING\r\n").await.is_err() || client.try_read_reply().await.is_err();
    eventually(is_closed, "its client to be disconnected").await;
}

#[tokio::test]
async fn ordinary_commands_go_on_without_a_quorum() {
    let mut balanced = Balanced::start().await;
    let mut client = balanced.connect().await;
    client.send(&["BLPOP", "jobs", "0"]).await;

    balanced.fleet.iter_mut().for_each(Server::kill);
    for proxy in &balanced.proxies {
        get_until(&admin_address(proxy).await, "/ready?for=holders", |page| page.status == 503).await;
    }

    // HAProxy's checks have failed several times by the end of this.
    for _ in 0..8 {
        let mut newcomer = balanced.connect().await;
        assert_eq!(newcomer.call(&["SET", "cart", "apples"]).await, Value::ok());
        assert!(newcomer.call(&["RLOCK", "job", "30000"]).await.is_error_with("NOQUORUM"));
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    balanced.connect().await.call(&["RPUSH", "jobs", "one"]).await;
    assert_eq!(client.read_reply().await.items()[1], Value::bulk("one"));
}
