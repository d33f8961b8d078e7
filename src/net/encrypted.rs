//! TLS over TCP, with the same readiness interface as a plain socket.
//!
//! On a plain socket, bytes reported as written are in the kernel. With TLS they are encrypted first, which cannot be
//! undone, and any ciphertext that the kernel does not accept stays buffered in this process. The caller must be able
//! to detect that, because a lock's validity is computed at the moment its reply is sent.
//!
//! The last byte of a write is therefore reported as written only once all of the ciphertext is in the kernel, and
//! nothing else is encrypted until then. The caller sees an ordinary short write and retries with the remaining byte.
//! In addition, nothing is encrypted unless the socket is writable.

use std::future::poll_fn;
use std::io::{self, BufRead as _, ErrorKind, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::BufMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, Interest, ReadBuf};
use tokio::net::TcpStream;

use crate::tls::{Failure, Side};

/// The plaintext error sent to a client that connects without TLS.
const NO_TLS: &[u8] = b"-ERR TLS is spoken here: connect to rediss://, or with redis-cli --tls\r\n";
/// Dragonfly sends this refusal in plaintext even on its TLS port.
const SERVER_IS_FULL: &[u8] = b"-ERR max number of clients";

/// A TLS connection over TCP.
#[derive(Debug)]
pub struct EncryptedStream {
    tcp: TcpStream,
    connection: Connection,
    side: Side,
    /// Number of bytes that have been decrypted but not yet read.
    decrypted: usize,
    /// Whether the peer has sent `close_notify`, which it may do long before it closes the TCP connection.
    has_ended: bool,
    /// Whether the previous write reported one byte fewer than it encrypted, because ciphertext was still buffered. The
    /// caller retries with that byte, which must not be encrypted again.
    holds_back: bool,
}

impl EncryptedStream {
    /// Performs the client side of the handshake, including verification of the server.
    pub(super) async fn connect(
        tcp: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let connection = ClientConnection::new(config, name).map_err(|error| Failure::Protocol(Side::Server, error))?;
        Self::begin(tcp, connection.into(), Side::Server).await
    }

    /// Performs the server side of the handshake.
    pub(super) async fn accept(tcp: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let connection = ServerConnection::new(config).map_err(|error| Failure::Protocol(Side::Client, error))?;
        Self::begin(tcp, connection.into(), Side::Client).await
    }

