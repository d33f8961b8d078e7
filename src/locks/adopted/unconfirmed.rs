//! Answers the rivals and readers of a grant that is not confirmed. In a crowd, their ballots would keep the holder from
//! releasing it.
//!
//! A reply may show only a chosen state. But a take that any holder would refuse shows none, so records on a quorum
//! suffice, as for `RLOCK`. Other commands have the grant confirmed, one at a time.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::proposal::{Proposal, Proposed, Source};
use super::{Execution, Served, Tried, Unserved};
use crate::adopt::{Consulted, Evaluated, KeyChange, holder_in};
use crate::coordinator::reads::Records;
use crate::lock::{AdoptedRecord, GrantState, Reading, SafetyBounds};
use crate::primary::SingleRound;

/// A result that holds once the grant of `record` has ended. Among short holds, each grant ends before a reply can show it.
pub(super) struct Fallback {
    record: AdoptedRecord,
    evaluated: Evaluated,
}

/// What a take knows about the holders that have refused its attempts.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Rivalry {
    #[default]
    None,
    /// The holder may be its own client.
    MetHolder,
    /// It was another client, or the key has been free since.
    Lost,
}

impl Execution<'_> {
    /// Returns the refusal by a grant that a read has found on a quorum, whichever of its values is chosen.
    pub(super) fn refusal_by_grant(&self, state: &GrantState) -> Option<Evaluated> {
        if state.shows_release() {
            return None;
        }

        let left_ms = self.locks.shown_ms(state);
        let refusal = self.refusal_by(state.latest().value(), left_ms)?;
        state.other_values().all(|value| self.refusal_by(value, left_ms).is_some()).then_some(refusal)
    }

    /// Tries to have the grant confirmed, for the next read to show.
    pub(super) async fn confirm(&mut self, state: &GrantState, read: &SingleRound<Records>) -> Tried {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        self.prepare_fallback(state);

        if self.may_propose(state, read).await? {
            // The turn lasts through the backoff after a lost ballot, or the next command would duel in its place.
            let Some(_turn) = self.locks.confirmations.try_lock(resource) else {
                self.guard = None;
                return self.pause().await.map(|()| None);
            };
            let proposed = self.locks.propose(resource, state, Source::Read(read), Proposal::Confirm, None).await?;
            if matches!(proposed, Proposed::Lost) {
                // The holder reads and proposes again in about the time that this command took for that.
                self.guard = None;
                let took = coordinator.clock().now().since(read.with(|records| records.asked));
                sleep((2 * took).min(SafetyBounds::PROMPT / 2)).await;
            }
            self.conclude(proposed, state.latest(), None).await?;
        }

        // A crowd that reads in turn would keep the holder from proposing.
        self.guard = None;
        Ok(None)
    }

    /// Takes the record that has won a race, and its ttl. Returns the refusal, unless that needs a read.
    pub(super) fn lose_to(&mut self, winner: Option<(Bytes, Duration)>) -> Option<Evaluated> {
        if self.taking.rivalry == Rivalry::None {
            self.taking.rivalry = Rivalry::MetHolder;
        }

        let (record, left) = winner?;
        let record = AdoptedRecord::parse(&record)?;
        if self.refusal_by(record.value(), 1).is_some() {
            self.taking.rivalry = Rivalry::Lost;
        }

        let state = GrantState::assumed(&record, left, self.coordinator.quorum());
        self.prepare_fallback(&state);
        self.refusal_by_grant(&state)
    }

    /// Refuses a take that has lost races until its time was up, as a holder that is about to expire would.
    pub(super) fn refuse_loser(&self, error: Unserved) -> Result<Served, Unserved> {
        if self.taking.rivalry == Rivalry::Lost
            && matches!(error, Unserved::Later(_))
            && !self.client.has_left()
            && let Ok(Evaluated { change: KeyChange::Take(value, _), .. }) = self.evaluate(None)
            && let Some(evaluated) = self.refusal_by(&[&value[..], b"?"].concat(), 1)
        {
            self.count_refusal();
            return Ok(Served { evaluated, lock: None, grant: None });
        }
        Err(error)
    }

    /// Returns the [`Fallback`], if `reading` shows that its grant has ended, and the command is no longer prompt.
    pub(super) fn fall_back(&mut self, reading: &Reading) -> Option<Evaluated> {
        let has_ended = reading.is_after(&self.taking.fallback.as_ref()?.record);
        let is_due = has_ended && self.is_late() && self.doubt.is_none();
        self.taking.fallback.take_if(|_| is_due).map(|it| it.evaluated)
    }

    fn is_late(&self) -> bool {
        self.coordinator.clock().now().since(self.patience.began) > SafetyBounds::PROMPT
    }

    /// A refusal may name a grant that was withdrawn. So it is only for a take that still misses grants when it is late,
    /// and not for one that was merely delayed.
    fn prepare_fallback(&mut self, state: &GrantState) {
        let is_needed = self.code.is_read_only() || self.is_late();
        if let Some(evaluated) = is_needed.then(|| self.result_after_end(state)).flatten() {
            self.taking.fallback = Some(Box::new(Fallback { record: state.latest().clone(), evaluated }));
        }
    }

    /// A read takes effect between the grant and the next. A rival is refused by it, since no client can rely on it any more.
    fn result_after_end(&self, state: &GrantState) -> Option<Evaluated> {
        let record = state.latest();
        if self.code.watch.is_some() {
            return None;
        }

        let on_free = self.evaluate(None).ok()?;
        match &on_free.change {
            KeyChange::Nothing if self.code.is_read_only() => Some(on_free),
            KeyChange::Take(value, _) if record.version() == 0 && holder_in(value) != holder_in(record.value()) => {
                self.evaluate_grant(state).ok()?.filter(|it| it.change == KeyChange::Nothing)
            }
            _ => None,
        }
    }

    fn refusal_by(&self, value: &[u8], left_ms: u64) -> Option<Evaluated> {
        if self.code.watch.is_some() || self.doubt.is_some() {
            return None;
        }

        // A transaction's other commands may be plain reads.
        let refusal = self.code.refusal_by(value, left_ms, self.coordinator.wall_clock_ms());
        refusal.filter(|it| it.replies.len() == 1 || it.consulted <= Consulted::Existence)
    }
}
