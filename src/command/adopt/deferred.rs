//! A lock script's writes to other keys, such as a list that wakes waiters.
//!
//! Those keys are on the upstream, which cannot take part in the decision about the lock. The writes are therefore collected while
//! the script is evaluated, and sent once the lock has changed. The script cannot have their replies.

use bytes::Bytes;

use super::glob_matches;
use super::one_key::deletes;

/// A command with its arguments, to be sent to the upstream after the lock has changed.
pub type DeferredWrite = Vec<Bytes>;

/// The commands that can be deferred, besides `DEL` and `UNLINK`. Each has one key, its first argument, and never blocks.
const DEFERRABLE: &str = "set setex psetex setnx incr incrby decr decrby expire pexpire expireat pexpireat persist \
                          lpush rpush lpushx rpushx lpop rpop ltrim lrem sadd srem zadd zincrby zrem zremrangebyscore \
                          hset hsetnx hmset hincrby hdel xadd xtrim";

/// Where a script's command runs.
pub(super) enum CommandTarget {
    /// On the lock, which refuses it if it is not a lock command.
    Lock,
    /// On the upstream. `deletes_lock`: it is a `DEL` that named the lock as well, which has been taken out of it.
    Upstream { write: DeferredWrite, deletes_lock: bool },
    /// Nowhere: it would write this other adopted key on the upstream.
    OtherLock(Bytes),
}

impl CommandTarget {
    /// Routes a command of a script that runs on `lock`, where keys that match `patterns` are adopted.
    pub(super) fn of(words: &[Bytes], lock: &[u8], patterns: &[Bytes]) -> Self {
        let keys = match words {
            [name, keys @ ..] if deletes(name) => keys,
            [name, key, ..] if is_deferrable(name) => std::slice::from_ref(key),
            _ => return Self::Lock,
        };
        let others = || keys.iter().filter(|key| *key != lock);
        if let Some(key) = others().find(|key| glob_matches(patterns, key)) {
            return Self::OtherLock(key.clone());
        }
        match others().count() {
            0 => Self::Lock,
            count if count == keys.len() => Self::Upstream { write: words.to_vec(), deletes_lock: false },
            _ => Self::Upstream { write: words.iter().take(1).chain(others()).cloned().collect(), deletes_lock: true },
        }
    }
}

/// Whether this command writes one key, and can be deferred.
pub(super) fn is_deferrable(name: &[u8]) -> bool {
    DEFERRABLE.split(' ').any(|deferrable| deferrable.as_bytes().eq_ignore_ascii_case(name))
}
