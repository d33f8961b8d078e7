//! Settles a race: shows the core's [`Race`] what attempts and reads have found, and takes the steps that it returns.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;
use xxhash_rust::xxh64::xxh64;

use super::hints::{hash_key, hash_keys};
use super::rivals::{Entrant, Winner};
use super::round::AcquireRound;
use super::{Attempt, Decided};
use crate::backoff::Backoff;
use crate::coordinator::reads::Records;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::limits::{PRIMARIES, RACE_MAX_DURATION, READERS_LISTED};
use crate::lock::{
    AcquireVerdict, AcquireVote, AdoptedRecord, Found, Holder, InspectTally, InspectVote, KeyState, Moment, NodeId,
    Permits, Quorum, Race, RaceStep, RaceView, Readers, ReadersVote, Resource, Rival, Sharer, Token, Validity,
};
use crate::primary::{NoticeKind, SingleRound, Voters};

/// A record without a token cannot be told from its successor, so it is remembered as lasting for at most this long.
const ANONYMOUS_MEMORY_MICROS: u64 = 10_000_000;
/// The bounds of the time between two reads of a race's followers.
const READ_INTERVAL: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(50);

/// The votes on an attempt that was neither granted nor refused for certain: one round for each key.
pub(crate) type Rounds = Box<[Arc<AcquireRound>]>;

/// One request's race, across its attempts.
pub(crate) struct Contest {
    race: Race,
    began: Moment,
    splits: u8,
    /// The IDs that stood for readers in the last round.
    readers: Vec<u64>,
    /// The RMLOCKs that it has found on a quorum, and whose proxy it has asked whether they were granted.
    unproven: Vec<u64>,
    /// Whether the last round has found an unproven RMLOCK.
    pub(crate) awaits_proof: bool,
    /// What the last read has found under the first key.
    pub(crate) holder: Option<Winner>,
    entrant: Option<Entrant>,
}

impl Contest {
    pub(crate) fn new(began: Moment) -> Self {
        Self {
            race: Race::default(),
            began,
            splits: 0,
            readers: Vec::new(),
            unproven: Vec::new(),
            awaits_proof: false,
            holder: None,
            entrant: None,
        }
    }

    /// Lets another request lead, while this one goes on with something else.
    pub(crate) fn leave(&mut self) {
        self.entrant = None;
    }

    pub(crate) fn deadline(&self) -> Moment {
        self.began.after(RACE_MAX_DURATION)
    }

    fn readers_id(&self, resource: &Resource) -> u64 {
        xxh64(resource.as_bytes(), self.began.as_micros() / ANONYMOUS_MEMORY_MICROS)
    }

    /// Classifies a record that the request has found under `resource` on `node`.
    fn found(&self, request: &AcquireRequest, (resource, node): (&Resource, NodeId), holder: &Holder) -> Found {
        let (id, keys) = match holder {
            Holder::Value(record) if request.successor().is_some_and(|it| it.signed(record)) => {
                return Found::Compatible;
            }
            Holder::Value(record) => (record_id(record), Token::keys_of(record)),
            Holder::Shared => (self.readers_id(resource), usize::MAX),
            Holder::Unknown => (xxh64(&node.index().to_le_bytes(), self.readers_id(resource)), 1),
        };
        Found::Rival(Rival { id, keys, is_lasting: false })
    }
}

/// Identifies the attempt that wrote `record`, although renewals rewrite the record of an adopted lock.
pub(crate) fn record_id(record: &[u8]) -> u64 {
    xxh64(if Token::value_in(record).is_some() { Token::grant_in(record) } else { record }, 0)
}

impl Coordinator {
    /// Returns the result of an attempt that `round` has found held or split.
    pub(crate) fn refusal(&self, attempt: &Attempt, round: &AcquireRound, verdict: AcquireVerdict) -> Decided {
        if verdict == AcquireVerdict::Held {
            let has_several = !attempt.more_keys.is_empty();
            attempt.keys().for_each(|key| key.round.hint_if_stored(&self.hints, hash_key(&key.resource, has_several)));
            // Only a key of another type, or a semaphore, refuses a reader in that way.
            let is_proven = round.holder().map_or(attempt.token.is_shared(), |record| self.is_granted(&record));
            if is_proven || self.rules.limits_attempts() {
                return Decided::Held;
            }
        }
        Decided::Split(attempt.rounds())
    }

