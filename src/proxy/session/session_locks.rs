//! Session locks, which are bound to a client's connection, and an estimate of the client's other locks.
//!
//! After QUIT, session locks are released as if the release were the client's last command: once all earlier requests
//! have been answered, including those sent to the upstream. When the connection ends in any other way, renewal stops
//! and the locks expire with their TTL, because the client may be alive and relying on them. That includes a clean EOF,
//! which may come from a load balancer, unless `session.release_on_close` is set. Dropping `SessionLocks` also leaves
//! the locks to expire, so no exit path can forget to stop renewal.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use redlock_core::lock::Moment;
use redlock_locks::coordinator::{Coordinator, Grant, LockSession, LockSlot, Loss, ReserveError};
use redlock_resp::Reply;
use tokio::time::Instant;

use super::lock_commands::LockReply;
use super::reply_queue::Settled;
use crate::command::{Binding, LockCommand, Rlock};
use crate::interception::Effect;

/// The session locks of one client.
pub(super) struct SessionLocks {
    coordinator: Arc<Coordinator>,
    /// The coordinator's record of this connection's session locks. `None` until the client first requests one.
    lock_session: Option<Arc<LockSession>>,
    end: ClientEnd,
    /// Whether the client has yet to be told of a shutdown.
    pub(super) must_announce_shutdown: bool,
}

/// How the client has ended its connection, if it has. This determines whether its session locks are released or left
/// to expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClientEnd {
    /// The client has not ended the connection.
    Open,
    /// The connection ended with a clean EOF, sent by the client or by an intermediary such as a load balancer.
    Eof,
    /// The client has sent QUIT.
    Quit,
}

impl SessionLocks {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, lock_session: None, end: ClientEnd::Open, must_announce_shutdown: false }
    }

    /// Moves the client's session locks out and leaves an empty set behind, so that they can outlive the rest of the
    /// connection's state.
    pub(super) fn take(&mut self) -> Self {
        let nothing = Self::new(Arc::clone(&self.coordinator));
        std::mem::replace(self, nothing)
    }

    /// Creates the record of the session locks of the client with this ID. Called before its first one.
    pub(super) fn begin(&mut self, client: u64, now: Moment) {
        self.lock_session = Some(LockSession::new(client, now));
    }

    pub(super) fn lock_session(&self) -> Option<Arc<LockSession>> {
        self.lock_session.clone()
    }

    /// Notes that the client has sent something.
    pub(super) fn record_activity(&self) {
        if let Some(lock_session) = &self.lock_session {
            self.coordinator.record_activity(lock_session);
        }
    }

    pub(super) fn has_quit(&self) -> bool {
        self.end == ClientEnd::Quit
    }

    /// Whether the client has ever asked for a session lock.
    pub(super) fn has_begun(&self) -> bool {
        self.lock_session.is_some()
    }

    /// Returns the pushes that tell a NOTIFY client of its lost locks and of a shutdown.
    pub(super) fn take_notices(&mut self) -> BytesMut {
        let mut pushes = BytesMut::new();
        let Some(lock_session) = &self.lock_session else { return pushes };

        for Loss { resource, token } in lock_session.take_losses() {
            Rlock::encode_loss(&resource, &token, &mut pushes);
        }
        if std::mem::take(&mut self.must_announce_shutdown) {
            for (resource, token) in lock_session.notifying() {
                Rlock::encode_shutdown(&resource, &token, &mut pushes);
            }
        }
        pushes
    }

    pub(super) fn has_locks(&self) -> bool {
        self.lock_session.as_ref().is_some_and(|lock_session| lock_session.has_locks())
    }

    /// Waits until one of the connection's session locks has been lost and the client is to be notified. Cancel safe.
    pub(super) async fn lock_lost(&self) {
        match &self.lock_session {
            Some(lock_session) => lock_session.lock_lost().await,
            None => std::future::pending().await,
        }
    }

    /// Marks a granted lock as delivered to the client, so that it is not released on drop. If the grant took over a
    /// session lock of this connection, stops renewing that one.
    pub(super) fn hand_over(&self, grant: Grant) {
        if let Some(lock_session) = &self.lock_session {
            grant
                .taken_over()
                .for_each(|resource| self.coordinator.end_replaced_lease(lock_session, resource, grant.token()));
        }
        grant.hand_over();
    }

    /// Records that the client has sent QUIT.
    pub(super) fn close(&mut self) {
        self.end = ClientEnd::Quit;
    }

    /// Records a clean EOF from the client.
    pub(super) fn stream_ended(&mut self) {
        self.end = self.end.max(ClientEnd::Eof);
    }

    /// Handles the loss of the client's connection: stops renewing its session locks and leaves them to expire. Does
    /// nothing if the client had already sent `QUIT` or a clean EOF, which `finish` handles.
    pub(super) fn lose(&self) {
        if self.end == ClientEnd::Open {
            self.abandon();
        }
    }

    /// Releases all session locks, for RESET.
    pub(super) fn reset(&self) {
        if let Some(lock_session) = &self.lock_session {
            self.coordinator.release_all(lock_session);
        }
    }

    /// Ends the session locks of a client that closed its connection in an orderly way. After QUIT they are released.
    /// After a clean EOF they are left to expire, or released if `session.release_on_close` is set. Call once all its
    /// requests have been run.
    pub(super) fn finish(&self) {
        match (&self.lock_session, self.end) {
            (Some(lock_session), ClientEnd::Quit) => self.coordinator.release_all(lock_session),
            (Some(lock_session), ClientEnd::Eof) => self.coordinator.stream_ended(lock_session),
            (_, ClientEnd::Open) | (None, _) => {}
        }
    }

    fn abandon(&self) {
        if let Some(lock_session) = &self.lock_session {
            self.coordinator.abandon_all(lock_session);
        }
    }
}

