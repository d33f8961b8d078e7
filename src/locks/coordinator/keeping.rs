//! Keeps held locks.
//!
//! `extend` runs one extension. `leases` registers the session locks, `renewals` extends them, and `resume` binds a held
//! lock to a connection. An extension that finds a record missing starts a `repair` or, in a grace period, a `reclaim`.
//! `finality` keeps repairs from reviving a token that has ended, and `strays` deletes the records in their way.
//!
//! One task renews all session locks, with one timer structure. Renewals that are due together are sent in one batch,
//! earliest expiry first.

pub(crate) mod extend;
mod finality;
pub(super) mod leases;
mod loss_log;
mod reclaim;
mod renewals;
pub(crate) mod repair;
mod resume;
mod restart;
mod returns;
mod strays;
mod validities;

use std::sync::atomic::{AtomicUsize, Ordering};

use dashmap::{DashMap, DashSet};
use parking_lot::Mutex;

use self::leases::Leases;
use self::loss_log::LossLog;
use self::renewals::Renewals;
use self::repair::Repairs;
use super::{Coordinator, SessionRules};
use crate::lock::{Resource, Token};
use crate::settings::LockLimits;

pub(super) struct Keeping {
    leases: Leases,
    session_limits: SessionLimits,
    renewals: Renewals,
    loss_log: LossLog,
    repairs: Repairs,
    /// The locks whose strays are being waited out.
    obstructed: DashSet<Resource>,
    /// The records that may outlast their locks, and whether a renewal has found each lock lost.
    followed: DashMap<repair::Name, bool>,
    /// The sum of all [`Widening`](extend::Widening)s.
    widened_by: Mutex<usize>,
}

impl Keeping {
    pub(super) fn new(rules: &SessionRules) -> Self {
        Self {
            leases: Leases::default(),
            session_limits: SessionLimits::new(rules),
            renewals: Renewals::default(),
            loss_log: LossLog::default(),
            repairs: Repairs::default(),
            obstructed: DashSet::new(),
            followed: DashMap::new(),
            widened_by: Mutex::new(0),
        }
    }
}

/// The limits on session locks, which can be changed at run time.
#[derive(Debug)]
struct SessionLimits {
    max: AtomicUsize,
    max_per_connection: AtomicUsize,
}

impl SessionLimits {
    fn new(rules: &SessionRules) -> Self {
        Self { max: rules.max.into(), max_per_connection: rules.max_per_connection.into() }
    }

    /// Returns the maximum number of session locks on this proxy.
    fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Returns the maximum number of session locks per connection.
    fn max_per_connection(&self) -> usize {
        self.max_per_connection.load(Ordering::Relaxed)
    }
}

impl Coordinator {
    /// Runs a task of a repair. Votes start those, and are also cast while the runtime is dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.clock.host(task));
        }
    }

    pub(super) fn limit_sessions(&self, limits: &LockLimits) {
        self.keeping.session_limits.max.store(limits.session_locks, Ordering::Relaxed);
        self.keeping.session_limits.max_per_connection.store(limits.session_locks_per_connection, Ordering::Relaxed);
    }

    /// Ends a session lock that another client is about to delete, so that no renewal follows the delete.
    pub(crate) fn break_lease(&self, resource: &Resource, token: &Token, reason: &str) {
        if let Some(held) = self.keeping.leases.find(resource, token)
            && held.lock().lease.lose()
        {
            self.report_break(&held, reason);
        }
    }
}
