//! One primary's vote in one round, the right to cast it, and the [`Question`] that gathers the votes of all.
//!
//! A [`Ticket`] that is dropped, by a bug or by a task that ends, counts as silence: no round waits for ever.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::NoVoteReason;
use super::operation::{Cancelled, KeptVote};
use crate::limits::{PRIMARIES, ROUND_LONGEST};
use crate::lock::{
    AcquireVote, ExtendVote, InspectVote, NodeId, NodeSet, PermitsVote, Quorum, RaiseVote, ReadersVote, ReleaseVote,
    TakeOverVote,
};

/// A vote that can also be missing.
pub trait Vote: Sized {
    /// The request left and no usable answer came.
    const SILENT: Self;
    /// The request never left.
    const UNSENT: Self;

    /// The vote of a primary that is quarantined in place of this one: it does not count.
    #[must_use]
    fn quarantined(self) -> Self {
        Self::SILENT
    }

    /// Whether the vote counts although it is read behind its deadline, as by a proxy that stood still. It may where the
    /// round looks at what is left of the lock. That nothing is there must be known in time: a quarantine, which is as much
    /// longer than any lock, may have ended meanwhile.
    fn counts_late(&self) -> bool {
        false
    }
}

impl Vote for AcquireVote {
    const SILENT: Self = Self::Silent;
    const UNSENT: Self = Self::Unsent;

    fn counts_late(&self) -> bool {
        true
    }
}

impl Vote for TakeOverVote {
    const SILENT: Self = Self::Silent;
    const UNSENT: Self = Self::Unsent;

    fn counts_late(&self) -> bool {
        true
    }
}

impl Vote for RaiseVote {
    const SILENT: Self = Self::Silent;
    const UNSENT: Self = Self::Unsent;

    fn counts_late(&self) -> bool {
        true
    }
}

impl Vote for InspectVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;

    fn quarantined(self) -> Self {
        Self::Quarantined
    }
}

impl Vote for PermitsVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;

    /// It decides nothing: whether a permit is free shows when it is taken.
    fn counts_late(&self) -> bool {
        true
    }
}

impl Vote for ReadersVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;
}

impl Vote for ExtendVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;

    fn quarantined(self) -> Self {
        if self == Self::Lacking { Self::Forgot } else { Self::Unknown }
    }

    fn counts_late(&self) -> bool {
        *self == Self::Extended
    }
}

impl Vote for KeptVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;
}

impl Vote for ReleaseVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;
}

/// A round as its tickets see it.
pub trait Ballot<V>: Send + Sync {
    /// Whether a request may still leave for `node`; from a `true` on it counts as sent.
    fn may_send(&self, node: NodeId) -> bool;
    /// Whether a request that a primary could not carry out may leave for it again: whatever withdraws it has not left yet.
    fn may_repeat(&self, node: NodeId) -> bool {
        self.may_send(node)
    }
    /// The vote of `node`, and what was wrong with it where it is missing.
    fn cast(&self, node: NodeId, vote: V, reason: Option<NoVoteReason>);
    /// The generation of members by which the round counts: votes that were given under another do not add up with its own.
    /// `None` where nothing is counted.
    fn generation(&self) -> Option<u32> {
        None
    }
    /// Whether the round began more than [`ROUND_LONGEST`] ago, where its votes give somebody a right.
    /// A primary that voted at its beginning may have forgotten that and been refilled since: a later vote must not add up with it.
    fn is_overdue(&self) -> bool {
        false
    }

    /// The record in the way goes on living on `node` for so long; `None`: for ever, or it is not known.
    fn report_ttl(&self, _node: NodeId, _left: Option<Duration>) {}
    /// `node` has set the record, whether its vote counts or not.
    fn report_set(&self, _node: NodeId) {}
}

/// The right, and the duty, to cast one primary's vote in one round.
pub struct Ticket<V: Vote> {
    ballot: Arc<dyn Ballot<V>>,
    node: NodeId,
    is_cast: bool,
}

