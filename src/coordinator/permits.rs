//! RLOCK … PERMITS: a lock with room for several holders.
//!
//! A look at the primaries shows which permits are free, then one of them is taken as any other lock. Those who look at the same
//! time choose at random, so that they seldom meet; who does meet somebody goes on with the next.
//!
//! An owner that asks again gets the permit that it has. Two of its tries that are under way at the same time, through two proxies,
//! would each find another one free. So an owner's tries go one after the other: each holds a lock of its own meanwhile, for a few
//! round trips.
//!
//! There may be a thousand permits, and no look is worth that others wait for it. So a primary is asked about a part of them at a
//! time, and where all have to be looked through, that is done for one client after the other.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::acquire::{Attempt, Decided};
use super::{AcquireRequest, Backoff, ClientPresence, Coordinator, NoQuorum};
use crate::command::Resources;
use crate::limits::{NODE_TIMEOUT_TTL_FRACTION, OWNERS_TURN_PAUSE, PERMIT_SEARCH_REST};
use crate::lock::{
    AcquireVerdict, NodeId, NodeSet, Owner, PermitChoice, Permits, PermitsSeen, PermitsVote, Quorum, Resource, Ttl,
};
use crate::primary::{Count, operation};

/// A look at some permits of a lock.
struct PermitsLook {
    until: LookUntil,
    seen: PermitsSeen,
    answered: NodeSet,
}

/// When a look ends, at the latest when nobody is left who could answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LookUntil {
    /// A quorum has answered: whether a permit is free shows when it is taken.
    Quorum,
    /// No answer that is missing can change what is held.
    Settled,
}

impl Count for PermitsLook {
    type Vote = PermitsVote;

    fn count(&mut self, node: NodeId, vote: PermitsVote, quorum: Quorum) -> bool {
        if let PermitsVote::Holders(holders) = vote {
            self.answered.insert(node);
            self.seen.answer(holders);
        }
        self.answered.len() >= quorum.needed() && (self.until == LookUntil::Quorum || self.seen.is_settled(quorum))
    }
}

impl Coordinator {
    /// Tries for a permit until it has one, or none is free.
    pub(super) async fn try_for_permit(
        self: &Arc<Self>,
        request: &AcquireRequest,
        permits: Permits,
        first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let Some(owner) = request.successor() else {
            return self.try_for_permits(request, permits, first, client).await;
        };
        let turn = match self.take_turn(request, owner, client).await {
            Ok(turn) => turn,
            Err(decided) => return decided,
        };
        let decided = self.try_for_permits(request, permits, first, client).await;
        if let Some(turn) = turn {
            self.end_turn(turn);
        }
        decided
    }

    async fn try_for_permits(
        self: &Arc<Self>,
        request: &AcquireRequest,
        permits: Permits,
        mut first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let timeout = request.ttl.node_timeout(self.rules.node_timeout);
        let (mut seen, mut is_split) = (PermitsSeen::default(), false);
        let mut parts = permits.parts(self.entropy.jitter()).peekable();
        while let Some(numbers) = parts.next() {
            match self.look_at_permits(request.resource(), numbers, timeout, LookUntil::Quorum).await {
                Ok(part) => seen.add(part),
                Err(reason) => return Decided::Unsettled(AcquireVerdict::NoQuorum, reason),
            }
            if request.successor().is_some() && parts.peek().is_some() {
                // Its own may be among the others.
                continue;
            }
            match self.try_for_one_of(request, &std::mem::take(&mut seen), first, client).await {
                Decided::Held => {}
                Decided::Split => is_split = true,
                decided => return decided,
            }
            if client.has_left() {
                return Decided::Held;
            }
            first = false;
        }
        if is_split { Decided::Split } else { Decided::Held }
    }

