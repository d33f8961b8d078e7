//! Simulated clients. They acquire, hold, extend and take over locks, release them twice, late, through another proxy
//! or never, and disconnect in the middle of commands.
//!
//! A reply is written after a random delay following the verdict, to model queueing behind other replies. The validity
//! is computed at that moment, and the client counts from it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redlock_locks::coordinator::{AcquireRequest, Acquired, Binding, ClientPresence, Extended, LockSession, Released};
use redlock_locks::lock::{AdoptedRecord, LockKind, Owner, Token, Ttl, Validity};
use support::Random;
use tokio::task::JoinHandle;

use super::canaries::Canary;
use super::checker::RequestId;
use super::entropy::{COMMAND, Command};
use super::fences::FenceGrant;
use super::node::resource_of;
use super::order::{Asked, OrderCheck};
use super::plan::Pace;
use super::primary::Micros;
use super::test_bed::{Guard, TestBed, reply, wait};
use super::values::{acquire, identity};

/// A lock held by a client.
#[derive(Debug, Clone)]
pub(super) struct Held {
    pub(super) key: usize,
    pub(super) token: Token,
    pub(super) proxy: usize,
    /// The length of the simulation's event log when the lock was granted. It orders grants that have the same
    /// timestamp.
    pub(super) index: usize,
    pub(super) validity_ms: u64,
}

/// An in-flight RLOCK.
struct InFlight {
    id: RequestId,
    caller: Arc<ClientPresence>,
    task: JoinHandle<Option<Held>>,
}

/// Whether a client or a request identifies itself with an owner name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    Owned,
    Anonymous,
}

impl Ownership {
    pub(super) fn owned_if(condition: bool) -> Self {
        if condition { Self::Owned } else { Self::Anonymous }
    }
}

pub(super) struct Client {
    pub(super) number: usize,
    owner: Option<Owner>,
    /// The fixed value that the client stores in its locks with `SET NX`, as most applications do; `None` if it uses
    /// only RLOCK. A client with a value is refused a lock that it already holds.
    value: Option<Owner>,
    /// Whether the client sends RLOCK with WAIT, and so queues for a lock that is held.
    waits: bool,
    /// Whether the client requests only exclusive locks. This avoids a delay: a proxy holds shared requests back while
    /// an exclusive waiter is queued on another proxy, and the pub/sub message that ends this may be lost.
    exclusive_only: bool,
    pub(super) random: Random,
    pub(super) commands: u64,
    pub(super) around: Arc<TestBed>,
}

/// The longest lock TTL that any simulated client requests, in milliseconds.
pub(super) const LONGEST_TTL_MS: u64 = 3_000;

impl Client {
    pub(super) fn new(number: usize, ownership: Ownership, random: Random, around: Arc<TestBed>) -> Self {
        let (owner, value) = identity(number, ownership);
        Self { number, owner, value, waits: false, exclusive_only: false, random, commands: 0, around }
    }

    pub(super) fn with_wait(self) -> Self {
        Self { waits: true, ..self }
    }

    pub(super) async fn live(mut self, end: Micros) {
        while self.now() < end && !self.around.world.is_over() {
            let key = self.random.below(self.around.keys);
            match self.take(key).await {
                Some(held) => self.hold(held, end).await,
                None if !self.waits && self.random.percent(self.around.pace.retries_at_expiry) => {
                    self.sleep_until_expiry(key, end).await;
                }
                None => self.sleep_between(0, self.around.pace.retry_us, end).await,
            }
        }
    }

    /// Acquires and releases a lock through one proxy, and returns whether it was granted. Used after faults have
    /// healed.
    pub(super) async fn take_and_release(&mut self, key: usize, proxy: usize) -> bool {
        self.commands += 1;
        self.exclusive_only = true;
        let taking = self.send_rlock(key, proxy, self.longest_ttl_ms(), 0, 0);
        let Some(held) = reply(taking.task.await) else { return false };
        self.release(&held, proxy).await;
        true
    }

