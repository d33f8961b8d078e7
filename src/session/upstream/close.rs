//! The end of a connection to the upstream, from either side.
//!
//! When the upstream goes, all that lived in its connection goes with it: a selected database, a transaction, watched
//! keys. A client that went on would not know. So its connection is closed, behind what had come whole. Only a client that
//! holds or waits for locks, and would lose nothing else, goes on without: another connection is opened when it needs one.
//!
//! When the client's stream ends, it may still wait for replies, and a server may drop what it has not run when its
//! client's stream ends. So our half towards the upstream is ended when no reply is expected any more; or when the upstream
//! itself waits, for a list to fill, on behalf of a client that is not there to be served.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BytesMut};
use tokio::io::Interest;
use tokio::time::{Instant, sleep, timeout};

use super::gate::ClientId;
use super::moving::WaitMark;
use super::{
    Consent, LastBarrier, LastRequest, OwnQuestion, RelayEvent, RequestGate, SessionView, UpstreamConnection,
    UpstreamRelay,
};
use crate::command::{LockCommand, printable};
use crate::limits::{LINGERING_CLOSE, READ_AHEAD_BYTES, REASON_BYTES, UNBLOCK_AGAIN};
use crate::net::{Conversation, Transport, is_temporary};
use crate::protocol::Answer;
use crate::relay::{ConnectOptions, Opened, Upstreams};
use crate::router::Route;
use crate::session::client::{ClientStage, ClientStream};
use crate::session::mode::{ConnectionState, Mode, ReplyPreview};

impl UpstreamRelay {
    /// The upstream has ended the connection. `None`: the client goes on without it.
    pub(in crate::session) fn upstream_ended(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
    ) -> Option<RelayEvent> {
        if !self.can_do_without(client, session) {
            return Some(self.lose());
        }
        tracing::debug!("the upstream has ended the connection: the client's locks go on");
        self.upstreams.note_loss();
        if self.has_own_line() || self.lines.is_retired() {
            self.lines.detach();
        }
        self.lines.lost();
        self.connection = UpstreamConnection::Closed;
        self.down = None;
        self.gate = match mem::replace(&mut self.gate, RequestGate::Open) {
            RequestGate::Asking(OwnQuestion::Barrier { pending, .. }) => {
                // One that has never answered was opened for this question: the next would end as well.
                self.down = (!self.admission.has_answered).then(|| self.upstreams.hang_up());
                RequestGate::Holding(pending)
            }
            gate => gate,
        };
        self.mode = Mode::new(self.mode.version());
        self.replies.restart(self.upstreams.reply_nesting());
        self.admission.consent = Consent::Unknown;
        self.own_requests.clear();
        self.asides.clear();
        self.client_id = ClientId::Unknown;
        self.mark = WaitMark::Missing;
        (self.deadline, self.keep_alive) = (None, None);
        self.recheck_gate = true;
        None
    }

    /// Whether the client needs its connection for the sake of locks, and nothing is lost with the upstream's that could
    /// not be said again.
    fn can_do_without(&self, client: &ClientStream, session: &SessionView<'_>) -> bool {
        let asked = match &self.gate {
            RequestGate::Open | RequestGate::Reading(_) => 0,
            RequestGate::Asking(OwnQuestion::Barrier { .. }) | RequestGate::Holding(_) => 1,
            _ => return false,
        };
        let is_stateless = !self.has_own_line();
        let is_nothing_lost = is_stateless && !self.lines.is_retired();
        !matches!(self.connection, UpstreamConnection::Lost { .. })
            && self.leaving.is_none()
            && client.runs_requests()
            && !client.is_closing
            && (is_stateless
                || !self.contents.ends_with_connection()
                || self.lines.replaces(self.contents.can_move(&self.mode)))
            && self.mode.is_in_step()
            && !self.mode.expects_beyond(self.asides.len() + asked)
            && self.send_len == 0
            && self.delimiter.is_between_requests()
            && !self.replies.is_streaming()
            && (is_nothing_lost
                || asked > 0
                || session.in_flight > 0
                || session.locks.has_locks()
                || session.held.any())
    }

    /// Whether the client can go elsewhere with its next request and miss nothing but what a new connection says anyway.
    /// Not while it says that: libraries give up a command after the second connection that ends before it was sent.
    pub(in crate::session) fn is_between_commands(&self) -> bool {
        matches!(self.gate, RequestGate::Open)
            && self.delimiter.is_between_requests()
            && self.is_settled()
            && self.contents.is_at_rest(&self.mode)
            && self.transaction.is_none()
            && self.last_request == LastRequest::Command
    }

