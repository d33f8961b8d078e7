//! With an upstream, waiting for a lock behaves like any other blocking command.

use std::time::Duration;

use support::{Feature, Kind, Proxy, Server, ServerOptions, Value, eventually, shared, unique_key};

use super::{LONG, Watch, queued, release};
use crate::common::texts::error;
use crate::common::{LONGEST_TTL, Lock, granted, patient, start};

/// Starts an upstream for this test alone, and a proxy that uses it together with the primaries that all tests share.
async fn before_an_upstream(kind: Kind) -> (Server, Proxy) {
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let fleet = shared(kind, 3).await;
    let options = patient(fleet.addresses()).argument("--upstream").argument(upstream.address());
    (upstream, start(options).await)
}

#[apply(simulated)]
async fn nothing_after_a_wait_is_relayed_before_it_has_ended() {
    for &kind in Kind::all() {
        let (upstream, proxy) = before_an_upstream(kind).await;
        let mut watch = Watch::on(&proxy).await;
        let (key, data) = (unique_key("through"), unique_key("data"));
        let mut holder = proxy.connect().await;
        let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut client = proxy.connect().await;
        client.send(&["SET", &data, "before"]).await;
        client.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await;
        client.send(&["SET", &data, "behind"]).await;
        watch.until("waiters", 1).await;
        assert_eq!(client.read_reply().await, Value::ok());
        assert!(client.is_quiet_for(Duration::from_millis(50)).await);
        assert_eq!(upstream.get(&data).await.as_deref(), Some("before"));
        release(&mut holder, &key, &lock).await;
        assert!(Lock::of(&client.read_reply().await).is_some());
        assert_eq!(client.read_reply().await, Value::ok());
        assert_eq!(upstream.get(&data).await.as_deref(), Some("behind"));
    }
}

#[apply(simulated)]
async fn disconnect_is_seen_during_a_wait() {
    let (upstream, proxy) = before_an_upstream(Kind::any()).await;
    let mut watch = Watch::on(&proxy).await;
    let (key, data) = (unique_key("through"), unique_key("data"));
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let mut half_closed = queued(&proxy, &mut watch, 0, &key, &[]).await;
    half_closed.send(&["SET", &data, "behind"]).await;
    half_closed.shutdown_write().await;
    assert!(half_closed.read_reply().await.is_error_with(error::STREAM_ENDED));
    // Commands sent before the half-close still run, whatever the outcome of the RLOCK.
    assert_eq!(half_closed.read_reply().await, Value::ok());
    half_closed.expect_eof().await;
    assert_eq!(upstream.get(&data).await.as_deref(), Some("behind"));
    queued(&proxy, &mut watch, 0, &key, &[]).await.reset();
    watch.until("waiters", 0).await;
    assert_eq!(watch.counter("wait_abandoned").await, 2);
    release(&mut holder, &key, &lock).await;
}

/// When the upstream server dies, a waiting client that had connection state there (such as SELECT) is disconnected
/// without a reply, since its wait neither timed out nor was refused. A client without such state keeps waiting.
#[apply(simulated)]
async fn lost_upstream_ends_the_wait_that_had_state_there() {
    let (mut upstream, proxy) = before_an_upstream(Kind::any()).await;
    let mut watch = Watch::on(&proxy).await;
    let key = unique_key("through");
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let (mut selecting, mut waiter) = (proxy.connect().await, proxy.connect().await);
    assert_eq!(selecting.call(&["SELECT", "1"]).await, Value::ok());
    assert_eq!(waiter.call(&["SET", &key, "data"]).await, Value::ok());
    for (waiting, client) in [(1, &mut selecting), (2, &mut waiter)] {
        client.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await;
        watch.until("waiters", waiting).await;
    }
    upstream.kill();
    selecting.expect_eof().await;
    let mut watch = Watch::on(&proxy).await;
    watch.until("waiters", 1).await;
    assert_eq!(watch.counter("wait_abandoned").await, 1);

    // Lock commands keep working without the upstream.
    let released = proxy.connect().await.call(&["RUNLOCK", &key, &lock.token]).await;
    assert_eq!(released, Value::Integer(1));
    assert!(Lock::of(&waiter.read_reply().await).is_some());
}

#[tokio::test]
async fn no_wait_inside_a_transaction_or_subscription() {
    for kind in Kind::all_with(Feature::ClientReply) {
        let (_upstream, proxy) = before_an_upstream(kind).await;
        let key = unique_key("multi");
        let lock = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        let rlock = ["RLOCK", &key, LONGEST_TTL, "WAIT", LONG];

        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["MULTI"]).await, Value::ok());
        assert_eq!(client.call(&rlock).await, Value::error(error::IN_TRANSACTION));
        assert!(client.call(&["EXEC"]).await.is_error_with("EXECABORT"));

        let mut client = proxy.connect().await;
        client.call(&["SUBSCRIBE", &key]).await;
        assert!(client.call(&rlock).await.is_error_with(error::RLOCK_WHILE_SUBSCRIBED));

        let mut client = proxy.connect().await;
        client.send(&["CLIENT", "REPLY", "SKIP"]).await;
        client.send(&rlock).await;
        assert_eq!(client.call(&["ECHO", "not kept waiting"]).await, Value::bulk("not kept waiting"));
        assert_eq!(proxy.counter("waiters_peak").await, 0);
        assert_eq!(proxy.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        eventually(async || proxy.counter("lines").await == 0, "no line").await;
    }
}
