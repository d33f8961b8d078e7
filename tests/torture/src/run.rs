//! One run: a sequence of fault phases, each followed by a quiet period.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use support::Kind;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::clients::{CLIENTS, ClientPool};
use crate::faults;
use crate::members;
use crate::oracles::{Outages, Witnesses};
use crate::plan::{self, FaultMix, LONG_LIVED_PROXY, PROXIES, Timings};
use crate::programs::Programs;
use crate::record::{Record, Round};
use crate::recovery::{self, Growth};
use crate::report::{COUNTERS, Report};
use crate::rig::{QUARANTINE, REFILL, Rig};
use crate::routine::Selection;
use crate::score::Mode;

/// Minimum number of fault phases. Detecting a memory or descriptor leak takes two idle measurements, one after each
/// phase.
const PHASES_AT_LEAST: usize = 2;
/// The interval at which the recorded grants are checked for concurrent holders and out-of-order fencing numbers.
const JUDGED_EVERY: Duration = Duration::from_secs(5);
/// How long the torture test continues after a violation has been reported.
const AFTERWARDS: Duration = Duration::from_secs(3);

/// The parameters of a run.
#[derive(Debug, Clone)]
pub(crate) struct RunOptions {
    pub(crate) minutes: u64,
    pub(crate) seed: u64,
    pub(crate) kind: Kind,
    pub(crate) proxy: PathBuf,
    /// The binary of the previous release, which the last proxy runs until the test changes the set's members. With
    /// `None`, all proxies run the same binary.
    pub(crate) former_proxy: Option<PathBuf>,
    /// Which faults to inject.
    pub(crate) fault_mix: FaultMix,
    /// The percentage of the raw commands' locks that each routine round uses.
    pub(crate) load: u64,
    /// The number of routine rounds to skip.
    pub(crate) first_round: usize,
    /// Replaces the events of the first routine round, which is then the only one.
    pub(crate) events: Option<Selection>,
    /// Proxy settings that override the usual ones.
    pub(crate) settings: Vec<(String, String)>,
}

impl RunOptions {
    /// Returns the number of clients that contend for the locks shared by all workloads in this phase. Never zero,
    /// because their grants are used to measure recovery.
    fn clients(&self, phase: u64) -> u64 {
        match self.fault_mix {
            // One of each kind. More would take the CPU from all primaries of a small machine, and only one may be slow.
            mix if mix.is_slow(phase) => Mode::ALL.len() as u64,
            FaultMix::OnlyAdopted => CLIENTS / 4,
            // Three of each kind. NOQUORUM is judged here, so the clients must not overload the machine.
            FaultMix::OnlyCluster => 3 * Mode::ALL.len() as u64,
            _ => CLIENTS,
        }
    }

    /// Returns the number of keys that get random commands and a linearizability check.
    fn program_keys(&self) -> usize {
        if self.fault_mix == FaultMix::OnlyAdopted { 12 } else { 2 }
    }

    /// Returns the length of the fault phase with this number, and of the fault-free period after it.
    fn lengths(&self, number: u64) -> (Duration, Duration) {
        let (phase, quiet) = match (self.minutes <= 2, self.fault_mix.is_slow(number)) {
            (true, false) => (20, 5),
            (true, true) => (30, 5),
            (false, false) => (45, 8),
            (false, true) => (150, 8),
        };
        (Duration::from_secs(phase), Duration::from_secs(quiet))
    }
}

/// Runs fault phases until the time is up or a violation occurs, and stores the results in `report`. Of
/// `report.setting`, it sets only the server version and the number of clients.
pub(crate) async fn run(run_options: &RunOptions, report: &mut Report) {
    let began = Instant::now();
    let record = Arc::new(Record::new());
    let rig = Arc::new(Rig::start(run_options).await);
    report.setting.server = rig.server_version().await;
    report.setting.topology = rig.topology();
    report.setting.clients = run_options.clients(0);
    let seen = async {
        record.violation().await;
        // Keep running briefly: the events after a violation help to explain it.
        sleep(AFTERWARDS).await;
        record.judge();
    };
    tokio::select! {
        biased;
        () = seen => {}
        () = phases(run_options, began, &rig, &record, report) => {}
    }
    report.violations = [record.violations(), record.nonfatal()].concat();
    let untested = report.judged.iter().filter(|(_, count)| **count == 0);
    report.violations.extend(untested.map(|(cases, _)| format!("an oracle had nothing to judge: {cases}")));
    if !report.violations.is_empty() {
        keep_logs(&rig, run_options.seed).await;
    }
    report.took = began.elapsed();
    report.counters = COUNTERS.map(|name| (name, rig.counter(name))).to_vec();
}

