//! Records that outlast their locks are deleted, but never while a client can come to rely on one.

use super::{HOLDER, ONCE, expect, rival};
use crate::clients::{Client, Ending, Kind, Renewal};
use crate::hosts::{A, ABC, B, C, NONE, P0, P1, PROXIES};
use crate::schedule::Event::{Alone, Before, Call, Cut, Hold, Isolate, Run, Slow, Step, Stop};
use crate::schedule::How::Wipe;
use crate::schedule::{EVER, Event, Ms, Schedule};

const KINDS: [Kind; 3] = [Kind::Plain, Kind::Shared, Kind::Adopted];
const CRASHED: Client = Client { ttl: 12_000, ending: Ending::Close, ..ONCE };
const NEXT: Client = Client { seed: 1, proxy: 1, ttl: 10_000, renewal: Renewal::Plain, ..HOLDER };

/// The two failures that prolong C's record of a lock that is taken at 100 ms.
fn prolonging() -> [(Ms, Event); 2] {
    [(0, Isolate(C, 9_000)), (1_000, Step(C, -120_000))]
}

fn routine(length: Ms, (at, failure): (Ms, Event)) -> Schedule {
    Schedule::new(length, [(at, Alone(None, Box::new(failure)))]).with(|it| it.is_routine = true)
}

#[test]
fn a_record_that_the_check_has_found_goes_with_its_lock() {
    for (kind, failure) in KINDS.into_iter().flat_map(|kind| prolonging().map(|it| (kind, it))) {
        let schedule = routine(22_000, failure).and([(100, Run(Client { kind, ttl: 20_000, ..CRASHED }))]);
        expect(&schedule, |world| world.storing_at(20_000) == ABC && world.storing_at(20_600) == NONE);
    }
}

#[test]
fn a_held_lock_keeps_a_record_that_outlasts_it() {
    for kind in KINDS {
        let holder = Client { kind, ttl: 10_000, renewal: Renewal::Plain, ..HOLDER };
        let schedule = routine(40_000, (1_000, Step(C, -120_000))).and([(100, Run(holder))]);
        expect(&schedule, |world| (1..40).all(|second| world.storing_at(second * 1_000) == ABC));
    }
}

#[test]
fn a_restart_waits_for_a_stray_that_a_backward_step_has_prolonged() {
    let events = [
        (100, Run(Client { ttl: 1_000, ..CRASHED })),
        (500, Step(C, -600_000)),
        (2_000, Alone(None, Box::new(Isolate(P1, 0)))),
    ];
    let schedule = Schedule::new(12_000, events).with(|it| it.is_routine = true);
    expect(&schedule, |world| world.storing_at(1_900) == C && world.storing_at(11_000) == NONE);
}

#[test]
fn even_a_brief_hold_keeps_an_expired_lock_from_returning() {
    for kind in [Kind::Plain, Kind::Adopted] {
        let late = Client { kind, ttl: 3_000, ending: Ending::RenewalAfter(3_000), ..ONCE };
        let events = [(100, Run(late)), (500, Step(C, -40_000)), rival(3_500), (5_900, Isolate(A, 5_000))];
        expect(&Schedule::new(12_000, events), |world| world.held() == 2 && world.counted("revivals") == 0);
    }
}

#[test]
fn a_lost_renewals_record_is_deleted_without_a_next_holder() {
    for kind in KINDS {
        let late = Client { kind, ttl: 20_000, ending: Ending::RenewalAfter(500), ..ONCE };
        let schedule = Schedule::new(30_000, [(100, Run(late)), (500, Step(C, -2_000))]);
        // An adopted lock's renewal reads first, and so prolongs nothing.
        let prolonged = if kind == Kind::Adopted { NONE } else { C };
        expect(&schedule, |world| world.storing_at(24_000) == prolonged && world.storing_at(27_000) == NONE);
    }
}

/// The owner's previous record on B expires between the attempt's two rounds, and C has a rival's.
#[test]
fn a_take_over_that_replaced_nothing_is_withdrawn() {
    let events = [
        (0, Call(B, "SET lock#0 owner-1:0123456789012345678901234567890123456789 PX 200")),
        (0, Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 200")),
        (0, Before("take_over", B, 300, Vec::new())),
        (10, Run(Client { owner: Some(1), ..ONCE })),
    ];
    expect(&Schedule::new(2_000, events), |world| world.held() == 1 && world.storing_at(1_000) == NONE);
}

/// Each step of the deletion is held up in turn, while a member fails and the expired lock is renewed.
#[test]
fn no_delay_of_a_deletion_gives_two_holders() {
    let mut renewals = 0;
    for delay in (8_000..10_400).step_by(100) {
        for (held_at, held) in [(20_800, Hold(P1, C, 4_000)), (21_000, Hold(P1, A, 2_000)), (21_000, Cut(P1, B, 2_000))]
        {
            let late = Client { ttl: 14_000, ending: Ending::RenewalAfter(delay), ..ONCE };
            let events = [
                (0, Slow(PROXIES, ABC, 100, EVER)),
                (100, Run(late)),
                (1_000, Step(C, -60_000)),
                (14_500, Run(Client { hold: (1_500, 1_500), ..NEXT })),
                (held_at + delay % 700, held),
                (21_500, Stop(A, Wipe, 100)),
                (21_500, Cut(P0, B, 500)),
                rival(27_000),
            ];
            expect(&Schedule::new(28_000, events), |world| {
                renewals += world.counted("renewals after expiry");
                true
            });
        }
    }
    assert_eq!(renewals, 72);
}
