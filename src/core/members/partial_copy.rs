//! Decides which *partial copies* a member needs: copies of one other member's long locks, where no refill gives it those.
//!
//! - A member that has to wait out its quarantine gets the fencing counters and the locks that will outlast it, from every sound
//!   member that answers. It does not vote before that. If an operator ends the wait, it gets all locks from all that answer.
//! - A sound member gets the long locks of the others if it is not [complete](super::age), or if they are older.
//!
//! A partial copy never opens a lock on the target, so that may vote or be in its grace period meanwhile. One that is refused at
//! the end of a quarantine keeps no member from voting, but that member stays young and incomplete.

use alloc::vec::Vec;
use core::time::Duration;

use super::age::{Age, nth_oldest};
use super::peer::KnownPrimary;
use super::standing::Standing;
use super::{Epoch, Marker, MarkerState, Members, Membership, RefillKind};
use crate::limits::{MARKING_RETRY_DELAY, PRIMARIES};
use crate::lock::{Moment, NodeId, NodeSet};

/// Describes a partial copy to one primary, the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialCopy {
    /// The target's marker.
    pub marker: Marker,
    pub source: NodeId,
    /// Records that expire before this time are not needed.
    pub from: Moment,
    /// The length of a quarantine.
    pub quarantine: Duration,
    /// Whether the source is read although it does not vote.
    pub reads_any_source: bool,
    /// Whether the target's vote waits for it.
    pub is_urgent: bool,
    pub ordered_at: Moment,
    age: Age,
}

/// The partial copies that this proxy has made to one primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Copies {
    /// The target's epoch, to which alone they apply.
    epoch: Epoch,
    /// By source.
    made: [Option<Copied>; PRIMARIES],
    pub(super) failed: NodeSet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Copied {
    /// From this time on, the target has all the records that the source had.
    from: Moment,
    /// The source's age before it was read, and when that was.
    age: Age,
    at: Moment,
}

impl KnownPrimary {
    fn copies(&self) -> Option<&Copies> {
        Some(&self.copies).filter(|copies| self.marker().is_some_and(|marker| marker.epoch == copies.epoch))
    }

    fn copied(&self, source: NodeId) -> Option<Copied> {
        self.copies()?.made[source.index()]
    }

    fn has_failed(&self, source: NodeId) -> bool {
        self.copies().is_some_and(|copies| copies.failed.contains(source))
    }
}

impl Membership {
    /// Returns the partial copies that the primary needs now. `is_barred` means that it cannot be refilled, whatever the sources.
    pub fn partial_copies(&self, node: NodeId, is_barred: bool, now: Moment) -> Vec<PartialCopy> {
        let peer = &self.peers[node.index()];
        let is_over = self.is_quarantine_over(peer, now);
        let has_refill = || {
            let order = self.refill_order(node, now).filter(|order| order.kind == RefillKind::Copy);
            !is_barred && order.is_some_and(|order| order.sources.len() >= order.needed)
        };
        let Some(marker) = peer.own_marker().filter(|_| !has_refill()) else { return Vec::new() };

        // A sound member gets no short lock, whose release could be under way.
        let left = match peer.standing {
            Standing::Sound(_) => self.quarantine(),
            _ if is_over => Duration::ZERO,
            _ => self.quarantine_left(peer, now),
        };

        let order = |source: NodeId| PartialCopy {
            marker: marker.clone(),
            source,
            from: now.after(left),
            quarantine: self.quarantine(),
            reads_any_source: !self.is_sound_source(&self.peers[source.index()], now),
            is_urgent: is_over && !peer.has_failed(source),
            age: self.peers[source.index()].age(),
            ordered_at: now,
        };
        self.uncopied_sources(peer, now).iter().map(order).collect()
    }

    /// Records that a partial copy has succeeded, with the records that last beyond `from`, or that it has failed.
    pub fn record_partial_copy(&mut self, node: NodeId, copy: &PartialCopy, from: Option<Moment>) {
        let copies = &mut self.peers[node.index()].copies;
        if copies.epoch != copy.marker.epoch {
            *copies = Copies { epoch: copy.marker.epoch, ..Copies::default() };
        }

        match from {
            Some(from) => copies.made[copy.source.index()] = Some(Copied { from, age: copy.age, at: copy.ordered_at }),
            None if copy.is_urgent || copy.marker.state == MarkerState::Sound => copies.failed.insert(copy.source),
            // It gets another try when the quarantine ends.
            None => {}
        }
        self.has_changed = true;
    }

    /// Whether the member lacks a partial copy that has not been tried yet.
    pub(super) fn awaits_partial_copy(&self, peer: &KnownPrimary, now: Moment) -> bool {
        self.uncopied_sources(peer, now).iter().any(|source| !peer.has_failed(source))
    }

    /// Returns how long the copies take that follow a removal, as far as they can be made.
    pub(super) fn partial_copies_left(&self, now: Moment) -> Option<Duration> {
        let left = |peer: &KnownPrimary| {
            if self.awaits_partial_copy(peer, now) {
                return Some(self.quarantine());
            }
            let last = self.others(peer).filter_map(|source| Some(peer.copied(source)?.from)).max()?;
            (now < last || self.age_after_copies(peer, peer.age(), now).is_complete)
                .then(|| last.since(now) + MARKING_RETRY_DELAY)
        };

        let has_shrunk = self.quorum().denying() > self.quorum().blocking();
        let incomplete = self.members().filter(|peer| self.is_sound_source(peer, now) && !peer.age().is_complete);
        incomplete.filter(|_| has_shrunk).filter_map(left).max()
    }

