//! Whether a waiter's ttl would outlast its attempt, as far as that can be known without one.
//!
//! An attempt that must fail still occupies the lock, and the front of its queue, for a round trip or two. So a waiter
//! whose ttl is below the round trip is *suspended*: it reserves nothing, and only reads. It waits for the end of a slow
//! spell, but not for primaries that have always been too far.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use crate::coordinator::reads::IsEnough;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator};
use crate::limits::{QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX, ROUND_MAX_DURATION};
use crate::lock::{NodeSet, Resource, Ttl};
use crate::primary::Voters;

/// For how long the round trip has exceeded a ttl.
#[derive(Clone, Copy, Debug)]
pub(super) enum Slowness {
    /// It was shorter once, and may be so again.
    Spell,
    /// Ever since this proxy started.
    Lasting,
}

impl Coordinator {
    /// Returns `Some` if no quorum would vote within this ttl, by the usual and the last probe. Members that are down are no
    /// such evidence.
    pub(super) fn slowness(&self, ttl: Ttl) -> Option<Slowness> {
        if ttl.as_duration() > ROUND_MAX_DURATION {
            return None;
        }

        let quorum = self.quorum();
        let limit = self.longest_attempt(ttl);
        let too_slow = || {
            self.nodes(quorum).filter(|(_, node)| {
                node.last_round_trip() >= limit && node.round_trip().is_some_and(|usual| usual >= limit)
            })
        };
        if too_slow().count() < quorum.blocking() {
            return None;
        }

        let too_far = too_slow().filter(|(_, node)| node.shortest_round_trip() >= limit);
        Some(if too_far.count() >= quorum.blocking() { Slowness::Lasting } else { Slowness::Spell })
    }

    /// After `pause`, reads the request's keys with exponential backoff. Returns true once a quorum has answered for each
    /// within the ttl, and false at the `deadline`.
    pub(super) async fn await_timely_read(
        &self,
        request: &AcquireRequest,
        client: &ClientPresence,
        mut pause: Duration,
        deadline: Instant,
    ) -> bool {
        loop {
            let read_at = Instant::now() + pause;
            if !pause.is_zero() && read_at >= deadline {
                sleep_until(deadline).await;
                return false;
            }
            sleep_until(read_at).await;

            if self.admit_until(client, &request.resources, deadline).await.is_ok() {
                let reads = request.resources.iter().map(|key| self.is_read_in_time(key, request.ttl));
                if !join_all(reads).await.contains(&false) {
                    return true;
                }
            }
            pause = (2 * pause).clamp(QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX);
        }
    }

    async fn is_read_in_time(&self, key: &Resource, ttl: Ttl) -> bool {
        let limit = self.longest_attempt(ttl);
        let began = self.clock.now();
        let has_quorum: IsEnough = |seen, quorum| seen.answered().len() >= quorum.needed();
        let read = self.read_records_within(key, has_quorum, Voters::Sound, NodeSet::EMPTY, limit);

        let is_answered = read.answer(|records| has_quorum(&records.inspect, read.quorum)).await;
        is_answered && self.clock.now().since(began) < limit
    }

    fn longest_attempt(&self, ttl: Ttl) -> Duration {
        ttl.attempt_timeout(self.late_timeout(), self.rules.drift)
    }
}
