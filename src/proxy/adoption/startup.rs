//! Keeps a proxy from starting without a pattern whose locks are still held on the primaries.
//!
//! It would relay their holders' commands to the shadows. A plain `PEXPIRE` would then succeed without renewing its lock, and
//! Redisson would silently stop renewing.
//!
//! The flags of the patterns in use have the patterns' texts in their keys, so only a scan finds them. A proxy skips that
//! unless its patterns differ from those of the last one that has stored such a flag. Only a held lock proves that a pattern is
//! needed, so the proxy starts if the primaries do not tell in time.

use std::collections::BTreeSet;
use std::future::ready;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redlock_adopt::shown;
use redlock_core::lock::{Resource, Token};
use redlock_locks::primary::NoVoteReason;
use redlock_locks::set::{Primaries, escaped};
use tokio::time::{sleep, timeout};

use super::Adoption;
use super::switches::Stage;
use crate::command::glob::matches_key;
use crate::limits::{PATTERN_SEARCH_KEYS, PATTERN_SEARCH_TIME, PERMITS_PER_READ, SWITCH_READ_TIME};

/// A pattern that the proxy lacks, and one of its held locks.
#[derive(Debug, thiserror::Error)]
#[error(
    "the adopted lock '{lock}' is held on the primaries, and could not be renewed through this proxy: add '{pattern}' to \
     `adopt`. To remove that pattern, keep it in `adopt_pending` until `RLOCKS MATCH` lists none of its locks"
)]
pub struct MissingPattern {
    pattern: String,
    lock: String,
}

impl Adoption {
    /// Calls `announce` unless this proxy would relay a lock that the proxies of its upstream have adopted. Once they have heard of
    /// a proxy without a pattern, they begin its locks on the upstream, which a refused one must not cause.
    pub(crate) async fn check_patterns(
        &self,
        primaries: &Primaries,
        announce: impl FnOnce(),
    ) -> Result<(), MissingPattern> {
        let missing = in_time(self.missing_patterns(primaries)).await.unwrap_or_default();
        let search = async || in_time(self.search(&missing, primaries)).await.unwrap_or(Ok(()));
        search().await?;
        announce();
        if missing.is_empty() {
            return Ok(());
        }

        // A lock may begin on the primaries until all have heard.
        sleep(self.coordinator.answer_time()).await;
        search().await
    }

    /// Returns the patterns that are in use, and that this proxy lacks.
    async fn missing_patterns(&self, primaries: &Primaries) -> Option<Vec<Bytes>> {
        let have_changed = timeout(SWITCH_READ_TIME, self.switches.have_patterns_changed());
        if !self.coordinator.has_primaries() || have_changed.await != Ok(Ok(true)) {
            return Some(Vec::new());
        }

        // A pending pattern is relayed unless it is in use.
        self.switches.read_all().await.ok()?;
        let prefix = self.switches.prefix_of_flags();
        let flags = scan_quorums(primaries, &[&escaped(&prefix)[..], b"*"].concat()).await?;
        let patterns = flags.iter().filter_map(|flag| flag.strip_prefix(&prefix[..]));
        Some(patterns.filter(|pattern| self.switches.find(pattern).is_none()).map(Bytes::copy_from_slice).collect())
    }

    /// Looks for a held lock of the `missing` patterns that no other pattern covers.
    async fn search(&self, missing: &[Bytes], primaries: &Primaries) -> Option<Result<(), MissingPattern>> {
        for pattern in missing {
            let names = scan_quorums(primaries, pattern).await?.into_iter();
            let relayed =
                names.filter(|name| matches_key(pattern, name) && self.switches.stage_of(name) == Stage::Relayed);
            let locks: Vec<_> = relayed.filter_map(|name| Resource::new(name, usize::MAX).ok()).collect();

            for locks in locks.chunks(PERMITS_PER_READ.into()) {
                if let Some(lock) = self.first_adopted(locks).await {
                    return Some(Err(MissingPattern { pattern: shown(pattern), lock: shown(lock.as_bytes()) }));
                }
            }
        }
        Some(Ok(()))
    }

    /// Returns the first of `locks` that is held as an adopted one.
    async fn first_adopted<'a>(&self, locks: &'a [Resource]) -> Option<&'a Resource> {
        let is_adopted = |record: &[u8]| Token::value_in(record).is_some();
        for (lock, record) in locks.iter().zip(self.coordinator.read_holders(locks).await) {
            // The members' records of one lock may differ, so only the read of a single lock is exact.
            if record.is_none_or(|record| is_adopted(&record))
                && self.coordinator.holders_of(lock).await.holders.iter().any(|holder| is_adopted(&holder.token))
            {
                return Some(lock);
            }
        }
        None
    }
}

/// Logs a `step` that fails or takes too long.
async fn in_time<T>(step: impl Future<Output = Option<T>>) -> Option<T> {
    let result = timeout(PATTERN_SEARCH_TIME, step).await.ok().flatten();
    if result.is_none() {
        tracing::warn!(
            "cannot check whether this proxy lacks a pattern of held locks: scanning the primaries has failed"
        );
    }
    result
}

/// Returns the matching keys of as many primaries as it takes to meet every quorum.
async fn scan_quorums(primaries: &Primaries, pattern: &[u8]) -> Option<BTreeSet<Bytes>> {
    let quorum = primaries.judge(false).quorum;
    let needed = quorum.total() - quorum.needed() + 1;

    let scans: FuturesUnordered<_> = (0..quorum.total()).map(|index| scan(primaries, index, pattern)).collect();
    let complete: Vec<_> = scans.filter_map(|scan| ready(scan.ok())).take(needed).collect().await;
    (complete.len() == needed).then(|| complete.into_iter().flatten().collect())
}

async fn scan(primaries: &Primaries, index: usize, pattern: &[u8]) -> Result<Vec<Bytes>, NoVoteReason> {
    let mut pages = primaries.scan(index, pattern).await?.examining(PATTERN_SEARCH_KEYS);
    let mut keys = Vec::new();
    while let Some(page) = pages.next().await? {
        keys.extend(page);
    }
    Ok(keys)
}
