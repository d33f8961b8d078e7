//! Connects this proxy's queues with the [`Roster`] of each lock, and with the notices of other proxies.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::{AllQueues, QueuePosition, WaitQueues};
use crate::clock::Clock;
use crate::coordinator::waiting::notices::keep_announcing;
use crate::coordinator::waiting::order::WaiterId;
use crate::coordinator::waiting::outsiders::{Outsiders, Streak};
use crate::coordinator::{AcquireRequest, Coordinator, Rules};
use crate::limits::{QUEUE_ANNOUNCE_INTERVAL, QUEUE_REFRESH_INTERVAL, REMOTE_WAITER_LOCKS, REMOTE_WAITER_TTL};
use crate::lock::{
    Arrival, Departure, Listed, LockKind, Moment, NodeId, NodeSet, OwnQueue, QueueNotice, Resource, Roster,
};
use crate::primary::{Notice, NoticeKind};

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Remote {
    /// Boxed, because the map has many spare slots.
    locks: BTreeMap<Resource, Box<Contended>>,
    coordinator: Weak<Coordinator>,
    clock: Clock,
    sender: u64,
    needed: usize,
    /// The primaries on which this proxy is subscribed, and since when on any.
    subscribed: NodeSet,
    subscribed_at: Moment,
    /// When one of this proxy's own notices last came back, which shows that notices work.
    echoed_at: Option<Moment>,
    /// As of the latest notice, which is cheaper than asking every primary at each handover.
    round_trip: Duration,
    next_sweep: Moment,
}

/// A lock for which some proxy has announced waiters.
#[derive(Debug)]
struct Contended {
    roster: Roster,
    /// The task that publishes its notices, and when that wakes up by itself.
    task: Option<(Arc<Notify>, Moment)>,
    /// This proxy's first waiter, and how many were ahead of it at the last check.
    head: Option<(Listed, usize)>,
    handover: Handover,
    streak: Streak,
    /// When older proxies must be told again that the lock has waiters.
    tell_older_at: Moment,
}

/// A release whose notice is left out, because a waiter of this proxy is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handover {
    None,
    To(WaiterId),
    /// The waiter did not take the whole lock, so the notice is still owed.
    Failed,
}

