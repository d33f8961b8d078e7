//! Each `limits.*` key is enforced at its limit, and not below.

use std::time::Duration;
use tokio::time::Instant;

use support::resp::encode_command;
use support::{Action, ByteClient, Kind, Proxy, ProxyOptions, ScriptedNode, TIMEOUT, Value, eventually, shared};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::common::texts::error;
use crate::common::{Lock, PROXY, granted, patient, start, with_descriptors};

/// How many bytes a flooding test client tries to send: more than the kernel's socket buffers can hold.
const FLOOD_BYTES: usize = 64 * 1024 * 1024;

/// Starts a proxy with one setting changed, in front of the shared servers.
async fn limited(key: &str, value: impl std::fmt::Display) -> Proxy {
    limited_by(&[(key, value.to_string())]).await
}

async fn limited_by(settings: &[(&str, String)]) -> Proxy {
    let fleet = shared(Kind::any(), 3).await;
    // Unlike `start`, do not poll until every primary votes: the polling would interfere with low connection limits and
    // short idle timeouts.
    Proxy::start(PROXY, patient(fleet.addresses()).set_all(settings).await_ready()).await
}

/// Starts three mock primaries and a proxy with long timeouts.
async fn in_front_of_nodes(settings: &[(&str, &str)]) -> ([ScriptedNode; 3], Proxy) {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    let options = ProxyOptions::new(nodes.iter().map(ScriptedNode::address));
    let options = options.set("node_timeout_ms", 20_000).set("silence_timeout_ms", 60_000).set("max_ttl_ms", 600_000);
    let proxy = start(options.set_all(settings)).await;
    for node in &nodes {
        // Discard the SET that the proxy sends as a check when it opens a link.
        node.forget_commands();
    }
    (nodes, proxy)
}

/// Asserts that a command that exceeds a framing limit gets a protocol error, and that the connection is then closed.
async fn is_refused(proxy: &Proxy, command: &[&str], error: &str) {
    let mut client = ByteClient::connect(proxy.address()).await;
    let _ = client.try_send_raw(encode_command(command)).await;
    client.expect_bytes(format!("-{error}\r\n")).await;
    client.expect_closed().await;
}

#[apply(simulated)]
async fn request_bytes_bound_all_arguments_of_a_request_together() {
    let proxy = limited("limits.request_bytes", 16_384).await;
    let mut client = proxy.connect().await;
    let fits = "x".repeat(16_384 - 4);
    assert_eq!(client.call(&["ECHO", &fits]).await, Value::bulk(&fits));
    is_refused(&proxy, &["ECHO", &"x".repeat(16_384 - 3)], error::BULK_LENGTH).await;
    is_refused(&proxy, &["PING", &"x".repeat(8_192), &"x".repeat(8_189)], error::BULK_LENGTH).await;
    let shown = client.call(&["CONFIG", "GET", "proto-max-bulk-len"]).await;
    assert_eq!(shown.field("proto-max-bulk-len"), Some(&Value::bulk("16384")));
}

#[apply(simulated)]
async fn request_elements_bound_the_arguments_of_a_request() {
    let proxy = limited("limits.request_elements", 16).await;
    let mut client = proxy.connect().await;
    let fits = client.call(&[&["COMMAND", "INFO"][..], &["ping"; 14]].concat()).await;
    assert_eq!(fits.items().len(), 14);
    is_refused(&proxy, &[&["COMMAND", "INFO"][..], &["ping"; 15]].concat(), error::MULTIBULK_LENGTH).await;
}

#[apply(simulated)]
async fn key_bytes_bound_the_name_of_a_lock() {
    let proxy = limited("limits.key_bytes", 40).await;
    let mut client = proxy.connect().await;
    let key = format!("{:0>40}", support::unique_key("key"));
    let lock = granted(&client.call(&["RLOCK", &key, "30000"]).await);
    assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    let long = format!("{key}x");
    for command in [&["RLOCK", &long, "1000"][..], &["RUNLOCK", &long, "t"], &["REXTEND", &long, "t", "1000"]] {
        assert_eq!(client.call(command).await, Value::error(error::key_too_long(40)));
    }
    assert_eq!(proxy.counter("errors_limit").await, 3);
}

