//! `redlock-proxy locks` lists the locks held through any proxy. `redlock-proxy break` forcibly releases one, or
//! all of some owners.

use std::collections::HashSet;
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
use super::failover::Proxies;
use super::proxy::{Fields, Proxy, confirm, duration, name, not_a_proxy, printable, table, with_proxies};
use super::{Exit, log, print};
use crate::command::shown_name;
use crate::limits::LISTED_LOCKS;

/// Timeout for listing locks, of which there may be many.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for inspecting or breaking one lock.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for finding the client of a lock that is to be broken.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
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

/// The arguments of `redlock-proxy break`.
#[derive(Debug, Args)]
pub struct BreakArgs {
    /// The name of the lock
    #[arg(value_name = "KEY", required_unless_present = "owner")]
    pub key: Option<OsString>,
    /// Break all locks whose owner matches, such as 'web-1:*' for those of one host. The random suffix that `run`
    /// and `lock` append may be left out
    #[arg(long, value_name = "PATTERN", conflicts_with = "key")]
    pub owner: Option<OsString>,
    /// The proxies to connect to.
    #[command(flatten)]
    pub proxies: ProxiesArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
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
            let count = args.count.to_string();
            let words = [&b"RLOCKS"[..], b"MATCH", &pattern, b"COUNT", count.as_bytes(), b"DETAILS"];
            let Answer::Array(locks) = proxy.ask(&words, LIST_TIMEOUT).await? else { return Err(not_a_proxy()) };
            let locks = locks.iter().map(Fields::of).collect::<io::Result<Vec<_>>>()?;
            let shown = if args.json {
                as_json(&locks)
            } else if locks.is_empty() && pattern != b"*" {
                format!("No held lock matches {}.\n", shown_name(&pattern))
            } else {
                as_table(&locks, args.count)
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

fn as_table(locks: &[Fields<'_>], max: usize) -> String {
    if locks.is_empty() {
        return "No lock is held.\n".to_owned();
    }
    let mut lines: Vec<[String; 9]> = locks.iter().map(|lock| line(*lock)).collect();
    lines.sort_unstable();
    let last = if locks.iter().any(|lock| lock.bytes("reason").is_some()) { "REASON" } else { "" };
    let mut text = table(["LOCK", "MODE", "HOLDER", "CLIENT", "HELD FOR", "ENDS IN", "WAITING", "NEXT", last], &lines);
    let count = lines.len();
    let noun = if count == 1 { "lock" } else { "locks" };
    let more = if locks.iter().any(|lock| lock.number("incomplete").is_some()) {
        " The list is incomplete: the set may have lost data, and this is what any member still has."
    } else if count < max {
        ""
    } else {
        " There may be more: --count, --match."
    };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "\n{count} {noun}.{more}");
    text
}

fn line(lock: Fields<'_>) -> [String; 9] {
    let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    [
        lock.bytes("key").map_or_default(|key| shown_name(key)),
        lock.text("mode"),
        lock.bytes("owner").map_or_else(|| lock.text("holder"), |owner| shown_name(owner)),
        or_none(lock.text("client")),
        or_none(lock.number("age").map_or_default(duration)),
        lock.number("ttl").map_or("never".to_owned(), duration),
        lock.number("all_waiters").unwrap_or(0).to_string(),
        or_none(first_waiters(lock).map(|waiter| shown_name(waiter)).collect::<Vec<_>>().join(", ")),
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
        if lock.number("incomplete").is_some() {
            fields["incomplete"] = true.into();
        }
        fields
    };
    format!("{}\n", Value::Array(locks.iter().map(lock).collect()))
}

/// Shows what is to be broken, asks for confirmation, and breaks it.
pub(super) fn break_lock(args: &BreakArgs) -> Exit {
    with_proxies(&args.proxies, async |proxies| match (&args.key, &args.owner) {
        (Some(key), _) => break_one(proxies, name(key), args.yes).await,
        (None, Some(owner)) => break_owned(proxies, name(owner), args.yes).await,
        (None, None) => Ok(Exit::Usage),
    })
}

async fn break_one(proxies: &mut Proxies, key: &[u8], is_confirmed: bool) -> io::Result<Exit> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let found = proxy.ask(&[b"RINSPECT", key], INSPECT_TIMEOUT).await?;
    let found = Fields::of(&found)?;
    let holder = found.text("holder");
    if holder.is_empty() {
        log(no_holder_message(key, &found.text("state")));
        return Ok(Exit::NotYet);
    }

    let client = client_of(proxy, key, &holder).await.unwrap_or_else(|| found.text("session"));
    print(&described(key, found, client));
    let question = "Its holder may still be running, and another client can acquire it immediately. Break it?";
    if !is_confirmed && !confirm(question, "not broken")? {
        return Ok(Exit::NotYet);
    }
    // Reconnect: the first connection may have hit an idle timeout during the prompt.
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    if rbreak(&mut proxy, key, &holder).await? {
        print("The lock is broken. Its holder may still be running.\n");
        Ok(Exit::Done)
    } else {
        log("not broken: that holder no longer holds the lock");
        Ok(Exit::NotYet)
    }
}

/// Returns the client that took the lock, if any proxy knows it. A lock can be broken without that.
async fn client_of(mut proxy: Proxy, key: &[u8], holder: &str) -> Option<String> {
    let listed = proxy.ask(&[b"RLOCKS", b"MATCH", &escaped(key), b"DETAILS"], CLIENT_TIMEOUT).await;
    let Ok(Answer::Array(locks)) = listed else { return None };
    let lock = locks.iter().flat_map(Fields::of).find(|lock| lock.text("holder") == holder)?;
    Some(lock.text("client"))
}

/// Lists the locks whose owners match `pattern`.
async fn list_owned(proxy: &mut Proxy, pattern: &[u8]) -> io::Result<Vec<Answer>> {
    let count = LISTED_LOCKS.to_string();
    match proxy.ask(&[b"RLOCKS", b"OWNER", pattern, b"COUNT", count.as_bytes(), b"DETAILS"], LIST_TIMEOUT).await? {
        Answer::Array(locks) => Ok(locks),
        _ => Err(not_a_proxy()),
    }
}

/// Breaks the locks whose owners match `pattern`, with or without the random suffix that `run`, `lock` and the packages
/// append. Only the holds that were listed are broken.
async fn break_owned(proxies: &mut Proxies, pattern: &[u8], is_confirmed: bool) -> io::Result<Exit> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let mut listed = list_owned(&mut proxy, pattern).await?;
    listed.extend(list_owned(&mut proxy, &[pattern, b"[/#]", &b"[0-9a-f]".repeat(16)].concat()).await?);
    drop(proxy);
    let mut locks = listed.iter().map(Fields::of).collect::<io::Result<Vec<_>>>()?;
    let mut seen = HashSet::new();
    locks.retain(|lock| seen.insert((lock.bytes("key"), lock.bytes("holder"))));
    if locks.is_empty() {
        log(format_args!("no lock has an owner that matches {}; see `redlock-proxy locks`", printable(pattern)));
        return Ok(Exit::NotYet);
    }
    print(&as_table(&locks, usize::MAX));
    let question = "Their holders may still be running, and other clients can acquire them immediately. Break them?";
    if !is_confirmed && !confirm(question, "not broken")? {
        return Ok(Exit::NotYet);
    }
    let (mut proxy, mut broken) = (Proxy::connect(proxies.choose().await).await?, 0);
    for lock in &locks {
        let key = lock.bytes("key").ok_or_else(not_a_proxy)?;
        let failed = |error| io::Error::other(format!("{}: {error}; {broken} broken so far", printable(key)));
        broken += usize::from(rbreak(&mut proxy, key, &lock.text("holder")).await.map_err(failed)?);
    }
    print(&format!("{broken} broken, {} had ended. Their holders may still be running.\n", locks.len() - broken));
    if locks.len() >= LISTED_LOCKS {
        log("there may be more: repeat the command");
    }
    Ok(Exit::Done)
}

