//! One attempt over all primaries: the meeting point of the task that waits for a verdict and the links that bring
//! the votes.
//!
//! A vote is counted in the task that brought it, under a lock that is held for a few comparisons; the waiting task is
//! woken once, when there is something for it to do. What arrives later is counted as well (it shows where a token may
//! still lie) but changes no verdict.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Clock;
use crate::limits::ROUND_LONGEST;
use crate::lock::{
    AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Drift, Fence, FenceNumber, FenceStep, Forecast, Holder,
    InspectVote, Moment, NodeId, NodeSet, Owner, Quorum, RaiseVote, TakeOverVote, Ttl, Validity,
};
use crate::primary::{Ballot, NO_REASONS, NoVoteReason, NoVoteReasons, Ticket, Watched};

/// When something began and how long it counts: what a validity is made of.
#[derive(Debug, Clone, Copy)]
pub struct ValidityWindow {
    pub started: Moment,
    pub ttl: Ttl,
    pub drift: Drift,
}

impl ValidityWindow {
    /// What is left at `now`.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        Validity::at(now, self.started, self.ttl, self.drift)
    }

    /// Whether votes come too late at `now`, whatever is left of the ttl.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        now > self.started.after(ROUND_LONGEST)
    }
}

/// What the task that drives an attempt must do.
pub(super) enum Work {
    /// Take over the [owner's records](AcquireRound::own_records).
    TakeOver,
    /// Raise this new number on these primaries.
    Raise(FenceNumber, NodeSet),
    Done(AcquireVerdict),
}

/// One attempt at a lock.
pub(super) struct AcquireRound {
    pub(super) window: ValidityWindow,
    pub(super) quorum: Quorum,
    clock: Clock,
    /// Whether the state has a forecast.
    foresees: bool,
    state: Watched<AcquireState>,
}

struct AcquireState {
    core: AcquireTally,
    /// The quorum.
    needed: usize,
    /// Own records to be taken over which the driving task has not fetched yet.
    to_take_over: Vec<(NodeId, Bytes)>,
    /// The number that the grant is to have, where one is wanted.
    fence: Option<Box<Fence>>,
    /// A number to be raised which the driving task has not fetched yet.
    to_raise: Option<(FenceNumber, NodeSet)>,
    /// The number of a grant.
    fenced: Option<FenceNumber>,
    verdict: Option<AcquireVerdict>,
    /// Where a request has left.
    sent: NodeSet,
    /// Where a take-over may have left.
    take_overs_sent: NodeSet,
    /// No request may leave any more.
    closed: bool,
    /// Boxed, since usually there are none.
    reasons: Option<Box<NoVoteReasons>>,
    /// When what was in the way ends by itself; for who waits in the queue.
    forecast: Option<Box<Forecast>>,
    /// Who wants to know, once every primary has been heard of, where the token was never set.
    on_complete: Option<OnComplete>,
}

type OnComplete = Box<dyn FnOnce(NodeSet) + Send>;

