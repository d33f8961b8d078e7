//! Applications behind a balancer that reuse their value, with bystanders that read, and a cut link between two sites.

use support::Random;

use super::routine::SHORTEST_TTL;
use crate::clients::{Client, Code, Ending, Kind, Renewal};
use crate::hosts::{A, B, Hosts};
use crate::schedule::{Event, Ms, Schedule};

const REUSED: usize = 700;
const SESSION: usize = 710;
const OVERRUN: usize = 720;
const RETAKEN: usize = 730;

/// Adds them to some of the worlds that have three or more members, and two or more proxies for the first set.
pub(super) fn add(schedule: &mut Schedule) {
    let Schedule { setup, events, length } = schedule;
    let random = &mut Random::stream(setup.seed, 11);
    let proxies: Vec<usize> = (0..setup.proxies.len()).filter(|it| setup.proxies[*it].set == 0).collect();
    let [near, far, ..] = proxies[..] else { return };
    let is_freeze = |event: &Event| matches!(event, Event::Alone(_, failure) if matches!(**failure, Event::Freeze(..)));
    let has_freeze = events.iter().any(|(_, event)| is_freeze(event));
    if setup.members < 3 || !random.percent(if has_freeze { 80 } else { 30 }) {
        return;
    }

    events.extend(reusing(random).map(|client| (0, Event::Run(client))));
    if has_freeze {
        events.extend((RETAKEN..RETAKEN + 3).flat_map(retaking).map(|client| (0, Event::Run(client))));
    }
    if setup.is_routine {
        return;
    }

    let at = random.between(1_000, *length / 2);
    let lasts = random.pick(&[1_500, 4_000, 8_000]);
    events.extend([(near, B), (far, A)].map(|(proxy, member)| (at, Event::Cut(Hosts::proxy(proxy), member, lasts))));

    let session = Client { seed: 710, lock: SESSION, proxy: near, renewal: Renewal::Session, ..Client::default() };
    let session = Client { ttl: SHORTEST_TTL, hold: (1_000, 1_000), ending: Ending::ReleaseAt(far), ..session };
    events.push((at - 500, Event::Run(session)));
    events.extend((OVERRUN..OVERRUN + 4).flat_map(|lock| overrun(lock, random)));
    events.sort_by_key(|(at, _)| *at);
}

/// Returns the rivals for one lock, and a bystander.
fn reusing(random: &mut Random) -> impl Iterator<Item = Client> + use<> {
    let worker = Client {
        lock: REUSED,
        kind: Kind::Adopted,
        code: random.pick(&[Code::Set, Code::Set, Code::Script, Code::Hash, Code::Redisson]),
        is_balanced: true,
        reuses_value: true,
        stays_connected: random.percent(70),
        ttl: SHORTEST_TTL,
        renewal: Renewal::Plain,
        hold: (0, random.pick(&[200, 1_500])),
        repeats: 1_000,
        pause: (0, 600),
        ..Client::default()
    };
    let worker = Client { reenters: worker.code != Code::Set, ..worker };
    let bystander = Client { only_reads: true, pause: (300, 1_500), ..worker };

    let clients = std::iter::repeat_n(worker, random.pick(&[1, 2, 3])).chain([bystander]);
    clients.zip(700..).map(|(client, seed)| Client { seed, ..client })
}

/// Returns a worker that nearly always holds its lock, and a poller. So a release that has waited in a frozen proxy meets
/// a later grant with the same value, and the poller shows whether that ends.
fn retaking(lock: usize) -> [Client; 2] {
    let client = Client { lock, kind: Kind::Adopted, ttl: SHORTEST_TTL, repeats: 1_000, ..Client::default() };
    let client = Client { is_balanced: true, stays_connected: true, ..client };
    let worker = Client { seed: 730, reuses_value: true, hold: (500, 1_500), pause: (0, 20), ..client };
    [worker, Client { seed: 731, pause: (200, 400), ..client }]
}

/// A holder renews as its lock expires, and the next holder keeps it for long.
fn overrun(lock: usize, random: &mut Random) -> [(Ms, Event); 2] {
    let kind = random.pick(&[Kind::Plain, Kind::Shared, Kind::Adopted]);
    let client = Client { seed: 720, lock, kind, is_balanced: true, ..Client::default() };
    let first = Client { ttl: 700, ending: Ending::LateRenewal, ..client };

    let kind = if kind == Kind::Shared { Kind::Plain } else { kind };
    let next = Client { seed: 721, kind, ttl: SHORTEST_TTL, renewal: Renewal::Plain, hold: (30_000, 30_000), ..client };
    [(0, Event::Run(first)), (2_000, Event::Run(next))]
}
