//! Applications with many locks, readers and permits, in which a waiter must delay only those with which it conflicts.

use super::{HOLDER, ONCE, SESSION, expect};
use crate::canaries::Canary;
use crate::clients::{Client, Kind};
use crate::hosts::{ABC, P0, P1, P2};
use crate::oracles::Reply;
use crate::oracles::{Oracle, Request};
use crate::schedule::Event::{Call, DenyNotices, Run, Stop};
use crate::schedule::{EVER, Event, How, Ms, Schedule};
use crate::world::World;

const WAITER: Client = Client { wait: 60_000, ..ONCE };
const ROUND_TRIP: Ms = 20;
/// The proxies are no longer young.
const START: Ms = 1_500;

fn sites(length: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    Schedule::new(length, events).with_proxies(3).with(|it| it.round_trip = (ROUND_TRIP, ROUND_TRIP))
}

fn is_granted_by(world: &World, request: usize, deadline: Ms) -> bool {
    world.granted_at(request).is_some_and(|at| at <= deadline)
}

#[test]
fn a_held_account_stops_only_the_transfers_that_need_it() {
    for proxies in [1, 3] {
        let transfer = |lock: usize| {
            (START + 300 * lock as Ms, Run(Client { lock, more_locks: 1, proxy: lock % proxies, ..WAITER }))
        };
        let schedule = sites(5_000, [(0, Run(HOLDER))]).and((0..4).map(transfer));
        expect(&schedule, |world| {
            world.requests().skip(2).all(|it| it.is_granted() && it.answered - it.asked <= 2 * ROUND_TRIP)
        });
    }
}

#[test]
fn a_holder_gets_the_other_key_of_a_waiting_rmlock() {
    for proxy in [0, 1] {
        let events = [
            (0, Run(HOLDER)),
            (START, Run(Client { more_locks: 1, proxy, ..WAITER })),
            (2_000, Run(Client { lock: 1, ..ONCE })),
        ];
        expect(&sites(3_000, events), |world| is_granted_by(world, 2, 2_000 + 2 * ROUND_TRIP));
    }
}

#[test]
fn an_rmlock_of_eight_busy_keys_is_granted_within_ten_holds() {
    let package = Client { owner: Some(99), wait: 1_000, waits_again: true, ..WAITER };
    for (hold, waiter) in [(300, WAITER), (3_000, WAITER), (3_000, package)] {
        let worker = |number: usize| {
            let client = Client {
                seed: number as u64,
                lock: number % 8,
                proxy: number % 3,
                hold: (hold, hold),
                repeats: 100,
                ..WAITER
            };
            (hold * number as Ms / 8, Run(client))
        };
        let asked = START + 2 * hold;
        let schedule =
            sites(asked + 10 * hold, (0..16).map(worker)).and([(asked, Run(Client { more_locks: 7, ..waiter }))]);
        expect(&schedule, |world| {
            world.requests().any(|it| it.client.more_locks > 0 && it.is_granted() && it.answered < world.healed_at)
        });
    }
}

#[test]
fn readers_that_wait_are_granted_together() {
    let reader = |number: usize| {
        (START, Run(Client { seed: number as u64, proxy: number % 3, kind: Kind::Shared, wait: 5_000, ..HOLDER }))
    };
    for release in [100, 2_500] {
        let schedule = sites(3_000, [(0, Run(Client { hold: (release, release), ..ONCE }))]).and((0..100).map(reader));
        expect(&schedule, |world| (1..=100).all(|it| is_granted_by(world, it, release.max(START) + 4 * ROUND_TRIP)));
    }
}

#[test]
fn a_waiter_leaves_spare_permits_to_others() {
    let permit = Client { kind: Kind::Permit, ..HOLDER };
    for delay in [0, 10, 30] {
        let events = [(START, Run(Client { wait: 5_000, ..permit })), (START + delay, Run(permit))];
        expect(&sites(3_000, events), |world| world.held() == 2);
    }
}

