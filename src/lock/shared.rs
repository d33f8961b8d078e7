//! Shared locks: any number of holders beside each other, and none beside an exclusive one.
//!
//! On each primary the record is a sorted set under the lock's own name: a token for each holder, and when its lock ends by
//! that server's clock. An exclusive attempt finds the key taken, whoever holds it, so primaries that show a set add up like
//! one holder ([`Holder::Shared`](super::Holder::Shared)).
//!
//! Each holder is one attempt with a token of its own, and what makes it a holder is what makes any other: a quorum. The token
//! says that it is one of a shared lock, so whoever extends, releases or withdraws it knows how.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::name::{Owner, Token};
use super::tally::Quorum;
use crate::limits::{TOKEN_HEX_DIGITS, TOKEN_RANDOM_BYTES};

/// What the token of a shared lock ends with, behind its hex digits.
const ENDING: &[u8] = b".shared";

impl Token {
    /// The token of a new attempt at a shared lock: as [`sign`](Self::sign) makes it, and `.shared`.
    pub fn sign_shared(owner: Option<&Owner>, random: [u8; TOKEN_RANDOM_BYTES]) -> Self {
        Self::sign(owner, random).followed_by(ENDING)
    }

    /// Whether it is the token of a shared lock, and its record a member of a set.
    pub fn is_shared(&self) -> bool {
        let Some(signed) = self.as_bytes().strip_suffix(ENDING) else { return false };
        // Without a branch for each digit, which would be guessed wrong half of the time.
        let are_hex =
            |digits: &[u8; TOKEN_HEX_DIGITS]| digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
        signed.last_chunk().is_some_and(are_hex)
    }
}

/// A record's value without what marks it as one of a shared lock.
pub(super) fn without_ending(value: &[u8]) -> &[u8] {
    value.strip_suffix(ENDING).unwrap_or(value)
}

/// What one primary said of the holders of a shared lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadersVote {
    /// How many there are, and those whose locks last longest, with what is left of each. None where the lock is not shared.
    Readers(usize, Vec<(Bytes, Duration)>),
    /// No usable answer.
    Unknown,
}

/// Who holds a shared lock, by what the primaries said.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Readers {
    /// The tokens that a quorum shows, and for how long it will. Who holds it longest comes first.
    pub longest: Vec<(Bytes, Duration)>,
    /// How many hold it. Where there are more than the primaries name, it is what a quorum of them counts.
    pub count: usize,
}

impl Readers {
    /// Whether these answers show who holds it, whatever the others will be: a quorum has answered, and all who are named
    /// are so by a quorum.
    pub fn are_known(answers: &[ReadersVote], quorum: Quorum) -> bool {
        let (mut answered, mut named) = (0, BTreeMap::<&Bytes, usize>::new());
        for answer in answers {
            let ReadersVote::Readers(_, longest) = answer else { continue };
            answered += 1;
            for (token, _) in longest {
                *named.entry(token).or_default() += 1;
            }
        }
        answered >= quorum.needed() && named.values().all(|count| *count >= quorum.needed())
    }

    /// Adds up the answers of all primaries.
    pub fn of(answers: &[ReadersVote], quorum: Quorum) -> Self {
        let (mut counts, mut named) = (Vec::new(), BTreeMap::<&Bytes, Vec<Duration>>::new());
        let mut are_all_named = true;
        for answer in answers {
            let ReadersVote::Readers(count, longest) = answer else { continue };
            counts.push(*count);
            are_all_named &= *count <= longest.len();
            for (token, left) in longest {
                named.entry(token).or_default().push(*left);
            }
        }
        let mut longest: Vec<(Bytes, Duration)> = named
            .into_iter()
            .filter_map(|(token, left)| Some((token.clone(), reached_by_quorum(left, quorum)?)))
            .collect();
        longest.sort_by(|(_, one), (_, other)| other.cmp(one));
        let count = if are_all_named { None } else { reached_by_quorum(counts, quorum) };
        Self { count: count.unwrap_or(0).max(longest.len()), longest }
    }
}

/// The largest value that a quorum has or exceeds.
fn reached_by_quorum<T: Copy + Ord>(mut values: Vec<T>, quorum: Quorum) -> Option<T> {
    values.sort_unstable_by(|one, other| other.cmp(one));
    values.get(quorum.needed() - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(name: &'static str) -> Owner {
        Owner::new(Bytes::from_static(name.as_bytes())).expect("a short name")
    }

    #[test]
    fn a_shared_token_is_known_by_its_end() {
        let random = [0xab; 20];
        let shared = Token::sign_shared(None, random);
        assert_eq!(shared.as_bytes(), format!("{}.shared", "ab".repeat(20)).as_bytes());
        assert!(shared.is_shared() && Token::sign_shared(Some(&owner("a.shared")), random).is_shared());
        assert!(!Token::sign(Some(&owner("a.shared")), random).is_shared());
        for foreign in [&b".shared"[..], b"x.shared", b"0123456789012345678901234567890123456x89.shared"] {
            assert!(!Token::new(Bytes::from_static(foreign)).expect("short").is_shared(), "{}", foreign.escape_ascii());
        }
    }

    #[test]
    fn a_shared_token_names_its_owner_and_is_not_taken_over() {
        let token = Token::sign_shared(Some(&owner("me")), [1; 20]);
        assert_eq!(Token::owner_in(token.as_bytes()), Some(&b"me"[..]));
        assert!(!owner("me").signed(token.as_bytes()));
        assert_eq!(Token::owner_in(Token::sign_shared(None, [1; 20]).as_bytes()), None);
    }

    /// `a100 b200`, and how many more there are.
    fn answer(readers: &str, more: usize) -> ReadersVote {
        let reader = |word: &str| {
            let left = Duration::from_millis(word[1..].parse().expect("a number"));
            (Bytes::copy_from_slice(&word.as_bytes()[..1]), left)
        };
        let readers: Vec<_> = readers.split_whitespace().map(reader).collect();
        ReadersVote::Readers(readers.len() + more, readers)
    }

    fn found(answers: &[ReadersVote]) -> (usize, String) {
        let readers = Readers::of(answers, Quorum::majority(3).expect("a set"));
        let name = |(token, left): &(Bytes, Duration)| format!("{}{}", token.escape_ascii(), left.as_millis());
        (readers.count, readers.longest.iter().map(name).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn who_holds_a_shared_lock_is_seen_on_a_quorum() {
        let all = [answer("a100 b300", 0), answer("a90 b310", 0), answer("a80", 0)];
        assert_eq!(found(&all), (2, "b300 a90".to_owned()));
        // Three attempts, of which none has won.
        assert_eq!(found(&[answer("a1", 0), answer("b1", 0), answer("c1", 0)]), (0, String::new()));
        assert_eq!(found(&[answer("a1", 0), ReadersVote::Unknown, answer("", 0)]), (0, String::new()));
        assert_eq!(found(&[]), (0, String::new()));
    }

    #[test]
    fn readers_that_are_not_named_are_counted() {
        let all = [answer("a9", 7), answer("a9", 5), answer("a9", 2)];
        assert_eq!(found(&all), (6, "a9".to_owned()));
    }
}
