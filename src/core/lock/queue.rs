//! Who may attempt which lock, and when: the wait queues of one proxy, as one state machine.
//!
//! A request may attempt once two things are true of each of its keys. No earlier waiter at any proxy
//! [conflicts](Access::conflicts_with) with it (`line`), and the lock may have become free since the last refusal
//! (`vacancy`). So a thousand waiters cost as much as one, and those that can hold the lock together attempt together.
//!
//! This file has a waiter's life. A waiter for several keys takes `turns`, and `timeouts` has the end of a wait. A crowd
//! that disconnects can `stall` a line. The waiters of other proxies are known from their notices (`exchange`).
//!
//! The queues only permit attempts, which the primaries decide: nothing here affects exclusion.

mod access;
mod exchange;
mod heartbeat;
mod lag;
mod line;
mod notice;
mod outsiders;
mod remote;
mod roster;
mod served;
mod stall;
mod timeouts;
mod turns;
mod vacancy;
mod view;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

pub use self::access::{Access, Name};
pub use self::exchange::Chore;
use self::exchange::Context;
pub use self::heartbeat::Heartbeat;
pub use self::line::Obstacle;
use self::line::{Line, Place, Prospect};
use self::notice::Departure;
pub use self::notice::{Listed, OwnerHash, QueueNotice};
use self::served::Served;
use self::turns::{Keys, Turns};
pub use self::vacancy::{Finding, HeldBy};
use super::{Arrival, Moment, Resource};
use crate::limits::QUEUE_POSITION_TTL;

/// How many of a lock's first waiters one event can wake.
const WOKEN_TOGETHER: usize = 256;

/// Limits on the number of waiters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueLimits {
    /// Maximum number of waiters in all queues together.
    pub waiters: usize,
    /// Maximum number of waiters in one queue.
    pub waiters_per_key: usize,
}

/// Why a client cannot join the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinError {
    Full,
    Closed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(u64);

/// Where a request stands in the order of all waiters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rank {
    listed: Listed,
    id: WaiterId,
}

/// What a waiter does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Sleep until it is woken: a waiter or a holder is in its way.
    Sleep,
    /// Likewise, but only to give waiters of which this proxy may not know a chance.
    Pause,
    /// Attempt the lock, but leave this many permits to earlier waiters.
    Attempt(usize),
    /// Likewise, although the lock is probably still held. A read will do.
    Poll(usize),
    /// Read its keys, since an attempt could overtake or disturb other requests.
    Read,
    /// Its owner has been served through another request, and may hold the lock.
    TakeOver,
    /// The proxy is shutting down.
    Closed,
}

/// Why a waiter leaves.
#[derive(Debug, Clone)]
pub enum Exit {
    /// It holds the lock until `expiry`.
    Granted {
        holder: HeldBy,
        expiry: Moment,
    },
    TookOver,
    /// Its request cannot succeed, although others may. A retry must not get ahead of them again.
    Failed,
    TimedOut,
    Cancelled,
}

/// `W` is the handle that wakes a waiter, and `E` the error of an attempt without a quorum.
#[derive(Debug)]
pub struct Queues<W, E> {
    /// A handover takes a dozen lookups, which are cheaper in a small tree than hashing is.
    lines: BTreeMap<Name, Box<Line<E>>>,
    waiters: BTreeMap<WaiterId, Waiter<W>>,
    by_owner: BTreeSet<(OwnerHash, Place)>,
    served: Served,
    timers: BTreeSet<(Moment, Timer)>,
    context: Context,
    limits: QueueLimits,
    /// The waiters that are not lingering, and the locks that they wait for.
    present: usize,
    awaited: usize,
    woken: Vec<W>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Line(Name),
    Waiter(WaiterId),
}

#[derive(Debug)]
struct Waiter<W> {
    names: Arc<[Name]>,
    rank: Rank,
    /// The request's own arrival time. A retry has that of its owner's previous request in `rank`.
    arrival: Arrival,
    joined_at: Moment,
    state: State,
    turns: Turns,
    /// Whether an earlier waiter has made null a true reply.
    has_met_rival: bool,
    is_owner_served: bool,
    handle: W,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Asleep,
    /// It is about to ask for its next step.
    Awake,
    /// It attempts or reads, since this [event](Context::events).
    InFlight(u64),
    /// Its wait has timed out, and it finds out whether the lock is free for it.
    Overdue,
    /// It has been answered, and it leaves at this time unless its wait is repeated.
    Lingering(Moment),
}

