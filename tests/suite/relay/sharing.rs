//! `upstream_sharing`: plain commands of many clients are multiplexed over a few connections, transparently to the
//! clients.

use std::time::Duration;
use tokio::time::Instant;

use futures_util::future::join_all;
use redlock_proxy::limits::{MOVE_TIMEOUT, SHARED_PROBE_REQUESTS};
use support::resp::encode_command;
use support::servers::{kill_other_clients, shared};
use support::{
    ByteClient, Direction, Fault, Feature, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, unique_key,
};

use super::{PROXY, options, pipeline};
use crate::common::texts::error;

/// Starts an upstream and a proxy with `upstream_sharing` enabled.
pub(super) async fn front(kind: Kind) -> (Server, Proxy) {
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("upstream_sharing", true);
    // With `auto`, a connection of its own asks the upstream for its run ID now and then, which MONITOR shows.
    let proxy = Proxy::start(PROXY, options.set("refill", "on")).await;
    (upstream, proxy)
}

/// Returns the number of connections to the upstream, excluding the one used for this query.
pub(super) async fn connections(upstream: &Server) -> usize {
    let clients: usize = upstream.info("connected_clients").await.expect("a field").parse().expect("a number");
    clients - 1
}

pub(super) async fn clients(proxy: &Proxy, count: usize) -> Vec<ByteClient> {
    join_all((0..count).map(|_| proxy.connect())).await
}

#[apply(simulated)]
async fn many_clients_need_few_connections() {
    for kind in Kind::all() {
        let (upstream, proxy) = front(*kind).await;
        let mut clients = clients(&proxy, 300).await;
        let work = clients.iter_mut().enumerate().map(async |(number, client)| {
            for turn in 0..20 {
                let (key, value) = (format!("key:{number}"), format!("{number}:{turn}"));
                assert_eq!(client.call(&["SET", &key, &value]).await, Value::Simple("OK".into()));
                assert_eq!(client.call(&["GET", &key]).await, Value::bulk(&value));
            }
        });
        join_all(work).await;
        let count = connections(&upstream).await;
        assert!(count <= 8, "{count} connections for 300 clients");
    }
}

/// Many clients that connect concurrently, with the differing handshakes that client libraries send, must end up
/// sharing a few upstream connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_with_handshakes_need_few_connections() {
    for &kind in Kind::all() {
        let upstream = Server::start(kind, ServerOptions { max_clients: Some(50), ..ServerOptions::default() }).await;
        let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("upstream_sharing", true);
        let proxy = Proxy::start(PROXY, options).await;
        let greetings: [&[&[&str]]; 3] = [
            &[&["HELLO", "3"], &["CLIENT", "SETINFO", "LIB-NAME", "a"], &["SELECT", "1"]],
            &[&["CLIENT", "SETNAME", "worker"]],
            &[&["SELECT", "2"], &["CLIENT", "SETINFO", "LIB-NAME", "b"]],
        ];
        let clients = clients(&proxy, 300).await.into_iter().zip(greetings.iter().cycle());
        let work = clients.enumerate().map(async |(number, (mut client, greeting))| {
            for command in *greeting {
                // Not every server supports SETINFO.
                let reply = client.call(command).await;
                assert!(!reply.is_error_with("ERR max") && !reply.is_error_with("UPSTREAMDOWN"), "{reply:?}");
            }
            let (key, value) = (format!("key:{number}"), number.to_string());
            assert_eq!(client.call(&["SET", &key, &value]).await, Value::Simple("OK".into()));
            assert_eq!(client.call(&["GET", &key]).await, Value::bulk(&value));
            assert_eq!(client.call(&["QUIT"]).await, Value::Simple("OK".into()));
            client.expect_eof().await;
        });
        join_all(work).await;
        if let Some(rejected) = upstream.info("rejected_connections").await {
            assert_eq!(rejected, "0");
        }
    }
}

