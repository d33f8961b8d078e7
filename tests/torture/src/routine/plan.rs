//! The rounds of a run, as a pure function of the seed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::claim::Kind;

/// Outlasts a round, so that no expiry hides a blocked lock.
pub(super) const LONG_TTL: Duration = Duration::from_secs(300);
/// The minimum that the guarantees cover.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(10);
/// For locks that may be left to expire.
pub(super) const BRIEF_TTL: Duration = Duration::from_secs(1);

/// The members, the round trip in ms, and the proxies. Their number is odd, so that each meets both ttls.
const LAYOUTS: [(usize, u64, usize); 5] = [(3, 60, 4), (3, 20, 4), (3, 20, 24), (5, 20, 4), (3, 2, 8)];

/// About as many as fit into a round. A longer round repeats them.
const CROWDS_PER_ROUND: usize = 7;
const SEMAPHORE: Kind = Kind::Permits(40);
const CROWDED: [Kind; 11] = [
    Kind::Plain,
    Kind::Fenced,
    Kind::Session,
    Kind::Shared,
    SEMAPHORE,
    Kind::Several,
    Kind::Adopted,
    Kind::Deleted,
    Kind::Hash,
    Kind::Reentrant,
    Kind::TakeOrKeep,
];
/// These suffer most from distance, so every round at 60 ms begins with them.
const DISTANT_CROWDS: [Crowd; 4] = [
    Crowd { kind: SEMAPHORE, demand: Demand::Polls, size: 80 },
    Crowd { kind: Kind::Reentrant, demand: Demand::Polls, size: 100 },
    Crowd { kind: Kind::Plain, demand: Demand::Arrives, size: 100 },
    Crowd { kind: Kind::Plain, demand: Demand::Leaves, size: 100 },
];

