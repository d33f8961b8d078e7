//! Lets a lock command send requests over its client's connection to the upstream, where they have that client's user and
//! database.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::deferred::PendingWrite;
use super::login::relaying_denial;
use crate::command::CommandError;
use crate::config::User;
use crate::relay::ConnectOptions;

/// The lock command's end. Requests are sent in order.
#[derive(Clone)]
pub(crate) struct UpstreamLink {
    pub(super) requests: mpsc::UnboundedSender<PendingWrite>,
    pub(crate) database: u32,
    /// What gives another connection the client's user and database.
    pub(crate) options: Box<ConnectOptions>,
    /// The client's user, if that lacks the right `relay`.
    pub(super) confined_user: Option<Arc<User>>,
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

    /// Fails unless the client's user may run its code on the upstream, where a script can reach every key.
    pub(crate) fn check_relaying(&self, command: &str) -> Result<(), CommandError> {
        self.confined_user.as_ref().map_or(Ok(()), |user| Err(relaying_denial(user, command.as_bytes())))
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
        UpstreamLink { requests: self.sender.clone(), database, options: Box::new(options), confined_user: None }
    }
}
