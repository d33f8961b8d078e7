//! "A holder that keeps renewing keeps its lock."
//!
//! While a renewal is due, this looks for a *chance*: a period in which it could have succeeded. A lock that is lost
//! after a chance has no excuse. Nor has one that was renewed during a failure, and is lost although no other has begun.

use super::records::Record;
use super::truth::{PATIENCE, RESUMPTION};
use super::{Excuse, Oracle, Standing};
use crate::clients::{Ending, Kind, Renewal};
use crate::history::note;
use crate::hosts::{Hosts, MASTERS, MEMBERS, NONE};
use crate::schedule::{Discovery, Ms};
use crate::world::{Process, TICK, World};

/// "About 5.5 s after a majority is reachable again, the grace period begins."
const UNTIL_GRACE: Ms = 5_500;

/// The guarantees' shortest ttl for a lock that is renewed through a failure.
const SHORTEST_TTL: Ms = 10_000;

/// A repair's tries, the longest round, and the reads around it.
const UNTIL_CLEARED: Ms = 10_000;

/// Who renews a lock whenever a third of its ttl has passed, and retries until it succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Renewer {
    pub(crate) process: usize,
    /// Whether the proxy knows the validity, as with `SESSION` and `WITHIN`.
    pub(crate) is_patient: bool,
}

#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Upkeep {
    renewer: Option<Renewer>,
    /// For how long a renewal has been possible without a break.
    possible_for: Ms,
    /// The longest round trip in that time. A request in flight keeps its delay.
    round_trip: Ms,
    chance: Option<Ms>,
    /// The shortest ttl that a `REXTEND` may have given its session.
    session_ttl: Option<Ms>,
    has_had_majority: bool,
    is_renewed: bool,
    /// When its present renewer last succeeded.
    renewed_at: Ms,
    /// Whether another process than the one that granted it has renewed it.
    is_renewed_elsewhere: bool,
    /// When a proxy removed each member's record, and when that would have expired.
    pub(super) removed: [(Ms, Ms); MEMBERS],
    /// Since when nothing has been in the way of a repair.
    repairable_since: Ms,
    /// The process that owes a repair, and by when.
    repair: Option<(usize, Ms)>,
    /// The process whose renewal has met another grant's leftover, and when.
    obstructed: Option<(usize, Ms)>,
    pub(super) is_counter_lost: bool,
}

impl World {
    pub(crate) fn renewing(&mut self, grant: usize, renewer: Option<Renewer>) {
        let upkeep = &mut self.ledger.grants[grant].upkeep;
        if std::mem::replace(&mut upkeep.renewer, renewer) != renewer {
            upkeep.possible_for = 0;
            upkeep.renewed_at = 0;
        }
    }

    pub(crate) fn shorten_session(&mut self, grant: usize, ttl: Ms) {
        let shortest = self.ledger.grants[grant].upkeep.session_ttl.get_or_insert(ttl);
        *shortest = ttl.min(*shortest);
    }

    pub(super) fn renewed(&mut self, id: usize, process: usize) {
        let allowance = |settings: &crate::world::Settings| settings.node_timeout.max(500);
        let own = allowance(&self.processes[process].settings);
        let longest = self.setup.proxies.iter().map(allowance).max();
        let due = self.now + 1_500 + 2 * own + 12 * self.processes[process].sight.round_trip;
        let grant = &mut self.ledger.grants[id];
        // An earlier repair that has failed leaves its guard behind for a while.
        if grant.until == 0 || grant.upkeep.repairable_since + 2 * PATIENCE + 4 * longest.unwrap_or(0) < self.now {
            grant.upkeep.repair.get_or_insert((process, due));
        }
        grant.upkeep.obstructed.get_or_insert((process, self.now));
        grant.upkeep = Upkeep {
            possible_for: 0,
            chance: None,
            has_had_majority: false,
            is_renewed: grant.until > 0,
            renewed_at: if grant.until > 0 { self.now } else { 0 },
            is_renewed_elsewhere: grant.upkeep.is_renewed_elsewhere
                || self.ledger.requests[grant.request].process != process,
            ..grant.upkeep
        };
    }

