//! The validated configuration, with every value in its final type.
//!
//! It is built in four steps. `keys` is the table of all keys. `settings` collects the values given by flags,
//! environment and file (`raw` parses YAML), in order of precedence. `read` and `servers` convert each value. This
//! module assembles them, checks the constraints between keys, and handles reloads.
//!
//! A `Config` is always valid, and does not record where its values came from. The `check` subcommand needs that, and
//! gets it from [`Effective`].
//!
//! Numbers may be quoted, keywords are case-insensitive, and one address may stand for a list. An empty password means none.
//! A password file that is missing or empty keeps the previous password, with a warning.
//!
//! Invisible characters and surrounding spaces are rejected in `key_prefix`, `adopt`, `name` and `service`, unless the file
//! has them in double quotes: two proxies whose values differ by such a character would both grant a lock. An `upstream`
//! that leads to one of the proxy's own addresses is rejected too, but a loop through a balancer cannot be detected.

mod current;
mod adopt;
mod cluster;
mod error;
mod keys;
mod lower;
mod metrics;
mod privileges;
mod raw;
mod read;
mod servers;
mod settings;
mod users;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use redlock_adopt::Adopt;
use redlock_core::lock::{Drift, Quorum, Ttl};
use redlock_locks::settings::PrimariesConfig;
pub use redlock_locks::settings::{EvictionCheck, NewSet, PrimaryAddress, Quarantine, Refill, SessionConfig, Upstream};
use redlock_net::files::{Reloadable, Watched};
use redlock_net::tls::{ClientTls, ServerTls};
pub use redlock_net::{Address, AddressError, Cluster, Endpoint, PasswordFile, Secret, SentinelService, Tcp};

pub use self::error::{Finding, Location, Problems, Warning};
use self::keys::{Integer, Typed};
pub use self::keys::{KEYS, Key, Kind, URL_VARIABLE};
pub use self::privileges::Privileges;
use self::read::Values;
pub use self::settings::{Flag, Sources};
use self::settings::{GivenValues, Shown};
pub(crate) use self::users::constant_time_eq;
pub use self::users::{DEFAULT_USER, User, Users};
use crate::limits::{LISTEN_DEFAULT, NODE_TIMEOUT_MS_DEFAULT, SILENCE_TIMEOUT_MS_DEFAULT};
pub use crate::telemetry::Format as LogFormat;

