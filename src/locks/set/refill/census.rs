//! Finds the records that only some members have, while a rehearsal reads all keys. No I/O.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::locked;
use crate::limits::REPAIRS;
use crate::lock::{AdoptedRecord, NodeId, NodeSet, Resource, Token};

/// A lock's key, and the part of its record that never changes.
type Name = (Resource, Box<[u8]>);

pub(crate) struct Census {
    voters: NodeSet,
    /// The records that have yet to be seen on some voter.
    incomplete: Mutex<BTreeMap<Name, (Token, NodeSet)>>,
}

impl Census {
    pub(crate) fn new(voters: &[NodeId]) -> Self {
        Self { voters: voters.iter().copied().collect(), incomplete: Mutex::default() }
    }

    pub(super) fn enter(&self, node: NodeId, key: &[u8], record: &[u8]) {
        let Ok(resource) = Resource::of_record(key, usize::MAX) else { return };
        let Ok(token) = Token::of_record(record) else { return };
        let name = (resource, Box::from(Token::grant_in(record)));

        let mut incomplete = locked(&self.incomplete);
        let is_full = incomplete.len() >= REPAIRS && !incomplete.contains_key(&name);
        // Blockers too are marked as released.
        if is_full || AdoptedRecord::marks_release(record) {
            return;
        }

        let (token, mut nodes) = incomplete.remove(&name).unwrap_or((token, NodeSet::EMPTY));
        nodes.insert(node);
        if nodes != self.voters {
            incomplete.insert(name, (token, nodes));
        }
    }

    pub(crate) fn uneven(self) -> Vec<(Resource, Token)> {
        let incomplete = std::mem::take(&mut *locked(&self.incomplete));
        incomplete.into_iter().map(|((resource, _), (token, _))| (resource, token)).collect()
    }
}
