//! A model of *shadows*: an adopted lock also occupies its key on the
//! upstream, which then excludes whoever still locks there.
//!
//! # The design
//!
//! 1. A command first runs the *guard* on the upstream. If the key exists and is no shadow, the lock lives there.
//! 2. Otherwise a take or a renewal adds an *entry* to the shadow, which lasts `max_ttl_ms`, and runs on the primaries.
//! 3. Afterwards the entry becomes the grant's, or is dropped. A release drops its grant's entry.
//! 4. A proxy that cannot reach the upstream goes on without a shadow, but not on a member that has the pattern's
//!    *mark*, which says that the pattern may have locks on the upstream.
//! 5. Before a lock begins or goes on on the upstream, one script on each member sets the mark and reads the record.
//! 6. A pattern is relayed until its *switch*, which follows a *roll call* of the proxies, and sets the mark unless the
//!    upstream is known to have no lock.
//!
//! # What the search has shown
//!
//! Each deviation in [`ShadowRules`] allows a second holder. In particular:
//!
//! - A lock may go on on the upstream once a quorum has set the mark *and has no record*. A quorum's replies are not
//!   enough, and a record on the remaining members need not refuse it.
//! - A refill must copy the marks, since it ends the quarantine that would outlast them.
//! - A proxy stops relaying when it answers the roll call, not when it learns of the switch. It relays again only if the
//!   primaries show that the roll call was withdrawn. One that a roll call may have missed, as after a freeze, waits too.
//! - A pattern is adopted in one database. Beside a proxy without shadows, which adopts it in all, the other databases' locks
//!   must stay on the primaries too.
//!
//! # What is left out
//!
//! - Ballots and tombstones: a release ends its grant on all members in one step, as [`crate::release`] justifies.
//! - A direct client together with a failure of the upstream or its link, which can give two holders.
//! - Transactions, hash locks and clock drift. A refill and the switch's marks are one step each.

mod commands;
mod state;

use stateright::{Model, Property};

pub use self::state::Situation;
use self::state::{Command, Phase, Stage};

/// Safety property: at most one client of each database relies on the lock.
pub const ONE_HOLDER: &str = "one holder in each database";
/// Reachability property: a client holds the lock on the primaries.
pub const ADOPTED: &str = "the lock is held on the primaries";

/// Every lock's ttl in ticks, and also `max_ttl_ms`, which leaves marks and entries no time to spare.
const TTL: u8 = 2;

/// The design, or one deviation from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShadowRules {
    /// No deviation.
    Design,
    /// The guard only reads the key.
    NoEntry,
    /// A release deletes the whole shadow.
    ReleaseDeletesShadow,
    /// The switch sets no mark.
    NoMarkAtSwitch,
    /// A lock on the upstream is renewed without a mark.
    NoMarkAtRenewal,
    /// A lock goes on on the upstream once a quorum has replied, unless a quorum has the record.
    MarkCountsReplies,
    /// A refill copies the records only.
    RefillSkipsMarks,
    /// A proxy relays until it learns of the switch.
    RelaysUntilSwitch,
    /// A proxy that has answered the roll call relays again after a timeout.
    ResumesAfterTimeout,
    /// A proxy that the roll call has missed goes on relaying.
    AbsenteeRelays,
    /// The pattern is adopted in every database, with one record for all.
    EveryDatabase,
}

/// How a client's command reaches the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// It bypasses the proxies.
    Direct,
    /// Through the proxy with this index.
    Proxy(usize),
    /// Through a proxy, which leaves the lock on the upstream because it cannot be adopted.
    Unadoptable,
    /// Through a proxy with `adopt_shadows: false`, which uses neither shadows nor marks.
    Unshadowed,
}

/// A client of the lock. It relies on the lock for one ttl from its request, and releases it in time or never.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The pattern is adopted in database 0.
    pub database: usize,
    /// Each command takes any of these.
    pub ways: &'static [Way],
}

/// A failure, which may happen at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Any command may find the upstream unreachable.
    CutOff,
    /// One member loses its data, and is refilled.
    Refill,
    /// The roll call takes a proxy for stopped.
    Absence,
}

/// The bounds and rules of a search.
#[derive(Debug, Clone, Copy)]
pub struct Shadows {
    /// The design, or a deviation.
    pub rules: ShadowRules,
    /// Up to three. Clients of one database have different values, and the first of each database have the same.
    pub clients: &'static [Client],
    /// 1 or 3.
    pub members: usize,
    /// How many commands the clients send in all, up to four.
    pub commands: usize,
    /// How much time passes.
    pub ticks: u8,
    /// What may fail.
    pub faults: &'static [Fault],
    /// Whether a release deletes whatever it finds.
    pub is_bare_del: bool,
    /// Whether the history begins before the roll call.
    pub is_moving: bool,
}

/// One step of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The client takes or renews the lock, and stops waiting for its earlier take.
    Take(usize, Way),
    /// The client releases the lock.
    Release(usize, Way),
    /// The command does its next step on the upstream, or its release on the primaries.
    Run(usize),
    /// The command finds the upstream unreachable.
    SkipGuard(usize),
    /// The command runs on this member.
    Ask(usize, usize),
    /// The proxy answers the roll call.
    Answer(usize),
    /// The roll call stops waiting for the proxy.
    Miss(usize),
    /// The proxy gives up on the roll call.
    Resume(usize),
    /// The switch is stored.
    Switch,
    /// The proxy reads the switch.
    Learn(usize),
    /// The member loses its data, and is refilled.
    Refill(usize),
    /// Time passes.
    Tick,
}

impl Shadows {
    fn quorum(&self) -> usize {
        self.members / 2 + 1
    }

