//! RLOCK and RMLOCK: all of the keys or none, with one token. RLOCK is the case of one key.
//!
//! Each key has a round of its own; they run side by side, and what they ask of one primary travels together. The first
//! that cannot be won decides for all, and every record is withdrawn by the drop of the attempt. So no lock is ever held
//! while another is waited for, and two commands on overlapping keys cannot block each other for good.

use std::fmt;
use std::future::poll_fn;
use std::iter::once;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::gate::count_unsettled;
use super::leases::BoundLock;
use super::retry::Settling;
use super::round::{AcquireRound, Work};
use super::{Backoff, ClientPresence, Coordinator, LockSlot, NoQuorum};
use crate::clock;
use crate::command::{Options, Resources};
use crate::lock::{
    AcquireVerdict, Fence, FenceNumber, Moment, NodeId, NodeSet, Owner, Permits, RaiseVote, Resource, TakeOverVote,
    Token, Ttl, Validity,
};
use crate::primary::{Ballot, NoVoteReason, Ticket, WallClock, operation};

/// What to take, for how long, for whom.
#[derive(Debug, Clone)]
pub struct AcquireRequest {
    /// At least one, none twice. `fence` and `permits` go with one alone.
    pub resources: Resources,
    pub ttl: Ttl,
    pub owner: Option<Owner>,
    /// Whether others may hold it at the same time, if they say so as well. Its owner's name is a label then, and takes nothing
    /// over.
    pub shared: bool,
    /// Whether a fencing token is wanted.
    pub fence: bool,
    /// How many may hold it at a time; `None`: one, as any other lock.
    pub permits: Option<Permits>,
    /// How long to wait in the queue; zero: not at all.
    pub wait: Duration,
}

impl AcquireRequest {
    /// What a command asks of the primaries. `SESSION` is none of that: see [`Grant::bind`].
    pub fn new(resources: Resources, ttl: Ttl, options: Options) -> Self {
        let Options { owner, wait, shared, fence, permits, session: _ } = options;
        Self { resources, ttl, owner, shared, fence, permits, wait }
    }

    /// Whose records it may take over.
    pub(super) fn successor(&self) -> Option<&Owner> {
        self.owner.as_ref().filter(|owner| owner.takes_over() && !self.shared)
    }

    /// The first of its keys.
    pub fn resource(&self) -> &Resource {
        self.resources.first().expect("a request names a key")
    }

    /// Whether it came as RMLOCK, which has counters of its own.
    pub(super) fn is_several(&self) -> bool {
        matches!(self.resources, Resources::Several(_))
    }

    /// A lock without any option.
    pub fn plain(resource: Resource, ttl: Ttl) -> Self {
        Self {
            resources: Resources::One(resource),
            ttl,
            owner: None,
            shared: false,
            fence: false,
            permits: None,
            wait: Duration::ZERO,
        }
    }
}

/// The end of [`Coordinator::acquire`].
#[derive(Debug)]
pub enum Acquired<G = Grant> {
    Granted(G),
    /// Another holds it, or nobody does and the votes split to the end.
    Refused,
    NoQuorum(NoQuorum),
    /// As many wait already as may.
    TooManyWaiters,
    /// The proxy is about to end: nobody waits any more.
    ShuttingDown,
    /// It waited, and its client's stream has ended: no lock is taken for it.
    ClientLeft,
    /// It waited, and its client's connection is about to be closed.
    WaitCancelled,
}

