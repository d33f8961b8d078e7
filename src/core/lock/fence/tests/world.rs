//! A randomized model that checks that fencing numbers grow from grant to grant. It has one key, a few primaries, and
//! attempts with and without an owner. Commands may be delayed, interleaved or dropped, and replies may be lost.
//!
//! The model has no clock. It excludes the histories that the ttl rules out, in which a record expires while its
//! attempt could still win.

use std::collections::VecDeque;

use super::*;

const MAX_PRIMARIES: usize = 5;

/// The fencing algorithm that this randomized test simulates: the real one, or an unsafe simplification that the test
/// must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Real,
    /// Deliberate bug: a primary's acceptance of the fencing number counts even if that primary refused the lock.
    CountRefusers,
    /// Deliberate bug: the fencing number needs only a majority of the primaries that granted the lock, such as two of
    /// the three in a set of five.
    MajorityOfGranters,
    /// Deliberate bug: after raising the fencing counter, the attempt does not check that the lock's record still holds
    /// its own token.
    NoRead,
}

/// A command in flight to a primary.
#[derive(Debug, Clone, Copy)]
enum Command {
    Set,
    /// Replaces the lock's record if it still belongs to the attempt with this index, an earlier one of the same owner.
    TakeOver(usize),
    /// Raises the fencing counter to `number`, and checks that the lock's record is still the attempt's. `is_new` marks
    /// a retry. Doing both atomically is the worst case: a later check could only fail where this one passes.
    Raise {
        number: FenceNumber,
        is_new: bool,
    },
    Withdraw,
}

/// What a SET or a take-over found under the lock's key on a primary.
#[derive(Debug, Clone, Copy)]
enum Found {
    Granted,
    /// The key holds the record of another attempt of the same owner, which has this index.
    Own(usize),
    Taken,
}

#[derive(Debug, Clone, Copy)]
enum Answer {
    First { found: Found, before: CounterBefore, check: RecordCheck },
    New { number: FenceNumber, before: CounterBefore, check: RecordCheck },
}

#[derive(Debug)]
struct Attempt {
    owner: Option<u32>,
    fence: Fence,
    granted: NodeSet,
    /// The primaries that refused the lock or timed out.
    lost: NodeSet,
    /// For each primary, the index of the same owner's other attempt whose record was found there, if any.
    own: [Option<usize>; MAX_PRIMARIES],
    taken_over: NodeSet,
    /// The commands in flight to each primary, in the order in which they were sent.
    commands: [VecDeque<Command>; MAX_PRIMARIES],
    replies: [VecDeque<Answer>; MAX_PRIMARIES],
    /// For each primary, what the attempt's latest write of its token found under the key, until that is reported with
    /// the reply to the following `Command::Raise`.
    found: [Option<Found>; MAX_PRIMARIES],
    /// For each primary, the index of the simulated event at which it stored this attempt's record, or `None` if it has
    /// not.
    recorded: [Option<usize>; MAX_PRIMARIES],
    begun: usize,
    /// Once the attempt is granted: its fencing number, and the index of the event that granted it.
    granted_with: Option<(FenceNumber, usize)>,
    over: bool,
}

impl Attempt {
    fn is_in_flight(&self) -> bool {
        !self.over && self.granted_with.is_none()
    }

    /// Returns whether the attempt is still active or has messages in flight.
    fn is_active(&self) -> bool {
        !self.over || (0..MAX_PRIMARIES).any(|at| !self.commands[at].is_empty() || !self.replies[at].is_empty())
    }

    fn has_same_owner(&self, other: &Self) -> bool {
        self.owner.is_some() && self.owner == other.owner
    }

    /// For two concurrent attempts of one owner: returns whether the record of `self` came first on every primary where
    /// both had one.
    fn came_first(&self, other: &Self) -> bool {
        let mut both = self.recorded.iter().zip(&other.recorded).filter_map(|(one, other)| Some((*one)? < (*other)?));
        both.next() == Some(true) && both.all(|first| first)
    }
}

