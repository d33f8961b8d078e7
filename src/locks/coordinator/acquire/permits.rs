//! RLOCK … PERMITS: a counting semaphore.
//!
//! An attempt first reads which permits are free, and then acquires one like any other lock. Clients choose at random
//! so that concurrent attempts rarely collide. After a collision, the client tries another permit. If the last read
//! showed the semaphore mostly free, the attempt skips the read and tries a random permit first (`hints`).
//!
//! An owner that retries gets the permit that it already holds. Two concurrent attempts of one owner through different
//! proxies could each find a different free permit, so an owner's attempts are serialized: each holds an internal lock,
//! the owner's *turn*, for a few round trips.
//!
//! A lock may have about a thousand permits, and reading them must not delay other clients. They are therefore read in
//! ranges, and full scans run for one client at a time.

mod hints;

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

pub(in crate::coordinator) use self::hints::PermitHints;
use super::{Attempt, Decided};
use crate::backoff::Backoff;
use crate::coordinator::acquire::AttemptOptions;
use crate::coordinator::release::WakeWaiters;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum, Resources};
use crate::limits::{NODE_TIMEOUT_TTL_FRACTION, OWNER_TURN_BACKOFF, PERMIT_SCAN_PAUSE};
use crate::lock::{
    AcquireVerdict, DeleteReason, LockKind, NodeId, NodeSet, Owner, PermitChoice, Permits, PermitsSeen, PermitsVote,
    Quorum, Resource, Ttl,
};
use crate::primary::{Count, Voters, operation};

/// Collects the replies to a read of a range of permits.
struct PermitsRead {
    until: ReadUntil,
    seen: PermitsSeen,
    answered: NodeSet,
}

/// The condition on which a read of a semaphore's permits ends early. In any case it ends once every primary has
/// replied or timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadUntil {
    /// Stop once a quorum has replied. This is enough to choose a semaphore permit, because acquiring it shows whether
    /// it is really free.
    Quorum,
    /// Stop once the outstanding replies can no longer change which of the semaphore's permits are held.
    Settled(Voters),
}

impl Count for PermitsRead {
    type Vote = PermitsVote;

    fn count(&mut self, node: NodeId, vote: PermitsVote, quorum: Quorum) -> bool {
        if let PermitsVote::Holders(holders) = vote {
            self.answered.insert(node);
            self.seen.answer(holders);
        }
        self.answered.len() >= quorum.needed() && (self.until == ReadUntil::Quorum || self.seen.is_settled(quorum))
    }

    fn voters(&self) -> Voters {
        if let ReadUntil::Settled(voters) = self.until { voters } else { Voters::Sound }
    }
}

impl Coordinator {
    /// Acquires one permit of a semaphore, trying free permits until one is granted or none is left. `is_first` is true
    /// if no other attempt or wait preceded this call.
    pub(crate) async fn acquire_permit(
        self: &Arc<Self>,
        request: &AcquireRequest,
        permits: Permits,
        is_first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let Some(owner) = request.successor() else {
            return self.scan_and_acquire_permit(request, permits, is_first, client).await;
        };
        let turn = match self.take_turn(request, owner, client).await {
            Ok(turn) => turn,
            Err(decided) => return decided,
        };
        let decided = self.scan_and_acquire_permit(request, permits, is_first, client).await;
        if let Some(turn) = turn {
            self.end_turn(turn);
        }
        decided
    }

