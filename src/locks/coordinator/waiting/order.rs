//! The FIFO order of the waiters for each lock.
//!
//! Each lock with waiters has a queue. A waiter joins the queues of all its locks atomically, and may make an attempt
//! when it is the head of all of them. Positions come from one sequence for all queues, so two waiters cannot deadlock.
//!
//! A client that retries may get its previous position back ([`SavedPositions`]) and displace the head. An attempt in
//! flight finishes first, so there is never more than one attempt per lock.
//!
//! A queue stores the outcome of its last attempt, which is used to answer requests without WAIT. It also records
//! whether it was woken since that attempt began: the lock may have become free, so the next head should try again.
//!
//! The module is pure: methods take events, and return the handles of the waiters to notify.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::coordinator::{NoQuorum, QueueSummary, Resources};
use crate::limits::QUEUE_POSITION_TTL;
use crate::lock::{LockKind, Moment, NodeId, NodeSet, Owner, Resource, Token};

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
    pub(crate) position: u64,
    /// The request's sequence number in order of arrival. It breaks ties when two requests of one `OWNER` share a queue
    /// position.
    arrival: u64,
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
    by_resource: HashMap<Resource, Queue>,
    /// All waiters, ordered by position.
    waiters: BTreeMap<WaiterId, QueueEntry<W>>,
    kept: SavedPositions,
    limits: QueueLimits,
    next: u64,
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
    announced_at: Option<Moment>,
    /// The lock's holder, for the status page. Boxed, because the map of queues has many spare slots.
    holder: Option<Box<SeenHolder>>,
}

#[derive(Debug)]
struct QueueEntry<W> {
    resources: Resources,
    /// Whether the waiter wants a shared lock.
    shares: bool,
    /// The key (`OWNER` name and locks) under which the waiter's queue position is saved in case the client retries.
    /// `None` if the request has no `OWNER`.
    position_key: Option<Arc<PositionKey>>,
    handle: W,
}

