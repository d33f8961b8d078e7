//! Carries out the events of a schedule, and heals them at its end.

use super::network::Direction;
use super::serving::Trap;
use super::{Condition, Due, World, operator};
use crate::canaries::Canary;
use crate::history::note;
use crate::hosts::{
    FIRST_OTHER, FIRST_PROXY, Host, Hosts, MASTERS, MEMBERS, NONE, OTHER_SERVERS, PROXIES, SENTINELS, SERVERS, U, V,
    twin,
};
use crate::oracles::Loss;
use crate::schedule::{EVER, Event, How, Ms, Old};
use crate::server::Eviction;
use crate::server::resp::Command;

/// The time at each end of a night that is not skipped.
const DUSK: Ms = 10_000;

impl World {
    pub(crate) fn apply(&mut self, event: Event) {
        let starts_clients = matches!(event, Event::Run(_) | Event::RunCrowd(_) | Event::RunWorker(_));
        if !starts_clients && !matches!(event, Event::Before(..) | Event::Alone(..)) {
            note(None, || format!("* {event}"));
            self.truth.disturbed_at = self.now;
            self.note_trouble(&event);
        }
        let now = self.now;
        match event {
            Event::Run(client) => return client.start(self),
            Event::RunCrowd(crowd) => return crowd.start(self),
            Event::RunWorker(worker) => return worker.start(self),
            Event::RunPrograms(programs) => programs.start(self),
            Event::Stop(hosts, how, down) => self.running(hosts).iter().for_each(|host| self.stop(host, how, down)),
            Event::Start(hosts) => self.locate(hosts).iter().for_each(|host| self.start(host)),
            Event::Freeze(hosts, lasts) => {
                self.impose(self.running(hosts & OTHER_SERVERS), |it| it.frozen_until = now + lasts);
                self.freeze(hosts, now + lasts);
            }
            Event::Reconfigure(proxies, front) => {
                proxies.iter().for_each(|host| self.setup.proxies[host - FIRST_PROXY].front = Some(front));
            }
            Event::FillClients(servers, lasts) => {
                self.impose(self.locate(servers), |it| it.clients_full_until = now + lasts);
            }
            Event::Pause(proxies, lasts) => self.pause(proxies, now + lasts),
            // `play` does it.
            Event::Alone(..) => return,
            Event::Cut(ones, others, lasts) => self.cut(ones, others, now + lasts),
            Event::Isolate(hosts, lasts) => self.cut(hosts, !hosts, now + lasts),
            Event::Hold(from, to, lasts) => self.hold(self.locate(from), self.locate(to), now + lasts),
            Event::Reset(proxies, servers) => self.reset(proxies, self.locate(servers)),
            Event::Clog(proxies, servers, lasts) => {
                self.network.change_paths(proxies, self.locate(servers), |path| path.clogged_until = now + lasts);
                self.network.disturb(proxies, self.locate(servers), now + lasts);
            }
            Event::Slow(ones, others, by, lasts) => {
                self.network.change_paths(self.locate(ones), self.locate(others), |path| {
                    (path.slowed_by, path.slow_until) = (by, now + lasts);
                });
            }
            Event::Misroute(proxies, members, lasts) => {
                self.network.change_paths(proxies, self.locate(members), |path| path.misrouted_until = now + lasts);
            }
            Event::NameServerDown(lasts) => self.network.name_server_down_until = now + lasts,
            Event::DenyNotices(proxies, lasts) => self.deny_notices(proxies, now + lasts),
            Event::Call(servers, line) => {
                self.running(servers).iter().for_each(|host| drop(self.call(host, &Command::parse(line))));
            }
            Event::FillDisk(servers, lasts) => self.impose(self.locate(servers), |it| it.disk_full_until = now + lasts),
            Event::FillMemory(servers, lasts) => {
                self.running(servers).iter().for_each(|host| self.fill(host, now + lasts));
            }
            Event::RefuseWrites(servers, lasts) => {
                self.impose(self.locate(servers), |it| it.refuses_writes_until = now + lasts);
            }
            Event::Night(how, lasts) => self.begin_night(how, lasts),
            Event::Step(servers, by) => self.step(self.locate(servers), by),
            Event::Throttle(rate) => self.service_time = 1_000_000 / rate,
            Event::Failover(U, old) => self.fail_over_upstream(old),
            Event::Failover(members, old) => self.locate(members).iter().for_each(|master| self.fail_over(master, old)),
            Event::RaiseMaxTtl(by) => operator::raise_max_ttl(self, by),
            Event::LowerMaxTtl(proxies, to) => operator::lower_max_ttl(self, proxies, to),
            Event::ChangeMembers(members, proxies) => operator::change_members(self, members, proxies),
            Event::Begin(proxies) => operator::begin(self, proxies),
            Event::BeginNow(proxies) => operator::begin_now(self, proxies),
            Event::Break(lock) => operator::break_lock(self, lock),
            Event::Before(command, servers, delay, events) => {
                self.traps.push(Trap { command, servers: self.locate(servers), delay, events });
            }
        }
        self.watch();
    }

