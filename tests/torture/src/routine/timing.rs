//! The delays that a round has configured, and the stalls that the machine has added.

use std::time::Duration;

use super::periods::{Period, length, overlap};

/// The part of R that allows for scheduling. What a local round trip takes beyond it is a stall.
pub(super) const SCHEDULING: Duration = Duration::from_millis(25);
/// For how long timeouts and reconnects show the effects of a stall.
const RECOVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Timing {
    /// The round trip between two sites.
    pub(super) distance: Duration,
    /// What a slow member has added to that, if its votes still counted.
    pub(super) slowdowns: Vec<(Period, Duration)>,
    /// Disjoint and in order.
    pub(super) stalls: Vec<Period>,
}

impl Timing {
    /// Returns R, which no measurement affects.
    pub(super) fn round_trip(&self, period: &Period) -> Duration {
        let added = self.slowdowns.iter().filter(|(during, _)| overlap(during, period)).map(|(_, delay)| *delay);
        self.distance + added.max().unwrap_or_default() + SCHEDULING
    }

    /// Whether stalls fill a third of the period and of the second before it.
    pub(super) fn is_starved(&self, period: &Period) -> bool {
        let period = period.start.saturating_sub(RECOVERY)..period.end;
        let within = |stall: &Period| length(&(stall.start.max(period.start)..stall.end.min(period.end)));
        self.stalls_in(&period).map(within).sum::<Duration>() > length(&period) / 3
    }

    pub(super) fn longest_stall(&self, period: &Period) -> Duration {
        self.stalls_in(period).map(length).max().unwrap_or_default()
    }

    fn stalls_in(&self, period: &Period) -> impl Iterator<Item = &Period> {
        let first = self.stalls.partition_point(|stall| stall.end < period.start);
        self.stalls[first..].iter().take_while(|stall| stall.start <= period.end)
    }
}
