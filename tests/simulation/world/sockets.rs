//! The two ends of a connection, as a proxy or the harness uses them.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use redlock_locks::net::simulated::Stream;
use support::simulated::Duplex;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use super::network::{Connection, Direction, Packet};
use super::{Due, Machine, World, try_with, with};
use crate::schedule::Ms;

/// How much a task can send before the other one has to read. A server reads at once.
const WINDOW: usize = 1 << 20;

/// What the kernel knows about a socket.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the sides of a connection end independently")]
pub(super) struct End {
    pub(super) owner: Option<&'static Machine>,
    pub(super) unread: BytesMut,
    has_sent_fin: bool,
    has_received_fin: bool,
    /// Whether its owner reads no more, so that new data is answered with a reset.
    is_closed: bool,
    /// Whether nothing passes any more.
    is_broken: bool,
    error: Option<ErrorKind>,
    waker: Option<Waker>,
}

impl End {
    pub(super) fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Ends the connection on this side only.
    pub(super) fn cut_off(&mut self) {
        self.is_broken = true;
        self.wake();
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_closed && !self.is_broken
    }

    fn is_at_eof(&self) -> bool {
        self.has_received_fin || !self.is_open()
    }
}

impl World {
    /// A packet arrives at the end that sends in `direction`.
    pub(super) fn deliver_to_socket(&mut self, id: usize, direction: Direction, packet: Packet) {
        let has_two_sockets = self.network.connections[id].has_two_sockets;
        let end = self.network.connections[id].end(direction);
        match packet {
            Packet::Data(data) if end.is_open() => end.unread.extend_from_slice(&data),
            Packet::Data(_) if has_two_sockets => return self.abort(id, direction),
            Packet::Data(_) => return,
            Packet::Fin if has_two_sockets => end.has_received_fin = true,
            // A server never half-closes.
            Packet::Fin => {
                end.is_broken = true;
                self.network.open.retain(|open| *open != id);
            }
            Packet::Reset if end.is_broken => {}
            Packet::Reset => {
                end.is_broken = true;
                end.error = Some(if end.has_received_fin { ErrorKind::BrokenPipe } else { ErrorKind::ConnectionReset });
            }
        }
        self.network.connections[id].end(direction).wake();
    }

    /// The end that sends in `direction` is closed.
    pub(super) fn hang_up(&mut self, id: usize, direction: Direction) {
        let connection = &mut self.network.connections[id];
        let has_two_sockets = connection.has_two_sockets;
        if has_two_sockets && !connection.end(direction).unread.is_empty() {
            self.abort(id, direction);
        }
        self.send_fin(id, direction);

        let connection = &mut self.network.connections[id];
        connection.end(direction).is_closed = true;
        connection.end(direction).unread = BytesMut::new();
        if has_two_sockets && connection.end(direction.reverse()).is_closed {
            self.network.open.retain(|open| *open != id);
        }
    }

    /// Closes all sockets and ports of a process that has ended.
    pub(super) fn close_sockets_of(&mut self, machine: &Machine) {
        self.close_ports_of(machine);
        for (id, direction) in self.network.open.clone().into_iter().flat_map(|id| Direction::BOTH.map(|it| (id, it))) {
            if self.network.connections[id].end(direction).owner.is_some_and(|owner| std::ptr::eq(owner, machine)) {
                self.hang_up(id, direction);
            }
        }
    }

    pub(super) fn abort(&mut self, id: usize, direction: Direction) {
        if !std::mem::replace(&mut self.network.connections[id].end(direction).is_broken, true) {
            self.send(id, direction, self.now, Packet::Reset);
        }
    }

    fn send_fin(&mut self, id: usize, direction: Direction) {
        let end = self.network.connections[id].end(direction);
        if !std::mem::replace(&mut end.has_sent_fin, true) && !end.is_broken {
            self.send(id, direction, self.now, Packet::Fin);
        }
    }
}

/// The end of a connection that sends in `direction`.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) id: usize,
    pub(super) direction: Direction,
}

impl Socket {
    fn end<R>(&self, look: impl FnOnce(&mut End) -> R) -> R {
        with(|world| look(world.network.connections[self.id].end(self.direction)))
    }

    fn clogged_until(&self, world: &World) -> Ms {
        let Connection { proxy, server, .. } = world.network.connections[self.id];
        world.network.path(proxy, server).clogged_until
    }

    fn room(&self, world: &World) -> usize {
        let connection = &world.network.connections[self.id];
        if connection.has_two_sockets { WINDOW.saturating_sub(connection.backlog(self.direction)) } else { usize::MAX }
    }

