//! A deployment whose proxies differ in every locking setting on which they need not agree.
//!
//! `quarantine: off` and `new_set: at_once` are left out, since the manual calls them unsafe if data is lost.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redlock_locks::coordinator::{Coordinator, Rules, SessionRules};
use redlock_locks::counters::Counters;
use redlock_locks::lock::{Drift, Quorum, SafetyBounds};
use redlock_locks::primary::refill::{RefillScope, Refiller};
use redlock_locks::settings::PrimariesConfig;
use support::Random;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::scheduler::Scheduler;
use crate::network::{World, drive};
use crate::node;
use crate::overload::SeededEntropy;
use crate::plan::Plan;
use crate::primary::Micros;
use crate::proxy;
use crate::refill_access::RefillAccess;

pub(super) struct Deployment {
    pub(super) plan: Plan,
    pub(super) world: Arc<World>,
    pub(super) proxies: Vec<Arc<Coordinator>>,
    /// The longest ttl that clients request. It rises once every proxy has the higher `max_ttl_ms`.
    pub(super) max_ttl_ms: AtomicU64,
    pub(super) struck: Arc<Notify>,
}

impl Deployment {
    /// Starts the proxies. Their background work runs in `tasks`.
    pub(super) fn start(plan: Plan, tasks: &mut JoinSet<()>) -> Arc<Self> {
        let (mut random, counters) = (Random::stream(plan.seed, 20), Arc::<Counters>::default());
        let world = World::new(&plan, plan.primaries(&mut random), &counters);
        let all: Vec<usize> = (0..plan.total).collect();
        let ttl = plan.pace.longest_ttl_ms() * 1_000;
        let mut bounds = vec![100_000, ttl / 3, ttl.min(micros(SafetyBounds::ROUND))];
        let mut proxies = Vec::new();
        for number in 0..plan.proxies {
            let (config, rules) = varied(proxy::config(&plan, &all), plan.rules(number), &mut random);
            bounds.extend([1, 2].map(|times| times * micros(config.node_timeout).min(3_000_000)));
            world.with(|state| state.start_proxy(&config, &all));
            let rules = Rules {
                sessions: SessionRules {
                    max_lifetime: random.percent(10).then(|| Duration::from_micros(2 * ttl)),
                    client_silence: random.percent(10).then(|| Duration::from_micros(ttl)),
                    ..rules.sessions
                },
                ..rules
            };
            let entropy = Arc::new(SeededEntropy(AtomicU64::new(random.bits() >> 1)));
            let nodes = node::nodes(&world, number);
            let coordinator = Coordinator::new(nodes, rules, world.clock(), entropy, Arc::clone(&counters));
            tasks.spawn(Arc::clone(&coordinator).run_renewals());
            proxies.push(coordinator);
            // One proxy suffices for refills.
            if number == 0 || random.percent(30) {
                let wait = Duration::from_millis(random.pick(&[500, 500, 1_500]));
                let scope = random.pick(&[RefillScope::Proven, RefillScope::Everything]);
                for node in config.quorum.nodes() {
                    let set = RefillAccess::new(&world, number, node, scope, Arc::default());
                    let refiller = Refiller { set, clock: world.clock(), drift: config.drift, scope, wait };
                    tasks.spawn(async move { refiller.run(node).await });
                }
            }
        }
        let scheduler = Scheduler::new(Random::stream(plan.seed, 21), bounds, random.pick(&[ttl / 3, ttl, 2 * ttl]));
        let struck = Arc::clone(&scheduler.struck);
        world.with(|state| (state.scheduler, state.checks_invariants) = (Some(scheduler), true));
        tasks.spawn(drive(Arc::clone(&world)));
        Arc::new(Self { plan, world, proxies, max_ttl_ms: AtomicU64::new(ttl / 1_000), struck })
    }
}

fn varied(mut config: PrimariesConfig, mut rules: Rules, random: &mut Random) -> (PrimariesConfig, Rules) {
    let total = config.quorum.total();
    config.node_timeout = Duration::from_millis(random.pick(&[100, 500, 500, 500, 3_000, 3_000, 8_000]));
    config.silence_timeout = config.node_timeout * random.pick(&[2, 2, 10]);
    config.probe_interval = Duration::from_millis(random.pick(&[500, 1_000, 1_000, 2_000]));
    config.quorum = Quorum::new(total / 2 + 1 + usize::from(random.percent(8)), total).expect("at most all");
    // The primaries' clocks drift by up to the smallest of these.
    config.drift = Drift::from_parts_per_million(random.pick(&[10_000, 10_000, 20_000, 50_000]));
    rules.attempts = random.pick(&[1, 3, 5]);
    rules.retry_delay = Duration::from_millis(random.pick(&[5, 25, 200]));
    config.links_per_primary = random.pick(&[1, 1, 1, 2, 4]);
    rules.fence_retention = Duration::from_secs(random.pick(&[86_400, 604_800]));
    config.reclaim = random.percent(90);
    config.trust_disk = config.trust_disk && random.percent(90);
    config.members_memory = Duration::from_secs(10);
    let PrimariesConfig { quorum, drift, max_ttl, node_timeout, .. } = config;
    (config, Rules { quorum, drift, max_ttl, node_timeout, ..rules })
}

fn micros(duration: Duration) -> Micros {
    duration.as_micros().try_into().expect("a short time")
}
