//! Up to twelve proxies with default settings compete for a lock, each at its own distance from each primary.

use std::collections::BTreeSet;

use redlock_locks::lock::Token;
use support::Random;

use super::{ONCE, expect};
use crate::canaries::Canary;
use crate::clients::{Client, Kind};
use crate::hosts::{A, B, Hosts, MASTERS, P1, PROXIES};
use crate::oracles::{Lock, Oracle, Reply};
use crate::schedule::Event::{Cut, DenyNotices, Reset, Run, Slow, Stop};
use crate::schedule::{EVER, How, Ms, Schedule};
use crate::swarm::seeds;
use crate::world::World;

const WORLDS: u64 = 40;
/// Long enough for every waiter to be served.
const LONG_WAIT: Ms = 120_000;
/// When the clients begin, so that the proxies know of a dead primary.
const START: Ms = 1_500;
/// When the first holders release the lock to a queue.
const RELEASE: Ms = 16_000;

struct Sites {
    schedule: Schedule,
    random: Random,
    proxies: usize,
    round_trip: Ms,
    kinds: &'static [Kind],
    has_multi_locks: bool,
}

impl Sites {
    fn new(seed: u64, length: Ms) -> Self {
        use Kind::{Adopted, Fenced, Permit, Plain, Shared};
        let mut random = Random::stream(seed, 4);
        let (proxies, round_trip) = (random.pick(&[2, 3, 3, 6, 12]), random.pick(&[2, 20, 60]));
        let kinds =
            random.pick::<&[Kind]>(&[&[Plain], &[Plain, Fenced], &[Plain, Shared], &[Permit], &[Plain, Adopted]]);
        let dead = random.percent(25).then_some((0, Stop(A, How::Crash, EVER)));
        let schedule = Schedule::new(length, dead)
            .with_proxies(proxies)
            .with_settings(|it| it.rotation = random.below(5))
            .with_settings(|it| it.attempts += seed % 2)
            .with(|it| {
                (it.seed, it.members, it.round_trip, it.jitter) =
                    (seed, random.pick(&[3, 3, 4, 5]), (1, round_trip), round_trip / 20);
            });
        Self { schedule, proxies, round_trip, kinds, has_multi_locks: kinds != [Permit] && random.percent(20), random }
    }

    /// Adds a client of a random kind.
    fn add(&mut self, at: Ms, client: Client) {
        let (number, kind) = (self.schedule.events.len(), self.random.pick(self.kinds));
        let kind = if kind == Kind::Adopted && client.wait > 0 { Kind::Plain } else { kind };
        let is_multi = self.has_multi_locks && matches!(kind, Kind::Plain | Kind::Shared);
        let (lock, more_locks) = if is_multi { self.random.pick(&[(0, 0), (0, 1), (1, 1), (0, 2)]) } else { (0, 0) };
        let owner = (kind != Kind::Adopted && (client.owner.is_some() || self.random.percent(30))).then_some(number);
        self.schedule
            .events
            .push((START + at, Run(Client { seed: number as u64, kind, lock, more_locks, owner, ..client })));
    }

    /// All request a free lock at about the same time.
    fn races(seed: u64) -> Schedule {
        let mut sites = Self::new(seed, START + 9_000);
        for race in 0..3 {
            let spread = sites.random.pick(&[0, 0, sites.round_trip / 2, 3 * sites.round_trip]);
            for number in 0..sites.proxies + sites.random.pick(&[0, 0, 4]) {
                let at = 3_000 * race + sites.random.between(0, spread);
                sites.add(at, Client { proxy: number % sites.proxies, hold: (1_500, 1_500), ..ONCE });
            }
        }
        sites.schedule
    }

