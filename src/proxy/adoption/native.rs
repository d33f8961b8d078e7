//! Keeps `RLOCK` and `RMLOCK` from granting an adopted key whose lock lives on the upstream.
//!
//! The request writes its records, and then looks for the lock in every database of the upstream. A command that takes the lock there
//! reads the primaries afterwards, so at least one of the two sees the other, and gives up its lock.
//!
//! A waiter that finds the lock there keeps its records as a *stand-in* for that holder, and queues behind them. So the waiters have
//! their usual order, and only one of them polls the upstream.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use redlock_core::lock::{LockKind, Resource, Ttl};
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence, Grant, Retry};
use redlock_resp::Reply;
use tokio::time::{Instant, sleep};

use super::Adoption;
use crate::command::LockCommand;
use crate::limits::UPSTREAM_LOCK_POLL;
use crate::relay::client::UpstreamLink;

const UNSEEN: &str = "UPSTREAMDOWN this name matches `adopt`, so with shadows its lock needs the upstream, and a user that may run \
    INFO and scripts there";

impl Adoption {
    /// Whether `command` takes a lock that may live on the upstream.
    #[inline]
    pub(super) fn must_look_upstream(&self, command: &LockCommand) -> bool {
        match command {
            _ if !self.has_shadowed_patterns => false,
            // A permit has a key of its own.
            LockCommand::Rlock(command) if matches!(command.options.kind, LockKind::Semaphore(_)) => false,
            LockCommand::Rlock(command) => self.has_shadow(&command.resource),
            LockCommand::Rmlock(command) => command.resources.iter().any(|name| self.has_shadow(name)),
            _ => false,
        }
    }

    fn has_shadow(&self, name: &Resource) -> bool {
        let key = name.as_bytes();
        self.patterns.own().matches(key) && !self.upstream.is_a_primary() && self.patterns.known().is_own(key)
    }

    /// Runs such a command. An error is the client's reply.
    pub(super) async fn acquire_native(
        &self,
        mut request: AcquireRequest,
        link: &UpstreamLink,
        client: &Arc<ClientPresence>,
    ) -> Result<Acquired, Reply> {
        let names: Vec<_> = request.resources.iter().filter(|name| self.has_shadow(name)).cloned().collect();
        let deadline = Instant::now() + request.wait;
        let mut acquired = Arc::clone(&self.coordinator).acquire(request.clone(), Arc::clone(client)).await;

        loop {
            let Acquired::Granted(grant) = acquired else { return Ok(acquired) };
            if !self.is_held_on_upstream(&names, link).await? {
                return Ok(Acquired::Granted(grant));
            }

            request.wait = deadline.saturating_duration_since(Instant::now());
            if request.wait.is_zero() {
                return Ok(Acquired::Refused);
            }
            let attempt = async {
                // Its own stand-in does not keep such a request waiting.
                if request.takes_over || request.kind != LockKind::Exclusive {
                    sleep(UPSTREAM_LOCK_POLL).await;
                }
                Arc::clone(&self.coordinator).acquire(request.clone(), Arc::clone(client)).await
            };
            acquired = self.stand_in(grant, request.ttl, &names, link, attempt).await;
        }
    }

    /// Keeps `grant` while one of `names` is held on the upstream and `attempt` runs. Returns the attempt's result.
    async fn stand_in(
        &self,
        grant: Grant,
        ttl: Ttl,
        names: &[Resource],
        link: &UpstreamLink,
        attempt: impl Future<Output = Acquired>,
    ) -> Acquired {
        let (resources, token): (Arc<[Resource]>, _) = (grant.resources().cloned().collect(), grant.token().clone());
        grant.hand_over();

        let keeping = async {
            let mut renewed = Instant::now();
            while sleep(UPSTREAM_LOCK_POLL).then(|()| self.is_held_on_upstream(names, link)).await == Ok(true) {
                if renewed.elapsed() >= Duration::from_millis(ttl.as_millis() / 3) {
                    renewed = Instant::now();
                    let (coordinator, resources) = (Arc::clone(&self.coordinator), Arc::clone(&resources));
                    coordinator.extend_several(None, resources, token.clone(), ttl, Retry::Briefly).await;
                }
            }
        };

        let mut attempt = pin!(attempt);
        let ended = tokio::select! {
            biased;
            acquired = &mut attempt => Some(acquired),
            () = keeping => None,
        };

        let release = Arc::clone(&self.coordinator).release_several(None, resources, token);
        let rest = async { if let Some(acquired) = ended { acquired } else { attempt.await } };
        tokio::join!(release, rest).1
    }

    async fn is_held_on_upstream(&self, names: &[Resource], link: &UpstreamLink) -> Result<bool, Reply> {
        for key in names.iter().map(Resource::as_bytes) {
            if self.upstream.has_lock(key, &link.options).await.ok_or(Reply::Error(UNSEEN.into()))? {
                self.patterns.known().note_met(key);
                return Ok(true);
            }
        }
        Ok(false)
    }
}
