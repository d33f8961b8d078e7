//! Starts a renewal or a release from the record that this proxy last wrote, which saves the read.
//!
//! To Paxos that record is just an old read: the promise compares it, and fails without effect if it is outdated. No
//! reply depends on it unless the proposal is chosen.
//!
//! A release could skip the promises too, under a ballot 0 that belongs to the granting proxy. But if its record is outdated, it
//! then leaves a tombstone on a member that lags, and the live grant on a bare majority.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::AdoptedLocks;
use super::age::Subject;
use super::proposal::{Proposal, Proposed, RevisionTally, Source};
use super::recent::Entry;
use super::renewing_take::is_due;
use super::{Execution, Tried};
use crate::adopt::Consulted;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::{ClientPresence, ValidityWindow};
use crate::limits::ADOPTED_ACQUIRE_MS;
use crate::lock::{AcquireVote, AdoptedRecord, GrantState, Moment, Quorum, Resource};
use crate::primary::SingleRound;

/// A record that this proxy has written on a quorum.
#[derive(Clone)]
pub(super) struct LastWrite {
    pub(super) record: AdoptedRecord,
    pub(super) window: ValidityWindow,
    pub(super) round: WriteRound,
    pub(super) grant_time: WriteTime,
    /// Whether a proposal has found a later record. The entry then only shows the grant's age.
    pub(super) is_outdated: bool,
    /// The connection whose command wrote it, once that has ended.
    pub(super) client: Weak<ClientPresence>,
}

/// When a record or its grant was written.
#[derive(Clone, Copy)]
pub(super) enum WriteTime {
    At(Moment),
    /// This proxy first renewed the grant for its holder then.
    Before(Moment),
}

impl WriteTime {
    pub(super) fn latest(self) -> Moment {
        let (Self::At(time) | Self::Before(time)) = self;
        time
    }
}

/// The round that wrote a record. Its last votes arrive after the reply.
#[derive(Clone)]
pub(super) enum WriteRound {
    Take(Arc<AcquireRound>),
    Accept(Arc<SingleRound<RevisionTally>>),
    /// It has kept the expiry, which this proxy therefore knows only roughly.
    Replace(Quorum),
}

impl LastWrite {
    pub(super) fn new(record: AdoptedRecord, window: ValidityWindow, round: WriteRound, grant_time: WriteTime) -> Self {
        Self { record, window, round, grant_time, is_outdated: false, client: Weak::new() }
    }
}

impl Entry for LastWrite {
    fn record(&self) -> &AdoptedRecord {
        &self.record
    }

    fn expires(&self) -> Moment {
        self.window.started.after(self.window.ttl.as_duration())
    }
}

impl WriteRound {
    fn quorum(&self) -> Quorum {
        match self {
            Self::Take(round) => round.quorum,
            Self::Accept(round) => round.quorum,
            Self::Replace(quorum) => *quorum,
        }
    }

    /// Whether every member has stored the record.
    pub(super) fn is_everywhere(&self) -> bool {
        let stored = match self {
            Self::Take(round) => {
                round.quorum.nodes().filter(|node| matches!(round.vote(*node), Some(AcquireVote::Granted))).count()
            }
            Self::Accept(round) => round.with(|votes| votes.applied.len()),
            Self::Replace(_) => 0,
        };
        stored == self.quorum().total()
    }
}

impl AdoptedLocks {
    /// Remembers a new version of a grant.
    pub(super) fn note_write(
        &self,
        resource: &Resource,
        record: AdoptedRecord,
        window: ValidityWindow,
        round: WriteRound,
    ) {
        let last_writes = &self.last_writes;
        let has_same_holder = |last: &LastWrite| Subject::Grant.hash(&last.record) == Subject::Grant.hash(&record);
        let previous = last_writes.find(resource, window.started).filter(has_same_holder);
        let grant_time = previous.map_or(WriteTime::Before(window.started), |last| last.grant_time);
        last_writes.insert(resource, LastWrite::new(record, window, round, grant_time), window.started);
    }
}

impl Execution<'_> {
    /// Returns `Ok(None)` if the command needs a read, or the record is outdated.
    pub(super) async fn try_on_last_write(&mut self, last: &LastWrite) -> Tried {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        let now = coordinator.clock().now();
        let left_ms = last.window.validity(now).map_or(0, crate::lock::Validity::as_millis);
        let knows_expiry = !matches!(last.round, WriteRound::Replace(_));
        if !knows_expiry || left_ms <= ADOPTED_ACQUIRE_MS || last.round.quorum() != coordinator.quorum() {
            return Ok(None);
        }

        let state = GrantState::assumed(&last.record, Duration::from_millis(left_ms), last.round.quorum());
        // The promise does not compare the expiry.
        let Some(evaluated) = self.evaluate_grant(&state).ok().flatten().filter(|it| it.consulted < Consulted::Expiry)
        else {
            return Ok(None);
        };

        let Ok(Some(proposal @ (Proposal::Write(..) | Proposal::Release))) =
            self.proposal_for(&evaluated.change, &state)
        else {
            return Ok(None);
        };

        if self.is_renewing_take(&evaluated) && !is_due(&evaluated, &state) {
            return Ok(None);
        }
        self.guard = self.locks.proposals.try_lock(resource);
        if self.guard.is_none() {
            return Ok(None);
        }

        self.releases = matches!(proposal, Proposal::Release);
        let start_by = self.start_by(evaluated.count_change)?;
        match self.locks.propose(resource, &state, Source::LastWrite(&last.round, now), proposal, start_by).await? {
            Proposed::Lost => {
                self.locks.last_writes.update(resource, &last.record, |last| last.is_outdated = true);
                self.guard = None;
                Ok(None)
            }
            proposed => self.conclude(proposed, state.latest(), Some(evaluated)).await,
        }
    }
}
