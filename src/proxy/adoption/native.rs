//! Keeps `RLOCK` and `RMLOCK` from granting an adopted key whose lock lives on the upstream.
//!
//! The request writes its records, and then reads the pattern's [mark](super::marks). If that is set, the guard looks for the
//! lock, and adds a brief entry to the shadow. The entry excludes the commands that have read the primaries before the records
//! were there. Later ones find the records, so a renewal needs no shadow.

use std::sync::Arc;

use redlock_adopt::Guard;
use redlock_core::lock::{LockKind, Resource};
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence};
use redlock_resp::Reply;
use tokio::time::{Instant, sleep_until};

use super::Adoption;
use super::guard::{self, Found};
use super::outcome::failure;
use super::placing::NEEDS_UPSTREAM;
use super::switches::Stage;
use crate::command::LockCommand;
use crate::limits::{NATIVE_ENTRY_TIME, UPSTREAM_LOCK_POLL};
use crate::relay::client::UpstreamLink;

const LOCKS_ONLY: &str = "ERR this name matches a pattern of `adopt` that may have locks on the upstream, which a locks_only \
    address cannot see: use another name or address";

impl Adoption {
    /// Whether `command` takes a lock that may live on the upstream.
    #[inline]
    pub(crate) fn must_look_upstream(&self, command: &LockCommand) -> bool {
        if self.adopt.is_none() {
            return false;
        }
        match command {
            // A permit has a key of its own.
            LockCommand::Rlock(command) if matches!(command.options.kind, LockKind::Semaphore(_)) => false,
            LockCommand::Rlock(command) => self.has_shadow(&command.resource),
            LockCommand::Rmlock(command) => command.resources.iter().any(|name| self.has_shadow(name)),
            _ => false,
        }
    }

    fn has_shadow(&self, name: &Resource) -> bool {
        let has_shadows = self.adopt.as_ref().is_some_and(|adopt| adopt.has_shadows);
        has_shadows && self.switches.stage_of(name.as_bytes()) != Stage::Relayed
    }

    /// Runs such a command. An error is the client's reply.
    pub(crate) async fn acquire(
        &self,
        mut request: AcquireRequest,
        link: Option<&UpstreamLink>,
        client: &Arc<ClientPresence>,
    ) -> Result<Acquired, Reply> {
        let names: Vec<_> = request.resources.iter().filter(|name| self.has_shadow(name)).cloned().collect();
        let deadline = Instant::now() + request.wait;
        loop {
            if !self.is_known_as_held(&names, link).await {
                request.wait = deadline.saturating_duration_since(Instant::now());
                let acquired = Arc::clone(&self.coordinator).acquire(request.clone(), Arc::clone(client)).await;
                if !matches!(acquired, Acquired::Granted(_)) || self.exclude_upstream(&names, link).await? {
                    return Ok(acquired);
                }
            }

            if Instant::now() >= deadline {
                return Ok(Acquired::Refused);
            }
            tokio::select! {
                () = sleep_until(deadline.min(Instant::now() + UPSTREAM_LOCK_POLL)) => {}
                () = client.wait_cancelled() => return Ok(client.end_of_wait()),
            }
        }
    }

    /// Spares a holder on the upstream the records of a futile attempt, beside which it could not renew its lock.
    async fn is_known_as_held(&self, names: &[Resource], link: Option<&UpstreamLink>) -> bool {
        let Some(link) = link else { return false };
        for key in names.iter().map(Resource::as_bytes) {
            let was_marked = self.switches.of(key).any(|pattern| pattern.mark.was_set());
            if was_marked && matches!(guard::call(Guard::default(), key, link, self).await, Ok(Found::Lock(_))) {
                return true;
            }
        }
        false
    }

    /// Returns false if the upstream has one of the locks, whose records are on a quorum.
    async fn exclude_upstream(&self, names: &[Resource], link: Option<&UpstreamLink>) -> Result<bool, Reply> {
        let no_quorum = |reason| failure(reason, false);
        for key in names.iter().map(Resource::as_bytes) {
            self.switches.decide(key).await.map_err(no_quorum)?;
            let is_marked = self.switches.is_marked(key).await.map_err(no_quorum)?;
            if !is_marked && self.switches.stage_of(key) == Stage::Primaries {
                continue;
            }

            let link = link.ok_or(Reply::Error(LOCKS_ONLY.into()))?;
            let guard = Guard { added: Some((b"native", NATIVE_ENTRY_TIME)), ..Guard::default() };
            match guard::call(guard, key, link, self).await? {
                Found::NoLock => {}
                Found::Lock(_) => return Ok(false),
                Found::Unavailable => return Err(Reply::Error(NEEDS_UPSTREAM.into())),
            }
        }
        Ok(true)
    }
}
