//! Clients, and the record of each request that the oracles judge.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Resources};
use redlock_locks::limits::MAX_TTL_MS_DEFAULT;
use redlock_locks::lock::{LockKind, Owner, Permits, Token, Ttl};
use support::Random;

use super::stage::{Stage, sleep};
use crate::history::{Actor, label, seconds};
use crate::lock_code::RELEASE;
use crate::node::{key_of, lock, resource_of};
use crate::primary::Micros;
use crate::values::Taken;
use crate::{permits, values};

pub(super) const LONGEST_RECONNECT: Micros = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Fenced,
    Shared,
    Permit,
    /// RMLOCK.
    Several,
    SeveralShared,
    /// `SET NX`, which cannot wait. A waiter uses RLOCK instead.
    Adopted,
}

impl Kind {
    pub(super) fn lock_kind(self) -> LockKind {
        match self {
            Self::Plain | Self::Several | Self::Adopted => LockKind::Exclusive,
            Self::Fenced => LockKind::Fenced,
            Self::Shared | Self::SeveralShared => LockKind::Shared,
            Self::Permit => LockKind::Semaphore(permits::COUNT.try_into().ok().and_then(Permits::new).expect("a few")),
        }
    }
}

/// A request, including its retries after a broken connection.
pub(super) struct Request {
    client: usize,
    proxy: usize,
    pub(super) kind: Kind,
    pub(super) keys: &'static [usize],
    pub(super) wait: Micros,
    pub(super) asked: Micros,
    pub(super) answered: Micros,
    pub(super) reply: Reply,
}

pub(super) enum Reply {
    Granted(Hold),
    Null,
    Error(String),
}

pub(super) struct Hold {
    token: Token,
    /// The request's keys, or that of its permit.
    pub(super) keys: Vec<usize>,
    /// When the successful attempt began, which the validity shows.
    pub(super) started: Micros,
    pub(super) release_sent: Micros,
    pub(super) release_answered: Micros,
}

pub(super) struct Client {
    stage: Arc<Stage>,
    number: usize,
    pub(super) proxy: usize,
    pub(super) random: Random,
    has_owner: bool,
    /// Part of the `OWNER`, so that the request after an expired wait is not a retry, which might keep its place.
    expired_waits: u32,
}

impl Client {
    pub(super) fn new(stage: &Arc<Stage>, number: usize, proxy: usize) -> Self {
        let mut random = Random::stream(stage.setup.plan.seed, 100 + number as u64);
        let has_owner = random.percent(stage.setup.owners);
        Self { stage: Arc::clone(stage), number, proxy, random, has_owner, expired_waits: 0 }
    }

    /// Sends a request of a random kind, and releases its lock after `hold`.
    pub(super) async fn take_turn(&mut self, wait: Micros, hold: Micros) {
        let request = self.acquire_any(wait).await;
        if matches!(request.reply, Reply::Granted(_)) {
            sleep(hold).await;
        }
        self.finish(request).await;
    }

    pub(super) async fn acquire_any(&mut self, wait: Micros) -> Request {
        let kind = self.random.pick(self.stage.setup.kinds);
        let keys: &[usize] = match kind {
            Kind::Permit => &[permits::LOCK],
            Kind::Several | Kind::SeveralShared => self.random.pick(&[&[0, 1][..], &[1, 2], &[2, 0], &[2, 1, 0]]),
            _ => &[0],
        };
        self.acquire(if kind == Kind::Adopted && wait > 0 { Kind::Plain } else { kind }, keys, wait).await
    }

    pub(super) async fn acquire(&mut self, kind: Kind, keys: &'static [usize], wait: Micros) -> Request {
        let asked = self.stage.world.now();
        let reply = loop {
            self.log(format!("requests {kind:?} {keys:?}, WAIT {}, at proxy {}", wait / 1_000, self.proxy));
            match self.send(self.command(kind, keys, wait)).await {
                Acquired::Granted(taken) => break Reply::Granted(Hold::of(taken)),
                Acquired::Refused => break Reply::Null,
                Acquired::NoQuorum(reason) => break Reply::Error(reason.to_string()),
                Acquired::TooManyWaiters => break Reply::Error("too many waiters".to_owned()),
                Acquired::ShuttingDown => self.balance(),
                Acquired::ClientLeft | Acquired::WaitCancelled => {
                    self.proxy = (self.proxy + 1) % self.stage.proxies.count();
                }
            }
            self.log("is disconnected".to_owned());
            sleep(self.random.pick(&[1_000, LONGEST_RECONNECT])).await;
        };
        self.log(format!("gets {reply}"));
        self.expired_waits += u32::from(wait > 0 && !matches!(reply, Reply::Granted(_)));
        let answered = self.stage.world.now();
        Request { client: self.number, proxy: self.proxy, kind, keys, wait, asked, answered, reply }
    }

