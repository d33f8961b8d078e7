//! Locks of hours and days.

use redlock_locks::settings::EvictionCheck;

use super::{HOLDER, ONCE, SESSION, expect, rival, without};
use crate::clients::{Client, Ending, Kind};
use crate::hosts::{A, ABC, B, C, D, Hosts, MASTERS, NONE, P0, P1, PROXIES};
use crate::oracles::{Key, Oracle, Request};
use crate::schedule::Event::{self, Alone, BeginNow, Call, ChangeMembers, Isolate, Night, Run, Step, Stop};
use crate::schedule::How::{Clean, Crash, Wipe};
use crate::schedule::{DAY, HOUR, Ms, Schedule};
use crate::server::{Disk, Eviction};
use crate::world::World;

const FREEZE: Client = Client { ttl: DAY, is_long: true, hold: (2 * DAY, 2 * DAY), ..HOLDER };
const KINDS: [Kind; 5] = [Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit, Kind::Adopted];

fn quick<const N: usize>(length: Ms, events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(length, events).with(|it| it.max_ttl = 5_000)
}

fn asks(at: Ms, lock: usize, ttl: Ms) -> (Ms, Event) {
    (at, Run(Client { lock, ttl, is_long: true, ..ONCE }))
}

fn is_kept(world: &World) -> bool {
    world.excused(Oracle::Exclusion) == 0 && world.ledger.grants[0].released.is_some()
}

#[test]
fn after_a_total_loss_each_lock_pauses_for_its_own_ttl() {
    let events = [
        (0, Stop(ABC, Wipe, 100)),
        rival(12_000),
        asks(12_000, 1, 30_000),
        asks(35_000, 2, 30_000),
        asks(35_000, 3, HOUR),
        (40_000, Night(None, HOUR)),
        asks(HOUR + 60_000, 4, HOUR),
        asks(HOUR + 60_000, 5, DAY),
    ];
    expect(&quick(HOUR + 65_000, events), |world| {
        world.requests().map(Request::is_granted).eq([true, false, true, false, true, false])
    });
}

#[test]
fn a_short_rival_gets_a_lock_of_which_every_copy_is_lost() {
    let schedule = quick(15_000, [(0, Run(FREEZE)), (1_000, Stop(ABC, Wipe, 100)), rival(12_000)]);
    expect(&schedule, |world| world.granted_at(1).is_some() && world.excused(Oracle::Exclusion) > 0);
}

#[test]
fn that_limit_is_recognised_after_a_step_in_a_quarantine() {
    let events = [(0, Run(FREEZE)), (1_000, Stop(A | B, Wipe, 500)), (4_000, Step(A, 3_600_000)), rival(15_000)];
    let schedule = quick(18_000, events).with(|it| it.members = 2);
    expect(&schedule, |world| world.granted_at(1).is_some() && world.excused(Oracle::Exclusion) > 0);
}

#[test]
fn a_proxy_that_begins_to_watch_evictions_keeps_the_ages() {
    let mut schedule = quick(5_000, [(0, Event::Start(P1)), asks(3_000, 0, DAY)]).with(|it| {
        it.late = P1;
        it.eviction = Eviction::AllKeys;
    });
    schedule.setup.proxies[0].evictions = EvictionCheck::Ignore;
    expect(&schedule, |world| world.granted_at(0).is_some());
}

/// The first member that votes again voids the attempts in flight, which then count their records by a read.
#[test]
fn no_long_lock_is_granted_at_the_moment_when_young_members_begin_to_vote() {
    let asking = |kind, lock| Client { kind, lock, ttl: DAY, is_long: true, repeats: 2_000, pause: (1, 3), ..ONCE };
    for seed in 0..6 {
        let events =
            [(0, Stop(ABC, Wipe, 100)), (5_000, Run(asking(Kind::Plain, 0))), (5_000, Run(asking(Kind::Adopted, 1)))];
        expect(&quick(7_000, events).with(|it| (it.seed, it.round_trip) = (seed, (2, 60))), |it| it.held() == 0);
    }
}

#[test]
fn ending_the_pause_keeps_the_locks_of_the_survivor() {
    for kind in KINDS {
        for ttl in [50_000, DAY] {
            let holder = Client { kind, ttl, ..FREEZE };
            let events =
                [(0, Run(holder)), (2_000, Stop(A | B, Wipe, 100)), (8_000, BeginNow(P0)), asks(15_000, 1, DAY)];
            expect(&Schedule::new(20_000, events), |world| is_kept(world) && world.granted_at(1).is_some());
        }
    }
}

