//! A FIFO mutex for each key, so that a proxy never competes with itself for a ballot.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::lock::Resource;

/// The mutexes that are held or waited for. A key that is not in use has none.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct KeyQueues(DashMap<Resource, Arc<Mutex<()>>>);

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

    /// Cancel safe.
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
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_key_has_a_mutex_only_while_it_is_in_use() {
        let (queues, [key, other]) = (KeyQueues::default(), ["a", "b"].map(|name| Resource::new(name, 1).unwrap()));
        let first = queues.try_lock(&key).expect("free");
        assert!(queues.try_lock(&key).is_none() && queues.try_lock(&other).is_some());
        let mut waiting = Box::pin(queues.lock(&key));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert!(queues.try_lock(&key).is_none(), "the waiter is next");
        drop(waiting);
        assert!(queues.0.is_empty());
    }
}
