//! The shipped HAProxy file moves clients off a failed proxy, and ends no other connection.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use redlock_proxy_client::Client;
use support::programs::Listening;
use support::{
    ByteClient, Direction, Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, run_program,
};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::common::{Lock, PROXY, Rig, admin_address, draining, get_until, patient, relays, start};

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
        Self::start_with(SHIPPED).await
    }

    async fn start_with(settings: &str) -> Self {
        let fleet = Fleet::start(Kind::any(), 3).await;
        let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let routes = relays(&fleet);
        let options = |primaries: Vec<String>| {
            // The port must be the same after a restart.
            let admin = format!("127.0.0.1:{}", support::free_port());
            patient(primaries).set("upstream", upstream.address()).set("admin.listen", admin)
        };
        let proxies = [
            start(options(routes.iter().map(Relay::address).collect())).await,
            start(options(fleet.addresses())).await,
        ];

        let stats = format!("127.0.0.1:{}", support::free_port());
        // A user's limit of descriptors is often lower than a service's.
        let mut settings = settings.replace("fd-hard-limit 20100", &format!("maxconn 100\n  stats socket {stats}"));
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

        // Until a server has passed a check, HAProxy gives it up at the first failure.
        let all_checked = async || {
            let Ok(mut client) = ByteClient::try_connect(&stats).await else { return false };
            client.send_raw("show stat\n").await;
            String::from_utf8_lossy(&client.read_to_end().await).matches("L7OK,").count() == 4
        };
        eventually(all_checked, "the first checks").await;
        Self { fleet, upstream, routes, proxies, haproxy }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.haproxy.port())
    }

    async fn connect(&self) -> ByteClient {
        ByteClient::connect(self.address()).await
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

/// Like HAProxy, a relay accepts the first byte for a client that has left, and resets at the second. The proxy waits for that
/// only briefly, so a real HAProxy would have to be scheduled in time.
#[apply(simulated)]
async fn the_grant_for_a_client_that_has_left_is_withdrawn() {
    let Rig { fleet, relays, proxy } = Rig::relayed(Kind::any(), 3, &[]).await;
    let balancer = Relay::start(proxy.address());
    let mut client = ByteClient::connect(balancer.address()).await;

    for relay in &relays {
        relay.set(Direction::ToClient, Fault::Hold);
    }
    client.send(&["RLOCK", "job", "60000"]).await;
    eventually(async || fleet.holding("job").await == 3, "the lock to be set").await;
    drop(client);

    // The relay has passed the EOF on once a later request has been answered through it.
    ByteClient::connect(balancer.address()).await.call(&["PING"]).await;
    relays.iter().for_each(Relay::heal);

    eventually(async || proxy.counter("rlock_abandoned").await == 1, "the withdrawal").await;
    eventually(async || fleet.holding("job").await == 0, "the lock to be free").await;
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
        tokio::time::sleep(Duration::from_millis(500)).await;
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
    // A request before this could be on one of the connections that are closed.
    client.expect_closed().await;
    assert!(balanced.grants_to_all().await);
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
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    balanced.connect().await.call(&["RPUSH", "jobs", "one"]).await;
    assert_eq!(client.read_reply().await.items()[1], Value::bulk("one"));
}

#[tokio::test]
async fn ten_restarts_fail_no_job_and_no_call() {
    let mut balanced = Balanced::start().await;
    let address = balanced.address();
    let package = Client::new([format!("redis://{address}")]).expect("it is valid");
    let is_over = Cell::new(false);

    let (report, mut finished_calls) = watch::channel(());
    let url = format!("redis://{address}");
    let caller = spawn_blocking(move || call_without_wait(&url, &report));

    let restarts = async {
        for index in 0..10 {
            let proxy = &mut balanced.proxies[index % 2];
            proxy.upgrade(PROXY).await;
            eventually(async || proxy.counter("rlock_granted").await > 0, "clients to return").await;

            // One event at a time: a call that has met this restart must not meet the next.
            finished_calls.mark_unchanged();
            finished_calls.changed().await.expect("no call fails");
        }
        is_over.set(true);
        drop(finished_calls);
        caller.await.expect("no call fails");
    };
    let jobs = async |options: &[&str]| {
        while !is_over.get() {
            let output = run_program(PROXY, &[&["run", "--via", &address], options, &["true"]].concat(), &[]).await;
            assert!(output.status.success(), "{options:?}: {output:?}");
        }
    };
    let calls = async |key: &str, wait: Duration| {
        while !is_over.get() {
            let term = package.acquire(redlock_proxy_client::Lock::new(key).wait(wait)).await.expect(key);
            tokio::time::sleep(Duration::from_millis(50)).await;
            term.release().await.expect(key);
        }
    };
    tokio::join!(
        restarts,
        jobs(&["job"]),
        jobs(&["--wait", "20s", "contended"]),
        calls("contended", Duration::from_secs(20))
    );
}

/// Takes and releases a lock, for as long as `report` has a receiver.
#[tokio::main(flavor = "current_thread")]
async fn call_without_wait(url: &str, report: &watch::Sender<()>) {
    let package = Client::new([url]).expect("it is valid");
    while report.send(()).is_ok() {
        let lock = redlock_proxy_client::Lock::new("call").wait(Duration::ZERO);
        let term = package.acquire(lock).await.expect("a grant");
        tokio::time::sleep(Duration::from_millis(50)).await;
        term.release().await.expect("a release");
    }
}

/// Keep-alive finds an idle client, and the user timeout one that has not acknowledged a reply.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_vanished_client_loses_its_session_lock() {
    use socket2::{SockFilter, SockRef};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// `BPF_RET` with a length of 0.
    const DROP_ALL: [SockFilter; 1] = [SockFilter::new(6, 0, 0, 0)];

    let hasty = SHIPPED.replace("idle 10s", "idle 1s").replace("intvl 5s", "intvl 1s").replace("ut 25s", "ut 3s");
    let balanced = Balanced::start_with(&hasty).await;
    let [first, second] = &balanced.proxies;
    let renewed = async || first.counter("session_locks").await + second.counter("session_locks").await;
    let hold = async |key: &str| {
        let mut socket = tokio::net::TcpStream::connect(balanced.address()).await.expect("it listens");
        socket.write_all(format!("RLOCK {key} 30000 SESSION\r\n").as_bytes()).await.expect("it reads");
        assert_eq!(socket.read_u8().await.expect("a reply"), b'*');
        socket
    };
    let (_alive, idle, mut busy) = (hold("alive").await, hold("idle").await, hold("busy").await);
    busy.write_all(b"BLPOP jobs 0\r\n").await.expect("it reads");
    eventually(async || renewed().await == 3, "all three locks to be counted").await;

    for socket in [&idle, &busy] {
        SockRef::from(socket).attach_filter(&DROP_ALL).expect("root may filter a socket");
    }
    first.command(&["RPUSH", "jobs", "one"]).await;
    eventually(async || renewed().await == 1, "only the live client's lock to be renewed").await;
}
