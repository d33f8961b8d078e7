//! The table of configuration keys, which drives the file, the environment, the flags, `check` and the sample file.
//!
//! A key has a path, a kind with its default and range, a unit and a short description. The numbers come from
//! `limits.rs`. `read.rs` interprets the values, and `config.rs` checks the constraints between them.

use std::fmt::Write as _;
use std::ops::{Deref, RangeInclusive};

use super::{EvictionCheck, LogFormat, NewSet, Quarantine, Refill, UpstreamDown};
use crate::limits;

/// The type of a key's value, with its range and default.
#[derive(Debug, Clone)]
pub enum Kind {
    /// The setting is a whole number within a range.
    Integer {
        /// The smallest and the largest value.
        range: RangeInclusive<u64>,
        /// If the setting also accepts 0 outside its range, the word that describes what 0 means, such as `off`.
        zero: Option<&'static str>,
        /// The default value.
        default: u64,
    },
    /// The setting is a fraction between 0 and 1 with at most six decimal places, stored in parts per million.
    Share {
        /// The smallest and the largest value, in parts per million.
        range: RangeInclusive<u32>,
        /// The default value, in parts per million.
        default: u32,
    },
    /// The setting is a whole number in this range; or 0, whose meaning the string describes; or `null`, the default,
    /// which derives the value from other settings.
    Derived(RangeInclusive<u64>, &'static str),
    /// The number of primaries that must agree: at least a majority.
    Quorum,
    /// The setting is text of at most this many bytes, and is empty by default.
    Text(usize),
    /// The setting is the name of the set of primaries. Holds the default name.
    SetName(&'static str),
    /// The setting is `true` or `false`. Holds the default.
    Boolean(bool),
    /// The setting is one of these words, of which the first is the default.
    Choice(&'static [&'static str]),
    /// The setting is a `tracing` log filter. Holds the default filter.
    Filter(&'static str),
    /// A secret, which is never displayed.
    Secret,
    /// The path of a file that holds a secret.
    SecretFile,
    /// The setting is an optional address to listen on. A port without a host means loopback.
    Address,
    /// The setting is a list of addresses to listen on. Holds the maximum number of entries, and the default address.
    Listen(usize, &'static str),
    /// The list of primaries, with its maximum length.
    Primaries(usize),
    /// The optional upstream.
    Upstream,
    /// An optional mapping from the addresses that servers announce to those at which the proxy reaches them.
    AddressMap,
    /// The setting is a list of at most this many strings.
    Words(usize),
}

/// One key of the configuration.
#[derive(Debug)]
pub struct Key {
    /// The name, prefixed by its section: `limits.connections`.
    pub path: &'static str,
    /// The type, range and default of the configuration key's value.
    pub kind: Kind,
    /// The unit, such as `milliseconds` or `bytes`; empty if there is none.
    pub unit: &'static str,
    /// A short description, for the manual and the sample file.
    pub doc: &'static str,
}

impl Key {
    /// The environment variable that sets this key.
    pub fn variable(&self) -> String {
        format!("{VARIABLE_PREFIX}{}", self.path.to_uppercase().replace('.', "__"))
    }

    /// Splits the configuration key's path into its section and its name, such as `limits` and `connections`. The
    /// section is empty for a top-level key.
    pub fn section_and_name(&self) -> (&'static str, &'static str) {
        self.path.split_once('.').unwrap_or(("", self.path))
    }

    /// The default as YAML, or `None` if the key has no default.
    pub fn default(&self) -> Option<String> {
        match &self.kind {
            Kind::Integer { default, .. } => Some(default.to_string()),
            Kind::Share { default, .. } => Some(share(*default)),
            Kind::Derived(..)
            | Kind::Quorum
            | Kind::Secret
            | Kind::SecretFile
            | Kind::Upstream
            | Kind::Address
            | Kind::AddressMap => Some("null".to_owned()),
            Kind::Text(_) => Some("\"\"".to_owned()),
            Kind::Words(_) => Some("[]".to_owned()),
            Kind::Boolean(default) => Some(default.to_string()),
            Kind::Choice(words) => words.first().map(ToString::to_string),
            Kind::SetName(default) | Kind::Filter(default) => Some(format!("\"{default}\"")),
            Kind::Listen(_, default) => Some(format!("[\"{default}\"]")),
            Kind::Primaries(_) => None,
        }
    }

    /// Describes the setting's unit and allowed values for the user, such as `milliseconds, 1 to 60000` or `text, at
    /// most 256 bytes`.
    pub fn range(&self) -> String {
        let mut words = String::new();
        if !self.unit.is_empty() {
            let _ = write!(words, "{}, ", self.unit);
        }
        let _ = match &self.kind {
            Kind::Integer { range, zero: Some(zero), .. } | Kind::Derived(range, zero) => {
                write!(words, "0 ({zero}) or {} to {}", range.start(), range.end())
            }
            Kind::Integer { range, zero: None, .. } => write!(words, "{} to {}", range.start(), range.end()),
            Kind::Share { range, .. } => write!(words, "{} to {}", share(*range.start()), share(*range.end())),
            Kind::Quorum => write!(words, "the majority to all"),
            Kind::Text(longest) => write!(words, "text, at most {longest} bytes"),
            Kind::SetName(_) => write!(words, "1 to {} letters, digits, `_`, `.` and `-`", limits::SET_NAME_BYTES),
            Kind::Boolean(_) => write!(words, "true or false"),
            Kind::Choice(options) => write!(words, "{}", options.join(" or ")),
            Kind::Filter(_) => write!(words, "error, warn, info, debug, trace, off, or comma-separated target=level"),
            Kind::Secret => write!(words, "text"),
            Kind::SecretFile => write!(words, "a path"),
            Kind::Upstream => write!(words, "an address, a mapping, a list of them, or a Sentinel service"),
            Kind::AddressMap => write!(words, "a mapping from host:port to host:port"),
            Kind::Address => write!(words, "a port (on loopback), host:port or unix:/path"),
            Kind::Words(max) => write!(words, "at most {max} of them"),
            Kind::Listen(max, _) | Kind::Primaries(max) => write!(words, "1 to {max} of them"),
        };
        words
    }
}

/// Formats `parts_per_million` as a decimal fraction without trailing zeros: 10,000 becomes `0.01`.
pub(super) fn share(parts_per_million: u32) -> String {
    let digits = format!("{}.{:06}", parts_per_million / 1_000_000, parts_per_million % 1_000_000);
    digits.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The prefix of all the proxy's environment variables.
pub(super) const VARIABLE_PREFIX: &str = "REDLOCK_PROXY_";
/// The environment variable from which subcommands such as `ping` read the proxy's address. Although it has the same
/// prefix as the configuration variables, it sets no configuration key.
pub const URL_VARIABLE: &str = "REDLOCK_PROXY_URL";

/// A configuration key with its value type `V`. Each method that reads a key accepts only one `V`, so a key cannot be
/// read as the wrong type.
#[derive(Debug)]
pub(super) struct Typed<V> {
    key: Key,
    /// The parameters for parsing and validating the key's value, such as the range and the default.
    pub(super) value: V,
}

impl<V> Deref for Typed<V> {
    type Target = Key;

    fn deref(&self) -> &Key {
        &self.key
    }
}

/// The allowed range and the default of an integer setting.
#[derive(Debug)]
pub(super) struct Integer {
    pub(super) range: RangeInclusive<u64>,
    /// If the setting also accepts 0 outside its range, the word that describes what 0 means, such as `off`.
    pub(super) zero: Option<&'static str>,
    pub(super) default: u64,
}

/// The value type of a boolean setting. Holds the default.
#[derive(Debug)]
pub(super) struct Boolean(pub(super) bool);

/// The value type of a setting that is one of a few keywords: the keywords, of which the first is the default, and the
/// value that each maps to.
#[derive(Debug)]
pub(super) struct Choice<T, const N: usize = 2> {
    pub(super) words: &'static [&'static str; N],
    pub(super) meanings: [T; N],
}

/// The value type of a setting that is a list of strings. Holds the maximum number of entries.
#[derive(Debug)]
pub(super) struct Texts(pub(super) usize);

/// The value type of a configuration key that is parsed by a method of its own, not by a generic one such as `integer`.
#[derive(Debug)]
pub(super) struct Special(Kind);

impl Integer {
    const fn within(range: RangeInclusive<u64>, default: u64) -> Self {
        Self { range, zero: None, default }
    }

    /// Defines an integer setting that is either within `range`, or 0 to disable the feature.
    const fn or_off(range: RangeInclusive<u64>, default: u64) -> Self {
        Self { range, zero: Some("off"), default }
    }

    const fn kind(self) -> Kind {
        Kind::Integer { range: self.range, zero: self.zero, default: self.default }
    }
}

impl Boolean {
    const fn kind(self) -> Kind {
        Kind::Boolean(self.0)
    }
}

impl<T, const N: usize> Choice<T, N> {
    const fn kind(&self) -> Kind {
        Kind::Choice(self.words)
    }
}

impl Texts {
    const fn kind(self) -> Kind {
        Kind::Words(self.0)
    }
}

impl Special {
    const fn kind(self) -> Kind {
        self.0
    }
}

macro_rules! keys {
    ($($name:ident: $type:ty = $path:literal, $unit:literal, $value:expr, $doc:literal;)*) => {
        $(pub(super) static $name: Typed<$type> = {
            const VALUE: $type = $value;
            Typed { key: Key { path: $path, kind: VALUE.kind(), unit: $unit, doc: $doc }, value: VALUE }
        };)*

        /// All configuration keys, in the order in which `redlock-proxy check` and the sample file show them.
        pub static KEYS: &[&Key] = &[$(&$name.key),*];
    };
}

keys! {
    LISTEN: Special = "listen", "addresses", Special(Kind::Listen(limits::LISTENERS, limits::LISTEN_DEFAULT)),
        "Where to accept clients: host:port, [ipv6]:port, unix:/path, or a mapping with options.";
    REUSE_PORT: Boolean = "reuse_port", "", Boolean(false),
        "Lets a new proxy listen on the same addresses before the old one exits. Both must enable it.";
    PRIMARIES: Special = "primaries", "addresses", Special(Kind::Primaries(limits::PRIMARIES)),
        "The independent servers that vote on locks. Use an odd number. Not needed with `cluster`, or to only relay.";
    CLUSTER: Special = "cluster", "addresses", Special(Kind::Words(limits::CLUSTER_SEEDS)),
        "Seed nodes of a Redis Cluster, whose hash slots replace `primaries`.";
    CLUSTER_MEMBERS: Integer = "cluster_members", "slots", Integer::within(limits::CLUSTER_MEMBERS, limits::CLUSTER_MEMBERS_DEFAULT),
        "Number of evenly spaced hash slots that vote. Use an odd number, and at most one per shard.";
    CLUSTER_SLOTS: Special = "cluster_slots", "slots", Special(Kind::Words(limits::PRIMARIES)),
        "The hash slots (0 to 16383) that vote, instead of evenly spaced ones.";
    CLUSTER_ADDRESS_MAP: Special = "cluster_address_map", "", Special(Kind::AddressMap),
        "Maps the nodes' announced addresses to reachable ones.";
    UPSTREAM: Special = "upstream", "", Special(Kind::Upstream),
        "The server for ordinary commands, such as GET and SET. With null, the proxy serves only locks.";
    UPSTREAM_DOWN: Choice<Option<UpstreamDown>, 4> = "upstream_down", "",
        Choice {
            words: &["auto", "close", "error", "ping"],
            meanings: [None, Some(UpstreamDown::Close), Some(UpstreamDown::Error), Some(UpstreamDown::PingAndAbandon)],
        },
        "What clients get while the upstream is unreachable. `close` disconnects them. `error` answers UPSTREAMDOWN. \
         `ping` does so too, except to PING. `auto` disconnects them unless `adopt` is set; then it is like `ping`, \
         but keeps waiting for commands that the upstream has been sent.";
    UPSTREAM_CONNECT_TIMEOUT_MS: Integer = "upstream_connect_timeout_ms", "milliseconds",
        Integer::within(limits::UPSTREAM_CONNECT_TIMEOUT_MS, limits::UPSTREAM_CONNECT_TIMEOUT_MS_DEFAULT),
        "Timeout for connecting to the upstream. Replies have none.";
    UPSTREAM_SHARING: Boolean = "upstream_sharing", "", Boolean(false),
        "Multiplexes stateless, non-blocking commands over a few upstream connections.";
    ADOPT: Texts = "adopt", "patterns", Texts(limits::ADOPTED_PATTERNS),
        "Patterns, such as `lock:*`, of applications' own locks that the proxy serves from the primaries.";
    ADOPT_PENDING: Texts = "adopt_pending", "patterns", Texts(limits::ADOPTED_PATTERNS),
        "Patterns of locks that stay on the upstream until a proxy adopts them. `redlock-proxy adopt list` reports what that would refuse.";
    ADOPT_SCRIPTS: Texts = "adopt_scripts", "scripts", Texts(limits::ADOPTED_PATTERNS),
        "Declares, by SHA-1, what a script does to an adopted lock, if the proxy cannot evaluate it.";
    ADOPT_OVERWRITE: Boolean = "adopt_overwrite", "", Boolean(true),
        "Whether a different value may replace the holder's on an adopted lock, as on Redis. If false, SET XX returns \
         null instead, and other overwrites are rejected.";
    ADOPT_SHADOWS: Boolean = "adopt_shadows", "", Boolean(true),
        "Whether an adopted lock also occupies its key on the upstream, and so needs that server. False is the last step \
         of a move, and is safe only if nothing else locks there.";
    SET_NAME: Special = "set_name", "", Special(Kind::SetName(limits::SET_NAME_DEFAULT)),
        "The name of this set, the same on every proxy. A primary that stores another name does not vote.";
    QUORUM: Special = "quorum", "primaries", Special(Kind::Quorum),
        "Number of primaries that must agree. With null, a majority.";
    KEY_PREFIX: Special = "key_prefix", "", Special(Kind::Text(limits::KEY_PREFIX_BYTES)),
        "Prefix of every key that the proxy stores on the primaries. Clients never see it.";
    MAX_TTL_MS: Integer = "max_ttl_ms", "milliseconds", Integer::within(limits::MAX_TTL_MS, limits::MAX_TTL_MS_DEFAULT),
        "For how long all locks pause after a majority's data loss. A lock with a longer ttl pauses for that ttl. If set, it \
         raises the value that the primaries store; the default never does.";
    MAX_LONG_TTL_MS: Integer = "max_long_ttl_ms", "milliseconds",
        Integer::within(limits::MAX_LONG_TTL_MS, *limits::MAX_LONG_TTL_MS.end()),
        "Maximum ttl that a client may request.";
    MAX_WAIT_MS: Integer = "max_wait_ms", "milliseconds", Integer::within(limits::MAX_WAIT_MS, limits::MAX_WAIT_MS_DEFAULT),
        "Maximum WAIT time that a client may request.";
    ATTEMPTS: Integer = "attempts", "attempts", Integer::within(limits::ATTEMPTS, limits::ATTEMPTS_DEFAULT),
        "Clients that race for a free lock retry until one wins. A value of 1 or 2 limits their attempts instead, so all may get null.";
    RETRY_DELAY_MS: Integer = "retry_delay_ms", "milliseconds", Integer::within(limits::RETRY_DELAY_MS, limits::RETRY_DELAY_MS_DEFAULT),
        "The longest random pause between two attempts, if `attempts` is 2.";
    CLOCK_DRIFT_FACTOR: Special = "clock_drift_factor", "fraction of the ttl",
        Special(Kind::Share { range: limits::CLOCK_DRIFT_PPM, default: limits::CLOCK_DRIFT_PPM_DEFAULT }),
        "This fraction of the ttl, plus 2 ms, is subtracted from a lock's validity.";
    NODE_TIMEOUT_MS: Integer = "node_timeout_ms", "milliseconds", Integer::within(limits::NODE_TIMEOUT_MS, limits::NODE_TIMEOUT_MS_DEFAULT),
        "How long an attempt waits for a primary's reply. Capped at the lock's ttl, and at 5 s.";
    SILENCE_TIMEOUT_MS: Integer = "silence_timeout_ms", "milliseconds",
        Integer::within(limits::SILENCE_TIMEOUT_MS, limits::SILENCE_TIMEOUT_MS_DEFAULT),
        "A primary that has answered nothing for this long counts as down. Must be greater than node_timeout_ms; from 1000 on, the default is twice that.";
    CONNECT_TIMEOUT_MS: Integer = "connect_timeout_ms", "milliseconds",
        Integer::within(limits::CONNECT_TIMEOUT_MS, limits::CONNECT_TIMEOUT_MS_DEFAULT),
        "Timeout for connecting to a primary. After a timeout, it doubles up to three times, and allows for the measured latency.";
    PROBE_INTERVAL_MS: Integer = "probe_interval_ms", "milliseconds",
        Integer::within(limits::PROBE_INTERVAL_MS, limits::PROBE_INTERVAL_MS_DEFAULT),
        "Interval between health checks of each primary.";
    LINKS_PER_PRIMARY: Integer = "links_per_primary", "connections",
        Integer::within(limits::LINKS_PER_PRIMARY, limits::LINKS_PER_PRIMARY_DEFAULT),
        "Connections to each primary. 0 means one, or four for a multi-threaded server.";
    FENCE_RETENTION_MS: Integer = "fence_retention_ms", "milliseconds",
        Integer::within(limits::FENCE_RETENTION_MS, limits::FENCE_RETENTION_MS_DEFAULT),
        "How long the primaries keep the fencing counter of an unused key. Must be at least max_ttl_ms.";
    QUARANTINE: Choice<Quarantine> = "quarantine", "",
        Choice { words: &["auto", "off"], meanings: [Quarantine::Auto, Quarantine::Off] },
        "`off` disables quarantines. That is safe only if the primaries sync every write to disk before they reply.";
    REFILL: Choice<Refill, 3> = "refill", "",
        Choice { words: &["auto", "on", "off"], meanings: [Refill::Auto, Refill::On, Refill::Off] },
        "`auto` refills only if every key on the primaries looks like a lock. `on` treats every key as a lock. `off` on \
         one proxy disables refills for the whole set.";
    REFILL_WAIT_MS: Integer = "refill_wait_ms", "milliseconds",
        Integer::within(limits::REFILL_WAIT_MS, limits::REFILL_WAIT_MS_DEFAULT),
        "How long a refill waits for attempts in flight. Raise it for a slower Redlock library on the same primaries.";
    RECLAIM: Boolean = "reclaim", "", Boolean(true),
        "Whether holders keep their locks when a majority of the primaries loses its data.";
    TRUST_DISK: Boolean = "trust_disk", "", Boolean(false),
        "Whether a majority that restarts with all its data grants locks again within seconds. Needs a synced log, or \
         a snapshot only at shutdown.";
    EVICTIONS: Choice<EvictionCheck> = "evictions", "",
        Choice { words: &["quarantine", "ignore"], meanings: [EvictionCheck::Quarantine, EvictionCheck::Ignore] },
        "`quarantine` treats an eviction as a data loss. With `ignore`, an evicted lock can get a second holder.";
    NEW_SET: Choice<NewSet> = "new_set", "",
        Choice { words: &["wait", "at_once"], meanings: [NewSet::Wait, NewSet::AtOnce] },
        "`wait` delays the first vote of unused primaries by max_ttl_ms, in case they have just lost their locks.";
    MEMBERS_MEMORY_MS: Integer = "members_memory_ms", "milliseconds",
        Integer::within(limits::MEMBERS_MEMORY_MS, limits::MEMBERS_MEMORY_MS_DEFAULT),
        "How long a proxy trusts the members that a quorum last confirmed. A change of members waits this long. Must \
         be the same on every proxy.";
    SHUTDOWN_GRACE_MS: Integer = "shutdown_grace_ms", "milliseconds",
        Integer::within(limits::SHUTDOWN_GRACE_MS, limits::SHUTDOWN_GRACE_MS_DEFAULT),
        "How long a graceful shutdown waits for commands in flight.";
    WORKER_THREADS: Integer = "worker_threads", "threads", Integer::within(limits::WORKER_THREADS, limits::WORKER_THREADS_DEFAULT),
        "Number of threads that serve clients. 0 means one for every two cores.";
    RBREAK: Boolean = "rbreak", "", Boolean(true),
        "Whether RBREAK may release other clients' locks.";
    USERS: Special = "users", "users", Special(Kind::Words(limits::USERS)),
        "The users, each with a name, a password, and the locks that it may take, inspect and break. If empty, every \
         client has every right.";
    AUTH_PASSWORD: Special = "auth.password", "", Special(Kind::Secret),
        "The password that clients must send with AUTH. If it is null or empty and there are no `users`, clients send \
         the upstream's, if that has one. Cannot be combined with password_file.";
    AUTH_PASSWORD_FILE: Special = "auth.password_file", "", Special(Kind::SecretFile),
        "A file whose first line is the password.";
    AUTH_SECOND_PASSWORD: Special = "auth.second_password", "", Special(Kind::Secret),
        "An additional accepted password, for password rotation.";
    AUTH_SECOND_PASSWORD_FILE: Special = "auth.second_password_file", "", Special(Kind::SecretFile),
        "A file whose first line is the second password.";
    AUTH_ALLOW_ANONYMOUS: Boolean = "auth.allow_anonymous", "", Boolean(false),
        "Shows the status page to every machine. If the proxy has no password, it also serves every client, with the \
         credentials in `upstream` and `primaries`.";
    SESSION_MAX_LIFETIME_MS: Integer = "session.max_lifetime_ms", "milliseconds",
        Integer::or_off(limits::SESSION_MAX_LIFETIME_MS, limits::SESSION_MAX_LIFETIME_MS_DEFAULT),
        "Maximum time for which a SESSION lock is renewed.";
    SESSION_CLIENT_SILENCE_MS: Integer = "session.client_silence_ms", "milliseconds",
        Integer::or_off(limits::SESSION_CLIENT_SILENCE_MS, limits::SESSION_CLIENT_SILENCE_MS_DEFAULT),
        "A client's SESSION locks are not renewed once it has sent nothing for this long.";
    SESSION_RELEASE_ON_CLOSE: Boolean = "session.release_on_close", "", Boolean(false),
        "Releases SESSION locks as soon as their connection closes. Safe only if no load balancer is between the \
         clients and the proxy.";
    TCP_KEEPALIVE_IDLE_MS: Integer = "tcp.keepalive_idle_ms", "milliseconds",
        Integer::within(limits::KEEPALIVE_IDLE_MS, limits::KEEPALIVE_IDLE_MS_DEFAULT),
        "Idle time before the first TCP keep-alive probe.";
    TCP_KEEPALIVE_INTERVAL_MS: Integer = "tcp.keepalive_interval_ms", "milliseconds",
        Integer::within(limits::KEEPALIVE_INTERVAL_MS, limits::KEEPALIVE_INTERVAL_MS_DEFAULT),
        "Interval between keep-alive probes.";
    TCP_KEEPALIVE_PROBES: Integer = "tcp.keepalive_probes", "probes",
        Integer::within(limits::KEEPALIVE_PROBES, limits::KEEPALIVE_PROBES_DEFAULT),
        "Number of unanswered keep-alive probes after which the connection is closed.";
    TCP_USER_TIMEOUT_MS: Special = "tcp.user_timeout_ms", "milliseconds",
        Special(Kind::Derived(limits::USER_TIMEOUT_MS, "system default")),
        "How long data sent to servers and to holders of SESSION locks may remain unacknowledged. At most the total \
         keep-alive time (idle + interval * probes), which null means.";
    LIMITS_CONNECTIONS: Integer = "limits.connections", "clients", Integer::within(limits::CONNECTIONS, limits::CONNECTIONS_DEFAULT),
        "Maximum number of concurrent clients. Lowered if the file descriptor limit is too small for it.";
    LIMITS_REQUEST_BYTES: Integer = "limits.request_bytes", "bytes",
        Integer::within(limits::REQUEST_BYTES, limits::REQUEST_BYTES_DEFAULT),
        "Maximum size of a request that the proxy handles itself.";
    LIMITS_REQUEST_ELEMENTS: Integer = "limits.request_elements", "elements",
        Integer::within(limits::REQUEST_ELEMENTS, limits::REQUEST_ELEMENTS_DEFAULT),
        "Maximum number of words of a request that the proxy handles itself.";
    LIMITS_RELAYED_BULK_BYTES: Integer = "limits.relayed_bulk_bytes", "bytes",
        Integer::within(limits::RELAYED_BULK_BYTES, limits::RELAYED_BULK_BYTES_DEFAULT),
        "Maximum size of an argument that is relayed to the upstream.";
    LIMITS_KEY_BYTES: Integer = "limits.key_bytes", "bytes", Integer::within(limits::KEY_BYTES, limits::KEY_BYTES_DEFAULT),
        "Maximum length of a lock's name.";
    LIMITS_PIPELINE_DEPTH: Integer = "limits.pipeline_depth", "commands",
        Integer::within(limits::PIPELINE_DEPTH, limits::PIPELINE_DEPTH_DEFAULT),
        "Number of lock commands in flight at which the proxy stops reading from a client.";
    LIMITS_BUFFER_BYTES: Integer = "limits.buffer_bytes", "bytes", Integer::within(limits::BUFFER_BYTES, limits::BUFFER_BYTES_DEFAULT),
        "Buffer size per client and direction. While the buffer is full, the proxy stops reading from the sender.";
    LIMITS_OUTPUT_BUFFER_BYTES: Integer = "limits.output_buffer_bytes", "bytes",
        Integer::within(limits::OUTPUT_BUFFER_BYTES, limits::OUTPUT_BUFFER_BYTES_DEFAULT),
        "A client with more unread replies than this is disconnected. Must be at least buffer_bytes.";
    LIMITS_UNREAD_BYTES: Integer = "limits.unread_bytes", "bytes", Integer::within(limits::UNREAD_BYTES, limits::UNREAD_BYTES_DEFAULT),
        "With upstream_sharing: maximum size of all clients' unread replies. Beyond it, the client with the most is \
         disconnected.";
    LIMITS_UNREAD_BYTES_PER_CONNECTION: Integer = "limits.unread_bytes_per_connection", "bytes",
        Integer::within(limits::UNREAD_BYTES, limits::UNREAD_BYTES_PER_CONNECTION_DEFAULT),
        "With upstream_sharing: maximum size of one client's unread replies.";
    LIMITS_IDLE_TIMEOUT_MS: Integer = "limits.idle_timeout_ms", "milliseconds",
        Integer::or_off(limits::IDLE_TIMEOUT_MS, limits::IDLE_TIMEOUT_MS_DEFAULT),
        "A client that sends nothing for this long is disconnected.";
    LIMITS_UNAUTHENTICATED_ELEMENTS: Integer = "limits.unauthenticated_elements", "elements",
        Integer::within(limits::UNAUTHENTICATED_ELEMENTS, limits::UNAUTHENTICATED_ELEMENTS_DEFAULT),
        "Maximum number of arguments of a request before authentication.";
    LIMITS_UNAUTHENTICATED_BULK_BYTES: Integer = "limits.unauthenticated_bulk_bytes", "bytes",
        Integer::within(limits::UNAUTHENTICATED_BULK_BYTES, limits::UNAUTHENTICATED_BULK_BYTES_DEFAULT),
        "Maximum size of an argument before authentication.";
    LIMITS_REPLY_NESTING: Integer = "limits.reply_nesting", "levels",
        Integer::within(limits::REPLY_NESTING, limits::REPLY_NESTING_DEFAULT),
        "Maximum nesting depth of a reply from a primary or the upstream.";
    LIMITS_WAITERS: Integer = "limits.waiters", "clients", Integer::within(limits::WAITERS, limits::WAITERS_DEFAULT),
        "Maximum number of clients that wait for locks.";
    LIMITS_WAITERS_PER_KEY: Integer = "limits.waiters_per_key", "clients",
        Integer::within(limits::WAITERS_PER_KEY, limits::WAITERS_PER_KEY_DEFAULT),
        "Maximum number of clients that wait for the same lock.";
    LIMITS_SESSION_LOCKS: Integer = "limits.session_locks", "locks",
        Integer::within(limits::SESSION_LOCKS, limits::SESSION_LOCKS_DEFAULT),
        "Maximum number of SESSION locks.";
    LIMITS_SESSION_LOCKS_PER_CONNECTION: Integer = "limits.session_locks_per_connection", "locks",
        Integer::within(limits::SESSION_LOCKS_PER_CONNECTION, limits::SESSION_LOCKS_PER_CONNECTION_DEFAULT),
        "Maximum number of SESSION locks per connection.";
    LIMITS_OPERATIONS_PER_PRIMARY: Integer = "limits.operations_per_primary", "operations",
        Integer::within(limits::OPERATIONS_PER_PRIMARY, limits::OPERATIONS_PER_PRIMARY_DEFAULT),
        "Maximum number of operations that are queued or in flight per primary.";
    ADMIN_LISTEN: Special = "admin.listen", "", Special(Kind::Address),
        "Address of the HTTP server for metrics, health checks and the status page. Only the page needs a password.";
    METRICS_LOCK_PATTERNS: Texts = "metrics.lock_patterns", "patterns", Texts(limits::LOCK_PATTERNS),
        "Patterns of lock names, such as `job:*`, with metrics of their own.";
    LOG_LEVEL: Special = "log.level", "", Special(Kind::Filter(limits::LOG_LEVEL_DEFAULT)),
        "Log level or tracing filter. Logs go to stderr.";
    LOG_FORMAT: Choice<LogFormat> = "log.format", "",
        Choice { words: &["text", "json"], meanings: [LogFormat::Text, LogFormat::Json] },
        "Format of log lines.";
    LOG_HISTORY: Texts = "log.history", "patterns", Texts(limits::LOCK_PATTERNS),
        "Patterns of lock names, such as `billing:*`, whose holds are logged, whatever the log level.";
}
