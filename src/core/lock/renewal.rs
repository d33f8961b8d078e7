//! When the proxy renews a lock, and when it retries.
//!
//! A renewal must be confirmed by a *deadline*. Retries do not back off, because a long pause could miss the only
//! chance before it.

use core::time::Duration;

use super::time::Moment;
use crate::backoff::Backoff;
use crate::limits::{RENEWAL_FRACTION, RENEWAL_LAST_RETRY_FRACTION, RENEWAL_RETRY_FRACTION, RENEWAL_RETRY_TTL};

/// Returns the usual interval from the start of one renewal to the start of the next.
pub fn interval(ttl: Duration) -> Duration {
    ttl / RENEWAL_FRACTION
}

/// Returns the jittered delay before a retry at `now`. It shrinks as the deadline approaches.
pub fn retry_delay(ttl: Duration, now: Moment, deadline: Moment, random: u64) -> Duration {
    let longest = ttl.min(RENEWAL_RETRY_TTL) / RENEWAL_RETRY_FRACTION;
    let bound = if now < deadline { (deadline.since(now) / 2).max(shortest_retry(ttl)).min(longest) } else { longest };
    Backoff::new(bound).next_with_equal_jitter(random)
}

/// Returns how long to wait for the remaining votes of a round, after a primary has failed, before a second round starts.
pub fn hedge_delay(ttl: Duration, now: Moment, deadline: Moment) -> Duration {
    (deadline.since(now) / 2).clamp(shortest_retry(ttl), longest_hedge(ttl))
}

/// Returns the upper bound of [`hedge_delay`].
fn longest_hedge(ttl: Duration) -> Duration {
    2 * ttl.min(RENEWAL_RETRY_TTL) / RENEWAL_RETRY_FRACTION
}

/// Whether a renewal that ends with this much of the previous validity `left` is late: it was due with two thirds left.
pub fn is_late(ttl: Duration, left: Duration) -> bool {
    left < ttl / 2
}

/// Returns the bound on the delay of the last retries before the deadline.
fn shortest_retry(ttl: Duration) -> Duration {
    ttl.min(RENEWAL_RETRY_TTL) / RENEWAL_LAST_RETRY_FRACTION
}

#[cfg(test)]
mod tests;
