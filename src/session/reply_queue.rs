//! The pending replies of one client, in the order of its requests, wherever and whenever they are made.
//!
//! Most replies are known when their request is read; they are encoded there and then. A lock command's comes later,
//! and everything behind it waits: so the queue consists of lock replies, each with the encoded bytes that follow it,
//! and in front of them are the bytes that may leave.
//!
//! A lock's validity shrinks while its reply waits for a slow client. The number is therefore made when the bytes are
//! handed to the socket: [`ReplyQueue::fill`] encodes, one write follows, and [`ReplyQueue::wrote`] takes back every
//! timed reply of which not one byte has left. Where nothing is left of a validity at that moment, the reply says so
//! instead, and the lock is given up.
//!
//! What TLS has encrypted cannot be taken back. On such a connection each timed reply is therefore handed out by itself, and
//! only when everything before it has left: [`ReplyQueue::one_by_one`].
//!
//! Pure: the time is an argument, bytes come out, and what has been delivered is handed to the caller.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};

use crate::limits::{OUTPUT_CHUNK_BYTES, RETAINED_BUFFER_BYTES};
use crate::lock::Moment;
use crate::protocol::{Reply, Version};

/// A reply that depends on when it is written.
pub(super) trait Timed {
    /// The reply at `now`; `None` when it is too late for it.
    fn reply(&self, now: Moment) -> Option<Reply>;

    /// Gives up the lock that the reply would have granted, and says so.
    fn too_late(self) -> Reply;
}

/// How a lock command has ended.
#[derive(Debug)]
pub(super) enum Settled<T> {
    /// With a reply that is the same whenever it is written.
    Reply(Reply),
    /// With a reply that is made when it is written.
    Timed(T),
    /// Without any, on a connection that is about to be closed: nothing follows what comes before it.
    Nothing,
}

impl<T> Settled<T> {
    /// The timed reply, if it is one.
    pub(super) fn into_timed(self) -> Option<T> {
        match self {
            Self::Reply(_) | Self::Nothing => None,
            Self::Timed(timed) => Some(timed),
        }
    }
}

/// The place of a reply that is to come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyId(u64);

/// One client's replies that have not left, in the order of its requests.
#[derive(Debug)]
pub(super) struct ReplyQueue<T> {
    /// Encoded, in front of everything else.
    output: BytesMut,
    /// The timed replies in `output`, in their order. Between writes at most one: the one that has left in part.
    exposed: VecDeque<Exposed<T>>,
    /// What waits behind `output`.
    queue: VecDeque<ReplySlot<T>>,
    /// The id of the first slot in `queue`.
    first: u64,
    /// What is in `queue`, in bytes: encoded replies, and the texts of errors.
    queue_bytes: usize,
    /// Each timed reply is written by itself.
    is_one_by_one: bool,
}

/// A timed reply that is encoded: it stands at `start..end` of the output.
#[derive(Debug)]
struct Exposed<T> {
    reply: T,
    version: Version,
    start: usize,
    end: usize,
    /// Some of its bytes have left in an earlier write.
    begun: bool,
}

/// A lock command's place in the queue.
#[derive(Debug)]
struct ReplySlot<T> {
    /// The protocol version that was in force when its request was read.
    version: Version,
    /// `None` while the command is under way.
    settled: Option<Settled<T>>,
    /// The replies that follow, up to the next lock command's.
    behind: BytesMut,
}

impl<T> Default for ReplyQueue<T> {
    fn default() -> Self {
        Self {
            output: BytesMut::new(),
            exposed: VecDeque::new(),
            queue: VecDeque::new(),
            first: 0,
            queue_bytes: 0,
            is_one_by_one: false,
        }
    }
}

impl<T: Timed> ReplyQueue<T> {
    /// A queue for a socket that cannot give back what it has been handed.
    pub(super) fn one_by_one() -> Self {
        Self { is_one_by_one: true, ..Self::default() }
    }

    /// Queues a reply that is known.
    pub(super) fn push(&mut self, version: Version, reply: &Reply) {
        if let Some(last) = self.queue.back_mut() {
            let before = last.behind.len();
            reply.encode(version, &mut last.behind);
            self.queue_bytes += last.behind.len() - before;
        } else {
            reply.encode(version, &mut self.output);
        }
    }

    /// Queues replies that somebody else has encoded.
    pub(super) fn push_bytes(&mut self, replies: &[u8]) {
        if let Some(last) = self.queue.back_mut() {
            last.behind.extend_from_slice(replies);
            self.queue_bytes += replies.len();
        } else {
            self.output.extend_from_slice(replies);
        }
    }

    /// Puts whole messages in front of every reply that cannot leave yet. Between writes only.
    pub(super) fn interject(&mut self, messages: &[u8]) {
        self.output.extend_from_slice(messages);
    }

    /// The protocol that the client speaks where [`interject`](Self::interject) puts something, if that may be another
    /// than the connection's: that of the first lock command whose reply has not left.
    pub(super) fn front_version(&self) -> Option<Version> {
        self.queue.front().map(|place| place.version)
    }

    /// Keeps the place of a lock command's reply.
    pub(super) fn reserve(&mut self, version: Version) -> ReplyId {
        let id = ReplyId(self.first + self.queue.len() as u64);
        self.queue.push_back(ReplySlot { version, settled: None, behind: BytesMut::new() });
        id
    }

    /// Fills a place that was kept; once each.
    pub(super) fn settle(&mut self, id: ReplyId, settled: Settled<T>) {
        let index = id.0.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let place = index.and_then(|index| self.queue.get_mut(index)).filter(|place| place.settled.is_none());
        debug_assert!(place.is_some(), "{id:?} is no place that waits");
        if let Some(place) = place {
            self.queue_bytes += text_bytes(&settled);
            place.settled = Some(settled);
        }
    }

