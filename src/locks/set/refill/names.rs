//! Deduplicates scanned key names: most keys are on every primary, but need reading only once.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use dashmap::DashMap;

use crate::limits::REFILL_NAMES;

/// A single table would stall all lock operations whenever it grows.
const SHARDS: usize = 256;

/// Names are stored as 128-bit keyed hashes, so collisions are negligible. Once there is no room, further names are new
/// each time.
pub(super) struct ScannedNames {
    hashers: [RandomState; 2],
    seen: DashMap<u128, ()>,
    room: usize,
}

impl ScannedNames {
    pub(super) fn new() -> Self {
        Self { hashers: Default::default(), seen: DashMap::with_shard_amount(SHARDS), room: REFILL_NAMES }
    }

    /// Records these scanned names, and returns those that were not seen before.
    pub(super) fn retain_new(&mut self, names: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
        names.into_iter().filter(|name| {
            let [high, low] = self.hashers.each_ref().map(|hasher| u128::from(hasher.hash_one(name)));
            let hash = high << 64 | low;
            if self.room == 0 {
                return !self.seen.contains_key(&hash);
            }

            let is_new = self.seen.insert(hash, ()).is_none();
            self.room -= usize::from(is_new);
            is_new
        })
    }
}

#[cfg(test)]
mod tests;
