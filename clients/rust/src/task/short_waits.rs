//! Waits for a lock with a series of short `WAIT`s.
//!
//! They keep the place in the queue, reveal a silent proxy without a second connection, and leave most of the validity.
//! The first attempt has no `WAIT`, so a free lock needs no connection of its own.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use tokio::time::sleep;

use super::{Dismissal, SILENCE, release};
use crate::client::OVERTIME;
use crate::pool::{Pool, TIMEOUT};
use crate::protocol::{Command, FIRST_BACKOFF, Grant, Moment, RequestError, Rotation, Session, Strategy, short_wait};
use crate::{Client, Error, Lock};

/// A read lock cannot be taken back, so a cancelled reader has to let its `WAIT` run out.
const LONGEST_SHARED_WAIT: Duration = Duration::from_secs(1);
/// A proxy may need this long to settle a race, or to count late votes.
const LONGEST_DECISION: Duration = Duration::from_secs(5);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);
const MAX_TIMEOUT_DOUBLINGS: usize = 3;
const DISMISSED: &str = "the request was cancelled";

type Reply = Result<Value, RequestError>;

pub(super) struct ShortWaits<'a> {
    client: &'a Client,
    lock: &'a Lock,
    deadline: Moment,
    dismissal: &'a mut Dismissal,
    max_wait: Duration,
}

impl<'a> ShortWaits<'a> {
    pub(super) fn new(client: &'a Client, lock: &'a Lock, deadline: Moment, dismissal: &'a mut Dismissal) -> Self {
        Self { client, lock, deadline, dismissal, max_wait: Duration::ZERO }
    }

    /// Awaits the reply to an abandoned request in the background, and releases a grant.
    fn release_later(&self, request: impl Future<Output = Reply> + Send + 'static) {
        let pool = Arc::clone(&self.client.pool);
        let lock = self.lock.clone();
        let cleanup = self.client.begin_cleanup();
        tokio::spawn(async move {
            if let Some(grant) = request.await.ok().and_then(|reply| Grant::parse(&reply, Moment::now())) {
                release(&pool, &lock, &grant.token).await;
            }
            drop(cleanup);
        });
    }
}

impl Strategy<Arc<Pool>> for ShortWaits<'_> {
    fn max_wait(&self) -> Duration {
        self.max_wait
    }

    async fn start_waiting(&mut self, _: &mut Session<Arc<Pool>>, _: Option<&RequestError>) {
        let wait = short_wait(self.lock.ttl);
        self.max_wait = if self.lock.is_shared { wait.min(LONGEST_SHARED_WAIT) } else { wait };
    }

    fn cleanup_timeout(&self, proxies: Rotation) -> Duration {
        reply_timeout(self.lock, proxies, Duration::ZERO)
    }

    #[expect(clippy::unused_async_trait_impl, reason = "the dismissal is read when the future is polled")]
    async fn prepare(&mut self, _: &mut Session<Arc<Pool>>) -> Result<(), RequestError> {
        if self.dismissal.has_arrived() { Err(RequestError::Unsent(DISMISSED.to_owned())) } else { Ok(()) }
    }

    async fn send(&mut self, session: &mut Session<Arc<Pool>>, owner: &str, wait: Duration) -> Reply {
        // The request owns its arguments, since it may outlive this attempt.
        let mut request = Box::pin({
            let mut session = Session::new(Arc::clone(&session.transport), session.proxies);
            let lock = self.lock.clone();
            let owner = owner.to_owned();
            let timeout = reply_timeout(self.lock, session.proxies, wait);
            async move { session.send(Command::Lock { lock: &lock, owner: &owner, is_new: true, wait }, timeout).await }
        });

        // Dropping a wait closes its connection, and the orphan then frees any grant.
        let is_cancellable = !wait.is_zero() && !self.lock.is_shared;
        // A silent proxy is left in time for another to have the second half of the overtime.
        let until_failover = self.deadline.after(OVERTIME / 2).remaining();
        let has_deadline = !self.lock.wait.is_zero();
        let may_fail_over = has_deadline && session.proxies.count() > 1 && !until_failover.is_zero();

        tokio::select! {
            biased;
            reply = &mut request => reply.inspect(|_| session.proxies.stay()),
            () = self.dismissal.arrived(), if is_cancellable => Err(RequestError::Silent(DISMISSED.to_owned())),
            () = sleep(until_failover), if may_fail_over => {
                if !is_cancellable {
                    self.release_later(request);
                }
                let error = RequestError::Silent(SILENCE.to_owned());
                self.client.pool.on_failure(session.proxies.current(), &error);
                Err(error)
            }
        }
    }

    async fn recover(&mut self, session: &mut Session<Arc<Pool>>, error: &RequestError) -> Result<(), Error> {
        if self.dismissal.has_arrived() {
            return Err(Error::Unavailable(DISMISSED.to_owned()));
        }
        // A wait without a limit must not repeat a bad request forever.
        if !error.is_transient() && error.permanent().is_none() {
            return Err(Error::Invalid(error.to_string()));
        }

        // Even after the deadline, the first proxy gets a second attempt, in case its connection was stale.
        let shortest = if session.proxies.cycles() == 0 { FIRST_BACKOFF } else { Duration::ZERO };
        session.fail_over(error, self.deadline.remaining().clamp(shortest, LONGEST_BACKOFF)).await?;

        // A refusal by a proxy that is shutting down is routine, so it does not add to the backoff.
        if error.is_draining() && session.redials_until.is_some() && session.proxies.cycles() > 0 {
            session.proxies.stay();
        }
        Ok(())
    }
}

fn reply_timeout(lock: &Lock, proxies: Rotation, wait: Duration) -> Duration {
    // Giving up on a slow proxy costs a waiter its place, and otherwise helps only if another proxy is faster.
    if wait.is_zero() && proxies.cycles() == 0 {
        return TIMEOUT;
    }
    // Without the backoff, the reconnects of a long wait would keep a slow proxy too busy.
    let doublings = if lock.wait.is_zero() { 0 } else { proxies.cycles().min(MAX_TIMEOUT_DOUBLINGS) };
    wait + LONGEST_DECISION + TIMEOUT * (1 << doublings)
}
