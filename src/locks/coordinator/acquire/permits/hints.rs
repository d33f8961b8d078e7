//! Remembers which semaphores were mostly free when their permits were last read.
//!
//! Trying a random permit without a read saves a round trip if it is free, and wastes one otherwise. So it pays only
//! while at least half of the permits are free. A missing or outdated hint costs only speed.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh64::xxh64;

use crate::limits::PERMIT_HINTS;
use crate::lock::Resource;

/// A direct-mapped cache of the name hashes of semaphores that are mostly free.
pub(in crate::coordinator) struct PermitHints(Box<[AtomicU64]>);

/// The entry of one semaphore in the cache of hints.
pub(super) struct Hint<'a> {
    slot: &'a AtomicU64,
    hash: u64,
}

impl PermitHints {
    pub(in crate::coordinator) fn new() -> Self {
        Self((0..PERMIT_HINTS).map(|_| AtomicU64::new(0)).collect())
    }

    pub(super) fn of(&self, semaphore: &Resource) -> Hint<'_> {
        let hash = xxh64(semaphore.as_bytes(), 0);
        Hint { slot: &self.0[usize::try_from(hash % self.0.len() as u64).unwrap_or(0)], hash }
    }
}

impl Hint<'_> {
    pub(super) fn is_mostly_free(&self) -> bool {
        self.slot.load(Ordering::Relaxed) == self.hash
    }

    /// Records whether the semaphore is mostly free. If it is, its hint replaces any other in the same slot.
    pub(super) fn set(&self, is_mostly_free: bool) {
        if is_mostly_free {
            self.slot.store(self.hash, Ordering::Relaxed);
        } else if self.is_mostly_free() {
            self.slot.store(0, Ordering::Relaxed);
        }
    }
}
