//! Lets a lock command send requests over its client's connection to the upstream, where they have that client's user and
//! database.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::deferred::PendingWrite;
use crate::relay::ConnectOptions;

/// The lock command's end. Requests are sent in order.
#[derive(Clone)]
pub(crate) struct UpstreamLink {
    requests: mpsc::UnboundedSender<PendingWrite>,
    pub(crate) database: u32,
    /// What gives another connection the client's user and database.
    pub(crate) options: Box<ConnectOptions>,
}

/// The relay's end.
pub(super) struct LinkEnd {
    pub(super) requests: mpsc::UnboundedReceiver<PendingWrite>,
    sender: mpsc::UnboundedSender<PendingWrite>,
}

impl UpstreamLink {
    /// Returns the link of a client whose address relays nothing. Other connections get the proxy's own login.
    pub(crate) fn unconnected() -> Self {
        LinkEnd::new().link(0, ConnectOptions::default())
    }

    /// Sends a request whose reply is ignored.
    pub(crate) fn send(&self, words: Vec<Bytes>) {
        let _ = self.requests.send(PendingWrite::new(words));
    }

    /// Sends a request now. The future returns its encoded reply, or `None` if none will come.
    pub(crate) fn ask(&self, words: Vec<Bytes>) -> impl Future<Output = Option<Bytes>> + use<> {
        let mut write = PendingWrite::new(words);
        let reply = write.expect_reply();
        let _ = self.requests.send(write);
        async { reply.await.ok() }
    }
}

impl LinkEnd {
    #[expect(
        clippy::disallowed_methods,
        reason = "the commands in flight bound it, since each turn of the session empties it"
    )]
    pub(super) fn new() -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        Self { requests, sender }
    }

    pub(super) fn link(&self, database: u32, options: ConnectOptions) -> UpstreamLink {
        UpstreamLink { requests: self.sender.clone(), database, options: Box::new(options) }
    }
}
