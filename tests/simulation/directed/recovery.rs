//! The places where two ways of recovery meet: disks, clocks, grace periods and changes of the members.

use super::{HOLDER, ONCE, SESSION, expect, play, rival, story};
use crate::clients::{Client, Ending, Kind, Renewal};
use crate::hosts::{A, ABC, B, C, D, P0, P1, PROXIES};
use crate::oracles::Oracle;
use crate::report::shrink;
use crate::schedule::Event::{Before, Call, ChangeMembers, Cut, FillDisk, Isolate, RaiseMaxTtl, Run, Step, Stop};
use crate::schedule::How::{Clean, Crash, Wipe};
use crate::schedule::{Discovery, EVER, Schedule};
use crate::server::Disk;
use crate::world::{World, run};
use redlock_locks::settings::Refill;

fn is_exclusive(world: &World) -> bool {
    world.excused(Oracle::Exclusion) == 0
}

#[test]
fn a_save_that_fails_or_a_reset_of_the_statistics_stops_no_member() {
    for command in ["BGSAVE", "CONFIG RESETSTAT"] {
        let events =
            [(0, FillDisk(ABC, EVER)), (3_000, Call(ABC, command)), (3_000, Stop(P0, Clean, 0)), rival(10_000)];
        expect(&Schedule::new(12_000, events).trusting(Disk::Shutdown), |world| world.held() == 1);
    }
}

#[test]
fn members_that_crash_on_a_full_disk_vote_after_their_quarantine() {
    let events =
        [(0, Stop(ABC, Clean, 100)), (8_000, FillDisk(ABC, EVER)), (8_100, Stop(ABC, Crash, 100)), rival(75_000)];
    expect(&Schedule::new(76_000, events).trusting(Disk::Shutdown), |world| world.held() == 1);
}

#[test]
fn a_set_that_crashes_with_its_proxies_is_not_called_new() {
    let events = [(0, Stop(ABC, Clean, 100)), (8_000, Stop(ABC | P0, Crash, 100)), (8_000, Stop(P1, Crash, 3_000))];
    let story = story(&Schedule::new(13_000, events).trusting(Disk::Shutdown));
    assert!(story.contains("data loss: no lock") && !story.contains("new set"), "{story}");
}

#[test]
fn a_step_binds_a_proxy_that_starts_later_but_only_for_one_quarantine() {
    for step in [1_800, 100_000] {
        let events = [(0, Run(HOLDER)), (100, Step(ABC, step)), (10_000, Stop(PROXIES, Clean, 0)), rival(64_000)];
        expect(&Schedule::new(65_000, events), |world| {
            is_exclusive(world) && world.granted_at(1).is_some_and(|at| at < 64_100)
        });
    }
}

/// The second proxy has read the clocks only before the restart, which gives it nothing to compare.
#[test]
fn a_step_binds_a_proxy_that_has_missed_a_restart() {
    let restart = [(0, Isolate(P1, 12_000)), (100, Stop(ABC, Clean, 200))];
    let events = [(10_000, Run(HOLDER)), (10_100, Step(ABC, 100_000)), rival(14_000)];
    let schedule = Schedule::new(15_000, restart).and(events).trusting(Disk::Log);
    expect(&schedule, |world| is_exclusive(world) && world.held() == 1);
}

#[test]
fn a_new_epoch_makes_up_for_no_step() {
    for event in [RaiseMaxTtl(1_000), ChangeMembers(ABC | D, P0)] {
        expect(&Schedule::new(12_000, [(0, Run(HOLDER)), (100, Step(ABC, 100_000)), (5_000, event)]), is_exclusive);
    }
}

#[test]
fn a_stall_does_not_inflate_a_step() {
    for stall in [3_000, 7_000] {
        let events = [(0, Isolate(ABC, stall)), (stall - 1, Step(ABC, 300)), rival(10_000)];
        expect(&Schedule::new(12_000, events), |world| world.granted_at(0).is_some_and(|at| at < 10_500));
    }
    play(&Schedule::new(35_000, [(14_112, Isolate(C, 10_200)), (16_430, Step(A | C, 900))]));
}

/// After its stall, the proxy reads the clocks one after another.
#[test]
fn a_step_is_counted_once_for_all_clocks() {
    let events = [(0, Step(ABC, 1_500)), (6, Isolate(P0, 3_000)), (8_000, Run(ONCE))];
    let schedule = Schedule::new(11_000, events).with_settings(|it| it.extra_votes = 1);
    expect(&schedule, |world| world.granted_at(0).is_some_and(|at| at < 9_700));
}

#[test]
fn a_delayed_write_of_a_step_binds_no_later_proxy() {
    let late = [A, B, C].map(|member| (0, Before("store_step", member, 30_000, vec![Stop(PROXIES, Crash, 31_000)])));
    let schedule = Schedule::new(36_000, [(0, Step(ABC, 8_000)), rival(34_000)]).and(late);
    expect(&schedule.with(|it| it.max_ttl = 20_000), |world| world.granted_at(0).is_some());
}

