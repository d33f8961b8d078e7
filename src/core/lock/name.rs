//! Lock names, owners and tokens.
//!
//! Each is copied once, when it is parsed, and reference-counted from then on. A slice of the read buffer would keep
//! the whole buffer alive for as long as a client waits or a release is pending.
//!
//! # The digits of a token
//!
//! | digits | content |
//! |---|---|
//! | 1 to 3 | With several keys, `ff` and their number, or `ff0` for more than 15. No other token starts with `ff` |
//! | 5 and 6 | `5e` with `SESSION`, and never otherwise |
//! | 15 and 16 | `da`, if the token has a date |
//! | 17 to 24 | For a permit, `5e3a0` and the semaphore's size in three digits |
//! | 25 to 32 | The date: the Unix time of the grant in seconds, by the primaries' clocks. It only serves to show the lock's age |
//! | the rest of 1 to 32 | random |
//! | 33 to 40 | a checksum |
//!
//! The checksum covers digits 3 to 32, as five numbers of six digits each. It starts at 1, and for each number becomes
//! (checksum × 1,000,003 + number) mod 4,294,967,291. Stored tokens may lack the marks, the date or the checksum.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::fmt::Write as _;

use sha2::{Digest as _, Sha256};

use super::adopted_record::{AdoptedRecord, GRANT_DIGITS};
use super::shared::without_suffix;
use crate::limits::{
    ADOPTED_VALUE_BYTES, HOLDER_BYTES, HOLDER_DIGITS, OWNER_BYTES, TOKEN_BYTES, TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES,
};

/// Prefix of the proxy's internal keys (after the configured prefix). Lock names must not start with it.
pub const RESERVED_PREFIX: &[u8] = b"redlock-proxy:";

/// Key (after the configured prefix) in which a member stores its Paxos promise and accepted proposal for a membership
/// change.
const CHANGE_KEY: &[u8] = b"redlock-proxy:change";

/// Prefix of a lock's fencing counter key (after the configured prefix). The lock's name follows it.
pub const FENCE_PREFIX: &[u8] = b"redlock-proxy:fence:";

/// The reason why a lock name, owner, token or value is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameError {
    /// The lock's name is too long. The field is the limit in bytes.
    ResourceTooLong(usize),
    /// The resource's name begins with [`RESERVED_PREFIX`].
    ResourceReserved,
    /// The owner's name is empty or longer than [`OWNER_BYTES`].
    Owner,
    /// The token is empty or longer than [`TOKEN_BYTES`].
    Token,
    /// The value of an adopted lock is longer than [`ADOPTED_VALUE_BYTES`].
    Value,
}

/// The name of a lock: the key as the client sent it, without the configured prefix. Binary safe, and may be empty.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource(Arc<[u8]>);

impl Resource {
    /// Validates a lock name: it must have at most `max_len` bytes and must not start with the reserved prefix.
    pub fn new(name: impl AsRef<[u8]>, max_len: usize) -> Result<Self, NameError> {
        let name = name.as_ref();
        if name.len() > max_len {
            Err(NameError::ResourceTooLong(max_len))
        } else if name.starts_with(RESERVED_PREFIX) {
            Err(NameError::ResourceReserved)
        } else {
            Ok(Self(name.into()))
        }
    }

    /// Creates a name without validation, for internal keys that clients cannot use.
    pub(super) fn internal(name: &[u8]) -> Self {
        Self(name.into())
    }

    /// Returns the key in which the primaries agree by Paxos on a membership change. It is typed as a lock name because
    /// a connection keeps the operations on one lock name in order.
    pub fn of_change() -> Self {
        Self(CHANGE_KEY.into())
    }

    /// Returns a name that no client can use: `name` after the reserved prefix.
    pub fn reserved(name: &[u8]) -> Self {
        Self([RESERVED_PREFIX, name].concat().into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Resource(\"{}\")", self.0.escape_ascii())
    }
}

/// The identity of a lock's requester: an `OWNER` name (1 to 200 bytes), or the value that a
/// client supplied for an adopted lock.
///
/// Clients reuse one value for many attempts, so a value cannot serve as the token. As with a name, the stored record
/// is the value, a colon, and hex digits that are unique to the attempt. The digits are lower case after a name, but
/// upper case and starting with a letter after a value. So a request with `OWNER x` does not mistake a lock held with
/// the value `x` for its own.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Owner {
    name: Arc<[u8]>,
    kind: OwnerKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum OwnerKind {
    /// The requester is identified by the name in its `OWNER` option.
    Name,
    /// The value of an adopted lock. Competing clients may use the same value, so unlike an `OWNER` name it never
    /// allows a take-over.
    Value,
}

impl Owner {
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let name = name.as_ref();
        if name.is_empty() || name.len() > OWNER_BYTES {
            Err(NameError::Owner)
        } else {
            Ok(Self { name: name.into(), kind: OwnerKind::Name })
        }
    }