    /// Whether `record` on a quorum proves a grant. An RMLOCK may yet fail on another key.
    fn is_granted(&self, record: &[u8]) -> bool {
        Token::keys_of(record) == 1 || self.hints.lasting.contains(record_id(record))
    }

    /// Waits after a split vote. Returns the request's result, or `None` when it is time for another attempt.
    pub(crate) async fn settle(
        &self,
        contest: &mut Contest,
        request: &AcquireRequest,
        rounds: &Rounds,
        client: &ClientPresence,
    ) -> Option<Decided> {
        let step = if !self.rules.limits_attempts() {
            let is_read = |node| matches!(rounds[0].vote(node), Some(AcquireVote::Held(Holder::Shared)));
            let entrant = self.entrant(contest, request, rounds[0].window.started);
            if !has_readers(rounds[0].quorum, is_read) {
                entrant.try_lead();
            }
            self.judge(contest, request, rounds).await
        } else if u32::from(contest.splits) + 1 < self.rules.attempts {
            let mut backoff = Backoff::new(self.rules.retry_delay).skip(contest.splits);
            contest.splits += 1;
            RaceStep::Attempt(backoff.next_with_full_jitter(self.entropy.jitter()))
        } else {
            RaceStep::Refuse
        };
        self.take_steps(step, contest, request, client).await
    }

    /// Whether the request must [follow](Self::follow) before it makes an attempt.
    pub(crate) fn meets_race(&self, request: &AcquireRequest, client: &ClientPresence) -> bool {
        let has_leader = self.hints.races.has_leader(|| hash_keys(request.resources.iter()));
        has_leader && request.kind.permits().is_none() && !client.has_left()
    }