impl Coordinator {
    /// Takes the lock: by at most `attempts` attempts, or in the queue. A client that has left gets one attempt, and no
    /// take-over.
    pub async fn acquire(self: Arc<Self>, request: AcquireRequest, client: Arc<ClientPresence>) -> Acquired {
        // Both boxed: usually nobody waits.
        if !request.wait.is_zero() {
            return Box::pin(self.acquire_in_queue(request, client)).await;
        }
        if self.queues.has_queues()
            && let Some(decided) = Box::pin(self.answer_from_queue(&request, &client)).await
        {
            return self.counted(&request, decided);
        }
        if request.shared && self.queues.others_are_kept_out(&request.resources) {
            return self.counted(&request, Decided::Held);
        }
        let (mut backoff, mut settling) = (Backoff::new(self.rules.retry_delay), Settling::default());
        let mut number = 1;
        loop {
            if let Err(reason) = self.enter(&client, &request.resources).await {
                return self.counted(&request, Decided::Unsettled(AcquireVerdict::NoQuorum, reason));
            }
            let decided = match request.permits {
                None => self.decide(self.start_attempt(&request, number == 1, false), &client).await,
                Some(permits) => Box::pin(self.try_for_permit(&request, permits, number == 1, &client)).await,
            };
            let goes_on = match &decided {
                _ if client.has_left() => false,
                Decided::Unsettled(_, reason) => reason.is_passing() && Box::pin(settling.pause()).await,
                Decided::Split if number < self.rules.attempts => {
                    Box::pin(sleep(backoff.next(self.entropy.jitter()))).await;
                    (number, settling) = (number + 1, Settling::default());
                    self.counters.rlock_split_retries.add(u64::from(!client.has_left()));
                    !client.has_left()
                }
                Decided::Granted(_) | Decided::Held | Decided::Split => false,
            };
            if !goes_on {
                return self.counted(&request, decided);
            }
        }
    }

    /// Asks all primaries for all keys. `first`: nothing was waited for before it. `asks_ttl`: they are to say for how long what
    /// is in the way still lives.
    pub(super) fn start_attempt(self: &Arc<Self>, request: &AcquireRequest, first: bool, asks_ttl: bool) -> Attempt {
        clock::read_once(|| {
            let (ttl, number) = (request.ttl, request.fence.then(|| self.fence_clock()));
            let attempt = self.new_attempt(request, first, number, asks_ttl);
            let timeout = ttl.node_timeout(self.rules.node_timeout);
            for KeyAttempt { resource, round, .. } in attempt.keys() {
                for (id, node) in self.nodes(round.quorum) {
                    let (resource, token, ticket) = (resource.clone(), attempt.token.clone(), round.acquire_ticket(id));
                    // Nobody but the same owner could end the record between the two.
                    let raise =
                        number.map(|number| self.raise(number, request.successor().is_some(), round.raise_ticket(id)));
                    node.submit(operation::Acquire { resource, token, ttl, raise, asks_ttl, ticket }.into(), timeout);
                }
            }
            attempt
        })
    }

    /// An attempt that takes nothing but what its owner has.
    pub(super) async fn look(self: &Arc<Self>, request: &AcquireRequest, client: &ClientPresence) -> Decided {
        if let Some(permits) = request.permits {
            return self.look_for_own_permit(request, permits, client).await;
        }
        let attempt = self.new_attempt(request, false, request.fence.then(|| self.fence_clock()), false);
        for KeyAttempt { resource, round, .. } in attempt.keys() {
            for (id, _) in self.nodes(round.quorum) {
                self.submit(
                    id,
                    operation::Inspect { resource: resource.clone(), ticket: round.look_ticket(id) },
                    request.ttl,
                );
            }
        }
        self.decide(attempt, client).await
    }

    /// An attempt with a new token that has asked nobody yet. Its validity runs from now.
    pub(super) fn new_attempt(
        self: &Arc<Self>,
        request: &AcquireRequest,
        first: bool,
        number: Option<FenceNumber>,
        asks_ttl: bool,
    ) -> Attempt {
        let (owner, random) = (request.owner.as_ref(), self.entropy.token_bytes());
        let token = if request.shared { Token::sign_shared(owner, random) } else { Token::sign(owner, random) };
        self.attempt_with(token, request, first, number, asks_ttl)
    }

