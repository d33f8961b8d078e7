//! Five primaries, twelve proxies, and a fault-injecting relay between each proxy and each primary, or each sentinel.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex as Plain;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use support::history::leaks::Found;
use support::history::logged::LoggedHolds;
use support::{Cluster, Footprint, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value};
use tokio::sync::{Mutex, Semaphore};

use crate::clients::{LONG_TTL, LONGEST_TTL};
use crate::cluster;
use crate::plan::{DISTANCE, FaultMix, MINORITY, PRIMARIES, PROXIES, SITES};
use crate::record::Record;
use crate::run::RunOptions;
use crate::sentinels::{self, Sentinels};

// The proxy's defaults, in milliseconds.
const NODE_TIMEOUT: u64 = 500;
pub(crate) const SILENCE_TIMEOUT: u64 = 1_000;
/// The proxies' shutdown grace period.
const GRACE: u64 = 3_000;

/// The gauges that must be zero on an idle proxy.
const GAUGES: [&str; 5] = ["withdrawals_pending", "waiting_clients", "lines", "waiters", "session_locks"];

/// The name of the marker key.
pub(crate) const MARKER: &str = "redlock-proxy:marker";
/// The name of the key in which each primary stores the list of the primaries that belong to its set.
const MEMBERS: &str = "redlock-proxy:members";

/// The servers, proxies and fault-injecting TCP relays of a torture test run.
#[derive(Debug)]
pub(crate) struct Rig {
    pub(crate) kind: Kind,
    /// The primaries' servers, followed by one spare that replaces the last primary when the test changes the set's
    /// members.
    pub(crate) servers: Vec<Mutex<Server>>,
    pub(crate) is_spare_in: AtomicBool,
    /// Whether the proxies have the short `members_memory_ms` that a change of members needs.
    pub(crate) has_short_memory: AtomicBool,
    settings: Vec<(String, String)>,
    /// The upstream, which the proxies need in order to serve adopted locks. It gets almost no requests, and no faults.
    pub(crate) upstream: Server,
    /// The port of each server, which can be read while a fault holds the server's mutex.
    ports: Vec<AtomicU16>,
    /// Limits concurrent failovers that leave the old server running to a minority of the primaries; each takes one
    /// permit.
    pub(crate) replacements: Semaphore,
    /// The sentinels and the primaries' replicas; `None` unless the proxies find the primaries through Sentinel.
    pub(crate) sentinels: Option<Sentinels>,
    /// The Redis Cluster whose hash slots serve as the primaries, in a run on a cluster. `servers` is then empty.
    pub(crate) cluster: Option<Mutex<Cluster>>,
    /// The fault-injecting TCP relays, indexed by proxy and then by server, or by sentinel in a run with sentinels.
    pub(crate) relays: Vec<Vec<Relay>>,
    pub(crate) proxies: Vec<Mutex<Proxy>>,
    pub(crate) addresses: Vec<String>,
    /// The holds in the proxies' logs. Those of a former version are missing.
    pub(crate) logged: LoggedHolds,
    counters: Plain<Counters>,
}

/// The `INFO redlock` counters of all proxies, including those that have exited.
#[derive(Debug, Default)]
struct Counters {
    ended: BTreeMap<String, u64>,
    running: [BTreeMap<String, u64>; PROXIES],
}

/// Slightly longer than a quarantine.
pub(crate) const QUARANTINE: Duration = Duration::from_millis(LONGEST_TTL + LONGEST_TTL / 100 + 2 + NODE_TIMEOUT + 50);

/// The time budgeted for a quarantined primary to vote again with `refill=on`.
pub(crate) const REFILL: Duration = Duration::from_secs(2);

