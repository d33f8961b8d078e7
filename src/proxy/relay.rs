//! Connections to the upstream.
//!
//! Transactions, subscriptions, the selected database and blocked commands are per-connection state, so each client
//! gets a dedicated raw connection, opened on first use ([`Upstreams::open`]). With `upstream_sharing` on, plain
//! commands (one reply, no connection state, no blocking) of many clients are multiplexed over shared connections
//! ([`Upstreams::share`], `shared`), and any other command moves its client to a dedicated connection. Both kinds are a
//! [`Line`], and [`Lines`] chooses between them.
//!
//! The password in the upstream's address is the proxy's own. It is withheld from the connections of clients for which
//! the proxy does not vouch ([`ConfiguredPassword`]), so that the upstream authenticates them.
//!
//! This module opens connections and runs health checks, so that it is known without an open connection whether the
//! upstream is reachable and whether it requires a password. One client's traffic is handled in `client`.
//!
//! If several servers are configured, the upstream is the one with the replication role of primary (`selection`). After
//! a failover, clients of the previous upstream are disconnected so that they reconnect ([`Attachment`]).

pub(crate) mod client;
mod cluster;
mod dial;
mod hang;
mod known_login;
mod line;
mod replicas;
mod selection;
mod sharing;
mod status;

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::Mutex;
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::Coordinator;
use redlock_locks::entropy::{Entropy, SystemEntropy};
use redlock_metrics::counters::Counters;
use redlock_net::Conversation;
use redlock_net::sentinel::FailureLog;
use tokio::io::Interest;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

pub use self::cluster::ClusterCheck;
use self::dial::Dialled;
pub use self::dial::{ConfiguredPassword, ConnectOptions, Credentials, OpenError, Opened, implies_authenticated};
use self::hang::HangCheck;
pub(crate) use self::known_login::KnownLogin;
pub use self::line::{Line, LineChoice, LinePlan, Lines, NextRequest, Opening, ReplyBacklog};
use self::replicas::ReadServers;
pub use self::selection::Attachment;
use self::selection::{Attachments, Chosen, ChosenServer, Role, UpstreamWrites};
pub use self::sharing::connection::ConnectionShare;
pub use self::sharing::monitors::MonitorFilter;
use self::sharing::moves::Moves;
use self::sharing::pools::Pools;
use self::sharing::reserve::{Login, Logins};
pub use self::status::UpstreamStatus;
use crate::config::{Address, Config, Endpoint, Privileges, Tcp, Upstream, UpstreamDown, UpstreamSharing};
use crate::drain::Drain;
use crate::limits::{
    LEFTOVER_BYTES, SHARED_NESTING, UPSTREAM_CHECK_INTERVAL, UPSTREAM_CHECK_MIN_INTERVAL, UPSTREAM_ROLE_CHECK_INTERVAL,
};
use crate::local::{Authenticator, UpstreamState};

/// Why ordinary commands would get `NOAUTH`.
pub(crate) const LACKS_PASSWORD: &str = "the upstream requires a password, and with `users` or `auth.password` the clients' own \
    is not relayed: add it to `upstream`, and restart the proxies one by one";

/// Why adopted locks may depend on the upstream.
pub(crate) const UPSTREAM_CHECKS_PASSWORDS: &str = "if the upstream checks the clients' passwords, adopted locks cannot be \
    renewed while it is down: set `auth.password` or `users`, and add its password to `upstream`";

