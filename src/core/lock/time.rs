//! Time arithmetic for the lock core. All values are integers, and `now` is always passed as an argument.
//!
//! validity = ttl - elapsed - drift (<https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/>).
//! Rounding never favours the holder: elapsed time and drift are rounded up to whole milliseconds.

use core::num::NonZeroU64;
use core::time::Duration;

use crate::limits::{
    CLOCK_GAIN, DRIFT_MARGIN_MS, DRIFT_SPAN, MAX_TTL_MS, NODE_TIMEOUT_TTL_FRACTION, RECORD_MS, ROUND_MAX_DURATION,
};

/// A point on the proxy's monotonic clock, in microseconds since an arbitrary origin. Comparable only within one
/// process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(u64);

impl Moment {
    /// A moment that is never reached.
    pub const END: Self = Self(u64::MAX);

    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// The moment `duration` later.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    /// The moment `duration` earlier.
    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// A lock's time to live: from 1 ms up to the largest configurable `max_long_ttl_ms`, plus the extra lifetime that the
/// record of an adopted lock needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl(NonZeroU64);

impl Ttl {
    pub const MAX: Self = Self(NonZeroU64::new(RECORD_MS).expect("not zero"));

    /// Returns `None` if `millis` is 0 or exceeds what any configuration allows.
    pub fn from_millis(millis: u64) -> Option<Self> {
        if millis > RECORD_MS { None } else { NonZeroU64::new(millis).map(Self) }
    }

    /// Clamps `millis` to the valid range.
    pub fn clamped(millis: u64) -> Self {
        Self(NonZeroU64::new(millis.min(RECORD_MS)).unwrap_or(NonZeroU64::MIN))
    }

    pub const fn as_millis(self) -> u64 {
        self.0.get()
    }

    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.as_millis())
    }

    /// Returns how long an attempt waits for a primary's reply: `node_timeout`, but only while a vote is of use.
    ///
    /// Waiting is safe, because the validity counts from the start of the attempt. It is pointless once no validity is
    /// left, and after `ROUND_MAX_DURATION`, when no vote counts.
    pub fn attempt_timeout(self, node_timeout: Duration, drift: Drift) -> Duration {
        capped(node_timeout, self.as_millis().saturating_sub(drift.of(self)))
    }

    /// Returns how long an extension without a deadline waits for a primary's reply. A holder that renews after a third
    /// of the ttl learns of a failure while its lock is still valid.
    pub fn extension_timeout(self, node_timeout: Duration) -> Duration {
        capped(node_timeout, self.as_millis() / 2)
    }

    /// Returns within what time a primary should reply, so that most of the ttl is left for the holder.
    pub fn latency_target(self, timeout: Duration) -> Duration {
        capped(timeout, self.as_millis() / NODE_TIMEOUT_TTL_FRACTION)
    }
}

fn capped(timeout: Duration, millis: u64) -> Duration {
    timeout.min(Duration::from_millis(millis.max(1))).min(ROUND_MAX_DURATION)
}

/// The clock drift allowance: a fraction of the ttl, plus 2 ms for rounding on the primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Drift {
    parts_per_million: u32,
    margin_ms: u32,
    /// The longest time for which the allowance grows, in milliseconds.
    span_ms: u32,
}

impl Drift {
    #[expect(clippy::cast_possible_truncation, reason = "the margin is a small constant")]
    pub const fn from_parts_per_million(parts_per_million: u32) -> Self {
        Self { parts_per_million, margin_ms: DRIFT_MARGIN_MS as u32, span_ms: u32::MAX }
    }

    /// Returns the allowance for an adopted lock. Its client is told no validity, so the allowance prolongs the lock.
    #[must_use]
    pub fn for_adopted(self) -> Self {
        Self { span_ms: DRIFT_SPAN.as_millis().try_into().unwrap_or(u32::MAX), ..self }
    }

