//! Isolation under `upstream_sharing`: clients do not affect each other, and see the server behave as on a direct
//! connection.

use std::time::Duration;

use futures_util::future::join_all;
use support::{
    ByteClient, Feature, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value, eventually, shared,
};

use super::sharing::{clients, connections, front};
use super::{PROXY, options, pipeline};
use crate::common::texts::error;
use crate::common::with_descriptors;

const MEGABYTE: usize = 1024 * 1024;

async fn server() -> Server {
    Server::start(Kind::any(), ServerOptions::default()).await
}

async fn sharing_before(upstream: &str) -> ProxyOptions {
    let options = options(shared(Kind::any(), 3).await.addresses(), upstream);
    options.set("upstream_sharing", true).set("connect_timeout_ms", 10_000)
}

/// Returns a client that has sent the handshake commands `greeting` as one pipeline, and then one command that the
/// proxy relayed over a shared upstream connection.
async fn client_after(proxy: &Proxy, greeting: &[&[&str]]) -> ByteClient {
    let mut client = ByteClient::connect(proxy.address()).await;
    client.send_raw(pipeline(greeting)).await;
    client.read_replies(greeting.len()).await;
    assert_eq!(client.call(&["EXISTS", "nothing"]).await, Value::Integer(0), "{greeting:?}");
    client
}

/// Returns a proxy and four clients that have each requested 30 MB and read nothing. Checks that another client, queued
/// after each of them, still gets its reply.
async fn slow_readers(upstream: &mut Server, options: ProxyOptions) -> (Proxy, Vec<ByteClient>) {
    upstream.command(&["SET", "large", &"x".repeat(MEGABYTE)]).await;
    let (proxy, mut all) = (Proxy::start(PROXY, options).await, Vec::new());
    for _ in 0..4 {
        let (mut slow, mut other) = (client_after(&proxy, &[]).await, client_after(&proxy, &[]).await);
        upstream.pause();
        slow.send_raw(pipeline(&[["GET", "large"].as_slice(); 30])).await;
        other.send(&["EXISTS", "large"]).await;
        assert!(other.is_quiet_for(Duration::from_millis(50)).await);
        upstream.resume();
        assert_eq!(other.read_reply().await, Value::Integer(1));
        all.push(slow);
    }
    (proxy, all)
}

#[apply(simulated)]
async fn unread_replies_are_buffered_and_block_no_other_client() {
    let mut upstream = server().await;
    let options = sharing_before(&upstream.address()).await;
    let (_proxy, slow) = slow_readers(&mut upstream, options).await;
    let value = Value::bulk("x".repeat(MEGABYTE));
    for mut client in slow {
        assert!(client.read_replies(30).await.iter().all(|reply| *reply == value));
    }
}

#[apply(simulated)]
async fn client_over_the_unread_limit_is_closed() {
    for limit in ["limits.unread_bytes", "limits.unread_bytes_per_connection"] {
        let mut upstream = server().await;
        let options = sharing_before(&upstream.address()).await.set(limit, 8 * MEGABYTE);
        let (proxy, _slow) = slow_readers(&mut upstream, options).await;
        proxy.wait_for_log(&format!("does not read its replies: {limit} ")).await;
        let left = 5 - proxy.counter("clients_closed_output_limit").await;
        eventually(async || proxy.counter("connected_clients").await <= left, "them to be closed").await;
    }
}

