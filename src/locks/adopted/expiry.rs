//! How long the records of an adopted lock live.
//!
//! Lock code is told no validity, and counts on the whole ttl from the reply on. So the records live longer than was
//! asked: by the drift allowance for up to five minutes, and by the time that writing them took.
//!
//! That margin is 50 ms or three round trips. If the write is too slow for it, the proxy extends the records, with a
//! margin of four times the write's duration, up to 10 s. It also extends them while the reply waits behind other
//! commands. If they have expired by then, or cannot be extended enough, the client gets an error instead of the lock.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::time::{sleep, timeout};

use super::last_write::{LastWrite, WriteRound, WriteTime};
use super::patience::Answers;
use super::proposal::is_split;
use super::{AdoptedLocks, Unserved};
use crate::adopt::LockCode;
use crate::coordinator::acquire::AttemptOptions;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, Grant, NoQuorum, ValidityWindow};
use crate::limits::{ADOPTED_ACQUIRE_MS, ADOPTED_EXTENSIONS, ADOPTED_MARGIN_MAX_MS, REPAIR_DELAY, RESCUE_TIME};
use crate::lock::{
    AdoptedRecord, Confirmed, Drift, GrantState, Moment, NodeSet, Outlook, Resource, Revision, Token, Ttl,
};
use crate::protocol::CommandError;

/// The ttl that a client requested for an adopted lock, checked against the maximum, and the record lifetimes derived
/// from it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expiry {
    asked_ms: u64,
    /// The ttl to set on the primaries: the requested ttl, plus allowances for clock drift and for the duration of the
    /// write.
    pub(super) ttl: Ttl,
    /// The maximum ttl to which the lock's records may be extended to make up for the time that a slow write took.
    longest: Ttl,
}

/// An adopted lock that was acquired or renewed, but whose reply has not been sent yet.
#[derive(Debug)]
pub struct AdoptedLock {
    grant: Grant,
    window: ValidityWindow,
    expiry: Expiry,
    /// If an existing lock was renewed, the primaries that accepted the renewal. They are listed in the error if the
    /// lock's validity runs out before the reply is sent. Empty for a newly acquired lock.
    renewed_on: NodeSet,
}

impl AdoptedLock {
    /// Returns whether the lock is still valid at `now` for the whole ttl that the client requested.
    pub fn is_whole(&self, now: Moment) -> bool {
        self.window.validity(now).is_some_and(|validity| validity.as_millis() >= self.expiry.asked_ms)
    }

    pub fn asked(&self) -> Duration {
        Duration::from_millis(self.expiry.asked_ms)
    }

    /// Returns by how much the records outlive the requested ttl, which is the time that the reply may take.
    fn spare(&self) -> Duration {
        let ValidityWindow { ttl, drift, .. } = self.window;
        Duration::from_millis(drift.left_of(ttl.as_millis(), 0).saturating_sub(self.expiry.asked_ms))
    }

    /// Returns the lifetime of the lock's records.
    pub(super) fn confirmed(&self) -> Confirmed {
        Confirmed { started: self.window.started, ttl: self.window.ttl }
    }

    pub(super) fn record(&self) -> &Token {
        self.grant.token()
    }

    /// Returns the grant, which the caller marks as delivered once the reply is sent. Dropping the grant instead
    /// deletes a newly acquired lock, unless another client has meanwhile read the lock and made it permanent by Paxos.
    pub fn into_grant(self) -> Grant {
        self.grant
    }

    /// Gives up a lock that had less than the requested ttl left when its reply was due, and returns the error for the
    /// client.
    pub fn too_late(self) -> NoQuorum {
        self.grant.too_late_on(self.renewed_on)
    }
}

/// The versions to which this proxy has given more than the usual margin, with the requested ttl and the time of the write.
/// Each is kept for as long as `PTTL` would exceed that ttl, and then until the reads from that time are answered.
#[derive(Debug, Default)]
pub(super) struct Prolonged(Arc<DashMap<Bytes, (u64, Moment)>>);

impl Prolonged {
    fn insert(&self, version: Bytes, lock: &AdoptedLock, read_time: Duration) {
        let entry = (lock.expiry.asked_ms, lock.window.started);
        self.0.insert(version.clone(), entry);
        let versions = Arc::clone(&self.0);
        let used_up = sleep(lock.spare() + read_time);
        tokio::spawn(async move {
            used_up.await;
            versions.remove_if(&version, |_, current| *current == entry);
        });
    }
}

