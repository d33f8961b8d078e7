//! The gate: an ordering barrier between relayed requests and local commands, which the proxy handles itself.
//!
//! Before a local command runs, the proxy may have to query the upstream, to confirm that earlier requests have run and
//! that the client is authenticated. This file sends those queries and handles their replies. It also sends background
//! requests (`BackgroundRequest`), which no client waits for.
//!
//! While the upstream is unreachable, lock commands keep working, and clients can connect and complete their handshake.
//! Any other command closes the client's connection, as an unreachable server would: client libraries then reconnect
//! and repeat their setup, but are not designed for an error on a connection that stays open. Applications that can
//! handle one may set `upstream_down: error`, and then lose the connection only if the command would have left state in
//! it.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use redlock_locks::entropy::{Entropy, SystemEntropy};
use redlock_resp::{Head, Reply, Request, Version, encode_request, parse_integer};
use tokio::time::Instant;

use super::deferred::PendingWrite;
use super::lines::WaitMark;
use super::login::answer_login;
use super::permissions::Subject;
use super::requests::RelayStep;
use super::{LastRequest, Probe, RelayEvent, SessionView, UpstreamConnection, UpstreamRelay};
use crate::command::table::{
    LocalCommand, {self},
};
use crate::command::{CommandError, Durability, Effect, LeftState, LockCommand, Relayed, Topic};
use crate::config::UpstreamDown;
use crate::limits::UPSTREAM_KEEPALIVE;
use crate::local::Merge;
use crate::relay::client::mode::ConnectionState;
use crate::relay::{AuthRequirement, OpenError, Opened, implies_authenticated};
use crate::router::{Route, SessionMode};
use crate::stream::ClientStream;
use crate::{local, router};

pub(crate) const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

const LOCKED_OUT: &str = "NOAUTH the upstream's default user lacks the rights that locks require. Log in as another \
    user, allow it ECHO, or set auth.allow_anonymous";

/// Why the proxy decodes the next request instead of relaying it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFor {
    /// The request is a lock command, `INFO redlock` or a `COMMAND` subcommand, and the connection's state allows the
    /// proxy to run it.
    Running,
    /// The interceptor has asked for the request.
    Interceptor,
    /// The request is a lock command that cannot run in this connection state: in a transaction or subscription, or
    /// while replies are switched off.
    Misplaced(ConnectionState),
    /// The request is the `EXEC` of a transaction that is refused with this error, so the proxy discards the
    /// transaction instead.
    DiscardingTransaction(&'static str),
    /// The proxy intercepts the request because the client has not sent the proxy's password yet, or because the
    /// request contains it.
    Authentication,
    /// The proxy answers the request in place of the upstream: it is a setup command such as `HELLO` while the upstream
    /// is unreachable, or a `QUIT` from a client that has no dedicated upstream connection.
    Handshake,
    /// The request has the known login, which the proxy has accepted in place of the unreachable upstream.
    Login,
}

/// A request that the proxy sends to the upstream on its own behalf. The client's later requests wait until it is
/// answered.
#[derive(Debug)]
pub(super) enum InternalRequest {
    /// An `ECHO` of a random `nonce`, sent to the upstream before the command `pending` runs. Its reply shows that the
    /// client's earlier requests have run, and whether its connection is authenticated.
    Barrier { nonce: [u8; NONCE_BYTES], pending: Route },
    /// A probe for whether the upstream supports `CLIENT REPLY`.
    ReplySwitch,
    /// A `COMMAND` query to the upstream. The proxy adds its own commands to the reply before passing it to the client.
    Merge(Merge),
    /// A `DISCARD` that the proxy sends in place of the client's `EXEC`, because a command in the transaction was
    /// refused. The client gets this error.
    Discard(&'static str),
    /// The `EXEC` that runs a transaction's ordinary commands on the upstream. The transaction's commands on locks run
    /// afterwards, on the primaries.
    Exec,
    /// The `AUTH` and `SELECT` that restore the configured credentials and database after a client's `RESET` or
    /// `AUTH`. The number is how many of their replies are outstanding.
    Credentials(usize),
}

/// Length in hex digits of the random nonce that the proxy sends with `ECHO` as an ordering barrier.
pub(super) const NONCE_BYTES: usize = 40;

/// Whether a client's next request may be forwarded to the upstream and, if not, what it is waiting for. This keeps
/// relayed and local commands in request order.
#[derive(Debug)]
pub(super) enum RequestGate {
    /// Nothing holds the client's requests back, so they are forwarded to the upstream.
    Open,
    /// The request at the front of the input is being decoded, because the proxy handles it instead of relaying it.
    Reading(ReadFor),
    /// A local command is waiting for an upstream connection, over which the proxy must first send a query, such as an
    /// authentication check.
    Holding(Route),
    /// The client's requests are held back until the upstream answers this request from the proxy.
    AwaitingReply(InternalRequest),
    /// The client's `RESET` is in flight, and its later requests are held back until the upstream answers it.
    Resetting,
    /// The client's request was refused before all of it had arrived, and its remaining bytes are being discarded.
    Skipping,
    /// The client's next request is oversized, and will be refused once all earlier ones have been answered.
    Refusing,
    /// A reply that the proxy was waiting for has timed out, so the upstream connection must be closed.
    TimedOut,
}

/// Progress of the final barrier, which is sent after the client's EOF to confirm that all of its requests have run. It
/// is needed only if the proxy cannot tell how many replies are outstanding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastBarrier {
    NotNeeded,
    /// The client has sent EOF, and the proxy wants to send a last `ECHO` to confirm that its requests have run. It
    /// first waits for outstanding replies, which show whether the connection's state allows an `ECHO`.
    Awaited,
    /// The proxy has sent the last `ECHO`, whose reply confirms that all requests before the client's EOF have run.
    Sent,
    /// After the client's EOF, the upstream did not confirm in time that all of its requests have run, so the proxy has
    /// stopped waiting.
    TimedOut,
}

