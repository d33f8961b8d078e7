//! Admission control for new work on the primaries.
//!
//! An attempt that completes too late costs the primaries as much as one that is granted, and its withdrawal costs as
//! much again. Without a limit, overload would keep them busy with requests whose clients have already given up. A
//! round therefore starts only when a quorum of primaries has capacity for it. Other requests wait here, before
//! anything has started: no token is stored, the round's timeout and validity are not running, and a cancelled request
//! leaves nothing to clean up.
//!
//! Releases, withdrawals, renewals, extensions, take-overs and raises bypass admission control, because they finish
//! work or keep a held lock alive.
//!
//! Fast path: if the queue is empty and a quorum has capacity, a request is admitted without taking the mutex.
//! Otherwise it waits in the [`Scheduler`]. The first waiter to be notified of free capacity admits as many requests as
//! fit.
//!
//! A request that would not be admitted in time is rejected early. If its client was rejected just before, the reply is
//! delayed until the timeout instead, and further while the proxy is short of CPU. Thousands of clients that retry
//! without a pause would otherwise take up that CPU, until replies from the primaries are read too late and no lock is
//! granted.
//!
//! If the capacity falls below what the held session locks need, the proxy renews them less often, and gives up the
//! excess. If it suddenly falls to under a quarter of that need, or latency jumps too, most or all of them can be lost.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout};

use super::{ClientPresence, Coordinator, NoQuorum};
use crate::counters::{Counter, Counters};
use crate::limits::{
    ADMISSION_LIST_TIMEOUT, ADMISSION_MAX_GAP, ADMISSION_QUEUE_MIN, ADMISSION_RATE_WARMUP, ADMISSION_RATE_WINDOW,
    REJECTION_MAX_DELAY, REJECTIONS_PER_YIELD,
};
use crate::lock::{Moment, NodeSet, Resource};
use crate::primary::{LockNode, NO_REASONS, NoVoteReason};

/// Admission control: queues new lock requests until a quorum of primaries has capacity for them.
pub(super) struct Admission {
    /// The requests that wait for capacity on the primaries. Each is sent true when it is admitted, or false when it is
    /// rejected.
    order: Mutex<Scheduler<oneshot::Sender<bool>>>,
    /// Number of requests that wait for admission. It is atomic so that the fast path can read it without taking the
    /// mutex.
    waiting: AtomicUsize,
    /// Total number of lock keys in the requests that have been admitted but not yet sent to the primaries.
    entering: AtomicUsize,
    /// Notified when a primary may have capacity for more requests again.
    on_capacity: Arc<Notify>,
    /// Limits how many repeated rejections are in the runtime's run queue at once.
    rejecting: Semaphore,
    clients: AtomicU64,
    key_hasher: RandomState,
    counters: Arc<Counters>,
}

impl Admission {
    pub(super) fn new(nodes: &[Arc<dyn LockNode>], counters: Arc<Counters>) -> Self {
        let on_capacity = Arc::default();
        for node in nodes {
            node.notify_on_capacity(Arc::clone(&on_capacity));
        }
        let [waiting, entering] = [const { AtomicUsize::new(0) }; 2];
        let order = Mutex::new(Scheduler::new());
        let key_hasher = RandomState::new();
        let rejecting = Semaphore::new(REJECTIONS_PER_YIELD);
        Self { order, waiting, entering, on_capacity, rejecting, clients: AtomicU64::new(0), key_hasher, counters }
    }

    /// Gives a repeated rejection a lower priority than other work, which tokio's scheduler cannot express: only a few
    /// rejections proceed in each pass over the run queue. An idle proxy makes a pass in microseconds.
    async fn pace_rejection(&self) {
        let _permit = timeout(REJECTION_MAX_DELAY, self.rejecting.acquire()).await;
        yield_now().await;
    }

    fn request(&self, client: &ClientPresence, resources: &[Resource], deadline: Option<Instant>) -> Request {
        let client = client.number(|| self.clients.fetch_add(1, Ordering::Relaxed));
        let keys = resources.iter().map(|resource| self.key_hasher.hash_one(resource.client_name().as_bytes()));
        Request { client, keys: keys.collect(), has_long_deadline: deadline.is_some() }
    }

