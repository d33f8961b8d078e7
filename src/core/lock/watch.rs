//! How `WATCH` on a free adopted key learns that the key was taken, even if it is free again.
//!
//! A lock that has ended leaves no record, so two counters are kept next to a watched key. They only grow, which makes
//! a delayed write harmless. They are stored as fencing counters, so that a refill of any version restores them.
//!
//! | counter | raised by | to |
//! |---|---|---|
//! | `watched` | `WATCH`, before it reads the key as free | a new, higher number |
//! | `changed` | a proxy that has seen a grant on a quorum, before any reply depends on that grant | `watched` |
//!
//! The key has changed for a watcher once `changed` has reached its number.

use super::fence::FenceNumber;
use super::name::Resource;
use super::tally::{NodeId, NodeSet, Quorum};
use crate::limits::PRIMARIES;

/// One of the two counters on the primaries that implement `WATCH` for the key of an adopted lock. Each `WATCH` raises
/// `Watched` to a new number. Locking the key raises `Changed` to that number, which tells the watching client that the
/// key was modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchCounter {
    Watched,
    Changed,
}

impl WatchCounter {
    /// Returns the key prefix of this `WATCH` counter. The lock's name follows it.
    pub const fn prefix(self) -> &'static [u8] {
        match self {
            Self::Watched => b"redlock-proxy:watched:",
            Self::Changed => b"redlock-proxy:changed:",
        }
    }

    /// Returns the internal lock name under which this `WATCH` counter of `lock` is stored, in the format of a fencing
    /// counter.
    pub fn of(self, lock: &Resource) -> Resource {
        Resource::internal(&[self.prefix(), lock.as_bytes()].concat())
    }
}

/// A primary's reply to a read of a key's two `WATCH` counters. `None` means that the counter does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchVote {
    Counters { watched: Option<FenceNumber>, changed: Option<FenceNumber> },
    Unknown,
}

/// Collects the primaries' replies to one read of a key's `WATCH` counters.
#[derive(Debug, Clone, Default)]
pub struct WatchTally {
    answered: NodeSet,
    watched: [Option<FenceNumber>; PRIMARIES],
    changed: [Option<FenceNumber>; PRIMARIES],
}

impl WatchTally {
    pub fn handle_vote(&mut self, node: NodeId, vote: WatchVote) {
        if let WatchVote::Counters { watched, changed } = vote {
            self.answered.insert(node);
            self.watched[node.index()] = watched;
            self.changed[node.index()] = changed;
        }
    }

    /// Returns the primaries that have replied with the key's two `WATCH` counters.
    pub const fn answered(&self) -> NodeSet {
        self.answered
    }

    /// Returns the number that identifies a new `WATCH` of the key: higher than every `WATCH` counter that was read, or
    /// `None` if that is out of range. It is at least `clock_micros`, the current time, which keeps it above earlier
    /// numbers that have expired or reached only a minority.
    pub fn next_number(&self, clock_micros: u64) -> Option<FenceNumber> {
        let highest = self.watched.iter().chain(&self.changed).flatten().max();
        FenceNumber::new(clock_micros.max(highest.map_or(0, |number| number.value()) + 1))
    }

    /// Whether the key has changed since the `WATCH` numbered `watcher`: some primary's `changed` counter has reached
    /// that number. One reply proves a change, but false is reliable only once a quorum has replied.
    pub fn has_changed(&self, watcher: FenceNumber) -> bool {
        self.changed.iter().any(|changed| *changed >= Some(watcher))
    }

    /// The number to which the `changed` counter must be raised for every `WATCH` of the key to see a change. Returns
    /// `None` if the key is not watched, or a quorum has already reached that number.
    pub fn unnotified(&self, quorum: Quorum) -> Option<FenceNumber> {
        let watched = *self.watched.iter().flatten().max()?;
        let notified = self.changed.iter().filter(|changed| **changed >= Some(watched)).count();
        (notified < quorum.needed()).then_some(watched)
    }
}

#[cfg(test)]
mod tests;
