//! Waiting for a lock (the WAIT option).
//!
//! Only the head of a queue sends requests to the primaries ([`HeadWaiter`]), so a thousand waiters cost as much as
//! one. The others sleep until they become the head or time out.
//!
//! A waiter is a future in its client's task, not a separate task. Dropping it leaves the queue and notifies the next
//! waiter.

pub(super) mod notices;
pub(super) mod order;
pub(super) mod queues;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::acquire::round::AcquireRound;
use super::acquire::{Attempt, Decided};
use super::retry::MembershipBackoff;
use super::waiting::notices::BlockedWriterNotice;
use super::waiting::order::{HeldBy, LastAttempt, Outcome, SeenHolder};
use super::waiting::queues::{JoinError, QueueAnswer, QueuePosition, Turn};
use super::{AcquireRequest, Acquired, ClientPresence, Coordinator, NoQuorum};
use crate::backoff::Backoff;
use crate::coordinator::acquire::AttemptOptions;
use crate::counters::ErrorKind;
use crate::limits::{QUEUE_ANNOUNCE_INTERVAL, QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX};
use crate::lock::{AcquireVerdict, Forecast, Moment, Resource};

/// The state of a waiting request.
struct Waiter {
    request: AcquireRequest,
    /// The estimate of when the awaited locks expire. It is stored here so that it survives while another waiter is the
    /// head of the queue.
    estimate: ExpiryEstimate,
}

impl From<Outcome> for Decided {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Refused | Outcome::Shared => Self::Held,
            Outcome::NoQuorum(reason) => Self::Unsettled(AcquireVerdict::NoQuorum, reason),
        }
    }
}

/// The result of a wait.
pub(crate) enum Waited {
    Won(Attempt),
    /// The wait timed out. The field is the outcome of the last attempt on the lock, which determines the reply.
    Expired(Outcome),
    /// The client disconnected, or its connection is about to be closed. It is unknown whether it would have acquired
    /// the lock in time.
    Abandoned,
    Rejected(JoinError),
}

impl Coordinator {
    /// RLOCK … WAIT: waits in the queue for the lock. The future is kept small, since thousands of them may be pending.
    pub fn acquire_in_queue(
        self: Arc<Self>,
        request: AcquireRequest,
        client: Arc<ClientPresence>,
    ) -> impl Future<Output = Acquired> + Send + use<> {
        // Built outside the future, which would otherwise store the arguments as well.
        let mut waiter = Waiter { request, estimate: ExpiryEstimate::default() };
        async move {
            if client.is_wait_cancelled() {
                // Make one attempt, but report a refusal as a cancelled wait: the client asked to wait.
                waiter.request.wait = Duration::ZERO;
                return match Box::pin(self.acquire(waiter.request, Arc::clone(&client))).await {
                    Acquired::Refused => wait_cancelled(&client),
                    tried => tried,
                };
            }
            let began = self.clock.now();
            let ended = self.wait_in_queue(&mut waiter, &client).await;
            self.log_wait_end(&waiter.request, began, &ended);
            if let Some(stats) = self.stats().filter(|_| !matches!(ended, Waited::Rejected(_))) {
                stats.on_wait(&waiter.request.resources, self.clock.now().since(began));
            }
            match ended {
                Waited::Won(mut attempt) => {
                    self.counters.wait_granted.increment();
                    attempt.waited_ms = self.clock.now().since(began).as_millis().try_into().unwrap_or(u32::MAX);
                    self.counted(&waiter.request, Decided::Granted(attempt), &client)
                }
                Waited::Expired(outcome) => {
                    self.counters.wait_expired.increment();
                    self.counted(&waiter.request, outcome.into(), &client)
                }
                Waited::Abandoned => {
                    self.counters.wait_abandoned.increment();
                    wait_cancelled(&client)
                }
                Waited::Rejected(JoinError::Full) => {
                    self.counters.count_error(ErrorKind::Limit);
                    Acquired::TooManyWaiters
                }
                Waited::Rejected(JoinError::Closed) => Acquired::ShuttingDown,
            }
        }
    }