impl<W: Clone> QueueOrder<W> {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        let kept = SavedPositions::new(limits.waiters);
        Self { by_resource: HashMap::new(), waiters: BTreeMap::new(), kept, limits, next: 0 }
    }

    /// Updates the limits. Existing waiters are not affected.
    pub(crate) fn set_limits(&mut self, limits: QueueLimits) {
        self.limits = limits;
    }

    /// Adds a waiter to the queue of each lock, at the back or at its owner's saved position. Returns its ID, and the
    /// handles of the waiters that it displaced from the head of a queue.
    pub(crate) fn join(
        &mut self,
        resources: Resources,
        owner: Option<&Owner>,
        kind: LockKind,
        now: Moment,
        handle: W,
    ) -> Result<(WaiterId, Vec<W>), Full> {
        let is_full = |resource| self.waiters_for(resource) >= self.limits.waiters_per_key;
        if self.waiters.len() >= self.limits.waiters || resources.iter().any(is_full) {
            return Err(Full);
        }
        let shares = kind.is_shared();
        let arrival = self.next;
        self.next += 1;
        let position_key = owner.map(|owner| PositionKey::new(owner, &resources));
        let position =
            position_key.as_ref().map_or(arrival, |position_key| self.kept.enter(position_key, arrival, now));
        let id = WaiterId { position, arrival };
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
        self.waiters.insert(id, QueueEntry { resources, shares, position_key, handle });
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

    /// Removes a waiter from its queues without saving its position for a retry. `last` is the attempt with which it
    /// acquired the lock, if any. Returns the waiters that may now make an attempt.
    pub(crate) fn leave(&mut self, id: WaiterId, last: Option<&LastAttempt>) -> Vec<W> {
        let Some(entry) = self.waiters.remove(&id) else { return Vec::new() };
        if let Some(position_key) = &entry.position_key {
            self.kept.discard(position_key, id.position);
        }
        self.remove_from_queues(id, &entry, last)
    }

    /// Removes a waiter that did not get the lock. If it has an owner, its position is saved for a short time in case
    /// it retries. Returns the waiters that may now make an attempt.
    pub(crate) fn leave_and_keep_position(&mut self, id: WaiterId, now: Moment) -> Vec<W> {
        let Some(entry) = self.waiters.remove(&id) else { return Vec::new() };
        if let Some(position_key) = &entry.position_key {
            self.kept.keep(position_key, id.position, now);
        }
        self.remove_from_queues(id, &entry, None)
    }

    fn remove_from_queues(&mut self, id: WaiterId, entry: &QueueEntry<W>, last: Option<&LastAttempt>) -> Vec<W> {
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
        let queue = self.by_resource.get_mut(resource)?;
        queue.woken = true;
        let first = *queue.waiters.first()?;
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

    /// Returns the waiter's locks for which other proxies should be told that this proxy is waiting: those for which
    /// they have not been told within the last `pause`. Records that they are being told now.
    pub(crate) fn announce(&mut self, id: WaiterId, now: Moment, pause: Duration) -> Vec<Resource> {
        let Some(waiter) = self.waiters.get(&id) else { return Vec::new() };
        let mut unannounced = Vec::new();
        for resource in waiter.resources.iter() {
            let Some(queue) = self.by_resource.get_mut(resource) else { continue };
            if queue.announced_at.is_none_or(|announced_at| now >= announced_at.after(pause)) {
                queue.announced_at = Some(now);
                unannounced.push(resource.clone());
            }
        }
        unannounced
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

    /// Returns the queue position that the next new waiter will get. Positions come from one sequence for all queues.
    pub(crate) fn next_position(&self) -> u64 {
        self.next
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

/// The key under which a waiter's queue position is saved for a retry: its owner name and the locks that it waits for.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct PositionKey {
    owner: Owner,
    resources: Resources,
}

impl PositionKey {
    pub(crate) fn new(owner: &Owner, resources: &Resources) -> Arc<Self> {
        Arc::new(Self { owner: owner.clone(), resources: resources.clone() })
    }
}

/// Keeps the queue positions of clients that may retry.
///
/// Client libraries time out a read after a few seconds, close the connection and send the command again. A waiter with
/// an `OWNER` name is recognized then, and gets its previous position. Only the position's number is kept, so an absent
/// waiter blocks no other. Two requests of one owner for the same locks share one position, in order of arrival, since
/// the client may have abandoned the earlier one without the proxy noticing.
///
/// A position is valid for one grant: an owner that was served starts at the back of the queue again.
///
/// The type reads no clock: the time is passed as an argument.
#[derive(Debug)]
pub(crate) struct SavedPositions {
    by_key: HashMap<Arc<PositionKey>, SavedPosition>,
    /// The positions saved for waiters that left, oldest first, each as its expiry time and its key. An entry stays
    /// until its expiry even if the waiter returns.
    expiry_queue: VecDeque<(Moment, Arc<PositionKey>)>,
    /// Maximum number of queue positions that are saved for waiters that have left.
    max: usize,
}

#[derive(Debug)]
struct SavedPosition {
    position: u64,
    /// Number of requests that currently wait at this queue position. Retries by one `OWNER` for the same locks share a
    /// position.
    waiting: usize,
    /// When this saved queue position expires, if no request is using it.
    until: Moment,
}

impl SavedPositions {
    pub(crate) fn new(max: usize) -> Self {
        Self { by_key: HashMap::new(), expiry_queue: VecDeque::new(), max }
    }

    /// Registers a waiter, and returns the queue position saved under `position_key`, or `new` if there is none.
    pub(crate) fn enter(&mut self, position_key: &Arc<PositionKey>, new: u64, now: Moment) -> u64 {
        self.expire(now);
        if let Some(kept) = self.by_key.get_mut(position_key) {
            kept.waiting += 1;
            return kept.position;
        }
        self.by_key.insert(Arc::clone(position_key), SavedPosition { position: new, waiting: 1, until: now });
        new
    }

    /// Records that a waiter left without the lock, and saves its queue position for `QUEUE_POSITION_TTL` in case it
    /// retries.
    pub(crate) fn keep(&mut self, position_key: &Arc<PositionKey>, position: u64, now: Moment) {
        self.expire(now);
        let Some(kept) = self.by_key.get_mut(position_key).filter(|kept| kept.position == position) else { return };
        kept.waiting -= 1;
        if kept.waiting > 0 {
            return;
        }
        if self.expiry_queue.len() < self.max {
            kept.until = now.after(QUEUE_POSITION_TTL);
            self.expiry_queue.push_back((kept.until, Arc::clone(position_key)));
        } else {
            self.by_key.remove(position_key);
        }
    }

    /// Discards the saved queue position of a waiter that got the lock.
    pub(crate) fn discard(&mut self, position_key: &Arc<PositionKey>, position: u64) {
        if self.by_key.get(position_key).is_some_and(|kept| kept.position == position) {
            self.by_key.remove(position_key);
        }
    }

    fn expire(&mut self, now: Moment) {
        while self.expiry_queue.front().is_some_and(|(until, _)| *until <= now)
            && let Some((_, position_key)) = self.expiry_queue.pop_front()
        {
            if self.by_key.get(&position_key).is_some_and(|kept| kept.waiting == 0 && kept.until <= now) {
                self.by_key.remove(&position_key);
            }
        }
    }
}

#[cfg(test)]
mod tests;
