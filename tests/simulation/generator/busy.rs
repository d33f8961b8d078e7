//! One lock with fencing tokens is granted thousands of times a second, and then loses its counters.

use support::Random;

use crate::clients::{Client, Kind};
use crate::hosts::ABC;
use crate::schedule::{Event, How, Ms, Schedule, Setup};

/// A short quarantine lets a short burst outrun it.
const MAX_TTL: Ms = 1_000;
const BURST: usize = 500;

pub(super) fn schedule(seed: u64, random: &mut Random) -> Schedule {
    let client = Client { kind: Kind::Fenced, wait: 500, pause: (1, 1), repeats: BURST, ..Client::default() };
    let proxies = random.pick(&[1, 2]);
    let rivals = (0..random.between(6, 8)).map(|seed| Client { seed, proxy: random.below(proxies), ..client });
    let mut events: Vec<_> = rivals.map(|rival| (0, Event::Run(rival))).collect();

    let lost_at = BURST as Ms + random.between(100, 300);
    events.push((lost_at, Event::Stop(ABC, How::Wipe, 100)));
    events.push((lost_at, Event::Run(Client { seed: 100, pause: (100, 100), repeats: 20, ..client })));

    // The world's clock has milliseconds, so only a network without a delay allows several grants in one.
    let setup = Setup { seed, max_ttl: MAX_TTL, round_trip: (0, 0), ..Setup::default() };
    Schedule { setup, events, length: lost_at + 4 * MAX_TTL }
}
