//! What the clients of contended locks see while one server at a time fails: with the proxy, and with etcd.
//!
//! Each row has three sites of its own, and one Go program (bench/etcd/contender) with the workers.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use support::{Driver, Fleet, Proxy, ProxyOptions, RoundTrips, Server, ServerOptions, Sites};
use tokio::time::sleep;

use crate::etcd::Etcd;
use crate::programs::{go_build, output};
use crate::results::{Section, markdown};
use crate::stand::{Parts, as_shipped};

const SITES: usize = 3;
const ROUND_TRIP_MS: u64 = 20;
const DOWNTIME: Duration = Duration::from_secs(3);
/// The pause between a recovery and the next failure.
const CALM: Duration = Duration::from_secs(2);
/// Longer than a worker's last turn and the final check, if all their requests time out.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    Kill { downtime: Duration },
    Stop,
    Freeze,
    Flush,
}

const FAILURES: [(&str, Failure); 5] = [
    ("killed for 0.3 s", Failure::Kill { downtime: Duration::from_millis(300) }),
    ("killed for 3 s", Failure::Kill { downtime: DOWNTIME }),
    ("stopped cleanly for 3 s", Failure::Stop),
    ("frozen for 3 s", Failure::Freeze),
    ("flushed", Failure::Flush),
];

const SERVICES: [&str; 3] = ["RLOCK", "adopted", "etcd"];
const HEADINGS: [&str; 7] = ["a server is", "locks", "holds", "errors", "lost", "blocked, of 12", "slowest reply, ms"];
/// The Go program's names of the columns with figures.
const FIELDS: [&str; 5] = ["holds", "errors", "lost", "blocked", "slowest_ms"];

/// Lets the servers fail in turn, `count` times for each kind of failure.
pub fn measure(parts: &Parts, count: usize) -> Section {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let contender = runtime.block_on(go_build("contender"));

    let mut rows = Vec::new();
    for (name, failure) in FAILURES {
        eprintln!("routine: {name}");
        let row = async |service: &str| {
            let counts = Box::pin(contend(parts, &contender, service, failure, count)).await;
            let figures = FIELDS.map(|field| counts[field].to_string());
            [name.to_owned(), service.to_owned()].into_iter().chain(figures).collect::<Vec<_>>()
        };
        // A single etcd member cannot be flushed.
        let services = SERVICES.into_iter().filter(|service| failure != Failure::Flush || *service != "etcd");
        rows.extend(runtime.block_on(join_all(services.map(&row))));
    }

    let text =
        format!("Sites are {ROUND_TRIP_MS} ms apart. Failures in each row: {count}.\n\n{}", markdown(&HEADINGS, rows));
    Section { title: "Contended locks through one failure at a time".to_owned(), text, ..Section::default() }
}

/// Returns the workers' counts.
async fn contend(parts: &Parts, contender: &Path, service: &str, failure: Failure, count: usize) -> Value {
    let mut deployment = Deployment::start(parts, service).await;
    let addresses = deployment.addresses();
    let environment = [("SERVICE".to_owned(), service.to_owned()), ("ADDRESSES".to_owned(), addresses.join(" "))];
    let workers = Driver::start(contender, &environment, Stdio::inherit(), DRIVER_TIMEOUT).await;
    let mut workers = workers.expect("the workers start");

    for site in (0..SITES).cycle().take(count) {
        sleep(CALM).await;
        match &mut deployment {
            Deployment::Etcd(etcd) => {
                fail_member(etcd, site, failure).await;
                workers.order("settle").await.expect("etcd recovers");
            }
            Deployment::Proxies { sites, .. } => {
                fail_primary(&mut sites.fleet[site], failure).await;
                let wait = ["primaries", "--via", &addresses[0], "--wait", "30s"];
                output(&parts.proxy.to_string_lossy(), &wait, Stdio::null()).await;
            }
        }
    }

    sleep(CALM).await;
    serde_json::from_str(&workers.order("stop").await.expect("the workers stop")).expect("the counts are JSON")
}

enum Deployment {
    Etcd(Etcd),
    Proxies { sites: Sites, _upstream: Box<Server> },
}

impl Deployment {
    async fn start(parts: &Parts, service: &str) -> Self {
        if service == "etcd" {
            return Self::Etcd(Etcd::start_at_sites(SITES, ROUND_TRIP_MS).await);
        }

        let upstream = Server::start(parts.kind, ServerOptions::default()).await;
        let configure = |mut options: ProxyOptions| {
            if service == "adopted" {
                options = options.set("upstream", upstream.address()).set("adopt", "lock:*");
            }
            let options = as_shipped(options).set("max_ttl_ms", 600_000);
            parts.settings.iter().fold(options, |options, (key, value)| options.set(key, value))
        };
        let mut sites = Sites::new(Fleet::start(parts.kind, SITES).await, &RoundTrips::uniform(ROUND_TRIP_MS));
        sites.add_proxies(&parts.proxy, SITES, configure).await;
        Self::Proxies { sites, _upstream: Box::new(upstream) }
    }

    fn addresses(&self) -> Vec<String> {
        match self {
            Self::Etcd(etcd) => etcd.ports().iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            Self::Proxies { sites, .. } => sites.proxies.iter().map(Proxy::address).collect(),
        }
    }
}

/// A primary restarts empty.
async fn fail_primary(server: &mut Server, failure: Failure) {
    match failure {
        Failure::Kill { downtime } => {
            server.kill();
            sleep(downtime).await;
            server.restart().await;
        }
        Failure::Stop => {
            server.shut_down().await;
            sleep(DOWNTIME).await;
            server.restart().await;
        }
        Failure::Freeze => {
            server.pause();
            sleep(DOWNTIME).await;
            server.resume();
        }
        Failure::Flush => server.flushall().await,
    }
}

/// An etcd member restarts with its data.
async fn fail_member(etcd: &mut Etcd, index: usize, failure: Failure) {
    let downtime = match failure {
        Failure::Kill { downtime } => downtime,
        Failure::Stop => {
            etcd.member(index).shut_down().await;
            DOWNTIME
        }
        Failure::Freeze => {
            etcd.member(index).pause();
            sleep(DOWNTIME).await;
            return etcd.member(index).resume();
        }
        Failure::Flush => unreachable!("etcd has no such row"),
    };
    etcd.kill_member(index);
    sleep(downtime).await;
    etcd.start_member(index).await;
}
