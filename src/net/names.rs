//! Notices that a host name no longer leads to the peer of an open connection, which a replaced server may keep serving.
//!
//! A failed lookup proves nothing. Neither does one answer without the peer's address, since a name server may return a
//! different subset of a name's addresses each time.

use std::io;
use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::limits::{NAME_INTERVAL, NAME_RECHECK_INTERVAL, NAME_RECHECK_TIME};
use crate::resolver::resolve_uncached;
use crate::{Address, Conversation};

const LOG_TARGET: &str = "redlock_proxy::net::names";

/// Returns the host and port if the host is a name that may move: neither an IP address nor `localhost`.
pub fn movable(address: &Address) -> Option<(&str, u16)> {
    let Address::Tcp { host, port } = address else { return None };
    let is_literal = host.split('%').next().is_some_and(|address| address.parse::<IpAddr>().is_ok());
    (!is_literal && !host.eq_ignore_ascii_case("localhost")).then_some((host, *port))
}

/// Returns the name's addresses if repeated lookups show none of `known`. Otherwise, or if lookups fail, returns `None`.
pub async fn other_addresses(address: &Address, known: &[IpAddr]) -> Option<Vec<SocketAddr>> {
    let (host, port) = movable(address)?;
    other_addresses_by(|| lookup(host, port), known).await
}

async fn other_addresses_by<F: Future<Output = io::Result<Vec<SocketAddr>>>>(
    mut lookup: impl FnMut() -> F,
    known: &[IpAddr],
) -> Option<Vec<SocketAddr>> {
    // A connection to the unspecified address has a loopback peer.
    let is_known = |found: &SocketAddr| known.contains(&found.ip()) || found.ip().is_unspecified();
    let mut others = lookup().await.ok().filter(|found| !found.is_empty() && !found.iter().any(is_known))?;
    let end = Instant::now() + NAME_RECHECK_TIME;
    let mut is_confirmed = false;
    while Instant::now() < end {
        sleep(NAME_RECHECK_INTERVAL).await;
        for found in lookup().await.unwrap_or_default() {
            if is_known(&found) {
                return None;
            }
            is_confirmed = true;
            if !others.contains(&found) {
                others.push(found);
            }
        }
    }
    is_confirmed.then_some(others)
}

async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = resolve_uncached(host, port).await;
    tracing::debug!(target: LOG_TARGET, host, ?found, "name resolved");
    found
}

/// Replaces a polling connection whose name has moved. Lookups may take seconds, so they run beside the polls.
#[derive(Debug, Default)]
pub struct NameWatch(Mutex<Watched>);

#[derive(Debug, Default)]
struct Watched {
    peer: Option<IpAddr>,
    /// A peer to which the name no longer leads.
    outdated: Option<IpAddr>,
}

impl NameWatch {
    /// Resolves `address` periodically, forever. Returns immediately if it cannot move.
    pub async fn run(&self, address: &Address) {
        while movable(address).is_some() {
            sleep(NAME_INTERVAL).await;
            let Some(peer) = self.with(|watched| watched.peer) else { continue };
            if other_addresses(address, &[peer]).await.is_some() {
                self.with(|watched| watched.outdated = Some(peer));
            }
        }
    }

    /// Closes `connection` if the name has moved away from its peer. Call it after each poll.
    pub fn check(&self, connection: &mut Option<Conversation>) {
        let peer = connection.as_ref().and_then(|open| open.transport.peer_address()).map(|peer| peer.ip());
        let outdated = self.with(|watched| std::mem::replace(watched, Watched { peer, outdated: None }).outdated);
        if outdated.is_some() && outdated == peer {
            *connection = None;
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut Watched) -> T) -> T {
        change(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests;
