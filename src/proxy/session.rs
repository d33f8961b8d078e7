//! A client connection, from accept until the last command that it started has completed.
//!
//! A session is one task. Each iteration of its loop, `Session::run`, has seven steps, each with a section in this file:
//! read, admit, decide, start locks, relay, write, wait. The last section closes the connection. Decisions are made by components without I/O: the decoder finds where
//! a request ends, the router picks its handler, `KeyQueues` determines which commands may start, and `ReplyQueue`
//! which replies are written and when. Pipelined lock commands run concurrently, as futures of this one task.
//!
//! Two guarantees shape the design. A lock command that has started is never cancelled: the task lives until the
//! command completes, even if the client has disconnected. And a granted lock is never orphaned: its [`Grant`] is
//! handed over to the client once the reply has been written, and withdraws itself on every other path.
//!
//! Backpressure bounds memory: the session stops reading from a client that has too many commands in flight or does not
//! read its replies.

mod closing;
mod accept;
mod lock_commands;
mod refresh;
mod reply_queue;
mod in_order;
mod operators;
mod protection;
mod service;
mod session_locks;
mod users;

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::io;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use redlock_core::lock::Moment;
use redlock_locks::coordinator::ClientPresence;
#[cfg(doc)]
use redlock_locks::coordinator::Grant;
use redlock_metrics::counters::ErrorKind as ErrorCounter;
use redlock_net::{Peer, Socket};
use redlock_resp::{ProtocolError, Reply, Request, Version};
use tokio::io::Interest;
use tokio::time::{Instant, timeout};
use tracing::level_filters::LevelFilter;

pub(crate) use self::accept::accept_loop;
use self::closing::{Activity, Expiry, Idle};
use self::lock_commands::{Blocking, CompletedCommand, InFlight, KeyQueues, LockReply, QueuedCommand, shutting_down};
pub(crate) use self::operators::listing::{Overview, overview};
use self::protection::Origin;
pub(crate) use self::protection::{admits_anonymous_viewer, refusal_of_everyone};
use self::refresh::Refresh;
use self::reply_queue::{ReplyId, ReplyQueue, Settled};
pub(crate) use self::service::Backends;
pub use self::service::{ServerInfo, Service};
use self::session_locks::{HeldLocks, SessionLocks};
use self::users::{Reloaded, UserUpdates};
use crate::command::table::LocalCommand;
use crate::command::{CommandError, LockCommand, Resources};
use crate::config::DEFAULT_USER;
use crate::limits::{LINGERING_CLOSE, OUTPUT_CHUNK_BYTES, REQUESTS_PER_YIELD, RETAINED_COMMANDS};
use crate::local::{Connection, LocalAnswer};
use crate::relay::client::{Received, RelayEvent, RelayStep, SessionView, UpstreamLink, UpstreamRelay};
use crate::router::{LocalRequest, Rights, Route};
use crate::stream::{ClientStage, ClientStream, ClientTimer, earlier};
use crate::{local, relay, router};

/// Entry point of the fuzz target `mode`. Interprets `script` as a sequence of commands and replies on an upstream
/// connection, and panics if the proxy tracks that connection's protocol state incorrectly.
#[cfg(fuzzing)]
pub fn follow_mode(script: &[u8]) {
    crate::relay::client::mode::model::follow(script);
}

/// Serves a new client until its connection is closed and all its commands have completed.
async fn serve(service: Arc<Service>, socket: Socket, peer: Peer, origin: Origin, id: u64) {
    if let Some(upstreams) = origin.upstream_to_probe(&service) {
        // Boxed, so that the wait's memory is freed before the session begins.
        Box::pin(upstreams.refresh_auth_requirement()).await;
    }

    // Boxed: a future reserves space for a value at every move.
    let session = Box::new(Session::new(service, socket, &peer, origin, id));
    let client = session.connection.client();
    // The task's waker never changes (see `InOrder`), so it is registered only once.
    poll_fn(|context| {
        client.set_waker(context.waker());
        Poll::Ready(())
    })
    .await;
    let span = tracing::info_span!("client", id = client.id(), %peer);
    span.in_scope(|| tracing::debug!("connected"));
    let mut run = pin!(session.run());
    poll_fn(|context| {
        // Entering the span takes two locks on every poll. Events above `debug` name the client explicitly instead.
        let _entered = (LevelFilter::current() >= LevelFilter::DEBUG).then(|| span.enter());
        run.as_mut().poll(context)
    })
    .await;
    span.in_scope(|| tracing::debug!("closed"));
}

struct Session {
    service: Arc<Service>,
    client: ClientStream,
    connection: Connection,
    user_updates: UserUpdates,
    origin: Origin,
    /// Whether protected mode has admitted the client.
    is_admitted: bool,
    replies: ReplyQueue<LockReply>,
    refresh: Refresh,
    key_queues: KeyQueues<QueuedCommand>,
    /// Lock commands that are ready to start.
    startable: VecDeque<QueuedCommand>,
    /// Number of lock commands that have been read and have not completed.
    in_flight: usize,
    /// Number of in-flight lock commands with `WAIT`, which may block until their lock is free.
    waiting: usize,
    /// The keys of the last such command, until input arrives after its end.
    awaited: Resources,
    presence: Arc<ClientPresence>,
    idle: Idle,
    timer: ClientTimer,
    /// The client's session locks.
    locks: SessionLocks,
    /// An estimate of how many locks the client has acquired over this connection and still holds. It excludes session
    /// locks.
    held: HeldLocks,
    /// Whether the client has sent nothing yet, or last a setup command such as `HELLO` or `AUTH`, so that its first
    /// real command is still to come. With an upstream, the relay tracks this instead.
    is_in_handshake: bool,
    /// A client's `RESET` or change of user that is postponed until its lock commands in flight have completed.
    postponed: Option<LocalRequest>,
    /// `None` if no upstream is configured.
    relay: Option<Box<UpstreamRelay>>,
}