/// Many rivals for one lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Crowd {
    pub(super) kind: Kind,
    pub(super) demand: Demand,
    pub(super) size: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    /// A closed loop without `WAIT`.
    Polls,
    /// A closed loop with a long `WAIT`.
    Queues,
    /// An open loop. Each client asks once, with an `OWNER` and a short `WAIT` if its kind of lock has them.
    Arrives,
    /// The same, but clients give up by disconnecting: most after a second, as cancelled tasks do, and some sooner.
    Leaves,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Primary(Primary),
    Proxy(Proxy),
    Site,
    /// Between two of three sites. It is more than one failure, so fewer guarantees apply.
    LinkCut,
    UpstreamFreezes,
    Client(Client),
    Operator(Operator),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Primary {
    Restarts,
    Killed,
    KilledAfterLateRenewals,
    StopsWithData,
    Flushed,
    Freezes,
    Slow,
    RefusesWrites,
    FailsOver,
    CutOff,
    PartlyCutOff,
    DropsPackets,
    ClockSteps,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proxy {
    Restarts,
    Killed,
    Freezes,
    FreezesBriefly,
    CutOff,
    ClockStops,
    LosesPower,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Crashes,
    Resets,
    StopsReading,
    HoldsLong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operator {
    RaisesTtl,
    ChangesMembers,
    Adopts,
}

/// The events that may block a lock until its ttl ends.
const BLOCKING: [Event; 7] = [
    Event::Proxy(Proxy::Killed),
    Event::Proxy(Proxy::Freezes),
    Event::Proxy(Proxy::CutOff),
    Event::Proxy(Proxy::ClockStops),
    Event::Proxy(Proxy::LosesPower),
    Event::Site,
    Event::Client(Client::Crashes),
];

const OTHERS: [Event; 19] = [
    Event::Primary(Primary::Restarts),
    Event::Primary(Primary::Killed),
    Event::Primary(Primary::StopsWithData),
    Event::Primary(Primary::Flushed),
    Event::Primary(Primary::Freezes),
    Event::Primary(Primary::Slow),
    Event::Primary(Primary::RefusesWrites),
    Event::Primary(Primary::FailsOver),
    Event::Primary(Primary::CutOff),
    Event::Primary(Primary::PartlyCutOff),
    Event::Primary(Primary::DropsPackets),
    Event::Primary(Primary::ClockSteps),
    Event::Proxy(Proxy::Restarts),
    Event::Client(Client::Resets),
    Event::Client(Client::StopsReading),
    Event::Client(Client::HoldsLong),
    Event::Operator(Operator::RaisesTtl),
    Event::Operator(Operator::ChangesMembers),
    Event::Operator(Operator::Adopts),
];

/// These exist for their scenes. A round has each one that suits it.
const STAGED: [Event; 4] = [
    Event::LinkCut,
    Event::UpstreamFreezes,
    Event::Proxy(Proxy::FreezesBriefly),
    Event::Primary(Primary::KilledAfterLateRenewals),
];

/// The events that the command line names.
#[derive(Debug, Clone)]
pub(crate) struct Selection(Vec<Event>);

impl FromStr for Selection {
    type Err = String;

    fn from_str(names: &str) -> Result<Self, String> {
        let all = [&BLOCKING[..], &OTHERS, &STAGED].concat();
        let find = |name| all.iter().copied().find(|event| format!("{event:?}") == name);
        let events: Option<_> = names.split(',').map(find).collect();
        events.map(Self).ok_or_else(|| format!("the events are {all:?}"))
    }
}

pub(super) struct Round {
    pub(super) number: usize,
    pub(super) seed: u64,
    pub(super) members: usize,
    pub(super) proxies: usize,
    /// The round trip between two sites.
    pub(super) distance: Duration,
    /// That of the contended locks.
    pub(super) ttl: Duration,
    pub(super) events: Vec<Event>,
    pub(super) crowds: Vec<Crowd>,
}

impl Round {
    /// Whether two cores can run its proxies only with one thread each, and with slower crowds.
    pub(super) fn has_many_proxies(&self) -> bool {
        self.proxies > 4
    }

    /// Whether the client with this number uses the balancer. Every other does, and each proxy keeps direct clients.
    pub(super) fn is_balanced(&self, client: usize) -> bool {
        (self.number + client + client / self.proxies).is_multiple_of(2)
    }

    /// Replaces the events, and drops the crowds. Any event may block a lock, so the ttl is short.
    pub(super) fn select(&mut self, selection: &Selection) {
        self.events.clone_from(&selection.0);
        self.crowds.clear();
        self.ttl = SHORT_TTL;
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, members, proxies, distance, ttl, .. } = self;
        write!(f, "round {number}: {members} members, {distance:?} apart, {proxies} proxies, ttl {ttl:?}")
    }
}

/// Returns rounds without end.
pub(super) fn rounds(seed: u64) -> impl Iterator<Item = Round> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut seeds = StdRng::seed_from_u64(random.random());
    let mut shuffler = StdRng::seed_from_u64(seeds.random());
    let mut deck = std::iter::repeat_with(move || all_crowds(&mut shuffler)).flatten();
    let schedules = std::iter::repeat_with(move || deal(&mut random)).flatten();
    schedules.enumerate().map(move |(number, (ttl, mut events))| {
        let (members, round_trip_ms, proxies) = LAYOUTS[number % LAYOUTS.len()];
        events.extend(STAGED.into_iter().filter(|event| match event {
            Event::LinkCut => ttl == SHORT_TTL && members == 3,
            Event::Proxy(_) => ttl == SHORT_TTL,
            // The window for a late renewal is half a round trip.
            Event::Primary(_) => round_trip_ms == 60,
            _ => true,
        }));
        // A cut is first, since an earlier failure's leftovers would add to it. A change of the members is last: it leaves
        // four, and the next change would have to wait for ten minutes.
        events.sort_by_key(|event| (*event != Event::LinkCut, *event == Event::Operator(Operator::ChangesMembers)));

        let mut crowds = if round_trip_ms == 60 { DISTANT_CROWDS.to_vec() } else { Vec::new() };
        crowds.extend(deck.by_ref().take(CROWDS_PER_ROUND - crowds.len()));

        let distance = Duration::from_millis(round_trip_ms);
        Round { number, seed: seeds.random(), members, proxies, distance, ttl, events, crowds }
    })
}

/// Returns each kind of lock with each demand that it can have, in random order.
fn all_crowds(random: &mut StdRng) -> Vec<Crowd> {
    let mut crowds = Vec::new();
    for kind in CROWDED {
        let demands: &[_] = if kind.is_adopted() {
            &[Demand::Polls, Demand::Arrives]
        } else {
            &[Demand::Polls, Demand::Queues, Demand::Arrives, Demand::Leaves]
        };
        for &demand in demands {
            let size = if kind == SEMAPHORE || random.random() { 100 } else { random.random_range(20..100) };
            crowds.push(Crowd { kind, demand, size });
        }
    }
    crowds.shuffle(random);
    crowds
}

/// Deals all events to four rounds. Blocking ones get the short ttl, or they would excuse the rest of their round.
fn deal(random: &mut StdRng) -> Vec<(Duration, Vec<Event>)> {
    let mut blocking = BLOCKING;
    let mut others = OTHERS;
    blocking.shuffle(random);
    others.shuffle(random);

    let rolling_restart = [Event::Primary(Primary::Restarts); 3];
    let mut schedules = Vec::new();
    for (blocking, others) in blocking.chunks(BLOCKING.len().div_ceil(2)).zip(others.chunks(OTHERS.len().div_ceil(2))) {
        let (followers, rest) = others.split_at(blocking.len());
        let alternating = blocking.iter().zip(followers).flat_map(|(first, second)| [*first, *second]);
        schedules.push((LONG_TTL, [&rolling_restart, rest].concat()));
        schedules.push((SHORT_TTL, alternating.collect()));
    }
    schedules
}

#[cfg(test)]
mod tests;
