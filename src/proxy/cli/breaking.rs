//! `redlock-proxy break` forcibly releases a lock, some of its holders, or all locks of some owners.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::time::Duration;

use clap::Args;
use redlock_locks::set::escaped;
use redlock_resp::Answer;

use super::args::ProxiesArgs;
use super::failover::Proxies;
use super::locks::{HolderLabel, as_table, fields_of, is_partial, list_locks};
use super::proxy::{Fields, Proxy, confirm, duration, name, not_a_proxy, printable, with_proxies};
use super::{Exit, log, print};
use crate::command::shown_name;
use crate::limits::{DONE_SUFFIX, HOLDER_DIGITS, LAST_SUFFIX, LISTED_LOCKS};

/// Timeout for inspecting or breaking one lock.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for finding the client of a lock that is to be broken.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
const NOT_HELD: &str = "not broken: that holder no longer holds the lock";
const UNLISTED: &str = "there are more than one command can list: repeat it";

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
    /// Break only this holder of the lock, by the ID that `break` shows; may be repeated
    #[arg(long = "holder", value_name = "ID", value_parser = holder_id, conflicts_with = "owner")]
    pub holders: Vec<String>,
    /// The proxies to connect to.
    #[command(flatten)]
    pub proxies: ProxiesArgs,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

fn holder_id(text: &str) -> Result<String, String> {
    let is_id = text.len() == HOLDER_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let advice = || format!("an ID has {HOLDER_DIGITS} hex digits; `break` without --holder shows them");
    is_id.then(|| text.to_ascii_lowercase()).ok_or_else(advice)
}

/// Shows what is to be broken, asks for confirmation, and breaks it.
pub(super) fn break_lock(args: &BreakArgs) -> Exit {
    with_proxies(&args.proxies, async |proxies| match (&args.key, &args.owner) {
        (Some(key), _) => break_named(proxies, name(key), args).await,
        (None, Some(owner)) => break_owned(proxies, name(owner), args.yes).await,
        (None, None) => Ok(Exit::Usage),
    })
}

async fn break_named(proxies: &mut Proxies, key: &[u8], args: &BreakArgs) -> io::Result<Exit> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let found = proxy.ask(&[b"RINSPECT", key], INSPECT_TIMEOUT).await?;
    let found = Fields::of(&found)?;
    let holder = found.text("holder");
    if holder.is_empty() {
        log(no_holder_message(key, &found.text("state")));
        return Ok(Exit::NotYet);
    }

    if found.number("holders") > Some(1) {
        let listed = list_locks(&mut proxy, b"MATCH", &escaped(key), LISTED_LOCKS).await?;
        // Only RINSPECT shows some leftovers.
        if !listed.is_empty() {
            return break_holders(proxies, key, &fields_of(&listed)?, args).await;
        }
    }

    let client = client_of(proxy, key, &holder).await.unwrap_or_else(|| found.text("session"));
    print(&described(key, found, client));
    if !args.holders.is_empty() && !args.holders.contains(&holder) {
        log(NOT_HELD);
        return Ok(Exit::NotYet);
    }
    let question = "Its holder may still be running, and another client can acquire it immediately. Break it?";
    if !args.yes && !confirm(question, "not broken")? {
        return Ok(Exit::NotYet);
    }

    // Reconnect: the first connection may have hit an idle timeout during the prompt.
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    if rbreak(&mut proxy, key, &holder).await? {
        print("The lock is broken. Its holder may still be running.\n");
        Ok(Exit::Done)
    } else {
        log(NOT_HELD);
        Ok(Exit::NotYet)
    }
}

