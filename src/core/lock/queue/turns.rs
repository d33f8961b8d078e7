//! Which of its keys a waiter for several reserves.
//!
//! If it always reserved all, one held key would stop a chain of waiters for free ones. If it never did, it would starve
//! on busy keys. So it waits for one key that blocks it, and reserves the others only in a *turn*, which begins when that
//! key comes to it. Each turn is twice as long as the last, so one outlasts the other keys' holders in the end.

use core::ops::Range;
use core::time::Duration;

use super::exchange::Context;
use super::vacancy::Finding;
use crate::lock::Moment;

/// The first turn lasts this long, and four round trips.
const FIRST_TURN: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
pub(super) struct Turns {
    phase: Phase,
    next_length: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It reserves all keys, but only for one attempt: on arrival, or when the key with this index seems free.
    Trial(Option<usize>),
    /// It reserves the key with this index.
    Waiting(usize),
    /// It reserves all keys until then.
    Turn(Moment),
}

impl Turns {
    /// A retry whose owner has `waited` elsewhere does not start again with the shortest turn.
    pub(super) fn new(waited: Duration) -> Self {
        Self { phase: Phase::Trial(None), next_length: waited / 2 }
    }

    pub(super) fn reserved(self, keys: usize) -> Range<usize> {
        if let Phase::Waiting(key) = self.phase { key..key + 1 } else { 0..keys }
    }

    pub(super) fn has_turn(self) -> bool {
        matches!(self.phase, Phase::Turn(_))
    }

    /// Whether it must give up the other keys if one blocks it.
    pub(super) fn is_over(self, now: Moment) -> bool {
        match self.phase {
            Phase::Trial(_) => true,
            Phase::Waiting(_) => false,
            Phase::Turn(until) => until <= now,
        }
    }

    pub(super) fn wait_for(&mut self, key: usize) {
        self.phase = Phase::Waiting(key);
    }

    /// Returns whether it reserves more keys than before.
    pub(super) fn begin_attempt(&mut self) -> bool {
        let Phase::Waiting(key) = self.phase else { return false };
        self.phase = Phase::Trial(Some(key));
        true
    }

    /// Returns the end of a turn that these findings begin.
    pub(super) fn handle_findings<E>(&mut self, findings: &[Finding<E>], context: &Context) -> Option<Moment> {
        // An outage says nothing about how long the keys are held.
        if matches!(findings, [Finding::Failed(_), ..]) {
            *self = Self::new(Duration::ZERO);
            return None;
        }
        let (Phase::Waiting(key) | Phase::Trial(Some(key))) = self.phase else { return None };
        if let Some(Finding::Held { .. }) = findings.get(key) {
            self.wait_for(key);
            return None;
        }

        let length = self.next_length.max(FIRST_TURN + 4 * context.round_trip);
        let until = context.now.after(length);
        self.next_length = length.saturating_mul(2);
        self.phase = Phase::Turn(until);
        Some(until)
    }
}