/// The client writes a whole pipeline before it reads, as redis-py does. The pipeline exceeds the socket buffers in
/// both directions.
#[apply(simulated)]
async fn client_that_writes_everything_before_reading_is_served() {
    let upstream = Server::start(Kind::any(), ServerOptions::with_plain_pipelines(Kind::any())).await;
    let proxy = Proxy::start(PROXY, sharing_before(&upstream.address()).await).await;
    upstream.command(&["SET", "large", &"x".repeat(30 * MEGABYTE)]).await;
    let (mut client, key) = (proxy.connect().await, "k".repeat(30_000));
    client.send_raw([pipeline(&[&["GET", "large"]]), pipeline(&[&["EXISTS", &key]]).repeat(1_000)].concat()).await;
    assert_eq!(client.read_replies(1_001).await.last(), Some(&Value::Integer(0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshakes_are_tracked_however_they_are_fragmented() {
    let upstream =
        Server::start(Kind::any(), ServerOptions { max_clients: Some(150), ..ServerOptions::default() }).await;
    upstream.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"]).await;
    let proxy = Proxy::start(PROXY, sharing_before(&upstream.address()).await).await;
    client_after(&proxy, &[&["SELECT", "2"], &["SET", "where", "2"]]).await;
    let greetings: [&[&[&str]]; 4] = [
        &[&["HELLO", "3", "SETNAME", "web", "AUTH", "app", "secret"], &["SELECT", "2"]],
        &[&["AUTH", "app", "secret"], &["CLIENT", "SETNAME", "web"], &["SELECT", "2"], &["SELECT", "9999"]],
        &[&["PING"], &["AUTH", "app", "secret"], &["CLIENT", "MAINT_NOTIFICATIONS", "ON"], &["SELECT", "2"]],
        &[&["AUTH", "app", "secret"], &["SELECT", "2"], &["CLIENT", "ID"]],
    ];
    let mut clients = join_all((0..400).map(async |number| {
        let (mut client, greeting) = (proxy.connect().await, greetings[number % 4]);
        let bytes = pipeline(greeting);
        let (front, back) = bytes.split_at(number / 4 % bytes.len());
        client.send_raw(front).await;
        tokio::time::sleep(Duration::from_millis(30)).await;
        client.send_raw(back).await;
        client.read_replies(greeting.len()).await;
        client
    }))
    .await;
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "where"]).await, Value::bulk("2"));
        assert!(client.call(&["ACL", "WHOAMI"]).await.text().contains("app"));
    }
    eventually(async || connections(&upstream).await <= 24, "all to share").await;
}

#[apply(simulated)]
async fn client_id_just_returned_works_with_client_kill() {
    let (upstream, proxy) = front(Kind::any()).await;
    let mut client = proxy.connect().await;
    let id = client.call(&["CLIENT", "ID"]).await.integer().to_string();
    client.call(&["GET", "a"]).await;
    assert_eq!(upstream.command(&["CLIENT", "KILL", "ID", &id]).await, Value::Integer(1));
    client.expect_closed().await;
}

#[apply(simulated)]
async fn new_server_at_the_address_is_used_and_old_clients_closed() {
    for password in [None, Some("secret")] {
        let guarded =
            || Server::start(Kind::any(), ServerOptions { password: password.map(Into::into), ..Default::default() });
        let (old, new) = (guarded().await, guarded().await);
        new.command(&["SET", "who", "new"]).await;
        let name = Relay::start(old.address());
        let proxy = Proxy::start(PROXY, sharing_before(&name.address()).await).await;
        let greeting: &[&[&str]] = if password.is_some() { &[&["AUTH", "secret"]] } else { &[] };
        let mut client = client_after(&proxy, greeting).await;
        name.redirect(new.address());
        client.expect_closed().await;
        assert_eq!(client_after(&proxy, greeting).await.call(&["GET", "who"]).await, Value::bulk("new"));
    }
}

/// Idle clients are disconnected when the upstream restarts. Otherwise a client library would assume that its scripts
/// are still loaded, and only part of a transaction would run.
#[tokio::test]
async fn restart_closes_idle_clients_even_if_info_is_denied() {
    for rights in ["+info", "-info"] {
        let (mut upstream, proxy) = {
            let upstream = server().await;
            assert_eq!(upstream.command(&["ACL", "SETUSER", "default", rights]).await, Value::ok());
            let proxy = Proxy::start(PROXY, sharing_before(&upstream.address()).await).await;
            (upstream, proxy)
        };
        let (mut sharing, mut without_line) = (client_after(&proxy, &[]).await, proxy.connect().await);
        assert_eq!(without_line.call(&["SELECT", "2"]).await, Value::ok());
        eventually(
            async || !upstream.command(&["CLIENT", "LIST"]).await.text().contains(" db=2 "),
            "it to be given back",
        )
        .await;
        upstream.restart().await;
        sharing.expect_closed().await;
        without_line.expect_closed().await;
    }
}