/// The effective configuration. The fields' keys, units and ranges are explained in [`KEYS`].
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Config {
    /// `listen`: the addresses on which to accept clients; at least one.
    pub listen: Vec<Listen>,
    /// Whether `listen` has its default value, in which case inherited listening sockets, as from systemd, replace it.
    pub listens_by_default: bool,
    /// Whether this is the in-process proxy of `run --primary`.
    pub is_embedded: bool,
    /// `reuse_port`: whether to set `SO_REUSEPORT`, so that a new proxy can listen before the old one exits.
    pub reuse_port: bool,
    /// `primaries`: one to nine distinct addresses, or none if the proxy only relays.
    pub primaries: Vec<PrimaryAddress>,
    /// `upstream`: `None` if the proxy serves only locks.
    pub upstream: Option<Upstream>,
    /// `adopt` and `adopt_scripts`: the adopted keys and their scripts. `None` if no keys are adopted.
    pub adopt: Option<Arc<Adopt>>,
    /// `upstream_down`: whether a client is disconnected or gets an error while the upstream is unreachable.
    pub upstream_down: UpstreamDown,
    /// `upstream_connect_timeout_ms`: the timeout for connecting to the upstream.
    pub upstream_connect_timeout: Duration,
    /// `upstream_sharing`: whether different clients' commands are multiplexed over shared upstream connections.
    pub upstream_sharing: UpstreamSharing,
    /// `set_name`: the name of this set of primaries. A primary that stores another name does not vote.
    pub set_name: String,
    /// `quorum`: how many of the configured primaries must agree.
    pub quorum: Quorum,
    /// `key_prefix`: the prefix of every key that the proxy stores on the primaries.
    pub key_prefix: Bytes,
    /// `max_long_ttl_ms`: the maximum ttl that a client may request.
    pub max_long_ttl: Ttl,
    /// `max_ttl_ms`: the longest ttl that a quarantine outlasts.
    pub max_ttl: Ttl,
    /// Whether the operator has set `max_ttl_ms`. Only then does it raise the value that the primaries store.
    pub is_max_ttl_explicit: bool,
    /// `max_wait_ms`: the maximum time for which a client may wait for a lock.
    pub max_wait: Duration,
    /// `attempts`: the maximum number of attempts to acquire a lock when the primaries' votes are split; at least 1.
    pub attempts: u32,
    /// `retry_delay_ms`: the maximum random backoff before the second attempt to acquire a lock. It doubles with each
    /// further attempt.
    pub retry_delay: Duration,
    /// `clock_drift_factor`: the fraction of a lock's ttl that is subtracted from its validity to allow for clock
    /// drift.
    pub drift: Drift,
    /// `node_timeout_ms`: how long an attempt waits for a primary's reply.
    pub node_timeout: Duration,
    /// `silence_timeout_ms`: how long a primary may answer no request before the proxy reconnects. Greater than
    /// `node_timeout`.
    pub silence_timeout: Duration,
    /// `connect_timeout_ms`: the timeout for connecting to a primary.
    pub connect_timeout: Duration,
    /// `probe_interval_ms`: the interval between health checks of each primary.
    pub probe_interval: Duration,
    /// `links_per_primary`: the number of connections to each primary. With 0 the proxy chooses: four for a
    /// multi-threaded server, and otherwise one.
    pub links_per_primary: usize,
    /// `fence_retention_ms`: how long the primaries keep the fencing counter of an unused key; at least `max_ttl_ms`.
    pub fence_retention: Duration,
    /// `quarantine`: whether a primary that may have lost locks is quarantined.
    pub quarantine: Quarantine,
    /// `refill`: whether quarantined primaries are refilled.
    pub refill: Refill,
    /// `refill_wait_ms`: how long a refill waits for lock attempts in flight to end.
    pub refill_wait: Duration,
    /// `new_set`: whether primaries that no proxy has used before vote immediately, or only after `max_ttl_ms`.
    pub new_set: NewSet,
    /// `members_memory_ms`: how long the proxy trusts the member list that a quorum last confirmed.
    pub members_memory: Duration,
    /// `shutdown_grace_ms`: how long a graceful shutdown waits for commands in flight.
    pub shutdown_grace: Duration,
    /// `worker_threads`: the number of threads that serve clients. 0 means one for every two cores.
    pub worker_threads: usize,
    /// `users`: the users with their passwords and rights. If there are none, every client has every right.
    pub users: Vec<Arc<User>>,
    /// `auth.password`, or the content of `auth.password_file`; never empty.
    pub password: Option<Secret>,
    /// `auth.second_password`, or the content of `auth.second_password_file`: another password that clients may use,
    /// for password rotation. It requires `auth.password` to be set too.
    pub second_password: Option<Secret>,
    /// `auth.allow_anonymous`: whether clients that the proxy cannot authenticate are served.
    pub allow_anonymous: bool,
    /// `session.*`: how long session locks are renewed.
    pub session: SessionConfig,
    /// `rbreak`: whether clients may forcibly release other clients' locks with `RBREAK`.
    pub rbreak: bool,
    /// `reclaim`: whether holders keep their locks when a majority loses its data.
    pub reclaim: bool,
    /// `trust_disk`: whether primaries that restart with all their records grant again without a quarantine's wait.
    pub trust_disk: bool,
    /// `evictions`: whether an eviction counts as a data loss.
    pub evictions: EvictionCheck,
    /// `tcp.*`: the keep-alive and timeout settings that detect dead peers.
    pub tcp: Tcp,
    /// `limits.*`: the limits on clients, requests, buffers and locks.
    pub limits: Limits,
    /// `admin.listen`: the address of the HTTP server for metrics, health checks and the status page, or `None` to
    /// disable it.
    pub admin: Option<Address>,
    /// `metrics.lock_patterns`: the patterns of lock names that get their own metrics, in order of precedence.
    pub lock_patterns: Vec<String>,
    /// `log.*`: the log filter and format.
    pub log: Log,
    /// The files from which the configured passwords are read. The passwords own them.
    pub password_files: Vec<Weak<PasswordFile>>,
}

impl Config {
    /// Loads the configuration from the sources, and returns it with any warnings.
    ///
    /// # Errors
    ///
    /// Returns all problems that were found, not only the first.
    pub fn load(sources: &Sources) -> Result<(Self, Vec<Warning>), Problems> {
        Effective::load(sources).map(|effective| (effective.config, effective.warnings))
    }

    /// Returns all users that clients can authenticate as: those of `users`, and the one that `auth.*` defines.
    pub fn all_users(&self) -> Users {
        let passwords = self.password.iter().chain(&self.second_password).cloned().collect();
        Users::new(&self.users, passwords).allowing_anonymous(self.allow_anonymous)
    }

    /// Whether the proxy answers `AUTH` itself, instead of relaying it.
    pub fn answers_auth(&self) -> bool {
        self.all_users().proxy_password() == crate::router::ProxyPassword::Required
    }

