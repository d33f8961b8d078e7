//! Acquisitions: checks the verdict table of `lock::acquire` against an independent count of the votes.
//!
//! Script letters; all but the last four take a primary: `g` granted · `o`, `p` found one of two records of the same
//! owner · `a`, `b` found one of two records of another client · `?` found an unidentified holder · `x` no reply · `s`
//! unsent · `S`, `C`, `X`, `U` a take-over succeeded, found a changed record, got no reply, was not sent · `w` (first)
//! the request has an owner · `+` and a digit: time passes · `.` poll · `q` the client disconnects.

use bytes::Bytes;
use redlock_proxy::lock::{
    AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Holder, NodeId, NodeSet, Owner, Quorum, TakeOverVote,
};

use crate::script::{Script, Time};

const OWN: [&[u8]; 2] =
    [b"me:00000000000000000000000000000000000000aa", b"me:00000000000000000000000000000000000000bb"];
/// Lock values of other clients. The second differs from a value of the requesting owner only in letter case.
const FOREIGN: [&[u8]; 2] = [b"somebody else", b"me:00000000000000000000000000000000000000BB"];

/// Fuzz target: interprets `data` as the votes and events of one lock acquisition, and panics if `AcquireTally`
/// disagrees with an independent count of the votes.
pub fn acquire(data: &[u8]) {
    let mut script = Script::new(data);
    let Some(quorum) = script.quorum() else { return };
    let has_owner = script.next_is(b'w');
    let mut attempt = Attempt::new(quorum, has_owner);
    while let Some(letter) = script.letter() {
        match letter {
            b'.' => attempt.poll_and_check(),
            b'+' => attempt.time.pass(script.digit().unwrap_or(0)),
            b'q' => attempt.abandon(),
            letter => {
                let Some(node) = script.node(quorum) else { continue };
                attempt.on_vote(node, letter);
            }
        }
        attempt.check();
    }
    attempt.poll_and_check();
    attempt.check();
}

