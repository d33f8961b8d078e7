//! Closing a client connection: lingering close, idle timeout and drain.
//!
//! Closing a socket with unread input causes a TCP reset, which can overtake and destroy the data written last. So the
//! proxy does a lingering close: it writes the pending replies, shuts down its write half, and discards input for a
//! while.
//!
//! A client that has sent EOF may have half-closed and be waiting for its replies, or it may be gone. The two cases
//! look alike until the proxy writes something, which the host of a departed client answers with a reset. A reset
//! after a grant proves nothing, because the client may have read the grant first. So the proxy probes with a single
//! byte, and withdraws only grants that it has not written when the reset arrives.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use redlock_core::lock::Moment;
use redlock_locks::coordinator::Grant;
use redlock_net::Socket;
use tokio::io::Interest;
use tokio::time::{Instant, timeout};

use super::lock_commands::LockReply;
use super::reply_queue::Settled;
use super::{Service, Session, UpstreamRelay};
use crate::limits::{DRAIN_FIRST_COMMAND, DRAIN_QUIET, LINGERING_CLOSE};
use crate::stream::ClientStage;

/// Size of the buffer into which discarded input is read.
const DISCARD_BYTES: usize = 4 * 1024;

/// The longest wait for the reset of a departed client, which takes one round trip.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// That wait takes at most a grant's validity divided by this.
const PROBE_VALIDITY_FRACTION: u32 = 10;

impl Service {
    /// Releases the locks that the replies in `undelivered` would have granted, because those replies could not be
    /// written to the client.
    pub(super) fn withdraw_undelivered(&self, undelivered: impl IntoIterator<Item = LockReply>) {
        for grant in undelivered.into_iter().flat_map(LockReply::into_grants) {
            self.counters.rlock_abandoned.add(grant.resources().count() as u64);
            drop(grant);
        }
    }

    /// Records the latency of a granted lock, from reading the request (`read_at`) to writing the reply (`now`).
    /// Records nothing if the lock was not granted on the first attempt, or if `read_at` is `None`, as it is for a
    /// command that waited for an earlier one: only delays of the proxy and its primaries are measured.
    pub(super) fn record_latency(&self, grant: &Grant, read_at: Option<Moment>, now: Moment) {
        if let Some(read_at) = read_at.filter(|_| grant.is_first_attempt()) {
            self.latency.record(u64::try_from(now.since(read_at).as_micros()).unwrap_or(u64::MAX), now);
        }
    }
}

