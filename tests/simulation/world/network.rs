//! TCP and name resolution between the proxies and the other hosts.
//!
//! All proxies share one runtime, so a socket cannot tell whose it is. Instead every server listens on all ports, and
//! each proxy process uses a port of its own.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use redlock_locks::net::simulated;
use support::Random;
use tokio::io::Interest;

use super::{Due, World, sleep, try_with, with};
use crate::canaries::Canary;
use crate::hosts::{FIRST_PROXY, HOSTS, Host, Hosts, MEMBER_NAMES, twin};
use crate::schedule::{Ms, Setup};

/// The port of the first process.
pub(super) const FIRST_PORT: u16 = 7_000;
const RETRANSMISSION: Ms = 200;

pub(crate) struct Network {
    paths: Vec<Path>,
    pub(crate) connections: Vec<Connection>,
    /// The connections that either side still has.
    pub(super) open: Vec<usize>,
    pub(crate) name_server_down_until: Ms,
    pub(crate) notices_denied_until: [Ms; HOSTS],
}

/// The way between two hosts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Path {
    round_trip: Ms,
    pub(super) slowed_by: Ms,
    pub(super) slow_until: Ms,
    pub(super) cut_until: Ms,
    pub(super) clogged_until: Ms,
    pub(crate) misrouted_until: Ms,
    /// The end of the last cut, hold, clog or reset.
    pub(crate) disturbed_until: Ms,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Requests,
    Replies,
}

#[derive(Default)]
pub(crate) struct Connection {
    pub(crate) process: usize,
    pub(crate) proxy: Host,
    pub(crate) server: Host,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) opened: Ms,
    pub(crate) name: String,
    pub(super) channels: Vec<Bytes>,
    /// What the server has received, and not yet run.
    pub(super) input: BytesMut,
    /// The replies to the commands that have overtaken the first one in `input`.
    pub(super) early_replies: BytesMut,
    /// Until when a Dragonfly is busy with a command that it has read. A kill does not stop that.
    pub(super) busy_until: Ms,
    /// When the server drops it.
    pub(super) served_until: Ms,
    pipes: [Pipe; 2],
    readable: BytesMut,
    /// Whether the proxy has closed it, or can see that it has ended.
    has_ended: bool,
    waker: Option<Waker>,
}

#[derive(Default)]
struct Pipe {
    /// The time of arrival, and the data. `None` ends the stream.
    packets: VecDeque<(Ms, Option<Bytes>)>,
    held_until: Ms,
}

/// Returns a host's own address.
pub(super) fn ip(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, host.try_into().expect("few hosts"))
}

/// Returns the address that leads to a member's current master.
pub(super) fn floating_ip(member: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, ip(member).octets()[3])
}

impl Network {
    pub(super) fn new(setup: &Setup, random: &mut Random) -> Self {
        // Up to twelve proxies, a seed's round trips do not depend on their number.
        let hosts = FIRST_PROXY + setup.proxies.len().max(12);
        let (shortest, longest) = setup.round_trip;
        let path = |index: usize| {
            let exists = index / HOSTS < hosts && index % HOSTS < hosts;
            Path { round_trip: if exists { random.between(shortest, longest) } else { 0 }, ..Path::default() }
        };
        Self {
            paths: (0..HOSTS * HOSTS).map(path).collect(),
            connections: Vec::new(),
            open: Vec::new(),
            name_server_down_until: 0,
            notices_denied_until: [0; HOSTS],
        }
    }

    pub(crate) fn path(&self, one: Host, other: Host) -> &Path {
        &self.paths[one.min(other) * HOSTS + one.max(other)]
    }

    pub(super) fn change_paths(&mut self, ones: Hosts, others: Hosts, change: impl Fn(&mut Path)) {
        for (one, other) in ones.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
            change(&mut self.paths[one.min(other) * HOSTS + one.max(other)]);
        }
    }

    pub(super) fn between(&self, proxies: Hosts, servers: Hosts) -> Vec<usize> {
        let is_between =
            |id: &usize| proxies.has(self.connections[*id].proxy) && servers.has(self.connections[*id].server);
        self.open.iter().copied().filter(is_between).collect()
    }

    pub(super) fn disturb(&mut self, ones: Hosts, others: Hosts, until: Ms) {
        self.change_paths(ones, others, |path| path.disturbed_until = path.disturbed_until.max(until));
    }

    pub(super) fn hold(&mut self, id: usize, direction: Direction, until: Ms) {
        let Connection { proxy, server, ref mut pipes, .. } = self.connections[id];
        pipes[direction as usize].held_until = pipes[direction as usize].held_until.max(until);
        self.disturb(Hosts::one(proxy), Hosts::one(server), until);
    }
}

