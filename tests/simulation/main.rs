//! Randomized fault injection in many small simulated deployments (worlds), each generated from one seed.
//!
//! A deterministic simulation. The production coordinator, lock core and links run unchanged on tokio's paused clock,
//! as several proxies over the same primaries. The scripts are the real ones too ([`lua`]). The rest is a model: [`driver`] (the socket and
//! its timer), [`network`] (connections that delay, stall, break and deliver late, as [`faults`] dictates), [`server`]
//! and [`resp`] (commands and replies) and [`primary`] (a [`store`] of keys, and a drifting clock).
//!
//! [`client`]s generate the workload, and those in [`sessions`] let their proxy renew their
//! locks. [`checker`] sees every client's replies and reports violated guarantees; [`fences`] does the same for fencing
//! numbers. [`canaries`] break one rule each, to prove that the checker would notice.
//!
//! A world has two fault phases. After each, the network heals and the system settles. Then no client may still be
//! waiting for a reply, no withdrawn record may remain, and a free lock must be available through every proxy.
//!
//! In some worlds primaries lose data ([`memory_loss`]), and the production quarantine tracker decides which of them
//! vote ([`quarantine`]). In the others, a record disappears only by expiry or release.
//!
//! [`invariants`] checks the primaries' contents after every command. The worlds of [`adversary`] have default timeouts,
//! proxies with differing settings, and chosen delays instead of random ones.
//!
//! In [`failover`], a primary is replaced while the old server lives on. In [`contention`], many proxies at different
//! distances compete for a lock.
//!
//! A separate world has no faults, but more load than the primaries can serve ([`overload`]). In [`keeping`], every
//! lost lock needs an excuse, and in [`pauses`] every pause of grants does. There, servers restart from their [`disk`].
//!
//! One seed gives one history. `REDLOCK_SEED=7` runs that one alone; `REDLOCK_SEEDS=20000` runs more than usual.
//! `--nocapture` shows a digest of all histories: a pure refactoring must not change it.

mod adversary;
mod canaries;
mod checker;
mod client;
mod contention;
mod directed;
mod discovery;
mod disk;
mod driver;
mod entropy;
mod failover;
mod faults;
mod fences;
mod history;
mod invariants;
mod keeping;
mod linearizable;
mod lock_code;
mod lua;
mod members;
mod memory;
mod memory_loss;
mod network;
mod node;
mod notices;
mod order;
mod overload;
mod pauses;
mod permits;
mod plan;
mod primary;
mod proxy;
mod quarantine;
mod refill;
mod refill_access;
mod resp;
mod scripts;
mod server;
mod sessions;
mod store;
mod tally;
mod test_bed;
mod values;
mod wait_queue;
mod work;

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redlock_locks::coordinator::Coordinator;
use redlock_locks::counters::Counters;
use support::{Random, from_environment};
use tokio::task::{JoinHandle, JoinSet};

use self::canaries::Canary;
use self::checker::{Claim, Violation};
use self::client::{Client, LONGEST_TTL_MS, Ownership};
use self::entropy::SeededEntropy;
use self::history::History;
use self::network::{State, World};
use self::node::lock;
use self::plan::Plan;
use self::primary::Micros;
use self::sessions::SessionClient;
use self::tally::Tally;
use self::test_bed::{Proxies, TestBed};

/// How long simulated clients run under injected faults before the network heals.
const FAULT_PHASE: Micros = 3_000_000;
/// Maximum time for the simulated network to become idle after faults stop. It covers late messages, the timeout of a
/// connection that waits for them, and reconnects.
const SETTLING: Micros = 4_000_000;
/// How long a simulated lock command may still take if it starts just before fault injection stops. It allows for three
/// attempts, the waits between them and a late reply.
const COMMANDS_END: Duration = Duration::from_secs(4);

/// The event history and statistics of a simulation run that violated no guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Outcome {
    history: History,
    tally: Tally,
}

/// A simulation run that violated a guarantee, with everything needed to debug it.
struct Broken {
    plan: Plan,
    violation: Violation,
    history: History,
    /// A filter for the test that replays it.
    test: &'static str,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, violation, history, test } = self;
        // Show the whole history when a single seed is run.
        let lines = from_environment("REDLOCK_SEED").map_or(150, |_| usize::MAX);
        writeln!(f, "{:?} is broken: {}", violation.claim, violation.what)?;
        writeln!(f, "{plan:?}\n\nThe history of key {}, at its end:", violation.key)?;
        writeln!(f, "{}", history.of_key(violation.key, lines))?;
        write!(f, "again: REDLOCK_SEED={} cargo test --package simulation {test}", plan.seed)
    }
}

