//! Wait queues without faults. Checks that every waiter is served even if notices are lost, and measures how quickly
//! the head of a queue detects a free lock. The simulation measures this to the microsecond, which a test on real
//! servers cannot.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Grant, Released};
use redlock_locks::limits::QUEUE_POSITION_TTL;
use redlock_locks::lock::{Owner, Quorum, Token, Ttl};
use support::Random;

use super::checker::Claim;
use super::client::{Client, Ownership};
use super::entropy::{COMMAND, Command};
use super::network::Event;
use super::node::resource_of;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::Micros;
use super::test_bed::TestBed;
use super::{begin, on_a_paused_clock};

/// Number of waiters on each proxy.
const WAITERS: usize = 3;
/// Maximum time that the lock may stay free between two waiters. It covers the longest retry interval when release
/// notifications are lost, a few round trips, and a collision between two simultaneous attempts.
const HAND_OVER: Duration = Duration::from_millis(1_500);

/// Checks that all waiters are served when one client holds the lock, the others queue for it, and each releases it as
/// soon as it is granted.
pub(super) async fn is_served(plan: &Plan, around: &Arc<TestBed>, first: usize) {
    let key = plan.keys;
    let client = |number: usize| {
        Client::new(number, Ownership::Anonymous, Random::stream(plan.seed, number as u64), Arc::clone(around))
    };
    let mut holder = client(first);
    let Some(held) = holder.take_with_wait(key, 0, 1).await else { return };
    let mut waiting = Vec::new();
    for index in 0..WAITERS * plan.proxies {
        let mut waiter = client(first + 1 + index);
        let (proxy, releases_through) = (index % plan.proxies, (index / plan.proxies) % plan.proxies);
        waiting.push(tokio::spawn(async move {
            let Some(held) = waiter.take_with_wait(key, proxy, 60_000).await else { return false };
            waiter.release(&held, releases_through).await;
            true
        }));
        // Make the waiters queue up in order.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tokio::time::sleep(Duration::from_millis(20)).await;
    let all = u32::try_from(waiting.len()).expect("the count is small");
    let served = async {
        holder.release(&held, 0).await;
        let mut served = true;
        for waiter in waiting {
            served &= waiter.await.expect("no waiter panics");
        }
        served
    };
    let in_time = tokio::time::timeout(HAND_OVER * (all + 1), served).await;
    if in_time != Ok(true) && !around.world.is_over() {
        let what = format!("without faults, not all {all} waiters on {} proxies were served", plan.proxies);
        around.world.with(|state| state.checker.violate(Claim::Progress, key, what));
    }
}

/// Waits in the queue for a lock and returns the grant.
async fn wait(around: &Arc<TestBed>, number: u64, proxy: usize, ttl_ms: u64) -> Grant {
    match ask(around, number, proxy, ttl_ms, None, Arc::default()).await {
        Acquired::Granted(grant) => grant,
        other => panic!("{other:?}"),
    }
}

async fn ask(
    around: &Arc<TestBed>,
    number: u64,
    proxy: usize,
    ttl_ms: u64,
    owner: Option<Owner>,
    caller: Arc<ClientPresence>,
) -> Acquired {
    let (world, drawn, tokens) = (Arc::clone(&around.world), AtomicU64::new(0), AtomicU64::new(0));
    let command = Command { number, attempt: 0, drawn, tokens, caller: Arc::clone(&caller), world, key: 0 };
    let ttl = Ttl::from_millis(ttl_ms).expect("in range");
    let wait = Duration::from_secs(600);
    let request = AcquireRequest { owner, wait, ..AcquireRequest::plain(resource_of(0), ttl) };
    COMMAND.scope(command, around.proxies.get(proxy).acquire(request, caller)).await
}

/// Runs `body` in 60 fault-free simulations with two proxies. The second argument of `body` is the maximum message
/// delay, including the time that a batch may wait to be flushed.
fn in_worlds_without_faults(body: &impl AsyncFn(&Arc<TestBed>, Micros)) {
    for seed in 0..60 {
        on_a_paused_clock(async {
            let plan = Plan::new(seed, None);
            let quorum = Quorum::majority(plan.total).expect("the count is small");
            let pace = Pace { ttls_ms: [30_000; 4], ..ORDINARY };
            let plan = Plan { notice_loss: 0, proxies: 2, quorum, pace, ..plan };
            let (around, driver) = begin(&plan, &mut Random::stream(seed, 3), &Arc::default());
            // Wait until all links are up and subscribed.
            tokio::time::sleep(Duration::from_millis(100)).await;
            let slowest = around.world.with(|state| 2 * state.distance.iter().copied().max().expect("there are links"));
            body(&around, slowest + 500).await;
            driver.abort();
        });
    }
}

/// Queues a waiter with an `OWNER` name, disconnects it, and repeats its request after `away`. Returns whether it gets
/// the lock before another waiter that queued behind the original request.
async fn is_first_after(around: &Arc<TestBed>, number: u64, away: Duration) -> bool {
    let held = wait(around, 10 * number, 0, 30_000).await;
    let owner = Owner::new(Bytes::from(format!("owner-{number}"))).expect("a short name");
    let ask = |number: u64, owner: Option<Owner>, caller: &Arc<ClientPresence>| {
        let (around, caller) = (Arc::clone(around), Arc::clone(caller));
        tokio::spawn(async move { ask(&around, number, 0, 3_000, owner, caller).await })
    };
    let (leaving, staying) = (Arc::new(ClientPresence::default()), Arc::new(ClientPresence::default()));
    let first = ask(10 * number + 1, Some(owner.clone()), &leaving);
    tokio::time::sleep(Duration::from_millis(5)).await;
    let second = ask(10 * number + 2, None, &staying);
    tokio::time::sleep(Duration::from_millis(5)).await;
    leaving.leave();
    assert!(matches!(first.await.expect("the task does not panic"), Acquired::ClientLeft));
    tokio::time::sleep(away).await;
    let back = ask(10 * number + 3, Some(owner), &staying);
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(held);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let is_first = back.is_finished();
    assert_ne!(is_first, second.is_finished(), "one has the lock");
    let (first, second) = if is_first { (back, second) } else { (second, back) };
    for waiter in [first, second] {
        drop(waiter.await.expect("it is served"));
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    is_first
}

#[test]
fn queue_position_is_kept_for_a_limited_time() {
    in_worlds_without_faults(&async |around, _| {
        assert!(is_first_after(around, 1, QUEUE_POSITION_TTL.saturating_sub(Duration::from_millis(50))).await);
        assert!(!is_first_after(around, 2, QUEUE_POSITION_TTL).await);
    });
}

#[test]
fn waiter_anticipates_the_expiry_of_the_lock() {
    in_worlds_without_faults(&async |around, message| {
        wait(around, 1, 0, 3_000).await.hand_over();
        // A grant does not wait for the slowest primary.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let free_at = around.world.with(|state| {
            let mut free: Vec<Micros> = state.primaries.iter().map(|primary| primary.free_at(0)).collect();
            free.sort_unstable();
            free[around.quorum - 1]
        });
        wait(around, 2, 1, 3_000).await.hand_over();
        let late_us = around.world.now().saturating_sub(free_at);
        // An expiry predicted a second earlier is off by up to one second's clock drift. Millisecond rounding and
        // timers add 2 ms, and the attempt adds a round trip. Polling alone would take half a second or more.
        assert!(late_us < 10_000 + 3_000 + 3 * message, "{late_us} us late, messages take {message}");
    });
}

