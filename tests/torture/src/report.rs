//! The report of a run, as Markdown. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use support::excuses::Excused;
use support::linearizable::Summary;

use crate::oracles::Judged;
use crate::recovery::Recovery;
use crate::score::{Cost, Costs, Mode, Tally, count_each};

/// The proxy counters that the report includes.
pub(crate) const COUNTERS: [&str; 17] = [
    "quarantines",
    "refills",
    "incarnation_changes",
    "fences_issued",
    "fences_second_round",
    "rlock_taken_over",
    "rlock_split_retries",
    "rlock_too_late",
    "wait_granted",
    "wait_expired",
    "session_renewals",
    "session_renewal_failures",
    "session_lost",
    "rextend_records_restored",
    "late_grants_undone",
    "withdrawals_sent",
    "notices_received",
];

/// How a run has ended. The value is its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed = 0,
    Failed = 1,
    /// The machine was starved. The code is `EX_TEMPFAIL`.
    NotJudged = 75,
}

impl Outcome {
    pub(crate) fn passed_if(has_passed: bool) -> Self {
        if has_passed { Self::Passed } else { Self::Failed }
    }
}

/// The parameters of the run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Setting {
    pub(crate) seed: u64,
    pub(crate) minutes: u64,
    pub(crate) clients: u64,
    pub(crate) server: String,
    /// The numbers of primaries and proxies.
    pub(crate) topology: String,
    pub(crate) commit: String,
    pub(crate) machine: String,
    pub(crate) date: String,
    pub(crate) repeat: String,
}

/// The results of a torture test run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    pub(crate) setting: Setting,
    pub(crate) took: Duration,
    pub(crate) phases: usize,
    /// Whether the routine part was not judged.
    pub(crate) was_starved: bool,
    pub(crate) tallies: BTreeMap<Mode, Tally>,
    /// Operation counts of the random-command clients whose histories are checked for linearizability.
    pub(crate) programs: Summary,
    /// The number of grants that were compared with the lock history in the proxies' logs.
    pub(crate) logged: usize,
    pub(crate) costs: Costs,
    pub(crate) judged: Judged,
    pub(crate) excuses: Excused,
    /// In a run on a Redis Cluster, the cause of each NOQUORUM reply that the test has explained, and so does not count
    /// as a violation.
    pub(crate) excused: Vec<&'static str>,
    /// The longest times, over the whole run, that the proxies took to recover after the injected faults ended.
    pub(crate) recovery: Recovery,
    /// The longest time, over all fault phases, from the end of the faults until every lock had been granted again.
    pub(crate) each_granted: Duration,
    /// The longest time by which the reply to an RLOCK with WAIT came after the end of its WAIT timeout.
    pub(crate) latest: Duration,
    pub(crate) counters: Vec<(&'static str, u64)>,
    /// The `(resident bytes, file descriptors)` of the proxy that is never restarted, measured while idle after the
    /// first and after the last fault phase. `None` before the first measurement.
    pub(crate) idle: Option<[(u64, usize); 2]>,
    pub(crate) violations: Vec<String>,
}

impl Report {
    /// Merges the recovery times of one fault phase into the report, keeping the maximum of each.
    pub(crate) fn recovered(&mut self, recovery: Recovery) {
        let slowest = &mut self.recovery;
        slowest.granted = slowest.granted.max(recovery.granted);
        slowest.through_all = slowest.through_all.max(recovery.through_all);
        slowest.all_vote = slowest.all_vote.max(recovery.all_vote);
    }

    pub(crate) fn markdown(&self) -> String {
        [self.head(), self.modes(), self.oracles(), self.excused(), self.faults(), self.rest()].concat()
    }

    /// Returns the Markdown sentence that says whether the torture test passed.
    pub(crate) fn verdict(&self) -> String {
        match self.violations.len() {
            0 if self.phases == 0 => "**No fault phase has come to its end.**".into(),
            0 if self.was_starved => "**Not judged**: the machine was starved in the routine part.".into(),
            0 => "**Passed**: never two holders, numbers rose, nobody was stuck, nothing was left, nothing has grown."
                .into(),
            _ => "**Failed**: something was seen that must not be.".into(),
        }
    }

    fn head(&self) -> String {
        let Setting { seed, minutes, clients, server, topology, commit, machine, date, repeat } = &self.setting;
        let Summary { operations, failed, grants } = self.programs;
        let (phases, took, logged) = (self.phases, self.took.as_secs(), self.logged);
        let violations: Vec<String> =
            self.violations.iter().map(|violation| format!("```\n{violation}\n```\n\n")).collect();
        format!(
            "# Torture, {date}\n\n{}\n\n{}\
             - seed {seed}, {minutes} minutes asked for, {phases} fault phases in {took} s\n\
             - {server}: {topology}, {clients} clients\n\
             - programs on adopted keys: {operations} operations, {grants} grants, {failed} failed\n\
             - grants compared with the lock history: {logged}\n\
             - commit {commit}\n- {machine}\n- again: `{repeat}`\n\n",
            self.verdict(),
            violations.concat()
        )
    }

