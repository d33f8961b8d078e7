//! Reads the keys that make hash slots of a Redis Cluster the primaries: `cluster` and `cluster_*`.

use std::sync::Arc;

use super::raw::Raw;
use super::read::{Values, integer, listed, mapping};
use super::servers::{pairs_of_addresses, shown_pairs};
use super::{Address, Cluster, Endpoint, PrimaryAddress, keys};
use crate::limits::{CLUSTER_MEMBERS_DEFAULT, CLUSTER_SEEDS, HASH_SLOTS, PRIMARIES};

/// Returns the default slots for this many primaries. The slot space is divided into `members` equal ranges, and the
/// middle slot of each is chosen.
///
/// They must not depend on the topology: two proxies that saw different topologies would choose different slots, and
/// both grant the same lock.
fn default_slots(members: u64) -> Vec<u16> {
    let middle = |index| u16::try_from((2 * index + 1) * u64::from(HASH_SLOTS) / (2 * members));
    (0..members).flat_map(middle).collect()
}

impl Values {
    /// Reads the `cluster` settings, and returns one primary for each hash slot that is to store locks. Returns `None`
    /// if no cluster is configured, and an empty list if its seed addresses are invalid.
    pub(super) fn cluster(&mut self) -> Option<Vec<PrimaryAddress>> {
        let members = self.integer(&keys::CLUSTER_MEMBERS);
        let slots = self.cluster_slots(members);
        let address_map = self.cluster_address_map();
        if !self.is_set(&keys::CLUSTER) {
            self.show(&keys::CLUSTER, "[]");
            let given = [
                (&*keys::CLUSTER_MEMBERS, members != CLUSTER_MEMBERS_DEFAULT),
                (&keys::CLUSTER_SLOTS, !slots.is_empty()),
                (&keys::CLUSTER_ADDRESS_MAP, !address_map.is_empty()),
            ];
            for (key, _) in given.into_iter().filter(|(_, is_given)| *is_given) {
                self.report(key, "requires `cluster`; name a node of the cluster with --cluster, or remove this");
            }
            return None;
        }
        let seeds = self.seeds();
        if seeds.is_empty() {
            return Some(Vec::new());
        }
        let slots = if slots.is_empty() { default_slots(members) } else { slots };
        let cluster = Arc::new(Cluster { seeds, address_map });
        Some(slots.into_iter().map(|slot| PrimaryAddress::Slot { cluster: Arc::clone(&cluster), slot }).collect())
    }

    /// Reads the cluster's seed addresses, from which its other nodes are discovered. The credentials and TLS settings
    /// of the first apply to all.
    fn seeds(&mut self) -> Vec<Endpoint> {
        let key = &keys::CLUSTER;
        let entries = self.entries(key, CLUSTER_SEEDS, "redis.internal:6379").unwrap_or_default();
        let (mut seeds, lines) = self.distinct_servers(entries);
        self.show_list(key, lines);
        let Some(first) = seeds.first().cloned() else { return seeds };
        for seed in &mut seeds {
            let inherited = Endpoint { address: seed.address.clone(), ..first.clone() };
            let problem = if matches!(seed.address, Address::Unix(_)) {
                "is a Unix socket, but a cluster announces TCP addresses; write host:port"
            } else if seed.database != 0 {
                "selects a database, but a cluster has only database 0; remove it"
            } else if (seed.password.is_some() || seed.tls.is_some()) && *seed != inherited {
                "has other credentials or TLS settings than the first seed, whose settings apply to every node; give \
                 them there"
            } else {
                *seed = inherited;
                continue;
            };
            self.report(key, format!("{} {problem}", seed.address));
        }
        seeds
    }

    /// Reads `cluster_slots`, the hash slots that serve as primaries, which is empty by default. `members` is the value
    /// of `cluster_members`. If that is not its default, a list of slots must have this length.
    fn cluster_slots(&mut self, members: u64) -> Vec<u16> {
        let key = &keys::CLUSTER_SLOTS;
        let named = if self.is_set(key) { self.value(key, slots).unwrap_or_default() } else { Vec::new() };
        if !named.is_empty() && ![CLUSTER_MEMBERS_DEFAULT, named.len() as u64].contains(&members) {
            self.report(key, format!("has {} entries, but cluster_members is {members}; remove that", named.len()));
        }
        self.show(key, format!("{named:?}"));
        named
    }

    fn cluster_address_map(&mut self) -> Vec<(Address, Address)> {
        let key = &keys::CLUSTER_ADDRESS_MAP;
        let read = |raw: &Raw| pairs_of_addresses(&mapping(raw.clone()));
        let pairs = if self.is_set(key) { self.value(key, read).unwrap_or_default() } else { Vec::new() };
        if pairs.is_empty() {
            self.show(key, "null");
        } else {
            self.show_list(key, shown_pairs(&pairs).collect());
        }
        pairs
    }
}

/// Parses a list of distinct hash slots.
fn slots(raw: &Raw) -> Result<Vec<u16>, String> {
    let expected = format!("1 to {PRIMARIES} different slots from 0 to {}, as in [2730, 8192, 13653]", HASH_SLOTS - 1);
    let mut slots = Vec::new();
    for entry in listed(raw.clone()).unwrap_or_else(|single| vec![single]) {
        let number = integer(&entry, &expected)?;
        match u16::try_from(number).ok().filter(|slot| *slot < HASH_SLOTS) {
            Some(slot) if slots.contains(&slot) => return Err(format!("{slot} is listed twice; expected: {expected}")),
            Some(slot) => slots.push(slot),
            None => return Err(format!("{number} is out of range; expected: {expected}")),
        }
    }
    if slots.len() > PRIMARIES { Err(format!("has {} entries; expected: {expected}", slots.len())) } else { Ok(slots) }
}
