//! The safety properties, and the reachability properties that show that a search was not vacuous.

use std::sync::atomic::Ordering;

use stateright::Property;

use crate::Protocol;
use crate::state::{Attempt, Link, Primary, Slot, Stage, State};
use crate::world::Bounds;

/// Safety property: at most one client is certain to hold the lock.
pub const ONE_HOLDER: &str = "at most one certain holder";
/// Safety property: a later grant has a larger fencing number.
pub const LARGER_NUMBERS: &str = "a later grant has a larger fencing number";
/// Safety property: after `RUNLOCK` has returned 1, no quorum has the record and no new extension succeeds.
pub const RELEASED_FOR_GOOD: &str = "a token is not held after RUNLOCK returned 1 for it";
/// Safety property: a failed attempt's lock record exists only while the request that deletes it, or the `SET` before
/// that request, is in flight.
pub const NOTHING_LEFT: &str = "a failed attempt is withdrawn from every primary that may store it";

/// Reachability property: a client holds the lock.
pub const GRANTED: &str = "a lock is granted";
/// Reachability property: an extension succeeds.
pub const EXTENDED: &str = "an extension is confirmed";
/// Reachability property: `RUNLOCK` returns 1.
pub const RELEASED: &str = "a release is answered with 1";
/// Reachability property: a lock is granted with a second fencing number, after too few primaries accepted the first.
pub const RAISED_AGAIN: &str = "a lock is granted with a second fencing number";
/// Reachability property: a second request with the same `OWNER` takes over the lock from the first.
pub const TAKEN_OVER: &str = "an owner takes its lock over";
/// Reachability property: a second request with the same `OWNER` takes over the lock, in a history in which a primary
/// has lost its data.
pub const TAKEN_OVER_AFTER_A_LOSS: &str = "an owner takes its lock over after a data loss";
/// Reachability property: an attempt holds the lock after another one did.
pub const PASSED_ON: &str = "a lock passes on";
/// Reachability property: the lock passes to another attempt with the vote of a primary that had lost its data.
pub const PASSED_ON_AFTER_A_LOSS: &str = "a lock passes on after a data loss";
/// Reachability property: a failed attempt's `SET` has still not run when the request to delete its record is queued.
pub const LATE_SET: &str = "a SET is late";

type Predicate = fn(&Protocol, &State) -> bool;

impl Protocol {
    /// Returns the safety properties.
    pub(crate) fn safety_properties() -> [Property<Self>; 4] {
        [
            Property::always(ONE_HOLDER, |model: &Self, state| model.report_once(model.has_one_owner(state))),
            Property::always(LARGER_NUMBERS, |model: &Self, state: &State| model.report_once(!state.broken.order)),
            Property::always(RELEASED_FOR_GOOD, |model: &Self, state| {
                model.report_once(model.is_released_for_good(state))
            }),
            Property::always(NOTHING_LEFT, |model: &Self, state| model.report_once(model.leaves_nothing(state))),
        ]
    }

    /// Returns the reachability properties that are possible within the configured bounds.
    pub(crate) fn reachability_properties(&self) -> Vec<Property<Self>> {
        let Bounds { attempts, time, releases, extension, owner, losses, clocks, .. } = self.world.bounds;
        let mut reachability_properties: Vec<(&'static str, Predicate)> = vec![
            (GRANTED, |model, state| model.holders(state).next().is_some()),
            (LATE_SET, |model, state| model.links(state).any(|link| link.set == Slot::Abandoned && link.withdraw)),
        ];
        if attempts > 1 && (time || releases) {
            reachability_properties.push((PASSED_ON, |model, state| model.holder_after_another(state).is_some()));
        }
        if releases {
            reachability_properties.push((RELEASED, |_, state| state.attempts.iter().any(Attempt::is_released)));
        }
        if extension.is_some() {
            reachability_properties.push((EXTENDED, |_, state| state.attempts.iter().any(Attempt::is_extended)));
        }
        if clocks.is_some() {
            reachability_properties.push((RAISED_AGAIN, |model, state| {
                state.latest > model.world.bounds.clocks.into_iter().flatten().max()
            }));
        }
        if owner {
            reachability_properties.push((TAKEN_OVER, |model, state| model.has_taken_over(state)));
        }
        if owner && losses > 0 {
            reachability_properties.push((TAKEN_OVER_AFTER_A_LOSS, |model, state| {
                model.has_taken_over(state) && model.primaries(state).iter().any(|primary| primary.has_lost_data)
            }));
        }
        if losses > 0 && attempts > 1 && time {
            reachability_properties.push((PASSED_ON_AFTER_A_LOSS, Self::has_passed_on_after_a_loss));
        }
        reachability_properties.into_iter().map(|(name, happens)| Property::sometimes(name, happens)).collect()
    }

