//! Closing the upstream connection, from either side.
//!
//! When the upstream closes, the connection's state is lost: the selected database, a transaction, watched keys. The
//! client would not notice, so its connection is closed too, after the complete replies. The exceptions are a client
//! that holds or waits for locks and loses no state, and an idle client of a shared connection. They stay connected,
//! and a new upstream connection is opened on demand.
//!
//! After the client's EOF it may still be waiting for replies, and a server may drop pending requests when it sees EOF.
//! So the write half towards the upstream is shut down only once no reply is outstanding, or when the upstream is
//! blocked (in `BLPOP`, say) on behalf of the departed client.
//!
//! During shutdown, a blocked command is ended with `CLIENT UNBLOCK`, because closing its connection could lose an
//! element that it has just popped. If it has popped none, its client is closed without a reply, as by a server that stops. A
//! null would claim that its timeout has passed, although it may have none.
//!
//! If the upstream does not let the proxy send that command, the blocked one gets until the drain's deadline to end by itself.
//!
//! Dragonfly lacks that command, so its connection is half-closed. It then drops an element that it has just popped only if another
//! request is queued behind. Holding such requests back in the proxy would be worse: it hides a client's EOF, and cuts its pipeline.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BytesMut};
use redlock_net::{Conversation, Transport, is_temporary};
use redlock_resp::{Answer, Reply};
use tokio::io::Interest;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::barrier::{BackgroundRequest, ClientId};
use super::lines::WaitMark;
use super::{
    AuthState, InternalRequest, LastBarrier, LastRequest, RelayEvent, RequestGate, UpstreamConnection, UpstreamRelay,
};
use crate::command::{LockCommand, printable};
use crate::config::UpstreamDown;
use crate::limits::{ABANDONED_COMMANDS, LINGERING_CLOSE, READ_AHEAD_BYTES, REASON_BYTES, UNBLOCK_RETRY};
use crate::relay::Credentials;
use crate::relay::client::mode::{ConnectionState, Mode, ReplyPreview};
use crate::relay::{ConnectOptions, Opened, Upstreams};
use crate::router::Route;
use crate::stream::{ClientStage, ClientStream};

impl UpstreamRelay {
    /// Handles EOF from the upstream. Returns the event that closes the client's connection, or `None` if the client
    /// stays connected.
    pub(crate) fn upstream_ended(&mut self, client: &ClientStream, has_or_awaits_locks: bool) -> Option<RelayEvent> {
        let replies = self.abandoned_replies(client);
        if replies.is_none() && !self.can_outlive_upstream(client, has_or_awaits_locks) {
            return Some(self.lose());
        }
        tracing::debug!("the upstream closed the connection; the client keeps its locks");
        self.upstreams.on_connection_lost();
        if self.has_dedicated_line() || self.lines.is_retired() {
            self.lines.detach();
        }

        self.lines.lost();
        self.connection = UpstreamConnection::Closed;
        self.down = None;
        self.gate = match mem::replace(&mut self.gate, RequestGate::Open) {
            RequestGate::AwaitingReply(InternalRequest::Barrier { pending, .. }) => {
                // A connection that never replied was opened for this barrier, and a retry would be closed as well.
                self.down = (!self.upstream_auth.has_answered).then(|| self.upstreams.closed_error());
                RequestGate::Holding(pending)
            }
            gate => gate,
        };

        self.mode = Mode::new(self.mode.version());
        self.replies.restart(self.upstreams.reply_nesting());
        self.upstream_auth.state = AuthState::Unknown;
        self.internal_requests.clear();
        self.background_requests.clear();
        self.client_id = ClientId::Unknown;
        self.mark = WaitMark::Missing;
        self.deadline = None;
        self.keep_alive = None;
        self.recheck_gate = true;
        replies.map(RelayEvent::ReplyEncoded)
    }

    /// Whether a hung upstream could hold back the client's adopted locks. An idle connection that the upstream has
    /// authenticated is kept, since it is the only proof of the client's password.
    pub(super) fn minds_hang(&self) -> bool {
        let is_replaceable = || self.client_state.can_move(&self.mode) && !self.upstream_auth.authenticated;
        let may_abandon = || match self.upstreams.when_down() {
            UpstreamDown::PingAndAbandon => !self.is_settled() || is_replaceable(),
            _ => is_replaceable() && !self.awaits_work(),
        };
        self.has_guarded_locks() && self.is_open() && may_abandon()
    }

