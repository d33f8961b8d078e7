//! The one world in which every schedule runs.
//!
//! The proxies run unchanged, as tasks on a paused tokio clock. Only their sockets, name lookups and
//! randomness are replaced. Everything else is this module's state, which belongs to the thread, as the runtime does.

mod events;
mod harness;
mod machine;
mod monitors;
mod network;
pub(crate) mod operator;
mod overtaking;
mod ports;
mod proxy;
mod routine;
mod serving;
mod sessions;
mod sockets;
mod upstreams;
mod whole_proxy;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use support::Random;
use tokio::runtime::LocalOptions;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::machine::Machine;
use self::monitors::Monitors;
pub(crate) use self::monitors::key_tag;
pub(crate) use self::network::Connection;
use self::network::{Direction, Network};
pub(crate) use self::ports::connect;
pub(crate) use self::proxy::{Process, Proxy, Settings};
use self::serving::Trap;
pub(crate) use self::upstreams::{Front, upstream_address};
use crate::canaries::Memory;
use crate::history;
use crate::hosts::{FIRST_OTHER, HOSTS, Host, Hosts, MASTERS, MEMBERS, NONE, PROXIES, SENTINELS, SERVERS};
use crate::oracles::{self, Ledger, Oracle, Truth, Verdict};
use crate::schedule::{Discovery, Event, Ms, Schedule, Setup};
use crate::server::{Config, Server};

/// How often the servers' background work and the oracles of liveness run.
pub(crate) const TICK: Ms = 50;
/// No workload takes so many steps within a millisecond.
const BUSY_LOOP: u64 = 200_000;
/// Unix time when a world begins, in microseconds.
const EPOCH: u64 = 1_763_765_000_000_000;

pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) now: Ms,
    /// The zero of the schedule's time scale.
    pub(crate) began: Ms,
    pub(crate) healed_at: Ms,
    /// Whether the set has had the time to recover since. The holders of long locks stay until then.
    pub(crate) has_recovered: bool,
    /// Until when nothing happens, during an [`Event::Night`].
    pub(crate) skipped_until: Ms,
    pub(crate) random: Random,
    pub(crate) up: Hosts,
    /// By host. Those of the hosts that are no servers stay unused.
    pub(crate) servers: Vec<Server>,
    /// The folder of each server that a scenario has started, by which a restart finds its disk.
    folders: BTreeMap<Host, PathBuf>,
    /// The server to which the first upstream's address leads.
    pub(crate) upstream: Host,
    pub(crate) conditions: [Condition; HOSTS],
    /// The server to which each member's address, name, service or slot leads.
    pub(crate) masters: [Host; MEMBERS],
    pub(crate) monitors: Monitors,
    pub(crate) network: Network,
    /// Every proxy process that has ever started.
    pub(crate) processes: Vec<Process>,
    /// The primaries and the `max_ttl_ms` that a proxy gets at its start.
    pub(crate) configured: Hosts,
    pub(crate) max_ttl: Ms,
    /// Replaces that value. The oracles still allow for the higher one.
    pub(crate) lowered_max_ttl: Option<Ms>,
    /// A server's time for one command on one lock, in microseconds.
    pub(crate) service_time: u64,
    /// Wakes erratic clients when a request is held up, so that they act meanwhile.
    pub(crate) struck: Arc<Notify>,
    pub(crate) ledger: Ledger,
    pub(crate) truth: Truth,
    pub(crate) verdict: Verdict,
    pub(crate) canary_memory: Memory,
    origin: Instant,
    steps: u64,
    pub(crate) traps: Vec<Trap>,
    /// By time, and then in the order of their scheduling.
    agenda: BTreeMap<(Ms, u64), Due>,
    scheduled: u64,
    agenda_changed: Arc<Notify>,
}

/// What a server's machine imposes on it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Condition {
    pub(crate) disk_full_until: Ms,
    pub(crate) memory_full_until: Ms,
    pub(crate) refuses_writes_until: Ms,
    /// Until then it turns new connections away.
    pub(crate) clients_full_until: Ms,
    /// Until then it accepts connections, and runs nothing.
    pub(crate) frozen_until: Ms,
    /// When it will have run all requests so far, in microseconds.
    pub(crate) idle_at: u64,
}

