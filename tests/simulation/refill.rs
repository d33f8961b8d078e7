//! Runs the production [`Refiller`] on model primaries that have lost their data.
//!
//! Locks here live far longer than a refill's initial wait. In the scripted scenarios, primary [`P`] loses a lock that
//! only it and [`A`] had. At the end `A` is unreachable, so only the refilled copy keeps a rival from winning the votes
//! of `P` and [`B`].

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Extended, Grant};
use redlock_locks::entropy::{Entropy as _, SystemEntropy};
use redlock_locks::limits::REFILL_WAIT_MS_DEFAULT;
use redlock_locks::lock::{FENCE_PREFIX, LockKind, Owner, Quorum, Token, Ttl};
use redlock_locks::primary::refill::{RefillScope, Refiller};
use support::{Random, from_environment};
use tokio::task::{JoinHandle, JoinSet};

use super::client::{Client, Ownership};
use super::entropy::Command;
use super::memory_loss::MemoryLoss;
use super::network::State;
use super::node::resource_of;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::{Micros, Primary, RestartFrom};
use super::refill_access::{Controls, RefillAccess, Step, sleep};
use super::test_bed::{Proxies, TestBed};
use super::{begin, on_a_paused_clock, permits};

const P: usize = 0;
const A: usize = 1;
const B: usize = 2;
const LONGEST_MS: u64 = 40_000;

/// A simulation in which every proxy runs refills.
struct Stage {
    plan: Plan,
    around: Arc<TestBed>,
    controls: Vec<Arc<Controls>>,
    commands: AtomicU64,
    caller: Arc<ClientPresence>,
    _refillers: JoinSet<()>,
}

impl Stage {
    /// Sets up three primaries and two proxies, whose connections do not time out while a primary stalls.
    async fn set() -> Self {
        let quorum = Quorum::majority(3).expect("a small set");
        Self::of(Plan { total: 3, quorum, proxies: 2, silence_timeout: 60_000_000, ..Plan::new(0, None) }).await
    }

    async fn of(plan: Plan) -> Self {
        let pace =
            Pace { ttls_ms: [300, 1_000, 20_000, LONGEST_MS], shared: plan.pace.shared, retry_us: 300_000, ..ORDINARY };
        let plan = Plan { pace, memory_loss: Some(MemoryLoss::Steps), probe_interval: 200_000, ..plan };
        let (around, _) = begin(&plan, &mut Random::stream(plan.seed, 3), &Arc::default());
        let controls: Vec<Arc<Controls>> = (0..plan.proxies).map(|_| Arc::default()).collect();
        let (mut refillers, scope) = (JoinSet::new(), RefillScope::Proven);
        for (proxy, controls) in controls.iter().enumerate() {
            for node in plan.quorum.nodes() {
                let set = RefillAccess::new(&around.world, proxy, node, scope, Arc::clone(controls));
                let refiller = Refiller {
                    set,
                    clock: around.world.clock(),
                    drift: plan.drift(),
                    scope,
                    wait: Duration::from_millis(REFILL_WAIT_MS_DEFAULT),
                };
                refillers.spawn(async move { refiller.run(node).await });
            }
        }
        // Disable random data losses: the tests inject them, far enough apart for a refill.
        around.world.with(|state| state.memory_loss = None);
        sleep(500).await;
        Self { plan, around, controls, commands: AtomicU64::new(0), caller: Arc::default(), _refillers: refillers }
    }

    fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        self.around.world.with(change)
    }

    fn ask(&self, proxy: usize, request: AcquireRequest) -> JoinHandle<Option<Grant>> {
        let (caller, world) = (Arc::clone(&self.caller), Arc::clone(&self.around.world));
        let acquiring = self.around.proxies.get(proxy).acquire(request, Arc::clone(&caller));
        let (number, drawn, tokens) = (self.commands.fetch_add(1, Relaxed), AtomicU64::new(0), AtomicU64::new(0));
        let command = Command { number, attempt: 0, drawn, tokens, caller, world, key: 0 };
        tokio::spawn(
            command.run(async { if let Acquired::Granted(grant) = acquiring.await { Some(grant) } else { None } }),
        )
    }

    /// Runs `work` while no proxy can reach this primary.
    async fn without<T>(&self, primary: usize, work: impl Future<Output = T>) -> T {
        self.with(|state| {
            state.health[primary].unreachable_until = Micros::MAX;
            (0..self.plan.proxies).for_each(|proxy| state.lose(proxy * self.plan.total + primary));
        });
        let done = work.await;
        self.with(|state| state.health[primary].unreachable_until = 0);
        sleep(300).await;
        done
    }

    /// Acquires a lock through the second proxy while `primary` is unreachable. Returns its token, or `None` if it is
    /// not granted.
    async fn take_without(&self, primary: usize, request: AcquireRequest) -> Option<Token> {
        let grant =
            self.without(primary, async { self.ask(1, request).await.expect("the task does not panic") }).await?;
        let token = grant.token().clone();
        grant.hand_over();
        Some(token)
    }

    async fn lose_data(&self, primary: usize) {
        self.with(|state| state.flush_all(primary));
        until(|| !self.votes(primary)).await;
    }

    fn votes(&self, primary: usize) -> bool {
        (0..self.plan.proxies).all(|proxy| self.with(|state| state.may_vote(proxy * self.plan.total + primary)))
    }

    async fn is_refilled(&self, primary: usize) {
        let took = until(|| self.votes(primary)).await;
        assert!(took < 3_500, "it votes after {took} ms");
    }

    fn stop_at(&self, step: Option<Step>) {
        self.controls.iter().for_each(|controls| *controls.stops_at.lock().expect("the mutex is not poisoned") = step);
    }

    async fn stopped_at(&self, step: Step) {
        self.stop_at(Some(step));
        until(|| self.controls.iter().all(|controls| controls.stops.load(Relaxed) > 0)).await;
    }

    fn refills(&self) -> u64 {
        self.controls.iter().map(|controls| controls.marks.load(Relaxed)).sum()
    }

    async fn assert_rival_is_refused(&self) {
        assert!(self.take_without(A, plain()).await.is_none(), "a second holder");
        let free = AcquireRequest::plain(resource_of(1), plain().ttl);
        assert!(self.take_without(A, free).await.is_some(), "these two are a quorum");
    }

    fn assert_no_violation(&self) {
        self.with(|state| {
            if let Some(broken) = &state.checker.violation {
                panic!(
                    "{}\n{broken:?} with REDLOCK_SEED={}",
                    state.checker.history.of_key(broken.key, 150),
                    self.plan.seed
                );
            }
        });
    }
}

fn plain() -> AcquireRequest {
    AcquireRequest::plain(resource_of(0), Ttl::from_millis(LONGEST_MS).expect("in range"))
}

/// Waits until the condition holds, and returns the simulated milliseconds that took.
async fn until(condition: impl Fn() -> bool) -> u64 {
    let began = tokio::time::Instant::now();
    for _ in 0..LONGEST_MS / 5 {
        if condition() {
            return u64::try_from(began.elapsed().as_millis()).expect("minutes");
        }
        sleep(20).await;
    }
    panic!("timed out waiting for the condition");
}

fn play(history: impl AsyncFnOnce(&Stage)) {
    on_a_paused_clock(async { history(&Stage::set().await).await });
}

