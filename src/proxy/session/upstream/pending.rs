//! Keeps requests on pending keys unchanged until the switch.
//!
//! Code on one lock runs inside the guard, also in a transaction unless the guard needs undeclared keys.
//! Any other request is relayed as it is, with a [`Pass`], and is counted if adoption would refuse it.
//! Once the switch is known, all requests are read as adopted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::adopting::WATCHED_ALONE;
use super::{ReadFor, RelayStep, SessionView, UpstreamRelay};
use crate::command::CommandError;
use crate::command::adopt::{Adopt, Cause, LockCode, Passage, ScriptDigest, Touch, shown, touches};
use crate::protocol::{Head, NextWord, Words};
use crate::relay::ConnectOptions;
use crate::session::Service;
use crate::session::adopted::{Fallback, Pass};
use crate::session::mode::ConnectionState;

/// Where a request goes.
pub(super) enum Way {
    Relayed,
    /// It is handled as if its keys were adopted, which includes the guard.
    Adopted,
    Step(RelayStep),
}

/// A client's use of pending keys.
#[derive(Default)]
pub(super) struct PendingKeys {
    passes: Vec<Pass>,
    lookup: Lookup,
    is_asking_for_script: bool,
    /// The unseen script whose first call at this proxy is in flight.
    new_script: Option<ScriptDigest>,
    /// The patterns whose switches have been read since the client's last input. Later input may follow a switch that was set
    /// without the closing key.
    fresh: BTreeSet<Bytes>,
    /// The request that has its passes, and is yet to be relayed.
    cleared: Option<Request>,
    /// The key that the client watches on the upstream.
    watched: Option<Bytes>,
    queued: Queued,
    /// The lock code that the open transaction has queued without the guard.
    unjudged: Vec<LockCode>,
}

/// What a switch means for the open transaction.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queued {
    #[default]
    Unaffected,
    /// It has a request without the guard, which must not run after a switch.
    Unguarded,
    /// It cannot follow its lock to the primaries, and is to be discarded.
    Overtaken,
}

/// The passes for the client's next request.
#[derive(Default)]
enum Lookup {
    #[default]
    Idle,
    Running(JoinHandle<Option<Vec<Pass>>>),
    Done(Option<Vec<Pass>>),
}

struct Request {
    /// Those of its keys that match a pattern.
    keys: Vec<Bytes>,
    /// Whether further keys may lie beyond `limits.request_bytes`.
    has_unseen_keys: bool,
    passage: Passage,
}

impl PendingKeys {
    /// Waits for a running lookup, and returns whether there was one. Cancel safe.
    pub(super) async fn finish_lookup(&mut self) -> bool {
        let Lookup::Running(lookup) = &mut self.lookup else { return false };
        self.lookup = Lookup::Done(lookup.await.ok().flatten());
        true
    }

    fn has_pass(&self, pattern: &Bytes) -> bool {
        self.passes.iter().any(|pass| pass.pattern == pattern)
    }
}

impl UpstreamRelay {
    /// Decides the way of the request at the start of `input`.
    pub(super) fn way_of(
        &mut self,
        adopt: &Adopt,
        input: &[u8],
        head: &Head,
        touch: Touch,
        session: &SessionView<'_>,
    ) -> Way {
        let is_watched_here = self.transaction.as_ref().is_some_and(|transaction| transaction.watched().is_some());
        if adopt.pending_patterns().is_empty()
            || is_watched_here
            || (touch == Touch::None && self.watched_pending().is_none())
        {
            return Way::Adopted;
        }

        let pending = self.pending.get_or_insert_default();
        if pending.cleared.is_some() {
            return Way::Relayed;
        }
        // Only the reply to a pipelined MULTI or EXEC shows whether this request is in a transaction.
        if self.mode.can_send_barrier().is_none() || matches!(pending.lookup, Lookup::Running(_)) {
            return self.wait();
        }
        if !self.client_state.is_in_sequence(&self.mode) {
            pending.watched = None;
        }

        let way = match self.read_pending(adopt, input, head, session) {
            Ok(request) => self.direct_pending(adopt, request, head, session),
            Err(way) => way,
        };
        // Another client may have shown the switch or a script's text during the lookup, which was then not needed.
        if let Some(pending) = self.pending.as_mut().filter(|it| matches!(it.lookup, Lookup::Done(_))) {
            pending.lookup = Lookup::Idle;
        }
        way
    }

