//! The test stand: the primaries and the proxy, as separate processes.

use std::iter;
use std::path::PathBuf;
use std::time::Duration;

use support::{Fleet, Footprint, Kind, Proxy, ProxyOptions, Server, ServerOptions};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::connections::Connections;
use crate::etcd::Storage;
use crate::floor::{Delete, Floor};
use crate::lines::Lines;
use crate::load::{Load, Measured, Work, run};
use crate::narrow::ThrottledLinks;
use crate::pairs::{Pairs, Verb};
use crate::series::{Processor, Run};

/// The locks' ttl, longer than any stall, so that no lock expires.
pub const TTL_MS: u32 = 30_000;

/// The configuration from which a benchmark starts its primaries and its proxy.
#[derive(Debug, Clone)]
pub struct Parts {
    /// The proxy's binary.
    pub proxy: PathBuf,
    /// Settings of the proxy other than its defaults.
    pub settings: Vec<(String, String)>,
    /// The server implementation to run as the primaries: Redis, Valkey or Dragonfly.
    pub kind: Kind,
    /// The number of primaries.
    pub primaries: usize,
    /// The bandwidth limit to each primary, if any.
    pub bytes_per_second: Option<u32>,
    /// Where the primaries keep their data.
    pub storage: Storage,
}

/// The running processes of a benchmark: the primaries and the proxy.
pub struct Stand {
    /// The server processes that act as the primaries.
    pub fleet: Fleet,
    /// The proxy process that is benchmarked.
    pub proxy: Proxy,
    /// The bandwidth-limited TCP forwarders in front of the primaries, or `None` if bandwidth is not limited.
    throttled: Option<ThrottledLinks>,
    delete: Delete,
    /// The temporary folder that contains the proxy's Unix socket.
    folder: TempDir,
    runtime: Runtime,
}

/// CPU time used so far.
#[derive(Debug, Clone, Copy)]
pub struct Used {
    /// The CPU time used by the proxy, or by the TCP forwarder or third-party proxy that is measured in its place.
    pub proxy: Duration,
    /// The CPU time used by all Redis servers together.
    pub primaries: Duration,
}

impl Stand {
    /// Starts the servers and the proxy, and waits until it can grant locks.
    pub fn start(parts: &Parts) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be started");
        let folder = TempDir::new().expect("a temporary folder can be made");
        let (fleet, delete, throttled, proxy) = runtime.block_on(start(parts, unix_address(&folder)));
        eprintln!("the proxy is process {}", proxy.id());
        Self { fleet, proxy, throttled, delete, folder, runtime }
    }

    /// Runs a future to completion.
    pub fn wait<T>(&self, what: impl Future<Output = T>) -> T {
        self.runtime.block_on(what)
    }

    /// Returns the local ports at which clients reach the primaries.
    pub fn primary_ports(&self) -> Vec<u16> {
        self.throttled
            .as_ref()
            .map_or_else(|| self.fleet.iter().map(Server::port).collect(), |throttled| throttled.ports().to_vec())
    }

    /// Returns the CPU time used so far.
    pub fn used(&self) -> Used {
        let Footprint { processor: proxy, .. } = self.proxy.footprint();
        Used { proxy, primaries: self.fleet.iter().map(|server| server.footprint().processor).sum() }
    }

    /// Benchmarks the baseline without a proxy: clients that lock and release directly on the primaries. `connections`
    /// gives the number of connections to each primary, and of clients on each.
    pub fn floor(&self, connections: Connections, load: &Load) -> Run {
        let keys = (0..connections.clients()).map(|client| vec![format!("floor:{client}:0").into_bytes()]);
        let mut floor = Floor::new(keys, TTL_MS.into(), self.delete.clone(), self.fleet.len());
        let mut lines = Lines::connect((0..connections.count).flat_map(|_| self.fleet.addresses()));
        let (measured, processor) = self.measure(&mut floor, &mut lines, load);
        Run::new(&measured, &measured.latencies, processor)
    }

    /// Benchmarks clients that each repeatedly lock and release their own key through the proxy, over TCP. `verb`
    /// selects the lock command.
    pub fn pairs(&self, connections: Connections, verb: Verb, load: &Load) -> Run {
        self.pairs_at(&self.proxy.address(), connections, verb, load)
    }

    /// Benchmarks clients that each repeatedly lock and release their own key through the proxy's Unix socket.
    pub fn local_pairs(&self, connections: Connections, load: &Load) -> Run {
        self.pairs_at(&unix_address(&self.folder), connections, Verb::Plain, load)
    }

    fn pairs_at(&self, address: &str, connections: Connections, verb: Verb, load: &Load) -> Run {
        let mut pairs = Pairs::new(connections.clients(), verb, TTL_MS);
        let mut lines = Lines::connect(iter::repeat_n(address, connections.count));
        let (measured, processor) = self.measure(&mut pairs, &mut lines, load);
        Run::new(&measured, &measured.latencies, processor)
    }

    /// Opens this many connections to the proxy.
    pub fn lines(&self, count: usize) -> Lines {
        Lines::connect(iter::repeat_n(self.proxy.address(), count))
    }

    /// Runs a workload, and measures each process's CPU time per operation.
    pub fn measure(&self, work: &mut impl Work, lines: &mut Lines, load: &Load) -> (Measured, Processor) {
        measure(work, lines, load, || self.used())
    }
}

/// Runs a workload, and measures each process's CPU time per operation.
pub fn measure(work: &mut impl Work, lines: &mut Lines, load: &Load, used: impl Fn() -> Used) -> (Measured, Processor) {
    let before = used();
    let measured = run(work, lines, load);
    let after = used();
    let each = |time: Duration| time.as_secs_f64() * 1e6 / measured.operations as f64;
    let processor = Processor {
        client_us: each(measured.processor),
        proxy_us: each(after.proxy.saturating_sub(before.proxy)),
        primaries_us: each(after.primaries.saturating_sub(before.primaries)),
    };
    (measured, processor)
}

fn unix_address(folder: &TempDir) -> String {
    format!("unix:{}", folder.path().join("proxy.sock").display())
}

async fn start(parts: &Parts, unix_address: String) -> (Fleet, Delete, Option<ThrottledLinks>, Proxy) {
    let servers = if parts.storage == Storage::Disk { ServerOptions::syncing() } else { ServerOptions::default() };
    let fleet = Fleet::start_with(parts.kind, parts.primaries, servers).await;
    let delete = Delete::found_on(&fleet).await;
    let throttled = parts.bytes_per_second.map(|width| ThrottledLinks::to(fleet.addresses(), width));
    let options = ProxyOptions::new(throttled.as_ref().map_or_else(|| fleet.addresses(), ThrottledLinks::addresses));
    let options = parts.settings.iter().fold(as_shipped(options), |options, (key, value)| options.set(key, value));
    let proxy = Proxy::start(&parts.proxy, options.argument("--listen").argument(unix_address).await_ready()).await;
    (fleet, delete, throttled, proxy)
}

/// Restores the proxy's default number of threads, which the harness raises for tests.
pub fn as_shipped(options: ProxyOptions) -> ProxyOptions {
    options.set("worker_threads", 0)
}
