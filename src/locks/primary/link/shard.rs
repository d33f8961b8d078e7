//! Predicts which of Dragonfly's threads stores a key.
//!
//! A script whose keys are on one thread runs there in one step. With keys on several, each of its commands is a hop
//! between threads, and all its keys are locked meanwhile. A wrong prediction costs only speed.

use xxhash_rust::xxh64::Xxh64;

/// The seed with which Dragonfly hashes keys.
const SEED: u64 = 120_577_240_643;

/// Returns the index of the thread that stores the key made of `parts`, on a server with that many `threads`.
#[inline(never)] // keeps the common case of one link cheap
pub(crate) fn shard_of(parts: &[&[u8]], threads: usize) -> usize {
    let mut hasher = Xxh64::new(SEED);
    for part in parts {
        hasher.update(part);
    }
    usize::try_from(hasher.digest() % threads.max(1) as u64).unwrap_or(0)
}

#[cfg(test)]
mod tests;
