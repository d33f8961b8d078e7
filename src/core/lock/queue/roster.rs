//! One queue across proxies: which proxy may attempt a lock, and when each publishes a notice.
//!
//! Every proxy lists its first waiters in notices, so all agree on the order, and only the proxy with the earliest
//! waiter attempts. That proxy sends heartbeats. If it is silent for too long, or after a release, the
//! next proxy sends a *roll call*, and those ahead of it that do not answer are *passed over* until their next notice.
//!
//! A roster only permits attempts. A lost, late or wrong notice costs order or a moment, never exclusion or progress.
//!
//! A notice lists a proxy's first 16 waiters, by their arrival times on a hybrid logical clock. A proxy that releases a
//! lock may hand it to a waiter of its own that is at most 40 ms younger, which keeps very hot locks fast. When a
//! waiter with an `OWNER` leaves, all proxies keep its arrival time for 10 s, so that its retry keeps its place.
//! Waiters at proxies that cannot publish are not in this order: see `outsiders`.

mod peers;

use alloc::vec::Vec;
use core::time::Duration;

use self::peers::{Peer, Peers, Place, Source};
use super::access::Access;
use super::heartbeat::Senders;
use super::notice::{Departure, Listed, Listing, OwnerHash, QueueNotice, RollCall};
use super::timeouts::LINGER;
use crate::limits::{QUEUE_ANNOUNCE_INTERVAL, QUEUE_REFRESH_INTERVAL, REMOTE_WAITER_TTL, ROSTER_POSITIONS};
use crate::lock::{Arrival, Moment};

/// How much younger than another proxy's waiter a waiter may be, and still get a lock that its own proxy releases. This
/// keeps the handover of a very hot lock at one round trip. The promised 50 ms also cover the clocks' error.
const HANDOVER_TOLERANCE: Duration = Duration::from_millis(40);
/// The pause between notices for which no proxy is waiting.
const NOTICE_GAP: Duration = Duration::from_millis(20);
/// The pause between notices that only update the count.
const COUNT_GAP: Duration = Duration::from_millis(250);
/// How late a notice may be, beyond two round trips, before a roll call is sent.
const ROLL_CALL_DELAY: Duration = Duration::from_millis(50);
/// How late the answer to a roll call may be, beyond two round trips. It allows for a busy machine.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_millis(200);
/// Limits on one notice, which keep it below 40 kB.
const DEPARTURES_PER_NOTICE: usize = 256;
const RELAYED_LISTINGS: usize = 256;

/// This proxy's own queue for the lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OwnQueue {
    /// The first waiter; `None` also while the proxy has no quorum.
    pub(super) head: Option<Listed>,
    pub(super) count: usize,
}

/// One proxy's view of the waiters for one lock at all proxies.
#[derive(Debug, Clone)]
pub(super) struct Roster {
    sender: u64,
    peers: Peers,
    own: OwnQueue,
    round_trip: Duration,
    /// The last listing that this proxy has sent, and when.
    sent: Option<(Listing, Moment)>,
    /// What the next notice will say besides the listing.
    next: QueueNotice,
    owed: Owed,
    /// The first peer that the head waits for, and when its next notice is expected.
    watched: Option<(u64, Moment)>,
    /// Whether the lock was released, and no proxy has responded yet.
    is_released: bool,
    /// When any proxy last sent a notice.
    active_at: Moment,
}

/// Why a notice is owed, by increasing urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owed {
    Nothing,
    Change,
    Answer,
    Summary,
}

impl Roster {
    /// `is_partial` says that this proxy has not been subscribed for long enough to have heard all others.
    pub(super) fn new(sender: u64, is_partial: bool, now: Moment) -> Self {
        Self {
            sender,
            peers: Peers::default(),
            own: OwnQueue::default(),
            round_trip: Duration::ZERO,
            sent: None,
            next: QueueNotice { wants_summary: is_partial, ..QueueNotice::default() },
            owed: Owed::Nothing,
            watched: None,
            is_released: false,
            active_at: now,
        }
    }

