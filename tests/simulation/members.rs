//! Membership changes under load while primaries lose data. Runs the production coordinator, links, [`Membership`] and
//! [`Refiller`] together.
//!
//! Here each proxy has its own list of primaries. Lock requests are dropped often, so that many locks have only a bare
//! quorum, and clients hold their locks across the changes. A second holder fails the test. That only one change is
//! chosen per generation is left to the model checker.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::coordinator::{AcquireRequest, Acquired, Coordinator, Rules};
use redlock_locks::entropy::Entropy;
use redlock_locks::limits::REFILL_WAIT_MS_DEFAULT;
use redlock_locks::lock::{Moment, NodeId, Quorum, Ttl};
use redlock_locks::primary::members::{CandidateState, ChangeStep, Membership, Name};
use redlock_locks::primary::refill::{
    Edit, Peers, RefillError, RefillProgress, RefillScope, RefillSet, RefillStatus, Refilled, Refiller, ScriptCalls,
    Stored,
};
use redlock_locks::primary::{Marker, RefillOrder};
use redlock_locks::settings::{NewSet, PrimariesConfig};
use support::{Random, from_environment};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::memory_loss::MemoryLoss;
use super::node::{nodes, resource_of};
use super::plan::{ORDINARY, Plan};
use super::primary::{Micros, Primary, RestartFrom};
use super::{network, on_a_paused_clock, permits, proxy};

const KEYS: usize = permits::LOCK;
/// The maximum TTL: long enough for locks to outlive both the refill of a new primary and one membership change.
const MAX_TTL: Duration = Duration::from_secs(60);
const MEMORY: Duration = Duration::from_secs(20);
const PROBE: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct World {
    plan: Plan,
    /// The simulated network, whose primaries are named a, b, c and d.
    network: Arc<network::World>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    random: Random,
    /// For each lock, the time until which its holder may rely on it.
    held: [Moment; KEYS],
    second_holders: u64,
    grants: u64,
    refills: u64,
}

struct Proxy {
    world: Arc<World>,
    /// The primaries in this proxy's configuration, one letter each, such as `abc`.
    list: &'static str,
    first_link: usize,
}

/// A running simulated proxy. Dropping it stops its background tasks: its clients and its refills.
struct Running {
    proxy: Arc<Proxy>,
    _tasks: JoinSet<()>,
}

/// Gives a refill access to the simulated primaries. The fields are the proxy that runs the refill and the primary that
/// is refilled.
struct Sources(Arc<Proxy>, NodeId);

fn names(list: &str) -> Vec<Name> {
    list.chars().map(|letter| Name::new(&letter.to_string()).expect("a letter")).collect()
}

fn ttl(time: Duration) -> Ttl {
    Ttl::from_millis(time.as_secs() * 1_000).expect("in range")
}

impl World {
    fn new(seed: u64) -> Arc<Self> {
        let plan = Plan {
            total: 4,
            quorum: Quorum::majority(4).expect("a small set"),
            pace: ORDINARY,
            memory_loss: Some(MemoryLoss::Crashes),
            probe_interval: 500_000,
            lost_acquires: 25,
            ..Plan::new(seed, None)
        };
        let primaries = (0..4).map(|number| Primary::new(number, KEYS, 0, 0, None)).collect();
        let network = network::World::new(&plan, primaries, &Arc::default());
        tokio::spawn(network::drive(Arc::clone(&network)));
        let (random, held) = (Random::stream(seed, 1), [Moment::from_micros(0); KEYS]);
        let state = State { random, held, second_holders: 0, grants: 0, refills: 0 };
        Arc::new(Self { plan, network, state: Mutex::new(state) })
    }

