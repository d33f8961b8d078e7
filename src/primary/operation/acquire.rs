//! *Acquire*: `SET key token NX PX ttl`, which also says who holds the lock otherwise; for a shared lock a script that adds
//! the token to its holders.
//!
//! Directly behind it go, where they are asked for, the fencing counter's raise and the question for how long the key is
//! held. Given up before it was sent, it leaves nothing. Given up later, it may still set the record: the attempt's
//! release follows on the same connection.

use std::time::Duration;

use super::exchange::is_script_missing;
use super::inspect::remaining;
use super::raise::RAISE_MANY;
use super::{Cancelled, Completion, CounterRaise, Encoder, Exchange, GroupPart, GroupScript, Replies, Script, shared};
use crate::limits::HOLDER_BYTES;
use crate::lock::{AcquireVote, Holder, Resource, Token, Ttl};
use crate::primary::control::{AcquireForm, Dialect};
use crate::primary::reason::{classify, is_wrong_type, unexpected};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// Set the record if there is none, and say who holds it otherwise.
#[derive(Debug)]
pub struct Acquire {
    pub resource: Resource,
    pub token: Token,
    pub ttl: Ttl,
    /// The counter to be raised behind it, when the lock is to have a fencing token.
    pub raise: Option<Box<CounterRaise>>,
    /// Also say for how long the key is held.
    pub asks_ttl: bool,
    pub ticket: Ticket<AcquireVote>,
}

impl Acquire {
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
        vec![&shared::TAKE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        if self.token.is_shared() {
            out.script(&shared::TAKE, 2);
            self.encode_part(GroupPart::Key, out);
            self.encode_part(GroupPart::Arguments, out);
        } else {
            self.encode_set(out);
            if let Some(raise) = &self.raise {
                raise.encode(&self.resource, out);
            }
        }
        if self.asks_ttl {
            out.pttl(&self.resource);
        }
    }

    fn group_script(&self, _dialect: Dialect) -> Option<&'static GroupScript> {
        match &self.raise {
            _ if self.asks_ttl => None,
            None if self.token.is_shared() => Some(&shared::TAKE_MANY),
            Some(raise) if !raise.reads_record && !self.token.is_shared() => Some(&RAISE_MANY),
            _ => None,
        }
    }

    fn encode_part(&self, part: GroupPart, out: &mut Encoder<'_>) {
        match (self.raise.as_ref().filter(|_| !self.token.is_shared()), part) {
            (Some(_), GroupPart::Before) => self.encode_set(out),
            (Some(_), GroupPart::Key) => out.fence_key(&self.resource),
            (Some(raise), GroupPart::Arguments) => raise.encode_arguments(out),
            (None, GroupPart::Before) => {}
            (None, GroupPart::Key) => out.key(&self.resource),
            (None, GroupPart::Arguments) => {
                out.bulk(self.token.as_bytes());
                out.integer(self.ttl.as_millis());
            }
        }
    }

    fn reply_count(&self, dialect: Dialect) -> usize {
        let asks_holder = dialect.acquire == AcquireForm::SetNxThenGet && !self.token.is_shared();
        let raise = self.raise.as_deref().map_or(0, CounterRaise::reply_count);
        1 + usize::from(asks_holder) + raise + usize::from(self.asks_ttl)
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let set = replies.next();
        let is_shared = self.token.is_shared();
        if is_shared && is_script_missing(&set) {
            if self.ticket.may_repeat() {
                return Completion::SendSource;
            }
            // It would come behind its withdrawal, and nothing was done.
            self.ticket.cancel(Cancelled::Unsent, NoVoteReason::NotConnected);
            return Completion::Done;
        }
        let get = (!is_shared && replies.dialect.acquire == AcquireForm::SetNxThenGet).then(|| replies.next());
        // Before the vote, so that the number is known with the grant.
        if let Some(raise) = &mut self.raise {
            raise.complete(&self.token, &mut replies);
        }
        if self.asks_ttl {
            // A record that has gone since has nothing left to live.
            self.ticket.report_ttl(remaining(&replies.next()).unwrap_or(Some(Duration::ZERO)));
        }
        let vote = if is_shared { shared::taken(set) } else { read(set, get) };
        let is_grant = vote == Ok(AcquireVote::Granted);
        if is_grant {
            self.ticket.report_set();
        }
        let was_awaited = replies.cast(&mut self.ticket, vote);
        if is_grant && !was_awaited && !self.ticket.may_send() { Completion::LateGrant } else { Completion::Done }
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

/// The vote in the reply to `SET … NX …`, with or without `GET`, and in that to a `GET` behind it.
fn read(set: Answer, get: Option<Answer>) -> Result<AcquireVote, NoVoteReason> {
    let holder = match (set, get) {
        // With GET the old value is the reply: none means that ours was set.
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