    /// Whether a command other than a bare `PING` is unanswered. The proxy cannot answer that in the upstream's place, and
    /// if a release passed it, it could overwrite the next holder's data.
    pub(super) fn awaits_work(&self) -> bool {
        (self.has_sent_work && self.mode.stateless_replies() != Some(0))
            || matches!(self.gate, RequestGate::AwaitingReply(InternalRequest::Exec))
    }

    pub(super) fn must_abandon(&self) -> bool {
        self.minds_hang() && self.upstreams.is_hung()
    }

    /// Whether a client of adopted locks can follow a failover without noticing. Its connection may serve only their guards.
    pub(super) fn can_follow_failover(&self) -> bool {
        // The proxy's own query is repeated on the next connection.
        let is_idle = || match self.gate {
            RequestGate::AwaitingReply(InternalRequest::Barrier { .. }) => {
                self.mode.is_synchronized() && !self.mode.expects_beyond(self.background_requests.len() + 1)
            }
            RequestGate::Holding(_) => self.is_settled(),
            _ => self.is_settled() && !self.is_gate_closed(),
        };
        self.has_guarded_locks() && is_idle() && !self.client_state.ends_with_connection()
    }

    /// Returns a reply for each command that a hung upstream has left unanswered, if the client can stay connected. After a
    /// disconnect, Lettuce would send those commands again.
    fn abandoned_replies(&self, client: &ClientStream) -> Option<BytesMut> {
        let can_move = matches!(self.gate, RequestGate::Open) && self.client_state.can_move(&self.mode);
        let can_stay = self.must_abandon()
            && client.runs_requests()
            && self.close_deadline.is_none()
            && can_move
            && self.send_len == 0
            && self.delimiter.is_between_requests()
            && !self.replies.is_streaming();
        let count = self.mode.stateless_replies().filter(|count| can_stay && *count <= ABANDONED_COMMANDS)?;
        let reply = if self.awaits_work() {
            Reply::Error(format!("{}; the command may still run", self.upstreams.hang_error()).into())
        } else {
            Reply::Status("PONG".into())
        };

        let mut replies = BytesMut::new();
        (0..count).for_each(|_| reply.encode(self.mode.version(), &mut replies));
        Some(replies)
    }

    /// Returns whether the client can stay connected after its upstream connection has closed. No reply may be lost,
    /// nor any connection state that the proxy cannot restore. In addition, either the client holds, awaits or adopts locks,
    /// or it had no dedicated connection and the same server is still the upstream.
    fn can_outlive_upstream(&self, client: &ClientStream, has_or_awaits_locks: bool) -> bool {
        let own_queries = match &self.gate {
            RequestGate::Open | RequestGate::Reading(_) => 0,
            RequestGate::AwaitingReply(InternalRequest::Barrier { .. }) | RequestGate::Holding(_) => 1,
            _ => return false,
        };

        let is_stateless = !self.has_dedicated_line();
        let is_nothing_lost = is_stateless && !self.lines.is_retired();
        !matches!(self.connection, UpstreamConnection::Lost { .. })
            && self.close_deadline.is_none()
            && client.runs_requests()
            && !client.is_closing
            && (is_stateless
                || !self.client_state.ends_with_connection()
                || self.lines.can_replace(self.client_state.can_move(&self.mode)))
            && self.mode.is_synchronized()
            && !self.mode.expects_beyond(self.background_requests.len() + own_queries)
            && self.send_len == 0
            && self.delimiter.is_between_requests()
            && !self.replies.is_streaming()
            && (is_nothing_lost || self.has_guarded_locks() || own_queries > 0 || has_or_awaits_locks)
    }

    /// Returns whether the client is idle, so that disconnecting it now would lose only settings that it repeats when
    /// it reconnects, such as `AUTH` and `SELECT`.
    ///
    /// Returns `false` while the client is still sending those setup commands: client libraries fail a command if two
    /// connections in a row close before it is sent.
    pub(crate) fn is_between_commands(&self) -> bool {
        self.has_nothing_to_finish() && !self.may_wait_indefinitely() && !self.is_in_handshake()
    }

