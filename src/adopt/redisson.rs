//! What the proxy knows about Redisson: the names that accompany a lock, the lock types that cannot be adopted, and the
//! watchdog's scripts. Its other scripts are evaluated like any lock code.
//!
//! | refused at its first call | use instead |
//! |---|---|
//! | `RFencedLock` | `RLOCK … FENCE` |
//! | `RReadWriteLock` | `RLOCK … SHARED` |
//! | fair locks | `getLock`, or `RLOCK … WAIT` |
//! | `getMultiLock(group, values)` | `getMultiLock` over one `getLock` for each value |
//! | semaphores | `RLOCK … PERMITS` |

use bytes::Bytes;
use redlock_resp::{CommandError, NextWord, Words};

use crate::scripts::ScriptDigest;
use crate::{LockCode, shown};

const LATCH: &[u8] = b"redisson_unlock_latch:";

/// A lock type that cannot be adopted. It is recognized by a key of its call, or by fragments that are all in its script.
struct Unsupported {
    name: &'static str,
    remedy: &'static str,
    key_prefixes: &'static [&'static str],
    fragments: &'static [&'static str],
}

const UNSUPPORTED: [Unsupported; 6] = [
    Unsupported {
        name: "RFencedLock",
        remedy: "use RLOCK with FENCE instead of RFencedLock, or getLock if the token is not needed",
        key_prefixes: &["redisson_lock_token:"],
        fragments: &[],
    },
    Unsupported {
        name: "fair lock",
        remedy: "use getLock instead of getFairLock, or RLOCK with WAIT",
        key_prefixes: &["redisson_lock_queue:", "redisson_lock_timeout:"],
        fragments: &[],
    },
    Unsupported {
        name: "RReadWriteLock",
        remedy: "use RLOCK with SHARED instead of RReadWriteLock, or getLock for readers too",
        key_prefixes: &["redisson_rwlock:"],
        fragments: &["'hget', KEYS[1], 'mode')"],
    },
    Unsupported {
        name: "getMultiLock(group, values)",
        remedy: "use getMultiLock over one getLock for each value instead of getMultiLock(group, values)",
        key_prefixes: &[],
        fragments: &["'hget', KEYS[1]", ":expire_time'"],
    },
    Unsupported {
        name: "semaphore",
        remedy: "use RLOCK with PERMITS instead of RSemaphore and RPermitExpirableSemaphore",
        key_prefixes: &["redisson_sc:"],
        fragments: &["redis.call('decrby', KEYS[1], ARGV[1])"],
    },
    Unsupported {
        name: "RCountDownLatch",
        remedy: "an RCountDownLatch is not a lock, so leave its name out of `adopt`",
        key_prefixes: &["redisson_countdownlatch__channel__"],
        fragments: &[],
    },
];

impl Unsupported {
    fn owns(&self, key: &[u8]) -> bool {
        self.key_prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    fn is_in(&self, script: &str) -> bool {
        !self.fragments.is_empty() && self.fragments.iter().all(|fragment| script.contains(fragment))
    }
}

/// Returns whether Redisson derives `key` from a lock's name, as its channel for example. Such a key is not a lock, even
/// if a pattern matches it.
pub(super) fn is_auxiliary(key: &[u8]) -> bool {
    key.starts_with(b"redisson_")
        && (is_latch(key) || key.starts_with(b"redisson_lock__channel:") || UNSUPPORTED.iter().any(|it| it.owns(key)))
        || key.ends_with(b":rwlock_timeout")
}

pub(super) fn is_latch(key: &[u8]) -> bool {
    key.starts_with(LATCH)
}

/// Returns the names of the lock that the latch `key` may belong to. Redisson puts braces around a name that has none.
pub(super) fn locks_of_latch(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let name = key.strip_prefix(LATCH).and_then(|rest| rest.rsplitn(2, |byte| *byte == b':').nth(1));
    let bare = name.and_then(|name| name.strip_prefix(b"{")?.strip_suffix(b"}"));
    name.filter(|name| name.contains(&b'{')).into_iter().chain(bare)
}

/// Refuses a call on the adopted key `lock` if it belongs to a lock type that cannot be adopted. Evaluating it would not
/// do: the first call of some types succeeds, and only the release or the fencing token would then be wrong.
pub(super) fn check_type(lock: &[u8], script: &[u8], keys: &[Bytes]) -> Result<(), CommandError> {
    let script = str::from_utf8(script).unwrap_or_default();
    match UNSUPPORTED.iter().find(|it| keys.iter().any(|key| it.owns(key)) || it.is_in(script)) {
        Some(&Unsupported { name, remedy, .. }) => Err(CommandError::AdoptedType { name, key: shown(lock), remedy }),
        None => Ok(()),
    }
}

/// One of the two scripts with which Redisson's watchdog renews locks. The arguments are the ttl and a field for each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Watchdog {
    /// Before Redisson 3.44: one lock, and the reply is 1 or 0.
    Single,
    /// Up to a hundred locks, whether adopted or not, and the reply is a list.
    Batch,
}

impl Watchdog {
    /// The length of the `Batch` script's text, which saves computing the digest of other relayed scripts.
    const BATCH_BYTES: usize = 220;

    /// Renews the lock `KEYS[1]` as both scripts do.
    pub(super) const RENEW_ONE: &str =
        "return redis.call('hexists', KEYS[1], ARGV[2]) == 1 and redis.call('pexpire', KEYS[1], ARGV[1]) or 0";

    /// Renews the locks of a batch that are on the upstream.
    pub(super) const RENEW_ALL: &str = "local renewed = {} for i, key in ipairs(KEYS) do \
         renewed[i] = redis.pcall('hexists', key, ARGV[i + 1]) == 1 and redis.call('pexpire', key, ARGV[1]) or 0 end \
         return renewed";

    /// Recognizes the script of a request from its first two words.
    pub(super) fn of(command: &[u8], script: &[u8]) -> Option<Self> {
        let digest = match command {
            _ if command.eq_ignore_ascii_case(b"evalsha") => ScriptDigest::parse(script)?,
            _ if command.eq_ignore_ascii_case(b"eval") && script.len() <= Self::BATCH_BYTES => ScriptDigest::of(script),
            _ => return None,
        };
        let is = |digits: &[u8]| ScriptDigest::parse(digits) == Some(digest);
        if is(b"6a3d31570dc6f4b0bd32bcdc8e75667747c6f635") {
            Some(Self::Batch)
        } else {
            is(b"8e19a1ddbdee9138df9f32a480c57addab4353d1").then_some(Self::Single)
        }
    }

    /// Returns whether the `EVAL` or `EVALSHA` at the start of `request` calls the `Batch` script, or `None` if too
    /// little of it has arrived.
    pub fn is_batch(command: &[u8], request: &[u8]) -> Option<bool> {
        let mut words = Words::of(request);
        words.next(0);
        match words.next(Self::BATCH_BYTES) {
            NextWord::Word(script) if command == b"eval" && script.len() != Self::BATCH_BYTES => Some(false),
            NextWord::Word(script) => Some(Self::of(command, &script) == Some(Self::Batch)),
            NextWord::Long | NextWord::End => Some(false),
            NextWord::Incomplete => None,
        }
    }
}

/// A call of a watchdog script, split by where its locks are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewals {
    pub watchdog: Watchdog,
    /// The renewal of each adopted lock.
    pub adopted: Vec<LockCode>,
    /// The request that renews the other locks on the upstream and returns a list of 1 and 0. `None` if there are none.
    pub relayed: Option<Vec<Bytes>>,
    /// For each key of the call, in order, whether it is adopted.
    pub is_adopted: Vec<bool>,
}
