//! Follows the masters of the hash slots that are the members on a Redis Cluster.
//!
//! One task serves all members. It reads the topology periodically, and promptly when a link fails, and points each
//! member's [`Locator`] at the master that owns its slot. The incarnations catch an outdated master, but
//! not one of another cluster. So a report counts only if it shares a node with the last one, or comes from a seed.
//!
//! The default slots are the middles of equal ranges of the 16,384 slots. They do not depend on the topology, because
//! two proxies that saw different topologies would choose different slots, and both grant the same lock.
//!
//! Of several reports, the one with the highest cluster epoch wins. Dragonfly has no epochs, so there the majority
//! wins. A slot that is found on another server, or on a shard that has evicted any key, counts as having lost its
//! data.
//!
//! A slot does not vote during a failover, migration or eviction, and is refilled afterwards. Locking continues, except
//! during `CLUSTERDOWN` and for a few requests that must be retried. If two of three slots are affected within about a
//! second, even by an atomic migration, new locks wait for `max_ttl_ms`.

mod advice;
pub(crate) mod search;

use std::sync::Arc;

use futures_util::future::{join_all, select_all};
use tokio::time::{sleep, timeout};

use self::search::{Search, SearchError};
use super::locator::{Locator, SlotOwner};
use crate::limits::{CLUSTER_REFRESH_GAP, CLUSTER_REFRESH_INTERVAL};
use crate::net::cluster::{Node, Shard, Topology};
use crate::net::discovery::{Client, retain_most_related};
use crate::net::{Address, Cluster, Endpoint};
use crate::primary::reason::sanitized_text;
use crate::primary::{NoVoteReason, QuarantineReason};
use crate::settings::PrimaryAddress;

const LOG_TARGET: &str = "redlock_proxy::primary::cluster";

/// The task that tracks the topology of a Redis Cluster in which each primary is one hash slot, and points each primary
/// at the master that currently owns its slot.
pub(crate) struct Follower {
    cluster: Arc<Cluster>,
    client: Client,
    /// For each primary, its hash slot and the `Locator` that tells its connections which server to use.
    members: Vec<(u16, Arc<Locator>)>,
    /// The most recent topology that a node has reported; empty before the first.
    topology: Topology,
    /// Whether the next refresh of the cluster topology must query the configured seed addresses, because the last one
    /// reached no node that serves requests.
    needs_seeds: bool,
    /// Number of times that the cluster topology has been refreshed. Each refresh queries one extra node, and this
    /// count selects it in rotation.
    refreshes: usize,
    /// The warnings that currently apply, kept so that each is logged once.
    warnings: Vec<String>,
    /// `None` if the members store no markers.
    search: Option<Search>,
}

/// The topology that one node has reported.
#[derive(Clone)]
struct Report {
    from: Endpoint,
    topology: Topology,
}

