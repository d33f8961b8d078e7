//! One member's records outlast their locks. The next holders then meet a failure, and renewals of the expired locks.

use support::Random;

use super::routine::SHORTEST_TTL;
use crate::clients::{Client, Ending, Kind, Renewal};
use crate::hosts::{A, C};
use crate::schedule::{Event, How, Ms, Schedule, Setup};

const LOCKS: usize = 6;
/// When the locks are taken.
const TAKEN: Ms = 100;

pub(super) fn schedule(seed: u64, is_routine: bool, random: &mut Random) -> Schedule {
    let ttl = random.between(14_000, 25_000);
    let expiry = TAKEN + ttl;

    let first = if !is_routine && random.percent(50) {
        // The next holders then do not see the leftovers at all.
        (0, Event::Isolate(C, expiry + 1_800))
    } else if random.percent(60) {
        (0, Event::Isolate(C, random.between(8_000, 12_000)))
    } else {
        (1_000, Event::Step(C, random.pick(&[-20_000, -120_000])))
    };

    // Most harm is done before the next holder's repair has removed the leftover, and while it does.
    let second_at = expiry + random.pick(&[2_500, 6_300]) + random.between(0, 500);
    let second = if random.percent(50) { Event::Stop(A, How::Wipe, 1_500) } else { Event::Isolate(A, 2_000) };

    let failures = [first, (second_at, second)].into_iter();
    let mut events: Vec<_> =
        failures.map(|(at, it)| (at, if is_routine { Event::Alone(None, Box::new(it)) } else { it })).collect();
    for lock in 0..LOCKS {
        events.extend(holders(lock, ttl, second_at - expiry, random));
    }
    events.sort_by_key(|(at, _)| *at);

    let setup = Setup { seed, is_routine, round_trip: random.pick(&[(1, 4), (2, 20)]), ..Setup::default() };
    Schedule { setup, events, length: second_at + 2 * SHORTEST_TTL }
}

/// Returns a holder that lets its lock expire, and the next one. The first may renew about `delay` too late.
fn holders(lock: usize, ttl: Ms, delay: Ms, random: &mut Random) -> [(Ms, Event); 2] {
    let kind = random.pick(&[Kind::Plain, Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Adopted]);
    let client = Client { seed: 2 * lock as u64, lock, kind, proxy: random.below(2), ..Client::default() };
    let ending = if random.percent(70) { Ending::RenewalAfter(delay + random.between(0, 300)) } else { Ending::Close };
    let first = Client { ttl, ending, ..client };

    let hold = random.pick(&[0, 1_500, 1_500, 2 * SHORTEST_TTL]);
    let kind = if kind == Kind::Shared { Kind::Plain } else { kind };
    let next = Client { seed: client.seed + 1, kind, proxy: random.below(2), ..client };
    let next = Client { ttl: SHORTEST_TTL, renewal: Renewal::Plain, hold: (hold, hold), ..next };
    [(TAKEN, Event::Run(first)), (TAKEN + ttl + random.between(500, 1_000), Event::Run(next))]
}
