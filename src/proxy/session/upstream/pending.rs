//! Keeps requests on pending keys unchanged until the switch.
//!
//! Outside a transaction, code on one lock runs inside the guard. Any other request is relayed as it is, and is counted if
//! adoption would refuse it. If it could take a lock, it runs behind [a watch on the switch](super::switch_watch) or, failing
//! that, [inside a script](enclose). Otherwise it is enough to read the switch first. [`super::queuing`] has the rule for transactions.
//!
//! Once the switch is known, all requests are read as adopted. So they are on an upstream with hash slots, which may refuse a
//! transaction that watches the switch's slot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use tokio::task::JoinHandle;

use super::adopting::WATCHED_ALONE;
use super::journal::{Journal, Role};
use super::switch_watch::{SwitchWatch, Wrapped, may_take_lock, no_script};
use super::{RelayStep, RequestGate, SessionView, UpstreamRelay};
use crate::command::CommandError;
use crate::command::adopt::{
    Adopt, Cause, LockCode, Passage, ScriptDigest, Touch, enclose, has_dragonfly_flags, shown, switch_key, touches,
};
use crate::lock::Moment;
use crate::protocol::{Head, NextWord, Words, encode_request};
use crate::relay::ConnectOptions;
use crate::session::Service;
use crate::session::mode::ConnectionState;

/// Each costs a read on the upstream.
const CHECKED_DELETIONS: usize = 8;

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
    lookup: Lookup,
    is_asking_for_script: bool,
    slots_probe: SlotsProbe,
    /// The unseen script whose first call at this proxy is in flight.
    new_script: Option<ScriptDigest>,
    /// The patterns whose switches have been read since the client's last input.
    fresh: BTreeSet<Bytes>,
    /// The request that may be relayed, and is yet to be.
    pub(super) cleared: Option<Request>,
    /// The key that the client watches on the upstream.
    watched: Option<Bytes>,
    /// The watch that was begun for the client's next request.
    pub(super) next_watch: SwitchWatch,
    /// The argument of the client's `CLIENT CACHING`, while that applies to its next command or its open transaction.
    pub(super) caching: Option<&'static [u8]>,
    /// The request that is being relayed inside a transaction of the proxy's own.
    pub(super) wrapped: Option<Wrapped>,
    /// `None` outside the client's transactions.
    pub(super) journal: Option<Journal>,
    /// Whether the upstream has refused a request of the open transaction. Dragonfly then runs later ones immediately.
    pub(super) has_queued_error: bool,
    /// Whether a transaction has had a `SELECT`, which may not have run.
    pub(super) is_database_unknown: bool,
    /// The lock code that the open transaction has queued without the guard.
    unjudged: Vec<LockCode>,
}

/// A read on the upstream for the client's next request. The result is whether the request may be relayed, if that is known.
#[derive(Default)]
enum Lookup {
    #[default]
    Idle,
    Running(JoinHandle<Option<bool>>),
    Done(Option<bool>),
}

/// The read that shows whether the upstream has hash slots. A client causes at most one.
#[derive(Default)]
enum SlotsProbe {
    #[default]
    Unsent,
    Running(JoinHandle<Option<bool>>),
    Done,
}

pub(super) struct Request {
    /// Those of its keys that match a pattern.
    pub(super) keys: Vec<Bytes>,
    /// Whether further keys may lie beyond `limits.request_bytes`.
    pub(super) has_unseen_keys: bool,
    pub(super) passage: Passage,
    /// The patterns whose switches it must not follow, if reading them is not enough.
    pub(super) to_watch: Option<Vec<Bytes>>,
    /// The encoded request that is sent in its place, if the switches cannot be watched.
    enclosed: Option<BytesMut>,
}

impl PendingKeys {
    /// Waits for a running lookup, and returns whether there was one. Cancel safe.
    pub(super) async fn finish_lookup(&mut self) -> bool {
        if let SlotsProbe::Running(probe) = &mut self.slots_probe {
            let _ = probe.await;
            self.slots_probe = SlotsProbe::Done;
            return true;
        }

        let Lookup::Running(lookup) = &mut self.lookup else { return false };
        self.lookup = Lookup::Done(lookup.await.ok().flatten());
        true
    }

    /// Notes a reply of this `kind`, which has found the connection in this `state`.
    pub(super) fn note_reply(&mut self, kind: u8, state: ConnectionState) {
        self.has_queued_error = state == ConnectionState::Transaction && (self.has_queued_error || kind == b'-');
    }
}

