//! A proxy without a password opens nothing that its upstream protects, also to local clients.

use std::fs;

use support::{
    ByteClient, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value, eventually, free_port, shared,
    unique_key,
};

use crate::common::texts::logged;
use crate::common::{LONGEST_TTL, PROXY, admin_address, get, get_until, granted, patient, start};

pub(super) const SETTING: &str = "auth.allow_anonymous";
pub(super) const UPSTREAM_PASSWORD: &str = "secret";

pub(super) async fn guarded() -> Server {
    let options = ServerOptions { password: Some(UPSTREAM_PASSWORD.into()), ..ServerOptions::default() };
    Server::start(Kind::any(), options).await
}

pub(super) fn with_password(address: &str) -> String {
    format!("redis://:{UPSTREAM_PASSWORD}@{address}")
}

pub(super) async fn options() -> ProxyOptions {
    patient(shared(Kind::any(), 3).await.addresses())
}

/// Asserts that `reply` is an error with this `code`, and names the setting that would allow the request.
#[track_caller]
pub(super) fn assert_refused(reply: &Value, code: &str) {
    assert!(matches!(reply, Value::Error(text) if text.starts_with(code) && text.contains(SETTING)), "{reply:?}");
}

pub(super) async fn assert_locks(client: &mut ByteClient) {
    let key = unique_key("job");
    let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL, "WAIT", "30000"]).await);
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

/// Starts a proxy that also has a `locks_only` address, and returns that too.
async fn with_locks_only(options: ProxyOptions) -> (Proxy, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let listener = format!("{{address: '{address}', locks_only: true}}");
    (Proxy::start(PROXY, options.argument("--listen").argument(listener)).await, address)
}

#[tokio::test]
async fn password_in_upstream_is_not_lent_to_clients() {
    let server = guarded().await;
    let one = with_password(&server.address());
    for upstream in [one.clone(), format!("{one}/3"), format!("{one},127.0.0.1:1")] {
        for sharing in [false, true] {
            let options = options().await.set("upstream", &upstream).set("upstream_sharing", sharing);
            let proxy = start(options.set("adopt", "adopted:*").upstream_password(UPSTREAM_PASSWORD)).await;
            // This client's connections must not serve the next one.
            let mut member = proxy.connect().await;
            assert_eq!(member.call(&["SET", "customer", "private"]).await, Value::ok());
            assert_locks(&mut member).await;

            let commands = ["GET customer", "RLOCK job 1000", "RLOCKS", "SET adopted:a v NX PX 1000", "MULTI", "PING"];
            let commands = commands.map(|command| command.split(' ').collect::<Vec<_>>());
            let mut stranger = ByteClient::connect(proxy.address()).await;
            for command in &commands {
                assert_refused(&stranger.call(command).await, "NOAUTH");
            }

            assert!(stranger.call(&["AUTH", "wrong"]).await.is_error_with("WRONGPASS"));
            assert!(stranger.call(&["HELLO", "3", "AUTH", "default", "wrong"]).await.is_error_with("WRONGPASS"));
            assert_eq!(member.call(&["RESET"]).await, Value::simple("RESET"));
            for client in [&mut stranger, &mut member] {
                for command in &commands {
                    let reply = client.call(command).await;
                    assert!(reply.is_error_with("NOAUTH"), "{upstream}, {sharing}, {command:?}: {reply:?}");
                }
                client.send_raw("HELLO 3 AUTH default secret\r\nGET customer\r\n").await;
                assert_eq!(client.read_replies(2).await[1], Value::bulk("private"), "{upstream}, {sharing}");
                assert_locks(client).await;
            }
            assert_eq!(proxy.info("upstream").await.as_deref(), Some("up"));
        }
    }
}

