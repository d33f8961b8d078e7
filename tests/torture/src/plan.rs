//! The schedule of faults in a fault phase, as a pure function of the seed.
//!
//! Faults are drawn from a shuffled deck, so that no kind is rare. Most leave a quorum of primaries intact; one in
//! eight is *wide* and affects a majority, or two proxies.
//!
//! Replacements are never wide: the guarantees do not cover a majority of members whose old servers live on.
//!
//! One fault phase in five is a long one, in which a single primary is slow all the time and nothing else fails.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{SliceRandom, index};
use rand::{RngExt, SeedableRng};

use crate::cluster::{ISOLATED_PROXY, SLOTS};

pub(crate) const PRIMARIES: usize = 5;
pub(crate) const PROXIES: usize = 12;
/// Proxies and servers are spread over the sites in turn.
pub(crate) const SITES: usize = 3;
/// The round trip between two sites.
pub(crate) const DISTANCE: Duration = Duration::from_millis(10);
/// Maximum number of primaries that can be unavailable while locks are still granted.
pub(crate) const MINORITY: usize = (PRIMARIES - 1) / 2;
/// Index of the proxy that faults may pause but never terminate, so that its memory use can be tracked over the whole
/// run.
pub(crate) const LONG_LIVED_PROXY: usize = 0;
/// The maximum jitter of a slow link.
pub(crate) const JITTER: Duration = Duration::from_millis(50);

/// One in this many faults is wide: it affects a majority of the primaries, or two proxies.
const WIDE_IN: u32 = 8;
/// Maximum gap between two faults, in milliseconds.
const QUIET_MS: u64 = 500;
/// How long a primary needs to recover from a fault that loses no data.
const RECOVERY_TIME: Duration = Duration::from_millis(500);
/// One in this many fault phases (periods of fault injection) consists of a single slow primary: the third phase, the
/// eighth and so on.
const SLOW_IN: u64 = 5;

/// A kind of fault that the torture test injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    KilledEmpty,
    KilledSnapshot,
    Stopped,
    Flushed,
    ClientsPaused,
    ScriptsFlushed,
    Replica,
    Replaced,
    Slow,
    OneWaySlow,
    CommandsLost,
    RepliesLost,
    CutOff,
    Reset,
    Refused,
    HalfOpen,
    HalfClosed,
    Drip,
    Truncated,
    HeldBack,
    ProxyKilled,
    ProxyDrained,
    ProxyPaused,
    Inspectors,
    /// A fault in which one primary is replaced by a spare server in the proxies' configuration. Like the variants
    /// declared after it, it is never drawn at random, but scheduled at specific times.
    MembershipChange,
    Saving,
    SlowForMinutes,
    FailoverForced,
    FailoverFrozen,
    FailoverKilled,
    ShardKilled,
    ShardFrozen,
    ShardFailover,
    ShardIsolated,
    Resharding,
    MigrationAbandoned,
}

/// What a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Primaries,
    Links,
    Proxies,
    /// The fault floods proxies with RINSPECT and RLOCKS queries.
    Inspectors,
    /// The fault changes which servers are members of the set of primaries.
    Set,
}

