//! The hybrid logical clock that orders the waiters of all proxies.
//!
//! It is never behind the median of the members' clocks, nor behind any time in a notice. While it is ahead of that
//! median it runs slightly slow, and so returns to the time that a proxy would have if it started now.

use core::time::Duration;

use super::time::Moment;

/// The clock loses this fraction of the elapsed time, which is more than the default allowance for drift.
const SLOWNESS: u32 = 64;

/// A reading of an [`ArrivalClock`], in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Arrival(pub u64);

impl Arrival {
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns a time between this one and the clock's next reading.
    #[must_use]
    pub const fn just_after(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

#[derive(Debug, Clone, Default)]
pub struct ArrivalClock {
    last: Option<(Arrival, Moment)>,
}

impl ArrivalClock {
    /// Returns a time that is later than all before. `median_micros` is the members' Unix time, if it is known.
    pub fn tick(&mut self, median_micros: Option<u64>, now: Moment) -> Arrival {
        let median = Arrival(0).after(Duration::from_micros(median_micros.unwrap_or(0)));
        let next = self.last.map_or(median, |(last, _)| last.after(Duration::from_micros(1)));
        self.observe(median.max(next), now)
    }

    /// Advances the clock to at least `time`, and returns its reading.
    pub fn observe(&mut self, time: Arrival, now: Moment) -> Arrival {
        let (last, read_at) = self.last.unwrap_or((time, now));
        let time = time.max(last.after(now.since(read_at) / SLOWNESS * (SLOWNESS - 1)));
        self.last = Some((time, now.max(read_at)));
        time
    }
}

#[cfg(test)]
mod tests;