    /// The connection to the upstream has ended, or is of no use any more, and the client's ends with it.
    pub(in crate::session) fn lose(&mut self) -> RelayEvent {
        let has_said_quit = self.mode.state() == ConnectionState::Closing;
        if self.leaving.is_none() && !has_said_quit {
            tracing::debug!("the upstream has ended the connection");
            self.upstreams.note_loss();
        }
        // Who ends its own half of the connection after ours has run what it ever will.
        let has_left = self.has_own_line() && self.leaving.is_some();
        let in_doubt = !has_left && !self.has_run_all();
        self.replies.end();
        self.connection = UpstreamConnection::Lost { in_doubt };
        self.gate = RequestGate::Open;
        self.deadline = None;
        self.send_len = 0;
        self.own_requests = BytesMut::new();
        RelayEvent::Lost { said_goodbye: has_said_quit && !self.expects_replies() }
    }

    /// Ends our half of the connection once a client that has ended its own has got its replies.
    pub(in crate::session) fn end_behind(&mut self, client: &mut ClientStream, in_flight: usize) {
        if client.stage != ClientStage::Ended || self.leaving.is_some() {
            return;
        }
        // What waits behind a command that blocks is not run when its client has ended, as no server would run it.
        let is_gate_hopeless =
            matches!(self.gate, RequestGate::Open | RequestGate::Resetting) && self.mode.is_blocked();
        let is_done = (client.needs_input || is_gate_hopeless)
            && in_flight == 0
            && !self.has_unsent()
            && (is_gate_hopeless || self.is_gate_idle());
        if self.is_open() && is_done && !self.wants_last_barrier() && (self.has_answered() || self.mode.is_blocked()) {
            client.discard_input();
            self.leave();
        }
    }

    /// The server is the upstream no more. A client that has nothing there loses only its line at first, and may do without.
    pub(super) fn retire(&mut self) {
        if !self.has_own_line() && self.is_quiet() {
            self.close_line();
        } else {
            self.lines.detach();
            self.leave();
        }
    }

    /// Ends our half of the connection: the upstream says what it still has to say, and ends its own.
    pub(super) fn leave(&mut self) {
        if let UpstreamConnection::Open(line) = &mut self.connection {
            // If it fails, the connection is gone, which the next read shows.
            let _ = line.shutdown_write();
            self.leaving = Some(Instant::now() + LINGERING_CLOSE);
        }
    }

    /// Whether all has been answered that ever will be.
    fn has_answered(&self) -> bool {
        // A request of which the rest will never come is never answered.
        let expects_replies =
            if self.delimiter.is_between_requests() { self.expects_replies() } else { self.mode.expects_before_last() };
        // With a lost count this would wait for ever, unless a barrier has found it again.
        !expects_replies
            || self.is_cut_short()
            || self.mode.has_lost_count()
            || self.mode.state() == ConnectionState::Raw
    }

    /// Whether a client of which no further request is taken can be closed, and loses nothing by it.
    pub(in crate::session) fn may_close(&self) -> bool {
        self.has_answered() && self.is_gate_idle()
    }

    /// Where replies cannot be counted, a barrier shows that all has been run: some servers drop what they have not. Returns
    /// whether it has to be waited for.
    fn wants_last_barrier(&mut self) -> bool {
        let is_over = match self.last_barrier {
            LastBarrier::GivenUp => true,
            LastBarrier::Sent => !self.is_answer_late(),
            LastBarrier::NotNeeded | LastBarrier::Awaited => false,
        };
        if is_over || !self.mode.has_lost_count() || self.mode.is_blocked() || !self.delimiter.is_between_requests() {
            return false;
        }
        if self.last_barrier != LastBarrier::Sent {
            match self.mode.can_be_asked() {
                Some(true) => self.ask_before_end(),
                Some(false) => return false,
                None => self.last_barrier = LastBarrier::Awaited,
            }
        }
        self.deadline.get_or_insert_with(|| self.upstreams.answer_deadline());
        true
    }

    /// Whether a client whose stream has ended has nothing more to expect from the upstream.
    pub(in crate::session) fn is_finished(&self) -> bool {
        matches!(self.connection, UpstreamConnection::Closed | UpstreamConnection::Lost { .. })
            && self.is_gate_idle()
            && !self.has_deliverable()
    }

