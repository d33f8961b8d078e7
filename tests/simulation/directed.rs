//! Scripted scenarios that random faults would rarely produce, such as a release through another proxy racing with a
//! renewal.

use std::sync::Arc;
use std::time::Duration;

use redlock_locks::limits::{NODE_TIMEOUT_MS_DEFAULT, SILENCE_TIMEOUT_MS_DEFAULT};
use redlock_locks::lock::{NodeId, Quorum};
use redlock_locks::primary::ServerKind;
use support::Random;
use tokio::task::{JoinHandle, JoinSet};

use super::canaries::Canary;
use super::checker::Claim;
use super::client::{Client, Ownership};
use super::failover::Successor;
use super::memory_loss::MemoryLoss;
use super::network::State;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::{Micros, RestartFrom};
use super::sessions::SessionClient;
use super::test_bed::TestBed;
use super::{begin, on_a_paused_clock, restart_proxies, run_renewals};

/// TTL of the session lock, which is renewed every 200 ms.
const TTL_MS: u64 = 600;

/// The fixture of a scripted scenario: three primaries and two proxies with low latency between them, and a client that
/// takes session locks.
struct Stage {
    around: Arc<TestBed>,
    client: SessionClient,
    plan: Plan,
    began: Micros,
    driver: JoinHandle<()>,
    renewal_tasks: JoinSet<()>,
}

impl Stage {
    async fn set(canary: Option<Canary>) -> Self {
        let (quorum, pace) = (Quorum::majority(3).expect("a small set"), Pace { fenced: 0, ..ORDINARY });
        Self::of(Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, canary) }).await
    }

    /// Sets up three primaries that can lose data, and two proxies that probe so rarely that they do not notice a loss
    /// while idle.
    async fn with_data_loss(canary: Option<Canary>) -> Self {
        let quorum = Quorum::majority(3).expect("a small set");
        let (memory_loss, probe_interval) = (Some(MemoryLoss::Steps), 5_000_000);
        let plan = Plan { total: 3, quorum, proxies: 2, keys: 1, pace: ORDINARY, memory_loss, ..Plan::new(0, canary) };
        Self::of(Plan { probe_interval, ..plan }).await
    }

    async fn of(plan: Plan) -> Self {
        let mut random = Random::stream(plan.seed, 3);
        let (around, driver) = begin(&plan, &mut random, &Arc::default());
        let renewal_tasks = run_renewals(&around);
        around.world.with(|state| state.distance.fill(200));
        sleep(50).await;
        let client = SessionClient::new(0, random, Arc::clone(&around));
        Self { client, began: around.world.now(), around, driver, renewal_tasks, plan }
    }

    /// Requests a three-second lock as client `number`, and returns whether it was granted.
    async fn take(&self, number: usize, proxy: usize) -> bool {
        let mut client = Client::new(number, Ownership::Anonymous, Random::stream(1, 1), Arc::clone(&self.around));
        client.take_with_wait(0, proxy, 0).await.is_some()
    }

    fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        self.around.world.with(change)
    }

    /// Returns the time `milliseconds` after the start of the scenario.
    fn at(&self, milliseconds: u64) -> Micros {
        self.began + milliseconds * 1_000
    }

    fn end(self) -> Option<Claim> {
        self.driver.abort();
        self.with(|state| state.checker.violation.as_ref().map(|violation| violation.claim))
    }
}

/// Returns the index of a proxy's link to a primary.
fn link(proxy: usize, primary: usize) -> usize {
    3 * proxy + primary
}

/// Holds back all further messages on a link until `until`. `direction` is 0 for requests and 1 for replies.
fn stop(state: &mut State, link: usize, direction: usize, until: Micros) {
    let connection = state.links[link].connection().expect("the link is open");
    state.connections[connection].stopped_until[direction] = until;
}

async fn sleep(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}

