//! Service discovery for a primary: which server is this member now.
//!
//! Every connection to a primary gets its endpoint from the primary's [`Locator`], and ends when that [`Location`] is
//! outdated. Waiting for the connection to fail would not do: a replaced master may be frozen, or keep answering.
//!
//! Discovery only affects availability. A wrong or outdated location is caught like any other replaced server, by the
//! marker and the incarnations.

use std::fmt;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, SetOnce};
use tokio::time::timeout;

use super::NoVoteReason;
use super::reason::sanitized_text;
use crate::config::{Address, Config, Endpoint, PrimaryAddress, SentinelService};
use crate::limits::SENTINEL_INTERVAL;
use crate::net::discovery;
use crate::net::sentinel::Report;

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
    /// Set when a lookup replaces this location with a new one. `None` for a fixed address, so that its
    /// connections need not watch for a failover.
    outdated: Option<SetOnce<()>>,
}

impl Locator {
    pub(crate) fn new(address: &PrimaryAddress, config: &Config) -> Self {
        let location = match address {
            PrimaryAddress::Server(server) => Location { server: Some(Ok(server.clone())), outdated: None },
            PrimaryAddress::Service { .. } | PrimaryAddress::Slot { .. } => {
                Location { server: None, outdated: Some(SetOnce::new()) }
            }
        };
        // A link's first attempt includes the lookup, and must have time left for the handshake.
        let limit = config.connect_timeout / 2;
        let reply_nesting = config.limits.reply_nesting;
        let discovery = discovery::Client { tcp: config.tcp, connect_timeout: limit, timeout: limit, reply_nesting };
        let current = Mutex::new(Arc::new(location));
        Self { address: address.clone(), discovery, current, slot_owner: Mutex::default(), link_failed: Notify::new() }
    }

    /// Returns the primary's current server without waiting. It is still unknown if the first lookup has not
    /// finished.
    pub(crate) fn current(&self) -> Arc<Location> {
        Arc::clone(&locked(&self.current))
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
    pub(super) async fn link_failed(&self) {
        self.link_failed.notified().await;
    }

    pub(super) fn slot_owner(&self) -> Option<SlotOwner> {
        locked(&self.slot_owner).clone()
    }

    pub(super) fn set_owner(&self, owner: SlotOwner) {
        *locked(&self.slot_owner) = Some(owner);
    }

    /// Follows the Sentinel failovers of this primary forever. Returns immediately for any other kind of primary: the
    /// hash slots of a cluster are followed together, by `cluster::Follower`.
    pub(crate) async fn run(self: Arc<Self>) {
        match &self.address {
            PrimaryAddress::Server(_) | PrimaryAddress::Slot { .. } => {}
            PrimaryAddress::Service { service, .. } => self.follow_sentinels(service).await,
        }
    }

    /// Queries each sentinel periodically, and whenever it announces a failover. The sentinels are queried
    /// independently, so that an unresponsive one does not delay a failover.
    async fn follow_sentinels(&self, service: &SentinelService) {
        let reports = &Mutex::new(Reports::new(service.sentinels.len()));
        let follow = |(index, sentinel)| async move {
            let announced = Notify::new();
            let poll = async {
                loop {
                    let reply = self.discovery.master(sentinel, &service.name).await;
                    self.record(service, &mut locked(reports), index, reply.map_err(|error| error.to_string()));
                    let _ = timeout(SENTINEL_INTERVAL, announced.notified()).await;
                }
            };
            tokio::join!(poll, self.discovery.watch(sentinel, &service.name, &announced));
        };
        join_all(service.sentinels.iter().enumerate().map(follow).collect::<Vec<_>>()).await;
    }

    fn record(&self, service: &SentinelService, reports: &mut Reports, index: usize, reply: Result<Report, String>) {
        let was_failing = reports.errors().is_some();
        reports.record(index, reply);
        let errors = reports.errors();
        if let Some(errors) = errors.as_ref().filter(|_| !was_failing) {
            tracing::warn!(primary = %self, errors, "no sentinel reports this primary's master");
        }
        match (&reports.master, errors) {
            (Some(master), _) => self.set(Ok(service.server(master.address.clone()))),
            (None, Some(errors)) => {
                let reason = format!("no sentinel reports its master: {errors}");
                self.set(Err(NoVoteReason::Other(sanitized_text(reason.as_bytes()))));
            }
            (None, None) => {}
        }
    }

    /// Makes `server` the primary's current server (or lookup error). If that is a change, the connections to the
    /// previous server end.
    pub(super) fn set(&self, server: Result<Endpoint, NoVoteReason>) {
        let mut current = locked(&self.current);
        if current.server.as_ref() == Some(&server) {
            return;
        }
        match (current.address(), &server) {
            (Some(from), Ok(to)) => tracing::warn!(primary = %self, %from, to = %to.address, "primary failed over"),
            (None, Ok(at)) => tracing::info!(primary = %self, at = %at.address, "primary located"),
            (_, Err(_)) => {}
        }
        let next = Arc::new(Location { server: Some(server), outdated: Some(SetOnce::new()) });
        if let Some(outdated) = &std::mem::replace(&mut *current, next).outdated {
            let _ = outdated.set(());
        }
    }
}

impl fmt::Display for Locator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl Location {
    /// The server to connect to, or the reason why none is known.
    pub(crate) fn endpoint(&self) -> Result<&Endpoint, NoVoteReason> {
        self.server.as_ref().ok_or(NoVoteReason::NotConnected)?.as_ref().map_err(Clone::clone)
    }

