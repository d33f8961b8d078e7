//! Notices when a member begins to vote, or the members change.

use std::sync::Arc;

use tokio::sync::Notify;

use super::Primaries;
use crate::primary::shared_members::SharedMembers;

/// A subscription to those events.
#[derive(Debug)]
pub(crate) struct Returns {
    members: Arc<SharedMembers>,
    changed: Arc<Notify>,
    seen: u64,
}

impl Primaries {
    /// Returns `None` with `quarantine: off`.
    pub(crate) fn returns(&self) -> Option<Returns> {
        let members = self.all.first()?.settings.members.clone()?;
        Some(Returns { changed: members.subscribe(), members, seen: 0 })
    }
}

impl Returns {
    /// Waits for an event that has not been seen yet.
    pub(crate) async fn next(&mut self) {
        while self.members.returns() == self.seen {
            self.changed.notified().await;
        }
        self.catch_up();
    }

    pub(crate) fn catch_up(&mut self) {
        self.seen = self.members.returns();
    }
}
