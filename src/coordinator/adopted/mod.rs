//! Locks that clients know by a value of their own, and not by a token.
//!
//! A value is used for many attempts, and its client may not have heard how the last one ended. So nothing that is asked for
//! by a value goes to the primaries by it: a look shows the records that bear it, and exactly those are signed anew, or
//! deleted. Where somebody else has changed them in between, it is looked again: on one server the two would have come one
//! after the other, and so they do here ([`Committed`]).
//!
//! > *Why signed anew, where only the expiry is to be set:* a first acquisition was granted, and its client left before it
//! > read so. It extends through another proxy, and is told that it holds the lock. The first proxy's withdrawal comes later,
//! > and deletes what was extended.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::acquire::{Attempt, Decided};
use super::retry::Settling;
use super::{AcquireRequest, Acquired, Backoff, ClientPresence, Coordinator, Grant, NoQuorum, ValidityWindow};
use crate::command::CommandError;
use crate::command::adopt::{Consulted, Evaluated, HeldKey, KeyChange, LockCode};
use crate::limits::{ADOPTED_EXTENSIONS, ADOPTED_LOOKS, ADOPTED_PAUSE, ADOPTED_TAKING_MS};
use crate::lock::{
    Bearer, ExtendVerdict, Holder, InspectTally, InspectVote, Moment, NodeSet, Owner, Quorum, ReleaseTally,
    ReleaseVerdict, Resource, Seen, Token, Ttl,
};
use crate::primary::{NoVoteReasons, WallClock, operation};

/// A lock on which its client counts for as long as it has asked, from the answer on.
#[derive(Debug)]
pub struct AdoptedLock {
    grant: Grant,
    window: ValidityWindow,
    asked_ms: u64,
}

impl AdoptedLock {
    /// Whether all that was asked for is left at `now`.
    pub fn is_whole(&self, now: Moment) -> bool {
        self.window.validity(now).is_some_and(|validity| validity.as_millis() >= self.asked_ms)
    }

    pub fn asked(&self) -> Duration {
        Duration::from_millis(self.asked_ms)
    }

    /// Hands the lock over, or whatever its drop means.
    pub fn into_grant(self) -> Grant {
        self.grant
    }

    /// Too little was left of it when its reply was to be written: withdraws it.
    pub fn too_late(self) -> NoQuorum {
        self.grant.too_late()
    }
}

/// How a command on an adopted lock ends that takes it.
pub type AdoptedEnd = Acquired<AdoptedLock>;

/// What became of a change to the records that were seen.
#[derive(Debug)]
pub enum Committed<T> {
    Done(T),
    /// They were not as they had been seen. This is what there is now, for another decision.
    Changed(Seen),
    NoQuorum(NoQuorum),
}

impl<T> Committed<T> {
    fn map<U>(self, change: impl FnOnce(T) -> U) -> Committed<U> {
        match self {
            Self::Done(done) => Committed::Done(change(done)),
            Self::Changed(seen) => Committed::Changed(seen),
            Self::NoQuorum(reason) => Committed::NoQuorum(reason),
        }
    }
}

/// A lock of which less was left than its client had asked for.
struct NotWhole {
    reason: NoQuorum,
    /// Its records may have been signed anew or deleted meanwhile.
    is_changed: bool,
}

/// What one look has shown.
struct Sight {
    quorum: Quorum,
    inspect: InspectTally,
    reasons: NoVoteReasons,
}

impl Sight {
    /// `None`: nothing that could be said.
    fn seen(&self) -> Option<Seen> {
        Seen::of(&self.inspect, self.quorum)
    }

    fn answered(&self) -> NodeSet {
        let answers = |vote: &InspectVote| matches!(vote, InspectVote::Free | InspectVote::Held(..));
        self.quorum.nodes().filter(|node| answers(self.inspect.vote(*node))).collect()
    }
}

/// Lock code has been run, and its change made.
pub struct Served {
    pub evaluated: Evaluated,
    /// What it has taken or extended.
    pub lock: Option<AdoptedLock>,
}

