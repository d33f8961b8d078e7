//! Opening connections, and the conversation with a Redis server: written once, for primaries, the upstream, sentinels and
//! the command line.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use super::{EncryptedStream, Socket};
use crate::config::{Address, Endpoint, Tcp};
use crate::limits::{NEXT_ADDRESS_AFTER, PRIMARY_REPLY_BYTES, READ_AHEAD_BYTES};
use crate::protocol::{Answer, AnswerReader, ReplyScanner, encode_request};
use crate::tls::{ClientTls, Failure};

/// Connects to a server, whose name is resolved each time, and sets the socket's options; `None` leaves the system's own,
/// for a connection of a moment. Takes at most `limit`: an error of the kind `TimedOut` says that it was over.
pub async fn connect(endpoint: &Endpoint, tcp: Option<&Tcp>, limit: Duration) -> io::Result<Socket> {
    let began = Instant::now();
    let opened = timeout(limit, open(&endpoint.address)).await;
    let socket = opened.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))?;
    if let Some(tcp) = tcp {
        socket.configure(tcp)?;
        socket.limit_unacknowledged(tcp)?;
    }
    let (Socket::Tcp(_), Some(tls)) = (&socket, &endpoint.tls) else { return Ok(socket) };
    // A little less than is left: who called may give up at the same moment, and would not learn why.
    let left = limit.saturating_sub(began.elapsed()) * 9 / 10;
    let encrypted = timeout(left, encrypt(socket, &endpoint.address, tls)).await;
    encrypted.unwrap_or_else(|_| Err(Failure::Silence.into()))
}

/// Begins TLS with a server, which must show a certificate for its name.
async fn encrypt(socket: Socket, address: &Address, tls: &ClientTls) -> io::Result<Socket> {
    let (Socket::Tcp(stream), Address::Tcp { host, .. }) = (socket, address) else {
        return Err(io::Error::new(ErrorKind::Unsupported, "there is no TLS on a Unix socket"));
    };
    let config = tls.parts().map_err(io::Error::other)?;
    // An address with a zone is one without it to everybody else.
    let name = tls.files().server_name.as_deref().unwrap_or_else(|| host.split('%').next().unwrap_or(host));
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    Ok(Socket::Encrypted(Box::new(EncryptedStream::connect(stream, config, name).await?)))
}

async fn open(address: &Address) -> io::Result<Socket> {
    match address {
        Address::Tcp { host, port } => {
            connect_first(lookup_host((host.as_str(), *port)).await?.collect()).await.map(Socket::Tcp)
        }
        Address::Unix(path) => UnixStream::connect(path).await.map(Socket::Unix),
    }
}

/// Connects to whichever address of a server answers first. As RFC 8305 has it, the next one is tried when the one before
/// has failed or has taken a while, and the families take turns: a name whose first address is dead costs a moment only.
async fn connect_first(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = alternating(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the host name has no address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
        }
    }
}

/// The addresses in the resolver's order, but IPv4 and IPv6 in turns.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.is_ipv6() == is_ipv6);
    let (mut first, mut second) = (first.into_iter(), second.into_iter());
    let mut all = Vec::with_capacity(first.len() + second.len());
    while first.len() + second.len() > 0 {
        all.extend(first.next());
        all.extend(second.next());
    }
    all
}

/// What a [`Conversation`] goes over: ask what is ready, try, and get `WouldBlock` when it is not.
pub trait Transport {
    /// Waits until it is ready for any of `interest`, or has failed.
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<()>> + Send;
    /// Appends what has come to `buffer`; 0 at the stream's end.
    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize>;
    /// Sends as much as is taken.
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

/// Commands of the proxy's own to a Redis server, and their answers. It has no time-outs: who asks knows how long to wait.
///
/// An error of the kind `Other` says that what came is no reply. An error reply is an answer like any other.
#[derive(Debug)]
pub struct Conversation<T = Socket> {
    /// What it goes over; may be taken for other use when all has been answered.
    pub transport: T,
    /// Requests that have not been sent.
    pub output: BytesMut,
    input: BytesMut,
    reader: AnswerReader,
    deepest: usize,
}

impl<T: Transport> Conversation<T> {
    /// A conversation in which answers have at most `longest` bytes and `deepest` levels.
    pub fn new(transport: T, longest: usize, deepest: usize) -> Self {
        Self {
            transport,
            output: BytesMut::new(),
            input: BytesMut::new(),
            reader: AnswerReader::new(longest, deepest),
            deepest,
        }
    }

    /// From here on answers have at most `longest` bytes. All before must have been read.
    pub fn limit_answers(&mut self, longest: usize) {
        self.reader = AnswerReader::new(longest, self.deepest);
    }

    /// Shows the endpoint's password, if it has one. Returns the server's error where it is refused.
    pub async fn log_in(&mut self, endpoint: &Endpoint) -> io::Result<Option<Bytes>> {
        self.set_up(auth_command(endpoint).as_slice()).await
    }

    /// Sends these commands at once, and reads their replies in any version of the protocol. Returns the first that is an error.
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

    /// Sends one command and waits for its reply as it is written, in any version of the protocol.
    pub async fn ask_raw(&mut self, words: &[&[u8]]) -> io::Result<BytesMut> {
        encode_request(words, &mut self.output);
        self.next_reply().await
    }

