//! Requests without WAIT for a lock that has waiters, which they must not overtake.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::backoff::Backoff;
use crate::coordinator::acquire::Decided;
use crate::coordinator::acquire::contest::Contest;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::limits::RACE_MAX_DURATION;
use crate::lock::queue::{Obstacle, Rank};

/// The pauses between reads of a free lock that a waiter is expected to take.
const READ_BACKOFF: Backoff = Backoff::between(Duration::from_millis(1), Duration::from_millis(16));

impl Coordinator {
    /// A quick check of whether [`yield_to_others`](Self::yield_to_others) has anything to do.
    pub(crate) fn may_have_to_yield(&self, request: &AcquireRequest) -> bool {
        self.queues.knows_waiters() || self.reads_first(request)
    }

    /// Answers a request without WAIT if waiters are ahead of it, or if it is to read first and finds a holder. An owner
    /// still takes over its own lock. Otherwise returns the number of permits that its attempt must leave to waiters.
    /// `rank` is that of a waiter whose time is up.
    pub(crate) async fn yield_to_others(
        self: &Arc<Self>,
        request: &AcquireRequest,
        rank: Option<Rank>,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        let mut backoff = MembershipBackoff::default();
        loop {
            match self.yield_once(request, rank, client).await {
                Break(Decided::Unsettled(_, reason))
                    if reason.is_transient() && !client.has_left() && backoff.pause().await => {}
                outcome => return outcome,
            }
        }
    }

    async fn yield_once(
        self: &Arc<Self>,
        request: &AcquireRequest,
        rank: Option<Rank>,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        let access = request.kind.into();
        let has_waiters = self.obstacle(request, rank.unwrap_or(Rank::last(access))) != Obstacle::None;
        let may_take_over = has_waiters && request.successor().is_some() && rank.is_none();
        let rank = has_waiters.then(|| rank.unwrap_or_else(|| self.change_queues(|queues| queues.newcomer(access))));

        if may_take_over {
            self.admit(request, client).await?;
            match self.try_take_over(request, client).await {
                Decided::Held | Decided::Split(_) if !client.has_left() => {}
                decided => return Break(decided),
            }
        }

        let reserved = match rank {
            Some(rank) => self.yield_to_waiters(request, rank, client).await?,
            None => 0,
        };
        if request.kind.permits().is_none() && self.reads_first(request) && !self.meets_race(request, client) {
            self.vacancies(&mut Contest::new(self.clock.now()), request, client).await?;
        }

        // A client that has disconnected gets only one attempt.
        if may_take_over && client.has_left() { Break(Decided::Held) } else { Continue(reserved) }
    }

    /// Waits until it is known whether the earlier waiters leave the request anything.
    async fn yield_to_waiters(
        &self,
        request: &AcquireRequest,
        rank: Rank,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        let began = self.clock.now();
        let mut backoff = READ_BACKOFF;
        let mut was_pending = false;
        let mut contest = Contest::new(began);

        loop {
            let waited = self.clock.now().since(began);
            match self.obstacle(request, rank) {
                // Keep reading: an attempt would restart the time that proves an RMLOCK to be a holder.
                Obstacle::None if contest.awaits_proof => {
                    self.vacancies(&mut contest, request, client).await?;
                }
                // That attempt has probably won.
                Obstacle::None if was_pending => {
                    return self.vacancies(&mut contest, request, client).await.map_continue(|_| 0);
                }
                Obstacle::None => return Continue(0),
                Obstacle::Waiter(failure) => {
                    self.log_queue_answer(&request.resources, failure.as_ref());
                    return Break(failure.map_or(Decided::Held, Decided::no_quorum));
                }
                Obstacle::Pending if waited > 2 * self.rules.node_timeout => {
                    return Break(self.outcome_behind_slow_waiter());
                }
                Obstacle::Pending => was_pending = true,
                Obstacle::Unconfirmed(_) if waited > RACE_MAX_DURATION => {
                    return Break(Decided::no_quorum(NoQuorum::contended()));
                }
                Obstacle::Unconfirmed(ahead) => {
                    if self.vacancies(&mut contest, request, client).await? > ahead {
                        return Continue(ahead);
                    }
                    if self.queues.change(|queues| queues.confirm_waiter(&request.resources, rank, began)) {
                        return Break(Decided::Held);
                    }
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn obstacle(&self, request: &AcquireRequest, rank: Rank) -> Obstacle<NoQuorum> {
        self.queues.read(|queues| queues.obstacle(&request.resources, rank))
    }

    /// Reads for how many conflicting requests the lock has room, and refuses this one if it has none.
    async fn vacancies(
        &self,
        contest: &mut Contest,
        request: &AcquireRequest,
        client: &ClientPresence,
    ) -> ControlFlow<Decided, usize> {
        self.admit(request, client).await?;
        let vacancies = match request.kind.permits() {
            Some(permits) => self.unheld_permits(request.resource(), permits).await.unwrap_or(1),
            None => usize::from(!self.is_taken_in(contest, request).await),
        };
        if vacancies == 0 { Break(Decided::Held) } else { Continue(vacancies) }
    }

    /// If the primaries answer and have capacity, only the earlier waiter is in the way.
    fn outcome_behind_slow_waiter(&self) -> Decided {
        let reason = self.timeout_error();
        if self.can_admit_immediately() && reason.is_busy() { Decided::Held } else { Decided::no_quorum(reason) }
    }

    async fn admit(&self, request: &AcquireRequest, client: &ClientPresence) -> ControlFlow<Decided> {
        self.enter(client, &request.resources).await.map_or_else(|reason| Break(Decided::no_quorum(reason)), Continue)
    }
}
