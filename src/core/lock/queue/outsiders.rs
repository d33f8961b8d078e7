//! Fairness towards *outsiders*: the waiters of proxies that cannot publish, which take no part in the queue. They would
//! never find a busy lock free, so a queue pauses after a [`Streak`] of grants.

use core::time::Duration;

use crate::limits::{CONSECUTIVE_GRANTS, QUEUE_RETRY_FIRST};
use crate::lock::Moment;

/// The minimum duration of a streak.
const STREAK: Duration = Duration::from_secs(1);
/// The pause after a streak, while notices work.
pub(super) const SHORT_PAUSE: Duration = Duration::from_millis(5);
/// The pause if notices do not work here, and so probably at no proxy. All other waiters then poll.
pub(super) const LONG_PAUSE: Duration = QUEUE_RETRY_FIRST.checked_div(2).expect("not zero");

/// The grants to a lock's queue since an outsider last had a chance.
#[derive(Debug, Clone, Copy)]
pub(super) struct Streak {
    pub(super) grants: u32,
    since: Moment,
}

impl Streak {
    pub(super) fn new(since: Moment) -> Self {
        Self { grants: 0, since }
    }

    /// Ends the streak, and returns true, if it is time for a pause.
    pub(super) fn end_if_due(&mut self, now: Moment) -> bool {
        let is_due = self.grants >= CONSECUTIVE_GRANTS && now.since(self.since) >= STREAK;
        if is_due {
            *self = Self::new(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streak_needs_enough_grants_and_time() {
        let at = |ms: u64| Moment::from_micros(ms * 1_000);
        let mut streak = Streak::new(at(0));
        streak.grants = CONSECUTIVE_GRANTS - 1;
        assert!(!streak.end_if_due(at(9_000)));

        streak.grants += 1;
        assert!(!streak.end_if_due(at(999)));
        assert!(streak.end_if_due(at(1_000)));
        assert!(!streak.end_if_due(at(9_000)), "a new streak has begun");
    }
}
