//! The shared state of one acquire attempt, between the task that waits for the verdict and the links that deliver the
//! votes.
//!
//! Each vote is counted by the task that received it, under a mutex that is held for a few comparisons. The waiting
//! task is woken only when it has something to do. Votes that arrive after the verdict are still counted, because they
//! show which primaries may hold the token, but they never change it.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use super::hints::Hints;
use crate::clock::Clock;
use crate::coordinator::keeping::repair::{Origin, Repairable};
use crate::coordinator::reporting::no_quorum::is_transient;
use crate::lock::{
    AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Drift, Fence, FenceNumber, FenceStep, Forecast, Holder,
    InspectVote, Moment, NodeId, NodeSet, Owner, Quorum, RaiseVote, TakeOverVote, Ttl, Validity,
};
use crate::primary::{Ballot, FollowUp, NO_REASONS, NoVoteReason, NoVoteReasons, Ticket, Watched};

/// The inputs from which a lock's remaining validity is computed: when its request was sent, its ttl, and the allowance
/// for clock drift.
#[derive(Debug, Clone, Copy)]
pub struct ValidityWindow {
    pub started: Moment,
    pub ttl: Ttl,
    pub drift: Drift,
    /// For how long votes count.
    pub round: Duration,
}

impl ValidityWindow {
    /// Returns the validity remaining at `now`, or `None` if it has expired.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        Validity::at(now, self.started, self.ttl, self.drift)
    }

    /// Returns whether the lock operation has been running for longer than a round may. The primaries' votes
    /// no longer count then, even if the lock would still be valid.
    pub(crate) fn is_overdue(&self, now: Moment) -> bool {
        now > self.started.after(self.round)
    }
}

/// The next action for the task that drives an attempt.
pub(crate) enum Work {
    /// Take over the [owner's records](AcquireRound::own_records).
    TakeOver,
    /// Raise the lock's fencing counter to this higher number on these primaries.
    Raise(FenceNumber, NodeSet),
    Done(AcquireVerdict),
}

/// The shared state of one attempt to acquire one key: the primaries' votes and the resulting verdict.
pub(crate) struct AcquireRound {
    pub(crate) window: ValidityWindow,
    pub(crate) quorum: Quorum,
    clock: Clock,
    /// Whether this attempt collects the expiry times of the current holder's records. Stored here so that it can be
    /// checked without the mutex.
    has_forecast: bool,
    state: Watched<AcquireState>,
}

struct AcquireState {
    core: AcquireTally,
    /// Number of votes needed for a quorum.
    needed: usize,
    /// The records that the request's `OWNER` already has and whose token the attempt should replace, each as its
    /// primary and value. They are kept here until the task that runs the attempt collects them.
    to_take_over: Vec<(NodeId, Bytes)>,
    /// The state machine that chooses the fencing token, or `None` if no fencing token was requested.
    fence: Option<Box<Fence>>,
    /// A higher fencing number and the primaries to send it to. It is kept here until the task that runs the attempt
    /// collects it.
    to_raise: Option<(FenceNumber, NodeSet)>,
    /// The fencing token of the grant, once a quorum has accepted it.
    fenced: Option<FenceNumber>,
    verdict: Option<AcquireVerdict>,
    /// Primaries to which a request was sent.
    sent: NodeSet,
    /// Primaries whose request was dropped because the attempt had already failed.
    skipped: NodeSet,
    /// The primaries that may have been sent a take-over.
    take_overs_sent: NodeSet,
    /// Whether the attempt has failed or its records are being deleted, so that no further requests may be sent for it.
    closed: bool,
    /// The reasons why primaries did not vote. Boxed, since usually there are none.
    reasons: Option<Box<NoVoteReasons>>,
    /// When the current holder's record expires on each primary. `None` unless the attempt is made by the head of a
    /// wait queue, which uses this to time its retry.
    forecast: Option<Box<Forecast>>,
    /// The lock, if it was handed over before all votes were in.
    granted: Option<Repairable>,
    /// The hint to set if this refused attempt turns out to have stored its token.
    hint: Option<(Arc<Hints>, u64)>,
}

