//! Where operations wait for a link's task: bounded, and shut while there is no connection.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::operation::{Cancelled, PendingRelease};
use super::pipeline::{Queued, earlier};
use super::status::Status;
use super::{NoVoteReason, Operation};
use crate::clock::{self, Clock};
use crate::counters::Counters;
use crate::limits::{LEFT_AT_ONCE, PENDING_AT_ONCE};

/// The queue in front of one link.
#[derive(Debug)]
pub(super) struct Inbox {
    state: Mutex<InboxState>,
    wake: Arc<Notify>,
    /// What the link has written and the server has not answered.
    unanswered: AtomicUsize,
    /// Most operations that are queued, unanswered or pending.
    pub(super) capacity: usize,
    /// How many it takes on without making them wait.
    window: AtomicUsize,
    /// Somebody was told that there is no room, and is to hear when there is.
    is_awaited: AtomicBool,
    /// When the server said something last, or was asked something after it had answered all; `None`: it has answered all.
    waits_since: Mutex<Option<Instant>>,
    room_watchers: Mutex<Vec<Arc<Notify>>>,
    pub(super) status: Arc<Status>,
    pub(super) clock: Clock,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct InboxState {
    /// Why nothing can be sent; `None` while the link is open.
    shut: Option<NoVoteReason>,
    queue: VecDeque<Queued>,
    pending: VecDeque<PendingRelease>,
    /// How many of those, the first ones, were pending when the connection was opened.
    earlier: usize,
}

impl Inbox {
    pub(super) fn new(capacity: usize, status: Arc<Status>, clock: Clock, counters: Arc<Counters>) -> Self {
        Self {
            state: Mutex::new(InboxState {
                shut: Some(NoVoteReason::NotConnected),
                queue: VecDeque::new(),
                pending: VecDeque::new(),
                earlier: 0,
            }),
            wake: Arc::default(),
            unanswered: AtomicUsize::new(0),
            capacity,
            window: AtomicUsize::new(capacity),
            is_awaited: AtomicBool::new(false),
            waits_since: Mutex::default(),
            room_watchers: Mutex::default(),
            status,
            clock,
            counters,
        }
    }

    /// Queues the operation, or says at once why not. A release stays pending in any case.
    pub(super) fn submit(&self, mut operation: Operation, timeout: Duration) {
        self.status.operations.increment();
        if matches!(operation, Operation::Release(_)) {
            self.counters.withdrawals_pending.increment();
        }
        let refusal = {
            let mut state = self.lock();
            let reason = match &state.shut {
                Some(reason) => Some(reason.clone()),
                None => (state.queue.len() + self.unanswered.load(Ordering::Relaxed) >= self.capacity)
                    .then_some(NoVoteReason::Overloaded),
            };
            match reason {
                None => {
                    let first = state.queue.is_empty();
                    let deadline = operation.exchange().is_awaited().then(|| clock::instant() + timeout);
                    state.queue.push_back(Queued { operation, deadline, timeout });
                    drop(state);
                    if first {
                        self.wake.notify_one();
                    }
                    return;
                }
                Some(reason) => {
                    self.add_pending(&mut state, &operation);
                    reason
                }
            }
        };
        // Outside of the lock: the vote may wake a task, or end a round that submits withdrawals here.
        self.status.unsent.increment();
        self.cancel(&mut operation, refusal);
    }

    /// Remembers the release that an operation leaves when it has come to nothing.
    pub(super) fn keep_pending(&self, operation: &Operation) {
        self.add_pending(&mut self.lock(), operation);
    }

    /// A release has been answered, or nothing that it could delete lives any more.
    pub(super) fn settled(&self) {
        self.counters.withdrawals_pending.decrement();
    }

    /// As many as are `allowed` of the next releases that were pending when the connection was opened, which go before
    /// anything new; `None` when all have been taken.
    pub(super) fn take_earlier_releases(&self, allowed: impl FnOnce(usize) -> usize) -> Option<Vec<PendingRelease>> {
        let mut state = self.lock();
        if state.earlier == 0 {
            return None;
        }
        let most = allowed(state.earlier.min(PENDING_AT_ONCE));
        while state.earlier > 0 && most > 0 {
            let count = state.earlier.min(most);
            state.earlier -= count;
            let living = self.take_pending(&mut state, count);
            if !living.is_empty() {
                return Some(living);
            }
        }
        (state.earlier > 0).then(Vec::new)
    }

