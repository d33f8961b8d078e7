//! The record of an adopted lock, and the revisions that a primary makes to it.
//!
//! Every grant is a replicated register of its own (CASPaxos), and its record on a primary is that acceptor's state.
//! The record is the client's value, a colon and 40 upper-case hex digits:
//!
//! | digits | field | |
//! |---:|---|---|
//! | 14 | grant | random, drawn by the take and never changed; the first digit is a letter |
//! | 5 | format | [`FORMAT`] |
//! | 7 | version | the ballot that last wrote the value or the expiry; 0: the take; all ones: the grant is released |
//! | 7 | accepted | the last ballot that the primary accepted; 0: none, and the take may still be withdrawn |
//! | 7 | promised | the primary accepts no lower ballot |
//!
//! A stored record may lack the format tag, and be random throughout. It is read as a grant whose ballots are all 0.

use core::fmt;

use bytes::Bytes;

use super::name::Token;
use super::time::Ttl;
use crate::limits::TOKEN_HEX_DIGITS;

/// The hex digits that mark the record of an adopted lock as containing Paxos ballots.
pub const FORMAT: &str = "BA110";

/// A [blocker](AdoptedRecord::blocker) for every holder of a key, adopted or not. A refill writes it if its sources keep
/// showing different holders.
pub const KEY_BLOCKER: &str = "blocked:FFFFFFFFFFFFFFBA110FFFFFFF0000000FFFFFFF";

const BALLOT_DIGITS: usize = 7;

/// Number of hex digits at the end of a record that hold its Paxos state: the format tag, the version, and the accepted
/// and promised ballots.
pub const STATE_DIGITS: usize = FORMAT.len() + 3 * BALLOT_DIGITS;

/// Number of random hex digits in a record that identify one acquisition of the lock.
pub(super) const GRANT_DIGITS: usize = TOKEN_HEX_DIGITS - STATE_DIGITS;

/// The value of a record's version field that marks the lock as released. Every Paxos ballot is lower.
const RELEASED: u32 = (1 << (4 * BALLOT_DIGITS)) - 1;

/// The record of an adopted lock on one primary: the client's value, a random ID for the acquisition, and that
/// primary's Paxos acceptor state.
#[derive(Clone, PartialEq, Eq)]
pub struct AdoptedRecord {
    bytes: Bytes,
    version: u32,
    accepted: u32,
    promised: u32,
}

impl AdoptedRecord {
    /// Returns `None` if the bytes are not the record of an adopted lock.
    pub fn parse(bytes: &Bytes) -> Option<Self> {
        Token::value_in(bytes)?;
        let [version, accepted, promised] = ballots_in(bytes).unwrap_or_default();
        Some(Self { bytes: bytes.clone(), version, accepted, promised })
    }

    /// Parses the token of an attempt as the record that it stores. Returns `None` if it is not the token of an adopted
    /// lock.
    pub fn of_token(token: &Token) -> Option<Self> {
        Self::parse(&Bytes::copy_from_slice(token.as_bytes()))
    }

