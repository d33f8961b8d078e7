//! An exhaustive search over one lock on three primaries, with two repairs and an [`Ending`] through different proxies.
//!
//! Every request may run at any later point or never, and records and guards may expire at any point. Once the ending
//! has succeeded, no quorum may have the record.

use std::collections::HashSet;

use super::*;
use crate::lock::tests_support::{node, quorum};

const NODES: usize = 3;

/// A rule that is left out, which the search must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omitted {
    Guard,
    Wait,
    Read,
    /// The guard stays valid when a refill changes the marker.
    Marker,
    /// A slow release bars no repairs, or a take-over revokes none.
    SecondRound,
    /// The second round voids the claims, but prevents no new ones.
    Tombstone,
}

/// What ends the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Ending {
    Release,
    /// It outlasts the repairs' wait.
    SlowRelease,
    /// Likewise. Its own records remain at least until it has ended.
    TakeOver,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Release {
    NotBegun,
    Counting,
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Repair {
    Idle,
    /// The primary was claimed while the release was counting votes.
    Waiting(usize),
    /// The claimed primary, and those that have shown the record since.
    Reading(usize, NodeSet),
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    ending: Ending,
    records: [bool; NODES],
    guards: [Option<usize>; NODES],
    repairs: [Repair; 2],
    release: Release,
    /// For each primary that has run the release, whether it counted as a deletion.
    deleted: [Option<bool>; NODES],
    /// Whether a tombstone or the record of a take-over is in the way of repairs.
    is_barred: [bool; NODES],
    /// The votes for the second round.
    is_confirmed: [bool; NODES],
}

impl World {
    fn successors(self, omitted: Option<Omitted>) -> Vec<Self> {
        let mut next = Vec::new();
        let mut step = |is_enabled: bool, change: &dyn Fn(&mut Self)| {
            let mut world = self;
            change(&mut world);
            next.extend(is_enabled.then_some(world));
        };
        step(self.release == Release::NotBegun, &|world| world.release = Release::Counting);
        step(self.release == Release::Counting, &|world| world.release = Release::Ended);
        for at in 0..NODES {
            step(true, &|world| world.records[at] = false);
            step(true, &|world| world.guards[at] = None);
            // A refill. Its race with a release is the subject of the refill's own model.
            step(self.release == Release::NotBegun, &|world| {
                world.records[at] = true;
                world.guards[at].take_if(|_| omitted != Some(Omitted::Marker));
            });
            step(self.release != Release::NotBegun && self.deleted[at].is_none(), &|world| {
                let is_won = std::mem::take(&mut world.records[at]) || self.ending == Ending::TakeOver;
                world.deleted[at] = Some(is_won && self.release == Release::Counting);
                world.is_barred[at] |= self.ending == Ending::TakeOver;
            });
            step(self.ending != Ending::Release && self.is_deleted(), &|world| world.run_second_round(at, omitted));
            step(self.release == Release::Ended, &|world| world.is_barred[at] = false);
            for proxy in 0..self.repairs.len() {
                step(true, &|world| world.run_repair(proxy, at, omitted));
            }
        }
        next
    }

    fn run_second_round(&mut self, at: usize, omitted: Option<Omitted>) {
        if omitted != Some(Omitted::SecondRound) {
            self.guards[at] = None;
            self.is_barred[at] |= self.ending == Ending::SlowRelease && omitted != Some(Omitted::Tombstone);
        }
        let vote = if self.ending == Ending::TakeOver { self.deleted[at] == Some(true) } else { !self.records[at] };
        self.is_confirmed[at] |= vote && self.release == Release::Counting;
    }

    /// Runs the next request of a repair on the primary `at`, if it has one.
    fn run_repair(&mut self, proxy: usize, at: usize, omitted: Option<Omitted>) {
        let has_guard = |guard| !self.is_barred[at] && (self.guards[at] == guard || omitted == Some(Omitted::Guard));
        self.repairs[proxy] = match self.repairs[proxy] {
            Repair::Idle if !self.records[at] && has_guard(None) => {
                self.guards[at] = Some(proxy);
                let must_wait = (self.ending, self.release) == (Ending::Release, Release::Counting)
                    && omitted != Some(Omitted::Wait);
                if must_wait { Repair::Waiting(at) } else { Repair::Reading(at, NodeSet::EMPTY) }
            }
            Repair::Waiting(claimed) if self.release == Release::Ended => Repair::Reading(claimed, NodeSet::EMPTY),
            Repair::Reading(claimed, seen) if claimed == at && (is_held(seen) || omitted == Some(Omitted::Read)) => {
                if has_guard(Some(proxy)) {
                    self.records[at] = true;
                    self.guards[at] = None;
                }
                Repair::Done
            }
            Repair::Reading(claimed, mut seen) if self.records[at] => {
                seen.insert(node(at));
                Repair::Reading(claimed, seen)
            }
            unchanged => unchanged,
        };
    }

    fn is_deleted(&self) -> bool {
        is_quorum(self.deleted.map(|deleted| deleted == Some(true)))
    }

    fn has_succeeded(&self) -> bool {
        self.is_deleted() && (self.ending == Ending::Release || is_quorum(self.is_confirmed))
    }

    fn is_revived(&self) -> bool {
        self.has_succeeded() && is_quorum(self.records)
    }
}

fn is_quorum(flags: [bool; NODES]) -> bool {
    flags.into_iter().filter(|flag| *flag).count() > NODES / 2
}

fn is_held(present: NodeSet) -> bool {
    let mut tally = RepairTally::new(quorum(2, NODES));
    present.iter().for_each(|node| tally.handle_vote(node, RepairVote::Present(Duration::from_secs(1))));
    tally.held_for().is_some()
}

/// Returns the reachable worlds, up to the first in which the lock is revived.
fn reachable(ending: Ending, omitted: Option<Omitted>) -> HashSet<World> {
    let mut open = vec![World {
        ending,
        records: [true, true, false],
        guards: [None; NODES],
        repairs: [Repair::Idle; 2],
        release: Release::NotBegun,
        deleted: [None; NODES],
        is_barred: [false; NODES],
        is_confirmed: [false; NODES],
    }];
    let mut seen = HashSet::new();
    while let Some(world) = open.pop().filter(|world| !world.is_revived()) {
        open.extend(world.successors(omitted).into_iter().filter(|next| seen.insert(*next)));
    }
    seen
}

#[test]
fn an_ended_lock_is_never_held_again() {
    for ending in [Ending::Release, Ending::SlowRelease, Ending::TakeOver] {
        let worlds = reachable(ending, None);
        assert_eq!(worlds.iter().find(|world| world.is_revived()), None);
        assert!(worlds.iter().any(|world| world.repairs == [Repair::Done; 2] && world.has_succeeded()), "{ending:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    let rules = [
        (Ending::Release, Omitted::Guard),
        (Ending::Release, Omitted::Wait),
        (Ending::Release, Omitted::Read),
        (Ending::Release, Omitted::Marker),
        (Ending::SlowRelease, Omitted::SecondRound),
        (Ending::SlowRelease, Omitted::Tombstone),
        (Ending::TakeOver, Omitted::SecondRound),
    ];
    for (ending, omitted) in rules {
        assert!(reachable(ending, Some(omitted)).iter().any(World::is_revived), "{ending:?}, {omitted:?}");
    }
}

#[test]
fn a_lock_is_gone_only_on_evidence() {
    use RepairVote::{Occupied, Related, Unknown, Vacant, VacantAfterLoss};
    for vote in [Vacant, Occupied, VacantAfterLoss, Related, Unknown] {
        let mut tally = RepairTally::new(quorum(2, NODES));
        tally.handle_vote(node(0), Vacant);
        tally.handle_vote(node(1), vote);
        assert_eq!(tally.is_gone(), matches!(vote, Vacant | Occupied), "{vote:?}");
    }
}
