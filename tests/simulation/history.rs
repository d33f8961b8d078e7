//! The event log of a run, used to check that a seed is deterministic and to debug violations.
//!
//! Entries are stored in compact form and formatted only when they are printed.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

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
    text: Option<Box<str>>,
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
        self.0.push(Line { at, key: Some(key), actor, what, token: token.cloned(), number, text: None });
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
        self.0.push(Line { at, key: None, actor, what, token: None, number: Some(number), text: None });
    }

    /// Logs an event whose description is not a constant.
    pub(super) fn add_text(&mut self, at: Micros, actor: Actor, text: String) {
        self.0.push(Line { at, key: None, actor, what: "", token: None, number: None, text: Some(text.into()) });
    }

    /// Formats the last `most` entries that affect `key`.
    pub(super) fn of_key(&self, key: usize, most: usize) -> String {
        let lines: Vec<&Line> = self.0.iter().filter(|line| line.key.is_none_or(|it| it == key)).collect();
        lines[lines.len().saturating_sub(most)..].iter().map(|line| line.to_string() + "\n").collect()
    }

    /// Formats the first `most` entries of a period, for all keys.
    pub(super) fn of_period(&self, period: &RangeInclusive<Micros>, most: usize) -> String {
        let lines = self.0.iter().filter(|line| period.contains(&line.at)).take(most);
        lines.map(|line| line.key.map_or_else(|| format!("{line}\n"), |key| format!("{line}  (key {key})\n"))).collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = self.text.as_deref().unwrap_or(self.what);
        write!(f, "{:>13}  {:<12} {what}", seconds(self.at), format!("{:?}", self.actor))?;
        if let Some(token) = &self.token {
            write!(f, "  …{}", label(token))?;
        }
        self.number.map_or(Ok(()), |number| write!(f, "  {number}"))
    }
}

pub(super) fn seconds(time: Micros) -> String {
    format!("{}.{:06} s", time / 1_000_000, time % 1_000_000)
}

/// Returns the last digits of a token, enough to tell it from the others.
pub(super) fn label(token: &Token) -> String {
    let digits = token.as_bytes().strip_suffix(b".shared").unwrap_or(token.as_bytes());
    // The record of an adopted lock ends in its ballot numbers, so skip those.
    let digits = if Token::value_in(digits).is_some() { &digits[..digits.len() - STATE_DIGITS] } else { digits };
    digits[digits.len().saturating_sub(8)..].escape_ascii().to_string()
}
