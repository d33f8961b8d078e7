//! The last minutes as the status page shows them: samples for its graphs, and a list of events.
//!
//! Both are derived by comparing snapshots of the proxy that are taken at a fixed interval, so the lock commands pay
//! nothing for them. The events do not come from the log, which depends on `log.level` and may name keys that the page's
//! viewer has no right to inspect.

use std::collections::VecDeque;
use std::time::Duration;

use redlock_core::lock::Moment;
use redlock_locks::primary::{LastError, PrimaryState};
use redlock_metrics::counters::Counters;
use serde_json::{Value, json};

use super::state::millis;
use crate::limits::{EVENT_MERGE_WINDOW, HISTORY_EVENTS, HISTORY_SAMPLES};
use crate::local::UpstreamState;
use crate::relay::UpstreamStatus;
use crate::session::Service;

/// The recent samples and events, oldest first. Both lists are bounded.
#[derive(Debug)]
pub(super) struct History {
    latest: Observation,
    /// When the upstream was first observed in its current state.
    upstream_since: Moment,
    samples: VecDeque<Sample>,
    events: VecDeque<Event>,
}

/// The state of the proxy at one moment, with its counters as totals since the start.
#[derive(Debug, Clone)]
pub(super) struct Observation {
    at: Moment,
    has_quorum: bool,
    primaries: Vec<ObservedPrimary>,
    upstream: Option<UpstreamStatus>,
    granted: u64,
    refused: u64,
    /// The failures of acquisitions of one lock, including acquisitions of adopted locks.
    failed_acquisitions: u64,
    /// The failures of all commands on adopted locks.
    failed_adopted: u64,
    failed_others: u64,
    /// The failures that are due to the client's ttl.
    failed_short: u64,
    relayed: u64,
    waiters: u64,
    p99_us: u64,
    /// The value of each counter in [`COUNTED_EVENTS`].
    counted: [u64; COUNTED_EVENTS.len()],
}

#[derive(Debug, Clone)]
struct ObservedPrimary {
    address: String,
    state: PrimaryState,
    since: Moment,
    problem: Option<String>,
    /// Number of requests that got no usable reply in time, since the start.
    missed: u64,
    /// When the primary was last seen to miss a request, if it has done so since it entered its current state.
    missed_at: Option<Moment>,
}

/// What happened between two observations, and the gauges at the second one.
#[derive(Debug)]
struct Sample {
    duration: Duration,
    granted: u64,
    refused: u64,
    failed: u64,
    relayed: u64,
    waiters: u64,
    p99_us: u64,
}

#[derive(Debug)]
struct Event {
    /// When the event last occurred.
    at: Moment,
    level: Level,
    text: String,
    count: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    Good,
    Warn,
    Bad,
}

