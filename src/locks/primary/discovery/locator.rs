//! Service discovery for a primary: which server is this member now.
//!
//! Every connection to a primary gets its endpoint from the primary's [`Locator`], and ends when that [`Location`] is
//! outdated. Waiting for the connection to fail would not do: a replaced master may be frozen, or keep answering.
//!
//! One outdated location is caught like any other replaced server, by the incarnations. A majority of them is not, so a
//! master under Sentinel also needs a recent confirmation, and [host names](super::names) are resolved periodically.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::time::timeout;

use crate::net::{Address, Endpoint, discovery, names};
use crate::primary::members::Reached;
use crate::primary::{NoVoteReason, QuarantineReason};
use crate::settings::{PrimariesConfig, PrimaryAddress};

const LOG_TARGET: &str = "redlock_proxy::primary::locator";

/// Tracks which server currently acts as one primary, following failovers and moved hash slots. Displays as the primary's
/// configured address, which never changes.
#[derive(Debug)]
pub(crate) struct Locator {
    pub(crate) address: PrimaryAddress,
    pub(crate) discovery: discovery::Client,
    current: Mutex<Arc<Location>>,
    slot_owner: Mutex<Option<SlotOwner>>,
    /// Notified when a connection to the primary fails, which may mean that its hash slot has a new master.
    link_failed: Notify,
    /// Why the location has changed, until a link reaches the new server.
    cause_of_move: Mutex<Option<QuarantineReason>>,
}

/// The part of a Redis Cluster that owns a primary's hash slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotOwner {
    /// The shard's position in the cluster, from 1, with the shards ordered by their lowest slot.
    pub shard: usize,
    /// The cluster node ID of the shard's master.
    pub node: String,
}

/// The server that currently acts as one of the primaries. On a failover this value is marked as outdated, and a new
/// `Location` replaces it.
#[derive(Debug)]
pub(crate) struct Location {
    /// The server's endpoint, or the reason why the lookup failed. `None` until the first lookup has finished.
    server: Option<Result<Endpoint, NoVoteReason>>,
    /// Set when a lookup replaces this location with a new one. `None` for an address that cannot move, so that its
    /// connections need not watch for a failover.
    outdated: Option<SetOnce<()>>,
    /// The server of the latest link that was admitted.
    reached: Mutex<Option<Reached>>,
}

impl Locator {
    pub(crate) fn new(address: &PrimaryAddress, config: &PrimariesConfig) -> Self {
        let location = match address {
            PrimaryAddress::Server(server) if names::movable(&server.address).is_none() => {
                Location { outdated: None, ..Location::new(Some(Ok(server.clone()))) }
            }
            PrimaryAddress::Server(server) => Location::new(Some(Ok(server.clone()))),
            PrimaryAddress::Service { .. } | PrimaryAddress::Slot { .. } => Location::new(None),
        };
        // A link's first attempt includes the lookup, and must have time left for the handshake.
        let limit = config.connect_timeout / 2;
        let reply_nesting = config.reply_nesting;
        let discovery = discovery::Client { tcp: config.tcp, connect_timeout: limit, timeout: limit, reply_nesting };
        let current = Mutex::new(Arc::new(location));
        Self {
            address: address.clone(),
            discovery,
            current,
            slot_owner: Mutex::default(),
            link_failed: Notify::new(),
            cause_of_move: Mutex::default(),
        }
    }

    /// Returns the primary's current server without waiting. It is still unknown if the first lookup has not
    /// finished.
    pub(crate) fn current(&self) -> Arc<Location> {
        Arc::clone(&self.current.lock())
    }

    /// Returns the primary's current server, waiting for the first lookup if necessary.
    pub(crate) async fn locate(&self) -> Arc<Location> {
        let location = self.current();
        if location.server.is_none() {
            location.outdated().await;
        }
        self.current()
    }

    /// Reports that a connection to the primary has failed for `reason`, and returns the reason to show.
    pub(crate) fn report_failure(&self, reason: NoVoteReason) -> NoVoteReason {
        self.link_failed.notify_one();
        match reason {
            // `MOVED` is a mistake in the configuration only if the address is fixed.
            NoVoteReason::ClusterNode if self.address.slot().is_some() => NoVoteReason::Replaced,
            reason => reason,
        }
    }

