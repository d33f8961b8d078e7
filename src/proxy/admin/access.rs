//! Decides who may see the status page, and which locks it shows.
//!
//! A local peer sees everything. Another machine logs in with HTTP Basic authentication (RFC 7617), as one of the
//! proxy's own users, and sees the locks that `RLOCKS` would list for that user. The upstream's passwords do not count:
//! the page must work while the upstream is down.

use std::fmt;

use crate::config::{DEFAULT_USER, Users};
use crate::net::Peer;
use crate::router::{Patterns, ProxyPassword, Rights};

/// Why a request for the status page is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The proxy has no password that another machine could send.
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
        let reason = match self {
            Self::NoPasswords => "other machines need a password for the status page; set auth.password or users",
            Self::NoCredentials => "other machines need a password for the status page",
            Self::WrongCredentials => "the user or the password is wrong",
            Self::NoRight => "the status page needs the right `inspect`",
        };
        write!(f, "{reason}. To show the page to every machine, set auth.allow_anonymous")
    }
}

/// Returns the names of the locks that the page may show to `peer`, whose request has the header `authorization`.
pub(super) fn visible_locks(users: &Users, peer: &Peer, authorization: Option<&[u8]>) -> Result<Patterns, Refusal> {
    if peer.is_local() || users.allows_anonymous() {
        return Ok(Rights::all().inspect);
    }
    if users.proxy_password() == ProxyPassword::NotRequired {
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
    let decoded = decode_base64(encoded.trim_ascii())?;
    let mut parts = decoded.splitn(2, |&byte| byte == b':');
    Some((parts.next()?.to_vec(), parts.next()?.to_vec()))
}

fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    let mut bytes = Vec::new();
    let mut bits = 0_usize;
    let mut count = 0;
    for digit in text.iter().take_while(|&&digit| digit != b'=') {
        bits = (bits << 6) | ALPHABET.iter().position(|letter| letter == digit)?;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push(u8::try_from(bits >> count).ok()?);
            bits &= (1 << count) - 1;
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests;