    /// Returns whether it is unsafe for a refill to copy an adopted lock. `sources` has the key's value on each source.
    /// Copying is unsafe if some have its record and some have no value. The proxy must then wait, or write a
    /// [`blocker`](Self::blocker) instead.
    ///
    /// Such a lock may be held, with a quorum that included the lost record. But it may also have been released or
    /// refused, with a delete that missed a primary. A copy would then put it on a quorum again.
    pub fn is_in_doubt<'a>(sources: impl Iterator<Item = Option<&'a Bytes>> + Clone) -> bool {
        sources.clone().any(|record| record.is_none()) && sources.flatten().any(|record| Self::parse(record).is_some())
    }

    /// Returns whether `record` marks an adopted lock as released. A release request with such a record deletes every
    /// record of the same acquisition, whatever its ballots are.
    pub fn marks_release(record: &[u8]) -> bool {
        ballots_in(record).is_some_and(|[version, ..]| version == RELEASED) && Token::value_in(record).is_some()
    }

    /// Overwrites the end of a new token's random digits with the initial Paxos state: the format tag, and zeros for
    /// the version and both ballots.
    pub(super) fn initialize(digits: &mut [u8]) {
        let start = digits.len() - STATE_DIGITS;
        digits[start..].fill(b'0');
        digits[start..start + FORMAT.len()].copy_from_slice(FORMAT.as_bytes());
    }

    /// Returns the value that the application stored in the lock, without the suffix that the proxy appends.
    pub fn value(&self) -> &[u8] {
        Token::value_in(&self.bytes).unwrap_or_default()
    }

    /// Returns the random digits that identify one acquisition of the lock. They are the same in all of its records.
    pub fn grant(&self) -> &[u8] {
        &self.bytes[self.bytes.len() - TOKEN_HEX_DIGITS..][..GRANT_DIGITS]
    }

    /// Returns an ID for this acquisition of the lock and its last write. It changes whenever WATCH should consider the
    /// key modified.
    pub fn version_id(&self) -> Bytes {
        [self.grant(), &self.version.to_be_bytes()].concat().into()
    }

    /// Whether both have the same [`version_id`](Self::version_id).
    pub fn has_version_of(&self, other: &Self) -> bool {
        self.version == other.version && self.grant() == other.grant()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn token(&self) -> Token {
        Token::of_known_record(&self.bytes)
    }

    pub const fn version(&self) -> u32 {
        self.version
    }

    pub const fn accepted(&self) -> u32 {
        self.accepted
    }

    pub const fn promised(&self) -> u32 {
        self.promised
    }

    pub const fn is_released(&self) -> bool {
        self.version == RELEASED
    }

    /// Returns the lowest Paxos ballot that the primary with this record can still promise, or `None` if all 2^28 are
    /// used up.
    pub fn next_ballot(&self) -> Option<u32> {
        Some(self.promised + 1).filter(|ballot| *ballot < RELEASED)
    }

    /// Returns this record as a primary stores it after promising the Paxos ballot `ballot`.
    #[must_use]
    pub fn promising(&self, ballot: u32) -> Self {
        self.with_ballots(self.version, self.accepted, ballot)
    }

    /// Returns the record that proposes the current version unchanged, under the Paxos ballot `ballot`.
    #[must_use]
    pub fn confirmed(&self, ballot: u32) -> Self {
        self.with_ballots(self.version, ballot, ballot)
    }

    /// Returns the record that proposes a new version with `value`, under the Paxos ballot `ballot`.
    #[must_use]
    pub fn written(&self, value: &[u8], ballot: u32) -> Self {
        self.with(value, [ballot; 3])
    }

    /// Returns a placeholder record that reserves the key without granting the lock. It reads as released, and its
    /// promised ballot makes other Paxos proposers wait until it is replaced by the real record.
    #[must_use]
    pub fn reservation(&self) -> Self {
        self.with_ballots(RELEASED, 0, 1)
    }

    /// Returns the record that proposes to release the lock, under the Paxos ballot `ballot`.
    #[must_use]
    pub fn released(&self, ballot: u32) -> Self {
        self.with_ballots(RELEASED, ballot, ballot)
    }

    /// Returns this record marked as released, for a release that no quorum has promised. It accepts no new ballot, or it
    /// would outrank a proposal that a quorum has.
    #[must_use]
    pub fn released_on_minority(&self) -> Self {
        self.with_ballots(RELEASED, self.accepted, self.next_ballot().unwrap_or(self.promised))
    }

    /// Returns the token of a delete for a release of this version, which spares later versions and blockers. Once that
    /// release is complete, the token of the [`blocker`](Self::blocker) deletes those too.
    pub fn release_token(&self) -> Token {
        let first_spared = if self.is_released() { self.accepted } else { self.version + 1 };
        self.with_ballots(RELEASED, 0, first_spared).token()
    }

    /// Returns the record that a refill writes if it cannot tell whether this acquisition is held. It makes `SET NX`
    /// fail on that primary, but accepts no ballot and counts neither for the lock nor against it, so the primary
    /// abstains on this key until the record expires or the lock is released.
    #[must_use]
    pub fn blocker(&self) -> Self {
        self.with_ballots(RELEASED, 0, RELEASED)
    }

    /// Whether `stored` is a blocker that may stand in place of `record`, which may be of any kind of lock.
    pub fn blocks_for(stored: &Bytes, record: &[u8]) -> bool {
        let is_of_grant =
            |stored: Self| stored.is_blocker() && Token::grant_in(&stored.bytes) == Token::grant_in(record);
        stored == KEY_BLOCKER || Self::parse(stored).is_some_and(is_of_grant)
    }

    pub const fn is_blocker(&self) -> bool {
        self.promised == RELEASED
    }

    fn with_ballots(&self, version: u32, accepted: u32, promised: u32) -> Self {
        self.with(self.value(), [version, accepted, promised])
    }

    fn with(&self, value: &[u8], [version, accepted, promised]: [u32; 3]) -> Self {
        let ballots = [version, accepted, promised].map(digits_of);
        let bytes = [value, b":", self.grant(), FORMAT.as_bytes(), ballots.as_flattened()].concat().into();
        Self { bytes, version, accepted, promised }
    }
}

