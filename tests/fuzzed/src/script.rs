//! Scripts encode the events of a round as one letter each, so that a corpus can be read and written by hand.
//!
//! A script begins with two digits: the number of primaries and the size of a quorum. A letter that concerns a primary
//! is followed by its zero-based index. Whitespace and invalid input are skipped.

use redlock_core::lock::{NodeId, Quorum};

/// A cursor over fuzz input that encodes, as letters and digits, the primaries' votes and other events of one lock
/// operation.
pub(crate) struct Script<'a> {
    rest: &'a [u8],
}

impl<'a> Script<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { rest: text }
    }

    /// Consumes and returns the next byte that is not whitespace, or `None` at the end of the input.
    pub(crate) fn letter(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        let (letter, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*letter)
    }

    /// Consumes the next character if it is a digit.
    pub(crate) fn digit(&mut self) -> Option<usize> {
        let digit = self.rest.trim_ascii_start().first().filter(|byte| byte.is_ascii_digit())?;
        self.letter();
        Some(usize::from(digit - b'0'))
    }

    /// Consumes the next letter if it is `letter`, and returns whether it was.
    pub(crate) fn next_is(&mut self, letter: u8) -> bool {
        let is_next = self.rest.trim_ascii_start().first() == Some(&letter);
        if is_next {
            self.letter();
        }
        is_next
    }

    /// Reads the two digits that begin the input: the number of primaries and the quorum size. Returns `None` if they
    /// are missing or invalid.
    pub(crate) fn quorum(&mut self) -> Option<Quorum> {
        let (total, needed) = (self.digit()?, self.digit()?);
        Quorum::new(needed, total)
    }

    /// Consumes a digit of the fuzz input, and returns the primary with that index, modulo the number of primaries.
    /// Returns `None` if no digit is next.
    pub(crate) fn node(&mut self, quorum: Quorum) -> Option<NodeId> {
        self.digit().and_then(|index| NodeId::new(index % quorum.total()))
    }
}
