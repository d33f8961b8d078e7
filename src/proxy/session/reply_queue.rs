//! One client's pending replies, kept in request order wherever and whenever they are produced.
//!
//! Most replies are known when their request is read, and are encoded immediately. A lock command's reply comes later
//! and blocks those after it. So the queue consists of lock replies, each followed by the encoded replies up to the
//! next one, and is preceded by the bytes that are ready to be written.
//!
//! A lock's validity shrinks while its reply waits for a slow client, so it is computed at write time:
//! [`ReplyQueue::fill`] encodes, the caller writes once, and [`ReplyQueue::wrote`] takes back every timed reply of
//! which no byte was written. If no validity is left at write time, the reply reports that instead and the lock is
//! given up.
//!
//! Bytes that TLS has encrypted cannot be taken back. On a TLS connection each timed reply is therefore written on its
//! own, and only after everything before it has been written: [`ReplyQueue::unbatched`].
//!
//! Does no I/O: the time is an argument, and the queue returns bytes and passes delivered replies to the caller.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BytesMut};
use redlock_core::lock::Moment;
use redlock_resp::{Reply, Version};
use tokio::sync::oneshot;

use crate::limits::{OUTPUT_CHUNK_BYTES, RETAINED_BUFFER_BYTES};

/// A reply whose content depends on when it is written, because it reports how long a lock remains valid.
pub(super) trait Timed {
    /// Returns the reply as of `now`, or `None` if the lock that it grants or extends is no longer valid.
    fn reply(&self, now: Moment) -> Option<Reply>;

    /// Called if a lock's validity has run out before its reply could be written. Gives up the lock, and returns the
    /// error reply to send instead.
    fn too_late(self) -> Reply;

    /// Whether the reply is too late at `now`, but could be sent once its lock has been prolonged.
    fn is_stale(&self, _now: Moment) -> bool {
        false
    }
}

/// The outcome of a completed lock command, as it is stored until its reply can be written to the client.
#[derive(Debug)]
pub(super) enum Settled<T> {
    /// A reply that does not depend on when it is written.
    Reply(Reply),
    /// A reply that is built only when it is written, because it reports how long a lock remains valid.
    Timed(T),
    /// The command gets no reply, because the connection is about to be closed. Only the replies before it are written.
    Nothing,
}

impl<T> Settled<T> {
    /// Returns the payload of `Timed`, a reply that is built only when it is written, or `None` for the other variants.
    pub(super) fn into_timed(self) -> Option<T> {
        match self {
            Self::Reply(_) | Self::Nothing => None,
            Self::Timed(timed) => Some(timed),
        }
    }
}

/// Identifies the slot in a client's reply queue that is reserved for a lock command's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyId(u64);

/// Completes once all earlier replies are settled, or the queue is abandoned.
pub(super) type Turn = oneshot::Receiver<()>;

/// One client's unwritten replies, in request order.
#[derive(Debug)]
pub(super) struct ReplyQueue<T> {
    /// The encoded replies that are written to the client next.
    output: BytesMut,
    /// The replies in the output buffer that report a lock's remaining validity, in order. They are kept so that they
    /// can be encoded again if they are not sent. Between writes there is at most one: a reply that was partly written.
    encoded: VecDeque<EncodedReply<T>>,
    /// The replies that are not in the output buffer yet. There is one entry for each lock command, which also holds
    /// the replies to other commands that follow it, up to the next lock command.
    queue: VecDeque<ReplySlot<T>>,
    /// The `ReplyId` of the oldest entry in the queue of lock replies. Later entries have consecutive IDs.
    first: u64,
    /// Number of bytes of replies that are queued but not in the output buffer yet. A lock reply that is not encoded
    /// yet counts only with its error message.
    queue_bytes: usize,
    /// Whether each reply that reports a lock's remaining validity gets a write of its own. True for TLS, where bytes
    /// that were not sent cannot be taken back and encoded again with a newer validity.
    is_unbatched: bool,
    /// The senders of the [`Turn`]s that have not come yet, by reply id.
    turns: BTreeMap<u64, oneshot::Sender<()>>,
}

