//! Crowds without any failure. The oracles accept no error, no late reply and no idle lock; these also count the grants.

use std::ops::Range;

use super::{HOLDER, ONCE, play};
use crate::clients::{Arrivals, Client, Code, Crowd, Ending, Kind};
use crate::hosts::{A, ABC, B, C, P0, P1, P2};
use crate::oracles::Request;
use crate::schedule::Event::{Run, RunCrowd, Slow, Stop};
use crate::schedule::{EVER, Event, How, Ms, Schedule};
use crate::world::World;

/// The proxies are no longer young, and have measured their distances.
const START: Ms = 6_000;
const END: Ms = START + 10_000;
/// A request of the packages, with `wait=1`.
const REQUEST: Client = Client { owner: Some(0), wait: 1_000, hold: (10, 10), ..ONCE };
/// The same request in a task that is cancelled after a second.
const QUITTER: Client = Client { wait: 20_000, patience: Some(1_000), gives_up: true, ..REQUEST };
const POLLER: Client = Client { ttl: 30_000, hold: (10, 30), pause: (100, 100), repeats: 1_000, ..ONCE };

/// Three sites, each with a member and a proxy. The delays begin after the links are up, which shrinks their windows.
fn sites(round_trip: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    let distances =
        [(P0, B | C), (P1, A | C), (P2, A | B)].map(|(proxy, far)| (0, Slow(proxy, far, round_trip - 2, EVER)));
    Schedule::new(END, distances).and(events).with_proxies(3).with(|it| it.is_routine = true)
}

fn stream(client: Client, during: Range<Ms>, interval: Ms) -> (Ms, Event) {
    let size = ((during.end - during.start) / interval).try_into().expect("a small number");
    (during.start, RunCrowd(Crowd { client, size, arrivals: Arrivals::Every(interval, interval) }))
}

fn workers(client: Client, size: usize) -> (Ms, Event) {
    (START, RunCrowd(Crowd { client, size, arrivals: Arrivals::Every(0, 20) }))
}

/// Holds the whole lock for the first two seconds.
fn slow_holders(client: Client) -> (Ms, Event) {
    let size = if client.kind == Kind::Permit { client.permits().into() } else { 1 };
    let client = Client { owner: None, hold: (START + 2_000, START + 2_000), ..client };
    (0, RunCrowd(Crowd { client, size, arrivals: Arrivals::Every(0, 0) }))
}

fn asked_since(world: &World, at: Ms) -> impl Iterator<Item = &Request> {
    world.requests().filter(move |it| it.asked >= world.began + at)
}

#[test]
fn all_are_granted_again_after_a_long_hold_or_an_overload() {
    for client in [REQUEST, Client { kind: Kind::Permit, ..REQUEST }, Client { more_locks: 1, ..REQUEST }] {
        let overload = stream(Client { owner: Some(1_000), ..client }, START..START + 2_000, 10);
        for (round_trip, cause) in
            [2, 20].into_iter().flat_map(|it| [(it, slow_holders(client)), (it, overload.clone())])
        {
            let world = play(&sites(round_trip, [cause, stream(client, START..END, 100)]));
            let refused = asked_since(&world, START + 2_500).filter(|it| !it.is_granted()).count();
            assert_eq!(refused, 0, "{round_trip} ms, {client:?}");
        }
    }
}

/// Each waiter is first for less time than a notice takes.
#[test]
fn a_lock_stays_busy_while_most_of_its_waiters_time_out() {
    for (proxies, owner, wait) in [(1, Some(0), 20), (3, None, 1_000), (3, Some(0), 1_000), (12, Some(0), 1_000)] {
        let schedule = Schedule::new(END, [stream(Client { owner, wait, ..REQUEST }, START..END, 15)]);
        let world = play(&schedule.with_proxies(proxies).with(|it| (it.is_routine, it.round_trip) = (true, (60, 60))));
        assert!(world.held() >= 40, "{} grants at {proxies} proxies", world.held());
    }
}

