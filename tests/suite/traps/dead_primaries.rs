//! Dead and slow primaries delay no command, and their errors do not count as votes.

use std::time::Duration;

use support::{Action, Fault, Feature, Fleet, Kind, Proxy, Relay, ScriptedNode, Server, ServerOptions, Value};
use support::{Direction, eventually, unique_key};

use crate::common::texts::{error, reason};
use crate::common::{
    LONGEST_TTL, PROXY, Rig, SESSION_TTL, every_primary_holds, granted, no_primary_holds, on_acquire, patient, reasons,
    scripted, start, timed, voters,
};

/// Regression test for a bug in another lock library: a primary that never replied made the call hang.
#[apply(simulated)]
async fn a_primary_that_never_answered_hangs_no_command() {
    for &kind in Kind::all() {
        let servers = Rig::shared(kind, 3).await.fleet;
        let relay = Relay::start(servers[0].address());
        relay.set_both(Fault::BlackHole);
        let addresses = [relay.address(), servers[1].address(), servers[2].address()];
        let proxy =
            Proxy::start(PROXY, patient(addresses).set("node_timeout_ms", 5_000).set("silence_timeout_ms", 10_000))
                .await;
        voters(&proxy, 2).await;
        let mut client = proxy.connect().await;
        let key = unique_key("trap22");
        for _ in 0..10 {
            let round = async {
                let token = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await).token;
                assert!(client.call(&["RLOCK", &key, LONGEST_TTL]).await.is_null());
                assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 0);
                assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
            };
            let ((), took) = timed(round).await;
            assert!(took < Duration::from_secs(4), "four commands took {took:?}, one time-out is 5 s");
        }
    }
}

/// Regression test for a bug in another lock library: the primaries were queried sequentially, so their delays added
/// up.
#[apply(simulated)]
async fn five_slow_primaries_are_as_slow_as_one() {
    const DELAY: Duration = Duration::from_millis(400);
    let settings = [("node_timeout_ms", 5_000), ("silence_timeout_ms", 10_000)];
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 5, &settings).await;
        rig.relays.iter().for_each(|relay| relay.set(Direction::ToServer, Fault::latency(DELAY)));
        let mut client = rig.proxy.connect().await;
        let key = unique_key("trap23");
        let mut call = async |arguments: &[&str]| {
            let (reply, took) = timed(client.call(arguments)).await;
            assert!(took >= DELAY, "{arguments:?} took {took:?}, although it needs no connection");
            assert!(took < 4 * DELAY, "{arguments:?} took {took:?}, one primary takes {DELAY:?}");
            reply
        };
        let token = granted(&call(&["RLOCK", &key, LONGEST_TTL]).await).token;
        assert!(call(&["RLOCK", &key, LONGEST_TTL]).await.is_null());
        assert!(call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 0);
        assert_eq!(call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn slow_primaries_cost_only_validity() {
    let settings = [("node_timeout_ms", 5_000), ("silence_timeout_ms", 10_000)];
    let rig = Rig::shared_relayed(Kind::all()[0], 3, &settings).await;
    rig.relays.iter().for_each(|relay| relay.set(Direction::ToServer, Fault::latency(Duration::from_millis(800))));
    let (mut client, key) = (rig.proxy.connect().await, unique_key("slow"));
    let reply = client.call(&["RLOCK", &key, "5000"]).await;
    let token = granted(&reply).token;
    assert!(reply.items()[1].integer() <= 4_200);
    assert!((1..=4_200).contains(&client.call(&["REXTEND", &key, &token, "5000"]).await.integer()));
}

/// Regression test for a bug in another lock library: an error from one primary aborted the acquisition and left the
/// records on the others behind.
#[apply(simulated)]
async fn an_error_of_any_one_primary_ends_no_round() {
    for failing in 0..3 {
        let nodes: [ScriptedNode; 3] = std::array::from_fn(|_| scripted());
        on_acquire(&nodes[failing], Action::error("ERR no such luck"));
        let proxy = start(patient(nodes.iter().map(ScriptedNode::address))).await;
        let key = unique_key("trap24");
        let token = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
        for (index, node) in nodes.iter().enumerate() {
            let expected = (index != failing).then(|| token.clone());
            eventually(async || node.get(&key) == expected, "the others to hold the lock").await;
        }
        assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));

        // With a second failing primary there is no quorum, and the third primary's grant is withdrawn.
        let second = (failing + 1) % 3;
        on_acquire(&nodes[second], Action::error("ERR no luck here either"));
        let (head, reasons) = reasons(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        assert_eq!(head, error::no_quorum(1, 3, 2));
        let reason = |index: usize| reasons.iter().find(|(address, _)| *address == nodes[index].address());
        assert_eq!(reason(failing).map(|(_, words)| words.as_str()), Some("ERR no such luck"));
        assert_eq!(reason(second).map(|(_, words)| words.as_str()), Some("ERR no luck here either"));
        for node in &nodes {
            eventually(async || node.get(&key).is_none(), "nothing to be left").await;
        }
    }
}

/// Regression test for a bug in another lock library: one failing primary aborted the acquisition. In this test, one
/// primary refuses because it stores another client's token, and the others must still grant the lock.
#[apply(simulated)]
async fn primary_that_refuses_leaves_the_verdict_to_the_quorum() {
    for &kind in Kind::all() {
        let servers = Rig::shared(kind, 3).await.fleet;
        let proxy = start(patient(servers.addresses())).await;
        for refusing in 0..3 {
            let key = unique_key("trap24");
            servers[refusing].command(&["SET", &key, "another's", "PX", LONGEST_TTL]).await;
            let token = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
            assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));

            let second = (refusing + 1) % 3;
            servers[second].command(&["SET", &key, "another's", "PX", LONGEST_TTL]).await;
            assert!(proxy.command(&["RLOCK", &key, LONGEST_TTL]).await.is_null(), "one other holds it on a quorum");
            let third = &servers[(refusing + 2) % 3];
            eventually(async || !third.exists(&key).await, "the third to be cleaned").await;
            assert_eq!(servers.holding(&key).await, 2, "nothing of another's is touched");
        }
    }
}

