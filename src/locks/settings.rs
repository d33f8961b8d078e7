//! The settings of this crate, as plain values. They are named after the configuration keys, which
//! docs/configuration.md explains.

mod servers;

use std::time::Duration;

use bytes::Bytes;

pub use self::servers::{PrimaryAddress, Upstream};
use crate::limits::{
    CLOCK_DRIFT_PPM_DEFAULT, CONNECT_TIMEOUT_MS_DEFAULT, KEEPALIVE_IDLE_MS_DEFAULT, KEEPALIVE_INTERVAL_MS_DEFAULT,
    KEEPALIVE_PROBES_DEFAULT, KEY_BYTES_DEFAULT, MAX_LONG_TTL_MS, MAX_TTL_MS_DEFAULT, MEMBERS_MEMORY_MS_DEFAULT,
    MULTITHREADED_SERVER_LINKS, NODE_TIMEOUT_MS_DEFAULT, OPERATIONS_PER_PRIMARY_DEFAULT, PROBE_INTERVAL_MS_DEFAULT,
    REFILL_WAIT_MS_DEFAULT, REPLY_NESTING_DEFAULT, SET_NAME_DEFAULT, SILENCE_TIMEOUT_MS_DEFAULT,
};
use crate::lock::{Drift, Quorum, Ttl};
use crate::net::Tcp;

/// The settings of [`Primaries`](crate::set::Primaries).
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub struct PrimariesConfig {
    pub primaries: Vec<PrimaryAddress>,
    /// A primary that is also the upstream is not refilled.
    pub upstream: Option<Upstream>,
    pub set_name: String,
    pub quorum: Quorum,
    pub key_prefix: Bytes,
    pub max_ttl: Ttl,
    /// Whether `max_ttl` may raise the value that the primaries store.
    pub is_max_ttl_explicit: bool,
    pub max_long_ttl: Ttl,
    pub drift: Drift,
    pub node_timeout: Duration,
    pub silence_timeout: Duration,
    pub connect_timeout: Duration,
    pub probe_interval: Duration,
    pub links_per_primary: usize,
    pub quarantine: Quarantine,
    pub refill: Refill,
    pub refill_wait: Duration,
    /// Whether this proxy ends with one job, and so leaves refills to any proxy that stays.
    pub is_embedded: bool,
    pub new_set: NewSet,
    pub members_memory: Duration,
    pub reclaim: bool,
    pub trust_disk: bool,
    pub evictions: EvictionCheck,
    pub tcp: Tcp,
    pub key_bytes: usize,
    pub reply_nesting: usize,
    pub operations_per_primary: usize,
}

impl PrimariesConfig {
    /// Returns the default settings, or `None` unless there are one to nine `primaries`.
    pub fn new(primaries: Vec<PrimaryAddress>) -> Option<Self> {
        let keepalive_ms = KEEPALIVE_IDLE_MS_DEFAULT + KEEPALIVE_INTERVAL_MS_DEFAULT * KEEPALIVE_PROBES_DEFAULT;
        Some(Self {
            quorum: Quorum::majority(primaries.len())?,
            primaries,
            upstream: None,
            set_name: SET_NAME_DEFAULT.to_owned(),
            key_prefix: Bytes::new(),
            max_ttl: Ttl::from_millis(MAX_TTL_MS_DEFAULT)?,
            is_max_ttl_explicit: false,
            max_long_ttl: Ttl::from_millis(*MAX_LONG_TTL_MS.end())?,
            drift: Drift::from_parts_per_million(CLOCK_DRIFT_PPM_DEFAULT),
            node_timeout: Duration::from_millis(NODE_TIMEOUT_MS_DEFAULT),
            silence_timeout: Duration::from_millis(SILENCE_TIMEOUT_MS_DEFAULT),
            connect_timeout: Duration::from_millis(CONNECT_TIMEOUT_MS_DEFAULT),
            probe_interval: Duration::from_millis(PROBE_INTERVAL_MS_DEFAULT),
            links_per_primary: 0,
            quarantine: Quarantine::Auto,
            refill: Refill::Auto,
            refill_wait: Duration::from_millis(REFILL_WAIT_MS_DEFAULT),
            is_embedded: false,
            new_set: NewSet::Wait,
            members_memory: Duration::from_millis(MEMBERS_MEMORY_MS_DEFAULT),
            reclaim: true,
            trust_disk: false,
            evictions: EvictionCheck::Quarantine,
            tcp: Tcp {
                keepalive_idle: Duration::from_millis(KEEPALIVE_IDLE_MS_DEFAULT),
                keepalive_interval: Duration::from_millis(KEEPALIVE_INTERVAL_MS_DEFAULT),
                keepalive_probes: KEEPALIVE_PROBES_DEFAULT.try_into().ok()?,
                user_timeout: Some(Duration::from_millis(keepalive_ms)),
            },
            key_bytes: KEY_BYTES_DEFAULT.try_into().ok()?,
            reply_nesting: REPLY_NESTING_DEFAULT.try_into().ok()?,
            operations_per_primary: OPERATIONS_PER_PRIMARY_DEFAULT.try_into().ok()?,
        })
    }

    /// Returns the maximum number of connections to each primary.
    pub fn max_links(&self) -> usize {
        if self.links_per_primary == 0 { MULTITHREADED_SERVER_LINKS } else { self.links_per_primary }
    }
}

/// `quarantine`: how a primary that may have lost locks is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quarantine {
    /// A primary that may have lost locks is quarantined until those locks have expired or it has been refilled.
    Auto,
    /// A primary keeps voting even after a restart or failover, because the operator guarantees that it never loses
    /// locks.
    Off,
}

/// `refill`: whether a primary that may have lost locks gets copies of the other members' records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refill {
    /// A primary is refilled only if every key is recognized as a lock, and no primary also serves as an upstream.
    Auto,
    /// A primary is refilled without first checking that its keys are all locks: the operator guarantees that the
    /// primaries hold only locks under `key_prefix`.
    On,
    /// No primary is refilled, so a quarantine lasts until the lost locks have expired. This choice is stored on the
    /// primaries, and applies to the other proxies too.
    Off,
}

/// `evictions`: what it means that a primary has evicted keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionCheck {
    /// It is a data loss.
    Quarantine,
    /// Nothing: the operator accepts that an evicted lock can get a second holder.
    Ignore,
}

/// `new_set`: when primaries that no proxy has used before start voting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewSet {
    /// Primaries that no proxy has used before vote only after `max_ttl_ms`, in case they have just lost their data.
    Wait,
    /// Primaries that no proxy has used before vote immediately: the operator guarantees that no lock is held.
    AtOnce,
}

/// `session.*`: how long locks that are bound to connections are renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionConfig {
    /// `session.max_lifetime_ms`: the maximum time for which a `SESSION` lock is renewed, or `None` for no limit.
    pub max_lifetime: Option<Duration>,
    /// `session.client_silence_ms`: a client's `SESSION` locks are no longer renewed once it has sent nothing for this
    /// long. `None` means no limit.
    pub client_silence: Option<Duration>,
    /// `session.release_on_close`: whether `SESSION` locks are released as soon as their connection closes.
    pub release_on_close: bool,
}

/// The coordinator's limits, which can change while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockLimits {
    pub waiters: usize,
    pub waiters_per_key: usize,
    pub session_locks: usize,
    pub session_locks_per_connection: usize,
}
