//! Three members and two proxies with default timeouts, their clients, and the faults with what the oracles must know.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_locks::coordinator::{AcquireRequest, Acquired, Binding, Coordinator, Grant, LockSession};
use redlock_locks::limits::REFILL_WAIT_MS_DEFAULT;
use redlock_locks::lock::{Moment, Quorum, Resource, SafetyBounds, Ttl};
use redlock_locks::primary::members::Persistence;
use redlock_locks::primary::refill::{RefillScope, Refiller};
use support::Random;
use support::excuses::{Impairment, Loss, Schedule};
use support::pauses::{Event, REFILL, Timeline, Trouble};
use tokio::task::JoinSet;

use crate::canaries::Canary;
use crate::memory_loss::MemoryLoss;
use crate::network::{State, World, drive};
use crate::node::{self, lock, resource_of};
use crate::overload::SeededEntropy;
use crate::plan::{ORDINARY, Pace, Plan};
use crate::refill_access::{RefillAccess, sleep};
use crate::start_proxies;

pub(super) const MAX_TTL_MS: u64 = 30_000;
const HOLDERS: usize = 4;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Away,
    CleanRestart {
        gain_ms: u64,
    },
    Crash,
    Flush,
    Save,
    /// The clocks step forward by this many milliseconds.
    Step(u64),
}

/// What the clients have seen.
#[derive(Debug, Default)]
struct Observed {
    /// When each proxy granted a fresh name.
    grants: [Vec<Duration>; 2],
    /// When the last validity of each lost lock ended.
    losses: Vec<Duration>,
    second_holders: usize,
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) pauses: Vec<Range<Duration>>,
    pub(super) lost: usize,
    lost_without_excuse: Vec<Duration>,
    second_holders: usize,
    pub(super) length: Duration,
    /// For how long no lock had to be granted.
    pub(super) excused: Duration,
    #[expect(dead_code, reason = "it is printed with a failure")]
    events: Vec<String>,
}

impl Verdict {
    pub(super) fn is_clean(&self) -> bool {
        self.pauses.is_empty() && self.lost_without_excuse.is_empty() && self.second_holders == 0
    }
}

pub(super) struct Stage {
    pub(super) world: Arc<World>,
    pub(super) timeline: Timeline,
    plan: Plan,
    /// Each proxy, with the tasks that end when it does.
    proxies: Vec<(Arc<Coordinator>, JoinSet<()>)>,
    observed: Arc<Mutex<Observed>>,
}

impl Stage {
    pub(super) async fn start(seed: u64, disk: Option<Persistence>, canary: Option<Canary>) -> Self {
        let plan = Plan {
            canary,
            disk,
            total: 3,
            quorum: Quorum::majority(3).expect("a small set"),
            proxies: 2,
            more_keys: HOLDERS,
            pace: Pace { node_timeout_ms: 500, ttls_ms: [MAX_TTL_MS; 4], ..ORDINARY },
            memory_loss: Some(MemoryLoss::Steps),
            probe_interval: 1_000_000,
            silence_timeout: 1_000_000,
            ..Plan::new(seed, None)
        };
        let world = start_proxies(&plan, &mut Random::stream(seed, 3), &Arc::default());
        tokio::spawn(drive(Arc::clone(&world)));
        let quarantine = Duration::from_millis(MAX_TTL_MS * 101 / 100 + 1_000);
        let timeline = Timeline { members: 3, quarantine, events: Vec::new() };
        let mut stage = Self { world, timeline, plan, proxies: Vec::new(), observed: Arc::default() };
        stage.proxies = (0..plan.proxies).map(|number| stage.run_proxy(number)).collect();
        sleep(2_500).await;
        stage
    }

    fn run_proxy(&self, number: usize) -> (Arc<Coordinator>, JoinSet<()>) {
        let (world, mut tasks) = (&self.world, JoinSet::new());
        let entropy = Arc::new(SeededEntropy(AtomicU64::new(world.with(|state| state.random.bits() >> 1))));
        let proxy = Coordinator::new(
            node::nodes(world, number),
            self.plan.rules(number),
            world.clock(),
            entropy,
            Arc::default(),
        );
        tasks.spawn(Arc::clone(&proxy).run_renewals());
        let (scope, wait) = (RefillScope::Proven, Duration::from_millis(REFILL_WAIT_MS_DEFAULT));
        for node in self.plan.quorum.nodes() {
            let set = RefillAccess::new(world, number, node, scope, Arc::default());
            let refiller = Refiller { set, clock: world.clock(), drift: self.plan.drift(), scope, wait };
            tasks.spawn(async move { refiller.run(node).await });
        }
        tasks.spawn(probe(Arc::clone(&proxy), number, Arc::clone(&self.observed)));
        (proxy, tasks)
    }

    pub(super) fn restart_proxy(&mut self, number: usize) {
        self.proxies[number].1.abort_all();
        self.world.with(|state| {
            state.restart_proxy(number);
            let first = state.proxies[number].first_link;
            (first..first + 3).for_each(|link| state.open(link));
        });
        self.proxies[number] = self.run_proxy(number);
    }

    pub(super) fn restart_proxies(&mut self) {
        (0..self.plan.proxies).for_each(|number| self.restart_proxy(number));
    }

    pub(super) fn proxy(&self) -> Arc<Coordinator> {
        Arc::clone(&self.proxies[1].0)
    }

    /// Starts holders of session locks on the second proxy.
    pub(super) async fn start_clients(&mut self) {
        for key in (0..self.plan.all_keys()).rev().take(HOLDERS) {
            let holder = hold(self.proxy(), resource_of(key), Arc::clone(&self.observed));
            self.proxies[1].1.spawn(holder);
            sleep(MAX_TTL_MS / 3 / HOLDERS as u64).await;
        }
    }