/// Why lock code has no reply of its own.
#[derive(Debug)]
pub enum Unserved {
    Refused(CommandError),
    NoQuorum(NoQuorum),
    /// It may be asked again, for this reason.
    Later(&'static str),
    /// It is a transaction whose watched lock has changed.
    CalledOff,
}

impl From<CommandError> for Unserved {
    fn from(error: CommandError) -> Self {
        Self::Refused(error)
    }
}

impl From<NoQuorum> for Unserved {
    fn from(reason: NoQuorum) -> Self {
        Self::NoQuorum(reason)
    }
}

/// Lock code on its way: look, evaluate, commit if nothing has changed, else again.
struct Serving<'a> {
    coordinator: &'a Arc<Coordinator>,
    code: &'a LockCode,
    /// The longest ttl that is allowed now.
    most: Ttl,
    client: &'a Arc<ClientPresence>,
}

impl Serving<'_> {
    async fn run(&self) -> Result<Served, Unserved> {
        if self.code.watch.is_none() {
            match self.evaluate(None) {
                Ok(evaluated) if evaluated.consulted == Consulted::Nothing => {
                    return Ok(Served { evaluated, lock: None });
                }
                Ok(on_free) => {
                    if let Some(again) = self.takes_unseen(&on_free) {
                        return self.take_unseen(on_free, again).await;
                    }
                }
                Err(error) if self.code.is_one_command() => return Err(error.into()),
                Err(_) => {}
            }
        }
        if self.code.only_looks() {
            self.coordinator.enter_to_look(self.client, &self.code.resource).await?;
        }
        self.decide(self.see().await?).await
    }

    fn evaluate(&self, held: Option<&HeldKey>) -> Result<Evaluated, CommandError> {
        self.code.evaluate(held, self.coordinator.wall_clock_ms())
    }

    /// Taking a lock compares by itself, and needs no look before it. `Some(true)`: nor where its value holds the lock already,
    /// since it answers alike then, and leaves the same key.
    fn takes_unseen(&self, on_free: &Evaluated) -> Option<bool> {
        let KeyChange::Take(value, asked_ms) = &on_free.change else { return None };
        let on_own = self.evaluate(Some(&HeldKey::by_value(value.clone(), 0))).ok()?;
        let is_alike = Some(&on_own.change) == asked_ms.map(KeyChange::Renew).as_ref()
            && on_own.consulted < Consulted::Expiry
            && (&on_own.replies, &on_own.publications) == (&on_free.replies, &on_free.publications);
        (is_alike || on_own.change == KeyChange::Nothing).then_some(is_alike)
    }

    async fn take_unseen(&self, on_free: Evaluated, again: bool) -> Result<Served, Unserved> {
        if let lock @ Some(_) = self.take(&on_free.change, again).await? {
            return Ok(Served { evaluated: on_free, lock });
        }
        // `SET … NX` says the same whoever is in its way, and however long; EXPIRE or DEL behind it would not.
        let on_any = self.evaluate(Some(&HeldKey::by_value(Bytes::new(), 0)));
        match on_any {
            Ok(evaluated) if evaluated.consulted <= Consulted::Existence && evaluated.change == KeyChange::Nothing => {
                Ok(Served { evaluated, lock: None })
            }
            _ => match self.see().await {
                Ok(seen @ Seen::Somebody(_)) => self.decide(seen).await,
                _ => self.yield_to_strangers(),
            },
        }
    }

    async fn see(&self) -> Result<Seen, NoQuorum> {
        let seen = self.coordinator.see(&self.code.resource).await;
        match (&self.code.watch, &seen) {
            (None, _) => {}
            (Some(watch), Ok(Seen::Somebody(bearer))) => watch.saw(Some(&bearer.record())),
            (Some(watch), Ok(Seen::Nobody)) => watch.saw(None),
            (Some(watch), Err(_)) => watch.call_off(),
        }
        seen
    }

    /// Decides by what was seen, and again by what there is then, for as long as others are faster.
    async fn decide(&self, mut seen: Seen) -> Result<Served, Unserved> {
        for _ in 0..ADOPTED_LOOKS {
            if self.code.is_called_off() {
                return Err(Unserved::CalledOff);
            }
            let bearer = if let Seen::Somebody(bearer) = &seen { Some(bearer) } else { None };
            let evaluated = self.evaluate(bearer.map(|bearer| self.coordinator.held_key(bearer)).as_ref())?;
            let (coordinator, resource) = (Arc::clone(self.coordinator), self.code.resource.clone());
            let committed = match (&evaluated.change, bearer) {
                (KeyChange::Renew(asked_ms), Some(bearer)) => {
                    let asked_ms = self.allowed(Some(*asked_ms))?;
                    coordinator.renew_seen(resource, bearer, asked_ms, self.most, self.client).await.map(Some)
                }
                (KeyChange::Release, Some(bearer)) => {
                    coordinator.release_seen(resource, bearer, self.client).await.map(|()| None)
                }
                (change @ KeyChange::Take(..), _) => match self.take(change, false).await? {
                    lock @ Some(_) => Committed::Done(lock),
                    None => match self.see().await {
                        Ok(now @ Seen::Somebody(_)) => Committed::Changed(now),
                        _ => return self.yield_to_strangers(),
                    },
                },
                _ => Committed::Done(None),
            };
            let now = match committed {
                Committed::Done(lock) => return Ok(Served { evaluated, lock }),
                Committed::Changed(now) => now,
                Committed::NoQuorum(reason) => return Err(reason.into()),
            };
            if self.client.has_left() && evaluated.change != KeyChange::Release {
                return Err(Unserved::Later(NOBODY_WAITS));
            }
            // The records may bear this very attempt's signature by now: from here on a watch goes by the value.
            let value = bearer.and_then(Bearer::value);
            let is_same = matches!(&now, Seen::Somebody(now) if value.is_some() && now.value() == value);
            self.code.watch.iter().filter(|_| !is_same).for_each(|watch| watch.call_off());
            seen = now;
        }
        Err(Unserved::Later("others change this lock without a pause"))
    }

    /// Takes the lock as this change says; `None`: somebody is in the way.
    async fn take(&self, change: &KeyChange, again: bool) -> Result<Option<AdoptedLock>, Unserved> {
        let KeyChange::Take(value, asked_ms) = change else { return Ok(None) };
        let owner = Owner::of_value(value.clone(), again).map_err(CommandError::from)?;
        let (coordinator, resource) = (Arc::clone(self.coordinator), self.code.resource.clone());
        match coordinator
            .acquire_adopted(resource, owner, self.allowed(*asked_ms)?, self.most, Arc::clone(self.client))
            .await
        {
            Acquired::Granted(lock) => Ok(Some(lock)),
            Acquired::Refused => Ok(None),
            Acquired::NoQuorum(reason) => Err(reason.into()),
            Acquired::ShuttingDown => Err(Unserved::Later("the proxy is shutting down")),
            Acquired::TooManyWaiters | Acquired::ClientLeft | Acquired::WaitCancelled => {
                Err(Unserved::Later(NOBODY_WAITS))
            }
        }
    }

    /// The lock was not to be had, and no quorum shows a holder: others wait for it, have split it, or have just let it go. To
    /// lock code that is a key which somebody else has, and which it cannot change.
    fn yield_to_strangers(&self) -> Result<Served, Unserved> {
        self.code.watch.iter().for_each(|watch| watch.call_off());
        if self.code.is_called_off() {
            return Err(Unserved::CalledOff);
        }
        Ok(Served { evaluated: self.evaluate(Some(&HeldKey::by_record(b"", 1)))?, lock: None })
    }

    /// For how many milliseconds the lock is asked for. Without a time, for nearly as long as may be: the rest is for the case
    /// that taking it takes long.
    fn allowed(&self, asked_ms: Option<u64>) -> Result<u64, CommandError> {
        let largest_ms = self.coordinator.longest_adopted(self.most);
        match asked_ms.unwrap_or(largest_ms - largest_ms / 10) {
            asked_ms if asked_ms > largest_ms => Err(CommandError::AdoptedTtl { command: self.code.name, largest_ms }),
            asked_ms => Ok(asked_ms),
        }
    }
}

