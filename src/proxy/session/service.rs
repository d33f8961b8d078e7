//! The state that all sessions share: the coordinator, the limits and the counters.

use std::net::IpAddr;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redlock_core::lock::{Moment, Resource};
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::{Coordinator, Grant};
use redlock_locks::set::Primaries;
use redlock_metrics::counters::Counters;
use redlock_metrics::latency::Latency;
use redlock_net::Peer;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::accept::ConnectionPermits;
use super::operators::{Details, Objections};
use crate::certificates::Certificates;
use crate::clients::{Client, Clients};
use crate::command::CommandLimits;
use crate::command::{CommandError, LockCommand};
use crate::config::{Address, Config, Limits, Listen, Tcp, Users};
use crate::drain::Drain;
use crate::interception::Interception;
use crate::limits::{DRAIN_CLOSING, DRAIN_IDLE_FRACTION, UNUSUAL_TTL_MS};
use crate::local::{ServerView, Snapshot};
use crate::relay::client::Unblocker;
use crate::relay::{AuthRequirement, Upstreams};
use crate::router::ProxyPassword;
use crate::telemetry::{DROPPED_LINES, may_log, text};

/// A session's handle to the proxy's shared state.
#[derive(Clone)]
pub struct Service {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) clock: Clock,
    pub(crate) counters: Arc<Counters>,
    pub(crate) clients: Arc<Clients>,
    /// Enforces the limit on connected clients: each client holds one permit.
    pub(crate) connection_permits: Arc<ConnectionPermits>,
    pub(crate) latency: Arc<Latency>,
    pub(crate) certificates: Certificates,
    pub(crate) drain: Drain,
    /// How long an idle client without pending replies stays connected once the drain has begun.
    pub(crate) drain_idle_timeout: Duration,
    /// How long even an active client may stay connected once the drain has begun.
    pub(crate) drain_deadline: Duration,
    pub(crate) limits: Limits,
    pub(super) command_limits: CommandLimits,
    pub(crate) tcp: Tcp,
    /// The upstream connections; `None` if the proxy serves only locks.
    pub(crate) upstreams: Option<Arc<Upstreams>>,
    /// The configured upstream, which also protects the locks on a listener that does not relay to it.
    main_upstreams: Option<Arc<Upstreams>>,
    /// The listeners that readiness describes. Only the admin server has them.
    pub(super) listeners: Arc<[Listen]>,
    pub(super) unblocker: Arc<Unblocker>,
    /// Number of clients that are to be disconnected for shutdown, but are still waiting for replies from the upstream.
    pub(super) unanswered: Arc<AtomicUsize>,
    pub(super) listing: Arc<Semaphore>,
    /// Whether the configuration allows `RBREAK`, the operator command that ends another client's lock.
    pub(super) rbreak: bool,
    /// See [`Config::lends_credentials`].
    pub(super) lends_credentials: bool,
    pub(super) log_once: Arc<LogOnce>,
    pub(crate) interception: Arc<dyn Interception>,
    pub(crate) objections: Arc<Objections>,
    pub(crate) details: Arc<Details>,
    /// The host's name and the first TCP port, by which people tell proxies apart.
    pub(crate) name: Arc<str>,
    /// The value of `--via` that leads to this proxy.
    pub(crate) via: Arc<str>,
    /// The users of the current configuration. Unlike other settings, they also change for open connections.
    pub(super) users: watch::Sender<Arc<Users>>,
    server_info: ServerInfo,
    primaries: Arc<dyn Fn() -> Snapshot + Send + Sync>,
    /// The connections to this proxy's configured primaries. `RLOCKS` scans them, and `RPRIMARIES APPLY` makes them the
    /// members. `None` if they have not been set.
    pub(super) applicable: Option<Arc<Primaries>>,
}

/// Facts about this process that INFO shows and that do not change.
#[derive(Debug, Clone)]
pub struct ServerInfo {
    /// When the proxy started.
    pub started: Moment,
    /// A random hex identifier, generated at each start.
    pub run_id: String,
    pub host_name: String,
    /// The first TCP port that is listened on; 0 when there is none.
    pub tcp_port: u16,
    /// Maximum number of concurrent clients, capped by the file descriptor limit.
    pub max_clients: usize,
    /// The process's file descriptor limit.
    pub descriptor_limit: u64,
}

