//! Which of its keys a waiter for several reserves.
//!
//! If it always reserved all, one held key would stop a chain of waiters for free ones. If it never did, it would starve
//! on busy keys. So it waits for one key that blocks it, and reserves the others only in a *turn*, which begins when that
//! key comes to it. Turns double up to a limit, since they keep free keys from other clients. After a turn it waits for all
//! keys that are still held, so that the next begins with the first release.
//!
//! A crowd's turns would add up. So a key that a turn has kept free in vain has a *cooldown*, at all proxies and until its
//! next grant. It allows no turn, and its waiters for several keys go and wait for another, all at once.
//!
//! The first turn lasts 250 ms and four round trips, the longest 1.7 s, and a cooldown 1.25 s. So on keys that are
//! always busy, with holds of over 1.7 s, an `RMLOCK` must wait until all are released within one turn.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::exchange::Context;
use super::line::Prospect;
use super::vacancy::Finding;
use super::{Name, Queues, State, Waiter, WaiterId};
use crate::lock::Moment;

/// The first turn lasts this long, and four round trips.
const FIRST_TURN: Duration = Duration::from_millis(250);
/// No lock may stay free for 3 s. The rest is for the notices, and for a client that asks only once a second.
const LONGEST_TURN: Duration = Duration::from_millis(1_700);
/// That client asks within this time.
const COOLDOWN: Duration = Duration::from_millis(1_250);

#[derive(Debug, Clone, Copy)]
pub(super) struct Turns {
    phase: Phase,
    next_length: Duration,
    was_longest: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It reserves all keys, but only for one attempt: on arrival, or when the keys that it has awaited seem free.
    Trial(Option<Keys>),
    /// It reserves these keys.
    Waiting(Keys),
    /// It reserves all keys until then. Its last attempt or read has found no holder of the `free` ones.
    Turn { until: Moment, free: Keys },
}

/// A set of indices into a waiter's keys, of which a command has at most 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Keys(u64);

impl Keys {
    const ALL: Self = Self(u64::MAX);
    pub(super) const NONE: Self = Self(0);

    fn of(indices: impl IntoIterator<Item = usize>) -> Self {
        Self(indices.into_iter().fold(0, |bits, index| bits | 1 << (index % 64)))
    }

    pub(super) fn contains(self, index: usize) -> bool {
        self.0 & Self::of([index]).0 != 0
    }

    /// Returns the members of this set among `items`, which has one for each key.
    pub(super) fn select<T>(self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        items.into_iter().enumerate().filter(move |(index, _)| self.contains(*index)).map(|(_, item)| item)
    }
}

impl Turns {
    /// A retry whose owner has `waited` elsewhere does not start again with the shortest turn.
    pub(super) fn new(waited: Duration) -> Self {
        Self { phase: Phase::Trial(None), next_length: waited / 2, was_longest: false }
    }

    pub(super) fn reserved(self) -> Keys {
        if let Phase::Waiting(keys) = self.phase { keys } else { Keys::ALL }
    }

    /// Combines the prospects of the keys that it reserves. Between turns any key ends its sleep, and otherwise it needs all.
    pub(super) fn prospect(self, prospects: impl Iterator<Item = Prospect>) -> Option<Prospect> {
        match self.phase {
            Phase::Waiting(_) => prospects.min_by_key(|it| (matches!(it, Prospect::Held | Prospect::Behind), *it)),
            Phase::Trial(_) | Phase::Turn { .. } => prospects.max(),
        }
    }

    pub(super) fn has_turn(self) -> bool {
        matches!(self.phase, Phase::Turn { .. })
    }

    /// Returns whether it reserves more keys than before.
    pub(super) fn begin_attempt(&mut self) -> bool {
        let Phase::Waiting(keys) = self.phase else { return false };
        self.phase = Phase::Trial(Some(keys));
        true
    }

