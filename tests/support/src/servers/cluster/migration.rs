//! Moves a slot to another master step by step, with the commands that `redis-cli --cluster reshard` sends.

use super::Cluster;
use crate::resp::Value;
use crate::servers::expect_no_error;
use crate::waiting::eventually;

/// A Redis Cluster slot migration in progress: the slot is marked as migrating on its owner, and as importing on the
/// target node.
#[derive(Debug)]
#[must_use = "finish or abandon the migration"]
pub struct Migration<'a> {
    cluster: &'a Cluster,
    slot: u16,
    source: usize,
    target: usize,
}

impl Cluster {
    /// Moves `slot` and all its keys to the master `target`.
    pub async fn move_slot(&self, slot: u16, target: usize) {
        self.begin_migration(slot, target).await.finish().await;
    }

    /// Starts to move `slot` to the master `target`. No key is moved yet.
    pub async fn begin_migration(&self, slot: u16, target: usize) -> Migration<'_> {
        let migration = Migration { cluster: self, slot, source: self.master_of(slot).await, target };
        migration.set_slot(target, &["IMPORTING", self.id(migration.source)]).await;
        migration.set_slot(migration.source, &["MIGRATING", self.id(target)]).await;
        migration
    }

    /// Returns the keys that `node` stores in `slot`.
    pub async fn keys_in(&self, node: usize, slot: u16) -> Vec<String> {
        let keys = self.expect_ok(node, &["GETKEYSINSLOT", &slot.to_string(), "10000000"]).await;
        keys.items().iter().map(Value::text).collect()
    }
}

impl Migration<'_> {
    /// Moves those of the migrating slot's keys that `select` accepts to the target node, and returns how many it
    /// accepted.
    pub async fn move_keys(&self, mut select: impl FnMut(&str) -> bool) -> usize {
        let mut keys = self.cluster.keys_in(self.source, self.slot).await;
        keys.retain(|key| select(key));
        let port = self.cluster.nodes[self.target].announced_port.to_string();
        let mut command = vec!["MIGRATE", "127.0.0.1", &port, "", "0", "30000", "REPLACE"];
        command.extend(self.cluster.options.server.password.iter().flat_map(|password| ["AUTH", password]));
        command.push("KEYS");
        for batch in keys.chunks(1_000) {
            let words: Vec<&str> = command.iter().copied().chain(batch.iter().map(String::as_str)).collect();
            expect_no_error(self.cluster[self.source].command(&words).await, "MIGRATE");
        }
        keys.len()
    }

    /// Moves the remaining keys, assigns the slot to the target, and waits until all nodes know.
    pub async fn finish(self) {
        while self.move_keys(|_| true).await > 0 {}
        for node in [self.target, self.source] {
            self.set_slot(node, &["NODE", self.cluster.id(self.target)]).await;
        }
        let has_moved = async || self.cluster.master_of(self.slot).await == self.target;
        eventually(has_moved, format_args!("the nodes to learn that slot {} has moved", self.slot)).await;
    }

    /// Cancels the migration with `SETSLOT STABLE`. The source keeps the slot. Keys that have been moved stay on the
    /// target, where no client can reach them.
    pub async fn abandon(self) {
        for node in [self.source, self.target] {
            self.set_slot(node, &["STABLE"]).await;
        }
    }

    async fn set_slot(&self, node: usize, state: &[&str]) {
        self.cluster.expect_ok(node, &[&["SETSLOT", &self.slot.to_string()], state].concat()).await;
    }
}
