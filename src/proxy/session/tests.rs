use std::assert_matches;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tests_support::{Proxy, eventually, with_timeout};
use crate::config::Secret;

#[tokio::test]
async fn replies_keep_request_order_after_a_slow_lock() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("PING\r\nRLOCK a 30000\r\nHELLO 3\r\nRLOCK a 30000\r\nNOPE\r\n").await;
    client.expect("+PONG\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    proxy.primaries.answer();
    let token = client.expect_grant().await;
    client.expect("%8\r\n$6\r\nserver\r\n$5\r\nredis\r\n").await;
    assert_eq!(proxy.primaries.records("a"), [&token, &token, &token]);
    client.half_close().await;
    let mut rest = String::new();
    with_timeout(client.0.read_to_string(&mut rest), "the rest").await.expect("text");
    assert!(rest.ends_with("_\r\n-ERR unknown command 'NOPE', with args beginning with: \r\n"), "{rest}");
}

#[tokio::test]
async fn pipelined_locks_are_requested_in_parallel_and_in_order() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    let pipeline: Vec<String> = (0..64).map(|key| format!("RLOCK key{key} 30000\r\n")).collect();
    client.send(&pipeline.concat()).await;
    proxy.primaries.wait_for("acquire key63").await;
    let expected: Vec<String> = (0..64).map(|key| format!("acquire key{key}")).collect();
    assert_eq!(proxy.primaries.log(), expected);
    proxy.primaries.answer();
    let first = client.expect_grant().await;
    assert_eq!(proxy.primaries.records("key0"), [&first, &first, &first]);
    for _ in 1..64 {
        client.expect_grant().await;
    }
}

#[tokio::test]
async fn commands_on_one_key_keep_order_and_block_no_other_key() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nRUNLOCK a x\r\nREXTEND a x 30000\r\nRLOCK b 30000\r\n").await;
    proxy.primaries.wait_for("acquire b").await;
    assert_eq!(proxy.primaries.log(), ["acquire a", "acquire b"]);
    proxy.primaries.answer();
    client.expect_grant().await;
    client.expect(":0\r\n$-1\r\n").await;
    client.expect_grant().await;
    assert_eq!(proxy.primaries.log(), ["acquire a", "acquire b", "release a", "extend a"]);
}

#[tokio::test]
async fn a_lock_is_taken_extended_and_released() {
    let proxy = Proxy::start(|_| {}).await;
    let mut client = proxy.connect().await;
    client.send("RLOCK a 10000\r\n").await;
    let token = client.expect_grant().await;
    let token = std::str::from_utf8(&token).expect("hex digits");
    client.send(&format!("RLOCK a 10000\r\nREXTEND a {token} 60000\r\n")).await;
    client.expect("*-1\r\n:59").await;
    let mut rest = [0; 5];
    with_timeout(client.0.read_exact(&mut rest), "a validity").await.expect("a validity");
    client.send(&format!("RUNLOCK a {token}\r\nRUNLOCK a {token}\r\n")).await;
    client.expect(":1\r\n:0\r\n").await;
    assert!(proxy.service.latency.percentiles(proxy.service.clock.now()).p999 > 0);
}

#[tokio::test]
async fn request_sent_byte_by_byte_is_decoded() {
    let proxy = Proxy::start(|_| {}).await;
    let mut client = proxy.connect().await;
    for byte in b"*3\r\n$5\r\nRLOCK\r\n$1\r\na\r\n$5\r\n30000\r\n" {
        client.0.write_all(&[*byte]).await.expect("the connection is open");
        tokio::task::yield_now().await;
    }
    client.expect_grant().await;
}

#[tokio::test]
async fn half_closed_client_gets_its_replies_and_keeps_its_locks() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nPING\r\n").await;
    client.half_close().await;
    proxy.primaries.wait_for("acquire a").await;
    proxy.wait_for_earlier_events().await;
    proxy.primaries.answer();
    let token = client.expect_grant().await;
    client.expect("+PONG\r\n").await;
    client.expect_end().await;
    drop(client);
    proxy.wait_until_no_clients().await;
    assert_eq!(proxy.primaries.records("a"), [&token, &token, &token]);
    assert_eq!(proxy.service.counters.rlock_abandoned.value(), 0);
}