    /// A record that a proxy removes from under its holder still counts.
    pub(super) fn note_removal(&mut self, record: &Record) {
        let Some(grant) = self.ledger.grant_of(&record.value).map(|id| &mut self.ledger.grants[id]) else { return };
        if grant.is_relied_on(self.now) {
            grant.upkeep.removed[record.server % MEMBERS] = (self.now, record.until);
        }
    }

    pub(super) fn watch_holder(&mut self, id: usize, elapsed: Ms) {
        self.watch_repair(id);
        let grant = &self.ledger.grants[id];
        let ttl = self.ledger.request_of(id).ttl;
        let is_due = grant.until < self.now + grant.upkeep.session_ttl.unwrap_or(ttl) * 3 / 5;
        let Some(renewer) = grant.upkeep.renewer.filter(|_| is_due) else { return };
        let process = &self.processes[renewer.process];
        let mut upkeep = grant.upkeep;
        let voters = self.voters(process, renewer.is_patient, ttl);
        let has_majority = voters.count() >= self.quorum(process);
        let is_possible = if has_majority {
            (voters & self.having(id)).count() >= self.quorum(process)
        } else {
            renewer.is_patient && self.may_reclaim(id, process)
        };
        upkeep.has_had_majority |= has_majority && !is_possible;
        let round_trip = process.sight.drained_at.saturating_sub(self.now);
        upkeep.round_trip = round_trip.max(if upkeep.possible_for > 0 { upkeep.round_trip } else { 0 });
        upkeep.possible_for = if is_possible { upkeep.possible_for + elapsed } else { 0 };
        // An attempt in flight ends, the holder backs off, and an adopted lock takes four round trips.
        let attempt = if renewer.is_patient { upkeep.round_trip * 3 / 2 } else { ttl / 10 + 6 * upkeep.round_trip };
        let request = self.ledger.request_of(id);
        let is_held_back =
            request.client.kind == Kind::Adopted && request.process != renewer.process && !upkeep.is_renewed;
        let attempt = attempt + if is_held_back { self.held_back(process.settings.set) } else { 0 };
        let is_voided = request.client.kind == Kind::Adopted
            && voters != self.truth.sets[process.settings.set].listed
            && self.now < self.truth.sets[process.settings.set].voided_at + PATIENCE;
        if !is_voided && upkeep.possible_for > attempt + ttl / 24 + 2 * TICK {
            upkeep.chance.get_or_insert(self.now);
        }
        self.ledger.grants[id].upkeep = upkeep;
    }

    /// Returns the members whose votes a process can count for a renewal.
    fn voters(&self, process: &Process, is_patient: bool, ttl: Ms) -> Hosts {
        let set = &self.truth.sets[process.settings.set];
        let sight = &process.sight;
        if !process.is_serving() || self.is_after_large_step(process) {
            return NONE;
        }
        let known = set.at_least(Standing::Overdue) & sight.answering;
        let back_at = |member: usize| sight.away_at[member].max(set.listed_at);
        let all_back_at =
            known.iter().map(back_at).max().unwrap_or(0).max(set.members.iter().map(|it| it.since).max().unwrap_or(0));
        known.filter(|member| {
            let round_trip = self.round_trip(process.host, self.masters[member]) + 2 * self.setup.jitter;
            let patience =
                if is_patient { PATIENCE / 2 } else { process.settings.node_timeout.min(ttl / 10).min(500) / 4 };
            let ready_at = match set.members[member].standing {
                Standing::Intact => all_back_at.max(sight.slow_at[member]) + RESUMPTION + 40 * sight.round_trip,
                _ if sight.connected.has(member)
                    && set.members[member].recovered_at.max(set.listed_at) + RESUMPTION < self.now =>
                {
                    0
                }
                _ => back_at(member).max(set.members[member].recovered_at) + process.reconnection(),
            };
            round_trip <= patience && ready_at < self.now && !self.sees_minority_step(member, process)
        })
    }