impl Kind {
    pub(crate) const ALL: [Kind; 24] = [
        Kind::KilledEmpty,
        Kind::KilledSnapshot,
        Kind::Stopped,
        Kind::Flushed,
        Kind::ClientsPaused,
        Kind::ScriptsFlushed,
        Kind::Replica,
        Kind::Replaced,
        Kind::Slow,
        Kind::OneWaySlow,
        Kind::CommandsLost,
        Kind::RepliesLost,
        Kind::CutOff,
        Kind::Reset,
        Kind::Refused,
        Kind::HalfOpen,
        Kind::HalfClosed,
        Kind::Drip,
        Kind::Truncated,
        Kind::HeldBack,
        Kind::ProxyKilled,
        Kind::ProxyDrained,
        Kind::ProxyPaused,
        Kind::Inspectors,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::KilledEmpty => "primary killed, back empty",
            Kind::KilledSnapshot => "primary killed, back with an old snapshot",
            Kind::Stopped => "primary stopped (SIGSTOP)",
            Kind::Flushed => "primary flushed (FLUSHALL)",
            Kind::ClientsPaused => "primary holds its clients (CLIENT PAUSE)",
            Kind::ScriptsFlushed => "primary forgets scripts (SCRIPT FLUSH)",
            Kind::Replica => "primary a replica, and back",
            Kind::Replaced => "primary replaced, and the old server lives on",
            Kind::Slow => "links slow, with jitter",
            Kind::OneWaySlow => "links very slow one way",
            Kind::CommandsLost => "links lose commands, then reset",
            Kind::RepliesLost => "links lose replies, then reset",
            Kind::CutOff => "links lose everything, then reset",
            Kind::Reset => "links reset",
            Kind::Refused => "links reset, and refused for a while",
            Kind::HalfOpen => "links half open: dead, without a sign to either end",
            Kind::HalfClosed => "links half closed",
            Kind::Drip => "links drip",
            Kind::Truncated => "links break in the middle of a message",
            Kind::HeldBack => "links hold everything, deliver late in one burst",
            Kind::ProxyKilled => "proxy killed (SIGKILL)",
            Kind::ProxyDrained => "proxy drained (SIGTERM)",
            Kind::ProxyPaused => "proxy stopped (SIGSTOP)",
            Kind::Inspectors => "clients ask RINSPECT and RLOCKS without pause",
            Kind::MembershipChange => "change of membership, proxies restarted for it",
            Kind::Saving => "primary saves a snapshot (SAVE)",
            Kind::SlowForMinutes => "one primary slow for long, thousands of SESSION locks held",
            Kind::FailoverForced => "Sentinel failover, the old master keeps running",
            Kind::FailoverFrozen => "Sentinel failover, the old master is frozen and resumes",
            Kind::FailoverKilled => "Sentinel failover, the old master is killed and restarts",
            Kind::ShardKilled => "cluster master killed, restarts after the failover",
            Kind::ShardFrozen => "cluster master frozen, resumes after the failover",
            Kind::ShardFailover => "CLUSTER FAILOVER",
            Kind::ShardIsolated => "cluster master and one proxy partitioned from the rest",
            Kind::Resharding => "resharding from three shards to five and back",
            Kind::MigrationAbandoned => "migration of a member's slot abandoned half-way",
        }
    }

    pub(crate) fn target(self) -> Target {
        match self {
            Kind::KilledEmpty
            | Kind::KilledSnapshot
            | Kind::Stopped
            | Kind::Flushed
            | Kind::ClientsPaused
            | Kind::ScriptsFlushed
            | Kind::Replica
            | Kind::Replaced
            | Kind::Saving
            | Kind::FailoverForced
            | Kind::FailoverFrozen
            | Kind::FailoverKilled
            | Kind::ShardKilled
            | Kind::ShardFrozen
            | Kind::ShardFailover
            | Kind::ShardIsolated
            | Kind::Resharding
            | Kind::MigrationAbandoned => Target::Primaries,
            Kind::ProxyKilled | Kind::ProxyDrained | Kind::ProxyPaused => Target::Proxies,
            Kind::Inspectors => Target::Inspectors,
            Kind::MembershipChange => Target::Set,
            _ => Target::Links,
        }
    }

    /// Whether the fault can make primaries lose locks, so that they are quarantined.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Kind::KilledEmpty | Kind::KilledSnapshot | Kind::Flushed | Kind::Replica | Kind::Replaced)
    }

    /// Whether the affected primaries are unreliable while the fault lasts.
    fn impairs(self) -> bool {
        !matches!(self.target(), Target::Proxies | Target::Inspectors)
            && !matches!(self, Kind::ScriptsFlushed | Kind::Slow)
    }

    /// Returns the range, in milliseconds, from which the duration of such a fault is drawn.
    fn lasts(self) -> Range<u64> {
        match self {
            Kind::Flushed | Kind::ScriptsFlushed | Kind::Reset | Kind::HalfClosed => 1..2,
            Kind::KilledEmpty | Kind::KilledSnapshot | Kind::ProxyKilled | Kind::ProxyDrained => 50..1_000,
            Kind::Truncated => 50..300,
            Kind::Replica => 300..1_500,
            Kind::Replaced => 500..2_500,
            Kind::HeldBack | Kind::ProxyPaused | Kind::Stopped => 100..2_500,
            Kind::Inspectors => 500..5_000,
            // Up to twice the silence timeout.
            _ => 100..2_000,
        }
    }
}

