//! Model checks of an adopted lock's release: exhaustive searches, and counterexamples for broken rules.

use model::membership::explore;
use model::release::Event::{Addition, Expiry, Refill, Removal, Replacement};
use model::release::{
    COLLECTED, Event, LATE_IS_HARMLESS, ONE_HOLDER, RELEASE_LOSES, RENEWABLE, RESCUED, Release, ReleaseRules,
    STAYS_RELEASED,
};

const ALL: &[&str] = &[ONE_HOLDER, STAYS_RELEASED, RENEWABLE, RESCUED, COLLECTED, RELEASE_LOSES];
const ALL_BUT_RENEWAL: &[&str] = &[ONE_HOLDER, STAYS_RELEASED, RESCUED, COLLECTED, RELEASE_LOSES];

const THREE: Release = Release { members: 3, proposals: 3, event: None, rules: ReleaseRules::Protocol, checked: ALL };
const FIVE: Release = Release { members: 5, proposals: 1, ..THREE };

fn holds(event: Option<Event>, checked: &'static [&'static str]) {
    for bounds in [THREE, FIVE] {
        let result = explore(Release { event, checked, ..bounds });
        println!("{} members, {event:?}: {result}", bounds.members);
        assert!(result.broken.is_empty() && result.missing.is_empty(), "{result}");
    }
}

fn breaks(checked: &'static [&'static str; 1], rules: ReleaseRules, event: Option<Event>) {
    let result = explore(Release { event, rules, checked, ..THREE });
    println!("{rules:?}, {event:?}: {result}");
    assert!(!result.broken.is_empty(), "{rules:?}, {event:?}: {checked:?} holds");
}

#[test]
fn a_release_is_final_or_leaves_the_grant_renewable() {
    holds(None, ALL);
}

#[test]
fn only_promises_keep_an_outdated_release_from_harming_the_grant() {
    holds(None, &[LATE_IS_HARMLESS]);
    breaks(&[LATE_IS_HARMLESS], ReleaseRules::Unpromised, None);
}

#[test]
fn expiry_does_not_undo_a_release() {
    holds(Some(Expiry), ALL);
}

#[test]
fn a_refill_does_not_undo_a_release() {
    holds(Some(Refill), ALL_BUT_RENEWAL);
}

#[test]
fn a_change_of_the_members_does_not_undo_a_release() {
    for event in [Addition, Removal, Replacement] {
        holds(Some(event), ALL_BUT_RENEWAL);
    }
}

#[test]
fn a_lost_release_and_a_refill_or_change_can_prevent_renewal() {
    for event in [Refill, Addition, Removal, Replacement] {
        breaks(&[RENEWABLE], ReleaseRules::Protocol, Some(event));
    }
}

#[test]
fn a_refill_without_tombstones_breaks_what_plain_deletes_break() {
    for checked in [&[ONE_HOLDER], &[STAYS_RELEASED], &[RENEWABLE]] {
        for event in [Refill, Replacement] {
            breaks(checked, ReleaseRules::NotCopied, Some(event));
        }
        breaks(checked, ReleaseRules::PlainDeletes, None);
    }
}

#[test]
fn a_delete_without_a_tombstone_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::NoTombstone, None);
}

#[test]
fn a_tombstone_after_the_reply_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::WrittenAfterReply, None);
}

#[test]
fn collection_after_a_quorum_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::DroppedAfterQuorum, None);
}

#[test]
fn a_tombstone_that_expires_before_a_record_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::ExpiresEarly, Some(Expiry));
}

#[test]
fn deleting_any_version_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::NoVersionGuard, None);
}

#[test]
fn deleting_a_blocker_before_the_verdict_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::DeletesBlockersEarly, Some(Refill));
}

#[test]
fn a_ballot_without_promises_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::MinorityRaisesBallot, None);
}

#[test]
fn a_reply_before_the_deletes_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::AnsweredOnAcceptance, Some(Expiry));
}

#[test]
fn an_undecided_delete_after_expiry_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::RetriedAfterExpiry, Some(Expiry));
}

#[test]
fn a_vote_from_before_a_refill_admits_a_second_holder() {
    breaks(&[ONE_HOLDER], ReleaseRules::VotesOutliveRefill, Some(Refill));
}
