//! The relay: one client's connection to the upstream, and the gate that orders relayed commands and local ones (those
//! that the proxy handles itself).
//!
//! Requests are delimited in place in the read buffer and forwarded unchanged, in one write. Replies come back the same
//! way. The gate is an ordering barrier. A local command closes it: later requests are not examined, and the command
//! starts once all earlier ones have been answered. That is known from counting the upstream's replies, or else from a
//! *barrier* request, an `ECHO` of a nonce. The gate reopens when the command has been decided. Commands therefore take
//! effect in request order, whether the proxy or the upstream runs them.
//!
//! The two directions make progress independently. Otherwise the proxy would stop reading from a client that is not
//! reading its replies, as a server does. Backpressure is applied by not reading: from the client while the upstream
//! accepts no requests, and from the upstream while the client accepts no replies.
//!
//! The relay owns the upstream connection and its state, but no part of the session. It consumes requests from the
//! client's input and returns a [`RelayEvent`] when the session has to act, for example to run a lock command, send a
//! reply or close. The session does so and calls the relay again.
//!
//! `requests` feeds requests to the gate, and `barrier` admits local commands. `lines` moves the client between lines,
//! `replies` inspects the replies, `mode` tracks the connection's state, and `close` shuts the connection down. `intercept`
//! lets a feature take requests over. `deferred` sends the requests of lock commands, which reach it over a `link`.
//! `login` and `permissions` decide what a client's user may do.

mod barrier;
mod close;
mod deferred;
mod intercept;
mod lines;
mod link;
mod login;
pub(crate) mod mode;
mod permissions;
mod replies;
mod requests;

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use redlock_metrics::counters::Counters;
use redlock_resp::{ProtocolError, Reply, RequestDelimiter, Version};
use tokio::io::Interest;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub(crate) use self::barrier::ABORTED;
use self::barrier::{
    AuthState, BackgroundRequest, ClientId, InternalRequest, LastBarrier, ReadFor, RequestGate, UpstreamAuth,
};
pub(crate) use self::close::Unblocker;
pub(crate) use self::deferred::ReportWrite;
pub(crate) use self::intercept::{Action, ConnectionView, Intercept, Observe, Verdict};
use self::lines::WaitMark;
use self::link::LinkEnd;
pub(crate) use self::link::UpstreamLink;
use self::mode::{ClientState, ConnectionState, Mode};
use self::permissions::Permissions;
pub(crate) use self::replies::Received;
use self::replies::ReplyBuffer;
pub(crate) use self::requests::RelayStep;
use crate::command::CommandError;
use crate::command::CommandLimits;
use crate::config::Limits;
use crate::local::Connection;
use crate::relay::{
    ConfiguredPassword, ConnectOptions, Credentials, Line, Lines, MonitorFilter, OpenError, Opened, Opening, Upstreams,
};
use crate::router::{LocalRequest, Route};
use crate::stream::earlier;

/// An action that the session must perform for its relay. Replies already received from the upstream go to the client
/// before any reply that the event produces.
#[derive(Debug)]
pub(crate) enum RelayEvent {
    /// The session must execute this local request. All earlier requests to the upstream have been dealt with.
    Routed(Route),
    /// The session must check the password in `request`, an `AUTH` or `HELLO`, against the proxy's own. `hello` holds
    /// the arguments of a `HELLO` that is to be forwarded to the upstream too if the password is accepted.
    Authenticate { request: LocalRequest, hello: Option<Vec<Bytes>> },
    /// The session must send this reply to the client.
    Reply(Reply),
    /// The session must send these already encoded replies to the client.
    ReplyEncoded(BytesMut),
    /// The session must record the client settings that this request makes, such as its name, without replying. The
    /// request is also forwarded to the upstream, which sends the reply.
    Note(LocalRequest),
    /// Send this reply, then close the client's connection.
    ReplyAndClose(Reply),
    /// The input is not a valid request: report the error, then close the client's connection.
    RefuseInput(ProtocolError),
    /// `RESET` has run: restore the connection's initial state.
    Reset,
    /// Close the client's connection after its pending replies.
    Close,
    /// The upstream connection is gone, so the client's must be closed too.
    Lost {
        /// Whether the upstream connection ended because the client had sent `QUIT`, which the upstream has answered.
        after_quit: bool,
    },
}

impl RelayEvent {
    fn refuse(error: CommandError) -> Self {
        Self::Routed(Route::Refuse(error))
    }
}

