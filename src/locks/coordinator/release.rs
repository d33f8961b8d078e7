//! Operations that delete records: RUNLOCK, RMUNLOCK, RBREAK, and the withdrawal of failed attempts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::acquire::KeyAttempt;
use super::reporting::holds::Releaser;
use super::retry::MembershipBackoff;
use super::{ClientPresence, Coordinator, LockSession, NoQuorum};
use crate::clock;
use crate::lock::{
    AdoptedRecord, DeleteReason, InspectTally, InspectVote, LockMode, LockState, NodeId, NodeSet, Quorum, ReleaseTally,
    ReleaseVerdict, ReleaseVote, Resource, SafetyBounds, Token,
};
use crate::log::text;
use crate::primary::operation::ReclaimStep;
use crate::primary::{Count, NoVoteReason, NoVoteReasons, SingleRound, Voters, operation};

const LOG_TARGET: &str = "redlock_proxy::coordinator::release";

/// The result of [`Coordinator::release`].
#[derive(Debug)]
pub enum Released {
    Released,
    NotHeld,
    NoQuorum(NoQuorum),
}

impl Released {
    fn verdict(&self) -> ReleaseVerdict {
        match self {
            Self::Released => ReleaseVerdict::Released,
            Self::NotHeld => ReleaseVerdict::NotHeld,
            Self::NoQuorum(_) => ReleaseVerdict::NoQuorum,
        }
    }
}

impl From<Result<(), NoQuorum>> for Released {
    fn from(deleted: Result<(), NoQuorum>) -> Self {
        deleted.map_or_else(Self::NoQuorum, |()| Self::Released)
    }
}

/// The result of [`Coordinator::release_several`].
#[derive(Debug)]
pub enum ReleasedSeveral {
    /// The number of locks that the token held and that were released.
    Released(usize),
    NoQuorum(NoQuorum),
}

/// Whether deleting a lock's records wakes the clients that wait for the lock. It must if those records may have made
/// them see the lock as held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WakeWaiters {
    Yes,
    No,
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
    pub(super) fn report(&self) -> (NodeSet, NoVoteReasons) {
        (self.with(ReleaseTally::answered), self.reasons())
    }
}

impl Coordinator {
    /// Releases the lock, and returns whether `token` held it. On unreachable primaries the delete is retried in the
    /// background.
    pub fn release(self: Arc<Self>, resource: Resource, token: Token) -> impl Future<Output = Released> {
        self.release_on(None, resource, token)
    }

    /// Like [`release`](Self::release), for the connection `caller`, on which a lost session lock stays lost.
    pub async fn release_on(
        self: Arc<Self>,
        caller: Option<Arc<LockSession>>,
        resource: Resource,
        token: Token,
    ) -> Released {
        let lease = self.lease_for(caller.as_deref(), &resource, &token);
        let renewed_elsewhere = (lease.is_none() && token.is_of_session()).then(|| resource.clone());
        if let Some(lease) = lease
            // End the lease before submitting anything, so that no renewal is queued after the release.
            && !self.end_lease(&lease)
            && self.is_lost_on(caller.as_deref(), &lease)
        {
            // Its records may have outlived its validity.
            self.withdraw(self.deletable(&lease), (&resource, &token), DeleteReason::Requested, WakeWaiters::Yes);
            self.counters.runlock_not_held.increment();
            return Released::NotHeld;
        }
        let released = self.release_records(resource, token, Releaser::Holder).await;
        if let Some(resource) = renewed_elsewhere.filter(|_| !matches!(released, Released::NotHeld)) {
            self.announce_break(&resource);
        }
        match &released {
            Released::Released => &self.counters.runlock_released,
            Released::NotHeld => &self.counters.runlock_not_held,
            Released::NoQuorum(_) => &self.counters.runlock_noquorum,
        }
        .increment();
        released
    }

