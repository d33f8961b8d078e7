//! Sends and receives notices: pub/sub messages between proxies about their wait queues and about broken locks.
//!
//! Notices are only an optimization: losing one costs time, never a lock. A proxy with a queue announces it
//! (*waiting*). A proxy that releases a lock for which another proxy is waiting adds a notice to the release
//! (*released*). Locks without waiters on other proxies cost nothing extra.
//!
//! Notices also prevent writer starvation. Overlapping readers can block an exclusive waiter forever, because one of
//! them always holds the lock. Within one proxy the FIFO queue prevents that. Across proxies, the writer's proxy
//! repeats a *kept out* notice until the writer has had its turn (*let in*), and from the first notice on the other
//! proxies admit no new readers. Readers that were already waiting are still admitted, or a stream of writers would
//! starve them in turn.
//!
//! Both of these notices are delivered through every primary, and a copy may arrive late. A writer therefore counts as
//! kept out while that is the latest notice on as many primaries as are required for a release notice.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::queues::QueuePosition;
use crate::coordinator::{Coordinator, Resources};
use crate::limits::{
    CONSECUTIVE_GRANTS, QUEUE_ANNOUNCE_INTERVAL, REMOTE_WAITER_LOCKS, REMOTE_WAITER_TTL, REMOTE_WRITERS,
};
use crate::lock::{Moment, NodeId, NodeSet, Resource};
use crate::primary::operation::Announce;
use crate::primary::{Notice, NoticeKind, NoticeReceiver};

impl Coordinator {
    /// Publishes to other proxies that a client of this proxy is waiting for these locks, so that they report their
    /// releases. Skips locks that were announced within the last `pause`.
    pub(crate) fn announce(&self, position: &QueuePosition<'_>, pause: Duration) {
        for resource in position.announce(self.clock.now(), pause) {
            self.publish(NoticeKind::Waiting, &resource);
        }
    }

    /// Notifies other proxies that a lock was forcibly released with RBREAK, since it may be a session lock of one of
    /// their clients.
    pub(crate) fn announce_break(&self, resource: &Resource) {
        self.publish(NoticeKind::Broken, &resource.client_name());
    }

    fn publish(&self, kind: NoticeKind, resource: &Resource) {
        let notice = Notice { kind, sender: self.rules.sender, resource: resource.clone() }.encode();
        for (_, node) in self.nodes(self.quorum()) {
            self.counters.notices_sent.increment();
            let (resource, notice) = (resource.clone(), notice.clone());
            node.submit(Announce { resource, notice }.into(), self.rules.node_timeout);
        }
    }

    /// Returns the notice that tells other proxies of the lock's release, which is published on each primary after the
    /// delete. Returns `None` if no other proxy is waiting for the lock.
    pub(crate) fn release_notice(&self, resource: &Resource, now: Moment) -> Option<Arc<[u8]>> {
        let resource = resource.client_name();
        if !self.queues.has_remote_waiters(&resource, now) {
            return None;
        }
        self.counters.notices_sent.add(self.nodes.len() as u64);
        let (sender, resource) = (self.rules.sender, resource.into_owned());
        Some(Notice { kind: NoticeKind::Released, sender, resource }.encode()[..].into())
    }

    /// Closes the wait queues at shutdown: ends all waits and rejects new ones.
    pub fn close_queues(&self) {
        self.queues.close();
    }

    /// Returns the number of waiters for this lock.
    pub fn waiters(&self, resource: &Resource) -> usize {
        self.queues.waiters_for(resource)
    }

    /// Returns the number of waiters for this lock at all proxies, as far as their notices show.
    pub fn all_waiters(&self, resource: &Resource) -> usize {
        self.waiters(resource) + usize::from(self.queues.has_remote_waiters(resource, self.clock.now()))
    }
}

/// A guard that tells other proxies to grant no new shared locks, because shared holders are blocking a client that
/// waits here for an exclusive lock. Dropping it tells them to grant shared locks again.
pub(crate) struct BlockedWriterNotice<'a> {
    coordinator: &'a Coordinator,
    resources: Resources,
    published_at: Moment,
}

impl<'a> BlockedWriterNotice<'a> {
    /// Publishes to other proxies that shared holders are blocking this exclusive waiter, and returns a guard that
    /// retracts the message when it is dropped. `previous` is the guard from the last call; nothing is sent if it
    /// published within half of `QUEUE_ANNOUNCE_INTERVAL`.
    pub(crate) fn refresh(previous: Option<Self>, coordinator: &'a Coordinator, position: &QueuePosition<'_>) -> Self {
        let now = coordinator.clock.now();
        let mut notice = match previous {
            Some(previous) if now < previous.published_at.after(QUEUE_ANNOUNCE_INTERVAL / 2) => return previous,
            Some(previous) => previous,
            None => Self { coordinator, resources: position.resources(), published_at: now },
        };
        notice.published_at = now;
        notice.resources.iter().for_each(|resource| coordinator.publish(NoticeKind::KeptOut, resource));
        notice
    }
}

