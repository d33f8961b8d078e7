//! An exhaustive search over one lock on three primaries, whose holder renews it while a proxy reads the primaries one
//! at a time and then deletes what is left.
//!
//! The holder's validity must never outlast the records that refuse a rival.

use std::collections::HashSet;

use super::*;
use crate::lock::NodeSet;
use crate::lock::tests_support::quorum;

const NODES: usize = 3;
/// The longest ttl, in ticks.
const TTL: u8 = 3;
const TICK: Duration = Duration::from_secs(1);

/// What the proxy takes for proof that the lock has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proof {
    Sighting,
    AbsenceAlone,
    /// The sighting, but without a comparison of the members.
    SightingOfAnyMembers,
}

/// All timers count down, so the search is finite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct World {
    records: [u8; NODES],
    validity: u8,
    is_released: bool,
    /// Whether the last primary has been removed from the set.
    has_shrunk: bool,
    /// The remaining time of the proxy's sighting, once it has one.
    sighting: Option<u8>,
    found_absent: [bool; NODES],
    /// Whether the proxy has sent its deletes, which may arrive at any later time.
    deletes: bool,
}

impl World {
    fn members(self) -> usize {
        NODES - usize::from(self.has_shrunk)
    }

    /// How long two members keep the record.
    fn kept_for(self) -> u8 {
        let mut times = self.records[..self.members()].to_vec();
        times.sort_unstable();
        times[times.len() - 2]
    }

    fn successors(self, proof: Proof) -> Vec<Self> {
        let mut next = Vec::new();
        let mut step = |is_enabled: bool, change: &dyn Fn(&mut Self)| {
            let mut world = self;
            change(&mut world);
            next.extend(is_enabled.then_some(world));
        };
        step(true, &|world| {
            let timers = world.records.iter_mut().chain([&mut world.validity]).chain(&mut world.sighting);
            timers.for_each(|timer| *timer = timer.saturating_sub(1));
        });
        step(true, &|world| (world.is_released, world.validity) = (true, 0));
        step(self.sighting.is_some(), &|world| (world.has_shrunk, world.found_absent) = (true, [false; NODES]));
        step(self.sighting.is_none() && self.kept_for() > 0, &|world| world.sighting = Some(world.kept_for()));
        step(self.takes_for_ended(proof), &|world| world.deletes = true);
        for at in 0..self.members() {
            step(self.is_released || self.deletes, &|world| world.records[at] = 0);
            step(self.sighting.is_some() && self.records[at] == 0, &|world| world.found_absent[at] = true);
            // A repair, and a renewal that reaches two members.
            step(self.records[at] == 0, &|world| world.records[at] = world.kept_for());
            let other = (at + 1) % self.members();
            step(!self.is_released && self.records[at].min(self.records[other]) > 0, &|world| {
                (world.records[at], world.records[other], world.validity) = (TTL, TTL, TTL);
            });
        }
        next
    }

    fn takes_for_ended(self, proof: Proof) -> bool {
        let (seen, current) = (quorum(2, NODES), quorum(2, self.members()));
        let (start, drift) = (Moment::from_micros(0), Drift::from_parts_per_million(0));
        let sighting = Sighting::new(seen, start, TICK * self.sighting.unwrap_or(0).into(), drift);
        self.found_absent.iter().filter(|absent| **absent).count() >= current.blocking()
            && match proof {
                Proof::Sighting => sighting.explain_absence(current, start).is_some(),
                Proof::AbsenceAlone => !self.has_shrunk,
                Proof::SightingOfAnyMembers => sighting.explain_absence(seen, start).is_some(),
            }
    }

    fn admits_a_rival(self) -> bool {
        self.records[..self.members()].iter().filter(|left| **left < self.validity).count() >= 2
    }
}

fn reachable(proof: Proof) -> HashSet<World> {
    let mut open = vec![World {
        records: [0, TTL, TTL],
        validity: TTL,
        is_released: false,
        has_shrunk: false,
        sighting: None,
        found_absent: [false; NODES],
        deletes: false,
    }];
    let mut seen = HashSet::new();
    while let Some(world) = open.pop() {
        open.extend(world.successors(proof).into_iter().filter(|next| seen.insert(*next)));
    }
    seen
}

#[test]
fn only_a_released_lock_is_deleted() {
    let worlds = reachable(Proof::Sighting);
    assert_eq!(worlds.iter().find(|world| world.admits_a_rival() || world.deletes && !world.is_released), None);
    assert!(worlds.iter().any(|world| world.deletes));
}

#[test]
fn each_weaker_proof_admits_a_rival() {
    for proof in [Proof::AbsenceAlone, Proof::SightingOfAnyMembers] {
        assert!(reachable(proof).iter().any(|world| world.admits_a_rival()), "{proof:?}");
    }
}

#[test]
fn a_sighting_ends_early_by_the_drift_and_with_its_view() {
    let (start, members) = (Moment::from_micros(0), quorum(2, NODES));
    let sighting = Sighting::new(members, start, TICK, Drift::from_parts_per_million(10_000));
    let proves =
        |quorum, millis| sighting.explain_absence(quorum, start.after(Duration::from_millis(millis))).is_some();
    assert!(proves(members, 987) && !proves(members, 988));
    let next_view = Quorum::of_members(NODES, 0, NodeSet::from_bits(0b111), 1).unwrap();
    assert!(!proves(next_view, 0));
}
