//! The queues' timers, and their exchange of notices with other proxies.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::access::{Access, Name};
use super::heartbeat::{Heartbeat, Senders};
use super::notice::{Listed, QueueNotice};
use super::remote::Remote;
use super::{Queues, Timer};
use crate::limits::{QUEUE_ANNOUNCE_INTERVAL, QUEUE_REFRESH_INTERVAL, REMOTE_WAITER_LOCKS, REMOTE_WAITER_TTL};
use crate::lock::{Arrival, ArrivalClock, Moment, NodeId, NodeSet, Resource};

/// The interval of heartbeats. Idle locks are polled on every second tick, and swept on every fourth.
const TICK: Duration = Duration::from_millis(500);
/// So many listings are sent again after each pause, while the primaries have capacity.
const RESENT_TOGETHER: usize = 128;
const RESEND_PAUSE: Duration = Duration::from_millis(10);

/// What the queues need done, apart from their waiters' steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Chore {
    Publish(Resource, Box<QueueNotice>),
    Beat(Heartbeat),
    /// Ask this proxy to send all its listings again.
    AskToResend(u64),
    ReportRelease(Resource),
    /// Store or renew a writer's sign.
    PutUpSign(Resource),
    TakeDownSign(Resource),
    /// Read these locks, and [report](Queues::handle_idle_poll) each.
    PollIdle(Vec<Resource>),
    /// Read this lock or semaphore, and [report](Queues::handle_probe) who has it.
    Probe(Resource, Access),
}