impl Drop for BlockedWriterNotice<'_> {
    fn drop(&mut self) {
        self.resources.iter().for_each(|resource| self.coordinator.publish(NoticeKind::LetIn, resource));
    }
}

impl NoticeReceiver for Coordinator {
    /// Handles a notice received through the primary `node`. This proxy's own notices are recognized by their sender ID
    /// and ignored.
    fn on_notice(&self, notice: Notice, node: NodeId) {
        if notice.sender != self.rules.sender {
            self.counters.notices_received.increment();
            if notice.kind == NoticeKind::Broken {
                self.renew_now(&notice.resource);
            } else {
                self.queues.on_remote_notice(notice, node, self.clock.now());
            }
        }
    }

    fn on_subscribed(&self, node: NodeId) {
        self.queues.subscribed(node);
    }

    fn on_unsubscribed(&self, node: NodeId) {
        self.queues.unsubscribed(node);
    }
}

/// Tracks the locks for which clients of other proxies are waiting, according to those proxies' notices. It reads no
/// clock: the time is passed as an argument.
#[derive(Debug)]
pub(crate) struct RemoteWaiters {
    locks: HashMap<Resource, RemoteInterest>,
    next_sweep: Moment,
}

/// What this proxy knows about the clients that wait for one lock on other proxies.
#[derive(Debug, Default)]
struct RemoteInterest {
    /// Until when another proxy is assumed to be waiting for the lock, based on its last announcement. `None` if there
    /// is no current announcement.
    until: Option<Moment>,
    /// Number of consecutive grants to local waiters since another proxy last reported a release.
    wins: u32,
    blocked_writers: Vec<BlockedWriter>,
}

impl RemoteInterest {
    fn is_empty(&self) -> bool {
        self.until.is_none() && self.blocked_writers.is_empty()
    }
}

impl RemoteWaiters {
    pub(crate) fn new() -> Self {
        Self { locks: HashMap::new(), next_sweep: Moment::from_micros(0) }
    }

    /// Records another proxy's notice that it is waiting for the lock.
    pub(crate) fn note(&mut self, resource: Resource, now: Moment) {
        if let Some(other) = self.entry(resource, now) {
            other.until = Some(now.after(REMOTE_WAITER_TTL));
        }
    }

    /// Returns whether another proxy has recently announced that it is waiting for the lock.
    pub(crate) fn has_waiters_for(&mut self, resource: &Resource, now: Moment) -> bool {
        self.sweep(now);
        self.locks.get(resource).is_some_and(|other| other.until > Some(now))
    }

    /// Counts a grant of the lock to one of this proxy's waiters, if another proxy is waiting too. After several in a
    /// row, this proxy pauses to let the other one acquire it.
    pub(crate) fn won(&mut self, resource: &Resource) {
        if let Some(other) = self.locks.get_mut(resource) {
            other.wins += u32::from(other.until.is_some());
        }
    }

    /// Records that another proxy has held the lock, which resets the count of consecutive local grants.
    pub(crate) fn reset_wins(&mut self, resource: &Resource) {
        if let Some(other) = self.locks.get_mut(resource) {
            other.wins = 0;
        }
    }

    /// Returns whether local waiters have won so often in a row that another proxy should get a turn. Returning true
    /// resets the count.
    pub(crate) fn take_yield_if_due(&mut self, resource: &Resource, now: Moment) -> bool {
        let Some(other) = self.locks.get_mut(resource) else { return false };
        let due = other.wins >= CONSECUTIVE_GRANTS && other.until > Some(now);
        if due {
            other.wins = 0;
        }
        due
    }

    pub(crate) fn len(&self) -> usize {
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
    fn sweep(&mut self, now: Moment) {
        if now >= self.next_sweep {
            self.locks.retain(|_, other| {
                if other.until <= Some(now) {
                    (other.until, other.wins) = (None, 0);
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
pub(crate) fn yield_delay(round_trip: Duration, random: u64) -> Duration {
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
    /// The first position in this proxy's wait queue that was assigned after another proxy reported a client that waits
    /// for the lock exclusively and is blocked by shared holders. Local waiters at this position or later let that
    /// client go first.
    position: u64,
    /// When the other proxy's writer is no longer assumed to be blocked, unless that proxy reports it again.
    until: Moment,
}

impl RemoteWaiters {
    /// Records a notice that readers are blocking a writer on the proxy `sender`, received through the primary `node`.
    /// `position` is the queue position that the next local waiter will get, and `enough` is the number of primaries
    /// that must deliver the notice.
    pub(crate) fn record_blocked_writer(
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
    pub(crate) fn remove_blocked_writer(&mut self, resource: &Resource, (sender, node): (u64, NodeId)) {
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
    pub(crate) fn has_priority(&self, resource: &Resource, position: u64, enough: usize, now: Moment) -> bool {
        let writers = self.locks.get(resource).into_iter().flat_map(|wanted| &wanted.blocked_writers);
        writers
            .into_iter()
            .any(|other| other.until > now && other.delivered_by.len() >= enough && other.position <= position)
    }
}

#[cfg(test)]
mod tests;