    /// Acquires an exclusive lock through one proxy, waiting up to `wait_ms` in the queue. Returns `None` if it is not
    /// granted.
    pub(super) async fn take_with_wait(&mut self, key: usize, proxy: usize, wait_ms: u64) -> Option<Held> {
        self.commands += 1;
        self.exclusive_only = true;
        let taking = self.send_rlock(key, proxy, self.longest_ttl_ms(), wait_ms, 0);
        reply(taking.task.await)
    }

    /// Simulates an RLOCK with SESSION and OWNER that arrives long after the client abandoned it, and replaces the
    /// token of the client's lock. The reply is never read. Returns the session to which the lock is now bound.
    pub(super) async fn abandoned_take_over(&mut self, key: usize, proxy: usize) -> Arc<LockSession> {
        let (world, coordinator) = (Arc::clone(&self.around.world), self.around.proxies.get(proxy));
        self.commands += 1;
        let (number, caller) = ((self.number as u64) << 32 | self.commands, Arc::new(ClientPresence::default()));
        world.with(|state| {
            let id = state.checker.acquire_asked(state.now, key, self.number, Ownership::Owned, proxy);
            state.checker.acquire_left(state.now, id);
        });
        let session = LockSession::new(number, world.clock().now());
        let slot = coordinator.reserve(&session).expect("a session slot is free");
        let (drawn, tokens) = (AtomicU64::new(0), AtomicU64::new(0));
        let command = Command { number, attempt: 0, drawn, tokens, caller: Arc::clone(&caller), world, key };
        let ttl = Ttl::from_millis(self.longest_ttl_ms()).expect("in range");
        let owner = self.owner.clone();
        let request = AcquireRequest { owner, ..AcquireRequest::plain(resource_of(key), ttl) };
        match COMMAND.scope(command, coordinator.acquire(request, caller)).await {
            Acquired::Granted(mut grant) => {
                self.around.withdraw_wrongly(proxy, key, grant.token());
                grant.bind([slot], Binding { notify: false });
                grant.hand_over();
            }
            other => panic!("the owner must be able to reacquire its lock: {other:?}"),
        }
        session
    }

    /// Tries to acquire the lock, and returns it if granted. The client may time out and retry through another proxy.
    async fn take(&mut self, key: usize) -> Option<Held> {
        self.commands += 1;
        let ttl_ms = self.ttl();
        let proxy = self.random.below(self.around.proxies.count());
        let wait_ms = if self.waits { self.random.pick(&[30, 200, 1_500]) } else { 0 };
        let mut first = self.send_rlock(key, proxy, ttl_ms, wait_ms, 0);
        if !self.random.percent(self.around.impatience) {
            return reply(first.task.await);
        }
        let longest = self.random.pick(&[8_000, 60_000]).max(wait_ms * 700);
        let timeout = Duration::from_micros(self.random.between(500, longest));
        if let Ok(result) = tokio::time::timeout(timeout, &mut first.task).await {
            return reply(result);
        }
        let other = (proxy + 1) % self.around.proxies.count();
        match self.random.between(0, 3) {
            // Keep both attempts in flight.
            0 if self.owner.is_some() => {
                let second = self.send_rlock(key, other, ttl_ms, wait_ms, 1);
                let (first, second) = (reply(first.task.await), reply(second.task.await));
                return match (first, second) {
                    (Some(first), Some(second)) => Some(if first.index > second.index { first } else { second }),
                    (first, second) => first.or(second),
                };
            }
            0 | 1 => self.around.world.with(|state| {
                first.caller.leave();
                state.checker.acquire_left(state.now, first.id);
            }),
            _ => {
                first.task.abort();
                self.around.world.with(|state| state.checker.acquire_left(state.now, first.id));
            }
        }
        if self.random.percent(20) {
            return None;
        }
        if self.random.percent(50) {
            tokio::time::sleep(Duration::from_micros(self.random.between(0, 30_000))).await;
        }
        reply(self.send_rlock(key, other, ttl_ms, wait_ms, 1).task.await)
    }

