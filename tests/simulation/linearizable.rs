//! Worlds in which random programs run on one adopted key, and the history must be that of one Redis key.
//!
//! The programs, the specification and the checker are in [`support::linearizable`]. This module connects them to the
//! simulated proxies the way a session does. The seed selects the [`Conditions`], the profile, and one to three
//! proxies.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, LockCode, LockWatch, ScriptTexts};
use redlock_locks::coordinator::{ClientPresence, Served, Unserved};
use redlock_locks::lock::Ttl;
use redlock_locks::protocol::Reply;
use support::linearizable::{Connection, Dialect, Framing, Profile, Request, Response, Spec, Summary, Workload};
use support::{Random, Value};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::canaries::Canary;
use super::checker::Claim;
use super::entropy::Command;
use super::memory_loss::MemoryLoss;
use super::network::State;
use super::node::resource_of;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::Micros;
use super::test_bed::{TestBed, wait};
use super::{all_vote_again, begin, from_environment, on_a_paused_clock, restart_proxies};

const KEY: &str = "lock-0";
const MAX_TTL_MS: u64 = 1_000;
/// How many seeds are simulated unless `REDLOCK_SEEDS` is set. With half as many, the share of failures varies by 4 points.
const SEEDS: u64 = 2_000;
/// The number of records that repairs have written in all worlds.
static REPAIRED: AtomicU64 = AtomicU64::new(0);
/// Total number of workload steps in one simulation run, divided among its clients.
const STEPS: usize = 120;
/// Simulated time by which all clients must have finished, whatever faults occur.
const DEADLINE: Micros = 120_000_000;

/// The faults that a simulation run injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conditions {
    /// The run injects no faults, so no operation may fail.
    FaultFree,
    /// The run delays messages and replies, and makes clients disconnect mid-command.
    Delays,
    /// The run injects faults of the network and the primaries, as well as message delays and client disconnects.
    Faults,
    /// The run makes primaries lose data, and either steps clocks or crashes proxies, in addition to all the other
    /// faults.
    MemoryLoss,
}

impl Conditions {
    const ALL: [Self; 4] = [Self::FaultFree, Self::Delays, Self::Faults, Self::MemoryLoss];

    fn of(seed: u64) -> Self {
        Self::ALL[(seed % 4) as usize]
    }

    fn has_faults(self) -> bool {
        matches!(self, Self::Faults | Self::MemoryLoss)
    }

    fn max_delay(self) -> Duration {
        Duration::from_millis(match self {
            Self::FaultFree => 20,
            Self::Delays => 200,
            // A connection stalls for 1.3 s, and then a primary stalls.
            Self::Faults => 2_000,
            // Clocks are also stepped backwards.
            Self::MemoryLoss => 3_000,
        })
    }

    fn plan(self, seed: u64, canary: Option<Canary>, random: &mut Random) -> Plan {
        let late_messages = if self == Self::FaultFree { 0 } else { random.pick(&[0, 3, 10]) };
        // With a timeout below 50 ms the longest adopted lock would be shorter than `MAX_TTL_MS`.
        let node_timeout_ms = random.pick(&[60, 110]);
        let memory_loss = random.pick(&[MemoryLoss::Steps, MemoryLoss::Crashes]);
        Plan {
            proxies: random.pick(&[1, 2, 2, 3]),
            keys: 1,
            repairs_adopted: true,
            // Bare majorities, which repairs then race to complete.
            lost_acquires: if self.has_faults() && canary.is_none() && seed % 8 >= 4 { 25 } else { 0 },
            clients: random.pick(&[2, 3, 4, 5]),
            permit_clients: 0,
            impatience: if self == Self::FaultFree { 0 } else { random.pick(&[0, 3, 10]) },
            fault_every: random.pick(&[60_000, 150_000, 300_000]),
            memory_loss: (self == Self::MemoryLoss).then_some(memory_loss),
            // After a step that is tolerated, keys expire early, as on one server. The specification has no steps.
            has_large_steps: true,
            pace: Pace { late_messages, node_timeout_ms, ttls_ms: [MAX_TTL_MS; 4], ..ORDINARY },
            ..Plan::new(seed, canary)
        }
    }
}

/// A simulated client connection, without sockets, that runs an application's own lock commands and scripts through the
/// proxies.
struct Session {
    around: Arc<TestBed>,
    random: Random,
    adopt: Adopt,
    texts: ScriptTexts,
    /// The ID of the latest command: the client's number in the upper 32 bits, and a counter in the lower.
    command: u64,
    /// The client's active `WATCH`, and the restart count of its proxy at that time, since a restart loses the watch.
    watch: Option<(Arc<LockWatch>, u64)>,
    /// The chance, in percent, that the client disconnects during a command, and separately that a reply is delayed.
    impatience: u64,
    conditions: Conditions,
}

