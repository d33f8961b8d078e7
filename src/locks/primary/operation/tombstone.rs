//! *Tombstone*: reads the evidence of a release. Read-only, so cancellation needs no cleanup.

use super::repair::write_guard;
use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::{Resource, Token};
use crate::primary::link::control::Dialect;
use crate::primary::own_keys::TOMBSTONE;
use crate::primary::{NoVoteReason, Ticket, Vote};
use crate::protocol::Answer;

/// The operation that reads the tombstone of this token's grant.
#[derive(Debug)]
pub struct Tombstone {
    pub resource: Resource,
    pub token: Token,
    pub ticket: Ticket<TombstoneVote>,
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
        out.literal(b"*2\r\n$3\r\nGET\r\n");
        write_guard(&self.resource, Token::grant_in(self.token.as_bytes()), out);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let is_found = matches!(replies.next(), Answer::Bulk(value) if value == TOMBSTONE);
        replies.cast(&mut self.ticket, Ok(if is_found { TombstoneVote::Found } else { TombstoneVote::NotFound }));
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
