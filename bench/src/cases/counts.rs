//! Costs that do not depend on the machine's load: the primaries' commands and the proxy's system calls per lock and
//! release, and the instructions of the core paths.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::Plan;
use crate::connections::Connections;
use crate::instructions;
use crate::lines::Lines;
use crate::load::{Load, Pace};
use crate::numbers::grouped;
use crate::pairs::{Pairs, Verb};
use crate::paths;
use crate::results::{Section, markdown};
use crate::stand::{Parts, Stand, TTL_MS};
use crate::trace::Trace;

/// The number of calls of each Redis command or system call, by name.
type Counts = BTreeMap<String, f64>;

/// One column of a report table: a workload's title, and its calls per acquisition and release of a lock.
struct Column {
    title: String,
    counts: Counts,
}

/// Proxy settings that lengthen its timeouts, because `strace` and callgrind slow the proxy down.
const LONG_TIMEOUTS: [(&str, &str); 2] = [("node_timeout_ms", "3000"), ("silence_timeout_ms", "10000")];

/// Starts primaries and a proxy, and counts the Redis commands, system calls and instructions per uncontended lock and
/// release. System calls are counted only if `strace` may attach to the proxy. `former` is an earlier proxy build with
/// which to compare the instructions.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    let long_timeouts = LONG_TIMEOUTS.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let settings = parts.settings.iter().cloned().chain(long_timeouts).collect();
    let parts = Parts { settings, ..parts.clone() };
    let stand = &Stand::start(&parts);
    let load = plan.load(Pace::Closed);
    let layouts = ["1", "64", "1x64"].map(|text| text.parse::<Connections>().expect("connections"));
    let commands: Vec<Column> = layouts
        .into_iter()
        .map(|on| (on, Verb::Plain))
        .chain([(layouts[1], Verb::Fence)])
        .map(|(on, verb)| Column { title: title(on, verb), counts: commands(stand, on, verb, &load) })
        .collect();
    let calls: Result<Vec<Column>, String> = layouts
        .into_iter()
        .map(|on| Ok(Column { title: title(on, Verb::Plain), counts: system_calls(stand, on, &load)? }))
        .collect();
    let mut text = format!(
        "Commands on each primary for one lock and its release, those that scripts run among them:\n\n{}",
        table("command", &commands)
    );
    // Writing to a string cannot fail.
    let _ = match &calls {
        Ok(calls) => write!(
            text,
            "\nSystem calls of the proxy for one lock and its release. It is slow while it is traced, so that more comes together \
             on many connections than otherwise:\n\n{}",
            table("call", calls)
        ),
        Err(reason) => writeln!(text, "\n- not counted: system calls of the proxy: {reason}"),
    };
    let instructions = instructions::count(&paths::all());
    let _ = match &instructions {
        Ok(all) => {
            let rows = all.iter().map(|(path, count)| vec![path.clone(), format!("{count:.0}")]);
            write!(
                text,
                "\nInstructions of the core paths (callgrind):\n\n{}",
                markdown(&["path", "instructions"], rows)
            )
        }
        Err(reason) => writeln!(text, "\n- not counted: instructions: {reason}"),
    };
    if instructions.is_ok() && calls.is_ok() {
        text += &whole_proxy(&parts, former);
    }
    Section { title: "Counts, distinct keys".into(), text, ..Section::default() }
}

fn whole_proxy(parts: &Parts, former: Option<&Path>) -> String {
    let mut rows = Vec::new();
    for (name, proxy) in [("proxy", &*parts.proxy)].into_iter().chain(former.map(|former| ("former proxy", former))) {
        for clients in [1, 64] {
            let counted = instructions::of_pair(&Parts { proxy: proxy.to_owned(), ..parts.clone() }, clients);
            let [instructions, allocations] = counted.expect("callgrind counts");
            rows.push(vec![name.to_owned(), clients.to_string(), grouped(instructions), format!("{allocations:.1}")]);
        }
    }
    let table = markdown(&["by", "connections", "instructions", "allocations"], rows);
    format!("\nThe whole proxy for one lock and its release, where all clients ask at once (callgrind):\n\n{table}")
}

fn title(on: Connections, verb: Verb) -> String {
    format!("{on}{}", if verb == Verb::Fence { ", FENCE" } else { "" })
}