/// An event that occurs whenever a counter increases: its level, its text, and a function that reads the counter.
type CountedEvent = (Level, &'static str, fn(&Counters) -> u64);

const COUNTED_EVENTS: [CountedEvent; 7] = [
    (Level::Warn, "A lock request failed: its ttl, in milliseconds, is too short", |counters| {
        counters.rlock_ttl_too_short.value()
    }),
    (Level::Bad, "A session lock was lost", |counters| counters.session_lost.value()),
    (Level::Warn, "An extension found its lock lost", |counters| counters.rextend_lost.value()),
    (Level::Warn, "A lock was broken with RBREAK", |counters| counters.locks_broken.value()),
    (Level::Warn, "A client was rejected: too many connections", |counters| counters.rejected_connections.value()),
    (Level::Warn, "A request exceeded a configured limit", |counters| counters.errors_limit.value()),
    (Level::Good, "Locks were copied back to a primary", |counters| counters.refills.value()),
];

impl Observation {
    pub(super) fn of(service: &Service) -> Self {
        let view = service.server_view(service.clock.now());
        let snapshot = (view.primaries)();
        let counters = view.counters;
        let primaries = snapshot.primaries.iter().map(|primary| ObservedPrimary {
            address: primary.address.clone(),
            state: primary.state,
            since: primary.since,
            problem: primary.last_error.as_ref().map(LastError::cause),
            missed: primary.unknown,
            missed_at: None,
        });
        Self {
            at: view.now,
            has_quorum: snapshot.voting >= snapshot.needed(),
            primaries: primaries.collect(),
            upstream: service.upstreams.as_ref().and_then(|upstreams| upstreams.status()),
            granted: counters.rlock_granted.value() + counters.rmlock_granted.value(),
            refused: counters.rlock_refused.value() + counters.rmlock_refused.value(),
            failed_acquisitions: counters.rlock_noquorum.value()
                + counters.rlock_too_late.value()
                + counters.busy_refused.value(),
            failed_adopted: counters.adopted_noquorum.value(),
            failed_others: counters.rmlock_noquorum.value()
                + counters.rextend_noquorum.value()
                + counters.runlock_noquorum.value()
                + counters.session_renewal_failures.value(),
            failed_short: counters.rlock_ttl_too_short.value(),
            relayed: counters.relay_commands.value(),
            waiters: counters.waiters.value(),
            p99_us: view.latency.percentiles(view.now).p99,
            counted: COUNTED_EVENTS.map(|(_, _, read)| read(counters)),
        }
    }
}

impl History {
    pub(super) fn new(first: Observation) -> Self {
        let started = Event { at: first.at, level: Level::Good, text: "The proxy started".to_owned(), count: 1 };
        Self { upstream_since: first.at, latest: first, samples: VecDeque::new(), events: [started].into() }
    }

    /// Adds a sample and the events for the time between the previous observation and `next`.
    pub(super) fn record(&mut self, next: Observation) {
        let previous = std::mem::replace(&mut self.latest, next);
        for primary in &mut self.latest.primaries {
            let is_same =
                |before: &&ObservedPrimary| before.address == primary.address && before.since == primary.since;
            if let Some(before) = previous.primaries.iter().find(is_same) {
                primary.missed_at =
                    if primary.missed > before.missed { Some(self.latest.at) } else { before.missed_at };
            }
        }
        let next = self.latest.clone();
        // A failed acquisition of an adopted lock is in two counters, so their sum would count it twice.
        let overlapping = (next.failed_acquisitions - previous.failed_acquisitions)
            .max(next.failed_adopted - previous.failed_adopted);
        let all_failed = overlapping + next.failed_others - previous.failed_others;
        let failed = all_failed.saturating_sub(next.failed_short - previous.failed_short);
        if self.samples.len() == HISTORY_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample {
            duration: next.at.since(previous.at),
            granted: next.granted - previous.granted,
            refused: next.refused - previous.refused,
            failed,
            relayed: next.relayed - previous.relayed,
            waiters: next.waiters,
            p99_us: next.p99_us,
        });

        for primary in &next.primaries {
            let before = previous.primaries.iter().find(|before| before.address == primary.address);
            if let Some((level, text)) = primary_event(before, primary) {
                self.add(level, text, 1);
            }
        }
        match (previous.has_quorum, next.has_quorum) {
            (true, false) => self.add(Level::Bad, "The quorum was lost: no lock can be taken".to_owned(), 1),
            (false, true) => self.add(Level::Good, "A quorum votes: locks can be taken".to_owned(), 1),
            _ => {}
        }
        if let Some((level, text)) = upstream_event(previous.upstream.as_ref(), next.upstream.as_ref()) {
            self.upstream_since = next.at;
            self.add(level, text, 1);
        }
        self.add(Level::Bad, "A lock request failed: no quorum in time".to_owned(), failed);
        for (index, (level, text, _)) in COUNTED_EVENTS.into_iter().enumerate() {
            self.add(level, text.to_owned(), next.counted[index] - previous.counted[index]);
        }
    }

    /// Adds `count` occurrences of an event. They are merged with a recent event of the same text, so that a flapping
    /// primary or a stream of failures does not push all other events out of the list.
    fn add(&mut self, level: Level, text: String, count: u64) {
        if count == 0 {
            return;
        }
        let at = self.latest.at;
        let same = self.events.iter().position(|event| event.text == text && at.since(event.at) <= EVENT_MERGE_WINDOW);
        let earlier = same.and_then(|index| self.events.remove(index)).map_or(0, |event| event.count);
        if self.events.len() == HISTORY_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(Event { at, level, text, count: earlier + count });
    }

    /// Returns for how long the upstream has been in `state`, which is zero until an observation has shown that state.
    pub(super) fn upstream_age(&self, state: UpstreamState, now: Moment) -> Duration {
        let is_observed = self.latest.upstream.as_ref().is_some_and(|upstream| upstream.state == state);
        if is_observed { now.since(self.upstream_since) } else { Duration::ZERO }
    }

    /// Returns how long ago the primary at `address` last missed a request, or `None` if it has missed none in its
    /// current state. A primary that hangs stays `up` until its connection times out, so only this shows the trouble.
    pub(super) fn since_last_miss(&self, address: &str, now: Moment) -> Option<Duration> {
        let primary = self.latest.primaries.iter().find(|primary| primary.address == address)?;
        Some(now.since(primary.missed_at?))
    }

    /// Returns the samples as a JSON object with one array for each series, oldest first.
    pub(super) fn samples(&self) -> Value {
        let series = |read: fn(&Sample) -> u64| self.samples.iter().map(read).collect::<Value>();
        json!({
            "ms": series(|sample| millis(sample.duration)),
            "granted": series(|sample| sample.granted),
            "refused": series(|sample| sample.refused),
            "failed": series(|sample| sample.failed),
            "relayed": series(|sample| sample.relayed),
            "waiters": series(|sample| sample.waiters),
            "p99_us": series(|sample| sample.p99_us),
        })
    }

    /// Returns the events as a JSON array, newest first.
    pub(super) fn events(&self, now: Moment) -> Value {
        let event = |event: &Event| {
            let level = match event.level {
                Level::Good => "good",
                Level::Warn => "warn",
                Level::Bad => "bad",
            };
            json!({ "ago_s": now.since(event.at).as_secs(), "level": level, "text": event.text, "count": event.count })
        };
        self.events.iter().rev().map(event).collect()
    }
}

