use proptest::prelude::*;

use super::*;
use crate::command::tests_support::{limits, words};

fn parse(line: &str) -> Result<Runlock, CommandError> {
    Runlock::parse(&words(line), &limits())
}

#[test]
fn leftmost_error_is_reported() {
    assert_eq!(parse("redlock-proxy: "), Err(CommandError::KeyReserved));
    assert_eq!(parse("job "), Err(CommandError::Token));
    assert_eq!(parse(&format!("job {}", "t".repeat(257))), Err(CommandError::Token));
    assert_eq!(parse("job"), Err(CommandError::Arity("runlock")));
    assert_eq!(parse("job t u"), Err(CommandError::Arity("runlock")));
}

#[test]
fn reply_is_one_if_the_lock_was_held_and_zero_otherwise() {
    assert_eq!(Runlock::released(), Reply::Integer(1));
    assert_eq!(Runlock::not_held(), Reply::Integer(0));
}

proptest! {
    #[test]
    fn keys_and_tokens_are_binary_safe(
        key in prop::collection::vec(any::<u8>(), 0..100),
        token in prop::collection::vec(any::<u8>(), 1..=256),
    ) {
        let command = Runlock::parse(&[key.clone().into(), token.clone().into()], &limits()).expect("valid");
        prop_assert_eq!(command.resource.as_bytes(), key);
        prop_assert_eq!(command.token.as_bytes(), token);
    }
}
