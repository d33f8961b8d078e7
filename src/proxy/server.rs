//! The proxy's lifecycle: binding, connecting to the primaries, accepting clients, reloading, and graceful shutdown.
//!
//! Fatal problems are detected first: an address that cannot be bound, or a system without a source of randomness. The
//! primaries need not be reachable. The proxy accepts clients once each link has made one connection attempt, and
//! replies `NOQUORUM` until a quorum is available.

mod machine;
mod signals;

use std::future::pending;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::clock::Clock;
use redlock_locks::coordinator::{Coordinator, QueueLimits, Rules, SessionRules};
use redlock_locks::entropy::Entropy;
use redlock_locks::primary::OtherSlots;
use redlock_locks::set::{NoticeListeners, Primaries};
use redlock_metrics::counters::Counters;
use redlock_net::files::reload_loop;
use redlock_net::{BindOptions, Inherited, Listener, is_own_address};
use rustix::process::{Resource as Rlimit, Rlimit as Bounds, getrlimit, setrlimit};
use sd_notify::{NotifyState, notify};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub use self::machine::Machine;
use crate::adoption::Adoption;
use crate::config::{Address, Changes, Config, Effective, Listen, PrimaryAddress, Sources, Upstream, UpstreamSharing};
use crate::drain::Drain;
use crate::limits::{BIND_RETRY, BIND_TIMEOUT, RESERVED_DESCRIPTORS, RUN_REFILL_TIME, SPARE_CONNECTIONS};
use crate::local::Snapshot;
use crate::relay::{LACKS_PASSWORD, Upstreams};
use crate::session::{Backends, ServerInfo, Service};
use crate::telemetry::Level;
use crate::{admin, session};

/// A proxy that has bound its addresses but is not serving yet.
#[derive(Debug)]
pub struct Server {
    config: Config,
    listeners: Vec<BoundListener>,
    admin: Option<BoundListener>,
    addresses: Vec<Address>,
    descriptor_limit: u64,
    /// Notified to request a reload of the certificates.
    renewal: Arc<Notify>,
    reloads: Option<Reloads>,
}

impl Server {
    /// Binds every configured address, using a matching `inherited` socket where there is one.
    pub async fn bind(config: Config, mut inherited: Inherited) -> Result<Self, BindError> {
        let admin = open_admin(&config, &mut inherited).await?;
        let listeners = open(&config, inherited).await?;
        let addresses: Vec<_> = listeners.iter().map(|bound| bound.address.clone()).collect();
        for server in config.upstream.iter().flat_map(Upstream::endpoints) {
            if is_own_address(&server.address, &addresses, config.connect_timeout).await {
                return Err(BindError::OwnUpstream(server.address.clone()));
            }
        }
        Ok(Self {
            config,
            listeners,
            admin,
            addresses,
            descriptor_limit: raise_descriptor_limit(),
            renewal: Arc::default(),
            reloads: None,
        })
    }

    /// Runs the proxy as a standalone service rather than embedded in another program: it reports its state to the
    /// service manager, and applies the configurations received on `reloads`.
    #[must_use]
    pub fn as_service(self, reloads: Reloads) -> Self {
        Self { reloads: Some(reloads), ..self }
    }

    /// Returns the listening addresses in configuration order, with the ports that the kernel chose.
    pub fn local_addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Returns the address of the status page (`admin.listen`), with the port that the kernel chose.
    pub fn admin_address(&self) -> Option<&Address> {
        self.admin.as_ref().map(|admin| &admin.address)
    }

    /// Returns a handle that forces an immediate reload of the certificates when notified. They are also reloaded
    /// whenever their files change.
    pub fn renewal(&self) -> Arc<Notify> {
        Arc::clone(&self.renewal)
    }

