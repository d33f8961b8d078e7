//! The oracles, all of which run in every world. Each checks one promise of docs/guarantees.md or docs/limits.md.
//!
//! They judge by the [`Ledger`], which has the clients' replies and the servers' records, and by the [`Truth`] about the
//! faults. What a proxy believes excuses nothing.

mod contention;
mod exclusion;
mod excuses;
mod fencing;
mod finality;
mod keeping;
mod ledger;
mod long_locks;
mod one_redis;
mod pauses;
mod progress;
mod promptness;
mod records;
mod recovery;
mod routine;
mod truth;
mod uncovered;
mod workers;

use std::collections::BTreeMap;
use std::fmt;

pub(crate) use self::excuses::Excuse;
pub(crate) use self::keeping::Renewer;
pub(crate) use self::ledger::{Key, Ledger, Lock, Reply, Request};
pub(crate) use self::records::Writer;
pub(crate) use self::recovery::conclude;
pub(crate) use self::routine::Call;
pub(crate) use self::truth::{Loss, Sight, Standing, Truth};
pub(crate) use self::workers::{Exchange, Hold, Outcome};
use crate::history::note;
use crate::schedule::Ms;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Oracle {
    /// While a holder relies on a lock, no rival gets it, or could get it.
    Exclusion,
    /// Two workers hold one lock only if they would on one Redis.
    OneRedis,
    /// A worker's command runs once, in its database and as its user. It gets its own reply, and no error without a fault.
    Relay,
    /// A proxy that is started keeps running.
    Start,
    /// A released token is never on a quorum again.
    Finality,
    Fencing,
    /// A holder that renews keeps its lock, and is not told otherwise.
    Keeping,
    /// Through one failure, no command fails or is late.
    Service,
    /// `primaries --wait` returns, and no sooner than a restart is harmless.
    Restart,
    /// A held lock is written to the members that lack it.
    Repair,
    Pauses,
    TrueNull,
    Order,
    /// A request does not wait while its lock is free for it, and no conflicting waiter has its turn.
    Promptness,
    /// A lock that clients keep asking for is granted.
    Progress,
    /// A `WAIT` ends on time.
    Deadline,
    /// A failed attempt or a released lock leaves no record.
    Cleanup,
    /// An adopted key behaves like one on a single server.
    Linearizability,
    /// After the faults, every request ends, every member votes, and every lock can be taken.
    Recovery,
}

#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) oracle: Oracle,
    pub(crate) lock: Option<usize>,
    /// On the schedule's time scale.
    pub(crate) at: Ms,
    what: String,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The first of each oracle.
    pub(crate) violations: Vec<Violation>,
    pub(crate) excuses: BTreeMap<(Oracle, Excuse), u64>,
    /// How often each good thing has happened.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    pub(crate) transitions: crate::transitions::Transitions,
}

impl Verdict {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is violated at {}: {}", self.oracle, self.at, self.what)
    }
}

impl World {
    /// Reports what `oracle` forbids. Without an excuse, it is a violation.
    pub(crate) fn judge(
        &mut self,
        oracle: Oracle,
        lock: Option<usize>,
        excuse: Option<Excuse>,
        what: impl fmt::Display,
    ) {
        let excuse = if self.setup.is_routine { self.routine_excuse(oracle, lock, excuse) } else { excuse };
        note(lock, || format!("! {oracle:?}: {what}{}", excuse.map_or_default(|it| format!(" (excused: {it:?})"))));
        if let Some(excuse) = excuse {
            return *self.verdict.excuses.entry((oracle, excuse)).or_default() += 1;
        }
        if !self.verdict.violations.iter().any(|earlier| earlier.oracle == oracle) {
            let violation = Violation { oracle, lock, at: self.now.saturating_sub(self.began), what: what.to_string() };
            self.verdict.violations.push(violation);
        }
    }

    /// Checks a lock whose records or holders have changed.
    fn check_lock(&mut self, key: Key) {
        self.note_copies(key);
        self.check_protection(key);
        self.check_finality(key);
    }

    /// Checks what changes with time. Runs after every tick and event.
    pub(crate) fn watch(&mut self) {
        let elapsed = self.update_truth();
        (0..self.truth.sets.len()).for_each(|set| self.watch_splits(set));
        self.watch_pauses();
        self.watch_requests();
        self.ledger.held.retain(|grant| self.ledger.grants[*grant].is_relied_on(self.now));
        for grant in self.ledger.held.clone() {
            self.watch_holder(grant, elapsed);
            self.send_rivals(grant);
            self.send_equal_rivals(grant);
        }
        if elapsed > 0 && self.now.is_multiple_of(1_000) {
            self.check_cleanup();
            self.note_heard_releases();
        }
    }
}
