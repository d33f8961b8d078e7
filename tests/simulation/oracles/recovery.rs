//! "Once all members answer again, the set recovers without an operator." Also runs the checks that need a whole history.

use std::time::Duration;

use super::pauses::FIRST_PROBE;
use super::{Excuse, Key, Lock, Oracle, Standing};
use crate::clients::Client;
use crate::hosts::Hosts;
use crate::schedule::Ms;
use crate::world::{World, now, sleep, with};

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
    for set in 0..with(|world| world.truth.sets.len()) {
        match with(|world| world.lagging(set)) {
            Some(what) => with(|world| world.judge(Oracle::Recovery, None, world.grounds_for_staying_stuck(set), what)),
            None => take_every_lock(set).await,
        }
    }
    if !clients_end().await {
        with(|world| world.judge(Oracle::Recovery, None, None, "a client still waits for a reply"));
    }
    with(World::check_nulls);
    with(World::check_programs);
}

async fn until(limit: Ms, holds: impl Fn(&World) -> bool) -> bool {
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
    clients_end().await;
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
        let is_split =
            self.truth.uncovered.iter().any(|(_, of, excuse)| (*of, *excuse) == (number, Excuse::OutdatedList));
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
                let is_after = |at: Ms| age <= Duration::from_millis(self.now - at);
                let rescues = |lock: &Lock| lock.all_records().any(|it| it.is_from("rescue") && is_after(it.from));
                let is_rescued = self.ledger.locks.get(&Key::of(lock)).is_some_and(rescues);
                let excuse = Excuse::first([
                    (is_rescued, Excuse::RescuedLeftover),
                    (self.truth.steps.iter().any(|step| step.by > 0), Excuse::EarlyExpiry),
                    (self.any_proxy(set, |it| it.extra_votes > 0), Excuse::LargerQuorum),
                    (self.truth.sets[set].revived_at.is_some_and(is_after), Excuse::PreviousMembers),
                ]);
                self.judge(Oracle::Linearizability, Some(lock), excuse.or(self.uncovered(set, self.began)), violation);
            }
        }
    }
}