/// The parts of a client's session that are read, but not changed, while its requests are forwarded to the upstream.
pub(crate) struct SessionView<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) command_limits: &'a CommandLimits,
    pub(crate) counters: &'a Counters,
    /// Sees the relayed requests of a client that has no interceptor.
    pub(crate) observer: &'a dyn Observe,
    pub(crate) connection: &'a Connection,
    /// Whether one of the proxy's own replies is to be written first.
    pub(crate) has_replies: bool,
    pub(crate) unwritten_bytes: usize,
    /// Number of lock commands in flight.
    pub(crate) in_flight: usize,
}

/// Whether to send an `ECHO` on a new upstream connection to check that the server replies. If one is sent and not
/// answered in time, opening the connection fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    Send,
    Skip,
}

/// The connection to the upstream.
enum UpstreamConnection {
    /// There is no connection to the upstream. One is opened on demand.
    Closed,
    Opening(Opening),
    Open(Line),
    /// The upstream connection has ended, and the client's state on it is lost. `in_doubt` is set if requests sent over
    /// it may still run.
    Lost {
        in_doubt: bool,
    },
}

/// The kind of the client's most recent request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastRequest {
    /// None, or a setup command such as `HELLO` or `AUTH`. The client's first real command is still to come.
    Handshake,
    Command,
}

/// Forwards one client's requests to the upstream and receives the replies. It holds back each local command until all
/// earlier ones have been answered, so that commands take effect in request order.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct UpstreamRelay {
    upstreams: Arc<Upstreams>,
    connection: UpstreamConnection,
    lines: Lines,
    /// The requests of lock commands that could not be sent yet.
    deferred: Vec<deferred::PendingWrite>,
    /// `None` until a lock command needs the upstream.
    link: Option<Box<LinkEnd>>,
    /// The error from the last attempt to connect to the upstream, if it failed. Requests that are already buffered
    /// fail with it, and new input from the client clears it.
    down: Option<OpenError>,
    gate: RequestGate,
    delimiter: RequestDelimiter,
    /// Number of bytes at the front of the client's input buffer that have been routed to the upstream and are waiting
    /// to be written to it.
    send_len: usize,
    /// Encoded requests that the proxy sends to the upstream on its own behalf. They are written after the client's
    /// requests that are already waiting to be forwarded.
    internal_requests: BytesMut,
    /// Number of commands forwarded to the upstream that have not been added to the proxy's statistics yet.
    uncounted: u64,
    mode: Mode,
    client_state: ClientState,
    /// Absent while one of its methods runs.
    interceptor: Option<Box<dyn Intercept>>,
    /// The interceptor's task for which the next request waits.
    awaited: Option<JoinHandle<()>>,
    /// Whether one of the client's unanswered commands, if there are any, is more than a bare `PING`.
    has_sent_work: bool,
    /// The database of the client's last `SELECT`, even if that was refused in a pipeline or a transaction.
    selected: Option<u32>,
    /// The previous database, while the next reply is that of a `SELECT`.
    selected_before: Option<u32>,
    last_request: LastRequest,
    upstream_auth: UpstreamAuth,
    /// `None` until the first probe.
    permissions: Option<Box<Permissions>>,
    /// The requests that the proxy has sent to the upstream on its own behalf, such as keep-alives, and whose replies
    /// are outstanding, in order.
    background_requests: VecDeque<BackgroundRequest>,
    /// The upstream's `CLIENT ID` for this connection.
    client_id: ClientId,
    /// Whether the proxy has sent `HELLO` over this client's connection to find out if the upstream is in cluster mode.
    has_requested_mode: bool,
    replies: ReplyBuffer,
    /// Whether an event, such as the completion of a lock command, has occurred that may allow a held-back request to
    /// proceed.
    recheck_gate: bool,
    /// Deadline for the upstream reply that the proxy is waiting for, or `None` if that wait has no timeout.
    deadline: Option<Instant>,
    /// Whether the deadline for an upstream reply has passed without that reply.
    is_overdue: bool,
    /// When to send a keep-alive, so that the upstream does not close the connection as idle. `None` if none is needed.
    keep_alive: Option<Instant>,
    /// The future of a `CLIENT UNBLOCK` that is in flight to end this client's blocking command during shutdown.
    /// Resolves to whether the upstream accepted it.
    unblocking: Option<Pin<Box<dyn Future<Output = bool> + Send>>>,
    /// Whether the proxy has begun to end a blocking command of this client.
    is_cut_short: bool,
    last_barrier: LastBarrier,
    mark: WaitMark,
    /// The filter that hides the proxy's own commands from the output of `MONITOR`. It is created when the client sends
    /// `MONITOR`, and only if clients share upstream connections.
    monitor_filter: Option<Box<MonitorFilter>>,
    /// The deadline for the upstream to close its side of the connection. `None` until the proxy has shut down its own
    /// write half.
    close_deadline: Option<Instant>,
}