/// Scenario: the renewal of a session lock must not write the lock back to a primary on which a release has deleted it.
/// `canary` is a deliberate bug to enable. Returns the violated guarantee, if any.
///
/// Two primaries grant a lock. The first primary also sets the record, but its reply is delayed. A release through
/// another proxy deletes the record on the first and second primaries and returns 1. Between the two deletions a
/// renewal succeeds, and finds the record missing on the first primary.
pub(super) fn restore_after_a_release(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let quorum = Quorum::majority(3).expect("a small set");
        let pace = Pace { fenced: 0, node_timeout_ms: 110, ..ORDINARY };
        let mut stage =
            Stage::of(Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, canary) })
                .await;
        let (answered, healed) = (stage.at(130), stage.at(5_000));
        stage.with(|state| stop(state, link(0, 0), 1, answered));
        let bound = stage.client.take_through(0, 0, TTL_MS, 0).await.expect("two have granted it");
        // The repair begins 100 ms after the first primary has timed out.
        let repaired = stage.at(260);
        sleep(175).await;
        stage.with(|state| {
            // The release reaches the second primary after a repair that does not wait, and never reaches the third.
            stop(state, link(1, 1), 0, repaired);
            stop(state, link(1, 2), 0, healed);
            state.health[2].unreachable_until = healed;
        });
        stage.client.release_elsewhere(&bound).await;
        let restored = stage.with(|state| state.sessions.restored_records);
        assert_eq!(restored, u64::from(canary.is_some()), "the lock was on a quorum, and the record absent");
        stage.end()
    })
}

/// Scenario: a delayed RLOCK that replaces its own `OWNER`'s token must not lead to the lock being freed. Returns the
/// violated guarantee, if any.
///
/// A client's first request is stuck in a load balancer, and its retry through another proxy is granted. The first
/// request then arrives and replaces the token. Its connection closes gracefully, which releases session locks in this
/// configuration. Another client then requests the lock.
pub(super) fn late_take_over(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let quorum = Quorum::majority(3).expect("a small set");
        let pace = Pace { fenced: 0, ..ORDINARY };
        let plan = Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, canary) };
        let stage = Stage::of(Plan { release_on_close: true, ..plan }).await;
        let mut client = Client::new(1, Ownership::Owned, Random::stream(1, 1), Arc::clone(&stage.around));
        assert!(client.take_with_wait(0, 1, 0).await.is_some(), "it is free");
        let session = client.abandoned_take_over(0, 0).await;
        stage.around.proxies.get(0).stream_ended(&session);
        sleep(100).await;
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "the first owner still relies on the lock");
        stage.end()
    })
}

/// Scenario: a clock step must be detected across a reconnect. Returns the violated property, if any.
///
/// Two primaries grant a lock. The clock of one jumps an hour forward, which expires the lock there, while the second
/// proxy's connection to it is down, and the granting proxy does not see the jump. Another client then requests the
/// lock through the second proxy.
pub(super) fn step_while_the_link_is_lost(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let stage = Stage::with_data_loss(canary).await;
        let healed = stage.at(5_000);
        stage.with(|state| stop(state, link(0, 2), 0, healed));
        assert!(stage.take(1, 0).await, "two have granted it");
        stage.with(|state| {
            stop(state, link(0, 0), 1, healed);
            state.lose(link(1, 0));
            state.step(0, 3_600_000_000);
        });
        sleep(100).await;
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "the clock step expired the lock");
        stage.end()
    })
}

/// Scenario: a proxy must notice that the marker has been replaced. Returns the violated property, if any.
///
/// Two primaries grant a lock. One of them is flushed and gets a new marker while the second proxy is idle. Another
/// client then requests the lock through the second proxy.
pub(super) fn flushed_and_marked_by_another(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let stage = Stage::with_data_loss(canary).await;
        let healed = stage.at(5_000);
        stage.with(|state| stop(state, link(0, 2), 0, healed));
        assert!(stage.take(1, 0).await, "two have granted it");
        stage.with(|state| state.flush_all(0));
        assert!(!stage.take(2, 0).await, "its proxy sees that the marker is gone");
        sleep(100).await;
        assert!(stage.with(|state| state.primaries[0].is_marked()), "and writes another one");
        assert_eq!(stage.take(3, 1).await, canary.is_some(), "the marker was replaced");
        stage.end()
    })
}

