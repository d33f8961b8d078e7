//! The scripts for shared locks: one each to acquire, extend, release and inspect.
//!
//! The record is a sorted set under the lock's own key. Its members are the holders' tokens, scored by their expiry
//! time in milliseconds on this server's clock. Every script must keep the key's expiry equal to the latest holder's: a
//! key that expired sooner would admit an exclusive holder alongside a shared one, and a key that expired later would
//! block other clients on behalf of a holder that released it long ago.
//!
//! `math.floor` converts floating-point scores to integers, because Dragonfly's Lua 5.4 formats floats as `1.0`.
//!
//! The scripts use the server's clock because the proxies' clocks may differ by more than a TTL. A step of that clock
//! is treated as data loss.

use std::sync::LazyLock;

use super::{GroupScript, Script};
use crate::limits::HOLDER_BYTES;
use crate::lock::{AcquireVote, Holder, KEY_BLOCKER};
use crate::primary::NoVoteReason;
use crate::primary::members::OtherKind;
use crate::primary::reason::{classify, is_forbidden_in_script, is_wrong_type, unexpected};
use crate::protocol::Answer;

/// Lua fragment that sets `now` to the server's time in milliseconds.
macro_rules! now {
    () => {
        "local time = redis.call('time') \
         local now = time[1] * 1000 + math.floor(time[2] / 1000) "
    };
}

/// Lua fragment that makes a shared lock's sorted set expire together with the holder that expires last.
macro_rules! set_end {
    () => {
        "local last = redis.call('zrange', KEYS[1], -1, -1, 'withscores') \
         if last[2] then redis.call('pexpire', KEYS[1], math.floor(last[2] - now)) end "
    };
}

/// Lua fragment that defines `is_foreign`, which tells an application's sorted set from a shared lock.
macro_rules! is_foreign {
    () => {
        "local function is_foreign(key) \
         local first = redis.call('zrange', key, 0, 0)[1] \
         return first and not (#first >= 47 and first:sub(-47):find('^%x+%.shared$')) end "
    };
}
pub(super) const IS_FOREIGN: &str = is_foreign!();

/// Acquires a shared lock by adding the token to its sorted set of holders. KEYS: the record. ARGV: the token, the TTL.
/// Returns 1, or the record's value if the lock is held exclusively.
///
/// A token that is already a holder keeps its expiry, as with `SET … NX`.
pub(super) static TAKE: LazyLock<Script> = LazyLock::new(|| Script::new(&[BEFORE_TAKING, TAKING].concat()));

/// Acquires several shared locks in one call; the multi-key form of [`TAKE`]. It reads the clock once for all keys.
pub(super) static TAKE_MANY: LazyLock<GroupScript> = LazyLock::new(|| GroupScript::each(BEFORE_TAKING, TAKING, 2));

/// The Lua prelude for acquiring shared locks: reads the clock, and declares variables that cache the formatted expiry
/// time for the next key with the same TTL. Formatting a number is a tenth of the script's work.
const BEFORE_TAKING: &str = concat!(now!(), is_foreign!(), "local ttl, ends ");

const TAKING: &str = concat!(
    "local found = redis.pcall('get', KEYS[1]) \
     if type(found) == 'string' then return found end \
     if ttl ~= ARGV[2] then ttl, ends = ARGV[2], '' .. now + ARGV[2] end \
     if not found then \
     redis.call('zadd', KEYS[1], ends, ARGV[1]) \
     return redis.call('pexpire', KEYS[1], ttl) end \
     if is_foreign(KEYS[1]) then return {err = 'WRONGTYPE not a shared lock'} end \
     redis.call('zremrangebyscore', KEYS[1], '-inf', '(' .. now) \
     redis.call('zadd', KEYS[1], 'nx', ends, ARGV[1]) ",
    set_end!(),
    "return 1"
);

/// Extends one holder of a shared lock. KEYS: the record. ARGV: the token, the TTL. Returns 1 if the token holds the
/// lock, -1 if the key holds a blocker, otherwise 0.
///
/// Other holders may keep the key alive after this one has expired. An expired holder is not extended.
///
/// A server that is out of memory refuses `ZADD`, but Redis and Valkey allow it after a write that frees memory. So the
/// script first removes expired holders, even if there are none. Dragonfly refuses the `ZADD` regardless.
pub(super) static EXTEND: LazyLock<Script> = LazyLock::new(|| Script::new(&[now!(), &extending()].concat()));

