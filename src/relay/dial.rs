//! A connection to the upstream, from its first packet to its first use.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::monitors::note_own;
use super::{Attachment, AuthRequirement, Line};
use crate::command::printable;
use crate::config::{Address, Endpoint, Tcp};
use crate::limits::{PRIMARY_REPLY_BYTES, REASON_BYTES};
use crate::net::{Conversation, auth_command, connect};
use crate::protocol::{Answer, Version};

/// What the connection needs before its first command: what the client has set already, while the upstream was away.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ConnectOptions {
    /// The protocol that the client was promised.
    pub version: Version,
    /// The client's name; empty for none.
    pub name: Bytes,
    /// The library it uses, and that one's version; empty for none.
    pub library: [Bytes; 2],
    /// With what it has authenticated.
    pub credentials: Credentials,
    /// The database that it has selected.
    pub database: Option<u32>,
    /// Whether to probe that the server answers at all: the connection is opened for a lock command, which must not wait
    /// for a server that accepts connections and stays silent.
    pub probe: bool,
}

impl ConnectOptions {
    /// Without what a server refuses while it runs a script.
    pub(super) fn bare(self) -> Self {
        Self { name: Bytes::new(), library: Default::default(), database: Some(0), ..self }
    }
}

/// The words behind AUTH by which a client was let in; none where it has not authenticated.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials(pub Vec<Bytes>);

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "<redacted>" })
    }
}

/// A connection to the upstream, ready for the client's first command.
#[derive(Debug)]
pub struct Opened {
    /// The connection.
    pub line: Line,
    /// Whether a probe was asked for and answered.
    pub admitted: bool,
    /// Reports when its server is the upstream no more.
    pub attachment: Attachment,
    /// Others wait for their turn as long as this lives; see [`Upstreams::open_in_turn`](super::Upstreams::open_in_turn).
    pub turn: Option<OwnedSemaphorePermit>,
}

/// Why there is no connection to the upstream. `Display` is an error line with its prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("UPSTREAMDOWN {address}: {reason}")]
pub struct OpenError {
    address: String,
    reason: OpenReason,
    is_hasty: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum OpenReason {
    Refused,
    Silent(Duration),
    /// It ended the connection in place of an answer, with these words or without any: it has no room for another, or serves
    /// nobody from here.
    TurnedAway(String),
    /// The server's or the system's text.
    Other(String),
    /// The server is there, and refuses a command that sets up the connection.
    Rejected(String),
}

/// A connection that has been opened.
pub(super) struct Dialled {
    pub(super) server: Conversation,
    /// Whether a probe was asked for and answered as to somebody who is let in.
    pub(super) admitted: bool,
    /// Whether the server has said anything: one that only accepts may be as good as away.
    pub(super) has_answered: bool,
}

impl fmt::Display for OpenReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::Silent(after) => write!(f, "timed out after {} ms", after.as_millis()),
            Self::TurnedAway(words) | Self::Other(words) | Self::Rejected(words) => f.write_str(words),
        }
    }
}

impl OpenError {
    fn new(address: impl fmt::Display, reason: OpenReason) -> Self {
        Self { address: address.to_string(), reason, is_hasty: false }
    }

    pub(super) fn silent(address: impl fmt::Display, after: Duration) -> Self {
        Self::new(address, OpenReason::Silent(after))
    }

    /// The server is there, and says no: to a command, or to everybody who comes now, which is as if it were away.
    pub(super) fn rejected(address: &Address, words: &[u8]) -> Self {
        let reason = if turns_away(words) { OpenReason::TurnedAway } else { OpenReason::Rejected };
        Self::new(address, reason(own_words(words)))
    }

    /// There is no server to connect to: `what` is missing, and a reason for each that could have been it.
    pub(super) fn missing(what: &str, reasons: impl IntoIterator<Item = String>) -> Self {
        let reasons: Vec<String> = reasons.into_iter().collect();
        Self::new(what, OpenReason::Other(own_words(reasons.join(", ").as_bytes())))
    }

