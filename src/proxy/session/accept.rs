//! The accept loop, one task per listener, and the limit on the number of connected clients.
//!
//! The listener's task owns the session tasks. A panic ends only its own session, and dropping the listener's task
//! aborts all of them. An accept error never ends the loop: a process that has run out of file descriptors gets some
//! back when clients disconnect.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use redlock_locks::clock::Clock;
use redlock_net::tls::{Failure, ServerTls};
use redlock_net::{Listener, Peer, Socket};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::Service;
use super::closing::discard;
use super::in_order::{InOrder, Lobby};
use super::protection::Origin;
use crate::config::Listen;
use crate::limits::{ACCEPT_BACKOFF, HANDSHAKE, LINGERING_CLOSE, LINGERING_REJECTIONS, LOG_INTERVAL, TLS_HANDSHAKE};

const REJECTION: &[u8] = b"-ERR max number of clients reached\r\n";

/// Accepts clients until the drain begins, including those that are connecting at that moment, then waits for all
/// sessions to end. Dropping the future aborts the sessions.
pub(crate) async fn accept_loop(services: watch::Receiver<Arc<Service>>, listener: Listener, configured: Listen) {
    let mut clients =
        Accepted { services, configured, sessions: JoinSet::new(), lobby: Arc::default(), rejected: JoinSet::new() };
    clients.accept_until_drained(&listener).await;
    drop(listener);
    while let Some(ended) = clients.sessions.join_next().await {
        report(ended);
    }
}

/// The state of one listener's accept loop: the tasks of the clients that it has accepted, and the settings for new
/// ones.
struct Accepted {
    /// Provides each new client with the proxy's shared state and current configuration. Updated when the configuration
    /// is reloaded.
    services: watch::Receiver<Arc<Service>>,
    /// This listener's entry in `listen`.
    configured: Listen,
    sessions: JoinSet<()>,
    lobby: Arc<Lobby>,
    /// Tasks that close the connections of clients rejected at the connection limit. Each discards input for a while,
    /// so that a TCP reset does not overtake the error reply.
    rejected: JoinSet<()>,
}