/// Whether the upstream treats the current connection as authenticated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum AuthState {
    /// It is not known whether the upstream treats this connection as authenticated: no reply has shown that since the
    /// connection was opened, or since the client last sent credentials.
    #[default]
    Unknown,
    /// The client has sent a password, and the upstream's next reply will show whether it was accepted.
    NextReply,
    /// The upstream has accepted the client's password, or has answered the proxy's `ECHO` without an authentication
    /// error.
    Confirmed,
}

/// The known authentication state of the upstream connection.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct UpstreamAuth {
    pub(super) state: AuthState,
    /// Whether the upstream has sent any reply on this connection.
    pub(super) has_answered: bool,
    /// Whether the client has ever sent a password. If so, its successful commands do not prove that the upstream
    /// accepts clients without one.
    pub(super) authenticated: bool,
    /// Whether the request being relayed is a `RESET`.
    pub(super) is_resetting: bool,
    /// Whether the client has sent a password since the proxy last selected the configured database for it.
    pub(super) may_have_left_database: bool,
}

impl UpstreamAuth {
    /// Resets the authentication state for the newly `opened` upstream connection. The connection counts as
    /// authenticated if a probe during its handshake has shown that.
    pub(super) fn begin(&mut self, opened: &Opened) {
        self.state = if opened.is_authenticated { AuthState::Confirmed } else { AuthState::Unknown };
        self.has_answered = opened.is_authenticated;
    }

    /// Records a reply from the upstream with the RESP type byte `kind`. If it answers the client's password, it shows
    /// whether the connection is authenticated.
    pub(super) fn answered(&mut self, kind: u8) {
        self.has_answered = true;
        if self.state == AuthState::NextReply {
            self.state = if kind == b'-' { AuthState::Unknown } else { AuthState::Confirmed };
        }
    }
}

/// Returns whether `request` is `command`, whatever its arguments.
fn is_local(request: &Request, command: LocalCommand) -> bool {
    table::find(&request.arguments).is_ok_and(|entry| entry.action == table::Action::Local(command))
}

/// Returns whether `route` is a `COMMAND` request, whose reply must cover both the proxy's and the upstream's commands.
fn needs_merge(route: &Route) -> bool {
    matches!(route, Route::Local(request) if request.command != LocalCommand::Info)
}

/// Returns the query to send to the upstream for a client's `COMMAND` request, or `None` if `route` is another request
/// or the proxy can answer it alone.
fn merge_of(route: &Route) -> Option<Merge> {
    let Route::Local(request) = route else { return None };
    match needs_merge(route).then(|| local::CommandQuery::of(request))? {
        Ok(local::CommandQuery::Ask(merge)) => Some(merge),
        Ok(local::CommandQuery::Known(_)) | Err(_) => None,
    }
}

impl UpstreamRelay {
    /// Handles a decoded request that the proxy intercepted, instead of forwarding it, for the reason `purpose`.
    /// Returns the action that the session must perform, or `None` if the request must wait for the upstream or gets no
    /// reply.
    pub(super) fn take_local(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        purpose: ReadFor,
        request: Request,
    ) -> Option<RelayEvent> {
        self.last_request = match purpose {
            ReadFor::Authentication | ReadFor::Handshake | ReadFor::Login => LastRequest::Handshake,
            _ => LastRequest::Command,
        };
        match purpose {
            ReadFor::Running => self.take_command(session, request),
            ReadFor::Interceptor => self.take_intercepted(session, &request.arguments, client.arrival()),
            ReadFor::Misplaced(state) => self.refuse_misplaced(session, state, request),
            ReadFor::DiscardingTransaction(error) => {
                self.gate = RequestGate::AwaitingReply(InternalRequest::Discard(error));
                encode_request(&[b"DISCARD"], &mut self.internal_requests);
                self.mode.sent_internal();
                None
            }
            ReadFor::Authentication => self.authenticate(session, request),
            ReadFor::Handshake => Some(self.answer_handshake(session, request)),
            ReadFor::Login => Some(answer_login(session, request)),
        }
    }

