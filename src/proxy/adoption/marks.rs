//! A pattern's *mark* on the primaries says that it may have locks on the upstream. While it is set, its locks fail without the
//! upstream instead of going on without shadows.
//!
//! One side sets the mark and then reads the lock's record. The other writes the record and then reads the mark. Each step
//! takes a quorum, so at least one of them sees the other, as in Dekker's algorithm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redlock_locks::adopted::AdoptedLocks;
use tokio::time::Instant;

use crate::limits::{MARK_MAX_TIME, MARK_SLACK};

pub(super) struct Mark {
    locks: Arc<AdoptedLocks>,
    flag: Vec<u8>,
    /// Until when this proxy has set it.
    set_until: Mutex<Option<Instant>>,
    was_set: AtomicBool,
}

impl Mark {
    pub(super) fn new(locks: &Arc<AdoptedLocks>, pattern: &[u8]) -> Self {
        let flag = [b"mark:", pattern].concat();
        Self { locks: Arc::clone(locks), flag, set_until: Mutex::default(), was_set: AtomicBool::default() }
    }

    /// Keeps the mark for a lock that may last for `duration`.
    pub(super) async fn extend(&self, duration: Duration) -> Result<(), String> {
        let set_until = || self.set_until.lock();
        let duration = duration.min(MARK_MAX_TIME);
        let needed_until = Instant::now() + duration + MARK_SLACK;
        if *set_until() >= Some(needed_until) {
            return Ok(());
        }

        // The second slack spares the next commands a write.
        self.locks.extend_flag(&self.flag, duration + 2 * MARK_SLACK, 0).await?;
        let mut set_until = set_until();
        *set_until = Some(needed_until + MARK_SLACK).max(*set_until);
        Ok(())
    }

    pub(super) async fn is_set(&self) -> Result<bool, String> {
        let is_set = self.locks.read_flag(&self.flag).await?.is_some();
        self.was_set.store(is_set, Ordering::Relaxed);
        Ok(is_set)
    }

    /// Returns the result of the last read, which is only a hint.
    pub(super) fn was_set(&self) -> bool {
        self.was_set.load(Ordering::Relaxed)
    }
}
