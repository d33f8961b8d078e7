use super::super::tests_support::adopted;
use super::Permission::{Granted, IfOlder, Refused};
use super::*;

#[test]
fn which_grant_a_command_may_change() {
    for row @ (is_delayed, is_answered, found, releases, names_holder, expected) in [
        (false, false, 'b', true, false, Granted),
        (true, false, 'r', true, false, Granted),
        (true, false, 'b', true, false, IfOlder),
        (true, false, 'b', true, true, Granted),
        (true, true, 'c', true, false, Granted),
        (true, true, 'r', true, true, IfOlder),
        (true, true, 'a', false, true, Refused),
    ] {
        let mut precedence = Precedence { is_delayed, is_answered, ..Precedence::default() };
        precedence.note_record(adopted('a'));
        assert_eq!(precedence.may_change(&adopted(found), Intent { releases, names_holder }), expected, "{row:?}");
    }
}
