//! *Negotiate*: what a member keeps of the choice of the next members, replaced if it still is what was found. Answers what
//! was found, so that who was too late knows what there is now.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;

use super::exchange::is_script_missing;
use super::{Cancelled, Completion, Encoder, Exchange, Replies, Script};
use crate::lock::Resource;
use crate::primary::control::Dialect;
use crate::primary::reason::{classify, unexpected};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// KEYS: what is kept. ARGV: what was found, empty for nothing; what is to be kept. Answers what there was.
static REPLACE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "local found = redis.call('get', KEYS[1]) or '' \
         if found == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) end \
         return found",
    )
});

/// What a member had kept before; empty for nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeptVote {
    Found(Bytes),
    Unknown,
}

/// Replace what the member keeps, if it is what was found.
#[derive(Debug)]
pub struct Negotiate {
    pub resource: Resource,
    pub found: Arc<[u8]>,
    pub kept: Bytes,
    pub ticket: Ticket<KeptVote>,
}

impl Exchange for Negotiate {
    fn scripts() -> Vec<&'static Script> {
        vec![&REPLACE]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.script(&REPLACE, 2);
        out.key(&self.resource);
        out.bulk(&self.found);
        out.bulk(&self.kept);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn goes_first(&self) -> bool {
        true
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        let vote = match reply {
            // Copied out of the read buffer.
            Answer::Bulk(found) => Ok(KeptVote::Found(Bytes::copy_from_slice(&found))),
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
