//! The waiter at the head of this proxy's queue: when it makes an attempt.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::order::{HeldBy, LastAttempt, Outcome, SeenHolder};
use super::outsiders::{BLIND_PAUSE, BlockedWriterNotice};
use super::queues::{JoinError, QueuePosition, Turn};
use super::{Waited, Waiter};
use crate::backoff::Backoff;
use crate::coordinator::acquire::contest::Contest;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::acquire::{Attempt, AttemptOptions, Decided};
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{ClientPresence, Coordinator, NoQuorum};
use crate::limits::{QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX};
use crate::lock::{Forecast, Moment, Permits, RaceStep, Token};

const POLL_BACKOFF: Backoff = Backoff::between(QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX);

/// The allowance, beyond the round trips, for the answer to a notice, and before a slow first attempt is announced.
const NOTICE_MARGIN: Duration = Duration::from_millis(20);

/// The longest pause, beyond the round trips, of a waiter whose time is up, but whose null would not be true yet.
const OVERDUE_POLL: Duration = Duration::from_millis(50);

/// Margin for rounding: a record with a remaining ttl of 1 ms may live for that whole millisecond.
const EXPIRY_ROUNDING: Duration = Duration::from_millis(1);

/// Upper bound of the first random delay for a multi-key waiter that was woken and then refused, probably because it
/// collided with another woken waiter. It doubles with every attempt.
const COLLISION_BACKOFF: Duration = Duration::from_millis(1);

/// Why the waiter at the head of a queue stops sleeping between attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeReason {
    /// The waiter was woken because a release of one of its locks was reported.
    Woken,
    /// The holder's records should have expired.
    Expiry,
    /// It is time to poll, or to retry a split vote.
    Due,
}

/// Why the head makes no further attempt.
enum Stop {
    Won(Attempt, Moment),
    TookOver(Attempt),
    Ended(Waited),
    /// An earlier waiter has retried and regained its position, or this one must move.
    Overtaken,
}

/// The reason why a waiter stops being the head of a queue.
pub(super) enum HeadOutcome<'a> {
    /// The request has finished waiting, with this result.
    Finished(Waited),
    /// Another waiter has become the head of the queue, and this one goes on waiting at the given position.
    Overtaken(QueuePosition<'a>),
}

/// A waiter that is the head of each of its queues. It makes attempts until it acquires the lock or times out.
///
/// After a refusal it sleeps until the lock may be free: a release through this proxy or reported by another one, or
/// the expiry of the holder's records. It also polls, because other proxies' notices can be lost and Redlock libraries
/// send none. The next head continues from the queue's last result instead of querying the primaries again. If an
/// earlier waiter retries and regains its position, the head waits behind it.
pub(super) struct HeadWaiter<'a, 'c> {
    coordinator: &'a Arc<Coordinator>,
    position: QueuePosition<'a>,
    waiter: &'c mut Waiter,
    client: &'c ClientPresence,
    deadline: Instant,
    began: Moment,
    progress: Progress,
    /// Whether null would be true: the waiter has seen a holder, or an earlier waiter. Until then it does not time out.
    has_reason: bool,
    /// The queue's last attempt, and the latest time for the next one.
    known: Option<(LastAttempt, Moment)>,
    poll_backoff: Backoff,
    /// Whether the lock has changed hands without a notice. It is then free only for moments, so polls stay frequent.
    is_bypassed: bool,
    contest: Contest,
    /// The backoff for retrying attempts that failed because the set of primaries is changing.
    membership_backoff: MembershipBackoff,
    /// The backoff for a waiter that was woken and then refused, which suggests that waiters with overlapping keys were
    /// woken at the same time. `None` until that happens.
    collision_backoff: Option<Backoff>,
    /// A guard that tells older proxies that shared holders are blocking this exclusive waiter, so that they grant no
    /// new shared locks. `None` until the waiter has been blocked in that way.
    blocked_notice: Option<BlockedWriterNotice<'a>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The waiter never had to queue. Cancelling the wait does not cancel its first attempt, since a request without
    /// WAIT would have made it too.
    Arrived,
    Queued,
    /// The queue's last attempt is its own.
    Tried,
}

