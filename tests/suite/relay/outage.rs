//! Behaviour when the upstream is unreachable or fails.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use support::servers::shared;
use support::{
    ByteClient, Direction, Fault, Kind, Proxy, Relay, Server, ServerOptions, TIMEOUT, Value, eventually, unique_key,
};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use super::passwords::{PASSWORD, guarded, may_lock, may_not_lock};
use super::{LONG, PROXY, every_primary_holds, granted, options, pipeline, proxy_before, voting};
use crate::common::texts::reason;
use crate::common::{admin_address, get_until, timed};

/// An upstream whose network path can be cut and restored, and a proxy that has already reached it.
struct Outage {
    upstream: Server,
    relay: Relay,
    proxy: Proxy,
}

impl Outage {
    async fn start(kind: Kind) -> Self {
        Self::start_with(kind, "close").await
    }

    async fn start_with(kind: Kind, upstream_down: &str) -> Self {
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let relay = Relay::start(upstream.address());
        let options = options(shared(kind, 3).await.addresses(), &relay.address());
        let proxy = Proxy::start(PROXY, options.set("upstream_down", upstream_down)).await;
        voting(&proxy, shared(kind, 3).await).await;
        // Let the proxy learn that the upstream requires no password.
        may_lock(&mut proxy.connect().await).await;
        Self { upstream, relay, proxy }
    }

    fn take(&self) {
        self.relay.refuse();
        self.relay.cut();
    }
}

/// Sends a typical RESP3 client handshake.
async fn handshake(client: &mut ByteClient) {
    assert!(matches!(client.call(&["HELLO", "3"]).await, Value::Map(_)));
    for hello in [&["CLIENT", "SETNAME", "worker"][..], &["CLIENT", "SETINFO", "LIB-NAME", "lib"], &["SELECT", "0"]] {
        assert_eq!(client.call(hello).await, Value::ok(), "{hello:?}");
    }
    assert_eq!(client.call(&["CLIENT", "GETNAME"]).await, Value::bulk("worker"));
    assert!(client.call(&["CLIENT", "ID"]).await.integer() > 0);
}

/// Asserts that the handshake that `client` sent while the upstream was down has since been replayed to the upstream.
async fn is_known(client: &mut ByteClient, upstream: &Server, kind: Kind) {
    assert_eq!(client.call(&["GET", "none"]).await, Value::Null, "in RESP3");
    let clients = upstream.command(&["CLIENT", "LIST"]).await.text();
    assert!(clients.contains(" name=worker "), "{clients}");
    // Redis 7.0 does not support CLIENT SETINFO.
    assert!(kind != Kind::Valkey || clients.contains(" lib-name=lib "), "{clients}");
}

#[tokio::test]
async fn upstream_outage_keeps_locks_and_closes_on_other_commands() {
    for &kind in Kind::all() {
        let outage = Outage::start(kind).await;
        outage.take();
        let mut client = outage.proxy.connect().await;
        handshake(&mut client).await;
        may_lock(&mut client).await;
        for command in [
            &["PING"][..],
            &["GET", "k"],
            &["SELECT", "8"],
            &["AUTH", "secret"],
            &["HELLO", "3", "AUTH", "default", "secret"],
            &["SUBSCRIBE", "news"],
            &["MULTI"],
            &["COMMAND", "DOCS"],
        ] {
            let mut other = outage.proxy.connect().await;
            let job = unique_key("job");
            other.send_raw(pipeline(&[&["RLOCK", &job, LONG], command, &["CLIENT", "SETNAME", "x"]])).await;
            granted(&other.read_reply().await);
            other.expect_eof().await;
        }
        outage.relay.heal();
        is_known(&mut client, &outage.upstream, kind).await;
        may_lock(&mut client).await;
        assert_eq!(client.call(&["QUIT"]).await, Value::ok());
        client.expect_eof().await;
    }
}

/// After an upstream outage, no command may run in a database other than the one that its client selected. The test
/// acts like a client library: it connects, selects a database, and does both again after a disconnect.
#[apply(simulated)]
async fn nothing_runs_in_another_database_after_an_outage() {
    for &kind in Kind::all() {
        let outage = Outage::start(kind).await;
        outage.take();
        let mut client = outage.proxy.connect().await;
        client.send(&["SELECT", "8"]).await;
        client.expect_eof().await;
        outage.relay.heal();
        let mut client = outage.proxy.connect().await;
        assert_eq!(client.call(&["SELECT", "8"]).await, Value::ok());
        assert_eq!(client.call(&["SET", "where", "here"]).await, Value::ok());
        assert!(!outage.upstream.exists("where").await);
    }
}

