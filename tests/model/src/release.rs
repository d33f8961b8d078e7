//! A model of an adopted lock's release, and of the tombstones that keep a rescue from undoing it.
//!
//! There is one grant, on any quorum of the members. Its client releases it once, and presents the same value through
//! other proxies: before, during or after the release. The release is meant for version 0, so a chosen re-entry defeats
//! it. Each write reaches each member at any time, repeatedly or never.
//!
//! Any number of rescues run. They neither wait for releases nor look for tombstones: only the claim script stops them.
//! That covers proxies whose first read is outdated.
//!
//! # What the search has shown
//!
//! - Each deviation in [`ReleaseRules`] allows a second holder, or harms a grant that it does not end.
//! - The tombstone of a release that has lost keeps the grant off that member. A refill or a change of the members can
//!   then leave the grant on a minority, where it excludes rivals but cannot be renewed.
//!
//! # What is left out
//!
//! - A read is a snapshot of some members, in one step with the promises or the claim that go with it. An [`Event`] is
//!   one step too, with its refill. So a refill never sees a delete without its tombstone.
//! - A delayed `SET` of the acquisition, and so the repeated delete that precedes the collection of tombstones.
//! - Failed promises, a second release, the deletion of leftovers, and a repair that replaces a blocker.
//! - Clock drift: the records of the original ttl expire together, and renewed ones never do.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::mem::take;

use stateright::{Model, Property};

/// Safety property: no rival can get a quorum while the client relies on a re-entry or a confirmation.
pub const ONE_HOLDER: &str = "no second holder";
/// Safety property: no quorum shows the grant as held once its release is answered.
pub const STAYS_RELEASED: &str = "an answered release stays released";
/// Safety property: after a re-entry, the grant is on a quorum, or a rescue may put it there.
pub const RENEWABLE: &str = "a grant whose release has lost stays renewable";
/// Safety property: a release that begins after a re-entry was answered leaves no tombstone.
pub const LATE_IS_HARMLESS: &str = "an outdated release has no effect";
/// Reachability property: a rescue is about to copy a grant that is not being released.
pub const RESCUED: &str = "a race's winner is rescued";
/// Reachability property: nothing is left of a released grant, before any expiry.
pub const COLLECTED: &str = "the tombstones are collected";
/// Reachability property: a re-entry is chosen although a member has a tombstone.
pub const RELEASE_LOSES: &str = "a release loses after its first delete";

/// The version of a record that is marked as released.
const RELEASED: u8 = u8::MAX;

/// The protocol, or one deviation from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseRules {
    /// No deviation.
    Protocol,
    /// A delete writes no tombstone.
    NoTombstone,
    /// Tombstones are separate requests that follow the reply.
    WrittenAfterReply,
    /// Tombstones are collected once a quorum has confirmed the delete.
    DroppedAfterQuorum,
    /// A refill copies no tombstone.
    NotCopied,
    /// Tombstones expire with the released record, although a failed renewal has prolonged another.
    ExpiresEarly,
    /// A marked delete removes any version while the release may still lose.
    NoVersionGuard,
    /// A marked delete removes a blocker while the release may still lose.
    DeletesBlockersEarly,
    /// A release on a minority marks the record as accepted under a ballot that no quorum has promised.
    MinorityRaisesBallot,
    /// A release that a quorum has accepted is answered whether or not its deletes arrive.
    AnsweredOnAcceptance,
    /// The deletes of a release that no quorum has confirmed are retried after the released record's expiry.
    RetriedAfterExpiry,
    /// A member's vote counts even after it has lost its data and has been refilled.
    VotesOutliveRefill,
    /// The proxy that has seen every member grant the lock releases it under ballot 0, without a read or promises.
    Unpromised,
    /// Every proxy deletes any record of the grant, and leaves no lasting tombstone.
    PlainDeletes,
}

/// Something that happens at most once, at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The original ttl ends.
    Expiry,
    /// A member loses its data, and is refilled.
    Refill,
    /// A new member replaces another.
    Replacement,
    /// A member is added.
    Addition,
    /// A member is removed. Nothing is copied.
    Removal,
}

/// The bounds and rules of a search.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    /// The initial number of members.
    pub members: usize,
    /// The maximum number of re-entries and confirmations.
    pub proposals: u8,
    /// What may happen besides the proxies' requests.
    pub event: Option<Event>,
    /// The rules that the proxies follow.
    pub rules: ReleaseRules,
    /// The names of the properties to check.
    pub checked: &'static [&'static str],
}