    /// Classifies a request, or returns its way if that needs no pass.
    fn read_pending(
        &mut self,
        adopt: &Adopt,
        input: &[u8],
        head: &Head,
        session: &SessionView<'_>,
    ) -> Result<Request, Way> {
        let Service { limits, scripts, switches, .. } = session.service;
        let inspected = input.get(..limits.request_bytes).unwrap_or(input);
        let may_grow = input.len() <= limits.request_bytes;
        let (mut keys, has_unseen_keys) = matching_keys(adopt, inspected, head);
        if has_unseen_keys && may_grow {
            return Err(Way::Step(RelayStep::ReadMore));
        }

        if let Some(watched) = self.watch_broken_by(head, &keys) {
            let passage = Passage::Refused(CommandError::AdoptedTransaction(shown(&watched), WATCHED_ALONE));
            keys.insert(0, watched);
            return Ok(Request { keys, has_unseen_keys, passage });
        }
        if !has_unseen_keys && !keys.iter().any(|key| adopt.is_pending(key)) {
            return Err(Way::Adopted);
        }

        let has_few_words = head.words <= limits.request_elements as u64;
        let Some(words) = has_few_words.then(|| words_in(inspected)).flatten() else {
            if has_few_words && may_grow {
                return Err(Way::Step(RelayStep::ReadMore));
            }
            let passage = Passage::Refused(CommandError::AdoptedKeysUnseen(limits.request_bytes));
            return Ok(Request { keys, has_unseen_keys, passage });
        };

        let passage = match adopt.read_renewals(&words, limits.key_bytes, scripts) {
            Some(Ok(renewals)) if self.mode.state() == ConnectionState::Normal => Passage::Refused(
                self.check_context(&Passage::Unguarded(renewals.adopted), session).err().ok_or(Way::Adopted)?,
            ),
            _ => adopt.passage(&words, limits.key_bytes, scripts, self.database()),
        };
        // The other proxies are asked for a script once, since the upstream can run it anyway.
        let mut is_new = false;
        if let Passage::Unseen(digest) = passage
            && switches.note_unseen(digest, &words, self.database())
        {
            self.pending.get_or_insert_default().new_script = Some(digest);
            is_new = true;
        }
        let was_asking = std::mem::take(&mut self.pending.get_or_insert_default().is_asking_for_script);
        if (is_new || was_asking) && self.awaits_script(adopt, inspected, session.service) {
            self.pending.get_or_insert_default().is_asking_for_script = true;
            return Err(Way::Step(RelayStep::Wait));
        }

        let passage = self.check_context(&passage, session).map_or_else(Passage::Refused, |()| passage);
        Ok(Request { keys, has_unseen_keys, passage })
    }

    /// Returns the pending key that adoption would not let the client watch beside this request on `keys`.
    fn watch_broken_by(&self, head: &Head, keys: &[Bytes]) -> Option<Bytes> {
        let is_queued = self.mode.state() == ConnectionState::Transaction;
        let is_watch = head.word(0) == b"watch" && !is_queued;
        let Some(watched) = self.watched_pending() else {
            return keys.first().filter(|_| is_watch && self.client_state.is_watching()).cloned();
        };

        let is_control =
            matches!(head.word(0), b"exec" | b"discard" | b"multi" | b"watch" | b"publish" | b"quit" | b"reset");
        let is_on_other_keys = keys.is_empty() || keys.iter().any(|key| key != watched);
        (is_on_other_keys && (is_watch || (is_queued && !is_control))).then(|| watched.clone())
    }

    /// Fails if adoption would refuse valid lock code because of its user or its connection's state.
    fn check_context(&self, passage: &Passage, session: &SessionView<'_>) -> Result<(), CommandError> {
        let codes = passage.codes();
        let Some(first) = codes.first() else { return Ok(()) };
        session.connection.authorize(|rights| rights.check_adopted(codes))?;

        match self.mode.state() {
            ConnectionState::Muted => {
                Err(CommandError::AdoptedTransaction(shown(first.resource.as_bytes()), "its commands need replies"))
            }
            ConnectionState::Transaction => self.check_transaction_capacity(codes),
            _ => Ok(()),
        }
    }

