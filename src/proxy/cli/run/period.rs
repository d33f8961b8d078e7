//! The periods of `--once-per`.
//!
//! A job's periods follow its schedule, and not the calendar, so they need no time zone, and no boundary falls between
//! the hosts' starts. The first start begins a period, and the next ones follow at equal intervals. A late start or a
//! late success therefore moves nothing. But if several periods in a row have a late first start, the schedule is another,
//! or began with a trial by hand. The periods then move to it. Moving sooner would skip the next punctual start.
//!
//! The next start may come early: by a host's clock, on a day of 23 hours, or after February. So a start in the last part
//! of a period, its *margin*, begins the next one. The periods thus settle on the schedule's earliest start.

use std::time::Duration;

use jiff::Timestamp;

/// A period that is long enough for it has a margin that covers the change to summer time.
const SUMMER_TIME_MARGIN: Duration = Duration::from_mins(65);
const SHORTEST_WITH_SUMMER_TIME: Duration = Duration::from_hours(2);

/// The periods move at this many late ones in a row.
const LATE_PERIODS: u8 = 3;

/// The period to which a start belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) begins: Timestamp,
    /// How many periods in a row, up to this one, have had a late first start.
    pub(super) late: u8,
}

impl Period {
    /// Returns the period of a job that starts at `start`, given that of an `earlier` start.
    pub(super) fn of(start: Timestamp, length: Duration, earlier: Option<Self>) -> Self {
        let new = Self { begins: start, late: 0 };
        let Some(earlier) = earlier else { return new };
        // A waiter may have started before the job that it has waited for.
        let Ok(elapsed) = Duration::try_from(start.duration_since(earlier.begins)) else {
            return Self { begins: start, ..earlier };
        };

        let without_margin = Self::without_margin(length);
        if elapsed < without_margin {
            return earlier;
        }

        let delay = Duration::from_nanos_u128(elapsed.as_nanos() % length.as_nanos());
        let is_early = delay >= without_margin;
        let is_late = delay + without_margin >= length;
        let late = if is_late { earlier.late.saturating_add(1) } else { 0 };
        if is_early || late >= LATE_PERIODS { new } else { Self { begins: start - delay, late } }
    }

    /// Returns when its margin begins.
    fn ends(self, length: Duration) -> Timestamp {
        self.begins + Self::without_margin(length)
    }

    /// Returns the longest time for which a success makes the job skip.
    pub(super) fn without_margin(length: Duration) -> Duration {
        let least = if length >= SHORTEST_WITH_SUMMER_TIME { SUMMER_TIME_MARGIN } else { Duration::ZERO };
        length.saturating_sub(least.max(length / 10))
    }

    pub(super) fn time_left(self, length: Duration) -> Duration {
        Duration::try_from(self.ends(length).duration_since(Timestamp::now())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
