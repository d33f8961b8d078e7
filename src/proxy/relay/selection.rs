//! Upstream discovery and failover: which server is the upstream now.
//!
//! A single configured server is the upstream whatever its role. With several servers, or with sentinels, the upstream
//! is the one that is a primary; see [`choose`] for the rules. The proxy finds out by querying the servers for their
//! roles and the sentinels for the primary's address.
//!
//! An unreachable server stays the upstream until another is found: it may only be slow, and a connecting client
//! detects an outage by itself.
//!
//! The query runs every `probe_interval_ms`, and immediately after a lost connection, a `READONLY` error or a
//! sentinel's announcement. If no server is a primary, the upstream counts as unreachable. If sentinels disagree, the
//! newest configuration epoch wins, and if none answers, the last known primary stays in use.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use dashmap::DashMap;
use futures_util::future::join_all;
use futures_util::task::AtomicWaker;
use redlock_net::sentinel::Report;
use redlock_net::{Conversation, discovery, is_own_address};
use redlock_resp::Answer;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::dial::{ConnectOptions, OpenError, sanitize};
use super::sharing::restarts::UpstreamRun;
use super::{AuthRequirement, Upstreams, dial};
use crate::config::{Address, Endpoint, SentinelService, Upstream};

/// The currently selected upstream.
#[derive(Debug, Clone)]
pub(crate) struct Chosen {
    /// The upstream's generation: a number that is incremented whenever another server becomes the upstream or the
    /// server restarts.
    pub(crate) generation: u64,
    pub(crate) server: ChosenServer,
    /// Whether a Sentinel has announced a failover, so that the selected upstream server may be the old primary. New
    /// connections then wait for the next health check.
    pub(crate) is_outdated: bool,
    /// The run ID of the upstream's server process, if known, by which restarts are detected. Only tracked if clients
    /// share connections.
    pub(crate) run: Option<UpstreamRun>,
}

#[derive(Debug, Clone)]
pub(crate) enum ChosenServer {
    /// No server has been selected as the upstream yet, because the first health check has not completed.
    Undetermined,
    /// This server is selected as the upstream.
    Is(Arc<Endpoint>),
    /// None of the candidate servers can be used as the upstream. The error explains why.
    Missing(OpenError),
}

/// The result of a health check of one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerHealth {
    /// Whether the server requires a password that its address does not have.
    pub(crate) auth: AuthRequirement,
    /// Whether the server requires a password of a client that has sent none. `Unknown` if it was not asked.
    pub(crate) anonymous: AuthRequirement,
    /// The server's role, or the reason why it is unknown.
    pub(crate) role: Result<Role, String>,
}

impl Chosen {
    pub(crate) fn new(upstream: &Upstream) -> watch::Sender<Self> {
        let server = match upstream {
            Upstream::Server(server) => ChosenServer::Is(Arc::new(server.clone())),
            Upstream::Servers(_) | Upstream::Service(_) => ChosenServer::Undetermined,
        };
        watch::Sender::new(Self { generation: 0, server, is_outdated: false, run: None })
    }

    pub(crate) fn server(&self) -> Option<&Arc<Endpoint>> {
        match &self.server {
            ChosenServer::Is(server) => Some(server),
            ChosenServer::Undetermined | ChosenServer::Missing(_) => None,
        }
    }

    /// Sets the server that is selected as the upstream. Returns whether it differs from the previous one, in which
    /// case `generation` is incremented.
    pub(crate) fn replace(&mut self, server: ChosenServer) -> bool {
        let is_other = match (&self.server, &server) {
            (ChosenServer::Is(previous), ChosenServer::Is(next)) => previous != next,
            (ChosenServer::Is(_), _) | (_, ChosenServer::Is(_)) => true,
            _ => false,
        };
        self.generation += u64::from(is_other);
        self.run.take_if(|_| is_other);
        self.server = server;
        self.is_outdated = false;
        is_other
    }
}