#[tokio::test]
async fn tcp_reset_withdraws_no_grant_that_the_client_has_read() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nRLOCK b 30000\r\nRUNLOCK b x\r\n").await;
    client.half_close().await;
    proxy.primaries.wait_for("acquire b").await;
    proxy.wait_for_earlier_events().await;

    // The pending release keeps the connection open.
    proxy.primaries.answer();
    proxy.primaries.hold();
    let token = client.expect_grant().await;
    client.reset();
    proxy.wait_for_earlier_events().await;

    proxy.primaries.answer();
    proxy.wait_until_no_clients().await;
    assert_eq!(proxy.primaries.records("a"), [&token, &token, &token]);
}

#[tokio::test]
async fn the_lock_of_a_client_that_is_gone_is_withdrawn() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    drop(client);
    proxy.wait_for_earlier_events().await;
    proxy.primaries.answer();
    proxy.primaries.wait_for("withdraw a").await;
    proxy.wait_until_no_clients().await;
    assert_matches!(proxy.primaries.records("a")[..], []);
    assert_eq!(proxy.service.counters.rlock_abandoned.value(), 1);
}

#[tokio::test]
async fn client_that_disconnects_right_after_rlock_gets_no_lock() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let client = proxy.connect().await;
    // The requests and the EOF both arrive before the proxy's first read.
    client.0.try_write(b"RLOCK a 30000\r\nRUNLOCK b x\r\n").expect("within the limits");
    drop(client);
    proxy.primaries.wait_for("release b").await;
    proxy.wait_for_earlier_events().await;
    proxy.primaries.answer();
    proxy.primaries.wait_for("withdraw a").await;
    proxy.wait_until_no_clients().await;
    assert_matches!(proxy.primaries.records("a")[..], []);
}

#[tokio::test]
async fn tcp_reset_drops_queued_acquires_but_runs_releases() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nRLOCK a 30000\r\nRUNLOCK a x\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    client.reset();
    proxy.wait_for_earlier_events().await;
    proxy.primaries.answer();
    proxy.primaries.wait_for("release a").await;
    proxy.wait_until_no_clients().await;
    // The second RLOCK never started, because its reply could not have been delivered.
    assert_eq!(proxy.primaries.log(), ["acquire a", "withdraw a", "release a"]);
    assert_matches!(proxy.primaries.records("a")[..], []);
    assert_eq!(proxy.service.counters.rlock_abandoned.value(), 1);
}

#[tokio::test]
async fn pipeline_depth_limits_commands_in_flight() {
    let proxy = Proxy::start(|config| config.limits.pipeline_depth = 2).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nRLOCK b 30000\r\nRLOCK c 30000\r\nPING\r\n").await;
    proxy.primaries.wait_for("acquire b").await;
    proxy.wait_for_earlier_events().await;
    assert_eq!(proxy.primaries.log(), ["acquire a", "acquire b"]);
    proxy.primaries.answer();
    for _ in 0..3 {
        client.expect_grant().await;
    }
    client.expect("+PONG\r\n").await;
}

#[tokio::test]
async fn deep_pipeline_read_late_is_answered_completely() {
    let proxy = Proxy::start(|config| config.limits.buffer_bytes = 4_096).await;
    let client = proxy.connect().await;
    let (mut reading, mut writing) = client.0.into_split();
    // Far more than the buffers between client and proxy hold, so the proxy must apply backpressure.
    let echo = format!("*2\r\n$4\r\nECHO\r\n$1000\r\n{}\r\n", "x".repeat(1_000));
    let pipeline = echo.repeat(20_000);
    let reply = echo.strip_prefix("*2\r\n$4\r\nECHO\r\n").expect("an echo");
    let writer = tokio::spawn(async move {
        let written = writing.write_all(pipeline.as_bytes()).await;
        (writing, written)
    });
    for _ in 0..20_000 {
        let mut read = vec![0; reply.len()];
        with_timeout(reading.read_exact(&mut read), "an echo").await.expect("an echo");
        assert_eq!(read, reply.as_bytes());
    }
    let (_writing, written) = writer.await.expect("no panic");
    written.expect("the connection is open");
    assert_eq!(proxy.service.counters.clients_closed_output_limit.value(), 0);
}

