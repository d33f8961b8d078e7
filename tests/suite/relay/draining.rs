//! Graceful shutdown with active clients: pending replies are still delivered, no reply is truncated, and then the
//! connections are closed.

use std::time::Duration;

use support::servers::shared;
use support::{ByteClient, Direction, Fault, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, unique_key};
use tokio::io::ErrorKind;
use tokio::task::JoinSet;

use super::{LONG, PROXY, every_primary_holds, granted, options, pipeline, voting};
use crate::common::texts::{error, logged};
use crate::common::{draining, ended};

/// Starts a server and a proxy with the given shutdown grace period.
async fn upstream_and_proxy(kind: Kind, grace_ms: u64) -> (Server, Proxy) {
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let options = options(shared(kind, 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.set("shutdown_grace_ms", grace_ms)).await;
    (upstream, proxy)
}

/// Returns a client that is blocked in BLPOP on the empty list `list`.
async fn blocked(proxy: &Proxy, upstream: &Server, list: &str) -> ByteClient {
    let mut client = proxy.connect().await;
    client.send(&["BLPOP", list, "0"]).await;
    let blocks = async || upstream.info("blocked_clients").await.as_deref() == Some("1");
    eventually(blocks, "the upstream to have it wait").await;
    client
}

#[apply(simulated)]
async fn in_flight_replies_are_delivered_before_clients_are_closed() {
    for &kind in Kind::all() {
        let primaries = shared(kind, 3).await;
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let relay = Relay::start(upstream.address());
        let options = options(primaries.addresses(), &relay.address()).set("shutdown_grace_ms", 24_000);
        let proxy = Proxy::start(PROXY, options).await;
        voting(&proxy, primaries).await;

        let [job, queued, discarded] = ["job", "queued", "discarded"].map(unique_key);
        let mut idle = proxy.connect().await;
        assert_eq!(idle.call(&["SET", "idle", "v"]).await, Value::ok());
        let mut transaction = proxy.connect().await;
        transaction.send_raw(pipeline(&[&["MULTI"], &["SET", &queued, "v"]])).await;
        transaction.expect_bytes("+OK\r\n+QUEUED\r\n").await;
        let mut silent = proxy.connect().await;
        silent.send_raw(pipeline(&[&["MULTI"], &["SET", &discarded, "v"]])).await;
        silent.expect_bytes("+OK\r\n+QUEUED\r\n").await;
        let mut busy = proxy.connect().await;
        let token = granted(&busy.call(&["RLOCK", &job, LONG]).await);
        every_primary_holds(primaries, &job, &token).await;
        busy.send_raw("INCR count\r\n".repeat(500)).await;
        assert_eq!(busy.read_replies(100).await.pop(), Some(Value::Integer(100)));
        relay.set(Direction::ToClient, Fault::Hold);
        busy.send_raw("INCR count\r\n".repeat(500)).await;
        busy.send_raw(pipeline(&[&["RLOCK", "other", LONG], &["RUNLOCK", &job, &token], &["GET", "count"]])).await;
        let all = async || upstream.get("count").await.as_deref() == Some("1000");
        eventually(all, "the pipeline to be run").await;

        proxy.terminate();
        draining(&proxy).await;
        relay.heal();
        for number in 101..=1_000 {
            assert_eq!(busy.read_reply().await, Value::Integer(number), "{kind}");
        }
        busy.expect_bytes(format!("-{}\r\n:1\r\n$4\r\n1000\r\n", error::SHUTTING_DOWN)).await;
        transaction.send(&["EXEC"]).await;
        transaction.expect_bytes("*1\r\n+OK\r\n").await;
        for client in [&mut idle, &mut transaction, &mut silent, &mut busy] {
            client.expect_eof().await;
        }
        drop([idle, transaction, silent, busy]);
        ended(&proxy).await;
        assert!(upstream.exists(&queued).await && !upstream.exists(&discarded).await, "{kind}");
    }
}

#[apply(simulated)]
async fn drain_closes_clients_between_replies_within_the_grace() {
    let (upstream, proxy) = upstream_and_proxy(Kind::any(), 8_000).await;
    let mut blocked = blocked(&proxy, &upstream, "nothing").await;
    let mut busy = proxy.connect().await;
    proxy.terminate();
    draining(&proxy).await;
    let reply = Value::bulk("v".repeat(1_000));
    let end = 'closed: loop {
        if let Err(error) = busy.try_send_raw(format!("ECHO {}\r\n", "v".repeat(1_000)).repeat(50)).await {
            break error;
        }
        for _ in 0..50 {
            match busy.try_read_reply().await {
                Ok(found) => assert!(found == reply, "{found:?}"),
                Err(error) => break 'closed error,
            }
        }
    };
    assert_eq!(end.kind(), ErrorKind::UnexpectedEof, "{end}");
    busy.expect_eof().await;
    blocked.expect_eof().await;
    drop([busy, blocked]);
    ended(&proxy).await;
    assert!(!proxy.log().contains("shutdown_grace_ms expired"), "{}", proxy.log());
}