/// Connection factory and health state for the upstream, shared by all sessions.
#[derive(Debug)]
pub struct Upstreams {
    upstream: Upstream,
    has_password: bool,
    /// Whether any configuration since the start has left authentication to the upstream. Health checks then also ask
    /// without the configured password. Otherwise they do not, since the server would count each refusal as an error.
    has_untrusted_clients: AtomicBool,
    known_login: KnownLogin,
    /// When the last probe for new clients began. It is locked while one is in flight.
    last_auth_probe: tokio::sync::Mutex<Option<Instant>>,
    chosen: watch::Sender<Chosen>,
    attachments: Arc<Attachments>,
    /// Whether clients share upstream connections for commands that have one reply, never block and leave no connection
    /// state.
    is_sharing: bool,
    pools: Pools,
    logins: Logins,
    moves: Moves,
    /// A mutex that is held while the proxy checks whether the upstream server has restarted. New connections to that
    /// server wait for the result.
    restart_check: tokio::sync::Mutex<()>,
    /// The upstream's replicas, over which read-only clients are balanced round-robin. `None` unless this connection
    /// factory serves a listener with `replicas: true`.
    replicas: Option<ReadServers>,
    learned: LearnedCommands,
    tcp: Tcp,
    /// Timeout for establishing a connection.
    connect_timeout: Duration,
    /// Timeout for requests that the proxy sends on its own behalf.
    answer_timeout: Duration,
    /// Interval between health checks that determine which of the upstream's servers is currently the replication
    /// primary.
    probe_interval: Duration,
    when_down: UpstreamDown,
    reply_nesting: usize,
    health: UpstreamHealth,
    /// Whether the proxy answers `AUTH`, and has not yet warned that it lacks the upstream's password.
    needs_own_password: AtomicBool,
    /// Warns if the upstream is in cluster mode, where clients would take their locks on the nodes directly and bypass
    /// the proxy. `None` if `adopt` is not configured.
    cluster_check: Option<ClusterCheck>,
    /// `None` unless keys are adopted and `upstream_down` is `ping`.
    hang_check: Option<HangCheck>,
    /// Whether keys are adopted without shadows, so that their locks go on without the upstream.
    has_unshadowed_keys: bool,
    /// Whether keys are adopted, `AUTH` is relayed, and the proxy has not yet warned of that.
    relays_holders_passwords: AtomicBool,
    own_addresses: OnceLock<Vec<Address>>,
    sentinel_failures: FailureLog,
    clock: Clock,
    entropy: Arc<dyn Entropy>,
    counters: Arc<Counters>,
}

impl Upstreams {
    /// Creates the connection factory for the configured upstream server. Returns `None` if no upstream is configured.
    pub fn new(config: &Config, counters: &Arc<Counters>) -> Option<Self> {
        let upstream = config.upstream.clone()?;
        let pools = Pools::new(counters);
        pools.unread.set_limits(&config.limits);
        Some(Self {
            chosen: Chosen::new(&upstream),
            has_password: Privileges::of_upstream(&upstream).has_password,
            has_untrusted_clients: (!config.all_users().are_trusted()).into(),
            known_login: KnownLogin::default(),
            last_auth_probe: tokio::sync::Mutex::default(),
            upstream,
            attachments: Arc::default(),
            is_sharing: config.upstream_sharing == UpstreamSharing::On,
            pools,
            logins: Logins::default(),
            moves: Moves::default(),
            restart_check: ().into(),
            replicas: None,
            learned: LearnedCommands::default(),
            tcp: config.tcp,
            connect_timeout: config.upstream_connect_timeout,
            answer_timeout: config.connect_timeout,
            probe_interval: config.probe_interval,
            when_down: config.upstream_down,
            reply_nesting: config.limits.reply_nesting,
            health: UpstreamHealth::default(),
            needs_own_password: config.answers_auth().into(),
            hang_check: (config.adopt.is_some() && config.upstream_down.answers_ping()).then(HangCheck::default),
            has_unshadowed_keys: config.adopt.as_ref().is_some_and(|adopt| !adopt.has_shadows),
            relays_holders_passwords: (config.adopt.is_some() && !config.answers_auth()).into(),
            own_addresses: OnceLock::new(),
            sentinel_failures: FailureLog::default(),
            clock: Clock::System,
            entropy: Arc::new(SystemEntropy),
            cluster_check: config.adopt.clone().map(|adopt| ClusterCheck::new(adopt, Arc::clone(counters))),
            counters: Arc::clone(counters),
        })
    }

    /// Uses the clock and the randomness of `coordinator`.
    #[must_use]
    pub fn beside(self, coordinator: &Coordinator) -> Self {
        Self { clock: coordinator.clock(), entropy: Arc::clone(coordinator.entropy()), ..self }
    }

    /// Makes new connections go to the upstream's replicas, for reads. This turns connection sharing off, so that each
    /// client stays with one replica.
    #[must_use]
    pub fn to_replicas(self) -> Self {
        Self { replicas: Some(ReadServers::default()), is_sharing: false, hang_check: None, ..self }
    }

