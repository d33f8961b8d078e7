//! `REXTEND … SESSION`: binds a held lock to a connection, without changing its token.

use std::sync::{Arc, PoisonError};

use crate::coordinator::{Binding, Coordinator, Extended, LockSession, ReserveError, Retry};
use crate::lock::{Lease, NodeSet, Packed, Resource, Token, Ttl};

impl Coordinator {
    /// Extends the lock, and renews it for `session` from now on.
    pub async fn resume(
        self: Arc<Self>,
        resource: Resource,
        token: Token,
        ttl: Ttl,
        retry: impl Into<Retry>,
        (session, Binding { notify }): (Arc<LockSession>, Binding),
    ) -> Result<Extended, ReserveError> {
        let mut extended = Arc::clone(&self).extend(resource.clone(), token.clone(), ttl, retry).await;
        let Extended::Extended(extension) = &mut extended else { return Ok(extended) };

        let _turn = self.leases.resuming.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = self.leases.find(&resource, &token);
        match previous.as_ref().filter(|held| Arc::ptr_eq(&held.session, &session)) {
            Some(held) if held.notify == notify => return Ok(extended),
            // The close of the previous connection would release the lock under its holder.
            None if self.rules.sessions.release_on_close => return Err(ReserveError::ReleaseOnClose),
            _ if self.queues.is_closed() => return Err(ReserveError::ShuttingDown),
            _ => {}
        }
        let slot = self.reserve(&session)?;
        if let Some(previous) = previous {
            self.end_lease(&previous);
            if previous.lock().lease.is_lost() {
                return Ok(Extended::Lost);
            }
            // Another thread may have ended it, and not yet unregistered it.
            self.leases.forget(&previous);
        }
        let lease = Lease::offered(extension.round.extension(), NodeSet::EMPTY, &self.lease_rules());
        let held = self.leases.bind(Packed::new(&resource, &token), lease, slot, notify);
        self.hand_over_bound(&held);
        extension.lease = Some(held);
        Ok(extended)
    }
}
