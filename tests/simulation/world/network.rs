//! The paths between the hosts, and the packets of their TCP connections.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::{Bytes, BytesMut};
use support::Random;

use super::ports::Ports;
use super::sessions::Session;
use super::sockets::End;
use super::{Due, World};
use crate::canaries::Canary;
use crate::hosts::{APPLICATIONS, FIRST_OTHER, FIRST_PROXY, HOSTS, Host, Hosts, NONE, twin};
use crate::schedule::{Ms, Setup};

/// The port of the first process.
pub(super) const FIRST_PORT: u16 = 7_000;
pub(super) const RETRANSMISSION: Ms = 200;

pub(crate) struct Network {
    paths: Vec<Path>,
    pub(crate) connections: Vec<Connection>,
    /// The connections that either side still has.
    pub(super) open: Vec<usize>,
    pub(super) ports: Ports,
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
    /// The proxy process that has opened it, if it leads to a member or a sentinel.
    pub(crate) process: usize,
    /// The host that has opened it.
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
    pub(super) session: Session,
    /// Whether a task has accepted it, such as a proxy's. Otherwise a simulated server has.
    pub(super) has_two_sockets: bool,
    pipes: [Pipe; 2],
    /// By the direction in which each sends.
    ends: [End; 2],
}

#[derive(Default)]
struct Pipe {
    /// Each with its time of arrival.
    packets: VecDeque<(Ms, Packet)>,
    /// The size of their data.
    bytes: usize,
    held_until: Ms,
}

pub(super) enum Packet {
    Data(Bytes),
    Fin,
    Reset,
}

impl Packet {
    fn len(&self) -> usize {
        if let Self::Data(data) = self { data.len() } else { 0 }
    }
}

impl Pipe {
    fn pop(&mut self) -> Packet {
        let (_, packet) = self.packets.pop_front().expect("a packet is due");
        self.bytes -= packet.len();
        packet
    }

    fn put_back(&mut self, at: Ms, packet: Packet) {
        self.bytes += packet.len();
        self.packets.push_front((at, packet));
    }
}

impl Direction {
    pub(super) const BOTH: [Self; 2] = [Self::Requests, Self::Replies];

    pub(super) fn reverse(self) -> Self {
        if self == Self::Requests { Self::Replies } else { Self::Requests }
    }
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
            let round_trip = match (index / HOSTS).max(index % HOSTS) {
                APPLICATIONS => 1,
                FIRST_OTHER.. => (shortest / 2).max(1),
                host if host < hosts => random.between(shortest, longest),
                _ => 0,
            };
            Path { round_trip, ..Path::default() }
        };
        Self {
            paths: (0..HOSTS * HOSTS).map(path).collect(),
            connections: Vec::new(),
            open: Vec::new(),
            ports: Ports::default(),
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

    /// Returns the end that sends in `direction`.
    pub(super) fn end(&mut self, direction: Direction) -> &mut End {
        &mut self.ends[direction as usize]
    }

    /// Returns how much of what was sent in `direction` has yet to be read.
    pub(super) fn backlog(&self, direction: Direction) -> usize {
        self.pipes[direction as usize].bytes + self.ends[direction.reverse() as usize].unread.len()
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
    pub(super) fn send(&mut self, id: usize, direction: Direction, at: Ms, packet: Packet) {
        let Connection { proxy, server, .. } = self.network.connections[id];
        let one_way = u64::midpoint(self.round_trip(proxy, server), u64::from(direction == Direction::Requests));
        let arrives = at + one_way + self.random.between(0, self.setup.jitter);
        let pipe = &mut self.network.connections[id].pipes[direction as usize];
        pipe.bytes += packet.len();
        pipe.packets.push_back((arrives, packet));
        if pipe.packets.len() == 1 {
            self.plan(arrives, Due::Delivery(id, direction));
        }
    }

    /// Takes back what the server has not run yet, and delivers it again at `until`.
    pub(super) fn hold_input(&mut self, id: usize, input: Bytes, until: Ms) {
        self.network.hold(id, Direction::Requests, until);
        self.network.connections[id].pipes[Direction::Requests as usize].put_back(self.now, Packet::Data(input));
    }

    pub(super) fn deliver(&mut self, id: usize, direction: Direction) {
        loop {
            let Connection { proxy, server, has_two_sockets, .. } = self.network.connections[id];
            let is_for_server = direction == Direction::Requests && !has_two_sockets;
            let frozen_until = if is_for_server { self.conditions[server].frozen_until } else { 0 };
            let stopped_until = self.network.path(proxy, server).cut_until.max(frozen_until);

            let pipe = &mut self.network.connections[id].pipes[direction as usize];
            let Some(at) = pipe.packets.front().map(|(at, _)| stopped_until.max(pipe.held_until).max(*at)) else {
                return;
            };
            if at > self.now {
                return self.plan(at, Due::Delivery(id, direction));
            }

            let packet = pipe.pop();
            if is_for_server {
                self.deliver_to_server(id, packet);
            } else {
                self.deliver_to_socket(id, direction.reverse(), packet);
            }
        }
    }

    fn deliver_to_server(&mut self, id: usize, packet: Packet) {
        let connection = &mut self.network.connections[id];
        match packet {
            Packet::Data(data) if self.now < connection.served_until => self.serve(id, &data),
            _ if self.up.has(connection.server) => self.close(id, self.now),
            Packet::Data(_) if connection.end(Direction::Requests).is_open() => {
                connection.pipes[Direction::Requests as usize].put_back(self.now + RETRANSMISSION, packet);
            }
            _ => {}
        }
    }

    /// Delivers what has waited for a server that no longer is frozen.
    pub(super) fn thaw_server(&mut self, host: Host) {
        self.conditions[host].frozen_until = 0;
        for id in self.network.between(!NONE, Hosts::one(host)) {
            self.plan(self.now, Due::Delivery(id, Direction::Requests));
        }
    }

    /// The server closes a connection at `at`.
    pub(super) fn close(&mut self, id: usize, at: Ms) {
        self.network.connections[id].served_until = self.network.connections[id].served_until.min(at);
        self.send(id, Direction::Replies, at, Packet::Fin);
    }

    pub(super) fn heal_network(&mut self) {
        for path in &mut self.network.paths {
            let disturbed_until = path.disturbed_until.min(self.now);
            *path = Path { round_trip: path.round_trip, disturbed_until, ..Path::default() };
        }
        self.network.name_server_down_until = self.network.name_server_down_until.min(self.now);
        self.network.notices_denied_until = self.network.notices_denied_until.map(|until| until.min(self.now));
        for id in self.network.open.clone() {
            for direction in Direction::BOTH {
                self.network.connections[id].end(direction).wake();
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
    pub(super) fn route(&self, proxy: Host, member: usize) -> Host {
        let is_twice = self.setup.canary == Some(Canary::OneServerVotesTwice) && member == 1;
        let master = self.masters[if is_twice { 0 } else { member }];
        if self.now < self.network.path(proxy, master).misrouted_until { twin(master) } else { master }
    }
}
