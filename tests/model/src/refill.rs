//! A model of the refill: three primaries, one lock, two attempts, and proxies that refill a primary after it has lost
//! its data.
//!
//! The production code (`redlock_locks::set::refill`) decides what is copied and swept. Each request of a refill is
//! a separate step, so a refiller may pause anywhere for any time. A round counts votes for one tick, and a refill
//! waits two ticks before it starts. Quarantines never end by timeout here; the model in [`crate`] covers that.
//!
//! Safety is checked without a third client: while a client holds the lock, it must not be free on a quorum of voting
//! primaries.

use std::time::Duration;

use redlock_locks::lock::Drift;
use redlock_locks::set::refill::{Edit, Stored, agreed, leftovers};
use stateright::{Model, Property};

/// Safety property: no other client holds or can acquire a lock that is held.
pub const KEPT: &str = "no other client holds or can acquire a held lock";
/// Reachability property: a refilled primary votes again, and stores a record of a held lock that was copied back to
/// it.
pub const COPIED: &str = "a primary votes with the copy of a held lock";

/// How long after sending a request the proxy still counts its votes, in ticks.
const ROUND: u8 = 1;
const WAIT: u8 = 2;
const VALIDITY: u8 = 4;
const TICK_MS: u64 = 100;

/// Selects how the model refills a primary: by the real protocol, or with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefillRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: a refill reads the other primaries as soon as the loss is detected, without waiting for lock
    /// attempts in progress.
    ReadAtOnce,
    /// Deliberate bug: a refill waits too briefly, and reads the other primaries while a lock attempt may still be
    /// counting votes.
    ShortWait,
    /// Deliberate bug: a vote counts no matter how late it arrives.
    LateVotes,
    /// Deliberate bug: a request counts as a vote although it ran while its primary was quarantined. This happens if
    /// the quarantine has ended by the time that the check at the end of the same pipeline runs.
    TornBatches,
    /// Deliberate bug: an attempt that replaced its `OWNER`'s earlier records on some primaries, and then failed, still
    /// deletes the records that it created on the other primaries.
    TakeOverWithdrawn,
    /// Deliberate bug: a refill reads only N - quorum other primaries, one fewer than required.
    FewSources,
    /// Deliberate bug: a refill may read from a primary that has lost its data too.
    QuarantinedSource,
    /// Deliberate bug: if the other primaries hold different values for a lock, the first value is copied.
    OneOfSeveral,
    /// Deliberate bug: a refill does not overwrite an existing record.
    SetIfAbsent,
    /// Deliberate bug: a primary is refilled without checking its marker, so a second loss goes unnoticed.
    PutUnguarded,
    /// Deliberate bug: a refill ends the quarantine without checking that the primary has not lost its data again.
    MarkUnguarded,
    /// Deliberate bug: a refilled record is deleted as stale after consulting only one other primary.
    SweepByOne,
    /// Deliberate bug: a refilled record is deleted as stale, although the same `OWNER` still holds the lock under a
    /// new token.
    SweepTakenOver,
    /// Deliberate bug: a copied record gets its TTL from the first primary read, ignoring the others.
    FirstTime,
    /// Deliberate bug: a copied record's TTL has no allowance for clock drift.
    NoDrift,
}

/// The modelled workload: which clients request the lock, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clients {
    /// Two clients compete for an exclusive lock.
    Rivals,
    /// One client requests the lock again, with the same `OWNER`, while holding it.
    Owner,
    /// Two clients request the lock in shared mode.
    Readers,
    /// One client requests the lock in shared mode, and another exclusively.
    ReaderAndWriter,
    /// One client that extends its lock. This is the only scenario in which records expire, on clocks that may run
    /// fast.
    Extender,
}

/// The parameters of the refill model.
#[derive(Debug, Clone, Copy)]
pub struct Refill {
    /// Selects the real protocol or one deliberate bug.
    pub rules: RefillRules,
    /// The modelled workload: which clients request the lock, and how.
    pub clients: Clients,
    /// How many times in one modelled history a primary may lose its data.
    pub losses: u8,
    /// Number of proxies, one or two, that may concurrently refill a primary.
    pub refillers: usize,
}

/// For each of the two attempts, the ticks until its lock record on a primary expires, or 0 if it has none there.
type Records = [u8; 2];

