//! Whether the client that an operation runs for is still there.

use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Mutex, MutexGuard, Notify};

/// Shows operations whether their client is still there, and whether it may be kept waiting.
#[derive(Debug, Default)]
pub struct ClientPresence {
    left: AtomicBool,
    wait_cancelled: AtomicBool,
    notify: Notify,
    searches: Mutex<()>,
    /// By which those who wait for the primaries are told apart.
    number: OnceLock<u64>,
}

impl ClientPresence {
    /// The client's stream has ended. What is under way is finished, nothing further begins, and waits are cancelled.
    pub fn leave(&self) {
        self.left.store(true, Ordering::Release);
        self.cancel_wait();
    }

    /// Its turn among what it has asked for that is done for one client after the other: others are not behind all of that.
    pub(super) async fn turn_to_search(&self) -> MutexGuard<'_, ()> {
        self.searches.lock().await
    }

    /// The client's number, the `next` one where it has none yet.
    pub(super) fn number(&self, next: impl FnOnce() -> u64) -> u64 {
        *self.number.get_or_init(next)
    }

    pub fn has_left(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }

    /// Whether the client has left, when everything that has come from the client by now has been looked at. Runs in the client's own
    /// task.
    ///
    /// A request may have lain in a balancer that stood still, with the end of the client's stream right behind it.
    /// What the client has asked for elsewhere since must not be taken over on its behalf.
    pub(super) async fn has_left_by_now(&self) -> bool {
        // The runtime asks the system what has come before it goes on with a task that yields; by the second time the
        // task has looked at its socket.
        for _ in 0..2 {
            if self.has_left() {
                return true;
            }
            // With a waker of its own: a bare yield ends at the next poll, which the session may make at once.
            FuturesUnordered::from_iter([tokio::task::yield_now()]).next().await;
        }
        self.has_left()
    }

    /// Its connection is about to be closed: it waits for nothing any more.
    pub fn cancel_wait(&self) {
        self.wait_cancelled.store(true, Ordering::Release);
        self.notify.notify_waiters();
    }

    pub fn is_wait_cancelled(&self) -> bool {
        self.wait_cancelled.load(Ordering::Acquire)
    }

    /// Waits until the client waits for nothing any more.
    pub async fn wait_cancelled(&self) {
        let mut notified = pin!(self.notify.notified());
        // Listening before the look: what happens in between is heard.
        notified.as_mut().enable();
        if !self.is_wait_cancelled() {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn whoever_waits_hears_that_the_client_leaves_whenever_it_came() {
        let client = Arc::new(ClientPresence::default());
        let early = tokio::spawn({
            let client = Arc::clone(&client);
            async move { client.wait_cancelled().await }
        });
        tokio::task::yield_now().await;
        assert!(!client.has_left() && client.wait_cancelled().now_or_never().is_none());
        client.leave();
        early.await.expect("no panic");
        client.wait_cancelled().await;
        assert!(client.has_left() && client.is_wait_cancelled());
    }

    #[tokio::test]
    async fn who_is_called_off_has_not_left() {
        let client = ClientPresence::default();
        client.cancel_wait();
        client.wait_cancelled().await;
        assert!(!client.has_left());
    }
}