/// Describes how a primary has changed between two observations, or returns `None` if it has not.
fn primary_event(before: Option<&ObservedPrimary>, primary: &ObservedPrimary) -> Option<(Level, String)> {
    let ObservedPrimary { address, state, since, problem, .. } = primary;
    let problem = problem.as_ref().map_or_default(|problem| format!(": {problem}"));
    match (before.filter(|before| before.state == *state), state) {
        // The primary has left this state and entered it again between the observations.
        (Some(before), PrimaryState::Up) if before.since < *since => {
            Some((Level::Warn, format!("Primary {address} briefly did not vote{problem}")))
        }
        (Some(_), _) | (None, PrimaryState::Connecting) => None,
        (None, PrimaryState::Up) => Some((Level::Good, format!("Primary {address} votes"))),
        (None, PrimaryState::Quarantined) => Some((Level::Warn, format!("Primary {address} is quarantined{problem}"))),
        (None, PrimaryState::Down) => Some((Level::Bad, format!("Primary {address} is down{problem}"))),
        (None, _) => Some((Level::Bad, format!("Primary {address} does not vote{problem}"))),
    }
}

/// Describes how the upstream has changed between two observations, or returns `None` if it has not.
fn upstream_event(before: Option<&UpstreamStatus>, upstream: Option<&UpstreamStatus>) -> Option<(Level, String)> {
    let UpstreamStatus { state, address, error, .. } = upstream?;
    if before.is_some_and(|before| before.state == *state && before.address == *address) {
        return None;
    }
    let (address, error) =
        (address.as_deref().unwrap_or_default(), error.as_deref().or(address.as_deref()).unwrap_or_default());
    Some(match state {
        UpstreamState::Up => (Level::Good, format!("The upstream is up at {address}")),
        UpstreamState::Replica => (Level::Warn, format!("The upstream at {address} is a replica and refuses writes")),
        UpstreamState::Down => (Level::Bad, format!("The upstream is down: {error}")),
    })
}

#[cfg(test)]
mod tests;
