//! Tests of admission control against mock primaries with limited capacity, on a paused clock.

mod scheduler;

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::task::JoinHandle;

use super::*;
use crate::clock::Clock;
use crate::coordinator::{AcquireRequest, Acquired, QueueLimits, Released, Rules, SessionRules};
use crate::entropy::SystemEntropy;
use crate::lock::{AcquireVote, Drift, InspectVote, Moment, Quorum, ReleaseVote, Token, Ttl};
use crate::primary::{Operation, WallClock};

/// A mock primary that replies only when the test tells it to.
#[derive(Default)]
struct Node {
    /// Maximum number of operations in flight, or `None` if the primary is unreachable.
    capacity: Mutex<Option<usize>>,
    pending: Mutex<Vec<Operation>>,
    on_capacity: OnceLock<Arc<Notify>>,
    is_silent: AtomicBool,
}

impl Node {
    fn set_capacity(&self, capacity: Option<usize>) {
        *self.capacity.lock() = capacity;
        self.report_capacity();
    }

    fn report_capacity(&self) {
        self.on_capacity.get().expect("admission control has subscribed").notify_one();
    }

    fn pending(&self) -> usize {
        self.pending.lock().len()
    }

    /// Makes the mock primary reply to all operations that it has received so far.
    fn answer(&self) {
        let pending = std::mem::take(&mut *self.pending.lock());
        for operation in pending {
            match operation {
                Operation::Acquire(acquire) if acquire.ticket.may_send() => acquire.ticket.answer(AcquireVote::Granted),
                Operation::Inspect(inspect) => inspect.ticket.answer(InspectVote::Free),
                Operation::Release(release) => {
                    release.ticket.into_iter().for_each(|ticket| ticket.answer(ReleaseVote::Deleted));
                }
                _ => {}
            }
        }
        self.report_capacity();
    }
}

impl LockNode for Node {
    support::fake_primary!(crate);

    fn address(&self) -> &'static str {
        "primary:6379"
    }

    fn submit(&self, operation: Operation, _timeout: Duration) {
        self.pending.lock().push(operation);
    }

    fn free_capacity(&self) -> Option<usize> {
        let capacity = *self.capacity.lock();
        capacity.map(|capacity| capacity.saturating_sub(self.pending()))
    }

    fn silent_for(&self) -> Duration {
        // Less than the full timeout: a busy proxy writes the first request some time after the next one has begun to
        // wait.
        if self.is_silent.load(Ordering::Relaxed) { Duration::from_millis(450) } else { Duration::ZERO }
    }

    fn notify_on_capacity(&self, on_capacity: Arc<Notify>) {
        self.on_capacity.set(on_capacity).expect("one coordinator");
    }

    fn wall_clock(&self, _now: Moment) -> Option<WallClock> {
        None
    }
}

struct Fixture {
    nodes: [Arc<Node>; 3],
    coordinator: Arc<Coordinator>,
}

impl Fixture {
    /// Creates three mock primaries, each of which accepts `capacity` operations in flight.
    fn new(capacity: usize) -> Self {
        let nodes: [Arc<Node>; 3] = Default::default();
        let rules = Rules {
            quorum: Quorum::majority(nodes.len()).expect("a few primaries"),
            drift: Drift::from_parts_per_million(10_000),
            max_ttl: Ttl::from_millis(60_000).expect("in range"),
            attempts: 3,
            retry_delay: Duration::from_millis(25),
            node_timeout: Duration::from_millis(500),
            sessions: SessionRules {
                max_lifetime: None,
                client_silence: None,
                release_on_close: false,
                max: 1_000_000,
                max_per_connection: 1_024,
            },
            fence_retention: Duration::from_hours(7 * 24),
            queues: QueueLimits { waiters: 100, waiters_per_key: 100 },
            sender: 0,
        };
        let all = nodes.iter().map(|node| Arc::clone(node) as Arc<dyn LockNode>).collect();
        let coordinator = Coordinator::new(
            Arc::new(crate::set::FixedSet),
            all,
            rules,
            Clock::runtime(),
            Arc::new(SystemEntropy),
            Arc::default(),
        );
        for node in &nodes {
            node.set_capacity(Some(capacity));
        }
        Self { nodes, coordinator }
    }

