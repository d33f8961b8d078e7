//! Dragonfly as the upstream, in the cases where it replies differently from Redis. The server is a scripted mock.

use support::servers::shared;
use support::{Action, Kind, Proxy, ScriptedDragonfly, Value, eventually, redis_cli, unique_key};

use super::{LONG, PROXY, granted, options, pipeline, proxy_before, voting};
use crate::common::{ended, scripted};

async fn front() -> (ScriptedDragonfly, Proxy) {
    let upstream = ScriptedDragonfly::start();
    let proxy = proxy_before(Kind::any(), &upstream.address()).await;
    voting(&proxy, shared(Kind::any(), 3).await).await;
    (upstream, proxy)
}

#[tokio::test]
async fn redis_cli_has_help_for_the_servers_and_for_lock_commands() {
    let (upstream, proxy) = front().await;
    for (command, expected) in [
        ("get", "value of a key"),
        ("zadd", "score member"),
        ("rlock", "key arg ...options..."),
        ("runlock", "key arg"),
        ("rmlock", "arg arg arg ...options..."),
        ("rprimaries", "RPRIMARIES"),
    ] {
        let output = redis_cli(proxy.port(), &["help", command]).await;
        let help = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(help.contains(expected), "{command}: {help}");
    }
    let asked = upstream.commands_named("COMMAND");
    assert!(asked.iter().any(|command| command.argument(1).eq_ignore_ascii_case("docs")), "{asked:?}");
}

#[tokio::test]
async fn a_hello_without_a_version_goes_back_to_resp2() {
    let (_upstream, proxy) = front().await;
    let job = unique_key("job");
    granted(&proxy.command(&["RLOCK", &job, LONG]).await);
    let refused = ["RLOCK", &job, LONG];
    let mut client = proxy.connect().await;
    client.call(&["HELLO", "3"]).await;
    assert_eq!(client.call(&refused).await, Value::Null);
    client.call(&["HELLO"]).await;
    let in_resp2 = client.call(&refused).await;
    assert!(matches!(in_resp2, Value::NullArray | Value::NullBulk), "{in_resp2:?}");
    // Inside a transaction, HELLO takes effect at EXEC.
    client.call(&["HELLO", "3"]).await;
    client.send_raw(pipeline(&[&["MULTI"], &["HELLO"], &["EXEC"]])).await;
    client.read_replies(3).await;
    assert_eq!(client.call(&refused).await, in_resp2);
}

#[tokio::test]
async fn writes_after_a_refused_client_reply_run_before_close() {
    let (upstream, proxy) = front().await;
    for mode in ["OFF", "SKIP"] {
        let (half_closed, closed) = (unique_key("data"), unique_key("data"));
        let mut client = proxy.connect().await;
        client.send_raw(pipeline(&[&["CLIENT", "REPLY", mode], &["SET", &half_closed, "v"]])).await;
        client.shutdown_write().await;
        let replies = client.read_replies(2).await;
        assert!(replies[0].is_error_with("ERR Unknown subcommand") && replies[1] == Value::ok(), "{replies:?}");
        client.expect_eof().await;
        assert_eq!(upstream.get(&half_closed).as_deref(), Some("v"), "{mode}");

        let mut client = proxy.connect().await;
        client.send_raw(pipeline(&[&["CLIENT", "REPLY", mode], &["SET", &closed, "v"]])).await;
        drop(client);
        eventually(async || upstream.get(&closed).is_some(), "a write whose client has closed").await;
    }
}

#[tokio::test]
async fn writes_after_exec_with_client_reply_run_before_disconnect() {
    let (upstream, proxy) = front().await;
    let key = unique_key("data");
    let mut client = proxy.connect().await;
    let commands: [&[&str]; 4] = [&["MULTI"], &["CLIENT", "REPLY", "OFF"], &["EXEC"], &["SET", &key, "v"]];
    client.send_raw(pipeline(&commands)).await;
    client.shutdown_write().await;
    let replies = client.read_replies(4).await;
    assert!(replies[2].items()[0].is_error_with("ERR Unknown subcommand") && replies[3] == Value::ok(), "{replies:?}");
    client.expect_eof().await;
    assert_eq!(upstream.get(&key).as_deref(), Some("v"));
}

#[tokio::test]
async fn lock_commands_are_answered_after_a_refused_client_reply() {
    let (_upstream, proxy) = front().await;
    let mut client = proxy.connect().await;
    for mode in ["OFF", "SKIP"] {
        let job = unique_key("job");
        client.send_raw(pipeline(&[&["CLIENT", "REPLY", mode], &["RLOCK", &job, LONG], &["PING"]])).await;
        let replies = client.read_replies(3).await;
        assert!(replies[0].is_error_with("ERR Unknown subcommand"), "{replies:?}");
        granted(&replies[1]);
        assert_eq!(replies[2], Value::simple("PONG"));
    }
    client.send_raw(pipeline(&[&["MULTI"], &["CLIENT", "REPLY", "OFF"], &["SET", "k", "v"], &["EXEC"]])).await;
    client.read_replies(4).await;
    granted(&client.call(&["RLOCK", &unique_key("job"), LONG]).await);
}

#[tokio::test]
async fn select_in_a_script_does_not_leak_to_sharing_clients() {
    let upstream = ScriptedDragonfly::start();
    let options = options(shared(Kind::any(), 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.set("upstream_sharing", true)).await;
    let mut clients = [proxy.connect().await, proxy.connect().await];
    for client in &mut clients {
        assert_eq!(client.call(&["SELECT", "2"]).await, Value::ok());
        assert_eq!(client.call(&["EVAL", "redis.call('select', ARGV[1])", "0", "5"]).await, Value::bulk("2"));
    }
}

#[tokio::test]
async fn shutdown_without_unblock_closes_blocked_clients_and_warns() {
    let upstream = ScriptedDragonfly::start();
    let options = options(shared(Kind::any(), 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.set("shutdown_grace_ms", 6_000)).await;
    let mut client = proxy.connect().await;
    client.send(&["BLPOP", "jobs", "0"]).await;
    eventually(async || !upstream.commands_named("BLPOP").is_empty(), "it to block").await;
    proxy.terminate();
    client.expect_eof().await;
    proxy.wait_for_log("the upstream refuses CLIENT UNBLOCK").await;
    ended(&proxy).await;
}

#[tokio::test]
async fn noperm_error_is_logged_with_the_command_name() {
    let nodes = ["SELECT", "SET", "DEL", "INFO"].map(|command| {
        let node = scripted();
        node.on(command, Action::error("NOPERM app has no ACL permissions"));
        (node, command)
    });
    let upstream = format!("redis://{}/2", nodes[0].0.address());
    let proxy = Proxy::start(PROXY, options(nodes[1..].iter().map(|(node, _)| node.address()), &upstream)).await;
    for (_, command) in &nodes {
        proxy.wait_for_log(&format!("has no ACL permissions (refused: '{}')", command.to_lowercase())).await;
    }
}
