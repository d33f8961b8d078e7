//! Whether a command on an adopted lock may change a grant.
//!
//! A command has one time of arrival, and ends only a grant that is older than that. A record does not show its age, so
//! a primary must show it just after the arrival, or the proxy that wrote it is asked.
//!
//! A command may wait for a quorum, behind its connection's other commands, or in a frozen proxy. It arrives when the
//! proxy reads its bytes, and a transaction with its `EXEC`. Just after a stall of the proxy, it may have arrived at
//! the stall's start. Only a renewal or a re-entry that compares the value may change a later grant.
//!
//! The writer cannot answer if it has restarted, or no longer remembers the record. The reply is then `TRYAGAIN`, and
//! the lock expires. But the command runs if a primary has shown the grant within 500 ms of the arrival (or
//! `node_timeout_ms`). It also runs if it compares the value, its client is connected, no other grant is known to
//! match, and the last renewal is not known to be newer.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::adopted_record::AdoptedRecord;
use super::time::Moment;

/// What a command would do to a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// It compares the value, and renews or re-enters the lock. That ends no grant.
    Keep,
    Release(Target),
    /// Any other change, which may end the grant for its holder.
    Other(Target),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The command compares the value, its client still waits for the reply, and no other grant is known to match.
    Named,
    Any,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Granted,
    Refused,
    /// The proxy that wrote the record must show that it is older than the command.
    IfOlder,
    /// That proxy is asked too, but only its answer can refuse the command.
    UnlessNewer,
}

/// What is known to precede one command.
#[derive(Debug, Clone)]
pub struct Precedence {
    arrived: Moment,
    /// If that is the start of a stall: when the proxy resumed, and when it read the command.
    after_stall: Option<(Moment, Moment)>,
    /// Until when a primary's reply is prompt. `None` if no further one is.
    prompt_until: Option<Moment>,
    /// Whether this is a release that goes on after its reply.
    is_answered: bool,
    /// Each with how long after the arrival it is known to have existed.
    records: Vec<(AdoptedRecord, Duration)>,
    /// Those of locks that are not adopted ones.
    tokens: Vec<Bytes>,
}

impl Precedence {
    pub fn new(arrived: Moment, prompt: Duration) -> Self {
        let prompt_until = Some(arrived.after(prompt));
        Self { arrived, after_stall: None, prompt_until, is_answered: false, records: Vec::new(), tokens: Vec::new() }
    }

    /// As on one server, the requests after a stall count in the order in which they are read.
    pub fn note_stall(&mut self, resumed: Moment, read_at: Moment) {
        self.after_stall = Some((resumed, read_at));
    }

    /// Takes the times between which a grant was written. Returns `None` if they do not tell whether it precedes the command.
    ///
    /// `slack` is for an answer's way, and must be below the margin by which records outlive their ttl.
    pub fn is_older(&self, (earliest, latest): (Moment, Moment), slack: Duration) -> Option<bool> {
        // The slack alone would admit a grant that follows the stall, for a request that was read at its very end.
        let is_before_read = |(resumed, read_at): (Moment, Moment)| {
            (resumed..read_at).contains(&earliest) && latest <= read_at.after(slack)
        };
        if latest <= self.arrived.after(slack) || self.after_stall.is_some_and(is_before_read) {
            return Some(true);
        }
        (earliest > self.arrived.after(slack)).then_some(false)
    }

    /// The command may have waited for any time before it seemed to arrive.
    pub fn distrust_arrival(&mut self) {
        self.prompt_until = None;
        self.after_stall = None;
    }

    #[must_use]
    pub fn after_reply(self) -> Self {
        Self { prompt_until: None, after_stall: None, is_answered: true, ..self }
    }

    pub const fn is_answered(&self) -> bool {
        self.is_answered
    }

    pub fn is_prompt(&self, at: Moment) -> bool {
        self.prompt_until.is_some_and(|until| at <= until)
    }

    /// Takes a value that a primary has shown `at` this time.
    pub fn note_reply(&mut self, value: &Bytes, at: Moment) {
        if !self.is_prompt(at) {
            return;
        }
        match AdoptedRecord::parse(value) {
            Some(record) => self.note(record, at.since(self.arrived)),
            None if !self.tokens.contains(value) => self.tokens.push(value.clone()),
            None => {}
        }
    }

    pub fn note_older(&mut self, record: AdoptedRecord) {
        self.note(record, Duration::ZERO);
    }

    fn note(&mut self, record: AdoptedRecord, delay: Duration) {
        match self.records.iter_mut().find(|(known, _)| *known == record) {
            Some((_, shortest)) => *shortest = delay.min(*shortest),
            None => self.records.push((record, delay)),
        }
    }

    pub fn records(&self) -> impl Iterator<Item = &AdoptedRecord> {
        self.records.iter().map(|(record, _)| record)
    }

    /// Whether this very version is known to precede the command, or a prompt reply has shown it.
    pub fn knows_version(&self, record: &AdoptedRecord) -> bool {
        self.records().any(|known| known.has_version_of(record))
    }

    /// Records outlive their ttl by `margin`, so for that long after a timely command no other grant can begin.
    pub fn may_change(&self, record: &AdoptedRecord, intent: Intent, margin: Duration) -> Permission {
        let target = match (self.is_answered, intent) {
            (false, Intent::Keep) => return Permission::Granted,
            (false, Intent::Release(target) | Intent::Other(target)) => target,
            (true, Intent::Release(_)) => Target::Any,
            (true, Intent::Keep | Intent::Other(_)) => return Permission::Refused,
        };

        // After its reply, the client may have taken or renewed the lock with the same value.
        let is_same = |older: &AdoptedRecord| {
            older.grant() == record.grant() && (!self.is_answered || older.version() == record.version())
        };
        let delay = self.records.iter().filter(|(older, _)| is_same(older)).map(|(_, delay)| *delay).min();

        match delay {
            Some(delay) if delay <= margin => Permission::Granted,
            Some(_) => Permission::UnlessNewer,
            None if target == Target::Named => Permission::UnlessNewer,
            None => Permission::IfOlder,
        }
    }

    pub fn may_delete(&self, token: &Bytes) -> bool {
        self.tokens.contains(token)
    }
}

#[cfg(test)]
mod tests;
