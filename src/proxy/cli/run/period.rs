//! The periods of `--once-per`.
//!
//! A job's periods follow its schedule, and not the calendar, so they need no time zone, and no boundary falls between
//! the hosts' starts. The first start begins a period, and the next ones follow at equal intervals. A late start or a
//! late success therefore moves nothing.
//!
//! The next start may come early: by a host's clock, on a day of 23 hours, or after February. So a start in the last part
//! of a period, its *margin*, begins the next one. The periods thus settle on the schedule's earliest start.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// A period that is long enough for it has a margin that covers the change to summer time.
const SUMMER_TIME_MARGIN: Duration = Duration::from_mins(65);
const SHORTEST_WITH_SUMMER_TIME: Duration = Duration::from_hours(2);

/// The period to which a start belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) begins: Timestamp,
    /// When its margin begins.
    pub(super) ends: Timestamp,
    /// Whether it follows from the earlier one. Otherwise later starts must learn of it.
    pub(super) is_regular: bool,
}

impl Period {
    /// Returns the period of a job that starts at `start`, if an earlier period began at `earlier`.
    pub(super) fn of(start: Timestamp, length: Duration, earlier: Option<Timestamp>) -> Self {
        let without_margin = Self::without_margin(length);
        let elapsed = |earlier| start.duration_since(earlier).as_nanos().rem_euclid(length.as_nanos().cast_signed());
        let elapsed = earlier.map(|earlier| SignedDuration::from_nanos_i128(elapsed(earlier)).unsigned_abs());
        let elapsed = elapsed.filter(|elapsed| *elapsed < without_margin);

        let begins = start - elapsed.unwrap_or_default();
        Self { begins, ends: begins + without_margin, is_regular: elapsed.is_some() }
    }

    /// Returns the longest time for which a success makes the job skip.
    pub(super) fn without_margin(length: Duration) -> Duration {
        let least = if length >= SHORTEST_WITH_SUMMER_TIME { SUMMER_TIME_MARGIN } else { Duration::ZERO };
        length.saturating_sub(least.max(length / 10))
    }

    pub(super) fn time_left(self) -> Duration {
        Duration::try_from(self.ends.duration_since(Timestamp::now())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
