//! Refuses a take without a ballot.
//!
//! A reply may show only a chosen state. But a take that any holder would refuse shows none, so records on a quorum
//! suffice, as for `RLOCK`. If a crowd had each grant confirmed, its ballots would keep the holder from releasing it.

use bytes::Bytes;

use super::Execution;
use crate::adopt::{Consulted, Evaluated};
use crate::lock::{AdoptedRecord, GrantState};

impl Execution<'_> {
    /// Returns the refusal by a grant that a read has found on a quorum, whichever of its values is chosen.
    pub(super) fn refusal_by_grant(&self, state: &GrantState) -> Option<Evaluated> {
        if state.shows_release() {
            return None;
        }

        let left_ms = self.coordinator.shown_ms(state);
        let refusal = self.refusal_by(state.latest().value(), left_ms)?;
        state.other_values().all(|value| self.refusal_by(value, left_ms).is_some()).then_some(refusal)
    }

    /// Returns the refusal by a record that an attempt has met on a quorum, unless that needs a read of the ttl.
    pub(super) fn refusal_by_record(&self, record: Option<&Bytes>) -> Option<Evaluated> {
        let record = AdoptedRecord::parse(record?).filter(|record| !record.is_released())?;
        self.refusal_by(record.value(), 1).filter(|refusal| refusal.consulted < Consulted::Expiry)
    }

    fn refusal_by(&self, value: &[u8], left_ms: u64) -> Option<Evaluated> {
        if self.code.watch.is_some() || self.doubt.is_some() {
            return None;
        }

        // A transaction's other commands may be plain reads.
        let refusal = self.code.refusal_by(value, left_ms, self.coordinator.wall_clock_ms());
        refusal.filter(|it| it.replies.len() == 1 || it.consulted <= Consulted::Existence)
    }
}
