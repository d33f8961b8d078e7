//! Decides the way of a request on pending keys inside a client's transaction.
//!
//! A lock must not move between two commands of a transaction, or a rival could take it there. So a lock's commands all go one way:
//!
//! - They are queued on the upstream, behind [a watch on the switch](super::switch_watch).
//! - Or they are held back, and run after `EXEC` inside one guard. What adoption refuses cannot be held back. Without
//!   the watch, it is queued only if it takes no lock.
//!
//! If one must be held back after another has been queued, the transaction is queued again from its [copy](super::journal)
//! without them. Without a copy, it is discarded.
//!
//! The upstream's `WATCH` of a lock does not extend to commands that are held back. If the switch is not watched too, the lock
//! may have one command, which is queued inside the guard.

use bytes::Bytes;

use super::pending::{Request, Way};
use super::switch_watch::{SwitchWatch, may_take_lock};
use super::{ReadFor, RelayEvent, RelayStep, RequestGate, SessionView, UpstreamRelay};
use crate::command::adopt::{Adopt, LockCode, Passage};
use crate::protocol::{Advance, Head, Reply, RequestDelimiter};
use crate::session::Service;
use crate::session::mode::ConnectionState;

impl UpstreamRelay {
    pub(super) fn direct_queued(
        &mut self,
        adopt: &Adopt,
        request: Request,
        head: &Head,
        session: &SessionView<'_>,
    ) -> Way {
        if !self.can_accept_local(session) || session.in_flight > 0 {
            return self.wait();
        }

        let is_named = |code: &LockCode| request.keys.iter().any(|key| key == code.resource.as_bytes());
        let is_held_back = self
            .transaction_locks()
            .iter()
            .any(|code| code.name != "publish" && (request.has_unseen_keys || is_named(code)));
        let Some(patterns) = request.unset_patterns(adopt, session.service) else {
            return self.direct_unwatched(&request, head, session);
        };

        // After an error, Dragonfly runs a request immediately.
        let has_failed = self.mode.is_poisoned() || self.pending_keys().has_queued_error;
        let has_code = !request.passage.codes().is_empty();
        let is_harmless = !has_code && !may_take_lock(head);
        if is_held_back && (has_code || !has_failed) {
            return self.direct_unwatched(&request, head, session);
        }
        if has_failed {
            if is_harmless && !is_held_back {
                return match self.read_switches(patterns.clone(), &request, session) {
                    Ok(Some(false)) => self.skip_doomed(),
                    Ok(_) => self.queue_unchanged(request, patterns),
                    Err(way) => way,
                };
            }
            return if has_code && self.watched_pending().is_none() { Way::Adopted } else { self.skip_doomed() };
        }

        match self.watch_queued(session.service) {
            SwitchWatch::Absent => return Way::Step(RelayStep::Wait),
            SwitchWatch::Refused if is_harmless => return self.direct_harmless(request, patterns, head, session),
            SwitchWatch::Refused => return self.direct_unwatched(&request, head, session),
            SwitchWatch::Active => {}
        }

        if !can_queue_guard(&request.passage) {
            return self.queue_unchanged(request, patterns);
        }
        self.note_queued(&request);
        Way::Step(self.begin_reading(ReadFor::Guarded(SwitchWatch::Active)))
    }

    /// Decides the way of an unsupported request that takes no lock, if the switch cannot be watched.
    fn direct_harmless(
        &mut self,
        request: Request,
        patterns: Vec<Bytes>,
        head: &Head,
        session: &SessionView<'_>,
    ) -> Way {
        // It would run although the watched lock has moved.
        if self.watched_pending().is_some() {
            return self.direct_unwatched(&request, head, session);
        }

        match self.read_switches(patterns.clone(), &request, session) {
            Ok(Some(false)) => self.direct_unwatched(&request, head, session),
            Ok(_) => self.queue_unchanged(request, patterns),
            Err(way) => way,
        }
    }

