//! *Repair*: one [`RepairStep`] for a record of any kind.

use std::sync::LazyLock;
use std::time::Duration;

use xxhash_rust::xxh64::xxh64;

use super::exchange::is_script_missing;
use super::shared::IS_FOREIGN;
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script};
use crate::lock::{FORMAT, KEY_BLOCKER, RepairStep, RepairVote, Resource, Token};
use crate::primary::link::control::Dialect;
use crate::primary::membership::own_keys::{GUARD_PREFIX, MARKER_KEY};
use crate::primary::reason::{classify, unexpected};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::{Answer, write_bulk};

/// Lua that defines `read`, which returns a record's ttl, or the code of a [`RepairVote`].
static PRELUDE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{IS_FOREIGN}local VACANT, BLOCKED, OCCUPIED, RELATED, now = -1, -2, -3, -4
         local function read(key, token, kind)
           local time = kind == 'shared' and redis.call('time')
           now = time and time[1] * 1000 + math.floor(time[2] / 1000)
           local found = redis.pcall('get', key)
           if not found then return VACANT end
           if found == '{KEY_BLOCKER}' then return now and RELATED or BLOCKED end
           if now then
             local ends = redis.pcall('zscore', key, token)
             if type(ends) == 'table' or is_foreign(key) then return OCCUPIED end
             return ends and math.max(VACANT, math.floor(ends - now)) or VACANT
           end
           if type(found) == 'table' then return OCCUPIED end
           if kind == 'adopted' and found:sub(-26, -22) == '{FORMAT}' then
             if found:sub(-40, -27) ~= token:sub(-40, -27) then return OCCUPIED end
             if found:sub(-7) == 'FFFFFFF' then return BLOCKED end
           elseif found ~= token then
             return #token > 40 and found:sub(1, -41) == token:sub(1, -41) and RELATED or OCCUPIED
           end
           return math.max(0, redis.call('pttl', key))
         end "
    )
});

/// Most steps are reads. They have a script with one key, since Dragonfly blocks a thread for each key of a script.
const READ_ONE: &str = "return read(KEYS[1], ARGV[1], ARGV[2])";
static READ: LazyLock<Script> = LazyLock::new(|| Script::new(&[&PRELUDE, READ_ONE].concat()));
static READ_MANY: LazyLock<GroupScript> = LazyLock::new(|| GroupScript::each(&PRELUDE, READ_ONE, 2));

