//! Votes of primaries, the tickets by which they are cast, and the [`SingleRound`] that collects them for one round.
//!
//! A [`Ticket`] that is dropped, by a bug or because its task ends, casts a silent vote, so no round waits forever.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use super::NoVoteReason;
use super::operation::{Cancelled, PaxosStateVote};
use crate::limits::{PRIMARIES, ROUND_MAX_DURATION};
use crate::lock::{
    AcquireVote, ExtendVote, InspectVote, NodeId, NodeSet, PermitsVote, Quorum, RaiseVote, ReadersVote, ReleaseVote,
    RepairVote, TakeOverVote,
};

/// A primary's vote, with values for the cases in which the primary gave no reply.
pub trait Vote: Sized {
    /// The vote that stands for a request that was sent to the primary but got no usable reply, so that its outcome is
    /// unknown.
    const SILENT: Self;
    /// The vote that stands for a request that was never sent to the primary, and so had no effect there.
    const UNSENT: Self;

    /// Returns the vote to cast instead of this one if the primary is quarantined. That vote does not count towards a
    /// quorum.
    #[must_use]
    fn quarantined(self) -> Self {
        Self::SILENT
    }

    /// Returns whether the vote still counts if it is read after the operation's timeout, for example because the proxy
    /// was paused.
    ///
    /// That is safe if the lock command checks the lock's remaining validity. A late "key absent" reply does not count,
    /// since a repair may have restored the record long before it is read.
    fn counts_late(&self) -> bool {
        false
    }

    /// Returns the vote to cast instead of this one if the members or their markers have just changed.
    #[must_use]
    fn voided(self) -> Self {
        Self::SILENT
    }
}

impl Vote for AcquireVote {
    const SILENT: Self = Self::Silent;
    const UNSENT: Self = Self::Unsent;

    /// A refusal still shows that the attempt has had no effect there.
    fn voided(self) -> Self {
        if matches!(self, Self::Held(_)) { Self::Unsent } else { Self::Silent }
    }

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

    /// A late reply about a semaphore's permits still counts, because it is only a hint: the attempt to acquire a
    /// permit decides whether it is free.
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
        if self == Self::Lacking { Self::LackingInQuarantine } else { Self::Unknown }
    }

    fn counts_late(&self) -> bool {
        matches!(self, Self::Extended | Self::Reclaimed | Self::Reclaimable)
    }
}

impl Vote for RepairVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;

    fn quarantined(self) -> Self {
        if matches!(self, Self::Vacant | Self::VacantAfterLoss) { Self::VacantAfterLoss } else { Self::Unknown }
    }
}

impl Vote for PaxosStateVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;
}

/// No late reply to a release counts, even if it confirms a deletion. The timeout
/// [bounds](crate::lock::SafetyBounds::outlasts_repairs) how long a repair must wait for the release.
impl Vote for ReleaseVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;

    /// A deletion grants nothing, and a retry could not find out about it.
    fn voided(self) -> Self {
        if self == Self::Deleted { self } else { Self::Unknown }
    }
}

/// The receiving end of a round. Each primary's `Ticket` reports its vote through this trait.
pub trait Ballot<V>: Send + Sync {
    /// Returns whether the operation whose votes are being collected should still be sent to the primary `node`. Once
    /// this has returned `true`, the vote counter assumes that it was sent.
    fn may_send(&self, node: NodeId) -> bool;
    /// Returns whether a request that `node` failed to execute may be resent. This is `false` once the release that
    /// undoes the request may have been sent, since the retry would arrive after it.
    fn may_repeat(&self, node: NodeId) -> bool {
        self.may_send(node)
    }
    /// Returns whether the round has its result, and needs no further vote.
    fn is_decided(&self) -> bool {
        false
    }
    /// Records the vote of `node`. If the primary gave no usable vote, `reason` says why.
    fn cast(&self, node: NodeId, vote: V, reason: Option<NoVoteReason>);
    /// Returns the view in which this round started, or `None` if it counts no votes.
    fn generation(&self) -> Option<u32> {
        None
    }
    /// Returns whose replies count.
    fn voters(&self) -> Voters {
        Voters::Sound
    }
    /// Returns whether this round grants something, such as a lock, and was started more than [`ROUND_MAX_DURATION`]
    /// ago. If so, further votes must not count: a primary that voted early may since have lost its data and been
    /// refilled without that vote.
    fn is_overdue(&self) -> bool {
        false
    }

    /// Reports the remaining ttl of the other client's lock that blocked an acquire on the primary `node`. `None` means
    /// that the lock never expires or its ttl is unknown.
    fn report_ttl(&self, _node: NodeId, _left: Option<Duration>) {}
}

/// A one-shot handle for casting one primary's vote in a round. If it is dropped unused, it casts the vote for "no
/// reply".
pub struct Ticket<V: Vote> {
    ballot: Arc<dyn Ballot<V>>,
    node: NodeId,
    is_cast: bool,
}

