//! What may follow a release that has missed a member, has waited in its proxy, or has not been sent at all.

use super::{HOLDER, ONCE, SESSION, expect, without};
use crate::clients::{Client, Code, Ending, Kind, Renewal};
use crate::hosts::{A, ABC, B, C, P0, P1};
use crate::oracles::Reply;
use crate::schedule::Event::{Alone, Call, Cut, Freeze, Isolate, RefuseWrites, Run, Stop};
use crate::schedule::How::Wipe;
use crate::schedule::{EVER, Event, Ms, Schedule};
use crate::world::World;

const WORKER: Client = Client { kind: Kind::Adopted, reuses_value: true, ttl: 30_000, ..HOLDER };

/// A lock is released through the second proxy, and its delete misses A until 9 s.
fn across_cut(client: Client, sequel: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    let released = Client { hold: (1_000, 1_000), ending: Ending::ReleaseAt(1), ..client };
    Schedule::new(14_000, [(0, Run(released)), (500, Cut(P0, B, 8_500)), (500, Cut(P1, A, 8_500))]).and(sequel)
}

fn tombstones(world: &World) -> usize {
    ABC.iter().map(|server| world.servers[server].store.count_strings("ended")).sum()
}

#[test]
fn a_reused_value_does_not_reenter_a_released_lock() {
    for code in [Code::Script, Code::Hash, Code::Redisson] {
        let worker = Client { code, ..WORKER };
        let rival = Client { seed: 1, proxy: 1, ..worker };
        expect(&across_cut(worker, [(4_000, Run(worker)), (12_000, Run(rival))]), |world| {
            world.requests().nth(1).is_some_and(|it| it.reply == Reply::Null) && world.granted_at(2).is_some()
        });
    }
}

#[test]
fn a_leftover_does_not_answer_for_the_next_holder() {
    for seed in 1..6 {
        let next = Client { seed, proxy: 1, hold: (1_000, 1_000), ending: Ending::ReleaseAt(0), ..WORKER };
        // A poller has made the leftover a lasting record.
        let sequel = [(2_000, Run(Client { seed: 9, code: Code::Hash, ..WORKER })), (5_000, Run(next))];
        expect(&across_cut(WORKER, sequel), |world| world.ledger.grants[1].released.is_some());
    }
}

#[test]
fn neither_a_bystander_nor_a_session_revives_a_released_lock() {
    let bystander = (3_000, Run(Client { only_reads: true, ..WORKER }));
    let next = (7_000, Run(Client { proxy: 1, ..ONCE }));
    let session = |kind| across_cut(Client { kind, ttl: 10_000, ..SESSION }, [next.clone()]);

    for schedule in [across_cut(WORKER, [bystander, next.clone()]), session(Kind::Plain), session(Kind::Shared)] {
        expect(&schedule, |world| world.storing_at(6_900) == A && world.granted_at(1).is_some());
    }
}

#[test]
fn tombstones_go_once_every_member_has_confirmed_the_delete() {
    let session = Client { ending: Ending::ReleaseAt(1), hold: (0, 0), ..SESSION };
    for client in [Client { hold: (0, 0), ..WORKER }, session] {
        expect(&Schedule::new(1_000, [(0, Run(client))]), |world| world.held() == 1 && tombstones(world) == 0);
        expect(&Schedule::new(2_000, without(C, 0, client)), |world| tombstones(world) >= 2);
    }
}

#[test]
fn a_refill_copies_the_tombstones_of_an_outage() {
    let schedule = Schedule::new(5_000, [(0, Stop(C, Wipe, 2_000)), (100, Run(Client { hold: (0, 0), ..WORKER }))]);
    // The proxy that would retry its delete has gone by then.
    expect(&schedule.and([(1_000, Stop(P0, Wipe, 500))]), |world| tombstones(world) == 3);
}

