//! Intercepts requests on adopted locks. They are handled like the proxy's own commands. Relayed
//! requests are inspected for scripts, and for lock code on other keys.
//!
//! There are two kinds of transaction. One that **watches a lock** is handled entirely by the proxy, from WATCH to
//! EXEC, and needs no upstream. It may only change that lock and publish, because the primaries cannot guard a write to
//! another server. **Any other** runs on the upstream, and its lock commands are held back. They run after the upstream
//! has executed its part, and their replies are interleaved with the upstream's. A lock is therefore released after the
//! writes that it protects, and not at all if those are discarded. For the same reason it may take a lock only if it has
//! no other commands: they would run before the previous holder has finished.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinHandle;

use super::barrier::ABORTED;
use super::rehearsal::asks_for_topology;
use super::{InternalRequest, ReadFor, RelayEvent, RelayStep, RequestGate, SessionView, UpstreamRelay};
use crate::command::adopt::{
    Adopt, Adopted, ExecElement, LockCode, RelayedCall, ScriptDigest, Touch, Watchdog, shown, touches,
};
use crate::command::{CommandError, LockCommand};
use crate::limits::{ADOPTED_QUEUED, ADOPTED_QUEUED_BYTES, LOCK_SCRIPT_BYTES};
use crate::lock::Moment;
use crate::protocol::{Head, NextWord, Reply, ReplyScanner, Words, encode_request};
use crate::router::Route;
use crate::session::Service;
use crate::session::client::ClientStream;
use crate::session::mode::ConnectionState;

pub(super) const WATCHED_ALONE: &str = "a transaction that watches it can watch and change no other key";

pub(super) const TAKEN_ALONE: &str = "a transaction that takes it can have no other commands, and watch no other key";

const ABORTED_TAKE: &str = "EXECABORT Transaction discarded because it takes a lock that the proxy's setting `adopt` \
    keeps apart from other commands. Take the lock first, with a separate command";

/// Whether the other proxies have been asked for the script of the client's next request.
pub(super) enum ScriptLookup {
    Idle,
    Running(JoinHandle<()>),
    Done,
}

/// A `MULTI`/`EXEC` transaction that uses adopted locks.
#[derive(Debug, Default)]
pub(super) struct LockTransaction {
    stage: TransactionStage,
    /// The transaction's queued commands on locks, grouped into one entry per lock. If the transaction has a `WATCH` on
    /// a lock, that lock's entry is the only one.
    codes: Vec<LockCode>,
    /// Describes how to assemble the reply to `EXEC`. There is one entry per queued lock command: where its reply comes
    /// from, and how many ordinary commands, which the upstream answers, follow it before the next lock command.
    queued: Vec<(ExecElement, usize)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TransactionStage {
    /// The client has sent `MULTI` without watching a lock. The transaction is open on the upstream, and the proxy
    /// holds back only its commands on locks.
    #[default]
    Relayed,
    /// The client has sent `WATCH` for an adopted lock, and has not sent `MULTI` yet.
    Watching,
    /// The client has sent `MULTI` after watching a lock, so the proxy itself queues the transaction's commands.
    Queuing,
    /// A command was rejected after MULTI, so EXEC will abort.
    Aborted,
}

impl LockTransaction {
    pub(super) fn watched(&self) -> Option<&LockCode> {
        self.codes.first().filter(|_| self.stage != TransactionStage::Relayed)
    }

    /// Queues one lock command of the transaction, and returns the reply to it. `parts` has one entry per lock that the
    /// command names (a `DEL` may name several).
    pub(super) fn queue(&mut self, parts: Vec<LockCode>) -> Result<RelayEvent, CommandError> {
        let code = parts.first().ok_or(CommandError::Syntax)?;
        if code.name == "watch" {
            return Ok(error("ERR WATCH inside MULTI is not allowed"));
        }
        if self.watched().is_some_and(|watched| parts.iter().any(|part| part.resource != watched.resource)) {
            return Err(transaction_error(self.watched().unwrap_or(code), WATCHED_ALONE));
        }
        self.check_capacity(&parts)?;
        let locks: Vec<usize> = parts.into_iter().map(|part| self.append(part)).collect();
        let element = if let [lock] = locks[..] { ExecElement::Lock(lock) } else { ExecElement::Sum(locks) };
        self.queued.push((element, 0));
        Ok(RelayEvent::Reply(Reply::Status("QUEUED".into())))
    }

