//! RLOCK and RMLOCK: acquire all of the keys or none, with one token. RLOCK is the single-key case.
//!
//! Each key has its own round. The rounds run concurrently, and their requests to one primary are sent in one batch.
//! The first round that fails decides the attempt, and dropping the attempt withdraws all of its records. No lock is
//! held while waiting for another, so two commands with overlapping keys cannot deadlock.
//!
//! A take-over may arrive late, from a stalled load balancer, while its client has retried elsewhere. So it first
//! checks whether its client has disconnected. Its records are deleted only once the client has used the new token, or
//! after `max_ttl_ms` and their inherited expiry, because until then another grant of the same owner may depend on them.
//!
//! An RMLOCK's turns do not double without a limit. That would serve it on any busy keys, but keep the free ones from
//! other clients for as long as the longest hold.

pub(crate) mod contest;
pub(crate) mod hints;
pub(super) mod permits;
mod recount;
mod rivals;
pub(crate) mod round;

use std::fmt;
use std::future::poll_fn;
use std::iter::once;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use self::contest::{Contest, Rounds, record_id};
use super::acquire::round::{AcquireRound, Work};
use super::admission::count_failure;
use super::keeping::leases::BoundLock;
use super::keeping::repair::Repairable;
use super::retry::MembershipBackoff;
use super::{AcquireRequest, ClientPresence, Coordinator, LockSlot, NoQuorum};
use crate::clock;
use crate::coordinator::deletes::WakeWaiters;
use crate::coordinator::{Binding, ValidityWindow};
use crate::limits::{REPAIR_DELAY, TAKE_OVER_TIME, UNUSUAL_TTL_MS};
use crate::lock::queue::Rank;
use crate::lock::{
    AcquireVerdict, AcquireVote, DeleteReason, Fence, FenceNumber, Holder, Moment, NodeId, NodeSet, RaiseVote,
    Resource, Token, Ttl, Validity,
};
use crate::primary::{Ticket, WallClock, operation};

/// Settings that vary between the attempts made for one acquire request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AttemptOptions {
    /// Whether this is the request's first attempt, with no wait in a queue before it.
    pub(crate) is_first: bool,
    /// Whether a primary that refuses the lock should also report the remaining ttl of the current holder's record.
    pub(crate) wants_ttl: bool,
}

/// The result of [`Coordinator::acquire`].
#[derive(Debug)]
pub enum Acquired<G = Grant> {
    Granted(G),
    /// The lock was refused: it is held, an earlier waiter is queued for it, or lasting records block it.
    Refused,
    NoQuorum(NoQuorum),
    /// The request could not join the wait queue, because the limit on waiting requests has been reached.
    TooManyWaiters,
    /// The proxy is shutting down, and its wait queues are closed.
    ShuttingDown,
    /// The client disconnected while waiting. No lock was acquired.
    ClientLeft,
    /// The wait was cancelled because the client's connection is about to be closed.
    WaitCancelled,
}

impl Coordinator {
    /// Acquires the lock: with WAIT by waiting in its queue, and otherwise by settling any race for it. A client that has
    /// disconnected gets one attempt, and may not take over a lock that its owner already holds.
    pub async fn acquire(self: Arc<Self>, request: AcquireRequest, client: Arc<ClientPresence>) -> Acquired {
        if let Err(reason) = self.check_age(request.ttl) {
            return self.counted(&request, Decided::no_quorum(reason), &client);
        }
        // Boxed to keep this future small: usually there are no waiters.
        if !request.wait.is_zero() {
            return Box::pin(self.acquire_in_queue(request, client)).await;
        }
        let decided = self.contend(&request, None, &client).await;
        self.counted(&request, decided, &client)
    }

