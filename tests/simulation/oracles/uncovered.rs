//! "What is not covered": the cases in which a lock may have two holders.
//!
//! A case excuses only the grants that its members stored, and only what those members lack.

use redlock_locks::lock::{KEY_BLOCKER, Token};
use redlock_locks::primary::MarkerState;
use redlock_locks::settings::Quarantine;

use super::records::Record;
use super::truth::{PATIENCE, Step};
use super::{Excuse, Key, Standing};
use crate::clients::Kind;
use crate::hosts::{Hosts, MASTERS, MEMBERS, NONE, twin};
use crate::schedule::{Discovery, Ms};
use crate::world::{Process, TICK, World};

#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    /// The last time at which it applied.
    pub(super) at: Ms,
    pub(super) set: usize,
    /// The members that may vote although they lack records.
    pub(super) members: Hosts,
    pub(super) excuse: Excuse,
}

impl World {
    /// Returns the case that has let `rival` get a lock that the grant `id` holds.
    pub(super) fn explain_overlap(&self, id: usize, rival: usize) -> Option<Excuse> {
        let records = self.records_on_keys_of(id).filter(|it| self.ledger.grants[rival].owns(&it.value));
        self.explain_exposure(id, records.map(|it| it.server).collect(), Some(self.ledger.request_of(rival).process))
    }

    /// Returns the case that has left a grant unprotected on `servers`, against a rival at this process or at any.
    pub(super) fn explain_exposure(&self, id: usize, servers: Hosts, process: Option<usize>) -> Option<Excuse> {
        if let Some(excuse) = self.ended_unawares(id) {
            return Some(excuse);
        }

        let grant = &self.ledger.grants[id];
        let set = self.set_of(id);
        let stored: Hosts = self
            .records_on_keys_of(id)
            .filter(|it| self.protects(id, &it.value))
            .map(|it| it.server % MEMBERS)
            .collect();
        let mut cases = self.cases(set, grant.started, process);
        cases.retain(|case| case.members & stored != NONE);

        // A step shortens a record only by its size.
        let steps = || self.truth.steps.iter().filter(|it| it.set == set && it.at >= grant.started && it.by > 0);
        if self.now + steps().map(|it| it.by.unsigned_abs() * 102 / 100).sum::<Ms>() < grant.until {
            cases.retain(|case| case.excuse != Excuse::UnseenStep);
        }

        // A member with a loss of its own casts no vote, or may have been refilled from the affected ones.
        let has_own_loss = |it: usize| {
            let member = self.truth.sets[set].members[it];
            member.standing != Standing::Sound
                || member.recovered_at >= grant.started
                || steps().any(|step| step.members.has(it))
        };
        // Without a quarantine, a proxy takes a lost record for a deleted one, and so for proof of a release.
        let is_mistaken = |it: usize| {
            let removed_at = grant.upkeep.removed[it].0;
            cases.iter().any(|case| case.excuse == Excuse::QuarantineOff && case.at < removed_at)
        };
        let excused = MASTERS.filter(|it| has_own_loss(it) || is_mistaken(it));
        let explained = cases.iter().fold(excused, |all, case| all | case.members);
        let open: Hosts = servers.iter().map(|server| server % MEMBERS).collect();
        cases.first().filter(|_| open & grant.protectors & !explained == NONE).map(|case| case.excuse)
    }

    /// Returns a case that may have cost a holder its lock. It excuses no second holder.
    pub(super) fn uncovered_grant(&self, id: usize) -> Option<Excuse> {
        self.ended_unawares(id).or_else(|| self.uncovered(self.set_of(id), self.ledger.grants[id].started))
    }

    /// Likewise for any lock of a set, since `since`.
    pub(crate) fn uncovered(&self, set: usize, since: Ms) -> Option<Excuse> {
        self.cases(set, since, None).first().map(|case| case.excuse)
    }

    /// Whether a record with this value refuses the grant's rivals. Another reader's does not, since it may leave at any time.
    pub(super) fn protects(&self, id: usize, value: &[u8]) -> bool {
        let grant = &self.ledger.grants[id];
        let owner = Token::owner_in(grant.token.as_bytes()).filter(|_| {
            self.ledger.request_of(id).client.takes_over() || self.ledger.request_of(id).client.kind == Kind::Adopted
        });
        grant.owns(value) || value == KEY_BLOCKER.as_bytes() || owner.is_some() && owner == Token::owner_in(value)
    }

    /// The records that the grant's keys, and a permit's name, have had since it began.
    fn records_on_keys_of(&self, id: usize) -> impl Iterator<Item = &Record> {
        let grant = &self.ledger.grants[id];
        let names = grant.keys.iter().filter(|key| key.permit.is_some()).map(|key| Key::of(key.lock));
        let records = grant.keys.iter().copied().chain(names).flat_map(|key| self.ledger.locks[&key].all_records());
        records.filter(|it| grant.started <= it.until)
    }

    fn ended_unawares(&self, id: usize) -> Option<Excuse> {
        let mut broken =
            self.ledger.grants[id].keys.iter().flat_map(|key| &self.ledger.locks[&Key::of(key.lock)].broken);
        let was_stored =
            |value: &[u8]| self.records_on_keys_of(id).any(|it| Token::grant_in(&it.value) == Token::grant_in(value));
        if broken.any(|it| self.protects(id, it) && was_stored(it)) {
            Some(Excuse::Broken)
        } else {
            self.unheard_end(id)
        }
    }

