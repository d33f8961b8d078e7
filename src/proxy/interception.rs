//! What a session needs from the feature whose [interceptors](crate::relay::client::Intercept) turn relayed requests into lock commands.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use redlock_core::lock::Moment;
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Grant};
use redlock_resp::Reply;
use tokio::sync::oneshot;

use crate::command::LockCommand;
use crate::config::{Limits, User};
use crate::relay::client::{Observe, ReportWrite, UpstreamLink};

pub(crate) trait Interception: Observe + ReportWrite {
    /// Whether requests may be intercepted at present.
    fn is_active(&self) -> bool;

    /// Whether `command` must run through [`Self::run`] or, if it is an acquisition, through [`Self::acquire`].
    fn handles(&self, command: &LockCommand) -> bool;

    fn run(self: Arc<Self>, command: LockCommand, caller: Caller) -> BoxFuture<'static, Outcome>;

    /// An error is the client's reply.
    fn acquire<'a>(
        &'a self,
        request: AcquireRequest,
        link: &'a UpstreamLink,
        client: &'a Arc<ClientPresence>,
    ) -> BoxFuture<'a, Result<Acquired, Reply>>;

    /// Returns a handle to the same state, for the clients that connect after a reload.
    fn with_limits(&self, limits: Limits) -> Arc<dyn Interception>;
}

/// The client of a command.
pub(crate) struct Caller {
    pub(crate) presence: Arc<ClientPresence>,
    pub(crate) link: UpstreamLink,
    /// `None` if no `users` are configured.
    pub(crate) user: Option<Arc<User>>,
    /// Resolves once the reply can be written, unless it can be at once.
    pub(crate) turn: Option<oneshot::Receiver<()>>,
}

/// The result of a command.
pub(crate) enum Outcome {
    Reply(Reply),
    /// The reply to an acquisition that was refused, or has failed.
    NotTaken(Reply),
    Changed(Box<dyn Changed>),
}

/// What a command has done to one lock, with the ttl that it has asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Effect {
    Took(Option<Duration>),
    Extended(Option<Duration>),
    Released,
}

/// The result of a command that has changed locks, so that its reply depends on when it is written.
pub(crate) trait Changed: Debug + Send + Sync {
    /// Whether each lock that was taken or extended still has the ttl that was asked for.
    fn is_whole(&self, now: Moment) -> bool;

    /// Gives the locks their whole ttl again.
    fn prolong(&mut self) -> BoxFuture<'_, ()>;

    fn reply(&self) -> Reply;

    /// Gives up the locks that were taken or extended, and returns the reply with errors for those.
    fn too_late(self: Box<Self>) -> Reply;

    fn effects(&self) -> Vec<Effect>;

    /// Takes the requests that the upstream must get now.
    fn take_deferred(&mut self) -> Vec<Vec<Bytes>>;

    fn into_grants(self: Box<Self>) -> Vec<Grant>;
}

impl Effect {
    pub(crate) fn ttl(self) -> Option<Duration> {
        match self {
            Self::Took(ttl) | Self::Extended(ttl) => ttl,
            Self::Released => None,
        }
    }
}