    /// Creates an owner from the value of an adopted lock. Fails if the value is too long.
    pub fn of_value(value: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let value = value.as_ref();
        if value.len() > ADOPTED_VALUE_BYTES {
            return Err(NameError::Value);
        }
        Ok(Self { name: value.into(), kind: OwnerKind::Value })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.name
    }

    /// Returns whether this is an `OWNER` name, and not the value of an adopted lock.
    pub fn is_name(&self) -> bool {
        self.kind == OwnerKind::Name
    }

    /// Returns whether `value` is a token that was issued to this `OWNER`: exactly its name, a colon and the hex
    /// digits. Always false if the owner is the value of an adopted lock.
    pub fn signed(&self, value: &[u8]) -> bool {
        self.is_name() && split_signed(value, is_name_digits) == Some(self.as_bytes())
    }
}

/// Splits a record of the form `prefix:digits` and returns the prefix. Returns `None` unless it ends in a colon and 40
/// bytes that `are_digits` accepts.
fn split_signed(record: &[u8], are_digits: impl Fn(&[u8]) -> bool) -> Option<&[u8]> {
    let (signer, digits) = record.split_at_checked(record.len().checked_sub(TOKEN_HEX_DIGITS)?)?;
    signer.strip_suffix(b":").filter(|_| are_digits(digits))
}

fn is_name_digits(digits: &[u8]) -> bool {
    digits.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_value_digits(digits: &[u8]) -> bool {
    digits.first().is_some_and(|first| matches!(first, b'A'..=b'F'))
        && digits.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'))
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            OwnerKind::Name => write!(f, "Owner(\"{}\")", self.name.escape_ascii()),
            // The value is enough to release the lock, so it is as secret as a token.
            OwnerKind::Value => f.write_str("Owner(<redacted>)"),
        }
    }
}

/// The secret that allows a client to extend and release a lock. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Token(Arc<[u8]>);

impl Token {
    /// Validates a token sent by a client: 1 to 256 arbitrary bytes.
    pub fn new(token: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let token = token.as_ref();
        if token.is_empty() || token.len() > TOKEN_BYTES { Err(NameError::Token) } else { Ok(Self(token.into())) }
    }

    /// Creates a token from a record read from a primary. The record may contain the value of an adopted lock, so it
    /// may be longer than the tokens that clients send.
    pub fn of_record(record: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let record = record.as_ref();
        if record.is_empty() || record.len() > HOLDER_BYTES { Err(NameError::Token) } else { Ok(Self(record.into())) }
    }