#[tokio::test]
async fn a_client_that_lets_its_replies_pile_up_is_closed() {
    let proxy = Proxy::start(|config| {
        config.limits.buffer_bytes = 4_096;
        config.limits.output_buffer_bytes = 4_096;
    })
    .await;
    let mut client = proxy.connect().await;
    // Each reply has several kilobytes, so a single unwritten one exceeds the limit.
    let _ = client.0.write_all("COMMAND DOCS\r\n".repeat(4_000).as_bytes()).await;
    let counters = &proxy.service.counters;
    eventually("the client is closed", || counters.clients_closed_output_limit.value() == 1).await;
    proxy.wait_until_no_clients().await;
    let mut rest = Vec::new();
    let _ = with_timeout(client.0.read_to_end(&mut rest), "the end of the connection").await;
}

#[tokio::test]
async fn idle_client_is_closed_unless_a_command_is_in_flight() {
    let proxy = Proxy::start(|config| config.limits.idle_timeout = Some(Duration::from_secs(1))).await;
    proxy.primaries.hold();
    let mut idle = proxy.connect().await;
    let mut busy = proxy.connect().await;
    busy.send("RLOCK a 60000\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    tokio::time::pause();
    // A request in between resets the timer.
    tokio::time::advance(Duration::from_millis(800)).await;
    idle.send("PING\r\n").await;
    idle.expect("+PONG\r\n").await;
    tokio::time::advance(Duration::from_millis(800)).await;
    idle.send("PING\r\n").await;
    idle.expect("+PONG\r\n").await;
    tokio::time::advance(Duration::from_millis(1_200)).await;
    idle.expect_end().await;
    proxy.primaries.answer();
    busy.expect_grant().await;
    tokio::time::advance(Duration::from_millis(1_200)).await;
    busy.expect_end().await;
}

#[tokio::test]
async fn lock_whose_reply_is_delayed_past_its_ttl_is_withdrawn() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold_key("slow");
    let mut client = proxy.connect().await;
    client.send("RLOCK slow 60000\r\nRLOCK quick 1000\r\nREXTEND other x 1000\r\n").await;
    proxy.primaries.wait_for("extend other").await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(2)).await;
    proxy.primaries.answer();
    client.expect_grant().await;
    let reasons = [0, 1, 2].map(|index| format!("primary-{index}:6379 answered too late")).join("; ");
    client.expect(&format!("-NOQUORUM 3 of 3 primaries voted, 2 needed in time: {reasons}\r\n$-1\r\n")).await;
    proxy.primaries.wait_for("withdraw quick").await;
    assert_matches!(proxy.primaries.records("quick")[..], []);
    assert_eq!(proxy.service.counters.rlock_too_late.value(), 1);
}

#[tokio::test]
async fn client_over_the_connection_limit_gets_an_error() {
    let proxy = Proxy::start(|config| config.limits.connections = 1).await;
    let mut first = proxy.connect().await;
    first.send("PING\r\n").await;
    first.expect("+PONG\r\n").await;
    let mut second = proxy.connect().await;
    // Unread input must not cause a TCP reset that destroys the error reply.
    second.send("PING\r\n").await;
    second.expect("-ERR max number of clients reached\r\n").await;
    second.expect_end().await;
    assert_eq!(proxy.service.counters.rejected_connections.value(), 1);
    first.half_close().await;
    first.expect_end().await;
    eventually("a connection slot is free again", || proxy.service.connection_permits.take().is_some()).await;
    proxy.wait_for_earlier_events().await;
}

#[tokio::test]
async fn commands_after_quit_are_not_run() {
    let proxy = Proxy::start(|_| {}).await;
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nQUIT\r\nRLOCK b 30000\r\nPING\r\n").await;
    client.expect_grant().await;
    client.expect("+OK\r\n").await;
    client.expect_end().await;
    assert_eq!(proxy.primaries.log(), ["acquire a"]);
}

