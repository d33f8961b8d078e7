//! What the queues tell requests that do not wait, and operators.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::access::{Access, Name};
use super::line::{Line, Obstacle};
use super::notice::Listed;
use super::{Queues, Rank, State, WaiterId};
use crate::limits::WAITERS_LISTED;
use crate::lock::{Arrival, Moment, Resource};

impl Rank {
    /// Behind every waiter.
    pub fn last(access: Access) -> Self {
        let listed = Listed { arrival: Arrival(u64::MAX), access, owner: None, is_lingering: false };
        Self { listed, id: WaiterId(u64::MAX) }
    }
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Returns the rank of a request that arrives now, and takes no place.
    pub fn newcomer(&mut self, access: Access) -> Rank {
        let arrival = self.context.arrival();
        Rank { listed: Listed { arrival, ..Rank::last(access).listed }, id: WaiterId(arrival.0) }
    }

    pub fn rank(&self, id: WaiterId) -> Option<Rank> {
        self.waiters.get(&id).map(|waiter| waiter.rank)
    }

    /// Waiters may have moved since a request was given `rank`. One would then be in its own way, and a newcomer ahead of
    /// those that joined before it while this proxy's clock lagged.
    fn current_rank(&self, mut rank: Rank) -> Rank {
        if let Some(own) = self.rank(rank.id) {
            return own;
        }
        let earlier = self.waiters.range(..rank.id).rev().take(WAITERS_LISTED);
        rank.listed.arrival = earlier.map(|(_, it)| it.rank.listed.arrival).fold(rank.listed.arrival, Arrival::max);
        rank
    }

    /// Returns the worst obstacle among a request's keys.
    pub fn obstacle(&self, keys: &[Resource], rank: Rank) -> Obstacle<E> {
        let rank = self.current_rank(rank);
        let mut worst = Obstacle::None;
        for name in keys.iter().map(|key| rank.listed.access.name(key)) {
            let signed_writer = self.context.has_sign_before(&name, rank.listed).then_some(Obstacle::Waiter(None));
            match signed_writer.or_else(|| Some(self.lines.get(&name)?.obstacle(rank, &self.context))) {
                Some(certain @ Obstacle::Waiter(_)) => return certain,
                None | Some(Obstacle::None) => {}
                Some(_) if matches!(worst, Obstacle::Pending) => {}
                Some(obstacle) => worst = obstacle,
            }
        }
        worst
    }

    /// Returns whether another proxy still had an earlier waiter after the request `began`. If not, may call the roll.
    pub fn confirm_waiter(&mut self, keys: &[Resource], rank: Rank, began: Moment) -> bool {
        let rank = self.current_rank(rank);
        let now = self.context.now;
        let since = began.after(self.context.round_trip);
        for name in keys.iter().map(|key| rank.listed.access.name(key)) {
            let Some(remote) = self.lines.get_mut(&name).and_then(|line| line.remote.as_mut()) else { continue };
            if remote.roster.confirms_waiter_ahead_of(rank.listed, since, now) {
                return true;
            }
            remote.roster.handle_vacancy(rank.listed, began, now);
            self.sync(&name);
        }
        false
    }

    pub fn has_met_waiter(&self, id: WaiterId) -> bool {
        self.waiters.get(&id).is_some_and(|waiter| waiter.has_met_rival)
    }

    /// Returns why the last attempt on the keys that a waiter reserves had no quorum.
    pub fn failure(&self, id: WaiterId) -> Option<E> {
        self.lines_of(self.waiters.get(&id)?.reserved()).find_map(|line| line.vacancy.failure.clone())
    }

    /// Whether no lock is known to have waiters, at any proxy.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.context.signs.is_empty()
    }

    pub fn is_closed(&self) -> bool {
        self.context.is_closed
    }

    pub fn waiters(&self) -> usize {
        self.present
    }

    /// Returns the number of locks that this proxy's clients wait for.
    pub fn awaited(&self) -> usize {
        self.awaited
    }

    pub fn waiters_for(&self, resource: &Resource) -> usize {
        self.lines_of(&Name::both(resource)).map(|line| line.present).sum()
    }

    pub fn remote_waiters_for(&self, resource: &Resource) -> usize {
        let names = Name::both(resource);
        self.lines_of(&names).filter_map(|line| line.roster()).map(|roster| roster.waiters(self.context.now)).sum()
    }

    /// Returns this proxy's first `max` waiters for a lock.
    pub fn first_waiters(&self, resource: &Resource, max: usize) -> Vec<(Arrival, W)> {
        let present = |(arrival, id)| {
            let waiter = self.waiters.get(&id).filter(|waiter| !matches!(waiter.state, State::Lingering(_)))?;
            Some((arrival, waiter.handle.clone()))
        };
        self.lines_of(&Name::both(resource)).flat_map(Line::places).filter_map(present).take(max).collect()
    }

    /// Returns the `max` locks with the most waiters at all proxies, among the first `max_scanned` lines.
    pub fn most_awaited(&self, max: usize, max_scanned: usize) -> Vec<Resource> {
        let length = |line: &Line<E>| line.present + line.roster().map_or(0, |roster| roster.waiters(self.context.now));
        let mut lines: Vec<_> = self.lines.iter().take(max_scanned).map(|(name, line)| (length(line), name)).collect();
        lines.sort_by_key(|(length, _)| Reverse(*length));
        lines.into_iter().take(max).map(|(_, name)| name.resource.clone()).collect()
    }
}
