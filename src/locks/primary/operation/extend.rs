//! *Extend*: extends a record's TTL if it holds the token. Never shortens the TTL.
//!
//! An extend that is cancelled after it was sent may still take effect. That is harmless, since the token holds the
//! lock anyway.

use super::exchange::{changed_of, is_script_missing};
use super::permit::Step;
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script, shared};
use crate::lock::{ExtendVote, Resource, Token, Ttl};
use crate::primary::link::control::{AcquireForm, Dialect};
use crate::primary::scripts::{EXTEND, EXTEND_MANY, SHARED_EXTEND};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

static GROUP: GroupScript = GroupScript::on_records(&EXTEND_MANY, 2);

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
        vec![&EXTEND, &SHARED_EXTEND]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        if self.resource.is_permit() {
            return Step::EXTEND.encode(&self.resource, out, |out| out.keys_and_arguments(self));
        }
        out.script(if self.token.is_shared() { &SHARED_EXTEND } else { &EXTEND }, 2);
        out.keys_and_arguments(self);
    }

    fn group_script(&self, dialect: Dialect) -> Option<&'static GroupScript> {
        if self.token.is_shared() {
            return Some(&shared::EXTEND_GROUP);
        }
        // `SET … NX GET` and `PEXPIRE … GT` both came with Redis 7.0.
        (dialect.acquire == AcquireForm::SetNxGet && !self.resource.is_permit()).then_some(&GROUP)
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before | GroupPart::After => {}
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
            Answer::Integer(-2) => Err(NoVoteReason::Other("has another kind of holder under the lock's name".into())),
            _ => changed_of(&self.token, &reply, ExtendVote::Extended, ExtendVote::Lacking),
        };
        replies.cast_for(self.ttl, &mut self.ticket, vote, |vote| *vote == ExtendVote::Extended);
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
