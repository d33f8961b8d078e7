//! Repairs a held lock: writes its record on the primaries that lack it, so that the lock survives any one failure.
//!
//! A grant or renewal that misses a primary starts a background task, which follows the core's [rules](RepairStep). The
//! last thing that the task does is to read the lock again, and to delete its copies if that proves that a release through
//! another proxy has overtaken them. A release through this proxy cancels the repair, or is queued after its write.
//!
//! A renewal on which the members disagree starts a rescue, if its lock is [known to be valid](super::validities). That takes
//! the place of a repair in progress.
//!
//! A repair starts 100 ms after a grant that missed a primary, so a lock that is released sooner costs no request. It
//! waits for any refill to end, and never replaces another holder's record. The granting proxy skips the wait for
//! releases on a primary that refused the attempt, as long as no other proxy can have completed a repair. For an
//! adopted lock, a confirmation replaces that wait. A rescue always waits, and so takes about a second.
//!
//! # A lock on a minority
//!
//! A race's winner has A and B, since C had a rival's attempt. If B fails before the repair, only A has the record. A
//! release that missed A looks the same, but only after a second failure. So a lock is taken to be held if a member has
//! its record and no quorum lacks it. A release then deletes it, leaves tombstones, and answers that it was held. A
//! valid lock's renewal starts a rescue, and then needs an ordinary quorum. A rival is refused once the record is lasting.
//! `minority_decisions` counts the releases and the refusals of adopted locks that rest on this rule.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh64::xxh64;

use super::Keeping;
use super::validities::Validities;
use crate::coordinator::deletes::WakeWaiters;
use crate::coordinator::{ClientPresence, Coordinator, ValidityWindow};
use crate::limits::{
    ADMISSION_QUEUE_MIN, BULK_REPAIRS, REPAIR_DELAY, REPAIR_RELEASES, REPAIR_RETRY_TIME, REPAIRS, RESCUE_TIME,
};
use crate::lock::{
    AdoptedRecord, InspectTally, KeyState, Moment, NodeId, NodeSet, Quorum, RepairStep, RepairTally, RepairVote,
    Resource, SafetyBounds, Sighting, Token,
};
use crate::primary::{Count, SingleRound, Voters, operation};

/// What a repair needs of the adopted locks, whose records must not simply be copied.
pub(crate) trait Confirm: Send + Sync {
    /// Returns the record that a new ballot has confirmed, or `None` if the grant of `record` may have ended.
    fn confirm<'a>(
        self: Arc<Self>,
        resource: &'a Resource,
        record: &'a AdoptedRecord,
    ) -> BoxFuture<'a, Option<AdoptedRecord>>;
}

/// The locks that this proxy is repairing.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    running: Mutex<HashMap<Name, Registered>>,
    /// The size of `running`, so that a release rarely needs the mutex.
    count: AtomicUsize,
    numbers: AtomicU64,
    released: Released,
    /// Those of locks that some member has missed are kept apart, so that ordinary renewals cannot displace them.
    missed: Validities,
    renewed: Validities,
    /// All repairs share the primaries with the clients as if they were one more client.
    presence: ClientPresence,
    turns: Turns,
    /// A second queue, so that the repair of a whole primary does not hold up those of new locks.
    bulk_turns: Turns,
    /// The steps that wait for a member to catch up. New repairs join only a few at a time, so those under way finish first.
    held_back: Turns,
}

#[derive(Debug, Clone, Copy)]
struct Registered {
    number: u64,
    /// Whether it is a rescue that may still write.
    is_rescuing: bool,
}

/// The queue in which repairs wait, since admission control would reject a burst of them.
#[derive(Debug)]
struct Turns(Semaphore);

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(ADMISSION_QUEUE_MIN / 2))
    }
}

/// A direct-mapped cache of recently released locks. A release can precede the last vote on its lock, and so find no
/// repair to cancel yet. A miss only costs a read. A lock that this proxy has granted has the complement of its mark.
#[derive(Debug)]
struct Released(Box<[AtomicU32]>);

impl Default for Released {
    fn default() -> Self {
        Self((0..REPAIR_RELEASES).map(|_| AtomicU32::new(0)).collect())
    }
}

impl Released {
    /// Returns a lock's slot, and the hash that marks it as released.
    fn entry(&self, hash: u64) -> (&AtomicU32, u32) {
        (&self.0[(hash >> 32) as usize % REPAIR_RELEASES], (hash & 0xffff_ffff) as u32)
    }

