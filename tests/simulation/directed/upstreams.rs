//! Whole proxies in front of an upstream, and the oracle that compares them with one Redis.

use super::{expect, story};
use crate::clients::{Library, Route, Worker};
use crate::hosts::{P0, P1, U};
use crate::oracles::Oracle;
use crate::schedule::{Event, How, Ms, Schedule};
use crate::server::Disk;
use crate::world::{Front, run};

const ADOPTING: Front = Front { upstream: 0, adopt: &["lock:*"], adopt_pending: &[], shares_connections: false };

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

/// Runs a schedule that shows a fault of today's proxy, and nothing else.
#[track_caller]
fn expect_known(oracle: Oracle, schedule: &Schedule) {
    let violated: Vec<_> = run(schedule).verdict.violations.iter().map(|it| it.oracle).collect();
    assert_eq!(violated, [oracle], "{}", story(schedule));
}

#[test]
fn a_holder_on_either_side_excludes_the_other_side() {
    for (holder, rival) in [(MOVED, DIRECT), (DIRECT, MOVED)] {
        let events = [(0, Event::RunWorker(holder)), (500, Event::RunWorker(Worker { repeats: 100, ..rival }))];
        expect(&with_upstream(50_000, events), |world| {
            let first = &world.ledger.workers.holds[0];
            first.worker == holder && first.until >= world.healed_at
        });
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
fn known_a_slow_or_full_upstream_gives_a_second_holder() {
    for fault in [Event::Freeze(U, 1_500), Event::FillClients(U, 1_500)] {
        let events = [(0, Event::RunWorker(DIRECT)), (500, fault), (510, Event::RunWorker(MOVED))];
        expect_known(Oracle::OneRedis, &with_upstream(5_000, events));
    }
}

#[test]
fn known_a_watchdog_loses_its_lock_at_maxmemory() {
    let marking = Worker { seed: 2, lock: 10, library: Library::SetThenExpire, hold: (0, 0), ..MOVED };
    let holder = Worker { library: Library::Redisson, ..MOVED };
    let events = [
        (0, Event::RunWorker(marking)),
        (500, Event::RunWorker(holder)),
        (1_000, Event::FillMemory(U, 35_000)),
        (37_000, Event::RunWorker(Worker { seed: 1, ..holder })),
    ];
    expect_known(Oracle::OneRedis, &with_upstream(40_000, events));
}

#[test]
fn known_a_held_lock_stops_a_proxy_without_its_pattern() {
    for adopt in [&[][..], &["task:*"]] {
        let restart = [Event::Reconfigure(P1, Front { adopt, ..ADOPTING }), Event::Stop(P1, How::Clean, 0)];
        let schedule = with_upstream(5_000, [(0, Event::RunWorker(MOVED))]).and(restart.map(|event| (1_000, event)));
        expect_known(Oracle::Start, &schedule);
    }
}
