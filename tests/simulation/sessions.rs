//! Simulated clients with session locks. The clients poll the proxy to see whether a lock is still held.
//!
//! They release through their own proxy or another one, quit, get disconnected by a load balancer or a network failure,
//! or keep the lock. A renewal that the proxy has confirmed counts like any other validity: no other client may hold
//! the lock during it. After a release through the renewing proxy, that proxy must not renew or restore the lock. No
//! renewal that starts after a release has returned 1 may succeed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redlock_locks::coordinator::{
    AcquireRequest, Acquired, Binding, ClientPresence, Coordinator, Grant, LockSession, Released,
};
use redlock_locks::lock::{LockKind, RepairStep, Token, Ttl};
use redlock_locks::primary::Operation;
use support::Random;

use super::checker::Claim;
use super::client::Ownership;
use super::entropy::{COMMAND, Command};
use super::fences::FenceGrant;
use super::network::State;
use super::node::{key_of, resource_of};
use super::primary::Micros;
use super::test_bed::{Guard, TestBed};

/// What the simulation tracks in order to check session locks.
#[derive(Debug, Default)]
pub(super) struct SessionStates {
    of_tokens: HashMap<Token, SessionState>,
    /// Number of successful renewals of session locks that the simulated clients have observed.
    pub(super) renewals: u64,
    /// Number of requests with which a proxy tried to repair a session lock.
    pub(super) restored_records: u64,
}

#[derive(Debug)]
struct SessionState {
    proxy: usize,
    /// The validity that each renewal grants, measured from the start of that renewal.
    lasts: Micros,
    /// Whether the proxy that renews this session lock has seen it released, abandoned or lost, and so must not renew
    /// it again.
    is_over: bool,
    /// When RUNLOCK returned 1 for this lock, if it has.
    gone_at: Option<Micros>,
    /// The end of the session lock's validity, as its client last read it from the proxy.
    until: Micros,
}

impl State {
    /// Reports a violation if `operation` renews or rewrites a session lock that `proxy` has already released,
    /// abandoned or lost.
    pub(super) fn check_session_operation(&mut self, proxy: usize, operation: &Operation) {
        let (resource, token) = match operation {
            Operation::Repair(repair) if matches!(repair.step, RepairStep::Write { .. }) => {
                (&repair.resource, &repair.token)
            }
            Operation::Extend(extend) => (&extend.resource, &extend.token),
            _ => return,
        };
        let Some(tracked) = self.sessions.of_tokens.get(token) else { return };
        // A lock that is left to expire may still be in use, and its repair does not prolong it.
        let is_forbidden = matches!(operation, Operation::Extend(_)) || self.checker.is_released_through(proxy, token);
        if tracked.is_over && tracked.proxy == proxy && is_forbidden {
            let what = "a lock was renewed or restored after its release".to_owned();
            self.checker.violate(Claim::ReleasedIsGone, key_of(resource), what);
        }
        self.sessions.restored_records += u64::from(matches!(operation, Operation::Repair(_)));
    }
}

/// A session lock that a simulated client holds.
pub(super) struct Bound {
    key: usize,
    proxy: usize,
    ttl_ms: u64,
    token: Token,
    session: Arc<LockSession>,
    /// The restart count of the granting proxy at the time of the grant.
    life: u64,
}

pub(super) struct SessionClient {
    number: usize,
    random: Random,
    commands: u64,
    around: Arc<TestBed>,
}

impl SessionClient {
    pub(super) fn new(number: usize, random: Random, around: Arc<TestBed>) -> Self {
        Self { number, random, commands: 0, around }
    }

    /// Acquires, holds and gives up locks until `end`.
    pub(super) async fn live(mut self, end: Micros) {
        while self.now() < end && !self.around.world.is_over() {
            if let Some(bound) = self.take().await {
                let coordinator = self.coordinator(bound.proxy);
                self.keep(&bound, end).await;
                coordinator.abandon_all(&bound.session);
            }
            self.sleep(1_000, 40_000).await;
        }
    }

