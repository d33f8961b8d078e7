//! The real HAProxy with the shipped file, in front of all proxies.
//!
//! The verdicts must know which proxy a request was at, even if that never answers. So HAProxy also logs where it has
//! sent each connection.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use support::programs::Listening;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const SHIPPED: &str = include_str!("../../../../deploy/haproxy/haproxy.cfg");
/// "Retries on new connections succeed, within 5 s behind a balancer."
const ROUTING_TIMEOUT: Duration = Duration::from_secs(5);

/// By the client's address: when its connection was logged, and its proxy.
type Routes = HashMap<String, (Instant, usize)>;

pub(super) struct Balancer {
    haproxy: Listening,
    routes: watch::Receiver<Routes>,
    reading: JoinHandle<()>,
}

impl Balancer {
    /// Takes the address and the admin port of each proxy.
    pub(super) async fn start(proxies: &[(String, u16)]) -> Self {
        let log = UdpSocket::bind("127.0.0.1:0").await.expect("a port is free");
        let log_address = log.local_addr().expect("it is bound").to_string();
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let arguments = |port| {
            std::fs::write(&file, settings(port, proxies, &log_address)).expect("the file is writable");
            vec!["-db".to_owned(), "-q".to_owned(), "-f".to_owned(), file.path().display().to_string()]
        };
        let haproxy = Listening::start(Path::new("/usr/sbin/haproxy"), arguments).await;

        let (sender, routes) = watch::channel(Routes::new());
        Self { haproxy, routes, reading: tokio::spawn(read_log(log, sender)) }
    }

    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.haproxy.port())
    }

    /// Waits until the connection that `client` has `dialed` reaches a proxy, and returns which.
    pub(super) async fn proxy_of(&self, client: &str, dialed: Instant) -> Option<usize> {
        let mut routes = self.routes.clone();
        // An earlier connection may have had the same port.
        let is_logged = |routes: &Routes| routes.get(client).is_some_and(|(logged, _)| *logged >= dialed);
        let routes = timeout(ROUTING_TIMEOUT, routes.wait_for(is_logged)).await.ok()?.ok()?;
        Some(routes[client].1)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

/// Changes only the addresses, the limit of connections and the logging. A server's name is its proxy's index.
fn settings(port: u16, proxies: &[(String, u16)], log: &str) -> String {
    let mut text = String::new();
    for line in SHIPPED.lines().filter(|line| !line.contains("server b ")) {
        if !line.contains("server a ") {
            let _ = writeln!(text, "{line}");
            continue;
        }
        for (index, (address, admin_port)) in proxies.iter().enumerate() {
            let line = line.replace("server a ", &format!("server {index} ")).replace("/a", &format!("/{index}"));
            let line = line.replace("port 9379", &format!("port {admin_port}")).replace("10.0.0.21:6379", address);
            let _ = writeln!(text, "{line}");
        }
    }
    assert!(!text.contains("10.0.0."), "an address of the shipped file is left:\n{text}");

    let logging = format!("log {log} format raw local0\n  option logasap\n  log-format '%ci:%cp %s'");
    text.replace("fd-hard-limit 20100", "maxconn 1000")
        .replace("bind :6379", &format!("{logging}\n  bind 127.0.0.1:{port}"))
}

async fn read_log(log: UdpSocket, routes: watch::Sender<Routes>) {
    let mut datagram = [0; 1024];
    while let Ok(length) = log.recv(&mut datagram).await {
        let line = String::from_utf8_lossy(&datagram[..length]);
        if let Some((client, server)) = line.trim().split_once(' ')
            && let Ok(proxy) = server.parse()
        {
            routes.send_modify(|routes| _ = routes.insert(client.to_owned(), (Instant::now(), proxy)));
        }
    }
}