    fn modes(&self) -> String {
        let mut all = Tally::default();
        let mut lines = Vec::new();
        for mode in Mode::ALL {
            let tally = self.tallies.get(&mode).copied().unwrap_or_default();
            all.add(tally);
            lines.push(line(mode.name(), tally));
        }
        lines.push(line("all", all));
        format!(
            "## Grants\n\n| clients with | granted | refused | NOQUORUM | no proxy |\n|---|---:|---:|---:|---:|\n{}\n",
            lines.concat()
        )
    }

    fn oracles(&self) -> String {
        let lines: Vec<String> = self.judged.iter().map(|(cases, count)| format!("- {cases}: {count}\n")).collect();
        format!("## Oracles\n\n{}\n{}\n", lines.concat(), self.excuses)
    }

    fn excused(&self) -> String {
        if self.excused.is_empty() {
            return String::new();
        }
        let line = |(cause, count)| format!("| {cause} | {count} |\n");
        let lines: Vec<String> = count_each(&self.excused).into_iter().map(line).collect();
        format!("## NOQUORUM\n\n| cause | replies to any command |\n|---|---:|\n{}\n", lines.concat())
    }

    fn faults(&self) -> String {
        let mut lines = vec![cost_line("*none: quiet seconds*", &self.costs.quiet)];
        lines.extend(self.costs.by_kind.iter().map(|(kind, cost)| cost_line(kind.name(), cost)));
        format!(
            "## Faults, and what they cost\n\n\
             How attempts ended in the second after each, and the longest time without a grant in it. They overlap, so a \
             row shows what goes on beside it, too. *Refused* is somebody else's lock.\n\n\
             | fault | count | granted | refused | NOQUORUM | no proxy | no grant for, mean | at most |\n\
             |---|---:|---:|---:|---:|---:|---:|---:|\n{}\n",
            lines.concat()
        )
    }

    fn rest(&self) -> String {
        let [quiet, phase] = self.costs.longest_pause.map(|pause| pause.as_millis());
        let Recovery { granted, through_all, all_vote } = self.recovery;
        let [granted, through_all, each_lock, all_vote] =
            [granted, through_all, self.each_granted, all_vote].map(|time| time.as_millis());
        let latest = self.latest.as_millis();
        let counters: Vec<String> =
            self.counters.iter().map(|(name, count)| format!("| {name} | {count} |\n")).collect();
        format!(
            "## Time\n\n| what, at most | ms |\n|---|---:|\n| without a grant, without faults | {quiet} |\n\
             | without a grant, in a fault phase | {phase} |\n| from the end of a fault phase to a grant | {granted} |\n\
             | to a grant through each proxy | {through_all} |\n| to a grant of each lock | {each_lock} |\n\
             | until all primaries vote for all proxies | {all_vote} |\n\
             | an answer to WAIT behind its time | {latest} |\n\n\
             ## Proxies\n\n| INFO redlock, all proxies | |\n|---|---:|\n{}{}",
            counters.concat(),
            self.idle.map_or_default(idle)
        )
    }
}

fn idle([first, last]: [(u64, usize); 2]) -> String {
    let [memory, last_memory] = [first.0, last.0].map(|bytes| bytes / 1024);
    format!(
        "\nThe proxy that was never ended, idle: {memory} KiB and {} descriptors after the first fault phase, {last_memory} KiB \
         and {} after the last.\n",
        first.1, last.1
    )
}

fn line(name: &str, tally: Tally) -> String {
    let Tally { granted, refused, no_quorum, disconnected } = tally;
    format!("| {name} | {granted} | {refused} | {no_quorum} | {disconnected} |\n")
}

fn cost_line(name: &str, cost: &Cost) -> String {
    let Tally { granted, refused, no_quorum, disconnected } = cost.tally;
    let [granted, refused, no_quorum, disconnected] =
        [granted, refused, no_quorum, disconnected].map(|count| share(count, cost.tally.attempts()));
    let mean = cost.silent.as_millis() / u128::from(cost.seconds.max(1));
    let (count, most) = (cost.seconds, cost.longest_gap.as_millis());
    format!("| {name} | {count} | {granted} | {refused} | {no_quorum} | {disconnected} | {mean} ms | {most} ms |\n")
}

fn share(part: u64, whole: u64) -> String {
    if whole == 0 { "-".into() } else { format!("{:.1} %", 100.0 * part as f64 / whole as f64) }
}

#[cfg(test)]
mod tests;
