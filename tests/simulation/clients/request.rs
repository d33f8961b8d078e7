//! One request for a lock, from its arrival at a proxy until its reply is written.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, ScriptTexts};
use redlock_locks::adopted::{Served, Unserved};
use redlock_locks::coordinator::{AcquireRequest, Acquired, Binding, ClientPresence, LockSession, Options, Resources};
use redlock_locks::lock::{LockKind, Owner, Permits, Resource, Token, Ttl, Validity};
use redlock_locks::protocol;

use super::{Client, Ending, Kind, Renewal};
use crate::canaries::{self, Canary};
use crate::oracles::{Key, Reply};
use crate::schedule::Ms;
use crate::world::{Proxy, now, sleep, with};

#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) request: usize,
    client: Client,
    proxy: Proxy,
    presence: Arc<ClientPresence>,
    ttl: Ms,
    /// The same for a retry.
    command: u64,
}

/// A lock that a client relies on.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) grant: usize,
    pub(super) resources: Arc<[Resource]>,
    pub(super) token: Token,
    pub(super) ttl: Ms,
    /// The connection on which it is renewed.
    pub(super) session: Option<(Proxy, Arc<LockSession>)>,
}

impl Attempt {
    pub(super) fn new(client: Client, proxy: Proxy, presence: Arc<ClientPresence>, command: u64) -> Self {
        // In a routine world, applications use a longer ttl only after it has been raised on every proxy.
        let others = with(|world| if world.setup.is_routine { world.proxies(0) } else { Vec::new() });
        let longest_short = others.iter().map(|it| it.max_ttl.ttl()).fold(proxy.max_ttl.ttl(), Ttl::min).as_millis();
        let ttl = match client.ttl {
            0 => longest_short,
            ttl if client.is_long => ttl,
            ttl => ttl.min(longest_short),
        };
        Self { request: with(|world| world.asked(client, proxy.process, ttl)), client, proxy, presence, ttl, command }
    }

    pub(super) async fn run(self) -> Option<Held> {
        let asking = async { if self.client.kind == Kind::Adopted { self.set().await } else { self.lock().await } };
        let asking = canaries::in_command(self.client.seed, self.command, Box::pin(asking));
        self.proxy.run(asking).await.unwrap_or(Err(Reply::Dropped)).unwrap_or_else(|reply| {
            let reply = if self.presence.has_left() { Reply::Closed } else { reply };
            with(|world| {
                if !world.ledger.requests[self.request].is_granted() {
                    world.answered(self.request, reply);
                }
            });
            None
        })
    }

    fn request(&self, canary: Option<Canary>) -> AcquireRequest {
        let Client { lock, more_locks, kind, owner, wait, .. } = self.client;
        let resource = |lock| Key::of(lock).resource();
        let longer = if canary == Some(Canary::WaitsASecondLonger) && wait > 0 { 1_000 } else { 0 };
        let resources = match more_locks {
            0 => Resources::One(resource(lock)),
            _ => Resources::Several(self.client.locks().map(resource).collect()),
        };

        let options = Options {
            owner: owner.map(|owner| Owner::new(format!("owner-{owner}")).expect("a short name")),
            takes_over: self.client.takes_over() || (self.client.is_label && canary == Some(Canary::LabelTakesOver)),
            kind: match kind {
                Kind::Plain | Kind::Adopted => LockKind::Exclusive,
                Kind::Fenced => LockKind::Fenced,
                Kind::Shared => LockKind::Shared,
                Kind::Permit => LockKind::Semaphore(Permits::new(self.client.permits().into()).expect("a few")),
            },
            wait: Duration::from_millis(wait + longer),
            session: (self.client.renewal == Renewal::Session).then_some(Binding { notify: false }),
        };
        AcquireRequest::new(resources, Ttl::clamped(self.ttl), options)
    }

