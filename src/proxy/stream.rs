//! A client connection as a stream: its socket, input buffer, lifecycle stage and timer.
//!
//! Read buffers come from a thread-local pool. Most clients are idle most of the time, and a busy client's input is
//! forwarded as soon as it arrives. So a connection borrows a buffer when there is something to read and returns it
//! when it is empty, and a worker thread can need as few as two buffers however many clients it serves.

mod arrivals;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;

use bytes::BytesMut;
use redlock_core::lock::Moment;
use redlock_net::{Socket, is_temporary};
use redlock_resp::{ProtocolError, Request, RequestDecoder, RequestLimits};
use tokio::time::{Instant, Sleep, sleep_until};

use self::arrivals::Arrivals;
use crate::limits::{LEFTOVER_BYTES, RETAINED_BUFFER_BYTES, SPARE_BUFFERS};

/// The lifecycle stage of a client connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientStage {
    /// The client's connection is open, and its requests are read and run.
    Open,
    /// The client has sent EOF. The requests before it are still run and answered.
    Ended,
    /// The proxy is closing the client's connection, for example after `QUIT`: no more requests are run, but pending
    /// replies are completed and written.
    Stopped,
    /// The client's connection has failed, so nothing can be written to it any more. Commands that have started run to
    /// completion.
    Broken,
}

/// The state of the bytes that test whether a client is still there after its EOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    Unsent,
    /// One or two bytes have been sent, and the next write must skip them.
    Ahead(u8, Option<u8>),
    Done,
}

/// A client's socket and its buffered input.
pub(crate) struct ClientStream {
    pub(crate) socket: Socket,
    pub(crate) stage: ClientStage,
    /// Bytes that have been received and not yet consumed.
    pub(crate) input: BytesMut,
    /// `None` unless locks are adopted.
    pub(crate) arrivals: Option<Box<Arrivals>>,
    /// Whether all of the client's buffered input has been examined, so that no progress is possible until more
    /// arrives.
    pub(crate) needs_input: bool,
    /// Whether the client's drain deadline has passed. No further requests are then accepted, and the connection is
    /// closed once the accepted ones have been answered.
    pub(crate) is_closing: bool,
    has_received: bool,
    probe: Probe,
    decoder: RequestDecoder,
}

impl ClientStream {
    pub(crate) fn new(socket: Socket, arrivals: Option<Box<Arrivals>>) -> Self {
        Self {
            socket,
            stage: ClientStage::Open,
            input: BytesMut::new(),
            arrivals,
            needs_input: true,
            is_closing: false,
            has_received: false,
            probe: Probe::Unsent,
            decoder: RequestDecoder::default(),
        }
    }

    /// Whether the session still runs the client's requests: the connection has not failed, and the proxy has not begun
    /// to close it.
    pub(crate) fn runs_requests(&self) -> bool {
        matches!(self.stage, ClientStage::Open | ClientStage::Ended)
    }

    /// Reserves space in the input buffer, borrowing a pooled buffer if necessary.
    pub(crate) fn reserve_buffer(&mut self, bytes: usize) {
        reserve_buffer(&mut self.input, bytes);
    }

