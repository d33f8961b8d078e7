//! A copy of a client's open transaction, from which it is queued again behind [a watch on the switch](super::switch_watch).
//!
//! If the switch then aborts the transaction, the client has not asked for that. So the transaction is queued once more, and its
//! lock code is held back as if the switch had come first.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::UpstreamRelay;
use super::adopting::LockTransaction;
use super::barrier::database_in;
use super::pending::Request;
use super::switch_watch::SwitchWatch;
use crate::command::adopt::LockCode;
use crate::limits::ADOPTED_QUEUED;
use crate::lock::Moment;
use crate::protocol::Head;
use crate::session::Service;
use crate::session::adopted::Switches;

#[derive(Default)]
pub(super) struct Journal {
    /// `None` if the transaction cannot be queued again.
    entries: Option<Vec<Entry>>,
    /// How many more bytes may be recorded.
    capacity_bytes: usize,
    pub(super) watch: SwitchWatch,
    /// The database in which the transaction has begun, if that is known.
    database: Option<u32>,
    queued: QueuedKeys,
    /// Whether the transaction is discarded with the reply of a failed `WATCH`, so that its client repeats it.
    pub(super) is_overtaken: bool,
    /// When the client's `EXEC` arrived.
    pub(super) arrived: Option<Moment>,
}

/// The pending keys of the requests that are queued on the upstream.
#[derive(Default)]
struct QueuedKeys {
    known: BTreeSet<Bytes>,
    /// Whether there may be others.
    is_partial: bool,
    /// Whether one of those requests could not be held back.
    has_refused: bool,
}

struct Entry {
    /// As it was sent to the upstream.
    request: BytesMut,
    role: Role,
}

/// What a switch means for a queued request.
pub(super) enum Role {
    /// It has no pending key, and is always relayed.
    Other,
    /// It is queued inside the guard.
    Guarded(Box<LockCode>),
    /// It runs without the guard while these patterns are unset. It has no code if adoption refuses it.
    Unguarded(Vec<Bytes>, Vec<LockCode>),
    /// It follows the upstream's part already.
    HeldBack(Vec<LockCode>),
}

/// A transaction as it is to be queued now.
#[derive(Default)]
pub(super) struct Requeued {
    pub(super) requests: Vec<BytesMut>,
    pub(super) transaction: LockTransaction,
    /// Whether adoption refuses one of its requests.
    pub(super) is_refused: bool,
}

impl UpstreamRelay {
    /// Notes a relayed request that begins or ends a transaction, or takes it to another database.
    pub(super) fn note_sequence(&mut self, head: &Head, service: &Service) {
        match (head.word(0), head.words) {
            (b"multi", 1) => self.begin_journal(service),
            (b"exec" | b"discard" | b"reset", 1) => {
                self.end_transaction();
            }
            (b"select", _) => self.note_select(database_in(head.word(1))),
            _ => {}
        }
    }

    fn begin_journal(&mut self, service: &Service) {
        let watch = std::mem::take(&mut self.pending_keys().next_watch);

        // The upstream has refused one of the two MULTIs, and either may begin the transaction.
        if let Some(journal) = self.journal() {
            journal.abandon();
            journal.watch = SwitchWatch::Refused;
            return;
        }

        let is_recorded = !self.client_state.is_watching() && !service.switches.unset().is_empty();
        let database = (!self.pending_keys().is_database_unknown).then(|| self.database());
        self.pending_keys().journal = Some(Journal {
            entries: is_recorded.then(Vec::new),
            capacity_bytes: service.limits.request_bytes,
            watch,
            database,
            ..Journal::default()
        });
    }

    /// Each database has a switch of its own, and only that of the transaction's first is watched.
    fn note_select(&mut self, database: Option<u32>) {
        let pending = self.pending_keys();
        match &mut pending.journal {
            None => pending.is_database_unknown = false,
            Some(journal) if database.is_some() && journal.database == database => {}
            Some(journal) => {
                journal.watch = SwitchWatch::Refused;
                pending.is_database_unknown = true;
            }
        }
    }

    /// Notes that `request` is about to be queued on the upstream.
    pub(super) fn note_queued(&mut self, request: &Request) {
        let Some(Journal { queued, .. }) = self.journal() else { return };
        queued.has_refused |= request.passage.codes().is_empty();
        queued.is_partial |= request.has_unseen_keys || queued.known.len() > ADOPTED_QUEUED;
        if !queued.is_partial {
            queued.known.extend(request.keys.iter().cloned());
        }
    }