async fn phases(run_options: &RunOptions, began: Instant, rig: &Arc<Rig>, record: &Arc<Record>, report: &mut Report) {
    // A run with sentinels has a number of failovers instead of a duration.
    let asked = Duration::from_secs(if rig.sentinels.is_some() { 0 } else { 60 * run_options.minutes });
    let mut growth = Growth::default();
    // The proxies start by quarantining primaries that they have never seen, which may have lost all their data.
    recovery::all_vote(rig, record).await;
    while report.phases < PHASES_AT_LEAST || began.elapsed() + run_options.lengths(report.phases as u64).0 < asked {
        run_phase(run_options, rig, record, report).await;
        let footprints = rig.footprints().await;
        for grown in growth.check(&footprints, run_options.fault_mix.is_slow(report.phases as u64)) {
            record.report_violation(grown);
        }
        let witness = footprints[LONG_LIVED_PROXY].1;
        let idle = (witness.resident_bytes, witness.descriptors);
        report.idle = Some([report.idle.map_or(idle, |[first, _]| first), idle]);
        println!("  proxy {LONG_LIVED_PROXY}, idle: {} KiB, {} descriptors", idle.0 / 1024, idle.1);
        if !record.violations().is_empty() {
            return;
        }
        report.phases += 1;
    }
}

/// Runs one fault phase and the fault-free period after it, checks the guarantees, and adds the results to `report`.
async fn run_phase(run_options: &RunOptions, rig: &Arc<Rig>, record: &Arc<Record>, report: &mut Report) {
    let number = report.phases as u64;
    let (length, quiet) = run_options.lengths(number);
    let (count, seed) = (run_options.clients(number), (run_options.seed, number));
    let (pool, mut clients) = ClientPool::gather(record, &rig.addresses, count, rig.refills(), seed);
    let programs = Programs::start(&pool, &mut clients, run_options.program_keys(), rig, seed);
    let witnesses = Witnesses::start(rig, &pool, run_options, number);
    let began = record.now();
    let timings = Timings { length, quarantine: if rig.refills() { REFILL } else { QUARANTINE } };
    let faults = plan::phase(run_options.seed, number, run_options.fault_mix, &timings);
    let judging = async {
        loop {
            sleep(JUDGED_EVERY).await;
            record.judge();
        }
    };
    let changes = run_options.fault_mix.changes_members(number);
    let phase = async {
        let all_healed = Notify::new();
        let faults = async {
            faults::inject(rig, record, faults).await;
            all_healed.notify_one();
        };
        if changes {
            if let Some(proxy) = run_options.former_proxy.as_ref().map(|_| &run_options.proxy) {
                rig.proxies[PROXIES - 1].lock().await.upgrade(proxy).await;
            }
            tokio::join!(faults, members::change(rig, record, &all_healed));
            members::follow(rig, record).await;
        } else {
            faults.await;
        }
        let healed = record.now();
        let recovery = recovery::recovered(rig, record).await;
        let well = record.now();
        sleep(quiet).await;
        let each_granted = recovery::each_granted(rig, record, &pool.keys, healed).await;
        report.each_granted = report.each_granted.max(each_granted.unwrap_or_default());
        (healed, recovery, (well, record.now()))
    };
    let (healed, recovery, quiet) = tokio::select! {
        shown = phase => shown,
        () = judging => unreachable!("the periodic check never returns"),
    };
    if let Some(witnesses) = witnesses {
        let observed = witnesses.stop(record).await;
        observed.judge(&Outages::of(rig, record), record, &mut report.judged);
    }
    recovery::stop_clients(record, &pool, clients).await;
    recovery::settled(rig, record).await;
    report.programs += programs.judge(record).await;
    rig.check_for_panics(record).await;
    record.judge();
    report.logged += record.judge_logs(&rig.logged);
    if let Some(recovery) = recovery {
        report.recovered(recovery);
    }
    let (faults, granted) = add_round(report, record.next_round(), began, quiet);
    let well = quiet.0.saturating_sub(healed).as_millis();
    let other_members = if changes { ", other members" } else { "" };
    println!("phase {number}: {faults} faults{other_members}, {granted} grants, all well {well} ms after it");
}

/// Adds a phase to the report, and returns its numbers of faults and grants.
fn add_round(report: &mut Report, round: Round, began: Duration, quiet: (Duration, Duration)) -> (usize, u64) {
    let seen_faults: Vec<_> = round.seen_faults.iter().map(|seen| (seen.fault.kind, seen.from)).collect();
    report.costs.add(&round.attempts, quiet, &seen_faults);
    report.costs.add_phase(&round.attempts, began, quiet.0);
    report.latest = report.latest.max(round.latest);
    report.excuses.extend(round.excuses);
    report.excused.extend(round.excused);
    let granted: u64 = round.tallies.values().map(|tally| tally.granted).sum();
    for (mode, tally) in round.tallies {
        report.tallies.entry(mode).or_default().add(tally);
    }
    (seen_faults.len(), granted)
}

/// Saves the proxies' logs for debugging.
async fn keep_logs(rig: &Rig, seed: u64) {
    let folder = std::env::temp_dir().join(format!("torture-{seed}"));
    std::fs::create_dir_all(&folder).expect("a folder for the logs can be made");
    for (number, proxy) in rig.proxies.iter().enumerate() {
        // A fault in progress may hold this mutex for a while.
        if let Ok(proxy) = timeout(Duration::from_secs(10), proxy.lock()).await {
            let file = folder.join(format!("proxy-{number}.log"));
            std::fs::write(&file, proxy.log()).expect("a log can be written");
        }
    }
    eprintln!("the proxies' logs are in {}", folder.display());
}
