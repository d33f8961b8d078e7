//! The queues in front of a link.
//!
//! The `Inbox` is the bounded queue to which rounds submit operations. While there is no connection it is shut, and
//! operations fail immediately. It also keeps the *pending* releases, which could not be delivered and will be retried.
//! The link moves operations from the inbox to its `Backlog`, where they wait until they can be written.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::pipeline::{Queued, earlier};
use crate::clock::{self, Clock};
use crate::counters::Counters;
use crate::limits::{OPERATIONS_PER_YIELD, PENDING_RELEASE_BATCH, STALLED_BACKLOG};
use crate::primary::operation::{Cancelled, PendingRelease};
use crate::primary::status::Status;
use crate::primary::{NoVoteReason, Operation};

/// The bounded queue of operations submitted to one link.
#[derive(Debug)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    wake: Arc<Notify>,
    /// Number of operations that the link has taken and not finished, whether in its backlog or in flight.
    unanswered: AtomicUsize,
    /// Maximum number of queued plus unanswered operations. The same limit applies separately to undelivered releases
    /// that await a retry.
    pub(crate) capacity: usize,
    /// The congestion window of the connection to the primary: how many operations may be in flight before further ones
    /// are delayed.
    window: AtomicUsize,
    /// Number of operations in flight that do not count against the window.
    extra: AtomicUsize,
    /// Whether a caller found the congestion window full and must be notified when a slot is free.
    is_awaited: AtomicBool,
    /// Since when the link has been waiting for data from the server, or `None` if nothing is in flight.
    waits_since: Mutex<Option<Instant>>,
    capacity_watchers: Mutex<Vec<Arc<Notify>>>,
    pub(crate) status: Arc<Status>,
    pub(crate) clock: Clock,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct InboxState {
    /// The reason with which new operations are rejected while the primary is disconnected; `None` while it is
    /// connected.
    closed_reason: Option<NoVoteReason>,
    queue: VecDeque<Queued>,
    pending: VecDeque<PendingRelease>,
    /// Number of lock releases at the front of the retry queue that were left undelivered before the current connection
    /// was opened. They are sent before any new operation.
    earlier: usize,
}

impl Inbox {
    pub(crate) fn new(capacity: usize, status: Arc<Status>, clock: Clock, counters: Arc<Counters>) -> Self {
        Self {
            state: Mutex::new(InboxState {
                closed_reason: Some(NoVoteReason::NotConnected),
                queue: VecDeque::new(),
                pending: VecDeque::new(),
                earlier: 0,
            }),
            wake: Arc::default(),
            unanswered: AtomicUsize::new(0),
            capacity,
            window: AtomicUsize::new(capacity),
            extra: AtomicUsize::new(0),
            is_awaited: AtomicBool::new(false),
            waits_since: Mutex::default(),
            capacity_watchers: Mutex::default(),
            status,
            clock,
            counters,
        }
    }

    /// Queues the operation, or fails it immediately if the link is disconnected or the queue is full. A rejected lock
    /// release is kept for a retry.
    pub(crate) fn submit(&self, mut operation: Operation, timeout: Duration) {
        self.status.operations.increment();
        if matches!(operation, Operation::Release(_)) {
            self.counters.withdrawals_pending.increment();
        }
        let refusal = {
            let mut state = self.state.lock();
            let reason = match &state.closed_reason {
                Some(reason) => Some(reason.clone()),
                None => (state.queue.len() + self.unanswered.load(Ordering::Relaxed) >= self.capacity)
                    .then_some(NoVoteReason::Overloaded),
            };
            match reason {
                None => {
                    let first = state.queue.is_empty();
                    let deadline = operation.exchange().is_awaited().then(|| clock::instant() + timeout);
                    state.queue.push_back(Queued { operation, deadline, timeout });
                    drop(state);
                    if first {
                        self.wake.notify_one();
                    }
                    return;
                }
                // Later operations can overtake one that was refused for lack of capacity.
                Some(reason) if state.closed_reason.is_none() && operation.is_follow_up() => {
                    self.settled();
                    reason
                }
                Some(reason) => {
                    self.add_pending(&mut state, &operation);
                    reason
                }
            }
        };
        // Vote outside the mutex: the vote may wake a task, or end a round that then submits withdrawals to this inbox.
        self.status.unsent.increment();
        self.cancel(&mut operation, refusal);
    }

