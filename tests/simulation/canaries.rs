//! Mutation tests for the simulation. Each canary breaks one rule at a seam, leaving the production code unchanged, and
//! must be caught as a violation of the expected guarantee.
//!
//! If a canary is no longer caught, the generator has stopped producing the histories that its rule protects against.

use std::ops::Range;

use super::checker::Claim;
use super::directed::{
    Reordering, all_start_empty, flushed_and_marked_by_another, flushed_between_probes, late_take_over,
    raise_accepted_by_a_refuser, release_in_the_batch_of_its_acquire, replaced_and_still_running,
    restarted_from_a_snapshot, restore_after_a_release, step_while_the_link_is_lost,
};
use super::memory_loss::MemoryLoss;
use super::plan::{Plan, Scenario};
use super::{from_environment, run};

/// A deliberate bug that the simulation must detect, as in mutation testing. Each variant describes the faulty
/// behaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Canary {
    /// Deliberate bug: half of the primaries count as a quorum.
    QuorumOfHalf,
    /// Deliberate bug: a grant reports the TTL minus the drift allowance as its validity, ignoring the time that has
    /// elapsed.
    ValidityWithoutElapsed,
    /// Deliberate bug: a lock's validity makes no allowance for primaries whose clocks run fast.
    NoDrift,
    /// Deliberate bug: all attempts of a command, and its retry through another proxy, use the same token.
    TokenReused,
    /// Deliberate bug: all lock attempts of a client store the same value on the primaries, without a random part that
    /// tells the attempts apart.
    BareValue,
    /// Deliberate bug: a failed attempt's record is not deleted from primaries that did not reply.
    WithdrawalSkippedForSilent,
    /// Deliberate bug: a release or an extension that was never sent to a primary counts as that primary's "no such
    /// record".
    UnsentCountedAsAbsent,
    /// Deliberate bug: an extension may shorten a lock's remaining TTL.
    ExtendWithoutGreaterThan,
    /// Deliberate bug: a shared lock's key expires with its most recent holder, even if an earlier holder has a longer
    /// TTL.
    SharedEndOfTheLast,
    /// Deliberate bug: the compare-and-set that replaces an owner's token compares only the owner's name, not the whole
    /// token.
    SigningByPrefix,
    /// Deliberate bug: an application's lock script commits its change without checking that the record is still the
    /// one that it read.
    CommitWithoutComparing,
    /// Deliberate bug: an application's lock command or script is run again after NOQUORUM, although it may have taken
    /// effect.
    RepeatedAfterAnEffect,
    /// Deliberate bug: all `SET NX` acquisitions get the same grant ID, so the records of rival clients with equal
    /// values count towards one quorum.
    EqualValuesAddUp,
    /// Deliberate bug: NOQUORUM is taken to mean that an application's lock command or script had no effect.
    ErrorMeansNoEffect,
    /// Deliberate bug: a read that finds the record of an unconfirmed `SET NX` reports that some other client holds the
    /// lock.
    InventedHolder,
    /// Deliberate bug: the cleanup after a failed `SET NX` deletes its record even after another client has confirmed
    /// that grant.
    ConfirmedGrantWithdrawn,
    /// Deliberate bug: when an `OWNER` request has replaced the token of its owner's lock and is then abandoned, its
    /// cleanup deletes those records too, which frees a lock that the owner still relies on.
    TakeOverWithdrawnWhereSigned,
    /// Deliberate bug: after reconnecting to a primary, the proxy does not kill its previous connections, whose
    /// commands may still run.
    NoKill,
    /// Deliberate bug: after reconnecting to a primary, the proxy kills only its most recent previous connection.
    OnlyTheLastKilled,
    /// Deliberate bug: the proxy does not notice that a queued release and an earlier acquire are for the same lock,
    /// and may reorder them.
    ReleaseOvertakesAcquire,
    /// Deliberate bug: a server reports the time at which a batch arrived rather than ran, so the proxy measures no
    /// queueing delay and its congestion window keeps growing.
    QueueHiddenFromTheWindow,
    /// Deliberate bug: two configured primaries are the same server, which therefore votes twice.
    OneServerVotesTwice,
    /// Deliberate bug: a session lock is released on any clean close of its connection, whatever caused it.
    ReleasedAtTheEndOfTheStream,
    /// Deliberate bug: renewing a lock restores its missing record on a primary that never answered the original SET,
    /// although a release may have deleted the record there.
    PutBackWhereSilent,
    /// Deliberate bug: a request without WAIT goes straight to the primaries although other clients are queued for the
    /// lock.
    NewcomersPassTheLine,
    /// Deliberate bug: a request with WAIT is kept waiting one second past its deadline.
    WaitsASecondLonger,
    /// Deliberate bug: a fencing number only needs to be accepted by a majority of the primaries that granted the lock,
    /// not of all primaries.
    MajorityOfGrantersForTheFence,
    /// Deliberate bug: a primary that refused the lock still counts towards the quorum that accepts its fencing number.
    RaiseCountedOnRefusers,
    /// Deliberate bug: raising a fencing counter counts without checking that the primary still stores this attempt's
    /// token.
    NoLookBehindTheRaise,
    /// Deliberate bug: an attempt picks a larger fencing number whenever a primary has not answered in time.
    FenceStepAtEveryRepetition,
    /// Deliberate bug: primaries are not checked for data loss.
    QuarantineOff,
    /// Deliberate bug: "no such record" counts as a vote even from a primary that may have lost data.
    AbsenceCountedInQuarantine,
    /// Deliberate bug: a primary that has lost data votes again immediately, instead of after the maximum TTL.
    MaxTtlNotWaitedOut,
    /// Deliberate bug: the proxy checks only that the marker exists, not that its value is unchanged.
    ExistsInsteadOfGet,
    /// Deliberate bug: the marker is checked only by idle probes, not along with lock commands.
    ProbesOnly,
    /// Deliberate bug: the server's run id is ignored, so a restart from a snapshot goes unnoticed.
    RunIgnored,
    /// Deliberate bug: jumps of a primary's clock are not detected.
    ClockStepIgnored,
    /// Deliberate bug: the proxy forgets a primary's clock offset, and any clock jump that it detected, when the
    /// connection is lost.
    StepMissedAcrossReconnect,
    /// Deliberate bug: primaries that have all just restarted empty are treated as a new set, and vote immediately.
    NewSetToldByUptime,
    /// Deliberate bug: only the first proxy can read the record of failovers that the primaries keep, so the other
    /// proxies never learn that a server has been replaced.
    IncarnationsHidden,
    /// Deliberate bug: the records of a session lock are deleted once it cannot be renewed.
    LostSessionLockDeleted,
    /// Deliberate bug: a release answers 1 after one round, however long that took.
    SlowReleaseBarsNothing,
    /// Deliberate bug: a take-over leaves the repairs of the previous token in flight.
    TakeOverRevokesNothing,
    /// Deliberate bug: only the note of the current grace period bars a reclaim.
    TombstoneIgnored,
    /// Deliberate bug: fencing counters are copied only by a whole refill.
    CountersNotCopied,
    /// Deliberate bug: a member votes again while its snapshot has a seal.
    NoSaveBeforeVoting,
    /// Deliberate bug: likewise, but only while a member is away, as one is in a grace period.
    NoSaveBeforeGrace,
    /// Deliberate bug: a server that also takes periodic snapshots gets a seal.
    PeriodicSnapshotsSealed,
    /// Deliberate bug: a clean restart makes any member intact.
    EveryCleanRestartIsIntact,
    /// Deliberate bug: a copy from an intact source expires when the original does.
    CopyGetsNoExtraTime,
    /// Deliberate bug: a member votes as soon as the copies from intact sources are written.
    TargetVotesAtOnce,
    /// Deliberate bug: one source suffices for a refill.
    FewerSourcesThanAMajority,
    /// Deliberate bug: a tolerated clock step delays no grant.
    GrantNotHeldBack,
}