    /// Begins to connect to the primaries.
    pub fn start(self, Machine { clock, entropy, host_name }: Machine) -> Started {
        let Self { config, addresses, descriptor_limit, .. } = &self;
        let counters = Arc::new(Counters::default());
        let drain = Drain::default();
        let server_info = ServerInfo {
            started: clock.now(),
            run_id: entropy.token_bytes().iter().fold(String::new(), |digits, byte| digits + &format!("{byte:02x}")),
            host_name,
            tcp_port: addresses.iter().find_map(tcp_port).unwrap_or(0),
            max_clients: max_clients(config, *descriptor_limit),
            descriptor_limit: *descriptor_limit,
        };

        let primaries = Arc::new(Primaries::connect(&config.into(), clock, &entropy, &counters));
        let coordinator = coordinator(config, &primaries, clock, entropy, &counters);
        let notices = NoticeListeners::start(config, &primaries, &coordinator);
        let view = snapshots(&primaries, &drain);
        let upstreams = Upstreams::new(config, &counters).map(|it| Arc::new(it.beside(&coordinator)));
        let adoption = Adoption::new(config, &coordinator, &counters, &primaries.max_ttl_limit(), upstreams.clone());
        let backends = Backends { coordinator, upstreams, interception: Arc::clone(&adoption) as _ };
        let service =
            Service::new(config, backends, counters, drain, server_info, view).with_primaries(Arc::clone(&primaries));
        Started { server: self, service, adoption, primaries, notices }
    }
}

/// A proxy that is connecting to its primaries, and accepts no clients yet.
pub struct Started {
    server: Server,
    service: Arc<Service>,
    adoption: Arc<Adoption>,
    primaries: Arc<Primaries>,
    notices: NoticeListeners,
}

impl Started {
    /// Returns the lock engine, for the simulation's oracles.
    pub fn engine(&self) -> (&Arc<Primaries>, &Arc<AdoptedLocks>, &Arc<Counters>) {
        (&self.primaries, self.adoption.locks(), &self.service.counters)
    }

    /// Serves until `shutdown` resolves, then drains for at most `shutdown_grace_ms`. Dropping the future stops the
    /// proxy immediately.
    ///
    /// # Errors
    ///
    /// A [service](Server::as_service) stops early if its configuration turns out not to fit the set.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) -> Result<(), OtherSlots> {
        let Self { server, service, adoption, primaries, notices } = self;
        let Server { config, listeners, admin, addresses, descriptor_limit, renewal, mut reloads } = server;
        let (clock, drain) = (service.clock, &service.drain);

        let mut upkeep = start_upkeep(&service, &adoption);
        let files = watch::Sender::new(config.watched_files());
        upkeep.spawn(clock.host(reload_loop(files.subscribe(), renewal)));
        let started = Arc::default();
        let _reports = start_reports(service.for_admin(&config), &started, &primaries, admin);

        let mut shutdown = std::pin::pin!(shutdown);
        let mut tasks = JoinSet::new();
        let replicas = replicas(&config, &service);
        for upstreams in service.upstreams.iter().chain(&replicas) {
            upstreams.set_own_addresses(&addresses);
            tasks.spawn(clock.host(Arc::clone(upstreams).run_health_checks(drain.clone())));
        }
        let _adoption_tasks = tokio::select! {
            biased;
            tasks = prepare(&service, &adoption, &primaries, &notices, config.connect_timeout) => tasks,
            () = &mut shutdown => return Ok(()),
        };
        started.get_or_init(|| ());
        let services = Services::new(&service, replicas);
        for bound in listeners {
            tasks.spawn(clock.host(session::accept_loop(services.at(&bound), bound.listener, bound.configured)));
        }
        log_primaries(&config, &primaries);
        let is_service = reloads.is_some();
        if is_service {
            // Jobs with an older list of primaries would keep forbidding restarts, and be gone before they are found.
            upkeep.spawn(clock.host(Arc::clone(&service.objections).run(Arc::clone(&primaries))));
            upkeep.spawn(clock.host(Arc::clone(&service.coordinator).keep_long_locks_even(Arc::clone(&primaries))));
            notify_ready();
        }
        let outcome = loop {
            tokio::select! {
                biased;
                () = &mut shutdown => break Ok(()),
                refusal = primaries.refusal(), if is_service => break Err(refusal),
                Reload { config, pending } = next(&mut reloads) => {
                    services.reconfigure(&config, max_clients(&config, descriptor_limit));
                    reload_max_ttl(&config, &service.coordinator, &primaries).await;
                    files.send_replace(config.watched_files());
                    drop(pending);
                }
            }
        };
        // Close the channel, so that a reload requested during shutdown does not wait for this task.
        drop(reloads);
        if is_service {
            notify_stopping();
        }

