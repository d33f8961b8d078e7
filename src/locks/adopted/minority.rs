//! Runs lock code on a grant that may be held, although no quorum is known to have it.
//!
//! A race's winner has a bare majority until its repair, so one failure leaves it on a minority. A release that missed a
//! member looks the same, but only after a second failure. So the grant is taken to be held:
//!
//! | a command that | |
//! |---|---|
//! | releases it | deletes its records and blockers |
//! | is a rival's | is told that the lock is held |
//! | changes it otherwise, or shows it | has it rescued, and then needs a quorum like any other |
//!
//! A grant with a tombstone is never rescued, and answers for no other. By itself it still refuses rivals, since its release
//! may have lost.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::AdoptedLocks;
use super::proposal::{Proposed, Source};
use super::{Execution, OUTDATED, Tried, unchanged};
use crate::adopt::{Evaluated, HeldKey, KeyChange, LockCode};
use crate::coordinator::acquire::contest::record_id;
use crate::coordinator::keeping::repair::{Repairable, complete_or};
use crate::coordinator::reads::Records;
use crate::limits::{EARLY_RESCUE_DELAY, REPAIR_DELAY};
use crate::lock::{AdoptedRecord, InspectTally, KeyState, Moment, Quorum, Resource, Revision, SafetyBounds};
use crate::primary::{LockNode, SingleRound, Voters};

/// The grants that a command has found on a minority.
#[derive(Default)]
pub(super) struct Candidates {
    /// Each one's ID, and when it was first seen.
    seen: Vec<(u64, Moment)>,
}

impl Candidates {
    pub(super) fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }
}

/// One such grant in one read.
struct Candidate {
    record: AdoptedRecord,
    left: Duration,
    effect: Effect,
    /// Whether it is known not to be an attempt in flight.
    is_lasting: bool,
    has_tombstone: bool,
}

/// What a command would do if this grant were the holder's.
enum Effect {
    Refusal(Evaluated),
    Release(Evaluated),
    NeedsQuorum,
}

impl AdoptedLocks {
    pub(super) fn rescue(self: &Arc<Self>, resource: &Resource, record: &AdoptedRecord) {
        Repairable { coordinator: Arc::clone(&self.coordinator), resource: resource.clone(), token: record.token() }
            .rescue();
    }

    /// A proposal would show the same need, but only after it has waited for the promises that such members keep.
    pub(super) fn rescue_from_read_only(
        self: &Arc<Self>,
        resource: &Resource,
        record: &AdoptedRecord,
        read: &SingleRound<Records>,
    ) {
        let refusing =
            self.coordinator.nodes(read.quorum).filter(|(_, node)| node.refuses_writes()).map(|(id, _)| id).collect();
        if Source::Read(read).is_in_every_quorum(refusing, record) {
            self.rescue(resource, record);
        }
    }

    /// Runs beside a change of a count, which has no time to find out that a member has failed before its rescue begins.
    pub(super) async fn rescue_early(self: &Arc<Self>, code: &LockCode, is_holders: &AtomicBool) -> Infallible {
        let is_silent = |node: &dyn LockNode| node.round_trip().is_none() || node.silent_for() >= REPAIR_DELAY;
        let is_own = |record: &AdoptedRecord| {
            let held = HeldKey::by_value(Bytes::copy_from_slice(record.value()), 1);
            let evaluated = code.evaluate(Some(&held), self.coordinator.wall_clock_ms());
            evaluated.is_ok_and(|it| matches!(it.change, KeyChange::Overwrite(..)))
        };

        // A member that refuses writes is not silent, so any delay counts. But a crowd of rivals would congest the links.
        let latest = Some(self.coordinator.clock().now().after(EARLY_RESCUE_DELAY));
        let is_late = || self.is_past(latest) && is_holders.load(Ordering::Relaxed);
        sleep(REPAIR_DELAY).await;
        while !is_late() && !self.coordinator.nodes(self.coordinator.quorum()).any(|(_, node)| is_silent(node.as_ref()))
        {
            sleep(REPAIR_DELAY / 2).await;
        }

        let read = self.coordinator.read_records(
            &code.resource,
            |seen, quorum| !exposed(seen, quorum).is_empty(),
            Voters::Sound,
        );
        for record in read.answer(|records| exposed(&records.inspect, read.quorum)).await {
            if is_own(&record) {
                self.rescue(&code.resource, &record);
            }
        }
        pending().await
    }
}

