//! Tests of the pattern matching behind rights. `tests/suite/users.rs` checks every command against every right.

use super::*;

#[test]
fn a_right_on_a_lock_covers_its_turns() {
    let patterns: Patterns = ["deploy"].into_iter().collect();
    let names = ["deploy#nested:1f", "deploy#nested:1f#nested:2e", "deploy2#nested:1f", "deploy#nest", "#nested"];
    assert_eq!(names.map(|name| patterns.matches(name.as_bytes())), [true, true, false, false, false]);
    for suffix in ["#running", "#done", "#last"] {
        let names = [format!("deploy{suffix}"), format!("deploy2{suffix}")];
        assert_eq!(names.map(|name| patterns.matches(name.as_bytes())), [true, false]);
    }
}

#[test]
fn refusal_is_one_short_line_whatever_the_key() {
    let resource = Resource::new(format!("a\r\n+OK{}", "x".repeat(1_000)), 4_096).expect("a valid name");
    let line = Denied::Key("lock", &resource).error("billing").to_string();
    assert!(line.starts_with("NOPERM User billing has no permissions to lock the 'a  +OKxx"), "{line}");
    assert!(line.len() < 200, "{line}");
}