    fn queue_unchanged(&mut self, mut request: Request, patterns: Vec<Bytes>) -> Way {
        self.note_queued(&request);
        request.to_watch = Some(patterns);
        self.pending_keys().cleared = Some(request);
        Way::Relayed
    }

    /// Decides the way of a request that cannot be queued behind the watch.
    fn direct_unwatched(&mut self, request: &Request, head: &Head, session: &SessionView<'_>) -> Way {
        let has_queued = self.has_queued(request.keys.iter().map(AsRef::as_ref));
        if self.watched_pending().is_none() {
            let can_requeue = has_queued && self.can_requeue();
            return if can_requeue { Way::Step(self.hold_all_back()) } else { Way::Adopted };
        }

        if let Passage::Refused(error) = &request.passage {
            return Way::Step(self.refuse_unread(session, head, error.clone()));
        }
        if has_queued || !can_queue_guard(&request.passage) {
            self.note_overtaken();
            return self.skip_doomed();
        }
        self.note_queued(request);
        Way::Step(self.begin_reading(ReadFor::Guarded(SwitchWatch::Absent)))
    }

    /// Holds back a `PUBLISH` that the upstream would run although the watched lock has moved.
    pub(super) fn direct_publish(&mut self, head: &Head, session: &SessionView<'_>) -> Way {
        let is_queued = self.mode.state() == ConnectionState::Transaction && head.words == 3;
        let Some(watched) = self.watched_pending().filter(|_| is_queued) else { return Way::Adopted };

        let is_switched = session.service.switches.is_switched(watched);
        if !is_switched && self.journal().is_some_and(|journal| journal.watch == SwitchWatch::Active) {
            return Way::Adopted;
        }
        Way::Step(self.read_when_settled(session, ReadFor::Adopted))
    }

    /// Holds the lock code back before the request on other keys at the start of `input` would outgrow the transaction's copy.
    /// The switch could otherwise abort a transaction that cannot run again.
    pub(super) fn keep_copy_complete(
        &mut self,
        input: &[u8],
        head: &Head,
        session: &SessionView<'_>,
    ) -> Option<RelayStep> {
        let capacity_bytes = self.journal()?.capacity_for_lock_code()?;
        if matches!(head.word(0), b"exec" | b"discard") {
            return None;
        }

        let fitting = input.get(..capacity_bytes).unwrap_or(input);
        if RequestDelimiter::new(usize::MAX).advance(fitting) != Advance::Incomplete {
            return None;
        }
        if input.len() < capacity_bytes {
            return Some(RelayStep::ReadMore);
        }

        if !self.can_accept_local(session) {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }
        self.can_requeue().then(|| self.hold_all_back())
    }

    /// Discards the transaction if `codes`, which are being held back, would leave a gap after its queued commands.
    pub(super) fn discard_if_split(&mut self, codes: &[LockCode], service: &Service) {
        let keys = codes.iter().map(|code| code.resource.as_bytes());
        if self.has_queued(keys.clone()) {
            let is_switched = keys.into_iter().any(|key| service.switches.is_switched(key));
            if is_switched && self.client_state.is_watching() {
                self.note_overtaken();
            }
            self.mode.poison();
        }
    }

    fn note_overtaken(&mut self) {
        if let Some(journal) = self.journal() {
            journal.is_overtaken = true;
        }
    }

    /// Answers a request without queuing it, and discards its transaction.
    fn skip_doomed(&mut self) -> Way {
        self.mode.poison();
        self.gate = RequestGate::Skipping;
        Way::Step(RelayStep::Event(RelayEvent::Reply(Reply::Status("QUEUED".into()))))
    }
}

/// Whether a request can be queued inside the guard. Dragonfly refuses a queued guard with undeclared keys.
pub(super) fn can_queue_guard(passage: &Passage) -> bool {
    matches!(passage.codes(), [code] if code.name != "watch" && !code.has_global_guard())
}
