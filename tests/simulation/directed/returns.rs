//! The end of a failure does no harm, and a lesser failure does no more than a greater one.

use redlock_locks::lock::KEY_BLOCKER;
use redlock_locks::settings::Refill;

use super::{HOLDER, ONCE, SESSION, expect, rival};
use crate::canaries::COUNTER_AHEAD;
use crate::clients::{Client, Kind};
use crate::hosts::{A, ABC, B, C, P0, P1, SENTINELS};
use crate::oracles::Oracle;
use crate::schedule::Event::{Before, Call, Cut, FillDisk, Freeze, Isolate, Pause, Run, Step, Stop};
use crate::schedule::How::Wipe;
use crate::schedule::{Discovery, EVER, Event, Ms, Schedule};

const LEADER: Client = Client { ttl: 12_000, ..SESSION };

/// Holds up each of B's next refills for longer than the lock's validity lasts.
fn slow_refills(at: Ms) -> impl Iterator<Item = (Ms, Event)> {
    (0..30).map(move |_| (at, Before("refill_finish", B, 13_000, vec![])))
}

#[test]
fn a_returning_member_costs_no_reclaimed_lock() {
    let schedule =
        |lost| Schedule::new(100_000, [(0, Run(LEADER)), (100, Isolate(C, 30_000)), (3_000, Stop(lost, Wipe, 100))]);
    let barred = schedule(B).with_settings(|it| it.refill = Refill::Off);
    for schedule in [schedule(A | B), barred, schedule(B).and(slow_refills(0))] {
        expect(&schedule, |world| world.lost() == 0 && world.storing_at(40_000).has(2));
    }
}

#[test]
fn a_reclaimed_lock_outlasts_a_restarted_quarantine_without_a_repair() {
    let occupy = Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 100000");
    let events = [(0, Run(LEADER)), (100, Isolate(C, 30_000)), (200, occupy), (3_000, Stop(A | B, Wipe, 100))];
    expect(&Schedule::new(100_000, events), |world| world.lost() == 0);
}

/// B's record could be from an old snapshot, and C's blocker all that protects another holder there.
#[test]
fn a_record_in_a_grace_period_outranks_no_blocker() {
    let block = Call(C, format!("SET lock#0 {KEY_BLOCKER} PX 100000").leak());
    let events = [(0, Run(LEADER)), (100, Isolate(C, 30_000)), (200, block), (3_000, Stop(B, Wipe, 100))];
    let schedule = Schedule::new(45_000, events).with_settings(|it| it.refill = Refill::Off);
    expect(&schedule, |world| world.lost() == 0 && world.counted("repair") == 0);
}

#[test]
fn a_grace_period_lasts_while_one_proxy_needs_it() {
    let events = [(0, Run(LEADER)), (100, Cut(P0, C, EVER)), (100, Cut(P1, C, 12_000)), (3_000, Stop(B, Wipe, 100))];
    expect(&Schedule::new(80_000, events).and(slow_refills(0)), |world| {
        world.lost() == 0 && world.counted("grace periods") == 1 && world.recovered_at(1) < 80_000
    });
}

/// The lock is older than C's failure, or was never on C.
#[test]
fn a_member_that_refuses_writes_bars_no_grace_period() {
    for granted in [0, 2_500] {
        let refusal = [(100, Call(C, "CONFIG SET save '3600 1'")), (100, FillDisk(C, EVER)), (200, Call(C, "BGSAVE"))];
        let schedule = Schedule::new(30_000, refusal).and([(granted, Run(LEADER)), (3_000, Stop(B, Wipe, 100))]);
        expect(&schedule, |world| world.held() == 1 && world.lost() == 0);
    }
}

/// The small step hides in the drift that is allowed for so long an absence. The large one is set right in time.
#[test]
fn a_stored_step_binds_a_proxy_that_was_away() {
    for absence in [(0, Freeze(P1, 56_000)), (0, Isolate(P1, 56_000)), (49_000, Freeze(P1, 7_000))] {
        for (step, correction) in [(500, 0), (40_000, -40_000)] {
            let steps = [(50_200, Step(ABC, step)), (55_000, Step(ABC, correction))];
            let schedule = Schedule::new(62_000, [absence.clone(), (50_000, Run(Client { ttl: 10_000, ..HOLDER }))]);
            expect(&schedule.and(steps), |world| world.excused(Oracle::Exclusion) == 0);
        }
    }
}

#[test]
fn a_proxy_that_is_back_refutes_a_later_step() {
    let events = [(0, Freeze(P1, 5_000)), (6_100, Pause(P0, 600)), rival(6_900), (10_000, Run(ONCE))];
    expect(&Schedule::new(11_000, events), |world| {
        matches!([0, 1].map(|it| world.granted_at(it)), [Some(..6_950), Some(..10_050)])
    });
}

#[test]
fn fencing_counters_are_copied_although_the_refill_is_barred() {
    let fenced = Client { kind: Kind::Fenced, ..ONCE };
    for bar in ["SET redlock-proxy:no-refill upstream", "SET customer:1 Ada"] {
        let first = [(0, Call(A, bar)), (0, Call(A | B, COUNTER_AHEAD)), (0, Isolate(C, 5_000)), (3_000, Run(fenced))];
        let second = [(7_000, Stop(B, Wipe, 100)), (18_000, Isolate(A, EVER)), (21_000, Run(fenced))];
        let schedule = Schedule::new(22_000, first).and(second).with(|it| it.max_ttl = 8_000);
        expect(&schedule, |world| world.held() == 2 && world.excused(Oracle::Fencing) == 0);
    }
}

#[test]
fn one_proxys_host_names_lengthen_the_quarantines_of_all() {
    let events = [(2_000, Cut(P0, ABC | SENTINELS, EVER)), (2_000, Stop(ABC, Wipe, 100))];
    for (discovery, end) in [(Discovery::Address, 12_000), (Discovery::Name, 17_000), (Discovery::Sentinel, 17_000)] {
        let schedule = Schedule::new(20_000, events.clone()).with(|it| {
            it.max_ttl = 10_000;
            it.discovery.fill(discovery);
            it.proxies[1].uses_addresses = true;
        });
        expect(&schedule, |world| (end..end + 2_000).contains(&world.recovered_at(0)));
    }
}