/// The grace period exceeds the test's timeout, so a proxy that waited for it would fail.
#[tokio::test]
async fn blocked_clients_are_closed_early_and_without_a_null() {
    let commands: [&[&str]; 4] = [
        &["BLPOP", "jobs", "0"],
        &["BRPOP", "jobs", "400"],
        &["BLMOVE", "jobs", "begun", "LEFT", "RIGHT", "0"],
        &["XREAD", "BLOCK", "0", "STREAMS", "events", "$"],
    ];
    for &kind in Kind::all() {
        let (upstream, proxy) = upstream_and_proxy(kind, 300_000).await;
        let mut workers = Vec::new();
        for protocol in ["2", "3"] {
            for command in commands {
                let mut worker = proxy.connect().await;
                worker.call(&["HELLO", protocol]).await;
                worker.send(command).await;
                workers.push(worker);
            }
        }
        eventually(async || upstream.info("blocked_clients").await.as_deref() == Some("8"), "all to wait").await;

        proxy.terminate();
        for mut worker in workers {
            worker.expect_eof().await;
        }
        ended(&proxy).await;
    }
}

#[apply(simulated)]
async fn a_blocked_client_is_unblocked_with_its_own_password() {
    let options_of_upstream = ServerOptions { password: Some("secret".into()), ..ServerOptions::default() };
    let upstream = Server::start(Kind::Redis, options_of_upstream).await;
    let options = options(shared(Kind::any(), 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.set("shutdown_grace_ms", 300_000)).await;
    let mut worker = proxy.connect().await;
    assert_eq!(worker.call(&["AUTH", "secret"]).await, Value::ok());
    worker.send(&["BLPOP", "jobs", "0"]).await;
    eventually(async || upstream.info("blocked_clients").await.as_deref() == Some("1"), "it to wait").await;

    proxy.terminate();
    worker.expect_eof().await;
    ended(&proxy).await;
    assert_eq!(upstream.calls("client|unblock").await, 1);
}

#[tokio::test]
async fn a_client_that_may_not_be_unblocked_still_gets_its_element() {
    let (upstream, proxy) = upstream_and_proxy(Kind::Redis, 300_000).await;
    assert_eq!(upstream.command(&["ACL", "SETUSER", "default", "-client|unblock"]).await, Value::ok());
    let mut worker = blocked(&proxy, &upstream, "jobs").await;

    proxy.terminate();
    proxy.wait_for_log("the upstream refuses CLIENT UNBLOCK").await;
    assert!(worker.is_quiet_for(Duration::from_millis(300)).await);
    upstream.command(&["RPUSH", "jobs", "job"]).await;
    assert_eq!(worker.read_reply().await.items()[1].text(), "job");
    worker.expect_eof().await;
    ended(&proxy).await;
}

/// Elements arrive at about the time at which the workers are closed.
#[apply(simulated)]
async fn no_element_is_lost_while_blocked_clients_are_closed() {
    const WORKERS: usize = 200;
    for &kind in Kind::all() {
        let (upstream, proxy) = upstream_and_proxy(kind, 20_000).await;
        let mut workers = JoinSet::new();
        // Dragonfly itself drops an element if a request is queued behind the blocked one.
        let behind = if kind == Kind::Dragonfly { "" } else { "LLEN jobs\r\n" };
        for requests in ["", behind].repeat(WORKERS / 2).iter().map(|behind| format!("BLPOP jobs 0\r\n{behind}")) {
            let mut worker = proxy.connect().await;
            worker.send_raw(requests).await;
            workers.spawn(async move { worker.try_read_reply().await.ok() });
        }
        let blocked = async || upstream.info("blocked_clients").await.and_then(|it| it.parse::<usize>().ok());
        eventually(async || blocked().await == Some(WORKERS), "all to wait").await;

        let mut producer = upstream.connect().await;
        proxy.terminate();
        while blocked().await == Some(WORKERS) {}
        for _ in 0..WORKERS {
            producer.call(&["RPUSH", "jobs", "job"]).await;
        }

        // If the upstream goes on to run the second request, the client gets both replies.
        let mut replies: Vec<Value> = workers.join_all().await.into_iter().flatten().collect();
        replies.retain(|reply| !(reply.is_error() && reply.text().starts_with("UNBLOCKED")));
        assert!(replies.iter().all(|reply| matches!(reply, Value::Array(_))), "{kind}: {replies:?}");
        let left = usize::try_from(producer.call(&["LLEN", "jobs"]).await.integer()).expect("a length");
        assert_eq!(left + replies.len(), WORKERS, "{kind}");
        ended(&proxy).await;
    }
}

/// At shutdown, the proxy must end many blocked clients within its grace period. Unblocking them one at a time would
/// take a round trip each, and the grace period would expire for most of them.
#[apply(simulated)]
async fn many_blocked_clients_are_all_closed_at_shutdown() {
    const CLIENTS: usize = 200;
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let options = options(shared(kind, 3).await.addresses(), &relay.address());
    let proxy = Proxy::start(PROXY, options.set("shutdown_grace_ms", 12_000)).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = proxy.connect().await;
        client.send(&["BLPOP", "nothing", "0"]).await;
        clients.push(client);
    }
    let all = CLIENTS.to_string();
    let wait = async || upstream.info("blocked_clients").await.as_deref() == Some(&all);
    eventually(wait, "all to wait").await;
    relay.set_both(Fault::latency(Duration::from_millis(20)));
    proxy.terminate();
    for client in &mut clients {
        client.expect_eof().await;
    }
    drop(clients);
    ended(&proxy).await;
}

