//! How quickly the head of a queue finds its lock free, or makes way. A test on real servers cannot measure that to the
//! millisecond.

use super::{HOLDER, ONCE, expect};
use crate::clients::{Arrivals, Client, Crowd, Ending, Kind};
use crate::hosts::{ABC, P1, PROXIES};
use crate::oracles::{Key, Reply, Request};
use crate::schedule::Event::{self, Call, DenyNotices, Isolate, Run, RunCrowd, Slow, Step};
use crate::schedule::{EVER, Ms, Schedule};

const WAITER: Client = Client { wait: 30_000, ..ONCE };

/// The last request is granted within `limit` and so many round trips from `from`.
#[track_caller]
fn assert_granted<const N: usize>(events: &[(Ms, Event); N], from: Ms, limit: Ms, round_trips: u64) {
    for (seed, (members, round_trip)) in (0..).zip([(3, 2), (3, 20), (4, 6), (5, 10)]) {
        let schedule = Schedule::new(from + 3_000, events.clone()).with(|it| {
            (it.seed, it.members, it.round_trip, it.clock_rate) =
                (seed, members, (round_trip, round_trip), (999, 1_001));
        });
        let period = from..=from + limit + round_trips * round_trip;
        expect(&schedule, |world| {
            world.granted_at(world.requests().count() - 1).is_some_and(|at| period.contains(&at))
        });
    }
}

#[test]
fn a_waiter_anticipates_the_expiry_of_the_lock() {
    assert_granted(
        &[(0, Run(Client { ttl: 3_000, ..HOLDER })), (50, Run(Client { proxy: 1, ..WAITER }))],
        2_995,
        20,
        3,
    );
}

#[test]
fn a_release_without_a_notice_is_found_within_a_second() {
    assert_granted(
        &[(0, Call(ABC, "SET lock#0 library")), (1, Run(WAITER)), (7_777, Call(ABC, "DEL lock#0"))],
        7_777,
        1_002,
        3,
    );
}

/// One more round trip is that of the first grant.
#[test]
fn a_release_or_an_undelivered_grant_hands_over_in_one_round_trip_or_two() {
    let undelivered = Client { reply_delay: 4_321, ending: Ending::Undelivered, ..ONCE };
    for first in [Client { hold: (4_321, 4_321), ..ONCE }, undelivered] {
        assert_granted(&[(0, Run(first)), (50, Run(WAITER))], 4_321, 1, 2);
        assert_granted(&[(0, Run(first)), (50, Run(Client { proxy: 1, ..WAITER }))], 4_321, 1, 3);
    }
}

#[test]
fn a_waiter_retries_after_resubscribing() {
    let events = [
        (0, Run(Client { hold: (7_750, 7_750), ..ONCE })),
        (50, Run(Client { proxy: 1, ..WAITER })),
        (7_749, DenyNotices(P1, 20)),
    ];
    assert_granted(&events, 7_750, 50, 6);
}

/// An owner's wait ends, and it asks again.
#[test]
fn a_place_in_the_queue_is_kept_for_ten_seconds() {
    for (away, is_kept) in [(9_900, true), (10_100, false)] {
        let owner = Client { owner: Some(1), ..WAITER };
        let queue = [(50, Run(Client { wait: 100, ..owner })), (100, Run(WAITER)), (150 + away, Run(owner))];
        let schedule = Schedule::new(12_000, [(0, Run(Client { hold: (11_000, 11_000), ..ONCE }))]).and(queue);
        expect(&schedule, |world| world.held() == 3 && (world.granted_at(3) < world.granted_at(2)) == is_kept);
    }
}

/// Each new record may be that of a failing RMLOCK, so the waiter has to see one twice.
#[test]
fn a_wait_ends_soon_behind_an_rmlock_that_is_taken_over() {
    let holds = [0, 150, 240, 330, 600, 1_100].map(|at| (at, Run(Client { more_locks: 1, owner: Some(1), ..HOLDER })));
    for seed in 0..8 {
        let schedule = Schedule::new(3_000, holds.clone()).and([(70, Run(Client { proxy: 1, wait: 300, ..ONCE }))]);
        expect(&schedule.with(|it| it.seed = seed), |world| world.requests().all(|it| it.answered - it.asked < 530));
    }
}

fn blames_ttl(request: &Request) -> bool {
    matches!(&request.reply, Reply::Error(error) if error.contains("ask for a longer ttl"))
}

