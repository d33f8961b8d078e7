//! One attempt at a lock: one token, one set of votes, one verdict.
//!
//! Each primary is in one class at any moment:
//!
//! | class | a primary is in it when |
//! |---|---|
//! | G granted | it set the record; or the record was our own owner's, and taking it over answered 1 |
//! | O own | the value found is `name:` and 40 hex digits of this attempt's owner, not yet taken over |
//! | H(x) held | the value x was found; x may be the holders of a shared lock. One not shown adds up with no other |
//! | X silent | it was asked and gave no usable answer: it may hold our token |
//! | S unsent | it was never asked: it cannot hold our token |
//! | P pending | everything else |
//!
//! After each event the first line that fits decides, and a verdict is final:
//!
//! | # | condition | verdict |
//! |---|---|---|
//! | 1 | G ≥ Q, validity > 0 | granted |
//! | 2 | G ≥ Q, validity ≤ 0 | too late |
//! | 3 | one x with H(x) ≥ Q | held |
//! | 4 | X + S ≥ N - Q + 1 | no quorum |
//! | 5 | G + O + P < Q, and no x with H(x) + P ≥ Q | split: nobody can have it with this attempt, another may |
//! | 6 | G + O ≥ Q, O > 0, and G + P < Q or none pending | none yet: take the own ones over, go on |
//!
//! A take-over under way is pending; one that was refused is held by somebody unknown. Line 5 waits as long as the votes
//! that are missing may still show one holder: in a set of two, or of three with one away, the first refusal already
//! makes the attempt hopeless, and only the second is a lock that is held, which is answered at once, from votes that
//! split, which are worth another attempt.
//!
//! A token is never used by a second attempt, so whatever this attempt leaves behind on its way (late bytes, a late
//! withdrawal) can hurt nobody else's lock.

use bytes::Bytes;

use super::name::Owner;
use super::tally::{NodeId, NodeSet, Quorum};
use super::time::{Drift, Moment, Ttl, Validity};
use crate::limits::PRIMARIES;

/// What one primary answered to `SET key token NX PX ttl`, or why it did not.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AcquireVote {
    /// It set the record.
    Granted,
    /// The key was taken, by this holder.
    Held(Holder),
    /// It may have set the record: time-out, connection lost, an error of its own.
    Silent,
    /// The request never left: it cannot have set the record.
    Unsent,
}

/// Who holds a key that was found taken.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Holder {
    /// The value of the record.
    Value(Bytes),
    /// Those of a shared lock, or another type under the lock's name: no attempt can have it where they are.
    Shared,
    /// A value too long for a token, or a holder that was not shown.
    Unknown,
}

/// What one primary answered when it was asked to replace a record of the same owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TakeOverVote {
    /// The record was still the one found, and bears this attempt's token now.
    TakenOver,
    /// It was not; nothing was changed.
    Changed,
    /// It may have been taken over.
    Silent,
    /// The request never left.
    Unsent,
}

/// The end of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AcquireVerdict {
    /// A quorum bears the token and validity is left.
    Granted,
    /// A quorum bears the token, but nothing is left of its ttl.
    TooLate,
    /// One other holds it on a quorum.
    Held,
    /// So many primaries gave no usable answer that the rest decides nothing.
    NoQuorum,
    /// The votes split: nobody is seen to hold a quorum, and this attempt cannot get one.
    Split,
    /// The client left before the own records were taken over.
    Abandoned,
}

/// What the driver of an attempt does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcquireStep {
    /// Wait for the next vote.
    Wait,
    /// Ask each of these to replace the value found there; pass the answers to [`AcquireTally::handle_take_over_vote`].
    TakeOver(Vec<(NodeId, Bytes)>),
    /// It is decided.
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

/// The state of one attempt. Pure: votes and the time go in, steps come out.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AcquireTally {
    quorum: Quorum,
    owner: Option<Owner>,
    classes: [VoteClass; PRIMARIES],
    /// Where a take-over went: another grant of this owner, former or newer, may rest on the record there.
    take_over_sent: NodeSet,
    /// The records that it was to replace, each once.
    replaced: Vec<Bytes>,
    /// Where a [`follow_up`](Self::follow_up) went.
    followed: NodeSet,
    verdict: Option<AcquireVerdict>,
}

impl AcquireTally {
    /// An attempt that is about to ask all primaries.
    pub fn new(quorum: Quorum, owner: Option<Owner>) -> Self {
        Self {
            quorum,
            owner,
            classes: [const { VoteClass::Pending }; PRIMARIES],
            take_over_sent: NodeSet::EMPTY,
            replaced: Vec::new(),
            followed: NodeSet::EMPTY,
            verdict: None,
        }
    }

    /// A primary's answer to the attempt. The first one of each primary counts.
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

    /// A primary's answer to the take-over that [`AcquireStep::TakeOver`] asked for. The first one counts.
    pub fn handle_take_over_vote(&mut self, node: NodeId, vote: TakeOverVote) {
        if self.classes[node.index()] != VoteClass::Pending || !self.take_over_sent.contains(node) {
            return;
        }
        self.classes[node.index()] = match vote {
            TakeOverVote::TakenOver => VoteClass::Granted,
            TakeOverVote::Changed => VoteClass::Held(Holder::Unknown),
            TakeOverVote::Silent => VoteClass::Silent,
            TakeOverVote::Unsent => {
                self.take_over_sent.remove(node);
                VoteClass::Unsent
            }
        };
    }