    /// Answers a request without WAIT with the outcome of the last attempt made by the lock's waiters, instead of
    /// making a new attempt. A request whose `OWNER` already holds the lock still gets it, with a new token.
    ///
    /// Returns `None` if the caller must make its own attempt: the queue is gone and left no outcome, or the request
    /// can share the lock with its current holders.
    pub(super) async fn answer_from_queue(
        self: &Arc<Self>,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> Option<Decided> {
        let resources = &request.resources;
        if !self.queues.has_waiters(resources) {
            return None;
        }
        let mut tried = None;
        if request.successor().is_some() {
            if let Err(reason) = self.enter(client, resources).await {
                return Some(Decided::Unsettled(AcquireVerdict::NoQuorum, reason));
            }
            match self.try_take_over(request, client).await {
                decided @ (Decided::Held | Decided::Split) if !client.has_left() => tried = Some(decided),
                decided => return Some(decided),
            }
        }
        let may_share = |outcome: &Outcome| {
            request.kind.is_shared() && *outcome == Outcome::Shared && !self.queues.has_exclusive(resources)
        };
        let Some(outcome) = self.outcome_of_queues(resources).await.filter(|outcome| !may_share(outcome)) else {
            // A client that has disconnected gets only one attempt.
            return tried.filter(|_| client.has_left());
        };
        self.log_queue_answer(resources, &outcome);
        Some(outcome.into())
    }

    /// If the waiter's `OWNER` already holds the lock, takes it over and returns that attempt. An owner never waits for
    /// its own lock.
    async fn take_over_if_held(self: &Arc<Self>, request: &AcquireRequest, client: &ClientPresence) -> Option<Attempt> {
        request.successor()?;
        self.admit_until(client, &request.resources, Instant::now() + request.wait).await.ok()?;
        if let Decided::Granted(attempt) = self.try_take_over(request, client).await { Some(attempt) } else { None }
    }

    /// Makes one attempt for the head of a queue. Dropping the future cancels the attempt and deletes its records.
    async fn attempt_for(
        self: &Arc<Self>,
        Waiter { request, estimate }: &mut Waiter,
        client: &ClientPresence,
        options: AttemptOptions,
    ) -> Decided {
        if let Some(permits) = request.kind.permits() {
            return Box::pin(self.acquire_permit(request, permits, options.is_first, client)).await;
        }
        let attempt = self.start_attempt(request, options);
        let rounds = attempt.keys().map(|key| Arc::clone(&key.round));
        *estimate = std::mem::take(estimate).renew(rounds, attempt.key.round.window.started);
        self.decide(attempt, client).await
    }

    /// Records in the waiter's queues who holds its locks according to its last attempt, which began at `tried_at`. The
    /// status page shows these holders, and so needs no requests of its own.
    fn note_holders(&self, Waiter { request, estimate }: &Waiter, tried: &Decided, tried_at: Moment) {
        let seen = |by| Some(SeenHolder { by, since: self.clock.now(), is_exact: false });
        match tried {
            Decided::Held if request.kind.permits().is_some() => {
                self.queues.set_holder(request.resource(), seen(HeldBy::Permits));
            }
            _ if request.kind.permits().is_some() => {}
            Decided::Granted(_) if request.kind.is_shared() => {
                request.resources.iter().for_each(|resource| self.queues.set_holder(resource, seen(HeldBy::Readers)));
            }
            Decided::Granted(attempt) => {
                let by = HeldBy::Record(Bytes::copy_from_slice(attempt.token.as_bytes()));
                for resource in request.resources.iter() {
                    let holder = SeenHolder { by: by.clone(), since: tried_at, is_exact: true };
                    self.queues.set_holder(resource, Some(holder));
                }
            }
            Decided::Held | Decided::Split | Decided::Unsettled(..) => {
                for (resource, (round, _)) in request.resources.iter().zip(&estimate.locks) {
                    match round.holder() {
                        // Copied, so that the queue does not keep a link's read buffer alive.
                        Some(record) => self.queues.set_holder(resource, seen(HeldBy::Record(record.to_vec().into()))),
                        None if round.was_won() => self.queues.set_holder(resource, None),
                        None if round.saw_readers() => self.queues.set_holder(resource, seen(HeldBy::Readers)),
                        None => {}
                    }
                }
            }
        }
    }

    /// Joins the queues of the waiter's locks, and makes attempts whenever it is the head of all of them.
    ///
    /// The future is kept small, since thousands of them may be pending. Steps that only the head takes, or that run
    /// only once, are boxed.
    #[expect(clippy::manual_async_fn, reason = "an async function would keep its arguments twice")]
    fn wait_in_queue<'a>(
        self: &'a Arc<Self>,
        waiter: &'a mut Waiter,
        client: &'a ClientPresence,
    ) -> impl Future<Output = Waited> + Send + 'a {
        async move {
            let deadline = Instant::now() + waiter.request.wait;
            let owner = waiter.request.owner.as_ref().filter(|owner| owner.takes_over());
            let mut position = match self.queues.join(waiter.request.resources.clone(), owner, waiter.request.kind) {
                Ok(position) => position,
                Err(JoinError::Full) => {
                    let own = Box::pin(self.take_over_if_held(&waiter.request, client)).await;
                    return own.map_or(Waited::Rejected(JoinError::Full), Waited::Won);
                }
                Err(JoinError::Closed) => return Waited::Rejected(JoinError::Closed),
            };
            self.log_wait_begin(&waiter.request);
            let mut was_head_on_arrival = position.turn() == Turn::Head;
            if !was_head_on_arrival && let Some(won) = Box::pin(self.take_over_if_held(&waiter.request, client)).await {
                position.served();
                return Waited::Won(won);
            }
            let mut timer = pin!(sleep_until(deadline));
            let mut wait_cancelled = pin!(client.wait_cancelled());
            loop {
                match position.turn() {
                    Turn::Head => {
                        let was_head_on_arrival = std::mem::take(&mut was_head_on_arrival);
                        let first = HeadWaiter {
                            was_head_on_arrival,
                            ..HeadWaiter::new(self, position, waiter, client, timer.deadline())
                        };
                        match Box::pin(first.run()).await {
                            HeadOutcome::Finished(ended) => return ended,
                            HeadOutcome::Overtaken(back) => position = back,
                        }
                    }
                    Turn::Closed => return Waited::Rejected(JoinError::Closed),
                    Turn::Queued => {}
                }
                tokio::select! {
                    biased;
                    () = &mut wait_cancelled => return Waited::Abandoned,
                    () = position.notified() => {}
                    () = &mut timer => return Waited::Expired(Box::pin(self.outcome_when_leaving(position)).await),
                }
            }
        }
    }

    /// Leaves the queues, and returns the outcome for a waiter that timed out before it became the head.
    async fn outcome_when_leaving(&self, position: QueuePosition<'_>) -> Outcome {
        let resources = position.resources();
        drop(position);
        self.outcome_of_queues(&resources).await.unwrap_or(Outcome::Refused)
    }

    /// Returns the last outcome of the queues for these locks, or `None` if there are no queues or they disappear
    /// before an attempt has finished.
    pub(super) async fn outcome_of_queues(&self, resources: &[Resource]) -> Option<Outcome> {
        match self.queues.ask(resources) {
            QueueAnswer::NoQueue => None,
            QueueAnswer::Known(outcome) => Some(outcome),
            // The head's attempt may be held up by admission control for longer than this caller can wait.
            QueueAnswer::Later(outcome) => match timeout(2 * self.rules.node_timeout, outcome).await {
                Ok(outcome) => outcome.ok(),
                Err(_) => Some(Outcome::NoQuorum(NoQuorum::busy())),
            },
        }
    }
}

