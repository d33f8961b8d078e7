//! The graceful shutdown signal.
//!
//! When the proxy is told to stop, it drains: it accepts no new connections, refuses `RLOCK` and `RMLOCK`, and completes
//! the work in flight.
//! [`Drain`] is the flag that all components check or await. `server` sets it and enforces `shutdown_grace_ms`.
//!
//! - Releases, extensions and commands on adopted locks are still answered, and tokens stay valid.
//! - A client is disconnected with its next reply, or after 200 ms. A new one gets a second for its first command.
//! - A blocking command is ended after 200 ms. Unless it has got an element, its client is disconnected without a
//!   reply. If other commands are pipelined behind it, it gets `UNBLOCKED` instead, or null from Dragonfly.
//! - The holder of a plain lock stays until it releases that, for at most a quarter of `shutdown_grace_ms`.
//! - A client with a session lock or a transaction stays until it finishes, idles for a quarter of `shutdown_grace_ms`,
//!   or that time is nearly over.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

/// A flag that is set when shutdown begins. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    begun: Arc<AtomicBool>,
    announcement: Arc<Notify>,
}

impl Drain {
    /// Signals that graceful shutdown has begun, and wakes all waiting tasks.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::SeqCst);
        self.announcement.notify_waiters();
    }

    /// Whether graceful shutdown has begun.
    pub fn has_begun(&self) -> bool {
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits until graceful shutdown has begun. Every client session polls this future on every loop iteration, so it
    /// locks a mutex only on the first poll or when the waker changes.
    pub fn begun(&self) -> impl Future<Output = ()> + Send + use<> {
        let drain = self.clone();
        async move {
            // Create the future before checking the flag, so that a notification in between is not lost.
            let mut announced = pin!(drain.announcement.notified());
            let mut registered: Option<Waker> = None;
            poll_fn(|context| {
                if drain.has_begun() {
                    return Poll::Ready(());
                }
                if registered.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                    return Poll::Pending;
                }
                registered = Some(context.waker().clone());
                announced.as_mut().poll(context)
            })
            .await;
        }
    }
}

#[cfg(test)]
mod tests;
