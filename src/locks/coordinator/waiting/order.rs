//! The FIFO order of the waiters for each lock.
//!
//! Each lock with waiters has a queue. A waiter joins the queues of all its locks atomically, and may make an attempt
//! when it is the head of all of them. Its arrival time is the same in all queues, so two waiters cannot deadlock.
//!
//! A client that retries may get its previous position back and displace the head. An attempt in
//! flight finishes first, so there is never more than one attempt per lock.
//!
//! A queue stores the outcome of its last attempt, which is used to answer requests without WAIT. It also records
//! whether it was woken since that attempt began: the lock may have become free, so the next head should try again.
//!
//! The module is pure: methods take events, and return the handles of the waiters to notify.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use bytes::Bytes;

use crate::coordinator::{NoQuorum, QueueSummary, Resources};
use crate::limits::WAITERS_LISTED;
use crate::lock::{Arrival, Departure, Listed, Moment, NodeId, NodeSet, OwnQueue, OwnerHash, Resource, Token};

/// Limits on the number of waiters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimits {
    /// Maximum number of waiters in all queues together.
    pub waiters: usize,
    /// Maximum number of waiters in one queue.
    pub waiters_per_key: usize,
}

/// Identifies a waiter and orders it: smaller IDs are served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WaiterId {
    /// The arrival time by which it is served. For a retry, that is the one of its owner's previous request.
    pub(crate) position: Arrival,
    /// The request's own arrival time, which is unique on this proxy.
    pub(crate) arrival: Arrival,
}

/// The limit on waiters has been reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full;

/// The outcome of the last attempt that a lock's waiters made. While the lock has waiters, a request without WAIT is
/// answered with this outcome instead of making its own attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The lock is held.
    Refused,
    /// A waiter acquired the lock in shared mode.
    Shared,
    NoQuorum(NoQuorum),
}

/// The most recent attempt to acquire a lock that a waiter in its queue has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastAttempt {
    pub(crate) outcome: Outcome,
    /// When the attempt began.
    pub(crate) tried_at: Moment,
    /// When the lock's current holder will lose it by expiry, or `None` if that is unknown.
    pub(crate) free_at: Option<Moment>,
}

/// The holder of a lock, as the attempts of its waiters have found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenHolder {
    pub by: HeldBy,
    /// When the holder got the lock if `is_exact` is set, and otherwise when an attempt first found it holding the lock.
    pub since: Moment,
    pub is_exact: bool,
}

/// Who holds a lock that clients wait for.
#[derive(Clone, PartialEq, Eq)]
pub enum HeldBy {
    /// One holder has the lock exclusively, with this record on the primaries.
    Record(Bytes),
    /// The lock is shared by readers.
    Readers,
    /// The lock is a semaphore, and all of its permits are held.
    Permits,
}

impl HeldBy {
    /// Returns whether both describe the same acquisition, although a renewal may have rewritten the record.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Record(one), Self::Record(other)) => Token::grant_in(one) == Token::grant_in(other),
            _ => self == other,
        }
    }
}

impl fmt::Debug for HeldBy {
    /// Omits the record, which is enough to release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Record(_) => "Record(<redacted>)",
            Self::Readers => "Readers",
            Self::Permits => "Permits",
        })
    }
}

/// What a waiter at the head of its queues uses to decide when to try again: the state of the queues of all locks that
/// it waits for, combined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueState {
    /// Whether one of the locks may have become free since the last attempt began.
    pub(crate) woken: bool,
    /// The most recent attempt to acquire the waiter's locks, combined over the queues of those locks. `None` if one of
    /// the locks has not been attempted yet.
    pub(crate) last: Option<LastAttempt>,
}

/// What a lock's wait queue knows about the lock, which is used to answer a request without WAIT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueueView {
    /// The lock has no queue.
    NoQueue,
    /// The lock has waiters, and their last attempt to acquire it had this outcome.
    Known(Outcome),
    /// The lock has waiters, but their first attempt to acquire it has not finished, so there is no outcome yet.
    Awaited,
}

/// The wait queues of all locks. `W` is the handle used to wake a waiter.
#[derive(Debug)]
pub(crate) struct QueueOrder<W> {
    /// A handover takes a dozen lookups, which are cheaper in a small tree than hashing is.
    by_resource: BTreeMap<Resource, Queue>,
    /// All waiters, ordered by position.
    waiters: BTreeMap<WaiterId, QueueEntry<W>>,
    by_owner: BTreeSet<(OwnerHash, WaiterId)>,
    limits: QueueLimits,
    /// Whether the latest attempt of any waiter had no quorum.
    lacks_quorum: bool,
}