    async fn begin(tcp: TcpStream, connection: Connection, side: Side) -> io::Result<Self> {
        let mut stream = Self { tcp, connection, side, decrypted: 0, has_ended: false, holds_back: false };
        if side == Side::Server && !is_blocked(stream.flush())? {
            poll_fn(|context| stream.poll_admission(context)).await?;
        }

        loop {
            let is_blocked = is_blocked(stream.flush())?;
            if stream.connection.is_handshaking() {
                match stream.receive() {
                    Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection")),
                    Ok(_) => continue,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
            } else if !is_blocked {
                return Ok(stream);
            }
            let interest = if is_blocked { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
            stream.tcp.ready(interest).await?;
        }
    }

    /// Polls until the server answers, and fails if it has no room. rustls would take it for a server without TLS.
    fn poll_admission(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut first = [0; SERVER_IS_FULL.len()];
        ready!(self.tcp.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
        Poll::Ready(if first == SERVER_IS_FULL { Err(io::Error::other("too many clients")) } else { Ok(()) })
    }

    pub(super) fn session(&self) -> &Connection {
        &self.connection
    }

    /// Returns the underlying TCP stream.
    pub(super) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Whether a read would return something that socket readiness does not show: buffered plaintext or a TLS-level
    /// EOF.
    pub(super) fn has_pending_input(&self) -> bool {
        self.decrypted > 0 || self.has_ended
    }

    /// Reads up to `max_bytes` bytes of plaintext into `buffer`. Returns 0 at EOF.
    ///
    /// A close without `close_notify` counts as a normal EOF, because most Redis clients close that way. Truncation is
    /// harmless: an incomplete request is never executed.
    pub(super) fn try_read(&mut self, buffer: &mut impl BufMut, max_bytes: usize) -> io::Result<usize> {
        while self.decrypted == 0 {
            if self.receive()? == 0 {
                return Ok(0);
            }
            // TLS may have queued records of its own. If they cannot be sent now, they go out with the next write.
            let _ = self.flush();
        }
        let mut taken = 0;
        while taken < max_bytes.min(self.decrypted) {
            let mut reader = self.connection.reader();
            let decrypted = reader.fill_buf()?;
            let count = decrypted.len().min(max_bytes - taken);
            let Some(part) = decrypted.get(..count).filter(|part| !part.is_empty()) else { break };
            buffer.put_slice(part);
            reader.consume(count);
            taken += count;
        }
        self.decrypted -= taken;
        Ok(taken)
    }

    /// Encrypts and writes `bytes` without blocking, and returns how many were written. While ciphertext remains
    /// buffered, the last byte is not counted, so a complete write means that everything is in the kernel.
    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        if bytes.is_empty() {
            return Ok(0);
        }
        let before = usize::from(std::mem::take(&mut self.holds_back));
        let rest = bytes.get(before..).unwrap_or_default();
        if rest.is_empty() || is_blocked(self.check_send_buffer())? {
            return if before > 0 { Ok(before) } else { Err(ErrorKind::WouldBlock.into()) };
        }
        let count = before + self.connection.writer().write(rest)?;
        if is_blocked(self.flush())? {
            self.holds_back = true;
            // Returning `Ok(0)` would be mistaken for a closed connection.
            return if count > 1 { Ok(count - 1) } else { Err(ErrorKind::WouldBlock.into()) };
        }
        Ok(count)
    }

    /// Like [`try_read`](Self::try_read), but registers the task's waker if no data is available.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let max_bytes = buffer.remaining();
            match self.try_read(buffer, max_bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(self.tcp.poll_read_ready(context))?,
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }

    /// Polls until [`try_write`](Self::try_write) makes progress or fails.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(self.tcp.poll_write_ready(context))?,
                written => return Poll::Ready(written),
            }
        }
    }

    /// Sends `close_notify`. This is best effort, since the TCP FIN that follows also signals EOF.
    pub(super) fn send_close_notify(&mut self) {
        self.connection.send_close_notify();
        let _ = self.flush();
    }

    /// Fails with `WouldBlock` unless the kernel's send buffer has a few kilobytes free.
    ///
    /// This needs a `poll` call. The result of the previous write is not enough: it may have succeeded in full and
    /// still have filled the buffer.
    fn check_send_buffer(&self) -> io::Result<()> {
        self.tcp.try_io(Interest::WRITABLE, || {
            let ready = poll(&mut [PollFd::new(&self.tcp, PollFlags::OUT)], Some(&Timespec::default()))?;
            if ready > 0 { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
        })
    }

    /// Writes the buffered ciphertext. Fails with `WouldBlock` if some of it remains.
    fn flush(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(&mut TlsWire(&mut self.tcp))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Reads from the socket and decrypts. Returns the number of ciphertext bytes read, or 0 at EOF.
    fn receive(&mut self) -> io::Result<usize> {
        let count = self.connection.read_tls(&mut TlsWire(&mut self.tcp))?;
        match self.connection.process_new_packets() {
            Ok(state) => {
                self.decrypted = state.plaintext_bytes_to_read();
                self.has_ended = state.peer_has_closed();
            }
            Err(error) => {
                let failure = Failure::Protocol(self.side, error);
                // Best effort: tell the peer what went wrong, in plaintext or with a TLS alert.
                let _ = if self.side == Side::Client && self.connection.is_handshaking() && failure.is_plain() {
                    self.tcp.try_write(NO_TLS).map(drop)
                } else {
                    self.flush()
                };
                return Err(failure.into());
            }
        }
        Ok(count)
    }
}

/// Maps `WouldBlock` and `Interrupted` to `Ok(true)`, and success to `Ok(false)`.
fn is_blocked(done: io::Result<()>) -> io::Result<bool> {
    match done {
        Ok(()) => Ok(false),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Adapts a `TcpStream` to the `Read` and `Write` traits that rustls needs.
struct TlsWire<'a>(&'a mut TcpStream);

impl Read for TlsWire<'_> {
    /// Uses tokio's `poll_read`, which clears the readiness flag after a short read and so saves a system call.
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(output);
        match Pin::new(&mut *self.0).poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer) {
            Poll::Ready(read) => read.map(|()| buffer.filled().len()),
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }
}

impl Write for TlsWire<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