    fn value_of(&self, client: usize) -> usize {
        let database = self.clients[client].database;
        self.clients[..client].iter().filter(|other| other.database == database).count()
    }

    fn client_events(&self, state: &Situation, events: &mut Vec<Event>) {
        for (client, Client { ways, .. }) in self.clients.iter().enumerate() {
            if state.is_releasing(client) {
                continue;
            }
            for &way in ways.iter().filter(|way| self.first_stage(state, client, **way).is_some()) {
                events.push(Event::Take(client, way));
                if state.relies_until[client] > 0 {
                    events.push(Event::Release(client, way));
                }
            }
        }
    }

    fn command_events(&self, number: usize, command: Command, events: &mut Vec<Event>) {
        if command.asks_members() {
            let unasked = (0..self.members).filter(|member| command.votes[*member].is_none());
            return events.extend(unasked.map(|member| Event::Ask(number, member)));
        }

        events.push(Event::Run(number));
        if command.stage == Stage::Guard && self.faults.contains(&Fault::CutOff) {
            events.push(Event::SkipGuard(number));
        }
    }

    fn roll_call_events(&self, state: &Situation, events: &mut Vec<Event>) {
        for (proxy, phase) in state.proxies.into_iter().enumerate() {
            if phase == Phase::Relaying {
                events.push(Event::Answer(proxy));
                events.extend(self.faults.contains(&Fault::Absence).then_some(Event::Miss(proxy)));
            }
            if phase == Phase::Answered && (!state.is_switched || self.rules == ShadowRules::ResumesAfterTimeout) {
                events.push(Event::Resume(proxy));
            }
            if phase != Phase::Switched && state.is_switched {
                events.push(Event::Learn(proxy));
            }
        }
        if !state.is_switched && !state.proxies.contains(&Phase::Relaying) {
            events.push(Event::Switch);
        }
    }

    fn switch(&self, state: &mut Situation) {
        state.is_switched = true;

        // A scan proves nothing while a relayed command may be in flight.
        let is_clear = state.keys[0].lock.is_none() && state.is_idle() && !state.proxies.contains(&Phase::Missed);
        if !is_clear && self.rules != ShadowRules::NoMarkAtSwitch {
            state.members[..self.quorum()].iter_mut().for_each(|member| member.marked_until = state.now + TTL);
        }
    }

    fn refill(&self, state: &mut Situation, lost: usize) {
        state.has_refilled = true;
        state.members[lost] = state::Member::default();
        let record = state.members.iter().filter_map(|member| member.record).max_by_key(|record| record.until);
        let marked_until = state.members.iter().map(|member| member.marked_until).max().unwrap_or(0);

        state.members[lost].record = record;
        if self.rules != ShadowRules::RefillSkipsMarks {
            state.members[lost].marked_until = marked_until;
        }

        // The votes of its previous incarnation no longer count.
        for command in state.commands.iter_mut().flatten() {
            command.votes[lost] = command.votes[lost].map(|_| false);
        }
    }
}

impl Model for Shadows {
    type State = Situation;
    type Action = Event;

    fn init_states(&self) -> Vec<Situation> {
        let phase = if self.is_moving { Phase::Relaying } else { Phase::Switched };
        vec![Situation { proxies: [phase; 2], is_switched: !self.is_moving, ..Situation::default() }]
    }

    fn actions(&self, state: &Situation, events: &mut Vec<Event>) {
        if state.sent < self.commands {
            self.client_events(state, events);
        }
        for (number, command) in state.commands.iter().enumerate() {
            if let Some(command) = *command {
                self.command_events(number, command, events);
            }
        }
        self.roll_call_events(state, events);

        if self.faults.contains(&Fault::Refill) && !state.has_refilled {
            events.extend((0..self.members).map(Event::Refill));
        }

        // A bare `DEL` that comes too late gives one server two holders as well.
        let is_due = |command: &Command| self.is_bare_del && command.is_releasing() && command.until == state.now + 1;
        if state.now < self.ticks && !state.commands.iter().flatten().any(is_due) {
            events.push(Event::Tick);
        }
    }

    fn next_state(&self, state: &Situation, event: Event) -> Option<Situation> {
        let mut next = *state;
        match event {
            Event::Take(client, way) => self.send(&mut next, client, way, false),
            Event::Release(client, way) => self.send(&mut next, client, way, true),
            Event::Run(number) => next.commands[number] = self.run(&mut next, number, state.commands[number]?),
            Event::SkipGuard(number) => next.commands[number] = Some(state.commands[number]?.at(Stage::Unguarded)),
            Event::Ask(number, member) => {
                next.commands[number] = self.ask(&mut next, (number, state.commands[number]?), member);
            }
            Event::Answer(proxy) => next.proxies[proxy] = Phase::Answered,
            Event::Miss(proxy) => next.proxies[proxy] = Phase::Missed,
            Event::Resume(proxy) => next.proxies[proxy] = Phase::Relaying,
            Event::Switch => self.switch(&mut next),
            Event::Learn(proxy) => next.proxies[proxy] = Phase::Switched,
            Event::Refill(member) => self.refill(&mut next, member),
            Event::Tick => next.tick(),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_HOLDER, |model: &Self, state: &Situation| {
                let holders = |database| {
                    let clients = model.clients.iter().zip(state.relies_until);
                    clients.filter(|(client, until)| client.database == database && *until > 0).count()
                };
                holders(0) <= 1 && holders(1) <= 1
            }),
            Property::sometimes(ADOPTED, |model: &Self, state: &Situation| {
                let records = state.members.iter().filter(|member| member.record.is_some()).count();
                records >= model.quorum() && state.relies_until.iter().any(|until| *until > 0)
            }),
        ]
    }
}
