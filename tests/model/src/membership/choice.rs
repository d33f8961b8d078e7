//! Models concurrent membership changes by several operators, who must agree on one change. This is single-decree
//! Paxos.
//!
//! Each proposer contacts the members in any order, collects their promises and acceptances, and may crash or
//! restart at any time. The members' replies come from the production [`Promise`] in `redlock_locks::primary::members`.

use redlock_locks::primary::members::{BallotNumber, MemberChange, Members, Name, Outbid, Promise};
use stateright::{Model, Property};

/// Safety property: concurrent proposers never learn different membership changes.
pub const ONE_RECORD: &str = "every operator learns the same change";
/// Reachability property: a Paxos proposer completes the other proposer's membership change instead of its own.
pub const COMPLETED: &str = "an operator completes another one's change";
/// Reachability property: both Paxos proposers learn the chosen membership change.
pub const BOTH_KNOW: &str = "both operators know what was chosen";

/// Selects how the model agrees on a membership change: by correct Paxos, or with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChoiceRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: half of the members count as a quorum.
    HalfIsEnough,
    /// Deliberate bug: a Paxos proposer proposes its own membership change even if acceptors have already accepted
    /// another.
    OwnChange,
    /// Deliberate bug: a Paxos acceptor accepts every proposal, regardless of its promises.
    PromisesBroken,
}

/// The parameters of the model in which two proposers agree on a membership change by single-decree Paxos.
pub struct Choice {
    /// Number of primaries in the modelled set. They are named a, b, c, and so on.
    pub members: usize,
    /// Maximum number of Paxos ballots that each of the two proposers starts.
    pub tries: u8,
    /// Selects the real protocol or one deliberate bug.
    pub rules: ChoiceRules,
}

/// A Paxos proposer's progress.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    /// The proposer is in Paxos phase 1. Holds each acceptor's promise, or `None` if it has not arrived.
    Preparing(Vec<Option<Promise>>),
    /// The proposer is in Paxos phase 2. Holds the proposed membership, and a bitmask of the acceptors that have
    /// accepted it.
    Proposing(Members, u8),
    Learned(Members),
}

/// The state of a Paxos proposer, which drives one operator's membership change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Proposer {
    ballot: BallotNumber,
    /// The highest ballot for which an acceptor has rejected this proposer.
    rejected_by: BallotNumber,
    tries: u8,
    stage: Stage,
}

/// A state of the Paxos model: each acceptor's promise, and both proposers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Choosing {
    promises: Vec<Option<Promise>>,
    proposers: [Proposer; 2],
}

/// An action of the Paxos proposer whose index is the first field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    /// The Paxos proposer with this index abandons any previous ballot, and starts one higher than all it has seen.
    Begin(usize),
    /// An acceptor (second field) handles the current Paxos request, prepare or accept, of a proposer (first field).
    Ask(usize, usize),
    /// The proposer has a quorum of promises and makes its proposal (Paxos phase 2).
    Propose(usize),
}

impl Choice {
    /// Returns the set of primaries before the membership change. They are named a, b, c, and so on.
    fn previous(&self) -> Members {
        Members::first((0..self.members).map(letter)).expect("a small set")
    }

    /// Returns the membership that the Paxos proposer with index `proposer` wants. Each proposer replaces a different
    /// primary with a new one of its own.
    fn wanted(&self, proposer: usize) -> Members {
        let change = MemberChange::Replace { going: letter(proposer), coming: letter(self.members + proposer) };
        self.previous().after(&change).expect("it can be made")
    }

    fn is_enough(&self, count: usize) -> bool {
        match self.rules {
            ChoiceRules::HalfIsEnough => 2 * count >= self.members,
            _ => count >= self.previous().quorum().needed(),
        }
    }

    fn proposal(&self, proposer: usize, promises: &[Option<Promise>]) -> Members {
        let accepted = Promise::proposed(promises.iter().flatten()).filter(|_| self.rules != ChoiceRules::OwnChange);
        accepted.cloned().unwrap_or_else(|| self.wanted(proposer))
    }
}