    /// Like [`settle`](Self::settle), for a request that arrives during a race.
    pub(crate) async fn follow(
        &self,
        contest: &mut Contest,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> Option<Decided> {
        self.entrant(contest, request, self.clock.now());
        self.take_steps(RaceStep::Read(Duration::ZERO), contest, request, client).await
    }

    fn entrant<'a>(&self, contest: &'a mut Contest, request: &AcquireRequest, since: Moment) -> &'a mut Entrant {
        contest.entrant.get_or_insert_with(|| self.hints.races.enter(hash_keys(request.resources.iter()), since))
    }

    /// Tells this proxy's other contenders that `attempt` has a quorum.
    pub(super) fn share_win(&self, attempt: &Attempt) {
        let keys = || hash_keys(attempt.keys().map(|key| &key.resource));
        if self.hints.races.has_leader(keys) && !attempt.token.is_shared() {
            let now = self.clock.now();
            let left = attempt.key.round.window.validity(now).map_or(0, Validity::as_millis);
            let winner = (Bytes::copy_from_slice(attempt.token.as_bytes()), Duration::from_millis(left));
            self.hints.races.share(keys(), now, winner);
        }
    }

    /// Whether another request's read has found a holder that refuses this one.
    fn has_lost(&self, contest: &mut Contest, request: &AcquireRequest) -> bool {
        let is_own = |record: &Bytes| request.successor().is_some_and(|it| it.signed(record));
        let winner = contest.entrant.as_ref().and_then(Entrant::winner);

        contest.holder = winner.filter(|(record, _)| self.is_granted(record) && !is_own(record));
        contest.holder.is_some()
    }

    async fn take_steps(
        &self,
        mut step: RaceStep,
        contest: &mut Contest,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> Option<Decided> {
        loop {
            let (RaceStep::Attempt(delay) | RaceStep::Read(delay)) = step else {
                // Further attempts would get in the way of the holder's rescue.
                if !self.rules.limits_attempts() {
                    self.hints.note_refused(&request.resources);
                }
                return Some(Decided::Held);
            };
            if !self.rules.limits_attempts() && self.clock.now().after(delay) > contest.deadline() {
                return Some(Decided::no_quorum(NoQuorum::contended()));
            }

            let unproven = contest.unproven.clone();
            let is_proven = !delay.is_zero()
                && !client.has_left()
                && timeout(delay, self.hints.any_lasting(&unproven)).await.is_ok();
            if is_proven || client.has_left() {
                return Some(Decided::Held);
            }
            if matches!(step, RaceStep::Attempt(_)) {
                self.counters.rlock_split_retries.increment();
                return None;
            }
            if self.has_lost(contest, request) {
                return Some(Decided::Held);
            }
            let interval = (self.round_trip() / 2).clamp(*READ_INTERVAL.start(), *READ_INTERVAL.end());
            if contest.entrant.as_ref().is_some_and(|it| !it.may_read(self.clock.now(), interval)) {
                step = RaceStep::Read(interval);
                continue;
            }

            if let Err(reason) = self.enter(client, &request.resources).await {
                return Some(Decided::no_quorum(reason));
            }
            step = tokio::select! {
                biased;
                () = self.hints.any_lasting(&unproven) => return Some(Decided::Held),
                step = self.read_for(contest, request) => step,
            };
        }
    }

    /// Returns the step that follows from a split vote.
    async fn judge(&self, contest: &mut Contest, request: &AcquireRequest, rounds: &Rounds) -> RaceStep {
        let quorum = rounds[0].quorum;
        let began = rounds[0].window.started;
        self.note_stragglers(began, rounds[0].report().0);

        // The vote of the first member may come after the verdict.
        let patience = began.after(self.round_trip() * 3 / 2).since(self.clock.now());
        let _ = timeout(patience, join_all(rounds.iter().map(|round| round.complete()))).await;
        let mut view = self.view(request, (quorum, began), |key, node| match rounds[key].vote(node) {
            Some(AcquireVote::Granted) => Found::Vacant,
            Some(AcquireVote::Held(holder)) => contest.found(request, (&request.resources[key], node), &holder),
            Some(AcquireVote::Silent | AcquireVote::Unsent) => Found::Missing,
            None => Found::Pending,
        });
        self.identify_readers(contest, request, &mut view).await;
        let step = contest.race.handle_attempt(&mut view, &self.member_order(request, quorum), self.entropy.jitter());
        view.lasting().for_each(|id| self.hints.lasting.insert(id));
        self.ask_for_proof(contest, request, &view, step);
        step
    }

    /// Asks the other proxies about each RMLOCK on a quorum. Without an answer, only time shows that it holds its keys.
    fn ask_for_proof(&self, contest: &mut Contest, request: &AcquireRequest, view: &RaceView, step: RaceStep) {
        contest.awaits_proof = false;
        for holder in view.holders().flatten().filter(|_| step != RaceStep::Refuse) {
            contest.awaits_proof = true;
            if !contest.unproven.contains(&holder.id) {
                contest.unproven.push(holder.id);
            }
            self.publish(NoticeKind::IsGranted(holder.id), &request.resource().client_name());
        }
    }

    /// Whether the request is to [read first](super::hints::Hints::read_first).
    pub(crate) fn reads_first(&self, request: &AcquireRequest) -> bool {
        self.hints.reads_first(&request.resources)
    }

    /// Reads the request's keys, and returns whether that shows a reason to refuse it.
    pub(crate) async fn is_taken(&self, request: &AcquireRequest) -> bool {
        self.is_taken_in(&mut Contest::new(self.clock.now()), request).await
    }

    /// Likewise, and the earlier reads of `contest` may show that a record is lasting.
    pub(crate) async fn is_taken_in(&self, contest: &mut Contest, request: &AcquireRequest) -> bool {
        let is_taken = if request.owner.as_ref().is_some_and(|owner| !owner.is_name()) {
            // As on one server, only a holder refuses lock code.
            let is_holder = |record: &[u8]| self.is_granted(record) && !AdoptedRecord::marks_release(record);
            let read = self.read_records(request.resource(), agree, Voters::Sound);
            let seen = self.await_read(&read).await;
            // During a proposal, the holder's records differ.
            let is_changing = match KeyState::of(&seen, read.quorum) {
                Some(KeyState::Adopted(state)) => !state.is_idle() && !state.shows_release(),
                _ => false,
            };
            seen.holder().is_some_and(is_holder) || is_changing || self.is_held_on_minority(&seen, read.quorum)
        } else {
            self.read_for(contest, request).await == RaceStep::Refuse
        };
        if !is_taken {
            self.hints.note_free(&request.resources);
        }
        is_taken
    }

    fn is_held_on_minority(&self, seen: &InspectTally, quorum: Quorum) -> bool {
        let is_lasting =
            |record: &AdoptedRecord| !record.is_released() && self.hints.lasting.contains(record_id(record.as_bytes()));
        let is_held = KeyState::of(seen, quorum).is_none()
            && KeyState::candidates(seen, quorum).iter().any(|(record, _)| is_lasting(record));
        self.counters.minority_decisions.add(is_held.into());
        is_held
    }

    async fn await_read(&self, read: &SingleRound<Records>) -> InspectTally {
        let answer = read.answer(|records| records.inspect.clone());
        let answer = self.without_stragglers(answer, || read.with(|records| records.inspect.answered())).await;

        answer.unwrap_or_else(|| {
            let mut seen = read.with(|records| records.inspect.clone());
            for node in read.quorum.nodes() {
                if seen.is_pending(node) {
                    seen.handle_vote(node, InspectVote::Unknown);
                }
            }
            seen
        })
    }

    async fn read_for(&self, contest: &mut Contest, request: &AcquireRequest) -> RaceStep {
        let began = self.clock.now();
        let reads: Vec<_> = request.resources.iter().map(|key| self.read_records(key, agree, Voters::Sound)).collect();
        let tallies = join_all(reads.iter().map(|read| self.await_read(read))).await;
        contest.holder = tallies[0].holder().map(Bytes::copy_from_slice).zip(tallies[0].remaining());
        let mut view = self.view(request, (reads[0].quorum, began), |key, node| match tallies[key].vote(node) {
            _ if tallies[key].is_pending(node) => Found::Pending,
            InspectVote::Free => Found::Vacant,
            InspectVote::Held(Holder::Shared, _) if request.kind.is_shared() => Found::Compatible,
            InspectVote::Held(holder, _) => contest.found(request, (&request.resources[key], node), holder),
            InspectVote::Quarantined | InspectVote::Unknown => Found::Missing,
        });
        self.identify_readers(contest, request, &mut view).await;
        if let Some(winner) = contest.holder.clone().filter(|(record, _)| !AdoptedRecord::marks_release(record)) {
            self.hints.races.share(hash_keys(request.resources.iter()), began, winner);
        }
        if let Some(entrant) = &mut contest.entrant {
            // Readers need not take turns.
            let is_read = |node| matches!(tallies[0].vote(node), InspectVote::Held(Holder::Shared, _));
            if !request.kind.is_shared() && !has_readers(reads[0].quorum, is_read) {
                entrant.try_lead();
            }
            contest.race.follows = entrant.follows();
        }

        let step = contest.race.handle_read(&mut view);
        self.ask_for_proof(contest, request, &view, step);
        view.lasting().for_each(|id| self.hints.lasting.insert(id));
        step
    }

    /// Replaces each member's readers with one of them. They may all be failing attempts, and a series of those must not
    /// pass for one lasting record.
    async fn identify_readers(&self, contest: &mut Contest, request: &AcquireRequest, view: &mut RaceView) {
        let before = std::mem::take(&mut contest.readers);
        for (resource, found) in request.resources.iter().zip(&mut view.keys) {
            let anonymous = contest.readers_id(resource);
            let is_shared = |found: &Found| matches!(found, Found::Rival(it) if it.id == anonymous);
            let members = found.iter().filter(|it| is_shared(it)).count();
            // After a first split, a further round trip would only delay the favourite.
            let semaphore = request.kind.permits();
            let needs_lists =
                members >= view.quorum.needed() || members > 0 && (!before.is_empty() || semaphore.is_some());
            let mut lists = if needs_lists {
                self.reader_lists(resource, Voters::Sound, READERS_LISTED).await.0
            } else {
                Vec::new()
            };
            if let Some(size) = semaphore {
                ignore_entries(size, &mut lists, found);
            }
            let Readers { longest, count } = Readers::of(&lists, view.quorum);
            if longest.is_empty() && count > 0 {
                // They are too many to list.
                continue;
            }
            let is_listed = lists.iter().filter(|it| **it != ReadersVote::Unknown).count() >= view.quorum.needed();
            let holder = self.pick_reader(&longest, |it| it.keys == 1 || it.is_lasting);
            for (node, found) in found.iter_mut().enumerate().filter(|(_, it)| is_shared(it)) {
                let reader = holder.or_else(|| match lists.get(node)? {
                    ReadersVote::Readers(_, list) => {
                        self.pick_reader(list, |it| it.is_lasting || before.contains(&it.id))
                    }
                    ReadersVote::Unknown if is_listed => None,
                    // Other data, or readers that cannot be listed, count as one holder.
                    ReadersVote::Foreign | ReadersVote::Unknown => {
                        Some(Rival { id: anonymous, keys: 1, is_lasting: self.hints.lasting.contains(anonymous) })
                    }
                });
                let unique = xxh64(&node.to_le_bytes(), view.ended.as_micros());
                let reader = reader.unwrap_or(Rival { id: unique, keys: 1, is_lasting: false });
                contest.readers.push(reader.id);
                *found = Found::Rival(reader);
            }
            if members >= view.quorum.needed() && holder.is_some_and(|it| it.keys == 1 || it.is_lasting) {
                return;
            }
        }
    }

    /// Returns a preferred reader, or else the last one listed.
    fn pick_reader(&self, list: &[(Bytes, Duration)], is_preferred: impl Fn(&Rival) -> bool) -> Option<Rival> {
        let mut readers = list.iter().map(|(token, _)| {
            let id = record_id(token);
            Rival { id, keys: Token::keys_of(token), is_lasting: self.hints.lasting.contains(id) }
        });
        readers.clone().find(is_preferred).or_else(|| readers.next_back())
    }

    fn view(
        &self,
        request: &AcquireRequest,
        (quorum, began): (Quorum, Moment),
        found: impl Fn(usize, NodeId) -> Found,
    ) -> RaceView {
        let mut keys = vec![[Found::Missing; PRIMARIES]; request.resources.len()];
        for (key, on_nodes) in keys.iter_mut().enumerate() {
            for node in quorum.nodes() {
                on_nodes[node.index()] = match found(key, node) {
                    Found::Rival(it) => Found::Rival(Rival { is_lasting: self.hints.lasting.contains(it.id), ..it }),
                    other => other,
                };
            }
        }
        RaceView { quorum, keys, began, ended: self.clock.now(), round_trip: self.round_trip() }
    }

    /// Sorts the members by name, which all proxies share. The lock's name rotates them, so that no site always wins.
    /// RMLOCKs whose keys only overlap would disagree on a rotation.
    fn member_order(&self, request: &AcquireRequest, quorum: Quorum) -> Vec<NodeId> {
        let mut order: Vec<NodeId> = quorum.nodes().collect();
        order.sort_by_key(|node| self.nodes[node.index()].name());
        if let [resource] = &request.resources[..] {
            let by = ((hash_keys([resource]) >> 32) as usize).checked_rem(order.len());
            order.rotate_left(by.unwrap_or(0));
        }
        order
    }
}

/// Leaves out the members that have entries of a semaphore of this `size`, which are no rivals of its permits.
fn ignore_entries(size: Permits, lists: &mut [ReadersVote], found: &mut [Found; PRIMARIES]) {
    for (list, found) in lists.iter_mut().zip(found) {
        if let ReadersVote::Readers(_, members) = list
            && members.first().is_some_and(|(member, _)| Sharer::of(member).agrees_with(size.into()))
        {
            *list = ReadersVote::Readers(0, Vec::new());
            *found = Found::Compatible;
        }
    }
}

fn agree(seen: &InspectTally, _: Quorum) -> bool {
    seen.is_agreement_settled()
}

/// A writer that readers on a quorum refuse is in no race, and new readers must not follow it.
fn has_readers(quorum: Quorum, is_read: impl Fn(NodeId) -> bool) -> bool {
    quorum.nodes().filter(|node| is_read(*node)).count() >= quorum.needed()
}
