//! Extends a lock, for REXTEND, RMEXTEND and the renewal of a session lock.
//!
//! An extension may have a *deadline*. A late success is as good as an early one, so it then waits and retries until that
//! time instead of `node_timeout_ms`. Only a deadline that is the end of the holder's validity permits a reclaim. A rescue
//! needs that too, unless this proxy [remembers](super::validities) the validity.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::leases::{BoundLock, GONE, LockSession};
use super::reclaim::Pass;
use super::repair::Repairable;
use crate::clock::Clock;
use crate::coordinator::reporting::history::End;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{ClientPresence, Coordinator, NoQuorum, ValidityWindow};
use crate::limits::{RECONNECT_MAX, RESCUE_TIME};
use crate::lock::{
    Confirmed, ExtendTally, ExtendVerdict, ExtendVote, Moment, NodeId, NodeSet, Quorum, Resource, SafetyBounds, Token,
    Ttl, Validity, renewal,
};
use crate::primary::operation::ReclaimStep;
use crate::primary::{Count, FollowUp, NoVoteReason, NoVoteReasons, SingleRound, operation};

/// How long a client's extension keeps trying.
#[derive(Debug, Clone)]
pub enum Retry {
    /// Only while the membership is in transition.
    Briefly,
    /// `WITHIN`: until the holder's validity ends. The lock may be reclaimed.
    Within(Within),
    /// `WAIT`: until a timeout. It says nothing about the validity, so the lock is never reclaimed.
    Wait(Within),
}

impl From<Option<Within>> for Retry {
    fn from(within: Option<Within>) -> Self {
        within.map_or(Self::Briefly, Self::Within)
    }
}

/// The limits on a client's retries.
#[derive(Debug, Clone)]
pub struct Within {
    pub deadline: Moment,
    /// Retries stop when the client leaves, or the proxy shuts down.
    pub client: Arc<ClientPresence>,
}

pub(crate) type ExtendRound = Arc<SingleRound<Extending>>;

/// The result of [`Coordinator::extend`].
#[derive(Debug)]
pub enum Extended {
    Extended(Extension),
    /// The token no longer holds the lock.
    Lost,
    NoQuorum(NoQuorum),
}

/// The result of [`Coordinator::extend_several`].
#[derive(Debug)]
pub enum ExtendedSeveral {
    Extended(Vec<Extension>),
    /// The token no longer holds at least one of the locks.
    Lost,
    NoQuorum(NoQuorum),
}

/// A successful extension of a lock's ttl. The remaining validity is computed only when the reply is written.
pub struct Extension {
    coordinator: Arc<Coordinator>,
    pub(crate) round: ExtendRound,
    window: ValidityWindow,
    pub(crate) lease: Option<Arc<BoundLock>>,
}

impl Extension {
    /// Returns whether the extended lock is a session lock that has been lost since the extension.
    pub fn is_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.lock().lease.is_lost())
    }

    /// Returns the validity remaining at `now`, or `None` if it has expired.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        self.window.validity(now)
    }

    /// Returns the error for an extension whose validity expired before the reply could be written. The lock is still
    /// valid for as long as it was before the extension.
    pub fn too_late(self) -> NoQuorum {
        self.coordinator.explain_too_late(self.round.report())
    }
}

impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extension({:?})", self.window)
    }
}

/// The votes on one extension of a lock, with the start time and ttl that determine whether they arrive in time.
pub(crate) struct Extending {
    pub(crate) votes: ExtendTally,
    pub(crate) window: ValidityWindow,
    /// When replies that the record is absent stop counting.
    late_at: Moment,
    lock: Option<Repairable>,
    /// The primaries that have reported the record absent, whether or not that counted.
    missing: NodeSet,
    /// Those of them that have lost no data since they could have had the record.
    denying: NodeSet,
    is_extended: bool,
    /// Whether the last vote has completed the quorum, or has since found another primary to reclaim the lock on.
    should_reclaim: bool,
    /// The end of the previous validity, if it is known.
    deadline: Option<Moment>,
    clock: Clock,
}