/// A member's Paxos state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    version: u8,
    accepted: u8,
    promised: u8,
}

const BLOCKER: Record = Record { version: RELEASED, accepted: 0, promised: RELEASED };

impl Record {
    fn proposed(version: u8, ballot: u8) -> Self {
        Self { version, accepted: ballot, promised: ballot }
    }

    fn is_renewed(self) -> bool {
        self.version != 0 && self.version != RELEASED
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Guard {
    #[default]
    Absent,
    /// A rescue's claim, with the record that it is about to write.
    Claim(Record),
    Tombstone,
}

/// The requests that a member has confirmed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Votes {
    proposal: bool,
    release: bool,
    delete: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    record: Option<Record>,
    guard: Guard,
    votes: Votes,
}

impl Member {
    fn replica(&self) -> Option<Record> {
        self.record.filter(|record| *record != BLOCKER)
    }

    /// Mirrors accept.lua.
    fn accept(&mut self, record: Record) -> Option<()> {
        self.record.filter(|found| found.promised <= record.promised)?;
        self.record = Some(record);
        Some(())
    }
}

/// The first write of a release. Marked deletes follow it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    /// Every member had the grant: deletes this promised record.
    Exact(Record),
    /// A quorum had it: proposes this released record.
    Accept(Record),
    /// A minority had it: marks this record as released.
    Replace(Record),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    #[default]
    Proposing,
    /// A member has applied the first write. The others may be silent, so marked deletes are sent.
    Deleting,
    Answered,
    Collecting,
}

/// What a client learns from a chosen proposal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Reply {
    /// Nothing that it may rely on: a release that is not answered yet may follow a confirmation.
    #[default]
    Nothing,
    Kept,
    Reentered,
}

/// The members, the requests in flight, and the client's knowledge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// Sorted after each step, for symmetry reduction.
    members: Vec<Member>,
    release: Option<Request>,
    phase: Phase,
    proposal: Option<(Record, Reply)>,
    proposals: u8,
    reply: Reply,
    is_after_event: bool,
    /// Whether the release began after a re-entry was answered.
    is_release_late: bool,
}

/// A step. A `usize` is a member's position in the sorted state, and a `u8` is a bit set of the members that are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The release reads the key, and gets its promises.
    BeginRelease(u8),
    /// Likewise, knowing that every member has the grant.
    BeginExactRelease(u8),
    /// See [`ReleaseRules::Unpromised`].
    BeginUnpromisedRelease,
    /// The release's first write arrives.
    Release(usize),
    /// A marked delete arrives.
    Delete(usize),
    /// A tombstone arrives apart from its delete.
    WriteTombstone(usize),
    /// A tombstone is collected, or expires.
    DropTombstone(usize),
    /// A re-entry or a renewal gets its promises.
    Reenter(u8),
    /// A confirmation gets its promises.
    Confirm(u8),
    /// The record of either arrives.
    Accept(usize),
    /// A rescue claims a member, and reads this record.
    Claim(usize, Record),
    /// A rescue's write arrives.
    Copy(usize),
    /// The original ttl ends.
    Expire,
    /// A member is emptied, replaced or added, and then refilled.
    Refill(usize, u8),
    /// A member is removed.
    Remove(usize),
}

impl State {
    fn quorum(&self) -> usize {
        self.members.len() / 2 + 1
    }

    fn count(&self, test: impl Fn(&Member) -> bool) -> usize {
        self.members.iter().filter(|member| test(member)).count()
    }

    fn has_quorum(&self, test: impl Fn(&Member) -> bool) -> bool {
        self.count(test) >= self.quorum()
    }

    fn has_tombstone(&self) -> bool {
        self.members.iter().any(|member| member.guard == Guard::Tombstone)
    }

    fn quorums(&self) -> impl Iterator<Item = u8> {
        (0..1u8 << self.members.len()).filter(|set| set.count_ones() as usize >= self.quorum())
    }

    fn read(&self, set: u8) -> impl Iterator<Item = &Member> {
        positions(set).map(|at| &self.members[at])
    }

    fn latest(&self, set: u8) -> Option<Record> {
        let recency = |record: &Record| (record.accepted, record.version != RELEASED, Reverse(record.promised));
        self.read(set).filter_map(Member::replica).max_by_key(recency)
    }

    fn is_on_all(&self, set: u8) -> bool {
        self.read(set).all(|member| member.replica().is_some())
    }

