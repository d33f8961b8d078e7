use proptest::prelude::*;

use super::*;

const SECOND: u64 = 1_000_000;

#[test]
fn clock_that_is_ahead_keeps_running_and_returns_to_median() {
    let mut clock = ArrivalClock::default();
    clock.observe(Arrival(5 * SECOND * 1_000), Moment::from_micros(0));
    let mut at = |micros| clock.tick(Some(micros), Moment::from_micros(micros)).0 / 1_000;
    assert!((5_980_000..6 * SECOND).contains(&at(SECOND)));
    assert_eq!(at(600 * SECOND), 600 * SECOND);
}

proptest! {
    #[test]
    fn reading_is_later_than_all_that_was_seen(events in prop::collection::vec((0..3_u64, 0..9_u64, 0..9_000_u64), 0..20)) {
        let (mut clock, mut now, mut latest) = (ArrivalClock::default(), 0, Arrival(0));
        for (pause, median, heard) in events {
            now += pause;
            clock.observe(Arrival(heard), Moment::from_micros(now));
            let time = clock.tick(Some(median), Moment::from_micros(now));
            prop_assert!(time > latest.max(Arrival(heard)).just_after() && time.0 >= median * 1_000);
            latest = time;
        }
    }
}