impl Remote {
    pub(super) fn new(coordinator: Weak<Coordinator>, rules: &Rules, clock: Clock) -> Self {
        Self {
            locks: BTreeMap::new(),
            coordinator,
            clock,
            sender: rules.sender,
            needed: rules.quorum.needed(),
            subscribed: NodeSet::EMPTY,
            subscribed_at: Moment::END,
            echoed_at: None,
            round_trip: Duration::ZERO,
            next_sweep: Moment::from_micros(0),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(super) fn roster(&self, resource: &Resource) -> Option<&Roster> {
        self.locks.get(resource).map(|lock| &lock.roster)
    }

    fn is_heard(&self, now: Moment) -> bool {
        self.echoed_at.is_some_and(|at| now.since(at) < REMOTE_WAITER_TTL)
    }

    /// Returns through how many primaries a notice about records must arrive: a quorum, or all that are subscribed.
    fn enough(&self) -> usize {
        self.subscribed.len().min(self.needed)
    }
}

impl WaitQueues {
    /// Returns the number of waiters at other proxies. Older ones do not say how many they have.
    pub(crate) fn remote_waiters(&self, resource: &Resource) -> usize {
        self.change(|state, now| {
            let listed = state.remote.roster(resource).map_or(0, |roster| roster.waiters(now));
            listed + usize::from(state.older.has_waiters_for(resource, now))
        })
    }

    /// Gives a request without WAIT an arrival time, if other proxies have waiters for its locks.
    pub(crate) fn newcomer_behind_others(
        &self,
        request: &AcquireRequest,
        median: impl FnOnce() -> Option<u64>,
    ) -> Option<Listed> {
        let last = Listed { arrival: Arrival(u64::MAX), is_shared: request.kind.is_shared(), owner: None };
        let median = (self.ahead_of(&request.resources, last) > 0).then(median)?;
        Some(Listed { arrival: self.change(|state, now| state.arrivals.tick(median, now)), ..last })
    }

    /// Returns the number of other proxies' waiters that are ahead of `waiter`.
    pub(crate) fn ahead_of(&self, resources: &[Resource], waiter: Listed) -> usize {
        if self.has_others() { self.change(|state, now| state.ahead_of(resources, waiter, now)) } else { 0 }
    }

    /// Returns whether an earlier waiter was still queued after the request `began`. If not, may send a roll call.
    pub(crate) fn confirm_waiters(
        &self,
        resources: &[Resource],
        (request, began): (Listed, Moment),
        round_trip: Duration,
    ) -> bool {
        self.change(|state, now| {
            let mut rosters = resources.iter().filter_map(|resource| state.remote.roster(resource));
            let is_confirmed = rosters.any(|it| it.confirms_waiter_ahead_of(request, began.after(round_trip), now));
            if !is_confirmed {
                state.each(resources, |lock| lock.roster.handle_vacancy(request, began, now));
                state.sync(resources, now);
            }
            is_confirmed
        })
    }

    /// Returns whether an older proxy's writer has priority over a reader with this arrival time.
    pub(crate) fn has_older_writer_before(&self, resources: &[Resource], arrival: u64) -> bool {
        self.has_others()
            && self.change(|state, now| {
                resources.iter().any(|resource| state.older.has_priority(resource, arrival, state.remote.enough(), now))
            })
    }

    /// Decides who is next when this proxy releases a lock. Returns whether other proxies must be told.
    pub(crate) fn before_release(&self, resource: &Resource) -> bool {
        self.has_others()
            && self.change(|state, now| {
                let has_older = state.older.has_waiters_for(resource, now);
                let Some(lock) = state.remote.locks.get_mut(resource) else { return has_older };
                lock.roster.handle_release(now);
                if !lock.roster.has_peers() {
                    return has_older;
                }
                let next = state.queues.simple_head(resource).filter(|_| !has_older && lock.roster.may_hand_over(now));
                lock.handover = next.map_or(Handover::None, Handover::To);
                if next.is_some() {
                    lock.roster.handle_grant();
                }
                state.sync_lock(resource, Holding::Unknown, now);
                next.is_none()
            })
    }

    /// Returns the notices that are due for a lock, and when to check again. After `None`, its task must end.
    pub(crate) fn poll_notices(
        &self,
        resource: &Resource,
        median: Option<u64>,
        round_trip: Duration,
    ) -> (Vec<NoticeKind>, Option<Moment>) {
        self.change(|state, now| {
            state.sync_lock(resource, Holding::Unknown, now);
            let AllQueues { queues, arrivals, remote, .. } = state;
            remote.round_trip = round_trip;
            let Some(lock) = remote.locks.get_mut(resource) else { return (Vec::new(), None) };
            let mut list =
                || (arrivals.tick(median, now), lock.head.map(|_| queues.list(resource)).unwrap_or_default());
            let mut notices = Vec::new();
            while let Some(notice) = lock.roster.poll_notice(now, round_trip, &mut list) {
                // The first proxy speaks for all.
                if notice.listing.count > 0
                    && now >= lock.tell_older_at
                    && lock.head.is_none_or(|(_, ahead)| ahead == 0)
                {
                    lock.tell_older_at = now.after(QUEUE_ANNOUNCE_INTERVAL);
                    notices.push(NoticeKind::Waiting);
                }
                notices.push(NoticeKind::Queue(Box::new(notice)));
            }
            if lock.handover == Handover::Failed {
                lock.handover = Handover::None;
                notices.push(NoticeKind::Released);
            }
            let due = lock.roster.poll_timeout(now);
            lock.task = lock.task.take().map(|(changed, _)| changed).zip(due);
            (notices, due)
        })
    }

    /// Handles another proxy's notice, received through the primary `node`.
    pub(crate) fn on_remote_notice(&self, Notice { kind, sender, resource }: Notice, node: NodeId) {
        self.change(|state, now| match kind {
            NoticeKind::Queue(notice) => state.on_queue_notice(&resource, &notice, now),
            NoticeKind::Released => {
                if let Some(lock) = state.remote.locks.get_mut(&resource) {
                    lock.roster.handle_release(now);
                    if !lock.roster.has_peer(sender) {
                        lock.streak = Streak::new(now);
                    }
                }
                state.sync_lock(&resource, Holding::Unknown, now);
                state.to_notify.extend(state.queues.on_remote_notice(&resource, node, state.remote.enough()));
            }
            NoticeKind::Waiting => state.older.note(resource, now),
            NoticeKind::KeptOut => {
                let position = state.arrivals.tick(None, now).0;
                state.older.record_blocked_writer(resource, (sender, node), position, state.remote.enough(), now);
            }
            NoticeKind::LetIn => {
                state.older.remove_blocked_writer(&resource, (sender, node));
                state.to_notify.extend(state.queues.wake(&resource));
            }
            // The release that goes with it has its own notice.
            NoticeKind::Broken | NoticeKind::Adoption(_) => {}
        });
    }

    /// Whether this proxy hears others that wait for the lock, but its own notices do not come back.
    pub(crate) fn is_mute_among_others(&self, resource: &Resource) -> bool {
        let remote = &self.lock().remote;
        !remote.is_heard(self.clock.now()) && remote.roster(resource).is_some_and(Roster::has_peers)
    }

    pub(crate) fn on_echo(&self) {
        self.lock().remote.echoed_at = Some(self.clock.now());
    }

    /// Records a subscription on `node`. Earlier releases may have been missed, so the head of every queue is woken.
    pub(crate) fn subscribed(&self, node: NodeId) {
        self.change(|state, now| {
            if state.remote.subscribed.is_empty() {
                state.remote.subscribed_at = now;
            }
            state.remote.subscribed.insert(node);
            state.to_notify.extend(state.queues.wake_all());
        });
    }

    pub(crate) fn unsubscribed(&self, node: NodeId) {
        self.lock().remote.subscribed.remove(node);
    }
}

impl QueuePosition<'_> {
    /// Tells other proxies of this waiter's queues, for as long as those exist.
    pub(crate) fn announce(&self) {
        self.queues.change(|state, now| {
            for resource in state.queues.resources(self.id).iter() {
                if state.queues.announce(resource) {
                    state.track(resource, now);
                    state.sync_lock(resource, Holding::Unknown, now);
                }
            }
        });
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.queues.lock().remote.round_trip
    }

    pub(crate) fn listed(&self) -> Listed {
        self.queues.lock().queues.listed(self.id)
    }

    /// Returns the number of other proxies' waiters that must be served first.
    pub(crate) fn ahead(&self) -> usize {
        if !self.queues.has_others() {
            return 0;
        }
        let state = self.queues.lock();
        let resources = state.queues.resources(self.id);
        let mut locks = resources.iter().filter_map(|resource| state.remote.locks.get(resource));
        if locks.all(|lock| !lock.roster.has_peers() || lock.handover == Handover::To(self.id)) {
            return 0;
        }
        state.ahead_of(&resources, state.queues.listed(self.id), self.queues.clock.now())
    }

    /// Whether this proxy has subscribed too recently to have heard of a queue for the waiter's locks.
    pub(crate) fn may_be_unaware(&self) -> bool {
        let AllQueues { remote, queues, .. } = &*self.queues.lock();
        let is_new = self.queues.clock.now() < remote.subscribed_at.after(QUEUE_ANNOUNCE_INTERVAL * 5 / 4);
        let is_unknown = |resource| remote.roster(resource).is_none_or(Roster::is_partial);
        is_new && !remote.subscribed.is_empty() && queues.resources(self.id).iter().any(is_unknown)
    }

    pub(crate) fn has_older_writer_ahead(&self) -> bool {
        self.queues.has_older_writer_before(&self.resources(), self.id.position.0)
    }

    /// Returns for whom to pause, if the queue has had the lock for long enough.
    pub(in crate::coordinator::waiting) fn end_streak_if_due(&self) -> Option<Outsiders> {
        self.queues.has_others().then_some(())?;
        self.queues.change(|AllQueues { queues, remote, older, .. }, now| {
            let is_heard = remote.is_heard(now);
            queues.resources(self.id).iter().find_map(|resource| {
                let lock = remote.locks.get_mut(resource)?;
                let outsiders = match older.has_waiters_for(resource, now) {
                    true => Outsiders::Announced,
                    false if is_heard || lock.roster.has_peers() => Outsiders::Unlikely,
                    false => Outsiders::Possible,
                };
                lock.streak.end_if_due(outsiders, now).then_some(outsiders)
            })
        })
    }
}

/// Whether a change of the roster came with a grant to another proxy's waiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holding {
    Held,
    Unknown,
}