/// Runs the simulation that `plan` describes to its end, or to the first violated guarantee.
fn run(plan: Plan) -> Result<Outcome, Box<Broken>> {
    on_a_paused_clock(live(plan))
}

fn on_a_paused_clock<T>(world: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O can always be built");
    runtime.block_on(world)
}

/// Creates a simulated network with the plan's primaries, and starts connecting its proxies to them.
fn start_proxies(plan: &Plan, random: &mut Random, counters: &Arc<Counters>) -> Arc<World> {
    let world = World::new(plan, plan.primaries(random), counters);
    let is_twice = |node| plan.canary == Some(Canary::OneServerVotesTwice) && node == 1;
    for number in 0..plan.proxies {
        let configured = plan.configured(number);
        let reached: Vec<usize> = configured.iter().map(|node| if is_twice(*node) { 0 } else { *node }).collect();
        let config = proxy::config(plan, &configured);
        world.with(|state| state.start_proxy(&config, &reached));
    }
    world
}

/// Starts a simulation without any clients yet. Returns the environment that clients use, and the task that runs the
/// network's events.
fn begin(plan: &Plan, random: &mut Random, counters: &Arc<Counters>) -> (Arc<TestBed>, JoinHandle<()>) {
    let world = start_proxies(plan, random, counters);
    let coordinators = || Proxies::new((0..plan.proxies).map(|proxy| coordinator(plan, &world, proxy, counters)));
    let around = Arc::new(TestBed {
        world: Arc::clone(&world),
        proxies: coordinators(),
        without_queues: coordinators(),
        keys: plan.keys,
        quorum: plan.total / 2 + 1,
        drift: plan.drift(),
        canary: plan.canary,
        impatience: plan.impatience,
        pace: plan.pace,
    });
    let listeners = around.proxies.all().into_iter().map(|proxy| Arc::downgrade(&proxy));
    let listeners = listeners.flat_map(|proxy| plan.quorum.nodes().map(move |node| (proxy.clone(), node))).collect();
    world.with(|state| state.register_listeners(listeners, plan.notice_loss));
    let driver = tokio::spawn(network::drive(world));
    (around, driver)
}

async fn live(plan: Plan) -> Result<Outcome, Box<Broken>> {
    let (mut random, counters) = (Random::stream(plan.seed, 3), Arc::default());
    let (around, driver) = begin(&plan, &mut random, &counters);
    let mut keepers = run_renewals(&around);
    let world = Arc::clone(&around.world);
    // These canaries test the checker of replies, which the invariants would pre-empt.
    world.with(|state| state.checks_invariants = plan.canary.is_none());
    for phase in 0..2 {
        if !world.is_over() {
            fault_phase(&plan, &around, phase, &mut random, (&counters, &mut keepers)).await;
        }
        if !world.is_over() {
            recovery_check(&plan, &around, phase).await;
        }
    }
    if !world.is_over() {
        every_lock_is_free_in_the_end(&plan, &around).await;
    }
    if driver.is_finished() {
        driver.await.expect("the network does not panic");
    } else {
        driver.abort();
    }
    world.with(|state| {
        let history = std::mem::take(&mut state.checker.history);
        let test = plan.canary.map_or("random_worlds", |_| "canaries");
        match state.checker.violation.take() {
            Some(violation) => Err(Box::new(Broken { plan, violation, history, test })),
            None => Ok(Outcome { history, tally: Tally::of(&counters, state) }),
        }
    })
}

/// Starts the tasks in which the simulated proxies renew session locks. They run until the returned `JoinSet` is
/// dropped.
fn run_renewals(around: &TestBed) -> JoinSet<()> {
    around.proxies.all().into_iter().map(Coordinator::run_renewals).collect()
}

fn coordinator(plan: &Plan, world: &Arc<World>, proxy: usize, counters: &Arc<Counters>) -> Arc<Coordinator> {
    let entropy = Arc::new(SeededEntropy::new(plan.seed, plan.canary));
    Coordinator::new(node::nodes(world, proxy), plan.rules(proxy), world.clock(), entropy, Arc::clone(counters))
}

/// Replaces each proxy that has stopped with a new instance.
fn restart_proxies(plan: &Plan, around: &TestBed, counters: &Arc<Counters>, keepers: &mut JoinSet<()>) {
    for proxy in around.world.with(|state| std::mem::take(&mut state.ended)) {
        let coordinator = coordinator(plan, &around.world, proxy, counters);
        around.world.with(|state| {
            for link in (0..state.links.len()).filter(|link| state.links[*link].proxy == proxy) {
                state.notices.replace(link, Arc::downgrade(&coordinator));
            }
        });
        keepers.spawn(Arc::clone(&coordinator).run_renewals());
        around.proxies.replace(proxy, coordinator);
    }
}

