//! Commands that the proxy answers itself do not wait for the upstream, whether that is at its client limit or silent.

use std::collections::HashSet;
use std::time::Duration;

use support::servers::{kill_other_clients, shared};
use support::{Action, Kind, Proxy, ScriptedNode, Server, ServerOptions, Value, eventually, unique_key};

use super::passwords::may_lock;
use super::{LONG, PROXY, options, pipeline, proxy_before, voting};

async fn known(proxy: &Proxy) {
    eventually(async || proxy.info("upstream").await.as_deref() == Some("up"), "the upstream to be known").await;
}

/// Asserts that the proxy answers its own commands, on a new connection with and without a handshake.
async fn answers_by_itself(proxy: &Proxy) {
    for greeting in [&[][..], &[&["HELLO", "3"][..], &["CLIENT", "SETNAME", "worker"], &["SELECT", "0"]]] {
        let mut client = proxy.connect().await;
        for words in greeting {
            let reply = client.call(words).await;
            assert!(!reply.is_error(), "{words:?}: {reply:?}");
        }
        may_lock(&mut client).await;
        assert!(!client.call(&["RINSPECT", &unique_key("free")]).await.is_error());
        assert!(client.call(&["INFO", "redlock"]).await.text().contains("\r\nready:1\r\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_upstream_delays_no_lock() {
    for &kind in Kind::all() {
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        voting(&proxy, shared(kind, 3).await).await;
        known(&proxy).await;
        let mut operator = upstream.connect().await;
        assert_eq!(operator.call(&["CONFIG", "SET", "maxclients", "1"]).await, Value::ok());
        // Check both before and after the proxy notices.
        answers_by_itself(&proxy).await;
        kill_other_clients(&mut operator).await;
        eventually(async || proxy.info("upstream").await.as_deref() == Some("down"), "the proxy to find out").await;
        answers_by_itself(&proxy).await;
        // Relayed commands are served as soon as the upstream accepts connections again.
        assert!(!is_served(&proxy).await, "{kind}");
        assert_eq!(operator.call(&["CONFIG", "SET", "maxclients", "100"]).await, Value::ok());
        eventually(async || is_served(&proxy).await, "the upstream to accept clients again").await;
    }
}

async fn is_served(proxy: &Proxy) -> bool {
    let mut client = proxy.connect().await;
    client.send(&["GET", "nothing"]).await;
    matches!(client.try_read_reply().await, Ok(Value::NullBulk))
}

/// Lock commands must not wait for an unresponsive upstream. If they did, the reply would take a minute, which exceeds
/// the test's timeout.
#[apply(simulated)]
async fn a_silent_upstream_delays_no_lock() {
    for &kind in Kind::all() {
        let mut upstream = Server::start(kind, ServerOptions::default()).await;
        let primaries = shared(kind, 3).await;
        let options = options(primaries.addresses(), &upstream.address()).set("connect_timeout_ms", 60_000);
        let proxy = Proxy::start(PROXY, options).await;
        voting(&proxy, primaries).await;
        known(&proxy).await;
        let mut user = proxy.connect().await;
        assert_eq!(user.call(&["SET", "k", "v"]).await, Value::ok());
        upstream.pause();
        may_lock(&mut user).await;
        let mut waits = proxy.connect().await;
        waits.send(&["GET", "k"]).await;
        let mut client = proxy.connect().await;
        may_lock(&mut client).await;
        assert!(client.call(&["INFO", "redlock"]).await.text().contains("\r\nready:1\r\n"));
        assert!(waits.is_quiet_for(Duration::from_millis(10)).await);
        upstream.resume();
        assert_eq!(waits.read_reply().await, Value::bulk("v"));
        assert_eq!(client.call(&["GET", "k"]).await, Value::bulk("v"));
    }
}

/// A new client can lock while the upstream is unresponsive, even if it first sends a handshake, as every client
/// library does.
#[apply(simulated)]
async fn new_client_may_lock_while_the_upstream_is_silent() {
    for &kind in Kind::all() {
        let mut upstream = Server::start(kind, ServerOptions::default()).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        voting(&proxy, shared(kind, 3).await).await;
        known(&proxy).await;
        upstream.pause();
        answers_by_itself(&proxy).await;
        upstream.resume();
    }
}

/// A command for an unresponsive upstream must wait for it, even after the proxy has answered the client's earlier
/// command itself. The first client makes the proxy discover that the upstream is silent; the later ones connect when
/// that is already known.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_command_after_a_local_reply_awaits_the_upstream() {
    for &kind in Kind::all() {
        let mut upstream = Server::start(kind, ServerOptions::default()).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        voting(&proxy, shared(kind, 3).await).await;
        known(&proxy).await;
        upstream.pause();
        let (job, mut clients) = (unique_key("job"), Vec::new());
        for first in [&["HELLO", "3"][..], &["CLIENT", "SETNAME", "worker"], &["RLOCK", &job, LONG]] {
            let mut client = proxy.connect().await;
            client.send_raw(pipeline(&[first, &["SET", "k", "v"]])).await;
            let reply = client.read_reply().await;
            assert!(!reply.is_error(), "{kind}, {first:?}: {reply:?}");
            clients.push(client);
        }
        upstream.resume();
        for mut client in clients {
            assert_eq!(client.read_reply().await, Value::ok(), "{kind}");
        }
    }
}

/// The proxy sends ECHO to the upstream to learn whether a client is authorized. On each connection, the mock answers
/// the first ECHO with a nonstandard error and closes at the second. RLOCK must fail rather than retry forever.
#[apply(simulated)]
async fn authorization_probe_is_not_retried_forever() {
    let upstream = ScriptedNode::start();
    let mut asked = HashSet::new();
    upstream.on_call("ECHO", move |question| {
        if asked.insert(question.connection) { Action::error("ERR no route") } else { Action::Close }
    });
    let proxy = proxy_before(Kind::any(), &upstream.address()).await;
    let mut client = proxy.connect().await;
    let reply = client.call(&["RLOCK", &unique_key("job"), LONG]).await;
    assert!(reply.is_error_with("UPSTREAMDOWN"), "{reply:?}");
}
