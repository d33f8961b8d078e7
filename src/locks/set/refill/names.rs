//! Deduplicates scanned key names: most keys are on every primary, but need reading only once.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use crate::limits::REFILL_NAMES;

/// Names are stored as 128-bit keyed hashes, so collisions are negligible. Once there is no room, further names are new
/// each time.
pub(super) struct ScannedNames {
    hashers: [RandomState; 2],
    /// A hash table would stall all lock operations whenever it grows.
    seen: BTreeSet<u128>,
    capacity: usize,
}

impl ScannedNames {
    pub(super) fn new() -> Self {
        Self { hashers: Default::default(), seen: BTreeSet::new(), capacity: REFILL_NAMES }
    }

    /// Records these scanned names, and returns those that were not seen before.
    pub(super) fn retain_new(&mut self, names: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
        names.into_iter().filter(|name| {
            let [high, low] = self.hashers.each_ref().map(|hasher| u128::from(hasher.hash_one(name)));
            let hash = high << 64 | low;
            if self.seen.len() < self.capacity { self.seen.insert(hash) } else { !self.seen.contains(&hash) }
        })
    }
}

#[cfg(test)]
mod tests;
