//! Clients that take one lock and keep renewing it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{Adopt, ScriptTexts};
use redlock_locks::coordinator::{
    AcquireRequest, Acquired, Binding, Coordinator, Extended, LockSession, LockSlot, Within,
};
use redlock_locks::lock::{Moment, Resource, Token, Ttl};
use tokio::time::sleep;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Session,
    /// `REXTEND … WITHIN`, without retries of its own.
    Within,
    /// `REXTEND`, retried by the client.
    Plain,
    Adopted,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Session, Self::Within, Self::Plain, Self::Adopted];
    /// The kinds for which late replies count.
    pub(super) const PATIENT: [Self; 2] = [Self::Session, Self::Within];
}

pub(super) struct Holder {
    pub(super) proxy: Arc<Coordinator>,
    pub(super) kind: Kind,
    pub(super) resource: Resource,
    pub(super) ttl: Ttl,
    /// A slot that was reserved in advance, which evades admission.
    pub(super) slot: Option<LockSlot>,
}

pub(super) enum Fate {
    Refused,
    Kept,
    /// The lock was lost. Its last validity ended at this time.
    Lost(Moment),
}

impl Holder {
    /// After each renewal, a rival asks for the lock through each of the proxies `rivals`.
    pub(super) async fn hold(mut self, end: Moment, rivals: &[Arc<Coordinator>]) -> Fate {
        let Some((token, mut until)) = self.take().await else { return Fate::Refused };
        while until < end {
            // A session's client only looks whether the proxy has renewed the lock, often enough to see each validity.
            let due = until.before(2 * self.ttl.as_duration() / 3);
            let retry =
                if self.kind == Kind::Session { self.ttl.as_duration() / 10 } else { Duration::from_millis(100) };
            sleep(due.since(self.now()).max(retry)).await;
            match self.renew(&token, until).await {
                Some(renewed) if self.kind == Kind::Session || self.now() <= until => until = renewed,
                _ if Kind::PATIENT.contains(&self.kind) || self.now() >= until => return Fate::Lost(until),
                _ => {}
            }
            for proxy in rivals {
                let attempt =
                    Arc::clone(proxy).acquire(AcquireRequest::plain(self.resource.clone(), self.ttl), Arc::default());
                assert!(!matches!(attempt.await, Acquired::Granted(_)) || self.now() > until, "a second holder");
            }
        }
        Fate::Kept
    }

    async fn take(&mut self) -> Option<(Token, Moment)> {
        if self.kind == Kind::Adopted {
            return self.set("NX").await;
        }
        if self.kind == Kind::Session && self.slot.is_none() {
            self.slot = Some(self.proxy.reserve(&LockSession::new(0, self.now())).ok()?);
        }
        let request = AcquireRequest::plain(self.resource.clone(), self.ttl);
        let Acquired::Granted(mut grant) = Arc::clone(&self.proxy).acquire(request, Arc::default()).await else {
            return None;
        };
        let held = (grant.token().clone(), self.after(grant.validity(self.now())?.as_millis()));
        grant.bind(self.slot.take(), Binding { notify: false });
        grant.hand_over();
        Some(held)
    }

    async fn renew(&self, token: &Token, until: Moment) -> Option<Moment> {
        let within = match self.kind {
            Kind::Session => return self.proxy.bound_until(&self.resource, token),
            Kind::Adopted => return Some(self.set("XX").await?.1),
            Kind::Within => Some(Within { deadline: until, client: Arc::default() }),
            Kind::Plain => None,
        };
        match Arc::clone(&self.proxy).extend(self.resource.clone(), token.clone(), self.ttl, within).await {
            Extended::Extended(extension) => Some(self.after(extension.validity(self.now())?.as_millis())),
            Extended::Lost | Extended::NoQuorum(_) => None,
        }
    }

    async fn set(&self, condition: &str) -> Option<(Token, Moment)> {
        let ttl = self.ttl.as_millis().to_string();
        let words = [b"SET", self.resource.as_bytes(), b"me", condition.as_bytes(), b"PX", ttl.as_bytes()];
        let adopt = Adopt::new(vec!["held:*".to_owned()], HashMap::new()).expect("a pattern");
        let code = adopt.read(&words.map(Bytes::copy_from_slice), 64, &ScriptTexts::default()).expect("lock code");
        let grant = self.proxy.serve(&code, Ttl::clamped(60_000), &Arc::default()).await.ok()?.lock?.into_grant();
        let token = grant.token().clone();
        grant.hand_over();
        Some((token, self.after(self.ttl.as_millis())))
    }

    fn after(&self, millis: u64) -> Moment {
        self.now().after(Duration::from_millis(millis))
    }

    fn now(&self) -> Moment {
        self.proxy.clock().now()
    }
}