    /// Returns the end of a turn that these findings begin.
    pub(super) fn handle_findings<E>(
        &mut self,
        findings: &[Finding<E>],
        has_cooldown: bool,
        context: &Context,
    ) -> Option<Moment> {
        // An outage says nothing about how long the keys are held.
        if matches!(findings, [Finding::Failed(_), ..]) {
            *self = Self::new(Duration::ZERO);
            return None;
        }

        let free = Keys::of(findings.iter().enumerate().filter(|(_, it)| !it.has_holder()).map(|(key, _)| key));
        let keys = match self.phase {
            Phase::Waiting(keys) | Phase::Trial(Some(keys)) => keys,
            Phase::Trial(None) => return None,
            Phase::Turn { until, .. } => {
                self.phase = Phase::Turn { until, free };
                return None;
            }
        };
        if keys.select(findings).all(|finding| matches!(finding, Finding::Held { .. })) {
            self.phase = Phase::Waiting(keys);
            return None;
        }
        if has_cooldown {
            self.phase = Phase::Trial(None);
            return None;
        }

        let until = context.now.after(self.take_length(context));
        self.phase = Phase::Turn { until, free };
        Some(until)
    }

    /// A turn delays the next hold of its free keys. If all turns were equally long, two keys whose holds alternate would
    /// be delayed alike, and never come free together. So a shorter, random turn follows each of the longest.
    fn take_length(&mut self, context: &Context) -> Duration {
        let first = FIRST_TURN + 4 * context.round_trip;
        if core::mem::take(&mut self.was_longest) {
            return first + context.jitter(LONGEST_TURN / 2);
        }

        let length = self.next_length.min(LONGEST_TURN).max(first);
        self.next_length = 2 * length;
        self.was_longest = length >= LONGEST_TURN;
        length
    }
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Handles what an overdue waiter for several keys has read. Returns whether one of them has a holder.
    pub fn handle_last_findings(&mut self, id: WaiterId, findings: &[Finding<E>]) -> bool {
        let unused = self.found_free_in_vain(id, findings);
        self.start_cooldowns(&unused);
        findings.iter().any(Finding::has_holder)
    }

    /// Returns the keys that a waiter reserves and has found free, if it has found another held. This stands in for a turn
    /// in a crowd whose first waiters time out or disconnect before they can have one.
    pub(super) fn found_free_in_vain(&self, id: WaiterId, findings: &[Finding<E>]) -> Vec<Name> {
        let Some(waiter) = self.waiters.get(&id).filter(|_| findings.iter().any(Finding::has_holder)) else {
            return Vec::new();
        };
        let reserved = waiter.turns.reserved().select(waiter.names.iter().zip(findings));
        reserved.filter(|(_, finding)| matches!(finding, Finding::Free)).map(|(name, _)| name.clone()).collect()
    }

    /// Makes a waiter for several keys whose turn is over wait for keys that block it.
    pub(super) fn step_back(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get(&id) else { return };
        let Some(keys) = self.keys_to_step_back_to(waiter) else { return };
        let unused = self.kept_free_by(waiter);

        self.wait_for(id, keys);
        self.start_cooldowns(&unused);
    }

    pub(super) fn keys_to_step_back_to(&self, waiter: &Waiter<W>) -> Option<Keys> {
        let is_over = match waiter.turns.phase {
            Phase::Trial(_) => true,
            Phase::Waiting(_) => false,
            Phase::Turn { until, .. } => until <= self.context.now || self.has_cooldown(&waiter.names),
        };
        if waiter.names.len() == 1 || !is_over {
            return None;
        }

        let keys = || waiter.names.iter().enumerate();
        let is_held = |name| matches!(self.prospect(name, waiter.rank), Prospect::Held | Prospect::Due(_));
        if waiter.turns.has_turn() && waiter.names.iter().any(is_held) {
            return Some(Keys::of(keys().filter(|(_, name)| is_held(name)).map(|(key, _)| key)));
        }

        let blocked = keys().filter(|(_, name)| self.is_blocked(name, waiter));
        let best = blocked.min_by_key(|&(key, name)| (self.is_cooling(name), self.keeps_free(waiter, key, name)));
        best.map(|(key, _)| Keys::of([key]))
    }

