//! Repairs a held lock: writes its record on the primaries that lack it, so that the lock survives any one failure.
//!
//! A grant or renewal that misses a primary starts a background task, which follows the core's [rules](RepairStep). The
//! last thing that the task does is to read the lock again, and to delete its copies if that proves that a release through
//! another proxy has overtaken them. A release through this proxy cancels the repair, or is queued after its write.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use xxhash_rust::xxh64::xxh64;

use crate::coordinator::release::WakeWaiters;
use crate::coordinator::{ClientPresence, Coordinator};
use crate::limits::{REPAIR_DELAY, REPAIR_RELEASES, REPAIR_RETRY_TIME, REPAIRS};
use crate::lock::{
    AdoptedRecord, Moment, NodeId, NodeSet, Quorum, RepairStep, RepairTally, RepairVote, Resource, SafetyBounds,
    Sighting, Token,
};
use crate::primary::{Count, SingleRound, operation};

/// The locks that this proxy is repairing.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The number of each lock's repair.
    running: Mutex<HashMap<Name, u64>>,
    /// The size of `running`, so that a release rarely needs the mutex.
    count: AtomicUsize,
    numbers: AtomicU64,
    released: Released,
    /// All repairs share the primaries with the clients as if they were one more client.
    presence: ClientPresence,
}

/// A direct-mapped cache of recently released locks. A release can precede the last vote on its lock, and so find no
/// repair to cancel yet. A miss only costs a read.
#[derive(Debug)]
struct Released(Box<[AtomicU32]>);

impl Default for Released {
    fn default() -> Self {
        Self((0..REPAIR_RELEASES).map(|_| AtomicU32::new(0)).collect())
    }
}

impl Released {
    /// Returns a lock's slot, and the hash that marks it as released.
    fn entry(&self, resource: &Resource, token: &Token) -> (&AtomicU32, u32) {
        // The locks of one RMLOCK share their token.
        let seed = Token::grant_in(token.as_bytes()).last_chunk().copied().map_or(0, u64::from_le_bytes);
        let hash = xxh64(resource.as_bytes(), seed);
        (&self.0[(hash >> 32) as usize % REPAIR_RELEASES], (hash & 0xffff_ffff) as u32)
    }
}

/// A lock's key, and the part of its record that never changes.
type Name = (Resource, Box<[u8]>);

fn name(resource: &Resource, token: &Token) -> Name {
    (resource.clone(), Token::grant_in(token.as_bytes()).into())
}

impl Repairs {
    /// Must be called before a release is submitted.
    pub(crate) fn cancel(&self, resource: &Resource, token: &Token) {
        let (slot, hash) = self.released.entry(resource, token);
        slot.store(hash, Ordering::Relaxed);
        if self.count.load(Ordering::SeqCst) > 0 {
            self.with(|running| running.remove(&name(resource, token)));
        }
    }

    fn with<R>(&self, change: impl FnOnce(&mut HashMap<Name, u64>) -> R) -> R {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut running);
        self.count.store(running.len(), Ordering::SeqCst);
        result
    }
}

/// A lock that a round may find in need of repair.
#[derive(Clone)]
pub(crate) struct Repairable {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) resource: Resource,
    pub(crate) token: Token,
}

/// What only the proxy that granted a lock knows about it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) started: Moment,
    pub(crate) quorum: Quorum,
    /// The voting primaries that refused the attempt.
    pub(crate) refused: NodeSet,
}

