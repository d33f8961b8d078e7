//! A restricted login is restricted on both sides of the proxy, and the upstream's password outlasts its outage.

use std::time::Duration;

use support::resp::encode_command;
use support::{ByteClient, Feature, Kind, Proxy, Server, ServerOptions, Value, eventually, unique_key};

use super::anonymous::{UPSTREAM_PASSWORD, assert_locks, guarded, options, with_password};
use crate::common::texts::error;
use crate::common::{LONGEST_TTL, granted, start};

async fn call(client: &mut ByteClient, command: &str) -> Value {
    client.call(&command.split(' ').collect::<Vec<_>>()).await
}

async fn log_in(proxy: &Proxy, login: &str) -> ByteClient {
    let mut client = ByteClient::connect(proxy.address()).await;
    let reply = call(&mut client, login).await;
    assert!(!reply.is_error(), "{login}: {reply:?}");
    client
}

async fn assert_denied(client: &mut ByteClient, command: &str) {
    let reply = call(client, command).await;
    assert!(reply.is_error_with("NOPERM"), "{command}: {reply:?}");
}

/// Gives `server` a user whose password is its name.
async fn set_user(server: &Server, name: &str, rules: &str) {
    let command = format!("ACL SETUSER {name} on >{name} {rules}");
    assert_eq!(call(&mut server.connect().await, &command).await, Value::ok());
}

async fn in_front_of(upstream: &Server, sharing: bool) -> Proxy {
    let options = options().await.set("upstream", with_password(&upstream.address()));
    start(options.set("upstream_sharing", sharing).upstream_password(UPSTREAM_PASSWORD)).await
}

#[tokio::test]
async fn an_upstreams_user_gets_the_locks_that_it_may_write() {
    let upstream = guarded().await;
    set_user(&upstream, "reader", "~* +get").await;
    set_user(&upstream, "shop", "~shop:* +set +hello").await;

    for sharing in [false, true] {
        let (proxy, key) = (in_front_of(&upstream, sharing).await, unique_key("payroll"));
        let held = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        let own = format!("shop:{key}");

        for login in ["AUTH reader reader", "AUTH shop shop", "HELLO 3 AUTH shop shop"] {
            let mut client = log_in(&proxy, login).await;
            for command in [
                format!("RLOCK {key} 1000"),
                format!("RMLOCK 2 {own} {key} 1000"),
                format!("REXTEND {key} {} 1000", held.token),
                format!("RUNLOCK {key} {}", held.token),
                format!("RINSPECT {key}"),
            ] {
                assert_denied(&mut client, &command).await;
            }
        }

        let mut shop = log_in(&proxy, "AUTH shop shop").await;
        let lock = granted(&call(&mut shop, &format!("RMLOCK 2 {own} {own}2 {LONGEST_TTL}")).await);
        assert!(call(&mut shop, &format!("REXTEND {own} {} {LONGEST_TTL}", lock.token)).await.integer() > 0);
        assert!(!upstream.exists(&own).await, "a probe writes nothing");
    }
}

#[tokio::test]
async fn a_selector_that_reads_all_keys_gives_no_lock() {
    let upstream = Server::start(Kind::Redis, ServerOptions::default()).await;
    set_user(&upstream, "shop", "~shop:* +@all (~* +@read)").await;
    let proxy = start(options().await.set("upstream", upstream.address())).await;
    assert_denied(&mut log_in(&proxy, "AUTH shop shop").await, "RLOCK payroll 1000").await;
}

/// Returns clients that have logged in as `user` in each of the ways that are hard to follow.
async fn logged_in_awkwardly(proxy: &Proxy, user: &str) -> Vec<ByteClient> {
    let login = encode_command(&["AUTH", user, user]);
    let split = [1, 12, login.len() - 1].map(|at| (login[..at].to_vec(), login[at..].to_vec(), 1));
    let pipelined = ["PING", "RESET"].map(|first| (Vec::new(), [encode_command(&[first]), login.clone()].concat(), 2));

    let mut clients = Vec::new();
    for (first, rest, replies) in split.into_iter().chain(pipelined) {
        let mut client = ByteClient::connect(proxy.address()).await;
        client.send_raw(first).await;
        assert!(client.is_quiet_for(Duration::from_millis(50)).await);
        client.send_raw(rest).await;
        assert_eq!(client.read_replies(replies).await.last(), Some(&Value::ok()));
        clients.push(client);
    }
    clients
}

