//! A connection to a primary: bytes out, answers in.

use std::io;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::NoVoteReason;
use super::link::Settings;
use super::reason::{classify, own_words};
use crate::limits::PRIMARY_REPLY_BYTES;
use crate::net::{Conversation, connect};
use crate::protocol::Answer;
use crate::tls::Failure;

/// How much is read at once.
const READ_BYTES: usize = 16 * 1024;

/// A conversation with a primary, whose failures are told as reasons not to vote.
#[derive(Debug)]
pub(super) struct Wire(Conversation);

impl Deref for Wire {
    type Target = Conversation;

    fn deref(&self) -> &Conversation {
        &self.0
    }
}

impl DerefMut for Wire {
    fn deref_mut(&mut self) -> &mut Conversation {
        &mut self.0
    }
}

impl Wire {
    /// Connects, logs in and selects the database.
    pub(super) async fn connect(settings: &Settings) -> Result<Self, NoVoteReason> {
        let Settings { endpoint, tcp, connect_timeout, reply_nesting, .. } = settings;
        let connected = connect(endpoint, Some(tcp), *connect_timeout).await;
        let socket = connected.map_err(|error| connect_trouble(&error, *connect_timeout))?;
        let mut conversation = Conversation::new(socket, PRIMARY_REPLY_BYTES, *reply_nesting);
        conversation.output.reserve(READ_BYTES);
        let mut wire = Self(conversation);
        if let Some(error) = wire.log_in(endpoint).await.map_err(|error| lost(&error))? {
            return Err(match classify(&error) {
                NoVoteReason::Other(_) => NoVoteReason::AuthenticationFailed,
                reason => reason,
            });
        }
        if endpoint.database != 0 {
            wire.demand(&[b"SELECT", endpoint.database.to_string().as_bytes()]).await?;
        }
        Ok(wire)
    }

    /// Waits until there is something to read, or room to write.
    pub(super) async fn ready(&self, interest: tokio::io::Interest) -> io::Result<()> {
        self.0.transport.ready(interest).await
    }

    /// Writes as much of `output` as the socket takes now.
    pub(super) fn write(&mut self) -> Result<(), NoVoteReason> {
        self.0.write().map_err(|error| lost(&error))
    }

    /// Reads what has arrived; true when there was something.
    pub(super) fn read(&mut self) -> Result<bool, NoVoteReason> {
        self.0.read(READ_BYTES).map_err(|error| lost(&error))
    }

    /// The next whole answer of what has been read.
    pub(super) fn answer(&mut self) -> Result<Option<Answer>, NoVoteReason> {
        self.0.answer().map_err(|error| lost(&error))
    }

    /// Sends one command and waits for its answer.
    pub(super) async fn ask(&mut self, command: &[&[u8]]) -> Result<Answer, NoVoteReason> {
        self.0.ask(command).await.map_err(|error| lost(&error))
    }

    /// Sends what is in `output`, and waits for so many answers.
    pub(super) async fn answers(&mut self, count: usize) -> Result<Vec<Answer>, NoVoteReason> {
        let mut answers = Vec::with_capacity(count);
        while answers.len() < count {
            answers.push(match self.answer()? {
                Some(answer) => answer,
                None => self.0.next_answer().await.map_err(|error| lost(&error))?,
            });
        }
        Ok(answers)
    }

    /// Like [`ask`](Self::ask), for a command that is useless when refused.
    pub(super) async fn demand(&mut self, command: &[&[u8]]) -> Result<Answer, NoVoteReason> {
        match self.ask(command).await? {
            Answer::Error(error) => Err(classify(&error)),
            answer => Ok(answer),
        }
    }
}

/// The connection has failed. TLS says why, and so does the reader of what is no reply; nobody else does.
fn lost(error: &io::Error) -> NoVoteReason {
    match Failure::of(error) {
        Some(failure) => NoVoteReason::Other(own_words(failure.to_string().as_bytes())),
        None if error.kind() == io::ErrorKind::Other => NoVoteReason::Other(error.to_string().into()),
        None => NoVoteReason::ConnectionLost,
    }
}

fn connect_trouble(error: &io::Error, limit: Duration) -> NoVoteReason {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => NoVoteReason::ConnectionRefused,
        io::ErrorKind::TimedOut if error.get_ref().is_none() => NoVoteReason::TimedOut(limit),
        _ => NoVoteReason::Other(own_words(error.to_string().as_bytes())),
    }
}
