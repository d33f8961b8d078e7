//! `redlock-proxy locks` lists the locks held through any proxy. `redlock-proxy break KEY` forcibly releases one.

use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal, Write};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::args::{BreakArgs, LocksArgs};
use super::proxy::{Fields, Proxy, duration, name, not_a_proxy, printable, table, with_proxies};
use super::{Exit, log, print};
use crate::protocol::Answer;

/// Timeout for listing locks, of which there may be many.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for inspecting or breaking one lock.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Prints the held locks, once or, with `--watch`, repeatedly.
pub(super) fn list(args: &LocksArgs) -> Exit {
    with_proxies(&args.proxies, async |proxies| {
        loop {
            let mut proxy = Proxy::connect(proxies.choose().await).await?;
            let count = args.count.to_string();
            let words = [&b"RLOCKS"[..], b"MATCH", name(&args.pattern), b"COUNT", count.as_bytes()];
            let Answer::Array(locks) = proxy.ask(&words, LIST_TIMEOUT).await? else { return Err(not_a_proxy()) };
            let locks = locks.iter().map(Fields::of).collect::<io::Result<Vec<_>>>()?;
            let shown = if args.json { as_json(&locks) } else { as_table(&locks, args.count) };
            let is_page = args.watch.is_some() && !args.json && io::stdout().is_terminal();
            print(&format!("{}{shown}", if is_page { CLEAR } else { "" }));
            match args.watch {
                Some(pause) => sleep(pause).await,
                None => return Ok(Exit::Done),
            }
        }
    })
}

fn as_table(locks: &[Fields<'_>], max: usize) -> String {
    if locks.is_empty() {
        return "No lock is held.\n".to_owned();
    }
    let mut lines: Vec<[String; 6]> = locks.iter().map(|lock| line(*lock)).collect();
    lines.sort_unstable();
    let mut text = table(["LOCK", "OWNER", "ENDS IN", "WAITING", "CLIENT", "HOLDER"], &lines);
    let count = lines.len();
    let noun = if count == 1 { "lock" } else { "locks" };
    let more = if locks.iter().any(|lock| lock.number("incomplete").is_some()) {
        " The list is incomplete: after a data loss, it lacks the locks that have not been reclaimed."
    } else if count < max {
        ""
    } else {
        " There may be more: --count, --match."
    };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "\n{count} {noun}.{more}");
    text
}

fn line(lock: Fields<'_>) -> [String; 6] {
    let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    [
        lock.text("key"),
        or_none(lock.text("owner")),
        lock.number("ttl").map_or("never".to_owned(), duration),
        lock.number("waiters").unwrap_or(0).to_string(),
        or_none(lock.text("session")),
        lock.text("holder"),
    ]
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
            "client": text(*lock, "session"),
            "waiters": lock.number("waiters"),
        });
        if lock.number("incomplete").is_some() {
            fields["incomplete"] = true.into();
        }
        fields
    };
    format!("{}\n", Value::Array(locks.iter().map(lock).collect()))
}

/// Shows the holder of a lock, asks for confirmation, and breaks the lock.
pub(super) fn break_lock(args: &BreakArgs) -> Exit {
    with_proxies(&args.proxies, async |proxies| {
        let mut proxy = Proxy::connect(proxies.choose().await).await?;
        let key = name(&args.key);
        let found = proxy.ask(&[b"RINSPECT", key], INSPECT_TIMEOUT).await?;
        let found = Fields::of(&found)?;
        let holder = found.text("holder");
        if holder.is_empty() {
            log(no_holder_message(key, &found.text("state")));
            return Ok(Exit::NotYet);
        }
        print(&described(key, found));
        if !args.yes && !confirm()? {
            return Ok(Exit::NotYet);
        }
        // Reconnect: the first connection may have hit an idle timeout during the prompt.
        let mut proxy = Proxy::connect(proxies.choose().await).await?;
        match proxy.ask(&[b"RBREAK", key, holder.as_bytes()], INSPECT_TIMEOUT).await? {
            Answer::Integer(1) => {
                print("The lock is broken. Its holder may still be running.\n");
                Ok(Exit::Done)
            }
            Answer::Integer(_) => {
                log("not broken: that holder no longer holds the lock");
                Ok(Exit::NotYet)
            }
            _ => Err(not_a_proxy()),
        }
    })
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

fn described(key: &[u8], found: Fields<'_>) -> String {
    let holds = |primary: &&Answer| Fields::of(primary).is_ok_and(|primary| primary.text("state") == "held");
    let primaries = found.list("primaries");
    let on = format!("{} of {} primaries", primaries.iter().filter(holds).count(), primaries.len());
    let known = |text: String| if text.is_empty() { "not known here".to_owned() } else { text };
    let lines = [
        ["lock", &printable(key)],
        ["owner", &known(found.text("owner"))],
        ["client", &known(found.text("session"))],
        ["ends in", &found.number("ttl").map_or("never".to_owned(), duration)],
        ["waiting", &found.number("waiters").unwrap_or(0).to_string()],
        ["held on", &on],
        ["holder", &found.text("holder")],
    ];
    lines.iter().fold(String::new(), |text, [name, value]| text + &format!("{name:8}  {value}\n"))
}

/// Asks the user whether to break the lock, and returns `true` if the answer is yes. Returns `false` without asking if
/// standard input is not a terminal.
fn confirm() -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        log("not broken: cannot ask for confirmation without a terminal; pass --yes");
        return Ok(false);
    }
    print("Its holder may still be running, and another client can acquire it immediately. Break it? [y/N] ");
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
