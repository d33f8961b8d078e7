//! Permits: a lock with room for several holders.
//!
//! Each permit is an ordinary lock of its own, whose name is made of the permit's number and the lock's name. Counting the
//! holders on each primary would not do: with room for two on each of three primaries, three clients get two each.
//!
//! A client says the lock's name and a token that ends in the permit's number; the record has the permit's name and the
//! token without that.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::num::NonZeroU16;
use std::ops::Range;

use bytes::Bytes;

use super::name::{NameError, Owner, Resource, Token};
use super::tally::Quorum;
use crate::limits::{PERMITS, PERMITS_ASKED_AT_ONCE, TOKEN_HEX_DIGITS};

/// What the key of a permit begins with (behind the configured prefix); its number, a colon and the lock's name follow.
pub const PERMIT_PREFIX: &[u8] = b"redlock-proxy:permit:";

/// What the key of an owner's turn begins with; the owner's name, a colon and the lock's name follow.
const TURN_PREFIX: &[u8] = b"redlock-proxy:turn:";

/// How many may hold one lock at a time: 1 to 1,024.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permits(NonZeroU16);

/// What one primary said of some permits of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PermitsVote {
    /// The value of each permit's record, in the order in which they were asked for; `None` where there is none.
    Holders(Vec<Option<Bytes>>),
    /// No usable answer.
    Unknown,
}

/// What the primaries that answered said of the permits of a lock, as far as they were asked.
#[derive(Debug, Clone, Default)]
pub struct PermitsSeen(Vec<PermitsPart>);

/// Permits that were asked for together, and what each primary said of them.
#[derive(Debug, Clone)]
struct PermitsPart {
    numbers: Range<u16>,
    answers: Vec<Vec<Option<Bytes>>>,
}

/// Which permit to try for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermitChoice {
    /// This one seems to be free, or bears the owner's name.
    Try(u16),
    /// None is free, and nobody has a quorum for one of them: it may become free in a moment.
    Split,
    /// Each is held.
    Held,
}

impl Permits {
    /// `None` for a number out of range.
    pub fn new(count: i64) -> Option<Self> {
        u16::try_from(count).ok().filter(|count| *count <= PERMITS).and_then(NonZeroU16::new).map(Self)
    }

    /// As many as there may be.
    pub const MOST: Self = Self(NonZeroU16::new(PERMITS).expect("more than none"));

    /// The permits' numbers, in parts of which each is one question, beginning with the part that `random` says.
    pub fn parts(self, random: u64) -> impl Iterator<Item = Range<u16>> {
        let count = self.0.get().div_ceil(PERMITS_ASKED_AT_ONCE);
        let first = u16::try_from(random % u64::from(count)).unwrap_or(0);
        (0..count).map(move |part| {
            let start = (first + part) % count * PERMITS_ASKED_AT_ONCE;
            start..self.0.get().min(start + PERMITS_ASKED_AT_ONCE)
        })
    }
}

impl PermitsSeen {
    /// What the primaries said of the permits with these numbers.
    pub fn of(numbers: Range<u16>, answers: Vec<Vec<Option<Bytes>>>) -> Self {
        Self(vec![PermitsPart { numbers, answers }])
    }

    /// Adds what one more primary said of them.
    pub fn answer(&mut self, holders: Vec<Option<Bytes>>) {
        if let Some(part) = self.0.last_mut() {
            part.answers.push(holders);
        }
    }

    /// Adds what was said of others.
    pub fn add(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// The next one to try for, of those that have not been `tried`: one that bears the owner's name, else a random one of those
    /// that are free on most primaries.
    pub fn choose(&self, owner: Option<&Owner>, tried: &[u16], random: u64) -> PermitChoice {
        let untried = || self.numbers().filter(|number| !tried.contains(number));
        if let Some(own) = owner.and_then(|owner| self.own(owner)).filter(|own| !tried.contains(own)) {
            return PermitChoice::Try(own);
        }
        let free = |number| (number, self.holders(number).filter(Option::is_none).count());
        let mut candidates: Vec<(u16, usize)> = untried().map(free).collect();
        let most = candidates.iter().map(|(_, free)| *free).max().unwrap_or(0);
        if most > 0 {
            candidates.retain(|(_, free)| *free == most);
            // There is one at least.
            let place = usize::try_from(random % candidates.len() as u64).unwrap_or(0);
            return candidates.get(place).map_or(PermitChoice::Held, |(number, _)| PermitChoice::Try(*number));
        }
        let is_split = |number: u16| {
            let mut holders = self.holders(number);
            let first = holders.next();
            holders.any(|holder| Some(holder) != first)
        };
        if untried().any(is_split) { PermitChoice::Split } else { PermitChoice::Held }
    }

    /// The permits that a quorum shows to be held by one, and what signed their records.
    pub fn held(&self, quorum: Quorum) -> Vec<(u16, Bytes)> {
        let holder = |number| self.most_seen(number).filter(|(_, count)| *count >= quorum.needed());
        self.numbers().filter_map(|number| holder(number).map(|(holder, _)| (number, holder.clone()))).collect()
    }

    /// Whether no answer that is missing can change [what is held](Self::held).
    pub fn is_settled(&self, quorum: Quorum) -> bool {
        self.0.iter().all(|part| {
            let open = quorum.total() - part.answers.len().min(quorum.total());
            part.numbers.clone().all(|number| {
                let most = self.most_seen(number).map_or(0, |(_, count)| count);
                most >= quorum.needed() || most + open < quorum.needed()
            })
        })
    }

    /// The permit that bears the owner's name, on more primaries than others that do.
    pub fn own(&self, owner: &Owner) -> Option<u16> {
        let bearing = |number: u16| self.holders(number).flatten().filter(|value| owner.signed(value)).count();
        let own = self.numbers().map(|number| (bearing(number), number)).filter(|(count, _)| *count > 0);
        own.max_by_key(|(count, number)| (*count, Reverse(*number))).map(|(_, number)| number)
    }

    fn numbers(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|part| part.numbers.clone())
    }

