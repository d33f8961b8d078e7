//! A hash slot of a Redis Cluster as a member: its hash tag, and the data losses that only a cluster has. No I/O.
//!
//! A failover or a completed migration puts the slot on another server process, which the marker shows like any
//! restart. Two losses leave the marker intact:
//!
//! - **An abandoned migration** loses the keys that had been moved. So every batch also reads a key that never exists,
//!   which a migrating slot refuses, and a migration that was seen counts as a loss however it ends.
//! - **Eviction** removes locks before the marker, which has no expiry. So the shard's count of evicted keys is part of
//!   the run id that the marker stores: after an eviction, every proxy sees a marker from an earlier run.

use std::sync::LazyLock;

use bytes::Bytes;

use super::NoVoteReason;
use super::members::EvictionPolicy;
use super::operation::Script;
use crate::limits::SLOT_KEYS_LISTED;
use crate::protocol::{Answer, key_slot};

/// Reads the crash vector (the key that lists the newest known server of each primary) and the eviction statistics.
///
/// KEYS: the crash vector, and a key that never exists. Returns the crash vector, and the server's `evicted_keys`,
/// `maxmemory` and `maxmemory_policy`.
static READ_WITH_EVICTIONS: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local function field(info, name) \
         local _, last = info:find('\\n' .. name .. ':', 1, true) \
         return last and info:match('^[^\\r]*', last + 1) or '' end \
         local stats, memory = redis.call('info', 'stats'), redis.call('info', 'memory') \
         return {redis.call('get', KEYS[1]), field(stats, 'evicted_keys'), field(memory, 'maxmemory'), \
         field(memory, 'maxmemory_policy')}",
    )
});

/// Returns the hash tag that puts a key into `slot`, and with which every key of the primary stored in that slot
/// begins: `{redlock:N}`, with the smallest number that hashes to the slot. Stored keys depend on this format.
pub(crate) fn hash_tag(slot: u16) -> String {
    let mut tags = (0..u32::MAX).map(|number| format!("{{redlock:{number}}}"));
    tags.find(|tag| key_slot(tag.as_bytes()) == slot).expect("every slot has a tag")
}

/// Returns the command that reads the key `incarnations` (which lists the newest known server of each primary) together
/// with the shard's [`Evictions`], and fails while the slot migrates. `absent` is a key that never exists.
pub(crate) fn read_with_evictions<'a>(incarnations: &'a [u8], absent: &'a [u8]) -> [&'a [u8]; 5] {
    [b"EVAL", READ_WITH_EVICTIONS.source().as_bytes(), b"2", incarnations, absent]
}

/// Returns the part of a primary's run id that identifies the server process, without the hash slot and eviction count
/// that are appended on a Redis Cluster.
pub(crate) fn process_of(run: &str) -> &str {
    run.split_once('/').map_or(run, |(process, _)| process)
}

/// What a shard reports about evicting keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Evictions<'a> {
    /// The number of keys that the shard has evicted since it started, in decimal.
    count: &'a str,
    pub(crate) policy: EvictionPolicy,
    /// Whether the shard's memory limit and policy allow it to evict keys.
    pub(crate) are_possible: bool,
}

impl<'a> Evictions<'a> {
    /// Parses the reply to [`read_with_evictions`]. Returns `None` for any other reply.
    pub(crate) fn parse(reply: &'a Answer) -> Option<Self> {
        let Answer::Array(parts) = reply else { return None };
        let [_, Answer::Bulk(count), Answer::Bulk(limit), Answer::Bulk(policy)] = parts.as_slice() else { return None };
        Some(Self {
            count: str::from_utf8(count).ok().filter(|count| count.bytes().all(|digit| digit.is_ascii_digit()))?,
            policy: EvictionPolicy::named(policy),
            are_possible: limit != "0" && policy != "noeviction",
        })
    }

    /// Returns the run id of the primary that is stored in the hash slot `slot` of the server `process`. The id
    /// includes the shard's eviction count. It also names the slot, so that two primaries on one shard are not taken
    /// for one server under two addresses.
    pub(crate) fn run(self, process: &str, slot: u16) -> String {
        format!("{process}/{slot}/{}", self.count)
    }

    /// Fails if the shard has evicted keys since `run` was read. `run` is the primary's run id, which includes the
    /// shard's eviction count at that time.
    pub(crate) fn check(self, run: &str) -> Result<(), NoVoteReason> {
        if run.rsplit('/').next() == Some(self.count) { Ok(()) } else { Err(NoVoteReason::Evicting(self.policy)) }
    }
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