    /// Releases all of these locks, and returns how many of them `token` held.
    pub async fn release_several(
        self: Arc<Self>,
        caller: Option<Arc<LockSession>>,
        resources: Arc<[Resource]>,
        token: Token,
    ) -> ReleasedSeveral {
        let releases = resources
            .iter()
            .map(|resource| Arc::clone(&self).release_on(caller.clone(), resource.clone(), token.clone()));
        let mut count = 0;
        let mut unsettled = None;
        for outcome in join_all(releases).await {
            match outcome {
                Released::Released => count += 1,
                Released::NotHeld => {}
                Released::NoQuorum(reason) => unsettled = unsettled.or(Some(reason)),
            }
        }
        unsettled.map_or(ReleasedSeveral::Released(count), ReleasedSeveral::NoQuorum)
    }

    /// Deletes the lock's records that hold `token`, and returns whether the token held the lock. For a session lock,
    /// the caller must already have stopped its renewal.
    pub(super) async fn release_records(
        self: &Arc<Self>,
        resource: Resource,
        token: Token,
        by: Releaser<'_>,
    ) -> Released {
        let started = self.clock.now();
        let is_own_grant = self.repairs.is_own_grant(&resource, &token);
        let (verdict, round) = self.release_round(&resource, &token).await;
        if !is_own_grant && verdict != ReleaseVerdict::NotHeld {
            self.delete_overtaken(&resource, &token, Arc::clone(&round));
        }
        if verdict == ReleaseVerdict::NoQuorum {
            let released = Box::pin(self.settle_release(&resource, &token, round)).await;
            self.note_release(&resource, token.as_bytes(), started, released.verdict(), by);
            return released;
        }

        self.note_release(&resource, token.as_bytes(), started, verdict, by);
        if verdict == ReleaseVerdict::NotHeld {
            return Released::NotHeld;
        }
        self.make_final(&resource, &token, started).await.into()
    }

    /// Repeats a release on the members that lacked the record, since it may have overtaken another proxy's `SET` or
    /// repair.
    pub(super) fn delete_overtaken(
        self: &Arc<Self>,
        resource: &Resource,
        token: &Token,
        round: Arc<SingleRound<ReleaseTally>>,
    ) {
        let coordinator = Arc::clone(self);
        let resource = resource.clone();
        let token = token.clone();
        tokio::spawn(self.clock.host(async move {
            round.complete().await;
            let lacking = round.with(|votes| votes.answered().without(votes.deleted()));
            if !lacking.is_empty() {
                tokio::time::sleep(SafetyBounds::PROMPT).await;
                coordinator.submit_releases(
                    lacking.iter(),
                    (&resource, &token),
                    DeleteReason::Requested,
                    WakeWaiters::No,
                );
            }
        }));
    }

    /// Continues a release whose first `round` has no verdict.
    ///
    /// If the members that answered disagree, the token is taken to have held the lock: a race's winner needs only one
    /// failure to look like that. The lock is free afterwards either way.
    async fn settle_release(
        &self,
        resource: &Resource,
        token: &Token,
        mut round: Arc<SingleRound<ReleaseTally>>,
    ) -> Released {
        let mut backoff = MembershipBackoff::default();
        loop {
            let reason = self.explain(round.report());
            let has_quorum = round.with(ReleaseTally::answered).len() >= round.quorum.needed();
            let has_deleted = !round.with(ReleaseTally::deleted).is_empty();
            if has_deleted && (has_quorum || reason.is_transient()) {
                return self.finish_minority_release(resource, token).await.into();
            }

            // A retry must not take this round's own deletions for proof that the lock was not held.
            let is_voided =
                |it: &NoVoteReason| matches!(it, NoVoteReason::MembersUnknown | NoVoteReason::MembersChanged);
            let unknown = round.reasons().iter().flatten().filter(|it| !is_voided(it)).count();
            if !reason.is_transient() || unknown >= round.quorum.needed() || !backoff.pause().await {
                return Released::NoQuorum(reason);
            }

            let (verdict, retry) = self.release_round(resource, token).await;
            if verdict == ReleaseVerdict::NotHeld {
                return Released::NotHeld;
            }
            round = retry;
        }
    }