    fn is_held(&self) -> bool {
        let shows_holder = |set| self.latest(set).is_some_and(|record| record.version != RELEASED);
        self.quorums().any(|set| self.is_on_all(set) && shows_holder(set))
    }

    /// Runs Paxos phase 1, and returns the ballot.
    fn promise(&mut self, set: u8) -> Option<u8> {
        let ballot = self.read(set).filter_map(Member::replica).map(|record| record.promised).max()? + 1;
        for at in positions(set) {
            self.members[at].record.as_mut()?.promised = ballot;
        }
        Some(ballot)
    }

    fn begin_exact_release(&mut self, set: u8) -> Option<()> {
        let latest = self.latest(set).filter(|record| record.version == 0)?;
        let is_idle = latest.promised == latest.accepted && self.read(set).all(|member| member.record == Some(latest));
        let is_everywhere = self.members.iter().all(|member| member.replica().is_some());
        if !is_idle || !is_everywhere {
            return None;
        }

        let promised = self.promise(set)?;
        self.release = Some(Request::Exact(Record { promised, ..latest }));
        Some(())
    }

    fn propose(&mut self, set: u8, reply: Reply) -> Option<()> {
        let latest = self.latest(set)?;
        let ballot = self.promise(set)?;
        let reply = if latest.version == RELEASED { Reply::Nothing } else { reply };
        let version = if reply == Reply::Reentered { ballot } else { latest.version };

        self.end_proposal();
        self.proposal = Some((Record::proposed(version, ballot), reply));
        self.proposals += 1;
        Some(())
    }

    fn accept(&mut self, at: usize) -> Option<()> {
        let (record, reply) = self.proposal?;
        self.members[at].accept(record)?;
        self.members[at].votes.proposal = reply > self.reply;

        if self.has_quorum(|member| member.votes.proposal) {
            self.reply = reply;
            self.members.iter_mut().for_each(|member| member.votes.proposal = false);
        }
        Some(())
    }

    fn end_proposal(&mut self) {
        self.proposal = None;
        self.members.iter_mut().for_each(|member| member.votes.proposal = false);
    }

    fn void_votes(&mut self) {
        self.members.iter_mut().for_each(|member| member.votes = Votes::default());
    }

    fn expire(&mut self) {
        for member in &mut self.members {
            member.record.take_if(|record| !record.is_renewed());
            if matches!(member.guard, Guard::Claim(record) if !record.is_renewed()) {
                member.guard = Guard::Absent;
            }
        }

        self.end_proposal();
        if self.reply == Reply::Kept {
            self.reply = Reply::Nothing;
        }
    }
}

fn positions(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |at| set >> at & 1 == 1)
}

impl Release {
    fn is_after(&self, event: Event, state: &State) -> bool {
        state.is_after_event && self.event == Some(event)
    }

    /// Mirrors `KeyState::candidates`.
    fn candidate(&self, state: &State, set: u8) -> Option<Record> {
        let total = state.members.len();
        let has_shrunk = self.is_after(Event::Removal, state) && total.is_multiple_of(2);
        let denying = total - state.quorum() + 1 + usize::from(has_shrunk);

        let lacking = state.read(set).filter(|member| member.record.is_none()).count();
        let replicas = state.read(set).filter_map(Member::replica).count();
        state.latest(set).filter(|_| lacking < denying && replicas + lacking >= state.quorum())
    }

    fn is_renewable(&self, state: &State) -> bool {
        // A command that finds a tombstone starts no rescue.
        state.is_held() || !state.has_tombstone() && state.quorums().any(|set| self.candidate(state, set).is_some())
    }

    fn begin_release(&self, state: &mut State, set: u8) -> Option<()> {
        let latest = self.candidate(state, set).filter(|record| record.version == 0)?;
        if state.read(set).filter_map(Member::replica).count() < state.quorum() {
            state.release = Some(Request::Replace(latest));
            return Some(());
        }
        if !state.is_on_all(set) {
            return None;
        }

        let ballot = state.promise(set)?;
        state.release = Some(Request::Accept(Record::proposed(RELEASED, ballot)));
        Some(())
    }