        drain.begin();
        finish(&service, &adoption, &primaries, tasks, config.shutdown_grace).await;
        if !is_service {
            // Short jobs may be the only proxies of this set, and a second loss would leave it stuck.
            let _ = timeout(RUN_REFILL_TIME, primaries.refilled()).await;
        }
        outcome
    }
}

/// Lets each link make one connection attempt before the first command arrives.
async fn settle(primaries: &Primaries, notices: &NoticeListeners, connect_timeout: Duration) {
    // A waiter that came before the subscriptions would miss the other proxies' queues.
    let everything = primaries.settled().then(|()| primaries.max_ttl_stored()).then(|()| notices.settled());
    let _ = timeout(connect_timeout, everything).await;

    // Further links to a multi-threaded server begin only during the first one's handshake, with a timeout of their own.
    let _ = timeout(connect_timeout, primaries.settled()).await;
}

/// Returns the connections to the upstream's replicas, if a listener uses them.
fn replicas(config: &Config, service: &Service) -> Option<Arc<Upstreams>> {
    let upstreams =
        Upstreams::new(config, &service.counters).filter(|_| config.listen.iter().any(|one| one.replicas))?;
    Some(Arc::new(upstreams.beside(&service.coordinator).to_replicas()))
}

/// Applies a reloaded `max_ttl_ms`, and waits briefly for a higher value to be stored on the primaries.
async fn reload_max_ttl(config: &Config, coordinator: &Coordinator, primaries: &Primaries) {
    // The coordinator must allow for longer locks before any is granted.
    coordinator.allow_ttl(config.max_ttl);
    primaries.max_ttl_limit().set_long(config.max_long_ttl);
    primaries.set_max_ttl(config.max_ttl, config.is_max_ttl_explicit);
    let _ = timeout(config.connect_timeout, primaries.max_ttl_stored()).await;
    check_max_ttl(config, primaries);
}

fn log_primaries(config: &Config, primaries: &Primaries) {
    check_max_ttl(config, primaries);
    tracing::info!(voting = primaries.voting(), of = config.primaries.len(), "primaries that may vote");
}

/// Warns if the configured `max_ttl_ms` is not the one that the primaries store.
fn check_max_ttl(config: &Config, primaries: &Primaries) {
    if let Some(excess) = primaries.judge(false).max_ttl_excess {
        tracing::warn!("{excess}");
    }

    let max_ttl_ms = primaries.max_ttl_limit().ttl().as_millis();
    if config.is_max_ttl_explicit && max_ttl_ms < config.max_ttl.as_millis() {
        tracing::warn!(
            configured = config.max_ttl.as_millis(),
            in_force = max_ttl_ms,
            "max_ttl_ms is not in force: the primaries store it as soon as all of them are connected"
        );
    }
}

/// Waits up to `grace`, during shutdown, for the clients to disconnect and for the primaries to answer every pending
/// lock release.
async fn finish(
    service: &Service,
    adoption: &Adoption,
    primaries: &Primaries,
    mut tasks: JoinSet<()>,
    grace: Duration,
) {
    service.coordinator.close_queues();
    tracing::info!(
        clients = service.clients.count(),
        withdrawals = service.counters.withdrawals_pending.value(),
        "draining: waiting for clients to leave and for releases to be answered"
    );
    let ended = timeout(grace, async {
        while tasks.join_next().await.is_some() {}
        adoption.leave();
        primaries.drained().await;
    });
    if ended.await.is_err() {
        tracing::warn!(
            clients = service.clients.count(),
            unanswered = service.unanswered(),
            withdrawals = service.counters.withdrawals_pending.value(),
            "shutdown_grace_ms expired before the drain finished"
        );
    }
    service.coordinator.close_history();
}

fn tcp_port(address: &Address) -> Option<u16> {
    match address {
        Address::Tcp { port, .. } => Some(*port),
        Address::Unix(_) => None,
    }
}

