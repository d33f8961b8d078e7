//! The interface through which a feature takes requests over that would otherwise be relayed.
//!
//! An *interceptor* belongs to one client. It sees the start of each request and returns a [`Verdict`]. If it asks for the whole
//! request, it then returns an [`Action`]. It sees the relay only through a [`ConnectionView`].

use bytes::{Bytes, BytesMut};
use redlock_core::lock::{Moment, Resource};
use redlock_resp::{Head, Reply, encode_request};
use tokio::task::JoinHandle;

use super::login::relaying_denial;
use super::mode::ConnectionState;
use super::{InternalRequest, ReadFor, RelayEvent, RelayStep, RequestGate, SessionView, UpstreamRelay};
use crate::command::{CommandError, LockCommand};
use crate::local::Connection;
use crate::relay::ConnectOptions;
use crate::router::Route;
use crate::stream::ClientStream;

/// Sees relayed requests, for all clients that have no interceptor.
pub(crate) trait Observe: Sync {
    /// Returns an interceptor for a client, once one is needed.
    fn interceptor(&self) -> Option<Box<dyn Intercept>>;

    /// `request` has as much of the request as has arrived, and may go on beyond its end.
    fn on_relayed(&self, head: &Head, request: &mut [u8], view: ConnectionView<'_>);
}

pub(crate) trait Intercept: Send + Sync {
    /// Judges the request at the start of `input`, which it may edit in place. It is called again after each wait.
    fn on_request(&mut self, head: &Head, input: &mut [u8], is_for_upstream: bool, view: ConnectionView<'_>)
    -> Verdict;

    /// Handles the request after [`Verdict::Decode`].
    fn on_decoded(&mut self, words: &[Bytes], arrived: Option<Moment>, view: ConnectionView<'_>) -> Action;

    /// As [`Observe::on_relayed`].
    fn on_relayed(&mut self, head: &Head, request: &mut [u8], view: ConnectionView<'_>);

    /// Sees each reply to a relayed request.
    fn on_reply(&mut self, reply: &[u8]);

    /// Handles the upstream's reply after [`Action::Exec`]. Returns `None` if the client is to get it unchanged.
    fn on_executed(&mut self, reply: &[u8]) -> Option<Action>;

    /// The request no longer waits, so the next call of [`Self::on_request`] may be for another.
    fn on_routed(&mut self);

    /// Whether it can answer this request while the upstream is unreachable.
    fn stands_in_for(&self, head: &Head) -> bool;

    /// Whether the client has used locks that send requests over its line. It then stays connected without the upstream.
    fn has_guarded_locks(&self) -> bool;

    /// Whether it holds a part of a transaction.
    fn has_transaction(&self) -> bool;

    /// Returns the locks that this part watches or has commands for.
    fn queued_locks(&self) -> Vec<Resource>;
}

/// What to do with a request that may still be incomplete.
pub(crate) enum Verdict {
    /// Route it as usual.
    Pass,
    ReadMore,
    /// Wait for the earlier requests.
    Wait,
    WaitFor(JoinHandle<()>),
    /// Read all of it for [`Intercept::on_decoded`].
    Decode,
    /// Refuse it as a lock command that the connection's state does not allow.
    Misplaced,
    /// Discard the transaction instead of running this `EXEC`, and reply with this error.
    Discard(&'static str),
    /// Skip it, and abort any transaction.
    Refuse(CommandError),
}

/// What to do with a decoded request.
pub(crate) enum Action {
    Reply(Reply),
    Run(LockCommand),
    /// Reply with this error, and abort any transaction.
    Refuse(CommandError),
    /// Run the upstream's part of the transaction.
    Exec,
}

/// What an interceptor may know of its client's connection.
#[derive(Clone, Copy)]
pub(crate) struct ConnectionView<'a> {
    relay: &'a UpstreamRelay,
    session: &'a SessionView<'a>,
}

impl<'a> ConnectionView<'a> {
    pub(crate) fn connection(self) -> &'a Connection {
        self.session.connection
    }

    pub(crate) fn state(self) -> ConnectionState {
        self.relay.mode.state()
    }

    pub(crate) fn database(self) -> u32 {
        self.relay.database()
    }

    /// Returns what gives another connection the client's user and database.
    pub(crate) fn connect_options(self) -> ConnectOptions {
        self.relay.connect_options(self.session.connection)
    }

    /// Whether the proxy has been able to follow the client's logins.
    pub(crate) fn is_user_known(self) -> bool {
        self.relay.client_state.identity().user().is_some()
    }

    /// Fails unless the client's user may send the command `name` to the upstream.
    pub(crate) fn check_relaying(self, name: &str) -> Result<(), CommandError> {
        let user = self.session.connection.user().filter(|user| !user.rights.relay);
        user.map_or(Ok(()), |user| Err(relaying_denial(user, name.as_bytes())))
    }

    /// Whether the upstream watches a key.
    pub(crate) fn is_watching(self) -> bool {
        self.relay.client_state.is_watching()
    }

    /// Whether the upstream's transaction will run, with one reply for each command.
    pub(crate) fn is_plain_transaction(self) -> bool {
        self.relay.mode.is_plain_transaction()
    }

    /// Whether all relayed requests have been answered, and there is capacity for another reply. Only then may a request be taken
    /// over.
    pub(crate) fn can_accept_local(self) -> bool {
        self.relay.can_accept_local(self.session)
    }

    pub(crate) fn has_lock_commands_in_flight(self) -> bool {
        self.session.in_flight > 0
    }
}

impl UpstreamRelay {
    /// Returns `None` if the request is routed as usual.
    pub(super) fn intercept(
        &mut self,
        client: &mut ClientStream,
        session: &SessionView<'_>,
        head: &Head,
        is_for_upstream: bool,
    ) -> Option<RelayStep> {
        if self.awaited.is_some() {
            return Some(RelayStep::Wait);
        }

        let input = client.input.get_mut(self.send_len..).unwrap_or_default();
        let verdict =
            self.ask(session, |interceptor, view| interceptor.on_request(head, input, is_for_upstream, view))?;

        Some(match verdict {
            Verdict::Pass => return None,
            Verdict::ReadMore => RelayStep::ReadMore,
            Verdict::Wait => {
                self.arm_reply_deadline();
                RelayStep::Wait
            }
            Verdict::WaitFor(task) => {
                self.awaited = Some(task);
                RelayStep::Wait
            }
            Verdict::Decode => self.begin_reading(ReadFor::Interceptor),
            Verdict::Misplaced => self.begin_reading(ReadFor::Misplaced(self.mode.state())),
            Verdict::Discard(error) => self.begin_reading(ReadFor::DiscardingTransaction(error)),
            Verdict::Refuse(error) => {
                let is_muted = self.mode.state() == ConnectionState::Muted;
                self.gate = RequestGate::Skipping;
                self.mode.poison();
                if is_muted { RelayStep::Continue } else { RelayStep::Event(RelayEvent::refuse(error)) }
            }
        })
    }

    /// Returns the event for the session, or `None` if the request must first wait for the upstream.
    pub(super) fn take_intercepted(
        &mut self,
        session: &SessionView<'_>,
        words: &[Bytes],
        arrived: Option<Moment>,
    ) -> Option<RelayEvent> {
        let is_transaction = self.mode.state() == ConnectionState::Transaction;
        let action = self.ask(session, |interceptor, view| interceptor.on_decoded(words, arrived, view))?;

        match self.act(action)? {
            // An open transaction proves that the upstream has authorized the client, and a probe would only be queued.
            RelayEvent::Routed(route) if !is_transaction => self.admit(session, route),
            event => Some(event),
        }
    }

    /// Handles the upstream's reply after [`Action::Exec`].
    pub(super) fn executed(&mut self, session: &SessionView<'_>, answer: BytesMut) -> Option<RelayEvent> {
        self.mode.discarded();
        self.client_state.unwatched();
        match self.interceptor.as_mut().and_then(|interceptor| interceptor.on_executed(&answer)) {
            Some(action) => match self.act(action)? {
                RelayEvent::Routed(route) if !self.is_permitted(session, &route) => self.admit(session, route),
                event => Some(event),
            },
            None => Some(RelayEvent::ReplyEncoded(answer)),
        }
    }

    fn act(&mut self, action: Action) -> Option<RelayEvent> {
        match action {
            Action::Reply(reply) => Some(RelayEvent::Reply(reply)),
            Action::Run(command) => Some(RelayEvent::Routed(Route::Lock(command))),
            Action::Refuse(error) => {
                self.mode.poison();
                Some(RelayEvent::refuse(error))
            }
            Action::Exec => {
                self.gate = RequestGate::AwaitingReply(InternalRequest::Exec);
                encode_request(&[b"EXEC"], &mut self.internal_requests);
                self.mode.sent_internal();
                None
            }
        }
    }

    #[inline]
    pub(super) fn show_relayed(&mut self, session: &SessionView<'_>, head: &Head, request: &mut [u8]) {
        if self.interceptor.is_none() {
            return session.observer.on_relayed(head, request, ConnectionView { relay: self, session });
        }
        self.ask(session, |interceptor, view| interceptor.on_relayed(head, request, view));
    }

    pub(super) fn has_guarded_locks(&self) -> bool {
        self.interceptor.as_ref().is_some_and(|interceptor| interceptor.has_guarded_locks())
    }

    /// Returns the locks of the client's open transaction.
    pub(crate) fn queued_locks(&self) -> Vec<Resource> {
        self.interceptor.as_ref().map_or_default(|interceptor| interceptor.queued_locks())
    }

    /// Calls the interceptor, if there is one.
    fn ask<T>(
        &mut self,
        session: &SessionView<'_>,
        call: impl FnOnce(&mut dyn Intercept, ConnectionView<'_>) -> T,
    ) -> Option<T> {
        let mut interceptor = self.interceptor.take()?;
        let result = call(&mut *interceptor, ConnectionView { relay: self, session });
        self.interceptor = Some(interceptor);
        Some(result)
    }
}
