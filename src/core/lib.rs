//! The decision logic of redlock-proxy: quorum locks ([`lock`]) and which primaries may vote ([`members`]).
//!
//! Everything here is a sans-I/O state machine: votes, observations and the current time are arguments. The crate is
//! `no_std`, so the compiler rules out clocks, sockets, threads and the system's randomness. That lets the tests, the
//! model checker and the simulation deliver every input in every order to the code that runs in production.
//!
//! # The safety argument
//!
//! `docs/design.md` argues that each of the actions below keeps a lock exclusive, under its numbered assumptions. A
//! *canary* is a deliberate bug that a test must catch, and its definition describes the design that fails. Those named
//! `Canary` run against the real engine in the simulation. The others run in small models, and so show that a rule is
//! needed, but not that the engine follows it.
//!
//! - **Acquire.** Assumptions: 1, 3, 4. Code: `AcquireTally::poll`, `Validity::at`. Canaries: `Canary::QuorumOfHalf`,
//!   `Canary::OneServerVotesTwice`, `Canary::ValidityWithoutElapsed`, `Canary::NoDrift`, `Canary::SharedEndOfTheLast`,
//!   `SharingRules::CountedPerPrimary`.
//! - **Extend.** Assumptions: 1, 3, 4. Code: `ExtendTally::poll`. Canaries: `Canary::ExtendWithoutGreaterThan`,
//!   `Rules::ExtensionCreates`.
//! - **Renew a session lock.** Assumptions: 1, 3, 4. Code: `Coordinator::submit_extension`. Canary:
//!   `Canary::LostSessionLockDeleted`.
//! - **Take over.** Assumptions: 1 to 4. Code: `Coordinator::take_over_records`. Canary: `Canary::SigningByPrefix`.
//! - **Reclaim.** Assumptions: 1 to 5. Code: `Membership::lost_votes_end`, `Extending::permits_reclaim`,
//!   `ExtendTally::void_reclaims`, `Membership::prepare_refill`. Canaries: `Canary::ValidityUnchecked`,
//!   `Canary::GraceWithoutDelay`, `Canary::NothingStored`, `Canary::RefillContinues`, `Canary::RefillBegins`.
//! - **Change an adopted lock.** Assumptions: 1 to 4. Code: `Coordinator::propose`, `Execution::is_meant_for`,
//!   `Drift::life_for`. Canaries: `Canary::EqualValuesAddUp`, `Canary::CommitWithoutComparing`,
//!   `Canary::ConfirmedGrantWithdrawn`.
//! - **Release.** Assumptions: 1, 2. Code: `Coordinator::release`, `DeleteReason::Requested`. Canary:
//!   `Canary::ReleasedAtTheEndOfTheStream`.
//! - **Release an adopted lock.** Assumptions: 1 to 4. Code: `Coordinator::end_grant`, `Coordinator::finish_deletes`,
//!   `AdoptedRecord::release_token`, `Precedence::may_change`. Canaries: `ReleaseRules::NoTombstone`,
//!   `ReleaseRules::WrittenAfterReply`, `ReleaseRules::DroppedAfterQuorum`, `ReleaseRules::NotCopied`,
//!   `ReleaseRules::NoVersionGuard`, and the other variants of that type.
//! - **Withdraw.** Assumption: 2. Code: `AcquireTally::withdraw_from`, `DeleteReason::Undelivered`. Canaries:
//!   `Canary::TokenReused`, `Canary::BareValue`, `Canary::TakeOverWithdrawnWhereSigned`.
//! - **Repair.** Assumptions: 2 to 4. Code: `Repair::restore`, `RepairTally::outranks_blockers`,
//!   `RepairTally::has_vanished_from`, `Sighting::explain_absence`, `DeleteReason::DeletedElsewhere`. Canaries:
//!   `Proof::AbsenceAlone`, `Canary::LostSessionLockDeleted`, `Canary::PutBackWhereSilent`, `Omitted::Guard`,
//!   `Omitted::Marker`.
//! - **Delete a stray.** Assumptions: 2 to 4. Code: `Repairable::pursue_stray`, `Suspicion::stands`,
//!   `RepairStep::condemn`. Canaries: `Omitted::Tombstones`, `Omitted::Guard`.
//! - **Data loss.** Assumption: 4. Code: `Membership::check_batch`, `KnownPrimary::has_kept_marker_through`. Canaries:
//!   `Canary::QuarantineOff`, `Canary::ProbesOnly`, `Canary::ExistsInsteadOfGet`, `Canary::RunIgnored`,
//!   `Canary::EvictionsUncounted`, `RefillRules::TornBatches`.
//! - **Clock step.** Assumptions: 3, 4. Code: `Membership::step_verdict`, `Membership::inherit_step`,
//!   `Membership::observe_stored_step`, `Coordinator::hold_back`. Canaries: `Canary::ClockStepIgnored`,
//!   `Canary::StepMissedAcrossReconnect`, `Canary::GrantNotHeldBack`.
//! - **Wait out the quarantine.** Assumptions: 1, 3, 5, 7, 8. Code: `Membership::quarantine_end`,
//!   `SafetyBounds::quarantine`. Canaries: `Canary::MaxTtlNotWaitedOut`, `Canary::NewSetToldByUptime`,
//!   `Canary::LocationKept`, `Canary::QuarantineContinues`.
//! - **Refill.** Assumptions: 3 to 5, 7. Code: `Membership::is_source`, `KnownPrimary::is_superseded_by`,
//!   `refill::agreed`, `refill::leftovers`, `DeleteReason::NoValidityLeft`. Canaries:
//!   `Canary::FewerSourcesThanAMajority`, `Canary::IncarnationsHidden`, `Canary::BlockerExpiresEarly`,
//!   `FailoverRules::CopyBeforeAnnouncing`, `RefillRules::OneOfSeveral`, `RefillRules::SweepByOne`,
//!   `RefillRules::PutUnguarded`, and the other variants of those two types.
//! - **Resume from disk.** Assumptions: 3, 4, 6. Code: `DiskReading::next`, `Membership::has_all_records`,
//!   `Attempt::resume`. Canaries: `Canary::NoSaveBeforeVoting`, `Canary::NoSaveBeforeGrace`,
//!   `Canary::PeriodicSnapshotsSealed`, `Canary::EveryCleanRestartIsIntact`, `Canary::RecordsNotProlonged`,
//!   `Canary::TargetVotesAtOnce`.
//! - **Change the members.** Assumptions: 3, 4, 7, 8. Code: `Membership::admits_newcomer`,
//!   `Membership::next_change_in`, `Membership::is_witnessed`, `Membership::needed_for_copy`. Canaries:
//!   `ChangeRules::NewcomerFirst`, `ChangeRules::ChangedAtOnce`, `ChangeRules::OneWitness`, `ChangeRules::EpochKept`,
//!   `ChangeRules::OlderFollows`, `Canary::PreviousMembersIgnored`.
//! - **Fencing tokens.** Assumptions: 4, 9. Code: `Fence::poll`. Canaries: `Canary::MajorityOfGrantersForTheFence`,
//!   `Canary::RaiseCountedOnRefusers`, `Canary::NoLookBehindTheRaise`, `Canary::CountersNotCopied`.

#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod backoff;
pub mod limits;
pub mod lock;
pub mod members;
