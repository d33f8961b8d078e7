//! Simulated primaries with limited throughput, and links to them that use the production congestion window.
//!
//! No faults are injected here. All latency beyond a fixed network delay comes from the FIFO queue at each primary. The
//! records are stored in the same model primaries as in the rest of the simulation.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redlock_proxy::clock::Clock;
use redlock_proxy::lock::{Moment, Resource};
use redlock_proxy::primary::operation::{Acquire, Announce, CounterRaise, Extend, Inspect, Raise, Release, TakeOver};
use redlock_proxy::primary::{Answered, LockNode, NoVoteReason, Operation, WallClock, Window};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ballot::Ballot;
use super::primary::{Answer, Micros, Primary, Work};

/// One-way network delay.
const DISTANCE: Micros = 150;
/// Number of commands appended to each batch to validate its replies: a read of the clock and of the marker.
const TAIL: u64 = 2;
/// Maximum number of operations on a link.
const MOST: usize = 65_536;

#[derive(Debug)]
struct Item {
    work: Work,
    raise: Option<Work>,
    /// `None` if no caller is waiting for the reply, or the wait has timed out.
    ballot: Option<Ballot>,
    deadline: Micros,
}

impl Item {
    /// Returns whether the operation has priority because it finishes earlier work or keeps a held lock alive.
    fn is_urgent(&self) -> bool {
        !matches!(self.work, Work::Acquire { .. } | Work::Look { .. } | Work::LookAtPermits { .. })
    }

    fn commands(&self) -> u64 {
        1 + u64::from(self.raise.is_some())
    }

    /// Drops the operation without sending it.
    fn give_up(self, reason: NoVoteReason) {
        if let Some(ballot) = self.ballot {
            ballot.unsent(reason, None);
        }
    }

    /// Returns whether the operation should still be sent. Once this returns `true`, it counts as sent.
    fn is_wanted(&self) -> bool {
        self.ballot.as_ref().map_or(matches!(self.work, Work::Release { .. }), Ballot::may_send)
    }
}

#[derive(Debug)]
struct Batch {
    items: Vec<Item>,
    answers: Vec<(Answer, Option<Answer>)>,
    written: Instant,
    /// The write time on the simulation's shared clock. `run_at` is when the primary finishes the batch.
    written_at: Micros,
    run_at: Micros,
    /// Number of operations in flight, including this batch, when it was written.
    under_way: usize,
}

#[derive(Debug)]
struct Link {
    primary: usize,
    window: Window,
    urgent: VecDeque<Item>,
    others: VecDeque<Item>,
    sent: VecDeque<Batch>,
    unanswered: usize,
    is_flushing: bool,
    /// Time of the most recently scheduled timeout check.
    last_look: Micros,
    on_room: Option<Arc<Notify>>,
    is_awaited: bool,
}

impl Link {
    fn room(&self) -> usize {
        self.window.size().saturating_sub(self.urgent.len() + self.others.len() + self.unanswered)
    }
}

#[derive(Debug)]
enum Event {
    Flush(usize),
    /// The primary finishes the oldest batch of this link that has not been executed yet.
    Run(usize),
    Answer(usize),
    TimeOut(usize),
}

#[derive(Debug)]
struct State {
    primaries: Vec<Primary>,
    /// For each primary, when it will have finished the commands sent so far.
    busy_until: Vec<Micros>,
    /// Service time per command.
    service: Micros,
    links: Vec<Link>,
    hold_back: bool,
    keys: HashMap<Resource, usize>,
    events: BTreeMap<(Micros, u64), Event>,
    scheduled: u64,
    next_look: Micros,
    now: Micros,
}

/// Three primaries, and the links of several proxies to them.
#[derive(Debug)]
pub(super) struct BusySet {
    state: Mutex<State>,
    clock: Clock,
    wake: Notify,
}

