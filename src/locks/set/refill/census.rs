//! Finds the records that only some members have or that last longer on some, while a rehearsal reads all keys. No I/O.
//!
//! The check before a restart deletes those that a quorum lacks. But a token does not prove a record, since an application
//! may store a copy of it. So a key on a minority is left out if anything suggests that it is such a copy.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh64::xxh64;

use super::scope::token_digits;
use crate::limits::{LASTING_RECORD, REPAIRS};
use crate::lock::stray::{has_missed_extension, outlasts_lock};
use crate::lock::{AdoptedRecord, NodeId, NodeSet, Resource, Token};

/// A lock's key, and the part of its record that never changes.
type Name = (Resource, Box<[u8]>);

pub(crate) struct Census {
    voters: NodeSet,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The records that have yet to be seen on some voter.
    incomplete: BTreeMap<Name, (Token, NodeSet)>,
    /// The records whose key outlasts that of a majority on some voter.
    outlasting: BTreeMap<Name, Token>,
    /// Whether a record is missing from `incomplete` for lack of room.
    has_overflowed: bool,
    /// The fingerprints of the tokens that a majority has under one key.
    held: HashSet<u64>,
    /// For each key, the voters that have a blocker or a released record.
    blocked: BTreeMap<Resource, NodeSet>,
    /// The voters that hold application data.
    with_data: NodeSet,
    /// For each key, the voters on which it has no expiry.
    lasting: BTreeMap<Bytes, NodeSet>,
    /// The uneven keys that outlast a quarantine, or several minutes, on some voter.
    long: HashSet<Bytes>,
}

impl Census {
    pub(crate) fn new(voters: &[NodeId]) -> Self {
        Self { voters: voters.iter().copied().collect(), seen: Mutex::default() }
    }

    pub(super) fn enter(&self, node: NodeId, key: &[u8], record: &[u8]) {
        let Some((name, token)) = parse(key, record) else { return };

        let Seen { incomplete, has_overflowed, held, blocked, .. } = &mut *self.seen.lock();
        let is_full = incomplete.len() >= REPAIRS && !incomplete.contains_key(&name);
        if is_full {
            *has_overflowed = true;
            return;
        }
        // Blockers too are marked as released.
        if AdoptedRecord::marks_release(record) {
            blocked.entry(name.0).or_default().insert(node);
            return;
        }

        let (token, mut nodes) = incomplete.remove(&name).unwrap_or((token, NodeSet::EMPTY));
        nodes.insert(node);
        if self.is_majority(nodes) {
            held.insert(fingerprint(&token));
        }
        if nodes != self.voters {
            incomplete.insert(name, (token, nodes));
        }
    }

    /// Compares the `PTTL`s of an entered record's key, one for each voter.
    pub(super) fn compare_expiries(
        &self,
        key: &[u8],
        record: &[u8],
        ttls_ms: impl Iterator<Item = i64>,
        quarantine: Duration,
    ) {
        // A key that is missing somewhere is uneven anyway.
        let Ok(mut lefts) =
            ttls_ms.map(|it| u64::try_from(it).map(Duration::from_millis)).collect::<Result<Vec<_>, _>>()
        else {
            return;
        };
        lefts.sort_unstable();

        let (&[shortest, .., longest], Some(&middle)) = (&lefts[..], lefts.get(lefts.len() / 2)) else { return };
        let is_uneven = outlasts_lock(longest, middle) || has_missed_extension(shortest, middle, quarantine);
        if is_uneven && !AdoptedRecord::marks_release(record) {
            if longest > quarantine.min(LASTING_RECORD) {
                self.note_long(key);
            }
            let outlasting = &mut self.seen.lock().outlasting;
            outlasting.extend(parse(key, record).filter(|_| outlasting.len() < REPAIRS));
        }
    }

    pub(super) fn note_long(&self, key: &[u8]) {
        self.seen.lock().long.insert(Bytes::copy_from_slice(key));
    }

    pub(super) fn note_data(&self, node: NodeId) {
        self.seen.lock().with_data.insert(node);
    }

    /// Notes that an entered key has no expiry, and so is no record.
    pub(super) fn note_lasting(&self, node: NodeId, key: &Bytes) {
        self.note_data(node);
        self.seen.lock().lasting.entry(key.clone()).or_default().insert(node);
    }

    /// Returns the keys of the records that `node` has, and another voter lacks.
    pub(super) fn incomplete_on(&self, node: NodeId) -> Vec<Bytes> {
        let seen = self.seen.lock();
        let on_node = seen.incomplete.iter().filter(|(_, (_, nodes))| nodes.contains(node));
        on_node.map(|((resource, _), _)| Bytes::copy_from_slice(resource.as_bytes())).collect()
    }

    pub(crate) fn uneven_long_locks(self) -> Vec<(Resource, Token)> {
        let long = std::mem::take(&mut self.seen.lock().long);
        self.uneven().into_iter().filter(|(resource, _)| long.contains(resource.as_bytes())).collect()
    }

    pub(crate) fn uneven(self) -> Vec<(Resource, Token)> {
        let Seen { mut incomplete, mut outlasting, has_overflowed, held, blocked, with_data, lasting, .. } =
            std::mem::take(&mut *self.seen.lock());
        // Only a record that all voters have is certainly no application's key.
        outlasting.retain(|name, _| !has_overflowed && !incomplete.contains_key(name));
        incomplete.retain(|(resource, _), (_, nodes)| {
            lasting.get(resource.as_bytes()).is_none_or(|lasting| lasting.intersection(*nodes).is_empty())
        });

        let mut storing = blocked;
        for ((resource, _), (_, nodes)) in &incomplete {
            let all = storing.entry(resource.clone()).or_default();
            *all = all.union(*nodes);
        }

        incomplete.retain(|(resource, _), (token, nodes)| {
            let is_lock_key = resource.is_permit() || storing.get(resource).is_some_and(|all| self.is_majority(*all));
            let is_beside_data = !nodes.intersection(with_data).is_empty();
            let is_copy = held.contains(&fingerprint(token));
            is_lock_key || !(is_beside_data || is_copy)
        });

        outlasting.extend(incomplete.into_iter().map(|(name, (token, _))| (name, token)));
        outlasting.into_iter().map(|((resource, _), token)| (resource, token)).collect()
    }

    fn is_majority(&self, nodes: NodeSet) -> bool {
        2 * nodes.len() > self.voters.len()
    }
}

fn parse(key: &[u8], record: &[u8]) -> Option<(Name, Token)> {
    let name = (Resource::of_record(key, usize::MAX).ok()?, Box::from(Token::grant_in(record)));
    Some((name, Token::of_record(record).ok()?))
}

/// Hashes a token without its prefix, which a copy may have added.
fn fingerprint(token: &Token) -> u64 {
    let token = token.as_bytes();
    xxh64(token_digits(token).map_or(token, |digits| digits), 0)
}