impl Session {
    fn new(service: Arc<Service>, socket: Socket, peer: &Peer, origin: Origin, id: u64) -> Self {
        // These two calls fail only if the connection is already dead, which the first read reports too.
        if let Err(error) = socket.configure(&service.tcp) {
            tracing::debug!(%peer, %error, "cannot set socket options");
        }
        let local_address = socket.local_address().map_or_default(|address| address.to_string());
        let registration = service.clients.register_as(id, peer.to_string(), local_address, service.clock.now());
        let presence = Arc::new(ClientPresence::of(registration.handle()));
        let arrivals = service.interception.is_active().then(Box::default);
        let relay = service.upstreams.clone().map(|upstreams| UpstreamRelay::new(upstreams, &service.limits));
        let (user_updates, users) = UserUpdates::subscribe(&service.users);
        Self {
            connection: Connection::new(registration, users),
            user_updates,
            origin,
            is_admitted: false,
            idle: Idle::new(service.limits.idle_timeout),
            relay,
            locks: SessionLocks::new(Arc::clone(&service.coordinator)),
            held: HeldLocks::default(),
            is_in_handshake: service.upstreams.is_none(),
            postponed: None,
            timer: ClientTimer::default(),
            service,
            replies: if socket.is_encrypted() { ReplyQueue::unbatched() } else { ReplyQueue::default() },
            client: ClientStream::new(socket, arrivals),
            refresh: Refresh::default(),
            key_queues: KeyQueues::default(),
            startable: VecDeque::new(),
            in_flight: 0,
            waiting: 0,
            awaited: Resources::None,
            presence,
        }
    }

    /// Runs the client's session until it ends. Each iteration reads and routes requests, starts lock commands,
    /// exchanges data with the upstream, writes replies and waits. The `impl` blocks below follow these steps.
    async fn run(mut self: Box<Self>) {
        let mut commands = InFlight::new();
        let mut drain_begun = pin!(self.service.drain.begun());
        let mut draining = false;
        loop {
            // Collect all completed commands first, so that their replies share one write.
            while let Some(completed) = commands.ended() {
                self.finish(completed);
            }
            self.read();
            self.presence.check(|| self.client.socket.has_peer_closed());
            // After the read, so that a request that was sent after a reload is checked against the new users.
            if self.user_updates.is_pending() {
                self.reload_users();
            }
            if !self.is_admitted {
                self.screen();
            }
            self.decide();
            // Start locks: a command sends its requests to the primaries when its future is first polled.
            while let Some(queued) = self.next_startable() {
                let turn = if queued.command.is_intercepted() { self.replies.turn(queued.reply) } else { None };
                let link = self.link_for(&queued.command);
                let Self { service, connection, presence, .. } = &*self;
                let lock_session = self.locks.lock_session();
                if queued.command.waits() {
                    commands.push_waiting(queued.wait_in_queue(service, connection, presence, lock_session, link));
                } else {
                    commands.push(queued.execute(service, connection, presence, lock_session, turn, link));
                }
            }
            self.relay();
            self.push_notices();
            if self.presence.has_left() && !self.client.is_probed() {
                Box::pin(self.probe()).await;
            }
            self.write();
            self.presence.set_backlog(self.in_flight > 0 && self.has_backlog());
            self.maintain_upstream();
            if self.is_over() {
                break;
            }
            self.track_backpressure();
            if self.can_make_progress() {
                // More work is pending, but let other tasks run first.
                tokio::task::yield_now().await;
                continue;
            }
            // Wait.
            self.release_buffers();
            let interest = self.interest();
            tokio::select! {
                biased;
                completed = commands.next() => self.finish(completed),
                () = check_wanted(&self.presence) => {}
                () = ready(&self.client.socket, interest) => self.check_for_loss(interest),
                () = self.locks.lock_lost() => {}
                () = relay::client::ready(self.relay.as_deref_mut(), self.service.limits.buffer_bytes) => {}
                () = &mut drain_begun, if !draining => {
                    draining = true;
                    self.locks.must_announce_shutdown = true;
                    self.idle.start_drain(self.service.drain_idle_timeout, self.service.drain_deadline);
                }
                () = self.timer.elapsed() => self.on_timer(),
                () = self.user_updates.pending() => {}
                (id, reply) = self.refresh.finished() => self.settle(id, Settled::Timed(reply)),
            }
        }
        // Boxed, so that the memory of the closing future is not reserved for the whole life of the connection.
        Box::pin(self.close()).await;
    }
}

/// The reading step of the session's loop: fills the input buffer from the client's socket, subject to backpressure.
impl Session {
    /// Reads from the client's socket if it is readable and backpressure allows more input.
    fn read(&mut self) {
        if !self.client.socket.is_readable() || !self.wants_bytes() {
            return;
        }
        self.client.reserve_buffer(OUTPUT_CHUNK_BYTES.min(self.service.limits.buffer_bytes));
        match self.client.read() {
            Ok(None) => {}
            Ok(Some(0)) => {
                self.presence.leave();
                if self.client.stage == ClientStage::Open {
                    self.locks.stream_ended();
                    self.client.stage = ClientStage::Ended;
                }
            }
            // Discard the input. It is read only to detect EOF, which the session of a waiting client must not miss.
            Ok(Some(_)) if self.client.stage == ClientStage::Stopped => self.client.input.clear(),
            Ok(Some(_)) if self.client.begins_tls() => {
                let reason = "it started a TLS handshake, but this entry of `listen` has no `tls`";
                self.service.report_tls_failure(&self.connection.client().named(), reason);
                self.reply(&Reply::Error("ERR no TLS is spoken here: connect to redis://".into()));
                self.client.stage = ClientStage::Stopped;
            }
            Ok(Some(count)) => {
                let now = self.service.clock.now();
                self.client.note_read(count, now);
                self.idle.touch();
                self.presence.note_input(count, now);
                self.locks.record_activity();
                if self.waiting == 0 {
                    self.awaited = Resources::None;
                }
                if let Some(relay) = &mut self.relay {
                    relay.clear_connect_error();
                }
            }
            Err(error) => self.lose(&error),
        }
    }

