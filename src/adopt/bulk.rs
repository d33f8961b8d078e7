//! Commands on several keys, of which only some may be locks. `KEYS` and `SCAN` list the shadows, and applications pass
//! what they list to these commands.

use std::collections::HashSet;

use bytes::Bytes;
use redlock_resp::CommandError;

use crate::limits::BULK_LOCKS;
use crate::one_key::deletes;
use crate::{Adopt, LockCode, ScriptTexts};

/// A `DEL`, `UNLINK`, `EXISTS` or `MGET`, split into one command for each lock, and one for the other keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bulk {
    pub adopted: Vec<LockCode>,
    pub relayed: Option<Vec<Bytes>>,
    /// For `MGET`, whether each key is a lock. The other commands' replies are added up.
    pub is_adopted: Option<Vec<bool>>,
}

impl Adopt {
    /// Returns `None` unless the request is such a command, and names several keys.
    pub fn read_bulk(
        &self,
        request: &[Bytes],
        longest_key: usize,
        texts: &ScriptTexts,
    ) -> Option<Result<Bulk, CommandError>> {
        let (command, keys) = request.split_first().filter(|(_, keys)| keys.len() > 1)?;
        let is_list = command.eq_ignore_ascii_case(b"mget");
        if !is_list && !deletes(command) && !command.eq_ignore_ascii_case(b"exists") {
            return None;
        }

        let (mut locks, others): (Vec<_>, Vec<_>) = keys.iter().partition(|key| self.matches(key));
        if deletes(command) {
            let mut seen = HashSet::new();
            locks.retain(|key| seen.insert(*key));
        }
        if locks.len() > BULK_LOCKS {
            return Some(Err(CommandError::AdoptedKeys(BULK_LOCKS)));
        }

        let single = if is_list { "get".into() } else { command.clone() };
        let read = |key: &Bytes| self.read(&[single.clone(), key.clone()], longest_key, texts);
        let relayed = || [command].iter().chain(&others).map(|word| Bytes::copy_from_slice(word)).collect();
        Some(locks.into_iter().map(read).collect::<Result<_, _>>().map(|adopted| Bulk {
            adopted,
            relayed: (!others.is_empty()).then(relayed),
            is_adopted: is_list.then(|| keys.iter().map(|key| self.matches(key)).collect()),
        }))
    }
}