    /// Returns how many waiters of other proxies must be served before `waiter`.
    pub(super) fn ahead_of(&self, waiter: Listed, now: Moment) -> usize {
        self.peers.live(now).map(|peer| peer.ahead_of(waiter, self.sender)).sum()
    }

    /// Whether a waiter ahead of `request` was still queued after the request's arrival, according to a notice that was
    /// received after `since`. An older notice may list a waiter that has left.
    pub(super) fn confirms_waiter_ahead_of(&self, request: Listed, since: Moment, now: Moment) -> bool {
        let mut fresh =
            self.peers.live(now).filter(|peer| peer.heard_at > since && peer.listing.time > request.arrival);
        fresh.any(|peer| {
            // A waiter that was answered before the request arrived has stopped lingering by then.
            let has_outlasted = peer.heard_at > since.after(2 * LINGER + peer.round_trip);
            peer.has_present_ahead_of(request, self.sender) || has_outlasted && peer.ahead_of(request, self.sender) > 0
        })
    }

    /// Whether the head may have the lock when this proxy releases it.
    pub(super) fn may_hand_over(&self, now: Moment) -> bool {
        self.own.head.is_some_and(|head| {
            let mut places = self.peers.live(now).filter_map(Peer::place);
            places.all(|(other, _)| head.arrival <= other.after(HANDOVER_TOLERANCE))
                && !self.peers.live(now).any(|peer| peer.lists_previous_request(head))
        })
    }

    /// Returns the arrival of the first waiter at other proxies.
    pub(super) fn earliest_arrival(&self, now: Moment) -> Option<Arrival> {
        self.peers.live(now).filter_map(Peer::place).map(|(arrival, _)| arrival).min()
    }

    /// Returns the number of waiters at other proxies.
    pub(super) fn waiters(&self, now: Moment) -> usize {
        self.peers.live(now).map(|peer| peer.listing.count).sum()
    }

    /// Whether this proxy has waiters, and the first waits for no other proxy.
    pub(super) fn is_first(&self) -> bool {
        self.own.count > 0 && self.watched.is_none()
    }

    /// Returns the time since this proxy's last notice.
    pub(super) fn silence(&self, now: Moment) -> Duration {
        self.sent.as_ref().map_or(Duration::ZERO, |(_, at)| now.since(*at))
    }

    /// Whether no waiter has come or gone at any proxy for a while.
    pub(super) fn is_quiet(&self, now: Moment) -> bool {
        now.since(self.active_at) > QUEUE_ANNOUNCE_INTERVAL
    }

    /// Whether other proxies have waiters, or recently had.
    pub(super) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Whether this proxy has yet to ask for the notices that it may have missed.
    pub(super) fn is_partial(&self) -> bool {
        self.next.wants_summary
    }

    pub(super) fn has_peer(&self, sender: u64) -> bool {
        self.peers.contains(sender)
    }

    /// Returns the arrival time that a retry of `owner` keeps.
    pub(super) fn arrival_of(&self, owner: OwnerHash, now: Moment) -> Option<Arrival> {
        self.peers.arrival_of(owner, now)
    }

    pub(super) fn stranded(&self, now: Moment) -> impl Iterator<Item = (OwnerHash, Arrival)> {
        self.peers.stranded(now)
    }

    pub(super) fn set_own(&mut self, own: OwnQueue, now: Moment) {
        if core::mem::replace(&mut self.own, own) != own {
            self.owe(Owed::Change);
        }
        self.watch(now);
    }

    /// Records a change of this proxy's waiters, which may affect neither the head nor the count.
    pub(super) fn handle_move(&mut self) {
        if self.own.count > 0 {
            self.owe(Owed::Change);
        }
    }

    /// Makes a notice due for a proxy that has missed the last one.
    pub(super) fn repeat(&mut self) {
        if self.own.count > 0 {
            self.owe(Owed::Answer);
        }
    }

