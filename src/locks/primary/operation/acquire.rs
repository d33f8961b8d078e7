//! *Acquire*: `SET key token NX PX ttl`, which also reads the current holder if the key exists. For a shared lock, a
//! script adds the token to the holders instead, and for a permit, one that also stores its entry.
//!
//! If requested, a raise of the fencing counter and a `PTTL` query follow immediately. An acquire that is cancelled
//! before it is sent has no effect. One that is cancelled later may still set the record, so the attempt's release
//! follows on the same connection.

use std::time::Duration;

use super::exchange::is_script_missing;
use super::inspect::remaining;
use super::permit::Step;
use super::{Cancelled, Completion, CounterRaise, Encoder, Exchange, GroupPart, GroupScript, Replies, Script, shared};
use crate::limits::HOLDER_BYTES;
use crate::lock::{AcquireVote, Holder, Resource, Token, Ttl};
use crate::primary::link::control::{AcquireForm, Dialect};
use crate::primary::reason::{classify, is_wrong_type, unexpected};
use crate::primary::scripts::{PERMIT, SHARED_TAKE};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// The operation that acquires a lock on one primary: sets the lock's key if it is absent, and otherwise returns the
/// current holder.
#[derive(Debug)]
pub struct Acquire {
    pub resource: Resource,
    pub token: Token,
    pub ttl: Ttl,
    /// The request to raise the lock's fencing counter after the `SET`; `None` if the client did not ask for a fencing
    /// token.
    pub raise: Option<Box<CounterRaise>>,
    /// Whether the acquire also reads the key's remaining TTL, which tells a waiter when the current holder's lock
    /// expires.
    pub wants_ttl: bool,
    pub ticket: Ticket<AcquireVote>,
}

impl Acquire {
    fn is_script(&self) -> bool {
        self.token.is_shared() || self.resource.is_permit()
    }

    fn encode_set(&self, out: &mut Encoder<'_>) {
        let form = out.dialect.acquire;
        out.literal(match form {
            AcquireForm::SetNxGet => b"*7\r\n$3\r\nSET\r\n",
            AcquireForm::SetNxThenGet => b"*6\r\n$3\r\nSET\r\n",
        });
        out.key(&self.resource);
        out.bulk(self.token.as_bytes());
        out.literal(b"$2\r\nNX\r\n$2\r\nPX\r\n");
        out.integer(self.ttl.as_millis());
        match form {
            AcquireForm::SetNxGet => out.literal(b"$3\r\nGET\r\n"),
            AcquireForm::SetNxThenGet => out.get(&self.resource),
        }
    }
}

impl Exchange for Acquire {
    fn scripts() -> Vec<&'static Script> {
        vec![&PERMIT, &SHARED_TAKE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        if self.token.is_shared() {
            out.script(&SHARED_TAKE, 2);
            out.keys_and_arguments(self);
        } else if self.resource.is_permit() {
            Step::TAKE.encode(&self.resource, out, |out| out.keys_and_arguments(self));
        } else {
            self.encode_set(out);
            if let Some(raise) = &self.raise {
                raise.encode(&self.resource, out);
            }
        }
        if self.wants_ttl {
            out.pttl(&self.resource);
        }
    }

    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        match &self.raise {
            _ if self.wants_ttl => None,
            None if self.token.is_shared() => Some(&shared::TAKE_GROUP),
            Some(raise) if !self.token.is_shared() => Some(raise.group_script()),
            _ => None,
        }
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match (self.raise.as_ref().filter(|_| !self.token.is_shared()), part) {
            (Some(_), GroupPart::Before) => self.encode_set(out),
            (Some(_), GroupPart::Key) => out.fence_key(&self.resource),
            (Some(raise), GroupPart::Arguments) => raise.encode_arguments(out),
            (Some(raise), GroupPart::After) => raise.encode_read(&self.resource, out),
            (None, GroupPart::Before | GroupPart::After) => {}
            (None, GroupPart::Key) => out.key(&self.resource),
            (None, GroupPart::Arguments) => {
                out.bulk(self.token.as_bytes());
                out.integer(self.ttl.as_millis());
            }
        }
    }

    fn reply_count(&self, dialect: Dialect) -> usize {
        let asks_holder = dialect.acquire == AcquireForm::SetNxThenGet && !self.is_script();
        let raise = self.raise.as_deref().map_or(0, CounterRaise::reply_count);
        1 + usize::from(asks_holder) + raise + usize::from(self.wants_ttl)
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let set = replies.next();
        let is_script = self.is_script();
        if is_script && is_script_missing(&set) {
            if self.ticket.may_repeat() {
                return Completion::SendSource;
            }
            // The script did not run, and a retry would arrive after the attempt's withdrawal.
            self.ticket.cancel(Cancelled::Unsent, NoVoteReason::NotConnected);
            return Completion::Done;
        }
        let get = (!is_script && replies.dialect.acquire == AcquireForm::SetNxThenGet).then(|| replies.next());
        // Complete the raise before casting the vote, so that the fencing number is known when the lock is granted.
        if let Some(raise) = &mut self.raise {
            raise.complete(&self.token, &mut replies);
        }
        if self.wants_ttl {
            // A record that has disappeared in the meantime has a TTL of zero.
            self.ticket.report_ttl(remaining(&replies.next()).unwrap_or(Some(Duration::ZERO)));
        }
        let vote = if is_script { shared::taken(set) } else { read(set, get) };
        let is_grant = vote == Ok(AcquireVote::Granted);
        let was_awaited = replies.cast_for(self.ttl, &mut self.ticket, vote, |_| is_grant);
        if is_grant && !was_awaited && !self.ticket.may_send() { Completion::LateGrant } else { Completion::Done }
    }

    fn is_dispensable(&self) -> bool {
        self.ticket.is_decided()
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

/// Derives the vote from the reply to `SET … NX …` (with or without its `GET` option) and to a separate `GET`, if any.
fn read(set: Answer, get: Option<Answer>) -> Result<AcquireVote, NoVoteReason> {
    let holder = match (set, get) {
        // With the GET option, the reply is the old value, so null means that the token was set.
        (Answer::Null, None) | (Answer::Status(_), _) => return Ok(AcquireVote::Granted),
        (Answer::Bulk(value), None) | (Answer::Null, Some(Answer::Bulk(value))) if value.len() <= HOLDER_BYTES => {
            Holder::Value(value)
        }
        (Answer::Error(error), None) | (Answer::Null, Some(Answer::Error(error))) if is_wrong_type(&error) => {
            Holder::Shared
        }
        (Answer::Bulk(_) | Answer::Oversized, None) | (Answer::Null, Some(_)) => Holder::Unknown,
        (Answer::Error(error), _) => return Err(classify(&error)),
        _ => return Err(unexpected()),
    };
    Ok(AcquireVote::Held(holder))
}
