//! "One failure at a time harms no client."
//!
//! In a routine world, errors and late replies are violations too, and the only excuses for a wrong reply are the
//! exceptions of that promise. They are fixed: a failure here is never answered with a new one.

use redlock_locks::lock::Token;
use redlock_locks::set::health::{Cause, Obstacle};

use super::contention::LASTING;
use super::records::Record;
use super::{Excuse, Key, Lock, Oracle, Reply};
use crate::clients::{Ending, Kind};
use crate::hosts::{Hosts, MASTERS, MEMBERS, NONE};
use crate::schedule::Ms;
use crate::world::World;

/// "No lock command fails, and none is more than 3 s later than it would have been."
const DELAY: Ms = 3_000;
/// What a command takes without a failure: an adopted lock's release, or a race.
const ROUND_TRIPS: u64 = 4;

/// One lock command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) name: &'static str,
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) asked: Ms,
    pub(crate) wait: Ms,
}

impl World {
    /// Whether this is a routine world, in which a reply to `call` would still be in time.
    pub(crate) fn has_time(&self, call: Call) -> bool {
        let round_trip = self.setup.round_trip.1 + 2 * self.setup.jitter;
        self.setup.is_routine && self.now <= call.asked + call.wait + ROUND_TRIPS * round_trip + DELAY
    }

    pub(crate) fn check_reply(&mut self, call: Call, error: Option<&String>) {
        self.check_reply_unless(None, call, error);
    }

    /// The same for a renewal of the grant `id` that does not state its validity.
    pub(crate) fn check_plain_renewal(&mut self, id: usize, call: Call, error: Option<&String>) {
        let proxy = &self.processes[call.process];
        let listed = self.truth.sets[proxy.settings.set].listed;
        let is_member_away = listed & !proxy.sight.answering != NONE;
        let sees_too_few = (1..self.quorum(proxy)).contains(&(self.storing(id) & proxy.sight.answering).count());
        let knows_validity = self.ledger.grants[id].told_by.contains(&call.process);

        let is_undecided = error.is_some_and(|error| error.starts_with("NOQUORUM"));
        let is_exception = is_undecided && is_member_away && sees_too_few && !knows_validity;
        self.check_reply_unless(is_exception.then_some(Excuse::UnknownValidity), call, error);
    }

    fn check_reply_unless(&mut self, exception: Option<Excuse>, call: Call, error: Option<&String>) {
        if !self.setup.is_routine {
            return;
        }
        if error.is_none() && self.has_time(call) {
            return self.verdict.count("routine replies");
        }

        let Call { name, lock, process, asked, .. } = call;
        let excuse = Excuse::first([
            (self.processes[process].has_failed(asked, self.now), Excuse::OwnProxyFailed),
            (self.has_orphan(lock, asked) || self.has_crashed_holders_record(call), Excuse::Orphan),
        ]);
        let outcome = error.map_or("too late", String::as_str);
        self.judge(
            Oracle::Service,
            Some(lock),
            excuse.or(exception),
            format!("{name} ends after {} ms: {outcome}", self.now - asked),
        );
    }

    pub(super) fn check_acquisition(&mut self, id: usize) {
        let request = &self.ledger.requests[id];
        let call = Call {
            name: "an acquisition",
            lock: request.client.lock,
            process: request.process,
            asked: request.asked,
            wait: request.client.wait,
        };
        let error = if let Reply::Error(error) = &request.reply { Some(error.clone()) } else { None };
        self.check_reply(call, error.as_ref());
    }

    /// Replaces an excuse that needs more than one failure.
    pub(super) fn routine_excuse(&self, oracle: Oracle, lock: Option<usize>, excuse: Option<Excuse>) -> Option<Excuse> {
        // No proxy can tell this rival from a winner: see "What no proxy can know" in docs/guarantees.md.
        let is_undecidable = excuse == Some(Excuse::FailingWinner);

        match (oracle, excuse?) {
            (Oracle::Exclusion | Oracle::Fencing | Oracle::Recovery, _) => None,
            // The first three judge records and opportunities, not replies.
            (Oracle::Repair | Oracle::Cleanup | Oracle::Pauses, _)
            | (_, Excuse::OwnProxyFailed | Excuse::Orphan | Excuse::UnknownValidity)
            | (Oracle::Order, Excuse::TakeOver | Excuse::YoungProxy | Excuse::SparePermits | Excuse::Stalled) => excuse,
            _ if is_undecidable => excuse,
            _ => self.has_orphan(lock?, self.now.saturating_sub(DELAY)).then_some(Excuse::Orphan),
        }
    }

    /// `primaries --wait` has returned, so the locks that were held when it `began` must have been on all members
    /// during its `last_check`. A record that has missed a renewal can expire at any time after it was scanned.
    pub(crate) fn restart_allowed(&mut self, began: Ms, last_check: Ms) {
        self.verdict.count("routine failures");
        for id in self.ledger.held.clone() {
            let grant = &self.ledger.grants[id];
            let lacking = self.truth.sets[0].listed & !self.storing_since(id, last_check);
            let is_old = self.ledger.request_of(id).answered + DELAY < self.now;
            let is_lasting = grant.is_relied_on(self.now + DELAY) && !grant.is_lost;
            let is_being_taken_over =
                self.ledger.open.iter().any(|it| self.ledger.requests[*it].has_owner_of(self.ledger.request_of(id)));

            if is_old && is_lasting && !is_being_taken_over && lacking != NONE {
                let excuse = self.has_orphan(grant.lock(), began).then_some(Excuse::Orphan);
                let what = format!("a restart is allowed while {lacking:?} lacks {grant}");
                self.judge(Oracle::Restart, Some(grant.lock()), excuse, what);
            }
        }
    }