    /// Records that a waiter of this proxy has left.
    pub(super) fn handle_departure(&mut self, departure: Departure, now: Moment) {
        let mut listed = self.sent.iter().flat_map(|(listing, _)| &listing.first);
        let matters = !departure.kept_for.is_zero()
            || listed.any(|waiter| waiter.owner == Some(departure.owner))
            || self.arrival_of(departure.owner, now).is_some()
            || self.stranded(now).any(|(owner, _)| owner == departure.owner);
        if matters && self.next.departures.len() < ROSTER_POSITIONS {
            self.next.departures.push(departure);
            self.owe(Owed::Change);
        }
        self.peers.depart(departure, now);
    }

    /// Records that a waiter of this proxy has got the lock exclusively, or is being handed it.
    pub(super) fn handle_grant(&mut self) {
        self.next.is_held = self.own.count > 0;
        self.is_released = false;
    }

    /// Records that a waiter of this proxy has been served, in any mode.
    pub(super) fn note_served(&mut self) {
        self.next.has_granted = true;
        self.next.starts_cooldown = false;
    }

    pub(super) fn announce_cooldown(&mut self) {
        self.next.starts_cooldown = true;
        self.owe(Owed::Answer);
    }

    /// Records a release through any proxy.
    pub(super) fn handle_release(&mut self, now: Moment) {
        self.next.is_held = false;
        let is_repeated = core::mem::replace(&mut self.is_released, true);
        if let Some((_, expected_at)) = &mut self.watched {
            // During a hold, heartbeats stand in for notices, and the time of the next one may be long past.
            *expected_at = if is_repeated { now.min(*expected_at) } else { now };
        }
    }

    /// Handles a notice of any proxy. Returns whether it is the first copy of another proxy's.
    pub(super) fn handle_notice(&mut self, notice: &QueueNotice, now: Moment) -> bool {
        let sender = notice.listing.sender;
        if sender == self.sender || !self.peers.insert(&notice.listing, Source::Sender, notice.round_trip, now) {
            return false;
        }
        self.active_at = now;
        for listing in notice.relayed.iter().filter(|listing| listing.sender != self.sender) {
            self.peers.insert(listing, Source::Summary, notice.round_trip, now);
        }
        notice.departures.iter().for_each(|departure| self.peers.depart(*departure, now));
        self.handle_roll_call(notice, now);
        if notice.wants_summary && self.is_first_beside(sender, now) {
            self.owe(Owed::Summary);
        }
        let was_watched = self.watched.take_if(|(watched, _)| *watched == sender).is_some();
        let still_waits = self.first_blocker(now).is_some_and(|peer| peer.listing.sender == sender);
        self.is_released &= !(notice.is_held || was_watched && still_waits);
        self.watch(now);
        true
    }

    /// Reports that `request`, which does not wait, has found the lock free since `since`.
    pub(super) fn handle_vacancy(&mut self, request: Listed, since: Moment, now: Moment) {
        // No grant is to be expected if other readers hold the lock.
        let is_late =
            |peer: &Peer| request.access == Access::Shared || now >= since.after(ROLL_CALL_DELAY + 2 * peer.round_trip);
        if self.blockers(request, now).any(|peer| peer.answer_by == Moment::END && is_late(peer)) {
            self.next.roll_call = Some(RollCall::All);
            self.owe(Owed::Answer);
        }
    }

    /// Returns when a notice is due, or a peer is passed over. `None` if this proxy has nothing left to do.
    pub(super) fn poll_timeout(&self, senders: &Senders, now: Moment) -> Option<Moment> {
        let answers = self.peers.live(now).map(|peer| peer.answer_by);
        self.notice_due(senders, now).map(|due| answers.fold(due, Moment::min))
    }

