//! The relay: one client's connection to the upstream, and the gate between relayed commands and the proxy's own.
//!
//! Requests are delimited where they lie in the read buffer; what may be sent leaves it by one write, untouched, and
//! the replies come back the same way. A command of the proxy's own closes the gate: nothing behind it is looked at,
//! and it begins when everything before it has been answered, which the upstream's replies show, or a barrier does.
//! When it has been decided the gate opens again. So the order of effects is that of the client's requests, whether the
//! proxy or the upstream runs them.
//!
//! Both directions advance whenever they can, neither waits for the other: a server stops reading a client that does
//! not read, and so would we. What cannot go on is held back by not reading: from the client when the upstream does not
//! take its requests, from the upstream when the client does not take its replies.
//!
//! The relay owns the connection to the upstream and what is known of it, and nothing of the session. It takes requests
//! off the client's input and returns, as an [`RelayEvent`], what the session has to do: run a lock command, send a reply,
//! close. The session does it and comes back for the next.
//!
//! `requests` brings requests to the gate, `adopting` those about adopted locks, and `gate` takes through it what is ours.
//! `moving` takes the client from one line to the next, `replies` looks at what comes back, `close` ends the connection.

mod adopting;
mod close;
mod gate;
mod moving;
mod replies;
mod requests;

use std::collections::VecDeque;
use std::future::pending;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::Interest;
use tokio::time::Instant;

pub(super) use self::close::Unblocker;
use self::gate::{Admission, Aside, ClientId, Consent, LastBarrier, OwnQuestion, ReadFor, RequestGate};
use self::moving::WaitMark;
pub(super) use self::replies::Received;
use self::replies::ReplyBuffer;
pub(super) use self::requests::RelayStep;
use super::Service;
use super::client::earlier;
use super::lock_commands::LockReply;
use super::mode::{ConnectionState, Contents, Mode};
use super::reply_queue::ReplyQueue;
use super::session_locks::{HeldLocks, SessionLocks};
use crate::command::CommandError;
use crate::command::adopt::Publication;
use crate::config::Limits;
use crate::local::Connection;
use crate::protocol::{ProtocolError, Reply, RequestDelimiter, Version};
use crate::relay::{ConnectOptions, Credentials, Line, Lines, MonitorFilter, OpenError, Opened, Opening, Upstreams};
use crate::router::{LocalRequest, Route};

/// What the session has to do on the relay's behalf. Before anything that is said to the client stand the replies that
/// have come from the upstream.
#[derive(Debug)]
pub(super) enum RelayEvent {
    /// A request of the proxy's own has passed the gate: do as the router has said.
    Routed(Route),
    /// Answer a command with the proxy's password. The arguments of a HELLO that is accepted go on to the
    /// upstream.
    Authenticate { request: LocalRequest, hello: Option<Vec<Bytes>> },
    /// Send this reply.
    Reply(Reply),
    /// Send replies that are encoded.
    ReplyEncoded(BytesMut),
    /// Remember what the client says about itself. The upstream answers it.
    Note(LocalRequest),
    /// Send this reply, then close the client's connection.
    ReplyAndClose(Reply),
    /// The input is no request: say so, then close the client's connection.
    RefuseInput(ProtocolError),
    /// RESET has been run: the connection is as it began.
    Reset,
    /// Close the client's connection behind its pending replies.
    Close,
    /// The connection to the upstream is gone, and the client's with it.
    Lost {
        /// The client had said QUIT, and been answered.
        said_goodbye: bool,
    },
}

impl RelayEvent {
    fn refuse(error: CommandError) -> Self {
        Self::Routed(Route::Refuse(error))
    }
}

/// What the relay has to know of the session that it works for.
pub(super) struct SessionView<'a> {
    pub(super) service: &'a Service,
    pub(super) connection: &'a Connection,
    pub(super) replies: &'a ReplyQueue<LockReply>,
    pub(super) locks: &'a SessionLocks,
    pub(super) held: &'a HeldLocks,
    /// Lock commands that have not ended.
    pub(super) in_flight: usize,
}