    fn storing_since(&self, id: usize, since: Ms) -> Hosts {
        let grant = &self.ledger.grants[id];
        let is_copy = |it: &&Record| {
            since < it.until && self.is_master(it.server) && grant.owns(&it.value) && !it.is_placeholder()
        };
        let members =
            |key| self.ledger.locks[key].all_records().filter(is_copy).map(|it| it.server % MEMBERS).collect();
        grant.keys.iter().fold(MASTERS, |all, key| all & members(key))
    }

    /// Whether a member keeps the record of a held lock for over a second longer than a majority does.
    pub(crate) fn has_outlasting_record(&self) -> bool {
        let majority = self.truth.sets[0].majority();
        let outlasts = |record: &Record, lock: &Lock| {
            let is_copy = |it: &&Record| Token::grant_in(&it.value) == Token::grant_in(&record.value);
            let copies = lock.records.iter().filter(|it| self.now < it.until && self.is_master(it.server));
            let mut ends: Vec<Ms> = copies.filter(is_copy).map(|it| it.until).collect();
            ends.sort_unstable();
            ends.iter().nth_back(majority - 1).is_some_and(|lock_end| record.until.saturating_sub(*lock_end) > 1_000)
        };
        self.ledger.locks.values().any(|lock| lock.records.iter().any(|record| outlasts(record, lock)))
    }

    pub(crate) fn restart_refused(&mut self, began: Ms, obstacles: &[Obstacle]) {
        let names_locks = obstacles.iter().all(|obstacle| obstacle.cause == Cause::Unrepaired);
        let has_orphan = self.ledger.locks.keys().any(|key| self.has_orphan(key.lock, began + DELAY));
        let excuse = (names_locks && has_orphan).then_some(Excuse::Orphan);
        self.judge(Oracle::Restart, None, excuse, format!("`primaries --wait` does not return: {obstacles:?}"));
    }

    /// Whether a record has outlasted its crashed holder's validity, for long enough to explain how late `call` is.
    fn has_crashed_holders_record(&self, call: Call) -> bool {
        let records = self.ledger.locks.get(&Key::of(call.lock)).into_iter().flat_map(Lock::all_records);
        let mut lasting = records.filter(|it| {
            it.until > call.asked + LASTING && self.has_time(Call { asked: it.until.min(self.now), ..call })
        });
        lasting.any(|record| {
            self.ledger.grant_of(&record.value).is_some_and(|id| {
                let grant = &self.ledger.grants[id];
                let has_crashed = self.ledger.request_of(id).client.ending == Ending::Close && grant.ended.is_none();
                has_crashed && (1..call.asked).contains(&grant.until)
            })
        })
    }

    /// Whether a key that this lock's clients need has had an orphan's record at some time since `since`.
    pub(super) fn has_orphan(&self, lock: usize, since: Ms) -> bool {
        let end = self.ledger.requests_for(lock).map(|(_, it)| it.client.locks().end).max().unwrap_or(lock + 1);
        self.ledger.locks.range(Key::of(lock)..Key::of(end)).any(|(_, lock)| {
            let mut records = lock.all_records().filter(|it| it.from <= self.now && since <= it.until);
            records.any(|record| self.is_orphan(lock, record))
        })
    }

    /// Whether `record` is left from an acquisition or a release that the failure of its proxy or client has interrupted.
    fn is_orphan(&self, lock: &Lock, record: &Record) -> bool {
        let grant = self.ledger.grant_of(&record.value).map(|id| &self.ledger.grants[id]);
        if let Some(grant) = grant.filter(|grant| grant.until > 0) {
            let Some((process, ended)) = grant.released_through.zip(grant.ended) else { return false };
            return ended <= self.now && self.processes[process].has_failed(ended, record.until.min(ended + DELAY));
        }

        // A refill's blocker stands for the record that it has replaced.
        let is_replaced = |it: &&Record| it.server == record.server && it.from < record.from && it.until == record.from;
        if record.is_from("refill_write") && lock.all_records().filter(is_replaced).any(|it| self.is_orphan(lock, it)) {
            return true;
        }

        // It may be a refill's copy.
        let mut originals =
            lock.all_records().filter(|it| Token::grant_in(&it.value) == Token::grant_in(&record.value));
        originals.any(|it| {
            let Some(writer) = it.writer else { return false };
            // Any other grant that its client does not get is withdrawn.
            let is_undelivered_take_over = writer.step == "take_over"
                && grant.is_some_and(|grant| {
                    let client = self.ledger.requests[grant.request].client;
                    client.ending == Ending::Undelivered && client.kind != Kind::Adopted
                });
            is_undelivered_take_over
                || self.processes[writer.process].has_failed(it.from, it.until.min(it.from + DELAY))
        })
    }
}
