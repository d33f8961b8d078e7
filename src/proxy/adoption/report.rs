//! `RLOCKS ADOPTION [pattern [action]]`: what `redlock-proxy adopt` needs to know and to change.
//!
//! The reply is a map:
//!
//! * `relayed` has a map for each of up to 512 suggested patterns: `pattern`, `example`, the `count` of commands, the
//!   longest `ttl`, `databases`, `library`, `adoptable` (`yes`, `no` or `unknown`), `reason`, and `unseen` (1 if a
//!   script's text is missing). Above about ten commands a second, the proxy only samples them. Names over 128 bytes
//!   are missed.
//! * `incomplete` is 1 if patterns did not fit.
//! * `max_ttl` is the `max_ttl_ms` in force.
//! * `proxies`, with a pattern, has each proxy's `name`, `same_upstream` (1, 0, or null if unknown), and the `setting`
//!   in which it has the pattern, or null. Where the pattern is pending, it also has `switched` (1, 0, or null without
//!   an answer), the causes of its `refusals`, and the `failure` that keeps the proxy from granting, or null.
//!
//! The action `SWITCH` sets the switch without any check, and `CLEAR` clears it. `SCRIPTS` has the proxies ask their
//! clients for unseen scripts. On the upstream, the client's user must be allowed to delete the pattern's keys.

use bytes::Bytes;
use redlock_adopt::{Cause, Refusals, Surveyed, Verdict};
use redlock_resp::Reply;

use super::peers::Peer;
use super::rehearsals::Findings;
use super::{Adoption, guard};
use crate::command::CommandError;
use crate::command::adopt::{SwitchAction, SwitchChange};
use crate::config::User;
use crate::relay::client::UpstreamLink;

/// Lists the relayed locks that `user` may inspect and, given a pattern, each proxy's setting and findings.
pub(crate) async fn report(pattern: Option<Bytes>, user: Option<&User>, adoption: &Adoption) -> Reply {
    let mut proxies = Vec::new();
    if let Some(pattern) = pattern {
        let _turn = adoption.roll_call.lock().await;
        let mut all_databases = Refusals::default();
        let mut answers = adoption.peers.roll_call(&pattern).await;
        check_cluster(&mut answers, adoption);
        let own_upstream = answers.first().and_then(|(own, _)| own.upstream.clone());
        for (peer, mut findings) in answers {
            let upstreams = own_upstream.as_ref().zip(peer.upstream.as_ref());
            let is_same = upstreams.and_then(|(own, other)| own.is_same(other));
            let is_foreign = upstreams.is_some_and(|(own, other)| !own.appears_same(other));
            if let Some(findings) = &mut findings {
                // A switch does not affect an application that has finished its move.
                let is_pending = peer.setting_of(&pattern) == Some("adopt_pending");
                if is_pending && is_foreign {
                    findings.causes.insert(Cause::Upstream.name().to_owned());
                }
                compare_databases(findings, &mut all_databases);
            }
            proxies.push(map([
                ("name", bulk(&peer.name)),
                ("setting", peer.setting_of(&pattern).map_or(Reply::Null, bulk)),
                ("switched", findings.as_ref().map_or(Reply::Null, |it| Reply::Integer(it.is_switched.into()))),
                ("refusals", Reply::Array(findings.iter().flat_map(|it| &it.causes).map(bulk).collect())),
                ("failure", findings.filter(|it| !it.failure.is_empty()).map_or(Reply::Null, |it| bulk(it.failure))),
                ("same_upstream", is_same.map_or(Reply::Null, |it| Reply::Integer(it.into()))),
            ]));
        }
    }

    let (mut relayed, is_incomplete) = adoption.survey.patterns(&adoption.scripts);
    relayed.retain(|_, found| user.is_none_or(|user| user.rights.inspect.matches(&found.example)));
    map([
        ("relayed", Reply::Array(relayed.iter().map(|(pattern, found)| entry(pattern, found)).collect())),
        ("incomplete", Reply::Integer(is_incomplete.into())),
        ("max_ttl", number(adoption.max_ttl.ttl().as_millis())),
        ("proxies", Reply::Array(proxies)),
    ])
}

