//! A client that keeps one lock at a time, and moves between proxies while it does.
//!
//! It relies on every validity that it was told until it asks for the release, even after a reply says that the lock is
//! lost: a real client may not have read that reply yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, ScriptTexts};
use redlock_locks::coordinator::{
    AcquireRequest, Acquired, Binding, Coordinator, Extended, LockSession, Released, Served, Within,
};
use redlock_locks::lock::{LockKind, Moment, Owner, Permits, Token, Ttl, Validity};
use redlock_locks::protocol::Reply;
use support::Random;
use tokio::time::{Instant, sleep, timeout_at};

use super::deployment::Deployment;
use crate::canaries::Canary;
use crate::client::Ownership;
use crate::node::{key_of, resource_of};
use crate::permits;
use crate::primary::Micros;
use crate::values::{Taken, acquire};

const RENEW: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('pexpire', KEYS[1], ARGV[2]) or 0";
const DELETE: &str = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Anonymous,
    Owned,
    Shared,
    Permit,
    Adopted,
}

impl Kind {
    pub(super) const ALL: [Self; 6] =
        [Self::Anonymous, Self::Owned, Self::Owned, Self::Shared, Self::Permit, Self::Adopted];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Extend,
    /// `REXTEND … SESSION`, after which the previous connection may stay open.
    Resume,
    /// Repeats the request with its `OWNER`.
    Retry,
    /// An earlier request, which the client has abandoned, reaches a proxy.
    LateRequest,
    Release,
    Wait,
}

struct Held {
    key: usize,
    token: Token,
    ttl: Ttl,
    until: Micros,
    /// The proxy that renews the lock, if any.
    renewed_by: Option<usize>,
}

pub(super) struct Holder {
    deployment: Arc<Deployment>,
    number: usize,
    key: usize,
    kind: Kind,
    random: Random,
    /// What it does with a held lock. An action is listed more often to make it more likely.
    habits: Vec<Action>,
    uses_sessions: bool,
    requests: u64,
    /// Its open connections that have had a session lock, each with its proxy.
    sessions: Vec<(usize, Arc<LockSession>)>,
    /// The proxy that gets its next command.
    via: usize,
    /// The actions that it takes next, without a pause and through one proxy.
    burst: Vec<Action>,
}

impl Holder {
    pub(super) fn new(deployment: &Arc<Deployment>, number: usize, kind: Kind) -> Self {
        use Action::{Extend, LateRequest, Release, Resume, Retry, Wait};
        let mut random = Random::stream(deployment.plan.seed, 100 + number as u64);
        let mut habits = vec![Extend, Release];
        for action in [Extend, Resume, Retry, LateRequest, Release, Wait] {
            habits.extend(std::iter::repeat_n(action, random.pick(&[0, 0, 1, 3])));
        }
        // The invariants need no rival, so most holders have a lock to themselves.
        let own_key = deployment.plan.all_keys() - 1 - number * usize::from(random.percent(75));
        let key = if kind == Kind::Permit { permits::LOCK } else { own_key };
        let (deployment, uses_sessions) = (Arc::clone(deployment), kind != Kind::Adopted && random.percent(70));
        Self {
            deployment,
            number,
            key,
            kind,
            random,
            habits,
            uses_sessions,
            requests: 0,
            sessions: vec![],
            via: 0,
            burst: vec![],
        }
    }

    pub(super) async fn live(mut self) {
        loop {
            if let Some(held) = self.take().await {
                self.hold(held).await;
            }
            self.burst.clear();
            self.pause(self.max_ttl().as_millis() * 1_000 / 3).await;
            self.burst.clear();
            for (proxy, session) in std::mem::take(&mut self.sessions) {
                self.proxy(proxy).stream_ended(&session);
            }
        }
    }

    async fn hold(&mut self, mut held: Held) {
        while self.now() < held.until {
            self.pause((held.until - self.now()) / 2).await;
            self.poll_session(&mut held);
            match self.burst.pop().unwrap_or_else(|| self.random.pick(&self.habits)) {
                Action::Release => return self.release(&held).await,
                Action::Retry if self.kind == Kind::Owned => held = self.take().await.unwrap_or(held),
                Action::LateRequest if self.kind == Kind::Owned => self.send_late_request(),
                Action::Resume if self.uses_sessions => self.extend(&mut held, Action::Resume).await,
                Action::Wait if held.renewed_by.is_some() => {}
                _ if self.kind == Kind::Adopted => self.renew_adopted(&mut held).await,
                _ => self.extend(&mut held, Action::Extend).await,
            }
        }
    }

