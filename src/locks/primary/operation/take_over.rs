//! *Take over*: replaces the record left by a previous attempt of the same owner with this attempt's token.
//!
//! A take-over that is cancelled after it was sent may still replace the record. It is never withdrawn, because another
//! grant to the same owner may depend on the record by then. The record expires with its TTL instead.
//!
//! The script replaces only the exact value that the attempt found, and keeps the later expiry. After `NOSCRIPT`, it is
//! resent only while the attempt is active. Later, it would destroy the owner's previous lock without granting a new
//! one.

use std::sync::Arc;

use super::exchange::{changed, is_script_missing};
use super::permit::Step;
use super::{Cancelled, Completion, CounterRaise, Encoder, Exchange, Replies, Script};
use crate::lock::{Resource, TakeOverVote, Token, Ttl};
use crate::primary::link::control::Dialect;
use crate::primary::scripts::TAKE_OVER;
use crate::primary::{NoVoteReason, Ticket};

/// The operation with which a request with `TAKEOVER` takes over its owner's lock on one primary. If the key's value is still
/// `found`, it is replaced with `token`, and the TTL becomes the maximum of the remaining TTL and `ttl`.
#[derive(Debug)]
pub struct TakeOver {
    pub resource: Resource,
    pub found: Arc<[u8]>,
    pub token: Token,
    pub ttl: Ttl,
    /// The request to raise the lock's fencing counter after its token has been replaced; `None` if the client did not
    /// ask for a fencing token.
    pub raise: Option<Box<CounterRaise>>,
    pub ticket: Ticket<TakeOverVote>,
}

/// Writes the call that replaces the first of `records` with the second.
pub(super) fn encode(resource: &Resource, records: [&[u8]; 2], ttl_ms: u64, out: &mut Encoder<'_>) {
    let body = |out: &mut Encoder<'_>| {
        out.key(resource);
        for record in records {
            out.bulk(record);
        }
        out.integer(ttl_ms);
    };

    if resource.is_permit() {
        return Step::TAKE_OVER.encode(resource, out, body);
    }
    out.script(&TAKE_OVER, 3);
    body(out);
}

impl Exchange for TakeOver {
    fn scripts() -> Vec<&'static Script> {
        vec![&TAKE_OVER]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        encode(&self.resource, [&self.found, self.token.as_bytes()], self.ttl.as_millis(), out);
        if let Some(raise) = &self.raise {
            raise.encode(&self.resource, out);
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1 + self.raise.as_deref().map_or(0, CounterRaise::reply_count)
    }

    fn has_priority(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            if self.ticket.may_repeat() {
                // The raise is resent with it.
                return Completion::SendSource;
            }
            // The script did not run. A retry would take the lock from the owner's previous token for an attempt that
            // has ended.
            self.cancel(Cancelled::Unsent, NoVoteReason::NotConnected);
            return Completion::Done;
        }
        if let Some(raise) = &mut self.raise {
            raise.complete(&self.token, &mut replies);
        }
        let vote = changed(&reply, TakeOverVote::TakenOver, TakeOverVote::Changed);
        replies.cast_for(self.ttl, &mut self.ticket, vote, |vote| *vote == TakeOverVote::TakenOver);
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        if let Some(raise) = &mut self.raise {
            raise.ticket.cancel(cancelled, reason.clone());
        }
        self.ticket.cancel(cancelled, reason)
    }
}
