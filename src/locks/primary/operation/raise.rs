//! *Raise*: raises a lock's fencing counter, and never lowers it. It is sent right after an acquire or take-over, or on
//! its own if the lock was already granted and a larger number is needed.
//!
//! Raising a counter needlessly is harmless, so cancellation needs no cleanup.

use std::time::Duration;

use super::exchange::is_script_missing;
use super::{Cancelled, Completion, Encoder, Exchange, GroupScript, Replies, Script};
use crate::lock::{CounterBefore, FenceNumber, RaiseVote, RecordCheck, Resource, Token};
use crate::primary::link::control::Dialect;
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::{RAISE, RAISE_MANY};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::{Answer, parse_integer};

static GROUP: GroupScript = GroupScript::on_counters(&RAISE_MANY, 2);
static READING_GROUP: GroupScript = GroupScript { commands_after: 1, ..GroupScript::on_counters(&RAISE_MANY, 2) };

/// A request to raise a fencing counter. Operations store it boxed, because most have none.
#[derive(Debug)]
pub struct CounterRaise {
    pub number: FenceNumber,
    /// How long the fencing counter is kept after it was last raised.
    pub retention: Duration,
    /// Whether to `GET` the lock's key after raising the fencing counter. If the key no longer holds this attempt's
    /// token, for example because it expired, this primary does not count towards confirming the fencing number.
    pub reads_record: bool,
    pub ticket: Ticket<RaiseVote>,
}

impl CounterRaise {
    pub(super) fn encode(&self, resource: &Resource, out: &mut Encoder<'_>) {
        out.script(&RAISE, 2);
        out.fence_key(resource);
        self.encode_arguments(out);
        self.encode_read(resource, out);
    }

    pub(super) fn group_script(&self) -> &'static GroupScript {
        if self.reads_record { &READING_GROUP } else { &GROUP }
    }

    pub(super) fn encode_read(&self, resource: &Resource, out: &mut Encoder<'_>) {
        if self.reads_record {
            out.get(resource);
        }
    }

    pub(super) fn encode_arguments(&self, out: &mut Encoder<'_>) {
        out.integer(self.number.value());
        // `fence_retention_ms`, an integer.
        out.integer(u64::try_from(self.retention.as_millis()).unwrap_or(u64::MAX));
    }

    pub(super) fn reply_count(&self) -> usize {
        1 + usize::from(self.reads_record)
    }

    /// Casts this primary's vote on a fencing number, from the replies to the script that raises the fencing counter
    /// and to the `GET` after it. The `GET` shows whether the lock's key still holds this attempt's `token`.
    pub(super) fn complete(&mut self, token: &Token, replies: &mut Replies<'_>) {
        let reply = replies.next();
        self.complete_with(&reply, token, replies);
    }

    fn complete_with(&mut self, reply: &Answer, token: &Token, replies: &mut Replies<'_>) {
        let holds_token =
            !self.reads_record || matches!(replies.next(), Answer::Bulk(value) if value == token.as_bytes());
        let record = if holds_token { RecordCheck::Kept } else { RecordCheck::Lost };
        replies.cast(&mut self.ticket, read(reply).map(|before| RaiseVote::Raised(before, record)));
    }
}

/// Parses a fencing counter's value from a reply: `None` if the counter did not exist. A reply that is neither null nor
/// a valid number is an error.
pub(super) fn read(reply: &Answer) -> Result<CounterBefore, NoVoteReason> {
    match reply {
        Answer::Null => Ok(None),
        Answer::Bulk(digits) => {
            let number = parse_integer(digits).and_then(|number| u64::try_from(number).ok());
            let no_number = || NoVoteReason::Other("a fencing counter that is no number below 2^53".into());
            number.and_then(FenceNumber::new).map(Some).ok_or_else(no_number)
        }
        // Includes `NOSCRIPT` for a raise that follows another request. The source is then sent with the next number.
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}

/// Raises the fencing counter of a lock that was already granted to `token`.
#[derive(Debug)]
pub struct Raise {
    pub resource: Resource,
    pub token: Token,
    pub raise: Box<CounterRaise>,
}

impl Exchange for Raise {
    fn scripts() -> Vec<&'static Script> {
        vec![&RAISE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        self.raise.encode(&self.resource, out);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        self.raise.reply_count()
    }

    fn has_priority(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        self.raise.complete_with(&reply, &self.token, &mut replies);
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.raise.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.raise.ticket.cancel(cancelled, reason)
    }
}
