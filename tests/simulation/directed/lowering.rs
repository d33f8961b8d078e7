//! Lowering `max_ttl_ms` while the set is in use.

use super::{HOLDER, ONCE, expect};
use crate::clients::Client;
use crate::hosts::{A, ABC, B, C, P0, P1, PROXIES};
use crate::oracles::Oracle;
use crate::schedule::Event::{self, Call, Cut, Isolate, LowerMaxTtl, Run, Stop};
use crate::schedule::How::Crash;
use crate::schedule::{EVER, Ms, Schedule};
use crate::world::World;

const HIGH: Ms = 40_000;
const LOW: Ms = 5_000;
/// When a lowering that began in the first seconds is complete.
const LOWERED: Ms = HIGH + 15_000;

fn schedule(length: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    Schedule::new(length, events).with(|it| it.max_ttl = HIGH)
}

/// From `at` on, keeps asking the first proxy for lock 0.
fn poller(at: Ms) -> (Ms, Event) {
    (at, Run(Client { ttl: 1_000, repeats: 1_000, pause: (500, 500), ..ONCE }))
}

fn is_exclusive(world: &World) -> bool {
    world.excused(Oracle::Exclusion) == 0
}

fn first_grant_after(world: &World, at: Ms) -> Option<Ms> {
    (0..world.requests().count()).filter_map(|number| world.granted_at(number)).filter(|granted| *granted > at).min()
}

#[test]
fn the_pause_follows_a_lowered_max_ttl() {
    let is_short = |world: &World, lost| first_grant_after(world, lost).is_some_and(|at| at < lost + 2 * LOW);
    let loss = |at| [(at, Call(ABC, "FLUSHALL")), poller(at + 100)];

    let lowered = schedule(LOWERED + 15_000, [(0, LowerMaxTtl(PROXIES, LOW))]).and(loss(LOWERED));
    expect(&lowered, |world| is_short(world, LOWERED));
    expect(&schedule(LOWERED + 15_000, loss(LOWERED)), |world| !is_short(world, LOWERED));

    // A member's data loss only starts the wait again.
    let restarted = [(0, LowerMaxTtl(PROXIES, LOW)), (10_000, Call(A, "FLUSHALL"))];
    expect(&schedule(LOWERED + 35_000, restarted).and(loss(LOWERED + 20_000)), |world| {
        is_short(world, LOWERED + 20_000)
    });
}

#[test]
fn a_lock_from_before_a_lowering_stays_exclusive() {
    for lost_at in [1_010, 3_000, 12_000, 30_000] {
        // The new proxies know the higher value only from the marker that is left.
        let loss = [(lost_at, Stop(PROXIES, Crash, 500)), (lost_at, Call(A | B, "FLUSHALL")), poller(lost_at + 600)];
        let events = [(0, Run(HOLDER)), (1_000, LowerMaxTtl(PROXIES, LOW))];
        expect(&schedule(HIGH + 5_000, events).and(loss), |world| is_exclusive(world) && world.granted_at(0).is_some());
    }
}

/// It keeps the higher setting. With all members it raises the value again, and with two it must obey the lower one.
#[test]
fn a_proxy_that_was_cut_off_from_a_lowering_is_safe() {
    for returns_at in [5_000, HIGH, LOWERED] {
        for unreachable in [0, EVER] {
            let away = [(0, Isolate(P1, returns_at)), (0, Cut(P1, C, unreachable)), (100, LowerMaxTtl(P0, LOW))];
            let holders = [0, 500, 5_000].map(|after| (returns_at + after, Run(Client { proxy: 1, ..HOLDER })));
            let lost_at = returns_at + 6_000;
            let loss =
                [(lost_at, Stop(PROXIES, Crash, 500)), (lost_at, Call(A | B, "FLUSHALL")), poller(lost_at + 600)];

            let has_held = |world: &World| first_grant_after(world, returns_at).is_some_and(|at| at < lost_at);
            expect(&schedule(lost_at + 20_000, away).and(holders).and(loss), |world| {
                is_exclusive(world) && has_held(world)
            });
        }
    }
}
