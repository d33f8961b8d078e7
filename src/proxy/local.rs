//! Commands that the proxy answers itself: the connection handshake, `CLIENT`, `INFO`, `CONFIG` and `COMMAND`.
//!
//! Clients use these to set up and inspect a connection, and they cover what client libraries send when they connect to
//! any Redis server. Each reply is a function of the arguments, the [`Connection`] and the [`ServerView`]: nothing here
//! reads a clock, waits or does I/O. Error texts match those of Redis, and a command has no effect unless all of it is
//! valid.

mod command;
mod connection;
pub mod figures;
mod info;

use std::borrow::Cow;

use bytes::Bytes;
use redlock_core::lock::Moment;
pub use redlock_locks::set::health::Snapshot;
use redlock_metrics::counters::{Counters, ErrorKind};
use redlock_metrics::latency::Latency;
use redlock_resp::Reply;

pub use self::command::{CommandQuery, Merge};
pub use self::connection::Connection;
pub use self::info::primaries;
use crate::clients::Clients;
use crate::command::CommandError;
use crate::command::table::LocalCommand;
use crate::config::Limits;
use crate::router::LocalRequest;

/// The Redis version that the proxy reports in its own replies to `HELLO` and `INFO`.
const REDIS_VERSION: &str = "7.2.0";
/// The proxy's own version.
const PROXY_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The result of a command that the proxy answers itself. Encode it in the protocol version that the connection has
/// after the command ran.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalAnswer {
    /// The reply to send.
    pub reply: Reply,
    /// Whether to close the connection after sending the reply.
    pub close: bool,
}

/// Executes a command that the proxy answers itself, such as `PING` or `INFO`. If it fails, increments the counter for
/// that kind of error.
pub fn answer(request: &LocalRequest, connection: &mut Connection, view: &ServerView<'_>) -> LocalAnswer {
    let reply = reply(request.command, &request.arguments, connection, view).unwrap_or_else(|refusal| {
        view.counters.count_error(refusal.kind);
        refusal.into()
    });
    LocalAnswer { reply, close: request.command == LocalCommand::Quit }
}

fn reply(
    command: LocalCommand,
    arguments: &[Bytes],
    connection: &mut Connection,
    view: &ServerView<'_>,
) -> Result<Reply, Refusal> {
    use LocalCommand as C;
    match command {
        C::Ping => connection::ping(arguments),
        C::Echo => connection::echo(arguments),
        C::Select => connection::select(arguments),
        C::Reset => Ok(connection.reset()),
        C::Quit => Ok(Reply::OK),
        C::Hello => connection::hello(arguments, connection),
        C::Auth => connection::auth(arguments, connection),
        C::ClientGetName => Ok(connection::name(connection)),
        C::ClientSetName => connection::set_name(arguments, connection),
        C::ClientSetInfo => connection::set_info(arguments, connection),
        C::ClientId => Ok(connection::id(connection)),
        C::ClientInfo => Ok(connection::info(connection, view.now)),
        C::ClientList => connection::list(arguments, view),
        C::ClientNoEvict | C::ClientNoTouch => connection::switch(arguments),
        C::ClientHelp => Ok(command::help("client")),
        C::Command => Ok(command::all()),
        C::CommandCount => Ok(command::count()),
        C::CommandList => command::list(arguments),
        C::CommandInfo => Ok(command::info(arguments)),
        C::CommandDocs => Ok(command::docs(arguments)),
        C::CommandGetKeys | C::CommandGetKeysAndFlags => command::keys(command, arguments),
        C::CommandHelp => Ok(command::help("command")),
        C::ConfigGet => Ok(info::config_get(arguments, view)),
        C::ConfigHelp => Ok(command::help("config")),
        C::Info => Ok(info::info(arguments, view)),
    }
}

/// Wraps a static string in a bulk string reply.
fn bulk(text: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(text.as_bytes()))
}

/// A borrowed view of the proxy's state, built for each reply that may report it.
pub struct ServerView<'a> {
    /// The current time.
    pub now: Moment,
    /// When the proxy started.
    pub started: Moment,
    /// A random hex ID of this proxy process, generated at each start, like Redis' `run_id`.
    pub run_id: &'a str,
    /// The operating system's process ID.
    pub process_id: u32,
    /// The first TCP listening port, or 0 if there is none.
    pub tcp_port: u16,
    /// Maximum number of concurrent clients, capped by the file descriptor limit.
    pub max_clients: usize,
    /// Maximum number of file descriptors that the process may open.
    pub descriptor_limit: u64,
    /// The configured limits.
    pub limits: &'a Limits,
    /// The proxy's counters.
    pub counters: &'a Counters,
    /// The registry of connected clients.
    pub clients: &'a Clients,
    /// The histogram of how long recent successful lock acquisitions took.
    pub latency: &'a Latency,
    /// The state of the upstream, or `None` if no upstream is configured.
    pub upstream: Option<UpstreamState>,
    /// The upstream, if it must confirm that a client is authenticated before that client may take a lock.
    pub authenticator: Option<&'a dyn Authenticator>,
    /// Takes a snapshot of the primaries. Called only for replies that report them.
    pub primaries: &'a (dyn Fn() -> Snapshot + Sync),
}

impl ServerView<'_> {
    /// Returns whether a new client can take locks, given the state of the primaries in `snapshot`.
    pub fn is_ready(&self, snapshot: &Snapshot) -> bool {
        snapshot.ready && self.waits_for_upstream(snapshot).is_none()
    }

    /// Returns a message if new clients cannot take locks because the upstream cannot authenticate them.
    pub fn waits_for_upstream(&self, snapshot: &Snapshot) -> Option<String> {
        let reason = self.authenticator.filter(|_| !snapshot.primaries.is_empty())?.why_clients_are_unverified()?;
        Some(format!(
            "the upstream decides which clients may take locks, and is not available ({reason}); to take locks without \
             it, set auth.password"
        ))
    }
}

/// Reachability of the upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamState {
    /// The last attempt to connect to the upstream succeeded.
    Up,
    /// The upstream is reachable, but it is a replica, so it refuses writes.
    Replica,
    /// The last attempt to connect to the upstream failed, or there has been none yet.
    Down,
}

/// A server that checks the clients' passwords for the proxy.
pub trait Authenticator: Sync {
    /// Returns why it cannot confirm that a new client is authenticated, or `None` if it can or is known to require no
    /// password. Lock commands fail without that confirmation.
    fn why_clients_are_unverified(&self) -> Option<String>;
}

/// An error reply: its text, including the prefix, and the kind under which it is counted.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Refusal {
    kind: ErrorKind,
    text: Cow<'static, str>,
}

impl Refusal {
    /// Creates an error for a malformed command.
    fn syntax(text: impl Into<Cow<'static, str>>) -> Self {
        Self { kind: ErrorKind::Syntax, text: text.into() }
    }

    /// Creates an error for a missing or wrong password.
    fn authentication(text: impl Into<Cow<'static, str>>) -> Self {
        Self { kind: ErrorKind::Authentication, text: text.into() }
    }
}

impl From<CommandError> for Refusal {
    fn from(error: CommandError) -> Self {
        Self { kind: error.kind(), text: error.to_string().into() }
    }
}

impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Self {
        Self::Error(refusal.text)
    }
}

#[cfg(test)]
mod tests_support;

#[cfg(test)]
mod tests;
