//! Starts and stops proxies: a whole one, or only its lock engine, wired up as the program does it.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::{ClientPresence, Coordinator, QueueLimits, Rules, SessionRules};
use redlock_locks::counters::Counters;
use redlock_locks::entropy::Entropy;
use redlock_locks::limits;
use redlock_locks::lock::{Drift, Permits, Quorum, Ttl};
use redlock_locks::net::{Cluster, Endpoint, SentinelService};
use redlock_locks::primary::MaxTtl;
use redlock_locks::set::{NoticeListeners, Primaries};
use redlock_locks::settings::{EvictionCheck, NewSet, PrimariesConfig, PrimaryAddress, Quarantine, Refill};
use support::Random;
use support::simulated::{Program, Signal};
use tokio::sync::{Notify, SetOnce};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::machine::Machine;
use super::monitors::SLOTS;
use super::network::{FIRST_PORT, floating_ip, ip};
use super::upstreams::Front;
use super::whole_proxy::WholeProxy;
use super::{Due, World, sleep, with};
use crate::canaries::{self, Canary};
use crate::history::note;
use crate::hosts::{FIRST_PROXY, Host, Hosts, MASTERS, MEMBER_NAMES, NONE, SENTINELS};
use crate::oracles::Sight;
use crate::schedule::{Discovery, How, Ms};

/// How long clients wait for a proxy that has failed.
const CLIENT_TIMEOUT: Ms = 1_000;
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// The settings in which proxies may differ. Most are named after their configuration keys.
#[derive(Debug, Clone, Copy, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub(crate) struct Settings {
    /// 0 or 1. Two sets share the servers, each with its own `set_name` and `key_prefix`.
    pub(crate) set: usize,
    /// By how many places its list of primaries is rotated.
    pub(crate) rotation: usize,
    /// By how much `quorum` exceeds the majority.
    pub(crate) extra_votes: usize,
    /// How many of the three sentinels it is configured with.
    pub(crate) sentinels: usize,
    /// Whether it reaches every member by its floating address, however the other proxies find it.
    pub(crate) uses_addresses: bool,
    pub(crate) node_timeout: Ms,
    pub(crate) silence_timeout: Ms,
    pub(crate) connect_timeout: Ms,
    pub(crate) probe_interval: Ms,
    pub(crate) drift_ppm: u32,
    pub(crate) links: usize,
    pub(crate) attempts: u64,
    pub(crate) retry_delay: Ms,
    pub(crate) quarantine: Quarantine,
    pub(crate) refill: Refill,
    pub(crate) refill_wait: Ms,
    pub(crate) new_set: NewSet,
    pub(crate) evictions: EvictionCheck,
    pub(crate) reclaim: bool,
    pub(crate) trust_disk: bool,
    pub(crate) release_on_close: bool,
    pub(crate) max_lifetime: Option<Ms>,
    pub(crate) client_silence: Option<Ms>,
    /// If `Some`, the whole proxy runs, and the settings above must have their defaults.
    pub(crate) front: Option<Front>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            set: 0,
            rotation: 0,
            extra_votes: 0,
            sentinels: SENTINELS.count(),
            node_timeout: limits::NODE_TIMEOUT_MS_DEFAULT,
            silence_timeout: limits::SILENCE_TIMEOUT_MS_DEFAULT,
            connect_timeout: limits::CONNECT_TIMEOUT_MS_DEFAULT,
            probe_interval: limits::PROBE_INTERVAL_MS_DEFAULT,
            drift_ppm: limits::CLOCK_DRIFT_PPM_DEFAULT,
            links: 0,
            attempts: limits::ATTEMPTS_DEFAULT,
            retry_delay: 25,
            quarantine: Quarantine::Auto,
            refill: Refill::Auto,
            refill_wait: limits::REFILL_WAIT_MS_DEFAULT,
            new_set: NewSet::Wait,
            evictions: EvictionCheck::Quarantine,
            reclaim: true,
            uses_addresses: false,
            trust_disk: false,
            release_on_close: false,
            max_lifetime: None,
            client_silence: None,
            front: None,
        }
    }
}