    /// Records whether input may be waiting in the socket, so that the time of its read is not that of its arrival.
    fn track_backpressure(&mut self) {
        if !self.service.interception.is_active() {
            return;
        }
        let is_reading = self.wants_bytes();
        let arrivals = self.client.arrivals.get_or_insert_default();

        if !is_reading {
            arrivals.pause(self.service.clock.now());
        } else if arrivals.is_lagging() {
            let now = self.service.clock.now();
            arrivals.note_unread(self.client.socket.unread_bytes(), now);
        }
    }

    fn wants_bytes(&self) -> bool {
        let has_capacity = match &self.relay {
            // While a command waits, keep reading up to the buffer limit: that is the only way to detect EOF.
            None => {
                (self.client.needs_input && self.can_accept_request())
                    || (self.waiting > 0 && self.client.input.len() < self.service.limits.buffer_bytes)
            }
            // With the gate open, input is forwarded, so limit the unsent bytes. With it closed, limit the buffered
            // input.
            Some(relay) if self.client.needs_input => relay.send_len() < self.service.limits.buffer_bytes,
            Some(_) => self.client.input.len() < self.service.limits.buffer_bytes,
        };

        match self.client.stage {
            ClientStage::Open => has_capacity && !self.client.is_closing,
            // Further input is discarded, but EOF still matters to the in-flight commands.
            ClientStage::Stopped => self.in_flight > 0 && !self.presence.has_left(),
            ClientStage::Ended | ClientStage::Broken => false,
        }
    }
}

/// The step of the session's loop that decides whether the client may be served.
impl Session {
    /// Admits or refuses a client that has not been admitted yet, before its input is handled.
    fn screen(&mut self) {
        if self.client.input.is_empty() || !self.client.runs_requests() {
            return;
        }

        match protection::screen(self.origin, &self.connection, &self.service) {
            Ok(()) => self.is_admitted = true,
            Err(error) => {
                if let Some(error) = error {
                    self.reply(&error);
                }
                self.client.stage = ClientStage::Stopped;
            }
        }
    }

    /// Switches the connection to the reloaded users, and closes it if they do not allow it to continue.
    #[cold]
    fn reload_users(&mut self) {
        match self.user_updates.apply(&mut self.connection) {
            Reloaded::Unchanged => {}
            Reloaded::Unauthenticated => self.is_admitted = false,
            Reloaded::NoLongerAnonymous => self.expel(DEFAULT_USER, "auth.allow_anonymous was turned off"),
            Reloaded::Replaced(previous) => match self.connection.user() {
                None => self.expel(&previous.name, "its user was removed, or now needs a password"),
                Some(user) if !self.may_continue(&previous.rights, &user.rights) => {
                    self.expel(&previous.name, "its user may no longer use a lock that it holds or waits for");
                }
                // It may have subscribed to the upstream's data.
                Some(user) if previous.rights.relay && !user.rights.relay && self.relay.is_some() => {
                    self.expel(&previous.name, "its user may no longer relay commands");
                }
                Some(_) => {}
            },
        }
    }

    /// Logs the connection out of `user`, and closes it.
    fn expel(&mut self, user: &str, reason: &str) {
        self.connection.set_user(None);
        if self.client.stage != ClientStage::Broken {
            let client = self.connection.client().named();
            tracing::info!(user, client, "closing a client: {reason}");
            self.abort();
        }
    }

    /// Returns whether `rights`, which replace `previous`, allow everything that the connection still has in progress.
    fn may_continue(&self, previous: &Rights, rights: &Rights) -> bool {
        let may_lock = |name: &[u8]| rights.lock.matches(name);
        // The keys in use include those of RINSPECT and RBREAK, which never needed the right to lock.
        let is_kept = |name: &[u8]| may_lock(name) || !previous.lock.matches(name);
        self.locks.lock_session().is_none_or(|session| session.all_names(may_lock))
            && self.key_queues.keys().all(|key| is_kept(key.as_bytes()))
            && self.key_queues.queued().chain(&self.startable).all(|queued| rights.check(&queued.command).is_ok())
            && self
                .relay
                .as_ref()
                .is_none_or(|relay| relay.queued_locks().iter().all(|name| rights.lock.require("lock", name).is_ok()))
    }
}

/// The routing step of the session's loop. Without an upstream, the session decodes all requests. With one, it decodes
/// only those that the proxy handles itself, and the rest are forwarded.
impl Session {
    /// Routes the client's newly received requests, and retries those that had to wait.
    fn decide(&mut self) {
        match &self.relay {
            None => self.run_requests(),
            Some(relay) if !self.client.needs_input || relay.wants_recheck() => self.forward(),
            Some(_) => {}
        }
    }

    /// Runs the complete requests in the input buffer, at most `REQUESTS_PER_YIELD` of them.
    fn run_requests(&mut self) {
        if let Some(request) = self.postponed.take_if(|_| self.in_flight == 0) {
            self.answer_locally(&request);
        }
        if self.client.needs_input {
            return;
        }

        let now = self.service.clock.now();
        for _ in 0..REQUESTS_PER_YIELD {
            if !self.can_accept_request() {
                return;
            }
            match self.client.next_request(&self.service.limits.for_requests(self.connection.mode())) {
                Ok(Some(request)) => self.take(request, now),
                Ok(None) => {
                    self.client.needs_input = true;
                    return;
                }
                Err(error) => return self.refuse_input(error),
            }
        }
    }

    /// Whether the session can take another request from its client: it is not closing, has postponed no request, and
    /// is within the limits on commands in flight and on unwritten replies.
    fn can_accept_request(&self) -> bool {
        self.client.runs_requests()
            && self.postponed.is_none()
            && self.in_flight < self.service.limits.pipeline_depth
            && self.replies.unwritten_bytes() <= self.service.limits.buffer_bytes
    }

    fn take(&mut self, request: Request, now: Moment) {
        self.connection.client().touch(now);
        let route =
            router::route(request, self.connection.mode(), self.connection.version(), &self.service.command_limits);
        self.is_in_handshake = matches!(&route, Route::Local(request) if is_handshake(request.command));
        self.dispatch(route, now);
    }

