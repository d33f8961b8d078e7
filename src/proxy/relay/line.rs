//! A client's line to the upstream: a dedicated connection, or a share of a multiplexed one. Only [`Lines`] decides
//! which.
//!
//! Data commands that have one reply, never block and leave no connection state go over a shared connection. Any other
//! command moves the client to a dedicated connection, on which its settings are replayed. It moves back once that
//! connection holds no state that cannot be replayed.
//!
//! A client moves only between two requests and after all replies have arrived, so its commands run in order. Later
//! requests of other clients are briefly held back during the move (`moves`).
//!
//! Sharing is off by default, because a multiplexing relay has to know every command, and mishandles the next one that
//! a server adds.

use std::future::{pending, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use redlock_net::{Socket, Transport};
use redlock_resp::{Extent, Head};
use tokio::io::Interest;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::sharing::monitors::{MonitorFilter, record_internal};
use super::sharing::moves::MoveOrdering;
use super::sharing::reserve::Login;
use super::{Attachment, ConnectOptions, ConnectionShare, Credentials, OpenError, Opened, Upstreams};
use crate::command::{Durability, Effect, LeftState, Relayed, Topic};
use crate::limits::{
    DEDICATED_IDLE_TIMEOUT, HANDSHAKE_BYTES, HANDSHAKE_IDLE_TIMEOUT, SHARED_LARGE_BYTES, SHARED_PROBE_REQUESTS,
};

/// A client's connection to the upstream. Like a [`Socket`], it is non-blocking: wait for readiness, try the operation,
/// and handle `WouldBlock`.
#[derive(Debug)]
pub enum Line {
    /// An upstream connection that only this client uses.
    Dedicated(Socket),
    /// A connection that other clients also use.
    Shared(ConnectionShare),
}

impl Line {
    /// Returns whether this upstream connection can hold client state, such as a transaction, which is lost when it
    /// closes. A dedicated connection can, and a shared one cannot.
    pub fn keeps_state(&self) -> bool {
        matches!(self, Self::Dedicated(_))
    }

    /// Returns whether data may be available to read.
    pub fn is_readable(&self) -> bool {
        match self {
            Self::Dedicated(socket) => socket.is_readable(),
            Self::Shared(share) => share.is_readable(),
        }
    }

    /// Returns whether this is a shared upstream connection that is being phased out. The client should switch to
    /// another one once all its replies have arrived.
    pub fn is_draining(&self) -> bool {
        matches!(self, Self::Shared(share) if share.is_draining())
    }

    /// Returns whether replies were discarded because the client left too many unread.
    pub fn has_overflowed(&self) -> bool {
        matches!(self, Self::Shared(share) if share.has_overflowed())
    }

    /// Waits until the upstream connection is ready for any of `interest`, or its replies were discarded because the
    /// client left too many unread. With `None`, waits only for the latter. Errors surface on the next read or write.
    /// Cancel safe.
    pub async fn wait(&self, interest: Option<Interest>) {
        match (self, interest) {
            (Self::Dedicated(socket), Some(interest)) => drop(socket.ready(interest).await),
            (Self::Dedicated(_), None) => pending().await,
            (Self::Shared(share), interest) => share.ready(interest.unwrap_or(Interest::ERROR)).await,
        }
    }

    /// Records that the proxy is about to send the command `words` on its own behalf, so that a [`MonitorFilter`] hides
    /// it from clients that run `MONITOR`.
    pub fn record_internal(&self, words: &[&[u8]]) {
        match self {
            Self::Dedicated(socket) => record_internal(socket, words),
            Self::Shared(share) => share.record_internal(words),
        }
    }

    /// Shuts down the write half. Reads return EOF after the outstanding replies.
    pub fn shutdown_write(&mut self) -> io::Result<()> {
        match self {
            Self::Dedicated(socket) => socket.shutdown_write(),
            Self::Shared(share) => {
                share.leave();
                Ok(())
            }
        }
    }
}

impl Transport for Line {
    /// Waits until the upstream connection is ready for any of `interest`, or has failed. Only one task may wait at a
    /// time.
    async fn ready(&self, interest: Interest) -> io::Result<()> {
        match self {
            Self::Dedicated(socket) => socket.ready(interest).await,
            Self::Shared(share) => {
                share.ready(interest).await;
                Ok(())
            }
        }
    }

    /// Appends the received bytes to `buffer`. Returns 0 at EOF.
    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Dedicated(socket) => socket.try_read(buffer),
            Self::Shared(share) => share.try_read(buffer),
        }
    }

    /// Writes as many bytes as possible. On a shared connection, `bytes` must be complete requests with one reply each,
    /// and either all or none are written.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Dedicated(socket) => socket.try_write(bytes),
            Self::Shared(share) => share.try_write(bytes),
        }
    }
}

