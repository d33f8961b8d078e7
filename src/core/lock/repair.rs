//! The rules of a repair, which writes a held lock's record on the primaries that lack it.
//!
//! A record may be missing because a release has just deleted it, and writing it back could revive the lock. So a repair
//! has four steps:
//!
//! 1. *Claim* the primary: if it lacks the record, create a guard key that only one repair can hold.
//! 2. *Wait* until any release that deleted the record before the claim has ended.
//! 3. *Read* the lock. If a quorum still has it, no such release has succeeded.
//! 4. *Write* the record, if the guard is still there, and delete the guard.
//!
//! No other repair can write the record between the claim and the write, so no release can delete it in between. Two
//! operations take a further step of their own:
//!
//! - A release that took longer than the wait allows for *bars* repairs on a quorum.
//! - A take-over *revokes* the claims for its owner's previous tokens, since its own release would not delete them.
//!
//! A *rescue* is the repair of a lock that [may be held](RepairTally::may_be_held_for), although no quorum is known to have
//! it: a race's winner, one of whose granters has failed. It fills only the empty keys of sound members.
//!
//! The tests search all interleavings, and show that each step is needed.
//!
//! The lock's own `SET` and a refill's copy are not guarded. If the network delays that `SET` past the release, a
//! repair can keep the key taken until the records expire. That gives it no second holder.
//!
//! A repair replaces a blocker only with a record that a quorum of sound members has. A blocker for different holders
//! is written only after the longest round, so any validity that it protects has begun. That quorum includes one of the
//! validity's granters, so the record is the holder's own. A member in its grace period does not count, since its
//! record may be older.
//!
//! A repair deletes its copies only on proof of a release: no quorum has the lock, and a member that was seen with it
//! lacks it before it can have expired. A majority's absence alone proves nothing. The members are read at different
//! moments, between which another proxy may repair and renew the lock. And after a member's removal or a failed
//! take-over, the remaining records may be all that refuses a rival. That is also why a lost session lock is left to
//! expire.

use alloc::vec::Vec;
use core::time::Duration;

use super::bounds::{DRIFT_MARGIN_MS, SafetyBounds};
use super::stray::outlasts_lock;
use super::tally::{NodeId, NodeSet, Quorum};
use crate::limits::PRIMARIES;

/// What a repair asks of one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairStep {
    Read,
    /// Creates the guard, which expires after this long.
    Claim {
        guard_ms: i64,
    },
    /// Replaces the guard with the record. The expiry is relative to the guard's, so a delay does not prolong the lock.
    Write {
        after_guard_ms: i64,
    },
    /// Deletes the guard.
    Abandon,
    /// Replaces the guard, if any, with a *tombstone* that expires after this long. No repair can claim the primary
    /// meanwhile.
    Bar {
        life_ms: i64,
    },
    /// Voids the claim for any token of this token's owner.
    Revoke,
    /// Creates the guard for the deletion of a [stray](super::stray), which expires after this long.
    Condemn {
        guard_ms: i64,
    },
    /// Deletes the record, if that guard is still there and the record has not been prolonged since.
    Delete,
}

impl RepairStep {
    pub fn claim(bounds: SafetyBounds) -> Self {
        Self::Claim { guard_ms: millis(bounds.repair_guard()) }
    }

    /// `life` is how long after the claim a quorum keeps the record. A copy that outlived those could revive the lock.
    pub fn write(bounds: SafetyBounds, life: Duration) -> Self {
        let guard = bounds.repair_guard();
        let margin = bounds.drift.during(life.min(guard)) + Duration::from_millis(DRIFT_MARGIN_MS);
        Self::Write { after_guard_ms: millis(life) - millis(guard + margin) }
    }

    /// A refill waits for at least `PROMPT` after the loss, by a clock that may be fast.
    pub fn condemn(bounds: SafetyBounds) -> Self {
        let margin = 2 * bounds.drift.during(SafetyBounds::PROMPT) + Duration::from_millis(DRIFT_MARGIN_MS);
        Self::Condemn { guard_ms: millis(SafetyBounds::PROMPT.saturating_sub(margin)).max(1) }
    }

