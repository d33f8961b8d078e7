//! "Locks pause only for a reason."
//!
//! A proxy that has granted nothing for nearly the allowed time is asked for fresh locks.

use super::truth::RESUMPTION;
use super::{Excuse, Oracle, Request, Standing};
use crate::clients::Client;
use crate::hosts::{FIRST_PROXY, Host, Hosts};
use crate::schedule::Ms;
use crate::world::World;

/// The locks from this number on are the probes'.
pub(super) const FIRST_PROBE: usize = 1_000_000;
const PROBE_INTERVAL: Ms = 250;
/// The round trips for a handshake, and for copying a few records.
const COPYING: u64 = 60;

impl Request {
    /// Whether an oracle has sent it.
    pub(crate) fn is_probe(&self) -> bool {
        self.client.seed == u64::MAX
    }
}

impl Client {
    /// Returns a client with which an oracle asks the proxy on `host` for a lock.
    pub(super) fn probe(lock: usize, host: Host) -> Self {
        Self { seed: u64::MAX, lock, proxy: host - FIRST_PROXY, ..Self::default() }
    }
}

impl World {
    pub(super) fn watch_pauses(&mut self) {
        for process in 0..self.processes.len() {
            if self.processes[process].is_serving() && self.now >= self.began {
                self.watch_process(process);
            } else {
                self.processes[process].sight.owed_since = self.now;
            }
        }
    }

    /// Returns the delay of grants after small steps. It "also applies to an adopted lock's first renewal".
    pub(super) fn held_back(&self, set: usize) -> Ms {
        self.recent_steps(set).map(|step| step.by.unsigned_abs().min(2_000)).sum()
    }

    fn watch_process(&mut self, number: usize) {
        let process = &self.processes[number];
        let host = process.host;
        let mut sight = process.sight;
        let set = &self.truth.sets[process.settings.set];
        let known = sight.prompt & set.at_least(Standing::Overdue);
        let quorum = self.quorum(process);
        let lacks_quorum_without = |is_out: fn(&Self, usize, usize) -> bool| {
            known.filter(|it| !is_out(self, process.settings.set, it)).count() < quorum
        };
        let excuse = Excuse::first([
            (known.count() < quorum, Excuse::NoSoundMajority),
            (lacks_quorum_without(Self::is_outranked), Excuse::TwoServers),
            (lacks_quorum_without(Self::is_refill_abandoned), Excuse::AbandonedRefill),
            (self.is_after_large_step(process), Excuse::LargeStep),
            (self.refuses_new_set(process), Excuse::FoundedAgain),
            (self.is_overloaded(Ms::MAX), Excuse::Overload),
        ]);
        // It must be the same majority all the time.
        let doubted_at = |member: usize| {
            let others =
                self.processes.iter().enumerate().filter(|(_, it)| it.is_serving() && it.sight.prompt.has(member));
            let late = others.filter(|(other, _)| self.records_loss_late(member, *other));
            late.map(|(_, it)| it.sight.slow_at[member]).max().unwrap_or(0)
        };
        let back_at = |it: usize| sight.slow_at[it].max(set.members[it].recovered_at);
        let is_long = self.now - sight.owed_since > RESUMPTION - 1_000;
        let mut returns: Vec<Ms> =
            known.iter().map(|it| back_at(it).max(if is_long { doubted_at(it) } else { 0 })).collect();
        returns.sort_unstable();
        sight.owed_since = if excuse.is_some() { self.now } else { sight.owed_since.max(returns[quorum - 1]) };
        let held_back = self.held_back(process.settings.set);
        let paused = self.now - sight.owed_since;
        let is_new = std::mem::replace(&mut sight.excuse, excuse) != excuse;
        if excuse.is_some() && is_new {
            self.judge(Oracle::Pauses, None, excuse, format_args!("{:?} need not grant", Hosts::one(host)));
        } else if paused > RESUMPTION + COPYING * sight.round_trip + held_back + PROBE_INTERVAL {
            self.judge(
                Oracle::Pauses,
                None,
                None,
                format_args!("{:?} has granted nothing for {paused} ms", Hosts::one(host)),
            );
            sight.owed_since = self.now;
        } else if paused > RESUMPTION - 1_000 && sight.probed_at + PROBE_INTERVAL <= self.now {
            sight.probed_at = self.now;
            Client::probe(FIRST_PROBE + self.ledger.clients, host).start(self);
        }
        self.processes[number].sight = sight;
    }
}