    /// Returns the warning for a listener on `address`, if other machines can reach it and the proxy has no password.
    pub(crate) fn exposure_warning(&self, address: &Address) -> Option<&'static str> {
        if address.is_local() || self.answers_auth() {
            return None;
        }
        Some(if self.allow_anonymous {
            "other machines may connect, and there is no auth.password"
        } else {
            "other machines are refused unless the upstream requires a password; set auth.password, or \
             auth.allow_anonymous"
        })
    }

    /// Returns the maximum number of connections to each primary.
    pub fn max_links(&self) -> usize {
        PrimariesConfig::from(self).max_links()
    }

    /// Returns the certificates and password files, which are polled for changes while the proxy runs.
    pub fn watched_files(&self) -> Watched {
        let passwords = self.password_files.iter().map(|file| Weak::clone(file) as Weak<dyn Reloadable>);
        self.certificates().iter().map(Arc::downgrade).chain(passwords).collect()
    }

    /// All configured certificates and keys, which are reloaded while the proxy runs.
    pub fn certificates(&self) -> Vec<Arc<dyn Reloadable>> {
        let servers = self.client_tls().into_iter().map(|tls| tls as Arc<dyn Reloadable>);
        let listen = self.listen.iter().filter_map(|listen| listen.tls.clone().map(|tls| tls as Arc<dyn Reloadable>));
        listen.chain(servers).collect()
    }

    /// The servers that are named as primaries, or that know where those are.
    pub(crate) fn primary_endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.primaries.iter().flat_map(|primary| match primary {
            PrimaryAddress::Server(server) => std::slice::from_ref(server),
            PrimaryAddress::Service { service, .. } => &service.sentinels,
            PrimaryAddress::Slot { cluster, .. } => &cluster.seeds,
        })
    }

    /// The TLS configurations of all connections to servers.
    pub(crate) fn client_tls(&self) -> Vec<Arc<ClientTls>> {
        let upstream: Vec<Option<&Arc<ClientTls>>> = match &self.upstream {
            None => Vec::new(),
            Some(Upstream::Server(server)) => vec![server.tls.as_ref()],
            Some(Upstream::Servers(servers)) => servers.iter().map(|server| server.tls.as_ref()).collect(),
            Some(Upstream::Service(service)) => service.all_tls().collect(),
        };
        let primaries = self.primaries.iter().flat_map(|primary| match primary {
            PrimaryAddress::Server(server) => vec![server.tls.as_ref()],
            PrimaryAddress::Service { service, .. } => service.all_tls().collect(),
            PrimaryAddress::Slot { cluster, .. } => vec![cluster.seeds[0].tls.as_ref()],
        });
        primaries.chain(upstream).flatten().cloned().collect()
    }
}

/// One entry of `listen`: an address that clients connect to, and its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listen {
    /// The address to listen on.
    pub address: Address,
    /// Whether this listener serves only lock commands and relays nothing, as if the proxy had no upstream.
    pub locks_only: bool,
    /// Whether this listener relays commands to the upstream's replicas.
    pub replicas: bool,
    /// The permissions of a Unix socket's file; `None`: determined by the umask.
    pub mode: Option<u32>,
    /// The group id of a Unix socket's file; `None`: the proxy's own group.
    pub group: Option<u32>,
    /// The TLS settings; `None`: plain text.
    pub tls: Option<Arc<ServerTls>>,
}

impl Listen {
    /// Returns whether this listener's clients authenticate with certificates.
    pub fn requires_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.files().client_ca.is_some())
    }

    /// Returns whether this listener equals the default value of the `listen` setting.
    fn is_default(&self) -> bool {
        !self.locks_only && !self.replicas && self.tls.is_none() && self.address.to_string() == LISTEN_DEFAULT
    }
}

impl From<Address> for Listen {
    /// Creates a listener with default options, which serves all commands.
    fn from(address: Address) -> Self {
        Self { address, locks_only: false, replicas: false, mode: None, group: None, tls: None }
    }
}

/// `upstream_down`: what happens when a client's command needs the upstream and it is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamDown {
    /// While the upstream is unreachable, a command that needs it closes the client's connection, as if the server
    /// itself were down.
    Close,
    /// While the upstream is unreachable, a command that needs it gets an `UPSTREAMDOWN` error.
    Error,
    /// Like `Error`, but the proxy answers `PING`, so that clients which check their connections with it keep them.
    Ping,
    /// Like `Ping`, and the commands that a hung upstream has left unanswered fail, so that they hold back no renewal.
    /// A release may then overtake a write, so this is never the default.
    PingAndAbandon,
}

impl UpstreamDown {
    pub fn answers_ping(self) -> bool {
        matches!(self, Self::Ping | Self::PingAndAbandon)
    }
}

/// `upstream_sharing`: whether different clients' stateless, non-blocking commands are multiplexed over shared upstream
/// connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamSharing {
    /// Each client has its own upstream connection.
    Off,
    /// Clients share upstream connections.
    On,
}

impl From<bool> for UpstreamSharing {
    fn from(is_on: bool) -> Self {
        if is_on { Self::On } else { Self::Off }
    }
}

/// The settings of the `limits` section of the configuration. Each field is a maximum, and is named after its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent clients.
    pub connections: usize,
    /// Maximum size in bytes of a request that the proxy handles itself.
    pub request_bytes: usize,
    /// Maximum number of arguments, including the command name, of a request that the proxy handles itself.
    pub request_elements: usize,
    /// Maximum size in bytes of an argument that is relayed to the upstream.
    pub relayed_bulk_bytes: usize,
    /// Maximum length of a lock's name, in bytes.
    pub key_bytes: usize,
    /// Maximum number of lock commands in flight per client.
    pub pipeline_depth: usize,
    /// Maximum number of bytes buffered per client and direction before the proxy stops reading from the sender.
    pub buffer_bytes: usize,
    /// Maximum bytes of replies that a client may leave unread before it is disconnected; at least `buffer_bytes`.
    pub output_buffer_bytes: usize,
    /// Maximum bytes of replies from shared upstream connections that all clients together have not read yet.
    pub unread_bytes: usize,
    /// Maximum bytes of replies from shared upstream connections that are buffered for one slow client.
    pub unread_bytes_per_connection: usize,
    /// How long a client may send nothing before it is disconnected, or `None` for no limit.
    pub idle_timeout: Option<Duration>,
    /// Maximum number of arguments of a request before the client has authenticated.
    pub unauthenticated_elements: usize,
    /// Maximum size in bytes of an argument before the client has authenticated.
    pub unauthenticated_bulk_bytes: usize,
    /// Maximum nesting depth of a reply from a primary or the upstream.
    pub reply_nesting: usize,
    /// Maximum number of clients that wait for locks, over all keys.
    pub waiters: usize,
    /// Maximum number of clients that wait for the same lock.
    pub waiters_per_key: usize,
    /// Maximum number of `SESSION` locks, over all connections.
    pub session_locks: usize,
    /// Maximum number of `SESSION` locks per connection.
    pub session_locks_per_connection: usize,
    /// Maximum number of operations that are queued or in flight per primary.
    pub operations_per_primary: usize,
}