    /// The tombstones of one round must all exist at one moment, however the primaries' clocks drift.
    pub fn bar(bounds: SafetyBounds) -> Self {
        Self::Bar { life_ms: millis(2 * bounds.node_timeout) }
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// What a primary stored before it ran a [`RepairStep`]. A claim or write has succeeded if the key was vacant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairVote {
    /// The record, which lives this much longer.
    Present(Duration),
    /// Likewise, on a member in its grace period. The record may be reclaimed, or from an old snapshot.
    PresentInGrace(Duration),
    /// Nothing that is in the record's way.
    Vacant,
    /// Likewise, but that proves nothing about the lock: the primary is quarantined, or has a blocker.
    VacantAfterLoss,
    /// Another holder's record.
    Occupied,
    /// A record on which the holder may depend, such as another token of its owner. Or another repair's guard.
    Related,
    Unknown,
}

impl RepairVote {
    /// Returns how much longer the record lives, if the member has it.
    pub fn left(self) -> Option<Duration> {
        match self {
            Self::Present(left) | Self::PresentInGrace(left) => Some(left),
            _ => None,
        }
    }
}

/// The votes on one [`RepairStep`].
#[derive(Debug, Clone)]
pub struct RepairTally {
    quorum: Quorum,
    votes: [RepairVote; PRIMARIES],
}

impl RepairTally {
    pub fn new(quorum: Quorum) -> Self {
        Self { quorum, votes: [RepairVote::Unknown; PRIMARIES] }
    }

    pub fn handle_vote(&mut self, node: NodeId, vote: RepairVote) {
        self.votes[node.index()] = vote;
    }

    pub fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Returns how long a quorum keeps the record, or `None` if no quorum is known to have it.
    pub fn held_for(&self) -> Option<Duration> {
        let mut times = self.votes.map(RepairVote::left);
        times.sort_unstable();
        times[PRIMARIES - self.quorum.needed()]
    }

    /// Whether the record may replace a blocker. Only a quorum of sound members shows that no other holder relies on that.
    pub fn outranks_blockers(&self) -> bool {
        self.votes.iter().filter(|vote| matches!(vote, RepairVote::Present(_))).count() >= self.quorum.needed()
    }

    /// Returns how long some member keeps the record, if a quorum has answered and the lock may be held.
    pub fn may_be_held_for(&self) -> Option<Duration> {
        let informed = self.keeping(Duration::ZERO).union(self.lacking());
        if informed.len() < self.quorum.needed() || self.is_gone() {
            return None;
        }

        self.longest()
    }

    /// Returns in how long a quorum lacks the record, if another member then keeps it as a [stray](super::stray).
    pub fn stray_in(&self) -> Option<Duration> {
        // A key without an expiry reads as one that is about to expire.
        let longest = self.longest().filter(|longest| !longest.is_zero())?;
        let lacking = self.lacking();
        if lacking.len() >= self.quorum.needed() {
            return Some(Duration::ZERO);
        }

        // A record is gone one millisecond after its ttl has reached zero.
        let gone_in = |node| match self.left_on(node) {
            Some(left) => Some(left + Duration::from_millis(1)),
            None => lacking.contains(node).then_some(Duration::ZERO),
        };
        let mut times: Vec<Duration> = self.quorum.nodes().filter_map(gone_in).collect();
        times.sort_unstable();
        times.get(self.quorum.needed() - 1).copied().filter(|lock_left| outlasts_lock(longest, *lock_left))
    }

    /// Returns how long the last member keeps the record.
    pub fn longest(&self) -> Option<Duration> {
        self.quorum.nodes().filter_map(|node| self.left_on(node)).max()
    }

    /// The members that keep the record for at least `time`.
    pub fn keeping(&self, time: Duration) -> NodeSet {
        self.quorum.nodes().filter(|node| self.left_on(*node) >= Some(time)).collect()
    }

    /// The members that lack the record, and cannot have lost it.
    pub fn lacking(&self) -> NodeSet {
        self.voters([RepairVote::Vacant, RepairVote::Occupied])
    }

    /// Whether too many primaries lacked the record for a quorum. That alone is [no reason](super::DeleteReason) to delete
    /// the rest.
    pub fn is_gone(&self) -> bool {
        self.lacking().len() >= self.quorum.denying()
    }

    /// The primaries on which the record can be written.
    pub fn vacant(&self) -> NodeSet {
        self.voters([RepairVote::Vacant, RepairVote::VacantAfterLoss])
    }

    /// Whether no quorum has the lock, and one of the members on which it was `seen` lacks it.
    pub fn has_vanished_from(&self, seen: NodeSet) -> bool {
        self.held_for().is_none() && !self.lacking().intersection(seen).is_empty()
    }

    /// The members whose vote is missing.
    pub fn unknown(&self) -> NodeSet {
        self.voters([RepairVote::Unknown; 2])
    }

    /// The members that have another holder's record.
    pub fn occupied(&self) -> NodeSet {
        self.lacking().without(self.vacant())
    }

    /// Whether another record is in the way on some primary.
    pub fn is_obstructed(&self) -> bool {
        !self.voters([RepairVote::Occupied, RepairVote::Related]).is_empty()
    }

    /// Returns how long this member keeps the record, if it has it.
    pub fn left_on(&self, node: NodeId) -> Option<Duration> {
        self.votes[node.index()].left()
    }

    fn voters(&self, votes: [RepairVote; 2]) -> NodeSet {
        self.quorum.nodes().filter(|node| votes.contains(&self.votes[node.index()])).collect()
    }
}

#[cfg(test)]
mod tests;