impl AcquireRound {
    pub(crate) fn new(
        quorum: Quorum,
        owner: Option<Owner>,
        fence: Option<Fence>,
        window: ValidityWindow,
        clock: Clock,
        has_forecast: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            window,
            quorum,
            clock,
            has_forecast,
            state: Watched::new(AcquireState {
                core: AcquireTally::new(quorum, owner),
                needed: quorum.needed(),
                to_take_over: Vec::new(),
                fence: fence.map(Box::new),
                to_raise: None,
                fenced: None,
                verdict: None,
                sent: NodeSet::EMPTY,
                skipped: NodeSet::EMPTY,
                take_overs_sent: NodeSet::EMPTY,
                closed: false,
                reasons: None,
                forecast: has_forecast.then(|| Box::new(Forecast::UNKNOWN)),
                granted: None,
                hint: None,
            }),
        })
    }

    pub(crate) fn acquire_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<AcquireVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<AcquireVote>>, node)
    }

    /// Returns the ticket for `node` when the attempt reads the key instead of setting it, to find a lock that the
    /// request's `OWNER` already holds.
    pub(crate) fn inspect_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<InspectVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<InspectVote>>, node)
    }

    pub(crate) fn take_over_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<TakeOverVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<TakeOverVote>>, node)
    }

    /// Returns the ticket for the reply of `node` to the raise that directly follows a SET or take-over.
    pub(crate) fn raise_ticket(self: &Arc<Self>, node: NodeId) -> Ticket<RaiseVote> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<RaiseVote>>, node)
    }

    /// Returns the ticket for the reply of `node` when the raise is retried with the larger `number`.
    pub(crate) fn raise_retry_ticket(self: &Arc<Self>, node: NodeId, number: FenceNumber) -> Ticket<RaiseVote> {
        Ticket::new(Arc::new(RaiseRetry { round: Arc::clone(self), number }), node)
    }

    /// Returns the fencing number to send to `nodes` along with a take-over, or `None` if no fencing token was
    /// requested.
    pub(crate) fn number_for_take_over(
        &self,
        nodes: NodeSet,
        clock: impl FnOnce() -> FenceNumber,
    ) -> Option<FenceNumber> {
        // Read the primaries' clocks without holding the mutex.
        let clock = self.state.with(|state| state.fence.is_some()).then(clock)?;
        self.state.with(|state| state.fence.as_mut().map(|fence| fence.for_take_over(nodes, clock)))
    }

    /// Returns the grant's fencing token, if it has one.
    pub(crate) fn fence(&self) -> Option<FenceNumber> {
        self.state.with(|state| state.fenced)
    }

    /// Returns the attempt's next action: send take-overs, retry with a higher fencing number, or finish. Returns
    /// `None` if there is none yet, and wakes `waker` when there is one.
    pub(crate) fn work(&self, waker: &Waker) -> Option<Work> {
        self.state.poll(waker, |state| match state.verdict {
            Some(verdict) => Some(Work::Done(verdict)),
            None if !state.to_take_over.is_empty() => Some(Work::TakeOver),
            None => state.to_raise.take().map(|(number, nodes)| Work::Raise(number, nodes)),
        })
    }

    /// Returns the records that the request's `OWNER` already has and whose token is to be replaced, each as its
    /// primary and value. Each is returned only once.
    pub(crate) fn own_records(&self) -> Vec<(NodeId, Bytes)> {
        self.state.with(|state| std::mem::take(&mut state.to_take_over))
    }

    /// Waits until every primary has replied or timed out.
    pub(crate) async fn complete(&self) {
        self.state.wait(|state| state.core.is_complete().then_some(())).await;
    }

    /// Ends the attempt because its client has disconnected, and returns the final verdict.
    pub(crate) fn abandon(&self) -> AcquireVerdict {
        self.state.with(|state| {
            state.core.abandon();
            state.poll(self)
        })
    }

    /// Prevents the attempt from sending further requests, and returns the primaries from which its token must be
    /// deleted.
    pub(crate) fn close(&self) -> NodeSet {
        self.state.with(|state| {
            state.closed = true;
            // A take-over that was planned but never sent must not prevent the withdrawal.
            for node in state.core.taken_over().without(state.take_overs_sent).iter() {
                state.core.handle_take_over_vote(node, TakeOverVote::Unsent);
                state.skipped.insert(node);
            }
            let targets = state.core.withdraw_from();
            targets.iter().filter(|node| state.sent.contains(*node)).collect()
        })
    }

    /// Returns whether a quorum stored the token, even if too late or without a fencing token. If so, other clients may
    /// have seen the lock held.
    pub(crate) fn was_won(&self) -> bool {
        self.state.with(|state| state.core.granted().len() >= state.needed)
    }

    /// Whether a quorum may have stored the token, but a change of the members has voided votes.
    pub(crate) fn needs_recount(&self) -> bool {
        self.state.with(|state| {
            let has_failed = matches!(state.verdict, Some(AcquireVerdict::NoQuorum | AcquireVerdict::Split));
            let is_voided = state.reasons.as_deref().is_some_and(is_transient);
            has_failed && is_voided && state.sent.without(state.core.never_set()).len() >= state.needed
        })
    }

    /// Returns a round for the same attempt that `granted` have won. Any member may have its token.
    pub(super) fn recounted(&self, quorum: Quorum, granted: NodeSet, number: FenceNumber) -> Arc<Self> {
        let fence = self.state.with(|state| state.fence.is_some()).then(|| Fence::new(quorum, number));
        let round = Self::new(quorum, None, fence, self.window, self.clock, false);
        for node in quorum.nodes().filter(|node| round.may_send(*node)) {
            let vote = if granted.contains(node) { AcquireVote::Granted } else { AcquireVote::Silent };
            round.count(node, None, |core| core.handle_vote(node, vote));
        }
        round
    }

    /// Returns the primaries that have stored the token so far.
    pub(crate) fn granted(&self) -> NodeSet {
        self.state.with(|state| state.core.granted())
    }

    /// Returns whether any primary reported a shared lock or, to a permit, another kind of holder.
    pub(crate) fn saw_readers(&self) -> bool {
        self.state.with(|state| state.core.saw_readers())
    }

    /// Returns whether a quorum reported one holder, or readers.
    pub(crate) fn is_held(&self) -> bool {
        self.state.with(|state| state.verdict == Some(AcquireVerdict::Held))
    }

    /// Returns this primary's vote, or `None` if it is pending, or was no longer needed.
    pub(crate) fn vote(&self, node: NodeId) -> Option<AcquireVote> {
        self.state.with(|state| state.core.vote(node).filter(|_| !state.skipped.contains(node)))
    }

    /// Makes further requests for `key` [read first](Hints::read_first) if any primary grants this refused attempt.
    pub(crate) fn hint_if_stored(&self, hints: &Arc<Hints>, key: u64) {
        self.state.with(|state| {
            state.hint = Some((Arc::clone(hints), key));
            state.poll_hint();
        });
    }

    /// Counts the pending votes as timed out `after` this long, if a quorum has answered, or would answer a new attempt:
    /// one of the `voters` may have lost this one's request with its previous connection.
    pub(crate) fn time_out_minority(&self, after: Duration, voters: NodeSet) {
        let (answered, pending) =
            self.state.with(|state| (state.core.answered(), state.core.outstanding().without(state.core.taken_over())));
        let available = if pending.intersection(voters).is_empty() { answered.union(voters) } else { answered };
        for node in pending.iter().filter(|_| available.len() >= self.quorum.needed()) {
            self.count(node, Some(NoVoteReason::TimedOut(after)), |core| core.handle_vote(node, AcquireVote::Silent));
        }
    }

    /// Returns the name of this primary's current vote, for logs.
    pub(crate) fn vote_name(&self, node: NodeId) -> &'static str {
        self.state.with(|state| state.core.vote_name(node))
    }

    /// Returns when the current holder's record expires on each primary, according to the refusals received so far.
    pub(crate) fn forecast(&self) -> Forecast {
        self.state.with(|state| state.forecast.as_deref().cloned().unwrap_or(Forecast::UNKNOWN))
    }

    /// Returns two sets of primaries: those known so far never to have stored the attempt's token, and those that were
    /// sent a take-over.
    pub(crate) fn never_set(&self) -> (NodeSet, NodeSet) {
        self.state.with(|state| (state.core.never_set(), state.core.taken_over()))
    }

    /// Repairs the granted lock if it turns out to be missing somewhere, once every primary has voted.
    pub(crate) fn repair_when_complete(&self, lock: impl FnOnce() -> Repairable) {
        self.state.change(|state| {
            state.granted = (state.core.granted().len() < self.quorum.total()).then(lock);
            (false, state.poll_repair(self))
        });
    }

    /// Returns the other holder's record, if a quorum reported the same one.
    pub(crate) fn holder(&self) -> Option<Bytes> {
        self.state.with(|state| state.core.holder())
    }

    /// After a grant by take-over, returns the primaries that may still hold a previous token, each paired with a
    /// previous token to look for there and replace.
    pub(crate) fn follow_up(&self) -> Vec<(NodeId, Bytes)> {
        self.state.with(|state| state.core.follow_up())
    }

    pub(crate) fn took_over(&self) -> bool {
        self.state.with(|state| state.core.took_over())
    }

    pub(crate) fn may_have_replaced(&self) -> bool {
        self.state.with(|state| state.core.may_have_replaced())
    }

    /// Returns the previous tokens of the same owner that the attempt has asked primaries to replace.
    pub(crate) fn replaced(&self) -> Vec<Bytes> {
        self.state.with(|state| state.core.replaced().to_vec())
    }

    /// Returns whether a quorum granted the lock, but no quorum has accepted the fencing token that was requested with
    /// it.
    pub(crate) fn lacks_number(&self) -> bool {
        self.state
            .with(|state| state.fence.is_some() && state.fenced.is_none() && state.core.granted().len() >= state.needed)
    }

    /// Returns the primaries that gave a usable reply, and the reasons why the others did not.
    pub(crate) fn report(&self) -> (NodeSet, NoVoteReasons) {
        self.state.with(|state| (state.core.answered(), state.reasons.as_deref().cloned().unwrap_or(NO_REASONS)))
    }
}

