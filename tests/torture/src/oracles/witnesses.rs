//! Runs holders, contests and probes during a phase of random faults, on keys of their own, and clients that renew the
//! tokens which the workloads have released.

use std::iter::repeat;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use support::{Random, Relay, Value, unique_key};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::holder::{Fate, Holder, Stop, Way};
use super::{LateRenewal, Observed, Ping};
use crate::clients::{ClientPool, LONGEST_TTL};
use crate::contest::{Arena, Contest, Lock, QUEUE, RACE};
use crate::line::{Line, is_failure};
use crate::plan::DISTANCE;
use crate::probes::{Probes, ping};
use crate::record::Record;
use crate::recorder::Release;
use crate::rig::Rig;
use crate::run::RunOptions;

pub(crate) struct Witnesses {
    stop: watch::Sender<()>,
    probes: Probes,
    holders: JoinSet<Vec<(usize, Way, Fate)>>,
    contests: JoinSet<Vec<Contest>>,
    renewals: JoinSet<Vec<LateRenewal>>,
    /// The pings must outlast the contests.
    stop_pings: watch::Sender<()>,
    pings: JoinSet<Vec<Ping>>,
    /// A route without faults, as busy as those to the primaries.
    _route: Relay,
}

impl Witnesses {
    /// Returns `None` with Sentinel or a cluster, where the schedule does not show when a member can answer.
    pub(crate) fn start(rig: &Rig, pool: &ClientPool, options: &RunOptions, phase: u64) -> Option<Self> {
        if rig.sentinels.is_some() || rig.cluster.is_some() {
            return None;
        }
        let addresses = &pool.addresses;
        let arena = Arena { addresses: addresses.clone(), ttl_ms: LONGEST_TTL, began: pool.record.stalls.began };
        let mut seeds = Random::stream(options.seed, phase);
        let mut random = || Random::new(seeds.bits());
        let (stop, stopped) = watch::channel(());
        let mut holders = JoinSet::new();
        let mut renewals = JoinSet::new();
        for (proxy, address) in addresses.iter().enumerate() {
            renewals.spawn(renew_released(
                Arc::clone(&pool.record),
                Line::new(proxy, address),
                random(),
                stopped.clone(),
            ));
            for way in Way::ALL {
                holders.spawn(keep(arena.clone(), proxy, way, options.proxy.clone(), random(), stopped.clone()));
            }
        }
        let contests =
            Lock::ALL.into_iter().map(|lock| contend(arena.clone(), lock, random(), stopped.clone())).collect();
        let route = Relay::start_distant(rig.upstream.address(), 0, DISTANCE);
        let stop_pings = watch::Sender::new(());
        let measure = |(proxy, address)| {
            let stopped = stop_pings.subscribe();
            let pings = ping(vec![address], arena.began, move || stopped.has_changed().is_err());
            async move { pings.await.into_iter().map(|ping| (proxy, ping)).collect() }
        };
        let pings = (0..).map(Some).zip(addresses.clone()).chain([(None, route.address())]).map(measure).collect();
        let probes = Probes::start(addresses, LONGEST_TTL, arena.began);
        Some(Self { stop, probes, holders, contests, renewals, stop_pings, pings, _route: route })
    }

    pub(crate) async fn stop(self, record: &Record) -> Observed {
        let (run, grants) = self.probes.grants();
        record.round().no_quorum.extend(self.probes.errors());
        drop(self.stop);
        let contests = gather(self.contests).await;
        let by_proxy = self.probes.round_trips().enumerate();
        let queued: Vec<Ping> = by_proxy.flat_map(|(proxy, all)| repeat(Some(proxy)).zip(all)).collect();
        drop((self.stop_pings, self.probes));
        let (fates, renewals, pings) = tokio::join!(gather(self.holders), gather(self.renewals), gather(self.pings));
        Observed { run, grants, fates, contests, pings: [pings, queued].concat(), renewals }
    }
}

async fn gather<T: 'static>(tasks: JoinSet<Vec<T>>) -> Vec<T> {
    tasks.join_all().await.into_iter().flatten().collect()
}

/// Holds a lock, and takes a new one whenever it is lost.
async fn keep(
    arena: Arena,
    proxy: usize,
    way: Way,
    program: PathBuf,
    mut random: Random,
    stop: Stop,
) -> Vec<(usize, Way, Fate)> {
    let mut fates = Vec::new();
    while stop.has_changed().is_ok() {
        random.pause(800).await;
        let key = unique_key("torture:kept");
        let ttl = Duration::from_millis(arena.ttl_ms);
        let holder = Holder { way, ttl, key, proxy: arena.addresses[proxy].clone(), began: arena.began };
        fates.push((proxy, way, holder.hold(program.clone(), stop.clone()).await));
    }
    fates
}

async fn contend(arena: Arena, lock: Lock, mut random: Random, stop: Stop) -> Vec<Contest> {
    let mut contests = Vec::new();
    while stop.has_changed().is_ok() {
        random.pause(300).await;
        let shape = if random.percent(20) { QUEUE } else { RACE };
        contests.push(Contest::run(&arena, lock, shape, &mut random).await);
    }
    contests
}

async fn renew_released(record: Arc<Record>, mut line: Line, mut random: Random, stop: Stop) -> Vec<LateRenewal> {
    let mut renewals = Vec::new();
    while stop.has_changed().is_ok() {
        random.pause(120).await;
        // Up to a few seconds back: a late write revives a token immediately, a repair or a refill later.
        let recent = random.pick(&[5, 100, 1_000]);
        let Some(release) = record.round().releases.iter().nth_back(random.below(recent)).cloned() else { continue };
        renewals.push(renew(&record, &mut line, release).await);
    }
    renewals
}

/// States a true validity while there is one, as a renewal that was in flight during the release would.
pub(super) async fn renew(record: &Record, line: &mut Line, release: Release) -> LateRenewal {
    let sent = record.now();
    let within_ms = release.valid_until.saturating_sub(sent).as_millis().min(200);
    let reply = line.call(&["REXTEND", &release.key, &release.token, "500", "WITHIN", &within_ms.to_string()]).await;
    assert!(!reply.is_error() || is_failure(&reply), "{release:?}: {reply:?}");
    let is_extended = matches!(reply, Value::Integer(_));
    LateRenewal { release, proxy: line.proxy, during: sent..record.now(), may_reclaim: within_ms > 0, is_extended }
}