    fn direct_pending(&mut self, adopt: &Adopt, request: Request, head: &Head, session: &SessionView<'_>) -> Way {
        let is_queued = self.mode.state() == ConnectionState::Transaction;
        let is_watching = self.watched_pending().is_some();
        let fits_guard = match &request.passage {
            Passage::Guarded(_) if !is_queued => return Way::Adopted,
            Passage::Guarded(_) => true,
            // The key is watched already.
            Passage::Unguarded(_) if is_watching && head.word(0) == b"watch" => return Way::Relayed,
            // A read must follow its transaction's other commands if the lock moves.
            Passage::Unguarded(codes) => {
                is_queued && matches!(&codes[..], [code] if code.is_read_only() && code.name != "watch")
            }
            Passage::Unseen(_) | Passage::Refused(_) => false,
        };

        // Dragonfly refuses a queued guard with undeclared keys. The lookup of the first pass shows whether there are slots.
        let has_slots = session.service.switches.upstream.has_slots.load(Ordering::Relaxed);
        let codes = request.passage.codes();
        let is_unguardable =
            is_queued && !codes.is_empty() && (has_slots || codes.iter().any(LockCode::has_global_guard));
        let is_guarded = fits_guard && !is_unguardable;
        let fallback = if codes.is_empty() || is_unguardable { Fallback::Error } else { Fallback::Guard };

        // A transaction's commands on one lock must all go the same way, to keep their order.
        let is_held_back =
            self.transaction_locks().iter().any(|code| request.keys.iter().any(|key| key == code.resource.as_bytes()));
        let has_begun_guarded = is_watching || self.has_guarded(&request.keys);
        let may_relay = if is_held_back {
            Some(false)
        } else if is_guarded && has_begun_guarded {
            Some(true)
        } else {
            self.take_passes(adopt, &request, fallback, session)
        };

        match (may_relay, &request.passage) {
            (Some(true), _) if !is_guarded => {
                self.pending.get_or_insert_default().cleared = Some(request);
                Way::Relayed
            }
            (None, _) => self.wait(),
            (Some(true), _) => Way::Step(self.read_when_settled(session, ReadFor::Guarded)),
            (Some(false), _) if is_unguardable && has_begun_guarded => {
                self.pending.get_or_insert_default().queued = Queued::Overtaken;
                Way::Adopted
            }
            (Some(false), _) if !(is_queued && is_watching) => Way::Adopted,
            _ if !self.can_accept_local(session) => self.wait(),
            // The upstream's WATCH does not see a lock on the primaries.
            (Some(false), Passage::Refused(error)) => Way::Step(self.refuse_unread(session, head, error.clone())),
            (Some(false), _) => Way::Step(self.begin_reading(ReadFor::Guarded)),
        }
    }

    /// Returns whether the request has its passes, or `None` while it must wait for them.
    fn take_passes(
        &mut self,
        adopt: &Adopt,
        request: &Request,
        fallback: Fallback,
        session: &SessionView<'_>,
    ) -> Option<bool> {
        let switches = &session.service.switches;
        let patterns: BTreeSet<Bytes> = if request.has_unseen_keys {
            adopt.patterns().iter().chain(adopt.pending_patterns()).cloned().collect()
        } else {
            request.keys.iter().flat_map(|key| adopt.pending_patterns_of(key)).cloned().collect()
        };
        if !request.keys.iter().all(|key| adopt.is_pending(key)) || !patterns.iter().all(|it| switches.is_unset(it)) {
            return Some(false);
        }

        let is_settled = self.is_settled() && session.in_flight == 0;
        let is_queued = self.mode.state() == ConnectionState::Transaction;
        let pending = self.pending.get_or_insert_default();
        if let Lookup::Done(passes) = std::mem::take(&mut pending.lookup) {
            let is_granted = passes.is_some();
            for pass in passes.into_iter().flatten() {
                if !pending.has_pass(&pass.pattern) {
                    pending.passes.push(pass);
                }
            }
            pending.fresh.retain(|_| is_granted);
            return Some(is_granted);
        }

        let is_covered = |pattern: &Bytes| pending.has_pass(pattern) && (is_queued || pending.fresh.contains(pattern));
        let missing: BTreeSet<Bytes> = patterns.into_iter().filter(|pattern| !is_covered(pattern)).collect();
        if missing.is_empty() {
            return Some(true);
        }

        if is_settled {
            let client = self.probe_options();
            let pending = self.pending.get_or_insert_default();
            pending.fresh.extend(missing.iter().cloned());
            pending.lookup = Lookup::Running(tokio::spawn(Arc::clone(switches).passes(missing, client, fallback)));
        }
        None
    }

