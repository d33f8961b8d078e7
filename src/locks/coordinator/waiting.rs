//! Waiting for a lock (the WAIT option).
//!
//! The core's [queues](crate::lock::queue) decide who may attempt, and when. This module drives them: `waiter` for a request
//! with WAIT, `newcomers` for one without, and `chores` for their timers and notices.
//!
//! A waiter is a future in its client's task, not a separate task. Dropping it leaves the queue and notifies the next
//! waiter.
//!
//! One mutex guards all queues. Joining and waking take microseconds, and while no proxy has waiters a lock command
//! costs one atomic load. One task runs all timers and notices, so an idle waiter costs no wake-ups.

mod chores;
mod findings;
mod newcomers;
mod notices;
pub(super) mod queues;
mod suspension;
mod waiter;
pub(super) mod writer_sign;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use self::waiter::Waiter;
use super::acquire::{Attempt, Decided};
use super::{AcquireRequest, Acquired, ClientPresence, Coordinator, NoQuorum};
use crate::counters::ErrorKind;
use crate::limits::ROUND_MAX_DURATION;
use crate::lock::queue::JoinError;

/// The result of a wait.
pub(crate) enum Waited {
    Won(Attempt),
    /// The wait timed out, or cannot succeed. The reply is the error of the last attempt on the lock, or else null.
    Expired(Option<NoQuorum>),
    /// The client disconnected, or its connection is about to be closed. It is unknown whether it would have acquired
    /// the lock in time.
    Abandoned,
    Rejected(JoinError),
}

impl Coordinator {
    /// RLOCK … WAIT: waits in the queue for the lock. The future is kept small, since thousands of them may be pending.
    #[expect(clippy::manual_async_fn, reason = "an async function would keep its arguments twice")]
    pub fn acquire_in_queue(
        self: Arc<Self>,
        mut request: AcquireRequest,
        client: Arc<ClientPresence>,
    ) -> impl Future<Output = Acquired> + Send + use<> {
        async move {
            if client.is_wait_cancelled() {
                // Make one attempt, but report a refusal as a cancelled wait: the client asked to wait.
                request.wait = Duration::ZERO;
                return match Box::pin(self.acquire(request, Arc::clone(&client))).await {
                    Acquired::Refused => client.end_of_wait(),
                    tried => tried,
                };
            }
            let began = self.clock.now();
            let ended = 'wait: {
                let Ok(position) = self.join_queues(&request, &client) else {
                    break 'wait Box::pin(self.reject(&mut request, &client)).await;
                };
                self.log_wait_begin(&request);
                Waiter::new(&self, position, &mut request, &client).run().await
            };

            self.log_wait_end(&request, began, &ended);
            if let Some(stats) = self.stats().filter(|_| !matches!(ended, Waited::Rejected(_))) {
                stats.on_wait(&request.resources, self.clock.now().since(began));
            }
            match ended {
                Waited::Won(mut attempt) => {
                    self.counters.wait_granted.increment();
                    attempt.waited_ms = self.clock.now().since(began).as_millis().try_into().unwrap_or(u32::MAX);
                    self.counted(&request, Decided::Granted(attempt), &client)
                }
                Waited::Expired(failure) => {
                    self.counters.wait_expired.increment();
                    self.counted(&request, failure.map_or(Decided::Held, Decided::no_quorum), &client)
                }
                Waited::Abandoned => {
                    self.counters.wait_abandoned.increment();
                    client.end_of_wait()
                }
                Waited::Rejected(JoinError::Full) => {
                    self.counters.count_error(ErrorKind::Limit);
                    Acquired::TooManyWaiters
                }
                Waited::Rejected(JoinError::Closed) => Acquired::ShuttingDown,
            }
        }
    }

    /// Takes the lock over if the request's `OWNER` holds it. Returns `None` if it has not asked the primaries.
    async fn take_over_if_held(
        self: &Arc<Self>,
        request: &mut AcquireRequest,
        client: &ClientPresence,
        deadline: Instant,
    ) -> Option<Decided> {
        request.successor()?;
        self.admit_until(client, &request.resources, deadline).await.ok()?;
        request.wait = self.patience_until(deadline);
        Some(self.try_take_over(request, client).await)
    }

    /// Returns for how long a waiter's votes count: for the rest of its wait, but long enough for slow primaries.
    fn patience_until(&self, deadline: Instant) -> Duration {
        let left = deadline.saturating_duration_since(Instant::now());
        if left < ROUND_MAX_DURATION { left.max(2 * self.round_trip()) } else { left }
    }

    /// Answers a request that cannot join the queue. An owner needs no place to take its own lock over.
    async fn reject(self: &Arc<Self>, request: &mut AcquireRequest, client: &ClientPresence) -> Waited {
        if self.queues.is_closed() {
            return Waited::Rejected(JoinError::Closed);
        }

        let deadline = Instant::now() + request.wait;
        match self.take_over_if_held(request, client, deadline).await {
            Some(Decided::Granted(attempt)) => Waited::Won(attempt),
            _ => Waited::Rejected(JoinError::Full),
        }
    }
}

impl ClientPresence {
    /// Returns the outcome of a wait that has been cancelled.
    pub fn end_of_wait(&self) -> Acquired {
        if self.has_left() { Acquired::ClientLeft } else { Acquired::WaitCancelled }
    }
}
