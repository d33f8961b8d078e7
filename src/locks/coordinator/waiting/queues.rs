//! The wait queues of this proxy, shared by all of its clients, and what it knows about the queues of other proxies.
//!
//! One mutex guards all of it. It is held for a few lookups and never across an await, and waiters are notified after
//! it is released. A proxy without waiters does not take it: two atomic counters provide a fast path.

mod remote;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use xxhash_rust::xxh64::xxh64;

use self::remote::Remote;
use super::order::{Full, LastAttempt, Outcome, QueueOrder, QueueState, QueueView, SeenHolder, WaiterId};
use super::outsiders::RemoteWaiters;
use crate::clock::Clock;
use crate::coordinator::acquire::hints::hash_keys;
use crate::coordinator::{AcquireRequest, Coordinator, QueueLimits, QueueSummary, Resources, Rules};
use crate::counters::Counters;
use crate::limits::QUEUE_POSITION_TTL;
use crate::lock::{ArrivalClock, Listed, LockKind, Moment, OwnerHash, Resource};

/// The wait queues of this proxy, shared by all of its clients.
#[derive(Debug)]
pub(crate) struct WaitQueues {
    state: Mutex<AllQueues>,
    /// Number of locks that have waiters on this proxy. It is atomic so that it can be read without taking the mutex.
    queues: AtomicUsize,
    /// Number of locks known to have waiters on other proxies.
    others: AtomicUsize,
    clock: Clock,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct AllQueues {
    queues: QueueOrder<Arc<Notify>>,
    arrivals: ArrivalClock,
    remote: Remote,
    older: RemoteWaiters,
    /// For each lock, the requests without WAIT that will be answered with the outcome of its waiters' first attempt,
    /// once that has finished.
    pending_answers: HashMap<Resource, Vec<oneshot::Sender<Outcome>>>,
    /// The tasks to notify when the mutex is released, since they may run immediately.
    to_notify: Vec<Arc<Notify>>,
    /// Whether the queues are closed because the proxy is shutting down.
    closed: bool,
}

/// Why a client cannot join the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinError {
    Full,
    Closed,
}

/// The answer to a request without WAIT, which gets the outcome of the wait queue's last attempt instead of making its
/// own.
pub(crate) enum QueueAnswer {
    /// The lock has no waiters, so the request makes its own attempt.
    NoQueue,
    Known(Outcome),
    /// The queue's first attempt has not finished. Its outcome will arrive on this channel, which closes if the queue
    /// disappears before then.
    Later(oneshot::Receiver<Outcome>),
}

impl WaitQueues {
    pub(crate) fn new(coordinator: Weak<Coordinator>, rules: &Rules, clock: Clock, counters: Arc<Counters>) -> Self {
        let state = AllQueues {
            queues: QueueOrder::new(rules.queues),
            arrivals: ArrivalClock::default(),
            remote: Remote::new(coordinator, rules, clock),
            older: RemoteWaiters::new(),
            pending_answers: HashMap::new(),
            to_notify: Vec::new(),
            closed: false,
        };
        let [queues, others] = [const { AtomicUsize::new(0) }; 2];
        Self { state: Mutex::new(state), queues, others, clock, counters }
    }

    /// Updates the limits on waiters.
    pub(crate) fn set_limits(&self, limits: QueueLimits) {
        self.lock().queues.set_limits(limits);
    }

    /// Returns whether any client of this proxy is waiting for a lock.
    ///
    /// A release calls this after queueing its deletes for the primaries, so no wake-up is lost. If a waiter's request
    /// was queued for a primary before the delete, the mutex of that primary's queue makes the waiter visible here. If
    /// it was queued after all deletes, it finds the lock free.
    pub(crate) fn has_queues(&self) -> bool {
        self.queues.load(Ordering::Acquire) > 0
    }

    /// Returns whether any lock may have waiters, at any proxy.
    pub(crate) fn knows_waiters(&self) -> bool {
        self.has_queues() || self.has_others()
    }

    fn has_others(&self) -> bool {
        self.others.load(Ordering::Relaxed) > 0
    }