/// One run of a proxy.
pub(crate) struct Process {
    pub(crate) host: Host,
    pub(crate) settings: Settings,
    pub(crate) configured: Hosts,
    pub(crate) started: Ms,
    /// When it was killed, or began to drain.
    pub(crate) stopped: Option<Ms>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) sight: Sight,
    pub(crate) machine: &'static Machine,
    /// When it was frozen or, in a routine world, was the one failure.
    pub(crate) failures: Vec<Range<Ms>>,
    frozen_until: Ms,
    /// Wakes its clients when a failure begins.
    failed: Arc<Notify>,
    /// Whether an engine that runs alone would have opened its port.
    is_ready: bool,
    pub(super) port: u16,
    whole: Option<WholeProxy>,
    pub(super) engine: Option<(Proxy, Arc<Primaries>, JoinSet<()>)>,
}

/// A client's connection to a process.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) process: usize,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) adopted: Arc<AdoptedLocks>,
    /// For requests without `WAIT`. Only a canary makes this another one.
    pub(crate) for_newcomers: Arc<Coordinator>,
    pub(crate) max_ttl: MaxTtl,
    pub(crate) machine: &'static Machine,
    /// The time that the machine's clock had lost when the client connected.
    lost: Ms,
    ended: Arc<SetOnce<()>>,
}

impl Proxy {
    pub(super) fn new(
        process: usize,
        machine: &'static Machine,
        primaries: &Primaries,
        adopted: Arc<AdoptedLocks>,
    ) -> Self {
        let coordinator = Arc::clone(adopted.coordinator());
        Self {
            process,
            for_newcomers: Arc::clone(&coordinator),
            coordinator,
            adopted,
            max_ttl: primaries.max_ttl_limit(),
            machine,
            lost: 0,
            ended: Arc::default(),
        }
    }

    /// Returns `None` if the process ends before `command` does.
    pub(crate) async fn run<T>(&self, command: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
                    biased;
                    () = self.ended.wait() => None,
                    reply = self.machine.run(command) => Some(reply),
        }
    }

    /// Like `run`, for a client that [gives up](Self::times_out). The command then goes on without it.
    pub(crate) async fn call<T, F>(
        &self,
        stays_connected: bool,
        command: impl FnOnce(Self, Arc<ClientPresence>) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let client = Arc::<ClientPresence>::default();
        let command = Box::pin(command(self.clone(), Arc::clone(&client)));
        let proxy = self.clone();
        let mut running = Box::pin(async move { proxy.run(command).await });

        tokio::select! {
                        biased;
                        reply = &mut running => return reply,
                        () = self.times_out() => {}
        }
        if !stays_connected || self.paused_for() > 0 || self.machine.is_clock_stopped() {
            client.leave();
        }
        tokio::spawn(running);
        None
    }

    /// Completes when a client gives up on a request, because the proxy has failed.
    pub(crate) async fn times_out(&self) {
        let failed = with(|world| Arc::clone(&world.processes[self.process].failed));
        loop {
            if !self.is_failing() {
                failed.notified().await;
                // These clients count a validity from the reply, which a clock that stops before then would falsify.
                if self.machine.is_clock_stopped() {
                    return;
                }
            }
            sleep(CLIENT_TIMEOUT).await;
            if self.is_failing() {
                return;
            }
        }
    }

    pub(crate) fn is_failing(&self) -> bool {
        with(|world| world.processes[self.process].has_failed(world.now, world.now))
    }

    /// Whether a client that pings over this connection would close it.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.is_failing() || self.paused_for() > 0
    }

    /// Returns for how long its clock has stood still since this connection was opened.
    pub(crate) fn paused_for(&self) -> Ms {
        self.machine.lost() - self.lost
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.initialized()
    }
}

impl Process {
    pub(crate) fn is_running(&self) -> bool {
        self.engine.is_some()
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.stopped.is_none()
    }

    pub(crate) fn connect(&self) -> Option<Proxy> {
        let (proxy, ..) = self.engine.as_ref().filter(|_| self.is_ready && self.is_serving())?;
        Some(Proxy { lost: self.machine.lost(), ..proxy.clone() })
    }

    pub(crate) fn has_failed(&self, from: Ms, until: Ms) -> bool {
        self.failures.iter().any(|failure| failure.start <= until && from < failure.end)
    }

    fn fail(&mut self, during: Range<Ms>) {
        self.failures.push(during);
        self.failed.notify_waiters();
    }

    pub(crate) fn primaries(&self) -> Option<&Arc<Primaries>> {
        self.engine.as_ref().map(|(_, primaries, _)| primaries)
    }

