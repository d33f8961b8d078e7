//! The rate and order of waiters that take turns on one lock.

use std::time::Duration;

use serde_json::Value;
use support::contention::UNORDERED;

use super::{CLIENTS, microseconds};

pub(super) const HEADINGS: [&str; 7] =
    ["sites", "grants a second", "rate/etcd", "grants", "overtaken", "turns of a waiter", "longest wait, ms"];

pub(super) struct Queue {
    /// In the order of their grants.
    turns: Vec<Turn>,
    pub(super) error: Option<String>,
}

struct Turn {
    client: u64,
    asked: Duration,
    granted: Duration,
}

impl Queue {
    pub(super) fn of(all: &[Value]) -> Self {
        let error = all.iter().find_map(|turn| turn["error"].as_str()).map(str::to_owned);
        let parse = |turn: &Value| Turn {
            client: turn["client"].as_u64().expect("a client's number"),
            asked: microseconds(&turn["asked_us"]),
            granted: microseconds(&turn["granted_us"]),
        };
        let mut turns: Vec<_> = all.iter().filter(|turn| turn["error"].is_null()).map(parse).collect();
        turns.sort_by_key(|turn| turn.granted);
        Self { turns, error }
    }

    /// Returns the handovers per second between the first grant and the last.
    pub(super) fn rate(&self) -> f64 {
        let [first, .., last] = &self.turns[..] else { return 0.0 };
        (self.turns.len() - 1) as f64 / last.granted.saturating_sub(first.granted).as_secs_f64()
    }

    pub(super) fn row(&self, title: &str, round_trip: Duration, etcd_rate: f64) -> Vec<String> {
        let turns = || self.turns.iter();
        let is_overtaken = |turn: &&Turn| {
            turns().any(|later| later.asked > turn.asked + UNORDERED + 2 * round_trip && later.granted < turn.granted)
        };
        let shares = || (0..CLIENTS as u64).map(|client| turns().filter(|turn| turn.client == client).count());
        let longest_wait = turns().map(|turn| turn.granted.saturating_sub(turn.asked)).max().unwrap_or_default();
        vec![
            title.to_owned(),
            format!("{:.1}", self.rate()),
            format!("{:.2}", self.rate() / etcd_rate),
            self.turns.len().to_string(),
            turns().filter(is_overtaken).count().to_string(),
            format!("{} to {}", shares().min().unwrap_or(0), shares().max().unwrap_or(0)),
            longest_wait.as_millis().to_string(),
        ]
    }
}
