//! The transport of a link: writes requests to a primary and parses its replies.

use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::Interest;

use super::Settings;
use crate::limits::PRIMARY_REPLY_BYTES;
use crate::net::tls::{Failure, plain_hint};
use crate::net::{Conversation, Socket, Transport, connect};
use crate::primary::NoVoteReason;
use crate::primary::discovery::locator::Location;
use crate::primary::members::{OtherKind, Reached, process_of};
use crate::primary::reason::{classify, sanitized_text};
use crate::protocol::{Answer, encode_request};

/// Number of bytes requested from the socket per read.
const READ_BYTES: usize = 16 * 1024;

/// A pipelining Redis client connection to a primary. It converts I/O errors to `NoVoteReason`.
#[derive(Debug)]
pub(crate) struct Wire(Conversation<PrimarySocket>);

/// A socket to a primary's server. Its I/O fails as soon as a Sentinel failover makes another server the primary.
#[derive(Debug)]
pub(crate) struct PrimarySocket {
    socket: Socket,
    location: Arc<Location>,
}

impl Transport for PrimarySocket {
    async fn ready(&self, interest: Interest) -> io::Result<()> {
        let ready = poll_fn(|context| self.socket.poll_ready(context, interest));
        if !self.location.can_move() {
            return ready.await;
        }
        let ready = self.location.unless_moved(ready).await;
        ready.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionAborted.into()))
    }

    fn try_read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.socket.try_read(buffer)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.try_write(bytes)
    }
}

impl Deref for Wire {
    type Target = Conversation<PrimarySocket>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Wire {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Wire {
    /// Connects to the primary's current server, authenticates and selects the database.
    pub(crate) async fn connect(settings: &Settings) -> Result<Self, NoVoteReason> {
        let Settings { locator, tcp, connect_timeout, reply_nesting, .. } = settings;
        let location = locator.locate().await;
        let endpoint = location.endpoint()?;
        let connected = location.unless_moved(connect(endpoint, Some(tcp), *connect_timeout)).await?;
        let socket = connected.map_err(|error| connect_failure(&error, *connect_timeout))?;
        let socket = PrimarySocket { socket, location: Arc::clone(&location) };
        let mut conversation = Conversation::new(socket, PRIMARY_REPLY_BYTES, *reply_nesting);
        conversation.output.reserve(READ_BYTES);
        let mut wire = Self(conversation);
        if let Some(error) = wire.log_in(endpoint).await.map_err(|error| lost(&error))? {
            return Err(match classify(&error) {
                NoVoteReason::Other(other) if error.starts_with(b"ERR") && other.kind != OtherKind::Password => {
                    NoVoteReason::AuthenticationFailed
                }
                reason => reason,
            });
        }
        if endpoint.database != 0 {
            wire.demand(&[b"SELECT", endpoint.database.to_string().as_bytes()]).await?;
        }
        Ok(wire)
    }

    /// Records that this connection was admitted with the server whose run ID is `run`.
    pub(super) fn note_admission(&self, run: &str) {
        let PrimarySocket { socket, location } = &self.0.transport;
        let reached = socket.peer_address().map(|peer| Reached { address: peer.ip(), process: process_of(run).into() });
        location.set_reached(reached);
    }

    /// Waits until the socket is ready for `interest`.
    pub(crate) fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<()>> {
        self.0.transport.ready(interest)
    }

    /// See [`Socket::has_unread_input`].
    pub(crate) fn has_unread_input(&self) -> bool {
        self.0.transport.socket.has_unread_input()
    }

    /// Writes as much of the connection's output buffer as the socket accepts without blocking.
    pub(crate) fn write(&mut self) -> Result<(), NoVoteReason> {
        self.0.write().map_err(|error| lost(&error))
    }

    /// Reads the available data without blocking. Returns `true` if there was any.
    pub(crate) fn read(&mut self) -> Result<bool, NoVoteReason> {
        self.0.read(READ_BYTES).map_err(|error| lost(&error))
    }

    /// Parses the next reply from the read buffer, or returns `None` if it is incomplete.
    #[inline]
    pub(crate) fn answer(&mut self) -> Result<Option<Answer>, NoVoteReason> {
        self.0.answer().map_err(|error| lost(&error))
    }

    /// Sends one command and waits for its reply.
    pub(crate) async fn ask(&mut self, command: &[&[u8]]) -> Result<Answer, NoVoteReason> {
        self.0.ask(command).await.map_err(|error| lost(&error))
    }

    /// Queues `commands`, which then share one round trip. [`Self::answer_to`] reads their replies, in order.
    pub(crate) fn pipeline(&mut self, commands: &[&[&[u8]]]) {
        for command in commands {
            encode_request(command, &mut self.output);
        }
    }

    pub(crate) async fn answer_to(&mut self, command: &[&[u8]]) -> Result<Answer, NoVoteReason> {
        self.0.answer_to(command).await.map_err(|error| lost(&error))
    }

    /// Waits for the next reply. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Answer, NoVoteReason> {
        self.0.next_answer().await.map_err(|error| lost(&error))
    }

    /// Sends the commands in the connection's output buffer, and waits for `count` replies.
    pub(crate) async fn answers(&mut self, count: usize) -> Result<Vec<Answer>, NoVoteReason> {
        let mut answers = Vec::with_capacity(count);
        while answers.len() < count {
            answers.push(match self.answer()? {
                Some(answer) => answer,
                None => self.next().await?,
            });
        }
        Ok(answers)
    }

    /// Sends one command and waits for its reply. Unlike [`ask`](Self::ask), it turns an error reply into `Err`.
    pub(crate) async fn demand(&mut self, command: &[&[u8]]) -> Result<Answer, NoVoteReason> {
        accepted(self.ask(command).await?)
    }
}

/// Turns an error reply into `Err`.
pub(crate) fn accepted(answer: Answer) -> Result<Answer, NoVoteReason> {
    match answer {
        Answer::Error(error) => Err(classify(&error)),
        answer => Ok(answer),
    }
}

/// Converts an I/O error to a reason. Only TLS and protocol errors have useful details; all others become
/// `ConnectionLost`.
fn lost(error: &io::Error) -> NoVoteReason {
    match Failure::of(error) {
        Some(failure) => NoVoteReason::Other(sanitized_text(failure.to_string().as_bytes()).into()),
        None if error.kind() == io::ErrorKind::Other => kind_of(error).because(error.to_string()),
        None => NoVoteReason::ConnectionLost,
    }
}

fn connect_failure(error: &io::Error, limit: Duration) -> NoVoteReason {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => NoVoteReason::ConnectionRefused,
        io::ErrorKind::TimedOut if error.get_ref().is_none() => NoVoteReason::TimedOut(limit),
        _ => kind_of(error).because(sanitized_text(error.to_string().as_bytes())),
    }
}

fn kind_of(error: &io::Error) -> OtherKind {
    if plain_hint(error).is_some() { OtherKind::MayExpectTls } else { OtherKind::Unclassified }
}
