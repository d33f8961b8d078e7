//! Session locks: their registry, their timers and their lifecycle.
//!
//! The registry is only local state: the primaries decide who holds a lock. Each lock has its own mutex, under which
//! renewals are submitted. A release through this proxy ends the lease under the same mutex before it
//! submits anything, so no renewal is ever queued after a release. Of this module's other mutexes, only the
//! timers' is taken while it is held. Renewals that are due together are submitted together, so that each link writes
//! them as one batch.
//!
//! The way a connection ends decides what happens to its locks. QUIT and RESET release them. EOF proves nothing about
//! the client, because load balancers and tunnels close connections cleanly while the client keeps working. Renewal
//! then stops, and the locks expire with their last confirmed validity, unless `session.release_on_close` declares that
//! clients connect directly.
//!
//! A lost lock is left to expire. Its holder may have resumed it through another proxy, and even records that are too
//! few for a renewal may still refuse every rival. A lock that is released for a client that may not know about it is
//! deleted, unless it was acquired by take-over and another grant of the same owner may depend on its records.
//!
//! QUIT and RESET release a lock acquired by take-over only once the client has used the new token, or after
//! `max_ttl_ms`. A request may be delayed in a load balancer while the client's retry through another proxy is granted.
//! It then takes the lock over, and the QUIT that follows it would release the lock on which the client relies.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::convert::identity;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use dashmap::DashSet;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::renewals::rate;
use super::resume::Heir;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::deletes::{Delete, WakeWaiters};
use crate::coordinator::reporting::history::End;
use crate::coordinator::reporting::holds::Releaser;
use crate::coordinator::{Coordinator, NoQuorum};
use crate::limits::RENEWAL_SLACK;
use crate::lock::{
    Confirmed, DeleteReason, Lease, LeaseStep, Moment, NodeSet, Packed, ReleaseVerdict, Resource, Token, Ttl,
};
use crate::primary::Voters;

/// The bits of a key in `Leases::listening` that tell the locks of one name apart.
const NUMBER_MASK: u64 = (1 << 40) - 1;

/// A reservation for one session lock. Until it is dropped, it counts towards the maximum numbers of such locks per
/// proxy and per connection.
#[derive(Debug)]
pub struct LockSlot {
    taken: Arc<AtomicUsize>,
    session: Arc<LockSession>,
}

impl Drop for LockSlot {
    fn drop(&mut self) {
        self.taken.fetch_sub(1, Ordering::Relaxed);
        self.session.free_slot();
    }
}

/// A session lock.
#[derive(Debug)]
pub(crate) struct BoundLock {
    /// The key and the token, packed to save memory.
    pub(crate) name: Packed,
    pub(crate) session: Arc<LockSession>,
    /// Whether to notify the client if the lock is lost.
    pub(crate) notify: bool,
    pub(crate) number: u64,
    state: Mutex<BoundLockState>,
}

#[derive(Debug)]
pub(crate) struct BoundLockState {
    pub(crate) lease: Lease,
    /// What the lock adds to the demand for renewals. It is 0 unless the `session_locks` gauge includes the lock.
    rate: u32,
    /// When the session lock must next be renewed or checked for expiry, which is its key in the map of timers.
    /// `Moment::END` if it has no timer.
    timer_at: Moment,
    /// When this proxy granted the lock. `Moment::END` if the lock was resumed from another.
    granted_at: Moment,
    slot: Option<LockSlot>,
}

impl BoundLock {
    pub(crate) fn belongs_to(&self, connection: Option<&LockSession>) -> bool {
        connection.is_some_and(|connection| std::ptr::eq(connection, Arc::as_ptr(&self.session)))
    }

    pub(crate) fn granted_at(&self) -> Option<Moment> {
        Some(self.lock().granted_at).filter(|at| *at != Moment::END)
    }

