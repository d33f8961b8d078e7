//! `redlock-proxy adopt switch` and `adopt clear`.
//!
//! A script sees only its own database, so a switch is a key in each. It is written with ordinary commands, which the
//! proxy relays. The primaries get a copy.

use std::collections::{BTreeSet, HashMap};
use std::io;

use super::{TIMEOUT, entries, report};
use crate::cli::args::SwitchArgs;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Fields, Proxy, confirm, not_a_proxy, printable, table};
use crate::cli::{Exit, log, print};
use crate::command::adopt::{Adopt, SWITCH_PREFIX};
use crate::limits::LISTED_LOCKS_DEFAULT;
use crate::protocol::Answer;

/// An upstream that accepts more databases probably ignores `SELECT`.
const DATABASES: u32 = 65_536;

pub(super) async fn switch(proxies: &mut Proxies, args: &SwitchArgs, accepted: &[String]) -> io::Result<Exit> {
    let pattern = &args.pattern;
    let key = [SWITCH_PREFIX, pattern.as_bytes()].concat();
    if !may_switch(proxies, args, &key, accepted).await? {
        return Ok(Exit::NotYet);
    }

    in_each_database(proxies, &[b"SET", &key, b"1"]).await?;
    if let Some(reason) = spread(proxies, pattern, accepted).await? {
        log(format_args!("the switch is set on the upstream, but {reason}. Repeat this command before you go on"));
        return Ok(Exit::NotYet);
    }

    let left = locks_left(proxies, pattern).await?;
    if left.is_empty() {
        print("The switch is set, and no lock is left on the upstream. Move the pattern to `adopt`, proxy by proxy.\n");
        return Ok(Exit::Done);
    }
    print("The switch is set. Repeat this command until none of these locks is left on the upstream:\n\n");
    print(&table(["DATABASE", "LOCK"], &Vec::from_iter(left)));
    Ok(Exit::NotYet)
}

/// Checks the proxies, and asks for confirmation.
async fn may_switch(proxies: &mut Proxies, args: &SwitchArgs, key: &[u8], accepted: &[String]) -> io::Result<bool> {
    let mut is_confirmed = args.yes;
    // A proxy may start during the prompt, so they are checked again after it.
    loop {
        let report = report(proxies, Some(&args.pattern)).await?;
        show_proxies(&report)?;
        let all = entries(&report, "proxies")?;
        let found = in_each_database(proxies, &[b"EXISTS", key]).await?;
        let unset = found.iter().filter(|it| !matches!(it, Answer::Integer(1))).count();

        // Once locks have moved, only completing the switch is safe.
        let is_set = unset == 0 || all.iter().any(|proxy| proxy.number("switched") == Some(1));
        let mut obstacles: Vec<String> = all.iter().filter_map(|proxy| lacks_pattern(*proxy)).collect();
        if !is_set {
            obstacles.extend(all.iter().flat_map(|proxy| objections(*proxy, accepted)));
        }
        for obstacle in &obstacles {
            log(format_args!("nothing was changed, because {obstacle}"));
        }
        if is_set || !obstacles.is_empty() {
            return Ok(obstacles.is_empty());
        }

        print(&format!(
            "This sets {} in {unset} databases of the upstream.\nNew locks then begin on the primaries, and held ones move when \
             they end. Only stopping their holders undoes that.\n",
            printable(key)
        ));
        if is_confirmed {
            return Ok(true);
        }
        is_confirmed = confirm("Do all clients of these locks use the proxies above, and no others?", "not switched")?;
        if !is_confirmed {
            return Ok(false);
        }
    }
}

fn lacks_pattern(proxy: Fields<'_>) -> Option<String> {
    let remedy = "add it to `adopt_pending` there, or wait 40 s if it has stopped";
    proxy.bytes("setting").is_none().then(|| format!("{} lacks the pattern: {remedy}", proxy.text("name")))
}

/// Returns why locks would fail at this proxy after the switch.
fn objections(proxy: Fields<'_>, accepted: &[String]) -> Vec<String> {
    let text = |cause: &Answer| if let Answer::Bulk(cause) = cause { Some(printable(cause)) } else { None };
    let mut causes: Vec<String> = proxy.list("refusals").iter().filter_map(text).collect();
    if proxy.text("setting") == "adopt_pending" && proxy.number("switched").is_none() {
        causes.push("unchecked".into());
    }

    let failure = proxy.bytes("failure").map(|reason| {
        format!("{} cannot grant locks: {}. See `redlock-proxy primaries`", proxy.text("name"), printable(reason))
    });
    causes.iter().filter_map(|cause| explain(proxy, cause, accepted)).chain(failure).collect()
}

/// Returns what `cause` means and its remedy, unless it is accepted.
fn explain(proxy: Fields<'_>, cause: &str, accepted: &[String]) -> Option<String> {
    let text = match cause {
        _ if accepted.iter().any(|it| it == cause) => return None,
        "ttl" => "has seen a ttl above `max_ttl_ms`: raise that on all proxies",
        "expiry" => "has seen a lock without an expiry, which its log names: give it one and restart that proxy",
        "writes" => "has seen a script that both saves data and releases: split it and restart that proxy",
        "databases" => "has seen a name that is locked in two databases: rename one lock and restart the proxies",
        "unchecked" => "has not answered the check: upgrade it if it is of 0.7, wait 40 s if it has stopped",
        _ => {
            "has seen lock code that adoption refuses, such as on two keys: apply the remedy in its log and restart it"
        }
    };
    Some(format!("{} {text}, or pass --accept {cause}", proxy.text("name")))
}