fn wait_cancelled(client: &ClientPresence) -> Acquired {
    if client.has_left() { Acquired::ClientLeft } else { Acquired::WaitCancelled }
}

/// Margin for rounding: a record with a remaining ttl of 1 ms may live for that whole millisecond.
const EXPIRY_ROUNDING: Duration = Duration::from_millis(1);

/// Upper bound of the first random delay for a multi-key waiter that was woken and then refused, probably because it
/// collided with another woken waiter. It doubles with every attempt.
const COLLISION_BACKOFF: Duration = Duration::from_millis(1);

/// Why the waiter at the head of a queue stops sleeping between attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeReason {
    /// The waiter was woken because a release of one of its locks was reported.
    Woken,
    /// The waiter's timer has fired: the lock may have expired, or it is time to poll the primaries again.
    Due,
    TimedOut,
    WaitCancelled,
    Closed,
    /// An earlier waiter has retried and regained its saved queue position, ahead of this waiter.
    Overtaken,
}

/// The result of a waiter's wait for the primaries to have capacity for its next attempt.
enum AdmissionResult {
    Admitted,
    /// The primaries had no capacity before the deadline.
    Refused(NoQuorum),
    Cancelled,
    /// The waiter is no longer the head of its queue, or the queues were closed.
    Lost(Turn),
}