    /// Opens a connection to the current upstream and performs the handshake that `options` describe.
    ///
    /// Only connecting has a timeout. A server that accepts but does not reply counts as slow, not as down, and is
    /// waited for as long as the client waits. If `options.probe` is set, as it is for lock commands, which must not
    /// depend on the upstream, the handshake has a timeout too.
    pub async fn open(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let dialled = self.dial_or_borrow(&options);
        let opened = if !options.probe {
            dialled.await
        } else if let Some(error) = self.recent_failure() {
            return Err(error);
        } else {
            timeout(self.answer_timeout, dialled).await.unwrap_or_else(|_| Err(self.timeout_error()))
        };
        let is_withheld = options.configured_password == ConfiguredPassword::Withheld;
        let is_anonymous = options.credentials.0.is_empty() && (is_withheld || !self.has_password);
        match &opened {
            Ok(opened) => {
                self.counters.relay_connections.increment();
                self.counters.relay_fences.add(u64::from(options.probe));
                // Success with a password does not show that the server accepts clients without one.
                if opened.is_authenticated && is_anonymous {
                    self.health.set_auth_requirement(AuthRequirement::NoPassword);
                }
            }
            // The configured database cannot be selected before the client's `AUTH`. The server is healthy.
            Err(error) if is_withheld && error.requires_password() => {
                self.health.set_auth_requirement(AuthRequirement::Password);
            }
            Err(error) if error.needs_named_user() => {}
            Err(error) => {
                self.counters.relay_connect_failures.increment();
                // A client's outdated password does not make the server unhealthy.
                if !error.refuses_password() || options.credentials.0.is_empty() {
                    self.health.record_failure(error);
                    self.health.request_check();
                }
                tracing::debug!(%error, "cannot connect to the upstream");
            }
        }
        opened
    }

    /// Opens a new connection or, if the server now refuses the client's password, borrows a spare connection that was
    /// authenticated with it earlier.
    async fn dial_or_borrow(&self, options: &ConnectOptions) -> Result<Opened, OpenError> {
        drop(self.restart_check.lock().await);
        let (generation, endpoint) = self.server().await?;
        let login = self.logins.find(&options.credentials);
        let spare = match &login {
            Some(login) if login.is_refused() => login.take_spare(Duration::ZERO).await,
            _ => None,
        };
        let spare = match spare {
            Some(spare) => spare,
            None => match (self.dial(generation, &endpoint, options, login.as_deref()).await, &login) {
                (Err(error), Some(login)) if error.refuses_password() => {
                    login.take_spare(self.connect_timeout).await.ok_or(error)?
                }
                (opened, _) => return opened,
            },
        };
        let Dialled { server, is_authenticated, .. } =
            dial::set_up(spare.server, &endpoint, Some(&spare.options), options).await?;
        Ok(Opened {
            line: Line::Dedicated(server.transport),
            is_authenticated,
            attachment: spare.attachment,
            handshake_permit: None,
        })
    }

    async fn dial(
        &self,
        generation: u64,
        endpoint: &Endpoint,
        options: &ConnectOptions,
        login: Option<&Login>,
    ) -> Result<Opened, OpenError> {
        let mut server = dial::reach(endpoint, &self.tcp, self.connect_timeout, self.reply_nesting).await?;
        self.require_checks(&mut server, endpoint).await?;
        // Query the run ID before the client's AUTH if possible. Otherwise a denied INFO would appear in the ACL LOG
        // under the client's user.
        let mut run = match self.logins.find(&Credentials::default()).filter(|_| endpoint.password.is_none()) {
            Some(anonymous) => self.query_run_id(&mut server, endpoint, &anonymous).await?,
            None => None,
        };
        let Dialled { mut server, is_authenticated, has_answered } =
            dial::set_up(server, endpoint, None, options).await?;
        if has_answered {
            self.health.record_success();
        }
        if let Some(login) = login {
            login.mark_accepted();
            // A login without credentials also stands for the proxy's own user, whose rights this client lacks.
            let is_stranger =
                options.configured_password == ConfiguredPassword::Withheld && login.credentials.0.is_empty();
            if run.is_none() && !is_stranger {
                run = self.query_run_id(&mut server, endpoint, login).await?;
            }
        }
        let generation = run.map_or(generation, |run| self.record_run_id(generation, run));
        Ok(Opened {
            line: Line::Dedicated(server.transport),
            is_authenticated,
            attachment: self.attachments.attach(generation),
            handshake_permit: None,
        })
    }

    /// Fails if the server is relied on to check logins, and would not.
    async fn require_checks(&self, server: &mut Conversation, endpoint: &Endpoint) -> Result<(), OpenError> {
        let is_relied_on = endpoint.password.is_some() || self.has_untrusted_clients.load(Ordering::Relaxed);
        if is_relied_on { dial::require_checks(server, endpoint).await } else { Ok(()) }
    }

