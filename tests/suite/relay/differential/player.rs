//! Runs a script and records, for each connection, every byte received and how the stream ended.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use support::{Server, TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::frames::Frames;
use super::script::{Script, Step};
use crate::common::Random;

/// How outgoing bytes are split into writes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cut {
    /// The test client sends each step of its command sequence in a single write.
    Whole,
    /// The test client sends one byte per write.
    Bytes,
    /// The test client sends chunks of random length, generated from this seed.
    Random(u64),
}

/// How a test connection's reply stream ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    InOrder,
    Reset,
}

/// Everything that one connection received.
#[derive(PartialEq, Eq)]
pub(super) struct Received {
    pub(super) bytes: Vec<u8>,
    pub(super) end: End,
}

/// Everything that was received while a test's command sequence ran, by connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Transcript(pub(super) Vec<Received>);

/// Clears `server`, then sends the command sequence `script` to `address`, which is that server or a proxy in front of
/// it.
///
/// Afterwards every connection is half-closed and read to EOF. Returns an error if a reply or the EOF never arrives.
pub(super) async fn play(script: &Script, address: &str, server: &Server, cut: Cut) -> Result<Transcript, String> {
    let can_stall = stalls_after_blocking(server).await;
    empty(server).await;
    let mut connections = Vec::new();
    for _ in 0..script.connections {
        connections.push(Connection::open(address).await);
    }
    for (number, step) in script.steps.iter().enumerate() {
        let location = || format!("step {} of \"{}\" to {address}, {cut:?}", number + 1, script.name);
        match step {
            Step::Send { connection, bytes, replies } => {
                let cut = if can_stall && may_block(bytes) { Cut::Whole } else { cut };
                connections[*connection].send(bytes, cut).await;
                connections[*connection].receive(*replies, location).await?;
            }
            Step::Receive { connection, replies } => connections[*connection].receive(*replies, location).await?,
            Step::Blocked(clients) => {
                let clients = clients.to_string();
                let blocked = async || server.info("blocked_clients").await.as_ref() == Some(&clients);
                eventually(blocked, format!("{clients} blocked clients: {}", location())).await;
            }
            Step::HalfClose(connection) => connections[*connection].half_close(),
            Step::Closed(connection) => connections[*connection].receive(usize::MAX, location).await?,
        }
    }
    let mut received = Vec::new();
    for mut connection in connections {
        connection.half_close();
        connection.receive(usize::MAX, || format!("the end of \"{}\" to {address}, {cut:?}", script.name)).await?;
        received.push(connection.close(script.is_masked).await);
    }
    Ok(Transcript(received))
}

/// Valkey 9 before 9.1.2 never runs a request whose beginning it has read together with a blocking command, and whose
/// end arrives while that blocks: <https://github.com/valkey-io/valkey/pull/4531>.
async fn stalls_after_blocking(server: &Server) -> bool {
    let version = server.info("valkey_version").await.unwrap_or_default();
    version.starts_with("9.0.") || ["9.1.0", "9.1.1"].contains(&version.as_str())
}

fn may_block(requests: &[u8]) -> bool {
    const PREFIXES: [&str; 6] = ["BLPOP", "BRPOP", "BLM", "BZ", "WAIT", "BLOCK"];
    let begins_with = |word: &[u8], prefix: &str| {
        word.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix.as_bytes()))
    };
    requests.split(u8::is_ascii_whitespace).any(|word| PREFIXES.iter().any(|prefix| begins_with(word, prefix)))
}

/// Resets all server state that a test's commands can observe. Errors are ignored: a server that rejects one of the
/// reset commands has no such state.
async fn empty(server: &Server) {
    let mut client = server.connect().await;
    for command in [&["FLUSHALL"][..], &["SCRIPT", "FLUSH"], &["FUNCTION", "FLUSH"], &["CONFIG", "RESETSTAT"]] {
        client.call(command).await;
    }
}