/// Runs clients of every kind over a faulty network while one primary after another loses its data. Returns the number
/// of refills.
async fn under_load(seed: u64) -> u64 {
    let stage = Stage::of(Plan::new(seed, None)).await;
    let (mut random, end) = (Random::stream(seed, 9), stage.around.world.now() + 36_000_000);
    let mut clients = JoinSet::new();
    for number in 0..stage.plan.clients {
        let client_random = Random::stream(seed, 100 + number as u64);
        clients.spawn(
            Client::new(number, Ownership::owned_if(random.percent(50)), client_random, Arc::clone(&stage.around))
                .live(end),
        );
    }
    clients.extend(permits::clients(&stage.plan, &stage.around, 0).map(|client| client.live_on_permits(end)));
    for turn in 0..72 {
        sleep(500).await;
        let primary = random.below(stage.plan.total);
        stage.with(|state| match (turn % 22, random.below(4)) {
            (1, _) => state.primaries.iter_mut().for_each(Primary::save),
            (4, 0) => state.step(primary, 3_600_000_000),
            (4, 1) => state.restart(primary, RestartFrom::Snapshot),
            (4, _) => state.restart(primary, RestartFrom::Empty),
            _ => state.inject_fault(),
        });
    }
    while let Some(ended) = clients.try_join_next() {
        ended.expect("no client panics");
    }
    stage.assert_no_violation();
    stage.refills()
}

#[test]
fn restarts_under_load_hold_no_lock_twice() {
    let usual = 0..from_environment("REDLOCK_SEEDS").unwrap_or(1_000).div_ceil(20);
    let seeds = from_environment("REDLOCK_SEED").map_or(usual, |seed| seed..seed + 1);
    let refills: u64 = seeds.clone().map(|seed| on_a_paused_clock(under_load(seed))).sum();
    println!("{refills} refills in the worlds {seeds:?}");
    assert!(refills >= (seeds.end - seeds.start) / 2, "only {refills} refills");
}

#[test]
fn a_snapshots_record_is_replaced_by_the_current_lock() {
    play(async |stage| {
        let previous = stage.take_without(B, plain()).await.unwrap();
        stage.take_without(B, AcquireRequest::plain(resource_of(1), plain().ttl)).await.unwrap();
        stage.with(|state| {
            state.primaries[P].save();
            state.primaries[A].vacate(state.now, 1);
        });
        stage.around.proxies.get(1).release(resource_of(0), previous.clone()).await;
        stage.take_without(B, plain()).await.unwrap();
        stage.with(|state| {
            state.restart(P, RestartFrom::Snapshot);
            state.lose(P);
            state.lose(3 + P);
        });
        until(|| !stage.votes(P)).await;
        stage.is_refilled(P).await;
        stage.around.proxies.get(1).release(resource_of(0), previous).await;
        stage.assert_rival_is_refused().await;
    });
}

#[test]
fn a_vote_after_a_stall_makes_no_second_holder() {
    play(async |stage| {
        // Within the time limit of a round, so that only the incarnations void the first attempt.
        let wakes = stage.around.world.now() + 3_000_000;
        stage.with(|state| {
            for link in [A, B] {
                let connection = state.links[link].connection().unwrap();
                state.connections[connection].stopped_until[0] = wakes;
            }
        });
        let first = stage.ask(0, plain());
        sleep(20).await;
        // Replies that have arrived are read before the timeouts fire.
        stage.with(|state| state.postpone_time_outs(wakes + 1_000_000));
        stage.lose_data(P).await;
        stage.is_refilled(P).await;
        stage.with(|state| {
            let connection = state.links[3 + A].connection().unwrap();
            state.connections[connection].stopped_until[0] = 4 * wakes;
        });
        let second = stage.ask(1, plain()).await.unwrap();
        assert!(second.is_some() && !first.is_finished(), "no source knew of the first");
        assert!(first.await.unwrap().is_none(), "a second holder");
    });
}

#[test]
fn a_stalled_refiller_replaces_nothing() {
    play(async |stage| {
        let previous = stage.take_without(B, plain()).await.unwrap();
        stage.lose_data(P).await;
        stage.stopped_at(Step::Write).await;
        *stage.controls[1].stops_at.lock().expect("the mutex is not poisoned") = None;
        stage.is_refilled(P).await;
        stage.around.proxies.get(1).release(resource_of(0), previous.clone()).await;
        stage.take_without(B, plain()).await.unwrap();
        stage.stop_at(None);
        sleep(1_000).await;
        stage.around.proxies.get(1).release(resource_of(0), previous).await;
        stage.assert_rival_is_refused().await;
    });
}

