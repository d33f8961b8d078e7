//! Tests of the wait queues, including a comparison with a reference model that scans a plain list of waiters.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;
use crate::coordinator::reporting::no_quorum::Shortfall;
use crate::lock::Quorum;

const KEYS: &str = "abcd";
const LIMITS: QueueLimits = QueueLimits { waiters: 12, waiters_per_key: 8 };

fn resource(key: char) -> Resource {
    Resource::new(Bytes::from(key.to_string()), 10).expect("a short name")
}

fn resources(keys: &str) -> Resources {
    match keys.chars().collect::<Vec<_>>().as_slice() {
        [key] => Resources::One(resource(*key)),
        keys => Resources::Several(keys.iter().map(|key| resource(*key)).collect()),
    }
}

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

fn refused(tried_at: u64, free_at: Option<u64>) -> LastAttempt {
    LastAttempt { outcome: Outcome::Refused, tried_at: at(tried_at), free_at: free_at.map(at) }
}

fn no_quorum(tried_at: u64) -> LastAttempt {
    let reason = NoQuorum::new(0, Quorum::majority(3).expect("a size"), Shortfall::Agreement, &[]);
    LastAttempt { outcome: Outcome::NoQuorum(reason), tried_at: at(tried_at), free_at: None }
}

/// Wait queues in which each waiter's handle is a number.
type Numbered = QueueOrder<u32>;

impl Numbered {
    /// Adds a waiter with the handle `number` at the back of the queues for `keys`, in which each character names a
    /// lock.
    fn enqueue(&mut self, keys: &str, number: u32) -> WaiterId {
        self.join(resources(keys), waiter(number.into(), 0), None, number).expect("within the limits").0
    }
}

/// An exclusive waiter. The owner 0 is none.
fn waiter(arrival: u64, owner: u64) -> Listed {
    Listed { arrival: Arrival(10 * arrival), is_shared: false, owner: OwnerHash::new(owner) }
}

#[test]
fn returning_owner_precedes_later_waiters() {
    let mut queues = Numbered::new(LIMITS);
    let (first, _) = queues.join(resources("a"), waiter(1, 1), None, 1).expect("within the limits");
    let next = queues.enqueue("a", 2);
    let last = queues.enqueue("a", 3);
    assert_eq!(queues.leave(first, None), [2]);
    assert!(queues.is_first(next), "an absent waiter blocks no other");
    let (back, overtaken) =
        queues.join(resources("a"), waiter(4, 1), Some(first.position), 4).expect("within the limits");
    assert_eq!(overtaken, [2]);
    assert!(queues.is_first(back) && !queues.begin(next));
    assert_eq!(queues.leave(back, Some(&refused(30, None))), [2]);
    // An owner that was served starts at the back.
    let (again, overtaken) = queues.join(resources("a"), waiter(5, 1), None, 5).expect("within the limits");
    assert!(overtaken.is_empty() && again > last);
}

#[test]
fn returning_owner_waits_for_the_attempt_in_flight() {
    let mut queues = Numbered::new(LIMITS);
    let (first, _) = queues.join(resources("ab"), waiter(1, 1), None, 1).expect("within the limits");
    let next = queues.enqueue("a", 2);
    queues.leave(first, None);
    assert!(queues.begin(next));
    let (back, _) = queues.join(resources("ab"), waiter(3, 1), Some(first.position), 3).expect("within the limits");
    assert!(!queues.is_first(back) && !queues.begin(back));
    assert_eq!(queues.wake(&resource('a')), None, "the wake-up is kept for the next head");
    assert_eq!(queues.end(next, &refused(21, None)), [3]);
    assert!(queues.is_first(back) && queues.queue_state(back).woken);
}

