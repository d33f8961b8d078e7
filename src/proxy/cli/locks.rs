//! `redlock-proxy locks` lists the locks held through any proxy.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::{
    IsTerminal, {self},
};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use redlock_locks::set::escaped;
use redlock_resp::Answer;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::args::{self, ProxiesArgs, VIA_HELP};
use super::proxy::{Fields, Proxy, duration, name, not_a_proxy, table, with_proxies};
use super::{Exit, print};
use crate::command::shown_name;

/// Timeout for listing locks, of which there may be many.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
const PATTERN_HELP: &str = "List only locks whose names match this glob pattern (*, ? and [ab])";

/// The arguments of `redlock-proxy locks`.
#[derive(Debug, Args)]
pub struct LocksArgs {
    /// List only the lock of this name
    #[arg(value_name = "KEY")]
    pub key: Option<OsString>,
    /// The proxies to connect to.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help = VIA_HELP)]
    pub via: Vec<String>,
    /// Use the proxy on this host that runs with this configuration file, and its password
    #[arg(long, value_name = "FILE", conflicts_with = "via")]
    pub config: Option<PathBuf>,
    /// Only locks whose names match.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*", help = PATTERN_HELP)]
    pub pattern: OsString,
    /// Maximum number of locks to list
    #[arg(long, value_name = "N", default_value_t = crate::limits::LISTED_LOCKS_DEFAULT)]
    pub count: usize,
    /// Print one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Refresh the list at this interval, until Ctrl-C
    #[arg(long, value_name = "TIME", value_parser = args::duration, num_args = 0..=1, default_missing_value = "2s")]
    pub watch: Option<Duration>,
}

/// Prints the held locks, once or, with `--watch`, repeatedly.
pub(super) fn list(args: &LocksArgs) -> Exit {
    let mut selected = ProxiesArgs { via: args.via.clone(), config: args.config.clone(), ..ProxiesArgs::default() };
    let mut pattern = name(&args.pattern).to_vec();
    let is_unselected = args.via.is_empty() && args.config.is_none();
    match args.key.as_deref().map(|key| (key, key.to_str())) {
        Some((_, Some(word))) if is_unselected && is_address(word) => {
            selected.via = word.split(',').map(str::to_owned).collect();
        }
        Some((key, _)) => pattern = escaped(name(key)),
        None => {}
    }

    with_proxies(&selected, async |proxies| {
        loop {
            let mut proxy = Proxy::connect(proxies.choose().await).await?;
            let locks = list_locks(&mut proxy, b"MATCH", &pattern, args.count).await?;
            let locks = fields_of(&locks)?;
            let shown = if args.json {
                as_json(&locks)
            } else if locks.is_empty() && pattern != b"*" {
                format!("No held lock matches {}.\n", shown_name(&pattern))
            } else {
                let advice = if is_partial(&locks) { "Narrow it with --match, or raise --count.\n" } else { "" };
                as_table(&locks, HolderLabel::Short) + advice
            };
            let is_page = args.watch.is_some() && !args.json && io::stdout().is_terminal();
            print(&format!("{}{shown}", if is_page { CLEAR } else { "" }));
            match args.watch {
                Some(pause) => sleep(pause).await,
                None => return Ok(Exit::Done),
            }
        }
    })
}

/// Whether an argument names a proxy, as with the other subcommands. `host:4711` is more likely a lock.
fn is_address(word: &str) -> bool {
    let first = word.split(',').next().unwrap_or(word);
    let has_scheme = ["redis://", "rediss://", "unix:", "localhost:"].iter().any(|scheme| first.starts_with(scheme));
    has_scheme || first.parse::<SocketAddr>().is_ok() || first.ends_with(":6379")
}

/// Runs `RLOCKS` with the option `selector`, which takes `pattern`.
pub(super) async fn list_locks(
    proxy: &mut Proxy,
    selector: &[u8],
    pattern: &[u8],
    count: usize,
) -> io::Result<Vec<Answer>> {
    let count = count.to_string();
    match proxy.ask(&[b"RLOCKS", selector, pattern, b"COUNT", count.as_bytes(), b"DETAILS"], LIST_TIMEOUT).await? {
        Answer::Array(locks) => Ok(locks),
        _ => Err(not_a_proxy()),
    }
}

pub(super) fn fields_of(locks: &[Answer]) -> io::Result<Vec<Fields<'_>>> {
    locks.iter().map(Fields::of).collect()
}

