//! The evidence of a release, which keeps a rescue from copying a record that the release has missed.
//!
//! Only an adopted lock, and a session lock that another proxy renews, are presented again after their release. So only
//! their deletes write tombstones. Those are collected once every member has confirmed the delete, and expire otherwise.
//!
//! The script that deletes the record also writes the tombstone, and a member that lacks the record gets one too. The
//! proxy collects them within 50 ms of the last confirmation. If a member lacked the record, and may yet get the
//! grant's `SET`, the proxy first waits 15 s and repeats the delete. Without all confirmations, tombstones last for
//! 15 s beyond the lock's remaining time, and at least beyond `max_ttl_ms` if a command may have renewed it.
//!
//! A tombstone shows that a release was proposed, not that it was chosen, so it permits no delete elsewhere.

use std::borrow::Borrow;
use std::convert::identity;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Coordinator;
use super::acquire::round::AcquireRound;
use super::deletes::{Delete, WakeWaiters};
use crate::limits::{GROUP_OPERATIONS, REPAIR_DELAY, TOMBSTONE_COLLECTION_MICROS, TOMBSTONE_MARGIN};
use crate::lock::{
    AcquireVote, NodeId, NodeSet, Quorum, ReleaseTally, ReleaseVote, Resource, SafetyBounds, Token, Ttl,
};
use crate::primary::operation::{Collect, Tombstone, TombstoneVote};
use crate::primary::{Count, SingleRound};

/// The votes on a delete that writes a tombstone, whether or not the member has the record.
pub(crate) struct Confirmations(pub(crate) ReleaseTally);

impl Count for Confirmations {
    type Vote = ReleaseVote;

    fn count(&mut self, node: NodeId, vote: ReleaseVote, quorum: Quorum) -> bool {
        self.0.handle_vote(node, vote);
        self.0.answered().len() >= quorum.needed()
    }
}

impl Borrow<ReleaseTally> for Confirmations {
    fn borrow(&self) -> &ReleaseTally {
        &self.0
    }
}

/// The complete releases whose tombstones the next collection deletes, each with the members that have confirmed it. A
/// collection is scheduled whenever there is one.
#[derive(Default)]
pub(super) struct Collectable(Mutex<Vec<(Quorum, (Resource, Token))>>);

struct AnyTombstone(bool);

impl Count for AnyTombstone {
    type Vote = TombstoneVote;

    fn count(&mut self, _node: NodeId, vote: TombstoneVote, _quorum: Quorum) -> bool {
        self.0 |= vote == TombstoneVote::Found;
        self.0
    }
}

impl Coordinator {
    /// Returns a ttl that outlasts every record of a grant. `left` is their remaining time, if it is the same for all.
    pub(crate) fn tombstone_ttl(&self, left: Option<Duration>) -> Ttl {
        let life = self.rules.bounds().outlast(left.unwrap_or(self.longest_short_record())) + TOMBSTONE_MARGIN;
        Ttl::clamped(life.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// Whether one of these members shows that the grant's release was proposed. It may have lost.
    pub(crate) async fn has_tombstone(&self, nodes: NodeSet, resource: &Resource, token: &Token) -> bool {
        let round = SingleRound::awaiting(nodes, AnyTombstone(false), self.quorum());
        for node in nodes.iter() {
            let read = Tombstone { resource: resource.clone(), token: token.clone(), ticket: round.ticket(node) };
            self.nodes[node.index()].submit(read.into(), self.rules.node_timeout);
        }
        round.answer(|found| found.0).await
    }

    /// Completes a release in the background: sends `delete` to the members that have not `confirmed` the one of `round`,
    /// and then collects the tombstones. `take` is the round that granted the lock, if this proxy still has it.
    pub(crate) fn finish_deletes<C: Count + Borrow<ReleaseTally>>(
        self: &Arc<Self>,
        delete: Delete,
        round: Arc<SingleRound<C>>,
        confirmed: fn(&ReleaseTally) -> NodeSet,
        take: Option<Arc<AcquireRound>>,
    ) {
        let coordinator = Arc::clone(self);
        tokio::spawn(self.clock.host(async move {
            // The last votes are usually on their way.
            let _ = timeout(REPAIR_DELAY, round.complete()).await;
            let (mut deleted, mut confirmed) = round.with(|it| ((*it).borrow().deleted(), confirmed((*it).borrow())));
            let members: NodeSet = round.quorum.nodes().collect();

            if confirmed != members {
                let delete = Delete { wake: WakeWaiters::No, ..delete.clone() };
                let follow_up = coordinator.submit_delete(members.without(confirmed), &delete, identity);
                follow_up.complete().await;
                deleted = deleted.union(follow_up.with(ReleaseTally::deleted));
                confirmed = confirmed.union(follow_up.with(ReleaseTally::answered));
            }

            let lacking = confirmed.without(deleted);
            let mut repeated = coordinator.repeat_delete(lacking, &delete).await;

            // A cut link may still deliver the grant's own SET, whose record only the tombstones would expose.
            let may_arrive = |node| take.as_ref().is_none_or(|take| is_in_doubt(take, node));
            if deleted.union(repeated) == members && lacking.iter().any(may_arrive) {
                sleep(TOMBSTONE_MARGIN).await;
                repeated = coordinator.repeat_delete(lacking, &delete).await;
            }
            if deleted.union(repeated) == members {
                coordinator.schedule_collection(delete, round.quorum);
            }
        }));
    }

    /// Every member of `quorum` must have confirmed the delete.
    fn schedule_collection(self: Arc<Self>, Delete { resource, token, .. }: Delete, quorum: Quorum) {
        let is_first = {
            let mut releases = self.collectable.0.lock();
            releases.push((quorum, (resource, token)));
            releases.len() == 1
        };
        if is_first {
            tokio::spawn(self.clock.host(self.collect_tombstones()));
        }
    }

    async fn collect_tombstones(self: Arc<Self>) {
        let interval = TOMBSTONE_COLLECTION_MICROS;
        sleep(Duration::from_micros(interval - self.clock.now().as_micros() % interval)).await;
        let releases = std::mem::take(&mut *self.collectable.0.lock());

        // In a grace period, a tombstone also bars a reclaim.
        let quorum = self.quorum();
        if self.set.has_grace() {
            return;
        }

        let current = releases.into_iter().filter(|(confirmed_by, _)| *confirmed_by == quorum);
        let grants: Vec<_> = current.map(|(_, grant)| grant).collect();
        for collect in Collect::in_chunks(&grants, GROUP_OPERATIONS) {
            for (_, node) in self.nodes(quorum) {
                node.submit(collect.clone().into(), SafetyBounds::ROUND);
            }
        }
    }
}

fn is_in_doubt(take: &AcquireRound, node: NodeId) -> bool {
    matches!(take.vote(node), None | Some(AcquireVote::Silent))
}
