//! What would fail after the switch of a pending pattern, judged by the lock code that has run on the upstream.

use std::collections::BTreeSet;

use bytes::Bytes;
use redlock_core::lock::Owner;
use redlock_resp::{CommandError, glob, parse_integer};

use crate::limits::{COMPARED_NAMES, COMPARED_SUBSCRIPTIONS};
use crate::{HeldKey, Instruction, KeyChange, LockCode, shown};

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
    /// The smallest hashes of the locks' names, each with its database. As in a bottom-k sketch, all proxies keep the same
    /// part of the names.
    names: BTreeSet<(u64, u32)>,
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

        let digest = sha1_smol::Sha1::from(name).digest().bytes();
        self.note_hash(u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()), database);
    }

    /// Notes one of the [names](Self::names), which may be another proxy's.
    pub fn note_hash(&mut self, hash: u64, database: u32) {
        if self.names.range((hash, 0)..=(hash, u32::MAX)).any(|(_, other)| *other != database) {
            self.note(Cause::Databases);
        }
        self.names.insert((hash, database));
        if self.names.len() > COMPARED_NAMES {
            self.names.pop_last();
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

    pub fn names(&self) -> impl Iterator<Item = (u64, u32)> {
        self.names.iter().copied()
    }

    /// Returns the causes as `adopt switch --accept` names them, if a ttl may be up to `largest_ms`.
    pub fn causes(&self, largest_ms: u64) -> impl Iterator<Item = &'static str> {
        self.causes.iter().copied().chain((self.longest_ttl_ms > largest_ms).then_some(Cause::Ttl)).map(Cause::name)
    }
}

/// What lock code would do if it were adopted.
#[derive(Debug, Clone, Copy)]
pub struct DryRun {
    /// The ttl that it sets.
    pub ttl_ms: Option<u64>,
    /// Whether it releases a lock that has never been given an expiry.
    pub lacked_expiry: bool,
    releases: bool,
}

impl LockCode {
    /// Evaluates the code as if it were adopted, on the `state` that pending.lua has found.
    pub fn dry_run(&self, state: &[u8], now_ms: Option<u64>) -> Result<DryRun, CommandError> {
        let mut parts = state.splitn(2, |byte| *byte == b' ');
        let left_ms = parts.next().and_then(parse_integer);
        let held = left_ms.zip(parts.next());
        let held =
            held.map(|(left_ms, value)| HeldKey::by_value(Bytes::copy_from_slice(value), left_ms.unsigned_abs()));
        let found = self.dry_run_on(held.as_ref(), now_ms)?;

        // The expiry may follow a SETNX at any time before the release.
        Ok(DryRun { lacked_expiry: left_ms == Some(-1) && found.releases, ..found })
    }

    pub fn dry_run_on(&self, held: Option<&HeldKey>, now_ms: Option<u64>) -> Result<DryRun, CommandError> {
        let evaluated = self.evaluate(held, now_ms)?;

        // Adoption answers this with null instead.
        let is_set_xx = self.name == "set" && self.arguments().any(|word| word.eq_ignore_ascii_case(b"xx"));
        if evaluated.replaces_holder && self.protects_holder && !is_set_xx {
            return Err(CommandError::AdoptedHolder(shown(self.resource.as_bytes())));
        }

        let releases = evaluated.change == KeyChange::Release;
        let ttl_ms = match evaluated.change {
            KeyChange::Take(value, ttl_ms) | KeyChange::Overwrite(value, ttl_ms) => {
                Owner::of_value(&value).map(|_| ttl_ms)?
            }
            KeyChange::Renew(ttl_ms) => Some(ttl_ms),
            KeyChange::Nothing | KeyChange::Release | KeyChange::Touch => None,
        };
        Ok(DryRun { ttl_ms, lacked_expiry: false, releases })
    }

    /// Returns the lock's key, and the keys of the scripts.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let of_scripts = self.instructions.iter().flat_map(|instruction| match instruction {
            Instruction::Script(_, call) => &call.keys[..],
            Instruction::Command(_) | Instruction::UnknownScript => &[],
        });
        [self.resource.as_bytes()].into_iter().chain(of_scripts.map(Bytes::as_ref))
    }
}