/// Scenario: a flush between two probes must be noticed. Returns the violated property, if any.
///
/// Two primaries grant a lock, and one of them is flushed. Another client requests the lock before the next probe.
pub(super) fn flushed_between_probes(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let stage = Stage::with_data_loss(canary).await;
        let healed = stage.at(5_000);
        stage.with(|state| stop(state, link(0, 2), 0, healed));
        assert!(stage.take(1, 0).await, "two have granted it");
        stage.with(|state| state.flush_all(0));
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "the batch shows that the marker is gone");
        stage.end()
    })
}

/// Scenario: a marker that was loaded from a snapshot must not be trusted. Returns the violated property, if any.
///
/// Two primaries grant a lock, and one of them restarts from a snapshot that predates it.
pub(super) fn restarted_from_a_snapshot(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let stage = Stage::with_data_loss(canary).await;
        let healed = stage.at(5_000);
        stage.with(|state| {
            state.primaries[0].save();
            stop(state, link(0, 2), 0, healed);
        });
        assert!(stage.take(1, 0).await, "two have granted it");
        stage.with(|state| {
            state.restart(0, RestartFrom::Snapshot);
            state.health[0].unreachable_until = 0;
            state.lose(link(1, 0));
        });
        sleep(300).await;
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "the marker names the previous process");
        stage.end()
    })
}

/// Scenario: a server that was replaced must not vote. Returns the violated property, if any.
///
/// The first proxy moves to a new server, which grants a lock together with the second primary. Another client requests
/// the lock through a proxy that is still connected to the old server.
pub(super) fn replaced_and_still_running(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let stage = Stage::with_data_loss(canary).await;
        stage.with(|state| {
            let new = state.start_successor(0, Successor::Empty);
            state.redirect(link(0, 0), new);
            state.lose(link(0, 0));
        });
        // Longer than the quarantine, and shorter than the other proxy's probe interval.
        sleep(4_000).await;
        let healed = stage.at(9_000);
        stage.with(|state| stop(state, link(0, 2), 0, healed));
        assert!(stage.take(1, 0).await, "the new server and another have granted it");
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "the third primary exposes the old server");
        stage.end()
    })
}

/// Scenario: a fencing number counts as stored only on primaries that also granted the lock. Returns the violated
/// guarantee, if any.
///
/// One primary refuses an attempt's lock, but raises its fencing counter to the attempt's number. The attempt's
/// requests to the other primaries are delayed until another client has been granted a larger number and has released
/// the lock.
pub(super) fn raise_accepted_by_a_refuser(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let (quorum, pace) = (Quorum::majority(3).expect("a small set"), Pace { fenced: 100, ..ORDINARY });
        let plan = Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, canary) };
        let stage = Stage::of(Plan { clock_error: 1_000, ..plan }).await;
        let (delivered, healed) = (stage.at(30), stage.at(5_000));
        stage.with(|state| {
            stop(state, link(1, 2), 0, healed);
            stop(state, link(0, 0), 0, delivered);
            stop(state, link(0, 2), 0, delivered);
        });
        let mut rival = Client::new(1, Ownership::Anonymous, Random::stream(1, 1), Arc::clone(&stage.around));
        let held = rival.take_with_wait(0, 1, 0).await.expect("two have granted it");
        sleep(4).await;
        let overtake = async {
            sleep(6).await;
            rival.release(&held, 1).await;
            assert!(rival.take_and_release(0, 1).await, "two grant it again");
        };
        assert!(tokio::join!(stage.take(2, 0), overtake).0, "the delayed requests find the lock free");
        stage.end()
    })
}

/// Scenario: primaries that restarted empty must not be mistaken for a brand-new deployment, which may grant locks
/// immediately. Returns the violated guarantee, if any.
///
/// All primaries grant a lock and then restart empty. Another client requests the lock through a proxy that has never
/// seen them.
pub(super) fn all_start_empty(canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        let mut stage = Stage::with_data_loss(canary).await;
        assert!(stage.take(1, 0).await, "all have granted it");
        stage.with(|state| {
            (0..3).for_each(|primary| state.restart(primary, RestartFrom::Empty));
            state.crash(1);
            state.health.iter_mut().for_each(|health| health.unreachable_until = 0);
        });
        restart_proxies(&stage.plan, &stage.around, &Arc::default(), &mut stage.renewal_tasks);
        sleep(1_300).await;
        assert_eq!(stage.take(2, 1).await, canary.is_some(), "a new set would grant it");
        stage.end()
    })
}