impl AcquireState {
    #[inline]
    fn poll_hint(&mut self) {
        if let Some((hints, key)) = self.hint.take_if(|_| !self.core.granted().is_empty()) {
            hints.read_first.insert(key);
        }
    }

    /// Returns the start of a repair, once all primaries have voted on a granted lock and one of them lacks it.
    #[inline]
    fn poll_repair(&mut self, round: &AcquireRound) -> Option<FollowUp> {
        let lock = self.granted.take_if(|_| self.core.is_complete())?;
        self.start_repair(lock, round)
    }

    fn start_repair(&self, lock: Repairable, round: &AcquireRound) -> Option<FollowUp> {
        let missing = round.quorum.nodes().collect::<NodeSet>().without(self.core.granted());
        if missing.is_empty() {
            return None;
        }
        // A take-over also writes the token on primaries that refused the `SET`.
        let is_plain = self.core.taken_over().is_empty();
        let refused = if is_plain { self.core.never_set().intersection(self.core.answered()) } else { NodeSet::EMPTY };
        let origin = Origin { started: round.window.started, quorum: round.quorum, refused };
        let window = round.window;
        Some(Box::new(move || {
            lock.remember_missed(window);
            if !refused.is_empty() {
                lock.clone().clear_obstruction(refused);
            }
            lock.repair(missing, Some(origin));
        }))
    }

