//! Timestamps a client's input, so that a request keeps its time of arrival while it waits behind others. No I/O.
//!
//! A late timestamp would let a stale release end the next holder's lock. Input that waited in the socket under
//! backpressure therefore gets the earliest time at which it can have arrived.
//!
//! A transaction has the time of its `EXEC`.

use std::collections::VecDeque;
use std::time::Duration;

use redlock_core::lock::Moment;

/// Buffered reads within this time share a timestamp, which bounds the memory.
const RESOLUTION: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// The length of the stream so far.
    received: u64,
    /// The reads that may still be buffered, oldest first.
    reads: VecDeque<Stamp>,
    unread: Option<Unread>,
}

/// The bytes from this offset on arrived no earlier than `time`.
#[derive(Debug, Clone, Copy)]
struct Stamp {
    offset: u64,
    time: Moment,
}

/// The input that may be waiting in the socket.
#[derive(Debug)]
struct Unread {
    since: Moment,
    /// Where it ended when it was measured. This advances `since` for a client that never lets its socket drain.
    end: Option<Stamp>,
}

impl Arrivals {
    /// Records a read of `count` bytes, which follow `waiting` bytes of earlier requests.
    pub(crate) fn note_read(&mut self, count: usize, waiting: usize, now: Moment) {
        let consumed = self.received.saturating_sub(waiting as u64);
        if waiting == 0 {
            self.reads.clear();
        }
        while self.reads.get(1).is_some_and(|next| next.offset <= consumed) {
            self.reads.pop_front();
        }

        let time = self.unread.as_ref().map_or(now, |unread| unread.since);
        if self.reads.back().is_none_or(|last| time.since(last.time) >= RESOLUTION) {
            self.reads.push_back(Stamp { offset: self.received, time });
        }
        self.received += count as u64;

        if let Some(unread) = &mut self.unread
            && let Some(end) = unread.end.take_if(|end| end.offset <= self.received)
        {
            unread.since = end.time;
            self.reads.push_back(end);
        }
    }

    /// Records that the session has stopped reading.
    pub(crate) fn pause(&mut self, now: Moment) {
        self.unread.get_or_insert(Unread { since: now, end: None });
    }

    /// Whether the socket has not been seen empty since a pause.
    pub(crate) fn is_lagging(&self) -> bool {
        self.unread.is_some()
    }

    /// Records that the session is reading again, and that at most `count` bytes are in the socket.
    pub(crate) fn note_unread(&mut self, count: u64, now: Moment) {
        if count == 0 {
            self.unread = None;
        } else if let Some(unread) = &mut self.unread {
            unread.end.get_or_insert(Stamp { offset: self.received + count, time: now });
        }
    }

    /// Returns the arrival of the last byte of a request, which `following` buffered bytes follow.
    pub(crate) fn of_request(&self, following: usize) -> Option<Moment> {
        let end = self.received.saturating_sub(following as u64);
        let index = self.reads.partition_point(|read| read.offset < end).checked_sub(1)?;
        self.reads.get(index).map(|read| read.time)
    }
}

#[cfg(test)]
mod tests;