    /// Starts an RLOCK on `proxy` without awaiting it; `attempt` is 0 for the first try and 1 for a retry. The
    /// simulated proxy writes the reply a random delay after the primaries have decided.
    fn send_rlock(&mut self, key: usize, proxy: usize, ttl_ms: u64, wait_ms: u64, attempt: u64) -> InFlight {
        let around = Arc::clone(&self.around);
        let request = self.request(key, ttl_ms, wait_ms);
        let (ttl, kind) = (request.ttl, request.kind);
        let caller = Arc::new(ClientPresence::default());
        let has_name = self.owner.is_some();
        let (client, is_owned, since) = (self.number, has_name && !kind.is_shared(), self.now());
        let id = around
            .world
            .with(|state| state.checker.acquire_asked(state.now, key, client, Ownership::owned_if(is_owned), proxy));
        let reply_delay = self.reply_delay();
        let command = Command {
            number: (self.number as u64) << 32 | self.commands,
            attempt,
            drawn: AtomicU64::new(0),
            tokens: AtomicU64::new(0),
            caller: Arc::clone(&caller),
            world: Arc::clone(&around.world),
            key,
        };
        let passes = around.canary == Some(Canary::NewcomersPassTheLine) && wait_ms == 0;
        let proxies = if passes { &around.without_queues } else { &around.proxies };
        let acquiring = acquire(proxies.get(proxy), request, self.longest_ttl_ms(), Arc::clone(&caller));
        let (guard, left) = (Guard::new(&around.world), Arc::clone(&caller));
        let task = tokio::spawn(COMMAND.scope(command, async move {
            let _guard = guard;
            let world = &around.world;
            let asked = Asked::new(world, proxy, key, wait_ms * 1_000, kind, Ownership::owned_if(has_name));
            let acquired = acquiring.await;
            asked.answered(match acquired {
                Acquired::Granted(_) if !has_name => OrderCheck::Required,
                _ => OrderCheck::Exempt,
            });
            let lock = match acquired {
                Acquired::Granted(lock) => lock,
                _ if left.has_left() => return None,
                failed => {
                    world.with(|state| state.checker.acquire_failed(state.now, id, history_line(&failed)));
                    return None;
                }
            };
            wait(reply_delay).await;
            if left.has_left() {
                around.withdraw_wrongly(proxy, key, lock.into_grant().token());
                return None;
            }
            let now = around.world.clock().now();
            let validity = match around.canary {
                Some(Canary::ValidityWithoutElapsed) => Validity::at(now, now, ttl, around.drift),
                _ => lock.validity(now),
            };
            let grant = lock.into_grant();
            let Some(validity) = validity else {
                world.with(|state| state.checker.acquire_too_late(state.now, id));
                drop(grant.too_late());
                return None;
            };
            let (token, fence) = (grant.token().clone(), grant.fence());
            grant.hand_over();
            let index = world.with(|state| {
                state.checker.acquired(state.now, id, &token, validity);
                if let Some(number) = fence {
                    let (token, at) = (token.clone(), state.now);
                    state.fenced(key, FenceGrant { token, number, client, owned: is_owned, asked: since, at });
                }
                state.checker.history.length()
            });
            Some(Held { key, token, proxy, index, validity_ms: validity.as_millis() })
        }));
        InFlight { id, caller, task }
    }

