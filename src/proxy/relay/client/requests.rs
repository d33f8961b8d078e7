//! The request path of the relay: decides whether the proxy or the upstream handles each request, and when it may pass
//! the gate.

use bytes::{Buf, Bytes, BytesMut};
use redlock_resp::{Advance, Head, Peeked, ProtocolError, Reply, Request, RequestDecoder, RequestDelimiter};

use super::barrier::ABORTED;
use super::{
    AuthState, InternalRequest, LastRequest, Probe, ReadFor, RelayEvent, RequestGate, SessionView, UpstreamConnection,
    UpstreamRelay,
};
use crate::command::{Effect, LeftState, Relayed, Topic};
use crate::relay::client::mode::{ConnectionState, Needs};
use crate::relay::{AuthRequirement, OpenError};
use crate::router::{
    Destination, LocalRequest, Route, SessionMode, {self},
};
use crate::stream::ClientStream;

const PASSWORD_WITHHELD: &str = "NOAUTH Authentication required. Send the upstream's password: the proxy uses the one in \
    `upstream` for anonymous clients only with auth.allow_anonymous";

/// The result of processing the next unexamined request in the client's input.
pub(crate) enum RelayStep {
    /// Progress was made, so processing of the client's requests can continue immediately.
    Continue,
    /// The client's next request cannot proceed until another event occurs, such as a reply or the completion of a lock
    /// command.
    Wait,
    /// More input is needed from the client.
    ReadMore,
    /// The session must handle this event.
    Event(RelayEvent),
}

impl UpstreamRelay {
    /// Routes the client's buffered requests until one has to wait, more input is needed, or the session must act, for
    /// example to run a lock command. Never returns [`RelayStep::Continue`].
    pub(crate) fn forward(&mut self, client: &mut ClientStream, session: &SessionView<'_>) -> RelayStep {
        self.recheck_gate = false;
        self.send_linked(session.connection);
        if std::mem::take(&mut self.is_overdue)
            && let Some(event) = self.on_reply_timeout(session)
        {
            return RelayStep::Event(event);
        }

        loop {
            let step = match self.gate {
                RequestGate::Open => self.next_request(client, session),
                RequestGate::Reading(purpose) => self.read_local(client, session, purpose),
                RequestGate::Holding(_) => self.hold(session),
                RequestGate::AwaitingReply(_) => RelayStep::Wait,
                RequestGate::Resetting => self.await_reset(session),
                RequestGate::Skipping => self.skip(client),
                RequestGate::Refusing => self.refuse_when_settled(),
                RequestGate::TimedOut => RelayStep::Event(self.lose()),
            };
            if !matches!(step, RelayStep::Continue) {
                return step;
            }
        }
    }

    fn next_request(&mut self, client: &mut ClientStream, session: &SessionView<'_>) -> RelayStep {
        if client.is_closing {
            return RelayStep::Wait;
        }
        let unseen = client.input.get(self.send_len..).unwrap_or_default();
        if unseen.is_empty() {
            return RelayStep::ReadMore;
        }

        if !self.internal_requests.is_empty() {
            // The proxy's own commands go after the bytes already cleared for sending, and before any further request.
            return RelayStep::Wait;
        }
        if self.is_reply_truncated() {
            // The client will take all further replies for the rest of the truncated one.
            self.mode.enter_raw_mode();
        }

        if self.mode.state() == ConnectionState::Raw {
            return self.next_raw_request(client, session);
        }
        if !self.delimiter.is_between_requests() {
            return self.pass_on(client, session);
        }

        if session.connection.mode() == SessionMode::Unauthenticated {
            return self.read_when_settled(session, ReadFor::Authentication);
        }
        if self.upstream_auth.may_have_left_database
            && let Some(step) = self.restore_database(session)
        {
            return step;
        }

        match RequestDelimiter::peek(unseen, router::needs_another_word) {
            Peeked::Incomplete => RelayStep::ReadMore,
            // Only the server can say whether this is a request: not all servers skip the blank input that Redis skips.
            Peeked::Blank(length) if matches!(self.connection, UpstreamConnection::Closed) => {
                client.input.advance(length);
                RelayStep::Continue
            }
            Peeked::Blank(_) if session.in_flight > 0 => RelayStep::Wait,
            // A shared connection accepts only requests that get a reply.
            Peeked::Blank(length) if !self.has_dedicated_line() => {
                if self.send_len > 0 {
                    return RelayStep::Wait;
                }
                client.input.advance(length);
                RelayStep::Continue
            }
            Peeked::Blank(length) => {
                self.send_len += length;
                RelayStep::Continue
            }
            Peeked::Malformed if self.is_guarded(session) => self.read_when_settled(session, ReadFor::Authentication),
            Peeked::Malformed => {
                self.clear_fail_fast_error();
                match self.choose_line(client, session, None).or_else(|| self.reach(session, Probe::Skip)) {
                    Some(RelayStep::Continue) => self.go_raw(session),
                    Some(step) => step,
                    // The upstream is unreachable, so the proxy must report the protocol error itself.
                    None => self.read_when_settled(session, ReadFor::Authentication),
                }
            }
            Peeked::Request(head) => self.direct(client, session, &head),
        }
    }

