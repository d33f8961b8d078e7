//! A reference model of the acquire verdict table, written as plainly as possible, to check the state machine against.
//!
//! [`Round`] drives a real [`AcquireTally`] and keeps its own record of each primary's vote. It computes the expected
//! step from that record alone, without the state machine's counting. Every event is checked as it happens, so the
//! exhaustive and property tests only have to choose events.

use bytes::Bytes;

use super::*;

const TTL_MS: u64 = 30_000;
const X: &[u8] = b"me:1111111111111111111111111111111111111111";
const Y: &[u8] = b"me:2222222222222222222222222222222222222222";

pub(super) fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("below nine")
}

pub(super) fn owner() -> Owner {
    Owner::new(Bytes::from_static(b"me")).expect("1 to 200 bytes")
}

/// A primary's reply to the attempt's SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Answer {
    Granted,
    /// The primary refuses the SET because it has a previous token of the attempt's own owner. `OwnX` and `OwnY` are
    /// two different such tokens.
    OwnX,
    OwnY,
    /// The primary refuses the SET because another client, X, holds the key. `HeldY` is the same for a second client.
    HeldX,
    HeldY,
    HeldUnknown,
    Silent,
    Unsent,
}

impl Answer {
    pub(super) const ALL: [Self; 8] = [
        Self::Granted,
        Self::OwnX,
        Self::OwnY,
        Self::HeldX,
        Self::HeldY,
        Self::HeldUnknown,
        Self::Silent,
        Self::Unsent,
    ];

    pub(super) fn vote(self) -> AcquireVote {
        let held = |value: &'static [u8]| AcquireVote::Held(Holder::Value(Bytes::from_static(value)));
        match self {
            Self::Granted => AcquireVote::Granted,
            Self::OwnX => held(X),
            Self::OwnY => held(Y),
            Self::HeldX => held(b"x"),
            Self::HeldY => held(b"y"),
            Self::HeldUnknown => AcquireVote::Held(Holder::Unknown),
            Self::Silent => AcquireVote::Silent,
            Self::Unsent => AcquireVote::Unsent,
        }
    }

    /// If this reply shows a previous token of the attempt's own owner, which the attempt may replace, returns that
    /// token.
    fn own_value(self) -> Option<&'static [u8]> {
        match self {
            Self::OwnX => Some(X),
            Self::OwnY => Some(Y),
            _ => None,
        }
    }
}

pub(super) const TAKE_OVER_VOTES: [TakeOverVote; 4] =
    [TakeOverVote::TakenOver, TakeOverVote::Changed, TakeOverVote::Silent, TakeOverVote::Unsent];

/// What one primary has replied to the attempt so far, as recorded by the test's reference model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Seen {
    Nothing,
    Answered(Answer),
    /// The primary was sent a take-over, and has not replied to that yet.
    Asked,
    TakingOver(TakeOverVote),
}

/// Whether the ttl has expired when the state machine is polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Clock {
    Fresh,
    Spent,
}

impl Clock {
    pub(super) const BOTH: [Self; 2] = [Self::Fresh, Self::Spent];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Vote(usize, Answer),
    TakeOverVote(usize, TakeOverVote),
    Abandon,
}

/// One acquire attempt under test: the real state machine, and an independent record of the votes from which its
/// expected steps are computed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Round {
    pub(super) needed: usize,
    pub(super) seen: Vec<Seen>,
    pub(super) verdict: Option<AcquireVerdict>,
    machine: AcquireTally,
}

impl Round {
    /// Creates an attempt whose `OWNER` is the tests' fixed [`owner`], with a quorum of `needed` out of `total`
    /// primaries.
    pub(super) fn new(needed: usize, total: usize) -> Self {
        let quorum = Quorum::new(needed, total).expect("a majority");
        let machine = AcquireTally::new(quorum, Some(owner()));
        Self { needed, seen: vec![Seen::Nothing; total], verdict: None, machine }
    }

