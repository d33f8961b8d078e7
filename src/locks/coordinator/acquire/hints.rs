//! What earlier requests have found out about a lock. A missing or outdated hint costs only speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;
use xxhash_rust::xxh64::xxh64;

use super::rivals::Races;
use crate::limits::PERMIT_HINTS;
use crate::lock::Resource;

#[derive(Default)]
pub(crate) struct Hints {
    /// Semaphores of which at least half of the permits are free. Trying a random one without a read then saves more
    /// round trips than it wastes.
    pub(crate) mostly_free: HashCache,
    /// Requests that were refused, but left a record on some primary. Their retries read first, since such records
    /// keep the holder's from being repaired. So do those with FENCE.
    pub(crate) read_first: HashCache,
    /// Records that have outlived their attempt.
    pub(crate) lasting: HashCache,
    pub(super) races: Arc<Races>,
    on_grant: Notify,
}

impl Hints {
    /// Handles another proxy's answer that it has granted an RMLOCK with this record.
    pub(crate) fn learn_of_grant(&self, record: u64) {
        self.lasting.insert(record);
        self.on_grant.notify_waiters();
    }

    /// Waits until one of these records is known to have outlived its attempt.
    pub(crate) async fn any_lasting(&self, records: &[u64]) {
        loop {
            let learned = self.on_grant.notified();
            if records.iter().any(|record| self.lasting.contains(*record)) {
                return;
            }
            learned.await;
        }
    }
}

/// A direct-mapped set of hashes: a new one replaces any other in its slot.
pub(crate) struct HashCache(Box<[AtomicU64]>);

impl Default for HashCache {
    fn default() -> Self {
        Self((0..PERMIT_HINTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl HashCache {
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.slot(hash).load(Ordering::Relaxed) == hash
    }

    pub(crate) fn insert(&self, hash: u64) {
        self.slot(hash).store(hash, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, hash: u64) {
        if self.contains(hash) {
            self.slot(hash).store(0, Ordering::Relaxed);
        }
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        &self.0[(hash >> 32) as usize % PERMIT_HINTS]
    }
}

/// Hashes a request's keys, in any order. All proxies compute the same value.
pub(crate) fn hash_keys<'a>(resources: impl IntoIterator<Item = &'a Resource>) -> u64 {
    resources.into_iter().fold(0, |hash, resource| hash ^ xxh64(resource.as_bytes(), 0))
}