impl Upstreams {
    /// Selects the server to use as the upstream. Returns it, or `None` if none qualifies, together with the result of
    /// its health check or the reason why there is no server.
    pub(crate) async fn find(&self) -> (Option<Arc<Endpoint>>, Result<ServerHealth, OpenError>) {
        let current = self.chosen.borrow().server().cloned();
        if let Some(read) = &self.replicas {
            return self.find_replicas(read, current).await;
        }
        match &self.upstream {
            Upstream::Server(server) => (current, self.check_server(server).await),
            Upstream::Servers(servers) => self.find_among(servers, current.as_deref()).await,
            Upstream::Service(service) => self.find_by_sentinels(service, current).await,
        }
    }

    async fn find_among(
        &self,
        servers: &[Endpoint],
        current: Option<&Endpoint>,
    ) -> (Option<Arc<Endpoint>>, Result<ServerHealth, OpenError>) {
        let checks = join_all(servers.iter().map(|server| self.check_server(server))).await;
        let found: Vec<FoundRole> = checks.iter().map(found).collect();
        let current = current.and_then(|current| servers.iter().position(|server| server == current));
        let index = choose(&found, current);
        if let Some((server, check)) = index.and_then(|index| Some((servers.get(index)?, checks.get(index)?))) {
            return (Some(Arc::new(server.clone())), check.clone());
        }
        let reasons = servers.iter().zip(&checks).map(|(server, check)| rejection_reason(server, check));
        (None, Err(OpenError::missing("no primary", reasons).caused_by(&checks)))
    }

    /// Selects the primary that the Sentinels report as the upstream, and returns it with the result of its health
    /// check. Returns no server if that one reports being a replica. If no Sentinel replies, `current` is kept: access
    /// to the data must not depend on the Sentinels.
    async fn find_by_sentinels(
        &self,
        service: &SentinelService,
        current: Option<Arc<Endpoint>>,
    ) -> (Option<Arc<Endpoint>>, Result<ServerHealth, OpenError>) {
        let server = match (self.query_sentinels(service).await, current) {
            (Ok(server), _) => Arc::new(server),
            (Err(error), Some(current)) => {
                tracing::debug!(%error, "no sentinel reports the upstream; keeping the current server");
                current
            }
            (Err(error), None) => return (None, Err(error)),
        };
        let check = self.check_server(&server).await;
        if matches!(found(&check), FoundRole::Is(Role::Replica { .. })) {
            let reason = rejection_reason(&server, &check);
            return (None, Err(OpenError::missing(&format!("service {}", service.name), [reason])));
        }
        (Some(server), check)
    }

    pub(crate) async fn query_sentinels(&self, service: &SentinelService) -> Result<Endpoint, OpenError> {
        let client = self.sentinel_client();
        let replies = join_all(service.sentinels.iter().map(|sentinel| client.master(sentinel, &service.name))).await;
        for (sentinel, reply) in service.sentinels.iter().zip(&replies) {
            self.sentinel_failures.note(&sentinel.address, &service.name, reply.as_ref().err());
            self.counters.sentinel_errors.add(reply.is_err().into());
        }

        let current = self.chosen.borrow().server().cloned();
        let is_current = |address: &Address| {
            current.as_ref().is_some_and(|it| it.address == service.server(address.clone()).address)
        };
        let Some(report) = Report::newest(replies.iter().flatten(), is_current) else {
            let errors = replies.iter().filter_map(|reply| reply.as_ref().err()).map(ToString::to_string);
            return Err(OpenError::missing(&format!("service {}", service.name), errors));
        };
        let server = service.server(report.address.clone());
        let is_unrelated = current.is_some() && report.others.is_some() && !report.servers().any(is_current);
        if is_unrelated && 2 * replies.iter().flatten().filter(|it| it.may_be_related(report)).count() < replies.len() {
            return Err(OpenError::missing(&server.address.to_string(), ["too few sentinels name it".to_owned()]));
        }
        self.reject_own(&server).await?;
        Ok(server)
    }

    /// Fails if a discovered server is the proxy itself, which would relay in a loop.
    async fn reject_own(&self, server: &Endpoint) -> Result<(), OpenError> {
        if let Upstream::Service(_) = self.upstream
            && let Some(own) = self.own_addresses.get()
            && is_own_address(&server.address, own, self.connect_timeout).await
        {
            let reason = "Sentinel names the proxy's own address; correct `sentinel monitor`, or use address_map";
            return Err(OpenError::missing(&server.address.to_string(), [reason.to_owned()]));
        }
        Ok(())
    }