    pub(crate) fn known_login(&self) -> &KnownLogin {
        &self.known_login
    }

    /// Returns whether `credentials` are empty and the upstream is known to require a password.
    fn needs_password_for(&self, credentials: &Credentials) -> bool {
        credentials.0.is_empty() && self.auth_requirement().needs_password()
    }

    /// Applies a reloaded configuration.
    pub fn reconfigure(&self, config: &Config) {
        self.pools.unread.set_limits(&config.limits);
        self.needs_own_password.store(config.answers_auth(), Ordering::Relaxed);
        if !config.all_users().are_trusted() && !self.has_untrusted_clients.swap(true, Ordering::Relaxed) {
            self.health.request_check();
        }
    }

    /// Returns whether any of the upstream's servers has a password in its address.
    pub fn has_password(&self) -> bool {
        self.has_password
    }

    /// Updates [`Self::auth_requirement`] with a probe that begins after this call, unless the upstream does not answer
    /// in time. Concurrent callers share a probe, so a crowd of new clients needs only one connection at a time.
    pub async fn refresh_auth_requirement(&self) {
        let called_at = Instant::now();
        let refresh = async {
            let mut last_probe = self.last_auth_probe.lock().await;
            if last_probe.is_some_and(|began_at| began_at > called_at) || self.recent_failure().is_some() {
                return;
            }
            let began_at = Instant::now();
            if let Ok(auth) = self.probe_anonymously().await {
                self.health.set_auth_requirement(auth);
            }
            *last_probe = Some(began_at);
        };
        let _ = timeout(self.answer_timeout, refresh).await;
    }

    /// A password protects the replicas only if all of them require it, since a client may reach any.
    async fn probe_anonymously(&self) -> Result<AuthRequirement, OpenError> {
        let (_, chosen) = self.chosen_server().await?;
        let replicas = self.replicas.as_ref().map_or_default(ReadServers::all);
        for server in replicas.iter().filter(|replica| **replica != chosen).chain([&chosen]) {
            let mut conversation = dial::reach(server, &self.tcp, self.connect_timeout, self.reply_nesting).await?;
            let requirement = dial::anonymous_requirement(&mut conversation, server).await?;
            if requirement != AuthRequirement::Password {
                return Ok(requirement);
            }
        }
        Ok(AuthRequirement::Password)
    }

    /// Asks the upstream whether it requires a password that its address does not have.
    pub async fn lacks_password(&self) -> bool {
        let (_, check) = self.find().await;
        check.map_or_else(|error| error.requires_password(), |check| check.auth == AuthRequirement::Password)
    }

    /// Returns the cache of which commands are safe on a shared connection. It holds what the upstream's `COMMAND INFO`
    /// reported about commands that the proxy does not know.
    pub fn learned(&self) -> &LearnedCommands {
        &self.learned
    }

    /// Returns the check that warns if the upstream is in cluster mode, or `None` if `adopt` is not configured.
    pub fn cluster_check(&self) -> Option<&ClusterCheck> {
        self.cluster_check.as_ref()
    }

    /// Whether the proxy answers `INFO` while the upstream is unreachable.
    pub(crate) fn stands_in_for_info(&self) -> bool {
        self.has_unshadowed_keys && self.when_down.answers_ping()
    }

    pub(crate) fn has_adopted_keys(&self) -> bool {
        self.cluster_check.is_some()
    }

    /// Returns the database of a client that has selected none.
    pub(crate) fn default_database(&self) -> u32 {
        self.chosen.borrow().server().map_or(0, |server| server.database)
    }

    /// Sets the addresses on which the proxy listens, which are never its upstream.
    pub fn set_own_addresses(&self, addresses: &[Address]) {
        self.own_addresses.get_or_init(|| addresses.to_vec());
    }

    /// Maximum nesting depth of aggregates in a reply.
    pub fn reply_nesting(&self) -> usize {
        if self.is_sharing { SHARED_NESTING } else { self.reply_nesting }
    }

    /// Returns the upstream's generation, and the server to connect to. Replicas take turns.
    async fn server(&self) -> Result<(u64, Arc<Endpoint>), OpenError> {
        let (generation, chosen) = self.chosen_server().await?;
        Ok((generation, self.replicas.as_ref().and_then(ReadServers::next).unwrap_or(chosen)))
    }