/// What all lines share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Moment,
    pub(super) round_trip: Duration,
    pub(super) arrivals: ArrivalClock,
    /// That clock's reading less the local time, at its lowest since the last correction of a lag.
    pub(super) origin: Arrival,
    /// Counts releases and grants, to tell which of them an attempt may have missed.
    pub(super) events: u64,
    pub(super) is_closed: bool,
    pub(super) sender: u64,
    pub(super) senders: Senders,
    /// The locks that have a writer's sign, and when it was found. Later readers let that writer go first.
    pub(super) signs: BTreeMap<Resource, Arrival>,
    pub(super) chores: Vec<Chore>,
    needed: usize,
    /// The primaries on which this proxy is subscribed, and since when on any.
    subscribed: NodeSet,
    subscribed_at: Moment,
    /// When one of this proxy's own notices last came back, which shows that notices work.
    echoed_at: Option<Moment>,
    sequence: u64,
    tick_at: Moment,
    ticks: u64,
    /// The lines that are yet to be sent again, when the next are due, and when that began.
    to_resend: Vec<Name>,
    resend_at: Moment,
    resent_at: Arrival,
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    pub fn poll_timeout(&self) -> Moment {
        let Context { now, chores, tick_at, resend_at, .. } = &self.context;
        if !chores.is_empty() {
            return *now;
        }
        self.timers.first().map_or(Moment::END, |(at, _)| *at).min(*tick_at).min(*resend_at)
    }

    pub fn handle_timeout(&mut self, has_capacity: bool) -> Vec<Chore> {
        let now = self.context.now;
        if self.context.resend_at <= now {
            self.resend_some(has_capacity);
        }

        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            match self.timers.pop_first() {
                Some((_, Timer::Waiter(id))) => self.handle_waiter_timer(id),
                Some((_, Timer::Line(name))) => {
                    self.requeue_stranded(&name);
                    self.lines.get_mut(&name).into_iter().for_each(|it| it.handle_timeout(&name, &mut self.context));
                    self.sync(&name);
                }
                None => {}
            }
        }

        if self.context.tick_at <= now {
            self.tick();
        }
        core::mem::take(&mut self.context.chores)
    }

    /// Decides who is next when this proxy releases a lock. Returns whether other proxies must be told.
    pub fn before_release(&mut self, name: &Name) -> bool {
        let Some(line) = self.lines.get_mut(name) else { return false };

        let candidate = line.head().filter(|head| {
            let is_single = || self.waiters.get(&head.id).is_some_and(|waiter| waiter.names.len() == 1);
            head.listed.access == Access::Exclusive && !head.listed.is_lingering && is_single()
        });
        let next = candidate.map(|head| head.id);
        line.remote.as_mut().is_some_and(|remote| remote.before_release(next, self.context.now))
    }

    pub fn handle_notice(&mut self, resource: &Resource, notice: &QueueNotice) {
        self.observe(notice.listing.time);

        let Context { senders, now, .. } = &mut self.context;
        senders.handle_notice(notice.listing.sender, notice.sequence, notice.listing.time, *now);

        let [lock, semaphore] = Name::both(resource);
        self.handle_listing(if notice.is_semaphore { &semaphore } else { &lock }, notice);
    }

    pub fn handle_heartbeat(&mut self, sender: u64, beat: Heartbeat) {
        self.observe(beat.time);

        let Context { senders, chores, now, .. } = &mut self.context;
        if senders.handle_heartbeat(sender, beat, *now) {
            chores.push(Chore::AskToResend(sender));
        }
    }

    /// Begins to send all listings again, unless that is in progress. The next heartbeat shows which it was.
    pub fn handle_resend_request(&mut self) {
        if self.context.to_resend.is_empty() {
            let listed = self.lines.iter().filter(|(_, line)| line.head().is_some());
            self.context.to_resend = listed.map(|(name, _)| name.clone()).collect();
            self.context.resent_at = self.context.arrival();
            self.context.resend_at = self.context.now;
        }
    }

    /// Handles a copy of another proxy's notice of a release, which has arrived through `node`.
    pub fn handle_release_notice(&mut self, resource: &Resource, sender: u64, node: NodeId) {
        for name in Name::both(resource) {
            let Some(line) = self.lines.get_mut(&name) else { continue };
            line.remote.iter_mut().for_each(|remote| remote.handle_release_notice(sender, node, self.context.now));
            line.stall.reset();
            line.vacancy.handle_release_notice(node, &mut self.context);
            self.sync(&name);
        }
    }

    pub fn handle_sign_found(&mut self, resource: &Resource) {
        let found_at = self.context.arrival();
        self.context.signs.insert(resource.clone(), found_at);
    }

    pub fn handle_sign_gone(&mut self, resource: &Resource) {
        self.context.signs.remove(resource);
        self.handle_release(&Access::Shared.name(resource));
    }

    /// `record` is the one that a quorum has.
    pub fn handle_idle_poll(&mut self, resource: &Resource, record: Option<Bytes>) {
        let name = Access::Exclusive.name(resource);
        let Some(line) = self.lines.get_mut(&name) else { return };
        line.vacancy.handle_idle_poll(record, self.context.now);
        if !line.vacancy.is_idle() {
            self.sync(&name);
        }
    }

    pub fn handle_echo(&mut self) {
        self.context.echoed_at = Some(self.context.now);
    }

    pub fn handle_subscribed(&mut self, node: NodeId) {
        let context = &mut self.context;
        let may_have_missed_releases = context.subscribed.len() < context.needed;
        if context.subscribed.is_empty() {
            context.subscribed_at = context.now;
        }
        context.subscribed.insert(node);

        if may_have_missed_releases {
            self.sync_where(|line, context| {
                line.vacancy.wake(context);
                line.head().is_some()
            });
        }
    }

    pub fn handle_unsubscribed(&mut self, node: NodeId) {
        self.context.subscribed.remove(node);
    }

    fn observe(&mut self, time: Arrival) {
        let reading = self.context.arrivals.observe(time, self.context.now);
        self.correct_lag(reading);
    }

    /// A retry loses the place that it has taken from the listing of a proxy that is passed over.
    fn requeue_stranded(&mut self, name: &Name) {
        let Some(roster) = self.lines.get(name).and_then(|line| line.roster()) else { return };
        for (owner, arrival) in roster.stranded(self.context.now).collect::<Vec<_>>() {
            let retries = self.of_owner(owner).filter(|it| it.rank.listed.arrival == arrival.just_after());
            for (id, own_arrival) in retries.map(|it| (it.rank.id, it.arrival)).collect::<Vec<_>>() {
                self.relocate(id, own_arrival);
            }
        }
    }

    fn handle_listing(&mut self, name: &Name, notice: &QueueNotice) {
        if self.lines.len() >= REMOTE_WAITER_LOCKS + self.awaited && !self.lines.contains_key(name) {
            return;
        }
        let line = self.lines.entry(name.clone()).or_default();
        let remote = line.remote.get_or_insert_with(|| Box::new(Remote::new(&mut self.context)));
        if !remote.handle_notice(notice, &self.context) {
            return;
        }

        notice.departures.iter().for_each(|departure| line.note_departure(*departure, self.context.now));
        if notice.is_held || notice.has_granted {
            line.note_progress(self.context.now);
        }
        if notice.is_held && !name.is_semaphore {
            line.handle_remote_grant(&mut self.context);
        }
        for departure in &notice.departures {
            self.handle_departure(*departure);
        }
        if notice.starts_cooldown {
            self.handle_cooldowns(core::slice::from_ref(name));
        }
        self.sync(name);
    }

    fn resend_some(&mut self, has_capacity: bool) {
        let Context { to_resend, resend_at, now, .. } = &mut self.context;
        // Even under overload, it must end.
        let count = if has_capacity { RESENT_TOGETHER } else { 1 };
        let names = to_resend.split_off(to_resend.len().saturating_sub(count));
        *resend_at = if to_resend.is_empty() { Moment::END } else { now.after(RESEND_PAUSE) };

        for name in &names {
            if let Some(remote) = self.lines.get_mut(name).and_then(|line| line.remote.as_mut()) {
                remote.roster.repeat();
            }
            self.sync(name);
        }
    }

    fn tick(&mut self) {
        let now = self.context.now;
        self.context.ticks += 1;

        let mut rosters = self.lines.values().filter_map(|line| line.roster());
        if rosters.any(|roster| roster.is_first() && roster.silence(now) >= TICK / 2) {
            let context = &mut self.context;
            let beat =
                Heartbeat { sequence: context.next_sequence(), time: context.arrival(), resent_at: context.resent_at };
            context.chores.push(Chore::Beat(beat));
        }

        if self.context.ticks.is_multiple_of(2) {
            let idle = self.lines.iter().filter(|(_, line)| line.vacancy.is_idle() && line.is_polling(now));
            let locks: Vec<Resource> = idle.map(|(name, _)| name.resource.clone()).collect();
            self.context.chores.extend((!locks.is_empty()).then_some(Chore::PollIdle(locks)));
        }
        if self.context.ticks.is_multiple_of(4) {
            self.sweep();
        }
        self.context.tick_at = if self.is_empty() { Moment::END } else { now.after(TICK) };
    }

    fn sweep(&mut self) {
        self.context.senders.sweep(self.context.now);
        self.sync_where(|line, context| {
            line.remote.take_if(|remote| !remote.roster.sweep(&mut context.senders, context.now));
            line.remote.is_none() || line.head().is_some()
        });
    }
}

