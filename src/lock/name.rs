//! What is locked, by whom, and what signs it.
//!
//! Each is copied once, when it is read, and shared from there on. A slice would keep a whole read buffer alive for as long as
//! somebody waits or a release is pending.

use std::fmt;
use std::sync::Arc;

use super::adopted_record::AdoptedRecord;
use super::shared::without_ending;
use crate::limits::{
    ADOPTED_VALUE_BYTES, HOLDER_BYTES, OWNER_BYTES, TOKEN_BYTES, TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES,
};

/// What the proxy's own records begin with (behind the configured prefix); no lock may be named so.
pub const RESERVED_PREFIX: &[u8] = b"redlock-proxy:";

/// Where a member keeps what it has promised and accepted of the next members (behind the configured prefix).
const CHANGE_KEY: &[u8] = b"redlock-proxy:change";

/// What the key of a lock's fencing counter begins with (behind the configured prefix); the lock's name follows.
pub const FENCE_PREFIX: &[u8] = b"redlock-proxy:fence:";

/// Why a name is not one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameError {
    /// The resource's name is longer than the limit, which is given in bytes.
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

/// What is locked: the key as the client named it, without the configured prefix. Binary safe, may be empty.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource(Arc<[u8]>);

impl Resource {
    /// A name of at most `longest` bytes that is not one of the proxy's own.
    pub fn new(name: impl AsRef<[u8]>, longest: usize) -> Result<Self, NameError> {
        let name = name.as_ref();
        if name.len() > longest {
            Err(NameError::ResourceTooLong(longest))
        } else if name.starts_with(RESERVED_PREFIX) {
            Err(NameError::ResourceReserved)
        } else {
            Ok(Self(name.into()))
        }
    }

    /// A name of the proxy's own, which no client can say.
    pub(super) fn internal(name: &[u8]) -> Self {
        Self(name.into())
    }

    /// The choice of the next members, as if it were a lock: what is asked about it keeps its order.
    pub fn of_change() -> Self {
        Self(CHANGE_KEY.into())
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

/// Who asks: a name that makes a retry safe (1 to 200 bytes), or the value that lock code gave for its own.
///
/// A value is used for many attempts, and is no secret among them, so it signs like a name: a record is the value, a colon
/// and digits that are new for each attempt. Its digits are in upper case and begin with a letter, so that neither is ever
/// taken for the other: `OWNER x` does not take over what the value `x` holds.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Owner {
    name: Arc<[u8]>,
    kind: OwnerKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum OwnerKind {
    /// `OWNER name`
    Name,
    /// The value of an adopted lock. Rivals may use the same one, so it takes nothing over.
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

    /// The value of an adopted lock.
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

    /// Whether it gets what it holds already.
    pub fn takes_over(&self) -> bool {
        self.kind != OwnerKind::Value
    }

    /// Whether `value` is a record that this owner signed and takes over: the name, a colon and the hex digits, nothing
    /// else.
    pub fn signed(&self, value: &[u8]) -> bool {
        self.takes_over() && split_signed(value, is_name_digits) == Some(self.as_bytes())
    }
}

/// What stands before the colon and the digits of a record.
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
            // It opens the lock, as a token does.
            OwnerKind::Value => f.write_str("Owner(<redacted>)"),
        }
    }
}

/// The token of a lock: a client that knows it may extend and release. Its `Debug` shows none of it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Token(Arc<[u8]>);

impl Token {
    /// A token that a client handed in: 1 to 256 bytes, whatever they are.
    pub fn new(token: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let token = token.as_ref();
        if token.is_empty() || token.len() > TOKEN_BYTES { Err(NameError::Token) } else { Ok(Self(token.into())) }
    }

    /// What a primary has shown. With the value of an adopted lock in it, that may be longer than what clients hand in.
    pub fn of_record(record: impl AsRef<[u8]>) -> Result<Self, NameError> {
        let record = record.as_ref();
        if record.is_empty() || record.len() > HOLDER_BYTES { Err(NameError::Token) } else { Ok(Self(record.into())) }
    }

