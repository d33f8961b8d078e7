//! Outbound connections and a minimal Redis client, used for primaries, the upstream, sentinels and the command line.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redlock_resp::{Answer, AnswerReader, ReplyScanner, encode_request};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{CONNECTION_ATTEMPT_DELAY, PRIMARY_REPLY_BYTES, READ_AHEAD_BYTES};
use crate::resolver::resolve;
use crate::tls::{ClientTls, Failure, explain_close};
use crate::{Address, EncryptedStream, Endpoint, Socket, Tcp, simulated};

/// Connects to a server, resolving its name on every call, and applies the options in `tcp`. Short-lived connections
/// pass `None` to keep the system defaults. Fails with `TimedOut` after at most `limit`.
pub async fn connect(endpoint: &Endpoint, tcp: Option<&Tcp>, limit: Duration) -> io::Result<Socket> {
    let began = Instant::now();
    let opened = timeout(limit, open(&endpoint.address, limit)).await;
    let socket = opened.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))?;
    if let Some(tcp) = tcp {
        socket.configure(tcp)?;
        socket.limit_unacknowledged(tcp)?;
    }
    let (Socket::Tcp(_), Some(tls)) = (&socket, &endpoint.tls) else { return Ok(socket) };
    // Use slightly less than the remaining time. The caller may have the same deadline, and would otherwise time out
    // first and miss the more specific error.
    let left = limit.saturating_sub(began.elapsed()) * 9 / 10;
    let encrypted = timeout(left, encrypt(socket, &endpoint.address, tls, Handshake::MayResume)).await;
    encrypted.unwrap_or_else(|_| Err(Failure::TimedOut.into()))
}

/// Connects to `endpoint` at one of `addresses`, instead of resolving its name. The caller applies a timeout.
pub async fn connect_to(endpoint: &Endpoint, addresses: Vec<SocketAddr>) -> io::Result<Socket> {
    let socket = connect_first(addresses).await?;
    match &endpoint.tls {
        Some(tls) => encrypt(socket, &endpoint.address, tls, Handshake::MayResume).await,
        None => Ok(socket),
    }
}

/// Whether a handshake may resume an earlier session, in which case the server presents no certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handshake {
    MayResume,
    Full,
}

/// Performs the TLS handshake with a server, which must present a certificate for its name.
pub(crate) async fn encrypt(socket: Socket, address: &Address, tls: &ClientTls, kind: Handshake) -> io::Result<Socket> {
    let (Socket::Tcp(stream), Address::Tcp { host, .. }) = (socket, address) else {
        return Err(io::Error::new(ErrorKind::Unsupported, "there is no TLS on a Unix socket"));
    };
    let mut config = tls.parts().map_err(io::Error::other)?;
    if kind == Handshake::Full {
        Arc::make_mut(&mut config).resumption = Resumption::disabled();
    }
    // Strip an IPv6 zone ID: it only has meaning on this host.
    let name = tls.files().server_name.as_deref().unwrap_or_else(|| host.split('%').next().unwrap_or(host));
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let stream = EncryptedStream::connect(stream, config, name).await.map_err(explain_close)?;
    tls.note_server(address, stream.session());
    Ok(Socket::Encrypted(Box::new(stream)))
}

pub(crate) async fn open(address: &Address, limit: Duration) -> io::Result<Socket> {
    match address {
        Address::Tcp { host, port } => {
            let is_slow = |_| io::Error::new(ErrorKind::TimedOut, "no answer from the name server in time");
            // Time out before the caller does, which would blame the server.
            let addresses = timeout(limit * 9 / 10, resolve(host, *port)).await.map_err(is_slow)??;
            connect_first(addresses).await
        }
        Address::Unix(path) => UnixStream::connect(path).await.map(Socket::Unix),
    }
}

