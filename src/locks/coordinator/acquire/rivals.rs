//! Lets the requests that race for the same keys at this proxy act as one contender.
//!
//! New arrivals know nothing of a backoff, and would keep splitting the votes. So after a split one request *leads*, and
//! the others only read. They share what they find, since a single reader misses most short holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;

use crate::lock::Moment;

/// A record that was on a quorum, and its ttl.
pub(crate) type Winner = (Bytes, Duration);

/// The undecided races, by the hash of their keys.
#[derive(Default)]
pub(crate) struct Races {
    by_keys: DashMap<u64, Rivals>,
    /// Spares an uncontended request the lookup.
    leaders: AtomicUsize,
}

#[derive(Default)]
struct Rivals {
    count: usize,
    has_leader: bool,
    /// With the time at which the read that found it was sent.
    winner: Option<(Moment, Winner)>,
    last_read: Option<Moment>,
}

/// A request's part in a race, which it leaves when this is dropped.
pub(super) struct Entrant {
    races: Arc<Races>,
    keys: u64,
    since: Moment,
    leads: bool,
}

impl Races {
    pub(super) fn has_leader(&self, keys: impl FnOnce() -> u64) -> bool {
        self.leaders.load(Ordering::Relaxed) > 0 && self.by_keys.get(&keys()).is_some_and(|it| it.has_leader)
    }

    pub(super) fn share(&self, keys: u64, asked: Moment, winner: Winner) {
        if let Some(mut rivals) = self.by_keys.get_mut(&keys) {
            rivals.winner = rivals.winner.take().max(Some((asked, winner)));
        }
    }

    pub(super) fn enter(self: &Arc<Self>, keys: u64, since: Moment) -> Entrant {
        self.by_keys.entry(keys).or_default().count += 1;
        Entrant { races: Arc::clone(self), keys, since, leads: false }
    }
}

impl Entrant {
    pub(super) fn try_lead(&mut self) {
        if !self.with(|rivals| std::mem::replace(&mut rivals.has_leader, true)) {
            self.leads = true;
            self.races.leaders.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn follows(&self) -> bool {
        !self.leads && self.with(|rivals| rivals.has_leader)
    }

    /// The followers share one read per `interval`. A crowd of them would otherwise congest a slow member's link.
    pub(super) fn may_read(&self, now: Moment, interval: Duration) -> bool {
        !self.follows()
            || self.with(|rivals| {
                let is_due = rivals.last_read.is_none_or(|last| now.since(last) >= interval);
                if is_due {
                    rivals.last_read = Some(now);
                }
                is_due
            })
    }

    /// Returns what a read has found that was sent after this request entered.
    pub(super) fn winner(&self) -> Option<Winner> {
        let (asked, winner) = self.with(|rivals| rivals.winner.clone())?;
        (asked > self.since).then_some(winner)
    }

    fn with<R>(&self, change: impl FnOnce(&mut Rivals) -> R) -> R {
        change(&mut self.races.by_keys.entry(self.keys).or_default())
    }
}

impl Drop for Entrant {
    fn drop(&mut self) {
        self.races.leaders.fetch_sub(self.leads.into(), Ordering::Relaxed);
        self.races.by_keys.remove_if_mut(&self.keys, |_, rivals| {
            rivals.has_leader &= !self.leads;
            rivals.count -= 1;
            rivals.count == 0
        });
    }
}
