//! Vote counting for one extension. An extension never shortens or deletes a record.
//!
//! | class | when |
//! |---|---|
//! | E extended | not quarantined, and has the token: the expiry is now the later of the old one and the ttl |
//! | | or in its grace period, and has reclaimed the lock, if the previous validity has not ended |
//! | L lacking | not quarantined, and the key is absent or has another value or type |
//! | U unknown | everything else: no reply, an error, **unsent**, quarantined |
//!
//! | # | condition | verdict |
//! |---|---|---|
//! | 1 | E ≥ Q, validity > 0 | extended |
//! | 2 | L ≥ N - Q + 1 | lost |
//! | 3 | all replied or timed out | no quorum: the previous validity still holds |

use super::tally::{NodeId, NodeSet, Quorum};
use super::time::{Drift, Moment, Ttl, Validity};
use crate::limits::PRIMARIES;

/// A primary's reply to a request to extend a lock's ttl.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ExtendVote {
    /// The record holds the token and now lives for at least the ttl.
    Extended,
    /// There is no record with this token.
    Lacking,
    /// The primary has no record with this token, but is quarantined or has a blocker. The vote does not count, as the
    /// primary may have lost the record.
    LackingInQuarantine,
    /// Like `Extended`, from a primary in its grace period.
    Reclaimed,
    /// The primary is in its grace period, and would store the record if it were asked to.
    Reclaimable,
    /// No reply, an error, or the request was never sent. The record may still exist.
    Unknown,
}

/// The outcome of an extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ExtendVerdict {
    /// A quorum extended the record, and the new ttl had not run out by the time their replies arrived.
    Extended,
    /// Enough primaries lack the record that the token no longer holds the lock.
    Lost,
    /// Too few primaries agreed to decide the extension. The lock is still valid for as long as it was before.
    NoQuorum,
}

/// The state machine of one extension. It takes votes and the current time, and returns the verdict.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ExtendTally {
    quorum: Quorum,
    votes: [Option<ExtendVote>; PRIMARIES],
    verdict: Option<ExtendVerdict>,
}

impl ExtendTally {
    /// Creates the tally for an extension that is about to be sent to all primaries.
    pub fn new(quorum: Quorum) -> Self {
        Self { quorum, votes: [None; PRIMARIES], verdict: None }
    }

    /// Records a primary's vote. Only the first vote of each primary counts.
    pub fn handle_vote(&mut self, node: NodeId, vote: ExtendVote) {
        self.votes[node.index()].get_or_insert(vote);
    }

    /// Stops counting reclaims, because the previous validity has ended and a rival may have had the lock since.
    pub fn void_reclaims(&mut self) {
        for vote in self.votes.iter_mut().flatten().filter(|vote| **vote == ExtendVote::Reclaimed) {
            *vote = ExtendVote::Unknown;
        }
    }

    /// The primaries on which the lock has yet to be reclaimed.
    pub fn reclaimable(&self) -> NodeSet {
        self.voters(|vote| vote == ExtendVote::Reclaimable)
    }

    /// Returns the verdict at `now` for an extension that began at `started`, or `None` if it is undecided. A verdict
    /// is final.
    pub fn poll(&mut self, now: Moment, started: Moment, ttl: Ttl, drift: Drift) -> Option<ExtendVerdict> {
        if self.verdict.is_none() {
            self.verdict = self.decide(Validity::at(now, started, ttl, drift));
        }
        self.verdict
    }

    /// Returns the primaries that gave a usable reply, for error messages.
    pub fn answered(&self) -> NodeSet {
        self.voters(|vote| matches!(vote, ExtendVote::Extended | ExtendVote::Reclaimed | ExtendVote::Lacking))
    }

    /// The primaries that had the lock's record and extended it.
    pub fn extended(&self) -> NodeSet {
        self.voters(|vote| matches!(vote, ExtendVote::Extended | ExtendVote::Reclaimed))
    }

    /// The primaries that answered that they have no record with this token.
    pub fn lacking(&self) -> NodeSet {
        self.voters(|vote| vote == ExtendVote::Lacking)
    }

    /// The primaries that are quarantined and have no record with this token.
    pub fn forgot(&self) -> NodeSet {
        self.voters(|vote| vote == ExtendVote::LackingInQuarantine)
    }

    /// Whether a quorum has answered, but disagrees, so that the verdict depends on the others.
    pub fn is_split(&self) -> bool {
        let is_open = self.extended().len() < self.quorum.needed() && self.lacking().len() < self.quorum.denying();
        is_open && self.answered().len() >= self.quorum.needed()
    }

    /// Whether the lock is lost, although some member has prolonged its record.
    pub fn has_left_strays(&self) -> bool {
        self.verdict == Some(ExtendVerdict::Lost) && !self.extended().is_empty()
    }

    /// Whether so many primaries have lost the record that only a reclaim can extend the lock.
    pub fn needs_reclaim(&self) -> bool {
        self.forgot().union(self.reclaimable()).len() >= self.quorum.blocking()
    }

    /// Whether a primary has failed to vote, which a second round may change.
    pub fn has_failure(&self) -> bool {
        self.votes.iter().flatten().any(|vote| matches!(vote, ExtendVote::Unknown | ExtendVote::LackingInQuarantine))
    }

    /// Whether [`poll`](Self::poll) has returned a verdict.
    pub fn is_decided(&self) -> bool {
        self.verdict.is_some()
    }

    /// Returns the name of this primary's current vote, for logs.
    pub fn vote_name(&self, node: NodeId) -> &'static str {
        match self.votes[node.index()] {
            Some(ExtendVote::Extended) => "extended",
            Some(ExtendVote::Lacking) => "absent",
            Some(ExtendVote::LackingInQuarantine) => "forgotten",
            Some(ExtendVote::Reclaimed) => "reclaimed",
            Some(ExtendVote::Reclaimable) => "reclaimable",
            Some(ExtendVote::Unknown) => "silent",
            None => "pending",
        }
    }

    /// Returns whether every configured primary has replied, timed out or been found unreachable.
    pub fn is_complete(&self) -> bool {
        self.voters(|_| true).len() + self.quorum.absent() == self.quorum.total()
    }

    fn decide(&self, validity: Option<Validity>) -> Option<ExtendVerdict> {
        if self.extended().len() >= self.quorum.needed() && validity.is_some() {
            Some(ExtendVerdict::Extended)
        } else if self.lacking().len() >= self.quorum.denying() {
            Some(ExtendVerdict::Lost)
        } else if self.is_complete() {
            Some(ExtendVerdict::NoQuorum)
        } else {
            None
        }
    }

    fn voters(&self, counts: impl Fn(ExtendVote) -> bool) -> NodeSet {
        self.quorum.nodes().filter(|node| self.votes[node.index()].is_some_and(&counts)).collect()
    }
}

#[cfg(test)]
mod tests;
