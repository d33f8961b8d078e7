//! What is measured on: primaries and the proxy before them, as processes of their own.

use std::iter;
use std::path::PathBuf;
use std::time::Duration;

use support::{Fleet, Footprint, Kind, Proxy, ProxyOptions, Server};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::connections::Connections;
use crate::floor::{Delete, Floor};
use crate::lines::Lines;
use crate::load::{Load, Measured, Work, run};
use crate::narrow::NarrowWays;
use crate::pairs::{Pairs, Verb};
use crate::series::{Processor, Run};

/// How long locks are taken for: longer than any measurement's worst moment, so that none ends by itself.
pub const TTL_MS: u32 = 30_000;

/// Of what a stand is made.
#[derive(Debug, Clone)]
pub struct Parts {
    /// The proxy's program.
    pub proxy: PathBuf,
    /// Settings of the proxy other than its defaults.
    pub settings: Vec<(String, String)>,
    /// The kind of the primaries.
    pub kind: Kind,
    /// How many there are.
    pub primaries: usize,
    /// How much the way to each primary takes, where it is to be the limit.
    pub bytes_a_second: Option<u32>,
}

/// The primaries and the proxy, running.
pub struct Stand {
    /// The primaries.
    pub fleet: Fleet,
    /// The proxy.
    pub proxy: Proxy,
    /// To the primaries, where they are narrow.
    ways: Option<NarrowWays>,
    delete: Delete,
    /// Holds the proxy's Unix socket.
    folder: TempDir,
    runtime: Runtime,
}

/// Processor time used so far.
#[derive(Debug, Clone, Copy)]
pub struct Used {
    /// By the proxy, or whatever stands in its place.
    pub proxy: Duration,
    /// By all servers together.
    pub primaries: Duration,
}

impl Stand {
    /// Starts all of it, and waits until the proxy may grant locks.
    pub fn start(parts: &Parts) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be started");
        let folder = TempDir::new().expect("a temporary folder can be made");
        let (fleet, delete, ways, proxy) = runtime.block_on(start(parts, unix_address(&folder)));
        eprintln!("the proxy is process {}", proxy.id());
        Self { fleet, proxy, ways, delete, folder, runtime }
    }

    /// Waits for what is asked of servers or proxy.
    pub fn wait<T>(&self, what: impl Future<Output = T>) -> T {
        self.runtime.block_on(what)
    }

    /// Where the primaries are reached, on this machine.
    pub fn primary_ports(&self) -> Vec<u16> {
        self.ways.as_ref().map_or_else(|| self.fleet.iter().map(Server::port).collect(), |ways| ways.ports().to_vec())
    }

    /// What has been used until now.
    pub fn used(&self) -> Used {
        let Footprint { processor: proxy, .. } = self.proxy.footprint();
        Used { proxy, primaries: self.fleet.iter().map(|server| server.footprint().processor).sum() }
    }

    /// The floor: clients that lock and release a key each, over so many connections to each primary.
    pub fn floor(&self, connections: Connections, load: &Load) -> Run {
        let keys = (0..connections.clients()).map(|client| vec![format!("floor:{client}:0").into_bytes()]);
        let mut floor = Floor::new(keys, TTL_MS.into(), self.delete.clone(), self.fleet.len());
        let mut lines = Lines::connect((0..connections.count).flat_map(|_| self.fleet.addresses()));
        let (measured, processor) = self.measure(&mut floor, &mut lines, load);
        Run::new(&measured, &measured.latencies, processor)
    }

    /// Clients that lock and release through the proxy.
    pub fn pairs(&self, connections: Connections, verb: Verb, load: &Load) -> Run {
        self.pairs_at(&self.proxy.address(), connections, verb, load)
    }

    /// The same over the proxy's Unix socket.
    pub fn local_pairs(&self, connections: Connections, load: &Load) -> Run {
        self.pairs_at(&unix_address(&self.folder), connections, Verb::Plain, load)
    }

    fn pairs_at(&self, address: &str, connections: Connections, verb: Verb, load: &Load) -> Run {
        let mut pairs = Pairs::new(connections.clients(), verb, TTL_MS);
        let mut lines = Lines::connect(iter::repeat_n(address, connections.count));
        let (measured, processor) = self.measure(&mut pairs, &mut lines, load);
        Run::new(&measured, &measured.latencies, processor)
    }

    /// So many connections to the proxy.
    pub fn lines(&self, count: usize) -> Lines {
        Lines::connect(iter::repeat_n(self.proxy.address(), count))
    }

    /// One run of a work, with what an operation has cost whom.
    pub fn measure(&self, work: &mut impl Work, lines: &mut Lines, load: &Load) -> (Measured, Processor) {
        measure(work, lines, load, || self.used())
    }
}

/// One run of a work, with what an operation has cost whom.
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

async fn start(parts: &Parts, unix_address: String) -> (Fleet, Delete, Option<NarrowWays>, Proxy) {
    let fleet = Fleet::start(parts.kind, parts.primaries).await;
    let delete = Delete::found_on(&fleet).await;
    let ways = parts.bytes_a_second.map(|width| NarrowWays::to(fleet.addresses(), width));
    let options = ProxyOptions::new(ways.as_ref().map_or_else(|| fleet.addresses(), NarrowWays::addresses));
    let options = parts.settings.iter().fold(options, |options, (key, value)| options.set(key, value));
    let proxy = Proxy::start(&parts.proxy, options.argument("--listen").argument(unix_address).await_ready()).await;
    (fleet, delete, ways, proxy)
}