impl Session {
    fn new(around: &Arc<TestBed>, seed: u64, client: usize, impatience: u64) -> Self {
        Self {
            around: Arc::clone(around),
            random: Random::stream(seed, 900 + client as u64),
            adopt: Adopt::new(vec![format!("{KEY}*")], HashMap::new()).expect("a pattern"),
            texts: ScriptTexts::default(),
            command: (client as u64) << 32,
            watch: None,
            impatience,
            conditions: Conditions::of(seed),
        }
    }

    fn lock_code(&self, request: &Request, watch: Option<Arc<LockWatch>>) -> LockCode {
        let codes = request.words(KEY).into_iter().flat_map(|mut words| {
            if words[0].starts_with("EVALSHA") {
                words[1] = self.texts.load(words[1].as_bytes()).to_string();
            }
            let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
            self.adopt.read_all(&words, 64, &self.texts).unwrap_or_else(|error| panic!("{request}: {error:?}"))
        });
        // A session runs each lock's part separately. The other lock of a `DEL` is always free, and adds nothing to the
        // reply.
        let mut codes = codes.filter(|code| code.resource == resource_of(0));
        let mut code = if request.framing == Framing::Watched {
            LockCode::guarded(resource_of(0), watch.expect("WATCH came first"))
        } else {
            let mut first = codes.next().expect("a command");
            first.watch = watch;
            first
        };
        codes.for_each(|next| code.append(next));
        code
    }

    /// Runs an application's lock command or script through `proxy`. Returns `None` if the client disconnected before
    /// it completed.
    async fn serve(&mut self, proxy: usize, code: LockCode) -> Option<Result<Served, Unserved>> {
        self.command += 1;
        let (coordinator, caller) = (self.around.proxies.get(proxy), Arc::<ClientPresence>::default());
        let command = Command {
            number: self.command,
            attempt: 0,
            drawn: AtomicU64::new(0),
            tokens: AtomicU64::new(0),
            caller: Arc::clone(&caller),
            world: Arc::clone(&self.around.world),
            key: 0,
        };
        let (max_ttl, presence) = (Ttl::from_millis(MAX_TTL_MS).expect("in range"), Arc::clone(&caller));
        let serving = tokio::spawn(command.run(async move { coordinator.serve(&code, max_ttl, &presence).await }));
        let served = if self.random.percent(self.impatience) {
            let patience = Duration::from_millis(self.random.between(0, 8));
            timeout(patience, serving).await.inspect_err(|_| caller.leave()).ok()?
        } else {
            serving.await
        };
        Some(served.expect("no command panics"))
    }

    fn incarnation(&self, proxy: usize) -> u64 {
        self.around.world.with(|state| state.trackers.lives[proxy])
    }
}

impl Connection for Session {
    async fn call(&mut self, proxy: usize, request: &Request) -> Response {
        let incarnation = self.incarnation(proxy);
        let watch = match self.watch.take() {
            Some((_, watched_in)) if watched_in != incarnation => return Response::NotSent,
            Some((watch, _)) => Some(watch),
            None => (request.framing == Framing::Watch).then(Arc::default),
        };
        let mut served = self.serve(proxy, self.lock_code(request, watch.clone())).await;
        if self.around.canary == Some(Canary::RepeatedAfterAnEffect)
            && matches!(served, Some(Err(Unserved::NoQuorum(_))))
        {
            served = self.serve(proxy, self.lock_code(request, watch.clone())).await;
        }
        if self.random.percent(self.impatience) {
            wait(Duration::from_millis(self.random.between(1, 80))).await;
        }
        let reply = match served.filter(|_| self.incarnation(proxy) == incarnation) {
            Some(Ok(Served { evaluated, lock, .. })) => {
                match lock {
                    Some(lock) if lock.is_whole(self.around.world.clock().now()) => lock.into_grant().hand_over(),
                    Some(lock) => {
                        drop(lock.too_late());
                        return Response::Failed;
                    }
                    None => {}
                }
                match request.framing {
                    Framing::Watch => Value::ok(),
                    Framing::Single => value_of(&evaluated.replies[0]),
                    _ => Value::Array(evaluated.replies.iter().map(value_of).collect()),
                }
            }
            Some(Err(Unserved::Aborted)) => Value::NullArray,
            Some(Err(Unserved::Refused(error))) => match value_of(&error.into()) {
                // A proxy that has just started may not know the time yet.
                error if error.is_error_with("TRYAGAIN") => return Response::Failed,
                error => error,
            },
            // These errors invite the client to resend a count change, so they must have had no effect.
            Some(Err(Unserved::NotRun(_) | Unserved::Later(_) | Unserved::NoQuorum(_))) if request.changes_count() => {
                return Response::NotSent;
            }
            Some(Err(Unserved::NoQuorum(_) | Unserved::Unrepeatable(_)))
                if self.around.canary == Some(Canary::ErrorMeansNoEffect) =>
            {
                return Response::NotSent;
            }
            Some(Err(_)) | None => return Response::Failed,
        };
        if request.framing != Framing::Watched {
            self.watch = watch.map(|watch| (watch, incarnation));
        }
        Response::Reply(reply)
    }