    /// Decides a request that does not wait. `rank` is that of a waiter whose time is up.
    pub(super) async fn contend(
        self: &Arc<Self>,
        request: &AcquireRequest,
        rank: Option<Rank>,
        client: &ClientPresence,
    ) -> Decided {
        let mut reserved = 0;
        if self.may_have_to_yield(request) {
            match Box::pin(self.yield_to_others(request, rank, client)).await {
                ControlFlow::Continue(permits) => reserved = permits,
                ControlFlow::Break(decided) => return decided,
            }
        }
        let mut membership_backoff = MembershipBackoff::default();
        let mut contest = None::<Box<Contest>>;
        if self.meets_race(request, client) {
            let contest = contest.insert(Box::new(Contest::new(self.clock.now())));
            if let Some(settled) = Box::pin(self.follow(contest, request, client)).await {
                return settled;
            }
        }

        let mut previous = None::<Box<Decided>>;
        loop {
            if let Err(reason) = self.enter(client, &request.resources).await {
                return Decided::no_quorum(reason);
            }
            // The client may have left while the retry waited for admission.
            if let Some(previous) = previous.take_if(|_| client.has_left()) {
                return *previous;
            }
            let is_first = contest.is_none() && rank.is_none();
            let decided = match request.kind.permits() {
                None => {
                    let attempt = self.start_attempt(request, AttemptOptions { is_first, wants_ttl: false });
                    if attempt.needs_no_timer() {
                        self.decide(attempt, client).await
                    } else {
                        Box::pin(self.decide_late(attempt, client)).await
                    }
                }
                Some(permits) => Box::pin(self.acquire_permit(request, (permits, reserved), is_first, client)).await,
            };
            let should_retry = match &decided {
                _ if client.has_left() => false,
                Decided::Unsettled(_, reason) => {
                    reason.is_transient() && Box::pin(membership_backoff.pause()).await && !client.has_left()
                }
                Decided::Split(rounds) => {
                    let contest = contest.get_or_insert_with(|| Box::new(Contest::new(rounds[0].window.started)));
                    if let Some(settled) = Box::pin(self.settle(contest, request, rounds, client)).await {
                        return settled;
                    }
                    membership_backoff = MembershipBackoff::default();
                    true
                }
                // The waiters ahead may have got their permits meanwhile, and so been counted twice.
                Decided::Held if reserved > 0 => match Box::pin(self.yield_to_others(request, rank, client)).await {
                    ControlFlow::Continue(permits) => permits < std::mem::replace(&mut reserved, permits),
                    ControlFlow::Break(decided) => return decided,
                },
                Decided::Held if request.kind.is_fenced() => {
                    // A refused attempt raises the counter too. Clients that poll would keep outbidding a distant winner.
                    self.hints.note_refused(&request.resources);
                    false
                }
                Decided::Granted(_) | Decided::Held => false,
            };
            if !should_retry {
                return decided;
            }
            previous = Some(Box::new(decided));
        }
    }

    /// Starts an attempt to acquire the request's locks: sends a `SET` of a new token for every key to every primary.
    pub(crate) fn start_attempt(self: &Arc<Self>, request: &AcquireRequest, options: AttemptOptions) -> Attempt {
        clock::read_once(|| {
            let ttl = request.ttl;
            let number = request.kind.is_fenced().then(|| self.fence_clock());
            let attempt = self.new_attempt(request, number, options);
            let timeout = attempt.timeout;
            let wants_ttl = options.wants_ttl;
            for KeyAttempt { resource, round, .. } in attempt.keys() {
                for id in round.quorum.nodes() {
                    let resource = resource.clone();
                    let token = attempt.token.clone();
                    let ticket = round.acquire_ticket(id);
                    // Only a take-over by the same owner can replace the record between the SET and the raise.
                    let raise = number.map(|number| {
                        let mut raise = self.raise(number, ttl, round.raise_ticket(id));
                        raise.reads_record = request.successor().is_some();
                        raise
                    });
                    self.submit_acquire(
                        id,
                        operation::Acquire { resource, token, ttl, raise, wants_ttl, ticket },
                        timeout,
                    );
                }
            }
            attempt
        })
    }

    /// Tries to take over locks that the request's `OWNER` already holds. The keys are read instead of set, so a lock
    /// that is known to be free is not acquired.
    pub(super) async fn try_take_over(self: &Arc<Self>, request: &AcquireRequest, client: &ClientPresence) -> Decided {
        if let Some(permits) = request.kind.permits() {
            return self.take_over_own_permit(request, permits, client).await;
        }
        let attempt =
            self.new_attempt(request, request.kind.is_fenced().then(|| self.fence_clock()), AttemptOptions::default());
        for KeyAttempt { resource, round, .. } in attempt.keys() {
            for (id, node) in self.nodes(round.quorum) {
                let read = operation::Inspect { resource: resource.clone(), ticket: round.inspect_ticket(id) };
                node.submit(read.into(), attempt.timeout);
            }
        }
        let give_up = self.clock.now().after(TAKE_OVER_TIME);
        let mut decided = self.decide_late(attempt, client).await;
        let mut pause = Duration::ZERO;

        // After a granter's failure, a lock on a bare majority needs the vote of a member that lacks it. Rivals'
        // attempts may be in the way there.
        while let Decided::Split(rounds) = &decided
            && (pause.is_zero() || self.clock.now() < give_up)
            && self.may_be_own(request, rounds).await
        {
            tokio::time::sleep(std::mem::replace(&mut pause, REPAIR_DELAY / 2)).await;
            if client.has_left() {
                break;
            }
            decided = Box::pin(self.decide_late(self.start_attempt(request, AttemptOptions::default()), client)).await;
        }
        decided
    }

