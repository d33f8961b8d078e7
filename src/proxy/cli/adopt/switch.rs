//! `redlock-proxy adopt switch` and `adopt clear`.
//!
//! A script sees only its own database, so a switch is a key in each. It is written with ordinary commands, which the
//! proxy relays. The primaries get a copy.

use std::io;

use tokio::time::{Instant, sleep};

use super::obstacles::{UNCHECKABLE, explain, has_other_upstream, lacks_pattern, objections};
use super::upstream::{Databases, key_without_expiry, locks_of, show_scripts};
use super::{TIMEOUT, entries, report};
use crate::cli::args::SwitchArgs;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Fields, Proxy, confirm, printable, table};
use crate::cli::{Exit, log, print};
use crate::command::adopt::{Cause, scripts_key, switch_key};
use crate::limits::{SCRIPTS_ASKING_TIME, SCRIPTS_WAIT_TIME, SWITCH_POLL_INTERVAL};
use crate::protocol::Answer;

pub(super) async fn switch(proxies: &mut Proxies, args: &SwitchArgs, accepted: &[String]) -> io::Result<Exit> {
    let pattern = &args.pattern;
    show_scripts(proxies).await?;
    let databases = &Databases::find(proxies).await?;
    if !set_on_upstream(proxies, databases, args, accepted).await? {
        return Ok(Exit::NotYet);
    }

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

/// Checks the proxies, asks for confirmation, and returns whether the switch is then set.
async fn set_on_upstream(
    proxies: &mut Proxies,
    databases: &Databases,
    args: &SwitchArgs,
    accepted: &[String],
) -> io::Result<bool> {
    let pattern = &args.pattern;
    let key = switch_key(pattern.as_bytes());
    let report = report(proxies, Some(pattern)).await?;
    show_proxies(&report)?;
    let all = entries(&report, "proxies")?;
    let found = databases.run(proxies, &[b"EXISTS", &key]).await?;
    let unset = found.iter().filter(|it| !matches!(it, Answer::Integer(1))).count();

    // Once locks have moved, only completing the switch is safe.
    let own = || all.iter().copied().filter(|proxy| !has_other_upstream(*proxy));
    if unset == 0 || own().any(|proxy| proxy.number("switched") == Some(1)) {
        return set_unless(proxies, databases, &key, &own().filter_map(lacks_pattern).collect::<Vec<_>>()).await;
    }

    // The clients can be asked for their scripts, but only after the confirmation.
    let but_scripts = [accepted, &[Cause::Scripts.name().to_owned()]].concat();
    let mut obstacles = obstacles_at(&all, &but_scripts);
    if obstacles.is_empty() && !accepted.iter().any(|it| it == Cause::Expiry.name()) {
        let remedy = "give the lock one, narrow the pattern if it is data, or pass --accept expiry";
        let lasting = key_without_expiry(proxies, pattern).await?;
        obstacles.extend(lasting.map(|key| format!("{} has no expiry: {remedy}", printable(&key))));
    }
    if !obstacles.is_empty() {
        return set_unless(proxies, databases, &key, &obstacles).await;
    }

    print(UNCHECKABLE);
    if all.iter().skip(1).any(|proxy| proxy.number("same_upstream").is_none()) {
        print("Nor could it check that all these proxies have the same upstream.\n");
    }
    print(&format!(
        "\nThis sets {} in {unset} databases of the upstream.\nNew locks then begin on the primaries, and held ones move when \
         they end. Only stopping their holders undoes that.\n",
        printable(&key)
    ));
    let lacks_scripts = !obstacles_at(&all, accepted).is_empty();
    if lacks_scripts {
        print(
            "First, each proxy answers one call of each unseen script with NOSCRIPT, so that its client resends it.\n",
        );
    }
    if !args.yes && !confirm("Do all clients of these locks use the proxies above, and no others?", "not switched")? {
        return Ok(false);
    }

    // A proxy may have started, or seen other code, during the scan and the prompt.
    let obstacles = if lacks_scripts {
        ask_for_scripts(proxies, databases, pattern, accepted).await?
    } else {
        obstacles_at(&entries(&self::report(proxies, Some(pattern)).await?, "proxies")?, accepted)
    };
    set_unless(proxies, databases, &key, &obstacles).await
}

/// Has the clients resend their unseen scripts, and returns the obstacles that are left then.
async fn ask_for_scripts(
    proxies: &mut Proxies,
    databases: &Databases,
    pattern: &str,
    accepted: &[String],
) -> io::Result<Vec<String>> {
    let key = scripts_key(pattern.as_bytes());
    let ttl_ms = SCRIPTS_ASKING_TIME.as_millis().to_string();
    databases.run(proxies, &[b"SET", &key, b"1", b"PX", ttl_ms.as_bytes()]).await?;

    let but_scripts = [accepted, &[Cause::Scripts.name().to_owned()]].concat();
    let deadline = Instant::now() + SCRIPTS_WAIT_TIME;
    loop {
        let report = report(proxies, Some(pattern)).await?;
        let all = entries(&report, "proxies")?;
        let obstacles = obstacles_at(&all, accepted);
        let is_decided = obstacles.is_empty() || !obstacles_at(&all, &but_scripts).is_empty();
        if is_decided {
            databases.run(proxies, &[b"DEL", &key]).await?;
        }
        if is_decided || Instant::now() >= deadline {
            return Ok(obstacles);
        }
        sleep(SWITCH_POLL_INTERVAL).await;
    }
}

fn obstacles_at(proxies: &[Fields<'_>], accepted: &[String]) -> Vec<String> {
    let at = |proxy: &Fields<'_>| lacks_pattern(*proxy).map_or_else(|| objections(*proxy, accepted), |it| vec![it]);
    proxies.iter().flat_map(at).collect()
}

/// Sets the switch `key` or prints the obstacles, and returns whether it is set.
async fn set_unless(proxies: &Proxies, databases: &Databases, key: &[u8], obstacles: &[String]) -> io::Result<bool> {
    for obstacle in obstacles {
        log(format_args!("nothing was changed, because {obstacle}"));
    }
    if obstacles.is_empty() {
        databases.set_together(proxies, key).await?;
    }
    Ok(obstacles.is_empty())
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
    proxy.ask(&[b"RLOCKS", b"ADOPTION", pattern.as_bytes(), action], TIMEOUT).await.map(drop)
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
    let databases = Databases::find(proxies).await?;
    for key in [scripts_key(pattern.as_bytes()), switch_key(pattern.as_bytes())] {
        databases.run(proxies, &[b"DEL", &key]).await?;
    }
    print("The switch is cleared.\n");
    Ok(Exit::Done)
}

/// Prints the proxies, and returns the setting in which each has the pattern, or an empty string.
fn show_proxies(report: &Answer) -> io::Result<Vec<String>> {
    let proxies = entries(report, "proxies")?;
    let setting = |proxy: &Fields<'_>| proxy.bytes("setting").map_or("-".to_owned(), |name| printable(name));
    let lines: Vec<_> = proxies.iter().map(|proxy| [proxy.text("name"), setting(proxy)]).collect();
    print(&table(["PROXY", "HAS THE PATTERN IN"], &lines));
    print("Proxies that may not publish on the primaries are not seen.\n\n");
    Ok(proxies.iter().map(|proxy| proxy.text("setting")).collect())
}