/// Each waiter is first for less time than an attempt takes.
#[test]
fn a_lock_is_granted_while_most_of_its_waiters_disconnect() {
    let kinds = [Kind::Plain, Kind::Fenced, Kind::Permit].map(|kind| Client { kind, ..QUITTER });
    let others = [
        Client { owner: None, ..QUITTER },
        Client { more_locks: 1, ..QUITTER },
        Client { patience: Some(200), ..QUITTER },
    ];

    for client in kinds.into_iter().chain(others) {
        for (proxies, interval) in [(1, 10), (1, 50), (3, 10), (3, 66), (12, 25), (24, 100)] {
            let schedule = Schedule::new(END, [slow_holders(client), stream(client, START..END, interval)]);
            let schedule = schedule.with_proxies(proxies).with(|it| (it.is_routine, it.round_trip) = (true, (60, 60)));
            let grants = asked_since(&play(&schedule), START + 2_000).filter(|it| it.is_granted()).count();
            assert!(grants >= 5, "{grants} grants at {proxies} proxies, every {interval} ms: {client:?}");
        }
    }
}

#[test]
fn all_are_granted_again_after_a_crowd_has_disconnected() {
    let overload = stream(Client { owner: Some(1_000), ..QUITTER }, START..START + 3_000, 10);
    for round_trip in [20, 60] {
        let world = play(&sites(round_trip, [overload.clone(), stream(QUITTER, START..END, 4 * round_trip)]));
        assert!(asked_since(&world, START + 4_000).all(Request::is_granted), "{round_trip} ms");
    }
}

/// Others keep disconnecting at the front, but the lock is held until it is released or expires.
#[test]
fn nobody_passes_a_patient_waiter_at_the_end_of_a_long_hold() {
    let patient = Client { owner: None, wait: 20_000, proxy: 1, ..REQUEST };
    for hold in (3_000..3_800).step_by(50) {
        for holder in [Client { hold: (hold, hold), ..ONCE }, Client { ttl: hold, ending: Ending::Close, ..ONCE }] {
            let quitters = stream(QUITTER, START + 100..START + 5_000, 200);
            let world = play(&sites(60, [(START, Run(holder)), quitters, (START + hold - 900, Run(patient))]));

            let grants = || world.requests().filter(|it| it.is_granted());
            let patient = grants().find(|it| it.client.patience.is_none() && it.client.wait > 0).expect("a grant");
            assert!(!grants().any(|it| it.asked > patient.asked + 170 && it.answered < patient.answered), "{holder:?}");
        }
    }
}

/// Only the first key has stalled. The oracles check the order at the second.
#[test]
fn a_waiter_for_several_keys_passes_nobody_at_a_busy_key() {
    let patient = Client { lock: 1, wait: 30_000, hold: (10, 10), pause: (0, 0), ..POLLER };
    let several = Client { more_locks: 1, owner: Some(10_000), ..QUITTER };
    let crowds = [stream(QUITTER, START..END, 20), stream(several, START + 10..END, 20), workers(patient, 6)];
    assert!(play(&sites(60, crowds)).held() > 30);
}

#[test]
fn writers_that_give_up_do_not_starve_readers() {
    let reader = Client { kind: Kind::Shared, owner: Some(1_000), ..REQUEST };
    for (round_trip, proxy) in [(2, 0), (2, 1), (60, 0), (60, 1)] {
        let events = [
            (0, Run(Client { kind: Kind::Shared, ..HOLDER })),
            stream(REQUEST, START..END, 100),
            stream(Client { proxy, ..reader }, START + 30..END, 100),
        ];
        let world = play(&sites(round_trip, events));
        let refused = world.requests().filter(|it| it.client.kind == Kind::Shared && !it.is_granted()).count();
        // A writer whose last attempt is in flight is still a reason for null.
        assert!(refused <= 5, "{refused} of 99 at {round_trip} ms, proxy {proxy}");
    }
}

