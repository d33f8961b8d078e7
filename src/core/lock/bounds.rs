//! The durations that are part of a safety argument. Every other wait may last for as long as it is useful.
//!
//! Proxies may differ in `node_timeout_ms`, so no proof rests on it. Each bound has two sides, which meet at
//! [`PROMPT`](SafetyBounds::PROMPT): a proxy takes at most that long, and allows the others at least that long. Versions
//! up to 0.5 use their own timeout on both sides, so each side also covers an older proxy with the same setting.

use core::time::Duration;

use super::time::{Drift, Ttl};
use crate::limits::{PROMPT_REPLY, ROUND_MAX_DURATION};

/// The time limits on which mutual exclusion and the finality of a release depend.
#[derive(Debug, Clone, Copy)]
pub struct SafetyBounds {
    pub node_timeout: Duration,
    pub drift: Drift,
}

impl SafetyBounds {
    /// How long a round counts votes. A refill waits for the rounds of older proxies by this bound.
    pub const ROUND: Duration = ROUND_MAX_DURATION;
    /// The delay of a reply for which every proxy allows.
    pub const PROMPT: Duration = PROMPT_REPLY;

    fn taken(self) -> Duration {
        self.node_timeout.min(Self::PROMPT)
    }

    fn allowed(self) -> Duration {
        self.node_timeout.max(Self::PROMPT)
    }

    /// Whether a repair may have [waited](Self::remote_release) too briefly for a release that `took` this long. No
    /// release counts votes for longer than `node_timeout`.
    pub fn outlasts_repairs(self, took: Duration) -> bool {
        took.min(self.node_timeout) > Self::PROMPT
    }

    /// How long a repair waits for a release through another proxy, allowing for that proxy's clock.
    pub fn remote_release(self) -> Duration {
        2 * self.allowed()
    }

    /// The least time that another proxy's repair takes from its claim to its write.
    pub fn remote_repair(self) -> Duration {
        2 * self.taken()
    }

    /// How much longer than `max_ttl` a client may rely on an adopted lock's record, since it counts from the reply.
    pub fn adopted_reply(self) -> Duration {
        self.taken()
    }

    /// How long after a loss a grace period may begin: until no [round](Self::ROUND) of any proxy counts a lost vote.
    pub fn grace_delay(self) -> Duration {
        Self::ROUND + 2 * self.drift.during(Self::ROUND)
    }

    /// How long a primary that has lost data must not vote: until no client of any proxy relies on a lock that it may
    /// have lost, [adopted](Self::adopted_reply) or not.
    pub fn quarantine(self, max_ttl: Ttl) -> Duration {
        Duration::from_millis(max_ttl.as_millis() + self.drift.of(max_ttl)) + self.allowed()
    }
}

#[cfg(test)]
mod tests;
