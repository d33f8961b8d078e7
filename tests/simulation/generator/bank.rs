//! An application with many locks: clients that wait for overlapping sets of accounts, one of which stays held.

use support::Random;

use super::weighted;
use crate::clients::{Client, Kind, Renewal};
use crate::schedule::{EVER, Event, Ms, Setup};

const FIRST_ACCOUNT: usize = 500;
/// A client does not renew its outer lock while it waits for the inner one.
const NESTING_TTL: Ms = 30_000;

pub(super) fn clients(setup: &Setup) -> Vec<(Ms, Event)> {
    let random = &mut Random::stream(setup.seed, 9);
    if !random.percent(20) {
        return Vec::new();
    }

    let proxies: Vec<usize> =
        (0..setup.proxies.len()).filter(|it| setup.proxies[*it].set == setup.proxies[0].set).collect();
    let spread = random.pick(&[2, 4, 12]);
    let hold = random.pick(&[4_000, 8_000, EVER]);
    let slow =
        Client { seed: 499, lock: FIRST_ACCOUNT + 1, renewal: Renewal::Plain, hold: (hold, hold), ..Client::default() };

    let mut events = vec![(0, Event::Run(slow))];
    for number in 500..500 + random.pick(&[4, 6]) {
        let client =
            Client { seed: number as u64, proxy: random.pick(&proxies), spread, ..worker(number, setup, random) };
        events.push((random.between(0, 1_000), Event::Run(client)));
    }
    events
}

fn worker(number: usize, setup: &Setup, random: &mut Random) -> Client {
    let kind = weighted(random, &[(6, Kind::Plain), (3, Kind::Shared), (1, Kind::Permit)]);
    let waits_again = random.percent(40);
    let nested = if setup.max_ttl >= NESTING_TTL { random.pick(&[0, 0, 0, 1, 2]) } else { 0 };

    Client {
        lock: FIRST_ACCOUNT,
        more_locks: if kind == Kind::Permit { 0 } else { random.pick(&[0, 1, 1, 2]) },
        kind,
        owner: waits_again.then_some(number),
        wait: if waits_again { random.pick(&[1_000, 2_500]) } else { 5_000 },
        waits_again,
        nested,
        hold: (0, random.pick(&[100, 600])),
        repeats: 1_000,
        pause: (200, 1_500),
        ..Client::default()
    }
}
