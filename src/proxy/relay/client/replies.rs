//! The reply path of the relay. Upstream replies are inspected only as far as needed to keep their order and track the
//! connection's mode.
//!
//! A reply is forwarded only when it is complete, unless it exceeds the buffer. An upstream that dies therefore leaves
//! no truncated reply of ordinary size, and a 500 MB value still streams.

use std::io;

use bytes::{Buf, BytesMut};
use redlock_net::{Transport, is_temporary};
use redlock_resp::{ReplyError, ReplyScanner};

use super::barrier::BackgroundRequest;
use super::{InternalRequest, RelayEvent, RequestGate, SessionView, UpstreamConnection, UpstreamRelay};
use crate::limits::{MERGED_REPLY_BYTES, OUTPUT_CHUNK_BYTES};
use crate::relay::Line;
use crate::relay::client::mode::{ConnectionState, Disposition, ReplyPreview};
use crate::stream;
use crate::stream::ClientStream;

/// The result of polling the upstream connection for input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Received {
    /// No new data has arrived from the upstream.
    Nothing,
    /// Nothing was read from the upstream, because the reply buffer is full. An incomplete reply may have to be
    /// streamed to the client to make space.
    Full,
    /// New bytes have been read from the upstream. They may contain complete replies.
    Bytes,
    /// The upstream connection has ended. The buffer may still hold some of its replies.
    End,
}

impl UpstreamRelay {
    /// Writes pending requests until the upstream connection would block.
    pub(crate) fn send(&mut self, client: &mut ClientStream, session: &SessionView<'_>) {
        let uncounted = std::mem::take(&mut self.uncounted);
        if uncounted > 0 {
            session.counters.relay_commands.add(uncounted);
        }
        if self.try_send(client, session).is_err() {
            // Keep the connection: replies that the upstream sent earlier may still be readable.
            tracing::debug!("cannot write to the upstream");
            if self.send_len > 0 {
                client.input.clear();
            }
            self.send_len = 0;
            self.internal_requests = BytesMut::new();
        }
    }