#[tokio::test]
async fn protocol_error_is_sent_after_all_pending_replies() {
    let proxy = Proxy::start(|_| {}).await;
    proxy.primaries.hold();
    let mut client = proxy.connect().await;
    client.send("RLOCK a 30000\r\nPING\r\n*x\r\nPING\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    proxy.wait_for_earlier_events().await;
    proxy.primaries.answer();
    client.expect_grant().await;
    client.expect("+PONG\r\n-ERR Protocol error: invalid multibulk length\r\n").await;
    client.expect_end().await;
    assert_eq!(proxy.service.counters.errors_protocol.value(), 1);
}

#[tokio::test]
async fn unauthenticated_clients_have_small_request_limits() {
    let proxy = Proxy::start(|config| config.password = Some(Secret::new("secret".into()))).await;
    let mut unauthenticated = proxy.connect().await;
    unauthenticated.send("RLOCK a 30000\r\n*11\r\n").await;
    unauthenticated.expect("-NOAUTH Authentication required.\r\n").await;
    unauthenticated.expect("-ERR Protocol error: unauthenticated multibulk length\r\n").await;
    unauthenticated.expect_end().await;

    let mut authenticated = proxy.connect().await;
    let large = "x".repeat(20_000);
    authenticated.send(&format!("AUTH secret\r\n*2\r\n$4\r\nECHO\r\n$20000\r\n{large}\r\nRESET\r\n*11\r\n")).await;
    authenticated.expect(&format!("+OK\r\n$20000\r\n{large}\r\n+RESET\r\n-ERR Protocol error: unauth")).await;
}

#[tokio::test]
async fn http_request_closes_the_connection() {
    let proxy = Proxy::start(|_| {}).await;
    let mut browser = proxy.connect().await;
    browser.send("POST / HTTP/1.1\r\nHost: proxy\r\n\r\nRLOCK a 30000\r\n").await;
    browser.expect_end().await;
    assert_matches!(proxy.primaries.log()[..], []);
}

#[tokio::test]
async fn drain_answers_pending_refuses_new_and_closes_quiet() {
    let mut proxy = Proxy::start(|config| config.shutdown_grace = Duration::from_secs(8)).await;
    proxy.primaries.hold_key("a");
    let mut idle = proxy.connect().await;
    let mut busy = proxy.connect().await;
    busy.send("RLOCK a 30000\r\n").await;
    proxy.primaries.wait_for("acquire a").await;
    proxy.service.drain.begin();
    idle.expect_end().await;

    busy.send("RLOCK b 30000\r\nRUNLOCK c x\r\nREXTEND c x 30000\r\n").await;
    proxy.primaries.wait_for("extend c").await;
    proxy.primaries.answer();
    busy.expect_grant().await;
    busy.expect("-ERR the proxy is shutting down\r\n:0\r\n$-1\r\n").await;
    busy.expect_end().await;
    drop((idle, busy));
    with_timeout(&mut proxy.accepting, "all sessions have ended").await.expect("no panic");
    assert!(!proxy.primaries.log().contains(&"acquire b".to_owned()));
}

#[tokio::test]
async fn one_client_that_floods_does_not_hold_up_the_others() {
    let proxy = Proxy::start(|_| {}).await;
    let flood = proxy.connect().await;
    let (mut reading, mut writing) = flood.0.into_split();
    let writer = tokio::spawn(async move { while writing.write_all(&b"PING\r\n".repeat(10_000)).await.is_ok() {} });
    let reader = tokio::spawn(async move {
        let mut sink = vec![0; 65_536];
        while reading.read(&mut sink).await.is_ok_and(|count| count > 0) {}
    });
    for _ in 0..10 {
        proxy.wait_for_earlier_events().await;
    }
    writer.abort();
    reader.abort();
}

#[tokio::test]
async fn a_delayed_take_over_of_ones_own_lock_is_no_loss() {
    const TAKE: &str = "RLOCK a 60000 SESSION NOTIFY OWNER me TAKEOVER\r\n";
    let proxy = Proxy::start(|_| {}).await;
    let counters = &proxy.service.counters;
    let mut client = proxy.connect().await;
    client.send(&format!("HELLO 3\r\n{TAKE}")).await;
    eventually("the first grant", || counters.session_locks.value() == 1).await;

    proxy.primaries.hold_key("slow");
    client.send(&format!("RLOCK slow 60000\r\n{TAKE}")).await;
    proxy.primaries.wait_for("announce a").await;
    proxy.wait_for_earlier_events().await;

    proxy.primaries.answer();
    proxy.wait_for_earlier_events().await;
    assert_eq!(counters.session_lost.value(), 0);
}
