//! The order of the waiters for one lock, at this proxy and at the others.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::access::{Access, Name};
use super::exchange::Context;
use super::notice::Listed;
use super::remote::Remote;
use super::roster::{OwnQueue, Roster};
use super::stall::Stall;
use super::vacancy::{Finding, HeldBy, Vacancy};
use super::{Rank, WaiterId};
use crate::limits::{QUEUE_ANNOUNCE_INTERVAL, WAITERS_LISTED};
use crate::lock::{Arrival, Moment};

/// The allowance, beyond the round trips, for the answer to a notice, and before a slow first attempt is announced.
const NOTICE_MARGIN: Duration = Duration::from_millis(20);

pub(super) type Place = (Arrival, WaiterId);

/// What one key means for a waiter, from the best to the worst. The numbers count the conflicting waiters ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prospect {
    Free(usize),
    Paused,
    Held,
    /// It was held, and it is time for a poll. That reads all of the waiter's keys.
    Due(usize),
    /// Earlier waiters need the whole lock.
    Behind,
}

/// What the waiters for a lock mean for a request that does not wait, or no longer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle<E> {
    None,
    /// So many waiters seem to be ahead. They may have left, or leave a permit, so they are no reason for null yet.
    Unconfirmed(usize),
    /// An earlier waiter's first attempt is in flight.
    Pending,
    /// An earlier waiter needs the lock. The reply is the error of its last attempt, or else null.
    Waiter(Option<E>),
}

#[derive(Debug)]
pub(super) struct Line<E> {
    /// This proxy's waiters that reserve the lock.
    places: BTreeMap<Place, Listed>,
    /// Its waiters that need the lock, and those of them that are not lingering.
    pub(super) users: usize,
    pub(super) present: usize,
    /// The waiters that linger while the line is [idle](Self::is_idle).
    pub(super) lingering: BTreeSet<WaiterId>,
    /// The last [event](Context::events) before the latest of them was answered.
    pub(super) idle_since: u64,
    /// Until then, no key is kept free for a lingering `RMLOCK` between its turns.
    pub(super) expects_retries_from: Moment,
    /// Until then, the lock allows no [turn](super::turns).
    pub(super) cooldown_until: Moment,
    pub(super) vacancy: Vacancy<E>,
    pub(super) stall: Stall,
    /// Whether a waiter has turned out to need its place for longer than one attempt.
    pub(super) is_settled: bool,
    /// When other proxies are told of the line. A request that gets a free lock is not worth a notice.
    announce_at: Moment,
    pub(super) paused_until: Moment,
    pub(super) remote: Option<Box<Remote>>,
    /// The time of its entry among the timers, which may be earlier than necessary.
    pub(super) timer: Moment,
}

impl Prospect {
    pub(super) fn is_blocked(self) -> bool {
        self >= Self::Held
    }
}

impl<E> Default for Line<E> {
    fn default() -> Self {
        Self {
            places: BTreeMap::new(),
            users: 0,
            present: 0,
            lingering: BTreeSet::new(),
            idle_since: 0,
            expects_retries_from: Moment::from_micros(0),
            cooldown_until: Moment::from_micros(0),
            vacancy: Vacancy::default(),
            stall: Stall::default(),
            is_settled: false,
            announce_at: Moment::END,
            paused_until: Moment::from_micros(0),
            remote: None,
            timer: Moment::END,
        }
    }
}

impl<E: Clone> Line<E> {
    pub(super) fn prospect(&self, name: &Name, rank: Rank, context: &Context) -> Prospect {
        let access = rank.listed.access;
        let local = self.local_ahead(rank).take(access.capacity()).count();
        let ahead = local + self.remote_ahead(rank, context.now);
        if ahead >= access.capacity() || context.has_sign_before(name, rank.listed) {
            return Prospect::Behind;
        }
        if self.stall.passing.is_some_and(|id| id != rank.id) {
            return Prospect::Held;
        }

        match self.vacancy.prospect(access, local, ahead, context.now) {
            Prospect::Free(_) if context.now < self.paused_until => Prospect::Paused,
            prospect => prospect,
        }
    }

    pub(super) fn obstacle(&self, rank: Rank, context: &Context) -> Obstacle<E> {
        let access = rank.listed.access;
        let present = self.local_ahead(rank).filter(|it| !it.is_lingering).take(access.capacity()).count();
        let leaves_nothing = present == access.capacity() || present > 0 && self.vacancy.refuses(access, present);
        if leaves_nothing {
            return if self.is_settled { Obstacle::Waiter(self.vacancy.failure.clone()) } else { Obstacle::Pending };
        }

        match self.local_ahead(rank).count() + self.remote_ahead(rank, context.now) {
            0 => Obstacle::None,
            ahead => Obstacle::Unconfirmed(ahead),
        }
    }