    /// Selects the configured database again after the client's own `AUTH`, with which Dragonfly returns to database 0.
    /// Returns `None` if the next request need not wait for that.
    #[cold]
    fn restore_database(&mut self, session: &SessionView<'_>) -> Option<RelayStep> {
        let configured = self.upstreams.default_database();
        if configured == 0 || !self.withholds_password(session.connection) || !self.has_dedicated_line() {
            self.upstream_auth.may_have_left_database = false;
            return None;
        }

        // Only their replies show whether a pipelined `EXEC` has ended a transaction, or a `SELECT` has failed.
        if !self.is_settled() && (self.mode.is_synchronized() || self.mode.state() == ConnectionState::Transaction) {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }

        // A request of the proxy's would be queued, refused or left unanswered.
        if !self.mode.is_synchronized() {
            return None;
        }

        self.upstream_auth.may_have_left_database = false;
        if self.database() == configured {
            self.resend_credentials(session);
        }
        Some(RelayStep::Continue)
    }

    /// Whether the proxy must see every request: one could change the upstream's user, or bypass the interceptor.
    fn is_guarded(&self, session: &SessionView<'_>) -> bool {
        session.connection.is_authenticated_by_proxy()
            || (self.interceptor.is_some() && self.mode.may_be_raw_in_vain())
            || self.logs_in(session.connection)
    }

    /// Handles input once replies are no longer parsed. A guarded connection may send only what replicas and monitors need.
    #[cold]
    fn next_raw_request(&mut self, client: &mut ClientStream, session: &SessionView<'_>) -> RelayStep {
        if !self.mode.is_syncing() && !self.is_guarded(session) {
            self.send_len = client.input.len();
            return RelayStep::ReadMore;
        }
        if !self.delimiter.is_between_requests() {
            return self.pass_on(client, session);
        }

        if self.mode.is_syncing() || self.send_len > 0 {
            return RelayStep::Wait;
        }
        match RequestDelimiter::peek(&client.input, router::needs_another_word) {
            Peeked::Incomplete => RelayStep::ReadMore,
            Peeked::Blank(length) => {
                self.send_len = length;
                RelayStep::Continue
            }
            Peeked::Request(head) if matches!(head.word(0), b"replconf" | b"ping" | b"echo" | b"quit") => {
                self.pass_on(client, session)
            }
            Peeked::Request(_) | Peeked::Malformed => RelayStep::Event(RelayEvent::Close),
        }
    }

    /// Routes the request that starts with `head`, of which enough has arrived to decide whether the proxy or the
    /// upstream handles it.
    fn direct(&mut self, client: &mut ClientStream, session: &SessionView<'_>, head: &Head) -> RelayStep {
        if self.interceptor.is_none() {
            self.interceptor = session.observer.interceptor();
        }

        let step = self.route_request(client, session, head);
        if let Some(interceptor) = &mut self.interceptor
            && !matches!(step, RelayStep::Wait | RelayStep::ReadMore)
        {
            interceptor.on_routed();
        }
        step
    }

