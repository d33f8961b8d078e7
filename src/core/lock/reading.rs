//! What a read shows to a command on an adopted lock.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::adopted_record::AdoptedRecord;
use super::inspect::InspectTally;
use super::key_state::{GrantState, KeyState};
use super::tally::{NodeSet, Quorum};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reading {
    Free,
    /// Free, but the records of this release have yet to be deleted.
    Released(AdoptedRecord),
    Held(GrantState),
    /// Held by a lock that is not an adopted one, with its token and its ttl. Readers and other data have an empty token.
    HeldOtherwise(Bytes, Option<Duration>),
    /// Each of these grants may be held, although no quorum is known to have it.
    OnMinority(Vec<(AdoptedRecord, Duration)>),
    Undecided,
}

impl Reading {
    /// Only the replies of the `deciding` members can show that the key is free or held.
    pub fn of(inspect: &InspectTally, quorum: Quorum, deciding: NodeSet) -> Self {
        let mut decisive = InspectTally::new(quorum);
        for node in quorum.nodes().filter(|node| deciding.contains(*node)) {
            decisive.handle_vote(node, inspect.vote(node).clone());
        }

        match KeyState::of(&decisive, quorum) {
            Some(KeyState::Free) => Self::Free,
            Some(KeyState::Adopted(state)) if state.is_chosen() && state.latest().is_released() => {
                Self::Released(state.latest().clone())
            }
            Some(KeyState::Adopted(state)) => Self::Held(state),
            Some(KeyState::Token(token, left)) => Self::HeldOtherwise(token, left),
            Some(KeyState::Foreign(left)) => Self::HeldOtherwise(Bytes::new(), left),
            None => {
                let grants = KeyState::candidates(inspect, quorum);
                if grants.is_empty() { Self::Undecided } else { Self::OnMinority(grants) }
            }
        }
    }

    pub fn is_conclusive(&self) -> bool {
        !matches!(self, Self::OnMinority(_) | Self::Undecided)
    }

    /// Whether the key is free, or has a grant other than that of `record`.
    pub fn is_after(&self, record: &AdoptedRecord) -> bool {
        match self {
            Self::Free | Self::Released(_) => true,
            Self::Held(state) => state.latest().grant() != record.grant(),
            Self::HeldOtherwise(..) | Self::OnMinority(_) | Self::Undecided => false,
        }
    }
}

#[cfg(test)]
mod tests;