impl Drop for SessionLocks {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Capacity that a command has reserved under the maximum number of session locks, with one slot for each lock that it
/// requests.
pub(super) struct LockSlots {
    slots: Vec<LockSlot>,
    notify: bool,
}

impl LockSlots {
    /// Reserves capacity for `count` locks under the limit on session locks, if the command has the `SESSION` option
    /// (`binding`). Otherwise returns an empty reservation.
    pub(super) fn reserve(
        coordinator: &Coordinator,
        lock_session: Option<&Arc<LockSession>>,
        binding: Option<Binding>,
        count: usize,
    ) -> Result<Self, ReserveError> {
        let Some((lock_session, Binding { notify })) = lock_session.zip(binding) else {
            return Ok(Self { slots: Vec::new(), notify: false });
        };
        let slots = (0..count).map(|_| coordinator.reserve(lock_session)).collect::<Result<_, _>>()?;
        Ok(Self { slots, notify })
    }

    /// If capacity for session locks was reserved, makes the granted lock a session lock. Otherwise returns the grant
    /// unchanged.
    pub(super) fn bind(self, mut grant: Grant) -> Grant {
        grant.bind(self.slots, Binding { notify: self.notify });
        grant
    }
}

/// The operation that a command performs on a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LockOp {
    Acquire,
    Extend,
    Release,
    /// The command does not acquire, extend or release a lock of this client. `RINSPECT` and `RBREAK` are examples.
    Nothing,
}

impl LockOp {
    pub(super) fn of(command: &LockCommand) -> Self {
        match command {
            LockCommand::Rlock(_) | LockCommand::Rmlock(_) => Self::Acquire,
            LockCommand::Rextend(_) | LockCommand::Rmextend(_) => Self::Extend,
            LockCommand::Runlock(_) | LockCommand::Rmunlock(_) => Self::Release,
            _ => Self::Nothing,
        }
    }
}

/// Estimates whether the client holds locks, other than session locks, that it acquired or extended over this
/// connection.
///
/// It is only an estimate, because any client can release any lock by its token over any connection. An error in either
/// direction is safe: a holder merely keeps its connection longer than a client without locks.
#[derive(Debug, Default)]
pub(super) struct HeldLocks {
    count: usize,
    /// When the last of the locks that the client probably holds expires. `None` if it has never held one.
    until: Option<Instant>,
}

impl HeldLocks {
    /// Updates the estimate of how many locks the client holds, and until when, with the outcome of a lock command that
    /// completed at `now`.
    pub(super) fn note(&mut self, op: LockOp, settled: &Settled<LockReply>, now: Moment) {
        // What an intercepted command does is known only once it has run.
        if let Settled::Timed(LockReply::Intercepted(changed)) = settled {
            for effect in changed.effects() {
                match effect {
                    Effect::Took(Some(validity)) => self.add(1, validity),
                    Effect::Extended(Some(validity)) => self.add(usize::from(self.count == 0), validity),
                    Effect::Released => self.count = self.count.saturating_sub(1),
                    Effect::Took(None) | Effect::Extended(None) => {}
                }
            }
        }
        let validity = if let Settled::Timed(reply) = settled { reply.validity(now) } else { None };
        match (op, validity) {
            (LockOp::Acquire, Some(validity)) => self.add(1, validity),
            // The lock may have been acquired over another connection.
            (LockOp::Extend, Some(validity)) => self.add(usize::from(self.count == 0), validity),
            // Whether or not the token still held the lock, it no longer does.
            (LockOp::Release, _) if !matches!(settled, Settled::Reply(Reply::Error(_))) => {
                self.count = self.count.saturating_sub(1);
            }
            _ => {}
        }
    }

    fn add(&mut self, count: usize, validity: Duration) {
        self.count += count;
        self.until = self.until.max(Some(Instant::now() + validity));
    }

    /// Whether the client probably holds a lock.
    pub(super) fn any(&self) -> bool {
        self.count > 0 && self.until.is_some_and(|until| Instant::now() < until)
    }
}

#[cfg(test)]
mod tests;