/// The `mistaken` waiter fails, and the `others`, which ask one at a time while it would still wait, are granted.
#[track_caller]
fn assert_fails_alone(mistaken: Client, round_trip: Ms, others: &[Client]) {
    let kind = mistaken.kind;
    let mut schedule = Schedule::new(60_000, [(10_000, Run(mistaken))]);
    if round_trip <= 60 {
        schedule = schedule.with(|it| it.round_trip = (round_trip, round_trip));
    } else {
        // A new set does not begin at such a distance.
        schedule.events.insert(0, (0, Slow(PROXIES, ABC, round_trip - 2, EVER)));
    }
    for (number, other) in (1..).zip(others) {
        schedule.events.push((10_000 + number * 2_000.max(6 * round_trip), Run(Client { kind, ..*other })));
    }
    expect(&schedule, |world| {
        world.requests().all(|it| if it.client.ttl == mistaken.ttl { blames_ttl(it) } else { it.is_granted() })
    });
}

#[test]
fn a_waiter_whose_ttl_is_below_the_round_trip_fails_alone() {
    let mistaken = Client { ttl: 10, ..WAITER };
    let kinds = [Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit].map(|kind| Client { kind, ..mistaken });
    let others = [ONCE, WAITER, Client { proxy: 1, ..ONCE }, Client { proxy: 1, ..WAITER }];

    for client in kinds.into_iter().chain([Client { more_locks: 1, ..mistaken }, Client { owner: Some(1), ..mistaken }])
    {
        assert_fails_alone(client, 20, &others);
    }
    assert_fails_alone(Client { ttl: 700, ..mistaken }, 1_000, &[WAITER]);
}

/// They mean seconds, and repeat their requests.
#[test]
fn a_crowd_whose_ttl_is_below_the_round_trip_delays_no_other_client() {
    for wait in [12_000, 100] {
        let client = Client { ttl: 60, wait, pause: (100, 100), repeats: 1_000, ..ONCE };
        let crowd = Crowd { client, size: 25, arrivals: Arrivals::Every(0, 20) };
        let others = (0..20).map(|it| (11_000 + 700 * it, Run(Client { wait: 1_000 * (it % 2), ..ONCE })));
        let schedule = Schedule::new(26_000, [(10_000, RunCrowd(crowd))]).with(|it| it.round_trip = (62, 62));

        expect(&schedule.and(others), |world| {
            world.requests().filter(|it| it.answered < world.healed_at).all(|it| {
                let took = it.answered - it.asked;
                if it.client.ttl == client.ttl { blames_ttl(it) && took < 200 } else { it.is_granted() && took < 200 }
            })
        });
    }
}

/// The spell begins just before the request, or so early that some or all of the latest probes have measured it.
#[test]
fn a_waiter_with_a_short_ttl_outlasts_a_slow_spell() {
    for (delay, ttl) in [(400, 250), (1_200, 250), (1_200, 1_000)] {
        for from in [3_000, 17_000, 19_990] {
            let events = [(from, Slow(PROXIES, ABC, delay, 23_000 - from)), (20_000, Run(Client { ttl, ..WAITER }))];
            expect(&Schedule::new(30_000, events), |world| world.granted_at(0).is_some_and(|at| at < 26_000));
        }
    }
}

#[test]
fn a_waiter_with_a_short_ttl_keeps_its_place_through_a_stall() {
    for stall in [300, 2_000] {
        let events = [(2_000, Isolate(ABC, stall)), (2_010, Run(Client { ttl: 100, ..WAITER })), (2_020, Run(WAITER))];
        expect(&Schedule::new(10_000, events), |world| world.held() == 2 && world.granted_at(0) < world.granted_at(1));
    }
}

/// The step holds every grant back for longer than the first waiter's ttl. Its own withdrawals must not wake it.
#[test]
fn a_waiter_whose_ttl_is_below_the_delay_of_grants_fails_alone() {
    for kind in [Kind::Plain, Kind::Shared] {
        let events =
            [(9_111, Step(ABC, 1_500)), (9_486, Run(Client { kind, ttl: 1_500, ..WAITER })), (9_500, Run(WAITER))];
        expect(&Schedule::new(15_000, events).with(|it| it.max_ttl = 3_000), |world| {
            let records = world.ledger.locks[&Key::of(0)].all_records().filter(|it| it.from < world.healed_at);
            world.requests().next().is_some_and(blames_ttl)
                && world.granted_at(1).is_some_and(|at| at < 11_100)
                && records.count() <= 3 * 3
        });
    }
}
