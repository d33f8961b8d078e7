//! A network that drops every packet. Neither side notices until the proxy's kernel times the connection out. Renewal
//! then stops, and the lock expires with its TTL.
//!
//! The client runs in its own network namespace, behind a veth pair that the test can take down.

use std::process::{Command, Stdio};

use rustix::process::geteuid;
use support::{Kind, Proxy, ProxyOptions, eventually, unique_key};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin};

use crate::common::{
    Rig, SESSION_TTL, bound, counted, every_primary_holds, no_primary_holds, none_bound, outlive, patient, start,
};

/// A network namespace connected by a veth pair. It is deleted on drop.
struct Namespace {
    name: String,
    /// Interface names of the veth pair: the host's end, then the namespace's.
    veth: [String; 2],
    /// The first three octets of the IPv4 subnet that connects the host and the network namespace.
    network: String,
}

/// Runs `ip` as root, and returns whether it succeeded.
fn ip(arguments: &str) -> bool {
    let mut command = as_root("ip");
    let status = command.args(arguments.split(' ')).stdin(Stdio::null()).status();
    status.expect("ip is installed: run `make setup`").success()
}

fn as_root(program: &str) -> Command {
    if geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("sudo");
    command.args(["--non-interactive", program]);
    command
}

impl Namespace {
    /// Creates a namespace with its own subnet. `number` distinguishes it from those of other tests.
    fn new(number: u32) -> Self {
        let id = std::process::id();
        let name = format!("redlock-{id}-{number}");
        let veth = [format!("rl{id}n{number}a"), format!("rl{id}n{number}b")];
        // 198.18.0.0/15 is reserved for network testing, so it conflicts with no real route.
        let network = format!("198.{}.{}", 18 + number % 2, id % 250);
        let namespace = Self { name, veth, network };
        let Self { name, veth: [host_end, namespace_end], network } = &namespace;
        for command in [
            format!("netns add {name}"),
            format!("link add {host_end} type veth peer name {namespace_end} netns {name}"),
            format!("address add {network}.1/24 dev {host_end}"),
            format!("link set {host_end} up"),
            format!("-netns {name} address add {network}.2/24 dev {namespace_end}"),
            format!("-netns {name} link set {namespace_end} up"),
        ] {
            assert!(ip(&command), "`ip {command}` failed: network namespaces take root, or sudo without a password");
        }
        namespace
    }

    /// Takes the network namespace's veth interface down, so that all further packets are dropped.
    fn cut(&self) {
        let Self { name, veth: [_, namespace_end], .. } = self;
        assert!(ip(&format!("-netns {name} link set {namespace_end} down")));
    }

    /// Starts a proxy that also listens on the host's end of the veth pair. Returns it and its port on that address.
    async fn proxy(&self, options: ProxyOptions) -> (Proxy, u16) {
        let address = format!("{}.1:", self.network);
        let options = options.set("auth.allow_anonymous", true);
        let proxy = start(options.argument("--listen").argument(format!("{address}0"))).await;
        let line = proxy.wait_for_log(&address).await;
        let port = line.rsplit_once(&address).and_then(|(_, port)| port.trim().parse().ok());
        (proxy, port.unwrap_or_else(|| panic!("no port in {line}")))
    }

    /// Spawns a redis-cli inside the namespace. Returns it and its stdin, from which it reads commands.
    fn client(&self, port: u16) -> (Child, ChildStdin) {
        let mut command = tokio::process::Command::from(as_root("ip"));
        command.args(["netns", "exec", &self.name, "redis-cli", "-3", "-h", &format!("{}.1", self.network)]);
        command.args(["-p", &port.to_string()]).stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
        let mut client = command.spawn().expect("redis-cli is installed: run `make setup`");
        let input = client.stdin.take().expect("it was requested");
        (client, input)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // This also deletes the veth pair.
        ip(&format!("netns delete {}", self.name));
    }
}

/// Acquires a session lock through the client in the namespace and returns its token.
async fn bind_at(rig: &Rig, proxy: &Proxy, input: &mut ChildStdin, key: &str) -> String {
    let locks = proxy.counter("session_locks").await;
    let command = format!("RLOCK {key} {SESSION_TTL} SESSION NOTIFY\n");
    input.write_all(command.as_bytes()).await.expect("it reads");
    eventually(async || rig.fleet.holding(key).await == 3, "the lock to be everywhere").await;
    counted(proxy, "session_locks", locks + 1).await;
    rig.fleet[0].get(key).await.expect("the record still exists")
}

async fn ends_with_its_ttl(rig: &Rig, proxy: &Proxy, key: &str, token: &str) {
    // The lock is renewed until the proxy detects the dead connection.
    none_bound(proxy).await;
    every_primary_holds(&rig.fleet, key, token).await;
    outlive(&rig.fleet[0], SESSION_TTL).await;
    no_primary_holds(&rig.fleet, key).await;
    assert_eq!(proxy.counter("session_released_on_close").await, 0);
}

/// TCP keepalive detects an idle client whose network has been cut, as configured by `tcp.keepalive_idle_ms`,
/// `tcp.keepalive_interval_ms` and `tcp.keepalive_probes`.
#[tokio::test]
async fn keep_alive_finds_out_that_an_idle_client_has_vanished() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let namespace = Namespace::new(1);
    let settings =
        [("tcp.keepalive_idle_ms", 2_000), ("tcp.keepalive_interval_ms", 1_000), ("tcp.keepalive_probes", 2)];
    let (proxy, port) = namespace.proxy(patient(rig.fleet.addresses()).set_all(&settings)).await;
    let (_client, mut input) = namespace.client(port);
    let key = unique_key("vanished");
    let token = bind_at(&rig, &proxy, &mut input, &key).await;
    // While the link is up, the client answers the keep-alive probes.
    outlive(&rig.fleet[0], "6000").await;
    bound(&proxy, 1).await;
    namespace.cut();
    ends_with_its_ttl(&rig, &proxy, &key, &token).await;
    assert_eq!(proxy.counter("session_lost").await, 0);
}

/// The proxy drops a client connection whose data stays unacknowledged for `tcp.user_timeout_ms`.
#[tokio::test]
async fn unacknowledged_data_times_the_connection_out() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let namespace = Namespace::new(2);
    let settings = [("tcp.keepalive_idle_ms", 600_000), ("tcp.user_timeout_ms", 2_000)];
    let (proxy, port) = namespace.proxy(patient(rig.fleet.addresses()).set_all(&settings)).await;
    let (_client, mut input) = namespace.client(port);
    let (key, other) = (unique_key("vanished"), unique_key("other"));
    let token = bind_at(&rig, &proxy, &mut input, &key).await;
    bind_at(&rig, &proxy, &mut input, &other).await;
    namespace.cut();
    // Losing the other lock makes the proxy send a push that is never acknowledged.
    for server in &rig.fleet[..2] {
        assert!(server.del(&other).await);
    }
    counted(&proxy, "session_lost", 1).await;
    ends_with_its_ttl(&rig, &proxy, &key, &token).await;
}
