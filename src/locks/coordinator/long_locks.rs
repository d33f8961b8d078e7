//! Applies the members' [ages](crate::primary::members::Maturity) to requests for a ttl above `max_ttl_ms`.
//!
//! A young member's vote on such a ttl does not count in any case. The check before the round keeps a request that cannot
//! succeed from writing long records, and tells its client why.

use std::time::Duration;

use super::acquire::round::ValidityWindow;
use super::{Coordinator, NoQuorum};
use crate::limits::ROUND_MAX_DURATION;
use crate::lock::{Moment, NodeId, Resource, SafetyBounds, Ttl};
use crate::primary::operation::{Acquire, Cancelled, Exchange, KeepCounter};

impl Coordinator {
    /// Whether a quarantine would not outlast a record with this ttl.
    #[inline]
    pub(crate) fn is_long(&self, ttl: Ttl) -> bool {
        ttl > self.set.longest_short_ttl()
    }

    /// Fails if too few of the members that vote are old enough for `ttl`.
    #[inline]
    pub(crate) fn check_age(&self, ttl: Ttl) -> Result<(), NoQuorum> {
        if !self.is_long(ttl) {
            return Ok(());
        }
        self.set.maturity().and_then(|maturity| maturity.youth(ttl)).map_or(Ok(()), |it| Err(NoQuorum::young(it)))
    }

    /// Sends an acquire, unless the member is too young for it. Its vote would not count, but a later read could find the
    /// record on a quorum, and take that for a grant.
    #[inline]
    pub(crate) fn submit_acquire(&self, node: NodeId, mut acquire: Acquire, timeout: Duration) {
        if self.is_long(acquire.ttl)
            && let Some(reason) = self.set.refusal_of(node, acquire.ttl)
        {
            acquire.cancel(Cancelled::Unsent, reason);
        } else {
            self.node(node).submit(acquire.into(), timeout);
        }
    }

    /// Cuts the ttl of a renewal to what the members' ages allow.
    #[inline]
    pub(crate) fn cut_to_age(&self, ttl: Ttl) -> Ttl {
        let short = self.set.longest_short_ttl();
        if ttl <= short {
            return ttl;
        }
        self.set.maturity().map_or(short, |maturity| maturity.cut(ttl))
    }

    pub(crate) fn window(&self, started: Moment, ttl: Ttl) -> ValidityWindow {
        let short = self.set.longest_short_ttl();
        if ttl <= short {
            return ValidityWindow { started, ttl, drift: self.rules.drift, round: ROUND_MAX_DURATION };
        }

        // A member that has voted may lose its data, and vote again after its quarantine.
        let round = ROUND_MAX_DURATION.min(short.as_duration());
        ValidityWindow { started, ttl, drift: self.rules.drift.for_ttl(ttl, short.as_duration()), round }
    }

    /// Like [`window`](Self::window), for the records of an adopted lock.
    pub(crate) fn adopted_window(&self, started: Moment, ttl: Ttl) -> ValidityWindow {
        ValidityWindow { drift: self.rules.drift.for_adopted(), ..self.window(started, ttl) }
    }

    /// Makes the lock's fencing counter outlast a long extension.
    pub(super) fn keep_counter(&self, resource: &Resource, ttl: Ttl) {
        let retention = self.rules.fence_retention + ttl.as_duration();
        for (_, node) in self.nodes(self.quorum()) {
            node.submit(KeepCounter { resource: resource.clone(), retention }.into(), SafetyBounds::ROUND);
        }
    }
}