    fn join(&self, request: Request, coordinator: &Coordinator) -> Waiting<'_> {
        let (sender, answer) = oneshot::channel();
        let keys = request.keys.len();
        let position = self.change(|order| order.join(request, sender, coordinator.clock.now()));
        Waiting { admission: self, position, keys, answer, is_admitted: false }
    }

    fn change<R>(&self, change: impl FnOnce(&mut Scheduler<oneshot::Sender<bool>>) -> R) -> R {
        let mut order = self.order.lock();
        let result = change(&mut order);
        self.waiting.store(order.len(), Ordering::Release);
        self.counters.busy_waiting.set(order.len() as u64);
        result
    }
}

/// A request that waits for admission. Dropping it removes it from the queue, or returns the capacity reserved for it.
struct Waiting<'a> {
    admission: &'a Admission,
    position: Position,
    keys: usize,
    answer: oneshot::Receiver<bool>,
    is_admitted: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.admission.change(|order| order.leave(self.position)).is_some() {
            return;
        }
        self.answer.close();
        if self.is_admitted || self.answer.try_recv() == Ok(true) {
            self.admission.entering.fetch_sub(self.keys, Ordering::Release);
            // By the time another task handles this notification, the request has been submitted to the primaries or
            // never will be. Either way, capacity must be checked again.
            self.admission.on_capacity.notify_one();
        }
    }
}

impl Coordinator {
    /// Waits until the primaries have capacity for a request on these locks. The caller must then send the request
    /// immediately.
    ///
    /// Fails if the wait exceeds `node_timeout_ms`, or is predicted to.
    pub async fn enter(&self, client: &ClientPresence, resources: &[Resource]) -> Result<(), NoQuorum> {
        // Boxed to keep this future small: usually there is no wait.
        if self.can_admit_immediately() {
            Ok(())
        } else {
            Box::pin(self.wait_for_admission(client, resources, None)).await
        }
    }

    /// Waits until the primaries have capacity for a request on these locks, and fails at `deadline`. Used for requests
    /// with WAIT.
    pub(super) async fn admit_until(
        &self,
        client: &ClientPresence,
        resources: &[Resource],
        deadline: Instant,
    ) -> Result<(), NoQuorum> {
        if self.can_admit_immediately() {
            Ok(())
        } else {
            Box::pin(self.wait_for_admission(client, resources, Some(deadline))).await
        }
    }

    /// Waits until the primaries have capacity for a read of one lock. Fails like [`enter`](Self::enter).
    pub async fn admit_read(&self, client: &ClientPresence, resource: &Resource) -> Result<(), NoQuorum> {
        self.enter(client, std::slice::from_ref(resource)).await.inspect_err(|reason| self.count_busy(reason))
    }

    /// Waits until the primaries have capacity to read one lock for a command that lists many locks. The timeout is
    /// `ADMISSION_LIST_TIMEOUT` instead of `node_timeout_ms`.
    pub async fn admit_listing(&self, client: &ClientPresence, resource: &Resource) -> Result<(), NoQuorum> {
        let entering =
            self.admit_until(client, std::slice::from_ref(resource), Instant::now() + ADMISSION_LIST_TIMEOUT);
        entering.await.inspect_err(|reason| self.count_busy(reason))
    }

    fn count_busy(&self, reason: &NoQuorum) {
        if reason.is_busy() {
            self.counters.busy_refused.increment();
        }
    }

    pub(super) fn can_admit_immediately(&self) -> bool {
        self.admission.waiting.load(Ordering::Acquire) == 0 && self.has_capacity()
    }

    /// Returns whether a quorum of primaries has capacity for another request. Also returns true if too few primaries
    /// can vote at all, so that the request fails immediately with "no quorum" instead of "busy".
    fn has_capacity(&self) -> bool {
        let quorum = self.quorum();
        let entering = self.admission.entering.load(Ordering::Acquire);
        let mut voting = 0;
        let mut with_capacity = 0;
        for room in self.nodes(quorum).filter_map(|(_, node)| node.free_capacity()) {
            voting += 1;
            with_capacity += usize::from(room > entering);
        }
        with_capacity >= quorum.needed() || voting < quorum.needed()
    }