/// What runs the clients' commands.
pub(crate) struct Backends {
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) upstreams: Option<Arc<Upstreams>>,
    pub(crate) interception: Arc<dyn Interception>,
}

impl Service {
    /// Creates the state that all sessions share. `primaries` returns a snapshot of the primaries' state.
    pub(crate) fn new(
        config: &Config,
        Backends { coordinator, upstreams, interception }: Backends,
        counters: Arc<Counters>,
        drain: Drain,
        server_info: ServerInfo,
        primaries: impl Fn() -> Snapshot + Send + Sync + 'static,
    ) -> Arc<Self> {
        let drain_idle_timeout = config.shutdown_grace / DRAIN_IDLE_FRACTION;
        let host = &server_info.host_name;
        let name = format!("{host}:{}", server_info.tcp_port);
        let clients = Clients::new();
        Arc::new(Self {
            interception,
            name: name.as_str().into(),
            via: via(config, host, server_info.tcp_port).into(),
            objections: Objections::new(&coordinator, name),
            details: Details::new(&coordinator),
            clock: coordinator.clock(),
            coordinator,
            counters,
            clients,
            connection_permits: Arc::new(ConnectionPermits::new(server_info.max_clients)),
            latency: Arc::new(Latency::new()),
            certificates: Certificates::new(config),
            drain,
            drain_idle_timeout,
            drain_deadline: config.shutdown_grace.saturating_sub(DRAIN_CLOSING.min(drain_idle_timeout)),
            limits: config.limits,
            command_limits: config.command_limits(),
            tcp: config.tcp,
            main_upstreams: upstreams.clone(),
            upstreams,
            listeners: Arc::default(),
            unblocker: Arc::default(),
            unanswered: Arc::default(),
            listing: Arc::new(Semaphore::new(1)),
            rbreak: config.rbreak,
            lends_credentials: config.lends_credentials(),
            log_once: Arc::default(),
            users: watch::Sender::new(Arc::new(config.all_users())),
            server_info,
            primaries: Arc::new(primaries),
            applicable: None,
        })
    }

    /// Returns a copy of this service with access to `primaries`, which `RPRIMARIES APPLY` and `RLOCKS` need.
    #[must_use]
    pub fn with_primaries(&self, primaries: Arc<Primaries>) -> Arc<Self> {
        Arc::new(Self { applicable: Some(primaries), ..self.clone() })
    }

    /// Returns the address and name of the client with the ID `number`. Returns `None` if no ID is given or that client
    /// is no longer connected.
    pub(super) fn client_name(&self, number: Option<u64>) -> Option<String> {
        self.clients.find(number?).map(|client| client.named())
    }