/// `log.*`: the log filter and format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    /// A tracing filter: `info`, `redlock_proxy=debug,warn`.
    pub level: String,
    /// The format of log lines.
    pub format: LogFormat,
    /// The patterns of the lock names that the lock history covers.
    pub history: Vec<String>,
}

/// A configuration together with the source (file, variable, flag or default) of each value.
#[derive(Debug)]
pub struct Effective {
    /// The validated configuration.
    pub config: Config,
    /// The warnings found while loading the configuration.
    pub warnings: Vec<Warning>,
    /// Each key of the file that a flag or a variable overrides, with that flag or variable.
    pub overridden: Vec<(&'static str, Location)>,
    shown: Vec<(&'static Key, Shown, Location)>,
}

impl Effective {
    /// Loads the configuration like [`Config::load`], and also records the source of each value.
    pub fn load(sources: &Sources) -> Result<Self, Problems> {
        let (settings, findings) = GivenValues::read(sources);
        let mut values = Values::new(settings, findings);
        let config = config(&mut values);
        let Values { settings, mut problems, mut warnings, shown, password_files } = values;
        let password_files = password_files.iter().map(Arc::downgrade).collect();
        let config = config.map(|config| Config { password_files, ..config });
        // An unusual whitespace character may explain the problems. If there are none, it may still have ended up in a
        // value, so warn.
        let unusual_whitespace = settings.unusual_whitespace();
        if problems.is_empty() { &mut warnings } else { &mut problems }.extend(unusual_whitespace);
        match (Problems::new(problems), config) {
            (None, Some(config)) => Ok(Self { config, warnings, overridden: settings.overridden(), shown }),
            (Some(problems), _) => Err(problems),
            (None, None) => unreachable!("a configuration fails only with a finding"),
        }
    }

    /// Renders every key with its value and source, as YAML that can be loaded again. Passwords are omitted.
    pub fn to_yaml(&self) -> String {
        settings::document(KEYS, &self.shown)
    }
}

/// Adopted locks outlive the upstream only if their clients stay connected, to renew them.
fn upstream_down(values: &mut Values, adopt: Option<&Adopt>) -> UpstreamDown {
    let has_adopted = adopt.is_some_and(|adopt| !adopt.patterns().is_empty());
    let automatic = if has_adopted { UpstreamDown::Ping } else { UpstreamDown::Close };
    values.choice(&keys::UPSTREAM_DOWN).unwrap_or(automatic)
}

/// Builds the `Config` from the settings in `values`. Returns `None` only after recording an error in `values`.
fn config(values: &mut Values) -> Option<Config> {
    let listen = values.listen();
    let is_default = matches!(listen.as_slice(), [one] if one.is_default());
    let before = values.problems.len();
    let primaries = values.primaries();
    // The quorum cannot be validated if some primaries failed to parse.
    let total = if values.problems.len() == before { primaries.len() } else { 0 };
    let upstream = upstream(values, &primaries);
    let adopt = values.adopt(upstream.is_some());
    let upstream_down = upstream_down(values, adopt.as_deref());
    let quorum = quorum(values, total, primaries_key(&primaries));
    let password = values.password(&keys::AUTH_PASSWORD, &keys::AUTH_PASSWORD_FILE);
    let users = values.users(password.is_some());
    let (node_timeout, silence_timeout) = timeouts(values);
    let admin = values.admin();
    let config = Config {
        listen,
        listens_by_default: is_default,
        is_embedded: false,
        reuse_port: values.boolean(&keys::REUSE_PORT),
        primaries,
        upstream,
        adopt,
        upstream_down,
        upstream_connect_timeout: duration(values, &keys::UPSTREAM_CONNECT_TIMEOUT_MS),
        upstream_sharing: values.boolean(&keys::UPSTREAM_SHARING).into(),
        quorum: quorum.or_else(|| Quorum::majority(1))?,
        set_name: values.set_name(),
        key_prefix: Bytes::from(values.key_prefix()),
        max_long_ttl: Ttl::from_millis(values.integer(&keys::MAX_LONG_TTL_MS))?,
        max_ttl: Ttl::from_millis(values.integer(&keys::MAX_TTL_MS))?,
        is_max_ttl_explicit: values.is_given(&keys::MAX_TTL_MS),
        max_wait: duration(values, &keys::MAX_WAIT_MS),
        attempts: count(values, &keys::ATTEMPTS),
        retry_delay: duration(values, &keys::RETRY_DELAY_MS),
        drift: Drift::from_parts_per_million(values.clock_drift()),
        node_timeout,
        silence_timeout,
        connect_timeout: duration(values, &keys::CONNECT_TIMEOUT_MS),
        probe_interval: duration(values, &keys::PROBE_INTERVAL_MS),
        members_memory: duration(values, &keys::MEMBERS_MEMORY_MS),
        links_per_primary: size(values, &keys::LINKS_PER_PRIMARY),
        fence_retention: duration(values, &keys::FENCE_RETENTION_MS),
        quarantine: values.choice(&keys::QUARANTINE),
        refill: values.choice(&keys::REFILL),
        refill_wait: duration(values, &keys::REFILL_WAIT_MS),
        reclaim: values.boolean(&keys::RECLAIM),
        trust_disk: values.boolean(&keys::TRUST_DISK),
        evictions: values.choice(&keys::EVICTIONS),
        new_set: values.choice(&keys::NEW_SET),
        shutdown_grace: duration(values, &keys::SHUTDOWN_GRACE_MS),
        worker_threads: size(values, &keys::WORKER_THREADS),
        users,
        password,
        second_password: values.password(&keys::AUTH_SECOND_PASSWORD, &keys::AUTH_SECOND_PASSWORD_FILE),
        allow_anonymous: values.boolean(&keys::AUTH_ALLOW_ANONYMOUS),
        session: session(values),
        rbreak: values.boolean(&keys::RBREAK),
        tcp: tcp(values),
        limits: limits(values),
        lock_patterns: values.lock_patterns(admin.is_some()),
        admin,
        log: values.log(),
        password_files: Vec::new(),
    };
    check_exposure(values, &config);
    check_loops(values, &config);
    check_pairs(values, &config);
    Some(config)
}

fn session(values: &mut Values) -> SessionConfig {
    SessionConfig {
        max_lifetime: duration_or_none(values, &keys::SESSION_MAX_LIFETIME_MS),
        client_silence: duration_or_none(values, &keys::SESSION_CLIENT_SILENCE_MS),
        release_on_close: values.boolean(&keys::SESSION_RELEASE_ON_CLOSE),
    }
}

fn limits(values: &mut Values) -> Limits {
    Limits {
        connections: size(values, &keys::LIMITS_CONNECTIONS),
        request_bytes: size(values, &keys::LIMITS_REQUEST_BYTES),
        request_elements: size(values, &keys::LIMITS_REQUEST_ELEMENTS),
        relayed_bulk_bytes: size(values, &keys::LIMITS_RELAYED_BULK_BYTES),
        key_bytes: size(values, &keys::LIMITS_KEY_BYTES),
        pipeline_depth: size(values, &keys::LIMITS_PIPELINE_DEPTH),
        buffer_bytes: size(values, &keys::LIMITS_BUFFER_BYTES),
        output_buffer_bytes: size(values, &keys::LIMITS_OUTPUT_BUFFER_BYTES),
        unread_bytes: size(values, &keys::LIMITS_UNREAD_BYTES),
        unread_bytes_per_connection: size(values, &keys::LIMITS_UNREAD_BYTES_PER_CONNECTION),
        idle_timeout: duration_or_none(values, &keys::LIMITS_IDLE_TIMEOUT_MS),
        unauthenticated_elements: size(values, &keys::LIMITS_UNAUTHENTICATED_ELEMENTS),
        unauthenticated_bulk_bytes: size(values, &keys::LIMITS_UNAUTHENTICATED_BULK_BYTES),
        reply_nesting: size(values, &keys::LIMITS_REPLY_NESTING),
        waiters: size(values, &keys::LIMITS_WAITERS),
        waiters_per_key: size(values, &keys::LIMITS_WAITERS_PER_KEY),
        session_locks: size(values, &keys::LIMITS_SESSION_LOCKS),
        session_locks_per_connection: size(values, &keys::LIMITS_SESSION_LOCKS_PER_CONNECTION),
        operations_per_primary: size(values, &keys::LIMITS_OPERATIONS_PER_PRIMARY),
    }
}

fn tcp(values: &mut Values) -> Tcp {
    let keepalive_idle = duration(values, &keys::TCP_KEEPALIVE_IDLE_MS);
    let keepalive_interval = duration(values, &keys::TCP_KEEPALIVE_INTERVAL_MS);
    let keepalive_probes = count(values, &keys::TCP_KEEPALIVE_PROBES);
    // With a user timeout, Linux closes a silent connection after that timeout and ignores the probe count.
    let keepalive_timeout = keepalive_idle + keepalive_interval * keepalive_probes;
    let otherwise = u64::try_from(keepalive_timeout.as_millis()).unwrap_or(u64::MAX);
    let user_timeout = Duration::from_millis(values.user_timeout(otherwise));
    if user_timeout > keepalive_timeout {
        let text =
            format!("{otherwise} ms applies instead: the keep-alive settings drop a silent peer after that time");
        values.warn(&keys::TCP_USER_TIMEOUT_MS, text);
    }
    let user_timeout = Some(user_timeout.min(keepalive_timeout)).filter(|timeout| !timeout.is_zero());
    Tcp { keepalive_idle, keepalive_interval, keepalive_probes, user_timeout }
}

/// Reads the `upstream` setting. Warns if that server is also a primary, since relayed commands could then overwrite
/// and delete locks.
fn upstream(values: &mut Values, primaries: &[PrimaryAddress]) -> Option<Upstream> {
    let upstream = values.upstream()?;
    if upstream.is_among(primaries) {
        values.warn(
            &keys::UPSTREAM,
            "is one of the primaries: any client that writes to it can overwrite and delete locks",
        );
    }
    Some(upstream)
}

/// Reads `node_timeout_ms` and `silence_timeout_ms`. If only one is given, the default of the other makes room for it.
fn timeouts(values: &mut Values) -> (Duration, Duration) {
    let (node_ms, silence_ms);
    if values.is_given(&keys::SILENCE_TIMEOUT_MS) {
        silence_ms = values.integer(&keys::SILENCE_TIMEOUT_MS);
        node_ms = values.integer_or(&keys::NODE_TIMEOUT_MS, NODE_TIMEOUT_MS_DEFAULT.min(silence_ms - 1));
    } else {
        node_ms = values.integer(&keys::NODE_TIMEOUT_MS);
        let default = if node_ms < SILENCE_TIMEOUT_MS_DEFAULT { SILENCE_TIMEOUT_MS_DEFAULT } else { 2 * node_ms };
        silence_ms = values.integer_or(&keys::SILENCE_TIMEOUT_MS, default);
    }
    (Duration::from_millis(node_ms), Duration::from_millis(silence_ms))
}

/// Returns the configuration key from which these primaries came.
fn primaries_key(primaries: &[PrimaryAddress]) -> &'static Key {
    if primaries.iter().any(|primary| primary.slot().is_some()) { &keys::CLUSTER } else { &keys::PRIMARIES }
}

/// Reads the quorum for the `total` primaries that `source` configures. Returns `None` if there are none, or after
/// reporting an invalid value.
fn quorum(values: &mut Values, total: usize, source: &Key) -> Option<Quorum> {
    let configured = values.quorum();
    let majority = Quorum::majority(total)?;
    let needed = configured.map_or(Ok(majority.needed()), usize::try_from);
    let Some(quorum) = needed.ok().and_then(|needed| Quorum::new(needed, total)) else {
        let configured = configured.unwrap_or_default();
        let right = format!("the majority, {}, to {total}", majority.needed());
        values.report(
            &keys::QUORUM,
            format!("{configured} of {total} primaries is not a valid quorum; expected: {right}"),
        );
        return None;
    };
    values.show(&keys::QUORUM, quorum.needed().to_string());
    if total == 1 {
        values.warn(source, "one primary gives no redundancy: when it is down, no lock can be taken; configure three");
    } else if total == 2 {
        values.warn(
            source,
            "two primaries give no redundancy: when either is down, no lock can be taken; configure three",
        );
    } else if total.is_multiple_of(2) {
        let spare = total - majority.needed();
        let fewer = total - 1;
        let text =
            format!("{total} primaries tolerate the loss of {spare}, and so do {fewer}; configure an odd number");
        values.warn(source, text);
    }
    Some(quorum)
}

/// Warns of addresses that other machines can reach without a password.
fn check_exposure(values: &mut Values, config: &Config) {
    let mut without_certificates = config.listen.iter().filter(|listen| !listen.requires_certificate());
    if let Some(text) = without_certificates.find_map(|listen| config.exposure_warning(&listen.address)) {
        values.warn(&keys::LISTEN, text);
    }
    if config.allow_anonymous && config.admin.as_ref().is_some_and(|address| !address.is_local()) {
        let text = "with auth.allow_anonymous, other machines see the names of locks and of clients there";
        values.warn(&keys::ADMIN_LISTEN, text);
    }
}

/// Reports an upstream on which a lock's shadow would have the same key as its record.
fn check_shadows(values: &mut Values, config: &Config) {
    let has_shadows = config.adopt.as_ref().is_some_and(|adopt| adopt.has_shadows);
    let is_primary = config.upstream.as_ref().is_some_and(|upstream| upstream.is_among(&config.primaries));
    if has_shadows && is_primary && config.key_prefix.is_empty() {
        values.report(
            &keys::UPSTREAM,
            "is one of the primaries, so an adopted lock and its shadow would be one key; use a server of its own, or set \
             `adopt_shadows: false`",
        );
    }
}

/// Reports servers whose address is one on which the proxy itself listens.
fn check_loops(values: &mut Values, config: &Config) {
    let is_own = |server: &&Endpoint| config.listen.iter().any(|listen| server.address.leads_to(&listen.address));
    if let Some(server) = config.upstream.iter().flat_map(Upstream::endpoints).find(is_own) {
        let text = format!("{} {}", server.address, Upstream::IS_THE_PROXY);
        // A socket from the service manager may replace the default address. The proxy checks again once it listens.
        if config.listens_by_default {
            values.warn(&keys::UPSTREAM, text);
        } else {
            values.report(&keys::UPSTREAM, text);
        }
    }
    // This is only a warning, because `run --primary` loads the same configuration and listens on no port.
    for primary in &config.primaries {
        let servers = match primary {
            PrimaryAddress::Server(server) => std::slice::from_ref(server),
            PrimaryAddress::Service { service, .. } => &service.sentinels,
            PrimaryAddress::Slot { cluster, .. } => &cluster.seeds,
        };
        if let Some(server) = servers.iter().find(is_own) {
            let text = "is also where this proxy listens; name another server, or change `listen`";
            return values.warn(primaries_key(&config.primaries), format!("{} {text}", server.address));
        }
    }
}

/// Reports errors and warnings for settings that conflict with each other, such as a `silence_timeout_ms` that is not
/// greater than `node_timeout_ms`.
fn check_pairs(values: &mut Values, config: &Config) {
    check_shadows(values, config);
    if config.second_password.is_some() && config.password.is_none() {
        values.report(&keys::AUTH_SECOND_PASSWORD, "requires auth.password; set that as well, or instead");
    }
    if config.listen.iter().any(|listen| listen.replicas) && matches!(config.upstream, None | Some(Upstream::Server(_)))
    {
        values.report(
            &keys::LISTEN,
            "has `replicas: true`, but replicas cannot be discovered; list all servers in `upstream`, or use sentinels",
        );
    }
    if let Some(adopt) = &config.adopt
        && config.primaries.is_empty()
        && values.problems.is_empty()
    {
        let key = if adopt.patterns().is_empty() { &keys::ADOPT_PENDING } else { &keys::ADOPT };
        values.report(
            key,
            format!(
                "takes locks from the primaries, but none is configured; set `primaries`, or remove `{}`",
                key.path
            ),
        );
    }
    if config.quarantine == Quarantine::Off && config.primaries.iter().any(|primary| !primary.sentinels().is_empty()) {
        values.warn(&keys::QUARANTINE, "is off, and a primary has sentinels: a failover can grant a lock twice");
    }
    if config.quarantine == Quarantine::Off && config.primaries.iter().any(|primary| primary.slot().is_some()) {
        values
            .report(&keys::QUARANTINE, "is off, but a cluster loses locks in every failover and resharding; remove it");
    }
    if config.silence_timeout <= config.node_timeout {
        pair_error(
            values,
            &keys::SILENCE_TIMEOUT_MS,
            "must be more than",
            &keys::NODE_TIMEOUT_MS,
            (config.silence_timeout.as_millis(), config.node_timeout.as_millis()),
        );
    }
    if config.fence_retention.as_millis() < u128::from(config.max_ttl.as_millis()) {
        pair_error(
            values,
            &keys::FENCE_RETENTION_MS,
            "must be at least",
            &keys::MAX_TTL_MS,
            (config.fence_retention.as_millis(), u128::from(config.max_ttl.as_millis())),
        );
    }
    if config.limits.output_buffer_bytes < config.limits.buffer_bytes {
        pair_error(
            values,
            &keys::LIMITS_OUTPUT_BUFFER_BYTES,
            "must be at least",
            &keys::LIMITS_BUFFER_BYTES,
            (config.limits.output_buffer_bytes, config.limits.buffer_bytes),
        );
    }
}

/// Reports that the setting `larger`, with the value `large`, is too small for the setting `smaller`, with the value
/// `small`. `rule` is the phrase for the message, such as "must be at least". The error is attributed to `larger` if
/// the user set it, and otherwise to `smaller`.
fn pair_error<N: std::fmt::Display>(
    values: &mut Values,
    larger: &Key,
    rule: &str,
    smaller: &Key,
    (large, small): (N, N),
) {
    let larger_path = larger.path;
    let smaller_path = smaller.path;
    if values.is_given(larger) {
        values.report(larger, format!("is {large}; it {rule} {smaller_path}, which is {small}"));
    } else {
        values.report(smaller, format!("is {small}; {larger_path}, which is {large}, {rule} it"));
    }
}

fn duration(values: &mut Values, key: &'static Typed<Integer>) -> Duration {
    Duration::from_millis(values.integer(key))
}

/// Reads the setting `key` as a duration in milliseconds. Returns `None` for 0, which disables the feature.
fn duration_or_none(values: &mut Values, key: &'static Typed<Integer>) -> Option<Duration> {
    Some(duration(values, key)).filter(|duration| !duration.is_zero())
}

/// Reads an integer setting as a `usize`. Every such setting's allowed range fits in 32 bits, so the conversion never
/// saturates.
fn size(values: &mut Values, key: &'static Typed<Integer>) -> usize {
    usize::try_from(values.integer(key)).unwrap_or(usize::MAX)
}

fn count(values: &mut Values, key: &'static Typed<Integer>) -> u32 {
    u32::try_from(values.integer(key)).unwrap_or(u32::MAX)
}

/// The keys whose values changed in a reload.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The configuration keys that changed in a reload and took effect immediately.
    pub now: Vec<&'static str>,
    /// The configuration keys that changed in a reload, but take effect only after a restart.
    pub at_restart: Vec<&'static str>,
}

