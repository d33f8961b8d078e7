//! What has really happened to each member, and which members answer each proxy.
//!
//! Only a fault lowers a member's [`Standing`], so a needless quarantine is no excuse. It rises when the proxies let the
//! member vote again, or when they have had the time to.

mod losses;
mod marks;
mod sight;
mod steps;

use redlock_locks::primary::members::{Incarnation, Members};
use redlock_locks::primary::{Epoch, Marker};
use redlock_locks::settings::{Quarantine, Refill};

pub(crate) use self::losses::Loss;
pub(crate) use self::sight::Sight;
pub(crate) use self::steps::Step;
use super::uncovered::Case;
use crate::hosts::{FIRST_SENTINEL, Host, Hosts, MEMBERS, NONE};
use crate::schedule::{Ms, Setup};
use crate::world::{Process, Settings, World};

/// "A free lock is granted within 6 s."
pub(super) const RESUMPTION: Ms = 6_000;
/// How long a refill waits for a disputed key, and a proxy for a moved name or a replaced master.
pub(super) const PATIENCE: Ms = 5_000;
/// The time in which a proxy that reaches a server has read it, and has acted on what it saw.
const NOTICING: Ms = 4_000;

pub(crate) struct Truth {
    pub(crate) sets: Vec<Set>,
    pub(crate) steps: Vec<Step>,
    /// When each member last lost writes.
    pub(crate) lost_at: [Ms; MEMBERS],
    /// Whether there has been a loss that a server's marker does not show.
    pub(super) has_hidden_losses: bool,
    pub(super) uncovered: Vec<Case>,
    /// When the latest fault began.
    pub(crate) disturbed_at: Ms,
    /// When someone else left a valid seal on each server's disk, until a proxy has replaced it or has had the time to.
    saved_by_hand: [Option<Ms>; FIRST_SENTINEL],
    reconfigured_at: [Option<Ms>; FIRST_SENTINEL],
    /// When each member last failed over or evicted keys. Open connections reach a server that cannot vote until a probe.
    unsettled_at: [Option<Ms>; MEMBERS],
    pub(super) failed_over_at: [Ms; MEMBERS],
    /// When a proxy last saved each server.
    saved_at: [Ms; FIRST_SENTINEL],
    /// The servers on which something that looks like a save has followed that one too closely to be told from it.
    may_be_saved: Hosts,
    /// The servers whose snapshots must be replaced, and cannot be.
    pub(crate) unsaved: Hosts,
    evicted_at: [Option<Ms>; FIRST_SENTINEL],
    updated: Ms,
}

