//! Retries during a membership change.

use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::limits::MEMBERS_SETTLE;

/// A backoff with a time limit, for retries during a membership change, which takes a few round trips.
#[derive(Debug, Clone)]
pub(crate) struct MembershipBackoff {
    backoff: Backoff,
    began: Option<Instant>,
}

impl Default for MembershipBackoff {
    fn default() -> Self {
        Self { backoff: Backoff::new(Duration::from_millis(1)), began: None }
    }
}

impl MembershipBackoff {
    /// Returns the next delay, or `None` once the time allowed for retries has passed.
    pub(super) fn next(&mut self) -> Option<Duration> {
        let has_time = self.began.get_or_insert_with(Instant::now).elapsed() < MEMBERS_SETTLE;
        has_time.then(|| self.backoff.next_delay())
    }

    /// Sleeps for the next delay. Returns false, without sleeping, once the time allowed for retries has passed.
    pub(crate) async fn pause(&mut self) -> bool {
        let Some(wait) = self.next() else { return false };
        tokio::time::sleep(wait).await;
        true
    }
}
