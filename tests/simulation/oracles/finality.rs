//! "A release is final", and "a failed attempt's records are removed".

use redlock_locks::lock::Token;

use super::records::Record;
use super::truth::RESUMPTION;
use super::{Excuse, Key, Oracle};
use crate::clients::{Kind, Renewal};
use crate::history::label;
use crate::hosts::{Host, Hosts, MEMBERS};
use crate::schedule::Ms;
use crate::world::World;

/// The time after which a proxy that reaches a server has retried its pending releases there.
const RETRIES: Ms = 4_000;

/// Whether the request that took the lock has written this copy.
fn is_own_write(copy: &Record) -> bool {
    // For an adopted lock, that script makes promises.
    let is_take_over = copy.is_from("take_over") && Token::value_in(&copy.value).is_none();
    copy.is_from("acquire") || is_take_over
}

impl World {
    /// A token that is on a quorum can be extended, even if some of those members are quarantined.
    pub(super) fn check_finality(&mut self, key: Key) {
        let lock = &self.ledger.locks[&key];
        let set = &self.truth.sets[lock.set];
        // A routine world is judged by its replies. No proxy can keep a grant's own write in flight from arriving.
        let is_delayed = |grant: usize, copy: &Record| {
            self.setup.is_routine && is_own_write(copy) && self.ledger.grants[grant].ended <= Some(copy.from)
        };
        // A stopped server's records are those of its disk. They count once it starts.
        let is_stopped = |copy: &Record| self.setup.is_routine && !self.up.has(copy.server);
        let counts = |grant, copy: &Record| {
            set.listed.has(copy.server % MEMBERS) && !is_delayed(grant, copy) && !is_stopped(copy)
        };
        let is_on_quorum = |grant| self.copies(grant, key).filter(|it| counts(grant, it)).count() >= set.majority();
        let is_released =
            |grant: usize| self.ledger.grants[grant].released.is_some() && !self.ledger.grants[grant].is_reported;
        let mut grants = lock.records.iter().filter_map(|record| self.ledger.grant_of(&record.value));
        if let Some(grant) = grants.find(|grant| is_released(*grant) && is_on_quorum(*grant)) {
            self.revived(grant, "is on a quorum");
        }
    }

