//! Takes an adopted lock: one attempt as RLOCK makes it, whose token is the record of a new grant.
//!
//! Other clients can read the key, and one that finds the records on a quorum may confirm the grant. An attempt that
//! fails is therefore only known to have had no effect if its records never reached a quorum, or were withdrawn
//! unconfirmed.
//!
//! A watched transaction may take the lock only if no other grant has come and gone since `WATCH`. It first *reserves*
//! the key with a record that no client can confirm as a grant, checks the watch, and then replaces the reservation by
//! its own record.

use std::convert::identity;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::AdoptedLocks;
use super::Unserved;
use super::expiry::{AdoptedLock, Expiry};
use super::proposal::Basis;
use super::watch::Notified;
use crate::adopt::{LockCode, Registration};
use crate::coordinator::acquire::contest::Rounds;
use crate::coordinator::acquire::round::AcquireRound;
use crate::coordinator::acquire::{Attempt, AttemptOptions, Decided};
use crate::coordinator::deletes::Delete;
use crate::coordinator::keeping::repair::complete_or;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, Acquired, ClientPresence, NoQuorum, ValidityWindow};
use crate::limits::{REPAIR_DELAY, RESCUE_TIME};
use crate::lock::{
    AcquireVerdict, AdoptedRecord, DeleteReason, KeyState, Moment, NodeSet, Owner, ReleaseTally, Sighting, Token, Ttl,
    WatchCounter, WatchTally,
};
use crate::primary::{SingleRound, Voters, operation};
use crate::protocol::CommandError;

/// A request to acquire an adopted lock, whose value and ttl have been validated.
pub(super) struct TakeRequest {
    pub(super) acquire: AcquireRequest,
    expiry: Expiry,
    /// The client's WATCH of the key, or `None` if it has none. The request fails if the key has been locked since that
    /// WATCH.
    watcher: Option<Registration>,
    /// The time after which no attempt is sent.
    pub(super) start_by: Option<Moment>,
}

/// How an attempt to acquire an adopted lock ended.
enum Attempted {
    /// It had no effect and found no holder, so it may be retried.
    Void,
    /// It failed, and its records cannot have reached a quorum.
    NotRun(NoQuorum),
    Decided(Decided),
}

pub(super) enum TakeOutcome {
    /// The lock was acquired. Holds the lock to deliver to the client, or `None` if another client has already renewed
    /// or released it.
    Granted(Option<AdoptedLock>),
    /// The lock was not acquired, because it is held or another client's attempt to acquire it is in flight or queued.
    /// After a retry, it has the holder's record and ttl.
    Held(Option<(Bytes, Duration)>),
    /// The attempt had no effect, and did not show whether the key is held.
    Lost,
    /// Likewise, because rivals split the votes.
    Split(Rounds),
}

impl AdoptedLocks {
    pub(super) fn adopted_request(
        &self,
        code: &LockCode,
        value: &Bytes,
        asked_ms: Option<u64>,
        max_ttl: Ttl,
    ) -> Result<TakeRequest, Unserved> {
        let owner = Some(Owner::of_value(value).map_err(CommandError::from)?);
        let expiry = self.expiry(code, asked_ms, max_ttl)?;
        Ok(TakeRequest {
            acquire: AcquireRequest { owner, ..AcquireRequest::plain(code.resource.clone(), expiry.ttl) },
            expiry,
            watcher: code.registration(),
            start_by: None,
        })
    }

    /// Makes one attempt to acquire an adopted lock. It does not overtake RLOCK clients that wait for the key.
    /// `is_first` is false for a retry.
    pub(super) async fn take_adopted(
        self: &Arc<Self>,
        request: &TakeRequest,
        is_first: bool,
        client: &ClientPresence,
    ) -> Result<TakeOutcome, Unserved> {
        if request.watcher.is_some() {
            return Box::pin(self.take_watched(request, is_first, client)).await;
        }
        let acquire = &request.acquire;
        let mut counter_read = None;
        let mut retry = None;
        let start = || {
            let attempt = self.coordinator.start_attempt(acquire, AttemptOptions { is_first, wants_ttl: !is_first });
            retry = (!is_first).then(|| Arc::clone(&attempt.key.round));
            counter_read = Some(self.submit_counter_read(acquire.resource()));
            attempt
        };

        let decided = self.attempt_adopted(request, is_first, start, client).await;
        let attempt = match self.granted(acquire, decided, client)? {
            Ok(attempt) => attempt,
            Err(TakeOutcome::Held(_)) => return Ok(TakeOutcome::Held(retry.and_then(|round| self.holder_of(&round)))),
            Err(outcome) => return Ok(outcome),
        };

        let counters = match counter_read {
            Some(read) if is_unwatched(&attempt, &read).await => WatchTally::default(),
            _ => Box::pin(self.read_counters(acquire.resource())).await?,
        };
        self.finish_take(request, attempt, &counters, client).await
    }

