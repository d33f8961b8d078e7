//! Keeps `RLOCK` and `RMLOCK` from granting an adopted key whose lock lives on the upstream.
//!
//! The request writes its records, and then reads the pattern's [mark](super::marks). If that is set, it looks for the lock in
//! every database of the upstream. A command that takes the lock there reads the primaries afterwards, so at least one of the
//! two sees the other, and gives up its lock. The proxy's own connections are used, since `RLOCK` needs no rights on the upstream.

use std::sync::Arc;

use redlock_core::lock::{LockKind, Resource};
use redlock_locks::coordinator::{AcquireRequest, Acquired, ClientPresence};
use redlock_resp::Reply;
use tokio::time::{Instant, sleep_until};

use super::Adoption;
use super::outcome::failure;
use super::switches::Stage;
use crate::command::LockCommand;
use crate::limits::UPSTREAM_LOCK_POLL;

const UNSEEN: &str = "UPSTREAMDOWN this name matches a pattern of `adopt` that may have locks on the upstream, so the user in \
    `upstream` must be able to run INFO and scripts there";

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
        has_shadows
            && !self.switches.is_upstream_a_primary()
            && self.switches.stage_of(name.as_bytes()) != Stage::Relayed
    }

    /// Runs such a command. An error is the client's reply.
    pub(crate) async fn acquire(
        &self,
        mut request: AcquireRequest,
        client: &Arc<ClientPresence>,
    ) -> Result<Acquired, Reply> {
        let names: Vec<_> = request.resources.iter().filter(|name| self.has_shadow(name)).cloned().collect();
        let deadline = Instant::now() + request.wait;
        loop {
            if !self.is_known_as_held(&names).await {
                request.wait = deadline.saturating_duration_since(Instant::now());
                let acquired = Arc::clone(&self.coordinator).acquire(request.clone(), Arc::clone(client)).await;
                if !matches!(acquired, Acquired::Granted(_)) || self.is_free_on_upstream(&names).await? {
                    return Ok(acquired);
                }
            }

            if Instant::now() >= deadline {
                return Ok(Acquired::Refused);
            }
            tokio::select! {
                biased;
                () = sleep_until(deadline.min(Instant::now() + UPSTREAM_LOCK_POLL)) => {}
                () = client.wait_cancelled() => return Ok(client.end_of_wait()),
            }
        }
    }

    /// Spares a holder on the upstream the records of a futile attempt, beside which it could not renew its lock.
    async fn is_known_as_held(&self, names: &[Resource]) -> bool {
        for key in names.iter().map(Resource::as_bytes) {
            let was_marked = self.switches.of(key).any(|pattern| pattern.mark.was_set());
            if was_marked && self.switches.upstream.has_lock(key).await == Some(true) {
                return true;
            }
        }
        false
    }

    /// The locks' records must be on a quorum.
    async fn is_free_on_upstream(&self, names: &[Resource]) -> Result<bool, Reply> {
        let no_quorum = |reason| failure(reason, false);
        for key in names.iter().map(Resource::as_bytes) {
            self.switches.decide(key).await.map_err(no_quorum)?;
            let is_marked = self.switches.is_marked(key).await.map_err(no_quorum)?;

            let may_be_held = is_marked || self.switches.stage_of(key) != Stage::Primaries;
            if may_be_held && self.switches.upstream.has_lock(key).await.ok_or(Reply::Error(UNSEEN.into()))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
