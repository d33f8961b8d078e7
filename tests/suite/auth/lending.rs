//! An anonymous client gets nothing that the proxy reaches with a credential.

use support::{ByteClient, Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, free_port};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::anonymous::{SETTING, UPSTREAM_PASSWORD, assert_locks, assert_refused, guarded, options, with_password};
use crate::common::{PROXY, admin_address, get, get_until, patient, start};

async fn first_reply(proxy: &Proxy, command: &[&str]) -> Value {
    ByteClient::connect(proxy.address()).await.call(command).await
}

async fn on_guarded_primaries() -> (Fleet, ProxyOptions) {
    let guarded = ServerOptions { password: Some(UPSTREAM_PASSWORD.into()), ..ServerOptions::default() };
    let fleet = Fleet::start_with(Kind::any(), 3, guarded).await;
    let options = patient(fleet.addresses().iter().map(|address| with_password(address)));
    (fleet, options.set(SETTING, false))
}

/// Returns a server that also has a Unix socket, and that address.
async fn with_socket(kind: Kind, folder: &TempDir, password: Option<&str>) -> (Server, String) {
    let socket = folder.path().join(format!("{kind}.sock")).display().to_string();
    let arguments = vec!["--unixsocket".into(), socket.clone()];
    let options = ServerOptions { arguments, password: password.map(Into::into), ..ServerOptions::default() };
    (Server::start(kind, options).await, format!("unix:{socket}"))
}

#[tokio::test]
async fn the_primaries_password_is_not_lent() {
    let (_fleet, options) = on_guarded_primaries().await;
    let proxy = Proxy::start(PROXY, options.set("admin.listen", "127.0.0.1:0").refuses_anonymous()).await;
    for command in [&["RLOCKS"][..], &["RLOCK", "job", "1000"], &["RPRIMARIES"]] {
        assert_refused(&first_reply(&proxy, command).await, "DENIED");
    }

    let admin = admin_address(&proxy).await;
    get_until(&admin, "/ready", |response| response.status == 503 && response.body.contains(SETTING)).await;
    assert_eq!(get(&admin, "/ready?for=holders").await.status, 503);
    assert_eq!(get(&admin, "/locks").await.status, 403);
}

#[tokio::test]
async fn any_login_or_the_setting_opens_guarded_primaries() {
    let ((_fleet, options), upstream) = (on_guarded_primaries().await, guarded().await);
    for options in [
        options.clone().password("own"),
        options.clone().set(SETTING, true),
        options.set("upstream", upstream.address()).upstream_password(UPSTREAM_PASSWORD),
    ] {
        let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
        assert_locks(&mut proxy.connect().await).await;
        get_until(&admin_address(&proxy).await, "/ready", |response| response.status == 200).await;
    }
}

#[tokio::test]
async fn only_a_private_socket_of_the_proxy_is_a_credential() {
    let ((_fleet, mut options), folder) = (on_guarded_primaries().await, TempDir::new().expect("a folder"));
    let path = |mode| folder.path().join(mode);
    for mode in ["0660", "0666"] {
        let listener = format!("{{address: 'unix:{}', mode: '{mode}'}}", path(mode).display());
        options = options.argument("--listen").argument(listener);
    }
    let proxy = Proxy::start(PROXY, options.set("admin.listen", "127.0.0.1:0").refuses_anonymous()).await;
    get_until(&admin_address(&proxy).await, "/ready", |response| response.status == 200).await;

    for (mode, expected) in [("0660", "+PONG"), ("0666", "-DENIED")] {
        let mut socket = UnixStream::connect(path(mode)).await.expect("it listens");
        socket.write_all(b"PING\r\n").await.expect("it is open");
        let reply = BufReader::new(socket).lines().next_line().await.expect("it is open").expect("a reply");
        assert!(reply.starts_with(expected), "{mode}: {reply}");
    }
}

#[tokio::test]
async fn the_upstreams_socket_is_not_lent() {
    let folder = TempDir::new().expect("a folder");
    let (server, socket) = with_socket(Kind::any(), &folder, None).await;
    assert_eq!(server.command(&["SET", "customer", "private"]).await, Value::ok());
    let options = options().await.set("upstream", socket);

    let proxy = Proxy::start(PROXY, options.clone().refuses_anonymous()).await;
    assert_refused(&first_reply(&proxy, &["GET", "customer"]).await, "DENIED");
    let proxy = start(options.password("own")).await;
    assert_eq!(proxy.command(&["GET", "customer"]).await, Value::bulk("private"));
}

/// Dragonfly checks nothing on its socket, so it is refused as a whole.
#[tokio::test]
async fn a_unix_socket_lifts_no_acl() {
    for &kind in Kind::all() {
        let folder = TempDir::new().expect("a folder");
        let (server, socket) = with_socket(kind, &folder, Some(UPSTREAM_PASSWORD)).await;
        let rules = ["ACL", "SETUSER", "reader", "on", ">word", "~*", "+@read", "+@connection"];
        assert_eq!(server.command(&rules).await, Value::ok());

        let upstream = format!("{{address: '{socket}', user: reader, password: word}}");
        let options = options().await.set("upstream", upstream).set("upstream_down", "error").password("own");
        let reply = Proxy::start(PROXY, options).await.command(&["SET", "customer", "overwritten"]).await;
        let expected = if kind == Kind::Dragonfly { "Use its TCP port" } else { "NOPERM" };
        assert!(matches!(&reply, Value::Error(text) if text.contains(expected)), "{kind}: {reply:?}");
        assert!(!server.exists("customer").await);
    }
}

#[tokio::test]
async fn the_page_is_closed_while_rlocks_needs_a_password() {
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let admin = format!("127.0.0.1:{}", free_port());
    let proxy = start(options().await.set("upstream", upstream.address()).set("admin.listen", &admin)).await;
    get_until(&admin, "/locks", |response| response.status == 200).await;

    upstream.config_set("requirepass", UPSTREAM_PASSWORD).await;
    let needs_password = async || first_reply(&proxy, &["RLOCKS"]).await.is_error_with("NOAUTH");
    eventually(needs_password, "the password to be noticed").await;
    assert_eq!(get(&admin, "/locks").await.status, 403);
}
