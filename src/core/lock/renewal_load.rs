//! Tells overload from latency, by watching a proxy's renewals.
//!
//! Both make renewals queue, but need opposite remedies. Overloaded primaries keep replying promptly, because the
//! congestion window keeps their queues short, and must get no further locks. A jump in latency shows as a gap in the
//! replies. It needs more renewals in flight, sooner than the window could learn that at one step per round trip.
//!
//! The window can be wrong in both directions. Delays that this proxy has not caused, as on a busy machine, shrink it,
//! and a queue that it has measured as part of the path enlarges it. Where that would cost locks, the renewals' own
//! latency sets their number.

use core::time::Duration;

use super::bounds::SafetyBounds;
use super::renewal::is_late;
use super::time::Moment;
use crate::limits::{FEWEST_RENEWALS, RENEWAL_GAP, RENEWAL_LOAD_WINDOW};

/// The latency up to which late renewals may lengthen the primaries' queues. Other commands still meet their default
/// timeout behind that.
const PROMPT: Duration = Duration::from_millis(300);

/// The recent history of a proxy's renewals.
#[derive(Debug, Clone)]
pub struct RenewalLoad {
    updated: Moment,
    has_backlog: bool,
    /// For how much of the last `RENEWAL_LOAD_WINDOW` renewals were queued, as a moving average.
    backlogged: Duration,
    /// The part of `backlogged` in which replies kept coming, and the successes in the same window. Their ratio is the
    /// speed of renewals. An outage or a jump in latency says nothing about that.
    saturated: Duration,
    successes: f64,
    /// Since when renewals have been in flight without a success.
    waiting_since: Option<Moment>,
    /// The latency that gaps have revealed. Queueing cannot raise it, and any faster reply lowers it.
    delay: Duration,
    latency: Duration,
    /// The latest start of a successful renewal. Those that it has overtaken wait for a slow member, and so do not show
    /// the latency of the others.
    newest: Moment,
    in_flight: usize,
    /// The [limit](Self::limit), in halves of a renewal.
    halves: Option<usize>,
}

impl RenewalLoad {
    pub fn new(now: Moment) -> Self {
        let zero = Duration::ZERO;
        Self {
            updated: now,
            has_backlog: false,
            backlogged: zero,
            saturated: zero,
            successes: 0.0,
            waiting_since: None,
            delay: zero,
            latency: zero,
            newest: now,
            in_flight: 0,
            halves: None,
        }
    }

    /// Records how many renewals are in flight and queued from now on.
    pub fn update(&mut self, now: Moment, in_flight: usize, queued: usize) {
        let weight = now.since(self.updated).div_duration_f64(RENEWAL_LOAD_WINDOW).min(1.0);
        let sample = if self.has_backlog { RENEWAL_LOAD_WINDOW } else { Duration::ZERO };
        self.backlogged = self.backlogged.mul_f64(1.0 - weight) + sample.mul_f64(weight);
        let sample = if self.delay(now).is_zero() { sample } else { Duration::ZERO };
        self.saturated = self.saturated.mul_f64(1.0 - weight) + sample.mul_f64(weight);
        self.successes *= 1.0 - weight;
        self.updated = now;
        self.in_flight = in_flight;
        self.has_backlog = queued > 0;
        self.waiting_since = (in_flight > 0).then(|| self.waiting_since.unwrap_or(now));
    }

    pub fn handle_success(&mut self, started: Moment, now: Moment) {
        self.successes += 1.0;
        if started >= self.newest {
            self.newest = started;
            self.latency = now.since(started);
            let delay = self.delay(now).min(self.latency);
            // Latency that no gap explains is queueing, which more renewals in flight would only add to.
            self.delay = if self.latency > 2 * delay { Duration::ZERO } else { delay };
        }
        self.waiting_since = Some(now);
    }

    /// Adjusts the [limit](Self::limit) after the success of a lock that had this much validity `left`.
    ///
    /// While renewals are late and replies are prompt, it grows by half in each round trip. While they queue for long,
    /// no finished renewal is replaced. A slight excess only halves it, since that may be jitter.
    pub fn adapt_limit(&mut self, ttl: Duration, left: Duration) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let current = 2 * self.in_flight;
        let tolerable = ttl / 8;
        if !self.has_backlog {
            self.halves = None;
        } else if self.latency > tolerable && self.delay.is_zero() {
            let halves = self.halves.unwrap_or(current);
            let is_slight = self.latency < 2 * tolerable;
            self.halves = Some(if is_slight { halves.saturating_sub(1) } else { halves.min(current) });
        } else if is_late(ttl, left) && self.latency < tolerable.min(PROMPT) {
            self.halves = Some(self.halves.unwrap_or(current).max(2 * FEWEST_RENEWALS) + 1);
        }
    }

    /// Returns the number of renewals in flight that replaces the congestion window, until the backlog is gone.
    pub fn limit(&self) -> Option<usize> {
        self.halves.map(|halves| halves / 2)
    }

    /// Returns the latency for which renewals must be sent beyond the congestion window.
    pub fn delay(&self, now: Moment) -> Duration {
        // An overloaded primary replies in batches. Taking its gaps for latency would bury it in renewals.
        let shortest = if self.halves.is_some() { PROMPT } else { RENEWAL_GAP };
        let gap = self.waiting_since.map(|since| now.since(since)).filter(|gap| *gap >= shortest);
        let significant = gap.into_iter().chain([self.delay]).filter(|delay| *delay >= RENEWAL_GAP);
        significant.max().unwrap_or_default().min(SafetyBounds::ROUND)
    }

    /// Returns the renewals per second up to which session locks are admitted, unless no limit is in sight.
    ///
    /// It is half of the measured speed, which leaves the other half for other commands and for failures. Unlike the
    /// backlog, a limit also counts the locks whose first renewal is still to come.
    pub fn admissible(&self) -> Option<f64> {
        if self.is_full() {
            return Some(0.0);
        }
        let is_measured = self.saturated > RENEWAL_LOAD_WINDOW / 100 && self.successes >= 1.0;
        is_measured.then(|| self.successes / self.saturated.as_secs_f64() / 2.0)
    }

    /// Whether renewals are queued for more than half of the time.
    pub fn is_full(&self) -> bool {
        self.backlogged > RENEWAL_LOAD_WINDOW / 2
    }

    /// Whether the locks that are already held cannot all be renewed at the usual interval.
    pub fn is_overloaded(&self) -> bool {
        self.backlogged > RENEWAL_LOAD_WINDOW * 3 / 4
    }

    /// Whether to skip a lock with this much validity `left`. Earliest-first scheduling would otherwise spend all
    /// capacity on renewals that end too late, and lose every lock.
    pub fn is_hopeless(&self, left: Duration) -> bool {
        self.has_backlog && self.is_full() && left < self.latency * 3 / 2
    }
}

#[cfg(test)]
mod tests;
