//! Fencing numbers: checks when a number is settled and when a new one is drawn, against the quorum rules and an
//! independent record of the replies.
//!
//! Script letters; all but `.` take a primary: `g` granted · `l` refused or did not reply · `f`, `F` the counter
//! reported with the acquisition, with the record still ours or not · `s` take over the record, with that primary's
//! clock · `r`, `R` the counter reported for the latest number, with the record ours or not · `o` a counter reported
//! for an earlier number · `x` no reply for the latest number · `.` poll. A leading `^` starts near the end of the
//! number range. A counter is a digit: 4 is the largest number so far, and lower and higher digits are smaller and
//! larger numbers. No digit means no counter.

use redlock_core::lock::{CounterBefore, Fence, FenceNumber, FenceStep, NodeId, NodeSet, Quorum, RecordCheck};
use redlock_proxy::limits::FENCE_RETRIES;

use crate::script::Script;

const NOW: u64 = 1_800_000_000_000_000;
const NEAR_MAX: u64 = (1 << 53) - 5_000;
/// The fuzz input encodes each fencing counter value as one digit. This is the difference between the values of two
/// consecutive digits, in the counter's unit of microseconds.
const DIGIT: u64 = 700;

/// Fuzz target: interprets `data` as the primaries' replies while a grant gets its fencing number. Panics if `Fence`
/// settles on a number that no quorum accepted, or retries, waits or fails when it should not.
pub fn fence(data: &[u8]) {
    let mut script = Script::new(data);
    let Some(quorum) = script.quorum() else { return };
    let clock = if script.next_is(b'^') { NEAR_MAX } else { NOW };
    let mut grant = FenceModel::new(quorum, FenceNumber::new(clock).expect("in range"));
    while let Some(letter) = script.letter() {
        if letter == b'.' {
            grant.poll_and_check();
            continue;
        }
        let Some(node) = script.node(quorum) else { continue };
        match letter {
            b'g' if !grant.lost.contains(node) => grant.granted.insert(node),
            b'l' if !grant.granted.contains(node) => grant.lost.insert(node),
            b's' => {
                let clock = grant.counter(&mut script).unwrap_or(FenceNumber::SMALLEST);
                grant.take_over(node, clock);
            }
            b'f' | b'F' => {
                let before = grant.counter(&mut script);
                grant.on_first_reply(node, before, if letter == b'f' { RecordCheck::Kept } else { RecordCheck::Lost });
            }
            b'r' | b'R' | b'o' => {
                let before = grant.counter(&mut script);
                grant.on_raise_reply(node, before, letter);
            }
            b'x' => grant.on_silence(node),
            _ => {}
        }
    }
    grant.poll_and_check();
}

/// A retry with a larger fencing number, and the primaries' replies to it.
#[derive(Debug)]
struct RaiseRound {
    number: FenceNumber,
    asked: NodeSet,
    replied: NodeSet,
    accepted: NodeSet,
    /// Whether a primary reported a fencing counter at least as large as the fencing number proposed in this retry, and
    /// so did not accept it.
    is_too_small: bool,
}

#[derive(Debug)]
struct FenceModel {
    core: Fence,
    quorum: Quorum,
    granted: NodeSet,
    /// The primaries that have refused the lock or have failed to reply.
    lost: NodeSet,
    /// For each primary, the fencing number sent with its latest request to acquire the lock or take it over, and
    /// whether it accepted that number (`None` until it replies).
    first: Vec<(FenceNumber, Option<bool>)>,
    rounds: Vec<RaiseRound>,
    /// The largest fencing number so far, whether reported by a primary or chosen by the proxy.
    largest: FenceNumber,
}

impl FenceModel {
    fn new(quorum: Quorum, clock: FenceNumber) -> Self {
        let first = vec![(clock, None); quorum.total()];
        let core = Fence::new(quorum, clock);
        Self { core, quorum, granted: NodeSet::EMPTY, lost: NodeSet::EMPTY, first, rounds: Vec::new(), largest: clock }
    }

    fn counter(&self, script: &mut Script<'_>) -> CounterBefore {
        let digit = script.digit()? as u64;
        FenceNumber::new((self.largest.value() + digit * DIGIT).saturating_sub(4 * DIGIT))
    }

    fn observe(&mut self, before: CounterBefore) {
        self.largest = self.largest.max(before.unwrap_or(FenceNumber::SMALLEST));
    }

    /// Simulates asking the primary `node` to replace an earlier token of the same lock owner, and asserts that the
    /// fencing number chosen for that request is large enough. Does nothing if that primary has already granted or
    /// refused the lock.
    fn take_over(&mut self, node: NodeId, clock: FenceNumber) {
        if self.granted.contains(node) || self.lost.contains(node) {
            return;
        }
        let number = self.core.for_take_over([node].into_iter().collect(), clock);
        let is_last = FenceNumber::new(self.largest.value() + 1).is_none();
        assert!(number >= clock && (number > self.largest || is_last), "{number:?} for a take-over: {self:?}");
        self.largest = number;
        self.first[node.index()] = (number, None);
    }

    /// Feeds a primary's reply to the first fencing number, which is sent with the acquire request, to the code under
    /// test. `before` is the previous value of its fencing counter, and `record` says whether it stores this attempt's
    /// token. A duplicate reply, or one after the primary has granted the lock, is ignored.
    fn on_first_reply(&mut self, node: NodeId, before: CounterBefore, record: RecordCheck) {
        let (number, answer) = self.first[node.index()];
        if answer.is_some() || self.granted.contains(node) {
            return;
        }
        self.core.handle_first(node, before, record);
        self.observe(before);
        self.first[node.index()].1 = Some(record == RecordCheck::Kept && before.is_none_or(|before| before < number));
    }