    /// If the failed `operation` is a lock release, adds it to the queue of releases to retry.
    ///
    /// The exception is a take-over's follow-up, which is dropped. Retried out of order, it could run after the lock's
    /// release and write back a released token.
    pub(crate) fn keep_pending(&self, operation: &Operation) {
        if operation.is_follow_up() {
            return self.settled();
        }
        self.add_pending(&mut self.state.lock(), operation);
    }

    /// Decrements the count of outstanding lock releases, after one was answered, has expired, or was dropped.
    pub(crate) fn settled(&self) {
        self.counters.withdrawals_pending.decrement();
    }

    /// Takes the next chunk of lock releases that previous connections failed to deliver, which must be sent before any
    /// new operation. `allowed` is given the number available, and returns how many to take. Returns `None` once none
    /// is left.
    pub(crate) fn take_earlier_releases(&self, allowed: impl FnOnce(usize) -> usize) -> Option<Vec<PendingRelease>> {
        let mut state = self.state.lock();
        if state.earlier == 0 {
            return None;
        }
        let limit = allowed(state.earlier.min(PENDING_RELEASE_BATCH));
        while state.earlier > 0 && limit > 0 {
            let count = state.earlier.min(limit);
            state.earlier -= count;
            let unexpired = self.take_pending(&mut state, count);
            if !unexpired.is_empty() {
                return Some(unexpired);
            }
        }
        (state.earlier > 0).then(Vec::new)
    }

    /// Moves all queued operations to `queue`, followed by as many releases awaiting a retry as capacity allows. The
    /// releases go last because the acquires that they undo may still be among the queued operations.
    pub(crate) fn take(&self, queue: &mut VecDeque<Queued>) {
        let mut state = self.state.lock();
        let taken = self.hand_over(&mut state, queue);
        let free_slots = self.capacity.saturating_sub(taken).min(PENDING_RELEASE_BATCH);
        while free_slots > 0 && !state.pending.is_empty() {
            let count = free_slots.min(state.pending.len());
            let unexpired = self.take_pending(&mut state, count);
            if !unexpired.is_empty() {
                queue.extend(unexpired.into_iter().map(|release| Queued::unawaited(release.into_operation())));
                break;
            }
        }
    }

    /// Returns whether any lock releases await a retry and the link has capacity to send them.
    pub(crate) fn has_capacity_for_pending(&self) -> bool {
        let state = self.state.lock();
        !state.pending.is_empty() && state.queue.len() + self.unanswered.load(Ordering::Relaxed) < self.capacity
    }

    /// Removes the first `count` lock releases from the retry queue, and returns those that are still needed because
    /// their lock may not have expired yet. The returned ones are counted as in flight from now on.
    fn take_pending(&self, state: &mut InboxState, count: usize) -> Vec<PendingRelease> {
        let now = self.clock.now();
        let mut unexpired: Vec<_> = state.pending.drain(..count).collect();
        unexpired.retain(|release| release.until > now);
        (unexpired.len()..count).for_each(|_| self.settled());
        self.unanswered.fetch_add(unexpired.len(), Ordering::Relaxed);
        unexpired
    }

    /// Moves all queued operations to `queue`. Releases that await a retry stay in the inbox, where their number is
    /// bounded.
    pub(crate) fn take_queued(&self, queue: &mut VecDeque<Queued>) {
        self.hand_over(&mut self.state.lock(), queue);
    }