    /// Encodes what may leave at `now`, up to about [`OUTPUT_CHUNK_BYTES`], and returns all that is to be written.
    /// [`wrote`](Self::wrote) must follow.
    pub(super) fn fill(&mut self, now: Moment) -> &[u8] {
        while self.output.len() < OUTPUT_CHUNK_BYTES && self.is_next_settled() && !self.is_next_to_wait() {
            let Some(ReplySlot { version, settled: Some(settled), behind }) = self.queue.pop_front() else { break };
            self.first += 1;
            self.queue_bytes -= text_bytes(&settled) + behind.len();
            match settled {
                Settled::Reply(reply) => reply.encode(version, &mut self.output),
                Settled::Timed(timed) => self.expose(timed, version, now),
                // Nothing passes it: see `is_next_settled`.
                Settled::Nothing => break,
            }
            self.output.extend_from_slice(&behind);
        }
        let alone = self.exposed.front().filter(|_| self.is_one_by_one);
        let end = alone.map_or(self.output.len(), |exposed| exposed.end);
        self.output.get(..end).unwrap_or_default()
    }

    /// What [`fill`](Self::fill) has returned, by its `length`.
    pub(super) fn filled(&self, length: usize) -> &[u8] {
        self.output.get(..length).unwrap_or_default()
    }

    /// Whether these are all replies that are pending.
    pub(super) fn has_filled_all(&self, length: usize) -> bool {
        self.queue.is_empty() && self.output.len() == length
    }

    /// Whether the next reply is timed, and has to wait until what is encoded has left.
    fn is_next_to_wait(&self) -> bool {
        let is_timed = |slot: &ReplySlot<T>| matches!(slot.settled, Some(Settled::Timed(_)));
        self.is_one_by_one && !self.output.is_empty() && self.queue.front().is_some_and(is_timed)
    }

    fn expose(&mut self, timed: T, version: Version, now: Moment) {
        if let Some(reply) = timed.reply(now) {
            let start = self.output.len();
            reply.encode(version, &mut self.output);
            self.exposed.push_back(Exposed { reply: timed, version, start, end: self.output.len(), begun: false });
        } else {
            timed.too_late().encode(version, &mut self.output);
        }
    }

    /// The socket took the first `count` bytes of what [`fill`](Self::fill) returned. Timed replies that have left
    /// whole are handed to `delivered`.
    pub(super) fn wrote(&mut self, count: usize, mut delivered: impl FnMut(T)) {
        let count = count.min(self.output.len());
        while self.exposed.front().is_some_and(|exposed| exposed.end <= count)
            && let Some(whole) = self.exposed.pop_front()
        {
            delivered(whole.reply);
        }
        if !self.exposed.is_empty() {
            self.take_back(count);
        }
        self.output.advance(count);
        if let Some(begun) = self.exposed.front_mut() {
            // The one that is left was cut in two: its number stays what it was.
            begun.begun = true;
            begun.start = 0;
            begun.end -= count;
        }
        if self.output.is_empty() && self.output.capacity() > RETAINED_BUFFER_BYTES {
            self.output = BytesMut::new();
        }
        if self.output.is_empty() && self.queue.is_empty() {
            // The rings begin anew: a client with one command at a time uses one place of each, not all in turn.
            self.queue.clear();
            self.exposed.clear();
        }
    }

    /// Returns to the queue all that begins with the first timed reply of which nothing is in the output's first
    /// `count` bytes, nor has left before.
    fn take_back(&mut self, count: usize) {
        let kept = self.exposed.iter().take_while(|exposed| exposed.begun || exposed.start < count).count();
        for Exposed { reply, version, start, end, .. } in self.exposed.drain(kept..).rev() {
            let behind = self.output.split_off(end);
            self.output.truncate(start);
            self.queue_bytes += behind.len();
            self.queue.push_front(ReplySlot { version, settled: Some(Settled::Timed(reply)), behind });
            self.first -= 1;
        }
    }

    /// Whether no reply is pending.
    pub(super) fn is_empty(&self) -> bool {
        let is_end = |place: &ReplySlot<T>| matches!(place.settled, Some(Settled::Nothing));
        self.output.is_empty() && self.queue.front().is_none_or(is_end)
    }

    /// Whether there is something to write.
    pub(super) fn is_ready(&self) -> bool {
        !self.output.is_empty() || self.is_next_settled()
    }

    fn is_next_settled(&self) -> bool {
        let settled = self.queue.front().and_then(|place| place.settled.as_ref());
        settled.is_some_and(|settled| !matches!(settled, Settled::Nothing))
    }

    /// How many bytes wait to be written, except those of lock replies that have no bytes yet.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.output.len() + self.queue_bytes
    }

    /// Gives up: nothing more will be written, and no place that was kept may be settled any more. Returns the timed
    /// replies that were not delivered.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = T> + use<T> {
        let given_up = std::mem::take(self);
        let exposed = given_up.exposed.into_iter().map(|exposed| exposed.reply);
        exposed.chain(given_up.queue.into_iter().filter_map(|place| place.settled?.into_timed()))
    }
}

/// The part of a settled reply that may be long.
fn text_bytes<T>(settled: &Settled<T>) -> usize {
    match settled {
        Settled::Reply(Reply::Error(text)) => text.len(),
        _ => 0,
    }
}

#[cfg(test)]
#[path = "reply_queue_tests.rs"]
mod tests;