impl Accepted {
    /// Accepts connections until the drain has begun and `listener` can be closed without resetting any pending
    /// connection.
    async fn accept_until_drained(&mut self, listener: &Listener) {
        let service = Arc::clone(&self.services.borrow());
        let closing = async {
            service.drain.begun().await;
            let owns_accept_queue = listener.stop_new_connections();
            if owns_accept_queue {
                sleep(HANDSHAKE.min(service.drain_idle_timeout)).await;
            }
            owns_accept_queue
        };
        let mut closing = std::pin::pin!(closing);
        let mut failures = AcceptFailures::default();
        let owns_accept_queue = loop {
            let accepted = tokio::select! {
                biased;
                owns_accept_queue = &mut closing => break owns_accept_queue,
                Some(ended) = self.sessions.join_next() => {
                    report(ended);
                    continue;
                }
                Some(_) = self.rejected.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((socket, peer)) => self.admit(socket, peer),
                Err(error) => {
                    service.counters.accept_errors.increment();
                    if failures.note(&error) {
                        // A drain that begins during the backoff is noticed after it.
                        sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        };
        // Empty the accept queue: closing the listener would reset the connections in it.
        while owns_accept_queue && let Ok((socket, peer)) = listener.accept_waiting() {
            self.admit(socket, peer);
        }
    }

    /// Spawns a session for the client, or rejects it if the connection limit is reached.
    fn admit(&mut self, socket: Socket, peer: Peer) {
        let service = Arc::clone(&self.services.borrow());
        service.counters.total_connections_received.increment();
        if let Some(permit) = service.connection_permits.take() {
            let tls = self.configured.tls.clone();
            let origin = Origin::of(&peer, &self.configured);
            let id = service.clients.next_id();
            let clock = service.clock;
            let session = async move {
                let socket = match tls {
                    None => Some(socket),
                    // Boxed, so that the handshake's memory is freed before the session begins.
                    Some(tls) => Box::pin(begin_tls(&service, socket, &peer, &tls)).await,
                };
                if let Some(socket) = socket {
                    super::serve(service, socket, peer, origin, id).await;
                }
                drop(permit);
            };
            match clock {
                // A simulation has one thread, which keeps the order by itself.
                Clock::Simulated(_) => self.sessions.spawn(clock.host(session)),
                _ => self.sessions.spawn(InOrder::new(Arc::clone(&self.lobby), session)),
            };
            return;
        }
        service.report_rejection(&peer);
        let has_room = self.rejected.len() < LINGERING_REJECTIONS;
        match self.configured.tls.clone() {
            // The limit on these tasks also bounds the handshakes that rejected clients cost.
            Some(tls) if has_room => {
                self.rejected.spawn(async move {
                    if let Ok(Ok(mut socket)) = timeout(LINGERING_CLOSE, socket.accept_tls(&tls)).await
                        && socket.try_write(REJECTION).is_ok()
                    {
                        reject(socket).await;
                    }
                });
            }
            // The error fits in the send buffer of a new socket, so the write fails only if the peer is gone.
            None if socket.write_first(REJECTION).is_ok() && has_room => _ = self.rejected.spawn(reject(socket)),
            _ => {}
        }
    }
}

/// Performs the TLS handshake with a client. Returns `None` if it fails or times out.
async fn begin_tls(service: &Service, socket: Socket, peer: &Peer, tls: &ServerTls) -> Option<Socket> {
    let deadline = async {
        tokio::select! {
            biased;
            () = sleep(TLS_HANDSHAKE) => {}
            // A drain shortens the timeout: a client that has not finished its handshake has no request to lose.
            () = service.drain.begun() => sleep(service.drain_idle_timeout).await,
        }
    };
    tokio::select! {
        biased;
        begun = socket.accept_tls(tls) => match begun {
            Ok(socket) => return Some(socket),
            Err(error) if Failure::of(&error).is_some() => {
                service.report_tls_failure(&peer.to_string(), &error.to_string());
                return None;
            }
            // Not a warning, because health checks connect and disconnect without a handshake.
            Err(error) => tracing::debug!(%peer, %error, "TLS handshake with a client failed"),
        },
        () = deadline => tracing::debug!(%peer, "TLS handshake with a client timed out"),
    }
    service.counters.tls_failures.increment();
    None
}

/// Lingering close for a client rejected at the connection limit. Any input that it has sent must be read, or closing
/// would cause a TCP reset that can overtake the error reply.
async fn reject(mut socket: Socket) {
    if socket.shutdown_write().is_ok() {
        // The socket is closed afterwards whether or not the client has received the error.
        let _ = timeout(LINGERING_CLOSE, discard(&mut socket)).await;
    }
}

fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!("a session panicked; its connection is closed, and its locks will expire");
    }
}

/// Rate-limits the logging of accept failures.
#[derive(Debug, Default)]
struct AcceptFailures {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl AcceptFailures {
    /// Records and logs a failure of `accept`. Returns whether to back off, because an immediate retry would fail the
    /// same way.
    fn note(&mut self, error: &io::Error) -> bool {
        if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted) {
            // The client disconnected before it was accepted.
            return false;
        }
        self.unlogged += 1;
        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(%error, failures = self.unlogged, "cannot accept clients");
            *self = Self { logged_at: Some(Instant::now()), unlogged: 0 };
        }
        true
    }
}

/// Counts connected clients against a limit that a reload may change.
#[derive(Debug)]
pub(crate) struct ConnectionPermits {
    max: AtomicUsize,
    taken: AtomicUsize,
}

/// One client's slot under the connection limit, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionPermit(Arc<ConnectionPermits>);

impl ConnectionPermits {
    pub(super) fn new(max: usize) -> Self {
        Self { max: AtomicUsize::new(max), taken: AtomicUsize::new(0) }
    }

    /// Changes the maximum number of connected clients. Clients beyond it stay connected, but no new ones are admitted
    /// until the count is below it.
    pub(super) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    pub(super) fn take(self: &Arc<Self>) -> Option<ConnectionPermit> {
        let max = self.max.load(Ordering::Relaxed);
        let one_more = |taken| (taken < max).then_some(taken + 1);
        let taken = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.is_ok().then(|| ConnectionPermit(Arc::clone(self)))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
