//! The grace period of three members, in discrete time.
//!
//! A holder renews one lock, and a rival tries to take it, one vote at a time. Members lose their data, are refilled, and
//! may enter a grace period whenever its delay allows, which is more often than in the proxy. All timers count down, so
//! the search is finite however long the lock is held.

use stateright::{Checker, Model, Property};

/// The ticks for which a client relies on a lock.
const VALIDITY: u8 = 3;
/// The ticks for which an attempt counts votes.
const ROUND: u8 = 2;
const QUARANTINE: u8 = VALIDITY + 1;
const QUORUM: usize = 2;

const HOLDER: usize = 0;
const RIVAL: usize = 1;
/// A second reader, or the holder's owner with a new token.
const PARTNER: usize = 2;

/// What happens besides renewals and losses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Members are refilled.
    Refill,
    /// The lock is released or broken. Its holder renews all the same, as after a break. `max_ttl_ms` is raised.
    End,
    /// The holder's owner takes the lock over.
    TakeOver,
    /// Two readers hold the lock.
    Shared,
    /// One member's clock gains a tick.
    Drift,
}

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortcut {
    /// A holder reclaims after its validity has ended.
    ValidityUnchecked,
    /// The grace period begins while attempts still count lost votes.
    NoDelay,
    /// A refill in progress continues.
    RefillContinues,
    /// A refill begins in the grace period.
    RefillBegins,
    /// A second loss does not restart the quarantine.
    QuarantineContinues,
    /// A member votes without storing the record.
    NothingStored,
    /// A release leaves no note.
    NoNote,
    /// A note is valid for one grace period only.
    NoteEndsWithGrace,
    /// Records live no longer than the validity.
    NoDriftAllowance,
}

/// The parameters of one search.
#[derive(Debug, Clone, Copy)]
pub struct Grace {
    /// What else happens.
    pub scenario: Scenario,
    /// How often a member may lose its data.
    pub losses: u8,
    /// The canary, if any.
    pub shortcut: Option<Shortcut>,
}

/// The remaining life of each client's record.
type Records = [u8; 3];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    records: Records,
    quarantine: u8,
    is_in_grace: bool,
    /// The remaining life of its note that the holder's lock has ended.
    note: u8,
    /// What a refill has read for it.
    refill: Option<Records>,
    /// Whether the rival's attempt has counted its vote. A loss does not undo that.
    has_voted: bool,
}

/// What has become of the holder's lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Term {
    Running,
    /// It has ended, and no data has been lost since.
    Ended,
    /// It has been taken over, or its end may have been lost.
    Superseded,
    /// It was renewed although it had ended.
    Revived,
}

/// A state of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct State {
    members: [Member; 3],
    validity: [u8; 3],
    attempt: u8,
    term: Term,
    losses: u8,
    has_drifted: bool,
}

impl Member {
    fn expire(&mut self) {
        count_down(&mut self.records);
    }
}

fn count_down(timers: &mut [u8]) {
    for timer in timers {
        *timer = timer.saturating_sub(1);
    }
}

impl State {
    /// The members in the bit mask `reached`.
    fn reached(&mut self, reached: u8) -> impl Iterator<Item = &mut Member> {
        self.members.iter_mut().zip(0..).filter(move |(_, index)| reached >> index & 1 == 1).map(|(member, _)| member)
    }

    fn tick(&mut self) {
        count_down(&mut self.validity);
        self.attempt = self.attempt.saturating_sub(1);
        for member in &mut self.members {
            member.expire();
            member.refill.iter_mut().for_each(|records| count_down(records));
            member.has_voted &= self.attempt > 0;
            member.note = member.note.saturating_sub(1);
            member.quarantine = member.quarantine.saturating_sub(1);
            if member.quarantine == 0 {
                (member.is_in_grace, member.refill) = (false, None);
            }
        }
    }
}