    /// Joins the queues for the request's locks: at the back, or at the position that is kept for its owner. `median`
    /// is the members' time.
    pub(crate) fn join(&self, request: &AcquireRequest, median: Option<u64>) -> Result<QueuePosition<'_>, JoinError> {
        let (notify, resources) = (Arc::new(Notify::new()), &request.resources);
        let owner = request.owner.as_ref().filter(|owner| owner.takes_over());
        let owner = owner.and_then(|owner| OwnerHash::new(xxh64(owner.as_bytes(), hash_keys(resources.iter()))));
        let id = self.change(|state, now| {
            if state.closed {
                return Err(JoinError::Closed);
            }
            let waiter =
                Listed { arrival: state.arrivals.tick(median, now), is_shared: request.kind.is_shared(), owner };
            let kept = owner.and_then(|owner| state.remote.roster(request.resource())?.arrival_of(owner, now));
            let joined = state.queues.join(resources.clone(), waiter, kept, Arc::clone(&notify));
            let (id, overtaken) = joined.map_err(|Full| JoinError::Full)?;
            if !overtaken.is_empty() && !state.pending_answers.is_empty() {
                // The displaced head will not attempt its other locks for now, so answer the requests that await its
                // result.
                let resources = state.queues.overtaken_by(id);
                state.report(&resources, None);
            }
            state.to_notify.extend(overtaken);
            state.sync(resources, now);
            Ok(id)
        })?;
        Ok(QueuePosition { queues: self, id, notify, has_left: false })
    }

    /// Returns the outcome of the last attempt made by the waiters for these locks, or a channel for it if the first is
    /// still pending. It is used to answer a request without WAIT.
    pub(crate) fn ask(&self, resources: &[Resource]) -> QueueAnswer {
        if !self.has_queues() {
            return QueueAnswer::NoQueue;
        }
        let mut state = self.lock();
        let mut answer = QueueAnswer::NoQueue;
        for resource in resources {
            match state.queues.view(resource) {
                QueueView::NoQueue => {}
                QueueView::Known(outcome) => answer = QueueAnswer::Known(outcome),
                QueueView::Awaited => {
                    let (sender, outcome) = oneshot::channel();
                    state.pending_answers.entry(resource.clone()).or_default().push(sender);
                    return QueueAnswer::Later(outcome);
                }
            }
        }
        answer
    }

    /// Returns whether any of these locks has a waiter.
    pub(crate) fn has_waiters(&self, resources: &[Resource]) -> bool {
        self.has_queues() && {
            let state = self.lock();
            resources.iter().any(|resource| state.queues.waiters_for(resource) > 0)
        }
    }

    /// Returns whether any of these locks has an exclusive waiter on this proxy.
    pub(crate) fn has_exclusive(&self, resources: &[Resource]) -> bool {
        self.has_queues() && self.lock().queues.has_exclusive(resources)
    }

    /// Returns the number of waiters for this lock.
    pub(crate) fn waiters_for(&self, resource: &Resource) -> usize {
        if self.has_queues() { self.lock().queues.waiters_for(resource) } else { 0 }
    }

    /// Records the holder that a waiter's attempt has found on a lock, or `None` if it found the lock free.
    pub(crate) fn set_holder(&self, resource: &Resource, seen: Option<SeenHolder>) {
        self.lock().queues.set_holder(resource, seen);
    }

    /// Returns up to `max` locks with the longest queues. Examines at most `max_scanned` queues.
    pub(crate) fn longest(&self, max: usize, max_scanned: usize) -> Vec<QueueSummary> {
        if self.has_queues() { self.lock().queues.longest(max, max_scanned) } else { Vec::new() }
    }

    /// Wakes the head of the lock's queue after a release through this proxy.
    pub(crate) fn released(&self, resource: &Resource) {
        if self.has_queues() {
            self.change(|state, _| state.to_notify.extend(state.queues.wake(resource)));
        }
    }

    /// Forgets that the lock has been released.
    pub(crate) fn clear_wake(&self, resource: &Resource) {
        self.lock().queues.clear_wake(resource);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Closes the queues: wakes all waiters and rejects new ones. Returns the locks that may have a notice to publish.
    pub(crate) fn close(&self) -> Vec<Resource> {
        self.change(|state, now| {
            state.queues.ids().into_iter().for_each(|id| state.depart(id, QUEUE_POSITION_TTL, now));
            state.closed = true;
            state.to_notify.extend(state.queues.all_waiters().cloned());
            state.flush(now)
        })
    }

    fn lock(&self) -> MutexGuard<'_, AllQueues> {
        // Nothing that runs under this lock panics.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<R>(&self, change: impl FnOnce(&mut AllQueues, Moment) -> R) -> R {
        let (mut state, now) = (self.lock(), self.clock.now());
        state.sweep(now);
        let result = change(&mut state, now);
        self.queues.store(state.queues.queues(), Ordering::Release);
        self.others.store(state.remote.len() + state.older.len(), Ordering::Relaxed);
        self.counters.lines.set(state.queues.queues() as u64);
        self.counters.waiters.set(state.queues.waiters() as u64);
        self.counters.waiters_peak.raise(state.queues.waiters() as u64);
        let to_notify = std::mem::take(&mut state.to_notify);
        drop(state);
        for notify in to_notify {
            notify.notify_one();
        }
        result
    }
}