impl Context {
    pub(super) fn new(sender: u64, needed: usize) -> Self {
        Self {
            now: Moment::from_micros(0),
            round_trip: Duration::ZERO,
            arrivals: ArrivalClock::default(),
            origin: Arrival(0),
            events: 0,
            is_closed: false,
            sender,
            senders: Senders::default(),
            signs: BTreeMap::new(),
            chores: Vec::new(),
            needed,
            subscribed: NodeSet::EMPTY,
            subscribed_at: Moment::END,
            echoed_at: None,
            sequence: 0,
            tick_at: Moment::END,
            ticks: 0,
            to_resend: Vec::new(),
            resend_at: Moment::END,
            resent_at: Arrival(0),
        }
    }

    pub(super) fn arrival(&mut self) -> Arrival {
        self.arrivals.tick(None, self.now)
    }

    pub(super) fn next_event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    pub(super) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    pub(super) fn start_ticking(&mut self) {
        self.tick_at = self.tick_at.min(self.now.after(TICK));
    }

    /// Returns through how many primaries a notice about records must arrive: a quorum, or all that are subscribed.
    pub(super) fn enough(&self) -> usize {
        self.subscribed.len().min(self.needed)
    }

    /// Whether this proxy has subscribed too recently to have heard of every line.
    pub(super) fn is_young(&self) -> bool {
        !self.subscribed.is_empty() && self.now < self.subscribed_at.after(QUEUE_ANNOUNCE_INTERVAL * 5 / 4)
    }

    /// Whether it has subscribed too recently to have heard of every proxy in a line.
    pub(super) fn is_partial(&self) -> bool {
        self.now < self.subscribed_at.after(QUEUE_REFRESH_INTERVAL)
    }

    pub(super) fn is_heard(&self) -> bool {
        self.echoed_at.is_some_and(|at| self.now.since(at) < REMOTE_WAITER_TTL)
    }

    pub(super) fn is_mute_among_others(&self) -> bool {
        !self.is_heard() && self.senders.is_any_heard(self.now)
    }

    pub(super) fn has_sign_before(&self, name: &Name, request: Listed) -> bool {
        request.access == Access::Shared
            && self.signs.get(&name.resource).is_some_and(|found_at| *found_at <= request.arrival)
    }

    /// Jitter only has to differ between proxies and between moments, so a Fibonacci hash of the two will do.
    fn random(&self) -> u64 {
        (self.sender ^ self.now.as_micros()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
    }

    pub(super) fn jitter(&self, max: Duration) -> Duration {
        max * (self.random() % 256) as u32 / 256
    }
}
