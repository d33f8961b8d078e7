//! How the head of the queue learns that the lock is free: from a release through this proxy, from another proxy's
//! notice, or without any notice.

use std::time::Duration;
use tokio::time::Instant;

use support::{Action, Fleet, Kind, Proxy, Relay, ScriptedNode, Value, eventually, shared, unique_key};

use super::{LONG, Pair, Watch, queued, release};
use crate::common::{LONGEST_TTL, Lock, Rig, SharedRig, granted, occupy, patient, relays, scripted, start, take};

#[apply(simulated)]
async fn release_through_one_proxy_wakes_the_others_queue() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let mut watches = pair.watches().await;
        for (holding, waiting) in [(0, 1), (1, 0)] {
            let key = unique_key("across");
            let mut holder = pair.proxies[holding].connect().await;
            let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
            let notices = watches[holding].counter("notices_received").await;
            let mut waiter = queued(&pair.proxies[waiting], &mut watches[waiting], 0, &key, &[]).await;
            // Wait until the holder's proxy has received the `queue` notice from every primary.
            watches[holding].until_field("notices_received", |now| now >= notices + 3).await;
            let reported = watches[waiting].counter("notices_received").await;
            release(&mut holder, &key, &lock).await;
            let next = granted(&waiter.read_reply().await);
            watches[waiting].until_field("notices_received", |now| now >= reported + 3).await;
            release(&mut waiter, &key, &next).await;
        }
    }
}

/// A proxy announces a lock's release over pub/sub only if another proxy has clients waiting for the lock.
#[apply(simulated)]
async fn release_without_waiters_publishes_nothing() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let addresses = || nodes.iter().map(ScriptedNode::address);
    let proxies = [start(patient(addresses())).await, start(patient(addresses())).await];
    for number in 0..10 {
        let key = format!("job{number}");
        let lock = granted(&proxies[0].command(&["RLOCK", &key, LONGEST_TTL]).await);
        assert_eq!(proxies[1].command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
    // A release needs no notice either if the only queue is on the same proxy.
    let mut watch = Watch::on(&proxies[0]).await;
    let mut holder = proxies[0].connect().await;
    let lock = granted(&holder.call(&["RLOCK", "job", LONGEST_TTL]).await);
    let mut waiting = queued(&proxies[0], &mut watch, 0, "job", &[]).await;
    release(&mut holder, "job", &lock).await;
    granted(&waiting.read_reply().await);
    for node in &nodes {
        let published = node.commands_named("PUBLISH");
        // An empty message only tests the permission to publish.
        let is_expected =
            |notice: String| notice.is_empty() || ["1 queue:", "1 alive:"].iter().any(|it| notice.starts_with(it));
        assert!(published.iter().all(|command| is_expected(command.argument(2))), "{published:?}");
    }
}

/// The pub/sub messages with which proxies coordinate waiters name the lock without `key_prefix`. The channel name has
/// the prefix instead.
#[apply(simulated)]
async fn key_prefix_separates_the_notices_of_two_sets() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set("key_prefix", "blue:")).await;
    for node in &nodes {
        node.put("blue:a job", "somebody else's", None);
    }
    let mut watch = Watch::on(&proxy).await;
    let _waiting = queued(&proxy, &mut watch, 0, "a job", &[]).await;
    for node in &nodes {
        // The first PUBLISH only tests the permission.
        let published = &node.wait_for("PUBLISH", 2).await[1];
        assert_eq!(published.argument(1), "blue:redlock-proxy:released");
        let notice = published.argument(2);
        let words = notice.strip_prefix("1 queue:").and_then(|rest| rest.strip_suffix(" a job"));
        let sender = words.and_then(|words| words.split(' ').nth(1));
        assert!(sender.is_some_and(|sender| sender.len() == 16), "{notice}");
        let subscribed = node.wait_for("SUBSCRIBE", 1).await;
        assert_eq!(subscribed[0].argument(1), "blue:redlock-proxy:released");
    }
}

/// Without a release, the first waiter retries when the holder's records expire. This test only measures the delay; the
/// simulation tests prove, on a virtual clock, that the retry does not depend on periodic polling.
#[apply(simulated)]
async fn waiter_gets_an_unreleased_lock_when_it_expires() {
    const TTL: &str = "2000";
    for &kind in Kind::all() {
        let rig: &SharedRig = Rig::shared(kind, 3).await;
        let mut late = Vec::new();
        for _ in 0..3 {
            let key = unique_key("expiry");
            take(&mut rig.proxy.connect().await, rig.fleet, &key, TTL).await;
            let end = majority_free_at(rig.fleet, &key).await;
            let mut waiter = rig.proxy.connect().await;
            let lock = granted(&waiter.call(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await);
            late.push(Instant::now().saturating_duration_since(end));
            release(&mut waiter, &key, &lock).await;
        }
        println!("{kind}: had so long after the end of its record on a majority: {late:?}");
    }
}

/// Returns when the record will have expired on a majority, according to the primaries' PTTL.
async fn majority_free_at(fleet: &Fleet, key: &str) -> Instant {
    let mut ends = Vec::new();
    for server in fleet.iter() {
        let left = u64::try_from(server.pttl(key).await).expect("the lock is held and has an expiry");
        ends.push(Instant::now() + Duration::from_millis(left));
    }
    ends.sort_unstable();
    ends[ends.len() / 2]
}

/// A Redlock library takes and releases a lock directly on the primaries, so no proxy is notified. A waiting client
/// must still get the lock, because its proxy retries periodically.
#[apply(simulated)]
async fn release_by_a_library_is_found_by_retrying() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses())).await;
        let mut watch = Watch::on(&proxy).await;
        let key = unique_key("library");
        for server in fleet.iter() {
            let set = server.command(&["SET", &key, "a library's", "NX", "PX", LONGEST_TTL]).await;
            assert_eq!(set, Value::ok());
        }
        let mut waiter = queued(&proxy, &mut watch, 0, &key, &[]).await;
        // Once the notice is sent, the waiter's first attempt has been refused.
        watch.until_field("notices_sent", |sent| sent > 0).await;
        for server in fleet.iter() {
            assert!(server.del(&key).await);
        }
        let lock = granted(&waiter.read_reply().await);
        release(&mut waiter, &key, &lock).await;
    }
}