#[apply(simulated)]
async fn client_has_its_own_connection_only_while_it_has_state() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("upstream_sharing", true);
    // Probes open connections of their own. Those at startup send two ECHOs; the third is a keep-alive a second later.
    let proxy = Proxy::start(PROXY, options.set("probe_interval_ms", 60_000)).await;
    eventually(async || upstream.calls("echo").await >= 3, "the probes at startup to end").await;
    let (mut one, mut other) = (proxy.connect().await, proxy.connect().await);
    for client in [&mut one, &mut other] {
        client.call(&["SET", "counter", "1"]).await;
    }
    let before = connections(&upstream).await;
    one.call(&["MULTI"]).await;
    one.call(&["INCR", "counter"]).await;
    assert_eq!(other.call(&["GET", "counter"]).await, Value::bulk("1"), "it is not in the transaction");
    assert_eq!(connections(&upstream).await, before + 1);
    one.call(&["EXEC"]).await;
    assert_eq!(other.call(&["GET", "counter"]).await, Value::bulk("2"));
    // The dedicated connection is closed even if the client sends nothing more.
    eventually(async || connections(&upstream).await == before, "it to share again").await;
    assert_eq!(one.call(&["GET", "counter"]).await, Value::bulk("2"));
}

/// For a command that the proxy does not know, such as a newer or renamed one, it asks the upstream whether the command
/// can block a shared connection.
#[tokio::test]
async fn unknown_commands_are_classified_by_asking_the_upstream() {
    for kind in Kind::all_with(Feature::CommandIntrospection) {
        // Names missing from the proxy's table, one of them with a known module's prefix, and a blocking module
        // command.
        let renamed = [["GET", "FETCH"], ["BLPOP", "TAKE"], ["BRPOP", "JSON.TAKE"], ["BZPOPMIN", "TS.READ"]];
        let arguments = renamed.iter().flat_map(|[old, new]| ["--rename-command", old, new]);
        let arguments = arguments.map(str::to_owned).collect();
        let upstream = Server::start(kind, ServerOptions { arguments, ..ServerOptions::default() }).await;
        let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("upstream_sharing", true);
        let proxy = Proxy::start(PROXY, options).await;
        let mut clients = clients(&proxy, 50).await;
        for client in &mut clients {
            assert!(client.call(&["FETCH", "a"]).await.is_null());
        }
        let count = connections(&upstream).await;
        assert!(count <= 8, "{count} connections for 50 clients");
        let (push, add) = (&["RPUSH", "jobs", "job"][..], &["ZADD", "jobs", "1", "job"][..]);
        for (blocking, wake) in [("TAKE", push), ("JSON.TAKE", push), ("TS.READ", add)] {
            let mut waiting = clients.remove(0);
            waiting.send(&[blocking, "jobs", "0"]).await;
            eventually(async || upstream.info("blocked_clients").await.as_deref() == Some("1"), "it to block").await;
            for other in &mut clients {
                assert!(other.call(&["FETCH", "a"]).await.is_null(), "no client waits behind {blocking}");
            }
            upstream.command(wake).await;
            assert_eq!(waiting.read_reply().await.items()[1], Value::bulk("job"));
        }
    }
}

