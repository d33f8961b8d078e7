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
//!
//! During a drain, a client is disconnected right after its next reply, so that it sees the EOF before it sends another
//! request.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use redlock_core::lock::Moment;
use redlock_net::Socket;
use tokio::io::Interest;
use tokio::time::{Instant, timeout};

use super::lock_commands::LockReply;
use super::reply_queue::ReplyQueue;
use crate::limits::{DRAIN_FIRST_COMMAND, DRAIN_QUIET, LINGERING_CLOSE};
use crate::stream::ClientStream;

/// Size of the buffer into which discarded input is read.
const DISCARD_BYTES: usize = 4 * 1024;

/// The longest wait for the reset of a departed client, which takes one round trip.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// That wait takes at most a grant's validity divided by this.
const PROBE_VALIDITY_FRACTION: u32 = 10;

/// Returns how long to probe a client that has sent EOF, if the next write would grant it a lock.
pub(super) fn probe_time(replies: &ReplyQueue<LockReply>, now: Moment) -> Option<Duration> {
    let grants = replies.ready().filter(|reply| matches!(reply, LockReply::Granted { .. } | LockReply::Intercepted(_)));
    let validity = grants.filter_map(|reply| reply.validity(now)).min()?;
    Some(PROBE_TIMEOUT.min(validity / PROBE_VALIDITY_FRACTION))
}

/// Writes the first bytes of the pending replies one by one, and waits for a reset, which makes the next write fail. HAProxy
/// passes a client's reset on only at the second byte.
pub(super) async fn probe(
    client: &mut ClientStream,
    replies: &mut ReplyQueue<LockReply>,
    now: Moment,
    time: Duration,
) -> io::Result<()> {
    let bytes = match *replies.fill(now) {
        // Longer numbers may count down, and a reply must stay incomplete.
        [first, second, third, ..] if first != b':' || third == b'\r' => vec![first, second],
        [first, ..] => vec![first],
        [] => return Ok(()),
    };
    // The grants are encoded again after the wait, with the validity that remains then.
    replies.wrote(0, drop);

    let share = if bytes.len() == 1 { time } else { time / 2 };
    for byte in bytes {
        if !client.write_ahead(byte)? || timeout(share, client.socket.ready(Interest::ERROR)).await.is_ok() {
            break;
        }
    }
    Ok(())
}

/// Discards input for a while. A drain does so only for a client that is still sending: a connection pool does not
/// close its side until it next needs the connection.
pub(super) async fn linger(socket: &mut Socket, is_draining: bool) -> io::Result<()> {
    if is_draining && timeout(DRAIN_QUIET, socket.ready(Interest::READABLE)).await.is_err() {
        return Ok(());
    }
    timeout(LINGERING_CLOSE, discard(socket)).await.unwrap_or(Ok(()))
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
/// During a drain, a client with nothing to finish is closed with its next reply, or after `DRAIN_QUIET`. So is a blocked
/// one. A client with a session lock or a transaction is closed when it is idle, or near the end of the drain.
/// So no client is cut off in the middle of a reply.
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

    /// Records activity on the connection: data has arrived or a command has completed.
    pub(super) fn touch(&mut self) {
        if self.limit.is_some() {
            self.active_at = Instant::now();
        }
    }

    /// Sets the idle timeout to at most `quiet`, and the final deadline to `grace` from now.
    pub(super) fn start_drain(&mut self, quiet: Duration, grace: Duration) {
        let limit = self.limit.map_or(quiet, |limit| limit.min(quiet));
        let now = Instant::now();
        self.limit = Some(limit);
        self.active_at = now;
        self.drain_deadline_at = Some(now + grace);
        self.holds_until = Some(now + quiet);
        self.reset(now + limit);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drain_deadline_at.is_some()
    }

    /// Returns when the drain ends, or the present time if there is none.
    pub(super) fn drain_deadline(&self) -> Instant {
        self.drain_deadline_at.unwrap_or_else(Instant::now)
    }

    /// Whether the holder of a plain lock may still stay connected.
    pub(super) fn allows_holding(&self) -> bool {
        self.holds_until.is_none_or(|until| Instant::now() < until)
    }

    /// Whether a client that is still in its handshake may yet send its first command. Client libraries fail a command if two
    /// connections in a row close before it is sent.
    pub(super) fn allows_handshake(&self) -> bool {
        Instant::now() < self.connected_at + DRAIN_FIRST_COMMAND
    }

    /// Called when the timer fires. Schedules the next check, unless the connection is to be closed.
    pub(super) fn check(&mut self, activity: Activity) -> Option<Expiry> {
        let limit = self.limit?;
        let now = Instant::now();
        if activity == Activity::Blocked || self.drain_deadline_at.is_some_and(|deadline| deadline <= now) {
            self.due = None;
            return Some(Expiry::Drain);
        }

        if activity == Activity::Busy {
            self.touch();
        }
        let due = self.active_at + limit;
        if due <= now || activity == Activity::Drained {
            return Some(Expiry::Idle);
        }
        self.reset(due);
        None
    }
}

/// What a client is doing when its timer fires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// It waits for a reply, or holds a session lock.
    Busy,
    Quiet,
    /// A drain has begun, and the client has nothing to finish.
    Drained,
    /// A drain has begun, and the client is in a command such as `BLPOP`, which may never end by itself.
    Blocked,
}

/// Why a connection is to be closed.
pub(super) enum Expiry {
    /// The drain waits no longer.
    Drain,
    Idle,
}