impl Rig {
    /// Starts all processes. If `former_proxy` names an older proxy binary, the last proxy initially runs that.
    pub(crate) async fn start(run_options: &RunOptions) -> Self {
        let RunOptions { kind, seed, .. } = *run_options;
        let has_cluster = run_options.fault_mix == FaultMix::OnlyCluster;
        let cluster = if has_cluster { Some(cluster::start(kind).await) } else { None };
        let defaults = cluster::SETTINGS.into_iter().filter(|_| has_cluster);
        let defaults = defaults.filter(|(key, _)| run_options.settings.iter().all(|(set, _)| set != key));
        let settings: &Vec<_> =
            &defaults.map(|(key, value)| (key.into(), value.into())).chain(run_options.settings.clone()).collect();
        let has_sentinels = matches!(run_options.fault_mix, FaultMix::OnlySentinels(_));
        let mut servers = Vec::new();
        for _ in (0..=PRIMARIES).filter(|_| !has_cluster) {
            servers.push(Server::start(kind, ServerOptions::default()).await);
        }
        let sentinels = if has_sentinels { Some(Sentinels::start(&mut servers[..PRIMARIES]).await) } else { None };
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let (mut relays, mut proxies, logged) = (Vec::new(), Vec::new(), LoggedHolds::default());
        for proxy in 0..if has_cluster { cluster::PROXIES } else { PROXIES } {
            let (options, links) = if let Some(cluster) = &cluster {
                cluster::connect(cluster, proxy, options([], settings))
            } else if let Some(sentinels) = &sentinels {
                let links = sentinels.relays(seed);
                (options([], settings).set("primaries", sentinels::primaries(&links)), links)
            } else {
                let round_trip = |server: usize| DISTANCE * u32::from(server % SITES != proxy % SITES);
                let link =
                    |(index, server): (_, &Server)| Relay::start_distant(server.address(), seed, round_trip(index));
                let links: Vec<_> = servers.iter().enumerate().map(link).collect();
                (options(&links[..PRIMARIES], settings), links)
            };
            let former = run_options.former_proxy.as_ref().filter(|_| proxy == PROXIES - 1);
            let options = adopting(options, &upstream).logging_to(&logged);
            proxies.push(Proxy::start(former.unwrap_or(&run_options.proxy), options).await);
            relays.push(links);
        }
        Self {
            kind,
            ports: servers.iter().map(|server| server.port().into()).collect(),
            servers: servers.into_iter().map(Mutex::new).collect(),
            has_short_memory: AtomicBool::new(false),
            is_spare_in: AtomicBool::new(false),
            settings: settings.clone(),
            upstream,
            replacements: Semaphore::new(MINORITY),
            sentinels,
            cluster: cluster.map(Mutex::new),
            relays,
            addresses: proxies.iter().map(Proxy::address).collect(),
            proxies: proxies.into_iter().map(Mutex::new).collect(),
            logged,
            counters: Plain::default(),
        }
    }

    /// Returns the port of the server at this index.
    pub(crate) fn port(&self, index: usize) -> u16 {
        self.ports[index].load(Ordering::SeqCst)
    }

    /// Records the port of the new server that has replaced the server at this index.
    pub(crate) fn set_port(&self, index: usize, port: u16) {
        self.ports[index].store(port, Ordering::SeqCst);
    }

    /// Whether the proxies run with `refill=on`.
    pub(crate) fn refills(&self) -> bool {
        refills(&self.settings)
    }

    /// The proxies' `max_ttl_ms`.
    pub(crate) fn max_ttl_ms(&self) -> u64 {
        max_ttl_ms(&self.settings)
    }

    /// The proxies' `node_timeout_ms`.
    pub(crate) fn node_timeout(&self) -> Duration {
        let setting = self.settings.iter().find(|(key, _)| key == "node_timeout_ms");
        Duration::from_millis(setting.and_then(|(_, value)| value.parse().ok()).unwrap_or(NODE_TIMEOUT))
    }

    /// Returns an upper bound on the quarantine, which also bounds the lifetime of a lock record.
    pub(crate) fn quarantine(&self) -> Duration {
        QUARANTINE + Duration::from_millis(if self.refills() { LONG_TTL } else { 0 })
    }

    /// Returns the index of the server that currently acts as this primary.
    pub(crate) fn server_index(&self, primary: usize) -> usize {
        if primary == PRIMARIES - 1 && self.is_spare_in.load(Ordering::SeqCst) { PRIMARIES } else { primary }
    }

    /// Returns the options with which a proxy is restarted when the test changes the set's members. Each proxy reaches
    /// the primaries at different addresses (its own TCP relays), and a primary's name defaults to its address, so all
    /// proxies get the same explicit names. Otherwise a proxy might not recognize enough members while the proxies'
    /// lists differ.
    pub(crate) fn options(&self, proxy: usize) -> ProxyOptions {
        let entry = |primary| {
            let [address, name] = [proxy, 0].map(|proxy| self.relays[proxy][self.server_index(primary)].address());
            format!("{{address: '{address}', name: '{name}'}}")
        };
        let primaries = format!("[{}]", (0..PRIMARIES).map(entry).collect::<Vec<_>>().join(", "));
        adopting(options([], &self.settings).set("primaries", primaries), &self.upstream).logging_to(&self.logged)
    }