impl Extending {
    fn verdict(&mut self) -> Option<ExtendVerdict> {
        let ValidityWindow { started, ttl, drift, .. } = self.window;
        let now = self.clock.now();
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.votes.void_reclaims();
        }
        self.votes.poll(now, started, ttl, drift)
    }

    /// Whether a failed round permits a reclaim.
    fn permits_reclaim(&self) -> bool {
        let Some(Repairable { coordinator, token, .. }) = &self.lock else { return false };

        // A member that refuses writes lacks every lock that is newer than its fault, and counts as silent.
        let may_have_ended = self.denying.iter().any(|node| !coordinator.nodes[node.index()].refuses_writes());
        let is_valid = self.deadline.is_some_and(|deadline| self.clock.now() < deadline);
        is_valid && !may_have_ended && coordinator.reclaims(token)
    }
}

impl Count for Extending {
    type Vote = ExtendVote;

    fn count(&mut self, node: NodeId, vote: ExtendVote, _quorum: Quorum) -> bool {
        if matches!(vote, ExtendVote::Lacking | ExtendVote::LackingInQuarantine) {
            self.missing.insert(node);
        }
        if vote == ExtendVote::Lacking {
            self.denying.insert(node);
        }
        let was_decided = self.votes.is_decided();
        let is_late = vote == ExtendVote::Lacking && self.clock.now() > self.late_at;
        self.votes.handle_vote(node, if is_late { ExtendVote::Unknown } else { vote });
        let verdict = self.verdict();
        self.is_extended = verdict == Some(ExtendVerdict::Extended);
        if let Some(lock) = self.lock.as_ref().filter(|_| self.is_extended && !was_decided) {
            lock.remember_renewal(self.window);
        }
        self.should_reclaim = self.is_extended && (!was_decided || vote == ExtendVote::Reclaimable);
        verdict.is_some()
    }

    /// After a success, reclaims or repairs the lock on the primaries that the quorum did not need. After a loss, removes
    /// the records that the round has prolonged.
    fn poll_follow_up(&mut self) -> Option<FollowUp> {
        if self.votes.has_left_strays() {
            let lock = self.lock.take()?;
            return Some(Box::new(move || lock.follow_lost()));
        }

        let reclaimable = if mem::take(&mut self.should_reclaim) { self.votes.reclaimable() } else { NodeSet::EMPTY };
        let missing = self.missing;
        let window = self.window;
        if !self.is_extended || reclaimable.is_empty() && missing.is_empty() {
            return None;
        }
        // Only one repair is started.
        let lock = if missing.is_empty() { self.lock.clone() } else { self.lock.take() }?;
        Some(Box::new(move || {
            lock.reclaim(reclaimable, window.ttl);
            if !missing.is_empty() {
                lock.remember_missed(window);
                lock.repair(missing, None);
            }
        }))
    }

    /// A primary that is far behind the quorum skips the extension, or it would never catch up.
    fn is_wanted(&self) -> bool {
        !self.votes.is_decided() || self.clock.now() <= self.late_at
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }
}

impl SingleRound<Extending> {
    pub(crate) fn verdict(&self) -> impl Future<Output = ExtendVerdict> {
        self.answer(|extending| extending.verdict().unwrap_or(ExtendVerdict::NoQuorum))
    }

    /// Starts a rescue if the members that have answered disagree, and the lock is known to be valid. Returns whether so.
    fn rescue_if_split(&self) -> bool {
        let lock = self.with(|extending| extending.lock.as_ref().filter(|_| extending.votes.is_split()).cloned());
        lock.is_some_and(|lock| lock.rescue_if_valid(self.with(|extending| extending.deadline)))
    }