impl Canary {
    /// Returns the workload that exposes this deliberate bug quickly, such as rapid requests or owners that retry
    /// early, or `None` if it needs no special one.
    pub(super) fn best_caught_in(self) -> Option<Scenario> {
        match self {
            Self::MajorityOfGrantersForTheFence => Some(Scenario::Haste),
            Self::SigningByPrefix | Self::NoLookBehindTheRaise => Some(Scenario::Impatience),
            Self::ClockStepIgnored => Some(Scenario::MemoryLoss(MemoryLoss::Steps)),
            Self::QuarantineOff | Self::AbsenceCountedInQuarantine | Self::MaxTtlNotWaitedOut => {
                Some(Scenario::MemoryLoss(MemoryLoss::Crashes))
            }
            _ => None,
        }
    }
}

/// The guarantees that any deliberate bug may violate if it lets a primary vote after losing its data.
const AFTER_DATA_LOSS: &[Claim] = &[Claim::Exclusion, Claim::ValidityStands, Claim::ReleasedIsGone, Claim::FenceOrder];

/// Runs the simulation with the deliberate bug `canary`, and panics unless one of `seeds` violates the guarantee
/// `promise`. Earlier seeds may violate only the guarantees in `may`. To save time, the range of a bug that rarely shows
/// starts at a seed that is known to show it.
#[track_caller]
fn must_be_caught(canary: Canary, promise: Claim, may: &[Claim], seeds: Range<u64>) {
    let (first, most) = (from_environment("REDLOCK_SEED").unwrap_or(seeds.start), seeds.end - seeds.start);
    for seed in first..first + most {
        if let Err(broken) = run(Plan::new(seed, Some(canary))) {
            let claim = broken.violation.claim;
            assert!(claim == promise || may.contains(&claim), "not by what {canary:?} breaks: {broken}");
            if claim == promise {
                println!("{canary:?}, caught at seed {seed}: {broken}");
                return;
            }
        }
    }
    panic!("{canary:?} broke no {promise:?} in {most} worlds");
}

