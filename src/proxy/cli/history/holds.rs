//! Joins the history lines of one lock into holds.
//!
//! A hold's lines may come from several proxies, and its last ones may be missing. Unless one of them is final, the hold
//! has ended between the time up to which it is known to have lasted, and the latest `until_ms` of any proxy.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

/// What the logs show of one hold.
#[derive(Debug, Clone)]
pub(super) struct Hold {
    pub(super) first: Value,
    /// The line that determines its end.
    pub(super) last: Value,
    pub(super) is_exact: bool,
    pub(super) known_until_ms: i64,
}

impl Hold {
    /// Summarizes a hold's lines, which are sorted by time. Returns `None` if there are none.
    fn of(lines: &[Value]) -> Option<Self> {
        let first = lines.first()?;
        let final_line = lines.iter().find(|line| is_final(line));
        let latest_per_proxy: BTreeMap<String, &Value> =
            lines.iter().filter(|line| !is_final(line)).map(|line| (line["proxy"].to_string(), line)).collect();
        let longest = latest_per_proxy.values().copied().max_by_key(|line| until_ms(line));

        // A release that has found no quorum is final, but may have come after the expiry.
        let exact = final_line.filter(|line| line["reason"] != "lost");
        let last = exact.or_else(|| final_line.into_iter().chain(longest).min_by_key(|line| until_ms(line)))?;

        let known = latest_per_proxy.values().map(|line| held_until_ms(line));
        let known_until_ms = match first["kind"].as_str() {
            _ if is_final(last) => until_ms(last),
            // The renewal of an adopted lock can also shorten it.
            Some("adopted") => known.min()?,
            _ => known.max()?,
        };
        Some(Self { first: first.clone(), last: last.clone(), is_exact: exact.is_some(), known_until_ms })
    }

    pub(super) fn began_ms(&self) -> i64 {
        time_ms(&self.first)
    }

    pub(super) fn until_ms(&self) -> i64 {
        until_ms(&self.last)
    }

    /// Whether it conflicts with `earlier`, and began after that was last known to be held.
    fn replaces(&self, earlier: &Self) -> bool {
        let is_exclusive = |hold: &Self| matches!(hold.first["kind"].as_str(), Some("exclusive" | "adopted"));
        let is_later =
            self.began_ms() > earlier.began_ms() && self.began_ms() >= earlier.known_until_ms.saturating_sub(1);
        is_later && (is_exclusive(self) || is_exclusive(earlier))
    }

    pub(super) fn to_json(&self, presumed_ended: &[Value]) -> Value {
        json!({
            "first": self.first,
            "last": self.last,
            "upper_bound": !self.is_exact,
            "known_until_ms": self.known_until_ms,
            "presumed_ended": presumed_ended,
        })
    }
}

/// Returns the holds of these lines, in the order of their beginnings.
pub(super) fn holds(mut lines: Vec<Value>) -> Vec<Hold> {
    lines.sort_by_cached_key(|line| (line["hold"].to_string(), time_ms(line)));
    let mut holds: Vec<Hold> = lines.chunk_by(|one, next| one["hold"] == next["hold"]).filter_map(Hold::of).collect();
    holds.sort_by_key(Hold::began_ms);
    holds
}

/// Returns those of `holds` that covered any of the Unix times `at_ms`, and the IDs of those that only seem to, since a later hold
/// has replaced them.
pub(super) fn holds_at(mut holds: Vec<Hold>, at_ms: &RangeInclusive<i64>) -> (Vec<Hold>, Vec<Value>) {
    holds.retain(|hold| hold.began_ms() <= *at_ms.end());
    let open = holds.iter().filter(|hold| *at_ms.start() <= hold.until_ms());
    let (replaced, held): (Vec<_>, Vec<_>) = open
        .partition(|hold| holds.iter().rev().any(|later| later.began_ms() <= *at_ms.start() && later.replaces(hold)));
    (held.into_iter().cloned().collect(), replaced.iter().map(|hold| hold.first["hold"].clone()).collect())
}

fn is_final(line: &Value) -> bool {
    line["final"] == true
}

fn time_ms(line: &Value) -> i64 {
    line["time_ms"].as_i64().unwrap_or_default()
}

fn until_ms(line: &Value) -> i64 {
    line["until_ms"].as_i64().unwrap_or_default()
}

/// Returns the time up to which one line shows that the lock was held.
fn held_until_ms(line: &Value) -> i64 {
    let is_only_a_bound = line["event"] == "renew" || line["reason"] == "abandoned";
    line["expires_ms"].as_i64().unwrap_or_else(|| if is_only_a_bound { time_ms(line) } else { until_ms(line) })
}