    fn route_request(&mut self, client: &mut ClientStream, session: &SessionView<'_>, head: &Head) -> RelayStep {
        if self.lacks_withheld_password(session, head) {
            return self.refuse_anonymous(session);
        }

        let destination = router::destination(head, session.connection.proxy_password());
        let is_aborted =
            matches!(destination, Destination::Upstream(Effect::Exec)) && self.mode.is_poisoned() && head.words == 1;
        if self.interceptor.is_some() {
            let is_for_upstream = matches!(destination, Destination::Upstream(_)) && !is_aborted;
            if let Some(step) = self.intercept(client, session, head, is_for_upstream) {
                return step;
            }
        }

        match destination {
            Destination::Authentication => self.read_when_settled(session, ReadFor::Authentication),
            _ if is_aborted => self.read_when_settled(session, ReadFor::DiscardingTransaction(ABORTED)),
            Destination::Upstream(_) => self.pass(client, session, head),
            Destination::Own { lock } => {
                if !self.can_accept_local(session) || (session.in_flight > 0 && !lock) {
                    self.arm_reply_deadline();
                    return RelayStep::Wait;
                }
                match self.mode.state() {
                    ConnectionState::Normal => self.begin_reading(ReadFor::Running),
                    // Commands after QUIT are not run.
                    ConnectionState::Closing => RelayStep::ReadMore,
                    state @ (ConnectionState::Transaction | ConnectionState::Subscribed | ConnectionState::Muted)
                        if lock =>
                    {
                        self.begin_reading(ReadFor::Misplaced(state))
                    }
                    // In these states, let the upstream respond to the proxy's other commands.
                    _ => self.pass(client, session, head),
                }
            }
        }
    }

    /// Whether the upstream would answer the request with `NOAUTH`, because the proxy withholds its own password.
    fn lacks_withheld_password(&self, session: &SessionView<'_>, head: &Head) -> bool {
        self.withholds_password(session.connection)
            && !self.upstream_auth.authenticated
            && self.upstreams.auth_requirement() == AuthRequirement::Password
            && !matches!(head.word(0), b"auth" | b"hello" | b"quit" | b"reset")
    }

    /// Answers `NOAUTH` in place of the upstream, whose error would not name the remedy.
    #[cold]
    fn refuse_anonymous(&mut self, session: &SessionView<'_>) -> RelayStep {
        if !self.can_accept_local(session) {
            self.arm_reply_deadline();
            return RelayStep::Wait;
        }
        session.counters.errors_auth.increment();
        self.gate = RequestGate::Skipping;
        RelayStep::Event(RelayEvent::Reply(Reply::Error(PASSWORD_WITHHELD.into())))
    }

    /// Whether a local command may be read now: all earlier requests to the upstream have been answered, and there is
    /// capacity for its reply.
    pub(super) fn can_accept_local(&self, session: &SessionView<'_>) -> bool {
        let limits = session.limits;
        let has_capacity = session.in_flight < limits.pipeline_depth && session.unwritten_bytes <= limits.buffer_bytes;
        self.is_settled() && has_capacity
    }

    /// Forwards a request to the upstream, once no lock command is in flight and the connection is open.
    fn pass(&mut self, client: &mut ClientStream, session: &SessionView<'_>, head: &Head) -> RelayStep {
        if session.in_flight > 0 || self.mode.is_full() {
            return RelayStep::Wait;
        }
        if let Some(step) = self.refuse_relaying(session, head) {
            return step;
        }
        let command = self.lines.command(&self.upstreams, head);
        if let Some(step) = self.prepare_line(client, session, head, command) {
            return step;
        }

        self.track_sent(head, command);
        let begin = self.send_len;
        self.show_relayed(session, head, client.input.get_mut(begin..).unwrap_or_default());

        let step = self.pass_on(client, session);
        if command.left == LeftState::Nothing {
            return step;
        }
        let request = client.input.get(begin..self.send_len).unwrap_or_default();
        if command.changes_connection_state() {
            self.track_identity(session, head, command, request);
        }

        let is_hello = command.topic == Topic::Hello;
        let has_name = match command.left {
            LeftState::Handshake => !is_hello || head.words > 2,
            // HELLO version AUTH user password SETNAME name
            _ => is_hello && head.words == 7,
        };

        if has_name {
            if matches!(step, RelayStep::Continue)
                && let Some(request) = parse_client_details(session, command.topic, request)
            {
                return RelayStep::Event(RelayEvent::Note(request));
            }
            self.client_state.missed_handshake();
        }
        step
    }

