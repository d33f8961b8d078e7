//! *Revise*: one [`Revision`] of the record of an adopted lock.
//!
//! A revision that is given up after it was sent may still be applied. That is safe at any time: it is conditional on
//! the grant and its ballots.

use super::exchange::{changed, is_script_missing};
use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script};
use crate::lock::{Resource, Revision, TakeOverVote};
use crate::primary::link::control::Dialect;
use crate::primary::scripts::{ACCEPT, TAKE_OVER, TAKE_OVER_MANY};
use crate::primary::{NoVoteReason, Ticket};

static REPLACE_GROUP: GroupScript = GroupScript::on_records(&TAKE_OVER_MANY, 3);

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
        match *self.revision {
            Revision::Replace { .. } => out.script(&TAKE_OVER, 3),
            Revision::Accept { .. } => out.script(&ACCEPT, 2),
            Revision::Prolong { .. } => out.script(&ACCEPT, 3),
        }
        out.keys_and_arguments(self);
    }

    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        matches!(*self.revision, Revision::Replace { .. }).then_some(&REPLACE_GROUP)
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match (part, &*self.revision) {
            (GroupPart::Before | GroupPart::After, _) => {}
            (GroupPart::Key, _) => out.key(&self.resource),
            (GroupPart::Arguments, Revision::Replace { found, record }) => {
                out.bulk(found.as_bytes());
                out.bulk(record.as_bytes());
                // The script keeps the longer of the two expiries.
                out.integer(1);
            }
            (
                GroupPart::Arguments,
                revision @ (Revision::Accept { record, ttl } | Revision::Prolong { record, ttl }),
            ) => {
                out.bulk(record.as_bytes());
                out.integer(ttl.as_millis());
                if matches!(revision, Revision::Prolong { .. }) {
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
