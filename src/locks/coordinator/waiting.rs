//! Waiting for a lock (the WAIT option).
//!
//! Only the head of a queue sends requests to the primaries ([`HeadWaiter`]), so a thousand waiters cost as much as
//! one. The others sleep until they become the head or time out. A head also waits for the earlier waiters of other
//! proxies, which it knows from their `notices`.
//!
//! A waiter is a future in its client's task, not a separate task. Dropping it leaves the queue and notifies the next
//! waiter.

mod head;
mod newcomers;
mod notices;
pub(super) mod order;
mod outsiders;
pub(super) mod queues;
pub(super) mod writer_sign;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use self::head::{ExpiryEstimate, HeadOutcome, HeadWaiter};
use self::order::Outcome;
use self::queues::{JoinError, QueueAnswer, QueuePosition, Turn};
use super::acquire::{Attempt, Decided};
use super::{AcquireRequest, Acquired, ClientPresence, Coordinator};
use crate::counters::ErrorKind;
use crate::limits::ROUND_MAX_DURATION;
use crate::lock::Resource;

/// The state of a waiting request.
struct Waiter {
    request: AcquireRequest,
    /// The estimate of when the awaited locks expire. It is stored here so that it survives while another waiter is the
    /// head of the queue.
    estimate: ExpiryEstimate,
    /// Whether its owner may already hold the lock, for all that the rounds so far have shown.
    may_hold: bool,
}

impl From<Outcome> for Decided {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Refused | Outcome::Shared => Self::Held,
            Outcome::NoQuorum(reason) => Self::no_quorum(reason),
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
        let mut waiter =
            Waiter { may_hold: request.successor().is_some(), request, estimate: ExpiryEstimate::default() };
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

    /// If the waiter's `OWNER` already holds the lock, takes it over and returns that attempt. An owner never waits for
    /// its own lock.
    async fn take_over_if_held(
        self: &Arc<Self>,
        waiter: &mut Waiter,
        client: &ClientPresence,
        deadline: Instant,
    ) -> Option<Attempt> {
        waiter.request.successor()?;
        self.admit_until(client, &waiter.request.resources, deadline).await.ok()?;
        waiter.request.wait = self.patience_until(deadline);
        let decided = self.try_take_over(&waiter.request, client).await;
        waiter.may_hold = matches!(decided, Decided::Unsettled(..));
        if let Decided::Granted(attempt) = decided { Some(attempt) } else { None }
    }

    /// Returns for how long a waiter's votes count: for the rest of its wait, but long enough for slow primaries.
    fn patience_until(&self, deadline: Instant) -> Duration {
        let left = deadline.saturating_duration_since(Instant::now());
        if left < ROUND_MAX_DURATION { left.max(2 * self.round_trip()) } else { left }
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
            let mut position = match self.queues.join(&waiter.request, self.median_clock()) {
                Ok(position) => position,
                Err(JoinError::Full) => {
                    let own = Box::pin(self.take_over_if_held(waiter, client, deadline)).await;
                    return own.map_or(Waited::Rejected(JoinError::Full), Waited::Won);
                }
                Err(JoinError::Closed) => return Waited::Rejected(JoinError::Closed),
            };
            self.log_wait_begin(&waiter.request);
            let mut was_head_on_arrival = position.turn() == Turn::Head;
            let mut may_take_over = !was_head_on_arrival;
            if !was_head_on_arrival {
                position.announce();
            }
            let mut timer = pin!(sleep_until(deadline));
            let mut wait_cancelled = pin!(client.wait_cancelled());
            loop {
                if std::mem::take(&mut may_take_over)
                    && let Some(won) = Box::pin(self.take_over_if_held(waiter, client, timer.deadline())).await
                {
                    position.served();
                    return Waited::Won(won);
                }
                match position.turn() {
                    Turn::Moved => may_take_over = position.relocate() && !client.has_left(),
                    Turn::Head => {
                        let on_arrival = std::mem::take(&mut was_head_on_arrival);
                        let first = HeadWaiter::new(self, position, waiter, client, timer.deadline(), on_arrival);
                        match Box::pin(first.run()).await {
                            HeadOutcome::Finished(ended) => return ended,
                            HeadOutcome::Overtaken(back) => position = back,
                        }
                    }
                    Turn::Closed => return Waited::Rejected(JoinError::Closed),
                    Turn::Queued => tokio::select! {
                        biased;
                        () = &mut wait_cancelled => return Waited::Abandoned,
                        () = position.notified() => {}
                        () = &mut timer => return Waited::Expired(Box::pin(self.outcome_when_leaving(position)).await),
                    },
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
            // The head's attempt may be held up by admission control, or wait for late votes, for longer than this
            // caller can wait.
            QueueAnswer::Later(outcome) => match timeout(2 * self.rules.node_timeout, outcome).await {
                Ok(outcome) => outcome.ok(),
                // The primaries answer and have capacity, so only the earlier waiter is in the way.
                Err(_) if self.can_admit_immediately() && self.timeout_error().is_busy() => Some(Outcome::Refused),
                Err(_) => Some(Outcome::NoQuorum(self.timeout_error())),
            },
        }
    }
}

fn wait_cancelled(client: &ClientPresence) -> Acquired {
    if client.has_left() { Acquired::ClientLeft } else { Acquired::WaitCancelled }
}
