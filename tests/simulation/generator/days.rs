//! Locks of hours and days, through bursts of troubles that lie hours apart.
//!
//! In between, the proxies are frozen or stopped, since simulating their probes would take minutes.

use support::Random;

use super::deployment;
use super::long_locks::{KINDS, client};
use super::troubles::Troubles;
use crate::clients::{Client, Kind};
use crate::schedule::{DAY, Event, HOUR, How, Ms, Schedule, Setup};

const LOCKS: usize = 5;
const TTLS: [Ms; 4] = [HOUR, 6 * HOUR, DAY, 3 * DAY];
/// The time in which a burst's troubles begin.
const BURST: Ms = 10_000;

pub(super) fn schedule(seed: u64, random: &mut Random) -> Schedule {
    let setup =
        Setup { max_ttl: random.pick(&[3_000, 10_000]), members_memory: 10_000, ..deployment::setup(seed, random) };
    let locks: Vec<_> = (0..LOCKS).map(|_| (random.pick(&setup.proxies).set, random.pick(&KINDS))).collect();
    let mut troubles = Troubles::new(&setup, Random::new(random.bits()));
    let mut events = Vec::new();
    let mut begin = 0;

    for left in (0..random.between(3, 5)).rev() {
        for _ in 0..random.pick(&[0, 1, 1, 2, 3]) {
            let trouble = troubles.draw();
            troubles.add(begin + 3_000 + random.between(0, BURST), trouble);
        }

        let length = BURST + 2 * setup.max_ttl + 25_000;
        for (lock, (set, kind)) in locks.iter().copied().enumerate() {
            for at in [3_000, BURST, length - 5_000] {
                let client = visitor(&setup, set, lock, kind, random);
                events.push((begin + random.between(at / 2, at), Event::Run(client)));
            }
        }

        begin += length;
        if left > 0 {
            let night = random.pick(&[HOUR / 3, HOUR, 8 * HOUR, 20 * HOUR]);
            events.push((begin, Event::Night(random.pick(&[None, Some(How::Clean)]), night)));
            begin += night;
        }
    }

    events.extend(troubles.events);
    events.sort_by_key(|(at, _)| *at);
    Schedule { setup, events, length: begin }
}

/// Returns a client that asks once. If its ttl is long, it may hold the lock for longer than that.
fn visitor(setup: &Setup, set: usize, lock: usize, kind: Kind, random: &mut Random) -> Client {
    let client = Client { repeats: 0, wait: 0, is_erratic: false, ..client(setup, set, lock, kind, random) };
    if random.percent(40) {
        return client;
    }

    let ttl = random.pick(&TTLS);
    Client { ttl, is_long: true, hold: (0, random.pick(&[BURST, ttl, 2 * ttl])), ..client }
}