impl UpstreamRelay {
    pub(crate) fn new(upstreams: Arc<Upstreams>, limits: &Limits) -> Box<Self> {
        Box::new(Self {
            replies: ReplyBuffer::new(upstreams.reply_nesting()),
            lines: Lines::new(&upstreams),
            upstreams,
            connection: UpstreamConnection::Closed,
            deferred: Vec::new(),
            link: None,
            down: None,
            gate: RequestGate::Open,
            delimiter: RequestDelimiter::new(limits.relayed_bulk_bytes),
            send_len: 0,
            internal_requests: BytesMut::new(),
            uncounted: 0,
            mode: Mode::default(),
            client_state: ClientState::default(),
            interceptor: None,
            awaited: None,
            selected: None,
            selected_before: None,
            has_sent_work: false,
            last_request: LastRequest::Handshake,
            upstream_auth: UpstreamAuth::default(),
            permissions: None,
            background_requests: VecDeque::new(),
            client_id: ClientId::Unknown,
            has_requested_mode: false,
            recheck_gate: false,
            deadline: None,
            is_overdue: false,
            keep_alive: None,
            unblocking: None,
            is_cut_short: false,
            last_barrier: LastBarrier::NotNeeded,
            mark: WaitMark::Unneeded,
            monitor_filter: None,
            close_deadline: None,
        })
    }

    /// Forgets the error from the last attempt to connect to the upstream, so that newly received requests trigger
    /// another attempt.
    pub(crate) fn clear_connect_error(&mut self) {
        self.down = None;
    }

    /// Forgets the error from the last attempt to connect to the upstream, if that attempt was skipped or had only a
    /// short timeout. Both happen for lock commands, which must fail fast. An ordinary command can wait for a slow
    /// upstream, so it should get a connection attempt of its own.
    fn clear_fail_fast_error(&mut self) {
        self.down.take_if(|error| error.is_fail_fast());
    }

    /// Records an event, such as the completion of a lock command, that may allow a held-back request to proceed.
    pub(crate) fn recheck_gate(&mut self) {
        self.recheck_gate = true;
    }

    /// Returns whether an event has occurred that may allow a held-back request to proceed, so that forwarding should
    /// be tried again.
    pub(crate) fn wants_recheck(&self) -> bool {
        self.recheck_gate
    }

    /// Returns the number of bytes of the client's input that are waiting to be forwarded.
    pub(crate) fn send_len(&self) -> usize {
        self.send_len
    }

    /// Whether the client still expects a reply from the upstream.
    pub(crate) fn expects_replies(&self) -> bool {
        self.mode.expects_beyond(self.background_requests.len())
    }

    /// Returns whether the client may legitimately wait indefinitely for data from the upstream: it expects a reply, is
    /// subscribed, or has a stream that is no longer parsed, as after `MONITOR` or `PSYNC`.
    pub(crate) fn may_wait_indefinitely(&self) -> bool {
        self.expects_replies() || self.mode.is_subscribed() || self.mode.state() == ConnectionState::Raw
    }

    /// Returns whether the client's later requests are held back behind a local command. Its input is still read, up to
    /// the buffer limit.
    pub(crate) fn is_gate_closed(&self) -> bool {
        matches!(
            self.gate,
            RequestGate::Holding(_)
                | RequestGate::AwaitingReply(_)
                | RequestGate::Resetting
                | RequestGate::Refusing
                | RequestGate::TimedOut
        )
    }

    /// Returns the connection's protocol version, as confirmed by the upstream's replies.
    pub(crate) fn version(&self) -> Version {
        self.mode.version()
    }

    /// Returns whether the proxy must not insert a message of its own into the client's output now: an upstream reply
    /// is partly written, or the stream is no longer parsed, so that reply boundaries are unknown.
    pub(crate) fn is_inside_reply(&self) -> bool {
        self.replies.is_streaming() || self.mode.state() == ConnectionState::Raw
    }

    /// Whether the client's last request to the upstream was a QUIT, and the upstream has answered it.
    pub(crate) fn has_sent_quit(&self) -> bool {
        self.mode.state() == ConnectionState::Closing
    }

