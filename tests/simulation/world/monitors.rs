//! Replication and automatic failover, by Sentinel or within a cluster.
//!
//! Both work alike here. Each monitor has a view of every member's master, and adopts newer ones from those that it
//! reaches. A replica is promoted when it reaches a majority of monitors that have lost its master.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use redlock_locks::protocol::{Answer, key_slot};

use super::network::ip;
use super::{TICK, World};
use crate::history::note;
use crate::hosts::{FIRST_PROXY, Host, Hosts, MASTERS, MEMBER_NAMES, MEMBERS, SENTINELS, SERVERS, twin};
use crate::oracles::Loss;
use crate::schedule::{Discovery, Ms};
use crate::server::resp::{Command, bulk, count, error, number, ok};

/// `down-after-milliseconds` and `cluster-node-timeout`.
const DOWN_AFTER: Ms = 1_500;
const ELECTION: Ms = 500;
pub(super) const REPLICATION_LAG: Ms = 1_000;

/// The hash slot of each member. Each is on a shard of its own.
pub(super) static SLOTS: LazyLock<[u16; MEMBERS]> =
    LazyLock::new(|| std::array::from_fn(|member| key_slot(key_tag(member).as_bytes())));

pub(crate) fn key_tag(member: usize) -> String {
    format!("{{redlock:{member}}}")
}

pub(crate) struct Monitors {
    views: [[View; MEMBERS]; FIRST_PROXY],
}

#[derive(Debug, Clone, Copy)]
struct View {
    epoch: u64,
    master: Host,
    reached_at: Ms,
}

impl Monitors {
    pub(super) fn new() -> Self {
        Self { views: [std::array::from_fn(|master| View { epoch: 0, master, reached_at: 0 }); FIRST_PROXY] }
    }
}

impl World {
    /// Returns the members that fail over by themselves.
    pub(crate) fn monitored(&self) -> Hosts {
        MASTERS.filter(|member| matches!(self.setup.discovery[member], Discovery::Sentinel | Discovery::Cluster))
    }

    /// Returns the hosts that have a view of a member, and those that vote on its failover.
    fn monitors_of(&self, member: usize) -> (Hosts, Hosts) {
        match self.setup.discovery[member] {
            Discovery::Cluster => (SERVERS, self.masters.into_iter().collect()),
            _ => (SENTINELS, SENTINELS),
        }
    }

    pub(super) fn monitor(&mut self) {
        if !self.now.is_multiple_of(5 * TICK) {
            return;
        }
        for member in self.monitored().iter() {
            let ((monitors, voters), standby) = (self.monitors_of(member), twin(self.masters[member]));
            (monitors & self.up).iter().for_each(|monitor| self.update_view(monitor, monitors, member));
            let has_lost_it =
                |voter: Host| self.monitors.views[voter][member].reached_at + DOWN_AFTER + ELECTION < self.now;
            let support = voters.filter(|voter| self.reaches(voter, standby) && has_lost_it(voter));
            if support.count() > voters.count() / 2 && self.servers[standby].master.is_some() {
                self.promote(standby);
            }
        }
        if self.now.is_multiple_of(REPLICATION_LAG) {
            SERVERS.iter().for_each(|replica| self.replicate(replica));
        }
    }

    fn update_view(&mut self, monitor: Host, monitors: Hosts, member: usize) {
        let (own, peers) = (self.monitors.views[monitor][member], monitors.filter(|peer| self.reaches(monitor, peer)));
        let newest = peers.iter().map(|peer| self.monitors.views[peer][member]).max_by_key(|view| view.epoch);
        let mut view = newest.filter(|view| view.epoch > own.epoch).unwrap_or(own);
        if self.reaches(monitor, view.master) {
            view.reached_at = self.now;
        }
        self.monitors.views[monitor][member] = view;
        if view.master != own.master {
            self.publish(monitor, b"+switch-master", MEMBER_NAMES[member].as_bytes());
        }
        let old = twin(self.masters[member]);
        if view.master != old && self.reaches(monitor, old) && self.servers[old].master.is_none() {
            self.demote(old);
        }
    }