    /// Updates the attempt's state from the votes so far. Returns the verdict, or `Abandoned` if there is none yet.
    fn poll(&mut self, round: &AcquireRound) -> AcquireVerdict {
        let ValidityWindow { started, ttl, drift, .. } = round.window;
        match self.core.poll(round.clock.now(), started, ttl, drift) {
            AcquireStep::Wait => {}
            AcquireStep::TakeOver(found) => self.to_take_over.extend(found),
            AcquireStep::Done(AcquireVerdict::Granted) if self.fence.is_some() => return self.poll_fence(round),
            AcquireStep::Done(verdict) => {
                // Once the attempt is lost, drop its unsent requests: they would only have to be withdrawn. Keep
                // sending after a grant, where every extra record adds safety, and after `NoQuorum`, whose error
                // reports on every primary.
                self.closed |= !matches!(verdict, AcquireVerdict::Granted | AcquireVerdict::NoQuorum);
                self.verdict = Some(verdict);
            }
        }
        self.verdict.unwrap_or(AcquireVerdict::Abandoned)
    }

    /// Advances the choice of a fencing token after a quorum has granted the lock. Returns the attempt's verdict, or
    /// `Abandoned` if there is none yet.
    fn poll_fence(&mut self, round: &AcquireRound) -> AcquireVerdict {
        let granted = self.core.granted();
        let outstanding = self.core.outstanding();
        let now = round.clock.now();
        let step = self.fence.as_mut().filter(|_| round.window.validity(now).is_some()).map(|fence| {
            fence.handle_elapsed(now.since(round.window.started));
            fence.poll(granted, outstanding)
        });

        match step {
            Some(FenceStep::Settled(number)) => {
                self.fenced = Some(number);
                self.verdict = Some(AcquireVerdict::Granted);
            }
            Some(FenceStep::Raise(number, nodes)) => {
                // More primaries may be added for the same number before the driving task fetches it. A larger number
                // is never chosen in that time.
                let waiting = self.to_raise.map_or(NodeSet::EMPTY, |(_, waiting)| waiting);
                self.to_raise = Some((number, waiting.iter().chain(nodes.iter()).collect()));
            }
            Some(FenceStep::Wait) => {}
            Some(FenceStep::Failed) => self.verdict = Some(AcquireVerdict::NoQuorum),
            None => self.verdict = Some(AcquireVerdict::TooLate),
        }
        self.verdict.unwrap_or(AcquireVerdict::Abandoned)
    }