/// A future that opens a client's connection to the upstream, either dedicated or shared.
pub type Opening = Pin<Box<dyn Future<Output = Result<Opened, OpenError>> + Send>>;

/// The state of a client's outstanding replies, which determines whether it can switch to another upstream connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyBacklog {
    /// The client is not reading its replies, perhaps because it is still writing a long pipeline.
    Unread,
    /// The client is waiting for replies from the upstream.
    Unanswered,
    /// The client cannot switch to another upstream connection: the current one holds state that cannot be restored on
    /// a new one, or a request is only partly sent.
    Pinned,
    /// No replies are outstanding, so the client may switch to another upstream connection.
    Empty,
}

/// A client's next request, with the client state that is needed to choose between a shared and a dedicated upstream
/// connection for it.
#[derive(Debug)]
pub struct NextRequest<'a> {
    /// The command's effect on the reply stream and on the connection's state, or `None` if the request could not be
    /// parsed.
    pub command: Option<Relayed>,
    /// The client's input, starting at this request.
    pub bytes: &'a [u8],
    /// Maximum length of a relayed argument, in bytes.
    pub max_bulk_bytes: usize,
    pub credentials: &'a Credentials,
    /// Whether the proxy logs in to the upstream for the client.
    pub is_logged_in: bool,
    /// Whether the client must keep its dedicated upstream connection, because that holds state that cannot be restored
    /// on another.
    pub is_pinned: bool,
    pub backlog: ReplyBacklog,
}

/// What must happen before a request can be relayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineChoice {
    /// The request can be sent over the client's current upstream connection or, if there is none, over the next one to
    /// be opened.
    Pass,
    /// The rest of the request must be read from the client before an upstream connection can be chosen for it.
    ReadMore,
    /// The request must wait until the upstream has answered all earlier requests of the client.
    Wait,
    /// The client must give up its current upstream connection, because the request needs a different one.
    Change,
    /// The request is a `QUIT` and the client has no dedicated connection to close, so the proxy answers it.
    Quit,
}

/// Chooses between a shared and a dedicated upstream connection for each request of one client, and tracks the client's
/// switches between them.
#[derive(Debug)]
pub struct Lines {
    /// Ties all of the client's upstream connections to one server. The client is never silently moved to another
    /// server, since it may rely on scripts that it has loaded there.
    attachment: Option<Attachment>,
    /// The state for switching between shared and dedicated upstream connections. `None` if sharing is off, so that the
    /// client always has a dedicated connection.
    sharing: Option<Box<Sharing>>,
}

#[derive(Debug, Default)]
struct Sharing {
    /// Which kind of upstream connection (shared or dedicated) the client has, or will open next.
    need: LineNeed,
    /// Permit under the limit on how many clients may hold a dedicated upstream connection for their handshake
    /// (`HELLO`, `AUTH` and so on). Held until the client has finished its handshake.
    handshake_permit: Option<OwnedSemaphorePermit>,
    /// The time until which the client keeps its dedicated upstream connection instead of returning to a shared one, if
    /// there is such a time.
    dedicated_until: Option<Instant>,
    /// `Some` once the client has sent `CLIENT SETNAME` or `CLIENT ID`. Holds a sequence number that orders all clients
    /// that have done so, and the time of this client's last such command. The latest of those clients keep their
    /// dedicated upstream connection for a while, since its name or ID may be about to be used.
    named: Option<(u64, Instant)>,
    /// When to check whether an idle client still needs its dedicated connection.
    idle_check_at: Option<Instant>,
    /// The number of requests in the client's current pipeline.
    pipelined: usize,
    knows_client_id: bool,
    login: Option<Arc<Login>>,
    ordering: MoveOrdering,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LineNeed {
    #[default]
    Shared,
    /// The client needs a short-lived dedicated upstream connection for its setup commands, such as `HELLO` and `AUTH`.
    Handshake,
    Dedicated,
    /// A dedicated connection for a command such as `SCRIPT KILL`. Its handshake omits `SELECT` and `CLIENT SETNAME`,
    /// which a server refuses while it is busy with a script.
    Bare,
}

impl Lines {
    pub fn new(upstreams: &Upstreams) -> Self {
        Self { attachment: None, sharing: upstreams.is_sharing.then(Box::default) }
    }