/// The reason why a waiter stops being the head of a queue.
enum HeadOutcome<'a> {
    /// The request has finished waiting, with this result.
    Finished(Waited),
    /// Another waiter has become the head of the queue, and this one goes on waiting at the given position.
    Overtaken(QueuePosition<'a>),
}

/// A waiter that is the head of each of its queues. It makes attempts until it acquires the lock or times out.
///
/// After a refusal it sleeps until the lock may be free: a release through this proxy or reported by another one, or
/// the expiry of the holder's records. It also polls, because other proxies' notices can be lost and Redlock libraries
/// send none. The next head continues from the queue's last result instead of querying the primaries again. If an
/// earlier waiter retries and regains its position, the head waits behind it.
struct HeadWaiter<'a, 'c> {
    coordinator: &'a Arc<Coordinator>,
    position: QueuePosition<'a>,
    waiter: &'c mut Waiter,
    client: &'c ClientPresence,
    deadline: Instant,
    /// Whether the waiter was the head of its queues as soon as it joined. If so, it makes one attempt even if the
    /// client has disconnected.
    was_head_on_arrival: bool,
    has_tried: bool,
    backoffs: Backoffs,
    /// The backoff for retrying attempts that failed because the set of primaries is changing.
    membership_backoff: MembershipBackoff,
    /// The backoff for a waiter that was woken and then refused, which suggests that waiters with overlapping keys were
    /// woken at the same time. `None` until that happens.
    collision_backoff: Option<Backoff>,
    /// A guard that tells other proxies that shared holders are blocking this exclusive waiter, so that they grant no
    /// new shared locks. `None` until the waiter has been blocked in that way.
    blocked_notice: Option<BlockedWriterNotice<'a>>,
}

impl<'a, 'c> HeadWaiter<'a, 'c> {
    fn new(
        coordinator: &'a Arc<Coordinator>,
        position: QueuePosition<'a>,
        waiter: &'c mut Waiter,
        client: &'c ClientPresence,
        deadline: Instant,
    ) -> Self {
        let backoffs = Backoffs::new(coordinator.rules.retry_delay);
        Self {
            coordinator,
            position,
            waiter,
            client,
            deadline,
            was_head_on_arrival: false,
            has_tried: false,
            backoffs,
            membership_backoff: MembershipBackoff::default(),
            collision_backoff: None,
            blocked_notice: None,
        }
    }

