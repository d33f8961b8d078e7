//! Reports locks that were taken by `SETNX`, never got an expiry, and end without a release.
//!
//! On one server such a lock lasts until it is deleted. Here it ends within `max_ttl_ms`, and a second holder can start
//! while the first is still working. The expiry or the release may go through another proxy, so this proxy's own
//! traffic proves nothing: a task for each lock reads it from the primaries shortly before its end, and again at its
//! end.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use crate::command::adopt::{KeyChange, LockCode, shown};
use crate::coordinator::Coordinator;
use crate::counters::Counters;
use crate::limits::{ADOPTED_ACQUIRE_MS, ADOPTED_WARNINGS, SETNX_TRACKED};
use crate::lock::{Drift, Resource, Ttl};
use crate::protocol::Reply;

/// A lock taken with `SETNX` has no ttl, but the proxy gives it one anyway, and warns if it expires while still held.
/// This is how long before that expiry the proxy reads the lock, to see whether it was released or extended. The read
/// never comes before half of the lock's lifetime has passed.
const SETNX_READ_AHEAD: Duration = Duration::from_secs(2);

/// How much later than predicted a `SETNX` lock may expire before the proxy concludes that a client has extended it.
/// The margin is needed because a slow acquisition makes the keys on the primaries expire later.
const SETNX_TOLERANCE: Duration = Duration::from_millis(500);

const REMEDY: &str = "give the lock an expiry and extend it, or raise `max_ttl_ms`";

/// Tracks the locks that this proxy has granted without an expiry (`SETNX`). They expire within `max_ttl_ms` anyway, so
/// a warning is logged if one does so without having been released.
pub(in crate::session) struct SetnxLocks {
    coordinator: Arc<Coordinator>,
    counters: Arc<Counters>,
    drift: Drift,
    /// For each tracked `SETNX` lock, when it was granted and the task that watches for its expiry.
    tracked: Mutex<HashMap<Resource, (Instant, AbortHandle)>>,
    has_logged_grant: AtomicBool,
    /// The `SETNX` locks that have expired without being released, and for which that warning has been logged. It is
    /// logged only once per lock.
    logged_ends: Mutex<HashSet<Resource>>,
}

/// A lock that was taken without an expiry (`SETNX`): its key and value, when it was granted, and how long it lasts
/// before the proxy's maximum ttl ends it anyway.
struct SetnxGrant {
    resource: Resource,
    value: Bytes,
    at: Instant,
    lifetime: Duration,
    max_ttl: Ttl,
}

/// The result of reading a `SETNX` lock from the primaries, compared with its state when it was granted.
enum SetnxState {
    /// The lock still has the value and expiry with which it was granted. Its holder may rely on it until this time.
    Unchanged(Instant),
    /// The lock's expiry has been extended since it was granted.
    Extended,
    /// The lock is free, or has a different value from the one that was granted.
    Gone,
    /// The lock could not be read from a quorum of primaries.
    Unknown,
}

impl SetnxLocks {
    pub(in crate::session) fn new(coordinator: &Arc<Coordinator>, counters: &Arc<Counters>, drift: Drift) -> Arc<Self> {
        Arc::new(Self {
            coordinator: Arc::clone(coordinator),
            counters: Arc::clone(counters),
            drift,
            tracked: Mutex::default(),
            has_logged_grant: AtomicBool::new(false),
            logged_ends: Mutex::default(),
        })
    }

