//! SIGTERM, SIGINT and SIGHUP: requests in flight are completed, and shutdown finishes within the grace period.

use std::time::Duration;
use tokio::time::Instant;

use support::{
    Action, ByteClient, Direction, Fault, Kind, Proxy, ProxyOptions, Relay, ScriptedNode, Server, ServerOptions,
    TIMEOUT, Value, eventually, shared, unique_key,
};

use crate::common::texts::error;
use crate::common::{draining, ended, granted, no_primary_holds, patient, start, with_usage};

/// Starts a proxy in front of the mock primaries `nodes`, and makes them delay their SET replies by `delay`. If `relay`
/// is given, the third primary is reached through it.
async fn slow(delay: Duration, settings: &[(&str, u64)], relay: Option<&Relay>, nodes: &[ScriptedNode; 3]) -> Proxy {
    let mut primaries = nodes.each_ref().map(ScriptedNode::address);
    if let Some(relay) = relay {
        primaries[2] = relay.address();
    }
    let options = ProxyOptions::new(primaries).set("node_timeout_ms", 10_000).set("silence_timeout_ms", 20_000);
    let options = options.set("max_ttl_ms", 600_000).set("attempts", 1);
    let proxy = start(options.set_all(settings)).await;
    // Add the delay only after startup, because the proxy sends a SET as a check when it opens a link.
    for node in nodes {
        node.forget_commands();
        node.on("SET", Action::DelayReply(delay));
        node.on("EVALSHA", Action::CompareAndDelete);
    }
    proxy
}

/// Sends `command` so that the shutdown begins while it is arriving.
async fn call_across_sigterm(proxy: &Proxy, client: &mut ByteClient, command: &[&str]) -> Value {
    client.send_raw(command.join(" ")).await;
    proxy.terminate();
    draining(proxy).await;
    client.send_raw("\r\n").await;
    client.read_reply().await
}

fn nodes() -> [ScriptedNode; 3] {
    [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()]
}

#[apply(simulated)]
async fn round_in_flight_is_answered_and_its_lock_stays() {
    let nodes = nodes();
    let proxy = slow(Duration::from_millis(500), &[], None, &nodes).await;
    let mut client = proxy.connect().await;
    client.send(&["RLOCK", "job", "60000"]).await;
    for node in &nodes {
        node.wait_for("SET", 1).await;
    }
    proxy.terminate();
    draining(&proxy).await;
    let lock = granted(&client.read_reply().await);
    drop(client);
    ended(&proxy).await;
    assert!(nodes.iter().all(|node| node.get("job").as_ref() == Some(&lock.token)));
}

#[apply(simulated)]
async fn drain_refuses_new_locks_but_extends_and_releases() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses())).await;
        let key = unique_key("drained");
        let mut client = proxy.connect().await;
        let lock = granted(&client.call(&["RLOCK", &key, "30000", "SESSION"]).await);
        proxy.interrupt();
        draining(&proxy).await;

        assert_eq!(client.call(&["RLOCK", &unique_key("late"), "30000"]).await, Value::error(error::SHUTTING_DOWN));
        assert_eq!(client.call(&["RLOCK", &key, "30000", "OWNER", "me"]).await, Value::error(error::SHUTTING_DOWN));
        // Invalid commands still get their usual error.
        let mistake = client.call(&["RLOCK", &key, "x"]).await;
        assert_eq!(mistake, Value::error(with_usage("RLOCK", error::NOT_AN_INTEGER)));
        let info = client.call(&["INFO", "redlock"]).await.text();
        assert!(info.contains("\r\nready:0\r\n"), "{info}");
        assert!(client.call(&["REXTEND", &key, &lock.token, "40000"]).await.integer() > 0);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        // The client holds no more locks, so its connection is closed before it sends another command.
        assert!(client.has_ended(), "{kind}");
        drop(client);
        ended(&proxy).await;
        proxy.wait_for_log("shut down").await;
        no_primary_holds(fleet, &key).await;
    }
}

