//! Pools of shared connections.
//!
//! Clients share a connection only if they have the same settings: protocol, name, library, user and database. Each
//! request therefore gets the reply that it would get on a dedicated connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use redlock_metrics::counters::Counters;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::connection::{ConnectionShare, SharedConnection, SharedSettings};
use super::inbox::UnreadReplies;
use super::restarts::UpstreamRun;
use crate::limits::{
    CONCURRENT_HANDSHAKES, NAMED_CONNECTIONS, SHARED_CLIENTS, SHARED_CONNECTIONS, SHARED_LIFETIME, SHARED_STALL_TIMEOUT,
};
use crate::relay::{ConnectOptions, Line, OpenError, Opened, Upstreams};

/// All shared connections, grouped by client settings.
#[derive(Debug)]
pub(crate) struct Pools {
    by_options: DashMap<ConnectOptions, Arc<tokio::sync::Mutex<Pool>>>,
    /// Memory accounting for replies that clients have not read yet.
    pub(crate) unread: Arc<UnreadReplies>,
    /// Number of clients that have sent `CLIENT SETNAME` or `CLIENT ID` so far. It provides their sequence numbers, by
    /// which the most recent ones are recognised.
    named: AtomicU64,
    /// Limits how many clients hold a dedicated connection for their handshake at a time.
    handshake_permits: Arc<Semaphore>,
}

impl Pools {
    pub(crate) fn new(counters: &Arc<Counters>) -> Self {
        let unread = UnreadReplies::new(Arc::clone(counters)).into();
        let handshake_permits = Semaphore::new(CONCURRENT_HANDSHAKES).into();
        Self { by_options: DashMap::new(), unread, named: 0.into(), handshake_permits }
    }

    /// Returns the next sequence number for a client that sends `CLIENT SETNAME` or `CLIENT ID`. The clients with the
    /// latest numbers keep their dedicated connection for a while.
    pub(crate) fn next_named(&self) -> u64 {
        self.named.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether the client that got `sequence` from `next_named` is among the last `NAMED_CONNECTIONS` to have
    /// sent `CLIENT SETNAME` or `CLIENT ID`.
    pub(crate) fn is_recent(&self, sequence: u64) -> bool {
        self.named.load(Ordering::Relaxed) <= sequence + NAMED_CONNECTIONS
    }

    /// Phases out all shared upstream connections: their clients move to new ones once their outstanding replies have
    /// arrived.
    pub(crate) async fn renew(&self) {
        let pools: BTreeMap<_, _> =
            self.by_options.iter().map(|pool| (pool.key().clone(), Arc::clone(&pool))).collect();
        for pool in pools.values() {
            pool.lock().await.connections.drain(..).for_each(|connection| connection.start_draining());
        }
    }

    /// Drops the pools of shared upstream connections that have no live connection and that no client is about to use.
    pub(crate) fn prune(&self) {
        // A client that is about to use a pool holds a reference to it.
        let is_used = |pool: &Arc<tokio::sync::Mutex<Pool>>| {
            Arc::strong_count(pool) > 1
                || pool.try_lock().is_ok_and(|pool| pool.connections.iter().any(|connection| !connection.is_over()))
        };
        self.by_options.retain(|_, pool| is_used(pool));
    }
}

#[derive(Debug, Default)]
struct Pool {
    connections: Vec<Arc<SharedConnection>>,
    /// Time and error of the last failed attempt to open a connection.
    failed: Option<(Instant, OpenError)>,
}

impl Pool {
    /// Joins the least loaded connection if it has capacity, or if the pool already has `max` connections. Returns
    /// `None` if a new one should be opened.
    fn share(&mut self, max: usize) -> Option<Opened> {
        self.connections.retain(|connection| !connection.is_over());
        let clients = |connection: &&Arc<SharedConnection>| connection.clients();
        let emptiest = self.connections.iter().min_by_key(clients)?;
        let has_capacity = emptiest.clients() < SHARED_CLIENTS || self.connections.len() >= max;
        has_capacity.then(|| emptiest.join()).flatten().map(opened)
    }
}

fn opened(share: ConnectionShare) -> Opened {
    Opened {
        attachment: share.attachment().another(),
        line: Line::Shared(share),
        is_authenticated: false,
        handshake_permit: None,
    }
}

impl Upstreams {
    /// Returns the maximum number of shared upstream connections for clients with the settings `options`. It is 1 if
    /// the server now refuses their password: no new connection can be opened then, so the remaining authenticated ones
    /// are saved for clients that need a dedicated connection.
    fn max_shared(&self, options: &ConnectOptions) -> usize {
        if self.logins.find(&options.credentials).is_some_and(|login| login.is_refused()) {
            1
        } else {
            SHARED_CONNECTIONS
        }
    }