/// One scheduled fault of the torture test: its kind, timing and targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    pub(crate) kind: Kind,
    /// The start time, relative to the start of the fault phase.
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
    /// The indexes, in ascending order, of the primaries that the fault hits, directly or through their network
    /// connections.
    pub(crate) primaries: Vec<usize>,
    /// The indexes, in ascending order, of the proxies that the fault hits, directly or through their network
    /// connections.
    pub(crate) proxies: Vec<usize>,
    pub(crate) wide: bool,
    /// A random number from which the fault's other parameters, such as a delay, are derived.
    pub(crate) detail: u64,
}

impl PlannedFault {
    /// Describes a step of the test that is a fault, but not in the plan.
    pub(crate) fn unplanned(kind: Kind, primaries: &[usize], proxies: &[usize]) -> Self {
        let (primaries, proxies) = (primaries.to_vec(), proxies.to_vec());
        Self { kind, at: Duration::ZERO, lasts: Duration::ZERO, primaries, proxies, wide: false, detail: 0 }
    }

    /// Returns the latency and the jitter of each slowed direction, if the fault only delays traffic.
    pub(crate) fn delay(&self) -> Option<[Duration; 2]> {
        let amount = self.detail / 2;
        let ms = Duration::from_millis;
        match self.kind {
            Kind::Slow => Some([ms(amount % 15), ms(1 + amount % 20)]),
            Kind::OneWaySlow => Some([ms(60 + amount % 900), JITTER]),
            // Slower than the proxy's node timeout, but fast enough to avoid its silence timeout.
            Kind::SlowForMinutes => Some([ms(550 + amount % 200), JITTER]),
            _ => None,
        }
    }
}

/// Which faults a run includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultMix {
    /// The run injects every kind of fault.
    All,
    /// The run's only fault is that one primary is slow.
    OnlySlow,
    /// The run injects all faults except a lastingly slow primary. Most test clients use plain Redis commands instead
    /// of RLOCK: they send random ones, such as `SET NX`, to adopted keys.
    OnlyAdopted,
    /// The run injects only failovers in which a promoted replica takes over a primary's address while the old server
    /// keeps running.
    OnlyReplacements,
    /// The run injects only Sentinel failovers of the primaries, this many in total.
    OnlySentinels(u64),
    /// The primaries are hash slots of a Redis Cluster, and the run injects only faults of that cluster, such as
    /// failovers and resharding.
    OnlyCluster,
}

impl FaultMix {
    /// Whether phase `number` is one in which a single primary is slow throughout and nothing else fails.
    pub(crate) fn is_slow(self, number: u64) -> bool {
        match self {
            FaultMix::All => number % SLOW_IN == 2,
            FaultMix::OnlyAdopted | FaultMix::OnlyReplacements | FaultMix::OnlySentinels(_) | FaultMix::OnlyCluster => {
                false
            }
            FaultMix::OnlySlow => true,
        }
    }

    /// Whether a primary is replaced by the spare server in the fault phase with this number. That never happens in the
    /// first phase, in which one proxy may run an older release.
    pub(crate) fn changes_members(self, number: u64) -> bool {
        !matches!(self, FaultMix::OnlyReplacements | FaultMix::OnlySentinels(_) | FaultMix::OnlyCluster)
            && !number.is_multiple_of(2)
            && !self.is_slow(number)
    }

    fn includes(self, kind: Kind) -> bool {
        self != FaultMix::OnlyReplacements || kind == Kind::Replaced
    }
}

/// The durations needed to schedule faults: the length of a phase, and the primaries' recovery times.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timings {
    pub(crate) length: Duration,
    /// How long a primary is unavailable after losing data.
    pub(crate) quarantine: Duration,
}

