//! Connections that are kept for the day on which their password is changed.
//!
//! A client that has authenticated stays what it is, whatever becomes of its password. One that shares needs a further
//! connection now and then, and that cannot be opened any more. So a few of those that clients give back are kept, and lent in
//! turns. Only connections that were let in by the very same words are lent: `CLIENT KILL USER` ends them, and so their clients.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use dashmap::DashMap;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::monitors::note_own;
use super::{Attachment, ConnectOptions, Credentials};
use crate::limits::{LEFTOVER_BYTES, PRIMARY_REPLY_BYTES, RESERVE_CONNECTIONS, RESERVE_OF_LOGIN, SHARED_NESTING};
use crate::net::{Conversation, Socket};
use crate::protocol::{Version, encode_request};

/// All by which clients that are connected were let in.
#[derive(Debug)]
pub(super) struct Logins {
    all: DashMap<Credentials, Weak<Login>>,
    room: Arc<Semaphore>,
}

/// One user and password, for as long as a client of it is connected.
#[derive(Debug)]
pub(super) struct Login {
    pub(super) credentials: Credentials,
    /// Its user has no right to `INFO`, and is not made to ask again.
    pub(super) lacks_info: AtomicBool,
    /// The server has refused it, and a connection of the reserve has stood in.
    is_refused: AtomicBool,
    reserve: Mutex<Vec<SpareConnection>>,
    returned: Notify,
    room: Arc<Semaphore>,
}

/// A connection in which nothing lives but its settings.
#[derive(Debug)]
pub(super) struct SpareConnection {
    pub(super) server: Conversation,
    pub(super) attachment: Attachment,
    pub(super) is: ConnectOptions,
    is_pinged: bool,
    _room: Option<OwnedSemaphorePermit>,
}

impl Default for Logins {
    fn default() -> Self {
        Self { all: DashMap::new(), room: Arc::new(Semaphore::new(RESERVE_CONNECTIONS)) }
    }
}

impl Logins {
    pub(super) fn of(&self, credentials: &Credentials) -> Arc<Login> {
        let mut entry = self.all.entry(credentials.clone()).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let (lacks_info, is_refused, reserve, returned) = Default::default();
            let (credentials, room) = (credentials.clone(), Arc::clone(&self.room));
            let login = Arc::new(Login { credentials, lacks_info, is_refused, reserve, returned, room });
            *entry = Arc::downgrade(&login);
            login
        })
    }

    /// The login of these credentials, if a client of it is connected.
    pub(super) fn find(&self, credentials: &Credentials) -> Option<Arc<Login>> {
        self.all.get(credentials)?.upgrade()
    }

    /// Those that are in use. Forgets the others.
    pub(super) fn in_use(&self) -> Vec<Arc<Login>> {
        self.all.retain(|_, login| login.strong_count() > 0);
        self.all.iter().filter_map(|login| login.upgrade()).collect()
    }
}

impl Login {
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused.load(Relaxed)
    }

    /// The server has let a new connection in.
    pub(super) fn note_accepted(&self) {
        self.is_refused.store(false, Relaxed);
    }

    /// Takes a connection that `is` so, where there is use for it. None is closed that cannot be replaced.
    pub(super) fn keep(&self, socket: Socket, attachment: Attachment, is: ConnectOptions) {
        let (mut reserve, room) = (self.reserve(), Arc::clone(&self.room).try_acquire_owned().ok());
        let is_wanted = !self.credentials.0.is_empty() && reserve.len() < RESERVE_OF_LOGIN && room.is_some();
        if is_wanted || self.is_refused() {
            let server = Conversation::new(socket, PRIMARY_REPLY_BYTES, SHARED_NESTING);
            reserve.push(SpareConnection { server, attachment, is, is_pinged: false, _room: room });
            self.returned.notify_one();
        }
    }

    /// A connection in place of one that is refused. Where all are lent, waits for one as long as `patience`.
    pub(super) async fn lend(&self, patience: Duration) -> Option<SpareConnection> {
        loop {
            let Some(mut spare) = self.reserve().pop() else {
                if !self.is_refused() || patience.is_zero() {
                    return None;
                }
                timeout(patience, self.returned.notified()).await.ok()?;
                continue;
            };
            if spare.ping() {
                if !self.is_refused.swap(true, Relaxed) {
                    tracing::warn!(
                        "the upstream refuses a password of connected clients: they go on over the connections that it had let in"
                    );
                }
                if spare.server.next_reply().await.is_ok() {
                    return Some(spare);
                }
            }
        }
    }

    /// Keeps the server from ending the reserve as idle, and lets go of what it has ended.
    pub(super) fn keep_alive(&self) {
        self.reserve().retain_mut(SpareConnection::ping);
    }

    fn reserve(&self) -> MutexGuard<'_, Vec<SpareConnection>> {
        self.reserve.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SpareConnection {
    /// Sees to it that one question is unanswered. Returns whether the connection is of use, as far as is known.
    fn ping(&mut self) -> bool {
        let Ok(answer) = self.server.read(LEFTOVER_BYTES).and_then(|_| self.server.raw_reply()) else { return false };
        if !std::mem::replace(&mut self.is_pinged, true) || answer.is_some() {
            // Every user may say HELLO, and it changes nothing.
            let version = if self.is.version == Version::Resp3 { b"3" } else { b"2" };
            let words: [&[u8]; 2] = [b"HELLO", version];
            note_own(&self.server.transport, &words);
            encode_request(&words, &mut self.server.output);
        }
        self.server.write().is_ok() && !self.attachment.is_retired()
    }
}