    /// Whether enough monitors that `proxy` reaches name the member's master, and see no fault in it.
    pub(crate) fn is_announced(&self, proxy: Host, member: usize) -> bool {
        let ((_, voters), master) = (self.monitors_of(member), self.masters[member]);
        let announces =
            |voter: Host| self.monitors.views[voter][member].master == master && !self.is_down(voter, member);
        match self.setup.discovery[member] {
            Discovery::Cluster => self.is_cluster_up(master),
            _ => voters.filter(|voter| self.is_prompt(proxy, voter) && announces(voter)).count() > voters.count() / 2,
        }
    }

    /// Whether the monitors could carry out a failover to `standby` that an operator asks for.
    pub(super) fn can_promote(&self, standby: Host) -> bool {
        let (monitors, _) = self.monitors_of(standby % MEMBERS);
        let reach_both = |monitor| self.reaches(monitor, standby) && self.reaches(monitor, twin(standby));
        self.servers[standby].master.is_some() && monitors.iter().all(reach_both)
    }

    pub(super) fn promote(&mut self, standby: Host) {
        note(None, || format!("{:?} becomes the master", Hosts::one(standby)));
        let (member, newest) = (standby % MEMBERS, self.monitors.views.iter().flatten().map(|view| view.epoch).max());
        (self.masters[member], self.servers[standby].master) = (standby, None);
        for monitor in self.monitors_of(member).0.filter(|monitor| self.reaches(monitor, standby)).iter() {
            self.monitors.views[monitor][member] =
                View { epoch: newest.unwrap_or(0) + 1, master: standby, reached_at: self.now };
            self.publish(monitor, b"+switch-master", MEMBER_NAMES[member].as_bytes());
        }
        self.note_loss(standby, Loss::Failover);
        self.mirror(standby, None);
    }

    pub(super) fn demote(&mut self, server: Host) {
        note(None, || format!("{:?} becomes a replica", Hosts::one(server)));
        self.servers[server].master = Some((ip(twin(server)).to_string(), self.servers[twin(server)].run.clone()));
        if self.setup.discovery[server % MEMBERS] == Discovery::Sentinel {
            self.clients_of(Hosts::one(server)).into_iter().for_each(|id| self.close(id, self.now));
        }
        self.replicate(server);
    }

    /// Each key keeps its remaining time, so that a difference of the clocks does not prolong locks for that long.
    pub(super) fn replicate(&mut self, replica: Host) {
        let is_following = self.servers[replica].master.is_some() && self.reaches(replica, twin(replica));
        let master = self.server(twin(replica));
        master.statistics.full_syncs += u64::from(is_following && !master.has_replica);
        master.has_replica = is_following;
        if is_following {
            let (mut copy, run) = (master.store.clone(), master.run.clone());
            let server = self.server(replica);
            let ahead = server.store.now_ms() - copy.now_ms();
            copy.shift(|expiry| expiry + ahead);
            server.store.replace(copy);
            server.store.changed.sort();
            server.store.changed.dedup();
            server.master = Some((ip(twin(replica)).to_string(), run));
        }
    }

    fn is_down(&self, monitor: Host, member: usize) -> bool {
        self.monitors.views[monitor][member].reached_at + DOWN_AFTER < self.now
    }

    fn is_cluster_up(&self, node: Host) -> bool {
        MASTERS.filter(|member| !self.is_down(node, member)).count() > MEMBERS / 2
    }