    /// Returns the proxy's estimate of Unix time in milliseconds, which it derives from the primaries' clocks. Returns
    /// `None` in runs with faults: those clocks are far apart, so the estimate jumps when a primary becomes
    /// unreachable.
    fn unix_ms(&self, proxy: usize) -> Option<u64> {
        self.around.proxies.get(proxy).wall_clock_ms().filter(|_| !self.conditions.has_faults())
    }
}

fn value_of(reply: &Reply) -> Value {
    match reply {
        Reply::Status(text) => Value::simple(text.as_ref()),
        Reply::Error(text) => Value::error(text.as_ref()),
        Reply::Integer(number) => Value::Integer(*number),
        Reply::Bulk(bytes) => Value::bulk(bytes),
        Reply::Null => Value::NullBulk,
        Reply::Array(replies) => Value::Array(replies.iter().map(value_of).collect()),
        other => panic!("no program expects {other:?}"),
    }
}

/// Why a simulation run failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// No sequential execution on a single Redis key explains the replies that the clients received.
    NotLinearizable,
    /// A guarantee other than linearizability was violated, such as progress.
    Broken(Claim),
}

/// Runs the simulation with this seed, and with the deliberate bug `canary` if given, and checks that its history is
/// linearizable. Without a workload `profile`, the seed selects one.
async fn world(seed: u64, profile: Option<Profile>, canary: Option<Canary>) -> Result<Summary, (Failure, String)> {
    let (mut random, conditions, counters) = (Random::stream(seed, 3), Conditions::of(seed), Arc::default());
    let plan = conditions.plan(seed, canary, &mut random);
    let by_seed = if random.percent(50) { Profile::Mixed } else { random.pick(&Profile::STRINGS) };
    let profile = profile.unwrap_or(by_seed);
    let (around, _driver) = begin(&plan, &mut random, &counters);
    let world = &around.world;
    let spec = Spec { dialect: Dialect::Adopted, max_ttl_ms: MAX_TTL_MS, max_delay: conditions.max_delay() };
    let workload = Workload::new(spec, profile, seed, plan.proxies);
    // The links connect.
    sleep(Duration::from_millis(50)).await;

    let max_pause = Duration::from_millis(random.pick(&[2, 8, 30]));
    let mut clients = JoinSet::new();
    for number in 0..plan.clients {
        let mut client = workload.client(number, max_pause, Session::new(&around, seed, number, plan.impatience));
        clients.spawn(async move {
            for _ in 0..STEPS / plan.clients {
                client.step().await;
            }
        });
    }
    let (mut programs, mut keepers) = (Box::pin(clients.join_all()), JoinSet::new());
    while timeout(Duration::from_micros(random.between(1_000, 2 * plan.fault_every)), &mut programs).await.is_err() {
        if world.now() > DEADLINE {
            return Err((Failure::Broken(Claim::Hung), format!("a client still waits for a reply\n{plan:?}")));
        }
        if conditions.has_faults() {
            world.with(State::inject_fault);
            restart_proxies(&plan, &around, &counters, &mut keepers);
        }
    }
    let summary = workload.summary();
    REPAIRED.fetch_add(counters.rextend_records_restored.value(), Ordering::Relaxed);

    world.with(State::heal);
    world.with(|state| state.plan.lost_acquires = 0);
    workload.wait_for_expiry().await;
    if all_vote_again(&plan, &around).await {
        let mut last = workload.client(plan.clients, max_pause, Session::new(&around, seed, plan.clients, 0));
        if let Err(what) = last.take_through_every_proxy().await {
            world.with(|state| state.checker.violate(Claim::Progress, 0, what));
        }
    }
    let (failure, what) = match (workload.check(), world.with(|state| state.checker.violation.take())) {
        (Err(violation), _) => (Failure::NotLinearizable, violation.to_string()),
        (_, Some(broken)) => (Failure::Broken(broken.claim), broken.what),
        (Ok(_), None) => return Ok(summary),
    };
    // A single seed is run for debugging, which needs the primaries' side too.
    let lines = from_environment("REDLOCK_SEED").map_or(0, |_| usize::MAX);
    let primaries = world.with(|state| state.checker.history.of_key(0, lines));
    Err((failure, format!("{primaries}{what}\n{conditions:?}, {profile:?}, {plan:?}")))
}

