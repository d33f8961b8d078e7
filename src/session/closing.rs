//! The end of a connection.
//!
//! Closing a socket that has unread input resets the connection, and a reset can overtake and destroy what was written
//! last. So the proxy writes the pending replies, ends its half of the stream, and reads on for a while, discarding.
//!
//! A client whose stream has ended may have half-closed, and wait for its answers, or be gone; the two look alike until
//! something is written. If it is gone, its system answers with a reset. A lock granted to such a client is therefore
//! not handed over at once: it stays [`Unconfirmed`] for that while, and is withdrawn if the connection breaks.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::Interest;
use tokio::time::{Instant, timeout};

use super::client::ClientStage;
use super::lock_commands::LockReply;
use super::{Service, Session};
use crate::coordinator::Grant;
use crate::limits::LINGERING_CLOSE;
use crate::lock::Moment;
use crate::net::Socket;

/// Taken from the socket at a time when nothing of it is of use, in bytes.
const DISCARD_BYTES: usize = 4 * 1024;

/// Locks whose grants were written to a client of which it is not known whether it is there.
///
/// Dropped, they are handed over: a client that has read of its lock counts on it, whatever became of this task.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed(Vec<Grant>);

impl Unconfirmed {
    pub(super) fn push(&mut self, grant: Grant) {
        self.0.push(grant);
    }

    /// The connection is broken: nobody was there.
    pub(super) fn withdraw(&mut self, service: &Service) {
        for grant in self.0.drain(..) {
            service.counters.rlock_abandoned.increment();
            drop(grant);
        }
    }
}

impl Drop for Unconfirmed {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Grant::hand_over);
    }
}

impl Service {
    /// Withdraws locks whose grants could not be delivered.
    pub(super) fn withdraw_undelivered(&self, undelivered: impl IntoIterator<Item = LockReply>) {
        for grant in undelivered.into_iter().flat_map(LockReply::into_grants) {
            self.counters.rlock_abandoned.add(grant.resources().count() as u64);
            drop(grant);
        }
    }

    /// Notes how long a grant took, from its request's reading to its reply's writing, if nothing but the proxy and its
    /// primaries can have held it up.
    pub(super) fn note_latency(&self, grant: &Grant, read_at: Option<Moment>, now: Moment) {
        if let Some(read_at) = read_at.filter(|_| grant.is_first_attempt()) {
            self.latency.record(u64::try_from(now.since(read_at).as_micros()).unwrap_or(u64::MAX), now);
        }
    }
}

impl Session {
    /// Waiting for this has ended: if for a failure only, no read or write will show it.
    pub(super) fn check_for_loss(&mut self, interest: Option<Interest>) {
        if interest == Some(Interest::ERROR) {
            let error = self.client.socket.take_error().unwrap_or_else(Some);
            self.lose(&error.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into()));
        }
    }

    /// Writes the pending replies, ends the proxy's half of the stream, and waits a while for the client to do the same.
    pub(super) async fn close(mut self: Box<Self>) {
        if self.client.is_closing {
            self.service.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        self.take_over_replies();
        let relay = self.relay.take();
        let mut has_run = relay.as_ref().is_none_or(|relay| relay.has_run_all());
        let rest = std::mem::take(&mut self.client.input);
        let locks = self.locks.take();
        locks.lose();
        if has_run {
            locks.finish();
        }
        self.write_last_replies().await;
        if let Some(relay) = relay {
            has_run |= relay.finish(rest).await;
        }
        if has_run {
            locks.finish();
        }
    }

    async fn write_last_replies(mut self: Box<Self>) {
        while self.client.stage != ClientStage::Broken && !self.replies.is_empty() {
            let before = self.replies.unwritten_bytes();
            self.write();
            if self.replies.unwritten_bytes() >= before {
                // As long as it takes, if only some bytes go out each while.
                let room = timeout(LINGERING_CLOSE, self.client.socket.ready(Interest::WRITABLE)).await;
                if !matches!(room, Ok(Ok(()))) {
                    tracing::debug!("closing a client that does not read its last replies");
                    self.give_up();
                }
            }
        }
        if self.client.stage == ClientStage::Broken {
            return;
        }
        let stayed = match self.client.socket.shutdown_write() {
            Ok(()) if self.presence.has_left() && self.unconfirmed.0.is_empty() => Ok(()),
            Ok(()) if self.presence.has_left() => watch(&self.client.socket).await,
            Ok(()) => timeout(LINGERING_CLOSE, discard(&mut self.client.socket)).await.unwrap_or(Ok(())),
            Err(error) => Err(error),
        };
        if let Err(error) = &stayed {
            tracing::debug!(%error, "the client was gone before its last replies came");
            self.unconfirmed.withdraw(&self.service);
        }
    }
}