/// A state of the model of refills: the primaries, the lock attempts and the refills in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct RefillState {
    servers: [Server; 3],
    attempts: [Attempt; 2],
    refillers: [Option<RefillProgress>; 2],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Server {
    records: Records,
    epoch: u8,
    /// Ticks since this primary lost its data, while it is quarantined. `None` if it may vote.
    since_loss: Option<u8>,
    /// Whether this primary's clock has already gained a tick since the record was written, which is all that the drift
    /// allowance permits.
    has_drifted: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Attempt {
    phase: Phase,
    asked: [Asked; 3],
    took_over: [bool; 3],
    /// Ticks since this attempt sent its current request to the primaries.
    age: u8,
    /// Remaining ticks for which the client is certain to hold the lock.
    certain: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    NotStarted,
    Taking,
    Granted,
    Extending,
    Extended,
    /// The lock attempt was abandoned, released, or taken over, so its records may be deleted.
    Ended,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Asked {
    #[default]
    Not,
    Uncounted,
    Counted,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct RefillProgress {
    server: usize,
    epoch: u8,
    /// The next step of the refill, as an index into [`STEPS`].
    next: usize,
    found: [Records; 2],
    own: Records,
}

/// One step of a refill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefillStep {
    /// Read the lock's record from one of the two other primaries (0 or 1).
    Read(usize),
    /// Write the lock records that the other primaries agree on to the quarantined primary.
    Put,
    /// Read the lock's record back from the primary that it was copied to, in order to find stale copies.
    ReadOwn,
    /// Delete stale copies: the records on the primary being restored that none of the other primaries has.
    Sweep,
    /// End the quarantine by updating the marker.
    Mark,
}

const STEPS: [RefillStep; 8] = {
    use RefillStep::{Mark, Put, Read, ReadOwn, Sweep};
    [Read(0), Read(1), Put, ReadOwn, Read(0), Read(1), Sweep, Mark]
};

/// A transition of the refill model. In variants with two indices, the first is the lock attempt or the refiller, and
/// the second is the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefillAction {
    /// A primary (second field) runs the request of a lock attempt (first field): a `SET`, a take-over, or an
    /// extension.
    Ask(usize, usize),
    /// A primary (second field) runs the marker check that ends a pipelined batch, long after it ran that batch's
    /// request from a lock attempt (first field).
    LateMarkerCheck(usize, usize),
    /// The client with this index requests an extension of its lock.
    Extend(usize),
    /// The client with this index abandons its attempt or releases the lock.
    End(usize),
    /// A primary (second field) deletes the record of a lock attempt (first field) that was abandoned or released.
    Delete(usize, usize),
    /// The primary with this index loses its data.
    LoseData(usize),
    /// The clock of the primary with this index gains a tick, so its lock record expires earlier.
    GainTick(usize),
    /// Simulated time advances by one tick.
    Tick,
    /// A proxy (first field) starts to refill a primary (second field).
    Begin(usize, usize),
    /// The proxy with this index runs the next step of its refill.
    Step(usize, RefillStep),
}

impl Refill {
    fn is_reader(&self, attempt: usize) -> bool {
        self.clients == Clients::Readers || self.clients == Clients::ReaderAndWriter && attempt == 0
    }

    fn token(&self, attempt: usize) -> &'static [u8] {
        match (attempt, self.is_reader(attempt)) {
            (0, true) => b"0000000000000000000000000000000000000000.shared",
            (_, true) => b"1111111111111111111111111111111111111111.shared",
            (0, _) => b"one:0",
            _ if self.clients == Clients::Owner && self.rules != RefillRules::SweepTakenOver => b"one:1",
            _ => b"other:1",
        }
    }

    fn stored(&self, records: Records) -> Stored {
        let record = |attempt: usize| (self.token(attempt).into(), u64::from(records[attempt]) * TICK_MS);
        let there = (0..2).filter(|attempt| records[*attempt] > 0);
        match there.clone().next() {
            None => Stored::Nothing,
            Some(first) if self.is_reader(first) => Stored::Set(there.map(record).collect(), TICK_MS),
            Some(first) => Stored::Text(record(first).0, record(first).1),
        }
    }

    fn ask(&self, state: &mut RefillState, number: usize, index: usize) -> Option<()> {
        let is_retry = self.clients == Clients::Owner && number == 1;
        let may_begin = !is_retry || state.attempts[0].certain > 0;
        let (attempt, server) = (&mut state.attempts[number], &mut state.servers[index]);
        if attempt.phase == Phase::NotStarted && may_begin {
            attempt.phase = Phase::Taking;
        }
        let other = &mut server.records[1 - number];
        match attempt.phase {
            _ if attempt.asked[index] != Asked::Not => return None,
            Phase::Taking | Phase::Granted if *other == 0 || self.clients == Clients::Readers => {}
            Phase::Taking if is_retry => (*other, attempt.took_over[index]) = (0, true),
            Phase::Extending if server.records[number] > 0 => {}
            _ => return None,
        }
        (server.records[number], server.has_drifted) = (VALIDITY + 1, false);
        attempt.asked[index] = Asked::Uncounted;
        self.count(state, number, index);
        Some(())
    }

    fn count(&self, state: &mut RefillState, number: usize, index: usize) {
        let attempt = &mut state.attempts[number];
        let is_late = attempt.age > ROUND && self.rules != RefillRules::LateVotes;
        if is_late || state.servers[index].since_loss.is_some() || !attempt.counts() {
            return;
        }
        attempt.asked[index] = Asked::Counted;
        if attempt.asked.iter().filter(|asked| **asked == Asked::Counted).count() == 2 {
            let phase = if attempt.phase == Phase::Taking { Phase::Granted } else { Phase::Extended };
            let certain = if self.clients == Clients::Extender { VALIDITY - attempt.age } else { VALIDITY };
            attempt.clear_votes();
            *attempt = Attempt { phase, certain, asked: attempt.asked, ..Attempt::default() };
            if self.clients == Clients::Owner && number == 1 {
                state.attempts[0] = Attempt { phase: Phase::Ended, ..Attempt::default() };
            }
        }
    }

    fn tick(&self, state: &mut RefillState) {
        let spent = u8::from(self.clients == Clients::Extender);
        for server in &mut state.servers {
            server.since_loss = server.since_loss.map(|since| WAIT.min(since + 1));
            server.records[0] = server.records[0].saturating_sub(spent);
        }
        for attempt in &mut state.attempts {
            attempt.age = (ROUND + 1).min(attempt.age + u8::from(attempt.counts()));
            attempt.certain = attempt.certain.saturating_sub(spent);
            if attempt.age > ROUND && self.rules != RefillRules::LateVotes {
                attempt.clear_votes();
            }
        }
    }

    /// Runs the next step of a refill. `progress` is the progress so far. Returns the new progress, or `None` if the
    /// refill has finished or must restart.
    fn step(&self, servers: &mut [Server; 3], mut progress: RefillProgress) -> Option<RefillProgress> {
        let (rules, server) = (self.rules, &mut servers[progress.server]);
        let is_same = server.since_loss.is_some() && server.epoch == progress.epoch;
        match STEPS[progress.next] {
            RefillStep::Read(1) if rules == RefillRules::FewSources => {}
            RefillStep::Read(source) => {
                let found = servers[(progress.server + 1 + source) % 3];
                let counts = found.since_loss.is_none() || rules == RefillRules::QuarantinedSource;
                progress.found[source] = counts.then_some(found.records)?;
            }
            RefillStep::Put if is_same || rules == RefillRules::PutUnguarded => {
                let [first, mut second] = std::mem::take(&mut progress.found);
                if matches!(rules, RefillRules::OneOfSeveral | RefillRules::FirstTime) && first != [0; 2] {
                    second = first;
                }
                let found = [first, second].map(|records| self.stored(records));
                let edits = agreed(b"job", &found, Duration::from_secs(60), Drift::from_parts_per_million(10_000))?;
                if rules != RefillRules::SetIfAbsent || server.records == [0; 2] {
                    self.edit(server, &edits);
                }
            }
            RefillStep::ReadOwn => progress.own = server.records.map(|left| left.min(1)),
            RefillStep::Sweep if is_same => {
                let found = std::mem::take(&mut progress.found).map(|records| self.stored(records));
                let asked = if rules == RefillRules::SweepByOne { &found[..1] } else { &found };
                self.edit(server, &leftovers(&self.stored(std::mem::take(&mut progress.own)), asked));
            }
            RefillStep::Mark if is_same || rules == RefillRules::MarkUnguarded => {
                server.since_loss = None;
                return None;
            }
            RefillStep::Put | RefillStep::Sweep | RefillStep::Mark => return None,
        }
        Some(RefillProgress { next: progress.next + 1, ..progress })
    }

    fn edit(&self, server: &mut Server, edits: &[Edit]) {
        for edit in edits {
            match edit {
                Edit::Put(token, life_ms) | Edit::PutReader(token, life_ms) => {
                    let has_drift = self.clients == Clients::Extender && self.rules != RefillRules::NoDrift;
                    let ticks = if has_drift { life_ms.div_ceil(TICK_MS) } else { life_ms / TICK_MS };
                    if self.clients != Clients::Readers {
                        server.records = [0; 2];
                    }
                    server.records[usize::from(token == self.token(1))] = u8::try_from(ticks).expect("a few");
                    server.has_drifted = false;
                }
                Edit::Delete(token, _) | Edit::DeleteReader(token, _) => {
                    server.records[usize::from(token == self.token(1))] = 0;
                }
                Edit::Prolong(_) | Edit::ProlongReader(..) => unreachable!("the target is not intact"),
                Edit::Offer(..) | Edit::OfferReader(..) => unreachable!("the copy is not partial"),
                Edit::Raise(..) | Edit::Promise(_) => unreachable!("the name is a lock's"),
            }
        }
    }
}

