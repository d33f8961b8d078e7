//! Finds the Dragonflies that a silent replica can block.
//!
//! Dragonfly blocks all writes for `replication_timeout` once a replica is 1 MB behind. All members get the same writes, so
//! one silent host can block a majority at once.
//!
//! Dragonfly blocks all writes for `--replication_timeout` milliseconds once a replica is 1 MB behind, by default for
//! 30 s. So one silent host with the replicas of two primaries stops all locks. The timeout also ends a full sync that
//! stalls, but does not limit its duration.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::primary::NoVoteReason;
use crate::primary::durability::Config;
use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::protocol::{Answer, info_field};
use crate::set::Primaries;

/// A longer block outlasts the default `silence_timeout_ms`.
const HARMLESS_BLOCK_MS: u64 = 1_000;

impl Primaries {
    /// Updates [`PrimarySnapshot::may_block`](crate::set::PrimarySnapshot::may_block). A server that does not answer
    /// keeps its finding.
    pub async fn check_replicas(&self) {
        let update = async |settings: &Settings| {
            if let Ok(Ok(may_block)) = timeout(settings.connect_timeout, may_block(settings)).await {
                settings.may_block.store(may_block, Ordering::Relaxed);
            }
        };
        let is_dragonfly = |server: &String| server.starts_with("dragonfly");
        let servers = self.servers.iter().zip(self.snapshot());
        let dragonflies = servers.filter(|(_, primary)| primary.server.as_ref().is_some_and(is_dragonfly));
        join_all(dragonflies.map(|(settings, _)| update(settings))).await;
    }
}

async fn may_block(settings: &Settings) -> Result<bool, NoVoteReason> {
    let mut wire = Wire::connect(settings).await?;
    let Answer::Bulk(info) = wire.demand(&[b"INFO", b"replication"]).await? else { return Ok(false) };
    if info_field(&info, "connected_slaves").is_none_or(|count| count == "0") {
        return Ok(false);
    }

    let replies = [wire.ask(&[b"CONFIG", b"GET", b"replication_timeout"]).await?];
    let block_ms = Config(&replies).get("replication_timeout").and_then(|value| value.parse::<u64>().ok());
    Ok(block_ms.is_none_or(|block_ms| block_ms > HARMLESS_BLOCK_MS))
}
