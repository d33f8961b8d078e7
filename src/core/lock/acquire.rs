//! Vote counting for one attempt to acquire a lock. An attempt has one token and reaches one verdict.
//!
//! Each primary is in one class at any moment:
//!
//! | class | a primary is in it when |
//! |---|---|
//! | G granted | it set the record, or let this attempt take over a record of the same owner |
//! | O own | it has a token of this attempt's owner (`name:` and 40 hex digits), not yet taken over |
//! | H(x) held | it has holder x (a value, or a shared lock). An unknown holder matches no other |
//! | X silent | it was sent the request and gave no usable reply: it may hold our token |
//! | S unsent | it was never sent the request: it cannot hold our token |
//! | P pending | everything else |
//!
//! After each event the first matching row decides, and a verdict is final (N primaries, quorum Q):
//!
//! | # | condition | verdict |
//! |---|---|---|
//! | 1 | G ≥ Q, validity > 0 | granted |
//! | 2 | G ≥ Q, validity ≤ 0 | too late |
//! | 3 | one x with H(x) ≥ Q | held |
//! | 4 | X + S ≥ N - Q + 1 | no quorum |
//! | 5 | G + O + P < Q, and no x with H(x) + P ≥ Q | split: this attempt cannot win, but a retry may |
//! | 6 | G + O ≥ Q, O > 0, and G + P < Q or none pending | none yet: take over the owner's records and continue |
//!
//! A take-over in flight counts as pending, and a refused one as held by an unknown holder. Row 5 waits while the
//! outstanding votes could still show a single holder on a quorum. With two primaries, or three of which one is
//! unreachable, the first refusal already dooms the attempt, but only the second vote distinguishes a held lock, which
//! is reported immediately, from a split vote, which is worth a retry.
//!
//! Tokens are never reused across attempts, so a delayed request or withdrawal of this attempt cannot affect any other
//! grant.

use alloc::vec::Vec;

use bytes::Bytes;

use super::name::Owner;
use super::tally::{NodeId, NodeSet, Quorum};
use super::time::{Drift, Moment, Ttl, Validity};
use crate::limits::PRIMARIES;

/// A primary's reply to `SET key token NX PX ttl`, or the reason why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AcquireVote {
    /// The primary set the record.
    Granted,
    /// The primary refused the lock, because the key is already set by this holder.
    Held(Holder),
    /// Timeout, lost connection or error reply: the primary may have set the record.
    Silent,
    /// The request was never sent, so the primary cannot have set the record.
    Unsent,
}

/// The holder of a key that an attempt found already set.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Holder {
    /// The key holds this string, which is its holder's token.
    Value(Bytes),
    /// The key holds a shared lock, or a value of another Redis type. Either blocks the attempt on that primary.
    Shared,
    /// The key's holder is unknown: its value is too long to be a token, or the primary did not report it.
    Unknown,
}

/// A primary's reply to a take-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TakeOverVote {
    /// The primary replaced the owner's previous token with this attempt's, since the record was unchanged since it was
    /// read.
    TakenOver,
    /// The record had changed since it was read, and was left alone.
    Changed,
    /// The primary gave no usable reply, so it may or may not have replaced the owner's previous token.
    Silent,
    /// The request was never sent.
    Unsent,
}

/// The outcome of one attempt to acquire a lock on the primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AcquireVerdict {
    /// The lock is granted: a quorum stored the attempt's token, and the ttl has not run out.
    Granted,
    /// A quorum stored the attempt's token, but so slowly that the ttl, less the allowance for clock drift, has run
    /// out.
    TooLate,
    /// A single other holder has the lock on a quorum.
    Held,
    /// Too many primaries gave no usable reply for the others to form a quorum.
    NoQuorum,
    /// Split vote: no holder was seen on a quorum, and this attempt cannot reach one.
    Split,
    /// The attempt was given up because its client disconnected before the take-over was complete.
    Abandoned,
}

/// The next action for the caller that drives an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcquireStep {
    /// Wait for the next vote.
    Wait,
    /// Ask each of these primaries to replace the value paired with it, a previous token of the same owner, with this
    /// attempt's token. Pass the replies to [`AcquireTally::handle_take_over_vote`].
    TakeOver(Vec<(NodeId, Bytes)>),
    /// The attempt has a verdict.
    Done(AcquireVerdict),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum VoteClass {
    Granted,
    Own(Bytes),
    Held(Holder),
    Silent,
    Unsent,
    Pending,
}

/// The state machine of one attempt to acquire a lock. It takes the primaries' votes and the current time, and returns
/// the next step.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AcquireTally {
    quorum: Quorum,
    owner: Option<Owner>,
    classes: [VoteClass; PRIMARIES],
    /// The primaries that were sent a take-over. Another grant of the same owner, earlier or later, may depend on the
    /// record there.
    take_over_sent: NodeSet,
    /// Those of them that have refused it.
    take_over_refused: NodeSet,
    /// The distinct previous tokens of the same owner that this attempt has asked primaries to replace.
    replaced: Vec<Bytes>,
    /// The primaries that may still hold the same owner's previous token, and were asked to replace it only after the
    /// lock was granted, by [`follow_up`](Self::follow_up).
    followed: NodeSet,
    verdict: Option<AcquireVerdict>,
}