impl Rank {
    fn place(self) -> Place {
        (self.listed.arrival, self.id)
    }
}

impl Step {
    pub fn uses_primaries(self) -> bool {
        matches!(self, Self::Attempt(_) | Self::Poll(_) | Self::Read)
    }
}

impl<W: Clone> Waiter<W> {
    fn reserved(&self) -> impl Iterator<Item = &Name> {
        self.turns.reserved().select(self.names.iter())
    }

    fn wake(&mut self, woken: &mut Vec<W>) {
        if self.state == State::Asleep {
            self.state = State::Awake;
            woken.push(self.handle.clone());
        }
    }
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// `sender` is this proxy's ID in notices, and `needed` the size of a quorum.
    pub fn new(sender: u64, needed: usize, limits: QueueLimits) -> Self {
        Self {
            lines: BTreeMap::new(),
            waiters: BTreeMap::new(),
            by_owner: BTreeSet::new(),
            served: Served::default(),
            timers: BTreeSet::new(),
            context: Context::new(sender, needed),
            limits,
            present: 0,
            awaited: 0,
            woken: Vec::new(),
        }
    }

    /// Sets the time of the events that follow.
    pub fn set_time(&mut self, now: Moment) {
        self.context.now = now.max(self.context.now);
    }

    /// Sets the members' Unix time in microseconds and the round trip to them, as far as they are known.
    pub fn set_members(&mut self, median: Option<u64>, round_trip: Option<Duration>) {
        let reading = self.context.arrivals.tick(median, self.context.now);
        self.context.round_trip = round_trip.unwrap_or(self.context.round_trip);
        self.correct_lag(reading);
    }

    /// Existing waiters are not affected.
    pub fn set_limits(&mut self, limits: QueueLimits) {
        self.limits = limits;
    }

    /// Returns the waiters that should [ask for their next step](Self::poll_step).
    pub fn take_woken(&mut self) -> Vec<W> {
        core::mem::take(&mut self.woken)
    }

    /// Adds a waiter: at the back, or in the place that is kept for its owner. It must then ask for its first step.
    pub fn join(
        &mut self,
        keys: &[Resource],
        access: Access,
        owner: Option<OwnerHash>,
        handle: W,
    ) -> Result<WaiterId, JoinError> {
        let names: Arc<[Name]> = keys.iter().map(|key| access.name(key)).collect();
        self.check_limits(&names)?;

        let arrival = self.context.arrival();
        let previous = owner.and_then(|owner| self.lingering(owner, access, &names));
        let (rank, turns) = if let Some(previous) = previous {
            (previous.rank, previous.turns)
        } else {
            let kept = owner.and_then(|owner| self.kept_arrival(owner, &names)).unwrap_or(arrival).min(arrival);
            let listed = Listed { arrival: kept, access, owner, is_lingering: false };
            (Rank { listed, id: WaiterId(arrival.0) }, Turns::new(Duration::from_nanos(arrival.0 - kept.0)))
        };

        let is_new = previous.is_none();
        for name in names.iter() {
            let line = self.lines.entry(name.clone()).or_default();
            line.users += usize::from(is_new);
            line.present += 1;
            line.lingering.remove(&rank.id);
            self.awaited += usize::from(line.present == 1);
        }
        self.present += 1;
        self.by_owner.extend(owner.map(|owner| (owner, rank.place())));

        let waiter = Waiter {
            names,
            rank,
            arrival,
            joined_at: self.context.now,
            state: State::Awake,
            turns,
            has_met_rival: false,
            is_owner_served: false,
            handle,
        };
        self.waiters.insert(rank.id, waiter);
        self.reserve(rank.id);
        if keys.len() > 1 {
            self.avoid_cooldowns(rank.id);
        }
        Ok(rank.id)
    }