/// Returns the faults of one phase, sorted by start time. All of them end within the phase.
pub(crate) fn phase(seed: u64, number: u64, fault_mix: FaultMix, timings: &Timings) -> Vec<PlannedFault> {
    // An odd constant spreads neighbouring numbers over the seeds.
    let mut random = StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    if fault_mix.is_slow(number) {
        return slow_primary(&mut random, timings);
    }
    if let FaultMix::OnlySentinels(total) = fault_mix {
        return failovers(&mut random, (total + 1 - number.min(1)) / 2);
    }
    if fault_mix == FaultMix::OnlyCluster {
        return cluster_faults(&mut random, number);
    }
    let mut occupancy = Occupancy::default();
    let mut deck: Vec<(Kind, bool)> = Vec::new();
    let mut faults = Vec::new();
    let mut now = Duration::ZERO;
    loop {
        now += Duration::from_millis(random.random_range(20..QUIET_MS));
        if now >= timings.length {
            return faults;
        }
        if deck.is_empty() {
            let included = Kind::ALL.into_iter().filter(|kind| fault_mix.includes(*kind));
            let may_be_wide = |kind: Kind| !matches!(kind, Kind::Replaced | Kind::Inspectors);
            let card = |kind: Kind| (kind, may_be_wide(kind) && random.random_ratio(1, WIDE_IN));
            deck = included.map(card).collect();
            deck.shuffle(&mut random);
        }
        let fits = |card: &(Kind, bool)| occupancy.eligible_targets(*card, now).is_some();
        let Some(index) = deck.iter().position(fits) else { continue };
        let card = deck.remove(index);
        let (victims, count) = occupancy.eligible_targets(card, now).expect("it fits");
        let lasts = Duration::from_millis(random.random_range(card.0.lasts()));
        let fault = fault(card, (now, lasts), &victims, count, &mut random);
        if now + lasts < timings.length {
            occupancy.note(&fault, timings);
            faults.push(fault);
        }
    }
}

/// Plans a phase in which one primary is slow and clients inspect locks.
fn slow_primary(random: &mut StdRng, timings: &Timings) -> Vec<PlannedFault> {
    let slow = random.random_range(0..PRIMARIES);
    let (at, lasts) = (RECOVERY_TIME, timings.length.saturating_sub(2 * RECOVERY_TIME));
    let fault = |kind, at, lasts, primaries, detail| {
        // One flood at each site, as in the other phases.
        let proxies = (0..if kind == Kind::Inspectors { SITES } else { PROXIES }).collect();
        PlannedFault { kind, at, lasts, primaries, proxies, wide: false, detail }
    };
    // The onlookers start after the trial has found how many locks can be kept without them.
    let inspectors = fault(Kind::Inspectors, at + lasts / 2, lasts / 2, Vec::new(), 0);
    vec![fault(Kind::SlowForMinutes, at, lasts, vec![slow], random.random()), inspectors]
}

/// Plans `count` Sentinel failovers. They have no start times: each begins when the previous one has ended.
///
/// The primaries take turns, so a primary's second failover returns to its original server. The last failover reverses
/// the one just before it. Each fault's `proxies` field names the proxy, if any, that is cut off from the sentinels
/// meanwhile.
fn failovers(random: &mut StdRng, count: u64) -> Vec<PlannedFault> {
    let kinds = [Kind::FailoverFrozen, Kind::FailoverForced, Kind::FailoverKilled];
    let (first, count) = (random.random_range(0..PRIMARIES), usize::try_from(count).expect("few"));
    let failover = |index: usize| PlannedFault {
        kind: kinds[index % kinds.len()],
        at: Duration::ZERO,
        lasts: Duration::from_millis(random.random_range(100..1_500)),
        primaries: vec![(first + index.min(count.saturating_sub(2))) % PRIMARIES],
        proxies: choose(random, &(0..PROXIES).collect::<Vec<_>>(), usize::from(index.is_multiple_of(2))),
        wide: false,
        detail: random.random(),
    };
    (0..count).map(failover).collect()
}

/// Plans the faults of phase `number` for a Redis Cluster whose hash slots serve as the primaries. They have no start
/// times: each begins when the previous one has ended.
///
/// Each kind of fault hits every primary in turn. Every other phase has the faults that move slots, and ends with a
/// resharding that moves the slots of two primaries.
fn cluster_faults(random: &mut StdRng, number: u64) -> Vec<PlannedFault> {
    let (kinds, reshards) = if number.is_multiple_of(2) {
        (&[Kind::ShardKilled, Kind::ShardFrozen, Kind::ShardFailover, Kind::ShardIsolated][..], false)
    } else {
        (&[Kind::MigrationAbandoned][..], true)
    };
    let mut members: Vec<usize> = (0..SLOTS.len()).collect();
    members.shuffle(random);
    let in_turn = kinds.iter().flat_map(|kind| members.iter().map(|member| (*kind, vec![*member])));
    let fault = |(kind, primaries)| PlannedFault {
        kind,
        at: Duration::ZERO,
        lasts: Duration::from_millis(random.random_range(100..1_500)),
        primaries,
        proxies: if kind == Kind::ShardIsolated { vec![ISOLATED_PROXY] } else { Vec::new() },
        wide: false,
        detail: random.random(),
    };
    in_turn.chain(reshards.then(|| (Kind::Resharding, members[..2].to_vec()))).map(fault).collect()
}