    /// Returns whether the reply being streamed to the client may stay incomplete even though the server has finished
    /// sending it. Redis 7.0 omits elements from the reply to `EXEC` if the transaction contains a `CLIENT REPLY`.
    fn is_reply_truncated(&self) -> bool {
        self.replies.is_streaming() && self.mode.may_stay_unfinished()
    }

    /// Returns whether every request sent to the upstream has either run or never will, so that none can still take
    /// effect later.
    pub(crate) fn has_run_all(&self) -> bool {
        match self.connection {
            UpstreamConnection::Closed | UpstreamConnection::Opening(_) => true,
            UpstreamConnection::Open(_) => self.is_settled() && !self.mode.needs_barrier(),
            UpstreamConnection::Lost { in_doubt } => !in_doubt,
        }
    }

    /// Frees buffers that are not needed while the session is idle.
    pub(crate) fn release_buffers(&mut self) {
        self.replies.release_buffers();
    }

    /// Returns whether all of the client's forwarded requests have been sent to the upstream and fully answered. They
    /// have then taken effect, and a reply from the proxy itself cannot land in the middle of one from the upstream.
    fn is_settled(&self) -> bool {
        !self.has_unsent() && !self.expects_replies() && !self.replies.is_streaming()
    }

    /// Returns whether any bytes are waiting to be sent to the upstream.
    fn has_unsent(&self) -> bool {
        self.send_len > 0 || !self.internal_requests.is_empty()
    }

    fn database(&self) -> u32 {
        self.selected.unwrap_or_else(|| self.upstreams.default_database())
    }

    fn is_open(&self) -> bool {
        matches!(self.connection, UpstreamConnection::Open(_))
    }

    /// Sets a deadline for the next upstream reply if the count of outstanding replies may be wrong, since the reply
    /// may then never arrive. Blocking commands are exempt, and may wait indefinitely.
    fn arm_reply_deadline(&mut self) {
        let expects_replies = !self.has_unsent() && self.expects_replies();
        if expects_replies && self.mode.has_lost_count() && !self.mode.is_blocked() && self.deadline.is_none() {
            self.deadline = Some(self.upstreams.answer_deadline());
        }
    }

    /// Returns what the upstream connections of this client do with the password in the upstream's address.
    fn configured_password(&self, connection: &Connection) -> ConfiguredPassword {
        if self.withholds_password(connection) { ConfiguredPassword::Withheld } else { ConfiguredPassword::Sent }
    }

    /// Returns whether the proxy has a password for the upstream that this client may not use.
    fn withholds_password(&self, connection: &Connection) -> bool {
        self.upstreams.has_password() && !connection.is_trusted()
    }

    /// Returns whether the proxy logs in to the upstream for this client.
    fn logs_in(&self, connection: &Connection) -> bool {
        self.upstreams.has_password() && connection.is_trusted()
    }

    /// Returns whether this client may take locks without the upstream's confirmation that it is authenticated.
    fn needs_no_confirmation(&self, connection: &Connection) -> bool {
        connection.is_authenticated_by_proxy() || self.logs_in(connection)
    }

    /// Starts opening the connection, with a handshake that replays the client's settings.
    fn open(&mut self, connection: &Connection, probe: Probe) {
        self.open_as(connection, probe, self.client_state.identity().credentials.clone());
    }

    fn open_as(&mut self, connection: &Connection, probe: Probe, credentials: Credentials) {
        let details = connection.client().details();
        let library = [details.library_name, details.library_version];
        let database = self.client_state.identity().database;
        let probe = probe == Probe::Send;
        let options = ConnectOptions {
            version: connection.version(),
            name: details.name,
            library,
            configured_password: self.configured_password(connection),
            credentials,
            database,
            probe,
        };

        self.mode = Mode::new(options.version);
        match self.lines.open(&self.upstreams, options) {
            Ok(opened) => self.opened(Ok(opened)),
            Err(opening) => self.connection = UpstreamConnection::Opening(opening),
        }
    }

    fn opened(&mut self, opened: Result<Opened, OpenError>) {
        match opened {
            Ok(opened) => {
                self.upstream_auth.begin(&opened);
                self.connection =
                    self.lines.opened(opened).map_or(UpstreamConnection::Closed, UpstreamConnection::Open);
                self.send_deferred();
            }
            Err(error) => {
                self.connection = UpstreamConnection::Closed;
                self.lines.lost();
                self.down = Some(error);
                self.deferred.clear();
            }
        }
    }
}