impl Session {
    /// Called when the client's socket has become ready for `interest`. If that was only errors, handles the
    /// connection's failure here, because no read or write will follow to report it.
    pub(super) fn check_for_loss(&mut self, interest: Option<Interest>) {
        if interest == Some(Interest::ERROR) {
            let error = self.client.socket.take_error().unwrap_or_else(Some);
            self.lose(&error.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into()));
        }
    }

    /// Returns how long to probe the client, if it has sent EOF and the next write would be the first to grant it a lock
    /// since.
    pub(super) fn probe_time(&self) -> Option<Duration> {
        if !self.presence.has_left() || self.client.is_probed() {
            return None;
        }

        let now = self.service.clock.now();
        let grants =
            self.replies.ready().filter(|reply| matches!(reply, LockReply::Granted { .. } | LockReply::Adopted(_)));
        let validity = grants.filter_map(|reply| reply.validity(now)).min()?;
        Some(PROBE_TIMEOUT.min(validity / PROBE_VALIDITY_FRACTION))
    }

    /// Writes the first bytes of the pending replies one by one, and waits for a reset, which makes the next write fail. HAProxy
    /// passes a client's reset on only at the second byte.
    pub(super) async fn probe(&mut self, time: Duration) {
        let now = self.service.clock.now();
        if let Some(stale) = self.replies.take_stale(now) {
            return self.refresh.start(stale, Arc::clone(&self.service.adoption));
        }

        let bytes = match *self.replies.fill(now) {
            // Longer numbers may count down, and a reply must stay incomplete.
            [first, second, third, ..] if first != b':' || third == b'\r' => vec![first, second],
            [first, ..] => vec![first],
            [] => return,
        };
        // The grants are encoded again after the wait, with the validity that remains then.
        self.replies.wrote(0, drop);

        let share = if bytes.len() == 1 { time } else { time / 2 };
        for byte in bytes {
            match self.client.write_ahead(byte) {
                Ok(true) if timeout(share, self.client.socket.ready(Interest::ERROR)).await.is_err() => {}
                Ok(_) => return,
                Err(error) => return self.lose(&error),
            }
        }
    }

    /// Writes the pending replies, shuts down the write half, and waits a while for the client to close its side.
    pub(super) async fn close(mut self: Box<Self>) {
        if self.client.is_closing {
            self.service.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        self.queue_upstream_replies();
        let relay = self.relay.take();
        let mut has_run = relay.as_ref().is_none_or(|relay| relay.has_run_all());
        let unsent = std::mem::take(&mut self.client.input);
        let mut locks = self.locks.take();
        locks.lose();
        if has_run {
            locks.finish();
        }
        self.write_last_replies().await;
        if let Some(mut relay) = relay {
            has_run |= relay.finish(unsent).await;
            // A QUIT counts once the upstream has answered it, which may be after the client's connection was reset.
            if relay.has_sent_quit() {
                locks.close();
            }
        }
        if has_run {
            locks.finish();
        }
    }

    async fn write_last_replies(mut self: Box<Self>) {
        while self.client.stage != ClientStage::Broken && !self.replies.is_empty() {
            let before = self.replies.unwritten_bytes();
            self.write();
            if self.refresh.is_running() {
                let (id, reply) = self.refresh.finished().await;
                self.settle(id, Settled::Timed(reply));
            } else if self.replies.unwritten_bytes() >= before {
                // The timeout applies per write, so a slow client gets all its replies as long as it makes progress.
                let writable = timeout(LINGERING_CLOSE, self.client.socket.ready(Interest::WRITABLE)).await;
                if !matches!(writable, Ok(Ok(()))) {
                    tracing::debug!("closing a client that does not read its last replies");
                    self.abort();
                }
            }
        }
        if self.client.stage == ClientStage::Broken {
            return;
        }
        let result = match self.client.socket.shutdown_write() {
            Ok(()) if self.presence.has_left() => Ok(()),
            Ok(()) => self.linger().await,
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            tracing::debug!(%error, "the client disconnected before its last replies were delivered");
        }
    }

    /// Discards input for a while. A drain does so only for a client that is still sending: a connection pool does not
    /// close its side until it next needs the connection.
    async fn linger(&mut self) -> io::Result<()> {
        let socket = &mut self.client.socket;
        if self.service.drain.has_begun() && timeout(DRAIN_QUIET, socket.ready(Interest::READABLE)).await.is_err() {
            return Ok(());
        }
        timeout(LINGERING_CLOSE, discard(socket)).await.unwrap_or(Ok(()))
    }
}

/// Reads and discards input until EOF.
pub(super) async fn discard(socket: &mut Socket) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(DISCARD_BYTES);
    loop {
        buffer.clear();
        match socket.try_read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(_) => tokio::task::yield_now().await,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                socket.ready(Interest::READABLE).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// The idle timeout of a client connection, and its deadline during a drain.
///
/// A client that waits for a lock or holds a session lock is not idle. A client that neither sends nor reads is idle,
/// even if replies are pending. The connection's idle timer is not reset on every request: when it fires, the session
/// checks the time of the last activity and sleeps for the remainder.
///
/// During a drain, a client with nothing to finish is closed with its next reply, or after `DRAIN_QUIET`. A client with a
/// session lock or a transaction is closed when it is idle, or near the end of the drain. So no client is cut off in the
/// middle of a reply.
///
/// The holders of plain locks may release and renew them for a fixed time, and are then closed together. One that was
/// closed earlier could not renew until the others had let the next process start.
pub(super) struct Idle {
    limit: Option<Duration>,
    connected_at: Instant,
    /// Time of the last activity on the connection. Updated only if an idle timeout applies.
    active_at: Instant,
    /// During a drain, the time at which the connection is closed even if it is active. `None` until the drain begins.
    drain_deadline_at: Option<Instant>,
    /// During a drain, until when the holder of a plain lock stays connected.
    holds_until: Option<Instant>,
    /// When to check next whether the connection has been idle for too long or has reached its shutdown deadline.
    /// `None` if neither applies.
    pub(super) due: Option<Instant>,
}

impl Idle {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        let now = Instant::now();
        Self {
            limit,
            connected_at: now,
            active_at: now,
            drain_deadline_at: None,
            holds_until: None,
            due: limit.map(|limit| now + limit),
        }
    }

    fn reset(&mut self, due: Instant) {
        // During a drain, the client may finish its work at any time.
        self.due =
            Some(self.drain_deadline_at.map_or(due, |deadline| due.min(deadline).min(Instant::now() + DRAIN_QUIET)));
    }
}

