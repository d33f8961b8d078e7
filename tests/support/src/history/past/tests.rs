use std::assert_matches;

use super::*;

fn answer(sent: u64, arrived: u64, validity: u64) -> Answer {
    let ms = Duration::from_millis;
    Answer { sent: ms(sent), arrived: ms(arrived), validity: ms(validity) }
}

#[test]
fn story_lists_the_grants_of_a_key_in_a_time_range() {
    let mut history = History::new();
    history.granted("early", "job", answer(0, 5, 10));
    let grant = history.granted("one", "job", answer(100, 105, 50));
    history.extended(grant, answer(120, 125, 50));
    history.fenced(grant, 7);
    history.given_up(grant, Duration::from_millis(130));
    history.granted("other", "another job", answer(100, 105, 50));
    history.granted("late", "job", answer(300, 301, 50));
    let story = history.story("job", Duration::from_millis(90), Duration::from_millis(200));
    let expected = "grant 1 to one, asked 100ms answered 105ms for 50ms, extended 120ms answered 125ms for 50ms, \
        number 7, given up 130ms\n";
    assert_eq!(story, expected);
}

#[test]
fn carried_over_history_keeps_the_largest_fence_number() {
    let mut history = History::new();
    for (sent, number) in [(0, 3), (10, 9), (20, 11)] {
        let grant = history.granted("one", "job", answer(sent, sent + 1, 5));
        history.fenced(grant, number);
    }
    history.granted("plain", "other", answer(0, 1, 5));
    let mut next = history.carried_over();
    assert_eq!(next.len(), 1);
    let held_meanwhile = next.granted("next", "job", answer(21, 22, 100));
    next.fenced(held_meanwhile, 12);
    next.assert_exclusive();
    next.assert_fences_rise();
    let behind = next.granted("behind", "job", answer(200, 201, 5));
    next.fenced(behind, 10);
    assert_matches!(next.order_violations()[..], [_, ..]);
}
