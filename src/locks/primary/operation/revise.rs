//! *Revise*: one [`Revision`] of the record of an adopted lock.
//!
//! A revision that is given up after it was sent may still be applied. That is safe at any time: it is conditional on
//! the grant and its ballots.

use super::exchange::{changed, is_script_missing};
use super::{Cancelled, Completion, Encoder, Exchange, Replies, Script};
use crate::lock::{Resource, Revision, TakeOverVote};
use crate::primary::link::control::Dialect;
use crate::primary::scripts::{ACCEPT, TAKE_OVER};
use crate::primary::{NoVoteReason, Ticket};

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
