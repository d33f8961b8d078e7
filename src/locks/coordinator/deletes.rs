//! Sends the deletes of a lock's records, for a release or for the withdrawal of a failed attempt.
//!
//! An attempt is withdrawn if it is not granted, has no validity left, or its client's connection fails before the
//! whole grant is written. The delete goes to every primary that was sent the request, and is retried across reconnects
//! until the ttl has certainly run out. A failed take-over that may have replaced a token is not withdrawn. Its records
//! expire, or are deleted as strays.

use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use super::Coordinator;
use crate::clock;
use crate::lock::{
    DeleteReason, NodeId, NodeSet, Quorum, ReleaseTally, ReleaseVerdict, ReleaseVote, Resource, SafetyBounds, Token,
    Ttl,
};
use crate::log::text;
use crate::primary::operation::ReclaimStep;
use crate::primary::{Count, NoVoteReasons, SingleRound, operation};

const LOG_TARGET: &str = "redlock_proxy::coordinator::release";

/// Whether deleting a lock's records wakes the clients that wait for the lock. It must if those records may have made
/// them see the lock as held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeWaiters {
    Yes,
    No,
}

/// A compare-and-delete of a lock's records.
#[derive(Debug, Clone)]
pub(crate) struct Delete {
    pub(crate) resource: Resource,
    pub(crate) token: Token,
    pub(crate) reason: DeleteReason,
    /// The ttl of the tombstones that it writes, if any.
    pub(crate) tombstone: Option<Ttl>,
    /// For how long it is retried on a member that has not confirmed it.
    pub(crate) retry_for: Duration,
    pub(crate) timeout: Duration,
    pub(crate) wake: WakeWaiters,
}

impl Count for ReleaseTally {
    type Vote = ReleaseVote;

    fn count(&mut self, node: NodeId, vote: ReleaseVote, _quorum: Quorum) -> bool {
        self.handle_vote(node, vote);
        self.poll().is_some()
    }
}

impl SingleRound<ReleaseTally> {
    pub(super) fn verdict(&self) -> impl Future<Output = ReleaseVerdict> {
        self.answer(|release| release.poll().unwrap_or(ReleaseVerdict::NoQuorum))
    }

    /// Returns the primaries that gave a usable reply, and the reasons why the others did not.
    pub(crate) fn report(&self) -> (NodeSet, NoVoteReasons) {
        (self.with(ReleaseTally::answered), self.reasons())
    }
}

impl Coordinator {
    /// Deletes the lock's records that hold `token`, at the request of its holder or an operator. Waits for the verdict,
    /// and returns it together with each primary's vote.
    pub(crate) async fn release_round(
        &self,
        resource: &Resource,
        token: &Token,
    ) -> (ReleaseVerdict, Arc<SingleRound<ReleaseTally>>) {
        self.delete_round(&self.requested_delete(resource, token)).await
    }

    /// Like `release_round`, for any delete.
    pub(super) async fn delete_round(&self, delete: &Delete) -> (ReleaseVerdict, Arc<SingleRound<ReleaseTally>>) {
        let (started, round) =
            clock::read_once(|| (self.clock.now(), self.submit_delete(NodeSet::ALL, delete, identity)));
        let verdict = round.verdict().await;
        self.log_release(&delete.resource, &delete.token, &round, started, verdict);
        (verdict, round)
    }

    /// Returns the delete of an ordinary release.
    pub(crate) fn requested_delete(&self, resource: &Resource, token: &Token) -> Delete {
        Delete {
            resource: resource.clone(),
            token: token.clone(),
            reason: DeleteReason::Requested,
            tombstone: None,
            // Until every record requested so far must have expired.
            retry_for: self.longest_short_record(),
            timeout: self.rules.node_timeout,
            wake: WakeWaiters::Yes,
        }
    }

    /// Sends a delete to the members among `targets`, and returns the round in which `count` collects their votes.
    pub(crate) fn submit_delete<C: Count<Vote = ReleaseVote>>(
        &self,
        targets: NodeSet,
        delete: &Delete,
        count: impl FnOnce(ReleaseTally) -> C,
    ) -> Arc<SingleRound<C>> {
        let Delete { ref resource, ref token, reason, tombstone, retry_for, timeout, wake } = *delete;
        self.before_delete(resource, token, reason);
        let quorum = self.quorum();
        let targets = targets.intersection(quorum.nodes().collect());
        let round = SingleRound::awaiting(targets, count(ReleaseTally::new(quorum)), quorum);

        let until = self.clock.now().after(retry_for);
        let notice = if wake == WakeWaiters::Yes { self.release_notice(resource) } else { None };
        let has_grace = self.set.has_grace();
        for (id, node) in self.nodes(quorum).filter(|(id, _)| targets.contains(*id)) {
            let mut ticket = Some(round.ticket(id));
            if has_grace && let Some(grace) = self.grace_of(id, token) {
                self.submit_reclaim(
                    id,
                    (resource, token),
                    (grace, ReclaimStep::End(ticket.take())),
                    self.rules.node_timeout,
                );
            }
            let resource = resource.clone();
            let token = token.clone();
            let notice = notice.clone();
            let release = operation::Release { resource, token, until, notice, successor: None, tombstone, ticket };
            node.submit(release.into(), timeout);
        }

        // Wake the head of the queue only now, so that its attempt is queued after the deletes.
        if wake == WakeWaiters::Yes {
            self.queues.released(resource);
        }
        round
    }