    /// The same while a vote is outstanding. A short lock would end before its rescue, which could only delay that vote.
    fn rescue_early(&self) -> bool {
        self.extension().ttl.as_duration() > RESCUE_TIME && self.rescue_if_split()
    }

    /// Returns the lifetime that the round confirms if it succeeds.
    pub(crate) fn extension(&self) -> Confirmed {
        self.with(|Extending { window, .. }| Confirmed { started: window.started, ttl: window.ttl })
    }

    /// Returns the primaries that gave a usable reply, and the reasons why the others did not.
    pub(crate) fn report(&self) -> (NodeSet, NoVoteReasons) {
        let (answered, missing) = self.with(|extending| (extending.votes.answered(), extending.missing));
        let mut reasons = self.reasons();
        for node in missing.without(answered).iter() {
            reasons[node.index()]
                .get_or_insert_with(|| NoVoteReason::Other("lacks the lock, but may have lost it".into()));
        }
        (answered, reasons)
    }
}

impl Coordinator {
    /// Extends the lock to at least `ttl` from now, if `token` holds it.
    pub fn extend(
        self: Arc<Self>,
        resource: Resource,
        token: Token,
        ttl: Ttl,
        retry: impl Into<Retry>,
    ) -> impl Future<Output = Extended> {
        self.extend_on(None, resource, token, ttl, retry)
    }

    /// Like [`extend`](Self::extend), for the connection `caller`, on which a lost session lock stays lost.
    pub async fn extend_on(
        self: Arc<Self>,
        caller: Option<Arc<LockSession>>,
        resource: Resource,
        token: Token,
        ttl: Ttl,
        retry: impl Into<Retry>,
    ) -> Extended {
        let caller = caller.as_deref();
        let lease = self.lease_for(caller, &resource, &token);
        if let Some(lease) = &lease {
            lease.lock().lease.used();
        }
        let is_lost = || lease.as_ref().is_some_and(|lease| self.is_lost_on(caller, lease));
        if is_lost() {
            self.counters.rextend_lost.increment();
            return Extended::Lost;
        }
        if self.is_lost_stray(&resource, &token) {
            return self.lose(lease, &resource, &token);
        }

        let retry = retry.into();
        if let (Err(reason), Retry::Briefly | Retry::Wait(_)) = (self.check_age(ttl), &retry) {
            self.counters.rextend_noquorum.increment();
            return Extended::NoQuorum(reason);
        }

        let (round, verdict) = self.extend_records(&resource, &token, ttl, retry).await;
        let window = round.with(|extending| extending.window);
        match verdict {
            ExtendVerdict::Extended => {
                let extension = round.extension();
                if lease
                    .as_ref()
                    .is_some_and(|lease| self.extended_bound(lease, extension, ttl) && lease.belongs_to(caller))
                {
                    self.counters.rextend_lost.increment();
                    return Extended::Lost;
                }
                self.counters.rextend_extended.increment();
                self.note_extension(resource.as_bytes(), token.as_bytes(), extension);
                let lease = lease.filter(|lease| lease.belongs_to(caller));
                Extended::Extended(Extension { coordinator: self, round, window, lease })
            }
            ExtendVerdict::NoQuorum if !is_lost() => {
                self.counters.rextend_noquorum.increment();
                self.note_failed_extension(&resource, token.as_bytes(), window.started);
                let too_late = window.validity(self.clock.now()).is_none();
                Extended::NoQuorum(if too_late {
                    self.explain_too_late(round.report())
                } else {
                    self.explain(round.report())
                })
            }
            ExtendVerdict::Lost | ExtendVerdict::NoQuorum => self.lose(lease, &resource, &token),
        }
    }

    fn lose(self: &Arc<Self>, lease: Option<Arc<BoundLock>>, resource: &Resource, token: &Token) -> Extended {
        self.counters.rextend_lost.increment();
        if let Some(lease) = lease {
            self.lose_bound(&lease);
        }
        self.note_end(resource, token.as_bytes(), End::Lost(GONE));
        Extended::Lost
    }