impl AcquireRound {
    pub(super) fn new(
        quorum: Quorum,
        owner: Option<Owner>,
        fence: Option<Fence>,
        window: ValidityWindow,
        clock: Clock,
        foresees: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            window,
            quorum,
            clock,
            foresees,
            state: Watched::new(AcquireState {
                core: AcquireTally::new(quorum, owner),
                needed: quorum.needed(),
                to_take_over: Vec::new(),
                fence: fence.map(Box::new),
                to_raise: None,
                fenced: None,
                verdict: None,
                sent: NodeSet::EMPTY,
                take_overs_sent: NodeSet::EMPTY,
                closed: false,
                reasons: None,
                forecast: foresees.then(|| Box::new(Forecast::UNKNOWN)),
                on_complete: None,
            }),
        })
    }

    pub(super) fn acquire_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<AcquireVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<AcquireVote>>, node)
    }

    /// The ticket of a question that takes nothing.
    pub(super) fn look_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<InspectVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<InspectVote>>, node)
    }

    pub(super) fn take_over_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<TakeOverVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<TakeOverVote>>, node)
    }

    /// The ticket of a raise behind a request that can be a vote.
    pub(super) fn raise_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<RaiseVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<RaiseVote>>, node)
    }

    /// The ticket of a raise of a new number.
    pub(super) fn raise_anew_ticket(self: &Arc<Self>, node: NodeId, number: FenceNumber) -> Ticket<RaiseVote> {
        Ticket::new(Arc::new(DrawnAnew { round: Arc::clone(self), number }), node)
    }

    /// The number to be raised behind the take-over of records on these primaries; `None` when none is wanted.
    pub(super) fn number_for_take_over(
        &self,
        nodes: NodeSet,
        clock: impl FnOnce() -> FenceNumber,
    ) -> Option<FenceNumber> {
        // The clocks are read before the lock is taken.
        let clock = self.state.with(|state| state.fence.is_some()).then(clock)?;
        self.state.with(|state| state.fence.as_mut().map(|fence| fence.for_take_over(nodes, clock)))
    }

    /// The number of the grant, if it has one.
    pub(super) fn fence(&self) -> Option<FenceNumber> {
        self.state.with(|state| state.fenced)
    }

    /// What there is to do. Where that is nothing, `waker` is woken when there is.
    pub(super) fn work(&self, waker: &Waker) -> Option<Work> {
        self.state.poll(waker, |state| match state.verdict {
            Some(verdict) => Some(Work::Done(verdict)),
            None if !state.to_take_over.is_empty() => Some(Work::TakeOver),
            None => state.to_raise.take().map(|(number, nodes)| Work::Raise(number, nodes)),
        })
    }

    /// The owner's records that are to be taken over, each given once.
    pub(super) fn own_records(&self) -> Vec<(NodeId, Bytes)> {
        self.state.with(|state| std::mem::take(&mut state.to_take_over))
    }

    /// Waits until every primary has been heard of: those that are silent are, when their time is over.
    pub(super) async fn complete(&self) {
        self.state.wait(|state| state.core.is_complete().then_some(())).await;
    }

    /// Ends the attempt: its client has left. The verdict that stands from then on.
    pub(super) fn abandon(&self) -> AcquireVerdict {
        self.state.with(|state| {
            state.core.abandon();
            state.poll(self)
        })
    }

    /// Lets no further request leave, and says where the token may lie and must be withdrawn.
    pub(super) fn close(&self) -> NodeSet {
        self.state.with(|state| {
            state.closed = true;
            // A take-over that was only planned is no reason to leave records behind.
            for node in state.core.taken_over().without(state.take_overs_sent).iter() {
                state.core.handle_take_over_vote(node, TakeOverVote::Unsent);
            }
            let targets = state.core.withdraw_from();
            targets.iter().filter(|node| state.sent.contains(*node)).collect()
        })
    }

    /// Whether a quorum bore the token, in time or not, with a number or without: others may have seen the lock held.
    pub(super) fn was_won(&self) -> bool {
        self.state.with(|state| state.core.granted().len() >= state.needed)
    }

    /// Whether holders of a shared lock are in the way.
    pub(super) fn meets_readers(&self) -> bool {
        self.state.with(|state| state.core.meets_readers())
    }

    /// What this primary has said so far, in a word for logs.
    pub(super) fn vote_name(&self, node: NodeId) -> &'static str {
        self.state.with(|state| state.core.vote_name(node))
    }

    /// When what was in the way will be gone, by the answers so far.
    pub(super) fn forecast(&self) -> Forecast {
        self.state.with(|state| state.forecast.as_deref().cloned().unwrap_or(Forecast::UNKNOWN))
    }

    /// Where the token certainly was never set, as far as is known by now, and where a record was to be taken over.
    pub(super) fn never_set(&self) -> (NodeSet, NodeSet) {
        self.state.with(|state| (state.core.never_set(), state.core.taken_over()))
    }

    /// Reports to `on_complete`, once every primary has been heard of, where the token was never set. At once when that is
    /// so.
    pub(super) fn when_complete(&self, on_complete: impl FnOnce(NodeSet) + Send + 'static) {
        let known = self.state.with(|state| {
            if state.core.is_complete() {
                return Some((on_complete, state.core.never_set()));
            }
            state.on_complete = Some(Box::new(on_complete));
            None
        });
        if let Some((on_complete, never_set)) = known {
            on_complete(never_set);
        }
    }

    /// The record that a quorum has shown in place of this attempt's.
    pub(super) fn holder(&self) -> Option<Bytes> {
        self.state.with(|state| state.core.holder())
    }

    /// Where the records that were taken over may still lie.
    pub(super) fn follow_up(&self) -> Vec<(NodeId, Bytes)> {
        self.state.with(|state| state.core.follow_up())
    }

    pub(super) fn took_over(&self) -> bool {
        self.state.with(|state| state.core.took_over())
    }

    /// Whether the lock was won, and no number for it.
    pub(super) fn lacks_number(&self) -> bool {
        self.state
            .with(|state| state.fence.is_some() && state.fenced.is_none() && state.core.granted().len() >= state.needed)
    }

    /// How many primaries gave an answer that counts, and what was wrong with the others.
    pub(super) fn report(&self) -> (NodeSet, NoVoteReasons) {
        self.state.with(|state| (state.core.answered(), state.reasons.as_deref().cloned().unwrap_or(NO_REASONS)))
    }
}

