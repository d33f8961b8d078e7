//! Sends the writes that lock code has deferred until its lock has changed: `PUBLISH`, and a script's signal to
//! waiters.
//!
//! They go over the client's own line, so they have its user and database, and run before its later commands. The
//! lock's reply does not wait for them, because locks must not depend on the upstream. A write that cannot be sent, or that
//! the upstream refuses, is counted and logged, and is not retried.
//!
//! Renewals of Redisson's locks on the upstream go the same way, but their reply is awaited for a limited time. So does
//! the code of pending locks, whose reply the client waits for.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Probe;
use super::barrier::BackgroundRequest;
use super::{RequestGate, UpstreamConnection, UpstreamRelay};
use crate::command::adopt::{Adopted, DeferredWrite, LockCode, SwitchChange, SwitchKeys, UpstreamReply};
use crate::limits::{DEFERRED_WRITES, PENDING_REQUESTS};
use crate::local::Connection;
use crate::protocol::encode_request;
use crate::session::Service;

/// An unanswered write to the upstream, such as `PUBLISH`, that an application's lock code issued and the proxy
/// postponed until the lock had changed. Dropping one that was never sent reports it as failed.
pub(super) struct PendingWrite {
    /// The command and its arguments. After sending, only the name and the key are kept, for error reports.
    words: DeferredWrite,
    is_sent: bool,
    /// Where the reply goes, if the request on the lock waits for it.
    reply: Option<oneshot::Sender<Bytes>>,
    /// Whether a failure is counted and logged here.
    is_reported: bool,
    /// A pending lock's code, which is sent again if the upstream turns out to have hash slots.
    code: Option<Box<LockCode>>,
    service: Arc<Service>,
}

impl PendingWrite {
    fn new(words: DeferredWrite, reply: Option<oneshot::Sender<Bytes>>, service: &Arc<Service>) -> Self {
        Self { words, is_sent: false, reply, is_reported: false, code: None, service: Arc::clone(service) }
    }

