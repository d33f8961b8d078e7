//! Permits: a counting semaphore, which allows a fixed number of holders.
//!
//! Each permit is an ordinary lock whose name combines the permit's number and the lock's name. Counting holders on
//! each primary would be unsafe: with a limit of two on each of three primaries, three clients could get two votes
//! each. An [entry](super::entry) under the lock's own name keeps other kinds of holder out.
//!
//! Clients use the lock's name and a token that ends in the permit's number. The record on a primary uses the permit's
//! name and the token without that suffix.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::num::NonZeroU16;
use core::ops::Range;

use bytes::Bytes;

use super::name::{NameError, Owner, Resource, Token};
use super::tally::Quorum;
use crate::limits::{PERMITS, PERMITS_PER_READ, TOKEN_HEX_DIGITS};

/// Prefix of a permit's key (after the configured prefix). The permit's number, a colon and the lock's name follow.
pub const PERMIT_PREFIX: &[u8] = b"redlock-proxy:permit:";

/// Prefix of the key that serializes an owner's attempts to acquire a semaphore permit. The owner's name, a colon and
/// the lock's name follow.
const TURN_PREFIX: &[u8] = b"redlock-proxy:turn:";

/// The number of permits of a semaphore, which is its maximum number of concurrent holders: 1 to 1,024.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permits(NonZeroU16);

/// A primary's reply to a read of a range of a semaphore's permits, each of which is stored as a lock of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermitsVote {
    /// The primary replied with the token of each permit's holder, in request order, or `None` for a free permit.
    Holders(Vec<Option<Bytes>>),
    /// The primary gave no usable reply.
    Unknown,
}

/// The primaries' replies, collected so far, on who holds each permit of a semaphore.
#[derive(Debug, Clone, Default)]
pub struct PermitsSeen(Vec<PermitsPart>);

/// A range of permits that was read in one request, and each primary's reply.
#[derive(Debug, Clone)]
struct PermitsPart {
    numbers: Range<u16>,
    answers: Vec<Vec<Option<Bytes>>>,
}

/// The result of choosing a permit to acquire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermitChoice {
    /// Try to acquire the permit with this number: it appears to be free, or the request's `OWNER` already holds it.
    Try(u16),
    /// No permit is free, but the primaries disagree on the holder of one, so it may become free shortly.
    Split,
    /// All permits are held.
    Held,
}

impl Permits {
    /// Validates a semaphore's number of permits. Returns `None` unless `count` is 1 to 1,024.
    pub fn new(count: i64) -> Option<Self> {
        u16::try_from(count).ok().filter(|count| *count <= PERMITS).and_then(NonZeroU16::new).map(Self)
    }

    /// The maximum number of permits.
    pub const MAX: Self = Self(NonZeroU16::new(PERMITS).expect("not zero"));

    pub fn count(self) -> usize {
        self.0.get().into()
    }

    /// Returns the number of the permit that `random` selects.
    pub fn any(self, random: u64) -> u16 {
        u16::try_from(random % u64::from(self.0.get())).unwrap_or(0)
    }

    /// Splits a semaphore's permit numbers into ranges that can each be read with one request. `random` selects the
    /// range that comes first.
    pub fn parts(self, random: u64) -> impl Iterator<Item = Range<u16>> {
        let count = self.0.get().div_ceil(PERMITS_PER_READ);
        let first = u16::try_from(random % u64::from(count)).unwrap_or(0);
        (0..count).map(move |part| {
            let start = (first + part) % count * PERMITS_PER_READ;
            start..self.0.get().min(start + PERMITS_PER_READ)
        })
    }
}

impl PermitsSeen {
    /// Creates a collection from `answers`: for each primary that replied, the holder of each permit in `numbers`
    /// (`None` if it is free).
    pub fn of(numbers: Range<u16>, answers: Vec<Vec<Option<Bytes>>>) -> Self {
        Self(vec![PermitsPart { numbers, answers }])
    }

    /// Adds another primary's reply for the most recently added range of permits: the holder of each permit, or `None`
    /// if it is free.
    pub fn answer(&mut self, holders: Vec<Option<Bytes>>) {
        if let Some(part) = self.0.last_mut() {
            part.answers.push(holders);
        }
    }