    fn contains(&self, hash: u64) -> bool {
        let (slot, mark) = self.entry(hash);
        slot.load(Ordering::Relaxed) == mark
    }
}

fn hash_of(resource: &Resource, token: &Token) -> u64 {
    // The locks of one RMLOCK share their token.
    let seed = Token::grant_in(token.as_bytes()).last_chunk().copied().map_or(0, u64::from_le_bytes);
    xxh64(resource.as_bytes(), seed)
}

/// A lock's key, and the part of its record that never changes.
pub(super) type Name = (Resource, Box<[u8]>);

pub(super) fn name(resource: &Resource, token: &Token) -> Name {
    (resource.clone(), Token::grant_in(token.as_bytes()).into())
}

impl Coordinator {
    pub(crate) fn note_own_grant(&self, resource: &Resource, token: &Token) {
        let (slot, hash) = self.keeping.repairs.released.entry(hash_of(resource, token));
        slot.store(!hash, Ordering::Relaxed);
    }

    /// Whether this proxy has recently granted the lock, and has not released it.
    pub(crate) fn is_own_grant(&self, resource: &Resource, token: &Token) -> bool {
        let (slot, hash) = self.keeping.repairs.released.entry(hash_of(resource, token));
        slot.load(Ordering::Relaxed) == !hash
    }

    /// Must be called before a release is submitted.
    pub(crate) fn cancel_repair(&self, resource: &Resource, token: &Token) {
        let hash = hash_of(resource, token);
        let (slot, mark) = self.keeping.repairs.released.entry(hash);
        slot.store(mark, Ordering::Relaxed);
        self.keeping.repairs.missed.remove(hash);
        self.keeping.repairs.renewed.remove(hash);

        if self.keeping.repairs.count.load(Ordering::SeqCst) > 0 {
            self.keeping.repairs.with(|running| running.remove(&name(resource, token)));
        }
    }
}

impl Repairs {
    fn are_many(&self) -> bool {
        self.count.load(Ordering::Relaxed) >= BULK_REPAIRS
    }

    fn with<R>(&self, change: impl FnOnce(&mut HashMap<Name, Registered>) -> R) -> R {
        let mut running = self.running.lock();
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
        let Coordinator { nodes, keeping: Keeping { repairs, .. }, .. } = &*self.coordinator;
        let is_released = origin.is_some() && repairs.released.contains(hash_of(&self.resource, &self.token));
        // A refill copies the locks that are older than it, but may miss a new one.
        let is_needed = |node: NodeId| {
            let node = &nodes[node.index()];
            node.takes_repairs() || origin.is_some() && node.is_being_refilled()
        };
        if !is_released && missing.iter().any(is_needed) {
            self.start(origin.map_or(Occasion::Renewal(missing), Occasion::Grant));
        }
    }

    /// Starts a rescue, unless one is running. Only a client's use of the lock or an operator's request justifies that,
    /// since a release that has missed a member leaves the same records.
    pub(crate) fn rescue(self) {
        self.rescue_until(Moment::END);
    }

    /// Like `rescue`, for a renewal. `deadline` is the end of the validity that it shows, if any. Returns false if the
    /// lock is not known to be valid.
    pub(super) fn rescue_if_valid(self, deadline: Option<Moment>) -> bool {
        let Self { coordinator, resource, token } = &self;
        let (repairs, hash) = (&coordinator.keeping.repairs, hash_of(resource, token));
        let remembered = repairs.missed.get(hash).max(repairs.renewed.get(hash));
        let valid_until = deadline.max(remembered).filter(|until| coordinator.clock.now() < *until);
        valid_until.map(|until| self.rescue_until(until)).is_some()
    }

    /// Remembers the validity of a grant or a renewal that some member has missed.
    pub(crate) fn remember_missed(&self, window: ValidityWindow) {
        self.remember_in(&self.coordinator.keeping.repairs.missed, window);
    }

    pub(super) fn remember_renewal(&self, window: ValidityWindow) {
        self.remember_in(&self.coordinator.keeping.repairs.renewed, window);
    }

    fn remember_in(&self, validities: &Validities, window: ValidityWindow) {
        let Coordinator { clock, keeping: Keeping { repairs, .. }, .. } = &*self.coordinator;
        let now = clock.now();
        let hash = hash_of(&self.resource, &self.token);

        if let Some(validity) = window.validity(now).filter(|_| !repairs.released.contains(hash)) {
            validities.insert(hash, now.after(Duration::from_millis(validity.as_millis())), now);
        }
    }

