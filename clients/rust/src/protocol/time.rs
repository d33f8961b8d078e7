//! The clock on which validities are measured, and jitter.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

/// A reading of a monotonic clock, with saturating arithmetic.
///
/// Unlike [`std::time::Instant`], it counts the time for which Linux is suspended, in which a lock goes on expiring. On
/// Unix, the processes of a host can compare their readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// A moment that is never reached.
    pub const END: Self = Self(u64::MAX);

    pub fn now() -> Self {
        Self(micros(uptime()))
    }

    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    pub const fn as_micros(self) -> u64 {
        self.0
    }

    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time until this moment, or zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.since(Self::now())
    }

    pub fn has_passed(self) -> bool {
        self <= Self::now()
    }

    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(micros(duration)))
    }

    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(micros(duration)))
    }
}

#[cfg(unix)]
fn uptime() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    use rustix::time::ClockId::Boottime as CLOCK;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    use rustix::time::ClockId::Monotonic as CLOCK;

    rustix::time::clock_gettime(CLOCK).try_into().expect("a monotonic clock is not negative")
}

#[cfg(not(unix))]
fn uptime() -> Duration {
    static START: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

/// Returns a number for jitter, without a system call: each `RandomState` has another key.
pub(super) fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// Maps `random` to a time from `min` to `max`.
pub(super) fn between(min: Duration, max: Duration, random: u64) -> Duration {
    min + Duration::from_micros(random % micros(max.saturating_sub(min)).saturating_add(1))
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