enum Due {
    Event(Box<Event>),
    Start(Host),
    Thaw(usize),
    Delivery(usize, Direction),
    Writable(usize, Direction),
    /// The timeout of a blocked command.
    Unblock(usize),
    /// Nothing happens until then.
    Skip(Ms),
    Tick,
}

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `change` on this thread's world. It must not poll the engine, which may use the network.
pub(crate) fn with<R>(change: impl FnOnce(&mut World) -> R) -> R {
    try_with(change).expect("a world is running")
}

fn try_with<R>(change: impl FnOnce(&mut World) -> R) -> Option<R> {
    WORLD.with_borrow_mut(|world| {
        let world = world.as_mut()?;
        let before = std::mem::replace(&mut world.now, millis(world.origin.elapsed()));
        // The clock advances only when all tasks are idle.
        world.steps = if world.now == before { world.steps % BUSY_LOOP + 1 } else { 0 };
        assert!(world.steps < BUSY_LOOP, "a task spins");
        Some(change(world))
    })
}

pub(crate) fn now() -> Ms {
    with(|world| world.now)
}

pub(crate) async fn sleep(duration: Ms) {
    if duration > 0 {
        tokio::time::sleep(Duration::from_millis(duration)).await;
    }
}

pub(crate) fn millis(duration: Duration) -> Ms {
    duration.as_millis().try_into().expect("a schedule is far shorter")
}

/// Runs `schedule`, heals the world, and returns it with the verdict of all oracles.
pub(crate) fn run(schedule: &Schedule) -> World {
    let mut world = host(schedule.setup.clone(), play(schedule));
    world.compare_with_one_redis(schedule);
    world
}

/// Runs `plot` in a new world, and returns that world.
pub(crate) fn host(setup: Setup, plot: impl Future<Output = ()>) -> World {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime =
        runtime.enable_time().start_paused(true).build_local(LocalOptions::default()).expect("it needs no I/O");
    let _installed = harness::install();
    notice_panics();
    crate::history::capture_logs();
    runtime.block_on(async {
        WORLD.set(Some(World::new(setup)));
        tokio::select! {
            biased;
            () = follow_agenda() => {}
            () = plot => {}
        }
        let mut world = WORLD.take().expect("it was set");
        if HAS_PANICKED.take() {
            world.judge(Oracle::Recovery, None, None, "a task has panicked");
        }
        world.processes.iter_mut().for_each(Process::end);
        world
    })
}

/// Both tokio and the engine catch the panics of their tasks.
fn notice_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            print(panic);
        }));
    });
    HAS_PANICKED.set(false);
}

async fn play(schedule: &Schedule) {
    with(|world| (PROXIES & !world.setup.late).iter().for_each(|proxy| world.start(proxy)));
    let has_begun = operator::begin_sets().await;
    history::begin();
    with(|world| world.began = world.now);
    if !has_begun {
        return with(|world| world.judge(Oracle::Recovery, None, None, "a new set does not begin"));
    }
    with(|world| world.plan_events(schedule));
    for (at, event) in &schedule.events {
        if let Event::Alone(trigger, failure) = event {
            sleep(with(|world| (world.began + at).saturating_sub(world.now))).await;
            routine::play(*trigger, failure).await;
        }
    }
    sleep(with(|world| (world.began + schedule.length).saturating_sub(world.now))).await;
    with(World::heal);
    oracles::conclude().await;
}

async fn follow_agenda() {
    let (origin, changed) = with(|world| (world.origin, Arc::clone(&world.agenda_changed)));
    loop {
        let next = with(World::catch_up);
        let _ = timeout_at(origin + Duration::from_millis(next), changed.notified()).await;
    }
}