    fn holder_of(&self, round: &AcquireRound) -> Option<(Bytes, Duration)> {
        let left = round.forecast().quorum_at(round.quorum)?.since(self.coordinator.clock().now());
        round.holder().filter(|_| !left.is_zero()).map(|record| (record, left))
    }

    /// Acquires an adopted lock for a transaction with WATCH: reserves the key with a placeholder record, checks that
    /// it has not been locked since the WATCH, and replaces the placeholder with the lock's record.
    async fn take_watched(
        self: &Arc<Self>,
        request: &TakeRequest,
        is_first: bool,
        client: &ClientPresence,
    ) -> Result<TakeOutcome, Unserved> {
        let options = AttemptOptions { is_first, wants_ttl: false };
        let (mut attempt, record, counters) = match self.reserve_key(request, options, client).await? {
            Ok(reserved) => reserved,
            Err(outcome) => return Ok(outcome),
        };

        // Deleting the reservation would delete the grant in any state. From here on it is withdrawn like any take.
        attempt.token = record.token();
        let ValidityWindow { started, ttl, drift, .. } = attempt.key.round.window;
        let basis = Basis {
            started,
            sighting: Sighting::new(attempt.key.round.quorum, started, ttl.as_duration(), drift),
            give_up: None,
        };
        self.replace(&attempt.key.resource, &record.reservation(), &record, basis).await?;
        self.finish_take(request, attempt, &counters, client).await
    }

    /// Marks a free key as modified for the clients that WATCH it, and leaves it free. The key is briefly reserved with
    /// a placeholder record; returns false if that fails.
    pub(super) async fn touch_adopted(
        self: &Arc<Self>,
        request: &TakeRequest,
        client: &ClientPresence,
    ) -> Result<bool, Unserved> {
        let options = AttemptOptions { is_first: true, wants_ttl: false };
        let Ok((mut attempt, _, counters)) = self.reserve_key(request, options, client).await? else {
            return Ok(false);
        };
        let resource = request.acquire.resource();
        if let Some(number) = counters.unnotified(self.coordinator.quorum()) {
            self.raise_counter(WatchCounter::Changed, resource, number).await?;
        }
        attempt.kept = true;
        self.coordinator.release_round(resource, &attempt.token).await;
        Ok(true)
    }

    /// Reserves the key with a placeholder record, and fails if it has been locked since the request's WATCH. Returns
    /// the attempt, the record that may replace the placeholder, and the key's WATCH counters, or why the key
    /// could not be reserved.
    async fn reserve_key(
        self: &Arc<Self>,
        request: &TakeRequest,
        options: AttemptOptions,
        client: &ClientPresence,
    ) -> Result<Result<(Attempt, AdoptedRecord, WatchTally), TakeOutcome>, Unserved> {
        let acquire = &request.acquire;
        let token = Token::sign(acquire.owner.as_ref(), self.coordinator.entropy().token_bytes());
        let Some(record) = AdoptedRecord::of_token(&token) else { return Ok(Err(TakeOutcome::Lost)) };
        let start = || {
            let attempt = self.coordinator.attempt_with(record.reservation().token(), acquire, None, options);
            let round = &attempt.key.round;
            let ttl = acquire.ttl;
            for id in round.quorum.nodes() {
                let resource = acquire.resource().clone();
                let token = attempt.token.clone();
                let ticket = round.acquire_ticket(id);
                let reserve = operation::Acquire { resource, token, ttl, raise: None, wants_ttl: false, ticket };
                self.coordinator.submit_acquire(id, reserve, self.coordinator.vote_timeout(acquire));
            }
            attempt
        };

        let decided = self.attempt_adopted(request, options.is_first, start, client).await;
        let attempt = match self.granted(acquire, decided, client)? {
            Ok(attempt) => attempt,
            Err(outcome) => return Ok(Err(outcome)),
        };

        let counters = self.read_counters(acquire.resource()).await?;
        if let Some(watcher) = request.watcher {
            self.check_registration(watcher, &counters)?;
        }
        Ok(Ok((attempt, record, counters)))
    }

