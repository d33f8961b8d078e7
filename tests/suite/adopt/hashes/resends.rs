//! No error makes a client that resends after `TRYAGAIN` change a count twice.

use std::time::Duration;

use support::{Direction, Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value, eventually};
use tokio::time::sleep;

use super::{ENTER, LEAVE, enter};
use crate::adopt::{adopting, digest, lock, without_shadows};
use crate::common::{relays, settled, start, voters};

fn latch_of(key: &str, call: u32) -> String {
    format!("redisson_unlock_latch:{{{key}}}:{call}")
}

async fn count(proxy: &Proxy, key: &str) -> i64 {
    let read = async || proxy.command(&["HGET", key, "me"]).await;
    eventually(async || !read().await.is_error(), "the count to be readable").await;
    let count = read().await;
    if count.is_null() { 0 } else { count.text().parse().expect("a count") }
}

/// Three primaries behind relays, and a proxy.
struct Stage {
    relays: Vec<Relay>,
    proxy: Proxy,
    upstream: Server,
    _fleet: Fleet,
}

impl Stage {
    async fn start(configure: impl FnOnce(ProxyOptions) -> ProxyOptions) -> Self {
        let fleet = Fleet::start(Kind::any(), 3).await;
        let (relays, upstream) = (relays(&fleet), Server::start(Kind::any(), ServerOptions::default()).await);
        let proxy = start(configure(adopting(relays.iter().map(Relay::address), &upstream))).await;
        Self { relays, proxy, upstream, _fleet: fleet }
    }

    /// Returns a lock that "me" has entered `depth` times.
    async fn entered(&self, depth: i64) -> String {
        let key = lock();
        for _ in 0..depth {
            assert!(enter(&self.proxy, &key, "me").await.is_null());
        }
        settled(&self.proxy).await;
        key
    }

    /// Sends `command`. The primaries execute the first of its requests that contains `trap`, but no reply comes back.
    async fn call_without_replies(&self, command: &[&str], trap: &str) -> Value {
        self.relays.iter().for_each(|relay| relay.hold_from(trap));
        let lose_replies = async {
            for relay in &self.relays {
                relay.holding().await;
                relay.set(Direction::ToClient, Fault::BlackHole);
                relay.set(Direction::ToServer, Fault::Forward);
            }
        };
        let (reply, ()) = tokio::join!(self.proxy.command(command), lose_replies);
        let accepted: Vec<usize> = self.relays.iter().map(Relay::accepted).collect();
        for relay in &self.relays {
            relay.reset();
            relay.heal();
        }
        let is_back = async || self.relays.iter().zip(&accepted).all(|(relay, before)| relay.accepted() > *before);
        eventually(is_back, "the proxy to reconnect").await;
        voters(&self.proxy, 3).await;
        reply
    }
}

#[apply(simulated)]
async fn lost_replies_change_a_count_at_most_once() {
    let stage = Stage::start(|options| options.set("node_timeout_ms", 1_000)).await;
    let entry = stage.proxy.command(&["SCRIPT", "LOAD", ENTER]).await.text();
    // The depth before, whether the call is an entry, and whether it has a latch.
    for (depth, enters, has_latch) in [(0, true, false), (1, true, false), (2, false, true), (2, false, false)] {
        let after = if enters { depth + 1 } else { depth - 1 };
        // Each primary sees the key first, then a promise for the next ballot, and then the new count.
        let (promise, accept) = (format!("{0:07X}{0:07X}{1:07X}", (depth - 1).max(0), depth), format!("hash\0{after}"));
        for phase in [None, Some(&promise), Some(&accept)].into_iter().take(if depth == 0 { 1 } else { 3 }) {
            let key = stage.entered(depth).await;
            let latch = latch_of(&key, 1);
            let command = match (enters, has_latch) {
                (true, _) => vec!["EVALSHA", &entry, "1", &key, "me", "50000"],
                (false, true) => vec!["EVAL", LEAVE, "2", &key, &latch, "me"],
                (false, false) => vec!["EVAL", LEAVE, "1", &key, "me"],
            };
            let mut reply = stage.call_without_replies(&command, phase.unwrap_or(&key)).await;
            let case = format!("{depth} to {after}, latch: {has_latch}, lost from {phase:?}: {reply:?}");
            assert!(reply.is_error_with("TRYAGAIN") || reply.is_error_with("NOQUORUM"), "{case}");
            assert!(!has_latch || reply.is_error_with("TRYAGAIN"), "{case}");
            for _ in 0..3 {
                if reply.is_error_with("TRYAGAIN") {
                    reply = stage.proxy.command(&command).await;
                }
            }
            let now = count(&stage.proxy, &key).await;
            assert!(now == after || (now == depth && reply.is_error() && !has_latch), "{case}, then {reply:?}: {now}");
        }
    }
}

