use super::*;
use crate::command::tests_support::{limits, words};

fn parse(line: &str) -> Result<Rlocks, CommandError> {
    let words = words(line);
    Rlocks::parse(if line.is_empty() { &[] } else { &words }, &limits())
}

#[test]
fn pattern_and_count_come_in_any_order() {
    let command = |pattern: &str, count| {
        Ok(Rlocks { pattern: Bytes::copy_from_slice(pattern.as_bytes()), count, owner: None, has_details: false })
    };
    assert_eq!(parse(""), command("*", LISTED_LOCKS_DEFAULT));
    assert_eq!(parse("MATCH job:*"), command("job:*", LISTED_LOCKS_DEFAULT));
    assert_eq!(parse("count 7 match COUNT"), command("COUNT", 7));
    for invalid in ["MATCH", "COUNT", "job:*", "MATCH a MATCH b", "COUNT 1 COUNT 1", "OWNER", "DETAILS DETAILS"] {
        assert_eq!(parse(invalid), Err(CommandError::Syntax), "{invalid}");
    }
    for invalid in ["COUNT 0", "COUNT -1", "COUNT x", "COUNT 10001"] {
        assert_eq!(parse(invalid), Err(CommandError::ListedLocks), "{invalid}");
    }
}

#[test]
fn a_listed_lock_shows_no_token() {
    let digits = "0123456789abcdef0123456789abcdef01234567";
    let lock = HeldLock {
        resource: Resource::new(Bytes::from_static(b"job"), 10).expect("a name"),
        mode: LockMode::Exclusive,
        remaining: Some(Duration::from_millis(1_500)),
        token: format!("worker:{digits}").into(),
        session: None,
        waiters: 2,
        is_incomplete: false,
        details: None,
    };
    let shown = format!("{:?}", Rlocks::found(vec![lock], false));
    assert!(shown.contains("worker") && shown.contains("1500") && !shown.contains(digits), "{shown}");
}
