//! The cost of each command and option, at the usual size and at ten times that.

mod tasks;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use support::Value;
use support::resp::encode_command;

use self::tasks::{LARGE, MAX_TTL_MS, PLAIN, Task, USUAL};
use super::{Plan, primaries};
use crate::load::{Pace, Work};
use crate::numbers::grouped;
use crate::packages::Packages;
use crate::results::{Section, markdown};
use crate::series::{Processor, Run, Series};
use crate::stand::{Parts, Stand};
use crate::steps::Steps;

/// How many of the plain locks that others hold are requested together.
const PLAIN_PIPELINE: usize = 100;

/// Measures each task beside plain locks, and reports its CPU time as a multiple of theirs. The packages are installed in
/// `packages`, or in a temporary folder.
pub fn measure(parts: &Parts, plan: &Plan, packages: Option<&Path>) -> Section {
    let mut parts = parts.clone();
    parts.settings.push(("max_ttl_ms".to_owned(), MAX_TTL_MS.to_string()));

    let clients = plan.connections.first().expect("a plan has connections").clients();
    let packages = Packages::install(packages);
    let mut title = String::new();
    let [usual, large] = [USUAL, LARGE].map(|size| {
        let stand = Stand::start(&parts);
        title = format!("Costs, {}", primaries(&stand));

        // A new set is young, and would refuse long locks.
        let mut cli = Cli { program: &parts.proxy, address: stand.proxy.address(), runs: 0 };
        cli.run("primaries begin --now --yes");
        stand.wait(hold(&stand, &size.held_shares(), clients));
        stand.wait(hold(&stand, &size.held_locks(), PLAIN_PIPELINE));

        let entrant = |(name, task)| (Series::new("costs", name, clients).against(PLAIN, clients), task);
        let entrants = size.tasks().into_iter().map(entrant).collect();
        let mut turn = 0;
        plan.take_turns(entrants, |task| {
            turn += 1;
            // A failed step may leave a lock behind, which must not fail the later rows too.
            let with_fresh_keys = |commands: &str| commands.replace("job:", &format!("job-{turn}:"));

            match task {
                Task::Crowd(commands) => send(&stand, Steps::new(clients, &with_fresh_keys(commands)), plan),
                Task::Alone(commands) => send(&stand, Steps::new(1, &with_fresh_keys(commands)), plan),
                Task::Cli(arguments) => timed(&stand, || cli.repeat(arguments, plan.span)),
                Task::Package(driver, order) => {
                    let mut driver = packages.start(driver, &stand.proxy.address());
                    driver.repeat(order, clients, plan.span / 2);
                    timed(&stand, || driver.repeat(order, clients, plan.span))
                }
            }
        })
    });

    let headings = ["task", "a second", "proxy", "primaries", "large: a second", "proxy", "primaries"];
    let rows = usual
        .iter()
        .zip(&large)
        .map(|(one, other)| [std::slice::from_ref(&one.by), &cells(one, &usual), &cells(other, &large)].concat());
    Section { text: markdown(&headings, rows), ..Section::titled(title, [usual, large].concat()) }
}

async fn hold(stand: &Stand, requests: &[String], in_flight: usize) {
    let encode = |request: &String| encode_command(&request.split(' ').collect::<Vec<_>>());
    let mut client = stand.proxy.connect().await;
    for pipeline in requests.chunks(in_flight) {
        client.send_raw(pipeline.iter().flat_map(encode).collect::<Vec<u8>>()).await;
        let replies = client.read_replies(pipeline.len()).await;
        assert!(replies.iter().all(|reply| matches!(reply, Value::Array(_))), "{replies:?}");
    }
}

fn send(stand: &Stand, mut steps: Steps, plan: &Plan) -> Run {
    let mut lines = stand.lines(steps.clients());
    let began = Instant::now();
    let (measured, processor) = stand.measure(&mut steps, &mut lines, &plan.load(Pace::Closed));

    // A slow task may end only after the span, so the rate is that of the whole run.
    let rate = measured.operations as f64 / began.elapsed().as_secs_f64();
    Run { failures: measured.failures, first_failure: measured.first_failure, processor, ..Run::of_rate(rate) }
}

/// The subcommands, as clients of the proxy at `address`.
struct Cli<'a> {
    program: &'a Path,
    address: String,
    runs: usize,
}

impl Cli<'_> {
    /// Returns the number of runs.
    fn repeat(&mut self, arguments: &str, span: Duration) -> usize {
        let began = Instant::now();
        let first = self.runs;
        while began.elapsed() < span {
            self.run(arguments);
        }
        self.runs - first
    }

    fn run(&mut self, arguments: &str) {
        self.runs += 1;
        let mut command = Command::new(self.program);
        command.args(arguments.replace('%', &self.runs.to_string()).split(' '));
        command.env("REDLOCK_PROXY_URL", &self.address).stdout(Stdio::null());

        let output = command.output().expect("it starts");
        assert!(output.status.success(), "{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Measures `work`, which returns the number of its operations.
fn timed(stand: &Stand, work: impl FnOnce() -> usize) -> Run {
    let (before, began) = (stand.used(), Instant::now());
    let count = work() as f64;

    let after = stand.used();
    let each = |time: Duration| time.as_secs_f64() * 1e6 / count;
    let processor = Processor {
        client_us: f64::NAN,
        proxy_us: each(after.proxy.saturating_sub(before.proxy)),
        primaries_us: each(after.primaries.saturating_sub(before.primaries)),
    };
    Run { processor, ..Run::of_rate(count / began.elapsed().as_secs_f64()) }
}

fn cells(series: &Series, all: &[Series]) -> [String; 3] {
    let plain = series.base(all).expect("plain locks are measured");
    let multiple = |time: fn(&Processor) -> f64| {
        let median = series.ratios(plain, |run| time(&run.processor)).median;
        if median < 10.0 { format!("{median:.1}") } else { grouped(median) }
    };
    let rate = grouped(series.spread(|run| run.per_second).median);
    [rate, multiple(|used| used.proxy_us), multiple(|used| used.primaries_us)]
}