    /// Tries for one of the permits that were looked at.
    async fn try_for_one_of(
        self: &Arc<Self>,
        request: &AcquireRequest,
        seen: &PermitsSeen,
        first: bool,
        client: &ClientPresence,
    ) -> Decided {
        let mut tried = Vec::new();
        let mut is_split = false;
        loop {
            match seen.choose(request.owner.as_ref(), &tried, self.entropy.jitter()) {
                PermitChoice::Try(number) => {
                    let attempt = self.start_attempt(&of_permit(request, number), first && tried.is_empty(), false);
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

    /// Waits until no other try of this owner is under way, through whichever proxy, and keeps others waiting until what is
    /// returned ends. `None`: one that takes so long is no longer waited for, since its proxy may have died.
    async fn take_turn(
        self: &Arc<Self>,
        request: &AcquireRequest,
        owner: &Owner,
        client: &ClientPresence,
    ) -> Result<Option<Attempt>, Decided> {
        let node_timeout_ms = u64::try_from(self.rules.node_timeout.as_millis()).unwrap_or(u64::MAX);
        // As long as a lock has to live so that its attempts may wait for a primary for all of `node_timeout_ms`.
        let ttl = Ttl::from_millis(node_timeout_ms.saturating_mul(NODE_TIMEOUT_TTL_FRACTION));
        let ttl = ttl.map_or(request.ttl, |ttl| ttl.min(request.ttl));
        let turn = AcquireRequest::plain(request.resource().turn_of(owner), ttl);
        let (mut pauses, began) = (Backoff::new(OWNERS_TURN_PAUSE), self.clock.now());
        loop {
            match self.decide(self.start_attempt(&turn, false, false), client).await {
                Decided::Granted(attempt) => return Ok(Some(attempt)),
                Decided::Held | Decided::Split => {}
                unsettled @ Decided::Unsettled(..) => return Err(unsettled),
            }
            if client.has_left() || self.clock.now().since(began) > self.rules.node_timeout * 2 {
                return Ok(None);
            }
            tokio::time::sleep(pauses.next(self.entropy.jitter())).await;
        }
    }

    /// The owner's next try may begin.
    fn end_turn(&self, mut turn: Attempt) {
        turn.kept = true;
        self.submit_releases(turn.key.round.close().iter(), &turn.key.resource, &turn.token, false);
    }

    /// Takes over the permit that the owner holds already, if there is one. Boxed, since that asks for one as for any other lock.
    pub(super) fn look_for_own_permit<'a>(
        self: &'a Arc<Self>,
        request: &'a AcquireRequest,
        permits: Permits,
        client: &'a ClientPresence,
    ) -> Pin<Box<dyn Future<Output = Decided> + Send + 'a>> {
        Box::pin(async move {
            let Some(owner) = &request.owner else { return Decided::Held };
            let (mut seen, timeout) = (PermitsSeen::default(), request.ttl.node_timeout(self.rules.node_timeout));
            for numbers in permits.parts(0) {
                match self.look_at_permits(request.resource(), numbers, timeout, LookUntil::Quorum).await {
                    Ok(part) => seen.add(part),
                    Err(reason) => return Decided::Unsettled(AcquireVerdict::NoQuorum, reason),
                }
            }
            match seen.own(owner) {
                Some(number) => self.look(&of_permit(request, number), client).await,
                None => Decided::Held,
            }
        })
    }

    /// The permits of a lock that are held, and by whom: all that there may be are looked through.
    pub(super) async fn held_permits(
        &self,
        resource: &Resource,
        client: &ClientPresence,
    ) -> Result<Vec<(u16, Bytes)>, NoQuorum> {
        let _turn = client.turn_to_search().await;
        let mut next_search = self.permit_searches.lock().await;
        let mut held = Vec::new();
        for numbers in Permits::MOST.parts(0) {
            sleep_until(*next_search).await;
            let seen = self.look_at_permits(resource, numbers, self.rules.node_timeout, LookUntil::Settled).await?;
            held.extend(seen.held(self.quorum()));
            *next_search = Instant::now() + PERMIT_SEARCH_REST;
        }
        Ok(held)
    }

    /// What the primaries say of the permits with these numbers.
    async fn look_at_permits(
        &self,
        resource: &Resource,
        numbers: Range<u16>,
        timeout: Duration,
        until: LookUntil,
    ) -> Result<PermitsSeen, NoQuorum> {
        let none = |quorum: Quorum| PermitsLook {
            until,
            seen: PermitsSeen::of(numbers.clone(), Vec::with_capacity(quorum.total())),
            answered: NodeSet::EMPTY,
        };
        let operation = |ticket| operation::InspectPermits::new(resource.clone(), numbers.clone(), ticket);
        let question = self.ask_all(none, timeout, operation);
        let (answered, seen) = question.answer(|look| (look.answered, std::mem::take(&mut look.seen))).await;
        if answered.len() >= question.quorum.needed() {
            Ok(seen)
        } else {
            Err(self.explain((answered, question.reasons()), false))
        }
    }
}

/// The request for one permit of a lock, which is an ordinary lock.
fn of_permit(request: &AcquireRequest, number: u16) -> AcquireRequest {
    AcquireRequest { resources: Resources::One(request.resource().permit(number)), permits: None, ..request.clone() }
}
