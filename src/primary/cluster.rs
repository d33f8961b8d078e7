//! Follows the masters of the hash slots that are the members on a Redis Cluster.
//!
//! One task serves all members. It reads the topology periodically, and promptly when a link fails, and points each
//! member's [`Locator`] at the master that owns its slot. As with Sentinel, this affects only availability: the marker
//! and the incarnations catch a wrong or outdated master.

mod advice;

use std::sync::Arc;

use futures_util::future::{join_all, select_all};
use tokio::time::{sleep, timeout};

use super::NoVoteReason;
use super::locator::{Locator, SlotOwner};
use super::reason::sanitized_text;
use crate::config::{Cluster, Endpoint, PrimaryAddress};
use crate::limits::{CLUSTER_REFRESH_GAP, CLUSTER_REFRESH_INTERVAL};
use crate::net::cluster::Topology;
use crate::net::discovery::Client;

/// The task that tracks the topology of a Redis Cluster in which each primary is one hash slot, and points each primary
/// at the master that currently owns its slot.
pub(super) struct Follower {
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
}

/// The topology that one node has reported.
struct Report {
    from: Endpoint,
    topology: Topology,
}

impl Follower {
    /// Creates the task that tracks which cluster master owns each primary's hash slot. Returns `None` if none of the
    /// `locators` is for a primary that is configured as a hash slot of a Redis Cluster.
    pub(super) fn new<'a>(locators: impl Iterator<Item = &'a Arc<Locator>>) -> Option<Self> {
        let members: Vec<_> =
            locators.filter_map(|locator| Some((locator.address.slot()?, Arc::clone(locator)))).collect();
        let (_, first) = members.first()?;
        let PrimaryAddress::Slot { cluster, .. } = &first.address else { return None };
        let (cluster, client, topology) = (Arc::clone(cluster), first.discovery, Topology::default());
        Some(Self { cluster, client, members, topology, needs_seeds: true, refreshes: 0, warnings: Vec::new() })
    }

    /// Refreshes the topology forever.
    pub(super) async fn run(mut self) {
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
        let (mut reports, mut errors) = (Vec::new(), Vec::new());
        for (from, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Ok(topology) if topology.shards.is_empty() => errors.push(format!("{}: knows no slots", from.address)),
                Ok(topology) => reports.push(Report { from, topology }),
                Err(error) => errors.push(error.to_string()),
            }
        }
        retain_newest(&mut reports);
        self.needs_seeds = reports.first().is_none_or(|report| !report.topology.is_up);
        let Some(newest) = reports.first() else {
            let reason = format!("no node reports the cluster's slots: {}", errors.join(", "));
            self.members.iter().for_each(|(_, locator)| fail_if_unknown(locator, &reason));
            return;
        };
        for (slot, locator) in &self.members {
            self.locate(*slot, locator, &reports);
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
        let known = || self.topology.shards.iter().flat_map(|shard| shard.replicas.iter().chain([&shard.master]));
        let extra = known().nth(self.refreshes % known().count().max(1));
        let extra = extra.map(|node| self.cluster.node(node.address.clone()));
        let seeds = self.cluster.seeds.iter().filter(|_| self.needs_seeds).cloned();
        let mut nodes: Vec<Endpoint> = Vec::new();
        for node in masters.chain(extra).chain(seeds) {
            if nodes.iter().all(|other| other.address != node.address) {
                nodes.push(node);
            }
        }
        nodes
    }

    /// Points `locator` at the master of `slot`, according to the topologies that the cluster's nodes reported. The
    /// `reports` have the same epoch, but may still differ while a change spreads. The report of the slot's previous
    /// master then wins, so that a lagging node cannot move the primary back to an earlier master.
    fn locate(&self, slot: u16, locator: &Locator, reports: &[Report]) {
        let current = locator.current();
        let own = reports.iter().find(|report| Some(&report.from.address) == current.address());
        match own.into_iter().chain(reports).find_map(|report| report.topology.owner(slot)) {
            Some((index, shard)) => {
                locator.set_owner(SlotOwner { shard: index + 1, node: shard.master.id.clone() });
                locator.set(Ok(self.cluster.node(shard.master.address.clone())));
            }
            None => fail_if_unknown(locator, "no node of the cluster owns this slot"),
        }
    }

    /// Logs each warning about the reported topology that did not apply to the previous one.
    async fn advise(&mut self, report: &Report) {
        let slots: Vec<u16> = self.members.iter().map(|(slot, _)| *slot).collect();
        let mut warnings = advice::on_placement(&report.topology, &slots);
        if let Some(warning) = advice::on_coverage(&report.topology)
            && !self.client.allows_partial_coverage(&report.from).await
        {
            warnings.push(warning);
        }
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            tracing::warn!("{warning}");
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

/// Records `reason` as the lookup error of a primary whose cluster master has never been found. If a master is already
/// known it stays in use, because locks must not depend on the topology being readable.
fn fail_if_unknown(locator: &Locator, reason: &str) {
    if locator.current().address().is_none() {
        locator.set(Err(NoVoteReason::Other(sanitized_text(reason.as_bytes()))));
    }
}
