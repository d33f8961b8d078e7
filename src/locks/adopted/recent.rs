//! A bounded cache by lock name, whose entries expire. No lock is less safe for a missing entry.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{ADOPTED_CACHED, ADOPTED_CACHED_BYTES};
use crate::lock::{AdoptedRecord, Moment, Resource};

/// The minimum interval between two scans for expired entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// What a cache knows about one lock.
pub(super) trait Entry: Clone {
    fn record(&self) -> &AdoptedRecord;
    fn expires(&self) -> Moment;
}

pub(super) struct Recent<T>(Mutex<Entries<T>>);

struct Entries<T> {
    /// Each with the time of its insertion.
    by_name: HashMap<Resource, (T, Moment)>,
    next_sweep: Option<Moment>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::new(Entries { by_name: HashMap::new(), next_sweep: None }))
    }
}

impl<T: Entry> Recent<T> {
    pub(super) fn find(&self, resource: &Resource, now: Moment) -> Option<T> {
        self.find_dated(resource, now).map(|(entry, _)| entry)
    }

    /// Also returns when the entry was inserted.
    pub(super) fn find_dated(&self, resource: &Resource, now: Moment) -> Option<(T, Moment)> {
        self.0.lock().by_name.get(resource).filter(|(entry, _)| now < entry.expires()).cloned()
    }

    pub(super) fn insert(&self, resource: &Resource, entry: T, now: Moment) {
        let Entries { by_name, next_sweep } = &mut *self.0.lock();
        if next_sweep.is_none_or(|due| due <= now) {
            by_name.retain(|_, (entry, _)| now < entry.expires());
            *next_sweep = Some(now.after(SWEEP_INTERVAL));
        }
        by_name.remove(resource);
        let size = resource.as_bytes().len() + entry.record().as_bytes().len();
        if by_name.len() < ADOPTED_CACHED / size.div_ceil(ADOPTED_CACHED_BYTES) {
            by_name.insert(resource.clone(), (entry, now));
        }
    }

    /// Changes the entry if it has the grant and the version of `record`.
    pub(super) fn update(&self, resource: &Resource, record: &AdoptedRecord, change: impl FnOnce(&mut T)) {
        if let Some((entry, _)) = self.0.lock().by_name.get_mut(resource)
            && entry.record().has_version_of(record)
        {
            change(entry);
        }
    }

    /// Removes the entry if it has the grant of `record`.
    pub(super) fn remove(&self, resource: &Resource, record: &AdoptedRecord) -> Option<T> {
        let by_name = &mut self.0.lock().by_name;
        by_name.get(resource).filter(|(entry, _)| entry.record().grant() == record.grant())?;
        by_name.remove(resource).map(|(entry, _)| entry)
    }
}