    fn now(&self) -> Moment {
        self.network.clock().now()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    async fn pause(&self, longest_ms: u64) {
        let pause = self.state().random.between(1, longest_ms);
        sleep(Duration::from_millis(pause)).await;
    }

    fn restart(&self, primary: usize) {
        self.network.with(|state| state.restart(primary, RestartFrom::Empty));
    }

    fn start(self: &Arc<Self>, list: &'static str, cut: &'static str) -> Running {
        let primaries: Vec<usize> = list.bytes().map(|letter| usize::from(letter - b'a')).collect();
        let (max_ttl, clock) = (ttl(MAX_TTL), self.network.clock());
        let config = PrimariesConfig {
            max_ttl,
            members_memory: MEMORY,
            new_set: NewSet::AtOnce,
            ..proxy::config(&self.plan, &primaries)
        };
        let number = self.network.with(|state| state.start_proxy(&config, &primaries));
        let first_link = self.network.with(|state| state.proxies[number].first_link);
        let (proxy, mut tasks) = (Arc::new(Proxy { world: Arc::clone(self), list, first_link }), JoinSet::new());
        proxy.cut(cut);
        for node in config.quorum.nodes() {
            let set = Sources(Arc::clone(&proxy), node);
            let refiller = Refiller {
                set,
                clock,
                drift: config.drift,
                scope: RefillScope::Proven,
                wait: Duration::from_millis(REFILL_WAIT_MS_DEFAULT),
            };
            tasks.spawn(async move { refiller.run(node).await });
        }
        let rules = Rules { quorum: config.quorum, max_ttl, attempts: 1, ..self.plan.rules(0) };
        let entropy = Arc::clone(self);
        let coordinator = Coordinator::new(nodes(&self.network, number), rules, clock, entropy, Arc::default());
        for key in 0..KEYS {
            tasks.spawn(Arc::clone(self).client(Arc::clone(&coordinator), key));
        }
        Running { proxy, _tasks: tasks }
    }

    /// Repeatedly acquires one lock, and lets every grant expire.
    async fn client(self: Arc<Self>, coordinator: Arc<Coordinator>, key: usize) {
        loop {
            self.pause(2_000).await;
            let life = self.state().random.pick(&[Duration::from_secs(1), MAX_TTL]);
            let (request, began) = (AcquireRequest::plain(resource_of(key), ttl(life)), self.now());
            if let Acquired::Granted(grant) = Arc::clone(&coordinator).acquire(request, Arc::default()).await {
                grant.hand_over();
                let mut state = self.state();
                state.second_holders += u64::from(self.now() < state.held[key]);
                state.held[key] = began.after(life * 98 / 100);
                state.grants += 1;
            }
        }
    }
}

impl Entropy for World {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.state().random.bits().to_le_bytes()[0]);
    }
}

impl Proxy {
    fn known<R>(&self, change: impl FnOnce(&mut Membership, Moment) -> R) -> R {
        let run = |state: &mut network::State| state.with_members(self.first_link, |known, _, now| change(known, now));
        self.world.network.with(run).expect("this world tracks its members")
    }

    /// Makes the primaries named in `letters` (one letter each) unreachable for this proxy, and all others reachable.
    fn cut(&self, letters: &str) {
        for (link, letter) in (self.first_link..).zip(self.list.chars()) {
            self.world.network.with(|state| state.set_cut(link, letters.contains(letter)));
        }
    }

    /// Restarts the set of primaries from scratch, as an operator does with `primaries begin` when too many have lost
    /// their data to form a quorum. Returns `false` if the proxy refuses because the set can recover without it.
    fn begin(&self) -> bool {
        self.known(|known, now| known.fresh_start(now).map(|start| known.begin(start, now)).is_ok())
    }

