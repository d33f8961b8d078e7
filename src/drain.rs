//! Ending without leaving anybody in the dark.
//!
//! On a signal to stop, the proxy begins to drain: no new connections, no new locks, and everything under way is
//! brought to its end. [`Drain`] is the flag that every part looks at, or waits for. Who sets it, and how long the rest
//! may take, is `server`'s matter.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

/// Whether the proxy is about to end. Clones are about the same proxy.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    begun: Arc<AtomicBool>,
    announcement: Arc<Notify>,
}

impl Drain {
    /// Begins it; everybody who waits is woken.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::SeqCst);
        self.announcement.notify_waiters();
    }

    /// Whether it has begun.
    pub fn has_begun(&self) -> bool {
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits until it has begun. Every session polls this at every turn, so only the first poll takes a lock.
    pub fn begun(&self) -> impl Future<Output = ()> + Send + use<> {
        let drain = self.clone();
        async move {
            // Made before the look: what begins in between is announced.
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
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn those_who_wait_learn_of_it_whenever_they_came() {
        let drain = Drain::default();
        let early = drain.begun();
        let waiting = tokio::spawn(drain.begun());
        assert!(!drain.has_begun());
        assert!(drain.begun().now_or_never().is_none());
        drain.begin();
        assert!(drain.has_begun());
        early.await;
        waiting.await.expect("no panic");
        drain.begun().await;
    }
}
