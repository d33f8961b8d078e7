//! The owners that were served last, at any proxy.
//!
//! A place is valid for one grant, but a proxy that was frozen or cut off may still report it, for any of its keys.

use alloc::collections::BTreeMap;

use super::notice::OwnerHash;
use crate::lock::Arrival;

/// At least so many owners are remembered, and at most twice as many.
const GENERATION: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Served {
    newer: BTreeMap<OwnerHash, Arrival>,
    older: BTreeMap<OwnerHash, Arrival>,
}

impl Served {
    /// Records that a grant has used up the owner's places up to `until`.
    pub(super) fn insert(&mut self, owner: OwnerHash, until: Arrival) {
        if self.newer.len() >= GENERATION {
            self.older = core::mem::take(&mut self.newer);
        }
        let known = self.newer.entry(owner).or_insert(until);
        *known = until.max(*known);
    }

    pub(super) fn has_used(&self, owner: OwnerHash, place: Arrival) -> bool {
        let until = self.newer.get(&owner).max(self.older.get(&owner));
        until.is_some_and(|until| place <= until.just_after())
    }
}
