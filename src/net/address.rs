//! Parses server addresses: `host:port`, `[::1]:6379`, `redis://user:password@host/db`, `unix:/path` and, with TLS,
//! `rediss://host/?ca_file=/path`.
//!
//! Addresses are normalized (lowercase hosts, canonical IPv6), since a primary that is listed twice must not vote
//! twice. Host names are not resolved here. Errors never quote the input, since any part of it may be a password: the
//! port of `redis://user:password`, or a whole entry if a comma in a password split a list.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::net::SocketAddr as UnixAddress;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use crate::password::Secret;
use crate::tls::fields::{client_options, server_options};
use crate::tls::{ClientTls, ServerTls};

/// Where a server listens, without credentials.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Address {
    /// A host name or IP address, and a port.
    Tcp {
        /// The host. IPv6 addresses are stored without brackets.
        host: String,
        /// The port. 0 is valid only for listeners, and means any free port.
        port: u16,
    },
    /// A Unix-domain socket's absolute path.
    Unix(PathBuf),
}

impl Address {
    /// Returns whether the address is reachable only from this machine. Host names other than `localhost` count as
    /// remote, since they may resolve to anything.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp { host, .. } => {
                host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
            }
            Self::Unix(_) => true,
        }
    }

    /// Returns whether a connection to this address arrives at a socket of this machine that listens on `listener`.
    /// Names are not resolved: only `localhost` is known to be this machine.
    pub fn leads_to(&self, listener: &Self) -> bool {
        let (Self::Tcp { host, port }, Self::Tcp { host: own_host, port: own_port }) = (self, listener) else {
            return self == listener;
        };
        // Connecting to the unspecified address reaches the loopback address.
        let is_default_loopback = |host: &str| ["localhost", "127.0.0.1", "0.0.0.0"].contains(&host);
        let is_same_host = match own_host.as_str() {
            "0.0.0.0" => self.is_local() && !host.contains(':'),
            "::" => self.is_local() || host == "0.0.0.0",
            "::1" => host == "localhost",
            own_host => is_default_loopback(own_host) && is_default_loopback(host),
        };
        port == own_port && (host == own_host || is_same_host)
    }
}

impl fmt::Display for Address {
    /// Formats the address for errors and logs: `10.0.0.2:6379`, `[::1]:6379`, `unix:/run/dragonfly.sock`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// An invalid address. The message states the problem and the correct form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AddressError(String);

impl AddressError {
    pub(crate) fn of(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

fn refuse<T>(text: impl Into<String>) -> Result<T, AddressError> {
    Err(AddressError(text.into()))
}

impl FromStr for Address {
    type Err = AddressError;

    /// Parses a listen address without credentials, database or TLS.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        match Self::with_tls(text)? {
            (address, None) => Ok(address),
            (_, Some(_)) => refuse("there is no TLS here; write `redis://` or `host:port`"),
        }
    }
}

impl Address {
    /// Parses a listen address, which may have the TLS form `rediss://host:port/?cert_file=/path&key_file=/path`.
    pub fn with_tls(text: &str) -> Result<(Self, Option<Arc<ServerTls>>), AddressError> {
        let WrittenAddress { endpoint, options } = WrittenAddress::from_str(text)?;
        if endpoint.user.is_some() || endpoint.password.is_some() {
            return refuse("an address to listen on has no user and no password; clients' password is `auth.password`");
        }
        if endpoint.database != 0 {
            return refuse("an address to listen on has no database; write it without the path");
        }
        let tls = options.map(|options| server_options(&options)).transpose()?;
        Ok((endpoint.address, tls.map(|files| Arc::new(ServerTls::new(files)))))
    }
}

/// A server to connect to: address, credentials, database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The server's address.
    pub address: Address,
    /// The user for `AUTH`, or `None` for the server's default user.
    pub user: Option<String>,
    /// The password for `AUTH`, or `None` to skip authentication.
    pub password: Option<Secret>,
    /// The database to select. New connections start in database 0.
    pub database: u32,
    /// TLS settings, or `None` for plaintext.
    pub tls: Option<Arc<ClientTls>>,
    /// The name by which all proxies of a set identify this primary. If `None`, the address is used.
    pub name: Option<String>,
}

impl Endpoint {
    /// Returns this endpoint as it was before its password file changed, for a server that has yet to follow.
    pub fn with_previous_password(&self) -> Option<Self> {
        Some(Self { password: Some(self.password.as_ref()?.previous()?), ..self.clone() })
    }

    /// Creates an endpoint without credentials or TLS, in database 0.
    pub fn at(address: Address) -> Self {
        Self { address, user: None, password: None, database: 0, tls: None, name: None }
    }
}