impl Request {
    fn new(keys: Vec<Bytes>, has_unseen_keys: bool, passage: Passage) -> Self {
        Self { keys, has_unseen_keys, passage, to_watch: None, enclosed: None }
    }

    /// Returns some of the locks that it deletes without the guard, which would show their state.
    fn deleted_locks(&self) -> Vec<Bytes> {
        let Passage::Unguarded(codes) = &self.passage else { return Vec::new() };
        let deletions = codes.iter().filter(|code| matches!(code.name, "del" | "unlink"));
        deletions.take(CHECKED_DELETIONS).map(|code| Bytes::copy_from_slice(code.resource.as_bytes())).collect()
    }

    /// Returns the patterns whose switches would move its keys, unless one of its keys is or may be adopted or switched.
    pub(super) fn unset_patterns(&self, adopt: &Adopt, service: &Service) -> Option<Vec<Bytes>> {
        let patterns = if self.has_unseen_keys {
            adopt.patterns().is_empty().then(|| adopt.pending_patterns().to_vec())?
        } else {
            let patterns: BTreeSet<&Bytes> = self.keys.iter().flat_map(|key| adopt.pending_patterns_of(key)).collect();
            self.keys.iter().all(|key| adopt.is_pending(key)).then(|| patterns.into_iter().cloned().collect())?
        };
        service.switches.are_unset(&patterns).then_some(patterns)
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
        if adopt.pending_patterns().is_empty() || is_watched_here {
            return Way::Adopted;
        }
        if touch == Touch::None && self.watched_pending().is_none() {
            return self.keep_copy_complete(input, head, session).map_or(Way::Adopted, Way::Step);
        }

        let pending = self.pending.get_or_insert_default();
        if pending.cleared.is_some() {
            return Way::Relayed;
        }
        // Only the reply to a pipelined MULTI or EXEC shows whether this request is in a transaction.
        if self.mode.can_send_barrier().is_none() || matches!(pending.lookup, Lookup::Running(_)) {
            return self.wait();
        }
        if self.awaits_slots(adopt, session.service) {
            return self.wait();
        }
        if !self.client_state.is_in_sequence(&self.mode) {
            self.pending_keys().watched = None;
        }

        if session.service.switches.upstream.has_slots() && self.watched_pending().is_none() {
            return Way::Adopted;
        }

        let way = match self.read_pending(adopt, input, head, session) {
            Ok(request) if self.mode.state() == ConnectionState::Transaction => {
                self.direct_queued(adopt, request, head, session)
            }
            Ok(request) => self.direct_alone(adopt, request, input, head, session),
            Err(way) => way,
        };
        // Another client may have shown the switch or a script's text during the lookup, which was then not needed.
        if let Some(pending) = self.pending.as_mut().filter(|it| matches!(it.lookup, Lookup::Done(_))) {
            pending.lookup = Lookup::Idle;
        }
        way
    }

    /// Whether a request must wait until the proxy knows if the upstream has hash slots.
    pub(super) fn awaits_slots(&mut self, adopt: &Adopt, service: &Service) -> bool {
        let is_settled = self.is_settled();
        match self.pending_keys().slots_probe {
            SlotsProbe::Running(_) => true,
            SlotsProbe::Done => false,
            SlotsProbe::Unsent if service.switches.upstream.has_been_read.load(Ordering::Relaxed) => false,
            // The probe needs the credentials of a pipelined AUTH.
            SlotsProbe::Unsent if !is_settled => true,
            SlotsProbe::Unsent => {
                let patterns = adopt.pending_patterns().iter().take(1).cloned().collect();
                let probe = Arc::clone(&service.switches).read_on_upstream(patterns, self.probe_options());
                self.pending_keys().slots_probe = SlotsProbe::Running(tokio::spawn(probe));
                true
            }
        }
    }