impl AcquireState {
    /// Asks the core for the next step; returns the verdict, or `Abandoned` while there is none.
    fn poll(&mut self, round: &AcquireRound) -> AcquireVerdict {
        let ValidityWindow { started, ttl, drift } = round.window;
        match self.core.poll(round.clock.now(), started, ttl, drift) {
            AcquireStep::Wait => {}
            AcquireStep::TakeOver(found) => self.to_take_over.extend(found),
            AcquireStep::Done(AcquireVerdict::Granted) if self.fence.is_some() => return self.poll_fence(round),
            AcquireStep::Done(verdict) => {
                // Once it is lost, what has not left yet must not: it would only have to be withdrawn again. A won one
                // is the safer for every record, and one without a quorum wants to hear from all, to say what is wrong.
                self.closed |= !matches!(verdict, AcquireVerdict::Granted | AcquireVerdict::NoQuorum);
                self.verdict = Some(verdict);
            }
        }
        self.verdict.unwrap_or(AcquireVerdict::Abandoned)
    }

    /// The lock is won: asks for the next step towards its number.
    fn poll_fence(&mut self, round: &AcquireRound) -> AcquireVerdict {
        let (granted, outstanding) = (self.core.granted(), self.core.outstanding());
        let is_left = round.window.validity(round.clock.now()).is_some();
        match self.fence.as_mut().filter(|_| is_left).map(|fence| fence.poll(granted, outstanding)) {
            Some(FenceStep::Settled(number)) => {
                self.fenced = Some(number);
                self.verdict = Some(AcquireVerdict::Granted);
            }
            Some(FenceStep::Raise(number, nodes)) => {
                // The same number may go to one more before the driving task has fetched it; a larger one never does.
                let waiting = self.to_raise.map_or(NodeSet::EMPTY, |(_, waiting)| waiting);
                self.to_raise = Some((number, waiting.iter().chain(nodes.iter()).collect()));
            }
            Some(FenceStep::Wait) => {}
            Some(FenceStep::Failed) => self.verdict = Some(AcquireVerdict::NoQuorum),
            None => self.verdict = Some(AcquireVerdict::TooLate),
        }
        self.verdict.unwrap_or(AcquireVerdict::Abandoned)
    }

    fn note_reason(&mut self, node: NodeId, reason: Option<NoVoteReason>) {
        if reason.is_some() {
            self.reasons.get_or_insert_with(|| Box::new(NO_REASONS))[node.index()] = reason;
        }
    }

    /// Whether the driving task has something to do.
    fn has_work(&self) -> bool {
        self.verdict.is_some() || !self.to_take_over.is_empty() || self.to_raise.is_some()
    }
}

impl AcquireRound {
    fn count(&self, node: NodeId, reason: Option<NoVoteReason>, vote: impl FnOnce(&mut AcquireTally)) {
        let mut complete = None;
        self.state.change(|state| {
            vote(&mut state.core);
            state.note_reason(node, reason);
            if state.on_complete.is_some() && state.core.is_complete() {
                complete = state.on_complete.take().map(|on_complete| (on_complete, state.core.never_set()));
            }
            if state.verdict.is_some() {
                return state.core.is_complete();
            }
            state.poll(self);
            state.has_work()
        });
        if let Some((on_complete, never_set)) = complete {
            on_complete(never_set);
        }
    }

