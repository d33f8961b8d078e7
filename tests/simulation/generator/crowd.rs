//! The loads of routine worlds that are large in one respect: rivals, proxies, locks, or the length of an outage.

use support::Random;

use super::routine::SHORTEST_TTL;
use super::weighted;
use crate::clients::{Arrivals, Client, Code, Crowd, Ending, Kind, Renewal};
use crate::schedule::{EVER, Event, Ms, Schedule};

/// "Up to a hundred rivals for one lock."
const RIVALS: u64 = 100;
/// For how long a crowd asks. That covers a long hold, and then the time for which a lock may stay free.
const DURATION: Ms = 9_000;

type Load = fn(&mut Schedule, &mut Random);

/// Changes the load of two fifths of the routine worlds.
pub(super) fn enlarge(schedule: &mut Schedule) {
    let random = &mut Random::stream(schedule.setup.seed, 10);
    if random.percent(33) {
        let loads: [(usize, Load); 4] = [(50, crowd), (5, pipelines), (1, many_holders), (4, long_outage)];
        weighted(random, &loads)(schedule, random);
    } else if random.percent(10) {
        blocked_transfers(schedule, random);
    }
}

/// Keeps only the first failure, which begins `at`. A large load is too costly to simulate through several.
fn clear(schedule: &mut Schedule, at: Ms) {
    let failure = schedule.events.drain(..).find(|(_, event)| matches!(event, Event::Alone(..)));
    schedule.events.extend(failure.map(|(_, event)| (at, event)));
    schedule.length = DURATION;
}

fn prepare_for_crowd(schedule: &mut Schedule, random: &mut Random) {
    clear(schedule, random.between(500, DURATION / 2));
    let setup = &mut schedule.setup;
    setup.proxies.resize(weighted(random, &[(8, 3), (2, 8), (1, 24)]), setup.proxies[0]);
    setup.round_trip = random.pick(&[setup.round_trip, setup.round_trip, (2, 60), (40, 60)]);
}

fn crowd(schedule: &mut Schedule, random: &mut Random) {
    prepare_for_crowd(schedule, random);

    let client = rival(random);
    let kinds = if client.kind == Kind::Shared { vec![Kind::Shared, Kind::Plain] } else { vec![client.kind; 2] };
    let mut habits = waiting(client, random);
    let arrive = random.pick::<fn(Client, &mut Random) -> Crowd>(&[workers, requests]);
    for (number, kind) in kinds.into_iter().enumerate() {
        let first = 100_000 * (number + 1);
        let half = Client { kind, seed: first as u64, proxy: number, owner: habits.owner.map(|_| first), ..habits };
        schedule.events.push((0, Event::RunCrowd(arrive(half, random))));
        if random.percent(30) {
            habits = waiting(client, random);
        }
    }

    if random.percent(60) {
        let wait = if client.kind == Kind::Adopted { 0 } else { 5_000 };
        let slow = Client { wait, ttl: 0, hold: (2_000, 2_500), ending: Ending::Release, ..client };
        let size = if client.kind == Kind::Permit { client.permits().into() } else { 1 };
        schedule.events.insert(0, (0, Event::RunCrowd(Crowd { client: slow, size, arrivals: Arrivals::Every(0, 0) })));
    }
}

/// A crowd of `RMLOCK`s waits for a key that stays taken. A few clients want another of its keys, which is held only at first.
fn blocked_transfers(schedule: &mut Schedule, random: &mut Random) {
    prepare_for_crowd(schedule, random);
    let client = Client { ttl: 30_000, hold: (5, 30), ..Client::default() };
    let more_locks = random.pick(&[1, 1, 2]);
    let (free, taken) = random.pick(&[(0, more_locks), (0, more_locks), (more_locks, 0)]);

    let holder = Client { seed: 1, lock: taken, wait: 20_000, hold: (EVER, EVER), ..client };
    let (blocker, size) = random.pick(&[
        (holder, 1),
        (Client { kind: Kind::Shared, ..holder }, 2),
        (Client { more_locks: usize::from(taken > 0), ..holder }, 1),
        (Client { hold: (300, 600), repeats: 1_000, ..holder }, 12),
    ]);
    let opener = Client { seed: 100, lock: free, hold: (1_000, 2_500), ..client };
    schedule.events.push((0, Event::RunCrowd(Crowd { client: blocker, size, arrivals: Arrivals::Every(0, 0) })));
    schedule.events.push((0, Event::Run(opener)));

    for first in [100_000, 200_000] {
        let transfer = Client {
            seed: first as u64,
            kind: weighted(random, &[(5, Kind::Plain), (1, Kind::Shared)]),
            more_locks,
            owner: random.percent(50).then_some(first),
            wait: random.pick(&[300, 1_000, 2_500, 5_000]),
            ..client
        };
        let quitter = Client { wait: 20_000, patience: Some(1_500), gives_up: true, ..transfer };
        let transfer = weighted(random, &[(5, transfer), (1, quitter)]);
        schedule.events.push((300, Event::RunCrowd(requests(transfer, random))));
    }

    for proxy in 0..random.pick(&[1, 2]) {
        let wait = random.pick(&[0, 0, 300, 1_000, 5_000]);
        let single = Client { seed: 200 + proxy as u64, proxy, lock: free, wait, ..client };
        schedule.events.push((500, Event::Run(Client { repeats: 1_000, pause: (50, 500), ..single })));
    }
}