    fn take_command(&mut self, session: &SessionView<'_>, request: Request) -> Option<RelayEvent> {
        let pending = match route(session, SessionMode::Open, request) {
            // Same order of checks as in Redis: arity, then authentication, then everything else.
            Route::Refuse(error) if error.is_arity() => return Some(RelayEvent::Routed(Route::Refuse(error))),
            Route::Local(request) if request.command != LocalCommand::Info => match local::CommandQuery::of(&request) {
                Ok(local::CommandQuery::Known(reply)) => return Some(RelayEvent::Reply(reply)),
                Ok(local::CommandQuery::Ask(_)) => Route::Local(request),
                Err(error) => Route::Refuse(error),
            },
            route => route,
        };
        self.admit(session, pending)
    }

    /// Decides whether the local command `pending` can run now. It can if the client is known to be authenticated and
    /// its earlier requests are known to have run, and the event that runs it is then returned. Otherwise it is held
    /// back until the upstream has confirmed both, and `None` is returned. If the upstream is slow or down, the command
    /// may be run or refused without that confirmation.
    pub(super) fn admit(&mut self, session: &SessionView<'_>, pending: Route) -> Option<RelayEvent> {
        let is_authenticated = self.is_confirmed(session)
            || self.needs_no_confirmation(session.connection)
            || self.upstreams.accepts_unauthenticated();
        let knows = is_authenticated && self.is_permitted(session, &pending);
        let is_merge = needs_merge(&pending);
        if !is_merge && !knows && !self.mode.needs_barrier() && self.is_barrier_futile() {
            return Some(self.decide_unavailable(session, pending));
        }
        if is_merge || !knows || self.mode.needs_barrier() {
            self.gate = RequestGate::Holding(pending);
            return None;
        }
        Some(RelayEvent::Routed(pending))
    }

    /// Returns whether the upstream has shown that the client is authenticated.
    pub(super) fn is_confirmed(&self, session: &SessionView<'_>) -> bool {
        self.upstream_auth.state == AuthState::Confirmed && !self.may_be_locked_out(session)
    }

    /// Returns whether the client may be a `default` user without rights. That user accepts any password, so neither a
    /// successful `AUTH` nor a `NOPERM` shows that the client knows one.
    fn may_be_locked_out(&self, session: &SessionView<'_>) -> bool {
        matches!(self.upstreams.auth_requirement(), AuthRequirement::NamedUser | AuthRequirement::Unknown)
            && !session.connection.is_trusted()
            && !self.client_state.identity().credentials.has_named_user()
    }

    /// Makes progress on a command, such as a lock command, that is held back until the upstream confirms that the
    /// client is authenticated: connects to the upstream, then sends the query. If the upstream is unreachable, runs or
    /// refuses the command without confirmation.
    pub(super) fn hold(&mut self, session: &SessionView<'_>) -> RelayStep {
        let reached = self.reach(session, Probe::Send);
        if let Some(RelayStep::Wait) = reached {
            return RelayStep::Wait;
        }
        let RequestGate::Holding(pending) = std::mem::replace(&mut self.gate, RequestGate::Open) else {
            return RelayStep::Continue;
        };

        let needs_query = self.mode.needs_barrier() || needs_merge(&pending) || !self.is_permitted(session, &pending);
        let is_known = self.is_confirmed(session) && !needs_query;
        let event = match reached {
            Some(_) if is_known => Some(RelayEvent::Routed(pending)),
            Some(_) => {
                self.send_query(session, pending);
                None
            }
            None => Some(self.decide_unavailable(session, pending)),
        };
        event.map_or(RelayStep::Continue, RelayStep::Event)
    }

    /// Returns whether it is pointless to send an `ECHO` to check the client's authentication, because no timely reply
    /// can be expected: an earlier `ECHO` is still unanswered, the connection is still being opened, or the upstream
    /// has recently failed.
    fn is_barrier_futile(&mut self) -> bool {
        // A connection that is still opening here was started for a lock command, not for a request of the client.
        if self.is_answer_late() || matches!(self.connection, UpstreamConnection::Opening(_)) {
            return true;
        }
        let failure = self.upstreams.recent_failure();
        let is_known = failure.is_some();
        self.down = failure.or(self.down.take());
        is_known
    }

    /// Sends the query to the upstream that the command `pending` must wait for. For a `COMMAND` request that is the
    /// corresponding `COMMAND` query. Otherwise it is an `ECHO`, whose reply confirms that the client is authenticated
    /// and its earlier requests have run. The upstream connection must be open.
    pub(super) fn send_query(&mut self, session: &SessionView<'_>, pending: Route) {
        if let Some(merge) = merge_of(&pending) {
            merge.encode(&mut self.internal_requests);
            self.mode.sent_internal();
            self.gate = RequestGate::AwaitingReply(InternalRequest::Merge(merge));
            return;
        }

        self.send_probes(session, &pending);
        let nonce = self.send_barrier();
        session.counters.relay_fences.increment();
        self.mode.sent_barrier();
        self.deadline = Some(self.upstreams.answer_deadline());
        self.gate = RequestGate::AwaitingReply(InternalRequest::Barrier { nonce, pending });
    }

    /// Probes whether the upstream supports `CLIENT REPLY`. A server that does not, such as Dragonfly, keeps replying
    /// after the client's `CLIENT REPLY OFF` or `SKIP`. The probe uses `ON`, which changes nothing and always gets a
    /// reply.
    pub(super) fn probe_reply_switch(&mut self) {
        self.send_internal(&[b"CLIENT", b"REPLY", b"ON"]);
        self.mode.sent_switch_probe();
        self.gate = RequestGate::AwaitingReply(InternalRequest::ReplySwitch);
    }