    /// Returns the notice to publish now, if any. `list` returns the time and this proxy's first waiters.
    pub(super) fn poll_notice(
        &mut self,
        senders: &Senders,
        now: Moment,
        round_trip: Duration,
        list: impl FnOnce() -> (Arrival, Vec<Listed>),
    ) -> Option<QueueNotice> {
        self.round_trip = round_trip;
        self.notice_due(senders, now).filter(|due| *due <= now)?;
        let (time, first) = list();
        let first = if self.own.head.is_some() { first } else { Vec::new() };
        let listing = Listing { sender: self.sender, time, count: self.own.count, first };
        let mut notice = QueueNotice { listing: listing.clone(), round_trip, ..core::mem::take(&mut self.next) };
        if self.roll_call_due(senders, now).is_some_and(|due| due <= now) {
            notice.roll_call.get_or_insert(RollCall::Ahead);
        }
        self.handle_roll_call(&notice, now);

        if core::mem::replace(&mut self.owed, Owed::Nothing) == Owed::Summary {
            self.summarize(&mut notice, now);
        }
        if notice.departures.len() > DEPARTURES_PER_NOTICE {
            self.next.departures = notice.departures.split_off(DEPARTURES_PER_NOTICE);
            self.owe(Owed::Answer);
        }
        self.sent = Some((listing, now));
        self.active_at = now;
        Some(notice)
    }

    /// Makes any owed notice due, because the proxy is shutting down.
    pub(super) fn flush(&mut self) {
        if self.owed != Owed::Nothing {
            self.owe(Owed::Answer);
        }
    }

    /// Forgets what has expired. Returns whether the roster is still needed.
    pub(super) fn sweep(&mut self, senders: &mut Senders, now: Moment) -> bool {
        let vouched = self
            .peers
            .live(now)
            .filter(|peer| peer.listing.count > 0)
            .filter_map(|peer| senders.vouched_at(&peer.listing));
        let active_at = vouched.fold(self.active_at, Moment::max);
        let is_active = self.own.count > 0 || now < active_at.after(REMOTE_WAITER_TTL * 3 / 5);

        for peer in self.peers.waiting().filter(|peer| !is_active || peer.answer_by <= now) {
            senders.handle_loss(peer.listing.sender);
        }
        self.peers.sweep(now);
        if is_active {
            return true;
        }

        // The first proxy would have sent a heartbeat, so all are gone, or this one has missed notices.
        self.next.wants_summary |= self.waiters(now) > 0;
        self.peers.forget_listings();
        self.notice_due(senders, now).is_some() || self.peers.kept(now).next().is_some()
    }

    fn owe(&mut self, owed: Owed) {
        self.owed = self.owed.max(owed);
    }

    fn place(&self) -> Option<Place> {
        self.own.head.map(|head| (head.arrival, self.sender))
    }

    fn blockers(&self, waiter: Listed, now: Moment) -> impl Iterator<Item = &Peer> {
        self.peers.live(now).filter(move |peer| peer.ahead_of(waiter, self.sender) > 0)
    }

    fn first_blocker(&self, now: Moment) -> Option<&Peer> {
        self.blockers(self.own.head?, now).min_by_key(|peer| peer.place())
    }

    /// Whether this proxy is the one to answer `asker`. If no other has waiters, all that keep positions do.
    fn is_first_beside(&self, asker: u64, now: Moment) -> bool {
        let first = self.peers.live(now).filter_map(Peer::place).filter(|(_, sender)| *sender != asker).min();
        match self.place() {
            Some(own) => first.is_none_or(|first| own < first),
            None => first.is_none() && self.peers.kept(now).next().is_some(),
        }
    }

    fn summarize(&self, notice: &mut QueueNotice, now: Moment) {
        let mut waiting: Vec<&Peer> = self.peers.live(now).filter(|peer| peer.place().is_some()).collect();
        waiting.sort_unstable_by_key(|peer| peer.place());
        let head_of = |peer: &Peer| Listing { first: peer.listing.first[..1].to_vec(), ..peer.listing };
        notice.relayed = waiting.into_iter().take(RELAYED_LISTINGS).map(head_of).collect();
        notice.departures.retain(|departure| departure.kept_for.is_zero());
        notice.departures.extend(self.peers.kept(now));
    }