    pub(super) fn attempt_with(
        self: &Arc<Self>,
        token: Token,
        request: &AcquireRequest,
        first: bool,
        number: Option<FenceNumber>,
        asks_ttl: bool,
    ) -> Attempt {
        let (window, quorum) = (self.window(self.clock.now(), request.ttl), self.quorum());
        let of_key = |resource: &Resource| {
            let fence = number.map(|number| Fence::new(quorum, number));
            let round = AcquireRound::new(quorum, request.successor().cloned(), fence, window, self.clock, asks_ttl);
            KeyAttempt { resource: resource.clone(), round, lease: None }
        };
        let (key, more_keys) = (of_key(request.resource()), request.resources.iter().skip(1).map(of_key).collect());
        Attempt { coordinator: Arc::clone(self), token, key, more_keys, kept: false, first }
    }

    /// Brings the attempt to its end; unless it is granted, it is withdrawn.
    pub(super) async fn decide(&self, attempt: Attempt, client: &ClientPresence) -> Decided {
        let (key, verdict) = self.drive(&attempt, client).await;
        let decided = match verdict {
            AcquireVerdict::Granted => {
                self.log_attempt(attempt.keys(), &attempt.token, verdict);
                return Decided::Granted(attempt);
            }
            AcquireVerdict::Held => Decided::Held,
            AcquireVerdict::Split => Decided::Split,
            _ => Decided::Unsettled(verdict, Box::pin(self.why_not(&key.round, verdict)).await),
        };
        self.log_attempt([key], &attempt.token, verdict);
        decided
    }

