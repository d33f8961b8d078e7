//! What would fail after the switch of a pending pattern, judged by the lock code that has run on the upstream.

use std::collections::BTreeSet;

use bytes::Bytes;
use redlock_core::lock::Owner;
use redlock_resp::{CommandError, parse_integer};

use crate::limits::COMPARED_NAMES;
use crate::{HeldKey, Instruction, KeyChange, LockCode, shown};

/// The findings for one pattern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refusals {
    longest_ttl_ms: u64,
    causes: BTreeSet<&'static str>,
    /// The smallest hashes of the locks' names, each with its database. As in a bottom-k sketch, all proxies keep the same
    /// part of the names.
    names: BTreeSet<(u64, u32)>,
}

impl Refusals {
    pub fn note_error(&mut self, error: &CommandError) {
        match error {
            // The limit may yet be raised, so the longest ttl decides.
            CommandError::AdoptedTtl { .. } => false,
            CommandError::AdoptedNoExpiry(_) => self.causes.insert("expiry"),
            _ => self.causes.insert("code"),
        };
    }

    pub fn note_ttl(&mut self, ttl_ms: u64) {
        self.longest_ttl_ms = self.longest_ttl_ms.max(ttl_ms);
    }

    pub fn note_name(&mut self, name: &[u8], database: u32) {
        let digest = sha1_smol::Sha1::from(name).digest().bytes();
        self.note_hash(u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default()), database);
    }

    /// Notes one of the [names](Self::names), which may be another proxy's.
    pub fn note_hash(&mut self, hash: u64, database: u32) {
        if self.names.range((hash, 0)..=(hash, u32::MAX)).any(|(_, other)| *other != database) {
            self.note_two_databases();
        }
        self.names.insert((hash, database));
        if self.names.len() > COMPARED_NAMES {
            self.names.pop_last();
        }
    }

    pub fn note_save_after_release(&mut self) {
        self.causes.insert("writes");
    }

    pub fn note_two_databases(&mut self) {
        self.causes.insert("databases");
    }

    pub fn names(&self) -> impl Iterator<Item = (u64, u32)> {
        self.names.iter().copied()
    }

    /// Returns the causes as `adopt switch --accept` names them, if a ttl may be up to `largest_ms`.
    pub fn causes(&self, largest_ms: u64) -> impl Iterator<Item = &'static str> {
        self.causes.iter().copied().chain((self.longest_ttl_ms > largest_ms).then_some("ttl"))
    }
}

/// What lock code would do if it were adopted.
#[derive(Debug, Clone, Copy)]
pub struct DryRun {
    /// The ttl that it sets.
    pub ttl_ms: Option<u64>,
    pub saves_after_release: bool,
}

impl LockCode {
    /// Evaluates the code as if it were adopted, on the `state` that pending.lua has found.
    pub fn dry_run(&self, state: &[u8], now_ms: Option<u64>) -> Result<DryRun, CommandError> {
        let mut parts = state.splitn(2, |byte| *byte == b' ');
        // After SETNX, the key has no expiry yet.
        let left_ms = parts.next().and_then(parse_integer).map(i64::unsigned_abs);
        let held =
            left_ms.zip(parts.next()).map(|(left_ms, it)| HeldKey::by_value(Bytes::copy_from_slice(it), left_ms));
        let evaluated = self.evaluate(held.as_ref(), now_ms)?;

        // Adoption answers this with null instead.
        let is_set_xx = self.name == "set" && self.arguments().any(|word| word.eq_ignore_ascii_case(b"xx"));
        if evaluated.replaces_holder && self.protects_holder && !is_set_xx {
            return Err(CommandError::AdoptedHolder(shown(self.resource.as_bytes())));
        }

        let saves_after_release = evaluated.saves_after_release();
        let ttl_ms = match evaluated.change {
            KeyChange::Take(value, ttl_ms) | KeyChange::Overwrite(value, ttl_ms) => {
                Owner::of_value(&value).map(|_| ttl_ms)?
            }
            KeyChange::Renew(ttl_ms) => Some(ttl_ms),
            KeyChange::Nothing | KeyChange::Release | KeyChange::Touch => None,
        };
        Ok(DryRun { ttl_ms, saves_after_release })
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