fn letter(index: usize) -> Name {
    let index = u8::try_from(index).expect("few members");
    Name::new(&char::from(b'a' + index).to_string()).expect("a letter")
}

impl Model for Choice {
    type State = Choosing;
    type Action = Move;

    fn init_states(&self) -> Vec<Choosing> {
        let proposer = |proposer| {
            let ballot = BallotNumber { round: 0, driver: proposer };
            Proposer { ballot, rejected_by: ballot, tries: self.tries, stage: Stage::Idle }
        };
        vec![Choosing { promises: vec![None; self.members], proposers: [proposer(1), proposer(2)] }]
    }

    fn actions(&self, state: &Choosing, actions: &mut Vec<Move>) {
        for (index, proposer) in state.proposers.iter().enumerate() {
            if proposer.tries > 0 && !matches!(proposer.stage, Stage::Learned(_)) {
                actions.push(Move::Begin(index));
            }
            match &proposer.stage {
                Stage::Preparing(promises) => {
                    actions.extend((0..self.members).map(|member| Move::Ask(index, member)));
                    if self.is_enough(promises.iter().flatten().count()) {
                        actions.push(Move::Propose(index));
                    }
                }
                Stage::Proposing(..) => actions.extend((0..self.members).map(|member| Move::Ask(index, member))),
                Stage::Idle | Stage::Learned(_) => {}
            }
        }
    }

    fn next_state(&self, state: &Choosing, action: Move) -> Option<Choosing> {
        let mut next = state.clone();
        let (Move::Begin(index) | Move::Ask(index, _) | Move::Propose(index)) = action;
        let proposer = &mut next.proposers[index];
        match (action, &mut proposer.stage) {
            (Move::Begin(_), _) => {
                proposer.ballot = proposer.ballot.above(proposer.rejected_by);
                proposer.tries -= 1;
                proposer.stage = Stage::Preparing(vec![None; self.members]);
            }
            (Move::Ask(_, member), Stage::Preparing(promises)) => {
                let kept = &mut next.promises[member];
                match Promise::after(kept.as_ref(), 2, proposer.ballot) {
                    Ok(promise) => {
                        promises[member] = Some(promise.clone());
                        *kept = Some(promise);
                    }
                    Err(Outbid(rejected_by)) => proposer.rejected_by = proposer.rejected_by.max(rejected_by),
                }
            }
            (Move::Ask(_, member), Stage::Proposing(members, accepted)) => {
                let kept = &mut next.promises[member];
                let found = kept.as_ref().filter(|_| self.rules != ChoiceRules::PromisesBroken);
                if let Ok(promise) = Promise::accepting(found, members, proposer.ballot) {
                    *kept = Some(promise);
                    *accepted |= 1 << member;
                    if self.is_enough(accepted.count_ones() as usize) {
                        proposer.stage = Stage::Learned(members.clone());
                    }
                }
            }
            (Move::Propose(_), Stage::Preparing(promises)) => {
                let proposal = self.proposal(index, promises);
                proposer.stage = Stage::Proposing(proposal, 0);
            }
            _ => return None,
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_RECORD, |_, state: &Choosing| state.both_know() != Some(false)),
            Property::sometimes(BOTH_KNOW, |_, state: &Choosing| state.both_know() == Some(true)),
            Property::sometimes(COMPLETED, |model: &Self, state: &Choosing| {
                let differs = |index: usize, proposer: &Proposer| matches!(&proposer.stage, Stage::Learned(known) if known != &model.wanted(index));
                state.proposers.iter().enumerate().any(|(index, proposer)| differs(index, proposer))
            }),
        ]
    }
}

impl Choosing {
    /// Returns whether both proposers learned the same membership change, or `None` until both have learned one.
    fn both_know(&self) -> Option<bool> {
        match self.proposers.each_ref().map(|proposer| &proposer.stage) {
            [Stage::Learned(one), Stage::Learned(other)] => Some(one == other),
            _ => None,
        }
    }
}