    /// Deletes the lock's records that hold `token`, at the request of its holder or an operator. Waits for the verdict,
    /// and returns it together with each primary's vote.
    pub(super) async fn release_round(
        &self,
        resource: &Resource,
        token: &Token,
    ) -> (ReleaseVerdict, Arc<SingleRound<ReleaseTally>>) {
        let (started, round) =
            clock::read_once(|| (self.clock.now(), self.submit_release(resource, token, DeleteReason::Requested)));
        let verdict = round.verdict().await;
        self.log_release(resource, token, &round, started, verdict);
        (verdict, round)
    }

    /// Asks all primaries to delete the lock's record if it holds `token`, and returns the object that collects their
    /// votes.
    pub(super) fn submit_release(
        &self,
        resource: &Resource,
        token: &Token,
        reason: DeleteReason,
    ) -> Arc<SingleRound<ReleaseTally>> {
        self.submit_release_within(resource, token, reason, self.rules.node_timeout)
    }

    pub(super) fn submit_release_within(
        &self,
        resource: &Resource,
        token: &Token,
        reason: DeleteReason,
        timeout: Duration,
    ) -> Arc<SingleRound<ReleaseTally>> {
        self.before_delete(resource, token, reason);
        let quorum = self.quorum();
        let round = SingleRound::new(ReleaseTally::new(quorum), quorum);
        let now = self.clock.now();
        // Retry until every record requested so far must have expired.
        let until = now.after(self.longest());
        let notice = self.release_notice(resource);
        let has_grace = self.set.has_grace();
        for (id, node) in self.nodes(quorum) {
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
            let release = operation::Release { resource, token, until, notice, successor: None, ticket };
            node.submit(release.into(), timeout);
        }
        // Wake the head of the queue only now, so that its attempt is queued after the deletes.
        self.queues.released(resource);
        round
    }

    /// Precedes every delete that the coordinator submits.
    fn before_delete(&self, resource: &Resource, token: &Token, reason: DeleteReason) {
        tracing::trace!(target: LOG_TARGET, key = text(resource.as_bytes()), ?reason, "delete");
        self.repairs.cancel(resource, token);
    }

    /// Deletes the records that an attempt or a lost lock may have left on `targets`.
    pub(super) fn withdraw(
        &self,
        targets: NodeSet,
        (resource, token): (&Resource, &Token),
        reason: DeleteReason,
        wake: WakeWaiters,
    ) {
        self.counters.withdrawals_sent.add(targets.len() as u64);
        self.log_withdrawal(targets, resource, token);
        self.submit_releases(targets.iter(), (resource, token), reason, wake);
    }

    /// After a take-over, replaces the previous token on the primaries that have not confirmed the new one. If a link
    /// is down, this is sent when it reconnects.
    ///
    /// Otherwise no release would delete the old record: while the lock is held it would delay a refill, and afterwards
    /// it would be copied by one. This must run before the client receives the grant, so that the client's release is
    /// ordered after it.
    pub(super) fn follow_up(&self, key: &KeyAttempt, token: &Token) {
        for (id, found) in key.round.follow_up() {
            let Ok(previous) = Token::of_record(found) else { continue };
            let successor = operation::Successor { token: token.clone(), ttl: Some(key.round.window.ttl) };
            self.replace_token(id, (&key.resource, &previous), successor);
        }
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
            until: self.clock.now().after(self.longest()),
            notice: None,
            successor: Some(Box::new(successor)),
            ticket: None,
        };
        self.nodes[node.index()].submit(release.into(), self.rules.node_timeout);
    }

    /// Deletes the lock's record, if it holds `token`, on the primaries in `targets`. Does not wait for the replies.
    pub(super) fn submit_releases(
        &self,
        targets: impl Iterator<Item = NodeId>,
        (resource, token): (&Resource, &Token),
        reason: DeleteReason,
        wake: WakeWaiters,
    ) {
        self.before_delete(resource, token, reason);
        let now = self.clock.now();
        // Retry until every record requested so far must have expired.
        let until = now.after(self.longest());
        let notice = if wake == WakeWaiters::Yes { self.release_notice(resource) } else { None };
        for id in targets {
            let resource = resource.clone();
            let token = token.clone();
            let notice = notice.clone();
            let release = operation::Release { resource, token, until, notice, successor: None, ticket: None };
            self.nodes[id.index()].submit(release.into(), self.rules.node_timeout);
        }
        if wake == WakeWaiters::Yes {
            self.queues.released(resource);
        }
    }
}