    /// Notifies `announced` of each failover that a sentinel announces. Never returns.
    ///
    /// The next periodic check would be too late: the old primary keeps accepting writes for seconds, and all of them
    /// are lost.
    pub(crate) async fn watch_sentinels(&self, announced: &Notify) {
        if let Upstream::Service(service) = &self.upstream {
            let client = self.sentinel_client();
            join_all(service.sentinels.iter().map(|sentinel| client.watch(sentinel, &service.name, announced))).await;
        }
        pending::<()>().await;
    }

    pub(crate) fn sentinel_client(&self) -> discovery::Client {
        discovery::Client {
            tcp: self.tcp,
            connect_timeout: self.connect_timeout.min(self.answer_timeout),
            timeout: self.answer_timeout,
            reply_nesting: self.reply_nesting,
        }
    }

    /// Checks over a short-lived connection whether the server replies, whether it requires a password, and what its
    /// role is.
    pub(crate) async fn check_server(&self, server: &Endpoint) -> Result<ServerHealth, OpenError> {
        let check = async {
            self.reject_own(server).await?;
            let mut conversation = self.reach(server).await?;
            self.require_checks(&mut conversation, server).await?;
            let has_untrusted_clients = self.has_untrusted_clients.load(Ordering::Relaxed);
            let mut anonymous = AuthRequirement::Unknown;
            if server.password.is_some() && has_untrusted_clients {
                anonymous = dial::anonymous_requirement(&mut conversation, server).await?;
            }

            // The login also fails if the server has lost its password, which protected mode must learn.
            let login = dial::set_up(conversation, server, None, &ConnectOptions::default()).await;
            let login = login.inspect_err(|error| self.known_login.note_failure(error));
            let mut conversation = login.map_err(|error| error.with_anonymous(anonymous))?.server;
            if has_untrusted_clients {
                self.known_login.note_accepted(server, &mut conversation).await?;
            }

            let auth = if server.password.is_none() && has_untrusted_clients {
                dial::anonymous_requirement(&mut conversation, server).await?
            } else {
                dial::auth_requirement(&mut conversation, server).await?
            };
            if server.password.is_none() {
                anonymous = auth;
            }
            let role = match auth {
                AuthRequirement::Password => Err("demands a password".to_owned()),
                _ => role(&mut conversation).await.map_err(|error| OpenError::system(&server.address, &error))?,
            };
            if let Some(check) = self.cluster_check.as_ref().filter(|_| auth != AuthRequirement::Password) {
                check.ask(&mut conversation).await.map_err(|error| OpenError::system(&server.address, &error))?;
            }
            Ok(ServerHealth { auth, anonymous, role })
        };
        self.with_answer_timeout(server, check).await
    }

    pub(crate) async fn connect(&self, server: &Endpoint) -> Result<Conversation, OpenError> {
        let dialled = dial::set_up(self.reach(server).await?, server, None, &ConnectOptions::default()).await;
        dialled.map(|dialled| dialled.server)
    }

    async fn reach(&self, server: &Endpoint) -> Result<Conversation, OpenError> {
        // Stay within the health check's timeout, or a stalled TLS handshake would be reported as a generic timeout.
        let limit = self.connect_timeout.min(self.answer_timeout);
        dial::reach(server, &self.tcp, limit, self.reply_nesting).await
    }

    pub(crate) async fn with_answer_timeout<T>(
        &self,
        server: &Endpoint,
        work: impl Future<Output = Result<T, OpenError>>,
    ) -> Result<T, OpenError> {
        let limit: Duration = self.answer_timeout;
        timeout(limit, work).await.unwrap_or_else(|_| Err(OpenError::timed_out(&server.address, limit)))
    }
}

fn found(check: &Result<ServerHealth, OpenError>) -> FoundRole {
    match check {
        Ok(ServerHealth { role: Ok(role), .. }) => FoundRole::Is(*role),
        Ok(_) | Err(_) => FoundRole::Silent,
    }
}