    /// Classifies the request that starts with `head` by its effect on the upstream connection. Uses the built-in
    /// command table and, for commands that are missing from it, cached `COMMAND INFO` replies.
    #[inline]
    pub fn command(&self, upstreams: &Upstreams, head: &Head) -> Relayed {
        let command = Relayed::of(head);
        let is_plain =
            self.sharing.is_some() && command.is_unknown() && upstreams.learned.is_plain(head.word(0)) == Some(true);
        if is_plain { Relayed { left: LeftState::Nothing, ..command } } else { command }
    }

    /// Returns whether the upstream must be asked for `COMMAND INFO name`, to learn whether the command is safe on a
    /// connection shared between clients. That is the case if connection sharing is on, the proxy does not know the
    /// command, and no earlier answer is cached.
    #[inline]
    pub fn needs_command_info(&self, upstreams: &Upstreams, name: &[u8], command: Relayed) -> bool {
        self.sharing.is_some() && command.is_unknown() && !name.is_empty() && upstreams.learned.is_plain(name).is_none()
    }

    /// If `command` is a `WAIT` or `WAITAOF` and connection sharing is on, returns the durability that it waits for.
    /// These commands cover only the writes of their own connection, and the client may have written over others, so
    /// the caller must first make a write on the current one.
    pub fn needs_mark(&self, command: Relayed) -> Option<Durability> {
        match command.topic {
            Topic::OwnWrites(durability) if self.sharing.is_some() => Some(durability),
            _ => None,
        }
    }

    /// Returns a filter that hides the proxy's own commands from the `MONITOR` that the client is about to send, or
    /// `None` if connection sharing is off.
    pub fn monitor_filter(&self) -> Option<Box<MonitorFilter>> {
        self.sharing.is_some().then(|| Box::new(MonitorFilter::new()))
    }

    /// Decides what must happen before the `next` request can be forwarded, such as waiting for replies or switching
    /// between a shared and a dedicated upstream connection. `line` is the client's current upstream connection, if it
    /// has one.
    #[inline]
    pub fn choose<'a>(
        &self,
        upstreams: &Upstreams,
        line: Option<&Line>,
        next: impl FnOnce() -> NextRequest<'a>,
    ) -> LinePlan {
        match &self.sharing {
            None => LinePlan { choice: LineChoice::Pass, need: LineNeed::Dedicated, is_move: false, pipelined: 0 },
            Some(sharing) => sharing.choose(upstreams, line, &next()),
        }
    }

    /// If `plan` moves the client from a shared to a dedicated upstream connection, briefly holds back later requests
    /// of other clients, so that they do not overtake its request while that connection is being opened. They proceed
    /// once this client [has written](Self::has_written) the request.
    #[inline]
    pub fn announce(&mut self, upstreams: &Upstreams, plan: LinePlan) {
        if let Some(sharing) = self.sharing.as_mut().filter(|_| plan.is_move) {
            sharing.ordering.begin_move(&upstreams.moves);
        }
    }

    /// Returns whether the client's next write to the upstream must be delayed, so that it does not overtake an earlier
    /// request of another client, for which a dedicated connection is still being opened.
    #[inline]
    pub fn must_yield(&mut self, upstreams: &Upstreams) -> bool {
        self.sharing.as_mut().is_some_and(|sharing| sharing.ordering.must_yield(&upstreams.moves))
    }

