//! Applies reloaded users to a connection that is already open.
//!
//! Rights are checked when a command is read, so new rights cover all later commands without further work. What
//! outlasts that check is handled here: a wait for a lock, a session lock, and queued commands. If the user may no
//! longer have one of them, or no longer exists, the connection is closed. A client library then reports the loss and
//! reconnects, as it does when Redis closes the connections of a deleted user.
//!
//! No lock is released, because its holder may still be working. Renewal stops, and the lock expires.
//!
//! Connections without a user are closed once `default` needs a password. A new password closes no connection; removing
//! the user, reloading, and adding it again does. Session locks are checked against the connection's current user, so a
//! client should not switch users while it holds one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::watch;

use crate::config::{User, Users};
use crate::local::Connection;

/// A session's subscription to the users of the current configuration.
pub(super) struct UserUpdates(watch::Receiver<Arc<Users>>);

impl UserUpdates {
    /// Subscribes to `users`, and returns their current version too.
    pub(super) fn subscribe(users: &watch::Sender<Arc<Users>>) -> (Self, Arc<Users>) {
        let mut updates = Self(users.subscribe());
        let current = updates.take();
        (updates, current)
    }

    /// Returns whether a reload has replaced the users since the session last looked. Costs one atomic load.
    pub(super) fn is_pending(&self) -> bool {
        self.0.has_changed().unwrap_or(false)
    }

    /// Waits until a reload has replaced the users. Cancel safe.
    ///
    /// The future registers no waker, which would take a mutex on every iteration of the session's loop. Instead a
    /// reload wakes all sessions through the client registry.
    pub(super) fn pending(&self) -> impl Future<Output = ()> {
        poll_fn(|_| if self.is_pending() { Poll::Ready(()) } else { Poll::Pending })
    }

    fn take(&mut self) -> Arc<Users> {
        Arc::clone(&self.0.borrow_and_update())
    }

    /// Switches `connection` to the reloaded users.
    pub(super) fn apply(&mut self, connection: &mut Connection) -> Reloaded {
        let users = self.take();
        if users.are_configured() || connection.has_users() {
            return connection.set_users(users).map_or(Reloaded::Unauthenticated, Reloaded::Replaced);
        }

        // Without `users`, a new `auth.password` applies only to new connections. But an anonymous client's upstream
        // connection may be logged in with the proxy's password.
        let is_anonymous = connection.is_trusted() && !connection.is_authenticated_by_proxy();
        if is_anonymous && !users.allows_anonymous() { Reloaded::NoLongerAnonymous } else { Reloaded::Unchanged }
    }
}

/// What a reload means for a connection.
pub(super) enum Reloaded {
    Unchanged,
    /// The client has not authenticated, and the proxy may no longer ask it to.
    Unauthenticated,
    /// `auth.allow_anonymous` was turned off.
    NoLongerAnonymous,
    /// The connection had this user, and now has its new version, or none.
    Replaced(Arc<User>),
}