    fn rescue_until(self, until: Moment) {
        if self.coordinator.nodes.iter().any(|node| node.takes_repairs()) {
            self.start(Occasion::Rescue(until));
        }
    }

    fn start(self, occasion: Occasion) {
        let coordinator = Arc::clone(&self.coordinator);
        let repairs = &coordinator.keeping.repairs;
        let name = name(&self.resource, &self.token);
        let number = repairs.numbers.fetch_add(1, Ordering::Relaxed);
        let is_rescuing = matches!(occasion, Occasion::Rescue(_));

        let is_registered = repairs.with(|running| {
            let may_start =
                running.get(&name).map_or(running.len() < REPAIRS, |other| is_rescuing && !other.is_rescuing);
            if may_start {
                running.insert(name.clone(), Registered { number, is_rescuing });
            }
            may_start
        });
        if is_registered {
            coordinator.spawn(Repair { lock: self, name, number, occasion }.run());
        }
    }

    /// Returns an ID that distinguishes a guard from all others.
    pub(super) fn new_id(&self) -> i64 {
        let Coordinator { rules, entropy, .. } = &*self.coordinator;
        (rules.sender.wrapping_add(entropy.jitter()) >> 1).cast_signed()
    }

    /// Waits until the primaries have capacity for a read of the lock.
    async fn take_turn(&self) {
        let Self { coordinator, resource, .. } = self;
        let Repairs { presence, turns, .. } = &coordinator.keeping.repairs;
        let _turn = turns.0.acquire().await;

        let admit =
            || coordinator.admit_until(presence, std::slice::from_ref(resource), Instant::now() + SafetyBounds::ROUND);
        while admit().await.is_err() {
            Box::pin(sleep(REPAIR_DELAY)).await;
        }
    }

    /// Like `take_turn`, for work that may concern every lock of the `targets`.
    pub(super) async fn take_bulk_turn(&self, targets: NodeSet) {
        let repairs = &self.coordinator.keeping.repairs;
        if !repairs.are_many() {
            return self.take_turn().await;
        }

        let _turn = repairs.bulk_turns.0.acquire().await;
        Box::pin(self.let_catch_up(targets)).await;
        Box::pin(self.take_turn()).await;
    }

    /// Admission control protects only a quorum. A member that lacks every lock has the most work, and would fall behind
    /// until its repairs time out and its copies miss their renewals.
    async fn let_catch_up(&self, targets: NodeSet) {
        let Coordinator { nodes, keeping: Keeping { repairs, .. }, .. } = &*self.coordinator;
        let _turn = repairs.held_back.0.acquire().await;

        // A member that never catches up is still repaired, slowly.
        let give_up = Instant::now() + SafetyBounds::PROMPT;
        while targets.iter().any(|node| nodes[node.index()].is_backlogged()) && Instant::now() < give_up {
            sleep(REPAIR_DELAY / 10).await;
        }
    }

    pub(super) async fn ask(&self, nodes: NodeSet, step: RepairStep, id: i64) -> RepairTally {
        let round = self.submit(nodes, &self.token, step, id);
        round.complete().await;
        round.with(RepairTally::clone)
    }

    pub(crate) fn read(&self) -> Arc<SingleRound<RepairTally>> {
        self.submit(NodeSet::ALL, &self.token, RepairStep::Read, 0)
    }

    fn submit(&self, nodes: NodeSet, token: &Token, step: RepairStep, id: i64) -> Arc<SingleRound<RepairTally>> {
        let Self { coordinator, resource, .. } = self;
        let quorum = coordinator.quorum();
        let nodes = nodes.intersection(quorum.nodes().collect());
        // Two round trips must fit into the guard's lifetime.
        let timeout = (SafetyBounds::ROUND / 2).max(coordinator.rules.node_timeout);

        let round = SingleRound::awaiting(nodes, RepairTally::new(quorum), quorum);
        for node in nodes.iter() {
            let ticket = round.ticket(node);
            let repair = operation::Repair { resource: resource.clone(), token: token.clone(), step, id, ticket };
            coordinator.nodes[node.index()].submit(repair.into(), timeout);
        }
        round
    }
}

impl Count for RepairTally {
    type Vote = RepairVote;