/// Happy Eyeballs (RFC 8305): returns the first connection that succeeds. The next address is tried as soon as an
/// attempt fails or after a short delay, and address families alternate, so a dead first address costs little time.
async fn connect_first(addresses: Vec<SocketAddr>) -> io::Result<Socket> {
    let mut untried = alternating(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host name has no address");
    loop {
        attempts.extend(untried.next().map(dial));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(CONNECTION_ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

async fn dial(address: SocketAddr) -> io::Result<Socket> {
    match simulated::network() {
        Some(network) => network.connect(address).await.map(Socket::Simulated),
        None => TcpStream::connect(address).await.map(Socket::Tcp),
    }
}

/// Interleaves IPv4 and IPv6 addresses, keeping the resolver's order within each family.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.is_ipv6() == is_ipv6);
    let mut first = first.into_iter();
    let mut second = second.into_iter();
    let mut all = Vec::with_capacity(first.len() + second.len());
    while first.len() + second.len() > 0 {
        all.extend(first.next());
        all.extend(second.next());
    }
    all
}

/// The non-blocking byte stream under a [`Conversation`]. Reads and writes fail with `WouldBlock` if it is not ready.
pub trait Transport {
    /// Waits until the stream is ready for any of `interest`, or has failed.
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<()>> + Send;
    /// Appends available data to `buffer`. Returns 0 at EOF.
    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize>;
    /// Writes as many bytes as possible without blocking.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize>;
}

impl Transport for Socket {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<()>> + Send {
        Socket::ready(self, interest)
    }

    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        Socket::try_read(self, buffer)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Socket::try_write(self, bytes)
    }
}

/// A minimal pipelining client for the commands that the proxy itself sends to a Redis server. It has no timeouts:
/// callers apply their own.
///
/// An I/O error of kind `Other` means that the server sent a malformed reply. Error replies are returned like any other
/// reply.
#[derive(Debug)]
pub struct Conversation<T = Socket> {
    /// The stream to the server. A caller may take it for other uses once every request has been answered.
    pub transport: T,
    /// Encoded requests that have not been sent yet.
    pub output: BytesMut,
    input: BytesMut,
    reader: AnswerReader,
    deepest: usize,
}

impl<T: Transport> Conversation<T> {
    /// Creates a Redis client on `transport` that accepts replies of at most `longest` bytes and `deepest` levels of
    /// nesting.
    pub fn new(transport: T, longest: usize, deepest: usize) -> Self {
        Self {
            transport,
            output: BytesMut::new(),
            input: BytesMut::new(),
            reader: AnswerReader::new(longest, deepest),
            deepest,
        }
    }

    /// Limits later replies to `longest` bytes. All earlier replies must have been read.
    pub fn limit_answers(&mut self, longest: usize) {
        self.reader = AnswerReader::new(longest, self.deepest);
    }

    /// Sends `AUTH` if the endpoint has a password. Returns the server's error if authentication fails.
    pub async fn log_in(&mut self, endpoint: &Endpoint) -> io::Result<Option<Bytes>> {
        match (self.set_up(auth_command(endpoint).as_slice()).await?, endpoint.with_previous_password()) {
            (Some(error), Some(previous)) if error.starts_with(b"WRONGPASS") => {
                self.set_up(auth_command(&previous).as_slice()).await
            }
            (outcome, _) => Ok(outcome),
        }
    }

    /// Pipelines `commands` and reads their replies, in RESP2 or RESP3. Stops at the first error reply and returns it.
    pub async fn set_up(&mut self, commands: &[Vec<Vec<u8>>]) -> io::Result<Option<Bytes>> {
        for words in commands {
            encode_request(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut self.output);
        }
        for words in commands {
            if let Some(error) = self.next_reply().await?.strip_prefix(b"-") {
                return Ok(Some(naming_command(error.trim_ascii_end(), words)));
            }
        }
        Ok(None)
    }

    /// Sends one command and returns its undecoded reply, in RESP2 or RESP3.
    pub async fn ask_raw(&mut self, words: &[&[u8]]) -> io::Result<BytesMut> {
        encode_request(words, &mut self.output);
        self.next_reply().await
    }

    /// Waits for the next reply and returns it undecoded.
    pub async fn next_reply(&mut self) -> io::Result<BytesMut> {
        loop {
            if let Some(reply) = self.raw_reply()? {
                return Ok(reply);
            }
            self.advance().await?;
        }
    }

    /// Removes the next complete reply from the input buffer and returns it undecoded, or `None` if more bytes are
    /// needed. Skips RESP3 push messages.
    pub fn raw_reply(&mut self) -> io::Result<Option<BytesMut>> {
        loop {
            let scan = ReplyScanner::new(self.deepest).scan(&self.input).map_err(io::Error::other)?;
            match scan.ended {
                Some(b'>') => self.input.advance(scan.consumed),
                Some(_) => return Ok(Some(self.input.split_to(scan.consumed))),
                None if scan.consumed > PRIMARY_REPLY_BYTES => {
                    return Err(io::Error::other("a reply that is too long"));
                }
                None => return Ok(None),
            }
        }
    }

    /// Sends one command and returns its decoded reply. RESP2 only.
    pub async fn ask(&mut self, words: &[&[u8]]) -> io::Result<Answer> {
        encode_request(words, &mut self.output);
        self.answer_to(words).await
    }

    /// Waits for the next reply, which belongs to the command `words` that is already in `output` or sent.
    pub async fn answer_to(&mut self, words: &[&[u8]]) -> io::Result<Answer> {
        Ok(match self.next_answer().await? {
            Answer::Error(error) => Answer::Error(naming_command(&error, words)),
            answer => answer,
        })
    }

    /// Waits for the next reply and decodes it, writing `output` in the meantime.
    pub async fn next_answer(&mut self) -> io::Result<Answer> {
        self.write()?;
        loop {
            if let Some(answer) = self.answer()? {
                return Ok(answer);
            }
            self.advance().await?;
        }
    }

    /// Sends one command and parses the reply with `take`, which returns `None` while it needs more bytes. The custom
    /// parser lets callers handle peers that may not speak RESP.
    pub async fn ask_with<R>(
        &mut self,
        words: &[&[u8]],
        take: fn(&mut BytesMut) -> io::Result<Option<R>>,
    ) -> io::Result<R> {
        encode_request(words, &mut self.output);
        loop {
            if let Some(reply) = take(&mut self.input)? {
                return Ok(reply);
            }
            self.advance().await?;
        }
    }

    /// Performs one I/O step: writes, waits for readiness, then reads.
    async fn advance(&mut self) -> io::Result<()> {
        self.write()?;
        let wanted = if self.output.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
        self.transport.ready(wanted).await?;
        self.read(READ_AHEAD_BYTES).map(drop)
    }

    /// Writes as much of `output` as possible without blocking.
    pub fn write(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.transport.try_write(&self.output) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.output.advance(written),
                Err(error) if is_temporary(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reserves `bytes` of buffer space and reads without blocking. Returns whether any data was read.
    pub fn read(&mut self, bytes: usize) -> io::Result<bool> {
        self.input.reserve(bytes);
        match self.transport.try_read(&mut self.input) {
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "connection closed")),
            Ok(_) => Ok(true),
            Err(error) if is_temporary(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Decodes the next complete reply in the input buffer, if there is one.
    #[inline]
    pub fn answer(&mut self) -> io::Result<Option<Answer>> {
        self.reader.decode(&mut self.input).map_err(io::Error::other)
    }
}

/// Builds the `AUTH` command for the endpoint, if it has a password. Without a user name it uses the one-argument form,
/// which servers without ACLs also accept.
pub fn auth_command(endpoint: &Endpoint) -> Option<Vec<Vec<u8>>> {
    let password = endpoint.password.as_ref()?.expose();
    let words = ["AUTH"].into_iter().chain(endpoint.user.as_deref()).chain([&*password]);
    Some(words.map(|word| word.as_bytes().to_vec()).collect())
}

/// Returns `error`, the reply to the command in `words`, with the command's name appended if it is a `NOPERM` error
/// that lacks it. Dragonfly does not say which permission is missing.
pub fn naming_command(error: &[u8], words: &[impl AsRef<[u8]>]) -> Bytes {
    match words.first() {
        Some(name) if error.starts_with(b"NOPERM") && !error.ends_with(b"command") => {
            [error, b" (refused: '", &name.as_ref().to_ascii_lowercase(), b"')"].concat().into()
        }
        _ => Bytes::copy_from_slice(error),
    }
}

/// Whether `error` only means that the operation should be retried.
pub fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Lets the `redis` crate, which does its own I/O, use a `Socket` as its connection.
impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Encrypted(stream) => stream.poll_read(cx, buffer),
            Self::Simulated(stream) => {
                stream.poll_ready(cx, Interest::READABLE).map(|()| stream.try_read(buffer).map(drop))
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Encrypted(stream) => stream.poll_write(cx, bytes),
            Self::Simulated(stream) => stream.poll_ready(cx, Interest::WRITABLE).map(|()| stream.try_write(bytes)),
        }
    }

    /// Does nothing: bytes reported as written are already in the kernel.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

#[cfg(test)]
mod tests;
