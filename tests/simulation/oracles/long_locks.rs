//! "After a majority's data loss, a lock pauses for its own ttl", and "no leftover stays for hours".
//!
//! This recognises the one limit of long locks from the history. A member has *forgotten* a lock if it votes without the
//! record, and no proxy could have copied that to it. Once a majority has forgotten the lock or never had it, the lock is open to
//! shorter ttls. So is a lock whose last copy goes with a majority's data. Rivals with its own ttl are then sent, and must be refused.

use std::collections::BTreeMap;

use redlock_locks::settings::{NewSet, Quarantine, Refill};

use super::pauses::FIRST_PROBE;
use super::records::Record;
use super::recovery::until;
use super::truth::RESUMPTION;
use super::{Excuse, Key, Oracle, Reply, Request, Standing};
use crate::clients::{Client, Kind};
use crate::hosts::{Hosts, MASTERS, MEMBERS, NONE};
use crate::schedule::{DAY, Ms};
use crate::world::{World, operator, sleep, with};

const RIVAL_INTERVAL: Ms = 2_000;
/// The largest step of a majority's clocks that costs no long lock its protection.
const TOLERATED_STEP: Ms = 2_000;
/// "Within a minute after a member's return", apart from the partial copies that it may need first.
const EVENING: Ms = 60_000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lapses {
    forgotten_by: Hosts,
    pub(super) is_open_to_shorter: bool,
    /// Whether a member that has forgotten it was told that no lost lock is held.
    is_waived: bool,
}

impl World {
    /// Whether a record keeps the grant's rivals out. For a long lock, that of an ended grant may stand in for its own.
    pub(super) fn closes(&self, id: usize, value: &[u8]) -> bool {
        let has_ended = |other: usize| {
            let other = &self.ledger.grants[other];
            other.until > 0 && !other.is_relied_on(self.now) && !other.token.is_shared()
        };
        let is_long = self.ledger.request_of(id).client.is_long;
        self.protects(id, value) || is_long && self.ledger.grant_of(value).is_some_and(has_ended)
    }

    /// Returns the members whose records protect a grant until its end.
    fn covering(&self, id: usize) -> Hosts {
        let grant = &self.ledger.grants[id];
        let covers = |it: &&Record| {
            grant.until.max(self.now + 1) <= it.until && self.is_master(it.server) && self.closes(id, &it.value)
        };
        let members =
            |key| self.ledger.locks[key].records.iter().filter(covers).map(|it| it.server % MEMBERS).collect();
        grant.keys.iter().fold(MASTERS, |all, key| all & members(key))
    }

    pub(super) fn note_youth(&mut self, set: usize) {
        if self.began <= self.now {
            self.truth.sets[set].young_at = Some(self.now);
        }
    }

    /// These members vote from now on, with only the long locks that `process` has copied to them. After a refill,
    /// they may lack only those that its sources had forgotten.
    pub(super) fn note_uncopied_locks(&mut self, members: Hosts, process: usize, is_refilled: bool) {
        let settings = self.processes[process].settings;
        if !is_refilled {
            self.note_youth(settings.set);
        }

        let grants = &self.ledger.grants;
        self.ledger.long.retain(|id| grants[*id].until == 0 || grants[*id].is_relied_on(self.now));
        let long = self.ledger.long.iter().copied().filter(|id| self.set_of(*id) == settings.set);
        let long = long.filter(|id| !is_refilled || self.ledger.grants[*id].lapses.forgotten_by != NONE);
        for id in long.collect::<Vec<_>>() {
            let covering = self.covering(id);
            let forgetful = (members & !covering).filter(|it| self.readable_sources(it, process) & covering == NONE);

            let lapses = &mut self.ledger.grants[id].lapses;
            lapses.forgotten_by = lapses.forgotten_by | forgetful;
            lapses.is_waived |= forgetful != NONE && settings.new_set == NewSet::AtOnce;
            self.update_lapses(id);
        }
    }

    /// The records of a key, or the markers, have changed.
    pub(super) fn note_copies(&mut self, key: Key) {
        let held = self.ledger.locks[&key].held.iter().copied();
        for id in held.filter(|id| self.ledger.long.contains(id)).collect::<Vec<_>>() {
            self.update_lapses(id);
        }
    }

    /// A member has lost its data.
    pub(super) fn note_lost_copies(&mut self) {
        for id in self.ledger.long.iter().copied().collect::<Vec<_>>() {
            self.update_lapses(id);
        }
    }