/// At shutdown, a Pub/Sub subscriber is closed like any other idle client. Its messages are
/// unsolicited, so the proxy owes it no reply.
#[tokio::test]
async fn drain_closes_subscribers_before_clients_with_replies_due() {
    for protocol in ["2", "3"] {
        let (upstream, proxy) = upstream_and_proxy(Kind::any(), 16_000).await;
        let mut transaction = proxy.connect().await;
        assert_eq!(transaction.call(&["MULTI"]).await, Value::ok());
        let mut subscriber = proxy.connect().await;
        subscriber.call(&["HELLO", protocol]).await;
        subscriber.call(&["SUBSCRIBE", "news"]).await;
        assert_eq!(upstream.command(&["PUBLISH", "news", "good"]).await, Value::Integer(1));
        proxy.terminate();
        let parts = ["message", "news", "good"].map(Value::bulk).to_vec();
        let message = if protocol == "3" { Value::Push(parts) } else { Value::Array(parts) };
        assert_eq!(subscriber.read_reply().await, message);
        subscriber.expect_eof().await;
        assert_eq!(transaction.call(&["EXEC"]).await, Value::Array(Vec::new()));
        drop([subscriber, transaction]);
        ended(&proxy).await;
    }
}

/// At shutdown, a client that sends continuously must see the EOF right after a reply. Client libraries check for EOF
/// before they send, so it then loses no request.
#[apply(simulated)]
async fn busy_client_sees_eof_before_its_next_request() {
    let (_upstream, proxy) = upstream_and_proxy(Kind::any(), 16_000).await;
    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let mut client = proxy.connect().await;
        clients.spawn(async move {
            let mut answered = 0;
            while !client.has_ended() {
                client.send(&["INCR", "count"]).await;
                assert!(matches!(client.try_read_reply().await, Ok(Value::Integer(_))), "a request was lost");
                answered += 1;
            }
            answered
        });
    }
    eventually(async || proxy.counter("relay_commands").await > 500, "the clients to be busy").await;
    proxy.terminate();
    while let Some(answered) = clients.join_next().await {
        assert!(answered.expect("no request was lost") > 0);
    }
    ended(&proxy).await;
}

