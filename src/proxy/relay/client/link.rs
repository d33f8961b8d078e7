//! Lets a lock command send requests over its client's connection to the upstream, where they have that client's user and
//! database.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::deferred::PendingWrite;
use crate::limits::{GUARD_SILENCE, GUARDS_IN_FLIGHT};

/// Silence is measured in this many steps, so that a stall of the proxy itself counts as only one.
const SILENCE_STEPS: u32 = 10;

/// The lock command's end. Requests are sent in order.
#[derive(Clone)]
pub(crate) struct UpstreamLink {
    requests: mpsc::UnboundedSender<PendingWrite>,
    state: Arc<LinkState>,
    pub(crate) database: u32,
    /// The client's user on the upstream, unless that is `default` or the configured one.
    pub(crate) user: Option<Bytes>,
    /// If not, `user` is `None`, and only the upstream can tell what the client may do.
    pub(crate) is_user_known: bool,
}

/// The relay's end.
pub(super) struct LinkEnd {
    pub(super) requests: mpsc::UnboundedReceiver<PendingWrite>,
    link: UpstreamLink,
}

struct LinkState {
    replies: AtomicU64,
    prompt_requests: Semaphore,
}

impl UpstreamLink {
    /// Sends a request whose reply is ignored.
    pub(crate) fn send(&self, words: Vec<Bytes>) {
        let _ = self.requests.send(PendingWrite::new(words));
    }

    /// Sends a request now. The future returns its encoded reply, or `None` if none will come.
    pub(crate) fn ask(&self, words: Vec<Bytes>) -> impl Future<Output = Option<Bytes>> + use<> {
        let reply = self.submit(PendingWrite::new(words));
        async { reply.await.ok() }
    }

    /// Like [`Self::ask`], but gives up once the upstream has been silent for [`GUARD_SILENCE`].
    pub(crate) async fn ask_promptly(&self, words: Vec<Bytes>) -> Option<Bytes> {
        let _permit = self.state.prompt_requests.acquire().await.ok()?;
        let mut reply = self.submit(PendingWrite::prompt(words));
        let mut silent_steps = 0;
        while silent_steps < SILENCE_STEPS {
            let replies = self.state.replies.load(Ordering::Relaxed);
            if let Ok(reply) = timeout(GUARD_SILENCE / SILENCE_STEPS, &mut reply).await {
                return reply.ok();
            }

            let is_silent = self.state.replies.load(Ordering::Relaxed) == replies;
            silent_steps = if is_silent { silent_steps + 1 } else { 0 };
        }
        None
    }

    fn submit(&self, mut write: PendingWrite) -> oneshot::Receiver<Bytes> {
        let reply = write.expect_reply();
        let _ = self.requests.send(write);
        reply
    }
}

impl LinkEnd {
    #[expect(
        clippy::disallowed_methods,
        reason = "the commands in flight bound it, since each turn of the session empties it"
    )]
    pub(super) fn new() -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let state = LinkState { replies: AtomicU64::new(0), prompt_requests: Semaphore::new(GUARDS_IN_FLIGHT) };
        let link =
            UpstreamLink { requests: sender, state: Arc::new(state), database: 0, user: None, is_user_known: true };
        Self { requests, link }
    }

    pub(super) fn link(&self, database: u32, user: Option<Bytes>, is_user_known: bool) -> UpstreamLink {
        UpstreamLink { database, user, is_user_known, ..self.link.clone() }
    }

    pub(super) fn note_reply(&self) {
        self.link.state.replies.fetch_add(1, Ordering::Relaxed);
    }
}