#[derive(Default)]
pub(crate) struct Set {
    pub(crate) members: [Member; MEMBERS],
    /// The members in the newest record.
    pub(crate) listed: Hosts,
    pub(crate) listed_at: Ms,
    pub(crate) is_changing: bool,
    /// When a sound member last got a new epoch, which voids its votes in flight.
    pub(super) voided_at: Ms,
    /// When a member last began to vote without a refill, a clock was stepped, or a member was removed.
    pub(super) young_at: Option<Ms>,
    /// What each server stores.
    pub(crate) markers: [Option<Marker>; FIRST_SENTINEL],
    pub(crate) records: [Option<Members>; FIRST_SENTINEL],
    pub(crate) generation: u64,
    /// When a proxy last founded the set with other members.
    pub(super) founded_again_at: Option<Ms>,
    /// When a proxy first restored a record that a change had replaced, and so gave it a quorum again.
    pub(super) revived_at: Option<Ms>,
    /// Whether the proxies may yet fail back from each member or to it: a replaced server has kept running, the member
    /// has evicted its membership record, or `new_set: at_once` has taken it for new.
    is_contested: [bool; MEMBERS],
    /// What each server stores for each member.
    incarnations: [[Incarnation; MEMBERS]; FIRST_SENTINEL],
    /// The highest that a proxy may know for each member, and when a server last had it.
    highest: [(Incarnation, Ms); MEMBERS],
    /// The process that has last claimed each member's refill.
    pub(super) refillers: [Option<usize>; MEMBERS],
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Member {
    pub(crate) standing: Standing,
    /// The time of its last fault.
    pub(crate) since: Ms,
    pub(crate) recovered_at: Ms,
    /// When a raise of `max_ttl_ms` restarted its quarantine.
    pub(super) raised_at: Ms,
    /// Whether a proxy has recorded that fault on it.
    pub(crate) is_marked: bool,
    pub(crate) has_had_grace: bool,
    /// When it last restarted with a disk that must be trusted.
    pub(crate) intact_at: Option<Ms>,
    /// The epoch that its marker had at the fault.
    epoch: Option<Epoch>,
    /// For how long a proxy has been able to seal it, and to refill it.
    sealable: Ms,
    refillable: Ms,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Sound,
    /// It has restarted with all its records, under `trust_disk`.
    Intact,
    /// It should have been refilled by now.
    Overdue,
    /// It may lack records.
    #[default]
    Lost,
}

impl Truth {
    pub(crate) fn new(setup: &Setup) -> Self {
        let last = setup.proxies.iter().map(|settings| settings.set).max().unwrap_or(0);
        Self {
            sets: (0..=last).map(|_| Set { listed: Hosts::range(0..setup.members), ..Set::default() }).collect(),
            steps: Vec::new(),
            lost_at: [0; MEMBERS],
            has_hidden_losses: false,
            uncovered: Vec::new(),
            disturbed_at: 0,
            saved_by_hand: Default::default(),
            reconfigured_at: Default::default(),
            saved_at: Default::default(),
            may_be_saved: NONE,
            unsaved: NONE,
            unsettled_at: Default::default(),
            failed_over_at: [0; MEMBERS],
            evicted_at: Default::default(),
            updated: 0,
        }
    }
}

impl Set {
    pub(crate) fn majority(&self) -> usize {
        self.listed.count() / 2 + 1
    }

    /// Returns the members whose standing is at least as good as `worst`.
    pub(crate) fn at_least(&self, worst: Standing) -> Hosts {
        self.listed.filter(|member| self.members[member].standing <= worst)
    }

    fn lower(&mut self, server: Host, standing: Standing, now: Ms) {
        let member = &mut self.members[server % MEMBERS];
        let epoch = self.markers[server].as_ref().map(|it| it.epoch);
        let intact_at = if standing == Standing::Intact { Some(now) } else { member.intact_at };
        *member = Member { standing, since: now, epoch, intact_at, ..Member::default() };
    }
}

impl World {
    pub(crate) fn is_master(&self, server: Host) -> bool {
        self.masters[server % MEMBERS] == server
    }

    pub(crate) fn any_proxy(&self, set: usize, has: impl Fn(&Settings) -> bool) -> bool {
        self.setup.proxies.iter().any(|settings| settings.set == set && has(settings))
    }

    pub(crate) fn serving(&self, set: usize) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(move |process| process.is_serving() && process.settings.set == set)
    }

    /// Whether a process knows the members from before the latest founding of its set, and refuses a primary for that.
    pub(super) fn refuses_new_set(&self, process: &Process) -> bool {
        let is_refusal =
            |reason: &str| ["two sets claim it", "of another set", "superseded"].iter().any(|it| reason.contains(it));
        let mut reasons = process.primaries().into_iter().flat_map(|it| it.snapshot()).filter_map(|it| it.last_error);
        let set = &self.truth.sets[process.settings.set];
        let record = |member: usize| set.records[self.masters[member]].as_ref();
        // A failover can also lead a member's address back to a server of the previous set.
        let mut founding = process.configured.iter().filter_map(record).filter(|it| it.generation() == 1);
        let reads_previous = (process.configured & !set.listed).iter().any(|it| record(it).is_some())
            || founding.next().is_some_and(|first| founding.any(|other| other != first));
        set.founded_again_at.is_some_and(|at| process.started < at + NOTICING || reads_previous)
            && reasons.any(|it| is_refusal(&it.to_string()))
    }

    /// Returns the number of votes that a process needs.
    pub(crate) fn quorum(&self, process: &Process) -> usize {
        let set = &self.truth.sets[process.settings.set];
        (set.majority() + process.settings.extra_votes).min(set.listed.count())
    }