/// The connection to the upstream.
enum UpstreamConnection {
    /// Not needed so far.
    Closed,
    Opening(Opening),
    Open(Line),
    /// It has ended, and with it all that lived in it. `in_doubt`: something that was sent over it may still be run.
    Lost {
        in_doubt: bool,
    },
}

/// What the client has asked the upstream for last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastRequest {
    /// Something with which clients open a connection: the command for which they open it is to come.
    Introduction,
    Command,
}

/// One client's connection to the upstream, and the gate in front of it.
pub(super) struct UpstreamRelay {
    upstreams: Arc<Upstreams>,
    connection: UpstreamConnection,
    lines: Lines,
    /// What is to be published as soon as it is open.
    unpublished: Vec<Publication>,
    /// Why the connection could not be opened, for the requests that had come by then.
    down: Option<OpenError>,
    gate: RequestGate,
    delimiter: RequestDelimiter,
    /// How many bytes at the front of the client's input are to be sent.
    send_len: usize,
    /// Commands of the proxy's own, to be sent behind these.
    own_requests: BytesMut,
    /// Commands sent to the upstream that were not counted yet.
    uncounted: u64,
    mode: Mode,
    contents: Contents,
    /// What adopted locks have to do with the transaction that is open, or is to come.
    transaction: Option<Box<adopting::LockTransaction>>,
    last_request: LastRequest,
    admission: Admission,
    /// Questions of the proxy's own that have been sent and that nobody waits for, in their order.
    asides: VecDeque<Aside>,
    /// The upstream's number for this connection.
    client_id: ClientId,
    replies: ReplyBuffer,
    /// Something has happened by which the gate may open.
    recheck_gate: bool,
    /// When the upstream has to have said what is waited for.
    deadline: Option<Instant>,
    /// It has not.
    is_overdue: bool,
    /// When the upstream has to hear something, lest it takes the connection for idle.
    keep_alive: Option<Instant>,
    /// The upstream is being asked to end a command that blocks; whether it can be.
    unblocking: Option<Pin<Box<dyn Future<Output = bool> + Send>>>,
    last_barrier: LastBarrier,
    mark: WaitMark,
    /// The client has sent `MONITOR` over this line, and is not shown all.
    monitor_filter: Option<Box<MonitorFilter>>,
    /// Our half of the connection has been ended; set to when the upstream has to have ended its own.
    leaving: Option<Instant>,
}

impl UpstreamRelay {
    pub(super) fn new(upstreams: Arc<Upstreams>, limits: &Limits) -> Box<Self> {
        Box::new(Self {
            replies: ReplyBuffer::new(upstreams.reply_nesting()),
            lines: Lines::new(&upstreams),
            upstreams,
            connection: UpstreamConnection::Closed,
            unpublished: Vec::new(),
            down: None,
            gate: RequestGate::Open,
            delimiter: RequestDelimiter::new(limits.relayed_bulk_bytes),
            send_len: 0,
            own_requests: BytesMut::new(),
            uncounted: 0,
            mode: Mode::default(),
            contents: Contents::default(),
            transaction: None,
            last_request: LastRequest::Command,
            admission: Admission::default(),
            asides: VecDeque::new(),
            client_id: ClientId::Unknown,
            recheck_gate: false,
            deadline: None,
            is_overdue: false,
            keep_alive: None,
            unblocking: None,
            last_barrier: LastBarrier::NotNeeded,
            mark: WaitMark::Unneeded,
            monitor_filter: None,
            leaving: None,
        })
    }

    /// New requests have come: the upstream is worth another try.
    pub(super) fn try_again(&mut self) {
        self.down = None;
    }

    /// The next request can wait for a slow upstream, so it does not fail because an earlier one could not.
    fn forget_haste(&mut self) {
        self.down.take_if(|error| error.is_hasty());
    }