    /// Counts a command if the upstream's `reply` shows that it is queued. Dragonfly rejects some and still runs the others.
    pub(super) fn note_reply(&mut self, reply: &[u8]) {
        if let Some((_, relayed_after)) = self.queued.last_mut().filter(|_| reply == b"+QUEUED\r\n") {
            *relayed_after += 1;
        }
    }

    fn check_capacity(&self, parts: &[LockCode]) -> Result<(), CommandError> {
        let size: usize = self.codes.iter().chain(parts).map(LockCode::size).sum();
        let is_full = self.queued.len().max(self.codes.len()) + parts.len() > ADOPTED_QUEUED;
        match parts.first().filter(|_| is_full || size > ADOPTED_QUEUED_BYTES) {
            Some(code) => {
                Err(transaction_error(code, "this transaction has too many commands on locks, or too long ones"))
            }
            None => Ok(()),
        }
    }

    /// Adds the lock command `code` to the transaction's queued commands for the same lock. Returns that lock's index
    /// among the locks that the transaction uses.
    fn append(&mut self, mut code: LockCode) -> usize {
        // The time before EXEC is the client's own.
        code.dequeued = None;
        if let Some((lock, queued)) =
            self.codes.iter_mut().enumerate().find(|(_, queued)| queued.resource == code.resource)
        {
            queued.append(code);
            return lock;
        }
        self.codes.push(code);
        self.codes.len() - 1
    }

    /// Converts the transaction into one request that runs its queued lock commands. `relayed` holds the elements of
    /// the upstream's reply to `EXEC` for the transaction's other commands. They are interleaved with the lock
    /// commands' replies in request order.
    fn into_event(self, relayed: Vec<Bytes>) -> RelayEvent {
        let before = relayed.len().saturating_sub(self.queued.iter().map(|(_, relayed_after)| relayed_after).sum());
        let mut relayed = relayed.into_iter().map(ExecElement::Upstream);
        let mut elements: Vec<_> = relayed.by_ref().take(before).collect();
        for (element, relayed_after) in self.queued {
            elements.push(element);
            elements.extend(relayed.by_ref().take(relayed_after));
        }
        if !self.codes.is_empty() {
            return RelayEvent::Routed(route(Adopted::Transaction(self.codes, elements)));
        }

        let reply =
            |element| if let ExecElement::Upstream(reply) = element { Reply::Relayed(reply) } else { Reply::Null };
        RelayEvent::Reply(Reply::Array(elements.into_iter().map(reply).collect()))
    }
}

impl UpstreamRelay {
    /// Returns the adopted locks that the client's open transaction watches or has queued commands for.
    pub(in crate::session) fn transaction_locks(&self) -> &[LockCode] {
        self.transaction.as_ref().map_or(&[], |transaction| &transaction.codes)
    }

    /// Intercepts the request that starts with `head` if it belongs to a transaction on adopted locks and the proxy
    /// must handle it. Returns the next processing step, or `None` if the request is routed as usual.
    pub(super) fn take_transactional(&mut self, session: &SessionView<'_>, head: &Head) -> Option<RelayStep> {
        let stage = self.transaction.as_ref()?.stage;
        let is_intercepted = match (stage, head.word(0)) {
            (_, b"quit" | b"reset") => false,
            (TransactionStage::Relayed, name) => name == b"exec" && head.words == 1,
            (TransactionStage::Watching, b"client") => head.word(1) == b"reply",
            (TransactionStage::Watching, name) => {
                matches!(name, b"watch" | b"unwatch" | b"multi" | b"exec" | b"discard")
            }
            (TransactionStage::Queuing | TransactionStage::Aborted, _) => true,
        };
        if !is_intercepted {
            return None;
        }
        if !self.can_accept_local(session) || session.in_flight > 0 {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }
        if stage == TransactionStage::Relayed
            && let Some(error) = self.check_exec(session)
        {
            self.transaction = None;
            return Some(self.begin_reading(ReadFor::DiscardingTransaction(error)));
        }
        Some(self.begin_reading(ReadFor::Adopted))
    }

