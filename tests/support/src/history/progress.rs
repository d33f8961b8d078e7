//! Liveness checker: verifies that locks are granted, and that grants resume soon after faults are healed.
//!
//! A proxy that grants nothing satisfies mutual exclusion trivially, so a history must also show progress.

use std::fmt;
use std::time::Duration;

use super::History;

/// An interval in which a key was not granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stall {
    /// The key.
    pub key: String,
    /// The last grant before the stall, or the start of the checked period.
    pub from: Duration,
    /// The first grant after the stall, or the end of the checked period.
    pub to: Duration,
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: no grant from {:?} to {:?}", self.key, self.from, self.to)
    }
}

/// Whether grants have resumed since the faults were healed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Every key has been granted again. Holds the time that the slowest key took.
    Resumed(Duration),
    /// Some keys have not been granted yet, but the deadline has not passed.
    Awaited,
    /// These keys were not granted by the deadline.
    Stalled(Vec<Stall>),
}

impl History {
    /// Returns the first gap longer than `window`, between `from` and `to`, in which no grant of `key` arrived.
    pub fn stall(&self, key: &str, window: Duration, from: Duration, to: Duration) -> Option<Stall> {
        let grants = self.grants.iter().filter(|grant| grant.key == key);
        let mut arrivals: Vec<Duration> = grants.map(|grant| grant.answers[0].arrived).collect();
        arrivals.retain(|arrival| (from..=to).contains(arrival));
        arrivals.sort_unstable();
        arrivals.push(to);
        let mut last = from;
        for arrival in arrivals {
            if arrival.saturating_sub(last) > window {
                return Some(Stall { key: key.to_owned(), from: last, to: arrival });
            }
            last = arrival;
        }
        None
    }

    /// Checks, as of `now`, whether each key was granted within `bound` after the faults were healed at `healed`.
    /// Clients must be requesting all of `keys`.
    pub fn progress(&self, keys: &[String], healed: Duration, bound: Duration, now: Duration) -> Progress {
        let first = |key: &String| {
            let arrivals = self.grants.iter().filter(|grant| grant.key == *key).map(|grant| grant.answers[0].arrived);
            arrivals.filter(|arrived| (healed..=now).contains(arrived)).min()
        };
        let (mut last, mut awaited, mut stalled) = (healed, false, Vec::new());
        for key in keys {
            let granted = first(key);
            let to = granted.unwrap_or(now);
            if to.saturating_sub(healed) > bound {
                stalled.push(Stall { key: key.clone(), from: healed, to });
            }
            awaited |= granted.is_none();
            last = last.max(to);
        }
        match (stalled.is_empty(), awaited) {
            (false, _) => Progress::Stalled(stalled),
            (true, true) => Progress::Awaited,
            (true, false) => Progress::Resumed(last.saturating_sub(healed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Answer;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn granted(grants: &[(&str, u64)]) -> History {
        let mut history = History::new();
        for (key, arrived) in grants {
            let answer = Answer { sent: ms(arrived - 1), arrived: ms(*arrived), validity: ms(5) };
            history.granted("one", *key, answer);
        }
        history
    }

    #[test]
    fn a_time_without_grants_is_found() {
        let history = granted(&[("job", 10), ("job", 50), ("job", 200)]);
        assert_eq!(history.stall("job", ms(150), ms(0), ms(300)), None);
        let stall = history.stall("job", ms(100), ms(0), ms(300)).expect("150 ms without a grant");
        assert_eq!(stall.to_string(), "job: no grant from 50ms to 200ms");
        let end = history.stall("job", ms(160), ms(0), ms(400)).expect("the end counts");
        assert_eq!((end.from, end.to), (ms(200), ms(400)));
        assert!(history.stall("other", ms(100), ms(0), ms(101)).is_some());
    }

    #[test]
    fn every_key_has_to_be_granted_again_and_in_time() {
        let keys = ["job", "other"].map(str::to_owned);
        let history = granted(&[("job", 10), ("other", 20), ("job", 110), ("other", 160), ("job", 170)]);
        let progress = |bound, now| history.progress(&keys, ms(100), ms(bound), ms(now));
        assert_eq!(progress(60, 200), Progress::Resumed(ms(60)));
        // Grants that arrive after `now` are ignored.
        assert_eq!(progress(60, 150), Progress::Awaited);
        let late = |to| Progress::Stalled(vec![Stall { key: "other".to_owned(), from: ms(100), to: ms(to) }]);
        assert_eq!(progress(40, 150), late(150));
        assert_eq!(progress(40, 200), late(160), "too late is not in time");
    }

    #[test]
    fn grants_before_healing_are_not_progress() {
        let keys = ["job".to_owned()];
        let history = granted(&[("job", 99)]);
        assert_eq!(history.progress(&keys, ms(100), ms(50), ms(150)), Progress::Awaited);
        assert!(matches!(history.progress(&keys, ms(100), ms(50), ms(151)), Progress::Stalled(_)));
    }
}
