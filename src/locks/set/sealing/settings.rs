//! Judges from a server's `INFO` and configuration whether it may have a seal. No I/O.

use std::sync::Arc;

use crate::primary::durability::{Config, Flaw, log_flaw};
use crate::primary::eviction;
use crate::primary::members::Persistence;
use crate::protocol::info_field;

/// The patterns for `CONFIG GET`. Redis 6 takes only one at a time.
pub(super) const PATTERNS: [&[u8]; 5] =
    [b"*appendfsync*", b"save*", b"shutdown-on-sigterm", b"dbfilename", b"snapshot_cron"];

const HIDDEN: &str = "it does not show its settings: allow INFO and CONFIG GET";

/// Returns how the server keeps its data, or what rules a seal out. A Dragonfly that `ignores_slots` only emulates a cluster.
pub(super) fn persistence(info: &[u8], config: &Config<'_>, ignores_slots: bool) -> Result<Persistence, &'static str> {
    let is_set = |name| info_field(info, name).is_some_and(|value| value != "0");
    let is_dragonfly = info_field(info, "dragonfly_version").is_some();
    if is_set("cluster_enabled") && !(is_dragonfly && ignores_slots) {
        return Err("it is in a cluster");
    }
    if is_set("connected_slaves") || is_set("sync_full") {
        return Err("it has had a replica, which could take its place with older data");
    }
    if eviction::policy(info).is_some() {
        return Err(if is_dragonfly { "start it without --cache_mode" } else { "set maxmemory-policy noeviction" });
    }
    if is_dragonfly && is_set("aof_enabled") {
        return Err("its log is not synced before a reply: start it without --aof, and with a fixed --dbfilename");
    }
    if is_dragonfly {
        return dragonfly(config);
    }
    if is_set("aof_enabled") {
        return match log_flaw(config) {
            None => Ok(Persistence::Log),
            Some(Flaw::Unsynced(why)) => Err(why),
            Some(Flaw::Unknown) => Err(HIDDEN),
        };
    }
    let saves_at_shutdown =
        config.get("shutdown-on-sigterm").is_some_and(|it| it.split(' ').any(|word| word == "save"));
    match config.get("save") {
        Some("") if saves_at_shutdown && info_field(info, "aof_enabled").is_some() => Ok(Persistence::Snapshot),
        Some(_) => {
            Err("it needs appendonly yes and appendfsync always, or else save \"\" and shutdown-on-sigterm save")
        }
        None => Err(HIDDEN),
    }
}

fn dragonfly(config: &Config<'_>) -> Result<Persistence, &'static str> {
    let (Some(name), Some(cron)) = (config.get("dbfilename"), config.get("snapshot_cron")) else { return Err(HIDDEN) };
    if name.is_empty() || name.contains('{') {
        Err("start it with a fixed --dbfilename, such as dump, and a --dir that lasts")
    } else if !cron.is_empty() || config.get("save_schedule").is_some_and(|schedule| !schedule.is_empty()) {
        Err("start it without --snapshot_cron and --save_schedule")
    } else {
        Ok(Persistence::Snapshot)
    }
}

/// Whether a save is in progress, whose result is still open. Dragonfly's `rdb_bgsave_in_progress` can stay at 1.
pub(super) fn is_saving(info: &[u8]) -> bool {
    info_field(info, "saving").or_else(|| info_field(info, "rdb_bgsave_in_progress")) == Some("1")
}

/// Returns a word that changes with every save. The time alone has whole seconds, and not every server counts saves.
pub(super) fn save_id(info: &[u8]) -> Arc<str> {
    let fields = ["rdb_last_save_time", "last_success_save", "rdb_saves", "cmdstat_save", "cmdstat_bgsave"];
    let first_number = |name| {
        let value = info_field(info, name).unwrap_or_default().trim_start_matches("calls=");
        value.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default()
    };
    fields.map(first_number).join(".").into()
}

#[cfg(test)]
mod tests;