/// A reply that reports a lock's remaining validity, and is encoded at `start..end` of the output buffer. It is kept so
/// that it can be encoded again if none of it is written.
#[derive(Debug)]
struct EncodedReply<T> {
    reply: T,
    version: Version,
    start: usize,
    end: usize,
    /// Whether an earlier write has sent part of this reply, so that it can no longer be encoded again.
    begun: bool,
}

/// A lock command's entry in a client's ordered queue of replies. It is reserved when the command is read, and filled
/// when the command completes.
#[derive(Debug)]
struct ReplySlot<T> {
    /// The protocol version that was in force when the lock command was read, in which its reply is encoded.
    version: Version,
    /// The lock command's outcome, or `None` while the command is in flight.
    settled: Option<Settled<T>>,
    /// The encoded replies that follow this lock command's reply, up to the reply of the next lock command.
    following: BytesMut,
}

impl<T> Default for ReplyQueue<T> {
    fn default() -> Self {
        Self {
            output: BytesMut::new(),
            encoded: VecDeque::new(),
            queue: VecDeque::new(),
            first: 0,
            queue_bytes: 0,
            is_unbatched: false,
            turns: BTreeMap::new(),
        }
    }
}

impl<T: Timed> ReplyQueue<T> {
    /// Creates a queue for a TLS connection, on which each reply that reports a lock's remaining validity gets a write
    /// of its own. TLS cannot hand back bytes that it did not send, so such a reply could not be encoded again later
    /// with a newer validity.
    pub(super) fn unbatched() -> Self {
        Self { is_unbatched: true, ..Self::default() }
    }

    /// Queues a reply that is already known, encoded in protocol `version`, after all replies that are queued or
    /// reserved so far.
    pub(super) fn push(&mut self, version: Version, reply: &Reply) {
        if let Some(last) = self.queue.back_mut() {
            let before = last.following.len();
            reply.encode(version, &mut last.following);
            self.queue_bytes += last.following.len() - before;
        } else {
            reply.encode(version, &mut self.output);
        }
    }

    /// Queues replies that are already encoded.
    pub(super) fn push_bytes(&mut self, replies: &[u8]) {
        if let Some(last) = self.queue.back_mut() {
            last.following.extend_from_slice(replies);
            self.queue_bytes += replies.len();
        } else {
            self.output.extend_from_slice(replies);
        }
    }

    /// Appends complete out-of-band messages, such as pushes, to the output buffer, ahead of all replies that are still
    /// queued behind a lock command. Call only between writes.
    pub(super) fn interject(&mut self, messages: &[u8]) {
        self.output.extend_from_slice(messages);
    }

    /// Returns the protocol version that applies to a push inserted with [`interject`](Self::interject): that of the
    /// first lock command with an unwritten reply. Returns `None` if there is no such command, so that the connection's
    /// current version applies.
    pub(super) fn front_version(&self) -> Option<Version> {
        self.queue.front().map(|slot| slot.version)
    }

    /// Reserves the next position in the client's order of replies for a lock command that has yet to complete. Its
    /// reply will be encoded in protocol `version`.
    pub(super) fn reserve(&mut self, version: Version) -> ReplyId {
        let id = ReplyId(self.first + self.queue.len() as u64);
        self.queue.push_back(ReplySlot { version, settled: None, following: BytesMut::new() });
        id
    }

    /// Stores a lock command's outcome in the reply slot `id` that was reserved for it. Call only once per slot.
    pub(super) fn settle(&mut self, id: ReplyId, settled: Settled<T>) {
        let index = id.0.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        let slot = index.and_then(|index| self.queue.get_mut(index)).filter(|slot| slot.settled.is_none());
        debug_assert!(slot.is_some(), "{id:?} is not a pending slot");
        if let Some(slot) = slot {
            self.queue_bytes += text_bytes(&settled);
            slot.settled = Some(settled);
        }
        if !self.turns.is_empty() {
            self.turns.remove(&id.0);
            self.first_pending().and_then(|first| self.turns.remove(&first));
        }
    }