    /// Waits for the attempt's verdict, and the key that has decided it. Takes own records over, or raises a larger number, when
    /// that is what it takes.
    pub(super) async fn drive<'a>(
        &self,
        attempt: &'a Attempt,
        client: &ClientPresence,
    ) -> (&'a KeyAttempt, AcquireVerdict) {
        let mut raised_anew = false;
        loop {
            let (key, work) = poll_fn(|context| attempt.poll_work(context.waker())).await;
            match work {
                Work::Done(verdict) => return (key, verdict),
                Work::TakeOver => {
                    let found: Vec<_> = attempt.keys().map(|key| key.round.own_records()).collect();
                    if client.has_left_by_now().await {
                        match key.round.abandon() {
                            // It was won meanwhile, which says nothing of the other keys.
                            AcquireVerdict::Granted if !attempt.more_keys.is_empty() => {
                                return (key, AcquireVerdict::Abandoned);
                            }
                            verdict => return (key, verdict),
                        }
                    }
                    for (key, found) in attempt.keys().zip(found) {
                        self.take_over_records(key, &attempt.token, found);
                    }
                }
                Work::Raise(number, nodes) => {
                    if !std::mem::replace(&mut raised_anew, true) {
                        self.counters.fences_second_round.increment();
                    }
                    self.raise_anew(key, &attempt.token, number, nodes);
                }
            }
        }
    }

    fn take_over_records(&self, key: &KeyAttempt, token: &Token, found: Vec<(NodeId, Bytes)>) {
        let (ttl, nodes) = (key.round.window.ttl, found.iter().map(|(id, _)| *id).collect());
        let number = key.round.number_for_take_over(nodes, || self.fence_clock());
        for (id, found) in found {
            let (resource, token, ticket) = (key.resource.clone(), token.clone(), key.round.take_over_ticket(id));
            let raise = number.map(|number| self.raise(number, true, key.round.raise_ticket(id)));
            self.submit(id, operation::TakeOver { resource, found: found[..].into(), token, ttl, raise, ticket }, ttl);
        }
    }

    /// Takes the former record over where the quorum did not need it. No release would delete it there: it would hold a refill up
    /// while the lock is held, and be copied afterwards. Before the client hears of its grant, so that its release goes behind.
    fn follow_up(&self, key: &KeyAttempt, token: &Token) {
        let ttl = key.round.window.ttl;
        for (id, found) in key.round.follow_up() {
            let (resource, token, ticket) = (key.resource.clone(), token.clone(), Ticket::new(Arc::new(FollowUp), id));
            self.submit(
                id,
                operation::TakeOver { resource, found: found[..].into(), token, ttl, raise: None, ticket },
                ttl,
            );
        }
    }

    /// The lower median of the primaries' clocks. Only a starting point: the order of numbers rests on the counters. A
    /// primary whose clock was never seen was never connected: when none was, there is no lock to be had either.
    fn fence_clock(&self) -> FenceNumber {
        let now = self.clock.now();
        let clocks = self.nodes.iter().filter_map(|node| node.wall_clock(now));
        WallClock::lower_median(clocks).and_then(FenceNumber::new).unwrap_or(FenceNumber::SMALLEST)
    }

    #[expect(clippy::unnecessary_box_returns, reason = "operations carry it boxed, since most have none")]
    fn raise(
        &self,
        number: FenceNumber,
        reads_record: bool,
        ticket: Ticket<RaiseVote>,
    ) -> Box<operation::CounterRaise> {
        Box::new(operation::CounterRaise { number, retention: self.rules.fence_retention, reads_record, ticket })
    }

    /// Raises a new number, where the lock was granted.
    fn raise_anew(&self, key: &KeyAttempt, token: &Token, number: FenceNumber, nodes: NodeSet) {
        for id in nodes.iter() {
            let raise = self.raise(number, true, key.round.raise_anew_ticket(id, number));
            self.submit(
                id,
                operation::Raise { resource: key.resource.clone(), token: token.clone(), raise },
                key.round.window.ttl,
            );
        }
    }

    /// Counts how a command has ended, and makes its answer of that.
    pub(super) fn counted(&self, request: &AcquireRequest, decided: Decided) -> Acquired {
        let (counters, several) = (&*self.counters, request.is_several());
        if let (Decided::Granted(attempt), Some(_)) = (&decided, request.successor()) {
            attempt.keys().for_each(|key| self.follow_up(key, &attempt.token));
        }
        match &decided {
            Decided::Granted(_) if several => counters.rmlock_granted.increment(),
            Decided::Granted(Attempt { key, .. }) => {
                let kinds = [
                    (true, &counters.rlock_granted),
                    (request.fence, &counters.fences_issued),
                    (request.successor().is_some() && key.round.took_over(), &counters.rlock_taken_over),
                    (request.shared, &counters.rlock_shared),
                    (request.permits.is_some(), &counters.rlock_permits),
                ];
                kinds.iter().filter(|(is_one, _)| *is_one).for_each(|(_, counter)| counter.increment());
            }
            Decided::Held | Decided::Split if several => counters.rmlock_refused.increment(),
            Decided::Held | Decided::Split => counters.rlock_refused.increment(),
            Decided::Unsettled(_, reason) if several => count_unsettled(counters, reason, &counters.rmlock_noquorum),
            Decided::Unsettled(AcquireVerdict::TooLate, _) => counters.rlock_too_late.increment(),
            Decided::Unsettled(AcquireVerdict::Abandoned, _) => counters.rlock_abandoned.increment(),
            Decided::Unsettled(_, reason) => count_unsettled(counters, reason, &counters.rlock_noquorum),
        }
        match decided {
            Decided::Granted(attempt) => Acquired::Granted(Grant(attempt)),
            Decided::Held | Decided::Split => Acquired::Refused,
            Decided::Unsettled(_, reason) => Acquired::NoQuorum(reason),
        }
    }
}

/// The end of an attempt. What was not granted has been withdrawn.
pub(super) enum Decided {
    Granted(Attempt),
    Held,
    Split,
    /// With one of the other verdicts, and the error for the client.
    Unsettled(AcquireVerdict, NoQuorum),
}

/// One attempt's token on the primaries. Unless it becomes somebody's lock, it is withdrawn when this is dropped:
/// on every way out, a cancelled one included.
pub(super) struct Attempt {
    coordinator: Arc<Coordinator>,
    pub(super) token: Token,
    /// Apart from the others, so that one key takes no memory of its own.
    pub(super) key: KeyAttempt,
    more_keys: Box<[KeyAttempt]>,
    pub(super) kept: bool,
    /// Nothing was waited for before it: no other attempt, and no place in the queue.
    first: bool,
}

/// The part of an attempt that is about one key.
pub(super) struct KeyAttempt {
    pub(super) resource: Resource,
    pub(super) round: Arc<AcquireRound>,
    /// What binds it to its connection.
    lease: Option<Arc<BoundLock>>,
}

