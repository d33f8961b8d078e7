//! The *entries* of a semaphore, which give a name one kind of holder.
//!
//! A permit has a key of its own, which a request for the whole lock does not touch. So a primary that votes for a
//! permit also stores an entry under the semaphore's name, in the sorted set that [readers](super::shared) would use. An
//! exclusive request fails on that key. A reader or a permit joins it only if it agrees with the first member, so all
//! members agree.
//!
//! An entry is a colon, the digits of the permit's token, and `.shared`. That is a reader's token with an empty owner,
//! which no client can have. The digits include the semaphore's size, so any proxy can derive the entry from the token.
//!
//! The script that takes, renews or releases a permit does the same to its entry. A repair copies only the permit, and
//! the next renewal adds the entry.

use super::name::Token;
use super::permit::Permits;
use super::shared::without_suffix;
use crate::limits::{TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES};

/// The first of the four bytes of a token that have [`SIZE_MARK`] and the size.
const SIZE_AT: usize = 8;
/// Precedes the twelve bits of the size.
const SIZE_MARK: u32 = 0x5e3a0;
const SIZE_BITS: u32 = 12;

/// What a member of the sorted set under a lock's name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharer {
    Reader,
    /// A permit of a semaphore of this size. A stored token may lack the size.
    Permit(Option<usize>),
}

impl Sharer {
    pub fn of(member: &[u8]) -> Self {
        match without_suffix(member).strip_prefix(b":") {
            Some(digits) if digits.len() == TOKEN_HEX_DIGITS => Self::Permit(size_in(digits)),
            _ => Self::Reader,
        }
    }

    /// Whether both may hold one name at the same time. `lib/readers.lua` has the same rule.
    pub fn agrees_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permit(None), Self::Permit(_)) | (Self::Permit(_), Self::Permit(None)) => true,
            _ => self == other,
        }
    }

    /// Whether these members may be in one set.
    pub fn all_agree<'a>(members: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
        let mut sharers = members.map(Self::of);
        let definite = sharers.clone().find(|sharer| *sharer != Self::Permit(None));
        definite.is_none_or(|definite| sharers.all(|sharer| sharer.agrees_with(definite)))
    }

    /// Returns the permits among which an entry's own is.
    pub fn permits(self) -> Option<Permits> {
        let Self::Permit(size) = self else { return None };
        Some(size.and_then(|size| Permits::new(size.try_into().ok()?)).unwrap_or(Permits::MAX))
    }
}

impl From<Permits> for Sharer {
    fn from(size: Permits) -> Self {
        Self::Permit(Some(size.count()))
    }
}

impl Token {
    /// Returns the size of the semaphore, if this is a client's token for a permit that shows it.
    pub fn semaphore_size(&self) -> Option<usize> {
        let mut parts = self.as_bytes().rsplitn(2, |byte| *byte == b'.').filter(|_| self.is_permit());
        size_in(parts.nth(1)?.last_chunk::<TOKEN_HEX_DIGITS>()?)
    }

    /// Writes a semaphore's size into the `random` bytes of a permit's token.
    pub fn mark_size(random: &mut [u8; TOKEN_RANDOM_BYTES], size: Permits) {
        let word = SIZE_MARK << SIZE_BITS | u32::try_from(size.count()).unwrap_or(0);
        random[SIZE_AT..][..size_of::<u32>()].copy_from_slice(&word.to_be_bytes());
    }
}

fn size_in(digits: &[u8]) -> Option<usize> {
    let word = &digits[2 * SIZE_AT..][..2 * size_of::<u32>()];
    let word = u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?;
    (word >> SIZE_BITS == SIZE_MARK).then_some((word % (1 << SIZE_BITS)) as usize)
}

#[cfg(test)]
mod tests;
