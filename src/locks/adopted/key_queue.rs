//! A FIFO mutex for each key, so that a proxy never competes with itself for a ballot.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::lock::Resource;

/// One FIFO mutex per lock key, which serializes this proxy's Paxos proposals for it. An entry exists only while its
/// mutex is held or awaited.
#[derive(Debug, Default)]
pub(super) struct KeyQueues(DashMap<Resource, Arc<Mutex<()>>>);

/// Holds the mutex of a key until it is dropped.
pub(super) struct KeyGuard<'a> {
    queues: &'a KeyQueues,
    resource: &'a Resource,
    held: Option<OwnedMutexGuard<()>>,
}

impl KeyQueues {
    pub(super) fn try_lock<'a>(&'a self, resource: &'a Resource) -> Option<KeyGuard<'a>> {
        let mut guard = KeyGuard { queues: self, resource, held: None };
        guard.held = Some(self.mutex(resource).try_lock_owned().ok()?);
        Some(guard)
    }

    /// Waits for the mutex of `resource`, in FIFO order. Cancel safe.
    pub(super) async fn lock<'a>(&'a self, resource: &'a Resource) -> KeyGuard<'a> {
        // Created first, so that a cancelled wait also removes a mutex that is no longer used.
        let mut guard = KeyGuard { queues: self, resource, held: None };
        guard.held = Some(self.mutex(resource).lock_owned().await);
        guard
    }

    fn mutex(&self, resource: &Resource) -> Arc<Mutex<()>> {
        Arc::clone(&self.0.entry(resource.clone()).or_default())
    }
}

impl Drop for KeyGuard<'_> {
    fn drop(&mut self) {
        self.held = None;
        self.queues.0.remove_if(self.resource, |_, mutex| Arc::strong_count(mutex) == 1);
    }
}

#[cfg(test)]
mod tests;