    pub(super) fn handle(&mut self, event: Event) {
        match event {
            Event::Vote(index, answer) => {
                assert_eq!(self.seen[index], Seen::Nothing, "the test asks for one answer of each primary");
                self.seen[index] = Seen::Answered(answer);
                self.machine.handle_vote(node(index), answer.vote());
            }
            Event::TakeOverVote(index, vote) => {
                assert_eq!(self.seen[index], Seen::Asked, "the test asks for one answer to each take-over");
                self.seen[index] = Seen::TakingOver(vote);
                self.machine.handle_take_over_vote(node(index), vote);
            }
            Event::Abandon => {
                self.verdict.get_or_insert(AcquireVerdict::Abandoned);
                self.machine.abandon();
            }
        }
    }

    /// Polls the state machine, and asserts that it returns the step that `expected` computes from the same votes.
    pub(super) fn poll(&mut self, clock: Clock) -> AcquireStep {
        let expected = self.expected(clock);
        let step = poll(&mut self.machine, clock);
        assert_eq!(step, expected, "{clock:?} {self:?}");
        match &step {
            AcquireStep::Done(verdict) => self.verdict = Some(*verdict),
            AcquireStep::TakeOver(asked) => {
                for (node, _) in asked {
                    let seen = &mut self.seen[node.index()];
                    assert!(matches!(seen, Seen::Answered(_)), "a primary is asked for one take-over: {step:?}");
                    *seen = Seen::Asked;
                }
            }
            AcquireStep::Wait => {
                let is_awaited = |seen: &Seen| matches!(seen, Seen::Nothing | Seen::Asked);
                assert!(self.seen.iter().any(is_awaited), "all answered, nothing decided: {self:?}");
            }
        }
        step
    }

    /// Returns the step that the state machine should take, computed independently from the recorded votes. The first
    /// rule that matches applies.
    fn expected(&self, clock: Clock) -> AcquireStep {
        if let Some(verdict) = self.verdict {
            return AcquireStep::Done(verdict);
        }
        let (total, quorum) = (self.seen.len(), self.needed);
        let granted = self.granted();
        let own = self.count(|seen| matches!(seen, Seen::Answered(Answer::OwnX | Answer::OwnY)));
        let held_x = self.count(|seen| seen == Seen::Answered(Answer::HeldX));
        let held_y = self.count(|seen| seen == Seen::Answered(Answer::HeldY));
        let silent =
            self.count(|seen| matches!(seen, Seen::Answered(Answer::Silent) | Seen::TakingOver(TakeOverVote::Silent)));
        let unsent = self.count(Seen::is_unsent);
        let pending = self.count(|seen| matches!(seen, Seen::Nothing | Seen::Asked));

        if granted >= quorum && clock == Clock::Fresh {
            AcquireStep::Done(AcquireVerdict::Granted)
        } else if granted >= quorum {
            AcquireStep::Done(AcquireVerdict::TooLate)
        } else if held_x >= quorum || held_y >= quorum {
            AcquireStep::Done(AcquireVerdict::Held)
        } else if silent + unsent > total - quorum {
            AcquireStep::Done(AcquireVerdict::NoQuorum)
        } else if granted + own + pending < quorum && held_x + pending < quorum && held_y + pending < quorum {
            AcquireStep::Done(AcquireVerdict::Split)
        } else if granted + own >= quorum && own > 0 && (granted + pending < quorum || pending == 0) {
            let value = |index: usize| match self.seen[index] {
                Seen::Answered(answer) => answer.own_value(),
                _ => None,
            };
            let found = |index| value(index).map(|value| (node(index), Bytes::from_static(value)));
            AcquireStep::TakeOver((0..total).filter_map(found).collect())
        } else {
            AcquireStep::Wait
        }
    }

