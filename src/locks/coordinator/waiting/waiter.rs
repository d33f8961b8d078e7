//! Takes the steps that the queues give one waiter, and reports what they find.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until, timeout};

use super::Waited;
use super::findings::{Finding, exit_with, refusals};
use super::queues::Position;
use super::suspension::Slowness;
use crate::coordinator::acquire::contest::{Contest, Rounds};
use crate::coordinator::acquire::{Attempt, AttemptOptions, Decided};
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::limits::{QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX, ROUND_MAX_DURATION};
use crate::lock::queue::{Exit, HeldBy, JoinError, Step};
use crate::lock::{AcquireVerdict, Outlook};

/// How often the pause of a suspended waiter doubles. Reads cannot foresee every failure, and the attempts of a crowd
/// that keeps failing must leave the lock to others.
const SUSPENSION_DOUBLINGS: u8 = 5;

/// Its future is kept small, since thousands may be pending: every step but sleeping is boxed.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts about its rounds so far")]
pub(super) struct Waiter<'a> {
    coordinator: &'a Arc<Coordinator>,
    position: Position<'a>,
    request: &'a mut AcquireRequest,
    client: &'a ClientPresence,
    arrived: Instant,
    deadline: Instant,
    /// Whether it has neither queued nor attempted. Like a request without WAIT, it then attempts even if it is cancelled.
    is_first: bool,
    /// Whether its owner may already hold the lock, for all that the rounds so far have shown.
    may_hold: bool,
    has_met_holder: bool,
    /// Whether its last attempt has failed where another request might have succeeded.
    has_failed_alone: bool,
    /// How often failed attempts have suspended it, up to [`SUSPENSION_DOUBLINGS`].
    suspensions: u8,
    contest: Option<Box<Contest>>,
    backoff: Option<Box<MembershipBackoff>>,
}