    async fn scan_and_acquire_permit(
        self: &Arc<Self>,
        request: &AcquireRequest,
        permits: Permits,
        mut is_first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let hint = self.permit_hints.of(request.resource());
        // An owner must read, because it may already hold a permit.
        if request.owner.is_none() && hint.is_mostly_free() {
            let guess = permit_request(request, permits.any(self.entropy.jitter()));
            let attempt = self.start_attempt(&guess, AttemptOptions { is_first, wants_ttl: false });
            let decided = self.decide(attempt, client).await;
            if matches!(decided, Decided::Granted(_)) {
                return decided;
            }
            hint.set(false);
            if matches!(decided, Decided::Unsettled(..)) || client.has_left() {
                return decided;
            }
            is_first = false;
        }
        let timeout = self.attempt_timeout(request.ttl);
        let (mut seen, mut is_split) = (PermitsSeen::default(), false);
        let mut parts = permits.parts(self.entropy.jitter()).peekable();
        while let Some(numbers) = parts.next() {
            match self.read_permits(request.resource(), numbers, timeout, ReadUntil::Quorum).await {
                Ok(part) => seen.add(part),
                Err(reason) => return Decided::Unsettled(AcquireVerdict::NoQuorum, reason),
            }
            if request.successor().is_some() && parts.peek().is_some() {
                // Read all ranges first: the owner may already hold a permit in a later one.
                continue;
            }
            let seen = std::mem::take(&mut seen);
            let decided = self.acquire_any_permit(request, &seen, is_first, client).await;
            hint.set(matches!(decided, Decided::Granted(_)) && seen.stays_mostly_free());
            match decided {
                Decided::Held => {}
                Decided::Split => is_split = true,
                decided => return decided,
            }
            if client.has_left() {
                return Decided::Held;
            }
            is_first = false;
        }
        if is_split { Decided::Split } else { Decided::Held }
    }

    /// Tries the permits that `seen` shows to be available, one at a time, until one is granted. `is_first` is true if
    /// no other attempt or wait preceded this call.
    async fn acquire_any_permit(
        self: &Arc<Self>,
        request: &AcquireRequest,
        seen: &PermitsSeen,
        is_first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let mut tried = Vec::new();
        let mut is_split = false;
        loop {
            match seen.choose(request.owner.as_ref(), &tried, self.entropy.jitter()) {
                PermitChoice::Try(number) => {
                    let attempt = self.start_attempt(
                        &permit_request(request, number),
                        AttemptOptions { is_first: is_first && tried.is_empty(), wants_ttl: false },
                    );
                    match self.decide(attempt, client).await {
                        Decided::Held => {}
                        Decided::Split => is_split = true,
                        decided => return decided,
                    }
                    if client.has_left() {
                        return Decided::Held;
                    }
                    tried.push(number);
                }
                PermitChoice::Split => return Decided::Split,
                PermitChoice::Held => return if is_split { Decided::Split } else { Decided::Held },
            }
        }
    }

    /// Acquires the internal lock that serializes one owner's attempts on a semaphore across all proxies, so that the
    /// owner cannot get two permits. It is held until the returned attempt is released.
    ///
    /// Returns `Ok(None)` if the client disconnects or the wait times out. The proxy that holds the internal lock may
    /// have died, so the caller continues without it.
    async fn take_turn(
        self: &Arc<Self>,
        request: &AcquireRequest,
        owner: &Owner,
        client: &ClientPresence,
    ) -> Result<Option<Attempt>, Decided> {
        let node_timeout_ms = u64::try_from(self.rules.node_timeout.as_millis()).unwrap_or(u64::MAX);
        // The turn must outlast several rounds, each of which may wait `node_timeout_ms` for a primary.
        let ttl = Ttl::from_millis(node_timeout_ms.saturating_mul(NODE_TIMEOUT_TTL_FRACTION));
        let ttl = ttl.map_or(request.ttl, |ttl| ttl.min(request.ttl));
        let turn = AcquireRequest::plain(request.resource().turn_of(owner), ttl);
        let (mut backoff, began) = (Backoff::new(OWNER_TURN_BACKOFF), self.clock.now());
        loop {
            match self.decide(self.start_attempt(&turn, AttemptOptions::default()), client).await {
                Decided::Granted(attempt) => return Ok(Some(attempt)),
                Decided::Held | Decided::Split => {}
                unsettled @ Decided::Unsettled(..) => return Err(unsettled),
            }
            if client.has_left() || self.clock.now().since(began) > self.rules.node_timeout * 2 {
                return Ok(None);
            }
            tokio::time::sleep(backoff.next_with_full_jitter(self.entropy.jitter())).await;
        }
    }

