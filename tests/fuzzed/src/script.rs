//! Scripts encode the events of a round as one letter each, so that a corpus can be read and written by hand.
//!
//! A script begins with two digits: the number of primaries and the size of a quorum. A letter that concerns a primary
//! is followed by its zero-based index. Whitespace and invalid input are skipped.

use redlock_proxy::lock::{Drift, Moment, NodeId, Quorum, Ttl};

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

/// The simulated clock of one lock operation in a fuzz target, with the lock's ttl and clock drift allowance.
#[derive(Debug)]
pub(crate) struct Time {
    pub(crate) started: Moment,
    pub(crate) now: Moment,
    pub(crate) ttl: Ttl,
    pub(crate) drift: Drift,
}

const TTL_MS: u64 = 1_000;
/// The clock drift allowance: 1 % of `TTL_MS`, plus 2 ms.
const DRIFT_MS: u64 = 12;
const STEP_MS: u64 = 110;

impl Time {
    pub(crate) fn begin() -> Self {
        let started = Moment::from_micros(5_000_000);
        let ttl = Ttl::from_millis(TTL_MS).expect("in range");
        Self { started, now: started, ttl, drift: Drift::from_parts_per_million(10_000) }
    }

    /// Advances the clock by `steps` steps of about a tenth of the ttl, or by a microsecond if `steps` is 0.
    pub(crate) fn pass(&mut self, steps: usize) {
        let micros = if steps == 0 { 1 } else { steps as u64 * STEP_MS * 1_000 };
        self.now = Moment::from_micros(self.now.as_micros() + micros);
    }

    /// Whether the lock has validity left: the ttl minus the elapsed time and the drift, both rounded up to
    /// milliseconds.
    pub(crate) fn has_validity(&self) -> bool {
        let elapsed_ms = (self.now.as_micros() - self.started.as_micros()).div_ceil(1_000);
        elapsed_ms + DRIFT_MS < TTL_MS
    }
}
