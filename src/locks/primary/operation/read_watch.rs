//! *Read watch*: `GET` of both [counters](WatchCounter) of an adopted key. Read-only, so cancellation needs no cleanup.
//!
//! Its resource is the lock itself, so it runs after the `SET` of a take that was submitted before it.

use super::{Cancelled, Completion, Encoder, Exchange, Replies, raise};
use crate::lock::{FENCE_PREFIX, Resource, WatchCounter, WatchVote};
use crate::primary::link::control::Dialect;
use crate::primary::{NoVoteReason, Ticket, Vote};
use crate::protocol::write_bulk;

/// The operation that reads the two counters that implement `WATCH` for the key of an adopted lock.
#[derive(Debug)]
pub struct ReadWatch {
    pub resource: Resource,
    pub ticket: Ticket<WatchVote>,
}

impl Vote for WatchVote {
    const SILENT: Self = Self::Unknown;
    const UNSENT: Self = Self::Unknown;
}

impl Exchange for ReadWatch {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        for counter in [WatchCounter::Watched, WatchCounter::Changed] {
            out.literal(b"*2\r\n$3\r\nGET\r\n");
            write_bulk([out.prefix, FENCE_PREFIX, counter.prefix(), self.resource.as_bytes()], out.output);
        }
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        2
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let watched = raise::read(&replies.next());
        let changed = raise::read(&replies.next());
        let vote = watched.and_then(|watched| Ok(WatchVote::Counters { watched, changed: changed? }));
        replies.cast(&mut self.ticket, vote);
        Completion::Done
    }

    fn cancel(&mut self, cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.ticket.cancel(cancelled, reason)
    }
}