    fn release(&self, state: &mut State, at: usize) -> Option<()> {
        let member = &mut state.members[at];
        match state.release? {
            Request::Exact(_) if member.record.is_none() => {
                self.erase(member);
                return Some(());
            }
            Request::Exact(found) | Request::Replace(found) if member.record != Some(found) => return None,
            Request::Exact(_) => self.erase(member),
            Request::Accept(record) => {
                member.accept(record)?;
                member.votes.release = self.rules == ReleaseRules::AnsweredOnAcceptance;
            }
            Request::Replace(found) => {
                let promised = found.promised + 1;
                let accepted = if self.rules == ReleaseRules::MinorityRaisesBallot { promised } else { found.accepted };
                member.record = Some(Record { version: RELEASED, accepted, promised });
            }
        }

        state.phase = state.phase.max(Phase::Deleting);
        Some(())
    }

    fn delete(&self, state: &mut State, at: usize) -> Option<()> {
        let ballot = match state.release? {
            Request::Exact(record) | Request::Accept(record) => record.promised.max(1),
            Request::Replace(found) => found.version + 1,
        };
        let is_deleted = match state.members[at].record {
            None => true,
            _ if matches!(self.rules, ReleaseRules::NoVersionGuard | ReleaseRules::PlainDeletes) => true,
            _ if state.phase >= Phase::Answered => true,
            // It may stand for a re-entry that has defeated this release.
            Some(BLOCKER) => self.rules == ReleaseRules::DeletesBlockersEarly,
            Some(record) => record.version == RELEASED || record.version < ballot,
        };
        is_deleted.then(|| self.erase(&mut state.members[at]))
    }

    fn erase(&self, member: &mut Member) {
        use ReleaseRules::{NoTombstone, PlainDeletes, WrittenAfterReply};

        member.record = None;
        member.votes.delete = true;
        if !matches!(self.rules, NoTombstone | WrittenAfterReply | PlainDeletes) {
            member.guard = Guard::Tombstone;
        }
    }

    fn may_drop_tombstones(&self, state: &State) -> bool {
        let has_records = state.count(|member| member.record.is_some() || matches!(member.guard, Guard::Claim(_))) > 0;
        let may_expire = !has_records || self.rules == ReleaseRules::ExpiresEarly;

        state.phase == Phase::Collecting
            || state.phase == Phase::Answered && self.rules == ReleaseRules::DroppedAfterQuorum
            || self.is_after(Event::Expiry, state) && may_expire
    }

    fn refill(&self, state: &mut State, at: usize, sources: u8) -> Option<()> {
        if at == state.members.len() {
            state.members.push(Member::default());
        }
        if positions(sources).any(|source| source == at) || positions(sources).count() < state.quorum() {
            return None;
        }

        let first = state.read(sources).next()?.record;
        let do_agree = state.read(sources).all(|source| source.record == first);
        let has_tombstone = state.read(sources).any(|source| source.guard == Guard::Tombstone);

        let target = &mut state.members[at];
        target.record = if do_agree { first } else { Some(BLOCKER) };
        target.guard =
            if has_tombstone && self.rules != ReleaseRules::NotCopied { Guard::Tombstone } else { Guard::Absent };

        if self.event != Some(Event::Refill) {
            state.void_votes();
        } else if self.rules != ReleaseRules::VotesOutliveRefill {
            target.votes = Votes::default();
        }
        Some(())
    }

    fn member_actions(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        if state.proposal.is_some() {
            actions.push(Action::Accept(at));
        }
        if state.release.is_some() && state.phase < Phase::Collecting && !self.is_after(Event::Expiry, state) {
            actions.push(Action::Release(at));
        }

        // Promises expire with their records, so a rescued leftover can reuse ballots unless a quorum has tombstones.
        let is_timely = !self.is_after(Event::Expiry, state) || self.rules == ReleaseRules::RetriedAfterExpiry;
        if state.phase == Phase::Answered || state.phase == Phase::Deleting && is_timely {
            actions.push(Action::Delete(at));
        }
        if state.phase == Phase::Answered && self.rules == ReleaseRules::WrittenAfterReply {
            actions.push(Action::WriteTombstone(at));
        }

        match state.members[at].guard {
            Guard::Absent if state.members[at].record.is_none() => {
                let records: BTreeSet<_> = state.quorums().filter_map(|set| self.candidate(state, set)).collect();
                actions.extend(records.into_iter().map(|record| Action::Claim(at, record)));
            }
            Guard::Claim(_) => actions.push(Action::Copy(at)),
            Guard::Tombstone if self.may_drop_tombstones(state) => actions.push(Action::DropTombstone(at)),
            Guard::Absent | Guard::Tombstone => {}
        }
    }
}