/// Runs the clients while injecting a sequence of faults.
async fn fault_phase(
    plan: &Plan,
    around: &Arc<TestBed>,
    phase: usize,
    random: &mut Random,
    (counters, keepers): (&Arc<Counters>, &mut JoinSet<()>),
) {
    let world = &around.world;
    let end = world.now() + FAULT_PHASE;
    let first = phase * plan.clients;
    let mut clients: Vec<_> = (first..first + plan.clients)
        .map(|number| {
            let luck = Random::stream(plan.seed, 100 + number as u64);
            let client =
                Client::new(number, Ownership::owned_if(random.percent(plan.pace.owners)), luck, Arc::clone(around));
            tokio::spawn(client.live(end))
        })
        .collect();
    for number in 0..plan.waiters {
        let number = 100 * (phase + 1) + number;
        let luck = Random::stream(plan.seed, 100 + number as u64);
        let client = Client::new(number, Ownership::owned_if(luck.clone().percent(20)), luck, Arc::clone(around));
        clients.push(tokio::spawn(client.with_wait().live(end)));
    }
    for number in 0..plan.sessions {
        let number = 500 + 100 * phase + number;
        let client = SessionClient::new(number, Random::stream(plan.seed, number as u64), Arc::clone(around));
        clients.push(tokio::spawn(client.live(end)));
    }
    clients.extend(permits::clients(plan, around, phase).map(|client| tokio::spawn(client.live_on_permits(end))));
    while world.now() < end && !world.is_over() {
        let pause = random.between(1_000, 2 * plan.fault_every).min(end - world.now());
        tokio::time::sleep(Duration::from_micros(pause)).await;
        world.with(State::inject_fault);
        restart_proxies(plan, around, counters, keepers);
    }
    world.with(State::heal);
    let all = async {
        for client in clients {
            client.await.expect("no client panics");
        }
    };
    if tokio::time::timeout(COMMANDS_END, all).await.is_err() {
        world.with(|state| state.checker.violate(Claim::Hung, 0, "a client still waits for an answer".to_owned()));
    }
}

