//! Changes a grant by single-decree Paxos with the primaries as acceptors, as in CASPaxos.
//!
//! 1. *Promise*: a compare-and-set writes the ballot into the records that were read. If a quorum applies it, the read
//!    was current, and no lower ballot can be chosen any more. A proposer that fails here has had no effect, and may
//!    retry.
//! 2. *Accept*: the new record is written wherever no higher ballot was promised. It is chosen once a quorum has it. A
//!    proposer that fails here cannot know whether a later one will adopt its record, so it is in `doubt`.

use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::OptionFuture;
use tokio::time::sleep;

use super::AdoptedLocks;
use super::Unserved;
use super::doubt::Unconfirmed;
use super::ending::Ending;
use super::expiry::{AdoptedLock, Expiry};
use super::last_write::WriteRound;
use super::patience::Answers;
use super::watch::Notified;
use crate::backoff::Backoff;
use crate::clock::{self, Clock};
use crate::coordinator::deletes::WakeWaiters;
use crate::coordinator::keeping::repair::{Confirm, Repairable};
use crate::coordinator::reads::Records;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{NoQuorum, ValidityWindow};
use crate::limits::{ADOPTED_BACKOFF, DRIFT_MARGIN_MS, REPAIR_PROPOSALS, ROUND_MAX_DURATION};
use crate::lock::{
    AdoptedRecord, GrantState, Holder, InspectVote, KeyState, Moment, NodeId, NodeSet, Quorum, Resource, Revision,
    Sighting, TakeOverVote, Ttl,
};
use crate::primary::{Count, SingleRound, Voters, operation, writes};

/// The change that a Paxos proposal makes to the latest version of a held adopted lock.
pub(super) enum Proposal {
    /// Have a quorum accept the lock's latest record unchanged. It can then no longer be rolled back, so replies to
    /// clients may depend on it.
    Confirm,
    /// Set the lock's value and expiry. No other operation can shorten a record, and only the holder's own code
    /// requests this one.
    Write(Bytes, Expiry),
    /// Set the lock's value and keep its expiry. This is allowed only if a quorum has accepted the lock's latest
    /// record, so that a quorum has the expiry to keep.
    WriteValue(Bytes),
    Release,
}

pub(super) enum Proposed {
    /// A quorum accepted the proposal. For a renewal, this carries the lock to deliver to the client.
    Chosen(Option<AdoptedLock>),
    /// The Paxos proposal was not accepted and had no effect that a client can observe, so the command may be retried.
    Lost,
    /// Likewise, because it needs the promise of these members, which refuse writes.
    Refused(NodeSet),
    Unknown(Box<Unconfirmed>),
}

impl Proposed {
    fn unpromised(round: &SingleRound<RevisionTally>, source: Source<'_>, record: &AdoptedRecord) -> Self {
        let reasons = round.reasons();
        let refuses = |node: &NodeId| reasons[node.index()].as_ref().and_then(writes::describe).is_some();
        let refusing: NodeSet = round.quorum.nodes().filter(refuses).collect();

        if source.is_in_every_quorum(refusing, record) { Self::Refused(refusing) } else { Self::Lost }
    }

    /// Takes the result of the deletes that complete the release `record`.
    pub(super) fn of_release(deleted: Result<(), NoQuorum>, record: AdoptedRecord) -> Self {
        deleted.map_or_else(|reason| Self::unknown(reason, record, None), |()| Self::Chosen(None))
    }

    fn unknown(reason: NoQuorum, record: AdoptedRecord, renewal: Option<(ValidityWindow, Expiry)>) -> Self {
        Self::Unknown(Box::new(Unconfirmed { reason, record, renewal }))
    }
}

/// Why no quorum is known to have accepted a proposal.
enum Unaccepted {
    /// See [`is_split`].
    Split(NoQuorum),
    /// A change of the members voided the first votes, and the write failed when it was repeated.
    Voided(NoQuorum),
    /// Only these members have applied it.
    NoQuorum(NoQuorum, NodeSet),
}