impl FromStr for Endpoint {
    type Err = AddressError;

    /// Parses any address form. Port 0 is accepted: it is valid only for listeners, which is for the caller to check.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let WrittenAddress { mut endpoint, options } = WrittenAddress::from_str(text)?;
        let tls = options.map(|options| client_options(&options)).transpose()?;
        endpoint.tls = tls.map(|files| Arc::new(ClientTls::new(files)));
        Ok(endpoint)
    }
}

/// A parsed address whose `rediss://` query parameters are still raw text, because their meaning depends on whether the
/// proxy listens on the address or connects to it.
struct WrittenAddress {
    endpoint: Endpoint,
    /// The query parameters of a `rediss://` URL, or `None` without TLS.
    options: Option<Vec<(String, String)>>,
}

impl WrittenAddress {
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let plain = |address| Ok(Self { endpoint: Endpoint::at(address), options: None });
        let text = text.trim();
        if text.is_empty() {
            return refuse("an empty address; write `host:port`");
        }
        if has_password_option(text) {
            return refuse(CONNECTION_STRING);
        }
        if let Some(path) = text.strip_prefix("unix:") {
            return plain(unix(path)?);
        }
        match text.split_once("://") {
            Some(("redis", rest)) => Ok(Self { endpoint: url(rest, "redis")?, options: None }),
            Some(("rediss", rest)) => {
                // Search for `?` only after the last `@`, since a password may contain an unencoded one.
                let host = rest.rfind('@').unwrap_or(0);
                let begin = rest.get(host..).and_then(|tail| tail.find('?'));
                let (rest, options) = begin.map_or((rest, ""), |begin| rest.split_at(host + begin));
                let options = options.trim_start_matches('?');
                let options = options.split('&').filter(|option| !option.is_empty()).map(option);
                Ok(Self { options: Some(options.collect::<Result<_, _>>()?), endpoint: url(rest, "rediss")? })
            }
            Some((scheme, _)) if scheme.bytes().all(|b| b.is_ascii_alphanumeric()) => {
                refuse("the scheme is not known; write `host:port`, `redis://host:port` or `unix:/path`")
            }
            Some(_) | None if text.contains('@') => {
                refuse("a user or a password needs the form `redis://user:password@host:port`")
            }
            Some(_) | None if text.contains('=') => refuse(CONNECTION_STRING),
            Some(_) | None => plain(host_and_port(text, None)?),
        }
    }
}

const CONNECTION_STRING: &str = "options of a connection string, such as `password=` and `ssl=`, are not supported; write \
                                 `redis://:password@host:port`, or `rediss://:password@host:port` for TLS";

/// Returns whether `text` has a password in the syntax of other clients: `host:port,password=…`, `Password=…;`,
/// `?auth=…`. If the password contained an `@`, or followed `unix:`, part of it would otherwise be taken for the
/// address, and logged.
fn has_password_option(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.split([',', ';', '?', '&', '#', ' ']).filter_map(|option| option.split_once('=')).any(|(name, _)| {
        let name = name.split('[').next().unwrap_or(name);
        ["password", "passwd", "pass", "pwd", "auth"].contains(&name)
    })
}

/// Parses a socket path: `/run/redis.sock`, or `///run/redis.sock` in URL form.
fn unix(path: &str) -> Result<Address, AddressError> {
    let has_credentials = path.strip_prefix("//").is_some_and(|rest| !rest.starts_with('/') && rest.contains('@'));
    if has_credentials || (path.contains('?') && path.contains('=')) {
        return refuse("`unix:` takes only a path; write `{address: unix:/path, password: …}` for a password");
    }
    if !path.starts_with('/') {
        return refuse("the socket's path is not absolute; write `unix:/path`");
    }
    let path = format!("/{}", path.trim_start_matches('/'));
    match UnixAddress::from_pathname(&path) {
        Ok(_) if path.len() > 1 => Ok(Address::Unix(path.into())),
        Ok(_) => refuse("`unix:/` names no socket; write `unix:/path`"),
        Err(error) => refuse(format!("what follows `unix:` is not a socket's path: {error}")),
    }
}

/// Parses one `name=value` query parameter.
fn option(text: &str) -> Result<(String, String), AddressError> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), decode(value, "option")?.unwrap_or_default())),
        _ => refuse("an option behind the `?` is `name=value`, as in `rediss://host:port/?ca_file=/path`"),
    }
}