    /// The same, [concluded in haste](Self::is_hasty).
    pub(super) fn in_haste(self) -> Self {
        Self { is_hasty: true, ..self }
    }

    /// Whether the server was not waited for, or not even tried. That is enough for what the proxy answers itself. A command for
    /// the server makes a try of its own: it waits as long as its client does.
    pub fn is_hasty(&self) -> bool {
        self.is_hasty
    }

    /// The error without its prefix.
    pub(super) fn text(&self) -> String {
        format!("{}: {}", self.address, self.reason)
    }

    /// Whether the next tries would end alike, and cost time or the server's processor.
    pub(super) fn will_recur(&self) -> bool {
        matches!(self.reason, OpenReason::Silent(_) | OpenReason::TurnedAway(_))
    }

    /// Whether the server is there and did not let this connection be what the client was promised.
    pub fn is_rejection(&self) -> bool {
        matches!(self.reason, OpenReason::Rejected(_))
    }

    /// Whether the server wants a password that it was not shown.
    pub fn requires_password(&self) -> bool {
        matches!(&self.reason, OpenReason::Rejected(words) if words.starts_with("NOAUTH"))
    }

    /// Whether the server refuses the password that it was shown.
    pub(super) fn refuses_password(&self) -> bool {
        let refusals = ["WRONGPASS", "ERR invalid password", "ERR AUTH"];
        matches!(&self.reason, OpenReason::Rejected(words) if refusals.iter().any(|code| words.starts_with(code)))
    }

    /// The server's error, where it refuses every command until a script has ended.
    pub fn busy(&self) -> Option<&str> {
        match &self.reason {
            OpenReason::Rejected(words) if words.starts_with("BUSY ") => Some(words),
            _ => None,
        }
    }

    pub(super) fn system(address: &Address, error: &io::Error) -> Self {
        let words = || own_words(error.to_string().as_bytes());
        let reason = match error.kind() {
            io::ErrorKind::ConnectionRefused => OpenReason::Refused,
            // What it said is lost where the end came first.
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof => {
                OpenReason::TurnedAway(words())
            }
            _ => OpenReason::Other(words()),
        };
        Self::new(address, reason)
    }
}

/// Connects within `connect_timeout` and says what has to be said first, which may take as long as it takes.
pub(super) async fn dial(
    endpoint: &Endpoint,
    tcp: &Tcp,
    connect_timeout: Duration,
    options: &ConnectOptions,
    reply_nesting: usize,
) -> Result<Dialled, OpenError> {
    set_up(reach(endpoint, tcp, connect_timeout, reply_nesting).await?, endpoint, None, options).await
}

/// Connects, and says nothing.
pub(super) async fn reach(
    endpoint: &Endpoint,
    tcp: &Tcp,
    connect_timeout: Duration,
    reply_nesting: usize,
) -> Result<Conversation, OpenError> {
    let socket = connect(endpoint, Some(tcp), connect_timeout).await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut if error.get_ref().is_none() => OpenError::silent(&endpoint.address, connect_timeout),
        _ => OpenError::system(&endpoint.address, &error),
    })?;
    Ok(Conversation::new(socket, PRIMARY_REPLY_BYTES, reply_nesting))
}

