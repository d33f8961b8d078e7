//! RUNLOCK, RMUNLOCK and RBREAK.

use std::convert::identity;
use std::sync::Arc;

use futures_util::future::join_all;

use super::deletes::{Delete, WakeWaiters};
use super::inspect::Inspection;
use super::reporting::holds::Releaser;
use super::retry::MembershipBackoff;
use super::{ClientPresence, Coordinator, LockSession, NoQuorum};
use crate::limits::READERS_SEARCHED;
use crate::lock::{
    AdoptedRecord, DeleteReason, InspectTally, InspectVote, LockMode, LockState, NodeSet, Permits, ReleaseTally,
    ReleaseVerdict, Resource, Token,
};
use crate::primary::{NoVoteReason, SingleRound, Voters};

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
        // The granter of a lock that was resumed here may still renew it too.
        let is_from_elsewhere = lease.as_ref().is_none_or(|lease| lease.granted_at().is_none());
        let renewed_elsewhere = (is_from_elsewhere && token.is_of_session()).then(|| resource.clone());
        if let Some(lease) = lease
            // End the lease before submitting anything, so that no renewal is queued after the release.
            && !self.end_lease(&lease)
            && self.is_lost_on(caller.as_deref(), &lease)
        {
            // Its records may have outlived its validity.
            let ttl = lease.lock().lease.ttl();
            self.withdraw(self.deletable(&lease), (&resource, &token, ttl), DeleteReason::Requested, WakeWaiters::Yes);
            self.counters.runlock_not_held.increment();
            return Released::NotHeld;
        }
        let released = self.release_records(resource, token, renewed_elsewhere.is_some(), Releaser::Holder).await;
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
        is_renewed_elsewhere: bool,
        by: Releaser<'_>,
    ) -> Released {
        let started = self.clock.now();
        let had_grace = self.set.has_grace();
        let (verdict, round) = self.first_release_round(&resource, &token, is_renewed_elsewhere).await;
        if verdict == ReleaseVerdict::NoQuorum {
            let released = Box::pin(self.settle_release(&resource, &token, round, had_grace)).await;
            self.note_release(&resource, token.as_bytes(), started, released.verdict(), by);
            return released;
        }

        self.note_release(&resource, token.as_bytes(), started, verdict, by);
        if verdict == ReleaseVerdict::NotHeld {
            return Released::NotHeld;
        }
        self.make_final(&resource, &token, started).await.into()
    }

    /// Sends a release's deletes, which continue in the background, and waits for their verdict.
    pub(crate) async fn first_release_round(
        self: &Arc<Self>,
        resource: &Resource,
        token: &Token,
        is_renewed_elsewhere: bool,
    ) -> (ReleaseVerdict, Arc<SingleRound<ReleaseTally>>) {
        let is_own_grant = self.is_own_grant(resource, token);
        // That proxy's next renewal would rescue a record that this release has missed.
        let tombstone = is_renewed_elsewhere.then(|| self.tombstone_ttl(None));
        let delete = Delete { tombstone, ..self.requested_delete(resource, token) };

        let (verdict, round) = self.delete_round(&delete).await;
        if is_renewed_elsewhere {
            self.finish_deletes(delete, Arc::clone(&round), ReleaseTally::answered, None);
        } else if !is_own_grant && verdict != ReleaseVerdict::NotHeld {
            self.delete_overtaken(delete, Arc::clone(&round));
        }
        (verdict, round)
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
        had_grace: bool,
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
                // In a grace period the delete itself casts no vote, so the first round may have had its effect unseen.
                return if had_grace { Released::NoQuorum(reason) } else { Released::NotHeld };
            }
            round = retry;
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
        // A key without an expiry is no lock.
        let target_in = |found: &Inspection| {
            let holder = found.holders.iter().find(|holder| holder.remaining.is_some() && is_target(&holder.token))?;
            Some((holder.resource.clone(), holder.token.clone()))
        };

        let mut found = self.holders_of(&resource).await;
        if target_in(&found).is_none() {
            // Leftovers on half of the members show only in all replies, and a reader may be on a later page.
            found =
                self.inspect_holders(&resource, |seen, _| seen.is_complete(), Voters::Sound, READERS_SEARCHED).await;
        }

        let mut target = target_in(&found);
        if target.is_none() && found.state != LockState::Unknown {
            let permits = match self.held_permits((&resource, Permits::MAX), client, Voters::Sound).await {
                Ok(permits) => permits,
                Err(reason) => return Released::NoQuorum(reason),
            };
            target = permits
                .into_iter()
                .find(|(_, token)| is_target(token))
                .map(|(number, token)| (resource.permit(number), token));
        }
        if target.is_none()
            && let Some(permit) =
                self.blocking_permits(&resource, &found).await.into_iter().find(|it| target_in(it).is_some())
        {
            target = target_in(&permit);
            found = permit;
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
        self.break_lease(&resource, &token, "it was broken by RBREAK");
        let released = if found.mode == Some(LockMode::Exclusive) && found.inspect.holder().is_none() {
            self.break_blocked(&resource, token, client).await
        } else {
            let is_of_session = token.is_of_session();
            self.release_records(resource.clone(), token, is_of_session, Releaser::Other(client)).await
        };
        if !matches!(released, Released::NotHeld) {
            self.announce_break(&resource);
        }
        if matches!(released, Released::Released) {
            self.counters.locks_broken.increment();
        }
        released
    }

    /// Deletes a [blocked](InspectTally::blocked) or [obstructed](InspectTally::is_obstructed_for) lock, whose records are too few for the verdict of a release.
    async fn break_blocked(&self, resource: &Resource, token: Token, client: &ClientPresence) -> Released {
        // This form also matches the lock's own blockers.
        let token = AdoptedRecord::of_token(&token).map_or(token, |record| record.released(0).token());
        let round = self.submit_delete(NodeSet::ALL, &self.requested_delete(resource, &token), identity);
        round.complete().await;
        let has_quorum = round.with(ReleaseTally::answered).len() >= round.quorum.needed();
        match round.verdict().await {
            ReleaseVerdict::NoQuorum if !has_quorum => Released::NoQuorum(self.explain(round.report())),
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