impl Attempt {
    pub(super) fn keys(&self) -> impl Iterator<Item = &KeyAttempt> {
        once(&self.key).chain(&self.more_keys)
    }

    /// What there is to do, and for which key. Nothing is taken over before every key has a quorum in sight: a take-over that
    /// comes to nothing must not have cost the owner its former grants.
    fn poll_work(&self, waker: &Waker) -> Poll<(&KeyAttempt, Work)> {
        let (mut next, mut is_open) = ((&self.key, Work::Done(AcquireVerdict::Granted)), false);
        for key in self.keys() {
            match key.round.work(waker) {
                None => is_open = true,
                Some(Work::Done(AcquireVerdict::Granted)) => {}
                Some(Work::TakeOver) => next = (key, Work::TakeOver),
                Some(work) => return Poll::Ready((key, work)),
            }
        }
        if is_open { Poll::Pending } else { Poll::Ready(next) }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        for KeyAttempt { resource, round, lease } in self.keys() {
            if let Some(lease) = lease {
                self.coordinator.end_lease(lease);
            }
            self.coordinator.withdraw(round.close(), resource, &self.token, round.was_won());
        }
    }
}

/// A lock, or several as one, that was won and not yet handed over. Dropped without [`hand_over`](Self::hand_over), it is withdrawn.
pub struct Grant(pub(super) Attempt);

impl Grant {
    pub fn token(&self) -> &Token {
        &self.0.token
    }

    /// The fencing token, when one was asked for.
    pub fn fence(&self) -> Option<u64> {
        self.0.key.round.fence().map(FenceNumber::value)
    }

    /// What the holder may count on at `now`; `None` when nothing is left.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        self.0.key.round.window.validity(now)
    }

    /// When the attempt that won it began.
    pub fn started(&self) -> Moment {
        self.0.key.round.window.started
    }

    /// Whether the first attempt won it: nothing but the primaries' answers was waited for.
    pub fn is_first_attempt(&self) -> bool {
        self.0.first
    }

    /// The first of its keys.
    pub fn resource(&self) -> &Resource {
        &self.0.key.resource
    }

    /// All of its keys.
    pub fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.0.keys().map(|key| &key.resource)
    }

    /// The keys that its owner held already.
    pub fn taken_over(&self) -> impl Iterator<Item = &Resource> {
        self.0.keys().filter(|key| key.round.took_over()).map(|key| &key.resource)
    }

    /// Whether its owner held the lock already.
    pub fn took_over(&self) -> bool {
        self.taken_over().next().is_some()
    }

    /// Binds it to the connection that has the slots, one for each key: from its handing over on it is renewed. `notify`: its
    /// loss is reported.
    pub fn bind(&mut self, slots: impl IntoIterator<Item = LockSlot>, notify: bool) {
        let Attempt { coordinator, token, key, more_keys, .. } = &mut self.0;
        for (key, slot) in once(key).chain(more_keys).zip(slots) {
            key.lease = Some(coordinator.bind(slot, notify, &key.resource, token, &key.round));
        }
    }

    /// The client has it: from here on it lives until it is released or expires, or is renewed, if it is bound.
    pub fn hand_over(mut self) {
        self.0.kept = true;
        for lease in self.0.keys().filter_map(|key| key.lease.as_ref()) {
            self.0.coordinator.hand_over_bound(lease);
        }
    }

    /// Nothing was left of it when its reply was to be written: withdraws it and returns the reason for the client.
    pub fn too_late(self) -> NoQuorum {
        self.0.coordinator.counters.rlock_too_late.increment();
        self.0.coordinator.explain(self.0.key.round.report(), true)
    }
}

/// Receives the answers to take-overs behind a grant, which belong to no round.
struct FollowUp;

impl Ballot<TakeOverVote> for FollowUp {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    /// A release may have gone behind it by then.
    fn may_repeat(&self, _node: NodeId) -> bool {
        false
    }

    fn cast(&self, _node: NodeId, _vote: TakeOverVote, _reason: Option<NoVoteReason>) {}
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Grant({:?})", self.0.key.resource)
    }
}