#[test]
fn a_frozen_proxy_releases_no_later_grant_of_a_connected_client() {
    let client = Client { proxy: 1, stays_connected: true, ..WORKER };
    for lasts in [1_800, 5_000] {
        let events = [
            (0, Run(Client { hold: (600, 600), ending: Ending::ReleaseAt(0), ..client })),
            (550, Alone(None, Box::new(Freeze(P0, lasts)))),
            (2_000, Run(client)),
        ];
        let schedule = Schedule::new(9_000, events).with(|it| it.is_routine = true);
        expect(&schedule, |world| world.held() == 2 && world.storing_at(8_000) == ABC);
    }
}

#[test]
fn a_repair_removes_what_a_late_renewal_has_left() {
    let mut strays = 0;
    for (seed, kind) in (0..24).zip([Kind::Plain, Kind::Shared, Kind::Adopted].into_iter().cycle()) {
        let late = Client { seed, kind, ttl: 700, ending: Ending::LateRenewal, ..ONCE };
        let next = Client { ttl: 10_000, renewal: Renewal::Plain, ..HOLDER };
        let events = [(0, Run(late)), (2_000, Run(next)), (12_000, Stop(C, Wipe, 1_000))];
        let schedule = Schedule::new(26_000, events).with(|it| (it.seed, it.round_trip) = (seed, (2, 60)));

        expect(&schedule, |world| {
            strays += usize::from(world.storing_at(1_900).count() == 1);
            world.granted_at(1).is_none() || !world.ledger.grants[1].is_lost
        });
    }
    assert!(strays >= 3, "only {strays} renewals have left a stray");
}

#[test]
fn a_reentry_is_in_time_although_a_granter_freezes_after_the_race() {
    let rival = Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 80");
    for (seed, round_trip) in (0..24).zip([2, 20, 60].into_iter().cycle()) {
        let worker = Client { seed, code: Code::Redisson, reenters: true, is_balanced: true, ..WORKER };
        let schedule = Schedule::new(6_000, [(0, rival.clone()), (0, Run(worker)), (1 + round_trip, Isolate(B, EVER))]);
        let schedule = schedule.with(|it| (it.is_routine, it.round_trip) = (true, (round_trip, round_trip)));
        expect(&schedule, |world| world.held() == 1 && world.lost() == 0);
    }
}

/// The refusals begin during each step of a re-entry, of a reader's confirmation, and of the repair.
#[test]
fn a_reentry_is_in_time_although_a_granter_refuses_writes() {
    for seed in 0..120 {
        let rival = Call(C, "SET lock#0 0123456789012345678901234567890123456789 PX 300");
        let worker = Client { seed, code: Code::Hash, reenters: true, is_balanced: true, ..WORKER };
        let reader = Client { seed: 1_000, only_reads: true, repeats: 100, pause: (50, 150), ..worker };
        let events = [(0, rival), (0, Run(worker)), (0, Run(reader)), (60 + 6 * seed, RefuseWrites(B, EVER))];
        let schedule = Schedule::new(5_000, events).with_proxies(3);
        let schedule = schedule.with(|it| (it.seed, it.is_routine, it.round_trip) = (seed, true, (60, 60)));
        expect(&schedule, |world| world.held() == 1 && world.lost() == 0);
    }
}

/// B misses two renewals, and still has the lock when it returns. Its record expires about when A fails.
#[test]
fn a_holder_survives_the_late_expiry_of_a_record_and_a_failure() {
    for (kind, renewal) in
        [(Kind::Plain, Renewal::Plain), (Kind::Plain, Renewal::Session), (Kind::Adopted, Renewal::Plain)]
    {
        let holder = Client { kind, renewal, ttl: 20_000, ..HOLDER };
        let events = [(0, Run(holder)), (4_000, Cut(P0, B, 11_000)), (19_900, Stop(A, Wipe, EVER))];
        expect(&Schedule::new(45_000, events), |world| world.held() == 1 && world.lost() == 0);
    }
}