    /// Moves everything queued behind `queue`. Behind that go releases that became pending since, as far as there is
    /// room: the records that they delete may still wait to be set.
    pub(super) fn take(&self, queue: &mut VecDeque<Queued>) {
        let mut state = self.lock();
        let taken = self.hand_over(&mut state, queue);
        let room = self.capacity.saturating_sub(taken).min(PENDING_AT_ONCE);
        while room > 0 && !state.pending.is_empty() {
            let count = room.min(state.pending.len());
            let living = self.take_pending(&mut state, count);
            if !living.is_empty() {
                queue.extend(living.into_iter().map(|release| Queued::unawaited(release.into_operation())));
                break;
            }
        }
    }

    /// Whether more releases are pending, and there is room for them.
    pub(super) fn has_room_for_pending(&self) -> bool {
        let state = self.lock();
        !state.pending.is_empty() && state.queue.len() + self.unanswered.load(Ordering::Relaxed) < self.capacity
    }

    /// So many of the first pending releases, where they go on taking room; without those that have nothing left to delete.
    fn take_pending(&self, state: &mut InboxState, count: usize) -> Vec<PendingRelease> {
        let now = self.clock.now();
        let mut living: Vec<_> = state.pending.drain(..count).collect();
        living.retain(|release| release.until > now);
        (living.len()..count).for_each(|_| self.settled());
        self.unanswered.fetch_add(living.len(), Ordering::Relaxed);
        living
    }

    /// Moves everything queued behind `queue`; pending releases stay here, where they are bounded.
    pub(super) fn take_queued(&self, queue: &mut VecDeque<Queued>) {
        self.hand_over(&mut self.lock(), queue);
    }

    /// Moves everything queued behind `queue`, where it goes on taking room. Returns how much is taken.
    fn hand_over(&self, state: &mut InboxState, queue: &mut VecDeque<Queued>) -> usize {
        let moved = state.queue.len();
        let taken = self.unanswered.fetch_add(moved, Ordering::Relaxed) + moved;
        if queue.is_empty() {
            std::mem::swap(queue, &mut state.queue);
        } else {
            queue.append(&mut state.queue);
        }
        taken
    }

    /// From here on operations are queued.
    pub(super) fn open(&self) {
        let mut state = self.lock();
        state.shut = None;
        state.earlier = state.pending.len();
    }

    /// From here on operations are unsent for this reason, and so is what is queued.
    pub(super) fn shut(&self, reason: &NoVoteReason) {
        let queued = {
            let mut state = self.lock();
            state.shut = Some(reason.clone());
            state.earlier = 0;
            let now = self.clock.now();
            let before = state.pending.len();
            state.pending.retain(|release| release.until > now);
            (state.pending.len()..before).for_each(|_| self.settled());
            std::mem::take(&mut state.queue)
        };
        self.report_room();
        for queued in queued {
            self.unsent(queued, reason.clone());
        }
    }

    /// Gives up an operation that has not left; a release stays pending.
    pub(super) fn unsent(&self, mut queued: Queued, reason: NoVoteReason) {
        self.status.unsent.increment();
        self.keep_pending(&queued.operation);
        self.cancel(&mut queued.operation, reason);
    }

    fn cancel(&self, operation: &mut Operation, reason: NoVoteReason) {
        let counted = reason.clone();
        if operation.exchange_mut().cancel(Cancelled::Unsent, reason) {
            self.status.votes.add(Some(&counted));
        }
    }

    /// Gives up an operation that has not left within its time: the server has said nothing for as long, or has had too much to
    /// answer before it.
    pub(super) fn timed_out(&self, queued: Queued) {
        let is_silent = self.silent_for() >= queued.timeout;
        let reason = if is_silent { NoVoteReason::TimedOut(queued.timeout) } else { NoVoteReason::Overloaded };
        self.unsent(queued, reason);
    }

    /// What the link sleeps on, for others who have something for it.
    pub(super) fn wake(&self) -> Arc<Notify> {
        Arc::clone(&self.wake)
    }

    /// Waits until something has been queued, or somebody else woke the link.
    pub(super) async fn filled(&self) {
        self.wake.notified().await;
    }

    /// Called by the link's task with how much it has taken that is unanswered, and how much that may be. True when somebody
    /// has waited for room, and there is some now.
    pub(super) fn set_unanswered(&self, unanswered: usize, window: usize) -> bool {
        self.unanswered.store(unanswered, Ordering::Relaxed);
        self.window.store(window, Ordering::Relaxed);
        self.is_awaited.load(Ordering::SeqCst) && self.len() < window && self.report_room()
    }

