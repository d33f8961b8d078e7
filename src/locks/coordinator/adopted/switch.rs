//! Keeps the switch of a pending pattern on the primaries, since the upstream may be a cache.
//!
//! A switch is a pair of [`WatchCounter`]s, and is set while `watched` is ahead of `changed`. So refills of any version
//! restore it, and a primary that has missed its clearing cannot bring it back.
//!
//! Applications with different upstreams may share the primaries. So a *claim*, a further counter, names each upstream for
//! which the switch holds, and one without a name shows that there are claims. 0.8 writes none, and its switch holds for all.
//! A claim has the number of its switch, and so ends with it.

use std::time::Duration;

use crate::coordinator::Coordinator;
use crate::lock::{FenceNumber, Resource, WatchCounter};

const RETENTION: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Each error is the reason why the primaries have not decided.
impl Coordinator {
    /// Returns `None` if the switch is not set, and otherwise whether it holds for `upstream`.
    pub async fn read_switch(&self, pattern: &[u8], upstream: &str) -> Result<Option<bool>, String> {
        let switch = self.read_counters(&switch_of(pattern)).await.map_err(|reason| reason.to_string())?;
        let is_current = |number: Option<FenceNumber>| number.is_some_and(|set_at| !switch.has_changed(set_at));
        if !is_current(switch.unnotified(self.quorum())) {
            return Ok(None);
        }

        let has_claims = is_current(self.number_of(&claim_of(pattern, "")).await?);
        Ok(Some(!has_claims || is_current(self.number_of(&claim_of(pattern, upstream)).await?)))
    }

    pub async fn set_switch(&self, pattern: &[u8], upstream: &str) -> Result<(), String> {
        let number = self.next_number_of(&switch_of(pattern)).await?;
        for pair in [claim_of(pattern, upstream), claim_of(pattern, ""), switch_of(pattern)] {
            self.raise_pair(WatchCounter::Watched, &pair, number, RETENTION).await?;
        }
        Ok(())
    }

    /// Extends a switch to another name of its upstream. One that has been cleared meanwhile stays so.
    pub async fn claim_switch(&self, pattern: &[u8], upstream: &str) -> Result<(), String> {
        let Some(number) = self.number_of(&switch_of(pattern)).await? else { return Ok(()) };
        self.raise_pair(WatchCounter::Watched, &claim_of(pattern, upstream), number, RETENTION).await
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
        self.raise_pair(counter, pair, self.next_number_of(pair).await?, retention).await
    }

    async fn number_of(&self, pair: &Resource) -> Result<Option<FenceNumber>, String> {
        Ok(self.read_counters(pair).await.map_err(|reason| reason.to_string())?.unnotified(self.quorum()))
    }

    async fn next_number_of(&self, pair: &Resource) -> Result<FenceNumber, String> {
        let counters = self.read_counters(pair).await.map_err(|reason| reason.to_string())?;
        let clock_micros = self.wall_clock_ms().unwrap_or(0).saturating_mul(1_000);
        Ok(counters.next_number(clock_micros).ok_or("NOQUORUM the primaries' clocks are wrong")?)
    }

    async fn raise_pair(
        &self,
        counter: WatchCounter,
        pair: &Resource,
        number: FenceNumber,
        retention: Duration,
    ) -> Result<(), String> {
        self.raise_counter_for(counter, pair, number, retention).await.map(drop).map_err(|reason| reason.to_string())
    }
}

fn switch_of(pattern: &[u8]) -> Resource {
    Resource::reserved(&[b"switch:", pattern].concat())
}

fn claim_of(pattern: &[u8], upstream: &str) -> Resource {
    Resource::reserved(&[b"switched:", upstream.as_bytes(), b":", pattern].concat())
}
