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

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::proposal::Proposed;
use super::{Execution, OUTDATED, Tried, unchanged};
use crate::adopt::{Evaluated, HeldKey, KeyChange};
use crate::coordinator::acquire::contest::record_id;
use crate::coordinator::keeping::repair::{Repairable, complete_or};
use crate::coordinator::reads::Records;
use crate::limits::REPAIR_DELAY;
use crate::lock::{AdoptedRecord, Moment, Revision, SafetyBounds};
use crate::primary::SingleRound;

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

impl Execution<'_> {
    /// Takes an inconclusive read. Returns `None` if it shows no such grant, or if waiting has not helped.
    pub(super) async fn try_on_minority(
        &mut self,
        read: &SingleRound<Records>,
        mut grants: Vec<(AdoptedRecord, Duration)>,
    ) -> Option<Tried> {
        let now = self.coordinator.clock.now();
        if grants.is_empty() {
            return None;
        }

        let asked = read.with(|records| records.asked);
        grants.retain(|(record, _)| self.is_lasting(record, asked));
        if let Some(tried) = self.answer_without_quorum(&grants, read).await {
            return Some(tried);
        }

        if !self.deadlines.await_rescue(now) {
            return None;
        }
        if grants.is_empty() {
            sleep(self.backoff.next_delay().min(REPAIR_DELAY / 2)).await;
            return Some(self.check_client().map(|()| None));
        }

        self.note_delay();
        for (record, _) in grants {
            let coordinator = Arc::clone(self.coordinator);
            Repairable { coordinator, resource: self.code.resource.clone(), token: record.token() }.rescue();
        }
        sleep(REPAIR_DELAY / 2).await;
        Some(self.check_client().map(|()| None))
    }

    /// Whether `record` is known not to be an attempt in flight.
    fn is_lasting(&mut self, record: &AdoptedRecord, asked: Moment) -> bool {
        let id = record_id(record.as_bytes());
        let seen = &mut self.candidates.seen;
        let since = seen.iter().find_map(|(other, since)| (*other == id).then_some(*since));
        if since.is_none() {
            seen.push((id, asked));
        }

        let lasting = &self.coordinator.hints.lasting;
        if since.is_some_and(|since| asked.since(since) >= SafetyBounds::PROMPT) {
            lasting.insert(id);
        }
        lasting.contains(id) || self.patience.has_written(record)
    }

    async fn answer_without_quorum(
        &mut self,
        grants: &[(AdoptedRecord, Duration)],
        read: &SingleRound<Records>,
    ) -> Option<Tried> {
        if self.code.watch.is_some() || self.doubt.is_some() {
            return None;
        }

        let mut refusal = None;
        for (record, left) in grants {
            let evaluated = self.evaluate_on(record.value(), *left).filter(|_| !record.is_released())?;
            if evaluated.change == KeyChange::Release {
                return Some(self.release_minority(record, read, evaluated).await);
            }
            if !self.is_rivals(&evaluated, record, *left) {
                return None;
            }
            refusal = Some(evaluated);
        }

        let refusal = refusal?;
        self.coordinator.counters.minority_decisions.increment();
        Some(Ok(unchanged(refusal)))
    }

    async fn release_minority(
        &mut self,
        record: &AdoptedRecord,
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
        let released = record.released(record.next_ballot().unwrap_or(record.promised()));
        let answered = read.with(|records| records.inspect.answered());
        let round = coordinator.submit_revision(resource, read.quorum, coordinator.clock.now(), |node| {
            answered.contains(node).then(|| Revision::Replace { found: record.clone(), record: released.clone() })
        });

        complete_or(&round, |votes| !votes.applied.is_empty()).await;
        if round.with(|votes| votes.applied.is_empty()) {
            let has_changed = round.with(|votes| votes.rejected) == answered;
            return if has_changed { Ok(None) } else { Err(coordinator.explain_round(&round).into()) };
        }

        coordinator.finish_minority_release(resource, &released.token()).await?;
        self.conclude(Proposed::Chosen(None), record, Some(evaluated)).await
    }

    /// Whether `evaluated` refuses an acquisition whoever the holder is, or would be the same on a free key.
    fn is_rivals(&self, evaluated: &Evaluated, record: &AdoptedRecord, left: Duration) -> bool {
        let left_ms = self.coordinator.usable_ms(Some(left));
        self.code.refusal_by(record.value(), left_ms, self.coordinator.wall_clock_ms()).is_some()
            || self.is_same_on_free(evaluated)
    }

    fn evaluate_on(&self, value: &[u8], left: Duration) -> Option<Evaluated> {
        let held = HeldKey::by_value(Bytes::copy_from_slice(value), self.coordinator.usable_ms(Some(left)));
        self.evaluate(Some(&held)).ok()
    }
}
