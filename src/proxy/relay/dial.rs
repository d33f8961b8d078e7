//! Connecting to the upstream, and the handshake that precedes a client's first command.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use redlock_net::tls::plain_hint;
use redlock_net::{Conversation, auth_command, connect};
use redlock_resp::{Answer, Version};
use tokio::sync::OwnedSemaphorePermit;

use super::sharing::monitors::record_internal;
use super::{Attachment, AuthRequirement, Line};
use crate::command::printable;
use crate::config::{Address, DEFAULT_USER, Endpoint, Tcp};
use crate::limits::{PRIMARY_REPLY_BYTES, REASON_BYTES};

/// Changes nothing, and succeeds only for a user that may write any key: no narrower pattern matches this one by chance.
pub(crate) const ANY_KEY_PROBE: [&[u8]; 4] = [b"SET", b"\x7f6b1d0e4f redlock probe 93c7a25\x7f", b"", b"XX"];

/// The values of two fields of `ACL GETUSER`, for a user with all rights.
pub(crate) const ALL_RIGHTS: [&[u8]; 2] = [b"+@all", b"~*"];

/// A field that only Dragonfly's reply to `HELLO` has.
pub(crate) const DRAGONFLY_FIELD: &[u8] = b"dragonfly_version";

const UNCHECKED_SOCKET: &str = "Dragonfly checks no login on a Unix socket. Use its TCP port, or set auth.password and \
    no login in `upstream`";

/// Client settings that the handshake replays on a new connection. The client made them on an earlier connection, or
/// while the upstream was unreachable.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectOptions {
    /// The protocol version negotiated with the client.
    pub version: Version,
    /// The client's name; empty for none.
    pub name: Bytes,
    /// The client's library name and version; empty if not set.
    pub library: [Bytes; 2],
    /// Whether to log in with the password in the upstream's address.
    pub configured_password: ConfiguredPassword,
    /// The credentials that the client authenticated with.
    pub credentials: Credentials,
    /// The database that the client selected, if any.
    pub database: Option<u32>,
    /// Whether to probe that the server replies. Set when the connection is opened for a lock command, which must not
    /// wait for a server that accepts connections but stays silent.
    pub probe: bool,
}

impl ConnectOptions {
    /// Returns these options without the client name, library and database, for a connection that must be usable while
    /// the server is busy with a script. The server then refuses the commands that set them.
    pub(crate) fn bare(self) -> Self {
        Self { name: Bytes::new(), library: Default::default(), database: Some(0), ..self }
    }
}

/// What a connection does with the password in the upstream's address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConfiguredPassword {
    /// It is sent, if there is one. The connection is the proxy's own, or that of a client for which the proxy vouches.
    #[default]
    Sent,
    /// There is one, but the client must authenticate to the upstream itself.
    Withheld,
}

impl ConfiguredPassword {
    fn auth_command(self, endpoint: &Endpoint) -> Option<Vec<Vec<u8>>> {
        auth_command(endpoint).filter(|_| self == Self::Sent)
    }
}

/// The arguments of the client's successful `AUTH`; empty if it has not authenticated.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Credentials(pub Vec<Bytes>);

impl Credentials {
    /// Returns whether they name a user other than `default`, which may accept any password.
    pub fn has_named_user(&self) -> bool {
        matches!(self.0.as_slice(), [user, _] if user != DEFAULT_USER.as_bytes())
    }

    pub fn user(&self) -> &[u8] {
        self.login().map_or(DEFAULT_USER.as_bytes(), |(user, _)| user)
    }

    /// Returns the user and the password.
    pub fn login(&self) -> Option<(&[u8], &[u8])> {
        match self.0.as_slice() {
            [password] => Some((DEFAULT_USER.as_bytes(), password)),
            [user, password] => Some((user, password)),
            _ => None,
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "<redacted>" })
    }
}