    /// Extends each of these locks that `token` holds to at least `ttl` from now.
    pub async fn extend_several(
        self: Arc<Self>,
        caller: Option<Arc<LockSession>>,
        resources: Arc<[Resource]>,
        token: Token,
        ttl: Ttl,
        retry: impl Into<Retry>,
    ) -> ExtendedSeveral {
        let retry = retry.into();
        let extensions = resources.iter().map(|resource| {
            Arc::clone(&self).extend_on(caller.clone(), resource.clone(), token.clone(), ttl, retry.clone())
        });
        let mut extended = Vec::new();
        let mut is_lost = false;
        let mut unsettled = None;
        for outcome in join_all(extensions).await {
            match outcome {
                Extended::Extended(extension) => extended.push(extension),
                Extended::Lost => is_lost = true,
                Extended::NoQuorum(reason) => unsettled = unsettled.or(Some(reason)),
            }
        }
        match unsettled {
            _ if is_lost => ExtendedSeveral::Lost,
            Some(reason) => ExtendedSeveral::NoQuorum(reason),
            None => ExtendedSeveral::Extended(extended),
        }
    }

    /// Runs rounds until one is conclusive, or a retry is no longer useful.
    async fn extend_records(
        self: &Arc<Self>,
        resource: &Resource,
        token: &Token,
        ttl: Ttl,
        retry: Retry,
    ) -> (ExtendRound, ExtendVerdict) {
        let (within, valid_until) = match &retry {
            Retry::Briefly => (None, None),
            Retry::Within(within) => (Some(within), Some(self.end_of_validity(within))),
            Retry::Wait(within) => (Some(within), None),
        };
        let submit = |pass| {
            let timeout = self.round_timeout(ttl, within.map(|within| within.deadline));
            self.submit_round((resource.clone(), token.clone()), ttl, timeout, valid_until, pass)
        };
        let mut membership_backoff = MembershipBackoff::default();
        loop {
            let round = submit(Pass::First);
            let (round, verdict) = match within {
                Some(Within { deadline, client }) => {
                    let hedge = |pass| self.may_retry(client).then(|| submit(pass));
                    Box::pin(self.decide_extension(round, *deadline, hedge)).await
                }
                None => decided(round).await,
            };
            self.log_extension(resource, token, &round, verdict);

            // After a stall, the known validity can end long before the deadline. Only a new command can then reclaim the lock.
            let is_expired = valid_until.is_some_and(|until| until <= self.clock.now());
            let needs_new_command = is_expired && round.with(|extending| extending.votes.needs_reclaim());
            let should_retry = verdict == ExtendVerdict::NoQuorum
                && !needs_new_command
                && match within {
                    Some(within) if Box::pin(self.pause_before_retry(ttl, within)).await => true,
                    // A drain ends those retries, but not the brief ones that a plain extension gets.
                    Some(within) if !self.queues.is_closed() || self.clock.now() >= within.deadline => false,
                    _ => self.explain(round.report()).is_transient() && membership_backoff.pause().await,
                };
            if !should_retry {
                return (round, verdict);
            }
        }
    }

    /// `WITHIN` counts from the command's arrival, which may be long before its start.
    fn end_of_validity(&self, Within { deadline, client }: &Within) -> Moment {
        let now = self.clock.now();
        let arrived = self.arrival_before_stall(client, now).or(client.last_input()).unwrap_or(now);
        deadline.before(now.since(arrived))
    }

    /// Returns whether to retry.
    async fn pause_before_retry(&self, ttl: Ttl, Within { deadline, client }: &Within) -> bool {
        let now = self.clock.now();
        // The client waits meanwhile, and `WITHIN` may be far shorter than the ttl.
        let delay = renewal::retry_delay(ttl.as_duration(), now, *deadline, self.entropy.jitter());
        let delay = delay.min(RECONNECT_MAX);
        if now.after(delay) >= *deadline {
            return false;
        }
        sleep(delay).await;
        self.may_retry(client)
    }