    pub(super) fn end(&mut self) {
        if let Some((proxy, ..)) = self.engine.take() {
            proxy.ended.set(()).expect("a process ends once");
        }
    }
}

#[derive(Debug)]
struct Seeded(Mutex<Random>);

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        let mut random = self.0.lock().expect("one thread");
        let mut reused = canaries::token_source(bytes.len());
        bytes.fill_with(|| reused.as_mut().unwrap_or(&mut random).byte());
    }
}

/// Leaves out a token's date while a canary reuses tokens, since the date would tell them apart.
#[derive(Debug)]
struct Tokens(Seeded);

impl Entropy for Tokens {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn token_bytes_for(
        &self,
        keys: usize,
        is_session: bool,
        semaphore: Option<Permits>,
        unix_time: Option<Duration>,
    ) -> [u8; limits::TOKEN_RANDOM_BYTES] {
        let is_reused = canaries::token_source(limits::TOKEN_RANDOM_BYTES).is_some();
        self.0.token_bytes_for(keys, is_session, semaphore, unix_time.filter(|_| !is_reused))
    }
}

impl World {
    /// Returns the proxies of a set that accept clients.
    pub(crate) fn proxies(&self, set: usize) -> Vec<Proxy> {
        self.processes.iter().filter(|it| it.settings.set == set).filter_map(Process::connect).collect()
    }

