//! Interval arithmetic on the times of a round.

use std::ops::Range;
use std::time::Duration;

pub(super) type Period = Range<Duration>;

pub(super) fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}

pub(super) fn length(period: &Period) -> Duration {
    period.end.saturating_sub(period.start)
}

/// Returns disjoint periods in order. An empty period remains, as an instant.
pub(super) fn union(periods: impl IntoIterator<Item = Period>) -> Vec<Period> {
    let mut periods = Vec::from_iter(periods);
    periods.sort_by_key(|period| period.start);

    let mut merged: Vec<Period> = Vec::new();
    for period in periods {
        match merged.last_mut() {
            Some(last) if period.start <= last.end => last.end = last.end.max(period.end),
            _ => merged.push(period),
        }
    }
    merged
}

/// Returns the parts of `whole` between the periods of a [`union`].
pub(super) fn gaps(whole: &Period, union: &[Period]) -> Vec<Period> {
    let mut gaps = Vec::new();
    let mut start = whole.start;
    for period in union.iter().filter(|period| overlap(period, whole)) {
        gaps.push(start..period.start);
        start = period.end;
    }
    gaps.push(start..whole.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}
