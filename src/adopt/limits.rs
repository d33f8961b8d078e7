//! The limits on lock code.

use std::ops::RangeInclusive;

pub use redlock_resp::limits::*;

/// Maximum size of a relayed Lua script, in bytes, that is analyzed to report that it implements a lock, when no keys
/// are adopted.
pub const LOCK_SCRIPT_BYTES: usize = 2_048;
/// Maximum size, in bytes, of a client's Lua script that the proxy caches and interprets itself when it acts on adopted
/// locks.
pub const SCRIPT_BYTES: usize = 16 * 1024;
/// Maximum nesting depth of the blocks, expressions, calls and replies of a script on an adopted lock.
pub const SCRIPT_DEPTH: usize = 64;
/// Maximum number of evaluation steps that the proxy's Lua interpreter spends on one script. The scripts of lock
/// libraries take about a hundred.
pub const SCRIPT_STEPS: usize = 10_000;
/// The proxy's Lua interpreter charges one extra step against a script's step limit for every this many bytes of
/// strings that it processes.
pub const SCRIPT_STEP_BYTES: usize = 64;
/// Maximum number of local names in scope, as in Lua. It bounds the cost of a name lookup, which is a linear search.
pub const SCRIPT_LOCALS: usize = 200;
/// Maximum number of scripts cached for EVALSHA. Applies separately to loaded scripts and to those seen in EVAL.
pub const SCRIPTS_CACHED: usize = 1_024;

/// How many scripts a cache may have beyond [`SCRIPTS_CACHED`], before it evicts the excess at once.
pub const SCRIPTS_EVICTED: usize = 32;

/// Maximum number of writes to ordinary keys that a lock script, which the proxy interprets itself, may queue for the
/// upstream to execute afterwards. The limit applies per script, and per connection together with the proxy's own
/// requests in flight. Further writes are dropped and counted.
pub const DEFERRED_WRITES: usize = 128;

/// The range of the ttl that a waiter for a hash lock is told. The lower bound keeps it from spinning while the records
/// outlive the lock.
pub const WAITER_RETRY_MS: RangeInclusive<i64> = 20..=1_000;

/// Maximum number of patterns by which relayed locks are listed.
pub const SURVEYED_PATTERNS: usize = 512;
/// Maximum number of databases that are listed for each.
pub const SURVEYED_DATABASES: usize = 16;
/// Maximum number of scripts without a known text that are remembered for each.
pub const SURVEYED_SCRIPTS: usize = 8;
/// Maximum number of locks in one `DEL`, `UNLINK`, `EXISTS` or `MGET`.
pub const BULK_LOCKS: usize = 1_024;
/// Maximum number of lock scripts that a proxy passes to the others when it shuts down.
pub const HANDED_OVER_SCRIPTS: usize = 64;
