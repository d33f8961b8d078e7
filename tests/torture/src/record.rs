//! What has been seen, by everybody: grants, ends of attempts, faults, and what must not be.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use support::History;
use tokio::sync::watch;

use crate::plan::{PROXIES, PlannedFault};
use crate::score::{Attempt, Mode, Outcome, Tally};

/// The time around a violation that the report shows.
const AROUND: Duration = Duration::from_secs(4);

/// So many violations are shown; further ones are of the same kind.
const TOLD_MOST: usize = 6;

/// A fault as it came.
#[derive(Debug, Clone)]
pub(crate) struct SeenFault {
    pub(crate) fault: PlannedFault,
    pub(crate) from: Duration,
    /// Unless it goes on.
    pub(crate) to: Option<Duration>,
}

/// What was seen since the last quiet.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) seen_faults: Vec<SeenFault>,
    pub(crate) tallies: BTreeMap<Mode, Tally>,
    /// The last grant through each proxy.
    pub(crate) last_granted: [Option<Duration>; PROXIES],
    /// By how much the latest answer to a WAIT came behind its time.
    pub(crate) latest: Duration,
}

/// What has been seen.
#[derive(Debug)]
pub(crate) struct Record {
    began: Instant,
    history: Mutex<History>,
    round: Mutex<Round>,
    violations: watch::Sender<Vec<String>>,
}

impl Record {
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            history: Mutex::default(),
            round: Mutex::default(),
            violations: watch::Sender::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An attempt has ended.
    pub(crate) fn ended(&self, mode: Mode, proxy: usize, outcome: Outcome) {
        let at = self.now();
        let mut round = self.round();
        round.attempts.push(Attempt { at, outcome });
        round.tallies.entry(mode).or_default().count(outcome);
        if outcome == Outcome::Granted {
            round.last_granted[proxy] = Some(at);
        }
    }

    /// A fault begins; its place among all of this round.
    pub(crate) fn begins(&self, fault: PlannedFault) -> usize {
        let from = self.now();
        let mut round = self.round();
        round.seen_faults.push(SeenFault { fault, from, to: None });
        round.seen_faults.len() - 1
    }

    /// That fault is over.
    pub(crate) fn is_over(&self, place: usize) {
        let to = self.now();
        self.round().seen_faults[place].to = Some(to);
    }

    /// Something is that must not be: the run ends.
    pub(crate) fn report_violation(&self, violation: impl Into<String>) {
        let violation = format!("at {:?}: {}", self.now(), violation.into());
        self.violations.send_modify(|violations| {
            if violations.len() < TOLD_MOST {
                violations.push(violation);
            }
        });
    }

    /// Returns when something was seen that must not be.
    pub(crate) async fn violation(&self) {
        let mut violations = self.violations.subscribe();
        violations.wait_for(|violations| !violations.is_empty()).await.expect("the sender is ours");
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.borrow().clone()
    }

    /// Two holders at once, or numbers that do not rise?
    pub(crate) fn judge(&self) {
        let history = self.history();
        let overlaps = history.overlaps();
        if let Some(first) = overlaps.first() {
            let story = self.story(&history, &first.key, first.from, first.to);
            self.report_violation(format!("{} pairs of holders at once, first {first}\n{story}", overlaps.len()));
        }
        let disorders = history.disorders();
        if let Some(first) = disorders.first() {
            let story = self.story(&history, &first.key, first.earlier.sent, first.later.arrived);
            self.report_violation(format!("{} numbers do not rise, first {first}\n{story}", disorders.len()));
        }
    }

    /// What clients saw of a key, and what went wrong with servers and links, around this time.
    fn story(&self, history: &History, key: &str, from: Duration, to: Duration) -> String {
        history.story(key, from.saturating_sub(AROUND), to + AROUND) + &self.faults_around(from, to)
    }

    /// The faults around this time, one on each line.
    pub(crate) fn faults_around(&self, from: Duration, to: Duration) -> String {
        let (from, to) = (from.saturating_sub(AROUND), to + AROUND);
        let mut story = String::new();
        let near = |seen: &&SeenFault| seen.from <= to && seen.to.is_none_or(|over| over >= from);
        for SeenFault { fault, from, to } in self.round().seen_faults.iter().filter(near) {
            let PlannedFault { kind, primaries, proxies, detail, .. } = fault;
            let to = to.map_or_else(|| "now".to_owned(), |to| format!("{to:?}"));
            let name = kind.name();
            let written =
                writeln!(story, "{from:?} to {to}: {name}; primaries {primaries:?}, proxies {proxies:?}, {detail}");
            written.expect("a string takes it");
        }
        story
    }

    /// Accuses, with what was seen of the keys at that time.
    pub(crate) fn report_violation_of(&self, violation: &str, keys: &[String]) {
        let now = self.now();
        let history = self.history();
        let stories: Vec<String> = keys.iter().map(|key| self.story(&history, key, now, now)).collect();
        drop(history);
        self.report_violation(format!("{violation}\n{}", stories.concat()));
    }

    /// Everything of it has been judged and counted, and nobody holds anything: what follows is another round.
    pub(crate) fn turn_over(&self) -> Round {
        let mut history = self.history();
        *history = history.carried_over();
        drop(history);
        let mut round = std::mem::take(&mut *self.round());
        round.attempts.sort_by_key(|attempt| attempt.at);
        round
    }
}
