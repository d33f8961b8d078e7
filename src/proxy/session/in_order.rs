//! FIFO scheduling: polls tasks in the order in which they were woken.
//!
//! A tokio worker first runs the task that it woke last (the LIFO slot). That suits a task that responds to another,
//! but is unfair to two clients whose commands arrived in sequence: the second would nearly always run first.
//!
//! So each wake-up takes a sequence number. A task whose number is not next yields once, which moves it to the back of
//! the worker's queue, after the tasks woken before it.
//!
//! tokio has no priorities either, so a link's replies and a renewal's timer would wait behind every runnable client. While
//! there are very many, they wait in a [`Lobby`] instead, and all other tasks get a turn after each batch.
//!
//! Worker threads can still race, except with `worker_threads: 1`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use pin_project_lite::pin_project;

use crate::limits::{LOBBY_BATCH, LOBBY_THRESHOLD};

/// Per-thread counters for polling tasks in the order in which they were woken, as in a ticket lock: how many wake-ups
/// the thread has issued, and how many of those tasks have since been polled.
///
/// Each thread's pair has its own cache line, to avoid false sharing.
#[repr(align(128))]
struct ThreadCounter {
    taken: AtomicU64,
    served: AtomicU64,
}

/// Number of per-thread counters for ordering task wake-ups. Any further threads share counters, so their tasks
/// sometimes yield needlessly.
const COUNTER_COUNT: usize = 64;
static COUNTERS: [ThreadCounter; COUNTER_COUNT] =
    [const { ThreadCounter { taken: AtomicU64::new(0), served: AtomicU64::new(0) } }; COUNTER_COUNT];
/// Number of low bits of a wake-up's sequence number that hold its position among the wake-ups from one thread. The
/// higher bits hold the index of that thread's counter.
const POSITION_BITS: u32 = 48;

thread_local! {
    static THREAD_COUNTER: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % COUNTER_COUNT
    };
}

/// Returns the next sequence number for a task that the current thread wakes. Tasks are polled in the order of these
/// numbers.
fn take_number() -> u64 {
    // The thread-local is unavailable while the thread exits.
    let counter = THREAD_COUNTER.try_with(|counter| *counter).unwrap_or(0);
    (counter as u64) << POSITION_BITS | (COUNTERS[counter].taken.fetch_add(1, Ordering::Relaxed) + 1)
}

/// Splits a wake-up's sequence number into the counter of the thread that issued it and its position among that
/// thread's wake-ups.
fn split(number: u64) -> (&'static ThreadCounter, u64) {
    let counter = usize::try_from(number >> POSITION_BITS).unwrap_or(0) % COUNTER_COUNT;
    (&COUNTERS[counter], number & ((1 << POSITION_BITS) - 1))
}

/// Whether a task that the same thread woke before the wake-up with this sequence `number` has not been polled yet.
fn has_others_before(number: u64) -> bool {
    let (counter, position) = split(number);
    position > counter.served.load(Ordering::Relaxed) + 1
}

/// Marks the wake-up with this sequence `number` as handled, so that tasks woken later do not wait for it. Called when
/// its task has been polled or dropped, or the number went unused.
fn mark_served(number: u64) {
    split(number).0.served.fetch_add(1, Ordering::Relaxed);
}

/// Whether the thread that gave out `number` has woken too many tasks that have yet to run.
fn is_crowded(number: u64) -> bool {
    let (counter, _) = split(number);
    counter.taken.load(Ordering::Relaxed) > counter.served.load(Ordering::Relaxed) + LOBBY_THRESHOLD
}

/// Runnable tasks that are kept out of the scheduler's queues.
#[derive(Default)]
pub(super) struct Lobby {
    waiting: Mutex<VecDeque<Arc<WakeUp>>>,
    /// Whether a task is emptying it. Changes only while `waiting` is locked.
    is_in_use: AtomicBool,
}