/// Formats a ballot, which is at most [`RELEASED`].
fn digits_of(ballot: u32) -> [u8; BALLOT_DIGITS] {
    debug_assert!(ballot <= RELEASED);
    core::array::from_fn(|index| b"0123456789ABCDEF"[(ballot >> (4 * (BALLOT_DIGITS - 1 - index)) & 0xF) as usize])
}

/// Parses the version, the accepted ballot and the promised ballot from the end of a record. Returns `None` if it has
/// no ballots.
fn ballots_in(record: &[u8]) -> Option<[u32; 3]> {
    let digits = record.last_chunk::<STATE_DIGITS>()?.strip_prefix(FORMAT.as_bytes())?;
    let mut ballots = digits.chunks(BALLOT_DIGITS).map(|part| u32::from_str_radix(str::from_utf8(part).ok()?, 16).ok());
    Some([ballots.next()??, ballots.next()??, ballots.next()??])
}

impl fmt::Debug for AdoptedRecord {
    /// Omits the client's value, which is as secret as a token: it is enough to release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, accepted, promised, .. } = self;
        write!(f, "AdoptedRecord(version {version}, accepted {accepted}, promised {promised})")
    }
}

/// A conditional write to the record of an adopted lock. No variant creates a record, so a deleted lock stays deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Revision {
    /// A compare-and-set of `found` to `record` that keeps the expiry. It is used to make or retract a Paxos promise,
    /// to replace a placeholder record, or to accept a new value.
    Replace { found: AdoptedRecord, record: AdoptedRecord },
    /// Paxos accept: stores `record` with `ttl`, unless the primary has promised a higher ballot.
    ///
    /// A primary that already has the same version never shortens its ttl, which may have been extended since the
    /// proposer read it.
    Accept { record: AdoptedRecord, ttl: Ttl },
    /// Extends the ttl to at least `ttl` if the stored record has the same version as `record`, whatever its Paxos
    /// ballots are.
    Prolong { record: AdoptedRecord, ttl: Ttl },
}

impl Revision {
    /// Applies this write to `stored`, which has `left_ms` to live. Returns the resulting record and its ttl in
    /// milliseconds, or `None` if the write is rejected. This is the specification of the Lua scripts that the
    /// primaries run.
    pub fn apply(&self, stored: &AdoptedRecord, left_ms: u64) -> Option<(AdoptedRecord, u64)> {
        match self {
            Self::Replace { found, record } => (stored == found).then(|| (record.clone(), left_ms.max(1))),
            Self::Accept { record, .. } | Self::Prolong { record, .. } if record.grant() != stored.grant() => None,
            Self::Accept { record, ttl } => {
                let at_least_ms = if stored.version == record.version { left_ms } else { 0 };
                (stored.promised <= record.promised).then(|| (record.clone(), ttl.as_millis().max(at_least_ms)))
            }
            Self::Prolong { record, ttl } => {
                (stored.version == record.version).then(|| (stored.clone(), ttl.as_millis().max(left_ms)))
            }
        }
    }
}

#[cfg(test)]
mod tests;