impl Follower {
    /// Creates the task that tracks which cluster master owns each primary's hash slot. Returns `None` if none of the
    /// `locators` is for a primary that is configured as a hash slot of a Redis Cluster.
    pub(crate) fn new<'a>(locators: impl Iterator<Item = &'a Arc<Locator>>, search: Option<Search>) -> Option<Self> {
        let members: Vec<_> =
            locators.filter_map(|locator| Some((locator.address.slot()?, Arc::clone(locator)))).collect();
        let (_, first) = members.first()?;
        let PrimaryAddress::Slot { cluster, .. } = &first.address else { return None };
        let cluster = Arc::clone(cluster);
        let client = first.discovery;
        let topology = Topology::default();
        Some(Self { cluster, client, members, topology, needs_seeds: true, refreshes: 0, warnings: Vec::new(), search })
    }

    /// Refreshes the topology forever.
    pub(crate) async fn run(mut self) {
        loop {
            self.refresh().await;
            sleep(CLUSTER_REFRESH_GAP).await;
            let failures = self.members.iter().map(|(_, locator)| Box::pin(locator.link_failed()));
            let _ = timeout(CLUSTER_REFRESH_INTERVAL, select_all(failures)).await;
        }
    }

    async fn refresh(&mut self) {
        let nodes = self.nodes_to_ask();
        self.refreshes += 1;
        let replies = join_all(nodes.iter().map(|node| self.client.topology(node))).await;
        let mut reports = Vec::new();
        let mut errors = Vec::new();
        for (from, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Ok(topology) if topology.shards.is_empty() => errors.push(format!("{}: knows no slots", from.address)),
                Ok(topology) => reports.push(Report { from, topology }),
                Err(error) => errors.push(error.to_string()),
            }
        }
        self.retain_own(&mut reports);
        retain_newest(&mut reports);
        self.needs_seeds = reports.first().is_none_or(|report| !report.topology.is_up);
        let Some(newest) = reports.first() else {
            let reason = format!("no node reports the cluster's slots: {}", errors.join(", "));
            self.members.iter().for_each(|(_, locator)| fail_if_unknown(locator, &reason));
            return;
        };
        match self.look_for_set(&newest.topology).await {
            Ok(()) => {
                _ = join_all(self.members.iter().map(|(slot, locator)| self.locate(*slot, locator, &reports))).await;
            }
            Err(SearchError::Unreachable(reason)) => {
                self.members.iter().for_each(|(_, locator)| fail_if_unknown(locator, &reason));
            }
            Err(SearchError::Found(set)) => {
                let reason = NoVoteReason::Other(set.to_string().into());
                self.members.iter().for_each(|(_, locator)| locator.set(Err(reason.clone())));
            }
        }
        // The advice changes with the shards, and would be misleading in the middle of a failover.
        if newest.topology.is_up && (!self.topology.is_up || self.topology.shards != newest.topology.shards) {
            self.advise(newest).await;
        }
        self.topology = newest.topology.clone();
    }

    /// Returns the cluster nodes to query for the topology: the masters of the primaries' hash slots, and one more node
    /// in rotation, which can report a failover if those masters are all gone. The configured seed addresses are only a
    /// last resort, since one may have been given to another server since the proxy started.
    fn nodes_to_ask(&self) -> Vec<Endpoint> {
        let masters = self.members.iter().filter_map(|(_, locator)| locator.current().endpoint().ok().cloned());
        let extra = self.topology.nodes().nth(self.refreshes % self.topology.nodes().count().max(1));
        let extra = extra.into_iter().flat_map(|node| self.endpoints(node));
        let seeds = self.cluster.seeds.iter().filter(|_| self.needs_seeds).cloned();
        let mut nodes: Vec<Endpoint> = Vec::new();
        for node in masters.chain(extra).chain(seeds) {
            if nodes.iter().all(|other| other.address != node.address) {
                nodes.push(node);
            }
        }
        nodes
    }

    /// Drops the reports of other clusters.
    fn retain_own(&self, reports: &mut Vec<Report>) {
        let is_own = |report: &Report| report.topology.shares_a_node_with(&self.topology);
        if reports.iter().any(is_own) {
            return reports.retain(is_own);
        }
        reports.retain(|report| {
            self.needs_seeds && self.cluster.seeds.iter().any(|seed| seed.address == report.from.address)
        });
        retain_most_related(reports, |one, other| one.topology.shares_a_node_with(&other.topology), |_| ());
    }

    async fn look_for_set(&mut self, topology: &Topology) -> Result<(), SearchError> {
        if self.search.as_ref().is_none_or(Search::is_over) {
            return Ok(());
        }
        let masters = join_all(topology.shards.iter().map(|shard| self.endpoint(&shard.master, None))).await;
        let Some(search) = &mut self.search else { return Ok(()) };
        search.check(self.client, topology, &masters).await
    }

    async fn locate(&self, slot: u16, locator: &Locator, reports: &[Report]) {
        let current = locator.current();
        match owner(slot, current.address(), reports) {
            Some((index, shard)) => {
                let endpoint = self.endpoint(&shard.master, current.endpoint().ok()).await;
                let cause = cause_of_move(slot, &self.topology, shard);
                locator.set_owner(SlotOwner { shard: index + 1, node: shard.master.id.clone() });
                locator.set_because(Ok(endpoint), cause);
            }
            None => fail_if_unknown(locator, "no node of the cluster owns this slot"),
        }
    }

    /// Returns the first of a node's endpoints that works, beginning with the `current` one.
    async fn endpoint(&self, node: &Node, current: Option<&Endpoint>) -> Endpoint {
        let mut endpoints = self.endpoints(node);
        endpoints.sort_by_key(|endpoint| Some(endpoint) != current);
        if let [first, second] = &endpoints[..]
            && self.client.topology(first).await.is_err()
            && self.client.topology(second).await.is_ok()
        {
            return second.clone();
        }
        endpoints.swap_remove(0)
    }

    fn endpoints(&self, node: &Node) -> Vec<Endpoint> {
        std::iter::once(&node.address).chain(&node.alias).map(|address| self.cluster.node(address.clone())).collect()
    }

    /// Logs each warning about the reported topology that did not apply to the previous one.
    async fn advise(&mut self, report: &Report) {
        let slots: Vec<u16> = self.members.iter().map(|(slot, _)| *slot).collect();
        let mut warnings = advice::on_placement(&report.topology, &slots);
        let shards = &report.topology.shards;
        let alone = shards.iter().filter(|shard| shard.replicas.is_empty() && shards.len() > 1);
        let advice = alone.map(|Shard { master, .. }| async {
            let endpoint = self.endpoint(master, None).await;
            self.client.is_indispensable(&endpoint).await.then(|| advice::on_coverage(master))
        });
        warnings.extend(join_all(advice).await.into_iter().flatten().next());
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        self.warnings = warnings;
    }
}

