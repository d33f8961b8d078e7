//! The members and their servers change while locks are held.

use support::Random;

use super::{HOLDER, ONCE, SESSION, expect, play, story};
use crate::clients::Client;
use crate::hosts::{A, ABC, B, C, D, Hosts, NONE, P0, P1, P2, PROXIES, SERVERS};
use crate::oracles::Oracle;
use crate::schedule::Event::{
    self, Begin, Call, ChangeMembers, Cut, Failover, FillMemory, Isolate, Misroute, Reset, Run, Start, Stop,
};
use crate::schedule::How::{self, Wipe};
use crate::schedule::{Discovery, EVER, Ms, Old, Schedule};
use crate::server::Eviction;
use crate::world::{World, run};

/// Clients at both proxies hold and take locks all the time.
fn changing<const N: usize>(length: Ms, events: [(Ms, Event); N]) -> Schedule {
    let client = |number: usize| Client {
        lock: number / 2,
        proxy: number % 2,
        hold: (0, 20_000),
        repeats: usize::MAX,
        pause: (0, 3_000),
        ..ONCE
    };
    let clients = (0..8).map(|number| (0, Run(Client { seed: number as u64, ..client(number) })));
    Schedule::new(length, events).and(clients).with(|it| (it.max_ttl, it.members_memory) = (20_000, 10_000))
}

fn has_members(world: &World, members: Hosts, refills: u64) -> bool {
    world.truth.sets[0].listed == members
        && world.counted("refills") == refills
        && world.excused(Oracle::Exclusion) == 0
}

/// In the end, only the copies protect the locks that the first member granted alone.
#[test]
fn one_member_becomes_two_and_three() {
    let schedule = changing(50_000, [(1_000, ChangeMembers(ABC, PROXIES)), (30_000, Isolate(A, EVER))]);
    expect(&schedule.with(|it| it.members = 1), |world| has_members(world, ABC, 2));
}

#[test]
fn three_members_become_four_and_three_with_a_loss() {
    for (lost, at) in [(A, 2_000), (B, 8_000), (D, 12_000), (A, 41_500), (D, 45_000)] {
        let changes =
            [(1_000, ChangeMembers(ABC | D, P1)), (at, Stop(lost, Wipe, 100)), (40_000, ChangeMembers(A | B | D, P1))];
        expect(&changing(80_000, changes), |world| {
            world.truth.sets[0].listed == A | B | D && world.excused(Oracle::Exclusion) == 0
        });
    }
}

#[test]
fn of_three_that_become_two_neither_refills_the_other() {
    let bare = [(0, Run(Client { lock: 9, ..HOLDER })), (100, Call(B, "DEL lock#9"))];
    let schedule = changing(15_000, [(1_000, ChangeMembers(A | B, P1)), (5_000, Stop(A, Wipe, 100))]).and(bare);
    expect(&schedule, |world| world.truth.sets[0].listed == A | B && world.recovered_at(0) > 20_000);
}

/// D replaces C, which keeps running. The first proxy misses that. It then reaches only C and A, which has restarted.
#[test]
fn a_replaced_member_that_keeps_running_splits_no_set() {
    let split = |at: Ms| {
        let change = [(0, Cut(P0, A, at + 200)), (0, Cut(P0, B, EVER)), (0, ChangeMembers(A | B | D, P1))];
        changing(at + 50_000, change).and([(at, Cut(P1, A, EVER)), (at, Stop(A, Wipe, 100))])
    };
    for at in [3_000, 9_000, 15_000, 40_000] {
        expect(&split(at), |world| world.excused(Oracle::Exclusion) == 0);
    }
    // The control: an operator restores the old list from one witness.
    let begun = run(&split(40_000).and([(45_000, Begin(P0))]));
    assert!(begun.verdict.violations.iter().any(|violation| violation.oracle == Oracle::Exclusion));
}

/// The old master has become a replica, and each lookup returns either server. The new one is quarantined only once.
#[test]
fn what_a_proxy_saw_on_one_server_is_not_held_against_another() {
    for seed in 0..4 {
        let mut random = Random::new(seed);
        let lookups = (15..60).flat_map(|turn| {
            let proxy = random.pick(&[P0, P1]);
            [(200 * turn, Misroute(proxy, random.pick(&[A, NONE]), 200)), (200 * turn, Reset(proxy, A | A.standbys()))]
        });
        let schedule = changing(15_000, [(0, Failover(A, Old::Follows)), (0, Reset(PROXIES, SERVERS))]).and(lookups);
        let world = play(&schedule.with(|it| (it.seed, it.clock_offset) = (seed, 10_000)));
        assert!(world.processes.iter().map(|it| it.counters.refills.value()).sum::<u64>() == 1, "seed {seed}");
    }
}