    fn begin_night(&mut self, how: Option<How>, lasts: Ms) {
        self.apply(how.map_or(Event::Freeze(PROXIES, lasts), |how| Event::Stop(PROXIES, how, lasts)));
        self.plan(self.now + DUSK, Due::Skip(self.now + lasts - DUSK));
    }

    fn impose(&mut self, servers: Hosts, change: impl Fn(&mut Condition)) {
        servers.iter().for_each(|host| change(&mut self.conditions[host]));
    }

    fn pause(&mut self, proxies: Hosts, until: Ms) {
        for process in self.processes.iter().filter(|it| proxies.has(it.host) && it.is_serving()) {
            process.machine.stop_clock();
        }
        self.freeze(proxies, until);
    }

    /// Translates masters and standbys to the servers that have those roles now.
    fn locate(&self, hosts: Hosts) -> Hosts {
        let is_swapped = |host: Host| {
            let is_upstream_swapped = Self::is_first_upstream(host) && self.upstream != FIRST_OTHER;
            is_upstream_swapped || SERVERS.has(host) && self.masters[host % MEMBERS] >= MEMBERS
        };
        hosts.iter().map(|host| if is_swapped(host) { twin(host) } else { host }).collect()
    }

    fn running(&self, hosts: Hosts) -> Hosts {
        self.locate(hosts) & self.up
    }

    pub(super) fn start(&mut self, host: Host) {
        if self.up.has(host) || PROXIES.has(host) && host >= FIRST_PROXY + self.setup.proxies.len() {
            return;
        }
        self.up = self.up | Hosts::one(host);
        if PROXIES.has(host) {
            return self.start_proxy(host);
        }
        note(None, || format!("{:?} starts", Hosts::one(host)));
        if (SERVERS | OTHER_SERVERS).has(host) {
            let run =
                if self.setup.canary == Some(Canary::RunIgnored) { host as u64 } else { self.random.bits() >> 32 };
            self.server(host).start(format!("{run:08x}"));
        }
        if SERVERS.has(host) {
            self.check_finality_on(host);
        }
    }

    pub(super) fn stop(&mut self, host: Host, how: How, down: Ms) {
        self.up = self.up & !Hosts::one(host);
        self.plan(self.now + down, Due::Start(host));
        if PROXIES.has(host) {
            return self.stop_proxy(host, how);
        }
        for id in self.clients_of(Hosts::one(host)) {
            match how {
                How::PowerLoss => self.network.connections[id].served_until = self.now,
                _ => self.close(id, self.now),
            }
        }
        if SERVERS.has(host) {
            let is_complete = self.server(host).stop(how);
            self.note_loss(host, Loss::Restart { is_complete });
            self.mirror(host, None);
        } else if OTHER_SERVERS.has(host) {
            self.server(host).stop(how);
            self.thaw_server(host);
        }
    }

    fn cut(&mut self, ones: Hosts, others: Hosts, until: Ms) {
        let (ones, others) = (self.locate(ones), self.locate(others));
        self.network.change_paths(ones, others, |path| path.cut_until = path.cut_until.max(until));
        self.network.disturb(ones, others, until);
    }

    fn hold(&mut self, from: Hosts, to: Hosts, until: Ms) {
        for (direction, proxies, servers) in [(Direction::Requests, from, to), (Direction::Replies, to, from)] {
            self.network.between(proxies, servers).into_iter().for_each(|id| self.network.hold(id, direction, until));
        }
    }