    /// How many operations it is below its window, or above it; `None` while there is no connection.
    pub(super) fn room(&self) -> Option<isize> {
        let taken = {
            let state = self.lock();
            if state.shut.is_some() {
                return None;
            }
            state.queue.len() + self.unanswered.load(Ordering::Relaxed)
        };
        let of = |count: usize| isize::try_from(count).unwrap_or(isize::MAX);
        Some(of(self.window.load(Ordering::Relaxed)) - of(taken))
    }

    /// Called by the link's task: since when it waits for the server to say something.
    pub(super) fn set_waits_since(&self, since: Option<Instant>) {
        *self.waits_since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }

    /// For how long the server has said nothing although something was asked.
    pub(super) fn silent_for(&self) -> Duration {
        let since = *self.waits_since.lock().unwrap_or_else(PoisonError::into_inner);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Somebody has seen that there is no room, and waits to be told of some.
    pub(super) fn await_room(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    pub(super) fn notify_of_room(&self, on_room: Arc<Notify>) {
        self.room_watchers.lock().unwrap_or_else(PoisonError::into_inner).push(on_room);
    }

    fn report_room(&self) -> bool {
        let is_awaited = self.is_awaited.swap(false, Ordering::SeqCst);
        if is_awaited {
            self.room_watchers
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .iter()
                .for_each(|on_room| on_room.notify_one());
        }
        is_awaited
    }

    /// Queued and unanswered operations.
    pub(super) fn len(&self) -> usize {
        let queued = self.lock().queue.len();
        queued + self.unanswered.load(Ordering::Relaxed)
    }

    /// Whether nothing is queued, unanswered or pending.
    pub(super) fn is_drained(&self) -> bool {
        let state = self.lock();
        state.queue.is_empty() && state.pending.is_empty() && self.unanswered.load(Ordering::Relaxed) == 0
    }

    fn lock(&self) -> MutexGuard<'_, InboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_pending(&self, state: &mut InboxState, operation: &Operation) {
        let Some(release) = operation.exchange().pending_release() else { return };
        state.pending.push_back(release);
        if state.pending.len() > self.capacity {
            // The oldest has the least to live: what it would have deleted ends with its ttl.
            state.pending.pop_front();
            state.earlier = state.earlier.saturating_sub(1);
            self.settled();
        }
    }
}

// What a link has taken from its inbox and not yet written. Pure.
//
// Usually all of it is written at once, as it came. Where something has to wait, what finishes something begun, or keeps
// something held, goes before what begins anew; but not before anything on the same key that came earlier: a release must
// not overtake the record that it deletes.

/// Operations that wait to be written.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Those that go before the others.
    first: BacklogQueue,
    others: BacklogQueue,
    /// How many of the others are about each key; `None` while all wait in the order in which they came.
    keys: Option<BacklogKeys>,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.first.length + self.others.length
    }

    /// Whether something waits that goes before others.
    pub(super) fn has_first(&self) -> bool {
        self.first.length > 0
    }

    /// Puts behind the others what `take` puts into an empty line. Returns for how long somebody waits for it at the least.
    pub(super) fn fill(&mut self, take: impl FnOnce(&mut VecDeque<Queued>)) -> Option<Duration> {
        let mut queue = std::mem::take(&mut self.others.spare);
        take(&mut queue);
        let shortest = queue.iter().filter(|queued| queued.deadline.is_some()).map(|queued| queued.timeout).min();
        if self.keys.is_some() {
            queue.drain(..).for_each(|queued| self.put(queued));
        }
        self.others.append(queue);
        shortest
    }

    /// Something has to wait: from here on, until nothing does, some go before others.
    pub(super) fn sort(&mut self) {
        if self.keys.is_none() {
            self.keys = Some(BacklogKeys::default());
            std::mem::take(&mut self.others).into_iter().for_each(|queued| self.put(queued));
        }
    }

    /// Puts it where it belongs while something waits.
    fn put(&mut self, queued: Queued) {
        let keys = self.keys.get_or_insert_default();
        if queued.operation.exchange().goes_first() && !keys.contain(&queued) {
            self.first.push(queued);
        } else {
            keys.add(&queued);
            self.others.push(queued);
        }
    }

    /// The next one to be sent.
    pub(super) fn next(&mut self) -> Option<Queued> {
        if self.has_first() {
            return self.first.next();
        }
        if self.others.length <= 1 {
            self.keys = None;
        } else if let Some(keys) = &mut self.keys {
            keys.remove(self.others.parts.front()?.queue.front()?);
        }
        self.others.next()
    }

    /// When somebody may have waited long enough.
    pub(super) fn earliest_deadline(&self) -> Option<Instant> {
        self.first.earliest.into_iter().chain(self.others.earliest).min()
    }

