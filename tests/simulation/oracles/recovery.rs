//! "Once all members answer again, the set recovers without an operator." Also runs the checks that need a whole history.

use redlock_locks::lock::Token;

use super::pauses::FIRST_PROBE;
use super::records::Record;
use super::{Excuse, Key, Lock, Oracle, Standing, long_locks};
use crate::clients::Client;
use crate::hosts::{Hosts, MEMBERS};
use crate::schedule::Ms;
use crate::world::{World, millis, now, sleep, with};

/// Each of so many locks is taken through every proxy in the end.
const LOCKS: usize = 12;

/// Runs after the world has healed.
pub(crate) async fn conclude() {
    // A loss that is noticed late, such as a clock step, begins a second quarantine. Each change of members waits too.
    let limit = with(|world| {
        let is_changing = world.truth.sets.iter().any(|set| set.is_changing);
        2 * world.quarantine()
            + 20_000
            + if is_changing { 3 * (world.setup.members_memory + world.quarantine()) } else { 0 }
    });
    until(limit, |world| (0..world.truth.sets.len()).all(|set| world.lagging(set).is_none())).await;
    let mut recovered = Vec::new();
    for set in 0..with(|world| world.truth.sets.len()) {
        match with(|world| world.lagging(set)) {
            Some(what) => with(|world| world.judge(Oracle::Recovery, None, world.grounds_for_staying_stuck(set), what)),
            None => recovered.push(set),
        }
    }

    long_locks::await_evening(&recovered).await;
    with(|world| world.has_recovered = true);
    for &set in &recovered {
        clients_end().await;
        long_locks::free_all(set).await;
        take_every_lock(set).await;
    }
    if !clients_end().await {
        with(|world| {
            // A renewal is retried for as long as its lock is valid.
            let mut stuck =
                (0..world.truth.sets.len()).filter(|set| !recovered.contains(set) && world.has_long_locks(*set));
            let excuse = stuck.find_map(|set| world.grounds_for_staying_stuck(set));
            world.judge(Oracle::Recovery, None, excuse, "a client still waits for a reply");
        });
    }
    with(World::check_nulls);
    with(World::check_progress);
    with(World::check_programs);
}

pub(super) async fn until(limit: Ms, holds: impl Fn(&World) -> bool) -> bool {
    let end = now() + limit;
    while now() < end {
        sleep(250).await;
        if with(|world| holds(world)) {
            return true;
        }
    }
    false
}

async fn clients_end() -> bool {
    let limit =
        with(|world| world.ledger.open_requests().map(|it| it.client.wait).max().unwrap_or(0) + 2 * world.quarantine());
    until(limit + 30_000, |world| world.ledger.finished_clients == world.ledger.clients).await
}

/// A leftover may last for `max_ttl_ms`, for as long as a clock was set back, and for what each refill has added.
async fn take_every_lock(set: usize) {
    let first = with(|world| {
        let set_back: Ms = world.truth.steps.iter().map(|step| step.by.min(0).unsigned_abs()).sum();
        let wait = 2 * world.quarantine() + set_back;
        let used = world
            .ledger
            .locks
            .iter()
            .filter(|(key, lock)| lock.set == set && key.lock < FIRST_PROBE && key.permit.is_none());
        let kind = |requests: &[usize]| requests.first().map(|it| world.ledger.requests[*it].client.kind.exclusive());
        let locks: Vec<_> =
            used.map(|(key, lock)| (key.lock, kind(&lock.requests).unwrap_or_default())).take(LOCKS).collect();
        for proxy in world.serving(set).map(|process| process.host).collect::<Vec<_>>() {
            for (lock, kind) in locks.iter().copied() {
                Client { kind, wait, ..Client::probe(lock, proxy) }.start(world);
            }
        }
        world.ledger.requests.len()
    });
    sleep(1).await;
    clients_end().await;
    with(|world| {
        if let Some(request) = world.ledger.requests[first..].iter().find(|it| it.client.wait > 0 && !it.is_granted()) {
            let what = format!("lock {} cannot be taken in the end: {:?}", request.client.lock, request.reply);
            world.judge(Oracle::Recovery, Some(request.client.lock), None, what);
        }
    });
}

