//! Up to twelve proxies with default settings compete for a lock, each at its own distance from each primary.
//!
//! A seed generates a [`setup`], which a [`stage`] deploys. A [`workload`] runs [`client`]s on it, and the [`oracles`]
//! judge the requests and replies afterwards. *R* is the longest round trip between a proxy and a live primary.

mod client;
mod oracles;
mod setup;
mod stage;
mod workload;

use std::collections::BTreeMap;
use std::sync::Mutex;

use support::from_environment;

use self::oracles::Oracle;
use self::setup::Setup;
use self::stage::Stage;
use self::workload::{Disruption, Workload};
use super::node::lock;
use super::{on_a_paused_clock, on_all_cores};

/// Number of worlds for each test in an ordinary run.
const WORLDS: u64 = 100;

/// Runs one world, and returns a report from each oracle that rejects it.
fn run(setup: &Setup) -> Vec<(Oracle, String)> {
    on_a_paused_clock(async {
        let stage = Stage::start(setup.clone()).await;
        let attempts = setup.workload.run(&stage).await;
        let requests = lock(&stage.requests);
        let report = |(oracle, finding): (Oracle, oracles::Finding)| {
            let (period, lines) = match from_environment("REDLOCK_SEED") {
                Some(_) => (0..=u64::MAX, usize::MAX),
                None => (finding.period, 150),
            };
            let history = stage.world.with(|state| state.checker.history.of_period(&period, lines));
            (oracle, format!("{history}\n{setup}\n{oracle:?}: {}", finding.what))
        };
        oracles::judge(setup, &requests, attempts).map(report).collect()
    })
}

/// Runs the world of each seed, and the `rare` ones that have shown a fault. Panics with the first failure, and the seeds
/// of all others.
fn check(rare: &[u64], setup: impl Fn(u64) -> Setup + Sync) {
    let seeds = from_environment("REDLOCK_SEEDS").unwrap_or(WORLDS);
    let usual = (0..seeds).chain(rare.iter().copied().filter(|seed| *seed >= seeds)).collect();
    let seeds: Vec<u64> = from_environment("REDLOCK_SEED").map_or(usual, |seed| vec![seed]);
    let failures = Mutex::new(BTreeMap::new());
    on_all_cores(0..seeds.len() as u64, |index| {
        let seed = seeds[usize::try_from(index).expect("an index")];
        for (oracle, report) in run(&setup(seed)) {
            lock(&failures).insert((seed, oracle), report);
        }
        Ok(())
    });
    let failures = lock(&failures);
    let Some(((seed, _), report)) = failures.first_key_value() else { return };
    let mut by_oracle = BTreeMap::<Oracle, Vec<u64>>::new();
    failures.keys().for_each(|(seed, oracle)| by_oracle.entry(*oracle).or_default().push(*seed));
    let summary = by_oracle.iter().map(|(oracle, failed)| {
        let first = &failed[..failed.len().min(20)];
        format!("{oracle:?} fails in {} of {} worlds: {first:?}", failed.len(), seeds.len())
    });
    let summary = summary.collect::<Vec<_>>().join("\n");
    let test = std::thread::current().name().unwrap_or("contention").to_owned();
    panic!("{report}\n{summary}\nagain: REDLOCK_SEED={seed} cargo test --package simulation {test}");
}

#[test]
fn a_race_has_its_winners() {
    check(&[], |seed| Setup::new(seed, Workload::Race));
}

#[test]
fn polling_clients_get_only_true_nulls() {
    check(&[502, 523, 664, 848, 867, 1177, 1851], |seed| Setup::new(seed, Workload::Loop { waiting: 0 }));
}

#[test]
fn waiters_are_served_in_order() {
    check(&[], |seed| Setup::new(seed, Workload::Queue(None)));
}

#[test]
fn waiters_in_a_loop_take_turns() {
    check(&[396, 517, 721], |seed| Setup::new(seed, Workload::Loop { waiting: 100 }));
}

#[test]
fn polling_clients_overtake_no_waiter() {
    check(&[935], |seed| Setup::new(seed, Workload::Loop { waiting: 50 }));
}

#[test]
fn an_owner_keeps_its_place_at_another_proxy() {
    check(&[], |seed| Setup { owners: 100, ..Setup::new(seed, Workload::Queue(Some(Disruption::Reconnects))) });
}

#[test]
fn a_rolling_restart_keeps_the_order_of_owners() {
    check(&[266], |seed| Setup { owners: 100, ..Setup::new(seed, Workload::Queue(Some(Disruption::RollingRestart))) });
}

#[test]
fn dead_proxies_do_not_stall_the_queue() {
    check(&[], |seed| Setup::new(seed, Workload::Queue(Some(Disruption::Deaths))));
}

#[test]
fn proxies_without_a_quorum_do_not_stall_the_queue() {
    check(&[], |seed| Setup::new(seed, Workload::Queue(Some(Disruption::QuorumLosses))));
}

#[test]
fn lost_notices_do_not_stall_the_queue() {
    check(&[], |seed| {
        let workload = if seed % 2 == 0 { Workload::Queue(None) } else { Workload::Loop { waiting: 100 } };
        Setup::new(seed, workload).with_lost_notices()
    });
}

#[test]
fn a_waiter_is_granted_over_round_trips_of_seconds() {
    check(&[153], |seed| Setup::new(seed, Workload::Slow { round_trip: (1 + seed % 2) * 1_000_000 }));
}

#[track_caller]
fn must_be_caught(oracle: Oracle, workload: Workload, canary: fn(&mut Setup)) {
    let fails = |setup: &Setup| run(setup).iter().any(|(failed, _)| *failed == oracle);
    let is_caught = (0..WORLDS).any(|seed| {
        let sound = Setup::new(seed, workload);
        let mut broken = sound.clone();
        canary(&mut broken);
        fails(&broken) && !fails(&sound)
    });
    assert!(is_caught, "{oracle:?} noticed nothing in {WORLDS} worlds");
}

#[test]
fn a_limit_of_two_attempts_gives_a_false_null() {
    must_be_caught(Oracle::TrueNull, Workload::Race, |setup| setup.attempts = Some(2));
}

#[test]
fn without_notices_a_waiter_is_overtaken() {
    must_be_caught(Oracle::Order, Workload::Queue(None), |setup| setup.plan.notice_loss = 100);
}

#[test]
fn without_notices_a_lock_stays_free() {
    must_be_caught(Oracle::Progress, Workload::Queue(None), |setup| setup.plan.notice_loss = 100);
}

#[test]
fn lost_acquires_cost_further_attempts() {
    must_be_caught(Oracle::Attempts, Workload::Queue(None), |setup| setup.plan.lost_acquires = 70);
}
