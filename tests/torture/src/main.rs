//! The torture test: injects every kind of fault, chosen from a seed, while 64 clients check the guarantees of twelve
//! proxies. `make torture` runs it.
//!
//! In reading order: [`plan`] schedules the faults, and [`faults`], [`replacement`] and [`sentinels`] inject them into
//! the processes that [`rig`] has started.
//! The clients of [`clients`] run the workloads in [`workloads`]; their [`recorder`] logs the
//! replies on their [`mod@line`]s. [`recovery`] checks the state after a fault phase; [`record`] holds the
//! observations, [`score`] counts them, and [`report`] prints them. The clients of [`programs`] have their own adopted
//! keys and checker, and [`oracles`] checks the guarantees to which faults make exceptions. A third of the default
//! run is [`routine`], in which one failure at a time must harm no client.
//!
//! The exit code is 0 if there was no violation. Otherwise it is 1, and the output shows the violation, the events
//! around it, and how to repeat the run. The seed determines the choices, but their outcome also depends on the
//! machine. If that was too starved to judge the routine part, the exit code is 75.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use support::{Fleet, Kind, Proxy, ProxyOptions};

mod recovery;
mod recorder;
mod clients;
mod cluster;
mod crowd;
mod holders;
mod contest;
mod probes;
mod stalls;
mod stepping;
mod line;
mod replacement;
mod sentinels;
mod upstream_failover;
mod members;
mod workloads;
mod lock_code;
mod inspectors;
mod oracles;
mod plan;
mod programs;
mod record;
mod million;
mod report;
mod rig;
mod rolling;
mod routine;
mod run;
mod score;
mod faults;

use plan::FaultMix;
use report::{Outcome, Report, Setting};
use run::RunOptions;

