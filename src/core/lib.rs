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
//!   `Canary::OneServerVotesTwice`, `Canary::ValidityWithoutElapsed`, `Canary::NoDrift`, `Canary::SharedEndOfTheLast`.
//! - **Extend.** Assumptions: 1, 3, 4. Code: `ExtendTally::poll`. Canaries: `Canary::ExtendWithoutGreaterThan`,
//!   `Rules::ExtensionCreates`.
//! - **Renew a session lock.** Assumptions: 1, 3, 4. Code: `Coordinator::submit_extension`. Canary:
//!   `Canary::LostSessionLockDeleted`.
//! - **Take over.** Assumptions: 1 to 4. Code: `Coordinator::take_over_records`. Canary: `Canary::SigningByPrefix`.
//! - **Reclaim.** Assumptions: 1 to 5. Code: `Membership::lost_votes_end`, `Extending::permits_reclaim`,
//!   `ExtendTally::void_reclaims`, `Membership::prepare_refill`. Canaries: `Canary::ValidityUnchecked`,
//!   `Canary::GraceWithoutDelay`, `Canary::NothingStored`, `Canary::RefillContinues`, `Canary::RefillBegins`.
//! - **Change an adopted lock.** Assumptions: 1 to 4. Code: `AdoptedLocks::propose`, `Execution::is_meant_for`,
//!   `Drift::life_for`. Canaries: `Canary::EqualValuesAddUp`, `Canary::CommitWithoutComparing`,
//!   `Canary::ConfirmedGrantWithdrawn`.
//! - **Release.** Assumptions: 1, 2. Code: `Coordinator::release`, `DeleteReason::Requested`. Canary:
//!   `Canary::ReleasedAtTheEndOfTheStream`.
//! - **Release an adopted lock.** Assumptions: 1 to 4. Code: `AdoptedLocks::end_grant`, `Coordinator::finish_deletes`,
//!   `AdoptedRecord::release_token`, `Precedence::may_change`. No canary covers its tombstones.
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
//! - **Grant a long lock.** Assumptions: 3, 4, 8, 10. Code: `Maturity::wait_for`, `Membership::next_age`,
//!   `Membership::partial_copies`, `Membership::complete_members`, `Coordinator::window`. Canaries:
//!   `Canary::AgeIgnored`, `Canary::LossKeepsAge`, `Canary::RefillMakesOld`, `Canary::NoPartialCopies`,
//!   `Canary::IncompleteMemberShowsStray`, `Canary::LateVotesCounted`.
//! - **Fencing tokens.** Assumptions: 4, 9. Code: `Fence::poll`. Canaries: `Canary::MajorityOfGrantersForTheFence`,
//!   `Canary::RaiseCountedOnRefusers`, `Canary::NoLookBehindTheRaise`, `Canary::CountersNotCopied`.
//!
//! # The cases that the manual leaves out
//!
//! A member *refuses* a rival if its vote does not count until the validity has ended, or if the lock's key stores one
//! of these:
//!
//! - the holder's record;
//! - a token of the same owner that has replaced it;
//! - a *blocker*, which a refill writes in place of records on which the other members disagree.
//!
//! That implies mutual exclusion. The quorums of two rivals share a member, which voted for one of them first. Its
//! second vote counts only once the first holder has stopped relying on its validity, and the second validity cannot
//! begin before that.
//!
//! The proof is an induction: each action of a proxy or primary keeps the invariant if it has held so far.
//!
//! **Share.** Readers share one key, which expires with the last of them, and cannot also store a writer's token. Each
//! permit of a semaphore is a lock of its own. The script that stores a permit also stores an [entry](lock::Sharer) under
//! the semaphore's name, with which that member refuses other kinds of holder.
//!
//! **Renew a session lock.** The renewal of a `SESSION` lock is an extension that the proxy sends for the holder. A
//! proxy can pause unnoticed, so the holder relies only on a validity that it was told, and never on an open
//! connection.
//!
//! **Take over.** A request with `TAKEOVER` and the holder's `OWNER` replaces that token atomically, and keeps the later expiry, so
//! the member refuses rivals throughout. It compares the whole token, so a delayed take-over cannot overwrite the
//! owner's next grant.
//!
//! **Reclaim.** A member in its grace period votes for no acquisition, but stores a lost record again for its holder.
//! That vote counts only until the holder's previous validity ends. The member may have voted for a rival before its
//! loss. But the grace period begins only when no round can still count a lost vote, so that rival's validity has
//! already begun, or never will. By the induction, it does not overlap the holder's previous validity, which is still
//! running. So no rival relies on this member.
//!
//! **Change an adopted lock.** Each acquisition has a unique ID, and every change is a Paxos proposal on that ID's
//! records. So a delayed change cannot touch the next holder, even one with the same value. The records cover the whole
//! ttl from when the proxy sends the reply. Only the holder can shorten them, by setting a shorter ttl.
//!
//! **Release an adopted lock.** Re-entrant lock code presents the same value again after its release, so the release of
//! an adopted lock must be final. Each delete therefore also writes a *tombstone*, a key that shows that this grant has
//! ended. The release is answered only once a quorum has one. Those members refuse copies of the record, a refill
//! copies their tombstones, and each tombstone outlasts all records of the grant. So the grant is never on a quorum
//! again. A delayed release ends only a grant that is older than it.
//!
//! **Withdraw.** The proxy *withdraws* an attempt that has failed, or whose grant was never delivered, by deleting its
//! records. No client relies on those. Each attempt has a new token, so a late withdrawal cannot hit a retry. A
//! take-over is withdrawn only if every member has refused it, since its records may have replaced those on which the
//! owner still relies.
//!
//! **Wait out the quarantine.** A reclaim may have granted a validity after the loss, but it has stored its record.
//! Under Sentinel or a host name, a replaced server may go on voting. A proxy stops counting those votes within 5 s,
//! and the quarantine is that much longer.
//!
//! **A paused clock.** A proxy whose clock stands still, as in a paused virtual machine, is outside assumption 3. Its
//! waits only get longer, and its clients count each validity on their own clocks. But it can count a vote that is
//! older than the limit of 5 s, on which the arguments for reclaims and repairs rest. For such a proxy they are only
//! tested, in the simulation. It also cannot tell that a connected client's release was delayed.

#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod adoption;
pub mod backoff;
pub mod limits;
pub mod lock;
pub mod members;