    /// Builds an RLOCK request with random options.
    fn request(&mut self, key: usize, ttl_ms: u64, wait_ms: u64) -> AcquireRequest {
        let around = &self.around;
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl in range");
        let longer = around.canary == Some(Canary::WaitsASecondLonger) && wait_ms > 0;
        let timeout = Duration::from_millis(if longer { wait_ms + 1_000 } else { wait_ms });
        let shared = around.pace.shared > 0 && !self.exclusive_only && self.random.percent(around.pace.shared);
        let kind = if shared {
            LockKind::Shared
        } else if self.random.percent(around.pace.fenced) {
            LockKind::Fenced
        } else {
            LockKind::Exclusive
        };
        let plain = AcquireRequest::plain(resource_of(key), ttl);
        let owner = self.owner.clone().or_else(|| self.value.clone().filter(|_| !shared));
        AcquireRequest { owner, kind, wait: timeout, ..plain }
    }

    /// Holds the lock until `end` at the latest. At random, the client extends it, reacquires it with the same `OWNER`,
    /// releases it, or leaves it to expire.
    pub(super) async fn hold(&mut self, mut held: Held, end: Micros) {
        while self.now() < end && !self.around.world.is_over() {
            let Pace { long_holds, hold_us, .. } = self.around.pace;
            let longest = if self.random.percent(long_holds) { held.validity_ms * 1_050 } else { hold_us };
            self.sleep_between(0, longest, end).await;
            match self.random.between(0, 99) {
                0..=34 => {
                    let proxy = self.random.below(self.around.proxies.count());
                    let ttl_ms = self.ttl();
                    if self.extend(&held, proxy, ttl_ms).await == Some(false) {
                        return;
                    }
                }
                35..=64 if self.owner.is_some() => {
                    let newer = match self.take(held.key).await {
                        None if self.random.percent(60) => self.take(held.key).await,
                        newer => newer,
                    };
                    if let Some(newer) = newer {
                        if self.random.percent(20) {
                            self.use_replaced_token(&held).await;
                        }
                        held = newer;
                    }
                }
                35..=89 => return self.release_randomly(&held).await,
                // Abandon the lock, so that it expires with its TTL.
                _ => return,
            }
        }
    }

    /// Extends or releases a token that a take-over has replaced, which must not succeed.
    async fn use_replaced_token(&mut self, replaced: &Held) {
        let proxy = self.random.below(self.around.proxies.count());
        if self.random.percent(50) {
            self.extend(replaced, proxy, self.longest_ttl_ms()).await;
        } else {
            self.release(replaced, proxy).await;
        }
    }

    /// Releases the lock through the proxy that granted it or another one. Sometimes then releases it again, or tries
    /// to extend it.
    async fn release_randomly(&mut self, held: &Held) {
        let same = self.random.percent(60);
        let proxy = if same { held.proxy } else { self.random.below(self.around.proxies.count()) };
        self.release(held, proxy).await;
        if self.random.percent(15) {
            let proxy = self.random.below(self.around.proxies.count());
            self.release(held, proxy).await;
        }
        if self.random.percent(15) {
            let proxy = self.random.below(self.around.proxies.count());
            self.extend(held, proxy, self.longest_ttl_ms()).await;
        }
    }

    /// Extends the lock. Returns whether it is still held, or `None` if the outcome is unknown.
    async fn extend(&mut self, held: &Held, proxy: usize, ttl_ms: u64) -> Option<bool> {
        let around = Arc::clone(&self.around);
        let (world, key, token, client) = (&around.world, held.key, &held.token, self.number);
        let ttl = Ttl::from_millis(ttl_ms).expect("a ttl in range");
        let may_succeed = world.with(|state| {
            state.checker.extend_asked(state.now, key, client, token, ttl_ms);
            state.checker.may_succeed(state.now, key, token)
        });
        let reply_delay = self.reply_delay();
        let _guard = Guard::new(world);
        let outcome = around.proxies.get(proxy).extend(resource_of(key), token.clone(), ttl, None).await;
        let validity = match outcome {
            Extended::Extended(extension) => {
                wait(reply_delay).await;
                extension.validity(world.clock().now())
            }
            Extended::Lost if self.is_blocked(held) => None,
            Extended::Lost => {
                world.with(|state| state.checker.extend_lost(state.now, key, token));
                return Some(false);
            }
            Extended::NoQuorum(_) => None,
        };
        world.with(|state| match validity {
            Some(validity) => state.checker.extended(state.now, key, token, validity, may_succeed),
            None => state.checker.extend_unsettled(state.now, key, client, token),
        });
        validity.map(|_| true)
    }

