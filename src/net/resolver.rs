//! Resolves host names, also when that takes longer than a connection attempt may.
//!
//! While the first name server is down, the system's resolver answers after five seconds. By then the caller has timed
//! out, and so would each retry. Such slow answers are therefore kept for the next attempt. Fast ones never are, so a
//! name that moves is followed immediately.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::Address;
use crate::limits::{NAME_INTERVAL, NAME_LOOKUP_TIMEOUT, SLOW_ANSWER_LIFETIME, SLOW_LOOKUP};

type Name = (String, u16);

struct SlowAnswer {
    addresses: Vec<SocketAddr>,
    received: Instant,
    /// When the last lookup to replace it began.
    refreshed: Instant,
}

/// The system's resolver belongs to the process, and so do its answers.
static SLOW_ANSWERS: Mutex<BTreeMap<Name, SlowAnswer>> = Mutex::new(BTreeMap::new());

/// Returns the addresses of `host`. The lookup goes on if the future is dropped.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let name = (host.to_owned(), port);
    if let Some(answer) = slow_answers().get_mut(&name).filter(|it| it.received.elapsed() < SLOW_ANSWER_LIFETIME) {
        if answer.refreshed.elapsed() >= NAME_INTERVAL {
            answer.refreshed = Instant::now();
            spawn_blocking(move || look_up(name));
        }
        return Ok(answer.addresses.clone());
    }
    spawn_blocking(move || look_up(name)).await.map_err(io::Error::other)?
}

/// Waits until `count` of the addresses have been looked up, so that a short-lived program can connect at its first
/// attempt. A failure is left for that attempt to report.
pub async fn resolve_ahead<'a>(addresses: impl IntoIterator<Item = &'a Address>, count: usize) {
    let lookup = async |address: &Address| {
        if let Some((host, port)) = crate::names::movable(address) {
            let _ = resolve(host, port).await;
        }
    };
    let lookups: FuturesUnordered<_> = addresses.into_iter().map(lookup).collect();
    let _ = timeout(NAME_LOOKUP_TIMEOUT, lookups.take(count).count()).await;
}

/// Asks the system's resolver, which blocks.
pub(crate) fn look_up(name: Name) -> io::Result<Vec<SocketAddr>> {
    let began = Instant::now();
    let addresses: Vec<_> = name.to_socket_addrs()?.collect();
    let (mut answers, received) = (slow_answers(), Instant::now());
    answers.retain(|other, answer| *other != name && answer.received.elapsed() < SLOW_ANSWER_LIFETIME);
    if received - began >= SLOW_LOOKUP {
        answers.insert(name, SlowAnswer { addresses: addresses.clone(), received, refreshed: received });
    }
    Ok(addresses)
}

fn slow_answers() -> MutexGuard<'static, BTreeMap<Name, SlowAnswer>> {
    SLOW_ANSWERS.lock().unwrap_or_else(PoisonError::into_inner)
}