    /// Repeats a release on the members that lacked the record, since it may have overtaken another proxy's `SET` or
    /// repair.
    pub(super) fn delete_overtaken(self: &Arc<Self>, delete: Delete, round: Arc<SingleRound<ReleaseTally>>) {
        let coordinator = Arc::clone(self);
        tokio::spawn(self.clock.host(async move {
            round.complete().await;
            let lacking = round.with(|votes| votes.answered().without(votes.deleted()));
            coordinator.repeat_delete(lacking, &delete).await;
        }));
    }

    /// Waits for a write in flight, and sends a delete again. Returns the members that have confirmed it.
    pub(super) async fn repeat_delete(&self, targets: NodeSet, delete: &Delete) -> NodeSet {
        if targets.is_empty() {
            return targets;
        }

        tokio::time::sleep(SafetyBounds::PROMPT).await;
        let round = self.submit_delete(targets, &Delete { wake: WakeWaiters::No, ..delete.clone() }, identity);
        round.complete().await;
        round.with(ReleaseTally::answered)
    }

    /// Precedes every delete that the coordinator submits.
    fn before_delete(&self, resource: &Resource, token: &Token, reason: DeleteReason) {
        tracing::trace!(target: LOG_TARGET, key = text(resource.as_bytes()), ?reason, "delete");
        self.cancel_repair(resource, token);
    }

    /// Deletes the records with this `ttl` that an attempt or a lost lock may have left on `targets`. Those of a long lock are
    /// pursued for that long, since on a quorum they would pass for a holder's.
    pub(super) fn withdraw(
        &self,
        targets: NodeSet,
        (resource, token, ttl): (&Resource, &Token, Ttl),
        reason: DeleteReason,
        wake: WakeWaiters,
    ) {
        self.counters.withdrawals_sent.add(targets.len() as u64);
        self.log_withdrawal(targets, resource, token);
        self.pursue_releases(targets.iter(), (resource, token), reason, wake, ttl.as_duration());
    }

    pub(super) fn replace_token(
        &self,
        node: NodeId,
        (resource, token): (&Resource, &Token),
        successor: operation::Successor,
    ) {
        let release = operation::Release {
            resource: resource.clone(),
            token: token.clone(),
            until: self.clock.now().after(self.longest_short_record()),
            notice: None,
            successor: Some(Box::new(successor)),
            tombstone: None,
            ticket: None,
        };
        self.nodes[node.index()].submit(release.into(), self.rules.node_timeout);
    }

    /// Deletes the lock's record, if it holds `token`, on the primaries in `targets`. Does not wait for the replies.
    pub(crate) fn submit_releases(
        &self,
        targets: impl Iterator<Item = NodeId>,
        lock: (&Resource, &Token),
        reason: DeleteReason,
        wake: WakeWaiters,
    ) {
        self.pursue_releases(targets, lock, reason, wake, Duration::ZERO);
    }

    /// Likewise, and retries for `time`, or until every short record requested so far must have expired.
    fn pursue_releases(
        &self,
        targets: impl Iterator<Item = NodeId>,
        (resource, token): (&Resource, &Token),
        reason: DeleteReason,
        wake: WakeWaiters,
        time: Duration,
    ) {
        self.before_delete(resource, token, reason);
        let until = self.clock.now().after(time.max(self.longest_short_record()));
        let notice = if wake == WakeWaiters::Yes { self.release_notice(resource) } else { None };
        for id in targets {
            let resource = resource.clone();
            let token = token.clone();
            let notice = notice.clone();
            let release =
                operation::Release { resource, token, until, notice, successor: None, tombstone: None, ticket: None };
            self.nodes[id.index()].submit(release.into(), self.rules.node_timeout);
        }
        if wake == WakeWaiters::Yes {
            self.queues.released(resource);
        }
    }
}
