//! Sums up the verdicts by event and by kind of lock, and shows the first violations.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::bypass;
use super::journal::{Call, Entries, Lock, Reply, Step};
use super::periods::length;
use super::plan::{Event, Round};
use super::verdicts::{Harm, Violation, judge};
use crate::report::Outcome;

/// How many of a lock's calls are shown before a violation.
const CONTEXT: usize = 8;
/// A run in which a larger percentage of the replies met a starved machine is not judged.
const MAX_STARVED_PERCENT: f64 = 5.0;

#[derive(Default)]
pub(super) struct Findings {
    /// A reply counts for the last event that began before it.
    by_event: BTreeMap<Option<Event>, EventRow>,
    by_kind: BTreeMap<String, KindRow>,
    rounds: usize,
    /// How often the bypassed lock was held through the proxies, and past them.
    bypassed: [usize; 2],
    longest_stall: Duration,
    suspicions: usize,
    /// The first violation or suspicion of each sort on each lock of each round.
    details: String,
}

#[derive(Default)]
struct EventRow {
    count: usize,
    replies: usize,
    slowest: Duration,
    longest_wait: Duration,
    harms: BTreeMap<Harm, usize>,
}

#[derive(Default)]
struct KindRow {
    holds: usize,
    replies: usize,
    nulls: usize,
    ordered_pairs: usize,
    interrupted: usize,
    uncovered: usize,
    starved: usize,
    longest_idle: Duration,
}

impl Findings {
    pub(super) fn add(&mut self, round: &Round, entries: &Entries) {
        self.rounds += 1;
        self.longest_stall = entries.timing.stalls.iter().map(length).fold(self.longest_stall, Duration::max);
        for occurrence in &entries.events {
            let row = self.by_event.entry(Some(occurrence.event)).or_default();
            row.count += 1;
            row.longest_wait = row.longest_wait.max(occurrence.waited);
        }

        let mut details = String::new();
        for (during, refusal) in &entries.refusals {
            // A proxy's exit has no duration, and no load explains it.
            if !during.is_empty() && entries.timing.is_starved(during) {
                self.suspicions += 1;
                let _ = writeln!(details, "\nNot judged: Operator at {during:.3?}: {refusal}");
            } else {
                *self.row_at(entries, during.end).harms.entry(Harm::Operator).or_default() += 1;
                let _ = writeln!(details, "\nOperator at {during:.3?}: {refusal}");
            }
        }
        for (name, lock) in &entries.locks {
            details += &self.add_lock(entries, name, lock);
        }
        details += &self.add_bypassed(entries);
        if details.is_empty() {
            return;
        }

        println!("  the round has findings:\n{details}");
        let _ = writeln!(self.details, "\n## Findings in {round}\n\n```\n{}{details}```", timeline(entries));
    }

    fn add_bypassed(&mut self, entries: &Entries) -> String {
        self.bypassed.iter_mut().zip(bypass::count(entries)).for_each(|(sum, count)| *sum += count);

        let Some(Violation { harm, at, evidence }) = bypass::judge(entries) else { return String::new() };
        *self.row_at(entries, at).harms.entry(harm).or_default() += 1;
        format!("\n{harm:?} at {at:.3?}: {evidence}\n")
    }

    pub(super) fn report(&self) -> (String, Outcome) {
        let starved = self.percentage(|row| row.starved);
        let omissions = self.omissions();
        let outcome = if self.by_event.values().any(|row| !row.harms.is_empty()) {
            Outcome::Failed
        } else if self.suspicions > 0 || starved > MAX_STARVED_PERCENT {
            Outcome::NotJudged
        } else {
            Outcome::passed_if(omissions.is_empty())
        };

        let mut text = format!("- rounds: {}; the longest stall: {:.0?}\n", self.rounds, self.longest_stall);
        let [through, past] = self.bypassed;
        let _ = writeln!(text, "- one lock was held {through} times through the proxies, and {past} times past them");
        let _ = writeln!(text, "- not covered: {:.1} % of the replies", self.percentage(|row| row.uncovered));
        let _ = writeln!(text, "- not judged: {starved:.1} % of the replies; suspicions: {}\n", self.suspicions);
        (text + &self.tables() + &self.details + &omissions, outcome)
    }

    fn percentage(&self, count: impl Fn(&KindRow) -> usize) -> f64 {
        let all: usize = self.by_kind.values().map(|row| row.replies + row.uncovered + row.starved).sum();
        100.0 * self.by_kind.values().map(count).sum::<usize>() as f64 / all.max(1) as f64
    }

