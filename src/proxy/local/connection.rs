//! Per-connection state, and the commands that read or change it: `HELLO`, `AUTH`, `CLIENT`, `RESET`, `SELECT`, `PING`
//! and `ECHO`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use redlock_core::lock::Moment;
use redlock_resp::{Reply, Version};

use super::{PROXY_VERSION, REDIS_VERSION, Refusal, ServerView, bulk};
use crate::clients::{Client, Registration, protocol_number};
use crate::command::{CommandError, integer, printable};
use crate::config::{DEFAULT_USER, User, Users};
use crate::router::{Denied, ProxyPassword, Rights, SessionMode};

/// The state of a client connection: its identity, protocol version and user.
#[derive(Debug)]
pub struct Connection {
    registration: Registration,
    version: Version,
    /// The users as whom the client can authenticate.
    users: Arc<Users>,
    /// The connection's user, or `None` if the client must authenticate first.
    user: Option<Arc<User>>,
}

impl Connection {
    /// Creates a connection in its initial state: RESP2, unnamed, and authenticated only if no password is required.
    pub fn new(registration: Registration, users: Arc<Users>) -> Self {
        let user = users.anonymous().cloned();
        Self { registration, version: Version::default(), users, user }
    }

    /// Returns the connection's entry in the client registry.
    pub fn client(&self) -> &Client {
        &self.registration
    }

    /// Returns the protocol version used for replies.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the session mode, which depends on whether the client has authenticated.
    pub fn mode(&self) -> SessionMode {
        if self.user.is_some() { SessionMode::Open } else { SessionMode::Unauthenticated }
    }

    /// Returns whether the proxy checks this connection's passwords itself, instead of relaying them to the upstream.
    pub fn proxy_password(&self) -> ProxyPassword {
        self.users.proxy_password()
    }

    /// Returns whether the proxy authenticates this connection, so that the upstream need not confirm it.
    pub fn is_authenticated_by_proxy(&self) -> bool {
        self.proxy_password() == ProxyPassword::Required
    }

    /// Returns whether the proxy vouches for this connection; see [`Users::are_trusted`].
    pub fn is_trusted(&self) -> bool {
        self.users.are_trusted()
    }

    /// Returns whether the `users` setting applies to this connection. If not, it has every right once authenticated.
    pub fn has_users(&self) -> bool {
        self.users.are_configured()
    }

    /// Returns the connection's user, or `None` if the client must authenticate first.
    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// Runs `check` on the rights of the connection's user, and turns a denial into the error for the client.
    #[inline]
    pub fn authorize<'a>(&self, check: impl FnOnce(&Rights) -> Result<(), Denied<'a>>) -> Result<(), CommandError> {
        if !self.has_users() {
            return Ok(());
        }
        let Some(user) = &self.user else { return Err(CommandError::NoAuthentication) };
        check(&user.rights).map_err(|denied| denied.error(&user.name))
    }

    /// Switches the connection to reloaded `users`, and returns its previous user. The connection keeps the user of the
    /// same name. It has none afterwards if that user was removed, or now needs a password where it needed none.
    pub fn set_users(&mut self, users: Arc<Users>) -> Option<Arc<User>> {
        let previous = self.user.take();
        let user = match &previous {
            Some(user) if !user.passwords.is_empty() => users.find(user.name.as_bytes()).cloned(),
            _ => users.anonymous().cloned(),
        };
        self.users = users;
        self.set_user(user);
        previous
    }

    /// Makes `user` the connection's user. With `None`, the client must authenticate again.
    pub fn set_user(&mut self, user: Option<Arc<User>>) {
        let name = user.as_ref().filter(|_| self.has_users()).map(|user| Arc::clone(&user.name));
        self.registration.update(|details| details.user = name);
        self.user = user;
    }

    /// Switches to the user `name` if `password` is right, and otherwise changes nothing.
    fn authenticate(&mut self, name: &[u8], password: &[u8]) -> Result<(), Refusal> {
        let Some(user) = self.users.authenticate(name, password).cloned() else {
            return Err(Refusal::authentication("WRONGPASS invalid username-password pair or user is disabled."));
        };
        self.set_user(Some(user));
        Ok(())
    }

    /// Switches the connection to `version`.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
        self.registration.update(|details| details.version = version);
    }

    pub(super) fn name(&self, name: &Bytes) {
        // Copy the name: a slice would keep the whole read buffer alive for as long as the name is set.
        let name = Bytes::copy_from_slice(name);
        self.registration.update(|details| details.name = name);
    }

    /// `RESET`: restores the connection's initial state. The library name and version from `CLIENT SETINFO` are kept,
    /// since the client library has not changed.
    pub fn reset(&mut self) -> Reply {
        self.set_user(self.users.anonymous().cloned());
        self.name(&Bytes::new());
        self.set_version(Version::default());
        Reply::Status("RESET".into())
    }
}

