use super::*;
use crate::plan::Kind;

fn report() -> Report {
    let tally = Tally { granted: 750, refused: 200, no_quorum: 40, disconnected: 10 };
    let cost = Cost { seconds: 4, tally, silent: Duration::from_millis(800), longest_gap: Duration::from_millis(500) };
    let costs = Costs {
        quiet: Cost { seconds: 9, ..Cost::default() },
        by_kind: BTreeMap::from([(Kind::Flushed, cost)]),
        longest_pause: [Duration::from_millis(30), Duration::from_millis(2_700)],
    };
    let mut excuses = Excused::default();
    excuses.extend([support::excuses::Excuse::NO_RECORD; 2]);
    Report {
        excuses,
        judged: Judged::from([("nulls", 7)]),
        setting: Setting { seed: 77, minutes: 30, server: "Redis 7.0.15".into(), ..Setting::default() },
        phases: 4,
        tallies: BTreeMap::from([(Mode::Plain, tally), (Mode::Fence, tally)]),
        costs,
        counters: vec![("quarantines", 12)],
        idle: Some([(2_048_000, 40), (4_096_000, 41)]),
        ..Report::default()
    }
}

#[test]
fn report_has_every_section() {
    let text = report().markdown();
    for expected in [
        "seed 77, 30 minutes asked for, 4 fault phases",
        "**Passed**",
        "- nulls: 7",
        "| lost lock: not yet repaired | 2 | limit 3.2 |",
        "| RLOCK, REXTEND | 750 | 200 | 40 | 10 |",
        "| SESSION | 0 | 0 | 0 | 0 |",
        "| all | 1500 | 400 | 80 | 20 |",
        "| *none: quiet seconds* | 9 | - | - | - | - | 0 ms | 0 ms |",
        "| primary flushed (FLUSHALL) | 4 | 75.0 % | 20.0 % | 4.0 % | 1.0 % | 200 ms | 500 ms |",
        "| without a grant, in a fault phase | 2700 |",
        "| quarantines | 12 |",
        "2000 KiB and 40 descriptors after the first fault phase, 4000 KiB and 41 after the last",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }
}

#[test]
fn report_begins_with_violations() {
    let violations = vec!["two holders".to_owned()];
    let text = Report { violations, ..report() }.markdown();
    assert!(text.contains("**Failed**"), "{text}");
    let (head, _) = text.split_once("## Grants").expect("there is more");
    assert!(head.contains("two holders"), "{text}");
}

#[test]
fn run_without_a_fault_phase_has_shown_nothing() {
    assert!(!Report::default().verdict().contains("Passed"));
}