impl AcquireTally {
    /// Creates the tally for an attempt that is about to be sent to all primaries. If `owner` is given, the attempt may
    /// take over that owner's existing records.
    pub fn new(quorum: Quorum, owner: Option<Owner>) -> Self {
        Self {
            quorum,
            owner,
            classes: [const { VoteClass::Pending }; PRIMARIES],
            take_over_sent: NodeSet::EMPTY,
            take_over_refused: NodeSet::EMPTY,
            replaced: Vec::new(),
            followed: NodeSet::EMPTY,
            verdict: None,
        }
    }

    /// Records a primary's vote. Only the first vote of each primary counts.
    pub fn handle_vote(&mut self, node: NodeId, vote: AcquireVote) {
        if self.classes[node.index()] != VoteClass::Pending || self.take_over_sent.contains(node) {
            return;
        }
        self.classes[node.index()] = match vote {
            AcquireVote::Granted => VoteClass::Granted,
            AcquireVote::Held(Holder::Value(value))
                if self.owner.as_ref().is_some_and(|owner| owner.signed(&value)) =>
            {
                VoteClass::Own(value)
            }
            AcquireVote::Held(holder) => VoteClass::Held(holder),
            AcquireVote::Silent => VoteClass::Silent,
            AcquireVote::Unsent => VoteClass::Unsent,
        };
    }

    /// Records a primary's reply to an [`AcquireStep::TakeOver`]. Only the first reply counts.
    pub fn handle_take_over_vote(&mut self, node: NodeId, vote: TakeOverVote) {
        if self.classes[node.index()] != VoteClass::Pending || !self.take_over_sent.contains(node) {
            return;
        }
        self.classes[node.index()] = match vote {
            TakeOverVote::TakenOver => VoteClass::Granted,
            TakeOverVote::Changed => {
                self.take_over_refused.insert(node);
                VoteClass::Held(Holder::Unknown)
            }
            TakeOverVote::Silent => VoteClass::Silent,
            TakeOverVote::Unsent => {
                self.take_over_sent.remove(node);
                VoteClass::Unsent
            }
        };
    }

    /// Returns the next step at `now` for an attempt that began at `started`. `Done` is final.
    pub fn poll(&mut self, now: Moment, started: Moment, ttl: Ttl, drift: Drift) -> AcquireStep {
        if let Some(verdict) = self.verdict {
            return AcquireStep::Done(verdict);
        }
        let needed = self.quorum.needed();
        let mut granted = 0;
        let mut own = 0;
        let mut held = 0;
        let mut pending = 0;
        let mut unanswered = self.quorum.absent();
        for class in self.classes() {
            match class {
                VoteClass::Granted => granted += 1,
                VoteClass::Own(_) => own += 1,
                VoteClass::Held(_) => held += 1,
                VoteClass::Silent | VoteClass::Unsent => unanswered += 1,
                VoteClass::Pending => pending += 1,
            }
        }

        let verdict = if granted >= needed {
            match Validity::at(now, started, ttl, drift) {
                Some(_) => AcquireVerdict::Granted,
                None => AcquireVerdict::TooLate,
            }
        } else if held >= needed && self.has_other_holder(needed) {
            AcquireVerdict::Held
        } else if unanswered >= self.quorum.blocking() {
            AcquireVerdict::NoQuorum
        } else if granted + own + pending < needed && !self.has_other_holder(needed - pending) {
            AcquireVerdict::Split
        } else if own > 0 && granted + own >= needed && (granted + pending < needed || pending == 0) {
            return AcquireStep::TakeOver(self.start_take_over());
        } else {
            return AcquireStep::Wait;
        };
        self.verdict = Some(verdict);
        AcquireStep::Done(verdict)
    }

    /// Ends the attempt without further requests, because its client has disconnected. An existing verdict is kept.
    pub fn abandon(&mut self) {
        self.verdict.get_or_insert(AcquireVerdict::Abandoned);
    }

    /// Returns the primaries from which to delete the attempt's token if it fails or its grant is dropped.
    ///
    /// Normally these are all that may have stored it. They are none if the attempt may have replaced a token: the
    /// owner's previous grant depends on that record, which may also have been copied to any primary that was refilled.
    pub fn withdraw_from(&self) -> NodeSet {
        if self.may_have_replaced() {
            return NodeSet::EMPTY;
        }
        self.quorum.nodes().filter(|node| self.classes[node.index()] != VoteClass::Unsent).collect()
    }

    /// Whether the attempt's token may be in the place of a previous one.
    pub fn may_have_replaced(&self) -> bool {
        let is_followed_up = self.took_over() && !self.followed.is_empty();
        self.take_over_sent != self.take_over_refused || is_followed_up
    }

    /// Returns whether any primary was sent a take-over.
    pub fn took_over(&self) -> bool {
        !self.take_over_sent.is_empty()
    }

