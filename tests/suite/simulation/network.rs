//! The simulated network between proxies and model primaries. Connections preserve byte order and guarantee nothing
//! else.
//!
//! This is a discrete-event simulation: [`drive`] runs a time-ordered event queue on tokio's paused clock. Every
//! message has a small delay, and occasionally a large one. During a network fault, one direction of a connection may
//! stop at any message and deliver the rest much later, even after the connection has been dropped. A stalled primary
//! runs its backlog when it wakes, in order within each connection and in random order across connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use redlock_proxy::clock::Clock;
use redlock_proxy::lock::NodeId;
use redlock_proxy::primary::members::Marks;
use tokio::sync::Notify;

use super::canaries::Canary;
use super::checker::Checker;
use super::fences::Fences;
use super::link::Link;
use super::memory_loss::MemoryLoss;
use super::notices::Notices;
use super::order::Order;
use super::plan::Plan;
use super::primary::{Answer, Micros, Primary, Seen, Work};
use super::quarantine::Trackers;
use super::sessions::Books;
use crate::common::Random;

/// A message to a primary.
#[derive(Debug, Clone)]
pub(super) enum Request {
    /// The handshake, which is the first message on a connection.
    Hello,
    /// Kill the connection with this ID.
    Kill(i64),
    Work(Work),
    /// Only read the marker and the clock, as every request does at its end.
    Probe,
    /// Compare-and-set the marker from `found` to `written`.
    Mark {
        found: Box<Marks>,
        written: Box<Marks>,
    },
}

#[derive(Debug)]
pub(super) enum Event {
    Arrive {
        connection: usize,
        request: Request,
    },
    Answer {
        connection: usize,
        answer: Answer,
        /// The marker and the clock, read directly after the request ran.
        seen: Seen,
    },
    /// A link's periodic probe is due.
    Probe {
        link: usize,
        connection: usize,
    },
    /// The link should check for a pending marker task.
    MarkerTask {
        link: usize,
    },
    /// A replica becomes a primary again.
    Promote {
        primary: usize,
        master: usize,
    },
    Flush {
        link: usize,
    },
    TimeOut {
        link: usize,
        item: u64,
    },
    Silence {
        link: usize,
        connection: usize,
    },
    Open {
        link: usize,
    },
    Wake {
        primary: usize,
    },
    /// A pub/sub notice arrives at a subscribed proxy.
    Notice {
        link: usize,
        notice: Bytes,
    },
    /// A proxy detects that its subscription has broken.
    Deaf {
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

/// One connection. It is kept after it closes, because its messages may still arrive.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: usize,
    /// The proxy has dropped the connection and ignores its replies. Requests already sent may still arrive.
    pub(super) given_up: bool,
    /// The connection broke and its in-flight requests are lost.
    pub(super) severed: bool,
    /// When a kill by the primary takes effect.
    pub(super) killed_at: Option<Micros>,
    /// Arrival time of the last message in each direction. Later messages cannot arrive before it.
    pub(super) last: [Micros; 2],
    /// For each direction, the time until which delivery is blocked.
    pub(super) stopped_until: [Micros; 2],
}

/// The faults that currently affect a primary.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) stalled_until: Micros,
    pub(super) unreachable_until: Micros,
    /// Until this time the primary is nearly out of memory and rejects some writes.
    pub(super) full_until: Micros,
    pub(super) backlog: Vec<(usize, Request)>,
}

/// Counts of faults and their effects, which show whether a run exercised the failure paths.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Incidents {
    pub(super) links_lost: u64,
    pub(super) kills: u64,
    /// Requests that were discarded because their connection had been killed.
    pub(super) bytes_of_the_killed: u64,
    /// Requests that ran although the proxy had dropped their connection.
    pub(super) late_requests: u64,
    pub(super) timed_out: u64,
    pub(super) unsent: u64,
    pub(super) notices_lost: u64,
    /// Number of data losses. `steps` is the number of clock steps.
    pub(super) losses: u64,
    pub(super) steps: u64,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) now: Micros,
    pub(super) primaries: Vec<Primary>,
    pub(super) links: Vec<Link>,
    pub(super) connections: Vec<Connection>,
    pub(super) checker: Checker,
    pub(super) fences: Fences,
    pub(super) trackers: Trackers,
    pub(super) sessions: Books,
    pub(super) order: Order,
    pub(super) notices: Notices,
    pub(super) incidents: Incidents,
    pub(super) canary: Option<Canary>,
    pub(super) memory_loss: Option<MemoryLoss>,
    /// Interval between a link's probes.
    pub(super) probe_interval: Micros,
    pub(super) silence_timeout: Micros,
    /// Percentage of messages that get a small extra delay.
    pub(super) late_messages: u64,
    /// Maximum lag of a proxy's reading of a primary's clock.
    pub(super) clock_error: Micros,
    pub(super) random: Random,
    /// Crashed proxies that have not been restarted yet. `ended_at` is the time of the last crash.
    pub(super) ended: Vec<usize>,
    pub(super) ended_at: Option<Micros>,
    /// Whether faults are currently being injected.
    pub(super) has_faults: bool,
    /// Number of commands whose futures have not completed.
    pub(super) under_way: usize,
    pub(super) health: Vec<Health>,
    /// For each link, when its current network fault ends.
    pub(super) foul_until: Vec<Micros>,
    /// For each link, the end time and the extra delay of its current slowdown.
    pub(super) slow: Vec<Option<(Micros, Micros)>>,
    /// The base one-way delay of each link, in microseconds.
    pub(super) distance: Vec<u64>,
    events: BTreeMap<(Micros, u64), Event>,
    scheduled: u64,
    /// When the driver will next run unless it is woken.
    next_look: Micros,
}