    /// Takes those out for whom somebody has waited long enough.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Queued> {
        self.take_if(|deadline| deadline <= now)
    }

    /// Takes those out for whom somebody waits.
    pub(super) fn take_awaited(&mut self) -> Vec<Queued> {
        self.take_if(|_| true)
    }

    fn take_if(&mut self, is_one: impl Fn(Instant) -> bool) -> Vec<Queued> {
        let mut taken = self.others.take_if(&is_one);
        if let Some(keys) = &mut self.keys {
            for queued in &taken {
                keys.remove(queued);
            }
        }
        taken.extend(self.first.take_if(&is_one));
        taken
    }
}

impl IntoIterator for Backlog {
    type Item = Queued;
    type IntoIter = Box<dyn Iterator<Item = Queued> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.first.into_iter().chain(self.others))
    }
}

/// How many operations are about each key. Two keys that look the same are taken for one, which only keeps an order that
/// nobody needs.
#[derive(Debug, Default)]
struct BacklogKeys(HashMap<u64, usize, BuildHasherDefault<DefaultHasher>>);

impl BacklogKeys {
    fn name(&self, queued: &Queued) -> u64 {
        self.0.hasher().hash_one(queued.operation.resource())
    }

    fn contain(&self, queued: &Queued) -> bool {
        !self.0.is_empty() && self.0.contains_key(&self.name(queued))
    }

    fn add(&mut self, queued: &Queued) {
        *self.0.entry(self.name(queued)).or_default() += 1;
    }

    fn remove(&mut self, queued: &Queued) {
        let name = self.name(queued);
        if let Some(count) = self.0.get_mut(&name) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&name);
            }
        }
    }
}

/// Operations in the order in which they are written.
#[derive(Debug, Default)]
struct BacklogQueue {
    /// A server that answers nothing lets many wait, which are not looked through one by one.
    parts: VecDeque<BacklogPart>,
    /// The memory of the last part that was used up, for the next.
    spare: VecDeque<Queued>,
    length: usize,
    /// No deadline lies before this.
    earliest: Option<Instant>,
}

#[derive(Debug)]
struct BacklogPart {
    queue: VecDeque<Queued>,
    /// No deadline lies before this.
    earliest: Option<Instant>,
}

impl BacklogQueue {
    /// Puts all of these behind the others.
    fn append(&mut self, queue: VecDeque<Queued>) {
        if queue.is_empty() {
            self.spare = queue;
            return;
        }
        self.length += queue.len();
        let earliest = first_deadline(&queue);
        self.earliest = earlier(self.earliest, earliest);
        self.parts.push_back(BacklogPart { queue, earliest });
    }

    fn push(&mut self, queued: Queued) {
        self.length += 1;
        self.earliest = earlier(self.earliest, queued.deadline);
        match self.parts.back_mut() {
            Some(part) if part.queue.len() < LEFT_AT_ONCE => {
                part.earliest = earlier(part.earliest, queued.deadline);
                part.queue.push_back(queued);
            }
            _ => self.parts.push_back(BacklogPart { earliest: queued.deadline, queue: [queued].into() }),
        }
    }

    fn next(&mut self) -> Option<Queued> {
        let part = self.parts.front_mut()?;
        self.length -= 1;
        if part.queue.len() > 1 {
            return part.queue.pop_front();
        }
        self.spare = self.parts.pop_front()?.queue;
        if self.parts.is_empty() {
            self.earliest = None;
        }
        self.spare.pop_front()
    }

    /// Takes those out whose deadline is such a one; parts that have none are not looked through.
    fn take_if(&mut self, is_one: impl Fn(Instant) -> bool) -> Vec<Queued> {
        let mut taken = Vec::new();
        if !self.earliest.is_some_and(&is_one) {
            return taken;
        }
        for part in &mut self.parts {
            if part.earliest.is_some_and(&is_one) {
                for queued in std::mem::take(&mut part.queue) {
                    if queued.deadline.is_some_and(&is_one) {
                        taken.push(queued);
                    } else {
                        part.queue.push_back(queued);
                    }
                }
                part.earliest = first_deadline(&part.queue);
            }
        }
        self.length -= taken.len();
        self.parts.retain(|part| !part.queue.is_empty());
        self.earliest = self.parts.iter().filter_map(|part| part.earliest).min();
        taken
    }
}

impl IntoIterator for BacklogQueue {
    type Item = Queued;
    type IntoIter = Box<dyn Iterator<Item = Queued> + Send>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.parts.into_iter().flat_map(|part| part.queue))
    }
}

fn first_deadline(queue: &VecDeque<Queued>) -> Option<Instant> {
    queue.iter().filter_map(|queued| queued.deadline).min()
}

