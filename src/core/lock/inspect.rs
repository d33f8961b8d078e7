//! A quorum read of a lock, to find its holder.
//!
//! The read changes nothing and grants nothing. It is not a snapshot: each primary replies at a different moment, so
//! replies may disagree about changes made in between. The result is the state that a quorum of replies agrees on.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::acquire::Holder;
use super::adopted_record::{AdoptedRecord, KEY_BLOCKER};
use super::tally::{NodeId, NodeSet, Quorum};
use crate::limits::PRIMARIES;

/// A primary's reply to a read of a lock's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InspectVote {
    /// The key does not exist.
    Free,
    /// The key exists, with this holder and remaining ttl. The ttl is `None` if the key is not a lock record with an
    /// expiry.
    Held(Holder, Option<Duration>),
    /// The primary replied but is quarantined, so its reply does not count.
    Quarantined,
    /// No reply, an error, or the request was never sent.
    Unknown,
}

/// The state of a lock according to the primaries' replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockState {
    /// A quorum replied, and no reply shows a holder.
    Free,
    /// The lock is held: a quorum of primaries reports the same holder.
    Held,
    /// Some primaries have a record, but no single holder was seen on a quorum.
    Contested,
    /// The lock's state is unknown, because fewer than a quorum of primaries replied.
    Unknown,
}

/// How a lock is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockMode {
    /// The lock is held by a single holder.
    Exclusive,
    /// The lock is shared by any number of readers.
    Shared,
    /// The lock is a semaphore, with up to as many holders as it has permits. A single permit is also reported in this
    /// mode.
    Permit,
}

/// Collects the primaries' replies to one read of a lock's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectTally {
    quorum: Quorum,
    votes: [Option<InspectVote>; PRIMARIES],
}

impl InspectTally {
    /// Creates the tally for a read that is about to be sent to all primaries.
    pub fn new(quorum: Quorum) -> Self {
        Self { quorum, votes: [const { None }; PRIMARIES] }
    }

    /// Records a primary's reply. Only the first reply of each primary counts.
    pub fn handle_vote(&mut self, node: NodeId, vote: InspectVote) {
        self.votes[node.index()].get_or_insert(vote);
    }

    /// Returns whether every configured primary has replied, timed out or been found unreachable.
    pub fn is_complete(&self) -> bool {
        self.quorum.nodes().all(|node| self.votes[node.index()].is_some())
    }

    /// Returns whether the outstanding replies can no longer change who holds the lock. Until then the caller must
    /// wait.
    pub fn is_settled(&self) -> bool {
        let nodes = || self.quorum.nodes().map(|node| &self.votes[node.index()]);
        let missing = nodes().filter(|vote| vote.is_none()).count();
        let may_hold = |value: &[u8]| self.held_or_blocked(value) + missing >= self.quorum.needed();
        let is_open = nodes().flatten().any(|vote| match vote {
            InspectVote::Held(Holder::Value(value), _) => may_hold(value),
            // Shared and unknown holders are resolved by a follow-up query.
            InspectVote::Held(..) | InspectVote::Free | InspectVote::Quarantined | InspectVote::Unknown => false,
        });
        let is_answered = self.state() != LockState::Unknown && missing < self.quorum.needed();
        self.holder().is_some() || self.is_complete() || (is_answered && !is_open)
    }

    /// Returns whether the outstanding replies can no longer change if a quorum agrees, on a holder or a free key.
    pub fn is_agreement_settled(&self) -> bool {
        let found = |node| if let InspectVote::Held(holder, _) = self.vote(node) { Some(holder) } else { None };
        let answered = self.answered();
        let needed = self.quorum.needed();
        let agreeing = |one| answered.iter().filter(|other| found(*other) == found(one)).count();
        let most = answered.iter().map(agreeing).max().unwrap_or(0);
        most >= needed || most + self.quorum.nodes().filter(|node| self.is_pending(*node)).count() < needed
    }

    pub fn is_pending(&self, node: NodeId) -> bool {
        self.votes[node.index()].is_none()
    }

    /// Returns this primary's reply, or `Unknown` if it has not replied yet.
    pub fn vote(&self, node: NodeId) -> &InspectVote {
        self.votes[node.index()].as_ref().unwrap_or(&InspectVote::Unknown)
    }

    /// The primaries that reported the key as free or held. Excludes those that are quarantined or gave no usable
    /// reply.
    pub fn answered(&self) -> NodeSet {
        self.quorum
            .nodes()
            .filter(|node| matches!(self.vote(*node), InspectVote::Free | InspectVote::Held(..)))
            .collect()
    }