    /// Handles the upstream's reply to this write: reports the write as failed if the reply is an error.
    fn answered(mut self, answer: &[u8]) {
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(Bytes::copy_from_slice(answer));
        }
        if self.is_reported
            && let Some(error) = answer.strip_prefix(b"-")
        {
            // Only the error code: the rest may quote a value.
            self.service.report_failed_write(&self.words, error.split(u8::is_ascii_whitespace).next());
        }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if !self.is_sent && self.is_reported {
            self.service.report_failed_write(&self.words, None);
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
    /// Queues the upstream writes, such as `PUBLISH`, that one request postponed until its lock had changed. If that
    /// would exceed the limit on unanswered writes, drops all of them and reports them as failed.
    pub(in crate::session) fn defer(
        &mut self,
        writes: Vec<DeferredWrite>,
        service: &Arc<Service>,
        connection: &Connection,
    ) {
        if writes.is_empty() {
            return;
        }

        let pending = |words| {
            let mut write = PendingWrite::new(words, None, service);
            write.is_reported = true;
            write
        };
        self.queue_deferred(writes.into_iter().map(pending).collect(), connection);
    }

    /// Queues the renewal of those locks in a call of Redisson's watchdog that are not adopted, if `command` is one.
    pub(in crate::session) fn relay_renewals(
        &mut self,
        command: &mut Adopted,
        service: &Arc<Service>,
        connection: &Connection,
    ) {
        if let Adopted::Renewals(renewals, reply) = command
            && let Some(words) = renewals.relayed.take()
        {
            self.queue_deferred(vec![PendingWrite::new(words, Some(reply.expect()), service)], connection);
        }
    }

    /// Queues the code of the pending locks in `command`, which then waits for the upstream's replies.
    pub(in crate::session) fn relay_pending(
        &mut self,
        command: &mut Adopted,
        service: &Arc<Service>,
        connection: &Connection,
    ) {
        let Some(adopt) = &service.adopt else { return };
        let is_pending = |code: &LockCode| adopt.is_pending(code.resource.as_bytes());
        if !command.codes().iter().any(is_pending) {
            return;
        }
        // No request may overtake one that is yet to be refused and sent again.
        let has_slots = service.switches.upstream.has_slots.load(Ordering::Relaxed);
        let form = if has_slots && !self.may_resend() { SwitchKeys::Undeclared } else { SwitchKeys::Declared };
        let mut send = |code: &LockCode| {
            let mut reply = UpstreamReply::default();
            if self.background_requests.len() + self.deferred.len() < PENDING_REQUESTS {
                let mut write =
                    PendingWrite::new(service.switches.request_for(code, form), Some(reply.expect()), service);
                write.code = (form == SwitchKeys::Declared).then(|| Box::new(code.clone()));
                self.deferred.push(write);
            }
            reply
        };
        let replies = command.codes().iter().map(|code| is_pending(code).then(|| send(code))).collect();
        *command = Adopted::Pending(Box::new(std::mem::replace(command, Adopted::Several(Vec::new()))), replies);
        self.clear_fail_fast_error();
        self.connect_and_send_deferred(connection);
    }

    /// Loads a script that the upstream sees only inside the guard, so that a relayed `EVALSHA` finds it.
    pub(super) fn load_script(&mut self, text: &Bytes, service: &Service) {
        if service.switches.begin_loading(text) {
            let words = vec!["SCRIPT".into(), "LOAD".into(), Bytes::copy_from_slice(text)];
            self.deferred.push(PendingWrite::new(words, None, &Arc::new(service.clone())));
        }
    }

    fn may_resend(&self) -> bool {
        let is_declared =
            |request: &BackgroundRequest| matches!(request, BackgroundRequest::Write(it) if it.code.is_some());
        self.deferred.iter().any(|write| write.code.is_some()) || self.background_requests.iter().any(is_declared)
    }

    pub(super) fn on_write_reply(&mut self, mut write: PendingWrite, answer: &[u8]) {
        let was_not_run = answer == b"-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        let Some(code) = write.code.take().filter(|_| was_not_run && write.reply.is_some()) else {
            return write.answered(answer);
        };

        write.service.switches.upstream.has_slots.store(true, Ordering::Relaxed);
        write.words = write.service.switches.request_for(&code, SwitchKeys::Undeclared);
        self.deferred.push(write);
        self.send_deferred();
    }

    /// Queues the upstream's part of `change`.
    pub(in crate::session) fn relay_switch(
        &mut self,
        change: &mut SwitchChange,
        service: &Arc<Service>,
        connection: &Connection,
    ) {
        let write = PendingWrite::new(change.for_upstream(), Some(change.upstream.expect()), service);
        self.queue_deferred(vec![write], connection);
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

    fn queue_deferred(&mut self, writes: Vec<PendingWrite>, connection: &Connection) {
        // The code of pending locks has a limit of its own.
        let has_pending =
            |write: &PendingWrite| write.service.adopt.as_ref().is_some_and(|it| !it.pending_patterns().is_empty());
        let limit = DEFERRED_WRITES + if writes.first().is_some_and(has_pending) { PENDING_REQUESTS } else { 0 };
        if self.background_requests.len() + self.deferred.len() + writes.len() <= limit {
            self.deferred.extend(writes);
            self.connect_and_send_deferred(connection);
        }
    }

    /// Sends writes such as `PUBLISH`, which lock scripts issued and the proxy postponed until their lock had changed,
    /// to the upstream. Unlike [`Self::send_deferred`], opens the connection if necessary. Drops the writes if the
    /// upstream is down.
    pub(super) fn connect_and_send_deferred(&mut self, connection: &Connection) {
        match self.connection {
            UpstreamConnection::Closed if self.down.is_some() => self.deferred.clear(),
            UpstreamConnection::Closed => self.open(connection, Probe::Skip),
            _ => self.send_deferred(),
        }
    }

    /// Sends the postponed writes of lock scripts to the upstream, if no client request is in flight, so that their
    /// replies can be identified. Otherwise they stay queued.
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
            self.expect_background(BackgroundRequest::Write(write));
        }
    }
}
