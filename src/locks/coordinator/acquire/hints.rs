//! What earlier requests have found out about a lock. A missing or outdated hint costs only speed.
//!
//! If a refused attempt has left a record on some primary, further requests for those keys read first, until they find
//! the lock free. Clients that poll would otherwise occupy that primary, and keep the holder's record from being
//! repaired there. A refusal with `FENCE` has the same effect, since each such attempt outbids the winner's number.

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
    /// The keys on which a refused request has left a record. Further requests for them read first, since
    /// such records keep the holder's from being repaired, or block an RMLOCK's free keys. So do those with FENCE.
    pub(super) read_first: HashCache,
    /// Records that have outlived their attempt.
    pub(crate) lasting: HashCache,
    pub(super) races: Arc<Races>,
    on_grant: Notify,
}

impl Hints {
    pub(crate) fn reads_first(&self, resources: &[Resource]) -> bool {
        hash_each_key(resources).any(|key| self.read_first.contains(key))
    }

    pub(crate) fn note_refused(&self, resources: &[Resource]) {
        hash_each_key(resources).for_each(|key| self.read_first.insert(key));
    }

    pub(crate) fn note_free(&self, resources: &[Resource]) {
        hash_each_key(resources).for_each(|key| self.read_first.remove(key));
    }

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

/// Hashes a key for [`Hints::read_first`]. That an RMLOCK was refused says nothing about a request for one of its keys alone.
pub(super) fn hash_key(resource: &Resource, is_one_of_several: bool) -> u64 {
    xxh64(resource.as_bytes(), is_one_of_several.into())
}

fn hash_each_key(resources: &[Resource]) -> impl Iterator<Item = u64> {
    resources.iter().map(|resource| hash_key(resource, resources.len() > 1))
}