/// The holder's record has no expiry, so the proxy cannot predict when the lock will be free. It must keep retrying for
/// a waiting client anyway.
#[apply(simulated)]
async fn waiter_retries_behind_a_record_without_expiry() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let key = unique_key("endless");
    for server in rig.fleet.iter() {
        occupy(server, &key, "somebody's").await;
    }
    let mut waiter = rig.proxy.connect().await;
    waiter.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await;
    assert!(waiter.is_quiet_for(Duration::from_millis(300)).await);
    for server in rig.fleet.iter() {
        assert!(server.del(&key).await);
    }
    let lock = granted(&waiter.read_reply().await);
    release(&mut waiter, &key, &lock).await;
}

/// Starts a proxy behind relays that drop the traffic of its pub/sub connections, so that it misses release
/// notifications. Returns the relays, the proxy, and the ids of those connections.
async fn without_notices(fleet: &Fleet, settings: &[(&str, u64)]) -> (Vec<Relay>, Proxy, Vec<u64>) {
    let relays = relays(fleet);
    let proxy = start(patient(relays.iter().map(Relay::address)).set("links_per_primary", 1).set_all(settings)).await;
    for relay in &relays {
        eventually(async || relay.open() == 2, "a link and a subscription, and nothing else").await;
    }
    // Generate lock traffic, so that the link can be told from the subscription by its byte count.
    let mut client = proxy.connect().await;
    let key = unique_key("muffled");
    for _ in 0..50 {
        let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await);
        release(&mut client, &key, &lock).await;
    }
    let mut subscriptions = Vec::new();
    for relay in &relays {
        let open = relay.connections().into_iter().filter(|connection| connection.is_open);
        let quiet = open.min_by_key(|connection| connection.bytes_to_server).expect("there are two");
        relay.swallow(quiet.id);
        subscriptions.push(quiet.id);
    }
    (relays, proxy, subscriptions)
}

#[apply(simulated)]
async fn release_with_a_lost_notice_is_found_by_retrying() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let (_relays, deaf, _) = without_notices(pair.fleet, &[]).await;
        let mut watch = Watch::on(&deaf).await;
        // Wait for the notices that were already in flight when the subscriptions were cut off.
        let mut before = watch.counter("notices_received").await;
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            match watch.counter("notices_received").await {
                now if now == before => break,
                now => before = now,
            }
        }
        let key = unique_key("lost");
        let mut holder = pair.proxies[0].connect().await;
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut waiter = queued(&deaf, &mut watch, 0, &key, &[]).await;
        let notices = async || pair.proxies[0].counter("notices_received").await > 0;
        eventually(notices, "the holder's proxy to get the queue's notice").await;
        release(&mut holder, &key, &lock).await;
        assert!(Lock::of(&waiter.read_reply().await).is_some());
        assert_eq!(
            watch.counter("notices_received").await,
            before,
            "it must get no notices, or this test shows nothing"
        );
    }
}

#[apply(simulated)]
async fn dead_subscription_is_replaced() {
    let settings = [("node_timeout_ms", 500), ("silence_timeout_ms", 1_000), ("probe_interval_ms", 100)];
    let pair = Pair::start(Kind::any()).await;
    let (relays, proxy, subscriptions) = without_notices(pair.fleet, &settings).await;
    for (relay, former) in relays.iter().zip(subscriptions) {
        let replaced =
            async || relay.connections().iter().filter(|other| other.is_open && other.id > former).count() > 0;
        eventually(replaced, "another subscription").await;
    }
    let mut watch = Watch::on(&proxy).await;
    let mut holder = pair.proxies[0].connect().await;
    // A new connection may not have subscribed yet, so repeat the handover until a notice arrives.
    let is_notified = async || {
        let (key, before) = (unique_key("again"), pair.proxies[0].counter("notices_received").await);
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut waiter = queued(&proxy, &mut watch, 0, &key, &[]).await;
        let notices = async || pair.proxies[0].counter("notices_received").await > before;
        eventually(notices, "the holder's proxy to get the queue's notice").await;
        release(&mut holder, &key, &lock).await;
        assert!(Lock::of(&waiter.read_reply().await).is_some());
        watch.counter("notices_received").await > 0
    };
    eventually(is_notified, "a notice of a release").await;
}

/// If a server denies SUBSCRIBE, the proxy logs that once per primary, and wait queues keep working without release
/// notifications.
#[apply(simulated)]
async fn refused_subscription_does_not_stop_waiters() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    for node in &nodes {
        node.on("SUBSCRIBE", Action::error("NOPERM No permissions to access a channel"));
    }
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        node.wait_for("SUBSCRIBE", 3).await;
        node.put("job", "somebody else's", None);
    }
    let is_logged = async || proxy.log().matches("not subscribed to notices").count() >= 3;
    eventually(is_logged, "a warning for each primary").await;
    let log = proxy.log();
    assert_eq!(log.matches("not subscribed to notices").count(), 3, "{log}");
    let mut watch = Watch::on(&proxy).await;
    let mut waiter = queued(&proxy, &mut watch, 0, "job", &[]).await;
    for node in &nodes {
        node.put("job", "somebody else's", Some(1));
    }
    granted(&waiter.read_reply().await);
}
