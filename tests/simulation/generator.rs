//! Turns a seed into a schedule.
//!
//! Each world draws only a few of the settings, kinds of lock and troubles, independently of each other (swarm testing:
//! Groce et al., ISSTA 2012). With all of them at once, no lock would live long enough for a deep fault.

mod applications;
mod bank;
mod busy;
mod crowd;
mod days;
mod deployment;
mod leftovers;
mod long_locks;
mod namesakes;
mod routine;
mod troubles;
mod upstreams;

use support::Random;
use support::linearizable::Profile;

use self::troubles::Troubles;
use crate::clients::{Client, Ending, Kind, Programs, Renewal};
use crate::schedule::{EVER, Event, Ms, Old, Schedule, Setup};

pub(crate) fn generate(seed: u64) -> Schedule {
    let random = &mut Random::stream(seed, 21);
    match random.below(100) {
        0 if !is_routine(seed) => busy::schedule(seed, random),
        1..=5 => leftovers::schedule(seed, is_routine(seed), random),
        36..=43 if !is_routine(seed) => days::schedule(seed, random),
        _ => long_locks::add(generate_mixed(seed)),
    }
}

/// Returns the second world that a fifth of the seeds have, with whole proxies and upstreams.
pub(crate) fn generate_with_upstream(seed: u64) -> Option<Schedule> {
    let random = &mut Random::stream(seed, 21);
    let has_one = !is_routine(seed) && (6..36).contains(&random.below(100));
    has_one.then(|| upstreams::schedule(seed, random))
}

/// Returns a world in which clients and troubles are drawn independently of each other.
pub(crate) fn generate_mixed(seed: u64) -> Schedule {
    let mut schedule = generate_small(seed);
    applications::add(&mut schedule);
    if is_routine(seed) {
        crowd::enlarge(&mut schedule);
    }
    namesakes::add(&mut schedule);
    schedule
}

/// Returns a world with few clients and proxies.
pub(crate) fn generate_small(seed: u64) -> Schedule {
    let random = &mut Random::stream(seed, 2);
    let mut setup = deployment::setup(seed, random);
    if is_routine(seed) {
        return routine::schedule(&setup, random);
    }

    let span = random.pick(&[10_000, 20_000, 40_000]);
    let mut troubles = Troubles::new(&setup, Random::new(random.bits()));
    let kinds: Vec<_> = (0..random.pick(&[1, 2, 3, 3, 4, 4, 6])).map(|_| troubles.draw()).collect();
    // Troubles come in bursts, so that one meets the recovery from another.
    let mut at = random.between(1_000, span / 2);
    for trouble in kinds.iter().cycle().take(kinds.len() + random.pick(&[0, 0, 1, 3, 8])) {
        troubles.add(at, *trouble);
        let gap = random.pick(&[100, 2_000, 8_000, 8_000, span / 2]);
        at = (at + random.between(0, gap)) % span;
    }
    let mut events = troubles.events;
    // Two groups of servers that keep running apart can both grant only after a quarantine.
    let is_split =
        events.iter().any(|(_, it)| matches!(it, Event::Isolate(_, EVER) | Event::Failover(_, Old::LivesOn)));
    let length =
        span + if is_split || random.percent(30) { setup.max_ttl + 15_000 } else { random.pick(&[5_000, 15_000]) };
    // With the default, one change takes as long to simulate as ten other worlds.
    if events.iter().any(|(_, event)| matches!(event, Event::ChangeMembers(..))) && random.percent(95) {
        setup.members_memory = 10_000;
    }
    let times: Vec<Ms> = events.iter().map(|(at, _)| *at).collect();
    events.extend(clients(&setup, &times, random));
    events.extend(bank::clients(&setup));
    events.sort_by_key(|(at, _)| *at);
    Schedule { setup, events, length }
}

