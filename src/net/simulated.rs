//! Replaces the network and the name server of one thread, for deterministic simulation.
//!
//! Only TCP without TLS is covered. A proxy never installs a network.

use std::cell::Cell;
use std::fmt::Debug;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::task::{Context, Poll};

use bytes::BufMut;
use futures_util::future::BoxFuture;
use tokio::io::Interest;

/// Stands in for `getaddrinfo`, `connect` and `listen`.
pub trait Network: Sync {
    fn resolve(&self, host: &str, port: u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    fn listen(&self, address: SocketAddr, reuse_port: bool) -> io::Result<Box<dyn Port>>;
}

/// Stands in for a listening TCP socket. The methods are those of [`Listener`](crate::Listener).
pub trait Port: Debug + Send + Sync {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn Stream>>;

    fn stop_new_connections(&self);

    fn local_address(&self) -> SocketAddr;
}

/// Stands in for a TCP stream. The methods are those of [`Socket`](crate::Socket).
pub trait Stream: Debug + Send + Sync {
    fn poll_ready(&self, context: &mut Context<'_>, interest: Interest) -> Poll<()>;

    fn try_read(&self, buffer: &mut dyn BufMut) -> io::Result<usize>;

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    fn unread_bytes(&self) -> u64;

    fn has_peer_closed(&self) -> bool;

    fn take_error(&self) -> Option<io::Error>;

    fn shutdown(&self, how: Shutdown);

    fn local_address(&self) -> SocketAddr;

    fn peer_address(&self) -> SocketAddr;

    fn is_readable(&self) -> bool {
        self.unread_bytes() > 0 || self.has_peer_closed()
    }
}

thread_local! {
    static NETWORK: Cell<Option<&'static dyn Network>> = const { Cell::new(None) };
}

/// Sends all later lookups, connections and listeners of this thread to `network`. `None` restores the real one.
pub fn install(network: Option<&'static dyn Network>) {
    NETWORK.set(network);
}

pub(crate) fn network() -> Option<&'static dyn Network> {
    NETWORK.get()
}
