//! A simulated primary's keys, with a parsed copy of those that the checkers read after every command.

use bytes::Bytes;
use redlock_locks::lock::{FENCE_PREFIX, Token};
use redlock_locks::primary::members::Marks;

use super::node::index_of;
use super::resp::{INCARNATIONS_KEY, MARKER_KEY, MEMBERS_KEY, SEAL_KEY, number};
use super::store::{Entry, Store, Value};

/// The records of one lock.
#[derive(Debug, Clone, Default)]
pub(super) struct Records {
    /// Each token, and when it expires on the primary's clock.
    tokens: Vec<(Token, u64)>,
    /// When the key expires.
    pub(super) end_ms: u64,
}

impl Records {
    fn of(entry: &Entry) -> Self {
        let end_ms = entry.expires_ms.map_or(u64::MAX / 2_000_000, i64::cast_unsigned);
        let token = |value: &Bytes| Token::of_record(value).expect("a token");
        let tokens = match &entry.value {
            Value::Text(value) => vec![(token(value), end_ms)],
            Value::Set(members) => members.iter().map(|(at, it)| (token(it), end_ms.min(at.cast_unsigned()))).collect(),
        };
        Self { tokens, end_ms }
    }

    pub(super) fn unexpired(&self, clock_ms: u64) -> impl Iterator<Item = &Token> {
        self.tokens.iter().filter(move |(_, expires_ms)| *expires_ms > clock_ms).map(|(token, _)| token)
    }
}

/// What a restart loses, unless it was saved in a snapshot.
#[derive(Debug, Clone)]
pub(super) struct Memory {
    store: Store,
    /// By the index of the lock.
    pub(super) records: Vec<Records>,
    /// The fencing counters, or 0.
    pub(super) counters: Vec<u64>,
    pub(super) marks: Marks,
    pub(super) seal: Option<Bytes>,
}

impl Memory {
    pub(super) fn empty(keys: usize) -> Self {
        let records = vec![Records::default(); keys];
        Self { store: Store::default(), records, counters: vec![0; keys], marks: Marks::default(), seal: None }
    }

    /// Gives `work` the keys at the time `micros` of the primary's clock.
    pub(super) fn with<R>(&mut self, micros: u64, work: impl FnOnce(&mut Store) -> R) -> R {
        self.store.micros = micros;
        // The marker of a grace period expires.
        if self.marks.marker.as_ref().is_some_and(|marker| marker.ends_with(b" grace")) {
            self.store.get(MARKER_KEY);
        }
        let result = work(&mut self.store);
        while let Some(key) = self.store.changed.pop() {
            self.parse(&key);
        }
        result
    }

    fn parse(&mut self, key: &[u8]) {
        let entry = self.store.peek(key);
        let text = || if let Value::Text(text) = &entry?.value { Some(text.clone()) } else { None };
        match key {
            MARKER_KEY => self.marks.marker = text(),
            SEAL_KEY => self.seal = text(),
            MEMBERS_KEY => self.marks.members = text(),
            INCARNATIONS_KEY => self.marks.incarnations = text(),
            _ => {
                if let Some(counter) =
                    key.strip_prefix(FENCE_PREFIX).and_then(|it| self.counters.get_mut(index_of(it)?))
                {
                    *counter = text().map_or(0, |digits| number(&digits));
                } else if let Some(records) = index_of(key).and_then(|index| self.records.get_mut(index)) {
                    *records = entry.map(Records::of).unwrap_or_default();
                }
            }
        }
    }
}