#[test]
fn a_name_has_one_kind_of_holder() {
    let kinds = [(Kind::Plain, 0), (Kind::Shared, 0), (Kind::Permit, 0), (Kind::Permit, 1)];
    let clients = kinds.map(|(kind, more_permits)| Client { kind, more_permits, ..ONCE });
    let pairs = clients.iter().flat_map(|first| clients.map(|second| (*first, second)));

    for (first, second) in pairs.filter(|(first, second)| first.disagrees_with(second)) {
        let holder = (0, Run(Client { hold: (2_000, 2_000), ..first }));
        let rivals = [0, 5_000].map(|wait| (500 + wait / 10, Run(Client { wait, proxy: 1, ..second })));
        let schedule = sites(4_000, [holder]).and(rivals);
        expect(&schedule, |world| world.granted_at(1).is_none() && is_granted_by(world, 2, 2_000 + 10 * ROUND_TRIP));
        Canary::NoEntries.breaks(Oracle::Exclusion, &schedule);
    }
}

#[test]
fn an_owner_without_takeover_is_a_label() {
    for kind in [Kind::Plain, Kind::Fenced] {
        let thread = Client { kind, owner: Some(1), is_label: true, wait: 5_000, hold: (500, 500), ..ONCE };
        let schedule = sites(4_000, [0, 1, 2].map(|proxy| (100 * proxy as u64, Run(Client { proxy, ..thread }))));
        expect(&schedule, |world| world.requests().all(Request::is_granted));
        Canary::LabelTakesOver.breaks(Oracle::Exclusion, &schedule);
    }
}

#[test]
fn no_reader_passes_a_writer_that_repeats_its_wait() {
    let package = Client { wait: 700, waits_again: true, ..ONCE };
    for proxy in [0, 1] {
        let events = [
            (0, Run(Client { kind: Kind::Shared, hold: (6_000, 6_000), ..ONCE })),
            (START, Run(Client { owner: Some(1), ..package })),
            (2_000, Run(Client { kind: Kind::Shared, owner: Some(2), proxy, ..package })),
        ];
        expect(&sites(7_000, events), |world| {
            let granted_at = |owner| {
                world.requests().find(|it| it.is_granted() && it.client.owner == Some(owner)).map(|it| it.answered)
            };
            granted_at(1).is_some() && granted_at(1) < granted_at(2)
        });
    }
}

#[test]
fn a_writer_that_has_given_up_refuses_no_reader() {
    for proxy in [0, 1] {
        let reader = Client { kind: Kind::Shared, proxy, ..HOLDER };
        let events =
            [(0, Run(reader)), (START, Run(Client { owner: Some(1), wait: 300, ..ONCE })), (START + 400, Run(reader))];
        expect(&sites(3_000, events), |world| is_granted_by(world, 2, START + 800));
    }
}

#[test]
fn a_null_behind_an_rmlock_takes_only_a_question_longer() {
    let events = [(0, Run(Client { more_locks: 1, ..HOLDER })), (START, Run(Client { proxy: 1, ..ONCE }))];
    expect(&sites(3_000, events), |world| {
        world.requests().nth(1).is_some_and(|it| it.reply == Reply::Null && it.answered - it.asked < 4 * ROUND_TRIP)
    });
}

/// Each has only heartbeats to go by, since the waiter's notice is long past.
#[test]
fn a_proxy_that_has_missed_an_idle_waiter_learns_of_it() {
    let reader = Client { kind: Kind::Shared, ..SESSION };
    for absence in [Stop(P2, How::Crash, 4_000), DenyNotices(P2, 2_000), DenyNotices(P1, 2_000)] {
        let events = [
            (0, Run(reader)),
            (1_000, absence),
            (START, Run(Client { proxy: 1, ..WAITER })),
            (8_000, Run(Client { proxy: 2, ..reader })),
        ];
        expect(&sites(9_000, events), |world| world.requests().nth(2).is_some_and(|it| it.reply == Reply::Null));
    }
}

#[test]
fn idle_waiters_follow_a_release_without_a_notice_and_a_dead_proxy() {
    let events = [
        (0, Call(ABC, "SET lock#0 library")),
        (START, Run(WAITER)),
        (2_000, Run(Client { proxy: 1, ..WAITER })),
        (10_000, Stop(P0, How::Crash, EVER)),
        (10_000, Call(ABC, "DEL lock#0")),
    ];
    expect(&sites(13_000, events), |world| is_granted_by(world, 1, 11_250 + 8 * ROUND_TRIP));
}