    pub(super) fn set_granted_at(&self, at: Option<Moment>) {
        self.lock().granted_at = at.unwrap_or(Moment::END);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BoundLockState> {
        self.state.lock()
    }
}

/// A lock that is hashed and compared by its key and token.
#[derive(Debug)]
pub(crate) struct ByName(pub(crate) Arc<BoundLock>);

impl Borrow<Packed> for ByName {
    fn borrow(&self) -> &Packed {
        &self.0.name
    }
}

impl Hash for ByName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.name.hash(state);
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Eq for ByName {}

/// The session locks of this proxy, indexed by name and by the time of their next renewal.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    bound: DashSet<ByName>,
    /// Number of registered session locks, kept separately so that lookups can be skipped when there are none.
    count: AtomicUsize,
    /// Number of session locks that are held or being acquired on this proxy. It is checked against the configured
    /// maximum number of session locks.
    slots: Arc<AtomicUsize>,
    numbers: AtomicU64,
    /// The session locks for notices, which have no token. The key is the hash of the lock's name
    /// as clients see it, and then a number that is unique to the session lock.
    listening: Mutex<BTreeMap<u64, Arc<BoundLock>>>,
    hasher: RandomState,
    timers: Mutex<BTreeMap<(Moment, u64), Arc<BoundLock>>>,
    /// Wakes the renewal task when a session lock's timer is set earlier than all others.
    first_timer_changed: Notify,
    /// Held while a lock moves between connections.
    pub(crate) resuming: Mutex<()>,
}

