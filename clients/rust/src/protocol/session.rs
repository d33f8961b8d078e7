//! A sequence of requests that stays with one proxy until that fails.

use std::time::Duration;

use redis::Value;

use super::causes::Causes;
use super::command::Command;
use super::rotation::{FIRST_BACKOFF, Rotation};
use super::time::Moment;
use super::transport::{Call, RequestError, Transport};
use crate::Error;

/// How long a balancer may go on sending new connections to a proxy that has failed.
pub const BALANCER_DELAY: Duration = Duration::from_secs(5);
/// The longest pause between the retries that look for another proxy behind the same address.
const REDIAL_BACKOFF: Duration = Duration::from_millis(500);

/// A transport, and its current proxy.
pub struct Session<T> {
    pub transport: T,
    pub proxies: Rotation,
    /// When a balancer will have noticed a failed proxy. Whatever a request's deadline, such a failure is retried until
    /// an attempt has begun after this. It is `None` from then on.
    pub redials_until: Option<Moment>,
    /// Whether a failed attempt of the last [`request`](Self::request) may have had its effect.
    pub(crate) has_repeated: bool,
    pub(super) causes: Causes,
}

impl<T: Transport> Session<T> {
    pub fn new(transport: T, proxies: Rotation) -> Self {
        Self { transport, proxies, redials_until: None, has_repeated: false, causes: Causes::default() }
    }

    /// Sends `command` until a proxy decides it: to every proxy once, and then with backoff until `deadline`.
    pub async fn request(&mut self, command: Command<'_>, timeout: Duration, deadline: Moment) -> Result<Value, Error> {
        self.proxies.stay();
        self.has_repeated = false;
        loop {
            let error = match self.send(command, timeout).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.has_repeated |= !matches!(error, RequestError::Unsent(_));
            self.fail_over(&error, deadline.remaining().min(timeout / 2)).await?;
        }
    }

    /// Sends `command` to the current proxy.
    pub async fn send(&mut self, command: Command<'_>, timeout: Duration) -> Result<Value, RequestError> {
        self.transport.send(Call::new(self.proxies.current(), command, timeout)).await
    }

    /// Prepares a retry on the next proxy. Fails if `error` is permanent, or [`Rotation::fail_over`] gives up.
    pub async fn fail_over(&mut self, error: &RequestError, time_left: Duration) -> Result<(), Error> {
        self.take_transport();
        let explained = self.explain(self.proxies.current(), error);
        match error.permanent() {
            Some(Error::Denied(_)) => return Err(Error::Denied(explained)),
            Some(permanent) => return Err(permanent),
            None => {}
        }

        let redial_time = match self.redials_until {
            Some(until) if error.is_proxy_failure() => until.remaining().clamp(FIRST_BACKOFF, REDIAL_BACKOFF),
            _ => Duration::ZERO,
        };
        if !self.proxies.fail_over(time_left.max(redial_time)).await {
            return Err(Error::Unavailable(explained));
        }
        self.redials_until.take_if(|until| until.has_passed());
        Ok(())
    }

    /// See [`Causes::explain`].
    pub(super) fn explain(&mut self, proxy: usize, error: &RequestError) -> String {
        self.causes.explain(proxy, &self.transport.address(proxy), error)
    }

    /// Returns the transport, with any connection that it has to the current proxy, and continues with a fork.
    pub(super) fn take_transport(&mut self) -> T {
        let fork = self.transport.fork();
        std::mem::replace(&mut self.transport, fork)
    }
}