#[tokio::test]
async fn database_and_user_follow_a_client_across_connections() {
    let (upstream, proxy) = front(Kind::any_with(Feature::DatabaseKeptByAuth)).await;
    let (mut one, mut other) = (proxy.connect().await, proxy.connect().await);
    one.call(&["SET", "where", "0"]).await;
    other.call(&["SELECT", "3"]).await;
    other.call(&["SET", "where", "3"]).await;
    for _ in 0..3 {
        assert_eq!(one.call(&["GET", "where"]).await, Value::bulk("0"));
        assert_eq!(other.call(&["GET", "where"]).await, Value::bulk("3"));
        // Moves to a dedicated connection and back.
        other.call(&["MULTI"]).await;
        other.call(&["GET", "where"]).await;
        assert_eq!(other.call(&["EXEC"]).await, Value::Array(vec![Value::bulk("3")]));
    }
    // Selecting a nonexistent database changes nothing.
    assert!(matches!(other.call(&["SELECT", "999999"]).await, Value::Error(_)));
    assert_eq!(other.call(&["GET", "where"]).await, Value::bulk("3"));
    // Neither does a SELECT in a discarded transaction.
    one.call(&["MULTI"]).await;
    one.call(&["SELECT", "3"]).await;
    one.call(&["DISCARD"]).await;
    assert_eq!(one.call(&["GET", "where"]).await, Value::bulk("0"));

    upstream.command(&["ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection"]).await;
    other.call(&["AUTH", "reader", "secret"]).await;
    for _ in 0..3 {
        assert!(other.call(&["SET", "where", "4"]).await.is_error_with("NOPERM "));
        assert_eq!(one.call(&["SET", "where", "0"]).await, Value::Simple("OK".into()));
    }
    assert!(other.call(&["AUTH", "reader", "wrong"]).await.is_error_with("WRONGPASS "));
    assert_eq!(other.call(&["GET", "where"]).await, Value::bulk("3"));
}