/// Whether a quorum has answered, and the silent members would complete a quorum with those that have `applied` a write.
pub(super) fn is_split(applied: NodeSet, answered: NodeSet, quorum: Quorum) -> bool {
    answered.len() >= quorum.needed() && answered.without(applied).len() < quorum.denying()
}

/// How a proposer knows the state on which it builds.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Read(&'a SingleRound<Records>),
    /// Its own write, and the time from which the state's ttl counts.
    LastWrite(&'a WriteRound, Moment),
}

impl Source<'_> {
    fn asked(self) -> Moment {
        match self {
            Self::Read(read) => read.with(|records| records.asked),
            Self::LastWrite(_, at) => at,
        }
    }

    /// Whether the other members that have the grant of `record` are no quorum, as when it is on a bare majority. Every
    /// later proposal then adopts what `members` have accepted.
    pub(super) fn is_in_every_quorum(self, members: NodeSet, record: &AdoptedRecord) -> bool {
        let Self::Read(read) = self else { return false };
        let lacking = read.with(|records| KeyState::lacking(&records.inspect, read.quorum, record));
        !members.is_empty() && members.union(lacking).len() >= read.quorum.denying()
    }

    /// Whether every member has had the record, by the votes that have arrived by now.
    fn is_everywhere(self) -> bool {
        match self {
            Self::Read(read) => {
                let state = read.with(|records| KeyState::of(&records.inspect, read.quorum));
                matches!(state, Some(KeyState::Adopted(state)) if state.is_everywhere())
            }
            Self::LastWrite(round, _) => round.is_everywhere(),
        }
    }
}

/// What all rounds of one proposal share.
#[derive(Clone, Copy)]
pub(super) struct Basis {
    pub(super) started: Moment,
    /// The records on which it builds.
    pub(super) sighting: Sighting,
    /// When its client needs a reply, so that late votes are no longer awaited.
    pub(super) give_up: Option<Moment>,
}

/// Tracks which primaries applied or rejected one conditional write to the record of an adopted lock.
pub(super) struct RevisionTally {
    pub(super) applied: NodeSet,
    pub(super) rejected: NodeSet,
    /// When the operation that this write belongs to began. The primaries' votes on the write stop counting
    /// `ROUND_MAX_DURATION` later.
    started: Moment,
    clock: Clock,
    voters: Voters,
}

impl Count for RevisionTally {
    type Vote = TakeOverVote;

    fn count(&mut self, node: NodeId, vote: TakeOverVote, quorum: Quorum) -> bool {
        match vote {
            TakeOverVote::TakenOver => self.applied.insert(node),
            TakeOverVote::Changed => self.rejected.insert(node),
            TakeOverVote::Silent | TakeOverVote::Unsent => {}
        }
        self.applied.len() >= quorum.needed() || self.rejected.len() >= quorum.denying()
    }

    fn voters(&self) -> Voters {
        self.voters
    }

    fn is_overdue(&self) -> bool {
        self.clock.now() > self.started.after(ROUND_MAX_DURATION)
    }
}

impl Answers for RevisionTally {
    fn answered(&self) -> NodeSet {
        self.applied.union(self.rejected)
    }
}

impl Confirm for AdoptedLocks {
    fn confirm<'a>(
        self: Arc<Self>,
        resource: &'a Resource,
        record: &'a AdoptedRecord,
    ) -> BoxFuture<'a, Option<AdoptedRecord>> {
        Box::pin(async move { self.confirm_for_repair(resource, record).await })
    }
}

