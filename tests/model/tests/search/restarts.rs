//! The rules of `trust_disk` are safe, and each is needed. `REDLOCK_TROUBLES=3` searches further, for minutes.

use model::restarts::{Restarts, Shortcut};

#[test]
fn restarts_from_disk_leave_one_holder() {
    let troubles = std::env::var("REDLOCK_TROUBLES").map_or(2, |count| count.parse().expect("a number"));
    let (failed, states) = Restarts { troubles, shortcut: None }.search();
    println!("{states} states");
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn each_shortcut_is_caught() {
    for shortcut in [
        Shortcut::NoSave,
        Shortcut::NoSaveBeforeGrace,
        Shortcut::PeriodicSnapshots,
        Shortcut::AnyMemberIsIntact,
        Shortcut::NoExtraTime,
        Shortcut::NoWait,
        Shortcut::FewerSources,
    ] {
        assert_eq!(Restarts { troubles: 2, shortcut: Some(shortcut) }.search().0, ["one holder"], "{shortcut:?}");
    }
}