/// Describes the first difference between `other` and `reference`, or returns `None` if there is none. With
/// `compare_ends`, how each connection ended must match too.
pub(super) fn difference(reference: &Transcript, other: &Transcript, compare_ends: bool) -> Option<String> {
    let pairs = reference.0.iter().zip(&other.0).enumerate();
    for (connection, (expected, found)) in pairs {
        let connection = char::from(b'A' + u8::try_from(connection).unwrap_or_default());
        if expected.bytes != found.bytes {
            let same = expected.bytes.iter().zip(&found.bytes).take_while(|(one, other)| one == other).count();
            let around = |bytes: &[u8]| {
                let piece = &bytes[same.saturating_sub(60)..bytes.len().min(same + 60)];
                format!("{} bytes, there \"{}\"", bytes.len(), piece.escape_ascii())
            };
            let (expected, found) = (around(&expected.bytes), around(&found.bytes));
            return Some(format!("{connection} differs at byte {same}:\n  expected {expected}\n  found    {found}"));
        }
        if compare_ends && expected.end != found.end {
            return Some(format!("{connection} ends with {:?}, expected {:?}", found.end, expected.end));
        }
    }
    assert_eq!(reference.0.len(), other.0.len(), "transcripts of the same script");
    None
}

struct Connection {
    /// The write half of the connection; `None` once it has been shut down.
    sink: Option<OwnedWriteHalf>,
    progress: watch::Receiver<Progress>,
    received: Arc<Mutex<Vec<u8>>>,
    listener: JoinHandle<End>,
    /// Total number of replies that the test has asked to wait for on this connection so far.
    awaited: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    replies: usize,
    has_ended: bool,
}

impl Connection {
    async fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).await.expect("it accepts connections");
        // Otherwise the kernel would coalesce the chunks.
        stream.set_nodelay(true).expect("the socket option can be set");
        let (source, sink) = stream.into_split();
        let (report, progress) = watch::channel(Progress::default());
        let received = Arc::default();
        let listener = tokio::spawn(listen(source, Arc::clone(&received), report));
        Self { sink: Some(sink), progress, received, listener, awaited: 0 }
    }

    async fn send(&mut self, bytes: &[u8], cut: Cut) {
        let Some(sink) = &mut self.sink else { panic!("a script sends nothing after its half-close") };
        for piece in pieces(bytes, cut) {
            let writing = timeout(TIMEOUT, sink.write_all(piece)).await;
            // Writes fail once the server has closed. Only what it sent is compared.
            if writing.expect("what is sent is read").is_err() {
                return;
            }
            if !matches!(cut, Cut::Whole) {
                pause_for_reader();
            }
        }
    }

    /// Waits for `replies` more replies, or for the end of the stream. On a timeout, returns an error that includes
    /// `location()`, a description of the current test step.
    async fn receive(&mut self, replies: usize, location: impl FnOnce() -> String) -> Result<(), String> {
        let wanted = self.awaited.saturating_add(replies);
        let come = self.progress.wait_for(|progress| progress.has_ended || progress.replies >= wanted);
        let is_late = timeout(TIMEOUT, come).await.is_err();
        self.awaited = wanted;
        if !is_late {
            return Ok(());
        }
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let tail = &received[received.len().saturating_sub(300)..];
        Err(format!("gave up after {TIMEOUT:?} at {}; last received: \"{}\"", location(), tail.escape_ascii()))
    }

    /// Half-closes the connection by dropping its write half.
    fn half_close(&mut self) {
        self.sink = None;
    }

    async fn close(self, is_masked: bool) -> Received {
        let end = self.listener.await.expect("listening does not panic");
        let bytes = std::mem::take(&mut *self.received.lock().unwrap_or_else(PoisonError::into_inner));
        Received { bytes: if is_masked { masked(&bytes) } else { bytes }, end }
    }
}

/// The proxy's own probes of the upstream, as MONITOR prints them.
const PROBES: [&[u8]; 4] =
    [b" \"ECHO\" \"redlock-proxy\"\r\n", b" \"ROLE\"\r\n", b" \"HELLO\" \"2\"\r\n", b" \"INFO\" \"server\"\r\n"];

fn probes_in(bytes: &[u8]) -> usize {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    lines.filter_map(monitored).filter(|(_, command)| PROBES.contains(command)).count()
}

async fn listen(mut source: OwnedReadHalf, received: Arc<Mutex<Vec<u8>>>, report: watch::Sender<Progress>) -> End {
    let (mut frames, mut probes) = (Frames::default(), 0);
    let mut buffer = vec![0; 256 * 1024];
    loop {
        let read = source.read(&mut buffer).await;
        let end = match read {
            Ok(0) => End::InOrder,
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => End::Reset,
            Err(error) => panic!("reading fails: {error}"),
            Ok(length) => {
                received.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(&buffer[..length]);
                probes += probes_in(&buffer[..length.min(16_384)]);
                let replies = frames.push(&buffer[..length]) - probes;
                report.send_modify(|progress| progress.replies = replies);
                continue;
            }
        };
        report.send_modify(|progress| progress.has_ended = true);
        return end;
    }
}

