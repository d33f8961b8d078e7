//! The gate before everything new that the primaries are to be asked.
//!
//! An attempt at a lock that comes too late has cost the primaries as much as one that is granted, and its withdrawal as
//! much again: more clients than the primaries can serve would keep them busy with what nobody waits for any more. So a
//! round begins only when a quorum of them has room for it. Who finds none waits here, where nothing has begun: no token
//! lies anywhere, no time-out and no validity run, and who goes leaves nothing behind.
//!
//! Releases, withdrawals, renewals, extensions, take-overs and raises never wait here: they end work, or keep a lock that is
//! held.
//!
//! Who has nobody before him and finds room passes without a lock. The others stand in the [`GateOrder`]; whichever of them
//! hears first of room at the primaries lets in as many as there is room for.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::{ClientPresence, Coordinator, NoQuorum};
use crate::counters::{Counter, Counters};
use crate::limits::{GATE_LIST_PATIENCE, GATE_PACE_KNOWN, GATE_PACE_MEMORY, GATE_PLACES_LEAST, GATE_STANDSTILL};
use crate::lock::{Moment, NodeSet, Resource};
use crate::primary::{LockNode, NO_REASONS, NoVoteReason};

/// Where new rounds wait until the primaries have room.
pub(super) struct Gate {
    /// Whoever waits hears whether it may enter.
    order: Mutex<GateOrder<oneshot::Sender<bool>>>,
    /// How many wait: who finds nobody does not take the mutex.
    waiting: AtomicUsize,
    /// For how many keys somebody may enter who has not asked the primaries yet.
    entering: AtomicUsize,
    /// Notified when there may be room.
    on_room: Arc<Notify>,
    clients: AtomicU64,
    key_numbers: RandomState,
    counters: Arc<Counters>,
}

impl Gate {
    pub(super) fn new(nodes: &[Arc<dyn LockNode>], counters: Arc<Counters>) -> Self {
        let on_room = Arc::default();
        for node in nodes {
            node.notify_of_room(Arc::clone(&on_room));
        }
        let [waiting, entering] = [const { AtomicUsize::new(0) }; 2];
        let (order, key_numbers) = (Mutex::new(GateOrder::new()), RandomState::new());
        Self { order, waiting, entering, on_room, clients: AtomicU64::new(0), key_numbers, counters }
    }

    fn asking(&self, client: &ClientPresence, resources: &[Resource], is_patient: bool) -> Asking {
        let client = client.number(|| self.clients.fetch_add(1, Ordering::Relaxed));
        let keys = resources.iter().map(|resource| self.key_numbers.hash_one(resource.client_name().as_bytes()));
        Asking { client, keys: keys.collect(), is_patient }
    }

    fn join(&self, asking: Asking, coordinator: &Coordinator) -> Waiting<'_> {
        let ((sender, answer), keys) = (oneshot::channel(), asking.keys.len());
        let place = self.change(|order| order.join(asking, sender, coordinator.clock.now()));
        Waiting { gate: self, place, keys, answer, may_enter: false }
    }

    fn change<R>(&self, change: impl FnOnce(&mut GateOrder<oneshot::Sender<bool>>) -> R) -> R {
        let mut order = self.lock();
        let result = change(&mut order);
        self.waiting.store(order.len(), Ordering::Release);
        self.counters.busy_waiting.set(order.len() as u64);
        result
    }

    fn lock(&self) -> MutexGuard<'_, GateOrder<oneshot::Sender<bool>>> {
        // Nothing that runs under this lock panics.
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Somebody who waits at the gate. Dropping it leaves nothing behind.
struct Waiting<'a> {
    gate: &'a Gate,
    place: GatePlace,
    keys: usize,
    answer: oneshot::Receiver<bool>,
    may_enter: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.gate.change(|order| order.leave(self.place)).is_some() {
            return;
        }
        self.answer.close();
        if self.may_enter || self.answer.try_recv() == Ok(true) {
            self.gate.entering.fetch_sub(self.keys, Ordering::Release);
            // Its request is among the primaries' own before another task hears this, or there is none: how much room there is
            // has to be looked at again.
            self.gate.on_room.notify_one();
        }
    }
}

