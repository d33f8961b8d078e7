//! Sums up the verdicts by event and by kind of lock, and shows the first violations.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::journal::{Entries, Lock, Reply, Step, length};
use super::plan::{Event, Round};
use super::verdicts::{Harm, Violation, judge};

/// How many of a lock's calls are shown before a violation.
const CONTEXT: usize = 8;

#[derive(Default)]
pub(super) struct Findings {
    /// A reply counts for the last event that began before it.
    by_event: BTreeMap<Option<Event>, EventRow>,
    by_kind: BTreeMap<String, KindRow>,
    rounds: usize,
    longest_round_trip: Duration,
    /// The first violation of each sort on each lock of each round.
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
}

impl Findings {
    pub(super) fn add(&mut self, round: &Round, entries: &Entries) {
        self.rounds += 1;
        self.longest_round_trip = entries.probes.iter().map(length).fold(self.longest_round_trip, Duration::max);
        for occurrence in &entries.events {
            let row = self.by_event.entry(Some(occurrence.event)).or_default();
            row.count += 1;
            row.longest_wait = row.longest_wait.max(occurrence.waited);
        }

        let mut details = String::new();
        for (at, refusal) in &entries.refusals {
            *self.row_at(entries, *at).harms.entry(Harm::Operator).or_default() += 1;
            let _ = writeln!(details, "\nOperator at {at:.3?}: {refusal}");
        }
        for (name, lock) in &entries.locks {
            details += &self.add_lock(round, entries, name, lock);
        }
        if details.is_empty() {
            return;
        }

        println!("  the round has violations:\n{details}");
        let _ = writeln!(self.details, "\n## Violations in {round}\n\n```\n{}{details}```", timeline(entries));
    }

    /// Returns the report, and whether the run has passed.
    pub(super) fn report(mut self) -> (String, bool) {
        let mut text = format!("- rounds: {}; the longest R: {:.0?}\n\n", self.rounds, self.longest_round_trip);
        text += "| event | count | replies judged | slowest reply | longest `primaries --wait` | violations |\n";
        text += "|---|---:|---:|---:|---:|---|\n";
        for (event, EventRow { count, replies, slowest, longest_wait, harms }) in &self.by_event {
            let event = event.map_or("none yet".to_owned(), |event| format!("{event:?}"));
            let harms = if harms.is_empty() { "none".to_owned() } else { format!("{harms:?}") };
            let _ = writeln!(text, "| {event} | {count} | {replies} | {slowest:.1?} | {longest_wait:.1?} | {harms} |");
        }

        text += "\n| lock | holds | replies judged | nulls | ordered pairs | interrupted | not covered |\n";
        text += "|---|---:|---:|---:|---:|---:|---:|\n";
        for (kind, KindRow { holds, replies, nulls, ordered_pairs, interrupted, uncovered }) in &self.by_kind {
            let _ = writeln!(
                text,
                "| {kind} | {holds} | {replies} | {nulls} | {ordered_pairs} | {interrupted} | {uncovered} |"
            );
            if *holds == 0 || *replies == 0 {
                let _ = writeln!(self.details, "\nNot tested: {kind} was never held, or never covered.");
            }
        }
        if self.by_kind.values().all(|row| row.nulls == 0 || row.ordered_pairs == 0) {
            self.details += "\nNot tested: no lock had both a null and an ordered pair.\n";
        }
        (text + &self.details, self.details.is_empty())
    }

    /// Returns the evidence of the lock's violations.
    fn add_lock(&mut self, round: &Round, entries: &Entries, name: &str, lock: &Lock) -> String {
        let verdict = judge(entries, lock, round.ttl);
        let (kind, _) = name.split_once('/').expect("a lock's name begins with its kind");
        let row = self.by_kind.entry(kind.to_owned()).or_default();
        row.holds += lock.holds.len();
        row.replies += verdict.delays.len();
        row.nulls += verdict.nulls;
        row.ordered_pairs += verdict.ordered_pairs;
        row.interrupted += verdict.interrupted;
        row.uncovered += verdict.uncovered;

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

/// Lists the last calls until `at`, without the nulls.
fn calls_before(lock: &Lock, at: Duration) -> String {
    let calls = lock.calls.iter().filter(|call| !matches!((call.step, &call.reply), (Step::Take(_), Reply::No)));
    let lines: Vec<_> = calls.filter(|call| call.during.start <= at).map(|call| format!("  {call}\n")).collect();
    lines[lines.len().saturating_sub(CONTEXT)..].concat()
}
