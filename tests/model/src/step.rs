//! The transition function of the main model.

use std::sync::Arc;

use redlock_locks::lock::{ExtendVerdict, NodeSet, ReleaseVerdict};

use crate::action::{Action, Request};
use crate::outcomes::{Decision, Reply};
use crate::rounds::{Acquiring, Verdict};
use crate::state::{Answer, Attempt, Extension, Link, Primary, Raised, Record, Release, Slot, Stage, State};
use crate::world::{Rules, TTL, World, min_lifetime};

/// Returns the state after `action`.
pub(crate) fn next(world: &World, state: &State, action: &Action) -> State {
    let mut next = state.clone();
    let primaries = world.bounds.primaries;
    match action {
        Action::Begin(attempt) => {
            next.attempts[*attempt].stage = Stage::Asking;
            next.links(*attempt).for_each(|link| link.set = Slot::Sent);
        }
        Action::Run(index, attempt, request) => next.run(world, *index, *attempt, *request),
        Action::Receive(attempt, decision) => next.receive(world, *attempt, decision),
        Action::Extend(attempt) => {
            let its = &mut next.attempts[*attempt];
            its.extension = Extension::InFlight { elapsed: 0, is_late: its.release == Release::Released };
            next.links(*attempt).for_each(|link| link.extend = Slot::Sent);
        }
        Action::Release(attempt) => {
            let its = &mut next.attempts[*attempt];
            (its.release, its.certain) = (Release::InFlight, 0);
            next.links(*attempt).for_each(|link| link.release = Slot::Sent);
        }
        Action::Tick => next.tick(),
        Action::Expire(index) => next.primaries[*index].record = None,
        Action::LoseData(index) => {
            next.losses -= 1;
            let primary = &mut next.primaries[*index];
            (primary.record, primary.counter, primary.has_lost_data) = (None, None, true);
            primary.quarantine = world.quarantine();
        }
    }
    // Reset the unused primaries beyond the world's bounds.
    next.primaries[primaries..].fill(Primary::default());
    next.drop_ineffective_requests(world);
    next
}

impl State {
    /// Returns the state of the attempt's requests to each primary.
    fn links(&mut self, attempt: usize) -> impl Iterator<Item = &mut Link> {
        self.primaries.iter_mut().map(move |primary| &mut primary.links[attempt])
    }

    fn tick(&mut self) {
        for primary in &mut self.primaries {
            primary.quarantine = primary.quarantine.saturating_sub(1);
            if let Some(record) = &mut primary.record {
                record.left = record.left.saturating_sub(1);
            }
        }
        for its in &mut self.attempts {
            its.certain = its.certain.saturating_sub(1);
            if its.is_acquiring() {
                its.elapsed = TTL.min(its.elapsed + 1);
            }
            if let Extension::InFlight { elapsed, .. } = &mut its.extension {
                *elapsed = TTL.min(*elapsed + 1);
            }
        }
    }

    fn run(&mut self, world: &World, index: usize, attempt: usize, request: Request) {
        let primary = &mut self.primaries[index];
        let has_record_of = primary.has_record_of(attempt);
        let is_sound = primary.quarantine == 0;
        let record = |left| Some(Record { attempt: u8::try_from(attempt).expect("few attempts"), left });
        let counted = |answer| if is_sound { answer } else { Answer::Unsound };
        let done = counted(if has_record_of { Answer::Yes } else { Answer::No });
        match request {
            Request::Set | Request::SetAlone => {
                let found = primary.record.map_or(Answer::Yes, |record| Answer::Held(record.attempt));
                primary.record = primary.record.or(record(min_lifetime(TTL)));
                let raised = match world.bounds.clocks.filter(|_| request == Request::Set) {
                    Some(clocks) => Raised::Over(primary.raise(clocks[attempt])),
                    None => Raised::Unknown,
                };
                primary.links[attempt].set.run((counted(found), raised));
                self.lost_raises -= u8::from(request == Request::SetAlone);
            }
            Request::TakeOver => {
                let found = primary.links[attempt].found.map(usize::from);
                let is_there = found.is_some_and(|found| primary.has_record_of(found));
                if let Some(previous) = primary.record.filter(|_| is_there) {
                    primary.record = record(previous.left.max(min_lifetime(TTL)));
                }
                primary.links[attempt].take_over.run(counted(if is_there { Answer::Yes } else { Answer::No }));
            }
            Request::Raise => {
                let before = primary.raise(primary.links[attempt].number);
                primary.links[attempt].raise.run((before, has_record_of));
            }
            Request::Withdraw => {
                primary.links[attempt].withdraw = false;
                primary.record = primary.record.filter(|_| !has_record_of);
            }
            Request::Extend => {
                let life = min_lifetime(world.bounds.extension.unwrap_or(TTL));
                let creates = world.rules == Rules::ExtensionCreates && primary.record.is_none();
                match &mut primary.record {
                    Some(record) if has_record_of && world.rules == Rules::ExtensionShortens => record.left = life,
                    Some(record) if has_record_of => record.left = life.max(record.left),
                    None if creates => primary.record = record(life),
                    _ => {}
                }
                primary.links[attempt].extend.run(if creates { counted(Answer::Yes) } else { done });
            }
            Request::Release => {
                primary.record = primary.record.filter(|_| !has_record_of);
                primary.links[attempt].release.run(done);
            }
        }
    }

