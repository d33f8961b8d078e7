//! Keeps a request that is relayed without the guard from taking a lock after the switch.
//!
//! Such a request runs only in a transaction that `WATCH`es the switch, which has been read as unset since. The upstream itself
//! then orders the two, whichever program sets the switch, and however long the request is delayed.
//!
//! `WATCH` must precede `MULTI`, so there are three [occasions](Occasion) to send it:
//!
//! - A request outside a transaction is wrapped in one.
//! - A client's transaction is discarded at its first request on pending keys, and is queued again from a [`Journal`].
//! - `DISCARD` would end the client's own `WATCH`, so a client that has one gets the switch's before its `MULTI`.

use std::iter::once;

use bytes::{Buf, Bytes, BytesMut};

use super::barrier::ABORTED;
use super::journal::Journal;
use super::pending::words_in;
use super::queuing::can_queue_guard;
use super::{InternalRequest, RelayEvent, RelayStep, RequestGate, SessionView, UpstreamConnection, UpstreamRelay};
use crate::command::adopt::{Adopt, ScriptDigest, Touch, switch_key, touches};
use crate::command::{CommandError, Effect, LeftState, Relayed, Topic};
use crate::protocol::{Advance, Head, Reply, RequestDelimiter, encode_request};
use crate::session::Service;
use crate::session::client::ClientStream;

const MULTI: Relayed = Relayed { effect: Effect::Multi, left: LeftState::Connection, topic: Topic::Other };

/// Whether a connection watches the switches.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum SwitchWatch {
    #[default]
    Absent,
    /// It watches those that were unset.
    Active,
    /// The upstream has refused that, or the watch does not cover the following requests.
    Refused,
}

/// Why a session begins to watch the switches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// The client's next request is to be wrapped.
    Request,
    /// The client's next request is `MULTI`, and it watches keys of its own.
    Multi,
    /// The client's transaction is open.
    Queued,
    /// The client's transaction is open, and is to continue without the watch.
    HoldingBack,
    /// A switch has aborted the client's transaction, which is to run again.
    Aborted,
}

impl Occasion {
    fn discards(self) -> bool {
        matches!(self, Self::Queued | Self::HoldingBack)
    }

    fn begins(self) -> bool {
        self != Self::Multi
    }

    /// Returns the position of the first `EXISTS` in the exchange, which follows `DISCARD` and `WATCH`.
    fn first_read(self, patterns: &[Bytes]) -> usize {
        usize::from(self.discards()) + usize::from(!patterns.is_empty())
    }
}

/// Pipelined requests of the proxy, whose replies are handled together.
#[derive(Debug)]
pub(super) struct Exchange {
    purpose: Purpose,
    count: usize,
    replies: Vec<BytesMut>,
}

#[derive(Debug)]
enum Purpose {
    /// A `WATCH` of the patterns' switches and an `EXISTS` of each, between the occasion's `DISCARD` and `MULTI`.
    Watching(Occasion, Vec<Bytes>),
    /// The end of a transaction that stays empty. The client gets this error, or else its request is routed again.
    Abandoning(Option<BytesMut>),
    /// The client's request, and `EXEC`.
    Running(Wrapped),
    /// The journal's requests.
    Requeuing(Occasion),
}

/// What adoption makes of a wrapped request.
#[derive(Debug)]
pub(super) enum Wrapped {
    Refused(CommandError),
    Unseen(ScriptDigest),
}

impl UpstreamRelay {
    /// Returns whether the open transaction watches the switches. If that is absent, it is being begun.
    pub(super) fn watch_queued(&mut self, service: &Service) -> SwitchWatch {
        let watch = self.journal().map_or(SwitchWatch::Refused, |journal| journal.watch);
        match watch {
            SwitchWatch::Absent if self.can_requeue() => {
                self.watch_switches(Occasion::Queued, service.switches.unset());
            }
            SwitchWatch::Absent | SwitchWatch::Refused => return SwitchWatch::Refused,
            // The proxy then intercepts its EXEC.
            SwitchWatch::Active => _ = self.transaction.get_or_insert_default(),
        }
        watch
    }

    /// Queues the open transaction again, with its lock code held back. No request of the client may be in flight.
    pub(super) fn hold_all_back(&mut self) -> RelayStep {
        self.watch_switches(Occasion::HoldingBack, Vec::new());
        RelayStep::Wait
    }

