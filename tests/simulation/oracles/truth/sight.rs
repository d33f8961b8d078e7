//! Which members answer each proxy.

use super::{NOTICING, Standing};
use crate::hosts::{Host, Hosts, MEMBERS, twin};
use crate::oracles::Excuse;
use crate::schedule::{Discovery, Ms};
use crate::world::{Process, World};

/// The members as one proxy process could find them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sight {
    pub(crate) answering: Hosts,
    /// Those that answer well within its timeouts.
    pub(crate) prompt: Hosts,
    /// Those that have answered for long enough that it must be connected.
    pub(crate) connected: Hosts,
    /// The last time at which each was not prompt, and did not answer.
    pub(crate) slow_at: [Ms; MEMBERS],
    pub(crate) away_at: [Ms; MEMBERS],
    /// For how long each was away the last time, and when it last answered.
    pub(crate) outage: [Ms; MEMBERS],
    answered_at: [Ms; MEMBERS],
    /// The longest round trip to one that answers.
    pub(crate) round_trip: Ms,
    /// When everything that it has sent so far will have been answered, although the network may have sped up since.
    pub(crate) drained_at: Ms,
    /// The last times at which it had no quorum of sound members, and had had one for a while.
    pub(crate) troubled_at: Ms,
    pub(crate) settled_at: Option<Ms>,
    /// Since when it could have granted a free lock, and has granted none.
    pub(crate) owed_since: Ms,
    pub(crate) excuse: Option<Excuse>,
    pub(crate) probed_at: Ms,
    /// The servers whose clocks it has read.
    pub(super) clocks: Hosts,
}

impl Process {
    /// Returns the longest time that it needs to use a member that has come back.
    pub(crate) fn reconnection(&self) -> Ms {
        self.settings.probe_interval.max(self.settings.connect_timeout) + 300 + 12 * self.sight.round_trip
    }
}

impl World {
    pub(super) fn sight(&self, process: &Process) -> Sight {
        let mut sight = process.sight;
        let set = &self.truth.sets[process.settings.set];
        let round_trip = |member: usize| self.round_trip(process.host, self.masters[member]) + 2 * self.setup.jitter;

        sight.answering = (set.listed & process.configured).filter(|member| {
            self.answers(process.host, member)
                && self.truth.unsettled_at[member].is_none_or(|at| at + process.settings.probe_interval < self.now)
        });
        sight.prompt = sight.answering.filter(|member| {
            round_trip(member) < process.settings.node_timeout.min(self.setup.max_ttl / 10).min(500) / 2
        });
        sight.round_trip = sight.answering.iter().map(round_trip).max().unwrap_or(0);
        sight.drained_at = sight.drained_at.max(self.now + sight.round_trip);

        for member in 0..MEMBERS {
            if sight.prompt.has(member) {
                sight.answered_at[member] = self.now;
            } else {
                sight.outage[member] = self.now - sight.answered_at[member];
            }
            sight.away_at[member] =
                if sight.answering.has(member) { sight.away_at[member].max(process.started) } else { self.now };
            sight.slow_at[member] =
                if sight.prompt.has(member) { sight.slow_at[member].max(process.started) } else { self.now };
        }

        let read = sight.prompt.filter(|member| sight.slow_at[member] + process.reconnection() < self.now);
        sight.connected = sight.connected & sight.answering | read;
        sight.clocks = sight.clocks | read.iter().map(|member| self.masters[member]).collect();

        let sound = set.at_least(Standing::Sound);
        if (sight.prompt & sound).count() < self.quorum(process) || self.is_after_large_step(process) {
            sight.troubled_at = self.now;
        } else if (read & sound).count() >= self.quorum(process) && sight.troubled_at + NOTICING < self.now {
            sight.settled_at = Some(self.now);
        }
        sight
    }

    /// Whether a read of this process may have ended without some member's vote, at any time since then.
    pub(crate) fn may_lack_member(&self, process: usize, since: Ms) -> bool {
        let process = &self.processes[process];
        let set = &self.truth.sets[process.settings.set];
        set.listed.iter().any(|member| {
            let back_at = process.sight.slow_at[member].max(set.members[member].recovered_at).max(set.listed_at);
            set.members[member].standing != Standing::Sound || since <= back_at + process.reconnection()
        })
    }

    pub(crate) fn is_prompt(&self, proxy: Host, host: Host) -> bool {
        self.up.has(host)
            && self.network.path(proxy, host).disturbed_until <= self.now
            && self.round_trip(proxy, host) < 250
    }

    fn answers(&self, proxy: Host, member: usize) -> bool {
        let master = self.masters[member];
        let path = self.network.path(proxy, self.masters[member]);
        let is_found = match self.setup.discovery[member] {
            Discovery::Address | Discovery::OneShard => !self.is_replaced_and_running(member),
            Discovery::Name => self.network.name_server_down_until <= self.now,
            Discovery::Sentinel | Discovery::Cluster => self.is_announced(proxy, member),
        };

        let takes_writes = self.servers[master].refusal().is_none()
            && self.conditions[master].memory_full_until <= self.now
            && self.conditions[master].refuses_writes_until <= self.now
            && !(self.truth.unsaved.has(master) && self.now < self.conditions[master].disk_full_until);
        self.up.has(master) && path.disturbed_until.max(path.misrouted_until) <= self.now && is_found && takes_writes
    }

    pub(crate) fn is_replaced_and_running(&self, member: usize) -> bool {
        let old = twin(self.masters[member]);
        self.up.has(old) && self.servers[old].master.is_none()
    }
}
