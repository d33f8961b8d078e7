//! Detects an upstream that keeps its connections open but answers nothing.
//!
//! Replies are sent in order, so a command that waits for such a server also holds back the renewals behind it. With
//! adopted locks, and unless `upstream_down` is `close` or `error`, it therefore counts as unreachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{OpenError, Opening, Upstreams};
use crate::limits::UPSTREAM_HANG_TIME;

#[derive(Debug, Default)]
pub(super) struct HangCheck {
    /// Since when health checks have timed out, and how many bytes clients had received from the upstream by then.
    silence: Mutex<Option<(Instant, u64)>>,
    is_hung: AtomicBool,
    /// Unlike a `watch` channel, this wakes its waiters in a fixed order.
    began: Notify,
}

impl HangCheck {
    async fn hangs(&self) {
        // Created before the check, so that it misses no hang.
        let began = self.began.notified();
        if !self.is_hung.load(Ordering::Acquire) {
            began.await;
        }
    }
}

impl Upstreams {
    pub(crate) fn is_hung(&self) -> bool {
        self.hang_check.as_ref().is_some_and(|check| check.is_hung.load(Ordering::Acquire))
    }

    /// Calls `on_hang` whenever the upstream begins to hang.
    pub(crate) async fn report_hangs(self: Arc<Self>, on_hang: impl Fn()) {
        let Some(check) = &self.hang_check else { return };
        let mut began = check.began.notified();
        loop {
            began.await;
            began = check.began.notified();
            on_hang();
        }
    }

    pub(crate) fn hang_error(&self) -> OpenError {
        OpenError::timed_out(self.address(), UPSTREAM_HANG_TIME)
    }

    /// Makes `opening` fail once the upstream hangs.
    pub(crate) fn unless_hung(self: &Arc<Self>, opening: Opening) -> Opening {
        if self.hang_check.is_none() {
            return opening;
        }

        let upstreams = Arc::clone(self);
        Box::pin(async move {
            let hangs = OptionFuture::from(upstreams.hang_check.as_ref().map(HangCheck::hangs));
            tokio::select! {
                biased;
                Some(()) = hangs => Err(upstreams.hang_error()),
                opened = opening => opened,
            }
        })
    }

    /// Takes the error of a health check that started at `began`. A server that only accepts no new connections does not hang.
    pub(super) fn check_for_hang(&self, error: Option<&OpenError>, began: Instant) {
        let Some(check) = &self.hang_check else { return };
        let received = self.counters.relay_bytes_in.value();
        let mut silence = check.silence.lock();
        let continued = silence.filter(|(_, before)| *before == received).unwrap_or((began, received));
        *silence = error.is_some_and(OpenError::is_timeout).then_some(continued);
        let is_hung = silence.is_some_and(|(since, _)| since.elapsed() >= UPSTREAM_HANG_TIME);
        let was_hung = check.is_hung.swap(is_hung, Ordering::Release);
        if is_hung && !was_hung {
            check.began.notify_waiters();
            tracing::warn!("the upstream hangs: its commands fail, so that adopted locks can be renewed");
        }
    }
}