impl Repairable {
    /// Starts a repair, unless one is running or none of the primaries on which the record is `missing` could take it.
    pub(crate) fn repair(self, missing: NodeSet, origin: Option<Origin>) {
        let Coordinator { nodes, repairs, .. } = &*self.coordinator;
        let (slot, hash) = repairs.released.entry(&self.resource, &self.token);
        let is_released = origin.is_some() && slot.load(Ordering::Relaxed) == hash;
        if is_released || !missing.iter().any(|node| nodes[node.index()].takes_repairs()) {
            return;
        }
        let name = name(&self.resource, &self.token);
        let number = repairs.with(|running| match (running.len() < REPAIRS, running.entry(name.clone())) {
            (true, Entry::Vacant(entry)) => Some(*entry.insert(repairs.numbers.fetch_add(1, Ordering::Relaxed))),
            _ => None,
        });
        // Two round trips must fit into the guard's lifetime.
        let timeout = (SafetyBounds::ROUND / 2).max(self.coordinator.rules.node_timeout);
        let repair = number.map(|number| Repair { lock: self, name, number, origin, timeout });
        // Votes are also cast while the runtime is dropped.
        if let Some((repair, runtime)) = repair.zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(repair.lock.coordinator.clock.host(repair.run()));
        }
    }
}

impl Count for RepairTally {
    type Vote = RepairVote;

    fn count(&mut self, node: NodeId, vote: RepairVote, _quorum: Quorum) -> bool {
        self.handle_vote(node, vote);
        self.held_for().is_some()
    }
}

/// The records that one write of a repair may have created.
struct Copies {
    nodes: NodeSet,
    record: Token,
    /// The quorum from which they were copied.
    sighting: Sighting,
}

/// One lock's repair, which is registered until it is cancelled or dropped.
struct Repair {
    lock: Repairable,
    name: Name,
    number: u64,
    origin: Option<Origin>,
    /// How long each step waits for a reply.
    timeout: Duration,
}

impl Repair {
    async fn run(self) {
        if self.origin.is_some() {
            sleep(REPAIR_DELAY).await;
        }
        if self.unless_cancelled(|| ()).is_some() {
            // Boxed, since most locks are released by now.
            Box::pin(self.restore_everywhere()).await;
        }
    }

    async fn restore_everywhere(self) {
        let Repairable { coordinator, resource, .. } = &self.lock;
        let (mut written, mut copies) = (NodeSet::EMPTY, Vec::new());
        loop {
            let deadline = Instant::now() + SafetyBounds::ROUND;
            let admitted =
                coordinator.admit_until(&coordinator.repairs.presence, std::slice::from_ref(resource), deadline);
            if admitted.await.is_err() || self.unless_cancelled(|| ()).is_none() {
                break;
            }
            let found = self.ask(NodeSet::ALL, RepairStep::Read, 0).await;
            let vacant = found.vacant().without(written);
            if found.held_for().is_some()
                && !vacant.is_empty()
                && self.unless_cancelled(|| ()).is_some()
                && let Some(made) = self.restore(vacant).await
            {
                written = written.union(made.nodes);
                copies.push(made);
            }
            // After a renewal, the next renewal is the retry.
            let is_new = self.origin.is_some_and(|it| coordinator.clock.now() < it.started.after(REPAIR_RETRY_TIME));
            if !is_new || found.is_gone() || !found.is_obstructed() && vacant.without(written).is_empty() {
                break;
            }
            sleep(REPAIR_DELAY).await;
        }
        if !written.is_empty() {
            self.sweep(copies).await;
        }
    }

    /// Claims `nodes`, and writes the record there if the lock is still held.
    async fn restore(&self, nodes: NodeSet) -> Option<Copies> {
        let coordinator = &self.lock.coordinator;
        let bounds = coordinator.rules.bounds();
        let wait = bounds.remote_release();
        let id = coordinator.rules.sender.wrapping_add(coordinator.entropy.jitter());
        let claimed = self.ask(nodes, RepairStep::claim(bounds), id).await.vacant();
        let claimed_at = coordinator.clock.now();

        let verified = if claimed.is_empty() { None } else { self.verify(claimed, wait).await };
        // The lock's own `SET` may have arrived meanwhile. A release could delete that record before the write.
        let is_slow = verified.is_some() && coordinator.clock.now().since(claimed_at) >= wait;
        let claimed = if is_slow { self.ask(claimed, RepairStep::Read, 0).await.vacant() } else { claimed };
        let write = verified.filter(|_| !claimed.is_empty()).and_then(|(record, until, sighting)| {
            let step = RepairStep::write(bounds, until.since(claimed_at));
            let write = self.unless_cancelled(|| self.submit(claimed, &record, step, id))?;
            Some((write, Copies { nodes: claimed, record, sighting }))
        });
        let written = if write.is_some() { claimed } else { NodeSet::EMPTY };
        self.submit(nodes.without(written), &self.lock.token, RepairStep::Abandon, id);
        let (write, copies) = write?;
        write.complete().await;
        coordinator.counters.rextend_records_restored.add(write.with(RepairTally::vacant).len() as u64);
        Some(copies)
    }

