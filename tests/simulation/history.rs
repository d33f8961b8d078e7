//! The event log of a run, used to check that a seed is deterministic and to debug violations.
//!
//! Entries are stored in compact form and formatted only when they are printed.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};

use redlock_locks::lock::{STATE_DIGITS, Token};

use super::primary::Micros;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Actor {
    Client(usize),
    Proxy(usize),
    Primary(usize),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Line {
    at: Micros,
    /// The index of the key that the event affects; `None` if it affects all keys.
    key: Option<usize>,
    actor: Actor,
    what: &'static str,
    token: Option<Token>,
    number: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct History(Vec<Line>);

impl History {
    pub(super) fn add(
        &mut self,
        at: Micros,
        key: usize,
        actor: Actor,
        what: &'static str,
        token: Option<&Token>,
        number: Option<u64>,
    ) {
        self.0.push(Line { at, key: Some(key), actor, what, token: token.cloned(), number });
    }

    /// Returns a hash of the event log, for checking that a seed is deterministic. It is stable for a given compiler
    /// version.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Drops the events after the first `length`.
    pub(super) fn truncate(&mut self, length: usize) {
        self.0.truncate(length);
    }

    /// Returns the description of each event.
    pub(super) fn events(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|line| line.what)
    }

    pub(super) fn length(&self) -> usize {
        self.0.len()
    }

    /// Logs an event that affects a whole connection or primary rather than one key. `number` is printed after the text
    /// `what`.
    pub(super) fn add_event(&mut self, at: Micros, actor: Actor, what: &'static str, number: u64) {
        self.0.push(Line { at, key: None, actor, what, token: None, number: Some(number) });
    }

    /// Formats the last `most` entries that affect `key`.
    pub(super) fn of_key(&self, key: usize, most: usize) -> String {
        let lines: Vec<&Line> = self.0.iter().filter(|line| line.key.is_none_or(|it| it == key)).collect();
        let mut text = String::new();
        for line in &lines[lines.len().saturating_sub(most)..] {
            let (seconds, micros) = (line.at / 1_000_000, line.at % 1_000_000);
            let _ = write!(text, "{seconds:4}.{micros:06} s  {:<12} {}", format!("{:?}", line.actor), line.what);
            if let Some(token) = &line.token {
                let _ = write!(text, "  …{}", label(token));
            }
            if let Some(number) = line.number {
                let _ = write!(text, "  {number}");
            }
            text.push('\n');
        }
        text
    }
}

/// Returns the last digits of a token, enough to tell it from the others.
pub(super) fn label(token: &Token) -> String {
    let digits = token.as_bytes().strip_suffix(b".shared").unwrap_or(token.as_bytes());
    // The record of an adopted lock ends in its ballot numbers, so skip those.
    let digits = if Token::value_in(digits).is_some() { &digits[..digits.len() - STATE_DIGITS] } else { digits };
    digits[digits.len().saturating_sub(8)..].escape_ascii().to_string()
}