impl Grace {
    /// Returns the names of the properties that fail, and the number of states.
    pub fn search(self) -> (Vec<&'static str>, usize) {
        let checker = self.checker().finish_when(stateright::HasDiscoveries::AnyFailures).spawn_bfs().join();
        let broken = ["one holder", "an end is final"].into_iter().filter(|name| checker.discovery(name).is_some());
        let mut failed: Vec<_> = broken.collect();
        if failed.is_empty() && checker.discovery("a lock is reclaimed").is_none() {
            failed.push("a lock is reclaimed");
        }
        (failed, checker.unique_state_count())
    }

    fn has(self, shortcut: Shortcut) -> bool {
        self.shortcut == Some(shortcut)
    }

    fn ttl(self) -> u8 {
        VALIDITY + u8::from(self.scenario == Scenario::Drift && !self.has(Shortcut::NoDriftAllowance))
    }

    /// Whether no other client's timer in `timers` excludes `client`.
    fn admits(self, timers: Records, client: usize) -> bool {
        let shares = |other| self.scenario == Scenario::Shared && client != RIVAL && other != RIVAL;
        (0..3).all(|other| other == client || timers[other] == 0 || shares(other))
    }

    fn renew(self, state: &mut State, client: usize, reached: u8) {
        let is_in_time = state.validity[client] > 0 || (client == HOLDER && self.has(Shortcut::ValidityUnchecked));
        if !is_in_time {
            return;
        }
        let mut votes = 0;
        for member in state.reached(reached) {
            let has_record = member.records[client] > 0;
            let reclaims =
                member.is_in_grace && self.admits(member.records, client) && !(client == HOLDER && member.note > 0);
            if has_record || (reclaims && !self.has(Shortcut::NothingStored)) {
                member.records[client] = self.ttl();
            }
            votes += usize::from(reclaims || (has_record && member.quarantine == 0));
        }
        if votes >= QUORUM {
            state.validity[client] = VALIDITY;
            if client == HOLDER && state.term == Term::Ended {
                state.term = Term::Revived;
            }
        }
    }

    fn ask_as_rival(self, state: &mut State, index: usize) {
        let member = &mut state.members[index];
        if state.validity[RIVAL] > 0 || member.quarantine > 0 || member.records != [0; 3] {
            return;
        }
        member.records[RIVAL] = self.ttl();
        member.has_voted = true;
        if state.attempt == 0 {
            state.attempt = ROUND;
        }
        if state.members.iter().filter(|member| member.has_voted).count() >= QUORUM {
            state.validity[RIVAL] = VALIDITY - (ROUND - state.attempt);
        }
    }

    fn end(self, state: &mut State, reached: u8) {
        let mut votes = 0;
        for member in state.reached(reached) {
            let had_record = std::mem::take(&mut member.records[HOLDER]) > 0;
            member.note = if member.is_in_grace && !self.has(Shortcut::NoNote) { QUARANTINE } else { 0 };
            votes += usize::from(member.is_in_grace || (had_record && member.quarantine == 0));
        }
        state.term = if votes >= QUORUM { Term::Ended } else { Term::Superseded };
    }

    fn take_over(self, state: &mut State, reached: u8) {
        let mut votes = 0;
        for member in state.reached(reached).filter(|member| member.quarantine == 0 && member.records[HOLDER] > 0) {
            member.records = [0, 0, self.ttl()];
            votes += 1;
        }
        if votes >= QUORUM {
            state.validity[PARTNER] = VALIDITY;
            state.term = Term::Superseded;
        }
    }

    fn lose(self, state: &mut State, index: usize) {
        let Member { quarantine, has_voted, .. } = state.members[index];
        let quarantine =
            if quarantine > 0 && self.has(Shortcut::QuarantineContinues) { quarantine } else { QUARANTINE };
        state.members[index] = Member { quarantine, has_voted, ..Member::default() };
        state.losses -= 1;
        if state.term == Term::Ended {
            state.term = Term::Superseded;
        }
    }