    async fn take(&mut self) -> Option<Bound> {
        let key = self.random.below(self.around.keys);
        let proxy = self.random.below(self.around.proxies.count());
        let ttl_ms = self.random.between(200, 600);
        let late = if self.random.percent(20) { self.random.between(1_000, 60_000) } else { 0 };
        self.take_through(proxy, key, ttl_ms, late).await
    }

    /// Acquires a session lock through `proxy`, and returns it if granted. `late` is the delay between the primaries'
    /// decision and the reply.
    pub(super) async fn take_through(&mut self, proxy: usize, key: usize, ttl_ms: u64, late: Micros) -> Option<Bound> {
        self.commands += 1;
        let (world, client) = (Arc::clone(&self.around.world), self.number);
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl in range");
        let coordinator = self.coordinator(proxy);
        let session = LockSession::new(client as u64, world.clock().now());
        let life = world.with(|state| state.trackers.lives[proxy]);
        let slot = coordinator.reserve(&session).expect("a session slot is free");
        let (asked, fence) = (self.now(), self.random.percent(self.around.pace.fenced));
        let id = world.with(|state| state.checker.acquire_asked(state.now, key, client, Ownership::Anonymous, proxy));
        let caller = Arc::new(ClientPresence::default());
        let command = Command {
            number: (client as u64) << 32 | self.commands,
            attempt: 0,
            drawn: AtomicU64::new(0),
            tokens: AtomicU64::new(0),
            caller: Arc::clone(&caller),
            world: Arc::clone(&world),
            key,
        };
        let kind = if fence { LockKind::Fenced } else { LockKind::Exclusive };
        let request = AcquireRequest { kind, ..AcquireRequest::plain(resource_of(key), ttl) };
        let _guard = Guard::new(&world);
        let granted = COMMAND.scope(command, Arc::clone(&coordinator).acquire(request, caller)).await;
        let Acquired::Granted(mut grant) = granted else {
            world.with(|state| state.checker.acquire_failed(state.now, id, "RLOCK SESSION not granted through proxy"));
            return None;
        };
        grant.bind([slot], Binding { notify: false });
        self.sleep(late, late).await;
        let Some(validity) = grant.validity(world.clock().now()) else {
            world.with(|state| state.checker.acquire_too_late(state.now, id));
            return None;
        };
        let (token, number) = (Grant::token(&grant).clone(), grant.fence());
        let lasts = (ttl_ms - self.around.drift.of(ttl)) * 1_000;
        grant.hand_over();
        world.with(|state| {
            let tracked = SessionState { proxy, lasts, is_over: false, gone_at: None, until: 0 };
            state.sessions.of_tokens.insert(token.clone(), tracked);
            state.checker.acquired(state.now, id, &token, validity);
            if let Some(number) = number {
                let (token, at) = (token.clone(), state.now);
                state.fenced(key, FenceGrant { token, number, client, owned: false, asked, at });
            }
        });
        Some(Bound { key, proxy, ttl_ms, token, session, life })
    }

    /// Holds the session lock for a while as the proxy renews it. Then, at random, releases it, quits or disconnects.
    async fn keep(&mut self, bound: &Bound, end: Micros) {
        let ttl = bound.ttl_ms * 1_000;
        let last = end.min(self.now() + self.random.between(ttl / 4, 5 * ttl));
        while self.now() < last {
            self.sleep(1_000, ttl / 6).await;
            if !self.poll_is_held(bound) {
                return;
            }
        }
        match self.random.between(0, 99) {
            0..=29 => {
                self.give_up(bound);
                self.release(bound, bound.proxy).await;
            }
            30..=79 => self.release_elsewhere(bound).await,
            // A middlebox closes the connection gracefully while the client still relies on its lock.
            80..=84 => {
                self.give_up(bound);
                self.coordinator(bound.proxy).stream_ended(&bound.session);
            }
            85..=89 => {
                self.give_up(bound);
                let (world, client) = (&self.around.world, self.number);
                world.with(|state| {
                    state.checker.release_asked(state.now, bound.key, client, bound.proxy, &bound.token);
                });
                self.coordinator(bound.proxy).release_all(&bound.session);
            }
            _ => {
                self.give_up(bound);
                self.coordinator(bound.proxy).abandon_all(&bound.session);
            }
        }
    }

