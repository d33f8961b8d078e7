//! The upstream: the server that answers every command that is not the proxy's own.
//!
//! A client gets a raw connection of its own, opened when it first needs one ([`Upstreams::open`]): transactions,
//! subscriptions, the selected database and blocked commands live in a connection. Where `sharing` is on, plain commands of
//! many clients go over one connection ([`Upstreams::share`], `shared`); whatever leaves a trace moves the client to its
//! own. Both are a [`Line`], and [`Lines`] chooses.
//!
//! Here is how a connection is opened, and what is known of the server while none is: whether it can be reached, and
//! whether it wants a password before it answers. What goes through a connection is the session's matter.
//!
//! Where there are several servers, the one that is a primary is the upstream (`selection`). When that changes,
//! clients of the former one are disconnected, so that they connect again ([`Attachment`]).

mod dial;
mod inbox;
mod line;
mod monitors;
mod moves;
mod pools;
mod replicas;
mod reserve;
mod restarts;
mod selection;
mod shared;

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dashmap::DashMap;
use tokio::io::Interest;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use self::dial::Dialled;
pub use self::dial::{ConnectOptions, Credentials, OpenError, Opened, is_let_in};
pub use self::line::{Line, LineChoice, LinePlan, Lines, Opening, ReplyBacklog, Upcoming};
pub use self::monitors::MonitorFilter;
use self::moves::Moves;
use self::pools::Pools;
use self::replicas::ReadServers;
use self::reserve::{Login, Logins};
pub use self::selection::Attachment;
use self::selection::{Attachments, Chosen, ChosenServer, Role};
pub use self::shared::ConnectionShare;
use crate::config::{Config, Endpoint, Limits, Tcp, Upstream, UpstreamDown, UpstreamSharing};
use crate::counters::Counters;
use crate::drain::Drain;
use crate::limits::{SHARED_NESTING, UPSTREAM_LOOK, UPSTREAM_REST, UPSTREAM_ROLE_LOOK};
use crate::tls::plain_hint;

/// The way to the upstream, shared by all sessions.
#[derive(Debug)]
pub struct Upstreams {
    upstream: Upstream,
    chosen: watch::Sender<Chosen>,
    attachments: Arc<Attachments>,
    /// Whether plain commands share connections.
    is_sharing: bool,
    pools: Pools,
    logins: Logins,
    moves: Moves,
    /// Held while it is found out whether the server has restarted.
    verdict: tokio::sync::Mutex<()>,
    /// Where clients read from replicas: which.
    replicas: Option<ReadServers>,
    learned: LearnedCommands,
    tcp: Tcp,
    /// How long connecting may take.
    connect_timeout: Duration,
    /// How long an answer is waited for that only the proxy itself wants.
    answer_timeout: Duration,
    /// How often it is looked for the primary among several servers.
    probe_interval: Duration,
    when_down: UpstreamDown,
    reply_nesting: usize,
    health: UpstreamHealth,
    counters: Arc<Counters>,
}

impl Upstreams {
    /// The way to the configured upstream; `None` when there is none.
    pub fn new(config: &Config, counters: &Arc<Counters>) -> Option<Self> {
        let upstream = config.upstream.clone()?;
        let pools = Pools::new(counters);
        pools.unread.set_limits(&config.limits);
        Some(Self {
            chosen: Chosen::new(&upstream),
            upstream,
            attachments: Arc::default(),
            is_sharing: config.upstream_sharing == UpstreamSharing::On,
            pools,
            logins: Logins::default(),
            moves: Moves::default(),
            verdict: ().into(),
            replicas: None,
            learned: LearnedCommands::default(),
            tcp: config.tcp,
            connect_timeout: config.upstream_connect_timeout,
            answer_timeout: config.connect_timeout,
            probe_interval: config.probe_interval,
            when_down: config.upstream_down,
            reply_nesting: config.limits.reply_nesting,
            health: UpstreamHealth::default(),
            counters: Arc::clone(counters),
        })
    }

    /// The way to its replicas instead. Nothing is shared there: each client stays with one of them.
    #[must_use]
    pub fn to_replicas(self) -> Self {
        Self { replicas: Some(ReadServers::default()), is_sharing: false, ..self }
    }