    /// Sleeps for up to `longest`, and moves to a random proxy. A delayed message may end the pause with a burst.
    async fn pause(&mut self, longest: Micros) {
        if self.burst.is_empty() {
            self.via = self.random.below(self.deployment.proxies.len());
            let end = Instant::now() + Duration::from_micros(self.random.between(1_000, longest.max(1_000)));
            loop {
                if timeout_at(end, self.deployment.struck.notified()).await.is_err() {
                    return;
                }
                let key = self.deployment.world.with(|state| state.scheduler.as_ref()?.struck_key);
                if self.random.percent(if key == Some(self.key) { 80 } else { 15 }) {
                    break;
                }
            }
            let actions = [Action::Release, Action::Extend, Action::Retry, Action::LateRequest];
            self.burst = actions.into_iter().filter(|_| self.random.percent(50)).collect();
        }
        sleep(Duration::from_millis(self.random.between(1, 30))).await;
    }

    fn request(&mut self) -> AcquireRequest {
        self.requests += 1;
        let longest = self.max_ttl().as_millis();
        let shorter = self.random.between(longest / 3, longest);
        let ttl = Ttl::clamped(self.random.pick(&[longest, shorter]));
        let exclusive = self.random.pick(&[LockKind::Exclusive, LockKind::Fenced]);
        let (kind, owner) = match self.kind {
            Kind::Anonymous => (exclusive, None),
            Kind::Owned => (exclusive, Owner::new(format!("client-{}", self.number)).ok()),
            Kind::Shared => (LockKind::Shared, None),
            Kind::Permit => (LockKind::Semaphore(Permits::new(2).expect("a valid count")), None),
            Kind::Adopted => (LockKind::Exclusive, Owner::of_value(format!("{}-{}", self.number, self.requests)).ok()),
        };
        AcquireRequest { kind, owner, ..AcquireRequest::plain(resource_of(self.key), ttl) }
    }

    async fn take(&mut self) -> Option<Held> {
        let (request, proxy, asked) = (self.request(), self.via, self.now());
        let (ttl, longest_ms) = (request.ttl, self.max_ttl().as_millis());
        let Acquired::Granted(lock) = acquire(self.proxy(proxy), request, longest_ms, Arc::default()).await else {
            return None;
        };
        let validity = lock.validity(self.moment())?;
        let ttl = if let Taken::ByValue(_) = lock { Ttl::clamped(validity.as_millis()) } else { ttl };
        let mut grant = lock.into_grant();
        if self.uses_sessions {
            let session = self.connect(proxy);
            grant.bind(self.proxy(proxy).reserve(&session).ok(), Binding { notify: false });
        }
        let (key, token, fence) = (key_of(grant.resource()), grant.token().clone(), grant.fence());
        grant.hand_over();
        self.deployment.world.with(|state| {
            let ownership = Ownership::owned_if(self.kind == Kind::Owned);
            let id = state.checker.acquire_asked(asked, key, self.number, ownership, proxy);
            state.checker.acquired(state.now, id, &token, validity);
            if let Some(number) = fence {
                state.fence_issued(key, number, asked);
            }
        });
        let until = self.now() + validity.as_millis() * 1_000;
        Some(Held { key, token, ttl, until, renewed_by: self.uses_sessions.then_some(proxy) })
    }

    /// The proxy either finds the connection closed when it replies, or writes the reply and then reads `QUIT`.
    fn send_late_request(&mut self) {
        let (request, quits) = (self.request(), self.random.percent(50));
        let number = self.random.below(self.deployment.proxies.len());
        let (proxy, session) = (self.proxy(number), LockSession::new(0, self.moment()));
        let delay = Duration::from_millis(self.random.between(0, request.ttl.as_millis()));
        tokio::spawn(async move {
            sleep(delay).await;
            if let Acquired::Granted(mut grant) = Arc::clone(&proxy).acquire(request, Arc::default()).await
                && quits
            {
                grant.bind(proxy.reserve(&session).ok(), Binding { notify: false });
                grant.hand_over();
                proxy.release_all(&session);
            }
        });
    }