    /// Changes the set's member primaries to `wanted` (one letter each), step by step as `primaries apply` does.
    /// Returns the steps as text, such as `add d, remove c`.
    async fn apply(&self, wanted: &str) -> String {
        let mut changes = Vec::new();
        loop {
            sleep(PROBE).await;
            let is_done = self.known(|known, now| {
                let state = |name: &Name| {
                    let votes = known.votes(NodeId::new(self.list.find(name.as_str())?)?, now).is_ok();
                    Some(if votes { CandidateState::Votes } else { CandidateState::Silent })
                };
                match known.newest().map(|members| ChangeStep::next(members, &names(wanted), state)) {
                    Some(ChangeStep::Done) => return true,
                    Some(ChangeStep::Choose(change, next)) if known.next_change_in(now).is_none() => {
                        changes.push(change.to_string());
                        known.adopt(&next, now);
                    }
                    _ => {}
                }
                false
            });
            if is_done {
                return changes.join(", ");
            }
        }
    }
}

fn name_of(key: usize) -> Bytes {
    Bytes::copy_from_slice(resource_of(key).as_bytes())
}

impl Sources {
    /// Simulates one round trip of a refill, which runs `work` on `node`. Fails if `node` is unreachable, or if it is a
    /// source that may have lost data.
    async fn ask<T>(&self, node: NodeId, work: impl FnOnce(&mut Primary, Micros) -> Option<T>) -> Refilled<T> {
        let (world, link) = (&self.0.world, self.0.first_link + node.index());
        let asked = world.network.now();
        world.pause(10).await;
        let ran = world.network.with(|state| {
            let primary = &mut state.primaries[state.connections[state.links[link].up()?].server];
            Some((work(primary, state.now)?, primary.seen(state.now)))
        });
        let (done, seen) = ran.ok_or(RefillError::Changed)?;
        world.pause(10).await;
        let counts = world.network.with(|state| state.check_batch(link, asked, &seen));
        (counts || node == self.1).then_some(done).ok_or(RefillError::Changed)
    }
}

impl RefillSet for Sources {
    fn order(&self, node: NodeId) -> Option<RefillOrder> {
        self.0.known(|known, now| known.refill_order(node, now))
    }

    async fn check_users(&self, _node: NodeId, _sources: &[NodeId]) -> Refilled<Peers> {
        Ok(Peers::Current)
    }

    async fn scan(&self, node: NodeId, _cursor: u64) -> Refilled<(u64, Vec<Bytes>)> {
        self.ask(node, |_, _| Some((0, (0..KEYS).map(name_of).collect()))).await
    }

