//! The attempts for one lock: waiting, retrying, and cleaning up after a lost reply.
//!
//! A retry with the same `OWNER` keeps its place in the queue. But a request without a reply may have been granted, or
//! may still arrive, and would then take the lock over from that retry. So its owner becomes an *orphan*, which is used
//! only to take that lock back and release it.

use std::time::Duration;

use redis::Value;

use super::command::{Command, Grant};
use super::holding::JobTimes;
use super::renewal::HeldLock;
use super::rotation::Rotation;
use super::session::Session;
use super::time::{Moment, random};
use super::transport::{RequestError, Transport};
use crate::{Error, Lock};

/// Returns the longest `WAIT` for a lock with this ttl.
///
/// A balancer may keep the connections of a host that has vanished. Its waiters must leave the queue by themselves, or
/// each would be granted the lock in turn, and block it for a ttl.
pub fn short_wait(ttl: Duration) -> Duration {
    (ttl / 4).min(Duration::from_secs(10))
}

/// How an [`Acquisition`] tells a proxy that makes it wait from one that has failed: both are silent.
#[expect(async_fn_in_trait, reason = "no caller is generic over a strategy that must be `Send`")]
pub trait Strategy<T> {
    /// Returns the longest `WAIT` for the next attempt. If it is zero, a refusal leads to
    /// [`start_waiting`](Self::start_waiting).
    fn max_wait(&self) -> Duration;

    /// Allows `WAIT` from now on: because of `error`, or else because the lock is held.
    async fn start_waiting(&mut self, session: &mut Session<T>, error: Option<&RequestError>);

    /// Returns the timeout for a request that cleans up.
    fn cleanup_timeout(&self, proxies: Rotation) -> Duration;

    /// Checks that an attempt at the current proxy is worthwhile.
    async fn prepare(&mut self, session: &mut Session<T>) -> Result<(), RequestError>;

    /// Requests the lock from the current proxy, at most once.
    async fn send(&mut self, session: &mut Session<T>, owner: &str, wait: Duration) -> Result<Value, RequestError>;

    /// Prepares the attempt after `error`, or gives up.
    async fn recover(&mut self, session: &mut Session<T>, error: &RequestError) -> Result<(), Error>;
}

/// The source of an acquisition's `OWNER`s.
#[derive(Debug, Clone, Copy)]
pub enum Owners<'a> {
    /// Each has this prefix and a random suffix.
    Unique(&'a str),
    /// All attempts have this name, and take the lock over from any holder that has it too.
    Fixed(&'a str),
}

impl Owners<'_> {
    fn generate(self) -> String {
        match self {
            // A generator in this process would repeat itself in the clones of a virtual machine.
            Self::Unique(prefix) => format!("{prefix}{:016x}", getrandom::u64().unwrap_or_else(|_| random())),
            Self::Fixed(name) => name.to_owned(),
        }
    }
}

/// The state that the attempts for one lock share.
pub struct Acquisition<'a, T> {
    session: &'a mut Session<T>,
    lock: &'a Lock,
    owners: Owners<'a>,
    owner: String,
    orphan: Option<String>,
}

impl<'a, T: Transport> Acquisition<'a, T> {
    pub fn new(session: &'a mut Session<T>, lock: &'a Lock, owners: Owners<'a>) -> Self {
        Self { session, lock, owners, owner: owners.generate(), orphan: None }
    }

