//! Overload tests: when clients request more than the primaries can serve, latency rises but no held lock is lost.
//!
//! The production coordinator, its admission gate and the links' congestion windows run on the paused clock against
//! primaries with limited throughput. The load is open-loop: clients arrive at a fixed rate, whether or not earlier
//! ones have been served. Each acquires its own lock and releases it immediately. Other clients meanwhile hold session
//! locks that their proxy renews.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redlock_locks::coordinator::{
    AcquireRequest, Acquired, Binding, ClientPresence, Coordinator, Grant, LockSession, QueueLimits, Released,
    Resources, Rules,
};
use redlock_locks::counters::Counters;
use redlock_locks::entropy::Entropy;
use redlock_locks::lock::{LockKind, Owner, Permits, Quorum, Resource, Token, Ttl};
use redlock_locks::primary::ServerKind;
use support::Random;
use tokio::task::{JoinHandle, JoinSet};

use super::canaries::Canary;
use super::memory_loss::MemoryLoss;
use super::network::{World, drive};
use super::plan::{ORDINARY, Pace, Plan};
use super::{on_a_paused_clock, start_proxies};

/// Commands per second that a primary serves, roughly as in the overload cases seen in practice.
const COMMANDS: u64 = 3_000;
/// Number of clients that hold locks throughout the test.
const HOLDERS: usize = 12;

/// The variant of RLOCK that the clients of an overload test send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Owner,
    Fence,
    Shared,
    Permits,
    Session,
    Wait,
    Several,
}

const KINDS: [Kind; 8] =
    [Kind::Plain, Kind::Owner, Kind::Fence, Kind::Shared, Kind::Permits, Kind::Session, Kind::Wait, Kind::Several];

#[derive(Debug, Clone, Copy)]
struct Load {
    kind: Kind,
    ttl_ms: u64,
    proxies: usize,
    /// Duration of the load.
    seconds: usize,
}

/// A deterministic entropy source for the coordinators.
#[derive(Debug, Default)]
pub(super) struct SeededEntropy(pub(super) AtomicU64);

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let mut random = Random::stream(self.0.fetch_add(1, Ordering::Relaxed), 1);
        for part in bytes.chunks_mut(8) {
            part.copy_from_slice(&random.bits().to_le_bytes()[..part.len()]);
        }
    }
}

/// The fixture of an overload test: the primaries, the proxies, and clients that hold session locks throughout.
struct Stage {
    set: Arc<World>,
    proxies: Vec<Arc<Coordinator>>,
    counters: Arc<Counters>,
    holders: Vec<(Arc<LockSession>, Resource, Token, usize)>,
    tasks: JoinSet<()>,
}

impl Stage {
    async fn set(load: Load, canary: Option<Canary>) -> Self {
        Self::with_timeout(load, canary, 500).await
    }

    async fn with_timeout(load: Load, canary: Option<Canary>, node_timeout_ms: u64) -> Self {
        let plan = Plan {
            canary,
            total: 3,
            quorum: Quorum::majority(3).expect("a small set"),
            proxies: load.proxies,
            pace: Pace { node_timeout_ms, ttls_ms: [60_000; 4], ..ORDINARY },
            // No data is lost here, but the check for it reads the clock from which a link measures queueing delay.
            memory_loss: Some(MemoryLoss::Steps),
            probe_interval: 1_000_000,
            silence_timeout: 60_000_000,
            servers: ServerKind::Valkey9,
            service_time: 1_000_000 / COMMANDS,
            ..Plan::new(0, None)
        };
        let (counters, mut tasks) = (Arc::<Counters>::default(), JoinSet::new());
        let set = start_proxies(&plan, &mut Random::stream(0, 3), &counters);
        set.with(|state| state.distance.fill(100));
        tasks.spawn(drive(Arc::clone(&set)));
        // The links connect.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let proxies: Vec<_> = (0..load.proxies)
            .map(|proxy| {
                let entropy = Arc::new(SeededEntropy(AtomicU64::new((proxy as u64) << 40)));
                Coordinator::new(
                    set.with(|state| state.proxies[proxy].primaries.nodes()),
                    Rules { queues: QueueLimits { waiters: 100_000, waiters_per_key: 100 }, ..plan.rules(proxy) },
                    set.clock(),
                    entropy,
                    Arc::clone(&counters),
                )
            })
            .collect();
        for proxy in &proxies {
            drop(tasks.spawn(Arc::clone(proxy).run_renewals()));
        }
        let mut stage = Self { set, proxies, counters, holders: Vec::new(), tasks };
        for number in 0..HOLDERS {
            stage.hold(number).await;
        }
        stage
    }