/// The multi-key form of [`EXTEND`].
pub(super) static EXTEND_MANY: LazyLock<GroupScript> = LazyLock::new(|| GroupScript::each(now!(), &extending(), 2));

fn extending() -> String {
    format!(
        "local ends = redis.pcall('zscore', KEYS[1], ARGV[1]) \
         if type(ends) == 'table' then return redis.pcall('get', KEYS[1]) == '{KEY_BLOCKER}' and -1 or ends end \
         if not ends or ends - now < 0 then return 0 end \
         if ends - now < tonumber(ARGV[2]) then \
         redis.call('zremrangebyscore', KEYS[1], '-inf', '(' .. now) \
         redis.call('zadd', KEYS[1], now + ARGV[2], ARGV[1]) {} end return 1",
        set_end!()
    )
}

/// Removes one holder from a shared lock. KEYS: the record. ARGV: the token. Returns 1 if the token held the lock,
/// otherwise 0.
///
/// The key expires together with the holder that expires last. So a sole holder cannot have expired, and only the
/// release of the last-expiring holder changes the key's expiry.
pub(super) static RELEASE: LazyLock<Script> = LazyLock::new(|| Script::new(RELEASING));

/// Releases several shared locks in one call; the multi-key form of [`RELEASE`].
pub(super) static RELEASE_MANY: LazyLock<GroupScript> = LazyLock::new(|| GroupScript::each("", RELEASING, 1));

const RELEASING: &str = concat!(
    "local latest = redis.call('zrange', KEYS[1], '-2', '-1') \
     if #latest == 1 then return redis.call('zrem', KEYS[1], ARGV[1]) end ",
    now!(),
    "local ends = redis.call('zscore', KEYS[1], ARGV[1]) \
     if not ends then return 0 end \
     redis.call('zrem', KEYS[1], ARGV[1]) \
     if latest[2] == ARGV[1] then ",
    set_end!(),
    "end ",
    "if ends - now < 0 then return 0 end \
     return 1"
);

/// Lists the holders of a shared lock. KEYS: the record. ARGV: the maximum number of holders to list. Returns the
/// number of holders, followed by the token and remaining milliseconds of those that expire last.
pub(super) static NAME: LazyLock<Script> = LazyLock::new(|| {
    Script::new(concat!(
        now!(),
        is_foreign!(),
        "if is_foreign(KEYS[1]) then return {0} end \
         local answer = {redis.call('zcount', KEYS[1], now, '+inf')} \
         local found = redis.call('zrange', KEYS[1], -ARGV[1], -1, 'withscores') \
         for i = 1, #found, 2 do \
         if found[i + 1] - now >= 0 then \
         answer[#answer + 1] = found[i] \
         answer[#answer + 1] = math.floor(found[i + 1] - now) \
         end end \
         return answer"
    ))
});

/// Derives a primary's vote on acquiring a shared lock from its reply to the [`TAKE`] script.
pub(super) fn taken(answer: Answer) -> Result<AcquireVote, NoVoteReason> {
    let holder = match answer {
        Answer::Integer(1) => return Ok(AcquireVote::Granted),
        Answer::Bulk(value) if value.len() <= HOLDER_BYTES => Holder::Value(value),
        Answer::Bulk(_) | Answer::Oversized => Holder::Unknown,
        Answer::Error(error) if is_wrong_type(&error) => Holder::Shared,
        Answer::Error(error) => return Err(no_vote_reason(&error)),
        _ => return Err(unexpected()),
    };
    Ok(AcquireVote::Held(holder))
}

/// Converts an error from a shared-lock script to a reason for not voting. A permission error is reworded to name the
/// sorted-set commands that these scripts need.
pub(super) fn no_vote_reason(error: &[u8]) -> NoVoteReason {
    // Dragonfly passes the error of a `pcall` on without mentioning the script.
    if is_forbidden_in_script(error) || error.ends_with(b"has no ACL permissions") {
        // Redis does not report which command was denied.
        let rights = "'zadd', 'zcount', 'zrange', 'zrem', 'zremrangebyscore' or 'zscore'";
        return OtherKind::Forbidden.because(format!("NOPERM its user may not run {rights}, which shared locks need"));
    }
    classify(error)
}