    /// Whether the lock may be free, and only waiters that are gone or at other proxies are ahead of this one.
    pub(super) fn may_be_next(&self, rank: Rank, is_gone: impl Fn(WaiterId) -> bool, context: &Context) -> bool {
        let access = rank.listed.access;
        let mut earlier = self.places.range(..rank.place());
        let is_first_here = earlier.all(|((_, id), it)| !it.access.conflicts_with(access) || is_gone(*id));
        let is_held = self.vacancy.prospect(access, 0, 0, context.now) == Prospect::Held;

        // The first waiter has had the time to take a free lock.
        let is_settled_elsewhere =
            !self.is_polling(context.now) && self.roster().is_some_and(|it| it.is_quiet(context.now));
        is_first_here && !is_held && !is_settled_elsewhere
    }

    /// Whether the lock has not changed hands, and its first waiter has nothing to do.
    pub(super) fn is_idle(&self, name: &Name, context: &Context) -> bool {
        let has_work = |head| matches!(self.prospect(name, head, context), Prospect::Free(_) | Prospect::Due(_));
        self.vacancy.changed_at <= self.idle_since && !self.head().is_some_and(has_work)
    }

    /// Returns the first waiters, up to one that conflicts with all behind it.
    pub(super) fn front(&self) -> impl Iterator<Item = WaiterId> {
        let mut is_open = true;
        let places = self.places.iter();
        places
            .take_while(move |(_, it)| core::mem::replace(&mut is_open, it.access != Access::Exclusive))
            .map(|(it, _)| it.1)
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = WaiterId> {
        self.places.keys().map(|(_, id)| *id)
    }

    pub(super) fn head(&self) -> Option<Rank> {
        self.places.first_key_value().map(|(&(_, id), &listed)| Rank { listed, id })
    }

    pub(super) fn last(&self) -> Option<WaiterId> {
        self.places.last_key_value().map(|((_, id), _)| *id)
    }

    /// Returns the arrival of the first waiter at any proxy.
    pub(super) fn earliest_arrival(&self, now: Moment) -> Option<Arrival> {
        let remote = self.roster().and_then(|roster| roster.earliest_arrival(now));
        self.head().map(|head| head.listed.arrival).into_iter().chain(remote).min()
    }

    pub(super) fn is_head(&self, id: WaiterId) -> bool {
        self.head().is_some_and(|head| head.id == id)
    }

    /// Whether one of its waiters finds out what becomes of the lock.
    pub(super) fn is_polling(&self, now: Moment) -> bool {
        self.head().is_some_and(|head| self.remote_ahead(head, now) < head.listed.access.capacity())
    }

    pub(super) fn roster(&self) -> Option<&Roster> {
        self.remote.as_ref().map(|remote| &remote.roster)
    }

    pub(super) fn insert(&mut self, rank: Rank) {
        if self.places.is_empty() {
            // Releases were not reported while no waiter was listed.
            self.vacancy = Vacancy::default();
        }
        if self.places.insert(rank.place(), rank.listed).is_none() {
            self.note_change();
        }
    }

    pub(super) fn remove(&mut self, rank: Rank) {
        if self.places.remove(&rank.place()).is_none() {
            return;
        }
        self.note_change();
        if let Some(remote) = &mut self.remote {
            remote.fail_handover(rank.id);
        }

        if self.places.is_empty() {
            self.vacancy = Vacancy::default();
            self.is_settled = false;
            self.announce_at = Moment::END;
        }
    }

    /// A waiter begins an attempt or a read. If that is slow, later requests at other proxies must not overtake it.
    pub(super) fn begin(&mut self, context: &Context) {
        self.vacancy.begin(context.now);
        if !self.places.is_empty() {
            self.announce_at = self.announce_at.min(context.now.after(context.round_trip + NOTICE_MARGIN));
        }
    }

    pub(super) fn announce(&mut self, context: &Context) {
        self.announce_at = self.announce_at.min(context.now);
    }

    pub(super) fn handle_finding(&mut self, rank: Rank, finding: Finding<E>, began: u64, context: &mut Context) {
        self.stall.passing.take_if(|id| *id == rank.id);
        if !self.places.contains_key(&rank.place()) {
            return;
        }
        if !matches!(finding, Finding::Free) {
            self.is_settled = true;
            self.remote.iter_mut().for_each(|remote| remote.fail_handover(rank.id));
        }

        let access = rank.listed.access;
        let local = self.local_ahead(rank).take(access.capacity()).count();
        self.vacancy.handle_finding(finding, (access, local), began, context);
    }

    pub(super) fn handle_grant(&mut self, holder: &HeldBy, expiry: Moment, context: &mut Context) {
        self.is_settled = true;
        self.note_progress(context.now);
        self.vacancy.handle_grant(Some(holder), expiry, context);
        if let Some(remote) = &mut self.remote {
            remote.handle_grant(holder);
        }
    }

    /// Records that a waiter of any proxy has got the lock.
    pub(super) fn note_progress(&mut self, now: Moment) {
        self.stall.reset();
        self.cooldown_until = now;
    }

    /// Begins a pause, and returns true, if waiters of which this proxy does not know should get a chance first.
    pub(super) fn pause_if_due(&mut self, context: &Context) -> bool {
        let may_be_unaware = context.is_young() && !self.is_settled && self.roster().is_none_or(Roster::is_partial);
        let pause = if may_be_unaware && self.paused_until < self.announce_at {
            // The first proxy in the line, if there is one, answers with all that it knows. After an outage the round
            // trip can be far too long, but that proxy is heard within an interval anyway.
            Some((2 * context.round_trip + NOTICE_MARGIN).min(QUEUE_ANNOUNCE_INTERVAL))
        } else {
            self.remote.as_mut().and_then(|remote| remote.end_streak_if_due(context))
        };

        self.paused_until = pause.map_or(self.paused_until, |pause| context.now.after(pause));
        pause.is_some()
    }

    /// Shows the roster this proxy's waiters, and reopens the lock if the first has moved up.
    pub(super) fn sync(&mut self, name: &Name, context: &mut Context) {
        let is_announced = self.announce_at <= context.now && !context.is_closed;
        if !is_announced && self.remote.is_none() {
            return;
        }
        let is_polling = self.is_polling(context.now);
        if !is_polling {
            self.vacancy.failure = None;
        }

        // Other proxies must not wait for one that has no quorum.
        let head = self.head().filter(|_| is_announced);
        let listed =
            head.map(|head| Listed { is_lingering: false, ..head.listed }).filter(|_| self.vacancy.failure.is_none());
        let count = if is_announced { self.places.len() } else { 0 };
        let writer = head.filter(|head| is_polling && head.listed.access == Access::Exclusive);

        let remote = self.remote.get_or_insert_with(|| Box::new(Remote::new(context)));
        remote.roster.set_own(OwnQueue { head: listed, count }, context.now);
        remote.set_writer(name, writer.map(|it| it.id), self.vacancy.has_readers(), context);
        if context.is_closed {
            remote.roster.flush();
        }
        if remote.has_moved_up(head, context.now) {
            self.vacancy.wake(context);
        }
    }

    /// Handles another proxy's report that its waiter has got the lock exclusively.
    pub(super) fn handle_remote_grant(&mut self, context: &mut Context) {
        let head = self.head();
        if self.remote.as_mut().is_some_and(|remote| remote.has_moved_up(head, context.now)) {
            self.vacancy.handle_grant(None, Moment::END, context);
        }
    }

    pub(super) fn poll_timeout(&self, context: &Context) -> Moment {
        let own = self.vacancy.timers().into_iter().chain([self.announce_at, self.paused_until]);
        let remote = self.remote.as_ref().map_or(Moment::END, |remote| remote.poll_timeout(context));
        own.filter(|at| *at > context.now).fold(remote.min(self.stall.probe_at()), Moment::min)
    }

    /// Publishes what is due.
    pub(super) fn handle_timeout(&mut self, name: &Name, context: &mut Context) {
        self.timer = Moment::END;
        if self.earliest_arrival(context.now).is_none() {
            self.stall.reset();
        }
        self.stall.probe_if_due(name, context);
        self.sync(name, context);
        if let Some(remote) = &mut self.remote {
            remote.handle_timeout(name, || list(&self.places), context);
        }
    }

    /// Returns this proxy's waiters that reserve the lock, in their order.
    pub(super) fn places(&self) -> impl Iterator<Item = Place> {
        self.places.keys().copied()
    }

    fn local_ahead(&self, rank: Rank) -> impl Iterator<Item = &Listed> {
        let earlier = self.places.iter().take_while(move |(place, _)| **place < rank.place());
        earlier.map(|(_, it)| it).filter(move |it| it.access.conflicts_with(rank.listed.access))
    }

    fn remote_ahead(&self, rank: Rank, now: Moment) -> usize {
        self.remote.as_ref().map_or(0, |remote| remote.ahead_of(rank, now))
    }

    fn note_change(&mut self) {
        if let Some(remote) = &mut self.remote {
            remote.roster.handle_move();
        }
    }
}

/// Returns the first waiters. The first writer is among them, so that readers need not fear an unlisted one.
fn list(places: &BTreeMap<Place, Listed>) -> Vec<Listed> {
    let mut first: Vec<Listed> = places.values().take(WAITERS_LISTED).copied().collect();
    let is_reader = |it: &Listed| it.access == Access::Shared;
    if first.iter().all(is_reader)
        && let Some(writer) = places.values().find(|it| !is_reader(it))
    {
        first.pop();
        first.push(*writer);
    }
    first
}