    /// Returns whether the client has no request in flight, no transaction and no watched key. A subscription does not
    /// count, since it never finishes.
    pub(crate) fn has_nothing_to_finish(&self) -> bool {
        matches!(self.gate, RequestGate::Open)
            && self.delimiter.is_between_requests()
            && self.is_settled()
            && !self.client_state.is_in_sequence(&self.mode)
            && !self.interceptor.as_ref().is_some_and(|interceptor| interceptor.has_transaction())
    }

    pub(crate) fn is_in_handshake(&self) -> bool {
        self.last_request == LastRequest::Handshake
    }

    /// Marks the upstream connection as lost, because it has closed or is unusable. Returns the event that closes the
    /// client's connection too.
    pub(crate) fn lose(&mut self) -> RelayEvent {
        let has_sent_quit = self.mode.state() == ConnectionState::Closing;
        if self.close_deadline.is_none() && !has_sent_quit {
            tracing::debug!("the upstream closed the connection");
            self.upstreams.on_connection_lost();
        }
        // A server that closes in response to the proxy's half-close will run nothing more.
        let has_left = self.has_dedicated_line() && self.close_deadline.is_some();
        let in_doubt = !has_left && !self.has_run_all();
        self.replies.end();
        self.fail_deferred();
        self.connection = UpstreamConnection::Lost { in_doubt };
        self.gate = RequestGate::Open;
        self.deadline = None;
        self.send_len = 0;
        self.internal_requests = BytesMut::new();
        RelayEvent::Lost { after_quit: has_sent_quit && !self.expects_replies() }
    }

    /// Passes the client's EOF on to the upstream by shutting down the write half of the upstream connection, once the
    /// outstanding replies have arrived.
    pub(crate) fn propagate_eof(&mut self, client: &mut ClientStream, in_flight: usize) {
        if client.stage != ClientStage::Ended || self.close_deadline.is_some() {
            return;
        }
        // After EOF, requests queued after a blocked command are dropped, as a server would drop them.
        let is_blocked_forever =
            matches!(self.gate, RequestGate::Open | RequestGate::Resetting) && self.mode.is_blocked();
        let is_done = (client.needs_input || is_blocked_forever)
            && in_flight == 0
            && !self.has_unsent()
            && (is_blocked_forever || self.is_gate_idle());
        if self.is_open() && is_done && !self.wants_last_barrier() && (self.has_answered() || self.mode.is_blocked()) {
            client.discard_input();
            self.half_close();
        }
    }

    /// Handles a failover of the upstream to another server. An idle client that has only a shared connection gives
    /// that up, and may be able to stay connected to the proxy. For any other client, the upstream connection is
    /// half-closed, so that the client is disconnected after its remaining replies.
    pub(super) fn retire(&mut self) {
        if !self.has_dedicated_line() && self.is_quiet() {
            self.close_line();
        } else if !self.can_follow_failover() {
            self.lines.detach();
            self.half_close();
        }
    }

    /// Shuts down the write half of the upstream connection. The upstream then sends its remaining replies and closes.
    pub(super) fn half_close(&mut self) {
        if let UpstreamConnection::Open(line) = &mut self.connection {
            // An error means that the connection is gone, which the next read reports.
            let _ = line.shutdown_write();
            self.close_deadline = Some(Instant::now() + LINGERING_CLOSE);
        }
    }

    /// Returns whether there is no point in waiting for more replies from the upstream: all have arrived, or the proxy
    /// cannot tell how many are outstanding.
    fn has_answered(&self) -> bool {
        // A partly sent request will never be completed, so it gets no reply.
        let expects_replies =
            if self.delimiter.is_between_requests() { self.expects_replies() } else { self.mode.expects_before_last() };
        // The client does not wait for a deferred write, but Dragonfly drops it if EOF arrives before it has run.
        let expects_replies = expects_replies
            || self.background_requests.iter().any(|background| matches!(background, BackgroundRequest::Write(_)));
        // With an unreliable reply count, waiting might never end, unless a barrier has resynchronized the count.
        !expects_replies
            || self.is_reply_truncated()
            || self.mode.has_lost_count()
            || self.mode.state() == ConnectionState::Raw
    }

    /// Returns whether the client can be closed without losing a reply, provided that no more of its requests are
    /// accepted.
    pub(crate) fn may_close(&self) -> bool {
        self.has_answered() && self.is_gate_idle()
    }

