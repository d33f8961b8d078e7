//! Shares the core's [`Queues`] among all clients of this proxy.
//!
//! One mutex guards them. It is held for a few lookups and never across an await, and tasks are woken after it is
//! released. A proxy that knows of no waiters does not take it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use xxhash_rust::xxh64::xxh64;

use super::chores::keep_doing_chores;
use crate::clock::Clock;
use crate::coordinator::acquire::hints::hash_keys;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum, Rules};
use crate::counters::Counters;
use crate::lock::queue::{self, Exit, JoinError, Name, OwnerHash, WaiterId};
use crate::lock::{Moment, Owner, Resource};
use crate::log::text;

pub(crate) type Queues = queue::Queues<Arc<WaiterHandle>, NoQuorum>;

/// Wakes a waiter, and tells operators who it is.
#[derive(Debug)]
pub(crate) struct WaiterHandle {
    pub(super) woken: Notify,
    owner: Option<Owner>,
    client: Arc<ClientPresence>,
}

impl WaiterHandle {
    /// Returns its `OWNER`, or else its client's address and name.
    pub(crate) fn name(&self) -> String {
        let client = || text(self.client.identity().named().as_bytes());
        self.owner.as_ref().filter(|owner| owner.is_name()).map_or_else(client, |owner| text(owner.as_bytes()))
    }
}

#[derive(Debug)]
pub(crate) struct WaitQueues {
    state: Mutex<State>,
    knows_waiters: AtomicBool,
    /// Wakes the task that does the chores.
    chores_due: Arc<Notify>,
    coordinator: Weak<Coordinator>,
    clock: Clock,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct State {
    queues: Queues,
    /// When that task wakes by itself. `None` until it is first needed.
    alarm: Option<Moment>,
}

impl WaitQueues {
    pub(crate) fn new(coordinator: Weak<Coordinator>, rules: &Rules, clock: Clock, counters: Arc<Counters>) -> Self {
        let queues = Queues::new(rules.sender, rules.quorum.needed(), rules.queues);
        Self {
            state: Mutex::new(State { queues, alarm: None }),
            knows_waiters: AtomicBool::new(false),
            chores_due: Arc::default(),
            coordinator,
            clock,
            counters,
        }
    }

    /// Returns whether any lock may have waiters, at any proxy.
    ///
    /// A release calls this after queueing its deletes for the primaries, so no wake-up is lost. If a waiter's request
    /// was queued for a primary before the delete, the mutex of that primary's queue makes the waiter visible here. If
    /// it was queued after all deletes, it finds the lock free.
    pub(crate) fn knows_waiters(&self) -> bool {
        self.knows_waiters.load(Ordering::Acquire)
    }

    /// Wakes the waiters after a release of the record with this key through this proxy.
    pub(crate) fn released(&self, key: &Resource) {
        if self.knows_waiters() {
            let lines = Name::both(&key.client_name());
            self.change(|queues| lines.iter().for_each(|line| queues.handle_release(line)));
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.read(Queues::is_closed)
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&Queues) -> R) -> R {
        read(&self.lock().queues)
    }

    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Queues) -> R) -> R {
        let mut state = self.lock();
        let State { queues, alarm } = &mut *state;
        let result = change(queues);

        self.knows_waiters.store(!queues.is_empty(), Ordering::Release);
        self.counters.lines.set(queues.awaited() as u64);
        self.counters.waiters.set(queues.waiters() as u64);
        self.counters.waiters_peak.raise(queues.waiters() as u64);

        let due = queues.poll_timeout();
        let is_sooner = due < alarm.unwrap_or(Moment::END);
        let is_first = is_sooner && alarm.replace(due).is_none();
        let woken = queues.take_woken();
        drop(state);

        for waiter in woken {
            waiter.woken.notify_one();
        }
        // Waiters are also dropped with the runtime.
        if is_first && let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.clock.host(keep_doing_chores(self.coordinator.clone(), Arc::clone(&self.chores_due))));
        } else if is_sooner {
            self.chores_due.notify_one();
        }
        result
    }

    /// Returns when the next chores are due. Their task is woken if that changes to an earlier time.
    pub(super) fn set_alarm(&self) -> Moment {
        let State { queues, alarm } = &mut *self.lock();
        *alarm.insert(queues.poll_timeout())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.queues.set_time(self.clock.now());
        state
    }
}

impl Drop for WaitQueues {
    fn drop(&mut self) {
        self.chores_due.notify_one();
    }
}

impl Coordinator {
    /// Like [`WaitQueues::change`], for an event that needs the members' time.
    pub(super) fn change_queues<R>(&self, change: impl FnOnce(&mut Queues) -> R) -> R {
        let median = self.median_clock();
        // While there are waiters, the chores keep the round trip up to date, which spares each handover that work.
        let round_trip = (!self.queues.knows_waiters()).then(|| self.round_trip());
        self.queues.change(|queues| {
            queues.set_members(median, round_trip);
            change(queues)
        })
    }

    pub(super) fn join_queues(
        &self,
        request: &AcquireRequest,
        client: &Arc<ClientPresence>,
    ) -> Result<Position<'_>, JoinError> {
        let owner = request.owner.as_ref().filter(|owner| owner.is_name());
        let owner =
            owner.and_then(|owner| OwnerHash::new(xxh64(owner.as_bytes(), hash_keys(request.resources.iter()))));

        let handle = WaiterHandle { woken: Notify::new(), owner: request.owner.clone(), client: Arc::clone(client) };
        let handle = Arc::new(handle);
        let id = self
            .change_queues(|queues| queues.join(&request.resources, request.kind.into(), owner, Arc::clone(&handle)))?;
        Ok(Position { queues: &self.queues, id, handle, has_left: false })
    }
}

/// A guard for one waiter's place in the queues. Dropping it cancels the wait.
pub(super) struct Position<'a> {
    queues: &'a WaitQueues,
    pub(super) id: WaiterId,
    pub(super) handle: Arc<WaiterHandle>,
    has_left: bool,
}

impl Position<'_> {
    pub(super) fn leave(&mut self, exit: &Exit) {
        if !std::mem::replace(&mut self.has_left, true) {
            self.queues.change(|queues| queues.leave(self.id, exit));
        }
    }
}

impl Drop for Position<'_> {
    fn drop(&mut self) {
        self.leave(&Exit::Cancelled);
    }
}
