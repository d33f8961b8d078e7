//! Remembers when and to which client this proxy granted each lock, for `RLOCKS DETAILS`.
//!
//! A lock that was granted elsewhere, or before a restart, is entered with the client that renews it here. Its age is
//! then in [its token](crate::entropy::date).

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh64::xxh64;

use crate::coordinator::Identify;
use crate::limits::{REMEMBERED_GRANTS, UNOWNED_GRANTS};
use crate::lock::{Moment, Token};

const SHARDS: usize = 16;

/// Returns a number by which proxies can refer to a grant without revealing its token. All records of an adopted lock
/// have the same.
pub fn grant_id(key: &[u8], record: &[u8]) -> u64 {
    xxh64(Token::grant_in(record), xxh64(key, 0))
}

/// What this proxy knows about the grant of a held lock.
#[derive(Debug, Clone)]
pub struct KnownGrant {
    /// `None` if this proxy has only renewed the lock.
    pub granted_at: Option<Moment>,
    pub client: Arc<dyn Identify>,
}

/// Each grant and its expiry, by its ID.
type Shard = HashMap<u64, (KnownGrant, Moment)>;

#[derive(Debug, Default)]
pub(crate) struct Grants {
    shards: [Mutex<Shard>; SHARDS],
}

impl Grants {
    /// A full table keeps its older grants, which are more likely to be stuck. A mere renewal replaces no entry.
    pub(super) fn insert(&self, key: &[u8], record: &[u8], grant: KnownGrant, expires_at: Moment) {
        let id = grant_id(key, record);
        let mut shard = self.shard(id);

        // Jobs have an owner, and must find capacity beside a flood of plain locks.
        let has_capacity = shard.len() < UNOWNED_GRANTS / SHARDS
            || (shard.len() < REMEMBERED_GRANTS / SHARDS && Token::owner_in(record).is_some());
        if has_capacity && (grant.granted_at.is_some() || !shard.contains_key(&id)) {
            shard.insert(id, (grant, expires_at));
        }
    }

    pub(super) fn extend(&self, key: &[u8], record: &[u8], until: Moment) {
        let id = grant_id(key, record);
        if let Some((_, expires_at)) = self.shard(id).get_mut(&id) {
            *expires_at = until.max(*expires_at);
        }
    }

    pub(super) fn remove(&self, key: &[u8], record: &[u8]) {
        let id = grant_id(key, record);
        self.shard(id).remove(&id);
    }

    pub(super) fn find(&self, id: u64) -> Option<KnownGrant> {
        self.shard(id).get(&id).map(|(grant, _)| grant.clone())
    }

    /// Forgets the grants that have expired.
    pub(super) fn sweep(&self, now: Moment) {
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.retain(|_, (_, expires_at)| *expires_at > now);
            let capacity = 4 * shard.len();
            shard.shrink_to(capacity);
        }
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(id.to_le_bytes()[0]) % SHARDS].lock()
    }
}

#[cfg(test)]
mod tests;