#[tokio::test]
async fn pipeline_depth_bounds_locks_in_flight_and_stops_reading() {
    let (nodes, proxy) = in_front_of_nodes(&[("limits.pipeline_depth", "2")]).await;
    let mut client = proxy.connect().await;
    for number in 0..50 {
        client.send(&["RLOCK", &format!("job{number}"), "600000"]).await;
    }
    let replies = client.read_replies(50).await;
    assert!(replies.iter().all(|reply| Lock::of(reply).is_some()), "{replies:?}");

    // With two commands that are never answered, the proxy does not start the third, stops reading, and does not grow.
    for node in &nodes {
        node.on("SET", Action::Silence);
    }
    let before = proxy.footprint().resident_bytes;
    let commands: Vec<u8> = ["a", "b", "c", "d"].map(|key| encode_command(&["RLOCK", key, "600000"])).concat();
    let (stream, sent) = flood(proxy.address(), &commands).await;
    assert!(sent.is_ok_and(|sent| sent < FLOOD_BYTES), "all of it was read");
    for node in &nodes {
        // Some of the first fifty SETs may have reached a node late.
        let keys = node.commands_named("SET").into_iter().map(|set| set.argument(1));
        let keys: Vec<String> = keys.filter(|key| !key.starts_with("job")).collect();
        assert_eq!(keys, ["a", "b"]);
    }
    assert!(proxy.footprint().resident_bytes.saturating_sub(before) < 16 * 1024 * 1024);
    assert_eq!(proxy.command(&["PING"]).await, Value::simple("PONG"));
    drop(stream);
}

/// Sends `command` repeatedly without reading, until writes block or `FLOOD_BYTES` are sent. Returns the connection,
/// and the number of bytes sent or an error if the peer closed.
async fn flood(address: String, command: &[u8]) -> (TcpStream, std::io::Result<usize>) {
    let socket = TcpSocket::new_v4().expect("a socket");
    // Use small socket buffers here, so that the proxy's buffers soon become the limit.
    socket.set_send_buffer_size(16 * 1024).expect("it can be set");
    socket.set_recv_buffer_size(16 * 1024).expect("it can be set");
    let mut stream = socket.connect(address.parse().expect("an address")).await.expect("it accepts");
    let bytes = command.repeat(FLOOD_BYTES.div_ceil(command.len()));
    let mut sent = 0;
    while sent < FLOOD_BYTES {
        // A test cannot wait forever, so one second without progress counts as blocked.
        match timeout(Duration::from_secs(1), stream.write(&bytes[sent..])).await {
            Ok(Ok(written)) => sent += written,
            Ok(Err(error)) => return (stream, Err(error)),
            Err(_) => break,
        }
    }
    (stream, Ok(sent))
}

#[apply(simulated)]
async fn limits_connections_rejects_the_next_client() {
    let proxy = limited("limits.connections", 2).await;
    let (mut one, other) = (connect_until_accepted(&proxy).await, connect_until_accepted(&proxy).await);
    // The connection that checked readiness may have held its slot a little longer, so there may be earlier rejections.
    let rejected = |info: &str| {
        let count = info.lines().find_map(|line| line.strip_prefix("rejected_connections:"));
        count.and_then(|count| count.parse::<u64>().ok()).expect("a number")
    };
    let before = rejected(&one.call(&["INFO", "redlock"]).await.text());
    for count in before + 1..=before + 3 {
        let mut third = ByteClient::connect(proxy.address()).await;
        third.expect_bytes(format!("-{}\r\n", error::MAX_CLIENTS)).await;
        third.expect_eof().await;
        let info = one.call(&["INFO", "redlock"]).await.text();
        assert_eq!(rejected(&info), count, "{info}");
    }
    let shown = one.call(&["CONFIG", "GET", "maxclients"]).await;
    assert_eq!(shown.field("maxclients"), Some(&Value::bulk("2")));
    drop(other);
    connect_until_accepted(&proxy).await;
}

/// Reconnects until the proxy accepts the client.
async fn connect_until_accepted(proxy: &Proxy) -> ByteClient {
    let mut client = ByteClient::connect(proxy.address()).await;
    let let_in = async || {
        // A rejected client may see a reset instead of an error.
        let sent = client.try_send_raw("PING\r\n").await;
        if sent.is_ok() && matches!(client.try_read_reply().await, Ok(reply) if reply == Value::simple("PONG")) {
            return true;
        }
        client = ByteClient::connect(proxy.address()).await;
        false
    };
    eventually(let_in, "a free connection slot").await;
    client
}

#[tokio::test]
async fn output_buffer_bytes_close_a_client_that_never_reads() {
    let proxy =
        limited_by(&[("limits.output_buffer_bytes", "65536".into()), ("limits.buffer_bytes", "65536".into())]).await;
    let before = proxy.footprint().resident_bytes;
    // Each reply is half a megabyte, so the first one that does not fit into the kernel's buffers exceeds the limit.
    let (_, ended) = flood(proxy.address(), &encode_command(&["ECHO", &"x".repeat(500_000)])).await;
    assert!(ended.is_err(), "{ended:?}");
    let line = proxy.wait_for_log("limits.output_buffer_bytes").await;
    assert!(line.contains("WARN"), "{line}");
    assert_eq!(proxy.counter("clients_closed_output_limit").await, 1);
    assert!(proxy.footprint().resident_bytes.saturating_sub(before) < 32 * 1024 * 1024);
}

