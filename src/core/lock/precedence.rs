//! Whether a command on an adopted lock may change a grant, which must not be a later one than it was meant for.

use alloc::vec::Vec;

use bytes::Bytes;

use super::adopted_record::AdoptedRecord;

/// What a command would do to a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Intent {
    pub releases: bool,
    /// Whether it compares the value, and that settles it.
    pub names_holder: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Granted,
    Refused,
    /// The proxy that wrote the record must show that it is older than the command.
    IfOlder,
}

/// What is known to precede one command.
#[derive(Debug, Clone, Default)]
pub struct Precedence {
    pub is_delayed: bool,
    /// Whether this is a release that goes on after its reply.
    pub is_answered: bool,
    records: Vec<AdoptedRecord>,
    /// Those of locks that are not adopted ones.
    tokens: Vec<Bytes>,
}

impl Precedence {
    pub fn note_older(&mut self, value: Bytes) {
        match AdoptedRecord::parse(&value) {
            Some(record) => self.note_record(record),
            None if !self.tokens.contains(&value) => self.tokens.push(value),
            None => {}
        }
    }

    pub fn note_record(&mut self, record: AdoptedRecord) {
        if !self.records.contains(&record) {
            self.records.push(record);
        }
    }

    pub fn records(&self) -> &[AdoptedRecord] {
        &self.records
    }

    pub fn may_change(&self, record: &AdoptedRecord, intent: Intent) -> Permission {
        let mut known = self.records.iter().filter(|older| older.grant() == record.grant());
        let is_meant = match (self.is_delayed, self.is_answered) {
            (false, _) => true,
            (true, true) if !intent.releases => return Permission::Refused,
            // The client may since have taken or renewed the lock with the same value.
            (true, true) => known.any(|older| older.version() == record.version()),
            (true, false) => known.next().is_some() || intent.names_holder,
        };
        if is_meant { Permission::Granted } else { Permission::IfOlder }
    }

    pub fn may_delete(&self, token: &Bytes) -> bool {
        !self.is_delayed || self.tokens.contains(token)
    }
}

#[cfg(test)]
mod tests;