    /// Whether a lock is to be released as soon as the upstream has answered, or was silent for too long. So it is for a client
    /// that is gone by then.
    pub(in crate::session) fn holds_release(&self) -> bool {
        use LockCommand::{Rmunlock, Runlock};
        let RequestGate::Asking(OwnQuestion::Barrier { pending: Route::Lock(command), .. }) = &self.gate else {
            return false;
        };
        matches!(command, Runlock(_) | Rmunlock(_))
    }

    /// Whether no command of ours waits at the gate that has come whole.
    fn is_gate_idle(&self) -> bool {
        matches!(self.gate, RequestGate::Open | RequestGate::Reading(_) | RequestGate::Skipping)
    }

    /// The client is gone: what it had sent is sent on, and run, before the connection is closed. Returns whether that is
    /// certain.
    pub(in crate::session) async fn finish(mut self: Box<Self>, mut rest: BytesMut) -> bool {
        rest.truncate(self.send_len);
        if !self.is_open() {
            return self.has_run_all();
        }
        // A server that takes longer is left with what it has.
        timeout(LINGERING_CLOSE, self.drain(rest)).await.unwrap_or(false)
    }

    /// Returns whether the server has ended the connection in order, behind all expected replies: it has run what was
    /// sent.
    async fn drain(&mut self, mut rest: BytesMut) -> bool {
        let UpstreamConnection::Open(line) = &mut self.connection else { return true };
        let mut ended = false;
        loop {
            while let Ok(count @ 1..) = line.try_write(&rest) {
                rest.advance(count);
            }
            let expects_replies =
                self.mode.expects_reply() && !self.mode.is_blocked() && self.mode.state() != ConnectionState::Raw;
            if rest.is_empty() && !expects_replies && !ended {
                ended = true;
                if line.shutdown_write().is_err() {
                    return false;
                }
            }
            // What it says does not matter any more, only that it was said.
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
                        if rest.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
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

// Ending commands that block upstream, when their clients are to be closed.
//
// A command that waits for a list to fill may be served at any moment. Closing its connection could lose what it was
// given just then. `CLIENT UNBLOCK` cannot: either the command ends with nothing, or its reply is on its way.

/// Ends the commands of all clients, over connections that they share: when thousands are to be closed in one moment, nobody
/// waits for the answer to another.
#[derive(Debug, Default)]
pub(in crate::session) struct Unblocker {
    /// The log says once why the upstream ends nothing.
    has_warned: AtomicBool,
}

impl Unblocker {
    /// Asks the upstream to end what the connection of this number waits for. Returns whether it can do that at all.
    async fn unblock(&self, upstreams: Arc<Upstreams>, id: u64) -> bool {
        let Ok(Opened { line, .. }) = upstreams.share(ConnectOptions::default()).await else { return false };
        let mut server = Conversation::new(line, READ_AHEAD_BYTES, 1);
        match server.ask(&[b"CLIENT", b"UNBLOCK", id.to_string().as_bytes()]).await {
            Ok(Answer::Integer(_)) => true,
            Ok(Answer::Error(answer)) => {
                if !self.has_warned.swap(true, Ordering::Relaxed) {
                    let answer = printable(&answer, REASON_BYTES);
                    tracing::warn!(
                        answer,
                        "the upstream does not end commands that block: their clients are closed, and what one pops just then may be lost"
                    );
                }
                false
            }
            Ok(_) | Err(_) => false,
        }
    }
}

impl UpstreamRelay {
    /// The client is to be closed, and waits for a command that may block for ever: has it ended.
    pub(in crate::session) fn unblock(&mut self, unblocker: &Arc<Unblocker>) {
        if !self.mode.is_blocked() || self.unblocking.is_some() || self.leaving.is_some() || self.has_unsent() {
            return;
        }
        let id = self.client_id;
        let (unblocker, upstreams) = (Arc::clone(unblocker), Arc::clone(&self.upstreams));
        self.unblocking = Some(Box::pin(async move {
            let ClientId::Known(id) = id else { return false };
            let can_be_ended = timeout(LINGERING_CLOSE, unblocker.unblock(upstreams, id)).await.unwrap_or(false);
            if can_be_ended {
                // Its reply is on its way. If another command blocks then, or it had not begun to, that is asked for next.
                sleep(UNBLOCK_AGAIN).await;
            }
            can_be_ended
        }));
    }
}
