//! Tests of one acquire attempt: the histories that motivated the rules, and the edge cases of the verdict table.

use super::*;
use crate::lock::{ExtendTally, ExtendVerdict, ExtendVote, ReleaseTally, ReleaseVerdict, ReleaseVote};
use model::{Clock, node, poll, poll_after};
use table::{answer, attempt, attempt_at, written};

mod model;
mod table;
mod walk;

fn indexes(set: NodeSet) -> Vec<usize> {
    set.iter().map(NodeId::index).collect()
}

#[test]
fn even_split_of_four_is_split_with_the_fourth_vote() {
    // In any order, one side can still reach three votes until the last vote arrives.
    for votes in ["ggaa", "gaga", "gaag", "agga", "agag", "aagg"] {
        let acquire = attempt_at(3, 4, votes, "split");
        assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2, 3]);
    }
}

#[test]
fn two_grants_and_one_error_of_three_is_granted() {
    for votes in ["ggx", "gxg", "xgg"] {
        let (acquire, steps) = attempt(2, 3, votes);
        assert_eq!(steps.last(), Some(&AcquireStep::Done(AcquireVerdict::Granted)), "{votes}");
        assert!(!acquire.took_over());
    }
}

/// Any set of readers blocks an exclusive attempt, so it does not matter which readers each primary has.
#[test]
fn shared_holders_count_as_one_holder() {
    let now = Moment::from_micros(0);
    let (ttl, drift) = (Ttl::from_millis(1_000).expect("in range"), Drift::from_parts_per_million(0));
    let (shared, other) = (|| AcquireVote::Held(Holder::Shared), || AcquireVote::Held(Holder::Unknown));
    for (votes, step) in [
        (vec![shared(), shared()], AcquireStep::Done(AcquireVerdict::Held)),
        (vec![shared(), AcquireVote::Granted], AcquireStep::Wait),
        (vec![shared(), AcquireVote::Granted, shared()], AcquireStep::Done(AcquireVerdict::Held)),
        (vec![shared(), other()], AcquireStep::Wait),
        (vec![shared(), other(), AcquireVote::Granted], AcquireStep::Done(AcquireVerdict::Split)),
    ] {
        let mut acquire = AcquireTally::new(Quorum::new(2, 3).expect("a majority"), None);
        assert!(!acquire.saw_readers());
        votes.iter().enumerate().for_each(|(index, vote)| acquire.handle_vote(node(index), vote.clone()));
        assert_eq!(acquire.poll(now, now, ttl, drift), step, "{votes:?}");
        assert!(acquire.saw_readers());
    }
}

#[test]
fn unsent_counts_as_absent_only_for_an_acquire() {
    let acquire = attempt_at(2, 3, "ss.", "no-quorum");
    assert_eq!(indexes(acquire.withdraw_from()), [2], "an unsent request is not withdrawn");
    let acquire = attempt_at(2, 3, "xx.", "no-quorum");
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2], "an unanswered request is withdrawn");

    // An unsent extension or release says nothing about the record, so it does not count towards `Lost` or `NotHeld`.
    let quorum = Quorum::new(2, 3).expect("a majority");
    let (mut extend, mut release) = (ExtendTally::new(quorum), ReleaseTally::new(quorum));
    extend.handle_vote(node(0), ExtendVote::Lacking);
    release.handle_vote(node(0), ReleaseVote::Lacking);
    for index in [1, 2] {
        extend.handle_vote(node(index), ExtendVote::Unknown);
        release.handle_vote(node(index), ReleaseVote::Unknown);
    }
    let now = Moment::from_micros(0);
    let ttl = Ttl::from_millis(1_000).expect("in range");
    let extended = extend.poll(now, now, ttl, Drift::from_parts_per_million(0));
    assert_eq!(extended, Some(ExtendVerdict::NoQuorum));
    assert_eq!(release.poll(), Some(ReleaseVerdict::NoQuorum));
}