impl AdoptedLocks {
    /// Runs both phases of Paxos to apply `proposal` to a held adopted lock. The proposal is lost if its second phase
    /// cannot begin by `start_by`.
    pub(super) async fn propose(
        self: &Arc<Self>,
        resource: &Resource,
        state: &GrantState,
        source: Source<'_>,
        proposal: Proposal,
        start_by: Option<Moment>,
    ) -> Result<Proposed, Unserved> {
        let sighting = Sighting::new(
            state.quorum(),
            source.asked(),
            state.kept_for().unwrap_or_default(),
            self.coordinator.rules().drift,
        );
        let basis = Basis { started: self.coordinator.clock().now(), sighting, give_up: start_by };
        let latest = state.latest();
        let Some(ballot) = state.next_ballot() else { return Ok(Proposed::Lost) };

        // The first proposal exposes the grant, so the watchers of the free key have to learn of it before. A take
        // that this proxy has completed has notified them.
        let is_first = latest.accepted() == 0 && !latest.is_released() && matches!(source, Source::Read(_));
        let counters = OptionFuture::from(is_first.then(|| self.read_counters(resource)));
        let (promised, counters) = tokio::join!(self.promise(resource, state, source, ballot, basis), counters);
        let promised = match promised.map_err(Unserved::NotRun)? {
            Ok(promised) => promised,
            Err(failed) => return Ok(failed),
        };

        if let Some(counters) = counters.transpose().map_err(Unserved::NotRun)?
            && Box::pin(self.notify_of_grant(resource, latest, &counters)).await.map_err(Unserved::NotRun)?
                == Notified::GrantIsGone
        {
            self.delete_leftovers(resource, latest, sighting);
            return Ok(Proposed::Lost);
        }

        // A primary rounds the time to live down.
        let left_ms = u64::try_from(state.left().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let unchanged_ttl = Ttl::clamped(left_ms.saturating_add(DRIFT_MARGIN_MS));
        // Other proposers would wait for a promise that is left behind.
        let is_overdue = self.is_past(start_by);
        Ok(match if is_overdue { Proposal::Confirm } else { proposal } {
            Proposal::Confirm => {
                // A primary that has this version keeps its expiry, or each confirmation would prolong the lock.
                let has_expiry = |node| promised.contains(node) && state.is_current_on(node);
                let ttl = |node| if has_expiry(node) { Ttl::clamped(1) } else { unchanged_ttl };
                let record = latest.confirmed(ballot);
                let Ok(Some(round)) = self.accept(resource, &record, ttl, basis).await else {
                    return Ok(Proposed::Lost);
                };
                self.last_writes
                    .update(resource, latest, |last| (last.record, last.round) = (record, WriteRound::Accept(round)));
                if is_overdue { Proposed::Lost } else { Proposed::Chosen(None) }
            }
            Proposal::Write(value, expiry) => self.write(resource, latest.written(&value, ballot), expiry, basis).await,
            Proposal::WriteValue(value) => {
                let found = latest.promising(ballot);
                let record = latest.written(&value, ballot);
                let window = self.coordinator.adopted_window(self.coordinator.clock().now(), unchanged_ttl);
                if let Err(reason) = self.replace(resource, &found, &record, basis).await {
                    return Ok(Proposed::unknown(reason, record, None));
                }
                self.note_write(resource, record, window, WriteRound::Replace(state.quorum()));
                Proposed::Chosen(None)
            }
            Proposal::Release => {
                let ending = self.ending(resource, latest, state.kept_for(), ballot == 1);
                if state.is_idle() && source.is_everywhere() {
                    self.delete_promised(&ending, ballot, start_by).await
                } else {
                    Box::pin(self.accept_release(&ending, source, (ballot, unchanged_ttl), basis)).await
                }
            }
        })
    }

    /// Runs Paxos phase 2 for a release, and then deletes the records.
    async fn accept_release(
        self: &Arc<Self>,
        ending: &Ending<'_>,
        source: Source<'_>,
        (ballot, ttl): (u32, Ttl),
        basis: Basis,
    ) -> Proposed {
        let Ending { resource, latest, .. } = *ending;
        let record = latest.released(ballot);
        match self.accept(resource, &record, |_| ttl, basis).await {
            Ok(Some(_)) => Proposed::of_release(self.end_grant(ending).await, record),
            Ok(None) => Proposed::Lost,
            Err(Unaccepted::Split(_)) => Proposed::of_release(self.end_on_minority(ending).await, record),
            Err(Unaccepted::NoQuorum(_, applied)) if source.is_in_every_quorum(applied, latest) => {
                Proposed::of_release(self.end_on_minority(ending).await, record)
            }
            // A rival has found the release on a quorum, and has deleted the records.
            Err(Unaccepted::Voided(_)) if self.has_ended(resource, &record).await => {
                Proposed::of_release(self.end_grant(ending).await, record)
            }
            Err(Unaccepted::Voided(reason) | Unaccepted::NoQuorum(reason, _)) => {
                Proposed::unknown(reason, record, None)
            }
        }
    }

    async fn has_ended(&self, resource: &Resource, record: &AdoptedRecord) -> bool {
        let read = self.read_key(resource).await;
        read.with(|records| KeyState::rules_out(&records.inspect, read.quorum, record))
    }

    /// Runs Paxos phase 2 for a new value and expiry.
    async fn write(
        self: &Arc<Self>,
        resource: &Resource,
        record: AdoptedRecord,
        expiry: Expiry,
        basis: Basis,
    ) -> Proposed {
        let window = self.coordinator.adopted_window(self.coordinator.clock().now(), expiry.ttl);
        match self.accept(resource, &record, |_| expiry.ttl, basis).await {
            Ok(Some(round)) => {
                let renewed_on = round.with(|votes| votes.applied);
                self.note_write(resource, record.clone(), window, WriteRound::Accept(round));
                self.finish_renewal(resource, record, renewed_on, (window, expiry)).await
            }
            Ok(None) => Proposed::Lost,
            Err(Unaccepted::Split(reason) | Unaccepted::Voided(reason) | Unaccepted::NoQuorum(reason, _)) => {
                Proposed::unknown(reason, record, Some((window, expiry)))
            }
        }
    }

    /// Gives a renewal that is chosen its whole ttl.
    pub(super) async fn finish_renewal(
        self: &Arc<Self>,
        resource: &Resource,
        record: AdoptedRecord,
        renewed_on: NodeSet,
        (window, expiry): (ValidityWindow, Expiry),
    ) -> Proposed {
        let lock = self.lock_of_renewal(resource, &record, renewed_on, window, expiry).await;
        lock.map_or_else(|reason| Proposed::unknown(reason, record, Some((window, expiry))), Proposed::Chosen)
    }

    /// Has the grant of `record` confirmed under a new ballot, and returns the state for an acceptor that lacks it.
    ///
    /// That acceptor may have forgotten a promise, so a mere copy could let two proposers share a ballot. The new ballot
    /// defeats every earlier proposal, releases included, which is why this kind of repair need not wait for them.
    pub(crate) async fn confirm_for_repair(
        self: &Arc<Self>,
        resource: &Resource,
        record: &AdoptedRecord,
    ) -> Option<AdoptedRecord> {
        let mut backoff = Backoff::new(ADOPTED_BACKOFF);
        let mut unchanged = None;
        for _ in 0..REPAIR_PROPOSALS {
            let turn = self.proposals.lock(resource).await;
            let read = self.read_key(resource).await;
            let KeyState::Adopted(state) = read.with(|records| KeyState::of(&records.inspect, read.quorum))? else {
                return None;
            };
            if state.latest().grant() != record.grant() || state.shows_release() {
                return None;
            }
            // A client's proposal is preempted only once it has stalled, since the client may get an error.
            let ballots = (state.latest().clone(), state.next_ballot());
            unchanged.take_if(|(earlier, _)| *earlier != ballots);
            let (_, since) = unchanged.get_or_insert((ballots, self.coordinator.clock().now()));
            let has_stalled = self.coordinator.clock().now().since(*since) >= self.prompt_time();
            if state.is_idle() || has_stalled {
                match self.propose(resource, &state, Source::Read(&read), Proposal::Confirm, None).await.ok()? {
                    Proposed::Chosen(_) => return Some(state.latest().confirmed(state.next_ballot()?)),
                    Proposed::Refused(_) => return None,
                    Proposed::Lost | Proposed::Unknown(_) => {}
                }
            }
            drop(turn);
            sleep(backoff.next_with_full_jitter(self.coordinator.entropy().jitter())).await;
        }
        None
    }

    /// Runs Paxos phase 1 (prepare) on an adopted lock. Returns the quorum that has promised `ballot`, or else the
    /// result of the proposal. Fails if too few primaries replied.
    async fn promise(
        self: &Arc<Self>,
        resource: &Resource,
        state: &GrantState,
        source: Source<'_>,
        ballot: u32,
        Basis { started, sighting, give_up }: Basis,
    ) -> Result<Result<NodeSet, Proposed>, NoQuorum> {
        let usual = state.latest().promising(ballot);
        let records = |node| {
            let found = state.expected_on(node);
            (found.clone(), if found == state.latest() { usual.clone() } else { found.promising(ballot) })
        };

        let round = self.submit_revision(resource, state.quorum(), started, |node| {
            let (found, record) = records(node);
            Some(Revision::Replace { found, record })
        });
        if self.is_applied(&round, give_up).await {
            return Ok(Ok(round.with(|votes| votes.applied)));
        }

        // Behind a balancer, the last write is often outdated. A silent member must not delay the read that follows.
        let is_outdated = matches!(source, Source::LastWrite(..))
            && round.with(|votes| votes.rejected.len()) >= state.quorum().blocking();
        let has_waited = self.coordinator.clock().now().since(started) >= self.coordinator.rules().node_timeout;
        let has_quorum = round.with(Answers::answered).len() >= state.quorum().needed();
        if !(is_outdated || has_waited && has_quorum) {
            self.await_rest(&round, give_up).await;
        }

        // Other proposers wait for a promise that is left behind. Rivals write the same record for the same ballot, so
        // it is taken back only where it is known to be ours.
        let (applied, rejected) = round.with(|votes| (votes.applied, votes.rejected));
        if !applied.is_empty() {
            self.submit_revision(resource, state.quorum(), started, |node| {
                let (record, found) = records(node);
                applied.contains(node).then_some(Revision::Replace { found, record })
            });
            self.delete_leftovers(resource, state.latest(), sighting);
        }

        let reason = self.explain_round(&round);
        if is_outdated || applied.union(rejected).len() >= state.quorum().needed() || reason.is_transient() {
            Ok(Err(Proposed::unpromised(&round, source, state.latest())))
        } else {
            Err(reason)
        }
    }

    /// Paxos phase 2 (accept): writes `record` wherever no higher ballot was promised, and fails unless a quorum does
    /// so. It is idempotent, so it is retried during a membership change.
    ///
    /// Returns the round, or `None` if all have rejected the record, so that the proposal has had no effect.
    async fn accept(
        self: &Arc<Self>,
        resource: &Resource,
        record: &AdoptedRecord,
        ttl: impl Fn(NodeId) -> Ttl,
        Basis { started, sighting, give_up }: Basis,
    ) -> Result<Option<Arc<SingleRound<RevisionTally>>>, Unaccepted> {
        let mut membership_backoff = MembershipBackoff::default();
        let mut is_first = true;
        loop {
            let revision = |node| Some(Revision::Accept { record: record.clone(), ttl: ttl(node) });
            let round = self.submit_revision(resource, self.coordinator.quorum(), started, revision);
            if self.is_applied(&round, give_up).await {
                let applied = round.with(|votes| votes.applied);
                if applied.len() < round.quorum.total() && !record.is_released() {
                    let lock = Repairable {
                        coordinator: Arc::clone(&self.coordinator),
                        resource: resource.clone(),
                        token: record.token(),
                    };
                    let round = Arc::clone(&round);
                    tokio::spawn(self.coordinator.clock().host(async move {
                        round.complete().await;
                        lock.repair(round.with(|votes| votes.rejected), None);
                    }));
                }
                return Ok(Some(round));
            }
            if is_first && round.with(|votes| votes.applied.is_empty()) {
                self.await_rest(&round, give_up).await;
                if round.with(|votes| votes.rejected.len()) == round.quorum.total() {
                    return Ok(None);
                }
            }
            let reason = self.explain_round(&round);
            if !(reason.is_transient() && membership_backoff.pause().await) {
                self.delete_leftovers(resource, record, sighting);
                Repairable {
                    coordinator: Arc::clone(&self.coordinator),
                    resource: resource.clone(),
                    token: record.token(),
                }
                .follow();
                let is_split = round.with(|votes| is_split(votes.applied, votes.answered(), round.quorum));
                return Err(match (is_split, is_first) {
                    (true, _) => Unaccepted::Split(reason),
                    (false, true) => Unaccepted::NoQuorum(reason, round.with(|votes| votes.applied)),
                    (false, false) => Unaccepted::Voided(reason),
                });
            }
            is_first = false;
        }
    }

    /// A variant of Paxos phase 2 that keeps the expiry: replaces `found` with `record` by compare-and-set. Fails
    /// unless a quorum does so.
    pub(super) async fn replace(
        self: &Arc<Self>,
        resource: &Resource,
        found: &AdoptedRecord,
        record: &AdoptedRecord,
        Basis { started, sighting, give_up }: Basis,
    ) -> Result<(), NoQuorum> {
        let revision = |_| Some(Revision::Replace { found: found.clone(), record: record.clone() });
        let round = self.submit_revision(resource, self.coordinator.quorum(), started, revision);
        if self.is_applied(&round, give_up).await {
            return Ok(());
        }
        self.delete_leftovers(resource, record, sighting);
        Err(self.explain_round(&round))
    }

    /// Reads the key in the background and, if the lock of `record` was released or withdrawn meanwhile, deletes what is
    /// left of it. A failed proposal can leave records, by changing them so that a compare-and-delete misses them.
    ///
    /// A record that has accepted a later ballot stays, and so does one that changes after the read. That ballot may
    /// have shortened the lock, so that `sighting` proves nothing.
    fn delete_leftovers(self: &Arc<Self>, resource: &Resource, record: &AdoptedRecord, sighting: Sighting) {
        let locks = Arc::clone(self);
        let resource = resource.clone();
        let record = record.clone();
        tokio::spawn(self.coordinator.clock().host(async move {
            let read = locks.read_key(&resource).await;
            locks.await_rest(&read, None).await;
            let found = read.with(|records| records.inspect.clone());
            let reason = sighting.explain_absence(read.quorum, locks.coordinator.clock().now());
            let Some(reason) = reason.filter(|_| KeyState::rules_out(&found, read.quorum, &record)) else { return };
            for node in read.quorum.nodes() {
                if let InspectVote::Held(Holder::Value(value), _) = found.vote(node)
                    && let Some(left) = AdoptedRecord::parse(value)
                    && left.grant() == record.grant()
                    && left.accepted() <= record.accepted()
                {
                    locks.coordinator.submit_releases(once(node), (&resource, &left.token()), reason, WakeWaiters::No);
                }
            }
        }));
    }

    /// Sends each primary the conditional write to the lock's record that `revision` returns for it, if any. Returns
    /// the object that collects the primaries' votes.
    pub(super) fn submit_revision(
        &self,
        resource: &Resource,
        quorum: Quorum,
        started: Moment,
        revision: impl Fn(NodeId) -> Option<Revision>,
    ) -> Arc<SingleRound<RevisionTally>> {
        self.submit_revision_with(Voters::Sound, resource, quorum, started, revision)
    }

    /// Likewise, and counts the replies of `voters`.
    pub(super) fn submit_revision_with(
        &self,
        voters: Voters,
        resource: &Resource,
        quorum: Quorum,
        started: Moment,
        revision: impl Fn(NodeId) -> Option<Revision>,
    ) -> Arc<SingleRound<RevisionTally>> {
        let tally = RevisionTally {
            applied: NodeSet::EMPTY,
            rejected: NodeSet::EMPTY,
            started,
            clock: self.coordinator.clock(),
            voters,
        };

        let round = SingleRound::new(tally, quorum);
        clock::read_once(|| {
            for (id, node) in self.coordinator.nodes(quorum) {
                if let Some(revision) = revision(id).map(Box::new) {
                    let revise = operation::Revise { resource: resource.clone(), revision, ticket: round.ticket(id) };
                    node.submit(revise.into(), self.coordinator.late_timeout());
                } else {
                    // A dropped ticket abstains, so that the round can complete.
                    drop(round.ticket(id));
                }
            }
        });
        round
    }

    /// Waits for the verdict, and returns whether a quorum applied the conditional write.
    pub(super) async fn is_applied(&self, round: &SingleRound<RevisionTally>, give_up: Option<Moment>) -> bool {
        self.await_verdict(round, give_up).await;
        round.with(|votes| votes.applied.len() >= round.quorum.needed())
    }
}