impl UpstreamRelay {
    /// Returns the earliest deadline of the upstream connection: for a reply, a keep-alive, an idle check or the
    /// server's close. Returns `None` if there is none or the connection is not open.
    pub(crate) fn due(&self) -> Option<Instant> {
        if !self.is_open() {
            return None;
        }
        earlier(earlier(self.close_deadline, self.deadline), earlier(self.keep_alive, self.lines.due()))
    }

    /// Handles one of the upstream connection's deadlines (for a reply, a keep-alive, an idle check or the server's
    /// close) that has passed at `now`. Returns whether there was one.
    pub(crate) fn expire(&mut self, now: Instant, buffer_bytes: usize) -> bool {
        let is_over = |due: Option<Instant>| due.is_some_and(|due| due <= now);
        if !is_over(self.due()) {
            return false;
        }
        if is_over(self.close_deadline) {
            self.connection = UpstreamConnection::Lost { in_doubt: !self.has_run_all() };
        } else if is_over(self.deadline) {
            self.deadline = None;
            self.is_overdue = true;
            self.recheck_gate = true;
        } else if is_over(self.keep_alive) {
            self.keep_alive = None;
            self.send_keep_alive();
        } else {
            self.check_idle_line(buffer_bytes);
        }
        true
    }

    /// Returns the events to wait for on the upstream connection: readable unless `buffer_bytes` of replies are already
    /// buffered, and writable if there is something to send. Returns `None` if neither applies.
    fn interest(&self, buffer_bytes: usize) -> Option<Interest> {
        match (self.replies.len() < buffer_bytes, self.has_unsent()) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            (false, false) => None,
        }
    }

    /// Waits until the client's upstream connection needs attention: it has been opened, is readable or writable, or
    /// its server is no longer the upstream. Cancel safe.
    async fn ready(&mut self, buffer_bytes: usize) {
        if let Some(task) = &mut self.awaited {
            let _ = task.await;
            self.awaited = None;
            self.recheck_gate = true;
            return;
        }

        let interest = self.interest(buffer_bytes);
        let minds_hang = self.minds_hang();
        let linked = linked(self.link.as_deref_mut());
        match &mut self.connection {
            UpstreamConnection::Opening(opening) => tokio::select! {
                biased;
                opened = opening => self.opened(opened),
                Some(write) = linked => self.queue_linked(write),
            },
            UpstreamConnection::Open(line) => {
                if self.send_len > 0
                    && let Some(given) = self.lines.yield_finished()
                {
                    return given.await;
                }
                // A hang wakes all sessions.
                let hung =
                    poll_fn(|_| if minds_hang && self.upstreams.is_hung() { Poll::Ready(()) } else { Poll::Pending });
                tokio::select! {
                    biased;
                    () = line.wait(interest) => {}
                    () = hung => {}
                    Some(write) = linked => self.queue_linked(write),
                    () = self.lines.retired() => self.retire(),
                    is_unblockable = unblocked(&mut self.unblocking) => {
                        self.unblocking = None;
                        if !is_unblockable {
                            self.half_close();
                        }
                    }
                }
            }
            UpstreamConnection::Closed => tokio::select! {
                biased;
                () = self.lines.retired() => {}
                Some(write) = linked => self.queue_linked(write),
            },
            UpstreamConnection::Lost { .. } => drop(linked.await),
        }
    }
}

/// Waits until the upstream connection of `relay` needs attention, for example because it is readable or writable.
/// Waits forever if `relay` is `None`. Cancel safe.
pub(crate) async fn ready(relay: Option<&mut UpstreamRelay>, buffer_bytes: usize) {
    match relay {
        Some(relay) => relay.ready(buffer_bytes).await,
        None => pending().await,
    }
}

/// Waits for a lock command's next request, or forever if there is no link. Cancel safe.
async fn linked(link: Option<&mut LinkEnd>) -> Option<deferred::PendingWrite> {
    match link {
        Some(link) => link.requests.recv().await,
        None => pending().await,
    }
}

/// Waits for the `CLIENT UNBLOCK` in flight, or forever if there is none. Returns whether the upstream can unblock the
/// client's command.
async fn unblocked(unblocking: &mut Option<Pin<Box<dyn Future<Output = bool> + Send>>>) -> bool {
    match unblocking {
        Some(unblocking) => unblocking.await,
        None => pending().await,
    }
}
