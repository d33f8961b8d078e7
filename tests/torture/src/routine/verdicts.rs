//! Judges the history of one lock. A primary's failure excuses nothing: only that of a proxy or a client does.

use std::time::Duration;

use support::History;
use support::contention::{Contention, Mode, Request};
use support::history::Answer;

use super::journal::{Call, Cause, Entries, Hold, Lock, Period, Reply, Step, length, overlap};
use crate::sites::findings::{listing, probes_around};

/// By how much a failure may delay a reply.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(3);
/// The round trips that a contended command takes without any failure.
const USUAL_ROUND_TRIPS: u32 = 4;
/// For how long a new proxy may not know of a queue.
const NEW_PROXY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    TwoHolders,
    FenceOrder,
    Error,
    Late,
    Lost,
    Revived,
    Blocked,
    FalseNull,
    Overtaken,
    Operator,
}

pub(super) struct Violation {
    pub(super) harm: Harm,
    pub(super) at: Duration,
    pub(super) evidence: String,
}

#[derive(Default)]
pub(super) struct Verdict {
    pub(super) violations: Vec<Violation>,
    /// For each call that was judged, when it was answered and for how long no holder explains that.
    pub(super) delays: Vec<(Duration, Duration)>,
    /// Calls that a failed proxy left unanswered.
    pub(super) interrupted: usize,
    /// Other calls while the lock was not covered.
    pub(super) uncovered: usize,
    pub(super) nulls: usize,
    pub(super) ordered_pairs: usize,
}

pub(super) fn judge(entries: &Entries, lock: &Lock, ttl: Duration) -> Verdict {
    let mut judge = Judge { entries, lock, uncovered: uncovered(entries, lock, ttl), verdict: Verdict::default() };
    judge.exclusion();
    for call in &lock.calls {
        judge.call(call);
    }
    for request in &lock.requests {
        judge.contention(request);
    }
    judge.verdict
}

/// Returns the periods in which a request whose client or proxy has failed may block the lock.
fn uncovered(entries: &Entries, lock: &Lock, ttl: Duration) -> Vec<Period> {
    // A record outlasts its ttl by the drift allowance and a few round trips.
    let lifetime = ttl * 105 / 100;
    let mut periods: Vec<_> = lock.crashes.iter().map(|at| *at..*at + lifetime).collect();
    for call in &lock.calls {
        let is_renewal = matches!(call.step, Step::Renew | Step::Revive);
        let may_be_abandoned = call.proxy.is_none() || call.reply.is_failure() && !is_renewal;
        // A draining proxy answers every request that it runs.
        for outage in entries.outages_of(call).filter(|outage| may_be_abandoned && outage.cause != Cause::Drain) {
            let last_write = if outage.cause == Cause::Crash { outage.during.start } else { outage.during.end };
            periods.push(call.during.start..last_write + lifetime);
        }
    }
    periods
}

struct Judge<'a> {
    entries: &'a Entries,
    lock: &'a Lock,
    uncovered: Vec<Period>,
    verdict: Verdict,
}