    /// If the client's write [is held back](Self::must_yield) so that it does not overtake an earlier request of
    /// another client, returns a future that completes when the client should check again. Cancel safe.
    #[inline]
    pub fn yield_finished(&self) -> Option<impl Future<Output = ()> + use<>> {
        self.sharing.as_ref()?.ordering.wait()
    }

    /// Records that the client's requests have been written to the upstream connection `line`. If that is a dedicated
    /// one, other clients' requests that were held back while it was being opened may now proceed.
    #[inline]
    pub fn has_written(&mut self, line: &Line) {
        if let Some(sharing) = self.sharing.as_mut().filter(|_| line.keeps_state()) {
            sharing.ordering.end_move();
        }
    }

    /// Records that the client's next request, `command`, will be sent over the kind of upstream connection that `plan`
    /// chose. Unless that is a shared one, schedules a check for whether the client still needs it.
    #[inline]
    pub fn commit(&mut self, upstreams: &Upstreams, plan: LinePlan, command: Option<Relayed>) {
        let Some(sharing) = &mut self.sharing else { return };
        sharing.need = plan.need;
        sharing.pipelined = plan.pipelined;
        if plan.need == LineNeed::Shared {
            return;
        }
        let now = Instant::now();
        if plan.need == LineNeed::Dedicated {
            sharing.dedicated_until = Some(now + DEDICATED_IDLE_TIMEOUT);
            sharing.handshake_permit = None;
        }
        if let Some(Relayed { topic: topic @ (Topic::ClientId | Topic::ClientName), .. }) = command {
            sharing.knows_client_id |= topic == Topic::ClientId;
            let sequence = sharing.named.map_or_else(|| upstreams.pools.next_named(), |(sequence, _)| sequence);
            sharing.named = Some((sequence, now));
        }
        sharing.idle_check_at.get_or_insert(now + HANDSHAKE_IDLE_TIMEOUT);
    }

    /// Returns an upstream connection for the client if a shared one can be joined immediately. Otherwise returns, as
    /// `Err`, a future that opens one.
    pub fn open(&mut self, upstreams: &Arc<Upstreams>, options: ConnectOptions) -> Result<Opened, Opening> {
        if upstreams.is_hung() {
            return Err(Box::pin(ready(Err(upstreams.hang_error()))));
        }
        self.open_line(Arc::clone(upstreams), options).map_err(|opening| upstreams.unless_hung(opening))
    }

    fn open_line(&mut self, upstreams: Arc<Upstreams>, options: ConnectOptions) -> Result<Opened, Opening> {
        let Some(sharing) = &mut self.sharing else { return Err(Box::pin(upstreams.open(options))) };
        sharing.login = Some(upstreams.logins.of(&options.credentials));
        match sharing.need {
            LineNeed::Shared => upstreams.try_share(&options).ok_or_else(|| Box::pin(upstreams.share(options)) as _),
            LineNeed::Handshake => Err(Box::pin(upstreams.open_for_handshake(options))),
            LineNeed::Dedicated => Err(Box::pin(upstreams.open(options))),
            LineNeed::Bare => Err(Box::pin(upstreams.open(options.bare()))),
        }
    }

    /// Registers a newly opened upstream connection for the client, and returns it. Returns `None` if the server that
    /// the client has been using is no longer the upstream.
    pub fn opened(&mut self, Opened { line, attachment, handshake_permit, .. }: Opened) -> Option<Line> {
        if self.attachment.get_or_insert(attachment).is_retired() {
            return None;
        }
        if let Some(sharing) = &mut self.sharing {
            sharing.handshake_permit = handshake_permit;
        }
        Some(line)
    }

