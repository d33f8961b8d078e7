//! Schedules that are written by hand, for histories that random worlds rarely meet, and for what is better than the
//! guarantees require. Every oracle judges them too.

mod adopted;
mod applications;
mod contention;
mod crowds;
mod keeping;
mod long_locks;
mod lowering;
mod members;
mod near_misses;
mod returns;
mod overload;
mod programs;
mod recovery;
mod refills;
mod releases;
mod restarts;
mod routine;
mod strays;
mod upstreams;
mod waiting;

use crate::clients::{Client, Code, Ending, Kind, Renewal};
use crate::hosts::{Hosts, PROXIES};
use crate::oracles::{Key, Oracle, Request};
use crate::report::{explain, tell};
use crate::schedule::{EVER, Event, Ms, Schedule};
use crate::world::{World, run};

/// Takes lock 0 through the first proxy, and releases it.
pub(crate) const ONCE: Client = Client {
    seed: 0,
    proxy: 0,
    is_balanced: false,
    lock: 0,
    more_locks: 0,
    kind: Kind::Plain,
    more_permits: 0,
    owner: None,
    is_label: false,
    ttl: 0,
    is_long: false,
    wait: 0,
    waits_again: false,
    nested: 0,
    patience: None,
    gives_up: false,
    reply_delay: 0,
    renewal: Renewal::Never,
    hold: (0, 0),
    is_erratic: false,
    ending: Ending::Release,
    repeats: 0,
    pause: (0, 0),
    stride: 0,
    spread: 0,
    beat: 0,
    reuses_value: false,
    reenters: false,
    only_reads: false,
    stays_connected: false,
    code: Code::Set,
    is_in_crowd: false,
};
/// Keeps it until its validity or the schedule ends.
pub(crate) const HOLDER: Client = Client { hold: (EVER, EVER), ..ONCE };
pub(crate) const SESSION: Client = Client { renewal: Renewal::Session, ..HOLDER };

/// Asks the second proxy for lock 0.
pub(crate) fn rival(at: Ms) -> (Ms, Event) {
    (at, Event::Run(Client { proxy: 1, ..ONCE }))
}

/// For 200 ms from `at`, these members get no requests. The client starts then.
pub(crate) fn without(members: Hosts, at: Ms, client: Client) -> [(Ms, Event); 3] {
    [(at, Event::Cut(PROXIES, members, 200)), (at, Event::Reset(PROXIES, members)), (at + 5, Event::Run(client))]
}

/// Runs a schedule that must violate nothing.
#[track_caller]
pub(crate) fn play(schedule: &Schedule) -> World {
    let world = run(schedule);
    if let Some(violation) = world.verdict.violations.first() {
        panic!("{}", explain(schedule, violation));
    }
    world
}

/// Runs a schedule that must violate nothing, and after which `holds` must be true.
#[track_caller]
pub(crate) fn expect(schedule: &Schedule, holds: impl FnOnce(&World) -> bool) {
    assert!(holds(&play(schedule)), "{}", story(schedule));
}

/// Returns the history of lock 0.
pub(crate) fn story(schedule: &Schedule) -> String {
    tell(schedule, Some(0), schedule.length)
}

impl World {
    /// Returns the requests of the schedule's clients, in their order.
    pub(crate) fn requests(&self) -> impl Iterator<Item = &Request> + Clone {
        self.ledger.requests.iter().filter(|it| it.asked < self.healed_at && !it.is_probe())
    }

    /// Returns when the request with this number was granted, on the schedule's time scale.
    pub(crate) fn granted_at(&self, number: usize) -> Option<Ms> {
        self.requests().nth(number).filter(|it| it.is_granted()).map(|it| it.answered - self.began)
    }

    /// Returns when a member last began to vote again.
    pub(crate) fn recovered_at(&self, member: usize) -> Ms {
        self.truth.sets[0].members[member].recovered_at.saturating_sub(self.began)
    }

    /// Returns the servers that had a record of lock 0 at `at`.
    pub(crate) fn storing_at(&self, at: Ms) -> Hosts {
        let records = self.ledger.locks[&Key::of(0)].all_records();
        records.filter(|it| (it.from..it.until).contains(&(self.began + at))).map(|it| it.server).collect()
    }

    pub(crate) fn held(&self) -> usize {
        self.requests().filter(|request| request.is_granted()).count()
    }

    pub(crate) fn lost(&self) -> usize {
        self.ledger.grants.iter().filter(|grant| grant.is_lost && grant.ended.is_none()).count()
    }

    pub(crate) fn counted(&self, what: &str) -> u64 {
        self.verdict.counts.get(what).copied().unwrap_or(0)
    }

    pub(crate) fn excused(&self, oracle: Oracle) -> u64 {
        self.verdict.excuses.iter().filter(|((of, _), _)| *of == oracle).map(|(_, count)| count).sum()
    }
}