/// Checks that, once the network has healed, nothing stays in flight or is left behind, and locks are available
/// immediately.
async fn recovery_check(plan: &Plan, around: &Arc<TestBed>, phase: usize) {
    let world = &around.world;
    let latest = world.now() + SETTLING;
    while !world.with(|state| state.is_idle() && state.in_flight == 0) {
        if world.now() > latest {
            let what = "commands or withdrawals are still in flight long after the last fault".to_owned();
            return world.with(|state| state.checker.violate(Claim::Hung, 0, what));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    if !all_vote_again(plan, around).await {
        return;
    }
    world.with(|state| {
        for key in 0..plan.all_keys() {
            for node in plan.quorum.nodes() {
                state.check_for_leaks(key, node, plan.pace.longest_ttl_ms() * 1_000);
            }
        }
    });
    take_through_every_proxy(plan, around, 1_000 + phase, plan.keys).await;
    wait_queue::is_served(plan, around, 10_000 * (phase + 1)).await;
}

/// Waits for the simulated primaries that lost data to vote again. Records a violation and returns `false` if that
/// takes too long. The time limit allows for a second probe, for writing the keys that record the loss, and for two
/// quarantines. A clock jump that is detected during the first quarantine starts another.
async fn all_vote_again(plan: &Plan, around: &TestBed) -> bool {
    let world = &around.world;
    let latest = world.now() + SETTLING + 2 * (plan.pace.longest_ttl_ms() * 1_000 + plan.probe_interval);
    while !world.with(|state| state.all_vote()) {
        world.with(State::begin_if_stuck);
        if world.now() > latest {
            let what = "a primary is still quarantined after the faults have ended".to_owned();
            world.with(|state| state.checker.violate(Claim::Progress, 0, what));
            return false;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    true
}

/// Checks that every lock is free after the longest ttl.
async fn every_lock_is_free_in_the_end(plan: &Plan, around: &Arc<TestBed>) {
    let set_back = around.world.with(|state| state.primaries.iter().map(|primary| primary.set_back).max());
    // The records of adopted locks outlive the requested ttl.
    let longest = Duration::from_millis(LONGEST_TTL_MS + LONGEST_TTL_MS / 10);
    tokio::time::sleep(longest + Duration::from_micros(set_back.unwrap_or(0))).await;
    for key in 0..plan.keys {
        around.world.with(|state| {
            if let Some(held) =
                state.primaries.iter().position(|primary| primary.holders(key, state.now).next().is_some())
            {
                state.checker.violate(Claim::Leak, key, format!("primary {held} holds it longer than any ttl"));
            }
        });
        take_through_every_proxy(plan, around, 2_000 + key, key).await;
    }
    permits::are_free(plan, around).await;
}

async fn take_through_every_proxy(plan: &Plan, around: &Arc<TestBed>, number: usize, key: usize) {
    let mut client =
        Client::new(number, Ownership::Anonymous, Random::stream(plan.seed, number as u64), Arc::clone(around));
    for proxy in 0..plan.proxies {
        if !client.take_and_release(key, proxy).await && !around.world.is_over() {
            let what = format!("proxy {proxy} cannot acquire a free lock without faults");
            around.world.with(|state| state.checker.violate(Claim::Progress, key, what));
        }
    }
}

/// Runs `world` for each seed, on all cores. Panics with the smallest seed that violates a guarantee.
fn on_all_cores(seeds: Range<u64>, world: impl Fn(u64) -> Result<(), Box<Broken>> + Sync) {
    let (next, first_broken) = (AtomicU64::new(seeds.start), Mutex::new(None::<Box<Broken>>));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end || lock(&first_broken).is_some() {
                return;
            }
            if let Err(broken) = world(seed) {
                let mut first = lock(&first_broken);
                if first.as_ref().is_none_or(|first| first.plan.seed > seed) {
                    *first = Some(broken);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    if let Some(broken) = lock(&first_broken).take() {
        panic!("{broken}");
    }
}

/// Runs one random world per seed, and returns their combined statistics.
fn run_all(seeds: Range<u64>) -> Tally {
    let (digest, total) = (AtomicU64::new(0), Mutex::new(Tally::default()));
    on_all_cores(seeds, |seed| {
        let outcome = run(Plan::new(seed, None))?;
        digest.fetch_add(outcome.history.digest(), Ordering::Relaxed);
        lock(&total).add(&outcome.tally);
        Ok(())
    });
    println!("digest of the histories: {:016x}", digest.into_inner());
    total.into_inner().expect("the mutex is not poisoned")
}

#[test]
fn random_worlds_hold_no_lock_twice() {
    if let Some(seed) = from_environment("REDLOCK_SEED") {
        println!("seed {seed}:\n{}", run_all(seed..seed + 1));
        return;
    }
    let seeds = from_environment("REDLOCK_SEEDS").unwrap_or(1_000);
    let began = Instant::now();
    let tally = run_all(0..seeds);
    let per_second = u128::from(seeds) * 1_000 / began.elapsed().as_millis().max(1);
    println!("{seeds} seeds, {per_second} in a second:\n{tally}");
    // Guard against worlds in which too little happens. The minimums are about half of the usual rates, which vary
    // widely in small samples.
    let enough = [
        ("grants", tally.grants, 15),
        ("take-overs", tally.take_overs, 2),
        ("shared grants", tally.shared, 1),
        ("permits", tally.permits, 4),
        ("splits", tally.splits, 5),
        ("extensions", tally.extensions, 4),
        ("releases", tally.releases, 8),
        ("renewals", tally.renewals, 3),
        ("withdrawals", tally.withdrawals, 100),
        ("fences", tally.fences, 10),
        ("fences of take-overs", tally.fences_of_take_overs, 1),
        ("fences in two rounds", tally.fences_in_two_rounds, 2),
        ("clients that left", tally.clients_left, 5),
        ("waits granted", tally.waits_granted, 12),
        ("waits expired", tally.waits_expired, 12),
        ("waits abandoned", tally.waits_abandoned, 4),
        ("notices heard", tally.notices_heard, 150),
        ("notices lost", tally.notices_lost, 60),
        ("requests of killed connections", tally.requests_of_killed_connections, 20),
        ("requests run for links given up", tally.requests_of_given_up_links, 20),
        ("memories lost", tally.memories_lost, 1),
        ("quarantines", tally.quarantines, 3),
    ];
    for (what, count, per_seed) in enough {
        assert!(seeds < 100 || count >= seeds * per_seed, "only {count} {what} in {seeds} seeds");
    }
}

#[test]
fn one_seed_gives_one_history() {
    let history = |seed| run(Plan::new(seed, None)).unwrap_or_else(|broken| panic!("{broken}"));
    for seed in 0..5 {
        assert!(history(seed) == history(seed), "two runs of seed {seed} differ");
    }
    assert!(history(0) != history(1), "two seeds differ in nothing");
}
