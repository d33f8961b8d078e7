//! The proxy never waits indefinitely, neither for a client that is gone nor for an upstream that does not reply as
//! expected.

use support::{ByteClient, Feature, Kind, Proxy, Server, ServerOptions, Value, eventually, shared};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{Front, LONG, PROXY, granted, pipeline, sharing};
use crate::common::texts::{logged, reason};

/// How a test client ends its TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disconnect {
    Close,
    Reset,
}

/// Asserts that clients that send the bytes `sent` and then disconnect leak no descriptors in the proxy.
async fn leaves_nothing_behind(front: &Front, sent: &[u8], disconnect: Disconnect) {
    // The connection that queries the counter counts as one.
    eventually(async || front.proxy.counter("connected_clients").await == 1, "the harness' connections to be closed")
        .await;
    let before = front.proxy.footprint().descriptors;
    let mut clients = Vec::new();
    for _ in 0..20 {
        let mut client = ByteClient::connect(front.proxy.address()).await;
        client.send_raw(sent).await;
        clients.push(client);
    }
    // Two per client: its own connection and, unless shared, one to the upstream. The threshold is lower because the
    // connection that queried the counter may have closed since.
    let taken = if sharing() { 15 } else { 30 };
    eventually(async || front.proxy.footprint().descriptors >= before + taken, "the proxy to have taken them in").await;
    for client in clients {
        if disconnect == Disconnect::Reset { client.reset() } else { drop(client) }
    }
    let gone = async || front.proxy.footprint().descriptors <= before + 5;
    eventually(gone, format_args!("connections to be closed after {:?}", sent.escape_ascii().to_string())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_disconnects_mid_request_is_freed() {
    let front = Front::start(Kind::any()).await;
    for disconnect in [Disconnect::Close, Disconnect::Reset] {
        leaves_nothing_behind(&front, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000\r\nabc", disconnect).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_after_a_blocked_command_frees_the_client() {
    let front = Front::start(Kind::any()).await;
    let few = pipeline(&[&["BLPOP", "nothing", "0"], &["RLOCK", "behind", LONG]]);
    // More than the proxy reads ahead while it cannot execute anything.
    let many = [few.clone(), b"PING\r\n".repeat(40_000)].concat();
    for disconnect in [Disconnect::Close, Disconnect::Reset] {
        leaves_nothing_behind(&front, &few, disconnect).await;
    }
    leaves_nothing_behind(&front, &many, Disconnect::Reset).await;
    assert_eq!(front.primaries.holding("behind").await, 0);
}

#[apply(simulated)]
async fn disconnected_blpop_client_consumes_no_element() {
    for &kind in Kind::all() {
        let front = Front::start(kind).await;
        let mut waiting = front.proxy.connect().await;
        waiting.send_raw("BLPOP list 0\r\n").await;
        let blocked = async |count: &str| front.upstream.info("blocked_clients").await.as_deref() == Some(count);
        eventually(async || blocked("1").await, "it to wait").await;
        drop(waiting);
        eventually(async || blocked("0").await, "the upstream to see the connection close").await;
        front.upstream.command(&["RPUSH", "list", "element"]).await;
        assert_eq!(front.upstream.command(&["LLEN", "list"]).await, Value::Integer(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_reset_does_not_bypass_the_password() {
    let kind = Kind::any();
    let mut upstream =
        Server::start(kind, ServerOptions { password: Some("secret".into()), ..ServerOptions::default() }).await;
    let options = super::options(shared(kind, 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.upstream_password("secret").await_ready()).await;
    let mut client = ByteClient::connect(proxy.address()).await;
    client.send_raw(pipeline(&[&["AUTH", "secret"], &["RESET", "x"], &["RLOCK", "refused-reset", LONG]])).await;
    assert_eq!(client.read_reply().await, Value::ok());
    assert!(client.read_reply().await.is_error());
    granted(&client.read_reply().await);
    upstream.kill();
    // With sharing, a lock holder stays connected, because the proxy can replay its AUTH.
    if !sharing() {
        client.expect_eof().await;
    }
    let mut stranger = ByteClient::connect(proxy.address()).await;
    let refused = stranger.call(&["RLOCK", "stranger", LONG]).await;
    assert!(matches!(&refused, Value::Error(text) if text.starts_with("UPSTREAMDOWN")), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_added_by_the_upstream_applies_to_open_clients() {
    let mut front = Front::start(Kind::any()).await;
    front.proxy.wait_for_log(logged::UPSTREAM_REACHABLE).await;
    front.upstream.kill();
    let failure = front.proxy.wait_for_log("the upstream is unreachable").await;
    let mut client = ByteClient::connect(front.proxy.address()).await;
    assert!(!client.call(&["HELLO", "3"]).await.is_error());
    let listener = TcpListener::bind(front.upstream.address()).await.expect("its port is free");
    let guard = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // Concurrently, since the proxy keeps an idle connection to notice restarts.
            tokio::spawn(async move {
                let mut received = [0; 512];
                while let Ok(1..) = stream.read(&mut received).await {
                    stream.write_all(b"-NOAUTH Authentication required.\r\n").await.ok();
                }
            });
        }
    });
    if !failure.contains(reason::REFUSED) {
        // The dying server dropped a health check, as a full one does. Locks do not ask it before the next check.
        let is_checked = async || front.proxy.log().matches(logged::UPSTREAM_REACHABLE).count() == 2;
        eventually(is_checked, "the next health check").await;
    }
    let refused = client.call(&["RLOCK", "comes-back", LONG]).await;
    assert!(matches!(&refused, Value::Error(text) if text.contains("NOAUTH")), "{refused:?}");
    let mut stranger = ByteClient::connect(front.proxy.address()).await;
    assert!(stranger.call(&["RLOCK", "stranger", LONG]).await.is_error());
    guard.abort();
}

#[apply(simulated)]
async fn silent_upstream_delays_the_first_lock_only_briefly() {
    let mut front = Front::start(Kind::any()).await;
    eventually(async || front.proxy.info("upstream").await.as_deref() == Some("up"), "it to be known").await;
    let mut client = front.proxy.connect().await;
    // A relayed command opens the upstream connection, so the proxy has not yet checked its authorization for locks.
    assert_eq!(client.call(&["SET", "a", "1"]).await, Value::ok());
    front.upstream.pause();
    let token = granted(&client.call(&["RLOCK", "stops", LONG]).await);
    // The upstream is slow, not down: the connection stays open, and the reply to the proxy's probe never reaches the
    // client.
    assert_eq!(client.call(&["RUNLOCK", "stops", &token]).await, Value::Integer(1));
    client.send_raw("GET a\r\nECHO on\r\n").await;
    front.upstream.resume();
    client.expect_bytes("$1\r\n1\r\n$2\r\non\r\n").await;
    granted(&client.call(&["RLOCK", "stops", LONG]).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_reply_skip_neither_delays_nor_shifts_replies() {
    for kind in Kind::all_with(Feature::ClientReply) {
        let front = Front::start(kind).await;
        let mut client = front.proxy.connect().await;
        let skipped: [&[&str]; 4] =
            [&["CLIENT", "REPLY", "SKIP"], &["SET", "a", "1"], &["CLIENT", "FOO"], &["RLOCK", "skipped", LONG]];
        client.send_raw(pipeline(&skipped)).await;
        assert!(client.read_reply().await.is_error());
        granted(&client.read_reply().await);

        let mut client = front.proxy.connect().await;
        client.send_raw("CLIENT REPLY SKIP\r\nRESET\r\nRLOCK reset 60000\r\n").await;
        granted(&client.read_reply().await);

        let mut client = front.proxy.connect().await;
        client.send_raw("MULTI\r\nEXEC q\r\nRLOCK wrong-exec 60000\r\n").await;
        assert_eq!(client.read_reply().await, Value::ok());
        assert!(client.read_reply().await.is_error());
        granted(&client.read_reply().await);

        // It depends on the server whether EXEC switches replies off. Either way, the client never sees the reply to
        // the proxy's barrier command.
        let mut client = front.proxy.connect().await;
        client.send_raw("MULTI\r\nCLIENT REPLY OFF\r\nEXEC\r\nRLOCK off 60000\r\n").await;
        client.shutdown_write().await;
        let text = String::from_utf8_lossy(&client.read_to_end().await).into_owned();
        let is_refused = text.contains("\r\n-EXECABORT");
        assert!(if is_refused { text.contains("\r\n*2\r\n$40\r\n") } else { text.ends_with("\r\n*1\r\n") }, "{text}");

        for mode in ["OFF", "SKIP"] {
            let mut client = front.proxy.connect().await;
            assert_eq!(
                client.call(&["ACL", "SETUSER", "few", "on", "nopass", "~refused-*", "+@all", "-client"]).await,
                Value::ok()
            );
            assert_eq!(client.call(&["AUTH", "few", "x"]).await, Value::ok());
            client.send_raw(format!("CLIENT REPLY {mode}\r\nRLOCK refused-{mode} 60000\r\nGET a\r\n")).await;
            client.shutdown_write().await;
            let text = String::from_utf8_lossy(&client.read_to_end().await).into_owned();
            let lines: Vec<&str> = text.lines().collect();
            assert!(lines[0].starts_with("-NOPERM") && text.ends_with("\r\n"), "{mode} {text}");
            assert!(
                lines.len() == 6 && lines[1..3] == ["*2", "$40"] && lines[5].starts_with("-NOPERM"),
                "{mode} {text}"
            );
        }
    }
}
