//! Detects when a primary's clock gains on the proxy's by more than the drift allowance, by a jump or gradually. No
//! I/O.
//!
//! Records expire by the primary's clock. A clock that jumps forward or runs fast expires them early, which is a data
//! loss like any other. A reading bounds that clock's offset from ours only to within a round trip. Each reading's
//! *lower* bound is compared with the tightest *upper* bound of all earlier readings, widened by the drift allowed
//! since (a one-sided CUSUM).
//!
//! The difference is the largest excess over the allowance in any interval that ends now, so it bounds how early a lock
//! of any ttl has expired. Drift within the allowance never adds to it, and a clock that was slow earns no credit.

use core::time::Duration;

use crate::limits::CLOCK_STEP;
use crate::lock::{Drift, Moment};

/// A clock counts as watched while its readings would reveal any step that is larger than this.
pub(super) const RESOLUTION: Duration = Duration::from_millis(300);

/// A reading of a server's clock, with the times at which the request was sent and answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClockReading {
    /// The server's Unix time, in microseconds.
    pub micros: u64,
    pub asked: Moment,
    pub answered: Moment,
}

impl ClockReading {
    fn round_trip(self) -> Duration {
        self.answered.since(self.asked)
    }

    /// Returns by how much this reading leaves the clock's offset open at `moment`.
    fn uncertainty(self, moment: Moment, drift: Drift) -> Duration {
        self.round_trip() + 2 * drift.during(moment.since(self.asked))
    }

    /// Returns by how much `later` lowers the upper bound on the offset that the clock had at this reading.
    fn overestimate(self, later: Self, drift: Drift) -> Duration {
        let elapsed = later.asked.since(self.asked);
        (Duration::from_micros(self.micros) + elapsed)
            .saturating_sub(Duration::from_micros(later.micros) + drift.during(elapsed))
    }

    /// Returns the least that the clock has gained since `earlier`, beyond the allowance for drift.
    pub(super) fn gain_since(self, earlier: Self, drift: Drift) -> Duration {
        let elapsed = self.answered.since(earlier.asked);
        Duration::from_micros(self.micros.saturating_sub(earlier.micros))
            .saturating_sub(elapsed + drift.during(elapsed))
    }
}

/// The bounds on how much a clock has gained beyond the allowance for drift.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Gain {
    pub(crate) least: Duration,
    pub(crate) most: Duration,
    /// The reading whose round trip is part of `most`, if that was long, as after a stall.
    pub(crate) slow_reading: Option<ClockReading>,
}