    pub(crate) fn key_prefix(&self, set: usize) -> &'static str {
        if self.truth.sets.len() == 1 { "" } else { ["one:", "two:"][set] }
    }

    pub(super) fn start_proxy(&mut self, host: Host) {
        let (process, settings) = (self.processes.len(), self.setup.proxies[host - FIRST_PROXY]);
        let port = FIRST_PORT + u16::try_from(process).expect("few restarts");
        note(None, || format!("{:?} starts, and uses port {port}", Hosts::one(host)));
        let machine = self.new_machine(host, port);
        let whole = settings.front.map(|front| self.start_whole_proxy(front, machine, port));
        let runs_alone = whole.is_none();
        self.processes.push(Process {
            host,
            settings,
            configured: self.configured,
            started: self.now,
            stopped: None,
            counters: Arc::default(),
            sight: Sight::default(),
            machine,
            failures: Vec::new(),
            frozen_until: 0,
            failed: Arc::default(),
            is_ready: false,
            port,
            whole,
            engine: None,
        });
        if runs_alone {
            self.start_engine(process);
        }
    }

    fn start_engine(&mut self, process: usize) {
        let Process { settings, port, machine, ref counters, .. } = self.processes[process];
        let (config, clock, counters) = (self.config(settings, port), Clock::Simulated(machine), Arc::clone(counters));
        let entropy = self.entropy(port.into());
        let primaries = Arc::new(Primaries::connect(&config, clock, &entropy, &counters));
        let attempts = if self.setup.canary == Some(Canary::TwoAttempts) { 2 } else { settings.attempts };
        let new_coordinator = || {
            let (nodes, rules) = (
                canaries::wrap(self.setup.canary, primaries.nodes()),
                rules(&config, Settings { attempts, ..settings }, entropy.jitter()),
            );
            Coordinator::new(
                canaries::wrap_set(self.setup.canary, primaries.set()),
                nodes,
                rules,
                clock,
                Arc::clone(&entropy),
                Arc::clone(&counters),
            )
        };
        let (coordinator, has_two) = (new_coordinator(), self.setup.canary == Some(Canary::NewcomersPassTheLine));
        let for_newcomers = if has_two { new_coordinator() } else { Arc::clone(&coordinator) };
        let adopted = AdoptedLocks::new(&coordinator);
        let notices = NoticeListeners::start(config.clone(), &primaries, &coordinator);
        let (mut tasks, starting) = (JoinSet::new(), Arc::clone(&primaries));
        tasks.spawn(clock.host(Arc::clone(&coordinator).run_renewals()));
        tasks.spawn(clock.host(Arc::clone(&adopted).watch_for_stalls()));
        let keeper = Arc::clone(&coordinator);
        tasks.spawn(clock.host(async move {
            let settled = async {
                starting.settled().await;
                starting.max_ttl_stored().await;
                notices.settled().await;
            };
            let _ = timeout(config.connect_timeout, settled).await;
            let _ = timeout(config.connect_timeout, starting.settled()).await;
            with(|world| world.processes[process].is_ready = true);
            tokio::join!(Arc::clone(&starting).report_waits(), keeper.keep_long_locks_even(starting));
            // The subscriptions last as long as this task.
            std::future::pending::<()>().await;
        }));
        let proxy = Proxy { for_newcomers, ..Proxy::new(process, machine, &primaries, adopted) };
        self.processes[process].engine = Some((proxy, primaries, tasks));
    }

    pub(super) fn entropy(&self, stream: u64) -> Arc<dyn Entropy> {
        Arc::new(Tokens(Seeded(Random::stream(self.setup.seed, stream).into())))
    }

    /// Its clock is within the allowed drift of the clients' and of all servers'.
    pub(super) fn new_machine(&self, host: Host, port: u16) -> &'static Machine {
        let mut random = Random::stream(self.setup.seed, u64::from(port) << 16);
        let offset = random.between(0, self.setup.clock_offset) * 1_000;
        Machine::new(host, self.origin, offset, random.between(1_000, self.setup.clock_rate.0.max(1_000)))
    }

    /// Notices the whole proxies that have begun to accept clients.
    pub(super) fn note_open_ports(&mut self) {
        for process in self.processes.iter_mut().filter(|it| it.whole.is_some() && !it.is_ready) {
            process.is_ready = self.network.ports.is_accepting(process.address());
        }
    }

    pub(super) fn freeze(&mut self, proxies: Hosts, until: Ms) {
        for number in 0..self.processes.len() {
            let process = &mut self.processes[number];
            if !proxies.has(process.host) || !process.is_serving() {
                continue;
            }

            process.machine.freeze();
            process.frozen_until = process.frozen_until.max(until);
            process.fail(self.now..until);
            self.network.disturb(Hosts::one(process.host), !NONE, until);
            self.plan(until, Due::Thaw(number));
        }
    }

    pub(super) fn thaw(&mut self, number: usize) {
        let process = &mut self.processes[number];
        if process.frozen_until.min(self.healed_at) <= self.now {
            process.machine.thaw();
            process.failures.iter_mut().for_each(|failure| failure.end = failure.end.min(self.healed_at));
        }
    }

    /// The proxies among `hosts` count as failed from now on.
    pub(super) fn begin_failure(&mut self, hosts: Hosts) {
        let failing = self.processes.iter_mut().filter(|it| hosts.has(it.host) && it.is_serving());
        failing.for_each(|process| process.fail(self.now..Ms::MAX));
    }

    pub(super) fn end_failure(&mut self) {
        let failures = self.processes.iter_mut().flat_map(|process| &mut process.failures);
        failures.for_each(|failure| failure.end = failure.end.min(self.now));
    }

    pub(super) fn stop_proxy(&mut self, host: Host, how: How) {
        let process = self.processes.iter().rposition(|it| it.host == host).expect("it is up");
        self.processes[process].stopped = Some(self.now);
        if let Some(whole) = self.processes[process].whole.as_ref().filter(|_| how == How::Clean) {
            return whole.signal(Signal::TERM);
        }

        let (How::Clean, Some((proxy, primaries, _))) = (how, &self.processes[process].engine) else {
            return self.kill(process);
        };
        let (coordinator, primaries) = (Arc::clone(&proxy.coordinator), Arc::clone(primaries));
        tokio::spawn(async move {
            coordinator.close_queues();
            let drained = async {
                while with(|world| world.ledger.open_requests().any(|request| request.process == process)) {
                    sleep(1).await;
                }
                primaries.drained().await;
            };
            let _ = timeout(SHUTDOWN_GRACE, drained).await;
            with(|world| world.kill(process));
        });
    }

    /// Closes the sockets first, so that the engine's destructors can send nothing.
    fn kill(&mut self, process: usize) {
        let Process { machine, ref whole, .. } = self.processes[process];
        if whole.is_some() {
            machine.kill();
        }
        self.close_sockets_of(machine);
        self.processes[process].end();
    }

    fn config(&self, settings: Settings, port: u16) -> PrimariesConfig {
        let mut primaries: Vec<_> = self.configured.iter().map(|member| self.address(member, settings, port)).collect();
        let (total, canary) = (primaries.len(), self.setup.canary);
        primaries.rotate_left(settings.rotation % total);
        let quorum = Quorum::new(total.min(total / 2 + 1 + settings.extra_votes), total).expect("at least a majority");
        let drift = Drift::from_parts_per_million(settings.drift_ppm);
        PrimariesConfig {
            set_name: ["one", "two"][settings.set].to_owned(),
            key_prefix: self.key_prefix(settings.set).into(),
            quorum: if canary == Some(Canary::QuorumOfHalf) { Quorum::unsound(2, 4) } else { quorum },
            drift: if canary == Some(Canary::NoDrift) { Drift::unsound_none() } else { drift },
            quarantine: if canary == Some(Canary::QuarantineOff) { Quarantine::Off } else { settings.quarantine },
            trust_disk: settings.trust_disk && canary != Some(Canary::DiskNotTrusted),
            reclaim: settings.reclaim && canary != Some(Canary::NoGrace),
            max_ttl: Ttl::clamped(self.lowered_max_ttl.unwrap_or(self.max_ttl)),
            is_max_ttl_explicit: self.max_ttl != limits::MAX_TTL_MS_DEFAULT,
            members_memory: Duration::from_millis(self.setup.members_memory),
            node_timeout: Duration::from_millis(settings.node_timeout),
            silence_timeout: Duration::from_millis(settings.silence_timeout),
            connect_timeout: Duration::from_millis(settings.connect_timeout),
            probe_interval: Duration::from_millis(settings.probe_interval),
            links_per_primary: settings.links,
            refill: settings.refill,
            refill_wait: Duration::from_millis(settings.refill_wait),
            new_set: if canary == Some(Canary::NewSetToldByUptime) { NewSet::AtOnce } else { settings.new_set },
            evictions: settings.evictions,
            ..PrimariesConfig::new(primaries).expect("one to five primaries")
        }
    }

    fn address(&self, member: usize, settings: Settings, port: u16) -> PrimaryAddress {
        let at = |host: &dyn std::fmt::Display| format!("{host}:{port}").parse::<Endpoint>().expect("an address");
        let all = |hosts: Hosts, most| hosts.iter().take(most).map(|host| at(&ip(host))).collect();
        let name = MEMBER_NAMES[member].to_owned();
        match if settings.uses_addresses { Discovery::Address } else { self.setup.discovery[member] } {
            Discovery::Address | Discovery::OneShard => {
                PrimaryAddress::Server(Endpoint { name: Some(name), ..at(&floating_ip(member)) })
            }
            Discovery::Name => PrimaryAddress::Server(Endpoint { name: Some(name.clone()), ..at(&name) }),
            Discovery::Sentinel => {
                let (sentinels, address_map) = (all(SENTINELS, settings.sentinels), Vec::new());
                let service = SentinelService {
                    sentinels,
                    name,
                    user: None,
                    password: None,
                    database: 0,
                    address_map,
                    tls: None,
                };
                PrimaryAddress::Service { name: Some(service.name.clone()), service }
            }
            Discovery::Cluster => {
                let cluster = Arc::new(Cluster { seeds: all(MASTERS, usize::MAX), address_map: Vec::new() });
                PrimaryAddress::Slot { cluster, slot: SLOTS[member] }
            }
        }
    }

    /// Returns the name under which the membership record lists a member.
    pub(crate) fn member_name(&self, member: usize) -> String {
        match self.setup.discovery[member] {
            Discovery::Cluster => format!("slot:{}", SLOTS[member]),
            _ => MEMBER_NAMES[member].to_owned(),
        }
    }
}

fn rules(config: &PrimariesConfig, settings: Settings, sender: u64) -> Rules {
    Rules {
        quorum: config.quorum,
        drift: config.drift,
        max_ttl: config.max_ttl,
        attempts: settings.attempts.try_into().expect("a few"),
        retry_delay: Duration::from_millis(settings.retry_delay),
        node_timeout: config.node_timeout,
        fence_retention: Duration::from_hours(7 * 24),
        queues: QueueLimits { waiters: 100_000, waiters_per_key: 10_000 },
        sender,
        sessions: SessionRules {
            max_lifetime: settings.max_lifetime.map(Duration::from_millis),
            client_silence: settings.client_silence.map(Duration::from_millis),
            release_on_close: settings.release_on_close,
            max: 1_000_000,
            max_per_connection: 1_024,
        },
    }
}
