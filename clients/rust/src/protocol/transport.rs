//! One request to one proxy, and the ways in which it fails.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use redis::Value;

use super::command::Command;
use crate::Error;

/// Delivers requests to the proxies, and connects as needed.
pub trait Transport: Send + Sized + 'static {
    /// Returns a transport to the same proxies, for a concurrent request.
    #[must_use]
    fn fork(&self) -> Self;

    /// Returns the address of the proxy with this index, without its credentials.
    fn address(&self, proxy: usize) -> String;

    /// Sends one request. An error reply is an `Err`.
    fn send(&mut self, call: Call<'_>) -> impl Future<Output = Result<Value, RequestError>> + Send;
}

/// A command, with the instructions for its delivery.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The proxy's index.
    pub proxy: usize,
    pub command: Command<'a>,
    pub timeout: Duration,
    /// Whether a renewal needs all of its `WITHIN`. A transport that shares connections may shorten the others, so that
    /// they do not delay the replies after them.
    pub awaits_late_votes: bool,
    /// The transport sets this to ask that the proxy get no further hedges for now.
    pub receipt: Option<&'a AtomicBool>,
}

impl<'a> Call<'a> {
    pub fn new(proxy: usize, command: Command<'a>, timeout: Duration) -> Self {
        Self { proxy, command, timeout, awaits_late_votes: false, receipt: None }
    }
}

/// Why one request to one proxy did not succeed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    /// The proxy sent this error reply.
    #[error("{0}")]
    Reply(String),
    /// The request has certainly not reached the proxy.
    #[error("{0}")]
    Unsent(String),
    /// The connection failed.
    #[error("{0}")]
    Failed(String),
    /// The proxy did not answer in time.
    #[error("{0}")]
    Silent(String),
}

impl RequestError {
    pub(crate) fn is_no_quorum(&self) -> bool {
        self.starts_with(&["NOQUORUM"])
    }

    /// Whether the proxy refuses the credentials.
    pub fn is_refusal(&self) -> bool {
        self.starts_with(&["NOAUTH", "WRONGPASS", "ERR AUTH"])
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.starts_with(&["ERR the proxy is shutting down"])
    }

    /// Whether too few primaries have answered the proxy. A set that is busy or new is so for every proxy.
    pub(crate) fn is_cut_off(&self) -> bool {
        let Self::Reply(text) = self else { return false };
        text.strip_prefix("NOQUORUM ").is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
    }

    /// Whether the cause may be one proxy, rather than the request or the set.
    pub(crate) fn is_proxy_failure(&self) -> bool {
        !matches!(self, Self::Reply(_)) || self.is_draining() || self.is_cut_off()
    }

    /// Whether the proxy may have executed the request, or still may.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Silent(_))
    }

    /// Returns the proxy's `max_wait_ms`, if the request has exceeded it.
    pub(crate) fn max_wait(&self) -> Option<Duration> {
        let Self::Reply(text) = self else { return None };
        limit_in(text, "MAXWAIT").filter(|limit| !limit.is_zero())
    }

    /// Returns the caller's error, if this one is known to be permanent.
    pub(crate) fn permanent(&self) -> Option<Error> {
        const DENIED: &[&str] = &["NOPERM", "DENIED", "ERR unknown command"];
        const INVALID: &[&str] =
            &["ERR invalid", "ERR key is", "ERR names beginning", "ERR value is", "ERR wrong number", "ERR syntax"];

        if self.is_refusal() || self.starts_with(DENIED) {
            return Some(Error::Denied(self.to_string()));
        }
        self.starts_with(INVALID).then(|| Error::Invalid(self.to_string()))
    }

    /// Whether a retry is known to be worthwhile. An unknown `ERR` is neither transient nor permanent.
    pub(crate) fn is_transient(&self) -> bool {
        if self.starts_with(&["ERR"]) {
            return self.starts_with(&["ERR max number"]) || self.is_draining();
        }
        self.permanent().is_none()
    }

    fn starts_with(&self, prefixes: &[&str]) -> bool {
        matches!(self, Self::Reply(text) if prefixes.iter().any(|prefix| text.starts_with(prefix)))
    }
}

/// Returns the limit in an error reply that ends in `[CODE milliseconds]`.
pub fn limit_in(reply: &str, code: &str) -> Option<Duration> {
    let (_, ending) = reply.strip_suffix(']')?.rsplit_once('[')?;
    ending.strip_prefix(code)?.trim_start().parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_as_transient_or_permanent() {
        let reply = |text: &str| RequestError::Reply(text.to_owned());
        for text in [
            "NOQUORUM 1 of 3 primaries answered, 2 needed: a:1 connection refused",
            "ERR the proxy is shutting down",
            "ERR max number of waiters reached",
            "LOADING Redis is loading the dataset in memory",
        ] {
            assert!(reply(text).is_transient() && reply(text).permanent().is_none(), "{text}");
        }
        for text in
            ["NOAUTH Authentication required.", "DENIED protected mode", "ERR unknown command 'RLOCK', with args"]
        {
            assert_eq!(reply(text).permanent(), Some(Error::Denied(text.to_owned())));
        }

        let invalid = "ERR invalid expire time in 'rlock' command: 4 to 60000 milliseconds";
        assert_eq!(reply(invalid).permanent(), Some(Error::Invalid(invalid.to_owned())));
        let too_long = reply("ERR in any words [MAXWAIT 3600000]");
        assert_eq!(too_long.max_wait(), Some(Duration::from_secs(3_600)));
    }
}
