//! A single stream socket type for TCP, Unix and TLS connections.
//!
//! They differ only in how they are opened, so a session sees one [`Socket`] with tokio's readiness interface: wait for
//! readiness, try the operation, and handle `WouldBlock`. Every socket option that matters is set explicitly here:
//! `TCP_NODELAY` for small replies, and keep-alive and `TCP_USER_TIMEOUT` to detect a peer that vanished without
//! closing the connection.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use bytes::BytesMut;
use futures_util::FutureExt;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::{TcpStream, UnixStream};

use crate::EncryptedStream;
use crate::limits::READ_AHEAD_BYTES;
use crate::simulated::Stream;
use crate::tls::ServerTls;

/// A connected stream.
#[derive(Debug)]
pub enum Socket {
    /// A TCP connection.
    Tcp(TcpStream),
    /// A Unix domain socket connection.
    Unix(UnixStream),
    /// A TLS connection over TCP.
    Encrypted(Box<EncryptedStream>),
    /// A connection in a [simulated](crate::simulated) network.
    Simulated(Box<dyn Stream>),
}

/// The address of a peer, as shown in logs and in `CLIENT LIST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// The peer's address and port.
    Tcp(SocketAddr),
    /// The path of the socket that the peer connected to. Unix peers have no address of their own.
    Unix(PathBuf),
}

impl Peer {
    /// Returns whether the peer has connected over loopback or a Unix socket. A dual-stack listener reports an IPv4 peer
    /// by its mapped address, such as `::ffff:127.0.0.1`.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

impl fmt::Display for Peer {
    /// Formats as `10.0.0.7:51234` or `[::1]:51234`. Unix sockets follow Redis: `/run/proxy.sock:0`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{}:0", path.display()),
        }
    }
}

/// Evaluates an expression on the TCP or Unix stream inside a `Socket`. For a TLS socket, that is the TCP stream below
/// the encryption. The second expression is for a simulated stream.
macro_rules! on_stream {
    ($socket:expr, $stream:ident => $call:expr, $simulated:pat => $otherwise:expr) => {
        match $socket {
            Socket::Simulated($simulated) => $otherwise,
            Socket::Tcp($stream) => $call,
            Socket::Unix($stream) => $call,
            Socket::Encrypted(stream) => {
                let $stream = stream.tcp();
                $call
            }
        }
    };
}

impl Socket {
    /// Performs the server side of the TLS handshake with a newly accepted client. Returns a Unix socket unchanged.
    pub async fn accept_tls(self, tls: &ServerTls) -> io::Result<Self> {
        let Self::Tcp(stream) = self else { return Ok(self) };
        let config = tls.parts().map_err(io::Error::other)?;
        Ok(Self::Encrypted(Box::new(EncryptedStream::accept(stream, config).await?)))
    }