impl Connection {
    pub(crate) fn to(server: Host) -> Self {
        Self { server, ..Self::default() }
    }

    pub(super) fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Ends it on the proxy's side only.
    pub(super) fn reset(&mut self) {
        self.has_ended = true;
        self.wake();
    }

    pub(super) fn port(&self) -> u16 {
        self.address.map_or(FIRST_PORT, |address| address.port())
    }
}

impl World {
    /// Returns the round trip without jitter.
    pub(crate) fn round_trip(&self, one: Host, other: Host) -> Ms {
        let path = self.network.path(one, other);
        path.round_trip + if self.now < path.slow_until { path.slowed_by } else { 0 }
    }

    pub(crate) fn reaches(&self, one: Host, other: Host) -> bool {
        self.up.has(one) && self.up.has(other) && (one == other || self.network.path(one, other).cut_until <= self.now)
    }

    /// Sends a packet that leaves at `at`.
    pub(super) fn send(&mut self, id: usize, direction: Direction, at: Ms, data: Option<Bytes>) {
        let Connection { proxy, server, .. } = self.network.connections[id];
        let one_way = u64::midpoint(self.round_trip(proxy, server), u64::from(direction == Direction::Requests));
        let arrives = at + one_way + self.random.between(0, self.setup.jitter);
        let packets = &mut self.network.connections[id].pipes[direction as usize].packets;
        packets.push_back((arrives, data));
        if packets.len() == 1 {
            self.plan(arrives, Due::Delivery(id, direction));
        }
    }

    /// Takes back what the server has not run yet, and delivers it again at `until`.
    pub(super) fn hold_input(&mut self, id: usize, input: Bytes, until: Ms) {
        self.network.hold(id, Direction::Requests, until);
        self.network.connections[id].pipes[Direction::Requests as usize].packets.push_front((self.now, Some(input)));
    }

    pub(super) fn deliver(&mut self, id: usize, direction: Direction) {
        loop {
            let Connection { proxy, server, served_until, .. } = self.network.connections[id];
            let cut_until = self.network.path(proxy, server).cut_until;
            let connection = &mut self.network.connections[id];
            let pipe = &mut connection.pipes[direction as usize];
            let Some(at) = pipe.packets.front().map(|(at, _)| cut_until.max(pipe.held_until).max(*at)) else { return };
            if at > self.now {
                return self.plan(at, Due::Delivery(id, direction));
            }
            match (pipe.packets.pop_front().and_then(|(_, data)| data), direction) {
                (Some(data), Direction::Requests) if self.now < served_until => self.serve(id, &data),
                (_, Direction::Requests) if self.up.has(server) => self.close(id, self.now),
                (data @ Some(_), Direction::Requests) if !connection.has_ended => {
                    pipe.packets.push_front((self.now + RETRANSMISSION, data));
                }
                (Some(data), Direction::Replies) if !connection.has_ended => {
                    connection.readable.extend_from_slice(&data);
                    connection.wake();
                }
                (None, Direction::Replies) => {
                    connection.reset();
                    self.network.open.retain(|open| *open != id);
                }
                _ => {}
            }
        }
    }

    /// The server closes a connection at `at`.
    pub(super) fn close(&mut self, id: usize, at: Ms) {
        self.network.connections[id].served_until = self.network.connections[id].served_until.min(at);
        self.send(id, Direction::Replies, at, None);
    }

    /// The proxy closes a connection.
    pub(super) fn hang_up(&mut self, id: usize) {
        if !std::mem::replace(&mut self.network.connections[id].has_ended, true) {
            self.send(id, Direction::Requests, self.now, None);
        }
    }

    pub(super) fn heal_network(&mut self) {
        for path in &mut self.network.paths {
            let disturbed_until = path.disturbed_until.min(self.now);
            *path = Path { round_trip: path.round_trip, disturbed_until, ..Path::default() };
        }
        self.network.name_server_down_until = self.network.name_server_down_until.min(self.now);
        self.network.notices_denied_until = self.network.notices_denied_until.map(|until| until.min(self.now));
        for id in self.network.open.clone() {
            self.network.connections[id].wake();
            for direction in [Direction::Requests, Direction::Replies] {
                self.network.connections[id].pipes[direction as usize].held_until = 0;
                self.plan(self.now, Due::Delivery(id, direction));
            }
        }
    }

