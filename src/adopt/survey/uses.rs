//! What clients do with a key after `SET … NX`, which tells a lock from a session, a counter or a cached value.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use redlock_resp::{Head, NextWord, Words};

const SLOTS: usize = 4_096;
/// A shorter value is unlikely to be a holder's token.
const TOKEN_BYTES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    /// A change that depends on the holder.
    Guarded,
    Delete,
    Read,
    Overwrite,
    /// A command that no lock library sends, and that adoption refuses.
    Data,
}

impl Use {
    const ALL: [Self; 5] = [Self::Guarded, Self::Delete, Self::Read, Self::Overwrite, Self::Data];

    pub(super) fn of(head: &Head) -> Option<Self> {
        Some(match (head.word(0), head.words) {
            (b"get" | b"mget", _) => Self::Read,
            (b"set" | b"setex" | b"psetex", _) => Self::Overwrite,
            (b"del" | b"unlink", _) => Self::Delete,
            (b"delex", 4) | (b"delifeq", _) => Self::Guarded,
            (b"mset" | b"incr" | b"incrby" | b"incrbyfloat" | b"decr" | b"decrby" | b"append" | b"persist", _) => {
                Self::Data
            }
            _ => return None,
        })
    }
}

/// Whether the rest of a `SET`, from its value on, spares another holder.
pub(super) fn spares_holder(mut rest: Words<'_>) -> bool {
    rest.next(0);
    loop {
        match rest.next(4) {
            NextWord::Word(word) if [&b"nx"[..], b"ifeq"].iter().any(|it| word.eq_ignore_ascii_case(it)) => {
                return true;
            }
            NextWord::Word(_) | NextWord::Long => {}
            NextWord::Incomplete | NextWord::End => return false,
        }
    }
}

/// A direct-mapped set of the keys that were recently taken, with each use that has not been seen since. Relayed commands on
/// other keys only read it.
pub(super) struct Awaited {
    is_used: AtomicBool,
    slots: Box<[AtomicU32]>,
}

impl Default for Awaited {
    fn default() -> Self {
        Self { is_used: AtomicBool::new(false), slots: (0..SLOTS).map(|_| AtomicU32::new(0)).collect() }
    }
}

impl Awaited {
    pub(super) fn is_empty(&self) -> bool {
        !self.is_used.load(Ordering::Relaxed)
    }

    pub(super) fn insert(&self, key: &[u8]) {
        self.is_used.store(true, Ordering::Relaxed);
        for used in Use::ALL {
            let (slot, hash) = self.slot(key, used);
            slot.store(hash, Ordering::Relaxed);
        }
    }

    pub(super) fn remove(&self, key: &[u8], used: Use) -> bool {
        let (slot, hash) = self.slot(key, used);
        slot.load(Ordering::Relaxed) == hash && slot.swap(0, Ordering::Relaxed) == hash
    }

    /// Notes that `code`, a command's name or a script's digest, has got `value` for `key`. Returns whether other code recently
    /// has too, as when a lock is taken and then released with one token.
    pub(super) fn shares_token(&self, key: &[u8], code: &[u8], value: &[u8]) -> bool {
        // Ttls, limits and timestamps recur without naming a holder.
        let is_number = value.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.');
        if value.len() < TOKEN_BYTES || is_number {
            return false;
        }

        let is_known = |parts: &[&[u8]]| {
            let (slot, hash) = self.slot(&parts.concat(), Use::Guarded);
            slot.swap(hash, Ordering::Relaxed) == hash
        };
        let by_any = is_known(&[key, value]);
        let by_same = is_known(&[key, value, code]);
        by_any && !by_same
    }

    fn slot(&self, key: &[u8], used: Use) -> (&AtomicU32, u32) {
        let fnv = key.iter().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
        let hash = fnv.wrapping_add(used as u32);
        (&self.slots[hash as usize % SLOTS], hash)
    }
}
