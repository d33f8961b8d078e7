//! Requests without WAIT for a lock that has waiters, which they must not overtake.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::order::Outcome;
use crate::backoff::Backoff;
use crate::coordinator::acquire::Decided;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::limits::RACE_MAX_DURATION;
use crate::lock::{Listed, LockKind, Moment};

/// The pauses between reads of a free lock that another proxy's waiter is expected to take.
const READ_BACKOFF: Backoff = Backoff::between(Duration::from_millis(1), Duration::from_millis(16));

impl Coordinator {
    /// A quick check of whether [`yield_to_others`](Self::yield_to_others) has anything to do.
    pub(crate) fn may_have_to_yield(&self, request: &AcquireRequest) -> bool {
        self.queues.knows_waiters() || self.reads_first(request)
    }

    /// Answers a request without WAIT if waiters are ahead of it, or if it is to read first and finds a holder. An owner
    /// still takes over its own lock. Otherwise returns the number of permits that its attempt must leave to waiters.
    pub(crate) async fn yield_to_others(
        self: &Arc<Self>,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        let mut backoff = MembershipBackoff::default();
        loop {
            match self.yield_once(request, client).await {
                Break(Decided::Unsettled(_, reason))
                    if reason.is_transient() && !client.has_left() && backoff.pause().await => {}
                outcome => return outcome,
            }
        }
    }

    async fn yield_once(
        self: &Arc<Self>,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        let (resources, began) = (&request.resources, self.clock.now());
        let has_local = self.queues.has_waiters(resources);
        let remote = self.queues.newcomer_behind_others(request, || self.median_clock());
        let may_take_over = request.successor().is_some() && (has_local || remote.is_some());
        if may_take_over {
            self.admit(request, client).await?;
            match self.try_take_over(request, client).await {
                Decided::Held | Decided::Split(_) if !client.has_left() => {}
                decided => return Break(decided),
            }
        }
        let may_share = |outcome: &Outcome| {
            request.kind.is_shared() && *outcome == Outcome::Shared && !self.queues.has_exclusive(resources)
        };
        if has_local && let Some(outcome) = self.outcome_of_queues(resources).await.filter(|it| !may_share(it)) {
            self.log_queue_answer(resources, &outcome);
            return Break(outcome.into());
        }
        if request.kind.is_shared() && self.queues.has_older_writer_before(resources, u64::MAX) {
            return Break(Decided::Held);
        }
        let reserved = match remote {
            Some(newcomer) => self.yield_to_proxies(request, (newcomer, began), client).await?,
            None => 0,
        };
        if request.kind.permits().is_none() && self.reads_first(request) {
            self.admit(request, client).await?;
            if self.is_taken(request).await {
                return Break(Decided::Held);
            }
        }
        // A client that has disconnected gets only one attempt.
        if may_take_over && client.has_left() { Break(Decided::Held) } else { Continue(reserved) }
    }

    /// Reads the lock for as long as other proxies seem to have waiters ahead of a request. Their notices alone are no
    /// reason for null, since the waiters may have left, or their proxy may have died.
    pub(super) async fn yield_to_proxies(
        &self,
        request: &AcquireRequest,
        (listed, began): (Listed, Moment),
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        // Readers that keep a writer waiting count as holders for a reader too.
        let exclusive = AcquireRequest { kind: LockKind::Exclusive, ..request.clone() };
        let (mut backoff, deadline) = (READ_BACKOFF, self.clock.now().after(RACE_MAX_DURATION));
        loop {
            let ahead = self.queues.ahead_of(&request.resources, listed);
            if ahead == 0 {
                return Continue(0);
            }
            self.admit(request, client).await?;
            let vacancies = match request.kind.permits() {
                Some(permits) => self.unheld_permits(request.resource(), permits).await.unwrap_or(1),
                None => usize::from(!self.is_taken(&exclusive).await),
            };
            if vacancies > ahead {
                return Continue(ahead);
            }
            if vacancies == 0 || self.queues.confirm_waiters(&request.resources, (listed, began), self.round_trip()) {
                return Break(Decided::Held);
            }
            if self.clock.now() > deadline {
                return Break(Decided::no_quorum(NoQuorum::contended()));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn admit(&self, request: &AcquireRequest, client: &ClientPresence) -> ControlFlow<Decided> {
        self.enter(client, &request.resources).await.map_or_else(|reason| Break(Decided::no_quorum(reason)), Continue)
    }
}