    /// Whether the socket uses TLS. If so, a write that has begun cannot be abandoned: bytes that were encrypted must
    /// be sent.
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Self::Encrypted(_))
    }

    /// Waits until the socket is ready for any of `interest`, or has failed. Only one task may wait at a time.
    ///
    /// Read and write readiness use tokio's single waker slot per direction, which is cheaper than joining its list of
    /// waiters. Waiting for `Interest::ERROR` has to use that list.
    pub async fn ready(&self, interest: Interest) -> io::Result<()> {
        if interest.is_error() {
            return on_stream!(self, stream => stream.ready(interest).await.map(drop), simulated => {
                poll_fn(|context| simulated.poll_ready(context, interest)).map(Ok).await
            });
        }
        poll_fn(|context| self.poll_ready(context, interest)).await
    }

    /// Polls for the read or write readiness in `interest`. `Interest::ERROR` is not supported.
    pub fn poll_ready(&self, context: &mut Context<'_>, interest: Interest) -> Poll<io::Result<()>> {
        if interest.is_readable() && self.has_pending_input() {
            return Poll::Ready(Ok(()));
        }
        on_stream!(self, stream => {
            if interest.is_readable() && let ready @ Poll::Ready(_) = stream.poll_read_ready(context) {
                return ready;
            }
            if interest.is_writable() { stream.poll_write_ready(context) } else { Poll::Pending }
        }, simulated => simulated.poll_ready(context, interest).map(Ok))
    }

    /// Reads available data into the spare capacity of `buffer`, growing it first if it is full. Returns 0 at EOF.
    ///
    /// This goes through tokio's `poll_read`, which clears the readiness flag after a short read. That saves the second
    /// system call otherwise needed to learn that the socket is drained.
    pub fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let read = match self {
            Self::Tcp(stream) => stream.read_buf(buffer).now_or_never(),
            Self::Unix(stream) => stream.read_buf(buffer).now_or_never(),
            Self::Simulated(stream) => return stream.try_read(buffer),
            Self::Encrypted(stream) => {
                if buffer.len() == buffer.capacity() {
                    buffer.reserve(READ_AHEAD_BYTES);
                }
                let spare = buffer.capacity() - buffer.len();
                return stream.try_read(buffer, spare);
            }
        };
        read.unwrap_or_else(|| Err(ErrorKind::WouldBlock.into()))
    }

    /// Whether a read may succeed, according to cached readiness. Makes no system call.
    pub fn is_readable(&self) -> bool {
        self.has_pending_input()
            || on_stream!(self, stream => stream.try_io(Interest::READABLE, || Ok(())).is_ok(), it => it.is_readable())
    }

    /// Whether the kernel has data, EOF or an error for the next read.
    ///
    /// Cached readiness lags until a worker polls for events. A yield does not ensure that: it skips the poll while another
    /// worker has the I/O driver.
    pub fn has_unread_input(&self) -> bool {
        on_stream!(self, stream => has_event(stream, PollFlags::IN), simulated => simulated.is_readable())
    }

    /// Returns an upper bound on the bytes that have arrived and can be read, which is 0 if there are none.
    pub fn unread_bytes(&self) -> u64 {
        /// Covers the records that TLS has already taken from the kernel.
        const TLS_BUFFER_BYTES: u64 = 64 * 1024;

        let in_kernel =
            on_stream!(self, stream => ioctl_fionread(stream).unwrap_or(0), simulated => simulated.unread_bytes());
        if self.is_encrypted() && (in_kernel > 0 || self.has_pending_input()) {
            return in_kernel + TLS_BUFFER_BYTES;
        }
        in_kernel
    }

    /// Whether the kernel has received the peer's EOF or reset, even behind unread data.
    pub fn has_peer_closed(&self) -> bool {
        #[cfg(target_os = "linux")]
        let closed = PollFlags::RDHUP;
        #[cfg(not(target_os = "linux"))]
        let closed = PollFlags::HUP;
        on_stream!(self, stream => has_event(stream, closed), simulated => simulated.has_peer_closed())
    }

    fn has_pending_input(&self) -> bool {
        matches!(self, Self::Encrypted(stream) if stream.has_pending_input())
    }

    /// Writes as many bytes as the kernel accepts. The caller must retry with the remainder before it writes anything
    /// else.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write(bytes),
            Self::Unix(stream) => stream.try_write(bytes),
            Self::Encrypted(stream) => stream.try_write(bytes),
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }

    /// Writes the final bytes and the FIN in one packet, so that the peer cannot see the data without the EOF. The
    /// write side is shut down only if all bytes were written.
    pub fn write_and_end(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.set_cork(true)?;
        let written = self.try_write(bytes);
        // An error here must not hide the write: the peer may have read those bytes.
        let _ = match written {
            Ok(count) if count == bytes.len() => self.shutdown_write(),
            _ => self.set_cork(false),
        };
        written
    }

    /// Sets `TCP_CORK` if `cork` is true, and clears it otherwise. The option makes the kernel delay partial packets.
    /// Does nothing except for TCP on Linux.
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, clippy::unused_self, clippy::unnecessary_wraps))]
    fn set_cork(&self, cork: bool) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if let Some(stream) = self.tcp() {
            return SockRef::from(stream).set_tcp_cork(cork);
        }
        Ok(())
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Encrypted(stream) => Some(stream.tcp()),
            Self::Unix(_) | Self::Simulated(_) => None,
        }
    }

    /// Writes without checking tokio's readiness, which may not yet show that a new socket is writable.
    pub fn write_first(&self, bytes: &[u8]) -> io::Result<usize> {
        on_stream!(self, stream => SockRef::from(stream).send(bytes), simulated => simulated.try_write(bytes))
    }

    /// Shuts down the write side. Data that was already written is still delivered.
    pub fn shutdown_write(&mut self) -> io::Result<()> {
        if let Self::Encrypted(stream) = self {
            stream.send_close_notify();
        }
        self.shut(Shutdown::Write)
    }

    /// Shuts down both directions immediately, which wakes every task that waits on the socket.
    pub fn shutdown(&self) -> io::Result<()> {
        self.shut(Shutdown::Both)
    }

    fn shut(&self, how: Shutdown) -> io::Result<()> {
        on_stream!(self, stream => SockRef::from(stream).shutdown(how), simulated => {
            simulated.shutdown(how);
            Ok(())
        })
    }

    /// Returns the address that the client connected to, as shown in `CLIENT LIST`.
    pub fn local_address(&self) -> io::Result<Peer> {
        match self {
            Self::Tcp(stream) => Ok(Peer::Tcp(stream.local_addr()?)),
            Self::Simulated(stream) => Ok(Peer::Tcp(stream.local_address())),
            Self::Encrypted(stream) => Ok(Peer::Tcp(stream.tcp().local_addr()?)),
            Self::Unix(stream) => Ok(Peer::Unix(stream.local_addr()?.as_pathname().map_or_default(Path::to_owned))),
        }
    }

    /// Returns the peer's address, or `None` for a Unix socket.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        if let Self::Simulated(stream) = self { Some(stream.peer_address()) } else { self.tcp()?.peer_addr().ok() }
    }

    /// Returns and clears the socket's pending error, such as a reset by the peer. Reads no longer report errors after
    /// EOF.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        on_stream!(self, stream => stream.take_error(), simulated => Ok(simulated.take_error()))
    }

    /// Enables `TCP_NODELAY`, and keep-alive to detect a dead peer. Does nothing on a Unix socket.
    pub fn configure(&self, tcp: &Tcp) -> io::Result<()> {
        let Some(stream) = self.tcp() else { return Ok(()) };
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new()
            .with_time(tcp.keepalive_idle)
            .with_interval(tcp.keepalive_interval)
            .with_retries(tcp.keepalive_probes);
        SockRef::from(stream).set_tcp_keepalive(&keepalive)
    }

    /// Sets `TCP_USER_TIMEOUT`, which drops the connection if sent data stays unacknowledged for too long. The timeout
    /// also applies to a live peer that has stopped reading, so do not use it for clients that may read slowly.
    #[cfg_attr(not(any(target_os = "linux", target_os = "android")), expect(unused_variables))]
    pub fn limit_unacknowledged(&self, tcp: &Tcp) -> io::Result<()> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if let (Some(stream), Some(timeout)) = (self.tcp(), tcp.user_timeout) {
            SockRef::from(stream).set_tcp_user_timeout(Some(timeout))?;
        }
        Ok(())
    }
}

/// Asks the kernel, without waiting.
fn has_event(stream: &impl AsFd, event: PollFlags) -> bool {
    let no_wait = Timespec::default();
    retry_on_intr(|| poll(&mut [PollFd::new(stream, event)], Some(&no_wait))) == Ok(1)
}

/// `tcp.*`: how dead peers are detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tcp {
    /// `tcp.keepalive_idle_ms`: the idle time before the first keep-alive probe.
    pub keepalive_idle: Duration,
    /// `tcp.keepalive_interval_ms`: the interval between keep-alive probes.
    pub keepalive_interval: Duration,
    /// `tcp.keepalive_probes`: the number of unanswered keep-alive probes after which a connection is closed.
    pub keepalive_probes: u32,
    /// `tcp.user_timeout_ms`: how long sent data may remain unacknowledged (`TCP_USER_TIMEOUT`). `None` keeps the
    /// system's default.
    pub user_timeout: Option<Duration>,
}

#[cfg(test)]
mod tests;
