//! Gives some of a world's clients long ttls, and adds freezes on names that short jobs keep asking for.

use support::Random;

use super::habits;
use crate::clients::{Client, Code, Ending, Kind, Renewal};
use crate::schedule::{DAY, EVER, Event, HOUR, Ms, Schedule, Setup};

const FIRST_FREEZE: usize = 900;
/// The clients of later locks belong to other parts of the generator.
const ORDINARY: usize = 300;
pub(super) const KINDS: [Kind; 6] = [Kind::Plain, Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit, Kind::Adopted];

/// Changes some of the worlds.
pub(super) fn add(mut schedule: Schedule) -> Schedule {
    let Schedule { setup, events, .. } = &mut schedule;
    let random = &mut Random::stream(setup.seed, 23);
    if !random.percent(35) {
        return schedule;
    }

    let share = random.pick(&[0, 20, 50]);
    for (_, event) in events.iter_mut() {
        if let Event::Run(client) = event
            && is_ordinary(client)
            && random.percent(share)
        {
            *client = lengthened(*client, ttl(setup, random));
        }
    }

    for lock in (FIRST_FREEZE..).step_by(10).take(random.pick(&[1, 2, 4])) {
        events.extend(freeze(setup, lock, random));
    }
    events.sort_by_key(|(at, event)| if matches!(event, Event::Alone(..)) { Ms::MAX } else { *at });
    schedule
}

fn is_ordinary(client: &Client) -> bool {
    let waits_for_expiry = matches!(client.ending, Ending::LateRenewal | Ending::RenewalAfter(_));
    client.lock < ORDINARY && !waits_for_expiry && !client.only_reads && !client.reenters
}

/// The first two are renewed before the schedule ends.
fn ttl(setup: &Setup, random: &mut Random) -> Ms {
    random.pick(&[2 * setup.max_ttl + 15_000, 3 * setup.max_ttl + 15_000, HOUR, DAY, 31 * DAY])
}

fn lengthened(client: Client, ttl: Ms) -> Client {
    // Otherwise the first lock that it abandons would end all competition.
    let ending = if client.repeats > 0 && client.ending == Ending::Close { Ending::Release } else { client.ending };
    Client { ttl, is_long: true, ending, ..client }
}

/// Returns a holder of a long lock, and its rivals.
fn freeze(setup: &Setup, lock: usize, random: &mut Random) -> Vec<(Ms, Event)> {
    let kind = random.pick(&KINDS);
    let set = random.pick(&setup.proxies).set;
    let hold = random.pick(&[EVER, EVER, 3_000, 15_000]);

    let holder = lengthened(client(setup, set, lock, kind, random), ttl(setup, random));
    let holder = Client { hold: (hold / 2, hold), repeats: 0, ..holder };
    let mut events = vec![(random.pick(&[0, 0, 2_000, 6_000]), Event::Run(holder))];

    for _ in 0..random.pick(&[0, 1, 2]) {
        let kind = if kind == Kind::Shared { Kind::Plain } else { kind };
        let rival = Client { wait: 0, pause: (1_000, 4_000), ..client(setup, set, lock, kind, random) };
        let rival = if random.percent(40) { lengthened(rival, ttl(setup, random)) } else { rival };
        events.push((events[0].0 + 500, Event::Run(rival)));
    }
    events
}

/// Returns a client of one key, which holds it briefly and releases it.
pub(super) fn client(setup: &Setup, set: usize, lock: usize, kind: Kind, random: &mut Random) -> Client {
    let proxies: Vec<usize> = (0..setup.proxies.len()).filter(|it| setup.proxies[*it].set == set).collect();
    let client = Client { seed: 10_000 + random.between(0, 1 << 30), lock, kind, ..Client::default() };
    let client =
        Client { more_locks: 0, ending: Ending::Release, ..habits(client, setup.max_ttl, 600, &proxies, random) };
    if setup.is_routine {
        Client { ttl: 0, patience: None, is_erratic: false, code: Code::Script, ..client }
    } else {
        Client { renewal: if random.percent(30) { Renewal::Never } else { client.renewal }, ..client }
    }
}