    /// Makes attempts until one succeeds, the lock is still held at `deadline`, or `strategy` gives up.
    pub async fn run(
        &mut self,
        strategy: &mut impl Strategy<T>,
        times: JobTimes,
        deadline: Moment,
    ) -> Result<HeldLock<T>, Error> {
        let mut allowed_wait = Duration::MAX;
        loop {
            let max_wait = strategy.max_wait().min(allowed_wait);
            let error = match self.attempt(strategy, times, deadline, max_wait).await {
                Ok(Some(held)) => return Ok(held),
                Ok(None) if deadline.has_passed() => return Err(Error::NotAcquired),
                Ok(None) if max_wait.is_zero() => {
                    strategy.start_waiting(self.session, None).await;
                    continue;
                }
                Ok(None) => continue,
                Err(error) => error,
            };

            // Only a request with `WAIT` counts late votes.
            let all_lack_quorum = error.is_no_quorum() && self.session.proxies.untried() <= 1;
            if all_lack_quorum && max_wait.is_zero() && !deadline.has_passed() {
                strategy.start_waiting(self.session, Some(&error)).await;
            }

            match error.max_wait() {
                Some(limit) if limit < max_wait => allowed_wait = limit,
                _ => strategy.recover(self.session, &error).await?,
            }
        }
    }

    /// Returns the owner of the last attempt.
    pub(crate) fn into_owner(self) -> String {
        self.owner
    }

    /// Frees the lock that a failed [`run`](Self::run) may have left. It tries until that has expired.
    pub(crate) async fn clean_up(mut self, timeout: Duration) {
        // The proxy must see the end of the orphan's connection first, or it could still grant its request.
        const CLOSE_DELAY: Duration = Duration::from_millis(100);

        if self.orphan.is_none() {
            return;
        }
        tokio::time::sleep(CLOSE_DELAY).await;

        let expiry = Moment::now().after(self.lock.ttl);
        while let Err(error) = self.free_orphan(timeout).await {
            if !error.is_transient() || self.session.fail_over(&error, expiry.remaining()).await.is_err() {
                return;
            }
        }
    }

    /// Requests the lock from the current proxy. Returns `None` if another client holds it.
    async fn attempt(
        &mut self,
        strategy: &mut impl Strategy<T>,
        times: JobTimes,
        deadline: Moment,
        max_wait: Duration,
    ) -> Result<Option<HeldLock<T>>, RequestError> {
        let timeout = strategy.cleanup_timeout(self.session.proxies);
        strategy.prepare(self.session).await?;
        self.free_orphan(timeout).await?;

        let sent_at = Moment::now();
        let wait = deadline.since(sent_at).min(max_wait);
        let reply = strategy.send(self.session, &self.owner, wait).await.inspect_err(|error| self.on_error(error))?;
        if reply == Value::Nil {
            return Ok(None);
        }
        let Some(grant) = Grant::parse(&reply, sent_at) else {
            return Err(RequestError::Failed("unexpected reply to RLOCK".to_owned()));
        };

        let mut held = HeldLock::new(self.session, self.lock.clone(), times, grant);
        if let Err(error) = held.confirm().await {
            // A lock that cannot be released expires.
            let release = Command::Unlock { lock: self.lock, token: held.token() };
            let _ = self.session.send(release, timeout / 5).await;
            return Err(error);
        }
        Ok(Some(held))
    }

    fn on_error(&mut self, error: &RequestError) {
        // A read lock is never taken over, so a late request cannot harm its retry.
        let keeps_owner = self.lock.is_shared || matches!(self.owners, Owners::Fixed(_));
        if error.is_in_doubt() && !keeps_owner {
            self.orphan = Some(std::mem::replace(&mut self.owner, self.owners.generate()));
        }
    }

    /// Takes back the lock that the orphan may have, and releases it.
    async fn free_orphan(&mut self, timeout: Duration) -> Result<(), RequestError> {
        let Some(owner) = &self.orphan else { return Ok(()) };
        let take_over = Command::Lock { lock: self.lock, owner, is_new: false, wait: Duration::ZERO };

        while let Some(grant) = Grant::parse(&self.session.send(take_over, timeout).await?, Moment::now()) {
            // A release fails if the late request has taken the lock over once more.
            let release = Command::Unlock { lock: self.lock, token: &grant.token };
            if self.session.send(release, timeout).await? != Value::Int(0) {
                break;
            }
        }
        self.orphan = None;
        Ok(())
    }
}