    pub(crate) fn open(&mut self, mut connection: Connection) -> usize {
        (connection.opened, connection.served_until) = (self.now, Ms::MAX);
        self.network.open.push(self.network.connections.len());
        self.network.connections.push(connection);
        self.network.connections.len() - 1
    }

    /// Returns the server to which a member's address or name leads this proxy.
    fn route(&self, proxy: Host, member: usize) -> Host {
        let is_twice = self.setup.canary == Some(Canary::OneServerVotesTwice) && member == 1;
        let master = self.masters[if is_twice { 0 } else { member }];
        if self.now < self.network.path(proxy, master).misrouted_until { twin(master) } else { master }
    }
}

pub(super) fn install() {
    simulated::install(&Sockets);
}

struct Sockets;

impl simulated::Network for Sockets {
    fn resolve(&self, host: &str, port: u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let member = MEMBER_NAMES.iter().position(|name| *name == host).expect("a member's name");
        Box::pin(async move {
            sleep(1).await;
            with(|world| {
                let proxy = world.processes[usize::from(port - FIRST_PORT)].host;
                let is_kept = world.setup.canary == Some(Canary::LocationKept) && proxy == FIRST_PROXY;
                let server = if is_kept { member } else { world.route(proxy, member) };
                let is_up = world.now >= world.network.name_server_down_until;
                is_up.then(|| vec![(ip(server), port).into()]).ok_or_else(|| io::Error::other("no name server"))
            })
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn simulated::Stream>>> {
        let (IpAddr::V4(ip), process) = (address.ip(), usize::from(address.port() - FIRST_PORT)) else {
            panic!("IPv6")
        };
        let [_, _, subnet, number] = ip.octets().map(usize::from);
        let proxy = with(|world| world.processes[process].host);
        let server = if subnet == 0 { number } else { with(|world| world.route(proxy, number)) };
        Box::pin(async move {
            sleep(with(|world| world.round_trip(proxy, server))).await;
            while with(|world| world.now < world.network.path(proxy, server).cut_until) {
                sleep(RETRANSMISSION).await;
            }
            with(|world| {
                if !world.up.has(server) || !world.processes[process].is_running() {
                    return Err(ErrorKind::ConnectionRefused.into());
                }
                let id = world.open(Connection { process, proxy, address: Some(address), ..Connection::to(server) });
                Ok(Box::new(Stream { id, address }) as _)
            })
        })
    }
}

#[derive(Debug)]
struct Stream {
    id: usize,
    address: SocketAddr,
}

impl Stream {
    fn writable_at(&self, world: &World) -> Ms {
        let connection = &world.network.connections[self.id];
        world.network.path(connection.proxy, connection.server).clogged_until
    }
}

impl simulated::Stream for Stream {
    fn poll_ready(&self, context: &mut Context<'_>, interest: Interest) -> Poll<()> {
        with(|world| {
            let writable_at = interest.is_writable().then(|| self.writable_at(world));
            let connection = &mut world.network.connections[self.id];
            let is_readable = interest.is_readable() && !connection.readable.is_empty();
            if connection.has_ended || is_readable || writable_at.is_some_and(|at| at <= world.now) {
                return Poll::Ready(());
            }
            connection.waker = Some(context.waker().clone());
            if let Some(at) = writable_at {
                world.plan(at, Due::Writable(self.id));
            }
            Poll::Pending
        })
    }

    fn try_read(&self, buffer: &mut dyn BufMut) -> io::Result<usize> {
        with(|world| {
            let Connection { readable, has_ended, .. } = &mut world.network.connections[self.id];
            let length = readable.len().min(buffer.remaining_mut());
            buffer.put_slice(&readable[..length]);
            readable.advance(length);
            if length > 0 || *has_ended { Ok(length) } else { Err(ErrorKind::WouldBlock.into()) }
        })
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        with(|world| {
            if world.network.connections[self.id].has_ended {
                return Err(ErrorKind::BrokenPipe.into());
            }
            if world.now < self.writable_at(world) {
                return Err(ErrorKind::WouldBlock.into());
            }
            // Other connections' commands may run between the parts of a short write.
            let is_short = world.setup.jitter > 0 && world.random.percent(10);
            let length = bytes.len() - if is_short { world.random.below(bytes.len()) } else { 0 };
            world.send(self.id, Direction::Requests, world.now, Some(Bytes::copy_from_slice(&bytes[..length])));
            Ok(length)
        })
    }

    fn peer_address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            try_with(|world| world.hang_up(self.id));
        }
    }
}