    /// Filters the result of a safety check (`holds`) so that only the first violation returns `false`. The model
    /// checker then reports only that one, which in a breadth-first search has the shortest history.
    fn report_once(&self, holds: bool) -> bool {
        holds || self.is_broken.swap(true, Ordering::Relaxed)
    }

    fn has_one_owner(&self, state: &State) -> bool {
        let mut holders = self.holders(state);
        holders.next().is_none_or(|first| holders.all(|other| self.world.has_same_owner(first, other)))
    }

    fn is_released_for_good(&self, state: &State) -> bool {
        let mut attempts = state.attempts.iter().enumerate();
        let is_gone = |attempt| self.record_count(state, attempt) < self.world.quorum().needed();
        !state.broken.release && attempts.all(|(number, its)| !its.is_released() || is_gone(number))
    }

    /// Returns whether every record of a failed attempt is about to be deleted (the property `NOTHING_LEFT`). An
    /// attempt that tried a take-over is exempt, because its records are never deleted when it fails.
    fn leaves_nothing(&self, state: &State) -> bool {
        self.primaries(state).iter().all(|primary| {
            let Some(record) = primary.record else { return true };
            let holder = usize::from(record.attempt);
            let link = &primary.links[holder];
            let is_in_flight = link.withdraw || link.set.is_to_run();
            let took_over = self.primaries(state).iter().any(|primary| primary.links[holder].found.is_some());
            state.attempts[holder].stage != Stage::Lost || is_in_flight || took_over
        })
    }

    fn has_taken_over(&self, state: &State) -> bool {
        self.holders(state).any(|holder| state.attempts[holder].stage == Stage::Granted { took_over: true })
    }

    /// Returns whether the lock has passed to a second holder whose quorum depends on a primary that lost its data and
    /// has since left quarantine.
    fn has_passed_on_after_a_loss(&self, state: &State) -> bool {
        self.holder_after_another(state).is_some_and(|holder| {
            let has_lost_data =
                |primary: &Primary| primary.has_lost_data && primary.quarantine == 0 && primary.has_record_of(holder);
            let is_bare = self.record_count(state, holder) == self.world.quorum().needed();
            is_bare && self.primaries(state).iter().any(has_lost_data)
        })
    }

    fn primaries<'a>(&self, state: &'a State) -> &'a [Primary] {
        &state.primaries[..self.world.bounds.primaries]
    }

    fn links<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Link> {
        self.primaries(state).iter().flat_map(|primary| &primary.links)
    }

    /// Returns the attempts that are certain to hold the lock.
    fn holders(&self, state: &State) -> impl Iterator<Item = usize> {
        (0..self.world.bounds.attempts).filter(|attempt| state.attempts[*attempt].certain > 0)
    }

    fn holder_after_another(&self, state: &State) -> Option<usize> {
        let has_held = |attempt: &usize| state.attempts[*attempt].is_granted();
        let another =
            |holder: &usize| (0..self.world.bounds.attempts).any(|other| other != *holder && has_held(&other));
        self.holders(state).find(another)
    }

    fn record_count(&self, state: &State, attempt: usize) -> usize {
        self.primaries(state).iter().filter(|primary| primary.has_record_of(attempt)).count()
    }
}
