//! Decides how a request on pending keys reaches the upstream before the switch.
//!
//! Only code on one lock fits into [the guard](crate::pending). Everything else is relayed unchanged.

use std::collections::BTreeSet;

use bytes::Bytes;
use redlock_resp::CommandError;

use crate::one_key::OneKey;
use crate::{Adopt, HeldKey, Instruction, LockCode, ScriptDigest, ScriptTexts};

/// What a request on pending keys is.
pub enum Passage {
    /// Lock code that runs inside the guard.
    Guarded(LockCode),
    /// Lock code that takes no lock, and that the guard would change: a read, `WATCH`, or a deletion of several locks.
    Unguarded(Vec<LockCode>),
    /// A call of a script whose text the proxy has not seen.
    Unseen(ScriptDigest),
    /// Adoption answers it with this error.
    Refused(CommandError),
}

impl Passage {
    pub fn codes(&self) -> &[LockCode] {
        match self {
            Self::Guarded(code) => std::slice::from_ref(code),
            Self::Unguarded(codes) => codes,
            Self::Unseen(_) | Self::Refused(_) => &[],
        }
    }
}

impl Adopt {
    /// Classifies a request from a client of this `database`.
    pub fn passage(&self, request: &[Bytes], longest_key: usize, texts: &ScriptTexts, database: u32) -> Passage {
        let code = match self.read_all(request, longest_key, texts).map(<[LockCode; 1]>::try_from) {
            Ok(Ok([code])) => code,
            Ok(Err(several)) => return Passage::Unguarded(several),
            Err(error) => return Passage::Refused(error),
        };
        if let Err(error) = self.check_guardable(&code, database) {
            return Passage::Refused(error);
        }

        let is_guarded = match code.instructions.first() {
            Some(Instruction::Command(_)) => !code.is_read_only(),
            Some(Instruction::Script(..)) => true,
            Some(Instruction::UnknownScript) => match request.get(1).and_then(|digits| ScriptDigest::parse(digits)) {
                Some(digest) => return Passage::Unseen(digest),
                None => true,
            },
            None => false,
        };
        if is_guarded { Passage::Guarded(code) } else { Passage::Unguarded(vec![code]) }
    }

    /// Fails if a script on a pending lock could take a lock that the guard does not check: a second one, or one outside the
    /// client's `database`.
    pub fn check_guardable(&self, code: &LockCode, database: u32) -> Result<(), CommandError> {
        let lock = code.resource.as_bytes();
        let [Instruction::Script(_, call)] = &code.instructions[..] else { return Ok(()) };
        if !self.is_pending(lock) {
            return Ok(());
        }

        if call.keys.iter().any(|key| key != lock && self.matches(key)) {
            code.run(&mut OneKey::new(lock, None, Some(0)))?;
        }

        if code.selected_databases().iter().any(|number| *number != i64::from(database)) {
            let reason = "it selects another database than its connection's, where a pending lock cannot be found";
            return Err(call.digest.refused(lock, reason.to_owned()));
        }
        Ok(())
    }
}

impl LockCode {
    /// Returns the digest of the script, if the code is one.
    pub fn digest(&self) -> Option<ScriptDigest> {
        let [Instruction::Script(_, call)] = &self.instructions[..] else { return None };
        Some(call.digest)
    }

    /// Returns states that lead through the usual branches: first the lock is free, then another's, and then held by one of the arguments.
    pub fn trial_states(&self) -> impl Iterator<Item = Option<HeldKey>> {
        let holders = [&b"\0another holder"[..]].into_iter().chain(self.arguments());
        [None].into_iter().chain(holders.map(|value| Some(HeldKey::by_value(Bytes::copy_from_slice(value), 0))))
    }

    /// Returns the databases that the code selects in those states.
    pub(crate) fn selected_databases(&self) -> BTreeSet<i64> {
        if !self.literals().any(|name| name.eq_ignore_ascii_case(b"select")) {
            return BTreeSet::new();
        }

        let selected = self.trial_states().flat_map(|held| {
            let mut key = OneKey::new(self.resource.as_bytes(), held.as_ref(), Some(0));
            let _ = self.run(&mut key);
            key.selected
        });
        selected.collect()
    }
}