    async fn wait_for_admission(
        &self,
        client: &ClientPresence,
        resources: &[Resource],
        deadline: Option<Instant>,
    ) -> Result<(), NoQuorum> {
        let mut waiting = self.admission.join(self.admission.request(client, resources, deadline), self);
        let mut timer = pin!(sleep_until(deadline.unwrap_or_else(|| Instant::now() + self.rules.node_timeout)));
        let is_retry = client.was_rejected(self.clock.now());
        self.admit_waiters();
        let error = loop {
            tokio::select! {
                biased;
                answer = &mut waiting.answer => {
                    waiting.is_admitted = answer == Ok(true);
                    if waiting.is_admitted {
                        return Ok(());
                    }
                    if is_retry {
                        timer.await;
                    }
                    break NoQuorum::busy();
                }
                () = self.admission.on_capacity.notified() => self.admit_waiters(),
                () = &mut timer => break self.timeout_error(),
            }
        };
        // Leave the queue first, or capacity could be reserved for a request that will not use it.
        drop(waiting);
        if is_retry && deadline.is_none() {
            self.admission.pace_rejection().await;
        }
        client.set_rejected(self.clock.now().after(self.rules.node_timeout));
        Err(error)
    }

    /// Admits as many waiters as there is capacity for, and rejects those that would not be admitted before their
    /// timeout.
    fn admit_waiters(&self) {
        let Admission { entering, .. } = &self.admission;
        let next = |order: &mut Scheduler<_>| {
            order.next(self.clock.now()).inspect(|(keys, _)| _ = entering.fetch_add(*keys, Ordering::AcqRel))
        };
        while self.has_capacity()
            && let Some((keys, waiter)) = self.admission.change(next)
        {
            if waiter.send(true).is_err() {
                // The waiter was cancelled in the meantime.
                entering.fetch_sub(keys, Ordering::Release);
            }
        }
        while let Some(overdue) = self.admission.change(|order| order.pop_overdue(self.rules.node_timeout)) {
            let _ = overdue.send(false);
        }
    }

    /// Returns the error for a request that timed out waiting for admission: either the primaries are busy, or too few
    /// are responding to form a quorum.
    pub(super) fn timeout_error(&self) -> NoQuorum {
        let quorum = self.quorum();
        let timeout = self.rules.node_timeout;
        // Shorter than the whole wait: the requests that use up the capacity may have been written after it began.
        let silence = timeout * 3 / 4;
        let mut answering = NodeSet::EMPTY;
        let mut reasons = NO_REASONS;
        for (id, node) in self.nodes(quorum) {
            reasons[id.index()] = if node.free_capacity().is_none() {
                Some(node.last_error().map_or(NoVoteReason::NotConnected, |error| NoVoteReason::Other(error.into())))
            } else if node.silent_for() >= silence {
                Some(NoVoteReason::TimedOut(timeout))
            } else {
                answering.insert(id);
                None
            };
        }
        if answering.len() >= quorum.needed() { NoQuorum::busy() } else { self.explain((answering, reasons)) }
    }
}

/// Counts a failed command in the statistics: in `busy_refused` if the primaries had no capacity for it, and in the
/// counter `otherwise` if it failed for another reason.
pub(super) fn count_failure(counters: &Counters, reason: &NoQuorum, otherwise: &Counter) {
    if reason.is_busy() { &counters.busy_refused } else { otherwise }.increment();
}

/// The virtual time that fair queueing charges a request for each of its keys.
const KEY_COST: u64 = 1 << 20;

/// What fair queueing needs to know about a request that waits for admission: its client and its keys.
#[derive(Debug, Clone)]
pub(super) struct Request {
    /// The client's ID.
    pub(super) client: u64,
    /// The hashes of the request's lock keys, by which fair queueing recognizes requests of different clients for the
    /// same key.
    pub(super) keys: Box<[u64]>,
    /// Whether the request may wait for admission longer than `node_timeout_ms`, because it has WAIT or is part of a
    /// command that lists locks.
    pub(super) has_long_deadline: bool,
}

/// Identifies a waiter's position in the admission queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    has_long_deadline: bool,
    rank: Rank,
}

/// A waiter's virtual start time, then its arrival number to break ties. The smallest rank is admitted first.
type Rank = (u64, u64);

