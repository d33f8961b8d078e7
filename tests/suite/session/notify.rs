//! NOTIFY: the loss of a lock is pushed between two replies, only to a client that requested it, and only while its
//! connection supports pushes.

use support::{ByteClient, Kind, Server, ServerOptions, Value, unique_key};

use crate::common::{LONGEST_TTL, Rig, SESSION_TTL, bind, counted, granted, patient, resp3, start};

/// Returns the RESP3 push message by which the proxy tells a client that it has lost this lock.
fn push(key: &str, token: &str) -> Value {
    Value::Push(vec![Value::bulk("rlock-lost"), Value::bulk(key), Value::bulk(token)])
}

/// Deletes a session lock's records on a majority of the primaries, so that its holder loses the lock.
async fn lose(rig: &Rig, key: &str) {
    for server in &rig.fleet[..2] {
        assert!(server.del(key).await);
    }
}

#[apply(simulated)]
async fn lost_session_lock_is_pushed_once_to_an_idle_client() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("shown");
    let mut client = resp3(&rig.proxy).await;
    let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
    lose(&rig, &key).await;
    let (length, token) = (key.len(), &lock.token);
    client.expect_bytes(format!(">3\r\n$10\r\nrlock-lost\r\n${length}\r\n{key}\r\n$40\r\n{token}\r\n")).await;
    assert!(client.call(&["REXTEND", &key, token, SESSION_TTL]).await.is_null());
    assert_eq!(client.call(&["RUNLOCK", &key, token]).await, Value::Integer(0));
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
}

#[apply(simulated)]
async fn loss_push_comes_before_a_pending_lock_reply() {
    let rig = Rig::relayed(Kind::any(), 3, &[]).await;
    let (key, slow) = (unique_key("lost"), unique_key("slow"));
    let mut client = resp3(&rig.proxy).await;
    let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
    // No primary replies, either to the command or to a renewal.
    for relay in &rig.relays {
        relay.set(support::Direction::ToClient, support::Fault::Hold);
    }
    client.send(&["RLOCK", &slow, LONGEST_TTL]).await;
    client.send(&["PING"]).await;
    assert_eq!(client.read_reply().await, push(&key, &lock.token));
    for relay in &rig.relays {
        relay.set(support::Direction::ToClient, support::Fault::Forward);
    }
    assert!(matches!(client.read_reply().await, Value::Array(_)));
    assert_eq!(client.read_reply().await, Value::simple("PONG"));
}

#[apply(simulated)]
async fn client_back_in_resp2_gets_no_loss_push() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("resp2");
    let mut client = resp3(&rig.proxy).await;
    bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
    client.call(&["HELLO", "2"]).await;
    lose(&rig, &key).await;
    counted(&rig.proxy, "session_lost", 1).await;
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
    assert!(matches!(client.call(&["HELLO", "3"]).await, Value::Map(_)), "nor is it kept for later");
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
}

#[apply(simulated)]
async fn notify_is_refused_in_resp2() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let mut client = rig.proxy.connect().await;
    let key = unique_key("resp2");
    let refused = client.call(&["RLOCK", &key, SESSION_TTL, "SESSION", "NOTIFY"]).await;
    assert!(refused.is_error_with("ERR"), "{refused:?}");
    assert_eq!(rig.fleet.holding(&key).await, 0);
    bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
}

/// A released lock is not reported as lost, even after its TTL has passed.
#[apply(simulated)]
async fn released_session_lock_is_not_pushed_as_lost() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let mut client = resp3(&rig.proxy).await;
    for elsewhere in [false, true] {
        let key = unique_key("back");
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
        let release = ["RUNLOCK", &key, &lock.token];
        let reply = if elsewhere { rig.proxy.command(&release).await } else { client.call(&release).await };
        assert_eq!(reply, Value::Integer(1));
        crate::common::outlive(&rig.fleet[0], "3500").await;
        assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
    }
    assert_eq!(rig.proxy.counter("session_lost").await, 0);
}

/// Reads until the push `expected` arrives, and returns the number of replies before it. Each of them must equal
/// `reply`.
async fn until_pushed(client: &mut ByteClient, expected: &Value, reply: &Value) -> usize {
    for before in 0.. {
        match client.read_reply().await {
            found if found == *expected => return before,
            found => assert!(found == *reply, "torn: {found:?}"),
        }
    }
    unreachable!("it arrives, or the read fails")
}

/// Large upstream replies are relayed in chunks. A push must go between two replies, never inside one.
#[tokio::test]
async fn loss_push_never_splits_an_upstream_reply() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = patient(rig.fleet.addresses()).argument("--upstream").argument(upstream.address());
    let proxy = start(options).await;
    let mut client = resp3(&proxy).await;
    // Replies far larger than any buffer, and replies smaller than one.
    for (length, count) in [(3_000_000, 12), (700, 20_000)] {
        let key = unique_key("between");
        let value = Value::bulk("v".repeat(length));
        assert_eq!(upstream.command(&["SET", "large", &value.text()]).await, Value::ok());
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
        let gets = support::resp::encode_command(&["GET", "large"]).repeat(count);
        client.send_raw(gets).await;
        // The client is not reading, so the proxy is stalled in the middle of a reply.
        lose(&rig, &key).await;
        counted(&proxy, "session_lost", 1).await;
        let expected = push(&key, &lock.token);
        let before = until_pushed(&mut client, &expected, &value).await;
        assert!(before <= count);
        for reply in client.read_replies(count - before).await {
            assert!(reply == value, "torn");
        }
        assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
        // The push also reaches a client that is blocked on the upstream.
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &["NOTIFY"]).await;
        client.send(&["BLPOP", "nothing", "0"]).await;
        lose(&rig, &key).await;
        assert_eq!(client.read_reply().await, push(&key, &lock.token));
        assert_eq!(upstream.command(&["RPUSH", "nothing", "x"]).await, Value::Integer(1));
        assert_eq!(client.read_reply().await.items().len(), 2);
    }
}

/// A session lock that is broken through another proxy is reported to its holder immediately. The next renewal would
/// also detect the loss, but only long after this test's timeout.
#[apply(simulated)]
async fn a_lock_broken_through_another_proxy_is_pushed_at_once() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[("max_ttl_ms", 600_000)]).await;
        let other = start(patient(rig.fleet.addresses()).set("max_ttl_ms", 600_000)).await;
        let mut client = resp3(&rig.proxy).await;
        for options in [&[][..], &["SHARED"], &["PERMITS", "3"]] {
            let key = unique_key("broken");
            let words = [&["RLOCK", &key, "600000"], options, &["SESSION", "NOTIFY"]].concat();
            let lock = granted(&client.call(&words).await);
            let shown = other.command(&["RINSPECT", &key]).await;
            let holder = shown.field("holder").expect("it is held").text();
            assert_eq!(other.command(&["RBREAK", &key, &holder]).await, Value::Integer(1));
            assert_eq!(client.read_reply().await, push(&key, &lock.token), "{options:?}");
        }
        assert_eq!(rig.proxy.counter("session_lost").await, 3);
    }
}
