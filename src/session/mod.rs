//! One client's connection, from its first byte to the end of the last thing it began.
//!
//! A session is one task. Each turn of its loop, `Session::run`, has six steps, and this file a section for each: read,
//! decide, start locks, relay, write, wait. What it decides, it decides in pure pieces: the decoder says where a request ends,
//! the router who answers it, `KeyQueues` what may start, `ReplyQueue` what leaves and when. The lock commands of a
//! pipeline are futures of this one task, side by side.
//!
//! Two promises shape the rest. A lock command that has begun is never dropped half-way: the task stays until it has
//! ended, with or without a client. And a lock that was granted is somebody's or nobody's: its [`Grant`] is handed over
//! when the bytes of its reply have left, and withdraws itself on every other way out.
//!
//! Memory is bounded by not reading: a client that has too much in flight, or that does not read its replies, is not
//! read from until that has changed.

mod adopted;
mod client;
mod closing;
mod accept;
mod lock_commands;
mod mode;
mod reply_queue;
mod in_order;
mod operators;
mod service;
mod session_locks;
mod upstream;

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::io;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;

use tokio::io::Interest;
use tokio::time::Instant;
use tracing::level_filters::LevelFilter;

pub(crate) use self::accept::accept_loop;
use self::client::{ClientStage, ClientStream, ClientTimer, earlier};
use self::closing::{Idle, Unconfirmed};
use self::lock_commands::{CompletedCommand, InFlight, KeyQueues, LockReply, QueuedCommand, refuse_while_draining};
use self::reply_queue::{ReplyQueue, Settled};
pub use self::service::{ServerInfo, Service};
use self::session_locks::{HeldLocks, SessionLocks};
use self::upstream::{Received, RelayEvent, RelayStep, SessionView, UpstreamRelay};
use crate::command::table::LocalCommand;
use crate::command::{CommandError, LockCommand, Resources};
use crate::coordinator::ClientPresence;
use crate::counters::ErrorKind as ErrorCounter;
use crate::limits::{OUTPUT_CHUNK_BYTES, REQUESTS_PER_TURN};
use crate::local::{Connection, LocalAnswer};
use crate::lock::Moment;
use crate::net::{Peer, Socket};
use crate::protocol::{ProtocolError, Reply, Request};
use crate::router::{LocalRequest, Route};
use crate::{local, router};

#[cfg(doc)]
use crate::coordinator::Grant;

/// What the fuzz target `mode` runs.
#[cfg(fuzzing)]
pub fn follow_mode(script: &[u8]) {
    mode::model::follow(script);
}