    async fn read(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Stored>> {
        self.ask(node, |primary, now| Some(primary.refill_read(now, names))).await
    }

    async fn write(&self, node: NodeId, marker: &Marker, edits: &[(Bytes, Edit)]) -> Refilled<()> {
        let calls = ScriptCalls::new(RefillScope::Proven);
        self.ask(node, |primary, now| primary.refill_write(now, &calls, marker, edits)).await?
    }

    async fn claim(&self, _: NodeId, _: &Marker, _: RefillProgress) -> Refilled<Option<RefillProgress>> {
        Ok(None)
    }

    async fn mark(&self, node: NodeId, marker: &Marker) -> Refilled<()> {
        self.ask(node, |primary, now| primary.refill_finish(now, marker)).await?;
        self.0.world.state().refills += 1;
        Ok(())
    }

    fn show(&self, _node: NodeId, _status: Option<RefillStatus>) {}
}

/// Runs the scenario `story` with several seeds. Each run starts one proxy with the primaries named in `first` (one
/// letter each), and passes it to the scenario. Returns the total number of grants of a lock that was still held, and
/// the average number of refills per run.
fn worlds(first: &'static str, story: &impl AsyncFn(&Arc<World>, Running)) -> (u64, u64) {
    let seeds = from_environment("REDLOCK_SEEDS").unwrap_or(1_000).div_ceil(100);
    let seeds = from_environment("REDLOCK_SEED").map_or(0..seeds, |seed| seed..seed + 1);
    let (mut second_holders, mut refills) = (0, 0);
    for seed in seeds.clone() {
        println!("REDLOCK_SEED={seed}");
        on_a_paused_clock(async {
            let world = World::new(seed);
            let founder = world.start(first, "");
            founder.proxy.apply(first).await;
            world.pause(20_000).await;
            timeout(20 * MAX_TTL, story(&world, founder)).await.expect("the scenario finishes in time");
            let state = world.state();
            println!("{} grants, {} second holders", state.grants, state.second_holders);
            assert!(state.grants > KEYS as u64, "locks are granted");
            (second_holders, refills) = (second_holders + state.second_holders, refills + state.refills);
        });
    }
    (second_holders, refills / (seeds.end - seeds.start))
}

#[test]
fn one_member_becomes_two_and_three() {
    let outcome = worlds("a", &async |world, _founder| {
        let grown = world.start("abc", "");
        assert_eq!(grown.proxy.apply("abc").await, "add b, add c");
        // Now only the copies protect the locks that the first member granted alone.
        grown.proxy.cut("a");
        sleep(MAX_TTL).await;
    });
    assert_eq!(outcome, (0, 2));
}

#[test]
fn three_members_become_four_and_three_with_a_loss() {
    let (second_holders, refills) = worlds("abc", &async |world, _founder| {
        let (all, _changed) = (world.start("abcd", ""), world.start("abd", ""));
        let loss = async {
            world.pause(30_000).await;
            let primary = world.state().random.pick(&[0, 1, 3]);
            world.restart(primary);
        };
        assert_eq!(tokio::join!(all.proxy.apply("abd"), loss).0, "add d, remove c");
        sleep(MAX_TTL).await;
        all.proxy.apply("abd").await;
    });
    assert!(second_holders == 0 && refills > 0, "{second_holders} second holders, {refills} refills");
}

#[test]
fn of_three_that_become_two_neither_refills_the_other() {
    let outcome = worlds("abc", &async |world, founder| {
        assert_eq!(founder.proxy.apply("ab").await, "remove c");
        world.pause(5_000).await;
        world.restart(0);
        sleep(2 * MAX_TTL).await;
        founder.proxy.apply("ab").await;
    });
    assert_eq!(outcome, (0, 0));
}

/// Whether the operator runs `primaries begin`, which restarts the set of primaries from scratch, during a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Waits,
    RunsBegin,
}

/// Runs a scenario in which primary c is replaced by d but keeps running, and returns the number of grants of a lock
/// that was still held.
///
/// At some point a partition separates primaries a and c from b and d, and a restarts. On a's side are two proxies with
/// the old list of primaries: one that missed the change, and a new one. `operator` says whether `primaries begin`,
/// which restarts the set from scratch, is wrongly run on that side.
fn replaced_and_left_running(operator: Operator) -> u64 {
    let begins = operator == Operator::RunsBegin;
    let story = async |world: &Arc<World>, asleep: Running| {
        let cut = |running: &Running, cut| running.proxy.cut(cut);
        cut(&asleep, "ab");
        let changed = world.start("abd", "");
        let after = if begins { 120 } else { world.state().random.between(2, 40) };
        let _ = timeout(Duration::from_secs(after), changed.proxy.apply("abd")).await;
        cut(&changed, "a");
        world.restart(0);
        cut(&asleep, "b");
        let stale = world.start("abc", "b");
        if begins {
            sleep(4 * PROBE).await;
            assert!(stale.proxy.begin(), "it is stuck");
        }
        sleep(2 * MAX_TTL).await;
        if !begins {
            // Either one side has continued, or neither had enough evidence to. The partition heals.
            cut(&changed, "");
            sleep(4 * PROBE).await;
            changed.proxy.begin();
            changed.proxy.apply("abd").await;
            sleep(MAX_TTL).await;
        }
    };
    worlds("abc", &story).0
}

#[test]
fn a_replaced_member_left_running_splits_no_set() {
    assert_eq!(replaced_and_left_running(Operator::Waits), 0);
}

#[test]
fn a_record_from_one_witness_splits_the_set() {
    assert!(replaced_and_left_running(Operator::RunsBegin) > 0);
}