impl AllQueues {
    /// Follows every change of these locks' queues.
    pub(super) fn sync(&mut self, resources: &[Resource], now: Moment) {
        for resource in resources {
            self.sync_lock(resource, Holding::Unknown, now);
        }
    }

    /// Follows a waiter's move within these locks' queues.
    pub(super) fn sync_move(&mut self, resources: &[Resource], now: Moment) {
        self.each(resources, |lock| lock.roster.handle_move());
        self.sync(resources, now);
    }

    /// Records that a waiter is about to leave, and for how long its position is kept.
    pub(super) fn depart(&mut self, id: WaiterId, kept_for: Duration, now: Moment) {
        // Closing the queues has published all positions.
        let Some(owner) = self.queues.listed(id).owner.filter(|_| !self.closed || kept_for.is_zero()) else { return };
        let departure = Departure { owner, arrival: id.position, kept_for };
        self.each(&self.queues.resources(id), |lock| lock.roster.handle_departure(departure, now));
        self.to_notify.extend(self.queues.handle_departure(departure));
    }

    /// Records that a waiter has failed, left, or was `granted` a lock of some kind.
    pub(super) fn end_turn(&mut self, id: WaiterId, resources: &[Resource], granted: Option<LockKind>) {
        let is_exclusive = matches!(granted, Some(LockKind::Exclusive | LockKind::Fenced));
        self.each(resources, |lock| {
            lock.streak.grants += u32::from(granted.is_some());
            if is_exclusive {
                lock.roster.handle_grant();
                lock.handover = Handover::None;
            } else if lock.handover == Handover::To(id) {
                lock.handover = Handover::Failed;
            }
        });
    }