/// KEYS: the record, the guard, the owner's guard, the marker; on a cluster of one shard they precede the arguments
/// instead. ARGV: the step, the token, its kind, the repair's id, the step's time. Returns what `read` does.
///
/// The guard includes the marker, because a refill may also write the record, and changes the marker afterwards. The
/// owner's guard is a copy of it under a name that a take-over knows; without an owner, the two are one key. A
/// record that replaces a blocker keeps its expiry, on which the holder may rely. A shared lock replaces none, since
/// the blocker may stand for other readers.
static REPAIR: LazyLock<Script> = LazyLock::new(|| {
    Script::new(&format!(
        "{}local key, guard, owners_guard, marker = unpack(KEYS[1] and KEYS or ARGV)
         local step, token, kind, id, ms = unpack(ARGV, #ARGV - 4)
         local state = read(key, token, kind)
         local held = redis.call('get', guard) or ''
         if step == 'revoke' then redis.call('del', owners_guard) return state end
         if step == 'bar' then
           local left = held == '{TOMBSTONE}' and redis.call('pttl', guard) or 0
           if left < tonumber(ms) then redis.call('set', guard, '{TOMBSTONE}', 'px', ms) end
           return state
         end
         local is_vacant, claim = state == VACANT or state == BLOCKED, id .. ' ' .. (redis.call('get', marker) or '')
         if step == 'claim' then
           if not is_vacant or held ~= '' then return RELATED end
           redis.call('set', guard, claim, 'px', ms)
           if owners_guard ~= guard then redis.call('set', owners_guard, claim, 'px', ms) end
           return state
         end
         if held:sub(1, #id + 1) ~= id .. ' ' then return RELATED end
         local life = math.floor(redis.call('pttl', guard) + ms)
         local is_revoked = redis.call('get', owners_guard) ~= held
         redis.call('del', guard, is_revoked and guard or owners_guard)
         if step ~= 'write' or held ~= claim or is_revoked or not is_vacant or life < 1 then return RELATED end
         local longest = math.max(life, redis.call('pttl', key))
         if now then
           redis.call('zadd', key, now + life, token)
           redis.call('pexpire', key, longest)
         else
           redis.call('set', key, token, 'px', longest)
         end
         return state",
        *PRELUDE
    ))
});

/// The value of a guard key that marks its token as released.
pub(super) const TOMBSTONE: &str = "ended";

/// Writes the name of the guard key for `part` of a token. A collision only makes two repairs take turns.
pub(super) fn write_guard(resource: &Resource, part: &[u8], out: &mut Encoder<'_>) {
    let hash = format!("{:016x}", xxh64(part, xxh64(resource.as_bytes(), 0)));
    write_bulk([out.prefix, GUARD_PREFIX, hash.as_bytes()], out.output);
}

/// The operation that runs one step of a repair.
#[derive(Debug)]
pub struct Repair {
    pub resource: Resource,
    pub token: Token,
    pub step: RepairStep,
    /// Distinguishes this claim from all others.
    pub id: u64,
    pub ticket: Ticket<RepairVote>,
}

impl Exchange for Repair {
    fn scripts() -> Vec<&'static Script> {
        vec![&READ, &REPAIR]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        let token = self.token.as_bytes();
        let (step, millis) = match self.step {
            RepairStep::Read => {
                out.script(&READ, 2);
                self.encode_part(GroupPart::Key, out);
                return self.encode_part(GroupPart::Arguments, out);
            }
            RepairStep::Claim { guard_ms } => ("claim", guard_ms),
            RepairStep::Write { after_guard_ms } => ("write", after_guard_ms),
            RepairStep::Abandon => ("abandon", 0),
            RepairStep::Bar { life_ms } => ("bar", life_ms),
            RepairStep::Revoke => ("revoke", 0),
        };
        let owner = Token::owner_in(token).filter(|_| !self.token.is_shared());
        out.multi_key_script(&REPAIR, 4, 5);
        out.key(&self.resource);
        write_guard(&self.resource, Token::grant_in(token), out);
        write_guard(&self.resource, owner.unwrap_or(Token::grant_in(token)), out);
        write_bulk([out.prefix, MARKER_KEY], out.output);
        out.bulk(step.as_bytes());
        self.encode_part(GroupPart::Arguments, out);
        out.integer(self.id);
        out.bulk(itoa::Buffer::new().format(millis).as_bytes());
    }

    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        (self.step == RepairStep::Read).then(|| &*READ_MANY)
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before => {}
            GroupPart::Key => out.key(&self.resource),
            GroupPart::Arguments => {
                out.bulk(self.token.as_bytes());
                out.bulk(match Token::value_in(self.token.as_bytes()) {
                    Some(_) => b"adopted",
                    None if self.token.is_shared() => b"shared",
                    None => b"exclusive",
                });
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
        // A write that is sent again could follow the lock's release.
        if is_script_missing(&reply) && !matches!(self.step, RepairStep::Write { .. }) {
            return Completion::SendSource;
        }
        let vote = match reply {
            Answer::Integer(millis @ 0..) => Ok(RepairVote::Present(Duration::from_millis(millis.unsigned_abs()))),
            Answer::Integer(-1) => Ok(RepairVote::Vacant),
            Answer::Integer(-2) => Ok(RepairVote::VacantAfterLoss),
            Answer::Integer(-3) => Ok(RepairVote::Occupied),
            Answer::Integer(-4) => Ok(RepairVote::Related),
            Answer::Error(error) => Err(classify(&error)),
            _ => Err(unexpected()),
        };
        replies.cast(&mut self.ticket, vote);
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