    /// Opens a connection to the server that is the upstream now. It is set up as `options` ask,
    /// and was answered.
    ///
    /// Only connecting has a time-out. A server that accepts and does not answer is slow, not away: it is waited for as
    /// long as the client waits. Where a lock command asks, which does not depend on the upstream, the whole of it has one.
    pub async fn open(self: Arc<Self>, options: ConnectOptions) -> Result<Opened, OpenError> {
        let dialled = self.dial_or_borrow(&options);
        let opened = if !options.probe {
            dialled.await
        } else if let Some(error) = self.known_trouble() {
            return Err(error);
        } else {
            timeout(self.answer_timeout, dialled).await.unwrap_or_else(|_| Err(self.silence()))
        };
        match &opened {
            Ok(opened) => {
                self.counters.relay_connections.increment();
                self.counters.relay_fences.add(u64::from(options.probe));
                // Who has shown a password says nothing about others.
                if opened.admitted && options.credentials == Credentials::default() {
                    self.health.note_auth_requirement(AuthRequirement::NoPassword);
                }
            }
            Err(error) => {
                self.counters.relay_connect_failures.increment();
                // One client's former password says nothing about the server.
                if !error.refuses_password() || options.credentials.0.is_empty() {
                    self.health.missed(error);
                    self.health.doubt();
                }
                tracing::debug!(%error, "cannot open a connection to the upstream");
            }
        }
        opened
    }

    /// A new connection; or, where the client's password is refused by now, one that it had let in.
    async fn dial_or_borrow(&self, options: &ConnectOptions) -> Result<Opened, OpenError> {
        drop(self.verdict.lock().await);
        let (choice, endpoint) = self.server().await?;
        let login = self.logins.find(&options.credentials);
        let spare = match &login {
            Some(login) if login.is_refused() => login.lend(Duration::ZERO).await,
            _ => None,
        };
        let spare = match spare {
            Some(spare) => spare,
            None => match (self.dial(choice, &endpoint, options, login.as_deref()).await, &login) {
                (Err(error), Some(login)) if error.refuses_password() => {
                    login.lend(self.connect_timeout).await.ok_or(error)?
                }
                (opened, _) => return opened,
            },
        };
        let Dialled { server, admitted, .. } = dial::set_up(spare.server, &endpoint, Some(&spare.is), options).await?;
        Ok(Opened { line: Line::Own(server.transport), admitted, attachment: spare.attachment, turn: None })
    }

    async fn dial(
        &self,
        choice: u64,
        endpoint: &Endpoint,
        options: &ConnectOptions,
        login: Option<&Login>,
    ) -> Result<Opened, OpenError> {
        let mut server = dial::reach(endpoint, &self.tcp, self.connect_timeout, self.reply_nesting).await?;
        // Before the client's AUTH where that is possible: a refusal would stand in the ACL LOG under its user.
        let mut run = match self.logins.find(&Credentials::default()).filter(|_| endpoint.password.is_none()) {
            Some(nobody) => self.run_of(&mut server, endpoint, &nobody).await?,
            None => None,
        };
        let Dialled { mut server, admitted, has_answered } = dial::set_up(server, endpoint, None, options).await?;
        if has_answered {
            self.health.reached();
        }
        if let Some(login) = login {
            login.note_accepted();
            if run.is_none() {
                run = self.run_of(&mut server, endpoint, login).await?;
            }
        }
        let choice = run.map_or(choice, |run| self.note_run(choice, run));
        Ok(Opened {
            line: Line::Own(server.transport),
            admitted,
            attachment: self.attachments.attach(choice),
            turn: None,
        })
    }

    /// Whether it is known to refuse who has shown only these.
    fn wants_password_of(&self, credentials: &Credentials) -> bool {
        credentials.0.is_empty() && self.auth_requirement() == AuthRequirement::Password
    }

    /// These limits hold from now on.
    pub fn set_limits(&self, limits: &Limits) {
        self.pools.unread.set_limits(limits);
    }

    /// What it says of commands that are not in our table.
    pub fn learned(&self) -> &LearnedCommands {
        &self.learned
    }

    /// Levels of aggregates within a reply that can be followed.
    pub fn reply_nesting(&self) -> usize {
        if self.is_sharing { SHARED_NESTING } else { self.reply_nesting }
    }

    /// The server that is the upstream now, and the number of that choice. Waits for the first look at several.
    async fn server(&self) -> Result<(u64, Arc<Endpoint>), OpenError> {
        let mut chosen = self.chosen.subscribe();
        let settled =
            chosen.wait_for(|chosen| !chosen.is_outdated && !matches!(chosen.server, ChosenServer::Unsettled));
        // The sender is in `self`.
        let chosen = timeout(self.connect_timeout, settled).await.ok().and_then(Result::ok);
        match chosen.as_deref() {
            Some(Chosen { number, server: ChosenServer::Is(server), .. }) => {
                Ok((*number, self.replicas.as_ref().and_then(ReadServers::next).unwrap_or_else(|| Arc::clone(server))))
            }
            Some(Chosen { server: ChosenServer::Missing(error), .. }) => Err(error.clone()),
            _ => Err(OpenError::missing("no primary", ["nobody has answered yet".to_owned()])),
        }
    }