/// Returns whether a reload can change the configuration key `key` without a restart.
fn is_live(key: &str) -> bool {
    match key {
        "max_ttl_ms" | "max_long_ttl_ms" | "max_wait_ms" | "rbreak" | "log.level" | "log.history" => true,
        // These size memory or configure connections at startup.
        "limits.operations_per_primary" | "limits.reply_nesting" => false,
        key => key.starts_with("limits.") || key.starts_with("auth."),
    }
}

impl Effective {
    /// Applies the values of `new` that can change while the proxy runs, and returns which keys changed.
    pub fn reload(&mut self, new: Self) -> Changes {
        let mut changes = Changes::default();
        let old = &self.config;
        let next = &new.config;
        // Passwords are updated first; any remaining difference needs a restart.
        let primaries = (renew(&of_primaries(old), &of_primaries(next)), old.primaries != next.primaries);
        let upstream = (renew(&upstream_passwords(old), &upstream_passwords(next)), old.upstream != next.upstream);
        // `fence_retention_ms` changes only at a restart, and must stay at least `max_ttl_ms`.
        let outlasts_fences = u128::from(next.max_ttl.as_millis()) > old.fence_retention.as_millis();
        let &Config { max_ttl, is_max_ttl_explicit, .. } = if outlasts_fences { old } else { next };
        let has_other_password = old.password != next.password;
        for (key, shown, location) in &mut self.shown {
            let Some((_, new_shown, new_location)) = new.shown.iter().find(|(other, ..)| other.path == key.path) else {
                continue;
            };
            let (now, later) = match key.path {
                "primaries" | "cluster" if key.path == primaries_key(&old.primaries).path => primaries,
                "upstream" => upstream,
                "users" => (old.users != next.users, false),
                "max_ttl_ms" if outlasts_fences => (false, true),
                "max_ttl_ms" if old.is_max_ttl_explicit != is_max_ttl_explicit => (true, false),
                "auth.password" => (has_other_password, false),
                "auth.second_password" => (old.second_password != next.second_password, false),
                path => (shown != new_shown && is_live(path), shown != new_shown && !is_live(path)),
            };
            if later {
                changes.at_restart.push(key.path);
            } else if now {
                changes.now.push(key.path);
                *shown = new_shown.clone();
                *location = new_location.clone();
            }
        }
        // A server that stays configured until a restart may still use a file that the new configuration does not name.
        self.config.password_files.retain(|file| file.strong_count() > 0);
        self.config.password_files.extend(new.config.password_files.iter().cloned());
        let Config {
            max_long_ttl,
            max_wait,
            users,
            password,
            second_password,
            allow_anonymous,
            rbreak,
            limits,
            log,
            ..
        } = new.config;
        self.config = Config {
            max_long_ttl,
            max_ttl,
            is_max_ttl_explicit,
            max_wait,
            users,
            password,
            second_password,
            allow_anonymous,
            rbreak,
            limits,
            log,
            ..self.config.clone()
        };
        changes
    }
}