    /// Passes the client's buffered requests on towards the upstream, and handles those that the proxy answers itself,
    /// until a request has to wait or more input is needed.
    fn forward(&mut self) {
        while self.client.runs_requests()
            && let Some((relay, client, view)) = self.relay_parts()
        {
            match relay.forward(client, &view) {
                RelayStep::Event(event) => self.perform(event),
                RelayStep::ReadMore => {
                    self.client.needs_input = true;
                    return;
                }
                RelayStep::Wait | RelayStep::Continue => return,
            }
        }
    }

    /// Carries out `route`, the routing decision for one request: queues a lock command, answers locally, replies with
    /// an error, or closes the connection. Used both with and without an upstream.
    #[inline]
    fn dispatch(&mut self, route: Route, now: Moment) {
        // Every lock command passes this check, however it was read.
        if let Route::Lock(command) = &route
            && let Err(error) = self.connection.authorize(|rights| rights.check(command))
        {
            return self.refuse(error);
        }

        match route {
            Route::Lock(command) if command.needs_primaries() && !self.service.coordinator.has_primaries() => {
                self.reply(&CommandError::NoPrimaries.into());
            }
            // A drain still grants intercepted locks, because their libraries do not retry after an error.
            Route::Lock(LockCommand::Rlock(_) | LockCommand::Rmlock(_)) if self.service.drain.has_begun() => {
                self.reply(&shutting_down());
            }
            Route::Lock(LockCommand::Rprimaries) => self.reply(&local::primaries(&self.service.server_view(now))),
            Route::Lock(command) => self.enter(command, now),
            Route::Local(request) if self.in_flight > 0 && self.is_barrier(request.command) => {
                self.postponed = Some(request);
            }
            Route::Local(request) => self.answer_locally(&request),
            Route::Refuse(error) => self.refuse(error),
            Route::Close => {
                tracing::debug!("closing a client that sent an HTTP request");
                self.client.stage = ClientStage::Stopped;
            }
        }
    }

    /// Returns whether `command` must wait until the client's lock commands in flight have completed.
    fn is_barrier(&self, command: LocalCommand) -> bool {
        match command {
            // RESET must also release the session locks that earlier commands are still acquiring.
            LocalCommand::Reset => true,
            // A queued command must start as the user who sent it.
            LocalCommand::Auth | LocalCommand::Hello => self.connection.has_users(),
            _ => false,
        }
    }

    /// Counts `error` and queues it as the reply.
    #[cold]
    fn refuse(&mut self, error: CommandError) {
        self.service.report_error(self.connection.client(), &error);
        self.reply(&error.into());
    }

    /// Handles a command that the proxy answers from its own state.
    fn answer_locally(&mut self, request: &LocalRequest) {
        let now = self.service.clock.now();
        let answer = local::answer(request, &mut self.connection, &self.service.server_view(now));
        if request.command == LocalCommand::Reset {
            self.locks.reset();
        }
        self.send_local_answer(&answer);
    }

    /// Queues a reply that the proxy has generated itself. If the command ends the connection, as `QUIT` does, closes
    /// it after that reply.
    fn send_local_answer(&mut self, answer: &LocalAnswer) {
        self.reply(&answer.reply);
        if answer.close {
            self.locks.close();
            self.client.stage = ClientStage::Stopped;
        }
    }

    /// Queues a reply, encoded in the protocol version that applies at this point of the request stream.
    fn reply(&mut self, reply: &Reply) {
        self.replies.push(self.connection.version(), reply);
    }

    /// Handles a protocol error, after which no input can be parsed: sends the error after all pending replies, then
    /// closes.
    fn refuse_input(&mut self, error: ProtocolError) {
        tracing::debug!(%error, "closing a client that does not speak the protocol");
        self.service.counters.count_error(ErrorCounter::Protocol);
        self.reply(&Reply::Error(format!("ERR {error}").into()));
        self.client.stage = ClientStage::Stopped;
    }
}

/// The step of the session's loop that starts lock commands. Each command reserves its position in the order of
/// replies, and runs concurrently with commands on other keys.
impl Session {
    /// Accepts a lock command and reserves its slot in the reply queue. The command may start immediately, unless an
    /// earlier command of this client on the same key, or one with `WAIT`, has not completed.
    fn enter(&mut self, mut command: LockCommand, now: Moment) {
        match &mut command {
            LockCommand::Rbreak(command) => command.client = self.connection.client().named(),
            LockCommand::ApplyPrimaries(command) => command.client = self.connection.client().named(),
            _ => {}
        }
        self.service.log_once.note(&command, self.connection.client());
        self.in_flight += 1;
        if command.binding().is_some() {
            self.begin_lock_session(now);
        }
        let reply = self.replies.reserve(self.connection.version());
        let blocking = Blocking::of(&command);
        self.waiting += usize::from(blocking == Blocking::All);
        let resources = command.resources();
        if matches!(command, LockCommand::Runlock(_) | LockCommand::Rmunlock(_)) {
            self.check_release(&resources);
        } else if blocking == Blocking::All {
            self.awaited = resources.clone();
        }
        let queued = QueuedCommand { reply, command, read_at: Some(now) };
        self.startable.extend(self.key_queues.enter(resources, blocking, queued));
    }

    /// Warns of a release that was sent while this connection waited for the same lock. Two tasks then share the connection.
    fn check_release(&self, released: &Resources) {
        if let Some(resource) = self.awaited.iter().find(|awaited| released.contains(awaited)) {
            self.service.log_once.blocked_release(resource, self.connection.client());
        }
    }

    /// Whether anything waits for the first lock command in flight.
    fn has_backlog(&self) -> bool {
        let is_request_held = self.relay.as_ref().is_some_and(|relay| relay.is_gate_closed());
        is_request_held || !self.client.input.is_empty() || self.replies.has_backlog()
    }

    /// Prepares the connection for session locks. Limits how long sent data may stay unacknowledged, so that a client
    /// that has vanished does not keep its locks.
    fn begin_lock_session(&mut self, now: Moment) {
        if self.locks.lock_session().is_some() {
            return;
        }
        self.locks.begin(self.connection.client().id(), now);
        if let Err(error) = self.client.socket.limit_unacknowledged(&self.service.tcp) {
            tracing::debug!(%error, "cannot set a socket option");
        }
    }

