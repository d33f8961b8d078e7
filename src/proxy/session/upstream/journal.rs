//! A copy of a client's open transaction, from which it is queued again behind [a watch on the switch](super::switch_watch).
//!
//! If the switch then aborts the transaction, the client has not asked for that. So the transaction is queued once more, and its
//! lock code is held back as if the switch had come first.

use bytes::{Bytes, BytesMut};

use super::UpstreamRelay;
use super::adopting::LockTransaction;
use super::switch_watch::SwitchWatch;
use crate::command::adopt::LockCode;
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
    /// When the client's `EXEC` arrived.
    pub(super) arrived: Option<Moment>,
}

struct Entry {
    /// As it was sent to the upstream.
    request: BytesMut,
    role: Role,
}

/// What a switch means for a queued request.
pub(super) enum Role {
    /// It takes no lock, and is always relayed.
    Other,
    /// It runs inside the guard.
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
            (b"multi", 1) => {
                let is_recorded = !self.client_state.is_watching() && !service.switches.unset().is_empty();
                let mut journal =
                    if is_recorded { Journal::new(service.limits.request_bytes) } else { Journal::default() };
                journal.watch = std::mem::take(&mut self.pending_keys().next_watch);
                self.pending_keys().journal = Some(journal);
            }
            (b"exec" | b"discard" | b"reset", 1) => {
                self.end_transaction();
            }
            // Each database has a switch of its own.
            (b"select", _) => {
                if let Some(journal) = self.journal() {
                    journal.abandon();
                    journal.watch = SwitchWatch::Refused;
                }
            }
            _ => {}
        }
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

    fn journal(&mut self) -> Option<&mut Journal> {
        self.pending.as_mut()?.journal.as_mut()
    }
}

impl Journal {
    fn new(capacity_bytes: usize) -> Self {
        Self { entries: Some(Vec::new()), capacity_bytes, ..Self::default() }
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

    pub(super) fn requeue(&self, switches: &Switches) -> Requeued {
        let entries = self.entries.as_deref().unwrap_or_default();

        // The commands on one lock must keep their order, so all lock code is held back if any is.
        let is_overtaken = entries.iter().any(|entry| match &entry.role {
            Role::Unguarded(patterns, _) => self.watch != SwitchWatch::Active || !switches.are_unset(patterns),
            Role::Other | Role::Guarded(_) | Role::HeldBack(_) => false,
        });

        // Code that is held back runs inside one guard, so its lock cannot move between two commands.
        let may_move = |code: &LockCode| is_overtaken || switches.is_switched(code.resource.as_bytes());

        let mut requeued = Requeued::default();
        for Entry { request, role } in entries {
            match role {
                Role::HeldBack(codes) => requeued.hold_back(codes, self.arrived),
                Role::Unguarded(_, codes) if is_overtaken => requeued.hold_back(codes, self.arrived),
                Role::Guarded(code) if may_move(code) => {
                    requeued.hold_back(std::slice::from_ref(&**code), self.arrived)
                }
                Role::Guarded(code) => requeued.relay(request, Some(arriving(code, self.arrived))),
                Role::Other | Role::Unguarded(..) => requeued.relay(request, None),
            }
        }
        requeued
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
