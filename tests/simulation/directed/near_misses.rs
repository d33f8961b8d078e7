//! For each excuse of exclusion, a history that comes close to it. The lock's records are then deleted, as by a bug, and the
//! oracle must not excuse that.

use redlock_locks::settings::{EvictionCheck, NewSet, Quarantine};

use super::{HOLDER, ONCE, SESSION, play, story};
use crate::clients::{Client, Renewal};
use crate::hosts::{A, ABC, B, C, D, Hosts, MASTERS, P0, P1, PROXIES};
use crate::oracles::Oracle;
use crate::schedule::Event::{self, Break, Call, ChangeMembers, Cut, Failover, FillMemory, Run, Start, Step, Stop};
use crate::schedule::How::{Crash, Wipe};
use crate::schedule::{DAY, EVER, Ms, Old, Schedule};
use crate::server::{Disk, Eviction};
use crate::world::run;

fn held<const N: usize>(events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(9_000, [(0, Run(HOLDER))]).and(events)
}

#[track_caller]
fn is_no_excuse(schedule: Schedule, deleted: Hosts) {
    assert_eq!(play(&schedule).excused(Oracle::Exclusion), 0, "{}", story(&schedule));

    let at = schedule.length - 3_000;
    let schedule = schedule.and([(at, Call(deleted, "DEL lock#0"))]);
    assert!(run(&schedule).verdict.violations.iter().any(|it| it.oracle == Oracle::Exclusion), "{}", story(&schedule));
}

#[test]
fn a_break_of_the_owners_previous_grant() {
    let owner = Client { owner: Some(1), ..HOLDER };
    let previous = Call(ABC, "SET lock#0 owner-1:0123456789012345678901234567890123456789 PX 60000");
    is_no_excuse(Schedule::new(9_000, [(0, previous), (100, Break(0)), (2_000, Run(owner))]), B | C);
}

#[test]
fn an_unseen_step_that_is_smaller_than_the_overlap() {
    is_no_excuse(held([(100, Stop(PROXIES, Crash, 500)), (200, Step(ABC, 1_000))]), B | C);
}

#[test]
fn a_step_that_only_another_proxy_has_not_seen() {
    let schedule = held([(100, Step(A, 100_000)), (200, Start(P1)), (300, Stop(P1, Crash, EVER))]);
    is_no_excuse(schedule.with(|it| it.late = P1), ABC);
}

#[test]
fn an_unnoticed_loss_on_another_member() {
    is_no_excuse(held([(100, Step(A, 1_000)), (101, Step(A, -1_000))]), B | C);
}

#[test]
fn an_operators_save_on_another_member() {
    is_no_excuse(held([(100, Call(A, "BGSAVE")), (101, Stop(A, Crash, 100))]).trusting(Disk::Shutdown), B | C);
}

#[test]
fn ignored_evictions_on_another_member() {
    let schedule = held([(100, FillMemory(A, 100))]).with(|it| it.eviction = Eviction::Volatile);
    is_no_excuse(schedule.with_settings(|it| it.evictions = EvictionCheck::Ignore), B | C);
}

#[test]
fn a_restart_of_another_member_without_a_quarantine() {
    is_no_excuse(held([(100, Stop(A, Wipe, 100))]).with_settings(|it| it.quarantine = Quarantine::Off), B);
}

#[test]
fn a_set_that_began_at_once_just_before_the_grant() {
    let schedule = Schedule::new(9_000, [(0, Stop(ABC | PROXIES, Wipe, 100)), (2_000, Run(HOLDER))]);
    is_no_excuse(schedule.with_settings(|it| it.new_set = NewSet::AtOnce), B | C);
}

#[test]
fn a_replaced_server_that_forms_a_quorum_in_no_proxys_view() {
    let schedule = held([(100, Failover(A, Old::LivesOn)), (3_000, Cut(P0, B, EVER)), (3_000, Cut(P1, C, EVER))]);
    is_no_excuse(schedule.with(|it| it.members = 5), MASTERS & !A);
}

#[test]
fn an_outdated_list_whose_members_have_their_data() {
    is_no_excuse(held([(100, ChangeMembers(ABC | D, P0))]), ABC);
}

#[test]
fn a_majoritys_loss_of_a_long_lock_that_one_member_still_has() {
    let events = [(0, Run(Client { ttl: DAY, is_long: true, ..HOLDER })), (6_000, Stop(A | B, Wipe, 100))];
    is_no_excuse(Schedule::new(20_000, events).with(|it| it.max_ttl = 5_000), A | B);
}

#[test]
fn a_reclaim_just_before_its_holders_own_release() {
    let first = Client { ttl: 9_000, renewal: Renewal::Within, hold: (5_900, 5_900), ..ONCE };
    let events = [(0, Run(first)), (100, Stop(ABC, Wipe, 100)), (6_000, Run(Client { wait: 30_000, ..SESSION }))];
    is_no_excuse(Schedule::new(18_000, events).with(|it| it.max_ttl = 10_000), ABC);
}