    /// Returns the link to the upstream for a command that the interception handles.
    fn link_for(&mut self, command: &LockCommand) -> Option<UpstreamLink> {
        let needs_link = self.service.interception.handles(command);
        let relay = self.relay.as_mut();
        needs_link.then(|| relay.map_or_else(UpstreamLink::unconnected, |relay| relay.link(&self.connection)))
    }

    /// Returns the next lock command that may start.
    fn next_startable(&mut self) -> Option<QueuedCommand> {
        while let Some(queued) = self.startable.pop_front() {
            // Do not acquire a lock whose grant cannot be delivered. Releases are still sent, unless a reload has
            // closed the connection and taken its user away.
            if self.client.stage != ClientStage::Broken || (!queued.command.takes() && self.connection.user().is_some())
            {
                return Some(queued);
            }
            self.in_flight -= 1;
            self.waiting -= usize::from(queued.command.waits());
            self.leave_key_queues(&queued.command.resources(), Blocking::of(&queued.command));
        }
        // Rewind the empty ring buffer, so that it reuses memory that is still in the CPU cache.
        self.startable.clear();
        None
    }

    fn finish(&mut self, mut completed: CompletedCommand) {
        if let Some(relay) = &mut self.relay {
            // A command's last requests must precede those that wake its lock's waiters.
            relay.send_linked(&self.connection);
            if let Settled::Timed(LockReply::Intercepted(changed)) = &mut completed.settled {
                relay.defer(changed.take_deferred(), &(Arc::clone(&self.service.interception) as _), &self.connection);
            }
        }

        self.in_flight -= 1;
        self.waiting -= usize::from(completed.blocking == Blocking::All);
        let now = self.service.clock.now();
        if let Some((histogram, read_at)) = completed.timer {
            histogram(&self.service.counters.durations).record(now.since(read_at));
        }

        self.idle.touch();
        self.held.note(completed.op, &completed.settled, now);
        if let Some(relay) = &mut self.relay {
            relay.recheck_gate();
        }
        self.leave_key_queues(&completed.resources, completed.blocking);
        self.settle(completed.reply, completed.settled);
    }

    fn settle(&mut self, id: ReplyId, settled: Settled<LockReply>) {
        if self.client.stage == ClientStage::Broken {
            self.service.withdraw_undelivered(settled.into_timed().into_iter().flat_map(LockReply::into_grants));
        } else {
            self.replies.settle(id, settled);
        }
    }

    fn leave_key_queues(&mut self, resources: &Resources, blocking: Blocking) {
        let startable = &mut self.startable;
        self.key_queues.leave(resources, blocking, |next| startable.push_back(QueuedCommand { read_at: None, ..next }));
    }
}

/// The step of the session's loop that exchanges data with the upstream, and performs the actions that result, such as
/// replying or closing.
impl Session {
    /// Sends pending requests to the upstream and receives its replies.
    fn relay(&mut self) {
        let Some((relay, client, view)) = self.relay_parts() else { return };
        relay.send_linked(view.connection);
        relay.send(client, &view);
        let received = relay.receive(client, &view);
        if received == Received::Bytes {
            self.idle.touch();
        }

        if received != Received::Nothing {
            self.take_upstream_replies();
        }
        if received == Received::End {
            let has_or_awaits_locks = self.in_flight > 0 || self.locks.has_locks() || self.held.any();
            let event = self.relay.as_mut().and_then(|relay| relay.upstream_ended(&self.client, has_or_awaits_locks));
            if let Some(event) = event {
                self.perform(event);
            }
            self.relay.iter_mut().for_each(|relay| relay.send_linked(&self.connection));
        }

        if let Some(relay) = &mut self.relay {
            relay.propagate_eof(&mut self.client, self.in_flight);
        }
    }

    /// Borrows three parts of the client's session separately: its relay, its client stream, and read-only references
    /// to its other state. Returns `None` if no upstream is configured.
    fn relay_parts(&mut self) -> Option<(&mut UpstreamRelay, &mut ClientStream, SessionView<'_>)> {
        let Self { relay, client, service, connection, replies, in_flight, .. } = self;
        let relay = relay.as_deref_mut()?;
        let view = SessionView {
            limits: &service.limits,
            command_limits: &service.command_limits,
            counters: &service.counters,
            observer: &*service.interception,
            connection,
            has_replies: !replies.is_empty(),
            unwritten_bytes: replies.unwritten_bytes(),
            in_flight: *in_flight,
        };
        Some((relay, client, view))
    }

    /// Processes the replies received from the upstream, and performs the actions that they trigger, such as starting a
    /// lock command that was waiting for them.
    fn take_upstream_replies(&mut self) {
        while let Some((relay, _, view)) = self.relay_parts() {
            let event = relay.next_event(&view);
            let was_reset = relay.take_reset();
            let version = relay.version();
            if was_reset {
                self.reset_connection();
            }
            if version != self.connection.version() {
                self.connection.set_version(version);
            }
            let Some(event) = event else { return };
            self.perform(event);
        }
    }

    /// Performs an action that the upstream relay cannot perform itself, such as running a lock command, replying to
    /// the client or closing its connection.
    fn perform(&mut self, event: RelayEvent) {
        if !matches!(event, RelayEvent::Note(_)) {
            self.queue_upstream_replies();
        }
        match event {
            RelayEvent::Note(request) => {
                local::answer(&request, &mut self.connection, &self.service.server_view(self.service.clock.now()));
            }
            RelayEvent::Routed(route) => self.dispatch(route, self.service.clock.now()),
            RelayEvent::Authenticate { request, hello } => {
                let answer =
                    local::answer(&request, &mut self.connection, &self.service.server_view(self.service.clock.now()));
                match (hello, &mut self.relay) {
                    (Some(words), Some(relay)) if !matches!(answer.reply, Reply::Error(_)) => {
                        relay.pass_hello(&words, self.connection.version());
                    }
                    _ => self.send_local_answer(&answer),
                }
            }
            RelayEvent::Reply(reply) => self.reply(&reply),
            RelayEvent::ReplyEncoded(bytes) => self.replies.push_bytes(&bytes),
            RelayEvent::ReplyAndClose(reply) => {
                self.reply(&reply);
                self.client.stage = ClientStage::Stopped;
            }
            RelayEvent::RefuseInput(error) => self.refuse_input(error),
            RelayEvent::Reset => self.reset_connection(),
            RelayEvent::Close => self.client.stage = ClientStage::Stopped,
            RelayEvent::Lost { after_quit } => self.end_with_upstream(after_quit),
        }
    }