    /// Appends all queued operations to `queue` and counts them as unanswered. Returns the new unanswered count.
    fn hand_over(&self, state: &mut InboxState, queue: &mut VecDeque<Queued>) -> usize {
        let moved = state.queue.len();
        debug_assert!(moved <= self.capacity, "invariant 7: the inbox is bounded");
        let taken = self.unanswered.fetch_add(moved, Ordering::Relaxed) + moved;
        if queue.is_empty() {
            std::mem::swap(queue, &mut state.queue);
        } else {
            queue.append(&mut state.queue);
        }
        taken
    }

    /// Makes the queue accept operations again, because a connection to the primary has been established.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock();
        state.closed_reason = None;
        state.earlier = state.pending.len();
    }

    /// Stops accepting operations: those already queued and all later ones fail as unsent, with `reason`.
    pub(crate) fn disconnect(&self, reason: &NoVoteReason) {
        let queued = {
            let mut state = self.state.lock();
            state.closed_reason = Some(reason.clone());
            state.earlier = 0;
            let now = self.clock.now();
            let before = state.pending.len();
            state.pending.retain(|release| release.until > now);
            (state.pending.len()..before).for_each(|_| self.settled());
            std::mem::take(&mut state.queue)
        };
        self.notify_watchers();
        for queued in queued {
            self.unsent(queued, reason.clone());
        }
    }

    /// Fails an operation that was never written to the socket. If it is a lock release, it is kept for a retry.
    pub(crate) fn unsent(&self, mut queued: Queued, reason: NoVoteReason) {
        self.status.unsent.increment();
        self.keep_pending(&queued.operation);
        self.cancel(&mut queued.operation, reason);
    }

    fn cancel(&self, operation: &mut Operation, reason: NoVoteReason) {
        let counted = reason.clone();
        if operation.exchange_mut().cancel(Cancelled::Unsent, reason) {
            self.status.votes.add(Some(&counted));
        }
    }

    /// Fails an operation whose deadline passed before it was written. The reason is a timeout if the server was silent
    /// for all that time, and overload otherwise.
    pub(crate) fn timed_out(&self, queued: Queued) {
        let is_silent = self.silent_for() >= queued.timeout;
        let reason = if is_silent { NoVoteReason::TimedOut(queued.timeout) } else { NoVoteReason::Overloaded };
        self.unsent(queued, reason);
    }

    /// Returns the handle that wakes the link's task.
    pub(crate) fn wake(&self) -> Arc<Notify> {
        Arc::clone(&self.wake)
    }

    /// Waits until an operation is queued, or until the link's task is woken for another reason, such as a membership
    /// change.
    pub(crate) fn filled(&self) -> impl Future<Output = ()> {
        self.wake.notified()
    }

    /// Publishes the connection's number of unfinished operations and its congestion window. Returns `true` if a caller
    /// was waiting for a free slot in the window and has now been notified.
    pub(crate) fn set_unanswered(&self, unanswered: usize, window: usize) -> bool {
        self.unanswered.store(unanswered, Ordering::Relaxed);
        self.window.store(window, Ordering::Relaxed);
        self.is_awaited.load(Ordering::SeqCst) && self.len() < window && self.notify_watchers()
    }

    pub(crate) fn window(&self) -> usize {
        self.window.load(Ordering::Relaxed)
    }

    pub(crate) fn widen_window(&self, extra: usize) {
        if self.extra.swap(extra, Ordering::Relaxed) < extra {
            self.wake.notify_one();
        }
    }

    /// Returns how many operations may be in flight beyond the congestion window.
    pub(crate) fn extra(&self) -> usize {
        self.extra.load(Ordering::Relaxed)
    }

    /// Returns the number of free slots in the link's congestion window, which is negative if the window is exceeded,
    /// or `None` while disconnected.
    pub(crate) fn free_slots(&self) -> Option<isize> {
        let taken = {
            let state = self.state.lock();
            if state.closed_reason.is_some() {
                return None;
            }
            state.queue.len() + self.unanswered.load(Ordering::Relaxed)
        };
        let of = |count: usize| isize::try_from(count).unwrap_or(isize::MAX);
        Some(of(self.window.load(Ordering::Relaxed)) - of(taken))
    }

    /// Publishes since when the connection has been waiting for data from the primary; `None` if no request is in
    /// flight.
    pub(crate) fn set_waits_since(&self, since: Option<Instant>) {
        *self.waits_since.lock() = since;
    }

    /// Returns how long the server has sent nothing while requests were in flight.
    pub(crate) fn silent_for(&self) -> Duration {
        let since = *self.waits_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Requests that the registered watchers be notified when the congestion window has a free slot again.
    pub(crate) fn await_capacity(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    pub(crate) fn notify_on_capacity(&self, on_room: Arc<Notify>) {
        self.capacity_watchers.lock().push(on_room);
    }

    fn notify_watchers(&self) -> bool {
        let is_awaited = self.is_awaited.swap(false, Ordering::SeqCst);
        if is_awaited {
            self.capacity_watchers.lock().iter().for_each(|on_room| on_room.notify_one());
        }
        is_awaited
    }

    /// Returns the number of queued plus unanswered operations.
    pub(crate) fn len(&self) -> usize {
        let queued = self.state.lock().queue.len();
        queued + self.unanswered.load(Ordering::Relaxed)
    }

    /// Whether an operation is queued, or a release awaits a retry.
    pub(crate) fn has_work(&self) -> bool {
        let state = self.state.lock();
        !state.queue.is_empty() || !state.pending.is_empty()
    }

    /// Whether no operation is queued or unanswered, and no release awaits a retry.
    pub(crate) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.queue.is_empty() && state.pending.is_empty() && self.unanswered.load(Ordering::Relaxed) == 0
    }

    fn add_pending(&self, state: &mut InboxState, operation: &Operation) {
        let Some(release) = operation.exchange().pending_release() else { return };
        state.pending.push_back(release);
        if state.pending.len() > self.capacity {
            // Drop the oldest release: the record that it would delete is the closest to expiring anyway.
            state.pending.pop_front();
            state.earlier = state.earlier.saturating_sub(1);
            self.settled();
        }
        debug_assert!(state.pending.len() <= self.capacity, "invariant 7: pending releases are bounded");
        debug_assert!(state.earlier <= state.pending.len(), "the earlier releases are among the pending ones");
    }
}