    fn record_reason(&mut self, node: NodeId, reason: Option<NoVoteReason>) {
        if reason.is_some() {
            self.reasons.get_or_insert_with(|| Box::new(NO_REASONS))[node.index()] = reason;
        }
    }

    /// Returns whether the task that runs the attempt must be woken: there is a verdict, or a take-over or fencing
    /// retry to send.
    fn has_work(&self) -> bool {
        self.verdict.is_some() || !self.to_take_over.is_empty() || self.to_raise.is_some()
    }
}

impl AcquireRound {
    fn count(&self, node: NodeId, reason: Option<NoVoteReason>, vote: impl FnOnce(&mut AcquireTally)) {
        self.state.change(|state| {
            vote(&mut state.core);
            state.record_reason(node, reason);
            if state.verdict.is_some() {
                state.poll_hint();
                return (state.core.is_complete(), state.poll_repair(self));
            }
            state.poll(self);
            (state.has_work(), None)
        });
    }

    /// Applies `vote`, the reply of `node` to a retry with a higher fencing number, and wakes the attempt's task if it
    /// has work.
    fn count_raise(&self, node: NodeId, reason: Option<NoVoteReason>, vote: impl FnOnce(&mut Fence)) {
        self.state.change(|state| {
            state.record_reason(node, reason);
            if state.verdict.is_some() {
                return (false, None);
            }
            if let Some(fence) = &mut state.fence {
                vote(fence);
            }
            state.poll(self);
            (state.has_work(), None)
        });
    }

    /// Records that the current holder's record on the primary `node` expires `left` from now. `None` means that it has
    /// no expiry, or that the expiry is unknown.
    fn record_remaining(&self, node: NodeId, left: Option<Duration>) {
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
            } else if !state.sent.contains(node) {
                state.skipped.insert(node);
            }
            !state.closed
        })
    }
}

impl Ballot<AcquireVote> for AcquireRound {
    fn may_send(&self, node: NodeId) -> bool {
        AcquireRound::may_send(self, node)
    }

    fn is_decided(&self) -> bool {
        self.state.with(|state| state.granted.is_some())
    }

    /// Allows the `SET` to be resent only while the attempt has no verdict and has not been given up. After the
    /// verdict, the holder may already have released the lock.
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
        if self.has_forecast && vote == AcquireVote::Granted {
            // If the attempt fails, this record is withdrawn immediately, so the key counts as free now.
            self.record_remaining(node, Some(Duration::ZERO));
        }
        self.count(node, reason, |core| core.handle_vote(node, vote));
    }

    fn report_ttl(&self, node: NodeId, left: Option<Duration>) {
        self.record_remaining(node, left);
    }
}

impl Ballot<InspectVote> for AcquireRound {
    /// Allows the read of the lock's key to be sent unless the attempt has failed or been given up. A read leaves no
    /// record to delete, so the primary is not recorded as having been sent the token.
    fn may_send(&self, _node: NodeId) -> bool {
        self.state.with(|state| !state.closed)
    }

    fn generation(&self) -> Option<u32> {
        Some(self.quorum.generation())
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }

    /// Counts a primary's reply to a read of the key as its vote on an attempt that only looks for its owner's existing
    /// lock. A free key counts as a refusal by an unknown holder, because a read does not acquire it.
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

    /// Records a primary's reply to the first raise, which is sent together with the request that stores the token.
    /// This is called before that request's vote is counted. A missing reply is ignored here, since that vote reports
    /// it.
    fn cast(&self, node: NodeId, vote: RaiseVote, _reason: Option<NoVoteReason>) {
        if let RaiseVote::Raised(before, record) = vote {
            self.state.with(|state| state.fence.as_mut().map(|fence| fence.handle_first(node, before, record)));
        }
    }
}

impl Ballot<TakeOverVote> for AcquireRound {
    /// Allows a take-over to be sent unless the attempt has failed or been given up. A failed attempt must not replace
    /// a record, because the owner may still hold the lock under the previous token.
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

/// Receives the primaries' replies when the update of a lock's fencing counter is retried with a larger number.
struct RaiseRetry {
    round: Arc<AcquireRound>,
    number: FenceNumber,
}

impl Ballot<RaiseVote> for RaiseRetry {
    /// Always true: raising a fencing counter is harmless on any primary at any time.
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
            RaiseVote::Raised(before, record) => fence.handle_raise(node, self.number, before, record),
            RaiseVote::Silent | RaiseVote::Unsent => fence.handle_silence(node, self.number),
        });
    }
}
