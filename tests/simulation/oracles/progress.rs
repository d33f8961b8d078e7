//! "A lock that clients keep asking for does not stay free for 3 s, whoever is first in its queue."
//!
//! This counts grants, and knows nothing of queues. An `RMLOCK` can be served only if all its keys are free, so for it the
//! locks that `RMLOCK`s join count as one. For a request with one key, only that key counts.

use std::collections::{BTreeMap, BTreeSet};

use super::{Excuse, Oracle, Reply, Request};
use crate::clients::{Client, Ending, Kind};
use crate::schedule::Ms;
use crate::world::World;

const LONGEST_VACANCY: Ms = 3_000;
/// Clients keep asking if a request follows the previous refusal within this time.
const LONGEST_PAUSE: Ms = 1_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Asked,
    Answered,
    Granted,
    Freed,
    StoppedAsking,
}

/// A lock, a semaphore, or locks that count as one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    /// The first and the last.
    locks: (usize, usize),
    /// How many holders leave nothing of it free.
    capacity: u16,
}

impl World {
    /// Runs at the end, when it is known for how long each grant was held.
    pub(super) fn check_progress(&mut self) {
        if !self.setup.is_routine {
            return;
        }

        let now = self.now;
        for (Wanted { locks: (first, last), capacity }, changes) in self.changes_by_lock() {
            for (from, until) in vacancies(changes, capacity) {
                self.now = until;
                let excuse = (first..=last).any(|lock| self.has_orphan(lock, from)).then_some(Excuse::Orphan);
                let what = format!("no client has got the free lock for {} ms", until - from);
                self.judge(Oracle::Progress, Some(first), excuse, what);
            }
        }
        self.now = now;
    }

    fn answered_requests(&self) -> impl Iterator<Item = &Request> {
        self.ledger.requests.iter().filter(|it| it.reply != Reply::Pending)
    }

    /// Returns the locks that an `RMLOCK` joins to the previous one.
    fn joined_locks(&self) -> BTreeSet<usize> {
        self.answered_requests().flat_map(|it| it.client.locks().skip(1)).collect()
    }

    /// Returns the locks whose clients disagree on the kind of holder.
    fn mixed_locks(&self) -> BTreeSet<usize> {
        let disagrees = |it: &&Client| {
            self.ledger.requests_for(it.lock).next().is_some_and(|(_, first)| first.client.disagrees_with(it))
        };
        self.answered_requests().map(|it| &it.client).filter(disagrees).map(|it| it.lock).collect()
    }

    fn changes_by_lock(&self) -> BTreeMap<Wanted, Vec<(Ms, Change)>> {
        let joined = self.joined_locks();
        let mixed = self.mixed_locks();
        let mut by_lock = BTreeMap::<_, Vec<_>>::new();

        for request @ Request { client, asked, answered, .. } in self.answered_requests() {
            let has_failed = self.processes[request.process].has_failed(*asked, *answered);
            let stopped = if request.is_granted() { *answered } else { answered + LONGEST_PAUSE };

            // Any holder may then keep a client out.
            let client = &if mixed.contains(&client.lock) { Client { kind: Kind::Plain, ..*client } } else { *client };
            for wanted in Wanted::touched_by(client, &joined) {
                let changes = by_lock.entry(wanted).or_default();
                if let Reply::Granted(grant) = request.reply {
                    let freed = self.freed_at(grant).max(*answered);
                    changes.extend([(*answered, Change::Granted), (freed, Change::Freed)]);
                }
                if wanted.suffices_for(client) && !has_failed {
                    changes.extend([
                        (*asked, Change::Asked),
                        (*answered, Change::Answered),
                        (stopped, Change::StoppedAsking),
                    ]);
                }
            }
        }
        by_lock
    }

    /// A holder that does not release its lock keeps it until its last record expires.
    pub(super) fn freed_at(&self, id: usize) -> Ms {
        let grant = &self.ledger.grants[id];
        let records = grant.keys.iter().flat_map(|key| self.ledger.locks[key].all_records());
        let records = records.filter(|it| grant.owns(&it.value));

        // `QUIT` does not release a lock that was taken over, unless its token has been used.
        let quits = self.ledger.request_of(id).client.ending == Ending::Quit && grant.released.is_none();
        let is_left = quits && records.clone().any(|it| it.is_from("take_over"));
        let released = grant.ended.filter(|_| !is_left);
        released.unwrap_or_else(|| records.map(|it| it.until).fold(grant.ended.unwrap_or(grant.until), Ms::max))
    }
}

impl Wanted {
    /// Returns each of the client's locks, and the group to which they are joined.
    fn touched_by(client: &Client, joined: &BTreeSet<usize>) -> BTreeSet<Self> {
        if client.kind == Kind::Permit {
            return [Self { locks: (client.lock, client.lock), capacity: client.permits() }].into();
        }

        let first = (0..=client.lock).rfind(|lock| !joined.contains(lock)).unwrap_or(0);
        let last = (client.lock..usize::MAX).find(|lock| !joined.contains(&(lock + 1))).unwrap_or(client.lock);
        let each = client.locks().map(|lock| (lock, lock));
        each.chain([(first, last)]).map(|locks| Self { locks, capacity: 1 }).collect()
    }

    fn suffices_for(self, client: &Client) -> bool {
        client.locks().all(|lock| (self.locks.0..=self.locks.1).contains(&lock))
    }
}

/// Returns the periods in which a lock was asked for, had room, and was not granted for too long.
fn vacancies(mut changes: Vec<(Ms, Change)>, capacity: u16) -> Vec<(Ms, Ms)> {
    let mut found = Vec::new();
    let mut asking = 0;
    let mut holders = 0;
    let mut since = 0;

    changes.sort_unstable();
    for (at, change) in changes {
        if asking == 0 || holders >= capacity || change == Change::Granted {
            since = at;
        }
        match change {
            Change::Asked => asking += 1,
            Change::StoppedAsking => asking -= 1,
            Change::Granted => holders += 1,
            Change::Freed => holders -= 1,
            Change::Answered if at - since >= LONGEST_VACANCY => found.push((std::mem::replace(&mut since, at), at)),
            Change::Answered => {}
        }
    }
    found
}

#[test]
fn only_a_grant_a_full_lock_or_a_pause_ends_a_vacancy() {
    let refused = |at| [(at, Change::Asked), (at + 10, Change::Answered), (at + LONGEST_PAUSE, Change::StoppedAsking)];
    let found = |interval, (from, until), capacity| {
        let refusals = (0..5_000).step_by(interval).flat_map(refused);
        vacancies(refusals.chain([(from, Change::Granted), (until, Change::Freed)]).collect(), capacity)
    };

    assert_eq!(found(100, (0, 1_000), 1), [(1_000, 4_010)]);
    assert_eq!(found(100, (0, 2_000), 2), [(0, 3_010)]);
    assert_eq!(found(100, (0, 2_000), 1), []);
    assert_eq!(found(100, (2_500, 2_500), 2), []);
    assert_eq!(found(1_200, (0, 1_000), 1), []);
}
