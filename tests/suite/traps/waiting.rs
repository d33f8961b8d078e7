//! Contending clients make progress, and no client waits needlessly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use support::{ByteClient, Direction, Fault, Kind, Proxy, Relay, ScriptedNode, Value, eventually, shared, unique_key};
use tokio::task::JoinSet;

use crate::common::{
    LONGEST_TTL, Rig, granted, no_primary_holds, patient, relays, scripted, settled, start, take_with_retries, timed,
};

/// Starts two proxies, each with one client, in front of two primaries. Each proxy has added latency to a different
/// primary, so simultaneous attempts always split the votes.
async fn rivals(kind: Kind, settings: &[(&str, u64)]) -> ([Proxy; 2], [ByteClient; 2], Vec<Relay>) {
    let servers = shared(kind, 2).await;
    let late = relays(servers);
    let proxies = [
        start(patient([servers[0].address(), late[1].address()]).set_all(settings)).await,
        start(patient([late[0].address(), servers[1].address()]).set_all(settings)).await,
    ];
    for relay in &late {
        relay.set(Direction::ToServer, Fault::latency(Duration::from_millis(10)));
    }
    let clients = [proxies[0].connect().await, proxies[1].connect().await];
    (proxies, clients, late)
}

/// Regression test for a bug in another lock library: competing clients retried in lockstep, and so split the votes
/// again and again.
#[apply(simulated)]
async fn clients_that_split_the_votes_retry_at_random() {
    const ROUNDS: usize = 10;
    for &kind in Kind::all() {
        let settings = [("attempts", 100), ("node_timeout_ms", 500), ("retry_delay_ms", 25)];
        let (proxies, mut clients, _late) = rivals(kind, &settings).await;
        for round in 0..ROUNDS {
            let key = unique_key("trap35");
            for client in &mut clients {
                client.send(&["RLOCK", &key, LONGEST_TTL]).await;
            }
            let mut granted_to = Vec::new();
            for client in &mut clients {
                let reply = client.read_reply().await;
                if !reply.is_null() {
                    granted_to.push(granted(&reply).token);
                }
            }
            assert_eq!(granted_to.len(), 1, "round {round}: one of them gets the lock, and only one");
        }
        let mut retries = 0;
        for proxy in &proxies {
            retries += proxy.counter("rlock_split_retries").await;
        }
        assert!(retries > 0, "the votes were split, or this test shows nothing");
    }
}

/// Regression test for a bug in another lock library: a client slept for the retry delay even after its last attempt.
#[apply(simulated)]
async fn refusal_is_answered_at_once_after_the_last_attempt() {
    // A backoff, if there were one, would last about half of this delay on average.
    let settings = [("retry_delay_ms", 10_000), ("attempts", 1)];
    for &kind in Kind::all() {
        let servers = shared(kind, 3).await;
        let held = unique_key("trap35");
        let split = unique_key("trap35");
        for (index, server) in servers.iter().enumerate() {
            server.command(&["SET", &held, "another's", "PX", LONGEST_TTL]).await;
            server.command(&["SET", &split, &format!("number {index}'s"), "PX", LONGEST_TTL]).await;
        }
        let one_attempt = start(patient(servers.addresses()).set_all(&settings)).await;
        let many_attempts =
            start(patient(servers.addresses()).set("retry_delay_ms", 10_000).set("attempts", 100)).await;
        for _ in 0..10 {
            for (proxy, key) in [(&one_attempt, &held), (&one_attempt, &split), (&many_attempts, &held)] {
                let (reply, took) = timed(proxy.command(&["RLOCK", key, LONGEST_TTL])).await;
                assert!(reply.is_null(), "{reply:?}");
                assert!(took < Duration::from_secs(4), "a refusal took {took:?}");
            }
        }
        assert_eq!(many_attempts.counter("rlock_split_retries").await, 0, "a held lock is no reason to try again");
    }
}

/// Regression test for a bug in another lock library: competing clients retried in lockstep, and kept splitting the
/// primaries' votes. In this test, they use WAIT on two different proxies.
#[apply(simulated)]
async fn queues_of_two_proxies_that_split_votes_are_both_served() {
    const SPLITS: u64 = 5;
    for &kind in Kind::all() {
        let settings = [("node_timeout_ms", 500), ("retry_delay_ms", 25)];
        let (proxies, mut clients, _late) = rivals(kind, &settings).await;
        // Proxies that have just started agree on an order before they try, so their votes are not split.
        let serve_both = async || {
            let key = unique_key("trap35");
            for client in &mut clients {
                client.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "600000"]).await;
            }
            // Either client may be served first; the other follows.
            let (mut one, mut other) = (false, false);
            while !(one && other) {
                for (client, served) in clients.iter_mut().zip([&mut one, &mut other]) {
                    if !*served && !client.is_quiet_for(Duration::from_millis(20)).await {
                        let lock = granted(&client.read_reply().await);
                        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
                        *served = true;
                    }
                }
            }
            proxies[0].counter("rlock_split_retries").await + proxies[1].counter("rlock_split_retries").await >= SPLITS
        };
        eventually(serve_both, "split votes, without which this test shows nothing").await;
    }
}

