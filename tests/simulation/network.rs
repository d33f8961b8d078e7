//! The simulated network between proxies and model primaries. Connections preserve byte order and guarantee nothing
//! else.
//!
//! This is a discrete-event simulation: [`drive`] runs a time-ordered event queue on tokio's paused clock. Every
//! message has a small delay, and occasionally a large one. During a network fault, one direction of a connection may
//! stop at any message and deliver the rest much later, even after the connection has been dropped. A stalled primary
//! runs its backlog when it wakes, in order within each connection and in random order across connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redlock_locks::clock::Clock;
use redlock_locks::counters::Counters;
use redlock_locks::lock::NodeId;
use redlock_locks::primary::Primaries;
use redlock_locks::primary::members::Marks;
use support::Random;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::adversary::scheduler::Scheduler;
use super::checker::Checker;
use super::driver::Link;
use super::fences::Fences;
use super::invariants::Issued;
use super::memory_loss::MemoryLoss;
use super::node::lock;
use super::notices::Notices;
use super::order::Order;
use super::plan::Plan;
use super::primary::{Micros, Primary, Seen};
use super::proxy::Proxy;
use super::quarantine::Trackers;
use super::sessions::SessionStates;

/// A message to a server.
#[derive(Debug)]
pub(super) enum Request {
    /// The request that starts the handshake, which is the first message on a connection to a primary.
    Hello,
    /// A `CLIENT KILL` of the connection with this ID. A proxy sends it during a handshake to end its earlier
    /// connections.
    Kill(i64),
    /// A chunk of the RESP bytes that the proxy's production code has written.
    Bytes(Bytes),
}

/// A message from a server.
#[derive(Debug)]
pub(super) enum Reply {
    Handshake {
        /// In the reply to a `CLIENT KILL`: the ID of the targeted connection, and the number of connections killed.
        killed: Option<(i64, i64)>,
        seen: Box<Seen>,
    },
    Bytes(Bytes),
}

#[derive(Debug)]
pub(super) enum Event {
    Arrive {
        connection: usize,
        request: Request,
    },
    Reply {
        connection: usize,
        reply: Reply,
    },
    /// The server `primary`, which was temporarily a replica of `master`, becomes a primary again.
    Promote {
        primary: usize,
        master: usize,
    },
    Flush {
        link: usize,
    },
    Timer {
        link: usize,
    },
    /// A new connection beside a suspended one may have been answered.
    Ping {
        link: usize,
    },
    HandshakeTimeout {
        link: usize,
    },
    Open {
        link: usize,
    },
    /// A partition between a proxy and a primary begins or ends.
    Partition {
        link: usize,
        is_cut: bool,
    },
    Wake {
        primary: usize,
    },
    /// A pub/sub message, such as the news that a lock was released, arrives at a subscribed proxy.
    Notice {
        link: usize,
        notice: Bytes,
    },
    /// A proxy detects that its subscription has broken.
    SubscriptionLost {
        link: usize,
    },
    Subscribe {
        link: usize,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Direction {
    ToPrimary,
    ToProxy,
}

/// A simulated connection from a proxy to a server. It is kept after it closes, because its messages may still arrive.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: usize,
    /// The index of the server at the other end.
    pub(super) server: usize,
    /// The server's input buffer for this connection, which holds the start of a command that has not fully arrived.
    pub(super) input: BytesMut,
    /// Used only by deliberate bugs: a stale copy of the proxies' bookkeeping keys (for data loss and membership),
    /// which the server returns on this connection instead of the current values.
    pub(super) cached_marks: Option<Marks>,
    /// Whether the proxy has dropped the connection and ignores its replies. Requests already sent may still arrive.
    pub(super) is_abandoned: bool,
    /// Whether the connection has broken, so that its in-flight requests are lost.
    pub(super) severed: bool,
    /// When a `CLIENT KILL` of this connection takes effect; `None` if it has not been killed.
    pub(super) killed_at: Option<Micros>,
    /// The arrival time of the last message, as `[to the server, to the proxy]`. Later messages cannot arrive before
    /// it.
    pub(super) last: [Micros; 2],
    /// The time until which the connection delivers nothing, as `[to the server, to the proxy]`.
    pub(super) stopped_until: [Micros; 2],
}

/// The faults that currently affect a primary.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) stalled_until: Micros,
    pub(super) unreachable_until: Micros,
    /// Until this time the primary is nearly out of memory and rejects some writes.
    pub(super) full_until: Micros,
    /// When the primary will have finished running the commands that it has received.
    pub(super) busy_until: Micros,
    pub(super) backlog: Vec<(usize, Request)>,
}

/// Counts of faults and their effects, which show whether a run exercised the failure paths.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Incidents {
    pub(super) links_lost: u64,
    pub(super) kills: u64,
    /// Number of requests that a server discarded because their connection had been ended by `CLIENT KILL`.
    pub(super) discarded_requests: u64,
    /// Number of requests that a server ran although the proxy had already dropped their connection.
    pub(super) late_requests: u64,
    pub(super) timed_out: u64,
    pub(super) unsent: u64,
    pub(super) notices_lost: u64,
    /// Number of times that a primary lost data.
    pub(super) losses: u64,
    pub(super) steps: u64,
}