    /// The next step at `now`, for an attempt that began at `started`. Once it is `Done` it stays so.
    pub fn poll(&mut self, now: Moment, started: Moment, ttl: Ttl, drift: Drift) -> AcquireStep {
        if let Some(verdict) = self.verdict {
            return AcquireStep::Done(verdict);
        }
        let needed = self.quorum.needed();
        let (mut granted, mut own, mut held, mut pending, mut unanswered) = (0, 0, 0, 0, self.quorum.absent());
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
        } else if held >= needed && self.one_other_holds(needed) {
            AcquireVerdict::Held
        } else if unanswered >= self.quorum.blocking() {
            AcquireVerdict::NoQuorum
        } else if granted + own + pending < needed && !self.one_other_holds(needed - pending) {
            AcquireVerdict::Split
        } else if own > 0 && granted + own >= needed && (granted + pending < needed || pending == 0) {
            return AcquireStep::TakeOver(self.start_take_over());
        } else {
            return AcquireStep::Wait;
        };
        self.verdict = Some(verdict);
        AcquireStep::Done(verdict)
    }

    /// Ends the attempt without asking for anything more: its client has left. A verdict that stands already stays.
    pub fn abandon(&mut self) {
        self.verdict.get_or_insert(AcquireVerdict::Abandoned);
    }

    /// Where the token must be withdrawn when the attempt is not, or no longer, wanted: everywhere it may be, but nowhere
    /// once a take-over went. The owner's former grant rests on the record that was taken over, and a refill may have copied that
    /// to any primary.
    pub fn withdraw_from(&self) -> NodeSet {
        self.quorum
            .nodes()
            .filter(|node| self.classes[node.index()] != VoteClass::Unsent && !self.took_over())
            .collect()
    }

    /// Whether a take-over of any record of the owner was sent.
    pub fn took_over(&self) -> bool {
        !self.take_over_sent.is_empty()
    }

    /// The primaries that certainly never ran a `SET` of this attempt's token, as far as is known by now: it was never
    /// sent there, or it was refused.
    pub fn never_set(&self) -> NodeSet {
        let refused = |class: &VoteClass| matches!(class, VoteClass::Unsent | VoteClass::Held(_) | VoteClass::Own(_));
        self.quorum
            .nodes()
            .filter(|node| refused(&self.classes[node.index()]))
            .collect::<NodeSet>()
            .without(self.taken_over().union(self.followed))
    }

    /// Where a take-over of the same owner's record was sent.
    pub fn taken_over(&self) -> NodeSet {
        self.take_over_sent
    }

    /// The record that a quorum has shown in place of this attempt's.
    pub fn holder(&self) -> Option<Bytes> {
        self.classes().find_map(|class| match class {
            VoteClass::Held(Holder::Value(value)) if self.count(|other| other == class) >= self.quorum.needed() => {
                Some(value.clone())
            }
            _ => None,
        })
    }

    /// Behind a grant: the records that were taken over, for each other primary on which they may still lie. Not what is found
    /// there: a late answer may show the owner's next grant.
    pub fn follow_up(&mut self) -> Vec<(NodeId, Bytes)> {
        let mut rest = Vec::new();
        for node in self.quorum.nodes().filter(|node| !self.take_over_sent.contains(*node)) {
            if matches!(self.classes[node.index()], VoteClass::Own(_) | VoteClass::Silent | VoteClass::Pending) {
                rest.extend(self.replaced.iter().map(|found| (node, found.clone())));
            }
        }
        self.followed = rest.iter().map(|(node, _)| *node).collect();
        rest
    }

    /// The primaries that set the record or let it be taken over.
    pub fn granted(&self) -> NodeSet {
        self.quorum.nodes().filter(|node| self.classes[node.index()] == VoteClass::Granted).collect()
    }

    /// The primaries that gave an answer which counts, for error texts.
    pub fn answered(&self) -> NodeSet {
        let answers = |class: &VoteClass| !matches!(class, VoteClass::Silent | VoteClass::Unsent | VoteClass::Pending);
        self.quorum.nodes().filter(|node| answers(&self.classes[node.index()])).collect()
    }

    /// Whether holders of a shared lock are in the way.
    pub fn meets_readers(&self) -> bool {
        self.classes().any(|class| *class == VoteClass::Held(Holder::Shared))
    }

    /// What this primary has said so far, in a word for logs.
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

    /// Whether every primary has been heard of: it answered, was silent, or was never asked.
    pub fn is_complete(&self) -> bool {
        self.outstanding().is_empty()
    }

    /// The primaries whose vote is still to come.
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

    fn count(&self, is_in: impl Fn(&VoteClass) -> bool) -> usize {
        self.classes().filter(|class| is_in(class)).count()
    }

    fn one_other_holds(&self, needed: usize) -> bool {
        self.classes().any(|class| match class {
            VoteClass::Held(Holder::Value(_) | Holder::Shared) => self.count(|other| other == class) >= needed,
            _ => false,
        })
    }
}

#[cfg(test)]
#[path = "acquire_tests.rs"]
mod tests;