    /// Returns the upstream's generation, and the server that the health checks have selected.
    ///
    /// Waits for up to `connect_timeout` if no server has been selected yet, or a failover has just been
    /// announced.
    async fn chosen_server(&self) -> Result<(u64, Arc<Endpoint>), OpenError> {
        let mut chosen = self.chosen.subscribe();
        let settled =
            chosen.wait_for(|chosen| !chosen.is_outdated && !matches!(chosen.server, ChosenServer::Undetermined));
        // The channel cannot close: `self` owns the sender.
        let chosen = timeout(self.connect_timeout, settled).await.ok().and_then(Result::ok);
        match chosen.as_deref() {
            Some(Chosen { generation, server: ChosenServer::Is(server), .. }) => Ok((*generation, Arc::clone(server))),
            Some(Chosen { server: ChosenServer::Missing(error), .. }) => Err(error.clone()),
            _ => Err(OpenError::missing("no primary", ["no server has answered yet".to_owned()])),
        }
    }

    /// Returns whether the upstream is whichever of several servers is currently the replication primary. If so, a
    /// `READONLY` error means that the server has been demoted, and clients that reconnect reach its successor.
    pub fn follows_primary(&self) -> bool {
        !matches!(self.upstream, Upstream::Server(_)) && self.replicas.is_none()
    }

    /// Returns the commands that restore the configured credentials and database after a `RESET`.
    pub fn setup_commands(&self, password: ConfiguredPassword) -> Vec<Vec<Vec<u8>>> {
        self.chosen.borrow().server().map_or_default(|server| dial::setup_commands(server, password))
    }

    /// Returns the time by which the upstream must answer a query that the proxy sends now, such as the authentication
    /// check before a lock command.
    pub fn answer_deadline(&self) -> Instant {
        Instant::now() + self.answer_timeout
    }

    /// Returns the error for an upstream that has not answered one of the proxy's own queries within the timeout.
    pub fn timeout_error(&self) -> OpenError {
        OpenError::timed_out(self.address(), self.answer_timeout).fail_fast()
    }

    /// Returns the last error if the upstream recently timed out or turned a connection away, so that lock commands can
    /// fail fast instead of trying again.
    pub fn recent_failure(&self) -> Option<OpenError> {
        self.health
            .failure_within(UPSTREAM_CHECK_INTERVAL + UPSTREAM_CHECK_MIN_INTERVAL + self.answer_timeout)
            .map(OpenError::fail_fast)
    }

    /// Returns the error for an upstream that closes a connection before its first reply.
    pub fn closed_error(&self) -> OpenError {
        OpenError::missing(&self.address(), ["connection closed".to_owned()])
    }

    fn address(&self) -> String {
        self.chosen.borrow().server().map_or_else(|| "no primary".to_owned(), |server| server.address.to_string())
    }

    /// Returns the configured handling of a command for the upstream while that is unreachable: close the client's
    /// connection, or reply with an error.
    pub fn when_down(&self) -> UpstreamDown {
        self.when_down
    }

    /// Returns the upstream's last known state.
    pub fn state(&self) -> UpstreamState {
        self.health.state()
    }

    /// Returns whether the upstream requires a password of a client that has sent none, as last observed.
    pub fn auth_requirement(&self) -> AuthRequirement {
        self.health.auth_requirement()
    }

    /// Returns whether the upstream is known to accept clients without a password. If so, lock commands skip the
    /// authentication check.
    pub fn accepts_unauthenticated(&self) -> bool {
        self.health.accepts_unauthenticated()
    }

    /// Records whether the upstream served or refused an unauthenticated connection.
    pub fn set_auth_requirement(&self, auth: AuthRequirement) {
        self.health.set_auth_requirement(auth);
    }

    /// Records that a connection was lost, which triggers a health check.
    pub fn on_connection_lost(&self) {
        self.health.request_check();
    }

    /// Background task that selects the upstream server and checks its health until the drain begins.
    ///
    /// A check runs at startup, after a lost connection or a refused write, when a sentinel announces a failover, and
    /// periodically.
    pub async fn run_health_checks(self: Arc<Self>, drain: Drain) {
        let mut drained = std::pin::pin!(drain.begun());
        let mut logged = None;
        let announced = Notify::new();
        let mut sentinel_events = std::pin::pin!(self.watch_sentinels(&announced));
        let mut watching = Box::pin(self.watch_for_restarts());
        loop {
            let check = async {
                let interval = self.check_health(&mut logged).await;
                self.pools.prune();
                tokio::select! {
                    biased;
                    () = self.wait_for_check_trigger() => {}
                    () = sleep(interval) => {}
                }
            };
            tokio::select! {
                biased;
                () = &mut drained => return self.chosen.send_modify(|chosen| chosen.is_outdated = false),
                () = &mut sentinel_events => {}
                () = &mut watching => {}
                // Restart the check: one that is in flight may have queried the sentinels before the failover.
                () = announced.notified() => self.chosen.send_modify(|chosen| chosen.is_outdated = true),
                () = check => {}
            }
        }
    }