    /// Something has happened by which the gate may open.
    pub(super) fn recheck_gate(&mut self) {
        self.recheck_gate = true;
    }

    /// Whether there is a reason to look at the gate again.
    pub(super) fn wants_recheck(&self) -> bool {
        self.recheck_gate
    }

    /// How much of the client's input is yet to be sent.
    pub(super) fn send_len(&self) -> usize {
        self.send_len
    }

    /// Whether the client still expects a reply from the upstream.
    pub(super) fn expects_replies(&self) -> bool {
        self.mode.expects_beyond(self.asides.len())
    }

    /// Whether the client waits for something that may never happen, rightly.
    pub(super) fn is_patient(&self) -> bool {
        self.expects_replies() || self.mode.is_subscribed() || self.mode.state() == ConnectionState::Raw
    }

    /// Whether a command of ours waits at the gate: what the client sends behind it is read up to the buffer's limit.
    pub(super) fn is_gate_closed(&self) -> bool {
        matches!(
            self.gate,
            RequestGate::Holding(_)
                | RequestGate::Asking(_)
                | RequestGate::Resetting
                | RequestGate::Refusing
                | RequestGate::GivingUp
        )
    }

    /// The protocol that the connection speaks, by the upstream's replies.
    pub(super) fn version(&self) -> Version {
        self.mode.version()
    }

    /// Whether the client is in the middle of a reply, or its connection is not made of replies any more.
    pub(super) fn is_inside_reply(&self) -> bool {
        self.replies.is_streaming() || self.mode.state() == ConnectionState::Raw
    }

    /// Whether the client's last request to the upstream was a QUIT.
    pub(super) fn has_said_quit(&self) -> bool {
        self.mode.state() == ConnectionState::Closing
    }

    /// Whether the reply that is being delivered may never be whole, though the server has said it.
    fn is_cut_short(&self) -> bool {
        self.replies.is_streaming() && self.mode.may_stay_unfinished()
    }

    /// Whether nothing of what was sent can still be run: it has been, or never will be.
    pub(super) fn has_run_all(&self) -> bool {
        match self.connection {
            UpstreamConnection::Closed | UpstreamConnection::Opening(_) => true,
            UpstreamConnection::Open(_) => self.is_settled() && !self.mode.needs_barrier(),
            UpstreamConnection::Lost { in_doubt } => !in_doubt,
        }
    }

    /// Gives back what memory is not needed while the session waits.
    pub(super) fn rest(&mut self) {
        self.replies.rest();
    }

    /// Whether all that was asked has been answered: the effects of what was sent before are there, and no reply of
    /// ours can come between the parts of another.
    fn is_settled(&self) -> bool {
        !self.has_unsent() && !self.expects_replies() && !self.replies.is_streaming()
    }

    /// Whether something is to be sent to the upstream.
    fn has_unsent(&self) -> bool {
        self.send_len > 0 || !self.own_requests.is_empty()
    }

    fn is_open(&self) -> bool {
        matches!(self.connection, UpstreamConnection::Open(_))
    }

    /// What is waited for may never come, where the replies cannot be counted: so not for ever. What a command that
    /// blocks waits for may take as long as it likes.
    fn limit_patience(&mut self) {
        let expects_replies = !self.has_unsent() && self.expects_replies();
        if expects_replies && self.mode.has_lost_count() && !self.mode.is_blocked() && self.deadline.is_none() {
            self.deadline = Some(self.upstreams.answer_deadline());
        }
    }

    /// Opens the connection, or begins to; what the client has said about itself is said ahead. With a `probe` it is given up
    /// when the server does not answer in time.
    fn open(&mut self, connection: &Connection, probe: bool) {
        self.open_as(connection, probe, self.contents.identity().credentials.clone());
    }