#[test]
fn one_holder_on_a_quorum_is_held_before_the_rest_answers() {
    let acquire = attempt_at(3, 5, "aaa..", "held");
    assert_eq!(indexes(acquire.answered()), [0, 1, 2]);
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2, 3, 4], "pending primaries may have stored the token");
}

/// One of three primaries is down, and another client holds the lock on the other two. The first refusal already dooms
/// the attempt. Reporting a split vote at that point would cause repeated retries with backoff, although the second
/// refusal, still in flight, shows that the lock is held and that retrying is pointless.
#[test]
fn lock_held_on_two_of_three_is_held_not_split() {
    for (one_refusal, both) in [("xa.", "xaa"), ("sa.", "saa"), ("ax.", "axa"), ("as.", "asa")] {
        attempt_at(2, 3, one_refusal, "wait");
        let acquire = attempt_at(2, 3, both, "held");
        assert_eq!(acquire.answered().len(), 2);
    }
}

/// With an even number of primaries, an attempt has already lost when half of them report another holder. It waits for
/// one more vote, which shows whether that holder has a quorum.
#[test]
fn holder_of_half_an_even_set_waits_for_one_more_vote() {
    for total in [2, 4, 6, 8] {
        let half = "a".repeat(total / 2);
        for (votes, step) in [("", "wait"), ("a", "held")] {
            let votes = format!("{half}{votes:.<width$}", width = total / 2);
            attempt_at(total / 2 + 1, total, &votes, step);
        }
        // The vote is split only once the entire other half has reported something else.
        for letter in ["b", "g", "?"] {
            let other_half = letter.repeat(total / 2);
            attempt_at(total / 2 + 1, total, &format!("{half}{other_half}"), "split");
        }
    }
}

#[test]
fn attempt_is_split_once_no_holder_can_reach_a_quorum() {
    for (needed, total, wait, split) in [
        (2, 3, "ab.", "abg"),
        (2, 3, "xa.", "xab"),
        (3, 5, "abx..", "abxg."),
        (4, 6, "xxa...", "xxab.."),
        (4, 7, "aabbg..", "aabbgg."),
        (9, 9, "a........", "ag......."),
    ] {
        attempt_at(needed, total, wait, "wait");
        attempt_at(needed, total, split, "split");
    }
}

/// An attempt waits for the vote that would show another holder on a quorum, but that primary is unreachable. If too
/// many primaries are, the verdict is `NoQuorum` rather than `Held`.
#[test]
fn missing_votes_make_it_no_quorum_not_held() {
    for (needed, total, votes) in [(2, 2, "ax"), (2, 3, "xax"), (3, 4, "aaxs"), (3, 5, "aaxxx")] {
        attempt_at(needed, total, votes, "no-quorum");
    }
}

#[test]
fn unknown_holders_never_add_up() {
    for (needed, total, votes) in
        [(2, 3, "??."), (2, 3, "x?."), (3, 5, "???.."), (3, 5, "a???."), (4, 7, "????..."), (5, 9, "?????....")]
    {
        attempt_at(needed, total, votes, "split");
    }
}

#[test]
fn owner_takes_over_only_when_its_records_are_needed() {
    attempt_at(3, 5, "goo..", "wait");
    let acquire = attempt_at(3, 5, "googg", "granted");
    assert!(!acquire.took_over(), "a free quorum was found: the old records are left to end with their ttl");
    let acquire = attempt_at(3, 5, "gooa.", "take:1,2");
    assert!(acquire.took_over());
}

#[test]
fn take_over_names_the_value_found_on_each_primary() {
    let (_, steps) = attempt(3, 5, "opo..");
    let Some(AcquireStep::TakeOver(asked)) = steps.last() else { panic!("{steps:?}") };
    let found = |letter| match answer(letter).vote() {
        AcquireVote::Held(Holder::Value(value)) => value,
        vote => panic!("{vote:?} shows no value"),
    };
    assert_eq!(*asked, [(node(0), found('o')), (node(1), found('p')), (node(2), found('o'))]);
}