    fn try_send(&mut self, client: &mut ClientStream, session: &SessionView<'_>) -> io::Result<()> {
        let UpstreamConnection::Open(line) = &mut self.connection else { return Ok(()) };
        if self.send_len > 0 && self.lines.must_yield(&self.upstreams) {
            return Ok(());
        }
        while self.send_len > 0 || !self.internal_requests.is_empty() {
            let is_relayed = self.send_len > 0;
            let bytes = if is_relayed { client.input.get(..self.send_len) } else { Some(&self.internal_requests[..]) };
            match line.try_write(bytes.unwrap_or_default()) {
                Ok(count) => {
                    session.counters.relay_bytes_out.add(count as u64);
                    if is_relayed {
                        self.lines.has_written(line);
                        client.input.advance(count);
                        self.send_len -= count;
                        self.recheck_gate |= self.send_len == 0;
                    } else {
                        self.internal_requests.advance(count);
                        self.recheck_gate |= self.internal_requests.is_empty();
                    }
                }
                Err(error) if is_temporary(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads from the upstream into the reply buffer, which [`next_event`](Self::next_event) then processes.
    pub(crate) fn receive(&mut self, client: &ClientStream, session: &SessionView<'_>) -> Received {
        if self.must_abandon() {
            return Received::End;
        }
        let limit = session.limits.buffer_bytes;
        let follows_failover = self.can_follow_failover() && self.lines.is_retired();
        match &mut self.connection {
            UpstreamConnection::Open(line) if line.has_overflowed() => Received::End,
            UpstreamConnection::Open(_) if follows_failover => Received::End,
            UpstreamConnection::Closed if self.lines.is_retired() => Received::End,
            UpstreamConnection::Open(_) if self.replies.len() >= limit => Received::Full,
            UpstreamConnection::Open(line) if !line.is_readable() => Received::Nothing,
            UpstreamConnection::Open(line) => match self.replies.read_from(line, limit) {
                Ok(0) => Received::End,
                Ok(count) => {
                    session.counters.relay_bytes_in.add(count as u64);
                    // With the buffer full, a request that waits for replies may proceed if the client is not reading
                    // them.
                    self.recheck_gate |= self.replies.len() >= limit;
                    Received::Bytes
                }
                Err(error) if is_temporary(&error) => Received::Nothing,
                Err(error) => {
                    tracing::debug!(%error, "the connection to the upstream has failed");
                    Received::End
                }
            },
            UpstreamConnection::Lost { .. } if client.runs_requests() => Received::End,
            UpstreamConnection::Lost { .. } | UpstreamConnection::Closed | UpstreamConnection::Opening(_) => {
                Received::Nothing
            }
        }
    }

    /// Returns whether the upstream has run a `RESET` since the last call, and if so forgets the client's credentials
    /// and database. Returns `false` if later requests are being held back for that `RESET`, because `await_reset` then
    /// handles it.
    pub(crate) fn take_reset(&mut self) -> bool {
        let was_reset = !matches!(self.gate, RequestGate::Resetting) && self.mode.take_reset();
        if was_reset {
            self.client_state.reset();
        }
        was_reset
    }

    /// Processes buffered replies until one needs action from the session, and returns that event.
    pub(crate) fn next_event(&mut self, session: &SessionView<'_>) -> Option<RelayEvent> {
        loop {
            if self.mode.state() == ConnectionState::Raw {
                if self.mode.is_syncing() {
                    self.mode.sync_answered(*self.replies.unfinished().first()?);
                    self.recheck_gate = true;
                    continue;
                }
                self.deliver_raw();
                return None;
            }
            match self.replies.next_end() {
                Ok(None) => break,
                Ok(Some(kind)) => {
                    self.recheck_gate = true;
                    if let Some(event) = self.take_reply(session, kind) {
                        return Some(event);
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot parse the upstream's reply: forwarding raw bytes");
                    self.mode.enter_raw_mode();
                    if self.is_gate_closed() {
                        return Some(self.lose());
                    }
                }
            }
        }
        self.flush_partial_reply(session)
    }

    /// Passes all bytes from the upstream on to the client without matching them to requests, as is done after
    /// `MONITOR` or malformed data. Only `MONITOR` lines about the proxy's own commands are removed.
    fn deliver_raw(&mut self) {
        if let Some(filter) = &mut self.monitor_filter
            && self.mode.is_monitoring()
            && self.replies.deliver_except(|reply| filter.hides(reply)).is_ok()
        {
            return;
        }
        // Reply boundaries are unknown from here on.
        self.monitor_filter = None;
        self.replies.deliver_all();
    }

    /// Handles a complete upstream reply with the type byte `kind`: queues it for the client, or consumes it if it
    /// answers one of the proxy's own requests. Returns an event if the session must act.
    fn take_reply(&mut self, session: &SessionView<'_>, kind: u8) -> Option<RelayEvent> {
        if self.is_cut_short && self.is_interruption() {
            self.mode.answered(ReplyPreview { kind, bytes: self.replies.last_reply() });
            self.replies.take_last();
            return Some(RelayEvent::Close);
        }

        self.client_state.answered(kind);
        if kind != b'>' {
            self.upstream_auth.answered(kind);
            self.selected = self.selected_before.take().filter(|_| kind == b'-').or(self.selected);
        }

        let is_for_client = kind != b'>' && self.background_requests.is_empty();
        if let Some(interceptor) = self.interceptor.as_mut().filter(|_| is_for_client) {
            interceptor.on_reply(self.replies.last_reply());
        }
        if kind == b'-'
            && is_readonly(self.replies.last_reply())
            && let UpstreamConnection::Open(line) = &self.connection
        {
            self.lines.on_readonly(line);
            if self.upstreams.follows_primary() && is_for_client {
                // The write was not executed. A client gives up on this error, but after a disconnect it retries and
                // reaches the new primary.
                self.replies.take_last();
                return Some(self.lose());
            }
        }

        // The upstream is making progress. The deadline is set again if more replies are awaited.
        if !matches!(self.gate, RequestGate::AwaitingReply(_)) {
            self.deadline = None;
        }

        // Recognise a barrier's nonce at any position, even if fewer replies preceded it than were counted.
        let has_barrier = matches!(self.gate, RequestGate::AwaitingReply(InternalRequest::Barrier { .. }))
            || !self.background_requests.is_empty();
        if kind != b'>' && !has_barrier && self.mode.expects_plain_reply() {
            self.mode.answered_unparsed();
            self.replies.deliver_last();
            return None;
        }

        let bytes = self.replies.last_reply();
        let is_late = |background: &BackgroundRequest| matches!(background, BackgroundRequest::Barrier(nonce) if is_echo(bytes, nonce));
        if let Some(index) = self.background_requests.iter().position(is_late) {
            self.mode.passed_barrier();
            self.background_requests.drain(..=index);
            self.replies.take_last();
            return None;
        }

        let is_nonce_echoed = match &self.gate {
            RequestGate::AwaitingReply(InternalRequest::Barrier { nonce, .. }) => is_echo(bytes, nonce),
            _ => false,
        };
        let was_closing = self.has_sent_quit();
        if is_nonce_echoed {
            self.mode.passed_barrier();
            self.background_requests.clear();
        } else if self.mode.answered(ReplyPreview { kind, bytes }) == Disposition::Deliver {
            self.replies.deliver_last();
            // Close right after the reply to QUIT: a client that saw no EOF would send its next command in vain.
            return (kind == b'+' && !was_closing && self.has_sent_quit()).then(|| self.lose());
        }

        let answer = self.replies.take_last();
        if let Some(background) = self.background_requests.pop_front() {
            self.on_background_reply(background, &answer);
            return None;
        }
        self.answered(session, answer, is_nonce_echoed)
    }

    /// Handles an incomplete upstream reply that fills the buffer or may never be complete. A reply for the client is
    /// streamed to it. A reply to one of the proxy's own requests is moved to a separate buffer, and if it exceeds the
    /// size limit there, the event that closes the connection is returned.
    pub(crate) fn flush_partial_reply(&mut self, session: &SessionView<'_>) -> Option<RelayEvent> {
        let unfinished = self.replies.unfinished();
        let has_capacity = self.replies.len() < session.limits.buffer_bytes;
        if unfinished.is_empty() || (has_capacity && !self.mode.may_stay_unfinished()) {
            return None;
        }

        if self.replies.is_streaming() {
            // Whichever reply is expected next, these bytes continue the one that is being streamed.
            self.replies.stream_unfinished();
        } else if self.mode.expects_answer() && unfinished.first() != Some(&b'>') {
            if self.replies.capture_unfinished() > MERGED_REPLY_BYTES {
                let client = session.connection.client().named();
                tracing::warn!(client, "the upstream's reply to COMMAND is too long");
                return Some(self.lose());
            }
        } else if !session.has_replies {
            // The reply will not fit, so stream it. Nothing else may be written to the client until it ends.
            self.replies.stream_unfinished();
        }
        None
    }

    /// The replies that may be written to the client now.
    pub(crate) fn deliverable(&self) -> &[u8] {
        self.replies.deliverable()
    }

    /// Whether any reply bytes may be written to the client now.
    pub(crate) fn has_deliverable(&self) -> bool {
        self.replies.has_deliverable()
    }

    /// Records that the first `count` bytes of the upstream's buffered replies have been written to the client.
    pub(crate) fn delivered(&mut self, count: usize) {
        self.replies.delivered(count);
    }

    /// Whether a reply is being streamed in parts, which must not be interleaved with other output.
    pub(crate) fn is_streaming(&self) -> bool {
        self.replies.is_streaming()
    }
}

/// Whether this is a replica's `READONLY` error. Redis 6.2 and Dragonfly wrap it in a script error if a script caused
/// it.
fn is_readonly(error: &[u8]) -> bool {
    let wrapped = b" -READONLY ";
    error.starts_with(b"-READONLY")
        || (error.starts_with(b"-ERR Error running script") && error.windows(wrapped.len()).any(|part| part == wrapped))
}

/// Whether this is the reply to an `ECHO` of `text`.
fn is_echo(reply: &[u8], text: &[u8]) -> bool {
    reply.strip_prefix(b"$40\r\n").and_then(|rest| rest.strip_suffix(b"\r\n")) == Some(text)
}

/// Bytes received from the upstream and not yet written to the client.
///
/// Replies are delimited in place, and an offset marks how much may be written, so nothing is copied. Replies to the
/// proxy's own commands are removed. A reply that is longer than the buffer is streamed in parts.
#[derive(Debug)]
pub(super) struct ReplyBuffer {
    bytes: BytesMut,
    /// Number of bytes at the front of the buffer of upstream replies that may be written to the client.
    deliverable_len: usize,
    /// Number of bytes at the front of the buffer of upstream replies that have been scanned for reply boundaries.
    scanned_len: usize,
    /// Whether the current upstream reply is too long to buffer, and is being passed on to the client as it arrives.
    streaming_reply: bool,
    scanner: ReplyScanner,
    /// The part received so far of a long reply to one of the proxy's own commands.
    captured: BytesMut,
}

impl ReplyBuffer {
    pub(super) fn new(reply_nesting: usize) -> Self {
        Self {
            bytes: BytesMut::new(),
            deliverable_len: 0,
            scanned_len: 0,
            streaming_reply: false,
            scanner: ReplyScanner::new(reply_nesting),
            captured: BytesMut::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Reads from the upstream. Returns the byte count, which is 0 at EOF.
    pub(super) fn read_from(&mut self, line: &mut Line, limit: usize) -> io::Result<usize> {
        stream::reserve_buffer(&mut self.bytes, OUTPUT_CHUNK_BYTES.min(limit));
        line.try_read(&mut self.bytes)
    }

    /// Scans for the end of the next reply. Returns the reply's type byte if it is complete.
    pub(super) fn next_end(&mut self) -> Result<Option<u8>, ReplyError> {
        let rest = self.bytes.get(self.scanned_len..).unwrap_or_default();
        if rest.is_empty() {
            return Ok(None);
        }
        let scan = self.scanner.scan(rest)?;
        self.scanned_len += scan.consumed;
        Ok(scan.ended)
    }

    /// Returns the complete reply that `next_end` found last, or an empty slice if it was too long to buffer.
    pub(super) fn last_reply(&self) -> &[u8] {
        let range = self.deliverable_len..self.scanned_len;
        self.bytes.get(range).filter(|_| !self.streaming_reply).unwrap_or_default()
    }

    /// Marks the complete reply that `next_end` found last as ready to be written to the client.
    pub(super) fn deliver_last(&mut self) {
        self.deliverable_len = self.scanned_len;
        self.streaming_reply = false;
    }

    /// Removes the complete reply that `next_end` found last from the buffer, so that the client does not get it, and
    /// returns it.
    pub(super) fn take_last(&mut self) -> BytesMut {
        let after = self.bytes.split_off(self.scanned_len);
        self.captured.extend_from_slice(self.bytes.get(self.deliverable_len..).unwrap_or_default());
        self.bytes.truncate(self.deliverable_len);
        self.bytes.unsplit(after);
        self.scanned_len = self.deliverable_len;
        self.streaming_reply = false;
        std::mem::take(&mut self.captured)
    }

    /// Marks all buffered bytes as ready to be written to the client, without regard to reply boundaries.
    pub(super) fn deliver_all(&mut self) {
        self.deliverable_len = self.bytes.len();
        self.scanned_len = self.deliverable_len;
    }

    /// Marks the buffered replies as ready to be written to the client, and removes those for which `unwanted` returns
    /// true. An incomplete simple string is held back, since it may turn out to be unwanted. Other incomplete replies
    /// are streamed.
    fn deliver_except(&mut self, mut unwanted: impl FnMut(&[u8]) -> bool) -> Result<(), ReplyError> {
        while self.next_end()?.is_some() {
            if unwanted(self.last_reply()) {
                self.take_last();
            } else {
                self.deliver_last();
            }
        }
        if self.streaming_reply || self.unfinished().first().is_some_and(|kind| *kind != b'+') {
            self.stream_unfinished();
        }
        Ok(())
    }

    /// Returns the buffered part of an incomplete reply.
    pub(super) fn unfinished(&self) -> &[u8] {
        self.bytes.get(self.deliverable_len..).unwrap_or_default()
    }

    /// Starts or continues streaming the incomplete reply to the client.
    pub(super) fn stream_unfinished(&mut self) {
        self.deliverable_len = self.bytes.len();
        self.streaming_reply = true;
    }

    /// Frees space in the reply buffer by moving an incomplete reply to one of the proxy's own commands into a separate
    /// buffer. Returns how many bytes of that reply have been collected there so far.
    pub(super) fn capture_unfinished(&mut self) -> usize {
        self.captured.extend_from_slice(self.bytes.get(self.deliverable_len..).unwrap_or_default());
        self.bytes.truncate(self.deliverable_len);
        self.scanned_len = self.deliverable_len;
        self.captured.len()
    }

    /// Whether a reply is being streamed in parts.
    pub(super) fn is_streaming(&self) -> bool {
        self.streaming_reply
    }

    /// Returns the bytes that may be written to the client now.
    pub(super) fn deliverable(&self) -> &[u8] {
        self.bytes.get(..self.deliverable_len).unwrap_or_default()
    }

    pub(super) fn has_deliverable(&self) -> bool {
        self.deliverable_len > 0
    }

    /// Removes the first `count` bytes from the buffer, because they have been written to the client.
    pub(super) fn delivered(&mut self, count: usize) {
        self.bytes.advance(count);
        self.deliverable_len -= count;
        self.scanned_len -= count;
    }

    /// Handles EOF from the upstream. An incomplete reply is dropped, unless part of it has already been streamed to
    /// the client, in which case the client gets all bytes that were received.
    pub(super) fn end(&mut self) {
        if self.streaming_reply {
            self.deliverable_len = self.bytes.len();
        }
        self.bytes.truncate(self.deliverable_len);
        self.scanned_len = self.deliverable_len;
    }

    /// Prepares the buffer for replies from a new upstream connection. Replies from the previous one that are ready for
    /// the client are kept, and written first.
    pub(super) fn restart(&mut self, reply_nesting: usize) {
        self.end();
        self.scanner = ReplyScanner::new(reply_nesting);
        self.captured = BytesMut::new();
    }

    /// Returns the buffer to the pool if it is empty or nearly so.
    pub(super) fn release_buffers(&mut self) {
        stream::recycle_buffer(&mut self.bytes);
    }

    /// Reads and discards replies that the client will no longer receive. Calls `answered` with the type byte of each,
    /// so that they can be counted. Returns the number of bytes read.
    pub(super) fn read_and_discard(&mut self, line: &mut Line, mut answered: impl FnMut(u8)) -> io::Result<usize> {
        self.bytes.clear();
        self.deliverable_len = 0;
        self.scanned_len = 0;
        let count = self.read_from(line, OUTPUT_CHUNK_BYTES)?;
        while let Ok(Some(kind)) = self.next_end() {
            answered(kind);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