#[test]
fn adopted_locks_are_linearizable_in_every_world() {
    let only = from_environment("REDLOCK_SEED");
    let first = only.unwrap_or(0);
    let seeds = from_environment("REDLOCK_SEEDS").unwrap_or(if only.is_some() { 1 } else { SEEDS });
    let next = AtomicU64::new(first);
    let totals = Mutex::new([Summary::default(); Conditions::ALL.len()]);
    let failures = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds || !failures.lock().expect("the mutex is not poisoned").is_empty() {
                return;
            }
            match on_a_paused_clock(world(seed, None, None)) {
                Ok(summary) => {
                    totals.lock().expect("the mutex is not poisoned")[Conditions::of(seed) as usize] += summary;
                }
                Err((failure, what)) => {
                    failures.lock().expect("the mutex is not poisoned").push((seed, format!("{failure:?}:\n{what}")));
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    if let Some((seed, what)) = failures.into_inner().expect("the mutex is not poisoned").into_iter().min() {
        panic!("{what}\nagain: REDLOCK_SEED={seed} cargo test --package simulation linearizable::adopted");
    }
    let repaired = REPAIRED.load(Ordering::Relaxed);
    println!("{repaired} records were repaired");
    assert!(repaired >= seeds / 4, "too few repairs raced with the programs");
    for (conditions, total) in Conditions::ALL.into_iter().zip(totals.into_inner().expect("the mutex is not poisoned"))
    {
        println!("{conditions:?}: {total:?}");
        // Failures are always linearizable, and so are refusals under contention: they alone must not pass the test.
        let max_failed_percent = match conditions {
            Conditions::FaultFree => 1,
            Conditions::Delays => 10,
            Conditions::Faults => 50,
            // The faults alone fail 47%. Quarantines rightly leave these worlds without a quorum for longer: 64%.
            Conditions::MemoryLoss => 70,
        };
        if seeds >= 100 {
            assert!(total.failed * 100 <= total.operations * max_failed_percent, "too many failures: {total:?}");
            // For the same reason, those worlds grant 4.6% of their operations, and the others over 7%.
            let min_granted_percent = if conditions == Conditions::MemoryLoss { 4 } else { 5 };
            assert!(total.grants * 100 >= total.operations * min_granted_percent, "too few grants: {total:?}");
        }
    }
}

#[test]
fn hash_locks_are_linearizable_and_safe_to_resend() {
    let seeds = 0..from_environment("REDLOCK_SEEDS").unwrap_or(SEEDS.div_ceil(4));
    let mut total = Summary::default();
    for seed in from_environment("REDLOCK_SEED").map_or(seeds, |seed| seed..seed + 1) {
        let outcome = on_a_paused_clock(world(seed, Some(Profile::Reentrant), None));
        total += outcome.unwrap_or_else(|(failure, what)| panic!("REDLOCK_SEED={seed}: {failure:?}:\n{what}"));
    }
    println!("{total:?}");
    assert!(total.grants * 20 >= total.operations, "too few grants: {total:?}");
}

/// Asserts that the deliberate bug `canary` produces a non-linearizable history for some seed with these `conditions`.
#[track_caller]
fn must_be_caught(canary: Canary, profile: Profile, conditions: Conditions) {
    let is_caught = |seed: &u64| {
        matches!(on_a_paused_clock(world(*seed, Some(profile), Some(canary))), Err((Failure::NotLinearizable, _)))
    };
    let seed = (0..600).filter(|seed| Conditions::of(*seed) == conditions).find(is_caught);
    println!("{canary:?} is caught at seed {}", seed.expect("a world in which the canary is caught"));
}

#[test]
fn a_release_that_runs_twice_is_caught() {
    must_be_caught(Canary::RepeatedAfterAnEffect, Profile::RenewalBesideDelete, Conditions::Faults);
}

#[test]
fn equal_values_that_add_up_are_caught() {
    must_be_caught(Canary::EqualValuesAddUp, Profile::EqualValues, Conditions::Delays);
}

#[test]
fn an_error_that_hides_an_effect_is_caught() {
    must_be_caught(Canary::ErrorMeansNoEffect, Profile::EqualValues, Conditions::Faults);
}

#[test]
fn a_count_change_that_is_resent_after_an_effect_is_caught() {
    must_be_caught(Canary::ErrorMeansNoEffect, Profile::Reentrant, Conditions::Faults);
}

#[test]
fn an_invented_holder_is_caught() {
    must_be_caught(Canary::InventedHolder, Profile::ValueReaders, Conditions::FaultFree);
}

#[test]
fn the_withdrawal_of_a_confirmed_grant_is_caught() {
    must_be_caught(Canary::ConfirmedGrantWithdrawn, Profile::ValueReaders, Conditions::Delays);
}
