//! An exhaustive search over a stray on the third of three members. One proxy deletes it, while others rescue and renew
//! it, and a member is refilled. Every request may be delayed.

use std::collections::HashSet;

use super::*;
use crate::lock::tests_support::quorum;
use crate::lock::{Drift, NodeId, RepairStep, RepairVote};

/// The members that lack the record at first.
const OTHERS: usize = 2;

/// A step that the deleting proxy leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omitted {
    /// It only reads the other members.
    Tombstones,
    /// Its delete may arrive at any time.
    Guard,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct World {
    records: [bool; OTHERS],
    tombstones: [bool; OTHERS],
    /// The members that have told the deleting proxy that they lack the record.
    confirmed: [bool; OTHERS],
    is_condemned: bool,
    has_guard: bool,
    is_deleted: bool,
    /// Whether a renewal has the stray's vote. It need not have prolonged the record, so the delete cannot tell.
    has_strays_vote: bool,
    is_relied_on: bool,
}

impl World {
    fn successors(self, omitted: Option<Omitted>) -> Vec<Self> {
        let mut next = Vec::new();
        let mut step = |is_enabled: bool, change: &dyn Fn(&mut Self)| {
            let mut world = self;
            change(&mut world);
            next.extend(is_enabled.then_some(world));
        };

        step(!self.is_condemned, &|world| (world.is_condemned, world.has_guard) = (true, true));
        step(true, &|world| world.has_guard = false);
        let is_guarded = self.has_guard || omitted == Some(Omitted::Guard);
        step(self.confirmed == [true; OTHERS] && is_guarded, &|world| world.is_deleted = true);
        step(!self.is_deleted, &|world| world.has_strays_vote = true);

        for at in 0..OTHERS {
            step(self.is_condemned && !self.confirmed[at], &|world| {
                world.tombstones[at] = omitted != Some(Omitted::Tombstones);
                world.confirmed[at] = !world.records[at];
            });

            // A rescue, and a renewal's second vote.
            step(!self.is_deleted && !self.tombstones[at], &|world| world.records[at] = true);
            step(self.has_strays_vote && self.records[at], &|world| world.is_relied_on = true);

            // A tombstone's expiry and a refill both take longer than the guard lasts.
            step(true, &|world| (world.has_guard, world.tombstones[at]) = (false, false));
            step(!self.is_deleted, &|world| (world.has_guard, world.records[at]) = (false, true));
        }
        next
    }

    fn admits_a_rival(self) -> bool {
        self.is_relied_on && self.is_deleted && self.records.contains(&false)
    }
}

fn reachable(omitted: Option<Omitted>) -> HashSet<World> {
    let (mut open, mut seen) = (vec![World::default()], HashSet::new());
    while let Some(world) = open.pop() {
        open.extend(world.successors(omitted).into_iter().filter(|next| seen.insert(*next)));
    }
    seen
}

#[test]
fn no_client_relies_on_a_deleted_stray() {
    let worlds = reachable(None);
    assert_eq!(worlds.iter().find(|world| world.admits_a_rival()), None);
    assert!(worlds.iter().any(|world| world.is_deleted) && worlds.iter().any(|world| world.is_relied_on));
}

#[test]
fn each_step_is_needed() {
    for omitted in [Omitted::Tombstones, Omitted::Guard] {
        assert!(reachable(Some(omitted)).iter().any(|world| world.admits_a_rival()), "{omitted:?}");
    }
}

const BOUNDS: SafetyBounds =
    SafetyBounds { node_timeout: SafetyBounds::PROMPT, drift: Drift::from_parts_per_million(10_000) };

fn at(millis: u64) -> Moment {
    Moment::from_micros(millis * 1_000)
}

/// Returns a read in which each member has the record for so many milliseconds more, or lacks it.
fn read(lefts: [u64; 3]) -> RepairTally {
    let mut found = RepairTally::new(quorum(2, 3));
    for (index, left) in lefts.into_iter().enumerate() {
        let vote = if left == 0 { RepairVote::Vacant } else { RepairVote::Present(Duration::from_millis(left)) };
        found.handle_vote(NodeId::new(index).expect("a small set"), vote);
    }
    found
}

#[test]
fn a_suspicion_ends_if_the_record_is_prolonged_or_copied() {
    let suspicion = Suspicion::new(read([0, 0, 20_000]), at(0), at(10));
    assert!(suspicion.stands(&read([0, 0, 14_000]), at(6_060)));
    assert!(!suspicion.stands(&read([0, 0, 15_000]), at(6_060)));
    assert!(!suspicion.stands(&read([0, 14_000, 14_000]), at(6_060)));
    assert!(!suspicion.stands(&RepairTally::new(quorum(2, 2)), at(6_060)));
}

#[test]
fn only_a_record_that_outlasts_its_lock_becomes_a_stray() {
    let stray_in = |lefts| read(lefts).stray_in().map(|left| left.as_millis());
    assert_eq!(stray_in([0, 0, 1]), Some(0));
    assert_eq!(stray_in([9_000, 8_000, 20_000]), Some(9_001));
    assert_eq!(stray_in([0, 8_000, 20_000]), Some(8_001));
    for lefts in [[0, 0, 0], [9_000, 9_000, 9_900], [0, 9_000, 9_000], [1_000, 20_000, 20_000]] {
        assert_eq!(stray_in(lefts), None, "{lefts:?}");
    }
}

#[test]
fn the_wait_for_a_known_stray_is_over_when_its_lock_ends() {
    let suspicion = Suspicion::new(read([60_000, 60_000, 90_000]), at(0), at(0));
    let second_read = at(0).after(suspicion.pause(Duration::from_secs(60), at(0), BOUNDS));
    let again = Suspicion::new(read([6_000, 6_000, 36_000]), second_read, second_read);
    assert!(again.delete_at(BOUNDS) < at(60_000));
}

#[test]
fn a_strays_guard_ends_before_any_refill() {
    for parts_per_million in [0, 10_000, 50_000, 250_000] {
        let drift = Drift::from_parts_per_million(parts_per_million);
        let RepairStep::Condemn { guard_ms } = RepairStep::condemn(SafetyBounds { drift, ..BOUNDS }) else { panic!() };

        let guard = Duration::from_millis(guard_ms.cast_unsigned());
        let shortest_wait = SafetyBounds::PROMPT.saturating_sub(drift.during(SafetyBounds::PROMPT));
        assert!(guard + drift.during(guard) < shortest_wait, "{guard_ms}");
    }
}
