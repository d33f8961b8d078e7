//! Every pause of grants needs an [excuse](support::pauses), while servers restart from their disks and clocks step.
//!
//! Each proxy is asked for a fresh name ten times a second. Meanwhile session locks must be kept, and rivals refused. In
//! [`shortcuts`], each rule of `trust_disk` is left out once.

mod shortcuts;
mod stage;

use std::time::Duration;

use redlock_locks::primary::members::Persistence;
use support::pauses::Trouble;
use support::{Random, from_environment};

use self::stage::{Fault, MAX_TTL_MS, Stage, take};
use super::node::resource_of;
use super::on_a_paused_clock;
use super::refill_access::sleep;

const ALL: &[usize] = &[0, 1, 2];
const DISKS: [Option<Persistence>; 2] = [Some(Persistence::Log), Some(Persistence::Snapshot)];
const FOR_EVER: u64 = 1_000_000;

/// Plays `faults` beside holders, and asserts that no pause lacks an excuse and that no lock is lost.
fn assert_harmless(disk: Option<Persistence>, faults: impl AsyncFnOnce(&mut Stage)) {
    on_a_paused_clock(async {
        let mut stage = Stage::start(0, disk, None).await;
        stage.start_clients().await;
        faults(&mut stage).await;
        sleep(2 * MAX_TTL_MS).await;
        let verdict = stage.verdict();
        assert!(verdict.is_clean() && verdict.lost == 0, "{disk:?}: {verdict:?}");
    });
}

#[test]
fn a_majority_that_restarts_with_its_data_grants_again() {
    for (disk, members) in DISKS.into_iter().flat_map(|disk| [(disk, &ALL[1..]), (disk, ALL)]) {
        assert_harmless(disk, async |stage| stage.inject(members, Fault::CleanRestart { gain_ms: 1_500 }, 3_000));
    }
    assert_harmless(Some(Persistence::Log), async |stage| stage.inject(ALL, Fault::Crash, 3_000));
}

#[test]
fn two_of_three_suffice_for_proxies_that_have_just_started() {
    for disk in DISKS {
        on_a_paused_clock(async {
            let mut stage = Stage::start(0, disk, None).await;
            stage.inject(&[2], Fault::Away, FOR_EVER);
            stage.inject(&[0, 1], Fault::CleanRestart { gain_ms: 0 }, 1_000);
            stage.restart_proxies();
            sleep(10_000).await;
            assert!(stage.verdict().is_clean(), "{:?}", stage.verdict());
        });
    }
}

#[test]
fn a_leftover_record_does_not_prolong_a_restart() {
    for third_ms in [2_600, FOR_EVER] {
        on_a_paused_clock(async {
            let mut stage = Stage::start(0, DISKS[1], None).await;
            let token = async |key| take(&stage.proxy(), resource_of(key), MAX_TTL_MS).await.expect("it is free");
            let (held, other) = (token(0).await, token(1).await);
            sleep(100).await;
            stage
                .world
                .with(|state| state.primaries[1].occupy(state.now, 0, other.token().as_bytes(), Some(MAX_TTL_MS)));
            stage.inject(&[0, 1], Fault::CleanRestart { gain_ms: 0 }, 1_000);
            stage.inject(&[2], Fault::CleanRestart { gain_ms: 0 }, third_ms);
            sleep(15_000).await;
            assert!(stage.verdict().is_clean(), "{third_ms}: {:?}", stage.verdict());
            assert!(take(&stage.proxy(), resource_of(0), MAX_TTL_MS).await.is_none());
            // The third source shows which of the two is the lock.
            let copies = stage.world.with(|state| {
                state.primaries.iter().flat_map(|it| it.holders(0, state.now)).filter(|it| *it == held.token()).count()
            });
            assert!(third_ms == FOR_EVER || copies == 3, "{copies}");
        });
    }
}

