//! The registry of connected clients, as shown by `CLIENT LIST`.
//!
//! A connection is listed for as long as it holds its [`Registration`], so it is removed however its task ends. Details
//! that other connections may read, such as its name and library, are stored only here. The map is sharded because
//! every connect and disconnect goes through it, and no guard is held for more than one statement.

use std::fmt::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use bytes::Bytes;
use dashmap::DashMap;
use parking_lot::Mutex;
use redlock_core::lock::Moment;
use redlock_locks::coordinator::{Identify, Identity};
use redlock_resp::Version;

use crate::config::DEFAULT_USER;

/// All connected clients, by id.
#[derive(Debug, Default)]
pub struct Clients {
    connected: DashMap<u64, Arc<Client>>,
    /// The most recently assigned ID. IDs start at 1 and are never reused.
    last_id: AtomicU64,
}

/// One connected client.
#[derive(Debug)]
pub struct Client {
    id: u64,
    address: String,
    local_address: String,
    connected_at: Moment,
    /// The time at which the last request was read, as a [`Moment`] in microseconds.
    last_request: AtomicU64,
    details: Mutex<ClientDetails>,
    /// The waker of the task that serves the client, once that task runs.
    waker: Mutex<Option<Waker>>,
}

/// The name, library, protocol version and user that a client sets with `HELLO`, `CLIENT` and `AUTH`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientDetails {
    /// The connection name, or empty if unset.
    pub name: Bytes,
    /// The name of the client library, or empty if unset.
    pub library_name: Bytes,
    /// The version of the client library, or empty if unset.
    pub library_version: Bytes,
    /// The connection's protocol version.
    pub version: Version,
    /// The name of the connection's user. `None` if it has not sent `AUTH`, or no `users` are configured.
    pub user: Option<Arc<str>>,
}

impl Clients {
    /// Creates an empty registry of connected clients.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Registers a client that connected at `now` from `address` to the proxy's `local_address`. It stays listed until
    /// the returned guard is dropped.
    pub fn register(self: &Arc<Self>, address: String, local_address: String, now: Moment) -> Registration {
        self.register_as(self.next_id(), address, local_address, now)
    }

    /// Returns the ID for a connection that has just been accepted, so that a newer connection has a higher one.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn register_as(
        self: &Arc<Self>,
        id: u64,
        address: String,
        local_address: String,
        now: Moment,
    ) -> Registration {
        let client = Arc::new(Client {
            id,
            address,
            local_address,
            connected_at: now,
            last_request: AtomicU64::new(now.as_micros()),
            details: Mutex::default(),
            waker: Mutex::default(),
        });
        self.connected.insert(id, Arc::clone(&client));
        Registration { clients: Arc::clone(self), client }
    }

    /// Returns the number of connected clients.
    pub fn count(&self) -> usize {
        self.connected.len()
    }

    /// Returns the client with this ID, if it is connected.
    pub fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.connected.get(&id).map(|entry| Arc::clone(&entry))
    }

    /// Returns all connected clients, oldest first.
    pub fn list(&self) -> Vec<Arc<Client>> {
        let mut clients: Vec<_> = self.connected.iter().map(|entry| Arc::clone(&entry)).collect();
        clients.sort_unstable_by_key(|client| client.id);
        clients
    }

    /// Wakes the task of every connected client, so that it notices a change of the configuration.
    pub fn wake_all(&self) {
        self.list().iter().filter_map(|client| client.waker.lock().clone()).for_each(Waker::wake);
    }
}

impl Client {
    /// Returns the client's ID, which is larger than that of every earlier client.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the client's remote address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the client's address, followed by its name if it has one.
    pub fn named(&self) -> String {
        self.identity().named()
    }

    /// Registers the waker of the client's task, for [`Clients::wake_all`]. It stays registered after a wake-up.
    pub fn set_waker(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Records that a request was read at `now`, which resets the idle time.
    pub fn touch(&self, now: Moment) {
        self.last_request.store(now.as_micros(), Ordering::Relaxed);
    }

    /// Returns a copy of the client's name, library and protocol version.
    pub fn details(&self) -> ClientDetails {
        self.details.lock().clone()
    }

    /// Applies `change` to the client's name, library and protocol version.
    pub fn update(&self, change: impl FnOnce(&mut ClientDetails)) {
        change(&mut self.details.lock());
    }

    /// Formats the client's `CLIENT LIST` line, without a line ending. Omits Redis fields that have no meaning here.
    pub fn describe(&self, now: Moment) -> String {
        let details = self.details();
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut line = format!("id={} addr={} laddr={}", self.id, self.address, self.local_address);
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            " name={} age={} idle={} flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 user={} resp={} lib-name={} lib-ver={}",
            text(&details.name),
            now.since(self.connected_at).as_secs(),
            now.since(Moment::from_micros(self.last_request.load(Ordering::Relaxed))).as_secs(),
            details.user.as_deref().unwrap_or(DEFAULT_USER),
            protocol_number(details.version),
            text(&details.library_name),
            text(&details.library_version),
        );
        line
    }
}

impl Identify for Client {
    fn identity(&self) -> Identity {
        let ClientDetails { name, user, .. } = self.details();
        Identity { user, address: self.address.clone(), name: Some(name).filter(|name| !name.is_empty()) }
    }
}

/// Returns the number that identifies a protocol version in `HELLO` and `CLIENT LIST`.
pub fn protocol_number(version: Version) -> i64 {
    match version {
        Version::Resp2 => 2,
        Version::Resp3 => 3,
    }
}

/// A guard that keeps a client in the registry until it is dropped.
#[derive(Debug)]
pub struct Registration {
    clients: Arc<Clients>,
    client: Arc<Client>,
}

impl Registration {
    /// Returns a handle that identifies the client, also after it has disconnected.
    pub(crate) fn handle(&self) -> Arc<dyn Identify> {
        self.client.clone()
    }
}

impl Deref for Registration {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.connected.remove(&self.client.id);
        // A handle lasts as long as the client's locks, and must not keep its task's memory.
        *self.client.waker.lock() = None;
    }
}

#[cfg(test)]
mod tests;