    /// Returns the longest that a quarantine lasts.
    pub(crate) fn quarantine(&self) -> Ms {
        let allowance = self.setup.proxies.iter().map(|settings| settings.node_timeout).max().unwrap_or(0);
        self.max_ttl * 106 / 100 + allowance.max(500) + PATIENCE
    }

    /// Whether a proxy that has stopped, or is cut off, still has the claim on the member's refill.
    pub(super) fn is_refill_abandoned(&self, set: usize, member: usize) -> bool {
        let is_gone = |it: &Process| !it.is_serving() || !it.sight.prompt.has(member);
        self.truth.sets[set].refillers[member].is_some_and(|process| is_gone(&self.processes[process]))
            && self.stored(self.masters[member], set, "redlock-proxy:refill").is_some()
    }

    /// Returns the time since the last call.
    pub(super) fn update_truth(&mut self) -> Ms {
        let elapsed = self.now - std::mem::replace(&mut self.truth.updated, self.now);
        for process in 0..self.processes.len() {
            if self.processes[process].is_serving() {
                self.processes[process].sight = self.sight(&self.processes[process]);
            }
        }

        for set in 0..self.truth.sets.len() {
            for member in self.truth.sets[set].listed.iter() {
                self.truth.sets[set].is_contested[member] |=
                    self.is_replaced_and_running(member) && !self.monitored().has(member);
                self.update_highest(set, member);
                self.truth.sets[set].members[member] = self.aged(set, member, elapsed);
            }
        }

        self.forget_noticed_saves();
        self.age_steps(elapsed);
        elapsed
    }

    fn aged(&self, set: usize, index: usize, elapsed: Ms) -> Member {
        let mut member = self.truth.sets[set].members[index];

        match member.standing {
            _ if !self.any_proxy(set, |it| it.quarantine == Quarantine::Auto) => member.standing = Standing::Sound,
            Standing::Sound if member.sealable < NOTICING => {
                let is_sealable =
                    self.serving(set).any(|it| it.sight.prompt.has(index)) && self.is_trustworthy(set, index);
                member.sealable = if is_sealable { member.sealable + elapsed } else { 0 };
            }
            Standing::Lost if member.is_marked => {
                member.refillable = if self.is_refillable(set, index) { member.refillable + elapsed } else { 0 };
                if member.refillable > RESUMPTION + PATIENCE {
                    member.standing = Standing::Overdue;
                }
            }
            _ => {}
        }
        member
    }

    /// Whether some proxy reaches the member and enough sources, and nothing bars a refill.
    fn is_refillable(&self, number: usize, member: usize) -> bool {
        let set = &self.truth.sets[number];
        let is_barred = self.any_proxy(number, |it| it.refill == Refill::Off)
            || self.recent_steps(number).next().is_some()
            || set.listed.iter().any(|it| self.is_outranked(number, it))
            || self.is_settling(number);

        let has_sources = |it: &Process| (it.sight.prompt & set.at_least(Standing::Intact)).count() >= set.majority();
        let mut reaching = self.serving(number).filter(|it| it.sight.prompt.has(member)).peekable();
        if is_barred || reaching.peek().is_none() {
            return false;
        }

        // A grace period lasts while any proxy needs it.
        if set.members[member].has_had_grace { reaching.all(has_sources) } else { reaching.any(has_sources) }
    }

    /// Returns the sound members from which `process` has had the time to copy to `member`.
    pub(super) fn readable_sources(&self, member: usize, process: usize) -> Hosts {
        let Process { sight, settings, .. } = &self.processes[process];
        let set = &self.truth.sets[settings.set];
        let has_had_time = |it: usize, since: Ms| sight.slow_at[it].max(since) + PATIENCE < self.now;

        let may_copy = !self.any_proxy(settings.set, |it| it.refill == Refill::Off)
            && has_had_time(member, set.members[member].since);
        set.at_least(Standing::Sound).filter(|it| may_copy && has_had_time(it, set.members[it].recovered_at))
    }

    /// Whether the previous members of a set may still be in use.
    pub(crate) fn is_settling(&self, set: usize) -> bool {
        let set = &self.truth.sets[set];
        set.is_changing
            || set.generation > 1 && self.now < set.listed_at + self.setup.members_memory + self.quarantine()
    }
}