    fn count(&mut self, node: NodeId, vote: RepairVote, _quorum: Quorum) -> bool {
        self.handle_vote(node, vote);
        self.held_for().is_some()
    }
}

/// The record that a repair copies.
struct Original {
    record: Token,
    /// When the copies are to expire.
    until: Moment,
    /// The members on which it was seen.
    sources: NodeSet,
    outranks_blockers: bool,
    sighting: Sighting,
}

/// The records that one write of a repair may have created.
struct Copies {
    nodes: NodeSet,
    original: Original,
}

#[derive(Clone, Copy)]
enum Occasion {
    Grant(Origin),
    /// It has found the record missing on these members.
    Renewal(NodeSet),
    /// It writes nothing after this time.
    Rescue(Moment),
}

/// One lock's repair, which is registered until it is cancelled or dropped.
struct Repair {
    lock: Repairable,
    name: Name,
    number: u64,
    occasion: Occasion,
}

impl Repair {
    async fn run(self) {
        if matches!(self.occasion, Occasion::Grant(_)) {
            sleep(REPAIR_DELAY).await;
            while self.is_wanted() && self.lock.coordinator.nodes.iter().any(|node| node.is_being_refilled()) {
                sleep(REPAIR_DELAY).await;
            }
        }
        if self.is_wanted() {
            match self.occasion {
                Occasion::Renewal(missing) => self.lock.take_bulk_turn(missing).await,
                Occasion::Grant(_) | Occasion::Rescue(_) => self.lock.take_turn().await,
            }
            // Boxed, since most locks are released by now.
            Box::pin(self.restore_everywhere()).await;
        }
    }

    async fn restore_everywhere(self) {
        let clock = self.lock.coordinator.clock;
        let give_up = clock.now().after(match self.occasion {
            Occasion::Grant(_) => REPAIR_RETRY_TIME,
            // The next renewal is the retry.
            Occasion::Renewal(_) => Duration::ZERO,
            Occasion::Rescue(_) => RESCUE_TIME,
        });
        let mut written = NodeSet::EMPTY;
        let mut copies = Vec::new();

        while self.is_wanted() {
            let read = self.lock.read();
            complete_or(&read, |found| self.is_rescue() && found.may_be_held_for().is_some()).await;
            let found = read.with(RepairTally::clone);
            if let Some((made, confirmed)) = self.restore(&read, written).await {
                written = written.union(confirmed);
                copies.push(made);
                // Until they are deleted, a failure would let a released lock's copies block it. Most locks that are
                // renewed are held for long, and a whole primary may need them. But an adopted lock's confirmation counts
                // as a renewal, and its release may follow at once.
                let is_adopted = AdoptedRecord::of_token(&self.lock.token).is_some();
                if is_adopted || !matches!(self.occasion, Occasion::Renewal(_)) {
                    self.sweep(&copies).await;
                }
            }

            let is_complete = !found.is_obstructed() && found.vacant().without(written).is_empty();
            if is_complete || found.is_gone() || self.is_too_late() {
                break;
            }
            if clock.now() >= give_up {
                if found.held_for().is_some() && !found.occupied().is_empty() {
                    self.lock.clone().clear_obstruction(found.occupied());
                }
                break;
            }
            sleep(REPAIR_DELAY).await;
            self.lock.take_turn().await;
        }

        if !copies.is_empty() {
            self.unless_cancelled(|registered| registered.is_rescuing = false);
            self.outwait_releases().await;
            self.sweep(&copies).await;
        }
    }