/// Operations that a link has taken from its inbox and not yet written.
///
/// Usually they are all written immediately, in arrival order. Under congestion, operations that finish work already
/// begun or keep a lock held have priority over those that start new work. They never overtake an earlier operation on
/// the same key, because a release must not overtake the acquire that it undoes.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The high-priority operations, such as releases and extensions, which are written first under congestion.
    first: BacklogQueue,
    others: BacklogQueue,
    /// Number of queued normal-priority operations for each key, so that a high-priority operation does not overtake
    /// one on the same key. `None` while the backlog is in plain arrival order.
    keys: Option<BacklogKeys>,
    /// The length after operations were last shed, unless one has been written since.
    kept: Option<usize>,
}

impl Backlog {
    pub(crate) fn len(&self) -> usize {
        self.first.length + self.others.length
    }

    /// Returns whether the backlog holds a high-priority operation, such as a lock release or extension.
    pub(crate) fn has_priority_work(&self) -> bool {
        self.first.length > 0
    }

    /// Calls `take` with an empty queue, and appends the operations that it puts there to the backlog. Returns the
    /// shortest timeout among them, or `None` if none has a deadline.
    pub(crate) fn fill(&mut self, take: impl FnOnce(&mut VecDeque<Queued>)) -> Option<Duration> {
        let mut queue = std::mem::take(&mut self.others.spare);
        take(&mut queue);
        let shortest = queue.iter().filter(|queued| queued.deadline.is_some()).map(Queued::urgency).min();
        if self.keys.is_some() {
            queue.drain(..).for_each(|queued| self.put(queued));
        }
        self.others.append(queue);
        shortest
    }

