//! Runs holders through a schedule of faults, and judges their losses.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redlock_locks::coordinator::{Coordinator, LockSession};
use redlock_locks::lock::{Moment, Quorum, Resource, SafetyBounds, Ttl};
use redlock_locks::primary::ServerKind;
use support::Random;
use support::excuses::{Impairment, Loss, Schedule};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::bugs::{Bug, Faulty};
use super::holders::{Fate, Holder, Kind};
use crate::memory_loss::MemoryLoss;
use crate::network::{Event, State, World, drive};
use crate::on_a_paused_clock;
use crate::overload::SeededEntropy;
use crate::plan::{ORDINARY, Pace, Plan};
use crate::primary::RestartFrom;
use crate::start_proxies;

/// The oracle's allowance for a reconnect and a retry. A 24th of the ttl is added, since retries are spaced by ttl.
const MARGIN: Duration = Duration::from_millis(400);
/// From the return of the last empty member until reclaims count: its loss is announced, and earlier rounds end.
const UNTIL_GRACE_MS: u64 = 5_400;
const QUARANTINE_MS: u64 = 62_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// Connections are reset and refused. The data stays.
    Dead,
    Stalled,
    /// Dead, and then empty. No refill runs here, so this is for a majority.
    Restarted,
    /// A round trip takes this many milliseconds longer.
    Slow(u64),
    /// From now on, every primary runs this many commands a second.
    AllThrottled(u64),
}

/// Holders of one kind, who take their locks at random times.
pub(super) struct Group {
    pub(super) kind: Kind,
    pub(super) count: usize,
    pub(super) ttl_ms: u64,
    pub(super) taken_ms: Range<u64>,
}

/// A primary, a period in milliseconds, and what happens to the primary.
type Planned = (usize, Range<u64>, Fault);

pub(super) struct History {
    pub(super) seed: u64,
    pub(super) groups: Vec<Group>,
    pub(super) faults: Vec<Planned>,
    pub(super) end_ms: u64,
    /// The shortest one-way latency between zones. A message takes up to twice as long.
    pub(super) zone_us: u64,
    pub(super) commands_per_second: Option<u64>,
    pub(super) is_raced: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) held: usize,
    pub(super) lost: usize,
    pub(super) excused: usize,
    first_unexcused: Option<String>,
}

impl History {
    pub(super) fn new(groups: Vec<Group>, faults: Vec<Planned>, end_ms: u64) -> Self {
        Self { seed: 0, groups, faults, end_ms, zone_us: 1_000, commands_per_second: None, is_raced: true }
    }

    fn loses_data(&self) -> bool {
        self.faults.iter().any(|(.., fault)| matches!(fault, Fault::Restarted))
    }

    pub(super) fn run(&self, bug: Option<Bug>) -> Outcome {
        on_a_paused_clock(async {
            let (world, proxies) = self.start(bug).await;
            let began = world.clock().now();
            for (primary, during, fault) in self.faults.clone() {
                let world = Arc::clone(&world);
                tokio::spawn(async move {
                    sleep(Duration::from_millis(during.start)).await;
                    world.with(|state| inject(state, primary, began.as_micros() + 1_000 * during.end, fault));
                });
            }
            let mut outcome = Outcome::default();
            for (kind, ttl, fate) in self.start_holders(&proxies, began, bug).join_all().await {
                outcome.held += usize::from(!matches!(fate, Fate::Refused));
                if let Fate::Lost(until) = fate {
                    self.judge(kind, ttl.as_duration(), until.since(began), &mut outcome);
                }
            }
            println!("{bug:?}: {outcome:?}");
            outcome
        })
    }

    async fn start(&self, bug: Option<Bug>) -> (Arc<World>, Vec<Arc<Coordinator>>) {
        let plan = Plan {
            total: 3,
            quorum: Quorum::majority(3).expect("a small set"),
            proxies: if self.is_raced { 2 } else { 1 },
            pace: Pace { node_timeout_ms: 500, ttls_ms: [60_000; 4], ..ORDINARY },
            // The links check for data loss, as they do by default.
            memory_loss: Some(MemoryLoss::Steps),
            probe_interval: 1_000_000,
            silence_timeout: 1_000_000,
            servers: ServerKind::Valkey9,
            service_time: self.commands_per_second.map_or(0, |rate| 1_000_000 / rate),
            ..Plan::new(self.seed, None)
        };
        let counters = Arc::default();
        let world = start_proxies(&plan, &mut Random::stream(self.seed, 3), &counters);
        world.with(|state| {
            state.distance =
                state.links.iter().map(|link| if link.proxy == link.primary { 100 } else { self.zone_us }).collect();
        });
        tokio::spawn(drive(Arc::clone(&world)));
        sleep(Duration::from_millis(500)).await;
        let start = |proxy: usize| {
            let nodes = world.with(|state| state.proxies[proxy].primaries.nodes());
            let nodes = nodes.into_iter().map(|node| Faulty::wrap(node, bug)).collect();
            let mut rules = plan.rules(proxy);
            rules.sessions.max = usize::MAX;
            let entropy = Arc::new(SeededEntropy(AtomicU64::new((proxy as u64) << 40)));
            let coordinator = Coordinator::new(nodes, rules, world.clock(), entropy, Arc::clone(&counters));
            tokio::spawn(Arc::clone(&coordinator).run_renewals());
            coordinator
        };
        let proxies = (0..plan.proxies).map(start).collect();
        (world, proxies)
    }