#[test]
fn a_quorum_of_half_lets_two_hold_one_lock() {
    must_be_caught(Canary::QuorumOfHalf, Claim::Exclusion, &[Claim::ReleasedIsGone], 0..20);
}

#[test]
fn validity_without_elapsed_lets_two_hold_one_lock() {
    must_be_caught(Canary::ValidityWithoutElapsed, Claim::Exclusion, &[Claim::ValidityStands], 0..100);
}

#[test]
fn no_allowance_for_drift_lets_two_hold_one_lock() {
    must_be_caught(Canary::NoDrift, Claim::Exclusion, &[Claim::ValidityStands], 0..100);
}

#[test]
fn reused_token_frees_another_attempts_lock() {
    let may = [Claim::ValidityStands, Claim::ReleasedIsGone, Claim::FenceOrder, Claim::FenceStep];
    must_be_caught(Canary::TokenReused, Claim::Exclusion, &may, 0..200);
}

#[test]
fn bare_value_as_the_record_frees_the_next_grant() {
    let may = [Claim::ValidityStands, Claim::ReleasedIsGone, Claim::FenceOrder, Claim::FenceStep, Claim::Leak];
    must_be_caught(Canary::BareValue, Claim::Exclusion, &may, 0..200);
}

#[test]
fn withdrawal_skipped_on_silent_primaries_leaves_a_record() {
    must_be_caught(Canary::WithdrawalSkippedForSilent, Claim::Leak, &[], 0..200);
}

#[test]
fn unsent_counted_as_absent_denies_a_held_lock() {
    must_be_caught(Canary::UnsentCountedAsAbsent, Claim::ValidityStands, &[], 0..50);
}