    fn cases(&self, set: usize, since: Ms, process: Option<usize>) -> Vec<Case> {
        let steps = self.truth.steps.iter().filter(|step| step.by > 0);
        let hidden = steps.filter_map(|step| {
            Some(Case {
                at: step.at,
                set: step.set,
                members: step.members,
                excuse: self.what_hides_step(step, process)?,
            })
        });
        self.truth.uncovered.iter().rev().copied().chain(hidden).filter(|it| it.set == set && it.at >= since).collect()
    }

    /// Returns why this process, or any, need not know of a step.
    fn what_hides_step(&self, step: &Step, process: Option<usize>) -> Option<Excuse> {
        let is_unaware = |number: usize| {
            let it = &self.processes[number];
            let has_run_since = it.settings.set == step.set && it.stopped.is_none_or(|at| at >= step.at);
            let finds_it_stored = step.seen.is_some_and(|at| at <= it.started);
            has_run_since && !step.watchers.contains(&number) && !finds_it_stored
        };
        let is_unseen = process.map_or_else(|| (0..self.processes.len()).any(is_unaware), is_unaware);

        let undoes = |back: &Step| {
            let is_between_readings =
                back.seen.is_none_or(|at| step.at < at) && step.seen.is_none_or(|at| back.at < at);
            back.by < 0 && back.members & step.members != NONE && is_between_readings
        };
        Excuse::first([(is_unseen, Excuse::UnseenStep), (self.truth.steps.iter().any(undoes), Excuse::UnnoticedLoss)])
    }

    /// Notes when a proxy can form a quorum apart from the others, from replaced servers or from an outdated list.
    pub(super) fn watch_splits(&mut self, set: usize) {
        let replaced = self.truth.sets[set].listed.filter(|it| self.is_replaced_and_running(it));
        let found = [
            (self.under_outdated_list(set), Excuse::OutdatedList),
            (self.failed_back_unnoticed(set), Excuse::UnnoticedLoss),
            (self.voting_apart(set, replaced), Excuse::ReplacedServers),
            (replaced.filter(|_| self.any_proxy(set, |it| it.quarantine == Quarantine::Off)), Excuse::QuarantineOff),
        ];

        for (members, excuse) in found.into_iter().filter(|(members, _)| *members != NONE) {
            self.truth.uncovered.retain(|it| (it.set, it.members, it.excuse) != (set, members, excuse));
            self.truth.uncovered.push(Case { at: self.now + TICK, set, members, excuse });
        }
    }

    /// Returns the `replaced` members if their old servers form a quorum with the members that one proxy does not reach.
    fn voting_apart(&self, set: usize, replaced: Hosts) -> Hosts {
        let truth = &self.truth.sets[set];
        let is_hidden_from = |it: &Process, member: usize| match self.setup.discovery[member] {
            Discovery::Address | Discovery::OneShard => true,
            Discovery::Name => {
                // The proxy needs that long to follow the name once it resolves properly.
                let is_recent = |until: Ms| until > 0 && self.now < until + PATIENCE;
                let is_misrouted = |server| is_recent(self.network.path(it.host, server).misrouted_until);
                is_recent(self.network.name_server_down_until) || is_misrouted(member) || is_misrouted(twin(member))
            }
            Discovery::Sentinel | Discovery::Cluster => false,
        };

        let is_quorum = |old: &Hosts| {
            *old != NONE
                && self.serving(set).any(|it| (*old | truth.listed & !it.sight.answering).count() >= truth.majority())
        };
        let old = self.serving(set).map(|it| replaced.filter(|member| is_hidden_from(it, member)));
        old.filter(is_quorum).fold(NONE, |all, old| all | old)
    }

    /// Returns the members that have failed back to servers which still look sound, if they are a majority.
    fn failed_back_unnoticed(&self, set: usize) -> Hosts {
        let truth = &self.truth.sets[set];
        let failed_back = truth.listed.filter(|it| {
            let member = truth.members[it];
            let is_unrecorded = member.standing == Standing::Lost && !member.is_marked;
            let looks_sound = || self.marker(self.masters[it], set).is_some_and(|it| it.state == MarkerState::Sound);
            is_unrecorded && member.since == self.truth.failed_over_at[it] && looks_sound()
        });
        if failed_back.count() >= truth.majority() { failed_back } else { NONE }
    }

    /// If two lists of members can each have a quorum, returns the members that are not in both with their data.
    fn under_outdated_list(&self, set: usize) -> Hosts {
        let truth = &self.truth.sets[set];
        let mut previous = (MASTERS & !truth.listed).iter().filter_map(|it| truth.records[self.masters[it]].as_ref());
        let has_previous_set = truth.founded_again_at.is_some()
            && previous.any(|it| truth.members_with(it).count() >= it.quorum().needed());

        let is_all_empty = |list: Hosts| list.iter().all(|it| truth.members[it].since > truth.listed_at);
        let may_found_another =
            self.serving(set).any(|it| it.configured != truth.listed && is_all_empty(it.configured));

        if !has_previous_set && !may_found_another {
            return NONE;
        }
        MASTERS.filter(|it| !truth.listed.has(it) || truth.members[it].since > 0)
    }
}
