//! The connections to one address that serve one request at a time: a wait, or a member of a slow crowd.
//!
//! None takes one of the process's last file descriptors.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use redis::{Cmd, Value};
use tokio::sync::Notify;

use super::{TIMEOUT, is_due};
use crate::connection::{Connection, Endpoint};
use crate::descriptors::Placeholder;
use crate::protocol::{Moment, RequestError};

const IDLE_CONNECTIONS: usize = 4;
/// Further idle connections are kept for this long, so that a busy key does not reconnect for each request.
const TRIM_DELAY: Duration = Duration::from_secs(1);
const MAX_OPENING: usize = 4;
const MAX_LENT: usize = 100;
/// For how long no spare is opened after one has failed to open.
const OPENING_PAUSE: Duration = Duration::from_secs(5);
/// The same while another spare works.
const BRIEF_PAUSE: Duration = Duration::from_millis(500);
/// The minimum time between purges. If the whole set is down, every connection is refused.
const PURGE_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Spares {
    endpoint: Arc<Endpoint>,
    state: Mutex<State>,
    has_idle: Notify,
    next_purge: Mutex<Moment>,
}

#[derive(Default)]
struct State {
    idle: Vec<Connection>,
    /// The number of requests in [`Spares::next`].
    wanted: usize,
    opening: usize,
    /// The number of spares that crowds are using.
    lent: usize,
    paused_until: Option<Moment>,
    is_trim_due: bool,
}

impl Spares {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Self { endpoint, state: Mutex::default(), has_idle: Notify::new(), next_purge: Mutex::new(Moment::now()) }
    }

    /// Returns a connection for a request with `WAIT`, or `None` if the process has no file descriptor to spare.
    pub(super) async fn for_wait(&self, timeout: Duration) -> Result<Option<Connection>, RequestError> {
        if let Some(idle) = self.take_idle() {
            return Ok(Some(idle));
        }

        let Some(placeholder) = Placeholder::take() else { return Ok(None) };
        self.endpoint.connect(timeout, Some(placeholder)).await.map(Some)
    }

    /// Returns a spare that is already open, if there is one.
    pub(super) fn lend(self: &Arc<Self>) -> Option<Lent> {
        let connection = self.take_idle()?;
        self.state.lock().lent += 1;
        Some(Lent { connection, loan: Loan(Arc::clone(self)) })
    }

    /// Waits for a spare, while further ones are opened in the background. Cancel safe.
    pub(super) async fn next(self: &Arc<Self>) -> Lent {
        let demand = Demand::new(self);
        loop {
            if let Some(spare) = self.lend() {
                drop(demand);
                self.open_more();
                return spare;
            }
            self.open_more();
            self.has_idle.notified().await;
        }
    }

    /// Sends one request, and keeps the connection if that succeeds. After an error, the proxy may be about to close it.
    pub(super) async fn send_on(
        self: &Arc<Self>,
        connection: Connection,
        encode: impl FnOnce() -> Cmd,
        timeout: Duration,
    ) -> Result<Value, RequestError> {
        let reply = connection.send(encode, timeout).await?;
        self.keep(connection);
        Ok(reply)
    }

    /// Closes the idle connections after a proxy has failed, since they may lead to it too.
    pub(super) fn purge(&self) {
        if is_due(&self.next_purge, PURGE_PAUSE) {
            self.state.lock().idle.clear();
        }
    }

    /// Returns a connection that has had a reply: a proxy that is full or frozen accepts connections too.
    pub(super) async fn open(&self) -> Result<Connection, RequestError> {
        let placeholder = Placeholder::take().ok_or_else(|| RequestError::Unsent("no file descriptor".to_owned()))?;
        let connection = self.endpoint.connect(TIMEOUT, Some(placeholder)).await?;
        // The proxy answers this itself, for any user that has logged in.
        connection.send(|| redis::cmd("INFO").arg("redlock").take(), TIMEOUT).await?;
        Ok(connection)
    }

    fn open_more(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if !state.paused_until.is_none_or(Moment::has_passed) {
            return;
        }

        let missing = state.wanted.saturating_sub(state.idle.len());
        let capacity = MAX_LENT.saturating_sub(state.lent + state.idle.len());
        // Few are opened until that works, since a lookup that hangs blocks a thread. One alone might reach a frozen proxy.
        let allowed = missing.min(capacity).min(state.lent + 2).min(MAX_OPENING);
        while state.opening < allowed {
            state.opening += 1;
            tokio::spawn(Arc::clone(self).open_one());
        }
    }

    async fn open_one(self: Arc<Self>) {
        let opened = self.open().await;
        self.state.lock().opening -= 1;
        if let Ok(connection) = opened {
            return self.keep(connection);
        }

        let mut state = self.state.lock();
        let is_working = state.lent > 0 || !state.idle.is_empty();
        state.paused_until = Some(Moment::now().after(if is_working { BRIEF_PAUSE } else { OPENING_PAUSE }));
    }

    fn take_idle(&self) -> Option<Connection> {
        std::iter::from_fn(|| self.state.lock().idle.pop()).find(Connection::is_usable)
    }

    fn keep(self: &Arc<Self>, connection: Connection) {
        let mut state = self.state.lock();
        state.idle.push(connection);
        self.has_idle.notify_one();

        if state.idle.len() > IDLE_CONNECTIONS && !std::mem::replace(&mut state.is_trim_due, true) {
            tokio::spawn(Arc::clone(self).trim_later());
        }
    }

    async fn trim_later(self: Arc<Self>) {
        tokio::time::sleep(TRIM_DELAY).await;
        let mut state = self.state.lock();
        state.is_trim_due = false;
        state.idle.truncate(IDLE_CONNECTIONS);
    }
}

/// A spare for one request of a crowd.
pub(super) struct Lent {
    connection: Connection,
    loan: Loan,
}

impl Lent {
    pub(super) async fn send(self, encode: impl FnOnce() -> Cmd, timeout: Duration) -> Result<Value, RequestError> {
        self.loan.0.send_on(self.connection, encode, timeout).await
    }
}

/// Counts a spare as lent, until it is dropped.
struct Loan(Arc<Spares>);

impl Drop for Loan {
    fn drop(&mut self) {
        self.0.state.lock().lent -= 1;
    }
}

/// Counts a request as wanting a spare, until it is dropped.
struct Demand<'a>(&'a Spares);

impl<'a> Demand<'a> {
    fn new(spares: &'a Spares) -> Self {
        spares.state.lock().wanted += 1;
        Self(spares)
    }
}

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        self.0.state.lock().wanted -= 1;
    }
}
