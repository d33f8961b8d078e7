//! A holder's commands, as a session runs them. They own their arguments, since they go on if their client gives up.

use std::sync::Arc;
use std::time::Duration;

use redlock_locks::adopt::holder_in;
use redlock_locks::adopted::Served;
use redlock_locks::coordinator::{
    Binding, ClientPresence, Extended, ExtendedSeveral, Extension, LockSession, Released, ReleasedSeveral, Within,
};
use redlock_locks::lock::{Token, Ttl};
use redlock_locks::protocol::Reply;

use super::request::{Held, serve};
use super::{Code, Kind};
use crate::schedule::Ms;
use crate::world::Proxy;

const TOO_LATE: &str = "too little validity is left";

/// The definite replies to an extension.
pub(super) enum Renewed {
    For(Ms),
    Lost,
}

pub(super) struct Command {
    pub(super) held: Held,
    pub(super) kind: Kind,
    pub(super) code: Code,
    pub(super) proxy: Proxy,
    pub(super) client: Arc<ClientPresence>,
}

impl Command {
    /// With a `session`, the lock is resumed on that.
    pub(super) async fn extend(
        self,
        ttl: Ttl,
        within: Option<Duration>,
        session: Option<Arc<LockSession>>,
    ) -> Result<Renewed, String> {
        if self.kind == Kind::Adopted {
            return self.renew_adopted(&self.code.renew()).await;
        }

        let Self { held: Held { resources, token, .. }, proxy: Proxy { coordinator, .. }, client, .. } = self;
        let clock = coordinator.clock();
        let within = within.map(|validity| Within { deadline: clock.now().after(validity), client });
        let renewed = |all: &[Extension]| {
            let validity = all.iter().map(|it| it.validity(clock.now())).min().flatten().ok_or(TOO_LATE)?;
            Ok(Renewed::For(validity.as_millis()))
        };

        let [resource] = &resources[..] else {
            return match coordinator.extend_several(None, resources, token, ttl, within).await {
                ExtendedSeveral::Extended(all) => renewed(&all),
                ExtendedSeveral::Lost => Ok(Renewed::Lost),
                ExtendedSeveral::NoQuorum(reason) => Err(reason.to_string()),
            };
        };
        let extended = match session {
            Some(session) => {
                let resumed =
                    coordinator.resume(resource.clone(), token, ttl, within, (session, Binding { notify: false }));
                resumed.await.map_err(|error| format!("{error:?}"))?
            }
            None => coordinator.extend(resource.clone(), token, ttl, within).await,
        };
        match extended {
            Extended::Extended(extension) => renewed(&[extension]),
            Extended::Lost => Ok(Renewed::Lost),
            Extended::NoQuorum(reason) => Err(reason.to_string()),
        }
    }

    /// Returns whether the lock was held.
    pub(super) async fn release(self) -> Result<bool, String> {
        if self.kind == Kind::Adopted {
            return Ok(self.evaluate(&self.code.release()).await?.evaluated.replies == [Reply::Integer(1)]);
        }

        let Held { resources, token, session, .. } = self.held;
        let Proxy { coordinator, process, .. } = self.proxy;
        let session = session.filter(|(own, _)| own.process == process).map(|(_, session)| session);
        if let [resource] = &resources[..] {
            return match coordinator.release_on(session, resource.clone(), token).await {
                Released::NoQuorum(reason) => Err(reason.to_string()),
                released => Ok(matches!(released, Released::Released)),
            };
        }
        match coordinator.release_several(session, Arc::clone(&resources), token).await {
            ReleasedSeveral::Released(count) => Ok(count == resources.len()),
            ReleasedSeveral::NoQuorum(reason) => Err(reason.to_string()),
        }
    }

    /// Takes an adopted lock again, and leaves a counted one once.
    pub(super) async fn reenter(self) -> Result<Renewed, String> {
        let renewed = self.renew_adopted(&self.code.take().expect("a re-entrant lock")).await?;
        if self.code.counts() && matches!(renewed, Renewed::For(_)) {
            self.evaluate(&self.code.release()).await?;
        }
        Ok(renewed)
    }

    async fn renew_adopted(&self, script: &str) -> Result<Renewed, String> {
        let Some(lock) = self.evaluate(script).await?.lock else { return Ok(Renewed::Lost) };
        if !lock.is_whole(self.proxy.coordinator.clock().now()) {
            return Err(TOO_LATE.to_owned());
        }

        lock.into_grant().hand_over();
        Ok(Renewed::For(self.held.ttl))
    }

    async fn evaluate(&self, script: &str) -> Result<Served, String> {
        let Held { resources, token, ttl, .. } = &self.held;
        let value = holder_in(Token::value_in(token.as_bytes()).expect("an adopted lock's record"));
        let ttl = ttl.to_string();
        let words = [b"EVAL", script.as_bytes(), b"1", resources[0].as_bytes(), &value, ttl.as_bytes()];
        serve(&self.proxy, &self.client, &words).await.map_err(|error| format!("{error:?}"))
    }
}
