//! *Extend*: extends a record's TTL if it holds the token. Never shortens the TTL.
//!
//! An extend that is cancelled after it was sent may still take effect. That is harmless, since the token holds the
//! lock anyway.

use std::sync::LazyLock;

use super::exchange::{changed_of, is_script_missing};
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script, shared};
use crate::lock::{ExtendVote, KEY_BLOCKER, Resource, Token, Ttl};
use crate::primary::link::control::{AcquireForm, Dialect};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// The Lua script that extends a lock if its key holds the given token. KEYS: the lock's key. ARGV: the token, the TTL.
/// Returns 1 if the key holds the token, -1 if it holds a blocker, otherwise 0.
///
/// It never shortens the TTL, and compares with `PTTL` instead of using `PEXPIRE … GT`, which servers before Redis 7.0
/// lack. The script is atomic either way.
pub(super) static EXTEND: LazyLock<Script> = LazyLock::new(|| {
    Script::new(&format!(
        "local found = redis.call('get', KEYS[1]) \
         if found ~= ARGV[1] then return found == '{KEY_BLOCKER}' and -1 or 0 end \
         local left = redis.call('pttl', KEYS[1]) \
         if left >= 0 and left < tonumber(ARGV[2]) then redis.call('pexpire', KEYS[1], ARGV[2]) end \
         return 1"
    ))
});

/// The multi-key form of [`EXTEND`]. A server without `PEXPIRE … GT` rejects the call before its first write.
static EXTEND_MANY: LazyLock<GroupScript> = LazyLock::new(|| {
    let body = format!(
        "local call, KEYS, ARGV = redis.call, KEYS, ARGV \
         local answers = call('mget', unpack(KEYS)) \
         for i = 1, #KEYS do \
         if answers[i] == ARGV[2 * i - 1] then call('pexpire', KEYS[i], ARGV[2 * i], 'gt') answers[i] = 1 \
         else answers[i] = answers[i] == '{KEY_BLOCKER}' and -1 or 0 end end \
         return answers"
    );
    GroupScript::new(&body, 2)
});

/// The operation that extends a lock on one primary: if the lock's key holds the token, sets its TTL to the maximum of
/// the remaining TTL and `ttl`.
#[derive(Debug)]
pub struct Extend {
    pub resource: Resource,
    pub token: Token,
    pub ttl: Ttl,
    pub ticket: Ticket<ExtendVote>,
}

impl Exchange for Extend {
    fn scripts() -> Vec<&'static Script> {
        vec![&EXTEND, &shared::EXTEND]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.script(if self.token.is_shared() { &shared::EXTEND } else { &EXTEND }, 2);
        self.encode_part(GroupPart::Key, out);
        self.encode_part(GroupPart::Arguments, out);
    }

    fn group_script(&self, dialect: Dialect) -> Option<&'static GroupScript> {
        if self.token.is_shared() {
            return Some(&shared::EXTEND_MANY);
        }
        // `SET … NX GET` and `PEXPIRE … GT` both came with Redis 7.0.
        (dialect.acquire == AcquireForm::SetNxGet).then(|| &*EXTEND_MANY)
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before => {}
            GroupPart::Key => out.key(&self.resource),
            GroupPart::Arguments => {
                out.bulk(self.token.as_bytes());
                out.integer(self.ttl.as_millis());
            }
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn has_priority(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        let vote = match reply {
            Answer::Integer(-1) => Ok(ExtendVote::LackingInQuarantine),
            _ => changed_of(&self.token, &reply, ExtendVote::Extended, ExtendVote::Lacking),
        };
        replies.cast(&mut self.ticket, vote);
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
