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
/// Records of other clients. The second closely resembles a record of the owner.
const FOREIGN: [&[u8]; 2] = [b"somebody else", b"me:00000000000000000000000000000000000000BB"];

/// Runs the scripted attempt, and panics if it deviates from the verdict table.
pub fn acquire(data: &[u8]) {
    let mut script = Script::new(data);
    let Some(quorum) = script.quorum() else { return };
    let has_owner = script.next_is(b'w');
    let mut attempt = Attempt::new(quorum, has_owner);
    while let Some(letter) = script.letter() {
        match letter {
            b'.' => attempt.look(),
            b'+' => attempt.time.pass(script.digit().unwrap_or(0)),
            b'q' => attempt.leave(),
            letter => {
                let Some(node) = script.node(quorum) else { continue };
                attempt.hear(node, letter);
            }
        }
        attempt.check();
    }
    attempt.look();
    attempt.check();
}

/// A primary's vote so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Said {
    Nothing,
    Granted,
    Own(&'static [u8]),
    Held(Option<&'static [u8]>),
    Silent,
    Unsent,
    /// A take-over was requested. Contains its vote, if there is one yet.
    TakingOver(Option<TakeOverVote>),
}

#[derive(Debug)]
struct Attempt {
    core: AcquireTally,
    quorum: Quorum,
    has_owner: bool,
    said: Vec<Said>,
    verdict: Option<AcquireVerdict>,
    time: Time,
}

impl Attempt {
    fn new(quorum: Quorum, has_owner: bool) -> Self {
        let owner = has_owner.then(|| Owner::new(Bytes::from_static(b"me")).expect("a name"));
        let said = vec![Said::Nothing; quorum.total()];
        Self { core: AcquireTally::new(quorum, owner), quorum, has_owner, said, verdict: None, time: Time::begin() }
    }

    fn hear(&mut self, node: NodeId, letter: u8) {
        let found = |value: &'static [u8]| AcquireVote::Held(Holder::Value(Bytes::from_static(value)));
        let own = |value| if self.has_owner { Said::Own(value) } else { Said::Held(Some(value)) };
        let (vote, said) = match letter {
            b'g' => (AcquireVote::Granted, Said::Granted),
            b'o' => (found(OWN[0]), own(OWN[0])),
            b'p' => (found(OWN[1]), own(OWN[1])),
            b'a' => (found(FOREIGN[0]), Said::Held(Some(FOREIGN[0]))),
            b'b' => (found(FOREIGN[1]), Said::Held(Some(FOREIGN[1]))),
            b'?' => (AcquireVote::Held(Holder::Unknown), Said::Held(None)),
            b'x' => (AcquireVote::Silent, Said::Silent),
            b's' => (AcquireVote::Unsent, Said::Unsent),
            b'S' => return self.hear_of_signing(node, TakeOverVote::TakenOver),
            b'C' => return self.hear_of_signing(node, TakeOverVote::Changed),
            b'X' => return self.hear_of_signing(node, TakeOverVote::Silent),
            b'U' => return self.hear_of_signing(node, TakeOverVote::Unsent),
            _ => return,
        };
        self.core.handle_vote(node, vote);
        let noted = &mut self.said[node.index()];
        if *noted == Said::Nothing {
            *noted = said;
        }
    }

    fn hear_of_signing(&mut self, node: NodeId, vote: TakeOverVote) {
        self.core.handle_take_over_vote(node, vote);
        let noted = &mut self.said[node.index()];
        if *noted == Said::TakingOver(None) {
            *noted = Said::TakingOver(Some(vote));
        }
    }

    fn leave(&mut self) {
        self.core.abandon();
        self.verdict.get_or_insert(AcquireVerdict::Abandoned);
    }

    fn count(&self, is_in: impl Fn(Said) -> bool) -> usize {
        self.said.iter().filter(|said| is_in(**said)).count()
    }

    /// Returns the step that the verdict table prescribes.
    fn expected(&self) -> AcquireStep {
        let (total, needed) = (self.quorum.total(), self.quorum.needed());
        let granted =
            self.count(|said| matches!(said, Said::Granted | Said::TakingOver(Some(TakeOverVote::TakenOver))));
        let own = self.count(|said| matches!(said, Said::Own(_)));
        let silent = self.count(|said| matches!(said, Said::Silent | Said::TakingOver(Some(TakeOverVote::Silent))));
        let unsent = self.count(|said| matches!(said, Said::Unsent | Said::TakingOver(Some(TakeOverVote::Unsent))));
        let pending = self.count(|said| matches!(said, Said::Nothing | Said::TakingOver(None)));
        let values = OWN.iter().chain(&FOREIGN);
        let held = values.map(|value| self.count(|said| said == Said::Held(Some(value)))).max().unwrap_or(0);

        if granted >= needed && self.time.is_left() {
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
            let own = self.quorum.nodes().filter_map(|node| match self.said[node.index()] {
                Said::Own(value) => Some((node, Bytes::from_static(value))),
                _ => None,
            });
            AcquireStep::TakeOver(own.collect())
        } else {
            assert!(pending > 0, "nothing is decided, and nobody is left to answer: {self:?}");
            AcquireStep::Wait
        }
    }

    fn look(&mut self) {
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
                    self.said[node.index()] = Said::TakingOver(None);
                }
            }
            AcquireStep::Done(verdict) => self.verdict = Some(verdict),
        }
    }

    fn set(&self, is_in: impl Fn(Said) -> bool) -> NodeSet {
        self.quorum.nodes().filter(|node| is_in(self.said[node.index()])).collect()
    }

    /// Checks the invariants that must hold after every event.
    fn check(&self) {
        let unsent = self.set(|said| matches!(said, Said::Unsent | Said::TakingOver(Some(TakeOverVote::Unsent))));
        let taken = self.set(|said| matches!(said, Said::TakingOver(vote) if vote != Some(TakeOverVote::Unsent)));
        let everywhere: NodeSet = self.quorum.nodes().collect();
        let withdrawn = self.core.withdraw_from();
        let spared = if taken.is_empty() { unsent } else { everywhere };
        assert_eq!(withdrawn, everywhere.without(spared), "withdrawals: {self:?}");
        assert_eq!((self.core.taken_over(), self.core.took_over()), (taken, !taken.is_empty()), "{self:?}");

        let granted = self.set(|said| matches!(said, Said::Granted | Said::TakingOver(Some(TakeOverVote::TakenOver))));
        assert_eq!(self.core.granted(), granted, "{self:?}");
        let found = self.set(|said| matches!(said, Said::Own(_) | Said::Held(_)));
        let changed = self.set(|said| said == Said::TakingOver(Some(TakeOverVote::Changed)));
        assert_eq!(self.core.answered(), granted.union(found).union(changed), "{self:?}");
        assert_eq!(self.core.never_set(), found.union(unsent), "{self:?}");
        let pending = self.set(|said| matches!(said, Said::Nothing | Said::TakingOver(None)));
        assert_eq!((self.core.outstanding(), self.core.is_complete()), (pending, pending.is_empty()), "{self:?}");
    }
}