    fn request(key: &'static str, wait: Duration) -> AcquireRequest {
        AcquireRequest { wait, ..AcquireRequest::plain(resource(key), Ttl::from_millis(10_000).expect("a ttl")) }
    }

    /// Spawns a task that requests the lock `key` as a new client.
    fn acquire(&self, key: &'static str) -> JoinHandle<Acquired> {
        self.acquire_with_wait(key, Duration::ZERO)
    }

    fn acquire_with_wait(&self, key: &'static str, wait: Duration) -> JoinHandle<Acquired> {
        tokio::spawn(Arc::clone(&self.coordinator).acquire(Self::request(key, wait), Arc::default()))
    }

    /// Lets all runnable tasks make progress, and returns the number of pending operations on each primary.
    async fn pending(&self) -> [usize; 3] {
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        self.nodes.each_ref().map(|node| node.pending())
    }

    fn answer(&self) {
        self.nodes.iter().for_each(|node| node.answer());
    }
}

fn resource(key: &'static str) -> Resource {
    Resource::new(Bytes::from_static(key.as_bytes()), 64).expect("a short name")
}

fn is_granted(ended: &Acquired) -> bool {
    matches!(ended, Acquired::Granted(_))
}

async fn sleep(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn attempt_starts_only_when_a_quorum_has_capacity() {
    let fixture = Fixture::new(1);
    let first = fixture.acquire("a");
    assert_eq!(fixture.pending().await, [1; 3]);
    let second = fixture.acquire("b");
    sleep(400).await;
    assert_eq!((fixture.pending().await, fixture.coordinator.counters.busy_waiting.value()), ([1; 3], 1));
    fixture.nodes[0].answer();
    assert_eq!(fixture.pending().await, [0, 1, 1], "one primary with capacity is not a quorum");
    fixture.nodes[1].answer();
    assert_eq!(fixture.pending().await, [1, 1, 2], "two primaries with capacity are a quorum");
    fixture.answer();
    let (first, second) = (first.await.expect("no panic"), second.await.expect("no panic"));
    assert!(is_granted(&first));
    let Acquired::Granted(second) = second else { panic!("{second:?}") };
    let now = fixture.coordinator.clock.now();
    assert!(now.since(second.started()) < Duration::from_millis(10), "validity starts at admission");
    assert_eq!(fixture.coordinator.counters.busy_waiting.value(), 0);
}

#[tokio::test(start_paused = true)]
async fn admissions_match_the_free_capacity() {
    let fixture = Fixture::new(4);
    let all: Vec<_> =
        ["a", "b", "c", "d", "e", "f", "g", "h", "i"].into_iter().map(|key| fixture.acquire(key)).collect();
    for pending in [4, 4, 1] {
        assert_eq!(fixture.pending().await, [pending; 3]);
        fixture.answer();
    }
    for one in all {
        assert!(is_granted(&one.await.expect("no panic")));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_sends_nothing_to_the_primaries() {
    let fixture = Fixture::new(1);
    let first = fixture.acquire("a");
    let (gone, next) = (fixture.acquire("b"), fixture.acquire("c"));
    fixture.pending().await;
    gone.abort();
    assert!(gone.await.is_err_and(|error| error.is_cancelled()));
    fixture.answer();
    let first = first.await.expect("no panic");
    assert!(is_granted(&first));
    assert_eq!(fixture.pending().await, [1; 3]);
    let pending = fixture.nodes[0].pending.lock().iter().all(|one| *one.resource() == resource("c"));
    assert!(pending, "nothing is sent for the cancelled request");
    fixture.answer();
    assert!(is_granted(&next.await.expect("no panic")));
}

/// A waiting request is admitted, but its future is dropped before it runs. The capacity reserved for it must go to the
/// next request.
#[tokio::test(start_paused = true)]
async fn cancelled_admission_passes_its_slot_to_the_next_waiter() {
    let fixture = Fixture::new(1);
    let first = fixture.acquire("a");
    fixture.pending().await;
    let client = ClientPresence::default();
    let key = [resource("b")];
    let mut gone = Box::pin(fixture.coordinator.enter(&client, &key));
    assert!((&mut gone).now_or_never().is_none());
    let next = fixture.acquire("c");
    fixture.pending().await;
    fixture.answer();
    // The notified task admits the first waiter, which is never polled.
    assert_eq!((fixture.pending().await, fixture.coordinator.admission.entering.load(Ordering::Relaxed)), ([0; 3], 1));
    drop(gone);
    assert_eq!((fixture.pending().await, fixture.coordinator.admission.entering.load(Ordering::Relaxed)), ([1; 3], 0));
    fixture.answer();
    assert!(is_granted(&first.await.expect("no panic")) && is_granted(&next.await.expect("no panic")));
}

#[tokio::test(start_paused = true)]
async fn admission_timeout_returns_a_busy_error() {
    let fixture = Fixture::new(1);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let began = fixture.coordinator.clock.now();
    let mut all: Vec<_> = keys.into_iter().map(|key| fixture.acquire(key)).collect();
    let long = fixture.acquire_with_wait("patient", Duration::from_secs(10));
    for _ in 0..5 {
        sleep(120).await;
        fixture.answer();
    }
    let late = all.split_off(6);
    for one in late {
        let Acquired::NoQuorum(reason) = one.await.expect("no panic") else { panic!("there was no room") };
        assert!(reason.to_string().starts_with("NOQUORUM busy: "), "{reason}");
    }
    assert!(fixture.coordinator.clock.now().since(began) <= Duration::from_millis(601));
    let counters = &fixture.coordinator.counters;
    assert!(counters.busy_refused.value() >= 2 && counters.rlock_noquorum.value() == 0);
    while !long.is_finished() {
        sleep(120).await;
        fixture.answer();
    }
    assert!(is_granted(&long.await.expect("no panic")), "a request with WAIT has its own deadline");
}

/// While the primaries are overloaded, a request with WAIT is held back by admission control until its own deadline. It
/// gets the lock in the end, although a request for the same lock without WAIT was rejected meanwhile.
#[tokio::test(start_paused = true)]
async fn queue_head_waits_for_capacity_until_its_deadline() {
    let fixture = Fixture::new(1);
    let _first = fixture.acquire("a");
    fixture.pending().await;
    let long = fixture.acquire_with_wait("b", Duration::from_secs(10));
    let short = fixture.acquire_with_wait("c", Duration::from_millis(700));
    fixture.pending().await;
    let Acquired::NoQuorum(reason) = fixture.acquire("b").await.expect("no panic") else { panic!("nothing is known") };
    assert!(reason.to_string().starts_with("NOQUORUM busy: "), "{reason}");
    let Acquired::NoQuorum(reason) = short.await.expect("no panic") else { panic!("there was no room") };
    assert!(reason.to_string().starts_with("NOQUORUM busy: "), "{reason}");
    // Six node timeouts. The round that occupies the capacity may last five seconds in total.
    sleep(3_000).await;
    assert_eq!(fixture.pending().await, [1; 3], "the waiter has sent nothing yet");
    fixture.answer();
    assert_eq!(fixture.pending().await, [1; 3]);
    fixture.answer();
    assert!(is_granted(&long.await.expect("no panic")));
}

#[tokio::test(start_paused = true)]
async fn disconnect_shortens_the_wait_for_capacity() {
    let fixture = Fixture::new(1);
    let _first = fixture.acquire("a");
    fixture.pending().await;
    let client = Arc::<ClientPresence>::default();
    let request = Fixture::request("b", Duration::from_secs(60));
    let waiting = tokio::spawn(Arc::clone(&fixture.coordinator).acquire(request, Arc::clone(&client)));
    fixture.pending().await;
    let began = fixture.coordinator.clock.now();
    client.leave();
    // A request sent before the disconnect is tried once, like a command without WAIT.
    assert!(matches!(waiting.await.expect("no panic"), Acquired::NoQuorum(_)));
    assert!(fixture.coordinator.clock.now().since(began) <= Duration::from_millis(501));
}

#[tokio::test(start_paused = true)]
async fn unresponsive_primaries_are_not_reported_as_busy() {
    let fixture = Fixture::new(1);
    fixture.nodes[..2].iter().for_each(|node| node.is_silent.store(true, Ordering::Relaxed));
    let _first = fixture.acquire("a");
    fixture.pending().await;
    let Acquired::NoQuorum(reason) = fixture.acquire("b").await.expect("no panic") else { panic!("there was no room") };
    let expected = "NOQUORUM 1 of 3 primaries voted, 2 needed: primary:6379 timed out after 500 ms; \
                    primary:6379 timed out after 500 ms";
    assert_eq!(reason.to_string(), expected);
    let counters = &fixture.coordinator.counters;
    assert_eq!((counters.busy_refused.value(), counters.rlock_noquorum.value()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn requests_are_admitted_when_too_few_primaries_can_vote() {
    let fixture = Fixture::new(1);
    let _first = fixture.acquire("a");
    fixture.pending().await;
    let _second = fixture.acquire("b");
    assert_eq!(fixture.pending().await, [1; 3]);
    fixture.nodes[0].set_capacity(None);
    assert_eq!(fixture.pending().await, [1; 3], "the other primaries are a quorum without capacity");
    fixture.nodes[1].set_capacity(None);
    assert_eq!(fixture.pending().await, [2; 3], "the attempt is admitted, so that it reports the real error");
}

#[tokio::test(start_paused = true)]
async fn releases_and_extensions_never_wait() {
    let fixture = Fixture::new(1);
    let _first = fixture.acquire("a");
    let _second = fixture.acquire("b");
    fixture.pending().await;
    let token = Token::new(Bytes::from_static(b"token")).expect("a token");
    let release = tokio::spawn(Arc::clone(&fixture.coordinator).release(resource("c"), token.clone()));
    assert_eq!(fixture.pending().await, [2; 3]);
    let ttl = Ttl::from_millis(10_000).expect("a ttl");
    let _extension = tokio::spawn(Arc::clone(&fixture.coordinator).extend(resource("c"), token, ttl, None));
    assert_eq!(fixture.pending().await, [3; 3]);
    fixture.answer();
    assert!(matches!(release.await.expect("no panic"), Released::Released));
}

#[tokio::test(start_paused = true)]
async fn repeated_rejections_let_other_tasks_run() {
    let fixture = Fixture::new(0);
    let retry = || {
        let client = Arc::<ClientPresence>::default();
        client.set_rejected(fixture.coordinator.clock.now().after(Duration::from_millis(500)));
        tokio::spawn(Arc::clone(&fixture.coordinator).acquire(Fixture::request("a", Duration::ZERO), client))
    };
    let clients: Vec<_> = std::iter::repeat_with(retry).take(1_000).collect();
    let rejected = || clients.iter().filter(|client| client.is_finished()).count();
    sleep(500).await;
    let began = Instant::now();
    let mut before = rejected();
    while before < clients.len() {
        // A spawned task goes to the end of the run queue, as a link's task does when a reply arrives.
        tokio::spawn(async {}).await.expect("it does nothing");
        assert!(rejected() - before <= 4 * REJECTIONS_PER_YIELD, "{before}, then {}", rejected());
        before = rejected();
    }
    assert_eq!(began.elapsed(), Duration::ZERO, "with CPU to spare, nothing waits for a timer");
}

#[tokio::test(start_paused = true)]
async fn repeated_rejection_is_delayed_for_a_limited_time() {
    let fixture = Fixture::new(0);
    let admission = &fixture.coordinator.admission;
    let _taken = admission.rejecting.try_acquire_many(REJECTIONS_PER_YIELD.try_into().expect("few"));
    let (client, began) = (Arc::<ClientPresence>::default(), Instant::now());
    let ask = || Arc::clone(&fixture.coordinator).acquire(Fixture::request("a", Duration::ZERO), Arc::clone(&client));
    assert!(matches!(ask().await, Acquired::NoQuorum(reason) if reason.is_busy()));
    assert_eq!(began.elapsed(), Duration::from_millis(500), "the first rejection is not delayed");
    assert!(matches!(ask().await, Acquired::NoQuorum(reason) if reason.is_busy()));
    assert_eq!(began.elapsed(), Duration::from_secs(1) + REJECTION_MAX_DELAY);
}