/// A client pipelines two AUTH commands, and must end up as the user that was accepted. The first is forwarded before
/// all its bytes have arrived, and is rejected while the second is in flight.
#[tokio::test]
async fn pipelined_auths_leave_the_client_as_the_accepted_user() {
    let (upstream, proxy) = front(Kind::any()).await;
    upstream.command(&["ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection"]).await;
    let (wrong, right) = (pipeline(&[&["AUTH", "reader", "wrong"]]), pipeline(&[&["AUTH", "reader", "secret"]]));
    for cut in 1..wrong.len() {
        let mut client = proxy.connect().await;
        client.send_raw(&wrong[..cut]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        client.send_raw([&wrong[cut..], &right].concat()).await;
        let replies = client.read_replies(2).await;
        assert!(replies[0].is_error_with("WRONGPASS ") && replies[1] == Value::Simple("OK".into()), "{replies:?}");
        assert!(client.call(&["SET", "a", "1"]).await.is_error_with("NOPERM "), "{cut}");
    }
}

#[tokio::test]
async fn a_clients_commands_run_in_order_across_connections() {
    let (_upstream, proxy) = front(Kind::any()).await;
    let key = unique_key("order");
    let mut client = proxy.connect().await;
    let mut commands: Vec<Vec<&str>> = Vec::new();
    for turn in 0..200 {
        commands.push(vec!["APPEND", &key, "a"]);
        if turn % 3 == 0 {
            commands.extend([vec!["MULTI"], vec!["APPEND", &key, "b"], vec!["EXEC"]]);
        }
    }
    commands.push(vec!["GET", &key]);
    let commands: Vec<&[&str]> = commands.iter().map(Vec::as_slice).collect();
    client.send_raw(pipeline(&commands)).await;
    let replies = client.read_replies(commands.len()).await;
    let expected: String = (0..200).map(|turn| if turn % 3 == 0 { "ab" } else { "a" }).collect();
    assert_eq!(replies.last(), Some(&Value::bulk(&expected)));
}

#[apply(simulated)]
async fn large_values_and_slow_readers_block_no_other_client() {
    let (_upstream, proxy) = front(Kind::any()).await;
    let large = "x".repeat(8 * 1024 * 1024);
    let (mut slow, mut quick) = (proxy.connect().await, proxy.connect().await);
    quick.call(&["SET", "small", "1"]).await;
    assert_eq!(slow.call(&["SET", "large", &large]).await, Value::Simple("OK".into()));
    slow.send(&["GET", "large"]).await;
    for _ in 0..100 {
        assert_eq!(quick.call(&["GET", "small"]).await, Value::bulk("1"));
    }
    assert_eq!(slow.read_reply().await, Value::bulk(&large));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streaming_client_gets_a_dedicated_connection() {
    let (upstream, proxy) = front(Kind::any_with(Feature::ClientListCommands)).await;
    let (mut busy, mut other) = (proxy.connect().await, proxy.connect().await);
    for client in [&mut busy, &mut other] {
        client.call(&["SET", "counter", "0"]).await;
    }
    // Excludes the proxy's probe connections, which come and go.
    let at_work = async || {
        let list = upstream.command(&["CLIENT", "LIST"]).await.text();
        list.split_whitespace().filter(|field| ["cmd=set", "cmd=incr"].contains(field)).count()
    };
    let before = at_work().await;
    let work = pipeline(&vec![["INCR", "counter"].as_slice(); 10_000]);
    busy.send_raw(work).await;
    let replies = busy.read_replies(10_000).await;
    assert!((1..).zip(&replies).all(|(number, reply)| *reply == Value::Integer(number)), "in their order");
    assert_eq!(at_work().await, before + 1);
    assert_eq!(other.call(&["GET", "counter"]).await, Value::bulk("10000"));
}

#[apply(simulated)]
async fn lost_connection_closes_only_clients_with_pending_replies() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let options = options(shared(kind, 3).await.addresses(), &relay.address()).set("upstream_sharing", true);
    let proxy = Proxy::start(PROXY, options).await;
    let mut clients = clients(&proxy, 6).await;
    for client in &mut clients {
        client.call(&["SET", "a", "1"]).await;
    }
    // Hold the replies instead of dropping them: the proxy may reconnect before the relay is healed.
    relay.set(Direction::ToClient, Fault::Hold);
    clients[0].send(&["INCR", "arrived"]).await;
    eventually(async || upstream.exists("arrived").await, "the request to be carried out").await;
    relay.reset();
    relay.heal();
    clients.remove(0).expect_closed().await;
    for client in &mut clients {
        assert_eq!(client.call(&["GET", "a"]).await, Value::bulk("1"));
    }
}

#[apply(simulated)]
async fn others_do_not_queue_behind_a_long_pipeline() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let relay = Relay::start(upstream.address());
    let options = options(shared(kind, 3).await.addresses(), &relay.address()).set("upstream_sharing", true);
    let proxy = Proxy::start(PROXY, options).await;
    let (mut long, mut other) = (proxy.connect().await, proxy.connect().await);
    for client in [&mut long, &mut other] {
        client.call(&["SET", "a", "1"]).await;
    }

    relay.set(Direction::ToClient, Fault::Hold);
    long.send_raw(encode_command(&["INCR", "count"]).repeat(300)).await;
    let count = async || upstream.get("count").await.map_or(0, |count| count.parse().expect("a number"));
    eventually(async || count().await >= SHARED_PROBE_REQUESTS, "the pipeline to begin").await;
    other.send(&["SET", "arrived", "1"]).await;
    eventually(async || upstream.exists("arrived").await, "the other request to be carried out").await;
    assert_eq!(count().await, SHARED_PROBE_REQUESTS);

    relay.heal();
    assert_eq!(long.read_replies(300).await, (1..=300).map(Value::Integer).collect::<Vec<_>>());
}

/// The proxy must not reuse a pooled upstream connection that the server has closed. Servers close connections that
/// have been idle for too long, and those of a deleted user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_closed_while_idle_is_not_reused() {
    let (upstream, proxy) = front(Kind::any()).await;
    let mut clients = clients(&proxy, 3).await;
    let mut control = ByteClient::connect(upstream.address()).await;
    let mut ended = 0;
    for _ in 0..100 {
        for client in &mut clients {
            client.send(&["EXISTS", "a"]).await;
            if let Ok(reply) = client.try_read_reply().await {
                assert_eq!(reply, Value::Integer(0));
            } else {
                *client = proxy.connect().await;
                ended += 1;
            }
        }
        kill_other_clients(&mut control).await;
    }
    // A command that races with the close is lost, as it would be without a proxy.
    assert!(ended <= 10, "{ended} of 300 commands were sent on a dead connection");
}