impl World {
    /// Describes what has yet to recover.
    fn lagging(&self, set: usize) -> Option<String> {
        let mut lagging = self.serving(set).filter_map(|process| {
            let primaries = process.primaries()?;
            let is_read = self.truth.sets[set].listed.iter().all(|it| {
                process.sight.slow_at[it].max(self.truth.sets[set].members[it].since) + process.reconnection()
                    < self.now
            });
            (primaries.voting() < self.truth.sets[set].listed.count() || !is_read).then(|| {
                let reasons =
                    primaries.snapshot().into_iter().filter(|it| !it.is_readable).filter_map(|it| it.last_error);
                format!(
                    "{:?} lacks votes: {:?}",
                    Hosts::one(process.host),
                    reasons.map(|it| it.to_string()).collect::<Vec<_>>()
                )
            })
        });
        lagging.next().or_else(|| self.truth.sets[set].is_changing.then(|| "`primaries apply` does not end".to_owned()))
    }

    /// A member that has got its membership record back since its loss needs no proxy's memory.
    fn grounds_for_staying_stuck(&self, number: usize) -> Option<Excuse> {
        let set = &self.truth.sets[number];
        let known = set.at_least(Standing::Intact) | set.listed.filter(|member| set.members[member].has_had_grace);
        let remembers = self
            .serving(number)
            .any(|it| it.sight.settled_at.is_some_and(|at| self.now < at + self.setup.members_memory));
        let is_split = self.truth.uncovered.iter().any(|it| it.set == number && it.excuse == Excuse::OutdatedList);
        Excuse::first([
            (known.count() < set.majority() && !remembers, Excuse::Stuck),
            (is_split, Excuse::OutdatedList),
            (self.serving(number).any(|it| self.refuses_new_set(it)), Excuse::FoundedAgain),
        ])
    }

    fn check_programs(&mut self) {
        for (set, lock, workload) in self.ledger.programs.clone() {
            *self.verdict.counts.entry("grants to programs").or_default() += workload.summary().grants;
            if let Err(violation) = workload.check() {
                let age = workload.elapsed().saturating_sub(violation.operation.end);
                let excuse = self.grounds_for_anomaly(set, lock, self.now.saturating_sub(millis(age)));
                self.judge(Oracle::Linearizability, Some(lock), excuse, violation);
            }
        }
    }

    /// Returns what has happened to a record on which an operation that ended `at` can depend.
    fn grounds_for_anomaly(&self, set: usize, lock: usize, at: Ms) -> Option<Excuse> {
        let since = at.saturating_sub(self.quarantine());
        let records = self.ledger.locks.get(&Key::of(lock)).into_iter().flat_map(Lock::all_records);
        let records = || records.clone().filter(|it| it.from <= at && since <= it.until);

        let is_shortened = |it: &Record| {
            self.truth.steps.iter().any(|step| {
                step.by > 0 && step.members.has(it.server % MEMBERS) && (it.from..=it.until.min(at)).contains(&step.at)
            })
        };

        let majority = self.truth.sets[set].majority();
        let is_below_quorum = |it: &Record| {
            let moment = it.until.saturating_sub(1).min(at);
            let copies = records()
                .filter(|other| other.value == it.value && (other.from..other.until).contains(&moment))
                .count();
            self.any_proxy(set, |proxy| (majority..majority + proxy.extra_votes).contains(&copies))
        };

        let follows_its_release = |it: &Record| {
            let is_released = |other: &&Record| other.is_placeholder() && other.until <= it.from;
            let ended = records()
                .filter(is_released)
                .filter(|other| Token::grant_in(&other.value) == Token::grant_in(&it.value));
            it.is_from("acquire") && ended.count() >= majority
        };

        Excuse::first([
            (records().any(|it| it.is_from("rescue")), Excuse::MissedRelease),
            (records().any(follows_its_release), Excuse::DelayedAcquire),
            (records().any(is_shortened), Excuse::EarlyExpiry),
            (records().any(is_below_quorum), Excuse::LargerQuorum),
            (self.truth.sets[set].revived_at.is_some_and(|revived| revived <= at), Excuse::PreviousMembers),
        ])
        .or_else(|| self.uncovered(set, since))
    }
}
