//! Ttls of more than a minute, for locks that nothing renews: those of `lock` and `extend`.
//!
//! A young set refuses such a ttl, except in an extension with `WITHIN`, which it cuts.

use std::time::Duration;

use redlock_proxy_client::Lock;
use redlock_proxy_client::protocol::{Command, RequestError, Value, limit_in};

use super::client::{Failure, LockClient, current, now, value};
use crate::limits::RUN_STEP_TIMEOUT;

/// The longest ttl that `lock` requests directly. A waiter whose host has vanished can still be granted that.
pub(super) const FIRST_TTL: Duration = Duration::from_mins(1);

pub(super) const YOUNG_SET: &str = "NOQUORUM young set";

/// Extends a lock to the whole `ttl` or fails, and returns the proxy's reply. A passing failure is retried briefly.
pub(super) async fn extend_fully(
    client: &mut LockClient,
    lock: &Lock,
    token: &str,
    ttl: Duration,
) -> Result<Value, Failure> {
    let deadline = now().after(RUN_STEP_TIMEOUT);
    let mut max_wait = RUN_STEP_TIMEOUT / 2;
    let mut wait = Duration::ZERO;
    loop {
        let mut words = Command::Extend { lock, token, ttl, within: None }.words();
        if !wait.is_zero() {
            words.extend(["WAIT".into(), wait.as_millis().to_string().into()]);
        }

        let (proxy, connection) = current(client);
        let error = match connection.ask(proxy, &words, RUN_STEP_TIMEOUT).await {
            Ok(answer) => return Ok(value(answer)),
            Err(RequestError::Reply(text)) if text.starts_with(YOUNG_SET) => return Err(Failure::Unavailable(text)),
            Err(error) => error,
        };
        if let RequestError::Reply(text) = &error {
            if let Some(limit) = limit_in(text, "MAXWAIT").filter(|limit| *limit < wait) {
                (max_wait, wait) = (limit, limit);
                continue;
            }
            // Only a request with `WAIT` counts late votes.
            if text.starts_with("NOQUORUM") {
                wait = max_wait;
            }
        }
        client.fail_over(&error, deadline.remaining()).await?;
    }
}

/// Returns whether an extension to `ttl`, which took `elapsed`, has a shorter validity than the whole ttl would leave.
///
/// It assumes the default `clock_drift_factor`. A higher one looks like a cut, which only costs further requests.
pub(super) fn seems_cut(ttl: Duration, validity: Duration, elapsed: Duration) -> bool {
    /// A long lock's validity lacks 2 s beside the drift. The rest is for rounding.
    const SHORTFALL: Duration = Duration::from_millis(2_100);

    validity + elapsed + ttl / 100 + SHORTFALL < ttl
}