    /// The `members` answer again after `down_ms`.
    pub(super) fn inject(&mut self, members: &[usize], fault: Fault, down_ms: u64) {
        let now = self.world.now();
        // Nothing happens to a server that is down.
        let is_up = |member: &usize| self.world.with(|state| state.health[*member].unreachable_until <= now);
        let members: Vec<usize> = members.iter().copied().filter(is_up).collect();
        for member in &members {
            self.world.with(|state| strike(state, *member, fault, now + down_ms * 1_000));
        }
        let trouble = match (fault, self.plan.disk) {
            (Fault::Away, _) => Trouble::Away,
            (Fault::CleanRestart { .. }, Some(_)) | (Fault::Crash, Some(Persistence::Log)) => Trouble::Restart,
            (Fault::CleanRestart { .. } | Fault::Crash | Fault::Flush, _) => Trouble::Loss,
            (Fault::Save, _) => Trouble::Save,
            (Fault::Step(millis), _) => Trouble::Step(Duration::from_millis(millis)),
        };
        let start = Duration::from_micros(now);
        self.timeline.events.push(Event { members, during: start..start + Duration::from_millis(down_ms), trouble });
    }

    pub(super) fn verdict(&self) -> Verdict {
        let (observed, length) = (lock(&self.observed), Duration::from_micros(self.world.now()));
        let pauses = observed.grants.iter().flat_map(|grants| self.timeline.unexcused(grants, Duration::ZERO..length));
        Verdict {
            pauses: pauses.collect(),
            lost: observed.losses.len(),
            lost_without_excuse: observed.losses.iter().copied().filter(|until| self.could_keep(*until)).collect(),
            second_holders: observed.second_holders,
            length,
            excused: self.timeline.excuses(length).iter().map(|period| period.end.saturating_sub(period.start)).sum(),
            events: self.timeline.events.iter().map(|event| format!("{event:.1?}")).collect(),
        }
    }

    fn could_keep(&self, deadline: Duration) -> bool {
        let impairments =
            self.timeline.events.iter().filter(|event| event.trouble != Trouble::Save).flat_map(|event| {
                // By then a member is refilled, or in its grace period.
                let end = event.during.end + if event.trouble == Trouble::Away { Duration::ZERO } else { REFILL };
                event.members.iter().map(move |member| Impairment {
                    member: *member,
                    during: event.during.start..end,
                    delay: None,
                })
            });
        let ttl = Duration::from_millis(MAX_TTL_MS);
        let schedule = Schedule { members: 3, margin: ttl / 12, impairments: impairments.collect(), reclaims: false };
        let loss = Loss { confirmed: deadline.saturating_sub(ttl), deadline, ttl, patience: SafetyBounds::ROUND };
        schedule.chance(&loss).is_some()
    }
}

fn strike(state: &mut State, member: usize, fault: Fault, until: u64) {
    match fault {
        Fault::Away => {}
        Fault::CleanRestart { gain_ms } => state.restart_cleanly(member, gain_ms * 1_000),
        Fault::Crash => state.restart_after_a_crash(member),
        Fault::Flush => return state.flush_all(member),
        Fault::Save => return state.primaries[member].save(),
        Fault::Step(millis) => return state.step(member, (millis * 1_000).cast_signed()),
    }
    state.health[member].unreachable_until = until;
    (0..state.links.len()).filter(|link| link % 3 == member).for_each(|link| state.lose(link));
}

pub(super) async fn take(proxy: &Arc<Coordinator>, resource: Resource, ttl_ms: u64) -> Option<Grant> {
    let request = AcquireRequest::plain(resource, Ttl::clamped(ttl_ms));
    if let Acquired::Granted(grant) = Arc::clone(proxy).acquire(request, Arc::default()).await {
        Some(grant)
    } else {
        None
    }
}

fn since_start(moment: Moment) -> Duration {
    Duration::from_micros(moment.as_micros())
}

async fn probe(proxy: Arc<Coordinator>, number: usize, observed: Arc<Mutex<Observed>>) {
    let mut requests = JoinSet::new();
    loop {
        let name = Resource::new(format!("fresh:{number}:{}", proxy.clock().now().as_micros()), 64).expect("short");
        let (proxy, observed) = (Arc::clone(&proxy), Arc::clone(&observed));
        requests.spawn(async move {
            if take(&proxy, name, 5_000).await.is_some() {
                lock(&observed).grants[number].push(since_start(proxy.clock().now()));
            }
        });
        requests.try_join_next();
        sleep(100).await;
    }
}

/// Keeps a session lock, and asks for it as a rival too. Takes it again after a loss.
async fn hold(proxy: Arc<Coordinator>, resource: Resource, observed: Arc<Mutex<Observed>>) {
    let session = LockSession::new(0, proxy.clock().now());
    loop {
        sleep(500).await;
        let Some(mut grant) = take(&proxy, resource.clone(), MAX_TTL_MS).await else { continue };
        let (token, mut until) = (grant.token().clone(), proxy.clock().now());
        grant.bind(proxy.reserve(&session).ok(), Binding { notify: false });
        grant.hand_over();
        let mut is_renewed = true;
        while is_renewed || proxy.clock().now() < until {
            let renewed = proxy.bound_until(&resource, &token);
            (is_renewed, until) = (renewed.is_some(), renewed.unwrap_or(until));
            if take(&proxy, resource.clone(), MAX_TTL_MS).await.is_some() && proxy.clock().now() < until {
                lock(&observed).second_holders += 1;
            }
            sleep(700).await;
        }
        lock(&observed).losses.push(since_start(until));
    }
}
