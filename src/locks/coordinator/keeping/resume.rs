//! `REXTEND … SESSION`: binds a held lock to a connection, without changing its token.
//!
//! A resume on an older connection than the lock's present one may be a request that the client has abandoned, and that a
//! load balancer delivers late. The lock moves all the same, since a connection pool does that too. But the newer
//! connection becomes its *heir*: it gets the lock back if the older one ends first, and is told of a loss.

use std::sync::{Arc, Weak};

use super::leases::BoundLock;
use crate::coordinator::{Binding, Coordinator, Extended, LockSession, ReserveError, Retry};
use crate::lock::{Lease, NodeSet, Packed, Resource, Token, Ttl};

#[derive(Debug)]
pub(super) struct Heir {
    session: Weak<LockSession>,
    notify: bool,
}

impl Heir {
    /// Returns the connection, and whether it has asked for notices, unless it has closed.
    pub(super) fn connected(self) -> Option<(Arc<LockSession>, bool)> {
        Some((self.session.upgrade().filter(|session| !session.has_left())?, self.notify))
    }

    /// Returns the heir of a lock that moves from `previous` to `next`.
    fn after(previous: &BoundLock, next: &LockSession) -> Option<Self> {
        let earlier = previous.session.take_heir(previous).and_then(Self::connected);
        let (session, notify) = earlier.unwrap_or_else(|| (Arc::clone(&previous.session), previous.notify));
        (session.client() > next.client()).then(|| Self { session: Arc::downgrade(&session), notify })
    }
}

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
        let caller = Some(Arc::clone(&session));
        let first_ttl = self.cut_to_age(ttl);
        let mut extended = Arc::clone(&self).extend_on(caller, resource.clone(), token.clone(), first_ttl, retry).await;
        let Extended::Extended(extension) = &mut extended else { return Ok(extended) };

        let _turn = self.keeping.leases.resuming.lock();
        // Nothing would end the renewals for a connection that has closed meanwhile.
        if session.has_left() {
            return Ok(extended);
        }

        let previous = self.lease_for(Some(&session), &resource, &token);
        match previous.as_ref().filter(|held| held.belongs_to(Some(&session))) {
            Some(held) if held.lock().lease.is_lost() => return Ok(Extended::Lost),
            Some(held) if held.notify == notify => {
                held.lock().lease.keep_asking_for(ttl);
                return Ok(extended);
            }
            // The close of the previous connection would release the lock under its holder.
            None if self.rules.sessions.release_on_close => return Err(ReserveError::ReleaseOnClose),
            _ if self.queues.is_closed() => return Err(ReserveError::ShuttingDown),
            _ => {}
        }
        let slot = self.reserve(&session)?;
        let heir = previous.as_ref().and_then(|previous| Heir::after(previous, &session));
        let granted_at = previous.as_ref().and_then(|previous| previous.granted_at());
        if let Some(previous) = previous {
            self.end_lease(&previous);
            // Another thread may have ended it, and not yet unregistered it.
            self.keeping.leases.forget(&previous);
        }
        let mut lease = Lease::offered(extension.round.extension(), NodeSet::EMPTY, &self.lease_rules());
        lease.keep_asking_for(ttl);
        let held = self.keeping.leases.bind(Packed::new(&resource, &token), lease, slot, notify);
        held.set_granted_at(granted_at);
        if let Some(heir) = heir {
            session.set_heir(&held, heir);
        }
        self.hand_over_bound(&held);
        extension.lease = Some(held);
        Ok(extended)
    }

    /// Moves a lock whose connection gives it up to its heir. Returns false if it has none.
    pub(super) fn return_to_heir(&self, held: &Arc<BoundLock>) -> bool {
        let Some((session, notify)) = held.session.take_heir(held).and_then(Heir::connected) else { return false };
        let _turn = self.keeping.leases.resuming.lock();
        let mut lease = held.lock().lease.clone();
        if self.end_lease(held)
            // The limits admitted this lock before.
            && let Some(slot) = self.keeping.leases.reserve(&session, usize::MAX, usize::MAX)
        {
            // The verdict of a renewal in flight goes to the lease that has just ended.
            lease.unsettled(self.clock.now(), 0);
            let returned = self.keeping.leases.bind(held.name.clone(), lease, slot, notify);
            returned.set_granted_at(held.granted_at());
            self.hand_over_bound(&returned);
            if session.has_left() {
                self.end_lease(&returned);
            }
        }
        true
    }
}
