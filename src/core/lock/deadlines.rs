//! How long a command on an adopted lock may go on.
//!
//! | it waits for | until |
//! |---|---|
//! | rivals | the contention time has passed, since its start or its last wait for something else |
//! | the end of a race | [`RACE_MAX_DURATION`] after its start |
//! | a rescue | [`RESCUE_TIME`] after it first needed one |
//! | a quorum | its [horizon](Deadlines::horizon) |
//!
//! Whatever it has waited for, it changes no count later than [`COUNT_CHANGE_TIME`] after its session has dequeued it.

use core::time::Duration;

use super::time::Moment;
use crate::limits::{ADOPTED_STALL_TIME, COUNT_CHANGE_TIME, RACE_MAX_DURATION, RESCUE_TIME};

/// Whether waiting may bring the votes that a round has lacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outlook {
    /// The silent primaries would complete a quorum.
    Stall,
    /// Primaries are unreachable, or do not vote yet.
    Outage,
    /// No vote is missing, or the primaries refuse the request, as one server would.
    Lasting,
}

#[derive(Debug, Clone, Copy)]
pub struct Deadlines {
    dequeued: Moment,
    began: Moment,
    contention: Duration,
    contended_at: Moment,
    rescue_end: Option<Moment>,
}

impl Deadlines {
    pub fn new(dequeued: Moment, began: Moment, contention: Duration) -> Self {
        Self { dequeued, began, contention, contended_at: began.after(contention), rescue_end: None }
    }

    pub const fn began(&self) -> Moment {
        self.began
    }

    pub fn for_counts(&self) -> Moment {
        self.dequeued.after(COUNT_CHANGE_TIME)
    }

    pub const fn for_rivals(&self) -> Moment {
        self.contended_at
    }

    /// A take that `is_racing` gets longer, since each short hold of a rival makes it start again.
    pub fn is_contended(&self, now: Moment, is_racing: bool) -> bool {
        now > self.contended_at && !(is_racing && now.since(self.began) < RACE_MAX_DURATION)
    }

    /// A command that may be the holder's has the `lifetime` of its lock. Any other waits only through a short stall.
    pub fn horizon(&self, outlook: Outlook, lifetime: Option<Duration>, counts: bool) -> Moment {
        let horizon = self.began.after(match (outlook, lifetime) {
            (Outlook::Stall | Outlook::Outage, Some(lifetime)) => lifetime,
            (Outlook::Stall, None) => ADOPTED_STALL_TIME,
            (Outlook::Outage, None) | (Outlook::Lasting, _) => Duration::ZERO,
        });
        if counts { horizon.min(self.for_counts()) } else { horizon }
    }

    /// Keeps a wait for the primaries from using up the contention time.
    pub fn handle_delay(&mut self, now: Moment, horizon: Moment) {
        self.contended_at = self.contended_at.max(now.after(self.contention).min(horizon));
    }

    /// Returns whether the command may still wait for a rescue.
    pub fn await_rescue(&mut self, now: Moment) -> bool {
        let end = *self.rescue_end.get_or_insert(now.after(RESCUE_TIME));
        self.contended_at = self.contended_at.max(end.after(self.contention));
        now <= end
    }
}

#[cfg(test)]
mod tests;