#[apply(simulated)]
async fn a_lock_that_is_held_outlives_the_proxy() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let key = unique_key("outlives");
    let lock = granted(&proxy.command(&["RLOCK", &key, "30000"]).await);
    eventually(async || fleet.holding(&key).await == 3, "every primary to hold it").await;
    proxy.terminate();
    ended(&proxy).await;
    assert_eq!(fleet.get(&key).await, vec![Some(lock.token.clone()); 3]);
    let successor = start(patient(fleet.addresses())).await;
    assert_eq!(successor.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

/// A lock was refused, but one primary still has the attempt's record, because the connection failed before its
/// deletion was confirmed. The proxy exits only after it has reconnected and the deletion has been answered.
#[apply(simulated)]
async fn pending_withdrawals_are_sent_before_shutdown() {
    let nodes = nodes();
    let relay = Relay::start(nodes[2].address());
    let proxy = slow(Duration::ZERO, &[("shutdown_grace_ms", 60_000)], Some(&relay), &nodes).await;
    for node in &nodes[..2] {
        node.put("job", "another's", Some(60_000));
    }
    relay.set(Direction::ToClient, Fault::Hold);
    let mut client = proxy.connect().await;
    client.send(&["RLOCK", "job", "60000"]).await;
    nodes[2].wait_for("SET", 1).await;
    assert!(client.read_reply().await.is_null());
    let token = nodes[2].commands_named("SET")[0].argument(2);
    // The withdrawal follows the SET, and its reply is lost. Restore the record only after the withdrawal has deleted
    // it.
    nodes[2].wait_for("EVALSHA", 1).await;
    eventually(async || nodes[2].get("job").is_none(), "the withdrawal to delete the record").await;
    relay.refuse();
    relay.cut();
    nodes[2].put("job", &token, Some(60_000));
    eventually(async || proxy.counter("withdrawals_pending").await > 0, "a withdrawal to be pending").await;
    drop(client);

    proxy.terminate();
    draining(&proxy).await;
    assert_eq!(proxy.exit_status(), None);
    assert_eq!(nodes[2].get("job").as_ref(), Some(&token));
    relay.heal();
    ended(&proxy).await;
    assert_eq!(nodes[2].get("job"), None);
    assert!(nodes[..2].iter().all(|node| node.get("job").as_deref() == Some("another's")));
}

#[apply(simulated)]
async fn shutdown_takes_at_most_the_grace_period() {
    let nodes = nodes();
    let proxy = slow(Duration::from_secs(60), &[("shutdown_grace_ms", 300)], None, &nodes).await;
    let mut client = proxy.connect().await;
    client.send(&["RLOCK", "job", "600000"]).await;
    nodes[0].wait_for("SET", 1).await;
    let began = Instant::now();
    proxy.terminate();
    ended(&proxy).await;
    let took = began.elapsed();
    assert!(took >= Duration::from_millis(300) && took < TIMEOUT / 5, "{took:?}");
    proxy.wait_for_log("shutdown_grace_ms").await;
    client.expect_closed().await;
}

/// Even a quarter of this grace period is longer than the test waits.
#[tokio::test]
async fn drain_does_not_wait_for_clients_with_nothing_to_finish() {
    let kind = Kind::any();
    let (fleet, upstream) = (shared(kind, 3).await, Server::start(kind, ServerOptions::default()).await);
    let options = patient(fleet.addresses()).set("shutdown_grace_ms", 600_000);
    for options in [options.clone(), options.set("upstream", upstream.address())] {
        let proxy = start(options).await;
        let mut silent = vec![proxy.connect().await];
        for command in [&["PING"][..], &["HELLO", "3"], &["SUBSCRIBE", "news"]] {
            let mut client = proxy.connect().await;
            client.call(command).await;
            silent.push(client);
        }
        let (mut holder, key) = (proxy.connect().await, unique_key("renewed"));
        let token = granted(&holder.call(&["RLOCK", &key, "60000"]).await).token;
        assert!(call_across_sigterm(&proxy, &mut holder, &["REXTEND", &key, &token, "60000"]).await.integer() > 0);
        // Only the holder keeps the proxy running, until it has released its lock.
        for mut client in silent {
            client.expect_eof().await;
        }
        assert_eq!(holder.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        assert!(holder.has_ended());
        ended(&proxy).await;
    }
}

#[apply(simulated)]
async fn holder_of_a_plain_lock_can_release_it_well_into_the_drain() {
    let fleet = shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("shutdown_grace_ms", 600_000)).await;
    let (mut holder, mut idle, key) = (proxy.connect().await, proxy.connect().await, unique_key("held"));
    let token = granted(&holder.call(&["RLOCK", &key, "60000"]).await).token;
    idle.call(&["PING"]).await;
    proxy.terminate();
    idle.expect_eof().await;
    assert!(holder.is_quiet_for(Duration::from_millis(500)).await);
    assert_eq!(holder.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    ended(&proxy).await;
}

/// During shutdown, a client that polls for a lock gets one refusal and is then disconnected, so that it reconnects to
/// another proxy, which can grant the lock.
#[apply(simulated)]
async fn polling_client_is_refused_once_and_disconnected() {
    let kind = Kind::any();
    let (fleet, upstream) = (shared(kind, 3).await, Server::start(kind, ServerOptions::default()).await);
    let upstream = upstream.address();
    for (arguments, command, refusal) in [
        (&[][..], &["RLOCK", "KEY", "30000"][..], Some(error::SHUTTING_DOWN)),
        (&["--upstream", &upstream], &["RLOCK", "KEY", "30000"], Some(error::SHUTTING_DOWN)),
        (&["--upstream", &upstream, "--set", "adopt=polled*"], &["SET", "KEY", "v", "NX", "PX", "30000"], None),
    ] {
        let options = arguments.iter().fold(patient(fleet.addresses()), |options, word| options.argument(*word));
        let proxy = start(options.set("shutdown_grace_ms", 60_000)).await;
        let key = unique_key("polled");
        let command: Vec<&str> = command.iter().map(|word| if *word == "KEY" { &key } else { *word }).collect();
        assert!(!proxy.command(&command).await.is_null(), "it is free");
        let mut client = proxy.connect().await;
        assert!(client.call(&command).await.is_null());
        let reply = call_across_sigterm(&proxy, &mut client, &command).await;
        assert!(refusal.map_or(reply.is_null(), |error| reply == Value::error(error)), "{reply:?}");
        assert!(client.has_ended(), "{command:?} with {arguments:?}");
        ended(&proxy).await;
    }
}

#[apply(simulated)]
async fn drain_grants_adopted_and_pending_locks() {
    let fleet = shared(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = patient(fleet.addresses()).set("upstream", upstream.address()).set("shutdown_grace_ms", 600_000);
    for setting in ["adopt", "adopt_pending"] {
        let key = unique_key("drained");
        let proxy = start(options.clone().set(setting, &key)).await;
        let other = start(options.clone().set(setting, &key)).await;
        let take = ["SET", &key, "me", "NX", "PX", "50000"];
        let mut client = proxy.connect().await;
        client.call(&["PING"]).await;
        assert_eq!(call_across_sigterm(&proxy, &mut client, &take).await, Value::ok());

        drop(client);
        ended(&proxy).await;
        assert_eq!(other.command(&["GET", &key]).await, Value::bulk("me"));
        assert_eq!(other.command(&["DEL", &key]).await, Value::Integer(1));
    }
}

/// The same signal arriving twice in quick succession must not cut a graceful shutdown short. The `timeout` utility
/// causes this, because it signals both a process and its group.
#[apply(simulated)]
async fn duplicate_signal_does_not_force_an_immediate_exit() {
    for _ in 0..5 {
        let nodes = nodes();
        let proxy = slow(Duration::from_millis(300), &[], None, &nodes).await;
        let mut client = proxy.connect().await;
        client.send(&["RLOCK", "job", "60000"]).await;
        nodes[0].wait_for("SET", 1).await;
        proxy.terminate();
        tokio::time::sleep(Duration::from_millis(1)).await;
        proxy.terminate();
        granted(&client.read_reply().await);
        drop(client);
        ended(&proxy).await;
    }
}

#[apply(simulated)]
async fn second_signal_ends_the_proxy_at_once() {
    for second in [Proxy::terminate, Proxy::interrupt] {
        let nodes = nodes();
        let proxy = slow(Duration::from_secs(60), &[("shutdown_grace_ms", 600_000)], None, &nodes).await;
        let mut client = proxy.connect().await;
        client.send(&["RLOCK", "job", "600000"]).await;
        nodes[0].wait_for("SET", 1).await;
        proxy.terminate();
        draining(&proxy).await;
        assert_eq!(proxy.exit_status(), None);
        // Repeat the signal: one that closely follows the first is ignored as a duplicate.
        let ends = async || {
            second(&proxy);
            proxy.exit_status().is_some()
        };
        eventually(ends, "another signal to end it").await;
        ended(&proxy).await;
        proxy.wait_for_log("exiting immediately").await;
    }
}

#[tokio::test]
async fn sighup_is_logged_and_harmless() {
    let proxy = start(patient(shared(Kind::any(), 3).await.addresses())).await;
    let key = unique_key("hang-up");
    let mut client = proxy.connect().await;
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    proxy.hang_up();
    proxy.wait_for_log("SIGHUP").await;
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    assert_eq!(proxy.command(&["PING"]).await, Value::simple("PONG"));
    // SIGHUP does not count as the first of the two signals that force an exit.
    proxy.terminate();
    drop(client);
    ended(&proxy).await;
    assert!(!proxy.log().contains("exiting immediately"), "{}", proxy.log());
}