    /// Sends a last `ECHO` after the client's EOF. Its reply confirms that all of the client's requests have run.
    pub(super) fn send_final_barrier(&mut self) {
        let nonce = self.send_barrier();
        self.mode.sent_barrier();
        self.background_requests.push_back(BackgroundRequest::Barrier(nonce));
        self.last_barrier = LastBarrier::Sent;
    }

    /// Handles `answer`, the upstream's reply to a request from the proxy for which the client's requests were held
    /// back. `is_nonce_echoed` is set if that request was an `ECHO` and the reply is its nonce. Returns the action that
    /// the session must perform, if any.
    pub(super) fn answered(
        &mut self,
        session: &SessionView<'_>,
        answer: BytesMut,
        is_nonce_echoed: bool,
    ) -> Option<RelayEvent> {
        let RequestGate::AwaitingReply(request) = std::mem::replace(&mut self.gate, RequestGate::Open) else {
            return None;
        };
        self.deadline = None;
        match request {
            InternalRequest::Barrier { pending, .. } if answer.starts_with(b"-NOPERM") => {
                if self.may_be_locked_out(session) {
                    session.counters.errors_auth.increment();
                    return Some(RelayEvent::Reply(Reply::Error(LOCKED_OUT.into())));
                }
                self.upstream_auth.state = AuthState::Confirmed;
                self.permit(session, pending)
            }
            // An error reply also arrives in order, so it serves as a barrier too.
            InternalRequest::Barrier { pending, .. }
                if is_nonce_echoed || answer.strip_prefix(b"-").is_some_and(implies_authenticated) =>
            {
                self.upstream_auth.state = AuthState::Confirmed;
                if !self.upstream_auth.authenticated && !self.logs_in(session.connection) {
                    self.upstreams.set_auth_requirement(AuthRequirement::NoPassword);
                }
                self.permit(session, pending)
            }
            InternalRequest::Barrier { pending, .. } => Some(self.refuse_with(session, answer, &pending)),
            InternalRequest::Merge(merge) => Some(RelayEvent::ReplyEncoded(merge.merge(&answer, self.mode.version()))),
            InternalRequest::Exec => self.executed(session, answer),
            InternalRequest::Discard(error) => {
                self.mode.discarded();
                self.client_state.unwatched();
                Some(RelayEvent::Reply(Reply::Error(error.into())))
            }
            // The database is selected again on the connection that the client's next `AUTH` opens.
            InternalRequest::Credentials(_)
                if answer.starts_with(b"-NOAUTH") && self.withholds_password(session.connection) =>
            {
                self.close_line();
                None
            }
            InternalRequest::Credentials(_) if answer.starts_with(b"-") => {
                tracing::warn!(
                    answer = %answer.escape_ascii(),
                    "the upstream refused the configured credentials or database after a client's RESET or AUTH"
                );
                Some(self.lose())
            }
            InternalRequest::Credentials(left @ 2..) => {
                self.gate = RequestGate::AwaitingReply(InternalRequest::Credentials(left - 1));
                None
            }
            InternalRequest::Credentials(_) | InternalRequest::ReplySwitch => None,
        }
    }

    /// Refuses the command `pending` with the error, such as `NOAUTH`, that the upstream returned for the `ECHO` sent
    /// ahead of it.
    fn refuse_with(&mut self, session: &SessionView<'_>, answer: BytesMut, pending: &Route) -> RelayEvent {
        if answer.starts_with(b"-NOAUTH") {
            self.upstreams.set_auth_requirement(AuthRequirement::Password);
            session.counters.errors_auth.increment();
        }
        match pending {
            Route::Lock(command) if answer.starts_with(b"-ERR Can't execute") => {
                RelayEvent::Reply(not_in_subscription(command.name()))
            }
            _ => RelayEvent::ReplyEncoded(answer),
        }
    }

    /// Refuses a lock command inside a transaction or subscription. While replies are switched off, drops the command
    /// and returns `None`.
    fn refuse_misplaced(
        &mut self,
        session: &SessionView<'_>,
        state: ConnectionState,
        request: Request,
    ) -> Option<RelayEvent> {
        if state == ConnectionState::Muted {
            // The command neither runs nor gets a reply. It must still consume a pending `CLIENT REPLY SKIP`, so send
            // an ECHO in its place.
            if self.mode.skips_next() && self.is_open() {
                self.send_barrier();
                self.mode.skipped();
            }
            return None;
        }

        let name = request.arguments.first().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase());
        let reply = match route(session, SessionMode::Open, request) {
            // As in Redis, arity is checked before the connection's state.
            Route::Refuse(error) if error.is_arity() => error.into(),
            _ if state == ConnectionState::Transaction => {
                Reply::Error("ERR Command not allowed inside a transaction".into())
            }
            _ => not_in_subscription(&name.unwrap_or_default()),
        };

