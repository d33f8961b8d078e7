//! The proxy streams relayed bytes: its memory use does not grow with their volume.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use support::{ByteClient, Direction, Feature, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, shared};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::{Front, LONG, PROXY, granted, options, proxy_before, sharing, voting};
use crate::common::texts::error;

const MEGABYTE: u64 = 1024 * 1024;

/// How much the proxy's memory may grow while it relays a large value: its buffers, plus what the allocator retains of
/// them.
const MAX_GROWTH: u64 = 8 * MEGABYTE;

/// Returns the proxy's peak resident memory, in bytes.
fn peak(proxy: &Proxy) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", proxy.id())).expect("the proxy runs");
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix("kB")?.trim().parse().ok());
    peak.map(|kilobytes: u64| kilobytes * 1024).expect("the kernel shows the peak")
}

/// Returns by how many bytes the proxy's peak resident memory exceeds the earlier reading `before`. The kernel's page
/// accounting is approximate, so a later reading may be slightly lower.
fn growth(proxy: &Proxy, before: u64) -> u64 {
    peak(proxy).saturating_sub(before)
}

/// Sets a value of `length` bytes and reads it back. Only its length and framing are checked.
async fn set_and_get(proxy: &Proxy, key: &str, length: u64) {
    let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy accepts");
    let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${length}\r\n", key.len());
    stream.write_all(head.as_bytes()).await.expect("the read succeeds");
    let piece = vec![b'v'; 256 * 1024];
    let mut left = length;
    while left > 0 {
        let part = &piece[..piece.len().min(usize::try_from(left).unwrap_or(usize::MAX))];
        stream.write_all(part).await.expect("the read succeeds");
        left -= part.len() as u64;
    }
    let get = format!("\r\n*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len());
    stream.write_all(get.as_bytes()).await.expect("the read succeeds");
    let head = format!("+OK\r\n${length}\r\n");
    let mut start = vec![0; head.len()];
    stream.read_exact(&mut start).await.expect("a reply");
    assert_eq!(start.escape_ascii().to_string(), head.as_bytes().escape_ascii().to_string());
    discard(&mut stream, length).await;
    let mut end = [0; 2];
    stream.read_exact(&mut end).await.expect("a reply");
    assert_eq!(&end, b"\r\n");
}

async fn discard(stream: &mut TcpStream, length: u64) {
    let mut body = stream.take(length);
    let read = tokio::io::copy(&mut body, &mut tokio::io::sink()).await.expect("the whole value arrives");
    assert_eq!(read, length);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_value_adds_little_to_the_proxys_memory() {
    let front = Front::start(Kind::any()).await;
    set_and_get(&front.proxy, "warm", MEGABYTE).await;
    let before = peak(&front.proxy);
    for megabytes in [64, 300] {
        set_and_get(&front.proxy, "large", megabytes * MEGABYTE).await;
        let grown = peak(&front.proxy).saturating_sub(before);
        assert!(grown < MAX_GROWTH, "{grown} bytes for a value of {megabytes} megabytes");
    }
}

/// Starts a server with a key `large` of `value` bytes, a relay in front of the server, and a proxy in front of the
/// relay.
async fn behind_relay(value: u64) -> (Server, Relay, Proxy) {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let last = (value - 1).to_string();
    assert_eq!(upstream.command(&["SETRANGE", "large", &last, "x"]).await, Value::Integer(value.cast_signed()));
    let relay = Relay::start(upstream.address());
    let options = options(shared(kind, 3).await.addresses(), &relay.address());
    // glibc keeps freed memory in its thread's arena, so with several arenas the peak would depend on the scheduling.
    let options = options.environment("MALLOC_ARENA_MAX", "1");
    let proxy = Proxy::start(PROXY, options.set("limits.unread_bytes", 48 * MEGABYTE)).await;
    (upstream, relay, proxy)
}

/// Requests the large value without reading the reply, on a socket with a minimal receive buffer.
async fn ask_and_not_read(proxy: &Proxy) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(4096).expect("the socket option can be set");
    let mut stream = socket.connect(proxy.address().parse().expect("an address")).await.expect("the proxy accepts");
    stream.write_all(b"*2\r\n$3\r\nGET\r\n$5\r\nlarge\r\n").await.expect("the read succeeds");
    stream
}

/// Waits until the upstream has sent more than `so_far` bytes and the flow has stopped. Returns the bytes sent beyond
/// `so_far`.
async fn wait_until_stalled(relay: &Relay, so_far: u64) -> u64 {
    let (mut last, mut looks) = (0, 0);
    let rests = async || {
        let now = relay.bytes(Direction::ToClient);
        looks = if now == last && now > so_far { looks + 1 } else { 0 };
        last = now;
        looks == 60
    };
    eventually(rests, "the upstream to be read no more").await;
    last - so_far
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_client_pauses_reading_from_the_upstream() {
    const VALUE: u64 = 128 * MEGABYTE;
    let (_upstream, relay, proxy) = behind_relay(VALUE).await;
    set_and_get(&proxy, "warm", MEGABYTE).await;
    let (before, so_far) = (peak(&proxy), relay.bytes(Direction::ToClient));
    let mut slow = ask_and_not_read(&proxy).await;
    // The bytes sent so far sit in kernel socket buffers, which grow to a few megabytes each.
    let read_ahead = wait_until_stalled(&relay, so_far).await;
    assert!(
        read_ahead < VALUE / 4,
        "{read_ahead} bytes have been read from the upstream for a client that reads nothing"
    );
    assert!(growth(&proxy, before) < MAX_GROWTH, "{} bytes more", growth(&proxy, before));
    // Other clients are served in the meantime.
    let mut other = ByteClient::connect(proxy.address()).await;
    assert_eq!(other.call(&["STRLEN", "large"]).await, Value::Integer(VALUE.cast_signed()));

    let head = format!("${VALUE}\r\n");
    let mut start = vec![0; head.len()];
    slow.read_exact(&mut start).await.expect("a reply");
    assert_eq!(start, head.as_bytes());
    discard(&mut slow, VALUE).await;
}

/// A client that stops reading for a while must still get its whole reply. The kernel treats a persistent zero window
/// like unacknowledged data, so the proxy's TCP timeouts could drop such a client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_pauses_reading_still_gets_the_whole_reply() {
    const VALUE: u64 = 64 * MEGABYTE;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let last = (VALUE - 1).to_string();
    assert_eq!(upstream.command(&["SETRANGE", "large", &last, "x"]).await, Value::Integer(VALUE.cast_signed()));
    let quick = options(shared(Kind::any(), 3).await.addresses(), &upstream.address()).set_all(&[
        ("tcp.keepalive_idle_ms", 1_000),
        ("tcp.keepalive_interval_ms", 1_000),
        ("tcp.keepalive_probes", 1),
    ]);
    let proxy = Proxy::start(PROXY, quick).await;
    let mut slow = ask_and_not_read(&proxy).await;
    tokio::time::sleep(Duration::from_secs(8)).await;
    let head = format!("${VALUE}\r\n");
    let mut start = vec![0; head.len()];
    slow.read_exact(&mut start).await.expect("a reply");
    discard(&mut slow, VALUE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_clients_that_do_not_read_cost_a_buffer_each() {
    const CLIENTS: u64 = 60;
    // One buffer of the default `limits.buffer_bytes` per direction, doubled to allow for everything else.
    const EACH: u64 = 4 * 65_536;
    let (_upstream, relay, proxy) = behind_relay(8 * MEGABYTE).await;
    let (before, so_far) = (peak(&proxy), relay.bytes(Direction::ToClient));
    let slow = join_all((0..CLIENTS).map(|_| ask_and_not_read(&proxy))).await;
    wait_until_stalled(&relay, so_far).await;
    let grown = growth(&proxy, before);
    // A shared connection does not wait for slow readers. The proxy buffers their unread replies, up to the limit plus
    // allocator overhead.
    let unread = if sharing() { 64 * MEGABYTE } else { 0 };
    assert!(grown < CLIENTS * EACH + MAX_GROWTH + unread, "{grown} bytes for {CLIENTS} clients");
    drop(slow);
    let gone = async || proxy.counter("connected_clients").await == 1;
    eventually(gone, "the proxy to notice that they have left").await;
}

/// Back-pressure: while the upstream does not read, the proxy stops reading from the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_upstream_pauses_reading_from_the_client() {
    const VALUE: u64 = 128 * MEGABYTE;
    let (_upstream, relay, proxy) = behind_relay(MEGABYTE).await;
    let before = peak(&proxy);
    relay.set(Direction::ToServer, support::Fault::Stall);
    let mut stream = TcpStream::connect(proxy.address()).await.expect("the proxy accepts");
    let writing = async {
        stream.write_all(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE}\r\n").as_bytes()).await?;
        let piece = vec![b'v'; usize::try_from(MEGABYTE).expect("a megabyte")];
        let mut written = 0;
        while written < VALUE {
            match tokio::time::timeout(Duration::from_millis(500), stream.write_all(&piece)).await {
                Ok(done) => done?,
                Err(_stuck) => break,
            }
            written += MEGABYTE;
        }
        std::io::Result::Ok(written)
    };
    let written = writing.await.expect("the connection stays");
    assert!(written < VALUE / 4, "{written} bytes have been taken from the client");
    assert!(growth(&proxy, before) < MAX_GROWTH, "{} bytes more", growth(&proxy, before));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_larger_than_the_buffer_follows_a_local_reply() {
    const VALUE: usize = 200_000;
    const ROUNDS: usize = 40;
    let front = Front::start(Kind::any()).await;
    front.upstream.command(&["SET", "large", &"v".repeat(VALUE)]).await;
    let mut client = front.proxy.connect().await;
    client.send_raw("GET large\r\nRUNLOCK job none\r\n".repeat(ROUNDS)).await;
    for round in 0..ROUNDS {
        assert_eq!(client.read_reply().await, Value::bulk("v".repeat(VALUE)), "round {round}");
        assert_eq!(client.read_reply().await, Value::Integer(0), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_push_message_passes_when_a_lock_command_ends() {
    let front = Front::start(Kind::any()).await;
    let mut client = front.proxy.connect().await;
    client.call(&["HELLO", "3"]).await;
    client.call(&["SUBSCRIBE", "news"]).await;
    assert!(!client.call(&["RLOCK", "message", "60000"]).await.is_error());
    // Pair each message with lock commands, so that some message arrives while a lock command is in flight.
    let message = "m".repeat(150_000);
    for _ in 0..20 {
        client.send_raw("RUNLOCK message none\r\n".repeat(8)).await;
        front.upstream.command(&["PUBLISH", "news", &message]).await;
        let (mut answers, mut messages) = (0, 0);
        while answers < 8 || messages < 1 {
            match client.read_reply().await {
                Value::Integer(0) => answers += 1,
                _ => messages += 1,
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_larger_than_the_buffer_follows_a_lock_reply() {
    let kind = Kind::any();
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let options = options(shared(kind, 3).await.addresses(), &upstream.address()).set("limits.buffer_bytes", 4_096);
    let proxy = Proxy::start(PROXY, options).await;
    voting(&proxy, shared(kind, 3).await).await;
    let mut client = proxy.connect().await;
    let value = "v".repeat(20_000);
    assert_eq!(client.call(&["SET", "a", &value]).await, Value::ok());
    let reply = format!(":0\r\n$20000\r\n{value}\r\n");
    for _ in 0..200 {
        client.send_raw("RUNLOCK fits x\r\nGET a\r\n").await;
        client.expect_bytes(&reply).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deep_pipeline_whose_replies_are_read_late_passes_whole() {
    let front = Front::start(Kind::any()).await;
    let mut client = front.proxy.connect().await;
    let value = "x".repeat(1_000);
    client.send_raw("SET a ".to_owned() + &value + "\r\n" + &"GET a\r\n".repeat(50_000)).await;
    client.expect_bytes("+OK\r\n").await;
    let reply = format!("$1000\r\n{value}\r\n").repeat(1_000);
    for _ in 0..50 {
        client.expect_bytes(&reply).await;
    }
}

/// The proxy relays a value larger than Redis's default limit of 512 MiB, which a server can be configured to accept,
/// and still serves locks afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_is_granted_after_a_value_beyond_the_protocol_limit() {
    const LENGTH: u64 = 513 * MEGABYTE;
    let kind = Kind::any_with(Feature::HugeArguments);
    let upstream =
        Server::start(kind, ServerOptions { max_bulk_bytes: Some(600 * MEGABYTE), ..ServerOptions::default() }).await;
    let proxy = proxy_before(kind, &upstream.address()).await;
    voting(&proxy, shared(kind, 3).await).await;
    let mut client = proxy.connect().await;
    client.send_raw(format!("*2\r\n$6\r\nSTRLEN\r\n${LENGTH}\r\n")).await;
    let piece = vec![b'k'; 1024 * 1024];
    for _ in 0..LENGTH / MEGABYTE {
        client.send_raw(&piece).await;
    }
    client.send_raw("\r\n").await;
    assert_eq!(client.read_reply().await, Value::Integer(0));
    granted(&client.call(&["RLOCK", "behind-a-long-value", LONG]).await);
}

#[tokio::test]
async fn bulk_over_the_limit_is_refused_at_any_length() {
    let kind = Kind::any_with(Feature::ReferenceReplies);
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let limited = options(shared(kind, 3).await.addresses(), &upstream.address());
    let limited = Proxy::start(PROXY, limited.set("limits.relayed_bulk_bytes", 16_384)).await;
    let unlimited = proxy_before(kind, &upstream.address()).await;
    // Without a limit in the proxy, the server rejects the oversized value itself, with the same error.
    for (proxy, length) in [(&limited, 16_385_u64), (&limited, 513 * MEGABYTE), (&unlimited, 513 * MEGABYTE)] {
        let mut client = proxy.connect().await;
        client.send_raw(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${length}\r\n")).await;
        client.expect_bytes(format!("-{}\r\n", error::BULK_LENGTH)).await;
        client.expect_closed().await;
    }
}
