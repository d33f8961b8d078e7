//! A null is true, and waiters are served in order.
//!
//! These checks turn on milliseconds. A request that fails one only by the length of a stall counts as not judged.

use std::iter::successors;
use std::time::Duration;

use support::contention::{Contention, Mode, PROBE_INTERVAL, Request};

use super::{Harm, Judge, MAX_DELAY};
use crate::contest::listing;
use crate::routine::journal::{Hold, Reply};
use crate::routine::periods::{Period, overlap};

/// For how long a new proxy may not know of a queue.
const NEW_PROXY: Duration = Duration::from_secs(1);
/// "If a lock stays free for 250 ms while its first waiters disconnect, a later one may pass the others."
const STALL: Duration = Duration::from_millis(250);

impl Judge<'_> {
    pub(super) fn contention(&mut self, request: &Request) {
        if !self.is_covered(&(request.sent..request.answered)) {
            return;
        }
        if request.is_null() {
            self.null(request);
        }

        // A waiter for several keys takes turns, and a program does not show when it has sent its request.
        let has_place = !request.wait.is_zero() && request.keys.len() == 1 && self.lock.calls[0].proxy.is_some();
        if has_place && !self.is_unordered(request) {
            self.order(request);
        }
    }

    fn null(&mut self, null: &Request) {
        self.verdict.nulls += 1;
        // The oracle is too slow for a whole round, and most nulls have an obvious reason.
        if null.wait.is_zero() && self.met_exclusive_holder(null) {
            return;
        }
        let during = null.sent..null.answered;
        self.check(Harm::FalseNull, &during, &self.neighbours(null), |history| history.false_nulls().contains(&null));
    }

    /// Judges pair by pair, since a crowd has too many requests to compare all with all.
    fn order(&mut self, waiter: &Request) {
        let lock = self.lock;
        let during = waiter.sent..waiter.answered;
        let round_trip = self.entries.timing.round_trip(&during);
        for Hold { request: later, .. } in &lock.holds {
            if !during.contains(&later.sent) || self.is_unordered(later) {
                continue;
            }
            let pair = [waiter.clone(), later.clone()];
            let history = Contention { requests: &pair, probes: &constant_probes(&pair, round_trip) };
            self.verdict.ordered_pairs += history.ordered_pairs().count();
            if history.overtaken().is_empty() || self.follows_stall(later, round_trip) {
                continue;
            }

            let rivals = self.certain_neighbours(later);
            let probes = constant_probes(&rivals, round_trip);
            if !(Contention { requests: &rivals, probes: &probes }).had_spare_permit(later) {
                return self.check(Harm::Overtaken, &during, &pair, |history| !history.overtaken().is_empty());
            }
        }
    }

    /// Whether the lock had stayed free shortly before `later` was granted, after a waiter had disconnected.
    fn follows_stall(&self, later: &Request, round_trip: Duration) -> bool {
        let capacity = if let Mode::Permits(permits) = later.mode { permits } else { 1 };
        let recent = later.answered.saturating_sub(MAX_DELAY)..later.answered;
        let has_quitter = self.lock.calls.iter().any(|it| it.reply == Reply::GaveUp && recent.contains(&it.during.end));

        // Its proxy learns of another's grant only by the next read, and an attempt takes up to four round trips.
        let earliest = later.answered.saturating_sub(STALL + 8 * round_trip);
        let mut ends =
            successors(Some(earliest), |at| Some(*at + PROBE_INTERVAL)).take_while(|at| *at < later.answered);
        let was_free_until = |end: Duration| {
            let holds = |hold: &&Hold| hold.request.answered < end && end < hold.until + STALL;
            self.lock.holds.iter().filter(holds).count() < capacity
        };
        has_quitter && ends.any(was_free_until)
    }

    fn check(&mut self, harm: Harm, during: &Period, requests: &[Request], fails: impl Fn(Contention<'_>) -> bool) {
        let round_trip = self.entries.timing.round_trip(during);
        let configured = Contention { requests, probes: &constant_probes(requests, round_trip) };
        if !fails(configured) {
            return;
        }

        let stall = self.entries.timing.longest_stall(&(during.start.saturating_sub(round_trip)..during.end));
        if fails(Contention { requests, probes: &constant_probes(requests, round_trip + stall) }) {
            self.note(harm, during, format!("{during:.3?}\n{}", listing(configured)));
        } else {
            self.verdict.starved += 1;
        }
    }

    /// Like [`Self::neighbours`], but each grant ends when its client stopped relying on it.
    fn certain_neighbours(&self, request: &Request) -> Vec<Request> {
        let mut requests = self.neighbours(request);
        for request in &mut requests {
            let hold = self.lock.holds.iter().find(|hold| hold.request.sent == request.sent);
            request.released = hold.map(|hold| hold.until.max(request.answered));
        }
        requests
    }

    fn met_exclusive_holder(&self, request: &Request) -> bool {
        self.lock.holds.iter().any(|Hold { request: rival, until, .. }| {
            let conflicts = || rival.mode == Mode::Exclusive && rival.keys.iter().any(|key| request.keys.contains(key));
            overlap(&(rival.sent..*until), &(request.sent..request.answered)) && conflicts()
        })
    }

    /// Returns `request`, and the holders and waiters around it. Their nulls are judged in their own turn.
    fn neighbours(&self, request: &Request) -> Vec<Request> {
        let around = request.sent.saturating_sub(MAX_DELAY)..request.answered;
        let mut requests = vec![request.clone()];
        for other in &self.lock.requests {
            let may_block = other.released.is_some() || !other.wait.is_zero();
            if may_block
                && overlap(&(other.sent..other.released.unwrap_or(other.answered)), &around)
                && other != request
            {
                requests.push(Request { has_failed: other.released.is_none(), ..other.clone() });
            }
        }
        requests
    }

    /// Whether the request's proxy was failing, or in its first second.
    fn is_unordered(&self, request: &Request) -> bool {
        let period = request.sent.saturating_sub(NEW_PROXY)..request.answered;
        self.entries.outages_at(Some(request.proxy), period).next().is_some()
    }
}

/// Returns probes that give the oracles the same R throughout the requests.
fn constant_probes(requests: &[Request], round_trip: Duration) -> Vec<Period> {
    let start = requests.iter().map(|request| request.sent).min();
    let end = requests.iter().map(|request| request.released.unwrap_or(request.answered)).max().unwrap_or_default();
    let starts = successors(start, |at| Some(*at + round_trip + PROBE_INTERVAL));
    starts.take_while(|at| *at <= end).map(|at| at..at + round_trip).collect()
}