    fn update_lapses(&mut self, id: usize) {
        let grant = &self.ledger.grants[id];
        let number = self.set_of(id);
        let set = &self.truth.sets[number];
        let covering = self.covering(id);
        let lacking = set.at_least(Standing::Intact) & !covering;

        let gain = |member: usize| -> Ms {
            let since = grant.started.max(set.members[member].recovered_at);
            let steps = self.truth.steps.iter().filter(|it| it.set == number && it.members.has(member));
            steps.filter(|it| since <= it.at && it.by > 0).map(|it| it.by.unsigned_abs()).sum()
        };
        let forgotten_by = grant.lapses.forgotten_by & !covering | lacking.filter(|it| gain(it) > TOLERATED_STEP);
        let blameless = lacking & (forgotten_by | !grant.protectors);
        let is_open = blameless & forgotten_by != NONE && blameless.count() >= set.majority();

        let is_majority_loss =
            self.truth.lost_at.contains(&self.now) && set.at_least(Standing::Intact).count() < set.majority();
        let is_wiped_out = is_majority_loss && covering == NONE;

        let is_news = (is_open || is_wiped_out) && grant.is_relied_on(self.now) && !grant.lapses.is_open_to_shorter;
        if is_news {
            let what = format!("{grant} is open to shorter ttls on {blameless:?}");
            self.judge(Oracle::Exclusion, Some(grant.lock()), Some(Excuse::LongLockLost), what);
        }
        let lapses = &mut self.ledger.grants[id].lapses;
        lapses.forgotten_by = forgotten_by;
        lapses.is_open_to_shorter |= is_news;
    }

    /// Returns why `rival` could get the long lock that the grant `id` holds.
    pub(super) fn explain_long_overlap(&self, id: usize, rival: usize) -> Option<Excuse> {
        let lapses = Some(self.ledger.grants[id].lapses).filter(|it| it.is_open_to_shorter)?;
        let [held, asked] = [id, rival].map(|it| self.ledger.request_of(it).ttl);
        Excuse::first([
            (asked < held || asked <= self.quarantine(), Excuse::LongLockLost),
            (lapses.is_waived, Excuse::NewSetAtOnce),
        ])
    }

    pub(super) fn send_equal_rivals(&mut self, id: usize) {
        let grant = &self.ledger.grants[id];
        let key = grant.keys[0];
        let is_due =
            grant.lapses.is_open_to_shorter && self.ledger.locks[&key].rivals_sent + RIVAL_INTERVAL <= self.now;
        if is_due && self.open_quorum(id, key, self.now).is_some() {
            self.verdict.count("rivals with a lost lock's ttl");
            self.start_rivals(id, key, self.ledger.request_of(id).ttl);
        }
    }

    /// An operator states that no lost lock is held. That gives up only the locks which are open already.
    pub(crate) fn note_waiver(&mut self) {
        for grant in &mut self.ledger.grants {
            grant.lapses.is_waived |= grant.lapses.is_open_to_shorter;
        }
    }

    pub(super) fn may_be_too_young(&self, request: &Request) -> bool {
        let young_at = self.truth.sets[self.processes[request.process].settings.set].young_at;
        let needed = request.ttl + request.ttl / 8 + self.quarantine() + RESUMPTION;
        request.client.is_long && young_at.is_some_and(|at| self.now < at + needed)
    }

    pub(super) fn check_youth(&mut self, id: usize) {
        let request = &self.ledger.requests[id];
        if let Reply::Error(error) = &request.reply
            && error.contains("young set")
        {
            // A proxy knows the ages as of its last probe.
            let was_frozen = self.processes[request.process].has_failed(request.asked.saturating_sub(2_000), self.now);
            let excuse = Excuse::first([
                (self.may_be_too_young(request), Excuse::YoungSet),
                (was_frozen, Excuse::OwnProxyFailed),
            ]);
            self.judge(Oracle::Pauses, Some(request.client.lock), excuse, format!("request {id} gets {error}"));
        }
    }

    pub(super) fn has_long_locks(&self, set: usize) -> bool {
        self.ledger.requests.iter().any(|it| it.client.is_long && self.processes[it.process].settings.set == set)
    }

    /// Returns the members' records that no short lock explains.
    fn long_records(&self, set: usize) -> impl Iterator<Item = (Key, &Record)> {
        let set_back: Ms = self.truth.steps.iter().map(|step| step.by.min(0).unsigned_abs()).sum();
        let counts = move |it: &&Record| {
            let is_on_member = self.is_master(it.server) && self.truth.sets[set].listed.has(it.server % MEMBERS);
            is_on_member && self.now + self.quarantine() + set_back < it.until
        };
        let locks = self.ledger.locks.iter().filter(move |(_, lock)| lock.set == set);
        locks.flat_map(move |(key, lock)| lock.records.iter().filter(counts).map(|it| (*key, it)))
    }