/// The two reasons for which a proxy may send queued operations to a primary out of order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reordering {
    /// Operations are reordered because an acquire with FENCE is held back to share one script call with others, while
    /// a release needs no script.
    Groups,
    /// Operations are reordered because releases are sent first when more operations are queued than the congestion
    /// window allows.
    Backlog,
}

/// Scenario: a release must not overtake its acquire while both are queued for the same primary. Returns the violated
/// guarantee, if any.
///
/// The socket to the third primary is full while the other two grant and release a lock.
pub(super) fn release_in_the_batch_of_its_acquire(reordering: Reordering, canary: Option<Canary>) -> Option<Claim> {
    on_a_paused_clock(async {
        // Until its first reply, a new connection has a window of four operations.
        let (fenced, locks) = if reordering == Reordering::Groups { (100, 1) } else { (0, 3) };
        let (quorum, pace) = (Quorum::majority(3).expect("a small set"), Pace { fenced, ..ORDINARY });
        let plan = Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, canary) };
        let stage = Stage::of(Plan { servers: ServerKind::Valkey9, ..plan }).await;
        stage.with(|state| {
            state.lose(link(0, 2));
            state.links[link(0, 2)].blocked_until = state.now + 100_000;
        });
        sleep(80).await;
        let mut client = Client::new(2, Ownership::Anonymous, Random::stream(1, 1), Arc::clone(&stage.around));
        for _ in 0..locks {
            assert!(client.take_and_release(0, 0).await, "two grant it");
        }
        sleep(100).await;
        stage.with(|state| state.check_for_leaks(0, NodeId::new(2).expect("the third"), 0));
        stage.end()
    })
}

/// Two of three primaries hold a lock. A release through another proxy deletes it on the first, and is still in flight
/// to the third when a renewal finds the record missing on two primaries and declares the lock lost.
#[test]
fn release_during_a_renewal_is_not_answered_not_held() {
    let claim = on_a_paused_clock(async {
        let mut stage = Stage::set(None).await;
        let (reachable, arrives) = (stage.at(150), stage.at(225));
        stage.with(|state| {
            state.health[1].unreachable_until = reachable;
            state.lose(link(0, 1));
        });
        let bound = stage.client.take_through(0, 0, TTL_MS, 0).await.expect("two have granted it");
        sleep(195).await;
        stage.with(|state| stop(state, link(1, 2), 0, arrives));
        stage.client.release_elsewhere(&bound).await;
        assert!(!stage.client.is_held(&bound), "the renewal has found out");
        stage.end()
    });
    assert_eq!(claim, None);
}

/// The default timeouts tolerate primaries with a round trip of 80 ms or more, as in another region.
#[test]
fn distant_primaries_are_a_quorum() {
    on_a_paused_clock(async {
        let quorum = Quorum::majority(3).expect("a small set");
        let pace = Pace { node_timeout_ms: NODE_TIMEOUT_MS_DEFAULT, ..ORDINARY };
        let plan = Plan { total: 3, quorum, proxies: 2, keys: 1, pace, memory_loss: None, ..Plan::new(0, None) };
        let silence_timeout = SILENCE_TIMEOUT_MS_DEFAULT * 1_000;
        let stage = Stage::of(Plan { silence_timeout, ..plan }).await;
        stage.with(|state| state.distance.fill(40_000));
        let mut client = Client::new(2, Ownership::Anonymous, Random::stream(1, 1), Arc::clone(&stage.around));
        for turn in 0..200 {
            assert!(client.take_and_release(0, turn % 2).await, "NOQUORUM at turn {turn}");
        }
        assert_eq!(stage.end(), None);
    });
}