/// Keeps the cluster topology reports that are most likely current. A node that is cut off from the others is
/// recognized because it reports an old epoch, and soon also reports that the cluster is down.
fn retain_newest(reports: &mut Vec<Report>) {
    let rank = |report: &Report| (report.topology.is_up, report.topology.epoch);
    let newest = reports.iter().map(rank).max();
    reports.retain(|report| Some(rank(report)) == newest);
}

/// Tells how `slot` has come to `shard`. A promoted replica inherits exactly the slots of its master.
fn cause_of_move(slot: u16, before: &Topology, shard: &Shard) -> QuarantineReason {
    match before.owner(slot) {
        Some((_, old)) if old.master.id == shard.master.id => QuarantineReason::Restarted,
        Some((_, old)) if old.slots != shard.slots && !old.replicas.contains(&shard.master) => {
            QuarantineReason::SlotMigrated
        }
        _ => QuarantineReason::FailedOver,
    }
}

/// Records `reason` as the lookup error of a primary whose cluster master has never been found. If a master is already
/// known it stays in use, because locks must not depend on the topology being readable.
fn fail_if_unknown(locator: &Locator, reason: &str) {
    if locator.current().address().is_none() {
        locator.set(Err(NoVoteReason::Other(sanitized_text(reason.as_bytes()).into())));
    }
}

/// Returns the shard that owns `slot`. The `reports` have the same epoch, but may differ while a change spreads.
/// That of the slot's previous master then wins, so that a lagging node cannot move the primary back. Dragonfly's epoch
/// is always 1, and a deposed master never learns better by itself, so there the majority wins.
fn owner<'a>(slot: u16, current: Option<&Address>, reports: &'a [Report]) -> Option<(usize, &'a Shard)> {
    let own = reports.iter().find(|report| Some(&report.from.address) == current);
    let master = |report: &Report| report.topology.owner(slot).map(|(_, shard)| shard.master.id.clone());
    let has_majority =
        |report: &&Report| 2 * reports.iter().filter(|other| master(other) == master(report)).count() > reports.len();
    let majority = reports.iter().filter(|report| report.topology.epoch <= 1).find(has_majority);
    majority.into_iter().chain(own).chain(reports).find_map(|report| report.topology.owner(slot))
}

#[cfg(test)]
mod tests;