fn coordinator(
    config: &Config,
    primaries: &Primaries,
    clock: Clock,
    entropy: Arc<dyn Entropy>,
    counters: &Arc<Counters>,
) -> Arc<Coordinator> {
    let rules = rules(config, entropy.jitter());
    let coordinator = Coordinator::new(primaries.set(), primaries.nodes(), rules, clock, entropy, Arc::clone(counters));
    coordinator.collect_stats(&config.lock_patterns);
    coordinator.log_history(&config.log.history);
    coordinator
}

fn rules(config: &Config, sender: u64) -> Rules {
    Rules {
        quorum: config.quorum,
        drift: config.drift,
        max_ttl: config.max_ttl,
        attempts: config.attempts,
        retry_delay: config.retry_delay,
        node_timeout: config.node_timeout,
        queues: QueueLimits { waiters: config.limits.waiters, waiters_per_key: config.limits.waiters_per_key },
        sender,
        sessions: SessionRules::new(config.session, &config.limits),
        fence_retention: config.fence_retention,
    }
}

/// Returns a function that reports the current state of the primaries and whether the proxy is ready, for `INFO` and
/// the admin server.
fn snapshots(primaries: &Arc<Primaries>, drain: &Drain) -> impl Fn() -> Snapshot + Send + Sync + use<> {
    let primaries = Arc::clone(primaries);
    let drain = drain.clone();
    move || primaries.judge(drain.has_begun())
}

/// Starts the tasks that go on throughout the drain. Leases are renewed that long, so that clients have as much time as possible
/// to reconnect through another proxy.
fn start_upkeep(service: &Service, adoption: &Adoption) -> JoinSet<()> {
    let clock = service.clock;
    let mut tasks = JoinSet::new();
    tasks.spawn(clock.host(Arc::clone(&service.coordinator).run_renewals()));
    tasks.spawn(clock.host(Arc::clone(&service.coordinator).run_history()));
    tasks.spawn(clock.host(adoption.watch_for_stalls()));
    tasks.spawn(clock.host(Arc::clone(&service.details).run()));
    tasks
}

/// Starts the tasks that inform operators.
fn start_reports(
    service: Arc<Service>,
    started: &Arc<OnceLock<()>>,
    primaries: &Arc<Primaries>,
    admin: Option<BoundListener>,
) -> JoinSet<()> {
    let clock = service.clock;
    let mut tasks = JoinSet::new();
    tasks.spawn(clock.host(Arc::clone(primaries).report_waits()));
    tasks.spawn(clock.host(Arc::clone(primaries).report_obstacles()));
    tasks.spawn(clock.host(service.certificates.clone().watch()));
    if let Some(BoundListener { listener, .. }) = admin {
        tasks.spawn(clock.host(admin::serve(service, Arc::clone(started), listener)));
        tasks.spawn(clock.host(Arc::clone(primaries).keep_rehearsing()));
    }
    tasks
}

/// Waits for what the first client needs, and returns the tasks for adopted locks. A proxy without patterns has them too, since
/// it follows those of the others.
async fn prepare(
    service: &Service,
    adoption: &Adoption,
    primaries: &Arc<Primaries>,
    notices: &NoticeListeners,
    limit: Duration,
) -> JoinSet<()> {
    settle(primaries, notices, limit).await;
    let mut tasks = JoinSet::new();
    if let Some(upstreams) = &service.upstreams {
        let clients = Arc::clone(&service.clients);
        tasks.spawn(service.clock.host(Arc::clone(upstreams).report_hangs(move || clients.wake_all())));
        adoption.start(primaries, &mut tasks);
        let _ = timeout(limit, adoption.prepare()).await;
    }
    tasks
}

/// Raises the soft file descriptor limit to the hard limit. Returns the limit now in effect.
fn raise_descriptor_limit() -> u64 {
    let Bounds { current, maximum } = getrlimit(Rlimit::Nofile);
    if current != maximum && setrlimit(Rlimit::Nofile, Bounds { current: maximum, maximum }).is_err() {
        return current.unwrap_or(u64::MAX);
    }
    maximum.unwrap_or(u64::MAX)
}