    /// Whether the upstream is a primary by choice: one that refuses writes has been one until now, and clients that connect
    /// again find its successor.
    pub fn follows_primary(&self) -> bool {
        !matches!(self.upstream, Upstream::Server(_)) && self.replicas.is_none()
    }

    /// The commands that set up a connection which has been reset, where credentials or a database are configured.
    pub fn setup_commands(&self) -> Vec<Vec<Vec<u8>>> {
        self.chosen.borrow().server().map(|server| dial::setup_commands(server)).unwrap_or_default()
    }

    /// When the upstream has to have answered what the proxy asks now on a lock's behalf.
    pub fn answer_deadline(&self) -> Instant {
        Instant::now() + self.answer_timeout
    }

    /// What is wrong with it when that is over.
    pub fn silence(&self) -> OpenError {
        OpenError::silent(self.address(), self.answer_timeout).in_haste()
    }

    /// What was wrong with it a moment ago, where a lock would ask it in vain: it is silent, or has no room for another connection.
    pub fn known_trouble(&self) -> Option<OpenError> {
        self.health.recent_trouble(UPSTREAM_LOOK + UPSTREAM_REST + self.answer_timeout).map(OpenError::in_haste)
    }

    /// What is wrong with it when it ends a connection instead of answering the first question.
    pub fn hang_up(&self) -> OpenError {
        OpenError::missing(&self.address(), ["connection closed".to_owned()])
    }

    fn address(&self) -> String {
        self.chosen.borrow().server().map_or_else(|| "no primary".to_owned(), |server| server.address.to_string())
    }

    /// What a client gets whose command needs the upstream while it is away.
    pub fn when_down(&self) -> UpstreamDown {
        self.when_down
    }

    /// Whether it can be reached, as far as is known.
    pub fn state(&self) -> UpstreamState {
        self.health.state()
    }

    /// Whether it wants a password, as far as is known since the proxy started.
    pub fn auth_requirement(&self) -> AuthRequirement {
        self.health.auth_requirement()
    }

    /// Whether it is known to answer everybody: then nobody has to ask on a lock's behalf.
    pub fn lets_all_in(&self) -> bool {
        self.health.lets_all_in()
    }

    /// A connection that had shown no password was answered, or refused.
    pub fn note_auth_requirement(&self, auth: AuthRequirement) {
        self.health.note_auth_requirement(auth);
    }

    /// A connection was lost.
    pub fn note_loss(&self) {
        self.health.doubt();
    }

    /// Finds out in the background which server is the upstream, and whether it is there, until the drain begins: at the
    /// start, when it was lost or took no writes, when a sentinel announces a failover, and from time to time.
    pub async fn look_after(self: Arc<Self>, drain: Drain) {
        let mut drained = std::pin::pin!(drain.begun());
        let mut logged = None;
        let announced = Notify::new();
        let mut hearing = std::pin::pin!(self.hear_sentinels(&announced));
        let mut watching = Box::pin(self.watch_for_restarts());
        loop {
            let look = async {
                let rest = self.look(&mut logged).await;
                self.pools.tidy();
                tokio::select! {
                    () = self.needs_look() => {}
                    () = sleep(rest) => {}
                }
            };
            tokio::select! {
                () = &mut drained => return self.chosen.send_modify(|chosen| chosen.is_outdated = false),
                () = &mut hearing => {}
                () = &mut watching => {}
                // A look that is under way may have asked too early.
                () = announced.notified() => self.chosen.send_modify(|chosen| chosen.is_outdated = true),
                () = look => {}
            }
        }
    }

    /// Waits until there is a reason to look again, though not at once.
    async fn needs_look(&self) {
        sleep(UPSTREAM_REST).await;
        tokio::select! {
            () = self.health.doubted() => {}
            () = self.attachments.doubted() => {}
            () = self.hung_up() => {}
        }
    }

    /// Waits until a server that was there ends a connection on which nothing is said, or takes none: where no client uses it,
    /// nothing else would show its end before the next look.
    async fn hung_up(&self) {
        let server = match &self.upstream {
            Upstream::Server(server) if self.state() != UpstreamState::Down && !self.is_sharing => server,
            // It is looked at often enough, or watched for restarts.
            _ => return pending().await,
        };
        if let Ok(server) = self.connect(server).await {
            // However it ends.
            let _ = server.transport.ready(Interest::READABLE).await;
        }
    }

