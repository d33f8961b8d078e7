//! Shared (read) locks: any number of concurrent holders, but none at the same time as an exclusive holder.
//!
//! On each primary the record is a sorted set under the lock's name, with one token per holder, scored by its expiry on
//! that server's clock. An exclusive attempt is refused whichever readers are in the set, so all primaries that report
//! a set count as one holder ([`Holder::Shared`](super::Holder::Shared)).
//!
//! Each reader makes its own attempt with its own token, and needs a quorum like any other holder. The token is marked
//! as shared, so an extension, release or withdrawal can select the right operation from the token alone.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::name::{Owner, Token};
use super::tally::Quorum;
use crate::limits::{TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES};

/// Suffix of a shared lock's token, after the hex digits.
const SUFFIX: &[u8] = b".shared";

impl Token {
    /// Creates the token of a new attempt at a shared lock: the result of [`sign`](Self::sign) followed by `.shared`.
    pub fn sign_shared(owner: Option<&Owner>, random: [u8; TOKEN_RANDOM_BYTES]) -> Self {
        Self::sign(owner, random).followed_by(SUFFIX)
    }

    /// Returns whether this is the token of a shared lock, whose record is a member of a sorted set.
    pub fn is_shared(&self) -> bool {
        let Some(signed) = self.as_bytes().strip_suffix(SUFFIX) else { return false };
        // Branch-free: a branch per random digit would be mispredicted half of the time.
        let are_hex =
            |digits: &[u8; TOKEN_HEX_DIGITS]| digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
        signed.last_chunk().is_some_and(are_hex)
    }
}

/// Strips the shared-lock suffix from a record's value, if present.
pub(super) fn without_suffix(value: &[u8]) -> &[u8] {
    value.strip_suffix(SUFFIX).unwrap_or(value)
}

/// A primary's reply to a query for the holders of a shared lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadersVote {
    /// The primary replied with the number of readers, and the token and remaining ttl of those that expire last. They
    /// are zero and empty if the key is free, or an exclusive lock.
    Readers(usize, Vec<(Bytes, Duration)>),
    /// The key has data of another type.
    Foreign,
    /// The primary gave no usable reply.
    Unknown,
}

/// The holders of a shared lock according to the primaries' replies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readers {
    /// The holders' tokens that a quorum stores, each with the time for which a quorum will keep it, longest first.
    pub longest: Vec<(Bytes, Duration)>,
    /// The number of the shared lock's holders. If the primaries' replies list only some of them, this is the largest
    /// count that a quorum of primaries reports or exceeds.
    pub count: usize,
}

impl Readers {
    /// Returns whether the outstanding replies can no longer change the holders: a quorum has replied, and every listed
    /// token is listed by a quorum.
    pub fn are_known(answers: &[ReadersVote], quorum: Quorum) -> bool {
        let (mut answered, mut listed) = (0, BTreeMap::<&Bytes, usize>::new());
        for answer in answers {
            answered += usize::from(*answer != ReadersVote::Unknown);
            let ReadersVote::Readers(_, longest) = answer else { continue };
            for (token, _) in longest {
                *listed.entry(token).or_default() += 1;
            }
        }
        answered >= quorum.needed() && listed.values().all(|count| *count >= quorum.needed())
    }

    /// Determines the holders of a shared lock from the primaries' replies: a reader counts if a quorum lists it.
    pub fn of(answers: &[ReadersVote], quorum: Quorum) -> Self {
        let (mut counts, mut listed) = (Vec::new(), BTreeMap::<&Bytes, Vec<Duration>>::new());
        let mut are_all_listed = true;
        for answer in answers {
            let ReadersVote::Readers(count, longest) = answer else { continue };
            counts.push(*count);
            are_all_listed &= *count <= longest.len();
            for (token, left) in longest {
                listed.entry(token).or_default().push(*left);
            }
        }
        let mut longest: Vec<(Bytes, Duration)> = listed
            .into_iter()
            .filter_map(|(token, left)| Some((token.clone(), reached_by_quorum(left, quorum)?)))
            .collect();
        longest.sort_by(|(_, one), (_, other)| other.cmp(one));
        let count = if are_all_listed { None } else { reached_by_quorum(counts, quorum) };
        Self { count: count.unwrap_or(0).max(longest.len()), longest }
    }

    /// Returns the readers that last for over `time` on any primary.
    pub fn lasting(answers: &[ReadersVote], time: Duration) -> Self {
        let mut longest = Quorum::majority(1).map_or_default(|any_member| Self::of(answers, any_member).longest);
        longest.retain(|(_, left)| *left > time);
        Self { count: longest.len(), longest }
    }
}

/// Given one value per primary, returns the largest that a quorum has or exceeds, or `None` if there are fewer values
/// than a quorum.
fn reached_by_quorum<T: Copy + Ord>(mut values: Vec<T>, quorum: Quorum) -> Option<T> {
    values.sort_unstable_by(|one, other| other.cmp(one));
    values.get(quorum.needed() - 1).copied()
}

#[cfg(test)]
mod tests;