/// Returns whether `holder` still held the lock.
async fn rbreak(proxy: &mut Proxy, key: &[u8], holder: &str) -> io::Result<bool> {
    match proxy.ask(&[b"RBREAK", key, holder.as_bytes()], INSPECT_TIMEOUT).await? {
        Answer::Integer(broken) => Ok(broken == 1),
        _ => Err(not_a_proxy()),
    }
}

fn no_holder_message(key: &[u8], state: &str) -> String {
    let key = printable(key);
    match state {
        "free" => format!("{key} is not held"),
        "contested" => format!("{key} is not held on a majority of primaries; its remaining records will expire"),
        _ => {
            format!(
                "cannot determine who holds {key}: no majority of primaries answered; see `redlock-proxy primaries`"
            )
        }
    }
}

fn described(key: &[u8], found: Fields<'_>, client: String) -> String {
    let holds = |primary: &&Answer| Fields::of(primary).is_ok_and(|primary| primary.text("state") == "held");
    let primaries = found.list("primaries");
    let on = format!("{} of {} primaries", primaries.iter().filter(holds).count(), primaries.len());
    let known = |text: String| if text.is_empty() { "unknown".to_owned() } else { text };
    let lines = [
        ["lock", &printable(key)],
        ["owner", &known(found.text("owner"))],
        ["reason", &found.text("reason")],
        ["client", &known(client)],
        ["ends in", &found.number("ttl").map_or("never".to_owned(), duration)],
        ["waiting", &found.number("waiters").unwrap_or(0).to_string()],
        ["held on", &on],
        ["holder", &found.text("holder")],
    ];
    lines
        .iter()
        .filter(|[_, value]| !value.is_empty())
        .fold(String::new(), |text, [name, value]| text + &format!("{name:8}  {value}\n"))
}