#[cfg(test)]
#[path = "inbox_tests.rs"]
mod tests;

#[cfg(test)]
mod backlog_tests {
    use bytes::Bytes;

    use super::*;
    use proptest::prelude::*;

    use crate::lock::{Moment, Resource, Token};
    use crate::primary::operation::{Announce, Release};

    fn announced(name: &'static str, deadline: Option<Instant>) -> Queued {
        let resource = Resource::new(Bytes::from_static(name.as_bytes()), 64).expect("a name");
        let operation = Announce { resource, notice: Bytes::new() }.into();
        Queued { operation, deadline, timeout: Duration::ZERO }
    }

    fn names(queued: impl IntoIterator<Item = Queued>) -> String {
        queued.into_iter().map(|queued| char::from(queued.operation.resource().as_bytes()[0])).collect()
    }

    #[test]
    fn due_operations_leave_the_backlog_others_keep_order() {
        let mut backlog = Backlog::default();
        let now = Instant::now();
        let at = |seconds| Some(now + Duration::from_secs(seconds));
        backlog.fill(|queue| queue.extend([announced("a", at(9)), announced("b", None), announced("c", at(5))]));
        assert_eq!(backlog.earliest_deadline(), at(5));
        backlog.fill(|queue| queue.push_back(announced("d", at(3))));
        assert_eq!(backlog.earliest_deadline(), at(3));
        assert_eq!(names(backlog.take_due(now)), "");
        assert_eq!(names(backlog.take_due(now + Duration::from_secs(5))), "cd");
        assert_eq!((backlog.len(), backlog.earliest_deadline()), (2, at(9)));
        backlog.fill(|queue| queue.push_back(announced("e", None)));
        assert_eq!(names(backlog.next()), "a");
        assert_eq!(names(backlog.take_due(now + Duration::from_secs(60))), "");
        assert_eq!((backlog.len(), backlog.earliest_deadline()), (2, None));
        backlog.fill(|queue| queue.extend([announced("f", at(7)), announced("g", None), announced("h", at(8))]));
        assert_eq!(names(backlog.take_awaited()), "fh");
        assert_eq!((backlog.len(), names(backlog)), (3, "beg".to_owned()));
    }

    /// An operation that goes before others.
    fn released(name: &'static str) -> Queued {
        let resource = Resource::new(Bytes::from_static(name.as_bytes()), 64).expect("a name");
        let token = Token::new(Bytes::from_static(b"T1")).expect("a token");
        Queued::unawaited(Release { resource, token, until: Moment::from_micros(0), notice: None, ticket: None }.into())
    }

    #[test]
    fn what_finishes_something_goes_first_while_others_wait() {
        let mut backlog = Backlog::default();
        backlog.fill(|queue| queue.extend([announced("a", None), released("b")]));
        assert_eq!(names(backlog.next()), "a", "nothing has to wait: all go as they came");
        backlog.fill(|queue| queue.extend([announced("c", None), announced("d", None), released("e"), released("c")]));
        backlog.sort();
        assert!(backlog.has_first());
        backlog.fill(|queue| queue.extend([announced("e", None), released("f"), released("d")]));
        assert_eq!(names(std::iter::from_fn(|| backlog.next())), "befcdced");
        backlog.fill(|queue| queue.extend([announced("a", None), released("b")]));
        assert_eq!(names(backlog), "ab");
    }

    proptest! {
        #[test]
        fn no_key_is_overtaken_by_itself(
            steps in prop::collection::vec((0..5_usize, any::<bool>(), 0..10_u8), 0..200),
        ) {
            const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
            let now = Instant::now();
            let (mut backlog, mut left) = (Backlog::default(), Vec::new());
            for (number, (name, goes_first, step)) in steps.into_iter().enumerate() {
                // The timeout says as which it came.
                let mut queued = if goes_first { released(NAMES[name]) } else { announced(NAMES[name], None) };
                queued.timeout = Duration::from_secs(number as u64);
                queued.deadline = (step == 9).then_some(now);
                backlog.fill(|queue| queue.push_back(queued));
                match step {
                    0 => backlog.sort(),
                    1..=3 => left.extend(backlog.next()),
                    4 => drop(backlog.take_due(now)),
                    _ => {}
                }
            }
            let length = backlog.len();
            let rest: Vec<_> = std::iter::from_fn(|| backlog.next()).collect();
            prop_assert_eq!(rest.len(), length);
            left.extend(rest);
            for name in NAMES {
                let of = left.iter().filter(|queued| queued.operation.resource().as_bytes() == name.as_bytes());
                prop_assert!(of.map(|queued| queued.timeout).is_sorted());
            }
        }
    }
}