    /// Waits until another health check is needed: a connection to the upstream has failed or closed, or a write was
    /// refused with `READONLY`. Always waits for at least `UPSTREAM_CHECK_MIN_INTERVAL`.
    async fn wait_for_check_trigger(&self) {
        sleep(UPSTREAM_CHECK_MIN_INTERVAL).await;
        tokio::select! {
            biased;
            () = self.health.check_requested() => {}
            () = self.attachments.check_requested() => {}
            () = self.wait_for_disconnect() => {}
        }
    }

    /// Holds an idle connection to a healthy server, and returns when it is closed or cannot be opened. Without
    /// clients, nothing else would detect a failure before the next periodic check.
    async fn wait_for_disconnect(&self) {
        let server = match &self.upstream {
            Upstream::Server(server) if self.state() != UpstreamState::Down && !self.is_sharing => server,
            // In these cases the server is already checked frequently, or watched for restarts.
            _ => return pending().await,
        };
        let Ok(mut idle) = self.connect(server).await else { return };
        // Dragonfly accepts a connection only once data arrives (`TCP_DEFER_ACCEPT`). If it died before that, the
        // kernel would drop the connection without a reset.
        let mut is_open = self.with_answer_timeout(server, dial::auth_requirement(&mut idle, server)).await.is_ok();
        while is_open {
            // The socket can still be marked readable from the last reply. EOF, an error and data all end the wait.
            is_open = idle.transport.ready(Interest::READABLE).await.is_ok()
                && idle.read(LEFTOVER_BYTES).is_ok_and(|has_data| !has_data);
        }
    }

    /// Runs one health check of the upstream, and makes clients that are connected to a former upstream server
    /// reconnect. Returns the delay until the next periodic check. Logs the upstream's state only if it differs from
    /// `logged`, the state logged last.
    async fn check_health(&self, logged: &mut Option<UpstreamState>) -> Duration {
        let began = Instant::now();
        let (server, check) = self.find().await;
        self.check_for_hang(check.as_ref().err(), began);
        self.set_server(server, check.as_ref().err());
        let check = match check {
            Ok(check) => check,
            Err(error) => {
                self.health.record_failure(&error);
                self.health.set_auth_requirement(error.anonymous);
                if logged.replace(UpstreamState::Down) != Some(UpstreamState::Down) {
                    let is_plain = self.chosen.borrow().server().is_none_or(|server| server.tls.is_none());
                    let hint = error.plain_hint.filter(|_| is_plain);
                    let state = match (error.is_rejection(), self.chosen.borrow().server()) {
                        (true, _) => "refuses the proxy's connections",
                        (false, None) => "has no usable server",
                        (false, Some(_)) => "is unreachable",
                    };
                    tracing::warn!(%error, hint, "the upstream {state}");
                }
                return UPSTREAM_CHECK_INTERVAL.min(self.probe_interval);
            }
        };
        // In this order, or another thread could take the previous server's lack of a password as confirmed.
        self.health.set_auth_requirement(check.anonymous);
        self.health.record_success();
        if check.auth == AuthRequirement::Password && self.needs_own_password.swap(false, Ordering::Relaxed) {
            tracing::warn!("{LACKS_PASSWORD}");
        }
        if check.anonymous.needs_password() && self.relays_holders_passwords.swap(false, Ordering::Relaxed) {
            tracing::warn!("{UPSTREAM_CHECKS_PASSWORDS}");
        }
        let is_replica = matches!(check.role, Ok(Role::Replica { .. }));
        self.health.set_replica(is_replica);
        let state = if is_replica { UpstreamState::Replica } else { UpstreamState::Up };
        let chosen = self.chosen.borrow().clone();
        let address = chosen.server().map_or_default(|server| server.address.to_string());
        match logged.replace(state) {
            previous if previous == Some(state) => {}
            _ if self.replicas.is_some() => tracing::info!(%address, is_replica, "a server for reads is available"),
            _ if state == UpstreamState::Replica => {
                tracing::warn!(%address, "the upstream is a replica and refuses writes");
            }
            _ => tracing::info!(%address, "the upstream is reachable"),
        }
        let writes = match check.role {
            Ok(Role::Primary { .. }) => UpstreamWrites::Accepted,
            _ => UpstreamWrites::Unconfirmed,
        };
        self.attachments.retire(chosen.generation, writes);
        let is_settled = matches!(self.upstream, Upstream::Server(_)) && state == UpstreamState::Up;
        if self.hang_check.is_some() {
            UPSTREAM_CHECK_INTERVAL.min(self.probe_interval)
        } else if is_settled {
            UPSTREAM_ROLE_CHECK_INTERVAL
        } else {
            self.probe_interval
        }
    }

