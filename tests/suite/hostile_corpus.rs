//! The seed corpus of the `request` fuzz target, replayed against the running proxy. Each malformed, oversized or
//! truncated stream is sent whole, byte by byte, and over connections that break. Meanwhile another client locks and
//! unlocks and must get every reply, and afterwards no connection or descriptor may be leaked.

use std::fs;
use std::path::Path;

use support::{Kind, Proxy, ProxyOptions, Server, ServerOptions, TIMEOUT, eventually, shared, unique_key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::common::{Bystander, patient, start};

/// How many bytes at the start of each hostile input the test sends one at a time.
const DRIPPED_BYTES: usize = 150;

/// Returns the hostile inputs to send to the proxy: those of the committed corpus, plus some that are too large to
/// commit.
fn streams() -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/request");
    let files = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut streams: Vec<_> = files.map(|file| fs::read(file.expect("readable").path()).expect("readable")).collect();
    assert!(streams.len() > 50, "{} has only {} files", folder.display(), streams.len());
    streams.extend([
        [&b"*2\r\n$4\r\nECHO\r\n$2000000\r\n"[..], &b"x".repeat(2_000_000), b"\r\n"].concat(),
        [&b"*5000\r\n"[..], &b"$4\r\nPING\r\n".repeat(5_000)].concat(),
        b"\r\n".repeat(100_000),
        b"*0\r\n".repeat(100_000),
        b"PING\r\n".repeat(10_000),
    ]);
    streams
}

/// Sends a stream, half-closes the connection, and discards the replies until the proxy closes it.
async fn at_once(proxy: &Proxy, stream: &[u8]) {
    let socket = TcpStream::connect(proxy.address()).await.expect("it accepts");
    let (mut from, mut to) = socket.into_split();
    let sent = async {
        // The proxy may have closed the connection already.
        let _ = to.write_all(stream).await;
        let _ = to.shutdown().await;
    };
    let mut answer = vec![0; 65_536];
    // A reset counts as EOF.
    let read = async { while matches!(from.read(&mut answer).await, Ok(length) if length > 0) {} };
    let both = async { tokio::join!(sent, read) };
    let shown = stream.get(..80).unwrap_or(stream).escape_ascii();
    timeout(TIMEOUT, both).await.unwrap_or_else(|_| panic!("no end to \"{shown}\""));
}

/// Sends all streams concurrently, one byte of each in turn, then closes or resets the connections.
async fn byte_by_byte(proxy: &Proxy, streams: &[Vec<u8>]) {
    let mut clients = Vec::new();
    for stream in streams {
        clients.push((proxy.connect().await, stream));
    }
    for position in 0..DRIPPED_BYTES {
        for (client, stream) in &mut clients {
            if let Some(byte) = stream.get(position) {
                // Some connections have already been closed after a protocol error.
                let _ = client.try_send_raw([*byte]).await;
            }
        }
    }
    for (index, (mut client, stream)) in clients.into_iter().enumerate() {
        match index % 3 {
            0 => drop(client),
            1 => client.reset(),
            _ => {
                let _ = client.try_send_raw(stream.get(DRIPPED_BYTES..).unwrap_or_default()).await;
            }
        }
    }
}

/// Whether the proxy under test has an upstream server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Upstream {
    Absent,
    Present,
}

async fn replay_corpus(options: ProxyOptions, upstream: Upstream) {
    // The streams take locks whose names other tests may use.
    let proxy = start(options.set("key_prefix", unique_key("corpus"))).await;
    let streams = streams();
    let bystander = match upstream {
        Upstream::Absent => Bystander::beside(&proxy).await,
        Upstream::Present => Bystander::beside_with_writes(&proxy).await,
    };

    // Warm up, so that descriptors that are opened once and kept are part of the baseline.
    for stream in &streams {
        at_once(&proxy, stream).await;
    }
    // The bystander and the connection that sends INFO.
    let all_gone = async || proxy.counter("connected_clients").await == 2;
    eventually(all_gone, "the first pass to be gone").await;
    let descriptors = proxy.footprint().descriptors;

    for stream in &streams {
        at_once(&proxy, stream).await;
    }
    byte_by_byte(&proxy, &streams).await;
    eventually(all_gone, "all other clients to disconnect").await;
    let returned = async || proxy.footprint().descriptors <= descriptors;
    eventually(returned, format_args!("only {descriptors} descriptors to be open")).await;

    bystander.was_served().await;
    let log = proxy.log();
    assert!(!log.contains("panicked"), "{log}");
    assert_eq!(proxy.exit_status(), None);
}

#[tokio::test]
async fn no_stream_of_the_corpus_harms_another_client() {
    replay_corpus(patient(shared(Kind::any(), 3).await.addresses()), Upstream::Absent).await;
}

#[tokio::test]
async fn no_stream_of_the_corpus_harms_others_with_an_upstream() {
    // Dragonfly would stall while it fills a buffer for the 512 MiB that one stream announces.
    let limited = ServerOptions { max_bulk_bytes: Some(16 << 20), ..ServerOptions::default() };
    let upstream = Server::start(Kind::any(), limited).await;
    let options = patient(shared(Kind::any(), 3).await.addresses());
    replay_corpus(options.argument("--upstream").argument(upstream.address()), Upstream::Present).await;
}
