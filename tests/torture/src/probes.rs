//! Asks each proxy for a fresh name ten times a second. Every pause of grants needs an [excuse](support::pauses).

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::contention::PROBE_INTERVAL;
use support::resp::encode_command;
use support::{ByteClient, Value, unique_key};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::line::Line;
use crate::record::NoQuorum;

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Replies {
    /// From each request to its grant.
    grants: Vec<Range<Duration>>,
    errors: Vec<(Duration, String)>,
}

/// The clients that ask, until this is dropped.
pub(crate) struct Probes {
    began: Instant,
    first: Duration,
    /// For each proxy.
    replies: Vec<Arc<Mutex<Replies>>>,
    _tasks: JoinSet<()>,
}

impl Probes {
    /// Measures times from `began`.
    pub(crate) fn start(addresses: &[String], ttl_ms: u64, began: Instant) -> Self {
        let replies: Vec<_> = addresses.iter().map(|_| Arc::default()).collect();
        let probes = addresses.iter().zip(&replies);
        let tasks =
            probes.map(|(address, replies)| probe(address.clone(), ttl_ms, began, Arc::clone(replies))).collect();
        Self { began, first: began.elapsed(), replies, _tasks: tasks }
    }

    /// Returns the period so far, and when each proxy granted a lock.
    pub(crate) fn grants(&self) -> (Range<Duration>, Vec<Vec<Duration>>) {
        let grants = self.round_trips().map(|grants| grants.iter().map(|grant| grant.end).collect());
        (self.first..self.began.elapsed(), grants.collect())
    }

    /// Returns how long each proxy took for its grants. Unlike a ping, they pass through its queues for the members.
    pub(crate) fn round_trips(&self) -> impl Iterator<Item = Vec<Range<Duration>>> {
        self.replies.iter().map(|replies| replies.lock().expect("no probe panics").grants.clone())
    }

    /// Returns the reasons that the proxies gave for their pauses.
    pub(crate) fn errors(&self) -> impl Iterator<Item = NoQuorum> {
        self.replies.iter().enumerate().flat_map(|(proxy, replies)| {
            let errors = replies.lock().expect("no probe panics").errors.clone();
            errors.into_iter().map(move |(at, text)| NoQuorum { at, proxy, text })
        })
    }
}

async fn probe(address: String, ttl_ms: u64, began: Instant, replies: Arc<Mutex<Replies>>) {
    let mut requests = JoinSet::new();
    loop {
        let (address, replies) = (address.clone(), Arc::clone(&replies));
        // Each has a connection of its own, so that a slow reply delays no other.
        requests.spawn(async move {
            let mut client = ByteClient::try_connect(address).await.ok()?;
            let sent = began.elapsed();
            client.try_send_raw(encode_command(&["RLOCK", &unique_key("fresh"), &ttl_ms.to_string()])).await.ok()?;
            let reply = client.try_read_reply().await.ok()?;

            let mut replies = replies.lock().expect("no probe panics");
            if matches!(reply, Value::Array(_)) {
                replies.grants.push(sent..began.elapsed());
            } else if reply.is_error_with("NOQUORUM ") {
                replies.errors.push((began.elapsed(), reply.text()));
            }
            Some(())
        });
        requests.try_join_next();
        sleep(INTERVAL).await;
    }
}

/// Measures round trips to the slowest of `addresses`. No lock command is used, so a slow engine excuses nothing.
pub(crate) async fn ping(addresses: Vec<String>, began: Instant, is_over: impl Fn() -> bool) -> Vec<Range<Duration>> {
    let mut clients: Vec<_> = addresses.iter().map(|address| Line::new(0, address)).collect();
    let mut probes = Vec::new();
    // A probe counts from when it was due, so that a stall between two probes is measured too.
    let mut due = began.elapsed();
    loop {
        join_all(clients.iter_mut().map(|client| client.call(&["PING"]))).await;
        let now = began.elapsed();
        probes.push(due..now);
        if is_over() {
            return probes;
        }
        due = now.max(due + PROBE_INTERVAL);
        tokio::time::sleep_until((began + due).into()).await;
    }
}