#[tokio::test]
async fn clients_keep_the_configured_database_and_their_own_user() {
    let server = guarded().await;
    assert_eq!(
        server.command(&["ACL", "SETUSER", "shop", "on", ">own", "~shop:*", "~job:*", "+@all"]).await,
        Value::ok()
    );
    let upstream = format!("{}/3", with_password(&server.address()));
    let mut direct = server.connect().await;
    assert_eq!(direct.call(&["SELECT", "3"]).await, Value::ok());
    assert_eq!(direct.call(&["SET", "shop:cart", "apples"]).await, Value::ok());

    for sharing in [false, true] {
        let options = options().await.set("upstream", &upstream).set("upstream_sharing", sharing);
        let proxy = start(options.upstream_password(UPSTREAM_PASSWORD)).await;
        for login in ["AUTH shop own", "HELLO 3 AUTH shop own", "HELLO 3 AUTH shop own SETNAME till"] {
            let mut client = ByteClient::connect(proxy.address()).await;
            client.send_raw(format!("{login}\r\nGET shop:cart\r\n{login}\r\nGET shop:cart\r\n")).await;
            let replies = client.read_replies(4).await;
            assert_eq!([&replies[1], &replies[3]], [&Value::bulk("apples"); 2], "{login}, {sharing}");
            assert!(client.call(&["GET", "customer"]).await.is_error_with("NOPERM"));
            assert_locks(&mut client).await;
            assert_eq!(client.call(&["SELECT", "0"]).await, Value::ok());
            assert!(client.call(&["GET", "shop:cart"]).await.is_null());
        }

        let mut client = ByteClient::connect(proxy.address()).await;
        assert_eq!(client.call(&["RESET"]).await, Value::simple("RESET"));
        assert_eq!(client.call(&["AUTH", "shop", "own"]).await, Value::ok());
        client.send_raw("SELECT 99\r\n").await;
        client.send_raw("AUTH shop own\r\nGET shop:cart\r\nMULTI\r\nAUTH shop own\r\nEXEC\r\nGET shop:cart\r\n").await;
        let replies = client.read_replies(7).await;
        assert!(replies[0].is_error());
        assert_eq!([&replies[2], &replies[6]], [&Value::bulk("apples"); 2], "{sharing}");

        let mut client = ByteClient::connect(proxy.address()).await;
        assert_eq!(client.call(&["QUIT"]).await, Value::ok());
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn upstream_with_an_open_default_user_needs_no_password() {
    let server = Server::start(Kind::any(), ServerOptions::default()).await;
    assert_eq!(server.command(&["ACL", "SETUSER", "proxy", "on", ">own", "~*", "+@all"]).await, Value::ok());
    let options = options().await.set("upstream", format!("redis://proxy:own@{}", server.address()));
    let (proxy, locks_only) = with_locks_only(options).await;
    assert!(proxy.command(&["ACL", "WHOAMI"]).await.text().contains("default"));
    for address in [proxy.address(), locks_only] {
        assert_locks(&mut ByteClient::connect(address).await).await;
    }
}

/// Starts a server with the user `app`, and a `default` user that needs no password and has only these `rights`.
pub(super) async fn with_default_rights(rights: &[&str]) -> Server {
    // Dragonfly refuses `AUTH` to a user without rights.
    let server = Server::start(Kind::Redis, ServerOptions::default()).await;
    assert_eq!(server.command(&["ACL", "SETUSER", "app", "on", ">own", "~*", "+@all"]).await, Value::ok());
    assert_eq!(server.command(&[&["ACL", "SETUSER", "default", "-@all"], rights].concat()).await, Value::ok());
    server
}

#[tokio::test]
async fn default_user_without_rights_takes_no_locks() {
    let server = with_default_rights(&[]).await;
    for upstream in [server.address(), format!("redis://app:own@{}/3", server.address())] {
        for sharing in [false, true] {
            let options = options().await.set("upstream", &upstream).set("upstream_sharing", sharing);
            let (proxy, locks_only) = with_locks_only(options).await;
            assert_refused(&ByteClient::connect(locks_only).await.call(&["RLOCKS"]).await, "DENIED");

            // The server accepts any password for `default`.
            for login in [&["PING"][..], &["AUTH", "default", "any"], &["AUTH", "app", "wrong"]] {
                let mut client = ByteClient::connect(proxy.address()).await;
                client.call(login).await;
                for command in [&["RLOCK", "job", "1000"][..], &["RLOCKS"]] {
                    let reply = client.call(command).await;
                    assert!(reply.is_error_with("NOAUTH"), "{upstream}, {sharing}, {login:?}: {reply:?}");
                }
                assert_eq!(client.call(&["AUTH", "app", "own"]).await, Value::ok());
                assert_locks(&mut client).await;
            }
        }
    }
}

#[tokio::test]
async fn default_user_that_only_lacks_echo_takes_locks() {
    for rights in [&["+get", "+set"][..], &["+get", "+set", "resetkeys", "~shop:*"]] {
        let server = with_default_rights(rights).await;
        let (proxy, locks_only) = with_locks_only(options().await.set("upstream", server.address())).await;
        for address in [proxy.address(), locks_only] {
            assert_locks(&mut ByteClient::connect(address).await).await;
        }
    }
}

#[tokio::test]
async fn locks_only_learns_that_the_password_is_gone_although_the_login_fails() {
    let server = guarded().await;
    let (_proxy, address) = with_locks_only(options().await.set("upstream", with_password(&server.address()))).await;
    let list = async || ByteClient::connect(&address).await.call(&["RINSPECT", "job"]).await;
    assert_refused(&list().await, "DENIED");

    let mut operator = server.connect().await;
    assert_eq!(operator.call(&["CONFIG", "SET", "requirepass", ""]).await, Value::ok());
    support::servers::kill_other_clients(&mut operator).await;
    eventually(async || !list().await.is_error(), "a health check").await;
}

#[tokio::test]
async fn the_setting_lends_the_password_and_opens_locks_only() {
    let mut server = guarded().await;
    let options = options().await.set("upstream", with_password(&server.address())).set(SETTING, true);
    let (proxy, locks_only) = with_locks_only(options).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["RESET"]).await, Value::simple("RESET"));
    assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());

    server.kill();
    for address in [proxy.address(), locks_only] {
        assert_locks(&mut ByteClient::connect(address).await).await;
    }
}

