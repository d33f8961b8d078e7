//! State and helpers shared by the simulated clients.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redlock_locks::coordinator::Coordinator;
use redlock_locks::lock::{Drift, Token};
use tokio::task::JoinError;

use super::canaries::Canary;
use super::checker::Claim;
use super::network::World;
use super::node::resource_of;
use super::plan::Pace;

/// Counts a command as in flight until its future completes, is dropped or panics.
pub(super) struct Guard(Arc<World>);

impl Guard {
    pub(super) fn new(world: &Arc<World>) -> Self {
        world.with(|state| state.in_flight += 1);
        Self(Arc::clone(world))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let panicked = std::thread::panicking();
        self.0.with(|state| {
            state.in_flight -= 1;
            if panicked {
                state.checker.violate(Claim::Hung, 0, "a command panicked".to_owned());
            }
        });
    }
}

/// The state shared by all clients of one simulation run.
pub(super) struct TestBed {
    pub(super) world: Arc<World>,
    pub(super) proxies: Proxies,
    /// A second set of proxies whose wait queues stay empty. They are used only for the deliberate bug in which
    /// requests without WAIT overtake the clients that are queued for a lock.
    pub(super) without_queues: Proxies,
    pub(super) keys: usize,
    pub(super) quorum: usize,
    pub(super) drift: Drift,
    pub(super) canary: Option<Canary>,
    /// Percentage of lock commands for which the simulated client has a short timeout, after which it may retry through
    /// another proxy.
    pub(super) impatience: u64,
    pub(super) pace: Pace,
}

impl TestBed {
    /// Does nothing unless this deliberate bug is enabled: a grant whose reply never reached the client is deleted on
    /// all primaries. That is wrong if the grant was a take-over, because the owner may still rely on the lock.
    pub(super) fn withdraw_wrongly(&self, proxy: usize, key: usize, token: &Token) {
        if self.canary == Some(Canary::TakeOverWithdrawnWhereSigned) {
            tokio::spawn(self.proxies.get(proxy).release(resource_of(key), token.clone()));
        }
    }
}

/// The current `Coordinator` of each simulated proxy. Restarting a proxy replaces its entry.
pub(super) struct Proxies(Mutex<Vec<Arc<Coordinator>>>);

impl Proxies {
    pub(super) fn new(coordinators: impl Iterator<Item = Arc<Coordinator>>) -> Self {
        Self(Mutex::new(coordinators.collect()))
    }

    pub(super) fn all(&self) -> Vec<Arc<Coordinator>> {
        self.lock().clone()
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    pub(super) fn get(&self, proxy: usize) -> Arc<Coordinator> {
        Arc::clone(&self.lock()[proxy])
    }

    pub(super) fn replace(&self, proxy: usize, coordinator: Arc<Coordinator>) {
        self.lock()[proxy] = coordinator;
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Coordinator>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Unwraps the result of a joined task that ran a lock command. Resumes the panic if the task panicked.
pub(super) fn reply<T>(ended: Result<Option<T>, JoinError>) -> Option<T> {
    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

pub(super) async fn wait(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}
