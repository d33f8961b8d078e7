//! Primaries that fail while clients wait in the queue.

use support::{Action, Kind, Proxy, ScriptedNode, unique_key};

use super::{Watch, queued, release};
use crate::common::{LONGEST_TTL, PROXY, Rig, granted, on_acquire, patient, reasons, scripted, start, voters};

/// A queue survives the loss of the quorum and is served when the quorum returns, even if the restarted servers have
/// lost the held lock.
#[apply(simulated)]
async fn queue_is_served_when_lost_primaries_return() {
    for &kind in Kind::all() {
        let mut rig = Rig::restarting(kind, 3, &[("node_timeout_ms", 500)]).await;
        let mut watch = Watch::on(&rig.proxy).await;
        let key = unique_key("outage");
        granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut first = queued(&rig.proxy, &mut watch, 0, &key, &[]).await;
        let mut second = queued(&rig.proxy, &mut watch, 1, &key, &[]).await;
        for index in 0..2 {
            rig.fleet[index].kill();
        }
        voters(&rig.proxy, 1).await;
        // A client without WAIT sees NOQUORUM once the head of the queue has polled again.
        loop {
            let newcomer = rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await;
            if newcomer.is_error() {
                assert!(reasons(&newcomer).1.len() >= 2, "{newcomer:?}");
                break;
            }
        }
        assert_eq!(watch.counter("waiters").await, 2);
        for index in 0..2 {
            rig.fleet[index].restart().await;
        }
        // The two restarted primaries have lost the record, and they form a quorum.
        let lock = granted(&first.read_reply().await);
        release(&mut first, &key, &lock).await;
        let lock = granted(&second.read_reply().await);
        release(&mut second, &key, &lock).await;
    }
}

#[apply(simulated)]
async fn expired_wait_is_answered_by_the_last_attempt() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
    for node in &nodes {
        node.put("job", "somebody else's", None);
    }
    let mut watch = Watch::on(&proxy).await;
    let mut first = proxy.connect().await;
    first.send(&["RLOCK", "job", LONGEST_TTL, "WAIT", "3000"]).await;
    watch.until("waiters", 1).await;
    let mut second = proxy.connect().await;
    second.send(&["RLOCK", "job", LONGEST_TTL, "WAIT", "3000"]).await;
    watch.until("waiters", 2).await;
    nodes.iter().take(2).for_each(|node| on_acquire(node, Action::error("BUSY Redis is busy")));
    for client in [&mut first, &mut second] {
        let reply = client.read_reply().await;
        assert_eq!(reasons(&reply).1.iter().filter(|(_, reason)| reason == "busy").count(), 2, "{reply:?}");
    }
    assert_eq!((watch.counter("wait_expired").await, watch.counter("rlock_noquorum").await), (2, 2));
}

/// Waiting clients are served on the replies of the other primaries, without waiting for one that does not answer.
#[apply(simulated)]
async fn silent_primary_does_not_delay_the_queue() {
    let rig = Rig::shared_relayed(Kind::any(), 3, &[]).await;
    let mut watch = Watch::on(&rig.proxy).await;
    let key = unique_key("silent");
    let mut holder = rig.proxy.connect().await;
    let mut lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let mut clients = Vec::new();
    for waiters_ahead in 0..10 {
        clients.push(queued(&rig.proxy, &mut watch, waiters_ahead, &key, &[]).await);
    }
    rig.relays[0].set_both(support::Fault::BlackHole);
    let began = tokio::time::Instant::now();
    release(&mut holder, &key, &lock).await;
    for client in &mut clients {
        lock = granted(&client.read_reply().await);
        release(client, &key, &lock).await;
    }
    // The timeout for a primary is six seconds: none of the eleven clients may have waited for it.
    assert!(began.elapsed() < crate::common::PROMPT, "{:?}", began.elapsed());
}

/// One primary is down, and another may not vote because the proxy cannot write the list of member primaries to it, so
/// there is no quorum. This can last indefinitely, so the head of the wait queue must not retry in a tight loop.
#[apply(simulated)]
async fn queue_without_a_quorum_does_not_busy_loop() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    drop(start(patient(nodes.iter().map(ScriptedNode::address))).await);
    nodes[1].put("redlock-proxy:members", "", Some(1));
    for script in ["EVAL", "EVALSHA"] {
        nodes[1].on(script, Action::error("OOM command not allowed when used memory > 'maxmemory'."));
    }
    nodes[2].on_connect(Action::Close);
    nodes[2].close_all();
    let proxy = Proxy::start(PROXY, patient(nodes.iter().map(ScriptedNode::address))).await;
    voters(&proxy, 1).await;
    nodes[0].forget_commands();
    let reply = proxy.command(&["RLOCK", "job", LONGEST_TTL, "WAIT", "5000"]).await;
    let shown = reasons(&reply).1;
    assert!(shown.iter().any(|(_, reason)| reason.contains("does not know the members")), "{reply:?}");
    let asked = nodes[0].commands_named("SET").len();
    assert!(asked < 100, "{asked} attempts in five seconds");
}