    /// Counts the answer to the raise of a new number.
    fn count_raise(&self, node: NodeId, reason: Option<NoVoteReason>, vote: impl FnOnce(&mut Fence)) {
        self.state.change(|state| {
            state.note_reason(node, reason);
            if state.verdict.is_some() {
                return false;
            }
            if let Some(fence) = &mut state.fence {
                vote(fence);
            }
            state.poll(self);
            state.has_work()
        });
    }

    /// Notes when the record that is in the way will be gone: so long after now.
    fn note_left(&self, node: NodeId, left: Option<Duration>) {
        self.state.with(|state| {
            if let Some(forecast) = &mut state.forecast {
                forecast.note(node, left.map(|left| self.clock.now().after(left)));
            }
        });
    }

    fn may_send(&self, node: NodeId) -> bool {
        self.state.with(|state| {
            if !state.closed {
                state.sent.insert(node);
            }
            !state.closed
        })
    }
}

// How the votes of an attempt are cast, one kind of request after the other.

impl Ballot<AcquireVote> for AcquireRound {
    fn may_send(&self, node: NodeId) -> bool {
        AcquireRound::may_send(self, node)
    }

    /// Not when it is decided: who has the lock may have released it already.
    fn may_repeat(&self, _node: NodeId) -> bool {
        self.state.with(|state| !state.closed && state.verdict.is_none())
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }

    fn cast(&self, node: NodeId, vote: AcquireVote, reason: Option<NoVoteReason>) {
        if self.foresees && vote == AcquireVote::Granted {
            // If it is not won, it is given back at once.
            self.note_left(node, Some(Duration::ZERO));
        }
        self.count(node, reason, |core| core.handle_vote(node, vote));
    }

    fn report_ttl(&self, node: NodeId, left: Option<Duration>) {
        self.note_left(node, left);
    }
}

impl Ballot<InspectVote> for AcquireRound {
    /// Who only looks leaves nothing that would have to be withdrawn.
    fn may_send(&self, _node: NodeId) -> bool {
        self.state.with(|state| !state.closed)
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }

    /// Where nothing is found nobody is seen to hold the lock, and who only looks does not get it either.
    fn cast(&self, node: NodeId, vote: InspectVote, reason: Option<NoVoteReason>) {
        let vote = match vote {
            InspectVote::Held(holder, _) => AcquireVote::Held(holder),
            InspectVote::Free => AcquireVote::Held(Holder::Unknown),
            InspectVote::Quarantined | InspectVote::Unknown => AcquireVote::Silent,
        };
        self.count(node, reason, |core| core.handle_vote(node, vote));
    }
}

impl Ballot<RaiseVote> for AcquireRound {
    fn may_send(&self, node: NodeId) -> bool {
        AcquireRound::may_send(self, node)
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }

    /// Comes before the vote that it stands behind; a silent one shows in that.
    fn cast(&self, node: NodeId, vote: RaiseVote, _reason: Option<NoVoteReason>) {
        if let RaiseVote::Raised(before, ours) = vote {
            self.state.with(|state| state.fence.as_mut().map(|fence| fence.handle_first(node, before, ours)));
        }
    }
}

impl Ballot<TakeOverVote> for AcquireRound {
    /// Nothing is signed for an attempt that has failed: the former grant may rest on that record.
    fn may_send(&self, node: NodeId) -> bool {
        self.state.with(|state| {
            let may = !state.closed && state.verdict.is_none_or(|verdict| verdict == AcquireVerdict::Granted);
            if may {
                state.take_overs_sent.insert(node);
            }
            may
        })
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }

    fn cast(&self, node: NodeId, vote: TakeOverVote, reason: Option<NoVoteReason>) {
        self.count(node, reason, |core| core.handle_take_over_vote(node, vote));
    }
}

/// The raise of a new number.
struct DrawnAnew {
    round: Arc<AcquireRound>,
    number: FenceNumber,
}

impl Ballot<RaiseVote> for DrawnAnew {
    /// It can do no harm, wherever it arrives.
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn generation(&self) -> Option<u32> {
        Some(self.round.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.round.window.is_overdue(self.round.clock.now())
    }

    fn cast(&self, node: NodeId, vote: RaiseVote, reason: Option<NoVoteReason>) {
        self.round.count_raise(node, reason, |fence| match vote {
            RaiseVote::Raised(before, ours) => fence.handle_raise(node, self.number, before, ours),
            RaiseVote::Silent | RaiseVote::Unsent => fence.handle_silence(node, self.number),
        });
    }
}
