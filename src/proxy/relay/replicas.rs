//! Read load balancing over replicas, for listeners with `replicas: true`.
//!
//! Connections are assigned round-robin to replicas whose replication link is up. If there are none they go to the
//! primary, and failing that to replicas whose link is down. When a server drops out of the rotation, all clients are
//! disconnected, so that they reconnect and are rebalanced.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::selection::{Role, ServerHealth, rejection_reason};
use super::{AuthRequirement, OpenError, Upstreams};
use crate::config::{Endpoint, SentinelService, Upstream};
use crate::limits::UPSTREAM_SERVERS;

/// Round-robin queue of the servers to read from.
#[derive(Debug, Default)]
pub(crate) struct ReadServers(Mutex<VecDeque<Arc<Endpoint>>>);

impl ReadServers {
    /// Returns the next server in the rotation.
    pub(crate) fn next(&self) -> Option<Arc<Endpoint>> {
        let mut servers = self.0.lock();
        let next = servers.pop_front()?;
        servers.push_back(Arc::clone(&next));
        Some(next)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Endpoint>> {
        self.0.lock().iter().cloned().collect()
    }

    /// Replaces the round-robin list of servers to read from with `next`. Returns whether any server was removed.
    fn replace(&self, next: &[&Endpoint]) -> bool {
        let mut servers = self.0.lock();
        let has_lost = servers.iter().any(|server| !next.contains(&&**server));
        if has_lost || servers.len() != next.len() {
            *servers = next.iter().map(|&server| Arc::new(server.clone())).collect();
        }
        has_lost
    }
}

impl Upstreams {
    /// Whether two connections may reach different servers.
    pub(crate) fn rotates_replicas(&self) -> bool {
        self.replicas.as_ref().is_some_and(|replicas| replicas.0.lock().len() > 1)
    }

    /// Health-checks the upstream's servers, and stores those that are best for reads in `read`: normally the replicas
    /// whose replication link is up. Returns one of them, preferring the server `current`, with the result of its
    /// check. If none is usable, returns `current` and an error.
    pub(crate) async fn find_replicas(
        &self,
        read: &ReadServers,
        current: Option<Arc<Endpoint>>,
    ) -> (Option<Arc<Endpoint>>, Result<ServerHealth, OpenError>) {
        let servers = match &self.upstream {
            Upstream::Server(server) => vec![server.clone()],
            Upstream::Servers(servers) => servers.clone(),
            Upstream::Service(service) => self.servers_of(service, read).await,
        };
        let checks = join_all(servers.iter().map(|server| self.check_server(server))).await;
        let Some(best) = checks.iter().filter_map(rank).min() else {
            let reasons = servers.iter().zip(&checks).map(|(server, check)| rejection_reason(server, check));
            return (current, Err(OpenError::missing("no replica and no primary", reasons).caused_by(&checks)));
        };
        let (usable, mut checks): (Vec<_>, Vec<_>) =
            servers.iter().zip(checks).filter(|(_, check)| rank(check) == Some(best)).unzip();
        if read.replace(&usable) {
            let generation = self.chosen.borrow().generation;
            self.start_generation(generation, None);
        }

        // Protected mode goes by the returned check, so it must be that of the least protected server.
        let is_protected = |index: usize| checks[index].as_ref().is_ok_and(|it| it.auth == AuthRequirement::Password);
        let is_other = |index: usize| Some(usable[index]) != current.as_deref();
        let index = (0..usable.len()).min_by_key(|index| (is_protected(*index), is_other(*index))).unwrap_or(0);
        (Some(Arc::new(usable[index].clone())), checks.swap_remove(index))
    }

    /// Returns the replication primary and the replicas that the Sentinels report for `service`. If no Sentinel
    /// replies, returns the servers in `read`, which are currently used for reads.
    async fn servers_of(&self, service: &SentinelService, read: &ReadServers) -> Vec<Endpoint> {
        let Ok(primary) = self.query_sentinels(service).await else {
            return read.0.lock().iter().map(|server| (**server).clone()).collect();
        };
        let client = self.sentinel_client();
        let replies = join_all(service.sentinels.iter().map(|sentinel| client.replicas(sentinel, &service.name))).await;
        let mut servers = vec![primary];
        for replica in replies.into_iter().flatten().flatten() {
            let server = service.server(replica.address);
            if !servers.contains(&server) && servers.len() < UPSTREAM_SERVERS {
                servers.push(server);
            }
        }
        servers
    }
}

/// Ranks a server for reads; lower is better. Returns `None` if its role is unknown.
fn rank(check: &Result<ServerHealth, OpenError>) -> Option<u8> {
    Some(match check.as_ref().ok()?.role.as_ref().ok()? {
        Role::Replica { follows: true } => 0,
        Role::Primary { replicated: true } => 1,
        Role::Primary { replicated: false } => 2,
        Role::Replica { follows: false } => 3,
    })
}