    pub(super) fn is_held(&self, bound: &Bound) -> bool {
        self.coordinator(bound.proxy).bound_until(&resource_of(bound.key), &bound.token).is_some()
    }

    /// Returns whether the proxy still reports the session lock as held, and reports its renewed validity to the mutual
    /// exclusion checker.
    fn poll_is_held(&self, bound: &Bound) -> bool {
        let confirmed = self.coordinator(bound.proxy).bound_until(&resource_of(bound.key), &bound.token);
        self.around.world.with(|state| {
            if state.trackers.lives[bound.proxy] != bound.life {
                // The proxy has crashed, so the connection is gone and the lock is no longer renewed.
                return false;
            }
            let Some(until) = confirmed else {
                state.checker.extend_lost(state.now, bound.key, &bound.token);
                state.sessions.of_tokens.get_mut(&bound.token).expect("it was bound").is_over = true;
                return false;
            };
            let tracked = state.sessions.of_tokens.get_mut(&bound.token).expect("it was bound");
            state.sessions.renewals += u64::from(until.as_micros() > tracked.until && tracked.until > 0);
            tracked.until = until.as_micros();
            if tracked.gone_at.is_some_and(|gone_at| until.as_micros() > gone_at + tracked.lasts) {
                let what = "a renewal succeeded although it began after a release had returned 1".to_owned();
                state.checker.violate(Claim::ReleasedIsGone, bound.key, what);
            }
            let validity_ms = until.as_micros().saturating_sub(state.now) / 1_000;
            state.checker.renewed(state.now, bound.key, &bound.token, validity_ms);
            true
        })
    }

    /// Records that the client has given up the session lock, so that any later renewal by its proxy is a violation.
    fn give_up(&self, bound: &Bound) {
        self.around.world.with(|state| {
            state.sessions.of_tokens.get_mut(&bound.token).expect("it was bound").is_over = true;
        });
    }

    /// Releases the session lock through a proxy other than the one that renews it, and checks that the renewing proxy
    /// notices.
    pub(super) async fn release_elsewhere(&mut self, bound: &Bound) {
        let other = (bound.proxy + 1) % self.around.proxies.count();
        let is_released = self.release(bound, other).await == Some(true);
        let now = self.now();
        self.around.world.with(|state| {
            let tracked = state.sessions.of_tokens.get_mut(&bound.token).expect("it was bound");
            tracked.gone_at = is_released.then_some(now);
        });
        let latest = now + bound.ttl_ms * 1_000 + 50_000;
        while self.poll_is_held(bound) && !self.around.world.is_over() {
            if is_released && self.now() > latest {
                let what = format!("a session of proxy {} outlives its release", bound.proxy);
                let claim = Claim::ReleasedIsGone;
                return self.around.world.with(|state| state.checker.violate(claim, bound.key, what));
            } else if !is_released && self.now() > latest {
                // The outcome of the release is unknown, and the proxy is still renewing the lock.
                self.give_up(bound);
                return self.coordinator(bound.proxy).abandon_all(&bound.session);
            }
            self.sleep(1_000, 10_000).await;
        }
    }

    async fn release(&mut self, bound: &Bound, proxy: usize) -> Option<bool> {
        let (world, key, token, client) = (&self.around.world, bound.key, &bound.token, self.number);
        let asked = world.with(|state| state.checker.release_asked(state.now, key, client, proxy, token));
        let _guard = Guard::new(world);
        let caller = (proxy == bound.proxy).then(|| Arc::clone(&bound.session));
        let outcome = self.coordinator(proxy).release_on(caller, resource_of(key), token.clone()).await;
        let deleted = match outcome {
            Released::Released => Some(true),
            Released::NotHeld => Some(false),
            Released::NoQuorum(_) => None,
        };
        world.with(|state| state.checker.release_answered(state.now, key, client, token, (asked, deleted)));
        deleted
    }

    fn coordinator(&self, proxy: usize) -> Arc<Coordinator> {
        self.around.proxies.get(proxy)
    }

    async fn sleep(&mut self, shortest: Micros, longest: Micros) {
        if longest == 0 {
            return;
        }
        let micros = self.random.between(shortest, longest.max(shortest));
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    fn now(&self) -> Micros {
        self.around.world.now()
    }
}