    /// Whether the request's owner has a record of each key, which the silent members would make a quorum.
    async fn may_be_own(&self, request: &AcquireRequest, rounds: &[Arc<AcquireRound>]) -> bool {
        let is_own = |holder: &Holder| matches!(holder, Holder::Value(record) if request.successor().is_some_and(|it| it.signed(record)));

        for round in rounds {
            let holders = || {
                round.quorum.nodes().filter_map(|node| match round.vote(node)? {
                    AcquireVote::Held(holder) => Some(holder),
                    _ => None,
                })
            };
            let is_denied = || holders().filter(|it| !is_own(it)).count() >= round.quorum.denying();
            if !is_denied() && round.report().0.len() < round.quorum.needed() {
                let _ = timeout(self.rules.node_timeout, round.complete()).await;
            }
            let has_own = round.took_over() && !round.granted().is_empty() || holders().any(|it| is_own(&it));
            if is_denied() || !has_own {
                return false;
            }
        }
        true
    }

    /// Creates an attempt with a new token, without sending anything. The lock's validity is counted from now. `number`
    /// is the first fencing number to propose, or `None` if no fencing token was requested.
    pub(super) fn new_attempt(
        self: &Arc<Self>,
        request: &AcquireRequest,
        number: Option<FenceNumber>,
        options: AttemptOptions,
    ) -> Attempt {
        let owner = request.owner.as_ref();
        let keys = request.resources.len();
        let random = self.entropy.token_bytes_for(keys, request.is_session, request.semaphore, self.unix_time());
        let token =
            if request.kind.is_shared() { Token::sign_shared(owner, random) } else { Token::sign(owner, random) };
        self.attempt_with(token, request, number, options)
    }

    /// Creates an attempt like [`new_attempt`](Self::new_attempt), but with the given token instead of a new one.
    pub(crate) fn attempt_with(
        self: &Arc<Self>,
        token: Token,
        request: &AcquireRequest,
        number: Option<FenceNumber>,
        options: AttemptOptions,
    ) -> Attempt {
        let (now, ttl) = (self.clock.now(), request.ttl);
        let is_adopted = request.owner.as_ref().is_some_and(|owner| !owner.is_name());
        let window = if is_adopted { self.adopted_window(now, ttl) } else { self.window(now, ttl) };
        let quorum = self.quorum();
        let attempt_on = |resource: &Resource| {
            let fence = number.map(|number| Fence::new(quorum, number));
            let round =
                AcquireRound::new(quorum, request.successor().cloned(), fence, window, self.clock, options.wants_ttl);
            KeyAttempt { resource: resource.clone(), round, lease: None }
        };
        let key = attempt_on(request.resource());
        let more_keys = request.resources.iter().skip(1).map(attempt_on).collect();
        Attempt {
            coordinator: Arc::clone(self),
            token,
            key,
            more_keys,
            kept: false,
            has_replaced: false,
            first: options.is_first,
            waited_ms: 0,
            timeout: self.vote_timeout(request),
        }
    }

    /// Waits for the attempt's outcome. Unless the lock is granted, the attempt's records are deleted from the
    /// primaries.
    pub(super) async fn decide(&self, mut attempt: Attempt, client: &ClientPresence) -> Decided {
        let (mut key, mut verdict) = self.drive(&attempt, client).await;
        if verdict != AcquireVerdict::Granted && key.round.needs_recount() {
            Box::pin(attempt.recount()).await;
            (key, verdict) = self.drive(&attempt, client).await;
        }

        let decided = match verdict {
            AcquireVerdict::Granted => {
                self.log_attempt(attempt.keys(), &attempt.token, verdict);
                let took_over = attempt.keys().any(|key| key.round.took_over());
                attempt.has_replaced = took_over;
                if took_over && let Err(reason) = Box::pin(self.revoke_repairs(&attempt)).await {
                    return Decided::no_quorum(reason);
                }
                return Decided::Granted(attempt);
            }
            AcquireVerdict::Held | AcquireVerdict::Split => self.refusal(&attempt, &key.round, verdict),
            _ => Decided::Unsettled(verdict, Box::pin(self.failure_reason(&key.round, verdict)).await),
        };
        self.log_attempt([key], &attempt.token, verdict);
        decided
    }

