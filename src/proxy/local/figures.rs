//! Tables of the values that `INFO` and the metrics endpoint compute on demand, with their names and help texts.
//!
//! Values that are counted as events happen are in [`Counters::TABLE`](redlock_metrics::counters::Counters::TABLE) instead.

use redlock_locks::set::PrimarySnapshot;
use redlock_metrics::counters::MetricKind;

use super::{PROXY_VERSION, ServerView, Snapshot, UpstreamState};

/// A proxy-wide statistic for `INFO` and the metrics, which is computed from the proxy's state when it is requested.
#[derive(Clone, Copy)]
pub struct Stat {
    /// The field name in `INFO`.
    pub name: &'static str,
    /// The metric's help text. Empty for text values, which are not exported as metrics.
    pub help: &'static str,
    read: fn(&ServerView<'_>, &Snapshot) -> Value,
}

/// The value of an `INFO` field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Number(u64),
    Word(String),
}

impl Stat {
    const fn word(name: &'static str, read: fn(&ServerView<'_>, &Snapshot) -> Value) -> Self {
        Self { name, help: "", read }
    }

    pub fn value(&self, view: &ServerView<'_>, snapshot: &Snapshot) -> Value {
        (self.read)(view, snapshot)
    }
}

fn number(number: usize) -> Value {
    Value::Number(number as u64)
}

/// The first fields of the `redlock` section of `INFO`, in output order.
pub const STATS: &[Stat] = &[
    Stat::word("version", |_, _| Value::Word(PROXY_VERSION.to_owned())),
    Stat::word("run_id", |view, _| Value::Word(view.run_id.to_owned())),
    Stat {
        name: "uptime_in_seconds",
        help: "Time since the proxy started.",
        read: |view, _| Value::Number(view.now.since(view.started).as_secs()),
    },
    Stat::word("mode", |view, _| Value::Word(mode(view).to_owned())),
    Stat {
        name: "ready",
        help: "1 while a new client can take locks, or there are no primaries, and the proxy is not shutting down.",
        read: |view, snapshot| Value::Number(view.is_ready(snapshot).into()),
    },
    Stat {
        name: "young_seconds",
        help: "For how long the set is too young for the longest ttl, since it is new or may have lost long locks.",
        read: |_, snapshot| Value::Number(snapshot.youth.map_or(0, |youth| youth.left.as_secs() + 1)),
    },
    Stat {
        name: "primaries",
        help: "Primaries that are configured.",
        read: |_, snapshot| number(snapshot.primaries.len()),
    },
    Stat {
        name: "primaries_up",
        help: "Primaries that respond, including quarantined ones.",
        read: |_, snapshot| number(snapshot.primaries.iter().filter(|primary| primary.state.is_up()).count()),
    },
    Stat {
        name: "primaries_voting",
        help: "Primaries whose votes count.",
        read: |_, snapshot| number(snapshot.voting),
    },
    Stat {
        name: "quorum",
        help: "Primaries that must agree on a lock.",
        read: |_, snapshot| number(snapshot.needed()),
    },
    Stat::word("upstream", |view, _| Value::Word(upstream(view).to_owned())),
    Stat {
        name: "connected_clients",
        help: "Clients that are connected.",
        read: |view, _| number(view.clients.count()),
    },
    Stat {
        name: "waiting_clients",
        help: "Clients that wait for a lock.",
        // A waiting command blocks the rest of its pipeline, so each client has at most one waiter.
        read: |view, _| Value::Number(view.counters.waiters.value()),
    },
];

/// The process's file descriptor limit. It is not in `STATS`, because `INFO` prints it later, among the counters.
pub const DESCRIPTOR_LIMIT: Stat = Stat {
    name: "descriptor_limit",
    help: "Open files and connections that the system allows this process.",
    read: |view, _| Value::Number(view.descriptor_limit),
};

/// Returns `relay` if the proxy has an upstream, or `lock_only` if it has none.
pub fn mode(view: &ServerView<'_>) -> &'static str {
    if view.upstream.is_some() { "relay" } else { "lock_only" }
}

/// Returns the state of the upstream as one word.
pub fn upstream(view: &ServerView<'_>) -> &'static str {
    view.upstream.map_or("none", upstream_state)
}

/// Returns the word for a state of a configured upstream.
pub fn upstream_state(state: UpstreamState) -> &'static str {
    match state {
        UpstreamState::Up => "up",
        UpstreamState::Replica => "replica",
        UpstreamState::Down => "down",
    }
}

/// A per-primary counter or gauge.
#[derive(Clone, Copy)]
pub struct PrimaryStat {
    /// The field name in `INFO`.
    pub name: &'static str,
    pub kind: MetricKind,
    pub help: &'static str,
    pub value: fn(&PrimarySnapshot) -> u64,
}

/// The fields that follow each primary's address and state in `INFO`, in output order.
pub const PRIMARY_STATS: &[PrimaryStat] = &[
    PrimaryStat {
        name: "rtt_us",
        kind: MetricKind::Gauge,
        help: "Median of the latest round trips.",
        value: |primary| u64::try_from(primary.round_trip.as_micros()).unwrap_or(u64::MAX),
    },
    PrimaryStat {
        name: "operations",
        kind: MetricKind::Counter,
        help: "Requests for the primary.",
        value: |primary| primary.operations,
    },
    PrimaryStat {
        name: "unknown",
        kind: MetricKind::Counter,
        help: "Requests that were sent and got no usable answer in time.",
        value: |primary| primary.unknown,
    },
    PrimaryStat {
        name: "unsent",
        kind: MetricKind::Counter,
        help: "Requests that were never sent.",
        value: |primary| primary.unsent,
    },
    PrimaryStat {
        name: "reconnects",
        kind: MetricKind::Counter,
        help: "Connections opened after the first.",
        value: |primary| primary.reconnects,
    },
    PrimaryStat {
        name: "queue",
        kind: MetricKind::Gauge,
        help: "Requests that are queued or unanswered.",
        value: |primary| primary.queue as u64,
    },
];