/// What the fuzz target has recorded about one primary's vote on acquiring the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeVote {
    Nothing,
    Granted,
    Own(&'static [u8]),
    Held(Option<&'static [u8]>),
    Silent,
    Unsent,
    /// The primary was asked for a take-over. Holds its vote on that, or `None` until it replies.
    TakingOver(Option<TakeOverVote>),
}

#[derive(Debug)]
struct Attempt {
    core: AcquireTally,
    quorum: Quorum,
    has_owner: bool,
    votes: Vec<NodeVote>,
    verdict: Option<AcquireVerdict>,
    time: Time,
}

impl Attempt {
    fn new(quorum: Quorum, has_owner: bool) -> Self {
        let owner = has_owner.then(|| Owner::new(Bytes::from_static(b"me")).expect("a name"));
        let votes = vec![NodeVote::Nothing; quorum.total()];
        Self { core: AcquireTally::new(quorum, owner), quorum, has_owner, votes, verdict: None, time: Time::begin() }
    }

    fn on_vote(&mut self, node: NodeId, letter: u8) {
        let found = |value: &'static [u8]| AcquireVote::Held(Holder::Value(Bytes::from_static(value)));
        let own = |value| if self.has_owner { NodeVote::Own(value) } else { NodeVote::Held(Some(value)) };
        let (vote, votes) = match letter {
            b'g' => (AcquireVote::Granted, NodeVote::Granted),
            b'o' => (found(OWN[0]), own(OWN[0])),
            b'p' => (found(OWN[1]), own(OWN[1])),
            b'a' => (found(FOREIGN[0]), NodeVote::Held(Some(FOREIGN[0]))),
            b'b' => (found(FOREIGN[1]), NodeVote::Held(Some(FOREIGN[1]))),
            b'?' => (AcquireVote::Held(Holder::Unknown), NodeVote::Held(None)),
            b'x' => (AcquireVote::Silent, NodeVote::Silent),
            b's' => (AcquireVote::Unsent, NodeVote::Unsent),
            b'S' => return self.on_take_over(node, TakeOverVote::TakenOver),
            b'C' => return self.on_take_over(node, TakeOverVote::Changed),
            b'X' => return self.on_take_over(node, TakeOverVote::Silent),
            b'U' => return self.on_take_over(node, TakeOverVote::Unsent),
            _ => return,
        };
        self.core.handle_vote(node, vote);
        let noted = &mut self.votes[node.index()];
        if *noted == NodeVote::Nothing {
            *noted = votes;
        }
    }

    fn on_take_over(&mut self, node: NodeId, vote: TakeOverVote) {
        self.core.handle_take_over_vote(node, vote);
        let noted = &mut self.votes[node.index()];
        if *noted == NodeVote::TakingOver(None) {
            *noted = NodeVote::TakingOver(Some(vote));
        }
    }

    fn abandon(&mut self) {
        self.core.abandon();
        self.verdict.get_or_insert(AcquireVerdict::Abandoned);
    }

    fn count(&self, is_in: impl Fn(NodeVote) -> bool) -> usize {
        self.votes.iter().filter(|votes| is_in(**votes)).count()
    }

    /// Returns what the vote counter under test (`AcquireTally::poll`) must decide now, computed independently from the
    /// recorded votes.
    fn expected(&self) -> AcquireStep {
        let (total, needed) = (self.quorum.total(), self.quorum.needed());
        let granted = self
            .count(|votes| matches!(votes, NodeVote::Granted | NodeVote::TakingOver(Some(TakeOverVote::TakenOver))));
        let own = self.count(|votes| matches!(votes, NodeVote::Own(_)));
        let silent =
            self.count(|votes| matches!(votes, NodeVote::Silent | NodeVote::TakingOver(Some(TakeOverVote::Silent))));
        let unsent =
            self.count(|votes| matches!(votes, NodeVote::Unsent | NodeVote::TakingOver(Some(TakeOverVote::Unsent))));
        let pending = self.count(|votes| matches!(votes, NodeVote::Nothing | NodeVote::TakingOver(None)));
        let values = OWN.iter().chain(&FOREIGN);
        let held = values.map(|value| self.count(|votes| votes == NodeVote::Held(Some(value)))).max().unwrap_or(0);

        if granted >= needed && self.time.has_validity() {
            AcquireStep::Done(AcquireVerdict::Granted)
        } else if granted >= needed {
            AcquireStep::Done(AcquireVerdict::TooLate)
        } else if held >= needed {
            AcquireStep::Done(AcquireVerdict::Held)
        } else if silent + unsent > total - needed {
            AcquireStep::Done(AcquireVerdict::NoQuorum)
        } else if granted + own + pending < needed && held + pending < needed {
            AcquireStep::Done(AcquireVerdict::Split)
        } else if granted + own >= needed && own > 0 && (granted + pending < needed || pending == 0) {
            let own = self.quorum.nodes().filter_map(|node| match self.votes[node.index()] {
                NodeVote::Own(value) => Some((node, Bytes::from_static(value))),
                _ => None,
            });
            AcquireStep::TakeOver(own.collect())
        } else {
            assert!(pending > 0, "undecided, with no reply pending: {self:?}");
            AcquireStep::Wait
        }
    }

    fn poll_and_check(&mut self) {
        let expected = match self.verdict {
            Some(verdict) => AcquireStep::Done(verdict),
            None => self.expected(),
        };
        let step = self.core.poll(self.time.now, self.time.started, self.time.ttl, self.time.drift);
        assert_eq!(step, expected, "{self:?}");
        match step {
            AcquireStep::Wait => {}
            AcquireStep::TakeOver(nodes) => {
                for (node, _) in nodes {
                    self.votes[node.index()] = NodeVote::TakingOver(None);
                }
            }
            AcquireStep::Done(verdict) => self.verdict = Some(verdict),
        }
    }

    fn set(&self, is_in: impl Fn(NodeVote) -> bool) -> NodeSet {
        self.quorum.nodes().filter(|node| is_in(self.votes[node.index()])).collect()
    }

    /// Asserts that the vote counter under test (`AcquireTally`) agrees with the recorded votes on which primaries have
    /// granted the lock, answered, not replied yet, must have the token deleted, and so on. Called after every event.
    fn check(&self) {
        let unsent =
            self.set(|votes| matches!(votes, NodeVote::Unsent | NodeVote::TakingOver(Some(TakeOverVote::Unsent))));
        let taken = self.set(|votes| matches!(votes, NodeVote::TakingOver(vote) if vote != Some(TakeOverVote::Unsent)));
        let everywhere: NodeSet = self.quorum.nodes().collect();
        let withdrawn = self.core.withdraw_from();
        let spared = if taken.is_empty() { unsent } else { everywhere };
        assert_eq!(withdrawn, everywhere.without(spared), "withdrawals: {self:?}");
        assert_eq!((self.core.taken_over(), self.core.took_over()), (taken, !taken.is_empty()), "{self:?}");

        let granted =
            self.set(|votes| matches!(votes, NodeVote::Granted | NodeVote::TakingOver(Some(TakeOverVote::TakenOver))));
        assert_eq!(self.core.granted(), granted, "{self:?}");
        let found = self.set(|votes| matches!(votes, NodeVote::Own(_) | NodeVote::Held(_)));
        let changed = self.set(|votes| votes == NodeVote::TakingOver(Some(TakeOverVote::Changed)));
        assert_eq!(self.core.answered(), granted.union(found).union(changed), "{self:?}");
        assert_eq!(self.core.never_set(), found.union(unsent), "{self:?}");
        let pending = self.set(|votes| matches!(votes, NodeVote::Nothing | NodeVote::TakingOver(None)));
        assert_eq!((self.core.outstanding(), self.core.is_complete()), (pending, pending.is_empty()), "{self:?}");
    }
}