#[test]
fn a_copy_of_a_withdrawn_record_does_not_outlast_a_restart() {
    on_a_paused_clock(async {
        let mut stage = Stage::start(0, DISKS[1], None).await;
        let other = take(&stage.proxy(), resource_of(1), MAX_TTL_MS).await.expect("it is free");
        stage.world.with(|state| state.primaries[0].occupy(state.now, 0, other.token().as_bytes(), Some(MAX_TTL_MS)));
        stage.inject(&[2], Fault::Away, FOR_EVER);
        stage.inject(&[0, 1], Fault::CleanRestart { gain_ms: 0 }, 1_000);
        let is_copied = || stage.world.with(|state| state.primaries[1].holders(0, state.now).next().is_some());
        let copied = async {
            while !is_copied() {
                sleep(1).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(6), copied).await.expect("it is copied");
        sleep(50).await;
        stage.world.with(|state| state.primaries[0].vacate(state.now, 0));
        sleep(6_000).await;
        assert!(take(&stage.proxy(), resource_of(0), MAX_TTL_MS).await.is_some());
    });
}

#[test]
fn the_oracle_notices_a_restart_that_is_not_trusted() {
    on_a_paused_clock(async {
        let mut stage = Stage::start(0, None, None).await;
        stage.inject(ALL, Fault::CleanRestart { gain_ms: 0 }, 1_000);
        stage.timeline.events[0].trouble = Trouble::Restart;
        sleep(2 * MAX_TTL_MS).await;
        let pauses = stage.verdict().pauses;
        assert!(pauses.iter().any(|pause| pause.end > pause.start + Duration::from_secs(20)), "{pauses:?}");
    });
}

#[test]
fn a_small_step_of_a_majority_only_delays_grants() {
    for members in [&ALL[1..], ALL] {
        assert_harmless(None, async |stage| stage.inject(members, Fault::Step(300), 0));
    }
}

#[test]
fn one_step_after_another_is_no_loss_of_a_majority() {
    on_a_paused_clock(async {
        let mut stage = Stage::start(0, None, None).await;
        stage.inject(&[0], Fault::Step(300), 0);
        sleep(300).await;
        stage.inject(&[1], Fault::Step(300), 0);
        stage.timeline.events.clear();
        sleep(10_000).await;
        assert!(stage.verdict().is_clean(), "{:?}", stage.verdict());
    });
}

#[test]
fn holders_keep_their_locks_while_one_member_is_away_and_another_loses_its_data() {
    for away_ms in [FOR_EVER, 40_000] {
        assert_harmless(None, async |stage| {
            stage.inject(&[2], Fault::Away, away_ms);
            sleep(2_000).await;
            stage.inject(&[1], Fault::Crash, 500);
            sleep(20_000).await;
        });
    }
}

#[test]
fn a_member_whose_records_have_expired_ends_no_reclaimed_lock() {
    assert_harmless(None, async |stage| {
        stage.inject(&[2], Fault::Away, 35_000);
        sleep(20_000).await;
        stage.inject(&[0, 1], Fault::Crash, 500);
        sleep(20_000).await;
    });
}

#[test]
fn random_faults_cause_no_pause_without_an_excuse() {
    let seeds = from_environment("REDLOCK_SEED")
        .map_or(0..from_environment("REDLOCK_SEEDS").unwrap_or(60), |seed| seed..seed + 1);
    let mut excused = Duration::ZERO;
    for seed in seeds.clone() {
        let verdict = on_a_paused_clock(random_world(seed));
        assert!(verdict.is_clean(), "REDLOCK_SEED={seed}: {verdict:#?}");
        excused += verdict.excused.min(verdict.length * 9 / 10);
    }
    // Guard against schedules that excuse everything, or nothing.
    let per_world = excused.as_secs() / (seeds.end - seeds.start);
    assert!(seeds.count() == 1 || (5..50).contains(&per_world), "{per_world} s of a world are excused");
}

async fn random_world(seed: u64) -> stage::Verdict {
    let mut random = Random::stream(seed, 1);
    let mut stage = Stage::start(seed, random.pick(&[None, DISKS[0], DISKS[1], DISKS[1]]), None).await;
    stage.start_clients().await;
    // A proxy cannot know of a step before its start.
    let steps = random.percent(50);
    for _ in 0..7 {
        let first = random.below(3);
        let members: Vec<usize> = (0..random.pick(&[1, 1, 2, 3])).map(|offset| (first + offset) % 3).collect();
        let down_ms = random.between(100, 5_000);
        match random.below(12) {
            0..5 => stage.inject(&members, Fault::CleanRestart { gain_ms: random.pick(&[0, 250]) }, down_ms),
            5 | 6 => stage.inject(&members, Fault::Away, 3 * down_ms),
            7 => stage.inject(&members, Fault::Crash, down_ms),
            8 => stage.inject(&members[..members.len().min(2)], Fault::Flush, 0),
            9 => stage.inject(&members, Fault::Save, 0),
            _ if steps => stage.inject(&members, Fault::Step(random.between(100, 900)), 0),
            _ => stage.restart_proxy(0),
        }
        sleep(random.between(1_200, 18_000)).await;
    }
    sleep(15_000).await;
    stage.verdict()
}