#[test]
fn release_without_a_notice_is_found_within_a_second() {
    in_worlds_without_faults(&async |around, message| {
        let foreign = Token::new(Bytes::from_static(b"a library's")).expect("short");
        around.world.with(|state| {
            state.primaries.iter_mut().for_each(|primary| primary.occupy(state.now, 0, foreign.as_bytes(), None));
        });
        let waiting = tokio::spawn({
            let around = Arc::clone(around);
            async move { wait(&around, 1, 0, 3_000).await.hand_over() }
        });
        // By then the polling interval has reached its maximum.
        tokio::time::sleep(Duration::from_millis(7_777)).await;
        assert!(!waiting.is_finished());
        let began = around.world.with(|state| {
            state.primaries.iter_mut().for_each(|primary| primary.vacate(state.now, 0));
            state.now
        });
        waiting.await.expect("it is served");
        let took = around.world.now() - began;
        assert!(took < 1_002_000 + 4 * message, "{took} us");
    });
}

#[test]
fn release_hands_over_in_one_round_trip_or_two() {
    in_worlds_without_faults(&async |around, message| {
        let mut grant = wait(around, 1, 0, 3_000).await;
        for (number, releasing, waiting) in [(2, 0, 0), (3, 0, 1), (4, 1, 0)] {
            let token = grant.token().clone();
            grant.hand_over();
            let next = tokio::spawn({
                let around = Arc::clone(around);
                async move { wait(&around, number, waiting, 3_000).await }
            });
            tokio::time::sleep(Duration::from_millis(45)).await;
            let began = around.world.now();
            let release = around.proxies.get(releasing).release(resource_of(0), token);
            let (released, next) = tokio::join!(release, next);
            assert!(matches!(released, Released::Released));
            grant = next.expect("it is served");
            let took = around.world.now() - began;
            // The same proxy needs one round trip. Another proxy needs the release, the notice and one round trip.
            // Allow twice the maximum delay for each message.
            let messages = if releasing == waiting { 2 } else { 4 };
            assert!(took <= 2 * messages * message, "{took} us for {messages} messages of {message}");
        }
        grant.hand_over();
    });
}