impl Coordinator {
    /// Waits until the primaries have room for something new about these locks, which has to begin at once then. Refused when
    /// that takes longer than `node_timeout_ms`, or is known to.
    pub async fn enter(&self, client: &ClientPresence, resources: &[Resource]) -> Result<(), NoQuorum> {
        // Boxed, since usually nobody waits.
        if self.passes_gate() { Ok(()) } else { Box::pin(self.wait_at_gate(client, resources, None)).await }
    }

    /// Waits for room until this moment, for who waits with WAIT.
    pub(super) async fn enter_until(
        &self,
        client: &ClientPresence,
        resources: &[Resource],
        deadline: Instant,
    ) -> Result<(), NoQuorum> {
        if self.passes_gate() { Ok(()) } else { Box::pin(self.wait_at_gate(client, resources, Some(deadline))).await }
    }

    /// Waits for room, for who only looks at a lock.
    pub async fn enter_to_look(&self, client: &ClientPresence, resource: &Resource) -> Result<(), NoQuorum> {
        self.enter(client, std::slice::from_ref(resource)).await.inspect_err(|reason| self.count_busy(reason))
    }

    /// Waits for room, for who looks at one lock after the other, and has time.
    pub async fn enter_to_list(&self, client: &ClientPresence, resource: &Resource) -> Result<(), NoQuorum> {
        let entering = self.enter_until(client, std::slice::from_ref(resource), Instant::now() + GATE_LIST_PATIENCE);
        entering.await.inspect_err(|reason| self.count_busy(reason))
    }

    fn count_busy(&self, reason: &NoQuorum) {
        if reason.is_busy() {
            self.counters.busy_refused.increment();
        }
    }

    fn passes_gate(&self) -> bool {
        self.gate.waiting.load(Ordering::Acquire) == 0 && self.has_room()
    }

    /// Whether a quorum has room for one more, or there is none that could vote: then the round says so at once.
    fn has_room(&self) -> bool {
        let (quorum, entering) = (self.quorum(), self.gate.entering.load(Ordering::Acquire));
        let (mut voting, mut with_room) = (0, 0);
        for room in self.nodes(quorum).filter_map(|(_, node)| node.room()) {
            voting += 1;
            with_room += usize::from(room > entering);
        }
        with_room >= quorum.needed() || voting < quorum.needed()
    }

    async fn wait_at_gate(
        &self,
        client: &ClientPresence,
        resources: &[Resource],
        deadline: Option<Instant>,
    ) -> Result<(), NoQuorum> {
        let mut waiting = self.gate.join(self.gate.asking(client, resources, deadline.is_some()), self);
        let mut time_up = pin!(sleep_until(deadline.unwrap_or_else(|| Instant::now() + self.rules.node_timeout)));
        self.let_in();
        loop {
            tokio::select! {
                biased;
                answer = &mut waiting.answer => {
                    waiting.may_enter = answer == Ok(true);
                    return if waiting.may_enter { Ok(()) } else { Err(NoQuorum::busy()) };
                }
                () = self.gate.on_room.notified() => self.let_in(),
                () = &mut time_up => return Err(self.why_no_room()),
            }
        }
    }

    /// Lets in as many as there is room for, and refuses those for whom there will be none in time.
    fn let_in(&self) {
        let Gate { entering, .. } = &self.gate;
        let next = |order: &mut GateOrder<_>| {
            order.next(self.clock.now()).inspect(|(keys, _)| _ = entering.fetch_add(*keys, Ordering::AcqRel))
        };
        while self.has_room()
            && let Some((keys, waiter)) = self.gate.change(next)
        {
            if waiter.send(true).is_err() {
                // It has just gone.
                entering.fetch_sub(keys, Ordering::Release);
            }
        }
        while let Some(hopeless) = self.gate.change(|order| order.pop_hopeless(self.rules.node_timeout)) {
            let _ = hopeless.send(false);
        }
    }

    /// Why somebody has waited in vain: the primaries are busy, or so many answer nothing that the others are no quorum.
    fn why_no_room(&self) -> NoQuorum {
        let (quorum, timeout) = (self.quorum(), self.rules.node_timeout);
        // Less than the whole wait: what took the room may have been written only after that began.
        let silence = timeout * 3 / 4;
        let (mut answering, mut reasons) = (NodeSet::EMPTY, NO_REASONS);
        for (id, node) in self.nodes(quorum) {
            reasons[id.index()] = if node.room().is_none() {
                Some(node.last_error().map_or(NoVoteReason::NotConnected, |error| NoVoteReason::Other(error.into())))
            } else if node.silent_for() >= silence {
                Some(NoVoteReason::TimedOut(timeout))
            } else {
                answering.insert(id);
                None
            };
        }
        if answering.len() >= quorum.needed() { NoQuorum::busy() } else { self.explain((answering, reasons), false) }
    }
}