const NOBODY_WAITS: &str = "nobody waits for the answer";

impl Coordinator {
    /// Runs lock code as one server would. No lock may be asked for that is longer than `most`.
    pub async fn serve(
        self: &Arc<Self>,
        code: &LockCode,
        most: Ttl,
        client: &Arc<ClientPresence>,
    ) -> Result<Served, Unserved> {
        Serving { coordinator: self, code, most, client }.run().await
    }

    /// For how long an adopted lock may be asked for at most, in milliseconds: for all of `max_ttl`, unless `node_timeout_ms` is tiny.
    pub fn longest_adopted(&self, max_ttl: Ttl) -> u64 {
        let longest = self.rules.longest_adopted_record(max_ttl);
        self.rules.drift.left_of(longest.as_millis(), ADOPTED_TAKING_MS).min(max_ttl.as_millis())
    }

    /// The key that lock code is shown: its expiry is what the holder may count on, which is less than the records live.
    fn held_key(&self, bearer: &Bearer) -> HeldKey {
        let life_ms = u64::try_from(bearer.remaining.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let left_ms = self.rules.drift.left_of(life_ms, ADOPTED_TAKING_MS);
        match bearer.value() {
            Some(value) => HeldKey::by_value(Bytes::copy_from_slice(value), left_ms),
            None => HeldKey::by_record(&bearer.record(), left_ms),
        }
    }

    /// Unix time in milliseconds, by the primaries' clocks; `None` when none was ever seen.
    pub fn wall_clock_ms(&self) -> Option<u64> {
        let now = self.clock.now();
        WallClock::lower_median(self.nodes.iter().filter_map(|node| node.wall_clock(now))).map(|micros| micros / 1_000)
    }

    /// Records for a value that live long enough; `None`: none may live so long.
    fn request_for_value(&self, resource: Resource, owner: Owner, asked_ms: u64) -> Option<AcquireRequest> {
        let ttl = Ttl::from_millis(self.rules.drift.life_for(asked_ms, ADOPTED_TAKING_MS))?;
        Some(AcquireRequest { owner: Some(owner), ..AcquireRequest::plain(resource, ttl) })
    }

    /// Takes the lock for a value. None may be asked for that is longer than `most`.
    pub async fn acquire_adopted(
        self: Arc<Self>,
        resource: Resource,
        owner: Owner,
        asked_ms: u64,
        most: Ttl,
        client: Arc<ClientPresence>,
    ) -> AdoptedEnd {
        let Some(request) = self.request_for_value(resource, owner, asked_ms) else { return Acquired::Refused };
        match Arc::clone(&self).acquire(request, client).await {
            Acquired::Granted(grant) => match self.make_whole(grant, asked_ms, most).await {
                Ok(lock) => Acquired::Granted(lock),
                Err(not_whole) => Acquired::NoQuorum(not_whole.reason),
            },
            other => other.without_grant(),
        }
    }

    /// Sets the expiry of a lock that a value holds, if its records still are those that were seen.
    pub async fn renew_seen(
        self: Arc<Self>,
        resource: Resource,
        bearer: &Bearer,
        asked_ms: u64,
        most: Ttl,
        client: &ClientPresence,
    ) -> Committed<AdoptedLock> {
        let owner = bearer.value().and_then(|value| Owner::of_value(value, true).ok());
        let request = owner.and_then(|owner| self.request_for_value(resource.clone(), owner, asked_ms));
        let Some(request) = request else { return Committed::Changed(Seen::Nobody) };
        let attempt = self.start_signing(&request, bearer);
        let (round, token) = (Arc::clone(&attempt.key.round), attempt.token.clone());
        match self.decide(attempt, client).await {
            Decided::Granted(attempt) => match Arc::clone(&self).make_whole(Grant(attempt), asked_ms, most).await {
                Ok(lock) => return Committed::Done(lock),
                Err(not_whole) if !not_whole.is_changed => return Committed::NoQuorum(not_whole.reason),
                Err(_) => {}
            },
            Decided::Unsettled(_, reason) if !reason.is_passing() => return Committed::NoQuorum(reason),
            Decided::Held | Decided::Split | Decided::Unsettled(..) => {}
        }
        self.pause_briefly().await;
        match self.see(&resource).await {
            Ok(seen) => {
                let (_, signed) = round.never_set();
                if !matches!(&seen, Seen::Somebody(now) if now.value() == bearer.value()) {
                    // It was released meanwhile. What was signed here before would be in the way for as long as it lives, and no
                    // other grant rests on it: the value holds nothing any more.
                    self.submit_releases(signed.iter(), &resource, &token, false);
                }
                Committed::Changed(seen)
            }
            Err(reason) => Committed::NoQuorum(reason),
        }
    }

    /// An attempt that takes nothing but the records that were seen.
    fn start_signing(self: &Arc<Self>, request: &AcquireRequest, bearer: &Bearer) -> Attempt {
        let attempt = self.new_attempt(request, false, None, false);
        let quorum = attempt.key.round.quorum;
        // What former members have shown says nothing of these.
        let found = |id| bearer.found_on(id).filter(|_| bearer.generation() == quorum.generation());
        for (id, node) in self.nodes(quorum) {
            let ticket = attempt.key.round.look_ticket(id);
            if let Some(record) = found(id) {
                ticket.answer(InspectVote::Held(Holder::Value(record.clone()), None));
            } else {
                let (resource, timeout) =
                    (request.resource().clone(), request.ttl.node_timeout(self.rules.node_timeout));
                node.submit(operation::Inspect { resource, ticket }.into(), timeout);
            }
        }
        attempt
    }

    /// Before it is looked again, so that two who were in each other's way do not come back in step.
    async fn pause_briefly(&self) {
        tokio::time::sleep(Backoff::new(ADOPTED_PAUSE).next(self.entropy.jitter())).await;
    }

    /// Lets the records live for as much longer as taking them took, on a slow machine more than once.
    async fn make_whole(self: Arc<Self>, grant: Grant, asked_ms: u64, most: Ttl) -> Result<AdoptedLock, NotWhole> {
        let window = grant.0.key.round.window;
        if grant.took_over() {
            self.sign_the_rest(&grant);
        }
        let mut lock = AdoptedLock { grant, window, asked_ms };
        let (mut spare_ms, mut is_changed) = (ADOPTED_TAKING_MS, false);
        for _ in 0..ADOPTED_EXTENSIONS {
            let taken_ms = u64::try_from(self.clock.now().since(lock.window.started).as_millis()).unwrap_or(u64::MAX);
            if taken_ms.saturating_mul(2) <= spare_ms {
                break;
            }
            // The extension takes about as long, and so may the way of the reply.
            spare_ms = taken_ms.saturating_mul(4);
            let longest = self.rules.longest_adopted_record(most);
            let ttl =
                Ttl::from_millis(self.rules.drift.life_for(asked_ms, spare_ms)).map_or(longest, |ttl| ttl.min(longest));
            let window = self.window(self.clock.now(), ttl);
            let round = self.submit_extension(lock.grant.resource(), lock.grant.token(), window);
            if round.verdict().await != ExtendVerdict::Extended {
                is_changed = true;
                break;
            }
            lock.window = window;
        }
        let is_whole = lock.is_whole(self.clock.now());
        if is_whole { Ok(lock) } else { Err(NotWhole { reason: lock.too_late(), is_changed }) }
    }

    /// A record that was found when a quorum had been signed anew keeps its former expiry, and would outlive the lock where that
    /// was to end sooner: it is signed as well, while the client goes on.
    fn sign_the_rest(self: &Arc<Self>, grant: &Grant) {
        let (coordinator, round) = (Arc::clone(self), Arc::clone(&grant.0.key.round));
        let (resource, token) = (grant.0.key.resource.clone(), grant.0.token.clone());
        tokio::spawn(async move {
            round.complete().await;
            let ttl = round.window.ttl;
            for (id, found) in round.take_over_rest() {
                let (resource, token, ticket) = (resource.clone(), token.clone(), round.take_over_ticket(id));
                let rest = operation::TakeOver {
                    resource,
                    found: found[..].into(),
                    token,
                    ttl,
                    shortens: true,
                    raise: None,
                    ticket,
                };
                coordinator.nodes[id.index()].submit(rest.into(), coordinator.rules.node_timeout);
            }
        });
    }

    /// Who holds the lock, as far as a quorum shows.
    pub async fn see(&self, resource: &Resource) -> Result<Seen, NoQuorum> {
        let (mut settling, mut backoff) = (Settling::default(), Backoff::new(self.rules.retry_delay));
        let mut remaining = self.rules.attempts;
        loop {
            let sight = self.look_once(resource, false).await;
            if let Some(seen) = sight.seen() {
                return Ok(seen);
            }
            let answered = sight.answered();
            let reason = self.explain((answered, sight.reasons), false);
            remaining = remaining.saturating_sub(1);
            if reason.is_passing() {
                if !settling.pause().await {
                    return Err(reason);
                }
            } else if remaining == 0 || answered.len() < sight.quorum.needed() {
                return Err(reason);
            } else {
                // Somebody is taking it, or giving it back.
                tokio::time::sleep(backoff.next(self.entropy.jitter())).await;
            }
        }
    }

    /// One look, which ends when it says who holds the lock, or when `all` have been heard of.
    async fn look_once(&self, resource: &Resource, all: bool) -> Sight {
        let question = self.ask_for_records(
            resource,
            if all { |_, _| false } else { |inspect, quorum| Seen::of(inspect, quorum).is_some() },
        );
        let inspect = question.answer(|records| records.inspect.clone()).await;
        Sight { quorum: question.quorum, inspect, reasons: question.reasons() }
    }

    /// Deletes the records that were seen, and no others, on every primary sooner or later. What the same value has signed anew
    /// meanwhile goes as well: an extension that came first.
    pub async fn release_seen(
        self: Arc<Self>,
        resource: Resource,
        bearer: &Bearer,
        client: &ClientPresence,
    ) -> Committed<()> {
        let (mut bearer, mut deleted, mut generation) = (bearer.clone(), NodeSet::EMPTY, bearer.generation());
        for _ in 0..ADOPTED_LOOKS {
            let Ok(token) = Token::of_record(bearer.record()) else { return Committed::Changed(Seen::Nobody) };
            // Before anything is submitted: no renewal comes behind it.
            if let Some(held) = self.leases.find(&resource, &token)
                && held.lock().lease.lose()
            {
                self.report_loss(&held, "its key was deleted");
            }
            let started = self.clock.now();
            // What former members have deleted does not add up with what these do.
            if std::mem::replace(&mut generation, self.quorum().generation()) != generation {
                deleted = NodeSet::EMPTY;
            }
            let round = self.submit_release(&resource, &token, Some(&bearer), deleted);
            let verdict = round.verdict().await;
            self.log_release(&resource, &token, &round, started, verdict);
            if verdict == ReleaseVerdict::Released {
                return Committed::Done(());
            }
            if client.has_left() {
                return Committed::NoQuorum(self.explain(round.report(), false));
            }
            // All are heard of, since what is left may be on one of them alone.
            round.complete().await;
            self.pause_briefly().await;
            let sight = self.look_once(&resource, true).await;
            deleted = round.with(ReleaseTally::deleted);
            match bearer.rest(&sight.inspect, sight.quorum) {
                Some(rest) => bearer = rest,
                None if verdict == ReleaseVerdict::NotHeld => {
                    // Those that have not answered may have it, signed anew: "not held" would leave it there for its whole ttl.
                    let seen = if let Some(seen) = sight.seen() { Ok(seen) } else { self.see(&resource).await };
                    return seen.map_or_else(Committed::NoQuorum, Committed::Changed);
                }
                None => return Committed::NoQuorum(self.explain(round.report(), false)),
            }
        }
        Committed::Changed(Seen::Somebody(bearer))
    }
}

impl Acquired {
    /// This end as one of another kind of lock. A grant is given up.
    fn without_grant<G>(self) -> Acquired<G> {
        match self {
            Self::Granted(_) | Self::Refused => Acquired::Refused,
            Self::NoQuorum(reason) => Acquired::NoQuorum(reason),
            Self::TooManyWaiters => Acquired::TooManyWaiters,
            Self::ShuttingDown => Acquired::ShuttingDown,
            Self::ClientLeft => Acquired::ClientLeft,
            Self::WaitCancelled => Acquired::WaitCancelled,
        }
    }
}