    /// Returns a member that is about to inherit a greater age. A refill from it would pass on its present one.
    pub fn maturing_member(&self, now: Moment) -> Option<NodeId> {
        let is_maturing = |node: &NodeId| {
            let peer = &self.peers[node.index()];
            let has_failed = self.others(peer).any(|source| peer.has_failed(source));
            self.is_sound_source(peer, now) && !has_failed && self.can_mature(peer, now)
        };
        let members = self.newest().into_iter().flat_map(Members::names).filter_map(|name| self.node_of(name));
        members.filter(|_| self.rules.refills).find(is_maturing)
    }

    /// Returns what the copies so far add to the member's `own` age.
    pub(super) fn age_after_copies(&self, peer: &KnownPrimary, own: Age, now: Moment) -> Age {
        let Some(newest) = self.newest.as_ref().filter(|_| !own.is_complete || !own.is_old()) else { return own };
        let copied = |source| peer.copied(source).filter(|copied| copied.from <= now);
        let ages = || self.others(peer).filter_map(copied).map(|copied| copied.age.after(now.since(copied.at)));
        let needed = self.needed_for_copy(newest, now);
        let total = newest.members.names().len();

        // A member that has lost its data too has only what it has got from the others.
        let has_nothing = |source: NodeId| {
            let other = &self.peers[source.index()];
            let has_lost = other.standing.is_recovering() && !self.may_be_intact(other);
            other.is_reachable_and_read() && (has_lost || self.is_in_first_wait(peer))
        };
        let has_read_all =
            self.others(peer).filter(|it| copied(*it).is_some() || has_nothing(*it)).count() + 1 == total;

        let whole = ages().filter(|age| age.is_complete || age.is_old()).count();
        let is_among_whole = own.is_old() && whole + 1 > total / 2;
        Age {
            time: nth_oldest(ages(), needed).map_or(own.time, |inherited| inherited.time.max(own.time)),
            is_complete: own.is_complete || has_read_all || whole >= needed || is_among_whole,
        }
    }

    fn uncopied_sources(&self, peer: &KnownPrimary, now: Moment) -> NodeSet {
        if !self.rules.refills || !peer.is_reachable_and_read() || !self.is_undisputed_member(peer) {
            return NodeSet::EMPTY;
        }

        match peer.standing {
            Standing::Sound(_) => self.sources_for_sound(peer, now),
            Standing::Quarantined(_) | Standing::Grace(..)
                if !self.is_in_first_wait(peer) && !self.may_be_intact(peer) =>
            {
                self.others(peer).filter(|source| self.is_source_for_quarantined(*source, peer, now)).collect()
            }
            _ => NodeSet::EMPTY,
        }
    }

    fn is_source_for_quarantined(&self, source: NodeId, peer: &KnownPrimary, now: Moment) -> bool {
        let other = &self.peers[source.index()];
        if peer.standing.is_waived() {
            let may_have_locks = other.is_reachable_and_read() && other.standing.phase().is_some();
            return may_have_locks && peer.copied(source).is_none_or(|copied| now < copied.from);
        }

        let is_intact = other.is_reachable_and_read() && matches!(other.standing, Standing::Intact(_));
        // A vote that the source casts later must void the one that the target has lost.
        let knows_loss =
            self.has_stored(source, peer) && self.knows_all_losses(peer) || self.is_quarantine_over(peer, now);
        (self.is_sound_source(other, now) || is_intact) && knows_loss && peer.copied(source).is_none()
    }

    fn sources_for_sound(&self, peer: &KnownPrimary, now: Moment) -> NodeSet {
        let own = peer.age();
        if own.is_complete && own.is_old() {
            return NodeSet::EMPTY;
        }

        let can_mature = self.can_mature(peer, now);
        let is_needed = |source: &NodeId| match peer.copied(*source) {
            None => can_mature || !own.is_complete,
            Some(copied) => can_mature && self.is_older(*source, copied.age.after(now.since(copied.at))),
        };
        self.sound_others(peer, now).filter(is_needed).collect()
    }

    /// Whether enough other members are older that their copies would raise its age.
    fn can_mature(&self, peer: &KnownPrimary, now: Moment) -> bool {
        let Some(newest) = &self.newest else { return false };
        let older = self.sound_others(peer, now).filter(|source| self.is_older(*source, peer.age()));
        older.count() >= self.needed_for_copy(newest, now).max(1)
    }

    fn is_older(&self, node: NodeId, age: Age) -> bool {
        self.peers[node.index()].age().exceeds(age, self.rules.drift, self.quarantine())
    }

    fn sound_others<'a>(&'a self, peer: &'a KnownPrimary, now: Moment) -> impl Iterator<Item = NodeId> + 'a {
        self.others(peer).filter(move |source| self.is_sound_source(&self.peers[source.index()], now))
    }

    fn others<'a>(&'a self, peer: &'a KnownPrimary) -> impl Iterator<Item = NodeId> + 'a {
        let names = self.newest().into_iter().flat_map(Members::names);
        names.filter(|name| **name != peer.name).filter_map(|name| self.node_of(name))
    }
}