    /// Appends the replies in `others`, which cover other ranges of the semaphore's permits.
    pub fn add(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Chooses a permit that is not in `tried`. Prefers one that the owner already holds, and otherwise picks at random
    /// among those that are free on the most primaries.
    pub fn choose(&self, owner: Option<&Owner>, tried: &[u16], random: u64) -> PermitChoice {
        let untried = || self.numbers().filter(|number| !tried.contains(number));
        if let Some(own) = owner.and_then(|owner| self.own(owner)).filter(|own| !tried.contains(own)) {
            return PermitChoice::Try(own);
        }
        let free = |number| (number, self.holders(number).filter(Option::is_none).count());
        let mut candidates: Vec<(u16, usize)> = untried().map(free).collect();
        let max = candidates.iter().map(|(_, free)| *free).max().unwrap_or(0);
        if max > 0 {
            candidates.retain(|(_, free)| *free == max);
            // `candidates` is not empty, because `max` is its maximum.
            let index = usize::try_from(random % candidates.len() as u64).unwrap_or(0);
            return candidates.get(index).map_or(PermitChoice::Held, |(number, _)| PermitChoice::Try(*number));
        }
        if self.contested(tried).is_some() { PermitChoice::Split } else { PermitChoice::Held }
    }

    /// Returns a permit that is not in `tried`, and on whose holder the replies disagree.
    pub fn contested(&self, tried: &[u16]) -> Option<u16> {
        let is_split = |number: &u16| {
            let mut holders = self.holders(*number);
            let first = holders.next();
            holders.any(|holder| Some(holder) != first)
        };
        self.numbers().filter(is_split).find(|number| !tried.contains(number))
    }

    /// Returns whether a quorum has reported this permit free.
    pub fn is_free(&self, number: u16, quorum: Quorum) -> bool {
        self.holders(number).filter(Option::is_none).count() >= quorum.needed()
    }

    /// Returns the permits that a quorum has reported free.
    pub fn free(&self, quorum: Quorum) -> impl Iterator<Item = u16> {
        self.numbers().filter(move |number| self.is_free(*number, quorum))
    }

    /// Returns whether at least half of the permits that were read will still be free after one more is acquired. A
    /// permit counts as free if no reply names a holder.
    pub fn stays_mostly_free(&self) -> bool {
        let free = self.numbers().filter(|number| self.holders(*number).all(|holder| holder.is_none())).count();
        free.saturating_sub(1) * 2 >= self.numbers().count()
    }

    /// Returns the number and the record of each permit that has a single holder on a quorum.
    pub fn held(&self, quorum: Quorum) -> Vec<(u16, Bytes)> {
        let holder = |number| self.most_reported(number).filter(|(_, count)| *count >= quorum.needed());
        self.numbers().filter_map(|number| holder(number).map(|(holder, _)| (number, holder.clone()))).collect()
    }

    /// Returns whether the outstanding replies can no longer change [which permits are held](Self::held).
    pub fn is_settled(&self, quorum: Quorum) -> bool {
        self.0.iter().all(|part| {
            let outstanding = quorum.total() - part.answers.len().min(quorum.total());
            part.numbers.clone().all(|number| {
                let max = self.most_reported(number).map_or(0, |(_, count)| count);
                max >= quorum.needed() || max + outstanding < quorum.needed()
            })
        })
    }

    /// Returns the permit that `owner` holds on the most primaries, if any.
    pub fn own(&self, owner: &Owner) -> Option<u16> {
        let count_owned = |number: u16| self.holders(number).flatten().filter(|value| owner.signed(value)).count();
        let own = self.numbers().map(|number| (count_owned(number), number)).filter(|(count, _)| *count > 0);
        own.max_by_key(|(count, number)| (*count, Reverse(*number))).map(|(_, number)| number)
    }

    fn numbers(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|part| part.numbers.clone())
    }

    /// Returns the holder of this permit according to each primary's reply, or `None` where the permit is free.
    fn holders(&self, number: u16) -> impl Iterator<Item = Option<&Bytes>> {
        let part = self.0.iter().find(|part| part.numbers.contains(&number));
        part.into_iter().flat_map(move |part| {
            let index = usize::from(number - part.numbers.start);
            part.answers.iter().map(move |answer| answer.get(index).and_then(Option::as_ref))
        })
    }

    /// Returns the most frequently reported holder of this permit, and the number of replies that report it.
    fn most_reported(&self, number: u16) -> Option<(&Bytes, usize)> {
        let seen = |holder| self.holders(number).filter(|other| *other == Some(holder)).count();
        self.holders(number).flatten().map(|holder| (holder, seen(holder))).max_by_key(|(_, count)| *count)
    }
}