    /// Returns a waiter's next step. If `is_admitted`, one that uses the primaries is in flight until its report.
    pub fn poll_step(&mut self, id: WaiterId, is_admitted: bool) -> Step {
        if self.waiters.get_mut(&id).is_some_and(|waiter| core::mem::take(&mut waiter.is_owner_served)) {
            return Step::TakeOver;
        }
        self.step_back(id);

        let step = self.waiters.get(&id).map_or(Step::Closed, |waiter| self.step_of(waiter));
        match step {
            Step::Sleep | Step::Pause => self.sleep(id, step),
            _ if step.uses_primaries() && is_admitted => self.begin(id, step),
            _ => step,
        }
    }

    /// Handles what a refused attempt or a read has found, for each key.
    pub fn handle_findings(&mut self, id: WaiterId, findings: Vec<Finding<E>>) {
        if self.waiters.get(&id).is_some_and(|waiter| self.is_passing(waiter)) {
            let unused = self.found_free_in_vain(id, &findings);
            self.start_cooldowns(&unused);
        }

        let has_cooldown = self.waiters.get(&id).is_some_and(|waiter| self.has_cooldown(&waiter.names));
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        let State::InFlight(began) = core::mem::replace(&mut waiter.state, State::Awake) else { return };
        if waiter.names.len() > 1 {
            let turn_end = waiter.turns.handle_findings(&findings, has_cooldown, &self.context);
            self.timers.extend(turn_end.map(|at| (at, Timer::Waiter(id))));
        }

        let names = Arc::clone(&waiter.names);
        let rank = waiter.rank;
        let has_turn = waiter.turns.has_turn();
        self.reserve(id);
        for (name, finding) in names.iter().zip(findings) {
            if let Some(line) = self.lines.get_mut(name) {
                line.handle_finding(rank, finding, began, &mut self.context);
                line.is_settled |= has_turn;
            }
        }
        self.step_back(id);
        self.sync_all(&names);
    }

    /// Takes a waiter whose attempts would fail out of its lines. It still counts as a waiter, but takes no step until it
    /// is [resumed](Self::resume).
    pub fn suspend(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        waiter.state = State::Asleep;
        self.wait_for(id, Keys::NONE);
    }

    /// Puts a suspended waiter at the back of its lines, so that its failures never delay a waiter twice.
    pub fn resume(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        let arrival = self.context.arrival();
        waiter.arrival = arrival;
        waiter.state = State::Awake;
        waiter.turns = Turns::new(Duration::ZERO);

        self.move_to(id, arrival);
        self.avoid_cooldowns(id);
    }

    pub fn leave(&mut self, id: WaiterId, exit: &Exit) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        for name in waiter.names.iter() {
            let Some(line) = self.lines.get_mut(name) else { continue };
            line.present -= 1;
            self.awaited -= usize::from(line.present == 0);
            if matches!(exit, Exit::Cancelled) && line.is_head(id) {
                line.stall.handle_disconnect(waiter.rank.listed.access, self.context.now);
            }
            match (exit, waiter.state) {
                (Exit::Granted { holder, expiry }, _) => line.handle_grant(holder, *expiry, &mut self.context),
                // Its attempt is withdrawn, and has shown nothing.
                (_, State::InFlight(_)) => line.vacancy.wake(&mut self.context),
                _ => {}
            }
        }
        self.present -= 1;

