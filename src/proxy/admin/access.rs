//! Decides who may see the status page, and which locks it shows.
//!
//! A viewer logs in with HTTP Basic authentication (RFC 7617), as one of the proxy's own users, and sees the locks that
//! `RLOCKS` would list for that user. That includes a local peer, which may be a reverse proxy. If the proxy has no
//! password, it serves only the local peers that protected mode gives all locks. The upstream's passwords do not count: the
//! page must work while that is down.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::config::{DEFAULT_USER, Users};
use crate::router::{Patterns, ProxyPassword, Rights};

/// Why a request for the status page is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The viewer needs a password, and the proxy has none.
    NoPasswords,
    /// The request has no `Authorization` header.
    NoCredentials,
    /// The header is malformed, or its user or password is wrong.
    WrongCredentials,
    /// The user may inspect no lock.
    NoRight,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const LOGIN: &str = "Log in as `default` with auth.password, or as one of the proxy's `users`";
        match self {
            Self::NoPasswords => f.write_str(
                "the status page needs a password here, and the proxy has none; set auth.password or users. To show \
                 the page to every machine, set auth.allow_anonymous. If the upstream is down, the proxy may not know \
                 yet that no password is needed",
            ),
            Self::NoCredentials => write!(f, "the status page needs a password. {LOGIN}"),
            Self::WrongCredentials => write!(f, "the user or the password is wrong. {LOGIN}"),
            Self::NoRight => write!(f, "the status page needs the right `inspect`. {LOGIN}"),
        }
    }
}

/// Returns the names of the locks that the page may show to a request with the header `authorization`. A viewer
/// `is_admitted` if protected mode would serve it.
pub(super) fn visible_locks(
    users: &Users,
    is_admitted: bool,
    authorization: Option<&[u8]>,
) -> Result<Patterns, Refusal> {
    let has_password = users.proxy_password() != ProxyPassword::NotRequired;
    if users.allows_anonymous() || (is_admitted && !has_password) {
        return Ok(Rights::all().inspect);
    }
    if !has_password {
        return Err(Refusal::NoPasswords);
    }

    // A `default` user with `nopass` is not logged in silently, or a browser would never ask for another user.
    let credentials = basic_credentials(authorization.ok_or(Refusal::NoCredentials)?);
    let (name, password) = credentials.ok_or(Refusal::WrongCredentials)?;
    let name = if name.is_empty() { DEFAULT_USER.as_bytes() } else { &name };
    let user = users.authenticate(name, &password).ok_or(Refusal::WrongCredentials)?;
    if user.rights.inspect.is_empty() {
        return Err(Refusal::NoRight);
    }
    Ok(user.rights.inspect.clone())
}

/// Parses `Basic BASE64` into a user's name and a password.
fn basic_credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = header.split_at_checked(b"Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    let mut parts = decoded.splitn(2, |&byte| byte == b':');
    Some((parts.next()?.to_vec(), parts.next()?.to_vec()))
}

#[cfg(test)]
mod tests;