    /// Claims the members that `read` found vacant, and writes the record there if the lock is still held. Also returns
    /// those that have confirmed the write.
    async fn restore(&self, read: &SingleRound<RepairTally>, written: NodeSet) -> Option<(Copies, NodeSet)> {
        let Repairable { coordinator, token, .. } = &self.lock;
        let found = read.with(RepairTally::clone);
        // A granter that refuses writes shows its record, but cannot confirm an adopted lock.
        let avoids_confirmation =
            self.is_rescue() && AdoptedRecord::of_token(token).is_some() && !found.lacking().is_empty();
        let is_held = found.held_for().is_some() && !avoids_confirmation;
        let may_be_held = is_held || self.is_rescue() && found.may_be_held_for().is_some();
        // A blocker or a quarantine may stand for a newer state than a minority's.
        let fillable = |found: &RepairTally| if is_held { found.vacant() } else { found.lacking() };
        let nodes = fillable(&found).without(written);
        if !may_be_held || nodes.is_empty() || !self.is_wanted() {
            return None;
        }

        let id = self.new_id();
        let claims = self.lock.ask(nodes, RepairStep::claim(self.bounds()), id).await;
        let mut claimed = fillable(&claims);
        let claimed_at = coordinator.clock.now();
        let original = match (claimed.is_empty(), is_held) {
            (true, _) => None,
            (false, true) => self.verify(claimed).await,
            (false, false) => self.verify_minority().await.filter(|_| !read.with(RepairTally::is_gone)),
        };

        if let Some(original) = &original {
            if !original.outranks_blockers {
                claimed = claimed.intersection(claims.lacking());
            }
            claimed = self.still_unwritten(claimed, claimed_at).await;
        }

        let copies = original.filter(|_| !claimed.is_empty()).map(|original| Copies { nodes: claimed, original });
        let confirmed = match &copies {
            Some(copies) => self.write(copies, claimed_at, id).await,
            None => NodeSet::EMPTY,
        };
        self.lock.submit(nodes.without(confirmed), token, RepairStep::Abandon, id);
        Some((copies?, confirmed))
    }

    /// Drops the members at which the lock's own `SET` has arrived during the wait. A release could delete that record before
    /// the write.
    async fn still_unwritten(&self, claimed: NodeSet, claimed_at: Moment) -> NodeSet {
        let has_waited = self.lock.coordinator.clock.now().since(claimed_at) >= self.bounds().remote_release();
        if !has_waited {
            return claimed;
        }

        let found = self.lock.ask(claimed, RepairStep::Read, 0).await;
        found.vacant().union(found.occupied())
    }

    /// Returns the original, unless a release may have deleted it on the primaries just `claimed`.
    async fn verify(&self, claimed: NodeSet) -> Option<Original> {
        let Repairable { coordinator, resource, token } = &self.lock;
        let record = if let Some(record) = AdoptedRecord::of_token(token) {
            coordinator.confirmer.get()?.upgrade()?.confirm(resource, &record).await?.token()
        } else {
            if !self.never_had_it(claimed) {
                self.outwait_releases().await;
            }
            token.clone()
        };

        let asked = coordinator.clock.now();
        let read = self.lock.read();
        let left = read.answer(|found| found.held_for()).await?;
        Some(self.original(record, &read, asked, left))
    }

    /// A primary that refused the attempt has had no record to delete, unless it was refilled or another proxy has had
    /// the time for a repair.
    fn never_had_it(&self, nodes: NodeSet) -> bool {
        let Occasion::Grant(Origin { started, quorum, refused }) = self.occasion else { return false };
        let coordinator = &self.lock.coordinator;

        let is_early = self.bounds().precedes_repairs(coordinator.clock.now().since(started));
        nodes.without(refused).is_empty() && quorum == coordinator.quorum() && is_early
    }

    /// Like `verify`, for a lock that no quorum is known to have.
    async fn verify_minority(&self) -> Option<Original> {
        let Repairable { coordinator, token, .. } = &self.lock;
        self.outwait_releases().await;

        let asked = coordinator.clock.now();
        let read = self.lock.read();
        let latest = match AdoptedRecord::of_token(token) {
            Some(record) => Some(Box::pin(self.read_latest(&record)).await?),
            None => None,
        };
        // The read of the latest record has already waited for the silent members.
        if latest.is_none() || read.with(RepairTally::may_be_held_for).is_none() {
            complete_or(&read, |found| found.may_be_held_for().is_some()).await;
        }

        let original = self.original(token.clone(), &read, asked, read.with(RepairTally::may_be_held_for)?);
        let Some((record, until)) = latest else { return Some(original) };
        Some(Original { record, until, ..original })
    }

    /// Returns an adopted lock's latest record, and an expiry for its copies. To Paxos, a copy on a member that never had
    /// the grant is only a late acceptance. It may complete the first quorum, so it must last as long as the original.
    async fn read_latest(&self, grant: &AdoptedRecord) -> Option<(Token, Moment)> {
        let Repairable { coordinator, resource, .. } = &self.lock;
        let read = coordinator.read_records(resource, |seen, _| seen.is_complete(), Voters::Sound);
        let latest = |seen: &InspectTally| {
            KeyState::candidates(seen, read.quorum).into_iter().find(|(record, _)| record.grant() == grant.grant())
        };
        complete_or(&read, |records| latest(&records.inspect).is_some()).await;

        let (record, left) = read.with(|records| latest(&records.inspect))?;
        Some((
            record.token(),
            coordinator
                .clock
                .now()
                .after(left + 2 * self.bounds().drift.for_adopted().during(left) + SafetyBounds::PROMPT),
        ))
    }

