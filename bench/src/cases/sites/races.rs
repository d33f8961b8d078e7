//! The results of races for a free lock.

use std::time::Duration;

use serde_json::Value;

use super::microseconds;
use crate::numbers::median;

pub(super) const HEADINGS: [&str; 5] = ["sites", "R, ms", "winner's reply, ms", "in R", "last reply, in R"];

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

    pub(super) fn row(&self, title: &str, round_trip: Duration) -> Vec<String> {
        let millisecond = Duration::from_millis(1);
        let middle = |times: &[Duration], unit| match times {
            [] => String::new(),
            _ => format!("{:.1}", median(times.iter().map(|time| time.div_duration_f64(unit)))),
        };
        vec![
            title.to_owned(),
            middle(&[round_trip], millisecond),
            middle(&self.winners, millisecond),
            middle(&self.winners, round_trip),
            middle(&self.last_replies, round_trip),
        ]
    }
}