#[test]
fn an_extension_that_shortens_lets_two_hold_one_lock() {
    must_be_caught(Canary::ExtendWithoutGreaterThan, Claim::Exclusion, &[Claim::ValidityStands], 0..50);
}

#[test]
fn shared_expiry_of_the_latest_reader_lets_a_writer_in() {
    must_be_caught(Canary::SharedEndOfTheLast, Claim::Exclusion, &[Claim::ValidityStands], 38..238);
}

#[test]
fn take_over_by_prefix_overwrites_the_next_grant() {
    let may = [Claim::Exclusion, Claim::ReleasedIsGone];
    must_be_caught(Canary::SigningByPrefix, Claim::ValidityStands, &may, 43..543);
}

#[test]
fn withdrawn_take_over_frees_the_previous_grant() {
    must_be_caught(Canary::TakeOverWithdrawnWhereSigned, Claim::Exclusion, &[Claim::ValidityStands], 35..235);
}

#[test]
fn missing_client_kill_lets_stale_bytes_leave_a_record() {
    must_be_caught(Canary::NoKill, Claim::Leak, &[], 0..300);
}

#[test]
fn killing_only_the_last_connection_leaves_a_record() {
    must_be_caught(Canary::OnlyTheLastKilled, Claim::Leak, &[], 0..1_000);
}

/// The simulation must detect the deliberate bug that lets a release overtake its acquire. The bug has an effect only
/// if both are queued for one primary at the same time, which is rare in random simulations.
#[test]
fn a_release_that_overtakes_its_acquire_leaves_a_record() {
    for reordering in [Reordering::Groups, Reordering::Backlog] {
        assert_eq!(release_in_the_batch_of_its_acquire(reordering, None), None, "{reordering:?}");
        let claim = release_in_the_batch_of_its_acquire(reordering, Some(Canary::ReleaseOvertakesAcquire));
        assert_eq!(claim, Some(Claim::Leak), "{reordering:?}");
    }
}

#[test]
fn one_server_with_two_votes_denies_a_held_lock() {
    must_be_caught(Canary::OneServerVotesTwice, Claim::ValidityStands, &[Claim::Exclusion, Claim::Progress], 0..100);
}

/// Checks that the deliberate bug in which a renewal restores a just-released record is detected. Random simulations
/// never produce that history, so it is scripted step by step.
#[test]
fn restore_after_silent_set_revives_a_released_lock() {
    assert_eq!(restore_after_a_release(None), None);
    let claim = restore_after_a_release(Some(Canary::PutBackWhereSilent));
    assert_eq!(claim, Some(Claim::ReleasedIsGone));
}

#[test]
fn a_release_at_an_orderly_end_lets_two_hold_one_lock() {
    must_be_caught(Canary::ReleasedAtTheEndOfTheStream, Claim::Exclusion, &[], 63..263);
}

/// A client retries through another proxy while its first request is stuck in a stalled load balancer. If the late
/// request replaces the token of the client's lock, and that lock is then released and granted to another client, the
/// checker must report two holders. This history is scripted, because random simulations do not produce it.
#[test]
fn releasing_a_late_take_over_lets_two_hold_one_lock() {
    assert_eq!(late_take_over(None), None);
    assert_eq!(late_take_over(Some(Canary::TakeOverWithdrawnWhereSigned)), Some(Claim::Exclusion));
}

#[test]
fn newcomers_with_own_attempts_overtake_the_queue() {
    must_be_caught(Canary::NewcomersPassTheLine, Claim::Overtaken, &[], 0..50);
}

#[test]
fn missed_wake_up_of_a_waiter_is_found() {
    must_be_caught(Canary::WaitsASecondLonger, Claim::Overdue, &[], 0..50);
}

