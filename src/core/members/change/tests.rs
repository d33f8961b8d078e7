use super::*;

fn names(text: &str) -> Vec<Name> {
    text.chars().map(|letter| Name::new(&letter.to_string()).expect("one word")).collect()
}

/// Lists the membership changes that lead from the set `from` to the set `to`, if only the members in `voting` vote.
/// Each letter is a primary.
fn changes(from: &str, to: &str, voting: &str) -> String {
    let mut members = Members::first(names(from)).expect("a set");
    let mut plan = Vec::new();
    while let Some(change) = MemberChange::next(&members, &names(to), |name| voting.contains(name.as_str())) {
        let next = members.after(&change).expect("it can be made");
        assert!(members.leads_to(&next), "{change}");
        members = next;
        plan.push(change.to_string());
        assert!(plan.len() < 20, "no end: {plan:?}");
    }
    assert_eq!(members.names(), Members::first(names(to)).expect("a set").names());
    plan.join(", ")
}

#[test]
fn one_member_changes_at_a_time_and_the_dead_go_first() {
    assert_eq!(changes("abc", "abc", "abc"), "");
    assert_eq!(changes("abc", "abd", "abc"), "replace c by d");
    assert_eq!(changes("abc", "abcde", "abc"), "add d, add e");
    assert_eq!(changes("abcde", "abc", "abcde"), "remove d, remove e");
    assert_eq!(changes("abcde", "abc", "abcd"), "remove e, remove d");
    assert_eq!(changes("abc", "ade", "ab"), "replace c by d, replace b by e");
    assert_eq!(changes("abc", "abde", "abc"), "replace c by d, add e");
    assert_eq!(changes("a", "b", "a"), "add b, remove a");
    assert_eq!(changes("ab", "cd", "ab"), "replace a by c, replace b by d");
}

#[test]
fn every_set_can_become_every_other() {
    let all = "abcde";
    let subset = |mask: usize| -> String {
        all.chars().enumerate().filter(|(index, _)| mask >> index & 1 == 1).map(|(_, letter)| letter).collect()
    };
    for (from, to, voting) in (1..32).flat_map(|from| (1..32).map(move |to| (from, to, from ^ to & 0b1_0101))) {
        changes(&subset(from), &subset(to), &subset(voting));
    }
}

/// Lists the steps that `primaries apply` takes from the set `from` to the set `to` (one letter per primary), if the
/// `dead` primaries stay down and added members vote once they have been waited for. Asserts that a quorum votes
/// throughout.
fn plan(from: &str, to: &str, dead: &str) -> String {
    let mut members = Members::first(names(from)).expect("a set");
    let mut voting: Vec<Name> = names(from).into_iter().filter(|name| !dead.contains(name.as_str())).collect();
    let mut plan = Vec::new();
    loop {
        assert!(plan.len() < 30, "no end: {plan:?}");
        let state = |name: &Name| {
            Some(match name {
                name if dead.contains(name.as_str()) => CandidateState::Unreachable,
                name if voting.contains(name) => CandidateState::Votes,
                _ => CandidateState::Silent,
            })
        };
        match ChangeStep::next(&members, &names(to), state) {
            ChangeStep::Choose(change, next) => {
                plan.push(change.to_string());
                members = next;
                voting.retain(|name| members.contains(name));
                assert!(
                    members.names().len() == 2 && from.len() == 1 || voting.len() >= members.quorum().needed(),
                    "{from} {to} {dead}: {plan:?}"
                );
            }
            ChangeStep::Wait(waiting) => {
                let alive: Vec<Name> = waiting.into_iter().filter(|name| !dead.contains(name.as_str())).collect();
                if alive.is_empty() {
                    plan.push("wait".to_owned());
                    return plan.join(", ");
                }
                voting.extend(alive);
            }
            ChangeStep::Done => {
                assert_eq!(members.names(), Members::first(names(to)).expect("a set").names());
                return plan.join(", ");
            }
            ChangeStep::Blocked(obstacle) => {
                plan.push(obstacle.to_string());
                return plan.join(", ");
            }
        }
    }
}

#[test]
fn each_change_leaves_a_quorum_that_votes() {
    assert_eq!(plan("abc", "abc", ""), "");
    assert_eq!(plan("abc", "abd", "c"), "replace c by d");
    assert_eq!(plan("abc", "abcde", ""), "add d, add e");
    assert_eq!(plan("abc", "ade", ""), "add d, add e, remove b, remove c");
    assert_eq!(plan("abc", "abd", ""), "add d, remove c");
    assert_eq!(plan("abcde", "abc", ""), "remove d, remove e");
    // With a direct replacement, the member that stays would be the only voter for a while.
    assert_eq!(plan("ab", "ac", ""), "add c, remove b");
    assert_eq!(plan("a", "abc", ""), "add b, add c");
}

