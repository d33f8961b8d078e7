//! Resolves host names, also when that takes longer than a connection attempt may.
//!
//! While the first name server is down, the system's resolver answers after five seconds. By then the caller has timed
//! out, and so would each retry. Such slow answers are therefore kept for the next attempt. Fast ones never are, so a
//! name that moves is followed immediately.
//!
//! A lookup cannot be cancelled, and may hang for much longer. Each name therefore has its own limit on lookups in
//! flight, and shares no threads with other names.
//!
//! The static binary of the release archive resolves names by `/etc/hosts` and DNS only, asks all name servers
//! concurrently, and accepts the first "no such name". It adds no `search` domain to a name with `ndots` dots or more,
//! such as `redis.prod`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Address;
use crate::limits::{LOOKUPS_PER_NAME, NAME_INTERVAL, NAME_LOOKUP_TIMEOUT, SLOW_ANSWER_LIFETIME, SLOW_LOOKUP};

type Name = (String, u16);
/// Receives the result of a lookup.
type Lookup = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

struct SlowAnswer {
    addresses: Vec<SocketAddr>,
    received: Instant,
    /// When the last lookup to replace it began.
    refreshed: Instant,
}

/// The system's resolver belongs to the process, and so do its answers.
static SLOW_ANSWERS: Mutex<BTreeMap<Name, SlowAnswer>> = Mutex::new(BTreeMap::new());
/// The lookups in flight, oldest first.
static LOOKUPS: Mutex<Vec<(Name, Lookup)>> = Mutex::new(Vec::new());

/// Returns the addresses of `host`. The lookup goes on if the future is dropped.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let name = (host.to_owned(), port);
    if let Some(answer) = SLOW_ANSWERS.lock().get_mut(&name).filter(|it| it.received.elapsed() < SLOW_ANSWER_LIFETIME) {
        if answer.refreshed.elapsed() >= NAME_INTERVAL {
            answer.refreshed = Instant::now();
            let _ = start_or_join(name);
        }
        return Ok(answer.addresses.clone());
    }
    resolve_uncached(host, port).await
}

/// Returns the addresses of `host`, and never a kept answer. The lookup goes on if the future is dropped.
pub async fn resolve_uncached(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    if let Some(network) = crate::simulated::network() {
        return network.resolve(host, port).await;
    }
    let mut lookup = start_or_join((host.to_owned(), port))?;
    match lookup.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(Ok(addresses))) => Ok(addresses.clone()),
        Ok(Some(Err(error))) => Err(io::Error::new(error.kind(), error.to_string())),
        _ => Err(io::Error::other("the lookup ended without a result")),
    }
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

/// Starts a lookup, or returns the latest one if the name is at its limit.
fn start_or_join(name: Name) -> io::Result<Lookup> {
    let mut lookups = LOOKUPS.lock();
    lookups.retain(|(_, lookup)| lookup.borrow().is_none());
    if let Some((_, latest)) = lookups.iter().filter(|(other, _)| *other == name).nth(LOOKUPS_PER_NAME - 1) {
        return Ok(latest.clone());
    }
    let (sender, lookup) = watch::channel(None);
    let asked = name.clone();
    // A detached thread, because a runtime that shuts down waits for its blocking tasks.
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || sender.send(Some(look_up(asked))))?;
    lookups.push((name, lookup.clone()));
    Ok(lookup)
}

/// Asks the system's resolver, which blocks.
fn look_up(name: Name) -> io::Result<Vec<SocketAddr>> {
    let began = Instant::now();
    let addresses: Vec<_> = name.to_socket_addrs()?.collect();
    let mut answers = SLOW_ANSWERS.lock();
    let received = Instant::now();
    answers.retain(|other, answer| *other != name && answer.received.elapsed() < SLOW_ANSWER_LIFETIME);
    if received - began >= SLOW_LOOKUP {
        answers.insert(name, SlowAnswer { addresses: addresses.clone(), received, refreshed: received });
    }
    Ok(addresses)
}
