//! The link: one ordered, pipelined connection to one primary, kept open for as long as the proxy runs.
//!
//! Operations queued since the last wake-up are written together as a batch, and their replies are processed in the
//! same order. So on one primary, operations on a key take effect in the order in which they were submitted. Each batch
//! ends with queries for the primary's clock and marker, whose replies show whether the batch's votes count. On Dragonfly,
//! both orders need [barriers](barrier).
//!
//! An operation has one of three outcomes. *Answered*: the server reported the result. *Silent*: it was written, but no
//! usable reply arrived in time; it may have been executed, and it keeps its slot in the reply order. *Unsent*: it was
//! never written, because there is no connection, the queue is full, or its round no longer needs it.
//!
//! A slow server keeps its connection, because reconnecting would lose the ordering. The connection is replaced only
//! when it breaks, or stays silent while a new one is answered. The new connection [ends the previous
//! one](stale) on the server, sends the releases that are still pending, and only then takes new work.
//!
//! The logic does no I/O: [`Link`] is the state that outlives connections, and
//! [`Connection`](connection::Connection) is the state machine of one. `driver` runs both on tokio.
//!
//! The link enforces the timeouts: every ticket is cast by a reply, a deadline, a lost connection or a drop, so rounds
//! need no timers. Any received byte shows that the primary is alive, since one reply may have hundreds of megabytes.
//!
//! The marker is read in every batch instead of being tracked with `CLIENT TRACKING`, because Dragonfly's invalidation
//! arrives after replies that the loss has already affected.
//!
//! A vote to grant or extend a lock counts for up to 5 s. A reply that a key is *not* held counts only within the
//! request's timeout. By a later time, the primary may have lost its data and been allowed to vote again, and could
//! report as free a lock that was held when the request was made.
//!
//! A link that has waited 25 ms for a reply, with a backlog of 2,048 operations, *sheds* the unsent ones whose rounds
//! the other primaries have decided. Repairs and pending releases make up for them.
//!
//! A server that has had a replica confirms its role in every batch, unless it is in a cluster. After a demotion it can
//! have older data under the same marker.

pub(crate) mod barrier;
pub(crate) mod connection;
pub(crate) mod control;
pub(crate) mod driver;
pub(crate) mod groups;
pub(crate) mod handshake;
pub(crate) mod inbox;
pub(crate) mod pipeline;
mod script_hang;
pub(crate) mod shard;
pub(crate) mod stale;
mod surveys;
pub(crate) mod window;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::watch;

use self::control::Dialect;
use self::handshake::{RoleQuery, ServerRuns};
use self::inbox::Inbox;
use self::surveys::Surveys;
use super::discovery::locator::Locator;
use super::durability::Durability;
use super::members::Evictions;
use super::members::{Membership, OtherKind, ServerId};
use super::own_keys::OwnKeys;
use super::shared_members::SharedMembers;
use super::status::PrimaryState;
use super::status::logged::Logged;
use super::writes::WriteRefusal;
use super::{LastError, Links, NoVoteReason};
use crate::backoff::Backoff;
use crate::counters::Counters;
use crate::entropy::Entropy;
use crate::limits::{RECONNECT_FIRST, RECONNECT_MAX};
use crate::lock::NodeId;
use crate::net::Tcp;
use crate::net::tls::PLAIN_HINT;
use crate::settings::EvictionCheck;

const LOG_TARGET: &str = "redlock_proxy::primary::link";

/// The state of a link that survives reconnects: its settings and its operation queue.
#[derive(Debug)]
pub struct Link {
    settings: Settings,
    inbox: Arc<Inbox>,
    /// Set to `true` once this link's first connection attempt has an outcome. The first lock commands after startup
    /// wait for that.
    tried: watch::Sender<bool>,
}

impl Link {
    pub(crate) fn new(settings: Settings, inbox: Arc<Inbox>, tried: watch::Sender<bool>) -> Self {
        Self { settings, inbox, tried }
    }

    /// Waits until there may be something to send to the primary: an operation was submitted, or the membership state
    /// changed.
    pub fn notified(&self) -> impl Future<Output = ()> {
        self.inbox.filled()
    }

    /// Runs `change` on the state that decides which primaries may vote, which all of the proxy's connections share.
    /// Returns `None` if that state is not kept, because primaries are trusted never to lose data.
    fn with_members<R>(&self, change: impl FnOnce(&mut Membership) -> R) -> Option<R> {
        self.settings.members.as_ref().map(|members| members.change(change))
    }

