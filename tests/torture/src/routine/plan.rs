//! The rounds of a run, as a pure function of the seed.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// Outlasts a round, so that no expiry hides a blocked lock.
pub(super) const LONG_TTL: Duration = Duration::from_secs(300);
/// The minimum that the guarantees cover.
pub(super) const SHORT_TTL: Duration = Duration::from_secs(10);

/// The members and the round trip in ms. Their number is odd, so that each meets both ttls.
const LAYOUTS: [(usize, u64); 5] = [(3, 20), (3, 60), (5, 20), (3, 2), (3, 20)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Primary(Primary),
    Proxy(Proxy),
    Site,
    Client(Client),
    Operator(Operator),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Primary {
    Restarts,
    Killed,
    StopsWithData,
    Flushed,
    Freezes,
    Slow,
    RefusesWrites,
    FailsOver,
    CutOff,
    PartlyCutOff,
    ClockSteps,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proxy {
    Restarts,
    Killed,
    Freezes,
    CutOff,
    ClockStops,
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
const BLOCKING: [Event; 6] = [
    Event::Proxy(Proxy::Killed),
    Event::Proxy(Proxy::Freezes),
    Event::Proxy(Proxy::CutOff),
    Event::Proxy(Proxy::ClockStops),
    Event::Site,
    Event::Client(Client::Crashes),
];

const OTHERS: [Event; 18] = [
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
    Event::Primary(Primary::ClockSteps),
    Event::Proxy(Proxy::Restarts),
    Event::Client(Client::Resets),
    Event::Client(Client::StopsReading),
    Event::Client(Client::HoldsLong),
    Event::Operator(Operator::RaisesTtl),
    Event::Operator(Operator::ChangesMembers),
    Event::Operator(Operator::Adopts),
];

pub(super) struct Round {
    pub(super) number: usize,
    pub(super) seed: u64,
    pub(super) members: usize,
    /// The round trip between two sites.
    pub(super) distance: Duration,
    /// That of the contended locks.
    pub(super) ttl: Duration,
    pub(super) events: Vec<Event>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, members, distance, ttl, .. } = self;
        write!(f, "round {number}: {members} members, {distance:?} apart, ttl {ttl:?}")
    }
}

/// Returns rounds without end.
pub(super) fn rounds(seed: u64) -> impl Iterator<Item = Round> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut seeds = StdRng::seed_from_u64(random.random());
    let schedules = std::iter::repeat_with(move || deal(&mut random)).flatten();
    schedules.enumerate().map(move |(number, (ttl, mut events))| {
        // It leaves four members, and the next change would have to wait for ten minutes.
        events.sort_by_key(|event| *event == Event::Operator(Operator::ChangesMembers));

        let (members, round_trip_ms) = LAYOUTS[number % LAYOUTS.len()];
        Round { number, seed: seeds.random(), members, distance: Duration::from_millis(round_trip_ms), ttl, events }
    })
}

/// Deals all events to four rounds. Blocking ones get the short ttl, or they would excuse the rest of their round.
fn deal(random: &mut StdRng) -> Vec<(Duration, Vec<Event>)> {
    let mut blocking = BLOCKING;
    let mut others = OTHERS;
    blocking.shuffle(random);
    others.shuffle(random);

    let rolling_restart = [Event::Primary(Primary::Restarts); 3];
    let mut schedules = Vec::new();
    for (blocking, others) in blocking.chunks(BLOCKING.len() / 2).zip(others.chunks(OTHERS.len() / 2)) {
        let (followers, rest) = others.split_at(blocking.len());
        let alternating = blocking.iter().zip(followers).flat_map(|(first, second)| [*first, *second]);
        schedules.push((LONG_TTL, [&rolling_restart, rest].concat()));
        schedules.push((SHORT_TTL, alternating.collect()));
    }
    schedules
}

#[cfg(test)]
mod tests;
