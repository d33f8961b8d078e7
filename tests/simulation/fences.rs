//! Checks the order of fencing numbers, and implements the canaries that break their rules.
//!
//! Of two grants of one key, the later must have the larger number. The order is known in three cases:
//!
//! * The grants have different owners, or none. They cannot overlap, so they are ordered by delivery.
//! * One was delivered before the other was requested.
//! * One owner requested both concurrently, and one's record came first on every primary that stored both. The other
//!   then took it over.

use std::collections::HashMap;

use redlock_locks::limits::PRIMARIES;
use redlock_locks::lock::{FenceNumber, RaiseVote, RecordCheck, Token};

use super::canaries::Canary;
use super::checker::Claim;
use super::history::{Actor, label};
use super::network::State;
use super::node::lock;
use super::plan::Plan;
use super::primary::Micros;

/// A grant with a fencing number, as the client received it.
#[derive(Debug)]
pub(super) struct FenceGrant {
    pub(super) token: Token,
    pub(super) number: u64,
    pub(super) client: usize,
    /// Whether the RLOCK request had an `OWNER` option.
    pub(super) owned: bool,
    pub(super) asked: Micros,
    pub(super) at: Micros,
}

/// When a request to raise a fencing counter was sent.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sent {
    /// The fencing counter is raised together with the lock request, on the primary with this index.
    WithRequestTo(usize),
    /// The fencing counter is raised by a separate request, after the lock was granted.
    Alone,
}

/// The fencing numbers that one lock attempt has seen and proposed, and which primaries accepted them.
#[derive(Debug, Default)]
struct Numbers {
    /// The largest fencing counter that any primary has reported to this lock attempt; `None` if none has reported one.
    shown: Option<FenceNumber>,
    /// The most recent fencing number that the attempt proposed in a separate request after its lock was granted.
    drawn: Option<FenceNumber>,
    /// For each primary, a global sequence number that orders when it stored this lock attempt's token; `None` if it
    /// has not.
    recorded: [Option<u64>; PRIMARIES],
    /// For each proposed fencing number, how many primaries raised their counter to it, as `[primaries that granted the
    /// lock, primaries that refused it]`.
    accepted: HashMap<FenceNumber, [usize; 2]>,
}

#[derive(Debug)]
pub(super) struct Fences {
    numbers: HashMap<Token, Numbers>,
    /// The grants with a fencing number so far, indexed by lock.
    grants: Vec<Vec<FenceGrant>>,
    records: u64,
    /// When a primary last lost its fencing counters.
    lost_at: Micros,
    needed: usize,
    canary: Option<Canary>,
    /// Number of take-overs with a fencing number.
    pub(super) of_take_overs: u64,
    /// Number of times that an attempt changed its fencing number in a third or later round trip to the primaries.
    pub(super) drawn_again: u64,
}