    /// Like [`decide`](Self::decide), for an attempt whose late votes may count. They are awaited only while no quorum
    /// has answered, so that a silent minority delays it no longer than any other attempt.
    pub(super) async fn decide_late(&self, attempt: Attempt, client: &ClientPresence) -> Decided {
        let interval = self.rules.node_timeout;
        let rounds = (!attempt.needs_no_timer()).then(|| attempt.rounds());
        let mut deciding = pin!(self.decide(attempt, client));
        let Some(rounds) = rounds else { return deciding.await };

        let answered = || rounds.iter().map(|round| round.report().0).fold(NodeSet::ALL, NodeSet::intersection);
        loop {
            match self.within_timeout(&mut deciding, answered).await {
                Some(decided) => return decided,
                None => rounds.iter().for_each(|round| round.time_out_minority(interval, self.voters())),
            }
        }
    }

    fn voters(&self) -> NodeSet {
        self.nodes(self.quorum()).filter_map(|(id, node)| node.round_trip().map(|_| id)).collect()
    }

    /// Waits for the attempt's verdict, and returns it with the key that decided it. Meanwhile sends any further
    /// requests that the attempt needs: take-overs, and retries with a higher fencing number.
    pub(crate) async fn drive<'a>(
        &self,
        attempt: &'a Attempt,
        client: &ClientPresence,
    ) -> (&'a KeyAttempt, AcquireVerdict) {
        let mut has_retried_raise = false;
        loop {
            let (key, work) = poll_fn(|context| attempt.poll_work(context.waker())).await;
            match work {
                Work::Done(AcquireVerdict::Granted) => {
                    self.share_win(attempt);
                    let Some(delay) = self.set.grant_delay() else { return (key, AcquireVerdict::Granted) };
                    return (key, Box::pin(self.hold_back(key.round.window, delay)).await);
                }
                Work::Done(verdict) => return (key, verdict),
                Work::TakeOver => {
                    let found: Vec<_> = attempt.keys().map(|key| key.round.own_records()).collect();
                    if client.has_left_by_now().await {
                        match key.round.abandon() {
                            // This key was won in the meantime, but the other keys may not have been.
                            AcquireVerdict::Granted if !attempt.more_keys.is_empty() => {
                                return (key, AcquireVerdict::Abandoned);
                            }
                            verdict => return (key, verdict),
                        }
                    }
                    for (key, found) in attempt.keys().zip(found) {
                        self.take_over_records(attempt, key, found);
                    }
                }
                Work::Raise(number, nodes) => {
                    if !std::mem::replace(&mut has_retried_raise, true) {
                        self.counters.fences_second_round.increment();
                    }
                    self.retry_raise(attempt, key, number, nodes);
                }
            }
        }
    }

    /// Waits until a previous holder's validity has ended, although a clock step has expired its records early.
    async fn hold_back(&self, window: ValidityWindow, delay: Duration) -> AcquireVerdict {
        let end = self.clock.now().after(delay);
        if window.is_overdue(end) || window.validity(end).is_none() {
            return AcquireVerdict::TooLate;
        }
        tokio::time::sleep(delay).await;
        AcquireVerdict::Granted
    }

    fn take_over_records(&self, attempt: &Attempt, key: &KeyAttempt, found: Vec<(NodeId, Bytes)>) {
        let ttl = key.round.window.ttl;
        let nodes = found.iter().map(|(id, _)| *id).collect();
        let number = key.round.number_for_take_over(nodes, || self.fence_clock());
        for (id, found) in found {
            let resource = key.resource.clone();
            let token = attempt.token.clone();
            let ticket = key.round.take_over_ticket(id);
            let raise = number.map(|number| self.raise(number, ttl, key.round.raise_ticket(id)));
            let take_over = operation::TakeOver { resource, found: found[..].into(), token, ttl, raise, ticket };
            self.nodes[id.index()].submit(take_over.into(), attempt.further_timeout());
        }
    }

    /// Returns the first fencing number to propose: the lower median of the primaries' clocks. The order of fencing
    /// tokens is guaranteed by the counters on the primaries, not by this value.
    ///
    /// A clock is unknown only if its primary was never connected. If none ever was, the lock cannot be acquired
    /// anyway, so falling back to the smallest number is harmless.
    fn fence_clock(&self) -> FenceNumber {
        self.median_clock().and_then(FenceNumber::new).unwrap_or(FenceNumber::SMALLEST)
    }

    /// Returns the lower median of the primaries' clocks, as Unix time in microseconds.
    pub(super) fn median_clock(&self) -> Option<u64> {
        let now = self.clock.now();
        WallClock::lower_median(self.nodes.iter().filter_map(|node| node.wall_clock(now)))
    }

    #[expect(clippy::unnecessary_box_returns, reason = "operations carry it boxed, since most have none")]
    fn raise(&self, number: FenceNumber, ttl: Ttl, ticket: Ticket<RaiseVote>) -> Box<operation::CounterRaise> {
        let retention = self.rules.fence_retention + if self.is_long(ttl) { ttl.as_duration() } else { Duration::ZERO };
        Box::new(operation::CounterRaise { number, retention, reads_record: true, ticket })
    }

    /// Asks `nodes`, which granted the lock, to raise its fencing counter to `number`, after no quorum accepted a lower
    /// number.
    fn retry_raise(&self, attempt: &Attempt, key: &KeyAttempt, number: FenceNumber, nodes: NodeSet) {
        for id in nodes.iter() {
            let raise = self.raise(number, key.round.window.ttl, key.round.raise_retry_ticket(id, number));
            let raise = operation::Raise { resource: key.resource.clone(), token: attempt.token.clone(), raise };
            self.nodes[id.index()].submit(raise.into(), attempt.further_timeout());
        }
    }

    fn count_short_ttl(&self, failed: Ttl) {
        self.counters.rlock_ttl_too_short.add((failed.as_millis() < UNUSUAL_TTL_MS).into());
    }

    /// Converts the result of a request's last attempt into that of the acquire command, and updates the statistics. If
    /// the attempt took the lock over on a quorum, also replaces the previous token on the remaining primaries.
    pub(crate) fn counted(&self, request: &AcquireRequest, decided: Decided, client: &ClientPresence) -> Acquired {
        let counters = &*self.counters;
        let several = request.is_multi_key();
        if let (Decided::Granted(attempt), Some(_)) = (&decided, request.successor()) {
            attempt.keys().for_each(|key| self.follow_up(key, &attempt.token));
        }
        match &decided {
            Decided::Granted(attempt) if several => {
                self.hints.lasting.insert(record_id(attempt.token.as_bytes()));
                counters.rmlock_granted.increment();
            }
            Decided::Granted(Attempt { key, .. }) => {
                let kinds = [
                    (true, &counters.rlock_granted),
                    (request.kind.is_fenced(), &counters.fences_issued),
                    (request.successor().is_some() && key.round.took_over(), &counters.rlock_taken_over),
                    (request.kind.is_shared(), &counters.rlock_shared),
                    (request.kind.permits().is_some(), &counters.rlock_permits),
                ];
                kinds.iter().filter(|(is_one, _)| *is_one).for_each(|(_, counter)| counter.increment());
            }
            Decided::Held | Decided::Split(_) if several => counters.rmlock_refused.increment(),
            Decided::Held | Decided::Split(_) => counters.rlock_refused.increment(),
            Decided::Unsettled(_, reason) if several => count_failure(counters, reason, &counters.rmlock_noquorum),
            Decided::Unsettled(AcquireVerdict::TooLate, _) => counters.rlock_too_late.increment(),
            Decided::Unsettled(AcquireVerdict::Abandoned, _) => counters.rlock_abandoned.increment(),
            Decided::Unsettled(_, reason) => count_failure(counters, reason, &counters.rlock_noquorum),
        }
        if self.is_observed() {
            self.note_decision(request, &decided, client);
        }
        match decided {
            Decided::Granted(attempt) => {
                self.note_grant(&attempt, client);
                Acquired::Granted(Grant(attempt))
            }
            Decided::Held | Decided::Split(_) => Acquired::Refused,
            Decided::Unsettled(_, reason) => {
                self.count_short_ttl(request.ttl);
                Acquired::NoQuorum(reason)
            }
        }
    }
}