/// At shutdown, the last connections that the proxy accepts must get to run the command for which they were opened.
/// Client libraries reconnect once when a connection is closed, but not twice.
#[tokio::test]
async fn drain_closes_no_client_between_handshake_and_command() {
    let (_upstream, proxy) = upstream_and_proxy(Kind::any(), 40_000).await;
    let mut client = proxy.connect().await;
    proxy.terminate();
    // Not `draining`, whose SYN is dropped while the port closes, and takes a second to be sent again.
    proxy.wait_for_log(logged::SHUTTING_DOWN).await;
    for greeting in [&["HELLO", "3"][..], &["CLIENT", "SETNAME", "late"], &["SELECT", "1"]] {
        assert!(!client.call(greeting).await.is_error(), "{greeting:?}");
        assert!(!client.has_ended(), "{greeting:?}");
    }
    assert_eq!(client.call(&["INCR", &unique_key("late")]).await, Value::Integer(1));
    assert!(client.has_ended());
    ended(&proxy).await;
}

/// At shutdown, every command that is executed is also answered, including the last one, however busy the clients are.
#[apply(simulated)]
async fn shutdown_leaves_no_executed_command_unanswered() {
    for &kind in Kind::all() {
        let (upstream, proxy) = upstream_and_proxy(kind, 4_000).await;
        let mut clients = JoinSet::new();
        for number in 0..20 {
            let mut client = proxy.connect().await;
            clients.spawn(async move {
                let key = format!("count-{number}");
                let mut answered = 0;
                while client.try_send_raw(pipeline(&[&["INCR", &key]])).await.is_ok()
                    && let Ok(Value::Integer(count)) = client.try_read_reply().await
                {
                    answered = count;
                }
                (key, answered)
            });
        }
        let begun = async || upstream.exists("count-19").await;
        eventually(begun, "all clients to be busy").await;
        proxy.terminate();
        while let Some(ended) = clients.join_next().await {
            let (key, answered) = ended.expect("the task does not panic");
            assert_eq!(upstream.get(&key).await, Some(answered.to_string()), "{kind}: {key}");
        }
        ended(&proxy).await;
    }
}

/// A worker that was disconnected at shutdown keeps its dead socket open, as many do until they next use it. Its BLPOP
/// must not consume an element that it will never receive.
#[apply(simulated)]
async fn no_element_goes_to_a_client_that_has_been_closed() {
    for &kind in Kind::all() {
        let (upstream, proxy) = upstream_and_proxy(kind, 4_000).await;
        let mut blocked = blocked(&proxy, &upstream, "jobs").await;
        let mut pushed = 0;
        proxy.terminate();
        let mut received = 0;
        // Elements are pushed continuously, until the worker's connection is closed and for a while after.
        let worker = async {
            while let Ok(reply) = blocked.try_read_reply().await {
                received += usize::from(matches!(reply, Value::Array(_)));
                if blocked.try_send_raw("BLPOP jobs 0\r\n").await.is_err() {
                    break;
                }
            }
        };
        let producer = async {
            while proxy.exit_status().is_none() {
                upstream.command(&["RPUSH", "jobs", "job"]).await;
                pushed += 1;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::join!(worker, producer);
        let left = upstream.command(&["LLEN", "jobs"]).await.integer();
        assert_eq!(usize::try_from(left).expect("a length") + received, pushed, "{kind}");
    }
}

#[apply(simulated)]
async fn clients_unanswered_at_the_end_of_the_grace_are_counted() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let options = options(shared(kind, 3).await.addresses(), &relay.address());
    let proxy = Proxy::start(PROXY, options.set("shutdown_grace_ms", 1_000)).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["INCR", "count"]).await, Value::Integer(1));
    relay.set(Direction::ToClient, Fault::Hold);
    client.send(&["INCR", "count"]).await;
    eventually(async || upstream.get("count").await.as_deref() == Some("2"), "it to be run").await;
    proxy.terminate();
    client.expect_closed().await;
    proxy.wait_exit().await;
    let log = proxy.log();
    assert!(log.contains("shutdown_grace_ms expired") && log.contains("unanswered=1"), "{log}");
}

/// The EOF must arrive together with the reply to QUIT. A client library that found the connection still open after
/// that reply would send its next command on it.
#[apply(simulated)]
async fn eof_arrives_with_the_reply_to_quit() {
    let (_upstream, proxy) = upstream_and_proxy(Kind::any(), 10_000).await;
    for _ in 0..200 {
        let mut client = proxy.connect().await;
        client.call(&["GET", "a"]).await;
        assert_eq!(client.call(&["QUIT"]).await, Value::ok());
        assert!(client.has_ended());
    }
}