    /// Returns the turn of a pending reply, or `None` if it has come already.
    pub(super) fn turn(&mut self, id: ReplyId) -> Option<Turn> {
        self.first_pending().filter(|first| *first < id.0)?;
        let (sender, turn) = oneshot::channel();
        self.turns.insert(id.0, sender);
        Some(turn)
    }

    fn first_pending(&self) -> Option<u64> {
        self.queue.iter().position(|slot| slot.settled.is_none()).map(|index| self.first + index as u64)
    }

    /// Encodes the replies that are ready as of `now`, up to about [`OUTPUT_CHUNK_BYTES`], and returns the bytes to
    /// write. The caller must then call [`wrote`](Self::wrote).
    pub(super) fn fill(&mut self, now: Moment) -> &[u8] {
        while self.output.len() < OUTPUT_CHUNK_BYTES && self.is_next_settled() && !self.must_flush_first() {
            if !self.output.is_empty() && self.is_next_stale(now) {
                break;
            }
            let Some(ReplySlot { version, settled: Some(settled), following }) = self.queue.pop_front() else { break };
            self.first += 1;
            self.queue_bytes -= text_bytes(&settled) + following.len();
            match settled {
                Settled::Reply(reply) => reply.encode(version, &mut self.output),
                Settled::Timed(timed) => self.encode_timed(timed, version, now),
                // No later reply is written: see `is_next_settled`.
                Settled::Nothing => break,
            }
            self.output.extend_from_slice(&following);
        }
        let alone = self.encoded.front().filter(|_| self.is_unbatched);
        let end = alone.map_or(self.output.len(), |encoded| encoded.end);
        self.output.get(..end).unwrap_or_default()
    }

    /// Takes the next reply out of its slot if that is [stale](Timed::is_stale), and all output before it has been written.
    /// The slot must then be settled again.
    pub(super) fn take_stale(&mut self, now: Moment) -> Option<(ReplyId, T)> {
        if !self.output.is_empty() || !self.is_next_stale(now) {
            return None;
        }
        Some((ReplyId(self.first), self.queue.front_mut()?.settled.take()?.into_timed()?))
    }

    fn is_next_stale(&self, now: Moment) -> bool {
        matches!(self.queue.front(), Some(ReplySlot { settled: Some(Settled::Timed(timed)), .. }) if timed.is_stale(now))
    }

    /// Returns the first `length` bytes of the output buffer. Lets the caller borrow the result of [`fill`](Self::fill)
    /// again, immutably.
    pub(super) fn filled(&self, length: usize) -> &[u8] {
        self.output.get(..length).unwrap_or_default()
    }

    /// Whether the first `length` bytes of the output buffer, as returned by `fill`, contain all of the client's
    /// pending replies.
    pub(super) fn has_filled_all(&self, length: usize) -> bool {
        self.queue.is_empty() && self.output.len() == length
    }

    /// Whether the next reply reports a lock's remaining validity and, because the connection uses TLS, must not be
    /// encoded until all earlier output has been written.
    fn must_flush_first(&self) -> bool {
        let is_timed = |slot: &ReplySlot<T>| matches!(slot.settled, Some(Settled::Timed(_)));
        self.is_unbatched && !self.output.is_empty() && self.queue.front().is_some_and(is_timed)
    }

    fn encode_timed(&mut self, timed: T, version: Version, now: Moment) {
        if let Some(reply) = timed.reply(now) {
            let start = self.output.len();
            reply.encode(version, &mut self.output);
            self.encoded.push_back(EncodedReply { reply: timed, version, start, end: self.output.len(), begun: false });
        } else {
            timed.too_late().encode(version, &mut self.output);
        }
    }

