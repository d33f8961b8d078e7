//! Fairness towards waiters that take no part in the queue: those of proxies of 0.6 or older, and of proxies that
//! cannot publish. They would never find a busy lock free, so a queue pauses after a [`Streak`] of grants.
//!
//! An older proxy announces only that it is *waiting*. If readers block its writer, it repeats *kept out* until that
//! writer is *let in*, and no new readers are admitted meanwhile. Both notices are delivered through every primary, and
//! a copy may arrive late. A writer therefore counts as kept out while that is the latest notice on enough primaries.
//!
//! Current proxies send these three notices as one sender, [`CURRENT_PROXIES`], and ignore that sender.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::limits::{CONSECUTIVE_GRANTS, QUEUE_RETRY_FIRST, REMOTE_WAITER_LOCKS, REMOTE_WAITER_TTL, REMOTE_WRITERS};
use crate::lock::{Moment, NodeId, NodeSet, Resource};

/// The sender of the notices that are meant only for older proxies.
pub const CURRENT_PROXIES: u64 = u64::MAX;

/// The minimum duration of a streak, and the pause after it, if no outsider is known.
const BLIND_STREAK: Duration = Duration::from_secs(1);
pub(super) const BLIND_PAUSE: Duration = Duration::from_millis(5);

/// The grants to a lock's queue since an outsider last had a chance.
#[derive(Debug, Clone, Copy)]
pub(super) struct Streak {
    pub(super) grants: u32,
    since: Moment,
}

/// What a proxy knows about outsiders that wait for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outsiders {
    /// An older proxy waits, and tries when it is told of a release.
    Announced,
    /// Notices do not work here, and so probably at no proxy. Their waiters poll.
    Possible,
    Unlikely,
}

impl Streak {
    pub(super) fn new(since: Moment) -> Self {
        Self { grants: 0, since }
    }

    /// Ends the streak, and returns true, if it is time for a pause.
    pub(super) fn end_if_due(&mut self, outsiders: Outsiders, now: Moment) -> bool {
        let is_long = outsiders == Outsiders::Announced || now.since(self.since) >= BLIND_STREAK;
        let is_due = self.grants >= CONSECUTIVE_GRANTS && is_long;
        if is_due {
            *self = Self::new(now);
        }
        is_due
    }
}

impl Outsiders {
    pub(super) fn pause(self, round_trip: Duration, random: u64) -> Duration {
        match self {
            Self::Announced => yield_delay(round_trip, random),
            Self::Possible => QUEUE_RETRY_FIRST / 2,
            Self::Unlikely => BLIND_PAUSE,
        }
    }
}

/// A notice of 0.6 or older.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OlderNotice {
    Waiting,
    KeptOut,
    LetIn,
}

/// Tracks the locks for which clients of older proxies are waiting, according to those proxies' notices.
#[derive(Debug)]
pub(super) struct RemoteWaiters {
    locks: BTreeMap<Resource, RemoteInterest>,
    next_sweep: Moment,
}

/// What this proxy knows about the clients that wait for one lock on other proxies.
#[derive(Debug, Default)]
struct RemoteInterest {
    /// Until when another proxy is assumed to be waiting for the lock, based on its last announcement. `None` if there
    /// is no current announcement.
    until: Option<Moment>,
    blocked_writers: Vec<BlockedWriter>,
}

impl RemoteInterest {
    fn is_empty(&self) -> bool {
        self.until.is_none() && self.blocked_writers.is_empty()
    }
}

impl RemoteWaiters {
    pub(super) fn new() -> Self {
        Self { locks: BTreeMap::new(), next_sweep: Moment::from_micros(0) }
    }

    /// Records another proxy's notice that it is waiting for the lock.
    pub(super) fn note(&mut self, resource: Resource, now: Moment) {
        if let Some(other) = self.entry(resource, now) {
            other.until = Some(now.after(REMOTE_WAITER_TTL));
        }
    }

