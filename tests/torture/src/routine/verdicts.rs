//! Judges the history of one lock. A primary's failure excuses nothing: only that of a proxy or a client does,
//! or a cut link.
//!
//! All limits follow from the configured delays. A starved machine widens none: it turns a violation into a suspicion.

mod contention;
mod progress;

use std::time::Duration;

use support::History;
use support::contention::Mode;
use support::history::Answer;

use super::journal::{Call, Cause, Entries, Hold, Lock, Reply, Step};
use super::periods::{Period, length, overlap, union};
use super::plan::SHORT_TTL;

/// By how much a failure may delay a reply.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(3);
/// The round trips that a contended command takes without any failure.
const USUAL_ROUND_TRIPS: u32 = 4;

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
    /// A read showed a held lock as free.
    FalseRead,
    Overtaken,
    /// The lock stayed free while clients kept asking for it.
    Idle,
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
    /// Violations that a starved machine may have caused.
    pub(super) suspicions: Vec<Violation>,
    /// For each call that was judged, when it was answered and for how long no holder explains that.
    pub(super) delays: Vec<(Duration, Duration)>,
    /// Calls that a failed proxy left unanswered.
    pub(super) interrupted: usize,
    /// Other calls while the lock was not covered.
    pub(super) uncovered: usize,
    /// Calls that were not judged, or not fully, because the machine was starved.
    pub(super) starved: usize,
    /// The longest time for which the lock was free and in demand.
    pub(super) longest_idle: Duration,
    pub(super) nulls: usize,
    pub(super) ordered_pairs: usize,
}

pub(super) fn judge(entries: &Entries, lock: &Lock) -> Verdict {
    let mut judge = Judge {
        entries,
        lock,
        uncovered: uncovered(entries, lock),
        aftermath: aftermath(entries, lock),
        verdict: Verdict::default(),
    };
    judge.exclusion();
    for call in &lock.calls {
        judge.call(call);
    }
    for request in &lock.requests {
        judge.contention(request);
    }
    judge.progress();
    judge.verdict
}

/// A record outlasts its ttl by the drift allowance and a few round trips.
pub(super) fn lifetime(ttl: Duration) -> Duration {
    ttl * 105 / 100
}

/// Returns the periods in which a cut link, or a request whose client or proxy has failed, may block the lock.
fn uncovered(entries: &Entries, lock: &Lock) -> Vec<Period> {
    let mut abandoned = Vec::new();
    for call in lock.calls.iter().filter(|call| !matches!(call.step, Step::Renew | Step::Revive | Step::Read)) {
        match (call.proxy, &call.reply) {
            (Some(proxy), Reply::Error(_) | Reply::Missing | Reply::GaveUp) => {
                abandoned.push((proxy, call.during.clone()));
            }
            (Some(_), Reply::Yes | Reply::No | Reply::Unsent) => {}
            (None, _) => abandoned.extend(lock.stranded_during(call).cloned()),
        }
    }

    let mut periods: Vec<_> = lock.crashes.iter().map(|at| *at..*at + lifetime(lock.ttl)).collect();
    periods.extend_from_slice(&entries.cuts);
    for (proxy, during) in abandoned {
        for outage in entries.outages_at(Some(proxy), during.clone()) {
            let last_write = match outage.cause {
                // A draining proxy answers every request that it runs.
                Cause::Drain => continue,
                Cause::Crash => during.end.min(outage.during.end),
                Cause::Isolation => outage.during.end,
            };
            periods.push(during.start..last_write + lifetime(lock.ttl));
        }
    }
    union(periods)
}

/// Returns the periods in which a command that failed on a starved machine may block the lock.
fn aftermath(entries: &Entries, lock: &Lock) -> Vec<Period> {
    let failed = lock.calls.iter().filter(|call| call.reply.is_failure() && entries.outages_of(call).next().is_none());
    let starved = failed.filter(|call| entries.timing.is_starved(&call.during));
    union(starved.map(|call| call.during.start..call.during.end + lifetime(lock.ttl)))
}

struct Judge<'a> {
    entries: &'a Entries,
    lock: &'a Lock,
    uncovered: Vec<Period>,
    aftermath: Vec<Period>,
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
            let evidence = overlap.to_string();
            self.verdict.violations.push(Violation { harm: Harm::TwoHolders, at: overlap.from, evidence });
        }
        for violation in history.order_violations() {
            let evidence = violation.to_string();
            self.verdict.violations.push(Violation { harm: Harm::FenceOrder, at: Duration::ZERO, evidence });
        }
    }

    fn call(&mut self, call: &Call) {
        if self.is_interrupted(call) {
            self.verdict.interrupted += 1;
            return;
        }
        // Across a cut link a command may fail or wait, but its answer must be true.
        let is_across_cut = self.entries.meets_cut(call);
        let is_judged = if is_across_cut {
            !call.reply.is_failure() && call.step != Step::Revive
        } else {
            self.is_covered(&call.during)
        };
        if !is_judged {
            self.verdict.uncovered += 1;
            return;
        }

        let delay = if is_across_cut || self.is_isolated(call) { Duration::ZERO } else { self.delay(call) };
        if self.is_starved(&call.during) {
            self.verdict.starved += 1;
        } else {
            self.verdict.delays.push((call.during.end, delay));
        }

        let harm = match (call.step, &call.reply) {
            (Step::TakeFree, Reply::No) if is_across_cut => Harm::Revived,
            (Step::TakeFree, reply) if *reply != Reply::Yes => Harm::Blocked,
            (_, reply) if reply.is_failure() => Harm::Error,
            (step, Reply::No) if step.needs_lock() => Harm::Lost,
            (Step::Read, Reply::No) if self.is_held_throughout(&call.during) => Harm::FalseRead,
            (Step::Revive, Reply::Yes) => Harm::Revived,
            _ if delay > MAX_DELAY + USUAL_ROUND_TRIPS * self.entries.timing.round_trip(&call.during) => Harm::Late,
            _ => return,
        };
        // A lock is lost before the call that shows it.
        let lead = if harm == Harm::Lost { SHORT_TTL } else { Duration::ZERO };
        self.note(harm, &(call.during.start.saturating_sub(lead)..call.during.end), call.to_string());
    }

    fn is_interrupted(&self, call: &Call) -> bool {
        match call.reply {
            Reply::Missing | Reply::Unsent => self.entries.outages_of(call).next().is_some(),
            // A library reports a lost connection as an error, and an isolated proxy its own timeout.
            Reply::Error(_) if call.proxy.is_none() => self.lock.stranded_during(call).next().is_some(),
            Reply::Error(_) => self.is_isolated(call),
            Reply::Yes | Reply::No | Reply::GaveUp => false,
        }
    }

    fn is_isolated(&self, call: &Call) -> bool {
        self.entries.outages_of(call).any(|outage| outage.cause == Cause::Isolation)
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

    fn is_held_throughout(&self, period: &Period) -> bool {
        self.lock.holds.iter().any(|hold| hold.request.answered <= period.start && period.end <= hold.until)
    }

    fn is_covered(&self, period: &Period) -> bool {
        !self.uncovered.iter().any(|uncovered| overlap(uncovered, period))
    }

    fn is_starved(&self, period: &Period) -> bool {
        self.entries.timing.is_starved(period) || self.aftermath.iter().any(|aftermath| overlap(aftermath, period))
    }

    fn note(&mut self, harm: Harm, during: &Period, evidence: String) {
        let list = if self.is_starved(during) { &mut self.verdict.suspicions } else { &mut self.verdict.violations };
        list.push(Violation { harm, at: during.end, evidence });
    }
}

#[cfg(test)]
mod tests;