impl<V: Vote> Ticket<V> {
    pub fn new(ballot: Arc<dyn Ballot<V>>, node: NodeId) -> Self {
        Self { ballot, node, is_cast: false }
    }

    /// Returns whether the lock command still needs this primary's request. Call it just before the request is written
    /// to the socket. After `false` the request must not be sent, and is [`unsent`](Self::unsent).
    pub fn may_send(&self) -> bool {
        self.ballot.may_send(self.node)
    }

    /// Returns whether a request that the primary failed to execute may be resent.
    pub fn may_repeat(&self) -> bool {
        self.ballot.may_repeat(self.node)
    }

    /// Returns the view in which this ticket's round started, or `None` if the round counts no votes.
    pub fn generation(&self) -> Option<u32> {
        self.ballot.generation()
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.ballot.is_decided()
    }

    pub(crate) fn voters(&self) -> Voters {
        self.ballot.voters()
    }

    /// Reports the remaining ttl of the lock that blocked this acquire; `None` if it never expires or is unknown. Must
    /// be called before the vote is cast.
    pub fn report_ttl(&self, left: Option<Duration>) {
        self.ballot.report_ttl(self.node, left);
    }

    /// Casts the vote that the primary replied with.
    pub fn answer(mut self, vote: V) {
        self.cast(vote, None);
    }

    /// Casts this primary's vote as "no reply": the request was sent to it, but no usable reply arrived.
    pub fn silent(mut self, reason: NoVoteReason) {
        self.cast(V::SILENT, Some(reason));
    }

    /// Casts this primary's vote as "unsent": the request was never sent to it.
    pub fn unsent(mut self, reason: NoVoteReason) {
        self.cast(V::UNSENT, Some(reason));
    }

    /// Casts the vote without consuming the ticket, for operations that must keep it. Only the first call has an
    /// effect; later ones return `false`.
    pub fn cast(&mut self, vote: V, reason: Option<NoVoteReason>) -> bool {
        let is_first = !std::mem::replace(&mut self.is_cast, true);
        if is_first && reason.is_none() && self.ballot.is_overdue() {
            self.ballot.cast(self.node, V::SILENT, Some(NoVoteReason::TimedOut(ROUND_MAX_DURATION)));
        } else if is_first {
            self.ballot.cast(self.node, vote, reason);
        }
        is_first
    }

    /// Casts a failure vote for this primary, because its operation was cancelled either before it was sent or while it
    /// awaited a reply. Returns `false` if a vote had already been cast.
    pub(crate) fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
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

/// For each primary, the reason why it gave no vote, if any.
pub(crate) type NoVoteReasons = [Option<NoVoteReason>; PRIMARIES];

pub(crate) const NO_REASONS: NoVoteReasons = [const { None }; PRIMARIES];

/// Work that follows from a vote. It runs after the round's mutex has been released.
pub(crate) type FollowUp = Box<dyn FnOnce()>;

/// The vote counter of a [`SingleRound`]: accumulates the votes and decides when there are enough.
pub(crate) trait Count: Send + 'static {
    type Vote: Vote;

    /// Adds one vote, and does nothing else. Returns `true` if the votes so far decide the result.
    fn count(&mut self, node: NodeId, vote: Self::Vote, quorum: Quorum) -> bool;

    /// Returns the work that the votes so far call for, and that has not been returned before. It is for work that a
    /// vote after the verdict can cause, when no task waits for the round any more.
    fn poll_follow_up(&mut self) -> Option<FollowUp> {
        None
    }

    /// Whether the votes have been collected for so long that further ones must not count; see [`Ballot::is_overdue`].
    fn is_overdue(&self) -> bool {
        false
    }

    /// Whether a request that is still queued is worth sending.
    fn is_wanted(&self) -> bool {
        true
    }

    fn voters(&self) -> Voters {
        Voters::Sound
    }
}

/// The primaries whose replies count in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Voters {
    Sound,
    /// For a read that is only shown: those in their grace period lack the locks that are not yet reclaimed.
    SoundOrInGrace,
    /// Likewise, with the quarantined ones, which may still have old records.
    All,
}

impl Voters {
    /// Whether they include a primary that has no vote for this reason.
    pub(crate) fn include(self, reason: &NoVoteReason) -> bool {
        match reason {
            NoVoteReason::InGrace(..) => self != Self::Sound,
            NoVoteReason::Quarantined(..) | NoVoteReason::MembersChanged => self == Self::All,
            _ => false,
        }
    }
}

/// A single-stage round: one request goes to the primaries, and their votes are counted as they arrive. All rounds are
/// of this kind except an acquire attempt, which has several stages and may have to delete its records again.
pub(crate) struct SingleRound<C> {
    pub(crate) quorum: Quorum,
    votes: Watched<Votes<C>>,
}

struct Votes<C> {
    count: C,
    awaited: NodeSet,
    is_enough: bool,
    /// For each primary that gave no usable vote, the reason. Boxed and optional, since usually every primary votes.
    reasons: Option<Box<NoVoteReasons>>,
}