    fn open_as(&mut self, connection: &Connection, probe: bool, credentials: Credentials) {
        let details = connection.client().details();
        let library = [details.library_name, details.library_version];
        let database = self.contents.identity().database;
        let options =
            ConnectOptions { version: connection.version(), name: details.name, library, credentials, database, probe };
        self.mode = Mode::new(options.version);
        match self.lines.open(&self.upstreams, options) {
            Ok(opened) => self.opened(Ok(opened)),
            Err(opening) => self.connection = UpstreamConnection::Opening(opening),
        }
    }

    fn opened(&mut self, opened: Result<Opened, OpenError>) {
        match opened {
            Ok(opened) => {
                self.admission.begin(opened.admitted);
                self.connection =
                    self.lines.opened(opened).map_or(UpstreamConnection::Closed, UpstreamConnection::Open);
                for publication in mem::take(&mut self.unpublished) {
                    self.ask_to_publish(&publication);
                }
            }
            Err(error) => {
                self.connection = UpstreamConnection::Closed;
                self.lines.lost();
                self.down = Some(error);
                self.unpublished.clear();
            }
        }
    }
}

// For what the upstream is waited for.

impl UpstreamRelay {
    /// When the next of the relay's time limits is reached. All are about an open connection.
    pub(super) fn due(&self) -> Option<Instant> {
        if !self.is_open() {
            return None;
        }
        earlier(earlier(self.leaving, self.deadline), earlier(self.keep_alive, self.lines.due()))
    }

    /// Acts on one time limit that is reached at `now`; returns whether there was one.
    pub(super) fn expire(&mut self, now: Instant, buffer_bytes: usize) -> bool {
        let is_over = |due: Option<Instant>| due.is_some_and(|due| due <= now);
        if !is_over(self.due()) {
            return false;
        }
        if is_over(self.leaving) {
            self.connection = UpstreamConnection::Lost { in_doubt: !self.has_run_all() };
        } else if is_over(self.deadline) {
            self.deadline = None;
            (self.is_overdue, self.recheck_gate) = (true, true);
        } else if is_over(self.keep_alive) {
            self.keep_alive = None;
            self.say_something();
        } else {
            self.look_at_line(buffer_bytes);
        }
        true
    }

    /// What the upstream is waited for.
    fn interest(&self, buffer_bytes: usize) -> Option<Interest> {
        match (self.replies.len() < buffer_bytes, self.has_unsent()) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            (false, false) => None,
        }
    }

    /// Waits until the upstream can go on. Safe to cancel.
    async fn ready(&mut self, buffer_bytes: usize) {
        let interest = self.interest(buffer_bytes);
        match &mut self.connection {
            UpstreamConnection::Opening(opening) => {
                let opened = opening.await;
                self.opened(opened);
            }
            UpstreamConnection::Open(line) => {
                if self.send_len > 0
                    && let Some(given) = self.lines.way_given()
                {
                    return given.await;
                }
                tokio::select! {
                    biased;
                    () = line.wait(interest) => {}
                    () = self.lines.retired() => self.retire(),
                    can_be_ended = unblocked(&mut self.unblocking) => {
                        self.unblocking = None;
                        if !can_be_ended {
                            self.leave();
                        }
                    }
                }
            }
            UpstreamConnection::Closed => self.lines.retired().await,
            UpstreamConnection::Lost { .. } => pending().await,
        }
    }
}

/// Waits until the upstream of this relay can go on; for ever where there is none. Safe to cancel.
pub(in crate::session) async fn ready(relay: Option<&mut UpstreamRelay>, buffer_bytes: usize) {
    match relay {
        Some(relay) => relay.ready(buffer_bytes).await,
        None => pending().await,
    }
}

/// Waits until the upstream has been asked to end a command, where it is.
async fn unblocked(unblocking: &mut Option<Pin<Box<dyn Future<Output = bool> + Send>>>) -> bool {
    match unblocking {
        Some(unblocking) => unblocking.await,
        None => pending().await,
    }
}
