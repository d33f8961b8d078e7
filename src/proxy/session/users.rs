//! Applies reloaded users to a connection that is already open.
//!
//! Rights are checked when a command is read, so new rights cover all later commands without further work. What
//! outlasts that check is handled here: a wait for a lock, a session lock, and queued commands. If the user may no
//! longer have one of them, or no longer exists, the connection is closed. A client library then reports the loss and
//! reconnects, as it does when Redis closes the connections of a deleted user.
//!
//! No lock is released, because its holder may still be working. Renewal stops, and the lock expires.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::watch;

use super::Session;
use crate::config::{DEFAULT_USER, Users};
use crate::router::Rights;
use crate::stream::ClientStage;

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
}

impl Session {
    /// Switches the connection to the reloaded users, and closes it if they do not allow it to continue.
    #[cold]
    pub(super) fn reload_users(&mut self) {
        let users = self.user_updates.take();
        // Without `users`, a new `auth.password` applies only to new connections.
        if !users.are_configured() && !self.connection.has_users() {
            // An anonymous client's upstream connection may be logged in with the proxy's password.
            let is_anonymous = self.connection.is_trusted() && !self.connection.is_authenticated_by_proxy();
            if is_anonymous && !users.allows_anonymous() {
                self.expel(DEFAULT_USER, "auth.allow_anonymous was turned off");
            }
            return;
        }
        let Some(previous) = self.connection.set_users(users) else {
            // The client has not authenticated, and the proxy may no longer ask it to.
            self.is_admitted = false;
            return;
        };
        let reason = match self.connection.user() {
            None => "its user was removed, or now needs a password",
            Some(user) if !self.may_continue(&previous.rights, &user.rights) => {
                "its user may no longer use a lock that it holds or waits for"
            }
            Some(_) => return,
        };
        self.expel(&previous.name, reason);
    }

    /// Logs the connection out of `user`, and closes it.
    fn expel(&mut self, user: &str, reason: &str) {
        self.connection.set_user(None);
        if self.client.stage != ClientStage::Broken {
            let client = self.connection.client().named();
            tracing::info!(user, client, "closing a client: {reason}");
            self.abort();
        }
    }

    /// Returns whether `rights`, which replace `previous`, allow everything that the connection still has in progress.
    fn may_continue(&self, previous: &Rights, rights: &Rights) -> bool {
        let may_lock = |name: &[u8]| rights.lock.matches(name);
        // The keys in use include those of RINSPECT and RBREAK, which never needed the right to lock.
        let is_kept = |name: &[u8]| may_lock(name) || !previous.lock.matches(name);
        self.locks.lock_session().is_none_or(|session| session.all_names(may_lock))
            && self.key_queues.keys().all(|key| is_kept(key.as_bytes()))
            && self.key_queues.queued().chain(&self.startable).all(|queued| rights.check(&queued.command).is_ok())
            && self
                .relay
                .as_ref()
                .is_none_or(|relay| relay.queued_locks().iter().all(|name| rights.lock.require("lock", name).is_ok()))
    }
}
