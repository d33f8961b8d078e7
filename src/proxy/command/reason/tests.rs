use proptest::prelude::*;

use super::{owner_with, split};

#[test]
fn the_stored_form_is_stable() {
    assert_eq!(owner_with("ann@web-1", "freeze, ask ops@ (5%+)"), "why=freeze,+ask+ops%40+%285%25%2B%29@ann@web-1");
}

#[test]
fn other_owners_state_no_reason() {
    for owner in ["web-1:17", "ann@web-1", "why=", "why=not"] {
        assert_eq!(split(owner.as_bytes()), (owner.as_bytes(), None));
    }
}

proptest! {
    #[test]
    fn a_name_and_its_reason_are_read_back(name: String, reason: String) {
        let owner = owner_with(&name, &reason);
        prop_assert_eq!(split(owner.as_bytes()), (name.as_bytes(), Some(reason)));
    }

    #[test]
    fn a_reason_needs_no_quotes(reason: String) {
        let is_special = |character: char| character.is_whitespace() || "\"'`$\\;&|<>()*?[]{}#~!".contains(character);
        prop_assert!(!owner_with("name", &reason).contains(is_special));
    }
}
