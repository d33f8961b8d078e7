//! Runs the requests that reach a host, and answers those about connections: `CLIENT` and pub/sub.

use bytes::{Bytes, BytesMut};
use redlock_locks::protocol::Answer;

use super::network::{Connection, Direction, FIRST_PORT, Packet};
use super::{Due, World};
use crate::history::note;
use crate::hosts::{Host, Hosts, MEMBERS, NONE, OTHER_SERVERS, SENTINELS, SERVERS, twin};
use crate::oracles::Writer;
use crate::schedule::{Discovery, Event, Ms};
use crate::server::resp::{self, Command, bulk, count, error, number, ok};

/// An [`Event::Before`] that waits for its request.
pub(crate) struct Trap {
    pub(super) command: &'static str,
    pub(super) servers: Hosts,
    pub(super) delay: Ms,
    pub(super) events: Vec<Event>,
}

impl World {
    pub(super) fn serve(&mut self, id: usize, data: &[u8]) {
        if OTHER_SERVERS.has(self.network.connections[id].server) {
            return self.serve_session(id, data);
        }

        let (mut input, mut output) = (std::mem::take(&mut self.network.connections[id].input), BytesMut::new());
        input.extend_from_slice(data);
        while let Some((_, length)) = resp::decode(&input) {
            let request = input.split_to(length);
            let (command, _) = resp::decode(&request).expect("it is complete");
            let delay = self.spring_trap(id, &command);
            if self.is_overtaken(id, &command, delay.is_some()) {
                self.overtake(id, &mut input);
            }

            if let Some(delay) = delay {
                self.network.connections[id].busy_until = if self.is_parallel(id) { self.now + delay } else { 0 };
                self.hold_input(id, [request, input.split()].concat().into(), self.now + delay);
                break;
            }
            self.run_command(id, &command, &mut output);
            output.extend_from_slice(&std::mem::take(&mut self.network.connections[id].early_replies));
        }
        // An empty buffer would keep the memory of its largest request.
        self.network.connections[id].input = BytesMut::from(&input[..]);
        if !output.is_empty() {
            let done = self.conditions[self.network.connections[id].server].idle_at / 1_000;
            self.send(id, Direction::Replies, done.max(self.now), Packet::Data(output.freeze()));
        }
    }

    pub(super) fn run_command(&mut self, id: usize, command: &Command<'_>, output: &mut BytesMut) {
        let faked = self.setup.canary.and_then(|canary| canary.at_server(self, id, command));
        resp::encode(&faked.unwrap_or_else(|| self.answer(id, command)), output);
    }

    fn spring_trap(&mut self, id: usize, command: &Command<'_>) -> Option<Ms> {
        // A trap for `CLIENT` aims at a handshake, not at the far more frequent barriers.
        if matches!(command.words[..], [b"CLIENT", b"ID"]) {
            return None;
        }

        let Connection { proxy, server, .. } = self.network.connections[id];
        let is_trial = || command.keys().first().is_some_and(|key| key.ends_with(b":trial"));
        let is_for_it = |trap: &Trap| trap.servers.has(server) && trap.command == command.name() && !is_trial();
        let trap = self.traps.remove(self.traps.iter().position(is_for_it)?);
        note(None, || format!("`{}` of {:?} to {:?} is held up", trap.command, Hosts::one(proxy), Hosts::one(server)));
        for event in trap.events {
            self.plan(self.now, Due::Event(Box::new(event)));
        }
        self.struck.notify_waiters();
        (trap.delay > 0).then_some(trap.delay)
    }

    pub(crate) fn answer(&mut self, id: usize, command: &Command<'_>) -> Answer {
        let Connection { proxy, server, .. } = self.network.connections[id];
        let port = self.network.connections[id].port();
        match command.words[..] {
            [b"CLIENT", ref words @ ..] => self.answer_client(id, words),
            [b"SUBSCRIBE" | b"PUBLISH", ..] if self.now < self.network.notices_denied_until[proxy] => {
                error("NOPERM No permissions to access a channel")
            }
            [b"SUBSCRIBE", ref channels @ ..] => {
                self.network.connections[id].channels = channels.iter().copied().map(Bytes::copy_from_slice).collect();
                Answer::Array(vec![bulk("subscribe"), bulk(channels[0]), count(1)])
            }
            [b"PUBLISH", channel, message] => count(self.publish(server, channel, message)),
            [b"SENTINEL", subcommand, service] if SENTINELS.has(server) => {
                self.sentinel(server, subcommand, service, port)
            }
            [b"CLUSTER", ref words @ ..] => self.cluster(server, words, port),
            _ => self.redirection(server, command, port).unwrap_or_else(|| self.execute(id, command)),
        }
    }

