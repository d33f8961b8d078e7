//! What ends a record: RUNLOCK and RMUNLOCK, the withdrawal of what was not granted or was lost, and RBREAK.

use std::sync::Arc;

use futures_util::future::join_all;

use super::{ClientPresence, Coordinator, NoQuorum};
use crate::clock;
use crate::lock::{
    InspectTally, InspectVote, LockState, NodeId, NodeSet, Quorum, ReleaseTally, ReleaseVerdict, ReleaseVote, Resource,
    Token,
};
use crate::primary::{Count, NoVoteReasons, Question, operation};

/// The end of [`Coordinator::release`].
#[derive(Debug)]
pub enum Released {
    Released,
    NotHeld,
    NoQuorum(NoQuorum),
}

/// The end of [`Coordinator::release_several`].
#[derive(Debug)]
pub enum ReleasedSeveral {
    /// So many were held, and are not any more.
    Released(usize),
    NoQuorum(NoQuorum),
}

impl Count for ReleaseTally {
    type Vote = ReleaseVote;

    fn count(&mut self, node: NodeId, vote: ReleaseVote, _quorum: Quorum) -> bool {
        self.handle_vote(node, vote);
        self.poll().is_some()
    }
}

impl Question<ReleaseTally> {
    pub(super) fn verdict(&self) -> impl Future<Output = ReleaseVerdict> {
        self.answer(|release| release.poll().unwrap_or(ReleaseVerdict::NoQuorum))
    }

    /// Who gave an answer that counts, and what was wrong with the others.
    pub(super) fn report(&self) -> (NodeSet, NoVoteReasons) {
        (self.with(ReleaseTally::answered), self.reasons())
    }
}

impl Coordinator {
    /// Deletes `token`'s records, everywhere, sooner or later; the verdict says whether it held the lock.
    pub async fn release(self: Arc<Self>, resource: Resource, token: Token) -> Released {
        if let Some(lease) = self.leases.find(&resource, &token)
            // Before anything is submitted: no renewal comes behind it.
            && !self.end_lease(&lease)
            && self.is_lost(&lease)
        {
            self.counters.runlock_not_held.increment();
            return Released::NotHeld;
        }
        let released = self.release_records(resource, token).await;
        match &released {
            Released::Released => &self.counters.runlock_released,
            Released::NotHeld => &self.counters.runlock_not_held,
            Released::NoQuorum(_) => &self.counters.runlock_noquorum,
        }
        .increment();
        released
    }