    fn reset_connection(&mut self) {
        self.connection.reset();
        self.locks.reset();
    }

    fn end_with_upstream(&mut self, after_quit: bool) {
        if after_quit {
            self.locks.close();
        }
        if self.client.runs_requests() {
            self.client.stage = ClientStage::Stopped;
            // Stop waiting for locks on a connection that is about to be closed.
            self.presence.cancel_wait();
        }
    }

    /// Keeps the client's upstream connection from timing out as idle while the client holds or waits for locks. During
    /// shutdown, also closes a client whose deadline has passed, once the upstream has answered its requests.
    fn maintain_upstream(&mut self) {
        let Some(relay) = &mut self.relay else { return };
        relay.release_draining_line();
        let has_or_awaits_locks = self.waiting > 0 || self.locks.has_locks() || self.held.any();
        relay.keep_alive(has_or_awaits_locks);
        if self.client.is_closing && self.client.runs_requests() {
            if relay.may_close() {
                self.client.stage = ClientStage::Stopped;
            } else {
                relay.unblock(&self.service.unblocker, self.idle.drain_deadline());
            }
        }
    }
}

/// The writing step of the session's loop: sends the proxy's and the upstream's replies to the client, in request
/// order.
impl Session {
    /// Tells a NOTIFY client of its lost locks and of a shutdown, between two complete replies.
    fn push_notices(&mut self) {
        let is_inside = || self.relay.as_ref().is_some_and(|relay| relay.is_inside_reply());
        if !self.locks.has_begun() || is_inside() || !self.client.runs_requests() {
            return;
        }

        // Only RESP3 has pushes, and the client may have switched protocols since it took the lock.
        let pushes = self.locks.take_notices();
        let version = self.replies.front_version().unwrap_or(self.connection.version());
        if pushes.is_empty() || version != Version::Resp3 {
            return;
        }

        if self.replies.front_version().is_none() {
            self.queue_upstream_replies();
        }
        self.replies.interject(&pushes);
    }

    /// Tests whether a client that has sent EOF is still there, before it is first granted a lock.
    async fn probe(&mut self) {
        let now = self.service.clock.now();
        let Some(time) = closing::probe_time(&self.replies, now) else { return };

        if let Some(stale) = self.replies.take_stale(now) {
            self.refresh.start(stale);
        } else if let Err(error) = closing::probe(&mut self.client, &mut self.replies, now, time).await {
            self.lose(&error);
        }
    }

    /// Releases the session locks once all commands before a QUIT have run. This precedes the reply, after which another
    /// worker thread may serve a request for the same lock.
    fn release_after_quit(&self) {
        let has_run_all = || self.in_flight == 0 && self.relay.as_ref().is_none_or(|relay| relay.has_run_all());
        if self.locks.has_quit() && has_run_all() {
            self.locks.finish();
        }
    }

    /// Writes the replies that are ready, until none is left or the socket would block.
    fn write(&mut self) {
        self.release_after_quit();
        while self.client.stage != ClientStage::Broken && self.replies.is_ready() {
            let now = self.service.clock.now();
            if let Some(stale) = self.replies.take_stale(now) {
                self.refresh.start(stale);
                break;
            }
            let length = self.replies.fill(now).len();
            let is_last = self.replies.has_filled_all(length)
                && !self.relay.as_ref().is_some_and(|relay| relay.has_deliverable())
                && (self.ends_with_reply() || self.is_last_reply());
            let bytes = self.replies.filled(length);
            let written = if is_last { self.client.write_and_end(bytes) } else { self.client.write(bytes) };
            let count = match written {
                Ok(count) => count,
                Err(error) => return self.lose(&error),
            };
            let Self { replies, service, locks, .. } = self;
            replies.wrote(count, |delivered| {
                if let LockReply::Granted { grant, read_at } = delivered {
                    service.record_latency(&grant, read_at, now);
                    locks.hand_over(grant);
                } else {
                    delivered.into_grants().for_each(|grant| locks.hand_over(grant));
                }
            });
            if count < length {
                break;
            }
            if is_last {
                self.stop_after_reply();
            }
        }

        self.write_relayed();
        let unread = self.replies.unwritten_bytes();
        if unread > self.service.limits.output_buffer_bytes {
            self.service.counters.clients_closed_output_limit.increment();
            let client = self.connection.client().named();
            tracing::warn!(
                client,
                unread,
                "closing a client that does not read its replies: limits.output_buffer_bytes"
            );
            self.abort();
        }
    }

    /// Writes the upstream's replies to the client, once all earlier replies from the proxy itself have been written.
    fn write_relayed(&mut self) {
        let Some((relay, _, view)) = self.relay_parts() else { return };
        if view.in_flight > 0 && relay.has_deliverable() && !relay.is_streaming() && view.has_replies {
            // A lock command is in flight, so no upstream reply is expected: these are pushes, which need not wait.
            return self.interject();
        }

        if !view.has_replies
            // The replies ahead of an oversized one may just have been written, so it can start streaming.
            && let Some(event) = relay.flush_partial_reply(&view)
        {
            self.perform(event);
        }

        let is_last = self.ends_with_reply();
        while self.client.stage != ClientStage::Broken
            && self.replies.is_empty()
            && let Some(relay) = self.relay.as_mut().filter(|relay| relay.has_deliverable())
        {
            let replies = relay.deliverable();
            match if is_last { self.client.write_and_end(replies) } else { self.client.write(replies) } {
                Ok(0) => return,
                Ok(count) => relay.delivered(count),
                Err(error) => return self.lose(&error),
            }
            if is_last && !relay.has_deliverable() {
                self.stop_after_reply();
            }
        }
    }

