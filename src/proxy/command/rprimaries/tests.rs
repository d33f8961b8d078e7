use super::*;
use crate::command::tests_support::words;

#[test]
fn arguments_select_show_apply_or_begin() {
    assert_eq!(LockCommand::parse_rprimaries(&[]), Ok(LockCommand::Rprimaries));
    for (line, order) in [
        ("apply", MembersChange::Apply { without: vec![] }),
        ("apply without a b", MembersChange::Apply { without: vec!["a".into(), "b".into()] }),
        ("begin", MembersChange::Begin { confirmation: None }),
        ("begin 2a", MembersChange::Begin { confirmation: Some("2a".into()) }),
        ("begin now", MembersChange::BeginNow { confirmation: None }),
        ("begin now 2a", MembersChange::BeginNow { confirmation: Some("2a".into()) }),
    ] {
        let command = ApplyPrimaries { client: String::new(), order: Box::new(order) };
        assert_eq!(LockCommand::parse_rprimaries(&words(line)), Ok(LockCommand::ApplyPrimaries(command)));
    }
    for line in ["a", "apply now", "apply without", "apply without a b c d e f g h i j", "begin 2a now"] {
        assert!(LockCommand::parse_rprimaries(&words(line)).is_err(), "{line}");
    }
}