    fn start_holders(
        &self,
        proxies: &[Arc<Coordinator>],
        began: Moment,
        bug: Option<Bug>,
    ) -> JoinSet<(Kind, Ttl, Fate)> {
        let end = began.after(Duration::from_millis(self.end_ms));
        let mut random = Random::stream(self.seed, 2);
        let mut holders = JoinSet::new();
        for (number, group) in self.groups.iter().flat_map(|group| std::iter::repeat_n(group, group.count)).enumerate()
        {
            let resource = Resource::new(format!("held:{number}"), 64).expect("a short name");
            let delay = Duration::from_millis(random.between(group.taken_ms.start, group.taken_ms.end));
            for proxy in proxies {
                let slot = proxy.reserve(&LockSession::new(0, began)).ok().filter(|_| bug == Some(Bug::FixedWindow));
                let ttl = Ttl::clamped(group.ttl_ms);
                let holder =
                    Holder { proxy: Arc::clone(proxy), kind: group.kind, resource: resource.clone(), ttl, slot };
                let rivals = if self.loses_data() { proxies.to_vec() } else { Vec::new() };
                holders.spawn(async move {
                    sleep(delay).await;
                    (holder.kind, ttl, holder.hold(end, &rivals).await)
                });
            }
        }
        holders
    }

    fn judge(&self, kind: Kind, ttl: Duration, until: Duration, outcome: &mut Outcome) {
        let impairments = self.faults.iter().filter_map(|(member, during, fault)| {
            let delay = match fault {
                Fault::Dead | Fault::Stalled | Fault::Restarted => None,
                Fault::Slow(millis) => Some(Duration::from_millis(*millis)),
                Fault::AllThrottled(_) => return None,
            };
            Some(Impairment {
                member: *member,
                during: Duration::from_millis(during.start)..Duration::from_millis(match fault {
                    Fault::Restarted if Kind::PATIENT.contains(&kind) => during.end + UNTIL_GRACE_MS,
                    Fault::Restarted => during.end + QUARANTINE_MS,
                    _ => during.end,
                }),
                delay,
            })
        });
        let impairments: Vec<_> = impairments.collect();
        let margin = if impairments.is_empty() { Duration::ZERO } else { MARGIN + ttl / 24 };
        let patience = match kind {
            Kind::Session | Kind::Within => SafetyBounds::ROUND,
            Kind::Plain | Kind::Adopted => ttl / 20,
        };
        let loss = Loss { confirmed: until.saturating_sub(ttl), deadline: until, ttl, patience };
        outcome.lost += 1;
        match (Schedule { members: 3, margin, impairments, reclaims: self.loses_data() }).chance(&loss) {
            None => outcome.excused += 1,
            Some(at) => {
                let text = || format!("{kind:?} of {ttl:?} until {until:?}, renewable at {at:?}: {:?}", self.faults);
                outcome.first_unexcused.get_or_insert_with(text);
            }
        }
    }
}

fn inject(state: &mut State, primary: usize, until: u64, fault: Fault) {
    let links: Vec<usize> = (0..state.links.len()).filter(|link| state.links[*link].primary == primary).collect();
    match fault {
        Fault::Restarted => {
            state.primaries[primary].restart(state.now, RestartFrom::Empty);
            inject(state, primary, until, Fault::Dead);
        }
        Fault::Dead => {
            state.health[primary].unreachable_until = until;
            for link in links {
                state.lose(link);
            }
        }
        Fault::Stalled => {
            state.health[primary].stalled_until = until;
            state.schedule(until, Event::Wake { primary });
        }
        Fault::Slow(millis) => links.into_iter().for_each(|link| state.slow[link] = Some((until, millis * 500))),
        Fault::AllThrottled(rate) => state.plan.service_time = 1_000_000 / rate,
    }
}