#[apply(simulated)]
async fn only_clients_that_resend_correctly_are_asked_to() {
    let stage = Stage::start(|options| options).await;
    let (key, entry) = (stage.entered(2).await, digest(&stage.upstream, ENTER).await);
    for relay in &stage.relays[1..] {
        relay.refuse();
        relay.reset();
    }
    voters(&stage.proxy, 1).await;
    for (command, code) in [
        (&["EVALSHA", &entry, "1", &key, "me", "50000"][..], "TRYAGAIN NOQUORUM 1 of 3"),
        (&["EVAL", ENTER, "1", &key, "me", "50000"], "NOQUORUM 1 of 3"),
        (&["EVAL", LEAVE, "2", &key, &latch_of(&key, 1), "me"], "TRYAGAIN NOQUORUM 1 of 3"),
        (&["EVAL", LEAVE, "1", &key, "me"], "NOQUORUM 1 of 3"),
        (&["HEXISTS", &key, "me"], "TRYAGAIN NOQUORUM 1 of 3"),
    ] {
        let reply = stage.proxy.command(command).await;
        assert!(reply.is_error_with(code), "{command:?}: {reply:?}");
    }
}

#[apply(simulated)]
async fn no_count_change_starts_after_its_client_may_have_given_up() {
    let stage = Stage::start(|options| options).await;
    // First the read is slow, then the promise.
    for trap in ["lock:", "000000100000010000002"] {
        let key = stage.entered(2).await;
        stage.relays.iter().for_each(|relay| relay.hold_from(trap));
        let delay = async {
            stage.relays[0].holding().await;
            sleep(Duration::from_millis(2_100)).await;
            stage.relays.iter().for_each(Relay::heal);
        };
        let (reply, ()) = tokio::join!(super::leave(&stage.proxy, &key, "me"), delay);
        assert!(reply.is_error_with("NOQUORUM"), "{trap}: {reply:?}");
        assert_eq!(count(&stage.proxy, &key).await, 2, "{trap}");
    }
}

#[apply(simulated)]
async fn a_latch_outlives_the_upstream_and_the_proxy() {
    let ((primaries, mut upstream, proxy), key) = (without_shadows(Kind::any()).await, lock());
    let other = start(adopting(primaries.addresses(), &upstream).set("adopt_shadows", false)).await;
    for _ in 0..3 {
        enter(&proxy, &key, "me").await;
    }
    let leave =
        async |proxy: &Proxy, call| proxy.command(&["EVAL", LEAVE, "2", &key, &latch_of(&key, call), "me"]).await;
    assert_eq!(leave(&proxy, 1).await, Value::Integer(2));
    upstream.restart().await;
    assert_eq!(leave(&other, 1).await, Value::Integer(2));
    assert_eq!([leave(&other, 2).await, leave(&proxy, 1).await, leave(&proxy, 2).await], [1, 2, 1].map(Value::Integer));
    upstream.kill();
    assert_eq!(proxy.command(&["DEL", &latch_of(&key, 2)]).await, Value::Integer(0));
    assert_eq!(leave(&proxy, 3).await, Value::Integer(0));
    assert!(leave(&other, 3).await.is_null(), "a latch ends with its lock");
}