    /// Switches the backlog from arrival order to priority order, in which releases and extensions precede new work,
    /// until it is empty again.
    pub(crate) fn sort(&mut self) {
        if self.keys.is_none() {
            self.keys = Some(BacklogKeys::default());
            std::mem::take(&mut self.others).into_iter().for_each(|queued| self.put(queued));
        }
    }

    /// Adds an operation to the queue for its priority.
    fn put(&mut self, queued: Queued) {
        let keys = self.keys.get_or_insert_default();
        if queued.operation.exchange().has_priority() && !keys.contain(&queued) {
            self.first.push(queued);
        } else {
            keys.add(&queued);
            self.others.push(queued);
        }
    }

    /// Removes and returns the next operation to write.
    pub(crate) fn next(&mut self) -> Option<Queued> {
        self.kept = None;
        while let Some(queued) = self.first.next() {
            // Other primaries have decided it. On a link that cannot keep up, such extensions would hold up those that
            // need this primary.
            if !matches!(&queued.operation, Operation::Extend(extend) if extend.ticket.is_decided()) {
                return Some(queued);
            }
            self.keys.get_or_insert_default().add(&queued);
            self.others.push(queued);
        }
        if self.others.length <= 1 {
            self.keys = None;
        } else if let Some(keys) = &mut self.keys {
            keys.remove(self.others.parts.front()?.queue.front()?);
        }
        self.others.next()
    }

    /// Returns a lower bound on the deadlines of the operations in the backlog, or `None` if none has a deadline.
    pub(crate) fn earliest_deadline(&self) -> Option<Instant> {
        earlier(self.first.earliest, self.others.earliest)
    }

    /// Removes and returns the operations whose deadline has passed.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<Queued> {
        self.take_if(|deadline| deadline <= now, |_| true)
    }

    /// Removes and returns the operations that have a deadline, which are those whose result a lock command is waiting
    /// for.
    pub(crate) fn take_awaited(&mut self) -> Vec<Queued> {
        self.take_if(|_| true, |_| true)
    }

    /// Removes and returns the dispensable operations of a long backlog. Until the next write, it does so again whenever
    /// the backlog has grown by half, which keeps the cost per operation constant.
    pub(crate) fn shed(&mut self) -> Vec<Queued> {
        if self.len() < self.kept.map_or(STALLED_BACKLOG, |kept| kept + kept / 2 + OPERATIONS_PER_YIELD) {
            return Vec::new();
        }
        let shed = self.take_if(|_| true, |operation| operation.exchange().is_dispensable());
        self.kept = Some(self.len());
        shed
    }

    fn take_if(&mut self, matches: impl Fn(Instant) -> bool, filter: fn(&Operation) -> bool) -> Vec<Queued> {
        let mut taken = self.others.take_if(&matches, filter);
        if let Some(keys) = &mut self.keys {
            for queued in &taken {
                keys.remove(queued);
            }
        }
        taken.extend(self.first.take_if(&matches, filter));
        taken
    }
}

impl IntoIterator for Backlog {
    type Item = Queued;
    type IntoIter = Box<dyn Iterator<Item = Queued> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.first.into_iter().chain(self.others))
    }
}

/// Counts queued operations by the hash of their key, to keep operations on the same key in order. A collision is
/// harmless: it only keeps operations on two different keys in order as well.
///
/// Repairs and extensions are counted apart, because an extension may overtake them, as one through another proxy
/// could. Behind them it would lose its priority, and its lock could expire while other extensions fill the window.
#[derive(Debug, Default)]
struct BacklogKeys(HashMap<u64, usize, BuildHasherDefault<DefaultHasher>>);

impl BacklogKeys {
    fn name(&self, queued: &Queued) -> u64 {
        self.name_as(queued, matches!(queued.operation, Operation::Repair(_) | Operation::Extend(_)))
    }

    fn name_as(&self, queued: &Queued, is_passable: bool) -> u64 {
        self.0.hasher().hash_one((queued.operation.resource(), is_passable))
    }

    /// Whether an operation is counted that `queued` must not overtake.
    fn contain(&self, queued: &Queued) -> bool {
        let has = |is_passable| self.0.contains_key(&self.name_as(queued, is_passable));
        !self.0.is_empty() && (has(false) || !matches!(queued.operation, Operation::Extend(_)) && has(true))
    }