/// A connection to the upstream, ready for the client's first command.
#[derive(Debug)]
pub struct Opened {
    /// The open connection to the upstream, either dedicated to the client or shared with others.
    pub line: Line,
    /// Whether the new connection is known to be authenticated or to need no password, because an `ECHO` sent during
    /// its handshake has shown that.
    pub is_authenticated: bool,
    /// A handle that signals when this connection's server is no longer the upstream, as after a failover.
    pub attachment: Attachment,
    /// A permit under the limit on short-lived connections that are opened only for a client's handshake commands, such
    /// as `HELLO` and `AUTH`. `None` for other connections. See
    /// [`Upstreams::open_for_handshake`](super::Upstreams::open_for_handshake).
    pub handshake_permit: Option<OwnedSemaphorePermit>,
}

/// Failure to open a connection to the upstream. `Display` gives the error reply, including its error code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("UPSTREAMDOWN {address}: {reason}")]
pub struct OpenError {
    address: String,
    reason: OpenReason,
    is_fail_fast: bool,
    /// The advice that applies if the connection was in plaintext.
    pub(crate) plain_hint: Option<&'static str>,
    /// What the failed attempt has shown about clients without a password.
    pub(crate) anonymous: AuthRequirement,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum OpenReason {
    Refused,
    TimedOut(Duration),
    /// The server closed the connection, with or without an error message: it is at its client limit, or denies this
    /// host.
    ConnectionRejected(String),
    /// Connecting failed for another reason, given in the words of the server or the operating system.
    Other(String),
    /// The server is reachable, but refused a handshake command.
    Rejected(String),
}

/// A connection that has completed its handshake.
pub(crate) struct Dialled {
    pub(crate) server: Conversation,
    /// Whether the new connection is known to be authenticated or to need no password, because an `ECHO` sent during
    /// its handshake has shown that.
    pub(crate) is_authenticated: bool,
    /// Whether the server has replied to anything. Accepting a connection does not prove that it is healthy.
    pub(crate) has_answered: bool,
}

impl fmt::Display for OpenReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::TimedOut(after) => write!(f, "timed out after {} ms", after.as_millis()),
            Self::ConnectionRejected(words) | Self::Other(words) | Self::Rejected(words) => f.write_str(words),
        }
    }
}

impl OpenError {
    fn new(address: impl fmt::Display, reason: OpenReason) -> Self {
        Self {
            address: address.to_string(),
            reason,
            is_fail_fast: false,
            plain_hint: None,
            anonymous: AuthRequirement::Unknown,
        }
    }

    pub(crate) fn with_anonymous(self, anonymous: AuthRequirement) -> Self {
        Self { anonymous, ..self }
    }

    pub(crate) fn timed_out(address: impl fmt::Display, after: Duration) -> Self {
        Self::new(address, OpenReason::TimedOut(after))
    }

    /// Builds the error for a server at `address` that answered a handshake command with the error reply `words`. A
    /// server that turns away all new connections counts as unreachable, unlike one that refuses a single command.
    pub(crate) fn rejected(address: &Address, words: &[u8]) -> Self {
        let reason = if rejects_connection(words) { OpenReason::ConnectionRejected } else { OpenReason::Rejected };
        Self::new(address, reason(sanitize(words)))
    }

    /// Builds the error for having no usable upstream server. `what` says what is missing, such as `no primary`, and
    /// `reasons` says why each candidate server is unusable.
    pub(crate) fn missing(what: &str, reasons: impl IntoIterator<Item = String>) -> Self {
        let reasons: Vec<String> = reasons.into_iter().collect();
        Self::new(what, OpenReason::Other(sanitize(reasons.join(", ").as_bytes())))
    }

    /// Adds the advice of the errors from which this one was built.
    pub(crate) fn caused_by<'a, T: 'a>(self, results: impl IntoIterator<Item = &'a Result<T, Self>>) -> Self {
        Self { plain_hint: results.into_iter().find_map(|result| result.as_ref().err()?.plain_hint), ..self }
    }

    /// Marks the error as a [fast failure](Self::is_fail_fast): the attempt to connect had only a short timeout, or was
    /// skipped because of a recent failure.
    pub(crate) fn fail_fast(self) -> Self {
        Self { is_fail_fast: true, ..self }
    }

    /// Returns whether the attempt to connect failed fast: it had a short timeout, or was skipped because of a recent
    /// failure.
    ///
    /// Commands that the proxy handles itself fail with such an error. A command for the upstream makes a new attempt
    /// instead, because it may wait as long as its client does.
    pub fn is_fail_fast(&self) -> bool {
        self.is_fail_fast
    }