#[tokio::test]
async fn upstream_down_error_mode_replies_with_an_error() {
    for &kind in Kind::all() {
        let outage = Outage::start_with(kind, "error").await;
        outage.take();
        let mut client = outage.proxy.connect().await;
        handshake(&mut client).await;
        let down = Value::error(format!("UPSTREAMDOWN {}: {}", outage.relay.address(), reason::REFUSED));
        let large = "x".repeat(3_000_000);
        for command in [&["GET", "k"][..], &["PING"], &["SET", "k", &large]] {
            assert_eq!(client.call(command).await, down);
        }
        let [job, data] = ["job", "data"].map(unique_key);
        client.send_raw(pipeline(&[&["SET", &data, "v"], &["RLOCK", &job, LONG], &["GET", &data]])).await;
        let replies = client.read_replies(3).await;
        assert_eq!((&replies[0], &replies[2]), (&down, &down));
        granted(&replies[1]);
        // A command that would have changed connection state gets the error, and then the connection is closed.
        for command in
            [&["SELECT", "1"][..], &["MULTI"], &["WATCH", "k"], &["SUBSCRIBE", "c"], &["CLIENT", "TRACKING", "ON"]]
        {
            let mut client = outage.proxy.connect().await;
            client.send(command).await;
            assert_eq!(client.read_reply().await, down);
            client.expect_eof().await;
        }

        outage.relay.heal();
        let back = async || !client.call(&["GET", &data]).await.is_error();
        eventually(back, "the upstream to be back").await;
        is_known(&mut client, &outage.upstream, kind).await;
        may_lock(&mut client).await;
    }
}

#[apply(simulated)]
async fn no_client_may_lock_before_the_upstream_was_first_reached() {
    for &kind in Kind::all() {
        let upstream = guarded(kind).await;
        let relay = Relay::start(upstream.address());
        relay.refuse();
        let options = options(shared(kind, 3).await.addresses(), &relay.address());
        let proxy = Proxy::start(PROXY, options.set("upstream_down", "error")).await;
        let mut client = proxy.connect().await;
        may_not_lock(&mut client, kind, "UPSTREAMDOWN").await;
        relay.heal();
        let asked = async || client.call(&["GET", "k"]).await.is_error_with("NOAUTH");
        eventually(asked, "the upstream to ask for its password").await;
        may_not_lock(&mut client, kind, "NOAUTH").await;
        assert_eq!(client.call(&["AUTH", PASSWORD]).await, Value::ok());
        may_lock(&mut client).await;
        // The proxy now knows that a password is required, so an unauthenticated client cannot lock during an outage.
        relay.refuse();
        relay.cut();
        client.expect_closed().await;
        let mut client = proxy.connect().await;
        may_not_lock(&mut client, kind, "").await;
    }
}

#[apply(simulated)]
async fn lost_upstream_closes_the_client_connection() {
    for &kind in Kind::all() {
        let outage = Outage::start(kind).await;
        let mut client = outage.proxy.connect().await;
        assert_eq!(client.call(&["SELECT", "3"]).await, Value::ok());
        assert_eq!(client.call(&["MULTI"]).await, Value::ok());
        outage.take();
        client.expect_eof().await;
        outage.relay.heal();
        let mut client = outage.proxy.connect().await;
        let back = async || client.call(&["EXEC"]).await == Value::error("ERR EXEC without MULTI");
        eventually(back, "an upstream that knows of no transaction").await;
    }
}

#[apply(simulated)]
async fn upstream_exit_closes_the_client_after_received_replies() {
    for &kind in Kind::all() {
        let mut upstream = Server::start(kind, ServerOptions::default()).await;
        let proxy = proxy_before(kind, &upstream.address()).await;
        let mut client = proxy.connect().await;
        client.send_raw("SELECT 1\r\nSET a 1\r\nBLPOP nothing 0\r\nGET a\r\n").await;
        client.expect_bytes("+OK\r\n+OK\r\n").await;
        upstream.kill();
        client.expect_eof().await;
    }
}

