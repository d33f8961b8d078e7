//! *Take over*: replaces the record of the same owner's former attempt by this attempt's token.
//!
//! Given up after it was sent, it may still replace the record. That is never withdrawn: another grant of the same owner may
//! rest on it by then, and it ends with its ttl.

use std::sync::{Arc, LazyLock};

use super::exchange::{changed, is_script_missing};
use super::{Cancelled, Completion, CounterRaise, Encoder, Exchange, Replies, Script};
use crate::lock::{Resource, TakeOverVote, Token, Ttl};
use crate::primary::control::Dialect;
use crate::primary::{NoVoteReason, Ticket};

/// KEYS: the record. ARGV: the value found, the new token, the ttl. Answers 1 or 0.
///
/// The whole value is compared, not its owner's name: a take-over that was delayed must not overwrite the owner's next
/// grant. A server that is out of memory runs no `SET`, but Redis and Valkey do behind a write that needs none: so the expiry is
/// set first.
pub(super) static TAKE_OVER: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
         local left = redis.call('pttl', KEYS[1]) \
         if left < tonumber(ARGV[3]) then left = ARGV[3] end \
         redis.call('pexpire', KEYS[1], left) \
         redis.call('set', KEYS[1], ARGV[2], 'px', left) \
         return 1",
    )
});

/// If the record's value still is `found`, replace it by `token`, with the longer of its remaining life and `ttl`.
#[derive(Debug)]
pub struct TakeOver {
    pub resource: Resource,
    pub found: Arc<[u8]>,
    pub token: Token,
    pub ttl: Ttl,
    /// The counter to be raised behind it, when the lock is to have a fencing token.
    pub raise: Option<Box<CounterRaise>>,
    pub ticket: Ticket<TakeOverVote>,
}

impl Exchange for TakeOver {
    fn scripts() -> Vec<&'static Script> {
        vec![&TAKE_OVER]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.script(&TAKE_OVER, 3);
        out.key(&self.resource);
        out.bulk(&self.found);
        out.bulk(self.token.as_bytes());
        out.integer(self.ttl.as_millis());
        if let Some(raise) = &self.raise {
            raise.encode(&self.resource, out);
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1 + self.raise.as_deref().map_or(0, CounterRaise::reply_count)
    }

    fn goes_first(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            if self.ticket.may_repeat() {
                // The raise is sent again with it.
                return Completion::SendSource;
            }
            // Nothing was done, and signed now it would take the lock from the owner's former token, for an attempt that is over.
            self.cancel(Cancelled::Unsent, NoVoteReason::NotConnected);
            return Completion::Done;
        }
        if let Some(raise) = &mut self.raise {
            raise.complete(&self.token, &mut replies);
        }
        replies.cast(&mut self.ticket, changed(&reply, TakeOverVote::TakenOver, TakeOverVote::Changed));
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