impl<C: Count> SingleRound<C> {
    /// Creates a round that tallies the votes with `count`, and is complete once every primary in the set has voted.
    pub(crate) fn new(count: C, quorum: Quorum) -> Arc<Self> {
        Self::awaiting(quorum.nodes().collect(), count, quorum)
    }

    /// Creates a round that is complete once the primaries in `awaited` have voted.
    pub(crate) fn awaiting(awaited: NodeSet, count: C, quorum: Quorum) -> Arc<Self> {
        Arc::new(Self { quorum, votes: Watched::new(Votes { count, awaited, is_enough: false, reasons: None }) })
    }

    pub(crate) fn ticket(self: &Arc<Self>, node: NodeId) -> Ticket<C::Vote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<C::Vote>>, node)
    }

    /// Waits until the votes so far decide the result or all primaries have voted, and then returns what `read`
    /// extracts from the vote tally.
    pub(crate) async fn answer<R>(&self, mut read: impl FnMut(&mut C) -> R) -> R {
        self.votes.wait(|votes| (votes.is_enough || votes.awaited.is_empty()).then(|| read(&mut votes.count))).await
    }

    /// Waits until every primary has voted. A primary that has not replied by its deadline is recorded as "no reply",
    /// so the wait is bounded.
    pub(crate) async fn complete(&self) {
        self.votes.wait(|votes| votes.awaited.is_empty().then_some(())).await;
    }

    /// Calls `read` on the tally of the votes received so far, without waiting for more.
    pub(crate) fn with<R>(&self, read: impl FnOnce(&C) -> R) -> R {
        self.votes.with(|votes| read(&votes.count))
    }

    /// Returns, for each primary that gave no vote, the reason.
    pub(crate) fn reasons(&self) -> NoVoteReasons {
        self.votes.with(|votes| votes.reasons.as_deref().cloned().unwrap_or(NO_REASONS))
    }
}

impl<C: Count> Ballot<C::Vote> for SingleRound<C> {
    fn may_send(&self, _node: NodeId) -> bool {
        self.with(C::is_wanted)
    }

    fn is_decided(&self) -> bool {
        self.votes.with(|votes| votes.is_enough)
    }

    fn generation(&self) -> Option<u32> {
        // Such a round counts no quorum, so a new server voids nothing.
        (self.with(C::voters) != Voters::All).then(|| self.quorum.generation())
    }

    fn voters(&self) -> Voters {
        self.with(C::voters)
    }

    fn is_overdue(&self) -> bool {
        self.with(C::is_overdue)
    }

    fn cast(&self, node: NodeId, vote: C::Vote, reason: Option<NoVoteReason>) {
        self.votes.change(|votes| {
            debug_assert!(votes.awaited.contains(node), "invariant 2: each primary votes once in a round");
            let was_enough = std::mem::replace(&mut votes.is_enough, votes.count.count(node, vote, self.quorum));
            votes.awaited.remove(node);
            if reason.is_some() {
                votes.reasons.get_or_insert_with(|| Box::new(NO_REASONS))[node.index()] = reason;
            }
            (votes.is_enough && !was_enough || votes.awaited.is_empty(), votes.count.poll_follow_up())
        });
    }
}

/// Mutex-protected state that many tasks update and one task waits on.
pub(crate) struct Watched<S> {
    inner: Mutex<(S, Option<Waker>)>,
}

impl<S> Watched<S> {
    pub(crate) fn new(state: S) -> Self {
        Self { inner: Mutex::new((state, None)) }
    }

    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut S) -> R) -> R {
        change(&mut self.inner.lock().0)
    }

    /// Updates the state. `change` returns whether to wake the waiting task, and any work to do before that.
    pub(crate) fn change(&self, change: impl FnOnce(&mut S) -> (bool, Option<FollowUp>)) {
        let mut guard = self.inner.lock();
        let (is_ready, follow_up) = change(&mut guard.0);
        let waker = if is_ready { guard.1.take() } else { None };
        drop(guard);
        if let Some(follow_up) = follow_up {
            follow_up();
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until `ready`, which is called on the shared state initially and after each wake-up, returns `Some`, and
    /// returns that value.
    pub(crate) fn wait<R>(&self, mut ready: impl FnMut(&mut S) -> Option<R>) -> impl Future<Output = R> {
        poll_fn(move |context| self.poll(context.waker(), &mut ready).map_or(Poll::Pending, Poll::Ready))
    }

    /// Calls `ready` on the shared state and returns its result. If that is `None`, registers `waker` to be woken by
    /// the next update that requests a wake-up.
    pub(crate) fn poll<R>(&self, waker: &Waker, ready: impl FnOnce(&mut S) -> Option<R>) -> Option<R> {
        let mut guard = self.inner.lock();
        let found = ready(&mut guard.0);
        if found.is_none() {
            match &mut guard.1 {
                Some(previous) => previous.clone_from(waker),
                none => *none = Some(waker.clone()),
            }
        }
        found
    }
}