/// Returns the maximum number of concurrent clients: the configured limit, lowered to fit the file descriptor limit.
fn max_clients(config: &Config, descriptor_limit: u64) -> usize {
    // The extra connection per primary receives its notices. It is not a link, but needs as many descriptors as one.
    let links = config.primaries.len() * (config.max_links() + 1);
    // A sentinel also takes two descriptors: for the subscription and for a query.
    let links = links + config.primaries.iter().map(|primary| primary.sentinels().len()).sum::<usize>();
    // Reading a cluster's topology takes a connection to each member's master, and to a few other nodes.
    let links = links + config.primaries.iter().filter_map(PrimaryAddress::slot).count();
    // Budget an upstream connection per client even with sharing, since any client may set its own name or block.
    let descriptors_per_client = 1 + u64::from(config.upstream.is_some());
    let reserve = if config.upstream_sharing == UpstreamSharing::On { SPARE_CONNECTIONS as u64 } else { 0 };
    let clients = cap_by_descriptors(
        config.limits.connections,
        descriptors_per_client,
        links,
        descriptor_limit.saturating_sub(reserve),
    );
    if clients < config.limits.connections {
        tracing::warn!(
            descriptor_limit,
            "limits.connections is lowered from {} to {clients}: raise the limit of open files (ulimit -n)",
            config.limits.connections
        );
    }
    clients
}

/// Caps `wanted` at the number of clients that fit in the file descriptor limit, at `descriptors_per_client` each,
/// after reserving descriptors for the process itself and for `links` connections to the primaries and sentinels. At
/// least one client is allowed.
fn cap_by_descriptors(wanted: usize, descriptors_per_client: u64, links: usize, descriptor_limit: u64) -> usize {
    // A link may need three: the closing connection, its replacement, and a separate one for setup.
    let taken = RESERVED_DESCRIPTORS + 3 * links as u64;
    let capacity =
        usize::try_from(descriptor_limit.saturating_sub(taken) / descriptors_per_client).unwrap_or(usize::MAX);
    wanted.min(capacity.max(1))
}

/// An error while setting up the listening sockets.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The operating system refused to listen on an address.
    #[error("cannot listen on {address}: {reason}")]
    Refused {
        /// The address as configured.
        address: Address,
        /// The operating system's error.
        reason: io::Error,
    },
    /// A socket that was inherited from the service manager (`LISTEN_FDS`) is bound to an address that is not
    /// configured.
    #[error(
        "{socket}, handed over by LISTEN_FDS, listens on {address}, which `listen` does not name; add it there, or leave `listen` out"
    )]
    Unnamed {
        /// The name of the socket that was inherited through `LISTEN_FDS`.
        socket: String,
        /// The address that the inherited socket is bound to.
        address: Address,
    },
    /// This address of the upstream leads to one of the proxy's own listeners.
    #[error("upstream: {0} {text}", text = Upstream::IS_THE_PROXY)]
    OwnUpstream(Address),
}

/// A listening socket, with the address that it is actually bound to and its entry in the `listen` configuration.
#[derive(Debug)]
struct BoundListener {
    listener: Listener,
    /// The bound address, with the port that the kernel chose.
    address: Address,
    configured: Listen,
}

impl BoundListener {
    fn new(listener: io::Result<Listener>, configured: &Listen) -> Result<Self, BindError> {
        let failed = |reason| BindError::Refused { address: configured.address.clone(), reason };
        let listener = listener.map_err(failed)?;
        let address = listener.local_address().map_err(failed)?;
        Ok(Self { listener, address, configured: configured.clone() })
    }
}

/// Opens a listener for every configured address, in order, using an inherited socket if one is bound to that address.
/// If `listen` is not configured, any inherited sockets replace the default address.
async fn open(config: &Config, mut inherited: Inherited) -> Result<Vec<BoundListener>, BindError> {
    let mut listeners = Vec::new();
    if config.listens_by_default {
        while let Some(socket) = inherited.take_any() {
            // A placeholder address, used only in error messages.
            let unknown = Listen::from(Address::Unix(socket.to_string().into()));
            let bound = BoundListener::new(socket.listen(), &unknown)?;
            if let Some(warning) = config.exposure_warning(&bound.address) {
                tracing::warn!(address = %bound.address, "{warning}");
            }
            listeners.push(bound);
        }
        if !listeners.is_empty() {
            return Ok(listeners);
        }
    }
    for configured in &config.listen {
        let inherited_socket = inherited.take(&configured.address).await.transpose();
        let listener = if let Some(listener) = inherited_socket {
            listener
        } else {
            let only_v6 = shares_port_with_ipv4(&configured.address, &config.listen);
            bind(configured, BindOptions { reuse_port: config.reuse_port, only_v6 }, BIND_TIMEOUT).await
        };
        listeners.push(BoundListener::new(listener, configured)?);
    }
    match inherited.take_any() {
        None => Ok(listeners),
        Some(socket) => {
            let name = socket.to_string();
            let unknown = Listen::from(Address::Unix(name.clone().into()));
            let address = BoundListener::new(socket.listen(), &unknown)?.address;
            Err(BindError::Unnamed { socket: name, address })
        }
    }
}

