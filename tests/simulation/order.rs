//! Checks the wait queues: on one proxy, no later request may get the lock before a waiter that is still queued, and
//! every waiter is answered soon after its deadline.

use std::sync::Arc;

use redlock_locks::limits::RACE_MAX_DURATION;
use redlock_locks::lock::LockKind;

use super::checker::Claim;
use super::client::Ownership;
use super::network::{State, World};
use super::primary::Micros;

/// How long after its `WAIT` deadline a waiting request may still be answered. The delay is allowed because an attempt
/// to acquire the lock that is in flight at the deadline is completed first, and so are attempts on which the replies
/// to other waiters depend.
const LATENESS: Micros = 400_000;

/// The requests that wait for a lock on any proxy, numbered by arrival, for checking that they are served in FIFO
/// order.
#[derive(Debug, Default)]
pub(super) struct Order {
    asked: u64,
    waiting: Vec<Waiting>,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    number: u64,
    proxy: usize,
    key: usize,
    shared: bool,
    until: Micros,
    /// When it must have its reply, apart from [`LATENESS`].
    due: Micros,
}

impl Order {
    /// Removes the waiters of a crashed proxy.
    pub(super) fn forget(&mut self, proxy: usize) {
        self.waiting.retain(|waiting| waiting.proxy != proxy);
    }
}

/// Whether an answered RLOCK must be checked for having overtaken an earlier waiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OrderCheck {
    Required,
    /// The request needs no check of its order: it was not granted, or it has an `OWNER`, and so may have reacquired
    /// its own lock or returned to its previous queue position.
    Exempt,
}

/// Tracks an RLOCK from when its proxy accepts it until it is answered or its future is dropped.
pub(super) struct Asked {
    world: Arc<World>,
    number: u64,
    proxy: usize,
    key: usize,
    /// Whether the request is for a shared lock.
    shared: bool,
}

impl Asked {
    /// Registers an RLOCK for the check that waiters are served in order. If `wait` is zero, the request does not join
    /// the queue.
    pub(super) fn new(
        world: &Arc<World>,
        proxy: usize,
        key: usize,
        wait: Micros,
        kind: LockKind,
        ownership: Ownership,
    ) -> Self {
        let shared = kind.is_shared();
        let number = world.with(|state| {
            let number = state.order.asked;
            state.order.asked += 1;
            if wait > 0 {
                // A waiter that has no earlier one as its reason for null first settles any race. So does every attempt
                // on a permit. An owner may regain a place at the front.
                let is_behind = ownership == Ownership::Anonymous
                    && state.order.waiting.iter().any(|it| (it.proxy, it.key) == (proxy, key) && it.until > state.now);
                let race = Micros::try_from(RACE_MAX_DURATION.as_micros()).expect("a short time");
                let due = state.now + if is_behind && kind.permits().is_none() { wait } else { wait.max(race) };
                state.order.waiting.push(Waiting { number, proxy, key, shared, until: state.now + wait, due });
            }
            number
        });
        Self { world: Arc::clone(world), number, proxy, key, shared }
    }

    /// Records that the RLOCK has been answered. Checks that the reply was not late and, if `order_check` requires it,
    /// that the request did not overtake an earlier waiter.
    pub(super) fn answered(self, order_check: OrderCheck) {
        self.world.with(|state| {
            if order_check == OrderCheck::Required {
                self.check_order(state);
            }
            let own = state.order.waiting.iter().find(|waiting| waiting.number == self.number);
            if let Some(late_us) = own.and_then(|own| state.now.checked_sub(own.due + LATENESS)) {
                let what = format!("a waiter was answered {late_us} us beyond its deadline plus {LATENESS} us");
                state.checker.violate(Claim::Overdue, self.key, what);
            }
        });
    }

    fn check_order(&self, state: &mut State) {
        let overtaken = state.order.waiting.iter().find(|waiting| {
            (waiting.proxy, waiting.key) == (self.proxy, self.key)
                && waiting.number < self.number
                // Shared requests are granted together.
                && !(waiting.shared && self.shared)
                // A waiter past its deadline has left the queue, even if its reply is still pending.
                && waiting.until > state.now
        });
        if let Some(overtaken) = overtaken {
            let what = format!("number {} had the lock before number {}", self.number, overtaken.number);
            state.checker.violate(Claim::Overtaken, self.key, what);
        }
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.world.with(|state| state.order.waiting.retain(|waiting| waiting.number != self.number));
    }
}