#[test]
fn earlier_waiter_is_ahead_in_all_of_its_queues() {
    let mut queues = Numbered::new(LIMITS);
    let first = queues.enqueue("a", 1);
    let both = queues.enqueue("ab", 2);
    let last = queues.enqueue("b", 3);
    assert!(queues.is_first(first) && !queues.is_first(both));
    assert!(!queues.is_first(last), "the last waiter is not the head, although the lock may be free");
    assert_eq!(queues.leave(first, None), [2]);
    assert!(queues.is_first(both) && !queues.is_first(last));
    assert_eq!(queues.leave(both, None), [3]);
    assert!(queues.is_first(last));
    assert!(queues.leave(last, None).is_empty());
    assert_eq!((queues.queues(), queues.waiters()), (0, 0));
}

#[test]
fn early_wake_up_is_kept_for_the_next_head_waiter() {
    let mut queues = Numbered::new(LIMITS);
    let first = queues.enqueue("a", 1);
    let next = queues.enqueue("a", 2);
    queues.begin(first);
    assert_eq!(queues.wake(&resource('a')), Some(1));
    queues.end(first, &refused(5, None));
    assert!(queues.queue_state(first).woken, "the attempt may have come too early");
    queues.leave(first, None);
    assert!(queues.queue_state(next).woken);
    queues.begin(next);
    assert!(!queues.queue_state(next).woken);
}

#[test]
fn leaving_during_an_attempt_wakes_the_next_waiter() {
    let mut queues = Numbered::new(LIMITS);
    let first = queues.enqueue("a", 1);
    let next = queues.enqueue("a", 2);
    queues.begin(first);
    queues.end(first, &refused(5, Some(50)));
    queues.begin(first);
    queues.leave(first, None);
    let queue_state = queues.queue_state(next);
    assert!(queue_state.woken);
    assert_eq!(queue_state.last, Some(refused(5, Some(50))));
}

#[test]
fn winning_attempt_is_recorded_for_the_next_waiter() {
    let mut queues = Numbered::new(LIMITS);
    let first = queues.enqueue("ab", 1);
    let next = queues.enqueue("b", 2);
    assert_eq!(queues.view(&resource('b')), QueueView::Awaited);
    queues.begin(first);
    queues.wake(&resource('b'));
    assert_eq!(queues.leave(first, Some(&refused(7, Some(90)))), [2]);
    assert_eq!(queues.queue_state(next), QueueState { woken: false, last: Some(refused(7, Some(90))) });
    assert_eq!(queues.view(&resource('b')), QueueView::Known(Outcome::Refused));
    assert_eq!(queues.view(&resource('a')), QueueView::NoQueue);
}

#[test]
fn newcomer_is_refused_while_the_head_waits_for_another() {
    let mut queues = Numbered::new(LIMITS);
    queues.enqueue("b", 1);
    queues.enqueue("ab", 2);
    assert_eq!(queues.view(&resource('a')), QueueView::Known(Outcome::Refused));
    assert_eq!(queues.view(&resource('b')), QueueView::Awaited);
}

#[test]
fn multi_lock_state_uses_the_latest_expiry() {
    let mut queues = Numbered::new(LIMITS);
    let one = queues.enqueue("a", 1);
    let other = queues.enqueue("b", 2);
    let both = queues.enqueue("ab", 3);
    queues.begin(one);
    queues.end(one, &refused(5, Some(50)));
    queues.leave(one, None);
    queues.begin(other);
    assert_eq!(queues.queue_state(both).last, None, "one of the locks has not been attempted");
    queues.end(other, &refused(6, Some(40)));
    queues.leave(other, None);
    assert_eq!(queues.queue_state(both).last, Some(refused(5, Some(50))));
}

