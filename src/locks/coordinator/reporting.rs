//! Explains the coordinator's work: in the log, in metrics and in errors.

mod decisions;
pub(super) mod history;
pub(crate) mod holds;
pub(super) mod lock_stats;
pub(super) mod no_quorum;
pub(super) mod owned;

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use self::history::History;
use self::lock_stats::LockStats;
use self::owned::OwnedGrants;

pub(super) struct Reporting {
    /// The statistics by lock name pattern. Unset if no patterns are configured.
    stats: OnceLock<Box<LockStats>>,
    history: History,
    owned: OwnedGrants,
    /// Whether `stats` or `history` has any pattern.
    is_observed: AtomicBool,
}

impl Reporting {
    pub(super) fn new(sender: u64) -> Self {
        Self {
            stats: OnceLock::new(),
            history: History::new(sender),
            owned: OwnedGrants::default(),
            is_observed: AtomicBool::new(false),
        }
    }
}