impl Gain {
    /// Lowers `most` by as much of a long round trip as a `later` reading of the same clock shows to be no gain.
    pub(crate) fn narrow(&mut self, later: ClockReading, drift: Drift) {
        let Some(slow) = self.slow_reading.filter(|slow| slow.answered <= later.asked) else { return };
        let excess = slow.overestimate(later, drift);
        // More than that is a step back, which does not revive the records that have expired.
        if excess <= slow.round_trip() && later.round_trip() < slow.round_trip() / 2 {
            self.most = self.most.saturating_sub(excess).max(self.least);
            self.slow_reading = Some(later).filter(|it| it.round_trip() > CLOCK_STEP);
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ClockWatch {
    drift: Drift,
    ceiling: Option<Ceiling>,
    /// Set while the clock is gradually gaining. A reading below this bound shows that it has stopped.
    gaining: Option<Ceiling>,
    /// The latest reading, unless that was so slow that an earlier one bounds the offset better.
    sharpest: Option<ClockReading>,
    /// The server's time since which its clock has been watched, and has not stepped.
    steady_since: u64,
    /// Whether that holds up to the latest reading.
    is_watched: bool,
}

/// An upper bound on how far the server's clock is ahead of the proxy's, from a single reading.
///
/// It is stored unchanged, and the drift allowance is added when it is used. Adding it at every reading would grant the
/// allowance several times for overlapping round trips, and round it up each time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Ceiling {
    offset_micros: i128,
    since: Moment,
}

impl Ceiling {
    /// The largest lead, in microseconds, that the allowed `drift` can explain at `moment`.
    fn at(self, moment: Moment, drift: Drift) -> i128 {
        self.offset_micros + micros(drift.during(moment.since(self.since)))
    }
}

impl ClockWatch {
    pub(crate) fn new(drift: Drift) -> Self {
        Self { drift, ceiling: None, gaining: None, sharpest: None, steady_since: u64::MAX, is_watched: false }
    }

    /// Forgets all readings.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.drift);
    }

    /// Notes a gap before the next reading. The clock is not known to have been steady in it.
    pub(super) fn interrupt(&mut self) {
        self.steady_since = u64::MAX;
    }

    /// Returns the bounds on an excess of more than `CLOCK_STEP`, and then measures from zero again.
    pub(crate) fn observe(&mut self, reading: ClockReading) -> Option<Gain> {
        let offset = |moment: Moment| i128::from(reading.micros) - i128::from(moment.as_micros());
        let previous = *self.sharpest.get_or_insert(reading);
        let fresh = Ceiling { offset_micros: offset(reading.asked), since: reading.asked };
        let ceiling = *self.ceiling.get_or_insert(fresh);
        let excess = offset(reading.answered) - ceiling.at(reading.answered, self.drift);
        let has_stepped = excess > micros(CLOCK_STEP);

        let threshold = micros(CLOCK_STEP) / 4;
        if excess > threshold && (!has_stepped || self.gaining.is_some()) {
            self.gaining =
                Some(Ceiling { offset_micros: offset(reading.answered) - threshold, since: reading.answered });
        }
        self.gaining.take_if(|gaining| fresh.offset_micros < gaining.at(reading.asked, self.drift));

        if has_stepped || fresh.offset_micros < ceiling.at(reading.asked, self.drift) {
            self.ceiling = Some(fresh);
        }

        let uncertainty = |it: ClockReading| it.uncertainty(reading.answered, self.drift);
        let has_stepped_back = || previous.overestimate(reading, self.drift) > previous.round_trip();
        self.is_watched = CLOCK_STEP + reading.round_trip() + uncertainty(previous) <= RESOLUTION;
        if has_stepped
            || reading.round_trip() <= CLOCK_STEP
            || uncertainty(reading) <= uncertainty(previous)
            || has_stepped_back()
        {
            self.sharpest = Some(reading);
            let is_steady = self.is_watched && !has_stepped;
            self.steady_since = if is_steady { self.steady_since.min(reading.micros) } else { reading.micros };
        }

        has_stepped.then(|| {
            let least = Duration::from_micros(u64::try_from(excess).unwrap_or(u64::MAX));
            // The clock may have been slow since the previous reading, and have stepped just now.
            let most = least + reading.round_trip() + uncertainty(previous);
            Gain { least, most, slow_reading: Some(reading).filter(|it| it.round_trip() > CLOCK_STEP) }
        })
    }

    /// Returns the server's time in the reading with which the next one is compared.
    pub(super) fn baseline_micros(&self) -> Option<u64> {
        self.sharpest.map(|reading| reading.micros)
    }

    /// Whether the clock has made no step above [`RESOLUTION`] between this time of the server and the latest reading.
    pub(super) fn is_steady_since(&self, micros: u64) -> bool {
        self.is_watched && !self.is_gaining() && self.steady_since <= micros
    }

    /// Returns whether the primary's clock is gradually gaining on the proxy's by more than the drift allowance. This
    /// reveals a slow proxy clock: all primaries then gain, although each reaches the limit for a clock jump at a
    /// different moment.
    pub(crate) fn is_gaining(&self) -> bool {
        self.gaining.is_some()
    }
}

fn micros(duration: Duration) -> i128 {
    i128::try_from(duration.as_micros()).unwrap_or(i128::MAX)
}

#[cfg(test)]
mod tests;
