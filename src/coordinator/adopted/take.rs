//! Takes an adopted lock: one attempt as RLOCK makes it, whose token is the record of a new grant.
//!
//! Other clients can read the key, and one that finds the records on a quorum may confirm the grant. An attempt that fails is
//! therefore only known to have had no effect if its records never reached a quorum, or were withdrawn unconfirmed.

use std::sync::Arc;

use bytes::Bytes;

use super::expiry::{AdoptedLock, Expiry};
use crate::command::CommandError;
use crate::command::adopt::LockCode;
use crate::coordinator::acquire::{Attempt, Decided};
use crate::coordinator::retry::Settling;
use crate::coordinator::{AcquireRequest, Acquired, ClientPresence, Coordinator, NoQuorum};
use crate::lock::{AcquireVerdict, AdoptedRecord, Owner, ReleaseTally, Ttl};

/// A take whose value and expiry are within the limits.
pub(super) struct TakeRequest {
    acquire: AcquireRequest,
    expiry: Expiry,
}

pub(super) enum TakeOutcome {
    /// `None`: another client has already renewed or released the grant.
    Granted(Option<AdoptedLock>),
    /// The key is held, or another take of it is in flight or queued.
    Held,
    /// The attempt had no effect, and says nothing about the key.
    Lost,
}

impl Coordinator {
    pub(super) fn adopted_request(
        &self,
        code: &LockCode,
        value: &Bytes,
        asked_ms: Option<u64>,
        max_ttl: Ttl,
    ) -> Result<TakeRequest, CommandError> {
        let (owner, expiry) = (Some(Owner::of_value(value)?), self.expiry(code, asked_ms, max_ttl)?);
        Ok(TakeRequest {
            acquire: AcquireRequest { owner, ..AcquireRequest::plain(code.resource.clone(), expiry.ttl) },
            expiry,
        })
    }

    /// Makes one attempt, unless RLOCK clients are queued for the key.
    pub(super) async fn take_adopted(
        self: &Arc<Self>,
        request: &TakeRequest,
        is_first: bool,
        client: &ClientPresence,
    ) -> Result<TakeOutcome, NoQuorum> {
        let Some(decided) = self.attempt_adopted(&request.acquire, is_first, client).await else {
            self.counters.rlock_split_retries.increment();
            return Ok(TakeOutcome::Lost);
        };
        if matches!(decided, Decided::Held | Decided::Split) {
            return Ok(TakeOutcome::Held);
        }
        match self.counted(&request.acquire, decided) {
            Acquired::Granted(grant) => self.lock_of_take(grant, request.expiry).await.map(TakeOutcome::Granted),
            Acquired::NoQuorum(reason) => Err(reason),
            _ => Ok(TakeOutcome::Lost),
        }
    }

    /// Returns `None` for an attempt that had no effect and found no holder.
    async fn attempt_adopted(
        self: &Arc<Self>,
        request: &AcquireRequest,
        is_first: bool,
        client: &ClientPresence,
    ) -> Option<Decided> {
        if self.queues.has_queues()
            && let Some(decided) = Box::pin(self.answer_from_queue(request, client)).await
        {
            return Some(decided);
        }
        if let Err(reason) = self.enter(client, &request.resources).await {
            return Some(Decided::Unsettled(AcquireVerdict::NoQuorum, reason));
        }
        let attempt = self.start_attempt(request, is_first, false);
        let (key, verdict) = self.drive(&attempt, client).await;
        self.log_attempt([key], &attempt.token, verdict);
        let reason = match verdict {
            AcquireVerdict::Granted => return Some(Decided::Granted(attempt)),
            AcquireVerdict::Held if key.round.holder().is_some_and(|record| AdoptedRecord::marks_release(&record)) => {
                return None;
            }
            AcquireVerdict::Held => return Some(Decided::Held),
            AcquireVerdict::Split => self.explain(key.round.report(), false),
            _ => Box::pin(self.why_not(&key.round, verdict)).await,
        };
        let may_retry = verdict == AcquireVerdict::Split || reason.is_passing();
        if may_retry && Box::pin(self.withdraw_unconfirmed(attempt, reason.is_passing())).await {
            return None;
        }
        Some(Decided::Unsettled(AcquireVerdict::NoQuorum, reason))
    }

    /// Withdraws a failed attempt. Returns whether it is certain that no other client has confirmed its grant, or ever will.
    async fn withdraw_unconfirmed(&self, mut attempt: Attempt, members_change: bool) -> bool {
        let (resource, round) = (&attempt.key.resource, &attempt.key.round);
        let (never_set, _) = round.never_set();
        let may_hold = round.close().without(never_set);
        if may_hold.len() < round.quorum.needed() {
            return true;
        }
        // The answers to a release would not count before the change is complete.
        let mut settling = Settling::default();
        while members_change && settling.pause().await {
            let read = self.read_key(resource).await;
            if !self.explain((read.with(|records| records.inspect.answered()), read.reasons()), false).is_passing() {
                break;
            }
        }
        // A promise changes the record, so a primary that deletes it as it was written has not taken part in a confirmation.
        self.counters.withdrawals_sent.add(may_hold.len() as u64);
        let release = self.submit_release(resource, &attempt.token);
        attempt.kept = true;
        release.complete().await;
        may_hold.without(release.with(ReleaseTally::deleted)).len() < round.quorum.needed()
    }
}