impl Incidents {
    /// Adds to these fault statistics the number of one proxy's requests to `primaries` that timed out or were never
    /// sent.
    pub(super) fn count_votes(&mut self, primaries: &Primaries) {
        for primary in primaries.snapshot() {
            self.timed_out += primary.unknown;
            self.unsent += primary.unsent;
        }
    }
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) plan: Plan,
    pub(super) now: Micros,
    /// The instant at which the simulation started. Simulated times are microseconds since then.
    pub(super) began: Instant,
    pub(super) world: Weak<World>,
    pub(super) counters: Arc<Counters>,
    pub(super) proxies: Vec<Proxy>,
    pub(super) primaries: Vec<Primary>,
    pub(super) links: Vec<Link>,
    pub(super) connections: Vec<Connection>,
    pub(super) checker: Checker,
    pub(super) checks_invariants: bool,
    /// Whether the servers are configured to take snapshots while they run.
    pub(super) has_periodic_snapshots: bool,
    /// The last fencing token of each lock, where the invariants follow it.
    pub(super) issued: Vec<Option<Issued>>,
    pub(super) scheduler: Option<Scheduler>,
    pub(super) fences: Arc<Mutex<Fences>>,
    pub(super) trackers: Trackers,
    pub(super) sessions: SessionStates,
    pub(super) order: Order,
    pub(super) notices: Notices,
    pub(super) incidents: Incidents,
    pub(super) memory_loss: Option<MemoryLoss>,
    /// No request to a primary times out before this time.
    pub(super) timeouts_from: Micros,
    pub(super) random: Random,
    /// The indexes of the proxies that have crashed and have not been restarted yet.
    pub(super) ended: Vec<usize>,
    pub(super) crashed_at: Option<Micros>,
    /// Whether faults are currently being injected.
    pub(super) has_faults: bool,
    /// Number of commands whose futures have not completed.
    pub(super) in_flight: usize,
    pub(super) health: Vec<Health>,
    /// For each proxy-to-primary connection, when its current network fault ends.
    pub(super) faulty_until: Vec<Micros>,
    /// For each proxy-to-primary link that was slowed down, `(when the slowdown ends, extra delay per message)`.
    pub(super) slow: Vec<Option<(Micros, Micros)>>,
    /// The base one-way delay of each proxy-to-primary connection, in microseconds.
    pub(super) distance: Vec<u64>,
    pub(super) longest_distance: Micros,
    events: BTreeMap<(Micros, u64), Event>,
    scheduled: u64,
    /// When the simulation's event loop will next run, unless it is woken earlier.
    next_poll: Micros,
}

impl State {
    fn new(plan: &Plan, primaries: Vec<Primary>, counters: &Arc<Counters>, world: Weak<World>) -> Self {
        let mut random = Random::stream(plan.seed, 4);
        Self {
            plan: *plan,
            now: 0,
            began: Instant::now(),
            world,
            counters: Arc::clone(counters),
            proxies: Vec::new(),
            health: primaries.iter().map(|_| Health::default()).collect(),
            faulty_until: Vec::new(),
            slow: Vec::new(),
            distance: Vec::new(),
            longest_distance: random.pick(&[300, 1_000, 3_000]),
            primaries,
            order: Order::default(),
            notices: Notices::default(),
            links: Vec::new(),
            connections: Vec::new(),
            checker: Checker::new(plan.all_keys()),
            checks_invariants: false,
            has_periodic_snapshots: false,
            issued: vec![None; plan.all_keys()],
            scheduler: None,
            fences: Arc::new(Mutex::new(Fences::new(plan))),
            trackers: Trackers::default(),
            sessions: SessionStates::default(),
            incidents: Incidents::default(),
            memory_loss: plan.memory_loss,
            timeouts_from: 0,
            random,
            ended: Vec::new(),
            crashed_at: None,
            has_faults: false,
            in_flight: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            next_poll: Micros::MAX,
        }
    }

    pub(super) fn schedule(&mut self, at: Micros, event: Event) {
        self.scheduled += 1;
        self.events.insert((at.max(self.now), self.scheduled), event);
    }