#[test]
fn scripts_that_poll_get_as_many_grants_as_set_nx() {
    for round_trip in [20, 60] {
        let grants =
            |code| play(&sites(round_trip, [workers(Client { kind: Kind::Adopted, code, ..POLLER }, 30)])).held();
        let [set, scripts @ ..] = [Code::Set, Code::Script, Code::Hash, Code::Redisson].map(grants);
        assert!(scripts.iter().all(|it| it * 5 >= set * 4), "{round_trip} ms: {scripts:?} against {set}");
    }
}

/// With two voters, most races are split, and an entry has only two seconds.
#[test]
fn pollers_of_a_hash_lock_get_no_error_without_a_member() {
    for code in [Code::Hash, Code::Redisson] {
        let pollers = workers(Client { kind: Kind::Adopted, code, ..POLLER }, 50);
        assert!(play(&sites(60, [(0, Stop(C, How::Crash, EVER)), pollers])).held() >= 10, "{code:?}");
    }
}

/// A split attempt keeps its record while it waits for that member, and meanwhile splits the next.
#[test]
fn a_stream_of_try_locks_has_winners_beside_a_slow_member() {
    let native = [Kind::Plain, Kind::Fenced, Kind::Permit].map(|kind| (kind, Code::Set));
    for (kind, code) in native.into_iter().chain([Code::Set, Code::Redisson].map(|code| (Kind::Adopted, code))) {
        for (delay, interval) in [(100, 10), (400, 25), (700, 25)] {
            // In a denser stream, some nulls for permits are late: limit 6.6.
            let interval = if kind == Kind::Permit { interval.max(25) } else { interval };
            let client = Client { kind, code, ttl: 30_000, hold: (10, 30), ..ONCE };
            let events = [(START + 1_000, Slow(P0 | P1 | P2, A, delay, EVER)), stream(client, START..END, interval)];
            let grants = play(&sites(60, events)).held();
            assert!(grants >= 12, "{grants} grants: {kind:?}, {code:?}, {delay} ms");
        }
    }
}

#[test]
fn pollers_that_ask_for_the_holder_get_no_error() {
    let pollers = |size| [workers(Client { kind: Kind::Adopted, code: Code::Curious, ..POLLER }, size)];
    let scattered =
        Schedule::new(END, pollers(100)).with_proxies(3).with(|it| (it.is_routine, it.round_trip) = (true, (2, 60)));
    for schedule in [sites(60, pollers(30)), scattered] {
        let grants = play(&schedule).held();
        assert!(grants >= 10, "{grants} grants");
    }
}

#[test]
fn an_rmlock_that_repeats_a_short_wait_gets_busy_keys() {
    let rival = Client { wait: 30_000, hold: (300, 300), pause: (0, 0), ..POLLER };
    for pause in [0, 100] {
        let repeater = Client { more_locks: 1, owner: Some(1), wait: 50, pause: (pause, pause), ..POLLER };
        let events = [workers(rival, 2), workers(Client { lock: 1, ..rival }, 2), (START + 500, Run(repeater))];
        let world = play(&sites(60, events));
        let grants = world.requests().filter(|it| it.client.more_locks > 0 && it.is_granted()).count();
        assert!(grants >= 3, "{grants} grants with pauses of {pause} ms");
    }
}

/// Returns a world in which `transfers` need the `taken` key in vain, and `single` keeps asking for another of theirs.
fn blocked_transfers(round_trip: Ms, taken: Client, transfers: (Client, Ms), single: Client) -> Schedule {
    let size = if taken.repeats > 0 { 20 } else { 1 };
    let opener = Client { lock: single.lock, hold: (START + 1_500, START + 1_500), ..ONCE };
    let events = [
        (0, RunCrowd(Crowd { client: taken, size, arrivals: Arrivals::Every(0, 0) })),
        (0, Run(opener)),
        stream(transfers.0, START..END, transfers.1),
        (START, Run(Client { seed: 10_000, proxy: 1, ..single })),
    ];
    sites(round_trip, events)
}