/// The result of one attempt to acquire a lock. Unless it was granted, the deletion of its records has already been
/// requested.
pub(crate) enum Decided {
    Granted(Attempt),
    Held,
    /// Rivals are in the way, but none is known to hold the lock.
    Split(Rounds),
    /// The lock was neither granted nor refused: there was no quorum, the votes came too late, or the client
    /// disconnected. The verdict says which, and the second field is the error for the client.
    Unsettled(AcquireVerdict, NoQuorum),
}

impl Decided {
    pub(crate) fn no_quorum(reason: NoQuorum) -> Self {
        Self::Unsettled(AcquireVerdict::NoQuorum, reason)
    }
}

/// One attempt to acquire locks, acting as a guard for its records on the primaries. Unless the lock is handed to the
/// client, dropping the guard deletes them. This covers every exit path, including cancellation.
pub(crate) struct Attempt {
    coordinator: Arc<Coordinator>,
    pub(crate) token: Token,
    /// The attempt's state for its first key. It is stored inline so that a single-key attempt needs no allocation for
    /// it.
    pub(crate) key: KeyAttempt,
    more_keys: Box<[KeyAttempt]>,
    pub(crate) kept: bool,
    /// Whether it has won a lock by take-over.
    has_replaced: bool,
    /// Whether this is the request's first attempt, with no wait in a queue before it.
    first: bool,
    /// How long the request has waited in a queue.
    pub(super) waited_ms: u32,
    /// How long its first requests wait for a vote.
    timeout: Duration,
}

