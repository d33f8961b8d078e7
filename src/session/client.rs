//! The client's side of a session: its socket, what has come from it, and how far its connection's life has come.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;

use bytes::BytesMut;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits::{LEFTOVER_BYTES, RETAINED_BUFFER_BYTES, SPARE_BUFFERS};
use crate::net::{Socket, is_temporary};
use crate::protocol::{ProtocolError, Request, RequestDecoder, RequestLimits};

/// How far a connection's life has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientStage {
    /// Requests are read and run.
    Open,
    /// The client's stream has ended: what it sent before is run and answered.
    Ended,
    /// Nothing more is run; pending replies are completed and written.
    Stopped,
    /// Nothing can be written any more; what has begun is completed.
    Broken,
}

/// A client's socket, with the input that has not been used yet.
pub(super) struct ClientStream {
    pub(super) socket: Socket,
    pub(super) stage: ClientStage,
    /// What has come and has not been used.
    pub(super) input: BytesMut,
    /// All of `input` has been looked at, and nothing can be done with it before more has come.
    pub(super) needs_input: bool,
    /// No further request is taken, and the connection is closed when those that were taken have been answered.
    pub(super) is_closing: bool,
    has_spoken: bool,
    decoder: RequestDecoder,
}

impl ClientStream {
    pub(super) fn new(socket: Socket) -> Self {
        Self {
            socket,
            stage: ClientStage::Open,
            input: BytesMut::new(),
            needs_input: true,
            is_closing: false,
            has_spoken: false,
            decoder: RequestDecoder::default(),
        }
    }

    /// Whether requests are still run.
    pub(super) fn runs_requests(&self) -> bool {
        matches!(self.stage, ClientStage::Open | ClientStage::Ended)
    }

    /// Makes room for what is to be read, in memory that is lent.
    pub(super) fn make_room(&mut self, bytes: usize) {
        make_room(&mut self.input, bytes);
    }

    /// Reads what has come; 0 at the stream's end, `None` when nothing has.
    pub(super) fn read(&mut self) -> io::Result<Option<usize>> {
        match self.socket.try_read(&mut self.input) {
            Ok(count) => Ok(Some(count)),
            Err(error) if is_temporary(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether what has just been read are its first bytes, and begin a handshake of TLS.
    pub(super) fn begins_tls(&mut self) -> bool {
        !std::mem::replace(&mut self.has_spoken, true) && self.input.starts_with(&[0x16, 0x03])
    }

    /// Takes the request at the front of the input, if it has come whole.
    pub(super) fn next_request(&mut self, limits: &RequestLimits) -> Result<Option<Request>, ProtocolError> {
        if self.input.is_empty() { Ok(None) } else { self.decoder.decode(&mut self.input, limits) }
    }

    /// Writes as much as the system takes; nothing when it takes nothing now.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.socket.try_write(bytes) {
            Err(error) if is_temporary(&error) => Ok(0),
            written => written,
        }
    }

    /// Writes the last bytes, behind which the stream ends: the client finds both at once, if all are taken.
    pub(super) fn write_and_end(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.socket.write_and_end(bytes) {
            Err(error) if is_temporary(&error) => Ok(0),
            written => written,
        }
    }

    /// Whether the client has asked for nothing more, as far as the system has said.
    pub(super) fn is_between_requests(&self) -> bool {
        self.stage == ClientStage::Open && self.input.is_empty() && !self.socket.is_readable()
    }

    /// Throws away what has come.
    pub(super) fn discard_input(&mut self) {
        self.input.clear();
        self.needs_input = true;
    }

    /// Gives back the memory of an input in which nothing is left.
    pub(super) fn rest(&mut self) {
        give_back(&mut self.input);
    }
}

/// The one timer of a client. Whatever has a time limit keeps an instant, and the session sleeps until the first of them.
#[derive(Default)]
pub(super) struct ClientTimer(Option<Pin<Box<Sleep>>>);

impl ClientTimer {
    /// Sets it, or gives its memory back: most clients have no limit most of the time.
    pub(super) fn set(&mut self, due: Option<Instant>) {
        match (due, &mut self.0) {
            (None, _) => self.0 = None,
            (Some(due), None) => self.0 = Some(Box::pin(sleep_until(due))),
            (Some(due), Some(sleep)) if sleep.deadline() != due => sleep.as_mut().reset(due),
            (Some(_), Some(_)) => {}
        }
    }

    /// Waits until the time has come; for ever where none is set. Safe to cancel.
    pub(super) fn elapsed(&mut self) -> impl Future<Output = ()> {
        poll_fn(|context| self.0.as_mut().map_or(Poll::Pending, |sleep| sleep.as_mut().poll(context)))
    }
}

/// The earlier of two times, where there are any.
pub(super) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

// Read buffers that are lent, not owned.
//
// Most clients are idle most of the time, and what a busy one sends is passed on as soon as it has come. So a connection
// borrows a buffer when there is something to read and gives it back when nothing is left in it; a worker thread needs
// as few as two, whatever the number of its clients.

thread_local! {
    static SPARE: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Makes room for `bytes` more, in a spare buffer where `buffer` has none.
pub(super) fn make_room(buffer: &mut BytesMut, bytes: usize) {
    if buffer.len() <= LEFTOVER_BYTES
        && buffer.capacity() - buffer.len() < bytes
        && let Some(mut spare) = SPARE.with_borrow_mut(Vec::pop)
    {
        spare.extend_from_slice(buffer);
        *buffer = spare;
    }
    buffer.reserve(bytes);
}

/// Takes the memory of a buffer in which nothing is left, or so little that it fits a small one.
pub(super) fn give_back(buffer: &mut BytesMut) {
    let is_large = buffer.capacity() > 4 * LEFTOVER_BYTES;
    if !buffer.is_empty() && (buffer.len() > LEFTOVER_BYTES || !is_large) {
        return;
    }
    let left = BytesMut::from(&buffer[..]);
    let mut buffer = std::mem::replace(buffer, left);
    buffer.clear();
    SPARE.with_borrow_mut(|spare| {
        if spare.len() < SPARE_BUFFERS && buffer.capacity() > 0 && buffer.capacity() <= RETAINED_BUFFER_BYTES {
            spare.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn memory_goes_from_one_connection_to_the_next() {
        let (mut first, mut second) = (BytesMut::new(), BytesMut::new());
        make_room(&mut first, 1_000);
        first.extend_from_slice(b"request");
        let memory = first.as_ptr();
        give_back(&mut first);
        assert_eq!(&first[..], b"request", "what is left is not given away");
        first.advance(7);
        give_back(&mut first);
        assert_eq!(first.capacity(), 0);
        make_room(&mut second, 1_000);
        assert_eq!(second.as_ptr(), memory);
    }

    #[test]
    fn a_request_that_waits_needs_no_more_room_than_it_has_bytes() {
        let (mut first, mut second) = (BytesMut::new(), BytesMut::new());
        make_room(&mut first, 100_000);
        first.extend_from_slice(b"request");
        let memory = first.as_ptr();
        give_back(&mut first);
        assert!(first.capacity() < 100 && &first[..] == b"request");
        make_room(&mut second, 100_000);
        assert_eq!(second.as_ptr(), memory);
        give_back(&mut second);
        make_room(&mut first, 90_000);
        assert!(first.as_ptr() == memory && &first[..] == b"request");
    }
}