#[test]
fn release_notice_needs_enough_distinct_primaries() {
    let node = |index| NodeId::new(index).expect("below nine");
    let mut queues = Numbered::new(LIMITS);
    let first = queues.enqueue("a", 1);
    assert_eq!(queues.on_remote_notice(&resource('b'), node(0), 1), None);
    assert_eq!(queues.on_remote_notice(&resource('a'), node(0), 2), None);
    assert_eq!(
        queues.on_remote_notice(&resource('a'), node(0), 2),
        None,
        "a second notice from the same primary does not count"
    );
    assert!(!queues.queue_state(first).woken);
    assert_eq!(queues.on_remote_notice(&resource('a'), node(2), 2), Some(1));
    assert!(queues.queue_state(first).woken);
    assert_eq!(queues.on_remote_notice(&resource('a'), node(1), 2), None, "a wake-up resets the count of notices");
    queues.begin(first);
    assert_eq!(queues.on_remote_notice(&resource('a'), node(0), 2), None, "an attempt resets the count of notices");
}

#[test]
fn queue_is_listed_once_announced_and_only_with_a_quorum() {
    let (mut queues, key) = (Numbered::new(LIMITS), resource('a'));
    let first = queues.enqueue("a", 1);
    assert_eq!(queues.own_queue(&key), OwnQueue::default());
    assert!(queues.announce(&key) && !queues.announce(&key));
    assert_eq!(queues.own_queue(&key), OwnQueue { head: Some(waiter(1, 0)), count: 1 });
    queues.end(first, &no_quorum(0));
    assert_eq!(queues.own_queue(&key), OwnQueue { head: None, count: 1 });
}

#[test]
fn queued_retry_moves_up_and_back_once_its_owner_is_served() {
    let mut queues = Numbered::new(LIMITS);
    let other = queues.enqueue("a", 2);
    let (retry, _) = queues.join(resources("a"), waiter(3, 1), None, 3).expect("within the limits");
    let left = Departure { owner: OwnerHash::MIN, arrival: Arrival(10), kept_for: Duration::from_secs(1) };
    assert_eq!(queues.handle_departure(left), [3]);
    let (moved, displaced) = queues.relocate(retry);
    assert!(queues.is_first(moved) && displaced == [2] && !queues.must_move(moved));
    assert_eq!(queues.handle_departure(Departure { kept_for: Duration::ZERO, ..left }), [3]);
    assert_eq!(queues.relocate(moved), (retry, vec![2]));
    assert!(queues.is_first(other));
}

#[derive(Debug, Clone)]
enum Step {
    /// A waiter joins the queues of these locks (one character each), with an owner and perhaps a kept position.
    Join(String, u64, Option<u64>),
    /// A waiter leaves, possibly during an attempt.
    Leave(Index),
    /// A waiter starts an attempt if it is its turn, or finishes the one that it has in flight. That attempt ends in a
    /// refusal if the flag is true, and without a quorum otherwise.
    Try(Index, bool),
    Win(Index),
    Wake(char),
    WakeAll,
}

/// Returns whether the test's waiter with this number wants a shared lock, as half of them do.
fn shares(number: u32) -> bool {
    number.is_multiple_of(2)
}

fn step() -> impl Strategy<Value = Step> {
    let key = || prop::sample::select(KEYS.chars().collect::<Vec<_>>());
    prop_oneof![
        4 => (prop::sample::subsequence(KEYS.chars().collect::<Vec<_>>(), 1..=3), 0..4_u64, prop::option::of(0..800_u64))
            .prop_map(|(keys, owner, kept)| Step::Join(keys.into_iter().collect(), owner, kept)),
        2 => any::<Index>().prop_map(Step::Leave),
        4 => (any::<Index>(), any::<bool>()).prop_map(|(index, settled)| Step::Try(index, settled)),
        2 => any::<Index>().prop_map(Step::Win),
        1 => key().prop_map(Step::Wake),
        1 => Just(Step::WakeAll),
    ]
}

#[derive(Debug, Clone)]
struct ModelWaiter {
    number: u32,
    id: WaiterId,
    keys: String,
    trying: bool,
}

impl ModelWaiter {
    fn overlaps(&self, other: &Self) -> bool {
        self.keys.chars().any(|key| other.keys.contains(key))
    }
}