    fn watch(&mut self, now: Moment) {
        let first = self.first_blocker(now).map(|peer| peer.listing.sender);
        if first != self.watched.map(|(sender, _)| sender) {
            // A new waiter counts the silence so far, or one for several keys would wait it out for each.
            let silent_since = if self.watched.is_none() { self.active_at } else { now };
            let expected_at = if self.is_released { now } else { silent_since.after(QUEUE_ANNOUNCE_INTERVAL).max(now) };
            self.watched = first.map(|sender| (sender, expected_at));
        }
    }

    /// Every proxy times a roll call, so that all pass over the same peers.
    fn handle_roll_call(&mut self, notice: &QueueNotice, now: Moment) {
        let QueueNotice { listing: caller, round_trip, roll_call: Some(roll_call), .. } = notice else { return };
        let first = caller.first.first().filter(|_| *roll_call == RollCall::Ahead);
        let limit = first.map(|first| (first.arrival, caller.sender));
        let is_asked = |place: Option<Place>| place.is_some_and(|place| limit.is_none_or(|limit| place < limit));
        // An answer can overtake the roll call through another primary. It then has a later time.
        // The call is also its own sender's answer.
        let has_answered = |peer: &Peer| {
            peer.listing.sender == caller.sender || caller.sender != self.sender && peer.listing.time > caller.time
        };
        for peer in self.peers.live_mut(now).filter(|peer| is_asked(peer.place()) && !has_answered(peer)) {
            let timeout = ROLL_CALL_TIMEOUT + 2 * peer.round_trip.max(*round_trip).max(self.round_trip);
            peer.answer_by = peer.answer_by.min(now.after(timeout));
        }
        if caller.sender != self.sender && is_asked(self.place()) {
            self.owe(Owed::Answer);
        }
    }

    /// Proxies further back wait longer, so that usually only the second one calls the roll.
    fn roll_call_due(&self, senders: &Senders, now: Moment) -> Option<Moment> {
        let (_, expected_at) = self.watched?;
        let first = self.first_blocker(now).filter(|first| first.answer_by == Moment::END)?;
        let rank = self.blockers(self.own.head?, now).count().checked_ilog2()?;

        // A heartbeat does not show that its sender has learned of a release.
        let vouched_at = senders.vouched_at(&first.listing).filter(|_| !self.is_released);
        let expected_at = vouched_at.map_or(expected_at, |at| expected_at.max(at.after(QUEUE_ANNOUNCE_INTERVAL)));
        Some(expected_at.after((ROLL_CALL_DELAY + 2 * self.round_trip.max(first.round_trip)) * (rank + 1)))
    }

    fn notice_due(&self, senders: &Senders, now: Moment) -> Option<Moment> {
        let Some((sent, sent_at)) = &self.sent else { return (self.owed != Owed::Nothing).then_some(now) };
        let gap = match self.owed {
            Owed::Nothing if self.own.count == 0 => return None,
            // Notices that are due together share a message.
            Owed::Nothing => {
                QUEUE_REFRESH_INTERVAL.saturating_sub(Duration::from_micros(sent_at.as_micros() % 100_000))
            }
            Owed::Change => self.gap_after(sent.first.first().copied(), now),
            Owed::Answer | Owed::Summary => Duration::ZERO,
        };
        Some(sent_at.after(gap).min(self.roll_call_due(senders, now).unwrap_or(Moment::END)))
    }

    /// Returns the pause before a change is published, after a notice with the head `sent`.
    fn gap_after(&self, sent: Option<Listed>, now: Moment) -> Duration {
        if self.has_peers() {
            let keeps_turn = sent == self.own.head || sent.is_some() && self.may_hand_over(now);
            return if keeps_turn { NOTICE_GAP } else { Duration::ZERO };
        }
        let blocks_all = [sent, self.own.head].iter().all(|head| head.is_some_and(|it| it.access == Access::Exclusive));
        if blocks_all && self.next.departures.is_empty() { COUNT_GAP } else { NOTICE_GAP }
    }
}

#[cfg(test)]
mod tests;