    /// Clients request the lock repeatedly, and this percentage of them waits.
    fn loops(seed: u64, waiting: u64) -> Schedule {
        let mut sites = Self::new(seed, START + 10_000);
        let tolerance = 50 + 2 * sites.round_trip;
        let (hold, pause) =
            (sites.random.pick(&[0, 20, tolerance]), sites.random.pick(&[0, sites.round_trip, 3 * tolerance]));
        for number in 0..sites.proxies + sites.random.pick(&[0, 0, 4]) {
            let wait = if sites.random.percent(waiting) {
                sites.random.pick(&[LONG_WAIT, LONG_WAIT, 3 * tolerance])
            } else {
                0
            };
            let (repeats, pause) =
                if wait == 0 { (11, if waiting == 0 { pause } else { tolerance }) } else { (3, pause) };
            let at = sites.random.between(0, pause);
            sites.add(
                at,
                Client { proxy: number % sites.proxies, wait, hold: (hold, hold), repeats, pause: (0, pause), ..ONCE },
            );
        }
        sites.schedule
    }

    /// Waiters arrive one by one while the lock is held. The first is at the second proxy.
    fn queue(seed: u64, waiter: Client) -> Self {
        let mut sites = Self::new(seed, RELEASE + 10_000);
        let holder = Client { wait: LONG_WAIT, hold: (RELEASE - START, RELEASE - START), ..ONCE };
        let holders = match sites.kinds {
            [Kind::Permit] => vec![Client { kind: Kind::Permit, ..holder }; 2],
            _ => vec![Client { more_locks: if sites.has_multi_locks { 2 } else { 0 }, ..holder }],
        };
        sites.schedule.events.extend(holders.into_iter().map(|holder| (START, Run(holder))));
        let mut at = 1_000;
        for number in 0..sites.random.pick(&[6, 12, 18]) {
            let proxy = if number == 0 { 1 } else { sites.random.below(sites.proxies) };
            sites.add(at, Client { proxy, wait: LONG_WAIT, ..waiter });
            at += sites.random.pick(&[1, 60 + 3 * sites.round_trip, 300]);
        }
        sites
    }
}

/// Whether no request gets an error, and no long wait expires.
fn is_served(world: &World) -> bool {
    let is_fine = |reply: &Reply, wait| !matches!((reply, wait), (Reply::Error(_), _) | (Reply::Null, LONG_WAIT));
    world.held() > 0 && world.requests().all(|request| is_fine(&request.reply, request.client.wait))
}

/// Whether each grant to a queue follows the previous one within 12 round trips and `slack`. That allows for a split
/// vote, but not for polling.
fn is_brisk(world: &World, slack: Ms) -> bool {
    let release = world.ledger.grants[0].ended.unwrap_or(0);
    let grants = world.requests().filter(|it| it.is_granted() && (release..world.healed_at).contains(&it.answered));
    let times: Vec<Ms> = grants.map(|it| it.answered).chain([release]).collect::<BTreeSet<_>>().into_iter().collect();
    let is_stalled = world.requests().any(|it| it.answered >= world.healed_at && it.client.proxy == 0);
    !is_stalled && times.windows(2).all(|pair| pair[1] - pair[0] <= 12 * world.setup.round_trip.1 + slack)
}

/// Whether a queue needs about one attempt for each grant. A waiter that several holders block tries after each.
fn is_thrifty(world: &World) -> bool {
    let records = world.ledger.locks.values().flat_map(Lock::all_records);
    let queued = records.filter(|it| (world.began + RELEASE..world.healed_at).contains(&it.from));
    let attempts: BTreeSet<_> = queued.map(|record| Token::grant_in(&record.value)).collect();
    let probes = world.ledger.requests.iter().filter(|it| it.is_probe() && it.asked > world.began + RELEASE).count();
    let has_joint_holders = world.requests().any(|it| it.client.more_locks > 0 || it.client.kind == Kind::Shared);
    2 * attempts.len().saturating_sub(probes) <= world.held() * if has_joint_holders { 4 } else { 3 }
}

#[test]
fn a_race_has_its_winners() {
    seeds(WORLDS).for_each(|seed| expect(&Sites::races(seed), is_served));
    Canary::TwoAttempts.breaks_one_of(Oracle::TrueNull, Sites::races);
}

