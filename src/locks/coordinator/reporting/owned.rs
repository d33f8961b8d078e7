//! Remembers when and to which client this proxy granted the locks that have an `OWNER`, for `RLOCKS DETAILS`.
//!
//! `run`, `lock` and the packages name an owner, so a stuck job has an age without any setting. Other locks are left
//! out, which keeps a table update off the path of the plain commands.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh64::xxh64;

use super::holds::KnownGrant;
use crate::limits::OWNED_GRANTS;
use crate::lock::{Moment, Token};

const SHARDS: usize = 16;

/// Returns a number by which proxies can refer to a grant without revealing its token.
pub fn grant_id(key: &[u8], token: &[u8]) -> u64 {
    xxh64(token, xxh64(key, 0))
}

/// Each grant and its expiry, by its ID.
type Shard = HashMap<u64, (KnownGrant, Moment)>;

#[derive(Debug, Default)]
pub(crate) struct OwnedGrants {
    shards: [Mutex<Shard>; SHARDS],
}

impl OwnedGrants {
    /// A full table keeps its older grants, which are more likely to be stuck.
    pub(super) fn insert(&self, key: &[u8], token: &[u8], grant: KnownGrant, expires_at: Moment) {
        if let Some((mut shard, id)) = self.locate(key, token)
            && shard.len() < OWNED_GRANTS / SHARDS
        {
            shard.insert(id, (grant, expires_at));
        }
    }

    pub(super) fn extend(&self, key: &[u8], token: &[u8], until: Moment) {
        if let Some((mut shard, id)) = self.locate(key, token)
            && let Some((_, expires_at)) = shard.get_mut(&id)
        {
            *expires_at = until.max(*expires_at);
        }
    }

    pub(super) fn remove(&self, key: &[u8], token: &[u8]) {
        if let Some((mut shard, id)) = self.locate(key, token) {
            shard.remove(&id);
        }
    }

    pub(super) fn find(&self, id: u64) -> Option<KnownGrant> {
        self.shard(id).get(&id).map(|(grant, _)| grant.clone())
    }

    /// Forgets the grants that have expired.
    pub(super) fn sweep(&self, now: Moment) {
        for shard in &self.shards {
            shard.lock().retain(|_, (_, expires_at)| *expires_at > now);
        }
    }

    /// Returns `None` for a token without an owner.
    fn locate(&self, key: &[u8], token: &[u8]) -> Option<(MutexGuard<'_, Shard>, u64)> {
        Token::owner_in(token)?;
        let id = grant_id(key, token);
        Some((self.shard(id), id))
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(id.to_le_bytes()[0]) % SHARDS].lock()
    }
}

#[cfg(test)]
mod tests;