    /// Returns the server's kind and version.
    pub(crate) async fn server_version(&self) -> String {
        let server = &self.upstream;
        // Valkey and Dragonfly also show a `redis_version`, which is the one that they are compatible with.
        let version = server.info(&format!("{}_version", self.kind).to_lowercase()).await;
        format!("{} {}", self.kind, version.expect("INFO shows the version"))
    }

    /// Describes the numbers of primaries and proxies, for the report.
    pub(crate) fn topology(&self) -> String {
        let primaries = if self.cluster.is_some() { "cluster shards with a replica each" } else { "primaries" };
        let has_sites = self.cluster.is_none() && self.sentinels.is_none();
        let sites = if has_sites { format!(" at {SITES} sites that are {DISTANCE:?} apart") } else { String::new() };
        format!("{} {primaries}, {} proxies{sites}", self.primaries(), self.proxies.len())
    }

    fn primaries(&self) -> usize {
        if self.cluster.is_some() { cluster::SLOTS.len() } else { PRIMARIES }
    }

    /// Heals all relays and resets their connections, which removes half-open ones.
    pub(crate) fn heal(&self) {
        for relay in self.relays.iter().flatten() {
            relay.reset();
            relay.heal();
        }
    }

    /// Returns the fields of a proxy's `INFO redlock`, and stores its counters.
    pub(crate) async fn read_info(&self, number: usize, proxy: &Proxy) -> BTreeMap<String, String> {
        let text = proxy.command(&["INFO", "redlock"]).await.text();
        let fields = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        let fields: BTreeMap<String, String> =
            fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let numbers = fields.iter().filter_map(|(name, value)| Some((name.clone(), value.parse().ok()?)));
        self.counters().running[number] = numbers.collect();
        fields
    }

    /// Adds a proxy's counters to the totals before it exits.
    pub(crate) async fn collect_final_counters(&self, number: usize, proxy: &Proxy) {
        self.read_info(number, proxy).await;
        let mut counters = self.counters();
        for (name, count) in std::mem::take(&mut counters.running[number]) {
            *counters.ended.entry(name).or_default() += count;
        }
    }

    /// Returns the sum of a counter over all proxies, as last read.
    pub(crate) fn counter(&self, name: &str) -> u64 {
        let counters = self.counters();
        let running: u64 = counters.running.iter().filter_map(|running| running.get(name)).sum();
        running + counters.ended.get(name).copied().unwrap_or_default()
    }

    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether every proxy currently counts the votes of all primaries.
    pub(crate) async fn all_vote(&self) -> bool {
        for (number, proxy) in self.proxies.iter().enumerate() {
            let fields = self.read_info(number, &*proxy.lock().await).await;
            if fields.get("primaries_voting") != Some(&self.primaries().to_string()) {
                return false;
            }
        }
        true
    }

    /// Formats, for a failure report, each primary's marker and list of members, and the state that each proxy reports
    /// for it.
    pub(crate) async fn describe_primaries(&self) -> String {
        let mut lines = Vec::new();
        for (number, server) in self.servers.iter().enumerate() {
            let server = server.lock().await;
            let run = server.info("run_id").await.unwrap_or_default();
            let [marker, members] =
                [server.get(MARKER).await, server.get(MEMBERS).await].map(Option::unwrap_or_default);
            lines.push(format!("primary {number}, run {run}: marker {marker:?}, members {members:?}"));
        }
        for (number, proxy) in self.proxies.iter().enumerate() {
            let primaries = proxy.lock().await.command(&["RPRIMARIES"]).await;
            for primary in primaries.items() {
                let field = |name| primary.field(name).map_or_default(Value::text);
                lines.push(format!("proxy {number}, {}: {} {}", field("address"), field("state"), field("reason")));
            }
        }
        lines.join("\n")
    }