/// One client's malformed request must not disconnect the clients that share its upstream connection. Some servers
/// close the connection on input that others tolerate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_request_closes_no_other_client() {
    for kind in Kind::all() {
        let (_upstream, proxy) = front(*kind).await;
        let mut other = proxy.connect().await;
        for malformed in ["*2\r\n$3\r\nGET\r\n$1\r\naXY", "*1\r\n$4\r\nPING\r\n*x\r\n", "GET 'a\r\n", "*1\r\n$-5\r\n"] {
            let mut client = proxy.connect().await;
            client.call(&["EXISTS", "a"]).await;
            let work = pipeline(&[["EXISTS", "a"].as_slice(); 1_000]);
            other.send_raw(work).await;
            client.send_raw(malformed).await;
            let replies = other.read_replies(1_000).await;
            assert!(replies.iter().all(|reply| *reply == Value::Integer(0)), "{malformed:?}");
        }
    }
}

/// `WAIT` must cover a client's earlier writes even if the proxy sent them over a different upstream connection. On the
/// server, `WAIT` covers only writes made on its own connection.
#[tokio::test]
async fn wait_covers_what_was_written_over_any_connection() {
    for kind in Kind::all() {
        let (upstream, proxy) = front(*kind).await;
        let mut replica = Server::start(*kind, ServerOptions::default()).await;
        replica.replicate(&upstream).await;
        let mut client = proxy.connect().await;
        client.call(&["SET", "a", "1"]).await;
        assert_eq!(client.call(&["WAIT", "1", "60000"]).await, Value::Integer(1));
        for turn in 0..3 {
            replica.pause();
            client.call(&["SET", "a", &turn.to_string()]).await;
            assert_eq!(client.call(&["WAIT", "1", "50"]).await, Value::Integer(0), "the replica is suspended");
            replica.resume();
            assert_eq!(client.call(&["WAIT", "1", "60000"]).await, Value::Integer(1));
        }
        upstream.command(&["ACL", "SETUSER", "writer", "on", ">secret", "~*", "+@all", "-publish"]).await;
        let mut client = proxy.connect().await;
        client.call(&["GET", "a"]).await;
        client.call(&["AUTH", "writer", "secret"]).await;
        let refused = client.call(&["WAIT", "1", "60000"]).await;
        assert!(refused.is_error_with("NOPERM "), "{refused:?}");
        assert_eq!(client.call(&["GET", "a"]).await, Value::bulk("2"));
    }
}

#[tokio::test]
async fn wait_never_counts_a_replica_that_lacks_the_write() {
    for kind in Kind::all_with(Feature::ClientReply) {
        let (upstream, proxy) = front(kind).await;
        let mut replica = Server::start(kind, ServerOptions::default()).await;
        replica.replicate(&upstream).await;
        // Each client writes over a shared connection, and then moves to one that has written nothing.
        let mut clients = clients(&proxy, 4).await;
        replica.pause();
        for client in &mut clients {
            client.call(&["SET", "a", "1"]).await;
        }
        let wait = ["WAIT", "1", "10"].as_slice();

        clients[0].send_raw(pipeline(&[&["MULTI"], &["INCR", "a"], wait, &["EXEC"], &["GET", "a"]])).await;
        let replies = clients[0].read_replies(5).await;
        assert!(replies[2].is_error_with(error::WAIT_WHILE_SHARING), "{replies:?}");
        assert!(replies[3].is_error_with("EXECABORT ") && replies[4] == Value::bulk("1"), "{replies:?}");

        clients[1].call(&["MULTI"]).await;
        clients[1].send_raw(pipeline(&[&["EXEC"], wait])).await;
        assert_eq!(clients[1].read_replies(2).await[1], Value::Integer(0), "it follows the transaction");

        clients[2].send_raw(pipeline(&[&["CLIENT", "REPLY", "OFF"], &["CLIENT", "REPLY", "ON"], wait])).await;
        assert_eq!(clients[2].read_replies(2).await[1], Value::Integer(0));

        clients[3].send_raw(pipeline(&[&["CLIENT", "REPLY", "SKIP"], &["PING"], wait])).await;
        let reply = clients[3].read_reply().await;
        assert!(reply.is_error_with(error::WAIT_WHILE_SHARING), "{reply:?}");

        // A client that has only ever used one connection needs no extra write from the proxy to mark its offset.
        let mut client = proxy.connect().await;
        client.send_raw(pipeline(&[&["WATCH", "b"], &["SET", "a", "1"], &["MULTI"], wait, &["EXEC"]])).await;
        assert_eq!(client.read_replies(5).await[4], Value::Array(vec![Value::Integer(0)]));
        replica.resume();
    }
}