impl Judge<'_> {
    fn exclusion(&mut self) {
        let mut history = History::new();
        for Hold { request, grant, until } in &self.lock.holds {
            let answer =
                Answer { sent: request.sent, arrived: request.answered, validity: until.saturating_sub(request.sent) };
            // Each permit is a lock of its own.
            let permit = grant.token.rsplit('.').next().filter(|_| matches!(request.mode, Mode::Permits(_)));
            for key in &request.keys {
                let key = format!("{key}{}", permit.unwrap_or_default());
                let id = history.granted(format!("a client of proxy {}", request.proxy), key, answer);
                history.signed(id, &grant.token);
                if let Some(fence) = grant.fence {
                    history.fenced(id, fence);
                }
            }
        }

        for overlap in history.overlaps() {
            self.note(Harm::TwoHolders, overlap.from, &overlap.to_string());
        }
        for violation in history.order_violations() {
            self.note(Harm::FenceOrder, Duration::ZERO, &violation.to_string());
        }
    }

    fn call(&mut self, call: &Call) {
        let causes: Vec<_> = self.entries.outages_of(call).map(|outage| outage.cause).collect();
        let is_isolated = causes.contains(&Cause::Isolation);
        // An isolated proxy reports its own timeout as an error.
        let is_interrupted = if is_isolated { call.reply.is_failure() } else { call.reply == Reply::Missing };
        if is_interrupted && !causes.is_empty() {
            self.verdict.interrupted += 1;
            return;
        }
        if !self.is_covered(&call.during) {
            self.verdict.uncovered += 1;
            return;
        }

        let delay = if is_isolated { Duration::ZERO } else { self.delay(call) };
        self.verdict.delays.push((call.during.end, delay));
        let harm = match (call.step, &call.reply) {
            (Step::TakeFree, reply) if *reply != Reply::Yes => Harm::Blocked,
            (_, Reply::Error(_) | Reply::Missing) => Harm::Error,
            (Step::Renew | Step::Release, Reply::No) => Harm::Lost,
            (Step::Revive, Reply::Yes) => Harm::Revived,
            _ if delay > MAX_DELAY && delay > MAX_DELAY + USUAL_ROUND_TRIPS * self.round_trip(call) => Harm::Late,
            _ => return,
        };
        self.note(harm, call.during.end, &call.to_string());
    }

    /// For a waiter, this is the longest time in which the lock had no holder, or by which it overran its wait.
    fn delay(&self, call: &Call) -> Duration {
        let wait = match call.step {
            Step::Take(wait) if !wait.is_zero() => wait,
            _ => return length(&call.during),
        };
        let holds = self.lock.holds.iter().filter_map(|hold| Some(hold.request.answered..hold.request.released?));
        let mut holds: Vec<_> = holds.filter(|hold| overlap(hold, &call.during)).collect();
        holds.sort_by_key(|hold| hold.start);

        let mut longest = length(&call.during).saturating_sub(wait);
        let mut free_since = call.during.start;
        for hold in holds {
            longest = longest.max(hold.start.saturating_sub(free_since));
            free_since = free_since.max(hold.end);
        }
        longest.max(call.during.end.saturating_sub(free_since))
    }

    /// Checks that the request's null was true, and that it was not overtaken.
    fn contention(&mut self, request: &Request) {
        let during = request.sent..request.answered;
        // A waiter for several keys takes turns, and a program does not show when it has sent its request.
        let has_place = !request.wait.is_zero() && request.keys.len() == 1 && self.lock.calls[0].proxy.is_some();
        if !self.is_covered(&during) || !(request.is_null() || has_place) {
            return;
        }

        // The oracles are too slow for a whole round, and most nulls have an obvious reason.
        self.verdict.nulls += usize::from(request.is_null());
        if request.wait.is_zero() && self.met_exclusive_holder(request) {
            return;
        }
        let requests = self.neighbours(request);
        let contention = Contention { requests: &requests, probes: &probes_around(&requests, &self.entries.probes) };

        if request.is_null() && contention.false_nulls().contains(&request) {
            self.note(Harm::FalseNull, request.answered, &format!("{during:.3?}\n{}", listing(contention)));
        }
        if !has_place || self.is_unordered(request) {
            return;
        }
        self.verdict.ordered_pairs += contention.ordered_pairs().filter(|(waiter, _)| *waiter == request).count();
        for (_, later) in contention.overtaken().into_iter().filter(|(waiter, _)| *waiter == request) {
            if !self.is_unordered(later) && !contention.had_spare_permit(later) {
                let evidence = format!("{:.3?} by {:.3?}\n{}", request.sent, later.sent, listing(contention));
                self.note(Harm::Overtaken, later.answered, &evidence);
            }
        }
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

    fn is_covered(&self, period: &Period) -> bool {
        !self.uncovered.iter().any(|uncovered| overlap(uncovered, period))
    }

    fn round_trip(&self, call: &Call) -> Duration {
        Contention { requests: &[], probes: &self.entries.probes }.round_trip(call.during.clone())
    }

    fn note(&mut self, harm: Harm, at: Duration, evidence: &str) {
        self.verdict.violations.push(Violation { harm, at, evidence: evidence.to_owned() });
    }
}

#[cfg(test)]
mod tests;
