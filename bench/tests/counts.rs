//! Deterministic costs: the allocations of a lock, and the memory that a held lock retains.
//!
//! The coordinator runs on one thread with a paused clock, against stateless primaries that reply immediately, so
//! sockets and links are not counted. A change that needs more than these limits must raise them here.
//!
//! To find the allocation sites, run `DHAT=1 cargo test -p bench --test counts`, and open `bench/dhat-heap.json` in
//! <https://nnethercote.github.io/dh_view/dh_view.html>.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use redlock_core::lock::{AcquireVote, Drift, ExtendVote, Moment, Quorum, ReleaseVote, Resource, Ttl};
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::{
    AcquireRequest, Acquired, ClientPresence, Coordinator, Grant, LockSession, QueueLimits, Released, Rules,
    SessionRules,
};
use redlock_locks::entropy::Entropy;
use redlock_locks::primary::operation::Release;
use redlock_locks::primary::{LockNode, Operation, Ticket, Vote, WallClock};
use redlock_metrics::counters::Counters;
use redlock_proxy::command::{Binding, CommandLimits, LockCommand};
use redlock_proxy::router::{Route, SessionMode, route};
use redlock_resp::{RequestDecoder, RequestLimits, Version, encode_request};

#[global_allocator]
static ALLOCATOR: dhat::Alloc = dhat::Alloc;

const PRIMARIES: usize = 3;
const TTL: Duration = Duration::from_secs(30);
const LOCKS: u64 = 10_000;

/// A fake primary that immediately confirms every acquisition, extension and release.
#[derive(Debug)]
struct AlwaysGrants;

impl LockNode for AlwaysGrants {
    support::fake_primary!(redlock_locks, unlimited);

    fn address(&self) -> &'static str {
        "primary:6379"
    }

    fn submit(&self, operation: Operation, _timeout: Duration) {
        match operation {
            Operation::Acquire(acquire) => answer(acquire.ticket, AcquireVote::Granted),
            Operation::Extend(extend) => answer(extend.ticket, ExtendVote::Extended),
            Operation::Release(Release { ticket: Some(ticket), .. }) => answer(ticket, ReleaseVote::Deleted),
            other => panic!("unexpected operation {other:?}"),
        }
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        Some(WallClock { micros: now.as_micros(), votes: true })
    }
}

fn answer<V: Vote>(ticket: Ticket<V>, vote: V) {
    assert!(ticket.may_send(), "no operation is cancelled in this test");
    ticket.answer(vote);
}

/// A fake source of random bytes that always returns the same ones, so that runs are reproducible.
#[derive(Debug)]
struct FixedEntropy;

impl Entropy for FixedEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

struct Fixture {
    coordinator: Arc<Coordinator>,
    counters: Arc<Counters>,
    caller: Arc<ClientPresence>,
}

impl Fixture {
    fn new() -> Self {
        let rules = Rules {
            quorum: Quorum::majority(PRIMARIES).expect("a small set"),
            drift: Drift::from_parts_per_million(10_000),
            max_ttl: ttl(),
            attempts: 3,
            retry_delay: Duration::from_millis(25),
            node_timeout: Duration::from_millis(50),
            fence_retention: TTL,
            queues: QueueLimits { waiters: 1, waiters_per_key: 1 },
            sender: 0,
            sessions: SessionRules {
                max_lifetime: None,
                client_silence: None,
                release_on_close: false,
                max: 1 << 20,
                max_per_connection: 1 << 20,
            },
        };
        let nodes = (0..PRIMARIES).map(|_| Arc::new(AlwaysGrants) as Arc<dyn LockNode>).collect();
        let counters = Arc::new(Counters::default());
        let clock = Clock::runtime();
        let coordinator = Coordinator::new(
            Arc::new(redlock_locks::set::FixedSet),
            nodes,
            rules,
            clock,
            Arc::new(FixedEntropy),
            Arc::clone(&counters),
        );
        Self { coordinator, counters, caller: Arc::new(ClientPresence::default()) }
    }

    async fn acquire(&self, resource: &Resource) -> Grant {
        let request = AcquireRequest::plain(resource.clone(), ttl());
        match Arc::clone(&self.coordinator).acquire(request, Arc::clone(&self.caller)).await {
            Acquired::Granted(grant) => grant,
            other => panic!("expected a grant, got {other:?}"),
        }
    }

    async fn pair(&self, resource: &Resource) {
        let grant = self.acquire(resource).await;
        let token = grant.token().clone();
        grant.hand_over();
        let released = Arc::clone(&self.coordinator).release(resource.clone(), token).await;
        assert!(matches!(released, Released::Released), "{released:?}");
    }
}

fn ttl() -> Ttl {
    Ttl::from_millis(TTL.as_millis().try_into().expect("a small number")).expect("in range")
}

fn resource(number: u64) -> Resource {
    Resource::new(Bytes::from(format!("count:{number:014}")), 4_096).expect("a valid name")
}

/// A snapshot of the heap: the number of allocations ever made, and the blocks and bytes currently allocated.
#[derive(Debug, Clone, Copy)]
struct Heap {
    allocations: u64,
    blocks: u64,
    bytes: u64,
}