/// Decides the order in which waiters are admitted, and which are rejected early. `W` is the handle used to wake a
/// waiter.
///
/// This is start-time fair queueing over both clients and keys. Each has an account that is charged for its requests,
/// and a request is admitted when its turn has come on all of its accounts. A client with thousands of requests, or a
/// key that thousands of clients request, therefore gets the same share as any other.
///
/// Requests that wait for at most `node_timeout_ms` and requests with WAIT are in two queues that are served
/// alternately. In a single queue, the long waiters would make the short ones time out.
///
/// The type is pure: the time is passed as an argument.
#[derive(Debug)]
pub(super) struct Scheduler<W> {
    /// Two queues: first the requests that wait for at most `node_timeout_ms`, then those with a long deadline, such as
    /// WAIT.
    queues: [FairQueue<W>; 2],
    arrivals: u64,
    rate: Rate,
}

#[derive(Debug)]
struct FairQueue<W> {
    waiting: BTreeMap<Rank, (Request, W)>,
    /// Total number of lock keys in the requests that wait in this queue.
    keys: usize,
    /// The virtual time of fair queueing. A new request starts at this time, or at the finish time of its client or
    /// keys if that is later.
    now: u64,
    /// For each client and each lock key, the virtual finish time (in the sense of fair queueing) of its last request.
    accounts: HashMap<Account, u64>,
    /// The size above which `accounts`, the map of virtual finish times, is purged of the entries that are no longer in
    /// the future.
    sweep_threshold: usize,
    /// Number of keys admitted from this queue. Of the two queues, the one with the lower count is served next. When an
    /// empty queue gets a waiter, its count is raised to the other's, so that idling earns no credit.
    entered: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Account {
    Client(u64),
    Key(u64),
}

impl<W> Scheduler<W> {
    pub(super) fn new() -> Self {
        Self { queues: [FairQueue::new(), FairQueue::new()], arrivals: 0, rate: Rate::new() }
    }

    /// Returns the number of waiters.
    pub(super) fn len(&self) -> usize {
        self.queues.iter().map(|queue| queue.waiting.len()).sum()
    }

    pub(super) fn join(&mut self, request: Request, waiter: W, now: Moment) -> Position {
        if self.len() == 0 {
            self.rate.begin(now);
        }
        let has_long_deadline = request.has_long_deadline;
        let number = self.arrivals;
        self.arrivals += 1;
        let others = self.queues[usize::from(!has_long_deadline)].entered;
        let queue = &mut self.queues[usize::from(has_long_deadline)];
        if queue.waiting.is_empty() {
            // A queue earns no credit while it is empty.
            queue.entered = queue.entered.max(others);
        }
        Position { has_long_deadline, rank: queue.join(number, request, waiter) }
    }

    /// Removes the next request to admit, and returns its number of lock keys and the handle that wakes it. Returns
    /// `None` if no request is waiting.
    pub(super) fn next(&mut self, now: Moment) -> Option<(usize, W)> {
        let [short, long] = &mut self.queues;
        let is_short = !short.waiting.is_empty() && (long.waiting.is_empty() || short.entered <= long.entered);
        let (keys, waiter) = if is_short { short.next() } else { long.next() }?;
        self.rate.record(keys, now);
        Some((keys, waiter))
    }

    /// Removes a waiter, and takes back the virtual time charged to its client and keys. Returns its handle, or `None`
    /// if it has already been admitted or rejected.
    pub(super) fn leave(&mut self, Position { has_long_deadline, rank }: Position) -> Option<W> {
        self.queues[usize::from(has_long_deadline)].leave(rank)
    }

    /// Load shedding: removes and returns the last queued request without WAIT if, at the measured admission rate, it
    /// would not be admitted within `timeout`.
    pub(super) fn pop_overdue(&mut self, timeout: Duration) -> Option<W> {
        let [short, long] = &self.queues;
        let capacity = self.rate.keys_within(timeout)?;
        let capacity = if long.waiting.is_empty() { capacity } else { capacity / 2 };
        let last = *short.waiting.keys().next_back().filter(|_| short.keys > capacity.max(ADMISSION_QUEUE_MIN))?;
        self.queues[0].leave(last)
    }
}

impl<W> FairQueue<W> {
    fn new() -> Self {
        Self { waiting: BTreeMap::new(), keys: 0, now: 0, accounts: HashMap::new(), sweep_threshold: 0, entered: 0 }
    }