    /// Moves the upstream's replies that have not been written to the client yet into the session's reply queue, so
    /// that they precede any reply that the proxy queues next.
    fn queue_upstream_replies(&mut self) {
        if let Some(relay) = self.relay.as_mut().filter(|relay| relay.has_deliverable())
            && self.client.stage != ClientStage::Broken
        {
            let replies = relay.deliverable();
            self.replies.push_bytes(replies);
            relay.delivered(replies.len());
        }
    }

    fn interject(&mut self) {
        if let Some(relay) = &mut self.relay {
            let pushes = relay.deliverable();
            self.replies.interject(pushes);
            relay.delivered(pushes.len());
        }
    }

    /// Whether to close the connection together with the reply that is about to be written, because the proxy is
    /// draining.
    ///
    /// The client then sees EOF before it sends its next request, and connects to another proxy. A close between two
    /// requests would race with the next request, which would be lost.
    fn ends_with_reply(&self) -> bool {
        self.service.drain.has_begun()
            && self.in_flight == 0
            && !self.is_in_handshake
            && self.client.is_between_requests()
            && !self.locks.has_locks()
            && !self.may_release()
            && self.relay.as_ref().is_none_or(|relay| relay.is_between_commands())
    }

    /// Whether the client is being closed (after QUIT, for example) and will receive only the replies already queued.
    fn is_last_reply(&self) -> bool {
        self.client.stage == ClientStage::Stopped
            && self.in_flight == 0
            && !self.presence.has_left()
            && self.relay.as_ref().is_none_or(|relay| !relay.may_wait_indefinitely())
    }

    /// Stops the session after the last reply has been written together with EOF.
    fn stop_after_reply(&mut self) {
        tracing::debug!("closed a client with its last reply");
        self.client.stage = ClientStage::Stopped;
    }

    /// Handles an I/O error on the client's connection.
    fn lose(&mut self, error: &io::Error) {
        tracing::debug!(%error, "the connection is lost");
        // Linux reports `EPIPE` if the peer had closed its side first, and `ECONNRESET` if the stream was cut off.
        let had_ended = cfg!(target_os = "linux") && error.kind() == ErrorKind::BrokenPipe;
        if had_ended && self.client.stage == ClientStage::Open {
            self.locks.stream_ended();
        }
        self.abort();
    }

    /// Aborts the client's connection: nothing more is written, and locks whose grant is not completely written are
    /// released again.
    fn abort(&mut self) {
        self.client.stage = ClientStage::Broken;
        if self.relay.as_ref().is_some_and(|relay| relay.has_sent_quit()) {
            // The QUIT counts even if its reply was not delivered.
            self.locks.close();
        }
        self.locks.lose();
        self.presence.leave();
        self.service.withdraw_undelivered(self.replies.abandon().flat_map(LockReply::into_grants));
        // Notify the peer now rather than after the last lock command has completed. Fails if the peer is already gone.
        let _ = self.client.socket.shutdown();
    }
}

/// The last step of the session's loop: sleeps until input arrives, a socket becomes writable, a command completes or a
/// timer expires.
impl Session {
    /// Whether the session's loop can end: no command is in flight and no more requests will be run. Remaining replies
    /// are written by `close`.
    fn is_over(&self) -> bool {
        self.in_flight == 0
            && !self.refresh.is_running()
            && match self.client.stage {
                ClientStage::Open => false,
                ClientStage::Ended => {
                    let is_finished = self.relay.as_ref().is_none_or(|relay| relay.is_finished());
                    self.client.needs_input && self.postponed.is_none() && self.replies.is_empty() && is_finished
                }
                ClientStage::Stopped => true,
                ClientStage::Broken => !self.relay.as_ref().is_some_and(|relay| relay.holds_release()),
            }
    }

    /// Whether the session has work that needs no I/O first, such as a buffered request or a lock command that is ready
    /// to start.
    fn can_make_progress(&self) -> bool {
        if !self.startable.is_empty() {
            // Nothing else would wake a session whose client is gone.
            return true;
        }
        match &self.relay {
            None => {
                (!self.client.needs_input && self.can_accept_request())
                    || (self.postponed.is_some() && self.in_flight == 0)
            }
            Some(relay) => {
                relay.wants_recheck()
                    && (!self.client.needs_input || relay.is_gate_closed())
                    && self.client.runs_requests()
            }
        }
    }

    /// Frees the buffers that are not needed while the session waits, and schedules its next wake-up: at the next check
    /// of the client's idle timeout or the next deadline of its upstream connection, whichever is earlier.
    fn release_buffers(&mut self) {
        let mut due = self.idle.due;
        self.client.release_buffers();
        if self.replies.capacity() > RETAINED_COMMANDS && self.in_flight == 0 && self.replies.is_empty() {
            self.replies.shrink_to_fit();
            self.key_queues.shrink_to_fit();
            self.startable.shrink_to_fit();
        }
        if let Some(relay) = &mut self.relay {
            relay.release_buffers();
            due = earlier(due, relay.due());
        }
        self.timer.set(due);
    }

    /// Returns the events to wait for on the client's socket. If there is nothing to read or write, that is only
    /// errors. Returns `None` if the connection has already failed.
    fn interest(&self) -> Option<Interest> {
        let has_replies = self.relay.as_ref().is_some_and(|relay| self.replies.is_empty() && relay.has_deliverable());
        let wants_write = self.client.stage != ClientStage::Broken && (self.replies.is_ready() || has_replies);
        match (self.wants_bytes(), wants_write) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            // The connection can still fail.
            (false, false) => (self.client.stage != ClientStage::Broken).then_some(Interest::ERROR),
        }
    }

    /// Called when the session's single timer fires. Processes a deadline of the upstream connection if one has passed,
    /// and otherwise checks whether the client has been idle for too long.
    fn on_timer(&mut self) {
        if !self.relay.as_mut().is_some_and(|relay| relay.expire(Instant::now(), self.service.limits.buffer_bytes)) {
            self.check_idle();
        }
    }
}