#[test]
fn clients_that_poll_and_wait_take_turns() {
    seeds(3 * WORLDS).for_each(|seed| expect(&Sites::loops(seed, 50 * (seed % 3)), is_served));
}

#[test]
fn a_queue_is_served_in_order_and_without_waste() {
    let queue = |seed| Sites::queue(seed, ONCE).schedule;
    seeds(WORLDS)
        .for_each(|seed| expect(&queue(seed), |world| is_served(world) && is_brisk(world, 100) && is_thrifty(world)));
    Canary::NoticesLost.breaks_one_of(Oracle::Order, queue);
    assert!((0..WORLDS).any(|seed| !is_brisk(&Canary::NoticesLost.run(&queue(seed)), 100)));
    assert!((0..WORLDS).any(|seed| !is_thrifty(&Canary::AcquiresLost.run(&queue(seed)))));
}

#[test]
fn owners_keep_their_places_through_reconnects_and_a_rolling_restart() {
    for seed in seeds(WORLDS) {
        let sites = Sites::queue(seed, Client { owner: Some(0), patience: (seed % 2 == 0).then_some(6_000), ..ONCE });
        let restarts = (0..sites.proxies)
            .filter(|_| seed % 2 == 1)
            .map(|it| (8_500 + 550 * it as Ms, Stop(Hosts::proxy(it), How::Clean, 0)));
        expect(&sites.schedule.and(restarts), |world| {
            is_served(world) && world.requests().any(|it| it.reply == Reply::Closed)
        });
    }
}

#[test]
fn proxies_that_die_lose_their_quorum_or_hear_no_notices_do_not_stall_the_queue() {
    for seed in seeds(2 * WORLDS) {
        let mut sites = Sites::queue(seed, ONCE);
        let victims = (1..sites.proxies)
            .filter(|it| *it == 1 || sites.random.percent(25))
            .map(Hosts::proxy)
            .fold(Hosts::default(), |all, it| all | it);
        let majority = Hosts::range(0..sites.schedule.setup.members.div_ceil(2));
        let fault = match seed % 3 {
            0 => Stop(victims, How::Crash, EVER),
            1 => Cut(victims, majority, EVER),
            _ => DenyNotices(victims, EVER),
        };
        let at = RELEASE - sites.random.pick(&[100, 400, 2_500]);
        expect(&sites.schedule.and([(at, fault), (at, Reset(victims, majority))]), |world| is_brisk(world, 3_000));
    }
}

#[test]
fn a_waiter_is_granted_over_round_trips_of_seconds() {
    for seed in seeds(WORLDS / 2) {
        let (mut sites, round_trip) = (Sites::new(seed, 60_000), 1_000 * (1 + seed % 2));
        for proxy in 0..2 {
            let at = sites.random.between(0, 4 * round_trip);
            sites.add(at, Client { proxy, wait: LONG_WAIT, ..ONCE });
        }
        let schedule = sites.schedule.and([(START, Slow(PROXIES, MASTERS, round_trip, EVER))]);
        expect(&schedule, |world| (0..2).all(|request| world.granted_at(request).is_some_and(|at| at < 60_000)));
    }
}

/// A release reaches the members while a waiter's first attempt does, so the attempt awaits two that are silent.
#[test]
fn a_waiter_keeps_its_place_while_its_first_attempt_is_undecided() {
    for seed in seeds(WORLDS) {
        let waiter = Client { wait: LONG_WAIT, ..ONCE };
        let events = [
            (START, Run(Client { hold: (1_000, 1_000), ..ONCE })),
            (START + 950, Cut(P1, A | B, 1_000)),
            (START + 1_000 + seed % 20, Run(Client { proxy: 1, ..waiter })),
            (START + 1_120, Run(Client { proxy: 2, ..waiter })),
        ];
        let schedule = Schedule::new(START + 4_000, events)
            .with_proxies(3)
            .with_settings(|it| it.node_timeout = 500)
            .with(|it| (it.seed, it.members, it.round_trip) = (seed, 5, (1, 20)));
        expect(&schedule, |world| is_served(world) && world.granted_at(1) < world.granted_at(2));
    }
}