#[apply(simulated)]
async fn a_split_or_pipelined_login_gets_only_its_own_rights() {
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    set_user(&upstream, "shop", "~shop:* +@all").await;
    let proxy = start(options().await.set("upstream", upstream.address()).set("adopt", "payroll:*")).await;

    let mut clients = logged_in_awkwardly(&proxy, "shop").await;
    for client in &mut clients {
        assert!(call(client, "RLOCK payroll 1000").await.is_error_with(&error::no_permission("shop", "")));
        granted(&client.call(&["RLOCK", &unique_key("shop"), LONGEST_TTL]).await);
        assert_denied(client, "SET payroll:may me NX PX 1000").await;
    }
}

#[tokio::test]
async fn no_refused_or_unanswered_command_changes_the_rights() {
    let upstream = Server::start(Kind::any_with(Feature::ClientReply), ServerOptions::default()).await;
    set_user(&upstream, "shop", "~shop:* +@all").await;
    set_user(&upstream, "admin", "~* +@all").await;
    let proxy = start(options().await.set("upstream", upstream.address())).await;

    for pipeline in [
        "AUTH admin wrong; AUTH admin wrong",
        "AUTH admin wrong; SELECT 0",
        "CLIENT REPLY SKIP; AUTH admin wrong",
        "CLIENT REPLY SKIP; RESET; AUTH shop shop",
    ] {
        let mut client = log_in(&proxy, "AUTH shop shop").await;
        let commands = pipeline.split("; ").flat_map(|command| encode_command(&command.split(' ').collect::<Vec<_>>()));
        client.send_raw(commands.collect::<Vec<_>>()).await;
        client.send(&["ECHO", "end"]).await;
        while client.read_reply().await != Value::bulk("end") {}
        let reply = call(&mut client, "RLOCK payroll 1000").await;
        assert!(reply.is_error_with(&error::no_permission("shop", "")), "{pipeline}: {reply:?}");
    }
}

#[tokio::test]
async fn any_login_with_all_rights_locks_while_writes_are_paused() {
    let upstream = guarded().await;
    set_user(&upstream, "admin", "~* +@all").await;
    let proxy = in_front_of(&upstream, false).await;

    let clients = logged_in_awkwardly(&proxy, "admin").await;
    assert_eq!(upstream.command(&["CLIENT", "PAUSE", "60000", "WRITE"]).await, Value::ok());
    for mut client in clients {
        granted(&client.call(&["RLOCK", &unique_key("job"), LONGEST_TTL]).await);
    }
}

#[tokio::test]
async fn operators_commands_need_admin_on_the_upstream() {
    let upstream = guarded().await;
    set_user(&upstream, "application", "~* +@all -@admin").await;
    set_user(&upstream, "fast", "~* +@fast").await;
    let proxy = in_front_of(&upstream, false).await;
    assert_denied(&mut log_in(&proxy, "AUTH fast fast").await, "RLOCKS").await;

    let mut application = log_in(&proxy, "AUTH application application").await;
    assert_locks(&mut application).await;
    assert!(!call(&mut application, "RPRIMARIES").await.is_error());
    for command in ["RLOCKS", "RBREAK job 0123456789ab", "RPRIMARIES BEGIN NOW", "RPRIMARIES APPLY"] {
        assert_denied(&mut application, command).await;
    }
    assert!(!proxy.command(&["RLOCKS", "COUNT", "1"]).await.is_error());
}