    /// Waits for a call of [`report_failure`](Self::report_failure), including one since the previous wait.
    pub(crate) async fn link_failed(&self) {
        self.link_failed.notified().await;
    }

    pub(crate) fn slot_owner(&self) -> Option<SlotOwner> {
        self.slot_owner.lock().clone()
    }

    pub(crate) fn set_owner(&self, owner: SlotOwner) {
        *self.slot_owner.lock() = Some(owner);
    }

    /// Makes `server` the primary's current server (or lookup error). If that is a change, the connections to the
    /// previous server end.
    pub(crate) fn set(&self, server: Result<Endpoint, NoVoteReason>) {
        self.set_because(server, QuarantineReason::FailedOver);
    }

    pub(crate) fn take_cause_of_move(&self) -> Option<QuarantineReason> {
        self.cause_of_move.lock().take()
    }

    /// Like [`set`](Self::set), with the `cause` to report if the server is another.
    pub(crate) fn set_because(&self, server: Result<Endpoint, NoVoteReason>, cause: QuarantineReason) {
        let mut current = self.current.lock();
        if current.server.as_ref() == Some(&server) {
            return;
        }
        match (current.address(), &server) {
            (Some(from), Ok(to)) => {
                tracing::warn!(target: LOG_TARGET, primary = %self, %from, to = %to.address, "primary {cause}");
                *self.cause_of_move.lock() = Some(cause);
            }
            (None, Ok(at)) => tracing::info!(target: LOG_TARGET, primary = %self, at = %at.address, "primary located"),
            (_, Err(_)) => {}
        }
        replace(&mut current, Some(server));
    }

    /// Ends the connections to `location`, so that they resolve its name again. Returns `false` if it is outdated already.
    pub(crate) fn renew(&self, location: &Arc<Location>) -> bool {
        let mut current = self.current.lock();
        let is_current = Arc::ptr_eq(&current, location);
        if is_current {
            replace(&mut current, location.server.clone());
        }
        is_current
    }
}

fn replace(current: &mut Arc<Location>, server: Option<Result<Endpoint, NoVoteReason>>) {
    if let Some(outdated) = &std::mem::replace(current, Arc::new(Location::new(server))).outdated {
        let _ = outdated.set(());
    }
}

impl fmt::Display for Locator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl Location {
    fn new(server: Option<Result<Endpoint, NoVoteReason>>) -> Self {
        Self { server, outdated: Some(SetOnce::new()), reached: Mutex::default() }
    }

    /// The server to connect to, or the reason why none is known.
    pub(crate) fn endpoint(&self) -> Result<&Endpoint, NoVoteReason> {
        self.server.as_ref().ok_or(NoVoteReason::NotConnected)?.as_ref().map_err(Clone::clone)
    }

    /// The server's address, if it is known.
    pub(crate) fn address(&self) -> Option<&Address> {
        self.endpoint().ok().map(|endpoint| &endpoint.address)
    }

    pub(crate) fn reached(&self) -> Option<Reached> {
        self.reached.lock().clone()
    }

    pub(crate) fn set_reached(&self, reached: Option<Reached>) {
        *self.reached.lock() = reached;
    }

    /// Whether the primary is located through Sentinel, a cluster or a host name, so that it can move to another server.
    pub(crate) fn can_move(&self) -> bool {
        self.outdated.is_some()
    }

    /// Runs `work`. If the primary fails over to another server first, cancels it and returns `ConnectionLost`.
    pub(crate) async fn unless_moved<T>(&self, work: impl Future<Output = T>) -> Result<T, NoVoteReason> {
        tokio::select! {
            biased;
            () = self.outdated() => Err(NoVoteReason::ConnectionLost),
            output = work => Ok(output),
        }
    }

    /// Sleeps for `delay` before a reconnect. A failover ends the sleep early, since the failures were those of the
    /// previous server.
    pub(crate) async fn back_off(&self, delay: Duration) {
        let _ = timeout(delay, self.outdated()).await;
    }

    async fn outdated(&self) {
        match &self.outdated {
            Some(outdated) => *outdated.wait().await,
            None => pending().await,
        }
    }
}