    /// Makes `server` the upstream or, if it is `None`, records `error` as the reason why there is none.
    fn set_server(&self, server: Option<Arc<Endpoint>>, error: Option<&OpenError>) {
        let next = match (server, error) {
            (Some(server), _) => ChosenServer::Is(server),
            (None, Some(error)) => ChosenServer::Missing(error.clone()),
            (None, None) => return,
        };
        let mut change = None;
        self.chosen.send_modify(|chosen| {
            let previous = chosen.server().cloned();
            if chosen.replace(next) {
                change = previous.map(|previous| (previous, chosen.clone()));
            }
        });
        if let Some((previous, chosen)) = change {
            let clients = self.attachments.retire(chosen.generation, UpstreamWrites::Unconfirmed);
            let previous = &previous.address;
            if let Some(server) = chosen.server() {
                tracing::warn!(former = %previous, address = %server.address, clients, "the upstream has moved to another server");
            } else {
                tracing::warn!(former = %previous, clients, "the previous upstream is no longer a primary");
            }
        }
    }
}

impl Authenticator for Upstreams {
    fn why_clients_are_unverified(&self) -> Option<String> {
        let last_error = self.health.last_error.lock();
        match (self.auth_requirement(), &*last_error) {
            (AuthRequirement::NoPassword, _) | (AuthRequirement::Password | AuthRequirement::NamedUser, None) => None,
            // A client brings the password that the health check lacks.
            (_, Some(error)) => (!error.requires_password()).then(|| error.text()),
            (AuthRequirement::Unknown, None) => Some("it has not answered yet".to_owned()),
        }
    }
}

/// Whether the upstream requires clients to authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthRequirement {
    /// The proxy has not yet observed whether the upstream requires a password.
    Unknown,
    /// The upstream serves clients that have not authenticated.
    NoPassword,
    /// The upstream requires a password: it refuses clients that have not authenticated.
    Password,
    /// The upstream's `default` user needs no password, but may run neither `ECHO` nor `GET`. Clients must log in as
    /// another user.
    NamedUser,
}

impl AuthRequirement {
    /// Returns whether the upstream is known to refuse clients that have sent no password.
    pub fn needs_password(self) -> bool {
        matches!(self, Self::Password | Self::NamedUser)
    }
}

#[derive(Debug, Default)]
struct UpstreamHealth {
    is_up: AtomicBool,
    /// Whether what is known about the upstream's password requirement is current. Set when the server replies, and
    /// cleared when a connection fails or is lost, since the server may then have been replaced or reconfigured.
    is_confirmed: AtomicBool,
    /// Notified to trigger a health check when a connection to the upstream fails or is lost. The notification is
    /// stored, since it may arrive during a health check, when no task is waiting.
    check_requested: Notify,
    is_replica: AtomicBool,
    auth: AtomicU8,
    /// Time and error of the last attempt to connect to the upstream that timed out or was turned away, as a retry
    /// probably would be.
    last_failure: Mutex<Option<(Instant, OpenError)>>,
    /// The error of the last attempt to connect to the upstream, unless the server has replied since.
    last_error: Mutex<Option<OpenError>>,
}

impl UpstreamHealth {
    /// Records that the server has replied.
    fn record_success(&self) {
        *self.last_failure.lock() = None;
        *self.last_error.lock() = None;
        self.is_up.store(true, Ordering::Relaxed);
        self.is_confirmed.store(true, Ordering::Release);
    }

    fn record_failure(&self, error: &OpenError) {
        if error.will_recur() {
            *self.last_failure.lock() = Some((Instant::now(), error.clone()));
        }
        if error.requires_password() {
            self.set_auth_requirement(AuthRequirement::Password);
        }
        *self.last_error.lock() = Some(error.clone());
        self.is_up.store(false, Ordering::Relaxed);
        self.is_confirmed.store(false, Ordering::Relaxed);
    }