    /// Returns the tokens that the primaries reported for the lock's key, one per primary that has one.
    pub fn values(&self) -> Vec<Bytes> {
        let value = |vote: &InspectVote| match vote {
            InspectVote::Held(Holder::Value(value), _) => Some(value.clone()),
            _ => None,
        };
        self.votes.iter().flatten().filter_map(value).collect()
    }

    pub fn state(&self) -> LockState {
        if self.holder().is_some() {
            LockState::Held
        } else if self.answered().len() < self.quorum.needed() {
            LockState::Unknown
        } else if self.quorum.nodes().any(|node| matches!(self.vote(node), InspectVote::Held(..))) {
            LockState::Contested
        } else {
            LockState::Free
        }
    }

    /// The token that a quorum of primaries stores under the lock's key, or `None` if no quorum agrees on one.
    pub fn holder(&self) -> Option<&[u8]> {
        self.quorum.nodes().find_map(|node| match self.vote(node) {
            InspectVote::Held(Holder::Value(value), _) => {
                (self.held_by(value).count() >= self.quorum.needed()).then_some(value.as_ref())
            }
            _ => None,
        })
    }

    /// Returns how long a quorum will keep the record unless it is extended or released. Returns `None` if no holder
    /// was seen on a quorum, or if the record has no expiry.
    pub fn remaining(&self) -> Option<Duration> {
        let mut remaining: Vec<Duration> =
            self.held_by(self.holder()?).map(|remaining| remaining.unwrap_or(Duration::MAX)).collect();
        remaining.sort_unstable_by(|one, other| other.cmp(one));
        remaining.get(self.quorum.needed() - 1).copied().filter(|remaining| *remaining < Duration::MAX)
    }

    /// Returns the records that are on a quorum only if blockers count for them, with their longest remaining time. Such
    /// a lock may be held, but can be neither renewed nor taken.
    pub fn blocked(&self) -> Vec<(Bytes, Option<Duration>)> {
        let mut values = self.values();
        values.retain(|value| {
            !AdoptedRecord::blocks_for(value, value) && self.held_or_blocked(value) >= self.quorum.needed()
        });
        values.sort_unstable();
        values.dedup();
        values.iter().map(|value| (value.clone(), self.held_by(value).flatten().max())).collect()
    }

    /// Whether every quorum has a silent member, or one whose record lasts for over `time`. The lock then cannot be taken,
    /// although it need not be held. A member whose reply is outstanding counts only if it is among the `silent`.
    pub fn is_obstructed_for(&self, time: Duration, silent: NodeSet) -> bool {
        let is_free = |node: &NodeId| match self.vote(*node) {
            InspectVote::Free => true,
            InspectVote::Held(_, left) => *left <= Some(time),
            InspectVote::Quarantined | InspectVote::Unknown => self.is_pending(*node) && !silent.contains(*node),
        };
        self.state() != LockState::Unknown && self.quorum.nodes().filter(is_free).count() < self.quorum.needed()
    }

    /// Returns the records and key blockers that last for over `time`.
    pub fn lasting(&self, time: Duration) -> Vec<(Bytes, Option<Duration>)> {
        let mut values = self.values();
        values.retain(|value| value == KEY_BLOCKER || !AdoptedRecord::blocks_for(value, value));
        values.sort_unstable();
        values.dedup();
        let lefts = values.iter().map(|value| (value.clone(), self.held_by(value).flatten().max()));
        lefts.filter(|(_, left)| *left > Some(time)).collect()
    }

    /// Returns the unreleased records that any primary has, with their longest remaining time.
    pub fn on_any_primary(&self) -> Vec<(Bytes, Duration)> {
        let mut values = self.values();
        values.retain(|value| !AdoptedRecord::marks_release(value));
        values.sort_unstable();
        values.dedup();
        values.iter().filter_map(|value| Some((value.clone(), self.held_by(value).flatten().max()?))).collect()
    }

    fn held_or_blocked(&self, value: &[u8]) -> usize {
        self.values().iter().filter(|other| *other == value || AdoptedRecord::blocks_for(other, value)).count()
    }

    /// Returns the remaining lifetime on each primary that stores `value` under the lock's key. `None` means no expiry.
    fn held_by<'a>(&'a self, value: &'a [u8]) -> impl Iterator<Item = Option<Duration>> + 'a {
        self.quorum.nodes().filter_map(move |node| match self.vote(node) {
            InspectVote::Held(Holder::Value(other), remaining) if other == value => Some(*remaining),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests;