/// Opens the admin listener, if one is configured. During a zero-downtime restart the previous proxy is still bound to
/// this address, so it is bound with `SO_REUSEPORT` whenever the client sockets use that option or are inherited.
async fn open_admin(config: &Config, inherited: &mut Inherited) -> Result<Option<BoundListener>, BindError> {
    let Some(address) = &config.admin else { return Ok(None) };
    let inherited_socket = inherited.take(address).await.transpose();
    let reuse_port = config.reuse_port || !inherited.is_empty();
    let listener = match inherited_socket {
        Some(listener) => listener,
        None => bind(&address.clone().into(), BindOptions { reuse_port, only_v6: false }, BIND_TIMEOUT).await,
    };
    let bound = BoundListener::new(listener, &Listen::from(address.clone()))?;
    tracing::info!(address = %bound.address, "serving metrics, health checks and the status page (admin.listen)");
    Ok(Some(bound))
}

/// Whether `address` is IPv6 and another entry listens on the same port for IPv4, so that `[::]` must be IPv6-only.
fn shares_port_with_ipv4(address: &Address, all: &[Listen]) -> bool {
    let Address::Tcp { host, port } = address else { return false };
    let is_ipv6 = |host: &str| host.contains(':');
    let is_ipv4_on_port =
        |other: &Listen| matches!(&other.address, Address::Tcp { host, port: same } if same == port && !is_ipv6(host));
    is_ipv6(host) && all.iter().any(is_ipv4_on_port)
}

/// Binds the address of `listen` with the socket `options`. Retries for up to `timeout` if the address is in use, since
/// the previous proxy may be about to release it.
async fn bind(listen: &Listen, options: BindOptions, timeout: Duration) -> io::Result<Listener> {
    let started = Instant::now();
    loop {
        match Listener::bind_with(listen, options).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && started.elapsed() < timeout => {
                sleep(BIND_RETRY).await;
            }
            bound => return bound,
        }
    }
}

/// Tells systemd that clients can connect.
fn notify_ready() {
    notify_systemd(&[NotifyState::Ready]);
}

/// Tells systemd that the configuration is being reloaded. [`notify_ready`] follows.
fn notify_reloading() {
    // Newer versions of systemd require a timestamp.
    if let Ok(now) = NotifyState::monotonic_usec_now() {
        notify_systemd(&[NotifyState::Reloading, now]);
    }
}

/// Tells systemd that shutdown has begun.
fn notify_stopping() {
    notify_systemd(&[NotifyState::Stopping]);
}

fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::warn!(%error, "cannot notify the service manager through NOTIFY_SOCKET");
    }
}

/// Reloads the configuration of a running server on SIGHUP, and applies the settings that can change at run time.
///
/// An invalid configuration is rejected as a whole. Changed settings that need a restart are logged and keep their
/// previous values.
pub struct Reloader {
    sources: Sources,
    /// The configuration currently in effect.
    effective: Effective,
    level: Level,
    server: mpsc::Sender<Reload>,
}

/// A reloaded configuration for the server to apply.
pub struct Reload {
    config: Config,
    /// The server drops this sender to tell the reloading task that the new configuration has been applied.
    pending: oneshot::Sender<()>,
}

/// The channel on which a server receives reloaded configurations.
pub type Reloads = mpsc::Receiver<Reload>;