    /// Returns the keys that a waiter's turn keeps free while another blocks it.
    pub(super) fn kept_free_by(&self, waiter: &Waiter<W>) -> Vec<Name> {
        let is_in_vain = waiter.turns.has_turn() && waiter.names.iter().any(|name| self.is_blocked(name, waiter));
        if !is_in_vain {
            return Vec::new();
        }
        let unused = waiter.names.iter().enumerate().filter(|&(key, name)| self.keeps_free(waiter, key, name));
        unused.map(|(_, name)| name.clone()).collect()
    }

    /// Whether a waiter has a turn, and knows of no holder of this key.
    fn keeps_free(&self, waiter: &Waiter<W>, key: usize, name: &Name) -> bool {
        let Phase::Turn { free, .. } = waiter.turns.phase else { return false };
        match self.prospect(name, waiter.rank) {
            Prospect::Free(_) | Prospect::Paused => true,
            Prospect::Held | Prospect::Due(_) => false,
            // An earlier waiter is no holder: it may be listed only for a trial.
            Prospect::Behind => {
                let is_taken = self.lines_of([name]).any(|line| line.vacancy.refuses(waiter.rank.listed.access, 0));
                free.contains(key) && !is_taken
            }
        }
    }

    /// Whether a waiter must find its keys free before it reserves one that has a cooldown.
    pub(super) fn must_read_first(&self, waiter: &Waiter<W>) -> bool {
        matches!(waiter.turns.phase, Phase::Waiting(_)) && self.has_cooldown(&waiter.names)
    }

    pub(super) fn has_cooldown(&self, names: &[Name]) -> bool {
        names.iter().any(|name| self.is_cooling(name))
    }

    /// Starts these locks' cooldowns at all proxies.
    pub(super) fn start_cooldowns(&mut self, names: &[Name]) {
        for name in names {
            if !self.is_cooling(name)
                && let Some(remote) = self.lines.get_mut(name).and_then(|line| line.remote.as_mut())
            {
                remote.roster.announce_cooldown();
            }
        }
        self.handle_cooldowns(names);
    }

    /// Starts the cooldowns at this proxy. None is prolonged, or a key might never allow a turn again.
    pub(super) fn handle_cooldowns(&mut self, names: &[Name]) {
        let now = self.context.now;
        let mut affected = Vec::new();
        for name in names {
            if let Some(line) = self.lines.get_mut(name).filter(|line| line.cooldown_until <= now) {
                line.cooldown_until = now.after(COOLDOWN);
                affected.extend(line.waiters());
            }
        }

        for id in affected {
            self.avoid_cooldowns(id);
        }
        self.sync_all(names);
    }

    /// Makes a waiter that reserves a key with a cooldown wait for another. If that one is free, the waiter reads them all.
    pub(super) fn avoid_cooldowns(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get(&id) else { return };
        let is_busy = matches!(waiter.state, State::InFlight(_) | State::Overdue);
        if is_busy || !waiter.reserved().any(|name| self.is_cooling(name)) {
            return;
        }
        let others = waiter.names.iter().enumerate().filter(|(_, name)| !self.is_cooling(name));
        let Some((key, name)) = others.min_by_key(|(_, name)| !self.is_blocked(name, waiter)) else { return };

        let name = name.clone();
        self.wait_for(id, Keys::of([key]));
        // Later requests at other proxies would overtake a waiter that is listed nowhere.
        if let Some(line) = self.lines.get_mut(&name) {
            line.announce(&self.context);
            line.remote.iter_mut().for_each(|remote| remote.roster.repeat());
        }
        self.sync(&name);
    }

    pub(super) fn wait_for(&mut self, id: WaiterId, keys: Keys) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        waiter.turns.phase = Phase::Waiting(keys);

        let names = Arc::clone(&waiter.names);
        self.reserve(id);
        self.sync_all(&names);
    }

    fn is_blocked(&self, name: &Name, waiter: &Waiter<W>) -> bool {
        self.prospect(name, waiter.rank).is_blocked()
    }

    fn is_cooling(&self, name: &Name) -> bool {
        self.lines.get(name).is_some_and(|line| self.context.now < line.cooldown_until)
    }
}