fn is_replaced_safely(world: &World) -> bool {
    world.masters[0] != 0 && world.excused(Oracle::Exclusion) == 0 && world.granted_at(1).is_some()
}

/// The sentinels promote replicas that they have not listed, while a proxy still reaches all old masters.
#[test]
fn masters_that_are_cut_off_from_their_monitors_stop_voting() {
    for (discovery, old) in [(Discovery::Sentinel, ABC), (Discovery::Cluster, A | B)] {
        let events = [(0, Run(SESSION)), (100, Isolate(old | P0, EVER)), (30_000, Run(Client { proxy: 1, ..ONCE }))];
        let schedule = Schedule::new(31_000, events).with(|it| (it.max_ttl, it.hides_replicas) = (10_000, true));
        expect(&schedule.with(|it| it.discovery.fill(discovery)), is_replaced_safely);
    }
}

#[test]
fn a_proxy_follows_names_that_move() {
    let events = [
        (0, Run(Client { ttl: 3_000, ..SESSION })),
        (100, Failover(ABC, Old::LivesOn)),
        (100, Start(P2)),
        (25_000, Run(Client { proxy: 2, ..ONCE })),
    ];
    let schedule = Schedule::new(26_000, events).with_proxies(3).with(|it| (it.max_ttl, it.late) = (10_000, P2));
    expect(&schedule.with(|it| it.discovery.fill(Discovery::Name)), is_replaced_safely);
}

#[test]
fn evictions_are_noticed_although_info_hides_the_limits() {
    let schedule = changing(5_000, [(1_300, FillMemory(ABC, 0))])
        .with(|it| (it.eviction, it.hides_limits) = (Eviction::Volatile, true));
    expect(&schedule, |world| world.excused(Oracle::Exclusion) == 0 && world.recovered_at(0) > 20_000);
}

/// Its marker has the size of the set, which the proxies' list no longer has.
#[test]
fn a_member_that_evicts_its_record_before_a_change_stays_a_member() {
    let events = [(0, Call(A, "DEL redlock-proxy:members")), (0, ChangeMembers(ABC | D, PROXIES))];
    expect(&Schedule::new(5_000, events), |world| world.truth.sets[0].listed == ABC | D);
}

/// Proxies may act on the previous list for `members_memory_ms`, and the clocks of two proxies may drift apart.
#[test]
fn only_a_replacement_waits_until_the_previous_list_is_over() {
    let change =
        |members| Schedule::new(3_000, [(0, ChangeMembers(members, PROXIES))]).with(|it| it.members_memory = 100_000);
    expect(&change(A | B | D), |world| (103_000..108_000).contains(&world.recovered_at(3)));
    expect(&change(ABC | D), |world| world.recovered_at(3) < 3_000);
    for (members, forecast) in
        [(A | B | D, "d votes in about 104 s"), (A | B | D, "for_ms=163"), (ABC | D, "d votes in about 2 s")]
    {
        let story = story(&change(members));
        assert!(story.contains(forecast), "{story}");
    }
}

/// The first proxy has last read B and C in their quarantine. Since then, D has replaced C, and A has lost its data.
#[test]
fn old_readings_show_no_total_loss() {
    let missed = [
        (0, Call(ABC, "FLUSHALL")),
        (3_000, Cut(P0, B, EVER)),
        (3_000, Cut(P0, A, 47_500)),
        (3_000, Cut(P0, C, 52_000)),
    ];
    let change =
        [(25_000, ChangeMembers(A | B | D, P1)), (50_000, Cut(P1, A, EVER)), (50_000, Stop(A, How::PowerLoss, 100))];
    let schedule = changing(100_000, missed).and(change).with(|it| it.proxies[0].silence_timeout = 60_000);
    expect(&schedule, |world| world.excused(Oracle::Exclusion) == 0 && world.recovered_at(0) > 100_000);
}

/// The set begins again without A. The third proxy starts while C's address leads to a server of the previous set.
#[test]
fn a_proxy_gives_up_a_set_that_no_member_claims() {
    let events = [
        (2_983, Isolate(A, 21_000)),
        (3_059, Failover(B | C, Old::LivesOn)),
        (3_061, Stop(B | C, How::PowerLoss, 660)),
        (5_282, ChangeMembers(B | C | Hosts::one(4), P0 | P1)),
        (13_359, Failover(C, Old::LivesOn)),
    ];
    let schedule = Schedule::new(58_000, events).with_proxies(3);
    let schedule = schedule.with(|it| (it.seed, it.max_ttl, it.round_trip) = (10_100_701, 3_000, (2, 60)));
    expect(&schedule, |world| world.serving(0).count() == 3);
}