#[tokio::test]
async fn an_operator_changes_only_what_it_may_write() {
    let upstream = guarded().await;
    set_user(&upstream, "monitor", "+ping +info +slowlog +lastsave").await;
    set_user(&upstream, "shop", "~shop:* +set +@admin").await;
    set_user(&upstream, "oncall", "~* +set +@admin").await;
    let proxy = in_front_of(&upstream, false).await;

    for (user, may_break_own, may_do_all) in [("monitor", false, false), ("shop", true, false), ("oncall", true, true)]
    {
        let mut client = log_in(&proxy, &format!("AUTH {user} {user}")).await;
        for (command, is_allowed) in [
            ("RLOCKS COUNT 1", true),
            ("RBREAK shop:job 0123456789ab", may_break_own),
            ("RBREAK payroll 0123456789ab", may_do_all),
            ("RPRIMARIES APPLY", may_do_all),
        ] {
            let reply = call(&mut client, command).await;
            assert_eq!(!reply.is_error_with("NOPERM"), is_allowed, "{user}, {command}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn a_restricted_users_pool_keeps_its_lock_while_the_upstream_stalls() {
    for is_frozen in [false, true] {
        let mut upstream = guarded().await;
        set_user(&upstream, "shop", "~shop:* +set +echo").await;
        let (proxy, key) = (in_front_of(&upstream, false).await, format!("shop:{}", unique_key("job")));
        let lock = granted(&log_in(&proxy, "AUTH shop shop").await.call(&["RLOCK", &key, LONGEST_TTL]).await);
        let mut other = log_in(&proxy, "AUTH shop shop").await;
        let mut stranger = ByteClient::connect(proxy.address()).await;
        assert!(call(&mut stranger, "AUTH shop wrong").await.is_error());
        if is_frozen {
            upstream.pause();
        } else {
            assert_eq!(upstream.command(&["CLIENT", "PAUSE", "60000", "WRITE"]).await, Value::ok());
        }

        let extend = format!("REXTEND {key} {} {LONGEST_TTL}", lock.token);
        assert!(call(&mut stranger, &extend).await.is_error());
        assert!(matches!(call(&mut other, &extend).await, Value::Integer(1..)), "{is_frozen}");
        assert!(call(&mut other, "RLOCK payroll 1000").await.is_error_with("UPSTREAMDOWN"));
        assert_eq!(other.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}

#[tokio::test]
async fn permissions_follow_the_user_and_its_acl() {
    let upstream = guarded().await;
    set_user(&upstream, "reader", "~* +get").await;
    set_user(&upstream, "writer", "~* +set").await;
    let proxy = in_front_of(&upstream, false).await;

    let mut client = proxy.connect().await;
    assert_locks(&mut client).await;
    client.send_raw("AUTH reader reader\r\nAUTH default wrong\r\nRLOCK job 1000\r\n").await;
    assert!(client.read_replies(3).await[2].is_error_with("NOPERM"));

    assert_eq!(call(&mut client, "AUTH writer writer").await, Value::ok());
    assert_locks(&mut client).await;
    set_user(&upstream, "writer", "-set").await;
    let is_denied = async || call(&mut client, "RINSPECT job").await.is_error_with("NOPERM");
    eventually(is_denied, "the new ACL to apply").await;
}

#[tokio::test]
async fn an_unrestricted_login_is_not_probed_for_each_lock() {
    let upstream = guarded().await;
    let proxy = in_front_of(&upstream, false).await;
    let mut client = proxy.connect().await;
    assert_locks(&mut client).await;

    let probes = upstream.calls("echo").await;
    for _ in 0..50 {
        assert_locks(&mut client).await;
    }
    assert!(upstream.calls("echo").await - probes < 5);
}

#[tokio::test]
async fn a_user_with_all_rights_locks_while_the_upstream_takes_no_writes() {
    let (master, mut upstream) = (guarded().await, guarded().await);
    let proxy = start(options().await.set("upstream", upstream.address()).upstream_password(UPSTREAM_PASSWORD)).await;
    upstream.config_set("masterauth", UPSTREAM_PASSWORD).await;
    upstream.replicate(&master).await;

    assert_locks(&mut proxy.connect().await).await;
    assert_eq!(upstream.calls("set").await, 0);
}

#[tokio::test]
async fn a_full_upstream_refuses_no_lock() {
    let mut upstream = Server::start(Kind::any_with(support::Feature::MaxmemoryPolicy), ServerOptions::default()).await;
    set_user(&upstream, "shop", "~shop:* +set").await;
    let proxy = start(options().await.set("upstream", upstream.address())).await;
    upstream.config_set("maxmemory", "1").await;

    let mut shop = log_in(&proxy, "AUTH shop shop").await;
    granted(&call(&mut shop, &format!("RLOCK shop:{} 1000", unique_key("job"))).await);
    assert_denied(&mut shop, "RLOCK payroll 1000").await;
}

#[tokio::test]
async fn the_password_in_upstream_keeps_locks_in_an_outage() {
    for (sharing, is_frozen) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut upstream = guarded().await;
        let (proxy, key) = (in_front_of(&upstream, sharing).await, unique_key("job"));
        let lock = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        if is_frozen {
            upstream.pause();
        } else {
            upstream.kill();
        }

        for login in ["AUTH secret", "AUTH default secret", "HELLO 3 AUTH default secret SETNAME holder"] {
            let mut client = log_in(&proxy, login).await;
            assert_eq!(call(&mut client, "CLIENT SETNAME holder").await, Value::ok());
            let reply = call(&mut client, &format!("REXTEND {key} {} {LONGEST_TTL}", lock.token)).await;
            assert!(matches!(reply, Value::Integer(1..)), "{login}, {sharing}, {is_frozen}: {reply:?}");
        }

        let mut client = log_in(&proxy, "AUTH secret").await;
        assert!(call(&mut client, "RPRIMARIES BEGIN NOW").await.is_error_with("UPSTREAMDOWN"));
        if is_frozen {
            upstream.resume();
        } else {
            upstream.restart().await;
        }
        assert_eq!(call(&mut client, "SET customer private").await, Value::ok(), "the login is sent later");
    }
}

#[tokio::test]
async fn no_other_login_takes_locks_in_an_outage() {
    let mut upstream = guarded().await;
    set_user(&upstream, "monitor", "~* +@read +@connection +info +role").await;
    let restricted = options().await.set("upstream", format!("redis://monitor:monitor@{}", upstream.address()));
    let proxies = [in_front_of(&upstream, false).await, start(restricted.upstream_password(UPSTREAM_PASSWORD)).await];
    upstream.kill();

    for proxy in &proxies {
        for login in ["", "AUTH wrong\r\n", "AUTH monitor monitor\r\n", "AUTH monitor secret\r\n"] {
            let mut client = ByteClient::connect(proxy.address()).await;
            client.send_raw(format!("{login}RLOCK job 1000\r\n")).await;
            let reply = client.try_read_reply().await;
            assert!(reply.as_ref().map_or(true, Value::is_error), "{login}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn a_user_of_the_proxy_needs_the_right_to_relay() {
    let upstream = guarded().await;
    assert_eq!(upstream.command(&["SET", "customer", "private"]).await, Value::ok());
    let users = "[{name: default, password: own, relay: true}, \
                 {name: worker, password: worker, lock: ['*'], inspect: ['*'], break: ['*'], admin: true}]";
    let options = options().await.set("upstream", with_password(&upstream.address())).set("adopt", "adopted:*");
    let proxy = start(options.set("users", users).known_password("own")).await;
    assert_eq!(proxy.command(&["GET", "customer"]).await, Value::bulk("private"));

    let mut worker = log_in(&proxy, "HELLO 3 AUTH worker worker").await;
    for command in
        ["GET customer", "CONFIG GET requirepass", "FLUSHALL", "MONITOR", "EVAL return 0", "CLIENT KILL ID 1"]
    {
        assert_denied(&mut worker, command).await;
    }
    let adopted = format!("SET adopted:{} me NX PX 1000", unique_key("job"));
    for command in ["PING", "SELECT 0", "CLIENT SETNAME worker", "INFO redlock", &adopted, "SCRIPT LOAD return"] {
        assert!(!call(&mut worker, command).await.is_error(), "{command}");
    }
    assert_locks(&mut worker).await;

    // Without an expiry, a lock lives on the upstream.
    let (upstream_lock, lock) = (format!("adopted:{}", unique_key("job")), format!("adopted:{}", unique_key("job")));
    assert!(worker.call(&["SETNX", &upstream_lock, "me"]).await.is_error_with("NOPERM"));
    assert_eq!(upstream.command(&["SETNX", &upstream_lock, "me"]).await, Value::Integer(1));
    let reply = worker.call(&["EVAL", "return redis.call('get', 'customer')", "1", &upstream_lock]).await;
    assert!(reply.is_error_with("NOPERM"), "{reply:?}");

    let release = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end
        redis.call('del', KEYS[2]) redis.call('lpush', KEYS[2], 1) redis.call('pexpire', KEYS[2], 60000)
        return redis.call('del', KEYS[1])";
    assert_eq!(worker.call(&["SET", &lock, "me", "NX", "PX", "30000"]).await, Value::ok());
    assert_eq!(worker.call(&["EVAL", release, "2", &lock, "customer", "me"]).await, Value::Integer(1));
    // This runs on the upstream after any write of the release.
    assert_eq!(worker.call(&["DEL", &upstream_lock]).await, Value::Integer(1));
    assert_eq!(upstream.command(&["GET", "customer"]).await, Value::bulk("private"));
}