    /// Waits for the next reply, as it is written.
    pub async fn next_reply(&mut self) -> io::Result<BytesMut> {
        loop {
            if let Some(reply) = self.raw_reply()? {
                return Ok(reply);
            }
            self.advance().await?;
        }
    }

    /// The next whole reply of what has been read, as it is written. Pushes are passed over.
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

    /// Sends one command and waits for its answer, in RESP2.
    pub async fn ask(&mut self, words: &[&[u8]]) -> io::Result<Answer> {
        encode_request(words, &mut self.output);
        Ok(match self.next_answer().await? {
            Answer::Error(error) => Answer::Error(naming_command(&error, words)),
            answer => answer,
        })
    }

    /// Sends what is in `output`, until the next answer is whole.
    pub async fn next_answer(&mut self) -> io::Result<Answer> {
        self.write()?;
        loop {
            if let Some(answer) = self.answer()? {
                return Ok(answer);
            }
            self.advance().await?;
        }
    }

    /// Sends one command, and lets `take` decide what its reply is: for a peer that may be no Redis server at all.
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

    /// Writes, waits and reads, once.
    async fn advance(&mut self) -> io::Result<()> {
        self.write()?;
        let wanted = if self.output.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
        self.transport.ready(wanted).await?;
        self.read(READ_AHEAD_BYTES).map(drop)
    }

    /// Writes as much of `output` as is taken now.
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

    /// Reads what has arrived, with room for so many `bytes`; true when there was something.
    pub fn read(&mut self, bytes: usize) -> io::Result<bool> {
        self.input.reserve(bytes);
        match self.transport.try_read(&mut self.input) {
            Ok(0) => Err(io::Error::new(ErrorKind::UnexpectedEof, "connection closed")),
            Ok(_) => Ok(true),
            Err(error) if is_temporary(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The next whole answer of what has been read.
    #[inline]
    pub fn answer(&mut self) -> io::Result<Option<Answer>> {
        self.reader.decode(&mut self.input).map_err(io::Error::other)
    }
}

/// The command by which a connection shows the endpoint's password. Without a user it has the form that servers without ACLs take.
pub fn auth_command(endpoint: &Endpoint) -> Option<Vec<Vec<u8>>> {
    let password = endpoint.password.as_ref()?.expose();
    let words = ["AUTH"].into_iter().chain(endpoint.user.as_deref()).chain([&*password]);
    Some(words.map(|word| word.as_bytes().to_vec()).collect())
}

/// A server's `error` to the command of these `words`. Dragonfly's `NOPERM` does not say which right is missing: this does.
pub fn naming_command(error: &[u8], words: &[impl AsRef<[u8]>]) -> Bytes {
    match words.first() {
        Some(name) if error.starts_with(b"NOPERM") && !error.ends_with(b"command") => {
            [error, b" (refused: ", name.as_ref(), b")"].concat().into()
        }
        _ => Bytes::copy_from_slice(error),
    }
}

/// Whether a socket only has nothing to say or no room at the moment.
pub fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// For the `redis` crate, which drives a connection itself.
impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Encrypted(stream) => stream.poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Encrypted(stream) => stream.poll_write(cx, bytes),
        }
    }

    /// What was taken is with the system.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shutdown_write())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// A port whose queue of connections is full: the system leaves a further one without an answer.
    fn silent_listener() -> (socket2::Socket, std::net::TcpStream, SocketAddr) {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a free port");
        socket.listen(0).expect("it is bound");
        let address = socket.local_addr().ok().and_then(|address| address.as_socket()).expect("an address");
        let first = std::net::TcpStream::connect(address).expect("there is room for one");
        (socket, first, address)
    }

    #[test]
    fn address_families_take_turns() {
        let (four, six) = ((Ipv4Addr::LOCALHOST, 1).into(), (Ipv6Addr::LOCALHOST, 1).into());
        let other = (Ipv4Addr::LOCALHOST, 2).into();
        assert_eq!(alternating(vec![four, other, six]), [four, six, other]);
        assert_eq!(alternating(vec![six, four, other]), [six, four, other]);
        assert_eq!(alternating(Vec::new()), []);
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hold_up_the_next_one() {
        let (_listener, _first, silent) = silent_listener();
        let living = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let living = living.local_addr().expect("it is bound");
        let connected = timeout(PATIENCE, connect_first(vec![silent, living])).await;
        let stream = connected.expect("no waiting for the silent one").expect("somebody listens");
        assert_eq!(stream.peer_addr().expect("connected"), living);
    }

    #[tokio::test]
    async fn connecting_ends_with_its_time_out() {
        let (_listener, _first, silent) = silent_listener();
        let address = Address::Tcp { host: silent.ip().to_string(), port: silent.port() };
        let error = connect(&Endpoint::at(address), None, Duration::from_millis(20)).await.expect_err("nobody answers");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_refusal_is_the_last_addresses_error() {
        let closed = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
        let closed = closed.expect("a free port");
        let error = connect_first(vec![closed, closed]).await.expect_err("nobody listens");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        assert_eq!(connect_first(Vec::new()).await.expect_err("nowhere").kind(), ErrorKind::NotFound);
    }
}
