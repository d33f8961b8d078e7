//! The rules of the grace period are safe, and each is needed.

use model::grace::{Grace, Scenario, Shortcut};

#[test]
fn a_grace_period_has_one_holder() {
    for scenario in [Scenario::Refill, Scenario::End, Scenario::TakeOver, Scenario::Shared, Scenario::Drift] {
        let (failed, states) = Grace { scenario, losses: 4, shortcut: None }.search();
        println!("{scenario:?}: {states} states");
        assert!(failed.is_empty(), "{scenario:?}: {failed:?}");
    }
}

#[test]
fn each_shortcut_is_caught() {
    for (shortcut, scenario, property) in [
        (Shortcut::ValidityUnchecked, Scenario::Refill, "one holder"),
        (Shortcut::NoDelay, Scenario::Refill, "one holder"),
        (Shortcut::RefillContinues, Scenario::Refill, "one holder"),
        (Shortcut::RefillBegins, Scenario::Refill, "one holder"),
        (Shortcut::QuarantineContinues, Scenario::Refill, "one holder"),
        (Shortcut::NothingStored, Scenario::Refill, "one holder"),
        (Shortcut::NoDriftAllowance, Scenario::Drift, "one holder"),
        (Shortcut::NoNote, Scenario::End, "an end is final"),
        (Shortcut::NoteEndsWithGrace, Scenario::End, "an end is final"),
    ] {
        assert_eq!(Grace { scenario, losses: 3, shortcut: Some(shortcut) }.search().0, [property], "{shortcut:?}");
    }
}
