//! Requests without WAIT for a lock that has a queue, and owners, which need not wait.

use std::assert_matches;
use std::time::Duration;

use support::{Action, Direction, Fault, Kind, Proxy, ScriptedNode, Value, eventually, unique_key};

use super::{LONG, Pair, Watch, queued, release};
use crate::common::texts::reason;
use crate::common::{LONGEST_TTL, Lock, Rig, granted, on_acquire, patient, reasons, scripted, start};

/// Starts a proxy in front of three mock primaries on which another client holds `key`.
async fn occupied(key: &str) -> ([ScriptedNode; 3], Proxy) {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        node.put(key, "somebody else's", None);
        node.forget_commands();
    }
    (nodes, proxy)
}

#[apply(simulated)]
async fn rlock_without_wait_is_answered_by_the_queue() {
    const NEWCOMERS: usize = 500;
    let (nodes, proxy) = occupied("job").await;
    let mut watch = Watch::on(&proxy).await;
    let _waiting = queued(&proxy, &mut watch, 0, "job", &[]).await;
    for node in &nodes {
        node.wait_for("PTTL", 1).await;
    }
    let mut client = proxy.connect().await;
    for _ in 0..NEWCOMERS {
        client.send(&["RLOCK", "job", LONGEST_TTL]).await;
    }
    let replies = client.read_replies(NEWCOMERS).await;
    assert!(replies.iter().all(Value::is_null), "{replies:?}");
    for node in &nodes {
        // The head of the queue polls occasionally.
        let asked = node.commands_named("SET").len();
        assert!(asked < NEWCOMERS / 2, "{asked} attempts: the newcomers made their own");
    }
}

#[apply(simulated)]
async fn rlock_during_the_queues_first_attempt_awaits_its_end() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        node.forget_commands();
        on_acquire(node, Action::DelayReply(Duration::from_millis(600)));
    }
    let mut first = proxy.connect().await;
    first.send(&["RLOCK", "job", LONGEST_TTL, "WAIT", LONG]).await;
    for node in &nodes {
        node.wait_for("SET", 1).await;
    }
    let newcomer = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
    assert!(newcomer.is_null(), "{newcomer:?}");
    granted(&first.read_reply().await);
    for node in &nodes {
        assert_eq!(node.commands_named("SET").len(), 1);
    }
}

#[apply(simulated)]
async fn rlock_without_wait_gets_the_queues_noquorum() {
    let (nodes, proxy) = occupied("job").await;
    nodes.iter().take(2).for_each(|node| on_acquire(node, Action::error("OOM command not allowed")));
    let mut watch = Watch::on(&proxy).await;
    let _waiting = queued(&proxy, &mut watch, 0, "job", &[]).await;
    let newcomer = proxy.command(&["RLOCK", "job", LONGEST_TTL]).await;
    let shown = reasons(&newcomer).1;
    assert_eq!(shown.iter().filter(|(_, reason)| reason == reason::OUT_OF_MEMORY).count(), 2, "{newcomer:?}");
}

#[apply(simulated)]
async fn owner_takes_over_its_lock_past_the_queue() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let [mut watch, _] = pair.watches().await;
        let key = unique_key("own");
        let mut owner = pair.proxies[0].connect().await;
        let first = granted(&owner.call(&["RLOCK", &key, LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await);
        let mut waiting = queued(&pair.proxies[0], &mut watch, 0, &key, &[]).await;

        let second = granted(&owner.call(&["RLOCK", &key, LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await);
        let third = granted(&owner.call(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG, "OWNER", "me", "TAKEOVER"]).await);
        assert!(first.token != second.token && second.token != third.token);
        assert_eq!(watch.counter("rlock_taken_over").await, 2);
        // A different owner name gets no priority, with or without WAIT.
        let other = pair.proxies[0].command(&["RLOCK", &key, LONGEST_TTL, "OWNER", "you", "TAKEOVER"]).await;
        assert!(other.is_null(), "{other:?}");
        let other =
            pair.proxies[0].command(&["RLOCK", &key, LONGEST_TTL, "WAIT", "50", "OWNER", "you", "TAKEOVER"]).await;
        assert!(other.is_null(), "{other:?}");

        assert_eq!(owner.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
        release(&mut owner, &key, &third).await;
        assert!(Lock::of(&waiting.read_reply().await).is_some());
    }
}

#[apply(simulated)]
async fn owner_that_is_no_holder_does_not_jump_the_queue() {
    let (nodes, proxy) = occupied("job").await;
    let mut watch = Watch::on(&proxy).await;
    let _waiting = queued(&proxy, &mut watch, 0, "job", &[]).await;
    let mut client = proxy.connect().await;
    for _ in 0..5 {
        assert!(client.call(&["RLOCK", "job", LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await.is_null());
    }
    // Each of the five checks needs replies from only two of the three primaries.
    let looks = async || nodes.iter().map(|node| node.commands_named("GET").len()).sum::<usize>() >= 10;
    eventually(looks, "five questions").await;
    for node in &nodes {
        let by_me = |set: &support::scripted::Recorded| set.argument(2).starts_with("me:");
        assert!(!node.commands_named("SET").iter().any(by_me), "that would overtake the line");
    }
}

#[apply(simulated)]
async fn owner_gets_noquorum_when_its_lock_cannot_be_checked() {
    let (nodes, proxy) = occupied("job").await;
    let mut watch = Watch::on(&proxy).await;
    let _waiting = queued(&proxy, &mut watch, 0, "job", &[]).await;
    nodes.iter().take(2).for_each(|node| node.on("GET", Action::error("LOADING Redis is loading")));
    let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await;
    assert_eq!(reasons(&reply).1.iter().filter(|(_, reason)| reason == "loading").count(), 2, "{reply:?}");
}

#[apply(simulated)]
async fn wait_0_does_not_wait() {
    let (nodes, proxy) = occupied("job").await;
    let mut client = proxy.connect().await;
    for _ in 0..3 {
        assert!(client.call(&["RLOCK", "job", LONGEST_TTL, "WAIT", "0"]).await.is_null());
    }
    assert_eq!(proxy.counter("waiters_peak").await, 0);
    let attempts = async || nodes.iter().map(|node| node.commands_named("SET").len()).sum::<usize>() >= 6;
    eventually(attempts, "three attempts at two of three primaries").await;
    for node in &nodes {
        assert_matches!(node.commands_named("PTTL")[..], []);
    }
}

/// An RLOCK without WAIT awaits the first attempt of an RMLOCK, which fails on its other key.
#[apply(simulated)]
async fn rlock_gets_the_key_that_an_earlier_rmlock_gives_up() {
    let rig = Rig::shared_relayed(Kind::any(), 3, &[]).await;
    let (free, taken) = (unique_key("free"), unique_key("held"));
    let mut watch = Watch::on(&rig.proxy).await;
    granted(&rig.proxy.command(&["RLOCK", &taken, LONGEST_TTL]).await);

    rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Hold));
    let mut several = rig.proxy.connect().await;
    several.send(&["RMLOCK", "2", &free, &taken, LONGEST_TTL, "WAIT", LONG]).await;
    watch.until("waiters", 1).await;
    let mut newcomer = rig.proxy.connect().await;
    newcomer.send(&["RLOCK", &free, LONGEST_TTL]).await;
    assert!(newcomer.is_quiet_for(Duration::from_millis(100)).await, "it waits for that attempt");

    rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Forward));
    granted(&newcomer.read_reply().await);
}