    /// Acquires the session lock with this number and keeps it for the whole test. Even-numbered locks have a short
    /// TTL, so the proxy renews them several times per second.
    async fn hold(&mut self, number: usize) {
        let (proxy, resource) = (number % self.proxies.len(), name("held", number));
        let coordinator = &self.proxies[proxy];
        let session = LockSession::new(number as u64, coordinator.clock().now());
        let slot = coordinator.reserve(&session).expect("a session slot is free");
        let request = AcquireRequest::plain(resource.clone(), ttl(if number.is_multiple_of(2) { 600 } else { 10_000 }));
        let Acquired::Granted(mut grant) = Arc::clone(coordinator).acquire(request, Arc::default()).await else {
            panic!("the lock is uncontended")
        };
        grant.bind([slot], Binding { notify: false });
        let token = grant.token().clone();
        grant.hand_over();
        self.holders.push((session, resource, token, proxy));
    }

    /// Starts `per_second` clients per second for the load's duration. Returns the number of successes in each second.
    async fn load(&self, load: Load, per_second: u64) -> Vec<u64> {
        let seconds = load.seconds;
        let granted: Arc<[AtomicU64]> = (0..=seconds).map(|_| AtomicU64::new(0)).collect();
        let (began, mut clients) = (self.set.now(), Vec::new());
        for number in 0..per_second * seconds as u64 {
            let due = began + number * 1_000_000 / per_second;
            while self.set.now() < due {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let number = usize::try_from(number).expect("the value is small");
            let (coordinator, set) = (Arc::clone(&self.proxies[number % self.proxies.len()]), Arc::clone(&self.set));
            let granted = Arc::clone(&granted);
            clients.push(tokio::spawn(async move {
                if lock_and_release(&coordinator, load, number).await {
                    let second = usize::try_from((set.now() - began) / 1_000_000).expect("the value is small");
                    granted[second.min(seconds)].fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
        all(clients).await;
        granted.iter().take(seconds).map(|granted| granted.load(Ordering::Relaxed)).collect()
    }
}

impl Stage {
    /// Measures peak throughput, in grants per second, with enough closed-loop clients to saturate the primaries.
    async fn peak(&self, load: Load) -> u64 {
        const CLIENTS: usize = 60;
        let (end, granted) = (self.set.now() + 2_000_000, Arc::new(AtomicU64::new(0)));
        let clients = (0..CLIENTS).map(|client| {
            let (coordinator, set) = (Arc::clone(&self.proxies[client % self.proxies.len()]), Arc::clone(&self.set));
            let granted = Arc::clone(&granted);
            tokio::spawn(async move {
                let mut number = client;
                while set.now() < end {
                    // A semaphore that was just used skips the read of its permits, which those of the load cannot.
                    number += if load.kind == Kind::Permits { 1_000_000 } else { 0 };
                    let is_granted = lock_and_release(&coordinator, load, number).await;
                    granted.fetch_add(u64::from(is_granted && set.now() >= end - 1_000_000), Ordering::Relaxed);
                }
            })
        });
        all(clients.collect()).await;
        granted.load(Ordering::Relaxed)
    }

    /// Asserts that one second after the load ends, requests are served promptly and no held lock has been lost. `what`
    /// names the test case in failure messages.
    async fn assert_recovers(self, what: &str) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A renewal may be in flight.
        let end = self.set.now() + 10_000;
        let is_drained = || self.set.with(|state| state.links.iter().all(|link| link.production.is_drained()));
        while !is_drained() && self.set.now() < end {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(is_drained(), "{what}: operations are still queued");
        for number in 0..20 {
            let (began, load) = (self.set.now(), Load { kind: Kind::Plain, ttl_ms: 30_000, proxies: 1, seconds: 0 });
            assert!(
                lock_and_release(&self.proxies[number % self.proxies.len()], load, number).await,
                "{what}: refused after the load"
            );
            let took = self.set.now() - began;
            assert!(took < 10_000, "{what}: a lock and its release took {took} us after the load");
        }
        assert_eq!(self.counters.session_lost.value(), 0, "{what}: locks that were held are lost");
        for (_session, resource, token, proxy) in self.holders {
            let released = Arc::clone(&self.proxies[proxy]).release(resource, token).await;
            assert!(matches!(released, Released::Released), "{what}: {released:?} of a lock that was held");
        }
        drop(self.tasks);
    }
}

/// Acquires and releases one lock. Returns whether the client held it.
async fn lock_and_release(coordinator: &Arc<Coordinator>, Load { kind, ttl_ms, .. }: Load, number: usize) -> bool {
    let (coordinator, client, ttl) = (Arc::clone(coordinator), Arc::<ClientPresence>::default(), ttl(ttl_ms));
    let plain = AcquireRequest::plain(name("own", if kind == Kind::Shared { 0 } else { number }), ttl);
    let owner = Owner::new(format!("client-{number}")).expect("a short name");
    let request = match kind {
        Kind::Owner => AcquireRequest { owner: Some(owner), ..plain },
        Kind::Fence => AcquireRequest { kind: LockKind::Fenced, ..plain },
        Kind::Shared => AcquireRequest { kind: LockKind::Shared, ..plain },
        Kind::Permits => AcquireRequest { kind: LockKind::Semaphore(Permits::new(2).expect("a valid count")), ..plain },
        Kind::Wait => AcquireRequest { wait: Duration::from_secs(1), ..plain },
        Kind::Several => AcquireRequest {
            resources: Resources::Several(["one", "two", "three"].map(|what| name(what, number)).into()),
            ..plain
        },
        Kind::Plain | Kind::Session => plain,
    };
    let session = LockSession::new(number as u64, coordinator.clock().now());
    let slot = (kind == Kind::Session).then(|| coordinator.reserve(&session).expect("a session slot is free"));
    let Acquired::Granted(mut grant) = Arc::clone(&coordinator).acquire(request, client).await else { return false };
    if let Some(slot) = slot {
        grant.bind([slot], Binding { notify: false });
    }
    deliver_and_release(&coordinator, grant).await
}

/// Delivers `grant` to its simulated client and releases the lock immediately. Returns false if the grant had already
/// expired, or if the release found that the lock was not held.
async fn deliver_and_release(coordinator: &Arc<Coordinator>, grant: Grant) -> bool {
    if grant.validity(coordinator.clock().now()).is_none() {
        return false;
    }
    let (resources, token): (Vec<_>, _) = (grant.resources().cloned().collect(), grant.token().clone());
    grant.hand_over();
    // A release that times out does not mean that the lock was not held.
    let releases = resources.into_iter().map(|resource| Arc::clone(coordinator).release(resource, token.clone()));
    futures_util::future::join_all(releases).await.iter().all(|released| !matches!(released, Released::NotHeld))
}

async fn all(clients: Vec<JoinHandle<()>>) {
    for client in clients {
        client.await.expect("no client panics");
    }
}

fn ttl(ms: u64) -> Ttl {
    Ttl::from_millis(ms).expect("in range")
}

fn name(what: &str, number: usize) -> Resource {
    Resource::new(format!("{what}-{number}"), 64).expect("a short name")
}

/// Measures the peak throughput, then offers `times` times that rate. Returns the peak in grants per second, and the
/// grants in each second of the overload.
async fn granted_under_load(stage: &Stage, load: Load, times: u64) -> (u64, Vec<u64>) {
    let peak = stage.peak(load).await;
    (peak, stage.load(load, times * peak).await)
}

/// Offers `times` times the peak request rate, and asserts that throughput stays at or above 80% of the peak in every
/// second. Semaphores with a ttl of 300 ms on three proxies reach only 74% in the first second: each of their two round
/// trips must fit into a timeout of 30 ms.
fn is_served(load: Load, times: u64) {
    on_a_paused_clock(async {
        let what = format!("{load:?}, {times} times as much as can be served");
        let stage = Stage::set(load, None).await;
        let (peak, granted) = granted_under_load(&stage, load, times).await;
        let peak = granted.iter().copied().max().unwrap_or_default().max(peak);
        let percent = match load {
            Load { kind: Kind::Permits, ttl_ms: 300, proxies: 3, .. } => 70,
            _ => 80,
        };
        assert!(granted.iter().all(|granted| *granted * 100 >= peak * percent), "{what}: {granted:?}, at best {peak}");
        assert!(stage.counters.busy_refused.value() > 0, "{what}: no request was refused as busy");
        stage.assert_recovers(&what).await;
    });
}

#[test]
fn tenfold_load_keeps_throughput_and_held_locks() {
    for (times, proxies) in [(2, 1), (2, 3), (10, 1), (10, 3)] {
        is_served(Load { kind: Kind::Plain, ttl_ms: 30_000, proxies, seconds: 3 }, times);
    }
}

#[test]
fn every_kind_of_lock_is_served_under_load() {
    for kind in KINDS {
        for (ttl_ms, proxies) in [(30_000, 1), (30_000, 3), (300, 1), (300, 3)] {
            is_served(Load { kind, ttl_ms, proxies, seconds: 2 }, 5);
        }
    }
}

#[test]
fn client_that_retries_without_a_pause_is_rejected_once_per_timeout() {
    on_a_paused_clock(async {
        let stage = Stage::set(Load { kind: Kind::Plain, ttl_ms: 30_000, proxies: 1, seconds: 0 }, None).await;
        let end = stage.set.now() + 1_500_000;
        let clients = (0..2_000).map(|number| {
            let (coordinator, set) = (Arc::clone(&stage.proxies[0]), Arc::clone(&stage.set));
            tokio::spawn(async move {
                let (client, mut rejected_at) = (Arc::<ClientPresence>::default(), None);
                while set.now() < end {
                    let request = AcquireRequest::plain(name("own", number), ttl(30_000));
                    if let Acquired::Granted(grant) =
                        Arc::clone(&coordinator).acquire(request, Arc::clone(&client)).await
                    {
                        assert!(deliver_and_release(&coordinator, grant).await);
                        rejected_at = None;
                    } else if let Some(before) = rejected_at.replace(set.now()) {
                        assert!(set.now() - before >= 500_000, "rejected again after {} us", set.now() - before);
                    }
                }
            })
        });
        all(clients.collect()).await;
        assert!(stage.counters.busy_refused.value() > 2_000);
        stage.assert_recovers("clients that retry without a pause").await;
    });
}

/// Returns the normal peak throughput, and the grants in each second of an overload in which the primaries' clocks show
/// no queue.
fn granted_with_a_hidden_queue(node_timeout_ms: u64) -> (u64, Vec<u64>) {
    let load = Load { kind: Kind::Plain, ttl_ms: 30_000, proxies: 1, seconds: 3 };
    let peak = on_a_paused_clock(async { Stage::set(load, None).await.peak(load).await });
    on_a_paused_clock(async {
        let stage = Stage::with_timeout(load, Some(Canary::QueueHiddenFromTheWindow), node_timeout_ms).await;
        (peak, stage.load(load, 5 * peak).await)
    })
}

#[test]
fn ceiling_on_the_round_trip_keeps_throughput_with_a_hidden_queue() {
    let (peak, granted) = granted_with_a_hidden_queue(500);
    assert!(granted[2] * 2 >= peak, "{granted:?}, at best {peak}");
}

/// Negative control: if the congestion window sees no queueing delay, and requests time out before they reach its
/// ceiling on the round trip, the primaries spend their time on requests that have timed out (congestion collapse).
#[test]
fn throughput_collapses_without_the_window() {
    let (peak, granted) = granted_with_a_hidden_queue(20);
    assert!(granted[2] * 10 < peak, "{granted:?}, at best {peak}");
}