    /// Opens or selects the upstream connection that a request needs, and sends any of the proxy's queries that must
    /// precede it. Returns `None` if the request can be forwarded now, and otherwise what to do instead, such as
    /// waiting.
    fn prepare_line(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        head: &Head,
        command: Relayed,
    ) -> Option<RelayStep> {
        let login = if self.is_open() { None } else { self.offered_login(client, session, head) };
        if self.down.is_some() && login.is_none() && !self.is_replayable_handshake(head) {
            self.clear_fail_fast_error();
        }
        if let Some(step) = self.choose_line(client, session, Some(command)) {
            return Some(step);
        }

        if !self.is_open() {
            // The proxy can answer handshake commands itself, so they do not wait for an unresponsive upstream.
            let probe = if login.is_some() || self.is_replayable_handshake(head) { Probe::Send } else { Probe::Skip };
            match (self.reach(session, probe), login) {
                (Some(RelayStep::Continue), _) => {}
                (Some(step), _) => return Some(step),
                _ if self.open_with_password(client, session, command) => return Some(RelayStep::Wait),
                (None, Some(login)) if !self.down.as_ref().is_some_and(OpenError::is_rejection) => {
                    self.accept_login(login);
                    return Some(self.begin_reading(ReadFor::Login));
                }
                _ => return Some(self.refuse_unavailable(session, head)),
            }
        }

        if let Some(step) = self.query_command_info(head, command) {
            return Some(step);
        }
        if self.interceptor.is_some() && head.word(0) == b"cluster" && self.request_cluster_mode() {
            return Some(RelayStep::Wait);
        }

        if (command.effect == Effect::Blocks && self.request_client_id()) || !self.resolve_reply_mode(command.effect) {
            return Some(RelayStep::Wait);
        }
        self.cover_writes(command)
    }

    /// Updates the tracked connection state for a request that is being forwarded.
    fn track_sent(&mut self, head: &Head, command: Relayed) {
        let is_alone = !self.mode.expects_reply();
        // RESET with arguments is refused and changes nothing.
        let effect = if command.effect == Effect::Reset && head.words != 1 { Effect::None } else { command.effect };
        match effect {
            Effect::Authenticate | Effect::Hello(_) => {
                let has_password = effect == Effect::Authenticate || head.word(2) == b"auth";
                // In a transaction the command is only queued, so its reply does not show whether the password is
                // right.
                let decides = has_password && is_alone && self.mode.is_synchronized();
                self.upstream_auth.state = if decides { AuthState::NextReply } else { AuthState::Unknown };
                self.upstream_auth.may_have_left_database |= has_password;
                self.allow_client_id_retry();
                self.forget_permissions();
                self.upstream_auth.authenticated |= effect == Effect::Authenticate || head.words > 2;
            }
            Effect::Reset => {
                self.upstream_auth.state = AuthState::Unknown;
                self.upstream_auth.is_resetting = true;
                self.client_state.sent_reset();
                self.forget_permissions();
                self.selected = None;
                self.selected_before = None;
            }
            // Install the filter before MONITOR is sent: any command that the proxy sends from now on may run after it.
            Effect::Monitor if self.monitor_filter.is_none() => self.monitor_filter = self.lines.monitor_filter(),
            _ => {}
        }

        self.has_sent_work = (head.word(0), head.words) != (b"ping", 1) || self.awaits_work();
        self.mode.sent(effect);
        // Clients request MAINT_NOTIFICATIONS on connecting. Only some servers support it, and an error leaves no
        // state.
        let may_be_unsupported = command.topic == Topic::Client && head.word(1).is_empty() && is_alone;
        self.client_state.sent(command, may_be_unsupported);
        self.last_request = if command.is_handshake() { LastRequest::Handshake } else { LastRequest::Command };
        self.uncounted += 1;
    }