/// Makes a connection what `options` ask: a new one, or one that is logged in and `was` another client's.
pub(super) async fn set_up(
    mut server: Conversation,
    endpoint: &Endpoint,
    was: Option<&ConnectOptions>,
    options: &ConnectOptions,
) -> Result<Dialled, OpenError> {
    // A refusal of the optional ones does no harm: servers before Redis 7.2 know no SETINFO, and users may lack rights.
    let (mut script, mut optional) = (Vec::new(), Vec::new());
    if was.is_none() {
        script.extend(auth_command(endpoint));
        let words: Vec<&[u8]> =
            std::iter::once(&b"AUTH"[..]).chain(options.credentials.0.iter().map(AsRef::as_ref)).collect();
        script.extend((words.len() > 1).then(|| command(&words)));
    }
    if options.version != was.map(|was| was.version).unwrap_or_default() {
        script.push(command(&[b"HELLO", if options.version == Version::Resp3 { b"3" } else { b"2" }]));
    }
    let database = |options: &ConnectOptions| options.database.unwrap_or(endpoint.database);
    let select = command(&[b"SELECT", database(options).to_string().as_bytes()]);
    let name = command(&[b"CLIENT", b"SETNAME", &options.name]);
    for (words, is_needed) in [(select, database(options) != was.map_or(0, database)), (name, !options.name.is_empty())]
    {
        if is_needed {
            script.push(words);
        } else if was.is_some() {
            optional.push(words);
        }
    }
    for (attribute, value) in [&b"LIB-NAME"[..], b"LIB-VER"].iter().zip(&options.library) {
        optional
            .extend((was.is_some() || !value.is_empty()).then(|| command(&[b"CLIENT", b"SETINFO", attribute, value])));
    }
    let failed = |error| OpenError::system(&endpoint.address, &error);
    for words in &script {
        note_own(&server.transport, words);
    }
    if let Some(words) = server.set_up(&script).await.map_err(failed)? {
        return Err(OpenError::rejected(&endpoint.address, &words));
    }
    for words in optional {
        note_own(&server.transport, &words);
        server.set_up(&[words]).await.map_err(failed)?;
    }
    let has_answered = options.probe || !script.is_empty();
    let admitted = options.probe
        && match probe(&mut server, endpoint).await? {
            Some(words) if turns_away(&words) => {
                return Err(OpenError::rejected(&endpoint.address, &words));
            }
            refusal => refusal.is_none_or(|words| is_let_in(&words)),
        };
    Ok(Dialled { server, admitted, has_answered })
}

/// Asks on the proxy's own account.
pub(super) async fn ask_own(server: &mut Conversation, words: &[&[u8]]) -> io::Result<Answer> {
    note_own(&server.transport, words);
    server.ask(words).await
}

/// Whether the server answers on this connection, which has shown no password but the configured one.
pub(super) async fn auth_requirement(
    server: &mut Conversation,
    endpoint: &Endpoint,
) -> Result<AuthRequirement, OpenError> {
    match probe(server, endpoint).await? {
        None => Ok(AuthRequirement::NoPassword),
        Some(words) if is_let_in(&words) => Ok(AuthRequirement::NoPassword),
        Some(words) if words.starts_with(b"NOAUTH") => Ok(AuthRequirement::Password),
        Some(words) => Err(OpenError::rejected(&endpoint.address, &words)),
    }
}

/// Whether a server says so only to who needs no password, or has shown it: an error of the user's rights or of the
/// server's own state. A user who may not say ECHO may take locks all the same.
pub fn is_let_in(error: &[u8]) -> bool {
    [&b"NOPERM"[..], b"BUSY ", b"LOADING", b"MASTERDOWN"].iter().any(|code| error.starts_with(code))
}

/// Whether a server says so to every new connection, and ends it: it has no room for another, or does not serve this address.
pub(super) fn turns_away(error: &[u8]) -> bool {
    [&b"ERR max number of clients"[..], b"DENIED "].iter().any(|words| error.starts_with(words))
}

/// Asks for an answer; the error, if it is one.
async fn probe(server: &mut Conversation, endpoint: &Endpoint) -> Result<Option<Bytes>, OpenError> {
    let words = command(&[b"ECHO", b"redlock-proxy"]);
    note_own(&server.transport, &words);
    let answer = server.set_up(&[words]).await;
    answer.map_err(|error| OpenError::system(&endpoint.address, &error))
}

/// What a connection says of itself after its credentials were taken away.
pub(super) fn setup_commands(endpoint: &Endpoint) -> Vec<Vec<Vec<u8>>> {
    auth_command(endpoint).into_iter().chain(database(endpoint)).collect()
}

fn database(endpoint: &Endpoint) -> Option<Vec<Vec<u8>>> {
    (endpoint.database != 0).then(|| command(&[b"SELECT", endpoint.database.to_string().as_bytes()]))
}

fn command(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// A server's text for an error line: one short line.
pub(super) fn own_words(text: &[u8]) -> String {
    printable(text, REASON_BYTES).trim().to_owned()
}
