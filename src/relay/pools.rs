//! Which shared connection a client gets.
//!
//! Clients share a connection that have said the same of themselves: protocol, name, library, user, database. So whatever
//! one of them asks has the answer that it would have had on a connection of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dashmap::DashMap;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::inbox::UnreadReplies;
use super::restarts::UpstreamRun;
use super::shared::{ConnectionShare, SharedConnection, SharedTerms};
use super::{ConnectOptions, Line, OpenError, Opened, Upstreams};
use crate::counters::Counters;
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{
    GREETING_TURNS, NAMED_CONNECTIONS, SHARED_CLIENTS, SHARED_CONNECTIONS, SHARED_LIFETIME, SHARED_PATIENCE,
};

/// All connections that are shared, by what their clients have said.
#[derive(Debug)]
pub(super) struct Pools {
    by_options: DashMap<ConnectOptions, Arc<tokio::sync::Mutex<Pool>>>,
    /// How much has come for clients that have not read it.
    pub(super) unread: Arc<UnreadReplies>,
    /// How many clients have named their connection, or asked for its number.
    named: AtomicU64,
    /// To have a connection of one's own for saying who one is.
    turns: Arc<Semaphore>,
}

impl Pools {
    pub(super) fn new(counters: &Arc<Counters>) -> Self {
        let (unread, turns) = (UnreadReplies::new(Arc::clone(counters)).into(), Semaphore::new(GREETING_TURNS).into());
        Self { by_options: DashMap::new(), unread, named: 0.into(), turns }
    }

    /// The place of one more client that does so.
    pub(super) fn next_named(&self) -> u64 {
        self.named.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether few have done so since the one in this `place`.
    pub(super) fn is_recent(&self, place: u64) -> bool {
        self.named.load(Ordering::Relaxed) <= place + NAMED_CONNECTIONS
    }

    /// Has all clients go to new connections.
    pub(super) async fn renew(&self) {
        let pools: Vec<_> = self.by_options.iter().map(|pool| Arc::clone(&pool)).collect();
        for pool in pools {
            pool.lock().await.connections.drain(..).for_each(|connection| connection.spend());
        }
    }

    /// Forgets those who have said something that nobody says any more.
    pub(super) fn tidy(&self) {
        // Whoever is about to use one has a hold on it.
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
    /// Why the last one could not be opened, and when that was known.
    failed: Option<(Instant, OpenError)>,
}

impl Pool {
    /// A share where there is room, or where there are `most` connections already.
    fn share(&mut self, most: usize) -> Option<Opened> {
        self.connections.retain(|connection| !connection.is_over());
        let clients = |connection: &&Arc<SharedConnection>| connection.clients();
        let emptiest = self.connections.iter().min_by_key(clients)?;
        let has_room = emptiest.clients() < SHARED_CLIENTS || self.connections.len() >= most;
        has_room.then(|| emptiest.join()).flatten().map(|share| opened(share, false))
    }
}

fn opened(share: ConnectionShare, admitted: bool) -> Opened {
    Opened { attachment: share.attachment().another(), line: Line::Shared(share), admitted, turn: None }
}

impl Upstreams {
    /// How many connections such clients may share: one where the others are needed for lending.
    fn most_shared(&self, options: &ConnectOptions) -> usize {
        if self.logins.find(&options.credentials).is_some_and(|login| login.is_refused()) {
            1
        } else {
            SHARED_CONNECTIONS
        }
    }

    /// For a connection whose opening `took` so long, which shows how far away the server is.
    fn terms(&self, options: ConnectOptions, took: Duration) -> SharedTerms {
        let chosen = self.chosen.borrow();
        let database = options.database.or(chosen.server().map(|server| server.database)).unwrap_or(0);
        SharedTerms {
            options,
            behind_script: (!matches!(chosen.run, Some(UpstreamRun::Id(_)))).then(|| database.to_string()),
            patience: SHARED_PATIENCE + took.min(self.answer_timeout),
            // Those that were opened together do not end together.
            lifetime: SHARED_LIFETIME + Duration::from_secs(SystemEntropy.jitter() % SHARED_LIFETIME.as_secs()),
        }
    }

    /// A share of such a connection as [`share`](Self::share) gives, where one is open that has room.
    pub fn share_at_once(&self, options: &ConnectOptions) -> Option<Opened> {
        let key = ConnectOptions { probe: false, ..options.clone() };
        let pool = Arc::clone(&*self.pools.by_options.get(&key)?);
        pool.try_lock().ok()?.share(self.most_shared(options))
    }

    /// A share of a connection that is shared by clients that have said `options` of themselves. One that is opened for it was
    /// set up as they ask.
    pub async fn share(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let came = Instant::now();
        let key = ConnectOptions { probe: false, ..options.clone() };
        let pool = Arc::clone(&*self.pools.by_options.entry(key).or_default());
        let mut pool = if options.probe {
            // A lock command does not wait for a connection that others open to a silent server.
            timeout(self.answer_timeout, pool.lock()).await.map_err(|_| self.silence())?
        } else {
            pool.lock().await
        };
        if let Some(opened) = pool.share(self.most_shared(&options)) {
            return Ok(opened);
        }
        // Who came while another tried has the same answer, unless it may wait longer.
        if let Some((known, error)) = &pool.failed
            && *known >= came
            && (options.probe || !error.is_hasty())
        {
            let error = error.clone();
            return pool.share(0).ok_or(error);
        }
        // Not every one who waits here needs the room that this takes.
        match Box::pin(Arc::clone(&self).open(options.clone())).await {
            Ok(Opened { line: Line::Own(socket), admitted, attachment, .. }) => {
                let terms = self.terms(options, came.elapsed());
                let (shared, share) = SharedConnection::begin(socket, attachment, terms, Arc::clone(&self));
                pool.connections.push(shared);
                share.map(|share| opened(share, admitted)).ok_or_else(|| self.hang_up())
            }
            Ok(opened) => Ok(opened),
            Err(error) => {
                pool.failed = Some((Instant::now(), error.clone()));
                // A server without room for another still serves those that it has.
                pool.share(0).ok_or(error)
            }
        }
    }

    /// A connection for a client that says who it is, which it needs only for that. Clients take turns, so that thousands which
    /// connect at once do not need as many connections; a turn ends when what [`Opened`] holds of it is dropped.
    pub async fn open_in_turn(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let turn = Arc::clone(&self.pools.turns).acquire_owned();
        // It is never closed. Those whose turn it is may wait for a server that says nothing.
        let turn = if options.probe {
            timeout(self.answer_timeout, turn).await.map_err(|_| self.silence())?.ok()
        } else {
            turn.await.ok()
        };
        let opened = Box::pin(self.open(options)).await?;
        Ok(Opened { turn, ..opened })
    }
}
