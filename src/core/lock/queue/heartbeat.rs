//! Shows that a proxy is alive, once for all of its lines.
//!
//! A proxy that is first in some line sends heartbeats instead of repeating its notices. Both are numbered, so a receiver
//! can tell that it has missed one. A heartbeat vouches only for listings that no missed notice can have replaced, and
//! the receiver asks for the others to be sent again.

use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

use super::notice::{Listing, numbers};
use crate::limits::{QUEUE_REFRESH_INTERVAL, REMOTE_WAITER_TTL, ROSTER_PEERS};
use crate::lock::{Arrival, Moment};

/// How many notices may overtake one before it counts as lost.
const REORDERED: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    pub(super) sequence: u64,
    pub(super) time: Arrival,
    /// When the sender last began to send all its listings again.
    pub(super) resent_at: Arrival,
}

/// What has arrived from each other proxy.
#[derive(Debug, Default)]
pub(super) struct Senders {
    by_id: BTreeMap<u64, Sender>,
    heard_at: Option<Moment>,
}

#[derive(Debug)]
struct Sender {
    /// The first number that has not arrived, and the later ones that have.
    next: u64,
    early: BTreeSet<u64>,
    latest: Arrival,
    heard_at: Moment,
    /// The number of the last heartbeat, and when it arrived.
    beat: Option<(u64, Moment)>,
    /// No notice after this time was missed.
    complete_since: Arrival,
    /// Listings from before this time may be missing.
    missing_before: Arrival,
}

impl Senders {
    pub(super) fn handle_notice(&mut self, id: u64, sequence: u64, time: Arrival, now: Moment) {
        self.heard_at = Some(now);
        if self.by_id.len() >= ROSTER_PEERS && !self.by_id.contains_key(&id) {
            return;
        }
        let sender = self.by_id.entry(id).or_insert_with(|| Sender::new(now));
        sender.heard_at = now;
        sender.latest = sender.latest.max(time);

        if sequence >= sender.next {
            sender.early.insert(sequence);
        }
        while sender.early.remove(&sender.next) {
            sender.next = sender.next.saturating_add(1);
        }
        if sender.early.len() > REORDERED {
            sender.skip_gap();
        }
    }

    /// Returns whether to ask the sender for all its listings.
    pub(super) fn handle_heartbeat(&mut self, id: u64, beat: Heartbeat, now: Moment) -> bool {
        self.handle_notice(id, beat.sequence, beat.time, now);
        let Some(sender) = self.by_id.get_mut(&id) else { return false };
        let previous = sender.beat.map(|(sequence, _)| sequence);
        if previous >= Some(beat.sequence) {
            return false;
        }

        // Links can reorder notices, so one has until the next heartbeat.
        if sender.next <= previous.unwrap_or(beat.sequence) {
            sender.skip_gap();
        }
        sender.beat = Some((beat.sequence, now));
        beat.resent_at < sender.missing_before
    }

    /// Records that one of a sender's listings was given up, so that it is asked for again if the sender lives.
    pub(super) fn handle_loss(&mut self, id: u64) {
        if let Some(sender) = self.by_id.get_mut(&id) {
            sender.missing_before = sender.latest;
        }
    }

    /// Returns when a heartbeat has last shown that `listing` is current.
    pub(super) fn vouched_at(&self, listing: &Listing) -> Option<Moment> {
        let sender = self.by_id.get(&listing.sender).filter(|sender| sender.complete_since <= listing.time)?;
        sender.beat.map(|(_, at)| at)
    }

    pub(super) fn is_any_heard(&self, now: Moment) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) < REMOTE_WAITER_TTL)
    }

    pub(super) fn sweep(&mut self, now: Moment) {
        self.by_id.retain(|_, sender| now.since(sender.heard_at) < 3 * QUEUE_REFRESH_INTERVAL);
    }
}

impl Sender {
    fn new(now: Moment) -> Self {
        Self {
            next: 1,
            early: BTreeSet::new(),
            latest: Arrival(0),
            heard_at: now,
            beat: None,
            complete_since: Arrival(0),
            missing_before: Arrival(0),
        }
    }

    fn skip_gap(&mut self) {
        self.next = self.early.last().map_or(self.next, |last| last.saturating_add(1));
        self.early.clear();
        self.complete_since = self.latest;
        self.missing_before = self.latest;
    }
}

impl Heartbeat {
    pub fn parse(text: &str) -> Option<Self> {
        let [sequence, time, resent_at, ..] = numbers(text)?[..] else { return None };
        // The clock must have room to advance.
        i64::try_from(time).ok()?;
        Some(Self { sequence, time: Arrival(time), resent_at: Arrival(resent_at) })
    }
}

impl fmt::Display for Heartbeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x},{:x},{:x}", self.sequence, self.time.0, self.resent_at.0)
    }
}