    /// Whether the open transaction may have queued a request on one of `keys`.
    pub(super) fn has_queued<'a>(&mut self, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        self.journal().is_some_and(|it| it.queued.is_partial || keys.any(|key| it.queued.known.contains(key)))
    }

    /// Whether the open transaction can be discarded and queued again.
    pub(super) fn can_requeue(&mut self) -> bool {
        let is_sound = self.mode.is_plain_transaction() && !self.pending_keys().has_queued_error;
        is_sound && self.journal().is_some_and(|journal| journal.is_complete())
    }

    /// Begins the journal's entry for a request, if there is a journal.
    pub(super) fn begin_entry(&mut self, role: impl FnOnce() -> Role) {
        if let Some(journal) = self.journal() {
            journal.push(role());
        }
    }

    /// Appends bytes of that request, which are on their way to the upstream.
    pub(super) fn record(&mut self, bytes: &[u8]) {
        if let Some(journal) = self.journal() {
            journal.record(bytes);
        }
    }

    /// Records a guard. Those have limits of their own.
    pub(super) fn record_guard(&mut self, request: BytesMut, code: &LockCode) {
        if let Some(entries) = self.journal().and_then(|journal| journal.entries.as_mut()) {
            entries.push(Entry { request, role: Role::Guarded(Box::new(code.clone())) });
        }
    }

    pub(super) fn journal(&mut self) -> Option<&mut Journal> {
        self.pending.as_mut()?.journal.as_mut()
    }
}

impl Journal {
    /// Returns how many more bytes may be recorded, if the transaction has queued lock code and could hold all of it back.
    pub(super) fn capacity_for_lock_code(&self) -> Option<usize> {
        let can_hold_back = self.entries.is_some() && !self.queued.known.is_empty() && !self.queued.has_refused;
        can_hold_back.then_some(self.capacity_bytes)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.entries.is_some()
    }

    fn abandon(&mut self) {
        self.entries = None;
    }

    /// Begins the next request's entry.
    fn push(&mut self, role: Role) {
        if let Some(entries) = &mut self.entries {
            entries.push(Entry { request: BytesMut::new(), role });
        }
    }

    /// Appends to the current entry's request.
    fn record(&mut self, bytes: &[u8]) {
        let Some(entry) = self.entries.as_mut().and_then(|entries| entries.last_mut()) else { return };
        let Some(capacity_bytes) = self.capacity_bytes.checked_sub(bytes.len()) else { return self.abandon() };
        entry.request.extend_from_slice(bytes);
        self.capacity_bytes = capacity_bytes;
    }

    pub(super) fn requeue(&mut self, switches: &Switches) -> Requeued {
        let entries = self.entries.as_deref_mut().unwrap_or_default();

        // A lock's commands all go one way, and a command may have several locks.
        let is_watched = self.watch == SwitchWatch::Active;
        let is_overtaken = entries.iter().any(|entry| match &entry.role {
            Role::Unguarded(patterns, _) => !is_watched || !switches.are_unset(patterns),
            Role::Guarded(code) => !is_watched || switches.is_switched(code.resource.as_bytes()),
            Role::Other | Role::HeldBack(_) => false,
        });
        if is_overtaken {
            for entry in &mut *entries {
                entry.role.hold_back();
            }
            self.queued = QueuedKeys::default();
        }

        let mut requeued = Requeued::default();
        for Entry { request, role } in entries {
            match role {
                Role::HeldBack(codes) => requeued.hold_back(codes, self.arrived),
                Role::Guarded(code) => requeued.relay(request, Some(arriving(code, self.arrived))),
                Role::Other | Role::Unguarded(..) => requeued.relay(request, None),
            }
        }
        requeued
    }
}

impl Role {
    fn hold_back(&mut self) {
        match self {
            Self::Guarded(code) => *self = Self::HeldBack(vec![LockCode::clone(code)]),
            Self::Unguarded(_, codes) => *self = Self::HeldBack(std::mem::take(codes)),
            Self::Other | Self::HeldBack(_) => {}
        }
    }
}

impl Requeued {
    fn relay(&mut self, request: &BytesMut, guarded: Option<LockCode>) {
        self.requests.push(request.clone());
        self.transaction.note_queued(guarded);
    }

    fn hold_back(&mut self, codes: &[LockCode], arrived: Option<Moment>) {
        let codes = codes.iter().map(|code| arriving(code, arrived)).collect();
        self.is_refused |= self.transaction.queue(codes).is_err();
    }
}

fn arriving(code: &LockCode, arrived: Option<Moment>) -> LockCode {
    let mut code = code.clone();
    code.arrived = arrived;
    code
}
