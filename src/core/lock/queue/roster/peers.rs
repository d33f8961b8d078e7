//! What the other proxies' notices say about one lock: who waits there, and which positions are kept for a retry.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::limits::{PERMITS, QUEUE_REFRESH_INTERVAL, REMOTE_WAITER_TTL, ROSTER_PEERS, ROSTER_POSITIONS};
use crate::lock::queue::Access;
use crate::lock::queue::notice::{Departure, Listed, Listing, OwnerHash};
use crate::lock::{Arrival, Moment};

/// A place in the order of all waiters: the arrival time, and the proxy's ID to break ties.
pub(super) type Place = (Arrival, u64);

#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) listing: Listing,
    source: Source,
    pub(super) round_trip: Duration,
    pub(super) heard_at: Moment,
    /// When it is passed over, unless it answers a roll call. [`Moment::END`] if it has not been called.
    pub(super) answer_by: Moment,
}

/// Where a listing is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// Its own proxy, which lists its first writer.
    Sender,
    /// Another proxy's summary.
    Summary,
}

impl Peer {
    /// The place of its first waiter.
    pub(super) fn place(&self) -> Option<Place> {
        self.listing.first.first().map(|first| (first.arrival, self.listing.sender))
    }

    /// Whether `waiter` has its place from a request in this listing, which may have been served already.
    pub(super) fn lists_previous_request(&self, waiter: Listed) -> bool {
        let is_previous = |it: &Listed| (it.owner, it.arrival.just_after()) == (waiter.owner, waiter.arrival);
        waiter.owner.is_some() && self.listing.first.iter().any(is_previous)
    }

    /// Returns how many of its waiters must be served before `waiter` of the proxy `sender`. Unlisted ones may have to.
    pub(super) fn ahead_of(&self, waiter: Listed, sender: u64) -> usize {
        let Listing { first, count, .. } = &self.listing;
        let is_earlier = |other: &&Listed| (other.arrival, self.listing.sender) < (waiter.arrival, sender);
        let earlier = &first[..first.iter().take_while(is_earlier).count()];
        if self.lists_previous_request(waiter) {
            // It gets no surplus permit either.
            return PERMITS.into();
        }

        let may_hide_conflicts = waiter.access != Access::Shared || self.source == Source::Summary;
        let unlisted = if may_hide_conflicts && earlier.len() == first.len().max(1) {
            count.saturating_sub(first.len())
        } else {
            0
        };
        earlier.iter().filter(|other| other.access.conflicts_with(waiter.access)).count() + unlisted
    }

    /// Whether one of those is not merely lingering.
    pub(super) fn has_present_ahead_of(&self, waiter: Listed, sender: u64) -> bool {
        let is_ahead = |it: &&Listed| it.arrival <= waiter.arrival && it.access.conflicts_with(waiter.access);
        let lingering = self.listing.first.iter().filter(is_ahead).filter(|it| it.is_lingering).count();
        self.ahead_of(waiter, sender).min(self.listing.count) > lingering
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Peers {
    /// A peer stays for a while without waiters, so that a late copy of an older notice is recognized.
    by_sender: BTreeMap<u64, Peer>,
    /// The arrival times of waiters that have left any proxy, and until when they are kept.
    kept: BTreeMap<OwnerHash, (Arrival, Moment)>,
}

impl Peers {
    /// Stores a listing, and returns true, unless it is outdated.
    pub(super) fn insert(&mut self, listing: &Listing, source: Source, round_trip: Duration, now: Moment) -> bool {
        let known = self.by_sender.get(&listing.sender);
        let is_new = known.map_or(self.by_sender.len() < ROSTER_PEERS, |known| known.listing.time < listing.time);
        if is_new {
            let peer = Peer { listing: listing.clone(), source, round_trip, heard_at: now, answer_by: Moment::END };
            self.by_sender.insert(listing.sender, peer);
        }
        is_new
    }

    /// The peers that list waiters, even if they are passed over.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &Peer> {
        self.by_sender.values().filter(|peer| peer.listing.count > 0)
    }

    /// The peers that are not passed over.
    pub(super) fn live(&self, now: Moment) -> impl Iterator<Item = &Peer> {
        self.by_sender.values().filter(move |peer| now < peer.answer_by)
    }

    pub(super) fn live_mut(&mut self, now: Moment) -> impl Iterator<Item = &mut Peer> {
        self.by_sender.values_mut().filter(move |peer| now < peer.answer_by)
    }

    pub(super) fn contains(&self, sender: u64) -> bool {
        self.by_sender.contains_key(&sender)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_sender.is_empty()
    }

    /// Returns the arrival time for a retry of `owner`. While its previous request is listed, the retry is behind that
    /// one, which may have been served a moment ago.
    pub(super) fn arrival_of(&self, owner: OwnerHash, now: Moment) -> Option<Arrival> {
        let listed = self.live(now).flat_map(|peer| &peer.listing.first);
        let listed = listed.filter(|waiter| waiter.owner == Some(owner)).map(|waiter| waiter.arrival);
        let kept = self.kept.get(&owner).filter(|(_, until)| now < *until).map(|(arrival, _)| *arrival);

        let may_be_used = |arrival: Arrival| self.stranded(now).any(|(other, at)| other == owner && arrival <= at);
        listed.min().map(Arrival::just_after).or_else(|| kept.filter(|kept| !may_be_used(*kept)))
    }

    pub(super) fn depart(&mut self, Departure { owner, arrival, kept_for }: Departure, now: Moment) {
        if kept_for.is_zero() {
            // A position is valid for one grant, even if a dead proxy still lists it.
            self.kept.remove(&owner);
            let listed = self.by_sender.values_mut().flat_map(|peer| &mut peer.listing.first);
            listed.filter(|it| it.owner == Some(owner) && it.arrival <= arrival).for_each(|it| it.owner = None);
        } else if self.kept.len() < ROSTER_POSITIONS || self.kept.contains_key(&owner) {
            self.kept.insert(owner, (arrival, now.after(kept_for)));
        }
    }

    pub(super) fn kept(&self, now: Moment) -> impl Iterator<Item = Departure> {
        let kept = self.kept.iter().filter(move |(_, (_, until))| now < *until);
        kept.map(move |(&owner, &(arrival, until))| Departure { owner, arrival, kept_for: until.since(now) })
    }

    /// The owners that wait at peers which are passed over. Such a peer may have served them before it fell silent.
    pub(super) fn stranded(&self, now: Moment) -> impl Iterator<Item = (OwnerHash, Arrival)> {
        let silent = self.by_sender.values().filter(move |peer| peer.answer_by <= now);
        silent.flat_map(|peer| &peer.listing.first).filter_map(|waiter| Some((waiter.owner?, waiter.arrival)))
    }

    pub(super) fn forget_listings(&mut self) {
        self.by_sender.clear();
    }

    pub(super) fn sweep(&mut self, now: Moment) {
        self.by_sender.retain(|_, peer| {
            let life = if peer.listing.count == 0 { REMOTE_WAITER_TTL } else { QUEUE_REFRESH_INTERVAL * 5 / 2 };
            now < peer.heard_at.after(life).min(peer.answer_by.after(REMOTE_WAITER_TTL))
        });
        self.kept.retain(|_, (_, until)| now < *until);
    }
}
