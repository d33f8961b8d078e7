//! Serves a crowd whose waiters all disconnect after the same time.
//!
//! If they arrive faster than the lock can change hands, each is first only for a moment, and leaves before its attempt
//! ends. So a line predicts when its waiters will leave, from the last head that did. Once the lock has stalled, a waiter
//! with enough time left makes an *early attempt*. Its grant is withheld until those ahead have gone, which keeps the
//! order. A wrong prediction costs one such attempt.

use core::time::Duration;

use super::exchange::Context;
use super::line::{Line, Prospect};
use super::roster::HANDOVER_TOLERANCE;
use super::{Name, Queues, Rank, State, Waiter, WaiterId};
use crate::lock::{Arrival, Moment};

/// How far a departure may be from its prediction.
const MARGIN: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Early {
    /// The arrival of the last head that has disconnected, and when it did.
    quitter: Option<(Arrival, Moment)>,
    /// When the lock was last granted or released.
    pub(super) moved_at: Moment,
    /// The waiter whose attempt is early, and when it will leave. This proxy's other waiters make none meanwhile.
    chosen: Option<(WaiterId, Moment)>,
    /// When to choose one.
    pub(super) due: Moment,
}

impl Default for Early {
    fn default() -> Self {
        Self { quitter: None, moved_at: Moment::from_micros(0), chosen: None, due: Moment::END }
    }
}

impl Early {
    pub(super) fn handle_disconnect(&mut self, head: Rank, now: Moment) {
        self.quitter = Some((head.listed.arrival, now));
    }

    pub(super) fn waiter(&self) -> Option<WaiterId> {
        self.chosen.map(|(id, _)| id)
    }

    /// Predicts when the waiter with this arrival leaves.
    fn departure(&self, Arrival(arrival): Arrival) -> Option<Moment> {
        let (Arrival(known), left_at) = self.quitter?;
        let micros = (left_at.as_micros() + arrival / 1_000).saturating_sub(known / 1_000);
        Some(Moment::from_micros(micros))
    }
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// For a waiter whose attempt has won. If earlier waiters are left, returns until when it is worth waiting for them.
    /// It is woken when its line changes.
    pub fn withheld_until(&self, id: WaiterId) -> Option<Moment> {
        let waiter = self.waiters.get(&id)?;
        let leaves_at = self.early_departure(waiter)?;

        // Other proxies' waiters that are only just ahead leave too late for their notices to arrive.
        let tolerance = HANDOVER_TOLERANCE + self.context.round_trip * 3 / 2;
        let is_first = self.lines_of(&waiter.names).all(|line| line.is_first(waiter.rank, tolerance, &self.context));
        (!is_first).then(|| leaves_at.after(MARGIN))
    }

    /// Handles an early grant that has been withheld in vain.
    pub fn handle_misprediction(&mut self, id: WaiterId) {
        for name in self.waiters.get(&id).iter().flat_map(|waiter| waiter.names.iter()) {
            if let Some(line) = self.lines.get_mut(name) {
                line.early.quitter = None;
            }
        }
    }

    /// Returns when a waiter will leave, if its attempt is early.
    pub(super) fn early_departure(&self, waiter: &Waiter<W>) -> Option<Moment> {
        let mut chosen = self.lines_of(&waiter.names).filter_map(|line| line.early.chosen);
        chosen.find(|(id, _)| *id == waiter.rank.id).map(|(_, leaves_at)| leaves_at)
    }

    /// Follows every change of a line.
    pub(super) fn choose_early(&mut self, name: &Name) {
        let Some(early) = self.lines.get_mut(name).map(|line| &mut line.early) else { return };
        if early.quitter.is_none() && early.chosen.is_none() {
            return;
        }
        let chosen = early.waiter().and_then(|id| self.waiters.get(&id));
        if let Some(waiter) = chosen.filter(|it| matches!(it.state, State::InFlight(_))) {
            self.woken.push(waiter.handle.clone());
            return;
        }

        early.chosen = None;
        early.due = Moment::END;
        let Some((id, due, leaves_at)) = self.early_candidate(name) else { return };
        let Some(line) = self.lines.get_mut(name) else { return };
        if due > self.context.now {
            line.early.due = due;
        } else if let Some(waiter) = self.waiters.get_mut(&id) {
            line.early.chosen = Some((id, leaves_at));
            waiter.wake(&mut self.woken);
        }
    }

    /// Returns the first waiter that has the time for an attempt, when that should begin, and when the waiter will leave.
    fn early_candidate(&self, name: &Name) -> Option<(WaiterId, Moment, Moment)> {
        let Context { now, round_trip, .. } = self.context;
        let line = self.lines.get(name)?;
        let departure = |arrival| line.early.departure(arrival);

        // Another proxy's waiter is listed until its notice arrives.
        let front_leaves_at = departure(line.earliest_arrival(now)?)?;
        if front_leaves_at.after(MARGIN + 2 * round_trip) < now {
            return None;
        }

        // An attempt takes up to three round trips, and a handover one more.
        let longest_attempt = MARGIN + 3 * round_trip;
        let longest_handover = longest_attempt + MARGIN + round_trip;
        let rank = line.ranks().find(|it| departure(it.listed.arrival) >= Some(now.after(longest_attempt)))?;
        let leaves_at = departure(rank.listed.arrival)?;
        let is_leaving_at = now.after(leaves_at.since(now).saturating_sub(longest_handover));
        let due = is_leaving_at.max(line.early.moved_at.after(longest_handover)).max(line.paused_until);

        self.may_attempt_early(name, self.waiters.get(&rank.id)?).then_some((rank.id, due, leaves_at))
    }

    /// Whether only the order keeps a waiter from an attempt.
    fn may_attempt_early(&self, name: &Name, waiter: &Waiter<W>) -> bool {
        let listed = waiter.rank.listed;
        let is_held = |line: &Line<E>| line.vacancy.prospect(listed.access, 0, 0, self.context.now) == Prospect::Held;

        matches!(waiter.state, State::Asleep | State::Awake)
            && self.prospect(name, waiter.rank) != Prospect::Free(0)
            && !self.lines_of(&waiter.names).any(is_held)
            && !self.context.has_older_writer_before(name, listed)
    }
}
