//! Finds out what became of a proposal whose accept got no quorum of votes.
//!
//! Once a ballot at least as high is chosen, the proposal has either been adopted or never will be. The record's
//! version shows which, unless another client has changed or ended the lock since.

use std::cmp::Ordering;

use super::expiry::Expiry;
use super::proposal::Proposed;
use super::{Execution, Tried};
use crate::adopt::Evaluated;
use crate::coordinator::{NoQuorum, ValidityWindow};
use crate::lock::{AdoptedRecord, GrantState, NodeSet};

/// A proposal that may have taken effect.
pub(super) struct Unconfirmed {
    /// The client's error, if the effect stays unknown.
    pub(super) reason: NoQuorum,
    pub(super) record: AdoptedRecord,
    /// The lifetime that it gave the records, if it set one.
    pub(super) renewal: Option<(ValidityWindow, Expiry)>,
}

/// A command whose proposal may have taken effect, so that it must not be evaluated again.
pub(super) struct Doubt {
    pub(super) proposal: Box<Unconfirmed>,
    pub(super) previous: AdoptedRecord,
    pub(super) evaluated: Evaluated,
}

impl Doubt {
    pub(super) fn is_decided_by(&self, state: &GrantState) -> bool {
        state.is_chosen() && state.latest().accepted() >= self.proposal.record.accepted()
    }
}

impl Execution<'_> {
    /// Takes the record that [decides](Doubt::is_decided_by) the doubt. Returns `Ok(None)` if the command has had no effect.
    pub(super) async fn resolve(&mut self, doubt: Doubt, chosen: &AdoptedRecord) -> Tried {
        let Unconfirmed { reason, record, renewal } = *doubt.proposal;
        let proposed = match (chosen.version().cmp(&record.version()), renewal) {
            // A release has the highest version.
            (Ordering::Less, _) => return Ok(None),
            (Ordering::Greater, _) => return Err(reason.into()),
            (Ordering::Equal, _) if chosen.value() != record.value() => return Err(reason.into()),
            (Ordering::Equal, None) => Proposed::Chosen(None),
            (Ordering::Equal, Some(renewal)) => {
                self.locks.finish_renewal(&self.code.resource, record, NodeSet::EMPTY, renewal).await
            }
        };
        self.conclude(proposed, &doubt.previous, Some(doubt.evaluated)).await
    }
}