impl State {
    pub(super) fn new(plan: &Plan, primaries: Vec<Primary>, mut random: Random) -> Self {
        let links = plan.links();
        let far = random.pick(&[300, 1_000, 3_000]);
        let distance = links.iter().map(|_| random.between(100, far)).collect();
        Self {
            now: 0,
            health: primaries.iter().map(|_| Health::default()).collect(),
            foul_until: vec![0; links.len()],
            slow: vec![None; links.len()],
            distance,
            primaries,
            order: Order::default(),
            notices: Notices::new(links.len()),
            links,
            connections: Vec::new(),
            checker: Checker::new(plan.all_keys()),
            fences: Fences::new(plan),
            trackers: Trackers::new(plan),
            sessions: Books::default(),
            incidents: Incidents::default(),
            canary: plan.canary,
            memory_loss: plan.memory_loss,
            probe_interval: plan.probe_interval,
            silence_timeout: plan.silence_timeout,
            late_messages: plan.pace.late_messages,
            clock_error: plan.clock_error,
            random,
            ended: Vec::new(),
            ended_at: None,
            has_faults: false,
            under_way: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            next_look: Micros::MAX,
        }
    }

    pub(super) fn schedule(&mut self, at: Micros, event: Event) {
        self.scheduled += 1;
        self.events.insert((at.max(self.now), self.scheduled), event);
    }

    /// Moves all pending request timeouts to `until`, as if the proxy were paused.
    pub(super) fn postpone_time_outs(&mut self, until: Micros) {
        for ((at, number), event) in std::mem::take(&mut self.events) {
            self.events.insert((if matches!(event, Event::TimeOut { .. }) { until } else { at }, number), event);
        }
    }

    /// Opens a new connection for a link. Returns `None` if the primary is unreachable.
    pub(super) fn connect(&mut self, link: usize) -> Option<usize> {
        if self.health[self.links[link].primary].unreachable_until > self.now {
            return None;
        }
        self.connections.push(Connection {
            link,
            given_up: false,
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

    /// Returns the index of the model primary for a node.
    pub(super) fn primary_of(&self, node: NodeId) -> usize {
        self.links[node.index()].primary
    }

    /// Returns whether the network is idle: every link is up and unblocked, and no work is queued or in flight.
    pub(super) fn is_at_rest(&self) -> bool {
        let travels = |event: &Event| match event {
            // Probes and marker writes continue forever, so they do not count.
            Event::Arrive { request: Request::Probe | Request::Mark { .. }, .. }
            | Event::Answer { answer: Answer::Probed, .. } => false,
            Event::Arrive { .. }
            | Event::Answer { .. }
            | Event::Open { .. }
            | Event::Wake { .. }
            | Event::Promote { .. } => true,
            _ => false,
        };
        let flows = |link: &Link| {
            let connection = link.connection().map(|connection| &self.connections[connection]);
            connection.is_some_and(|connection| connection.stopped_until.iter().all(|until| *until <= self.now))
        };
        self.links.iter().all(|link| link.is_at_rest() && flows(link)) && !self.events.values().any(travels)
    }

    /// Runs all events that are due.
    fn run_due(&mut self) {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                Event::Arrive { connection, request } => self.arrive(connection, request),
                Event::Answer { connection, answer, seen } => self.answered(connection, answer, &seen),
                Event::Probe { link, connection } => self.probe(link, connection),
                Event::MarkerTask { link } => self.run_marker_task(link),
                Event::Promote { primary, master } => self.promote(primary, master),
                Event::Flush { link } => self.flush(link),
                Event::TimeOut { link, item } => self.timed_out(link, item),
                Event::Silence { link, connection } => self.listen(link, connection),
                Event::Open { link } => self.open(link),
                Event::Wake { primary } => self.wake(primary),
                Event::Notice { link, notice } => self.hear(link, &notice),
                Event::Deaf { link } => self.notices.listens_to(link, false),
                Event::Subscribe { link } => self.notices.listens_to(link, true),
            }
        }
    }
}

/// The simulation state, shared by the links, the clients and the driver.
#[derive(Debug)]
pub(super) struct World {
    state: Mutex<State>,
    clock: Clock,
    wake: Notify,
}

impl World {
    pub(super) fn new(state: State, clock: Clock) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(state), clock, wake: Notify::new() })
    }

    pub(super) fn now(&self) -> Micros {
        self.clock.now().as_micros()
    }

    pub(super) fn clock(&self) -> Clock {
        self.clock
    }

    /// Runs `change` on the state at the current time, and wakes the driver if it scheduled an earlier event.
    pub(super) fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now = self.now();
        let result = change(&mut state);
        if state.events.first_key_value().is_some_and(|(key, _)| key.0 < state.next_look) {
            state.next_look = 0;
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
            state.next_look = next;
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