/// Counts a command that was not settled: here, unless the primaries were busy.
pub(super) fn count_unsettled(counters: &Counters, reason: &NoQuorum, otherwise: &Counter) {
    if reason.is_busy() { &counters.busy_refused } else { otherwise }.increment();
}

// In which order those enter who wait at the gate, and for whom there is no place in time.
//
// Start-time fair queueing, by clients and by keys: each has an account of what it was given a place for, and enters when
// its turn by both has come. So one client with thousands of requests, or one key that thousands ask for, has as much as
// any other, and not as much more as it asks for.
//
// Who waits for no longer than `node_timeout_ms` and who waits with WAIT stand in two lines that take turns. In one, those
// who can wait would leave no place in time for those who can't.
//
// Pure: the time is an argument.

/// What one key costs, on the accounts.
const KEY: u64 = 1 << 20;

/// Who asks, and for what.
#[derive(Debug, Clone)]
pub(super) struct Asking {
    /// The client's number.
    pub(super) client: u64,
    /// The keys, each as a number that it has for all.
    pub(super) keys: Box<[u64]>,
    /// Whether it waits with WAIT.
    pub(super) is_patient: bool,
}

/// Where somebody waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GatePlace {
    is_patient: bool,
    turn: GateRank,
}

/// Who is less comes first: by the accounts, and where these are even by arrival.
type GateRank = (u64, u64);

/// The order of those who wait at the gate. `W` reaches who waits.
#[derive(Debug)]
pub(super) struct GateOrder<W> {
    /// Who waits shortly, and who with WAIT.
    lines: [GateQueue<W>; 2],
    arrivals: u64,
    pace: Pace,
}

#[derive(Debug)]
struct GateQueue<W> {
    waiting: BTreeMap<GateRank, (Asking, W)>,
    /// How many keys they ask for.
    keys: usize,
    /// How far those have come whose account is not ahead.
    now: u64,
    /// How far the others are.
    accounts: HashMap<Account, u64>,
    /// With so many accounts it is looked which of them are not ahead any more.
    swept_at: usize,
    /// For how many keys somebody has entered, or would have if somebody had waited.
    entered: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Account {
    Client(u64),
    Key(u64),
}

impl<W> GateOrder<W> {
    pub(super) fn new() -> Self {
        Self { lines: [GateQueue::new(), GateQueue::new()], arrivals: 0, pace: Pace::new() }
    }

    /// How many wait.
    pub(super) fn len(&self) -> usize {
        self.lines.iter().map(|line| line.waiting.len()).sum()
    }

    pub(super) fn join(&mut self, asking: Asking, waiter: W, now: Moment) -> GatePlace {
        if self.len() == 0 {
            self.pace.begin(now);
        }
        let (is_patient, number) = (asking.is_patient, self.arrivals);
        self.arrivals += 1;
        let others = self.lines[usize::from(!is_patient)].entered;
        let line = &mut self.lines[usize::from(is_patient)];
        if line.waiting.is_empty() {
            // What it left to the others while nobody stood in it is not made up for.
            line.entered = line.entered.max(others);
        }
        GatePlace { is_patient, turn: line.join(number, asking, waiter) }
    }

    /// Who enters next, and for how many keys.
    pub(super) fn next(&mut self, now: Moment) -> Option<(usize, W)> {
        let [short, patient] = &mut self.lines;
        let is_short = !short.waiting.is_empty() && (patient.waiting.is_empty() || short.entered <= patient.entered);
        let (keys, waiter) = if is_short { short.next() } else { patient.next() }?;
        self.pace.note(keys, now);
        Some((keys, waiter))
    }

    /// Takes back a place, and what it cost. `None`: it has come to its turn already.
    pub(super) fn leave(&mut self, GatePlace { is_patient, turn }: GatePlace) -> Option<W> {
        self.lines[usize::from(is_patient)].leave(turn)
    }