/// Regression test for a bug in another lock library: an `OOM` error from a primary was treated as "held by another
/// client".
#[apply(simulated)]
async fn primary_out_of_memory_is_no_holder() {
    for &kind in Kind::all() {
        let mut rig = Rig::direct(kind, 3, &[]).await;
        let held = unique_key("trap25");
        let token = granted(&rig.proxy.command(&["RLOCK", &held, LONGEST_TTL]).await).token;
        every_primary_holds(&rig.fleet, &held, &token).await;
        for full in 0..2 {
            rig.fleet[full].config_set("maxmemory", "1").await;
        }
        let reply = rig.proxy.command(&["RLOCK", &unique_key("trap25"), LONGEST_TTL]).await;
        let full = [0, 1].map(|node| (rig.address(node), reason::OUT_OF_MEMORY.to_owned()));
        assert_eq!(reasons(&reply), (error::no_quorum(1, 3, 2), full.to_vec()));
        // Extending and releasing need no memory.
        assert!(rig.proxy.command(&["REXTEND", &held, &token, LONGEST_TTL]).await.integer() > 50_000);
        assert_eq!(rig.proxy.command(&["RUNLOCK", &held, &token]).await, Value::Integer(1));
        no_primary_holds(&rig.fleet, &held).await;
    }
}

/// Regression test for a bug in another lock library: `OOM` errors were mishandled. Extending a shared lock rewrites a
/// holder's expiry, which can need more memory, but must still succeed on primaries that are out of memory.
#[apply(simulated)]
async fn shared_locks_are_extended_on_primaries_out_of_memory() {
    for kind in Kind::all_with(Feature::WritesWhenFull) {
        let mut rig = Rig::direct(kind, 3, &[]).await;
        let (mut client, mut bound) = (rig.proxy.connect().await, rig.proxy.connect().await);
        let [asked, renewed] = [(); 2].map(|()| unique_key("trap25"));
        let lock = granted(&client.call(&["RLOCK", &asked, LONGEST_TTL, "SHARED"]).await);
        let session = granted(&bound.call(&["RLOCK", &renewed, SESSION_TTL, "SHARED", "SESSION"]).await);
        for server in rig.fleet.iter_mut() {
            server.config_set("maxmemory", "1").await;
        }
        let extended = client.call(&["REXTEND", &asked, &lock.token, LONGEST_TTL]).await;
        assert!(matches!(extended, Value::Integer(50_001..)), "{kind}: {extended:?}");
        let renewals = rig.proxy.counter("session_renewals").await;
        let is_renewed = async || rig.proxy.counter("session_renewals").await >= renewals + 3;
        eventually(is_renewed, format_args!("{kind}: the session's lock to be renewed")).await;
        assert_eq!(rig.proxy.counter("session_lost").await, 0, "{kind}");
        assert_eq!(bound.call(&["RUNLOCK", &renewed, &session.token]).await, Value::Integer(1), "{kind}");
        assert_eq!(client.call(&["RUNLOCK", &asked, &lock.token]).await, Value::Integer(1), "{kind}");
    }
}

/// Regression test for a bug in another lock library: `OOM` errors were mishandled. Existing locks must remain
/// extendable and releasable when all writes fail.
#[apply(simulated)]
async fn locks_are_released_on_primaries_out_of_memory() {
    for &kind in Kind::all() {
        let mut servers = Fleet::start(kind, 3).await;
        let key = unique_key("trap25");
        for server in servers.iter_mut() {
            server.command(&["SET", &key, "token", "PX", LONGEST_TTL]).await;
            server.config_set("maxmemory", "1").await;
        }
        // No write succeeds on these primaries, not even that of a marker.
        let proxy = Proxy::start(PROXY, patient(servers.addresses()).set("quarantine", "off")).await;
        voters(&proxy, 0).await;
        assert!(proxy.command(&["REXTEND", &key, "token", LONGEST_TTL]).await.integer() > 50_000);
        assert_eq!(proxy.command(&["RUNLOCK", &key, "token"]).await, Value::Integer(1));
        let (_, reasons) = reasons(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        assert!(reasons.iter().all(|(_, reason)| reason == reason::OUT_OF_MEMORY), "{reasons:?}");
    }
}

/// Regression test for a bug in another lock library: an error from a primary was treated as "held by another client".
/// In this test, the primary has reached `maxclients`.
#[apply(simulated)]
async fn primary_with_too_many_clients_is_no_holder() {
    for &kind in Kind::all() {
        let options = ServerOptions { max_clients: Some(1), ..ServerOptions::default() };
        let full = Server::start(kind, options).await;
        let _occupant = full.connect().await;
        let servers = Rig::shared(kind, 3).await.fleet;
        let addresses = [full.address(), servers[1].address(), servers[2].address()];
        let proxy = Proxy::start(PROXY, patient(addresses).set("quorum", 3)).await;
        voters(&proxy, 2).await;
        let key = unique_key("trap25");
        let expected = (full.address(), reason::TOO_MANY_CLIENTS.to_owned());
        // A server that closes immediately may reset the connection before the proxy has read its error.
        let is_named = async || {
            let (head, reasons) = reasons(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
            head == error::no_quorum(2, 3, 3) && reasons[0] == expected
        };
        eventually(is_named, "the reason").await;
        no_primary_holds(servers, &key).await;
    }
}