    fn original(&self, record: Token, read: &SingleRound<RepairTally>, asked: Moment, left: Duration) -> Original {
        Original {
            record,
            until: asked.after(left),
            sources: read.with(|found| found.keeping(left)),
            outranks_blockers: read.with(RepairTally::outranks_blockers),
            sighting: Sighting::new(read.quorum, asked, left, self.bounds().drift),
        }
    }

    /// Returns the members that have confirmed the write. A rescue repeats it while rivals' attempts are in the way.
    async fn write(&self, Copies { nodes, original }: &Copies, claimed_at: Moment, id: i64) -> NodeSet {
        let coordinator = &self.lock.coordinator;
        let step = RepairStep::write(self.bounds(), original.until.since(claimed_at));
        let give_up = coordinator.clock.now().after(REPAIR_RETRY_TIME);
        let mut pending = *nodes;
        let mut confirmed = NodeSet::EMPTY;

        while !self.is_too_late()
            && let Some(write) = self.unless_cancelled(|_| self.lock.submit(pending, &original.record, step, id))
        {
            write.complete().await;
            confirmed = confirmed.union(write.with(RepairTally::vacant));
            pending = write.with(RepairTally::occupied);
            if pending.is_empty() || coordinator.clock.now() >= give_up {
                break;
            }
            sleep(REPAIR_DELAY / 10).await;
        }

        coordinator.counters.rextend_records_restored.add(confirmed.len() as u64);
        confirmed
    }

    /// Deletes the copies if the lock has been released meanwhile.
    async fn sweep(&self, copies: &[Copies]) {
        let Repairable { coordinator, resource, .. } = &self.lock;
        let Some(read) = self.unless_cancelled(|_| self.lock.read()) else { return };
        let found = read.answer(|found| found.clone()).await;

        for Copies { nodes, original } in copies {
            if found.has_vanished_from(original.sources)
                && let Some(reason) = original.sighting.explain_absence(read.quorum, coordinator.clock.now())
            {
                coordinator.submit_releases(nodes.iter(), (resource, &original.record), reason, WakeWaiters::No);
            }
        }
    }

    /// Waits until any release in flight has ended, and the next read may follow.
    async fn outwait_releases(&self) {
        sleep(self.bounds().remote_release()).await;
        if let Occasion::Renewal(missing) = self.occasion
            && self.lock.coordinator.keeping.repairs.are_many()
        {
            self.lock.let_catch_up(missing).await;
        }
    }

    fn new_id(&self) -> i64 {
        let id = self.lock.new_id();
        if self.is_rescue() { -1 - id } else { id }
    }

    fn bounds(&self) -> SafetyBounds {
        self.lock.coordinator.rules.bounds()
    }

    fn is_rescue(&self) -> bool {
        matches!(self.occasion, Occasion::Rescue(_))
    }

    /// Whether it is a rescue whose lock may have expired by now.
    fn is_too_late(&self) -> bool {
        matches!(self.occasion, Occasion::Rescue(until) if until <= self.lock.coordinator.clock.now())
    }

    fn is_wanted(&self) -> bool {
        self.unless_cancelled(|_| ()).is_some()
    }

    /// Runs `action` under the registry's mutex, so that a release is queued after whatever it submits.
    fn unless_cancelled<R>(&self, action: impl FnOnce(&mut Registered) -> R) -> Option<R> {
        let repairs = &self.lock.coordinator.keeping.repairs;
        repairs.with(|running| running.get_mut(&self.name).filter(|it| it.number == self.number).map(action))
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        self.lock.coordinator.keeping.repairs.with(|running| {
            if running.get(&self.name).is_some_and(|registered| registered.number == self.number) {
                running.remove(&self.name);
            }
        });
    }
}

/// Waits for all votes, but only briefly once those so far suffice.
pub(crate) async fn complete_or<C: Count>(round: &SingleRound<C>, suffice: impl Fn(&C) -> bool) {
    while timeout(REPAIR_DELAY, round.complete()).await.is_err() && !round.with(&suffice) {}
}