fn fault(
    (kind, wide): (Kind, bool),
    (at, lasts): (Duration, Duration),
    victims: &[usize],
    count: Range<usize>,
    random: &mut StdRng,
) -> PlannedFault {
    let count = random.random_range(count);
    let affected = choose(random, victims, count);
    let (primaries, proxies) = match kind.target() {
        Target::Primaries | Target::Set => (affected, Vec::new()),
        Target::Proxies | Target::Inspectors => (Vec::new(), affected),
        Target::Links => {
            let proxies = random.random_range(1..=PROXIES);
            (affected, choose(random, &(0..PROXIES).collect::<Vec<_>>(), proxies))
        }
    };
    PlannedFault { kind, at, lasts, primaries, proxies, wide, detail: random.random() }
}

/// Chooses `count` random elements of `among`, in ascending order.
fn choose(random: &mut StdRng, among: &[usize], count: usize) -> Vec<usize> {
    let mut chosen: Vec<usize> = index::sample(random, among.len(), count).iter().map(|index| among[index]).collect();
    chosen.sort_unstable();
    chosen
}

/// Tracks, while faults are being scheduled, until when each primary and proxy is affected by an earlier fault.
#[derive(Debug, Default)]
struct Occupancy {
    busy: [Duration; PRIMARIES],
    impaired: [Duration; PRIMARIES],
    busy_proxies: [Duration; PROXIES],
}

impl Occupancy {
    /// Returns the indices of the primaries or proxies that a fault of this kind may hit at `now`, and the allowed
    /// range for how many it hits. `wide` asks for a majority of the primaries, or two proxies. Returns `None` if the
    /// fault cannot start yet.
    fn eligible_targets(&self, (kind, wide): (Kind, bool), now: Duration) -> Option<(Vec<usize>, Range<usize>)> {
        let primaries = |until: &[Duration; PRIMARIES]| -> Vec<usize> {
            (0..PRIMARIES).filter(|primary| until[*primary] <= now).collect()
        };
        if kind.target() == Target::Inspectors {
            return Some(((0..PROXIES).collect(), 1..SITES + 1));
        }
        if kind.target() == Target::Proxies {
            if self.busy_proxies.iter().any(|until| *until > now) {
                return None;
            }
            let first = if kind == Kind::ProxyPaused { LONG_LIVED_PROXY } else { LONG_LIVED_PROXY + 1 };
            return Some(((first..PROXIES).collect(), if wide { 2..3 } else { 1..2 }));
        }
        let free = primaries(&self.busy);
        if wide {
            // Spare one server, since servers that all replicate each other would have no primary.
            let most = if kind == Kind::Replica { free.len().min(PRIMARIES - 1) } else { free.len() };
            return (most > MINORITY).then(|| (free, MINORITY + 1..most + 1));
        }
        if !kind.impairs() {
            return (!free.is_empty()).then(|| (free.clone(), 1..free.len() + 1));
        }
        let sound = primaries(&self.impaired);
        let tolerable = MINORITY.saturating_sub(PRIMARIES - sound.len());
        let victims: Vec<usize> = sound.into_iter().filter(|primary| free.contains(primary)).collect();
        let most = tolerable.min(victims.len());
        (most > 0).then(|| (victims, 1..most + 1))
    }

    fn note(&mut self, fault: &PlannedFault, timings: &Timings) {
        let over = fault.at + fault.lasts;
        if fault.kind.target() == Target::Proxies {
            fault.proxies.iter().for_each(|proxy| self.busy_proxies[*proxy] = over);
        }
        let aftermath = if fault.kind.loses_data() { timings.quarantine } else { RECOVERY_TIME };
        for primary in &fault.primaries {
            self.busy[*primary] = over;
            if fault.kind.impairs() {
                self.impaired[*primary] = self.impaired[*primary].max(over + aftermath);
            }
        }
    }
}

#[cfg(test)]
mod tests;