/// Regression test for a bug in another lock library: a disconnected waiter blocked the queue.
#[apply(simulated)]
async fn woken_waiter_checks_the_lock_and_a_dead_one_is_skipped() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses())).await;
        let key = unique_key("trap36");
        let waiters = async |count: u64| {
            eventually(async || proxy.counter("waiters").await == count, format_args!("{count} in the queue")).await;
        };
        let mut holder = proxy.connect().await;
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut first = proxy.connect().await;
        first.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "600000"]).await;
        waiters(1).await;
        let mut second = proxy.connect().await;
        second.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "600000"]).await;
        waiters(2).await;
        // Each of these wakes the head of the queue but releases nothing.
        for _ in 0..20 {
            assert_eq!(holder.call(&["RUNLOCK", &key, "no such token"]).await, Value::Integer(0));
        }
        assert!(first.is_quiet_for(Duration::from_millis(50)).await, "it was granted what another holds");
        assert!(fleet.get(&key).await.iter().all(|value| value.as_deref() == Some(lock.token.as_str())));
        // The waiter dies before its grant. Had it died after the grant was written, the proxy could not tell, and the
        // lock would be held until it expired.
        first.reset();
        waiters(1).await;
        assert_eq!(holder.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        let next = granted(&second.read_reply().await);
        assert_eq!(second.call(&["RUNLOCK", &key, &next.token]).await, Value::Integer(1));
        waiters(0).await;
        no_primary_holds(fleet, &key).await;
    }
}

/// Regression test for a bug in another lock library: new requests overtook clients that were already waiting for the
/// lock.
#[apply(simulated)]
async fn no_newcomer_gets_the_lock_before_the_queue() {
    const QUEUE_LENGTH: usize = 40;
    const NEWCOMERS: usize = 8;
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = Arc::new(start(patient(fleet.addresses())).await);
        let key = unique_key("trap37");
        let mut holder = proxy.connect().await;
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut line = Vec::new();
        for number in 0..QUEUE_LENGTH {
            let mut client = proxy.connect().await;
            client.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "600000"]).await;
            let in_line = async || proxy.counter("waiters").await == number as u64 + 1;
            eventually(in_line, "the next in the queue").await;
            line.push(client);
        }
        // The newcomers retry in a tight loop, so they would get the lock if it were available even for a moment.
        let over = Arc::new(AtomicBool::new(false));
        let mut newcomers = JoinSet::new();
        for _ in 0..NEWCOMERS {
            let (proxy, over, key) = (Arc::clone(&proxy), Arc::clone(&over), key.clone());
            newcomers.spawn(async move {
                let mut client = proxy.connect().await;
                let mut asked = 0;
                while !over.load(Ordering::SeqCst) {
                    let reply = client.call(&["RLOCK", &key, LONGEST_TTL]).await;
                    assert!(reply.is_null() || over.load(Ordering::SeqCst), "overtaken: {reply:?}");
                    asked += 1;
                }
                asked
            });
        }
        assert_eq!(holder.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        for (number, client) in line.iter_mut().enumerate() {
            let lock = granted(&client.read_reply().await);
            // The queue is empty once the last waiter is served.
            over.store(number + 1 == QUEUE_LENGTH, Ordering::SeqCst);
            assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        }
        let mut asked = 0;
        while let Some(newcomer) = newcomers.join_next().await {
            asked += newcomer.expect("no client overtakes");
        }
        assert!(asked > QUEUE_LENGTH, "{asked} requests are too little load");
    }
}

/// Regression test for a bug in another lock library: releasing an expired lock was treated as an error and retried for
/// seconds.
#[apply(simulated)]
async fn releasing_an_unheld_lock_returns_0_in_one_round_trip() {
    const DELAY: Duration = Duration::from_millis(800);
    let settings = [("node_timeout_ms", 5_000), ("silence_timeout_ms", 10_000)];
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &settings).await;
        let (never, expired) = (unique_key("trap38"), unique_key("trap38"));
        let token = take_with_retries(&rig.proxy, &expired, "1000").await.token;
        no_primary_holds(&rig.fleet, &expired).await;
        // One primary never replies, which must not cause a retry.
        rig.relays[0].set_both(Fault::BlackHole);
        rig.relays.iter().skip(1).for_each(|relay| relay.set(Direction::ToServer, Fault::latency(DELAY)));
        for (key, token) in [(&never, "no such token"), (&expired, token.as_str())] {
            let (reply, took) = timed(rig.proxy.command(&["RUNLOCK", key, token])).await;
            assert_eq!(reply, Value::Integer(0));
            assert!(took < 2 * DELAY, "one round trip is {DELAY:?}, this took {took:?}");
        }
    }
}

/// Regression test for a bug in another lock library: releasing an expired lock was treated as an error and retried. In
/// this test, the requests to each primary are counted.
#[apply(simulated)]
async fn releasing_an_unheld_lock_queries_each_primary_once() {
    let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
    let (proxy, key) = (start(patient(nodes.iter().map(ScriptedNode::address))).await, unique_key("trap38"));
    assert_eq!(proxy.command(&["RUNLOCK", &key, "no such token"]).await, Value::Integer(0));
    settled(&proxy).await;
    for node in &nodes {
        let asked = node.commands_named("EVALSHA").into_iter().filter(|command| command.argument(3) == key);
        assert_eq!(asked.count(), 1);
    }
}