        if state == ConnectionState::Transaction {
            self.mode.poison();
        }
        session.counters.errors_syntax.increment();
        Some(RelayEvent::Reply(reply))
    }

    /// Handles a request that carries the proxy's password, or comes from a client that has not sent it yet. Returns
    /// the action that the session must perform, or `None` if the request is a lock command that must wait for the
    /// upstream.
    fn authenticate(&mut self, session: &SessionView<'_>, request: Request) -> Option<RelayEvent> {
        let is_transaction = self.mode.state() == ConnectionState::Transaction;
        if is_transaction && session.connection.has_users() && !self.queued_locks().is_empty() {
            // Another user might lack the rights for the queued lock commands, and EXEC would then run only in part.
            return self.refuse_misplaced(session, ConnectionState::Transaction, request);
        }

        let is_hello = is_local(&request, LocalCommand::Hello);
        if self.is_open() && !self.has_dedicated_line() {
            // A shared connection's settings cannot be changed. The next line is opened with the client's new settings.
            self.close_line();
        }

        // The upstream must switch protocols too, and its HELLO reply is preferable to the proxy's.
        let hello = (is_hello && self.is_open()).then(|| request.arguments.clone());
        match route(session, session.connection.mode(), request) {
            Route::Local(request) => Some(RelayEvent::Authenticate { request, hello }),
            // Only the upstream knows which commands exist, so do not report this one as unknown.
            Route::Refuse(CommandError::UnknownCommand { .. } | CommandError::UnknownSubcommand { .. }) => {
                Some(RelayEvent::refuse(CommandError::NoAuthentication))
            }
            route @ Route::Lock(_) => {
                self.gate = RequestGate::Holding(route);
                None
            }
            route => Some(RelayEvent::Routed(route)),
        }
    }

    /// Forwards a client's `HELLO` to the upstream after the proxy has accepted its password. The `AUTH` clause is
    /// removed, since that password was meant for the proxy.
    pub(crate) fn pass_hello(&mut self, words: &[Bytes], version: Version) {
        let mut kept: Vec<&[u8]> = Vec::new();
        let mut rest = words;
        while let [word, after @ ..] = rest {
            let is_password = kept.len() >= 2 && word.eq_ignore_ascii_case(b"auth");
            if is_password {
                rest = after.get(2..).unwrap_or_default();
            } else if kept.len() >= 2 && word.eq_ignore_ascii_case(b"setname") {
                kept.extend(rest.get(..2).unwrap_or(rest).iter().map(AsRef::as_ref));
                rest = after.get(1..).unwrap_or_default();
            } else {
                kept.push(word);
                rest = after;
            }
        }
        encode_request(&kept, &mut self.internal_requests);
        self.mode.sent(Effect::Hello(Some(version)));
    }
}

/// Routes a request that the proxy has decoded.
pub(super) fn route(session: &SessionView<'_>, mode: SessionMode, request: Request) -> Route {
    router::route(request, mode, session.connection.version(), session.command_limits)
}

/// Parses the argument of `SELECT`.
pub(super) fn database_in(word: &[u8]) -> Option<u32> {
    u32::try_from(parse_integer(word)?).ok()
}

/// Generates a random hex string to send with `ECHO`, so that the reply cannot be mistaken for any other.
fn nonce() -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    for (digits, byte) in nonce.as_chunks_mut::<2>().0.iter_mut().zip(SystemEntropy.token_bytes()) {
        for (digit, half) in digits.iter_mut().zip([byte >> 4, byte & 0x0f]) {
            *digit = char::from_digit(half.into(), 16).map_or(b'0', |digit| digit as u8);
        }
    }
    nonce
}

fn not_in_subscription(name: &str) -> Reply {
    Reply::Error(Cow::Owned(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )))
}

impl UpstreamRelay {
    /// Handles a request for the upstream while no connection to it can be opened. The proxy answers setup commands
    /// such as `HELLO` itself. For other commands it replies with an error or closes the client's connection.
    pub(super) fn refuse_unavailable(&mut self, session: &SessionView<'_>, head: &Head) -> RelayStep {
        if let Some(refusal) = self.take_password_refusal(session, head) {
            self.gate = RequestGate::Skipping;
            return RelayStep::Event(RelayEvent::Reply(refusal));
        }
        let is_rejected = self.down.as_ref().is_some_and(OpenError::is_rejection);
        let is_quit = Relayed::of(head).effect == Effect::Quit;
        if is_quit || (!is_rejected && self.is_replayable_handshake(head)) {
            self.gate = RequestGate::Reading(ReadFor::Handshake);
            return RelayStep::Continue;
        }

        if self.interceptor.as_ref().is_some_and(|interceptor| interceptor.stands_in_for(head)) {
            return self.begin_reading(ReadFor::Interceptor);
        }
        if let Some(busy) = self.down.as_ref().and_then(OpenError::busy) {
            // The command itself would get the same BUSY error. But if it sets state, like MULTI or WATCH, close the
            // connection: the following commands must not run without it.
            let busy = Reply::Error(busy.to_owned().into());
            if LeftState::of(head) != LeftState::Nothing {
                return RelayStep::Event(RelayEvent::ReplyAndClose(busy));
            }
            self.gate = RequestGate::Skipping;
            return RelayStep::Event(RelayEvent::Reply(busy));
        }

        if self.upstreams.when_down() == UpstreamDown::Close {
            tracing::debug!(reason = %self.reason(), "closing a client that needs the upstream");
            return RelayStep::Event(RelayEvent::Close);
        }
        let client = session.connection.client();
        let was_promised = session.connection.version() != Version::default() || !client.details().name.is_empty();

        // After a rejected handshake, the upstream is reachable but refuses the settings that the client believes it
        // has.
        if LeftState::of(head) != LeftState::Nothing || (is_rejected && was_promised) {
            return RelayStep::Event(RelayEvent::ReplyAndClose(self.unavailable_reply()));
        }
        self.gate = RequestGate::Skipping;
        RelayStep::Event(RelayEvent::Reply(self.unavailable_reply()))
    }