/// Whether the seed's world has only one failure at a time.
pub(crate) fn is_routine(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

fn weighted<T: Copy>(random: &mut Random, choices: &[(usize, T)]) -> T {
    random.pick(&choices.iter().flat_map(|(weight, choice)| std::iter::repeat_n(*choice, *weight)).collect::<Vec<_>>())
}

/// A few groups compete all the time. Many more take one lock just before or after the `times` of the troubles.
fn clients(setup: &Setup, times: &[Ms], random: &mut Random) -> Vec<(Ms, Event)> {
    let all = [Kind::Plain, Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit, Kind::Adopted];
    let kinds: Vec<Kind> = (0..random.between(1, 5)).map(|_| random.pick(&all)).collect();
    let (mut events, busy) = (Vec::new(), random.pick(&[0, 1, 2, 4]));
    let near_a_trouble = |random: &mut Random| {
        let distance = random.pick(&[30, 500, 2_000, 6_000]);
        (random.pick(times) + random.between(0, distance * 3 / 2)).saturating_sub(distance)
    };
    for group in 0..busy + random.pick(&[4, 12, 24]) {
        let set = random.pick(&setup.proxies).set;
        let proxies: Vec<usize> = (0..setup.proxies.len()).filter(|proxy| setup.proxies[*proxy].set == set).collect();
        let (size, first) =
            (random.pick(if group < busy { &[1, 2, 2, 4] } else { &[1, 1, 2, 2] }), random.pick(&kinds));
        let (pace, at) = (random.pick(&[600, 3_000, 3_000, setup.max_ttl]), near_a_trouble(random));
        for number in 0..size {
            let kind =
                Some(random.pick(&kinds)).filter(|kind| ![*kind, first].contains(&Kind::Permit)).unwrap_or(first);
            let client = Client { seed: events.len() as u64, lock: 10 * group, kind, ..Client::default() };
            let (client, held) =
                (habits(client, setup.max_ttl, pace, &proxies, random), random.between(0, at.min(3_000)));
            let once = |hold| Event::Run(Client { hold: (hold, hold), repeats: 0, pause: (0, 0), ..client });
            events.push(match number {
                _ if group < busy => (random.between(0, 1_000), Event::Run(client)),
                0 => (at, once(EVER)),
                // Its predecessor.
                _ => (at - held, once(held.saturating_sub(4 * setup.round_trip.1 + 10))),
            });
        }
    }
    if random.percent(10) {
        let programs = Programs { set: random.pick(&setup.proxies).set, pause: 300, ..programs(EVER, random) };
        events.push((near_a_trouble(random), Event::RunPrograms(programs)));
    }
    events
}

pub(crate) fn programs(max_delay: Ms, random: &mut Random) -> Programs {
    let profile = if random.percent(40) { Profile::Mixed } else { random.pick(&Profile::all().collect::<Vec<_>>()) };
    let (clients, pause, impatience) = (random.pick(&[2, 3, 4, 5]), random.pick(&[2, 8, 30]), random.pick(&[0, 3, 10]));
    Programs { seed: random.bits() >> 32, set: 0, lock: 1_000, profile, clients, pause, impatience, max_delay }
}

/// `pace` is the longest time for which it holds a lock.
fn habits(client: Client, max_ttl: Ms, pace: Ms, proxies: &[usize], random: &mut Random) -> Client {
    let elsewhere = Ending::ReleaseAt(random.pick(proxies));
    let client = Client {
        proxy: random.pick(proxies),
        is_balanced: random.percent(30),
        ttl: random.pick(&[0, 0, 0, max_ttl / 2, 2_500]),
        patience: random.percent(15).then(|| random.pick(&[1, 5, 100, 1_000])),
        renewal: weighted(random, &[(1, Renewal::Never), (2, Renewal::Plain)]),
        hold: (0, pace),
        is_erratic: random.percent(20),
        ending: weighted(random, &[(6, Ending::Release), (2, elsewhere), (1, Ending::Quit), (1, Ending::Close)]),
        repeats: 1_000,
        pause: (0, pace.clamp(1_000, 3_000)),
        ..client
    };
    if client.kind == Kind::Adopted {
        return client;
    }
    let is_multi = matches!(client.kind, Kind::Plain | Kind::Shared) && random.percent(15);
    Client {
        more_locks: if is_multi { random.pick(&[1, 2]) } else { 0 },
        owner: random.percent(40).then(|| client.seed.try_into().expect("a small number")),
        wait: random.pick(&[0, 0, 0, 300, 5_000, 20_000]),
        reply_delay: random.pick(&[0, 0, 0, 0, 60]),
        renewal: weighted(random, &[(2, client.renewal), (1, Renewal::Within), (2, Renewal::Session)]),
        ..client
    }
}
