//! Deletes the records of a grant whose release has its promises, and leaves [tombstones](crate::coordinator::tombstones).
//!
//! The release is complete once a quorum has them: no rescue can then put the grant on a quorum again. Until then it may
//! lose to a re-entry, so its deletes spare later versions, and the blockers that may stand for those.
//!
//! The deletes are not retried once the release's promises have expired, since a rescued record could then reuse their
//! versions. A release cannot always delete immediately: the delete could reach one of two primaries with the record,
//! and the key be read as free, before the lock's delayed `SET` reaches the third and makes it held again.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use super::AdoptedLocks;
use super::last_write::WriteRound;
use super::patience::Answers;
use super::proposal::{Proposed, is_split};
use crate::coordinator::NoQuorum;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::deletes::Delete;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::tombstones::Confirmations;
use crate::lock::{AdoptedRecord, Moment, NodeSet, ReleaseTally, ReleaseVerdict, Resource, Token, Ttl};
use crate::primary::SingleRound;

/// The release of one version of a grant.
pub(super) struct Ending<'a> {
    pub(super) resource: &'a Resource,
    pub(super) latest: &'a AdoptedRecord,
    /// For how long the records keep the release's promises.
    left: Duration,
    tombstone: Ttl,
    /// The round in which this proxy took the grant, if that is its last write.
    take: Option<Arc<AcquireRound>>,
}

impl AdoptedLocks {
    /// Only if the release `is_first_ballot` is `left` known to apply to the silent members too. Otherwise one of them may
    /// have a renewal that has failed, or may lack one that has shortened the lock.
    pub(super) fn ending<'a>(
        &self,
        resource: &'a Resource,
        latest: &'a AdoptedRecord,
        left: Option<Duration>,
        is_first_ballot: bool,
    ) -> Ending<'a> {
        let is_long = left > Some(self.coordinator.longest_short_record());
        let tombstone = self.coordinator.tombstone_ttl(left.filter(|_| is_first_ballot || is_long));
        let last_write = self.last_writes.find(resource, self.coordinator.clock().now());
        let take = last_write.filter(|last| last.record.grant() == latest.grant()).and_then(|last| match last.round {
            WriteRound::Take(round) => Some(round),
            WriteRound::Accept(_) | WriteRound::Replace(_) => None,
        });
        Ending { resource, latest, left: left.unwrap_or(self.coordinator.longest_short_record()), tombstone, take }
    }

    /// Runs Paxos phase 2 for a release in one round trip instead of two: a primary accepts it by deleting its record, if
    /// that still has the promise for `ballot`.
    ///
    /// This requires that every primary has stored the lock's record. Otherwise a delete that reaches only some
    /// primaries could make the key look free, until a delayed `SET` of the original acquire completes a quorum again.
    pub(super) async fn delete_promised(
        self: &Arc<Self>,
        ending: &Ending<'_>,
        ballot: u32,
        give_up: Option<Moment>,
    ) -> Proposed {
        let started = self.coordinator.clock().now();
        let delete = self.delete_of(ending, &ending.latest.promising(ballot).token(), ending.left);
        let round = self.coordinator.submit_delete(NodeSet::ALL, &delete, identity);
        self.await_verdict(&round, give_up).await;
        let verdict = round.with(|votes| votes.clone().poll()).unwrap_or(ReleaseVerdict::NoQuorum);
        self.coordinator.log_release(ending.resource, &delete.token, &round, started, verdict);

        if verdict == ReleaseVerdict::Released {
            // The others may have missed the promise.
            self.coordinator.finish_deletes(
                self.last_delete(ending),
                round,
                ReleaseTally::deleted,
                ending.take.clone(),
            );
            return Proposed::Chosen(None);
        }

        let record = ending.latest.released(ballot);
        if round.with(|votes| is_split(votes.deleted(), votes.answered(), round.quorum)) {
            return Proposed::of_release(Box::pin(self.end_on_minority(ending)).await, record);
        }
        self.await_rest(&round, give_up).await;
        let had_no_effect = round.with(|it| it.deleted().is_empty() && it.answered().len() == round.quorum.total());
        if had_no_effect { Proposed::Lost } else { Proposed::of_release(Err(self.explain_round(&round)), record) }
    }

    /// Completes a release that some member has applied, although no quorum is known to.
    pub(super) async fn end_on_minority(self: &Arc<Self>, ending: &Ending<'_>) -> Result<(), NoQuorum> {
        self.coordinator.counters().minority_decisions.increment();
        self.end_grant(ending).await
    }

    /// Deletes the records, and waits until a quorum has tombstones.
    pub(super) async fn end_grant(self: &Arc<Self>, ending: &Ending<'_>) -> Result<(), NoQuorum> {
        let mut backoff = MembershipBackoff::default();
        loop {
            let round = self.submit_ending(ending);
            match self.await_ending(round, self.last_delete(ending), ending.take.clone()).await {
                Err(reason) if reason.is_transient() && backoff.pause().await => {}
                ended => return ended,
            }
        }
    }

    /// Completes a release that a quorum has accepted, since its proxy may have died. The deletes precede whatever this
    /// proxy submits next.
    pub(super) fn end_in_background(self: &Arc<Self>, ending: &Ending<'_>) {
        let locks = Arc::clone(self);
        let round = self.submit_ending(ending);
        let (last, take) = (self.last_delete(ending), ending.take.clone());
        tokio::spawn(self.coordinator.clock().host(async move { drop(locks.await_ending(round, last, take).await) }));
    }

    fn submit_ending(&self, ending: &Ending<'_>) -> Arc<SingleRound<Confirmations>> {
        // Once the promises have expired, a rescued leftover could reuse the versions that this deletes.
        let delete = self.delete_of(ending, &ending.latest.release_token(), ending.left);
        self.coordinator.submit_delete(NodeSet::ALL, &delete, Confirmations)
    }

    async fn await_ending(
        self: &Arc<Self>,
        round: Arc<SingleRound<Confirmations>>,
        last: Delete,
        take: Option<Arc<AcquireRound>>,
    ) -> Result<(), NoQuorum> {
        self.await_verdict(&round, None).await;
        if round.with(Answers::answered).len() < round.quorum.needed() {
            return Err(self.explain_round(&round));
        }

        self.coordinator.finish_deletes(last, round, ReleaseTally::answered, take);
        Ok(())
    }

    /// Returns the delete for whatever is left of a grant whose release is complete.
    fn last_delete(&self, ending: &Ending<'_>) -> Delete {
        self.delete_of(ending, &ending.latest.blocker().token(), ending.tombstone.as_duration())
    }

    /// Late votes count: an adopted lock's repair relies on ballots and tombstones, not on prompt releases.
    fn delete_of(&self, ending: &Ending<'_>, token: &Token, retry_for: Duration) -> Delete {
        Delete {
            tombstone: Some(ending.tombstone),
            retry_for,
            timeout: self.coordinator.late_timeout(),
            ..self.coordinator.requested_delete(ending.resource, token)
        }
    }
}