impl BusySet {
    /// Creates a set whose primaries each run `commands_a_second` commands per second and can store `records` records.
    /// If `hold_back` is false, links ignore the window and write everything immediately.
    pub(super) fn new(proxies: usize, commands_a_second: u64, records: usize, hold_back: bool) -> Arc<Self> {
        let (clock, now) = (Clock::runtime(), Instant::now());
        let link = |link: usize| Link {
            primary: link % 3,
            window: Window::new(MOST, now),
            urgent: VecDeque::new(),
            others: VecDeque::new(),
            sent: VecDeque::new(),
            unanswered: 0,
            is_flushing: false,
            last_look: 0,
            on_room: None,
            is_awaited: false,
        };
        let state = State {
            primaries: (0..3).map(|number| Primary::new(number, records, 0, 0, None)).collect(),
            busy_until: vec![0; 3],
            service: 1_000_000 / commands_a_second,
            links: (0..3 * proxies).map(link).collect(),
            hold_back,
            keys: HashMap::new(),
            events: BTreeMap::new(),
            scheduled: 0,
            next_look: Micros::MAX,
            now: 0,
        };
        Arc::new(Self { state: Mutex::new(state), clock, wake: Notify::new() })
    }

    /// Returns the given proxy's handles to the primaries.
    pub(super) fn nodes(self: &Arc<Self>, proxy: usize) -> Vec<Arc<dyn LockNode>> {
        let node = |link| Arc::new(BusyNode { set: Arc::clone(self), link }) as Arc<dyn LockNode>;
        (3 * proxy..3 * proxy + 3).map(node).collect()
    }

    /// Returns the number of operations that are queued or in flight on all links.
    pub(super) fn backlog(&self) -> usize {
        self.with(|state| state.links.iter().map(|link| link.urgent.len() + link.others.len() + link.unanswered).sum())
    }

    pub(super) fn clock(&self) -> Clock {
        self.clock
    }

    pub(super) fn now(&self) -> Micros {
        self.clock.now().as_micros()
    }

    fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.now = self.now();
        let result = change(&mut state);
        if state.events.first_key_value().is_some_and(|(key, _)| key.0 < state.next_look) {
            state.next_look = 0;
            self.wake.notify_one();
        }
        result
    }

    /// Runs the event loop, like [`drive`](super::network::drive).
    pub(super) async fn drive(self: Arc<Self>) {
        loop {
            let next = self.with(|state| {
                state.run_due();
                state.next_look = state.events.first_key_value().map_or(Micros::MAX, |(key, _)| key.0);
                state.next_look
            });
            tokio::task::yield_now().await;
            let wait_us = next.saturating_sub(self.now());
            if next == Micros::MAX {
                self.wake.notified().await;
            } else if wait_us >= 2_000 {
                let most = Duration::from_millis(wait_us / 1_000 - 1);
                let _ = tokio::time::timeout(most, self.wake.notified()).await;
            } else if wait_us > 0 {
                tokio::time::advance(Duration::from_micros(wait_us)).await;
            }
        }
    }
}