    /// Reads into the input buffer. Returns the byte count (0 at EOF), or `None` if the read would block.
    pub(crate) fn read(&mut self) -> io::Result<Option<usize>> {
        match self.socket.try_read(&mut self.input) {
            Ok(count) => Ok(Some(count)),
            Err(error) if is_temporary(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Accounts for the `count` bytes just read.
    pub(crate) fn note_read(&mut self, count: usize, now: Moment) {
        if let Some(arrivals) = &mut self.arrivals {
            let waiting = if self.needs_input { 0 } else { self.input.len() - count };
            arrivals.note_read(count, waiting, now);
        }
        self.needs_input = false;
    }

    /// Returns when the request that was just decoded reached the proxy.
    pub(crate) fn arrival(&self) -> Option<Moment> {
        self.arrivals.as_ref()?.of_request(self.input.len())
    }

    /// Whether the bytes just read are the first on this connection and start a TLS handshake.
    pub(crate) fn begins_tls(&mut self) -> bool {
        !std::mem::replace(&mut self.has_received, true) && self.input.starts_with(&[0x16, 0x03])
    }

    /// Decodes and removes the first request in the input. Returns `None` if it is incomplete.
    pub(crate) fn next_request(&mut self, limits: &RequestLimits) -> Result<Option<Request>, ProtocolError> {
        if self.input.is_empty() { Ok(None) } else { self.decoder.decode(&mut self.input, limits) }
    }

    /// Writes as many bytes as the socket accepts. Returns 0 if the write would block.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_with(bytes, Socket::try_write)
    }

    /// Writes the final bytes and shuts down the write half. If all are accepted, the client receives them together
    /// with EOF.
    pub(crate) fn write_and_end(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_with(bytes, Socket::write_and_end)
    }

    /// Writes one of at most two bytes with which the next write must begin. Returns whether the socket has accepted it.
    pub(crate) fn write_ahead(&mut self, byte: u8) -> io::Result<bool> {
        let earlier = std::mem::replace(&mut self.probe, Probe::Done);
        let is_written = self.write(&[byte])? == 1;
        self.probe = match earlier {
            Probe::Ahead(first, _) => Probe::Ahead(first, is_written.then_some(byte)),
            _ if is_written => Probe::Ahead(byte, None),
            _ => Probe::Done,
        };
        Ok(is_written)
    }

    pub(crate) fn is_probed(&self) -> bool {
        self.probe != Probe::Unsent
    }

    fn write_with(
        &mut self,
        bytes: &[u8],
        write: impl FnOnce(&mut Socket, &[u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut unsent = bytes;
        if let Probe::Ahead(first, second) = self.probe {
            self.probe = Probe::Done;
            // A grant that has expired meanwhile has become an error reply.
            let rest = bytes.strip_prefix(&[first]).and_then(|rest| rest.strip_prefix(second.as_slice()));
            unsent = rest.ok_or_else(|| io::Error::other("a partly written reply has changed"))?;
        }

        let skipped = bytes.len() - unsent.len();
        match write(&mut self.socket, unsent) {
            Err(error) if is_temporary(&error) => Ok(skipped),
            written => written.map(|count| skipped + count),
        }
    }

    /// Whether no further request is buffered or, judging by the socket's readiness, waiting to be read.
    pub(crate) fn is_between_requests(&self) -> bool {
        self.stage == ClientStage::Open && self.input.is_empty() && !self.socket.is_readable()
    }

    /// Discards the buffered input.
    pub(crate) fn discard_input(&mut self) {
        self.input.clear();
        self.needs_input = true;
    }

    /// Returns the input buffer to the pool if it is empty or nearly so.
    pub(crate) fn release_buffers(&mut self) {
        recycle_buffer(&mut self.input);
    }
}

/// The single timer that serves all timeouts of one client connection. It is set to the earliest of their deadlines.
#[derive(Default)]
pub(crate) struct ClientTimer(Option<Pin<Box<Sleep>>>);

impl ClientTimer {
    /// Sets the deadline. `None` frees the timer's memory, since most clients have no deadline most of the time.
    pub(crate) fn set(&mut self, due: Option<Instant>) {
        match (due, &mut self.0) {
            (None, _) => self.0 = None,
            (Some(due), None) => self.0 = Some(Box::pin(sleep_until(due))),
            (Some(due), Some(sleep)) if sleep.deadline() != due => sleep.as_mut().reset(due),
            (Some(_), Some(_)) => {}
        }
    }

    /// Waits until the deadline, or forever if none is set. Cancel safe.
    pub(crate) fn elapsed(&mut self) -> impl Future<Output = ()> {
        poll_fn(|context| self.0.as_mut().map_or(Poll::Pending, |sleep| sleep.as_mut().poll(context)))
    }
}

/// Returns the earlier of two optional deadlines.
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

thread_local! {
    static SPARE: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Reserves `bytes` of additional capacity in `buffer`. If it lacks that capacity and is nearly empty, first swaps it
/// for a buffer from the thread's pool, copying its contents.
pub(crate) fn reserve_buffer(buffer: &mut BytesMut, bytes: usize) {
    if buffer.len() <= LEFTOVER_BYTES
        && buffer.capacity() - buffer.len() < bytes
        && let Some(mut spare) = SPARE.with_borrow_mut(Vec::pop)
    {
        spare.extend_from_slice(buffer);
        *buffer = spare;
    }
    buffer.reserve(bytes);
}

/// Gives the allocation of `buffer` back to the thread's pool if the buffer is empty or nearly so. Any remaining bytes
/// are kept in a small new allocation.
#[inline]
pub(crate) fn recycle_buffer(buffer: &mut BytesMut) {
    // Most turns of a session find the buffer recycled already.
    if buffer.capacity() == 0 {
        return;
    }
    let is_large = buffer.capacity() > 4 * LEFTOVER_BYTES;
    if !buffer.is_empty() && (buffer.len() > LEFTOVER_BYTES || !is_large) {
        return;
    }

    let left = if buffer.is_empty() { BytesMut::new() } else { BytesMut::from(&buffer[..]) };
    let mut buffer = std::mem::replace(buffer, left);
    buffer.clear();
    SPARE.with_borrow_mut(|spare| {
        if spare.len() < SPARE_BUFFERS && buffer.capacity() <= RETAINED_BUFFER_BYTES {
            spare.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests;