/// Why an attempt has had no quorum.
#[derive(Clone, Copy)]
enum Cause {
    /// A change of the members, which takes a few round trips.
    Transient,
    /// Any request would fail. So the queue passes the error on to the others, and spares the primaries their attempts.
    Outage,
    /// Its ttl has ended before the grant. Other requests may succeed.
    Ttl,
    /// Likewise, for its fencing number, its take-over or one of its keys.
    Request,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        coordinator: &'a Arc<Coordinator>,
        position: Position<'a>,
        request: &'a mut AcquireRequest,
        client: &'a ClientPresence,
    ) -> Self {
        let arrived = Instant::now();
        Self {
            coordinator,
            position,
            client,
            arrived,
            deadline: arrived + request.wait,
            is_first: true,
            may_hold: request.successor().is_some(),
            has_met_holder: false,
            has_failed_alone: false,
            suspensions: 0,
            contest: None,
            backoff: None,
            request,
        }
    }

    pub(super) async fn run(&mut self) -> Waited {
        if let Some(slowness) = self.coordinator.slowness(self.request.ttl)
            && let Break(waited) = Box::pin(self.check_ttl(slowness)).await
        {
            return waited;
        }

        let mut was_admitted = false;
        loop {
            if !self.is_first && self.client.is_wait_cancelled() {
                return Waited::Abandoned;
            }
            if !self.is_first && Instant::now() >= self.deadline {
                return Box::pin(self.time_out()).await;
            }

            let is_admitted = std::mem::take(&mut was_admitted) || self.coordinator.can_admit_immediately();
            let next = match self.coordinator.queues.change(|queues| queues.poll_step(self.position.id, is_admitted)) {
                step if step.uses_primaries() && !is_admitted => {
                    was_admitted = true;
                    Box::pin(self.enter()).await
                }
                Step::Read => Box::pin(self.read()).await,
                Step::Poll(_)
                    if self.request.kind.permits().is_none() && self.coordinator.reads_first(self.request) =>
                {
                    Box::pin(self.read()).await
                }
                // An attempt that fails on one key occupies the others, and a crowd's attempts would never leave them free.
                Step::Attempt(_) if self.request.is_multi_key() && self.coordinator.reads_first(self.request) => {
                    Box::pin(self.read()).await
                }
                Step::Attempt(reserved) | Step::Poll(reserved) => Box::pin(self.attempt(reserved)).await,
                Step::TakeOver => Box::pin(self.take_over()).await,
                Step::Pause if self.is_first => {
                    self.position.handle.woken.notified().await;
                    Continue(())
                }
                Step::Sleep | Step::Pause => self.sleep().await,
                Step::Closed => Break(Waited::Rejected(JoinError::Closed)),
            };
            if let Break(waited) = next {
                return waited;
            }
        }
    }

    async fn sleep(&mut self) -> ControlFlow<Waited> {
        self.is_first = false;
        if self.may_hold {
            Box::pin(self.take_over()).await?;
        }

        let until = if self.may_hold { self.deadline.min(Instant::now() + QUEUE_RETRY_MAX) } else { self.deadline };
        tokio::select! {
            biased;
            () = self.position.handle.woken.notified() => {}
            () = self.client.wait_cancelled() => {}
            () = sleep_until(until) => {}
        }
        Continue(())
    }

    /// Waits out a slow spell, and ends a wait that is hopeless. The probes may be outdated, so one read decides.
    async fn check_ttl(&mut self, slowness: Slowness) -> ControlFlow<Waited> {
        let deadline = match slowness {
            Slowness::Spell => self.deadline,
            Slowness::Lasting => Instant::now(),
        };
        self.suspend(Duration::ZERO, deadline).await
    }

    /// Handles a failure that other requests need not share.
    async fn fail_alone(&mut self, cause: Cause, reason: NoQuorum, is_repeated: bool) -> ControlFlow<Waited> {
        // Once may be a stall of this process.
        if !is_repeated && self.suspensions == 0 {
            self.has_failed_alone = true;
            self.report(self.for_each_key(Finding::Free));
            return Continue(());
        }

        match cause {
            // No read foresees the end of the delay that follows a clock step.
            Cause::Ttl if self.coordinator.set.grant_delay().is_some() => {
                Break(self.fail(NoQuorum::ttl_too_short(self.request.ttl)))
            }
            Cause::Ttl => {
                self.report(self.for_each_key(Finding::Free));
                self.suspensions = (self.suspensions + 1).min(SUSPENSION_DOUBLINGS);
                self.suspend(QUEUE_RETRY_FIRST * (1 << self.suspensions), self.deadline).await
            }
            _ => Break(self.fail(reason)),
        }
    }

    /// Waits outside the queue for `pause`, and then until its ttl suffices. It fails if that takes until `deadline`.
    async fn suspend(&mut self, pause: Duration, deadline: Instant) -> ControlFlow<Waited> {
        let Self { coordinator, client, .. } = *self;
        let id = self.position.id;
        coordinator.queues.change(|queues| queues.suspend(id));

        let is_closed = async {
            while !coordinator.queues.is_closed() {
                self.position.handle.woken.notified().await;
            }
        };
        let has_recovered = tokio::select! {
            biased;
            () = client.wait_cancelled() => return Break(Waited::Abandoned),
            () = is_closed => return Break(Waited::Rejected(JoinError::Closed)),
            has_recovered = coordinator.await_timely_read(self.request, client, pause, deadline) => has_recovered,
        };
        if !has_recovered {
            return Break(self.fail(NoQuorum::ttl_too_short(self.request.ttl)));
        }

        coordinator.change_queues(|queues| queues.resume(id));
        Continue(())
    }

    /// An owner never waits for its own lock.
    async fn take_over(&mut self) -> ControlFlow<Waited> {
        match self.coordinator.take_over_if_held(self.request, self.client, self.deadline).await {
            Some(Decided::Granted(attempt)) => {
                self.position.leave(&Exit::TookOver);
                return Break(Waited::Won(attempt));
            }
            Some(Decided::Held) if self.request.kind.permits().is_none() => self.meet_holder(),
            decided => self.may_hold = matches!(decided, Some(Decided::Unsettled(..))),
        }
        Continue(())
    }

    /// Waits until the primaries have capacity.
    async fn enter(&mut self) -> ControlFlow<Waited> {
        let Self { coordinator, client, .. } = *self;
        let resources = self.request.resources.clone();
        // Without a reason for null, a short wait has the patience of a request without WAIT.
        let patience = if self.has_reason() { Duration::ZERO } else { coordinator.rules.node_timeout };
        let deadline = self.deadline.max(self.arrived + patience);
        let mut entering = pin!(coordinator.admit_until(client, &resources, deadline));
        let entered = loop {
            tokio::select! {
                biased;
                entered = &mut entering => break entered,
                () = client.wait_cancelled(), if !self.is_first => return Break(Waited::Abandoned),
                () = client.wait_cancelled() => break coordinator.enter(client, &resources).await,
                () = self.position.handle.woken.notified() => if coordinator.queues.is_closed() {
                    return Break(Waited::Rejected(JoinError::Closed));
                },
            }
        };

        match entered {
            Ok(()) => Continue(()),
            Err(_) if self.has_reason() => Break(self.time_out().await),
            Err(reason) => Break(Waited::Expired(Some(reason))),
        }
    }

    async fn read(&mut self) -> ControlFlow<Waited> {
        self.is_first = false;
        self.report(self.coordinator.read_findings(self.request).await);
        Continue(())
    }

    async fn attempt(&mut self, reserved: usize) -> ControlFlow<Waited> {
        // The set may have become young during the wait, and shorter requests may be behind this one.
        if let Err(reason) = self.coordinator.check_age(self.request.ttl) {
            return Break(self.fail(reason));
        }

        let is_first = std::mem::take(&mut self.is_first);
        self.request.wait = self.coordinator.patience_until(self.deadline);
        let (decided, rounds) = tokio::select! {
            biased;
            tried = self.run_rounds(is_first, reserved) => tried,
            () = self.client.wait_cancelled(), if !is_first => return Break(Waited::Abandoned),
        };

        let had_failed_alone = std::mem::take(&mut self.has_failed_alone);
        let findings = match decided {
            Decided::Granted(attempt) => return Break(self.win(attempt)),
            Decided::Unsettled(verdict, reason) => match Box::pin(self.cause(verdict, &reason, &rounds)).await {
                Cause::Transient => self.for_each_key(Finding::Free),
                Cause::Outage => self.for_each_key(Finding::Failed(reason)),
                cause => return Box::pin(self.fail_alone(cause, reason, had_failed_alone)).await,
            },
            Decided::Split(_) if !rounds.iter().any(|round| round.is_held()) => Box::pin(self.settle(&rounds)).await,
            refused => {
                // The waiters ahead may be gone, and a rival on a quorum may yet fail on another key.
                self.has_met_holder |= reserved == 0 && matches!(refused, Decided::Held);
                self.may_hold = false;
                self.contest = None;
                self.backoff = None;
                if rounds.is_empty() {
                    self.for_each_key(Finding::Held { by: Some(HeldBy::Permits), expiry: None })
                } else {
                    refusals(&rounds)
                }
            }
        };
        self.report(findings);
        Continue(())
    }

    /// Also returns the votes on each key, except for a permit.
    async fn run_rounds(&self, is_first: bool, reserved: usize) -> (Decided, Rounds) {
        let Self { coordinator, request, client, .. } = self;
        if let Some(permits) = request.kind.permits() {
            let decided = Box::pin(coordinator.acquire_permit(request, (permits, reserved), is_first, client)).await;
            return (decided, Rounds::default());
        }

        let attempt = coordinator.start_attempt(request, AttemptOptions { is_first, wants_ttl: true });
        let rounds = attempt.rounds();
        (coordinator.decide_late(attempt, client).await, rounds)
    }

    /// Waits after a split vote until the race has a winner, or it is time for another attempt.
    async fn settle(&mut self, rounds: &Rounds) -> Vec<Finding> {
        let mut contest = self.contest.take().unwrap_or_else(|| Box::new(Contest::new(rounds[0].window.started)));
        let settled = tokio::select! {
            biased;
            () = self.client.wait_cancelled() => None,
            settled = self.coordinator.settle(&mut contest, self.request, rounds, self.client) => settled,
            () = sleep_until(self.deadline), if self.has_reason() => None,
        };

        match settled {
            None => {
                contest.leave();
                self.contest = Some(contest);
                return self.for_each_key(Finding::Free);
            }
            Some(Decided::Held) => self.meet_holder(),
            Some(_) => {}
        }
        refusals(rounds)
    }

    async fn cause(&mut self, verdict: AcquireVerdict, reason: &NoQuorum, rounds: &Rounds) -> Cause {
        if reason.is_transient() && self.backoff.get_or_insert_default().pause().await {
            return Cause::Transient;
        }

        match (verdict, reason.outlook()) {
            (AcquireVerdict::TooLate, _) if self.request.ttl.as_duration() <= ROUND_MAX_DURATION => Cause::Ttl,
            (AcquireVerdict::TooLate, _) => Cause::Request,
            (_, Outlook::Stall) if self.is_ttl_too_short().await => Cause::Ttl,
            (_, Outlook::Outage | Outlook::Lasting) if self.has_quorum_answered(rounds).await => Cause::Request,
            _ => Cause::Outage,
        }
    }

    /// Whether the votes have timed out only because an attempt awaits none beyond its ttl.
    async fn is_ttl_too_short(&self) -> bool {
        let Self { coordinator, request, .. } = self;
        let patience = coordinator.vote_timeout(request);
        let ttl = request.ttl.as_duration();
        if patience <= coordinator.round_trip() && ttl <= ROUND_MAX_DURATION {
            return true;
        }

        // The read waits for as long as a request with a longer ttl would.
        patience < coordinator.rules.node_timeout
            && coordinator.read_holder(request.resource(), request.kind.into()).await.is_ok()
    }

    /// Whether a quorum has voted on any of the keys.
    async fn has_quorum_answered(&self, rounds: &Rounds) -> bool {
        // The first key that fails decides the attempt.
        let _ = timeout(self.coordinator.round_trip(), join_all(rounds.iter().map(|round| round.complete()))).await;
        rounds.iter().any(|round| round.report().0.len() >= round.quorum.needed())
    }

    /// If it is overdue, or has no reason for null so far, it ends as a request without WAIT would in its place.
    async fn time_out(&mut self) -> Waited {
        let id = self.position.id;
        let (failure, rank) = self.coordinator.queues.read(|queues| (queues.failure(id), queues.rank(id)));

        if failure.is_some() {
            return self.expire(failure);
        }

        let has_reason = self.has_reason();
        let is_overdue = self.coordinator.can_admit_immediately()
            && self.coordinator.queues.change(|queues| queues.handle_deadline(id));
        if has_reason && (!is_overdue || self.finds_key_held().await) {
            return self.expire(None);
        }

        self.request.wait = Duration::ZERO;
        match self.coordinator.contend(self.request, rank, self.client).await {
            Decided::Granted(attempt) => self.win(attempt),
            Decided::Held | Decided::Split(_) => self.expire(None),
            Decided::Unsettled(_, reason) => self.expire((!has_reason).then_some(reason)),
        }
    }

    /// Reads the keys of a waiter for several. The queues learn which of them it has kept free in vain.
    async fn finds_key_held(&self) -> bool {
        if !self.request.is_multi_key() {
            return false;
        }

        let findings = self.coordinator.read_findings(self.request).await;
        self.coordinator.queues.change(|queues| queues.handle_last_findings(self.position.id, &findings))
    }

    fn expire(&mut self, failure: Option<NoQuorum>) -> Waited {
        self.position.leave(&Exit::TimedOut);
        Waited::Expired(failure)
    }

    fn fail(&mut self, reason: NoQuorum) -> Waited {
        self.position.leave(&Exit::Failed);
        Waited::Expired(Some(reason))
    }

    fn win(&mut self, attempt: Attempt) -> Waited {
        self.position.leave(&exit_with(&attempt, self.request, self.coordinator.clock.now()));
        Waited::Won(attempt)
    }

    fn meet_holder(&mut self) {
        self.has_met_holder = true;
        self.may_hold = false;
    }

    /// Whether null would be true.
    fn has_reason(&self) -> bool {
        self.has_met_holder || self.coordinator.queues.read(|queues| queues.has_met_waiter(self.position.id))
    }

    fn for_each_key(&self, finding: Finding) -> Vec<Finding> {
        vec![finding; self.request.resources.len()]
    }

    fn report(&self, findings: Vec<Finding>) {
        self.coordinator.queues.change(|queues| queues.handle_findings(self.position.id, findings));
    }
}
