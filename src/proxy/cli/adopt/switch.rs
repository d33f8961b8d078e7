//! `redlock-proxy adopt switch` and `adopt clear`.
//!
//! A script sees only its own database, so a switch is a key in each. It is written with ordinary commands, which the
//! proxy relays. The primaries get a copy.

use std::io;

use super::obstacles::{UNCHECKABLE, explain, has_other_upstream, lacks_pattern, objections};
use super::upstream::{in_each_database, key_without_expiry, locks_of};
use super::{TIMEOUT, entries, report};
use crate::cli::args::SwitchArgs;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Fields, Proxy, confirm, printable, table};
use crate::cli::{Exit, log, print};
use crate::command::adopt::{Cause, switch_key};
use crate::protocol::Answer;

pub(super) async fn switch(proxies: &mut Proxies, args: &SwitchArgs, accepted: &[String]) -> io::Result<Exit> {
    let pattern = &args.pattern;
    let key = switch_key(pattern.as_bytes());
    if !may_switch(proxies, args, &key, accepted).await? {
        return Ok(Exit::NotYet);
    }

    in_each_database(proxies, &[b"SET", &key, b"1"]).await?;
    if let Some(reason) = spread(proxies, pattern, accepted).await? {
        log(format_args!("the switch is set on the upstream, but {reason}. Repeat this command before you go on"));
        return Ok(Exit::NotYet);
    }

    // No lock begins on the upstream any more, so a scan misses none.
    let left = locks_of(proxies, pattern).await?;
    if left.is_empty() {
        print("The switch is set, and no lock is left on the upstream. Move the pattern to `adopt`, proxy by proxy.\n");
        return Ok(Exit::Done);
    }
    print("The switch is set. Repeat this command until none of these locks is left on the upstream:\n\n");
    let lines: Vec<_> = left.iter().map(|(database, key)| [database.to_string(), printable(key)]).collect();
    print(&table(["DATABASE", "LOCK"], &lines));
    Ok(Exit::NotYet)
}

/// Checks the proxies, and asks for confirmation.
async fn may_switch(proxies: &mut Proxies, args: &SwitchArgs, key: &[u8], accepted: &[String]) -> io::Result<bool> {
    let mut is_confirmed = args.yes;
    let mut has_scanned = accepted.iter().any(|it| it == Cause::Expiry.name());
    let mut objection_to_keys = None;
    // A proxy may start during the scan or the prompt, so they are checked after each.
    loop {
        let found = in_each_database(proxies, &[b"EXISTS", key]).await?;
        let unset = found.iter().filter(|it| !matches!(it, Answer::Integer(1))).count();
        if unset > 0 && !has_scanned {
            objection_to_keys = check_expiries(proxies, &args.pattern).await;
            has_scanned = true;
        }

        let report = report(proxies, Some(&args.pattern)).await?;
        show_proxies(&report)?;
        let all = entries(&report, "proxies")?;

        // Once this application's locks have moved, only completing the switch is safe.
        let is_set = unset == 0 || all.iter().any(|it| it.number("switched") == Some(1) && !has_other_upstream(*it));
        let mut obstacles: Vec<String> = all.iter().filter_map(|proxy| lacks_pattern(*proxy)).collect();
        if !is_set {
            obstacles.extend(all.iter().flat_map(|proxy| objections(*proxy, accepted)));
            obstacles.extend(objection_to_keys.take());
        }
        for obstacle in &obstacles {
            log(format_args!("nothing was changed, because {obstacle}"));
        }
        if is_set || !obstacles.is_empty() {
            return Ok(obstacles.is_empty());
        }

        print(UNCHECKABLE);
        if all.iter().skip(1).any(|proxy| proxy.number("same_upstream").is_none()) {
            print("Nor could it check that all these proxies have the same upstream.\n");
        }
        print(&format!(
            "\nThis sets {} in {unset} databases of the upstream.\nNew locks then begin on the primaries, and held ones move when \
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

/// Returns an obstacle if a key of `pattern` has no expiry.
async fn check_expiries(proxies: &Proxies, pattern: &str) -> Option<String> {
    let remedy = "give the lock one, narrow the pattern if it is data, or pass --accept expiry";
    match key_without_expiry(proxies, pattern).await {
        Ok(lasting) => lasting.map(|key| format!("{} has no expiry: {remedy}", printable(&key))),
        // Reading a pending key needs the right `lock`, which a switch does not.
        Err(error) => {
            log(format_args!("the keys on the upstream could not be checked for an expiry: {error}"));
            None
        }
    }
}

/// Stores the switch on the primaries, and has every proxy read it. Returns why some proxy may not know it.
async fn spread(proxies: &mut Proxies, pattern: &str, accepted: &[String]) -> io::Result<Option<String>> {
    if let Err(error) = change_on_primaries(proxies, pattern, b"SWITCH").await {
        return Ok(Some(format!("not on the primaries: {error}")));
    }

    let doubt = |proxy: Fields<'_>| match (&*proxy.text("setting"), proxy.number("switched")) {
        ("adopt_pending", None) => explain(proxy, Cause::Unchecked.name(), accepted),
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
    in_each_database(proxies, &[b"DEL", &switch_key(pattern.as_bytes())]).await?;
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
