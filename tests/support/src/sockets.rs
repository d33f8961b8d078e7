//! The harness's TCP connections and ports, which are real or [simulated](crate::simulated).

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use crate::ports::{Listener, free_port};
use crate::simulated::simulator;

/// One end of a connection.
pub type Stream = Box<dyn Duplex>;

/// What the harness needs from a TCP stream.
pub trait Duplex: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Polls for data, EOF or an error, and consumes nothing.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Returns whether there is data to read, rather than EOF. Fails with `WouldBlock` if there is neither.
    fn has_data(&self) -> io::Result<bool>;

    /// Ends the connection with RST instead of FIN.
    fn reset(&self);

    /// Returns the address that the peer sees.
    fn local_address(&self) -> SocketAddr;
}

/// What the harness needs from a listening socket.
pub trait Acceptor: Debug + Send + Sync {
    /// Polls for a connection, and its peer's address.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>>;
}

impl dyn Acceptor {
    pub(crate) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        poll_fn(|context| self.poll_accept(context)).await
    }
}

/// Connects to `host:port`.
pub(crate) async fn connect(address: &str) -> io::Result<Stream> {
    match simulator() {
        Some(simulator) => simulator.connect(address.parse().expect("a simulated address has no name")).await,
        None => without_delay(TcpStream::connect(address).await?),
    }
}

/// Listens on a loopback port. Must be called within a runtime.
pub(crate) fn listen(port: u16) -> io::Result<Box<dyn Acceptor>> {
    match simulator() {
        Some(simulator) => simulator.listen((Ipv4Addr::LOCALHOST, port).into()),
        None => Ok(Box::new(Listener::bind_async(port)?)),
    }
}

/// Like [`listen`], on a port that it chooses and returns.
pub(crate) fn listen_on_free_port() -> (u16, Box<dyn Acceptor>) {
    let listening = |port| Some((port, listen(port).ok()?));
    (0..20).find_map(|_| listening(free_port())).expect("one of 20 ports stays free")
}

fn without_delay(stream: TcpStream) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

impl Duplex for TcpStream {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.poll_peek(context, &mut ReadBuf::new(&mut [0])).map(drop)
    }

    fn has_data(&self) -> io::Result<bool> {
        Ok(SockRef::from(self).peek(&mut [MaybeUninit::uninit()])? > 0)
    }

    fn reset(&self) {
        // Both calls fail only if the connection has ended.
        let _ = self.set_zero_linger();

        // A process that another test is starting may have a copy of the descriptor, which would delay the close.
        // Only Linux resets a connection in this way.
        let _ = rustix::net::connect_unspec(self);
    }

    fn local_address(&self) -> SocketAddr {
        self.local_addr().expect("a connected socket has an address")
    }
}

impl Acceptor for Listener<TcpListener> {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        TcpListener::poll_accept(self, context).map(|accepted| {
            let (stream, peer) = accepted?;
            Ok((without_delay(stream)?, peer))
        })
    }
}