#[tokio::test]
async fn others_get_busy_from_an_endless_script_and_can_kill_it() {
    for kind in Kind::all_with(Feature::BusyScripts) {
        let (mut upstream, proxy) = front(kind).await;
        upstream.config_set("lua-time-limit", "3000").await;
        let greeting: &[&[&str]] = &[&["SELECT", "2"], &["HELLO", "2", "SETNAME", "web"], &["SET", "where", "2"]];
        let (mut stuck, mut other) = (client_after(&proxy, greeting).await, client_after(&proxy, greeting).await);
        stuck.send(&["EVAL", "while true do end", "0"]).await;
        eventually(async || upstream.command(&["GET", "a"]).await.is_error_with("BUSY"), "the server to be busy").await;
        assert!(other.call(&["GET", "where"]).await.is_error_with("BUSY"));
        assert_eq!(other.call(&["SCRIPT", "KILL"]).await, Value::ok());
        assert!(stuck.read_reply().await.is_error());
        assert_eq!(other.call(&["GET", "where"]).await, Value::bulk("2"));
    }
}

#[tokio::test]
async fn every_accepted_client_has_a_descriptor_for_its_own_name() {
    let (upstream, (_folder, program)) = (server().await, with_descriptors(900));
    let proxy = Proxy::start(&program, sharing_before(&upstream.address()).await).await;
    let mut served = Vec::new();
    loop {
        let mut client = proxy.connect().await;
        if client.call(&["CLIENT", "SETNAME", &served.len().to_string()]).await.is_error_with(error::MAX_CLIENTS) {
            break;
        }
        assert!(client.call(&["GET", "a"]).await.is_null());
        served.push(client);
    }
    assert!(served.len() > 300, "{}", served.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_change_closes_no_client_but_client_kill_does() {
    for count in [1, 50] {
        let (upstream, proxy) = front(Kind::any()).await;
        upstream.command(&["ACL", "SETUSER", "app", "on", ">old", "~*", "+@all"]).await;
        let mut all = Vec::new();
        for number in 0..count {
            all.push(client_after(&proxy, &[&["AUTH", "app", "old"], &["SELECT", ["0", "3"][number % 2]]]).await);
        }
        upstream.command(&["ACL", "SETUSER", "app", ">new", "<old"]).await;
        join_all(all.iter_mut().enumerate().map(async |(number, client)| {
            let key = format!("list:{number}");
            for _ in 0..3 {
                client.send_raw(pipeline(&[&["MULTI"], &["RPUSH", &key, "a", "b"], &["EXEC"]])).await;
                assert!(!client.read_replies(3).await[2].is_error());
                assert_eq!(client.call(&["BLPOP", &key, "0"]).await.items().len(), 2);
                assert_eq!(client.call(&["EXISTS", &key]).await, Value::Integer(1));
            }
            assert_eq!(upstream.exists(&key).await, number % 2 == 0, "in its own database");
        }))
        .await;
        assert!(clients(&proxy, 1).await[0].call(&["AUTH", "app", "old"]).await.is_error_with("WRONGPASS"));
        upstream.kill_clients_of("app").await;
        all[0].send(&["GET", "a"]).await;
        all[0].expect_closed().await;
    }
}

#[tokio::test]
async fn client_can_auth_after_the_server_first_gets_a_password() {
    let (upstream, proxy) = front(Kind::any()).await;
    let mut client = client_after(&proxy, &[&["HELLO", "3"], &["SELECT", "2"], &["SET", "where", "2"]]).await;
    assert_eq!(upstream.command(&["CONFIG", "SET", "requirepass", "first"]).await, Value::ok());
    assert_eq!(client.call(&["AUTH", "first"]).await, Value::ok());
    assert_eq!(client.call(&["GET", "where"]).await, Value::bulk("2"));
}

#[tokio::test]
async fn proxy_probes_leave_no_entries_in_the_acl_log() {
    let (upstream, proxy) = front(Kind::any_with(Feature::HelloForAllUsers)).await;
    upstream.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+exists"]).await;
    let _client = client_after(&proxy, &[&["AUTH", "app", "secret"]]).await;
    // Wait for several of the proxy's probes of the upstream.
    let enough = upstream.calls("echo").await + 3;
    eventually(async || upstream.calls("echo").await >= enough, "the proxy's probes").await;
    assert_eq!(upstream.command(&["ACL", "LOG"]).await.items(), []);
}