    fn join(&mut self, arrival: u64, request: Request, waiter: W) -> Rank {
        if self.accounts.len() > self.sweep_threshold {
            self.accounts.retain(|_, account| *account > self.now);
            self.sweep_threshold = 2 * self.accounts.len() + ADMISSION_QUEUE_MIN;
        }
        let mut begins = self.now;
        for (account, cost) in costs(&request) {
            let account = self.accounts.entry(account).or_insert(self.now);
            let from = self.now.max(*account);
            begins = begins.max(from);
            *account = from + cost;
        }
        self.keys += request.keys.len();
        self.waiting.insert((begins, arrival), (request, waiter));
        (begins, arrival)
    }

    fn next(&mut self) -> Option<(usize, W)> {
        let waiters = self.waiting.len() as u64;
        let ((begins, _), (request, waiter)) = self.waiting.pop_first()?;
        let keys = request.keys.len();
        // Advance virtual time even if only new accounts are admitted, or accounts that were served before would
        // starve.
        self.now = begins.max(self.now + KEY_COST * keys as u64 / waiters);
        self.keys -= keys;
        self.entered += keys;
        self.reset_if_empty();
        Some((keys, waiter))
    }

    fn leave(&mut self, rank: Rank) -> Option<W> {
        let (request, waiter) = self.waiting.remove(&rank)?;
        for (account, cost) in costs(&request) {
            if let Some(account) = self.accounts.get_mut(&account) {
                *account = account.saturating_sub(cost);
            }
        }
        self.keys -= request.keys.len();
        self.reset_if_empty();
        Some(waiter)
    }

    /// Clears the virtual finish times of all clients and keys if the queue is empty.
    fn reset_if_empty(&mut self) {
        if self.waiting.is_empty() {
            self.accounts = HashMap::new();
            self.sweep_threshold = 0;
        }
    }
}

/// Returns the fair-queueing accounts that a request is charged to (its client and each of its keys), with the virtual
/// time charged to each.
fn costs(request: &Request) -> impl Iterator<Item = (Account, u64)> {
    let client = (Account::Client(request.client), KEY_COST * request.keys.len() as u64);
    std::iter::once(client).chain(request.keys.iter().map(|key| (Account::Key(*key), KEY_COST)))
}

/// The rate at which lock keys pass admission control, as an exponentially weighted average. It is measured only while
/// requests are queued.
#[derive(Debug)]
struct Rate {
    keys: f64,
    /// The denominator of the admission rate: the elapsed time in microseconds. It decays exponentially, like the
    /// numerator `keys`.
    within: f64,
    /// The time of the last admission, or when the first waiter joined an empty queue.
    last: Moment,
}

impl Rate {
    fn new() -> Self {
        Self { keys: 0.0, within: 0.0, last: Moment::from_micros(0) }
    }

    fn begin(&mut self, now: Moment) {
        self.last = now;
    }

    #[expect(clippy::cast_precision_loss, reason = "counts of keys and microseconds stay far below 2^52")]
    fn record(&mut self, keys: usize, now: Moment) {
        // Cap the interval, so that a brief stall of the machine does not look like a low rate.
        let elapsed = now.since(self.last).min(ADMISSION_MAX_GAP).as_micros() as f64;
        let decay = (-elapsed / ADMISSION_RATE_WINDOW.as_micros() as f64).exp();
        self.keys = self.keys * decay + keys as f64;
        self.within = self.within * decay + elapsed;
        self.last = now;
    }

    /// Estimates how many keys are admitted in `time`. Returns `None` if the rate has not been measured for long
    /// enough.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an estimate"
    )]
    fn keys_within(&self, time: Duration) -> Option<usize> {
        // Extrapolate at most fivefold, or a short dip in the rate would reject requests that have time to wait it out.
        let warm_up = (time / 5).clamp(ADMISSION_RATE_WARMUP, ADMISSION_RATE_WINDOW / 2);
        let is_known = self.within >= warm_up.as_micros() as f64;
        is_known.then(|| (self.keys / self.within * time.as_micros() as f64) as usize)
    }
}

#[cfg(test)]
mod tests;