/// The state of an attempt for one of its keys.
pub(crate) struct KeyAttempt {
    pub(crate) resource: Resource,
    pub(crate) round: Arc<AcquireRound>,
    /// The renewal state if this is a session lock, and `None` otherwise.
    lease: Option<Arc<BoundLock>>,
}

impl Attempt {
    pub(super) fn keys(&self) -> impl Iterator<Item = &KeyAttempt> {
        once(&self.key).chain(&self.more_keys)
    }

    pub(super) fn rounds(&self) -> Rounds {
        self.keys().map(|key| Arc::clone(&key.round)).collect()
    }

    /// Whether the links' own timeouts end it soon enough.
    fn needs_no_timer(&self) -> bool {
        let Coordinator { rules, stragglers, .. } = &*self.coordinator;
        self.timeout <= rules.node_timeout && !stragglers.exist(self.key.round.window.started)
    }

    /// The timeout of a take-over or a repeated raise. It may go to a bare majority, whose first votes have shown how fast
    /// they are. If one of them fails now, the attempt must not use up the whole of a `WAIT`.
    fn further_timeout(&self) -> Duration {
        let Coordinator { clock, rules, .. } = &*self.coordinator;
        let elapsed = clock.now().since(self.key.round.window.started);
        self.timeout.min(rules.node_timeout + 2 * elapsed)
    }

    /// Returns what the attempt must do next and for which key: finish, take over, or retry with a higher fencing
    /// number.
    ///
    /// No take-over starts until every key can reach a quorum. A take-over invalidates the owner's previous token, so
    /// the owner would lose its locks if the attempt then failed on another key.
    fn poll_work(&self, waker: &Waker) -> Poll<(&KeyAttempt, Work)> {
        let mut next = (&self.key, Work::Done(AcquireVerdict::Granted));
        let mut is_pending = false;
        for key in self.keys() {
            match key.round.work(waker) {
                None => is_pending = true,
                Some(Work::Done(AcquireVerdict::Granted)) => {}
                Some(Work::TakeOver) => next = (key, Work::TakeOver),
                Some(work) => return Poll::Ready((key, work)),
            }
        }
        if is_pending { Poll::Pending } else { Poll::Ready(next) }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        // A renewal tells the previous holder of its loss. A connection that took over its own lock has lost nothing, and
        // has ended that lease only now.
        if self.has_replaced {
            let replaced = self.keys().filter(|key| key.round.took_over());
            replaced.for_each(|key| self.coordinator.renew_now(&key.resource.client_name()));
        }

        if self.kept {
            return;
        }
        for KeyAttempt { resource, round, lease } in self.keys() {
            if let Some(lease) = lease {
                self.coordinator.end_lease(lease);
            }
            if self.coordinator.is_observed() && round.was_won() {
                self.coordinator.note_withdrawal(resource, self.token.as_bytes());
            }
            self.coordinator.withdraw(
                round.close(),
                (resource, &self.token, round.window.ttl),
                DeleteReason::Undelivered,
                if round.was_won() { WakeWaiters::Yes } else { WakeWaiters::No },
            );
            if round.may_have_replaced() {
                let coordinator = Arc::clone(&self.coordinator);
                Repairable { coordinator, resource: resource.clone(), token: self.token.clone() }.follow();
            }
        }
    }
}