    /// After the client's EOF, sends a last `ECHO` if the number of outstanding replies is uncertain, since some
    /// servers drop pending requests at EOF. Returns whether the half-close of the upstream connection must wait for
    /// that `ECHO`.
    fn wants_last_barrier(&mut self) -> bool {
        let is_over = match self.last_barrier {
            LastBarrier::TimedOut => true,
            LastBarrier::Sent => !self.is_answer_late(),
            LastBarrier::NotNeeded | LastBarrier::Awaited => false,
        };

        if is_over || !self.mode.has_lost_count() || self.mode.is_blocked() || !self.delimiter.is_between_requests() {
            return false;
        }
        if self.last_barrier != LastBarrier::Sent {
            match self.mode.can_send_barrier() {
                Some(true) => self.send_final_barrier(),
                Some(false) => return false,
                None => self.last_barrier = LastBarrier::Awaited,
            }
        }
        self.deadline.get_or_insert_with(|| self.upstreams.answer_deadline());
        true
    }

    /// Returns whether a client that has sent EOF has nothing more to receive from the upstream.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.connection, UpstreamConnection::Closed | UpstreamConnection::Lost { .. })
            && self.is_gate_idle()
            && !self.has_deliverable()
    }

    /// Returns whether a lock release (`RUNLOCK` or `RMUNLOCK`) is held back until the upstream answers a barrier, or
    /// that times out. The release must run even if the client disconnects in the meantime.
    pub(crate) fn holds_release(&self) -> bool {
        use LockCommand::{Rmunlock, Runlock};
        let RequestGate::AwaitingReply(InternalRequest::Barrier { pending: Route::Lock(command), .. }) = &self.gate
        else {
            return false;
        };
        matches!(command, Runlock(_) | Rmunlock(_))
    }

    /// Returns whether none of the client's requests is held back, waiting for an upstream connection or for an
    /// upstream reply.
    fn is_gate_idle(&self) -> bool {
        matches!(self.gate, RequestGate::Open | RequestGate::Reading(_) | RequestGate::Skipping)
    }

    /// Sends `unsent`, the remaining requests of a disconnected client, to the upstream and waits for them to run, then
    /// closes the upstream connection. Returns whether they are known to have run.
    pub(crate) async fn finish(&mut self, mut unsent: BytesMut) -> bool {
        unsent.truncate(self.send_len);
        if !self.is_open() {
            return self.has_run_all();
        }
        // A slower server is left with the requests that it has received so far.
        timeout(LINGERING_CLOSE, self.drain(unsent)).await.unwrap_or(false)
    }

    /// Writes the requests in `unsent` to the upstream, half-closes the connection and reads to EOF. Returns whether
    /// the server closed cleanly after all expected replies, which shows that it ran every request.
    async fn drain(&mut self, mut unsent: BytesMut) -> bool {
        let UpstreamConnection::Open(line) = &mut self.connection else { return true };
        let mut ended = false;
        loop {
            while let Ok(count @ 1..) = line.try_write(&unsent) {
                unsent.advance(count);
            }
            let expects_replies =
                self.mode.expects_reply() && !self.mode.is_blocked() && self.mode.state() != ConnectionState::Raw;
            if unsent.is_empty() && !expects_replies && !ended {
                ended = true;
                if line.shutdown_write().is_err() {
                    return false;
                }
            }
            // The replies are only counted, then discarded.
            let mode = &mut self.mode;
            let read = self.replies.read_and_discard(line, |kind| {
                mode.answered(ReplyPreview { kind, bytes: &[] });
            });
            match read {
                Ok(0) => return ended && !self.mode.has_lost_count(),
                Ok(_) => {}
                Err(_) if line.has_overflowed() => return false,
                Err(error) if is_temporary(&error) => {
                    let interest =
                        if unsent.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
                    if line.ready(interest).await.is_err() {
                        return false;
                    }
                }
                Err(_) => return false,
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Ends blocking commands with `CLIENT UNBLOCK` before their clients are closed.
///
/// A blocked command may be served at any moment, so closing its connection could lose an element that it has just
/// popped. With `CLIENT UNBLOCK`, either the command returns nothing or its reply is already on the way. The requests
/// are pipelined over shared connections, so that thousands of clients can be closed concurrently.
#[derive(Debug, Default)]
pub(crate) struct Unblocker {
    /// Whether a refused `CLIENT UNBLOCK` has been logged, which is done only once.
    has_warned: AtomicBool,
}

const HALF_CLOSE: &str =
    "blocked clients are half-closed, and may lose an element if they have pipelined another request";
const DELAY: &str = "blocked clients delay the shutdown, and may lose an element that arrives at its end";

/// The upstream's response to `CLIENT UNBLOCK`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unblocked {
    /// It was run, whether or not the client was blocked.
    Accepted,
    /// The server lacks the command, as Dragonfly does.
    Unsupported,
    /// It was denied, or not answered.
    Failed,
}

impl Unblocker {
    /// Unblocks the client `id` as the proxy's own user, or else with that client's `credentials`.
    async fn unblock(&self, upstreams: &Arc<Upstreams>, id: u64, credentials: Credentials) -> Unblocked {
        let mut answer = ask_to_unblock(upstreams, id, Credentials::default()).await;
        if !matches!(answer, Some(Answer::Integer(_))) && !credentials.0.is_empty() {
            answer = ask_to_unblock(upstreams, id, credentials).await.or(answer);
        }

        let error = match answer {
            Some(Answer::Integer(_)) => return Unblocked::Accepted,
            Some(Answer::Error(error)) => error,
            _ => return Unblocked::Failed,
        };
        let is_unsupported = error.starts_with(b"ERR Unknown subcommand");
        let cause = format!("the upstream refuses CLIENT UNBLOCK ({})", printable(&error, REASON_BYTES));
        self.warn(&cause, if is_unsupported { HALF_CLOSE } else { DELAY });
        if is_unsupported { Unblocked::Unsupported } else { Unblocked::Failed }
    }

    fn warn(&self, cause: &str, effect: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{cause}: {effect}");
        }
    }
}

async fn ask_to_unblock(upstreams: &Arc<Upstreams>, id: u64, credentials: Credentials) -> Option<Answer> {
    let options = ConnectOptions { credentials, ..ConnectOptions::default() };
    let Opened { line, .. } = Arc::clone(upstreams).share(options).await.ok()?;
    let mut server = Conversation::new(line, READ_AHEAD_BYTES, 1);
    server.ask(&[b"CLIENT", b"UNBLOCK", id.to_string().as_bytes(), b"ERROR"]).await.ok()
}

impl UpstreamRelay {
    pub(crate) fn is_blocked(&self) -> bool {
        self.mode.is_blocked()
    }

    /// Whether the last reply says only that the client's last command was cut short. A server without `CLIENT UNBLOCK` sends
    /// null when its connection is half-closed.
    pub(super) fn is_interruption(&self) -> bool {
        let reply = self.replies.last_reply();
        let is_empty = reply.starts_with(b"-UNBLOCKED") || matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
        is_empty && self.mode.is_blocked() && !self.mode.expects_beyond(1)
    }

    /// Starts unblocking the client's blocking command, if there is one, so that the client can be closed by `deadline`.
    pub(crate) fn unblock(&mut self, unblocker: &Arc<Unblocker>, deadline: Instant) {
        if !self.mode.is_blocked() || self.unblocking.is_some() || self.close_deadline.is_some() || self.has_unsent() {
            return;
        }
        self.is_cut_short = true;
        let id = self.client_id;
        let unblocker = Arc::clone(unblocker);
        let upstreams = Arc::clone(&self.upstreams);
        let credentials = self.client_state.identity().credentials.clone();
        self.unblocking = Some(Box::pin(async move {
            let outcome = match id {
                // The ID is unique only on one of them, and a replica pops nothing.
                _ if upstreams.rotates_replicas() => Some(Unblocked::Unsupported),
                ClientId::Known(id) => {
                    timeout(LINGERING_CLOSE, unblocker.unblock(&upstreams, id, credentials)).await.ok()
                }
                _ => {
                    unblocker
                        .warn("CLIENT UNBLOCK lacks the ID of a client that is denied CLIENT ID, or pipelines", DELAY);
                    None
                }
            };
            match outcome.unwrap_or(Unblocked::Failed) {
                // Give the reply time to arrive. If the next command blocks too, or this one had not blocked yet, the
                // caller then retries.
                Unblocked::Accepted => sleep(UNBLOCK_RETRY).await,
                Unblocked::Failed => sleep_until(deadline).await,
                Unblocked::Unsupported => {}
            }
            outcome == Some(Unblocked::Accepted)
        }));
    }
}