    /// The server's address, if it is known.
    pub(crate) fn address(&self) -> Option<&Address> {
        self.endpoint().ok().map(|endpoint| &endpoint.address)
    }

    /// Whether the primary is located through Sentinel or a cluster, so that a failover can move it to another server.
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

/// The sentinels' latest replies, and the master that follows from them. No I/O.
#[derive(Debug)]
struct Reports {
    /// Each sentinel's latest report or error; `None` until the first query to that sentinel has finished.
    replies: Vec<Option<Result<Report, String>>>,
    /// The master selected from the sentinels' reports; `None` until the first selection. It is kept while no sentinel
    /// replies, because locks must not depend on the sentinels being available.
    master: Option<Report>,
}

impl Reports {
    fn new(sentinels: usize) -> Self {
        Self { replies: vec![None; sentinels], master: None }
    }

    /// Records the reply of the sentinel at `index`, and selects the reported master with the highest configuration
    /// epoch.
    ///
    /// A minority of the sentinels may be partitioned and out of date. So the selection goes back to an older epoch, as
    /// is necessary after sentinels have lost their state, only if at least half of them have reported. The first
    /// selection also waits for half of them, unless all the others have failed.
    fn record(&mut self, index: usize, reply: Result<Report, String>) {
        self.replies[index] = Some(reply);
        let reports = || self.replies.iter().flatten().flatten();
        // On a tie, the current master stays.
        let current = reports().filter(|report| Some(&report.address) == self.master.as_ref().map(|at| &at.address));
        let Some(newest) = Report::newest(current.chain(reports())) else { return };
        let is_credible = match &self.master {
            _ if 2 * reports().count() >= self.replies.len() => true,
            Some(master) => newest.epoch >= master.epoch,
            None => self.replies.iter().all(Option::is_some),
        };
        if is_credible {
            self.master = Some(newest.clone());
        }
    }

    /// Returns the sentinels' errors as one message if the latest query to every sentinel has failed, and `None`
    /// otherwise.
    fn errors(&self) -> Option<String> {
        let errors = self.replies.iter().map(|reply| reply.as_ref()?.as_ref().err().map(String::as_str));
        Some(errors.collect::<Option<Vec<_>>>()?.join(", "))
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