    /// Restarts a quarantine under a new epoch, without a loss.
    fn raise(self, member: &mut Member) {
        if member.quarantine > 0 {
            (member.quarantine, member.is_in_grace) = (QUARANTINE, false);
            member.note *= u8::from(!self.has(Shortcut::NoteEndsWithGrace));
        }
    }

    fn enter(self, member: &mut Member) {
        if member.quarantine > 0
            && (member.quarantine <= QUARANTINE - ROUND || self.has(Shortcut::NoDelay))
            && !member.is_in_grace
        {
            member.is_in_grace = true;
            member.refill = member.refill.filter(|_| self.has(Shortcut::RefillContinues));
        }
    }

    /// Reads the other members or, if that is done, replaces the member's records and ends its quarantine.
    fn refill(self, state: &mut State, index: usize) {
        let [one, other] = [1, 2].map(|offset| state.members[(index + offset) % 3]);
        let member = &mut state.members[index];
        let read: Records = std::array::from_fn(|client| one.records[client].max(other.records[client]));
        let may_begin = (1..=QUARANTINE - ROUND).contains(&member.quarantine)
            && (!member.is_in_grace || self.has(Shortcut::RefillBegins));
        if let Some(records) = member.refill {
            *member = Member { records, has_voted: member.has_voted, ..Member::default() };
        } else if may_begin && one.quarantine + other.quarantine == 0 && read[HOLDER].min(read[RIVAL]) == 0 {
            member.refill = Some(read);
        }
    }
}

impl Model for Grace {
    type State = State;
    /// The next state.
    type Action = State;

    fn init_states(&self) -> Vec<State> {
        let held = |time| [time, 0, if self.scenario == Scenario::Shared { time } else { 0 }];
        let members = [Member { records: held(self.ttl()), ..Member::default() }; 3];
        vec![State {
            members,
            validity: held(VALIDITY),
            attempt: 0,
            term: Term::Running,
            losses: self.losses,
            has_drifted: false,
        }]
    }

    fn actions(&self, state: &State, next: &mut Vec<State>) {
        let mut add = |is_possible: bool, change: &dyn Fn(&mut State)| {
            let mut changed = *state;
            if is_possible {
                change(&mut changed);
            }
            // The members are interchangeable.
            changed.members.sort_unstable();
            next.extend((changed != *state).then_some(changed));
        };
        add(true, &State::tick);
        for reached in 1..8 {
            for client in [HOLDER, RIVAL, PARTNER] {
                add(true, &|state| self.renew(state, client, reached));
            }
            let is_running = state.term == Term::Running;
            add(is_running && self.scenario == Scenario::End, &|state| self.end(state, reached));
            add(is_running && self.scenario == Scenario::TakeOver, &|state| self.take_over(state, reached));
        }
        for index in 0..3 {
            add(true, &|state| self.ask_as_rival(state, index));
            add(true, &|state| self.enter(&mut state.members[index]));
            add(self.scenario == Scenario::End, &|state| self.raise(&mut state.members[index]));
            add(state.losses > 0, &|state| self.lose(state, index));
            add(self.scenario == Scenario::Refill, &|state| self.refill(state, index));
            add(self.scenario == Scenario::Drift && !state.has_drifted, &|state| {
                state.members[index].expire();
                state.has_drifted = true;
            });
        }
    }

    fn next_state(&self, _state: &State, next: State) -> Option<State> {
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one holder", |model: &Self, state: &State| {
                let mut valid = state.validity;
                valid[HOLDER] *= u8::from(state.term == Term::Running);
                (0..3).all(|client| valid[client] == 0 || model.admits(valid, client))
            }),
            Property::always("an end is final", |_, state: &State| state.term != Term::Revived),
            Property::sometimes("a lock is reclaimed", |_, state: &State| {
                state.validity[HOLDER] == VALIDITY && state.members.iter().all(|member| member.is_in_grace)
            }),
        ]
    }
}