/// Has clients lock and release through the proxy, and returns the number of completed lock-and-release pairs. Panics
/// if one fails, since that would distort the counts per pair.
fn pairs(stand: &Stand, lines: &mut Lines, on: Connections, verb: Verb, load: &Load) -> f64 {
    eprintln!("counts: {}", title(on, verb));
    let mut pairs = Pairs::new(on.clients(), verb, TTL_MS);
    let (measured, _) = stand.measure(&mut pairs, lines, load);
    assert_eq!(measured.failures, 0, "{:?}", measured.first_failure);
    measured.operations as f64
}

/// Runs a lock workload, and returns how often a primary executes each Redis command per lock and release, averaged
/// over the primaries.
fn commands(stand: &Stand, on: Connections, verb: Verb, load: &Load) -> Counts {
    let counted = || settled(|| counted(stand));
    let before = counted();
    let divisor = pairs(stand, &mut stand.lines(on.count), on, verb, load) * stand.fleet.len() as f64;
    let mut counts = counted();
    for (command, calls) in &mut counts {
        *calls = (*calls - before.get(command).unwrap_or(&0.0)) / divisor;
    }
    counts.retain(|_, calls| *calls > 0.0);
    counts
}

/// Returns the call count of each command in `INFO commandstats`, summed over all primaries and excluding `INFO`
/// itself.
fn counted(stand: &Stand) -> Counts {
    let mut sum = Counts::new();
    for server in stand.fleet.iter() {
        let shown = stand.wait(server.command(&["INFO", "commandstats"])).text();
        for (command, calls) in commands_of(&shown) {
            *sum.entry(command).or_default() += calls;
        }
    }
    sum.remove("info");
    sum
}

/// Polls `count`, which reads the primaries' command statistics, until the counts of lock and release commands stop
/// changing: a primary outside the quorum may still be processing earlier locks. The proxy's health checks are ignored.
fn settled(count: impl Fn() -> Counts) -> Counts {
    const QUIET: Duration = Duration::from_millis(50);
    const TIMEOUT: Duration = Duration::from_secs(30);
    let began = Instant::now();
    let mut before = count();
    loop {
        thread::sleep(QUIET);
        let now = count();
        if ["set", "evalsha", "delifeq", "delex"].iter().all(|command| now.get(*command) == before.get(*command)) {
            return now;
        }
        assert!(began.elapsed() < TIMEOUT, "commands still arrive after {TIMEOUT:?}");
        before = now;
    }
}

/// Parses the output of `INFO commandstats` into each command's name and number of calls.
fn commands_of(info: &str) -> impl Iterator<Item = (String, f64)> {
    info.lines().filter_map(|line| {
        let (command, shown) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((command.to_owned(), shown.split(',').next()?.parse().ok()?))
    })
}

fn system_calls(stand: &Stand, on: Connections, load: &Load) -> Result<Counts, String> {
    let mut lines = stand.lines(on.count);
    let trace = Trace::of(stand.proxy.id())?;
    let divisor = pairs(stand, &mut lines, on, Verb::Plain, load);
    let calls = trace.end()?;
    Ok(calls.into_iter().map(|(call, count)| (call, count as f64 / divisor)).collect())
}

/// Formats a Markdown table with one row per command or system call, and a row for the total. Rare ones are merged into
/// one row. `what` is the heading of the first column.
fn table(what: &str, columns: &[Column]) -> String {
    const RARE: f64 = 0.005;
    let mut names: Vec<&String> = columns.iter().flat_map(|column| column.counts.keys()).collect();
    names.sort();
    names.dedup();
    let most = |name: &str| columns.iter().filter_map(|column| column.counts.get(name)).copied().fold(0.0, f64::max);
    names.retain(|name| most(name) >= RARE);
    let row = |name: &str, count: &dyn Fn(&Column) -> f64| {
        [name.to_owned()].into_iter().chain(columns.iter().map(|column| format!("{:.2}", count(column)))).collect()
    };
    let count = |column: &Column, name: &String| column.counts.get(name).copied().unwrap_or_default();
    let mut rows: Vec<Vec<String>> = names.iter().map(|name| row(name, &|column| count(column, name))).collect();
    let frequent = |column: &Column| names.iter().map(|name| count(column, name)).sum::<f64>();
    rows.push(row("others", &|column| column.counts.values().sum::<f64>() - frequent(column)));
    rows.push(row("all", &|column| column.counts.values().sum()));
    let headings: Vec<&str> = [what].into_iter().chain(columns.iter().map(|column| &column.title[..])).collect();
    markdown(&headings, rows)
}