#[test]
fn waiter_retries_after_resubscribing() {
    in_worlds_without_faults(&async |around, message| {
        let grant = wait(around, 1, 0, 30_000).await;
        let token = grant.token().clone();
        grant.hand_over();
        let waiting = tokio::spawn({
            let around = Arc::clone(around);
            async move { wait(&around, 2, 1, 3_000).await.hand_over() }
        });
        tokio::time::sleep(Duration::from_millis(7_777)).await;
        // The other proxy misses the release notice without knowing it.
        let links = around.world.with(|state| {
            let links: Vec<usize> = (0..state.links.len()).filter(|link| state.links[*link].proxy == 1).collect();
            for link in &links {
                state.notices.drop_notices(*link);
            }
            links
        });
        around.proxies.get(0).release(resource_of(0), token).await;
        if waiting.is_finished() {
            // The waiter happened to poll just now.
            return;
        }
        let again = around.world.with(|state| {
            for link in links {
                state.schedule(state.now, Event::Subscribe { link });
            }
            state.now
        });
        waiting.await.expect("it is served");
        let took = around.world.now() - again;
        assert!(took < 6 * message, "{took} us after resubscribing, messages take {message}");
    });
}

/// If a client has disconnected by the time its grant is to be sent, the next waiter gets the lock immediately, not at
/// its next periodic retry.
#[test]
fn undelivered_grant_passes_to_the_next_waiter() {
    in_worlds_without_faults(&async |around, message| {
        for waiting in [0, 1] {
            let grant = wait(around, 1, 0, 30_000).await;
            let next = tokio::spawn({
                let around = Arc::clone(around);
                async move { wait(&around, 2, waiting, 30_000).await }
            });
            // By then polls are far apart, and the other proxy has announced its queue.
            tokio::time::sleep(Duration::from_millis(4_321)).await;
            assert!(!next.is_finished());
            let began = around.world.now();
            drop(grant);
            let next = next.await.expect("it is served");
            let took = around.world.now() - began;
            assert!(took <= 8 * message, "{took} us, messages take {message}");
            drop(next);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}