#[tokio::test]
async fn waitaof_covers_what_was_written_over_any_connection() {
    // Redis 7.0 and Dragonfly have no WAITAOF.
    for &kind in Kind::all().iter().filter(|&&kind| kind == Kind::Valkey) {
        let arguments = ["--appendonly", "yes", "--appendfsync", "no"].map(str::to_owned).to_vec();
        let upstream = Server::start(kind, ServerOptions { arguments, ..ServerOptions::default() }).await;
        let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("upstream_sharing", true);
        let proxy = Proxy::start(PROXY, options).await;
        let synced = |count| Value::Array(vec![Value::Integer(count), Value::Integer(0)]);
        let mut client = proxy.connect().await;
        client.call(&["SET", "a", "1"]).await;
        // The write with which the proxy marks the offset for WAIT is not sufficient for WAITAOF.
        assert_eq!(client.call(&["WAIT", "0", "0"]).await, Value::Integer(0));
        assert_eq!(client.call(&["WAITAOF", "1", "0", "10"]).await, synced(0), "the server never syncs");
        upstream.command(&["CONFIG", "SET", "appendfsync", "everysec"]).await;
        eventually(async || client.call(&["WAITAOF", "0", "0", "0"]).await == synced(1), "polling to see the sync")
            .await;
        assert_eq!(client.call(&["KEYS", "*"]).await, Value::Array(vec![Value::bulk("a")]));

        upstream.command(&["ACL", "SETUSER", "app", "on", ">secret", "~a*", "&*", "+@all"]).await;
        let mut client = proxy.connect().await;
        client.call(&["GET", "a"]).await;
        client.call(&["AUTH", "app", "secret"]).await;
        let refused = client.call(&["WAITAOF", "1", "0", "60000"]).await;
        assert!(refused.is_error_with("NOPERM with upstream_sharing, WAITAOF"), "{refused:?}");
        assert_eq!(client.call(&["GET", "a"]).await, Value::bulk("1"));
    }
}

