//! *Revise*: one [`Revision`] of the record of an adopted lock.
//!
//! A revision that is given up after it was sent may still be applied. That is safe at any time: it is conditional on
//! the grant and its ballots.

use std::sync::LazyLock;

use super::exchange::{changed, is_script_missing};
use super::take_over::TAKE_OVER;
use super::{Cancelled, Completion, Encoder, Exchange, Replies, Script};
use crate::lock::{FORMAT, GRANT_DIGITS, Resource, Revision, STATE_DIGITS, TakeOverVote};
use crate::primary::link::control::Dialect;
use crate::primary::{NoVoteReason, Ticket};

/// Returns a Lua fragment that exits the script with 0 unless the value at `KEYS[1]` has the same grant id as
/// `ARGV[1]`.
fn require_same_grant() -> String {
    let grant = format!("-{}, -{}", GRANT_DIGITS + STATE_DIGITS, STATE_DIGITS + 1);
    format!(
        "local found, record = redis.call('get', KEYS[1]), ARGV[1] \
         if not found or found:sub({grant}) ~= record:sub({grant}) then return 0 end"
    )
}

/// The Paxos accept step for an adopted lock: stores the proposed record, unless a higher ballot was promised.
///
/// KEYS: the lock's key. ARGV: the proposed record, the ttl, and an optional flag. With the flag, the script only
/// extends the ttl, and only if the stored record already has the proposed version. Returns 1 if it was applied,
/// otherwise 0.
///
/// As in [`TAKE_OVER`], the expiry is set before the value, so that a server that is out of memory still allows the
/// `SET`.
static ACCEPT: LazyLock<Script> = LazyLock::new(|| {
    Script::new(&format!(
        "{} \
         local ballots = found:sub(-{STATE_DIGITS}, -22) == '{FORMAT}' and found:sub(-21) or string.rep('0', 21) \
         local is_same_version, left = ballots:sub(1, 7) == record:sub(-21, -15), ARGV[2] \
         if ARGV[3] then if not is_same_version then return 0 end record = found \
         elseif tonumber(ballots:sub(-7), 16) > tonumber(record:sub(-7), 16) then return 0 end \
         if is_same_version then left = math.max(redis.call('pttl', KEYS[1]), tonumber(left)) end \
         redis.call('pexpire', KEYS[1], left) \
         redis.call('set', KEYS[1], record, 'px', left) \
         return 1",
        require_same_grant()
    ))
});

/// Deletes an adopted lock if the stored record is from the same acquisition as the given one, whatever Paxos ballots
/// it holds. KEYS: the record. ARGV: any record of that acquisition. Returns 1 if it was deleted, otherwise 0.
pub(super) static DELETE_GRANT: LazyLock<Script> =
    LazyLock::new(|| Script::new(&format!("{} return redis.call('del', KEYS[1])", require_same_grant())));

/// The operation that conditionally rewrites the record of an adopted lock: a compare-and-set, a Paxos accept, or an
/// extension of its ttl.
#[derive(Debug)]
pub struct Revise {
    pub resource: Resource,
    /// The conditional write to apply to the lock's record. Boxed, to keep every queued operation small.
    pub revision: Box<Revision>,
    pub ticket: Ticket<TakeOverVote>,
}

impl Exchange for Revise {
    fn scripts() -> Vec<&'static Script> {
        vec![&ACCEPT]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        match &*self.revision {
            Revision::Replace { found, record } => {
                out.script(&TAKE_OVER, 3);
                out.key(&self.resource);
                out.bulk(found.as_bytes());
                out.bulk(record.as_bytes());
                // The script keeps the longer of the two expiries.
                out.integer(1);
            }
            Revision::Accept { record, ttl } | Revision::Prolong { record, ttl } => {
                let prolongs = matches!(*self.revision, Revision::Prolong { .. });
                out.script(&ACCEPT, 2 + u64::from(prolongs));
                out.key(&self.resource);
                out.bulk(record.as_bytes());
                out.integer(ttl.as_millis());
                if prolongs {
                    out.bulk(b"prolong");
                }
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
        replies.cast(&mut self.ticket, changed(&reply, TakeOverVote::TakenOver, TakeOverVote::Changed));
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
