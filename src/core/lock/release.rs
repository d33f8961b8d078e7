//! Vote counting for one release, which is a compare-and-delete on every primary.
//!
//! | class | when |
//! |---|---|
//! | D deleted | the record held the token and was deleted |
//! | L lacking | the key is absent, or has another value or type |
//! | U unknown | everything else: no reply, an error, **unsent** |
//!
//! | # | condition | verdict |
//! |---|---|---|
//! | 1 | D ≥ Q | released |
//! | 2 | L ≥ N - Q + 1 | not held |
//! | 3 | all answered or timed out | no quorum |

use super::tally::{NodeId, NodeSet, Quorum};

/// A primary's reply to a compare-and-delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReleaseVote {
    /// The record held the token and was deleted.
    Deleted,
    /// There was no record with this token.
    Lacking,
    /// No reply, an error, or the request was never sent. The record may still exist.
    Unknown,
}

/// The outcome of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReleaseVerdict {
    /// This token held the lock, and holds it no longer.
    Released,
    /// This token did not hold the lock.
    NotHeld,
    /// Too few primaries agreed to tell whether the token held the lock.
    NoQuorum,
}

/// The state machine of one release. It takes votes and returns the verdict.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReleaseTally {
    quorum: Quorum,
    deleted: NodeSet,
    lacking: NodeSet,
    pending: NodeSet,
    verdict: Option<ReleaseVerdict>,
}

impl ReleaseTally {
    /// Creates the tally for a release that is about to be sent to all primaries.
    pub fn new(quorum: Quorum) -> Self {
        Self {
            quorum,
            deleted: NodeSet::EMPTY,
            lacking: NodeSet::EMPTY,
            pending: quorum.nodes().collect(),
            verdict: None,
        }
    }

    /// Returns the primaries that have deleted the lock's record in this release.
    pub fn deleted(&self) -> NodeSet {
        self.deleted
    }

    /// Records a primary's vote. Only the first vote of each primary counts.
    pub fn handle_vote(&mut self, node: NodeId, vote: ReleaseVote) {
        if !self.pending.contains(node) {
            return;
        }
        self.pending.remove(node);
        match vote {
            ReleaseVote::Deleted => self.deleted.insert(node),
            ReleaseVote::Lacking => self.lacking.insert(node),
            ReleaseVote::Unknown => {}
        }
    }

    /// Returns the verdict, or `None` if the release is undecided. A verdict is final.
    pub fn poll(&mut self) -> Option<ReleaseVerdict> {
        if self.verdict.is_none() {
            self.verdict = self.decide();
        }
        self.verdict
    }

    /// Returns the primaries that gave a usable reply, for error messages.
    pub fn answered(&self) -> NodeSet {
        self.deleted.union(self.lacking)
    }

    /// Returns the name of this primary's current vote, for logs.
    pub fn vote_name(&self, node: NodeId) -> &'static str {
        let classes = [(self.deleted, "deleted"), (self.lacking, "absent"), (self.pending, "pending")];
        classes.into_iter().find(|(class, _)| class.contains(node)).map_or("silent", |(_, name)| name)
    }

    /// Returns whether every configured primary has replied, timed out or been found unreachable.
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty()
    }

    fn decide(&self) -> Option<ReleaseVerdict> {
        if self.deleted().len() >= self.quorum.needed() {
            Some(ReleaseVerdict::Released)
        } else if self.lacking.len() >= self.quorum.denying() {
            Some(ReleaseVerdict::NotHeld)
        } else if self.is_complete() {
            Some(ReleaseVerdict::NoQuorum)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
