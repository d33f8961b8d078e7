//! The stored form of a hash lock: a hash with one field, the holder, whose value is an integer, the count.
//!
//! The primaries store it as the value of an ordinary adopted record, so a proxy without hash locks still refuses rivals
//! and refills it. The value is [`PREFIX`], the count, the latches and the field:
//!
//! ```text
//! \0hash\0 2 ,0123456789abcdef=0 \n 9f3c…:41
//! ```
//!
//! (without the spaces). A *latch* records the result of one unlock, so that a client can resend it.
//!
//! Redisson, from 3.24, keeps that result in a key of its own, which the upstream could lose. In the record it ends
//! with the lock, so a resent last unlock throws `IllegalMonitorStateException`.
//!
//! Redisson resends a call after `TRYAGAIN`, so a change of the count gets that error only where a resend is harmless:
//!
//! | call | it had no effect | its effect is unknown |
//! |---|---|---|
//! | unlock with a latch | `TRYAGAIN` | `TRYAGAIN` |
//! | entry by `EVALSHA`; a deletion, such as `forceUnlock` | `TRYAGAIN` | `NOQUORUM` |
//! | any other script with `HINCRBY` | `NOQUORUM` | `NOQUORUM` |
//!
//! The last row is for older versions such as 3.17, which answer one `TRYAGAIN` with three resends. No change of the
//! count starts later than 2 s after its request arrived, because Redisson gives up after 3 s.

use std::fmt::Write;

use bytes::Bytes;

/// Marks a stored value as a hash. No string lock may begin with it.
const PREFIX: &[u8] = b"\0hash\0";

/// The number of latches that a lock keeps. A holder has one unlock in flight, unless it uses an asynchronous API.
const LATCHES: usize = 4;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct HashValue {
    pub(super) field: Bytes,
    pub(super) count: i64,
    /// The digest of each latch's name, and its result. The newest is last.
    latches: Vec<(u64, i64)>,
}

impl HashValue {
    pub(super) fn new(field: Bytes, count: i64) -> Self {
        Self { field, count, latches: Vec::new() }
    }

    /// Returns whether `value` has the prefix that is reserved for hashes.
    pub(super) fn is_marked(value: &[u8]) -> bool {
        value.starts_with(PREFIX)
    }

    /// Parses a stored value. Returns `None` if it is a string.
    pub(super) fn parse(value: &Bytes) -> Option<Self> {
        let mut parts = value.strip_prefix(PREFIX)?.splitn(2, |byte| *byte == b'\n');
        let mut numbers = str::from_utf8(parts.next()?).ok()?.split(',');
        let field = parts.next()?;
        let count = numbers.next()?.parse().ok()?;
        let latch = |text: &str| {
            let (digest, result) = text.split_once('=')?;
            Some((u64::from_str_radix(digest, 16).ok()?, result.parse().ok()?))
        };
        Some(Self { field: value.slice_ref(field), count, latches: numbers.map(latch).collect::<Option<_>>()? })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut numbers = self.count.to_string();
        for (digest, result) in &self.latches {
            let _ = write!(numbers, ",{digest:016x}={result}");
        }
        [PREFIX, numbers.as_bytes(), b"\n", &self.field].concat().into()
    }

    /// Returns the result that the latch `name` stores, if the lock has it.
    pub(super) fn latch(&self, name: &[u8]) -> Option<i64> {
        let digest = digest_of(name);
        self.latches.iter().find(|latch| latch.0 == digest).map(|latch| latch.1)
    }

    /// Stores `result` in the latch `name`, and forgets the oldest latch if there are too many.
    pub(super) fn set_latch(&mut self, name: &[u8], result: i64) {
        let digest = digest_of(name);
        self.latches.retain(|latch| latch.0 != digest);
        self.latches.push((digest, result));
        self.latches.drain(..self.latches.len().saturating_sub(LATCHES));
    }
}

/// Returns the part of a stored value that names the lock's holder: the field of a hash, or all of a string.
pub fn holder_in(value: &[u8]) -> Bytes {
    let value = Bytes::copy_from_slice(value);
    HashValue::parse(&value).map_or(value, |hash| hash.field)
}

/// Returns a value of the same type whose holder is another, also to code that compares only a prefix or a suffix.
pub(super) fn of_other_holder(value: &Bytes) -> Bytes {
    let other = |holder: &[u8]| Bytes::from([b"\x01", holder, b"\x01"].concat());
    HashValue::parse(value).map_or_else(|| other(value), |hash| HashValue::new(other(&hash.field), 1).encode())
}

fn digest_of(name: &[u8]) -> u64 {
    u64::from_be_bytes(sha1_smol::Sha1::from(name).digest().bytes().first_chunk().copied().unwrap_or_default())
}