    /// Counts the result of an attempt to acquire an adopted lock. Returns `Ok(Ok(attempt))` if the lock was granted,
    /// `Ok(Err(outcome))` if it is held or the attempt may be retried, and `Err` if there was no quorum.
    fn granted(
        &self,
        request: &AcquireRequest,
        attempted: Attempted,
        client: &ClientPresence,
    ) -> Result<Result<Attempt, TakeOutcome>, Unserved> {
        let (unsettled, failure): (_, fn(NoQuorum) -> Unserved) = match attempted {
            Attempted::Decided(Decided::Granted(attempt)) => return Ok(Ok(attempt)),
            Attempted::Decided(Decided::Held) => return Ok(Err(TakeOutcome::Held(None))),
            Attempted::Decided(Decided::Split(rounds)) => return Ok(Err(TakeOutcome::Split(rounds))),
            Attempted::Void => {
                self.coordinator.counters().rlock_split_retries.increment();
                return Ok(Err(TakeOutcome::Lost));
            }
            Attempted::NotRun(reason) => (Decided::no_quorum(reason), Unserved::NotRun),
            Attempted::Decided(unsettled) => (unsettled, Unserved::NoQuorum),
        };

        match self.coordinator.counted(request, unsettled, client) {
            Acquired::NoQuorum(reason) => Err(failure(reason)),
            _ => Ok(Err(TakeOutcome::Lost)),
        }
    }

    /// Completes a granted attempt: marks the key as modified for the clients that WATCH it, and builds the lock to
    /// deliver to the client.
    async fn finish_take(
        &self,
        request: &TakeRequest,
        mut attempt: Attempt,
        counters: &WatchTally,
        client: &ClientPresence,
    ) -> Result<TakeOutcome, Unserved> {
        if counters.unnotified(self.coordinator.quorum()).is_some()
            && let Some(record) = AdoptedRecord::of_token(&attempt.token)
        {
            // A withdrawal would undo a change that a watcher has seen.
            attempt.kept = true;
            let notified = Box::pin(self.notify_of_grant(&attempt.key.resource, &record, counters)).await?;
            if notified == Notified::GrantIsGone
                && attempt.key.round.window.validity(self.coordinator.clock().now()).is_none()
            {
                return Err(self.coordinator.explain_too_late(attempt.key.round.report()).into());
            }
        }

        let Acquired::Granted(grant) = self.coordinator.counted(&request.acquire, Decided::Granted(attempt), client)
        else {
            return Ok(TakeOutcome::Lost);
        };
        Ok(TakeOutcome::Granted(self.lock_of_take(grant, request.expiry).await?))
    }

    /// Waits until the primaries have capacity, calls `start` to send an attempt, and returns its result.
    async fn attempt_adopted(
        self: &Arc<Self>,
        TakeRequest { acquire: request, start_by, .. }: &TakeRequest,
        is_first: bool,
        start: impl FnOnce() -> Attempt,
        client: &ClientPresence,
    ) -> Attempted {
        if self.coordinator.may_have_to_yield(request)
            && let ControlFlow::Break(decided) = Box::pin(self.coordinator.yield_to_others(request, None, client)).await
        {
            return if let Decided::Unsettled(_, reason) = decided {
                Attempted::NotRun(reason)
            } else {
                Attempted::Decided(decided)
            };
        }

        if let Err(reason) = self.coordinator.enter(client, &request.resources).await {
            return Attempted::NotRun(reason);
        }
        // The client may have left while the retry waited for admission.
        if (!is_first && client.has_left()) || self.is_past(*start_by) {
            return Attempted::Void;
        }

        let mut attempt = start();
        let (mut key, mut verdict) = self.without_minority(&attempt, self.coordinator.drive(&attempt, client)).await;
        if verdict != AcquireVerdict::Granted && key.round.needs_recount() {
            Box::pin(attempt.recount()).await;
            (key, verdict) = self.coordinator.drive(&attempt, client).await;
        }

        self.coordinator.log_attempt([key], &attempt.token, verdict);
        let reason = match verdict {
            AcquireVerdict::Granted => return Attempted::Decided(Decided::Granted(attempt)),
            AcquireVerdict::Held if key.round.holder().is_some_and(|record| AdoptedRecord::marks_release(&record)) => {
                return Attempted::Void;
            }
            AcquireVerdict::Held => return Attempted::Decided(self.coordinator.refusal(&attempt, &key.round, verdict)),
            AcquireVerdict::Split => self.coordinator.explain(key.round.report()),
            _ => Box::pin(self.without_minority(&attempt, self.coordinator.failure_reason(&key.round, verdict))).await,
        };

        let may_retry = verdict == AcquireVerdict::Split || reason.is_transient();
        if !may_retry && may_hold(&attempt).len() < key.round.quorum.needed() {
            return Attempted::NotRun(reason);
        }
        let split = (verdict == AcquireVerdict::Split).then(|| self.coordinator.refusal(&attempt, &key.round, verdict));
        if may_retry && Box::pin(self.withdraw_unconfirmed(&mut attempt, reason.is_transient())).await {
            return split.map_or(Attempted::Void, Attempted::Decided);
        }

        if split.is_some() && Box::pin(self.confirm_own(&attempt, client)).await {
            return Attempted::Decided(Decided::Granted(attempt));
        }
        Attempted::Decided(Decided::no_quorum(reason))
    }