    /// Marks the link as disconnected: queued and new operations fail immediately instead of waiting for a connection.
    pub fn disconnect(&self, reason: &NoVoteReason) {
        self.inbox.disconnect(reason);
        self.settings.write_refusal.clear();
        self.with_members(|known| known.lost(self.settings.node));
        self.log_no_vote(reason);
        self.tried.send_replace(true);
    }

    /// Records `reason`, why there is no connection to the primary, in the status that `INFO` shows. Logs a warning
    /// only when the primary's state changes.
    fn log_no_vote(&self, reason: &NoVoteReason) {
        let status = &self.inbox.status;
        status.set_error(LastError::NoVote(reason.clone()));
        let state = PrimaryState::after(reason);
        let Settings { locator, logged, .. } = &self.settings;
        let is_new_state = status.state() != state && logged.is_new_state(state.to_string());
        if is_new_state {
            logged.forget_findings();
        }
        // A server that was unreachable may now say why it refuses.
        let is_new_refusal = matches!(reason, NoVoteReason::Other(error) if logged.is_new_finding(&*error.text));
        if is_new_state || is_new_refusal {
            let is_untried = status.state() == PrimaryState::Connecting && locator.address.tls().is_none();
            let may_expect_tls =
                *reason == NoVoteReason::ConnectionLost || reason.other_kind() == Some(OtherKind::MayExpectTls);
            let hint = (is_untried && may_expect_tls).then_some(PLAIN_HINT);
            tracing::warn!(target: LOG_TARGET, primary = %locator, %reason, hint, "this primary does not vote");
        } else {
            tracing::debug!(target: LOG_TARGET, primary = %locator, %reason, "still does not vote");
        }
        status.set_state(state, self.inbox.clock.now());
    }
}

/// What the handshake has established about a connection and its server.
#[derive(Debug)]
pub struct Peer {
    /// The server's `CLIENT ID` for this connection.
    client_id: i64,
    /// The run id of the server process.
    run: String,
    dialect: Dialect,
    /// The server's last clock reading, in microseconds of Unix time.
    time: u64,
    /// How long that reading took.
    round_trip: Option<Duration>,
    /// The server's name and version.
    server: String,
    /// As of the handshake, except that the policy follows the probes.
    evictions: Evictions,
    role_query: RoleQuery,
}

/// The backoff between connection attempts. Use it with jitter, so that proxies that lost a primary at the same time do
/// not reconnect at the same time.
pub(crate) const RECONNECT_BACKOFF: Backoff = Backoff::between(RECONNECT_FIRST, RECONNECT_MAX);

/// The configuration of one link: the settings for its primary, and the state shared by all primaries of the set.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) node: NodeId,
    pub(crate) locator: Arc<Locator>,
    /// The addresses of all primaries, in configuration order.
    pub(crate) addresses: Arc<[Arc<str>]>,
    pub(crate) keys: Arc<OwnKeys>,
    /// Tells this set from others on the same server.
    pub(crate) set_id: u32,
    pub(crate) connect_timeout: Duration,
    pub(crate) silence_timeout: Duration,
    /// A request with a shorter timeout does not count as one that the primary has missed.
    pub(crate) fair_timeout: Duration,
    pub(crate) probe_interval: Duration,
    pub(crate) tcp: Tcp,
    pub(crate) reply_nesting: usize,
    pub(crate) evictions: EvictionCheck,
    pub(crate) counters: Arc<Counters>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) server_runs: Arc<ServerRuns>,
    /// The number of links to this primary.
    pub(crate) links: Arc<Links>,
    /// The membership state, which decides whether a primary may vote. `None` if primaries are trusted never to lose
    /// data.
    pub(crate) members: Option<Arc<SharedMembers>>,
    pub(crate) surveys: Arc<Surveys>,
    pub(crate) logged: Arc<Logged>,
    pub(crate) write_refusal: Arc<WriteRefusal>,
    pub(crate) durability: Arc<Durability>,
    pub(crate) may_block: Arc<AtomicBool>,
}

impl Settings {
    /// Records the data loss on `server` that `reason` shows, if any.
    pub(crate) fn record_loss(&self, server: ServerId, reason: &NoVoteReason) {
        if let Some((members, loss)) = self.members.as_ref().zip(reason.data_loss()) {
            members.change(|known| known.record_loss(self.node, server, loss));
        }
    }
}

#[cfg(test)]
mod tests;
