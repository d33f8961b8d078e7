//! Requests on adopted locks: finding their keys, and grouping their lock code. [`redlock_adopt`] evaluates it.

use std::collections::HashSet;

use bytes::Bytes;
use redlock_adopt::{Bulk, LockCode, Renewals};
use redlock_resp::{NextWord, Words};

use super::relayed::KeyPositions;
use super::{Resources, integer};

/// Maximum length in bytes of a word that is read while a request is searched for keys, other than a key itself: the
/// command name, a `numkeys` count, or a keyword such as `STREAMS`.
const NAME_BYTES: usize = 20;

/// A request on adopted locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Adopted {
    /// The request is a single command or script on one lock, outside a transaction.
    Alone(LockCode),
    /// The request names several keys.
    Bulk(Bulk),
    /// The request is the `EXEC` of a transaction on locks. Holds the queued commands grouped by lock, and the source
    /// of each element of the reply array.
    Transaction(Vec<LockCode>, Vec<ExecElement>),
    /// A call of Redisson's watchdog.
    Renewals(Renewals),
}

/// The source of one element of the `EXEC` reply, for a transaction that includes commands on locks. The commands are
/// grouped by lock, and each group yields a list of replies that is consumed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecElement {
    /// This element of the `EXEC` reply answers a command on one lock. The transaction's commands are grouped by lock
    /// and each group yields a list of replies; the element is the next reply from the group with this index.
    Lock(usize),
    /// This element of the `EXEC` reply answers a `DEL` of several locks. The transaction's commands are grouped by
    /// lock and each group yields a list of replies; the element is the sum of the next reply from each of the groups
    /// with these indexes.
    Sum(Vec<usize>),
    /// This element of the `EXEC` reply is the upstream's encoded reply to a command on keys that are not locks.
    Upstream(Bytes),
}

impl Adopted {
    /// Returns the command's name, in lower case.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Alone(code) => code.name,
            Self::Bulk(bulk) => bulk.adopted.first().map_or("del", |code| code.name),
            Self::Transaction(..) => "exec",
            Self::Renewals(..) => "eval",
        }
    }

    /// Returns the code for each of the request's adopted locks.
    pub fn codes(&self) -> &[LockCode] {
        match self {
            Self::Alone(code) => std::slice::from_ref(code),
            Self::Bulk(bulk) => &bulk.adopted,
            Self::Transaction(codes, _) => codes,
            Self::Renewals(renewals) => &renewals.adopted,
        }
    }

    pub fn resources(&self) -> Resources {
        match self.codes() {
            [code] => Resources::One(code.resource.clone()),
            codes => {
                // A watchdog call may name a lock twice, and must not wait for itself.
                let distinct: HashSet<_> = codes.iter().map(|code| &code.resource).collect();
                Resources::Several(distinct.into_iter().cloned().collect())
            }
        }
    }

    /// Returns whether the request would acquire its lock if that were free. Such requests are dropped once
    /// their client is gone. Always false for an `EXEC`, since its transaction has already begun.
    pub fn takes(&self) -> bool {
        let Self::Alone(code) = self else { return false };
        code.take_of_free_lock(Some(0)).is_some()
    }
}

/// The result of searching a possibly incomplete request for a key that satisfies a predicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Touch {
    /// None of the request's keys satisfies the predicate.
    None,
    /// At least one of the request's keys satisfies the predicate.
    Some,
    /// Too little of the request has been received to tell whether one of its keys satisfies the predicate.
    Incomplete,
}