    fn may_retry(&self, client: &ClientPresence) -> bool {
        !client.is_wait_cancelled() && !self.queues.is_closed()
    }

    /// Waits for the verdict of `first`, or of a further round that `next` starts meanwhile: to reclaim the lock, or as a
    /// hedge.
    ///
    /// Links are ordered, so a second request to a slow primary is pointless. But a primary that has failed may be back
    /// while the round still waits for one that will never answer.
    pub(crate) async fn decide_extension(
        &self,
        first: ExtendRound,
        deadline: Moment,
        mut next: impl FnMut(Pass) -> Option<ExtendRound>,
    ) -> (ExtendRound, ExtendVerdict) {
        let ttl = first.extension().ttl.as_duration();
        let delay = || renewal::hedge_delay(ttl, self.clock.now(), deadline);
        if let Some(verdict) = self.verdict_before_hedge(&first, delay()).await {
            return match self.reclaim_after(&first, verdict, &mut next) {
                Some(second) => decided(second).await,
                None => (first, verdict),
            };
        }
        let mut widening = Widening::new(self);
        let started = first.extension().started;
        let mut newest = Arc::clone(&first);
        let mut rounds = FuturesUnordered::from_iter([decided(first)]);
        loop {
            // A reclaim begins only after a whole round, and a new round does not wait for a suspended link.
            let is_any_silent = || self.nodes.iter().any(|node| node.silent_for() >= self.rules.node_timeout);
            let (has_failure, reclaimable) = newest.with(|it| (it.votes.has_failure(), it.votes.reclaimable()));
            // A late vote is cheaper than a rescue, and another round is useless before that has written.
            let age = self.clock.now().since(started);
            let is_split = age >= self.rules.node_timeout && newest.rescue_early();
            let may_be_rescued = is_split && age > self.rules.node_timeout + self.rules.bounds().remote_release();
            if (has_failure || may_be_rescued || !reclaimable.is_empty() && is_any_silent())
                && self.clock.now() < deadline
                && let Some(round) = next(Pass::First)
            {
                newest = Arc::clone(&round);
                rounds.push(decided(round));
            }

            // The repair of a lock on a bare majority waits for the same slow member.
            widening.set(rounds.len() + usize::from(newest.with(|it| it.votes.is_split())));
            let longest = if is_split { SafetyBounds::PROMPT } else { Duration::MAX };
            while let Ok(Some((round, verdict))) = timeout(delay().min(longest), rounds.next()).await {
                rounds.extend(self.reclaim_after(&round, verdict, &mut next).map(decided));
                if verdict != ExtendVerdict::NoQuorum || rounds.is_empty() {
                    return (round, verdict);
                }
            }
        }
    }

    /// Waits for up to `delay`, but only briefly if a rescue can make a silent member's vote unnecessary.
    async fn verdict_before_hedge(&self, round: &ExtendRound, delay: Duration) -> Option<ExtendVerdict> {
        let patience = delay.min(self.rules.node_timeout);
        let mut verdict = timeout(patience, round.verdict()).await;
        if verdict.is_err() && patience < delay && !round.rescue_early() {
            verdict = timeout(delay.saturating_sub(patience), round.verdict()).await;
        }
        if verdict == Ok(ExtendVerdict::NoQuorum) {
            round.rescue_if_split();
        }
        verdict.ok()
    }

    /// Starts the round that reclaims the lock, if `round` has failed for lack of that.
    fn reclaim_after(
        &self,
        round: &ExtendRound,
        verdict: ExtendVerdict,
        next: impl FnOnce(Pass) -> Option<ExtendRound>,
    ) -> Option<ExtendRound> {
        if verdict != ExtendVerdict::NoQuorum || !round.with(Extending::permits_reclaim) {
            return None;
        }
        self.set.want_grace();
        round.with(|extending| !extending.votes.reclaimable().is_empty()).then(|| next(Pass::Reclaiming))?
    }

