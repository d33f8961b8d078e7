//! A lock script's writes to other keys, which may only wake waiters.
//!
//! Those keys are on the upstream, which cannot take part in the decision about the lock. The writes are therefore
//! collected while the script is evaluated, and sent once the lock has changed. They may be late or lost, which costs
//! a waiter only time. A script that saves data is refused.
//!
//! A script may `PUBLISH`. If it leaves the lock free, it may also push a *signal* to a list: `1`, or a string literal
//! of the script. It must delete that list or trim it to one element, and may give it an expiry.
//!
//! These writes are sent before the client's next command, and are not retried. A script is rejected if it uses their
//! replies, reads another key, writes a second adopted key, or writes after `SELECT`.

use bytes::Bytes;
use redlock_resp::glob::PatternSet;

use crate::glob_matches;
use crate::one_key::deletes;

/// A lock script's write to another key, or a `PUBLISH`, as a command name and arguments. It is sent to the upstream
/// server after the script's change to the lock has been applied.
pub type DeferredWrite = Vec<Bytes>;

/// The commands, besides `DEL` and `UNLINK`, that are recognized as writes to other keys. Each has one key, its first
/// argument.
const DEFERRABLE: &str = "set setex psetex setnx incr incrby decr decrby expire pexpire expireat pexpireat persist \
                          lpush rpush lpushx rpushx lpop rpop ltrim lrem sadd srem zadd zincrby zrem zremrangebyscore \
                          hset hsetnx hmset hincrby hdel xadd xtrim";

/// Where a `redis.call` of a script on a lock key is executed: against the lock, later on the upstream server, or not
/// at all.
pub(super) enum CommandTarget {
    /// The script's command is run against the script's lock key. It fails there unless it is one of the commands that
    /// locks support.
    Lock,
    /// The command writes other keys, so `write` is sent to the upstream after the script has run. `deletes_lock` is
    /// true for a `DEL` or `UNLINK` that also named the lock; the lock's key has been removed from `write`.
    Upstream { write: DeferredWrite, deletes_lock: bool },
    /// The command is refused, because it would write this adopted key, which is not the script's lock.
    OtherLock(Bytes),
}

impl CommandTarget {
    /// Decides where the command `words`, called by a script on the key `lock`, runs. `patterns` are those of `adopt`.
    pub(super) fn of(words: &[Bytes], lock: &[u8], patterns: &PatternSet) -> Self {
        let keys = match words {
            [name, keys @ ..] if deletes(name) => keys,
            [name, key, ..] if key != lock && is_deferrable(name) => std::slice::from_ref(key),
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

/// Returns whether `writes` do nothing but wake waiters: they publish, or leave one signal in a list.
///
/// The script must also clear or trim that list. Otherwise it could be a queue, and the signal a job.
pub(super) fn only_wake(writes: &[DeferredWrite], is_signal: impl Fn(&Bytes) -> bool) -> bool {
    let signalled = |write: &DeferredWrite| match &write[..] {
        [_, list, element] if is_one_of(write, &["lpush", "rpush"]) && is_signal(element) => Some(list.clone()),
        _ => None,
    };
    let is_cut = |list: &Bytes| writes.iter().any(|write| cuts(write, list));
    let lists: Vec<Bytes> = writes.iter().filter_map(signalled).filter(is_cut).collect();

    writes.iter().all(|write| match &write[..] {
        [name, keys @ ..] if deletes(name) => keys.iter().all(|key| lists.contains(key)),
        [_, key, ..] if lists.contains(key) && !is_one_of(write, &["publish"]) => {
            let sets_expiry = is_one_of(write, &["expire", "pexpire", "expireat", "pexpireat"]);
            sets_expiry || cuts(write, key) || signalled(write).is_some()
        }
        _ => is_one_of(write, &["publish"]),
    })
}

/// Whether `write` leaves at most one element in `list`.
fn cuts(write: &[Bytes], list: &Bytes) -> bool {
    match write {
        [name, keys @ ..] if deletes(name) => keys.contains(list),
        [_, key, start, stop] => is_one_of(write, &["ltrim"]) && key == list && start == stop,
        _ => false,
    }
}

fn is_one_of(write: &[Bytes], names: &[&str]) -> bool {
    write.first().is_some_and(|command| names.iter().any(|name| command.eq_ignore_ascii_case(name.as_bytes())))
}

/// Returns whether `name` is one of `DEFERRABLE`.
pub(super) fn is_deferrable(name: &[u8]) -> bool {
    DEFERRABLE.split(' ').any(|deferrable| deferrable.as_bytes().eq_ignore_ascii_case(name))
}