impl Reloader {
    /// Creates a reloader for a server that was started with `effective`, the configuration loaded from `sources`.
    pub fn new(sources: Sources, effective: Effective, level: Level) -> (Self, Reloads) {
        let (server, reloads) = mpsc::channel(1);
        (Self { sources, effective, level, server }, reloads)
    }

    /// Reloads the configuration and logs the outcome.
    pub async fn reload(&mut self) {
        notify_reloading();
        match Effective::load(&self.sources) {
            Ok(new) if self.would_lock_clients_out(&new.config).await => {
                tracing::error!("SIGHUP: keeping the previous configuration: {LACKS_PASSWORD}");
            }
            Ok(new) => self.apply(new).await,
            Err(problems) => {
                problems.findings().iter().for_each(|problem| tracing::error!("{problem}"));
                tracing::error!("SIGHUP: the configuration is invalid; keeping the previous one");
            }
        }
        notify_ready();
    }

    /// Whether `new` stops relaying the clients' passwords to an upstream that needs them.
    async fn would_lock_clients_out(&self, new: &Config) -> bool {
        let old = &self.effective.config;
        match Upstreams::new(old, &Arc::default()) {
            Some(upstreams) if new.answers_auth() && !old.answers_auth() => upstreams.lacks_password().await,
            _ => false,
        }
    }

    async fn apply(&mut self, new: Effective) {
        new.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        for (key, source) in &new.overridden {
            tracing::warn!("{key}: the file's value has no effect, because {source} overrides it");
        }
        let Changes { now, at_restart } = self.effective.reload(new);
        let config = self.effective.config.clone();
        if let Err(error) = self.level.set(&config.log.level) {
            tracing::error!(error, "cannot change log.level");
        }
        let (pending, applied) = oneshot::channel();
        // Wait for the server to apply it before logging, since a client may connect as soon as it sees the log line.
        // The send fails if the server has stopped.
        if self.server.send(Reload { config, pending }).await.is_ok() {
            let _ = applied.await;
        }
        tracing::info!(changed = now.join(", "), "SIGHUP: configuration reloaded");
        if !at_restart.is_empty() {
            tracing::warn!(keys = at_restart.join(", "), "changes to these keys require a restart");
        }
    }
}

/// The configuration and shared state that new connections get, for each kind of listener: all commands, locks only, or
/// reads from replicas.
struct Services {
    everything: watch::Sender<Arc<Service>>,
    locks_only: watch::Sender<Arc<Service>>,
    replicas: watch::Sender<Arc<Service>>,
}

impl Services {
    fn new(service: &Arc<Service>, replicas: Option<Arc<Upstreams>>) -> Self {
        let [locks_only, replicas] = [None, replicas].map(|other| watch::Sender::new(service.with_upstreams(other)));
        Self { everything: watch::Sender::new(Arc::clone(service)), locks_only, replicas }
    }

    /// Logs a listener's address and purpose. Returns a receiver of the current configuration and shared state for that
    /// listener's new connections.
    fn at(&self, BoundListener { address, configured, .. }: &BoundListener) -> watch::Receiver<Arc<Service>> {
        let (served, purpose) = match configured {
            Listen { locks_only: true, .. } => (&self.locks_only, ", for locks only"),
            Listen { replicas: true, .. } => (&self.replicas, ", for reads from replicas"),
            _ => (&self.everything, ""),
        };
        tracing::info!(%address, "listening{purpose}");
        served.subscribe()
    }

    /// Applies `config` to new connections. Existing connections keep their previous settings, except for `users`.
    fn reconfigure(&self, config: &Config, max_clients: usize) {
        let service = self.everything.borrow().reconfigured(config, max_clients);
        if let Some(replicas) = &self.replicas.borrow().upstreams {
            replicas.reconfigure(config);
        }
        for other in [&self.locks_only, &self.replicas] {
            other.send_modify(|other| *other = service.with_upstreams(other.upstreams.clone()));
        }
        self.everything.send_replace(service);
    }
}

/// Waits for the next reloaded configuration. Never resolves if there is no reloader.
async fn next(reloads: &mut Option<Reloads>) -> Reload {
    match reloads {
        Some(reloads) => match reloads.recv().await {
            Some(reload) => reload,
            None => pending().await,
        },
        None => pending().await,
    }
}

#[cfg(test)]
mod tests;