impl<V: Vote> Ticket<V> {
    pub fn new(ballot: Arc<dyn Ballot<V>>, node: NodeId) -> Self {
        Self { ballot, node, is_cast: false }
    }

    /// To be asked just before the request's bytes are handed to the socket. After `false` the round has no use for
    /// the request any more: it must not be sent, and is [`unsent`](Self::unsent).
    pub fn may_send(&self) -> bool {
        self.ballot.may_send(self.node)
    }

    /// Whether a request that could not be carried out may be sent again.
    pub fn may_repeat(&self) -> bool {
        self.ballot.may_repeat(self.node)
    }

    /// The generation of members by which the round counts, where it counts.
    pub fn generation(&self) -> Option<u32> {
        self.ballot.generation()
    }

    /// For how long the record that is in the way still lives. To be reported before the vote is cast.
    pub fn report_ttl(&self, left: Option<Duration>) {
        self.ballot.report_ttl(self.node, left);
    }

    /// The primary has set the record. To be reported before the vote is cast.
    pub fn report_set(&self) {
        self.ballot.report_set(self.node);
    }

    /// The primary's usable answer.
    pub fn answer(mut self, vote: V) {
        self.cast(vote, None);
    }

    /// The request left; no usable answer came, for this reason.
    pub fn silent(mut self, reason: NoVoteReason) {
        self.cast(V::SILENT, Some(reason));
    }

    /// The request never left, for this reason.
    pub fn unsent(mut self, reason: NoVoteReason) {
        self.cast(V::UNSENT, Some(reason));
    }

    /// Casts the vote, for who must keep the ticket with its operation. Only the first one counts: false afterwards.
    pub fn cast(&mut self, vote: V, reason: Option<NoVoteReason>) -> bool {
        let is_first = !std::mem::replace(&mut self.is_cast, true);
        if is_first && reason.is_none() && self.ballot.is_overdue() {
            self.ballot.cast(self.node, V::SILENT, Some(NoVoteReason::TimedOut(ROUND_LONGEST)));
        } else if is_first {
            self.ballot.cast(self.node, vote, reason);
        }
        is_first
    }

    /// Casts the missing vote of an operation that was given up. True when the vote was still to be cast.
    pub(super) fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        let vote = match cancelled {
            Cancelled::Unsent => V::UNSENT,
            Cancelled::Silent => V::SILENT,
        };
        self.cast(vote, Some(reason))
    }
}

impl<V: Vote> Drop for Ticket<V> {
    fn drop(&mut self) {
        if !self.is_cast {
            self.cast(V::SILENT, Some(NoVoteReason::ConnectionLost));
        }
    }
}

impl<V: Vote> fmt::Debug for Ticket<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ticket({})", self.node.index())
    }
}

/// The reasons for which primaries gave no vote.
pub(crate) type NoVoteReasons = [Option<NoVoteReason>; PRIMARIES];

pub(crate) const NO_REASONS: NoVoteReasons = [const { None }; PRIMARIES];

/// What a [`Question`] makes of its votes.
pub(crate) trait Count: Send + 'static {
    type Vote: Vote;

    /// Counts one more. True when the votes so far are enough.
    fn count(&mut self, node: NodeId, vote: Self::Vote, quorum: Quorum) -> bool;

    /// See [`Ballot::is_overdue`].
    fn is_overdue(&self) -> bool {
        false
    }
}

/// A round of one stage: the primaries are asked one thing, and their votes are counted as they come. Every round is one but an
/// attempt at a lock, which has several stages and something to withdraw.
pub(crate) struct Question<C> {
    pub(crate) quorum: Quorum,
    votes: Watched<Votes<C>>,
}

struct Votes<C> {
    count: C,
    awaited: NodeSet,
    is_enough: bool,
    /// Boxed, since usually there are none.
    reasons: Option<Box<NoVoteReasons>>,
}