#[apply(simulated)]
async fn an_upstream_that_accepts_but_is_silent_delays_no_lock() {
    for &kind in Kind::all() {
        let mut outage = Outage::start(kind).await;
        outage.upstream.pause();
        let mut client = outage.proxy.connect().await;
        may_lock(&mut client).await;
        // The upstream is slow, not down. Relayed commands wait for it, as on a direct connection, beyond any of the
        // proxy's timeouts.
        client.send(&["SET", "k", "v"]).await;
        assert!(client.is_quiet_for(Duration::from_millis(1_500)).await);
        may_lock(&mut outage.proxy.connect().await).await;
        outage.upstream.resume();
        assert_eq!(client.read_reply().await, Value::ok());
    }
}

/// While the upstream is healthy and unused, the proxy probes it only every ten seconds. Its death must be reported
/// sooner than that.
#[tokio::test]
async fn dead_upstream_is_reported_down_before_the_next_probe() {
    for &kind in Kind::all() {
        let mut upstream = Server::start(kind, ServerOptions::default()).await;
        let options = options(shared(kind, 3).await.addresses(), &upstream.address());
        let proxy = Proxy::start(PROXY, options.set("admin.listen", "127.0.0.1:0")).await;
        let metrics = admin_address(&proxy).await;
        let says = |state: &str| format!("redlock_proxy_upstream_state{{state=\"{state}\"}} 1\n");
        get_until(&metrics, "/metrics", |page| page.body.contains(&says("up"))).await;
        upstream.kill();
        let (_, took) = timed(get_until(&metrics, "/metrics", |page| page.body.contains(&says("down")))).await;
        assert!(took < Duration::from_secs(5), "{took:?}");
    }
}

#[apply(simulated)]
async fn truncated_reply_is_passed_on_and_the_client_closed() {
    const DELIVERED_BYTES: usize = 100_000;
    for &kind in Kind::all() {
        let outage = Outage::start(kind).await;
        let primaries = shared(kind, 3).await;
        let [job, data] = ["job", "data"].map(unique_key);
        let value = "v".repeat(1_000_000);
        let mut client = outage.proxy.connect().await;
        assert_eq!(client.call(&["SET", &data, &value]).await, Value::ok());
        let token = granted(&client.call(&["RLOCK", &job, LONG]).await);
        every_primary_holds(primaries, &job, &token).await;

        outage.relay.set(Direction::ToClient, Fault::Truncate { after: DELIVERED_BYTES as u64 });
        client.send_raw(pipeline(&[&["GET", &data], &["RUNLOCK", &job, &token], &["PING"]])).await;
        let received = client.read_to_end().await;
        let whole = [b"$1000000\r\n", value.as_bytes()].concat();
        assert!(
            received == whole[..DELIVERED_BYTES],
            "{} bytes, ending \"{}\"",
            received.len(),
            received[received.len().saturating_sub(80)..].escape_ascii()
        );
        every_primary_holds(primaries, &job, &token).await;
    }
}

#[tokio::test]
async fn an_upstream_behind_a_unix_socket_serves_as_well() {
    for &kind in Kind::all() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let socket = folder.path().join("upstream").display().to_string();
        let arguments = vec!["--unixsocket".into(), socket.clone()];
        let _upstream = Server::start(kind, ServerOptions { arguments, ..ServerOptions::default() }).await;
        let options = options(shared(kind, 3).await.addresses(), &format!("unix:{socket}"));
        let proxy = Proxy::start(PROXY, options.password("own")).await;
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
        may_lock(&mut client).await;
        assert_eq!(client.call(&["GET", "k"]).await, Value::bulk("v"));
    }
}

/// redis-py can take locks while the upstream is down, although it sends HELLO and sets its name before any other
/// command.
#[tokio::test]
async fn redis_py_locks_while_the_upstream_is_down() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/clients/outage.py");
    let outage = Outage::start_with(Kind::any(), "error").await;
    for protocol in ["2", "3"] {
        outage.take();
        let mut command = Command::new("python3");
        command.arg(&script).args([
            protocol,
            &outage.proxy.port().to_string(),
            &unique_key("job"),
            &unique_key("data"),
        ]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut python = command.spawn().expect("python3 is on PATH: make setup");
        let mut output = BufReader::new(python.stdout.take().expect("its output is piped")).lines();
        let printed = timeout(TIMEOUT, output.next_line()).await.expect("it prints a line").expect("text");
        assert_eq!(printed.as_deref(), Some("away"));
        outage.relay.heal();
        python.stdin.take().expect("its input is piped").write_all(b"\n").await.expect("it reads");
        let status = timeout(TIMEOUT, python.wait()).await.expect("it exits").expect("it can be waited for");
        assert!(status.success(), "in RESP{protocol}");
    }
}
