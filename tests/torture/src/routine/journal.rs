//! What happened in one round, and what its clients observed. Times count from the round's start.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use support::contention::Request;

use super::plan::{Client, Event};

pub(super) type Period = Range<Duration>;

pub(super) struct Journal {
    pub(super) began: Instant,
    entries: Mutex<Entries>,
}

#[derive(Default)]
pub(super) struct Entries {
    pub(super) events: Vec<Occurrence>,
    pub(super) outages: Vec<Outage>,
    pub(super) locks: BTreeMap<String, Lock>,
    /// The round trips from which R is taken.
    pub(super) probes: Vec<Period>,
    /// Operator's commands that failed, and proxies that panicked or exited.
    pub(super) refusals: Vec<(Duration, String)>,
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
    /// It is frozen or cut off.
    Isolation,
}

/// The history of one lock.
#[derive(Default)]
pub(super) struct Lock {
    pub(super) calls: Vec<Call>,
    pub(super) requests: Vec<Request>,
    pub(super) holds: Vec<Hold>,
    /// When a holder crashed.
    pub(super) crashes: Vec<Duration>,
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
    Release,
    /// The retry of a release that may have run.
    ReleaseAgain,
    /// A renewal after the release, which must be refused.
    Revive,
    /// A take after all workers have stopped, which must be granted.
    TakeFree,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Yes,
    No,
    Error(String),
    /// The connection ended, or the client timed out.
    Missing,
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

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = self.proxy.map_or("a program".to_owned(), |proxy| format!("proxy {proxy}"));
        write!(f, "{:.3?}, {client}, {:?}: {:?}", self.during, self.step, self.reply)
    }
}

impl Reply {
    pub(super) fn is_failure(&self) -> bool {
        matches!(self, Self::Error(_) | Self::Missing)
    }
}

pub(super) fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}

pub(super) fn length(period: &Period) -> Duration {
    period.end.saturating_sub(period.start)
}