/// Explains, for an error reply, why `server` was not selected as the upstream. `check` is the result of its health
/// check.
pub(crate) fn rejection_reason(server: &Endpoint, check: &Result<ServerHealth, OpenError>) -> String {
    match check {
        Err(error) => error.text(),
        Ok(ServerHealth { role: Err(reason), .. }) => format!("{}: {reason}", server.address),
        Ok(_) => format!("{}: is a replica", server.address),
    }
}

/// A server's role according to a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FoundRole {
    /// The server answered the health check with this replication role.
    Is(Role),
    /// The server did not reply, or did not report its role.
    Silent,
}

/// Selects the upstream among servers with the replication roles in `found`. Returns its index, or `None` if none
/// qualifies.
///
/// Two servers may claim to be primary: one that was partitioned or has restarted, and its successor. The one with
/// replicas is the better guess. On a tie the `current` server stays, since moving all clients back and forth is worse
/// than either choice. If the current server does not reply, it is kept until another is a primary: it may only be
/// slow.
///
/// Not used with Sentinel, where `Report::newest` picks among the Sentinels' answers.
pub(crate) fn choose(found: &[FoundRole], current: Option<usize>) -> Option<usize> {
    let is = |index: usize, role: Role| found.get(index) == Some(&FoundRole::Is(role));
    let is_primary = |index: &usize| {
        is(*index, Role::Primary { replicated: true }) || is(*index, Role::Primary { replicated: false })
    };
    let replicated = |index: &usize| is(*index, Role::Primary { replicated: true });
    let all = || current.into_iter().chain(0..found.len());
    let silent = |index: &usize| found.get(*index) == Some(&FoundRole::Silent);
    all().find(replicated).or_else(|| all().find(is_primary)).or_else(|| current.filter(silent))
}

/// A server's replication role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The server is a replication primary, so it accepts writes.
    Primary {
        /// Whether the primary has any replicas connected.
        replicated: bool,
    },
    /// The server is a replica of another server.
    Replica {
        /// Whether the replica's link to its primary is up.
        follows: bool,
    },
}

/// Queries a server's role. The inner error explains why the server did not report it.
pub(crate) async fn role(conversation: &mut Conversation) -> io::Result<Result<Role, String>> {
    let unclear = || Err("shows its role neither by ROLE nor by INFO".to_owned());
    if let Answer::Array(parts) = dial::query_internal(conversation, &[b"ROLE"]).await? {
        // The fields after the role name vary between servers, but a primary's replica list is always last.
        return Ok(match parts.as_slice() {
            [Answer::Bulk(name), .., last] if name == "master" => {
                Ok(Role::Primary { replicated: matches!(last, Answer::Array(replicas) if !replicas.is_empty()) })
            }
            [Answer::Bulk(name), ..] if name == "slave" || name == "replica" => {
                // `online` and `stable_sync` are Dragonfly's states.
                let is_up = |state: &[u8]| matches!(state, b"connected" | b"online" | b"stable_sync");
                Ok(Role::Replica { follows: matches!(parts.get(3), Some(Answer::Bulk(state)) if is_up(state)) })
            }
            _ => unclear(),
        });
    }
    // Fall back to INFO: the user may have permission for only one of the two commands.
    let info = match dial::query_internal(conversation, &[b"INFO", b"replication"]).await? {
        Answer::Bulk(info) => info,
        Answer::Error(words) => {
            return Ok(Err(format!("its role takes the right to ROLE or INFO: {}", sanitize(&words))));
        }
        _ => return Ok(unclear()),
    };
    let info = String::from_utf8_lossy(&info);
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim);
    Ok(match field("role") {
        Some("master") => Ok(Role::Primary { replicated: field("connected_slaves").is_some_and(|count| count != "0") }),
        Some("slave" | "replica") => Ok(Role::Replica { follows: field("master_link_status") == Some("up") }),
        _ => unclear(),
    })
}