impl<C: Count> Question<C> {
    /// A question to all primaries of the quorum.
    pub(crate) fn new(count: C, quorum: Quorum) -> Arc<Self> {
        Self::awaiting(quorum.nodes().collect(), count, quorum)
    }

    /// A question that is complete when these primaries have been heard of.
    pub(crate) fn awaiting(awaited: NodeSet, count: C, quorum: Quorum) -> Arc<Self> {
        Arc::new(Self { quorum, votes: Watched::new(Votes { count, awaited, is_enough: false, reasons: None }) })
    }

    pub(crate) fn ticket(self: &Arc<Self>, node: NodeId) -> Ticket<C::Vote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<C::Vote>>, node)
    }

    /// Waits until the votes are enough, or no more will come, and reads them as they are in that moment.
    pub(crate) async fn answer<R>(&self, mut read: impl FnMut(&mut C) -> R) -> R {
        self.votes.wait(|votes| (votes.is_enough || votes.awaited.is_empty()).then(|| read(&mut votes.count))).await
    }

    /// Waits until every primary has been heard of: those that are silent are, when their time is over.
    pub(crate) async fn complete(&self) {
        self.votes.wait(|votes| votes.awaited.is_empty().then_some(())).await;
    }

    /// Reads the votes so far.
    pub(crate) fn with<R>(&self, read: impl FnOnce(&C) -> R) -> R {
        self.votes.with(|votes| read(&votes.count))
    }

    /// What was wrong with the primaries that gave no vote.
    pub(crate) fn reasons(&self) -> NoVoteReasons {
        self.votes.with(|votes| votes.reasons.as_deref().cloned().unwrap_or(NO_REASONS))
    }
}

impl<C: Count> Ballot<C::Vote> for Question<C> {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.with(C::is_overdue)
    }

    fn cast(&self, node: NodeId, vote: C::Vote, reason: Option<NoVoteReason>) {
        self.votes.change(|votes| {
            let was_enough = std::mem::replace(&mut votes.is_enough, votes.count.count(node, vote, self.quorum));
            votes.awaited.remove(node);
            if reason.is_some() {
                votes.reasons.get_or_insert_with(|| Box::new(NO_REASONS))[node.index()] = reason;
            }
            votes.is_enough && !was_enough || votes.awaited.is_empty()
        });
    }
}

/// A state that one task waits on and many change.
pub(crate) struct Watched<S> {
    inner: Mutex<(S, Option<Waker>)>,
}

impl<S> Watched<S> {
    pub(crate) fn new(state: S) -> Self {
        Self { inner: Mutex::new((state, None)) }
    }

    fn lock(&self) -> MutexGuard<'_, (S, Option<Waker>)> {
        // Nothing that runs under this lock panics; if it did, the state of a finished assignment is as good as any.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut S) -> R) -> R {
        change(&mut self.lock().0)
    }

    /// Changes the state; wakes the waiting task when `change` says so.
    pub(crate) fn change(&self, change: impl FnOnce(&mut S) -> bool) {
        let mut guard = self.lock();
        let waker = if change(&mut guard.0) { guard.1.take() } else { None };
        drop(guard);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until `ready` finds something.
    pub(crate) fn wait<R>(&self, mut ready: impl FnMut(&mut S) -> Option<R>) -> impl Future<Output = R> {
        poll_fn(move |context| self.poll(context.waker(), &mut ready).map_or(Poll::Pending, Poll::Ready))
    }

    /// What `ready` finds. Where that is nothing, the next change that matters wakes `waker`.
    pub(crate) fn poll<R>(&self, waker: &Waker, ready: impl FnOnce(&mut S) -> Option<R>) -> Option<R> {
        let mut guard = self.lock();
        let found = ready(&mut guard.0);
        if found.is_none() {
            match &mut guard.1 {
                Some(former) => former.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
        }
        found
    }
}
