//! Benchmarks locks and the relay against baselines, libraries and other proxies:
//! `cargo run --release -p bench -- --help`.
//!
//! The Markdown report goes to stdout and bench/REPORT.md; progress goes to stderr.

use std::env;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use bench::cases::{
    Contestant, Plan, adopted, aims, cluster, contended, costs, crowd, dead, distinct, etcd, keeping, memory, overload,
    peers, redisson, relay, renewals, routine, sites, trouble,
};
use bench::connections::Connections;
use bench::front::Front;
use bench::machine::{Machine, uncommitted_changes};
use bench::panics::caught;
use bench::programs::{output, release_build};
use bench::report;
use bench::results::Section;
use bench::stand::{Parts, Stand};
use clap::{Parser, ValueEnum};
use support::Kind;

/// Measures redlock-proxy.
#[derive(Parser)]
struct Arguments {
    /// The cases to measure and update in the report [default: all]
    #[arg(long = "case", value_name = "CASE")]
    cases: Vec<Case>,
    /// Connections to the proxy; 1x64 is one with 64 requests in flight [default: 1,16,64,1x64,256,1000 for distinct
    /// keys, 64,1x64 elsewhere]
    #[arg(long, value_delimiter = ',')]
    connections: Vec<Connections>,
    /// Numbers of clients that contend for one lock
    #[arg(long, value_delimiter = ',', default_value = "1,4,16,64,256", value_parser = clap::value_parser!(u16).range(1..))]
    waiters: Vec<u16>,
    /// For `routine`: the number of failures of each kind
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u8).range(1..=18))]
    failures: u8,
    /// Run only this contestant, for profiling
    #[arg(long, requires = "print_only")]
    only: Option<Contestant>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// How long each contestant is measured per round
    #[arg(long, default_value_t = 1.5, value_parser = seconds)]
    seconds: f64,
    /// Number of primaries
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    primaries: u8,
    /// The proxy's binary [default: a release build of these sources]
    #[arg(long)]
    proxy: Option<PathBuf>,
    /// Another build of the proxy, with which `aims`, `adopted` and `contended` compare it
    #[arg(long)]
    former: Option<PathBuf>,
    /// For `costs`: install the client packages in this folder, or reuse those that are there [default: a temporary folder]
    #[arg(long, value_name = "FOLDER")]
    packages: Option<PathBuf>,
    /// A setting of the proxy, such as `links_per_primary=2`
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// Print the report, write no file
    #[arg(long)]
    print_only: bool,
    /// The report
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/REPORT.md"))]
    into: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Case {
    /// Lock and release, each client a key of its own
    Distinct,
    /// TCP and a Unix socket, against the fastest library and an earlier build
    Aims,
    /// One key that all clients wait for
    Contended,
    /// Each command and option, at the usual size and at ten times that
    Costs,
    /// The CPU time of REXTEND, and of renewing SESSION locks
    Renewals,
    /// SET … NX and a script that releases, on adopted keys
    Adopted,
    /// Redisson's lock through the proxy, on one server and as its Redlock
    Redisson,
    /// Members on a Redis Cluster, against standalone servers
    Cluster,
    /// One primary is unresponsive
    Dead,
    /// Other clients or the upstream misbehave
    Trouble,
    /// More requests than the primaries can serve
    Overload,
    /// Redlock libraries, for distinct keys and for one
    Peers,
    /// etcd: distinct keys, one key, and a server that is killed
    Etcd,
    /// Races and waiters at three sites, against etcd
    Sites,
    /// Dozens of rivals for one lock at three sites, against one server
    Crowd,
    /// Locks kept through troubles, with the proxy, etcd and redsync
    Keeping,
    /// Errors, lost and blocked locks while one server at a time fails, against etcd
    Routine,
    /// GET through the proxy, a raw copy and other proxies
    Relay,
    /// Bytes of idle and of waiting clients
    Memory,
}

