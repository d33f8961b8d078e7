//! `redlock-proxy history`: shows who held a lock, from the logs of all proxies.

mod holds;
mod span;

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use memchr::memmem;
use serde_json::Value;

use self::holds::{Hold, holds, holds_at};
use super::proxy::{printable, table};
use super::{Exit, log, print};
use crate::command::reason;

const AFTER_HELP: &str = "\
The proxies must have `log.format: json`, and the lock's name in `log.history`. Times are those of the local time zone.

Example:
  redlock-proxy history --at 03:12 billing proxy-*.log";

/// The arguments of `redlock-proxy history`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct HistoryArgs {
    /// The lock's name
    #[arg(value_name = "KEY")]
    key: String,
    /// The logs of all proxies, or - for standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Show only the holds at this time: the last 03:12, '2027-01-09 03:12:30', 2027-01-09T02:12:30Z, or a Unix
    /// time. It stands for its whole minute or second
    #[arg(long, value_name = "TIME", value_parser = span::parse)]
    at: Option<RangeInclusive<i64>>,
    /// Print one JSON object for each hold
    #[arg(long)]
    json: bool,
}

/// Runs `redlock-proxy history`.
pub(super) fn run(args: &HistoryArgs) -> Exit {
    let lines = match read_all(args) {
        Ok(lines) => lines,
        Err(problem) => {
            log(format_args!("redlock-proxy history: {problem}"));
            return Exit::Usage;
        }
    };

    let mut found = holds(lines);
    let first_ms = found.iter().map(Hold::began_ms).min().unwrap_or_default();
    let last_ms = found.iter().map(Hold::until_ms).max().unwrap_or_default();
    let mut presumed_ended = Vec::new();
    if let Some(at) = &args.at {
        (found, presumed_ended) = holds_at(found, at);
    }

    if args.json {
        for hold in &found {
            print(&format!("{}\n", hold.to_json(&presumed_ended)));
        }
    } else if let Some(at) = args.at.as_ref().filter(|_| found.is_empty()) {
        let [from, to, first, last] = [*at.start(), *at.end(), first_ms, last_ms].map(shown);
        print(&format!("The logs show no hold from {from} to {to}. Their holds reach from {first} to {last}.\n"));
    } else {
        print(&table(["FROM", "UNTIL", "END", "OWNER", "CLIENT", "HOLD"], &found.iter().map(row).collect::<Vec<_>>()));
    }
    Exit::Done
}

/// Returns the lock's lines in all files. Without any, "nobody held it" would be a guess, so that is an error.
fn read_all(args: &HistoryArgs) -> Result<Vec<Value>, String> {
    let key = redlock_locks::log::text(args.key.as_bytes());
    let mut lines = Vec::new();
    for file in &args.files {
        read(file, &key, &mut lines).map_err(|error| format!("{}: {error}", file.display()))?;
    }

    if lines.is_empty() {
        let key = printable(key.as_bytes());
        return Err(format!("these logs have no history of {key}: check the name, and `log.history` at each proxy"));
    }
    Ok(lines)
}

/// Appends the history lines of `key` in one log.
fn read(file: &Path, key: &str, lines: &mut Vec<Value>) -> io::Result<()> {
    let input: Box<dyn BufRead> =
        if file == "-" { Box::new(io::stdin().lock()) } else { Box::new(BufReader::new(File::open(file)?)) };
    let needle = format!("\"key\":{}", Value::from(key));
    let needle = memmem::Finder::new(&needle);

    let mut has_text = false;
    let mut has_json = false;
    for line in input.split(b'\n') {
        let line = line?;
        has_text |= !line.trim_ascii().is_empty();
        if has_json && needle.find(&line).is_none() {
            continue;
        }

        let Some(fields) = fields_in(&line) else { continue };
        has_json = true;
        if fields["key"] == key && fields["hold"].is_string() {
            lines.push(fields);
        }
    }

    if has_text && !has_json {
        let remedy = "it needs the uncompressed UTF-8 output of a proxy with `log.format: json`";
        return Err(io::Error::other(format!("this is not a log that `history` can read: {remedy}")));
    }
    Ok(())
}

/// Returns the fields of a log line. journalctl, kubectl and Compose may put a prefix before it.
fn fields_in(line: &[u8]) -> Option<Value> {
    let mut line: Value = serde_json::from_slice(&line[memchr::memchr(b'{', line)?..]).ok()?;
    Some(line.get_mut("fields")?.take())
}

fn row(hold: &Hold) -> [String; 6] {
    let text = |line: &Value, name: &str| printable(line[name].as_str().unwrap_or("-").as_bytes());
    let latest = hold.until_ms();
    let is_known = hold.is_exact || hold.known_until_ms >= latest;
    let until = if is_known { shown(latest) } else { format!("{} to {}", shown(hold.known_until_ms), shown(latest)) };
    let owner = match reason::split(hold.first["owner"].as_str().unwrap_or("-").as_bytes()) {
        (name, Some(reason)) => format!("{} ({})", printable(name), printable(reason.as_bytes())),
        (name, None) => printable(name),
    };
    let client = text(&hold.first, "client");
    [shown(hold.began_ms()), until, text(&hold.last, "reason"), owner, client, text(&hold.first, "hold")]
}

fn shown(unix_ms: i64) -> String {
    let local = |time: Timestamp| TimeZone::system().to_datetime(time).strftime("%F %T%.3f").to_string();
    Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), local)
}
