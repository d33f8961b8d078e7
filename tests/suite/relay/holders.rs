//! Clients that hold or wait for locks when the upstream closes their connections to it.

use std::time::Duration;

use support::{
    ByteClient, Direction, Fault, Kind, Relay, Server, ServerOptions, Value, eventually, shared, unique_key,
};

use super::{Front, LONG, granted, proxy_before, sharing, voting};

/// Starts a proxy whose upstream closes connections that have been idle for two seconds.
async fn impatient(kind: Kind) -> Front {
    let arguments = vec!["--timeout".into(), "2".into()];
    let upstream = Server::start(kind, ServerOptions { arguments, ..ServerOptions::default() }).await;
    let proxy = proxy_before(kind, &upstream.address()).await;
    let primaries = shared(kind, 3).await;
    voting(&proxy, primaries).await;
    Front { primaries, upstream, proxy }
}

/// Returns a client that has sent HELLO, set its name and, if `database` is given, selected it.
async fn connected(front: &Front, database: Option<&str>) -> ByteClient {
    let mut client = front.proxy.connect().await;
    for command in [&["HELLO", "3"][..], &["CLIENT", "SETNAME", "holder"]] {
        assert!(!client.call(command).await.is_error(), "{command:?}");
    }
    // Several libraries send this; none of the test servers supports it.
    assert!(client.call(&["CLIENT", "MAINT_NOTIFICATIONS", "ON"]).await.is_error());
    if let Some(database) = database {
        assert_eq!(client.call(&["SELECT", database]).await, Value::ok());
    }
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_idle_timeout_keeps_clients_that_hold_or_wait() {
    for kind in [Kind::any()] {
        let front = impatient(kind).await;
        let [job, other] = ["job", "other"].map(unique_key);
        let mut holders = Vec::new();
        for (database, key) in [(None, &job), (Some("3"), &other)] {
            let mut holder = connected(&front, database).await;
            granted(&holder.call(&["RLOCK", key, "5000", "SESSION"]).await);
            let mut waiter = connected(&front, database).await;
            waiter.send(&["RLOCK", key, LONG, "WAIT", "60000"]).await;
            holders.push((holder, waiter, database));
        }
        let mut idle = front.proxy.connect().await;
        idle.call(&["HELLO", "3"]).await;
        if !sharing() {
            // A client that neither holds nor waits for a lock is closed, as on a direct connection.
            idle.expect_eof().await;
        }
        tokio::time::sleep(Duration::from_secs(4)).await;
        if sharing() {
            // With sharing, the client has no upstream connection of its own that could time out.
            assert!(idle.call(&["GET", "nothing"]).await.is_null());
        }
        for (mut holder, mut waiter, database) in holders {
            assert!(waiter.is_quiet_for(Duration::from_millis(10)).await, "{database:?}");
            assert_eq!(holder.call(&["SET", "where", "here"]).await, Value::ok());
            assert_eq!(holder.call(&["CLIENT", "GETNAME"]).await, Value::bulk("holder"));
            assert_eq!(front.upstream.exists("where").await, database.is_none());
            front.upstream.command(&["DEL", "where"]).await;
            assert_eq!(holder.call(&["RESET"]).await, Value::simple("RESET"));
            granted(&waiter.read_reply().await);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_whose_upstream_is_lost_never_gets_null() {
    for &kind in Kind::all() {
        let mut front = Front::start(kind).await;
        let job = unique_key("job");
        let mut holder = front.proxy.connect().await;
        let token = granted(&holder.call(&["RLOCK", &job, LONG]).await);
        let mut stateless = connected(&front, None).await;
        let mut selected = connected(&front, Some("3")).await;
        for waiter in [&mut selected, &mut stateless] {
            assert_eq!(waiter.call(&["SET", "a", "1"]).await, Value::ok());
            waiter.send(&["RLOCK", &job, LONG, "WAIT", "60000"]).await;
        }
        let wait = async || front.proxy.info("waiters").await.as_deref() == Some("2");
        eventually(wait, "both to wait").await;
        front.upstream.kill();
        if sharing() {
            // With sharing, the proxy can replay the SELECT.
            assert!(selected.is_quiet_for(Duration::from_millis(500)).await);
            drop(selected);
        } else {
            selected.expect_eof().await;
        }
        assert_eq!(holder.call(&["RUNLOCK", &job, &token]).await, Value::Integer(1));
        granted(&stateless.read_reply().await);
    }
}

/// A large Pub/Sub message must reach the client intact, even if the proxy sends a liveness probe to the upstream while
/// only part of the message has arrived.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_push_that_comes_slowly_arrives_whole() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let proxy = proxy_before(kind, &relay.address()).await;
    voting(&proxy, shared(kind, 3).await).await;
    let mut client = proxy.connect().await;
    for command in [&["HELLO", "3"][..], &["SUBSCRIBE", "news"]] {
        assert!(!client.call(command).await.is_error(), "{command:?}");
    }
    granted(&client.call(&["RLOCK", &unique_key("job"), LONG]).await);
    relay.set(Direction::ToClient, Fault::Drip { bytes: 50_000, pause: Duration::from_millis(1_500) });
    let message = "m".repeat(400_000);
    upstream.command(&["PUBLISH", "news", &message]).await;
    tokio::time::sleep(Duration::from_millis(1_300)).await;
    // Deliver the rest without delay.
    relay.heal();
    assert_eq!(client.read_reply().await.items()[2], Value::bulk(&message));
    assert!(client.call(&["GET", "nothing"]).await.is_null());
}

/// Before it runs RUNLOCK, the proxy asks the upstream whether the client is authorized. Here the answer and the
/// client's disconnect arrive in the same wake-up, and the lock must still be released.
#[apply(simulated)]
async fn a_release_completes_although_its_client_disconnects() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let proxy = proxy_before(kind, &relay.address()).await;
    let primaries = shared(kind, 3).await;
    voting(&proxy, primaries).await;
    let (mut holder, job) = (proxy.connect().await, unique_key("job"));
    for _ in 0..5 {
        let token = granted(&holder.call(&["RLOCK", &job, LONG]).await);
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["SET", "data", "v"]).await, Value::ok());
        relay.set(Direction::ToClient, Fault::Hold);
        client.send(&["RUNLOCK", &job, &token]).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        proxy.pause();
        relay.heal();
        tokio::time::sleep(Duration::from_millis(50)).await;
        client.reset();
        proxy.resume();
        // The holder, and the connection that queries the counter.
        eventually(async || proxy.counter("connected_clients").await == 2, "the client to be gone").await;
        eventually(async || primaries.holding(&job).await == 0, "the lock to be released").await;
    }
}