        match exit {
            Exit::TimedOut if waiter.rank.listed.owner.is_some() => self.linger(id),
            Exit::TimedOut | Exit::Cancelled => self.remove(id, QUEUE_POSITION_TTL),
            Exit::Granted { .. } | Exit::TookOver | Exit::Failed => self.remove(id, Duration::ZERO),
        }
    }

    /// Handles a release through this proxy, once its deletes are queued.
    pub fn handle_release(&mut self, name: &Name) {
        if let Some(line) = self.lines.get_mut(name) {
            line.stall.reset();
            line.vacancy.wake(&mut self.context);
            self.sync(name);
        }
    }

    /// Ends all waits and rejects new ones. Other proxies keep the waiters' places.
    pub fn close(&mut self) {
        for waiter in self.waiters.values() {
            self.woken.push(waiter.handle.clone());
            record_departure(&mut self.lines, waiter, QUEUE_POSITION_TTL, &mut self.context);
        }
        self.context.is_closed = true;
        self.sync_where(|_, _| true);
    }

    fn check_limits(&self, names: &[Name]) -> Result<(), JoinError> {
        if self.context.is_closed {
            return Err(JoinError::Closed);
        }
        let is_full = |line: &Line<E>| line.present >= self.limits.waiters_per_key;
        if self.present >= self.limits.waiters || self.lines_of(names).any(is_full) {
            return Err(JoinError::Full);
        }
        Ok(())
    }

    fn lingering(&self, owner: OwnerHash, access: Access, names: &[Name]) -> Option<&Waiter<W>> {
        self.of_owner(owner).take(WOKEN_TOGETHER).find(|waiter| {
            matches!(waiter.state, State::Lingering(_))
                && waiter.rank.listed.access == access
                && *waiter.names == *names
                && !self.served.has_used(owner, waiter.rank.listed.arrival)
        })
    }

    /// A retry also shares the place of a request that is still queued, which its client may have abandoned unnoticed.
    fn kept_arrival(&self, owner: OwnerHash, names: &[Name]) -> Option<Arrival> {
        let queued = self.of_owner(owner).next().map(|waiter| waiter.rank.listed.arrival);
        let kept = self.lines_of(names).filter_map(|line| line.roster()?.arrival_of(owner, self.context.now));
        kept.chain(queued).filter(|place| !self.served.has_used(owner, *place)).min()
    }

    fn of_owner(&self, owner: OwnerHash) -> impl Iterator<Item = &Waiter<W>> {
        let places = (owner, (Arrival(0), WaiterId(0)))..=(owner, (Arrival(u64::MAX), WaiterId(u64::MAX)));
        self.by_owner.range(places).filter_map(|(_, (_, id))| self.waiters.get(id))
    }

    fn lines_of<'a>(&'a self, names: impl IntoIterator<Item = &'a Name>) -> impl Iterator<Item = &'a Line<E>> {
        names.into_iter().filter_map(|name| Some(&**self.lines.get(name)?))
    }

    /// The rule of who may attempt.
    fn step_of(&self, waiter: &Waiter<W>) -> Step {
        if self.context.is_closed {
            return Step::Closed;
        }
        if self.is_passing(waiter) {
            return Step::Attempt(0);
        }
        let prospect = |name| self.prospect(name, waiter.rank);
        let is_single = waiter.names.len() == 1;

        match waiter.turns.prospect(waiter.reserved().map(prospect)).unwrap_or(Prospect::Held) {
            Prospect::Behind | Prospect::Held => Step::Sleep,
            Prospect::Paused => Step::Pause,
            Prospect::Free(ahead) if is_single || self.may_attempt_all(waiter) => Step::Attempt(ahead),
            Prospect::Due(ahead) if is_single => Step::Poll(ahead),
            Prospect::Free(_) | Prospect::Due(_) => Step::Read,
        }
    }

    fn prospect(&self, name: &Name, rank: Rank) -> Prospect {
        self.lines.get(name).map_or(Prospect::Free(0), |line| line.prospect(name, rank, &self.context))
    }

    /// One reader's release rarely frees a lock, and an attempt that fails would occupy the other keys for a moment.
    fn may_attempt_all(&self, waiter: &Waiter<W>) -> bool {
        let is_free = |name| matches!(self.prospect(name, waiter.rank), Prospect::Free(_));
        let awaits_readers = waiter.rank.listed.access.conflicts_with(Access::Shared)
            && self.lines_of(waiter.reserved()).any(|line| line.vacancy.has_readers());
        waiter.names.iter().all(is_free) && !awaits_readers && !self.must_read_first(waiter)
    }

    fn sleep(&mut self, id: WaiterId, step: Step) -> Step {
        let Some(waiter) = self.waiters.get_mut(&id) else { return step };
        waiter.state = State::Asleep;

        let names = Arc::clone(&waiter.names);
        for name in waiter.turns.reserved().select(names.iter()) {
            let Some(line) = self.lines.get_mut(name) else { continue };
            line.announce(&self.context);
            self.timers.extend(
                (step == Step::Pause)
                    .then_some((line.paused_until, Timer::Waiter(id)))
                    .filter(|(at, _)| *at > self.context.now),
            );
            line.is_settled |= step == Step::Sleep && line.is_head(id);
            waiter.has_met_rival =
                waiter.has_met_rival || matches!(line.obstacle(waiter.rank, &self.context), Obstacle::Waiter(_));
        }
        self.sync_all(&names);
        step
    }

    fn begin(&mut self, id: WaiterId, step: Step) -> Step {
        let Some(waiter) = self.waiters.get_mut(&id) else { return step };
        let mut is_paused = false;
        for name in waiter.reserved() {
            is_paused |= self.lines.get_mut(name).is_some_and(|line| line.pause_if_due(&self.context));
        }
        if is_paused {
            return self.sleep(id, Step::Pause);
        }

        waiter.state = State::InFlight(self.context.events);
        let names = Arc::clone(&waiter.names);
        if step != Step::Read && waiter.turns.begin_attempt() {
            self.reserve(id);
        }
        for name in names.iter() {
            if let Some(line) = self.lines.get_mut(name) {
                line.begin(&self.context);
            }
        }
        self.sync_all(&names);
        step
    }

    /// Gives a waiter its place in the lines that it reserves, and in no other.
    fn reserve(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get(&id) else { return };
        let listed =
            Listed { is_lingering: matches!(waiter.state, State::Overdue | State::Lingering(_)), ..waiter.rank.listed };
        let reserved = waiter.turns.reserved();

        for (key, name) in waiter.names.iter().enumerate() {
            let Some(line) = self.lines.get_mut(name) else { continue };
            if reserved.contains(key) {
                line.insert(Rank { listed, id });
            } else {
                line.remove(waiter.rank);
            }
        }
    }

    /// Its owner's next request gets its place for `kept_for`.
    fn remove(&mut self, id: WaiterId, kept_for: Duration) {
        let Some(waiter) = self.waiters.remove(&id) else { return };
        let unused = self.kept_free_by(&waiter);
        for name in waiter.names.iter() {
            if let Some(line) = self.lines.get_mut(name) {
                line.users -= 1;
                line.lingering.remove(&id);
                line.remove(waiter.rank);
            }
        }
        if let Some(owner) = waiter.rank.listed.owner {
            self.by_owner.remove(&(owner, waiter.rank.place()));
        }

        // Closing the queues has published all places.
        let is_news = !self.context.is_closed || kept_for.is_zero();
        if is_news && let Some(departure) = record_departure(&mut self.lines, &waiter, kept_for, &mut self.context) {
            self.handle_departure(departure);
        }
        self.start_cooldowns(&unused);
        self.sync_all(&waiter.names);
    }

    /// Corrects the places of an owner's other requests, which may have arrived before this news.
    fn handle_departure(&mut self, Departure { owner, arrival, kept_for }: Departure) {
        if kept_for.is_zero() {
            self.served.insert(owner, arrival);
            let sharing = self.of_owner(owner).take_while(|it| it.rank.listed.arrival <= arrival.just_after());
            for (id, own_arrival) in sharing.map(|it| (it.rank.id, it.arrival)).collect::<Vec<_>>() {
                self.relocate(id, own_arrival);
            }
        } else if !self.served.has_used(owner, arrival) {
            let retry = self.of_owner(owner).next().map(|it| it.rank);
            if let Some(retry) = retry {
                self.relocate(retry.id, retry.listed.arrival.min(arrival));
            }
        }
    }

    /// A waiter that loses its owner's place may have lost it to a grant.
    fn relocate(&mut self, id: WaiterId, arrival: Arrival) {
        if let Some(waiter) = self.waiters.get_mut(&id) {
            waiter.is_owner_served |= arrival > waiter.rank.listed.arrival;
        }
        self.move_to(id, arrival);
    }

    fn move_to(&mut self, id: WaiterId, arrival: Arrival) {
        let Some(waiter) = self.waiters.get_mut(&id).filter(|it| it.rank.listed.arrival != arrival) else { return };
        let before = waiter.rank;
        let names = Arc::clone(&waiter.names);
        waiter.rank.listed.arrival = arrival;
        waiter.wake(&mut self.woken);
        if let Some(owner) = before.listed.owner {
            self.by_owner.remove(&(owner, before.place()));
            self.by_owner.insert((owner, waiter.rank.place()));
        }

        self.reserve(id);
        for name in names.iter() {
            if let Some(line) = self.lines.get_mut(name) {
                line.remove(before);
            }
        }
        self.sync_all(&names);
    }

    /// Ends a waiter's lingering, its turn or its pause, unless the timer is outdated.
    fn handle_waiter_timer(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        match waiter.state {
            State::Lingering(until) if until <= self.context.now => self.end_lingering(id),
            State::InFlight(_) | State::Overdue => {}
            State::Lingering(_) | State::Asleep | State::Awake => {
                waiter.wake(&mut self.woken);
                self.step_back(id);
            }
        }
    }

    fn sync_all(&mut self, names: &[Name]) {
        for name in names {
            self.sync(name);
        }
    }

    fn sync_where(&mut self, mut is_changed: impl FnMut(&mut Line<E>, &mut Context) -> bool) {
        let lines = self.lines.iter_mut();
        let changed = lines.filter_map(|(name, line)| is_changed(line, &mut self.context).then(|| name.clone()));
        let names: Vec<Name> = changed.collect();
        self.sync_all(&names);
    }

    /// Follows every change of a line: sets its timer, and wakes those of its waiters that have something to do.
    fn sync(&mut self, name: &Name) {
        let Some(line) = self.lines.get_mut(name) else { return };
        line.sync(name, &mut self.context);

        let is_unused = line.users == 0 && line.remote.is_none();
        let due = line.poll_timeout(&self.context);
        if is_unused || due < line.timer {
            self.timers.remove(&(core::mem::replace(&mut line.timer, due), Timer::Line(name.clone())));
            self.timers.extend((!is_unused).then(|| (due, Timer::Line(name.clone()))));
        }
        if is_unused {
            self.lines.remove(name);
            return;
        }

        if !line.lingering.is_empty() {
            self.cut_lingering_short(name);
        }
        self.choose_passing(name);
        for id in self.ready_waiters(name) {
            if let Some(waiter) = self.waiters.get_mut(&id) {
                waiter.wake(&mut self.woken);
            }
        }
        self.settle_if_head_sleeps(name);
    }

    /// A waiter may also become the head in its sleep, and then makes no attempt for which a newcomer could wait.
    fn settle_if_head_sleeps(&mut self, name: &Name) {
        let unsettled = self.lines.get(name).filter(|line| !line.is_settled);
        let head = unsettled.and_then(|line| self.waiters.get(&line.front().next()?));
        let sleeps = head.is_some_and(|it| it.state == State::Asleep && self.step_of(it) == Step::Sleep);

        if sleeps && let Some(line) = self.lines.get_mut(name) {
            line.is_settled = true;
        }
    }

    fn ready_waiters(&self, name: &Name) -> Vec<WaiterId> {
        let front = self.lines.get(name).into_iter().flat_map(|line| line.front()).take(WOKEN_TOGETHER);
        let mut ready = Vec::new();

        for waiter in front.filter_map(|id| self.waiters.get(&id)).filter(|it| it.state == State::Asleep) {
            let step = self.step_of(waiter);
            if step.uses_primaries() || self.keys_to_step_back_to(waiter).is_some() {
                ready.push(waiter.rank.id);
            }
            // What stops this waiter stops those behind it, and one poll serves them all.
            if waiter.names.len() == 1 && !matches!(step, Step::Attempt(_)) {
                break;
            }
        }
        ready
    }
}

/// Tells the rosters that a waiter has left, if it has an owner.
fn record_departure<W, E: Clone>(
    lines: &mut BTreeMap<Name, Box<Line<E>>>,
    waiter: &Waiter<W>,
    kept_for: Duration,
    context: &mut Context,
) -> Option<Departure> {
    let Listed { owner, arrival, .. } = waiter.rank.listed;
    let owner = owner?;
    // A grant also uses up the places of the owner's abandoned requests, of which a cut-off proxy may tell only later.
    // The waiter's own arrival is no bound for them: a young proxy's clock lags until its first notice.
    let arrival = if kept_for.is_zero() { context.arrival() } else { arrival };
    let departure = Departure { owner, arrival, kept_for };
    for name in waiter.names.iter() {
        let Some(line) = lines.get_mut(name) else { continue };
        line.note_departure(departure, context.now);
        if let Some(remote) = &mut line.remote {
            remote.roster.handle_departure(departure, context.now);
        }
    }
    Some(departure)
}

#[cfg(test)]
mod tests;