#[tokio::test]
async fn full_output_buffer_pauses_client_and_loses_nothing() {
    let proxy = limited("limits.buffer_bytes", 4096).await;
    let before = proxy.footprint().resident_bytes;
    let command = encode_command(&["ECHO", &"x".repeat(1000)]);
    let reply = format!("$1000\r\n{}\r\n", "x".repeat(1000)).into_bytes();
    let (stream, sent) = flood(proxy.address(), &command).await;
    let sent = sent.expect("it is not closed");
    assert!(sent < FLOOD_BYTES, "all of it was read, and the replies are kept somewhere");
    assert!(proxy.footprint().resident_bytes.saturating_sub(before) < 16 * 1024 * 1024);

    // Complete the partially sent command, and check that every command gets its reply.
    let (mut from, mut to) = stream.into_split();
    let rest = command[sent % command.len()..].to_vec();
    let sending = tokio::spawn(async move {
        to.write_all(&rest).await.expect("it is not closed");
        to
    });
    let mut buffer = vec![0; reply.len()];
    for number in 0..=sent / command.len() {
        let read =
            timeout(TIMEOUT, from.read_exact(&mut buffer)).await.expect("the proxy resumes once the client reads");
        read.expect("the connection stays");
        assert!(buffer == reply, "reply {number}");
    }
    sending.await.expect("the rest was sent");
}