    /// The token of a new attempt: 40 hex digits of `random`, behind `name:` when there is an owner.
    pub fn sign(owner: Option<&Owner>, random: [u8; TOKEN_RANDOM_BYTES]) -> Self {
        let is_value = owner.is_some_and(|owner| owner.kind == OwnerKind::Value);
        let ten = if is_value { b'A' } else { b'a' };
        let mut digits = [0; TOKEN_HEX_DIGITS];
        for (pair, byte) in digits.chunks_exact_mut(2).zip(random) {
            pair.copy_from_slice(&[byte >> 4, byte & 15]);
        }
        for digit in &mut digits {
            *digit += if *digit < 10 { b'0' } else { ten - 10 };
        }
        if is_value {
            // The first one says by being a letter whose they are.
            digits[0] = ten + (random[0] >> 4) % 6;
            AdoptedRecord::initialize(&mut digits);
        }
        Self(owner.map_or_else(|| digits.into(), |owner| [owner.as_bytes(), b":", &digits].concat().into()))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A record that the core has parsed or built, and whose length is therefore known to be in range.
    pub(super) fn of_known_record(record: &[u8]) -> Self {
        Self(record.into())
    }

    /// The token with something behind it.
    pub(super) fn followed_by(&self, rest: &[u8]) -> Self {
        Self([self.as_bytes(), rest].concat().into())
    }

    /// The first so many bytes of the token.
    pub(super) fn cut(&self, length: usize) -> Self {
        Self(self.0[..length].into())
    }

    /// The owner's name in a record's value that looks like a token signed for an owner.
    pub fn owner_in(value: &[u8]) -> Option<&[u8]> {
        split_signed(without_ending(value), is_name_digits).filter(|name| !name.is_empty() && name.len() <= OWNER_BYTES)
    }

    /// The value in a record that was signed by one (see [`Owner::of_value`]).
    pub fn value_in(record: &[u8]) -> Option<&[u8]> {
        split_signed(record, is_value_digits)
    }
}

/// A lock's name and its token in one allocation: for what is kept for long, and often.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Packed {
    bytes: Box<[u8]>,
    resource_bytes: u32,
}

impl Packed {
    pub fn new(resource: &Resource, token: &Token) -> Self {
        // No name is nearly as long (`limits::KEY_BYTES`).
        let resource_bytes = u32::try_from(resource.0.len()).unwrap_or(u32::MAX);
        Self { bytes: [resource.as_bytes(), token.as_bytes()].concat().into(), resource_bytes }
    }

    pub fn unpack(&self) -> (Resource, Token) {
        (Resource(self.resource().into()), Token(self.token().into()))
    }

    /// The name's bytes.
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

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn owner(name: &'static str) -> Owner {
        Owner::new(Bytes::from_static(name.as_bytes())).expect("a valid owner")
    }

    #[test]
    fn a_token_is_forty_lower_case_hex_digits_behind_its_owner() {
        let random: [u8; 20] = std::array::from_fn(|i| u8::try_from(i * 13).expect("small"));
        let plain = Token::sign(None, random);
        assert_eq!(plain.as_bytes(), b"000d1a2734414e5b6875828f9ca9b6c3d0ddeaf7");
        let owned = Token::sign(Some(&owner("worker 7")), random);
        assert_eq!(owned.as_bytes(), b"worker 7:000d1a2734414e5b6875828f9ca9b6c3d0ddeaf7");
    }

    #[test]
    fn an_owner_knows_its_own_signature_and_no_other() {
        let random = [0xab; 20];
        assert!(owner("a").signed(Token::sign(Some(&owner("a")), random).as_bytes()));
        assert!(!owner("a").signed(Token::sign(None, random).as_bytes()));
        assert!(!owner("a").signed(Token::sign(Some(&owner("ab")), random).as_bytes()));
        // Owner `a:b`'s token begins with `a:`, but what follows is not 40 digits.
        assert!(!owner("a").signed(Token::sign(Some(&owner("a:b")), random).as_bytes()));
        assert!(!owner("a").signed(b"a:"));
        assert!(!owner("a").signed(&[b"a:".as_slice(), &[b'A'; 40]].concat()));
        assert!(!owner("a").signed(&[b"a:".as_slice(), &[b'0'; 41]].concat()));
    }