    /// Deletes the token's records of all these keys, and returns how many it held.
    pub async fn release_several(self: Arc<Self>, resources: Arc<[Resource]>, token: Token) -> ReleasedSeveral {
        let releases = resources.iter().map(|resource| Arc::clone(&self).release(resource.clone(), token.clone()));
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

    /// Deletes `token`'s records where no lease has to be ended, or that has been done.
    pub(super) async fn release_records(&self, resource: Resource, token: Token) -> Released {
        let (verdict, round) = self.release_round(&resource, &token).await;
        match verdict {
            ReleaseVerdict::Released => Released::Released,
            ReleaseVerdict::NotHeld => Released::NotHeld,
            ReleaseVerdict::NoQuorum => Released::NoQuorum(self.explain(round.report(), false)),
        }
    }

    /// Deletes `token`'s records, and waits for the verdict.
    pub(super) async fn release_round(
        &self,
        resource: &Resource,
        token: &Token,
    ) -> (ReleaseVerdict, Arc<Question<ReleaseTally>>) {
        let (started, round) = clock::read_once(|| (self.clock.now(), self.submit_release(resource, token)));
        let verdict = round.verdict().await;
        self.log_release(resource, token, &round, started, verdict);
        (verdict, round)
    }

    /// Asks all primaries to delete the record.
    pub(super) fn submit_release(&self, resource: &Resource, token: &Token) -> Arc<Question<ReleaseTally>> {
        self.restoring.forget(resource, token);
        let quorum = self.quorum();
        let round = Question::new(ReleaseTally::new(quorum), quorum);
        let now = self.clock.now();
        // By then every record that was asked for until now has expired.
        let until = now.after(self.longest);
        let notice = self.notice_of_release(resource, now);
        for (id, node) in self.nodes(quorum) {
            let (resource, token, notice) = (resource.clone(), token.clone(), notice.clone());
            let ticket = Some(round.ticket(id));
            let release = operation::Release { resource, token, until, notice, ticket };
            node.submit(release.into(), self.rules.node_timeout);
        }
        // What the head of the queue asks for now goes behind.
        self.queues.released(&resource.client_name());
        round
    }

    /// Takes back what an attempt may have left. When that was a lock which others have seen held, they are notified.
    pub(super) fn withdraw(&self, targets: NodeSet, resource: &Resource, token: &Token, was_won: bool) {
        self.counters.withdrawals_sent.add(targets.len() as u64);
        self.log_withdrawal(targets, resource, token);
        self.submit_releases(targets.iter(), resource, token, was_won);
    }

    /// Has the record deleted there, sooner or later; nobody waits for the answers. When others have seen the lock held,
    /// they are notified.
    pub(super) fn submit_releases(
        &self,
        targets: impl Iterator<Item = NodeId>,
        resource: &Resource,
        token: &Token,
        was_won: bool,
    ) {
        self.restoring.forget(resource, token);
        let now = self.clock.now();
        // By then every record that was asked for until now has expired.
        let until = now.after(self.longest);
        let notice = if was_won { self.notice_of_release(resource, now) } else { None };
        for id in targets {
            let (resource, token, notice) = (resource.clone(), token.clone(), notice.clone());
            let release = operation::Release { resource, token, until, notice, ticket: None };
            self.nodes[id.index()].submit(release.into(), self.rules.node_timeout);
        }
        if was_won {
            self.queues.released(&resource.client_name());
        }
    }
}

// Ending a lock that somebody else holds, since its holder does not.

impl Coordinator {
    /// Looks who holds the lock, and releases it if that `is_meant`. The holder is notified of the loss where it asked for
    /// it, by the other proxies' notice if its connection is theirs.
    pub async fn break_lock(
        self: Arc<Self>,
        resource: Resource,
        is_meant: impl Fn(&[u8]) -> bool,
        client: &ClientPresence,
    ) -> Released {
        let found = self.holders_of(&resource).await;
        let mut meant = found
            .holders
            .into_iter()
            .find(|holder| is_meant(&holder.token))
            .map(|holder| (resource.clone(), holder.token));
        if meant.is_none() && found.state != LockState::Unknown {
            let permits = match self.held_permits(&resource, client).await {
                Ok(permits) => permits,
                Err(reason) => return Released::NoQuorum(reason),
            };
            meant = permits
                .into_iter()
                .find(|(_, token)| is_meant(token))
                .map(|(number, token)| (resource.permit(number), token));
        }
        let Some((resource, token)) =
            meant.and_then(|(resource, token)| Some((resource, Token::of_record(token).ok()?)))
        else {
            return if found.state == LockState::Unknown {
                Released::NoQuorum(self.unanswered(&found.inspect))
            } else {
                Released::NotHeld
            };
        };
        // Before anything is submitted: no renewal comes behind it.
        if let Some(held) = self.leases.find(&resource, &token)
            && held.lock().lease.lose()
        {
            self.report_loss(&held, "it was broken by RBREAK");
        }
        let released = self.release_records(resource.clone(), token).await;
        if !matches!(released, Released::NotHeld) {
            self.tell_of_break(&resource);
        }
        if matches!(released, Released::Released) {
            self.counters.locks_broken.increment();
        }
        released
    }

    /// A look that no quorum has answered.
    fn unanswered(&self, found: &InspectTally) -> NoQuorum {
        let (mut answered, mut reasons) = (NodeSet::EMPTY, Vec::new());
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
