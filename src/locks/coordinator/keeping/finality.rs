//! Stops repairs in flight from reviving a token that has ended, in the cases that their own
//! [rules](RepairStep) do not cover: a slow release, the release of a lock that only a minority had, and a take-over.

use std::sync::Arc;
use std::time::Duration;

use crate::coordinator::acquire::{Attempt, KeyAttempt};
use crate::coordinator::deletes::WakeWaiters;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{Coordinator, NoQuorum};
use crate::lock::{DeleteReason, Moment, NodeId, NodeSet, Quorum, RepairStep, RepairVote, Resource, Token};
use crate::primary::{Count, SingleRound, operation};

/// Collects the primaries whose vote passes a test.
struct Confirmations<F> {
    nodes: NodeSet,
    answered: NodeSet,
    confirms: F,
}

impl<F> Confirmations<F> {
    fn new(confirms: F) -> Self {
        Self { nodes: NodeSet::EMPTY, answered: NodeSet::EMPTY, confirms }
    }
}

impl<F: Fn(NodeId, RepairVote) -> bool + Send + 'static> Count for Confirmations<F> {
    type Vote = RepairVote;

    fn count(&mut self, node: NodeId, vote: RepairVote, quorum: Quorum) -> bool {
        if vote != RepairVote::Unknown {
            self.answered.insert(node);
            if (self.confirms)(node, vote) {
                self.nodes.insert(node);
            }
        }
        self.nodes.len() >= quorum.needed()
    }
}

impl Coordinator {
    /// Completes a release that began at `started`, and has just deleted the lock on a quorum.
    pub(crate) async fn make_final(&self, resource: &Resource, token: &Token, started: Moment) -> Result<(), NoQuorum> {
        if !self.rules.bounds().outlasts_repairs(self.clock.now().since(started)) {
            return Ok(());
        }
        Box::pin(self.delete_and_bar(resource, token)).await
    }

    /// Completes the release of a lock that was deleted on a minority only, and is taken to have been held.
    pub(crate) async fn finish_minority_release(&self, resource: &Resource, token: &Token) -> Result<(), NoQuorum> {
        self.counters.minority_decisions.increment();
        self.delete_and_bar(resource, token).await
    }

    /// Deletes a lock, and waits until a quorum lacks it and has a tombstone.
    async fn delete_and_bar(&self, resource: &Resource, token: &Token) -> Result<(), NoQuorum> {
        let bar = RepairStep::bar(self.rules.bounds());
        let is_deleted = |_, vote: RepairVote| vote.left().is_none();
        let mut backoff = MembershipBackoff::default();

        loop {
            self.submit_releases(self.quorum().nodes(), (resource, token), DeleteReason::Requested, WakeWaiters::Yes);
            let round = self.submit_step((resource, token), bar, self.rules.node_timeout, is_deleted);
            let Err(reason) = self.confirmed(&round).await else { return Ok(()) };

            // A repair may have written between the delete and the tombstone.
            let was_overtaken = round.with(|votes| votes.answered.len()) >= round.quorum.needed();
            if !(was_overtaken || reason.is_transient()) || !backoff.pause().await {
                return Err(reason);
            }
        }
    }

    /// Completes an attempt that has won its locks, some of them by take-over.
    pub(crate) async fn revoke_repairs(&self, attempt: &Attempt) -> Result<(), NoQuorum> {
        let mut revoked = self.revoke_claims(attempt, |vote| vote.left().is_some()).await;
        if revoked.is_err() {
            // A granter has failed since. Another member can stand in if it has no previous token.
            revoked = self.revoke_claims(attempt, |vote| vote != RepairVote::Related).await;
        }
        revoked?;

        attempt.keys().filter(|key| key.round.took_over()).for_each(|key| self.announce_break(&key.resource));
        Ok(())
    }

    /// After a take-over, replaces the previous token on the primaries that have not confirmed the new one. If a link
    /// is down, this is sent when it reconnects.
    ///
    /// Otherwise no release would delete the old record: while the lock is held it would delay a refill, and afterwards
    /// it would be copied by one. This must run before the client receives the grant, so that the client's release is
    /// ordered after it.
    pub(crate) fn follow_up(&self, key: &KeyAttempt, token: &Token) {
        for (id, found) in key.round.follow_up() {
            let Ok(previous) = Token::of_record(found) else { continue };
            let successor = operation::Successor { token: token.clone(), ttl: Some(key.round.window.ttl) };
            self.replace_token(id, (&key.resource, &previous), successor);
        }
    }

    async fn revoke_claims(&self, attempt: &Attempt, may_stand_in: fn(RepairVote) -> bool) -> Result<(), NoQuorum> {
        let rounds = attempt.keys().filter(|key| key.round.took_over()).map(|key| {
            // This gives it a head start on a release through another proxy.
            self.follow_up(key, &attempt.token);
            let granted = key.round.granted();
            let timeout = self.attempt_timeout(key.round.window.ttl);
            let confirms = move |node, vote| granted.contains(node) || may_stand_in(vote);
            self.submit_step((&key.resource, &attempt.token), RepairStep::Revoke, timeout, confirms)
        });
        for round in rounds.collect::<Vec<_>>() {
            self.confirmed(&round).await?;
        }
        Ok(())
    }

    fn submit_step<F: Fn(NodeId, RepairVote) -> bool + Send + 'static>(
        &self,
        (resource, token): (&Resource, &Token),
        step: RepairStep,
        timeout: Duration,
        confirms: F,
    ) -> Arc<SingleRound<Confirmations<F>>> {
        let operation =
            |ticket| operation::Repair { resource: resource.clone(), token: token.clone(), step, id: 0, ticket };
        self.submit_to_all(|_| Confirmations::new(confirms), timeout, operation)
    }

    async fn confirmed<F>(&self, round: &SingleRound<Confirmations<F>>) -> Result<(), NoQuorum>
    where
        Confirmations<F>: Count,
    {
        let (nodes, answered) = round.answer(|votes| (votes.nodes, votes.answered)).await;
        if nodes.len() >= round.quorum.needed() { Ok(()) } else { Err(self.explain((answered, round.reasons()))) }
    }
}

#[cfg(test)]
mod tests;