    /// Returns `true` if the proxy knows whether the upstream will reply to a request with this `effect`, which `CLIENT
    /// REPLY` can make uncertain. Otherwise returns `false`, and the request must wait: either for outstanding replies,
    /// or for a probe of `CLIENT REPLY` support, which this function sends.
    fn resolve_reply_mode(&mut self, effect: Effect) -> bool {
        match self.mode.needs(effect) {
            Needs::Nothing => return true,
            Needs::Replies => self.arm_reply_deadline(),
            Needs::ReplySwitch => self.probe_reply_switch(),
        }
        false
    }

    /// Marks the bytes of the current request that have arrived so far as ready to send to the upstream.
    pub(super) fn pass_on(&mut self, client: &mut ClientStream, session: &SessionView<'_>) -> RelayStep {
        let unseen = client.input.get(self.send_len..).unwrap_or_default();
        match self.delimiter.advance(unseen) {
            Advance::Incomplete => {
                self.send_len = client.input.len();
                RelayStep::ReadMore
            }
            Advance::Ended(length) => {
                self.send_len += length;
                let is_resetting = std::mem::take(&mut self.upstream_auth.is_resetting);
                // Wait for the reply to RESET only if the proxy must then require its password or repeat its setup
                // commands.
                if is_resetting
                    && (session.connection.is_authenticated_by_proxy() || !self.setup_commands(session).is_empty())
                {
                    self.gate = RequestGate::Resetting;
                }
                RelayStep::Continue
            }
            Advance::Malformed if !self.is_guarded(session) => self.go_raw(session),
            Advance::Malformed | Advance::TooLong => {
                self.gate = RequestGate::Refusing;
                self.mode.retract();
                RelayStep::Continue
            }
        }
    }

    /// Opens the upstream connection if necessary. Returns `Continue` if it is open, `Wait` if it is not ready, and
    /// `None` if it cannot be opened.
    pub(super) fn reach(&mut self, session: &SessionView<'_>, probe: Probe) -> Option<RelayStep> {
        match self.connection {
            UpstreamConnection::Open(_) => Some(RelayStep::Continue),
            UpstreamConnection::Opening(_) | UpstreamConnection::Lost { .. } => Some(RelayStep::Wait),
            UpstreamConnection::Closed if self.lines.is_retired() => Some(RelayStep::Wait),
            UpstreamConnection::Closed if self.down.is_some() => None,
            UpstreamConnection::Closed => {
                self.open(session.connection, probe);
                Some(if self.is_open() { RelayStep::Continue } else { RelayStep::Wait })
            }
        }
    }

    /// Stops parsing the client's requests after malformed input. From now on its bytes are forwarded unchanged, and
    /// the upstream reports the error.
    fn go_raw(&mut self, session: &SessionView<'_>) -> RelayStep {
        if session.in_flight > 0 {
            return RelayStep::Wait;
        }
        tracing::debug!("cannot parse the client's request: forwarding raw bytes");
        self.mode.enter_raw_mode();
        RelayStep::Continue
    }

    /// Holds back the requests after a RESET until its reply arrives, because their handling depends on whether it
    /// succeeded.
    fn await_reset(&mut self, session: &SessionView<'_>) -> RelayStep {
        // Under `CLIENT REPLY SKIP` the reset counts as done before it is even written.
        let was_reset = self.send_len == 0 && self.mode.take_reset();
        let is_pending = self.expects_replies() && self.mode.state() != ConnectionState::Raw;
        if self.send_len > 0 || (is_pending && !was_reset) {
            self.arm_reply_deadline();
            return RelayStep::Wait;
        }
        self.gate = RequestGate::Open;
        if !was_reset {
            // The error may be the unexpected reply to an earlier command, and the connection now the default user's.
            return if self.is_guarded(session) { RelayStep::Event(RelayEvent::Close) } else { RelayStep::Continue };
        }
        self.client_state.reset();
        self.resend_credentials(session);
        RelayStep::Event(RelayEvent::Reset)
    }