impl AllQueues {
    /// Answers the requests without WAIT that are awaiting the outcome of the waiters' attempt on these locks. Each
    /// gets the outcome stored in the lock's queue or, if that queue no longer exists, the outcome of `last`.
    fn report(&mut self, resources: &[Resource], last: Option<&LastAttempt>) {
        if self.pending_answers.is_empty() {
            return;
        }
        for resource in resources {
            let outcome = match self.queues.view(resource) {
                QueueView::Awaited => continue,
                QueueView::Known(outcome) => Some(outcome),
                QueueView::NoQueue => last.map(|last| last.outcome.clone()),
            };
            for pending_answers in self.pending_answers.remove(resource).into_iter().flatten() {
                if let Some(outcome) = &outcome {
                    // The client may be gone.
                    let _ = pending_answers.send(outcome.clone());
                }
            }
        }
    }
}

/// A guard for one waiter's position in the wait queues of its locks. Dropping it removes the waiter and wakes the next
/// one.
#[derive(Debug)]
pub(crate) struct QueuePosition<'a> {
    queues: &'a WaitQueues,
    id: WaiterId,
    notify: Arc<Notify>,
    has_left: bool,
}

/// A waiter's status in its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The waiter may not make an attempt yet, because another waiter is ahead of it or has an attempt in flight.
    Queued,
    Head,
    /// The waiter must [move](QueuePosition::relocate) first.
    Moved,
    /// The queues are closed because the proxy is shutting down.
    Closed,
}

impl QueuePosition<'_> {
    pub(crate) fn turn(&self) -> Turn {
        let state = self.queues.lock();
        match state.queues.is_first(self.id) {
            _ if state.closed => Turn::Closed,
            _ if state.queues.must_move(self.id) => Turn::Moved,
            true => Turn::Head,
            false => Turn::Queued,
        }
    }

    /// Waits until the waiter may have become the head of its queues, or something else may have changed for it.
    /// Notifications between two calls are not lost.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }

    pub(crate) fn queue_state(&self) -> QueueState {
        self.queues.lock().queues.queue_state(self.id)
    }

    pub(crate) fn resources(&self) -> Resources {
        self.queues.lock().queues.resources(self.id)
    }

    /// Moves the waiter to its corrected position. Returns whether that is because its owner has been served.
    pub(crate) fn relocate(&mut self) -> bool {
        let from = self.id;
        self.id = self.queues.change(|state, now| {
            let (id, heads) = state.queues.relocate(from);
            state.to_notify.extend(heads);
            let resources = state.queues.resources(id);
            state.report(&[&resources[..], &state.queues.overtaken_by(id)].concat(), None);
            state.sync_move(&resources, now);
            id
        });
        self.id > from
    }

    /// Marks this waiter's attempt as in flight. Returns false if it is no longer the head of its queues, because an
    /// earlier waiter has retried and regained its position.
    pub(crate) fn begin(&self) -> bool {
        self.queues.lock().queues.begin(self.id)
    }

    /// Records a failed attempt.
    pub(crate) fn end(&self, last: &LastAttempt) {
        self.queues.change(|state, now| {
            state.to_notify.extend(state.queues.end(self.id, last));
            let resources = state.queues.resources(self.id);
            state.report(&resources, None);
            state.end_turn(self.id, &resources, None);
            state.sync(&resources, now);
        });
    }

    /// Leaves the queues after a take-over, which is not recorded as their last attempt.
    pub(crate) fn served(mut self) {
        self.leave(None, Duration::ZERO);
    }

    /// Leaves the queues after a successful attempt on a lock of this `kind`.
    pub(crate) fn won(mut self, last: &LastAttempt, kind: LockKind) {
        self.leave(Some((last, kind)), Duration::ZERO);
    }

    fn leave(&mut self, won: Option<(&LastAttempt, LockKind)>, kept_for: Duration) {
        self.has_left = true;
        let (last, kind) = won.unzip();
        self.queues.change(|state, now| {
            let resources = state.queues.resources(self.id);
            state.depart(self.id, kept_for, now);
            state.to_notify.extend(state.queues.leave(self.id, last));
            state.report(&resources, last);
            state.end_turn(self.id, &resources, kind);
            state.sync(&resources, now);
        });
    }
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        if !self.has_left {
            self.leave(None, QUEUE_POSITION_TTL);
        }
    }
}
