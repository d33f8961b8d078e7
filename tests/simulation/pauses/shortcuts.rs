//! For each rule of `trust_disk` and of clock steps, a history in which a rival gets a held lock unless the rule is kept.
//!
//! A member that has voted again has left a new incarnation on the others, by which most of these faults would show. So the
//! histories keep the third member away, and restart the proxies.

use std::time::Duration;

use redlock_locks::coordinator::{Extended, Within};
use redlock_locks::lock::{Moment, Token, Ttl};
use redlock_locks::primary::members::Persistence;

use super::stage::{Fault, MAX_TTL_MS, Stage, take};
use super::{ALL, FOR_EVER};
use crate::canaries::Canary;
use crate::node::resource_of;
use crate::on_a_paused_clock;
use crate::refill_access::sleep;

const CLEAN: Fault = Fault::CleanRestart { gain_ms: 0 };

/// `history` returns the end of the holder's validity. Until then, a rival keeps asking.
#[track_caller]
fn assert_needed(canary: Canary, history: impl AsyncFn(&mut Stage) -> Moment) {
    let has_two_holders = move |canary| {
        on_a_paused_clock(async {
            let mut stage = Stage::start(0, Some(Persistence::Snapshot), canary).await;
            let (until, clock) = (history(&mut stage).await, stage.world.clock());
            while clock.now() < until && take(&stage.proxy(), resource_of(0), MAX_TTL_MS).await.is_none() {
                sleep(20).await;
            }
            clock.now() < until
        })
    };
    assert!(!has_two_holders(None), "a second holder");
    assert!(has_two_holders(Some(canary)), "{canary:?} goes unnoticed");
}

async fn hold(stage: &Stage, ttl_ms: u64) -> (Token, Moment) {
    let (grant, now) =
        (take(&stage.proxy(), resource_of(0), ttl_ms).await.expect("it is free"), stage.world.clock().now());
    let held = (
        grant.token().clone(),
        now.after(Duration::from_millis(grant.validity(now).expect("it is valid").as_millis())),
    );
    grant.hand_over();
    held
}

async fn crash_under_a_lock(stage: &mut Stage) -> Moment {
    let (_, until) = hold(stage, MAX_TTL_MS).await;
    stage.inject(&[0, 1], Fault::Crash, 200);
    stage.restart_proxies();
    until
}

#[test]
fn a_sealed_snapshot_is_replaced_before_the_member_votes() {
    assert_needed(Canary::NoSaveBeforeVoting, async |stage| {
        stage.inject(&[2], Fault::Away, FOR_EVER);
        stage.inject(&[0, 1], CLEAN, 200);
        sleep(6_000).await;
        crash_under_a_lock(stage).await
    });
}

#[test]
fn it_is_replaced_before_a_grace_period_too() {
    assert_needed(Canary::NoSaveBeforeGrace, async |stage| {
        let (token, mut until) = hold(stage, 10_000).await;
        stage.inject(&[2], Fault::Away, 16_000);
        stage.inject(&[0], CLEAN, 200);
        stage.inject(&[1], Fault::Flush, 0);
        while stage.world.now() < 17_000_000 {
            let within = Within { deadline: until, client: std::sync::Arc::default() };
            let extended =
                stage.proxy().extend(resource_of(0), token.clone(), Ttl::clamped(10_000), Some(within)).await;
            let (Extended::Extended(extension), now) = (extended, stage.world.clock().now()) else {
                panic!("not reclaimed")
            };
            until = now.after(Duration::from_millis(extension.validity(now).expect("it is valid").as_millis()));
            sleep(500).await;
        }
        stage.inject(&[1], Fault::Away, FOR_EVER);
        stage.inject(&[0], Fault::Crash, 200);
        stage.restart_proxies();
        until
    });
}

#[test]
fn a_server_with_periodic_snapshots_gets_no_seal() {
    assert_needed(Canary::PeriodicSnapshotsSealed, async |stage| {
        stage.world.with(|state| state.has_periodic_snapshots = true);
        sleep(2_000).await;
        stage.inject(&[2], Fault::Away, FOR_EVER);
        stage.inject(&[0, 1], Fault::Save, 0);
        crash_under_a_lock(stage).await
    });
}

/// Leaves the lock on the first two members. Then the first is away, and the second has lost it.
async fn lose_one_of_two(stage: &mut Stage) -> Moment {
    stage.inject(&[2], Fault::Away, 8_000);
    let (_, until) = hold(stage, MAX_TTL_MS).await;
    stage.inject(&[1], Fault::Flush, 0);
    sleep(2_000).await;
    stage.inject(&[0], Fault::Away, FOR_EVER);
    sleep(7_000).await;
    until
}

#[test]
fn a_member_that_has_lost_data_stays_in_doubt_through_a_clean_restart() {
    assert_needed(Canary::EveryCleanRestartIsIntact, async |stage| {
        let until = lose_one_of_two(stage).await;
        stage.inject(&[1], CLEAN, 200);
        until
    });
}

#[test]
fn the_sources_are_a_majority() {
    assert_needed(Canary::FewerSourcesThanAMajority, async |stage| {
        stage.inject(&[2], Fault::Away, 1_000);
        let (_, until) = hold(stage, MAX_TTL_MS).await;
        stage.inject(&[0], Fault::Away, FOR_EVER);
        stage.inject(&[1], Fault::Flush, 0);
        sleep(1_001).await;
        stage.inject(&[2], CLEAN, 200);
        until
    });
}

#[test]
fn a_copy_outlasts_a_clock_that_has_gained() {
    assert_needed(Canary::CopyGetsNoExtraTime, async |stage| {
        let (_, until) = hold(stage, 10_000).await;
        stage.inject(ALL, Fault::CleanRestart { gain_ms: 1_900 }, 200);
        until
    });
}

#[test]
fn the_target_outwaits_a_record_that_has_expired_early() {
    assert_needed(Canary::TargetVotesAtOnce, async |stage| {
        let (_, until) = hold(stage, 2_000).await;
        stage.inject(ALL, Fault::CleanRestart { gain_ms: 1_900 }, 200);
        until
    });
}

#[test]
fn grants_wait_for_a_tolerated_step() {
    assert_needed(Canary::GrantNotHeldBack, async |stage| {
        let (_, until) = hold(stage, 5_000).await;
        stage.inject(ALL, Fault::Step(1_000), 0);
        until
    });
}
