//! *Repair*: one [`RepairStep`] for a record of any kind.
//!
//! # Stored keys
//!
//! Repairs, grace periods and clock steps use keys that begin with `redlock-proxy:repair:`. A hash in a name is an XXH64 in 16 hex
//! digits. The hash of a lock's name has the seed 0, and is the seed of the other hashes. A token's *grant* is the first 14 of its 40
//! hex digits.
//!
//! | rest of the key | value | expires |
//! |---|---|---|
//! | `<hash of the grant>` | `<id> <marker>`: the guard that one repair holds. A rescue's ID is negative | 5 s after the repair's wait |
//! | `<hash of the owner>` | a copy of that guard, if the lock has an owner | with the guard |
//! | `<hash of the grant>` | `ended`: the tombstone of a released grant or of a stray | after the grant's records. After a slow `RUNLOCK`, in 2 × `node_timeout_ms`; in a grace period, after a quarantine and 5 s |
//! | `<hash of the token>` | `<id> <marker> <ms left>`: the guard of a stray's deletion | within 500 ms |
//! | `<epoch>` | the number of locks reclaimed in this grace period | with the grace period |
//! | `<epoch>:<hash of the token>` | `held` if that lock was reclaimed, or `ended` if it was released | with the grace period |
//! | `<epoch>:key:<hash of the name>` | the token that has reclaimed this key, or `shared` | with the grace period |
//! | `grace-needed` | `1`, while some proxy has no quorum without this member's grace period | after 5 s |
//! | `counters:<a source's epoch>` | this member's epoch: a partial copy has given it that source's fencing counters | after one quarantine |
//! | `clock-step` | how far a majority's clocks have stepped, in milliseconds, or 1000000000 for a step of over 2 s | after one quarantine |
//! | `clock-report` | `<from> <to> <other> <state>`: the step happened between these Unix times, in milliseconds. The state is `open` or `refuted`, and `<other>` is the gain that remains if the step is refuted | with the step |

use std::time::Duration;

use super::exchange::is_script_missing;
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script};
use crate::lock::{RepairStep, RepairVote, Resource, Token};
use crate::primary::link::control::{AcquireForm, Dialect};
use crate::primary::own_keys::{GUARD_PREFIX, MARKER_KEY, guard_hash};
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::{REPAIR, REPAIR_MANY, REPAIR_READ, REPAIR_READ_MANY};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::{Answer, write_bulk};

static GROUP: GroupScript = GroupScript::on_keys(&REPAIR_MANY, 4, 5);
static READ_GROUP: GroupScript = GroupScript::on_records(&REPAIR_READ_MANY, 2);

/// Writes the name of the guard key for `part` of a token.
pub(super) fn write_guard(resource: &Resource, part: &[u8], out: &mut Encoder<'_>) {
    write_bulk([out.prefix, GUARD_PREFIX, guard_hash(resource.as_bytes(), part).as_bytes()], out.output);
}

/// Writes a token and its kind.
pub(super) fn write_token(token: &Token, out: &mut Encoder<'_>) {
    out.bulk(token.as_bytes());
    out.bulk(match Token::value_in(token.as_bytes()) {
        Some(_) => b"adopted",
        None if token.is_shared() => b"shared",
        None => b"exclusive",
    });
}

/// The operation that runs one step of a repair.
#[derive(Debug)]
pub struct Repair {
    pub resource: Resource,
    pub token: Token,
    pub step: RepairStep,
    /// Distinguishes this claim from all others. That of a rescue is negative.
    pub id: i64,
    pub ticket: Ticket<RepairVote>,
}

impl Repair {
    fn encode_keys(&self, out: &mut Encoder<'_>) {
        out.key(&self.resource);
        if self.step != RepairStep::Read {
            let token = self.token.as_bytes();
            let owner = Token::owner_in(token).filter(|_| !self.token.is_shared());
            // A stray's guard has a name of its own, so that it replaces no tombstone.
            let is_for_stray = matches!(self.step, RepairStep::Condemn { .. } | RepairStep::Delete);
            let guarded = if is_for_stray { token } else { Token::grant_in(token) };
            write_guard(&self.resource, guarded, out);
            write_guard(&self.resource, owner.unwrap_or(guarded), out);
            write_bulk([out.prefix, MARKER_KEY], out.output);
        }
    }

    fn encode_arguments(&self, out: &mut Encoder<'_>) {
        let (step, millis) = match self.step {
            RepairStep::Read => return write_token(&self.token, out),
            RepairStep::Claim { guard_ms } => ("claim", guard_ms),
            RepairStep::Write { after_guard_ms } => ("write", after_guard_ms),
            RepairStep::Abandon => ("abandon", 0),
            RepairStep::Bar { life_ms } => ("bar", life_ms),
            RepairStep::Revoke => ("revoke", 0),
            RepairStep::Condemn { guard_ms } => ("condemn", guard_ms),
            RepairStep::Delete => ("delete", 0),
        };
        out.bulk(step.as_bytes());
        write_token(&self.token, out);
        out.bulk(itoa::Buffer::new().format(self.id).as_bytes());
        out.bulk(itoa::Buffer::new().format(millis).as_bytes());
    }
}

impl Exchange for Repair {
    fn scripts() -> Vec<&'static Script> {
        vec![&REPAIR_READ, &REPAIR]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        match self.step {
            RepairStep::Read => out.script(&REPAIR_READ, READ_GROUP.arguments),
            _ => out.multi_key_script(&REPAIR, GROUP.keys, GROUP.arguments),
        }
        self.encode_part(GroupPart::Key, out);
        self.encode_part(GroupPart::Arguments, out);
    }

    fn group_script(&self, dialect: Dialect) -> Option<&'static GroupScript> {
        match self.step {
            RepairStep::Read => Some(&READ_GROUP),
            // The other steps are rare.
            RepairStep::Claim { .. } | RepairStep::Write { .. } if dialect.acquire == AcquireForm::SetNxGet => {
                Some(&GROUP)
            }
            _ => None,
        }
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before | GroupPart::After => {}
            GroupPart::Key => self.encode_keys(out),
            GroupPart::Arguments => self.encode_arguments(out),
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn has_priority(&self) -> bool {
        // On a slow member, the reads would hold up the renewals that need its vote.
        !matches!(self.step, RepairStep::Read)
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        // A write that is sent again could follow the lock's release.
        if is_script_missing(&reply) && !matches!(self.step, RepairStep::Write { .. }) {
            return Completion::SendSource;
        }
        let mut vote = match reply {
            Answer::Integer(millis @ 0..) => Ok(RepairVote::Present(Duration::from_millis(millis.unsigned_abs()))),
            Answer::Integer(-1) => Ok(RepairVote::Vacant),
            Answer::Integer(-2) => Ok(RepairVote::VacantAfterLoss),
            Answer::Integer(-3) => Ok(RepairVote::Occupied),
            Answer::Integer(-4) => Ok(RepairVote::Related),
            Answer::Error(error) => Err(classify(&error)),
            _ => Err(unexpected()),
        };

        // A reclaimed lock may be on no quorum of sound members. Adopted locks are never reclaimed.
        if let Ok(RepairVote::Present(left)) = vote
            && Token::value_in(self.token.as_bytes()).is_none()
            && replies.discard_reason.take_if(|reason| matches!(reason, NoVoteReason::InGrace(..))).is_some()
        {
            vote = Ok(RepairVote::PresentInGrace(left));
        }
        replies.cast(&mut self.ticket, vote);
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