#[test]
fn a_restart_after_a_large_step_is_trusted_when_that_step_has_passed() {
    let events = [(0, Run(HOLDER)), (100, Step(A | B, 20_000)), (15_000, Stop(ABC, Clean, 1_000)), rival(26_000)];
    let schedule = Schedule::new(27_000, events).trusting(Disk::Log).with(|it| it.max_ttl = 20_000);
    expect(&schedule, |world| is_exclusive(world) && world.granted_at(1).is_some());
}

/// The second proxy marks the empty servers first, with incarnations that the first one has seen before.
#[test]
fn a_proxy_that_starts_in_a_total_loss_delays_no_grace_period() {
    let losses = [(0, Stop(P1, Clean, 9_000)), (0, Call(A, "FLUSHALL")), (3_000, Call(B, "FLUSHALL"))];
    let last = [(8_900, Run(Client { ttl: 9_000, ..SESSION })), (9_000, Stop(ABC, Wipe, 10))];
    let schedule = Schedule::new(20_000, losses).and(last).and([(9_000, Isolate(P0, 500))]);
    expect(&schedule, |world| world.held() == 1 && world.lost() == 0);
}

/// C falls silent under a renewal, before the grace period or in it.
#[test]
fn a_silent_member_delays_no_reclaim() {
    for (ttl, silent_at) in [(10_000, 4_800), (21_000, 6_500)] {
        let early = Client { lock: 1, ttl: 3_000, ..SESSION };
        let holders = [(0, Run(Client { ttl, ..SESSION })), (0, Run(early)), (30, Stop(B | C, Crash, 1_400))];
        let schedule = Schedule::new(12_000, holders).and([(silent_at, Isolate(C, EVER))]);
        expect(&schedule, |world| world.storing_at(9_800) == A | B);
    }
}

#[test]
fn a_step_before_a_loss_does_not_quarantine_a_member_that_has_recovered() {
    let schedule = Schedule::new(75_000, [(1_500, Step(ABC, 100_000)), (8_000, Stop(ABC, Wipe, 18_000))]);
    play(&schedule.with_proxies(8).trusting(Disk::Shutdown).with(|it| it.max_ttl = 30_000));
}

#[test]
fn a_log_that_is_switched_off_loses_its_seal() {
    let events =
        [(0, Call(ABC, "CONFIG SET appendonly no")), (2_000, Run(HOLDER)), (3_000, Stop(ABC | PROXIES, Clean, 500))];
    expect(&Schedule::new(10_000, events).trusting(Disk::Log), |world| is_exclusive(world) && world.held() == 1);
}

#[test]
fn the_other_members_refute_a_seal_in_a_log_that_cannot_be_rewritten() {
    let off = [
        (0, FillDisk(A, EVER)),
        (0, Call(A, "CONFIG SET appendonly no")),
        (2_000, Isolate(C, 4_000)),
        (5_000, Run(HOLDER)),
    ];
    let stops = [(5_100, Stop(B, Clean, EVER)), (5_100, Stop(A | C | PROXIES, Crash, 500))];
    expect(&Schedule::new(15_000, off).and(stops).trusting(Disk::Log), |world| {
        is_exclusive(world) && world.held() == 1
    });
}

#[test]
fn two_sets_on_the_same_servers_stop_saving_each_others_seals() {
    for (first, how) in [(Call(ABC, "BGSAVE"), Crash), (Stop(ABC, Clean, 100), Crash), (Call(ABC, "BGSAVE"), Clean)] {
        let locks = [(9_000, Run(HOLDER)), (9_000, Run(Client { lock: 1, proxy: 1, ..HOLDER }))];
        let schedule = Schedule::new(18_000, [(0, first), (9_005, Stop(ABC, how, 500))]).and(locks);
        expect(&schedule.trusting(Disk::Shutdown).with(|it| it.proxies[1].set = 1), |world| {
            is_exclusive(world) && world.held() == 2 && (world.recovered_at(0) < 16_000) == (how == Clean)
        });
    }
}

#[test]
fn two_quarantined_sets_stop_saving_too() {
    let schedule = Schedule::new(10_000, [(0, Stop(ABC, Crash, 100))]).trusting(Disk::Shutdown);
    let world = super::play(&schedule.with(|it| it.proxies[1].set = 1));
    let saves = world.servers[0].statistics.saves;
    assert!((2..10).contains(&saves), "{saves} saves");
}