#[tokio::test]
async fn the_setting_overrides_no_password_of_the_proxy() {
    let proxy = start(options().await.password("own").set(SETTING, true)).await;
    assert!(ByteClient::connect(proxy.address()).await.call(&["RLOCKS"]).await.is_error_with("NOAUTH"));
}

#[tokio::test]
async fn a_reload_lends_the_password_only_to_its_new_clients() {
    let server = guarded().await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |auth: &str| fs::write(&file, format!("auth: {{{auth}}}")).expect("the write succeeds");
    write("password: secret");
    let options = options().await.set("upstream", with_password(&server.address())).set("upstream_sharing", true);
    let options = options.argument("--config").argument(file.path().display().to_string());
    let proxy = start(options.known_password(UPSTREAM_PASSWORD)).await;
    let reload = async |auth: &str| {
        let reloads = || proxy.log().matches(logged::RELOADED).count();
        let before = reloads();
        write(auth);
        proxy.hang_up();
        eventually(async || reloads() > before, "the reload").await;
    };
    let mut first = proxy.connect().await;

    reload("").await;
    let mut stranger = ByteClient::connect(proxy.address()).await;
    assert!(stranger.call(&["GET", "k"]).await.is_error_with("NOAUTH"));

    reload("allow_anonymous: true").await;
    let mut anonymous = ByteClient::connect(proxy.address()).await;
    for client in [&mut first, &mut anonymous] {
        assert_eq!(client.call(&["SET", "k", "v"]).await, Value::ok());
        assert_locks(client).await;
    }
    for command in [&["GET", "k"][..], &["RLOCKS"]] {
        assert_refused(&stranger.call(command).await, "NOAUTH");
    }

    reload("").await;
    anonymous.expect_closed().await;
    assert_eq!(first.call(&["GET", "k"]).await, Value::bulk("v"));
}

#[tokio::test]
async fn locks_only_is_closed_if_only_the_upstream_has_a_password() {
    let mut server = guarded().await;
    let options = options().await.set("admin.listen", 0).set("upstream", server.address());
    let (proxy, address) = with_locks_only(options).await;
    let mut client = ByteClient::connect(&address).await;
    client.send_raw("RLOCKS\r\nPING\r\n").await;
    assert_refused(&client.read_replies(1).await[0], "DENIED");
    client.expect_closed().await;
    assert!(proxy.wait_for_log("a client is refused").await.contains(SETTING));

    // The address serves no client, so it does not make up for the upstream.
    server.kill();
    get_until(&admin_address(&proxy).await, "/ready", |page| page.status == 503).await;
    assert_refused(&ByteClient::connect(&address).await.call(&["RLOCK", "job", "1000"]).await, "DENIED");
}

#[tokio::test]
async fn locks_only_takes_the_proxys_password_without_the_upstream() {
    let options = options().await.set("upstream", with_password("127.0.0.1:1"));
    let (_closed, address) = with_locks_only(options.clone()).await;
    assert_refused(&ByteClient::connect(&address).await.call(&["RLOCK", "job", "1000"]).await, "UPSTREAMDOWN");

    let (_proxy, address) = with_locks_only(options.password("own")).await;
    let mut client = ByteClient::connect(&address).await;
    assert!(client.call(&["RLOCKS"]).await.is_error_with("NOAUTH"));
    assert_eq!(client.call(&["AUTH", "own"]).await, Value::ok());
    assert_locks(&mut client).await;
}

#[tokio::test]
async fn locks_only_is_closed_until_the_upstream_has_answered() {
    let open = Server::start(Kind::any(), ServerOptions::default()).await;
    for (server, has_password) in [(open, false), (guarded().await, true)] {
        let relay = Relay::start(server.address());
        relay.refuse();
        let options = options().await.set("upstream", relay.address()).set("admin.listen", 0);
        let (proxy, address) = with_locks_only(options).await;
        let call = async |command: &[&str]| ByteClient::connect(&address).await.call(command).await;
        assert_eq!(get(&admin_address(&proxy).await, "/ready").await.status, 503);
        for command in [&["RLOCK", "job", "1000", "OWNER", "host-1"][..], &["RLOCKS"], &["RPRIMARIES", "APPLY"]] {
            assert_refused(&call(command).await, "UPSTREAMDOWN");
        }

        relay.accept();
        proxy.wait_for_log(logged::UPSTREAM_REACHABLE).await;
        let reply = call(&["RINSPECT", "job"]).await;
        if has_password {
            assert_refused(&reply, "DENIED");
        } else {
            assert!(!reply.is_error(), "{reply:?}");
        }
    }
}
