//! Opens a set whose primaries have markers, but no membership record, and gives it its first record.
//!
//! Markers are the older of the two stored formats. In such a set, a sound marker may also be on a server that has a copy
//! of another member's record.

use super::Membership;
use super::peer::KnownPrimary;
use crate::limits::RECHECK_DELAY;
use crate::lock::Moment;

impl Membership {
    /// Whether the set was begun without a membership record.
    pub(super) fn predates_records(&self) -> bool {
        self.peers.iter().filter(|peer| peer.is_unrecorded_voter()).count() > self.peers.len() / 2
    }

    /// Whether a voter of such a set gets the first record. The set may have been begun concurrently with a proposal.
    pub(super) fn joins_without_quarantine(&self, peer: &KnownPrimary) -> bool {
        let is_due = || match self.newest() {
            None => self.gets_first_record(peer, KnownPrimary::is_unrecorded_voter),
            Some(members) => self.rival.is_none() && members.contains(&peer.name) && peer.is_unrecorded_voter(),
        };
        self.is_proposal() && self.predates_records() && is_due()
    }

    pub(super) fn votes_without_record(&self, peer: &KnownPrimary) -> bool {
        peer.is_unrecorded_voter() && self.newest().is_none_or(|members| members.generation() == 1)
    }

    /// Assigns each primary the member name stored in its copy of the membership record. If two servers show the same
    /// name, each keeps its last unambiguous one.
    pub(super) fn assign_names(&mut self) {
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            let name = if self.shows_anothers_name(peer) { Some(&peer.certain_name) } else { peer.shown_name() };
            if let Some(name) = name.cloned() {
                self.peers[index].name = name;
            }
        }
        if self.peers.iter().all(|peer| peer.record().is_some() && !self.shows_anothers_name(peer)) {
            self.peers.iter_mut().for_each(|peer| peer.certain_name = peer.name.clone());
        }
    }

    /// Whether the record on another server gives that server the same member name.
    pub(super) fn shows_anothers_name(&self, peer: &KnownPrimary) -> bool {
        // Every batch asks, so the cheapest check comes first.
        let name = peer.recorded_name();
        let mut namesakes = self.peers.iter().filter(|it| !core::ptr::eq(*it, peer) && it.recorded_name() == name);
        let is_shown = |peer: &KnownPrimary| peer.is_reachable_and_read() && peer.shown_name().is_some();
        namesakes.any(|other| other.run != peer.run && is_shown(other) && is_shown(peer))
    }

    /// Returns when to mark a loss if too few sound primaries remain to write the first record. The primary then
    /// rejoins through a plain quarantine.
    pub(super) fn unrecorded_loss_due(&self, peer: &KnownPrimary) -> Option<Moment> {
        let is_whole =
            !self.is_new() && !self.predates_records() && self.peers.iter().all(KnownPrimary::is_reachable_and_read);
        Some(peer.observation.as_ref().filter(|_| is_whole)?.first.after(RECHECK_DELAY))
    }
}

impl KnownPrimary {
    /// Whether it has a marker that lets it vote, but no membership record.
    pub(super) fn is_unrecorded_voter(&self) -> bool {
        self.record().is_some_and(|kept| kept.parsed.is_none()) && self.standing.is_voter()
    }
}