impl Attempt {
    fn counts(self) -> bool {
        matches!(self.phase, Phase::Taking | Phase::Extending)
    }

    /// Clears the votes that can no longer affect a verdict, so that the model checker does not treat states that
    /// differ only in those votes as distinct.
    fn clear_votes(&mut self) {
        self.asked = self.asked.map(|asked| if asked == Asked::Not { asked } else { Asked::Uncounted });
    }
}

impl Model for Refill {
    type State = RefillState;
    type Action = RefillAction;

    fn init_states(&self) -> Vec<RefillState> {
        vec![RefillState::default()]
    }

    fn actions(&self, state: &RefillState, actions: &mut Vec<RefillAction>) {
        use RefillAction::{Ask, Begin, Delete, End, Extend, GainTick, LateMarkerCheck, LoseData, Step, Tick};
        actions.push(Tick);
        let mut may = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        let (rules, extends) = (self.rules, self.clients == Clients::Extender);
        let losses: u8 = state.servers.iter().map(|server| server.epoch).sum();
        let wait = match rules {
            RefillRules::ReadAtOnce => 0,
            RefillRules::ShortWait => ROUND,
            _ => WAIT,
        };
        for (number, attempt) in state.attempts.iter().enumerate().take(if extends { 1 } else { 2 }) {
            may(extends && attempt.phase == Phase::Granted, Extend(number));
            may(!extends && matches!(attempt.phase, Phase::Taking | Phase::Granted), End(number));
            for index in 0..3 {
                let took_over = if rules == RefillRules::TakeOverWithdrawn {
                    &attempt.took_over[index..=index]
                } else {
                    &attempt.took_over
                };
                may(attempt.asked[index] == Asked::Not, Ask(number, index));
                may(
                    rules == RefillRules::TornBatches && attempt.asked[index] == Asked::Uncounted,
                    LateMarkerCheck(number, index),
                );
                may(attempt.phase == Phase::Ended && !took_over.contains(&true), Delete(number, index));
            }
        }
        for (index, server) in state.servers.iter().enumerate() {
            // Symmetry reduction: the primaries are interchangeable until one has lost its data.
            may(losses < self.losses && (index == 0 || losses > 0), LoseData(index));
            may(extends && !server.has_drifted && server.records[0] > 0, GainTick(index));
            may(state.refillers[0].is_none() && server.since_loss >= Some(wait), Begin(0, index));
        }
        for (refiller, progress) in state.refillers.iter().enumerate() {
            actions.extend(progress.map(|progress| Step(refiller, STEPS[progress.next])));
        }
    }