    /// Who holds this permit, by each answer.
    fn holders(&self, number: u16) -> impl Iterator<Item = Option<&Bytes>> {
        let part = self.0.iter().find(|part| part.numbers.contains(&number));
        part.into_iter().flat_map(move |part| {
            let place = usize::from(number - part.numbers.start);
            part.answers.iter().map(move |answer| answer.get(place).and_then(Option::as_ref))
        })
    }

    /// The holder of this permit that most answers show, and how many do.
    fn most_seen(&self, number: u16) -> Option<(&Bytes, usize)> {
        let seen = |holder| self.holders(number).filter(|other| *other == Some(holder)).count();
        self.holders(number).flatten().map(|holder| (holder, seen(holder))).max_by_key(|(_, count)| *count)
    }
}

impl Resource {
    /// The lock that is this one's permit of that number.
    #[must_use]
    pub fn permit(&self, number: u16) -> Self {
        Self::internal(&[PERMIT_PREFIX, itoa::Buffer::new().format(number).as_bytes(), b":", self.as_bytes()].concat())
    }

    /// What one try at a time of this owner for a permit of the lock holds meanwhile.
    #[must_use]
    pub fn turn_of(&self, owner: &Owner) -> Self {
        Self::internal(&[TURN_PREFIX, owner.as_bytes(), b":", self.as_bytes()].concat())
    }

    /// The lock, or the permit of one, whose record has this key on a primary. Locks have names of at most `longest` bytes.
    pub fn of_record(key: impl AsRef<[u8]>, longest: usize) -> Result<Self, NameError> {
        let record = Self::internal(key.as_ref());
        match record.as_permit() {
            Some((_, name)) if name.len() > longest => Err(NameError::ResourceTooLong(longest)),
            Some(_) => Ok(record),
            None => Self::new(key, longest),
        }
    }

    /// Whether it is one of the permits of a lock.
    pub fn is_permit(&self) -> bool {
        self.as_permit().is_some()
    }

    /// The name by which clients know it: a permit's is that of its lock.
    pub fn client_name(&self) -> Cow<'_, Self> {
        match self.as_permit() {
            Some((_, name)) => Cow::Owned(Self::internal(name)),
            None => Cow::Borrowed(self),
        }
    }

    /// The bytes of [that name](Self::client_name).
    pub fn lock_name(&self) -> &[u8] {
        self.as_permit().map_or(self.as_bytes(), |(_, name)| name)
    }

    /// The token by which clients know a record's: a permit's ends in its number.
    pub fn client_token<'a>(&self, token: &'a Token) -> Cow<'a, Token> {
        match self.as_permit() {
            Some((number, _)) => Cow::Owned(token.followed_by(&[b".", number].concat())),
            None => Cow::Borrowed(token),
        }
    }

    /// The digits of its number and the lock's name, if it is a permit.
    fn as_permit(&self) -> Option<(&[u8], &[u8])> {
        let rest = self.as_bytes().strip_prefix(PERMIT_PREFIX)?;
        let colon = rest.iter().position(|&byte| byte == b':')?;
        Some((&rest[..colon], &rest[colon + 1..]))
    }
}

/// The record's name and token for those that a client says.
pub fn record_of(resource: Resource, token: Token) -> (Resource, Token) {
    match split_token(token.as_bytes()) {
        Some((length, number)) => (resource.permit(number), token.cut(length)),
        None => (resource, token),
    }
}

/// The length of the record's token and the number behind it, if this is the token of a permit: 40 hex digits, whatever owner
/// before them, a dot and the number.
fn split_token(token: &[u8]) -> Option<(usize, u16)> {
    let longest = PERMITS.ilog10() as usize + 2;
    let dot = token.len() - token.iter().rev().take(longest).position(|&byte| byte == b'.')? - 1;
    let (record, number) = (&token[..dot], &token[dot + 1..]);
    let digits = record.len().checked_sub(TOKEN_HEX_DIGITS)?;
    let is_signed = record[digits..].iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && (digits == 0 || record[digits - 1] == b':');
    // In the one form in which it is written.
    let written = |value: &u16| *value < PERMITS && matches!(number, [b'0'] | [b'1'..=b'9', ..]);
    let number = std::str::from_utf8(number).ok()?.parse().ok().filter(written)?;
    is_signed.then_some((dot, number))
}

#[cfg(test)]
#[path = "permit_tests.rs"]
mod tests;
