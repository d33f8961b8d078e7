//! A sequence of requests that stays with one proxy until that fails.

use std::time::Duration;

use redis::Value;

use super::command::Command;
use super::rotation::Rotation;
use super::time::Moment;
use super::transport::{Call, RequestError, Transport};
use crate::Error;

/// A transport, and its current proxy.
pub struct Session<T> {
    pub transport: T,
    pub proxies: Rotation,
    /// Whether a failed attempt of the last [`request`](Self::request) may have had its effect.
    pub(crate) has_repeated: bool,
}

impl<T: Transport> Session<T> {
    pub fn new(transport: T, proxies: Rotation) -> Self {
        Self { transport, proxies, has_repeated: false }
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
        if let Some(permanent) = error.permanent() {
            return Err(permanent);
        }
        if self.proxies.fail_over(time_left).await { Ok(()) } else { Err(Error::Unavailable(error.to_string())) }
    }

    /// Returns the transport, with any connection that it has to the current proxy, and continues with a fork.
    pub(super) fn take_transport(&mut self) -> T {
        let fork = self.transport.fork();
        std::mem::replace(&mut self.transport, fork)
    }
}
