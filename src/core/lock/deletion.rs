//! Why a record may be deleted. Every call that deletes one takes a [`DeleteReason`].
//!
//! That a lock is missing on a majority is no reason. The absences were read at different moments, the members may have
//! changed, and a failed take-over may have replaced some records. In each case the remaining records can still be all
//! that refuses a rival. A [stray](super::stray) has a rule of its own.

use core::time::Duration;

use super::tally::Quorum;
use super::time::{Drift, Moment};
use crate::limits::DRIFT_MARGIN_MS;

/// The reasons for which a record may be deleted at any later time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeleteReason {
    /// Its holder or an operator has asked for that. The proxy is the holder of its internal locks.
    Requested,
    /// Its grant was never delivered.
    Undelivered,
    /// One of the above has applied on another proxy, whose deletes have missed this record. Only
    /// [`Sighting::explain_absence`] proves that.
    DeletedElsewhere(Premature),
    /// No validity that depends on the record can be left.
    NoValidityLeft,
}

/// The proof that a record has disappeared before its expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Premature(());

/// The knowledge that some members keep a lock's records until some time, unless they are deleted.
#[derive(Debug, Clone, Copy)]
pub struct Sighting {
    quorum: Quorum,
    until: Moment,
}

impl Sighting {
    /// `left` is how long those members of `quorum` had yet to keep the records, in reply to a request sent at `asked`.
    pub fn new(quorum: Quorum, asked: Moment, left: Duration, drift: Drift) -> Self {
        let margin = drift.during(left) + Duration::from_millis(DRIFT_MARGIN_MS);
        Self { quorum, until: asked.after(left.saturating_sub(margin)) }
    }

    /// Takes a later read, answered by `now`, in which a member of the sighting lacked the lock. That is so whenever too
    /// many lacked it for it to be held.
    ///
    /// If the members and their data are still the same, and its record cannot have expired yet, it was deleted. So it
    /// does not matter at which moment each member was read.
    pub fn explain_absence(self, quorum: Quorum, now: Moment) -> Option<DeleteReason> {
        (quorum == self.quorum && now < self.until).then_some(DeleteReason::DeletedElsewhere(Premature(())))
    }
}

#[cfg(test)]
mod tests;