    /// Returns the message without the error code.
    pub(crate) fn text(&self) -> String {
        format!("{}: {}", self.address, self.reason)
    }

    /// Returns the message for a place that shows `address` beside it.
    pub(crate) fn cause(&self, address: Option<&str>) -> String {
        if address == Some(&self.address) { self.reason.to_string() } else { self.text() }
    }

    /// Returns whether the attempt to connect timed out or was turned away by the server. Retries would then probably
    /// fail the same way, and cost time or server CPU.
    pub(crate) fn will_recur(&self) -> bool {
        matches!(self.reason, OpenReason::TimedOut(_) | OpenReason::ConnectionRejected(_))
    }

    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self.reason, OpenReason::TimedOut(_))
    }

    /// Returns whether the server is reachable but refused a handshake command, so that the client's settings could not
    /// be applied.
    pub fn is_rejection(&self) -> bool {
        matches!(self.reason, OpenReason::Rejected(_))
    }

    /// Returns whether the server replied `NOAUTH`.
    pub fn requires_password(&self) -> bool {
        matches!(&self.reason, OpenReason::Rejected(words) if words.starts_with("NOAUTH"))
    }

    /// Returns whether the server refused the handshake to its `default` user, so that another user may succeed.
    pub fn needs_named_user(&self) -> bool {
        self.anonymous == AuthRequirement::NamedUser
            && self.rejection().is_some_and(|words| words.starts_with("NOPERM"))
    }

    /// Returns whether the server refused the password that was sent.
    pub(crate) fn refuses_password(&self) -> bool {
        let refusals = ["WRONGPASS", "ERR invalid password", "ERR AUTH"];
        matches!(&self.reason, OpenReason::Rejected(words) if refusals.iter().any(|code| words.starts_with(code)))
    }

    /// Returns the server's error, if it has refused a handshake command.
    pub(crate) fn rejection(&self) -> Option<&str> {
        match &self.reason {
            OpenReason::Rejected(words) => Some(words),
            _ => None,
        }
    }

    /// Returns the server's `BUSY` error, if it refuses commands because a script is running.
    pub fn busy(&self) -> Option<&str> {
        self.rejection().filter(|words| words.starts_with("BUSY "))
    }

    pub(crate) fn system(address: &Address, error: &io::Error) -> Self {
        let words = || sanitize(error.to_string().as_bytes());
        let reason = match error.kind() {
            io::ErrorKind::ConnectionRefused => OpenReason::Refused,
            // The server's error message is lost if the reset arrives before it is read.
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof => {
                OpenReason::ConnectionRejected(words())
            }
            _ => OpenReason::Other(words()),
        };
        Self { plain_hint: plain_hint(error), ..Self::new(address, reason) }
    }
}

/// Connects within `connect_timeout`, then performs the handshake, which has no timeout.
pub(crate) async fn dial(
    endpoint: &Endpoint,
    tcp: &Tcp,
    connect_timeout: Duration,
    options: &ConnectOptions,
    reply_nesting: usize,
) -> Result<Dialled, OpenError> {
    set_up(reach(endpoint, tcp, connect_timeout, reply_nesting).await?, endpoint, None, options).await
}

/// Connects without a handshake.
pub(crate) async fn reach(
    endpoint: &Endpoint,
    tcp: &Tcp,
    connect_timeout: Duration,
    reply_nesting: usize,
) -> Result<Conversation, OpenError> {
    let socket = connect(endpoint, Some(tcp), connect_timeout).await.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut if error.get_ref().is_none() => {
            OpenError::timed_out(&endpoint.address, connect_timeout)
        }
        _ => OpenError::system(&endpoint.address, &error),
    })?;
    Ok(Conversation::new(socket, PRIMARY_REPLY_BYTES, reply_nesting))
}