struct World {
    rule: Rule,
    quorum: Quorum,
    /// How many primaries must accept a fencing number.
    acceptances: Quorum,
    /// For each primary, the index of the attempt whose lock record it holds (`None` if the key is free), and its
    /// fencing counter.
    primaries: Vec<(Option<usize>, CounterBefore)>,
    attempts: Vec<Attempt>,
    /// The attempts that are still active or have messages in flight.
    active: Vec<usize>,
    grants: Vec<usize>,
    /// Maximum number of concurrent attempts.
    max_concurrent: usize,
    /// The probability, in quarters, that a new attempt has an `OWNER` name.
    owned: u32,
    /// Selects the attempt that gets the next event. It stays the same for a while, so that one attempt can win and
    /// release while another is stalled.
    turn: usize,
    /// Number of events simulated so far, which serves as the logical clock.
    now: usize,
}

impl World {
    fn new(rule: Rule, total: usize, seed: u64) -> Self {
        let quorum = Quorum::majority(total).expect("a set");
        let acceptances = match rule {
            Rule::MajorityOfGranters => Quorum::unsound(2, u8::try_from(total).expect("a small set")),
            _ => quorum,
        };
        let (primaries, attempts, active, grants) = (vec![(None, None); total], Vec::new(), Vec::new(), Vec::new());
        let (max_concurrent, owned) = ([2, 3, 4][(seed % 3) as usize], [0, 2, 4][(seed / 3 % 3) as usize]);
        Self { rule, quorum, acceptances, primaries, attempts, active, grants, max_concurrent, owned, turn: 0, now: 0 }
    }

    fn begin(&mut self, owner: Option<u32>, clock: FenceNumber) {
        let mut commands: [VecDeque<Command>; MAX_PRIMARIES] = Default::default();
        for queue in &mut commands[..self.quorum.total()] {
            queue.extend([Command::Set, Command::Raise { number: clock, is_new: false }]);
        }
        self.active.push(self.attempts.len());
        self.attempts.push(Attempt {
            owner,
            fence: Fence::new(self.acceptances, clock),
            granted: NodeSet::EMPTY,
            lost: NodeSet::EMPTY,
            own: [None; MAX_PRIMARIES],
            taken_over: NodeSet::EMPTY,
            commands,
            replies: Default::default(),
            found: [None; MAX_PRIMARIES],
            recorded: [None; MAX_PRIMARIES],
            begun: self.now,
            granted_with: None,
            over: false,
        });
    }

    /// Executes the oldest command of the attempt `number` on the primary `at`, or on the next primary that has one in
    /// flight.
    fn execute_command(&mut self, number: usize, at: usize) {
        let commands = &mut self.attempts[number].commands;
        let Some(at) = (at..MAX_PRIMARIES).chain(0..at).find(|at| !commands[*at].is_empty()) else { return };
        let Some(command) = commands[at].pop_front() else { return };
        let (record, counter) = &mut self.primaries[at];
        let attempt = &self.attempts[number];
        let found = match command {
            Command::Set => match *record {
                None => Found::Granted,
                Some(other) if attempt.has_same_owner(&self.attempts[other]) => Found::Own(other),
                Some(_) => Found::Taken,
            },
            Command::TakeOver(previous) if *record == Some(previous) => Found::Granted,
            Command::TakeOver(_) => Found::Taken,
            Command::Raise { number: raised, is_new } => {
                let before = *counter;
                *counter = before.max(Some(raised));
                let checks_record = is_new || attempt.owner.is_some() && self.rule != Rule::NoRead;
                let is_kept = !checks_record || *record == Some(number);
                let check = if is_kept { RecordCheck::Kept } else { RecordCheck::Lost };
                let attempt = &mut self.attempts[number];
                attempt.replies[at].extend(match attempt.found[at].take() {
                    _ if is_new => Some(Answer::New { number: raised, before, check }),
                    found => found.map(|found| Answer::First { found, before, check }),
                });
                return;
            }
            Command::Withdraw => {
                *record = record.filter(|holder| *holder != number);
                return;
            }
        };
        let attempt = &mut self.attempts[number];
        attempt.found[at] = Some(found);
        if matches!(found, Found::Granted) {
            attempt.recorded[at] = Some(self.now);
            *record = Some(number);
        }
    }

    /// Delivers a reply to the attempt `number` from the primary `at`, or from the next primary that has one in flight.
    /// Fails if that leads to a grant whose fencing number is out of order.
    fn deliver_reply(&mut self, number: usize, at: usize) -> Result<(), String> {
        let attempt = &mut self.attempts[number];
        let Some(at) = (at..MAX_PRIMARIES).chain(0..at).find(|at| !attempt.replies[*at].is_empty()) else {
            return Ok(());
        };
        match attempt.replies[at].pop_front() {
            Some(Answer::First { found, before, check }) if !attempt.lost.contains(node(at)) => {
                attempt.fence.handle_first(node(at), before, check);
                match found {
                    Found::Granted => attempt.granted.insert(node(at)),
                    Found::Own(previous) => attempt.own[at] = Some(previous),
                    Found::Taken => attempt.lost.insert(node(at)),
                }
            }
            Some(Answer::New { number, before, check }) => attempt.fence.handle_raise(node(at), number, before, check),
            _ => return Ok(()),
        }
        self.decide(number)
    }