    /// Looks once, and has those connect again whose server is the upstream no more. Returns when to look next, if nothing
    /// happens before. Logs what differs from what was `logged` last.
    async fn look(&self, logged: &mut Option<UpstreamState>) -> Duration {
        let (server, look) = self.find().await;
        self.settle(server, look.as_ref().err());
        let look = match look {
            Ok(look) => look,
            Err(error) => {
                self.health.missed(&error);
                if logged.replace(UpstreamState::Down) != Some(UpstreamState::Down) {
                    let is_plain = self.chosen.borrow().server().is_none_or(|server| server.tls.is_none());
                    let hint = plain_hint(&error.text()).filter(|_| is_plain);
                    tracing::warn!(%error, hint, "the upstream is away");
                }
                return UPSTREAM_LOOK.min(self.probe_interval);
            }
        };
        self.health.reached();
        self.health.note_auth_requirement(look.auth);
        let is_replica = matches!(look.role, Ok(Role::Replica { .. }));
        self.health.note_role(is_replica);
        let state = if is_replica { UpstreamState::Replica } else { UpstreamState::Up };
        let chosen = self.chosen.borrow().clone();
        let address = chosen.server().map(|server| server.address.to_string()).unwrap_or_default();
        match logged.replace(state) {
            former if former == Some(state) => {}
            _ if self.replicas.is_some() => tracing::info!(%address, is_replica, "there is a server to read from"),
            _ if state == UpstreamState::Replica => {
                tracing::warn!(%address, "the upstream is a replica: it takes no writes");
            }
            _ => tracing::info!(%address, "the upstream is there"),
        }
        self.attachments.retire(chosen.number, matches!(look.role, Ok(Role::Primary { .. })));
        let is_settled = matches!(self.upstream, Upstream::Server(_)) && state == UpstreamState::Up;
        if is_settled { UPSTREAM_ROLE_LOOK } else { self.probe_interval }
    }

    /// Makes `server` the upstream, or none for this reason.
    fn settle(&self, server: Option<Arc<Endpoint>>, error: Option<&OpenError>) {
        let next = match (server, error) {
            (Some(server), _) => ChosenServer::Is(server),
            (None, Some(error)) => ChosenServer::Missing(error.clone()),
            (None, None) => return,
        };
        let mut change = None;
        self.chosen.send_modify(|chosen| {
            let former = chosen.server().cloned();
            if chosen.replace(next) {
                change = former.map(|former| (former, chosen.clone()));
            }
        });
        if let Some((former, chosen)) = change {
            let clients = self.attachments.retire(chosen.number, false);
            let former = &former.address;
            if let Some(server) = chosen.server() {
                tracing::warn!(%former, address = %server.address, clients, "another server is the upstream now");
            } else {
                tracing::warn!(%former, clients, "the server that was the upstream is no primary any more");
            }
        }
    }
}

// Whether the upstream can be reached and wants a password, as far as is known while no connection is open.

/// Whether the upstream can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamState {
    /// The last connection could be opened.
    Up,
    /// It can be reached, and is a replica: it takes no writes.
    Replica,
    /// It could not, or none has been yet.
    Down,
}

/// Whether the upstream answers a connection that has shown no password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthRequirement {
    /// Nobody has asked since the proxy started.
    Unknown,
    /// It does.
    NoPassword,
    /// It does not.
    Password,
}

#[derive(Debug, Default)]
struct UpstreamHealth {
    is_up: AtomicBool,
    /// Nothing has happened since it last answered by which it may be another server, or want a password now.
    is_sure: AtomicBool,
    /// Notified when something was missed or lost. Kept until somebody looks: that may happen during a look.
    doubted: Notify,
    is_replica: AtomicBool,
    auth: AtomicU8,
    /// The last try of which the next ones would end alike.
    trouble: Mutex<Option<(Instant, OpenError)>>,
}

impl UpstreamHealth {
    /// It has answered.
    fn reached(&self) {
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.is_up.store(true, Ordering::Relaxed);
        self.is_sure.store(true, Ordering::Relaxed);
    }

