//! Keeps a proxy from starting without a pattern whose locks are still held on the primaries.
//!
//! It would relay their holders' commands to the shadows. A plain `PEXPIRE` would then succeed without renewing its lock, and
//! Redisson would silently stop renewing. Only a held lock proves that, so the proxy starts if the primaries do not tell in time.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redlock_adopt::shown;
use redlock_core::lock::Token;
use redlock_locks::coordinator::ClientPresence;
use redlock_locks::primary::NoVoteReason;
use redlock_locks::set::{Primaries, escaped};
use tokio::time::{sleep, timeout};

use super::listing::sample;
use crate::command::HeldLock;
use crate::limits::{SHOWN_LOCKS, SWITCH_READ_TIME};
use crate::session::Service;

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

/// Fails if this proxy would relay a lock that the proxies of its upstream have adopted. It must have announced itself to them.
pub(crate) async fn check_patterns(service: &Arc<Service>, primaries: &Primaries) -> Result<(), MissingPattern> {
    if service.upstreams.is_none() || !service.coordinator.has_primaries() {
        return Ok(());
    }

    let mut missing = BTreeSet::new();
    let _ = timeout(SWITCH_READ_TIME, find_patterns_in_use(service, primaries, &mut missing)).await;
    missing.retain(|pattern| !service.adoption.has_pattern(pattern));
    if missing.is_empty() {
        return Ok(());
    }

    // The other proxies begin locks on the primaries until they have heard of this one.
    sleep(service.coordinator.answer_time()).await;
    let is_stranded =
        |lock: &&HeldLock| Token::value_in(&lock.token).is_some() && service.adoption.relays(lock.resource.as_bytes());

    for pattern in missing {
        let locks = sample(pattern.clone(), SHOWN_LOCKS, None, service, &ClientPresence::default()).await;
        if let Some(lock) = locks.iter().flatten().find(is_stranded) {
            return Err(MissingPattern { pattern: shown(&pattern), lock: shown(lock.resource.as_bytes()) });
        }
    }
    Ok(())
}

/// Scans as many primaries as it takes to meet every quorum.
async fn find_patterns_in_use(service: &Service, primaries: &Primaries, found: &mut BTreeSet<Bytes>) {
    let Some(prefix) = service.adoption.prefix_of_patterns_in_use().await else { return };
    let quorum = primaries.judge(false).quorum;
    let scans: FuturesUnordered<_> = (0..quorum.total()).map(|index| scan(primaries, index, &prefix)).collect();

    let mut scans = scans.filter_map(|scan| std::future::ready(scan.ok())).take(quorum.total() - quorum.needed() + 1);
    while let Some(patterns) = scans.next().await {
        found.extend(patterns);
    }
}

/// Returns what follows `prefix` in the keys of one primary.
async fn scan(primaries: &Primaries, index: usize, prefix: &[u8]) -> Result<Vec<Bytes>, NoVoteReason> {
    let mut keys = primaries.scan(index, &[&escaped(prefix)[..], b"*"].concat()).await?;
    let mut patterns = Vec::new();
    while let Some(page) = keys.next().await? {
        let suffixes = page.iter().filter_map(|key| key.strip_prefix(prefix));
        patterns.extend(suffixes.filter(|pattern| !pattern.is_empty()).map(Bytes::copy_from_slice));
    }
    Ok(patterns)
}