    pub(crate) fn check_finality_on(&mut self, server: Host) {
        let locks = self.ledger.locks.iter().filter(|(_, lock)| lock.records.iter().any(|it| it.server == server));
        for key in locks.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.check_finality(key);
        }
    }

    pub(crate) fn revived(&mut self, id: usize, how: &str) {
        if std::mem::replace(&mut self.ledger.grants[id].is_reported, true) {
            return;
        }
        let grant = &self.ledger.grants[id];
        let ended = self.ledger.grants[id].ended.unwrap_or(0);
        let excuse = grant.keys.iter().flat_map(|key| self.copies(id, *key)).find_map(|copy| {
            let is_late = copy.from >= ended;
            let lost_at = self.truth.lost_at[copy.server % MEMBERS];
            Excuse::first([
                (is_late && copy.is_from("refill_write") && copy.is_after_loss, Excuse::MissedRelease),
                (is_late && self.is_unbarred_rescue(id, copy) && self.has_missed_release(id), Excuse::MissedRelease),
                (is_late && is_own_write(copy), Excuse::DelayedAcquire),
                (
                    copy.writer.is_some() && copy.from < self.truth.failed_over_at[copy.server % MEMBERS],
                    Excuse::MissedRelease,
                ),
                (
                    lost_at >= if copy.writer.is_none() { grant.started } else { ended }
                        && (copy.writer.is_none() || copy.is_from("reclaim")),
                    Excuse::ReleaseLost,
                ),
            ])
        });
        let excuse = excuse.or_else(|| self.unheard_end(id)).or_else(|| self.uncovered(self.set_of(id), ended));
        let what = format!("{grant} {how} after its release");
        self.judge(Oracle::Finality, Some(grant.lock()), excuse, what);
    }

    /// An expired lock has been extended. It must have had no other holder since, unless several failures have copied its
    /// record without a rescue.
    pub(crate) fn check_revival(&mut self, id: usize) {
        let grant = &self.ledger.grants[id];
        let mut later = self.ledger.locks[&grant.keys[0]].grants.iter().filter(|other| **other > id);
        let Some(other) = later.find(|other| self.ledger.grants[**other].until > 0) else { return };

        let what = format!("{grant} is extended after {} has held its lock", self.ledger.grants[*other]);
        let is_rescued = self.copies(id, grant.keys[0]).any(|it| it.is_from("rescue") && grant.until < it.from);
        // No command on an adopted lock shows its validity: limit 7.4.
        let is_adopted = self.ledger.request_of(id).client.kind == Kind::Adopted;
        if self.setup.is_routine || (is_rescued && !is_adopted) {
            self.judge(Oracle::Finality, Some(grant.lock()), None, what);
        } else {
            self.verdict.count("revivals");
        }
    }

    /// Whether a rescue has written `copy`, after a release that leaves no lasting tombstones.
    fn is_unbarred_rescue(&self, id: usize, copy: &Record) -> bool {
        let request = self.ledger.request_of(id);
        let client = request.client;
        let is_released_elsewhere = client.renewal == Renewal::Session
            && !client.is_erratic
            && self.ledger.grants[id].released_through != Some(request.process)
            && copy.writer.is_some_and(|writer| writer.process == request.process);

        copy.is_from("rescue") && client.kind != Kind::Adopted && !is_released_elsewhere
    }

    /// Whether a record of this grant has outlived its release by the time for which a rescue waits.
    fn has_missed_release(&self, id: usize) -> bool {
        let grant = &self.ledger.grants[id];
        let records = grant.keys.iter().flat_map(|key| self.ledger.locks[key].all_records());
        let mut originals = records.filter(|it| grant.owns(&it.value) && !it.is_from("rescue"));
        originals.any(|it| grant.ended.is_some_and(|at| at + 500 < it.until.min(self.now)))
    }

    /// Runs every second.
    pub(super) fn note_heard_releases(&mut self) {
        for id in 0..self.ledger.grants.len() {
            let Some(at) = self.ledger.grants[id].released.filter(|at| (self.now - at) / 1_000 == 1) else { continue };
            let client = self.ledger.request_of(id).client;
            let is_calm = self.serving(self.set_of(id)).all(|it| {
                it.sight.troubled_at.max(it.started).max(self.network.notices_denied_until[it.host]) + it.reconnection()
                    < at
            });
            self.ledger.grants[id].is_release_heard =
                is_calm && client.renewal == Renewal::Session && !client.is_erratic;
        }
    }

    /// Whether a token was reclaimed on this grant's keys after an end of which its holder need not have known.
    pub(super) fn unheard_end(&self, id: usize) -> Option<Excuse> {
        let grant = &self.ledger.grants[id];
        let records = grant.keys.iter().flat_map(|key| self.ledger.locks[key].all_records());
        let mut reclaims = records.filter(|it| it.is_from("reclaim") && it.from >= grant.started);
        let is_unheard = |record: &Record| {
            let Some(id) = self.ledger.grant_of(&record.value) else { return false };
            let reclaimed = &self.ledger.grants[id];
            let lost_at = self.truth.sets[self.set_of(id)].members[record.server % MEMBERS].since;
            let is_forgotten = reclaimed.ended.is_some_and(|at| at < lost_at + RESUMPTION);

            // A holder knows of its own release. Only another proxy, which renews its session, may not.
            let is_session = self.ledger.request_of(id).client.renewal == Renewal::Session;
            let is_known = reclaimed
                .released_through
                .is_some_and(|process| !is_session || record.writer.is_some_and(|by| by.process == process));
            is_forgotten && !is_known && !reclaimed.is_release_heard
        };
        reclaims.any(is_unheard).then_some(Excuse::UnheardEnd)
    }

    pub(super) fn check_cleanup(&mut self) {
        let mut found = Vec::new();
        for (key, lock) in self.ledger.locks.iter().filter(|(_, lock)| !lock.records.is_empty()) {
            for record in lock.records.iter().filter(|record| self.is_due_for_removal(*key, record) == Some(true)) {
                let delay = self.delay_of_withdrawal(*key, record) + RETRIES;
                let is_stale = delay > record.until - record.from;
                // A release names no ttl. If it misses a member for longer, the long locks must be evened out.
                let was_told = |grant: usize| self.ledger.grants[grant].until > 0;
                let is_given_up = delay > self.max_ttl && self.ledger.grant_of(&record.value).is_some_and(was_told);
                let owner = Token::owner_in(&record.value).filter(|_| Token::value_in(&record.value).is_none());
                let is_sibling = |other: &Record| other.value != record.value && Token::owner_in(&other.value) == owner;
                let took_over = owner.is_some() && lock.all_records().any(is_sibling);
                let what = format!("{:?} still has {}", Hosts::one(record.server), label(&record.value));
                found.push((
                    key.lock,
                    Excuse::first([
                        (took_over, Excuse::FailedTakeOver),
                        (is_stale, Excuse::StaleRequest),
                        (is_given_up, Excuse::MissedRelease),
                        (record.is_revised, Excuse::AdoptedLeftover),
                    ]),
                    what,
                    (record.server, record.value.clone()),
                ));
            }
        }
        for (lock, excuse, what, leftover) in found {
            if self.ledger.leftovers.insert(leftover) {
                self.judge(Oracle::Cleanup, Some(lock), excuse, what);
            }
        }
    }

    /// Returns for how long after sending a record's request its proxy could not reach the member.
    fn delay_of_withdrawal(&self, key: Key, record: &Record) -> Ms {
        let Some(writer) = record.writer else { return 0 };
        let sight = &self.processes[writer.process].sight;
        let member = record.server % MEMBERS;
        let mut requests = self.ledger.requests_for(key.lock).map(|(_, request)| request);
        let request = requests.rfind(|it| it.process == writer.process && it.asked <= record.from);
        let sent = request.filter(|it| it.answered < record.from).map(|it| it.asked);
        sent.map_or(0, |sent| sight.slow_at[member].saturating_sub(sent)).max(sight.outage[member])
    }

    /// Whether the proxy that wrote a record has just had enough time to remove it. Only that proxy can keep a release
    /// behind its acquire.
    fn is_due_for_removal(&self, key: Key, record: &Record) -> Option<bool> {
        let writer = record
            .writer
            .filter(|it| it.step == "acquire" && self.now < record.until && self.is_master(record.server))?;
        let process = Some(&self.processes[writer.process]).filter(|process| process.is_serving())?;
        // After a failover, the release goes to the other server.
        let lost_at = self.truth.lost_at[record.server % MEMBERS];
        let outage = process.sight.outage[record.server % MEMBERS];
        (lost_at == 0 || lost_at + outage + process.reconnection() < record.from).then_some(())?;
        let unneeded = match self.ledger.grant_of(&record.value).map(|grant| &self.ledger.grants[grant]) {
            Some(grant) if grant.until > 0 && Token::value_in(&record.value).is_some() && grant.released.is_none() => {
                return None;
            }
            Some(grant) if grant.until > 0 => {
                grant.ended.filter(|at| *at < grant.until && grant.released_through == Some(writer.process))?
            }
            _ => {
                self.ledger.locks.get(&Key::of(key.lock))?;
                let requests = self.ledger.requests_for(key.lock).map(|(_, request)| request);
                let candidates = requests.filter(|it| it.process == writer.process && it.asked <= record.from);
                candidates.map(|it| it.answered.saturating_add(it.client.reply_delay)).max()?
            }
        };
        let since = unneeded.max(record.from).max(process.sight.slow_at[record.server % MEMBERS]);
        Some((RETRIES..RETRIES + 1_000).contains(&self.now.checked_sub(since)?))
    }
}