pub(super) fn is_partial(locks: &[Fields<'_>]) -> bool {
    locks.iter().any(|lock| lock.number("partial").is_some())
}

/// How a table names a holder that has an owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HolderLabel {
    Short,
    WithId,
}

/// Formats one line for each holder. Locks with waiters come first, and show them once.
pub(super) fn as_table(locks: &[Fields<'_>], label: HolderLabel) -> String {
    if locks.is_empty() {
        return "No lock is held.\n".to_owned();
    }

    let mut holders = locks.to_vec();
    holders.sort_by_cached_key(|lock| (lock.bytes("key"), Reverse(lock.number("age"))));
    let mut by_lock: Vec<_> = holders.chunk_by(|one, other| one.bytes("key") == other.bytes("key")).collect();
    by_lock.sort_by_key(|holders| Reverse(holders[0].number("all_waiters")));
    let numbered = by_lock.iter().flat_map(|holders| holders.iter().enumerate());
    let lines: Vec<_> = numbered.map(|(index, holder)| line(*holder, label, index == 0)).collect();

    let last = if locks.iter().any(|lock| lock.bytes("reason").is_some()) { "REASON" } else { "" };
    let mut text = table(["LOCK", "MODE", "HOLDER", "CLIENT", "HELD FOR", "ENDS IN", "WAITING", "NEXT", last], &lines);
    let noun = if by_lock.len() == 1 { "lock" } else { "locks" };
    let with = if lines.len() > by_lock.len() { format!(" with {} holders", lines.len()) } else { String::new() };
    let more = if locks.iter().any(|lock| lock.number("incomplete").is_some()) {
        " The list is incomplete: the set may have lost data, and this is what any member still has."
    } else {
        ""
    };
    let cut = if is_partial(locks) { " The list is partial: there may be more." } else { "" };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "\n{} {noun}{with}.{more}{cut}", by_lock.len());
    text
}

fn line(lock: Fields<'_>, label: HolderLabel, shows_waiters: bool) -> [String; 9] {
    let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let holder = match lock.bytes("owner") {
        Some(owner) if label == HolderLabel::WithId => format!("{} {}", lock.text("holder"), shown_name(owner)),
        Some(owner) => shown_name(owner),
        None => lock.text("holder"),
    };
    let waiting = lock.number("all_waiters").unwrap_or(0).to_string();
    let next = or_none(first_waiters(lock).map(|waiter| shown_name(waiter)).collect::<Vec<_>>().join(", "));
    let (waiting, next) = if shows_waiters { (waiting, next) } else { Default::default() };

    [
        lock.bytes("key").map_or_default(|key| shown_name(key)),
        lock.text("mode"),
        holder,
        or_none(lock.text("client")),
        or_none(lock.number("age").map_or_default(duration)),
        lock.number("ttl").map_or("never".to_owned(), duration),
        waiting,
        next,
        lock.text("reason"),
    ]
}

fn first_waiters(lock: Fields<'_>) -> impl Iterator<Item = &Bytes> {
    lock.list("first_waiters").iter().filter_map(|name| if let Answer::Bulk(name) = name { Some(name) } else { None })
}

/// Formats the locks as a single line of JSON, so that a program can read `--watch` output line by line.
fn as_json(locks: &[Fields<'_>]) -> String {
    let text = |lock: Fields<'_>, name: &str| lock.bytes(name).map(|text| String::from_utf8_lossy(text).into_owned());
    let lock = |lock: &Fields<'_>| {
        let mut fields = json!({
            "key": text(*lock, "key"),
            "ttl_ms": lock.number("ttl"),
            "owner": text(*lock, "owner"),
            "holder": text(*lock, "holder"),
            "mode": text(*lock, "mode"),
            "client": text(*lock, "client"),
            "age_ms": lock.number("age"),
            "waiters": lock.number("waiters"),
            "all_waiters": lock.number("all_waiters"),
            "first_waiters": first_waiters(*lock).map(|name| String::from_utf8_lossy(name)).collect::<Value>(),
        });
        if let Some(reason) = text(*lock, "reason") {
            fields["reason"] = reason.into();
        }
        for flag in ["incomplete", "partial"].into_iter().filter(|flag| lock.number(flag).is_some()) {
            fields[flag] = true.into();
        }
        fields
    };
    format!("{}\n", Value::Array(locks.iter().map(lock).collect()))
}