    fn set_replica(&self, is_replica: bool) {
        self.is_replica.store(is_replica, Ordering::Relaxed);
    }

    /// Requests a health check. A closed or failed connection suggests that the server is down, but does not prove it.
    fn request_check(&self) {
        self.is_confirmed.store(false, Ordering::Relaxed);
        self.check_requested.notify_one();
    }

    /// Waits until a health check is requested with `request_check`. Returns immediately if a request is already
    /// pending.
    async fn check_requested(&self) {
        self.check_requested.notified().await;
    }

    /// Returns whether the server is known to accept clients without a password.
    fn accepts_unauthenticated(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire) && self.auth_requirement() == AuthRequirement::NoPassword
    }

    /// Returns the error of the last attempt to connect that timed out or was turned away, if that was less than
    /// `within` ago and the server has not replied since.
    fn failure_within(&self, within: Duration) -> Option<OpenError> {
        let last_failure = self.last_failure.lock();
        last_failure.as_ref().filter(|(at, _)| at.elapsed() < within).map(|(_, error)| error.clone())
    }

    fn state(&self) -> UpstreamState {
        match (self.is_up.load(Ordering::Relaxed), self.is_replica.load(Ordering::Relaxed)) {
            (true, false) => UpstreamState::Up,
            (true, true) => UpstreamState::Replica,
            (false, _) => UpstreamState::Down,
        }
    }

    fn auth_requirement(&self) -> AuthRequirement {
        match self.auth.load(Ordering::Relaxed) {
            0 => AuthRequirement::Unknown,
            1 => AuthRequirement::NoPassword,
            2 => AuthRequirement::Password,
            _ => AuthRequirement::NamedUser,
        }
    }

    fn set_auth_requirement(&self, auth: AuthRequirement) {
        let number = match auth {
            AuthRequirement::Unknown => return,
            AuthRequirement::NoPassword => 1,
            AuthRequirement::Password => 2,
            AuthRequirement::NamedUser => 3,
        };
        self.auth.store(number, Ordering::Relaxed);
    }
}

/// Maximum number of commands whose `COMMAND INFO` result is cached. Only commands that the proxy does not know are
/// cached, and no real server has this many of them.
const MAX_LEARNED: usize = 1_000;
/// ACL categories and command flags that keep a command off connections shared between clients: such a command affects
/// more than data, or may block. Module commands can block without declaring it.
const UNSHAREABLE: [&[u8]; 11] = [
    b"@admin",
    b"@blocking",
    b"@connection",
    b"@pubsub",
    b"@transaction",
    b"admin",
    b"blocking",
    b"module",
    b"no_multi",
    b"noscript",
    b"pubsub",
];

/// Cache of whether a command is plain (safe on a shared connection), keyed by lowercase name.
///
/// It is filled from the upstream's `COMMAND INFO` for commands that are not in the proxy's table: those of newer
/// servers, and renamed ones.
#[derive(Debug, Default)]
pub struct LearnedCommands(DashMap<Box<[u8]>, bool>);

impl LearnedCommands {
    /// Returns whether the command `name` is safe on a connection shared between clients, or `None` if the answer is
    /// not cached.
    pub fn is_plain(&self, name: &[u8]) -> Option<bool> {
        self.0.get(name).map(|is_plain| *is_plain)
    }

    /// Caches whether the command `name` is safe on a connection shared between clients, judging by `answer`, the
    /// upstream's reply to `COMMAND INFO name`.
    pub fn learn(&self, name: &[u8], answer: &[u8]) {
        if self.0.len() >= MAX_LEARNED {
            // Evict, so that made-up names cannot keep real commands out of the cache.
            self.0.clear();
        }
        self.0.insert(name.into(), describes_plain_command(answer));
    }
}

/// Returns whether a `COMMAND INFO` reply describes a non-blocking command on keys. Returns `false` if the reply lacks
/// the information.
fn describes_plain_command(answer: &[u8]) -> bool {
    // Each flag and category is on its own line, whether it is a simple string or a bulk string.
    let lines = || answer.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let words = || lines().map(|line| line.strip_prefix(b"+").unwrap_or(line));
    // The first integer is the arity, the second the position of the first key.
    let has_keys = lines().filter(|line| line.starts_with(b":")).nth(1).is_some_and(|first| first != b":0");
    has_keys && words().any(|word| word.starts_with(b"@")) && !words().any(|word| UNSHAREABLE.contains(&word))
}

#[cfg(test)]
mod tests;