/// One or more locks that were acquired but not yet handed to the client. Dropping it without calling
/// [`hand_over`](Self::hand_over) deletes their records.
pub struct Grant(pub(crate) Attempt);

impl Grant {
    pub fn token(&self) -> &Token {
        &self.0.token
    }

    /// Returns the fencing token, or `None` if the client did not request one.
    pub fn fence(&self) -> Option<u64> {
        self.0.key.round.fence().map(FenceNumber::value)
    }

    /// Returns the validity remaining at `now`, or `None` if it has expired.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        self.0.key.round.window.validity(now)
    }

    /// Returns when the winning attempt began.
    pub fn started(&self) -> Moment {
        self.0.key.round.window.started
    }

    /// Returns whether the first attempt succeeded, so that the client waited only for the primaries' replies.
    pub fn is_first_attempt(&self) -> bool {
        self.0.first
    }

    /// Returns the first of the keys that were locked.
    pub fn resource(&self) -> &Resource {
        &self.0.key.resource
    }

    pub(crate) fn repairable(&self) -> Repairable {
        let coordinator = Arc::clone(&self.0.coordinator);
        Repairable { coordinator, resource: self.resource().clone(), token: self.token().clone() }
    }

    /// Returns all keys that were locked.
    pub fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.0.keys().map(|key| &key.resource)
    }

    /// Returns the keys that this grant took over.
    pub fn taken_over(&self) -> impl Iterator<Item = &Resource> {
        self.0.keys().filter(|key| key.round.took_over()).map(|key| &key.resource)
    }

    /// Returns whether the request's `OWNER` already held any of the keys, so that its previous token was replaced.
    pub fn took_over(&self) -> bool {
        self.taken_over().next().is_some()
    }

    /// Makes these locks session locks of the connection that reserved `slots`, one slot per key. Renewal starts once
    /// the grant is delivered to the client. If `notify` is true, the client is notified if it loses a lock.
    pub fn bind(&mut self, slots: impl IntoIterator<Item = LockSlot>, Binding { notify }: Binding) {
        let Attempt { coordinator, token, key, more_keys, .. } = &mut self.0;
        for (key, slot) in once(key).chain(more_keys).zip(slots) {
            key.lease = Some(coordinator.bind(slot, notify, &key.resource, token, &key.round));
        }
    }

    /// Marks the grant as delivered to the client. The lock now lasts until it is released or expires, and a session
    /// lock starts being renewed.
    pub fn hand_over(mut self) {
        self.0.kept = true;
        let Attempt { coordinator, token, .. } = &self.0;
        if token.is_shared() {
            coordinator.sample_signs(self.resources(), self.started());
        }
        for KeyAttempt { resource, round, lease } in self.0.keys() {
            coordinator.note_own_grant(resource, token);
            round.repair_when_complete(|| Repairable {
                coordinator: Arc::clone(coordinator),
                resource: resource.clone(),
                token: token.clone(),
            });
            if let Some(lease) = lease {
                coordinator.hand_over_bound(lease);
                if round.took_over() {
                    coordinator.read_inherited(lease);
                }
            }
        }
    }

    /// Deletes a lock whose validity expired before the reply could be written, and returns the error for the client.
    pub fn too_late(self) -> NoQuorum {
        self.too_late_on(NodeSet::EMPTY)
    }

    /// Like [`too_late`](Self::too_late), gives up a lock whose validity expired before the reply, and returns the
    /// error for the client. Used if the grant stands for a renewal: the error also counts `renewed_on`, the primaries
    /// that accepted the renewal, as having answered.
    pub(crate) fn too_late_on(self, renewed_on: NodeSet) -> NoQuorum {
        self.0.coordinator.counters.rlock_too_late.increment();
        self.0.coordinator.count_short_ttl(self.0.key.round.window.ttl);
        let (answered, reasons) = self.0.key.round.report();
        self.0.coordinator.explain_too_late((answered.union(renewed_on), reasons))
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Grant({:?})", self.0.key.resource)
    }
}