    fn address_of(&self, direction: Direction) -> SocketAddr {
        match direction {
            Direction::Requests => {
                (Ipv4Addr::LOCALHOST, u16::try_from(32_768 + self.id % 32_768).expect("it fits")).into()
            }
            Direction::Replies => with(|world| world.network.connections[self.id].address).expect("it was dialled"),
        }
    }
}

impl Stream for Socket {
    fn poll_ready(&self, context: &mut Context<'_>, interest: Interest) -> Poll<()> {
        with(|world| {
            let writable_at = (interest.is_writable() && self.room(world) > 0).then(|| self.clogged_until(world));
            let end = world.network.connections[self.id].end(self.direction);
            let is_readable = interest.is_readable() && (!end.unread.is_empty() || end.is_at_eof());
            let is_writable =
                interest.is_writable() && (!end.is_open() || writable_at.is_some_and(|at| at <= world.now));
            if is_readable || is_writable || interest.is_error() && end.is_broken {
                return Poll::Ready(());
            }

            end.waker = Some(context.waker().clone());
            if let Some(at) = writable_at {
                world.plan(at, Due::Writable(self.id, self.direction));
            }
            Poll::Pending
        })
    }

    fn try_read(&self, buffer: &mut dyn BufMut) -> io::Result<usize> {
        with(|world| {
            let connection = &mut world.network.connections[self.id];
            if connection.backlog(self.direction.reverse()) >= WINDOW {
                connection.end(self.direction.reverse()).wake();
            }

            // Backpressure on a client needs reads that stop at the buffer's capacity.
            let room = if connection.has_two_sockets { buffer.chunk_mut().len() } else { buffer.remaining_mut() };
            let end = connection.end(self.direction);
            let length = end.unread.len().min(room);
            buffer.put_slice(&end.unread[..length]);
            end.unread.advance(length);
            match end.error.take_if(|error| length == 0 && *error == ErrorKind::ConnectionReset) {
                Some(error) => Err(error.into()),
                None if length > 0 || end.is_at_eof() => Ok(length),
                None => Err(ErrorKind::WouldBlock.into()),
            }
        })
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        with(|world| {
            let end = world.network.connections[self.id].end(self.direction);
            if !end.is_open() || end.has_sent_fin {
                return Err(end.error.take().unwrap_or(ErrorKind::BrokenPipe).into());
            }
            let bytes = &bytes[..bytes.len().min(self.room(world))];
            if world.now < self.clogged_until(world) || bytes.is_empty() {
                return Err(ErrorKind::WouldBlock.into());
            }

            // Other connections' commands may run between the parts of a short write.
            let is_short = world.setup.jitter > 0 && world.random.percent(10);
            let length = bytes.len() - if is_short { world.random.below(bytes.len()) } else { 0 };
            world.send(self.id, self.direction, world.now, Packet::Data(Bytes::copy_from_slice(&bytes[..length])));
            Ok(length)
        })
    }

    fn unread_bytes(&self) -> u64 {
        self.end(|end| end.unread.len() as u64)
    }

    fn has_peer_closed(&self) -> bool {
        self.end(|end| end.is_at_eof())
    }

    fn take_error(&self) -> Option<io::Error> {
        self.end(|end| end.error.take()).map(io::Error::from)
    }

    fn shutdown(&self, how: Shutdown) {
        with(|world| world.send_fin(self.id, self.direction));
        if how == Shutdown::Both {
            self.end(|end| {
                end.is_closed = true;
                end.wake();
            });
        }
    }

    fn local_address(&self) -> SocketAddr {
        self.address_of(self.direction)
    }

    fn peer_address(&self) -> SocketAddr {
        self.address_of(self.direction.reverse())
    }
}

impl Duplex for Socket {
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.poll_ready(context, Interest::READABLE)
    }

    fn has_data(&self) -> io::Result<bool> {
        self.is_readable().then(|| self.unread_bytes() > 0).ok_or(ErrorKind::WouldBlock.into())
    }

    fn reset(&self) {
        with(|world| world.abort(self.id, self.direction));
    }

    fn local_address(&self) -> SocketAddr {
        Stream::local_address(self)
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_readable(context));
        Poll::Ready(self.try_read(buffer).map(drop))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(context, Interest::WRITABLE));
        Poll::Ready(self.try_write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Stream::shutdown(&*self, Shutdown::Write);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            try_with(|world| world.hang_up(self.id, self.direction));
        }
    }
}