    /// Gives up the upstream connection `line`, which has no outstanding replies, so that the client's next request can
    /// use another. A dedicated connection may be kept for reuse; `options` holds its current settings.
    pub fn release(&mut self, upstreams: &Upstreams, line: Line, options: ConnectOptions) {
        let Some(sharing) = &mut self.sharing else { return };
        let login = upstreams.logins.of(&options.credentials);
        let is_large = matches!(&line, Line::Shared(share) if share.is_large());
        let dedicated_until = is_large.then(|| Instant::now() + DEDICATED_IDLE_TIMEOUT);
        // Do not reuse a connection whose ID the client knows: the client could kill it at any time.
        if let (Line::Dedicated(socket), Some(attachment), false) = (line, &self.attachment, sharing.knows_client_id) {
            login.keep(
                socket,
                attachment.another(),
                if sharing.need == LineNeed::Bare { options.bare() } else { options },
            );
        }
        let ordering = std::mem::take(&mut sharing.ordering);
        **sharing = Sharing { dedicated_until, login: Some(login), ordering, ..Sharing::default() };
    }

    /// Records that the client's upstream connection was lost or could not be opened.
    pub fn lost(&mut self) {
        if let Some(sharing) = &mut self.sharing {
            **sharing = Sharing { login: sharing.login.take(), ..Sharing::default() };
        }
    }

    /// Records that the server refused a write on the connection `line` with `READONLY`, which triggers a check for a
    /// failover; see [`Attachment::on_readonly`].
    pub fn on_readonly(&self, line: &Line) {
        if let Line::Shared(share) = line {
            share.attachment().on_readonly();
        }
        self.attachment.iter().for_each(Attachment::on_readonly);
    }

    /// Returns whether the client's server is no longer the upstream.
    pub fn is_retired(&self) -> bool {
        self.attachment.as_ref().is_some_and(Attachment::is_retired)
    }

    /// Waits until the client's server is no longer the upstream. Cancel safe.
    pub async fn retired(&self) {
        match &self.attachment {
            Some(attachment) => attachment.retired().await,
            None => pending().await,
        }
    }

    /// Returns whether a client's lost upstream connection can be replaced without the client noticing. That requires
    /// that connection sharing is on and `is_restorable` is set, meaning that all of the connection's state can be
    /// restored on a new one.
    pub fn can_replace(&self, is_restorable: bool) -> bool {
        is_restorable && self.sharing.is_some()
    }

    /// Forgets which server the client has been using, so that its next upstream connection may go to a different one.
    pub fn detach(&mut self) {
        self.attachment = None;
    }

    /// Returns when to call [`check_idle`](Self::check_idle) next, to see whether the client still needs its dedicated
    /// upstream connection. Returns `None` if no check is scheduled.
    pub fn due(&self) -> Option<Instant> {
        self.sharing.as_ref()?.idle_check_at
    }

    /// Returns whether the client is idle and should give up its dedicated upstream connection, and schedules the next
    /// such check. No further check is needed if `is_pinned` is set, which means that the connection holds state that
    /// cannot be restored on another.
    pub fn check_idle(&mut self, upstreams: &Upstreams, backlog: ReplyBacklog, is_pinned: bool) -> bool {
        let Some(sharing) = &mut self.sharing else { return false };
        if backlog != ReplyBacklog::Unanswered {
            sharing.handshake_permit = None;
        }
        let is_awaited =
            sharing.handshake_permit.is_some() || sharing.is_named(upstreams) || sharing.is_password_refused();
        let interval = if is_awaited { HANDSHAKE_IDLE_TIMEOUT } else { DEDICATED_IDLE_TIMEOUT };
        sharing.idle_check_at = (!is_pinned || sharing.handshake_permit.is_some()).then(|| Instant::now() + interval);
        backlog == ReplyBacklog::Empty && !sharing.keeps_dedicated(upstreams)
    }
}

/// The result of [`Lines::choose`]: which kind of upstream connection a request needs, and what must happen before it
/// can be sent.
#[derive(Debug, Clone, Copy)]
pub struct LinePlan {
    pub choice: LineChoice,
    need: LineNeed,
    /// Whether the request needs a dedicated upstream connection that is not open yet, so that later requests of other
    /// clients should wait for it.
    is_move: bool,
    /// The request's position in its pipeline, from 1.
    pipelined: usize,
}

