//! What would fail after the switch of a pending pattern, judged by the lock code that has been relayed.

use std::collections::BTreeSet;

use redlock_core::lock::Owner;
use redlock_resp::{CommandError, glob};

use crate::limits::{COMPARED_SUBSCRIPTIONS, SURVEYED_DATABASES};
use crate::{HeldKey, KeyChange, LockCode, shown};

/// A reason to refuse a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Ttl,
    Expiry,
    Code,
    Scripts,
    Writes,
    Events,
    Rights,
    Databases,
    Cluster,
    Upstream,
    Unchecked,
}

impl Cause {
    pub const ALL: [Self; 11] = [
        Self::Ttl,
        Self::Expiry,
        Self::Code,
        Self::Scripts,
        Self::Writes,
        Self::Events,
        Self::Rights,
        Self::Databases,
        Self::Cluster,
        Self::Upstream,
        Self::Unchecked,
    ];

    /// The argument of `adopt switch --accept`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ttl => "ttl",
            Self::Expiry => "expiry",
            Self::Code => "code",
            Self::Scripts => "scripts",
            Self::Writes => "writes",
            Self::Events => "events",
            Self::Rights => "rights",
            Self::Databases => "databases",
            Self::Cluster => "cluster",
            Self::Upstream => "upstream",
            Self::Unchecked => "unchecked",
        }
    }
}

/// The findings for one pattern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refusals {
    longest_ttl_ms: u64,
    causes: BTreeSet<Cause>,
    /// The patterns of keys to whose events clients have subscribed.
    subscriptions: BTreeSet<Vec<u8>>,
    last_name: Option<Vec<u8>>,
    /// The databases in which locks have been taken.
    databases: BTreeSet<u32>,
}

impl Refusals {
    pub fn note(&mut self, cause: Cause) {
        self.causes.insert(cause);
    }

    pub fn note_error(&mut self, error: &CommandError) {
        match error {
            // The limit may yet be raised, so the longest ttl decides.
            CommandError::AdoptedTtl { .. } => false,
            CommandError::AdoptedNoExpiry(_) => self.causes.insert(Cause::Expiry),
            CommandError::AdoptedData(_) => self.causes.insert(Cause::Writes),
            CommandError::NoPermission { .. } => self.causes.insert(Cause::Rights),
            _ => self.causes.insert(Cause::Code),
        };
    }

    pub fn note_ttl(&mut self, ttl_ms: u64) {
        self.longest_ttl_ms = self.longest_ttl_ms.max(ttl_ms);
    }

    pub fn note_name(&mut self, name: &[u8], database: u32) {
        if self.subscriptions.iter().any(|keys| glob::matches(keys, name)) {
            self.note(Cause::Events);
        }
        name.clone_into(self.last_name.get_or_insert_default());
        self.note_database(database);
    }

    /// Notes one of the [databases](Self::databases), which may be another proxy's.
    pub fn note_database(&mut self, database: u32) {
        if self.databases.len() < SURVEYED_DATABASES {
            self.databases.insert(database);
        }
        if self.databases.len() > 1 {
            self.note(Cause::Databases);
        }
    }

    /// Notes a subscription to a `channel` or a pattern of channels, if that gets events of the locks of `pattern`.
    pub fn note_subscription(&mut self, channel: &[u8], pattern: &[u8]) {
        const EVENTS: [&str; 8] = ["del", "expired", "expire", "set", "new", "hset", "hincrby", "hdel"];
        // A pattern that does not name the events may be meant for the application's own channels.
        let after_wildcard = || {
            let rest = channel.strip_prefix(b"*")?;
            let rest = rest.strip_prefix(b"__").unwrap_or(rest).strip_prefix(b"key")?;
            (rest.starts_with(b"space") || rest.starts_with(b"event")).then_some(rest)
        };
        let Some(rest) = channel.strip_prefix(b"__key").or_else(after_wildcard) else { return };
        let subject = rest.splitn(2, |byte| *byte == b':').nth(1).unwrap_or(b"*");

        let is_of_event = !rest.starts_with(b"space") && EVENTS.iter().any(|it| glob::matches(subject, it.as_bytes()));
        let is_of_keys = !rest.starts_with(b"event");
        let covers_locks = glob::matches(pattern, subject)
            || glob::matches(subject, pattern)
            || self.last_name.as_ref().is_some_and(|name| glob::matches(subject, name));
        if is_of_event || (is_of_keys && covers_locks) {
            self.note(Cause::Events);
        } else if is_of_keys && subject.contains(&b'*') && self.subscriptions.len() < COMPARED_SUBSCRIPTIONS {
            self.subscriptions.insert(subject.to_vec());
        }
    }

    pub fn databases(&self) -> impl Iterator<Item = u32> {
        self.databases.iter().copied()
    }

    /// Returns the causes as `adopt switch --accept` names them, if a ttl may be up to `largest_ms`.
    pub fn causes(&self, largest_ms: u64) -> impl Iterator<Item = &'static str> {
        self.causes.iter().copied().chain((self.longest_ttl_ms > largest_ms).then_some(Cause::Ttl)).map(Cause::name)
    }
}

impl LockCode {
    /// Returns the longest ttl that the code sets in its trial states, or why adoption would refuse it.
    pub fn foresee(&self, now_ms: Option<u64>) -> Result<u64, CommandError> {
        let mut longest_ms = 0;
        for held in self.trial_states() {
            match self.dry_run(held.as_ref(), now_ms) {
                Ok(ttl_ms) => longest_ms = longest_ms.max(ttl_ms.unwrap_or(0)),
                Err(error) if held.is_none() => return Err(error),
                Err(
                    error @ (CommandError::AdoptedScript { .. }
                    | CommandError::AdoptedData(_)
                    | CommandError::AdoptedNoExpiry(_)),
                ) => return Err(error),
                Err(error @ CommandError::AdoptedHolder(_)) if self.is_one_command() => return Err(error),
                // The lock may never have that holder.
                Err(_) => {}
            }
        }
        Ok(longest_ms)
    }

    fn dry_run(&self, held: Option<&HeldKey>, now_ms: Option<u64>) -> Result<Option<u64>, CommandError> {
        let evaluated = self.evaluate(held, now_ms)?;
        if evaluated.replaces_holder && self.protects_holder {
            return Err(CommandError::AdoptedHolder(shown(self.resource.as_bytes())));
        }

        if let KeyChange::Take(value, Some(_)) | KeyChange::Overwrite(value, _) = &evaluated.change {
            Owner::of_value(value)?;
        }
        Ok(evaluated.change.ttl_ms())
    }
}
