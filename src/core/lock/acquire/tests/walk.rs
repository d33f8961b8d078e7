//! Exhaustive search over all vote orders of an attempt, and random paths where there are too many states.
//!
//! A sequence of votes matters only through the state that it leads to, so the search expands each state once. That
//! covers every order without running every order. A state includes both the state machine *and* the model, so the
//! search stays complete even if the state machine stores more or less than the model.

use std::collections::HashSet;

use proptest::prelude::*;

use super::model::{Answer, Clock, Event, Round, Seen, TAKE_OVER_VOTES};
use super::*;

/// Selects the events that the exhaustive search of the acquire state machine tries from each state.
#[derive(Clone, Copy)]
struct SearchScope {
    answers: &'static [Answer],
    /// Symmetry reduction: only the first primary that has not replied may reply next, so primaries are numbered in
    /// order of arrival. This still runs every sequence of votes, but under only one numbering. It is sound only if the
    /// state machine treats all primaries alike, which the searches without it check.
    numbered_by_arrival: bool,
    /// Whether the search also explores several votes arriving between two polls of the state machine, and the client
    /// disconnecting.
    batches_and_disconnects: bool,
}

/// What an exhaustive search reached: the numbers of states, final states and take-overs, and the set of verdicts.
#[derive(Default)]
struct Coverage {
    states: usize,
    endings: usize,
    take_overs: usize,
    verdicts: HashSet<AcquireVerdict>,
}

fn walk(needed: usize, total: usize, scope: SearchScope) -> Coverage {
    let mut coverage = Coverage::default();
    let mut visited = HashSet::new();
    let mut to_visit = vec![Round::new(needed, total)];
    while let Some(round) = to_visit.pop() {
        let events = events(&round, scope);
        if events.iter().all(|event| *event == Event::Abandon) {
            coverage.endings += 1;
            // No reply is outstanding, so `poll` fails the test if the state machine still waits. A state that was not
            // polled before may request take-overs, whose replies the search goes on to explore.
            for clock in Clock::BOTH {
                round.clone().poll(clock);
            }
        }
        for event in events {
            let mut unpolled = round.clone();
            unpolled.handle(event);
            let mut reached = Clock::BOTH
                .map(|clock| {
                    let mut next = unpolled.clone();
                    coverage.take_overs += usize::from(matches!(next.poll(clock), AcquireStep::TakeOver(_)));
                    next
                })
                .to_vec();
            if scope.batches_and_disconnects {
                reached.push(unpolled);
            }
            for next in reached {
                coverage.verdicts.extend(next.verdict);
                if visited.insert(next.clone()) {
                    next.check();
                    to_visit.push(next);
                }
            }
        }
    }
    coverage.states = visited.len();
    coverage
}

fn events(round: &Round, scope: SearchScope) -> Vec<Event> {
    let mut events = Vec::new();
    let mut is_first = true;
    for (index, seen) in round.seen.iter().enumerate() {
        match seen {
            Seen::Nothing if is_first => {
                is_first = !scope.numbered_by_arrival;
                events.extend(scope.answers.iter().map(|&answer| Event::Vote(index, answer)));
            }
            Seen::Asked => events.extend(TAKE_OVER_VOTES.map(|vote| Event::TakeOverVote(index, vote))),
            Seen::Nothing | Seen::Answered(_) | Seen::TakingOver(_) => {}
        }
    }
    if scope.batches_and_disconnects {
        events.push(Event::Abandon);
    }
    events
}

/// The verdicts that are reachable for every quorum and set size if the client stays connected. `Held` is always among
/// them, because an attempt waits as long as one holder could still reach a quorum.
const VERDICTS: [AcquireVerdict; 5] = [
    AcquireVerdict::Granted,
    AcquireVerdict::TooLate,
    AcquireVerdict::Held,
    AcquireVerdict::NoQuorum,
    AcquireVerdict::Split,
];

/// Asserts that the search was not vacuous: it reached every possible verdict, and more final states than a state
/// machine that got stuck early would have.
fn assert_walked(coverage: &Coverage, total: usize, scope: SearchScope) {
    let disconnects = scope.batches_and_disconnects.then_some(AcquireVerdict::Abandoned);
    assert_eq!(coverage.verdicts, VERDICTS.into_iter().chain(disconnects).collect());
    assert!(coverage.take_overs > 0);
    // Every reply except an own record is a primary's last, so each combination of them leads to a distinct final
    // state.
    let final_replies = scope.answers.iter().filter(|answer| !matches!(answer, Answer::OwnX | Answer::OwnY)).count();
    let min_endings = (0..total).fold(1, |lists, _| lists * final_replies);
    assert!(
        coverage.endings > min_endings && coverage.states > coverage.endings,
        "{} states, {} endings",
        coverage.states,
        coverage.endings
    );
}

