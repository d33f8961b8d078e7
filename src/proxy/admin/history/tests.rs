use std::assert_matches;

use super::*;

fn second(seconds: u64) -> Moment {
    Moment::from_micros(seconds * 1_000_000)
}

/// Returns an observation of an idle proxy with one primary, which entered `state` at the second `since`.
fn observed(at: u64, state: PrimaryState, since: u64) -> Observation {
    let problem = Some("restarted".to_owned());
    Observation {
        at: second(at),
        has_quorum: true,
        primaries: vec![ObservedPrimary {
            address: "a:1".to_owned(),
            state,
            since: second(since),
            problem,
            missed: 0,
            missed_at: None,
        }],
        upstream: None,
        granted: 0,
        refused: 0,
        failed_acquisitions: 0,
        failed_adopted: 0,
        failed_others: 0,
        failed_short: 0,
        relayed: 0,
        waiters: 0,
        p99_us: 0,
        counted: [0; COUNTED_EVENTS.len()],
    }
}

fn events(history: &History) -> Vec<(&str, u64)> {
    history.events.iter().skip(1).map(|event| (event.text.as_str(), event.count)).collect()
}

#[test]
fn an_outage_between_two_observations_is_an_event() {
    let mut history = History::new(observed(0, PrimaryState::Up, 0));
    history.record(observed(1, PrimaryState::Up, 0));
    assert_matches!(events(&history)[..], []);
    history.record(observed(2, PrimaryState::Up, 2));
    assert_eq!(events(&history), [("Primary a:1 briefly did not vote: restarted", 1)]);
}

#[test]
fn a_flapping_primary_makes_two_events() {
    let mut history = History::new(observed(0, PrimaryState::Up, 0));
    for at in 1..=200 {
        history.record(observed(at, if at % 2 == 1 { PrimaryState::Down } else { PrimaryState::Up }, at));
    }
    assert_eq!(events(&history), [("Primary a:1 is down: restarted", 100), ("Primary a:1 votes", 100)]);
}

#[test]
fn a_failed_take_of_an_adopted_lock_counts_once() {
    let mut history = History::new(observed(0, PrimaryState::Up, 0));
    let idle = observed(1, PrimaryState::Up, 0);
    history.record(Observation { failed_acquisitions: 170, failed_adopted: 170, failed_others: 2, ..idle });
    assert_eq!(history.samples()["failed"], json!([172]));
}

#[test]
fn samples_and_events_are_bounded() {
    let mut history = History::new(observed(0, PrimaryState::Up, 0));
    for at in (1..=2 * HISTORY_SAMPLES as u64).map(|step| step * 1_000) {
        history.record(observed(at, PrimaryState::Up, at));
    }
    assert_eq!((history.samples.len(), history.events.len()), (HISTORY_SAMPLES, HISTORY_EVENTS));
}