    async fn run(mut self) -> HeadOutcome<'a> {
        let mut reason = WakeReason::Woken;
        // The queue's last attempt, and the latest time for the next one.
        let last = self.position.queue_state().last;
        // Consecutive readers acquire the lock together, without waiting for a release.
        let last = last.filter(|last| last.outcome != Outcome::Shared || !self.waiter.request.kind.is_shared());
        let mut known = last.map(|last| {
            let retry_at =
                last.tried_at.after(self.backoffs.retry.next_with_equal_jitter(self.coordinator.entropy.jitter()));
            (last, retry_at)
        });
        loop {
            let has_slept = known.is_some();
            if let Some((last, retry_at)) = &known {
                let pause = if reason == WakeReason::Due { Duration::ZERO } else { QUEUE_ANNOUNCE_INTERVAL };
                self.coordinator.announce(&self.position, pause);
                reason = self.sleep_until_woken(last, *retry_at).await;
                match reason {
                    WakeReason::Woken => self.backoffs = Backoffs::new(self.coordinator.rules.retry_delay),
                    WakeReason::Due => {}
                    WakeReason::TimedOut => return HeadOutcome::Finished(Waited::Expired(last.outcome.clone())),
                    WakeReason::WaitCancelled => return HeadOutcome::Finished(Waited::Abandoned),
                    WakeReason::Closed => return HeadOutcome::Finished(Waited::Rejected(JoinError::Closed)),
                    WakeReason::Overtaken => return HeadOutcome::Overtaken(self.position),
                }
            }
            self.yield_delay().await;
            if reason == WakeReason::Woken {
                self.back_off_after_collision().await;
            }
            // A request that the client sent before disconnecting is still attempted once and answered.
            if !self.is_initial_attempt() && self.client.is_wait_cancelled() {
                return HeadOutcome::Finished(Waited::Abandoned);
            }
            match self.enter().await {
                AdmissionResult::Admitted => {}
                AdmissionResult::Refused(reason) => {
                    let outcome = known.map_or(Outcome::NoQuorum(reason), |(last, _)| last.outcome);
                    return HeadOutcome::Finished(Waited::Expired(outcome));
                }
                AdmissionResult::Cancelled => return HeadOutcome::Finished(Waited::Abandoned),
                AdmissionResult::Lost(Turn::Closed) => {
                    return HeadOutcome::Finished(Waited::Rejected(JoinError::Closed));
                }
                AdmissionResult::Lost(_) => return HeadOutcome::Overtaken(self.position),
            }
            if !self.position.begin() {
                return HeadOutcome::Overtaken(self.position);
            }
            let tried_at = self.coordinator.clock.now();
            let Some((tried, took)) = self.attempt(tried_at).await else {
                return HeadOutcome::Finished(Waited::Abandoned);
            };
            if let Decided::Granted(attempt) = tried {
                self.won(tried_at, took);
                return HeadOutcome::Finished(Waited::Won(attempt));
            }
            let (outcome, wait) = self.on_failure(tried, has_slept.then_some(reason));
            if !self.waiter.request.kind.is_shared() && self.waiter.estimate.saw_readers() {
                self.blocked_notice =
                    Some(BlockedWriterNotice::refresh(self.blocked_notice.take(), self.coordinator, &self.position));
            }
            let last = LastAttempt { outcome, tried_at, free_at: self.waiter.estimate.free_at() };
            self.position.end(&last, took);
            if self.client.is_wait_cancelled() {
                return HeadOutcome::Finished(Waited::Abandoned);
            }
            known = Some((last, self.coordinator.clock.now().after(wait)));
        }
    }

    /// Leaves the queues after acquiring the lock, and records when the new lock expires, so that the next waiter knows
    /// when to try.
    fn won(self, tried_at: Moment, took: Duration) {
        let request = &self.waiter.request;
        let outcome = if request.kind.is_shared() { Outcome::Shared } else { Outcome::Refused };
        // Another permit may be free, so the next waiter tries immediately.
        let held_ms = if request.kind.permits().is_some() { 0 } else { request.ttl.as_millis() };
        let free_at = Some(self.coordinator.clock.now().after(Duration::from_millis(held_ms)));
        self.position.won(&LastAttempt { outcome, tried_at, free_at }, took);
    }

    /// Returns the outcome to store in the queue for a failed attempt, and the maximum delay before the next one.
    /// `woken_by` is why the waiter made the attempt, or `None` if it had not slept before.
    fn on_failure(&mut self, tried: Decided, woken_by: Option<WakeReason>) -> (Outcome, Duration) {
        let jitter = || self.coordinator.entropy.jitter();
        if let Decided::Unsettled(_, reason) = tried {
            let Some(wait) = reason.is_transient().then(|| self.membership_backoff.next()).flatten() else {
                return (Outcome::NoQuorum(reason), self.backoffs.retry.next_with_equal_jitter(jitter()));
            };
            // A transient failure reveals nothing about the lock, so keep the previous outcome.
            return (self.position.queue_state().last.map_or(Outcome::NoQuorum(reason), |last| last.outcome), wait);
        }
        self.membership_backoff = MembershipBackoff::default();
        if matches!(tried, Decided::Split) {
            self.coordinator.counters.rlock_split_retries.increment();
            return (Outcome::Refused, self.backoffs.split.next_with_full_jitter(jitter()));
        }
        if woken_by == Some(WakeReason::Woken) {
            self.collision_backoff.get_or_insert(Backoff::new(COLLISION_BACKOFF));
        }
        (Outcome::Refused, self.backoffs.retry.next_with_equal_jitter(jitter()))
    }

    /// Sleeps until there is a reason to try again, or to stop.
    async fn sleep_until_woken(&self, last: &LastAttempt, retry_at: Moment) -> WakeReason {
        let mut timer = pin!(sleep_until(self.deadline));
        let mut wait_cancelled = pin!(self.client.wait_cancelled());
        let mut all_replied = pin!(self.waiter.estimate.all_replied());
        let mut have_all_replied = !self.has_tried;
        loop {
            if Instant::now() >= self.deadline {
                return WakeReason::TimedOut;
            }
            match self.position.turn() {
                Turn::Head => {}
                Turn::Queued => return WakeReason::Overtaken,
                Turn::Closed => return WakeReason::Closed,
            }
            if self.position.queue_state().woken {
                return WakeReason::Woken;
            }
            // Before its own first attempt, use the previous head's estimate.
            let free_at = if self.has_tried { self.waiter.estimate.free_at() } else { last.free_at };
            let due = free_at.map_or(retry_at, |free_at| retry_at.min(free_at.after(EXPIRY_ROUNDING)));
            let now = self.coordinator.clock.now();
            if now >= due {
                return WakeReason::Due;
            }
            timer.as_mut().reset(self.deadline.min(Instant::now() + due.since(now)));
            tokio::select! {
                biased;
                () = &mut wait_cancelled => return WakeReason::WaitCancelled,
                () = self.position.notified() => {}
                // Late replies may show an earlier expiry.
                () = &mut all_replied, if !have_all_replied => have_all_replied = true,
                () = &mut timer => {}
            }
        }
    }

    /// Pauses briefly if local waiters have won the lock several times in a row, so that another proxy's waiters can
    /// acquire it.
    async fn yield_delay(&self) {
        let Coordinator { clock, entropy, .. } = &**self.coordinator;
        if let Some(pause) = self.position.yield_delay(clock.now(), || entropy.jitter()) {
            self.pause(pause).await;
        }
    }

    /// Randomized backoff against livelock between multi-key waiters. While one is attempting, it blocks others with
    /// overlapping keys, and deleting the records of its failed attempt wakes them. Without a pause they would retry in
    /// lockstep, and none would ever get all of its keys.
    async fn back_off_after_collision(&mut self) {
        if let Some(collision_backoff) = self.collision_backoff.as_mut().filter(|_| self.waiter.request.is_multi_key())
        {
            let pause = collision_backoff.next_with_full_jitter(self.coordinator.entropy.jitter());
            self.pause(pause).await;
        }
    }

    async fn pause(&self, pause: Duration) {
        if Instant::now() + pause < self.deadline {
            tokio::select! {
                biased;
                () = self.client.wait_cancelled() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Returns whether the next attempt is the first of a waiter that never had to queue. Cancelling the wait does not
    /// cancel that attempt, since a request without WAIT would have made it too.
    fn is_initial_attempt(&self) -> bool {
        self.was_head_on_arrival && !self.has_tried
    }

    /// Waits until the primaries have capacity for an attempt, or until the client's deadline.
    async fn enter(&self) -> AdmissionResult {
        let resources = self.waiter.request.resources.clone();
        let mut entering = pin!(self.coordinator.admit_until(self.client, &resources, self.deadline));
        let mut wait_cancelled = pin!(self.client.wait_cancelled());
        loop {
            tokio::select! {
                biased;
                entered = &mut entering => return entered.map_or_else(AdmissionResult::Refused, |()| AdmissionResult::Admitted),
                () = &mut wait_cancelled => break,
                () = self.position.notified() => match self.position.turn() {
                    Turn::Head => {}
                    turn => return AdmissionResult::Lost(turn),
                },
            }
        }
        if !self.is_initial_attempt() {
            return AdmissionResult::Cancelled;
        }
        // The wait was cancelled, so admit the one remaining attempt like a command without WAIT.
        self.coordinator
            .enter(self.client, &resources)
            .await
            .map_or_else(AdmissionResult::Refused, |()| AdmissionResult::Admitted)
    }

    /// Makes an attempt at `tried_at`, and returns its result and duration. Returns `None` if the wait is cancelled in
    /// the meantime, unless this is the initial attempt.
    async fn attempt(&mut self, tried_at: Moment) -> Option<(Decided, Duration)> {
        let is_initial_attempt = self.is_initial_attempt();
        self.has_tried = true;
        if self.waiter.request.kind.is_shared() && self.position.has_blocked_remote_writer() {
            return Some((Decided::Held, Duration::ZERO));
        }
        let began = Instant::now();
        let options = AttemptOptions { is_first: is_initial_attempt, wants_ttl: true };
        let tried = if is_initial_attempt {
            self.coordinator.attempt_for(self.waiter, self.client, options).await
        } else {
            tokio::select! {
                biased;
                tried = self.coordinator.attempt_for(self.waiter, self.client, options) => tried,
                () = self.client.wait_cancelled() => return None,
            }
        };
        self.coordinator.note_holders(self.waiter, &tried, tried_at);
        Some((tried, began.elapsed()))
    }
}

/// A waiter's two backoffs between attempts: one for when the lock is held, and one for when competing clients split
/// the votes.
struct Backoffs {
    retry: Backoff,
    split: Backoff,
}

impl Backoffs {
    const fn new(retry_delay: Duration) -> Self {
        Self { retry: Backoff::between(QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX), split: Backoff::new(retry_delay) }
    }
}

/// Estimates when the locks that the head of a queue waits for will expire, unless they are released first.
///
/// The estimate comes from the last attempt, including replies that arrive after its verdict. Earlier attempts fill in
/// the primaries that have not replied to it.
#[derive(Default)]
struct ExpiryEstimate {
    /// For each awaited lock: the votes on the waiter's last attempt, and the holder's expiry times that the primaries
    /// reported in earlier attempts.
    locks: Box<[(Arc<AcquireRound>, Forecast)]>,
}

impl ExpiryEstimate {
    /// Returns the expiry estimate for a new attempt that began at `now`. `rounds` collects that attempt's votes, one
    /// per lock. Expiry times from earlier attempts are kept if they are still in the future.
    fn renew(self, rounds: impl Iterator<Item = Arc<AcquireRound>>, now: Moment) -> Self {
        let mut previous = self.locks.into_iter().map(|(round, older)| round.forecast().or(&older).later_than(now));
        Self { locks: rounds.map(|round| (round, previous.next().unwrap_or(Forecast::UNKNOWN))).collect() }
    }

    /// Returns the time by which all awaited locks will have expired on a quorum, or `None` if that is unknown for any
    /// of them.
    fn free_at(&self) -> Option<Moment> {
        let free_at =
            |(round, previous): &(Arc<AcquireRound>, Forecast)| round.forecast().or(previous).quorum_at(round.quorum);
        let all: Option<Vec<Moment>> = self.locks.iter().map(free_at).collect();
        all?.into_iter().max()
    }

    /// Returns whether the last attempt found a shared lock.
    fn saw_readers(&self) -> bool {
        self.locks.iter().any(|(round, _)| round.saw_readers())
    }

    /// Waits until every primary has answered the last attempt or timed out.
    async fn all_replied(&self) {
        join_all(self.locks.iter().map(|(round, _)| round.complete())).await;
    }
}
