//! Which keys a refill may treat as locks. Pure.
//!
//! Primaries may also hold an application's keys, and the shape of a value proves nothing: a SHA-1 digest looks like a
//! token, and a Redlock library's lock looks like any short-lived string. By default a refill therefore needs evidence
//! for every key.
//!
//! Two kinds of application data are still mistaken for locks, and may be copied or deleted:
//!
//! - A real token that is stored as an expiring key's whole value.
//! - An expiring value of 40 hex digits that passes the checksum by chance, which happens once in 2³². If the digits
//!   are in upper case and follow a colon, the chance is one in 2²⁰, because only `BA110` has to match.

use std::time::Duration;

use bytes::Bytes;

use super::Stored;
use crate::entropy::token_checksum;
use crate::limits::{RECORD_MS, TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES};
use crate::lock::{FORMAT, RESERVED_PREFIX, STATE_DIGITS, Token};

/// Whether a refill may assume that every key under `key_prefix` is a lock, or must check each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefillScope {
    /// No key is assumed to be a lock. A key that cannot be shown to be one stops the refill.
    Proven,
    /// Every key under `key_prefix` is assumed to be a lock (`refill: on`).
    Everything,
}

impl RefillScope {
    /// Given what different primaries store under `name`, returns the index of the first entry that stops a refill.
    pub fn first_foreign(self, name: &[u8], found: &[Stored], quarantine: Duration) -> Option<usize> {
        found.iter().position(|stored| !self.is_proven(name, stored) && !may_be_unchecked_token(stored, quarantine))
    }

    /// Whether `stored` is certainly not application data, so that a refill may delete or replace it.
    pub(crate) fn is_proven(self, name: &[u8], stored: &Stored) -> bool {
        self.trusts(name)
            || match stored {
                Stored::Nothing => true,
                Stored::Text(value, left_ms) => is_proxy_token(value) && *left_ms <= RECORD_MS,
                Stored::Set(members, left_ms) => are_readers(members) && *left_ms <= RECORD_MS,
                Stored::Other(_) | Stored::Data => false,
            }
    }

    /// Whether a refill may treat the key `name` as the proxy's own without checking its value.
    pub(crate) fn trusts(self, name: &[u8]) -> bool {
        self == Self::Everything || name.starts_with(RESERVED_PREFIX)
    }
}

/// Whether a key's content could be a lock written by any client: it expires within `quarantine`, or has the form of
/// a proxy's token, as a long lock does.
pub(crate) fn may_be_lock(stored: &Stored, quarantine: Duration) -> bool {
    let ends = |left_ms: &u64| Duration::from_millis(*left_ms) <= quarantine;
    match stored {
        Stored::Nothing | Stored::Data => false,
        Stored::Text(value, left_ms) => ends(left_ms) || token_digits(value).is_some(),
        Stored::Set(members, left_ms) => ends(left_ms) || are_readers(members),
        Stored::Other(left_ms) => ends(left_ms),
    }
}

/// A stored token may have no checksum, and may then as well be a digest. It stops no refill, because copying it to a
/// free key destroys nothing. But it is not proven to be a lock.
fn may_be_unchecked_token(stored: &Stored, quarantine: Duration) -> bool {
    let Stored::Text(value, left_ms) = stored else { return false };
    token_digits(value).is_some() && Duration::from_millis(*left_ms) <= quarantine
}

/// Whether all members of a sorted set are tokens of a shared lock.
pub(crate) fn are_readers(members: &[(Bytes, u64)]) -> bool {
    members.iter().all(|(member, _)| Token::new(member.clone()).is_ok_and(|token| token.is_shared()))
}

/// Whether `value` alone shows that a proxy wrote it: it is a token that ends with a valid [checksum](token_checksum),
/// or has the format tag of an adopted lock, whose last digits hold Paxos ballots instead.
pub(crate) fn is_proxy_token(value: &[u8]) -> bool {
    let Some(digits) = token_digits(value) else { return false };
    if digits[TOKEN_HEX_DIGITS - STATE_DIGITS..].starts_with(FORMAT.as_bytes()) && Token::value_in(value).is_some() {
        return true;
    }
    let nibble = |digit: u8| (digit & 15) + if digit.is_ascii_digit() { 0 } else { 9 };
    let bytes: [u8; TOKEN_RANDOM_BYTES] =
        std::array::from_fn(|i| nibble(digits[2 * i]) << 4 | nibble(digits[2 * i + 1]));
    bytes.ends_with(&token_checksum(&bytes))
}

/// Like `is_proxy_token`, but also accepts the token of a shared lock.
pub fn is_proxy_token_or_reader(value: &[u8]) -> bool {
    is_proxy_token(value.strip_suffix(b".shared").unwrap_or(value))
}

/// Returns the trailing hex digits of a value that has the form of a token, `digits` or `prefix:digits`, and otherwise
/// `None`. The prefix is an owner's name or an adopted lock's value.
pub(super) fn token_digits(value: &[u8]) -> Option<&[u8; TOKEN_HEX_DIGITS]> {
    let (signer, digits) = value.split_last_chunk()?;
    (matches!(signer, [] | [.., b':']) && digits.iter().all(u8::is_ascii_hexdigit)).then_some(digits)
}

#[cfg(test)]
mod tests;