    async fn lock(&self) -> Result<Option<Held>, Reply> {
        let (client, canary) = (self.client, with(|world| world.setup.canary));
        let coordinator = if client.wait == 0 { &self.proxy.for_newcomers } else { &self.proxy.coordinator };
        let (session, is_bound) =
            (LockSession::new(now(), coordinator.clock().now()), client.renewal == Renewal::Session);
        let slots: Result<Vec<_>, _> =
            client.locks().filter(|_| is_bound).map(|_| coordinator.reserve(&session)).collect();
        let slots = slots.map_err(|error| Reply::Error(format!("{error:?}")))?;
        let mut grant = match Arc::clone(coordinator).acquire(self.request(canary), Arc::clone(&self.presence)).await {
            Acquired::Granted(grant) => grant,
            Acquired::Refused => return Err(Reply::Null),
            Acquired::NoQuorum(reason) => return Err(Reply::Error(reason.to_string())),
            Acquired::TooManyWaiters => return Err(Reply::Error("too many waiters".to_owned())),
            Acquired::ShuttingDown | Acquired::ClientLeft | Acquired::WaitCancelled => return Err(Reply::Closed),
        };
        if is_bound {
            grant.bind(slots, Binding { notify: false });
        }
        let id = with(|world| world.granted(self.request, &grant));
        let paused_before = self.proxy.paused_for();
        sleep(client.reply_delay).await;
        let at =
            if canary == Some(Canary::ValidityWithoutElapsed) { grant.started() } else { coordinator.clock().now() };
        let is_connected = !self.presence.has_left() && client.ending != Ending::Undelivered;
        let Some(validity) = grant.validity(at).filter(|_| is_connected).map(Validity::as_millis) else {
            if canary == Some(Canary::TakeOverWithdrawnWhereSigned) {
                Arc::clone(coordinator).release(grant.resource().clone(), grant.token().clone()).await;
            }
            return Ok(None);
        };
        grant.hand_over();
        if client.ending == Ending::Unread {
            coordinator.release_all(&session);
            return Ok(None);
        }

        // Stricter than a real client, which counts from its request. But a pause is like a delay of the reply.
        let until = now() + validity - (self.proxy.paused_for() - paused_before);
        Ok(Some(Held { session: is_bound.then(|| (self.proxy.clone(), session)), ..self.rely(id, until) }))
    }

    /// The client counts on its whole ttl from the reply.
    async fn set(&self) -> Result<Option<Held>, Reply> {
        let (key, ttl) = (Key::of(self.client.lock).resource(), self.ttl.to_string());
        let value = self.value();
        let script = self.client.code.take();
        let words: [&[u8]; 6] = if let Some(script) = &script {
            [b"EVAL", script.as_bytes(), b"1", key.as_bytes(), value.as_bytes(), ttl.as_bytes()]
        } else {
            [b"SET", key.as_bytes(), value.as_bytes(), b"NX", b"PX", ttl.as_bytes()]
        };
        let served = serve(&self.proxy, &self.presence, &words).await;
        let lock = served.map_err(|error| Reply::Error(format!("{error:?}")))?.lock.ok_or(Reply::Null)?;
        let (is_whole, grant) = (lock.is_whole(self.proxy.coordinator.clock().now()), lock.into_grant());
        let id = with(|world| world.granted(self.request, &grant));
        Ok((is_whole && !self.presence.has_left()).then(|| {
            grant.hand_over();
            self.rely(id, now() + self.adopted_validity())
        }))
    }

    /// If the key has its value, the client counts on its ttl from when it sent the `SET`.
    pub(super) async fn read_back(&self, proxy: Proxy) -> Option<Held> {
        let (key, value) = (Key::of(self.client.lock).resource(), self.value());
        let served = proxy.run(serve(&proxy, &Arc::default(), &[b"GET", key.as_bytes()])).await?.ok()?;
        (served.evaluated.replies == [protocol::Reply::Bulk(value.clone().into())]).then_some(())?;
        let (grant, asked) =
            with(|world| (world.shown(self.request, value.as_bytes()), world.ledger.requests[self.request].asked));
        Some(self.rely(grant?, asked + self.adopted_validity()))
    }

    fn adopted_validity(&self) -> Ms {
        self.client.adopted_validity(self.ttl)
    }

    fn value(&self) -> String {
        if self.client.reuses_value {
            format!("client-{}", self.client.seed)
        } else {
            format!("value-{}", self.request)
        }
    }

    fn rely(&self, id: usize, until: Ms) -> Held {
        with(|world| {
            world.told(id, self.proxy.process, until);
            let grant = &world.ledger.grants[id];
            let resources = grant.keys.iter().map(|key| key.resource()).collect();
            Held { grant: id, resources, token: grant.token.clone(), ttl: self.ttl, session: None }
        })
    }
}

pub(super) fn adopt() -> Adopt {
    Adopt::new(vec!["lock#*".to_owned()], HashMap::new()).expect("a pattern")
}

/// Runs a command on an adopted key.
pub(super) async fn serve(proxy: &Proxy, client: &Arc<ClientPresence>, words: &[&[u8]]) -> Result<Served, Unserved> {
    let words: Vec<Bytes> = words.iter().copied().map(Bytes::copy_from_slice).collect();
    let code = adopt().read(&words, 64, &ScriptTexts::default()).expect("lock code");
    Box::pin(proxy.adopted.serve(&code, proxy.max_ttl.long(), client)).await
}