    /// Returns the members that have a grant's records, or would have them but for the proxies.
    fn having(&self, id: usize) -> Hosts {
        let grant = &self.ledger.grants[id];
        let set = &self.truth.sets[self.set_of(id)];
        let having = set.listed & self.storing(id)
            | set.listed.filter(|member| {
                let (at, until) = grant.upkeep.removed[member];
                let was_known = set.members[member].intact_at == Some(set.members[member].since)
                    || set.members[member].recovered_at < at;
                self.truth.lost_at[member] < at && self.now < until && was_known
            });
        let has_source = having & set.at_least(Standing::Intact) != NONE;
        having | set.listed.filter(|member| has_source && set.members[member].standing == Standing::Overdue)
    }

    pub(super) fn storing(&self, id: usize) -> Hosts {
        let members = |key| self.copies(id, key).map(|copy| copy.server % MEMBERS).collect();
        self.ledger.grants[id].keys.iter().fold(MASTERS, |all, key| all & members(*key))
    }

    pub(crate) fn is_on_quorum(&self, id: usize) -> bool {
        self.storing(id).count() >= self.truth.sets[self.set_of(id)].majority()
    }

    fn may_reclaim(&self, id: usize, process: &Process) -> bool {
        let number = process.settings.set;
        let sight = &process.sight;
        let set = &self.truth.sets[number];
        let known = self.truth.sets[number].at_least(Standing::Intact);
        let lost = sight.prompt & !known;
        let is_fixed = |member: usize| matches!(self.setup.discovery[member], Discovery::Address | Discovery::OneShard);
        let is_all_here = sight.prompt == set.listed;
        let wait = UNTIL_GRACE
            + process.reconnection()
            + if is_all_here || set.listed.iter().all(is_fixed) { 0 } else { PATIENCE };
        let changed_at = |it: usize| sight.slow_at[it].max(set.members[it].since).max(set.members[it].recovered_at);
        (process.is_serving()
            && process.settings.reclaim
            && sight.settled_at.is_some_and(|at| self.now < at + self.setup.members_memory))
            && (sight.prompt.count() >= self.quorum(process) && (sight.answering & known).count() < set.majority())
            && sight.prompt.iter().all(|member| changed_at(member).max(set.members[member].raised_at) + wait < self.now)
            && lost
                .iter()
                .all(|member| set.members[member].is_marked && (is_all_here || self.masters[member] == member))
            && known & !self.having(id) == NONE
            && (self.recent_steps(number).next().is_none() && !self.is_settling(number))
    }

    /// The validity of a lock that was being renewed has ended.
    pub(crate) fn expired(&mut self, id: usize) {
        self.ledger.grants[id].is_lost = true;
        let grant = &self.ledger.grants[id];
        let upkeep = self.ledger.grants[id].upkeep;
        let excuse = Excuse::first([
            (upkeep.chance.is_none() && upkeep.has_had_majority, Excuse::TooFewHaveIt),
            (upkeep.chance.is_none(), Excuse::NoMajorityInTime),
            (self.is_overloaded(self.ledger.request_of(id).ttl), Excuse::Overload),
        ]);
        let excuse = excuse.filter(|_| !self.has_outlived_failures(id));
        let excuse = excuse.or(self.may_be_too_young(self.ledger.request_of(id)).then_some(Excuse::YoungSet));
        let chance = upkeep.chance.map(|at| format!(", although it could be renewed at {}", at - self.began));
        let what = format!("{grant} has expired{}", chance.unwrap_or_default());
        self.judge(Oracle::Keeping, Some(grant.lock()), excuse.or_else(|| self.ended_by_others(id)), what);
    }

