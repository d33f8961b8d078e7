//! A raw TCP client that sends exactly the given bytes.
//!
//! The proxy's guarantees are at the byte level: pipelines split in the middle of an argument, replies on a half-closed
//! connection, resets, replies that must *not* arrive yet. Client libraries hide all of that. Every wait panics after
//! [`TIMEOUT`] and shows the bytes read so far, so a test never hangs and needs no timeout of its own.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::resp::{Value, encode_command, parse};
use crate::sockets::{self, Stream};
use crate::waiting::TIMEOUT;

/// A TCP connection with byte-level control over what is sent and received.
pub struct ByteClient {
    stream: Stream,
    /// Bytes received but not yet consumed.
    buffer: Vec<u8>,
}

impl ByteClient {
    /// Connects to `host:port`; panics when nothing listens there.
    pub async fn connect(address: impl AsRef<str>) -> Self {
        let address = address.as_ref();
        Self::try_connect(address).await.unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"))
    }

    /// Connects to `host:port`.
    pub async fn try_connect(address: impl AsRef<str>) -> io::Result<Self> {
        let connecting = sockets::connect(address.as_ref());
        let stream = timeout(TIMEOUT, connecting).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        Ok(Self::from(stream))
    }

    /// Sends these bytes without RESP encoding; panics if the write fails.
    pub async fn send_raw(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send_raw(bytes).await.expect("the peer takes what is sent");
    }

    /// Like `send_raw`, but returns write errors. Use it when the peer may have closed the connection.
    pub async fn try_send_raw(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        let writing = self.stream.write_all(bytes.as_ref());
        timeout(TIMEOUT, writing).await.unwrap_or_else(|_| panic!("the peer has not read for {TIMEOUT:?}"))
    }

    /// Sends a command as an array of bulk strings and does not wait for its reply.
    pub async fn send<A: AsRef<[u8]>>(&mut self, arguments: &[A]) {
        self.send_raw(encode_command(arguments)).await;
    }

    /// Sends a command and reads its reply.
    pub async fn call<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> Value {
        self.send(arguments).await;
        self.read_reply().await
    }

    /// Reads the next reply; panics if the connection ends first.
    pub async fn read_reply(&mut self) -> Value {
        match self.try_read_reply().await {
            Ok(value) => value,
            Err(error) => panic!("no reply: {error}; read so far: \"{}\"", self.buffer.escape_ascii()),
        }
    }

    /// Reads the next `count` replies.
    pub async fn read_replies(&mut self, count: usize) -> Vec<Value> {
        let mut replies = Vec::with_capacity(count);
        while replies.len() < count {
            replies.push(self.read_reply().await);
        }
        replies
    }

    /// Reads the next reply. Fails with `UnexpectedEof` if the peer closes the connection, or `ConnectionReset` if it
    /// resets it.
    pub async fn try_read_reply(&mut self) -> io::Result<Value> {
        loop {
            match parse(&self.buffer) {
                Ok(Some((value, length))) => {
                    self.buffer.drain(..length);
                    return Ok(value);
                }
                Ok(None) => self.fill("a reply").await?,
                Err(reason) => panic!("not RESP: {reason}; read so far: \"{}\"", self.buffer.escape_ascii()),
            }
        }
    }

    /// Reads the next `count` bytes without parsing them.
    pub async fn read_exact_bytes(&mut self, count: usize) -> Vec<u8> {
        while self.buffer.len() < count {
            if let Err(error) = self.fill("bytes").await {
                panic!("not {count} bytes: {error}; read so far: \"{}\"", self.buffer.escape_ascii());
            }
        }
        self.buffer.drain(..count).collect()
    }

    /// Panics unless the next bytes received equal `expected`.
    pub async fn expect_bytes(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let found = self.read_exact_bytes(expected.len()).await;
        assert!(found == expected, "expected \"{}\", found \"{}\"", expected.escape_ascii(), found.escape_ascii());
    }

    /// Reads all bytes until EOF; panics on a reset.
    pub async fn read_to_end(&mut self) -> Vec<u8> {
        loop {
            match self.fill("the end of the stream").await {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return std::mem::take(&mut self.buffer),
                Err(error) => panic!("not an orderly end: {error}; read so far: \"{}\"", self.buffer.escape_ascii()),
            }
        }
    }

    /// Panics unless the next read is EOF, with no data before it.
    pub async fn expect_eof(&mut self) {
        let rest = self.read_to_end().await;
        assert!(rest.is_empty(), "expected the end of the stream, found \"{}\"", rest.escape_ascii());
    }

    /// Waits for EOF or a reset, ignoring any data before it; panics if the connection stays open.
    pub async fn expect_closed(&mut self) {
        while self.fill("the end of the connection").await.is_ok() {}
    }

    /// Returns whether the peer has closed or reset the connection. Uses a non-blocking peek, as client libraries do
    /// before they send.
    pub fn has_ended(&self) -> bool {
        match self.stream.has_data() {
            Ok(has_data) => !has_data && self.buffer.is_empty(),
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    /// Returns whether nothing arrives for `duration`, to check that a reply is not sent too early. Silence alone
    /// proves little, so the test should then trigger the reply.
    pub async fn is_quiet_for(&mut self, duration: Duration) -> bool {
        self.buffer.is_empty()
            && timeout(duration, poll_fn(|context| self.stream.poll_readable(context))).await.is_err()
    }

    /// Half-closes the connection. Replies can still be read.
    pub async fn shutdown_write(&mut self) {
        self.stream.shutdown().await.expect("our direction is open");
    }

    /// Closes the connection with RST instead of FIN.
    pub fn reset(self) {
        self.stream.reset();
    }

    /// Returns the local address, which the peer sees as its remote address.
    pub fn local_address(&self) -> String {
        self.stream.local_address().to_string()
    }

    async fn fill(&mut self, awaited: &str) -> io::Result<()> {
        self.buffer.reserve(64 * 1024);
        let reading = self.stream.read_buf(&mut self.buffer);
        let Ok(read) = timeout(TIMEOUT, reading).await else {
            panic!("gave up after {TIMEOUT:?} waiting for {awaited}; read so far: \"{}\"", self.buffer.escape_ascii());
        };
        match read? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection")),
            _ => Ok(()),
        }
    }
}

/// Wraps either end of a connection, so a test can also play the server.
impl From<Stream> for ByteClient {
    fn from(stream: Stream) -> Self {
        Self { stream, buffer: Vec::new() }
    }
}

impl fmt::Debug for ByteClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ByteClient({:?}, \"{}\" unread)", self.stream, self.buffer.escape_ascii())
    }
}