impl State {
    fn schedule(&mut self, at: Micros, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn run_due(&mut self) {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                Event::Flush(link) => self.flush(link),
                Event::Run(link) => self.run(link),
                Event::Answer(link) => self.answer(link),
                Event::TimeOut(link) => self.time_out(link),
            }
        }
    }

    fn submit(&mut self, link: usize, operation: Operation, timeout: Duration) {
        let Some((work, raise, ballot)) = self.take_apart(operation) else { return };
        let deadline = self.now + u64::try_from(timeout.as_micros()).expect("a short time");
        let item = Item { work, raise, ballot, deadline };
        // Schedule at most one timeout check per millisecond.
        let look = deadline.next_multiple_of(1_000);
        if item.ballot.is_some() && std::mem::replace(&mut self.links[link].last_look, look) != look {
            self.schedule(look, Event::TimeOut(link));
        }
        let this = &mut self.links[link];
        if item.ballot.is_some() {
            this.window.awaited_for(timeout);
        }
        if item.is_urgent() { &mut this.urgent } else { &mut this.others }.push_back(item);
        self.flush_soon(link);
    }

    fn flush_soon(&mut self, link: usize) {
        if !std::mem::replace(&mut self.links[link].is_flushing, true) {
            self.schedule(self.now, Event::Flush(link));
        }
    }

    /// Writes as many operations as the window allows.
    fn flush(&mut self, link: usize) {
        let (now, this) = (Instant::now(), &mut self.links[link]);
        this.is_flushing = false;
        let waiting = this.urgent.len() + this.others.len();
        let allowed = if self.hold_back { this.window.allowed(waiting, this.unanswered, now) } else { waiting };
        // If the window is full, do not start new work that cannot be answered before its deadline.
        let aim = u64::try_from(this.window.aim().as_micros()).expect("a short time");
        let answered = if allowed < waiting { self.now + aim } else { self.now };
        let mut items = Vec::new();
        while items.len() < allowed
            && let Some(item) = this.urgent.pop_front().or_else(|| this.others.pop_front())
        {
            if !item.is_urgent() && item.deadline <= answered {
                item.give_up(NoVoteReason::Overloaded);
            } else if item.is_wanted() {
                items.push(item);
            } else {
                item.give_up(NoVoteReason::NotConnected);
            }
        }
        if items.is_empty() {
            return;
        }
        let commands: u64 = items.iter().map(Item::commands).sum();
        this.unanswered += items.len();
        let busy_until = &mut self.busy_until[this.primary];
        *busy_until = (*busy_until).max(self.now + DISTANCE) + (commands + TAIL) * self.service;
        let run_at = *busy_until;
        let (written_at, under_way) = (self.now, this.unanswered);
        this.sent.push_back(Batch { items, answers: Vec::new(), written: now, written_at, run_at, under_way });
        self.schedule(run_at, Event::Run(link));
    }

    fn run(&mut self, link: usize) {
        let Link { primary, sent, .. } = &mut self.links[link];
        let batch = sent.iter_mut().find(|batch| batch.answers.is_empty()).expect("it was sent");
        let primary = &mut self.primaries[*primary];
        let mut run = |work: &Work| primary.execute(self.now, work).0;
        batch.answers = batch.items.iter().map(|item| (run(&item.work), item.raise.as_ref().map(&mut run))).collect();
        self.schedule(self.now + DISTANCE, Event::Answer(link));
    }

    fn answer(&mut self, link: usize) {
        let (this, now) = (&mut self.links[link], Instant::now());
        let batch = this.sent.pop_front().expect("it was sent");
        this.unanswered -= batch.items.len();
        let Batch { written, under_way, .. } = batch;
        let reached = i64::try_from(batch.run_at - batch.written_at).ok();
        this.window.answered(Answered { written, under_way, reached }, now);
        this.window.clock(batch.run_at, now);
        for (item, (answer, raised)) in batch.items.into_iter().zip(batch.answers) {
            let Some(mut ballot) = item.ballot else { continue };
            if let Some(Answer::Raise(vote)) = raised {
                ballot.raised(vote);
            }
            ballot.answer(answer, None);
        }
        if this.is_awaited && this.room() > 0 {
            this.is_awaited = false;
            this.window.limited(now);
            this.on_room.iter().for_each(|on_room| on_room.notify_one());
        }
        self.flush_soon(link);
    }

    /// Casts the votes of operations that have timed out. Those still queued are never sent, except for releases.
    fn time_out(&mut self, link: usize) {
        let (this, now) = (&mut self.links[link], self.now);
        for item in this.sent.iter_mut().flat_map(|batch| &mut batch.items).filter(|item| item.deadline <= now) {
            if let Some(ballot) = item.ballot.take() {
                ballot.silent(NoVoteReason::TimedOut(Duration::ZERO), None);
            }
        }
        for queue in [&mut this.urgent, &mut this.others] {
            for item in queue.iter_mut().filter(|item| item.deadline <= now) {
                if let Some(ballot) = item.ballot.take() {
                    ballot.unsent(NoVoteReason::Overloaded, None);
                }
            }
        }
        self.flush_soon(link);
    }

    fn take_apart(&mut self, operation: Operation) -> Option<(Work, Option<Work>, Option<Ballot>)> {
        let key = self.key_of(operation.resource());
        let behind = |token: &_, raise: Option<Box<CounterRaise>>| {
            let CounterRaise { number, reads_record, ticket, .. } = *raise?;
            Some((Work::Raise { key, token: Clone::clone(token), number, looks: reads_record }, ticket))
        };
        Some(match operation {
            Operation::Acquire(Acquire { token, ttl, raise, ticket, .. }) => {
                let (raise, behind) = behind(&token, raise).unzip();
                let work = Work::Acquire { key, token, ttl_ms: ttl.as_millis() };
                (work, raise, Some(Ballot::Acquire(ticket, behind)))
            }
            Operation::TakeOver(TakeOver { found, token, ttl, raise, ticket, .. }) => {
                let (raise, behind) = behind(&token, raise).unzip();
                let work = Work::TakeOver { key, found: found.to_vec().into(), token, ttl_ms: ttl.as_millis() };
                (work, raise, Some(Ballot::TakeOver(ticket, behind)))
            }
            Operation::Raise(Raise { token, raise, .. }) => {
                let (work, ticket) = behind(&token, Some(raise))?;
                (work, None, Some(Ballot::Raise(ticket)))
            }
            Operation::Inspect(Inspect { ticket, .. }) => (Work::Look { key }, None, Some(Ballot::Look(ticket))),
            Operation::InspectPermits(inspect) => {
                let (permits, ticket) = inspect.into_parts();
                let permits = permits.map(|permit| self.key_of(&permit)).collect();
                (Work::LookAtPermits { key, permits }, None, Some(Ballot::Permits(ticket)))
            }
            Operation::Extend(Extend { token, ttl, ticket, .. }) => {
                (Work::Extend { key, token, ttl_ms: ttl.as_millis() }, None, Some(Ballot::Extend(ticket)))
            }
            Operation::Release(Release { token, until, notice, ticket, .. }) => {
                let notice = notice.map(|notice| notice.to_vec().into());
                (Work::Release { key, token, until, notice }, None, ticket.map(Ballot::Release))
            }
            // This model has no subscribers.
            Operation::Announce(Announce { .. }) => return None,
            Operation::InspectReaders(_) | Operation::Negotiate(_) | Operation::Revise(_) => {
                unreachable!("no client here asks for that")
            }
        })
    }

    /// Returns the index of the resource's record, assigning one on first use.
    fn key_of(&mut self, resource: &Resource) -> usize {
        let count = self.keys.len();
        *self.keys.entry(resource.clone()).or_insert(count)
    }
}

/// A proxy's end of a link.
struct BusyNode {
    set: Arc<BusySet>,
    link: usize,
}

impl LockNode for BusyNode {
    fn address(&self) -> &'static str {
        "busy:6379"
    }

    fn submit(&self, operation: Operation, timeout: Duration) {
        self.set.with(|state| state.submit(self.link, operation, timeout));
    }

    fn room(&self) -> Option<usize> {
        self.set.with(|state| {
            if !state.hold_back {
                return Some(usize::MAX);
            }
            let link = &mut state.links[self.link];
            let room = link.room();
            link.is_awaited |= room == 0;
            Some(room)
        })
    }

    fn notify_of_room(&self, on_room: Arc<Notify>) {
        self.set.with(|state| state.links[self.link].on_room = Some(on_room));
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        Some(WallClock { micros: now.as_micros(), votes: true })
    }
}
