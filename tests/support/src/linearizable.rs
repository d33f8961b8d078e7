//! Checks that an adopted lock behaves like one Redis key: random programs, a sequential model, and a linearizability
//! checker.
//!
//! A [`Workload`] generates [`Request`]s for several clients of one key, sends them through any [`Connection`], and
//! records each as an [`Operation`]. [`check`] then searches for an order of the operations that respects real time and
//! in which the model, which shares no code with the proxy, gives the recorded replies.
//!
//! # The specification
//!
//! One Redis key, with these deviations for [`Dialect::Adopted`]:
//!
//! * An operation that fails, or whose reply is never seen, takes effect once or never, at any time up to its horizon:
//!   the moment by which the longest lock that it could have written has expired.
//! * A take that reads neither the holder's value nor its ttl, and leaves a held key unchanged, may be refused while
//!   another take is in flight. A failed take is in flight until its horizon.
//! * The key may expire once its ttl has passed since the *start* of the operation that set it. It must be gone once
//!   the ttl and an allowance have passed since the *reply* ([`Spec::latest_expiry`]). `PTTL` lies within these bounds.
//! * Leaving the key without an expiry is an error without effect. `SETNX` alone gets nine tenths of the longest ttl.
//!
//! `EXEC` aborts if and only if the key has been written or has expired since `WATCH`.

mod checker;
mod model;
mod request;
mod tcp;
mod workload;

use std::fmt;
use std::time::Duration;

pub use checker::{Violation, check, shows_holder};
pub use request::{Framing, Request};
pub use tcp::TcpConnection;
pub use workload::{Client, Connection, Placement, Profile, Response, Summary, Workload};

use crate::Value;

/// The semantics that a history of operations is checked against: plain Redis, or the proxy's emulation of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// A plain Redis server, tested as a control to validate the checker's model of Redis. Clients send only commands
    /// that every supported server has.
    Redis,
    /// The key is adopted by proxies.
    Adopted,
}

/// The parameters of the behaviour that the linearizability checker accepts.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// Whether the key is served by plain Redis or by proxies.
    pub dialect: Dialect,
    /// The proxies' `max_ttl_ms`. At least 1,000, so that `EX 1` is allowed.
    pub max_ttl_ms: u64,
    /// An upper bound on how long after an operation has ended its messages may still reach a primary, including the
    /// size of any backward jump of a clock.
    pub max_delay: Duration,
}

impl Spec {
    /// Returns the time by which the key must have expired if `operation` set its ttl to `ttl_ms`.
    pub fn latest_expiry(&self, operation: &Operation, ttl_ms: u64) -> Duration {
        let allowance = match self.dialect {
            Dialect::Redis => Duration::ZERO,
            // Records outlive the ttl by 50 ms, or by four times the duration of a slow take. They are also 1% longer
            // in case a clock is fast, and that clock may be 1% slow instead.
            Dialect::Adopted => {
                Duration::from_millis(55 + ttl_ms * 3 / 100) + 4 * operation.end.saturating_sub(operation.start)
            }
        };
        operation.end
            + Duration::from_millis(ttl_ms + ROUNDING_MS)
            + allowance
            + self.max_delay
            + self.clock_error(operation)
    }

    /// Returns the maximum clock difference between client and server that can affect `operation`. Zero unless it sends
    /// an absolute expiry, as `PXAT` does.
    fn clock_error(&self, operation: &Operation) -> Duration {
        operation.request.unix_ms.map_or(Duration::ZERO, |_| self.max_delay + Duration::from_millis(ROUNDING_MS))
    }

    /// Returns the time by which any key that `operation` may have written has expired, assuming the maximum ttl. A
    /// failed operation cannot take effect later.
    fn horizon(&self, operation: &Operation) -> Duration {
        self.latest_expiry(operation, self.max_ttl_ms)
    }
}

/// Tolerance for expiry times, because servers round them to whole milliseconds.
const ROUNDING_MS: u64 = 2;

/// One request, as its client saw it.
#[derive(Debug, Clone)]
pub struct Operation {
    /// The client's number, below 64 so that it fits a bit mask. A client starts an operation only after its previous
    /// one has ended.
    pub client: usize,
    /// Index of the proxy that the request was sent to.
    pub proxy: usize,
    /// The request that the client sent.
    pub request: Request,
    /// The time just before the request was sent.
    pub start: Duration,
    /// The time just after the reply arrived or the client gave up.
    pub end: Duration,
    /// The reply that the client received, or `None` if the operation failed, so that it is unknown whether it took
    /// effect.
    pub reply: Option<Value>,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, proxy, request, start, end, reply } = self;
        let (start, end) = (start.as_secs_f64(), end.as_secs_f64());
        write!(f, "{start:.6}..{end:.6} client {client} proxy {proxy}: {request} -> ")?;
        match reply {
            Some(reply) => write!(f, "{:.60}", format!("{reply:?}")),
            None => f.write_str("FAILED"),
        }
    }
}
