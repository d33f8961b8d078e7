//! `redlock-proxy adopt switch` and `adopt clear`.
//!
//! Every proxy must have the pattern, and a quorum that can grant. Each also reports what it has seen since its start.
//! The switch is refused, with a remedy, for the following causes, unless `--accept CAUSE` is passed:
//!
//! | cause | after the switch |
//! |---|---|
//! | `ttl` | A lock or an extension above `max_ttl_ms` fails |
//! | `expiry` | A lock without an expiry fails, unless `SETNX` takes it |
//! | `code` | Other code fails, such as a data command, a large value or a script on two locks |
//! | `scripts` | A script whose text the proxy has not seen gets `NOSCRIPT`, and may then be refused |
//! | `writes` | A script that saves data fails |
//! | `events` | A subscriber gets the keyspace events of the shadows, which are not those of the locks |
//! | `rights` | A user without the right `lock` gets `NOPERM` |
//! | `cluster` | Cluster clients no longer find the upstream's nodes through the proxy |
//! | `upstream` | Another application's locks move too. Accept this if it only has another address of the upstream |
//! | `databases` | The pattern has locks in two databases, and those of one stay on the upstream |
//! | `unchecked` | Unknown: a proxy has not answered |
//!
//! To get a script's text on Redis and Valkey, each proxy answers one call of it with `NOSCRIPT` after the
//! confirmation. On Dragonfly, the command reads up to 512 scripts from the server instead; `SCRIPT FLUSH` can deadlock
//! that server.

use std::io;

use redlock_adopt::Cause;
use redlock_resp::Answer;
use tokio::time::{Instant, sleep};

use super::obstacles::{UNCHECKABLE, explain, has_other_upstream, lacks_pattern, objections};
use super::upstream::show_scripts;
use super::{TIMEOUT, entries, report};
use crate::cli::args::SwitchArgs;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Fields, Proxy, confirm, printable, table};
use crate::cli::{Exit, log, print};
use crate::limits::{SCRIPTS_WAIT_TIME, SWITCH_POLL_INTERVAL};

pub(super) async fn switch(proxies: &mut Proxies, args: &SwitchArgs, accepted: &[String]) -> io::Result<Exit> {
    let pattern = &args.pattern;
    show_scripts(proxies).await?;

    let obstacles = check_and_confirm(proxies, args, accepted).await?;
    for obstacle in obstacles.iter().flatten() {
        log(format_args!("nothing was changed, because {obstacle}"));
    }
    if obstacles.is_none_or(|obstacles| !obstacles.is_empty()) {
        return Ok(Exit::NotYet);
    }

    if let Some(reason) = spread(proxies, pattern, accepted).await? {
        log(format_args!("the switch is not complete, because {reason}. Repeat this command before you go on"));
        return Ok(Exit::NotYet);
    }
    print("The switch is set. Move the pattern to `adopt`, proxy by proxy. Held locks end where they began.\n");
    Ok(Exit::Done)
}

/// Checks the proxies, asks for confirmation, and returns the obstacles. Returns `None` if the operator has declined.
async fn check_and_confirm(
    proxies: &mut Proxies,
    args: &SwitchArgs,
    accepted: &[String],
) -> io::Result<Option<Vec<String>>> {
    let pattern = &args.pattern;
    let report = report(proxies, Some(pattern)).await?;
    show_proxies(&report)?;
    let all = entries(&report, "proxies")?;

    // Once locks have moved, only completing the switch is useful.
    let own = || all.iter().copied().filter(|proxy| !has_other_upstream(*proxy));
    if own().any(|proxy| proxy.text("setting") == "adopt_pending" && proxy.number("switched") == Some(1)) {
        return Ok(Some(own().filter_map(lacks_pattern).collect()));
    }

    // The clients can be asked for their scripts, but only after the confirmation.
    let obstacles = obstacles_at(&all, &and_scripts(accepted));
    if !obstacles.is_empty() {
        return Ok(Some(obstacles));
    }

    print(UNCHECKABLE);
    if all.iter().skip(1).any(|proxy| proxy.number("same_upstream").is_none()) {
        print("Nor could it check that all these proxies have the same upstream.\n");
    }
    print("\nAfter the switch, new locks begin on the primaries, and held ones end where they began.\n");
    let lacks_scripts = !obstacles_at(&all, accepted).is_empty();
    if lacks_scripts {
        print(
            "First, each proxy answers one call of each unseen script with NOSCRIPT, so that its client resends it.\n",
        );
    }
    if !args.yes && !confirm("Switch the pattern at the proxies above?", "not switched")? {
        return Ok(None);
    }

    // A proxy may have started, or seen other code, during the prompt.
    if lacks_scripts {
        return ask_for_scripts(proxies, pattern, accepted).await.map(Some);
    }
    Ok(Some(obstacles_at(&entries(&self::report(proxies, Some(pattern)).await?, "proxies")?, accepted)))
}