/// Waits whether the client, whose stream has ended, turns out to be gone.
async fn watch(socket: &Socket) -> io::Result<()> {
    let _ = timeout(LINGERING_CLOSE, socket.ready(Interest::ERROR)).await;
    socket.take_error()?.map_or(Ok(()), Err)
}

/// Reads, without any use for it, until the peer's stream ends.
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

// Connections that are of no use to anybody, and when they are closed.
//
// A client that waits for a lock or holds one that is bound to its connection is not idle; one that neither sends nor
// reads is, whatever replies are pending. The timer
// is not reset with every request: it runs out, looks when the connection was last of use, and sleeps for the rest.
//
// When the proxy drains, a client is closed behind its next reply, unless it holds a lock or is in the middle of a transaction. The same timer brings every other connection to its end: soon if it sends nothing and no reply is pending,
// and in the last part of the grace period whatever it does. So clients are closed between replies, and not cut off in
// the middle of one when the grace is over.

/// How long a connection may be of no use before it is closed.
pub(super) struct Idle {
    limit: Option<Duration>,
    /// When it was last of any; kept up to date only where there is a limit.
    active_at: Instant,
    /// When it is closed whatever it does: the proxy is about to end.
    last_call: Option<Instant>,
    /// When it is looked at next.
    pub(super) due: Option<Instant>,
}

impl Idle {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        let now = Instant::now();
        Self { limit, active_at: now, last_call: None, due: limit.map(|limit| now + limit) }
    }

    fn reset(&mut self, due: Instant) {
        self.due = Some(self.last_call.map_or(due, |last_call| due.min(last_call)));
    }
}

impl Session {
    /// Something has come or has ended: the connection is of use.
    pub(super) fn touch(&mut self) {
        if self.idle.limit.is_some() {
            self.idle.active_at = Instant::now();
        }
    }

    /// A holder gets the chance to release; one that is silent is not waited for to the end.
    pub(super) fn begin_to_drain(&mut self) {
        let quiet = self.service.drain_quiet;
        let limit = self.idle.limit.map_or(quiet, |limit| limit.min(quiet));
        let now = Instant::now();
        self.idle.limit = Some(limit);
        self.idle.active_at = now;
        self.idle.last_call = Some(now + self.service.drain_open);
        self.idle.reset(now + limit);
    }

    /// The timer has run out: closes the connection if it was idle all the time, else resets the timer.
    pub(super) fn check_idle(&mut self) {
        let Some(limit) = self.idle.limit else { return };
        let now = Instant::now();
        if self.idle.last_call.is_some_and(|last_call| last_call <= now) {
            tracing::debug!("closing a client: the grace period is nearly over");
            self.idle.due = None;
            if self.client.runs_requests() && self.relay.is_some() {
                // What was sent to the upstream is answered first.
                self.client.is_closing = true;
                self.service.unanswered.fetch_add(1, Ordering::Relaxed);
            } else if self.client.stage != ClientStage::Broken {
                self.client.stage = ClientStage::Stopped;
            }
            return;
        }
        // What is to come unasked may come after the end as well; a reply may not.
        let is_draining = self.idle.last_call.is_some();
        let waits = |relay: &super::UpstreamRelay| relay.expects_replies() || (!is_draining && relay.is_patient());
        let holds = self.locks.has_locks() && !is_draining;
        if self.in_flight > 0 || holds || self.relay.as_deref().is_some_and(waits) {
            self.touch();
        }
        let due = self.idle.active_at + limit;
        if due > now {
            self.idle.reset(due);
            return;
        }
        tracing::debug!("closing an idle client");
        if self.replies.is_empty() {
            self.client.stage = ClientStage::Stopped;
        } else {
            // It has not even read its replies.
            self.give_up();
        }
    }
}
