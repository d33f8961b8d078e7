//! *Negotiate*: a compare-and-set of a member's Paxos state for the next membership change. It returns the previous
//! value, so that a proposer that lost the race learns the current state.

use std::sync::Arc;

use bytes::Bytes;

use super::exchange::is_script_missing;
use super::{Cancelled, Completion, Encoder, Exchange, Replies, Script};
use crate::lock::Resource;
use crate::primary::link::control::Dialect;
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::NEGOTIATE;
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// A member's reply to a compare-and-set of its Paxos state: the previous value (empty if it had none), or `Unknown` if
/// there was no usable reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaxosStateVote {
    Found(Bytes),
    Unknown,
}

/// The operation that updates a member's Paxos state for the next membership change: stores `kept` if the current value
/// equals `found`.
#[derive(Debug)]
pub struct Negotiate {
    pub resource: Resource,
    pub found: Arc<[u8]>,
    pub kept: Bytes,
    pub ticket: Ticket<PaxosStateVote>,
}

impl Exchange for Negotiate {
    fn scripts() -> Vec<&'static Script> {
        vec![&NEGOTIATE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.script(&NEGOTIATE, 2);
        out.key(&self.resource);
        out.bulk(&self.found);
        out.bulk(&self.kept);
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
            // Copied out of the read buffer.
            Answer::Bulk(found) => Ok(PaxosStateVote::Found(Bytes::copy_from_slice(&found))),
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
