//! RLOCK … PERMITS: a counting semaphore.
//!
//! An attempt first reads which permits are free, and then acquires one like any other lock. Clients choose at random
//! so that concurrent attempts rarely collide. A client that loses a permit reads again, and tries another. If the last
//! read showed the semaphore mostly free, the attempt skips the read and tries a random permit first (`hints`).
//!
//! A primary refuses a permit if the name has [another kind of holder](crate::lock::Sharer). The request then reads the name, and is
//! refused if that holder is not just an attempt.
//!
//! With `TAKEOVER`, an owner gets the permit that it already holds. Two concurrent attempts of one owner through different
//! proxies could each find a different free permit, so an owner's attempts are serialized: each holds an internal lock,
//! the owner's *turn*, for a few round trips.
//!
//! A lock may have about a thousand permits, and reading them must not delay other clients. They are therefore read in
//! ranges, and full scans run for one client at a time.
//!
//! Always trying a random permit before the read would be as fast as a plain lock while permits are free, but cost a
//! round trip whenever that permit is taken.

use std::collections::BTreeSet;
use std::iter::once;
use std::ops::{ControlFlow, Range};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::contest::Contest;
use super::hints::hash_keys;
use super::round::AcquireRound;
use super::{Attempt, Decided};
use crate::backoff::Backoff;
use crate::coordinator::acquire::AttemptOptions;
use crate::coordinator::deletes::WakeWaiters;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum, Resources};
use crate::limits::{
    NODE_TIMEOUT_TTL_FRACTION, OWNER_TURN_BACKOFF, PERMIT_RETRY_RACES, PERMIT_RETRY_TIME, PERMIT_SCAN_PAUSE,
    PERMIT_SCARCITY,
};
use crate::lock::{
    AcquireVote, DeleteReason, Holder, LockKind, Moment, NodeId, NodeSet, Owner, PermitChoice, Permits, PermitsSeen,
    PermitsVote, Quorum, Resource, Token, Ttl,
};
use crate::primary::{Count, Ticket, Voters, operation};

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

/// How a read has found a semaphore.
enum Outlook {
    /// Most permits would have stayed free after the reader and the waiters ahead had got theirs.
    MostlyFree,
    Busy,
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
    /// if no other attempt or wait preceded this call. `permits` has the semaphore's size, and how many free permits
    /// are reserved for earlier waiters.
    pub(crate) async fn acquire_permit(
        self: &Arc<Self>,
        request: &AcquireRequest,
        permits: (Permits, usize),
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
        (permits, reserved): (Permits, usize),
        mut is_first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let mostly_free = &self.hints.mostly_free;
        let semaphore = hash_keys([request.resource()]);
        // An owner must read, because it may already hold a permit.
        if request.successor().is_none() && mostly_free.contains(semaphore) && reserved == 0 {
            let guess = permit_request(request, permits.any(self.entropy.jitter()));
            let attempt = self.start_attempt(&guess, AttemptOptions { is_first, wants_ttl: false });
            match self.decide_late(attempt, client).await {
                Decided::Held | Decided::Split(_) if client.has_left() => return Decided::Held,
                Decided::Held | Decided::Split(_) => is_first = false,
                decided => return decided,
            }
        }

        // By bad luck, one rival can win the race for each of a few permits in turn.
        let began = self.clock.now();
        let mut tried = self.try_permits(request, (permits, reserved), (began, is_first), client).await;
        if matches!(tried, ControlFlow::Continue(Outlook::MostlyFree)) && !client.has_left() {
            tried = self.try_permits(request, (permits, reserved), (began, false), client).await;
        }
        tried.break_value().unwrap_or_else(|| {
            mostly_free.remove(semaphore);
            Decided::Held
        })
    }

