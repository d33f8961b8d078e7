//! With an upstream, a session lock is released only after the commands that its client sent have been executed, and
//! not at all if their outcome is unknown.

use std::time::Duration;

use support::{
    ByteClient, Direction, Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, shared,
    unique_key,
};

use crate::common::{
    LONGEST_TTL, SESSION_TTL, bind, every_primary_holds, no_primary_holds, none_bound, outlive, patient, start,
};

/// What the proxy does with a client's session locks when the client closes its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnClose {
    Release,
    Keep,
}

/// A test fixture: a proxy, an upstream server of its own behind a fault-injecting relay, and primaries that are shared
/// with other tests. `start` enables `session.release_on_close`.
struct Front {
    fleet: &'static Fleet,
    upstream: Server,
    relay: Relay,
    proxy: Proxy,
}

impl Front {
    async fn start(kind: Kind) -> Self {
        Self::with(kind, OnClose::Release).await
    }

    async fn with(kind: Kind, on_close: OnClose) -> Self {
        let fleet = shared(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let relay = Relay::start(upstream.address());
        let options = patient(fleet.addresses()).set("session.release_on_close", on_close == OnClose::Release);
        let proxy = start(options.argument("--upstream").argument(relay.address())).await;
        Self { fleet, upstream, relay, proxy }
    }

    /// Returns a client that holds a session lock and has a connection to the upstream.
    async fn client(&self, key: &str, ttl: &str) -> ByteClient {
        let mut client = self.proxy.connect().await;
        assert_eq!(client.call(&["ECHO", "open"]).await, Value::bulk("open"));
        bind(&mut client, self.fleet, key, ttl, &[]).await;
        client
    }
}

/// Sends `commands` and half-closes the connection. Returns the client, which the caller may drop before the replies
/// arrive.
async fn send_and_end(mut client: ByteClient, commands: &[&[&str]]) -> ByteClient {
    let bytes: Vec<u8> = commands.iter().flat_map(|command| support::resp::encode_command(command)).collect();
    client.send_raw(bytes).await;
    // Closing with unread replies would reset the connection before the proxy sees EOF.
    client.shutdown_write().await;
    client
}

#[tokio::test]
async fn next_holder_waits_for_the_previous_holders_commands() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        // A local reply hits the closed socket and causes a reset while the SET is still in flight.
        let pipelines: [&[&[&str]]; 3] = [
            &[&["SET", "data", "v"]],
            &[&["INFO", "redlock"], &["SET", "data", "v"]],
            &[&["CLIENT", "REPLY", "OFF"], &["SET", "data", "v"]],
        ];
        // Get this client's authorization check done now, so that its later RLOCKs do not wait for the upstream.
        let mut other = front.proxy.connect().await;
        assert!(!other.call(&["RLOCK", &unique_key("first"), LONGEST_TTL]).await.is_error());
        for (round, pipeline) in pipelines.into_iter().cycle().take(6).enumerate() {
            let key = unique_key("data");
            front.upstream.command(&["DEL", "data"]).await;
            let client = front.client(&key, LONGEST_TTL).await;
            front.relay.set(Direction::ToServer, Fault::latency(Duration::from_millis(50)));
            let _client = (round >= 3).then_some(send_and_end(client, pipeline).await);
            let mut looks = 0;
            loop {
                let granted = other.call(&["RLOCK", &key, LONGEST_TTL]).await;
                if !granted.is_null() {
                    break;
                }
                looks += 1;
                assert!(looks < 100_000);
            }
            let data = front.upstream.get("data").await;
            assert_eq!(data.as_deref(), Some("v"), "{pipeline:?}, round {round}");
            front.relay.set(Direction::ToServer, Fault::Forward);
        }
    }
}

#[apply(simulated)]
async fn a_lock_is_kept_while_the_upstream_has_not_answered() {
    let front = Front::start(Kind::any()).await;
    let key = unique_key("kept");
    let client = front.client(&key, SESSION_TTL).await;
    let token = front.fleet[0].get(&key).await.expect("it was set");
    front.relay.set(Direction::ToServer, Fault::Hold);
    drop(send_and_end(client, &[&["SET", "data", "v"]]).await);
    outlive(&front.fleet[0], SESSION_TTL).await;
    every_primary_holds(front.fleet, &key, &token).await;
    assert_eq!(front.upstream.get("data").await, None);
    front.relay.set(Direction::ToServer, Fault::Forward);
    no_primary_holds(front.fleet, &key).await;
    assert_eq!(front.upstream.get("data").await.as_deref(), Some("v"));
    assert_eq!(front.proxy.counter("session_released_on_close").await, 1);
}