    /// Watches the switches before the `MULTI` at the start of `input`, if that cannot be done later and may be needed.
    pub(super) fn watch_before_multi(
        &mut self,
        adopt: &Adopt,
        input: &[u8],
        session: &SessionView<'_>,
    ) -> Option<RelayStep> {
        if !self.client_state.is_watching() || self.pending_keys().next_watch != SwitchWatch::Absent {
            return None;
        }
        let patterns = session.service.switches.unset();
        if patterns.is_empty() || self.needs_no_watch(adopt, input, session) {
            return None;
        }

        if !self.is_settled() || session.in_flight > 0 || self.awaits_slots(adopt, session.service) {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }
        if !self.is_open() || !self.mode.is_synchronized() || session.service.switches.upstream.has_slots() {
            return None;
        }
        self.watch_switches(Occasion::Multi, patterns);
        Some(RelayStep::Wait)
    }

    /// Whether `input` has a whole transaction that has no request on pending keys, or one guarded command on its watched lock.
    fn needs_no_watch(&self, adopt: &Adopt, mut input: &[u8], session: &SessionView<'_>) -> bool {
        let service = session.service;
        let mut delimiter = RequestDelimiter::new(service.limits.request_bytes);
        let mut watched = self.watched_pending();
        while let Advance::Ended(length) = delimiter.advance(input) {
            let (request, rest) = input.split_at(length);
            let Some(words) = words_in(request) else { return false };
            let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
            if name == b"exec" {
                return true;
            }

            let is_unconcerned = match self.watched_pending() {
                Some(_) => name == b"multi",
                None => touches(request, words.len() as u64, |key| adopt.is_pending(key)) == Touch::None,
            };
            let is_guarded = |key: &Bytes| {
                let passage = adopt.passage(&words, service.limits.key_bytes, &service.scripts, self.database());
                let others = touches(request, words.len() as u64, |other| other != key && adopt.matches(other));
                others == Touch::None
                    && can_queue_guard(&passage)
                    && self.check_context(&passage, session).is_ok()
                    && passage.codes().iter().all(|code| code.resource.as_bytes() == key)
            };
            if !is_unconcerned && !watched.take().is_some_and(is_guarded) {
                return false;
            }
            input = rest;
        }
        false
    }

    /// Opens a transaction for the request with this `head`, and then relays the request.
    pub(super) fn pass_wrapped(
        &mut self,
        client: &mut ClientStream,
        session: &SessionView<'_>,
        head: &Head,
        patterns: Vec<Bytes>,
    ) -> RelayStep {
        if self.pending_keys().next_watch == SwitchWatch::Active {
            self.mode.sent_internal();
            self.uncounted += 1;
            self.inspect_relayed(client, session, head, self.send_len);
            return self.pass_on(client, session);
        }

        if let Some(step) = self.prepare(client, session, head, MULTI) {
            return step;
        }
        self.watch_switches(Occasion::Request, patterns);
        RelayStep::Wait
    }

    /// Sends `EXEC` if the request that has just ended is wrapped.
    pub(super) fn end_wrapped(&mut self) {
        let Some(wrapped) = self.pending.as_mut().and_then(|pending| pending.wrapped.take()) else { return };
        self.send_for_exchange(&[b"EXEC"]);
        self.await_exchange(Purpose::Running(wrapped), 2);
    }

    /// Watches and reads the switches of `patterns`. No request of the client may be in flight.
    fn watch_switches(&mut self, occasion: Occasion, patterns: Vec<Bytes>) {
        let discards = occasion.discards();
        let begins = occasion.begins();
        if discards {
            self.send_for_exchange(&[b"DISCARD"]);
        }

        // A single WATCH, since Dragonfly runs pipelined ones in parallel, which can crash it.
        let switches: Vec<_> = patterns.iter().map(|pattern| switch_key(pattern)).collect();
        if !switches.is_empty() {
            let watch: Vec<&[u8]> = once(&b"WATCH"[..]).chain(switches.iter().map(|switch| &switch[..])).collect();
            self.send_for_exchange(&watch);
        }
        for switch in &switches {
            self.send_for_exchange(&[b"EXISTS", switch]);
        }

        // Those commands have used it up.
        let caching = self.pending_keys().caching;
        if let Some(choice) = caching {
            self.send_for_exchange(&[b"CLIENT", b"CACHING", choice]);
        }
        // Nothing follows until its reply: if it is refused, a request would run immediately.
        if begins {
            self.send_for_exchange(&[b"MULTI"]);
        }

        let count =
            occasion.first_read(&patterns) + patterns.len() + usize::from(caching.is_some()) + usize::from(begins);
        self.await_exchange(Purpose::Watching(occasion, patterns), count);
    }