    /// Returns the lock records stored on all servers.
    pub(crate) async fn locks(&self) -> Vec<Found> {
        if let Some(cluster) = &self.cluster {
            return cluster.lock().await.locks(&cluster::SLOTS).await;
        }
        let mut locks = Vec::new();
        for (number, server) in self.servers.iter().enumerate() {
            locks.extend(server.lock().await.locks(number).await);
        }
        locks
    }

    /// Describes the proxies' unfinished work. There must be none once the clients have stopped and all locks have
    /// ended.
    pub(crate) async fn unfinished(&self) -> Vec<String> {
        let mut remains = Vec::new();
        for (number, proxy) in self.proxies.iter().enumerate() {
            let fields = self.read_info(number, &*proxy.lock().await).await;
            let field = |name: &str| fields.get(name).map_or("missing", String::as_str);
            for name in GAUGES.iter().filter(|name| field(name) != "0") {
                remains.push(format!("proxy {number} has {name} {}", field(name)));
            }
            // The INFO connection itself counts as one client.
            if field("connected_clients") != "1" {
                remains.push(format!("proxy {number} has connected_clients {}", field("connected_clients")));
            }
            for primary in (0..self.primaries()).map(|primary| format!("primary{primary}")) {
                if !field(&primary).split(',').any(|part| part == "queue=0") {
                    remains.push(format!("proxy {number}, {primary}: {}", field(&primary)));
                }
            }
        }
        remains
    }

    /// Returns each proxy's process id and resource use.
    pub(crate) async fn footprints(&self) -> Vec<(u32, Footprint)> {
        let mut footprints = Vec::new();
        for proxy in &self.proxies {
            let proxy = proxy.lock().await;
            let mut footprint = proxy.footprint();
            // The periodic queries to the sentinels or the cluster take descriptors for a moment.
            for _ in 0..if self.sentinels.is_some() || self.cluster.is_some() { 5 } else { 0 } {
                tokio::time::sleep(Duration::from_millis(130)).await;
                footprint.descriptors = footprint.descriptors.min(proxy.footprint().descriptors);
            }
            footprints.push((proxy.id(), footprint));
        }
        footprints
    }

    /// Reports a violation for each proxy that has exited unexpectedly or logged a panic.
    pub(crate) async fn check_for_panics(&self, record: &Record) {
        for (number, proxy) in self.proxies.iter().enumerate() {
            check_for_panic(record, number, &*proxy.lock().await);
        }
    }
}

/// Reports a violation if this proxy has exited or logged a panic.
pub(crate) fn check_for_panic(record: &Record, number: usize, proxy: &Proxy) {
    if let Some(status) = proxy.exit_status() {
        record.report_violation(format!("proxy {number} has ended by itself ({status}):\n{}", proxy.log()));
    } else if proxy.log().contains("panicked") {
        record.report_violation(format!("proxy {number} has panicked:\n{}", proxy.log()));
    }
}

/// Returns proxy options with a short maximum ttl, overridden by `settings`. Sets `new_set=wait`,
/// because primaries that look unused may in fact have lost all their data.
fn options<'a>(links: impl IntoIterator<Item = &'a Relay>, settings: &[(String, String)]) -> ProxyOptions {
    // Use one malloc arena and trim it eagerly. Otherwise free memory cached per thread would look like a leak.
    let options = ProxyOptions::new(links.into_iter().map(Relay::address))
        .environment("MALLOC_ARENA_MAX", "1")
        .environment("MALLOC_TRIM_THRESHOLD_", "65536")
        .set_all(&[("max_ttl_ms", max_ttl_ms(settings)), ("shutdown_grace_ms", GRACE)])
        .set("new_set", "wait");
    settings.iter().fold(options, |options, (key, value)| options.set(key, value))
}

fn adopting(options: ProxyOptions, upstream: &Server) -> ProxyOptions {
    options.set("upstream", upstream.address()).set("adopt", "torture:*")
}

fn max_ttl_ms(settings: &[(String, String)]) -> u64 {
    if refills(settings) { LONG_TTL } else { LONGEST_TTL }
}

fn refills(settings: &[(String, String)]) -> bool {
    settings.iter().any(|(key, value)| key == "refill" && value == "on")
}

/// Returns the path of the `redlock-proxy` binary in the same directory as this executable.
pub(crate) fn built_proxy() -> PathBuf {
    let own = std::env::current_exe().expect("this program has a path");
    own.with_file_name("redlock-proxy")
}
