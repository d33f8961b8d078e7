//! The results of races for a free lock.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::microseconds;
use crate::numbers::median;

pub(super) const HEADINGS: [&str; 9] = [
    "sites",
    "R, ms",
    "races",
    "failed",
    "on a busy machine",
    "with a dead primary",
    "winner's reply, ms",
    "in R",
    "last reply, in R",
];

#[derive(Default)]
pub(super) struct Races {
    /// The reason of each race that failed.
    pub(super) failures: Vec<String>,
    winners: Vec<Duration>,
    last_replies: Vec<Duration>,
}

impl Races {
    pub(super) fn of(outcomes: &[Value]) -> Self {
        let mut races = Self::default();
        for outcome in outcomes {
            let winners = outcome["winners_us"].as_array().map_or(&[][..], Vec::as_slice);
            match (outcome["error"].as_str(), winners) {
                (None, [winner]) => races.winners.push(microseconds(winner)),
                (Some(error), [] | [_]) => races.failures.push(error.to_owned()),
                _ => races.failures.push(format!("a race had {} winners", winners.len())),
            }
            races.last_replies.push(microseconds(&outcome["last_us"]));
        }
        races
    }
}

/// `counted` has the conditions in the order of the headings, and may lack the last ones.
pub(super) fn row(title: &str, round_trip: Duration, timed: &Races, counted: &[Races]) -> Vec<String> {
    let millisecond = Duration::from_millis(1);
    let middle = |times: &[Duration], unit| match times {
        [] => String::new(),
        _ => format!("{:.1}", median(times.iter().map(|time| time.div_duration_f64(unit)))),
    };
    let mut row = vec![title.to_owned(), middle(&[round_trip], millisecond), counted[0].last_replies.len().to_string()];
    row.extend((0..3).map(|index| counted.get(index).map_or_default(|races| races.failures.len().to_string())));
    row.extend([millisecond, round_trip].map(|unit| middle(&timed.winners, unit)));
    row.push(middle(&timed.last_replies, round_trip));
    row
}

/// Runs `work` beside two spinning threads for each core.
pub(super) fn on_busy_machine<T>(work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        // A panic drops it too.
        let running = Arc::new(());
        for _ in 0..2 * thread::available_parallelism().map_or(1, usize::from) {
            let running = Arc::downgrade(&running);
            scope.spawn(move || while running.strong_count() > 0 {});
        }
        work()
    })
}