#[derive(Debug, Default)]
struct Model {
    /// The waiters of the reference model, ordered by queue position.
    entries: Vec<ModelWaiter>,
    /// For every lock with waiters: their last attempt to acquire it, if any, and whether the lock was reported as
    /// possibly free since an attempt last began.
    known: BTreeMap<char, (Option<LastAttempt>, bool)>,
}

impl Model {
    /// Returns whether the waiter at this index may make an attempt: no other waiter for any of its locks is ahead of
    /// it or has an attempt in flight.
    fn is_first(&self, index: usize) -> bool {
        let waiter = &self.entries[index];
        let is_blocking = |(at, other): (usize, &ModelWaiter)| (at < index || other.trying) && other.overlaps(waiter);
        !self.entries.iter().enumerate().filter(|(at, _)| *at != index).any(is_blocking)
    }

    fn first(&self) -> Vec<u32> {
        (0..self.entries.len()).filter(|index| self.is_first(*index)).map(|index| self.entries[index].number).collect()
    }

    fn first_for(&self, key: char) -> Option<usize> {
        self.entries.iter().position(|waiter| waiter.keys.contains(key))
    }

    fn remove(&mut self, index: usize) -> ModelWaiter {
        let waiter = self.entries.remove(index);
        self.known.retain(|key, _| self.entries.iter().any(|waiter| waiter.keys.contains(*key)));
        waiter
    }

    /// Inserts a waiter at its queue position in the reference model, and returns the numbers of the waiters that it
    /// displaced from the head of a queue.
    fn insert(&mut self, newcomer: ModelWaiter) -> Vec<u32> {
        let firsts = newcomer.keys.chars().filter_map(|key| self.first_for(key));
        let mut overtaken: Vec<usize> = firsts.filter(|index| self.entries[*index].id > newcomer.id).collect();
        overtaken.sort_unstable();
        overtaken.dedup();
        let overtaken = overtaken.into_iter().map(|index| self.entries[index].number).collect();
        newcomer.keys.chars().for_each(|key| {
            self.known.entry(key).or_default();
        });
        let index = self.entries.partition_point(|waiter| waiter.id < newcomer.id);
        self.entries.insert(index, newcomer);
        overtaken
    }
}