    /// Returns the number of clients that are to be disconnected for shutdown, but are still waiting for replies from
    /// the upstream.
    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }

    /// Returns a copy of this service for a listener with a different upstream, or none.
    pub fn with_upstreams(&self, upstreams: Option<Arc<Upstreams>>) -> Arc<Self> {
        Arc::new(Self { upstreams, ..self.clone() })
    }

    /// Returns a copy of this service for the admin server, which reports the proxy as ready if locks can be taken on
    /// any of its listeners.
    pub fn for_admin(&self, config: &Config) -> Arc<Self> {
        Arc::new(Self { listeners: config.listen.clone().into(), ..self.clone() })
    }

    /// Returns the upstream whose protection extends to this service's clients.
    pub(super) fn protecting_upstream(&self) -> Option<&Upstreams> {
        self.upstreams.as_deref().or(self.main_upstreams.as_deref())
    }

    /// Returns the users of the current configuration.
    pub(crate) fn current_users(&self) -> Arc<Users> {
        Arc::clone(&self.users.borrow())
    }

    /// Returns the upstream, if new clients can take locks only after it has authenticated them.
    fn authenticator(&self) -> Option<&Upstreams> {
        let upstreams = self.upstreams.as_deref()?;
        let users = self.users.borrow();
        let checks_passwords = users.proxy_password() == ProxyPassword::Required;
        let logs_clients_in = (users.are_trusted() && upstreams.has_password()) || upstreams.known_login().exists();
        let is_open = upstreams.auth_requirement() == AuthRequirement::NoPassword;
        let serves_locks_only =
            self.listeners.iter().any(|listen| listen.locks_only) && (users.are_trusted() || is_open);
        (!checks_passwords && !logs_clients_in && !serves_locks_only).then_some(upstreams)
    }

    /// Applies the reloadable settings, and returns the service for clients that connect from now on.
    pub fn reconfigured(&self, config: &Config, max_clients: usize) -> Arc<Self> {
        self.connection_permits.set_max(max_clients);
        self.coordinator.set_limits(&config.limits);
        self.coordinator.log_history(&config.log.history);
        if let Some(upstreams) = &self.upstreams {
            upstreams.reconfigure(config);
        }
        self.replace_users(config.all_users());
        Arc::new(Self {
            limits: config.limits,
            command_limits: config.command_limits(),
            interception: self.interception.with_limits(config.limits),
            rbreak: config.rbreak,
            lends_credentials: config.lends_credentials(),
            server_info: ServerInfo { max_clients, ..self.server_info.clone() },
            ..self.clone()
        })
    }

    /// Publishes reloaded users, and wakes all sessions so that idle ones apply them too.
    fn replace_users(&self, users: Users) {
        if self.users.borrow().are_configured() && !users.are_configured() {
            tracing::warn!("`users` is now empty: every client that can connect has every right");
        }
        self.users.send_replace(Arc::new(users));
        self.clients.wake_all();
    }

    /// Returns references to the proxy's counters, limits and other state at `now`, from which the reply to a command
    /// such as `INFO` is built.
    pub(crate) fn server_view(&self, now: Moment) -> ServerView<'_> {
        self.counters.log_lines_dropped.raise(DROPPED_LINES.value());
        ServerView {
            now,
            started: self.server_info.started,
            run_id: &self.server_info.run_id,
            process_id: std::process::id(),
            tcp_port: self.server_info.tcp_port,
            max_clients: self.server_info.max_clients,
            descriptor_limit: self.server_info.descriptor_limit,
            limits: &self.limits,
            counters: &self.counters,
            clients: &self.clients,
            latency: &self.latency,
            upstream: self.upstreams.as_ref().map(|upstreams| upstreams.state()),
            authenticator: self.authenticator().map(|upstreams| upstreams as _),
            primaries: &*self.primaries,
        }
    }
}

/// Returns the address of the first TCP listener, which has got `port`, or else that of a Unix socket.
fn via(config: &Config, own_host: &str, port: u16) -> String {
    let tcp = config.listen.iter().find_map(|listen| {
        let Address::Tcp { host, .. } = &listen.address else { return None };
        let is_wildcard = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        let address = Address::Tcp { host: if is_wildcard { own_host } else { host }.to_owned(), port };
        Some(format!("{}{address}", if listen.tls.is_some() { "rediss://" } else { "" }))
    });
    tcp.or_else(|| Some(config.listen.first()?.address.to_string())).unwrap_or_default()
}

/// Tracks which warnings about clients' requests have been logged since the proxy started.
///
/// They concern requests that are served as sent but are probably unintended. Each kind is logged once, because an
/// application that sends such a request sends it often.
#[derive(Debug, Default)]
pub(super) struct LogOnce {
    short_ttl: AtomicBool,
    empty_name: AtomicBool,
    blocked_release: AtomicBool,
    /// When a client's TLS failure was last logged.
    tls: Mutex<Option<Instant>>,
    /// When a client was last logged as rejected at the connection limit.
    rejection: Mutex<Option<Instant>>,
    /// When a `NOPERM` error was last logged.
    no_permission: Mutex<Option<Instant>>,
    /// When a refusal by protected mode was last logged.
    denial: Mutex<Option<Instant>>,
}