    fn probe_options(&self) -> ConnectOptions {
        let credentials = self.client_state.identity().credentials.clone();
        ConnectOptions { credentials, database: self.selected, ..ConnectOptions::default() }
    }

    /// Reads the switches again before an `EXEC` that would run requests without the guard, since not every way to set one
    /// waits for the passes. Returns `None` if the request may go on.
    pub(super) fn check_exec(&mut self, session: &SessionView<'_>, head: &Head) -> Option<RelayStep> {
        if self.pending.as_ref()?.queued == Queued::Unaffected || (head.word(0), head.words) != (b"exec", 1) {
            return None;
        }
        if !self.can_accept_local(session) || session.in_flight > 0 {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }

        let client = self.probe_options();
        let would_run = self.mode.state() == ConnectionState::Transaction && !self.mode.is_poisoned();
        let pending = self.pending.as_mut()?;
        judge_transaction(std::mem::take(&mut pending.unjudged), session.service);

        match std::mem::take(&mut pending.lookup) {
            _ if !would_run => pending.queued = Queued::Unaffected,
            _ if pending.queued == Queued::Overtaken => {}
            Lookup::Idle => {
                let switches = Arc::clone(&session.service.switches);
                let patterns: Vec<Bytes> = pending.passes.iter().map(|pass| pass.pattern.clone()).collect();
                let lookup = async move { switches.are_unset(&patterns, &client).await.then(Vec::new) };
                pending.lookup = Lookup::Running(tokio::spawn(lookup));
            }
            running @ Lookup::Running(_) => pending.lookup = running,
            Lookup::Done(Some(_)) => pending.queued = Queued::Unaffected,
            Lookup::Done(None) => pending.queued = Queued::Overtaken,
        }

        match pending.queued {
            Queued::Unaffected => None,
            Queued::Unguarded => Some(RelayStep::Wait),
            Queued::Overtaken => {
                self.transaction = None;
                Some(self.begin_reading(ReadFor::DiscardingTransaction))
            }
        }
    }

