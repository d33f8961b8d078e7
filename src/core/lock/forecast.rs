//! Predicts when a lock that another client holds will expire.
//!
//! A refusal includes the remaining ttl of the conflicting record on that primary. Records expire independently, and
//! the lock is available once they have expired on a quorum, whatever their tokens. This is only an estimate: the
//! holder may extend, release or be withdrawn first, and a primary's clock may run slightly faster or slower than ours.

use super::tally::{NodeId, Quorum};
use super::time::Moment;
use crate::limits::PRIMARIES;

/// When another client's lock expires on each primary, as reported to a refused attempt. Used to predict when the lock
/// will be free.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    /// For each primary, when the current holder's record expires there, or `None` if that is unknown.
    free_at: [Option<Moment>; PRIMARIES],
}

impl Forecast {
    /// The forecast of a lock's expiry before any primary has replied: every expiry time is unknown.
    pub const UNKNOWN: Self = Self { free_at: [None; PRIMARIES] };

    /// Records when the key will be free on `node`. `None` means unknown or never.
    pub fn note(&mut self, node: NodeId, free_at: Option<Moment>) {
        self.free_at[node.index()] = free_at;
    }

    /// Returns when the key will be free on a quorum, or `None` if too few primaries have reported an expiry.
    pub fn quorum_at(&self, quorum: Quorum) -> Option<Moment> {
        let mut known = [Moment::from_micros(0); PRIMARIES];
        let mut count = 0;
        for moment in quorum.nodes().filter_map(|node| self.free_at[node.index()]) {
            known[count] = moment;
            count += 1;
        }
        let known = &mut known[..count];
        known.sort_unstable();
        known.get(quorum.needed() - 1).copied()
    }
}

#[cfg(test)]
mod tests;