    /// Returns the keys whose long records are on so many members that no quorum is free.
    fn blocked_keys(&self, set: usize) -> Vec<Key> {
        let mut members = BTreeMap::<Key, Hosts>::new();
        for (key, record) in self.long_records(set) {
            let having = members.entry(key).or_default();
            *having = *having | Hosts::one(record.server % MEMBERS);
        }

        let listed = self.truth.sets[set].listed;
        let quorum = self.serving(set).map(|it| self.quorum(it)).max().unwrap_or(0);
        members.into_iter().filter(|(_, having)| (listed & !*having).count() < quorum).map(|(key, _)| key).collect()
    }

    /// Describes a long lock that some members have, and that all or none should have.
    fn uneven_lock(&self, set: usize) -> Option<(Oracle, usize, String)> {
        let listed = self.truth.sets[set].listed;
        self.long_records(set).find_map(|(key, record)| {
            let id = self.ledger.grant_of(&record.value)?;
            let grant = &self.ledger.grants[id];
            if grant.is_reported || self.uncovered_grant(id).is_some() {
                return None;
            }

            let lacking = listed & !self.storing(id);
            // Limit 6.9: no quorum lacks it.
            let is_on_half = 2 * lacking.count() == listed.count();
            let quorum = self.serving(set).map(|it| self.quorum(it)).min().unwrap_or(0);
            let is_on_quorum = self.is_on_quorum(id) && (listed & !lacking).count() >= quorum;
            if grant.released.is_some() && !is_on_half {
                let what = format!("{:?} still has the released {grant}", Hosts::one(record.server));
                Some((Oracle::Cleanup, key.lock, what))
            } else if grant.is_relied_on(self.now) && !grant.is_lost && is_on_quorum && lacking != NONE {
                Some((Oracle::Repair, key.lock, format!("{lacking:?} still lacks {grant}")))
            } else {
                None
            }
        })
    }
}

/// Checks that the long locks become even in these sets, which have recovered.
pub(super) async fn await_evening(sets: &[usize]) {
    for &set in sets {
        if !with(|world| world.has_long_locks(set)) {
            continue;
        }

        let limit = with(|world| EVENING + 2 * world.quarantine());
        until(limit, |world| world.uneven_lock(set).is_none()).await;
        with(|world| {
            let is_off = world.any_proxy(set, |it| it.refill == Refill::Off || it.quarantine == Quarantine::Off);
            if let Some((oracle, lock, what)) = world.uneven_lock(set) {
                world.judge(oracle, Some(lock), is_off.then_some(Excuse::NoEveningOut), what);
            }
        });
    }
}

/// Breaks the long locks that are left, and ends the members' youth. A lock of a day must then be granted.
pub(super) async fn free_all(set: usize) {
    if !with(|world| world.has_long_locks(set)) {
        return;
    }

    // The operator has stopped the holders.
    with(|world| {
        let long = world.ledger.long.iter().copied().filter(|id| world.set_of(*id) == set);
        long.collect::<Vec<_>>().into_iter().for_each(|id| world.ledger.grants[id].is_reported = true);
    });

    // Each call breaks one holder.
    for _ in 0..40 {
        let keys = with(|world| world.blocked_keys(set));
        if keys.is_empty() {
            break;
        }
        with(|world| keys.into_iter().for_each(|key| operator::break_lock(world, key.lock)));
        sleep(1_000).await;
    }

    let Some(host) = with(|world| world.serving(set).next().map(|it| it.host)) else { return };
    with(|world| {
        if let Some(key) = world.blocked_keys(set).first() {
            // A semaphore's entry may outlive a permit whose loss goes unnoticed.
            let is_semaphore = world.ledger.requests_for(key.lock).any(|(_, it)| it.client.kind == Kind::Permit);
            let excuse = world.uncovered(set, 0).filter(|_| is_semaphore && key.permit.is_none());
            world.judge(Oracle::Recovery, Some(key.lock), excuse, format!("`break` leaves {key:?} blocked"));
        }
        operator::begin_now(world, Hosts::one(host));
    });
    sleep(RESUMPTION).await;

    let lock = 2 * FIRST_PROBE + set;
    with(|world| Client { ttl: DAY, is_long: true, wait: RESUMPTION, ..Client::probe(lock, host) }.start(world));
    sleep(1).await;
    if !until(2 * RESUMPTION, |world| world.ledger.requests_for(lock).any(|(_, it)| it.is_granted())).await {
        with(|world| world.judge(Oracle::Recovery, Some(lock), None, "no long lock is granted in the end"));
    }
}
