//! The durations that are part of a safety argument. Every other wait may last for as long as it is useful.
//!
//! Proxies may differ in `node_timeout_ms`, so no proof rests on it. Each bound has two sides, which meet at
//! [`PROMPT`](SafetyBounds::PROMPT): a proxy takes at most that long, and allows the others at least that long.
//!
//! That time is 500 ms. A proxy's *allowance* for the others' delays is 500 ms, or its own `node_timeout_ms` if that is
//! longer. A release that takes longer adds a round that blocks repairs.
//!
//! The argument needs these inequalities, where drift(t) is t × `clock_drift_factor`:
//!
//! 1. Validity + elapsed time + drift(ttl) + 2 ms ≤ ttl (`Validity::at`).
//! 2. An adopted record's validity at the reply ≥ the requested ttl (`Drift::life_for`).
//! 3. The quarantine ≥ t + drift(t), where t is `max_ttl_ms` + the time for an adopted lock's reply (under 500 ms),
//!    and 5 s more with Sentinel or host names (`Membership::quarantine`).
//! 4. The time from a loss to its grace period ≥ the longest round (5 s) + drift(5 s) (`SafetyBounds::grace_delay`).
//! 5. A copy's ttl ≥ t, the longest time left on a source. Up to 5 minutes, it is also ≥ min(t + drift(t), quarantine)
//!    (`refill::agreed`).
//! 6. A grant's delay, and a resuming member's wait, ≥ the clock's gain (`Membership::grant_delay`, `Attempt::resume`).
//! 7. A repair's wait ≥ twice the longest release that leaves no tombstone (`SafetyBounds::remote_release`).
//! 8. The wait after a change of the members ≥ `members_memory_ms` + its drift (`SafetyBounds::outlast`).
//! 9. A tombstone's ttl ≥ the longest time left on a record of its grant + drift + a slow write's margin (10 s) + the
//!    longest round (`Coordinator::tombstone_ttl`).
//! 10. A stray's guard + drift < the shortest wait before a refill, 500 ms (`RepairStep::condemn`).
//! 11. A member's age ≥ t + drift(t), if its vote counts for a long ttl t (`Maturity::wait_for`).
//! 12. The duration of a round for a long ttl ≤ the quarantine (`Coordinator::window`).
//!
//! Only canaries check 6, 9 and 12. Unit tests assert the others.

use core::time::Duration;

use super::time::{Drift, Ttl};

/// Maximum duration of a round: a vote that is read later does not count. Every proxy's refills and grace periods
/// rely on this bound, so it can never be raised.
pub const ROUND_MAX_DURATION: Duration = Duration::from_secs(5);
/// The delay of a primary's reply for which repairs and quarantines allow, whatever the `node_timeout_ms` of the proxy that
/// waits for it. All proxies rely on this value, so it can never change.
pub const PROMPT_REPLY: Duration = Duration::from_millis(500);
/// The fixed part of the allowance for clock drift, in milliseconds. It is added to the part that is proportional to a
/// lock's ttl.
pub const DRIFT_MARGIN_MS: u64 = 2;
/// How far a primary's clock may run ahead of the expected time, beyond the drift allowance and the uncertainty of a
/// round trip, before it is considered to have jumped forward.
pub const CLOCK_STEP: Duration = Duration::from_millis(50);
/// How much a majority's clocks may gain, by steps or in a restart, before their records count as lost.
pub const CLOCK_GAIN: Duration = Duration::from_secs(2);
/// For how long after an operator's statement that no lock is held the proxy may still end a quarantine because of it.
pub const WAIVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a master votes after it was last confirmed. Several queries fit into it.
pub const SENTINEL_CONFIRMATION: Duration = Duration::from_secs(5);
/// How long a server may still vote after the resolver has begun to show that its name has moved.
pub const NAME_MOVE_TIME: Duration = Duration::from_secs(5);

/// The time limits on which mutual exclusion and the finality of a release depend.
#[derive(Debug, Clone, Copy)]
pub struct SafetyBounds {
    pub node_timeout: Duration,
    pub drift: Drift,
}

impl SafetyBounds {
    /// How long a round counts votes.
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

    /// Whether no other proxy can have repaired a lock of this `age`, even with a fast clock.
    pub fn precedes_repairs(self, age: Duration) -> bool {
        age + 2 * self.drift.during(self.remote_repair()) < self.remote_repair()
    }

    /// How long a repair's guard lasts: for its wait, and for the read and the write after that.
    pub fn repair_guard(self) -> Duration {
        self.remote_release() + Self::ROUND
    }

    /// How much longer than `max_ttl` a client may rely on an adopted lock's record, since it counts from the reply. A
    /// quarantine allows for that time on a clock that may be fast.
    pub fn adopted_reply(self) -> Duration {
        self.taken().min(Self::PROMPT.saturating_sub(self.drift.during(Self::PROMPT)))
    }

    /// Returns the longest ttl of a record that a quarantine outlasts. It exceeds `max_ttl`, because an adopted lock's client
    /// counts on its whole ttl from the moment of the reply.
    pub fn longest_short_record(self, max_ttl: Ttl) -> Ttl {
        let taking_ms = u64::try_from(self.adopted_reply().as_millis()).unwrap_or(u64::MAX);
        Ttl::clamped(self.drift.life_for(max_ttl.as_millis(), taking_ms))
    }

    /// How long after a loss a grace period may begin: until no [round](Self::ROUND) of any proxy counts a lost vote.
    pub fn grace_delay(self) -> Duration {
        self.outlast(Self::ROUND)
    }

    /// How long to wait until `time` has passed for another proxy. Its clock may be slow, and this one's fast.
    pub fn outlast(self, time: Duration) -> Duration {
        time + 2 * self.drift.during(time)
    }

    /// How long a primary that has lost data must not vote: until no client of any proxy relies on a short lock that it may
    /// have lost, [adopted](Self::adopted_reply) or not.
    pub fn quarantine(self, max_ttl: Ttl) -> Duration {
        Duration::from_millis(max_ttl.as_millis() + self.drift.of(max_ttl)) + self.allowed()
    }
}

#[cfg(test)]
mod tests;