impl Fences {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            numbers: HashMap::new(),
            grants: (0..plan.all_keys()).map(|_| Vec::new()).collect(),
            records: 0,
            lost_at: 0,
            needed: plan.quorum.needed(),
            canary: plan.canary,
            of_take_overs: 0,
            drawn_again: 0,
        }
    }

    /// Records that a primary has lost its fencing counters. Earlier grants are no longer compared with later ones,
    /// because a quorum may not know their fencing numbers.
    pub(super) fn counters_lost(&mut self, now: Micros) {
        self.lost_at = now;
        self.grants.iter_mut().for_each(Vec::clear);
    }

    /// Starts tracking an attempt that requests a fencing number.
    pub(super) fn begun(&mut self, token: &Token) {
        self.numbers.entry(token.clone()).or_default();
    }

    /// Records that `primary` now stores `token`, as a new record or in place of the same owner's previous one.
    pub(super) fn recorded(&mut self, primary: usize, token: &Token) {
        if let Some(numbers) = self.numbers.get_mut(token) {
            self.records += 1;
            numbers.recorded[primary] = Some(self.records);
        }
    }

    /// Records a separate request to raise a fencing counter to `number`. Returns a description of the violation if the
    /// attempt changed its number although no reply had shown a counter at least as large as the previous one.
    pub(super) fn raised_again(&mut self, token: &Token, number: FenceNumber) -> Option<String> {
        let numbers = self.numbers.get_mut(token)?;
        let previous = numbers.drawn.replace(number).filter(|previous| *previous != number)?;
        self.drawn_again += 1;
        let shown = numbers.shown.is_some_and(|shown| shown >= previous);
        (!shown).then(|| {
            format!("{} goes from {previous:?} to {number:?} without having seen a higher counter", label(token))
        })
    }

    /// Records a primary's `vote` on raising a fencing counter to `number`, and returns the vote to pass on to the
    /// attempt. The two differ only if a deliberate bug is enabled.
    pub(super) fn raise_answered(
        &mut self,
        token: &Token,
        number: FenceNumber,
        sent: Sent,
        vote: RaiseVote,
    ) -> RaiseVote {
        let RaiseVote::Raised(before, record) = vote else { return vote };
        let numbers = self.numbers.entry(token.clone()).or_default();
        let granted = match sent {
            Sent::WithRequestTo(primary) => numbers.recorded[primary].is_some(),
            Sent::Alone => true,
        };
        numbers.shown = numbers.shown.max(before);
        let record = if self.canary == Some(Canary::NoLookBehindTheRaise) { RecordCheck::Kept } else { record };
        let truth = RaiseVote::Raised(before, record);
        let [by_granters, by_refusers] = numbers.accepted.entry(number).or_default();
        let counts = before.is_none_or(|before| before < number) && (record == RecordCheck::Kept || !granted);
        if counts || !granted {
            *(if granted { by_granters } else { by_refusers }) += usize::from(counts);
            return truth;
        }
        // To simulate a broken rule, report an acceptance wherever that rule would have counted one.
        match self.canary {
            Some(Canary::RaiseCountedOnRefusers) if *by_refusers > 0 => {
                *by_refusers -= 1;
                RaiseVote::Raised(None, RecordCheck::Kept)
            }
            Some(Canary::MajorityOfGrantersForTheFence) if *by_granters > self.needed / 2 => {
                RaiseVote::Raised(None, RecordCheck::Kept)
            }
            _ => truth,
        }
    }

    /// Returns whether the token `one` was stored before `other` on every primary that stored both. False if no primary
    /// did.
    fn came_first(&self, one: &Token, other: &Token) -> bool {
        let (Some(one), Some(other)) = (self.numbers.get(one), self.numbers.get(other)) else { return false };
        let mut both = one.recorded.iter().zip(&other.recorded).filter_map(|(one, other)| Some((*one)? < (*other)?));
        both.next() == Some(true) && both.all(|first| first)
    }

    /// Returns a recorded grant whose fencing number conflicts with that of `grant`: the later of two grants must have
    /// the larger number.
    fn out_of_order(&self, key: usize, grant: &FenceGrant) -> Option<&FenceGrant> {
        self.grants[key].iter().find(|previous| {
            let same = grant.owned && previous.owned && grant.client == previous.client;
            if !same || previous.at < grant.asked || self.came_first(&previous.token, &grant.token) {
                previous.number >= grant.number
            } else {
                self.came_first(&grant.token, &previous.token) && grant.number >= previous.number
            }
        })
    }
}

impl State {
    /// Records a grant's fencing number, and reports a violation if it is out of order with that of another grant of
    /// the key.
    pub(super) fn fenced(&mut self, key: usize, grant: FenceGrant) {
        let actor = Actor::Client(grant.client);
        self.checker.history.add(self.now, key, actor, "RLOCK granted, fence:", Some(&grant.token), Some(grant.number));
        let mut fences = lock(&self.fences);
        if let Some(previous) = fences.out_of_order(key, &grant) {
            let [label_of_grant, previous_label] = [&grant.token, &previous.token].map(label);
            let what = format!(
                "{label_of_grant} was granted with {}, {previous_label} with {}",
                grant.number, previous.number
            );
            self.checker.violate(Claim::FenceOrder, key, what);
        }
        fences.of_take_overs += u64::from(self.checker.is_stored_anywhere(&grant.token));
        if grant.asked >= fences.lost_at {
            fences.grants[key].push(grant);
        }
    }
}