#[test]
fn a_source_that_loses_data_while_being_read_is_not_used() {
    play(async |stage| {
        stage.take_without(B, plain()).await.unwrap();
        stage.lose_data(P).await;
        stage.stopped_at(Step::Read).await;
        stage.with(|state| state.flush_all(A));
        stage.stop_at(None);
        assert!(until(|| stage.votes(P) || stage.refills() > 0).await > LONGEST_MS - 1_500);
    });
}

#[test]
fn a_second_loss_before_the_mark_restarts_the_refill() {
    play(async |stage| {
        stage.take_without(B, plain()).await.unwrap();
        stage.lose_data(P).await;
        stage.stopped_at(Step::Mark).await;
        stage.lose_data(P).await;
        sleep(1_500).await;
        stage.stop_at(None);
        stage.is_refilled(P).await;
        stage.assert_rival_is_refused().await;
    });
}

#[test]
fn two_refillers_finish_during_continuous_hand_overs() {
    play(async |stage| {
        let proxies = || Proxies::new(stage.around.proxies.all().into_iter());
        let (world, pace) = (Arc::clone(&stage.around.world), Pace { ttls_ms: [300; 4], ..ORDINARY });
        let around = Arc::new(TestBed { world, proxies: proxies(), without_queues: proxies(), pace, ..*stage.around });
        let (grants, mut clients) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        for number in 0..6 {
            let mut client = Client::new(
                2 * number,
                Ownership::owned_if(number < 3),
                Random::stream(1, number as u64),
                Arc::clone(&around),
            );
            let grants = Arc::clone(&grants);
            clients.spawn(async move {
                loop {
                    if let Some(held) = client.take_with_wait(0, number % 2, 5_000).await {
                        grants.fetch_add(1, Relaxed);
                        client.release(&held, held.proxy).await;
                    }
                }
            });
        }
        for primary in [P, A, B] {
            stage.lose_data(primary).await;
            stage.is_refilled(primary).await;
        }
        stage.assert_no_violation();
        assert!(grants.load(Relaxed) > 80, "{grants:?}");
    });
}

#[test]
fn a_retry_abandoned_after_its_take_over_frees_nothing() {
    // The refill copies either the retry's record, or the record that the retry replaces before the sweep.
    for step in [Step::Read, Step::Write] {
        play(async |stage| {
            let owned = || AcquireRequest { owner: Owner::new("me").ok(), ..plain() };
            stage.take_without(B, owned()).await.unwrap();
            stage.lose_data(P).await;
            stage.stopped_at(step).await;
            let unread = stage.ask(0, owned()).await.unwrap().expect("it takes over");
            // The first grant never depended on this primary.
            stage.with(|state| state.primaries[B].vacate(state.now, 0));
            stage.stop_at(None);
            stage.is_refilled(P).await;
            drop(unread);
            sleep(100).await;
            stage.assert_rival_is_refused().await;
        });
    }
}

#[test]
fn a_take_over_leaves_no_previous_record_to_wait_for() {
    for primary in [P, A, B] {
        play(async |stage| {
            for _ in 0..2 {
                let owned = AcquireRequest { owner: Owner::new("me").ok(), ..plain() };
                stage.ask(0, owned).await.unwrap().unwrap().hand_over();
                sleep(100).await;
            }
            stage.lose_data(primary).await;
            stage.is_refilled(primary).await;
        });
    }
}

#[test]
fn an_unsent_take_over_does_not_prevent_withdrawal() {
    play(async |stage| {
        let owned = || AcquireRequest { owner: Owner::new("me").ok(), ..plain() };
        stage.take_without(B, owned()).await.unwrap();
        let retry = stage.ask(0, owned());
        tokio::task::yield_now().await;
        stage.caller.leave();
        assert!(retry.await.unwrap().is_none());
        sleep(100).await;
        let history = stage.with(|state| state.checker.history.of_key(0, 20));
        assert!(history.contains("Primary(2)   release: deleted"), "{history}");
    });
}