    /// Makes the attempt `number` time out on the primary `at`. If `lost` is true, its commands in flight to that
    /// primary are dropped. Fails if that leads to a grant whose fencing number is out of order.
    fn time_out(&mut self, number: usize, at: usize, lost: bool) -> Result<(), String> {
        let attempt = &mut self.attempts[number];
        if !attempt.is_in_flight() {
            return Ok(());
        }
        if attempt.granted.contains(node(at)) {
            let sent = attempt.commands[at].front().copied();
            let answered = attempt.replies[at].front().copied();
            if let (Some(Command::Raise { number, .. }), _) | (_, Some(Answer::New { number, .. })) = (sent, answered) {
                attempt.fence.handle_silence(node(at), number);
            }
        } else if attempt.own[at].is_none() {
            attempt.lost.insert(node(at));
        }
        if lost {
            attempt.commands[at].clear();
        }
        self.decide(number)
    }

    fn decide(&mut self, number: usize) -> Result<(), String> {
        let Self { rule, quorum, now, .. } = *self;
        let attempt = &mut self.attempts[number];
        if !attempt.is_in_flight() {
            return Ok(());
        }
        let (granted, needed) = (attempt.granted.len(), quorum.needed());
        let own = attempt.own.iter().flatten().count();
        let pending = quorum.total() - granted - attempt.lost.len() - own;
        if granted >= needed {
            let counting = if rule == Rule::CountRefusers { quorum.nodes().collect() } else { attempt.granted };
            let asked: NodeSet = quorum.nodes().filter(|node| attempt.own[node.index()].is_none()).collect();
            let outstanding = asked.without(attempt.granted).without(attempt.lost);
            match attempt.fence.poll(counting, outstanding) {
                FenceStep::Settled(fence) => {
                    attempt.granted_with = Some((fence, now));
                    return self.check_order(number);
                }
                FenceStep::Raise(number, asked) => {
                    let raise = Command::Raise { number, is_new: true };
                    asked.iter().for_each(|node| attempt.commands[node.index()].push_back(raise));
                }
                FenceStep::Wait => {}
                FenceStep::Failed => self.end(number),
            }
        } else if attempt.lost.len() >= quorum.blocking() {
            self.end(number);
        } else if own > 0 && granted + own >= needed && (pending == 0 || granted + pending < needed) {
            let found = std::mem::take(&mut attempt.own);
            attempt.taken_over = quorum.nodes().filter(|node| found[node.index()].is_some()).collect();
            let number = attempt.fence.for_take_over(attempt.taken_over, FenceNumber::SMALLEST);
            for (at, previous) in found.into_iter().enumerate().filter_map(|(at, previous)| Some((at, previous?))) {
                attempt.commands[at].extend([Command::TakeOver(previous), Command::Raise { number, is_new: false }]);
            }
        }
        Ok(())
    }

    /// Checks that the fencing number of the granted attempt `number` is in order with those of all other grants whose
    /// order is known. Grants of different owners are ordered by grant time. Grants of one owner are ordered by when
    /// their records were written, unless one was granted before the other began.
    fn check_order(&mut self, number: usize) -> Result<(), String> {
        let grant = &self.attempts[number];
        let Some((fence, _)) = grant.granted_with else { return Ok(()) };
        for previous in self.grants.iter().map(|previous| &self.attempts[*previous]) {
            let Some((previous_fence, granted)) = previous.granted_with else { continue };
            let is_earlier = !previous.has_same_owner(grant) || granted < grant.begun || previous.came_first(grant);
            if is_earlier && previous_fence >= fence
                || grant.has_same_owner(previous) && grant.came_first(previous) && fence >= previous_fence
            {
                return Err(format!("{fence:?} was granted after {previous_fence:?}: {grant:?} {previous:?}"));
            }
        }
        self.grants.push(number);
        Ok(())
    }