    /// A throttled server is a queue, so a command can be evaluated immediately, as of the time of its turn.
    fn execute(&mut self, id: usize, command: &Command<'_>) -> Answer {
        let (Connection { process, server: host, .. }, now) = (&self.network.connections[id], self.now);
        let (process, host, port) = (*process, *host, self.network.connections[id].port());
        let condition = &mut self.conditions[host];
        // The load tests' rates leave out this read of each probe.
        if self.service_time > 0 && !command.keys().iter().any(|key| key.ends_with(b":movable")) {
            let locks = command.keys().iter().filter(|key| key.windows(5).any(|part| part == b"lock#")).count();
            condition.idle_at = condition.idle_at.max(now * 1_000) + self.service_time * locks.max(1) as u64;
        }
        self.servers[host].store.is_full = now < condition.memory_full_until && self.random.percent(50);
        self.servers[host].lacks_replicas = now < condition.refuses_writes_until;
        // What a replica has got from its master is not this command's doing.
        self.mirror(host, None);
        let answer = self.server(host).execute(command, port);
        self.note_command(host, Some(process), command);
        self.mirror(host, Some(Writer::of(process, command)));
        answer
    }

    /// Runs a command of someone other than a proxy.
    pub(crate) fn call(&mut self, host: Host, command: &Command<'_>) -> Answer {
        self.servers[host].store.is_full = false;
        self.servers[host].lacks_replicas = false;
        let answer = self.server(host).execute(command, FIRST_PORT);
        if !SERVERS.has(host) {
            return answer;
        }

        if !matches!(answer, Answer::Error(_)) {
            self.note_command(host, None, command);
        }
        self.mirror(host, None);
        answer
    }

    pub(super) fn save_periodically(&mut self) {
        for host in (self.up & SERVERS).iter() {
            if self.servers[host].config.saves_periodically && self.server(host).is_save_due() {
                self.call(host, &Command::parse("BGSAVE"));
            }
        }
    }

    pub(super) fn answer_client(&mut self, id: usize, words: &[&[u8]]) -> Answer {
        let mut clients = self.clients_of(Hosts::one(self.network.connections[id].server));
        match *words {
            [b"ID"] => {
                self.wait_for_threads(self.network.connections[id].server);
                count(id)
            }
            [b"SETNAME", name] => {
                self.network.connections[id].name = name.escape_ascii().to_string();
                ok()
            }
            [b"LIST", ref filter @ ..] => {
                clients.retain(|id| filter.get(1).is_none_or(|wanted| *id == number::<usize>(wanted)));
                let line = |id: usize| format!("id={id} name={}\n", self.network.connections[id].name);
                bulk(clients.into_iter().map(line).collect::<String>())
            }
            [b"KILL", b"ID", other] if clients.contains(&number(other)) => count(self.kill_client(number(other))),
            [b"KILL", b"ID", _] => count(0),
            _ => error("ERR unknown subcommand"),
        }
    }

    fn wait_for_threads(&mut self, host: Host) {
        if SERVERS.has(host) && self.setup.barrier_time > 0 {
            let condition = &mut self.conditions[host];
            condition.idle_at = condition.idle_at.max(self.now * 1_000) + self.setup.barrier_time * 1_000;
        }
    }

    /// Returns the number of connections that it reports as killed.
    fn kill_client(&mut self, id: usize) -> usize {
        let Connection { served_until, busy_until, .. } = self.network.connections[id];
        if served_until != Ms::MAX {
            return 0;
        }

        // Dragonfly still runs what it has read.
        let mut ends = self.now;
        if self.is_parallel(id) {
            ends = (self.now + self.random.between(0, self.setup.jitter)).max(busy_until + 1);
        }
        self.close(id, ends);
        1
    }

    pub(super) fn clients_of(&self, servers: Hosts) -> Vec<usize> {
        let mut clients = self.network.between(!NONE, servers);
        clients.retain(|id| self.now < self.network.connections[*id].served_until);
        clients
    }

    /// Returns the number of receivers.
    pub(super) fn publish(&mut self, host: Host, channel: &[u8], message: &[u8]) -> usize {
        let is_cluster = SERVERS.has(host) && self.setup.discovery[host % MEMBERS] == Discovery::Cluster;
        let is_told = |node: Host| {
            (is_cluster || self.servers[node].master.is_some() && node == twin(host)) && self.reaches(host, node)
        };
        let servers = if SERVERS.has(host) { SERVERS.filter(is_told) | Hosts::one(host) } else { Hosts::one(host) };
        let (mut receivers, mut push) = (self.clients_of(servers), BytesMut::new());
        receivers.retain(|id| self.network.connections[*id].channels.iter().any(|it| it == channel));
        resp::encode(&Answer::Array(vec![bulk("message"), bulk(channel), bulk(message)]), &mut push);
        let push = push.freeze();
        for id in &receivers {
            self.send(*id, Direction::Replies, self.now, Packet::Data(push.clone()));
        }
        receivers.len()
    }
}