    /// Returns the previous tokens of the same owner that the attempt has asked primaries to replace.
    pub fn replaced(&self) -> &[Bytes] {
        &self.replaced
    }

    /// Returns the primaries known so far never to have stored this attempt's token: the `SET` was not sent or was
    /// refused, and no take-over followed.
    pub fn never_set(&self) -> NodeSet {
        let refused = |class: &VoteClass| matches!(class, VoteClass::Unsent | VoteClass::Held(_) | VoteClass::Own(_));
        self.quorum
            .nodes()
            .filter(|node| refused(&self.classes[node.index()]))
            .collect::<NodeSet>()
            .without(self.taken_over().union(self.followed))
    }

    /// Returns the primaries that were sent a take-over.
    pub fn taken_over(&self) -> NodeSet {
        self.take_over_sent
    }

    /// Returns the other holder's record, if a quorum reported the same one.
    pub fn holder(&self) -> Option<Bytes> {
        self.classes().find_map(|class| match class {
            VoteClass::Held(Holder::Value(value)) if self.count(|other| other == class) >= self.quorum.needed() => {
                Some(value.clone())
            }
            _ => None,
        })
    }

    /// After a grant by take-over, returns the primaries that may still hold a previous token. Each is paired with
    /// every previous token that the attempt replaced on other primaries, as the expected value for a compare-and-set.
    ///
    /// The tokens that these primaries report themselves are not used: a late reply may show the owner's next grant,
    /// which must not be replaced.
    pub fn follow_up(&mut self) -> Vec<(NodeId, Bytes)> {
        let mut remaining = Vec::new();
        for node in self.quorum.nodes() {
            // Even if it had no such token: a repair may have written one since.
            if self.classes[node.index()] != VoteClass::Granted {
                remaining.extend(self.replaced.iter().map(|found| (node, found.clone())));
            }
        }
        self.followed = remaining.iter().map(|(node, _)| *node).collect();
        remaining
    }

    /// Returns the primaries that stored the attempt's token, either on a free key or by take-over.
    pub fn granted(&self) -> NodeSet {
        self.quorum.nodes().filter(|node| self.classes[node.index()] == VoteClass::Granted).collect()
    }

    /// Returns the primaries that gave a usable reply, for error messages.
    pub fn answered(&self) -> NodeSet {
        let answers = |class: &VoteClass| !matches!(class, VoteClass::Silent | VoteClass::Unsent | VoteClass::Pending);
        self.quorum.nodes().filter(|node| answers(&self.classes[node.index()])).collect()
    }

    /// Returns whether any primary reported a shared lock.
    pub fn saw_readers(&self) -> bool {
        self.classes().any(|class| *class == VoteClass::Held(Holder::Shared))
    }

    /// Returns this primary's vote, or `None` while it is pending.
    pub fn vote(&self, node: NodeId) -> Option<AcquireVote> {
        Some(match &self.classes[node.index()] {
            VoteClass::Granted => AcquireVote::Granted,
            VoteClass::Own(value) => AcquireVote::Held(Holder::Value(value.clone())),
            VoteClass::Held(holder) => AcquireVote::Held(holder.clone()),
            VoteClass::Silent => AcquireVote::Silent,
            VoteClass::Unsent => AcquireVote::Unsent,
            VoteClass::Pending => return None,
        })
    }

    /// Returns the name of this primary's current vote, for logs.
    pub fn vote_name(&self, node: NodeId) -> &'static str {
        match self.classes[node.index()] {
            VoteClass::Granted => "granted",
            VoteClass::Own(_) => "own",
            VoteClass::Held(_) => "held",
            VoteClass::Silent => "silent",
            VoteClass::Unsent => "unsent",
            VoteClass::Pending => "pending",
        }
    }

    /// Returns whether no primary's vote is pending: each has replied, has timed out, or was never sent the request.
    pub fn is_complete(&self) -> bool {
        self.outstanding().is_empty()
    }

    /// Returns the primaries whose vote is still pending.
    pub fn outstanding(&self) -> NodeSet {
        self.quorum.nodes().filter(|node| self.classes[node.index()] == VoteClass::Pending).collect()
    }

    fn start_take_over(&mut self) -> Vec<(NodeId, Bytes)> {
        let mut found = Vec::new();
        for node in self.quorum.nodes() {
            if let VoteClass::Own(value) = &self.classes[node.index()] {
                found.push((node, value.clone()));
                if !self.replaced.contains(value) {
                    self.replaced.push(value.clone());
                }
                self.classes[node.index()] = VoteClass::Pending;
                self.take_over_sent.insert(node);
            }
        }
        found
    }

    fn classes(&self) -> impl Iterator<Item = &VoteClass> {
        self.quorum.nodes().map(|node| &self.classes[node.index()])
    }

    fn count(&self, predicate: impl Fn(&VoteClass) -> bool) -> usize {
        self.classes().filter(|class| predicate(class)).count()
    }

    fn has_other_holder(&self, needed: usize) -> bool {
        self.classes().any(|class| match class {
            VoteClass::Held(Holder::Value(_) | Holder::Shared) => self.count(|other| other == class) >= needed,
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests;