    /// Ends the attempt `number` and deletes its records on all primaries. If it was not granted, records that it took
    /// over are kept.
    fn end(&mut self, number: usize) {
        let attempt = &mut self.attempts[number];
        let spared = if attempt.granted_with.is_some() { NodeSet::EMPTY } else { attempt.taken_over };
        attempt.over = true;
        for node in self.quorum.nodes().filter(|node| !spared.contains(*node)) {
            attempt.commands[node.index()].push_back(Command::Withdraw);
        }
    }

    /// Returns whether the owner of the attempt `number` has another attempt in flight. The simulation then neither
    /// releases nor expires this attempt's records, since a real attempt ends before they could expire.
    fn has_concurrent_attempt(&self, number: usize) -> bool {
        let attempts = || self.active.iter().map(|other| &self.attempts[*other]);
        attempts().any(|other| other.is_in_flight() && other.has_same_owner(&self.attempts[number]))
    }

    fn expire(&mut self, at: usize) {
        if let Some(holder) = self.primaries[at].0
            && self.attempts[holder].over
            && !self.has_concurrent_attempt(holder)
        {
            self.primaries[at].0 = None;
        }
    }

    /// Runs the event that the random bits of `choice` select.
    fn step(&mut self, choice: u32) -> Result<(), String> {
        self.now += 1;
        let at = (choice >> 5) as usize % self.quorum.total();
        if choice % 32 < 2 {
            if self.active.len() < self.max_concurrent {
                let owner = (choice >> 8 & 3 < self.owned).then_some(choice >> 10 & 1);
                // The proxies' clocks disagree by some steps.
                let ahead = [0, 0, 4, 16][(choice >> 24) as usize % 4] * STEP;
                self.begin(owner, number(1 + self.now as u64 * STEP / 2 + ahead));
            }
            self.expire(at);
            return Ok(());
        }
        if self.active.is_empty() {
            return Ok(());
        }
        if (choice >> 9).is_multiple_of(8) {
            self.turn = (choice >> 12) as usize;
        }
        let index = self.turn % self.active.len();
        let number = self.active[index];
        match choice % 32 {
            2 => {
                let attempt = &self.attempts[number];
                if !attempt.over && attempt.granted_with.is_some() && !self.has_concurrent_attempt(number) {
                    self.end(number);
                }
            }
            3 if (choice >> 20).is_multiple_of(4) => self.time_out(number, at, choice >> 22 & 1 == 0)?,
            3 => {}
            4..=17 => self.execute_command(number, at),
            _ => self.deliver_reply(number, at)?,
        }
        if !self.attempts[number].is_active() {
            self.active.swap_remove(index);
        }
        Ok(())
    }
}

/// Simulates `events` random events on `total` primaries. Returns the number of grants and how many of them needed a
/// retry with a larger fencing number, or an error if fencing numbers were out of order.
fn run(rule: Rule, total: usize, seed: u64, events: usize) -> Result<(usize, usize), String> {
    let mut world = World::new(rule, total, seed);
    let mut state = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for _ in 0..events {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        world.step((state >> 32) as u32)?;
    }
    let in_two_rounds = world.grants.iter().filter(|grant| world.attempts[**grant].fence.retry.is_some()).count();
    Ok((world.grants.len(), in_two_rounds))
}

#[test]
fn later_grant_has_the_larger_number() {
    let (mut grants, mut in_two_rounds) = (0, 0);
    for seed in 0..3_000 {
        let total = [3, 3, 5, 4, 2, 1][usize::try_from(seed % 6).expect("small")];
        let (granted, twice) = run(Rule::Real, total, seed, 1_000).unwrap_or_else(|why| panic!("world {seed}: {why}"));
        (grants, in_two_rounds) = (grants + granted, in_two_rounds + twice);
    }
    println!("{grants} grants, {in_two_rounds} in two rounds");
    assert!(grants > 3_000 && in_two_rounds > 500, "{grants} grants, {in_two_rounds} in two rounds");
}

#[test]
fn dropping_any_rule_breaks_the_order() {
    for (rule, total) in [(Rule::CountRefusers, 3), (Rule::MajorityOfGranters, 5), (Rule::NoRead, 3)] {
        let broken = (0..2_000).find(|seed| run(rule, total, *seed, 1_000).is_err());
        println!("{rule:?} breaks the order in world {:?}", broken.unwrap_or_else(|| panic!("{rule:?} broke nothing")));
    }
}