impl Arguments {
    fn plan(&self, connections: &[&str]) -> Plan {
        let known = |text: &&str| text.parse().expect("connections");
        let connections = match &self.connections[..] {
            [] => connections.iter().map(known).collect(),
            named => named.to_vec(),
        };
        let (rounds, span) = (self.rounds.into(), Duration::from_secs_f64(self.seconds));
        Plan { rounds, span, connections, only: self.only }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let parts = Parts {
        proxy: arguments.proxy.clone().unwrap_or_else(|| release_build("redlock-proxy", "redlock-proxy")),
        settings: arguments.settings.clone(),
        // The server that REDLOCK_TEST_SERVER names, or Redis.
        kind: Kind::any(),
        primaries: arguments.primaries.into(),
        bytes_per_second: None,
        storage: bench::etcd::Storage::Memory,
    };
    let stand = Stand::start(&parts);
    let changes = stand.wait(uncommitted_changes());
    if !changes.is_empty() && !arguments.print_only {
        eprintln!("a report needs a clean tree; commit these changes, or add --print-only:\n{changes}");
        return ExitCode::FAILURE;
    }
    let date = stand.wait(output("date", &["-u", "+%Y-%m-%d"], Stdio::null()));
    let machine = stand.wait(Machine::observed(&stand.fleet[0]));
    let command: Vec<String> = ["bench".into()].into_iter().chain(env::args().skip(1)).collect();
    drop(stand);
    let mut has_failed = false;
    for &case in if arguments.cases.is_empty() { Case::value_variants() } else { &arguments.cases } {
        let rounds = if matches!(case, Case::Sites | Case::Keeping | Case::Routine) {
            "one run"
        } else {
            &format!("{} rounds", arguments.rounds)
        };
        let origin = format!("{}, {}, {rounds}: `{}`\n\n", date.trim(), machine.line(), command.join(" "));
        let sections = caught(|| measure(case, &arguments, &parts)).unwrap_or_else(|reason| {
            println!("**{case:?} was not measured**: {reason}\n");
            has_failed = true;
            Vec::new()
        });
        for mut section in sections {
            has_failed |= !section.failures.is_empty();
            section.text.insert_str(0, &origin);
            println!("{section}");
            if !arguments.print_only {
                report::update(&arguments.into, &section);
            }
        }
    }
    ExitCode::from(u8::from(has_failed))
}

fn measure(case: Case, arguments: &Arguments, parts: &Parts) -> Vec<Section> {
    let plan = &arguments.plan(&["64", "1x64"]);
    let stand = || Stand::start(parts);
    let waiters: Vec<usize> = arguments.waiters.iter().map(|&waiters| waiters.into()).collect();
    match case {
        Case::Distinct => vec![distinct::measure(&stand(), &arguments.plan(&["1", "16", "64", "1x64", "256", "1000"]))],
        Case::Aims => vec![aims::measure(parts, plan, arguments.former.as_deref())],
        Case::Contended => vec![contended::measure(parts, plan, &waiters, arguments.former.as_deref())],
        Case::Costs => vec![costs::measure(parts, plan, arguments.packages.as_deref())],
        Case::Renewals => vec![renewals::measure(&stand(), plan)],
        Case::Adopted => vec![adopted::measure(parts, plan, arguments.former.as_deref())],
        Case::Redisson => vec![redisson::measure(parts, plan)],
        Case::Cluster => vec![cluster::measure(parts, &arguments.plan(&["1", "64", "1x64"]))],
        Case::Dead => vec![dead::measure(parts, plan)],
        Case::Trouble => vec![trouble::measure(parts, plan)],
        Case::Overload => vec![overload::measure(parts, plan)],
        Case::Peers => peers::measure(&stand(), plan),
        Case::Etcd => etcd::measure(parts, plan),
        Case::Sites => vec![sites::measure(parts, plan)],
        Case::Crowd => vec![crowd::measure(parts, plan)],
        Case::Keeping => vec![keeping::measure(parts)],
        Case::Routine => vec![routine::measure(parts, arguments.failures.into())],
        Case::Relay => vec![relay::measure(&Front::start(parts.kind, &parts.proxy), plan)],
        Case::Memory => vec![memory::measure(parts)],
    }
}

fn seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.05..=3600.0).contains(seconds)).ok_or("not between 0.05 and 3600")
}

fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("not like key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}
