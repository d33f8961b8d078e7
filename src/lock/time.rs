//! Time arithmetic for the lock core. All values are integers, and `now` is always passed as an argument.
//!
//! validity = ttl - elapsed - drift (<https://redis.io/docs/latest/develop/clients/patterns/distributed-locks/>).
//! Rounding never favours the holder: elapsed time and drift are rounded up to whole milliseconds.

use std::num::NonZeroU64;
use std::time::Duration;

use crate::limits::{DRIFT_MARGIN_MS, MAX_TTL_MS, NODE_TIMEOUT_TTL_FRACTION, RECORD_MS, ROUND_LONGEST};

/// A point on the proxy's monotonic clock, in microseconds since an arbitrary origin. Comparable only within one
/// process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
}

/// A lock's time to live: from 1 ms up to the largest configurable `max_ttl_ms`, plus the extra lifetime that the
/// record of an adopted lock needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl(NonZeroU64);

impl Ttl {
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

    /// Returns the timeout for one primary: `node_timeout`, capped at a tenth of the ttl (but at least 1 ms) and at the
    /// maximum duration of a round.
    pub fn node_timeout(self, node_timeout: Duration) -> Duration {
        let tenth = Duration::from_millis((self.as_millis() / NODE_TIMEOUT_TTL_FRACTION).max(1));
        node_timeout.min(tenth).min(ROUND_LONGEST)
    }
}

/// The clock drift allowance: a fraction of the ttl, plus 2 ms for rounding on the primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Drift {
    parts_per_million: u32,
    margin_ms: u64,
}

impl Drift {
    pub const fn from_parts_per_million(parts_per_million: u32) -> Self {
        Self { parts_per_million, margin_ms: DRIFT_MARGIN_MS }
    }

    /// No drift allowance. This is unsound, and exists only to check that the simulation detects the resulting
    /// violations.
    #[doc(hidden)]
    pub const fn unsound_none() -> Self {
        Self { parts_per_million: 0, margin_ms: 0 }
    }

    /// The allowance for a lock of this ttl, in milliseconds, rounded up.
    pub fn of(self, ttl: Ttl) -> u64 {
        // About two days in milliseconds at most, times 500,000: far below 2^64.
        (ttl.as_millis() * u64::from(self.parts_per_million)).div_ceil(1_000_000) + self.margin_ms
    }

    /// Returns the shortest record lifetime, in milliseconds, that leaves `asked_ms` of validity after a round that
    /// took `taken_ms`.
    pub fn life_for(self, asked_ms: u64, taken_ms: u64) -> u64 {
        let needed = asked_ms.saturating_add(taken_ms).saturating_add(self.margin_ms);
        // The fraction of the lifetime that remains after drift, in parts per million. Drift is at most one half.
        let rest = u64::from(1_000_000 - self.parts_per_million.min(999_999));
        let whole = u128::from(needed) * 1_000_000 / u128::from(rest);
        let mut life = u64::try_from(whole).unwrap_or(u64::MAX);
        // Drift is rounded up, so at most one more millisecond is needed.
        while self.left_of(life, taken_ms) < asked_ms {
            life += 1;
        }
        life
    }

    /// Returns the validity, in milliseconds, that records with a lifetime of `life_ms` have after a round that took
    /// `taken_ms`. The inverse of [`life_for`](Self::life_for).
    pub fn left_of(self, life_ms: u64, taken_ms: u64) -> u64 {
        let share = (u128::from(life_ms) * u128::from(self.parts_per_million)).div_ceil(1_000_000);
        let share = u64::try_from(share).unwrap_or(u64::MAX);
        life_ms.saturating_sub(share).saturating_sub(self.margin_ms).saturating_sub(taken_ms)
    }

