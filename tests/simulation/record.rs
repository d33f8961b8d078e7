//! The value of one key on a model primary: nothing, one exclusive record, or the records of all holders of a shared
//! lock.

use redlock_locks::lock::{Holder, Token};
use redlock_locks::primary::refill::Stored;

/// The token and expiry time of one holder of a lock, as stored on a simulated primary.
#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) value: Token,
    /// Expiry time on the primary's clock.
    pub(super) expires_ms: u64,
}

/// The contents of one lock key on a simulated primary: nothing, one exclusive holder, or the holders of a shared lock.
#[derive(Debug, Clone, Default)]
pub(super) struct Slot {
    records: Vec<Record>,
    /// Expiry time of the key as a whole.
    end_ms: u64,
}

impl Slot {
    /// Creates the contents of a lock key that has the single holder `value`.
    pub(super) fn of(value: Token, expires_ms: u64) -> Self {
        Self { records: vec![Record { value, expires_ms }], end_ms: expires_ms }
    }

    /// Removes expired records.
    pub(super) fn sweep(&mut self, clock_ms: u64) {
        if self.end_ms <= clock_ms {
            self.records.clear();
        }
        self.records.retain(|record| record.expires_ms > clock_ms);
    }

    /// Adds `value` as a holder of the lock, or returns the conflicting holder. `expires_with_newest` enables a
    /// deliberate bug: the key of a shared lock expires with its most recently added holder, instead of the
    /// longest-lived one.
    pub(super) fn take(&mut self, value: &Token, expires_ms: u64, expires_with_newest: bool) -> Result<(), Holder> {
        match self.records.first() {
            Some(found) if !(found.value.is_shared() && value.is_shared()) => {
                let holder = if found.value.is_shared() { Holder::Shared } else { value_of(found) };
                return Err(holder);
            }
            _ => {}
        }
        if !self.records.iter().any(|record| record.value == *value) {
            self.records.push(Record { value: value.clone(), expires_ms });
        }
        self.set_end();
        if expires_with_newest {
            self.end_ms = expires_ms;
        }
        Ok(())
    }

    /// Adds a record, replacing any that conflict with it. An existing shared record with the same token keeps the
    /// later expiry.
    pub(super) fn put(&mut self, value: Token, expires_ms: u64) {
        self.records.retain(|record| record.value.is_shared() && value.is_shared());
        match self.find(&value) {
            Some(record) => record.expires_ms = record.expires_ms.max(expires_ms),
            None => self.records.push(Record { value, expires_ms }),
        }
        self.set_end();
    }

    /// Returns the key's contents in the form in which a refill reads them.
    pub(super) fn stored(&self, clock_ms: u64) -> Stored {
        let read = |record: &Record| (record.value.as_bytes().to_vec().into(), record.expires_ms - clock_ms);
        match self.records.first() {
            None => Stored::Nothing,
            Some(first) if first.value.is_shared() => {
                Stored::Set(self.records.iter().map(read).collect(), self.end_ms - clock_ms)
            }
            Some(first) => Stored::Text(read(first).0, read(first).1),
        }
    }

    /// Returns the record with this token.
    pub(super) fn find(&mut self, token: &Token) -> Option<&mut Record> {
        self.records.iter_mut().find(|record| record.value == *token)
    }

    /// Returns the key's record if it is an exclusive lock's; `None` if the key is free or shared.
    pub(super) fn exclusive(&mut self) -> Option<&mut Record> {
        self.records.first_mut().filter(|record| !record.value.is_shared())
    }

    /// Sets the key's expiry to the latest expiry of its records.
    pub(super) fn set_end(&mut self) {
        self.end_ms = self.records.iter().map(|record| record.expires_ms).max().unwrap_or(0);
    }

    /// Removes the record with this token, and returns whether it existed.
    pub(super) fn remove(&mut self, token: &Token) -> bool {
        let before = self.records.len();
        self.records.retain(|record| record.value != *token);
        self.set_end();
        self.records.len() < before
    }

    /// Returns the holder that a request for an exclusive lock would find, or `None` if the key is free.
    pub(super) fn holder(&self) -> Option<Holder> {
        let first = self.records.first()?;
        Some(if first.value.is_shared() { Holder::Shared } else { value_of(first) })
    }

    pub(super) fn tokens(&self, clock_ms: u64) -> impl Iterator<Item = &Token> {
        let alive = move |record: &&Record| record.expires_ms > clock_ms && self.end_ms > clock_ms;
        self.records.iter().filter(alive).map(|record| &record.value)
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.end_ms
    }

    /// Applies `shift` to every expiry time.
    pub(super) fn shift(&mut self, shift: impl Fn(u64) -> u64) {
        self.records.iter_mut().for_each(|record| record.expires_ms = shift(record.expires_ms));
        self.end_ms = shift(self.end_ms);
    }
}

fn value_of(record: &Record) -> Holder {
    Holder::Value(record.value.as_bytes().to_vec().into())
}