/// While C is down, one lock is taken and another is released. A may return after the others have begun to vote.
#[test]
fn a_staggered_restart_neither_blocks_a_lock_nor_revives_one() {
    let adopted = Client { kind: Kind::Adopted, ttl: 30_000, renewal: Renewal::Plain, ..HOLDER };
    for down in [1_000, 2_000, 5_000] {
        let locks = [(0, Run(Client { lock: 1, hold: (1_200, 1_200), ..ONCE })), (1_200, Run(adopted))];
        let stops = [(1_000, Stop(C, Clean, 1_500)), (1_500, Stop(B, Clean, 1_000)), (1_500, Stop(A, Clean, down))];
        expect(&Schedule::new(40_000, locks).and(stops).trusting(Disk::Log), |world| {
            world.lost() == 0 && world.counted("refill_write") == 0
        });
    }
}

#[test]
fn a_member_that_restarts_alone_is_refilled_whatever_its_disk_has() {
    let quarantines = |world: &World| world.processes.iter().map(|it| it.counters.quarantines.value()).sum::<u64>();
    let usual = quarantines(&play(&Schedule::new(1, []).trusting(Disk::Log)));
    let schedule = Schedule::new(5_000, [(0, Stop(C, Clean, 2_000)), (100, Run(HOLDER))]);
    expect(&schedule.trusting(Disk::Log), |world| {
        world.counted("refill_write") == 1 && quarantines(world) == usual + 2
    });
}

#[test]
fn a_grace_period_ends_with_its_cause_unless_no_refill_could_follow() {
    let locks =
        [(2_000, Run(Client { ttl: 40_000, ..SESSION })), (2_000, Run(Client { lock: 1, ttl: 12_000, ..SESSION }))];
    let schedule = Schedule::new(50_000, [(0, Isolate(C, 12_000)), (3_000, Stop(B, Wipe, 100))]).and(locks);
    expect(&schedule, |world| world.lost() == 0 && world.recovered_at(1) < 20_000 && world.storing_at(49_000) == ABC);
    expect(&schedule.with_settings(|it| it.refill = Refill::Off), |world| {
        world.truth.sets[0].members[1].since == world.began + 3_000
    });
}

#[test]
fn a_session_lock_that_has_ended_elsewhere_is_not_reclaimed() {
    let owned = Client { ttl: 30_000, owner: Some(1), ..SESSION };
    let released = Client { hold: (100, 100), ending: Ending::ReleaseAt(1), owner: None, ..owned };
    for (first, proxy) in [(released, 1), (owned, 1), (owned, 0)] {
        let events =
            [(0, Run(first)), (200, Run(Client { proxy, ttl: 60_000, ..owned })), (300, Stop(ABC, Clean, 500))];
        expect(&Schedule::new(70_000, events).with(|it| it.disks.fill(Disk::Log)), |world| {
            world.lost() == 0 && world.excused(Oracle::Finality) == 0
        });
    }
}

#[test]
fn an_owners_lock_is_repaired_on_clusters_of_one_shard() {
    let events = [(0, Cut(P0, C, 4_000)), (3_000, Run(Client { owner: Some(1), ttl: 6_000, ..SESSION }))];
    expect(&Schedule::new(30_000, events).with(|it| it.discovery.fill(Discovery::OneShard)), |world| {
        world.storing_at(29_000) == ABC
    });
}

#[test]
fn a_set_recovers_after_the_markers_of_its_grace_period_have_expired() {
    let events = [
        (0, Run(Client { ttl: 15_000, ..SESSION })),
        (100, Stop(A | B, Wipe, 100)),
        (10_000, Stop(PROXIES, Clean, EVER)),
    ];
    expect(&Schedule::new(25_000, events), |world| world.excused(Oracle::Recovery) == 0);
}

#[test]
fn a_set_that_begins_again_with_other_members_waits_only_once() {
    let events = [(0, Stop(A | B, Wipe, 300)), (2_000, ChangeMembers(A | B | D, PROXIES)), (9_000, Stop(A, Wipe, 300))];
    play(&Schedule::new(20_000, events).and([(9_100, Stop(P0, Clean, 2_300)), (11_380, Stop(B, Wipe, 300))]));
}

#[test]
fn a_failure_is_shrunk_to_its_causes() {
    let noise =
        (1..8).flat_map(|it| [(700 * it, Call(C, "SCRIPT FLUSH")), (900 * it, Run(Client { lock: 9, ..ONCE }))]);
    let causes = [(0, Run(HOLDER)), (7_000, Call(A | B, "DEL lock#0"))];
    let schedule = Schedule::new(20_000, noise).and(causes).and([rival(100)]).trusting(Disk::Log);
    let (shrunk, violation) = shrink(&schedule, &run(&schedule).verdict.violations[0]);
    assert_eq!((violation.oracle, shrunk.events.len(), shrunk.length), (Oracle::Exclusion, 2, 7_001), "{shrunk}");
    assert_eq!(shrunk.setup, Schedule::new(0, []).setup);
}