#[derive(Debug, Default)]
struct Queue {
    waiters: BTreeSet<WaiterId>,
    /// Number of waiters that want the lock exclusively.
    exclusive: usize,
    /// The waiter whose attempt to acquire this lock is in flight, if any. It was the head of the queue when the
    /// attempt began, but may have been displaced since.
    trying: Option<WaiterId>,
    last: Option<LastAttempt>,
    woken: bool,
    /// The primaries through which another proxy has reported a release of the lock, since the waiters' last attempt
    /// began.
    released_on: NodeSet,
    /// Whether other proxies are told of it. A request that gets a free lock is not worth a notice.
    is_announced: bool,
    /// The lock's holder, for the status page. Boxed, because the map of queues has many spare slots.
    holder: Option<Box<SeenHolder>>,
}

#[derive(Debug)]
struct QueueEntry<W> {
    resources: Resources,
    /// Whether the waiter wants a shared lock.
    shares: bool,
    owner: Option<OwnerHash>,
    /// The position to which the waiter must [move](QueueOrder::relocate).
    moves_to: Option<Arrival>,
    handle: W,
}

impl<W: Clone> QueueOrder<W> {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self {
            by_resource: BTreeMap::new(),
            waiters: BTreeMap::new(),
            by_owner: BTreeSet::new(),
            limits,
            lacks_quorum: false,
        }
    }

    /// Updates the limits. Existing waiters are not affected.
    pub(crate) fn set_limits(&mut self, limits: QueueLimits) {
        self.limits = limits;
    }

    /// Adds a waiter to the queue of each lock. Returns its ID, and the waiters that it displaced from the head of one.
    ///
    /// A retry gets the position that was `kept` for its owner. It also shares that of a request that is still queued,
    /// which the client may have abandoned without the proxy noticing.
    pub(crate) fn join(
        &mut self,
        resources: Resources,
        Listed { arrival, is_shared: shares, owner }: Listed,
        kept: Option<Arrival>,
        handle: W,
    ) -> Result<(WaiterId, Vec<W>), Full> {
        let is_full = |resource| self.waiters_for(resource) >= self.limits.waiters_per_key;
        if self.waiters.len() >= self.limits.waiters || resources.iter().any(is_full) {
            return Err(Full);
        }
        let queued = owner.and_then(|owner| self.of_owner(owner).next()).map(|id| id.position);
        let id = WaiterId { position: kept.into_iter().chain(queued).fold(arrival, Arrival::min), arrival };
        self.by_owner.extend(owner.map(|owner| (owner, id)));
        let mut overtaken = BTreeSet::new();
        for resource in resources.iter() {
            // Looked up first: the name is copied only for a new queue.
            let queue = match self.by_resource.get_mut(resource) {
                Some(queue) => queue,
                None => self.by_resource.entry(resource.clone()).or_default(),
            };
            overtaken.extend(queue.waiters.first().filter(|first| id < **first));
            queue.waiters.insert(id);
            queue.exclusive += usize::from(!shares);
        }
        self.waiters.insert(id, QueueEntry { resources, shares, owner, moves_to: None, handle });
        Ok((id, self.handles(&overtaken)))
    }

    /// Returns all locks awaited by the waiters that were the head of a queue until the waiter `id` got ahead of them,
    /// by retrying and regaining its earlier position.
    pub(crate) fn overtaken_by(&self, id: WaiterId) -> Vec<Resource> {
        let first_two = |queue: &Queue| {
            let mut waiters = queue.waiters.iter().copied();
            waiters.next().zip(waiters.next())
        };
        let resources = self.resources(id);
        let heads = self.queues_of(&resources).filter_map(first_two).filter(|(first, _)| *first == id);
        heads.flat_map(|(_, previous)| self.resources(previous).iter().cloned().collect::<Vec<_>>()).collect()
    }

    /// Corrects the positions of an owner's other requests, after one has left any proxy. A retry may have arrived
    /// before that news. A position is valid for one grant. Returns the waiters that must move.
    pub(crate) fn handle_departure(&mut self, Departure { owner, arrival, kept_for }: Departure) -> Vec<W> {
        let mut moved = Vec::new();
        let is_served = kept_for.is_zero();
        let affected = self.of_owner(owner).take_while(|id| !is_served || id.position <= arrival.just_after());
        for id in affected.take(if is_served { usize::MAX } else { 1 }).collect::<Vec<_>>() {
            let position = if is_served { id.arrival } else { id.position.min(arrival) };
            if let Some(entry) = self.waiters.get_mut(&id).filter(|_| position != id.position) {
                entry.moves_to = Some(position);
                moved.push(entry.handle.clone());
            }
        }
        moved
    }

    pub(crate) fn must_move(&self, id: WaiterId) -> bool {
        self.waiters.get(&id).is_some_and(|entry| entry.moves_to.is_some())
    }

    /// Moves a waiter that has no attempt in flight. Returns its new ID, and the waiters whose turn may have changed.
    pub(crate) fn relocate(&mut self, from: WaiterId) -> (WaiterId, Vec<W>) {
        let Some(mut entry) = self.waiters.remove(&from) else { return (from, Vec::new()) };
        let id = WaiterId { position: entry.moves_to.take().unwrap_or(from.position), ..from };
        if let Some(owner) = entry.owner {
            self.by_owner.remove(&(owner, from));
            self.by_owner.insert((owner, id));
        }
        let mut heads = BTreeSet::new();
        for resource in entry.resources.iter() {
            let Some(queue) = self.by_resource.get_mut(resource) else { continue };
            queue.waiters.remove(&from);
            heads.extend(queue.waiters.first());
            queue.waiters.insert(id);
        }
        self.waiters.insert(id, entry);
        (id, self.handles(&heads))
    }

    fn of_owner(&self, owner: OwnerHash) -> impl Iterator<Item = WaiterId> {
        let first = WaiterId { position: Arrival(0), arrival: Arrival(0) };
        self.by_owner.range((owner, first)..).take_while(move |(other, _)| *other == owner).map(|(_, id)| *id)
    }

    /// Removes a waiter from its queues. `last` is the attempt with which it acquired the lock, if any. Returns the
    /// waiters that may now make an attempt.
    pub(crate) fn leave(&mut self, id: WaiterId, last: Option<&LastAttempt>) -> Vec<W> {
        let Some(entry) = self.waiters.remove(&id) else { return Vec::new() };
        if let Some(owner) = entry.owner {
            self.by_owner.remove(&(owner, id));
        }
        self.lacks_quorum &= last.is_none();
        let mut next = BTreeSet::new();
        for resource in entry.resources.iter() {
            let Some(queue) = self.by_resource.get_mut(resource) else { continue };
            let was_blocking = queue.waiters.first() == Some(&id) || queue.trying == Some(id);
            queue.waiters.remove(&id);
            queue.exclusive -= usize::from(!entry.shares);
            let Some(first) = queue.waiters.first() else {
                self.by_resource.remove(resource);
                continue;
            };
            next.extend(was_blocking.then_some(*first));
            let was_trying = queue.trying.take_if(|trying| *trying == id).is_some();
            match last {
                Some(last) => {
                    queue.last = Some(last.clone());
                    queue.woken = false;
                }
                // An attempt in flight is withdrawn, which may free the lock.
                None => queue.woken |= was_trying,
            }
        }
        next.retain(|next| self.is_first(*next));
        self.handles(&next)
    }

    fn handles(&self, waiters: &BTreeSet<WaiterId>) -> Vec<W> {
        waiters.iter().filter_map(|id| self.waiters.get(id)).map(|waiter| waiter.handle.clone()).collect()
    }

    /// Returns whether this waiter may make an attempt: it is the head of all its queues, and no other waiter has an
    /// attempt in flight there.
    pub(crate) fn is_first(&self, id: WaiterId) -> bool {
        self.waiters.get(&id).is_some_and(|waiter| {
            let is_free = |queue: &Queue| queue.trying.is_none_or(|trying| trying == id);
            self.queues_of(&waiter.resources).all(|queue| queue.waiters.first() == Some(&id) && is_free(queue))
        })
    }

    /// Returns the combined state of the waiter's queues.
    pub(crate) fn queue_state(&self, id: WaiterId) -> QueueState {
        let queues = || self.waiters.get(&id).into_iter().flat_map(|waiter| self.queues_of(&waiter.resources));
        let mut all: Option<LastAttempt> = None;
        for queue in queues() {
            all = match (all, &queue.last) {
                (_, None) => return QueueState { woken: queues().any(|queue| queue.woken), last: None },
                (None, Some(last)) => Some(last.clone()),
                // All locks are needed, so use the latest expiry. Use the oldest attempt's time, since its information
                // is the most stale.
                (Some(all), Some(last)) => Some(LastAttempt {
                    // Any other outcome takes precedence over `Shared`.
                    outcome: if last.outcome == Outcome::Shared { all.outcome } else { last.outcome.clone() },
                    tried_at: all.tried_at.min(last.tried_at),
                    free_at: all.free_at.zip(last.free_at).map(|(one, other)| one.max(other)),
                }),
            };
        }
        QueueState { woken: queues().any(|queue| queue.woken), last: all }
    }

    /// Marks the waiter's attempt as in flight. Returns false, and changes nothing, unless it is the head of all its
    /// queues and no other attempt is in flight there.
    pub(crate) fn begin(&mut self, id: WaiterId) -> bool {
        let is_first = self.is_first(id);
        let resources = if is_first { self.resources(id) } else { Resources::None };
        for resource in resources.iter() {
            if let Some(queue) = self.by_resource.get_mut(resource) {
                queue.woken = false;
                queue.released_on = NodeSet::EMPTY;
                queue.trying = Some(id);
            }
        }
        is_first
    }

    /// Records that the attempt of the waiter `id` has failed. Returns the waiters to wake: those that got ahead of it
    /// during the attempt, by retrying and regaining an earlier position.
    pub(crate) fn end(&mut self, id: WaiterId, last: &LastAttempt) -> Vec<W> {
        self.lacks_quorum = matches!(last.outcome, Outcome::NoQuorum(_));
        let mut next = BTreeSet::new();
        for resource in self.resources(id).iter() {
            if let Some(queue) = self.by_resource.get_mut(resource) {
                queue.trying = None;
                queue.last = Some(last.clone());
                next.extend(queue.waiters.first().filter(|first| **first != id));
            }
        }
        next.retain(|next| self.is_first(*next));
        self.handles(&next)
    }

    /// Records that the lock may have become free. Returns the head of its queue, to be woken, or `None` if no waiter
    /// may make an attempt now.
    pub(crate) fn wake(&mut self, resource: &Resource) -> Option<W> {
        self.by_resource.get_mut(resource)?.woken = true;
        self.ready_head(resource)
    }

    /// Records that no release so far is a reason to try. Returns the head of its queue.
    pub(crate) fn clear_wake(&mut self, resource: &Resource) -> Option<W> {
        let queue = self.by_resource.get_mut(resource)?;
        (queue.woken, queue.released_on) = (false, NodeSet::EMPTY);
        self.ready_head(resource)
    }

    /// Returns the head of the lock's queue if it waits for no other lock.
    pub(crate) fn simple_head(&self, resource: &Resource) -> Option<WaiterId> {
        let first = *self.by_resource.get(resource)?.waiters.first()?;
        (self.waiters.get(&first)?.resources.len() == 1).then_some(first)
    }

    fn ready_head(&self, resource: &Resource) -> Option<W> {
        let first = *self.by_resource.get(resource)?.waiters.first()?;
        self.is_first(first).then(|| self.waiters.get(&first)).flatten().map(|waiter| waiter.handle.clone())
    }

    /// Records another proxy's message that it has released the lock on the primary `node`. Once that was reported for
    /// `enough` primaries, returns the waiter to wake.
    pub(crate) fn on_remote_notice(&mut self, resource: &Resource, node: NodeId, enough: usize) -> Option<W> {
        let queue = self.by_resource.get_mut(resource)?;
        queue.released_on.insert(node);
        if queue.released_on.len() < enough {
            return None;
        }
        queue.released_on = NodeSet::EMPTY;
        self.wake(resource)
    }

    /// Notes that any lock may have become free. Returns the waiters that should try, in the order of their positions.
    pub(crate) fn wake_all(&mut self) -> Vec<W> {
        self.by_resource.values_mut().for_each(|queue| queue.woken = true);
        let mut heads: BTreeSet<WaiterId> =
            self.by_resource.values().filter_map(|queue| queue.waiters.first()).copied().collect();
        heads.retain(|first| self.is_first(*first));
        self.handles(&heads)
    }

    /// Returns the wake-up handles of all waiters in all queues.
    pub(crate) fn all_waiters(&self) -> impl Iterator<Item = &W> {
        self.waiters.values().map(|waiter| &waiter.handle)
    }

    /// Returns whether the lock has waiters and, if so, the outcome of their last attempt. A request without WAIT is
    /// answered from this.
    pub(crate) fn view(&self, resource: &Resource) -> QueueView {
        let Some(queue) = self.by_resource.get(resource) else { return QueueView::NoQueue };
        match &queue.last {
            Some(last) => QueueView::Known(last.outcome.clone()),
            None if queue.trying.is_some() => QueueView::Awaited,
            None if queue.waiters.first().is_some_and(|first| self.is_first(*first)) => QueueView::Awaited,
            // The head is waiting for another lock and has not tried this one, but it still has priority over the new
            // request.
            None => QueueView::Known(Outcome::Refused),
        }
    }

    /// Marks the lock's queue as one to tell other proxies of. Returns whether that is new.
    pub(crate) fn announce(&mut self, resource: &Resource) -> bool {
        self.by_resource.get_mut(resource).is_some_and(|queue| !std::mem::replace(&mut queue.is_announced, true))
    }

    /// Returns the lock's queue as other proxies are to see it. They must not wait for a proxy that has no quorum.
    pub(crate) fn own_queue(&self, resource: &Resource) -> OwnQueue {
        let Some(queue) = self.by_resource.get(resource).filter(|queue| queue.is_announced) else {
            return OwnQueue::default();
        };
        let lacks_quorum = matches!(queue.last, Some(LastAttempt { outcome: Outcome::NoQuorum(_), .. }));
        // A head that queues for another lock makes no attempt of its own.
        let is_stuck = |id: WaiterId| lacks_quorum || self.lacks_quorum && !self.is_first(id);
        let head = queue.waiters.first().filter(|id| !is_stuck(**id)).map(|id| self.listed(*id));
        OwnQueue { head, count: queue.waiters.len() }
    }

    /// Returns the first waiters for a lock.
    pub(crate) fn list(&self, resource: &Resource) -> Vec<Listed> {
        let waiters = self.by_resource.get(resource).into_iter().flat_map(|queue| &queue.waiters);
        waiters.take(WAITERS_LISTED).map(|id| self.listed(*id)).collect()
    }

    pub(crate) fn listed(&self, id: WaiterId) -> Listed {
        let entry = self.waiters.get(&id);
        Listed {
            arrival: id.position,
            is_shared: entry.is_some_and(|it| it.shares),
            owner: entry.and_then(|it| it.owner),
        }
    }

    pub(crate) fn ids(&self) -> Vec<WaiterId> {
        self.waiters.keys().copied().collect()
    }

    /// The locks that the waiter waits for.
    pub(crate) fn resources(&self, id: WaiterId) -> Resources {
        self.waiters.get(&id).map_or(Resources::None, |waiter| waiter.resources.clone())
    }

    /// Records the holder that an attempt has found on a lock, or `None` if it found the lock free. A holder that was
    /// already known keeps its earlier time.
    pub(crate) fn set_holder(&mut self, resource: &Resource, seen: Option<SeenHolder>) {
        let Some(queue) = self.by_resource.get_mut(resource) else { return };
        match (&mut queue.holder, seen) {
            (Some(known), Some(seen)) if known.by.is_same(&seen.by) => known.by = seen.by,
            (holder, seen) => *holder = seen.map(Box::new),
        }
    }

    /// Returns up to `max` locks with the longest queues, without their holders' clients. Examines at most
    /// `max_scanned` queues.
    pub(crate) fn longest(&self, max: usize, max_scanned: usize) -> Vec<QueueSummary> {
        let mut longest = BinaryHeap::new();
        for (resource, queue) in self.by_resource.iter().take(max_scanned) {
            longest.push(Reverse((queue.waiters.len(), resource)));
            if longest.len() > max {
                longest.pop();
            }
        }
        let summary = |Reverse((waiters, resource)): Reverse<(usize, &Resource)>| {
            let holder = self.by_resource.get(resource).and_then(|queue| queue.holder.as_deref().cloned());
            QueueSummary { resource: resource.clone(), waiters, holder, client: None }
        };
        longest.into_iter().map(summary).collect()
    }

    /// Returns whether any of these locks has an exclusive waiter.
    pub(crate) fn has_exclusive(&self, resources: &[Resource]) -> bool {
        resources.iter().any(|resource| self.by_resource.get(resource).is_some_and(|queue| queue.exclusive > 0))
    }

    /// Returns the number of waiters for this lock.
    pub(crate) fn waiters_for(&self, resource: &Resource) -> usize {
        self.by_resource.get(resource).map_or(0, |queue| queue.waiters.len())
    }

    /// Returns the total number of waiters.
    pub(crate) fn waiters(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the number of locks that have waiters.
    pub(crate) fn queues(&self) -> usize {
        self.by_resource.len()
    }

    fn queues_of<'a>(&'a self, resources: &'a Resources) -> impl Iterator<Item = &'a Queue> {
        resources.iter().filter_map(|resource| self.by_resource.get(resource))
    }
}

#[cfg(test)]
mod tests;
