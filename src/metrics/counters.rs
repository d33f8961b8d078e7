//! The proxy's counters and gauges. INFO and `/metrics` read their names, kinds and help texts from the tables here.

use std::sync::atomic::{AtomicU64, Ordering};

pub use redlock_resp::ErrorKind;

use crate::latency::Durations;

/// An atomic counter or gauge.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Subtracts one from a gauge. Must be paired with an earlier increment.
    pub fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Sets a gauge.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Raises a high-water mark to at least `value`.
    pub fn raise(&self, value: u64) {
        self.0.fetch_max(value, Ordering::Relaxed);
    }

    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// The metric is a counter: it increases monotonically from the start of the proxy.
    Counter,
    /// The metric is a gauge: a current value, which can rise and fall.
    Gauge,
}

/// The description of one counter or gauge for `INFO` and Prometheus: its name, type and help text, and how to read its
/// value.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    /// The field name in INFO.
    pub name: &'static str,
    pub kind: MetricKind,
    help: &'static str,
    counter: fn(&Counters) -> &Counter,
}

impl Metric {
    /// Returns the help text for operators.
    pub fn help(&self) -> &'static str {
        self.help.trim_start()
    }

    pub fn value(&self, counters: &Counters) -> u64 {
        (self.counter)(counters).value()
    }
}

macro_rules! counters {
    ($($(#[doc = $help:literal])+ $kind:ident $name:ident,)*) => {
        /// The proxy's counters, gauges and latency statistics.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($(#[doc = $help])+ pub $name: Counter,)*
            /// Command latencies.
            pub durations: Durations,
        }

        impl Counters {
            /// Name, kind and help of every counter, in the order of INFO. `/metrics` uses it too.
            pub const TABLE: &'static [Metric] = &[$(Metric {
                name: stringify!($name),
                kind: MetricKind::$kind,
                help: concat!($($help),+),
                counter: |counters| &counters.$name,
            },)*];
        }
    };
}