    /// Tries each permit at most once. Continues if it gets none, with the outlook before its last attempt.
    async fn try_permits(
        self: &Arc<Self>,
        request: &AcquireRequest,
        (permits, reserved): (Permits, usize),
        (began, mut is_first): (Moment, bool),
        client: &ClientPresence,
    ) -> ControlFlow<Decided, Outlook> {
        let mostly_free = &self.hints.mostly_free;
        let semaphore = hash_keys([request.resource()]);
        let mut outlook = Outlook::Busy;
        let mut tried = Vec::new();
        let mut held = BTreeSet::new();
        while tried.len() < permits.count() {
            let (number, seen) = match self.choose_permit(request, (permits, reserved), &tried).await {
                Ok(Some(_)) if !is_first && client.has_left() => break,
                Ok(Some(chosen)) => chosen,
                Ok(None) => break,
                Err(reason) => return ControlFlow::Break(Decided::no_quorum(reason)),
            };
            let permit = permit_request(request, number);
            let is_first = std::mem::take(&mut is_first);
            if seen.is_free(number, self.quorum()) {
                // A second read would only let later requests get there first.
                self.hints.note_free(&permit.resources);
            }
            let decided = self.contend_for_permit(&permit, is_first, client).await;
            if matches!(decided, Some(Decided::Granted(_))) && seen.stays_mostly_free() {
                mostly_free.insert(semaphore);
            } else {
                mostly_free.remove(semaphore);
            }
            if let Some(decided) = decided {
                return ControlFlow::Break(decided);
            }

            // In a busy semaphore some permit is always changing hands, and all losers would race for that one too.
            tried.push(number);
            held.insert(number);
            let taken = seen.held(self.quorum());
            let free = seen.free(self.quorum()).count();
            let is_scarce = free * PERMIT_SCARCITY < taken.len();
            outlook = if free > taken.len() + reserved + 1 { Outlook::MostlyFree } else { Outlook::Busy };
            held.extend(taken.into_iter().map(|(number, _)| number));

            let is_hopeless = is_scarce && tried.len() >= PERMIT_RETRY_RACES;
            let patience = if is_hopeless { PERMIT_RETRY_TIME } else { 3 * PERMIT_RETRY_TIME };
            if self.clock.now().since(began) > patience {
                tried = held.iter().copied().collect();
            }
        }
        ControlFlow::Continue(outlook)
    }

    /// Reads the permits until it finds one that is worth an attempt, and is not in `tried`.
    async fn choose_permit(
        &self,
        request: &AcquireRequest,
        (permits, reserved): (Permits, usize),
        tried: &[u16],
    ) -> Result<Option<(u16, PermitsSeen)>, NoQuorum> {
        // Without every reply, a permit that a bare majority holds looks as if it might be free.
        let (until, timeout) = match tried {
            [] if reserved == 0 => (ReadUntil::Quorum, self.vote_timeout(request)),
            _ => (ReadUntil::Settled(Voters::Sound), self.attempt_timeout(request.ttl).max(2 * self.round_trip())),
        };
        let quorum = self.quorum();
        let mut seen = PermitsSeen::default();
        let mut owed = reserved;
        let waiters = if self.queues.knows_waiters() { self.all_waiters(request.resource()) } else { 0 };
        let mut parts = permits.parts(self.entropy.jitter()).peekable();
        while let Some(numbers) = parts.next() {
            seen.add(self.read_permits(request.resource(), numbers, timeout, until).await?);
            if request.successor().is_some() && parts.peek().is_some() {
                // Read all ranges first: the owner may already hold a permit in a later one.
                continue;
            }
            let seen = std::mem::take(&mut seen);
            let mut skipped = tried.to_vec();
            if let Some(own) = request.successor().and_then(|owner| seen.own(owner)).filter(|own| !tried.contains(own))
            {
                return Ok(Some((own, seen)));
            }
            let free = seen.free(quorum).count();
            if reserved > 0 {
                // All requests leave the same permits, or two of them could each leave the one that the other takes.
                skipped.extend(seen.free(quorum).take(owed));
                let has_surplus = free > owed;
                owed = owed.saturating_sub(free);
                if !has_surplus {
                    continue;
                }
            }
            if !tried.is_empty() {
                skipped.extend(seen.held(quorum).into_iter().map(|(number, _)| number));
            }
            // Waiters choose scarce permits by their rank, so that they do not collide.
            let pick = if free <= waiters { 0 } else { self.entropy.jitter() };
            match seen.choose(None, &skipped, pick) {
                PermitChoice::Try(number) => return Ok(Some((number, seen))),
                PermitChoice::Split => return Ok(seen.contested(&skipped).map(|number| (number, seen))),
                PermitChoice::Held => {}
            }
        }
        Ok(None)
    }