/// Returns a client of any kind of lock, which does not wait.
fn rival(random: &mut Random) -> Client {
    let kinds = [(3, Kind::Plain), (1, Kind::Fenced), (2, Kind::Shared), (3, Kind::Permit), (5, Kind::Adopted)];
    let client = Client {
        kind: weighted(random, &kinds),
        ttl: 30_000,
        hold: (5, random.pick(&[30, 30, 300])),
        is_balanced: random.percent(30),
        ..Client::default()
    };
    let client = match client.kind {
        Kind::Permit if random.percent(70) => {
            Client { more_permits: random.pick(&[22, 38]), hold: (100, 1_500), ..client }
        }
        Kind::Adopted => Client {
            code: random.pick(&[Code::Set, Code::Script, Code::Curious, Code::Hash, Code::Redisson]),
            ..client
        },
        Kind::Plain | Kind::Shared if random.percent(20) => Client { more_locks: 1, ..client },
        _ => client,
    };

    // Hundreds of readers would hold the lock together.
    let expires = random.percent(12) && client.kind != Kind::Shared;
    if expires {
        Client { ttl: random.pick(&[700, 1_500]), hold: (0, 0), ending: Ending::Close, ..client }
    } else {
        client
    }
}

fn waiting(client: Client, random: &mut Random) -> Client {
    if client.kind == Kind::Adopted {
        return client;
    }

    let client = Client { owner: random.percent(60).then_some(0), ..client };
    match random.below(6) {
        0 | 1 => client,
        2 | 3 => Client { wait: random.pick(&[30, 300, 1_000, 1_000]), ..client },
        4 => Client { wait: 2_500, ..client },
        _ => Client { wait: 20_000, patience: Some(1_500), gives_up: true, ..client },
    }
}

/// Half of a crowd whose clients ask again after each reply.
fn workers(client: Client, random: &mut Random) -> Crowd {
    if client.gives_up {
        return requests(client, random);
    }

    let size = random.pick(&[10, 20, RIVALS / 2]);
    let client = Client { repeats: 1_000, pause: (50, 10 * size), ..client };
    Crowd { client, size: count(size), arrivals: Arrivals::Every(0, random.pick(&[0, 20])) }
}

/// Half of a crowd whose clients ask once, like the requests of a web application.
fn requests(client: Client, random: &mut Random) -> Crowd {
    let shortest = 2 * client.patience.unwrap_or(client.wait) / RIVALS;
    let interval = random.pick(&[30, 200]).max(shortest);
    let spread = random.pick(&[0, interval]);
    Crowd { client, size: count(DURATION / interval), arrivals: Arrivals::Every(interval - spread, interval + spread) }
}

/// Two connections request the same locks in batches.
fn pipelines(schedule: &mut Schedule, random: &mut Random) {
    clear(schedule, random.between(500, 3_000));
    let client = Client { more_locks: 0, more_permits: 0, is_balanced: false, ..rival(random) };
    let size = random.pick(&[16, 64]);

    for batch in 0..12 {
        let client = Client { seed: 1_000 * batch, proxy: count(batch % 2), ..client };
        let crowd = Crowd { client, size, arrivals: Arrivals::Pipeline };
        schedule.events.push((batch / 2 * 1_000, Event::RunCrowd(crowd)));
    }
}

fn many_holders(schedule: &mut Schedule, random: &mut Random) {
    clear(schedule, random.between(1_000, 3_000));
    let holder = Client { ttl: 2 * SHORTEST_TTL, hold: (EVER, EVER), ..Client::default() };

    for batch in 0..20 {
        let (kind, renewal) = random.pick(&[
            (Kind::Plain, Renewal::Session),
            (Kind::Fenced, Renewal::Within),
            (Kind::Shared, Renewal::Session),
            (Kind::Adopted, Renewal::Plain),
        ]);
        let client = Client { kind, renewal, lock: count(100 * batch), proxy: count(batch % 2), ..holder };
        let crowd = Crowd { client, size: 100, arrivals: Arrivals::Pipeline };
        schedule.events.push((50 * batch, Event::RunCrowd(crowd)));
    }
}

/// The first failure that lasts outlasts every ttl. The usual clients go on, at a slower pace.
fn long_outage(schedule: &mut Schedule, random: &mut Random) {
    let mut outage = Some(random.between(125_000, 240_000));
    for (_, event) in &mut schedule.events {
        match event {
            Event::Run(client) => client.beat = 10_000,
            Event::Alone(_, failure) => {
                if let Some(lasts) = failure.outage_mut() {
                    *lasts = outage.take().unwrap_or(*lasts);
                }
            }
            _ => {}
        }
    }
}

fn count(number: u64) -> usize {
    number.try_into().expect("a small number")
}
