//! *Inspect permits*: `MGET` of the records of a range of a lock's permits, or of the locks that idle waiters poll.
//! Read-only, so cancellation needs no cleanup.
//!
//! Falls back to one `GET` per permit in two cases: if the proxy's user may not run `MGET` (`GET` needs no permissions
//! beyond those for locks), and if one of the keys holds a value so large that the reply to `MGET` exceeds the size
//! limit.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::limits::HOLDER_BYTES;
use crate::lock::{PermitsVote, Resource};
use crate::primary::link::control::{Dialect, ReadForm};
use crate::primary::reason::{classify, is_wrong_type, unexpected};
use crate::primary::{NoVoteReason, Ticket};
use crate::protocol::Answer;

/// The operation that reads the holder of each of a range of a semaphore's permits.
#[derive(Debug)]
pub struct InspectPermits {
    resource: Resource,
    numbers: Range<u16>,
    /// The locks to read instead of permits.
    locks: Option<Arc<[Resource]>>,
    /// Whether the semaphore's permits must be read with one `GET` each, even if the server allows `MGET`.
    one_by_one: bool,
    ticket: Ticket<PermitsVote>,
}

impl InspectPermits {
    pub fn new(resource: Resource, numbers: Range<u16>, ticket: Ticket<PermitsVote>) -> Self {
        Self { resource, numbers, locks: None, one_by_one: false, ticket }
    }

    /// `locks` is not empty.
    pub(crate) fn of_locks(locks: Arc<[Resource]>, ticket: Ticket<PermitsVote>) -> Self {
        let numbers = 0..u16::try_from(locks.len()).unwrap_or(u16::MAX);
        Self { resource: locks[0].clone(), numbers, locks: Some(locks), one_by_one: false, ticket }
    }

    /// Splits the operation into the names of the semaphore permits that it reads, and the ticket with which the
    /// primary reports their holders.
    pub fn into_parts(self) -> (impl Iterator<Item = Resource>, Ticket<PermitsVote>) {
        let key = move |number| {
            self.locks.as_ref().map_or_else(|| self.resource.permit(number), |locks| locks[usize::from(number)].clone())
        };
        (self.numbers.map(key), self.ticket)
    }

    fn uses_mget(&self, dialect: Dialect) -> bool {
        dialect.read_form == ReadForm::Mget && !self.one_by_one
    }
}

impl Exchange for InspectPermits {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        match &self.locks {
            None => out.get_permits(&self.resource, self.numbers.clone(), self.uses_mget(out.dialect)),
            Some(locks) if self.uses_mget(out.dialect) => out.mget(locks),
            Some(locks) => locks.iter().for_each(|lock| out.get(lock)),
        }
    }

    fn reply_count(&self, dialect: Dialect) -> usize {
        if self.uses_mget(dialect) { 1 } else { self.numbers.len() }
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let holders = if self.uses_mget(replies.dialect) {
            match replies.next() {
                Answer::Array(answers) if answers.len() == self.numbers.len() => {
                    answers.into_iter().map(read).collect()
                }
                Answer::Oversized => {
                    self.one_by_one = true;
                    return Completion::SendSource;
                }
                Answer::Error(error) => Err(classify(&error)),
                _ => Err(unexpected()),
            }
        } else {
            self.numbers.clone().map(|_| read(replies.next())).collect()
        };
        replies.cast(&mut self.ticket, holders.map(PermitsVote::Holders));
        Completion::Done
    }

    fn may_send(&self) -> bool {
        self.ticket.may_send()
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}

/// Parses the value of one semaphore permit's key into the holder's token. Returns `None` if the permit is free, and an
/// empty value if the key is not a valid lock record.
fn read(reply: Answer) -> Result<Option<Bytes>, NoVoteReason> {
    match reply {
        Answer::Null => Ok(None),
        Answer::Bulk(value) if value.len() <= HOLDER_BYTES => Ok(Some(value)),
        Answer::Bulk(_) | Answer::Oversized => Ok(Some(Bytes::new())),
        Answer::Error(error) if is_wrong_type(&error) => Ok(Some(Bytes::new())),
        Answer::Error(error) => Err(classify(&error)),
        _ => Err(unexpected()),
    }
}