    /// Somebody for whom there is no place within `patience`, which is how long those without WAIT have: the last of them.
    pub(super) fn pop_hopeless(&mut self, patience: Duration) -> Option<W> {
        let [short, patient] = &self.lines;
        let places = self.pace.keys_within(patience)?;
        let places = if patient.waiting.is_empty() { places } else { places / 2 };
        let last = *short.waiting.keys().next_back().filter(|_| short.keys > places.max(GATE_PLACES_LEAST))?;
        self.lines[0].leave(last)
    }
}

impl<W> GateQueue<W> {
    fn new() -> Self {
        Self { waiting: BTreeMap::new(), keys: 0, now: 0, accounts: HashMap::new(), swept_at: 0, entered: 0 }
    }

    fn join(&mut self, arrival: u64, asking: Asking, waiter: W) -> GateRank {
        if self.accounts.len() > self.swept_at {
            self.accounts.retain(|_, account| *account > self.now);
            self.swept_at = 2 * self.accounts.len() + GATE_PLACES_LEAST;
        }
        let mut begins = self.now;
        for (account, cost) in costs(&asking) {
            let account = self.accounts.entry(account).or_insert(self.now);
            let from = self.now.max(*account);
            begins = begins.max(from);
            *account = from + cost;
        }
        self.keys += asking.keys.len();
        self.waiting.insert((begins, arrival), (asking, waiter));
        (begins, arrival)
    }

    fn next(&mut self) -> Option<(usize, W)> {
        let among = self.waiting.len() as u64;
        let ((begins, _), (asking, waiter)) = self.waiting.pop_first()?;
        let keys = asking.keys.len();
        // It goes on as well while newcomers are all that enters: else nobody who had a place before would have another.
        self.now = begins.max(self.now + KEY * keys as u64 / among);
        self.keys -= keys;
        self.entered += keys;
        self.rest();
        Some((keys, waiter))
    }

    fn leave(&mut self, turn: GateRank) -> Option<W> {
        let (asking, waiter) = self.waiting.remove(&turn)?;
        for (account, cost) in costs(&asking) {
            if let Some(account) = self.accounts.get_mut(&account) {
                *account = account.saturating_sub(cost);
            }
        }
        self.keys -= asking.keys.len();
        self.rest();
        Some(waiter)
    }

    /// Where nobody waits, nobody is ahead of anybody.
    fn rest(&mut self) {
        if self.waiting.is_empty() {
            self.accounts = HashMap::new();
            self.swept_at = 0;
        }
    }
}

/// What a place costs on each account.
fn costs(asking: &Asking) -> impl Iterator<Item = (Account, u64)> {
    let client = (Account::Client(asking.client), KEY * asking.keys.len() as u64);
    std::iter::once(client).chain(asking.keys.iter().map(|key| (Account::Key(*key), KEY)))
}

/// For how many keys somebody enters in a time, while somebody waits. What was long ago counts little.
#[derive(Debug)]
struct Pace {
    keys: f64,
    /// In how many microseconds.
    within: f64,
    /// When somebody entered last, or began to wait while nobody did.
    last: Moment,
}

impl Pace {
    fn new() -> Self {
        Self { keys: 0.0, within: 0.0, last: Moment::from_micros(0) }
    }

    fn begin(&mut self, now: Moment) {
        self.last = now;
    }

    #[expect(clippy::cast_precision_loss, reason = "neither keys nor microseconds are that many")]
    fn note(&mut self, keys: usize, now: Moment) {
        // A machine that stood still for a moment is not slow.
        let passed = now.since(self.last).min(GATE_STANDSTILL).as_micros() as f64;
        let kept = (-passed / GATE_PACE_MEMORY.as_micros() as f64).exp();
        self.keys = self.keys * kept + keys as f64;
        self.within = self.within * kept + passed;
        self.last = now;
    }

    /// `None`: it was not measured for long enough.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an estimate"
    )]
    fn keys_within(&self, time: Duration) -> Option<usize> {
        let is_known = self.within >= GATE_PACE_KNOWN.as_micros() as f64;
        is_known.then(|| (self.keys / self.within * time.as_micros() as f64) as usize)
    }
}

#[cfg(test)]
#[path = "gate_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "gate_order_tests.rs"]
mod gate_order_tests;
