//! Resolves keys on which the sources of a refill disagree, by comparing successive reads. Pure.
//!
//! A lock needs a copy only if it depends on a vote that the refilled primary has lost. Such a lock was on a source
//! before the copying began, and stays there until it ends. So a record that is missing from any read of a source
//! needs no copy from that source. This discards the refused attempts of polling clients, of which a source may show a
//! different one at every read.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Stored, owner};
use crate::limits::REFILL_DISPUTED_READERS;
use crate::lock::{AdoptedRecord, KEY_BLOCKER};

/// A key on which the sources disagree. Holds, for each source, the lock values that every read so far has shown.
#[derive(Default)]
pub(super) struct Dispute(Vec<Stored>);

impl Dispute {
    /// Takes what a new read of a disputed key `found` on each source, and keeps only the lock values that all earlier
    /// reads of the same source also showed.
    pub(super) fn narrow(&self, found: Vec<Stored>) -> Vec<Stored> {
        if self.0.is_empty() {
            return found;
        }
        self.0.iter().zip(found).map(|(earlier, current)| persistent(earlier, current)).collect()
    }

    /// Stores the lock values of a disputed key that [`narrow`](Self::narrow) kept, for comparison with the next read.
    /// They are copied, since they are slices that would keep a whole reply alive.
    pub(super) fn new(remaining: &[Stored]) -> Self {
        let detach = |stored: &Stored| match stored {
            Stored::Text(value, left_ms) => Stored::Text(Bytes::copy_from_slice(value), *left_ms),
            Stored::Set(members, left_ms) if members.len() > REFILL_DISPUTED_READERS => Stored::Other(*left_ms),
            Stored::Set(members, left_ms) => {
                let members = members.iter().map(|(token, left_ms)| (Bytes::copy_from_slice(token), *left_ms));
                Stored::Set(members.collect(), *left_ms)
            }
            Stored::Nothing | Stored::Data | Stored::Other(_) => stored.clone(),
        };
        Self(remaining.iter().map(detach).collect())
    }
}

/// Settles a disagreement about an adopted lock among the sources. Returns what was `found` on them, with each record
/// of that acquisition replaced by its [blocker](AdoptedRecord::blocker), and without the sources that have no key. The
/// results agree unless one shows another holder. Returns `None` if no such lock was found.
pub(super) fn as_blockers(found: &[Stored]) -> Option<Vec<Stored>> {
    let record_of = |stored: &Stored| AdoptedRecord::parse(stored.text()?);
    let blocker = found.iter().find_map(record_of)?.blocker();
    let replace = |stored: &Stored| match (stored, record_of(stored)) {
        (Stored::Text(_, left_ms), Some(record)) if record.grant() == blocker.grant() => {
            Stored::Text(Bytes::copy_from_slice(blocker.as_bytes()), *left_ms)
        }
        _ => stored.clone(),
    };
    Some(found.iter().filter(|stored| **stored != Stored::Nothing).map(replace).collect())
}

/// Settles any disagreement: returns a [`KEY_BLOCKER`] that outlasts everything that was `found`. Returns `None` if a key
/// has a type that no lock has.
pub(super) fn as_key_blocker(found: &[Stored]) -> Option<Stored> {
    let longest_ms = found.iter().try_fold(0, |longest_ms: u64, stored| match stored {
        Stored::Text(_, left_ms) | Stored::Set(_, left_ms) => Some(longest_ms.max(*left_ms)),
        Stored::Nothing | Stored::Data => Some(longest_ms),
        Stored::Other(_) => None,
    })?;
    Some(Stored::Text(KEY_BLOCKER.into(), longest_ms))
}

/// Compares two reads of one key on the same primary. Returns the lock, or the shared holders, in `current` that may
/// have been there ever since `earlier` was read; `Nothing` if there are none.
fn persistent(earlier: &Stored, current: Stored) -> Stored {
    match (earlier, current) {
        (Stored::Text(before, _), Stored::Text(value, left_ms)) if may_succeed(before, &value) => {
            Stored::Text(value, left_ms)
        }
        (Stored::Set(before, _), Stored::Set(mut members, left_ms)) => {
            let before: BTreeSet<&Bytes> = before.iter().map(|(token, _)| token).collect();
            members.retain(|(token, _)| before.contains(token));
            if members.is_empty() { Stored::Nothing } else { Stored::Set(members, left_ms) }
        }
        // `Other` may be a shared lock whose readers are unknown.
        (Stored::Other(_), current @ (Stored::Set(..) | Stored::Other(_)))
        | (Stored::Set(..), current @ Stored::Other(_)) => current,
        _ => Stored::Nothing,
    }
}

/// Whether the lock value `value` may be an in-place update of `before`: it has the same owner or, for an adopted lock,
/// is from the same acquisition. The holder of `before` then still depends on the key.
pub(super) fn may_succeed(before: &Bytes, value: &Bytes) -> bool {
    match (AdoptedRecord::parse(before), AdoptedRecord::parse(value)) {
        // A repair replaces it with the holder's record.
        _ if before == KEY_BLOCKER => true,
        (Some(before), Some(value)) => before.grant() == value.grant(),
        _ => owner(before) == owner(value),
    }
}
