//! The cost of each command and option, at the usual size and at ten times that.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use support::Value;
use support::resp::encode_command;

use super::{Plan, primaries};
use crate::load::Pace;
use crate::numbers::grouped;
use crate::packages::{DRIVERS, Packages};
use crate::results::{Section, markdown};
use crate::series::{Processor, Run, Series};
use crate::stand::{Parts, Stand};
use crate::steps::Steps;

const CLIENTS: usize = 64;
const PLAIN: &str = "`RLOCK` and `RUNLOCK`";
const USUAL: Size = Size { held: 5_000, permits: 100, keys: 6 };
const LARGE: Size = Size { held: 50_000, permits: 1_000, keys: 60 };
/// The held locks outlast any plan.
const HELD_TTL_MS: &str = "3600000";

#[derive(Clone, Copy)]
struct Size {
    /// The locks that others hold meanwhile.
    held: usize,
    permits: usize,
    /// The keys of an `RMLOCK`.
    keys: usize,
}

/// What a row repeats.
enum Task {
    /// This many clients send these [`Steps`].
    Protocol(usize, String),
    /// The command line, with these arguments.
    Cli(&'static str),
    /// The command of a package's driver, and what it is told.
    Package(&'static str, &'static str),
}

/// Measures each task beside plain locks, and reports its CPU time as a multiple of theirs.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let mut parts = parts.clone();
    parts.settings.push(("max_ttl_ms".to_owned(), HELD_TTL_MS.to_owned()));

    let packages = Packages::install();
    let mut title = String::new();
    let [usual, large] = [USUAL, LARGE].map(|size| {
        let stand = Stand::start(&parts);
        title = format!("Costs, {}", primaries(&stand));
        stand.wait(hold(&stand, size.held));

        let own = tasks(size).into_iter().map(|(name, task)| (name.to_owned(), task));
        let entrant = |(name, task)| (Series::new("costs", name, CLIENTS).against(PLAIN, CLIENTS), task);
        plan.take_turns(own.chain(package_tasks()).map(entrant).collect(), |task| {
            run(task, &stand, &parts, &packages, plan)
        })
    });

    let headings = ["task", "a second", "proxy", "primaries", "large: a second", "proxy", "primaries"];
    let rows = usual
        .iter()
        .zip(&large)
        .map(|(one, other)| [std::slice::from_ref(&one.by), &cells(one, &usual), &cells(other, &large)].concat());
    Section { text: markdown(&headings, rows), ..Section::titled(title, [usual, large].concat()) }
}

/// The rows with `OWNER` cost what the packages send.
fn tasks(Size { permits, keys, .. }: Size) -> Vec<(&'static str, Task)> {
    let crowd = |commands: &str| Task::Protocol(CLIENTS, commands.to_owned());
    let alone = |commands: &str| Task::Protocol(1, commands.to_owned());
    let owned = |options: &str| crowd(&format!("RLOCK job:% 30000 OWNER host#% {options}; RUNLOCK job:% TOKEN"));
    let keys = (0..keys).fold(keys.to_string(), |list, number| format!("{list} job:%:{number}"));

    vec![
        (PLAIN, crowd("RLOCK job:% 30000; RUNLOCK job:% TOKEN")),
        ("with `REXTEND` between", crowd("RLOCK job:% 30000; REXTEND job:% TOKEN 30000; RUNLOCK job:% TOKEN")),
        ("`OWNER WAIT`", owned("WAIT 1000")),
        ("`OWNER WAIT FENCE`", owned("WAIT 1000 FENCE")),
        ("`OWNER WAIT SHARED`", owned("WAIT 1000 SHARED")),
        ("`OWNER WAIT SESSION`", owned("WAIT 1000 SESSION")),
        ("`OWNER WAIT PERMITS n`", owned(&format!("WAIT 1000 PERMITS {permits}"))),
        ("`OWNER TAKEOVER WAIT PERMITS n`", owned(&format!("TAKEOVER WAIT 1000 PERMITS {permits}"))),
        (
            "`RMLOCK` and `RMUNLOCK`",
            crowd(&format!("RMLOCK {keys} 30000 OWNER host#% WAIT 1000; RMUNLOCK {keys} TOKEN")),
        ),
        ("`RINSPECT`, held", crowd("RINSPECT held:%")),
        ("`RINSPECT`, free", crowd("RINSPECT job:%")),
        ("`RLOCKS`, one client", alone("RLOCKS")),
        ("`RLOCKS MATCH`, one client", alone("RLOCKS MATCH held:7")),
        ("`RLOCKS OWNER`, one client", alone("RLOCKS OWNER host-7")),
        ("`RPRIMARIES`", crowd("RPRIMARIES")),
        ("`redlock-proxy run`", Task::Cli("run job -- true")),
        ("`redlock-proxy locks KEY`", Task::Cli("locks held:7")),
        ("`redlock-proxy primaries`", Task::Cli("primaries")),
    ]
}

fn package_tasks() -> impl Iterator<Item = (String, Task)> {
    const ORDERS: [(&str, &str); 3] = [
        ("a lock", "take JOB job:% 30000 exclusive 10000"),
        ("a permit", "take JOB job:% 30000 permits 10000"),
        ("`leader`, vacant", "leader JOB job:%"),
    ];
    DRIVERS.into_iter().flat_map(|(package, driver)| {
        ORDERS.map(|(name, order)| (format!("{package}: {name}"), Task::Package(driver, order)))
    })
}

async fn hold(stand: &Stand, count: usize) {
    const PIPELINE: usize = 100;

    let mut client = stand.proxy.connect().await;
    for first in (0..count).step_by(PIPELINE) {
        let request = |n| encode_command(&["RLOCK", &format!("held:{n}"), HELD_TTL_MS, "OWNER", &format!("host-{n}")]);
        client.send_raw((first..first + PIPELINE).flat_map(request).collect::<Vec<u8>>()).await;
        let replies = client.read_replies(PIPELINE).await;
        assert!(replies.iter().all(|reply| matches!(reply, Value::Array(_))), "{replies:?}");
    }
}

fn run(task: &Task, stand: &Stand, parts: &Parts, packages: &Packages, plan: &Plan) -> Run {
    match task {
        Task::Protocol(clients, commands) => {
            let mut steps = Steps::new(*clients, commands);
            let (measured, processor) = stand.measure(&mut steps, &mut stand.lines(*clients), &plan.load(Pace::Closed));
            // A task that takes longer than the span has no latencies, and is still a result.
            let rate = if measured.per_second > 0.0 { measured.per_second } else { f64::NAN };
            Run { failures: measured.failures, first_failure: measured.first_failure, processor, ..Run::of_rate(rate) }
        }
        Task::Cli(arguments) => {
            let mut command = Command::new(&parts.proxy);
            let mut words = arguments.split(' ');
            command.args(words.next()).args(["--via", &stand.proxy.address()]).args(words);
            timed(stand, || repeat(command.stdout(Stdio::null()), plan.span))
        }
        Task::Package(driver, order) => {
            let mut driver = packages.start(driver, &stand.proxy.address());
            driver.repeat(order, CLIENTS, plan.span / 2);
            timed(stand, || driver.repeat(order, CLIENTS, plan.span))
        }
    }
}

fn repeat(command: &mut Command, span: Duration) -> usize {
    let began = Instant::now();
    let mut count = 0;
    while began.elapsed() < span {
        assert!(command.status().expect("it starts").success(), "{command:?} has failed");
        count += 1;
    }
    count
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