#[test]
fn blocked_change_reports_its_obstacle() {
    assert!(plan("abc", "abcd", "c").contains("would stop all locks"));
    assert!(plan("abc", "abd", "bc").starts_with("only 1 members vote, and 2 must"));
    assert!(plan("abc", "abd", "cd").starts_with("d is down"));
    assert_eq!(plan("abc", "abc", "c"), "wait");
}

#[test]
fn apply_leads_from_every_set_to_every_other() {
    let subset = |mask: usize| -> String {
        "abcde".chars().enumerate().filter(|(index, _)| mask >> index & 1 == 1).map(|(_, letter)| letter).collect()
    };
    for (from, to) in (1..32).flat_map(|from| (1..32).map(move |to| (subset(from), subset(to)))) {
        let plan = plan(&from, &to, "");
        assert!(!plan.contains("locks"), "{from} {to}: {plan}");
    }
}

const LOW: BallotNumber = BallotNumber { round: 1, driver: 0xa };
const HIGH: BallotNumber = BallotNumber { round: 1, driver: 0xb };

fn members(text: &str) -> Members {
    Members::parse(text.as_bytes()).expect(text)
}

#[test]
fn a_promise_is_one_line() {
    let promise = Promise::after(None, 2, LOW).expect("nothing is in its way");
    assert_eq!(promise.encode(), "1 2 1.000000000000000a");
    let accepted = Promise::accepting(Some(&promise), &members("1 2 a +b"), HIGH).expect("it is higher");
    assert_eq!(accepted.encode(), "1 2 1.000000000000000b 1.000000000000000b 1 2 a +b");
    for promise in [promise, accepted] {
        assert_eq!(Promise::parse(&promise.encode()), Some(promise));
    }
    for text in ["", "1 2", "2 2 1.000000000000000a", "1 2 1.a", "1 2 1.000000000000000a ", "1 2 x 1 2 a"] {
        assert_eq!(Promise::parse(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn merged_promises_keep_the_highest_of_each_part() {
    let accepted = Promise::accepting(None, &members("1 2 a +b"), LOW).expect("nothing is in its way");
    let promised = |generation| Promise::after(None, generation, HIGH).expect("nothing is in its way");
    assert_eq!(Promise::merged([promised(2), accepted.clone()]), Promise::after(Some(&accepted), 2, HIGH).ok());
    assert_eq!(Promise::merged([promised(3), accepted]), Some(promised(3)));
    assert_eq!(Promise::merged([]), None);
}

#[test]
fn promises_of_an_earlier_founding_are_dropped() {
    let accepted = |text| Promise::accepting(None, &members(text), LOW).expect("nothing is in its way");
    let current = members("1 2 a b +c");
    for kept in ["1 2 a b +c", "1 3 a b", "1 3 a b c +d", "1 3 a c +d"] {
        assert_eq!(accepted(kept).within(&current), Some(accepted(kept)), "{kept}");
    }
    for foreign in ["1 3 a b c", "1 3 a b +c", "1 3 a", "1 3 a b d", "1 3 a b d +e", "1 3 a +d"] {
        assert_eq!(accepted(foreign).within(&current), Promise::after(None, 3, LOW).ok(), "{foreign}");
    }
    assert_eq!(accepted("1 4 a b").within(&current), None);
}

#[test]
fn a_member_rejects_lower_ballots() {
    let promise = Promise::after(None, 2, HIGH).expect("nothing is in its way");
    assert_eq!(Promise::after(Some(&promise), 2, LOW), Err(Outbid(HIGH)));
    assert_eq!(Promise::accepting(Some(&promise), &members("1 2 a"), LOW), Err(Outbid(HIGH)));
    assert!(Promise::after(Some(&promise), 2, LOW.above(HIGH)).is_ok());
    // A promise does not constrain the next generation, but rejects ballots for earlier ones.
    assert!(Promise::after(Some(&promise), 3, LOW).is_ok());
    assert_eq!(Promise::after(Some(&promise), 1, HIGH), Err(Outbid(HIGH)));
}

#[test]
fn a_possibly_chosen_value_is_proposed_again() {
    let accepted = |text, ballot| Promise::accepting(None, &members(text), ballot).expect("nothing is in its way");
    let (first, second) = (accepted("1 2 a +b", LOW), accepted("1 2 a +c", HIGH));
    let silent = Promise::after(None, 2, LOW).expect("nothing is in its way");
    assert_eq!(Promise::proposed([&silent]), None);
    assert_eq!(Promise::proposed([&first, &silent]), Some(&members("1 2 a +b")));
    assert_eq!(Promise::proposed([&first, &second, &silent]), Some(&members("1 2 a +c")));
    // A later promise keeps the accepted proposal.
    let later = Promise::after(Some(&first), 2, HIGH.above(HIGH)).expect("it is higher");
    assert_eq!(Promise::proposed([&later]), Some(&members("1 2 a +b")));
}
