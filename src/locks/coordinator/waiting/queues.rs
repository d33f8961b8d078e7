//! The wait queues of this proxy, shared by all of its clients, and what it knows about the queues of other proxies.
//!
//! One mutex guards all of it. It is held for a few lookups and never across an await, and waiters are notified after
//! it is released. A proxy without waiters does not take it: two atomic counters provide a fast path.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::notices::{RemoteWaiters, yield_delay};
use super::order::{Full, LastAttempt, Outcome, QueueOrder, QueueState, QueueView, SeenHolder, WaiterId};
use crate::clock::Clock;
use crate::coordinator::{QueueLimits, QueueSummary, Resources};
use crate::counters::Counters;
use crate::lock::{LockKind, Moment, NodeId, NodeSet, Owner, Quorum, Resource};
use crate::primary::{Notice, NoticeKind};

/// The wait queues of this proxy, shared by all of its clients.
#[derive(Debug)]
pub(crate) struct WaitQueues {
    state: Mutex<AllQueues>,
    /// Number of locks that have waiters on this proxy. It is atomic so that it can be read without taking the mutex.
    queues: AtomicUsize,
    /// Number of locks known to have waiters on other proxies.
    others: AtomicUsize,
    quorum: Quorum,
    clock: Clock,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct AllQueues {
    queues: QueueOrder<Arc<Notify>>,
    others: RemoteWaiters,
    /// For each lock, the requests without WAIT that will be answered with the outcome of its waiters' first attempt,
    /// once that has finished.
    pending_answers: HashMap<Resource, Vec<oneshot::Sender<Outcome>>>,
    /// The primaries on which this proxy is subscribed to the notices of other proxies.
    subscribed: NodeSet,
    /// The duration of the most recent attempt by any waiter, used as an estimate of the round-trip time to the
    /// primaries.
    round_trip: Duration,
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
    pub(crate) fn new(limits: QueueLimits, quorum: Quorum, clock: Clock, counters: Arc<Counters>) -> Self {
        let state = AllQueues {
            queues: QueueOrder::new(limits),
            others: RemoteWaiters::new(),
            pending_answers: HashMap::new(),
            subscribed: NodeSet::EMPTY,
            round_trip: Duration::ZERO,
            closed: false,
        };
        let [queues, others] = [const { AtomicUsize::new(0) }; 2];
        Self { state: Mutex::new(state), queues, others, quorum, clock, counters }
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

    /// Joins the queues for these locks: at the back, or at the owner's previous position if it left only recently.
    pub(crate) fn join(
        &self,
        resources: Resources,
        owner: Option<&Owner>,
        kind: LockKind,
    ) -> Result<QueuePosition<'_>, JoinError> {
        let (notify, now) = (Arc::new(Notify::new()), self.clock.now());
        let (id, overtaken) = self.change(|state| {
            if state.closed {
                return Err(JoinError::Closed);
            }
            let joined = state.queues.join(resources, owner, kind, now, Arc::clone(&notify));
            let (id, overtaken) = joined.map_err(|Full| JoinError::Full)?;
            if !overtaken.is_empty() && !state.pending_answers.is_empty() {
                // The displaced head will not attempt its other locks for now, so answer the requests that await its
                // result.
                let resources = state.queues.overtaken_by(id);
                state.report(&resources, None);
            }
            Ok((id, overtaken))
        })?;
        notify_all(overtaken);
        Ok(QueuePosition { queues: self, id, notify, is_served: false })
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

    /// Returns whether a client of another proxy waits for one of these locks exclusively and is blocked by shared
    /// holders. It then has priority over a new request for a shared lock.
    pub(crate) fn has_blocked_remote_writer(&self, resources: &[Resource]) -> bool {
        self.has_writer_ahead(resources, QueueOrder::next_position)
    }

    fn has_writer_ahead(&self, resources: &[Resource], position: impl FnOnce(&QueueOrder<Arc<Notify>>) -> u64) -> bool {
        self.others.load(Ordering::Relaxed) > 0 && {
            let (state, now) = (self.lock(), self.clock.now());
            let (position, enough) = (position(&state.queues), state.enough(self.quorum));
            resources.iter().any(|resource| state.others.has_priority(resource, position, enough, now))
        }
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

    /// Whether another proxy waits for this lock.
    pub(crate) fn has_remote_waiters(&self, resource: &Resource, now: Moment) -> bool {
        self.others.load(Ordering::Relaxed) > 0 && self.change(|state| state.others.has_waiters_for(resource, now))
    }

    /// Wakes the head of the lock's queue after a release through this proxy.
    pub(crate) fn released(&self, resource: &Resource) {
        if self.has_queues() {
            let first = self.change(|state| state.queues.wake(resource));
            notify_all(first);
        }
    }

    /// Handles another proxy's notice, received through the primary `node`.
    pub(crate) fn on_remote_notice(&self, notice: Notice, node: NodeId, now: Moment) {
        let Notice { kind, sender, resource } = notice;
        match kind {
            NoticeKind::Waiting => self.change(|state| state.others.note(resource, now)),
            NoticeKind::KeptOut => self.change(|state| {
                let position = state.queues.next_position();
                let enough = state.enough(self.quorum);
                state.others.record_blocked_writer(resource, (sender, node), position, enough, now);
            }),
            NoticeKind::LetIn => {
                let first = self.change(|state| {
                    state.others.remove_blocked_writer(&resource, (sender, node));
                    state.queues.wake(&resource)
                });
                notify_all(first);
            }
            NoticeKind::Released => {
                let first = self.change(|state| {
                    state.others.reset_wins(&resource);
                    let enough = state.enough(self.quorum);
                    state.queues.on_remote_notice(&resource, node, enough)
                });
                notify_all(first);
            }
            // The release that goes with it has its own notice.
            NoticeKind::Broken => {}
        }
    }

    /// Records that this proxy has subscribed, on the primary `node`, to the messages of other proxies. Earlier
    /// releases may have been missed, so the head of every queue is woken.
    pub(crate) fn subscribed(&self, node: NodeId) {
        let heads = self.change(|state| {
            state.subscribed.insert(node);
            state.queues.wake_all()
        });
        notify_all(heads);
    }

    /// Records that this proxy no longer receives the messages of other proxies through the primary `node`.
    pub(crate) fn unsubscribed(&self, node: NodeId) {
        self.change(|state| state.subscribed.remove(node));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Closes the queues: wakes all waiters and rejects new ones.
    pub(crate) fn close(&self) {
        let all_waiters: Vec<_> = self.change(|state| {
            state.closed = true;
            state.queues.all_waiters().cloned().collect()
        });
        notify_all(all_waiters);
    }

    fn lock(&self) -> MutexGuard<'_, AllQueues> {
        // Nothing that runs under this lock panics.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<R>(&self, change: impl FnOnce(&mut AllQueues) -> R) -> R {
        let mut state = self.lock();
        let result = change(&mut state);
        self.queues.store(state.queues.queues(), Ordering::Release);
        self.others.store(state.others.len(), Ordering::Relaxed);
        self.counters.lines.set(state.queues.queues() as u64);
        self.counters.waiters.set(state.queues.waiters() as u64);
        self.counters.waiters_peak.raise(state.queues.waiters() as u64);
        result
    }
}

impl AllQueues {
    /// Returns through how many primaries another proxy's notice must arrive before it takes effect: a quorum, or all
    /// on which this proxy is subscribed if those are fewer.
    fn enough(&self, quorum: Quorum) -> usize {
        self.subscribed.len().min(quorum.needed())
    }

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

/// Wakes waiters. Call this without holding the mutex, since they may run immediately.
fn notify_all(waiters: impl IntoIterator<Item = Arc<Notify>>) {
    waiters.into_iter().for_each(|notify| notify.notify_one());
}

/// A guard for one waiter's position in the wait queues of its locks. Dropping it removes the waiter and wakes the next
/// one.
#[derive(Debug)]
pub(crate) struct QueuePosition<'a> {
    queues: &'a WaitQueues,
    id: WaiterId,
    notify: Arc<Notify>,
    /// Whether the waiter has got the lock, in which case its queue position is not saved for a retry.
    is_served: bool,
}

/// A waiter's status in its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The waiter may not make an attempt yet, because another waiter is ahead of it or has an attempt in flight.
    Queued,
    Head,
    /// The queues are closed because the proxy is shutting down.
    Closed,
}

impl QueuePosition<'_> {
    pub(crate) fn turn(&self) -> Turn {
        let state = self.queues.lock();
        match state.queues.is_first(self.id) {
            _ if state.closed => Turn::Closed,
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

    /// Returns the waiter's locks that were not announced to other proxies within the last `pause`, and marks them as
    /// announced; see [`QueueOrder::announce`].
    pub(crate) fn announce(&self, now: Moment, pause: Duration) -> Vec<Resource> {
        self.queues.lock().queues.announce(self.id, now, pause)
    }

    /// Returns how long to pause so that another proxy's waiters can acquire the lock. Returns `None` unless local
    /// waiters have won it `CONSECUTIVE_GRANTS` times in a row while another proxy was waiting.
    pub(crate) fn yield_delay(&self, now: Moment, random: impl FnOnce() -> u64) -> Option<Duration> {
        if self.queues.others.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut state = self.queues.lock();
        let resources = state.queues.resources(self.id);
        let due = resources.iter().filter(|resource| state.others.take_yield_if_due(resource, now)).count() > 0;
        let round_trip = state.round_trip;
        drop(state);
        due.then(|| yield_delay(round_trip, random()))
    }

    /// Returns whether a writer on another proxy is blocked by readers, and has priority over this waiter.
    pub(crate) fn has_blocked_remote_writer(&self) -> bool {
        self.queues.has_writer_ahead(&self.resources(), |_| self.id.position)
    }

    /// Marks this waiter's attempt as in flight. Returns false if it is no longer the head of its queues, because an
    /// earlier waiter has retried and regained its position.
    pub(crate) fn begin(&self) -> bool {
        self.queues.lock().queues.begin(self.id)
    }

    /// Records a failed attempt, which lasted for `took`.
    pub(crate) fn end(&self, last: &LastAttempt, took: Duration) {
        let mut state = self.queues.lock();
        state.round_trip = took;
        let next = state.queues.end(self.id, last);
        let resources = state.queues.resources(self.id);
        state.report(&resources, None);
        drop(state);
        notify_all(next);
    }

    /// Removes a waiter from its queues because its `OWNER` turned out to hold the lock already. No attempt is recorded
    /// for the queue, and the position is not saved for a retry.
    pub(crate) fn served(mut self) {
        self.is_served = true;
    }

    /// Leaves the queues after a successful attempt, which lasted for `took`.
    pub(crate) fn won(self, last: &LastAttempt, took: Duration) {
        let resources = self.resources();
        let heads = self.queues.change(|state| {
            state.round_trip = took;
            resources.iter().for_each(|resource| state.others.won(resource));
            let heads = state.queues.leave(self.id, Some(last));
            state.report(&resources, Some(last));
            heads
        });
        notify_all(heads);
    }
}

impl Drop for QueuePosition<'_> {
    fn drop(&mut self) {
        let resources = self.resources();
        let heads = self.queues.change(|state| {
            let heads = if self.is_served {
                state.queues.leave(self.id, None)
            } else {
                state.queues.leave_and_keep_position(self.id, self.queues.clock.now())
            };
            state.report(&resources, None);
            heads
        });
        notify_all(heads);
    }
}
