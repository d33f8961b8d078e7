//! The rules of `trust_disk` are safe, and each is needed.

use model::restarts::{Restarts, Shortcut};

#[test]
fn restarts_from_disk_leave_one_holder() {
    let (failed, states) = Restarts { troubles: 3, shortcut: None }.search();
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
        assert_eq!(Restarts { troubles: 3, shortcut: Some(shortcut) }.search().0, ["one holder"], "{shortcut:?}");
    }
}