#[test]
fn late_own_record_is_taken_over_in_a_second_round() {
    let mut acquire = attempt_at(2, 3, "oo.", "take:0,1");
    acquire.handle_vote(node(2), answer('p').vote());
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Wait, "two take-overs in flight can still win");
    acquire.handle_take_over_vote(node(0), TakeOverVote::Changed);
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Wait, "one take-over and one own: not a quorum yet");
    acquire.handle_take_over_vote(node(1), TakeOverVote::TakenOver);
    assert_eq!(written(&poll(&mut acquire, Clock::Fresh)), "take:2");
    acquire.handle_take_over_vote(node(2), TakeOverVote::TakenOver);
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(AcquireVerdict::Granted));
}

#[test]
fn record_of_another_owner_is_held() {
    let quorum = Quorum::new(2, 3).expect("a majority");
    let other = Owner::new(Bytes::from_static(b"m")).expect("1 to 200 bytes");
    for who in [None, Some(other)] {
        let mut acquire = AcquireTally::new(quorum, who);
        acquire.handle_vote(node(0), answer('o').vote());
        acquire.handle_vote(node(1), answer('o').vote());
        assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(AcquireVerdict::Held));
    }
}

/// A failed attempt deletes no records once it has sent a take-over, whatever the reply was. Another grant of the same
/// owner may depend on them.
#[test]
fn failed_take_over_is_not_withdrawn() {
    let mut acquire = attempt_at(3, 5, "ooo..", "take:0,1,2");
    acquire.handle_vote(node(3), AcquireVote::Granted);
    acquire.handle_take_over_vote(node(0), TakeOverVote::TakenOver);
    acquire.handle_take_over_vote(node(1), TakeOverVote::Changed);
    acquire.handle_take_over_vote(node(2), TakeOverVote::Silent);
    acquire.handle_vote(node(4), AcquireVote::Silent);
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(AcquireVerdict::Split));
    assert!(acquire.withdraw_from().is_empty());
}

#[test]
fn late_vote_changes_the_withdrawal_but_not_the_verdict() {
    let mut acquire = attempt_at(3, 5, "??x..", "split");
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2, 3, 4]);
    acquire.handle_vote(node(3), AcquireVote::Unsent);
    acquire.handle_vote(node(4), AcquireVote::Granted);
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(AcquireVerdict::Split));
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2, 4]);
}

#[test]
fn no_take_over_for_a_disconnected_client() {
    let (mut acquire, _) = attempt(2, 3, "o..");
    acquire.abandon();
    acquire.handle_vote(node(1), answer('o').vote());
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(AcquireVerdict::Abandoned));
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2]);

    let mut acquire = attempt_at(2, 3, "gg.", "granted");
    acquire.abandon();
    assert_eq!(
        poll(&mut acquire, Clock::Fresh),
        AcquireStep::Done(AcquireVerdict::Granted),
        "the earlier verdict is kept"
    );
}

#[test]
fn quorum_with_its_last_millisecond_left_is_granted() {
    // 30,000 ms less 302 ms of drift.
    for (elapsed_ms, verdict) in [(29_697, AcquireVerdict::Granted), (29_698, AcquireVerdict::TooLate)] {
        let (mut acquire, _) = attempt(2, 3, "g..");
        acquire.handle_vote(node(1), AcquireVote::Granted);
        assert_eq!(poll_after(&mut acquire, elapsed_ms), AcquireStep::Done(verdict), "after {elapsed_ms} ms");
        assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Done(verdict), "the verdict is final");
    }
}

#[test]
fn a_primary_outside_of_the_set_has_no_vote() {
    let (mut acquire, _) = attempt(2, 3, "g..");
    acquire.handle_vote(node(3), AcquireVote::Granted);
    acquire.handle_vote(node(8), AcquireVote::Granted);
    assert_eq!(poll(&mut acquire, Clock::Fresh), AcquireStep::Wait);
    assert_eq!(indexes(acquire.withdraw_from()), [0, 1, 2]);
}
