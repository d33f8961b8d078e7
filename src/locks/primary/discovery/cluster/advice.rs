//! Warnings about cluster topologies in which a single failure pauses locks. Pure.
//!
//! None of these affects exclusion: members that fail together are quarantined together.

use crate::net::cluster::{Node, Shard, Topology};

/// Returns a warning, with its remedy, for each cluster shard that owns more than one of `slots`, the hash slots that
/// serve as independent primaries. If the cluster has too few shards to avoid that, returns a single warning.
pub(super) fn on_placement(topology: &Topology, slots: &[u16]) -> Vec<String> {
    let members_on = |shard: &Shard| -> Vec<String> {
        let owned = slots.iter().filter(|slot| shard.slots.iter().any(|range| range.contains(slot)));
        owned.map(u16::to_string).collect()
    };
    let mut crowded = topology.shards.iter().map(members_on).filter(|members| members.len() > 1).peekable();
    let shards = topology.shards.len();
    if crowded.peek().is_some() && shards < 3 {
        let shards = if shards == 1 { "one shard" } else { "two shards" };
        return vec![format!(
            "the cluster has only {shards}: locks are safe, but a failure of a master pauses them for max_ttl_ms; add \
             shards until there are three"
        )];
    }
    let free = topology.shards.iter().find(|shard| members_on(shard).is_empty()).and_then(|shard| shard.slots.first());
    let remedy = match free {
        Some(range) => format!(
            "move one of the slots to another shard, or replace it by slot {} with cluster_slots and `redlock-proxy \
             primaries apply`",
            range.start().midpoint(*range.end())
        ),
        None => "add a shard, and move one of the slots to it".to_owned(),
    };
    let warning = |members: Vec<String>| {
        format!(
            "the members in slots {} are on one shard: locks are safe, but a failure of its master can pause them for \
             max_ttl_ms; {remedy}",
            members.join(" and ")
        )
    };
    crowded.map(warning).collect()
}

/// Returns the warning for a master whose loss would stop the whole cluster.
pub(super) fn on_coverage(master: &Node) -> String {
    format!(
        "the master {} has no replica: if it fails, cluster-require-full-coverage stops every shard and all locks; add \
         a replica, or set cluster-require-full-coverage to no",
        master.address
    )
}
