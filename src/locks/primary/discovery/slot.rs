//! A hash slot of a Redis Cluster as a member: its hash tag, and the data losses that only a cluster has. No I/O.
//!
//! A failover or a completed migration puts the slot on another server process, which the marker shows like any
//! restart. An abandoned migration loses the keys that had been moved, but may leave the marker. So every batch also
//! reads a key that never exists, which a migrating slot refuses, and a migration that was seen counts as a loss.

use bytes::Bytes;

use crate::limits::{HASH_SLOTS, SLOT_KEYS_LISTED};
use crate::protocol::key_slot;

/// Returns the hash tag that puts a key into `slot`, and with which every key of the primary stored in that slot
/// begins: `{redlock:N}`, with the smallest number that hashes to the slot. Stored keys depend on this format.
pub(crate) fn hash_tag(slot: u16) -> String {
    hash_tags(&[slot]).next().expect("every slot has a tag").1
}

/// Returns each of the distinct `slots` with its [hash tag](hash_tag), in no particular order.
pub(crate) fn hash_tags(slots: &[u16]) -> impl Iterator<Item = (u16, String)> {
    let mut is_wanted = vec![false; HASH_SLOTS.into()];
    for slot in slots {
        is_wanted[usize::from(*slot)] = true;
    }
    let tags = (0..u32::MAX).map(|number| format!("{{redlock:{number}}}")).map(|tag| (key_slot(tag.as_bytes()), tag));
    tags.filter(move |(slot, _)| std::mem::take(&mut is_wanted[usize::from(*slot)])).take(slots.len())
}

/// Returns the arguments of the `CLUSTER` command that lists the keys in `slot`, without visiting the shard's others.
pub(crate) fn list_keys(slot: u16) -> [String; 3] {
    ["GETKEYSINSLOT".to_owned(), slot.to_string(), SLOT_KEYS_LISTED.to_string()]
}

/// Returns the names, without `prefix`, of the proxy's keys among the `keys` that [`list_keys`] returned. Returns
/// `None` if the list may be incomplete: the command has no cursor, so a larger slot must be read with `SCAN`.
pub(crate) fn own_names(keys: Vec<Bytes>, prefix: &[u8]) -> Option<Vec<Bytes>> {
    let own = |key: Bytes| key.starts_with(prefix).then(|| key.slice(prefix.len()..));
    (keys.len() < SLOT_KEYS_LISTED).then(|| keys.into_iter().filter_map(own).collect())
}

#[cfg(test)]
mod tests;
