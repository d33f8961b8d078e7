//! The parameters of a world, drawn from its seed.

use std::fmt;

use redlock_locks::limits::{
    MAX_TTL_MS_DEFAULT, NODE_TIMEOUT_MS_DEFAULT, PROBE_INTERVAL_MS_DEFAULT, SILENCE_TIMEOUT_MS_DEFAULT,
};
use redlock_locks::lock::Quorum;
use support::Random;

use super::client::Kind;
use super::workload::Workload;
use crate::memory_loss::MemoryLoss;
use crate::plan::{ORDINARY, Pace, Plan};
use crate::primary::Micros;

/// The round trip within a site.
const LOCAL: Micros = 200;
/// What a link's batching and a timer's resolution add to a round trip.
const OVERHEAD: Micros = 1_500;

const MIXES: [&[Kind]; 10] = [
    &[Kind::Plain],
    &[Kind::Plain],
    &[Kind::Fenced],
    &[Kind::Adopted],
    &[Kind::Permit],
    &[Kind::Several],
    &[Kind::Plain, Kind::Shared],
    &[Kind::Plain, Kind::Several],
    &[Kind::Plain, Kind::Fenced, Kind::Adopted],
    &[Kind::Plain, Kind::Fenced, Kind::Adopted, Kind::Shared, Kind::Several, Kind::SeveralShared],
];

#[derive(Clone)]
pub(super) struct Setup {
    pub(super) plan: Plan,
    pub(super) workload: Workload,
    pub(super) layout: (Layout, Micros),
    /// By proxy and primary, without jitter.
    pub(super) round_trips: Vec<Vec<Micros>>,
    pub(super) dead: Option<(usize, Death)>,
    /// The primary that has a leftover record of every lock.
    pub(super) leftover: Option<usize>,
    /// The maximum offset of a primary's clock, beyond the second that all worlds have.
    pub(super) skew: Micros,
    pub(super) kinds: &'static [Kind],
    /// Percentage of clients with an `OWNER`.
    pub(super) owners: u64,
    /// Whether clients reach a random proxy each time, as through a load balancer.
    pub(super) is_balanced: bool,
    /// Whether proxies, links or notices fail, which may cost order and a moment.
    pub(super) has_faults: bool,
    /// `attempts`, unless it is the default.
    pub(super) attempts: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Layout {
    ThreeSites,
    /// Two sites are 2 ms apart, and far from the third.
    DistantSite,
    Random,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Death {
    Refusing,
    Silent,
}

impl Setup {
    pub(super) fn new(seed: u64, workload: Workload) -> Self {
        let mut random = Random::stream(seed, 30);
        let plan = plan(seed, &mut random);
        let layout = random.pick(&[Layout::ThreeSites, Layout::ThreeSites, Layout::DistantSite, Layout::Random]);
        let far = random.pick(&[2_000, 20_000, 60_000]);
        let round_trips = (0..plan.proxies)
            .map(|proxy| (0..plan.total).map(|primary| layout.round_trip(far, [proxy, primary], &mut random)).collect())
            .collect();
        let has_faults = match workload {
            Workload::Queue(Some(disruption)) => disruption.is_fault(),
            // The primaries count as down at times, until their new round trip is measured.
            Workload::Slow { .. } => true,
            _ => false,
        };
        let mut setup = Self {
            plan,
            workload,
            layout: (layout, far),
            round_trips,
            dead: random
                .percent(25)
                .then(|| (random.below(plan.total), random.pick(&[Death::Refusing, Death::Silent]))),
            leftover: random.percent(20).then(|| random.below(plan.total)),
            skew: random.pick(&[0, 5_000_000]),
            kinds: random.pick(&MIXES),
            owners: random.pick(&[0, 50, 100]),
            is_balanced: random.percent(30) && !has_faults,
            has_faults,
            attempts: None,
        };
        if setup.is_blocked() && workload != Workload::Race {
            setup.leftover = None;
        }
        setup
    }

    pub(super) fn with_lost_notices(self) -> Self {
        let notice_loss = Random::stream(self.plan.seed, 31).pick(&[20, 60, 90, 100]);
        Self { plan: Plan { notice_loss, ..self.plan }, has_faults: true, ..self }
    }

    pub(super) fn live_primaries(&self) -> impl Iterator<Item = usize> {
        (0..self.plan.total).filter(|primary| self.dead.is_none_or(|(dead, _)| dead != *primary))
    }

    /// Whether every quorum of live primaries has the leftover.
    pub(super) fn is_blocked(&self) -> bool {
        self.live_primaries().filter(|primary| self.leftover != Some(*primary)).count() <= self.plan.total / 2
    }

    /// Returns R.
    pub(super) fn round_trip(&self) -> Micros {
        if let Workload::Slow { round_trip } = self.workload {
            return round_trip;
        }
        let all = self.round_trips.iter().flat_map(|row| self.live_primaries().map(|primary| row[primary]));
        all.max().expect("there are links") * (100 + u64::from(self.plan.jitter)) / 100 + OVERHEAD
    }

    /// Returns by how much a request may be younger than a waiter that it overtakes.
    pub(super) fn tolerance(&self) -> Micros {
        50_000 + 2 * self.round_trip()
    }
}

fn plan(seed: u64, random: &mut Random) -> Plan {
    let total = random.pick(&[3, 3, 5]);
    Plan {
        total,
        quorum: Quorum::majority(total).expect("a small set"),
        proxies: random.pick(&[2, 3, 3, 4, 5, 6, 9, 12]),
        pace: Pace { node_timeout_ms: NODE_TIMEOUT_MS_DEFAULT, ttls_ms: [MAX_TTL_MS_DEFAULT; 4], ..ORDINARY },
        probe_interval: PROBE_INTERVAL_MS_DEFAULT * 1_000,
        silence_timeout: SILENCE_TIMEOUT_MS_DEFAULT * 1_000,
        // This enables the quarantine, as by default. No data is lost.
        memory_loss: Some(MemoryLoss::Crashes),
        repairs_adopted: true,
        notice_loss: 0,
        clock_error: 0,
        jitter: random.pick(&[2, 10, 50]),
        rotation: u8::from(random.below(2) == 1),
        ..Plan::new(seed, None)
    }
}

impl Layout {
    fn round_trip(self, far: Micros, ends: [usize; 2], random: &mut Random) -> Micros {
        let sites = ends.map(|end| end % 3);
        match self {
            Self::Random => random.between(LOCAL, far),
            _ if sites[0] == sites[1] => LOCAL,
            Self::DistantSite if !sites.contains(&1) => 2_000,
            Self::DistantSite | Self::ThreeSites => far,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { workload, layout, dead, leftover, skew, kinds, owners, is_balanced, .. } = self;
        let Plan { seed, proxies, total, servers, jitter, rotation, notice_loss, .. } = self.plan;
        writeln!(f, "round trips in us: {:?}, jitter {jitter} %", self.round_trips)?;
        write!(
            f,
            "seed {seed}: {workload:?} of {kinds:?}, {proxies} proxies, {total} of {servers:?}, {layout:?}, R {} us, \
             dead {dead:?}, leftover {leftover:?}, skew {skew} us, rotation {rotation}, owners {owners} %, \
             balanced {is_balanced}, notice loss {notice_loss} %",
            self.round_trip()
        )
    }
}