    /// Returns the upstream's reply, if no connection could be opened only because the client has sent no password, or
    /// sends a wrong one with this request. The handshake needs the password if it selects the configured database.
    fn take_password_refusal(&mut self, session: &SessionView<'_>, head: &Head) -> Option<Reply> {
        let command = Relayed::of(head);
        if !self.withholds_password(session.connection) || command.effect == Effect::Quit {
            return None;
        }
        let offers_password = matches!(command.topic, Topic::Auth | Topic::Hello);
        let error = self.down.take_if(|error| {
            error.requires_password() || error.needs_named_user() || (offers_password && error.refuses_password())
        })?;

        // `RESET` needs no password, and a client that has not logged in has no state to reset.
        if command.effect == Effect::Reset && head.words == 1 {
            return Some(Reply::Status("RESET".into()));
        }
        Some(Reply::Error(error.rejection()?.to_owned().into()))
    }

    /// Answers a handshake command, such as `HELLO` or `CLIENT SETNAME`, in the proxy. Replies `NOAUTH` instead, except
    /// to `QUIT`, if the upstream requires a password and the proxy has none of its own.
    pub(super) fn answer_handshake(&mut self, session: &SessionView<'_>, request: Request) -> RelayEvent {
        let is_quit = is_local(&request, LocalCommand::Quit);
        if self.upstreams.auth_requirement() == AuthRequirement::Password
            && !is_quit
            && !self.needs_no_confirmation(session.connection)
            && !self.has_known_login()
        {
            return RelayEvent::refuse(CommandError::NoAuthentication);
        }
        if self.upstreams.has_adopted_keys()
            && is_local(&request, LocalCommand::Select)
            && let Some(database) = request.arguments.get(1).and_then(|word| database_in(word))
        {
            self.client_state.select(database);
            self.selected = Some(database);
            return RelayEvent::Reply(Reply::OK);
        }
        RelayEvent::Routed(route(session, SessionMode::Open, request))
    }

    /// Runs or refuses `pending` when the upstream cannot confirm that the client is authenticated. A lock command runs
    /// only if the upstream is known to require no password, or the proxy can check the client's login itself.
    pub(super) fn decide_unavailable(&self, session: &SessionView<'_>, pending: Route) -> RelayEvent {
        if self.withholds_password(session.connection) && self.down.as_ref().is_some_and(OpenError::requires_password) {
            return RelayEvent::refuse(CommandError::NoAuthentication);
        }
        if self.may_be_locked_out(session) && self.down.as_ref().is_some_and(OpenError::needs_named_user) {
            return RelayEvent::Reply(Reply::Error(LOCKED_OUT.into()));
        }

        let is_known = self.needs_no_confirmation(session.connection) || self.is_permitted_in_outage(session, &pending);
        let auth = if is_known { AuthRequirement::NoPassword } else { self.upstreams.auth_requirement() };
        if needs_merge(&pending) && self.upstreams.when_down() == UpstreamDown::Close {
            return RelayEvent::Close;
        }

        let may_run = match &pending {
            Route::Local(_) | Route::Lock(LockCommand::Rprimaries | LockCommand::CheckPrimaries) => {
                !auth.needs_password()
            }
            Route::Lock(_) | Route::Refuse(_) | Route::Close => auth == AuthRequirement::NoPassword,
        };

        match merge_of(&pending) {
            _ if !may_run => RelayEvent::Reply(self.unavailable_reply()),
            Some(merge) => RelayEvent::Reply(merge.alone().unwrap_or_else(|| self.unavailable_reply())),
            None => RelayEvent::Routed(pending),
        }
    }

    /// Handles a timeout of the upstream reply that the proxy is waiting for. If a command was held back for that
    /// reply, returns the event that runs or refuses it.
    ///
    /// The upstream counts as slow, not as down: a waiting lock command runs unless the upstream would have to verify
    /// the client's password, and the late reply is discarded. If the number of outstanding replies is uncertain, the
    /// reply may never arrive, so the connection is abandoned.
    pub(super) fn on_reply_timeout(&mut self, session: &SessionView<'_>) -> Option<RelayEvent> {
        if matches!(self.last_barrier, LastBarrier::Awaited | LastBarrier::Sent) {
            self.last_barrier = LastBarrier::TimedOut;
            return None;
        }
        let is_alone = !self.mode.needs_barrier()
            && !self.mode.expects_beyond(self.background_requests.len() + 1)
            && !self.replies.is_streaming();
        match std::mem::replace(&mut self.gate, RequestGate::Open) {
            RequestGate::AwaitingReply(InternalRequest::Barrier { nonce, pending }) if is_alone => {
                self.background_requests.push_back(BackgroundRequest::Barrier(nonce));
                self.down = Some(self.upstreams.timeout_error());
                return Some(self.decide_unavailable(session, pending));
            }
            RequestGate::AwaitingReply(InternalRequest::Barrier { .. }) => self.gate = RequestGate::TimedOut,
            _ if self.mode.has_lost_count() && !self.is_settled() => self.gate = RequestGate::TimedOut,
            gate => self.gate = gate,
        }
        None
    }