    /// Releases the request's lock, if any, and records the request.
    pub(super) async fn finish(&mut self, mut request: Request) {
        if let Reply::Granted(hold) = &mut request.reply {
            // Through another proxy, a release can overtake its own SET on a slow primary. The leftovers of several readers
            // would block every quorum, which the oracles cannot see.
            if !hold.token.is_shared() || self.stage.world.now() > hold.started + self.stage.setup.round_trip() {
                self.balance();
            }
            self.log(format!("releases …{} at proxy {}", label(&hold.token), self.proxy));
            hold.release_sent = self.stage.world.now();
            let proxy = self.stage.proxies.get(self.proxy);
            if request.kind == Kind::Adopted {
                let code = values::lock_code(&[b"EVAL", RELEASE.as_bytes(), b"1", b"lock-0", self.name().as_bytes()]);
                let served = proxy.serve(&code, ttl(), &Arc::default()).await;
                assert!(served.is_ok(), "a release has failed: {}", self.stage.setup);
            } else {
                let resources = hold.keys.iter().copied().map(resource_of).collect();
                proxy.release_several(None, resources, hold.token.clone()).await;
            }
            hold.release_answered = self.stage.world.now();
            self.log("has released".to_owned());
        }
        lock(&self.stage.requests).push(request);
        self.balance();
    }

    async fn send(&self, command: AcquireRequest) -> Acquired<Taken> {
        let presence = Arc::new(ClientPresence::default());
        let proxy = self.stage.proxies.get(self.proxy);
        let mut reply = pin!(values::acquire(proxy, command, MAX_TTL_MS_DEFAULT, Arc::clone(&presence)));
        tokio::select! {
            biased;
            reply = &mut reply => return reply,
            () = self.stage.resets[self.proxy].notified() => presence.leave(),
        }
        reply.await
    }

    fn command(&self, kind: Kind, keys: &[usize], wait: Micros) -> AcquireRequest {
        let resources = match keys {
            [key] => Resources::One(resource_of(*key)),
            _ => Resources::Several(keys.iter().copied().map(resource_of).collect()),
        };
        let owner = match kind {
            Kind::Adopted => Some(Owner::of_value(self.name()).expect("a short name")),
            _ => self.has_owner.then(|| Owner::new(self.name()).expect("a short name")),
        };
        AcquireRequest { resources, ttl: ttl(), owner, kind: kind.lock_kind(), wait: Duration::from_micros(wait) }
    }

    fn name(&self) -> String {
        format!("client-{}-{}", self.number, self.expired_waits)
    }

    fn balance(&mut self) {
        if self.stage.setup.is_balanced {
            self.proxy = self.random.below(self.stage.proxies.count());
        }
    }

    fn log(&self, text: String) {
        self.stage.log(Actor::Client(self.number), text);
    }
}

/// No lock expires within a world.
fn ttl() -> Ttl {
    Ttl::from_millis(MAX_TTL_MS_DEFAULT).expect("in range")
}

impl Hold {
    fn of(taken: Taken) -> Self {
        let grant = taken.into_grant();
        let hold = Self {
            token: grant.token().clone(),
            keys: grant.resources().map(key_of).collect(),
            started: grant.started().as_micros(),
            release_sent: Micros::MAX,
            release_answered: Micros::MAX,
        };
        grant.hand_over();
        hold
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, proxy, kind, keys, wait, reply, .. } = self;
        write!(f, "client {client} (proxy {proxy}, {kind:?} {keys:?}, WAIT {}, ", wait / 1_000)?;
        write!(f, "sent at {}, {reply} at {})", seconds(self.asked), seconds(self.answered))
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted(hold) => write!(f, "grant …{}", label(&hold.token)),
            Self::Null => f.write_str("null"),
            Self::Error(error) => f.write_str(error),
        }
    }
}