    /// Returns the allowance for `ttl`. That of a long lock also covers a majority's small clock step, after which grants are
    /// held back only until the locks of up to `short` have ended.
    #[must_use]
    pub fn for_ttl(self, ttl: Ttl, short: Duration) -> Self {
        let step = CLOCK_GAIN.min(ttl.as_duration().saturating_sub(short));
        Self { margin_ms: self.margin_ms.saturating_add(step.as_millis().try_into().unwrap_or(u32::MAX)), ..self }
    }

    /// No drift allowance. This is unsound, and exists only to check that the simulation detects the resulting
    /// violations.
    #[doc(hidden)]
    pub const fn unsound_none() -> Self {
        Self { parts_per_million: 0, margin_ms: 0, span_ms: u32::MAX }
    }

    /// Returns the allowance for clock drift for a lock of this ttl, in milliseconds, rounded up.
    pub fn of(self, ttl: Ttl) -> u64 {
        self.share_of(ttl.as_millis()) + u64::from(self.margin_ms)
    }

    fn share_of(self, millis: u64) -> u64 {
        // Both factors are below 2^32.
        (millis.min(self.span_ms.into()) * u64::from(self.parts_per_million)).div_ceil(1_000_000)
    }

    /// Returns the shortest ttl, in milliseconds, to set on the primaries so that the lock is still valid for
    /// `asked_ms` if writing it to them takes `taken_ms`.
    pub fn life_for(self, asked_ms: u64, taken_ms: u64) -> u64 {
        let needed = asked_ms.saturating_add(taken_ms).saturating_add(self.margin_ms.into());
        // The fraction of the lifetime that remains after drift, in parts per million. Drift is at most one half.
        let rest = u64::from(1_000_000 - self.parts_per_million.min(999_999));
        let whole = u128::from(needed) * 1_000_000 / u128::from(rest);
        let mut life = u64::try_from(whole).unwrap_or(u64::MAX).min(needed.saturating_add(self.share_of(u64::MAX)));
        // Drift is rounded up, so at most one more millisecond is needed.
        while self.left_of(life, taken_ms) < asked_ms {
            life += 1;
        }
        life
    }

    /// Returns for how many milliseconds a lock is still valid if it was set on the primaries with a ttl of `life_ms`,
    /// and writing it took `taken_ms`. The inverse of [`life_for`](Self::life_for).
    pub fn left_of(self, life_ms: u64, taken_ms: u64) -> u64 {
        life_ms.saturating_sub(self.share_of(life_ms)).saturating_sub(self.margin_ms.into()).saturating_sub(taken_ms)
    }

    /// Returns how far two clocks may drift apart during `time`, excluding the rounding margin.
    pub fn during(self, time: Duration) -> Duration {
        let micros = (time.as_micros().min(u128::from(self.span_ms) * 1_000) * u128::from(self.parts_per_million))
            .div_ceil(1_000_000);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// Returns the smallest ttl, in milliseconds, that exceeds its own allowance for clock drift, so that the lock is
    /// valid for any time at all.
    pub fn smallest_ttl_ms(self) -> u64 {
        // The search is short: even at the maximum drift, half of the ttl, 6 ms leave one millisecond.
        (1..=*MAX_TTL_MS.end())
            .find(|&millis| Ttl::from_millis(millis).is_some_and(|ttl| self.of(ttl) < millis))
            .unwrap_or(u64::MAX)
    }
}

/// How long a holder may rely on its lock, in milliseconds. Never zero: an expired lock has no `Validity`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Validity(NonZeroU64);

impl Validity {
    /// Returns the validity remaining at `now` for an attempt that began at `started`, or `None` if it has expired.
    pub fn at(now: Moment, started: Moment, ttl: Ttl, drift: Drift) -> Option<Self> {
        let elapsed_ms = u64::try_from(now.since(started).as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        let spent = elapsed_ms.saturating_add(drift.of(ttl));
        NonZeroU64::new(ttl.as_millis().saturating_sub(spent)).map(Self)
    }

    pub const fn as_millis(self) -> u64 {
        self.0.get()
    }
}

#[cfg(test)]
mod tests;