impl Session {
    /// Records activity on the connection: data has arrived or a command has completed.
    pub(super) fn touch(&mut self) {
        if self.idle.limit.is_some() {
            self.idle.active_at = Instant::now();
        }
    }

    /// Sets the connection's idle timeout and final deadline for the drain.
    pub(super) fn start_drain(&mut self) {
        self.locks.must_announce_shutdown = true;
        let quiet = self.service.drain_idle_timeout;
        let limit = self.idle.limit.map_or(quiet, |limit| limit.min(quiet));
        let now = Instant::now();
        self.idle.limit = Some(limit);
        self.idle.active_at = now;
        self.idle.drain_deadline_at = Some(now + self.service.drain_deadline);
        self.idle.holds_until = Some(now + quiet);
        self.idle.reset(now + limit);
    }

    /// Whether a drain still waits for the client to release a plain lock.
    pub(super) fn may_release(&self) -> bool {
        self.held.any() && self.idle.holds_until.is_none_or(|until| Instant::now() < until)
    }

    /// Called when the connection's idle timer fires. Closes the connection if it has been idle for its whole idle
    /// timeout or has reached its drain deadline, and otherwise schedules the next check.
    pub(super) fn check_idle(&mut self) {
        let Some(limit) = self.idle.limit else { return };
        let now = Instant::now();
        if self.idle.drain_deadline_at.is_some_and(|drain_deadline_at| drain_deadline_at <= now) {
            tracing::debug!("closing a client: the grace period is nearly over");
            self.idle.due = None;
            if self.client.runs_requests() && self.relay.is_some() {
                // Requests already sent to the upstream are answered first.
                self.client.is_closing = true;
                self.service.unanswered.fetch_add(1, Ordering::Relaxed);
            } else if self.client.stage != ClientStage::Broken {
                self.client.stage = ClientStage::Stopped;
            }
            return;
        }
        // A drain waits for replies, but not for unsolicited messages, which could just as well arrive after the close.
        let is_draining = self.idle.drain_deadline_at.is_some();
        let waits = |relay: &UpstreamRelay| relay.expects_replies() || (!is_draining && relay.may_wait_indefinitely());
        let holds = self.locks.has_locks() && !is_draining;
        if self.in_flight > 0 || holds || self.relay.as_deref().is_some_and(waits) {
            self.touch();
        }
        let due = self.idle.active_at + limit;
        if due > now && !(is_draining && self.is_drained(now)) {
            self.idle.reset(due);
            return;
        }
        tracing::debug!("closing an idle client");
        if self.replies.is_empty() {
            self.client.stage = ClientStage::Stopped;
        } else {
            // The client is not reading its replies either.
            self.abort();
        }
    }

    /// Whether the client has nothing to finish.
    fn is_drained(&self, now: Instant) -> bool {
        let relay = self.relay.as_deref();
        let is_in_handshake = relay.map_or(self.is_in_handshake, UpstreamRelay::is_in_handshake);
        // Client libraries fail a command if two connections in a row close before it is sent.
        let is_opening = is_in_handshake && now < self.idle.connected_at + DRAIN_FIRST_COMMAND;
        !is_opening
            && self.in_flight == 0
            && self.replies.is_empty()
            && self.client.is_between_requests()
            && !self.locks.has_locks()
            && !self.may_release()
            && relay.is_none_or(|relay| relay.has_nothing_to_finish() && !relay.has_deliverable())
    }
}
