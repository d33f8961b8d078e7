//! Shadows: a lock on the primaries also occupies its key on the upstream, which then excludes whoever still locks there.
//!
//! A shadow has the lock's type, and a value that no client presents. That value lists *entries*, each with an expiry: one for
//! each command in flight that may take or prolong the lock, and one for each grant. The key lasts as long as its last entry.
//! One script, the *guard*, looks for a lock that lives on the upstream and updates the entries.
//!
//! Commands whose result is unknown share the entry `unknown`. The entry `prolonged` preserves an expiry that was extended
//! without its entries, as on a full Dragonfly. The value also names the last grants that have ended, so that a late
//! command does not add their entries again.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use redlock_resp::Reply;

use crate::limits::WAITER_RETRY_MS;
use crate::one_key::{deletes_only, is_hash_command, known, writes};
use crate::{HeldKey, Instruction, KeyChange, LockCode, ScriptDigest, hash_value};

const GUARD: &str = include_str!("guard.lua");

/// The length of a call that checks a `SET … NX PX`.
const USUAL_WORDS: usize = 17;

/// Why the guard writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// For a take that an existing shadow makes unlikely. That shadow is not changed.
    Try,
    Take,
    /// Like `Keep`, but a free key gets no entry.
    Renew,
    /// For a lock that is held already, which a full server must not end.
    #[default]
    Keep,
}

/// How code takes a free lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Take {
    WithExpiry,
    /// As `SETNX` does.
    WithoutExpiry,
}

/// A call of the guard. Entries are named by letters and digits.
#[derive(Debug, Clone, Copy, Default)]
pub struct Guard<'a> {
    /// The entry to add or prolong, and its ttl.
    pub added: Option<(&'a [u8], Duration)>,
    /// The entries to drop: a command's, and that of a grant which has ended.
    pub dropped: [&'a [u8]; 2],
    pub purpose: Purpose,
    /// The code whose commands the upstream's user must be allowed to run. Such a call drops no entries.
    pub checked: Option<&'a LockCode>,
    /// Whether a new shadow is a hash.
    pub is_hash: bool,
}

impl Guard<'_> {
    /// Returns the request that calls the guard on `key` by its digest.
    pub fn by_digest(self, key: &[u8]) -> Vec<Bytes> {
        static DIGEST: LazyLock<Bytes> = LazyLock::new(|| ScriptDigest::of(GUARD.as_bytes()).to_string().into());
        self.request("EVALSHA", DIGEST.clone(), key)
    }

    /// Returns the same request with the guard's text.
    pub fn with_text(self, key: &[u8]) -> Vec<Bytes> {
        self.request("EVAL", GUARD.into(), key)
    }

    fn request(self, command: &'static str, script: Bytes, key: &[u8]) -> Vec<Bytes> {
        let (added, ttl) = self.added.unwrap_or_default();
        let kind = if self.is_hash { "hash" } else { "string" };

        let mut words = Vec::with_capacity(USUAL_WORDS);
        words.extend([command.into(), script, "1".into(), Bytes::copy_from_slice(key), kind.into()]);
        words.extend([Bytes::copy_from_slice(added), ttl.as_millis().to_string().into()]);

        // To drop an entry that no shadow has is a write, which a read-only user may not make.
        let is_write = self.checked.is_some_and(|code| self.purpose != Purpose::Try && code.may_write());
        let dropped = if is_write { [&b"none"[..], b""] } else { self.dropped };
        words.extend(dropped.map(Bytes::copy_from_slice));
        words.push(Bytes::from_static(match self.purpose {
            Purpose::Try => b"try",
            Purpose::Take => b"take",
            Purpose::Renew => b"renew",
            Purpose::Keep => b"keep",
        }));

        for instruction in self.checked.iter().flat_map(|code| &code.instructions) {
            if let Instruction::Command(command) = instruction {
                words.push(command.len().to_string().into());
                words.extend_from_slice(command);
            }
        }
        words
    }
}

impl LockCode {
    /// Whether the code names a command that can take or prolong a lock.
    pub fn may_lock(&self) -> bool {
        self.command_names().any(|name| writes(name) && !deletes_only(name))
    }

    /// Whether the code names a command that can change a lock.
    pub fn may_write(&self) -> bool {
        self.command_names().any(|name| writes(name))
    }

    /// Whether the code names a command that can only end a lock.
    pub fn may_delete(&self) -> bool {
        self.command_names().any(|name| deletes_only(name))
    }

    /// Whether the code names a command on a hash.
    pub fn uses_hash(&self) -> bool {
        self.command_names().any(|name| known(name).is_some_and(is_hash_command))
    }

    /// Returns how the code takes a free lock, if it does. Unlike [`Self::may_lock`], this also sees a command whose name a script
    /// builds.
    pub fn take_of_free_lock(&self, now_ms: Option<u64>) -> Option<Take> {
        match self.evaluate(None, now_ms).ok()?.change {
            KeyChange::Take(_, Some(_)) => Some(Take::WithExpiry),
            KeyChange::Take(_, None) => Some(Take::WithoutExpiry),
            _ => None,
        }
    }

    /// Returns the replies for a client that does not hold the lock and cannot take it, unless the code would change another
    /// holder's value or release its lock.
    pub fn replies_when_excluded(&self, now_ms: Option<u64>) -> Option<Vec<Reply>> {
        let on_free = self.evaluate(None, now_ms).ok()?;
        let KeyChange::Take(value, _) = &on_free.change else { return Some(on_free.replies) };

        let held = HeldKey::by_value(hash_value::of_other_holder(value), WAITER_RETRY_MS.start().unsigned_abs());
        let refusal = self.evaluate(Some(&held), now_ms).ok()?;
        matches!(refusal.change, KeyChange::Nothing | KeyChange::Renew(_)).then_some(refusal.replies)
    }

    /// Returns the names of the commands, and the scripts' strings and arguments, any of which may name one.
    fn command_names(&self) -> impl Iterator<Item = &Bytes> {
        let commands = self.instructions.iter().flat_map(|instruction| match instruction {
            Instruction::Command(words) => words.get(..1).unwrap_or_default(),
            Instruction::Script(_, call) => &call.arguments,
            Instruction::UnknownScript => &[],
        });
        commands.chain(self.literals())
    }
}