/// Sends the commands that apply the client's settings in `options` to a connection: `AUTH`, `HELLO`, `SELECT` and so
/// on. `previous` is `None` for a new connection. For a reused one, which is already authenticated, it holds the
/// previous client's settings.
pub(crate) async fn set_up(
    mut server: Conversation,
    endpoint: &Endpoint,
    previous: Option<&ConnectOptions>,
    options: &ConnectOptions,
) -> Result<Dialled, OpenError> {
    // Errors from optional commands are ignored: servers before Redis 7.2 have no SETINFO, and the user may lack
    // permission.
    let mut script = Vec::new();
    let mut optional = Vec::new();
    if previous.is_none() {
        script.extend(options.configured_password.auth_command(endpoint));
        let words: Vec<&[u8]> =
            std::iter::once(&b"AUTH"[..]).chain(options.credentials.0.iter().map(AsRef::as_ref)).collect();
        script.extend((words.len() > 1).then(|| command(&words)));
    }
    if options.version != previous.map_or_default(|previous| previous.version) {
        script.push(command(&[b"HELLO", if options.version == Version::Resp3 { b"3" } else { b"2" }]));
    }
    let database = |options: &ConnectOptions| options.database.unwrap_or(endpoint.database);
    let select = command(&[b"SELECT", database(options).to_string().as_bytes()]);
    let name = command(&[b"CLIENT", b"SETNAME", &options.name]);
    for (words, is_needed) in
        [(select, database(options) != previous.map_or(0, database)), (name, !options.name.is_empty())]
    {
        if is_needed {
            script.push(words);
        } else if previous.is_some() {
            optional.push(words);
        }
    }
    for (attribute, value) in [&b"LIB-NAME"[..], b"LIB-VER"].iter().zip(&options.library) {
        optional.extend(
            (previous.is_some() || !value.is_empty()).then(|| command(&[b"CLIENT", b"SETINFO", attribute, value])),
        );
    }
    let failed = |error| OpenError::system(&endpoint.address, &error);
    for words in &script {
        record_internal(&server.transport, words);
    }
    if let Some(words) = server.set_up(&script).await.map_err(failed)? {
        let is_default =
            options.configured_password == ConfiguredPassword::Withheld && !options.credentials.has_named_user();
        let is_denied = is_default && words.starts_with(b"NOPERM");
        let anonymous = if is_denied { AuthRequirement::NamedUser } else { AuthRequirement::Unknown };
        return Err(OpenError::rejected(&endpoint.address, &words).with_anonymous(anonymous));
    }
    for words in optional {
        record_internal(&server.transport, &words);
        server.set_up(&[words]).await.map_err(failed)?;
    }
    let has_answered = options.probe || !script.is_empty();
    let is_authenticated = options.probe && shows_authentication(&mut server, endpoint, options).await?;
    Ok(Dialled { server, is_authenticated, has_answered })
}

/// Fails if `server` would ignore its passwords and its ACL on this connection.
pub(crate) async fn require_checks(server: &mut Conversation, endpoint: &Endpoint) -> Result<(), OpenError> {
    if !matches!(endpoint.address, Address::Unix(_)) {
        return Ok(());
    }

    let hello = query_internal(server, &[b"HELLO"]).await;
    let is_mark = |field: &Answer| matches!(field, Answer::Bulk(name) if name == DRAGONFLY_FIELD);
    match hello.map_err(|error| OpenError::system(&endpoint.address, &error))? {
        Answer::Array(fields) if fields.iter().any(is_mark) => {
            Err(OpenError::new(&endpoint.address, OpenReason::Other(UNCHECKED_SOCKET.to_owned())))
        }
        _ => Ok(()),
    }
}

/// Probes whether a connection that was set up with `options` is authenticated, or needs no password.
async fn shows_authentication(
    server: &mut Conversation,
    endpoint: &Endpoint,
    options: &ConnectOptions,
) -> Result<bool, OpenError> {
    let Some(refusal) = probe(server, endpoint).await? else { return Ok(true) };
    if rejects_connection(&refusal) {
        return Err(OpenError::rejected(&endpoint.address, &refusal));
    }
    let has_user = options.configured_password.auth_command(endpoint).is_some() || options.credentials.has_named_user();
    if refusal.starts_with(b"NOPERM") && !has_user {
        return may_read(server, endpoint).await;
    }
    Ok(implies_authenticated(&refusal))
}

