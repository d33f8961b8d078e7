//! Tests of the admission order and load shedding.

use proptest::prelude::*;

use super::*;

const TIMEOUT: Duration = Duration::from_millis(500);

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

fn request_of(client: u64, keys: &[u64]) -> Request {
    Request { client, keys: keys.into(), has_long_deadline: false }
}

fn long(client: u64, key: u64) -> Request {
    Request { has_long_deadline: true, ..request_of(client, &[key]) }
}

/// A scheduler in which each waiter's handle is its client ID.
type Numbered = Scheduler<u64>;

impl Numbered {
    fn enqueue(&mut self, request: Request) -> Position {
        let client = request.client;
        self.join(request, client, at(0))
    }

    fn enqueue_only(&mut self, request: Request) {
        self.enqueue(request);
    }

    /// Admits up to `count` waiters, and returns their client IDs.
    fn enter(&mut self, count: usize) -> Vec<u64> {
        (0..count).map_while(|_| self.next(at(0))).map(|(_, client)| client).collect()
    }
}

#[test]
fn single_requests_are_admitted_in_arrival_order() {
    let mut order = Numbered::new();
    (1..=5).for_each(|client| order.enqueue_only(request_of(client, &[client])));
    assert_eq!(order.enter(9), [1, 2, 3, 4, 5]);
}

#[test]
fn busy_client_does_not_delay_other_clients() {
    let mut order = Numbered::new();
    (0..5_000).for_each(|key| order.enqueue_only(request_of(1, &[key])));
    assert_eq!(order.enter(10), [1; 10]);
    (2..5).for_each(|client| order.enqueue_only(request_of(client, &[10_000 + client])));
    let next = order.enter(4);
    assert!((2..5).all(|client| next.contains(&client)), "{next:?}");
}

#[test]
fn hot_key_does_not_delay_other_keys() {
    let mut order = Numbered::new();
    (0..5_000).for_each(|client| order.enqueue_only(request_of(client, &[1])));
    order.enter(10);
    (6_000..6_003).for_each(|client| order.enqueue_only(request_of(client, &[client])));
    let next = order.enter(4);
    assert!((6_000..6_003).all(|client| next.contains(&client)), "{next:?}");
}

#[test]
fn multi_key_request_is_charged_per_key() {
    let mut order = Numbered::new();
    for round in 0..50 {
        order.enqueue(request_of(1, &[round * 4, round * 4 + 1, round * 4 + 2, round * 4 + 3]));
        (0..4).for_each(|key| order.enqueue_only(request_of(2, &[1_000 + round * 4 + key])));
    }
    let first = order.enter(100).iter().filter(|client| **client == 1).count();
    assert!((19..=22).contains(&first), "{first} of 100 entries, each for four keys");
}

/// Fair queueing puts a client that has made no request yet near the front. A steady stream of such clients, faster
/// than they can be admitted, must not starve the other waiters.
#[test]
fn stream_of_new_clients_starves_no_waiter() {
    let mut order = Numbered::new();
    (0..3).for_each(|key| order.enqueue_only(request_of(1, &[key])));
    let mut entered = 0;
    for newcomer in 0..1_000 {
        (0..2).for_each(|half| order.enqueue_only(request_of(10 + 2 * newcomer + half, &[10 + 2 * newcomer + half])));
        entered += order.enter(1).iter().filter(|client| **client == 1).count();
    }
    assert_eq!(entered, 3);
}

#[test]
fn long_and_short_waits_are_admitted_alternately() {
    let mut order = Numbered::new();
    (0..1_000).for_each(|client| order.enqueue_only(long(client, client)));
    assert_eq!(order.enter(500).len(), 500);
    (2_000..2_010).for_each(|client| order.enqueue_only(request_of(client, &[client])));
    assert_eq!(order.enter(20).iter().filter(|client| **client >= 2_000).count(), 10);
}

