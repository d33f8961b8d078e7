//! Watches the proxy at which a request for a lock is waiting.
//!
//! A connection that waits is silent, and so is a proxy that has frozen or lost its quorum. The end of a short `WAIT`
//! tells them apart only late, since a decision may take several seconds more. So a second connection probes the proxy.

use std::time::Duration;

use redlock_proxy_client::protocol::{RequestError, Rotation};
use redlock_resp::Answer;
use tokio::time::{sleep, timeout};

use super::client::{Connection, LockClient, current, timed_out};
use crate::cli::proxy::Status;
use crate::config::Endpoint;
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_PROBE_ATTEMPTS, RUN_PROBE_SPARE_CONNECTIONS, RUN_TTL_DEFAULT};

/// The timing of the probes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Probes {
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
}

impl Probes {
    /// Returns a timing that finds a working proxy within a third of the ttl, even if all others are silent.
    pub(super) fn new(ttl: Duration, proxies: Rotation) -> Self {
        let ttl = ttl.min(RUN_TTL_DEFAULT);
        Self { interval: ttl / 12, timeout: ttl / 5 / (proxies.count() - 1).max(1) }
    }

    /// Probes the current proxy on the client's own connection, before a request is sent there.
    pub(super) async fn check(self, client: &mut LockClient) -> Result<Status, RequestError> {
        let has_alternative = client.proxies.untried() > 1;
        // With a short ttl, the handshake with a distant proxy may take longer than a probe.
        let time_limit = if has_alternative { self.timeout } else { self.timeout.max(RUN_CONNECT_TIMEOUT) };
        let status = probe(client, time_limit).await?;
        if !status.has_quorum && has_alternative {
            return Err(no_quorum(current(client).0));
        }
        Ok(status)
    }

    /// Probes the proxy that answered [`check`](Self::check) with `checked`. Returns when it no longer works.
    pub(super) async fn watch(self, proxy: &Endpoint, connection: &mut Connection, checked: &Status) -> RequestError {
        loop {
            sleep(self.interval).await;
            match timeout(self.timeout, self.has_quorum(proxy, connection, checked)).await {
                Ok(true) => {}
                Ok(false) => return no_quorum(proxy),
                Err(_) => return timed_out(proxy, self.timeout),
            }
        }
    }

    /// Sends one probe. Behind a load balancer, reconnects until it reaches the process that was `checked`.
    async fn has_quorum(self, proxy: &Endpoint, connection: &mut Connection, checked: &Status) -> bool {
        let mut spare = Vec::new();
        loop {
            match connection.ask(proxy, &Status::REQUEST, self.timeout).await.map(|info| Status::of(&info)) {
                Ok(status) if status.run_id == checked.run_id || checked.run_id.is_none() => return status.has_quorum,
                // A proxy that is full, or has a new password, still serves its existing connections.
                Err(RequestError::Reply(_)) => return true,
                Ok(_) | Err(_) => spare.push(std::mem::take(connection)),
            }
            spare.truncate(RUN_PROBE_SPARE_CONNECTIONS);
            sleep(self.timeout / RUN_PROBE_ATTEMPTS).await;
        }
    }
}

/// Queries the current proxy on the client's own connection. Unlike a request, this leaves nothing in doubt if it fails.
pub(super) async fn probe(client: &mut LockClient, time_limit: Duration) -> Result<Status, RequestError> {
    let (proxy, connection) = current(client);
    match connection.ask(proxy, &Status::REQUEST, time_limit).await {
        Ok(info) => Ok(Status::of(&info)),
        // The request itself will get the more useful error.
        Err(RequestError::Reply(_)) => Ok(Status::of(&Answer::Null)),
        Err(error) => Err(error),
    }
}

fn no_quorum(proxy: &Endpoint) -> RequestError {
    RequestError::Failed(format!("{}: no quorum of primaries votes; see `redlock-proxy primaries`", proxy.address))
}

#[cfg(test)]
mod tests;