    /// Returns whether another proxy has recently announced that it is waiting for the lock.
    pub(super) fn has_waiters_for(&self, resource: &Resource, now: Moment) -> bool {
        self.locks.get(resource).is_some_and(|other| other.until > Some(now))
    }

    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns what is known about other proxies' waiters for a lock, creating the entry if necessary. Returns `None`
    /// if the limit on tracked locks is reached.
    fn entry(&mut self, resource: Resource, now: Moment) -> Option<&mut RemoteInterest> {
        self.sweep(now);
        let has_capacity = self.locks.len() < REMOTE_WAITER_LOCKS || self.locks.contains_key(&resource);
        has_capacity.then(|| self.locks.entry(resource).or_default())
    }

    /// Forgets the other proxies' waiters whose announcements have expired. Does nothing if the last sweep was recent.
    pub(super) fn sweep(&mut self, now: Moment) {
        if now >= self.next_sweep {
            self.locks.retain(|_, other| {
                if other.until <= Some(now) {
                    other.until = None;
                }
                other.blocked_writers.retain(|at| at.until > now);
                !other.is_empty()
            });
            self.next_sweep = now.after(REMOTE_WAITER_TTL / 2);
        }
    }
}

/// Returns how long this proxy's waiters pause so that those of other proxies can acquire the lock: four round trips,
/// clamped to 2 to 50 ms, plus up to as much again in jitter.
fn yield_delay(round_trip: Duration, random: u64) -> Duration {
    let shortest = (round_trip * 4).clamp(Duration::from_millis(2), Duration::from_millis(50));
    let range_micros = u64::try_from(shortest.as_micros()).unwrap_or(u64::MAX);
    shortest + Duration::from_micros(random % range_micros)
}

/// A client of another proxy that waits for an exclusive lock and is blocked by the lock's shared holders.
#[derive(Debug)]
struct BlockedWriter {
    sender: u64,
    /// The primaries on whose channel the other proxy's latest notice said that its exclusive waiter is still blocked
    /// by shared holders.
    delivered_by: NodeSet,
    /// The arrival time at which it was reported. Later readers let it go first.
    position: u64,
    /// When the other proxy's writer is no longer assumed to be blocked, unless that proxy reports it again.
    until: Moment,
}

impl RemoteWaiters {
    /// Records a notice that readers are blocking a writer on the proxy `sender`, received through the primary `node`.
    /// `position` is the current arrival time, and `enough` is the number of primaries
    /// that must deliver the notice.
    pub(super) fn record_blocked_writer(
        &mut self,
        resource: Resource,
        (sender, node): (u64, NodeId),
        position: u64,
        enough: usize,
        now: Moment,
    ) {
        let Some(RemoteInterest { blocked_writers: writers, .. }) = self.entry(resource, now) else { return };
        writers.retain(|other| other.until > now);
        if writers.iter().all(|other| other.sender != sender) && writers.len() < REMOTE_WRITERS {
            writers.push(BlockedWriter { sender, delivered_by: NodeSet::EMPTY, position, until: now });
        }
        // The sender is missing only if the list is full.
        let Some(other) = writers.iter_mut().find(|other| other.sender == sender) else { return };
        if other.delivered_by.len() < enough {
            other.position = position;
        }
        other.delivered_by.insert(node);
        other.until = now.after(REMOTE_WAITER_TTL);
    }

    /// Records a notice, received through the primary `node`, that the writer on the proxy `sender` is no longer
    /// blocked: it has acquired the lock or stopped waiting.
    pub(super) fn remove_blocked_writer(&mut self, resource: &Resource, (sender, node): (u64, NodeId)) {
        if let Some(wanted) = self.locks.get_mut(resource) {
            let writers = &mut wanted.blocked_writers;
            writers.iter_mut().filter(|other| other.sender == sender).for_each(|other| other.delivered_by.remove(node));
            writers.retain(|other| !other.delivered_by.is_empty());
            if wanted.is_empty() {
                self.locks.remove(resource);
            }
        }
    }

    /// Returns whether a blocked writer on another proxy has priority over the local waiter at queue position
    /// `position`. It does if `enough` primaries delivered its notice before that waiter arrived, and the notice has
    /// not expired.
    pub(super) fn has_priority(&self, resource: &Resource, position: u64, enough: usize, now: Moment) -> bool {
        let writers = self.locks.get(resource).into_iter().flat_map(|wanted| &wanted.blocked_writers);
        writers
            .into_iter()
            .any(|other| other.until > now && other.delivered_by.len() >= enough && other.position <= position)
    }
}

#[cfg(test)]
mod tests;