#[test]
fn the_survivors_lock_stays_closed_beside_a_released_one_from_old_snapshots() {
    let stale_locks = [(Kind::Plain, 50_000), (Kind::Plain, 90_000), (Kind::Shared, 90_000)];
    for (kind, (stale_kind, stale_ttl)) in KINDS.into_iter().flat_map(|kind| stale_locks.map(|stale| (kind, stale))) {
        for ends_pause in [false, true] {
            let stale = Client { kind: stale_kind, ttl: stale_ttl, is_long: true, hold: (1_000, 1_000), ..ONCE };
            let events = [
                (0, Run(stale)),
                (500, Call(ABC, "BGSAVE")),
                (3_000, Run(Client { kind, ..FREEZE })),
                (7_000, Stop(A | B, Crash, 100)),
                (12_000, BeginNow(if ends_pause { P0 } else { NONE })),
                rival(95_000),
            ];
            let schedule = Schedule::new(96_000, events).with(|it| it.disks.fill(Disk::Shutdown));
            expect(&schedule, |world| world.granted_at(2).is_none() && world.excused(Oracle::Exclusion) == 0);
        }
    }
}

#[test]
fn a_survivors_leftover_does_not_replace_the_lock_in_current_snapshots() {
    for kind in [Kind::Plain, Kind::Shared, Kind::Adopted] {
        let released = Client { kind, hold: (2_000, 2_000), ..FREEZE };
        let events = [
            (0, Run(released)),
            (1_000, Isolate(C, 12_000)),
            (4_000, Run(FREEZE)),
            (9_000, Call(A | B, "BGSAVE")),
            (10_000, Stop(A | B, Crash, 100)),
            (30_000, Run(Client { kind: Kind::Shared, ..ONCE })),
        ];
        expect(&quick(32_000, events).with(|it| it.disks.fill(Disk::Shutdown)), |world| {
            world.granted_at(2).is_none() && world.ledger.grants[1].released.is_some()
        });
    }
}

#[test]
fn a_lock_ends_on_time_however_often_it_is_copied() {
    let restart = |member: usize| (100, Alone(None, Box::new(Stop(Hosts::one(member % 3), Wipe, 100))));
    for kind in KINDS {
        let holder = Client { kind, ending: Ending::Close, hold: (0, 0), ..FREEZE };
        expect(
            &Schedule::new(100, [(0, Run(holder))]).with(|it| it.is_routine = true).and((0..9).map(restart)),
            |world| {
                let records = world.ledger.locks.range(Key::of(0)..Key::of(1)).flat_map(|(_, lock)| lock.all_records());
                let ends = records.map(|it| it.longest_until - world.began);
                world.counted("refills") == 9 && ends.max().is_some_and(|end| (DAY..DAY + 7_000).contains(&end))
            },
        );
    }
}

#[test]
fn a_member_that_returns_gets_what_it_has_missed_without_the_proxy_that_knew() {
    for kind in KINDS {
        let released = Client { kind, lock: 1, hold: (3_000, 3_000), ..FREEZE };
        let events = [
            (0, Run(released)),
            (1_000, Isolate(C, 20_000)),
            (5_000, Run(Client { kind, ..FREEZE })),
            (8_000, Stop(PROXIES, Crash, 1_000)),
        ];
        expect(&Schedule::new(45_000, events), |world| {
            let left = |lock| {
                let locks = world.ledger.locks.range(Key::of(lock)..Key::of(lock + 1));
                let records = locks.flat_map(|(_, lock)| lock.all_records());
                records
                    .filter(|it| (it.from..it.until).contains(&world.healed_at))
                    .map(|it| it.server)
                    .collect::<Hosts>()
            };
            (left(0), left(1).count()) == (ABC, 0)
        });
    }
}

#[test]
fn a_renewing_holder_keeps_its_lock_through_a_total_loss_with_shorter_validities() {
    let holder = Client { ttl: 90_000, is_long: true, ..SESSION };
    let schedule = Schedule::new(200_000, [(0, Run(holder)), (15_000, Stop(ABC, Wipe, 100))]);
    expect(&schedule.with(|it| it.max_ttl = 30_000), |world| world.lost() == 0);
}

#[test]
fn a_clean_restart_of_all_members_keeps_their_age() {
    let events = [(0, Run(FREEZE)), (2_000, Stop(ABC | PROXIES, Clean, 1_000)), asks(12_000, 1, 31 * DAY)];
    expect(&Schedule::new(15_000, events).trusting(Disk::Shutdown), |it| is_kept(it) && it.granted_at(1).is_some());
}

#[test]
fn a_majoritys_clock_step_makes_the_set_young_only_if_it_is_large() {
    for (step, is_granted) in [(1_500, true), (60_000, false)] {
        let schedule = quick(30_000, [(0, Run(FREEZE)), (1_000, Step(ABC, step)), asks(25_000, 1, DAY)]);
        expect(&schedule, |world| world.granted_at(1).is_some() == is_granted);
    }
}

#[test]
fn a_lock_on_a_bare_majority_survives_the_removal_of_its_members() {
    let events = [(2_000, ChangeMembers(MASTERS & !A & !B, P0 | P1)), asks(70_000, 1, DAY)];
    let schedule = quick(75_000, events).and(without(MASTERS & !ABC, 0, FREEZE));
    expect(&schedule.with(|it| (it.members, it.members_memory) = (5, 10_000)), |world| {
        is_kept(world) && world.granted_at(1).is_some() && world.storing_at(70_000) & D == D
    });
}