    #[test]
    fn a_value_and_a_name_never_sign_for_each_other() {
        let value = Owner::of_value(Bytes::from_static(b"a")).expect("short");
        // The first digit is a letter whatever is drawn; the others, also behind a byte that looks like a colon, are not changed.
        for first in 0..=255 {
            let mut random = [0x3a; 20];
            random[0] = first;
            let (of_value, of_name) = (Token::sign(Some(&value), random), Token::sign(Some(&owner("a")), random));
            assert!(!value.signed(of_value.as_bytes()) && owner("a").signed(of_name.as_bytes()));
            assert!(!value.signed(of_name.as_bytes()) && !owner("a").signed(of_value.as_bytes()));
            assert_eq!(Token::value_in(of_value.as_bytes()), Some(b"a".as_slice()));
            assert_eq!((Token::value_in(of_name.as_bytes()), Token::owner_in(of_value.as_bytes())), (None, None));
            assert_eq!(&of_value.as_bytes()[4..16], b"3A3A3A3A3A3A");
        }
    }

    #[test]
    fn a_value_may_be_empty_and_is_never_shown() {
        let plain = Owner::of_value(Bytes::new()).expect("short");
        let token = Token::sign(Some(&plain), [7; 20]);
        assert_eq!(Token::value_in(token.as_bytes()), Some(b"".as_slice()));
        assert!(Owner::of_value(Bytes::from(vec![b'v'; 4_055])).is_ok());
        assert_eq!(Owner::of_value(Bytes::from(vec![b'v'; 4_056])), Err(NameError::Value));
        assert_eq!(format!("{plain:?}"), "Owner(<redacted>)");
    }

    #[test]
    fn names_out_of_bounds_are_refused() {
        assert_eq!(Resource::new(Bytes::from(vec![b'k'; 5]), 4), Err(NameError::ResourceTooLong(4)));
        assert_eq!(Resource::new(Bytes::from_static(b"redlock-proxy:x"), 99), Err(NameError::ResourceReserved));
        assert!(Resource::new(Bytes::new(), 4).is_ok());
        assert_eq!(Owner::new(Bytes::new()), Err(NameError::Owner));
        assert_eq!(Owner::new(Bytes::from(vec![b'o'; 201])), Err(NameError::Owner));
        assert!(Owner::new(Bytes::from(vec![0; 200])).is_ok());
        assert_eq!(Token::new(Bytes::new()), Err(NameError::Token));
        assert_eq!(Token::new(Bytes::from(vec![b't'; 257])), Err(NameError::Token));
    }

    #[test]
    fn packed_name_and_token_are_unpacked_unchanged() {
        for (name, token) in [("", "t"), ("a", "bc"), ("ab", "c")] {
            let resource = Resource::new(Bytes::from_static(name.as_bytes()), 4).expect("short");
            let token = Token::new(Bytes::from_static(token.as_bytes())).expect("short");
            let packed = Packed::new(&resource, &token);
            assert_eq!(packed.unpack(), (resource.clone(), token.clone()));
            assert_eq!((packed.resource(), packed.token()), (resource.as_bytes(), token.as_bytes()));
            assert_eq!(format!("{packed:?}"), format!("Packed(\"{name}\")"));
        }
    }

    #[test]
    fn the_same_bytes_split_elsewhere_are_another_lock() {
        let pack = |name: &'static str, token: &'static str| {
            let resource = Resource::new(Bytes::from_static(name.as_bytes()), 4).expect("short");
            Packed::new(&resource, &Token::new(Bytes::from_static(token.as_bytes())).expect("short"))
        };
        assert_ne!(pack("a", "bc"), pack("ab", "c"));
        assert_eq!(pack("a", "bc"), pack("a", "bc"));
    }

    #[test]
    fn a_token_never_shows_itself() {
        let token = Token::sign(Some(&owner("worker")), [7; 20]);
        assert_eq!(format!("{token:?}"), "Token(<redacted>)");
    }
}