#[test]
fn leaving_refunds_the_cost() {
    let mut order = Numbered::new();
    let positions: Vec<_> = (0..100).map(|key| order.enqueue(request_of(1, &[key]))).collect();
    order.enqueue(request_of(2, &[200]));
    for position in positions {
        assert_eq!(order.leave(position), Some(1));
        assert_eq!(order.leave(position), None);
    }
    order.enqueue(request_of(1, &[300]));
    order.enqueue(request_of(2, &[301]));
    assert_eq!(order.enter(9), [2, 1, 2]);
}

/// One request is admitted per millisecond and the timeout is 500 ms, so the requests queued beyond the first 500 or so
/// are rejected early, newest first.
#[test]
fn excess_waiters_are_shed_from_the_back() {
    let mut order = Numbered::new();
    (0..400).for_each(|key| order.enqueue_only(request_of(1, &[key])));
    for ms in 1..=200 {
        order.next(at(ms));
        assert_eq!(order.pop_overdue(TIMEOUT), None, "all waiters can be admitted in time");
    }
    for client in 2..502 {
        order.join(request_of(client, &[1_000 + client]), client, at(200));
    }
    let refused: Vec<_> = std::iter::from_fn(|| order.pop_overdue(TIMEOUT)).collect();
    assert!((195..=205).contains(&refused.len()), "{} of 700", refused.len());
    let of_busiest = refused.iter().take_while(|client| **client == 1).count();
    assert!(of_busiest >= 195, "the busiest client is rejected first, not the latest: {of_busiest}");
}

#[test]
fn short_stall_does_not_trigger_load_shedding() {
    let mut order = Numbered::new();
    (0..850).for_each(|client| order.enqueue_only(request_of(client, &[client])));
    let entered = (1..=500).filter_map(|ms| order.next(at(ms))).count();
    order.next(at(900));
    assert_eq!((entered, order.len()), (500, 349));
    assert_eq!(order.pop_overdue(TIMEOUT), None);
}

#[test]
fn slow_start_sheds_no_waiter_with_a_long_timeout() {
    let mut order = Numbered::new();
    (0..500).for_each(|client| order.enqueue_only(request_of(client, &[client])));
    let timeout = Duration::from_secs(5);
    order.next(at(100));
    assert_eq!(order.pop_overdue(timeout), None, "100 ms say little about the next 5 s");
    assert_eq!((2..=10).filter_map(|tenths| order.next(at(100 * tenths))).count(), 9);
    assert!(order.pop_overdue(timeout).is_some(), "the rate has stayed low for a second");
}

proptest! {
    /// For any sequence of operations, each waiter is admitted at most once, and no state remains after the last one.
    #[test]
    fn every_waiter_is_admitted_once_or_leaves(steps in prop::collection::vec((0..4_u8, 0..5_u64, 0..5_u64, any::<bool>()), 0..200)) {
        let (mut order, mut queued, mut arrivals) = (Scheduler::new(), Vec::new(), 0_u64);
        for (step, client, key, has_long_deadline) in steps {
            match step {
                0 | 1 => {
                    let request = Request { has_long_deadline, ..request_of(client, &[key, key + 5]) };
                    queued.push((order.join(request, arrivals, at(arrivals)), arrivals));
                    arrivals += 1;
                }
                2 => match order.next(at(arrivals)) {
                    Some((keys, number)) => {
                        prop_assert_eq!(keys, 2);
                        let position = queued.iter().position(|(_, queued)| *queued == number);
                        queued.remove(position.expect("a waiter is admitted only once"));
                    }
                    None => prop_assert!(queued.is_empty()),
                },
                _ => {
                    if let Some((position, number)) = queued.pop() {
                        prop_assert_eq!(order.leave(position), Some(number));
                    }
                }
            }
            prop_assert_eq!(order.len(), queued.len());
        }
        while order.next(at(arrivals)).is_some() {}
        prop_assert!(order.queues.iter().all(|line| line.keys == 0 && line.accounts.is_empty()));
    }
}
