//! Follows the steps of the servers' clocks, and which proxies can have seen them.

use redlock_locks::settings::Quarantine;

use super::{NOTICING, Standing};
use crate::hosts::{Hosts, MEMBERS, NONE};
use crate::oracles::Excuse;
use crate::oracles::uncovered::Case;
use crate::schedule::Ms;
use crate::world::{Process, World};

/// A step of some members' clocks, as one set meets it.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) set: usize,
    pub(crate) members: Hosts,
    pub(crate) at: Ms,
    pub(crate) by: i64,
    /// The total of the steps that were recent then. A pause lasts from the step that makes the total large.
    earlier: Ms,
    /// The processes that had read all of these clocks before.
    pub(crate) watchers: Vec<usize>,
    /// When a watcher must have noticed it.
    pub(crate) seen: Option<Ms>,
    /// For how long these members have answered every proxy since.
    pub(crate) age: Ms,
}

impl World {
    pub(crate) fn note_step(&mut self, servers: Hosts, by: i64) {
        self.truth.has_hidden_losses = true;
        for set in 0..self.truth.sets.len() {
            let servers = servers.filter(|it| self.is_master(it) && self.truth.sets[set].listed.has(it % MEMBERS));
            let members: Hosts = servers.iter().map(|server| server % MEMBERS).collect();
            let has_read =
                |it: &Process| it.settings.set == set && it.is_serving() && it.sight.clocks & servers == servers;
            let watchers: Vec<usize> = (0..self.processes.len()).filter(|it| has_read(&self.processes[*it])).collect();

            let is_seen_as_one = self.serving(set).all(|it| it.sight.prompt & members == members);
            if by > 0 && (members.count() < self.truth.sets[set].majority() || !is_seen_as_one) {
                servers.iter().for_each(|server| self.truth.sets[set].lower(server, Standing::Lost, self.now));
            }
            if by > 0 && self.any_proxy(set, |it| it.quarantine == Quarantine::Off) {
                self.truth.uncovered.push(Case { at: self.now, set, members, excuse: Excuse::QuarantineOff });
            }

            self.note_youth(set);
            let earlier = self.recent_steps(set).map(|step| step.by.unsigned_abs()).sum();
            self.truth.steps.push(Step { set, members, at: self.now, by, earlier, watchers, seen: None, age: 0 });
        }
    }

    pub(super) fn age_steps(&mut self, elapsed: Ms) {
        for index in 0..self.truth.steps.len() {
            let Step { set, members, at, ref watchers, .. } = self.truth.steps[index];
            let has_seen = |it: &Process| {
                it.is_serving() && members.iter().all(|m| at.max(it.sight.slow_at[m]) + NOTICING < self.now)
            };
            let seen = watchers.iter().any(|watcher| has_seen(&self.processes[*watcher])).then_some(self.now);
            let ages = self.serving(set).all(|it| members & self.truth.sets[set].listed & !it.sight.prompt == NONE);

            let step = &mut self.truth.steps[index];
            step.seen = step.seen.or(seen);
            step.age += if ages { elapsed } else { 0 };
        }
    }

    /// Returns the forward steps that may still have an effect.
    pub(crate) fn recent_steps(&self, set: usize) -> impl Iterator<Item = &Step> + Clone {
        self.truth.steps.iter().filter(move |it| it.set == set && it.by > 0 && it.age < self.quarantine() + NOTICING)
    }

    /// Whether recent steps rule out every quorum of `process`, and exceed what it tolerates.
    pub(crate) fn is_after_large_step(&self, process: &Process) -> bool {
        let steps = self.recent_steps(process.settings.set);
        let set = &self.truth.sets[process.settings.set];
        let steady = steps.clone().fold(set.listed, |steady, step| steady & !step.members);
        let earlier = steps.clone().next().map_or(0, |step| step.earlier);
        let total: Ms = steps.map(|step| step.by.unsigned_abs() + process.sight.round_trip).sum();
        steady.count() < self.quorum(process) && earlier + total > 2_000
    }

    /// "A proxy that reaches only a minority of the stepped primaries quarantines those."
    pub(crate) fn sees_minority_step(&self, index: usize, Process { sight, settings, .. }: &Process) -> bool {
        self.recent_steps(settings.set).any(|step| {
            let reached = step.members.filter(|it| sight.slow_at[it] < step.at);
            step.members.has(index)
                && self.now < step.at + 2 * settings.probe_interval + settings.silence_timeout + NOTICING
                && reached.count() < self.truth.sets[settings.set].majority()
        })
    }
}