    /// Releases the internal lock that serializes one owner's attempts on a semaphore, so that its next attempt can
    /// start.
    fn end_turn(&self, mut turn: Attempt) {
        turn.kept = true;
        let lock = (&turn.key.resource, &turn.token);
        self.submit_releases(turn.key.round.close().iter(), lock, DeleteReason::Requested, WakeWaiters::No);
    }

    /// Takes over the permit that the owner already holds, if any. The future is boxed because this recurses through
    /// `try_take_over`.
    pub(crate) fn take_over_own_permit<'a>(
        self: &'a Arc<Self>,
        request: &'a AcquireRequest,
        permits: Permits,
        client: &'a ClientPresence,
    ) -> Pin<Box<dyn Future<Output = Decided> + Send + 'a>> {
        Box::pin(async move {
            let Some(owner) = &request.owner else { return Decided::Held };
            let (mut seen, timeout) = (PermitsSeen::default(), self.attempt_timeout(request.ttl));
            for numbers in permits.parts(0) {
                match self.read_permits(request.resource(), numbers, timeout, ReadUntil::Quorum).await {
                    Ok(part) => seen.add(part),
                    Err(reason) => return Decided::Unsettled(AcquireVerdict::NoQuorum, reason),
                }
            }
            match seen.own(owner) {
                Some(number) => self.try_take_over(&permit_request(request, number), client).await,
                None => Decided::Held,
            }
        })
    }

    /// Reads every permit that a semaphore named `resource` could have, and returns the number and the holder's token
    /// of each one that is held.
    pub(crate) async fn held_permits(
        &self,
        resource: &Resource,
        client: &ClientPresence,
        voters: Voters,
    ) -> Result<Vec<(u16, Bytes)>, NoQuorum> {
        let _turn = client.lock_permit_scan().await;
        let mut next_scan = self.permit_scans.lock().await;
        let mut held = Vec::new();
        for numbers in Permits::MAX.parts(0) {
            sleep_until(*next_scan).await;
            let seen =
                self.read_permits(resource, numbers, self.rules.node_timeout, ReadUntil::Settled(voters)).await?;
            held.extend(seen.held(self.quorum()));
            *next_scan = Instant::now() + PERMIT_SCAN_PAUSE;
        }
        Ok(held)
    }

    /// Reads the permits in `numbers` from the primaries.
    async fn read_permits(
        &self,
        resource: &Resource,
        numbers: Range<u16>,
        timeout: Duration,
        until: ReadUntil,
    ) -> Result<PermitsSeen, NoQuorum> {
        let empty_read = |quorum: Quorum| PermitsRead {
            until,
            seen: PermitsSeen::of(numbers.clone(), Vec::with_capacity(quorum.total())),
            answered: NodeSet::EMPTY,
        };
        let operation = |ticket| operation::InspectPermits::new(resource.clone(), numbers.clone(), ticket);
        let question = self.submit_to_all(empty_read, timeout, operation);
        let (answered, seen) = question.answer(|read| (read.answered, std::mem::take(&mut read.seen))).await;
        if answered.len() >= question.quorum.needed() {
            Ok(seen)
        } else {
            Err(self.explain((answered, question.reasons())))
        }
    }
}

/// Returns the request for the semaphore's permit `number`, which is acquired like an ordinary exclusive lock with a
/// name of its own.
fn permit_request(request: &AcquireRequest, number: u16) -> AcquireRequest {
    AcquireRequest {
        resources: Resources::One(request.resource().permit(number)),
        kind: LockKind::Exclusive,
        ..request.clone()
    }
}