    /// Returns the error for the `EXEC` of a relayed transaction with lock commands, if it must not run. Otherwise keeps its
    /// code from taking a lock after other commands.
    fn check_exec(&mut self, session: &SessionView<'_>) -> Option<&'static str> {
        if !self.mode.is_plain_transaction() {
            return Some(ABORTED);
        }

        let service = session.service;
        // The upstream checks a WATCH before the lock is taken, too.
        let watches_data = self.client_state.is_watching();
        let transaction = self.transaction.as_mut().filter(|_| watches_data || !self.has_relayed_only_multi)?;
        for code in &mut transaction.codes {
            if code.is_take(service.coordinator.wall_clock_ms()) {
                let error = transaction_error(code, TAKEN_ALONE);
                service.report_refused(Some(session.connection.client()), "exec", code.resource.as_bytes(), &error);
                return Some(ABORTED_TAKE);
            }
            code.follows_data = true;
        }
        None
    }

    /// Intercepts a request that names the key of an adopted lock, or is incomplete and still might. Returns the next
    /// processing step, or `None` if the request should be forwarded to the upstream.
    pub(super) fn take_adopted(
        &mut self,
        client: &mut ClientStream,
        session: &SessionView<'_>,
        head: &Head,
    ) -> Option<RelayStep> {
        let adopt = session.service.adopt.as_ref()?;
        let limits = &session.service.limits;
        let unseen = client.input.get_mut(self.send_len..).unwrap_or_default();
        let relays_all = session.service.switches.relays_all();
        if head.word(0) == b"script" {
            let is_hidden = |digest| !relays_all && !session.service.scripts.knows(digest);
            let is_whole = prepare_script_command(unseen, head, is_hidden);
            return (!is_whole && unseen.len() <= limits.request_bytes).then_some(RelayStep::ReadMore);
        }
        if asks_for_topology(head) && !relays_all {
            return self.refuse_topology(session, head);
        }

        // Look no further than the limit, so that a refusal does not depend on how much input has arrived.
        let inspected = unseen.get(..limits.request_bytes).unwrap_or(unseen);
        let touch = if relays_all { Touch::None } else { self.touch(adopt, inspected, head, session.service) };
        self.uses_adopted |= touch == Touch::Some;

        match touch {
            Touch::None if adopt.pending_patterns().is_empty() => None,
            Touch::None => self.prepare_rehearsal(adopt, unseen, head, session),
            Touch::Incomplete if unseen.len() <= limits.request_bytes => Some(RelayStep::ReadMore),
            _ if !self.can_accept_local(session) => {
                self.arm_reply_deadline();
                Some(RelayStep::Wait)
            }
            Touch::Some
                if head.word(0).starts_with(b"evalsha") && self.awaits_script(adopt, inspected, session.service) =>
            {
                Some(RelayStep::Wait)
            }
            touch => Some(match (self.mode.state(), touch) {
                // Requests after QUIT are not run.
                (ConnectionState::Closing, _) => RelayStep::ReadMore,
                (ConnectionState::Normal | ConnectionState::Transaction, Touch::Some) => {
                    self.begin_reading(ReadFor::Adopted)
                }
                (state, Touch::Some) => self.begin_reading(ReadFor::Misplaced(state)),
                // The proxy cannot tell whether the request names an adopted lock.
                _ => self.refuse_unread(session, head, CommandError::AdoptedKeysUnseen(limits.request_bytes)),
            }),
        }
    }

    /// Keeps a cluster client from finding the nodes once locks live on the primaries, since it would lock past the proxy.
    /// A standalone upstream would answer with an error too, so its mode need not be known.
    fn refuse_topology(&mut self, session: &SessionView<'_>, head: &Head) -> Option<RelayStep> {
        if self.mode.state() == ConnectionState::Closing {
            return None;
        }

        if !self.can_accept_local(session) {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }
        Some(self.refuse_unread(session, head, CommandError::AdoptedTopology))
    }

    /// Whether an `EVALSHA` must wait for its script. Behind a balancer, the client may have loaded it through another proxy.
    fn awaits_script(&mut self, adopt: &Adopt, request: &[u8], service: &Service) -> bool {
        match self.script_lookup {
            // Idle → Running.
            ScriptLookup::Idle => {
                if let Some(digest) = adopt.missing_script(request, &service.scripts) {
                    self.script_lookup =
                        ScriptLookup::Running(tokio::spawn(Arc::clone(&service.peers).fetch_script(digest)));
                }
            }
            ScriptLookup::Running(_) => {}
            // Done → Idle.
            ScriptLookup::Done => self.script_lookup = ScriptLookup::Idle,
        }
        matches!(self.script_lookup, ScriptLookup::Running(_))
    }

    pub(super) fn relayed_call<'a>(&self, request: &'a [u8], service: &'a Service) -> RelayedCall<'a> {
        RelayedCall { request, database: self.database(), adopt: service.adopt.as_deref(), texts: &service.scripts }
    }

    pub(super) fn database(&self) -> u32 {
        self.selected.unwrap_or_else(|| self.upstreams.default_database())
    }

    /// Checks whether the proxy has to answer the request at the start of `bytes`.
    ///
    /// Besides requests that name an adopted key, these are two of Redisson's. The `DEL` of a latch must not depend on the
    /// upstream. Nor must a batch of renewals, even without an adopted lock: after an error Redisson skips its other
    /// batches.
    fn touch(&self, adopt: &Adopt, bytes: &[u8], head: &Head, service: &Service) -> Touch {
        let is_served = |key: &[u8]| adopt.matches(key) && !self.relays(key, service);
        let is_alone = || self.mode.state() == ConnectionState::Normal && self.transaction.is_none();
        match head.word(0) {
            b"del" if head.words == 2 && is_alone() => {
                return touches(bytes, head.words, |key| is_served(key) || adopt.has_latch(key));
            }
            name @ (b"eval" | b"evalsha") if head.words >= 6 && is_alone() => match Watchdog::is_batch(name, bytes) {
                Some(true) => return Touch::Some,
                Some(false) => {}
                None => return Touch::Incomplete,
            },
            _ => {}
        }
        touches(bytes, head.words, is_served)
    }

    /// Refuses a request without decoding it.
    pub(super) fn refuse_unread(&mut self, session: &SessionView<'_>, head: &Head, error: CommandError) -> RelayStep {
        let state = self.mode.state();
        session.service.report_refused(Some(session.connection.client()), &shown(head.word(0)), b"", &error);
        self.gate = RequestGate::Skipping;
        self.mode.poison();
        if state == ConnectionState::Muted { RelayStep::Continue } else { RelayStep::Event(RelayEvent::refuse(error)) }
    }

    /// Handles a complete request that was intercepted because of an adopted lock. Returns the event for the session,
    /// or `None` if the request must first wait for the upstream.
    pub(super) fn take_lock_code(
        &mut self,
        session: &SessionView<'_>,
        words: &[Bytes],
        arrived: Option<Moment>,
    ) -> Option<RelayEvent> {
        let service = session.service;
        let name = shown(words.first()?).to_ascii_lowercase();
        let adopt = service.adopt.as_ref()?;
        let database = self.database();
        // Rights are checked here as well as when a command runs, so that a refusal aborts the whole transaction.
        let authorize = |codes: &[LockCode]| session.connection.authorize(|rights| rights.check_adopted(codes));
        let read = || {
            let mut codes = adopt.read_all(words, service.limits.key_bytes, &service.scripts)?;
            for code in &mut codes {
                if adopt.has_shadows {
                    code.check_database(database)?;
                }
                code.arrived = arrived;
                code.dequeued = Some(service.clock.now());
            }
            authorize(&codes).map(|()| codes)
        };
        if let Some(transaction) = self.transaction.as_mut().filter(|_| name == "exec") {
            transaction.codes.iter_mut().for_each(|code| code.arrived = arrived);
        }
        let watched = self.transaction.as_ref().and_then(|transaction| transaction.watched());
        let watched = watched.map(|code| code.resource.clone());
        let is_relayed = self.mode.state() == ConnectionState::Transaction;
        let taken = match (name.as_str(), words) {
            ("exec", _) if is_relayed => {
                self.sequence = None;
                self.gate = RequestGate::AwaitingReply(InternalRequest::Exec);
                encode_request(&[b"EXEC"], &mut self.internal_requests);
                self.mode.sent_internal();
                return None;
            }
            _ if is_relayed => read().and_then(|parts| self.transaction.get_or_insert_default().queue(parts)),
            _ if watched.is_some() => self.take_while_watching(&name, words, adopt.key_in(words), read),
            // The upstream is unreachable, but libraries must be able to load the script that releases their lock.
            ("script", [_, _, text]) => {
                Ok(RelayEvent::Reply(Reply::Bulk(service.scripts.load(text).to_string().into())))
            }
            ("watch", _) => adopt.read(words, service.limits.key_bytes, &service.scripts).and_then(|mut code| {
                code.arrived = arrived;
                authorize(std::slice::from_ref(&code))?;
                self.begin_watching(code)
            }),
            ("del", [_, key]) if adopt.has_latch(key) => Ok(RelayEvent::Reply(Reply::Integer(0))),
            _ => match adopt.read_renewals(words, service.limits.key_bytes, &service.scripts) {
                Some(renewals) => renewals.map(|mut renewals| {
                    renewals.adopted.iter_mut().for_each(|code| code.arrived = arrived);
                    RelayEvent::Routed(route(Adopted::Renewals(renewals)))
                }),
                None => read().map(standalone_event),
            },
        };
        let event = taken.unwrap_or_else(|error| {
            service.report_refused(
                Some(session.connection.client()),
                &name,
                watched.as_ref().map_or(adopt.key_in(words), |key| key.as_bytes()),
                &error,
            );
            self.mode.poison();
            RelayEvent::refuse(error)
        });
        match event {
            // An open transaction proves that the upstream has authorized the client, and a probe would only be queued.
            RelayEvent::Routed(route) if !is_relayed => self.admit(session, route),
            event => Some(event),
        }
    }

    fn begin_watching(&mut self, mut code: LockCode) -> Result<RelayEvent, CommandError> {
        if self.client_state.is_watching() {
            return Err(transaction_error(&code, WATCHED_ALONE));
        }
        let codes = vec![LockCode::guarded(code.resource.clone(), Arc::clone(code.watch.get_or_insert_default()))];
        self.transaction =
            Some(Box::new(LockTransaction { stage: TransactionStage::Watching, codes, ..LockTransaction::default() }));
        Ok(standalone_event(vec![code]))
    }

    /// Handles the request `words`, whose command is `name`, from a client that has sent `WATCH` for an adopted lock.
    /// The proxy then runs the whole transaction itself. `key` is the lock key that the request names, or empty, and
    /// `read` parses the request as commands on locks.
    fn take_while_watching(
        &mut self,
        name: &str,
        words: &[Bytes],
        key: &[u8],
        read: impl Fn() -> Result<Vec<LockCode>, CommandError>,
    ) -> Result<RelayEvent, CommandError> {
        use TransactionStage::{Aborted, Queuing, Watching};
        let mut transaction = self.transaction.take().unwrap_or_default();
        let Some(watched) = transaction.watched() else { return read().map(standalone_event) };
        let resource = watched.resource.clone();
        let watch = watched.watch.clone();
        let is_watched = resource.as_bytes() == key;
        let taken = match (transaction.stage, name, words.len()) {
            // Any → none.
            (Watching, "unwatch", 1) | (Queuing | Aborted, "discard", 1) => return Ok(RelayEvent::Reply(Reply::OK)),
            (Queuing, "exec", 1) => return Ok(transaction.into_event(Vec::new())),
            (Aborted, "exec", 1) => return Ok(error(ABORTED)),
            // Watching → Queuing.
            (Watching, "multi", 1) => {
                transaction.stage = Queuing;
                Ok(RelayEvent::Reply(Reply::OK))
            }
            (_, "multi", 1) => Ok(error("ERR MULTI calls can not be nested")),
            (_, "exec", 1) => Ok(error("ERR EXEC without MULTI")),
            (_, "discard", 1) => Ok(error("ERR DISCARD without MULTI")),
            (Watching, ..) if is_watched || (name != "watch" && !key.is_empty()) => read().map(|mut parts| {
                for part in parts.iter_mut().filter(|part| part.resource == resource) {
                    part.watch.clone_from(&watch);
                }
                standalone_event(parts)
            }),
            (Queuing | Aborted, "publish", 3) => {
                transaction.queue(vec![LockCode::publish(resource, &words[1], &words[2])])
            }
            _ if is_watched => read().and_then(|parts| transaction.queue(parts)),
            _ => Err(transaction_error(watched, WATCHED_ALONE)),
        };
        match (&taken, transaction.stage) {
            // Queuing → Aborted.
            (Err(_), Queuing) => transaction.stage = Aborted,
            // The client may have pipelined the rest of the transaction, and relies on the failed WATCH. Abort it.
            (Err(_), Watching) if name == "watch" => watch.iter().for_each(|watch| watch.mark_changed()),
            _ => {}
        }
        self.transaction = Some(transaction);
        taken
    }

    /// Handles the upstream's `EXEC` reply for a transaction that mixes relayed commands with lock commands. If the
    /// upstream ran the relayed ones, the lock commands run next. Otherwise the reply goes to the client unchanged.
    pub(super) fn executed(&mut self, answer: BytesMut) -> RelayEvent {
        self.mode.discarded();
        self.client_state.unwatched();
        let transaction = self.transaction.take().filter(|transaction| !transaction.queued.is_empty());
        match transaction.zip(elements_of(&answer, self.upstreams.reply_nesting())) {
            Some((transaction, relayed)) => transaction.into_event(relayed),
            None => RelayEvent::ReplyEncoded(answer),
        }
    }

    /// Inspects a request that is about to be forwarded to the upstream, at offset `begin` of the client's input.
    /// Caches any Lua script in it, and logs it if it appears to take a lock on the upstream alone.
    pub(super) fn inspect_relayed(
        &mut self,
        client: &mut ClientStream,
        session: &SessionView<'_>,
        head: &Head,
        begin: usize,
    ) {
        if matches!((head.word(0), head.words), (b"exec" | b"quit", _) | (b"discard" | b"reset", 1)) {
            self.transaction = None;
        }
        self.has_relayed_only_multi = head.word(0) == b"multi";
        let service = session.service;
        let longest = if service.adopt.is_some() { service.limits.request_bytes } else { LOCK_SCRIPT_BYTES };
        let request = client.input.get_mut(begin..).unwrap_or_default();
        let idiom = service.scripts.inspect_relayed(request, head, longest);
        if let Some(adopt) = service.adopt.as_ref().filter(|adopt| !adopt.pending_patterns().is_empty())
            && self.rehearse(adopt, request, head, session)
        {
            return;
        }

        if let Some(idiom) = idiom {
            service.counters.unadopted_locks.increment();
            if let Some(calls) = service.survey.sample_lock(&idiom.key) {
                service.log_once.report_unadopted(&idiom, session.connection.client());
                service.survey.note_lock(&idiom.key, &self.relayed_call(request, service), calls);
            }
        } else if head.words > 3
            && matches!(head.word(0), b"eval" | b"evalsha")
            && let Some(calls) = service.survey.sample_script(request)
        {
            service.survey.note_script(&self.relayed_call(request, service), calls);
        } else {
            service.survey.note_other(head, request);
        }
    }
}

/// Prepares the `SCRIPT` command at the start of `bytes` for forwarding. Returns `false` if it is incomplete: all of it
/// is needed, so that a script in it can be cached.
///
/// In `SCRIPT EXISTS`, each digest whose script the proxy has not cached is overwritten with one that no server knows,
/// so that the client loads the script again. Otherwise the upstream would report it as loaded, and the proxy, which
/// needs its text, would return `NOSCRIPT` inside a transaction, where a library cannot recover.
fn prepare_script_command(bytes: &mut [u8], head: &Head, is_hidden: impl Fn(ScriptDigest) -> bool) -> bool {
    let Some(words) = words_in(bytes) else { return false };
    if head.word(1) == b"exists" {
        hide_digests(bytes, words.len(), is_hidden);
    }
    true
}

/// Overwrites digests among a request's first `count` words with one that no server knows.
fn hide_digests(bytes: &mut [u8], count: usize, is_hidden: impl Fn(ScriptDigest) -> bool) {
    let mut words = Words::of(bytes);
    let mut hidden = Vec::new();
    for _ in 0..count {
        if let NextWord::Word(std::borrow::Cow::Borrowed(word)) = words.next(usize::MAX)
            && ScriptDigest::parse(word).is_some_and(&is_hidden)
        {
            let begin = word.as_ptr().addr() - bytes.as_ptr().addr();
            hidden.push(begin..begin + word.len());
        }
    }
    for digest in &hidden {
        bytes.get_mut(digest.clone()).unwrap_or_default().fill(b'0');
    }
}

/// Splits an encoded RESP array into its encoded elements. Returns `None` if `reply` is not an array, is malformed, or
/// is nested deeper than `nesting`.
pub(in crate::session) fn elements_of(reply: &[u8], nesting: usize) -> Option<Vec<Bytes>> {
    let [b'*', b'0'..=b'9', ..] = reply else { return None };
    let mut rest = Bytes::copy_from_slice(reply.splitn(2, |byte| *byte == b'\n').nth(1)?);
    let mut scanner = ReplyScanner::new(nesting);
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let length = scanner.scan(&rest).ok()?.consumed;
        elements.push(rest.split_to(length));
    }
    Some(elements)
}

/// Returns the words of the request at the start of `input`, if all have arrived.
pub(super) fn words_in(input: &[u8]) -> Option<Vec<Bytes>> {
    let mut request = Words::of(input);
    let mut words = Vec::new();
    loop {
        match request.next(usize::MAX) {
            NextWord::Word(word) => words.push(word),
            NextWord::End => return Some(words.into_iter().map(|word| word.into_owned().into()).collect()),
            NextWord::Long | NextWord::Incomplete => return None,
        }
    }
}

fn route(command: Adopted) -> Route {
    Route::Lock(LockCommand::Adopted(Box::new(command)))
}

/// Returns the event that runs one lock command outside a transaction. `parts` has one entry per lock that the command
/// names (a `DEL` may name several).
fn standalone_event(parts: Vec<LockCode>) -> RelayEvent {
    RelayEvent::Routed(route(
        <[LockCode; 1]>::try_from(parts).map_or_else(Adopted::Several, |[code]| Adopted::Alone(code)),
    ))
}

fn error(text: &'static str) -> RelayEvent {
    RelayEvent::Reply(Reply::Error(text.into()))
}

/// Builds the error for a transaction on the lock of `code` that the proxy cannot run. `rule` describes the restriction
/// that it violates.
pub(super) fn transaction_error(code: &LockCode, rule: &'static str) -> CommandError {
    CommandError::AdoptedTransaction(shown(code.resource.as_bytes()), rule)
}
