//! What is done with the record of a shared lock: one script each to take, extend and release it, and one to read it.
//!
//! The record is a sorted set under the lock's own key: each holder's token, and when its lock ends by this server's clock, in
//! milliseconds. The key ends with the last of them. That has to be made so by every script: a key that ended sooner would let an
//! exclusive holder in beside a shared one, and one that ended later would keep everybody out in the name of a holder that has
//! released it long ago.
//!
//! `math.floor` makes integers where scores come as floating-point numbers: Dragonfly has Lua 5.4, which writes those as `1.0`.
//!
//! The server's clock, since the proxies' may be apart by more than a ttl; a step of it counts as a loss of memory.

use std::sync::LazyLock;

use super::{GroupScript, Script};
use crate::limits::HOLDER_BYTES;
use crate::lock::{AcquireVote, Holder};
use crate::primary::NoVoteReason;
use crate::primary::reason::{classify, is_forbidden_in_script, is_wrong_type, unexpected};
use crate::protocol::Answer;

/// The time by the server's clock.
macro_rules! now {
    () => {
        "local time = redis.call('time') \
         local now = time[1] * 1000 + math.floor(time[2] / 1000) "
    };
}

/// Lets the key end with the last of its holders.
macro_rules! set_end {
    () => {
        "local last = redis.call('zrange', KEYS[1], -1, -1, 'withscores') \
         if last[2] then redis.call('pexpire', KEYS[1], math.floor(last[2] - now)) end "
    };
}

/// KEYS: the record. ARGV: the token, the ttl. Answers 1, or the value of an exclusive holder's record.
///
/// A holder that is there already keeps what it has, as with `SET … NX`.
pub(super) static TAKE: LazyLock<Script> = LazyLock::new(|| Script::new(&[BEFORE_TAKING, TAKING].concat()));

/// [`TAKE`] for many, at one time.
pub(super) static TAKE_MANY: LazyLock<GroupScript> = LazyLock::new(|| GroupScript::each(BEFORE_TAKING, TAKING, 2));

/// The end of a ttl is kept as text for the next with the same ttl: writing a number is a tenth of the script's work.
const BEFORE_TAKING: &str = concat!(now!(), "local ttl, ends ");

const TAKING: &str = concat!(
    "local found = redis.pcall('get', KEYS[1]) \
     if type(found) == 'string' then return found end \
     if ttl ~= ARGV[2] then ttl, ends = ARGV[2], '' .. now + ARGV[2] end \
     if not found then \
     redis.call('zadd', KEYS[1], ends, ARGV[1]) \
     return redis.call('pexpire', KEYS[1], ttl) end \
     redis.call('zremrangebyscore', KEYS[1], '-inf', '(' .. now) \
     redis.call('zadd', KEYS[1], 'nx', ends, ARGV[1]) ",
    set_end!(),
    "return 1"
);

/// KEYS: the record. ARGV: the token, the ttl. Answers 1 or 0.
///
/// The key may outlive a holder, for others: who has ended is not extended.
///
/// A server that is out of memory runs no `ZADD`, but Redis and Valkey do behind a write that frees some: so those that have
/// ended are removed first, also where there are none. Dragonfly refuses it all the same.
pub(super) static EXTEND: LazyLock<Script> = LazyLock::new(|| {
    Script::new(concat!(
        now!(),
        "local ends = redis.call('zscore', KEYS[1], ARGV[1]) \
         if not ends or ends - now < 0 then return 0 end \
         if ends - now < tonumber(ARGV[2]) then \
         redis.call('zremrangebyscore', KEYS[1], '-inf', '(' .. now) \
         redis.call('zadd', KEYS[1], now + ARGV[2], ARGV[1]) ",
        set_end!(),
        "end return 1"
    ))
});

/// KEYS: the record. ARGV: the token. Answers 1 or 0.
///
/// The key ends with its last holder: so one that is alone there has not ended, and only the last one's release moves that end.
pub(super) static RELEASE: LazyLock<Script> = LazyLock::new(|| Script::new(RELEASING));

/// [`RELEASE`] for many.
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

/// KEYS: the record. ARGV: how many to name. Answers how many hold it, then token and remaining milliseconds of those that
/// hold it longest.
pub(super) static NAME: LazyLock<Script> = LazyLock::new(|| {
    Script::new(concat!(
        now!(),
        "local answer = {redis.call('zcount', KEYS[1], now, '+inf')} \
         local found = redis.call('zrange', KEYS[1], -ARGV[1], -1, 'withscores') \
         for i = 1, #found, 2 do \
         if found[i + 1] - now >= 0 then \
         answer[#answer + 1] = found[i] \
         answer[#answer + 1] = math.floor(found[i + 1] - now) \
         end end \
         return answer"
    ))
});

/// The vote in the answer to [`TAKE`].
pub(super) fn taken(answer: Answer) -> Result<AcquireVote, NoVoteReason> {
    let holder = match answer {
        Answer::Integer(1) => return Ok(AcquireVote::Granted),
        Answer::Bulk(value) if value.len() <= HOLDER_BYTES => Holder::Value(value),
        Answer::Bulk(_) | Answer::Oversized => Holder::Unknown,
        Answer::Error(error) if is_wrong_type(&error) => Holder::Shared,
        Answer::Error(error) => return Err(why_not(&error)),
        _ => return Err(unexpected()),
    };
    Ok(AcquireVote::Held(holder))
}

/// What is wrong with a primary that gives this error.
pub(super) fn why_not(error: &[u8]) -> NoVoteReason {
    if is_forbidden_in_script(error) {
        // Redis does not say which.
        let rights = "'zadd', 'zcount', 'zrange', 'zrem', 'zremrangebyscore' or 'zscore'";
        return NoVoteReason::Other(format!("NOPERM its user may not run {rights}, which shared locks need").into());
    }
    classify(error)
}
