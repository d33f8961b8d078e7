//! Exhaustive search over all vote orders, shared by the tests of releases and extensions, and a notation for reads.
//!
//! A sequence of votes matters only through the state that it leads to, so the search expands each state once. A state
//! includes both the state machine *and* the reference model.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::{AdoptedRecord, Holder, InspectTally, InspectVote, NodeId, Owner, Quorum, Token};

/// A state machine under test, together with its reference model.
pub(super) trait Walked: Clone + Eq + Hash {
    type Vote: Copy + Debug + 'static;
    type Verdict: Copy + Eq + Hash + Debug;

    /// All possible votes of a primary.
    const VOTES: &'static [Self::Vote];

    fn new(needed: usize, total: usize) -> Self;

    /// Casts a vote, possibly a duplicate, for the primary `index`, and compares the state machine with its reference
    /// model. For an extension, `choice` says whether the vote arrives within the ttl; for a release, whether the
    /// verdict is polled after it.
    fn count(&mut self, index: usize, vote: Self::Vote, choice: bool);

    fn verdict(&self) -> Option<Self::Verdict>;
}

pub(super) fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("below nine")
}

pub(super) fn quorum(needed: usize, total: usize) -> Quorum {
    Quorum::new(needed, total).expect("a majority")
}

/// Compares the vote-counting state machine `R` with its reference model for up to five primaries, with every
/// combination and order of votes. Each vote is tried with both values of the `choice` argument of `Walked::count`.
pub(super) fn walk_every_order<R: Walked>() {
    for total in 1..=5 {
        for needed in total / 2 + 1..=total {
            walk(R::new(needed, total), total);
        }
    }
}

fn walk<R: Walked>(beginning: R, total: usize) {
    let mut visited = HashSet::new();
    let mut verdicts = HashSet::new();
    let mut to_visit = vec![beginning];
    while let Some(round) = to_visit.pop() {
        // Also repeat votes that were already counted: a duplicate must change nothing.
        for (index, vote) in (0..total).flat_map(|index| R::VOTES.iter().map(move |vote| (index, *vote))) {
            for choice in [true, false] {
                let mut next = round.clone();
                next.count(index, vote, choice);
                verdicts.extend(next.verdict());
                if visited.insert(next.clone()) {
                    to_visit.push(next);
                }
            }
        }
    }
    // Each primary has cast one of the votes or none. The initial state is not counted, and the choices add more
    // states.
    let vote_combinations = (R::VOTES.len() + 1).pow(u32::try_from(total).expect("five at most"));
    assert!(visited.len() >= vote_combinations - 1, "{} states", visited.len());
    assert_eq!(verdicts.len(), 3, "{verdicts:?}");
}

/// A sequence of votes to feed to a state machine under test. Each is the arguments of one call to `Walked::count`: the
/// primary's index, its vote, and the flag that says how the state machine is then polled.
type Path<V> = Vec<(usize, V, bool)>;

/// Generates a quorum size, a set size of up to nine, and a sequence of votes.
pub(super) fn any_path<R: Walked>() -> impl Strategy<Value = (usize, usize, Path<R::Vote>)> {
    // Use few kinds of votes at a time, or nine primaries would hardly ever agree.
    let kinds = prop::sample::subsequence((0..R::VOTES.len()).collect::<Vec<_>>(), 1..=3);
    let picks = prop::collection::vec((0_usize..9, any::<prop::sample::Index>(), any::<bool>()), 40);
    (1_usize..=9, kinds, picks).prop_flat_map(|(total, kinds, picks)| {
        let path = picks
            .into_iter()
            .map(|(place, kind, choice)| (place % total, R::VOTES[*kind.get(&kinds)], choice))
            .collect::<Vec<_>>();
        (total / 2 + 1..=total, Just(total), Just(path))
    })
}

/// Returns the stored value that `letter` stands for in these tests, or `None` for any other letter.
///
/// `a`: a newly acquired adopted lock. `p`: the same, with a ballot promised. `c`: confirmed. `r`: renewed. `x`:
/// released. `b`: another client's acquisition with the same value. `t`: a token of RLOCK.
/// `?`: the blocker for `a`.
pub(super) fn record(letter: char) -> Option<Bytes> {
    let bytes = |token: Token| Bytes::copy_from_slice(token.as_bytes());
    let sign = |byte| bytes(Token::sign(Some(&Owner::of_value("1").expect("short")), [byte; 20]));
    let take = AdoptedRecord::parse(&sign(1)).expect("a value's record");
    Some(match letter {
        'a' => sign(1),
        'p' => bytes(take.promising(1).token()),
        'c' => bytes(take.confirmed(1).token()),
        'r' => bytes(take.written(b"1", 2).token()),
        'x' => bytes(take.released(3).token()),
        '?' => bytes(take.blocker().token()),
        'b' => sign(2),
        't' => bytes(Token::sign(None, [4; 20])),
        _ => return None,
    })
}

/// Builds the result of reading a key, from one letter per primary: a [`record`], `s` a shared lock, `f` free, `.` no
/// reply. The key on the nth primary lives for n × 100 ms.
pub(super) fn read(letters: &str) -> (InspectTally, Quorum) {
    let quorum = Quorum::majority(letters.len()).expect("1 to 9");
    let mut inspect = InspectTally::new(quorum);
    for ((node, letter), number) in quorum.nodes().zip(letters.chars()).zip(1..) {
        let left = Some(Duration::from_millis(100 * number));
        let vote = match (record(letter), letter) {
            (Some(record), _) => InspectVote::Held(Holder::Value(record), left),
            (None, 's') => InspectVote::Held(Holder::Shared, left),
            (None, 'f') => InspectVote::Free,
            (None, _) => continue,
        };
        inspect.handle_vote(node, vote);
    }
    (inspect, quorum)
}

pub(super) fn adopted(letter: char) -> AdoptedRecord {
    record(letter).as_ref().and_then(AdoptedRecord::parse).expect("an adopted lock's letter")
}
