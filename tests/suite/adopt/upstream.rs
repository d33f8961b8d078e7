//! Without shadows, adopted locks outlive the upstream, however it fails.

use std::time::Duration;

use support::{Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually, shared};
use tokio::process::Command;

use super::{RELEASE, adopting, lock};
use crate::common::{PROXY, start};

async fn options(upstream: &Server) -> ProxyOptions {
    adopting(shared(Kind::any(), 3).await.addresses(), upstream).set("adopt_shadows", false)
}

#[apply(simulated)]
async fn a_database_can_be_selected_without_the_upstream() {
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let proxy = start(options(&upstream).await).await;
    upstream.kill();
    let mut clients = [proxy.connect().await, proxy.connect().await];
    for (client, database) in clients.iter_mut().zip(["3", "9999"]) {
        assert_eq!(client.call(&["SELECT", database]).await, Value::ok());
    }
    assert_eq!(clients[0].call(&["SET", &lock(), "me", "NX", "PX", "50000"]).await, Value::ok());
    upstream.restart().await;
    assert_eq!(clients[0].call(&["SET", "data", "1"]).await, Value::ok());
    assert!(clients[1].call(&["SET", "data", "1"]).await.is_error_with("UPSTREAMDOWN"));
    let mut direct = upstream.connect().await;
    assert!(direct.call(&["GET", "data"]).await.is_null());
    direct.call(&["SELECT", "3"]).await;
    assert_eq!(direct.call(&["GET", "data"]).await, Value::bulk("1"));
}

#[apply(simulated)]
async fn a_hang_holds_back_no_renewal_and_a_stall_fails_no_command() {
    let check = async |sharing: bool| {
        let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
        let proxy = start(options(&upstream).await.set("upstream_sharing", sharing).set("upstream_down", "ping")).await;
        let (mut holder, mut bystander, key) = (proxy.connect().await, proxy.connect().await, lock());
        for command in [&["SELECT", "3"][..], &["SET", "data", "1"], &["SET", &key, "me", "NX", "PX", "50000"]] {
            assert_eq!(holder.call(command).await, Value::ok());
        }
        for hangs in [false, true] {
            // A shared connection is given up after a stall, and none can be opened during a hang.
            assert!(bystander.call(&["GET", "data"]).await.is_null());
            upstream.pause();
            bystander.send(&["GET", "data"]).await;
            for command in [&["GET", "data"][..], &["GET", "data"], &["PEXPIRE", &key, "50000"]] {
                holder.send(command).await;
            }
            assert!(holder.is_quiet_for(Duration::from_secs(2)).await);
            if !hangs {
                upstream.resume();
            }
            for reply in holder.read_replies(2).await {
                assert_eq!(reply.is_error_with("UPSTREAMDOWN"), hangs, "{reply:?}");
            }
            assert_eq!(holder.read_reply().await, Value::Integer(1));
            if hangs {
                assert!(holder.call(&["GET", "data"]).await.is_error_with("UPSTREAMDOWN"));
                upstream.resume();
            }
            assert_eq!(bystander.read_reply().await, Value::NullBulk, "sharing: {sharing}, hangs: {hangs}");
        }
        eventually(async || holder.call(&["GET", "data"]).await == Value::bulk("1"), "the upstream to be used again")
            .await;
    };
    tokio::join!(check(false), check(true));
}

/// A write that a release has overtaken could arrive after those of the next holder.
#[apply(simulated)]
async fn by_default_only_ping_is_answered_for_a_hung_upstream() {
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let (proxy, key) = (start(options(&upstream).await).await, lock());
    let (mut writer, mut pinger, mut watcher) = tokio::join!(proxy.connect(), proxy.connect(), proxy.connect());
    for client in [&mut writer, &mut pinger, &mut watcher] {
        assert_eq!(client.call(&["SET", &key, "me", "PX", "50000"]).await, Value::ok());
        assert_eq!(client.call(&["SET", "data", "0"]).await, Value::ok());
    }

    assert_eq!(watcher.call(&["WATCH", "data"]).await, Value::ok());

    upstream.pause();
    watcher.send(&["PING"]).await;
    for command in [&["SET", "data", "1"][..], &["PING"], &["EVAL", RELEASE, "1", &key, "me"]] {
        writer.send(command).await;
    }
    assert_eq!(pinger.call(&["PING"]).await, Value::simple("PONG"));
    assert!(writer.is_quiet_for(Duration::from_secs(1)).await);
    assert_eq!(pinger.call(&["PEXPIRE", &key, "50000"]).await, Value::Integer(1));

    upstream.resume();
    assert_eq!(watcher.read_reply().await, Value::simple("PONG"));
    for expected in [Value::ok(), Value::simple("PONG"), Value::Integer(1)] {
        assert_eq!(writer.read_reply().await, expected);
    }
}

#[tokio::test]
async fn the_remedy_for_an_upstream_that_checks_passwords_is_named() {
    const REMEDY: &str = "set `auth.password` or `users`";
    let with_password = ServerOptions { password: Some("secret".into()), ..ServerOptions::default() };
    let upstream = Server::start(Kind::any(), with_password).await;
    let primary = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = adopting([primary.address()], &upstream).set("adopt_shadows", false);
    Proxy::start(PROXY, options).await.wait_for_log(REMEDY).await;
    for (setting, is_named) in [("upstream_down=ping", true), ("auth.password=secret", false)] {
        let arguments =
            ["check", "--primary=127.0.0.1:1", "--upstream=127.0.0.1:2", "--set=adopt=lock:*", "--set", setting];
        let output = Command::new(PROXY).args(arguments).output().await.expect("it starts");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains(REMEDY), is_named, "{output:?}");
    }
}
