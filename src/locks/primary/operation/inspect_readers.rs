//! *Inspect readers*: lists the holders of a shared lock. Read-only, so cancellation needs no cleanup.

use std::time::Duration;

use bytes::Bytes;

use super::exchange::is_script_missing;
use super::{Cancelled, Completion, Encoder, Exchange, Replies, Script, shared};
use crate::limits::READERS_LISTED;
use crate::lock::{ReadersVote, Resource};
use crate::primary::link::control::Dialect;
use crate::primary::reason::{is_wrong_type, unexpected};
use crate::primary::scripts::SHARED_LIST;
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// Reads the holders of a shared lock.
#[derive(Debug)]
pub struct InspectReaders {
    pub resource: Resource,
    /// How many of the holders that expire last are not listed.
    pub skipped: usize,
    pub ticket: Ticket<ReadersVote>,
}

impl Exchange for InspectReaders {
    fn scripts() -> Vec<&'static Script> {
        vec![&SHARED_LIST]
    }

    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.script(&SHARED_LIST, 2);
        out.key(&self.resource);
        out.integer(READERS_LISTED as u64);
        out.integer(self.skipped as u64);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        1
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let reply = replies.next();
        if is_script_missing(&reply) {
            return Completion::SendSource;
        }
        replies.cast(&mut self.ticket, read(reply));
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}

/// Parses the reply of the script that lists a shared lock's holders: their number, followed by pairs of a token and
/// its remaining milliseconds.
fn read(reply: Answer) -> Result<ReadersVote, NoVoteReason> {
    let answers = match reply {
        Answer::Array(answers) => answers,
        Answer::Error(error) if is_wrong_type(&error) => return Ok(ReadersVote::Foreign),
        Answer::Error(error) => return Err(shared::no_vote_reason(&error)),
        _ => return Err(unexpected()),
    };
    let mut answers = answers.into_iter();
    let Some(Answer::Integer(count)) = answers.next() else { return Err(unexpected()) };
    let mut longest = Vec::new();
    while let Some(token) = answers.next() {
        let (Answer::Bulk(token), Some(Answer::Integer(left))) = (token, answers.next()) else {
            return Err(unexpected());
        };
        // The token is copied, so that it does not keep the read buffer alive.
        let left = Duration::from_millis(u64::try_from(left).unwrap_or(0));
        longest.push((Bytes::copy_from_slice(&token), left));
    }
    Ok(usize::try_from(count).map_or(ReadersVote::Foreign, |count| ReadersVote::Readers(count, longest)))
}