    fn reset(&mut self, proxies: Hosts, servers: Hosts) {
        for id in self.network.between(proxies, servers) {
            self.network.connections[id].end(Direction::Requests).cut_off();
        }
        self.network.disturb(proxies, servers, self.now + 1);
    }

    fn deny_notices(&mut self, proxies: Hosts, until: Ms) {
        proxies.iter().for_each(|proxy| self.network.notices_denied_until[proxy] = until);
        for id in self.network.between(proxies, SERVERS) {
            if !self.network.connections[id].channels.is_empty() {
                self.close(id, self.now);
            }
        }
    }

    fn fill(&mut self, host: Host, until: Ms) {
        if self.server(host).config.eviction == Eviction::Never {
            self.conditions[host].memory_full_until = until;
        } else if self.servers[host].evict(&mut self.random) > 0 {
            self.note_loss(host, Loss::Eviction);
            self.mirror(host, None);
        }
    }

    fn step(&mut self, servers: Hosts, by: i64) {
        self.note_step(servers, by);
        for host in servers.iter() {
            let server = self.server(host);
            // Every key now expires at another time of the world.
            let keys = server.store.keys();
            server.store.changed.extend(keys);
            server.clock_offset = server.clock_offset.saturating_add_signed(by * 1_000);
            self.mirror(host, None);
        }
    }

    fn fail_over(&mut self, master: Host, old: Old) {
        let is_monitored = self.monitored().has(master % MEMBERS);
        if is_monitored && !self.can_promote(twin(master)) {
            return;
        }
        self.start(twin(master));
        self.promote(twin(master));
        match old {
            Old::LivesOn if !is_monitored => {}
            Old::Stops if self.up.has(master) => self.stop(master, How::Crash, EVER),
            _ => self.demote(master),
        }
    }

    /// Subscriptions stay on a demoted server. A proxy that has no others misses notices when these servers stop.
    fn note_lost_notices(&mut self, stopping: Hosts) {
        let subscribers = |servers: Hosts| -> Hosts {
            let connections = self.clients_of(servers).into_iter().map(|id| &self.network.connections[id]);
            connections.filter(|it| !it.channels.is_empty()).map(|it| it.proxy).collect()
        };
        let deaf = subscribers(stopping) & !subscribers(SERVERS & !stopping);
        deaf.iter().for_each(|proxy| self.network.notices_denied_until[proxy] = self.now);
    }

    /// Ends all faults that keep a member from answering. A disk stays full if the server can work without it.
    pub(crate) fn heal(&mut self) {
        note(None, || "* all heals".to_owned());
        self.healed_at = self.now;
        self.verdict.counts.insert("notices", self.processes.iter().map(|it| it.counters.notices_sent.value()).sum());
        self.traps.clear();
        self.agenda.retain(|_, due| !matches!(due, Due::Start(_) | Due::Event(_)));
        self.heal_network();
        (0..self.processes.len()).for_each(|process| self.thaw(process));
        for (condition, server) in self.conditions.iter_mut().zip(&self.servers) {
            condition.memory_full_until = 0;
            condition.refuses_writes_until = 0;
            condition.clients_full_until = 0;
            condition.frozen_until = 0;
            if server.config.saves_periodically || server.file.saves_periodically {
                condition.disk_full_until = 0;
            }
        }
        self.truth.unsaved.iter().for_each(|host| self.conditions[host].disk_full_until = 0);
        let replaced = self.running((MASTERS & !self.monitored()).standbys());
        let outdated = self.processes.iter().filter(|it| it.is_serving() && it.configured != self.configured);
        let outdated: Hosts = outdated.map(|process| process.host).collect();
        self.note_lost_notices(replaced);
        (replaced | outdated).iter().for_each(|host| self.stop(host, How::Clean, EVER));
        let upstreams = if self.setup.upstream_disk.is_some() { U | V } else { NONE };
        self.locate(MASTERS | self.monitored().standbys() | SENTINELS | PROXIES | upstreams)
            .iter()
            .for_each(|host| self.start(host));
    }
}