impl<'a, 'c> HeadWaiter<'a, 'c> {
    pub(super) fn new(
        coordinator: &'a Arc<Coordinator>,
        position: QueuePosition<'a>,
        waiter: &'c mut Waiter,
        client: &'c ClientPresence,
        deadline: Instant,
        was_head_on_arrival: bool,
    ) -> Self {
        let began = coordinator.clock.now();
        Self {
            coordinator,
            position,
            waiter,
            client,
            deadline,
            began,
            progress: if was_head_on_arrival { Progress::Arrived } else { Progress::Queued },
            has_reason: !was_head_on_arrival || coordinator.rules.limits_attempts(),
            known: None,
            poll_backoff: POLL_BACKOFF,
            is_bypassed: false,
            contest: Contest::new(began),
            membership_backoff: MembershipBackoff::default(),
            collision_backoff: None,
            blocked_notice: None,
        }
    }

    pub(super) async fn run(mut self) -> HeadOutcome<'a> {
        // Consecutive readers acquire the lock together, without waiting for a release.
        let last = self.position.queue_state().last;
        if let Some(last) = last.filter(|last| last.outcome != Outcome::Shared || !self.waiter.request.kind.is_shared())
        {
            let retry_at = last.tried_at.after(self.first_poll());
            self.known = Some((last, retry_at));
        } else if self.position.may_be_unaware() {
            // The first proxy in the queue, if there is one, answers with all that it knows.
            self.position.announce();
            let _ = timeout(2 * self.coordinator.round_trip() + NOTICE_MARGIN, self.client.wait_cancelled()).await;
        }
        let stop = loop {
            if let Break(stop) = self.take_turn().await {
                break stop;
            }
        };
        HeadOutcome::Finished(match stop {
            Stop::Won(attempt, tried_at) => {
                self.won(tried_at);
                Waited::Won(attempt)
            }
            Stop::TookOver(attempt) => {
                self.position.served();
                Waited::Won(attempt)
            }
            Stop::Ended(waited) => waited,
            Stop::Overtaken => return HeadOutcome::Overtaken(self.position),
        })
    }

    /// Waits until the lock may be free for this waiter, and makes one attempt.
    async fn take_turn(&mut self) -> ControlFlow<Stop> {
        if self.reserved().is_none() {
            Box::pin(self.wait_behind_proxies()).await?;
        }
        let reason = match &self.known {
            Some((last, retry_at)) => Some(self.sleep_until_woken(last, *retry_at).await?),
            None => None,
        };
        self.yield_to_outsiders().await;
        if reason == Some(WakeReason::Woken) {
            (self.poll_backoff, self.is_bypassed) = (POLL_BACKOFF, false);
            self.back_off_after_collision().await;
        }
        self.enter().await?;
        let request = &self.waiter.request;
        let is_poll = reason == Some(WakeReason::Due) && self.progress == Progress::Tried && !self.is_bypassed;
        let reads = is_poll && self.coordinator.reads_first(request);
        let is_taken = reads && Box::pin(self.coordinator.is_taken(request)).await;
        if self.progress != Progress::Arrived && self.client.is_wait_cancelled() {
            return Break(Stop::Ended(Waited::Abandoned));
        }
        if is_taken {
            let delay = self.on_refusal(None);
            self.record(Outcome::Refused, self.coordinator.clock.now(), delay);
            return Continue(());
        }
        let Some(reserved) = self.reserved() else { return Continue(()) };
        if !self.position.begin() {
            return Break(Stop::Overtaken);
        }
        let (tried_at, holder) = (self.coordinator.clock.now(), self.waiter.estimate.holder());
        let tried = match self.attempt(tried_at, reserved).await? {
            Decided::Granted(attempt) => return Break(Stop::Won(attempt, tried_at)),
            failed => failed,
        };
        self.position.announce();
        let holders = holder.zip(self.waiter.estimate.holder()).filter(|_| is_poll);
        self.is_bypassed |= holders.is_some_and(|(before, now)| Token::grant_in(&before) != Token::grant_in(&now));
        let (outcome, delay) = Box::pin(self.on_failure(tried, reason)).await;
        self.record(outcome, tried_at, delay);
        Continue(())
    }

    /// Returns the number of permits to leave to earlier waiters of other proxies, or `None` if they need the whole lock.
    fn reserved(&self) -> Option<usize> {
        Some(self.position.ahead())
            .filter(|ahead| *ahead < self.waiter.request.kind.permits().map_or(1, Permits::count))
    }

    /// Waits for the earlier waiters of other proxies, without a request to the primaries.
    async fn wait_behind_proxies(&mut self) -> ControlFlow<Stop> {
        let coordinator = self.coordinator;
        let last = LastAttempt { outcome: Outcome::Refused, tried_at: coordinator.clock.now(), free_at: None };
        self.position.announce();
        self.position.end(&last);
        self.waiter.request.resources.iter().for_each(|resource| coordinator.queues.set_holder(resource, None));
        self.progress = Progress::Queued;
        let mut wait_cancelled = pin!(self.client.wait_cancelled());
        while self.reserved().is_none() {
            self.check_turn()?;
            if self.waiter.may_hold
                && !self.client.is_wait_cancelled()
                && let Some(won) = coordinator.take_over_if_held(self.waiter, self.client, self.deadline).await
            {
                return Break(Stop::TookOver(won));
            }
            if Instant::now() >= self.deadline {
                return self.time_out_behind_proxies().await;
            }
            let until = if self.waiter.may_hold { Instant::now() + QUEUE_RETRY_MAX } else { self.deadline };
            tokio::select! {
                biased;
                () = &mut wait_cancelled => return Break(Stop::Ended(Waited::Abandoned)),
                () = self.position.notified() => {}
                () = sleep_until(until.min(self.deadline)) => {}
            }
        }
        self.known = Some((last, coordinator.clock.now().after(self.first_poll())));
        Continue(())
    }

    /// Ends the wait as a request without WAIT would end, since the waiters ahead may be gone.
    async fn time_out_behind_proxies(&mut self) -> ControlFlow<Stop> {
        let waiter = (self.position.listed(), self.began);
        if !self.has_reason {
            match self.coordinator.yield_to_proxies(&self.waiter.request, waiter, self.client).await {
                Continue(_) => {
                    self.known = None;
                    return Continue(());
                }
                Break(Decided::Unsettled(_, reason)) => return expired(Outcome::NoQuorum(reason)),
                Break(_) => {}
            }
        }
        expired(Outcome::Refused)
    }

    fn check_turn(&self) -> ControlFlow<Stop> {
        match self.position.turn() {
            Turn::Head => Continue(()),
            Turn::Queued | Turn::Moved => Break(Stop::Overtaken),
            Turn::Closed => Break(Stop::Ended(Waited::Rejected(JoinError::Closed))),
        }
    }

    /// Leaves the queues after acquiring the lock, and records when the new lock expires, so that the next waiter knows
    /// when to try.
    fn won(self, tried_at: Moment) {
        let request = &self.waiter.request;
        let outcome = if request.kind.is_shared() { Outcome::Shared } else { Outcome::Refused };
        // Another permit may be free, so the next waiter tries immediately.
        let held_ms = if request.kind.permits().is_some() { 0 } else { request.ttl.as_millis() };
        let free_at = Some(self.coordinator.clock.now().after(Duration::from_millis(held_ms)));
        self.position.won(&LastAttempt { outcome, tried_at, free_at }, request.kind);
    }

    /// Returns the outcome to store in the queue for a failed attempt, and the maximum delay before the next one.
    /// `woken_by` is why the waiter made the attempt, or `None` if it had not slept before.
    async fn on_failure(&mut self, tried: Decided, woken_by: Option<WakeReason>) -> (Outcome, Duration) {
        if let Decided::Unsettled(_, reason) = tried {
            let Some(wait) = reason.is_transient().then(|| self.membership_backoff.next()).flatten() else {
                return (Outcome::NoQuorum(reason), self.next_poll());
            };
            // A transient failure reveals nothing about the lock, so keep the previous outcome.
            return (self.position.queue_state().last.map_or(Outcome::NoQuorum(reason), |last| last.outcome), wait);
        }
        self.membership_backoff = MembershipBackoff::default();
        let Decided::Split(rounds) = tried else { return (Outcome::Refused, self.on_refusal(woken_by)) };
        if self.has_reason && rounds.iter().any(|round| round.is_held_by_readers()) {
            return (Outcome::Refused, self.on_refusal(woken_by));
        }
        let (step, survey) = self.coordinator.judge(&mut self.contest, &self.waiter.request, &rounds).await;
        // The waiter cannot time out before it has seen a reason, so its backoff must not outlast the wait.
        let left = self.deadline.saturating_duration_since(Instant::now()).max(OVERDUE_POLL + 3 * survey.round_trip);
        let delay = match step {
            RaceStep::Refuse => return (Outcome::Refused, self.on_refusal(woken_by)),
            RaceStep::Read(_) if survey.holders().any(|holder| holder.is_some()) => {
                self.collision_backoff.get_or_insert(Backoff::new(COLLISION_BACKOFF));
                return (Outcome::Refused, self.next_poll().min(left));
            }
            // A waiter need not find out promptly that a rival has won.
            RaceStep::Read(_) => self.contest.race.backoff_left(&survey).min(QUEUE_RETRY_MAX + 3 * survey.round_trip),
            RaceStep::Attempt(delay) => delay,
        };
        self.coordinator.counters.rlock_split_retries.increment();
        (Outcome::Refused, delay)
    }

    /// Notes that another client has the lock, and returns the delay before the next poll.
    fn on_refusal(&mut self, woken_by: Option<WakeReason>) -> Duration {
        (self.has_reason, self.waiter.may_hold) = (true, false);
        if woken_by == Some(WakeReason::Woken) {
            self.collision_backoff.get_or_insert(Backoff::new(COLLISION_BACKOFF));
        }
        if self.is_bypassed {
            // Proxies whose notices work pause only briefly.
            let is_mute = self.coordinator.queues.is_mute_among_others(self.waiter.request.resource());
            self.poll_backoff = if is_mute { Backoff::new(2 * BLIND_PAUSE) } else { POLL_BACKOFF };
        }
        self.next_poll()
    }

    /// Returns the delay before a new head polls. A poll in flight would delay the attempt that follows a prompt release.
    fn first_poll(&mut self) -> Duration {
        self.poll_backoff = POLL_BACKOFF;
        3 * self.position.round_trip() + self.next_poll()
    }

    fn next_poll(&mut self) -> Duration {
        self.poll_backoff.next_with_equal_jitter(self.coordinator.entropy.jitter())
    }

    /// Stores a failure as the queue's last attempt. The next follows after at most `delay`.
    fn record(&mut self, outcome: Outcome, tried_at: Moment, delay: Duration) {
        if !self.waiter.request.kind.is_shared() && self.waiter.estimate.saw_readers() && !self.client.has_left() {
            self.blocked_notice =
                Some(BlockedWriterNotice::refresh(self.blocked_notice.take(), self.coordinator, &self.position));
        }
        let last = LastAttempt { outcome, tried_at, free_at: self.waiter.estimate.free_at() };
        self.position.end(&last);
        self.known = Some((last, self.coordinator.clock.now().after(delay)));
    }

    /// Sleeps until there is a reason to try again, or to stop.
    async fn sleep_until_woken(&self, last: &LastAttempt, retry_at: Moment) -> ControlFlow<Stop, WakeReason> {
        let (has_tried, has_reply) =
            (self.progress == Progress::Tried, self.has_reason || last.outcome != Outcome::Refused);
        let race_end = || Instant::now() + self.contest.deadline().since(self.coordinator.clock.now());
        let deadline = if has_reply { self.deadline } else { self.deadline.max(race_end()) };
        let mut timer = pin!(sleep_until(deadline));
        let mut wait_cancelled = pin!(self.client.wait_cancelled());
        let mut all_replied = pin!(self.waiter.estimate.all_replied());
        let mut have_all_replied = !has_tried;
        loop {
            if self.client.is_wait_cancelled() {
                return Break(Stop::Ended(Waited::Abandoned));
            }
            if Instant::now() >= deadline {
                let is_true = has_reply || !has_tried;
                return expired(if is_true { last.outcome.clone() } else { Outcome::NoQuorum(NoQuorum::contended()) });
            }
            self.check_turn()?;
            if has_tried {
                self.ignore_releases_of_free_keys();
            }
            if self.position.queue_state().woken {
                return Continue(WakeReason::Woken);
            }
            // Before its own first attempt, use the previous head's estimate.
            let free_at = if has_tried { self.waiter.estimate.free_at() } else { last.free_at };
            let expiry = free_at.unwrap_or(Moment::END).after(EXPIRY_ROUNDING);
            let now = self.coordinator.clock.now();
            if now >= retry_at.min(expiry) {
                return Continue(if now >= expiry { WakeReason::Expiry } else { WakeReason::Due });
            }
            timer.as_mut().reset(deadline.min(Instant::now() + retry_at.min(expiry).since(now)));
            tokio::select! {
                biased;
                () = &mut wait_cancelled => {}
                () = self.position.notified() => {}
                // Late replies may show an earlier expiry.
                () = &mut all_replied, if !have_all_replied => have_all_replied = true,
                () = &mut timer => {}
            }
        }
    }

    /// A key that the last attempt got is not in the way. Withdrawals from it, such as the waiter's own, are no reason to
    /// try again.
    fn ignore_releases_of_free_keys(&self) {
        for (resource, (round, _)) in self.waiter.request.resources.iter().zip(&self.waiter.estimate.locks) {
            if round.was_won() {
                self.coordinator.queues.clear_wake(resource);
            }
        }
    }

    async fn yield_to_outsiders(&self) {
        if let Some(outsiders) = self.position.end_streak_if_due() {
            self.pause(outsiders.pause(self.coordinator.round_trip(), self.coordinator.entropy.jitter())).await;
        }
    }

    /// Randomized backoff against livelock between multi-key waiters. While one is attempting, it blocks others with
    /// overlapping keys, and deleting the records of its failed attempt wakes them. Without a pause they would retry in
    /// lockstep, and none would ever get all of its keys.
    async fn back_off_after_collision(&mut self) {
        if let Some(collision_backoff) = self.collision_backoff.as_mut().filter(|_| self.waiter.request.is_multi_key())
        {
            let pause = collision_backoff.next_with_full_jitter(self.coordinator.entropy.jitter());
            self.pause(pause).await;
        }
    }

    async fn pause(&self, pause: Duration) {
        if Instant::now() + pause < self.deadline {
            tokio::select! {
                biased;
                () = self.client.wait_cancelled() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Waits until the primaries have capacity for an attempt, or until the client's deadline.
    async fn enter(&self) -> ControlFlow<Stop> {
        let resources = &self.waiter.request.resources;
        let mut entering = pin!(self.coordinator.admit_until(self.client, resources, self.deadline));
        let mut wait_cancelled = pin!(self.client.wait_cancelled());
        let entered = loop {
            tokio::select! {
                biased;
                entered = &mut entering => break entered,
                () = &mut wait_cancelled => match self.progress {
                    // The one remaining attempt is admitted like a command without WAIT.
                    Progress::Arrived => break self.coordinator.enter(self.client, resources).await,
                    Progress::Queued | Progress::Tried => return Break(Stop::Ended(Waited::Abandoned)),
                },
                () = self.position.notified() => self.check_turn()?,
            }
        };
        match (entered, &self.known) {
            (Ok(()), _) => Continue(()),
            (Err(_), Some((last, _))) if self.has_reason => expired(last.outcome.clone()),
            (Err(reason), _) => expired(Outcome::NoQuorum(reason)),
        }
    }

    /// Makes an attempt at `tried_at`. Cancelling the wait withdraws it, unless the waiter never had to queue.
    async fn attempt(&mut self, tried_at: Moment, reserved: usize) -> ControlFlow<Stop, Decided> {
        let (client, is_first) =
            (self.client, std::mem::replace(&mut self.progress, Progress::Tried) == Progress::Arrived);
        if self.waiter.request.kind.is_shared() && self.position.has_older_writer_ahead() {
            return Continue(Decided::Held);
        }
        self.waiter.request.wait = self.coordinator.patience_until(self.deadline);
        let tried = tokio::select! {
            biased;
            tried = self.run_rounds(is_first, reserved) => tried,
            () = client.wait_cancelled(), if !is_first => return Break(Stop::Ended(Waited::Abandoned)),
        };
        self.coordinator.note_holders(self.waiter, &tried, tried_at);
        Continue(tried)
    }

    async fn run_rounds(&mut self, is_first: bool, reserved: usize) -> Decided {
        let (coordinator, client, Waiter { request, estimate, .. }) =
            (self.coordinator, self.client, &mut *self.waiter);
        let mut deciding = pin!(async {
            if let Some(permits) = request.kind.permits() {
                return Box::pin(coordinator.acquire_permit(request, (permits, reserved), is_first, client)).await;
            }
            let attempt = coordinator.start_attempt(request, AttemptOptions { is_first, wants_ttl: true });
            let rounds = attempt.keys().map(|key| Arc::clone(&key.round));
            *estimate = std::mem::take(estimate).renew(rounds, attempt.key.round.window.started);
            coordinator.decide_late(attempt, client).await
        });
        // An attempt can take several rounds, or wait for a silent member. Later requests at other proxies must not
        // overtake it meanwhile.
        if is_first && let Ok(decided) = timeout(coordinator.round_trip() + NOTICE_MARGIN, &mut deciding).await {
            return decided;
        }
        self.position.announce();
        deciding.await
    }
}

fn expired<T>(outcome: Outcome) -> ControlFlow<Stop, T> {
    Break(Stop::Ended(Waited::Expired(outcome)))
}

impl Coordinator {
    /// Records in the waiter's queues who holds its locks according to its last attempt, which began at `tried_at`. The
    /// status page shows these holders, and so needs no requests of its own.
    fn note_holders(&self, Waiter { request, estimate, .. }: &Waiter, tried: &Decided, tried_at: Moment) {
        let seen = |by| Some(SeenHolder { by, since: self.clock.now(), is_exact: false });
        match tried {
            Decided::Held if request.kind.permits().is_some() => {
                self.queues.set_holder(request.resource(), seen(HeldBy::Permits));
            }
            _ if request.kind.permits().is_some() => {}
            Decided::Granted(_) if request.kind.is_shared() => {
                request.resources.iter().for_each(|resource| self.queues.set_holder(resource, seen(HeldBy::Readers)));
            }
            Decided::Granted(attempt) => {
                let by = HeldBy::Record(Bytes::copy_from_slice(attempt.token.as_bytes()));
                for resource in request.resources.iter() {
                    let holder = SeenHolder { by: by.clone(), since: tried_at, is_exact: true };
                    self.queues.set_holder(resource, Some(holder));
                }
            }
            Decided::Held | Decided::Split(_) | Decided::Unsettled(..) => {
                for (resource, (round, _)) in request.resources.iter().zip(&estimate.locks) {
                    match round.holder() {
                        // Copied, so that the queue does not keep a link's read buffer alive.
                        Some(record) => self.queues.set_holder(resource, seen(HeldBy::Record(record.to_vec().into()))),
                        None if round.was_won() => self.queues.set_holder(resource, None),
                        None if round.saw_readers() => self.queues.set_holder(resource, seen(HeldBy::Readers)),
                        None => {}
                    }
                }
            }
        }
    }
}

/// Estimates when the locks that the head of a queue waits for will expire, unless they are released first.
///
/// The estimate comes from the last attempt, including replies that arrive after its verdict. Earlier attempts fill in
/// the primaries that have not replied to it.
#[derive(Default)]
pub(super) struct ExpiryEstimate {
    /// For each awaited lock: the votes on the waiter's last attempt, and the holder's expiry times that the primaries
    /// reported in earlier attempts.
    locks: Box<[(Arc<AcquireRound>, Forecast)]>,
}

impl ExpiryEstimate {
    /// Returns the expiry estimate for a new attempt that began at `now`. `rounds` collects that attempt's votes, one
    /// per lock. Expiry times from earlier attempts are kept if they are still in the future.
    fn renew(self, rounds: impl Iterator<Item = Arc<AcquireRound>>, now: Moment) -> Self {
        let mut previous = self.locks.into_iter().map(|(round, older)| round.forecast().or(&older).later_than(now));
        Self { locks: rounds.map(|round| (round, previous.next().unwrap_or(Forecast::UNKNOWN))).collect() }
    }

    /// Returns the time by which all awaited locks will have expired on a quorum, or `None` if that is unknown for any
    /// of them.
    fn free_at(&self) -> Option<Moment> {
        let free_at =
            |(round, previous): &(Arc<AcquireRound>, Forecast)| round.forecast().or(previous).quorum_at(round.quorum);
        let all: Option<Vec<Moment>> = self.locks.iter().map(free_at).collect();
        all?.into_iter().max()
    }

    /// Returns the record of a holder that the last attempt found on a quorum.
    fn holder(&self) -> Option<Bytes> {
        self.locks.iter().find_map(|(round, _)| round.holder())
    }

    /// Returns whether the last attempt found a shared lock.
    fn saw_readers(&self) -> bool {
        self.locks.iter().any(|(round, _)| round.saw_readers())
    }

    /// Waits until every primary has answered the last attempt or timed out.
    async fn all_replied(&self) {
        join_all(self.locks.iter().map(|(round, _)| round.complete())).await;
    }
}