    /// Takes one reply of `exchange`.
    pub(super) fn exchanged(
        &mut self,
        mut exchange: Exchange,
        reply: BytesMut,
        service: &Service,
    ) -> Option<RelayEvent> {
        exchange.replies.push(reply);
        if exchange.replies.len() < exchange.count {
            self.gate = RequestGate::AwaitingReply(InternalRequest::SwitchWatch(Box::new(exchange)));
            return None;
        }

        let Exchange { purpose, replies, .. } = exchange;
        match purpose {
            Purpose::Watching(occasion, patterns) => self.on_watching(occasion, &patterns, &replies, service),
            Purpose::Abandoning(error) => {
                self.gate = if error.is_some() { RequestGate::Skipping } else { RequestGate::Open };
                error.map(RelayEvent::ReplyEncoded)
            }
            Purpose::Running(wrapped) => Some(self.unwrap(wrapped, replies, service)),
            Purpose::Requeuing(occasion) => {
                self.on_requeued(occasion, &replies);
                None
            }
        }
    }

    fn on_watching(
        &mut self,
        occasion: Occasion,
        patterns: &[Bytes],
        replies: &[BytesMut],
        service: &Service,
    ) -> Option<RelayEvent> {
        // Other clients need not wait for this one's move any longer.
        if let UpstreamConnection::Open(line) = &self.connection {
            self.lines.has_written(line);
        }

        let reads = replies.iter().skip(occasion.first_read(patterns));
        for (pattern, _) in patterns.iter().zip(reads).filter(|(_, read)| &read[..] == b":1\r\n") {
            service.switches.note_switched(pattern);
        }

        // If CLIENT CACHING is refused, so was the client's.
        let watching = replies.iter().take(occasion.first_read(patterns) + patterns.len());
        let error = watching.chain(replies.last().filter(|_| occasion.begins())).find(|reply| is_error(reply));
        let watch = if error.is_some() { SwitchWatch::Refused } else { SwitchWatch::Active };
        let has_discarded = replies.first().is_some_and(|reply| !is_error(reply));
        let has_begun = replies.last().is_some_and(|reply| !is_error(reply));
        match occasion {
            Occasion::Multi => self.pending_keys().next_watch = watch,
            Occasion::Request if error.is_none() && service.switches.are_unset(patterns) => {
                self.pending_keys().next_watch = watch;
                self.mode.began();
            }
            Occasion::Request => self.abandon(has_begun, error),
            // The client believes that its transaction is open.
            _ if !has_begun || (occasion.discards() && !has_discarded) => return Some(self.lose()),
            Occasion::Queued | Occasion::Aborted => self.requeue(occasion, watch, service),
            Occasion::HoldingBack => self.requeue(occasion, SwitchWatch::Refused, service),
        }
        None
    }

    /// Ends the transaction that was opened for a request, because a switch is set or the upstream has returned `error`.
    fn abandon(&mut self, has_begun: bool, error: Option<&BytesMut>) {
        // The request itself would get any other error too, such as LOADING.
        let is_denial = |error: &BytesMut| error.starts_with(b"-NOPERM") || error.starts_with(b"-ERR");
        if error.is_some_and(is_denial) {
            self.pending_keys().next_watch = SwitchWatch::Refused;
        }

        self.forget_cleared();
        self.send_for_exchange(&[if has_begun { b"DISCARD" } else { b"UNWATCH" }]);
        self.await_exchange(Purpose::Abandoning(error.filter(|error| !is_denial(error)).cloned()), 1);
    }

    /// Returns a wrapped request's own reply or, if it has not run, that of adoption.
    fn unwrap(&mut self, wrapped: Wrapped, mut replies: Vec<BytesMut>, service: &Service) -> RelayEvent {
        const SINGLE: &[u8] = b"*1\r\n";
        self.mode.discarded();

        let executed = replies.pop().unwrap_or_default();
        let mut reply = replies.pop().filter(|queued| is_error(queued)).unwrap_or(executed);
        let is_aborted = is_null(&reply);
        let is_refused_for_memory = reply.starts_with(b"-OOM");
        if reply.starts_with(SINGLE) {
            reply.advance(SINGLE.len());
        }

        // Dragonfly runs no script with undeclared keys in a transaction, and a full Redis queues nothing.
        let is_impossible = reply.starts_with(b"-ERR Multi mode conflict");
        match wrapped {
            Wrapped::Refused(error) if is_aborted || is_impossible => RelayEvent::refuse(error),
            Wrapped::Unseen(_) if is_aborted || is_impossible || is_refused_for_memory => no_script(),
            Wrapped::Unseen(digest) if reply.starts_with(b"-NOSCRIPT") => {
                self.note_missing_script(digest, service);
                RelayEvent::ReplyEncoded(reply)
            }
            _ => RelayEvent::ReplyEncoded(reply),
        }
    }