/// Sends a request on the proxy's own behalf, hidden from clients' `MONITOR`, and returns the reply.
pub(crate) async fn query_internal(server: &mut Conversation, words: &[&[u8]]) -> io::Result<Answer> {
    record_internal(&server.transport, words);
    server.ask(words).await
}

/// Sends an `ECHO` to find out whether the server requires a password that the connection has not sent.
pub(crate) async fn auth_requirement(
    server: &mut Conversation,
    endpoint: &Endpoint,
) -> Result<AuthRequirement, OpenError> {
    requirement_of(probe(server, endpoint).await?.as_deref(), endpoint)
}

/// Like [`auth_requirement`], for a connection that has sent no password. It also detects a `default` user that is
/// locked out by its permissions.
pub(crate) async fn anonymous_requirement(
    server: &mut Conversation,
    endpoint: &Endpoint,
) -> Result<AuthRequirement, OpenError> {
    let refusal = probe(server, endpoint).await?;
    if refusal.as_ref().is_some_and(|words| words.starts_with(b"NOPERM")) && !may_read(server, endpoint).await? {
        return Ok(AuthRequirement::NamedUser);
    }
    requirement_of(refusal.as_deref(), endpoint)
}

fn requirement_of(refusal: Option<&[u8]>, endpoint: &Endpoint) -> Result<AuthRequirement, OpenError> {
    match refusal {
        None => Ok(AuthRequirement::NoPassword),
        Some(words) if implies_authenticated(words) => Ok(AuthRequirement::NoPassword),
        Some(words) if words.starts_with(b"NOAUTH") => Ok(AuthRequirement::Password),
        Some(words) => Err(OpenError::rejected(&endpoint.address, words)),
    }
}

/// Returns whether the connection's user may run `GET`, which tells an ordinary user that only lacks `ECHO` from one
/// without rights.
async fn may_read(server: &mut Conversation, endpoint: &Endpoint) -> Result<bool, OpenError> {
    let answer = query_internal(server, &[b"GET", b"redlock-proxy:probe"]).await;
    Ok(match answer.map_err(|error| OpenError::system(&endpoint.address, &error))? {
        // Redis and Valkey check the command first, and refuse a key with "no permissions to access".
        Answer::Error(words) if words.starts_with(b"NOPERM") => sanitize(&words).contains(" to access "),
        _ => true,
    })
}

/// Returns whether the server's error reply `error` shows that the connection is authenticated, because it is about ACL
/// permissions or the server's own state. Such an error to the proxy's `ECHO` probe does not prevent the client from
/// taking locks.
pub fn implies_authenticated(error: &[u8]) -> bool {
    [&b"NOPERM"[..], b"BUSY ", b"LOADING", b"MASTERDOWN"].iter().any(|code| error.starts_with(code))
}

/// Returns whether `error` is one with which a server closes every new connection: it is at its client limit, or denies
/// this host.
pub(crate) fn rejects_connection(error: &[u8]) -> bool {
    [&b"ERR max number of clients"[..], b"DENIED "].iter().any(|words| error.starts_with(words))
}

/// Sends an `ECHO`. Returns the error reply, or `None` on success.
async fn probe(server: &mut Conversation, endpoint: &Endpoint) -> Result<Option<Bytes>, OpenError> {
    let words = command(&[b"ECHO", b"redlock-proxy"]);
    record_internal(&server.transport, &words);
    let answer = server.set_up(&[words]).await;
    answer.map_err(|error| OpenError::system(&endpoint.address, &error))
}

/// Returns the commands that restore the configured credentials and database after a `RESET`.
pub(crate) fn setup_commands(endpoint: &Endpoint, password: ConfiguredPassword) -> Vec<Vec<Vec<u8>>> {
    password.auth_command(endpoint).into_iter().chain(database(endpoint)).collect()
}

fn database(endpoint: &Endpoint) -> Option<Vec<Vec<u8>>> {
    (endpoint.database != 0).then(|| command(&[b"SELECT", endpoint.database.to_string().as_bytes()]))
}

fn command(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Reduces a server's message to one short printable line, for use in an error reply.
pub(crate) fn sanitize(text: &[u8]) -> String {
    printable(text, REASON_BYTES).trim().to_owned()
}