    pub(super) fn fences(&self) -> MutexGuard<'_, Fences> {
        lock(&self.fences)
    }

    /// Postpones all timeouts to `until`, as if the proxies were paused whenever one is due.
    pub(super) fn postpone_time_outs(&mut self, until: Micros) {
        self.timeouts_from = until;
    }

    /// Opens a new connection for a link. Returns `None` if the primary is unreachable.
    pub(super) fn connect(&mut self, link: usize) -> Option<usize> {
        let server = self.links[link].primary;
        if self.health[server].unreachable_until > self.now {
            return None;
        }
        self.connections.push(Connection {
            link,
            server,
            input: BytesMut::new(),
            cached_marks: None,
            is_abandoned: false,
            severed: false,
            killed_at: None,
            last: [0; 2],
            stopped_until: [0; 2],
        });
        Some(self.connections.len() - 1)
    }

    pub(super) fn send(&mut self, connection: usize, request: Request) {
        let at = self.arrival(connection, Direction::ToPrimary);
        self.schedule(at, Event::Arrive { connection, request });
    }

    /// Sends a batch, often in two segments that split it at a random byte.
    pub(super) fn send_batch(&mut self, connection: usize, mut batch: Bytes) {
        let splits = if self.plan.pace.late_messages > 0 { 80 } else { 20 };
        if self.random.percent(splits) {
            let first = batch.split_to(self.random.below(batch.len()));
            self.send(connection, Request::Bytes(first));
        }
        self.send(connection, Request::Bytes(batch));
    }

    /// Returns the index of the simulated server that the node ID refers to.
    pub(super) fn primary_of(&self, node: NodeId) -> usize {
        self.links[node.index()].primary
    }

    /// Returns whether the network is idle: every link is up and unblocked, and no work is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        // Probes continue forever, so only their delay counts.
        let travels = |event: &Event| match event {
            Event::Arrive { connection, .. } => self.connections[*connection].is_abandoned,
            Event::Open { .. } | Event::Wake { .. } | Event::Promote { .. } => true,
            _ => false,
        };
        let flows = |link: &Link| {
            link.up().map(|connection| &self.connections[connection]).is_some_and(|connection| {
                let is_open =
                    connection.stopped_until.iter().chain([&link.blocked_until]).all(|until| *until <= self.now);
                is_open && !connection.severed && connection.last.iter().all(|last| *last <= self.now + 6_000)
            })
        };
        let is_prompt = |proxy: &Proxy| proxy.primaries.nodes().iter().all(|node| node.silent_for().as_millis() < 30);
        self.links.iter().all(|link| link.production.is_drained() && flows(link))
            && self.proxies.iter().all(is_prompt)
            && !self.events.values().any(travels)
    }

    /// Runs all events that are due.
    fn run_due(&mut self) {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                Event::Arrive { connection, request } => self.arrive(connection, request),
                Event::Reply { connection, reply } => self.on_reply(connection, reply),
                Event::Promote { primary, master } => self.promote(primary, master),
                Event::Flush { link } => self.flush(link),
                Event::Ping { link } => self.on_ping(link),
                Event::Timer { link } => self.on_timer(link),
                Event::HandshakeTimeout { link } => self.on_handshake_timeout(link),
                Event::Open { link } => self.open(link),
                Event::Partition { link, is_cut } => self.set_cut(link, is_cut),
                Event::Wake { primary } => self.wake(primary),
                Event::Notice { link, notice } => self.deliver_notice(link, &notice),
                Event::SubscriptionLost { link } => self.notices.unsubscribe(link),
                Event::Subscribe { link } => self.notices.subscribe(link),
            }
        }
    }
}

/// The simulation's state and clock, shared by the simulated proxies, the clients and the event loop.
#[derive(Debug)]
pub(super) struct World {
    state: Mutex<State>,
    clock: Clock,
    wake: Notify,
}

impl World {
    /// Creates a simulated network with these primaries and no proxies yet.
    pub(super) fn new(plan: &Plan, primaries: Vec<Primary>, counters: &Arc<Counters>) -> Arc<Self> {
        Arc::new_cyclic(|world| {
            let state = State::new(plan, primaries, counters, world.clone());
            Self { clock: Clock::Runtime(state.began), state: Mutex::new(state), wake: Notify::new() }
        })
    }

    pub(super) fn now(&self) -> Micros {
        self.clock.now().as_micros()
    }

    pub(super) fn clock(&self) -> Clock {
        self.clock
    }

    /// Runs `change` on the simulation state at the current time, and wakes the event loop if `change` scheduled an
    /// event before the loop's next wake-up.
    pub(super) fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = lock(&self.state);
        state.now = self.now();
        let result = change(&mut state);
        if state.events.first_key_value().is_some_and(|(key, _)| key.0 < state.next_poll) {
            state.next_poll = 0;
            self.wake.notify_one();
        }
        result
    }

    /// Returns whether a violation has been found, which ends the run.
    pub(super) fn is_over(&self) -> bool {
        self.with(|state| state.checker.violation.is_some())
    }
}

/// Runs events at their due times, with microsecond precision. Tokio's timers have millisecond resolution, so the clock
/// is advanced manually for the last stretch before an event.
pub(super) async fn drive(world: Arc<World>) {
    loop {
        let next = world.with(|state| {
            state.run_due();
            let next = state.events.first_key_value().map_or(Micros::MAX, |(key, _)| key.0);
            state.next_poll = next;
            next
        });
        // Let woken tasks run before time advances.
        tokio::task::yield_now().await;
        let wait_us = next.saturating_sub(world.now());
        if next == Micros::MAX {
            world.wake.notified().await;
        } else if wait_us >= 2_000 {
            let most = Duration::from_millis(wait_us / 1_000 - 1);
            let _ = tokio::time::timeout(most, world.wake.notified()).await;
        } else if wait_us > 0 {
            tokio::time::advance(Duration::from_micros(wait_us)).await;
        }
    }
}
