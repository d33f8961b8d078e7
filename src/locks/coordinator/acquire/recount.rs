//! Counts an attempt's records again when a change of the members has voided its votes.
//!
//! A rival may have found those records on a quorum, and been refused. If they were withdrawn, its null would be false.
//! As for a renewal, the token holds the lock if a quorum of the new view has it.

use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::round::AcquireRound;
use super::{Attempt, KeyAttempt};
use crate::coordinator::keeping::repair::Repairable;
use crate::coordinator::retry::MembershipBackoff;
use crate::lock::SafetyBounds;

impl Attempt {
    /// Replaces the attempt's rounds with ones that are won, if a quorum has its record of every key.
    pub(crate) async fn recount(&mut self) {
        // Rivals take records that stay for longer to be a holder's.
        let rounds =
            timeout(SafetyBounds::PROMPT * 3 / 4, join_all(self.keys().map(|key| self.recount_key(key)))).await;
        let Some(rounds) = rounds.ok().and_then(|rounds| rounds.into_iter().collect::<Option<Vec<_>>>()) else {
            return;
        };

        for (key, round) in once(&mut self.key).chain(&mut self.more_keys).zip(rounds) {
            std::mem::replace(&mut key.round, round).close();
        }
    }

    async fn recount_key(&self, key: &KeyAttempt) -> Option<Arc<AcquireRound>> {
        let Self { coordinator, token, .. } = self;
        let lock =
            Repairable { coordinator: Arc::clone(coordinator), resource: key.resource.clone(), token: token.clone() };
        let window = key.round.window;
        let mut backoff = MembershipBackoff::default();

        while !key.round.took_over() {
            let read = lock.read();
            let found = read.answer(|found| found.clone()).await;
            let validity = window.validity(coordinator.clock.now())?;
            let keeping = found.keeping(Duration::from_millis(validity.as_millis()));

            if keeping.len() >= read.quorum.needed() && !window.is_overdue(coordinator.clock.now()) {
                return Some(key.round.recounted(read.quorum, keeping, coordinator.fence_clock()));
            }
            if found.is_gone()
                || !coordinator.explain((keeping, read.reasons())).is_transient()
                || !backoff.pause().await
            {
                break;
            }
        }
        None
    }
}