    /// Ends a discarded transaction. Returns whether the cause is that its watched lock may have moved.
    pub(super) fn take_broken_watch(&mut self) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        std::mem::take(&mut pending.queued) == Queued::Overtaken && pending.watched.is_some()
    }

    fn wait(&mut self) -> Way {
        self.arm_reply_deadline();
        Way::Step(RelayStep::Wait)
    }

    /// Notes what a request that is being relayed means for a switch.
    pub(super) fn note_for_switch(&mut self, head: &Head, input: &[u8], service: &Service) {
        note_client_kind(head, input, service);
        let Some(pending) = &mut self.pending else { return };
        if matches!((head.word(0), head.words), (b"discard" | b"reset", 1)) {
            pending.queued = Queued::Unaffected;
            pending.unjudged.clear();
        }

        let Some(Request { keys, has_unseen_keys, passage }) = pending.cleared.take() else { return };
        if self.mode.state() == ConnectionState::Transaction {
            pending.queued = pending.queued.max(Queued::Unguarded);
        } else if head.word(0) == b"watch" {
            pending.watched = keys.first().cloned();
        }

        let judged = match passage {
            // `adopt switch` sends this, as a user who need not be allowed to lock.
            Passage::Refused(CommandError::NoPermission { .. }) if head.word(0) == b"pttl" => Ok(()),
            Passage::Refused(error) => Err(error),
            Passage::Guarded(code) => self.keep_unjudged(code, service),
            passage => passage
                .codes()
                .iter()
                .filter(|code| !code.is_read_only())
                .try_for_each(|code| service.switches.foresee(code)),
        };
        let Err(error) = judged else { return };
        if has_unseen_keys {
            service.switches.note_all(|_, refusals| refusals.note_error(&error));
        }
        let keys: Vec<&[u8]> = keys.iter().map(Bytes::as_ref).collect();
        service.report_future_refusal(&keys, &shown(head.word(0)), &error);
    }

    fn keep_unjudged(&mut self, code: LockCode, service: &Service) -> Result<(), CommandError> {
        self.check_names(std::slice::from_ref(&code), service, service.clock.now());

        let mut unjudged = std::mem::take(&mut self.pending.get_or_insert_default().unjudged);
        unjudged.push(code);
        self.check_transaction_capacity(&unjudged)?;
        self.pending.get_or_insert_default().unjudged = unjudged;
        Ok(())
    }

    /// Notes an error reply. A script that the upstream has never run for this proxy gets `NOSCRIPT` after the switch too.
    pub(super) fn note_error_reply(&mut self, service: &Service) {
        if self.replies.last_reply().starts_with(b"-NOSCRIPT")
            && let Some(digest) = self.pending.as_mut().and_then(|pending| pending.new_script.take())
        {
            service.switches.forget_unseen(digest);
        }
    }

    /// Forgets the passes' request, which has been answered without the upstream.
    pub(super) fn forget_cleared(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.cleared = None;
        }
    }

    pub(in crate::session) fn note_input(&mut self) {
        if let Some(pending) = &mut self.pending {
            pending.fresh.clear();
        }
    }

    /// Drops the passes once their requests have run. A command that blocks, such as `BLPOP`, takes no lock.
    pub(in crate::session) fn release_passes(&mut self) {
        if self.pending.as_ref().is_none_or(|it| it.passes.is_empty() || it.cleared.is_some()) {
            return;
        }

        let is_only_blocked = self.mode.is_blocked() && !self.mode.expects_before_last();
        let have_run = (self.is_settled() || is_only_blocked) && !self.mode.needs_barrier();
        if let Some(pending) = &mut self.pending
            && have_run
            && self.mode.state() != ConnectionState::Transaction
        {
            pending.passes.clear();
            pending.new_script = None;
        }
    }

    pub(super) fn watched_pending(&self) -> Option<&Bytes> {
        self.pending.as_ref()?.watched.as_ref()
    }
}

/// Reports what adoption would refuse. It evaluates a lock's commands together, so an expiry may follow the write.
fn judge_transaction(commands: Vec<LockCode>, service: &Service) {
    let mut locks: Vec<LockCode> = Vec::new();
    for command in commands {
        match locks.iter_mut().find(|lock| lock.resource == command.resource) {
            Some(lock) => lock.append(command),
            None => locks.push(command),
        }
    }

    for code in locks {
        if let Err(error) = service.switches.foresee(&code) {
            service.report_future_refusal(&code.keys().collect::<Vec<_>>(), code.name, &error);
        }
    }
}

/// Notes a client that waits for keyspace events, or that is about to connect to a cluster's nodes.
fn note_client_kind(head: &Head, input: &[u8], service: &Service) {
    if !shows_client_kind(head) {
        return;
    }

    for word in words_in(input).iter().flatten().skip(1).filter(|word| word.len() <= service.limits.key_bytes) {
        if head.word(0) != b"cluster" {
            service.switches.note_all(|pattern, refusals| refusals.note_subscription(word, pattern));
        } else if matches!(&word.to_ascii_lowercase()[..], b"slots" | b"shards" | b"nodes") {
            service.switches.note_all(|_, refusals| refusals.note(Cause::Cluster));
        }
    }
}

pub(super) fn shows_client_kind(head: &Head) -> bool {
    matches!(head.word(0), b"subscribe" | b"psubscribe" | b"cluster")
}

/// Returns the keys that match a pattern, and whether `input` ends before the request's last key.
fn matching_keys(adopt: &Adopt, input: &[u8], head: &Head) -> (Vec<Bytes>, bool) {
    let mut keys = Vec::new();
    let touch = touches(input, head.words, |key| {
        keys.extend(adopt.matches(key).then(|| Bytes::copy_from_slice(key)));
        false
    });
    (keys, touch == Touch::Incomplete)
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