impl Leases {
    /// Reserves capacity for one session lock of this connection. Returns `None` if the proxy already has `max` session
    /// locks, or the connection has `max_per_session`, counting those being acquired.
    pub(crate) fn reserve(&self, session: &Arc<LockSession>, max: usize, max_per_session: usize) -> Option<LockSlot> {
        if !take_slot(&self.slots, max) {
            return None;
        }
        if !session.take_slot(max_per_session) {
            self.slots.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        Some(LockSlot { taken: Arc::clone(&self.slots), session: Arc::clone(session) })
    }

    /// Registers a session lock for the connection that reserved `slot`. If `notify` is true, the client is notified if
    /// it loses the lock.
    pub(crate) fn bind(&self, name: Packed, lease: Lease, slot: LockSlot, notify: bool) -> Arc<BoundLock> {
        let session = Arc::clone(&slot.session);
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let state = Mutex::new(BoundLockState {
            lease,
            rate: 0,
            timer_at: Moment::END,
            granted_at: Moment::END,
            slot: Some(slot),
        });
        let held = Arc::new(BoundLock { name, session, notify, number, state });
        held.session.bind(&held);
        self.listening.lock().insert(self.listener_key(&held), Arc::clone(&held));
        self.count.fetch_add(1, Ordering::SeqCst);
        self.bound.insert(ByName(Arc::clone(&held)));
        held
    }

    /// Cancels the renewal timer of a session lock that has ended, and stops counting it against the limits.
    pub(crate) fn retire(&self, held: &Arc<BoundLock>) {
        self.listening.lock().remove(&self.listener_key(held));
        let slot = {
            let mut state = held.lock();
            self.set_timer_at(held, &mut state, None);
            state.slot.take()
        };
        drop(slot);
    }

    /// Removes a session lock from the proxy's registry, without touching its records on the primaries.
    pub(crate) fn forget(&self, held: &Arc<BoundLock>) {
        if self.bound.remove_if(&held.name, |bound| Arc::ptr_eq(&bound.0, held)).is_some() {
            self.count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub(crate) fn find(&self, resource: &Resource, token: &Token) -> Option<Arc<BoundLock>> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        self.bound.get(&Packed::new(resource, token)).map(|bound| Arc::clone(&bound.0))
    }

    /// Returns the session locks named `resource`. A hash collision may occasionally add another lock.
    pub(crate) fn listeners_of(&self, resource: &Resource) -> Vec<Arc<BoundLock>> {
        let first = self.hasher.hash_one(resource) & !NUMBER_MASK;
        self.listening.lock().range(first..=first | NUMBER_MASK).map(|(_, held)| Arc::clone(held)).collect()
    }

    fn listener_key(&self, held: &BoundLock) -> u64 {
        let (resource, _) = held.name.unpack();
        (self.hasher.hash_one(resource.client_name().as_ref()) & !NUMBER_MASK) | (held.number & NUMBER_MASK)
    }

    /// Sets a session lock's timer to the time at which it must next be renewed or checked for expiry.
    pub(crate) fn set_timer(&self, held: &Arc<BoundLock>, state: &mut BoundLockState) {
        let at = state.lease.next_poll();
        self.set_timer_at(held, state, at);
    }

    /// Sets the renewal timer of a session lock to `at`, or removes the timer if `at` is `None`.
    pub(crate) fn set_timer_at(&self, held: &Arc<BoundLock>, state: &mut BoundLockState, at: Option<Moment>) {
        let at = at.unwrap_or(Moment::END);
        let mut timers = self.timers.lock();
        let previous = std::mem::replace(&mut state.timer_at, at);
        if previous != Moment::END {
            timers.remove(&(previous, held.number));
        }
        if at == Moment::END {
            return;
        }
        timers.insert((at, held.number), Arc::clone(held));
        if timers.first_key_value().is_some_and(|(first, _)| *first == (at, held.number)) {
            drop(timers);
            self.first_timer_changed.notify_one();
        }
    }

    /// Returns when the earliest renewal timer fires, or `None` if no timer is set.
    pub(crate) fn next(&self) -> Option<Moment> {
        self.timers.lock().first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns up to `max` session locks whose renewal timers are due. If any is due, those due shortly
    /// afterwards are included, so that their renewals are sent in one batch.
    pub(crate) fn take_due(&self, now: Moment, max: usize) -> Vec<Arc<BoundLock>> {
        let mut timers = self.timers.lock();
        let mut due = Vec::new();
        if timers.first_key_value().is_some_and(|((at, _), _)| *at <= now) {
            let soon = now.after(RENEWAL_SLACK);
            while due.len() < max
                && let Some(first) = timers.first_entry().filter(|first| first.key().0 <= soon)
            {
                due.push(first.remove());
            }
        }
        due
    }

    /// Waits until a session lock's renewal timer is set earlier than all others.
    pub(crate) async fn first_timer_changed(&self) {
        self.first_timer_changed.notified().await;
    }
}

/// A lost lock whose holder asked to be notified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub resource: Resource,
    pub token: Token,
}

/// The per-connection state of session locks: the bound locks, the lost locks, and the client's last activity.
#[derive(Debug)]
pub struct LockSession {
    /// The client's ID.
    client: u64,
    /// When its client last sent something, in microseconds of [`Moment`]'s clock.
    last_activity: AtomicU64,
    /// Whether the renewal of one of the connection's locks is paused because the client has been silent for too long.
    /// It resumes when the client sends something.
    paused: AtomicBool,
    /// Number of session locks that this connection holds or is acquiring. It is checked against the configured maximum
    /// per connection.
    slots: AtomicUsize,
    state: Mutex<LockSessionState>,
    /// Wakes the connection's task when a session lock was lost and the client must be told.
    notify: Notify,
}

#[derive(Debug, Default)]
struct LockSessionState {
    bound: HashSet<ByName>,
    /// The connection's lost session locks, oldest first. They are remembered so that later commands with their tokens
    /// report them as lost, until the connection closes.
    lost: VecDeque<Arc<BoundLock>>,
    /// The same locks, by name.
    lost_names: HashSet<ByName>,
    /// The heirs of its locks, by the locks' numbers.
    heirs: HashMap<u64, Heir>,
    unreported: Vec<Loss>,
    /// Whether the connection has closed.
    has_left: bool,
}

impl LockSession {
    /// Creates the state for the client with this ID, with `now` as its last activity.
    pub fn new(client: u64, now: Moment) -> Arc<Self> {
        Arc::new(Self {
            client,
            last_activity: AtomicU64::new(now.as_micros()),
            paused: AtomicBool::new(false),
            slots: AtomicUsize::new(0),
            state: Mutex::default(),
            notify: Notify::new(),
        })
    }

    /// Returns the client's ID.
    pub fn client(&self) -> u64 {
        self.client
    }

    /// Returns whether the connection holds or is acquiring a session lock.
    pub fn has_locks(&self) -> bool {
        self.slots.load(Ordering::Relaxed) > 0
    }

    /// Waits until a session lock has been lost and the client must be told. Cancel safe.
    pub async fn lock_lost(&self) {
        self.notify.notified().await;
    }

    /// Removes and returns the lost locks that the client has yet to be notified of. Only locks acquired with NOTIFY
    /// are included.
    pub fn take_losses(&self) -> Vec<Loss> {
        std::mem::take(&mut self.lock().unreported)
    }

    /// Returns the held locks that have NOTIFY.
    pub fn notifying(&self) -> Vec<(Resource, Token)> {
        self.bound().iter().filter(|held| held.notify).map(|held| held.name.unpack()).collect()
    }

    /// Returns whether `predicate` accepts the name of every session lock of this connection.
    pub fn all_names(&self, predicate: impl Fn(&[u8]) -> bool) -> bool {
        self.bound().iter().all(|held| predicate(held.name.unpack().0.lock_name()))
    }

    pub(crate) fn last_activity(&self) -> Moment {
        Moment::from_micros(self.last_activity.load(Ordering::SeqCst))
    }

    /// Records that the client has sent something. Returns true if the renewal of one of its locks was paused because
    /// it had been silent for too long.
    pub(crate) fn record_activity(&self, now: Moment) -> bool {
        self.last_activity.store(now.as_micros(), Ordering::SeqCst);
        self.paused.swap(false, Ordering::SeqCst)
    }

    /// Records that a renewal is paused until the client sends something. The caller must then check
    /// [`last_activity`](Self::last_activity) again, to catch activity in between.
    pub(crate) fn pause(&self) {
        self.paused.store(true, Ordering::SeqCst);
    }

    /// Reserves capacity for one more session lock of this connection. Returns false if it already holds or is
    /// acquiring `max` of them.
    pub(crate) fn take_slot(&self, max: usize) -> bool {
        take_slot(&self.slots, max)
    }

    pub(crate) fn free_slot(&self) {
        self.slots.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn bind(&self, held: &Arc<BoundLock>) {
        self.lock().bound.insert(ByName(Arc::clone(held)));
    }

    fn unbind(&self, held: &BoundLock) {
        let mut state = self.lock();
        state.bound.remove(&held.name);
        state.heirs.remove(&held.number);
    }

    /// Returns the held locks, oldest first, so that the order of their requests is reproducible.
    pub(crate) fn bound(&self) -> Vec<Arc<BoundLock>> {
        let mut bound: Vec<_> = self.lock().bound.iter().map(|bound| Arc::clone(&bound.0)).collect();
        bound.sort_unstable_by_key(|held| held.number);
        bound
    }

    /// Adds a session lock to the connection's lost locks, of which it keeps the last `max`. Notifies the client if
    /// `notify`.
    fn lose(&self, held: &Arc<BoundLock>, notify: bool, max: usize) {
        let mut state = self.lock();
        state.bound.remove(&held.name);
        if state.has_left {
            return;
        }
        state.lost.push_back(Arc::clone(held));
        state.lost_names.insert(ByName(Arc::clone(held)));
        if state.lost.len() > max
            && let Some(oldest) = state.lost.pop_front()
        {
            state.lost_names.remove(&oldest.name);
        }
        if notify && state.unreported.len() < max {
            let (resource, token) = held.name.unpack();
            state.unreported.push(Loss { resource, token });
            drop(state);
            self.notify.notify_one();
        }
    }

    fn find_lost(&self, resource: &Resource, token: &Token) -> Option<Arc<BoundLock>> {
        let state = self.lock();
        if state.lost_names.is_empty() {
            return None;
        }
        state.lost_names.get(&Packed::new(resource, token)).map(|held| Arc::clone(&held.0))
    }

    pub(super) fn set_heir(&self, held: &BoundLock, heir: Heir) {
        self.lock().heirs.insert(held.number, heir);
    }

    pub(super) fn take_heir(&self, held: &BoundLock) -> Option<Heir> {
        self.lock().heirs.remove(&held.number)
    }

    pub(super) fn has_left(&self) -> bool {
        self.lock().has_left
    }

    /// Marks the connection as closed, and forgets its lost locks.
    fn leave(&self) {
        let mut state = self.lock();
        state.has_left = true;
        state.lost = VecDeque::new();
        state.lost_names = HashSet::new();
    }

    fn lock(&self) -> MutexGuard<'_, LockSessionState> {
        self.state.lock()
    }
}

/// Increments `slots`. Returns false, without incrementing, if it has reached `max`.
pub(crate) fn take_slot(slots: &AtomicUsize, max: usize) -> bool {
    slots.try_update(Ordering::Relaxed, Ordering::Relaxed, |taken| (taken < max).then_some(taken + 1)).is_ok()
}

/// Why no further session lock is accepted.
#[derive(Debug)]
pub enum ReserveError {
    /// The proxy or the connection has its configured maximum.
    Limit,
    /// The proxy could not renew another lock.
    Busy(NoQuorum),
    ShuttingDown,
    /// `session.release_on_close` forbids resuming a lock.
    ReleaseOnClose,
}

/// Session locks.
impl Coordinator {
    /// Reserves capacity for one more session lock of this connection.
    pub fn reserve(&self, session: &Arc<LockSession>) -> Result<LockSlot, ReserveError> {
        if self.keeping.renewals.is_full() {
            self.counters.busy_refused.increment();
            return Err(ReserveError::Busy(NoQuorum::busy()));
        }
        let capacity = &self.keeping.session_limits;
        self.keeping.leases.reserve(session, capacity.max(), capacity.max_per_connection()).ok_or_else(|| {
            self.counters.errors_limit.increment();
            ReserveError::Limit
        })
    }

    /// Records that the client has sent something, and resumes the renewals of its session locks that were paused
    /// because it had been silent for too long.
    pub fn record_activity(&self, session: &LockSession) {
        let now = self.clock.now();
        if session.record_activity(now) {
            for held in session.bound() {
                self.keeping.leases.set_timer(&held, &mut held.lock());
            }
        }
    }

    /// Releases all locks of a connection, as QUIT and RESET do.
    pub fn release_all(&self, session: &LockSession) {
        session.bound().iter().filter(|held| !self.return_to_heir(held)).for_each(|held| self.release_bound(held));
    }

    /// Handles a clean EOF on a connection: releases its session locks if `release_on_close` is set, and otherwise
    /// stops renewing them. Call this once all of its earlier commands have run.
    pub fn stream_ended(&self, session: &LockSession) {
        if self.rules.sessions.release_on_close {
            self.release_all(session);
        }
        self.abandon_all(session);
    }

    /// Stops renewing the locks of a connection and lets them expire, since the client may still be alive and rely on
    /// them.
    pub fn abandon_all(&self, session: &LockSession) {
        // First, so that no lock returns to this connection afterwards.
        session.leave();
        for held in session.bound().iter().filter(|held| !self.return_to_heir(held)) {
            if self.end_lease(held) {
                self.note_session_end(held, End::Abandoned);
            }
        }
    }

    fn note_session_end(&self, held: &BoundLock, end: End<'_>) {
        if self.is_observed() {
            let (resource, token) = held.name.unpack();
            self.note_end(&resource, token.as_bytes(), end);
        }
    }

    /// Returns the session lock that a command of the connection `caller` refers to. A loss counts only on the connection
    /// that suffered it, since the holder may have resumed the lock on another.
    pub(crate) fn lease_for(
        &self,
        caller: Option<&LockSession>,
        resource: &Resource,
        token: &Token,
    ) -> Option<Arc<BoundLock>> {
        let bound = self.keeping.leases.find(resource, token);
        caller.and_then(|caller| caller.find_lost(resource, token)).or(bound)
    }

    /// Returns whether the session lock is lost, and belongs to the connection `caller`.
    pub(crate) fn is_lost_on(&self, caller: Option<&LockSession>, held: &Arc<BoundLock>) -> bool {
        self.is_lost(held) && held.belongs_to(caller)
    }

    /// Returns the end of a session lock's confirmed validity, or `None` if the lock has ended or was never bound.
    pub fn bound_until(&self, resource: &Resource, token: &Token) -> Option<Moment> {
        let held = self.keeping.leases.find(resource, token)?;
        let state = held.lock();
        state.lease.is_alive().then(|| state.lease.until())
    }

    /// Returns the ID of the client that holds this lock as a session lock on this proxy, or `None` if there is none.
    pub(crate) fn client_of(&self, resource: &Resource, token: &Token) -> Option<u64> {
        let held = self.keeping.leases.find(resource, token)?;
        let is_alive = held.lock().lease.is_alive();
        is_alive.then(|| held.session.client())
    }

    /// Stops renewing the connection's session lock on `resource` under its previous token, after a take-over with the
    /// new `token`.
    pub fn end_replaced_lease(&self, session: &LockSession, resource: &Resource, token: &Token) {
        for held in session.bound() {
            if held.name.resource() == resource.as_bytes() && held.name.token() != token.as_bytes() {
                self.end_lease(&held);
            }
        }
    }

    /// Makes a newly acquired lock a session lock of the connection that reserved `slot`. It is not renewed until the
    /// grant is delivered, but a release can end it from now on. If `notify` is true, the client is notified if it
    /// loses the lock.
    pub(crate) fn bind(
        &self,
        slot: LockSlot,
        notify: bool,
        resource: &Resource,
        token: &Token,
        round: &AcquireRound,
    ) -> Arc<BoundLock> {
        let won = Confirmed { started: round.window.started, ttl: round.window.ttl };
        let (_, taken_over) = round.never_set();
        let lease = Lease::offered(won, taken_over, &self.lease_rules());
        let held = self.keeping.leases.bind(Packed::new(resource, token), lease, slot, notify);
        held.set_granted_at(Some(won.started));
        held
    }

    /// Starts renewing a lock once the client has been sent the grant.
    pub(crate) fn hand_over_bound(&self, held: &Arc<BoundLock>) {
        let mut state = held.lock();
        if state.lease.hand_over(self.clock.now(), &self.lease_rules()) {
            self.counters.session_locks.increment();
            self.update_demand(&mut state);
            self.keeping.leases.set_timer(held, &mut state);
        }
    }

    /// Finds out for how long an earlier grant of the same owner may rely on the records that this lock has taken over.
    pub(crate) fn read_inherited(self: &Arc<Self>, held: &Arc<BoundLock>) {
        let (coordinator, held) = (Arc::clone(self), Arc::clone(held));
        let read = self.read_records(&held.name.unpack().0, |seen, _| seen.holder().is_some(), Voters::Sound);
        self.spawn(async move {
            let left = read.answer(|records| records.inspect.remaining()).await;
            let end = left.map_or(Moment::END, |left| coordinator.clock.now().after(left));
            held.lock().lease.inherit_until(end);
        });
    }

    /// Stops renewing a session lock and unregisters it, without deleting its records. Returns false if it had already
    /// ended or been lost.
    pub(crate) fn end_lease(&self, held: &Arc<BoundLock>) -> bool {
        let was_alive = held.lock().lease.end();
        if was_alive {
            self.retire(held);
            held.session.unbind(held);
            self.keeping.leases.forget(held);
        }
        was_alive
    }

    fn release_bound(&self, held: &Arc<BoundLock>) {
        if self.end_lease(held) {
            self.counters.session_released_on_close.increment();
            let (resource, token) = held.name.unpack();
            self.note_release(
                &resource,
                token.as_bytes(),
                self.clock.now(),
                ReleaseVerdict::Released,
                Releaser::Holder,
            );
            let reason = DeleteReason::Requested;
            match self.deletable(held) {
                // Only this kind of release bars a reclaim that is in flight.
                targets if self.set.has_grace() && !targets.is_empty() => {
                    let delete = Delete { reason, ..self.requested_delete(&resource, &token) };
                    self.submit_delete(NodeSet::ALL, &delete, identity);
                }
                targets => self.submit_releases(targets.iter(), (&resource, &token), reason, WakeWaiters::Yes),
            }
        }
    }

    /// Returns the primaries on which the proxy may delete a session lock's record without an explicit release by its
    /// holder. Normally these are all of them. They are none if the lock was recently taken over, since another request
    /// of its owner may still rely on the record.
    pub(crate) fn deletable(&self, held: &BoundLock) -> NodeSet {
        let spared = held.lock().lease.spared(self.clock.now());
        self.quorum().nodes().collect::<NodeSet>().without(spared)
    }

    /// Handles another proxy's notice that a lock of this name has ended.
    ///
    /// Only the primaries know whether that is true, and for which token, so each is renewed immediately to find out.
    pub(crate) fn renew_now(&self, resource: &Resource) {
        for held in self.keeping.leases.listeners_of(resource) {
            let mut state = held.lock();
            state.lease.renew_now(self.clock.now());
            self.keeping.leases.set_timer(&held, &mut state);
        }
    }

    /// Records that a client has extended a session lock with REXTEND. Returns true if the lock was lost in the
    /// meantime.
    pub(crate) fn extended_bound(&self, held: &Arc<BoundLock>, extension: Confirmed, asked: Ttl) -> bool {
        let mut state = held.lock();
        let is_lost = state.lease.extended(extension, self.clock.now(), &self.lease_rules());
        if is_lost {
            drop(state);
            self.report_loss(held, "an extension came too late");
            return true;
        }
        state.lease.keep_asking_for(asked);
        if state.rate > 0 {
            self.update_demand(&mut state);
        }
        self.keeping.leases.set_timer(held, &mut state);
        state.lease.is_lost()
    }

    fn update_demand(&self, state: &mut BoundLockState) {
        let previous = std::mem::replace(&mut state.rate, rate(state.lease.ttl()));
        self.keeping.renewals.demand.fetch_add(state.rate.into(), Ordering::Relaxed);
        self.keeping.renewals.demand.fetch_sub(previous.into(), Ordering::Relaxed);
    }

    /// Marks the lock as lost after a client's extension found it gone.
    pub(crate) fn lose_bound(&self, held: &Arc<BoundLock>) {
        if held.lock().lease.lose() {
            self.report_loss(held, GONE);
        }
    }

    /// Returns whether the session lock is lost. If this call finds that its validity has expired, it also reports the
    /// loss.
    pub(crate) fn is_lost(&self, held: &Arc<BoundLock>) -> bool {
        let mut state = held.lock();
        let step = state.lease.poll(self.clock.now(), held.session.last_activity(), &self.lease_rules());
        let is_lost = state.lease.is_lost();
        drop(state);
        if step == LeaseStep::Lose {
            self.report_loss(held, LAPSED);
        }
        is_lost
    }

    /// Marks a session lock as lost on its connection, cancels its timer, and logs `reason`. Call this only once per
    /// lock.
    pub(crate) fn report_loss(&self, held: &Arc<BoundLock>, reason: &str) {
        self.note_session_end(held, End::Lost(reason));
        self.report_break(held, reason);
    }

    /// Like [`report_loss`](Self::report_loss), for a lock that another client is about to delete. The history waits
    /// for the outcome.
    pub(crate) fn report_break(&self, held: &Arc<BoundLock>, reason: &str) {
        self.retire(held);
        let max = self.keeping.session_limits.max_per_connection();
        if let Some((heir, notify)) = held.session.take_heir(held).and_then(Heir::connected) {
            heir.lose(held, notify, max);
        }
        held.session.lose(held, held.notify, max);
        self.keeping.leases.forget(held);
        self.counters.session_lost.increment();
        self.keeping.loss_log.record(held.name.resource(), held.session.client(), reason);
    }

    fn retire(&self, held: &Arc<BoundLock>) {
        if let rate @ 1.. = std::mem::take(&mut held.lock().rate) {
            self.keeping.renewals.demand.fetch_sub(rate.into(), Ordering::Relaxed);
            self.counters.session_locks.decrement();
        }
        self.keeping.leases.retire(held);
    }
}

pub(crate) const GONE: &str = "its records are gone";
pub(crate) const LAPSED: &str = "it could not be renewed in time";

#[cfg(test)]
mod tests;