#[apply(simulated)]
async fn idle_timeout_ms_closes_only_silent_clients() {
    let proxy = limited("limits.idle_timeout_ms", 1000).await;
    let (mut idle, mut busy) = (proxy.connect().await, proxy.connect().await);
    let began = Instant::now();
    idle.call(&["PING"]).await;
    let ended = async {
        idle.expect_eof().await;
        began.elapsed()
    };
    let active_client = async {
        loop {
            assert_eq!(busy.call(&["PING"]).await, Value::simple("PONG"));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let took = tokio::select! {
        took = ended => took,
        () = active_client => unreachable!("it talks for ever"),
    };
    assert!(took >= Duration::from_secs(1), "{took:?}");
    assert_eq!(busy.call(&["PING"]).await, Value::simple("PONG"));
}

#[apply(simulated)]
async fn a_client_that_waits_for_its_lock_is_not_idle() {
    let (nodes, proxy) = in_front_of_nodes(&[("limits.idle_timeout_ms", "1000")]).await;
    for node in &nodes {
        node.on("SET", Action::delay(Duration::from_millis(2500)));
    }
    let mut client = proxy.connect().await;
    granted(&client.call(&["RLOCK", "job", "600000"]).await);
}

#[apply(simulated)]
async fn request_limits_are_lower_before_auth() {
    for (elements, bytes, settings) in [
        (10, 16_384, vec![]),
        (
            4,
            600,
            vec![
                ("limits.unauthenticated_elements", "4".to_owned()),
                ("limits.unauthenticated_bulk_bytes", "600".to_owned()),
            ],
        ),
    ] {
        let fleet = shared(Kind::any(), 3).await;
        let options = patient(fleet.addresses()).password("secret");
        let proxy = start(options.set_all(&settings)).await;
        is_refused(&proxy, &vec!["PING"; elements + 1], "ERR Protocol error: unauthenticated multibulk length").await;
        is_refused(&proxy, &["ECHO", &"x".repeat(bytes + 1)], "ERR Protocol error: unauthenticated bulk length").await;

        let mut client = ByteClient::connect(proxy.address()).await;
        let long = "x".repeat(bytes);
        assert!(client.call(&["ECHO", &long]).await.is_error_with("NOAUTH"));
        assert!(
            client.call(&[&["COMMAND", "INFO"][..], &vec!["x"; elements - 2]].concat()).await.is_error_with("NOAUTH")
        );
        assert_eq!(client.call(&["AUTH", "secret"]).await, Value::ok());
        let longer = format!("{long}x");
        assert_eq!(client.call(&["ECHO", &longer]).await, Value::bulk(&longer));
        let many = client.call(&[&["COMMAND", "INFO"][..], &vec!["x"; elements]].concat()).await;
        assert_eq!(many.items().len(), elements);
        // RESET drops the authentication, so the lower limits apply again.
        client.call(&["RESET"]).await;
        client.send(&["ECHO", &longer]).await;
        client.expect_bytes("-ERR Protocol error: unauthenticated bulk length\r\n").await;
        client.expect_closed().await;
    }
}

#[apply(simulated)]
async fn reply_nesting_bounds_what_a_primary_may_answer() {
    for (levels, fine) in [(8, true), (9, false), (100_000, false)] {
        let node = ScriptedNode::start();
        let options = patient([node.address()]).set("limits.reply_nesting", 8).set("attempts", 1);
        let proxy = start(options).await;
        let nested = format!("{}:1\r\n", "*1\r\n".repeat(levels)).into_bytes();
        node.once("SET", Action::Reply(nested));
        let reply = proxy.command(&["RLOCK", "job", "30000"]).await.text();
        // An array is an invalid reply to SET at any depth, but only one that is nested too deeply closes the link.
        assert!(reply.starts_with(&format!("{}: ", error::no_quorum(0, 1, 1))), "{reply}");
        let reconnected = async || proxy.info("primary0").await.is_some_and(|line| line.contains(",reconnects=1,"));
        if fine {
            assert!(reply.ends_with("an answer of an unexpected type"), "{reply}");
            assert!(!reconnected().await);
        } else {
            assert!(reply.ends_with("a reply is nested deeper than 8 levels"), "{reply}");
            eventually(reconnected, "the link to be opened again").await;
        }
    }
}

#[apply(simulated)]
async fn operations_per_primary_bounds_requests_in_flight() {
    let (nodes, proxy) = in_front_of_nodes(&[("limits.operations_per_primary", "64"), ("attempts", "1")]).await;
    for node in &nodes {
        node.on("SET", Action::delay(Duration::from_millis(1)));
        node.once("SET", Action::delay(Duration::from_millis(1500)));
    }
    let mut client = proxy.connect().await;
    for number in 0..300 {
        client.send(&["RLOCK", &format!("job{number}"), "600000"]).await;
    }
    // The remaining requests are queued in the proxy and have not been started.
    eventually(async || proxy.counter("busy_waiting").await >= 300 - 64, "the primaries to be full").await;
    let granted = client.read_replies(300).await.iter().filter(|reply| matches!(reply, Value::Array(_))).count();
    assert_eq!((granted, proxy.counter("busy_waiting").await, proxy.counter("busy_refused").await), (300, 0, 0));
}

#[tokio::test]
async fn low_descriptor_limit_lowers_max_connections() {
    let (_folder, program) = with_descriptors(200);
    let fleet = shared(Kind::any(), 3).await;
    let proxy = Proxy::start(&program, patient(fleet.addresses()).await_ready()).await;
    let line = proxy.wait_for_log("limits.connections is lowered").await;
    assert!(line.contains("from 10000 to ") && line.contains("ulimit -n"), "{line}");
    assert_eq!(proxy.counter("descriptor_limit").await, 200);
    let shown = proxy.command(&["CONFIG", "GET", "maxclients"]).await;
    let clients: usize = shown.field("maxclients").expect("a number").text().parse().expect("a number");
    assert!(line.contains(&format!("from 10000 to {clients}:")) && (20..200).contains(&clients), "{line}: {clients}");

    // That many clients really fit in addition to the links, and the next one gets an error.
    let mut clients_in = Vec::new();
    while clients_in.len() < clients {
        clients_in.push(connect_until_accepted(&proxy).await);
    }
    let mut next = ByteClient::connect(proxy.address()).await;
    next.expect_bytes(format!("-{}\r\n", error::MAX_CLIENTS)).await;
    assert!(Lock::of(&clients_in[0].call(&["RLOCK", &support::unique_key("seated"), "30000"]).await).is_some());
}

#[tokio::test]
async fn every_subcommand_and_the_log_name_the_connection_limit() {
    let (authority, port) = (support::Authority::new(), support::free_port());
    let identity = authority.issue("proxy", &["127.0.0.1"]);
    let listen = format!("rediss://127.0.0.1:{port}/?cert_file={}&key_file={}", identity.cert_file, identity.key_file);
    let options = patient(shared(Kind::any(), 3).await.addresses()).set("limits.connections", 4);
    let proxy = start(options.argument("--listen").argument(listen)).await;
    let mut clients = Vec::new();
    while clients.len() < 4 {
        clients.push(connect_until_accepted(&proxy).await);
    }
    let commands = [
        "locks",
        "break job",
        "break --owner x",
        "primaries",
        "primaries apply",
        "primaries begin",
        "ping --ready",
        "run job true",
        "lock job",
        "extend job token",
        "unlock job token",
    ];
    for url in [proxy.address(), format!("rediss://127.0.0.1:{port}/?ca_file={}", authority.ca_file())] {
        for command in commands {
            let words: Vec<_> = command.split(' ').collect();
            let output = support::run_program(crate::common::PROXY, &words, &[("REDLOCK_PROXY_URL", &url)]).await;
            assert!(String::from_utf8_lossy(&output.stderr).contains("max number of clients"), "{command}: {output:?}");
        }
    }
    proxy.wait_for_log("limits.connections is reached").await;
}