    /// Attempts one permit until the race for it is settled. Returns `None` if a rival has it, so that another permit is
    /// worth a try.
    async fn contend_for_permit(
        self: &Arc<Self>,
        permit: &AcquireRequest,
        mut is_first: bool,
        client: &ClientPresence,
    ) -> Option<Decided> {
        let unless_taken = |decided| Some(decided).filter(|it| !matches!(it, Decided::Held));
        if self.reads_first(permit)
            && !self.meets_race(permit, client)
            && (Box::pin(self.is_taken(permit)).await || !is_first && client.has_left())
        {
            return None;
        }
        let mut contest = Contest::new(self.clock.now());
        if self.meets_race(permit, client) {
            is_first = false;
            if let Some(settled) = Box::pin(self.follow(&mut contest, permit, client)).await {
                return unless_taken(settled);
            }
        }

        let mut for_name = None;
        loop {
            let options = AttemptOptions { is_first: std::mem::take(&mut is_first), wants_ttl: false };
            let attempt = self.start_attempt(permit, options);
            let round = Arc::clone(&attempt.key.round);
            let decided = self.decide_late(attempt, client).await;

            if matches!(decided, Decided::Held | Decided::Split(_)) && round.saw_readers() {
                let for_name = for_name.get_or_insert_with(|| Box::new(Contest::new(round.window.started)));
                if Box::pin(self.is_taken_in(for_name, &name_request(permit))).await {
                    return Some(Decided::Held);
                }
            }

            let Decided::Split(rounds) = &decided else { return unless_taken(decided) };
            if let Some(settled) = Box::pin(self.settle(&mut contest, permit, rounds, client)).await {
                return unless_taken(settled);
            }
        }
    }

    /// Returns the number of permits that no holder is known to have on a quorum.
    pub(crate) async fn unheld_permits(&self, resource: &Resource, permits: Permits) -> Result<usize, NoQuorum> {
        let mut unheld = permits.count();
        for numbers in permits.parts(0) {
            let read = self.read_permits(resource, numbers, self.rules.node_timeout, ReadUntil::Settled(Voters::Sound));
            unheld -= read.await?.held(self.quorum()).len();
        }
        Ok(unheld)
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
        let turn =
            AcquireRequest { wait: request.wait, ..AcquireRequest::plain(request.resource().turn_of(owner), ttl) };
        let mut backoff = Backoff::new(OWNER_TURN_BACKOFF);
        let began = self.clock.now();
        let mut first_round = None;

        loop {
            let attempt = self.start_attempt(&turn, AttemptOptions::default());
            let first_round = first_round.get_or_insert_with(|| Arc::clone(&attempt.key.round));
            match self.decide_late(attempt, client).await {
                Decided::Granted(attempt) => return Ok(Some(attempt)),
                Decided::Held | Decided::Split(_) => {}
                unsettled @ Decided::Unsettled(..) => return Err(unsettled),
            }
            if client.has_left() {
                return Ok(None);
            }
            if self.clock.now().since(began) > self.rules.node_timeout * 2 {
                self.end_stale_turns(turn.resource(), first_round);
                return Ok(None);
            }
            tokio::time::sleep(backoff.next_with_full_jitter(self.entropy.jitter())).await;
        }
    }

