//! Judges a phase of random faults by the guarantees that have exceptions: final releases, keeping, pauses, true nulls
//! and order. [`witnesses`] runs the clients, and [`outages`] finds the excuses in the schedule of faults.

mod holder;
mod outages;
mod witnesses;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use support::contention::Contention;
use support::excuses::Excuse;

use self::holder::{Fate, Way};
pub(crate) use self::outages::Outages;
pub(crate) use self::witnesses::Witnesses;
use crate::contest::{Contest, listing, probes_around};
use crate::record::{NoQuorum, Record};
use crate::recorder::Release;

/// How many cases each oracle has judged.
pub(crate) type Judged = BTreeMap<&'static str, usize>;

/// What the witnesses have observed in one phase.
#[derive(Default)]
pub(crate) struct Observed {
    run: Range<Duration>,
    /// When each proxy granted a fresh name.
    grants: Vec<Vec<Duration>>,
    /// With the holder's proxy.
    fates: Vec<(usize, Way, Fate)>,
    contests: Vec<Contest>,
    pings: Vec<Ping>,
    renewals: Vec<LateRenewal>,
}

/// A round trip to a proxy, or over a route without faults.
type Ping = (Option<usize>, Range<Duration>);

/// An attempt to extend a token after its release.
#[derive(Debug)]
struct LateRenewal {
    release: Release,
    proxy: usize,
    during: Range<Duration>,
    may_reclaim: bool,
    is_extended: bool,
}

impl Observed {
    /// Adds each excuse and each violation to `record`.
    pub(crate) fn judge(&self, outages: &Outages, record: &Record, judged: &mut Judged) {
        let mut verdicts = Verdicts { outages, record, judged };
        verdicts.releases(&self.renewals);
        verdicts.keeping(&self.fates);
        for (proxy, grants) in self.grants.iter().enumerate() {
            verdicts.pauses(proxy, grants, &self.run);
        }
        let round_trips = outages.round_trips(&self.pings);
        for contest in &self.contests {
            verdicts.contention(contest, &round_trips);
        }
    }
}

struct Verdicts<'a> {
    outages: &'a Outages,
    record: &'a Record,
    judged: &'a mut Judged,
}

impl Verdicts<'_> {
    fn releases(&mut self, renewals: &[LateRenewal]) {
        self.count("final releases: renewals of released tokens", renewals.len());
        for renewal in renewals.iter().filter(|renewal| renewal.is_extended) {
            let violation = format!("a released token was extended: {renewal:.3?}");
            self.note(
                self.outages.revival(renewal).ok_or(violation),
                renewal.release.taken.1.start..renewal.during.end,
            );
        }
    }

    fn keeping(&mut self, fates: &[(usize, Way, Fate)]) {
        self.count("keeping: locks kept to the end", fates.iter().filter(|it| matches!(it.2, Fate::Kept)).count());
        for (proxy, way, fate) in fates {
            let Fate::Lost(loss, reply) = fate else { continue };
            let violation =
                |at| format!("a lock was lost: {way:?} could renew at proxy {proxy} at {at:.3?}: {loss:.3?}: {reply}");
            self.note(self.outages.loss(*proxy, *way, loss).map_err(violation), loss.confirmed..loss.deadline);
        }
    }

    fn pauses(&mut self, proxy: usize, grants: &[Duration], run: &Range<Duration>) {
        let timeline = self.outages.timeline(proxy);
        let due = timeline.unexcused(&[], run.clone());
        let due: Duration = due.iter().map(|period| period.end.saturating_sub(period.start)).sum();
        let seconds = |time: Duration| usize::try_from(time.as_secs()).expect("few");
        self.count("pauses: seconds observed, for all proxies", seconds(run.end.saturating_sub(run.start)));
        self.count("pauses: seconds without an excuse", seconds(due));
        self.record.round().excuses.extend(timeline.excused(grants, run.clone()));
        for pause in timeline.unexcused(grants, run.clone()) {
            let is_within = |reply: &&NoQuorum| reply.proxy == proxy && pause.contains(&reply.at);
            let reply = self.record.round().no_quorum.iter().rfind(is_within).map(|reply| reply.text.clone());
            let violation = format!("grants paused at proxy {proxy}: {pause:.3?}: {}", reply.unwrap_or_default());
            self.note(self.outages.pause(proxy, &pause).ok_or(violation), pause);
        }
    }

    fn contention(&mut self, Contest { requests, errors, failures }: &Contest, round_trips: &[Range<Duration>]) {
        let contention = Contention { requests, probes: &probes_around(requests, round_trips) };
        self.count("true nulls: nulls", requests.iter().filter(|request| request.is_null()).count());
        let pairs =
            contention.ordered_pairs().filter(|(waiter, later)| self.outages.overtaking(waiter, later).is_none());
        self.count("order: ordered pairs without an excuse", pairs.count());
        let story = |violation: &str| format!("{violation}\n{}\n{}", listing(contention), failures.join("\n"));
        for error in errors {
            self.note(Err(story(error)), requests[0].sent..requests[0].answered);
        }
        for null in contention.false_nulls() {
            let violation = || story(&format!("a false null for the request at {:.3?}", null.sent));
            let excuse = contention.met_failing_multi_lock(null).then_some(Excuse::FAILING_MULTI_LOCK);
            self.note(self.outages.null(null, requests).or(excuse).ok_or_else(violation), null.sent..null.answered);
        }
        for (waiter, later) in contention.overtaken() {
            let violation = || story(&format!("a waiter was overtaken: {:.3?} by {:.3?}", waiter.sent, later.sent));
            let spare = contention.had_spare_permit(later).then_some(Excuse::SPARE_PERMITS);
            self.note(
                self.outages.overtaking(waiter, later).or(spare).ok_or_else(violation),
                waiter.sent..later.answered,
            );
        }
    }

    fn count(&mut self, cases: &'static str, count: usize) {
        *self.judged.entry(cases).or_default() += count;
    }

    fn note(&self, verdict: Result<Excuse, String>, during: Range<Duration>) {
        match verdict {
            Ok(excuse) => self.record.round().excuses.push(excuse),
            Err(violation) => {
                let faults = self.record.faults_around(during.start, during.end);
                self.record.report_nonfatal(format!("{violation}\n{faults}"));
            }
        }
    }
}

#[cfg(test)]
mod tests;
