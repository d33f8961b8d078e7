//! Mutual exclusion during a sequence of membership changes.

use model::membership::change::{ChangeRules, Changing, ONE_HOLDER};
use model::membership::explore;

use super::{breaks, holds};

const REPLACED: [&str; 2] = ["1 1 a b c", "1 2 a b +d"];
/// Three successive membership records, in which primary `c` is replaced by `d` and then returns.
const RETURNED: [&str; 3] = ["1 1 a b c", "1 2 a b +d", "1 3 a b +c"];

fn changing(generations: &[&str]) -> Changing {
    Changing::new(generations, ChangeRules::Protocol)
}

#[test]
fn replacing_a_member_keeps_exclusion() {
    let mut replaced = changing(&REPLACED);
    replaced.extension = true;
    holds("replaced", &explore(replaced));
}

#[test]
fn data_loss_does_not_revive_a_replaced_member() {
    let with_a_loss = |rules| {
        let mut changing = Changing::new(&REPLACED, rules);
        (changing.losses, changing.loss_first) = (1, true);
        explore(changing)
    };
    holds("replaced, and a loss", &with_a_loss(ChangeRules::Protocol));
    breaks(ONE_HOLDER, "one witness", &with_a_loss(ChangeRules::OneWitness));
    breaks(ONE_HOLDER, "replaces at once", &with_a_loss(ChangeRules::ReplacesAtOnce));
}

/// A and B lose their data. To one proxy C is then the survivor of A, B and C, and to another D is that of A, B and D.
#[test]
fn an_uncontradicted_survivor_restores_no_list() {
    let with_two_losses = |rules| {
        let mut changing = Changing::new(&REPLACED, rules);
        changing.losses = 2;
        changing.loss_first = true;
        explore(changing)
    };
    holds("replaced, and two losses", &with_two_losses(ChangeRules::Protocol));
    breaks(ONE_HOLDER, "uncontradicted", &with_two_losses(ChangeRules::Uncontradicted));
}

#[test]
fn removing_a_member_keeps_exclusion() {
    holds("removed", &explore(changing(&["1 1 a b c d", "1 2 a b c"])));
}

/// Three successive membership records, in which the set shrinks from three primaries to one. A lock granted by two of
/// the three may have no record on the remaining one.
const SHRINKING: [&str; 3] = ["1 1 a b c", "1 2 a b", "1 3 a"];

#[test]
fn removing_two_members_in_turn_keeps_exclusion() {
    holds("two go", &explore(changing(&SHRINKING)));
    breaks(ONE_HOLDER, "two go at once", &explore(Changing::new(&SHRINKING, ChangeRules::ChangedAtOnce)));
}

#[test]
fn the_only_member_hands_over_to_another() {
    holds("the only one", &explore(changing(&["1 1 a", "1 2 a +b", "1 3 b"])));
}

#[test]
fn one_of_two_members_is_replaced() {
    holds("one of two", &explore(changing(&["1 1 a b", "1 2 a +c"])));
}

#[test]
fn marking_the_newcomer_first_breaks_exclusion() {
    breaks(ONE_HOLDER, "newcomer first", &explore(Changing::new(&REPLACED, ChangeRules::NewcomerFirst)));
}

#[test]
fn changing_two_members_at_once_breaks_exclusion() {
    breaks(ONE_HOLDER, "two at once", &explore(changing(&["1 1 a b c", "1 2 a d +e"])));
}

#[test]
fn trusting_an_outdated_member_breaks_exclusion() {
    breaks(ONE_HOLDER, "older record", &explore(Changing::new(&RETURNED, ChangeRules::OlderFollows)));
}

#[test]
fn keeping_the_epoch_breaks_exclusion() {
    breaks(ONE_HOLDER, "epoch kept", &explore(Changing::new(&REPLACED, ChangeRules::EpochKept)));
}

#[test]
fn ignoring_the_record_breaks_exclusion() {
    breaks(ONE_HOLDER, "record ignored", &explore(Changing::new(&REPLACED, ChangeRules::RecordIgnored)));
}