/// Sleeps just long enough that the peer usually reads one chunk before the next arrives. tokio's timers are too coarse
/// for this.
pub(super) fn pause_for_reader() {
    std::thread::sleep(Duration::from_micros(10));
}

fn pieces(bytes: &[u8], cut: Cut) -> Vec<&[u8]> {
    let mut random = Random::new(if let Cut::Random(seed) = cut { seed } else { 0 });
    let mut rest = bytes;
    let mut pieces = Vec::new();
    while !rest.is_empty() {
        let length = match cut {
            Cut::Whole => rest.len(),
            Cut::Bytes => 1,
            // Small relative to the input, to get many boundaries, but scaled with it so that there are never too many.
            Cut::Random(_) => 1 + random.below(16.max(bytes.len() / 50)),
        };
        let (piece, remainder) = rest.split_at(length.min(rest.len()));
        pieces.push(piece);
        rest = remainder;
    }
    pieces
}

/// Returns the stream with only its nondeterministic parts normalized:
///
/// * the connection id in the reply to HELLO: the number that follows `id`;
/// * the time and client address at the start of MONITOR lines: `+1700000000.123456 [0 127.0.0.1:50000]`;
/// * the MONITOR lines for the proxy's probes of its upstream, which are removed: to the server the proxy is just
///   another client, so MONITOR is right to show them.
fn masked(bytes: &[u8]) -> Vec<u8> {
    const ID: &[u8] = b"$2\r\nid\r\n:";
    let mut masked = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    while !rest.is_empty() {
        if let Some(remainder) = rest.strip_prefix(ID) {
            masked.extend_from_slice(ID);
            masked.push(b'N');
            rest = &remainder[remainder.iter().take_while(|byte| byte.is_ascii_digit()).count()..];
        } else if let Some((database, remainder)) = monitored(rest) {
            if let Some(remainder) = PROBES.iter().find_map(|probe| remainder.strip_prefix(*probe)) {
                rest = remainder;
                continue;
            }
            masked.extend_from_slice(b"+TIME [");
            masked.extend_from_slice(database);
            masked.extend_from_slice(b" ADDRESS]");
            rest = remainder;
        } else {
            masked.push(rest[0]);
            rest = &rest[1..];
        }
    }
    masked
}

/// Parses the prefix of a MONITOR line. Returns the database number and the bytes after the prefix.
fn monitored(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let time = bytes.strip_prefix(b"+")?;
    let digits = time.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
    let head = time[digits..].strip_prefix(b" [").filter(|_| digits > 0)?;
    let (database, address) = head.split_at(head.iter().position(|&byte| byte == b' ')?);
    let end = address.iter().position(|&byte| byte == b']')?;
    Some((database, &address[end + 1..]))
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.bytes[..self.bytes.len().min(1000)];
        write!(f, "\"{}\" ({} bytes) {:?}", shown.escape_ascii(), self.bytes.len(), self.end)
    }
}

#[test]
fn only_ids_and_monitor_line_prefixes_are_masked() {
    let probe = b"+OK\r\n+1.5 [0 127.0.0.1:5] \"ECHO\" \"redlock-proxy\"\r\n+1.5 [0 127.0.0.1:5] \"ROLE\"\r\n+1.5 [0 ";
    assert_eq!(masked(probe).escape_ascii().to_string(), b"+OK\r\n+1.5 [0 ".escape_ascii().to_string());
    let received = b"$2\r\nid\r\n:123\r\n$2\r\nix\r\n:1\r\n+1700.25 [9 127.0.0.1:5]\r\n+17 [0\r\n+12.5\r\n";
    let expected = b"$2\r\nid\r\n:N\r\n$2\r\nix\r\n:1\r\n+TIME [9 ADDRESS]\r\n+17 [0\r\n+12.5\r\n";
    assert_eq!(masked(received).escape_ascii().to_string(), expected.escape_ascii().to_string());
}

#[test]
fn pieces_concatenate_to_the_input() {
    let bytes: Vec<u8> = (0..=255).cycle().take(5000).collect();
    for cut in [Cut::Whole, Cut::Bytes, Cut::Random(1), Cut::Random(2)] {
        assert_eq!(pieces(&bytes, cut).concat(), bytes, "{cut:?}");
    }
}
