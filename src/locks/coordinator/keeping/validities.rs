//! Remembers the validities that this proxy has reported for renewals, and for grants that some member has missed.
//!
//! A lone record may be a holder's, or be left from a lock that has expired and has had other holders since. So a renewal
//! starts a rescue only while its lock is known to be valid. `WITHIN` and `SESSION` show that. Other renewals rest on this
//! memory.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::REMEMBERED_VALIDITIES;
use crate::lock::Moment;

/// The unit of the stored times, with which 32 bits last for 13 years.
const TICK_MICROS: u64 = 100_000;
const TICKS: u64 = u32::MAX as u64;

/// A direct-mapped cache, by a lock's hash. A slot has the hash's lower half, and then the end of the validity. A miss
/// only costs the rescue.
#[derive(Debug)]
pub(super) struct Validities(Box<[AtomicU64]>);

impl Default for Validities {
    fn default() -> Self {
        Self((0..REMEMBERED_VALIDITIES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Validities {
    /// Another lock that is still valid keeps its slot, so that short holds do not displace a long one.
    pub(super) fn insert(&self, hash: u64, until: Moment, now: Moment) {
        let entry = hash << 32 | (until.as_micros() / TICK_MICROS).min(TICKS);
        self.slot(hash).update(Ordering::Relaxed, Ordering::Relaxed, |known| match end_in(known) {
            _ if is_of(known, hash) => known.max(entry),
            end if end <= now => entry,
            _ => known,
        });
    }

    pub(super) fn remove(&self, hash: u64) {
        if self.get(hash).is_some() {
            self.slot(hash).store(0, Ordering::Relaxed);
        }
    }

    /// Returns the end of the lock's validity, rounded down.
    pub(super) fn get(&self, hash: u64) -> Option<Moment> {
        let known = self.slot(hash).load(Ordering::Relaxed);
        is_of(known, hash).then(|| end_in(known))
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        &self.0[(hash >> 32) as usize % REMEMBERED_VALIDITIES]
    }
}

fn is_of(entry: u64, hash: u64) -> bool {
    entry >> 32 == hash & u64::from(u32::MAX)
}

fn end_in(entry: u64) -> Moment {
    Moment::from_micros((entry & TICKS) * TICK_MICROS)
}

#[cfg(test)]
mod tests;