/// Has the clients resend their unseen scripts, and returns the obstacles that are left then.
async fn ask_for_scripts(proxies: &mut Proxies, pattern: &str, accepted: &[String]) -> io::Result<Vec<String>> {
    let deadline = Instant::now() + SCRIPTS_WAIT_TIME;
    loop {
        change(proxies, pattern, b"SCRIPTS").await?;
        let report = report(proxies, Some(pattern)).await?;
        let all = entries(&report, "proxies")?;

        let obstacles = obstacles_at(&all, accepted);
        let is_decided = obstacles.is_empty() || !obstacles_at(&all, &and_scripts(accepted)).is_empty();
        if is_decided || Instant::now() >= deadline {
            return Ok(obstacles);
        }
        sleep(SWITCH_POLL_INTERVAL).await;
    }
}

fn and_scripts(accepted: &[String]) -> Vec<String> {
    [accepted, &[Cause::Scripts.name().to_owned()]].concat()
}

fn obstacles_at(proxies: &[Fields<'_>], accepted: &[String]) -> Vec<String> {
    let at = |proxy: &Fields<'_>| lacks_pattern(*proxy).map_or_else(|| objections(*proxy, accepted), |it| vec![it]);
    proxies.iter().flat_map(at).collect()
}

/// Stores the switch on the primaries, and has every proxy read it. Returns why some proxy may not know it.
async fn spread(proxies: &mut Proxies, pattern: &str, accepted: &[String]) -> io::Result<Option<String>> {
    if let Err(error) = change(proxies, pattern, b"SWITCH").await {
        return Ok(Some(format!("it was not stored: {error}")));
    }

    let doubt = |proxy: Fields<'_>| match (&*proxy.text("setting"), proxy.number("switched")) {
        ("adopt_pending", None) => explain(proxy, Cause::Unchecked.name(), accepted),
        ("adopt_pending", Some(0)) => Some(format!(
            "{} has not read it on the primaries, or has heard of a proxy without the pattern in the last 40 s",
            proxy.text("name")
        )),
        _ => lacks_pattern(proxy),
    };
    Ok(entries(&report(proxies, Some(pattern)).await?, "proxies")?.into_iter().find_map(doubt))
}

async fn change(proxies: &Proxies, pattern: &str, action: &[u8]) -> io::Result<()> {
    let mut proxy = Proxy::connect(proxies.current()).await?;
    proxy.ask(&[b"RLOCKS", b"ADOPTION", pattern.as_bytes(), action], TIMEOUT).await.map(drop)
}

pub(super) async fn clear(proxies: &mut Proxies, SwitchArgs { pattern, yes, .. }: &SwitchArgs) -> io::Result<Exit> {
    let is_pending = show_proxies(&report(proxies, Some(pattern)).await?)?.iter().any(|it| it == "adopt_pending");
    if is_pending {
        print("Where the pattern is pending, new locks will begin on the upstream again.\n");
    }
    if !yes && !confirm("Clear the switch?", "not cleared")? {
        return Ok(Exit::NotYet);
    }

    change(proxies, pattern, b"CLEAR").await?;
    // The roll call has every proxy read the change.
    report(proxies, Some(pattern)).await?;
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