impl Resource {
    /// Returns the name of this lock's permit with the given number.
    #[must_use]
    pub fn permit(&self, number: u16) -> Self {
        Self::internal(&[PERMIT_PREFIX, itoa::Buffer::new().format(number).as_bytes(), b":", self.as_bytes()].concat())
    }

    /// Returns the name of the internal lock that serializes this owner's attempts to acquire a permit of this lock.
    #[must_use]
    pub fn turn_of(&self, owner: &Owner) -> Self {
        Self::internal(&[TURN_PREFIX, owner.as_bytes(), b":", self.as_bytes()].concat())
    }

    /// Returns the name of the internal lock by which a writer shows that it waits. It is the turn of an empty owner.
    #[must_use]
    pub fn writer_sign(&self) -> Self {
        Self::internal(&[TURN_PREFIX, b":", self.as_bytes()].concat())
    }

    /// Parses a key found on a primary as the name of a lock or a permit. Lock names have at most `max_len` bytes.
    pub fn of_record(key: impl AsRef<[u8]>, max_len: usize) -> Result<Self, NameError> {
        let record = Self::internal(key.as_ref());
        match record.as_permit() {
            Some((_, name)) if name.len() > max_len => Err(NameError::ResourceTooLong(max_len)),
            Some(_) => Ok(record),
            None => Self::new(key, max_len),
        }
    }

    /// Returns whether this is the name of a permit.
    pub fn is_permit(&self) -> bool {
        self.as_permit().is_some()
    }

    /// Returns the name that clients use. For a permit, that is the name of its lock.
    pub fn client_name(&self) -> Cow<'_, Self> {
        match self.as_permit() {
            Some((_, name)) => Cow::Owned(Self::internal(name)),
            None => Cow::Borrowed(self),
        }
    }

    /// Returns the bytes of [the name that clients use](Self::client_name).
    pub fn lock_name(&self) -> &[u8] {
        self.as_permit().map_or(self.as_bytes(), |(_, name)| name)
    }

    /// Converts a record's token to the token that clients use. For a permit, this appends its number.
    pub fn client_token<'a>(&self, token: &'a Token) -> Cow<'a, Token> {
        match self.as_permit() {
            Some((number, _)) => Cow::Owned(token.followed_by(&[b".", number].concat())),
            None => Cow::Borrowed(token),
        }
    }

    /// If this is a permit, returns the digits of its number and the name of its lock.
    fn as_permit(&self) -> Option<(&[u8], &[u8])> {
        let rest = self.as_bytes().strip_prefix(PERMIT_PREFIX)?;
        let colon = rest.iter().position(|&byte| byte == b':')?;
        Some((&rest[..colon], &rest[colon + 1..]))
    }
}

impl Token {
    /// Returns whether this token, as a client has it, is that of a permit.
    pub fn is_permit(&self) -> bool {
        split_token(self.as_bytes()).is_some()
    }
}

/// Converts the lock name and token that a client sent to those stored on the primaries. For a semaphore permit, the
/// permit's number moves from the token's suffix into the name; other locks are unchanged.
pub fn record_of(resource: Resource, token: Token) -> (Resource, Token) {
    match split_token(token.as_bytes()) {
        Some((length, number)) => (resource.permit(number), token.cut(length)),
        None => (resource, token),
    }
}

/// If `token` is a permit's token, returns the length of the record's token and the permit's number. The form is an
/// optional owner, 40 hex digits, a dot and the number.
fn split_token(token: &[u8]) -> Option<(usize, u16)> {
    let max_len = PERMITS.ilog10() as usize + 2;
    let dot = token.len() - token.iter().rev().take(max_len).position(|&byte| byte == b'.')? - 1;
    let record = &token[..dot];
    let number = &token[dot + 1..];
    let digits = record.len().checked_sub(TOKEN_HEX_DIGITS)?;
    let is_signed = record[digits..].iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && (digits == 0 || record[digits - 1] == b':');
    // Accept only the canonical form: no sign and no leading zeros.
    let written = |value: &u16| *value < PERMITS && matches!(number, [b'0'] | [b'1'..=b'9', ..]);
    let number = core::str::from_utf8(number).ok()?.parse().ok().filter(written)?;
    is_signed.then_some((dot, number))
}

#[cfg(test)]
mod tests;
