//! Explains the coordinator's work: in the log, in metrics and in errors.

mod decisions;
pub(super) mod grants;
pub(super) mod history;
pub(crate) mod holds;
pub(super) mod lock_stats;
pub(super) mod no_quorum;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64};

use self::grants::Grants;
use self::history::History;
use self::lock_stats::LockStats;

pub(super) struct Reporting {
    /// The statistics by lock name pattern. Unset if no patterns are configured.
    stats: OnceLock<Box<LockStats>>,
    history: History,
    grants: Grants,
    /// The primaries' Unix time minus this proxy's clock, in wrapping microseconds, or 0 before it is read.
    unix_offset: AtomicU64,
    /// Whether `stats` or `history` has any pattern.
    is_observed: AtomicBool,
}

impl Reporting {
    pub(super) fn new(sender: u64) -> Self {
        Self {
            stats: OnceLock::new(),
            history: History::new(sender),
            grants: Grants::default(),
            unix_offset: AtomicU64::new(0),
            is_observed: AtomicBool::new(false),
        }
    }
}
