//! Sends the requests of lock commands to the upstream: those of a [link](super::link), and the writes that lock code has
//! deferred until its lock has changed, such as `PUBLISH`.
//!
//! They go over the client's own line, and run before its later commands. A lock's reply does not wait for a deferred write,
//! because locks must not depend on the upstream. One that cannot be sent, or that the upstream refuses, is counted and logged,
//! and is not retried.
//!
//! The other requests are scripts, or are awaited, so Dragonfly keeps their order.
//! A deferred deletion needs a barrier after it, or a signal could overtake the `DEL` that clears its list.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use redlock_resp::encode_request;
use tokio::sync::oneshot;

use super::barrier::BackgroundRequest;
use super::link::{LinkEnd, UpstreamLink};
use super::{Probe, RequestGate, UpstreamConnection, UpstreamRelay};
use crate::limits::{DEFERRED_WRITES, LINK_REQUESTS};
use crate::local::Connection;
use crate::relay::ConnectOptions;

/// Where the failure of a deferred write is reported.
pub(crate) trait ReportWrite: Send + Sync {
    /// `error` is the upstream's error code, or `None` if the write was never sent.
    fn report_failed_write(&self, words: &[Bytes], error: Option<&[u8]>);
}

/// An unanswered request of a lock command.
pub(super) struct PendingWrite {
    /// The command and its arguments. After sending, only the name and the key are kept, for error reports.
    words: Vec<Bytes>,
    is_sent: bool,
    /// Where the reply goes, if the lock command waits for it.
    reply: Option<oneshot::Sender<Bytes>>,
    /// Where a failure is counted and logged. Dropping a write that was never sent is one.
    reported_to: Option<Arc<dyn ReportWrite>>,
}

impl PendingWrite {
    pub(super) fn new(words: Vec<Bytes>) -> Self {
        Self { words, is_sent: false, reply: None, reported_to: None }
    }

    pub(super) fn expect_reply(&mut self) -> oneshot::Receiver<Bytes> {
        let (sender, receiver) = oneshot::channel();
        self.reply = Some(sender);
        receiver
    }

    fn is_deletion(&self) -> bool {
        self.words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"del") || name.eq_ignore_ascii_case(b"unlink"))
    }

    pub(super) fn answered(mut self, answer: &[u8]) {
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(Bytes::copy_from_slice(answer));
        }
        if let Some(reporter) = &self.reported_to
            && let Some(error) = answer.strip_prefix(b"-")
        {
            // Only the error code: the rest may quote a value.
            reporter.report_failed_write(&self.words, error.split(u8::is_ascii_whitespace).next());
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if let Some(reporter) = self.reported_to.as_ref().filter(|_| !self.is_sent) {
            reporter.report_failed_write(&self.words, None);
        }
    }
}

impl fmt::Debug for PendingWrite {
    /// Omits the arguments, which may include the value of a lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingWrite")
    }
}

impl UpstreamRelay {
    /// Returns the link for a lock command that starts now.
    pub(crate) fn link(&mut self, connection: &Connection) -> UpstreamLink {
        let (database, options) = (self.database(), self.connect_options(connection));
        let link = self.link.get_or_insert_with(|| Box::new(LinkEnd::new())).link(database, options);
        UpstreamLink { confined_user: connection.user().filter(|user| !user.rights.relay).cloned(), ..link }
    }

    /// Returns what gives another connection the client's user and database.
    pub(super) fn connect_options(&self, connection: &Connection) -> ConnectOptions {
        let identity = self.client_state.identity();
        ConnectOptions {
            configured_password: self.configured_password(connection),
            credentials: identity.credentials.clone(),
            database: identity.database,
            ..ConnectOptions::default()
        }
    }

    /// Sends the requests that lock commands have made over their links.
    #[inline]
    pub(crate) fn send_linked(&mut self, connection: &Connection) {
        if self.link.is_some() || !self.deferred.is_empty() {
            self.flush_link(connection);
        }
    }

    #[inline(never)]
    fn flush_link(&mut self, connection: &Connection) {
        while let Some(write) = self.link.as_mut().and_then(|link| link.requests.try_recv().ok()) {
            self.queue_linked(write);
        }
        if !self.deferred.is_empty() {
            self.connect_and_send_deferred(connection);
        }
    }

    pub(super) fn queue_linked(&mut self, write: PendingWrite) {
        if self.background_requests.len() + self.deferred.len() < LINK_REQUESTS {
            self.clear_fail_fast_error();
            self.deferred.push(write);
        }
    }

    fn unanswered_writes(&self) -> impl Iterator<Item = &PendingWrite> {
        let sent = self.background_requests.iter().filter_map(|request| match request {
            BackgroundRequest::Write(write) => Some(write),
            _ => None,
        });
        sent.chain(&self.deferred)
    }

    /// Queues the upstream writes, such as `PUBLISH`, that one request postponed until its lock had changed. If that
    /// would exceed the limit on unanswered writes, or the user may not relay, drops all of them and reports them as failed.
    pub(crate) fn defer(&mut self, writes: Vec<Vec<Bytes>>, reporter: &Arc<dyn ReportWrite>, connection: &Connection) {
        if writes.is_empty() {
            return;
        }

        let pending = |words| {
            let mut write = PendingWrite::new(words);
            write.reported_to = Some(Arc::clone(reporter));
            write
        };

        let writes: Vec<_> = writes.into_iter().map(pending).collect();
        let unanswered = self.unanswered_writes().filter(|write| write.reported_to.is_some()).count();
        let may_relay = connection.user().is_none_or(|user| user.rights.relay);
        if may_relay && unanswered + writes.len() <= DEFERRED_WRITES {
            self.deferred.extend(writes);
            self.connect_and_send_deferred(connection);
        }
    }

    /// Fails the requests on locks that wait for a connection which is lost.
    pub(super) fn fail_deferred(&mut self) {
        self.deferred.clear();
        for request in &mut self.background_requests {
            if let BackgroundRequest::Write(write) = request {
                write.reply = None;
            }
        }
    }

    /// Like [`Self::send_deferred`], but opens the connection if necessary. Drops the requests if the upstream is down.
    pub(super) fn connect_and_send_deferred(&mut self, connection: &Connection) {
        match self.connection {
            UpstreamConnection::Lost { .. } => self.deferred.clear(),
            // A new connection would be discarded until `upstream_ended` has handled the failover.
            UpstreamConnection::Closed if self.lines.is_retired() => {}
            UpstreamConnection::Closed if self.down.is_some() => self.deferred.clear(),
            UpstreamConnection::Closed => self.open(connection, Probe::Skip),
            _ => self.send_deferred(),
        }
    }

    /// Sends the queued requests, if no client request is in flight, so that their replies can be identified.
    pub(super) fn send_deferred(&mut self) {
        let may_send = self.is_open()
            && self.close_deadline.is_none()
            && !matches!(self.gate, RequestGate::AwaitingReply(_))
            && self.send_len == 0
            && !self.expects_replies()
            && !self.replies.is_streaming()
            && self.delimiter.is_between_requests()
            && self.mode.is_synchronized();
        if !may_send {
            return;
        }

        for mut write in std::mem::take(&mut self.deferred) {
            // Not hidden from `MONITOR`, since it is sent on the client's behalf.
            encode_request(&write.words.iter().map(Bytes::as_ref).collect::<Vec<_>>(), &mut self.internal_requests);
            write.words.truncate(2);
            write.is_sent = true;
            let needs_barrier = write.is_deletion();
            self.expect_background(BackgroundRequest::Write(write));

            if needs_barrier {
                self.send_echo();
            }
        }
    }
}
