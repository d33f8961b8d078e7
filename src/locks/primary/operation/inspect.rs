//! *Inspect*: `GET key` and `PTTL key`. Read-only, so cancellation needs no cleanup.

use std::time::Duration;

use super::{Cancelled, Completion, Encoder, Exchange, GroupPart, Replies};
use crate::limits::HOLDER_BYTES;
use crate::lock::{Holder, InspectVote, Resource};
use crate::primary::link::control::Dialect;
use crate::primary::reason::{classify, is_wrong_type, unexpected};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// The operation that reads a lock's holder and remaining TTL from one primary.
#[derive(Debug)]
pub struct Inspect {
    pub resource: Resource,
    pub ticket: Ticket<InspectVote>,
}

impl Exchange for Inspect {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.get(&self.resource);
        out.pttl(&self.resource);
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match part {
            GroupPart::Before => out.get(&self.resource),
            GroupPart::Key | GroupPart::Arguments => {}
            GroupPart::After => out.pttl(&self.resource),
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        2
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let get = replies.next();
        let pttl = replies.next();
        replies.cast(&mut self.ticket, read(get, &pttl));
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}

fn read(get: Answer, pttl: &Answer) -> Result<InspectVote, NoVoteReason> {
    let holder = match get {
        Answer::Null => return Ok(InspectVote::Free),
        Answer::Bulk(value) if value.len() <= HOLDER_BYTES => Holder::Value(value),
        Answer::Bulk(_) | Answer::Oversized => Holder::Unknown,
        Answer::Error(error) if is_wrong_type(&error) => Holder::Shared,
        Answer::Error(error) => return Err(classify(&error)),
        _ => return Err(unexpected()),
    };
    // If `PTTL` finds no key, the record disappeared between the two commands.
    Ok(remaining(pttl).map_or(InspectVote::Free, |left| InspectVote::Held(holder, left)))
}

/// Parses the reply to `PTTL`. Returns `None` if the record is gone, and `Some(None)` if it has no expiry or the TTL is
/// unknown.
#[expect(clippy::option_option, reason = "a record that is gone is not one that never ends")]
pub(super) fn remaining(pttl: &Answer) -> Option<Option<Duration>> {
    match pttl {
        Answer::Integer(millis @ 0..) => Some(Some(Duration::from_millis(millis.unsigned_abs()))),
        Answer::Integer(-2) => None,
        _ => Some(None),
    }
}