/// Returns the grants that may be held, but on no more than a bare majority.
fn exposed(seen: &InspectTally, quorum: Quorum) -> Vec<AdoptedRecord> {
    let is_exposed = |record: &AdoptedRecord| KeyState::lacking(seen, quorum, record).len() + 1 >= quorum.denying();
    KeyState::candidates(seen, quorum).into_iter().map(|(record, _)| record).filter(is_exposed).collect()
}

impl Execution<'_> {
    /// Takes an inconclusive read. Returns `None` if it shows no such grant, or if waiting has not helped.
    pub(super) async fn try_on_minority(
        &mut self,
        read: &SingleRound<Records>,
        grants: Vec<(AdoptedRecord, Duration)>,
    ) -> Option<Tried> {
        let now = self.coordinator.clock().now();
        if grants.is_empty() {
            return None;
        }

        let mut candidates = Vec::new();
        for (record, left) in grants {
            candidates.push(self.examine(record, left, read).await);
        }
        if candidates.iter().any(|it| !it.has_tombstone) {
            candidates.retain(|it| !it.has_tombstone);
        }

        if let Some(tried) = self.answer_without_quorum(&candidates, read).await {
            return Some(tried);
        }

        candidates.retain(|it| it.is_lasting);
        if !self.deadlines.await_rescue(now) || candidates.iter().any(|it| it.has_tombstone) {
            return None;
        }
        if candidates.is_empty() {
            sleep(self.backoff.next_delay().min(REPAIR_DELAY / 2)).await;
            return Some(self.check_client().map(|()| None));
        }

        self.note_delay();
        for candidate in candidates.iter().filter(|it| matches!(it.effect, Effect::NeedsQuorum)) {
            self.locks.rescue(&self.code.resource, &candidate.record);
        }
        sleep(REPAIR_DELAY / 2).await;
        Some(self.check_client().map(|()| None))
    }

    async fn examine(&mut self, record: AdoptedRecord, left: Duration, read: &SingleRound<Records>) -> Candidate {
        let is_lasting = self.is_lasting(&record, read.with(|records| records.asked));
        let may_answer = self.code.watch.is_none() && self.doubt.is_none() && !record.is_released();
        let effect = match self.evaluate_on(record.value(), left).filter(|_| may_answer) {
            Some(evaluated) if evaluated.change == KeyChange::Release => Effect::Release(evaluated),
            Some(evaluated) if self.is_rivals(&evaluated, &record, left) => Effect::Refusal(evaluated),
            _ => Effect::NeedsQuorum,
        };

        let lacking = read.with(|records| KeyState::lacking(&records.inspect, read.quorum, &record));
        let has_tombstone = is_lasting
            && !matches!(effect, Effect::Refusal(_))
            && self.coordinator.has_tombstone(lacking, &self.code.resource, &record.token()).await;
        Candidate { record, left, effect, is_lasting, has_tombstone }
    }

    fn is_lasting(&mut self, record: &AdoptedRecord, asked: Moment) -> bool {
        let id = record_id(record.as_bytes());
        let seen = &mut self.candidates.seen;
        let since = seen.iter().find_map(|(other, since)| (*other == id).then_some(*since));
        if since.is_none() {
            seen.push((id, asked));
        }

        let lasting = &self.coordinator.hints().lasting;
        if since.is_some_and(|since| asked.since(since) >= SafetyBounds::PROMPT) {
            lasting.insert(id);
        }
        lasting.contains(id) || self.patience.has_written(record)
    }

    /// Any of the `candidates` may be the holder's, so each must allow the reply.
    async fn answer_without_quorum(&mut self, candidates: &[Candidate], read: &SingleRound<Records>) -> Option<Tried> {
        let mut refusal = None;
        let mut releases = Vec::new();
        for candidate in candidates {
            match &candidate.effect {
                Effect::Refusal(evaluated) if candidate.is_lasting => refusal = Some(evaluated.clone()),
                Effect::Refusal(_) => {}
                Effect::Release(evaluated) if candidate.is_lasting => releases.push((candidate, evaluated)),
                Effect::NeedsQuorum if candidate.has_tombstone => refusal = Some(self.result_after_release(candidate)?),
                Effect::Release(_) | Effect::NeedsQuorum => return None,
            }
        }

        if let Some(((last, evaluated), others)) = releases.split_last() {
            for (other, evaluated) in others {
                match self.release_minority(other, read, (*evaluated).clone()).await {
                    Ok(Some(_)) => {}
                    failed => return Some(failed),
                }
            }
            return Some(self.release_minority(last, read, (*evaluated).clone()).await);
        }

        let refusal = refusal?;
        self.coordinator.counters().minority_decisions.increment();
        Some(Ok(unchanged(refusal)))
    }

    /// Returns the result beside a grant with a tombstone: a read shows no holder, and a take is refused as by a stranger.
    /// A renewal has none, since only a holder whose release has lost sends one.
    fn result_after_release(&self, Candidate { record, left, .. }: &Candidate) -> Option<Evaluated> {
        if self.code.watch.is_some() || self.doubt.is_some() {
            return None;
        }

        let on_free = self.evaluate(None).ok()?;
        match on_free.change {
            KeyChange::Nothing => (!self.changes(record.value())).then_some(on_free),
            _ => self.evaluate_on(&[record.value(), b"?"].concat(), *left).filter(|it| it.change == KeyChange::Nothing),
        }
    }

    async fn release_minority(
        &mut self,
        Candidate { record, left, .. }: &Candidate,
        read: &SingleRound<Records>,
        evaluated: Evaluated,
    ) -> Tried {
        if !self.is_meant_for(record, &evaluated.change).await {
            return Err(OUTDATED);
        }
        self.start_by(evaluated.count_change)?;

        // The record's holders are in every quorum, so replacing it unchanged defeats any other proposal. A silent member is
        // not asked, since it might apply the release after this try has been given up.
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        let released = record.released_on_minority();
        let answered = read.with(|records| records.inspect.answered());
        let replace = |node| {
            answered.contains(node).then(|| Revision::Replace { found: record.clone(), record: released.clone() })
        };

        // This round counts no quorum, so the missing member's return must not void it. A retry could not tell its effect.
        let round =
            self.locks.submit_revision_with(Voters::All, resource, read.quorum, coordinator.clock().now(), replace);

        complete_or(&round, |votes| !votes.applied.is_empty()).await;
        if round.with(|votes| votes.applied.is_empty()) {
            let has_changed = round.with(|votes| votes.rejected) == answered;
            return if has_changed { Ok(None) } else { Err(self.locks.explain_round(&round).into()) };
        }

        self.locks.end_on_minority(&self.locks.ending(resource, record, Some(*left), false)).await?;
        self.conclude(Proposed::Chosen(None), record, Some(evaluated)).await
    }

    /// Whether `evaluated` refuses an acquisition whoever the holder is, or would be the same on a free key.
    fn is_rivals(&self, evaluated: &Evaluated, record: &AdoptedRecord, left: Duration) -> bool {
        let left_ms = self.locks.usable_ms(Some(left));
        self.code.refusal_by(record.value(), left_ms, self.coordinator.wall_clock_ms()).is_some()
            || self.is_same_on_free(evaluated)
    }

    fn evaluate_on(&self, value: &[u8], left: Duration) -> Option<Evaluated> {
        let held = HeldKey::by_value(Bytes::copy_from_slice(value), self.locks.usable_ms(Some(left)));
        self.evaluate(Some(&held)).ok()
    }
}