    /// Deletes the turns that refused `round` a timeout ago, so that the owner's further attempts do not wait for them too.
    fn end_stale_turns(&self, turn: &Resource, round: &AcquireRound) {
        for node in round.quorum.nodes() {
            if let Some(AcquireVote::Held(Holder::Value(record))) = round.vote(node)
                && let Ok(token) = Token::of_record(record)
            {
                self.submit_releases(once(node), (turn, &token), DeleteReason::Requested, WakeWaiters::No);
            }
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
            let mut seen = PermitsSeen::default();
            let timeout = self.vote_timeout(request);
            for numbers in permits.parts(0) {
                match self.read_permits(request.resource(), numbers, timeout, ReadUntil::Quorum).await {
                    Ok(part) => seen.add(part),
                    Err(reason) => return Decided::no_quorum(reason),
                }
            }
            match seen.own(owner) {
                Some(number) => self.try_take_over(&permit_request(request, number), client).await,
                None => Decided::Held,
            }
        })
    }

    /// Reads these `permits` of a semaphore, and returns the number and the holder's token of each one that is held.
    pub(crate) async fn held_permits(
        &self,
        (resource, permits): (&Resource, Permits),
        client: &ClientPresence,
        voters: Voters,
    ) -> Result<Vec<(u16, Bytes)>, NoQuorum> {
        let _turn = client.lock_permit_scan().await;
        let mut next_scan = self.permit_scans.lock().await;
        let mut held = Vec::new();
        for numbers in permits.parts(0) {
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
        let operation = |ticket| operation::InspectPermits::new(resource.clone(), numbers.clone(), ticket);
        self.read_many(numbers.clone(), operation, timeout, until).await
    }

    /// Returns the record that a quorum has of each of these locks, which are as few as the permits of one read.
    pub async fn read_holders(&self, locks: &[Resource]) -> Vec<Option<Bytes>> {
        let keys = Arc::from(locks);
        let count = u16::try_from(locks.len()).unwrap_or(u16::MAX);
        let operation = |ticket| operation::InspectPermits::of_locks(Arc::clone(&keys), ticket);
        let seen =
            self.read_many(0..count, operation, self.late_timeout(), ReadUntil::Quorum).await.unwrap_or_default();

        let mut records = vec![None; locks.len()];
        for (index, record) in seen.held(self.quorum()) {
            records[usize::from(index)] = Some(record);
        }
        records
    }

    async fn read_many(
        &self,
        numbers: Range<u16>,
        operation: impl Fn(Ticket<PermitsVote>) -> operation::InspectPermits,
        timeout: Duration,
        until: ReadUntil,
    ) -> Result<PermitsSeen, NoQuorum> {
        let empty_read = |quorum: Quorum| PermitsRead {
            until,
            seen: PermitsSeen::of(numbers.clone(), Vec::with_capacity(quorum.total())),
            answered: NodeSet::EMPTY,
        };
        let question = self.submit_to_all(empty_read, timeout, operation);
        let take = |read: &mut PermitsRead| (read.answered, std::mem::take(&mut read.seen));
        let answer = self.without_stragglers(question.answer(take), || question.with(|read| read.answered)).await;
        let (answered, seen) = answer.unwrap_or_else(|| question.with(|read| (read.answered, read.seen.clone())));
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
        semaphore: request.kind.permits(),
        ..request.clone()
    }
}

/// Returns the request with which to read the semaphore's own name. Its owner takes nothing over there.
fn name_request(permit: &AcquireRequest) -> AcquireRequest {
    let kind = permit.semaphore.map_or(LockKind::Exclusive, LockKind::Semaphore);
    AcquireRequest { kind, ..AcquireRequest::plain(permit.resource().client_name().into_owned(), permit.ttl) }
}