/// Updates the password of each server that is in both lists, for connections opened from now on. Returns whether any
/// password changed.
fn renew(old: &[(String, &Secret)], new: &[(String, &Secret)]) -> bool {
    let mut renewed = false;
    for (name, secret) in old {
        if let Some((_, new)) = new.iter().find(|(other, _)| other == name) {
            renewed |= new != secret;
            // An equal password may now come from another file.
            secret.renew(new);
        }
    }
    renewed
}

/// Returns the password of each of the `servers` that has one, with an identifier made of its address and user, by
/// which a reload matches old and new passwords.
fn server_passwords(servers: &[Endpoint]) -> Vec<(String, &Secret)> {
    let named = |server: &Endpoint| format!("{} {}", server.address, server.user.as_deref().unwrap_or_default());
    servers.iter().filter_map(|server| Some((named(server), server.password.as_ref()?))).collect()
}

fn upstream_passwords(config: &Config) -> Vec<(String, &Secret)> {
    match &config.upstream {
        None => Vec::new(),
        Some(Upstream::Server(server)) => server_passwords(std::slice::from_ref(server)),
        Some(Upstream::Servers(servers)) => server_passwords(servers),
        Some(Upstream::Service(service)) => of_service(service),
    }
}

fn of_service(service: &SentinelService) -> Vec<(String, &Secret)> {
    let name = format!("{} {}", service.name, service.user.as_deref().unwrap_or_default());
    server_passwords(&service.sentinels).into_iter().chain(service.password.as_ref().map(|own| (name, own))).collect()
}

/// Returns the passwords of the primaries and their sentinels, each with an identifier by which a reload matches old
/// and new passwords. The identifier includes the primary's address, because services of different sentinels may have
/// the same name.
fn of_primaries(config: &Config) -> Vec<(String, &Secret)> {
    let passwords = config.primaries.iter().flat_map(|primary| {
        let passwords = match primary {
            PrimaryAddress::Server(server) => server_passwords(std::slice::from_ref(server)),
            PrimaryAddress::Service { service, .. } => of_service(service),
            PrimaryAddress::Slot { cluster, .. } => server_passwords(&cluster.seeds),
        };
        passwords.into_iter().map(move |(key, password)| (format!("{primary} {key}"), password))
    });
    passwords.collect()
}

#[cfg(test)]
mod tests;
