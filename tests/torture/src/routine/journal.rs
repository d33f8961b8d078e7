//! What happened in one round, and what its clients observed. Times count from the round's start.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use support::contention::Request;

use super::bypass::Reliance;
use super::periods::{Period, overlap};
use super::plan::{Client, Event};
use super::timing::Timing;

pub(super) struct Journal {
    pub(super) began: Instant,
    entries: Mutex<Entries>,
}

#[derive(Default)]
pub(super) struct Entries {
    pub(super) events: Vec<Occurrence>,
    pub(super) outages: Vec<Outage>,
    /// From each cut of a link until the locks that it may have blocked have expired.
    pub(super) cuts: Vec<Period>,
    pub(super) locks: BTreeMap<String, Lock>,
    /// Those on the lock that some clients take past the proxies.
    pub(super) reliances: Vec<Reliance>,
    pub(super) timing: Timing,
    /// Operator's commands that failed, and proxies that panicked or exited.
    pub(super) refusals: Vec<(Period, String)>,
    /// How the clients of which proxy are to misbehave now.
    pub(super) misbehaviour: Option<(Client, usize)>,
    /// The current arguments of `run --primary`.
    pub(super) direct_arguments: Vec<String>,
    pub(super) is_stopping: bool,
}

pub(super) struct Occurrence {
    pub(super) event: Event,
    /// The primary that failed, if any.
    pub(super) member: Option<usize>,
    pub(super) during: Period,
    /// How long `primaries --wait` took afterwards.
    pub(super) waited: Duration,
}

/// The failure of a proxy. While it lasts, its end is [`Duration::MAX`].
pub(super) struct Outage {
    pub(super) proxy: usize,
    pub(super) cause: Cause,
    pub(super) during: Period,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Drain,
    Crash,
    /// It is frozen or cut off, or its host is silent.
    Isolation,
}

/// The history of one lock.
#[derive(Default)]
pub(super) struct Lock {
    /// The longest ttl that was requested under load.
    pub(super) ttl: Duration,
    pub(super) calls: Vec<Call>,
    pub(super) requests: Vec<Request>,
    pub(super) holds: Vec<Hold>,
    /// When a holder crashed.
    pub(super) crashes: Vec<Duration>,
    /// The requests of programs that a proxy's failure has hit, each with that proxy.
    pub(super) stranded: Vec<(usize, Period)>,
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    /// Unknown for a program, which chooses its proxy and retries by itself.
    pub(super) proxy: Option<usize>,
    pub(super) step: Step,
    pub(super) during: Period,
    pub(super) reply: Reply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// With the time for which it may wait.
    Take(Duration),
    Renew,
    /// The holder takes its lock again.
    Reenter,
    /// The holder undoes a re-entry, and keeps the lock.
    Leave,
    /// A holder's command that a cut link has delayed beyond the lock's validity, and that was refused.
    Overdue,
    /// A bystander asks whether the lock is held.
    Read,
    Release,
    /// A release that need not find its lock: a retry, or one that a brief ttl did not outlast.
    ReleaseAgain,
    /// A renewal after the release, which must be refused.
    Revive,
    /// A take after all rivals have stopped, which must be granted.
    TakeFree,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Yes,
    No,
    Error(String),
    /// The connection ended, or the client timed out.
    Missing,
    /// The client could not connect or write, so no proxy has the request.
    Unsent,
    /// The client closed its connection on purpose.
    GaveUp,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Grant {
    pub(super) token: String,
    pub(super) fence: Option<u64>,
}

pub(super) struct Hold {
    pub(super) request: Request,
    pub(super) grant: Grant,
    /// Until when the client relied on the lock.
    pub(super) until: Duration,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), entries: Mutex::default() }
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().expect("no holder panics")
    }

    /// Returns why the proxy is failing now, if it is.
    pub(super) fn failure_of(&self, proxy: usize) -> Option<Cause> {
        let now = self.now();
        self.entries().outages_at(Some(proxy), now..now).map(|outage| outage.cause).next()
    }

    /// Returns the first of `count` proxies that is not failing, beginning with `first`.
    pub(super) fn sound_proxy(&self, first: usize, count: usize) -> usize {
        let mut proxies = (first..first + count).map(|proxy| proxy % count);
        proxies.find(|proxy| self.failure_of(*proxy).is_none()).expect("no event fails all proxies")
    }

    /// Whether the call has failed at a failing proxy, so that its client retries elsewhere.
    pub(super) fn needs_retry(&self, call: &Call) -> bool {
        call.reply.is_failure() && call.proxy.is_some() && self.entries().outages_of(call).next().is_some()
    }

    pub(super) fn add_call(&self, lock: &str, ttl: Duration, call: &Call) {
        let mut entries = self.entries();
        let lock = entries.lock(lock);
        if call.step != Step::TakeFree {
            lock.ttl = lock.ttl.max(ttl);
        }
        lock.calls.push(call.clone());
    }

    /// Call this before the proxy fails.
    pub(super) fn begin_outage(&self, proxy: usize, cause: Cause) {
        self.entries().outages.push(Outage { proxy, cause, during: self.now()..Duration::MAX });
    }

    pub(super) fn end_outages(&self) {
        for outage in &mut self.entries().outages {
            outage.during.end = outage.during.end.min(self.now());
        }
    }
}

impl Entries {
    pub(super) fn lock(&mut self, name: &str) -> &mut Lock {
        self.locks.entry(name.to_owned()).or_default()
    }

    pub(super) fn meets_cut(&self, call: &Call) -> bool {
        self.cuts.iter().any(|cut| overlap(cut, &call.during))
    }

    /// Returns the outages that the call may have met.
    pub(super) fn outages_of(&self, call: &Call) -> impl Iterator<Item = &Outage> {
        self.outages_at(call.proxy, call.during.clone())
    }

    /// Returns the outages during `period` of one proxy, or of any.
    pub(super) fn outages_at(&self, proxy: Option<usize>, period: Period) -> impl Iterator<Item = &Outage> {
        let own = self.outages.iter().filter(move |outage| proxy.is_none_or(|proxy| proxy == outage.proxy));
        own.filter(move |outage| overlap(&outage.during, &period))
    }
}

impl Lock {
    pub(super) fn stranded_during(&self, call: &Call) -> impl Iterator<Item = &(usize, Period)> {
        self.stranded.iter().filter(|(_, during)| overlap(during, &call.during))
    }

    pub(super) fn add_hold(&mut self, hold: Hold) {
        self.requests.push(hold.request.clone());
        self.holds.push(hold);
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = self.proxy.map_or("a program".to_owned(), |proxy| format!("proxy {proxy}"));
        write!(f, "{:.3?}, {client}, {:?}: {:?}", self.during, self.step, self.reply)
    }
}

impl Step {
    /// Whether a refusal tells a holder that it has lost its lock.
    pub(super) fn needs_lock(self) -> bool {
        matches!(self, Self::Renew | Self::Reenter | Self::Leave | Self::Release)
    }
}

impl Reply {
    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Error(_) | Self::Missing | Self::Unsent)
    }
}