impl Lobby {
    #[cold]
    fn enter(self: &Arc<Self>, task: Arc<WakeUp>) {
        task.is_in_lobby.store(true, Ordering::Relaxed);
        let mut waiting = self.waiting.lock();
        waiting.push_back(task);
        if !self.is_in_use.swap(true, Ordering::Relaxed) {
            tokio::spawn(Arc::clone(self).empty());
        }
    }

    async fn empty(self: Arc<Self>) {
        let batch = LOBBY_BATCH * tokio::runtime::Handle::current().metrics().num_workers();
        loop {
            // This resumes once the worker has run out of tasks, so that it or another worker can poll for events.
            tokio::task::yield_now().await;
            let mut waiting = self.waiting.lock();
            for next in std::iter::from_fn(|| waiting.pop_front()).take(batch) {
                next.is_in_lobby.store(false, Ordering::Release);
                next.wake();
            }
            if waiting.is_empty() {
                return self.is_in_use.store(false, Ordering::Relaxed);
            }
        }
    }
}

pin_project! {
    /// Wraps a task so that it is polled in FIFO order of wake-ups relative to other wrapped tasks. By itself, tokio
    /// would first poll the task that was woken last.
    pub(super) struct InOrder<F> {
        #[pin]
        task: F,
        wake_up: Arc<WakeUp>,
        waker: Waker,
        lobby: Arc<Lobby>,
        has_entered_lobby: bool,
        has_yielded: bool,
    }
}

struct WakeUp {
    /// The sequence number that the task got when it was woken, which determines its turn to be polled. It is 0 if the
    /// task has not been woken since its last poll.
    number: AtomicU64,
    /// The runtime's waker for the task.
    task: OnceLock<Waker>,
    is_in_lobby: AtomicBool,
}

impl<F: Future> InOrder<F> {
    pub(super) fn new(lobby: Arc<Lobby>, task: F) -> Self {
        let wake_up =
            Arc::new(WakeUp { number: AtomicU64::new(0), task: OnceLock::new(), is_in_lobby: AtomicBool::new(false) });
        Self {
            task,
            waker: Waker::from(Arc::clone(&wake_up)),
            wake_up,
            lobby,
            has_entered_lobby: false,
            has_yielded: false,
        }
    }
}

impl Wake for WakeUp {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.number.load(Ordering::Relaxed) == 0 {
            let number = take_number();
            if self.number.compare_exchange(0, number, Ordering::Release, Ordering::Relaxed).is_err() {
                // Lost the race with a concurrent wake-up.
                mark_served(number);
            }
        }
        if let Some(task) = self.task.get() {
            task.wake_by_ref();
        }
    }
}

impl Drop for WakeUp {
    fn drop(&mut self) {
        let number = *self.number.get_mut();
        if number != 0 {
            mark_served(number);
        }
    }
}

impl<F: Future> Future for InOrder<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let wake_up = &**this.wake_up;
        wake_up.task.get_or_init(|| context.waker().clone());
        let number = wake_up.number.load(Ordering::Acquire);
        if *this.has_entered_lobby {
            if wake_up.is_in_lobby.load(Ordering::Acquire) {
                return Poll::Pending;
            }
        } else if this.lobby.is_in_use.load(Ordering::Relaxed) || is_crowded(number) {
            *this.has_entered_lobby = true;
            this.lobby.enter(Arc::clone(this.wake_up));
            return Poll::Pending;
        }
        if !*this.has_yielded && has_others_before(number) {
            *this.has_yielded = true;
            // Waking a running task puts it at the back of the worker's queue.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        *this.has_yielded = false;
        *this.has_entered_lobby = false;
        // From here on, a wake-up takes a new number. This poll also serves a number taken since the load above.
        let number = wake_up.number.swap(0, Ordering::Acquire);
        let result = this.task.poll(&mut Context::from_waker(this.waker));
        if number != 0 {
            mark_served(number);
        }
        result
    }
}

#[cfg(test)]
mod tests;
