//! Whole proxies in front of an upstream, and the oracle that compares them with one Redis.

use super::expect;
use crate::clients::{Library, Route, Worker};
use crate::hosts::{P0, P1, U};
use crate::oracles::Oracle;
use crate::schedule::{Event, How, Ms, Schedule};
use crate::server::Disk;
use crate::world::{Front, World};

const ADOPTING: Front =
    Front { upstream: 0, adopt: &["lock:*"], adopt_pending: &[], lacks_shadows: false, shares_connections: false };

/// Takes `lock:0` through the first proxy, and keeps it.
const MOVED: Worker = Worker {
    seed: 0,
    upstream: 0,
    route: Route::Proxy(0),
    database: 0,
    user: None,
    prefix: "lock:",
    lock: 0,
    library: Library::Set,
    ttl: 30_000,
    hold: (100_000, 100_000),
    pause: (500, 500),
    repeats: 0,
};
const DIRECT: Worker = Worker { seed: 1, route: Route::Upstream, ..MOVED };

fn with_upstream(length: Ms, events: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    let schedule = Schedule::new(length, events).with_settings(|it| it.front = Some(ADOPTING));
    schedule.with(|it| it.upstream_disk = Some(Disk::Unused))
}

/// Whether `holder` has got the lock first, and has relied on it until the end.
fn is_kept(world: &World, holder: Worker) -> bool {
    let first = &world.ledger.workers.holds[0];
    first.worker == holder && first.until >= world.healed_at
}

#[test]
fn a_holder_on_either_side_excludes_the_other_side() {
    for (holder, rival) in [(MOVED, DIRECT), (DIRECT, MOVED)] {
        let events = [(0, Event::RunWorker(holder)), (500, Event::RunWorker(Worker { repeats: 100, ..rival }))];
        expect(&with_upstream(50_000, events), |world| is_kept(world, holder));
    }
}

#[test]
fn a_lock_that_one_redis_loses_too_is_excused() {
    let events =
        [(0, Event::RunWorker(DIRECT)), (500, Event::Stop(U, How::Crash, 300)), (3_000, Event::RunWorker(MOVED))];
    expect(&with_upstream(20_000, events), |world| world.excused(Oracle::OneRedis) == 1);
}

#[test]
fn a_rolling_restart_fails_no_command() {
    let busy = |seed| Worker { seed, hold: (0, 50), pause: (0, 20), repeats: 1_000, ..MOVED };
    let restarts = [(1_000, Event::Stop(P0, How::Clean, 300)), (3_000, Event::Stop(P1, How::Clean, 300))];
    let schedule = with_upstream(5_000, (0..4).map(|seed| (0, Event::RunWorker(busy(seed))))).and(restarts);
    expect(&schedule, |world| world.counted("grants to workers") > 50 && world.counted("data commands") > 200);
}

#[test]
fn a_slow_or_full_upstream_gives_no_second_holder() {
    for fault in [Event::Freeze(U, 1_500), Event::FillClients(U, 1_500)] {
        let events = [(0, Event::RunWorker(DIRECT)), (500, fault), (510, Event::RunWorker(MOVED))];
        expect(&with_upstream(5_000, events), |world| is_kept(world, DIRECT));
    }
}

#[test]
fn a_lock_is_kept_while_the_upstream_is_full() {
    for library in [Library::Redisson, Library::Set] {
        let holder = Worker { library, ..MOVED };
        let rivals =
            [Worker { seed: 2, ..holder }, Worker { library, ..DIRECT }].map(|it| (37_000, Event::RunWorker(it)));
        let events = [(0, Event::RunWorker(holder)), (1_000, Event::FillMemory(U, 35_000))];
        expect(&with_upstream(40_000, events).and(rivals), |world| is_kept(world, holder));
    }
}

#[test]
fn a_watchdog_keeps_its_lock_while_the_upstream_is_frozen() {
    let holder = Worker { library: Library::Redisson, ..MOVED };
    let rival = Worker { seed: 1, ..holder };
    let events = [(0, Event::RunWorker(holder)), (1_000, Event::Freeze(U, 35_000)), (36_100, Event::RunWorker(rival))];
    expect(&with_upstream(40_000, events), |world| is_kept(world, holder));
}

#[test]
fn a_watchdog_renews_a_lock_on_the_upstream_after_its_pause() {
    let holder = Worker { library: Library::Redisson, database: 5, ..MOVED };
    let claiming = Worker { seed: 2, lock: 10, hold: (0, 0), ..MOVED };
    let events = [
        (0, Event::RunWorker(claiming)),
        (1_000, Event::RunWorker(holder)),
        (9_000, Event::Freeze(U, 17_000)),
        (27_000, Event::RunWorker(Worker { seed: 1, repeats: 100, ..holder })),
    ];
    expect(&with_upstream(50_000, events), |world| {
        let mut holds = world.ledger.workers.holds.iter();
        holds.any(|hold| hold.worker == holder && hold.until >= world.healed_at)
    });
}

#[test]
fn proxies_without_a_pattern_serve_its_held_lock() {
    for adopt in [&[][..], &["task:*"]] {
        let restart =
            |proxy| [Event::Reconfigure(proxy, Front { adopt, ..ADOPTING }), Event::Stop(proxy, How::Clean, 0)];
        let holder = Worker { hold: (400_000, 400_000), ..MOVED };
        let rival = Worker { route: Route::Proxy(1), repeats: 1_000, ..DIRECT };
        let schedule = with_upstream(300_000, [(0, Event::RunWorker(holder)), (5_000, Event::RunWorker(rival))])
            .and(restart(P1).map(|event| (1_000, event)))
            .and(restart(P0).map(|event| (3_000, event)));
        expect(&schedule, |world| is_kept(world, holder));
    }
}

#[test]
fn pending_proxies_serve_a_lock_from_the_time_without_shadows() {
    let pending = Front { adopt: &[], adopt_pending: &["lock:*"], ..ADOPTING };
    let restart = |proxy| [Event::Reconfigure(proxy, pending), Event::Stop(proxy, How::Clean, 0)];
    let (holder, rival) = (Worker { ttl: 50_000, ..MOVED }, Worker { seed: 1, repeats: 1_000, ..MOVED });
    let schedule = with_upstream(80_000, [(0, Event::RunWorker(holder)), (5_000, Event::RunWorker(rival))])
        .and(restart(P1).map(|event| (1_000, event)))
        .and(restart(P0).map(|event| (3_000, event)));

    let unshadowed = Front { lacks_shadows: true, ..ADOPTING };
    expect(&schedule.with_settings(|it| it.front = Some(unshadowed)), |world| is_kept(world, holder));
}

#[test]
fn without_shadows_a_lock_outlasts_the_upstream() {
    let schedule = with_upstream(60_000, [(0, Event::RunWorker(MOVED)), (1_000, Event::Stop(U, How::Crash, 50_000))]);
    let unshadowed = Front { lacks_shadows: true, ..ADOPTING };
    expect(&schedule.with_settings(|it| it.front = Some(unshadowed)), |world| is_kept(world, MOVED));
}