#[track_caller]
fn assert_singles_are_served(schedule: &Schedule) {
    let world = play(schedule);
    let singles = asked_since(&world, START).filter(|it| it.client.seed == 10_000);
    let grants = singles.filter(|it| it.is_granted()).count();
    assert!(grants >= 8, "{grants} grants in\n{schedule}");
}

#[test]
fn rmlocks_that_wait_for_a_taken_key_leave_their_free_key_to_others() {
    let transfer = Client { more_locks: 1, owner: None, wait: 5_000, ..REQUEST };
    let holder = Client { lock: 1, ..HOLDER };
    let cases = [
        (holder, transfer, 0),
        (Client { lock: 0, ..holder }, transfer, 1),
        (Client { lock: 2, ..holder }, Client { more_locks: 2, ..transfer }, 0),
        (Client { lock: 2, ..holder }, Client { more_locks: 2, ..transfer }, 1),
        (holder, Client { kind: Kind::Shared, ..transfer }, 0),
        (Client { kind: Kind::Shared, ..holder }, transfer, 0),
        (Client { more_locks: 1, ..holder }, transfer, 0),
        (Client { wait: 30_000, hold: (500, 500), repeats: 1_000, ..holder }, transfer, 0),
    ];

    for (taken, transfer, lock) in cases {
        for (round_trip, interval, wait) in [(2, 125, 0), (2, 125, 1_000), (60, 50, 0), (60, 50, 1_000)] {
            let single = Client { lock, wait, ..POLLER };
            assert_singles_are_served(&blocked_transfers(round_trip, taken, (transfer, interval), single));
        }
    }
}

/// As the first waiters for the taken key time out, each successor is listed for the free key for a round trip. With
/// arrivals every two round trips or so, many turns end meanwhile.
#[test]
fn a_turn_that_ends_among_timeouts_leaves_its_free_key_to_others() {
    const LENGTH: Ms = 40_000;
    let transfer = Client { more_locks: 1, owner: None, wait: 5_000, ..REQUEST };
    let taken = Client { lock: 1, ttl: 30_000, hold: (LENGTH, LENGTH), ..HOLDER };

    for (round_trip, interval) in [(60, 100), (60, 125), (60, 140), (20, 40), (20, 62)] {
        for (wait, hold) in [(0, (10, 30)), (0, (1_300, 2_000)), (1_000, (10, 30))] {
            let single = Client { seed: 10_000, proxy: 2, wait, hold, pause: (200, 200), ..POLLER };
            let events = [(0, Run(taken)), stream(transfer, START..LENGTH, interval), (START, Run(single))];
            assert_singles_are_served(&Schedule { length: LENGTH, ..sites(round_trip, events) });
        }
    }
}

/// Each is first for less time than a turn, or even an attempt, takes.
#[track_caller]
fn assert_leave_their_free_key(client: Client) {
    for (round_trip, interval, wait) in [(2, 20, 0), (2, 100, 300), (60, 20, 0), (60, 20, 300), (60, 100, 0)] {
        let transfers = (Client { more_locks: 1, ..client }, interval);
        let single = Client { wait, ..POLLER };
        assert_singles_are_served(&blocked_transfers(round_trip, Client { lock: 1, ..HOLDER }, transfers, single));
    }
}

#[test]
fn rmlocks_that_time_out_on_a_taken_key_leave_their_free_key_to_others() {
    assert_leave_their_free_key(REQUEST);
    assert_leave_their_free_key(Client { owner: None, ..REQUEST });
}