    pub(super) fn sentinel(&self, sentinel: Host, subcommand: &[u8], service: &[u8], port: u16) -> Answer {
        let Some(member) = MEMBER_NAMES.iter().position(|name| name.as_bytes() == service) else {
            return error("ERR No such master with that name");
        };
        let View { epoch, master, .. } = self.monitors.views[sentinel][member];
        let list = |text: String| Answer::Array(text.split(' ').map(bulk).collect());
        let describe = |server, is_down, rest: &str| {
            list(format!("ip {} port {port} flags {}{rest}", ip(server), if is_down { "s_down," } else { "" }))
        };
        match subcommand {
            b"MASTER" => {
                let rest = format!("master config-epoch {epoch} num-slaves 1 num-other-sentinels 2");
                describe(master, self.is_down(sentinel, member), &rest)
            }
            b"GET-MASTER-ADDR-BY-NAME" => list(format!("{} {port}", ip(master))),
            b"REPLICAS" if self.setup.hides_replicas => Answer::Array(Vec::new()),
            b"REPLICAS" => Answer::Array(vec![describe(twin(master), !self.reaches(sentinel, twin(master)), "slave")]),
            b"CKQUORUM" if SENTINELS.filter(|peer| self.reaches(sentinel, peer)).count() > 1 => ok(),
            b"CKQUORUM" => error("NOQUORUM 1 usable Sentinels."),
            _ => error("ERR unknown subcommand"),
        }
    }

    pub(super) fn cluster(&mut self, node: Host, words: &[&[u8]], port: u16) -> Answer {
        let views = self.monitors.views[node];
        match (self.setup.discovery[node % MEMBERS], words) {
            (Discovery::OneShard, [b"INFO"]) => bulk("cluster_state:ok\r\ncluster_size:1\r\n"),
            (Discovery::Cluster, [b"INFO"]) => {
                let state = if self.is_cluster_up(node) { "ok" } else { "fail" };
                let epoch = views.iter().map(|view| view.epoch).max().unwrap_or(0);
                bulk(format!("cluster_state:{state}\r\ncluster_size:{MEMBERS}\r\ncluster_current_epoch:{epoch}\r\n"))
            }
            (Discovery::Cluster, [b"SLOTS"]) => {
                let describe = |host| {
                    Answer::Array(vec![bulk(ip(host).to_string()), count(port.into()), bulk(format!("{host:040}"))])
                };
                let shard = |(member, View { master, .. })| {
                    let (first, last) = slots_of(member).into_inner();
                    Answer::Array(vec![
                        count(first.into()),
                        count(last.into()),
                        describe(master),
                        describe(twin(master)),
                    ])
                };
                Answer::Array(views.into_iter().enumerate().map(shard).collect())
            }
            (Discovery::Cluster, [b"GETKEYSINSLOT", slot, most]) => {
                let keys =
                    self.server(node).store.keys().into_iter().filter(|key| key_slot(key) == number::<u16>(slot));
                Answer::Array(keys.take(number(most)).map(Answer::Bulk).collect())
            }
            _ => error("ERR This instance has cluster support disabled"),
        }
    }

    /// Returns the error of a cluster's node that does not serve the command's slot.
    pub(super) fn redirection(&self, node: Host, command: &Command<'_>, port: u16) -> Option<Answer> {
        (self.setup.discovery[node % MEMBERS] == Discovery::Cluster).then_some(())?;
        let slot = key_slot(command.keys().first()?);
        if !self.is_cluster_up(node) {
            return Some(error("CLUSTERDOWN The cluster is down"));
        }
        let member = [node % MEMBERS].into_iter().chain(0..MEMBERS).find(|member| slots_of(*member).contains(&slot))?;
        let owner = self.monitors.views[node][member].master;
        (owner != node).then(|| Answer::Error(format!("MOVED {slot} {}:{port}", ip(owner)).into()))
    }
}

/// Returns the slots of a member's shard.
fn slots_of(member: usize) -> RangeInclusive<u16> {
    let (own, all) = (SLOTS[member], SLOTS.into_iter());
    let next = all.clone().filter(|slot| *slot > own).min().unwrap_or(16_384);
    if all.min() == Some(own) { 0..=next - 1 } else { own..=next - 1 }
}