/// Tortures twelve proxies and five primaries at three sites.
#[derive(Debug, Parser)]
struct Arguments {
    /// How long; fault phases come in pairs at least
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// Repeats the choices of an earlier run
    #[arg(long)]
    seed: Option<u64>,
    /// What the primaries are
    #[arg(long, value_enum, default_value_t = Primaries::Redis)]
    server: Primaries,
    /// The proxy; the one that was built with this program unless it is named
    #[arg(long)]
    proxy: Option<PathBuf>,
    /// The last of the proxies, until the members of the set change for the first time: one of the previous release
    #[arg(long)]
    former_proxy: Option<PathBuf>,
    /// Nothing but these faults
    #[arg(long, value_enum)]
    only: Option<Only>,
    /// With --only sentinel: the number of failovers, which replaces --minutes
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    failovers: u64,
    /// The percentage of the raw commands' locks that each routine round uses, if all would saturate the machine
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(10..=100))]
    load: u64,
    /// The routine round to begin with, to repeat it with the same seed
    #[arg(long, default_value_t = 0)]
    round: usize,
    /// Plays one light routine round with only these events, named as in the report and separated by commas
    #[arg(long)]
    events: Option<routine::Selection>,
    /// With --only crowd or million: the number of locks
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    locks: u32,
    /// A setting of the proxies; with quarantine=off, locks are held twice, and that must be found
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Primaries {
    Redis,
    Valkey,
    /// The binary that `REDLOCK_TEST_SERVER` names, with the options in `REDLOCK_TEST_SERVER_ARGUMENTS`
    Dragonfly,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Only {
    /// One primary that is slow for minutes
    Slow,
    /// Three primaries restarted empty, one after the other, under 100,000 locks of an hour and 1,000 clients
    Rolling,
    /// Twenty failovers of the upstream by Sentinel, under load
    UpstreamFailover,
    /// Primaries replaced by a replica behind the same address, while the old server lives on
    Failover,
    /// Failovers of the primaries by real sentinels, one at a time; implies refill=on unless that is set
    Sentinel,
    /// Members on a Redis Cluster: failovers, partitions and resharding, one shard at a time; two proxies
    Cluster,
    /// Random programs on twelve adopted keys, checked for linearizability, and few other clients
    Adopted,
    /// Many session locks on one proxy through restarts, and then more than it can keep
    Crowd,
    /// A million session locks and long locks on one proxy, through a rolling restart of the primaries
    Million,
    /// One failure at a time, under contended locks of every kind. No client may be harmed
    Routine,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("a setting is key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn main() -> ExitCode {
    let mut arguments = Arguments::parse();
    let size = size_variables(&arguments);
    if matches!(arguments.only, Some(Only::Sentinel)) && arguments.settings.iter().all(|(key, _)| key != "refill") {
        // This adds locks of 20 s, which outlive several failovers only if each refill copies them.
        arguments.settings.push(("refill".to_owned(), "on".to_owned()));
    }
    let seed = arguments.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let (kind, name) = match arguments.server {
        Primaries::Redis => (Kind::Redis, "redis"),
        Primaries::Valkey => (Kind::Valkey, "valkey"),
        Primaries::Dragonfly => (Kind::Dragonfly, "dragonfly"),
    };
    let proxy = arguments.proxy.unwrap_or_else(rig::built_proxy);
    let fault_mix = match arguments.only {
        Some(Only::UpstreamFailover) => {
            return ExitCode::from(u8::from(!upstream_failover::fail_over_often(&proxy, &arguments.settings)));
        }
        Some(Only::Rolling) => return restart_all(kind, &proxy, &arguments.settings),
        Some(Only::Slow) => FaultMix::OnlySlow,
        Some(Only::Adopted) => FaultMix::OnlyAdopted,
        Some(Only::Failover) => FaultMix::OnlyReplacements,
        Some(Only::Sentinel) => FaultMix::OnlySentinels(arguments.failovers),
        Some(Only::Cluster) => FaultMix::OnlyCluster,
        Some(Only::Crowd | Only::Million | Only::Routine) | None => FaultMix::All,
    };
    let only = arguments.only.and_then(|only| only.to_possible_value());
    let only = only.map_or_default(|only| format!(" ONLY={}", only.get_name()));
    let only = if let FaultMix::OnlySentinels(count) = fault_mix { format!("{only} FAILOVERS={count}") } else { only };
    let minutes = arguments.minutes;
    let settings: Vec<String> = arguments.settings.iter().map(|(key, value)| format!(" SET={key}={value}")).collect();

    let repeat = format!("make torture MINUTES={minutes} SEED={seed} SERVER={name}{only}{size}{}", settings.concat());
    println!("{repeat}");
    let setting = Setting {
        seed,
        minutes,
        commit: first_line("git", &["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty"]),
        machine: machine(),
        date: first_line("date", &["--utc", "+%Y-%m-%d %H:%M"]),
        repeat,
        ..Setting::default()
    };
    let mut report = Report { setting, ..Report::default() };

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build();
    let run_options = RunOptions {
        minutes,
        seed,
        kind,
        proxy,
        former_proxy: arguments.former_proxy,
        fault_mix,
        load: arguments.load,
        first_round: arguments.round,
        events: arguments.events,
        settings: arguments.settings,
    };
    let run = run_and_report(arguments.only, arguments.locks, &run_options, &mut report);
    let (text, outcome) = runtime.expect("a runtime can be made").block_on(run);
    println!("\n{text}");
    save_report(&text, &only, name);
    ExitCode::from(outcome as u8)
}

/// The file is named after the variables in `only`, and the server.
fn save_report(text: &str, only: &str, server: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("results");
    let kind: Vec<&str> = only.split(' ').filter_map(|word| Some(word.split_once('=')?.1)).chain([server]).collect();
    let file = folder.join(kind.join("-")).with_extension("md");
    let written = std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(&file, text));
    written.unwrap_or_else(|error| panic!("{} cannot be written: {error}", file.display()));
    println!("written to {}", file.display());
}

/// Returns the report's text, and the outcome.
async fn run_and_report(
    only: Option<Only>,
    locks: u32,
    options: &RunOptions,
    report: &mut Report,
) -> (String, Outcome) {
    let span = Duration::from_secs(60 * options.minutes);
    match only {
        Some(Only::Crowd) => {
            let (findings, has_passed) = crowd::run(options, locks as usize).await;
            let outcome = Outcome::passed_if(has_passed);
            (head("Many locks", &report.setting, outcome) + &findings, outcome)
        }
        Some(Only::Million) => {
            let (findings, has_passed) = million::run(options, locks as usize).await;
            let outcome = Outcome::passed_if(has_passed);
            (head("A million locks", &report.setting, outcome) + &findings, outcome)
        }
        Some(Only::Routine) => {
            let (findings, outcome) = Box::pin(routine::run(options, span)).await;
            (head(routine::TITLE, &report.setting, outcome) + &findings, outcome)
        }
        // The routine guarantees are those of this release with its default settings.
        None if options.settings.is_empty() && options.former_proxy.is_none() => {
            Box::pin(run_both_parts(options, span / 3, report)).await
        }
        _ => {
            Box::pin(run::run(options, report)).await;
            (report.markdown(), Outcome::passed_if(report.violations.is_empty()))
        }
    }
}

fn head(title: &str, setting: &Setting, outcome: Outcome) -> String {
    let Setting { date, commit, machine, repeat, .. } = setting;
    let verdict = match outcome {
        Outcome::Passed => "Passed",
        Outcome::Failed => "FAILED",
        Outcome::NotJudged => "Not judged: the machine was starved",
    };
    let flags =
        std::env::var("REDLOCK_TEST_SERVER_ARGUMENTS").map_or_default(|flags| format!("- servers: `{flags}`\n"));
    let head = format!("# {title}, {date} UTC\n\n**{verdict}.**\n\n- commit: {commit}\n- machine: {machine}\n");
    format!("{head}- again: `{repeat}`\n{flags}")
}

/// Runs the routine part for `span`, and random faults for the rest of the time.
async fn run_both_parts(options: &RunOptions, span: Duration, report: &mut Report) -> (String, Outcome) {
    let (findings, outcome) = routine::run(options, span).await;
    let rest = RunOptions { minutes: options.minutes - span.as_secs() / 60, ..options.clone() };
    run::run(&rest, report).await;

    report.was_starved = outcome == Outcome::NotJudged;
    if outcome == Outcome::Failed {
        report.violations.push(format!("a client was harmed: see \"{}\" below", routine::TITLE));
    }
    let outcome = if report.violations.is_empty() { outcome } else { Outcome::Failed };
    (format!("{}\n## {}\n\n{findings}", report.markdown(), routine::TITLE), outcome)
}

/// Runs the test that restarts the primaries one after another under load, with one proxy whose defaults are overridden
/// by `settings`. The clients have their own thread, because killing or starting a server blocks the calling thread.
#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn restart_all(kind: Kind, proxy: &Path, settings: &[(String, String)]) -> ExitCode {
    println!("{kind}, {}", machine());
    let mut fleet = Fleet::start(kind, 3).await;
    let options = ProxyOptions::new(fleet.addresses()).set("max_ttl_ms", rolling::HOUR).await_ready();
    let proxy =
        Proxy::start(proxy, settings.iter().fold(options, |options, (key, value)| options.set(key, value))).await;
    let load = rolling::Load { locks: 100_000, clients: 1_000, before: Duration::from_secs(10) };
    println!("{}", rolling::restart_all(&mut fleet, &proxy, load).await);
    ExitCode::SUCCESS
}

/// Describes the number of cores and the load average at the start.
fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    format!("{cores} cores, load {} when it began", load.split(' ').next().unwrap_or("?"))
}

/// The first line that a program prints.
fn first_line(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or("unknown").to_owned()
}

/// Returns the variables of `make torture` that repeat the run's size and first round.
fn size_variables(arguments: &Arguments) -> String {
    let size = match arguments.only {
        Some(Only::Crowd | Only::Million) => format!(" LOCKS={}", arguments.locks),
        _ if arguments.load < 100 => format!(" LOAD={}", arguments.load),
        _ => String::new(),
    };
    if arguments.round == 0 { size } else { format!("{size} ROUND={}", arguments.round) }
}