    /// Completes an attempt that cannot be withdrawn. A vote for it was lost, and a rival may have shown it to a client.
    async fn confirm_own(self: &Arc<Self>, attempt: &Attempt, client: &ClientPresence) -> bool {
        let resource = &attempt.key.resource;
        let Some(record) = AdoptedRecord::of_token(&attempt.token).filter(|it| !it.is_released()) else { return false };
        let give_up = self.coordinator.clock().now().after(RESCUE_TIME);

        while !client.has_left() && self.coordinator.clock().now() < give_up {
            let read = self.coordinator.read_records(resource, KeyState::is_conclusive, Voters::Sound);
            complete_or(&read, |records| records.inspect.answered().len() >= read.quorum.needed()).await;
            let (state, candidates) = read
                .with(|it| (KeyState::of(&it.inspect, read.quorum), KeyState::candidates(&it.inspect, read.quorum)));

            if !candidates.iter().any(|(found, _)| found.grant() == record.grant()) {
                return false;
            }
            if let Some(KeyState::Adopted(state)) = state {
                let is_confirmed = state.is_chosen() || self.confirm_for_repair(resource, &record).await.is_some();
                return is_confirmed && !state.shows_release() && self.coordinator.set().grant_delay().is_none();
            }
            self.rescue(resource, &record);
            sleep(REPAIR_DELAY).await;
        }
        false
    }

    /// Runs `waiting`, and times out a silent minority of the attempt's votes.
    async fn without_minority<T>(&self, attempt: &Attempt, waiting: impl Future<Output = T>) -> T {
        let mut waiting = pin!(waiting);
        loop {
            match self.coordinator.within_timeout(&mut waiting, || attempt.key.round.report().0).await {
                Some(result) => return result,
                // Without a quorum of answers its effect would be unknown, so it could not be repeated.
                None => attempt.key.round.time_out_minority(self.coordinator.rules().node_timeout, NodeSet::EMPTY),
            }
        }
    }

    /// Deletes the records of a failed attempt to acquire an adopted lock. Returns true if the attempt certainly had no
    /// effect: no other client has read its records on a quorum and confirmed them as a held lock, or ever will.
    /// `members_change` says that a membership change is in progress, which is then waited for first.
    async fn withdraw_unconfirmed(&self, attempt: &mut Attempt, members_change: bool) -> bool {
        let resource = &attempt.key.resource;
        let round = &attempt.key.round;
        let may_hold = may_hold(attempt);
        if may_hold.len() < round.quorum.needed() {
            return true;
        }

        // The answers to a release would not count before the change is complete.
        let mut membership_backoff = MembershipBackoff::default();
        while members_change && membership_backoff.pause().await {
            let read = self.read_key(resource).await;
            if !self
                .coordinator
                .explain((read.with(|records| records.inspect.answered()), read.reasons()))
                .is_transient()
            {
                break;
            }
        }

        // A promise changes the record, so a primary that deletes it as it was written has not taken part in a
        // confirmation.
        self.coordinator.counters().withdrawals_sent.add(may_hold.len() as u64);
        let withdrawal = Delete {
            reason: DeleteReason::Undelivered,
            timeout: self.coordinator.late_timeout(),
            retry_for: round.window.ttl.as_duration().max(self.coordinator.longest_short_record()),
            ..self.coordinator.requested_delete(resource, &attempt.token)
        };
        let release = self.coordinator.submit_delete(NodeSet::ALL, &withdrawal, identity);
        attempt.kept = true;

        // The member that has made the attempt time out would delay the request once more.
        let is_void = |release: &ReleaseTally| may_hold.without(release.deleted()).len() < round.quorum.needed();
        tokio::select! {
            biased;
            () = self.await_rest(&release, None) => {}
            () = complete_or(&release, is_void) => {}
        }
        release.with(is_void)
    }
}

/// Ends the round of a failed attempt, and returns the primaries that have or may yet get its record.
fn may_hold(attempt: &Attempt) -> NodeSet {
    let (never_set, _) = attempt.key.round.never_set();
    attempt.key.round.close().without(never_set)
}

/// Returns whether no client that watches the key needs to be told of this acquisition. `read` fetched the counters
/// that record each WATCH of the key, directly after the attempt's `SET`. Returns false unless a quorum of primaries
/// both granted the attempt and replied to that read.
async fn is_unwatched(attempt: &Attempt, read: &SingleRound<WatchTally>) -> bool {
    let round = &attempt.key.round;
    let (answered, unnotified) = read.answer(|counters| (counters.answered(), counters.unnotified(read.quorum))).await;
    let granted = round.report().0.without(round.never_set().0);
    unnotified.is_none() && read.quorum == round.quorum && answered.intersection(granted).len() >= round.quorum.needed()
}