    /// Returns the `UPSTREAMDOWN` error reply, which explains why there is no connection to the upstream.
    fn unavailable_reply(&self) -> Reply {
        Reply::Error(self.reason().into())
    }

    fn reason(&self) -> String {
        self.down.as_ref().map_or_else(|| "UPSTREAMDOWN".to_owned(), ToString::to_string)
    }

    /// Returns whether this is a handshake command that the proxy can answer now and replay to the upstream later. With
    /// `upstream_down: ping`, so is `PING`.
    pub(super) fn is_replayable_handshake(&self, head: &Head) -> bool {
        let command = Relayed::of(head);
        match command.topic {
            Topic::Hello => command.left == LeftState::Handshake,
            // `head` omits long subcommand names, so they appear empty. The proxy knows none of them, and refuses them
            // as an older server would. Clients try MAINT_NOTIFICATIONS in their handshake and tolerate the error.
            Topic::Client | Topic::ClientId | Topic::ClientName => {
                matches!(head.word(1), b"setname" | b"setinfo" | b"id" | b"getname" | b"") && head.words > 1
            }
            // Adopted locks must work in any database. If the upstream lacks this one, it refuses the replay.
            Topic::Select if self.upstreams.has_adopted_keys() => {
                head.words == 2 && database_in(head.word(1)).is_some()
            }
            // `SELECT 0` is a no-op on a new connection, unless another database is configured.
            Topic::Select => head.words == 2 && head.word(1) == b"0" && self.upstreams.default_database() == 0,
            // Clients such as ioredis send nothing else until this is answered.
            _ if head.word(0) == b"info" => head.words == 1 && self.upstreams.stands_in_for_info(),
            _ if head.word(0) == b"ping" => self.upstreams.when_down().answers_ping(),
            _ => command.effect == Effect::Quit,
        }
    }
}

/// A background request from the proxy to the upstream. The client does not wait for it, and never sees the reply.
#[derive(Debug)]
pub(super) enum BackgroundRequest {
    /// An `ECHO` of this nonce whose reply no command is waiting for. Either it was sent after the client's EOF to
    /// confirm that all requests have run, or it was sent ahead of a lock command and has timed out.
    Barrier([u8; NONCE_BYTES]),
    /// An `ECHO` whose reply is ignored. It keeps the upstream from closing the connection as idle, or from reordering the
    /// requests around it.
    Echo,
    /// A request of a lock command, such as a guard or a deferred `PUBLISH`.
    Write(PendingWrite),
    /// A `HELLO` that the proxy sent because its reply shows whether the upstream is in cluster mode.
    Mode,
    /// A `CLIENT ID` that the proxy sent so that it can end the client's blocking command with `CLIENT UNBLOCK` at
    /// shutdown.
    ClientId,
    /// A dummy write sent before a client's `WAIT` or `WAITAOF`. Those commands cover only their own connection, and a
    /// later write on it makes them cover the client's writes over other connections too.
    Mark,
    /// A `COMMAND INFO` query for the command with this name, to learn whether it is safe on a connection shared
    /// between clients.
    Command(Box<[u8]>),
    /// A probe for a permission of the client's user.
    Probe(Subject),
}

/// The upstream's `CLIENT ID` for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientId {
    Unknown,
    /// The proxy has sent `CLIENT ID` to the upstream, and it is either still unanswered or was refused.
    Requested,
    Known(u64),
}

impl UpstreamRelay {
    /// Returns whether the upstream still owes the reply to an `ECHO` from the proxy that has timed out or was sent
    /// after the client's EOF. Another `ECHO` would then be answered no sooner.
    pub(super) fn is_answer_late(&self) -> bool {
        self.background_requests.iter().any(|background| matches!(background, BackgroundRequest::Barrier(_)))
    }

    /// Handles `answer`, the upstream's reply to a request that the proxy sent on its own behalf and that no client is
    /// waiting for.
    pub(super) fn on_background_reply(&mut self, background: BackgroundRequest, answer: &[u8]) {
        match background {
            BackgroundRequest::Barrier(_) if answer.starts_with(b"-NOAUTH") => {
                self.upstreams.set_auth_requirement(AuthRequirement::Password);
            }
            BackgroundRequest::ClientId => {
                let number = answer.strip_prefix(b":").and_then(|rest| rest.strip_suffix(b"\r\n"));
                if let Some(id) = number.and_then(parse_integer).and_then(|id| u64::try_from(id).ok()) {
                    self.client_id = ClientId::Known(id);
                }
            }
            BackgroundRequest::Write(write) => write.answered(answer),
            BackgroundRequest::Mode => {
                self.upstreams.cluster_check().into_iter().for_each(|check| check.note_hello(answer));
            }
            BackgroundRequest::Mark => self.mark.answered(answer),
            BackgroundRequest::Command(name) => self.upstreams.learned().learn(&name, answer),
            BackgroundRequest::Probe(subject) => self.permissions.get_or_insert_default().answered(subject, answer),
            BackgroundRequest::Barrier(_) | BackgroundRequest::Echo => {}
        }
    }