    /// "The end of a failure costs no lock." Whether the lock was renewed after the last fault had taken its full effect.
    fn has_outlived_failures(&self, id: usize) -> bool {
        let upkeep = &self.ledger.grants[id].upkeep;
        let is_patient = upkeep.renewer.is_some_and(|it| it.is_patient);
        let is_long = upkeep.session_ttl.unwrap_or(self.ledger.request_of(id).ttl) >= SHORTEST_TTL;

        // An overload and an operator's change are not over when their events are.
        let is_calm = self.service_time == 0 && !self.is_settling(self.set_of(id));
        is_patient && is_long && is_calm && self.truth.disturbed_at + RESUMPTION < upkeep.renewed_at
    }

    /// Whether renewing the locks of up to this ttl takes half of the servers' time, or more.
    pub(super) fn is_overloaded(&self, ttl: Ms) -> bool {
        let ttls = self.ledger.held.iter().map(|grant| self.ledger.request_of(*grant).ttl);
        self.service_time > 0
            && ttls.filter(|it| *it <= ttl).map(|it| 3_000 * self.service_time / it).sum::<u64>() >= 490_000
    }

    /// Returns why `process` could rightly say now that a lock is not held.
    pub(crate) fn grounds_for_denial(&self, id: usize, process: usize) -> Option<Excuse> {
        let set = &self.truth.sets[self.set_of(id)];
        // A quarantined member's lack of a record proves nothing.
        let unknown = set.listed.filter(|it| set.members[it].standing > Standing::Intact && set.members[it].is_marked);
        let request = self.ledger.request_of(id);
        let proxy = &self.processes[process];
        let has_lost_session = (request.client.renewal, request.process) == (Renewal::Session, process)
            && self.ledger.grants[id].upkeep.is_renewed_elsewhere
            && request.answered < proxy.sight.troubled_at;
        let is_older = |it: usize| self.is_replaced_and_running(it) && self.truth.failed_over_at[it] < request.asked;
        let is_misled = self.quorum(proxy) == set.listed.count() && proxy.sight.answering != set.listed;
        // A change of an adopted lock first waits for the proposal that differing ballots suggest.
        let end = self.now + proxy.settings.node_timeout + 100;
        let copies = self.copies(id, self.ledger.grants[id].keys[0]).filter(|_| request.client.kind == Kind::Adopted);
        let is_outdated = |it: &&Record| it.until < end && copies.clone().any(|other| other.value != it.value);
        let lapsed: Hosts = copies.clone().filter(is_outdated).map(|it| it.server % MEMBERS).collect();
        Excuse::first([
            (is_misled && set.listed.iter().any(is_older), Excuse::LargerQuorum),
            ((self.having(id) & !lapsed | unknown).count() < self.quorum(proxy), Excuse::TooFewHaveIt),
            (has_lost_session, Excuse::SessionStaysLost),
        ])
    }

    /// A holder is told that it does not hold its lock.
    pub(crate) fn denied(&mut self, id: usize, grounds: Option<Excuse>) {
        self.ledger.grants[id].is_lost = true;
        let grant = &self.ledger.grants[id];
        note(Some(grant.lock()), || format!("{grant} is reported as not held"));

        // A session lock's validity ends by its proxy's clock.
        let request = self.ledger.request_of(id);
        let is_session = request.client.renewal == Renewal::Session;
        let lead = if is_session { self.processes[request.process].machine.gain_during(request.ttl) } else { 0 };
        if self.now + 1 + lead < grant.until {
            let what = format!("{grant} is denied with {} ms left", grant.until - self.now);
            // The release of an adopted lock waits for a quorum.
            let has_expired = self.ledger.request_of(id).client.kind == Kind::Adopted
                && grant.ended.is_some()
                && grant.until <= self.now + self.held_back(self.set_of(id));
            let grounds = grounds.filter(|_| !self.has_outlived_failures(id));
            let excuse = self.ended_by_others(id).or(grounds).or(has_expired.then_some(Excuse::EarlyExpiry));
            self.judge(Oracle::Keeping, Some(grant.lock()), excuse, what);
        } else if grant.ended.is_none() {
            self.expired(id);
        }
    }