impl Heap {
    fn now() -> Self {
        let stats = dhat::HeapStats::get();
        Self { allocations: stats.total_blocks, blocks: stats.curr_blocks as u64, bytes: stats.curr_bytes as u64 }
    }

    fn since(self, before: Self) -> Self {
        Self {
            allocations: self.allocations - before.allocations,
            blocks: self.blocks.saturating_sub(before.blocks),
            bytes: self.bytes.saturating_sub(before.bytes),
        }
    }
}

#[track_caller]
fn at_most(what: &str, count: u64, limit: u64) {
    println!("{what}: {count}, at most {limit}");
    assert!(count <= limit, "{what}: {count} exceeds the limit of {limit}");
}

/// Checks the allocations and memory per lock operation against fixed limits. All checks are in one test, because
/// allocations of concurrent tests would be counted too. The test harness's own thread may add one or two among
/// thousands, so the per-operation counts are rounded down.
#[tokio::test(start_paused = true)]
async fn lock_allocations_stay_within_limits() {
    let _profiler = if std::env::var_os("DHAT").is_some() {
        dhat::Profiler::new_heap()
    } else {
        dhat::Profiler::builder().testing().build()
    };
    reading_requests();
    lock_and_unlock().await;
    waiting();
    held_for_a_session().await;
}

fn reading_requests() {
    let limits = RequestLimits { elements: 1_024, bulk_bytes: 1 << 20, request_bytes: 1 << 20, unauthenticated: false };
    let commands = CommandLimits::new(4_096, ttl(), Drift::from_parts_per_million(10_000), TTL);
    let mut buffer = BytesMut::with_capacity(1 << 20);
    for _ in 0..LOCKS {
        encode_request(&[b"RLOCK", b"count:00000000000000", b"30000"], &mut buffer);
    }
    let mut decoder = RequestDecoder::default();
    let mut read = |buffer: &mut BytesMut| {
        let request = decoder.decode(buffer, &limits).expect("a request").expect("a complete message");
        let route = route(request, SessionMode::Open, Version::Resp2, &commands);
        assert!(matches!(route, Route::Lock(LockCommand::Rlock(_))));
    };
    read(&mut buffer);
    let before = Heap::now();
    for _ in 1..LOCKS {
        read(&mut buffer);
    }
    let counted = Heap::now().since(before);
    // The argument list, and the lock's name.
    at_most("allocations per request read and routed", counted.allocations / (LOCKS - 1), 2);
}

async fn lock_and_unlock() {
    let (fixture, resource) = (Fixture::new(), resource(0));
    fixture.pair(&resource).await;
    let before = Heap::now();
    for _ in 0..LOCKS {
        fixture.pair(&resource).await;
    }
    let counted = Heap::now().since(before);
    // Each round, and the token.
    at_most("allocations per lock and unlock", counted.allocations / LOCKS, 3);
    at_most("blocks that released locks leave behind", counted.blocks, 0);
}

/// Checks that the future of an `RLOCK` that waits for a lock does not exceed its size limit.
fn waiting() {
    let fixture = Fixture::new();
    let request = AcquireRequest::plain(resource(0), ttl());
    let waiting = Arc::clone(&fixture.coordinator).acquire_in_queue(request, Arc::clone(&fixture.caller));
    at_most("bytes of a waiting RLOCK", size_of_val(&waiting) as u64, 584);
}

async fn held_for_a_session() {
    let fixture = Fixture::new();
    let session = LockSession::new(1, fixture.coordinator.clock().now());
    let before = Heap::now();
    for number in 0..LOCKS {
        let slot = fixture.coordinator.reserve(&session).expect("the session lock limit is not reached");
        let mut grant = fixture.acquire(&resource(number)).await;
        grant.bind([slot], Binding { notify: false });
        grant.hand_over();
    }
    let held = Heap::now().since(before);
    assert_eq!(fixture.counters.session_locks.value(), LOCKS);
    // The lock, and its name and token. The nodes and tables that index it add less than one block per lock.
    at_most("blocks per held lock", held.blocks / LOCKS, 2);
    // A few of these bytes depend on the registry's shard count, and thus on the number of cores.
    at_most("bytes per held lock", held.bytes / LOCKS, 326);

    let keeper = tokio::spawn(Arc::clone(&fixture.coordinator).run_renewals());
    renewed(&fixture, LOCKS).await;
    let before = Heap::now();
    renewed(&fixture, 2 * LOCKS).await;
    let counted = Heap::now().since(before);
    // The round and its task; the name and token that the three requests share, with their reference count; and
    // occasionally the ready queue.
    at_most("allocations per thousand renewals", counted.allocations.div_ceil(LOCKS / 1_000), 6_200);
    at_most("blocks that a renewal leaves behind", counted.blocks, 0);
    keeper.abort();
}

/// Advances the paused clock by a third of the ttl, so that session locks are due for renewal, and waits until the
/// total number of renewals reaches `renewals`.
async fn renewed(fixture: &Fixture, renewals: u64) {
    tokio::time::advance(TTL / 3).await;
    while fixture.counters.session_renewals.value() < renewals {
        tokio::task::yield_now().await;
    }
}