    fn add(&mut self, queued: &Queued) {
        *self.0.entry(self.name(queued)).or_default() += 1;
    }

    fn remove(&mut self, queued: &Queued) {
        let name = self.name(queued);
        if let Some(count) = self.0.get_mut(&name) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&name);
            }
        }
    }
}

/// A FIFO queue of operations that can find expired deadlines without a full scan.
#[derive(Debug, Default)]
struct BacklogQueue {
    /// The queued operations in chunks, each with its own earliest deadline. A stalled server causes a long backlog,
    /// and a search for expired deadlines can then skip whole chunks.
    parts: VecDeque<BacklogPart>,
    /// The buffer of the most recently emptied chunk of the queue, kept to reuse its allocation.
    spare: VecDeque<Queued>,
    length: usize,
    /// A lower bound on the deadlines of all queued operations; `None` if none has a deadline.
    earliest: Option<Instant>,
}

#[derive(Debug)]
struct BacklogPart {
    queue: VecDeque<Queued>,
    /// A lower bound on the deadlines of the operations in this chunk of the queue; `None` if none has a deadline.
    earliest: Option<Instant>,
}

impl BacklogQueue {
    /// Appends the operations in `queue` to this backlog as one chunk, without copying them.
    fn append(&mut self, queue: VecDeque<Queued>) {
        if queue.is_empty() {
            self.spare = queue;
            return;
        }
        self.length += queue.len();
        let earliest = first_deadline(&queue);
        self.earliest = earlier(self.earliest, earliest);
        self.parts.push_back(BacklogPart { queue, earliest });
    }

    fn push(&mut self, queued: Queued) {
        self.length += 1;
        self.earliest = earlier(self.earliest, queued.deadline);
        match self.parts.back_mut() {
            Some(part) if part.queue.len() < OPERATIONS_PER_YIELD => {
                part.earliest = earlier(part.earliest, queued.deadline);
                part.queue.push_back(queued);
            }
            _ => self.parts.push_back(BacklogPart { earliest: queued.deadline, queue: [queued].into() }),
        }
    }

    fn next(&mut self) -> Option<Queued> {
        let part = self.parts.front_mut()?;
        self.length -= 1;
        if part.queue.len() > 1 {
            return part.queue.pop_front();
        }
        self.spare = self.parts.pop_front()?.queue;
        if self.parts.is_empty() {
            self.earliest = None;
        }
        self.spare.pop_front()
    }

    /// Removes and returns the operations that pass `filter`, and whose deadline satisfies `matches`. A
    /// chunk is skipped if its earliest deadline does not satisfy `matches`.
    fn take_if(&mut self, matches: impl Fn(Instant) -> bool, filter: fn(&Operation) -> bool) -> Vec<Queued> {
        let mut taken = Vec::new();
        if !self.earliest.is_some_and(&matches) {
            return taken;
        }
        for part in &mut self.parts {
            if part.earliest.is_some_and(&matches) {
                for queued in std::mem::take(&mut part.queue) {
                    if queued.deadline.is_some_and(&matches) && filter(&queued.operation) {
                        taken.push(queued);
                    } else {
                        part.queue.push_back(queued);
                    }
                }
                part.earliest = first_deadline(&part.queue);
            }
        }
        self.length -= taken.len();
        self.parts.retain(|part| !part.queue.is_empty());
        self.earliest = self.parts.iter().filter_map(|part| part.earliest).min();
        taken
    }
}

impl IntoIterator for BacklogQueue {
    type Item = Queued;
    type IntoIter = Box<dyn Iterator<Item = Queued> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.parts.into_iter().flat_map(|part| part.queue))
    }
}

fn first_deadline(queue: &VecDeque<Queued>) -> Option<Instant> {
    queue.iter().filter_map(|queued| queued.deadline).min()
}

#[cfg(test)]
mod tests;
