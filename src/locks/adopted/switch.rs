//! Keeps the switch of a pending pattern on the primaries.
//!
//! A switch is a pair of [`WatchCounter`]s, and is set while `watched` is ahead of `changed`. So refills
//! restore it, and a primary that has missed its clearing cannot bring it back.

use std::time::Duration;

use super::AdoptedLocks;
use crate::lock::{Resource, WatchCounter};

const RETENTION: Duration = Duration::from_hours(365 * 24);

/// Each error is the reason why the primaries have not decided.
impl AdoptedLocks {
    pub async fn is_switched(&self, pattern: &[u8]) -> Result<bool, String> {
        let counters = self.read_counters(&switch_of(pattern)).await.map_err(|reason| reason.to_string())?;
        Ok(counters.unnotified(self.coordinator.quorum()).is_some_and(|set_at| !counters.has_changed(set_at)))
    }

    pub async fn set_switch(&self, pattern: &[u8]) -> Result<(), String> {
        self.advance(WatchCounter::Watched, &switch_of(pattern), RETENTION).await
    }

    pub async fn clear_switch(&self, pattern: &[u8]) -> Result<(), String> {
        self.advance(WatchCounter::Changed, &switch_of(pattern), RETENTION).await
    }

    /// Fails unless a quorum votes and stores a new key, as a grant needs.
    pub async fn check_can_grant(&self) -> Result<(), String> {
        self.advance(WatchCounter::Watched, &Resource::reserved(b"trial"), Duration::from_millis(1)).await
    }

    /// Raises one counter of a pair above both.
    async fn advance(&self, counter: WatchCounter, pair: &Resource, retention: Duration) -> Result<(), String> {
        let counters = self.read_counters(pair).await.map_err(|reason| reason.to_string())?;
        let clock_micros = self.coordinator.wall_clock_ms().unwrap_or(0).saturating_mul(1_000);
        let number = counters.next_number(clock_micros).ok_or("NOQUORUM the primaries' clocks are wrong")?;
        self.raise_counter_for(counter, pair, number, retention).await.map(drop).map_err(|reason| reason.to_string())
    }
}

fn switch_of(pattern: &[u8]) -> Resource {
    Resource::reserved(&[b"switch:", pattern].concat())
}
