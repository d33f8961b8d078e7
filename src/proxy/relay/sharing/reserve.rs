//! Spare authenticated connections, which keep clients working after a password rotation.
//!
//! In Redis, an authenticated client stays authenticated when its password changes. A client that shares connections
//! needs a new one occasionally, which can no longer be opened with the old password. So a few of the connections that
//! clients give back are kept, and lent to one client at a time.
//!
//! A spare is lent only to clients with exactly the credentials that authenticated it. `CLIENT KILL USER` closes the
//! spares, and thereby disconnects those clients.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::Mutex;
use redlock_net::{Conversation, Socket};
use redlock_resp::{Version, encode_request};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::monitors::record_internal;
use crate::limits::{LEFTOVER_BYTES, PRIMARY_REPLY_BYTES, SHARED_NESTING, SPARE_CONNECTIONS, SPARES_PER_LOGIN};
use crate::relay::{Attachment, ConnectOptions, Credentials};

/// Registry of the credentials that connected clients use.
#[derive(Debug)]
pub(crate) struct Logins {
    all: DashMap<Credentials, Weak<Login>>,
    slots: Arc<Semaphore>,
}

/// The state shared by all clients that authenticate to the upstream with one user and password, mainly their spare
/// connections. It lives as long as such a client is connected.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) credentials: Credentials,
    /// Whether the upstream has denied `INFO` to this user, so that it is not tried again.
    pub(crate) lacks_info: AtomicBool,
    /// Whether the upstream has refused this password on a new connection, as after a password rotation, and a spare
    /// connection that was authenticated earlier has been used instead.
    is_refused: AtomicBool,
    reserve: Mutex<Vec<SpareConnection>>,
    returned: Notify,
    slots: Arc<Semaphore>,
}

/// An idle, authenticated upstream connection, kept in case the server stops accepting its password. It has no state
/// except the settings in `options`.
#[derive(Debug)]
pub(crate) struct SpareConnection {
    pub(crate) server: Conversation,
    pub(crate) attachment: Attachment,
    pub(crate) options: ConnectOptions,
    is_pinged: bool,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Default for Logins {
    fn default() -> Self {
        Self { all: DashMap::new(), slots: Arc::new(Semaphore::new(SPARE_CONNECTIONS)) }
    }
}

impl Logins {
    pub(crate) fn of(&self, credentials: &Credentials) -> Arc<Login> {
        let mut entry = self.all.entry(credentials.clone()).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let (lacks_info, is_refused, reserve, returned) = Default::default();
            let credentials = credentials.clone();
            let slots = Arc::clone(&self.slots);
            let login = Arc::new(Login { credentials, lacks_info, is_refused, reserve, returned, slots });
            *entry = Arc::downgrade(&login);
            login
        })
    }

    /// Returns the state shared by the clients that authenticated with `credentials`, or `None` if no connected client
    /// uses them.
    pub(crate) fn find(&self, credentials: &Credentials) -> Option<Arc<Login>> {
        self.all.get(credentials)?.upgrade()
    }

    /// Returns the state of each user and password that a connected client uses, and removes the unused entries from
    /// the registry.
    pub(crate) fn in_use(&self) -> Vec<Arc<Login>> {
        self.all.retain(|_, login| login.strong_count() > 0);
        let sorted: BTreeMap<_, _> =
            self.all.iter().filter_map(|login| Some((login.key().clone(), login.upgrade()?))).collect();
        sorted.into_values().collect()
    }
}

impl Login {
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Relaxed)
    }

    /// Records that the server has accepted these credentials on a new connection.
    pub(crate) fn mark_accepted(&self) {
        self.is_refused.store(false, Relaxed);
    }

    /// Keeps an authenticated upstream connection, which has the settings `options`, as a spare in case the server
    /// stops accepting its password. If the limit on spares (`SPARES_PER_LOGIN` or `SPARE_CONNECTIONS`) is reached,
    /// closes it instead, unless the server already refuses the password, so that it could not be replaced.
    pub(crate) fn keep(&self, socket: Socket, attachment: Attachment, options: ConnectOptions) {
        let mut reserve = self.reserve.lock();
        let slots = Arc::clone(&self.slots).try_acquire_owned().ok();
        let is_wanted = !self.credentials.0.is_empty() && reserve.len() < SPARES_PER_LOGIN && slots.is_some();
        if is_wanted || self.is_refused() {
            let server = Conversation::new(socket, PRIMARY_REPLY_BYTES, SHARED_NESTING);
            reserve.push(SpareConnection { server, attachment, options, is_pinged: false, _slot: slots });
            self.returned.notify_one();
        }
    }

    /// Takes an idle connection that was authenticated earlier, because the server now refuses the password on new
    /// ones. If all are lent out, waits up to `max_wait` for one to be returned. Returns `None` if none is available.
    pub(crate) async fn take_spare(&self, max_wait: Duration) -> Option<SpareConnection> {
        loop {
            let Some(mut spare) = self.reserve.lock().pop() else {
                if !self.is_refused() || max_wait.is_zero() {
                    return None;
                }
                timeout(max_wait, self.returned.notified()).await.ok()?;
                continue;
            };
            if spare.ping() {
                if !self.is_refused.swap(true, Relaxed) {
                    tracing::warn!(
                        "the upstream now refuses a password of connected clients: they continue on already authenticated connections"
                    );
                }
                if spare.server.next_reply().await.is_ok() {
                    return Some(spare);
                }
            }
        }
    }

    /// Pings the idle, authenticated connections that are kept as spares, to avoid the server's idle timeout. Drops
    /// those that the server has closed.
    pub(crate) fn keep_alive(&self) {
        self.reserve.lock().retain_mut(SpareConnection::ping);
    }
}

impl SpareConnection {
    /// Sends a keep-alive request over this idle connection, unless the previous one is still unanswered. Returns
    /// `false` if the connection is known to be unusable.
    fn ping(&mut self) -> bool {
        let Ok(answer) = self.server.read(LEFTOVER_BYTES).and_then(|_| self.server.raw_reply()) else { return false };
        if !std::mem::replace(&mut self.is_pinged, true) || answer.is_some() {
            // Ping with HELLO: every user may run it, and with the current version it changes nothing.
            let version = if self.options.version == Version::Resp3 { b"3" } else { b"2" };
            let words: [&[u8]; 2] = [b"HELLO", version];
            record_internal(&self.server.transport, &words);
            encode_request(&words, &mut self.server.output);
        }
        self.server.write().is_ok() && !self.attachment.is_retired()
    }
}