    /// Returns how far two clocks may drift apart during `time`, excluding the rounding margin.
    pub fn during(self, time: Duration) -> Duration {
        let micros = (time.as_micros() * u128::from(self.parts_per_million)).div_ceil(1_000_000);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// The smallest ttl that leaves any validity, in milliseconds.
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
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ttl(millis: u64) -> Ttl {
        Ttl::from_millis(millis).expect("in range")
    }

    const DRIFT: Drift = Drift::from_parts_per_million(10_000);

    #[test]
    fn drift_is_a_rounded_up_fraction_of_the_ttl_plus_2_ms() {
        assert_eq!(DRIFT.of(ttl(30_000)), 302);
        assert_eq!(DRIFT.of(ttl(1)), 3);
        assert_eq!(DRIFT.of(ttl(100)), 3);
        assert_eq!(DRIFT.of(ttl(101)), 4);
        assert_eq!(Drift::from_parts_per_million(0).of(ttl(86_400_000)), 2);
        assert_eq!(Drift::from_parts_per_million(500_000).of(ttl(86_400_000)), 43_200_002);
    }

    #[test]
    fn one_to_three_milliseconds_leave_nothing_after_drift() {
        assert_eq!(DRIFT.smallest_ttl_ms(), 4);
        assert_eq!(Drift::from_parts_per_million(500_000).smallest_ttl_ms(), 6);
        let now = Moment::from_micros(7);
        for millis in 1..=3 {
            assert_eq!(Validity::at(now, now, ttl(millis), DRIFT), None, "{millis} ms");
        }
        assert_eq!(Validity::at(now, now, ttl(4), DRIFT).map(Validity::as_millis), Some(1));
    }

    #[test]
    fn node_timeout_is_at_most_a_tenth_of_the_ttl() {
        let configured = Duration::from_millis(50);
        assert_eq!(ttl(30_000).node_timeout(configured), configured);
        assert_eq!(ttl(500).node_timeout(configured), configured);
        assert_eq!(ttl(499).node_timeout(configured), Duration::from_millis(49));
        assert_eq!(ttl(4).node_timeout(configured), Duration::from_millis(1));
    }

    proptest! {
        #[test]
        fn validity_fits_in_the_ttl_and_never_grows(
            ttl_ms in 1_u64..=86_400_000,
            ppm in 0_u32..=500_000,
            started in 0_u64..1_000_000_000_000,
            first in 0_u64..100_000_000_000,
            later in 0_u64..100_000_000_000,
        ) {
            let (ttl, drift) = (ttl(ttl_ms), Drift::from_parts_per_million(ppm));
            let at = |elapsed| Validity::at(Moment::from_micros(started + elapsed), Moment::from_micros(started), ttl, drift);
            let (sooner, later) = (at(first), at(first + later));
            if let Some(validity) = sooner {
                // In microseconds, without any rounding: elapsed + drift + validity fit into the ttl.
                let drift_micros = u128::from(ttl_ms) * u128::from(ppm) / 1_000 + 2_000;
                prop_assert!(u128::from(first) + drift_micros + u128::from(validity.as_millis()) * 1_000 <= u128::from(ttl_ms) * 1_000);
            }
            prop_assert!(later <= sooner);
        }

        #[test]
        fn life_for_is_the_shortest_sufficient_lifetime(asked in 1_u64..86_400_000, taken in 0_u64..10_000, ppm in 0_u32..=500_000) {
            let drift = Drift::from_parts_per_million(ppm);
            let life = drift.life_for(asked, taken);
            prop_assert_eq!(drift.left_of(life, taken), asked);
            prop_assert!(drift.left_of(life - 1, taken) < asked);
            // The result matches the validity that is computed when the reply is written.
            if let Some(ttl) = Ttl::from_millis(life) {
                let validity = Validity::at(Moment::from_micros(taken * 1_000), Moment::from_micros(0), ttl, drift);
                prop_assert_eq!(validity.map(Validity::as_millis), Some(asked));
            }
        }

        #[test]
        fn backward_clock_never_adds_validity(ttl_ms in 1_u64..=86_400_000, started in 0_u64..u64::MAX) {
            let ttl = ttl(ttl_ms);
            let validity = Validity::at(Moment::from_micros(0), Moment::from_micros(started), ttl, DRIFT);
            prop_assert_eq!(validity.map_or(0, Validity::as_millis), ttl_ms.saturating_sub(DRIFT.of(ttl)));
        }
    }
}