    fn missed(&self, error: &OpenError) {
        if error.will_recur() {
            *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), error.clone()));
        }
        if error.requires_password() {
            self.note_auth_requirement(AuthRequirement::Password);
        }
        self.is_up.store(false, Ordering::Relaxed);
        self.is_sure.store(false, Ordering::Relaxed);
    }

    fn note_role(&self, is_replica: bool) {
        self.is_replica.store(is_replica, Ordering::Relaxed);
    }

    /// A connection has ended or could not be opened, which says that it may be away, not that it is.
    fn doubt(&self) {
        self.is_sure.store(false, Ordering::Relaxed);
        self.doubted.notify_one();
    }

    /// Waits until there is a doubt that nobody has waited for yet.
    async fn doubted(&self) {
        self.doubted.notified().await;
    }

    /// Whether it is known to answer everybody, without a password.
    fn lets_all_in(&self) -> bool {
        self.is_sure.load(Ordering::Relaxed) && self.auth_requirement() == AuthRequirement::NoPassword
    }

    /// The reason why a try would be in vain, if one failed so a moment ago.
    fn recent_trouble(&self, within: Duration) -> Option<OpenError> {
        let trouble = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        trouble.as_ref().filter(|(at, _)| at.elapsed() < within).map(|(_, error)| error.clone())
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
            _ => AuthRequirement::Password,
        }
    }

    fn note_auth_requirement(&self, auth: AuthRequirement) {
        let number = match auth {
            AuthRequirement::Unknown => return,
            AuthRequirement::NoPassword => 1,
            AuthRequirement::Password => 2,
        };
        self.auth.store(number, Ordering::Relaxed);
    }
}

// Commands that are not in our table, and what the upstream's own says of them: a newer server's, and those that have been
// renamed.

/// No server has so many commands that we do not know.
const MOST: usize = 1_000;
/// A command of these categories, or with these flags, is about more than data, or may wait. A module's command can block
/// without declaring it.
const APART: [&[u8]; 11] = [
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

/// Whether commands are plain, by their names in lower case.
#[derive(Debug, Default)]
pub struct LearnedCommands(DashMap<Box<[u8]>, bool>);

impl LearnedCommands {
    /// What is known of `name`.
    pub fn is_plain(&self, name: &[u8]) -> Option<bool> {
        self.0.get(name).map(|is_plain| *is_plain)
    }

    /// Takes in what the upstream has said to `COMMAND INFO name`.
    pub fn learn(&self, name: &[u8], answer: &[u8]) {
        if self.0.len() >= MOST {
            // Names that somebody makes up must not keep others from being known.
            self.0.clear();
        }
        self.0.insert(name.into(), says_plain(answer));
    }
}

/// Whether this describes a command on keys that has its reply at once. What a server does not say counts against it.
fn says_plain(answer: &[u8]) -> bool {
    // Words stand in lines of their own, as simple strings or behind their length.
    let lines = || answer.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let words = || lines().map(|line| line.strip_prefix(b"+").unwrap_or(line));
    // The number of arguments comes first, then where the first key stands.
    let has_keys = lines().filter(|line| line.starts_with(b":")).nth(1).is_some_and(|first| first != b":0");
    has_keys && words().any(|word| word.starts_with(b"@")) && !words().any(|word| APART.contains(&word))
}

#[cfg(test)]
#[path = "relay_tests.rs"]
mod tests;

#[cfg(test)]
mod learned_tests {
    use super::*;

    #[test]
    fn the_last_command_is_known_however_many_there_were() {
        let commands = LearnedCommands::default();
        for number in 0..3 * MOST {
            let name = format!("made-up-{number}");
            commands.learn(name.as_bytes(), b"*1\r\n*-1\r\n");
            assert_eq!(commands.is_plain(name.as_bytes()), Some(false));
            assert!(commands.0.len() <= MOST);
        }
    }

    #[test]
    fn a_command_is_plain_when_its_server_says_so() {
        let described = |first_key: u8, flag: &str, category: &str| {
            format!(
                "*1\r\n*7\r\n$5\r\nfetch\r\n:2\r\n*2\r\n+{flag}\r\n+fast\r\n:{first_key}\r\n:1\r\n:1\r\n*2\r\n+{category}\r\n+@fast\r\n"
            )
        };
        let is_plain = |answer: String| says_plain(answer.as_bytes());
        assert!(is_plain(described(1, "readonly", "@read")));
        assert!(is_plain(described(1, "readonly", "@read").replace("+fast", "$4\r\nfast")));
        assert!(!is_plain(described(0, "readonly", "@read")), "it has no keys");
        assert!(!is_plain(described(1, "blocking", "@read")));
        assert!(!is_plain(described(1, "blocking", "@read").replace("+blocking", "$8\r\nblocking")));
        assert!(!is_plain(described(1, "module", "@read")), "it may block without the flag");
        assert!(!is_plain(described(1, "readonly", "@transaction")), "as WATCH");
        for nothing in ["*1\r\n*-1\r\n", "*1\r\n$-1\r\n", "*0\r\n", "-NOPERM no\r\n", ""] {
            assert!(!is_plain(nothing.to_owned()), "{nothing:?}");
        }
    }
}