    /// Queues the journal's requests in the transaction that has just begun.
    fn requeue(&mut self, occasion: Occasion, watch: SwitchWatch, service: &Service) {
        self.mode.began();
        let journal = self.pending_keys().journal.get_or_insert_with(Journal::default);
        journal.watch = watch;

        let requeued = journal.requeue(&service.switches);
        self.transaction = Some(Box::new(requeued.transaction));
        if requeued.is_refused {
            self.mode.poison();
        }
        for request in &requeued.requests {
            self.internal_requests.extend_from_slice(request);
            self.mode.sent_internal();
        }

        match requeued.requests.len() {
            0 => self.on_requeued(occasion, &[]),
            count => self.await_exchange(Purpose::Requeuing(occasion), count),
        }
    }

    fn on_requeued(&mut self, occasion: Occasion, replies: &[BytesMut]) {
        if replies.iter().any(|reply| is_error(reply)) {
            self.pending_keys().has_queued_error = true;
            self.mode.poison();
        }
        if occasion != Occasion::Aborted {
            return;
        }

        let (command, request): (&[u8], _) = if self.mode.is_poisoned() {
            self.transaction = None;
            (b"DISCARD", InternalRequest::Discard(ABORTED))
        } else {
            (b"EXEC", InternalRequest::Exec)
        };
        self.send_for_exchange(&[command]);
        self.gate = RequestGate::AwaitingReply(request);
    }

    /// Runs a transaction again if only the switch can have aborted it, and returns whether it does. `reply` is that of `EXEC`.
    pub(super) fn run_again(&mut self, reply: &[u8], service: &Service) -> bool {
        let journal = self.pending.as_ref().filter(|it| !it.has_queued_error).and_then(|it| it.journal.as_ref());
        let runs_again =
            is_null(reply) && journal.is_some_and(|it| it.watch != SwitchWatch::Absent && it.is_complete());
        if runs_again {
            self.watch_switches(Occasion::Aborted, service.switches.unset());
        }
        runs_again
    }

    /// Whether the next reply belongs to an [`Exchange`].
    pub(super) fn is_exchanging(&self) -> bool {
        matches!(self.gate, RequestGate::AwaitingReply(InternalRequest::SwitchWatch(_)))
    }

    /// If the awaited replies are for a wrapped request, returns whether that has been sent.
    pub(super) fn is_wrapped_sent(&self) -> Option<bool> {
        let RequestGate::AwaitingReply(InternalRequest::SwitchWatch(exchange)) = &self.gate else { return None };
        match exchange.purpose {
            Purpose::Watching(Occasion::Request, _) | Purpose::Abandoning(_) => Some(false),
            Purpose::Running(_) => Some(true),
            Purpose::Watching(..) | Purpose::Requeuing(_) => None,
        }
    }

    fn send_for_exchange(&mut self, words: &[&[u8]]) {
        encode_request(words, &mut self.internal_requests);
        self.mode.sent_internal();
    }

    fn await_exchange(&mut self, purpose: Purpose, count: usize) {
        let exchange = Exchange { purpose, count, replies: Vec::new() };
        self.gate = RequestGate::AwaitingReply(InternalRequest::SwitchWatch(Box::new(exchange)));
    }
}

/// Whether the command may create a string or a hash, and so take a lock, or may call an unseen script. A module's commands
/// have types of their own.
pub(super) fn may_take_lock(head: &Head) -> bool {
    const CREATING: &str = "append bitfield bitop cl.throttle copy decr decrby eval evalsha evalsha_ro fcall getset \
        hincrby hincrbyfloat hmset hset hsetex hsetnx incr incrby incrbyfloat move mset msetex msetnx pfadd pfmerge prepend \
        psetex rename renamenx restore restore-asking set setbit setex setnx setrange";

    let name = head.word(0);
    let is_new = Relayed::of(head).is_unknown() && !name.contains(&b'.');
    is_new || CREATING.split(' ').any(|creating| creating.as_bytes() == name)
}

pub(super) fn no_script() -> RelayEvent {
    RelayEvent::Reply(Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into()))
}

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// Servers differ in the reply to an aborted `EXEC`.
fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}
