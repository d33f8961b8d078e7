//! The durations that are part of a safety argument. Every other wait may last for as long as it is useful.

use core::time::Duration;

use super::time::{Drift, Ttl};
use crate::limits::ROUND_MAX_DURATION;

/// The time limits on which mutual exclusion and the finality of a release depend.
#[derive(Debug, Clone, Copy)]
pub struct SafetyBounds {
    pub node_timeout: Duration,
    pub drift: Drift,
}

impl SafetyBounds {
    /// How long a round counts votes. A refill waits for the rounds of older proxies by this bound.
    pub const ROUND: Duration = ROUND_MAX_DURATION;

    /// How late a reply may be that a record is absent. A [quarantine](Self::quarantine) outlasts the longest lock by
    /// only this much, so a later reply may come from a primary that has lost the record and votes again.
    pub fn absence(self) -> Duration {
        self.node_timeout
    }

    /// How long a release counts votes. Without a limit, no repair could [wait](Self::remote_release) for its end.
    pub fn release(self) -> Duration {
        self.node_timeout
    }

    /// How long a release through another proxy may count votes, allowing for that proxy's clock.
    pub fn remote_release(self) -> Duration {
        2 * self.release()
    }

    /// How long after a loss a grace period may begin: until no [round](Self::ROUND) of any proxy counts a lost vote.
    pub fn grace_delay(self) -> Duration {
        Self::ROUND + 2 * self.drift.during(Self::ROUND)
    }

    /// How long a primary that has lost data must not vote: until every lock that it may have lost has expired, and
    /// no [reply about its absence](Self::absence) counts any more.
    pub fn quarantine(self, max_ttl: Ttl) -> Duration {
        Duration::from_millis(max_ttl.as_millis() + self.drift.of(max_ttl)) + self.absence()
    }
}