/// The violation that the simulation tolerates when an adopted lock is released within microseconds of being extended.
/// A slow primary may then keep a record of the lock until it expires, even without a deliberate bug, as
/// docs/guarantees.md describes.
const LEFT_ON_A_MINORITY: &[Claim] = &[Claim::Leak];

#[test]
fn majority_of_granters_lowers_a_fence_number() {
    must_be_caught(Canary::MajorityOfGrantersForTheFence, Claim::FenceOrder, LEFT_ON_A_MINORITY, 164..1_164);
}

#[test]
fn raise_counted_on_refusers_lowers_a_fence_number() {
    assert_eq!(raise_accepted_by_a_refuser(None), None);
    assert_eq!(raise_accepted_by_a_refuser(Some(Canary::RaiseCountedOnRefusers)), Some(Claim::FenceOrder));
}

#[test]
fn unchecked_raise_lowers_a_take_overs_fence() {
    must_be_caught(Canary::NoLookBehindTheRaise, Claim::FenceOrder, &[], 97..1_097);
}

#[test]
fn new_fence_number_on_every_retry_is_found() {
    must_be_caught(Canary::FenceStepAtEveryRepetition, Claim::FenceStep, &[], 0..200);
}

#[test]
fn missing_quarantine_grants_lost_locks_again() {
    must_be_caught(Canary::QuarantineOff, Claim::Exclusion, AFTER_DATA_LOSS, 0..200);
}

#[test]
fn quarantined_absence_denies_a_held_lock() {
    must_be_caught(Canary::AbsenceCountedInQuarantine, Claim::ValidityStands, AFTER_DATA_LOSS, 0..500);
}

#[test]
fn quarantine_shorter_than_max_ttl_grants_twice() {
    must_be_caught(Canary::MaxTtlNotWaitedOut, Claim::Exclusion, AFTER_DATA_LOSS, 0..500);
}

#[test]
fn exists_instead_of_get_hides_a_new_marker() {
    assert_eq!(flushed_and_marked_by_another(None), None);
    assert_eq!(flushed_and_marked_by_another(Some(Canary::ExistsInsteadOfGet)), Some(Claim::Exclusion));
}

/// Scripted: a flush and a rival's request must fall between two probes, while a bare majority has the lock. Random
/// worlds meet that too rarely to rely on.
#[test]
fn marker_checks_by_probe_only_come_too_late() {
    assert_eq!(flushed_between_probes(None), None);
    assert_eq!(flushed_between_probes(Some(Canary::ProbesOnly)), Some(Claim::Exclusion));
}

/// Scripted: in random worlds, the incarnation usually exposes an old snapshot even without the run id.
#[test]
fn ignored_run_id_trusts_an_old_snapshot() {
    assert_eq!(restarted_from_a_snapshot(None), None);
    assert_eq!(restarted_from_a_snapshot(Some(Canary::RunIgnored)), Some(Claim::Exclusion));
}

#[test]
fn hidden_incarnations_let_two_hold_one_lock() {
    assert_eq!(replaced_and_still_running(None), None);
    assert_eq!(replaced_and_still_running(Some(Canary::IncarnationsHidden)), Some(Claim::Exclusion));
}

#[test]
fn ignored_clock_step_ends_locks_early() {
    must_be_caught(Canary::ClockStepIgnored, Claim::Exclusion, AFTER_DATA_LOSS, 0..1_000);
}

#[test]
fn clock_step_missed_across_a_reconnect_ends_locks() {
    assert_eq!(step_while_the_link_is_lost(None), None);
    let claim = step_while_the_link_is_lost(Some(Canary::StepMissedAcrossReconnect));
    assert_eq!(claim, Some(Claim::Exclusion));
}

#[test]
fn uptime_mistakes_a_flushed_set_for_a_new_one() {
    assert_eq!(all_start_empty(None), None);
    assert_eq!(all_start_empty(Some(Canary::NewSetToldByUptime)), Some(Claim::Exclusion));
}