/// Serves a client that has just connected, until its connection and everything it began have ended.
async fn serve(service: Arc<Service>, socket: Socket, peer: Peer) {
    // Moved as a pointer: a future keeps a place for each of the hands that a value goes through.
    let session = Box::new(Session::new(service, socket, &peer));
    let span = tracing::info_span!("client", id = session.connection.client().id(), %peer);
    span.in_scope(|| tracing::debug!("connected"));
    let mut run = pin!(session.run());
    poll_fn(|context| {
        // Entering it takes two locks at every turn. Lines above `debug` name the client themselves.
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
    replies: ReplyQueue<LockReply>,
    key_queues: KeyQueues<QueuedCommand>,
    /// Lock commands that may begin.
    startable: VecDeque<QueuedCommand>,
    /// Lock commands that were read and have not ended.
    in_flight: usize,
    /// Those of them that may wait in a queue.
    waiting: usize,
    presence: Arc<ClientPresence>,
    /// Grants whose replies were written to a client whose stream had ended.
    unconfirmed: Unconfirmed,
    idle: Idle,
    timer: ClientTimer,
    /// The locks that are bound to the connection.
    locks: SessionLocks,
    /// The others that it took over it.
    held: HeldLocks,
    /// The last request was one with which clients open a connection: the command for which they open it is to come.
    is_introducing: bool,
    /// A RESET that waits for what is under way.
    reset: Option<LocalRequest>,
    /// The client's connection to the upstream, where there is one.
    relay: Option<Box<UpstreamRelay>>,
}

impl Session {
    fn new(service: Arc<Service>, socket: Socket, peer: &Peer) -> Self {
        // Both fail only on a connection that is gone already, which its first read shows as well.
        if let Err(error) = socket.configure(&service.tcp) {
            tracing::debug!(%peer, %error, "cannot set the options of the connection");
        }
        let local_address = socket.local_address().map(|address| address.to_string()).unwrap_or_default();
        let registration = service.clients.register(peer.to_string(), local_address, service.clock.now());
        Self {
            connection: Connection::new(registration, service.asks_for_password()),
            idle: Idle::new(service.limits.idle_timeout),
            relay: service.upstreams.clone().map(|upstreams| UpstreamRelay::new(upstreams, &service.limits)),
            locks: SessionLocks::new(Arc::clone(&service.coordinator)),
            held: HeldLocks::default(),
            is_introducing: false,
            reset: None,
            timer: ClientTimer::default(),
            service,
            replies: if socket.is_encrypted() { ReplyQueue::one_by_one() } else { ReplyQueue::default() },
            client: ClientStream::new(socket),
            key_queues: KeyQueues::default(),
            startable: VecDeque::new(),
            in_flight: 0,
            waiting: 0,
            presence: Arc::default(),
            unconfirmed: Unconfirmed::default(),
        }
    }

    /// The whole exchange with a client. The sections below follow its steps.
    async fn run(mut self: Box<Self>) {
        let mut commands = InFlight::new();
        let mut drain_begun = pin!(self.service.drain.begun());
        let mut draining = false;
        loop {
            // All that have ended are answered with one write.
            while let Some(completed) = commands.ended() {
                self.finish(completed);
            }
            self.read();
            self.decide();
            // Start locks: they ask the primaries when they are first waited for.
            while let Some(queued) = self.next_startable() {
                let lock_session = self.locks.lock_session();
                if queued.command.waits() {
                    commands.push_waiting(queued.wait_in_queue(&self.service, &self.presence, lock_session));
                } else {
                    commands.push(queued.execute(&self.service, &self.presence, lock_session));
                }
            }
            self.relay();
            self.report_losses();
            self.write();
            self.tend_upstream();
            if self.is_over() {
                break;
            }
            if self.may_go_on() {
                // Its turn is over, but not its requests.
                tokio::task::yield_now().await;
                continue;
            }
            // Wait.
            self.rest();
            let interest = self.interest();
            tokio::select! {
                biased;
                completed = commands.next() => self.finish(completed),
                () = ready(&self.client.socket, interest) => self.check_for_loss(interest),
                () = self.locks.lock_lost() => {}
                () = upstream::ready(self.relay.as_deref_mut(), self.service.limits.buffer_bytes) => {}
                () = &mut drain_begun, if !draining => {
                    draining = true;
                    self.begin_to_drain();
                }
                () = self.timer.elapsed() => self.time_has_come(),
            }
        }
        // Boxed, so that its memory is not reserved from the connection's first byte on.
        Box::pin(self.close()).await;
    }
}

/// Read: what the client has sent, as far as there is room for it.
impl Session {
    /// Takes what has come from the socket, if there is use for it.
    fn read(&mut self) {
        if !self.client.socket.is_readable() || !self.wants_bytes() {
            return;
        }
        self.client.make_room(OUTPUT_CHUNK_BYTES.min(self.service.limits.buffer_bytes));
        match self.client.read() {
            Ok(None) => {}
            Ok(Some(0)) => {
                self.presence.leave();
                if self.client.stage == ClientStage::Open {
                    self.locks.stream_ended();
                    self.client.stage = ClientStage::Ended;
                }
            }
            // Read for the end of the stream, which a waiting client's session must not miss.
            Ok(Some(_)) if self.client.stage == ClientStage::Stopped => self.client.input.clear(),
            Ok(Some(_)) if self.client.begins_tls() => {
                let reason = "it begins TLS, and this entry of `listen` has no `tls`";
                self.service.note_tls_failure(&self.connection.client().named(), reason);
                self.reply(&Reply::Error("ERR no TLS is spoken here: connect to redis://".into()));
                self.client.stage = ClientStage::Stopped;
            }
            Ok(Some(_)) => {
                self.client.needs_input = false;
                self.touch();
                self.locks.hear();
                if let Some(relay) = &mut self.relay {
                    relay.try_again();
                }
            }
            Err(error) => self.lose(&error),
        }
    }

    fn wants_bytes(&self) -> bool {
        let has_room = match &self.relay {
            // A waiting client is read from up to the buffer's limit: only so its end is noticed.
            None => {
                (self.client.needs_input && self.may_take())
                    || (self.waiting > 0 && self.client.input.len() < self.service.limits.buffer_bytes)
            }
            // What is behind a closed gate is read as far as the buffer goes; what is open is passed on.
            Some(relay) if self.client.needs_input => relay.send_len() < self.service.limits.buffer_bytes,
            Some(_) => self.client.input.len() < self.service.limits.buffer_bytes,
        };
        match self.client.stage {
            ClientStage::Open => has_room && !self.client.is_closing,
            // What comes is of no use any more, but that nothing more comes is.
            ClientStage::Stopped => self.in_flight > 0 && !self.presence.has_left(),
            ClientStage::Ended | ClientStage::Broken => false,
        }
    }
}

/// Decide: who answers each request. Without an upstream all are read here; with one, its relay hands over those that are ours.
impl Session {
    /// Looks at what has come, and at what it waits for.
    fn decide(&mut self) {
        match &self.relay {
            None => self.run_requests(),
            Some(relay) if !self.client.needs_input || relay.wants_recheck() => self.forward(),
            Some(_) => {}
        }
    }

    /// Runs the requests that have come whole, up to one turn's share.
    fn run_requests(&mut self) {
        if let Some(reset) = self.reset.take_if(|_| self.in_flight == 0) {
            self.answer_locally(&reset);
        }
        if self.client.needs_input {
            return;
        }
        let now = self.service.clock.now();
        for _ in 0..REQUESTS_PER_TURN {
            if !self.may_take() {
                return;
            }
            match self.client.next_request(&self.service.request_limits(self.connection.mode())) {
                Ok(Some(request)) => self.take(request, now),
                Ok(None) => {
                    self.client.needs_input = true;
                    return;
                }
                Err(error) => return self.refuse_input(error),
            }
        }
    }

    /// Whether another request may be taken on: nothing is full.
    fn may_take(&self) -> bool {
        self.client.runs_requests()
            && self.reset.is_none()
            && self.in_flight < self.service.limits.pipeline_depth
            && self.replies.unwritten_bytes() <= self.service.limits.buffer_bytes
    }

    fn take(&mut self, request: Request, now: Moment) {
        self.connection.client().touch(now);
        let route =
            router::route(request, self.connection.mode(), self.connection.version(), &self.service.command_limits());
        self.is_introducing = matches!(&route, Route::Local(request) if introduces(request.command));
        self.follow(route, now);
    }

    /// Brings the client's requests as far as they may go.
    fn forward(&mut self) {
        while self.client.runs_requests()
            && let Some((relay, client, view)) = self.relay_parts()
        {
            match relay.forward(client, &view) {
                RelayStep::Do(event) => self.perform(event),
                RelayStep::ReadMore => {
                    self.client.needs_input = true;
                    return;
                }
                RelayStep::Wait | RelayStep::Onward => return,
            }
        }
    }

    /// Does as the router has said, with or without an upstream.
    #[inline]
    fn follow(&mut self, route: Route, now: Moment) {
        match route {
            Route::Lock(_) if !self.service.coordinator.has_primaries() => {
                self.reply(&CommandError::NoPrimaries.into());
            }
            Route::Lock(command) if command.takes() && self.service.drain.has_begun() => {
                self.reply(&refuse_while_draining(&command));
            }
            Route::Lock(LockCommand::Rprimaries) => self.reply(&local::primaries(&self.service.server_view(now))),
            Route::Lock(command) => self.enter(command, now),
            // It gives up what the commands before it have taken.
            Route::Local(request) if request.command == LocalCommand::Reset && self.in_flight > 0 => {
                self.reset = Some(request);
            }
            Route::Local(request) => self.answer_locally(&request),
            Route::Refuse(error) => {
                self.service.counters.count_error(error.kind());
                self.reply(&error.into());
            }
            Route::Close => {
                tracing::debug!("not a client of ours: this is HTTP");
                self.client.stage = ClientStage::Stopped;
            }
        }
    }

    /// Answers what the proxy knows.
    fn answer_locally(&mut self, request: &LocalRequest) {
        let now = self.service.clock.now();
        let answer = local::answer(request, &mut self.connection, &self.service.server_view(now));
        if request.command == LocalCommand::Reset {
            self.locks.reset();
        }
        self.say(&answer);
    }

    /// Says what the proxy answers, and closes where that belongs to it.
    fn say(&mut self, answer: &LocalAnswer) {
        self.reply(&answer.reply);
        if answer.close {
            self.locks.close();
            self.client.stage = ClientStage::Stopped;
        }
    }

    /// Answers in the protocol that the connection speaks at this point of its requests.
    fn reply(&mut self, reply: &Reply) {
        self.replies.push(self.connection.version(), reply);
    }

    /// The input is no request, and nothing after it is: says so behind all pending replies, then closes.
    fn refuse_input(&mut self, error: ProtocolError) {
        tracing::debug!(%error, "closing a client that does not speak the protocol");
        self.service.counters.count_error(ErrorCounter::Protocol);
        self.reply(&Reply::Error(format!("ERR {error}").into()));
        self.client.stage = ClientStage::Stopped;
    }
}

/// Start locks: each lock command has its place among the replies, and runs beside those on other keys.
impl Session {
    /// A lock command gets its place among the replies, and begins unless one on its key is under way.
    fn enter(&mut self, mut command: LockCommand, now: Moment) {
        match &mut command {
            LockCommand::Rbreak(command) => command.client = self.connection.client().named(),
            LockCommand::ApplyPrimaries(command) => command.client = self.connection.client().named(),
            _ => {}
        }
        self.service.unusual.note(&command, self.connection.client());
        self.in_flight += 1;
        if command.options().is_some_and(|options| options.session.is_some()) {
            self.begin_lock_session(now);
        }
        let reply = self.replies.reserve(self.connection.version());
        let waits = command.waits();
        self.waiting += usize::from(waits);
        let resources = command.resources();
        let queued = QueuedCommand { reply, command, read_at: Some(now) };
        self.startable.extend(self.key_queues.enter(resources, waits, queued));
    }

    /// Prepares for locks that live as long as the connection: one that has vanished must not keep them.
    fn begin_lock_session(&mut self, now: Moment) {
        if self.locks.lock_session().is_some() {
            return;
        }
        self.locks.begin(self.connection.client().id(), now);
        if let Err(error) = self.client.socket.limit_unacknowledged(&self.service.tcp) {
            tracing::debug!(%error, "cannot set an option of the connection");
        }
    }

    /// The next lock command that may begin.
    fn next_startable(&mut self) -> Option<QueuedCommand> {
        while let Some(queued) = self.startable.pop_front() {
            // A lock whose grant nobody can read is not requested. A release is sent all the same.
            if self.client.stage != ClientStage::Broken || !queued.command.takes() {
                return Some(queued);
            }
            self.in_flight -= 1;
            self.waiting -= usize::from(queued.command.waits());
            self.leave_key_queues(&queued.command.resources(), queued.command.waits());
        }
        // The ring begins anew, in memory that the cache still has.
        self.startable.clear();
        None
    }

    fn finish(&mut self, completed: CompletedCommand) {
        self.in_flight -= 1;
        self.waiting -= usize::from(completed.waited);
        let now = self.service.clock.now();
        if let Some((histogram, read_at)) = completed.timer {
            histogram(&self.service.counters.durations).record(now.since(read_at));
        }
        self.touch();
        self.held.note(completed.deed, &completed.settled, now);
        if let Some(relay) = &mut self.relay {
            relay.recheck_gate();
            if let Settled::Timed(reply) = &completed.settled
                && let publications @ [_, ..] = &reply.publications()[..]
            {
                relay.publish(publications, &self.connection);
            }
        }
        self.leave_key_queues(&completed.resources, completed.waited);
        if self.client.stage == ClientStage::Broken {
            self.service.withdraw_undelivered(completed.settled.into_timed());
        } else {
            self.replies.settle(completed.reply, completed.settled);
        }
    }

    fn leave_key_queues(&mut self, resources: &Resources, waited: bool) {
        let startable = &mut self.startable;
        self.key_queues.leave(resources, waited, |next| startable.push_back(QueuedCommand { read_at: None, ..next }));
    }
}

/// Relay: both directions advance, and the session does what the relay cannot.
impl Session {
    /// Sends to the upstream what may go, and takes what has come from it.
    fn relay(&mut self) {
        let Some((relay, client, view)) = self.relay_parts() else { return };
        relay.send(client, view.service);
        let received = relay.receive(client, view.service);
        if received == Received::Bytes {
            self.touch();
        }
        if received != Received::Nothing {
            self.take_upstream_replies();
        }
        if received == Received::End
            && let Some((relay, client, view)) = self.relay_parts()
            && let Some(event) = relay.upstream_ended(client, &view)
        {
            self.perform(event);
        }
        if let Some(relay) = &mut self.relay {
            relay.end_behind(&mut self.client, self.in_flight);
        }
    }

    /// The relay, and what it is given.
    fn relay_parts(&mut self) -> Option<(&mut UpstreamRelay, &mut ClientStream, SessionView<'_>)> {
        let Self { relay, client, service, connection, replies, locks, held, in_flight, .. } = self;
        let view = SessionView { service, connection, replies, locks, held, in_flight: *in_flight };
        relay.as_deref_mut().map(|relay| (relay, client, view))
    }

    /// Looks at what has come from the upstream, and does what it asks for.
    fn take_upstream_replies(&mut self) {
        while let Some((relay, _, view)) = self.relay_parts() {
            let event = relay.next_event(&view);
            let (was_reset, version) = (relay.take_reset(), relay.version());
            if was_reset {
                self.reset_connection();
            }
            if version != self.connection.version() {
                self.connection.speak(version);
            }
            let Some(event) = event else { return };
            self.perform(event);
        }
    }

    /// Does what the relay cannot.
    fn perform(&mut self, event: RelayEvent) {
        if !matches!(event, RelayEvent::Note(_)) {
            self.take_over_replies();
        }
        match event {
            RelayEvent::Note(request) => {
                local::answer(&request, &mut self.connection, &self.service.server_view(self.service.clock.now()));
            }
            RelayEvent::Routed(route) => self.follow(route, self.service.clock.now()),
            RelayEvent::Authenticate { request, hello } => {
                let answer =
                    local::answer(&request, &mut self.connection, &self.service.server_view(self.service.clock.now()));
                match (hello, &mut self.relay) {
                    (Some(words), Some(relay)) if !matches!(answer.reply, Reply::Error(_)) => {
                        relay.pass_hello(&words, self.connection.version());
                    }
                    _ => self.say(&answer),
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
            RelayEvent::Lost { said_goodbye } => self.end_with_upstream(said_goodbye),
        }
    }

    fn reset_connection(&mut self) {
        self.connection.reset();
        self.locks.reset();
    }

    fn end_with_upstream(&mut self, said_goodbye: bool) {
        if said_goodbye {
            self.locks.close();
        }
        if self.client.runs_requests() {
            self.client.stage = ClientStage::Stopped;
            // Nobody waits for a lock on a connection that is to be closed.
            self.presence.cancel_wait();
        }
    }

    /// Keeps the upstream from taking the connection of a client for idle that holds or waits for locks; closes one of
    /// which no request is taken any more when no reply is pending.
    fn tend_upstream(&mut self) {
        let Some(relay) = &mut self.relay else { return };
        relay.leave_spent_line();
        relay.keep_alive(self.waiting > 0 || self.locks.has_locks() || self.held.any());
        if self.client.is_closing && self.client.runs_requests() {
            if relay.may_close() {
                self.client.stage = ClientStage::Stopped;
            } else {
                relay.unblock(&self.service.unblocker);
            }
        }
    }
}

/// Write: the proxy's own replies and the upstream's, in the order of the requests.
impl Session {
    /// Writes what may leave, until nothing is left or the socket takes no more.
    fn write(&mut self) {
        while self.client.stage != ClientStage::Broken && self.replies.is_ready() {
            let now = self.service.clock.now();
            let length = self.replies.fill(now).len();
            let is_last = self.replies.has_filled_all(length)
                && !self.relay.as_ref().is_some_and(|relay| relay.has_deliverable())
                && (self.ends_with_reply() || self.has_said_all());
            let bytes = self.replies.filled(length);
            let written = if is_last { self.client.write_and_end(bytes) } else { self.client.write(bytes) };
            let count = match written {
                Ok(count) => count,
                Err(error) => return self.lose(&error),
            };
            let Self { replies, service, unconfirmed, locks, presence, .. } = self;
            replies.wrote(count, |delivered| {
                let mut hand_over = |grant| {
                    if presence.has_left() {
                        unconfirmed.push(grant);
                    } else {
                        locks.hand_over(grant);
                    }
                };
                if let LockReply::Granted { grant, read_at } = delivered {
                    service.note_latency(&grant, read_at, now);
                    hand_over(grant);
                } else {
                    delivered.into_grants().for_each(hand_over);
                }
            });
            if count < length {
                break;
            }
            if is_last {
                self.end_behind_reply();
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
            self.give_up();
        }
    }

    /// Writes what has come from the upstream, when nothing older is left.
    fn write_relayed(&mut self) {
        let Some((relay, _, view)) = self.relay_parts() else { return };
        if view.in_flight > 0 && relay.has_deliverable() && !relay.is_streaming() && !view.replies.is_empty() {
            // A lock command is under way, and no upstream reply is expected: these are pushes, which need not wait.
            return self.interject();
        }
        if view.replies.is_empty()
            // What stood in front of a reply that does not fit may just have left.
            && let Some(event) = relay.make_way(&view)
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
                self.end_behind_reply();
            }
        }
    }

    /// The upstream's replies that have not been written get their place in front of what is said now.
    fn take_over_replies(&mut self) {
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

    /// Whether the client is closed together with the reply that is about to be written: the proxy is about to end.
    ///
    /// So the client finds the end before it sends its next request, and asks another proxy. In the gap between two requests
    /// the end would cross with the next one, which would be lost.
    fn ends_with_reply(&self) -> bool {
        self.service.drain.has_begun()
            && self.in_flight == 0
            && !self.is_introducing
            && self.client.is_between_requests()
            && !self.locks.has_locks()
            && !self.held.any()
            && self.relay.as_ref().is_none_or(|relay| relay.is_between_commands())
    }

    /// Whether a client that is being closed, as behind its QUIT, gets nothing but the replies that are there.
    fn has_said_all(&self) -> bool {
        self.client.stage == ClientStage::Stopped
            && self.in_flight == 0
            && !self.presence.has_left()
            && self.relay.as_ref().is_none_or(|relay| !relay.is_patient())
    }

    /// The client's last reply has left, and with it the end of the stream.
    fn end_behind_reply(&mut self) {
        tracing::debug!("closed a client with its last reply");
        self.client.stage = ClientStage::Stopped;
    }

    /// The connection has failed.
    fn lose(&mut self, error: &io::Error) {
        tracing::debug!(%error, "the connection is lost");
        // Linux says so of a stream that had ended before: one that is cut off in its middle is reset.
        let had_ended = cfg!(target_os = "linux") && error.kind() == ErrorKind::BrokenPipe;
        if had_ended && self.client.stage == ClientStage::Open {
            self.locks.stream_ended();
        }
        self.unconfirmed.withdraw(&self.service);
        self.give_up();
    }

    /// Nothing can be written any more, or shall be: grants that were not delivered are withdrawn.
    fn give_up(&mut self) {
        self.client.stage = ClientStage::Broken;
        if self.relay.as_ref().is_some_and(|relay| relay.has_said_quit()) {
            // It need not have been answered.
            self.locks.close();
        }
        self.locks.lose();
        self.presence.leave();
        self.service.withdraw_undelivered(self.replies.abandon());
        // So that the peer learns it now, and not when the last lock command has ended. It may be gone already.
        let _ = self.client.socket.shutdown();
    }
}

/// Wait: until any of the steps can go on, or a time limit is reached.
impl Session {
    /// Whether there is nothing left to run. What is left to write is written while closing.
    fn is_over(&self) -> bool {
        self.in_flight == 0
            && match self.client.stage {
                ClientStage::Open => false,
                ClientStage::Ended => {
                    let is_finished = self.relay.as_ref().is_none_or(|relay| relay.is_finished());
                    self.client.needs_input && self.reset.is_none() && self.replies.is_empty() && is_finished
                }
                ClientStage::Stopped => true,
                ClientStage::Broken => !self.relay.as_ref().is_some_and(|relay| relay.holds_release()),
            }
    }

    /// Whether there is more to do without waiting for anything.
    fn may_go_on(&self) -> bool {
        if !self.startable.is_empty() {
            // Nothing else would wake a session whose client is gone.
            return true;
        }
        match &self.relay {
            None => (!self.client.needs_input && self.may_take()) || (self.reset.is_some() && self.in_flight == 0),
            Some(relay) => {
                relay.wants_recheck()
                    && (!self.client.needs_input || relay.is_gate_closed())
                    && self.client.runs_requests()
            }
        }
    }

    /// Gives back what memory is not needed while the session waits, and sets the timer.
    fn rest(&mut self) {
        let mut due = self.idle.due;
        self.client.rest();
        if let Some(relay) = &mut self.relay {
            relay.rest();
            due = earlier(due, relay.due());
        }
        self.timer.set(due);
    }

    /// What the socket is waited for; at least its failure, as long as something can be written to it.
    fn interest(&self) -> Option<Interest> {
        let has_replies = self.relay.as_ref().is_some_and(|relay| self.replies.is_empty() && relay.has_deliverable());
        let wants_room = self.client.stage != ClientStage::Broken && (self.replies.is_ready() || has_replies);
        match (self.wants_bytes(), wants_room) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            // It may break all the same.
            (false, false) => (self.client.stage != ClientStage::Broken).then_some(Interest::ERROR),
        }
    }

    /// The timer has run out: for the relay, or else for a look whether the client is idle.
    fn time_has_come(&mut self) {
        if !self.relay.as_mut().is_some_and(|relay| relay.expire(Instant::now(), self.service.limits.buffer_bytes)) {
            self.check_idle();
        }
    }
}

/// Whether clients say this when they open a connection.
fn introduces(command: LocalCommand) -> bool {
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

/// Waits until the socket can go on. An error is not reported here: it shows when the socket is used.
async fn ready(socket: &Socket, interest: Option<Interest>) {
    match interest {
        Some(interest) => drop(socket.ready(interest).await),
        None => pending().await,
    }
}

#[cfg(test)]
mod tests_support;

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