    /// Returns the record to write and its expiry, unless a release may have deleted it on the primaries just `claimed`.
    async fn verify(&self, claimed: NodeSet, wait: Duration) -> Option<(Token, Moment, Sighting)> {
        let Repairable { coordinator, resource, token } = &self.lock;
        let record = if let Some(record) = AdoptedRecord::of_token(token) {
            Box::pin(coordinator.confirm_for_repair(resource, &record)).await?.token()
        } else {
            // A primary that refused the attempt has had no record to delete, unless it was refilled or another proxy
            // has had the time for a repair.
            let never_had_it = self.origin.is_some_and(|Origin { started, quorum, refused }| {
                let is_early = coordinator.rules.bounds().precedes_repairs(coordinator.clock.now().since(started));
                claimed.without(refused).is_empty() && quorum == coordinator.quorum() && is_early
            });
            if !never_had_it {
                sleep(wait).await;
            }
            token.clone()
        };
        let asked = coordinator.clock.now();
        let read = self.submit(NodeSet::ALL, token, RepairStep::Read, 0);
        let left = read.answer(|found| found.held_for()).await?;
        Some((record, asked.after(left), Sighting::new(read.quorum, asked, left, coordinator.rules.drift)))
    }

    /// Deletes the copies if the lock has been released meanwhile.
    async fn sweep(self, copies: Vec<Copies>) {
        let Repairable { coordinator, resource, token } = &self.lock;
        sleep(coordinator.rules.bounds().remote_release()).await;
        let Some(read) = self.unless_cancelled(|| self.submit(NodeSet::ALL, token, RepairStep::Read, 0)) else {
            return;
        };
        if read.answer(|found| found.is_gone()).await {
            for Copies { nodes, record, sighting } in copies {
                if let Some(reason) = sighting.explain_absence(read.quorum, coordinator.clock.now()) {
                    coordinator.submit_releases(nodes.iter(), (resource, &record), reason, WakeWaiters::No);
                }
            }
        }
    }

    async fn ask(&self, nodes: NodeSet, step: RepairStep, id: u64) -> RepairTally {
        let round = self.submit(nodes, &self.lock.token, step, id);
        round.complete().await;
        round.with(RepairTally::clone)
    }

    fn submit(&self, nodes: NodeSet, token: &Token, step: RepairStep, id: u64) -> Arc<SingleRound<RepairTally>> {
        let Repairable { coordinator, resource, .. } = &self.lock;
        let quorum = coordinator.quorum();
        let nodes = nodes.intersection(quorum.nodes().collect());
        let round = SingleRound::awaiting(nodes, RepairTally::new(quorum), quorum);
        for node in nodes.iter() {
            let ticket = round.ticket(node);
            let repair = operation::Repair { resource: resource.clone(), token: token.clone(), step, id, ticket };
            coordinator.nodes[node.index()].submit(repair.into(), self.timeout);
        }
        round
    }

    /// Runs `action` under the registry's mutex, so that a release is queued after whatever it submits.
    fn unless_cancelled<R>(&self, action: impl FnOnce() -> R) -> Option<R> {
        self.lock.coordinator.repairs.with(|running| (running.get(&self.name) == Some(&self.number)).then(action))
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        self.lock.coordinator.repairs.with(|running| {
            if running.get(&self.name) == Some(&self.number) {
                running.remove(&self.name);
            }
        });
    }
}