    fn ended_by_others(&self, id: usize) -> Option<Excuse> {
        let grant = &self.ledger.grants[id];
        let request = self.ledger.request_of(id);
        let mut others = self.ledger.requests_for(grant.lock()).filter(|(other, _)| *other != grant.request);
        let is_taken_over = others.any(|(_, other)| other.has_owner_of(request) && other.answered >= request.asked);
        is_taken_over.then_some(Excuse::TakenOver).or_else(|| self.uncovered_grant(id))
    }

    /// A repair removes the leftover of a renewal that has come too late.
    fn watch_obstruction(&mut self, id: usize, needs_repair: bool) {
        let grant = &self.ledger.grants[id];
        let Some((process, since)) = grant.upkeep.obstructed else { return };
        let is_leftover = |record: &&Record| {
            let other = self.ledger.grant_of(&record.value).filter(|other| *other != id);
            let is_overrun = other.is_some_and(|it| self.ledger.request_of(it).client.ending == Ending::LateRenewal);
            is_overrun && record.from < since && self.now < record.until && self.is_master(record.server)
        };
        let leftover = self.ledger.locks[&grant.keys[0]].records.iter().find(is_leftover);

        if let Some(leftover) = leftover.filter(|_| needs_repair && self.processes[process].is_serving()) {
            // Both reads of a stray must be in one view, which a raise of `max_ttl_ms` or a change of the members ends.
            if self.now < since.max(self.truth.sets[self.set_of(id)].voided_at) + UNTIL_CLEARED {
                return;
            }
            let what = format!("a leftover keeps {grant} off {:?}", Hosts::one(leftover.server));
            self.judge(Oracle::Repair, Some(grant.lock()), None, what);
        }
        self.ledger.grants[id].upkeep.obstructed = None;
    }

    fn watch_repair(&mut self, id: usize) {
        let grant = &self.ledger.grants[id];
        let number = self.set_of(id);
        let set = &self.truth.sets[number];
        let storing = self.storing(id);
        let is_foreign = |it: &Record| self.now < it.until && it.from + 500 < self.now && !grant.owns(&it.value);
        // The proxy is still connected to a server that has been replaced.
        let is_astray =
            |it: &Record| !self.is_master(it.server) && it.writer.is_some() && self.now < it.from + RESUMPTION;
        let is_calm = |it: &Process| {
            let has_slow_requests = self.now + it.sight.round_trip < it.sight.drained_at;
            !has_slow_requests && self.voters(it, false, self.ledger.request_of(id).ttl) == set.listed
        };
        let needs_repair = set.listed & !storing != NONE
            && self.serving(number).all(|it| is_calm(it) && (storing & set.listed).count() >= self.quorum(it))
            && (set.at_least(Standing::Sound) == set.listed && self.service_time == 0);
        let mut records = grant.keys.iter().flat_map(|key| &self.ledger.locks[key].records);
        let is_repairable = needs_repair && !records.any(|it| is_foreign(it) || is_astray(it));

        self.watch_obstruction(id, needs_repair);
        let grant = &self.ledger.grants[id];
        match grant.upkeep.repair {
            Some((process, due)) if is_repairable && self.processes[process].is_serving() => {
                if self.now < due {
                    return;
                }
                let what = format!("{grant} is not written to {:?}", self.truth.sets[number].listed & !storing);
                let since = grant.upkeep.repairable_since.max(self.ledger.request_of(id).answered + 100);
                let is_rival = |it: &Record| since < it.from && !grant.owns(&it.value);
                let met_rival = grant.keys.iter().any(|key| self.ledger.locks[key].all_records().any(is_rival));
                let excuse = self.ended_by_others(id).or(met_rival.then_some(Excuse::RepairMetRival));
                self.judge(Oracle::Repair, Some(grant.lock()), excuse, what);
            }
            None if is_repairable => return,
            _ => {}
        }
        let upkeep = &mut self.ledger.grants[id].upkeep;
        upkeep.repair = None;
        upkeep.repairable_since = self.now;
    }
}