/// Stores the switch on the primaries, and has every proxy read it. Returns why some proxy may not know it.
async fn spread(proxies: &mut Proxies, pattern: &str, accepted: &[String]) -> io::Result<Option<String>> {
    if let Err(error) = change_on_primaries(proxies, pattern, b"SWITCH").await {
        return Ok(Some(format!("not on the primaries: {error}")));
    }

    let doubt = |proxy: Fields<'_>| match (&*proxy.text("setting"), proxy.number("switched")) {
        ("adopt_pending", None) => explain(proxy, "unchecked", accepted),
        ("adopt_pending", Some(0)) => Some(format!("{} has not read it on the primaries", proxy.text("name"))),
        _ => lacks_pattern(proxy),
    };
    Ok(entries(&report(proxies, Some(pattern)).await?, "proxies")?.into_iter().find_map(doubt))
}

async fn change_on_primaries(proxies: &Proxies, pattern: &str, action: &[u8]) -> io::Result<()> {
    let mut proxy = Proxy::connect(proxies.current()).await?;
    match proxy.ask(&[b"RLOCKS", b"ADOPTION", pattern.as_bytes(), action], TIMEOUT).await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            log("this proxy is of 0.7, and changes only the upstream: if there is a newer one, repeat this through it");
            Ok(())
        }
        changed => changed.map(drop),
    }
}

pub(super) async fn clear(proxies: &mut Proxies, SwitchArgs { pattern, yes, .. }: &SwitchArgs) -> io::Result<Exit> {
    if show_proxies(&report(proxies, Some(pattern)).await?)?.iter().any(|setting| setting == "adopt_pending") {
        log("not cleared: a proxy on which the pattern is pending would lock on the upstream again");
        return Ok(Exit::NotYet);
    }
    if !yes && !confirm("Are these all proxies?", "not cleared")? {
        return Ok(Exit::NotYet);
    }
    change_on_primaries(proxies, pattern, b"CLEAR").await?;
    in_each_database(proxies, &[b"DEL", &[SWITCH_PREFIX, pattern.as_bytes()].concat()]).await?;
    print("The switch is cleared.\n");
    Ok(Exit::Done)
}

/// Prints the proxies, and returns the setting in which each has the pattern, or an empty string.
fn show_proxies(report: &Answer) -> io::Result<Vec<String>> {
    let proxies = entries(report, "proxies")?;
    let setting = |proxy: &Fields<'_>| proxy.bytes("setting").map_or("-".to_owned(), |name| printable(name));
    let lines: Vec<_> = proxies.iter().map(|proxy| [proxy.text("name"), setting(proxy)]).collect();
    print(&table(["PROXY", "HAS THE PATTERN IN"], &lines));
    print("Proxies of 0.6 or older, and those that may not publish on the primaries, are not seen.\n\n");
    Ok(proxies.iter().map(|proxy| proxy.text("setting")).collect())
}

/// Returns whether the upstream has this database. A server without `SELECT` has one.
async fn select(proxy: &mut Proxy, database: u32) -> io::Result<bool> {
    match proxy.ask(&[b"SELECT", database.to_string().as_bytes()], TIMEOUT).await {
        Ok(_) => Ok(database < DATABASES),
        Err(error) if error.to_string().starts_with("ERR ") => Ok(database == 0),
        Err(error) => Err(error),
    }
}

async fn in_each_database(proxies: &Proxies, command: &[&[u8]]) -> io::Result<Vec<Answer>> {
    let mut proxy = Proxy::connect(proxies.current()).await?;
    let mut answers = Vec::new();
    for database in 0.. {
        if !select(&mut proxy, database).await? {
            break;
        }
        answers.push(proxy.ask(command, TIMEOUT).await?);
    }
    Ok(answers)
}

/// Scans the upstream for the first locks of `pattern`. None begins there after the switch, so a scan misses none.
async fn locks_left(proxies: &Proxies, pattern: &str) -> io::Result<BTreeSet<[String; 2]>> {
    let adopt = Adopt::new(vec![pattern.to_owned()], HashMap::new()).unwrap_or_default();
    let mut proxy = Proxy::connect(proxies.current()).await?;
    let mut left = BTreeSet::new();
    for database in 0.. {
        if !select(&mut proxy, database).await? {
            break;
        }
        let mut cursor = Some(bytes::Bytes::from("0"));
        while let Some(at) = cursor.filter(|_| left.len() < LISTED_LOCKS_DEFAULT) {
            let page = proxy.ask(&[b"SCAN", &at, b"MATCH", pattern.as_bytes(), b"COUNT", b"1000"], TIMEOUT).await?;
            let Answer::Array(page) = page else { return Err(not_a_proxy()) };
            let [Answer::Bulk(next), Answer::Array(keys)] = &page[..] else { return Err(not_a_proxy()) };
            for key in keys {
                let Answer::Bulk(key) = key else { return Err(not_a_proxy()) };
                left.extend(adopt.matches(key).then(|| [database.to_string(), printable(key)]));
            }
            cursor = Some(next.clone()).filter(|next| next != "0");
        }
    }
    Ok(left)
}