    /// Classifies a request, or returns its way if that does not depend on the switch.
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
            return Ok(Request::new(keys, has_unseen_keys, passage));
        }
        if !has_unseen_keys && !keys.iter().any(|key| adopt.is_pending(key)) {
            return Err(if head.word(0) == b"publish" { self.direct_publish(head, session) } else { Way::Adopted });
        }

        let has_few_words = head.words <= limits.request_elements as u64;
        let Some(words) = has_few_words.then(|| words_in(inspected)).flatten() else {
            if has_few_words && may_grow {
                return Err(Way::Step(RelayStep::ReadMore));
            }
            let passage = Passage::Refused(CommandError::AdoptedKeysUnseen(limits.request_bytes));
            return Ok(Request::new(keys, has_unseen_keys, passage));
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
            self.pending_keys().new_script = Some(digest);
            is_new = true;
        }
        let was_asking = std::mem::take(&mut self.pending_keys().is_asking_for_script);
        if (is_new || was_asking) && self.awaits_script(adopt, inspected, session.service) {
            self.pending_keys().is_asking_for_script = true;
            return Err(Way::Step(RelayStep::Wait));
        }

        let checked = match passage {
            Passage::Unseen(_) => self.check_unseen(adopt, &words, session),
            _ => self.check_context(&passage, session),
        };
        Ok(Request::new(keys, has_unseen_keys, checked.map_or_else(Passage::Refused, |()| passage)))
    }

    /// Checks what does not depend on an unseen script's text: its lock's name and database, and its user's rights.
    fn check_unseen(&self, adopt: &Adopt, words: &[Bytes], session: &SessionView<'_>) -> Result<(), CommandError> {
        let service = session.service;
        let codes = adopt.read_all(words, service.limits.key_bytes, &service.scripts)?;
        for code in codes.iter().filter(|code| code.name != "evalsha_ro") {
            self.check_name(&code.resource, None, service, service.clock.now());
        }
        session.connection.authorize(|rights| rights.check_adopted(&codes))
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
    pub(super) fn check_context(&self, passage: &Passage, session: &SessionView<'_>) -> Result<(), CommandError> {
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

    /// Decides the way of a request outside a transaction.
    fn direct_alone(
        &mut self,
        adopt: &Adopt,
        mut request: Request,
        input: &[u8],
        head: &Head,
        session: &SessionView<'_>,
    ) -> Way {
        match &request.passage {
            Passage::Guarded(_) => return Way::Adopted,
            // The key is watched already.
            Passage::Unguarded(_) if self.watched_pending().is_some() && head.word(0) == b"watch" => {
                return Way::Relayed;
            }
            _ => {}
        }
        let Some(patterns) = request.unset_patterns(adopt, session.service) else { return Way::Adopted };

        let has_code = !request.passage.codes().is_empty();
        let may_relay = if !has_code && may_take_lock(head) {
            self.may_wrap(&request, session).map(|may_wrap| {
                let is_flagged = head.word(0).starts_with(b"eval")
                    && words_in(input).is_some_and(|words| has_dragonfly_flags(&words, &session.service.scripts));
                if !may_wrap || is_flagged {
                    request.enclosed = self.enclose(&request, &patterns, input, session.service);
                }
                if may_wrap && request.enclosed.is_none() {
                    request.to_watch = Some(patterns);
                }
                may_wrap || request.enclosed.is_some()
            })
        } else {
            // If the switch cannot be read, code has the guard to fall back on.
            self.read_switches(patterns, &request, session).map(|is_unset| is_unset.unwrap_or(!has_code))
        };
        match may_relay {
            Ok(true) => {
                self.pending_keys().cleared = Some(request);
                Way::Relayed
            }
            Ok(false) => Way::Adopted,
            Err(way) => way,
        }
    }

    /// Returns whether the switches of `patterns` are unset, or `None` if the upstream does not show them. Fails while the
    /// request must wait for that.
    pub(super) fn read_switches(
        &mut self,
        patterns: Vec<Bytes>,
        request: &Request,
        session: &SessionView<'_>,
    ) -> Result<Option<bool>, Way> {
        // Earlier lock code may yet find that its lock has moved.
        if session.in_flight > 0 {
            return Err(self.wait());
        }

        let is_settled = self.is_settled();
        let client = self.probe_options();
        let pending = self.pending_keys();
        if let Lookup::Done(is_unset) = std::mem::take(&mut pending.lookup) {
            pending.fresh.retain(|_| is_unset == Some(true));
            return Ok(is_unset);
        }

        let missing: Vec<Bytes> = patterns.into_iter().filter(|pattern| !pending.fresh.contains(pattern)).collect();
        let deleted = request.deleted_locks();
        if missing.is_empty() && deleted.is_empty() {
            return Ok(Some(true));
        }

        if is_settled {
            pending.fresh.extend(missing.iter().cloned());
            let switches = Arc::clone(&session.service.switches);
            pending.lookup = Lookup::Running(tokio::spawn(async move {
                let read = Arc::clone(&switches).read_on_upstream(missing, client.clone());
                tokio::join!(read, switches.check_expiries(&deleted, &client)).0
            }));
        }
        Err(self.wait())
    }

    /// Returns whether a request can be wrapped in a transaction. Fails with its way if it must wait, or is answered here.
    fn may_wrap(&mut self, request: &Request, session: &SessionView<'_>) -> Result<bool, Way> {
        if !self.can_accept_local(session) || session.in_flight > 0 {
            return Err(self.wait());
        }
        if let Passage::Unseen(digest) = request.passage {
            self.ask_for_text(digest, request, session)?;
        }

        // EXEC would end the client's own WATCH, and the proxy needs the replies.
        let is_plain = self.mode.state() == ConnectionState::Normal && !self.mode.has_lost_count();
        let was_refused = std::mem::take(&mut self.pending_keys().next_watch) == SwitchWatch::Refused;
        Ok(is_plain && !was_refused && !self.client_state.is_watching())
    }

    /// Returns the script call that replaces the request at the start of `input`, if there is one.
    fn enclose(&mut self, request: &Request, patterns: &[Bytes], input: &[u8], service: &Service) -> Option<BytesMut> {
        let Passage::Refused(refusal) = &request.passage else { return None };
        let would_run = matches!(self.mode.state(), ConnectionState::Normal | ConnectionState::Muted);
        let words = words_in(input.get(..service.limits.request_bytes).unwrap_or(input)).filter(|_| would_run)?;

        let mut keys = Vec::new();
        touches(input, words.len() as u64, |key| {
            keys.push(Bytes::copy_from_slice(key));
            false
        });
        let switches: Vec<Bytes> = patterns.iter().map(|pattern| switch_key(pattern)).collect();
        let enclosed = enclose(&words, &keys, &switches, refusal, &service.scripts)?;
        if let [name, text, ..] = &words[..]
            && name.eq_ignore_ascii_case(b"eval")
            && self.mode.state() == ConnectionState::Normal
        {
            self.load_script(text, service);
        }

        let mut encoded = BytesMut::new();
        encode_request(&enclosed.iter().map(Bytes::as_ref).collect::<Vec<_>>(), &mut encoded);
        Some(encoded)
    }

    /// Returns what is to be sent in place of the cleared request.
    pub(super) fn take_enclosed(&mut self) -> Option<BytesMut> {
        self.pending.as_mut()?.cleared.as_mut()?.enclosed.take()
    }

    /// Answers one call of an unseen script with `NOSCRIPT`, if `adopt switch` is waiting for its text.
    fn ask_for_text(&mut self, digest: ScriptDigest, request: &Request, session: &SessionView<'_>) -> Result<(), Way> {
        let switches = &session.service.switches;
        if self.mode.state() != ConnectionState::Normal || !switches.may_ask_for(digest) {
            return Ok(());
        }

        let client = self.probe_options();
        let pending = self.pending_keys();
        match std::mem::take(&mut pending.lookup) {
            Lookup::Done(Some(false)) if switches.begin_asking_for(digest) => {
                self.gate = RequestGate::Skipping;
                Err(Way::Step(RelayStep::Event(no_script())))
            }
            Lookup::Done(_) => Ok(()),
            Lookup::Idle | Lookup::Running(_) => {
                let lookup = Arc::clone(switches).spares_scripts(request.keys.clone(), client);
                pending.lookup = Lookup::Running(tokio::spawn(lookup));
                Err(self.wait())
            }
        }
    }

    fn probe_options(&self) -> ConnectOptions {
        let credentials = self.client_state.identity().credentials.clone();
        ConnectOptions { credentials, database: self.selected, ..ConnectOptions::default() }
    }

    /// Notes the `EXEC` of a transaction that the proxy intercepts.
    pub(super) fn note_exec(&mut self, arrived: Option<Moment>, service: &Service) {
        let Some(pending) = &mut self.pending else { return };
        judge_transaction(std::mem::take(&mut pending.unjudged), service);
        if let Some(journal) = &mut pending.journal {
            journal.arrived = arrived;
        }
    }

    /// Forgets a transaction. Returns whether the switch has overtaken it.
    pub(super) fn end_transaction(&mut self) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        pending.unjudged.clear();
        pending.caching = None;
        pending.journal.take().is_some_and(|journal| journal.is_overtaken)
    }

    pub(super) fn wait(&mut self) -> Way {
        self.arm_reply_deadline();
        Way::Step(RelayStep::Wait)
    }

    /// Notes what a request that is being relayed means for a switch.
    pub(super) fn note_for_switch(&mut self, head: &Head, input: &[u8], service: &Service) {
        note_client_kind(head, input, service);
        self.note_sequence(head, service);
        self.note_caching(head, input);

        let cleared = self.pending.as_mut().and_then(|pending| pending.cleared.take());
        let Some(Request { keys, has_unseen_keys, passage, to_watch, .. }) = cleared else {
            if head.word(0) != b"multi" {
                self.begin_entry(|| Role::Other);
            }
            return;
        };
        let is_wrapped = std::mem::take(&mut self.pending_keys().next_watch) == SwitchWatch::Active;
        match (&passage, to_watch) {
            (Passage::Refused(error), _) if is_wrapped => {
                self.pending_keys().wrapped = Some(Wrapped::Refused(error.clone()));
            }
            (Passage::Unseen(digest), _) if is_wrapped => self.pending_keys().wrapped = Some(Wrapped::Unseen(*digest)),
            (_, Some(patterns)) => self.begin_entry(|| Role::Unguarded(patterns, passage.codes().to_vec())),
            (_, None) => self.begin_entry(|| Role::Other),
        }
        if self.mode.state() != ConnectionState::Transaction && head.word(0) == b"watch" {
            self.pending_keys().watched = keys.first().cloned();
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

    fn note_caching(&mut self, head: &Head, input: &[u8]) {
        if head.word(0) != b"client" {
            return self.use_up_caching();
        }

        // A queued one is in the journal.
        if self.journal().is_none()
            && let Some([_, subcommand, choice]) = words_in(input).as_deref()
            && subcommand.eq_ignore_ascii_case(b"caching")
        {
            self.pending_keys().caching = [&b"yes"[..], b"no"].into_iter().find(|it| choice.eq_ignore_ascii_case(it));
        }
    }

    /// Notes a command, after which a `CLIENT CACHING` no longer applies unless a transaction is open.
    pub(super) fn use_up_caching(&mut self) {
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.journal.is_none()) {
            pending.caching = None;
        }
    }

    fn keep_unjudged(&mut self, code: LockCode, service: &Service) -> Result<(), CommandError> {
        self.check_names(std::slice::from_ref(&code), service, service.clock.now());

        let mut unjudged = std::mem::take(&mut self.pending_keys().unjudged);
        unjudged.push(code);
        self.check_transaction_capacity(&unjudged)?;
        self.pending_keys().unjudged = unjudged;
        Ok(())
    }

    /// Notes the upstream's `NOSCRIPT`. A script that it has never run for this proxy gets that after the switch too.
    pub(super) fn note_missing_script(&mut self, digest: ScriptDigest, service: &Service) {
        if self.pending_keys().new_script.take() == Some(digest) {
            service.switches.forget_unseen(digest);
        }
    }

    /// Returns the patterns whose switches the next request must watch in a transaction of its own.
    pub(super) fn patterns_to_wrap(&self) -> Option<Vec<Bytes>> {
        let pending = self.pending.as_ref()?;
        let is_queued = self.mode.state() == ConnectionState::Transaction && pending.next_watch != SwitchWatch::Active;
        pending.cleared.as_ref().filter(|_| !is_queued)?.to_watch.clone()
    }

    /// Forgets the cleared request, which is not relayed after all.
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

    pub(super) fn pending_keys(&mut self) -> &mut PendingKeys {
        self.pending.get_or_insert_default()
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
    if asks_for_topology(head) {
        service.switches.note_all(|_, refusals| refusals.note(Cause::Cluster));
    }
    if !is_subscription(head) {
        return;
    }

    for word in words_in(input).iter().flatten().skip(1).filter(|word| word.len() <= service.limits.key_bytes) {
        service.switches.note_all(|pattern, refusals| refusals.note_subscription(word, pattern));
    }
}

pub(super) fn is_subscription(head: &Head) -> bool {
    matches!(head.word(0), b"subscribe" | b"psubscribe")
}

/// Whether the reply would tell a cluster client where the nodes are.
pub(super) fn asks_for_topology(head: &Head) -> bool {
    head.word(0) == b"cluster" && matches!(head.word(1), b"slots" | b"shards" | b"nodes")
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
