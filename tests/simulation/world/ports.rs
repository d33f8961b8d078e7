//! Where a name or an address leads, and how a connection is opened.
//!
//! Members and sentinels listen on all ports, and each proxy process uses a port of its own for them. That shows whose a
//! lookup or a connection is, and appears in its log.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redlock_locks::net::simulated::{self, Stream};
use support::simulated::{self as harness, Acceptor};

use super::network::{Connection, Direction, FIRST_PORT, RETRANSMISSION, ip};
use super::sockets::Socket;
use super::{Machine, World, sleep, try_with, with};
use crate::canaries::Canary;
use crate::hosts::{APPLICATIONS, FIRST_PROXY, Host, MEMBER_NAMES};
use crate::schedule::Ms;

const SYN_RETRANSMISSION: Ms = 1_000;

#[derive(Default)]
pub(super) struct Ports {
    /// The addresses of the servers that are no members.
    pub(super) servers: BTreeMap<SocketAddr, Host>,
    listeners: Vec<Listener>,
}

struct Listener {
    address: SocketAddr,
    owner: Option<&'static Machine>,
    state: State,
    /// The connections that have yet to be accepted.
    queue: VecDeque<usize>,
    waker: Option<Waker>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Closed,
    DropsSyns,
    Bound,
    /// Its owner has begun to accept.
    Accepting,
}

impl Ports {
    fn listener_at(&mut self, address: SocketAddr) -> Option<&mut Listener> {
        self.listeners
            .iter_mut()
            .filter(|it| it.address == address && it.state > State::Closed)
            .max_by_key(|it| it.state)
    }

    pub(super) fn is_accepting(&self, address: SocketAddr) -> bool {
        self.listeners.iter().any(|it| it.address == address && it.state == State::Accepting)
    }
}

impl World {
    pub(super) fn close_ports_of(&mut self, machine: &Machine) {
        for number in 0..self.network.ports.listeners.len() {
            if self.network.ports.listeners[number].owner.is_some_and(|owner| std::ptr::eq(owner, machine)) {
                self.close_port(number);
            }
        }
    }

    fn close_port(&mut self, number: usize) {
        let listener = &mut self.network.ports.listeners[number];
        listener.state = State::Closed;
        for id in std::mem::take(&mut listener.queue) {
            self.abort(id, Direction::Replies);
            self.hang_up(id, Direction::Replies);
        }
    }

    /// Returns the host to which `address` leads now, and the process that uses it if that is a member or a sentinel.
    fn destination(&mut self, address: SocketAddr) -> (Host, Option<usize>) {
        let IpAddr::V4(ip) = address.ip() else { panic!("IPv6") };
        let process = usize::from(address.port().wrapping_sub(FIRST_PORT));
        match ip.octets().map(usize::from) {
            [10, 0, 0, host] => (host, Some(process)),
            [10, 0, 1, member] => (self.route(self.processes[process].host, member), Some(process)),
            _ => {
                let ports = &mut self.network.ports;
                let listening = ports.listener_at(address).and_then(|it| Some(it.owner?.host));
                (ports.servers.get(&address).copied().or(listening).unwrap_or(APPLICATIONS), None)
            }
        }
    }

    /// Returns `None` if the SYN is dropped.
    fn accept(&mut self, mut connection: Connection, process: Option<usize>) -> Option<io::Result<usize>> {
        let (address, server) = (connection.address.expect("it is being dialled"), connection.server);
        if self.up.has(server) && process.is_some_and(|process| self.processes[process].is_running()) {
            return Some(Ok(self.open(connection)));
        }
        if self.up.has(server) && self.network.ports.servers.contains_key(&address) {
            return Some(Ok(self.admit(connection)));
        }

        let id = self.network.connections.len();
        let Some(listener) = self.network.ports.listener_at(address) else {
            return Some(Err(ErrorKind::ConnectionRefused.into()));
        };
        if listener.state == State::DropsSyns {
            return None;
        }

        listener.queue.push_back(id);
        listener.waker.take().into_iter().for_each(Waker::wake);
        connection.has_two_sockets = true;
        connection.end(Direction::Replies).owner = listener.owner;
        Some(Ok(self.open(connection)))
    }
}

/// Opens a connection from `host`, for the harness.
pub(crate) async fn connect(host: Host, address: SocketAddr) -> io::Result<harness::Stream> {
    Ok(Box::new(dial(host, None, address).await?))
}

fn dial(host: Host, owner: Option<&'static Machine>, address: SocketAddr) -> impl Future<Output = io::Result<Socket>> {
    let (server, process) = with(|world| world.destination(address));
    async move {
        loop {
            sleep(with(|world| world.round_trip(host, server))).await;
            while with(|world| world.now < world.network.path(host, server).cut_until) {
                sleep(RETRANSMISSION).await;
            }

            let mut connection = Connection::to(server);
            (connection.process, connection.proxy) = (process.unwrap_or(0), host);
            (connection.address, connection.end(Direction::Requests).owner) = (Some(address), owner);
            match with(|world| world.accept(connection, process)) {
                Some(id) => return Ok(Socket { id: id?, direction: Direction::Requests }),
                None => sleep(SYN_RETRANSMISSION).await,
            }
        }
    }
}

pub(super) fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<Port> {
    with(|world| {
        let ports = &mut world.network.ports;
        if ports.listener_at(address).is_some() && !reuse_port {
            return Err(ErrorKind::AddrInUse.into());
        }

        let owner = Machine::current();
        ports.listeners.push(Listener { address, owner, state: State::Bound, queue: VecDeque::new(), waker: None });
        Ok(Port { number: ports.listeners.len() - 1, address })
    })
}

/// The network, as a proxy sees it.
pub(super) struct ForProxies;

impl simulated::Network for ForProxies {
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

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let by_port = with(|world| world.destination(address).1.map(|process| world.processes[process].machine));
        let machine = by_port.or(Machine::current()).expect("each task of a proxy is tied to its machine");
        dial(machine.host, Some(machine), address).map(|socket| Ok(Box::new(socket?) as _)).boxed()
    }

    fn listen(&self, address: SocketAddr, reuse_port: bool) -> io::Result<Box<dyn simulated::Port>> {
        Ok(Box::new(listen(address, reuse_port)?))
    }
}

#[derive(Debug)]
pub(super) struct Port {
    number: usize,
    address: SocketAddr,
}

impl Port {
    fn poll_socket(&self, context: &mut Context<'_>) -> Poll<Socket> {
        with(|world| {
            let listener = &mut world.network.ports.listeners[self.number];
            if listener.state == State::Bound {
                listener.state = State::Accepting;
            }

            listener.waker = Some(context.waker().clone());
            listener
                .queue
                .pop_front()
                .map_or(Poll::Pending, |id| Poll::Ready(Socket { id, direction: Direction::Replies }))
        })
    }
}

impl simulated::Port for Port {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn Stream>> {
        self.poll_socket(context).map(|socket| Box::new(socket) as _)
    }

    fn stop_new_connections(&self) {
        with(|world| world.network.ports.listeners[self.number].state = State::DropsSyns);
    }

    fn local_address(&self) -> SocketAddr {
        self.address
    }
}

impl Acceptor for Port {
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(harness::Stream, SocketAddr)>> {
        self.poll_socket(context).map(|socket| {
            let peer = socket.peer_address();
            Ok((Box::new(socket) as _, peer))
        })
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            try_with(|world| world.close_port(self.number));
        }
    }
}