impl World {
    /// Starts the servers and the sentinels, but no proxy.
    pub(crate) fn new(setup: Setup) -> Self {
        let mut random = Random::stream(setup.seed, 1);
        let mut world = Self {
            now: 0,
            began: Ms::MAX,
            healed_at: Ms::MAX,
            has_recovered: false,
            skipped_until: 0,
            up: NONE,
            servers: (0..HOSTS).map(|host| server(&setup, host, &mut random)).collect(),
            folders: BTreeMap::new(),
            upstream: FIRST_OTHER,
            conditions: [Condition::default(); HOSTS],
            masters: std::array::from_fn(|member| member),
            monitors: Monitors::new(),
            network: Network::new(&setup, &mut random),
            processes: Vec::new(),
            configured: Hosts::range(0..setup.members),
            max_ttl: setup.max_ttl,
            lowered_max_ttl: None,
            service_time: 0,
            struck: Arc::default(),
            ledger: Ledger::default(),
            truth: Truth::new(&setup),
            verdict: Verdict::default(),
            canary_memory: Memory::default(),
            origin: Instant::now(),
            steps: 0,
            traps: Vec::new(),
            agenda: BTreeMap::from([((0, 0), Due::Tick)]),
            scheduled: 0,
            agenda_changed: Arc::default(),
            random,
            setup,
        };
        let replicas = world.monitored().standbys();
        (MASTERS | SENTINELS | replicas).iter().for_each(|host| world.start(host));
        replicas.iter().for_each(|replica| world.demote(replica));
        world.start_upstreams();
        world
    }

    /// Returns a server with its clock and its conditions brought up to date.
    pub(crate) fn server(&mut self, host: Host) -> &mut Server {
        let (server, condition) = (&mut self.servers[host], self.conditions[host]);
        server.set_time(condition.idle_at.max(self.now * 1_000));
        server.is_disk_full = self.now < condition.disk_full_until;
        server
    }

    /// Plans the events of `schedule`, whose time scale begins now.
    pub(crate) fn plan_events(&mut self, schedule: &Schedule) {
        for (at, event) in schedule.events.iter().filter(|(at, _)| *at < schedule.length) {
            self.plan(self.now + at, Due::Event(Box::new(event.clone())));
        }
    }

    fn plan(&mut self, at: Ms, due: Due) {
        if self.agenda.first_key_value().is_some_and(|((first, _), _)| at < *first) {
            self.agenda_changed.notify_one();
        }
        self.scheduled += 1;
        self.agenda.insert((at, self.scheduled), due);
    }

    /// Does all that is due, and returns when the next thing is.
    fn catch_up(&mut self) -> Ms {
        loop {
            let first = self.agenda.first_entry().expect("a tick is always planned");
            if first.key().0 > self.now {
                return first.key().0;
            }
            match first.remove() {
                Due::Event(event) => self.apply(*event),
                Due::Start(host) if self.now < self.skipped_until => self.plan(self.skipped_until, Due::Start(host)),
                Due::Start(host) => self.start(host),
                Due::Thaw(process) => self.thaw(process),
                Due::Delivery(connection, direction) => self.deliver(connection, direction),
                Due::Writable(connection, direction) => self.network.connections[connection].end(direction).wake(),
                Due::Unblock(connection) => self.try_unblocking(connection),
                Due::Skip(until) => {
                    self.skipped_until = until.next_multiple_of(TICK);
                    // Some may have started since the night began.
                    self.freeze(PROXIES, self.skipped_until + TICK);
                }
                Due::Tick => {
                    self.plan(self.skipped_until.max(self.now + TICK), Due::Tick);
                    self.monitor();
                    self.replicate_upstream();
                    self.note_open_ports();
                    self.save_periodically();
                    self.watch();
                }
            }
        }
    }
}

fn server(setup: &Setup, host: Host, random: &mut Random) -> Server {
    if !SERVERS.has(host) {
        return Server::plain(setup.products[0], EPOCH);
    }

    let (mut server, member) = (Server::default(), host % MEMBERS);
    (server.product, server.canary, server.hides_limits) = (setup.products[member], setup.canary, setup.hides_limits);
    server.is_recent = setup.seed.is_multiple_of(2);
    server.file = Config::new(server.product, setup.disks[member], setup.eviction);
    server.is_clustered = matches!(setup.discovery[member], Discovery::Cluster | Discovery::OneShard);
    server.clock_offset = EPOCH + random.between(0, setup.clock_offset * 1_000);
    server.clock_rate = random.between(setup.clock_rate.0, setup.clock_rate.1);
    server
}
