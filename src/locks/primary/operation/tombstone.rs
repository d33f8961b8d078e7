//! *Tombstone*: reads or deletes the evidence of a release. Neither needs a retry, since a tombstone expires.

use super::repair::write_guard;
use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::{Resource, Token};
use crate::primary::link::control::Dialect;
use crate::primary::own_keys::TOMBSTONE;
use crate::primary::{NoVoteReason, Ticket, Vote};
use crate::protocol::Answer;

/// An operation on the tombstone of this token's grant.
#[derive(Debug)]
pub struct Tombstone {
    pub resource: Resource,
    pub token: Token,
    pub step: TombstoneStep,
}

#[derive(Debug)]
pub enum TombstoneStep {
    Read(Ticket<TombstoneVote>),
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TombstoneVote {
    Found,
    NotFound,
}

impl Vote for TombstoneVote {
    const SILENT: Self = Self::NotFound;
    const UNSENT: Self = Self::NotFound;

    fn counts_late(&self) -> bool {
        true
    }
}

impl Exchange for Tombstone {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.literal(match self.step {
            TombstoneStep::Read(_) => b"*2\r\n$3\r\nGET\r\n",
            TombstoneStep::Delete => b"*2\r\n$3\r\nDEL\r\n",
        });
        write_guard(&self.resource, Token::grant_in(self.token.as_bytes()), out);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let is_found = matches!(replies.next(), Answer::Bulk(value) if value == TOMBSTONE);
        if let TombstoneStep::Read(ticket) = &mut self.step {
            replies.cast(ticket, Ok(if is_found { TombstoneVote::Found } else { TombstoneVote::NotFound }));
        }
        Completion::Done
    }

    fn is_awaited(&self) -> bool {
        matches!(self.step, TombstoneStep::Read(_))
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        match &mut self.step {
            TombstoneStep::Read(ticket) => ticket.cancel(cancelled, reason),
            TombstoneStep::Delete => false,
        }
    }
}
