//! The connections, timeouts and errors that the clients for Sentinel and for Redis Cluster have in common.

use std::io::{self, ErrorKind};
use std::time::Duration;

use redlock_resp::{Answer, encode_request, printable};
use tokio::time::timeout;

use crate::limits::{PRIMARY_REPLY_BYTES, REASON_BYTES};
use crate::{Address, Conversation, Endpoint, Tcp, connect};

/// Returns 1 unless the user is known to lack the right to `CONFIG GET`. A refused command would appear in `ACL LOG`.
pub const MAY_READ_CONFIG: &[&[u8]] =
    &[b"EVAL", b"return (not redis.acl_check_cmd or redis.acl_check_cmd('config', 'get', '*')) and 1 or 0", b"0"];

/// A client for short queries to the servers that know where a master is: sentinels and cluster nodes.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The socket options.
    pub tcp: Tcp,
    /// The timeout for connecting, including TLS.
    pub connect_timeout: Duration,
    /// The timeout for a whole query, including connecting.
    pub timeout: Duration,
    /// Maximum nesting depth of a reply.
    pub reply_nesting: usize,
}

/// A failed query to a sentinel or a cluster node: the server's address and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{server}: {reason}")]
pub struct Error {
    server: Address,
    reason: String,
}

/// Keeps the reports of the deployment that most of them describe, since an address may have been given to a server of
/// another one. On a tie, the highest `rank` wins, and then the first.
pub fn retain_most_related<T: Clone, R: Ord>(
    reports: &mut Vec<T>,
    are_related: impl Fn(&T, &T) -> bool,
    rank: impl Fn(&T) -> R,
) {
    let support = |report: &&T| (reports.iter().filter(|other| are_related(report, other)).count(), rank(report));
    if let Some(best) = reports.iter().rev().max_by_key(support).cloned() {
        reports.retain(|report| are_related(&best, report));
    }
}

impl Client {
    /// Reads `keys` from `server` with one pipeline, over a new connection.
    pub async fn values(&self, server: &Endpoint, keys: &[Vec<u8>]) -> Result<Vec<Answer>, Error> {
        let query =
            async { pipeline(&mut self.connect(server).await?, keys.iter().map(|key| [b"GET", &key[..]])).await };
        self.with_timeout(server, query).await
    }

    pub(super) async fn connect(&self, server: &Endpoint) -> io::Result<Conversation> {
        let socket = connect(server, Some(&self.tcp), self.connect_timeout).await?;
        let mut conversation = Conversation::new(socket, PRIMARY_REPLY_BYTES, self.reply_nesting);
        match conversation.log_in(server).await? {
            Some(error) => Err(error_reply(&error)),
            None => Ok(conversation),
        }
    }

    pub(super) async fn with_timeout<T>(
        &self,
        server: &Endpoint,
        query: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Error> {
        let timed_out = |after: Duration| format!("timed out after {} ms", after.as_millis());
        let reason = match timeout(self.timeout, query).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => match error.kind() {
                ErrorKind::ConnectionRefused => "connection refused".to_owned(),
                ErrorKind::TimedOut if error.get_ref().is_none() => timed_out(self.connect_timeout),
                _ => error.to_string(),
            },
            Err(_) => timed_out(self.timeout),
        };
        Err(Error { server: server.address.clone(), reason })
    }
}

/// Parses a host and port that a sentinel or a cluster node announced. Returns `None` if either is invalid. The host appears in logs and
/// error replies, so it must be printable.
pub(super) fn address(host: &[u8], port: &[u8]) -> Option<Address> {
    let host = str::from_utf8(host).ok().filter(|host| !host.is_empty() && !host.contains(char::is_control))?;
    Some(Address::Tcp { host: host.to_owned(), port: str::from_utf8(port).ok()?.parse().ok()? })
}

pub(super) fn error_reply(text: &[u8]) -> io::Error {
    io::Error::other(printable(text, REASON_BYTES).trim().to_owned())
}

pub(super) async fn pipeline<'a, const WORDS: usize>(
    conversation: &mut Conversation,
    commands: impl Iterator<Item = [&'a [u8]; WORDS]>,
) -> io::Result<Vec<Answer>> {
    let mut count = 0;
    for command in commands {
        encode_request(&command, &mut conversation.output);
        count += 1;
    }
    let mut answers = Vec::with_capacity(count);
    while answers.len() < count {
        answers.push(conversation.next_answer().await?);
    }
    Ok(answers)
}