impl Sharing {
    fn choose(&self, upstreams: &Upstreams, line: Option<&Line>, next: &NextRequest<'_>) -> LinePlan {
        let NextRequest { command, backlog, .. } = *next;
        // A server may reject an unauthenticated client's request before it has read all of it, so such a client must
        // not share.
        let needs_password = !next.is_logged_in && upstreams.needs_password_for(next.credentials);
        let has_dedicated = line.is_some_and(Line::keeps_state) && self.need != LineNeed::Bare;
        let (mut need, extent) = match command {
            Some(command) if command.is_plain() && !needs_password => {
                let extent = Extent::of(next.bytes, SHARED_LARGE_BYTES.min(next.max_bulk_bytes));
                (if extent == Extent::Other { LineNeed::Dedicated } else { LineNeed::Shared }, extent)
            }
            Some(command) if command.is_handshake() => (LineNeed::Handshake, Extent::of(next.bytes, HANDSHAKE_BYTES)),
            Some(Relayed { topic: Topic::Kill, .. }) if !has_dedicated => (LineNeed::Bare, Extent::Other),
            _ => (LineNeed::Dedicated, Extent::Other),
        };
        let is_answered = matches!(backlog, ReplyBacklog::Pinned | ReplyBacklog::Empty);
        let change = if is_answered { LineChoice::Change } else { LineChoice::Wait };
        let follows_probe = self.pipelined == SHARED_PROBE_REQUESTS;
        let choice = match line {
            _ if extent == Extent::Partial => LineChoice::ReadMore,
            _ if !has_dedicated && command.is_some_and(|command| command.effect == Effect::Quit) => LineChoice::Quit,
            None if need == LineNeed::Shared && self.keeps_dedicated(upstreams) => {
                need = LineNeed::Dedicated;
                LineChoice::Pass
            }
            Some(Line::Shared(_)) if need != LineNeed::Shared => change,
            // The client may not read until it has written its whole pipeline, so it cannot wait to move. Move the
            // other clients away instead.
            Some(Line::Shared(share)) if backlog == ReplyBacklog::Unread => {
                share.evict_others();
                LineChoice::Pass
            }
            Some(Line::Shared(share)) if share.is_large() || share.is_over() => change,
            Some(Line::Shared(_)) if follows_probe && !is_answered => LineChoice::Wait,
            Some(Line::Dedicated(_)) if !has_dedicated && need != LineNeed::Bare => change,
            Some(Line::Dedicated(_))
                if need == LineNeed::Shared && backlog == ReplyBacklog::Empty && !self.keeps_dedicated(upstreams) =>
            {
                change
            }
            // Send a state-changing command unpipelined, so that its reply shows whether it was accepted.
            Some(Line::Dedicated(_))
                if backlog == ReplyBacklog::Unanswered
                    && !next.is_pinned
                    && command.is_some_and(Relayed::changes_connection_state) =>
            {
                LineChoice::Wait
            }
            _ => LineChoice::Pass,
        };
        // Do not hold back other clients for a new client's handshake: thousands may connect at the same time.
        let is_move = need != LineNeed::Shared
            && !has_dedicated
            && !matches!(choice, LineChoice::Quit | LineChoice::ReadMore)
            && (need == LineNeed::Dedicated || matches!(line, Some(Line::Shared(_))));
        let pipelined = if is_answered && !follows_probe { 1 } else { self.pipelined + 1 };
        LinePlan { choice, need, is_move, pipelined }
    }

    fn keeps_dedicated(&self, upstreams: &Upstreams) -> bool {
        self.is_named(upstreams)
            || (!self.is_password_refused() && self.dedicated_until.is_some_and(|until| Instant::now() < until))
    }

    /// Returns whether the client has recently sent `CLIENT SETNAME` or `CLIENT ID`, and so should keep the dedicated
    /// upstream connection that the name or ID refers to. Only the last `NAMED_CONNECTIONS` such clients count, since
    /// some libraries set the name or query the ID on each of thousands of connections.
    fn is_named(&self, upstreams: &Upstreams) -> bool {
        self.named
            .is_some_and(|(sequence, at)| at.elapsed() < DEDICATED_IDLE_TIMEOUT && upstreams.pools.is_recent(sequence))
    }

    /// Returns whether the server now refuses the client's password, so that no new connection can be opened with it.
    fn is_password_refused(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_refused())
    }
}
