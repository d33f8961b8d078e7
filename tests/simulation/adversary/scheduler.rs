//! Delays a few chosen messages for times near a safety bound, while everything else runs fast.
//!
//! As in probabilistic concurrency testing (Burckhardt et al., ASPLOS 2010), the premise is that a fault needs only a
//! few orderings. Each world has a few *targets*, which are kinds of request. Each target is struck about equally often,
//! so the one write of a repair is delayed as often as one of a thousand renewals.

use std::sync::Arc;

use redlock_locks::lock::RepairStep;
use redlock_locks::primary::Operation;
use support::Random;
use tokio::sync::Notify;

use crate::history::Actor;
use crate::network::{Event, State};
use crate::primary::Micros;

/// A kind of request from a proxy to a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Acquire,
    TakeOver,
    Extend,
    Release,
    Withdraw,
    Revise,
    Read,
    Claim,
    Write,
    Reclaim,
    Refill,
}

impl Target {
    const ALL: [Self; 11] = [
        Self::Acquire,
        Self::TakeOver,
        Self::Extend,
        Self::Release,
        Self::Withdraw,
        Self::Revise,
        Self::Read,
        Self::Claim,
        Self::Write,
        Self::Reclaim,
        Self::Refill,
    ];

    pub(crate) fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Acquire(_) | Operation::Raise(_) => Self::Acquire,
            Operation::TakeOver(_) => Self::TakeOver,
            Operation::Extend(_) => Self::Extend,
            Operation::Release(release) if release.ticket.is_some() => Self::Release,
            Operation::Release(_) => Self::Withdraw,
            Operation::Revise(_) => Self::Revise,
            Operation::Reclaim(_) => Self::Reclaim,
            Operation::Repair(repair) if matches!(repair.step, RepairStep::Claim { .. }) => Self::Claim,
            Operation::Repair(repair) if matches!(repair.step, RepairStep::Write { .. }) => Self::Write,
            _ => Self::Read,
        }
    }
}

/// What happens to a link for a while.
#[derive(Debug, Clone, Copy)]
pub(super) enum Delay {
    Requests,
    Replies,
    Partition,
}

impl Delay {
    const ALL: [Self; 4] = [Self::Requests, Self::Requests, Self::Replies, Self::Partition];
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    random: Random,
    /// Each target, and the earliest time of its next strike.
    targets: Vec<(Target, Micros)>,
    /// The durations on which the rules of this world depend.
    bounds: Vec<Micros>,
    /// The mean time between two strikes on one target.
    interval: Micros,
    /// When the last delay or partition ends.
    pub(super) calm_from: Micros,
    /// Wakes the clients and the operator at a strike, so that they act while the message is delayed.
    pub(super) struck: Arc<Notify>,
    /// The lock whose request was struck last.
    pub(super) struck_key: Option<usize>,
}

impl Scheduler {
    pub(super) fn new(mut random: Random, bounds: Vec<Micros>, interval: Micros) -> Self {
        let targets = Target::ALL.into_iter().filter(|_| random.percent(25)).map(|target| (target, 0)).collect();
        Self { random, targets, bounds, interval, calm_from: 0, struck: Arc::default(), struck_key: None }
    }

    pub(super) fn aim_at(&mut self, target: Target) {
        self.targets = vec![(target, 0)];
    }

    pub(super) fn near_a_bound(&mut self) -> Micros {
        self.random.pick(&self.bounds) * self.random.between(50, 130) / 100
    }

    fn strikes(&mut self, target: Target, now: Micros) -> bool {
        let Some((_, next)) = self.targets.iter_mut().find(|it| it.0 == target && it.1 <= now) else { return false };
        *next = now + self.random.between(0, 2 * self.interval);
        true
    }
}

impl State {
    /// Called before a request is queued on `link`. The other links of its proxy carry the same round, and may be
    /// delayed too.
    pub(crate) fn before_request(&mut self, link: usize, target: Target, key: Option<usize>) {
        let now = self.now;
        let Some(mut scheduler) = self.scheduler.take_if(|it| it.strikes(target, now)) else { return };
        let (proxy, random) = (self.links[link].proxy, &mut scheduler.random);
        // The percentages of this proxy's links, and of the other proxies', that are delayed.
        let (own, others) = (random.pick(&[0, 0, 60, 60, 100]), random.pick(&[0, 25, 25]));
        let (mut delay, mut lasts) = (random.pick(&Delay::ALL), scheduler.near_a_bound());
        for other in 0..self.links.len() {
            let share = if self.links[other].proxy == proxy { own } else { others };
            if share < 100 {
                (delay, lasts) = (scheduler.random.pick(&Delay::ALL), scheduler.near_a_bound());
            }
            let is_target = self.links[other].proxy == proxy && self.links[other].node == self.links[link].node;
            if is_target && own == 0 || scheduler.random.percent(share) {
                self.delay(other, delay, lasts);
                scheduler.calm_from = scheduler.calm_from.max(now + lasts);
            }
        }
        scheduler.struck_key = key;
        scheduler.struck.notify_waiters();
        self.scheduler = Some(scheduler);
    }

    pub(super) fn delay(&mut self, link: usize, delay: Delay, lasts: Micros) {
        let (direction, what) = match delay {
            Delay::Requests => (0, "has its requests delayed to primary"),
            Delay::Replies => (1, "has its replies delayed from primary"),
            Delay::Partition => {
                // Not immediately, since a request may be about to be queued.
                self.schedule(self.now, Event::Partition { link, is_cut: true });
                return self.schedule(self.now + lasts, Event::Partition { link, is_cut: false });
            }
        };
        let Some(connection) = self.links[link].connection() else { return };
        let until = &mut self.connections[connection].stopped_until[direction];
        *until = (*until).max(self.now + lasts);
        let (proxy, primary) = (Actor::Proxy(self.links[link].proxy), self.links[link].primary as u64);
        self.checker.history.add_event(self.now, proxy, what, primary);
    }

    pub(super) fn disturbed_until(&mut self, until: Micros) {
        if let Some(scheduler) = &mut self.scheduler {
            scheduler.calm_from = scheduler.calm_from.max(until);
        }
    }
}