/// Changes a pattern for a client whose user may delete its locks.
pub(crate) async fn change(change: SwitchChange, link: Option<&UpstreamLink>, adoption: &Adoption) -> Reply {
    if let Some(link) = link
        && let Err(refusal) = guard::check_write(&change.pattern, link, adoption).await
    {
        return refusal;
    }

    let pattern = change.pattern.as_bytes();
    let changed = match (change.action, adoption.coordinator.has_primaries()) {
        (SwitchAction::Scripts, _) => {
            adoption.peers.ask_for_scripts(pattern);
            Ok(())
        }
        (SwitchAction::Switch, true) => switch(pattern, adoption).await,
        (SwitchAction::Switch, false) => Err(CommandError::NoPrimaries.to_string()),
        (SwitchAction::Clear, true) => adoption.locks.clear_switch(pattern).await,
        (SwitchAction::Clear, false) => Ok(()),
    };
    changed.map_or_else(|reason| Reply::Error(reason.into()), |()| Reply::OK)
}

/// Ends the relaying of `text` at all proxies, marks its locks, and only then sets its switch.
async fn switch(text: &[u8], adoption: &Adoption) -> Result<(), String> {
    let pattern = adoption.switches.find(text).ok_or("ERR this proxy lacks the pattern: add it to `adopt_pending`")?;
    if adoption.locks.is_switched(text).await? {
        return Ok(());
    }

    let _turn = adoption.roll_call.lock().await;
    adoption.switches.extend_use(text).await?;
    adoption.peers.roll_call(text).await;
    adoption.switches.cover(pattern, true).await?;
    adoption.locks.set_switch(text).await?;
    adoption.switches.update(pattern).await
}

/// Adds a cause if the upstream is a cluster and no proxy has seen a lock, since cluster clients lock on its nodes.
fn check_cluster(answers: &mut [(Peer, Option<Findings>)], adoption: &Adoption) {
    let has_locks = answers.iter().flat_map(|(_, findings)| findings).any(|findings| !findings.databases.is_empty());
    if let Some((_, Some(own))) = answers.first_mut()
        && adoption.counters.upstream_cluster_mode.value() > 0
        && !has_locks
    {
        own.causes.insert(Cause::Cluster.name().to_owned());
    }
}

/// Adds a cause if a proxy's locks are in another database than an earlier proxy's.
fn compare_databases(findings: &mut Findings, earlier: &mut Refusals) {
    for database in &findings.databases {
        earlier.note_database(*database);
    }
    findings.causes.extend(earlier.causes(u64::MAX).map(str::to_owned));
}

fn entry(pattern: &[u8], found: &Surveyed) -> Reply {
    let (verdict, reason) = match &found.verdict {
        Verdict::Refused(reason) => ("no", &**reason),
        _ if pattern.iter().all(|byte| b"*:".contains(byte)) => ("no", "give the locks a prefix that no data has"),
        Verdict::Unseen => {
            found.doubt().map_or(("yes", "an unseen script is not checked yet"), |doubt| ("unknown", doubt))
        }
        Verdict::Accepted => found.doubt().map_or(("yes", ""), |doubt| ("unknown", doubt)),
    };

    map([
        ("pattern", bulk(pattern)),
        ("example", bulk(&found.example)),
        ("count", number(found.calls)),
        ("ttl", found.longest_ttl_ms.map_or(Reply::Null, number)),
        (
            "databases",
            Reply::Array(found.databases.iter().map(|database| Reply::Integer((*database).into())).collect()),
        ),
        ("library", found.library.map_or(Reply::Null, bulk)),
        ("adoptable", bulk(verdict)),
        ("reason", bulk(reason)),
        ("unseen", Reply::Integer((found.verdict == Verdict::Unseen).into())),
    ])
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (bulk(name), value)).collect())
}

fn bulk(text: impl AsRef<[u8]>) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_ref()))
}

fn number(number: u64) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}