    /// Asserts that the state machine agrees with the independently recorded votes. Called after every event.
    pub(super) fn check(&self) {
        let total = self.seen.len();
        let those =
            |counts: fn(Seen) -> bool| (0..total).filter(|&i| counts(self.seen[i])).map(node).collect::<NodeSet>();

        let refused = those(|seen| seen == Seen::TakingOver(TakeOverVote::Changed));
        let has_replaced_nothing = those(Seen::is_touched_by_a_take_over) == refused;
        let withdrawn = if has_replaced_nothing { those(|seen| !seen.is_unsent()) } else { NodeSet::EMPTY };
        assert_eq!(self.machine.withdraw_from(), withdrawn, "{self:?}");
        assert_eq!(self.machine.took_over(), !those(Seen::is_touched_by_a_take_over).is_empty(), "{self:?}");
        assert_eq!(self.machine.answered(), those(Seen::is_usable), "{self:?}");

        if self.verdict == Some(AcquireVerdict::Granted) {
            assert!(self.granted() >= self.needed, "a lock without a quorum: {self:?}");
            // A take-over is requested only when the other primaries can no longer form a quorum without it.
            let asked = self.count(|seen| matches!(seen, Seen::Asked | Seen::TakingOver(_)));
            let done = self.count(|seen| seen == Seen::TakingOver(TakeOverVote::TakenOver));
            assert!(asked == 0 || done > 0, "a take-over without a record taken over: {self:?}");
        }
        self.check_stale_replies_are_ignored();
        for clock in Clock::BOTH {
            // Polling again must not produce a different verdict or repeat a take-over.
            assert_eq!(poll(&mut self.machine.clone(), clock), self.expected(clock), "{clock:?} {self:?}");
        }
    }

    /// Checks that duplicate votes, replies to take-overs that were never sent, and SET replies after a take-over are
    /// all ignored.
    fn check_stale_replies_are_ignored(&self) {
        let mut with_duplicates = self.machine.clone();
        for (index, seen) in self.seen.iter().enumerate() {
            if *seen != Seen::Nothing {
                with_duplicates.handle_vote(node(index), AcquireVote::Granted);
                with_duplicates.handle_vote(node(index), AcquireVote::Unsent);
            }
            if *seen != Seen::Asked {
                with_duplicates.handle_take_over_vote(node(index), TakeOverVote::TakenOver);
                with_duplicates.handle_take_over_vote(node(index), TakeOverVote::Unsent);
            }
        }
        assert!(with_duplicates == self.machine, "{with_duplicates:?} {self:?}");
    }

    fn granted(&self) -> usize {
        self.count(|seen| matches!(seen, Seen::Answered(Answer::Granted) | Seen::TakingOver(TakeOverVote::TakenOver)))
    }

    fn count(&self, is_in: impl Fn(Seen) -> bool) -> usize {
        self.seen.iter().filter(|&&seen| is_in(seen)).count()
    }
}

impl Seen {
    fn is_unsent(self) -> bool {
        matches!(self, Self::Answered(Answer::Unsent) | Self::TakingOver(TakeOverVote::Unsent))
    }

    fn is_touched_by_a_take_over(self) -> bool {
        matches!(
            self,
            Self::Asked | Self::TakingOver(TakeOverVote::TakenOver | TakeOverVote::Changed | TakeOverVote::Silent)
        )
    }

    fn is_usable(self) -> bool {
        match self {
            Self::Nothing | Self::Asked => false,
            Self::Answered(answer) => !matches!(answer, Answer::Silent | Answer::Unsent),
            Self::TakingOver(vote) => matches!(vote, TakeOverVote::TakenOver | TakeOverVote::Changed),
        }
    }
}

/// Polls `machine` at the start or at the end of its ttl.
pub(super) fn poll(machine: &mut AcquireTally, clock: Clock) -> AcquireStep {
    poll_after(machine, if clock == Clock::Fresh { 0 } else { TTL_MS })
}

/// Polls `machine` at `elapsed_ms` into a ttl of 30 s, of which 302 ms are drift allowance.
pub(super) fn poll_after(machine: &mut AcquireTally, elapsed_ms: u64) -> AcquireStep {
    let started = Moment::from_micros(5);
    let now = started.after(std::time::Duration::from_millis(elapsed_ms));
    let ttl = Ttl::from_millis(TTL_MS).expect("in range");
    machine.poll(now, started, ttl, Drift::from_parts_per_million(10_000))
}