    /// Builds the parameters of a new shared upstream connection. `took` is how long opening it took, and serves as an
    /// estimate of the network latency.
    fn settings(&self, options: ConnectOptions, took: Duration) -> SharedSettings {
        let chosen = self.chosen.borrow();
        let database = options.database.or(chosen.server().map(|server| server.database)).unwrap_or(0);
        SharedSettings {
            options,
            database_after_script: (!matches!(chosen.run, Some(UpstreamRun::Id(_)))).then(|| database.to_string()),
            stall_timeout: SHARED_STALL_TIMEOUT + took.min(self.answer_timeout),
            // Jitter, so that connections opened together do not expire together.
            lifetime: SHARED_LIFETIME + Duration::from_secs(self.entropy.jitter() % SHARED_LIFETIME.as_secs()),
        }
    }

    /// Joins an already open shared upstream connection with the settings in `options`. Unlike [`share`](Self::share),
    /// it never waits, and returns `None` if none is available immediately.
    pub fn try_share(&self, options: &ConnectOptions) -> Option<Opened> {
        let key = ConnectOptions { probe: false, ..options.clone() };
        let pool = Arc::clone(&*self.pools.by_options.get(&key)?);
        pool.try_lock().ok()?.share(self.max_shared(options))
    }

    /// Joins a shared connection with the settings in `options`, opening one if necessary.
    pub async fn share(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let started = Instant::now();
        let key = ConnectOptions { probe: false, ..options.clone() };
        let pool = Arc::clone(&*self.pools.by_options.entry(key).or_default());
        let mut pool = if options.probe {
            // A lock command must not wait indefinitely while another client connects to an unresponsive server.
            timeout(self.answer_timeout, pool.lock()).await.map_err(|_| self.timeout_error())?
        } else {
            pool.lock().await
        };
        if let Some(opened) = pool.share(self.max_shared(&options)) {
            return Ok(opened);
        }
        // Reuse the error of an attempt that failed while this caller was waiting, unless that attempt failed fast and
        // this caller may wait longer.
        if let Some((known, error)) = &pool.failed
            && *known >= started
            && (options.probe || !error.is_fail_fast())
        {
            let error = error.clone();
            return pool.share(0).ok_or(error);
        }
        // Boxed, so that callers that only wait for the pool do not reserve space for this future.
        match Box::pin(Arc::clone(&self).open(options.clone())).await {
            Ok(Opened { line: Line::Dedicated(socket), is_authenticated, attachment, .. }) => {
                let settings = self.settings(options, started.elapsed());
                let (shared, share) = SharedConnection::begin(socket, attachment, settings, Arc::clone(&self));
                pool.connections.push(shared);
                share.map(|share| Opened { is_authenticated, ..opened(share) }).ok_or_else(|| self.closed_error())
            }
            Ok(opened) => Ok(opened),
            Err(error) => {
                pool.failed = Some((Instant::now(), error.clone()));
                // A server at its client limit still serves the existing connections.
                pool.share(0).ok_or(error)
            }
        }
    }

    /// Opens a dedicated connection for a client's handshake. A semaphore limits their number, so that thousands of
    /// clients connecting at the same time do not need as many connections. The permit is returned in [`Opened`], and
    /// released when dropped.
    pub async fn open_for_handshake(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let handshake_permit = Arc::clone(&self.pools.handshake_permits).acquire_owned();
        // The semaphore is never closed. Lock commands need a timeout, since the permit holders may be waiting for an
        // unresponsive server.
        let handshake_permit = if options.probe {
            timeout(self.answer_timeout, handshake_permit).await.map_err(|_| self.timeout_error())?.ok()
        } else {
            handshake_permit.await.ok()
        };
        let opened = Box::pin(self.open(options)).await?;
        Ok(Opened { handshake_permit, ..opened })
    }
}