/// Parses the part of a URL after the scheme: `[user:password@]host[:port][/database]`.
fn url(rest: &str, scheme: &str) -> Result<Endpoint, AddressError> {
    // Split at the last `@`: an unencoded one in a password is a common and harmless mistake.
    let (credentials, rest) = rest.rsplit_once('@').map_or((None, rest), |(before, after)| (Some(before), after));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if authority.contains(['?', '#']) || path.contains(['?', '#']) {
        return refuse(format!(
            "options behind `?` or `#` are not supported; write `{scheme}://user:password@host:port/database`"
        ));
    }
    let database = match path {
        "" => 0,
        number if number.bytes().all(|b| b.is_ascii_digit()) => number
            .parse()
            .map_err(|_| AddressError("the database's number is too large; write one such as `/0`".to_owned()))?,
        _ => return refuse("the database is not a number; write one such as `/0`"),
    };
    let (user, password) = match credentials {
        Some(credentials) => {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            (decode(user, "user")?, decode(password, "password")?.map(Secret::new))
        }
        None => (None, None),
    };
    Ok(Endpoint { address: host_and_port(authority, Some(6379))?, user, password, database, tls: None, name: None })
}

/// Percent-decodes `text`. Returns `None` if it is empty. `what` names the field in errors.
fn decode(text: &str, what: &str) -> Result<Option<String>, AddressError> {
    let valid = text.split('%').skip(1).all(|code| code.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2);
    match percent_decode_str(text).decode_utf8() {
        _ if !valid => refuse(format!("a `%` in the {what} that begins no code; write `%25` for a percent sign")),
        Ok(decoded) => Ok(Some(decoded.into_owned()).filter(|decoded| !decoded.is_empty())),
        Err(_) => refuse(format!("the {what} is not UTF-8 once its `%` codes are decoded")),
    }
}

/// Parses `host:port`. The port is optional if there is a `default_port`.
fn host_and_port(text: &str, default_port: Option<u16>) -> Result<Address, AddressError> {
    let (host, port) = if let Some(inside) = text.strip_prefix('[') {
        let Some((host, after)) = inside.split_once(']') else {
            return refuse("the address opens a bracket that is not closed; write `[::1]:6379`");
        };
        let address = host.split('%').next().unwrap_or(host).parse::<Ipv6Addr>();
        let Ok(address) = address else {
            return refuse("the host is not an IPv6 address; only those stand in brackets, as in `[::1]:6379`");
        };
        let zone = host.split_once('%').map_or_default(|(_, zone)| format!("%{zone}"));
        let port = match after.strip_prefix(':') {
            None if !after.is_empty() => {
                return refuse("no colon after the bracket; write `[::1]:6379`");
            }
            port => port,
        };
        (format!("{address}{zone}"), port)
    } else {
        let (host, port) = text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)));
        if port.is_some_and(|port| port.contains([',', ';', ' ', '\t', '\n']) && port.contains(':')) {
            return refuse("several addresses in place of one; separate those of a list with commas: `a:6379,b:6379`");
        }
        if port.is_some_and(|port| port.contains(':')) {
            return refuse("more than one colon; an IPv6 address stands in brackets: `[::1]:6379`");
        }
        (host_name(host)?, port)
    };
    let port = match (port, default_port) {
        (Some(digits), _) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) => {
            digits.parse().map_err(|_| AddressError("the port is too large; write 1 to 65535".to_owned()))?
        }
        (Some(_), _) => return refuse("the port is not a number; write 1 to 65535"),
        (None, Some(port)) => port,
        (None, None) if host.bytes().all(|b| b.is_ascii_digit()) => {
            return refuse("the address has no host; write `host:port`, as in `127.0.0.1:6379`");
        }
        (None, None) => return refuse("the address has no port; write `host:port`, as in `127.0.0.1:6379`"),
    };
    Ok(Address::Tcp { host, port })
}

fn host_name(host: &str) -> Result<String, AddressError> {
    let fits = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
    match host {
        "" => {
            refuse("no host in front of the port; write `127.0.0.1:6379`, or `0.0.0.0:6379` for all of this machine's")
        }
        "*" => refuse("`*` is not a host; write `0.0.0.0:6379`, or `[::]:6379`"),
        host if host.bytes().all(fits) => Ok(host.to_ascii_lowercase()),
        _ => refuse("the host's name has a wrong character; only letters, digits, `-`, `.` and `_` are allowed"),
    }
}

/// Translates an address that a sentinel or a cluster announces to the one at which the proxy reaches that server.
pub(crate) fn mapped(address_map: &[(Address, Address)], announced: Address) -> Address {
    let matches = |from: &Address| from.to_string().eq_ignore_ascii_case(&announced.to_string());
    address_map.iter().find(|(from, _)| matches(from)).map_or(announced, |(_, to)| to.clone())
}

#[cfg(test)]
mod tests;
