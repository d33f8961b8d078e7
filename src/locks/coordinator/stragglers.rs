//! Decides how long a round waits for a minority. A contended command has many rounds, and each would wait in vain for
//! a *straggler*: a member that has become slow, or has just let a round time out.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use super::Coordinator;
use crate::limits::{PRIMARIES, REPAIR_DELAY, ROUND_MAX_DURATION};
use crate::lock::{Moment, NodeId, NodeSet};
use crate::primary::LockNode;

/// How long a member stays a straggler. That gives a probe the time to measure it.
const MEMORY: Duration = Duration::from_secs(3);

/// Times are in microseconds.
#[derive(Default)]
pub(super) struct Stragglers {
    /// Until when each member's timeout is remembered.
    until: [AtomicU64; PRIMARIES],
    any_until: AtomicU64,
}

impl Stragglers {
    /// Whether a recent round has gone without a member. Otherwise a first attempt needs no timer of its own.
    pub(super) fn exist(&self, now: Moment) -> bool {
        now.as_micros() < self.any_until.load(Ordering::Relaxed)
    }
}

impl Coordinator {
    /// Takes the members that have `answered` a round which `began` then.
    pub(super) fn note_stragglers(&self, began: Moment, answered: NodeSet) {
        let now = self.clock.now();
        let quorum = self.quorum();

        let until = now.after(MEMORY).as_micros();
        let has_timed_out = now.since(began) >= self.rules.node_timeout;

        for (id, node) in
            self.nodes(quorum).filter(|(id, _)| answered.len() >= quorum.needed() && !answered.contains(*id))
        {
            if has_timed_out {
                self.stragglers.until[id.index()].store(until, Ordering::Relaxed);
            }
            if has_timed_out || self.is_slow(node.as_ref()) {
                self.stragglers.any_until.store(until, Ordering::Relaxed);
            }
        }
    }

    /// Waits for `event` for `node_timeout_ms`, or only briefly if all but stragglers have `answered`.
    pub(crate) async fn within_timeout<F: Future + Unpin>(
        &self,
        event: &mut F,
        answered: impl Fn() -> NodeSet,
    ) -> Option<F::Output> {
        let began = self.clock.now();
        let first = self.rules.node_timeout.min(REPAIR_DELAY);
        if let Ok(output) = timeout(first, &mut *event).await {
            return Some(output);
        }

        let output = timeout(self.patience_with(answered()).saturating_sub(first), event).await.ok();
        self.note_stragglers(began, answered());
        output
    }

    /// Waits for `event`, unless a quorum has `answered` and the others take too long.
    pub(super) async fn without_stragglers<T>(
        &self,
        event: impl Future<Output = T>,
        answered: impl Fn() -> NodeSet,
    ) -> Option<T> {
        let mut event = pin!(event);
        loop {
            let output = self.within_timeout(&mut event, &answered).await;
            if output.is_some() || answered().len() >= self.quorum().needed() {
                return output;
            }
        }
    }

    fn patience_with(&self, answered: NodeSet) -> Duration {
        let quorum = self.quorum();
        let limit = self.rules.node_timeout;
        if answered.len() < quorum.needed() {
            return limit;
        }

        let patience = |(id, node): (NodeId, &Arc<dyn LockNode>)| {
            let has_timed_out =
                self.stragglers.until[id.index()].load(Ordering::Relaxed) > self.clock.now().as_micros();
            match node.last_round_trip() {
                _ if self.is_slow(node.as_ref()) => Duration::ZERO,
                round_trip if has_timed_out => limit.min(round_trip * 5 / 2),
                _ => limit,
            }
        };
        self.nodes(quorum).filter(|(id, _)| !answered.contains(*id)).map(patience).max().unwrap_or(limit)
    }

    /// A member that has become slower has too small a window, so that a request in a crowd takes two round trips.
    fn is_slow(&self, node: &dyn LockNode) -> bool {
        let limit = self.rules.node_timeout;
        node.last_round_trip() > limit.min(limit * 2 / 5 + node.shortest_round_trip())
    }

    /// Returns the usual round trip to the slowest member that answers in time, or that a quorum needs.
    pub(crate) fn round_trip(&self) -> Duration {
        let quorum = self.quorum();
        let rate = |node: &dyn LockNode, time| (time >= self.rules.node_timeout || self.is_slow(node), time);
        let mut times: Vec<_> =
            self.nodes(quorum).filter_map(|(_, node)| Some(rate(node.as_ref(), node.round_trip()?))).collect();
        times.sort_unstable();
        times.truncate(times.partition_point(|(is_slow, _)| !is_slow).max(quorum.needed()));

        // A probe that has outlasted the longest round has measured an outage.
        times.into_iter().map(|(_, time)| time).max().unwrap_or_default().min(ROUND_MAX_DURATION)
    }
}
