//! The client that started an operation: who it is, and whether it is still connected.

use std::fmt::Debug;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Mutex, MutexGuard, Notify};

use crate::lock::Moment;

/// Who a client is, for the lock history.
#[derive(Debug, Default)]
pub struct Identity {
    pub user: Option<Arc<str>>,
    pub address: String,
    /// The name that the client has given its connection.
    pub name: Option<Bytes>,
}

impl Identity {
    /// Returns the client's address, followed by its name if it has one.
    pub fn named(&self) -> String {
        match &self.name {
            Some(name) => format!("{} {}", self.address, String::from_utf8_lossy(name)),
            None => self.address.clone(),
        }
    }
}

/// The source of a client's identity, which may change while it is connected.
pub trait Identify: Debug + Send + Sync {
    fn identity(&self) -> Identity;
}

/// Lets operations check whether their client has disconnected, or whether its waits have been cancelled.
#[derive(Debug, Default)]
pub struct ClientPresence {
    client: Option<Arc<dyn Identify>>,
    left: AtomicBool,
    /// Whether an operation waits for the session to check its socket for EOF.
    wants_check: AtomicBool,
    wait_cancelled: AtomicBool,
    notify: Notify,
    permit_scan: Mutex<()>,
    /// The ID under which this client's requests are queued fairly when the primaries are overloaded. The ID is
    /// assigned on first use.
    number: OnceLock<u64>,
    /// Until this time, in microseconds, the client counts as recently rejected by admission control.
    rejected_until: AtomicU64,
    /// When input was last read from the client, in microseconds; 0 if never.
    last_input: AtomicU64,
    pub(crate) pipeline: Pipeline,
}

/// A full receive window yields reads of at least this size.
const BULK_READ_BYTES: usize = 2_048;

/// What a command on an adopted lock knows about the other commands of its connection. Times are in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) has_backlog: AtomicBool,
    /// A hash of the last acquisition that failed in an outage.
    pub(crate) failed_take: AtomicU64,
    /// When the last command to end was read, and when it ended.
    pub(crate) read_at: AtomicU64,
    pub(crate) ended_at: AtomicU64,
    /// The time of the last read of [`BULK_READ_BYTES`].
    pub(crate) bulk_read_at: AtomicU64,
}

impl ClientPresence {
    pub fn of(client: Arc<dyn Identify>) -> Self {
        Self { client: Some(client), ..Self::default() }
    }

    pub(super) fn handle(&self) -> Option<Arc<dyn Identify>> {
        self.client.clone()
    }

    pub(super) fn identity(&self) -> Identity {
        self.client.as_ref().map_or_default(|client| client.identity())
    }

    /// Records whether further requests or replies wait for the command in flight.
    pub fn set_backlog(&self, has_backlog: bool) {
        self.pipeline.has_backlog.store(has_backlog, Ordering::Relaxed);
    }

    pub fn note_input(&self, bytes: usize, now: Moment) {
        self.last_input.store(now.as_micros(), Ordering::Relaxed);
        if bytes >= BULK_READ_BYTES {
            self.pipeline.bulk_read_at.store(now.as_micros(), Ordering::Relaxed);
        }
    }

    /// Returns the time by which all the client's commands so far had arrived, even those that wait behind others.
    pub(super) fn last_input(&self) -> Option<Moment> {
        Some(self.last_input.load(Ordering::Relaxed)).filter(|micros| *micros > 0).map(Moment::from_micros)
    }

    /// Records EOF on the client's connection. Operations in flight finish, no further attempts start, and waits are
    /// cancelled.
    pub fn leave(&self) {
        self.left.store(true, Ordering::Release);
        self.cancel_wait();
    }

    /// Takes this client's mutex for scanning all permits of a semaphore. A client runs one such scan at a time, so
    /// other clients queue behind at most one of its scans.
    pub(super) async fn lock_permit_scan(&self) -> MutexGuard<'_, ()> {
        self.permit_scan.lock().await
    }

    /// Returns the client's ID, assigning one with `next` on first use.
    pub(super) fn number(&self, next: impl FnOnce() -> u64) -> u64 {
        *self.number.get_or_init(next)
    }

    /// Records that admission control has rejected a request of this client, which is remembered until `until`.
    pub(super) fn set_rejected(&self, until: Moment) {
        self.rejected_until.store(until.as_micros(), Ordering::Relaxed);
    }

    /// Returns whether admission control has recently rejected a request of this client.
    pub(super) fn was_rejected(&self, now: Moment) -> bool {
        now.as_micros() < self.rejected_until.load(Ordering::Relaxed)
    }

    pub fn has_left(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Returns whether the client has disconnected, after letting the session [check](Self::check) its socket.
    /// Must run in the client's own task.
    ///
    /// A request may have been delayed in a stalled load balancer, with the client's EOF directly behind it. Such a
    /// request must not take over a lock that the client has since acquired through another proxy.
    pub(crate) async fn has_left_by_now(&self) -> bool {
        self.wants_check.store(true, Ordering::Relaxed);
        // A busy session may yield once itself before it gets to the check.
        for _ in 0..2 {
            if self.has_left() {
                return true;
            }
            // Give the yield its own waker: a bare yield completes at the next poll, which the session may make
            // immediately.
            FuturesUnordered::from_iter([tokio::task::yield_now()]).next().await;
        }
        self.has_left()
    }

    /// Whether a [`check`](Self::check) is due. Only the session's own task makes it so, so no wake-up is needed.
    pub fn wants_check(&self) -> bool {
        self.wants_check.load(Ordering::Relaxed)
    }

    /// If an operation has asked for it, records whether the client `has_closed` its connection.
    pub fn check(&self, has_closed: impl FnOnce() -> bool) {
        if !self.wants_check() {
            return;
        }

        self.wants_check.store(false, Ordering::Relaxed);
        if has_closed() {
            self.leave();
        }
    }

    /// Cancels all of this client's current and future waits for a lock, because its connection is about to be closed.
    pub fn cancel_wait(&self) {
        self.wait_cancelled.store(true, Ordering::Release);
        self.notify.notify_waiters();
    }

    pub fn is_wait_cancelled(&self) -> bool {
        self.wait_cancelled.load(Ordering::Acquire)
    }

    /// Completes when the client's waits are cancelled.
    pub async fn wait_cancelled(&self) {
        let mut notified = pin!(self.notify.notified());
        // Register before checking the flag, so that a notification in between is not lost.
        notified.as_mut().enable();
        if !self.is_wait_cancelled() {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests;