/// The end of the session: by a failure, by a timeout or a drain, or after its loop.
impl Session {
    /// Called when the client's socket has become ready for `interest`. If that was only errors, handles the
    /// connection's failure here, because no read or write will follow to report it.
    fn check_for_loss(&mut self, interest: Option<Interest>) {
        if interest == Some(Interest::ERROR) {
            let error = self.client.socket.take_error().unwrap_or_else(Some);
            self.lose(&error.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into()));
        }
    }

    /// Closes the connection if it has been idle for too long, or has reached its drain deadline.
    fn check_idle(&mut self) {
        match self.idle.check(self.activity()) {
            None => {}
            Some(Expiry::Drain) => {
                tracing::debug!("closing a client for the shutdown");
                if self.client.runs_requests() && self.relay.is_some() {
                    // Requests already sent to the upstream are answered first.
                    self.client.is_closing = true;
                    self.service.unanswered.fetch_add(1, Ordering::Relaxed);
                } else if self.client.stage != ClientStage::Broken {
                    self.client.stage = ClientStage::Stopped;
                }
            }
            Some(Expiry::Idle) => {
                tracing::debug!("closing an idle client");
                if self.replies.is_empty() {
                    self.client.stage = ClientStage::Stopped;
                } else {
                    // The client is not reading its replies either.
                    self.abort();
                }
            }
        }
    }

    fn activity(&self) -> Activity {
        // A drain waits for replies, but not for unsolicited messages, which could just as well arrive after the close.
        let is_draining = self.idle.is_draining();
        let waits = |relay: &UpstreamRelay| relay.expects_replies() || (!is_draining && relay.may_wait_indefinitely());
        let holds = self.locks.has_locks() && !is_draining;

        if is_draining && self.is_drained() {
            Activity::Drained
        } else if is_draining && self.is_only_blocked() {
            Activity::Blocked
        } else if self.in_flight > 0 || holds || self.relay.as_deref().is_some_and(waits) {
            Activity::Busy
        } else {
            Activity::Quiet
        }
    }

    /// Whether nothing but a blocking command keeps the client connected.
    fn is_only_blocked(&self) -> bool {
        !self.locks.has_locks() && !self.may_release() && self.relay.as_ref().is_some_and(|relay| relay.is_blocked())
    }

    /// Whether a drain still waits for the client to release a plain lock.
    fn may_release(&self) -> bool {
        self.held.any() && self.idle.allows_holding()
    }

    /// Whether the client has nothing to finish.
    fn is_drained(&self) -> bool {
        let relay = self.relay.as_deref();
        let is_in_handshake = relay.map_or(self.is_in_handshake, UpstreamRelay::is_in_handshake);
        let is_opening = is_in_handshake && self.idle.allows_handshake();
        !is_opening
            && self.in_flight == 0
            && self.replies.is_empty()
            && self.client.is_between_requests()
            && !self.locks.has_locks()
            && !self.may_release()
            && relay.is_none_or(|relay| relay.has_nothing_to_finish() && !relay.has_deliverable())
    }

    /// Writes the pending replies, shuts down the write half, and waits a while for the client to close its side.
    async fn close(mut self: Box<Self>) {
        if self.client.is_closing {
            self.service.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        self.queue_upstream_replies();
        // The client may linger for seconds.
        self.client.release_buffers();
        let mut relay = self.relay.take();
        if let Some(relay) = &mut relay {
            relay.release_buffers();
        }

        let mut has_run = relay.as_ref().is_none_or(|relay| relay.has_run_all());
        let unsent = std::mem::take(&mut self.client.input);
        let mut locks = self.locks.take();
        locks.lose();
        if has_run {
            locks.finish();
        }

        self.write_last_replies().await;
        if let Some(mut relay) = relay {
            has_run |= relay.finish(unsent).await;
            // A QUIT counts once the upstream has answered it, which may be after the client's connection was reset.
            if relay.has_sent_quit() {
                locks.close();
            }
        }

        if has_run {
            locks.finish();
        }
    }

    async fn write_last_replies(mut self: Box<Self>) {
        while self.client.stage != ClientStage::Broken && !self.replies.is_empty() {
            let before = self.replies.unwritten_bytes();
            self.write();
            if self.refresh.is_running() {
                let (id, reply) = self.refresh.finished().await;
                self.settle(id, Settled::Timed(reply));
            } else if self.replies.unwritten_bytes() >= before {
                // The timeout applies per write, so a slow client gets all its replies as long as it makes progress.
                let writable = timeout(LINGERING_CLOSE, self.client.socket.ready(Interest::WRITABLE)).await;
                if !matches!(writable, Ok(Ok(()))) {
                    tracing::debug!("closing a client that does not read its last replies");
                    self.abort();
                }
            }
        }

        if self.client.stage == ClientStage::Broken {
            return;
        }
        let result = match self.client.socket.shutdown_write() {
            Ok(()) if self.presence.has_left() => Ok(()),
            Ok(()) => closing::linger(&mut self.client.socket, self.service.drain.has_begun()).await,
            Err(error) => Err(error),
        };

        if let Err(error) = &result {
            tracing::debug!(%error, "the client disconnected before its last replies were delivered");
        }
    }
}

/// Whether clients send this command as part of their connection handshake.
fn is_handshake(command: LocalCommand) -> bool {
    use LocalCommand::{
        Auth, ClientGetName, ClientId, ClientInfo, ClientNoEvict, ClientNoTouch, ClientSetInfo, ClientSetName, Hello,
        Select,
    };
    matches!(
        command,
        Auth | ClientGetName
            | ClientId
            | ClientInfo
            | ClientNoEvict
            | ClientNoTouch
            | ClientSetInfo
            | ClientSetName
            | Hello
            | Select
    )
}

/// Completes if a command that has just been polled needs to know whether its client is still connected.
fn check_wanted(presence: &ClientPresence) -> impl Future<Output = ()> {
    poll_fn(|_| if presence.wants_check() { Poll::Ready(()) } else { Poll::Pending })
}

/// Waits until the socket is ready for `interest`, or forever if that is `None`. Errors are ignored here: they surface
/// when the socket is used.
async fn ready(socket: &Socket, interest: Option<Interest>) {
    match interest {
        Some(interest) => drop(socket.ready(interest).await),
        None => pending().await,
    }
}

#[cfg(test)]
mod tests_support;

#[cfg(test)]
mod tests;