/// A handle that tells a client's session when the server behind its upstream connection is no longer the upstream.
/// Held for the connection's lifetime.
///
/// When another server becomes the upstream, the handle is marked *retired* and the client must reconnect, as after any
/// failover. Each handle has its own flag and waker, so that a session can poll it on every request at almost no cost.
#[derive(Debug)]
pub struct Attachment {
    number: u64,
    state: Arc<AttachmentState>,
    all: Arc<Attachments>,
}

#[derive(Debug)]
struct AttachmentState {
    /// The upstream's generation when the connection was opened.
    generation: u64,
    is_retired: AtomicBool,
    has_refused_write: AtomicBool,
    session: AtomicWaker,
}

/// Whether the current upstream server is known to accept writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpstreamWrites {
    Accepted,
    Unconfirmed,
}

/// Registry of the open upstream connections, used to make their clients reconnect after a failover or restart.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    states: DashMap<u64, Arc<AttachmentState>>,
    next: AtomicU64,
    /// The upstream's latest generation. Connections of an earlier one are outdated, even if registered later.
    generation: AtomicU64,
    /// Notified when a server has refused a write with `READONLY`, to trigger a health check.
    check_requested: Notify,
}

impl Attachments {
    pub(crate) fn attach(self: &Arc<Self>, generation: u64) -> Attachment {
        let state = Arc::new(AttachmentState {
            generation,
            is_retired: AtomicBool::new(false),
            has_refused_write: AtomicBool::new(false),
            session: AtomicWaker::new(),
        });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.states.insert(number, Arc::clone(&state));
        Attachment { number, state, all: Arc::clone(self) }
    }

    /// Signals the clients of outdated upstream connections to reconnect, and returns how many connections were newly
    /// signalled. A connection is outdated if it was opened before `generation`.
    ///
    /// If the current upstream is known to accept writes, connections that got a `READONLY` error
    /// are outdated too.
    pub(crate) fn retire(&self, generation: u64, writes: UpstreamWrites) -> usize {
        self.generation.fetch_max(generation, Ordering::SeqCst);
        let is_stale = |state: &AttachmentState| {
            state.generation < generation
                || (writes == UpstreamWrites::Accepted && state.has_refused_write.load(Ordering::Relaxed))
        };
        let stale: BTreeMap<_, _> = self
            .states
            .iter()
            .filter(|state| is_stale(state))
            .map(|state| (*state.key(), Arc::clone(&state)))
            .collect();
        stale.values().filter(|state| state.retire()).count()
    }

    /// Waits until an upstream connection reports a `READONLY` error, which calls for a health check.
    pub(crate) async fn check_requested(&self) {
        self.check_requested.notified().await;
    }
}

impl AttachmentState {
    /// Marks the upstream connection as outdated and wakes its session, which then makes the client reconnect. Returns
    /// `false` if it was already marked.
    fn retire(&self) -> bool {
        let was_live = !self.is_retired.swap(true, Ordering::Release);
        self.session.wake();
        was_live
    }
}

impl Attachment {
    /// Registers another upstream connection to the same server process as this one. Returns a handle for it, which
    /// signals when that process is no longer the upstream.
    pub(crate) fn another(&self) -> Self {
        self.all.attach(self.state.generation)
    }

    /// Returns whether the server is no longer the upstream.
    pub fn is_retired(&self) -> bool {
        self.state.is_retired.load(Ordering::Acquire)
            || self.state.generation < self.all.generation.load(Ordering::SeqCst)
    }

    /// Waits until the server is no longer the upstream. The caller should then close the client, so that it
    /// reconnects. Cancel safe; only one task may wait at a time.
    pub async fn retired(&self) {
        poll_fn(|context| {
            self.state.session.register(context.waker());
            if self.is_retired() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Records a `READONLY` error, which suggests that the server has become a replica, and triggers a health check.
    /// The client is made to reconnect if the upstream turns out to be another server, or to accept writes after all.
    pub fn on_readonly(&self) {
        if !self.state.has_refused_write.swap(true, Ordering::Relaxed) {
            self.all.check_requested.notify_one();
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.all.states.remove(&self.number);
    }
}

#[cfg(test)]
mod tests;
