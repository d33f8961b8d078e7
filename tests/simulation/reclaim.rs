//! The model of the reclaim script.

use std::collections::HashMap;

use bytes::Bytes;
use redlock_locks::lock::{Holder, Token};

use super::record::Slot;
use super::repair::Guards;

/// The arguments of one call.
#[derive(Debug, Clone)]
pub(super) struct ReclaimCall {
    pub(super) token: Token,
    pub(super) note: Vec<u8>,
    pub(super) tombstone: Vec<u8>,
    pub(super) marker: Bytes,
    pub(super) step: Vec<u8>,
    pub(super) ttl_ms: u64,
}

/// For each note, whether its lock has ended.
pub(super) type Notes = HashMap<Vec<u8>, bool>;

impl ReclaimCall {
    /// Returns the reply, and a line for the history.
    pub(super) fn run(
        &self,
        slot: &mut Slot,
        (notes, guards): (&mut Notes, &mut Guards),
        marker: Option<&Bytes>,
        clock_ms: u64,
    ) -> (i64, &'static str) {
        let has_ended = notes.get(&self.note).copied();
        let expires_ms = slot.find(&self.token).map(|record| record.expires_ms);
        let is_occupied = expires_ms.is_none()
            && slot.holder().is_some_and(|holder| holder != Holder::Shared || !self.token.is_shared());
        match &self.step[..] {
            _ if marker != Some(&self.marker) => (-3, "reclaim: another marker"),
            _ if has_ended.unwrap_or_else(|| guards.has_tombstone(&self.tombstone, clock_ms)) => (0, "reclaim: ended"),
            b"end" => {
                notes.insert(self.note.clone(), true);
                guards.set_tombstone(&self.tombstone, clock_ms + self.ttl_ms);
                slot.remove(&self.token);
                slot.set_end();
                (if is_occupied { -2 } else { 1 }, "reclaim: released")
            }
            _ if is_occupied => (-2, "reclaim: occupied"),
            b"renew" if has_ended.and(expires_ms).is_none() => (-1, "reclaim: unclaimed"),
            _ => {
                notes.insert(self.note.clone(), false);
                slot.put(self.token.clone(), expires_ms.unwrap_or(0).max(clock_ms + self.ttl_ms));
                (1, "reclaim: stored")
            }
        }
    }
}
