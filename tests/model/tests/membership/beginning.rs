//! Bootstrapping a set from two different lists of primaries.

use model::membership::beginning::{Bootstrap, BootstrapRules, ONE_SET};
use model::membership::explore;

use super::{breaks, holds};

const STORY: Bootstrap =
    Bootstrap { lists: ["abe", "cde"], marked: "", may_be_unreachable: false, rules: BootstrapRules::Protocol };

#[test]
fn two_lists_that_share_a_primary_begin_one_set() {
    holds("new", &explore(STORY));
}

#[test]
fn a_set_without_records_continues_as_one_set() {
    holds("from before", &explore(Bootstrap { lists: ["abc", "abd"], marked: "abc", ..STORY }));
}

#[test]
fn voting_as_soon_as_marked_starts_two_sets() {
    breaks(ONE_SET, "alone", &explore(Bootstrap { rules: BootstrapRules::WithoutTheOthers, ..STORY }));
}