    /// Sends the configured `AUTH` and `SELECT` to the upstream again, after a client's request has undone them.
    fn resend_credentials(&mut self, session: &SessionView<'_>) {
        let script = self.setup_commands(session);
        if script.is_empty() {
            return;
        }
        self.gate = RequestGate::AwaitingReply(InternalRequest::Credentials(script.len()));
        for words in script {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            self.send_internal(&words);
            self.mode.sent_internal();
        }
    }

    fn setup_commands(&self, session: &SessionView<'_>) -> Vec<Vec<Vec<u8>>> {
        self.upstreams.setup_commands(self.configured_password(session.connection))
    }

    pub(super) fn read_when_settled(&mut self, session: &SessionView<'_>, purpose: ReadFor) -> RelayStep {
        if !self.is_settled() || session.in_flight > 0 {
            self.arm_reply_deadline();
            return RelayStep::Wait;
        }
        self.begin_reading(purpose)
    }

    pub(super) fn begin_reading(&mut self, purpose: ReadFor) -> RelayStep {
        self.deadline = None;
        self.gate = RequestGate::Reading(purpose);
        RelayStep::Continue
    }

    fn read_local(&mut self, client: &mut ClientStream, session: &SessionView<'_>, purpose: ReadFor) -> RelayStep {
        let mut limits = session.limits.for_requests(session.connection.mode());
        // Such a request may name many keys beside a lock. Their handles take at most twice the limit on its bytes.
        if matches!(purpose, ReadFor::Interceptor) {
            limits.elements = limits.elements.max(2 * limits.request_bytes / size_of::<bytes::Bytes>());
        }

        match client.next_request(&limits) {
            Ok(Some(request)) => {
                self.gate = RequestGate::Open;
                self.take_local(client, session, purpose, request).map_or(RelayStep::Continue, RelayStep::Event)
            }
            Ok(None) => RelayStep::ReadMore,
            Err(error) => RelayStep::Event(RelayEvent::RefuseInput(error)),
        }
    }

    /// Discards the buffered part of a refused request.
    fn skip(&mut self, client: &mut ClientStream) -> RelayStep {
        match self.delimiter.advance(&client.input) {
            Advance::Incomplete => {
                client.input.clear();
                RelayStep::ReadMore
            }
            Advance::Ended(length) => {
                client.input.advance(length);
                self.gate = RequestGate::Open;
                RelayStep::Continue
            }
            Advance::Malformed | Advance::TooLong => {
                RelayStep::Event(RelayEvent::RefuseInput(ProtocolError::BulkLength))
            }
        }
    }

    fn refuse_when_settled(&mut self) -> RelayStep {
        if self.expects_replies() || self.replies.is_streaming() {
            return RelayStep::Wait;
        }
        RelayStep::Event(RelayEvent::RefuseInput(ProtocolError::BulkLength))
    }
}

/// Parses a forwarded request that sets the client's name or library, so that the proxy can record it too.
fn parse_client_details(session: &SessionView<'_>, topic: Topic, request: &[u8]) -> Option<LocalRequest> {
    let limits = session.limits.for_requests(SessionMode::Open);
    let request = RequestDecoder::default().decode(&mut BytesMut::from(request), &limits).ok()??;
    let request = match request.arguments.as_slice() {
        // HELLO version … SETNAME name
        [_, _, setname, name, ..] | [_, .., setname, name]
            if topic == Topic::Hello && setname.eq_ignore_ascii_case(b"setname") =>
        {
            let words = [Bytes::from_static(b"CLIENT"), Bytes::from_static(b"SETNAME"), name.clone()];
            Request { arguments: words.into() }
        }
        _ => request,
    };
    match super::barrier::route(session, SessionMode::Open, request) {
        Route::Local(request) => Some(request),
        _ => None,
    }
}