impl Model for Release {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let granted_by = |granters| {
            let mut members = vec![Member::default(); self.members - granters];
            members.resize(self.members, Member { record: Some(Record::default()), ..Member::default() });
            State { members, ..State::default() }
        };
        (self.members / 2 + 1..=self.members).map(granted_by).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let total = state.members.len();
        for at in 0..total {
            self.member_actions(state, at, actions);
        }

        let is_everywhere = state.members.iter().all(|member| member.replica().is_some());
        if self.rules == ReleaseRules::Unpromised && state.release.is_none() && is_everywhere {
            actions.push(Action::BeginUnpromisedRelease);
        }

        for set in state.quorums() {
            if state.release.is_none() {
                actions.extend([Action::BeginRelease(set), Action::BeginExactRelease(set)]);
            }
            if state.proposals < self.proposals && state.is_on_all(set) {
                actions.extend([Action::Reenter(set), Action::Confirm(set)]);
            }
        }

        let refills = |at| state.quorums().map(move |sources| Action::Refill(at, sources));
        match self.event.filter(|_| !state.is_after_event) {
            Some(Event::Expiry) => actions.push(Action::Expire),
            Some(Event::Refill | Event::Replacement) => actions.extend((0..total).flat_map(refills)),
            Some(Event::Addition) => actions.extend(refills(total)),
            Some(Event::Removal) => actions.extend((0..total).map(Action::Remove)),
            None => {}
        }
    }

    fn next_state(&self, previous: &State, action: Action) -> Option<State> {
        let mut state = previous.clone();
        match action {
            Action::BeginRelease(set) => self.begin_release(&mut state, set)?,
            Action::BeginExactRelease(set) => state.begin_exact_release(set)?,
            Action::BeginUnpromisedRelease => state.release = Some(Request::Exact(Record::default())),
            Action::Release(at) => self.release(&mut state, at)?,
            Action::Delete(at) => self.delete(&mut state, at)?,
            Action::WriteTombstone(at) => state.members[at].guard = Guard::Tombstone,
            Action::DropTombstone(at) => state.members[at].guard = Guard::Absent,
            Action::Reenter(set) => state.propose(set, Reply::Reentered)?,
            Action::Confirm(set) if state.phase >= Phase::Answered => state.propose(set, Reply::Kept)?,
            Action::Confirm(set) => state.propose(set, Reply::Nothing)?,
            Action::Accept(at) => state.accept(at)?,
            Action::Claim(at, record) => state.members[at].guard = Guard::Claim(record),
            Action::Copy(at) => {
                let Guard::Claim(record) = take(&mut state.members[at].guard) else { return None };
                state.members[at].record = Some(record);
            }
            Action::Expire => state.expire(),
            Action::Refill(at, sources) => self.refill(&mut state, at, sources)?,
            Action::Remove(at) => {
                state.members.remove(at);
                state.void_votes();
            }
        }
        let has_begun = previous.release.is_none() && state.release.is_some();
        state.is_release_late |= has_begun && state.reply == Reply::Reentered;
        state.is_after_event |= matches!(action, Action::Expire | Action::Refill(..) | Action::Remove(_));

        if state.members.iter().all(|member| member.votes.delete) {
            state.phase = Phase::Collecting;
        } else if state.has_quorum(|member| member.votes.delete) || state.has_quorum(|member| member.votes.release) {
            state.phase = state.phase.max(Phase::Answered);
        }

        state.members.sort_unstable();
        (state != *previous).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(ONE_HOLDER, |_, state| {
                state.reply == Reply::Nothing || !state.has_quorum(|member| member.record.is_none())
            }),
            Property::<Self>::always(STAYS_RELEASED, |_, state| state.phase < Phase::Answered || !state.is_held()),
            Property::<Self>::always(RENEWABLE, |model, state| {
                state.reply != Reply::Reentered || model.is_renewable(state)
            }),
            Property::<Self>::always(LATE_IS_HARMLESS, |_, state| !state.is_release_late || !state.has_tombstone()),
            Property::<Self>::sometimes(RESCUED, |_, state| {
                state.release.is_none() && state.count(|member| matches!(member.guard, Guard::Claim(_))) > 0
            }),
            Property::<Self>::sometimes(COLLECTED, |_, state| {
                state.phase == Phase::Collecting && !state.has_tombstone() && !state.is_after_event
            }),
            Property::<Self>::sometimes(RELEASE_LOSES, |_, state| {
                state.reply == Reply::Reentered && state.has_tombstone()
            }),
        ];
        properties.retain(|property| self.checked.contains(&property.name));
        properties
    }
}