/// Checks whether the request at the start of `bytes`, which has `words` words, names a key for which `meant` is true.
/// Key positions come from the command table, which a test compares with the `COMMAND` output of real servers.
pub fn touches(bytes: &[u8], words: u64, mut meant: impl FnMut(&[u8]) -> bool) -> Touch {
    let mut request = Words::of(bytes);
    // Hot path: this runs for every request, so it does not allocate.
    let mut lowered = [0; NAME_BYTES];
    let name = match request.next(NAME_BYTES) {
        NextWord::Word(name) => {
            lowered.iter_mut().zip(&*name).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
            lowered.get(..name.len()).unwrap_or_default()
        }
        NextWord::Incomplete => return Touch::Incomplete,
        NextWord::Long => &[],
        NextWord::End => return Touch::None,
    };
    let mut keys = KeyFinder { positions: KeyPositions::of(name), words, first: 0, last: None, step: 1 };
    for index in 1.. {
        let role = keys.role(index);
        if role == WordRole::End {
            break;
        }
        match request.next(if role == WordRole::Key { usize::MAX } else { NAME_BYTES }) {
            NextWord::Word(word) if role == WordRole::Key && meant(&word) => return Touch::Some,
            NextWord::Word(word) => keys.read(index, &word),
            NextWord::Long => keys.read(index, b""),
            NextWord::Incomplete => return Touch::Incomplete,
            NextWord::End => break,
        }
    }
    Touch::None
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WordRole {
    Key,
    Other,
    /// Neither this word of the request nor any later one is a key, so the search for keys can stop.
    End,
}

/// Tracks the key positions of a request while its words are read.
struct KeyFinder {
    positions: KeyPositions,
    words: u64,
    /// The word index of the first key whose position follows from an earlier argument, such as `numkeys` or `STREAMS`;
    /// 0 if no such argument has been read yet.
    first: u64,
    /// The word index of the last key in the range that starts at `first`; `None` if all remaining words are keys.
    last: Option<u64>,
    step: u64,
}

impl KeyFinder {
    fn role(&self, index: u64) -> WordRole {
        let key_if = |is_key| if is_key { WordRole::Key } else { WordRole::Other };
        match self.positions {
            KeyPositions::None => WordRole::End,
            KeyPositions::One(position) if index > position => WordRole::End,
            KeyPositions::One(position) => key_if(index == position),
            KeyPositions::Two if index > 2 => WordRole::End,
            KeyPositions::From(first) => key_if(index >= first),
            KeyPositions::AllButLast if index + 1 >= self.words => WordRole::End,
            KeyPositions::Two | KeyPositions::AllButLast => WordRole::Key,
            KeyPositions::Pairs => key_if(index % 2 == 1),
            _ if self.first > 0 && self.last.is_some_and(|last| index > last) => WordRole::End,
            _ if self.first > 0 && index >= self.first => key_if((index - self.first).is_multiple_of(self.step)),
            KeyPositions::TargetAndCounted | KeyPositions::FirstAndAfter(_) => key_if(index == 1),
            KeyPositions::Migrate => key_if(index == 3),
            KeyPositions::Counted(_) | KeyPositions::CountedPairs | KeyPositions::Streams => WordRole::Other,
        }
    }

    /// Processes the request's word at `index`. If it is a key count or a keyword such as `STREAMS`, records the
    /// positions of the keys that follow it.
    fn read(&mut self, index: u64, word: &[u8]) {
        let begins = |name: &[u8]| word.get(..name.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(name));
        match self.positions {
            KeyPositions::Counted(position) if index == position => self.announce(index + 1, word, 1),
            KeyPositions::TargetAndCounted if index == 2 => self.announce(index + 1, word, 1),
            KeyPositions::CountedPairs if index == 1 => self.announce(index + 1, word, 2),
            // This is the key after the keyword. Another such keyword may follow.
            KeyPositions::FirstAndAfter(_) if self.last == Some(index) => (self.first, self.last) = (0, None),
            KeyPositions::FirstAndAfter(name) if index > 1 && begins(name) => {
                self.first = index + 1;
                self.last = Some(index + 1);
            }
            KeyPositions::Streams if self.first == 0 && word.eq_ignore_ascii_case(b"streams") => {
                (self.first, self.last) = (index + 1, Some(index + self.words.saturating_sub(index + 1) / 2));
            }
            KeyPositions::Migrate if index > 5 && self.first == 0 && word.eq_ignore_ascii_case(b"keys") => {
                self.first = index + 1;
            }
            _ => {}
        }
    }

    fn announce(&mut self, first: u64, number: &[u8], step: u64) {
        let count = integer(number).and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
        // A count of zero gives an empty range, with `last` before `first`.
        (self.first, self.last, self.step) =
            (first, Some((first - 1).saturating_add(count.saturating_mul(step))), step);
    }
}

#[cfg(test)]
mod tests;