    /// Starts a round. If it succeeds but finds the record missing somewhere, it starts a repair.
    pub(crate) fn submit_extension(
        self: &Arc<Self>,
        lock: (Resource, Token),
        ttl: Ttl,
        deadline: Option<Moment>,
        pass: Pass,
    ) -> ExtendRound {
        self.submit_round(lock, ttl, self.round_timeout(ttl, deadline), deadline, pass)
    }

    fn round_timeout(&self, ttl: Ttl, deadline: Option<Moment>) -> Duration {
        match deadline {
            Some(deadline) => deadline.since(self.clock.now()).min(SafetyBounds::ROUND),
            None => ttl.extension_timeout(self.rules.node_timeout),
        }
    }

    /// `deadline` must be the end of the holder's validity, since it permits a reclaim. Such a holder renews again, so its
    /// ttl is cut instead of being refused.
    fn submit_round(
        self: &Arc<Self>,
        (resource, token): (Resource, Token),
        ttl: Ttl,
        timeout: Duration,
        deadline: Option<Moment>,
        pass: Pass,
    ) -> ExtendRound {
        let ttl = if deadline.is_some() { self.cut_to_age(ttl) } else { ttl };
        if self.is_long(ttl) && !token.is_shared() && !resource.is_permit() {
            self.keep_counter(&resource, ttl);
        }
        let now = self.clock.now();
        let extending = |quorum| Extending {
            votes: ExtendTally::new(quorum),
            window: self.window(now, ttl),
            late_at: now.after(self.rules.node_timeout),
            lock: Some(Repairable { coordinator: Arc::clone(self), resource: resource.clone(), token: token.clone() }),
            missing: NodeSet::EMPTY,
            denying: NodeSet::EMPTY,
            is_extended: false,
            should_reclaim: false,
            deadline,
            clock: self.clock,
        };
        let extend = |ticket| operation::Extend { resource: resource.clone(), token: token.clone(), ttl, ticket };
        if deadline.is_none() || !self.set.has_grace() || !self.reclaims(&token) {
            return self.submit_to_all(extending, timeout, extend);
        }
        let quorum = self.quorum();
        let round = SingleRound::new(extending(quorum), quorum);
        for (id, node) in self.nodes(quorum) {
            let Some(grace) = node.grace() else {
                node.submit(extend(round.ticket(id)).into(), timeout);
                continue;
            };
            let step = match pass {
                Pass::First => ReclaimStep::Renew(ttl, round.ticket(id)),
                Pass::Reclaiming => ReclaimStep::Create(ttl, Some(round.ticket(id))),
            };
            self.submit_reclaim(id, (&resource, &token), (grace, step), timeout);
        }
        round
    }
}

async fn decided(round: ExtendRound) -> (ExtendRound, ExtendVerdict) {
    let verdict = round.verdict().await;
    if verdict == ExtendVerdict::NoQuorum {
        round.rescue_if_split();
    }
    (round, verdict)
}

/// Exempts slow extensions from the congestion windows until it is dropped. After a jump in latency, the windows would
/// let only a few through in each round trip.
pub(crate) struct Widening<'a> {
    coordinator: &'a Coordinator,
    extra: usize,
}

impl<'a> Widening<'a> {
    pub(crate) fn new(coordinator: &'a Coordinator) -> Self {
        Self { coordinator, extra: 0 }
    }

    pub(crate) fn set(&mut self, extra: usize) {
        if extra != self.extra {
            let mut total = self.coordinator.keeping.widened_by.lock();
            *total = *total + extra - std::mem::replace(&mut self.extra, extra);
            self.coordinator.nodes.iter().for_each(|node| node.widen_window(*total));
        }
    }
}

impl Drop for Widening<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