fn walk_all_numberings(needed: usize, total: usize, answers: &'static [Answer]) {
    let scope = SearchScope { answers, numbered_by_arrival: false, batches_and_disconnects: false };
    assert_walked(&walk(needed, total, scope), total, scope);
}

fn walk_numbered_by_arrival(needed: usize, total: usize, answers: &'static [Answer]) {
    let scope = SearchScope { answers, numbered_by_arrival: true, batches_and_disconnects: false };
    assert_walked(&walk(needed, total, scope), total, scope);
}

/// All possible replies of a primary except `OwnY`, a second previous token of the attempt's owner. The larger searches
/// omit it, since it only affects which token is replaced.
const WITHOUT_OWN_Y: &[Answer] =
    &[Answer::Granted, Answer::OwnX, Answer::HeldX, Answer::HeldY, Answer::HeldUnknown, Answer::Silent, Answer::Unsent];

#[test]
fn up_to_three_primaries_follow_the_table_in_every_order() {
    let scope = SearchScope { answers: &Answer::ALL, numbered_by_arrival: false, batches_and_disconnects: true };
    for total in 1..=3 {
        for needed in total / 2 + 1..=total {
            assert_walked(&walk(needed, total, scope), total, scope);
        }
    }
}

#[test]
fn up_to_four_primaries_follow_the_table_in_every_order() {
    for total in 1..=4 {
        for needed in total / 2 + 1..=total {
            walk_all_numberings(needed, total, &Answer::ALL);
        }
    }
}

/// Compares the state machine with the reference model for a quorum of three out of five, in all orders of replies (see
/// [`SearchScope`]). To bound the search, the owner has only one previous token.
#[test]
fn majority_of_five_follows_the_table_in_every_order() {
    walk_numbered_by_arrival(3, 5, WITHOUT_OWN_Y);
}

/// Searches all orders of replies from five primaries with quorums above the majority, which need fewer votes to block
/// than to win.
#[test]
fn quorum_of_four_or_five_follows_the_table_in_every_order() {
    walk_numbered_by_arrival(4, 5, WITHOUT_OWN_Y);
    walk_numbered_by_arrival(5, 5, WITHOUT_OWN_Y);
}

/// The random choices of one test run. Each step has the index of the event that happens, and whether the state machine
/// is then polled within the ttl, after it, or not at all (`None`).
type Picks = Vec<(prop::sample::Index, Option<Clock>)>;

/// Generates a random test case: the quorum size, the number of primaries, the kinds of replies that occur, and the
/// choice of event at each step.
fn any_path() -> impl Strategy<Value = (usize, usize, Vec<Answer>, Picks)> {
    let poll_clock = prop_oneof![4 => Just(Some(Clock::Fresh)), 1 => Just(Some(Clock::Spent)), 1 => Just(None)];
    // Use few kinds of replies at a time, or nine primaries would hardly ever agree.
    let answers = prop::sample::subsequence(Answer::ALL.to_vec(), 1..=Answer::ALL.len());
    (1_usize..=9, answers, prop::collection::vec((any::<prop::sample::Index>(), poll_clock), 18))
        .prop_flat_map(|(total, answers, picks)| (total / 2 + 1..=total, Just(total), Just(answers), Just(picks)))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn any_votes_of_up_to_nine_primaries_follow_the_table((needed, total, answers, picks) in any_path()) {
        let mut round = Round::new(needed, total);
        for (pick, poll_clock) in picks {
            // Each primary replies at most twice, so 18 picks cover all events.
            let mut possible = Vec::new();
            for (index, seen) in round.seen.iter().enumerate() {
                match seen {
                    Seen::Nothing => possible.extend(answers.iter().map(|&answer| Event::Vote(index, answer))),
                    Seen::Asked => possible.extend(TAKE_OVER_VOTES.map(|vote| Event::TakeOverVote(index, vote))),
                    Seen::Answered(_) | Seen::TakingOver(_) => {}
                }
            }
            if possible.is_empty() {
                break;
            }
            round.handle(possible[pick.index(possible.len())]);
            if let Some(clock) = poll_clock {
                round.poll(clock);
            }
            round.check();
        }
    }
}