    fn next_state(&self, before: &RefillState, action: RefillAction) -> Option<RefillState> {
        let mut state = before.clone();
        let RefillState { servers, attempts, refillers } = &mut state;
        match action {
            RefillAction::Ask(number, index) => self.ask(&mut state, number, index)?,
            RefillAction::LateMarkerCheck(number, index) => self.count(&mut state, number, index),
            RefillAction::Extend(number) => {
                attempts[number] =
                    Attempt { phase: Phase::Extending, certain: attempts[number].certain, ..Attempt::default() };
            }
            RefillAction::End(number) => {
                attempts[number] =
                    Attempt { phase: Phase::Ended, took_over: attempts[number].took_over, ..Attempt::default() };
            }
            RefillAction::Delete(number, index) => servers[index].records[number] = 0,
            RefillAction::LoseData(index) => {
                servers[index] = Server { epoch: servers[index].epoch + 1, since_loss: Some(0), ..Server::default() };
            }
            RefillAction::GainTick(index) => {
                servers[index].records[0] -= 1;
                servers[index].has_drifted = true;
            }
            RefillAction::Tick => self.tick(&mut state),
            RefillAction::Begin(refiller, server) => {
                refillers[refiller] =
                    Some(RefillProgress { server, epoch: servers[server].epoch, ..RefillProgress::default() });
            }
            RefillAction::Step(refiller, _) => refillers[refiller] = self.step(servers, refillers[refiller]?),
        }
        // Symmetry reduction: sort the refillers, which puts an idle one first.
        state.refillers[..self.refillers].sort_unstable();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(KEPT, |model: &Self, state: &RefillState| {
                let free =
                    state.servers.iter().filter(|server| server.since_loss.is_none() && server.records == [0; 2]);
                let holders = state.attempts.iter().filter(|attempt| attempt.certain > 0).count();
                holders == 0 || free.count() < 2 && (holders == 1 || model.clients == Clients::Readers)
            }),
            Property::sometimes(COPIED, |_, state: &RefillState| {
                let ([refilled, _, third], [attempt, _]) = (state.servers, state.attempts);
                let is_back = refilled.epoch > 0 && refilled.since_loss.is_none() && refilled.records[0] > 0;
                // The attempt's own request never ran there, so the record is a copy.
                attempt.certain > 0 && is_back && attempt.asked[0] == Asked::Not && third.records[0] > 0
            }),
        ]
    }
}