impl Coordinator {
    /// RBREAK: finds the lock's holder, and releases the lock if `is_target` accepts its token.
    ///
    /// A holder that asked for NOTIFY is told of the loss. If it is connected to another proxy, a notice informs that
    /// proxy.
    pub async fn break_lock(
        self: Arc<Self>,
        resource: Resource,
        is_target: impl Fn(&[u8]) -> bool,
        client: &ClientPresence,
    ) -> Released {
        let found = self.holders_of(&resource).await;
        let mut target = found
            .holders
            .into_iter()
            // A key without an expiry is no lock.
            .find(|holder| holder.remaining.is_some() && is_target(&holder.token))
            .map(|holder| (resource.clone(), holder.token));
        if target.is_none() && found.state != LockState::Unknown {
            let permits = match self.held_permits(&resource, client, Voters::Sound).await {
                Ok(permits) => permits,
                Err(reason) => return Released::NoQuorum(reason),
            };
            target = permits
                .into_iter()
                .find(|(_, token)| is_target(token))
                .map(|(number, token)| (resource.permit(number), token));
        }
        let Some((resource, token)) =
            target.and_then(|(resource, token)| Some((resource, Token::of_record(token).ok()?)))
        else {
            return if found.state == LockState::Unknown {
                Released::NoQuorum(self.unanswered(&found.inspect))
            } else {
                Released::NotHeld
            };
        };
        // End the lease before submitting anything, so that no renewal is queued after the release.
        if let Some(held) = self.leases.find(&resource, &token)
            && held.lock().lease.lose()
        {
            self.report_break(&held, "it was broken by RBREAK");
        }
        let released = if found.mode == Some(LockMode::Exclusive) && found.inspect.holder().is_none() {
            self.break_blocked(&resource, token, client).await
        } else {
            self.release_records(resource.clone(), token, Releaser::Other(client)).await
        };
        if !matches!(released, Released::NotHeld) {
            self.announce_break(&resource);
        }
        if matches!(released, Released::Released) {
            self.counters.locks_broken.increment();
        }
        released
    }

    /// Deletes a [blocked](InspectTally::blocked) lock, whose records are too few for the verdict of a release.
    async fn break_blocked(&self, resource: &Resource, token: Token, client: &ClientPresence) -> Released {
        // This form also matches the lock's own blockers.
        let token = AdoptedRecord::of_token(&token).map_or(token, |record| record.released(0).token());
        let round = self.submit_release(resource, &token, DeleteReason::Requested);
        round.complete().await;
        match round.verdict().await {
            ReleaseVerdict::NoQuorum => Released::NoQuorum(self.explain(round.report())),
            _ if round.with(ReleaseTally::deleted).is_empty() => Released::NotHeld,
            _ => {
                self.note_release(
                    resource,
                    token.as_bytes(),
                    self.clock.now(),
                    ReleaseVerdict::Released,
                    Releaser::Other(client),
                );
                Released::Released
            }
        }
    }

    /// Returns the error for a read that did not reach a quorum.
    fn unanswered(&self, found: &InspectTally) -> NoQuorum {
        let mut answered = NodeSet::EMPTY;
        let mut reasons = Vec::new();
        for (id, node) in self.nodes(self.quorum()) {
            match found.vote(id) {
                InspectVote::Free | InspectVote::Held(..) => answered.insert(id),
                InspectVote::Quarantined => reasons.push((node.address().to_owned(), "quarantined".to_owned())),
                InspectVote::Unknown => reasons.push((node.address().to_owned(), "no answer".to_owned())),
            }
        }
        self.no_quorum(answered, &reasons)
    }
}