#[test]
fn rmlocks_that_hardly_wait_for_a_taken_key_leave_their_free_key_to_others() {
    assert_leave_their_free_key(Client { wait: 100, ..REQUEST });
    assert_leave_their_free_key(Client { wait: 30, owner: None, ..REQUEST });
}

#[test]
fn rmlocks_that_disconnect_before_a_taken_key_leave_their_free_key_to_others() {
    assert_leave_their_free_key(QUITTER);
}

/// The keys are never free together for as long as a turn may last, until the turns have shifted their holds.
#[test]
fn an_rmlock_gets_keys_with_long_holds_and_keeps_none_free_for_long() {
    let worker = Client { wait: 60_000, hold: (8_000, 8_000), repeats: 1_000, ..ONCE };
    let pair = |lock| RunCrowd(Crowd { client: Client { lock, ..worker }, size: 2, arrivals: Arrivals::Every(0, 0) });
    let events = [(0, pair(0)), (4_000, pair(1)), (START, Run(Client { more_locks: 1, wait: 90_000, ..ONCE }))];

    for round_trip in [2, 60] {
        let world = play(&Schedule { length: 90_000, ..sites(round_trip, events.clone()) });
        let is_served = |it: &Request| it.client.more_locks > 0 && it.is_granted() && it.answered < world.healed_at;
        assert!(world.requests().any(is_served), "{round_trip} ms");
    }
}

#[test]
fn a_distant_dead_proxys_waiter_causes_no_null() {
    let events = [
        (0, Slow(P1, ABC, 80, EVER)),
        (0, Run(Client { hold: (9_100, 9_100), ..ONCE })),
        (8_000, Run(Client { proxy: 1, wait: 30_000, ..ONCE })),
        (9_000, Stop(P1, How::Crash, EVER)),
        (9_200, Run(ONCE)),
    ];
    assert!(play(&Schedule::new(END, events)).granted_at(2).is_some());
}

#[test]
fn a_try_lock_on_a_busy_semaphore_is_answered_promptly() {
    let client = Client { kind: Kind::Permit, more_permits: 38, hold: (500, 1_500), pause: (200, 200), ..POLLER };
    let world = play(&sites(60, [workers(client, 80)]));
    let slowest = world.requests().map(|it| it.answered - it.asked).max();
    assert!(world.held() > 250 && slowest < Some(2_000), "{} grants, {slowest:?} ms", world.held());
}

#[test]
fn workers_that_have_a_permit_each_get_no_null() {
    for round_trip in [2, 60] {
        let client = Client { kind: Kind::Permit, more_permits: 22, hold: (100, 1_500), pause: (0, 50), ..POLLER };
        let world = play(&sites(round_trip, [workers(client, 24)]));
        assert_eq!(world.held(), world.requests().count(), "{round_trip} ms");
    }
}

/// Within half a second, a request has seen every permit held.
#[test]
fn short_holds_of_spare_permits_give_no_null() {
    let client = Client { kind: Kind::Permit, more_permits: 38, hold: (25, 75), pause: (0, 0), ..POLLER };
    let world = play(&sites(60, [workers(client, 40)]));
    assert_eq!(world.held(), world.requests().count());
}

#[test]
fn the_notices_of_a_handover_do_not_grow_with_the_proxies() {
    for client in [ONCE, Client { kind: Kind::Permit, ..ONCE }, Client { owner: Some(0), ..ONCE }] {
        let notices_per_grant = |proxies| {
            let client = Client { wait: 60_000, hold: (1_500, 2_000), ..client };
            let schedule = Schedule::new(50_000, [stream(client, START..START + 1_200, 50)]).with_proxies(proxies);
            let world = play(&schedule.with(|it| it.round_trip = (2, 20)));
            world.counted("notices") / 3 / 24
        };
        let [few, many] = [3, 24].map(notices_per_grant);
        assert!(few > 0 && many <= few + 2, "{few} with 3 proxies, and {many} with 24: {client:?}");
    }
}