// Each doc comment is the counter's help text. The names and their order in INFO are a stable interface: add a new
// counter next to related ones.
counters! {
    /// Client connections accepted.
    Counter total_connections_received,
    /// Client connections rejected because the connection limit was reached.
    Counter rejected_connections,
    /// Failures to accept a connection.
    Counter accept_errors,
    /// Failed TLS handshakes with clients.
    Counter tls_failures,
    /// Locks granted, including take-overs and grants that were later counted as too late or abandoned.
    Counter rlock_granted,
    /// Locks granted to an owner that already held them (take-overs).
    Counter rlock_taken_over,
    /// Shared locks granted.
    Counter rlock_shared,
    /// Semaphore permits granted.
    Counter rlock_permits,
    /// Locks refused because another client held them.
    Counter rlock_refused,
    /// Acquisitions that failed because no quorum of primaries replied.
    Counter rlock_noquorum,
    /// Locks whose validity expired before the reply could be written.
    Counter rlock_too_late,
    /// The failed acquisitions that had a ttl below 100 ms.
    Counter rlock_ttl_too_short,
    /// Lock attempts retried after a split vote.
    Counter rlock_split_retries,
    /// Acquisitions whose client disconnected before the reply could be written.
    Counter rlock_abandoned,
    /// Locks released.
    Counter runlock_released,
    /// Release requests whose token did not hold the lock.
    Counter runlock_not_held,
    /// Releases that failed because no quorum of primaries replied.
    Counter runlock_noquorum,
    /// Locks forcibly released by RBREAK.
    Counter locks_broken,
    /// Locks extended.
    Counter rextend_extended,
    /// Extensions refused because the token no longer held the lock.
    Counter rextend_lost,
    /// Extensions that failed because no quorum of primaries replied.
    Counter rextend_noquorum,
    /// Lock records that renewals restored on primaries where they were missing.
    Counter rextend_records_restored,
    /// Releases and refusals that took a lock to be held, although only a minority was known to have it.
    Counter minority_decisions,
    /// RMLOCK commands that were granted all their locks.
    Counter rmlock_granted,
    /// RMLOCK commands refused because another client held one of the locks.
    Counter rmlock_refused,
    /// RMLOCK commands that failed because, for one of the locks, no quorum of primaries replied in time.
    Counter rmlock_noquorum,
    /// Commands on adopted keys that were served by the primaries instead of the upstream.
    Counter adopted_commands,
    /// Commands on adopted keys that failed because no quorum of primaries replied.
    Counter adopted_noquorum,
    /// Commands on adopted keys that were rejected because they are not supported lock operations.
    Counter adopted_refused,
    /// Held adopted locks whose value was replaced by a different one.
    Counter adopted_overwritten,
    /// Writes and published messages, deferred until after a change to an adopted lock, that were not sent or that the
    /// upstream rejected.
    Counter adopted_writes_failed,
    /// Renewals by Redisson's watchdog that were reported as successful although their result is unknown.
    Counter adopted_renewals_undecided,
    /// Commands on adopted keys that ran on the upstream, because their lock lives there.
    Counter adopted_upstream_commands,
    /// Lock commands and scripts, such as SET NX PX, that were relayed to the upstream because their key is not
    /// adopted.
    Counter unadopted_locks,
    /// 1 if keys are adopted and the upstream has been seen in cluster mode, whose clients bypass the proxy.
    Gauge upstream_cluster_mode,
    /// Locks granted to a command with WAIT.
    Counter wait_granted,
    /// Waits that timed out.
    Counter wait_expired,
    /// Waits cancelled because the client disconnected or its connection was being closed.
    Counter wait_abandoned,
    /// Locks that currently have a wait queue.
    Gauge lines,
    /// Commands currently waiting for a lock, at most one per client.
    Gauge waiters,
    /// Peak number of waiting commands.
    Gauge waiters_peak,
    /// Commands queued in admission control.
    Gauge busy_waiting,
    /// Commands refused because the primaries were overloaded.
    Counter busy_refused,
    /// Pub/sub notices published for other proxies, counted once per primary.
    Counter notices_sent,
    /// Pub/sub notices received from other proxies, counted once per primary.
    Counter notices_received,
    /// Session locks (locks bound to a connection) currently held.
    Gauge session_locks,
    /// Renewals of session locks that a quorum confirmed.
    Counter session_renewals,
    /// Renewals of session locks that failed because no quorum of primaries replied.
    Counter session_renewal_failures,
    /// Renewals of session locks that ended with less than half of the ttl left.
    Counter session_renewals_late,
    /// Session locks that were lost.
    Counter session_lost,
    /// Session locks released because their client closed or reset its connection.
    Counter session_released_on_close,
    /// Fencing tokens issued.
    Counter fences_issued,
    /// Attempts that needed a second fencing number, because a quorum had not accepted the first.
    Counter fences_second_round,
    /// Withdrawals (compare-and-delete requests) sent to clean up after failed lock attempts.
    Counter withdrawals_sent,
    /// Releases and withdrawals that are still waiting for a primary's reply.
    Gauge withdrawals_pending,
    /// Lock records that were written after their attempt had failed, and then deleted by its withdrawal.
    Counter late_grants_undone,
    /// Times that a primary was quarantined because it may have lost lock records.
    Counter quarantines,
    /// Quarantines that this proxy ended by copying lock records from the other primaries.
    Counter refills,
    /// Times that a reconnect to a primary reached a different server process.
    Counter incarnation_changes,
    /// Queries to a sentinel that failed, for a primary or for the upstream.
    Counter sentinel_errors,
    /// Connections opened to the upstream.
    Counter relay_connections,
    /// Failures to open a connection to the upstream.
    Counter relay_connect_failures,
    /// Client commands relayed to the upstream.
    Counter relay_commands,
    /// ECHO barriers sent to the upstream, to confirm that all earlier commands have run or that the client is
    /// authorized.
    Counter relay_fences,
    /// Bytes received from the upstream.
    Counter relay_bytes_in,
    /// Bytes sent to the upstream.
    Counter relay_bytes_out,
    /// Error replies to commands that are unknown or malformed.
    Counter errors_syntax,
    /// Error replies because of a missing or wrong password, or a right that the user lacks.
    Counter errors_auth,
    /// Error replies because of a configured limit.
    Counter errors_limit,
    /// Client connections closed because of a protocol error.
    Counter errors_protocol,
    /// Connections closed because a client did not read its replies.
    Counter clients_closed_output_limit,
    /// Log lines that were dropped because standard error was not read fast enough.
    Counter log_lines_dropped,
}

impl Counters {
    /// Counts one error reply.
    pub fn count_error(&self, kind: ErrorKind) {
        match kind {
            ErrorKind::Syntax => &self.errors_syntax,
            ErrorKind::Authentication => &self.errors_auth,
            ErrorKind::Limit => &self.errors_limit,
            ErrorKind::Protocol => &self.errors_protocol,
        }
        .increment();
    }
}

#[cfg(test)]
mod tests;