    fn on_raise_reply(&mut self, node: NodeId, before: CounterBefore, letter: u8) {
        let index = if letter == b'o' { self.rounds.len().checked_sub(2) } else { self.rounds.len().checked_sub(1) };
        let Some(index) = index.filter(|index| self.rounds[*index].asked.contains(node)) else { return };
        let record = if letter == b'R' { RecordCheck::Lost } else { RecordCheck::Kept };
        let number = self.rounds[index].number;
        self.core.handle_raise(node, number, before, record);
        self.observe(before);
        let is_last = index + 1 == self.rounds.len();
        let round = &mut self.rounds[index];
        if is_last && !round.replied.contains(node) {
            round.replied.insert(node);
            let exceeds = before.is_none_or(|before| before < number);
            round.is_too_small |= !exceeds;
            if exceeds && record == RecordCheck::Kept {
                round.accepted.insert(node);
            }
        }
    }

    fn on_silence(&mut self, node: NodeId) {
        let Some(round) = self.rounds.last_mut().filter(|round| round.asked.contains(node)) else { return };
        self.core.handle_silence(node, round.number);
        round.replied.insert(node);
    }

    /// Whether a quorum of primaries both granted the lock and accepted this fencing number.
    fn is_settled(&self, number: FenceNumber) -> bool {
        let first = self.granted.iter().filter(|node| self.first[node.index()] == (number, Some(true))).count();
        let round = self.rounds.last().filter(|round| round.number == number);
        let round = round.map_or(0, |round| round.accepted.intersection(self.granted).len());
        first.max(round) >= self.quorum.needed()
    }

    /// Returns the primaries that have not voted yet.
    fn outstanding(&self) -> NodeSet {
        self.quorum.nodes().collect::<NodeSet>().without(self.granted).without(self.lost)
    }

    /// Whether a quorum can still accept the fencing number proposed in `round`, counting the primaries that have
    /// accepted it, those whose reply is pending, and `others` more.
    fn may_be_settled(&self, round: &RaiseRound, others: usize) -> bool {
        round.accepted.len() + round.asked.without(round.replied).len() + others >= self.quorum.needed()
    }

    /// Whether a larger fencing number must be tried if the one proposed in `round` fails: a primary reported a counter
    /// at least as large, and retries are left.
    fn is_next_due(&self, round: &RaiseRound) -> bool {
        round.is_too_small && self.rounds.len() <= FENCE_RETRIES as usize
    }

    /// Polls the state machine under test, which chooses a grant's fencing number, and checks its next step against the
    /// recorded replies. Does nothing until a quorum has granted the lock.
    fn poll_and_check(&mut self) {
        if self.granted.len() < self.quorum.needed() {
            return;
        }
        let step = self.core.poll(self.granted, self.outstanding());
        let numbers = self.first.iter().map(|(number, _)| *number).chain(self.rounds.last().map(|round| round.number));
        let settled: Vec<FenceNumber> = numbers.filter(|number| self.is_settled(*number)).collect();
        if let FenceStep::Settled(number) = step {
            assert!(settled.contains(&number), "{number:?} is not settled: {self:?}");
            return;
        }
        assert!(settled.is_empty(), "{step:?}, and {settled:?} is settled: {self:?}");
        match step {
            FenceStep::Raise(number, nodes) => self.check_raise(number, nodes),
            FenceStep::Failed => {
                let is_used_up = FenceNumber::new(self.largest.value() + (1_000 << self.rounds.len())).is_none();
                let is_lost = match self.rounds.last() {
                    None => is_used_up,
                    Some(round) if self.is_next_due(round) => is_used_up && !self.may_be_settled(round, 0),
                    Some(round) => !self.may_be_settled(round, self.outstanding().len()),
                };
                assert!(is_lost, "failed although a quorum was still possible: {self:?}");
            }
            FenceStep::Wait => {
                let round = self.rounds.last().expect("a number is chosen before any reply is awaited");
                let others = if self.is_next_due(round) { 0 } else { self.outstanding().len() };
                assert!(self.may_be_settled(round, others), "waiting, with no reply pending: {self:?}");
            }
            FenceStep::Settled(_) => {}
        }
    }

    fn check_raise(&mut self, number: FenceNumber, nodes: NodeSet) {
        assert!(
            !nodes.is_empty() && nodes.without(self.granted).is_empty(),
            "raised on a primary that did not grant: {self:?}"
        );
        if let Some(round) = self.rounds.last_mut().filter(|round| round.number == number) {
            // A primary that granted late is sent the same number.
            assert!(round.asked.intersection(nodes).is_empty(), "requested twice: {self:?}");
            round.asked = round.asked.union(nodes);
            return;
        }
        let step = if self.rounds.is_empty() { 1 } else { 1_000 << self.rounds.len() };
        assert_eq!(
            number.value(),
            self.largest.value() + step,
            "a retry must use the largest number so far plus the step: {self:?}"
        );
        assert!(self.rounds.len() <= FENCE_RETRIES as usize, "too many retries: {self:?}");
        assert_eq!(nodes, self.granted, "{self:?}");
        if let Some(previous) = self.rounds.last() {
            assert!(previous.is_too_small, "retried although no larger counter was reported: {self:?}");
            assert!(
                !self.may_be_settled(previous, 0),
                "retried while the previous number could still succeed: {self:?}"
            );
        }
        self.largest = number;
        let (replied, accepted) = (NodeSet::EMPTY, NodeSet::EMPTY);
        self.rounds.push(RaiseRound { number, asked: nodes, replied, accepted, is_too_small: false });
    }
}
