use super::*;
use crate::command::tests_support::{limits, words};

#[test]
fn a_holder_is_named_by_the_digest_that_rinspect_shows() {
    let parse = |line: &str| Rbreak::parse(&words(line), &limits());
    let token = b"0123456789abcdef0123456789abcdef01234567";
    let digest = redlock_core::lock::fingerprint(token);
    let command = parse(&format!("job {}", digest.to_uppercase())).expect("a digest");
    assert!(command.is_holder(token) && !command.is_holder(b"another"));
    for invalid in ["job x", "job 0123456789ag", "job 0123456789abcdef0123456789abcdef01234567"] {
        assert_eq!(parse(invalid), Err(CommandError::Holder), "{invalid}");
    }
}
