//! Checks what `quarantine: off` assumes: that every primary syncs each write to disk before it replies.
//!
//! The findings are obstacles to a restart. They never cost a primary its vote, since the setting is the operator's word.

use std::sync::Mutex;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::health::{Cause, Obstacle};
use crate::net::discovery::MAY_READ_CONFIG;
use crate::primary::discovery::locator::locked;
use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::primary::{NoVoteReason, Primaries};
use crate::protocol::{Answer, info_field};

/// Why a primary is not known to sync every write, as of its last handshake or rehearsal.
#[derive(Debug, Default)]
pub(crate) struct Durability(Mutex<Option<Flaw>>);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Flaw {
    /// It does not, for this reason.
    Unsynced(&'static str),
    Unknown,
}

impl Durability {
    /// `info` is the server's reply to `INFO`.
    pub(crate) async fn update(&self, wire: &mut Wire, info: &[u8]) -> Result<(), NoVoteReason> {
        let flaw = find_flaw(wire, info).await?;
        *locked(&self.0) = flaw;
        Ok(())
    }
}

async fn find_flaw(wire: &mut Wire, info: &[u8]) -> Result<Option<Flaw>, NoVoteReason> {
    if info_field(info, "dragonfly_version").is_some() {
        return Ok(Some(Flaw::Unsynced("Dragonfly has no append-only file")));
    }
    match info_field(info, "aof_enabled") {
        Some("0") => return Ok(Some(Flaw::Unsynced("it needs appendonly yes and appendfsync always"))),
        Some("1") if wire.ask(MAY_READ_CONFIG).await? == Answer::Integer(1) => {}
        _ => return Ok(Some(Flaw::Unknown)),
    }
    Ok(log_flaw(&Config(&[wire.ask(&[b"CONFIG", b"GET", b"*appendfsync*"]).await?])))
}

/// Replies to `CONFIG GET`.
pub(crate) struct Config<'a>(pub(crate) &'a [Answer]);

impl Config<'_> {
    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let lists = self.0.iter().filter_map(|reply| if let Answer::Array(list) = reply { Some(list) } else { None });
        lists.flat_map(|list| list.chunks_exact(2)).find_map(|pair| match pair {
            [Answer::Bulk(name), Answer::Bulk(value)] if name == wanted => str::from_utf8(value).ok(),
            _ => None,
        })
    }
}

/// Judges a server that has an append-only file.
pub(crate) fn log_flaw(config: &Config<'_>) -> Option<Flaw> {
    match (config.get("appendfsync"), config.get("no-appendfsync-on-rewrite")) {
        (Some("always"), Some("no")) => None,
        (Some("everysec" | "no"), _) => Some(Flaw::Unsynced("it needs appendfsync always")),
        (_, Some("yes")) => Some(Flaw::Unsynced("it needs no-appendfsync-on-rewrite no")),
        _ => Some(Flaw::Unknown),
    }
}

impl Primaries {
    /// Returns the obstacle of the first primary that does not sync or, failing that, of one that may not.
    pub(crate) fn durability_obstacle(&self) -> Option<Obstacle> {
        let obstacle = |Settings { locator, durability, .. }: &Settings| {
            Some(match (*locked(&durability.0))? {
                Flaw::Unsynced(why) => Cause::NoSync.because(format!(
                    "quarantine is off, but {locator} does not sync every write ({why}), so a crash or restart can \
                     give a lock two holders; remove `quarantine: off`"
                )),
                Flaw::Unknown => Cause::SyncUnknown.because(format!(
                    "quarantine is off, and {locator} does not show whether it syncs every write; allow CONFIG GET, \
                     or make sure of appendonly yes and appendfsync always"
                )),
            })
        };
        self.servers.iter().filter_map(obstacle).min_by_key(|obstacle| obstacle.cause != Cause::NoSync)
    }

    /// Reads the servers' settings again, since they can change at run time. One that does not answer keeps its finding.
    pub(crate) async fn update_durability(&self) {
        let update = async |settings: &Settings| {
            let mut wire = Wire::connect(settings).await?;
            let Answer::Bulk(info) = wire.demand(&[b"INFO"]).await? else { return Ok(()) };
            settings.durability.update(&mut wire, &info).await
        };
        let unguarded = self.servers.iter().filter(|settings| settings.members.is_none());
        join_all(unguarded.map(|settings| timeout(settings.connect_timeout, update(settings)))).await;
    }
}
