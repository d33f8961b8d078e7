use super::*;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns the seconds until a lock must be granted again, if the last grant came at second 10.
fn excused_for(events: &[(&[usize], Range<u64>, Trouble)]) -> u64 {
    let event = |(members, during, trouble): &(&[usize], Range<u64>, Trouble)| Event {
        members: members.to_vec(),
        during: seconds(during.start)..seconds(during.end),
        trouble: *trouble,
    };
    let timeline = Timeline { members: 3, quarantine: seconds(60), events: events.iter().map(event).collect() };
    let pauses = timeline.unexcused(&[], seconds(10)..seconds(200));
    (pauses[0].start + TICK).as_secs() - 10
}

#[test]
fn a_minority_excuses_nothing() {
    for trouble in [Trouble::Away, Trouble::Loss] {
        assert_eq!(excused_for(&[(&[0], 10..20, trouble)]), 0, "{trouble:?}");
    }
}

#[test]
fn a_majority_excuses_its_absence_and_its_recovery() {
    assert_eq!(excused_for(&[(&[0, 1], 10..20, Trouble::Away)]), 10);
    assert_eq!(excused_for(&[(&[0, 1], 10..20, Trouble::Loss)]), 70);
}

#[test]
fn an_absence_prolongs_only_an_unrecorded_quarantine() {
    assert_eq!(excused_for(&[(&[0, 1], 10..10, Trouble::Loss), (&[2], 10..30, Trouble::Away)]), 80);
    assert_eq!(excused_for(&[(&[0, 1], 10..10, Trouble::Loss), (&[0, 1, 2], 20..30, Trouble::Away)]), 60);
}

#[test]
fn grants_end_a_pause() {
    let timeline = Timeline { members: 3, quarantine: seconds(60), events: Vec::new() };
    assert_eq!(timeline.unexcused(&[1, 2, 5, 6].map(seconds), seconds(0)..seconds(7)), [seconds(2)..seconds(5)]);
}