    /// Updates the tracking of `SETNX` locks after a request that began at `started` made `change` to the lock
    /// `resource`. Taking a lock without an expiry starts tracking it, and any other change stops that. `lifetime` is
    /// how long the lock lasts, if the request took it.
    pub(super) fn note(
        self: &Arc<Self>,
        resource: &Resource,
        change: &KeyChange,
        started: Instant,
        lifetime: Duration,
        max_ttl: Ttl,
    ) {
        if *change == KeyChange::Nothing {
            return;
        }
        let mut tracked = self.tracked();
        // A release can finish after the next holder's grant, which it must not untrack.
        if tracked.get(resource).is_some_and(|(at, _)| *at <= started || matches!(change, KeyChange::Take(..)))
            && let Some((_, task)) = tracked.remove(resource)
        {
            task.abort();
        }
        let KeyChange::Take(value, None) = change else { return };
        if lifetime.is_zero() {
            // Another client has already renewed or released it.
            return;
        }
        if tracked.len() < SETNX_TRACKED {
            let at = Instant::now();
            let grant = SetnxGrant { resource: resource.clone(), value: value.clone(), at, lifetime, max_ttl };
            tracked.insert(resource.clone(), (at, tokio::spawn(Arc::clone(self).track(grant)).abort_handle()));
        }
        drop(tracked);
        self.counters.adopted_without_expiry.increment();
        if !self.has_logged_grant.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = shown(resource.as_bytes()),
                ends_after_ms = lifetime.as_millis(),
                "a lock without an expiry ends by itself unless one is set: {REMEDY}; this is logged once"
            );
        }
    }

    async fn track(self: Arc<Self>, grant: SetnxGrant) {
        if self.ends_unreleased(&grant).await {
            self.report(&grant);
        }
        let mut tracked = self.tracked();
        if tracked.get(&grant.resource).is_some_and(|(_, task)| task.id() == tokio::task::id()) {
            tracked.remove(&grant.resource);
        }
    }

    async fn ends_unreleased(&self, grant: &SetnxGrant) -> bool {
        let near_end = grant.lifetime.saturating_sub(SETNX_READ_AHEAD).max(grant.lifetime / 2);
        // Reads with exponential backoff free the slot of a long lock that was released or extended through another
        // proxy.
        let delays = std::iter::successors(Some(SETNX_READ_AHEAD), |delay| Some(*delay * 4));
        for delay in delays.take_while(|delay| *delay < near_end) {
            sleep_until(grant.at + delay).await;
            if matches!(self.read(grant).await, SetnxState::Extended | SetnxState::Gone) {
                return false;
            }
        }
        sleep_until(grant.at + near_end).await;
        let SetnxState::Unchanged(end) = self.read(grant).await else { return false };
        sleep_until(end).await;
        match self.read(grant).await {
            SetnxState::Unchanged(_) | SetnxState::Unknown => true,
            SetnxState::Extended => false,
            // Records outlive the lock by at least this much. A read that finds none by then proves a release.
            SetnxState::Gone => end.elapsed() > Duration::from_millis(ADOPTED_ACQUIRE_MS),
        }
    }

    async fn read(&self, grant: &SetnxGrant) -> SetnxState {
        let code = LockCode::value_and_expiry(grant.resource.clone());
        let started = Instant::now();
        let Ok(served) = self.coordinator.serve(&code, grant.max_ttl, &Arc::default()).await else {
            return SetnxState::Unknown;
        };
        let left_ms = match &served.evaluated.replies[..] {
            [Reply::Bulk(value), Reply::Integer(left_ms)] if *value == grant.value => left_ms.unsigned_abs(),
            _ => return SetnxState::Gone,
        };
        // PTTL deducts the drift allowance of the remaining time only, so the expiry that it reports approaches
        // that of the keys on the primaries.
        let life_ms = u64::try_from(grant.lifetime.as_millis()).unwrap_or(u64::MAX);
        let records_end = grant.at + Duration::from_millis(self.drift.life_for(life_ms, ADOPTED_ACQUIRE_MS));
        let end = started + Duration::from_millis(left_ms);
        if end <= records_end + SETNX_TOLERANCE { SetnxState::Unchanged(end) } else { SetnxState::Extended }
    }

    fn report(&self, grant: &SetnxGrant) {
        self.counters.adopted_ended_unreleased.increment();
        let mut logged = self.logged_ends.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() < ADOPTED_WARNINGS && logged.insert(grant.resource.clone()) {
            drop(logged);
            tracing::warn!(
                key = shown(grant.resource.as_bytes()),
                held_ms = grant.lifetime.as_millis(),
                "a lock without an expiry has ended unreleased, and its holder may still be working: {REMEDY}; \
                 this is logged once for each key"
            );
        }
    }

    fn tracked(&self) -> MutexGuard<'_, HashMap<Resource, (Instant, AbortHandle)>> {
        self.tracked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