    async fn extend(&mut self, held: &mut Held, action: Action) {
        let (number, resource, token) = (self.via, resource_of(held.key), held.token.clone());
        let deadline = Moment::from_micros(held.until);
        let within = self.random.percent(60).then(|| Within { deadline, client: Arc::default() });
        let extended = if action == Action::Resume {
            let binding = (self.connect(number), Binding { notify: false });
            self.proxy(number).resume(resource, token, held.ttl, within, binding).await.ok()
        } else {
            Some(self.proxy(number).extend(resource, token, held.ttl, within).await)
        };
        if let Some(Extended::Extended(extension)) = extended {
            self.rely(held, extension.validity(self.moment()).map_or(0, Validity::as_millis));
            held.renewed_by = (action == Action::Resume).then_some(number).or(held.renewed_by);
        }
    }

    fn poll_session(&self, held: &mut Held) {
        let Some(proxy) = held.renewed_by.map(|proxy| self.proxy(proxy)) else { return };
        let resource = resource_of(held.key);
        if let Some(until) = proxy.bound_until(&resource, &held.token) {
            return self.rely(held, until.as_micros().saturating_sub(self.now()) / 1_000);
        }
        held.renewed_by = None;
        if self.deployment.plan.canary == Some(Canary::LostSessionLockDeleted) {
            tokio::spawn(proxy.release(resource, held.token.clone()));
        }
    }

    async fn renew_adopted(&mut self, held: &mut Held) {
        if let Some(Served { lock: Some(lock), .. }) = self.evaluate(RENEW, held).await {
            let is_whole = lock.is_whole(self.moment());
            lock.into_grant().hand_over();
            self.rely(held, if is_whole { held.ttl.as_millis() } else { 0 });
        }
    }

    async fn evaluate(&self, script: &str, held: &Held) -> Option<Served> {
        let (resource, ttl) = (resource_of(held.key), held.ttl.as_millis().to_string());
        let value = Token::value_in(held.token.as_bytes())?;
        let words = [b"EVAL", script.as_bytes(), b"1", resource.as_bytes(), value, ttl.as_bytes()];
        let adopt = Adopt::new(vec!["lock-*".to_owned()], HashMap::new()).expect("a pattern");
        let code = adopt.read(&words.map(Bytes::copy_from_slice), 64, &ScriptTexts::default()).expect("lock code");
        self.proxy(self.via).serve(&code, self.max_ttl(), &Arc::default()).await.ok()
    }

    async fn release(&mut self, held: &Held) {
        let (world, proxy) = (Arc::clone(&self.deployment.world), self.via);
        world.with(|state| state.checker.release_asked(state.now, held.key, self.number, proxy, &held.token));
        let is_released = if self.kind == Kind::Adopted {
            self.evaluate(DELETE, held).await.is_some_and(|served| served.evaluated.replies == [Reply::Integer(1)])
        } else {
            matches!(self.proxy(proxy).release(resource_of(held.key), held.token.clone()).await, Released::Released)
        };
        if is_released {
            world.with(|state| {
                state.checker.released(state.now, held.key, self.number, &held.token);
                state.check_invariants(held.key, "RUNLOCK 1");
            });
        }
        // The connections of its session locks may stay open, and their proxies go on renewing.
        if self.random.percent(50) {
            sleep(held.ttl.as_duration() / 2).await;
        }
    }

    fn rely(&self, held: &mut Held, validity_ms: u64) {
        held.until = held.until.max(self.now() + validity_ms * 1_000);
        self.deployment.world.with(|state| {
            state.checker.renewed(state.now, held.key, &held.token, validity_ms);
            state.check_invariants(held.key, "a renewal");
        });
    }

    fn connect(&mut self, proxy: usize) -> Arc<LockSession> {
        let session = LockSession::new(self.number as u64, self.moment());
        self.sessions.push((proxy, Arc::clone(&session)));
        session
    }

    fn proxy(&self, number: usize) -> Arc<Coordinator> {
        Arc::clone(&self.deployment.proxies[number])
    }

    fn max_ttl(&self) -> Ttl {
        Ttl::clamped(self.deployment.max_ttl_ms.load(Ordering::Relaxed))
    }

    fn moment(&self) -> Moment {
        self.deployment.world.clock().now()
    }

    fn now(&self) -> Micros {
        self.deployment.world.now()
    }
}