    /// Records that the socket accepted the first `count` bytes returned by [`fill`](Self::fill). Calls `delivered` for
    /// each time-dependent reply (a lock's grant or extension) that is now completely written.
    pub(super) fn wrote(&mut self, count: usize, mut delivered: impl FnMut(T)) {
        let count = count.min(self.output.len());
        while self.encoded.front().is_some_and(|encoded| encoded.end <= count)
            && let Some(whole) = self.encoded.pop_front()
        {
            delivered(whole.reply);
        }
        if !self.encoded.is_empty() {
            self.requeue_unsent(count);
        }
        self.output.advance(count);
        if let Some(begun) = self.encoded.front_mut() {
            // The remaining timed reply was partly written, so its validity can no longer be changed.
            begun.begun = true;
            begun.start = 0;
            begun.end -= count;
        }
        if self.output.is_empty() && self.output.capacity() > RETAINED_BUFFER_BYTES {
            self.output = BytesMut::new();
        }
        if self.output.is_empty() && self.queue.is_empty() {
            // Rewind the ring buffers, so that a client with one command at a time keeps reusing their first slots.
            self.queue.clear();
            self.encoded.clear();
        }
    }

    /// After a write of `count` bytes, finds the first reply that reports a lock's validity and of which nothing was
    /// sent. Moves it and all later output back into the queue, so that it is encoded again for the next write, with
    /// the validity that remains then.
    fn requeue_unsent(&mut self, count: usize) {
        let kept = self.encoded.iter().take_while(|encoded| encoded.begun || encoded.start < count).count();
        for EncodedReply { reply, version, start, end, .. } in self.encoded.drain(kept..).rev() {
            let following = self.output.split_off(end);
            self.output.truncate(start);
            self.queue_bytes += following.len();
            self.queue.push_front(ReplySlot { version, settled: Some(Settled::Timed(reply)), following });
            self.first -= 1;
        }
    }

    /// Returns for how many lock commands memory is allocated.
    pub(super) fn capacity(&self) -> usize {
        self.queue.capacity()
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.queue.shrink_to_fit();
        self.encoded.shrink_to_fit();
        self.output = BytesMut::from(&self.output[..]);
    }

    /// Whether no reply is pending.
    pub(super) fn is_empty(&self) -> bool {
        let is_end = |slot: &ReplySlot<T>| matches!(slot.settled, Some(Settled::Nothing));
        self.output.is_empty() && self.queue.front().is_none_or(is_end)
    }

    /// Whether replies are queued behind the first lock command's.
    pub(super) fn has_backlog(&self) -> bool {
        self.queue.len() > 1 || self.queue_bytes > 0
    }

    /// Whether a reply is ready to be written to the client.
    pub(super) fn is_ready(&self) -> bool {
        !self.output.is_empty() || self.is_next_settled()
    }

    /// Returns the time-dependent replies that wait for no earlier command.
    pub(super) fn ready(&self) -> impl Iterator<Item = &T> {
        let settled = self.queue.iter().map_while(|slot| slot.settled.as_ref());
        settled.filter_map(|settled| if let Settled::Timed(timed) = settled { Some(timed) } else { None })
    }

    fn is_next_settled(&self) -> bool {
        let settled = self.queue.front().and_then(|slot| slot.settled.as_ref());
        settled.is_some_and(|settled| !matches!(settled, Settled::Nothing))
    }

    /// Returns the total size of the replies that have not been written to the client. A lock command's reply that is
    /// not encoded yet counts only if it is an error, with the length of its message.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.output.len() + self.queue_bytes
    }

    /// Discards all replies, and returns the time-dependent ones (lock grants and extensions) that were not completely
    /// written. Afterwards nothing may be written, and no reserved slot may be filled.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = T> + use<T> {
        let abandoned = std::mem::take(self);
        let encoded = abandoned.encoded.into_iter().map(|encoded| encoded.reply);
        encoded.chain(abandoned.queue.into_iter().filter_map(|slot| slot.settled?.into_timed()))
    }
}

/// Returns the size with which a lock command's unencoded reply counts towards the output limit: the length of its
/// message if it is an error, and otherwise 0.
fn text_bytes<T>(settled: &Settled<T>) -> usize {
    match settled {
        Settled::Reply(Reply::Error(text)) => text.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
