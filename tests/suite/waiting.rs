//! Waiting in the queue: RLOCK … WAIT.
//!
//! * `order`: each waiter is served once, in arrival order, across two proxies.
//! * `newcomers`: requests without WAIT, and owners, which need not wait.
//! * `sharing`: shared and exclusive waiters for the same lock.
//! * `wakes`: how the head of the queue learns that the lock is free, through any proxy or without a notice.
//! * `multi_lock`: waiting for several locks at once.
//! * `ends`: disconnects, timeouts and shutdown.
//! * `outages`: primaries that fail while clients are queued.
//! * `returning`: clients that time out on a read, reconnect and retry.
//! * `upstream`: waiting on a proxy that has an upstream.
//! * `cost`: load on the primaries, hand-over latency, and memory per waiter.

mod cost;
mod ends;
mod multi_lock;
mod newcomers;
mod order;
mod outages;
mod returning;
mod sharing;
mod upstream;
mod wakes;

use std::time::Duration;
use tokio::time::Instant;

use support::{ByteClient, Fleet, Kind, Proxy, TIMEOUT, Value, shared, unique_key};

use crate::common::{LONGEST_TTL, Lock, granted, patient, start};

/// A WAIT timeout that is longer than any test takes.
const LONG: &str = "600000";

/// A persistent connection for polling a proxy's INFO counters.
struct Watch(ByteClient);

impl Watch {
    async fn on(proxy: &Proxy) -> Self {
        Self(proxy.connect().await)
    }

    async fn counter(&mut self, field: &str) -> u64 {
        let info = self.0.call(&["INFO", "redlock"]).await.text();
        let line = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.unwrap_or_else(|| panic!("no {field} in {info}")).parse().expect("a number")
    }

    /// Waits until the counter equals `value`. Times out only if the counter stops changing.
    async fn until(&mut self, field: &str, value: u64) {
        self.until_field(field, |now| now == value).await;
    }

    async fn until_field(&mut self, field: &str, is_right: impl Fn(u64) -> bool) {
        let (mut last, mut since) = (None, Instant::now());
        loop {
            let now = self.counter(field).await;
            if is_right(now) {
                return;
            }
            if last != Some(now) {
                (last, since) = (Some(now), Instant::now());
            }
            assert!(since.elapsed() < TIMEOUT, "{field} stays {now}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Two proxies in front of the same primaries.
struct Pair {
    fleet: &'static Fleet,
    proxies: [Proxy; 2],
}

impl Pair {
    async fn start(kind: Kind) -> Self {
        let fleet = shared(kind, 3).await;
        let proxies = [start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await];
        for proxy in &proxies {
            assert_eq!(proxy.counter("waiters").await, 0);
        }
        Self { fleet, proxies }
    }

    /// Acquires a lock through the first of the two proxies, and opens a connection for polling that proxy's INFO
    /// counters.
    async fn held(&self, name: &str) -> Held {
        let (watch, key) = (Watch::on(&self.proxies[0]).await, unique_key(name));
        let mut holder = self.proxies[0].connect().await;
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        Held { watch, key, holder, lock }
    }

    async fn watches(&self) -> [Watch; 2] {
        [Watch::on(&self.proxies[0]).await, Watch::on(&self.proxies[1]).await]
    }
}

/// A lock acquired through the first of two proxies, and a connection for polling that proxy's INFO counters.
struct Held {
    watch: Watch,
    key: String,
    holder: ByteClient,
    lock: Lock,
}

/// Returns a client that is waiting for `key`. `waiters_ahead` is the number of waiters that the proxy already has.
async fn queued(proxy: &Proxy, watch: &mut Watch, waiters_ahead: u64, key: &str, options: &[&str]) -> ByteClient {
    let mut client = proxy.connect().await;
    client.send(&[&["RLOCK", key, LONGEST_TTL, "WAIT", LONG], options].concat()).await;
    watch.until("waiters", waiters_ahead + 1).await;
    client
}

/// Waits until the queued client is granted its lock. Times out only if `served`, the number of waiters granted so far,
/// stops growing.
async fn granted_in_turn(client: &mut ByteClient, served: impl Fn() -> usize) -> Lock {
    loop {
        let before = served();
        if !client.is_quiet_for(TIMEOUT / 2).await {
            return granted(&client.read_reply().await);
        }
        assert!(served() > before, "no waiter is served any more");
    }
}

async fn release(client: &mut ByteClient, key: &str, lock: &Lock) {
    assert_eq!(client.call(&["RUNLOCK", key, &lock.token]).await, Value::Integer(1));
}