    /// Makes the last notices of the closed queues due, and returns their locks.
    pub(super) fn flush(&mut self, now: Moment) -> Vec<Resource> {
        let resources: Vec<Resource> = self.remote.locks.keys().cloned().collect();
        self.sync(&resources, now);
        self.each(&resources, |lock| lock.roster.flush());
        resources
    }

    pub(super) fn sweep(&mut self, now: Moment) {
        if now < self.remote.next_sweep {
            return;
        }
        self.remote.next_sweep = now.after(SWEEP_INTERVAL);
        self.older.sweep(now);
        let mut behind = Vec::new();
        self.remote.locks.retain(|resource, lock| {
            behind.extend(lock.head.filter(|(_, ahead)| *ahead > 0).map(|_| resource.clone()));
            lock.roster.sweep(now) || lock.task.is_some()
        });
        self.sync(&behind, now);
    }

    fn on_queue_notice(&mut self, resource: &Resource, notice: &QueueNotice, now: Moment) {
        self.arrivals.observe(notice.listing.time, now);
        let has_older = self.older.has_waiters_for(resource, now);
        let Some(lock) = self.track(resource, now) else { return };
        if !lock.roster.handle_notice(notice, now) {
            return;
        }
        if notice.is_held && has_older {
            lock.streak.grants = lock.streak.grants.saturating_add(1);
        } else if notice.is_held {
            // The lock was free for a moment, on its way between proxies.
            lock.streak = Streak::new(now);
        }
        for departure in &notice.departures {
            self.to_notify.extend(self.queues.handle_departure(*departure));
        }
        self.sync_lock(resource, if notice.is_held { Holding::Held } else { Holding::Unknown }, now);
    }

    /// Wakes the lock's head if it has moved up, and its task if a notice is due sooner.
    fn sync_lock(&mut self, resource: &Resource, holding: Holding, now: Moment) {
        let Some(lock) = self.remote.locks.get_mut(resource) else { return };
        let own = if self.closed { OwnQueue::default() } else { self.queues.own_queue(resource) };
        lock.roster.set_own(own, now);
        let head = own.head.map(|head| (head, lock.roster.ahead_of(head, now)));
        let before = std::mem::replace(&mut lock.head, head);
        if before.zip(head).is_some_and(|((was, before), (is, ahead))| was == is && ahead < before) {
            self.to_notify.extend(match holding {
                Holding::Held => self.queues.clear_wake(resource),
                Holding::Unknown => self.queues.wake(resource),
            });
        }
        let due = if lock.handover == Handover::Failed { Some(now) } else { lock.roster.poll_timeout(now) };
        match (&mut lock.task, due) {
            (Some((changed, wakes_at)), Some(due)) if due < *wakes_at => {
                *wakes_at = due;
                self.to_notify.push(Arc::clone(changed));
            }
            // Waiters are also dropped with the runtime.
            (None, Some(_)) => {
                let Ok(runtime) = Handle::try_current() else { return };
                let (changed, _) = lock.task.insert((Arc::default(), now));
                let task = keep_announcing(self.remote.coordinator.clone(), resource.clone(), Arc::clone(changed));
                runtime.spawn(self.remote.clock.host(task));
            }
            _ => {}
        }
    }

    /// Returns a lock's entry, which is created unless too many locks without a local queue have one.
    fn track(&mut self, resource: &Resource, now: Moment) -> Option<&mut Contended> {
        let Remote { locks, sender, subscribed_at, .. } = &mut self.remote;
        if locks.len() < REMOTE_WAITER_LOCKS + self.queues.queues() && !locks.contains_key(resource) {
            let roster = Roster::new(*sender, now < subscribed_at.after(QUEUE_REFRESH_INTERVAL), now);
            let lock = Contended {
                roster,
                task: None,
                head: None,
                handover: Handover::None,
                streak: Streak::new(now),
                tell_older_at: now,
            };
            locks.insert(resource.clone(), Box::new(lock));
        }
        locks.get_mut(resource).map(Box::as_mut)
    }

    fn ahead_of(&self, resources: &[Resource], waiter: Listed, now: Moment) -> usize {
        resources.iter().filter_map(|resource| self.remote.roster(resource)).map(|it| it.ahead_of(waiter, now)).sum()
    }

    fn each(&mut self, resources: &[Resource], mut change: impl FnMut(&mut Contended)) {
        for resource in resources {
            if let Some(lock) = self.remote.locks.get_mut(resource) {
                change(lock);
            }
        }
    }
}