#[test]
fn an_extension_that_one_source_has_is_copied() {
    for (missed, reached) in [(A, B), (B, A)] {
        play(async |stage| {
            let short = AcquireRequest { ttl: Ttl::from_millis(12_000).unwrap(), ..plain() };
            let grant = stage.ask(0, short).await.unwrap().unwrap();
            sleep(100).await;
            let extending =
                stage.around.proxies.get(0).extend(resource_of(0), grant.token().clone(), plain().ttl, None);
            assert!(matches!(stage.without(missed, extending).await, Extended::Extended(_)));
            stage.lose_data(P).await;
            stage.is_refilled(P).await;
            sleep(20_000).await;
            assert!(stage.take_without(reached, plain()).await.is_none(), "a second holder");
        });
    }
}

#[test]
fn fence_numbers_rise_across_a_refill() {
    play(async |stage| {
        // So far ahead of the clocks that only the counters preserve the order.
        stage.with(|state| {
            let ahead = state.primaries[P].wall_clock(state.now) + 3_600_000_000;
            let counter = [FENCE_PREFIX, resource_of(0).as_bytes()].concat();
            state.primaries[P].call(state.now, &[b"SET", &counter, ahead.to_string().as_bytes(), b"PX", b"86400000"]);
        });
        let number =
            async || stage.ask(0, AcquireRequest { kind: LockKind::Fenced, ..plain() }).await.unwrap().unwrap().fence();
        let before = stage.without(B, number()).await;
        stage.lose_data(P).await;
        stage.is_refilled(P).await;
        assert!(stage.without(A, number()).await > before);
    });
}

#[test]
fn readers_keep_a_writer_out_across_a_refill() {
    play(async |stage| {
        let shared = || AcquireRequest { kind: LockKind::Shared, ..plain() };
        stage.take_without(B, shared()).await.unwrap();
        let second = stage.take_without(A, shared()).await.unwrap();
        stage.lose_data(P).await;
        stage.is_refilled(P).await;
        assert_eq!(stage.with(|state| state.primaries[P].holders(0, state.now).count()), 2);
        stage.around.proxies.get(1).release(resource_of(0), second).await;
        stage.assert_rival_is_refused().await;
    });
}

#[test]
fn without_sources_the_quarantine_runs_out() {
    let by_time = async |stage: &Stage| {
        stage.lose_data(P).await;
        let took = until(|| stage.votes(P)).await;
        // The margin allows for the second probe, the drift, and another probe or two.
        assert!((LONGEST_MS..LONGEST_MS + 2_000).contains(&took) && stage.refills() == 0, "after {took} ms");
    };
    play(async |stage| stage.without(B, by_time(stage)).await);
}

#[test]
fn a_key_that_stays_disputed_is_blocked_for_its_holder() {
    play(async |stage| {
        stage.take_without(B, plain()).await.unwrap();
        let rival = Token::sign(None, SystemEntropy.token_bytes());
        stage.with(|state| state.primaries[B].occupy(state.now, 0, rival.as_bytes(), Some(OUTLIVING_MS)));
        stage.lose_data(P).await;
        until(|| stage.votes(P)).await;
        assert_eq!(stage.refills(), 1);
        stage.with(|state| state.primaries[B].vacate(state.now, 0));
        stage.assert_rival_is_refused().await;
    });
}

#[test]
fn data_that_appears_after_the_survey_is_left_alone() {
    for primary in [P, A, B] {
        play(async |stage| {
            stage.lose_data(P).await;
            sleep(150).await;
            let digest = Token::sign(None, [1; 20]);
            stage.with(|state| state.primaries[primary].occupy(state.now, 0, digest.as_bytes(), Some(OUTLIVING_MS)));
            until(|| stage.votes(P)).await;
            let has_it = |other: usize| stage.with(|state| state.primaries[other].holders(0, state.now).count() > 0);
            assert!(stage.refills() == 0 && [P, A, B].into_iter().all(|other| has_it(other) == (other == primary)));
        });
    }
}

/// A ttl that outlives a quarantine.
const OUTLIVING_MS: u64 = 10 * LONGEST_MS;