/// While a client moves from a shared upstream connection to its own, later commands of other clients must not overtake
/// its command. They are held back for at most `MOVE_TIMEOUT`. Connecting may take longer on a busy machine, so the
/// test also passes if the other client was delayed that long.
#[tokio::test]
async fn a_client_that_has_to_connect_first_is_not_overtaken() {
    type Words<'a> = &'a [&'a str];
    let kind = Kind::any_with(Feature::OrderAcrossConnections);
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let options = options(shared(kind, 3).await.addresses(), &upstream.address());
    let proxy = Proxy::start(PROXY, options.set("upstream_sharing", true).set("worker_threads", 1)).await;
    let cases: [(&[Words], Words, Value); 4] = [
        (&[&["SUBSCRIBE", "news"]], &["PUBLISH", "news", "a"], Value::Integer(1)),
        (&[&["PING"], &["PSUBSCRIBE", "sport*"]], &["PUBLISH", "sports", "a"], Value::Integer(1)),
        (&[&["SELECT", "1"], &["SUBSCRIBE", "jobs"]], &["PUBLISH", "jobs", "a"], Value::Integer(1)),
        (&[&["MULTI"], &["SET", "a", "1"], &["EXEC"]], &["GET", "a"], Value::bulk("1")),
    ];
    for (first, second, in_order) in cases {
        let (mut mover, mut other) = (proxy.connect().await, proxy.connect().await);
        for client in [&mut other, &mut mover] {
            client.call(&["EXISTS", "a"]).await;
        }
        let sent = Instant::now();
        mover.send_raw(pipeline(first)).await;
        let reply = other.call(second).await;
        assert!(reply == in_order || sent.elapsed() >= MOVE_TIMEOUT, "{second:?} has overtaken {first:?}");
        mover.read_replies(first.len()).await;
    }
}

/// Returns the commands that `monitor` shows, without quotes, up to and including the first that matches `is_last`.
async fn shown(monitor: &mut ByteClient, mut is_last: impl FnMut(&str) -> bool) -> Vec<String> {
    let mut commands = Vec::new();
    loop {
        let line = monitor.read_reply().await.text();
        let command = line.split_once("] ").expect("a line of MONITOR").1.replace('"', "");
        let is_over = is_last(&command);
        commands.push(command);
        if is_over {
            return commands;
        }
    }
}

#[tokio::test]
async fn monitor_shows_the_commands_of_clients_and_no_others() {
    for kind in Kind::all_with(Feature::ReferenceReplies) {
        let (upstream, proxy) = front(kind).await;
        upstream.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"]).await;
        let (mut direct, mut monitor) = (ByteClient::connect(upstream.address()).await, proxy.connect().await);
        assert_eq!(direct.call(&["MONITOR"]).await, Value::ok());
        assert_eq!(monitor.call(&["MONITOR"]).await, Value::ok());
        // Includes commands identical to those that the proxy itself sends.
        let sent = [
            "AUTH app secret",
            "HELLO 3",
            "SELECT 2",
            "SET a 1",
            "INFO server",
            "ECHO redlock-proxy",
            "RPUSH list job",
            "BLPOP list 0",
            "SELECT 2",
            "WAIT 0 0",
            "GET a",
        ];
        let mut client = proxy.connect().await;
        for command in sent {
            let reply = client.call(&command.split(' ').collect::<Vec<_>>()).await;
            assert!(!reply.is_error(), "{command}: {reply:?}");
        }
        let all = shown(&mut direct, |command| command == "GET a").await;
        assert!(all.iter().any(|command| command == "CLIENT ID"), "the server itself hides nothing: {all:?}");
        // Wait for the proxy's periodic restart probes.
        shown(&mut direct, |command| command == "INFO server").await;
        shown(&mut direct, |command| command == "ECHO redlock-proxy").await;
        client.call(&["GET", "last"]).await;

        let mut commands = shown(&mut monitor, |command| command == "GET last").await;
        commands.pop();
        assert!(commands[0].starts_with("AUTH "), "{commands:?}");
        assert_eq!(commands[1..], sent[1..]);
    }
}

#[tokio::test]
async fn a_monitor_gets_long_lines_and_its_own_replies() {
    let (_upstream, proxy) = front(Kind::any_with(Feature::ReferenceReplies)).await;
    let (mut monitor, mut client) = (proxy.connect().await, proxy.connect().await);
    assert_eq!(monitor.call(&["MONITOR"]).await, Value::ok());
    let large = "x".repeat(4 * 1024 * 1024);
    client.call(&["SET", "large", &large]).await;
    assert_eq!(shown(&mut monitor, |_| true).await, [format!("SET large {large}")]);
    assert_eq!(monitor.call(&["PING"]).await, Value::Simple("PONG".into()));
}