/// If the upstream connection breaks with a write in flight, the write may still run. The client's session lock is
/// therefore left to expire rather than released.
#[apply(simulated)]
async fn an_upstream_that_is_lost_leaves_the_lock_to_its_ttl() {
    for closes in [false, true] {
        let front = Front::start(Kind::any()).await;
        let key = unique_key("lost");
        let client = front.client(&key, SESSION_TTL).await;
        let token = front.fleet[0].get(&key).await.expect("it was set");
        front.relay.set(Direction::ToServer, Fault::Hold);
        let read = front.relay.bytes_read(Direction::ToServer);
        let mut client = if closes {
            drop(send_and_end(client, &[&["SET", "data", "v"]]).await);
            None
        } else {
            let mut client = client;
            client.send(&["SET", "data", "v"]).await;
            Some(client)
        };
        eventually(async || front.relay.bytes_read(Direction::ToServer) > read, "the command to leave").await;
        front.relay.refuse();
        front.relay.cut();
        if let Some(client) = &mut client {
            client.expect_closed().await;
        }
        none_bound(&front.proxy).await;
        every_primary_holds(front.fleet, &key, &token).await;
        outlive(&front.fleet[0], SESSION_TTL).await;
        no_primary_holds(front.fleet, &key).await;
        assert_eq!(front.proxy.counter("session_released_on_close").await, 0);
        assert_eq!(front.proxy.counter("session_lost").await, 0);
    }
}

#[apply(simulated)]
async fn reset_and_quit_release_through_an_upstream() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let key = unique_key("reset");
        let mut client = front.client(&key, LONGEST_TTL).await;
        let pipeline = [["SET", "data", "1"].as_slice(), &["RESET"], &["ECHO", "on"]];
        client.send_raw(pipeline.map(support::resp::encode_command).concat()).await;
        assert_eq!(client.read_replies(3).await, [Value::ok(), Value::simple("RESET"), Value::bulk("on")]);
        no_primary_holds(front.fleet, &key).await;

        bind(&mut client, front.fleet, &key, LONGEST_TTL, &[]).await;
        assert_eq!(client.call(&["QUIT"]).await, Value::ok());
        client.expect_closed().await;
        no_primary_holds(front.fleet, &key).await;
        assert_eq!(front.proxy.counter("session_released_on_close").await, 2);
    }
}

/// The client sends QUIT and closes the connection before the upstream's reply can be written. Its session lock is
/// released, but only after the upstream has run the commands.
#[apply(simulated)]
async fn unanswerable_quit_releases_after_the_upstream_ran_it() {
    let front = Front::with(Kind::any(), OnClose::Keep).await;
    for round in 0..10 {
        let key = unique_key("unanswered");
        let client = front.client(&key, LONGEST_TTL).await;
        front.relay.set(Direction::ToServer, Fault::latency(Duration::from_millis(20)));
        // The local reply to INFO hits the closed socket, and causes a reset while the QUIT is still in flight.
        let commands: [&[&str]; 3] = [&["INFO", "redlock"], &["SET", "data", &key], &["QUIT"]];
        drop(send_and_end(client, &commands[round % 2..]).await);
        no_primary_holds(front.fleet, &key).await;
        assert_eq!(front.upstream.get("data").await.as_deref(), Some(&*key));
        front.relay.set(Direction::ToServer, Fault::Forward);
    }
}

#[apply(simulated)]
async fn a_client_that_never_used_the_upstream_releases_at_once_too() {
    let front = Front::start(Kind::any()).await;
    let key = unique_key("unused");
    let mut client = front.proxy.connect().await;
    bind(&mut client, front.fleet, &key, LONGEST_TTL, &[]).await;
    drop(client);
    no_primary_holds(front.fleet, &key).await;
    // The same holds while the upstream is down.
    front.relay.refuse();
    front.relay.cut();
    let mut client = front.proxy.connect().await;
    bind(&mut client, front.fleet, &key, LONGEST_TTL, &[]).await;
    drop(client);
    no_primary_holds(front.fleet, &key).await;
}
