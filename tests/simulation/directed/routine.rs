//! Single failures at their worst moments. The oracles of the routine worlds accept no error and no late reply.

use super::{HOLDER, ONCE, expect, play, rival, without};
use crate::clients::{Client, Code, Ending, Kind, Renewal};
use crate::hosts::{A, ABC, B, C, P0, P1, P2, PROXIES};
use crate::oracles::Oracle;
use crate::schedule::Event::{
    Alone, Before, Call, ChangeMembers, Cut, Freeze, Isolate, Pause, RefuseWrites, Run, Slow, Start, Step, Stop,
};
use crate::schedule::How::{Crash, Wipe};
use crate::schedule::{EVER, Event, Ms, Schedule};

const KINDS: [Kind; 5] = [Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit, Kind::Adopted];

fn routine(length: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    Schedule::new(length, events).with(|it| it.is_routine = true)
}

fn alone(at: Ms, event: Event) -> (Ms, Event) {
    (at, Alone(None, Box::new(event)))
}

#[test]
fn a_bare_majority_is_renewed_and_released_without_a_granter() {
    let failures = [
        Stop(B, Wipe, 300),
        Stop(B, Crash, EVER),
        Isolate(B, EVER),
        RefuseWrites(B, EVER),
        Call(B, "FLUSHALL"),
        Slow(PROXIES, B, 4_000, EVER),
    ];
    for (kind, failure) in KINDS.into_iter().flat_map(|kind| failures.clone().map(|it| (kind, it))) {
        for (renewal, hold) in [(Renewal::Never, 3_000), (Renewal::Plain, 12_000), (Renewal::Within, 12_000)] {
            // Without `WITHIN`, only the proxy that has granted the lock knows that it is valid.
            let is_balanced = renewal != Renewal::Plain || kind == Kind::Adopted;
            let holder = Client { kind, ttl: 10_000, renewal, hold: (hold, hold), is_balanced, ..ONCE };
            let schedule = routine(16_000, without(C, 0, holder)).and([(1_000, failure.clone()), rival(15_000)]);
            expect(&schedule, |world| world.ledger.grants[0].released.is_some() && world.held() == 2);
        }
    }
}

#[test]
fn only_a_plain_renewal_at_another_proxy_waits_for_an_absent_granter() {
    let excused = |renewal, is_balanced| {
        let run = |seed| {
            let holder = Client { seed, ttl: 30_000, renewal, hold: (25_000, 25_000), is_balanced, ..ONCE };
            let world = play(&routine(27_000, without(C, 0, holder)).and([(1_000, Isolate(B, EVER))]));
            world.excused(Oracle::Service)
        };
        (0..4).map(run).sum::<u64>()
    };

    assert!(excused(Renewal::Plain, true) > 0);
    assert_eq!([excused(Renewal::Plain, false), excused(Renewal::Within, true)], [0, 0]);
}

#[test]
fn a_bare_majority_is_taken_over_without_a_granter_while_others_wait() {
    for failure in [Stop(B, Crash, EVER), Isolate(B, EVER), RefuseWrites(B, EVER)] {
        for wait in [0, 300] {
            let owner = Client { owner: Some(0), ..HOLDER };
            let events = [
                (10, Run(Client { wait: 8_000, ..ONCE })),
                (1_000, failure.clone()),
                (3_000, Run(Client { wait, ..owner })),
            ];
            expect(&routine(6_000, without(C, 0, owner)).and(events), |world| {
                world.storing_at(2_900) & C != C && world.granted_at(3).is_some_and(|at| at > 3_000)
            });
        }
    }
}