    fn receive(&mut self, world: &World, attempt: usize, Decision { replies, verdict }: &Decision) {
        match verdict {
            Verdict::Granted { number, took_over } => {
                self.broken.order |= number.is_some() && self.latest >= *number;
                self.latest = *number;
                self.grant(world, attempt, replies, *took_over);
            }
            Verdict::Lost(_, withdraw) => self.lose(attempt, replies, *withdraw),
            Verdict::TakeOver(acquiring, found) => {
                self.keep_waiting(attempt, acquiring, replies);
                for (node, previous) in found {
                    let link = &mut self.primaries[node.index()].links[attempt];
                    (link.found, link.take_over) = (Some(*previous), Slot::Sent);
                }
            }
            Verdict::Raise(acquiring, number, nodes) => {
                self.keep_waiting(attempt, acquiring, replies);
                for node in nodes.iter() {
                    let link = &mut self.primaries[node.index()].links[attempt];
                    (link.number, link.raise) = (*number, Slot::Sent);
                }
            }
            Verdict::Extend(verdict) => {
                let its = &mut self.attempts[attempt];
                let Extension::InFlight { elapsed, is_late } = its.extension else { return };
                let ttl = world.bounds.extension.unwrap_or(TTL);
                its.extension = Extension::Failed;
                match verdict {
                    ExtendVerdict::Extended => {
                        its.extension = Extension::Confirmed;
                        if its.release == Release::Unused {
                            its.certain = its.certain.max(world.certainty(elapsed, ttl));
                        }
                        self.broken.release |= is_late;
                    }
                    ExtendVerdict::Lost => its.certain = 0,
                    ExtendVerdict::NoQuorum => {}
                }
                drop_unsent(self.links(attempt).map(|link| &mut link.extend), replies);
            }
            Verdict::Release(verdict) => {
                let is_released = *verdict == ReleaseVerdict::Released;
                self.attempts[attempt].release = if is_released { Release::Released } else { Release::Failed };
                drop_unsent(self.links(attempt).map(|link| &mut link.release), replies);
            }
        }
    }

    /// Moves the attempt on to a follow-up request, which takes over the lock or proposes a new fencing number.
    /// `acquiring` holds the votes counted so far; primaries without an outcome in `replies` are still awaited.
    fn keep_waiting(&mut self, attempt: usize, acquiring: &Arc<Acquiring>, replies: &[Reply]) {
        self.attempts[attempt].stage = Stage::FollowUp(Arc::clone(acquiring));
        for (link, replies) in self.links(attempt).zip(replies).filter(|(_, replies)| **replies != Reply::Nothing) {
            drop_unsent(std::iter::once(&mut link.set), &[*replies]);
            link.raise.abandon();
            link.take_over.abandon();
        }
    }

    fn grant(&mut self, world: &World, attempt: usize, replies: &[Reply], took_over: bool) {
        let its = &mut self.attempts[attempt];
        let certain = world.certainty(its.elapsed, TTL);
        *its = Attempt { stage: Stage::Granted { took_over }, certain, ..Attempt::default() };
        self.end_acquiring(attempt, replies);
    }

    fn lose(&mut self, attempt: usize, replies: &[Reply], withdraw: NodeSet) {
        self.attempts[attempt] = Attempt { stage: Stage::Lost, ..Attempt::default() };
        withdraw.iter().for_each(|node| self.primaries[node.index()].links[attempt].withdraw = true);
        self.end_acquiring(attempt, replies);
    }

    fn end_acquiring(&mut self, attempt: usize, replies: &[Reply]) {
        drop_unsent(self.links(attempt).map(|link| &mut link.set), replies);
        for link in self.links(attempt) {
            link.raise.abandon();
            link.take_over.abandon();
        }
    }

    /// State reduction: drops abandoned requests that would have no effect, as if they had run.
    fn drop_ineffective_requests(&mut self, world: &World) {
        for primary in &mut self.primaries {
            for attempt in 0..world.bounds.attempts {
                let (has_record_of, counter) = (primary.has_record_of(attempt), primary.counter);
                let link = &mut primary.links[attempt];
                if link.raise == Slot::Abandoned && counter >= Some(link.number) {
                    link.raise = Slot::Idle;
                }
                if link.raise == Slot::Idle {
                    link.number = 0;
                }
                if has_record_of
                    || link.set.is_to_run()
                    || link.take_over.is_to_run()
                    || world.rules == Rules::ExtensionCreates
                {
                    continue;
                }
                link.withdraw = false;
                for slot in [&mut link.extend, &mut link.release] {
                    if *slot == Slot::Abandoned {
                        *slot = Slot::Idle;
                    }
                }
            }
        }
    }
}

impl Primary {
    /// Raises the primary's fencing counter to at least `number`, and returns its previous value.
    fn raise(&mut self, number: u16) -> Option<u16> {
        let before = self.counter;
        self.counter = before.max(Some(number));
        before
    }
}

/// Ends a vote among the primaries: stops waiting for its in-flight requests, and discards those that were never sent.
fn drop_unsent<'a, A: 'a>(slots: impl Iterator<Item = &'a mut Slot<A>>, replies: &[Reply]) {
    for (slot, replies) in slots.zip(replies) {
        slot.abandon();
        if *replies == Reply::Unsent {
            *slot = Slot::Idle;
        }
    }
}