    /// Creates the token of a new attempt: `random` as 40 hex digits, preceded by `name:` if there is an owner.
    pub fn sign(owner: Option<&Owner>, random: [u8; TOKEN_RANDOM_BYTES]) -> Self {
        let is_value = owner.is_some_and(|owner| owner.kind == OwnerKind::Value);
        let ten = if is_value { b'A' } else { b'a' };
        let mut digits = [0; TOKEN_HEX_DIGITS];
        for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(random) {
            pair.copy_from_slice(&[byte >> 4, byte & 15]);
        }
        for digit in &mut digits {
            *digit += if *digit < 10 { b'0' } else { ten - 10 };
        }
        if is_value {
            // Force the first digit to be a letter, so that its case distinguishes a value from an owner's name.
            digits[0] = ten + (random[0] >> 4) % 6;
            AdoptedRecord::initialize(&mut digits);
        }
        Self(owner.map_or_else(|| digits.into(), |owner| [owner.as_bytes(), b":", &digits].concat().into()))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Creates a token without validation, from a record that this crate has parsed or built and whose length is
    /// therefore in range.
    pub(super) fn of_known_record(record: &[u8]) -> Self {
        Self(record.into())
    }

    /// Returns the token with `rest` appended.
    pub(super) fn followed_by(&self, rest: &[u8]) -> Self {
        Self([self.as_bytes(), rest].concat().into())
    }

    /// Returns the first `length` bytes of the token.
    pub(super) fn cut(&self, length: usize) -> Self {
        Self(self.0[..length].into())
    }

    /// Returns the owner's name if the record `value` has the form of a token with an owner.
    pub fn owner_in(value: &[u8]) -> Option<&[u8]> {
        split_signed(without_suffix(value), is_name_digits).filter(|name| !name.is_empty() && name.len() <= OWNER_BYTES)
    }

    /// Returns the part of `record` that identifies one acquisition of a lock: the random digits that stay the same
    /// when the record of an adopted lock is rewritten. Returns the whole record if it is too short to be one of the
    /// proxy's tokens.
    pub fn grant_in(record: &[u8]) -> &[u8] {
        without_suffix(record).last_chunk::<TOKEN_HEX_DIGITS>().map_or(record, |digits| &digits[..GRANT_DIGITS])
    }

    /// Writes the number of an attempt's keys into the `random` bytes of its token. With several keys, the digits start
    /// with `ff` and that number, or 0 if it exceeds 15. With one, they never start with `ff`.
    pub fn mark_keys(random: &mut [u8; TOKEN_RANDOM_BYTES], keys: usize) {
        if keys == 1 {
            random[0] = random[0].min(0xfe);
        } else {
            random[0] = 0xff;
            random[1] = random[1] & 15 | u8::try_from(keys << 4).unwrap_or(0);
        }
    }

    /// Writes into the `random` bytes of a token whether a proxy renews its lock. If so, the fifth and sixth digits are `5e`.
    pub fn mark_session(random: &mut [u8; TOKEN_RANDOM_BYTES], is_session: bool) {
        random[2] = if is_session { 0x5e } else { random[2] + u8::from(random[2] == 0x5e) };
    }

    /// Whether it was [issued](Self::mark_session) for a session lock. Another program's token may seem so.
    pub fn is_of_session(&self) -> bool {
        Self::grant_in(self.as_bytes()).get(4..6) == Some(b"5e")
    }

    /// Returns the [number of keys](Self::mark_keys) that the attempt which wrote `record` needs, or `usize::MAX` if
    /// they are many. Another program's token may seem to need several, which only delays a refusal.
    pub fn keys_of(record: &[u8]) -> usize {
        match without_suffix(record).last_chunk::<TOKEN_HEX_DIGITS>() {
            Some([b'f', b'f', b'0', ..]) => usize::MAX,
            Some([b'f', b'f', digit, ..]) => char::from(*digit).to_digit(16).map_or(1, |keys| keys as usize),
            _ => 1,
        }
    }

    /// Returns the client's value if `record` belongs to an adopted lock. See [`Owner::of_value`].
    pub fn value_in(record: &[u8]) -> Option<&[u8]> {
        split_signed(record, is_value_digits)
    }
}

/// A lock's name and token in a single allocation, to save memory where many are stored for a long time.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Packed {
    bytes: Box<[u8]>,
    resource_bytes: u32,
}

impl Packed {
    pub fn new(resource: &Resource, token: &Token) -> Self {
        // Names are far shorter than `u32::MAX` (see `limits::KEY_BYTES`).
        let resource_bytes = u32::try_from(resource.0.len()).unwrap_or(u32::MAX);
        Self { bytes: [resource.as_bytes(), token.as_bytes()].concat().into(), resource_bytes }
    }

    pub fn unpack(&self) -> (Resource, Token) {
        (Resource(self.resource().into()), Token(self.token().into()))
    }

    /// The bytes of the lock's name.
    pub fn resource(&self) -> &[u8] {
        &self.bytes[..self.resource_bytes()]
    }

    /// The token's bytes.
    pub fn token(&self) -> &[u8] {
        &self.bytes[self.resource_bytes()..]
    }

    fn resource_bytes(&self) -> usize {
        (self.resource_bytes as usize).min(self.bytes.len())
    }
}

impl fmt::Debug for Packed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Packed(\"{}\")", self.resource().escape_ascii())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(<redacted>)")
    }
}

/// Returns a short digest of a token, which distinguishes holders without revealing the token needed to release the
/// lock.
pub fn fingerprint(token: &[u8]) -> String {
    let mut digits = String::new();
    for byte in Sha256::digest(token).iter().take(HOLDER_DIGITS / 2) {
        let _ = write!(digits, "{byte:02x}");
    }
    digits
}

#[cfg(test)]
mod tests;