/// Returns the time until a grant's records are gone, if the ttl that its client was promised has already ended.
pub(super) fn about_to_expire(state: &GrantState) -> Option<Duration> {
    let left = state.left().filter(|left| *left < Duration::from_millis(ADOPTED_ACQUIRE_MS / 2))?;
    Some(left + Duration::from_millis(1))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl AdoptedLocks {
    pub(super) fn drift(&self) -> Drift {
        self.coordinator.rules().drift.for_adopted()
    }

    /// Returns the longest ttl of an adopted lock that members of any age grant, in milliseconds.
    pub(super) fn longest_short_ms(&self) -> u64 {
        self.drift().left_of(self.coordinator.set().longest_short_ttl().as_millis(), ADOPTED_ACQUIRE_MS)
    }

    /// Checks the requested ttl against `max_ttl` and the members' ages, and computes the records' ttl. If `asked_ms` is `None`,
    /// nine tenths of the longest short one is used, which leaves room to extend the records after a slow write.
    pub(super) fn expiry(&self, code: &LockCode, asked_ms: Option<u64>, max_ttl: Ttl) -> Result<Expiry, Unserved> {
        let largest_ms = max_ttl.as_millis();
        let short_ms = self.longest_short_ms();
        let asked_ms = asked_ms.unwrap_or(short_ms.min(largest_ms) / 10 * 9);
        if asked_ms > largest_ms {
            return Err(CommandError::AdoptedTtl { command: code.name, largest_ms, asked_ms }.into());
        }

        let longest = if asked_ms <= short_ms { self.coordinator.set().longest_short_ttl() } else { Ttl::MAX };
        let ttl = Ttl::clamped(self.drift().life_for(asked_ms, self.margin_ms())).min(longest);
        self.coordinator.check_age(ttl).map_err(Unserved::NotRun)?;
        Ok(Expiry { asked_ms, ttl, longest })
    }

    /// Returns the time to allow for a write and its reply: three round trips to a quorum, of which the write may use half.
    pub(super) fn margin_ms(&self) -> u64 {
        let quorum = self.coordinator.quorum();
        let mut times: Vec<Duration> =
            self.coordinator.nodes(quorum).filter_map(|(_, node)| node.round_trip()).collect();
        times.sort_unstable();
        let margin_ms = times.get(quorum.needed() - 1).map_or(0, |time| 3 * time.as_millis());
        u64::try_from(margin_ms).unwrap_or(u64::MAX).clamp(ADOPTED_ACQUIRE_MS, ADOPTED_MARGIN_MAX_MS)
    }

    /// Converts the records' remaining ttl into the ttl that clients see, by subtracting the allowances for clock drift
    /// and for acquiring the lock.
    pub(super) fn usable_ms(&self, left: Option<Duration>) -> u64 {
        self.drift().left_of(millis(left.unwrap_or_default()), ADOPTED_ACQUIRE_MS)
    }

    /// Returns the ttl that clients see for a grant.
    pub(super) fn shown_ms(&self, state: &GrantState) -> u64 {
        let asked_ms = self.prolonged.0.get(&state.latest().version_id()).map_or(u64::MAX, |entry| entry.0);
        self.usable_ms(state.left()).min(asked_ms)
    }

    /// Returns the newly acquired lock, after calling [`prolong`](Self::prolong) in case the write was slow. Returns
    /// `None` if another client has already renewed or released it.
    pub(super) async fn lock_of_take(&self, grant: Grant, expiry: Expiry) -> Result<Option<AdoptedLock>, NoQuorum> {
        let window = grant.0.key.round.window;
        if let Some(record) = AdoptedRecord::of_token(grant.token()) {
            let round = WriteRound::Take(Arc::clone(&grant.0.key.round));
            let now = self.coordinator.clock().now();
            self.last_writes.insert(grant.resource(), LastWrite::new(record, window, round, WriteTime::At(now)), now);
        }
        self.prolong(AdoptedLock { grant, window, expiry, renewed_on: NodeSet::EMPTY }).await
    }

    /// Returns the lock for a renewal that a quorum accepted, after calling [`prolong`](Self::prolong) in case the
    /// write was slow. Returns `None` if another client has since renewed or released it.
    pub(super) async fn lock_of_renewal(
        self: &Arc<Self>,
        resource: &Resource,
        record: &AdoptedRecord,
        renewed_on: NodeSet,
        window: ValidityWindow,
        expiry: Expiry,
    ) -> Result<Option<AdoptedLock>, NoQuorum> {
        // An attempt that has sent nothing, so that dropping it withdraws nothing.
        let request = AcquireRequest::plain(resource.clone(), expiry.ttl);
        let grant = Grant(self.coordinator.attempt_with(record.token(), &request, None, AttemptOptions::default()));
        self.prolong(AdoptedLock { grant, window, expiry, renewed_on }).await
    }

    /// Keeps the lock whole while its reply waits for `turn`, behind slower commands of the same connection. Returns
    /// `None` if another client has renewed or released it meanwhile.
    pub async fn prolong_until(
        &self,
        mut lock: AdoptedLock,
        turn: impl Future,
    ) -> Result<Option<AdoptedLock>, NoQuorum> {
        let mut turn = pin!(turn);
        loop {
            let pause = lock.window.started.after(lock.spare() / 2).since(self.coordinator.clock().now());
            let has_turn = timeout(pause + Duration::from_millis(1), &mut turn).await.is_ok();
            match self.prolong(lock).await? {
                Some(prolonged) if !has_turn => lock = prolonged,
                done => return Ok(done),
            }
        }
    }

    /// Returns the margin after a write that `started` too long ago. Prolonging takes about as long again, and so may the reply.
    fn next_margin_ms(&self, started: Moment, now: Moment, extensions: usize) -> u64 {
        // One stall of this process does not predict another. Its client has often given up, and would leave the lock blocked.
        let resumed = self.coordinator.stalls().resumed(now).filter(|resumed| extensions == 0 && started < *resumed);
        let margin_ms = match resumed {
            Some(resumed) => millis(4 * now.since(resumed)).max(self.margin_ms()),
            None => millis(now.since(started)).saturating_mul(4),
        };
        margin_ms.min(ADOPTED_MARGIN_MAX_MS)
    }

    /// Extends the lock's records if writing them was slow, so that the client still gets its whole ttl. This repeats
    /// for as long as the margin can grow. Returns `None` if another client has renewed or released the lock meanwhile,
    /// so that its expiry no longer applies.
    async fn prolong(&self, mut lock: AdoptedLock) -> Result<Option<AdoptedLock>, NoQuorum> {
        let expiry = lock.expiry;
        let mut backoff = MembershipBackoff::default();
        let mut extensions = 0;
        let rescue_end = self.coordinator.clock().now().after(RESCUE_TIME);
        let is_whole = loop {
            // One reading decides. If the proxy is descheduled after it, the session calls again before it writes.
            let now = self.coordinator.clock().now();
            let taken_ms = millis(now.since(lock.window.started));
            let is_whole = lock.is_whole(now);
            let is_exhausted = extensions >= ADOPTED_EXTENSIONS;
            if is_whole && (is_exhausted || Duration::from_millis(taken_ms) <= lock.spare() / 2) {
                break true;
            }
            let Some(record) = AdoptedRecord::of_token(lock.grant.token()) else {
                break is_whole;
            };
            let spare_ms = self.next_margin_ms(lock.window.started, now, extensions);
            let ttl = Ttl::clamped(self.drift().life_for(expiry.asked_ms, spare_ms)).min(expiry.longest);
            if is_exhausted && ttl <= lock.window.ttl {
                break false;
            }
            let revision = |_| Some(Revision::Prolong { record: record.clone(), ttl });
            let round = self.submit_revision(lock.grant.resource(), self.coordinator.quorum(), now, revision);
            if self.is_applied(&round, None).await {
                extensions += 1;
                lock.window = self.coordinator.adopted_window(now, ttl);
                self.last_writes.update(lock.grant.resource(), &record, |last| last.window = lock.window);
                self.coordinator.note_extension(lock.grant.resource().as_bytes(), record.as_bytes(), lock.confirmed());
                continue;
            }
            let is_gone = round.with(|votes| votes.rejected.len() >= round.quorum.denying());
            if is_gone && lock.window.validity(self.coordinator.clock().now()).is_some() {
                lock.grant.hand_over();
                return Ok(None);
            }
            if round.with(|votes| is_split(votes.applied, votes.answered(), round.quorum)) && now < rescue_end {
                lock.grant.repairable().rescue();
                sleep(REPAIR_DELAY).await;
                continue;
            }
            // A link that a stall has suspended votes again in a moment.
            if is_gone || self.explain_round(&round).outlook() == Outlook::Lasting || !backoff.pause().await {
                break lock.is_whole(self.coordinator.clock().now());
            }
        };

        if lock.window.ttl.as_millis() > self.drift().life_for(expiry.asked_ms, ADOPTED_ACQUIRE_MS)
            && let Some(record) = AdoptedRecord::of_token(lock.grant.token())
        {
            self.prolonged.insert(record.version_id(), &lock, self.coordinator.rules().node_timeout);
        }
        if is_whole { Ok(Some(lock)) } else { Err(lock.too_late()) }
    }
}