/// Breaks the chosen holders of a lock that has several, or else all that are `listed`.
async fn break_holders(proxies: &mut Proxies, key: &[u8], listed: &[Fields<'_>], args: &BreakArgs) -> io::Result<Exit> {
    print(&as_table(listed, HolderLabel::WithId));
    let mut chosen: Vec<String> = listed.iter().map(|lock| lock.text("holder")).collect();
    let question = if args.holders.is_empty() {
        format!("They may still be running. Choose some with --holder ID, or break all {}?", chosen.len())
    } else {
        // A holder that is not listed may still hold the lock, if the list is partial.
        chosen.clone_from(&args.holders);
        format!(
            "The others keep the lock. Break {}, which may still be running?",
            printable(chosen.join(", ").as_bytes())
        )
    };
    if !args.yes && !confirm(&question, "not broken")? {
        return Ok(Exit::NotYet);
    }

    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let broken = break_each(&mut proxy, chosen.iter().map(|holder| (key, holder.clone()))).await?;
    let found = proxy.ask(&[b"RINSPECT", key], INSPECT_TIMEOUT).await?;
    let found = Fields::of(&found)?;
    let has_broken_all = args.holders.is_empty() && !is_partial(listed);
    print(&match found.number("holders").unwrap_or(0) {
        0 => format!("The lock is now {}.\n", found.text("state")),
        _ if has_broken_all => "The lock has been taken again since.\n".to_owned(),
        1 => "The lock now has 1 holder.\n".to_owned(),
        holders => format!("The lock now has {holders} holders.\n"),
    });

    if args.holders.is_empty() && is_partial(listed) {
        log(UNLISTED);
        return Ok(Exit::NotYet);
    }
    Ok(if broken > 0 { Exit::Done } else { Exit::NotYet })
}

/// Returns the client that took the lock, if any proxy knows it. A lock can be broken without that.
async fn client_of(mut proxy: Proxy, key: &[u8], holder: &str) -> Option<String> {
    let listed = proxy.ask(&[b"RLOCKS", b"MATCH", &escaped(key), b"DETAILS"], CLIENT_TIMEOUT).await;
    let Ok(Answer::Array(locks)) = listed else { return None };
    let lock = locks.iter().flat_map(Fields::of).find(|lock| lock.text("holder") == holder)?;
    Some(lock.text("client"))
}

/// Breaks the locks whose owners match `pattern`, with or without the random suffix that `run`, `lock` and the packages
/// append. Only the holds that were listed are broken.
async fn break_owned(proxies: &mut Proxies, pattern: &[u8], is_confirmed: bool) -> io::Result<Exit> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let with_suffix = [pattern, b"[/#]", &b"[0-9a-f]".repeat(16)].concat();
    let mut listed = list_locks(&mut proxy, b"OWNER", pattern, LISTED_LOCKS).await?;
    listed.extend(list_locks(&mut proxy, b"OWNER", &with_suffix, LISTED_LOCKS).await?);
    drop(proxy);

    let mut locks = fields_of(&listed)?;
    let has_more = is_partial(&locks);
    let mut seen = HashSet::new();
    // A job's records name the host that ran it, but breaking them would repeat the job.
    let is_record = |key: &[u8]| [DONE_SUFFIX, LAST_SUFFIX].iter().any(|suffix| key.ends_with(suffix.as_bytes()));
    locks.retain(|lock| !lock.bytes("key").is_some_and(|key| is_record(key)));
    locks.retain(|lock| seen.insert((lock.bytes("key"), lock.bytes("holder"))));
    if locks.is_empty() {
        log(format_args!("no lock has an owner that matches {}; see `redlock-proxy locks`", printable(pattern)));
        return Ok(Exit::NotYet);
    }

    print(&as_table(&locks, HolderLabel::Short));
    let question = "Their holders may still be running, and other clients can acquire them immediately. Break them?";
    if !is_confirmed && !confirm(question, "not broken")? {
        return Ok(Exit::NotYet);
    }

    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    break_each(&mut proxy, locks.iter().filter_map(|lock| Some((&lock.bytes("key")?[..], lock.text("holder")))))
        .await?;
    if has_more {
        log(UNLISTED);
        return Ok(Exit::NotYet);
    }
    Ok(Exit::Done)
}

/// Breaks the `holds`, each a lock and a holder. Prints and returns how many were still held.
async fn break_each(proxy: &mut Proxy, holds: impl Iterator<Item = (&[u8], String)>) -> io::Result<usize> {
    let mut broken = 0;
    let mut ended = 0;
    for (key, holder) in holds {
        match rbreak(proxy, key, &holder).await {
            Ok(true) => broken += 1,
            Ok(false) => ended += 1,
            Err(error) => {
                return Err(io::Error::other(format!("{}: {error}; {broken} broken so far", shown_name(key))));
            }
        }
    }
    print(&format!("{broken} broken, {ended} had ended. Their holders may still be running.\n"));
    Ok(broken)
}

/// Returns whether `holder` still held the lock.
async fn rbreak(proxy: &mut Proxy, key: &[u8], holder: &str) -> io::Result<bool> {
    match proxy.ask(&[b"RBREAK", key, holder.as_bytes()], INSPECT_TIMEOUT).await? {
        Answer::Integer(broken) => Ok(broken == 1),
        _ => Err(not_a_proxy()),
    }
}

fn no_holder_message(key: &[u8], state: &str) -> String {
    let key = shown_name(key);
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
        ["lock", &shown_name(key)],
        ["owner", &known(found.text("owner"))],
        ["reason", &found.text("reason")],
        ["client", &known(client)],
        ["ends in", &found.number("ttl").map_or("never".to_owned(), duration)],
        ["waiting", &found.number("all_waiters").unwrap_or(0).to_string()],
        ["held on", &on],
        ["holder", &found.text("holder")],
    ];
    lines
        .iter()
        .filter(|[_, value]| !value.is_empty())
        .fold(String::new(), |text, [name, value]| text + &format!("{name:8}  {value}\n"))
}
