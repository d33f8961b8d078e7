//! The rule for deleting a *stray*: a record that has outlived its lock on a minority.
//!
//! Reads that a quorum answers with "absent" prove nothing, since a rescue and a renewal may come between them, or precede
//! the delete. So a stray is deleted in four steps:
//!
//! 1. *Wait* for the longest round, during which the record is not prolonged. Its own attempt has then ended, and so has
//!    every renewal that has prolonged it.
//! 2. *Condemn* it: create a guard beside it, which expires before any member can lose its data and be refilled.
//! 3. *Bar* a quorum that lacks it: write tombstones there. Those members refuse a rescue.
//! 4. *Delete* it, if the guard is still there, and the record has still not been prolonged.
//!
//! Only a *complete* member counts for that quorum. Another may have lost a long lock, whose last copy the record is.
//!
//! The tests search all interleavings of the last three steps, and show that each is needed.
//!
//! Every validity has a granter in the barred quorum. If that member voted before its tombstone, it would have had the
//! token for as long as the validity lasts. To vote afterwards, it must get the token first. A repair or a rescue is
//! refused. A refill comes after the delete, so the renewal's round either lacks the stray's vote, or is voided by that
//! member's loss. Only the lock's own `SET` is not refused, which `docs/limits.md` lists as a limit.
//!
//! Simpler designs fail:
//!
//! - A record that outlasts its lock cannot be shortened, since a renewal may rely on it without having changed it.
//! - A lost renewal cannot delete its record immediately. Another renewal may have that record's vote, and get the next
//!   from a member at which the lock's `SET` is still to arrive.
//! - Absolute expiries would keep a late `SET` from gaining time. But with a past time, `SET … NX PXAT` deletes the
//!   holder's key on Dragonfly 1.40, and Redis 6.0 lacks it.

use core::time::Duration;

use super::bounds::SafetyBounds;
use super::repair::RepairTally;
use super::time::Moment;

/// A record that expires up to this much after its lock is left alone. A rescue keeps trying for longer.
const HARMLESS: Duration = Duration::from_secs(1);
/// By how much two reads of one expiry may differ, because of their round trips and the clocks' drift.
const TOLERANCE: Duration = SafetyBounds::PROMPT;

/// Whether a record with this much time left outlasts its lock, which ends in `lock_left`.
pub fn outlasts_lock(record_left: Duration, lock_left: Duration) -> bool {
    record_left > lock_left + HARMLESS
}

/// Whether a record with this much time left ends so long before its lock that no drift explains it, and no short renewal will
/// mend it.
pub fn has_missed_extension(record_left: Duration, lock_left: Duration, quarantine: Duration) -> bool {
    record_left + quarantine + lock_left / 50 < lock_left
}

/// The first of a series of reads in which a record has kept its expiry.
#[derive(Debug, Clone)]
pub struct Suspicion {
    found: RepairTally,
    asked: Moment,
    answered: Moment,
    /// Whether a quorum has got tombstones during the wait.
    pub is_barred: bool,
}

impl Suspicion {
    pub fn new(found: RepairTally, asked: Moment, answered: Moment) -> Self {
        Self { found, asked, answered, is_barred: false }
    }

    pub fn since(&self) -> Moment {
        self.answered
    }

    /// Whether a `later` read, which was answered by `now`, shows the same view, and no new or prolonged record.
    pub fn stands(&self, later: &RepairTally, now: Moment) -> bool {
        let is_unchanged = |node| match (self.found.left_on(node), later.left_on(node)) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(then), Some(left)) => now.after(left) <= self.asked.after(then + TOLERANCE),
        };
        later.quorum() == self.found.quorum() && later.quorum().nodes().all(is_unchanged)
    }

    /// Returns when the record may be barred, so that no rescue revives it during the wait. An attempt that a quorum
    /// answers has ended by then. That is no matter of safety: tombstones only keep a winner from being repaired.
    pub fn bar_at(&self) -> Moment {
        self.answered.after(2 * SafetyBounds::PROMPT)
    }

    /// Returns when step 1 ends.
    pub fn delete_at(&self, bounds: SafetyBounds) -> Moment {
        self.answered.after(Self::wait(bounds))
    }

    /// Returns the pause before the next read of a record that will be a stray in `lock_left`.
    pub fn pause(&self, lock_left: Duration, now: Moment, bounds: SafetyBounds) -> Duration {
        // With a read this long before the lock's end, step 1 is over when the lock is.
        let lead = Self::wait(bounds) + TOLERANCE;
        if lock_left > lead + TOLERANCE {
            return lock_left.saturating_sub(lead);
        }
        if !lock_left.is_zero() {
            return lock_left + bounds.drift.during(lock_left);
        }

        let next_step = [self.bar_at(), self.delete_at(bounds)].into_iter().find(|at| now <= *at);
        next_step.map_or(HARMLESS, |at| at.since(now))
    }

    fn wait(bounds: SafetyBounds) -> Duration {
        bounds.outlast(SafetyBounds::ROUND + TOLERANCE)
    }
}

#[cfg(test)]
mod tests;