proptest! {
    #[test]
    fn queues_match_the_list_model(steps in prop::collection::vec(step(), 0..80)) {
        let mut queues = Numbered::new(LIMITS);
        let mut model = Model::default();
        for (now, step) in (1_u64..).zip(steps) {
            let before = model.first();
            let newly = |model: &Model| model.first().into_iter().filter(|n| !before.contains(n)).collect::<Vec<_>>();
            match step {
                Step::Join(keys, owner, kept) => {
                    let number = u32::try_from(now).expect("a small number");
                    let is_full = |key: char| model.entries.iter().filter(|one| one.keys.contains(key)).count() >= 8;
                    let has_capacity = model.entries.len() < 12 && !keys.chars().any(is_full);
                    let listed = Listed { is_shared: shares(number), ..waiter(now, owner) };
                    let joined = queues.join(resources(&keys), listed, kept.map(Arrival), number);
                    prop_assert_eq!(joined.is_ok(), has_capacity);
                    if let Ok((id, overtaken)) = joined {
                        prop_assert_eq!(overtaken, model.insert(ModelWaiter { number, id, keys, trying: false }));
                    }
                }
                Step::Leave(index) if !model.entries.is_empty() => {
                    let waiter = model.remove(index.index(model.entries.len()));
                    for key in waiter.keys.chars().filter(|_| waiter.trying) {
                        model.known.entry(key).and_modify(|known| known.1 = true);
                    }
                    let called = queues.leave(waiter.id, None);
                    prop_assert_eq!(called, newly(&model));
                }
                Step::Try(index, settled) if !model.entries.is_empty() => {
                    let index = index.index(model.entries.len());
                    let is_first = model.is_first(index);
                    let ModelWaiter { id, keys, trying, .. } = model.entries[index].clone();
                    if trying {
                        let last = if settled { refused(now, Some(now + 50)) } else { no_quorum(now) };
                        let called = queues.end(id, &last);
                        model.entries[index].trying = false;
                        let others: Vec<u32> =
                            newly(&model).into_iter().filter(|number| *number != model.entries[index].number).collect();
                        prop_assert_eq!(called, others);
                        keys.chars().for_each(|key| model.known.get_mut(&key).expect("it waits").0 = Some(last.clone()));
                    } else {
                        prop_assert_eq!(queues.begin(id), is_first);
                        model.entries[index].trying = is_first;
                        for key in keys.chars().filter(|_| is_first) {
                            model.known.get_mut(&key).expect("it waits").1 = false;
                        }
                    }
                }
                Step::Win(index) if model.entries.iter().any(|waiter| waiter.trying) => {
                    let trying: Vec<usize> =
                        (0..model.entries.len()).filter(|index| model.entries[*index].trying).collect();
                    let waiter = model.remove(trying[index.index(trying.len())]);
                    for key in waiter.keys.chars() {
                        model.known.entry(key).and_modify(|known| *known = (Some(refused(now, None)), false));
                    }
                    prop_assert_eq!(queues.leave(waiter.id, Some(&refused(now, None))), newly(&model));
                }
                Step::Wake(key) => {
                    if let Some(known) = model.known.get_mut(&key) {
                        known.1 = true;
                    }
                    let first = model.first_for(key).map(|index| model.entries[index].number);
                    prop_assert_eq!(queues.wake(&resource(key)), first.filter(|number| before.contains(number)));
                }
                Step::WakeAll => {
                    model.known.values_mut().for_each(|known| known.1 = true);
                    prop_assert_eq!(queues.wake_all(), before);
                }
                _ => {}
            }
            agree(&queues, &model)?;
        }
    }
}

fn agree(queues: &Numbered, model: &Model) -> Result<(), TestCaseError> {
    prop_assert_eq!(queues.waiters(), model.entries.len());
    prop_assert_eq!(queues.queues(), model.known.len());
    prop_assert!(queues.all_waiters().copied().eq(model.entries.iter().map(|waiter| waiter.number)));
    for (index, waiter) in model.entries.iter().enumerate() {
        prop_assert_eq!(queues.is_first(waiter.id), model.is_first(index));
        let known: Vec<_> = waiter.keys.chars().map(|key| &model.known[&key]).collect();
        let queue_state = queues.queue_state(waiter.id);
        prop_assert_eq!(queue_state.woken, known.iter().any(|(_, woken)| *woken));
        prop_assert_eq!(queue_state.last.is_some(), known.iter().all(|(last, _)| last.is_some()));
        let earliest = known.iter().filter_map(|(last, _)| last.as_ref()).map(|last| last.tried_at).min();
        if let Some(last) = queue_state.last {
            prop_assert_eq!(Some(last.tried_at), earliest);
        }
    }
    for key in KEYS.chars() {
        let waiting = || model.entries.iter().filter(|waiter| waiter.keys.contains(key));
        prop_assert_eq!(queues.waiters_for(&resource(key)), waiting().count());
        let is_exclusive = waiting().any(|waiter| !shares(waiter.number));
        prop_assert_eq!(queues.has_exclusive(&[resource(key)]), is_exclusive);
        let expected = match (model.first_for(key), model.known.get(&key)) {
            (Some(_), Some((Some(last), _))) => QueueView::Known(last.outcome.clone()),
            (Some(first), _) if waiting().any(|waiter| waiter.trying) || model.is_first(first) => QueueView::Awaited,
            (Some(_), _) => QueueView::Known(Outcome::Refused),
            (None, _) => QueueView::NoQueue,
        };
        prop_assert_eq!(queues.view(&resource(key)), expected);
    }
    Ok(())
}