#[test]
fn a_take_over_outlasts_a_rivals_attempt_on_the_third_member() {
    let owner = Client { owner: Some(0), ..HOLDER };
    let events = [
        (10, Run(Client { wait: 8_000, ..ONCE })),
        (1_000, Stop(B, Crash, EVER)),
        (2_990, Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 450")),
        (3_000, Run(owner)),
    ];
    expect(&routine(6_000, without(C, 0, owner)).and(events), |world| world.granted_at(3).is_some_and(|at| at > 3_400));
}

#[test]
fn a_permit_on_a_bare_majority_is_taken_over_while_others_wait() {
    for failure in [Stop(B, Crash, EVER), Isolate(B, EVER), RefuseWrites(B, EVER)] {
        let other = Client { kind: Kind::Permit, wait: 8_000, ..HOLDER };
        let owner = Client { owner: Some(0), wait: 0, ..other };
        let others = [300, 400, 500, 600].map(|at| (at, Run(other)));
        let schedule = routine(6_000, without(C, 0, owner)).and(others).and([(1_000, failure), (3_000, Run(owner))]);
        expect(&schedule, |world| {
            world.granted_at(5).is_none_or(|at| at >= 6_000) && world.granted_at(6).is_some_and(|at| at > 3_000)
        });
    }
}

/// The take-over goes to B and C, since A's vote comes later.
#[test]
fn a_take_over_outlives_a_failure_between_its_rounds() {
    for kind in [Kind::Plain, Kind::Fenced, Kind::Permit] {
        let owner = Client { kind, owner: Some(0), wait: 5_000, ..HOLDER };
        for delay in 0..16 {
            let events = [
                (0, Slow(PROXIES, A, 40, EVER)),
                (0, Run(owner)),
                (1_000, Run(owner)),
                (1_000 + delay, Isolate(C, EVER)),
            ];
            expect(&routine(7_000, events), |world| world.granted_at(2).is_some_and(|at| (1_000..2_500).contains(&at)));
        }
    }
}

#[test]
fn a_restart_waits_for_the_repair_of_a_dead_proxys_lock() {
    for kind in [Kind::Plain, Kind::Shared, Kind::Adopted] {
        let schedule = routine(20_000, without(C, 0, Client { kind, ..HOLDER }));
        expect(&schedule.and([alone(1_000, Stop(B | P0, Wipe, 300))]), |world| world.storing_at(19_000) == ABC);
    }
}

/// The release through the second proxy reaches C before the first one's `SET`.
#[test]
fn a_restart_waits_for_the_removal_of_a_stray() {
    let holder = Client { ending: Ending::ReleaseAt(1), ..ONCE };
    let schedule = routine(15_000, [alone(0, Cut(P0, C, 900)), (10, Run(holder))]);
    expect(&schedule, |world| world.storing_at(2_000) == C && world.storing_at(14_000).count() == 0);
}

#[test]
fn a_restart_waits_for_a_new_lock_that_a_stray_has_kept_off_a_member() {
    let stray = Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 60000");
    for kind in [Kind::Plain, Kind::Shared, Kind::Adopted] {
        let events = [alone(0, Freeze(P1, 0)), (1_500, stray.clone()), (2_500, Run(Client { kind, ..HOLDER }))];
        expect(&routine(15_000, events), |world| world.storing_at(14_000) == ABC);
    }
}

#[test]
fn a_proxy_that_wakes_releases_no_later_grant() {
    let client = Client { kind: Kind::Adopted, reuses_value: true, ..HOLDER };
    for failure in [Freeze(P0, 1_800), Freeze(P0, 5_000), Pause(P0, 1_800), Pause(P0, 5_000), Isolate(P0, 1_800)] {
        let events = [
            (0, Run(Client { hold: (600, 600), ..client })),
            alone(550, failure),
            (2_000, Run(Client { proxy: 1, ..client })),
        ];
        expect(&routine(9_000, events), |world| world.held() == 2 && world.storing_at(8_000) == ABC);
    }
}

#[test]
fn a_paused_clock_stops_neither_its_proxy_nor_a_new_one() {
    for (pause, start) in [(1_000, 0), (3_000, 0), (3_000, 3_000)] {
        let late = (0..3).map(|proxy| (8_000, Run(Client { proxy, lock: proxy, ..ONCE })));
        let schedule = routine(9_000, [alone(0, Pause(P0, pause)), (pause + start + 20, Start(P2))]).and(late);
        let is_prompt = |at: Option<Ms>| at.is_some_and(|at| at < 8_050);
        expect(&schedule.with_proxies(3).with(|it| it.late = P2), |world| {
            (0..3).all(|it| is_prompt(world.granted_at(it)))
        });
    }
}

/// The second proxy starts between the step and its report, and so has seen none.
#[test]
fn a_proxy_that_did_not_watch_refutes_no_step() {
    let events = [(0, Run(HOLDER)), (50, Freeze(P0, 3_000)), (100, Step(A | B | C, 100_000)), (200, Start(P1))];
    let schedule = Schedule::new(10_000, events).and([(9_000, Run(Client { lock: 1, ..ONCE }))]);
    expect(&schedule.with(|it| it.late = P1), |world| {
        world.granted_at(1).is_none() && world.excused(Oracle::Pauses) > 0
    });
}

#[test]
fn a_bare_majority_outlives_the_removal_of_a_granter() {
    for kind in KINDS {
        // The restarted proxies remember no validity.
        let holder = Client { kind, ttl: 10_000, renewal: Renewal::Within, hold: (12_000, 12_000), ..ONCE };
        let events = [(0, Run(holder)), (1_000, Call(C, "DEL lock#0")), (1_000, ChangeMembers(B | C, PROXIES))];
        expect(&routine(14_000, events), |world| {
            world.truth.sets[0].listed == B | C && world.ledger.grants[0].released.is_some()
        });
    }
}

#[test]
fn a_restart_waits_for_the_replacement_of_an_owners_previous_token() {
    let previous = Call(C, "SET lock#0 owner-1:0123456789012345678901234567890123456789 PX 60000");
    let events = [(0, Run(Client { owner: Some(1), ..HOLDER })), alone(100, previous)];
    expect(&routine(20_000, events), |world| world.counted("take_over") > 0);
}

#[test]
fn a_frozen_proxy_gives_no_used_place_back() {
    let waiter = Client { proxy: 1, wait: 20_000, hold: (3_000, 3_000), ..ONCE };
    let owner = Client { proxy: 0, owner: Some(1), hold: (0, 0), ..waiter };
    let events = [
        (0, Run(waiter)),
        (1_500, Run(owner)),
        alone(1_600, Freeze(P0, 4_000)),
        (2_700, Run(waiter)),
        (4_000, Run(waiter)),
        (4_500, Run(Client { proxy: 1, ..owner })),
    ];
    expect(&routine(12_000, events), |world| {
        world.granted_at(5).is_some() && world.granted_at(5) < world.granted_at(6)
    });
}

#[test]
fn a_rescue_begins_its_wait_behind_a_rivals_attempt() {
    let holder = Client { ttl: 12_000, renewal: Renewal::Plain, ..HOLDER };
    let attempt = Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 3000");
    let schedule = routine(8_000, [(0, Run(holder)), (3_000, attempt), (3_000, Isolate(B, EVER))]);
    expect(&schedule, |world| world.counted("rescue") == 1 && world.storing_at(6_100) == ABC);
}

/// Such a rival has the holder's grant confirmed before it is refused. With two voters, each proposer gets its nearest one.
#[test]
fn rivals_that_read_the_value_do_not_duel_with_the_holder() {
    let racer = |proxy| Client {
        proxy,
        seed: proxy as u64,
        kind: Kind::Adopted,
        code: Code::Script,
        ttl: 10_000,
        hold: (50, 500),
        pause: (50, 150),
        repeats: usize::MAX,
        ..ONCE
    };
    let sites = [Slow(P0, B, 60, EVER), Slow(P1, A, 60, EVER), Slow(P2, A | B, 60, EVER), Stop(C, Crash, EVER)];
    let racers = [0, 1, 2].map(|proxy| (3_000, Run(racer(proxy))));
    let schedule = routine(40_000, sites.map(|event| (0, event))).and(racers).with_proxies(3);
    expect(&schedule, |world| world.held() > 45);
}

/// The step voids the rounds in flight, as the return of the missing member does with those from before its failure.
#[test]
fn a_release_on_a_minority_outlasts_a_new_view() {
    for code in [Code::Set, Code::Hash] {
        let holder = Client { kind: Kind::Adopted, code, hold: (1_000, 1_000), ending: Ending::ReleaseAt(1), ..ONCE };
        let events = [
            (0, Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 3000")),
            (10, Run(holder)),
            (500, Stop(B, Crash, EVER)),
            (500, Before("take_over", A, 100, vec![Step(A | C, 400)])),
        ];
        expect(&Schedule::new(4_000, events), |world| world.ledger.grants[0].released.is_some());
    }
}