impl Service {
    /// Counts a failed TLS handshake and logs the reason, at most once a second, since any peer can trigger it.
    pub(super) fn report_tls_failure(&self, peer: &str, reason: &str) {
        self.counters.tls_failures.increment();
        if may_log(&self.log_once.tls) {
            tracing::warn!(peer, reason, "a client is refused");
        }
    }

    /// Counts a client that is rejected at the connection limit, and logs it, at most once a second.
    pub(super) fn report_rejection(&self, peer: &Peer) {
        self.counters.rejected_connections.increment();
        self.counters.errors_limit.increment();
        if may_log(&self.log_once.rejection) {
            let limit = self.server_info.max_clients;
            tracing::warn!(%peer, limit, "a client is rejected: limits.connections is reached; this is logged at most once a second");
        }
    }

    /// Counts a client that protected mode refuses with `error`, and logs it, at most once a second.
    pub(super) fn report_denial(&self, client: &Client, error: &str) {
        self.counters.errors_auth.increment();
        if may_log(&self.log_once.denial) {
            tracing::warn!(client = client.named(), error, "a client is refused; this is logged at most once a second");
        }
    }

    /// Counts an error reply to `client`. If a missing right caused it, also logs it, at most once a second.
    pub(super) fn report_error(&self, client: &Client, error: &CommandError) {
        self.counters.count_error(error.kind());
        if let CommandError::NoPermission { user, action } = error
            && may_log(&self.log_once.no_permission)
        {
            tracing::warn!(user, client = client.named(), action, "NOPERM; this is logged at most once a second");
        }
    }
}

impl Service {
    /// Releases locks whose replies could not be written to the client.
    pub(super) fn withdraw_undelivered(&self, undelivered: impl IntoIterator<Item = Grant>) {
        for grant in undelivered {
            self.counters.rlock_abandoned.add(grant.resources().count() as u64);
            drop(grant);
        }
    }

    /// Records the latency of a granted lock, from reading the request (`read_at`) to writing the reply (`now`).
    /// Records nothing if the lock was not granted on the first attempt, or if `read_at` is `None`, as it is for a
    /// command that waited for an earlier one: only delays of the proxy and its primaries are measured.
    pub(super) fn record_latency(&self, grant: &Grant, read_at: Option<Moment>, now: Moment) {
        if let Some(read_at) = read_at.filter(|_| grant.is_first_attempt()) {
            self.latency.record(u64::try_from(now.since(read_at).as_micros()).unwrap_or(u64::MAX), now);
        }
    }
}

impl LogOnce {
    /// Warns that the release of `resource` has arrived behind a `WAIT` for it.
    #[cold]
    pub(super) fn blocked_release(&self, resource: &Resource, client: &Client) {
        if !self.blocked_release.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = text(resource.as_bytes()),
                client = client.named(),
                "a WAIT holds back the release of its own lock, and every other command of its connection: give each waiter a \
                 connection of its own, or use a client package; this is logged once"
            );
        }
    }

    /// Warns about an acquisition that is probably a mistake: a very short ttl or an empty lock name.
    pub(super) fn note(&self, command: &LockCommand, client: &Client) {
        let (ttl, resources) = match command {
            LockCommand::Rlock(command) => (command.ttl, slice::from_ref(&command.resource)),
            LockCommand::Rmlock(command) => (command.ttl, &*command.resources),
            _ => return,
        };
        let is_first = |logged: &AtomicBool| !logged.load(Ordering::Relaxed) && !logged.swap(true, Ordering::Relaxed);
        if ttl.as_millis() < UNUSUAL_TTL_MS && is_first(&self.short_ttl) {
            let key = resources.first().map_or_default(|resource| text(resource.as_bytes()));
            tracing::warn!(
                key,
                ttl_ms = ttl.as_millis(),
                client = client.named(),
                "a lock for less than {UNUSUAL_TTL_MS} ms: a ttl is in milliseconds; this is logged once"
            );
        }
        if resources.iter().any(|resource| resource.as_bytes().is_empty()) && is_first(&self.empty_name) {
            tracing::warn!(
                client = client.named(),
                "a lock with an empty name: is a variable unset? All such requests share one lock; this is logged once"
            );
        }
    }
}
