//! Prolongs the locks of a reply that is about to be written.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::lock_commands::LockReply;
use super::reply_queue::ReplyId;

/// A reply whose locks are being prolonged, because a busy machine or a slow reader has used up their margin.
#[derive(Default)]
pub(super) struct Refresh(Option<BoxFuture<'static, (ReplyId, LockReply)>>);

impl Refresh {
    #[cold]
    pub(super) fn start(&mut self, (id, mut reply): (ReplyId, LockReply)) {
        self.0 = Some(Box::pin(async move {
            if let LockReply::Intercepted(changed) = &mut reply {
                changed.prolong().await;
            }
            (id, reply)
        }));
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.is_some()
    }

    /// Waits for the reply, or forever if there is none. Cancel safe.
    pub(super) fn finished(&mut self) -> impl Future<Output = (ReplyId, LockReply)> {
        poll_fn(|context| {
            let polled = self.0.as_mut().map_or(Poll::Pending, |running| running.poll_unpin(context));
            if polled.is_ready() {
                self.0 = None;
            }
            polled
        })
    }
}
