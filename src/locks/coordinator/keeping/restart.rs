//! Checks that every held lock is on all members before a primary is restarted.
//!
//! It repairs those that are not, since their own proxy may have died, and their next renewal may be minutes away.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::repair::Repairable;
use crate::coordinator::Coordinator;
use crate::limits::{CHECKED_LOCKS, REPAIR_DELAY, RESCUE_TIME};
use crate::lock::{NodeSet, RepairStep};
use crate::log::text;
use crate::set::Primaries;
use crate::set::health::{Cause, Obstacle};

const LOG_TARGET: &str = "redlock_proxy::coordinator::restart";
const LOGGED_LOCKS: usize = 10;

impl Coordinator {
    /// `RPRIMARIES CHECK`: returns the obstacles to a restart.
    pub async fn check_restart(self: &Arc<Self>, primaries: &Primaries) -> Vec<Obstacle> {
        let obstacles = primaries.rehearse().await;
        let repairable = |(resource, token)| Repairable { coordinator: Arc::clone(self), resource, token };
        let mut locks: Vec<_> = primaries.uneven_records().into_iter().map(repairable).collect();
        if locks.is_empty() || obstacles.iter().any(|obstacle| obstacle.cause == Cause::FewVotes) {
            return obstacles;
        }

        let mut give_up = None;
        while !locks.is_empty() && give_up.is_none_or(|at| self.clock.now() < at) {
            // Most were only taken or released during the scan, or are being repaired already.
            sleep(3 * REPAIR_DELAY).await;
            let checks = stream::iter(locks).map(repair_if_needed).buffered(CHECKED_LOCKS);
            locks = checks.filter_map(std::future::ready).collect().await;
            give_up.get_or_insert(self.clock.now().after(RESCUE_TIME));
        }

        let mut obstacles = primaries.judge(false).obstacles;
        if !locks.is_empty() {
            obstacles.push(report(&locks));
        }
        obstacles
    }
}

/// Returns the lock if it may be held, and a member lacks it.
async fn repair_if_needed(lock: Repairable) -> Option<Repairable> {
    lock.take_turn().await;
    let found = lock.ask(NodeSet::ALL, RepairStep::Read, 0).await;
    let is_missing = found.is_obstructed() || !found.vacant().is_empty();
    if !is_missing || found.may_be_held_for().is_none() {
        return None;
    }

    if found.held_for().is_some() {
        lock.clone().repair(found.vacant(), None);
    } else {
        lock.clone().rescue();
    }
    Some(lock)
}

/// Every user may read an obstacle, so only the log names the locks.
fn report(locks: &[Repairable]) -> Obstacle {
    for lock in locks.iter().take(LOGGED_LOCKS) {
        tracing::warn!(target: LOG_TARGET, key = text(lock.resource.lock_name()), "this lock is not on all members yet");
    }

    let count = locks.len();
    Cause::Unrepaired.because(format!(
        "some held locks ({count}, named in the proxy's log) are not on all members; wait until they are repaired or released"
    ))
}