    fn omissions(&self) -> String {
        let mut text = String::new();
        for (kind, row) in &self.by_kind {
            if row.holds == 0 || row.replies == 0 {
                let _ = writeln!(text, "\nNot tested: {kind} was never held, or never judged.");
            }
        }
        if self.by_kind.values().all(|row| row.nulls == 0 || row.ordered_pairs == 0) {
            text += "\nNot tested: no lock had both a null and an ordered pair.\n";
        }
        text
    }

    fn tables(&self) -> String {
        let mut text = String::new();
        text += "| event | count | replies judged | slowest reply | longest `primaries --wait` | violations |\n";
        text += "|---|---:|---:|---:|---:|---|\n";
        for (event, EventRow { count, replies, slowest, longest_wait, harms }) in &self.by_event {
            let event = event.map_or("none yet".to_owned(), |event| format!("{event:?}"));
            let harms = if harms.is_empty() { "none".to_owned() } else { format!("{harms:?}") };
            let _ = writeln!(text, "| {event} | {count} | {replies} | {slowest:.1?} | {longest_wait:.1?} | {harms} |");
        }

        text += "\n| lock | grants | longest idle | replies judged | nulls | ordered pairs ";
        text += "| interrupted | not covered | not judged |\n|---|---:|---:|---:|---:|---:|---:|---:|---:|\n";
        for (kind, row) in &self.by_kind {
            let KindRow { holds, replies, nulls, ordered_pairs, interrupted, uncovered, starved, longest_idle } = row;
            let _ = write!(text, "| {kind} | {holds} | {longest_idle:.1?} | {replies} | {nulls} | {ordered_pairs} ");
            let _ = writeln!(text, "| {interrupted} | {uncovered} | {starved} |");
        }
        text
    }

    /// Returns the evidence of the lock's violations.
    fn add_lock(&mut self, entries: &Entries, name: &str, lock: &Lock) -> String {
        let verdict = judge(entries, lock);
        let (kind, _) = name.split_once('/').expect("a lock's name begins with its kind");
        let row = self.by_kind.entry(kind.to_owned()).or_default();
        row.holds += lock.holds.len();
        row.replies += verdict.delays.len();
        row.nulls += verdict.nulls;
        row.ordered_pairs += verdict.ordered_pairs;
        row.interrupted += verdict.interrupted;
        row.uncovered += verdict.uncovered;
        row.starved += verdict.starved;
        row.longest_idle = row.longest_idle.max(verdict.longest_idle);

        for (at, delay) in verdict.delays {
            let row = self.row_at(entries, at);
            row.replies += 1;
            row.slowest = row.slowest.max(delay);
        }

        let mut first = BTreeMap::new();
        for Violation { harm, at, evidence } in verdict.violations {
            *self.row_at(entries, at).harms.entry(harm).or_default() += 1;
            first
                .entry(harm)
                .or_insert_with(|| format!("\n{harm:?} on {name}: {evidence}\n{}", calls_before(lock, at)));
        }
        self.suspicions += verdict.suspicions.len();
        for Violation { harm, evidence, .. } in verdict.suspicions {
            first.entry(harm).or_insert_with(|| format!("\nNot judged: {harm:?} on {name}: {evidence}\n"));
        }
        first.into_values().collect()
    }

    fn row_at(&mut self, entries: &Entries, at: Duration) -> &mut EventRow {
        let last = entries.events.iter().rfind(|occurrence| occurrence.during.start <= at);
        self.by_event.entry(last.map(|occurrence| occurrence.event)).or_default()
    }
}

fn timeline(entries: &Entries) -> String {
    let mut text = String::new();
    for it in &entries.events {
        let _ = writeln!(text, "{:.3?}: {:?}, member {:?}, waited {:.3?}", it.during, it.event, it.member, it.waited);
    }
    for outage in &entries.outages {
        let _ = writeln!(text, "{:.3?}: {:?} of proxy {}", outage.during, outage.cause, outage.proxy);
    }
    text
}

/// Lists the last calls until `at`, without the nulls that had ended before. The others may be a false null's rivals.
fn calls_before(lock: &Lock, at: Duration) -> String {
    let is_past_null =
        |call: &Call| matches!(call.step, Step::Take(_)) && call.reply == Reply::No && call.during.end < at;
    let calls = lock.calls.iter().filter(|call| !is_past_null(call));
    let lines: Vec<_> = calls.filter(|call| call.during.start <= at).map(|call| format!("  {call}\n")).collect();
    lines[lines.len().saturating_sub(CONTEXT)..].concat()
}

#[cfg(test)]
mod tests;