/// `PING [message]`
pub(super) fn ping(arguments: &[Bytes]) -> Result<Reply, Refusal> {
    match arguments {
        [] => Ok(Reply::Status("PONG".into())),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(CommandError::Arity("ping").into()),
    }
}

/// `ECHO message`
pub(super) fn echo(arguments: &[Bytes]) -> Result<Reply, Refusal> {
    match arguments {
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(CommandError::Arity("echo").into()),
    }
}

/// `SELECT index`. Only database 0 is accepted; locks do not belong to a database.
pub(super) fn select(arguments: &[Bytes]) -> Result<Reply, Refusal> {
    let [index] = arguments else { return Err(CommandError::Arity("select").into()) };
    match integer(index).and_then(|index| i32::try_from(index).ok()) {
        Some(0) => Ok(Reply::OK),
        Some(_) => Err(Refusal::syntax("ERR DB index is out of range")),
        None => Err(CommandError::Integer.into()),
    }
}

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
///
/// All options are validated before any takes effect. The reply uses the requested protocol version.
pub(super) fn hello(arguments: &[Bytes], connection: &mut Connection) -> Result<Reply, Refusal> {
    let hello_options = HelloOptions::parse(arguments)?;
    if let Some((user, password)) = hello_options.credentials {
        connection.authenticate(user, password)?;
    } else if connection.mode() == SessionMode::Unauthenticated {
        return Err(Refusal::authentication(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    if let Some(name) = hello_options.name {
        connection.name(name);
    }
    if let Some(version) = hello_options.version {
        connection.set_version(version);
    }
    Ok(hello_reply(connection))
}

/// The parsed and validated options of `HELLO`.
#[derive(Debug, Default)]
struct HelloOptions<'a> {
    version: Option<Version>,
    credentials: Option<(&'a Bytes, &'a Bytes)>,
    name: Option<&'a Bytes>,
}

impl<'a> HelloOptions<'a> {
    fn parse(arguments: &'a [Bytes]) -> Result<Self, Refusal> {
        let mut hello_options = Self::default();
        let Some((version, mut options)) = arguments.split_first() else { return Ok(hello_options) };
        hello_options.version = Some(parse_version(version)?);
        while let [word, rest @ ..] = options {
            options = match rest {
                [user, password, rest @ ..] if word.eq_ignore_ascii_case(b"AUTH") => {
                    hello_options.credentials = Some((user, password));
                    rest
                }
                [name, rest @ ..] if word.eq_ignore_ascii_case(b"SETNAME") => {
                    check_name(name)?;
                    hello_options.name = Some(name);
                    rest
                }
                _ => {
                    let word = printable(word, SHOWN_BYTES);
                    return Err(Refusal::syntax(format!("ERR Syntax error in HELLO option '{word}'")));
                }
            };
        }
        Ok(hello_options)
    }
}

fn parse_version(text: &[u8]) -> Result<Version, Refusal> {
    match integer(text) {
        Some(2) => Ok(Version::Resp2),
        Some(3) => Ok(Version::Resp3),
        Some(_) => Err(Refusal::syntax("NOPROTO unsupported protocol version")),
        None => Err(Refusal::syntax("ERR Protocol version is not an integer or out of range")),
    }
}

/// Builds the `HELLO` reply: the fields that Redis sends, plus the proxy's version.
fn hello_reply(connection: &Connection) -> Reply {
    Reply::Map(vec![
        (bulk("server"), bulk("redis")),
        (bulk("version"), bulk(REDIS_VERSION)),
        (bulk("proto"), Reply::Integer(protocol_number(connection.version()))),
        (bulk("id"), id(connection)),
        (bulk("mode"), bulk("standalone")),
        (bulk("role"), bulk("master")),
        (bulk("modules"), Reply::Array(Vec::new())),
        (bulk("redlock_proxy"), bulk(PROXY_VERSION)),
    ])
}

/// `AUTH [username] password`. A failure leaves the connection as it was, authenticated or not.
pub(super) fn auth(arguments: &[Bytes], connection: &mut Connection) -> Result<Reply, Refusal> {
    match arguments {
        [_] if connection.users.anonymous().is_some() => {
            return Err(Refusal::authentication(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        [given] => connection.authenticate(DEFAULT_USER.as_bytes(), given)?,
        [name, given] => connection.authenticate(name, given)?,
        _ => return Err(CommandError::Syntax.into()),
    }
    Ok(Reply::OK)
}

/// Maximum number of bytes of an unknown word that an error message quotes.
const SHOWN_BYTES: usize = 128;

/// `CLIENT GETNAME`
pub(super) fn name(connection: &Connection) -> Reply {
    let name = connection.client().details().name;
    if name.is_empty() { Reply::Null } else { Reply::Bulk(name) }
}

/// `CLIENT SETNAME connection-name`. An empty name clears it.
pub(super) fn set_name(arguments: &[Bytes], connection: &Connection) -> Result<Reply, Refusal> {
    let [name] = arguments else { return Err(CommandError::Arity("client|setname").into()) };
    check_name(name)?;
    connection.name(name);
    Ok(Reply::OK)
}

/// Checks that a connection name is a single printable word, so that it cannot break a `CLIENT LIST` line.
pub(super) fn check_name(name: &[u8]) -> Result<(), Refusal> {
    if is_word(name) {
        Ok(())
    } else {
        Err(Refusal::syntax("ERR Client names cannot contain spaces, newlines or special characters."))
    }
}

/// `CLIENT SETINFO LIB-NAME libname | LIB-VER libver`
pub(super) fn set_info(arguments: &[Bytes], connection: &Connection) -> Result<Reply, Refusal> {
    let [attribute, value] = arguments else { return Err(CommandError::Arity("client|setinfo").into()) };
    let is_name = attribute.eq_ignore_ascii_case(b"LIB-NAME");
    if !is_name && !attribute.eq_ignore_ascii_case(b"LIB-VER") {
        let attribute = printable(attribute, SHOWN_BYTES);
        return Err(Refusal::syntax(format!("ERR Unrecognized option '{attribute}'")));
    }
    if !is_word(value) {
        let attribute = if is_name { "lib-name" } else { "lib-ver" };
        return Err(Refusal::syntax(format!("ERR {attribute} cannot contain spaces, newlines or special characters.")));
    }
    let value = Bytes::copy_from_slice(value);
    connection.client().update(|details| {
        *(if is_name { &mut details.library_name } else { &mut details.library_version }) = value;
    });
    Ok(Reply::OK)
}

/// `CLIENT ID`
pub(super) fn id(connection: &Connection) -> Reply {
    // IDs count up from 1, so they never reach `i64::MAX`.
    Reply::Integer(i64::try_from(connection.client().id()).unwrap_or(i64::MAX))
}

/// `CLIENT INFO`
pub(super) fn info(connection: &Connection, now: Moment) -> Reply {
    lines([connection.client()], now)
}

/// `CLIENT LIST [TYPE type | ID client-id …]`
pub(super) fn list(arguments: &[Bytes], view: &ServerView<'_>) -> Result<Reply, Refusal> {
    let clients = match arguments {
        [] => view.clients.list(),
        [word, kind] if word.eq_ignore_ascii_case(b"TYPE") => {
            if is_type(kind, &["normal"]) {
                view.clients.list()
            } else if is_type(kind, &["master", "slave", "replica", "pubsub"]) {
                Vec::new()
            } else {
                let kind = printable(kind, SHOWN_BYTES);
                return Err(Refusal::syntax(format!("ERR Unknown client type '{kind}'")));
            }
        }
        [word, ids @ ..] if word.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let ids: Option<BTreeSet<i64>> = ids.iter().map(|id| integer(id)).collect();
            let ids = ids.ok_or_else(|| Refusal::syntax("ERR Invalid client ID"))?;
            ids.into_iter().filter_map(|id| view.clients.find(u64::try_from(id).ok()?)).collect()
        }
        _ => return Err(CommandError::Syntax.into()),
    };
    Ok(lines(clients.iter().map(AsRef::as_ref), view.now))
}

/// `CLIENT NO-EVICT ON | OFF` and `CLIENT NO-TOUCH ON | OFF`. Both are no-ops: the proxy evicts nothing and keeps no
/// access times for keys.
pub(super) fn switch(arguments: &[Bytes]) -> Result<Reply, Refusal> {
    match arguments {
        [word] if word.eq_ignore_ascii_case(b"ON") || word.eq_ignore_ascii_case(b"OFF") => Ok(Reply::OK),
        _ => Err(CommandError::Syntax.into()),
    }
}

fn lines<'a>(clients: impl IntoIterator<Item = &'a Client>, now: Moment) -> Reply {
    let lines: String = clients.into_iter().map(|client| client.describe(now) + "\n").collect();
    Reply::Verbatim(lines.into())
}

fn is_type(word: &[u8], types: &[&str]) -> bool {
    types.iter().any(|kind| word.eq_ignore_ascii_case(kind.as_bytes()))
}

/// Whether `bytes` is printable ASCII without spaces.
fn is_word(bytes: &[u8]) -> bool {
    bytes.iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests;
