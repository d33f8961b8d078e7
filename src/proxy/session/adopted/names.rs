//! Warns of an adopted name that is used from two databases, or that also exists on the upstream.
//!
//! Both checks are samples: a direct-mapped table remembers the recent names, and a limited number of new ones is looked
//! up each second. The lookups use a connection of their own, so that no lock waits for the upstream.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::command::adopt::shown;
use crate::counters::Counters;
use crate::limits::{ADOPTED_LOOKUPS, ADOPTED_NAMES, ADOPTED_WARNINGS};
use crate::lock::{Moment, Resource};
use crate::relay::{ConnectOptions, Credentials, Upstreams};

/// How long after a lookup the same name is looked up again.
const RECHECK: Duration = Duration::from_secs(60);

const TWO_DATABASES: &str = "an adopted lock is used from two databases, and is one lock in both: rename one of them";
const ON_UPSTREAM: &str = "an adopted key also exists on the upstream, so the lock can have two holders: send all clients \
    through proxies with the same `adopt`, and add a pattern to `adopt_pending` first";

pub(crate) struct NameChecks {
    counters: Arc<Counters>,
    hasher: RandomState,
    state: Mutex<State>,
    has_lookups: Notify,
}

#[derive(Default)]
struct State {
    slots: HashMap<u64, Slot>,
    lookups: Vec<(ConnectOptions, Resource)>,
    logged: HashMap<&'static str, HashSet<Resource>>,
}

#[derive(Clone, Copy)]
struct Slot {
    hash: u64,
    database: u32,
    next_lookup: Moment,
}

impl NameChecks {
    pub(in crate::session) fn new(counters: &Arc<Counters>) -> Arc<Self> {
        Arc::new(Self {
            counters: Arc::clone(counters),
            hasher: RandomState::new(),
            state: Mutex::default(),
            has_lookups: Notify::new(),
        })
    }

    /// Notes a command on `name` by a client with this database and these credentials. Without them, the name is not
    /// looked up. Returns whether the name is also used from another database.
    pub(in crate::session) fn note(
        &self,
        name: &Resource,
        database: u32,
        credentials: Option<&Credentials>,
        now: Moment,
    ) -> bool {
        let new = Slot { hash: self.hasher.hash_one(name), database, next_lookup: now };
        let mut state = self.state();
        let State { slots, lookups, .. } = &mut *state;
        let slot = slots.entry(new.hash % ADOPTED_NAMES).or_insert(new);
        if slot.hash != new.hash {
            *slot = new;
        }
        if let Some(credentials) = credentials
            && slot.next_lookup <= now
            && lookups.len() < ADOPTED_LOOKUPS
        {
            slot.next_lookup = now.after(RECHECK);
            let options = ConnectOptions {
                credentials: credentials.clone(),
                database: Some(database),
                ..ConnectOptions::default()
            };
            lookups.push((options, name.clone()));
            self.has_lookups.notify_one();
        }
        let is_in_two = slot.database != database;
        if is_in_two {
            drop(state);
            self.counters.adopted_in_two_databases.increment();
            self.warn(TWO_DATABASES, name, database);
        }
        is_in_two
    }

    /// Looks the noted names up on the upstream, for as long as the proxy runs.
    pub(crate) async fn run(self: Arc<Self>, upstreams: Arc<Upstreams>) {
        loop {
            self.has_lookups.notified().await;
            let mut groups: HashMap<ConnectOptions, Vec<Resource>> = HashMap::new();
            for (options, name) in std::mem::take(&mut self.state().lookups) {
                groups.entry(options).or_default().push(name);
            }
            for (options, names) in groups {
                for name in upstreams.existing(&options, names).await {
                    self.counters.adopted_on_upstream.increment();
                    self.warn(ON_UPSTREAM, &name, options.database.unwrap_or_default());
                }
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn warn(&self, text: &'static str, name: &Resource, database: u32) {
        let mut state = self.state();
        let logged = state.logged.entry(text).or_default();
        if logged.len() < ADOPTED_WARNINGS && logged.insert(name.clone()) {
            drop(state);
            tracing::warn!(key = shown(name.as_bytes()), database, "{text}; this is logged once for each key");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
