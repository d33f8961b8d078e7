use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, ToSpan as _};
use proptest::prelude::*;

use super::*;

const DAY: Duration = Duration::from_hours(24);

/// What the primaries store for one job.
#[derive(Default)]
struct Stored {
    period: Option<Period>,
    done_until: Option<Timestamp>,
}

impl Stored {
    /// Starts the job, and returns whether it runs and succeeds.
    fn start(&mut self, at: Timestamp, length: Duration, would_succeed: bool) -> bool {
        if self.done_until.is_some_and(|until| at < until) {
            return false;
        }
        let period = Period::of(at, length, self.period);
        self.period = Some(period);
        self.done_until = would_succeed.then_some(period.ends(length));
        would_succeed
    }
}

/// Returns the times at which cron starts a job in a zone with summer time.
fn cron(first: DateTime, step: Span, count: usize) -> Vec<Timestamp> {
    let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("it is valid");
    let mut times: Vec<_> = first.series(step).take(count).map(|it| zone.to_timestamp(it).expect("in range")).collect();
    times.dedup();
    times
}

#[test]
fn every_start_of_a_schedule_runs_through_a_year() {
    let hours = Duration::from_hours;
    for (step, length, count) in [
        (1.hour(), hours(1), 8_760),
        (2.hours(), hours(2), 4_380),
        (6.hours(), hours(6), 1_460),
        (1.day(), DAY, 365),
        (1.week(), 7 * DAY, 53),
        (1.month(), 28 * DAY, 48),
    ] {
        for hour in 0..24 {
            let mut stored = Stored::default();
            for at in cron(jiff::civil::date(2027, 1, 1).at(hour, 0, 0, 0), step, count) {
                assert!(stored.start(at, length, true), "{step}: {at} is skipped");
                assert!(!stored.start(at + length / 3, length, true), "{step}: a late host repeats {at}");
            }
        }
    }
}

#[test]
fn the_periods_move_from_a_trial_to_the_schedule() {
    let first: Timestamp = "2027-01-01T00:00:00Z".parse().expect("it is valid");
    for (minutes, has_succeeded) in (0..1_440).step_by(5).flat_map(|it| [(it, false), (it, true)]) {
        let mut stored = Stored::default();
        stored.start(first, DAY, has_succeeded);

        for night in 0..10 {
            let start = first + Duration::from_mins(minutes) + night * DAY;
            assert!(stored.start(start, DAY, true) || (night == 0 && has_succeeded), "{minutes} min, night {night}");

            let has_moved = night >= u32::from(LATE_PERIODS);
            assert!(!has_moved || !stored.start(start + Duration::from_hours(19), DAY, true), "{minutes} min");
        }
    }
}

#[test]
fn two_late_nights_move_nothing() {
    let first: Timestamp = "2027-01-01T00:00:00Z".parse().expect("it is valid");
    for hours in 0..21 {
        let mut stored = Stored::default();
        for night in 0..10 {
            let delay = Duration::from_hours(if night % 3 == 0 { 0 } else { hours });
            assert!(stored.start(first + night * DAY + delay, DAY, true), "night {night}, {hours} hours");
        }
    }
}

#[test]
fn a_late_rerun_on_the_first_day_moves_nothing() {
    let first: Timestamp = "2027-01-01T00:00:00Z".parse().expect("it is valid");
    for hours in 0..21 {
        let mut stored = Stored::default();
        stored.start(first, DAY, false);
        assert!(stored.start(first + Duration::from_hours(hours), DAY, true));
        assert!(stored.start(first + DAY, DAY, true), "{hours} hours");
    }
}

proptest! {
    /// Each night, one host is up to ten minutes early or late, and two are up to twelve hours late. Some fail.
    #[test]
    fn each_night_has_one_success_if_any_host_can_succeed(
        minute in 0..1_440_i64,
        nights in prop::collection::vec((-600..600_i64, 600..43_200_i64, 600..43_200_i64, any::<[bool; 3]>()), 400),
    ) {
        let first = jiff::civil::date(2027, 1, 1).at(0, 0, 0, 0) + minute.minutes();
        let mut stored = Stored::default();

        for (due, (prompt, late, other, outcomes)) in cron(first, 1.day(), 400).into_iter().zip(nights) {
            let starts = [prompt, late.min(other), late.max(other)].map(|delay| due + delay.seconds());
            let successes = starts.into_iter().zip(outcomes).filter(|(at, outcome)| stored.start(*at, DAY, *outcome));
            prop_assert_eq!(successes.count(), usize::from(outcomes.contains(&true)), "{}", due);
        }
    }
}