    /// Asks the upstream for this connection's `CLIENT ID`, so that a blocking command can be ended with `CLIENT
    /// UNBLOCK` at shutdown. Done once per connection, before the first command that may block. Returns whether the
    /// query was sent.
    pub(super) fn request_client_id(&mut self) -> bool {
        if self.client_id != ClientId::Unknown || !self.can_send_background() {
            return false;
        }
        self.client_id = ClientId::Requested;
        self.send_background(&[b"CLIENT", b"ID"], BackgroundRequest::ClientId);
        true
    }

    /// Sends `HELLO` before a client's first `CLUSTER` command, to learn whether the upstream is in cluster mode. This
    /// is needed if only clients have the upstream's password, because the proxy's health check then cannot find out.
    /// Returns whether `HELLO` was sent.
    pub(super) fn request_cluster_mode(&mut self) -> bool {
        if self.has_requested_mode || !self.upstreams.auth_requirement().needs_password() || !self.can_send_background()
        {
            return false;
        }
        self.has_requested_mode = true;
        self.send_background(&[b"HELLO"], BackgroundRequest::Mode);
        true
    }

    /// Sends a dummy write (see [`WaitMark`]), so that a following `WAIT` or `WAITAOF` also covers the client's writes
    /// over other connections. Returns `false` if the proxy cannot insert a request of its own now.
    pub(super) fn request_mark(&mut self, durability: Durability) -> bool {
        let can_send = self.can_send_background();
        if can_send {
            self.send_background(WaitMark::command(durability), BackgroundRequest::Mark);
        }
        can_send
    }

    /// Sends `COMMAND INFO name` to the upstream. Returns `false`, and sends nothing, if the proxy cannot insert a
    /// request of its own now, for example because a client's request is in flight.
    pub(super) fn request_command_info(&mut self, name: &[u8]) -> bool {
        let can_send = self.can_send_background();
        if can_send {
            self.send_background(&[b"COMMAND", b"INFO", name], BackgroundRequest::Command(name.into()));
        }
        can_send
    }

    /// Lets the proxy ask the upstream for this connection's `CLIENT ID` again after a refusal. Called when the client
    /// authenticates, since the new user may have the permission.
    pub(super) fn allow_client_id_retry(&mut self) {
        if self.client_id == ClientId::Requested {
            self.client_id = ClientId::Unknown;
        }
    }

    /// Schedules a keep-alive on the client's dedicated upstream connection if `has_or_awaits_locks` is set and the
    /// connection has state that the server's idle timeout would destroy. Otherwise cancels the keep-alive.
    pub(crate) fn keep_alive(&mut self, has_or_awaits_locks: bool) {
        if !self.client_state.ends_with_connection() || !self.has_dedicated_line() || !has_or_awaits_locks {
            self.keep_alive = None;
        } else if self.keep_alive.is_none() {
            self.keep_alive = Some(Instant::now() + UPSTREAM_KEEPALIVE);
        }
    }

    /// Sends a keep-alive if the connection is idle.
    pub(super) fn send_keep_alive(&mut self) {
        if self.background_requests.is_empty() && self.can_send_background() {
            self.send_echo();
        }
    }

    pub(super) fn send_echo(&mut self) {
        self.send_background(&[b"ECHO", b"redlock-proxy"], BackgroundRequest::Echo);
    }

    /// Returns whether the proxy can insert a request of its own between the client's requests to the upstream, and
    /// identify its reply. No client request may be in flight: if that were a `MULTI`, the proxy's request would become
    /// part of the transaction.
    fn can_send_background(&self) -> bool {
        matches!(self.gate, RequestGate::Open)
            && self.is_settled()
            && self.delimiter.is_between_requests()
            && self.mode.is_synchronized()
    }

    fn send_background(&mut self, words: &[&[u8]], background: BackgroundRequest) {
        self.send_internal(words);
        self.expect_background(background);
    }

    pub(super) fn expect_background(&mut self, background: BackgroundRequest) {
        self.mode.sent_internal();
        self.background_requests.push_back(background);
    }

    /// Queues an `ECHO` of a random nonce, and returns the nonce.
    fn send_barrier(&mut self) -> [u8; NONCE_BYTES] {
        let nonce = nonce();
        self.send_internal(&[b"ECHO", &nonce]);
        nonce
    }

    /// Queues a command on the proxy's own behalf, hidden from clients' `MONITOR`.
    pub(super) fn send_internal(&mut self, words: &[&[u8]]) {
        if let UpstreamConnection::Open(line) = &self.connection {
            line.record_internal(words);
        }
        encode_request(words, &mut self.internal_requests);
    }
}
