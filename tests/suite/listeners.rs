//! Listening addresses, and what the proxy serves on each.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use support::{ByteClient, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, free_port, shared, unique_key};

use crate::common::texts::error;
use crate::common::{PROXY, admin_address, ended, get, granted, patient};

/// Starts a proxy with a normal listener and a `locks_only` listener. Returns it with the address of the latter.
async fn two_listeners(kind: Kind, upstream: &Server) -> (Proxy, String) {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("redlock.yaml");
    let (port, locks) = (free_port(), format!("127.0.0.1:{}", free_port()));
    let listen = format!("listen:\n  - 127.0.0.1:{port}\n  - {{address: '{locks}', locks_only: true}}\n");
    std::fs::write(&file, listen).expect("the write succeeds");
    let options = patient(shared(kind, 3).await.addresses()).set("upstream", upstream.address());
    let options = options.argument("--config").argument(file.display().to_string()).listens_as_configured();
    (Proxy::start_at(PROXY, port, options.await_ready()).await, locks)
}

#[tokio::test]
async fn locks_only_listener_has_no_upstream() {
    let kind = Kind::any();
    let mut upstream = Server::start(kind, ServerOptions::default()).await;
    let (proxy, locks) = two_listeners(kind, &upstream).await;
    assert_eq!(proxy.command(&["SET", "k", "v"]).await, Value::ok());
    assert_eq!(proxy.info("upstream").await.as_deref(), Some("up"));

    let mut client = ByteClient::connect(&locks).await;
    assert!(client.call(&["SET", "k", "v"]).await.is_error_with(error::UNKNOWN_COMMAND));
    assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
    let info = client.call(&["INFO", "redlock"]).await.text();
    assert!(info.contains("upstream:none\r\n") && info.contains("mode:lock_only\r\n"), "{info}");

    // An upstream failure does not affect this listener's clients, and both of them see the same locks.
    upstream.kill();
    let key = unique_key("entrance");
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    let mut other = ByteClient::connect(&locks).await;
    assert!(other.call(&["RLOCK", &key, "30000"]).await.is_null());
    assert_eq!(other.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

/// A proxy can listen on the IPv4 and IPv6 wildcard addresses together. The test runs in its own network namespace, so
/// that those addresses are not exposed.
#[test]
fn ipv4_and_ipv6_wildcards_can_be_combined() {
    let script = r#"
        ip link set lo up
        for pair in "0.0.0.0 [::]" "[::] 127.0.0.1"; do
          set -- $pair
          "$0" --listen "$1:6379" --listen "$2:6379" --primary 127.0.0.1:1 2>&1 &
          for address in 127.0.0.1 [::1]; do
            until "$0" ping "$address:6379" 2>/dev/null; do kill -0 $! || exit 1; sleep 0.1; done
          done
          kill $!; wait $!
        done"#;
    // The PID namespace kills any remaining process when the shell exits.
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", script, PROXY]);
    let output = command.output().expect("unshare (util-linux)");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(printed.lines().filter(|line| *line == "PONG").count(), 4, "{printed}");
}

#[tokio::test]
async fn a_unix_socket_has_its_mode_and_group() {
    let folder = tempfile::tempdir().expect("a folder");
    let (path, port, own) =
        (folder.path().join("proxy.sock"), free_port(), folder.path().metadata().expect("it exists"));
    // Only root can assign a file to an arbitrary group.
    let (group, number) = if own.uid() == 0 { ("daemon".to_owned(), 1) } else { (own.gid().to_string(), own.gid()) };
    let listen = format!("['127.0.0.1:{port}', {{address: unix:{}, mode: '0660', group: {group}}}]", path.display());
    let options = patient(shared(Kind::any(), 3).await.addresses()).set("listen", listen);
    let _proxy = Proxy::start_at(PROXY, port, options.listens_as_configured()).await;
    let file = path.metadata().expect("it exists");
    assert_eq!((file.mode() & 0o777, file.gid()), (0o660, number));
    std::os::unix::net::UnixStream::connect(&path).expect("it listens");
}

#[tokio::test]
async fn without_primaries_it_relays_and_rejects_lock_commands() {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = ProxyOptions::new::<&str>([]).set("upstream", upstream.address()).set("admin.listen", 0);
    let proxy = Proxy::start(PROXY, options.await_ready()).await;
    let mut client = proxy.connect().await;
    for command in [&["RLOCK", "job", "1000"][..], &["RUNLOCK", "job", "t"], &["RLOCKS"], &["RPRIMARIES", "APPLY"]] {
        assert!(client.call(command).await.is_error_with("ERR locks need `primaries`"), "{command:?}");
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
    }
    assert_eq!((proxy.counter("primaries").await, proxy.counter("quorum").await), (0, 0));
    for path in ["/ready", "/metrics"] {
        assert_eq!(get(&admin_address(&proxy).await, path).await.status, 200);
    }
    drop(client);
    proxy.terminate();
    ended(&proxy).await;
}