    pub(super) async fn release(&mut self, held: &Held, proxy: usize) {
        let (world, key, token, client) = (&self.around.world, held.key, &held.token, self.number);
        let asked = world.with(|state| state.checker.release_asked(state.now, key, client, proxy, token));
        let _guard = Guard::new(world);
        let outcome = self.around.proxies.get(proxy).release(resource_of(key), token.clone()).await;
        let deleted = match outcome {
            Released::Released => Some(true),
            Released::NotHeld if self.is_blocked(held) => None,
            Released::NotHeld => Some(false),
            Released::NoQuorum(_) => None,
        };
        world.with(|state| state.checker.release_answered(state.now, key, client, token, (asked, deleted)));
    }

    /// Returns whether `held` is an adopted lock that a refill could copy only as a record that blocks other clients.
    /// An application's renewal or release then gets `TRYAGAIN`. This client sends the lock's record to REXTEND and
    /// RUNLOCK instead, for which the blocking record is just a different token.
    fn is_blocked(&self, held: &Held) -> bool {
        let Some(own) = AdoptedRecord::of_token(&held.token) else { return false };
        self.around.world.with(|state| {
            let tokens = state.primaries.iter().flat_map(|primary| primary.holders(held.key, state.now));
            tokens.filter_map(AdoptedRecord::of_token).any(|found| found.is_blocker() && found.grant() == own.grant())
        })
    }

    /// Sleeps until about when the key expires on a quorum, which is the worst-case timing for a competing request.
    async fn sleep_until_expiry(&mut self, key: usize, end: Micros) {
        let quorum = self.around.quorum;
        let free_at = self.around.world.with(|state| {
            let mut free: Vec<Micros> = state.primaries.iter().map(|primary| primary.free_at(key)).collect();
            free.sort_unstable();
            free[quorum - 1]
        });
        let wait = free_at.saturating_sub(self.now());
        self.sleep_between(wait.saturating_sub(1_000), wait + 1_000, end).await;
    }

    pub(super) async fn sleep_between(&mut self, shortest: Micros, longest: Micros, end: Micros) {
        let micros = self.random.between(shortest, longest).min(end.saturating_sub(self.now()));
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    fn longest_ttl_ms(&self) -> u64 {
        self.around.pace.longest_ttl_ms()
    }

    pub(super) fn ttl(&mut self) -> u64 {
        let longest = self.random.pick(&self.around.pace.ttls_ms);
        self.random.between(longest / 3, longest)
    }

    pub(super) fn reply_delay(&mut self) -> Duration {
        Duration::from_millis(match self.random.between(0, 99) {
            0..=79 => 0,
            80..=97 => self.random.between(1, 60),
            _ => self.random.between(100, self.longest_ttl_ms() * 2 / 5),
        })
    }

    pub(super) fn now(&self) -> Micros {
        self.around.world.now()
    }
}

/// Returns the line of the simulation's history for an RLOCK that was not granted, and whose client is still connected.
fn history_line<T>(failed: &Acquired<T>) -> &'static str {
    match failed {
        Acquired::Refused => "RLOCK refused through proxy",
        Acquired::NoQuorum(_) => "RLOCK unsettled through proxy",
        Acquired::TooManyWaiters | Acquired::ShuttingDown => {
            unreachable!("the queues never fill up, and no proxy shuts down")
        }
        Acquired::Granted(_) | Acquired::ClientLeft | Acquired::WaitCancelled => {
            unreachable!("the caller handles grants and disconnected clients")
        }
    }
}
