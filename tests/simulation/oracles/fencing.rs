//! "Of two grants with `FENCE`, the later has the larger fencing token."

use super::{Excuse, Key, Oracle};
use crate::hosts::Hosts;
use crate::server::resp::number;
use crate::world::World;

impl World {
    pub(super) fn check_fence(&mut self, id: usize) {
        let grant = &self.ledger.grants[id];
        let request = self.ledger.request_of(id);
        let Some(fence) = grant.fence else { return };
        let is_fenced = |other: &usize| {
            *other != id && self.ledger.grants[*other].fence.is_some() && self.ledger.grants[*other].until > 0
        };
        let Some(other) = self.ledger.locks[&grant.keys[0]].grants.iter().copied().rfind(is_fenced) else { return };
        let previous = &self.ledger.grants[other];
        let previous_request = self.ledger.request_of(other);
        // Concurrent requests of one owner have an order only if one took the other over.
        let is_concurrent = request.has_owner_of(previous_request) && previous_request.answered >= request.asked;
        let is_wrong = match (is_concurrent && !self.came_first(other, id), previous.fence >= Some(fence)) {
            (false, is_lower) => is_lower,
            (true, is_lower) => !is_lower && self.came_first(id, other),
        };
        let what = format!("{grant} has the fencing token {fence}, and {previous} had {}", previous.fence.unwrap_or(0));
        let excuse = (previous.upkeep.is_counter_lost && !self.clocks_agree()).then_some(Excuse::CountersLost);
        let lock = grant.lock();
        let excuse = excuse.or_else(|| self.uncovered_grant(other)).or_else(|| self.uncovered_grant(id));
        self.verdict.count("fencing tokens compared");
        if is_wrong {
            self.judge(Oracle::Fencing, Some(lock), excuse, what);
        }
    }

    /// Whether all servers have always shown the same time, so that their clocks can stand in for a lost counter.
    fn clocks_agree(&self) -> bool {
        let (slowest, fastest) = self.setup.clock_rate;
        self.setup.clock_offset == 0 && slowest == fastest && self.truth.steps.is_empty()
    }

    /// Whether `one` was stored before `other` on every server that stored both, and some server did.
    fn came_first(&self, one: usize, other: usize) -> bool {
        let [one, other] = [one, other].map(|grant| &self.ledger.grants[grant]);
        let records = self.ledger.locks[&one.keys[0]].all_records().enumerate();
        let mut orders = records.clone().filter(|(_, it)| one.owns(&it.value)).filter_map(|(position, record)| {
            Some(position < records.clone().find(|(_, it)| it.server == record.server && other.owns(&it.value))?.0)
        });
        orders.next() == Some(true) && orders.all(|is_first| is_first)
    }

    /// A member votes again. Notes the fencing tokens that it lacks, and that `process` had no way to get for it.
    pub(super) fn note_lost_counters(&mut self, member: usize, process: usize) {
        let set = self.processes[process].settings.set;
        let sources = self.readable_sources(member, process);
        let mut lost = Vec::new();
        for (Key { lock, .. }, grants) in
            self.ledger.locks.iter().filter(|it| it.1.set == set).map(|(key, it)| (key, &it.grants))
        {
            let counter = |it: usize| {
                self.stored(self.masters[it], set, &format!("redlock-proxy:fence:lock#{lock}")).map(number::<u64>)
            };
            let known = (sources | Hosts::one(member)).iter().filter_map(counter).max();
            lost.extend(grants.iter().copied().filter(|grant| self.ledger.grants[*grant].fence > known));
        }
        for grant in lost {
            self.ledger.grants[grant].upkeep.is_counter_lost = true;
        }
    }
}
