//! Explains why a proxy's answer to a roll call prevents a switch.

use redlock_adopt::Cause;
use redlock_resp::Answer;

use crate::cli::proxy::{Fields, printable};

/// The documented differences from one Redis for which there is no cause.
pub(super) const UNCHECKABLE: &str = "This command cannot check for:
  - subscribers that bypass the proxies, and code that has not run since the proxies started;
  - users of the upstream that may not run scripts on their locks;
  - programs that delete locks with FLUSHALL, or wait for a cache invalidation;
  - extensions that add up to more than max_ttl_ms;
  - code that needs a lock to change atomically with other keys, its exact PTTL, or the reply of its PUBLISH;
  - clients that cannot handle TRYAGAIN or a late reply without a quorum, or a race that no client wins;
  - code that needs a lock to be free the moment that it expires or is released;
  - an RLOCK, or another application's adopted lock, with the same name;
  - subscribers whose pattern gets keyspace events without naming them, such as *.
";

pub(super) fn lacks_pattern(proxy: Fields<'_>) -> Option<String> {
    let remedy = "add it to `adopt_pending` there, or wait 40 s if it has stopped";
    proxy.bytes("setting").is_none().then(|| format!("{} lacks the pattern: {remedy}", proxy.text("name")))
}

/// Returns why locks would fail at this proxy after the switch.
pub(super) fn objections(proxy: Fields<'_>, accepted: &[String]) -> Vec<String> {
    let text = |cause: &Answer| if let Answer::Bulk(cause) = cause { Some(printable(cause)) } else { None };
    let mut causes: Vec<String> = proxy.list("refusals").iter().filter_map(text).collect();
    if proxy.text("setting") == "adopt_pending" && proxy.number("switched").is_none() {
        causes.push(Cause::Unchecked.name().into());
    }

    let failure = proxy.bytes("failure").map(|reason| {
        format!("{} cannot switch: {}. See `redlock-proxy primaries`", proxy.text("name"), printable(reason))
    });
    causes.iter().filter_map(|cause| explain(proxy, cause, accepted)).chain(failure).collect()
}

pub(super) fn has_other_upstream(proxy: Fields<'_>) -> bool {
    proxy.list("refusals").iter().any(|it| matches!(it, Answer::Bulk(cause) if cause == Cause::Upstream.name()))
}

/// Returns what `cause` means and its remedy, unless it is accepted.
pub(super) fn explain(proxy: Fields<'_>, cause: &str, accepted: &[String]) -> Option<String> {
    let text = match cause {
        _ if accepted.iter().any(|it| it == cause) => return None,
        "ttl" => "has seen a ttl above `max_ttl_ms`: raise that on all proxies",
        "expiry" => "has seen a lock without an expiry, which its log names: give it one and restart that proxy",
        "writes" => {
            "has seen a script that also saves data, which its log names: save with a separate command and restart that proxy"
        }
        "databases" => {
            "has seen the pattern's locks in two databases: give each a pattern of its own and restart the proxies"
        }
        "scripts" => {
            "has relayed a script whose text it has not seen: repeat this command once the script has been called again. If its \
             client does not resend it after NOSCRIPT, restart that client or send SCRIPT LOAD through a proxy"
        }
        "events" => {
            "has seen a subscription to keyspace events, which do not follow an adopted lock: leave these locks on the upstream \
             if a program waits for them"
        }
        "rights" => "has seen a user without the right to lock, which its log names: grant it and restart that proxy",
        "cluster" => {
            "has seen signs of cluster clients, which lock on the upstream's nodes: give the locks a plain client, restart that \
             proxy and let them run"
        }
        "upstream" => {
            "appears to have another upstream, whose locks would move too: if it is another application's, stop its proxies \
             until this one has run `adopt clear`, or, if it is on another server, give it its own `key_prefix`. Repeat this if the upstream has just failed over"
        }
        "unchecked" => "has not answered the check: repeat this, or wait 40 s if it has stopped",
        _ => {
            "has seen lock code that adoption refuses, such as on two keys: apply the remedy in its log and restart it"
        }
    };
    Some(format!("{} {text}, or pass --accept {cause}", proxy.text("name")))
}
