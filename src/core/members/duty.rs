//! Decides whether the newest membership record may be written on a member, and whether that quarantines it.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::peer::KnownPrimary;
use super::{Members, Membership, Name};
use crate::lock::{Moment, NodeId};

/// Whether a primary can be trusted to have all the locks that it granted, according to its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Memory {
    /// The primary has no marker that was written for its current data: it is new, has lost all data, or loaded its
    /// data from disk or another server.
    Blank,
    /// The primary may have lost locks that are still held.
    Forgot,
    Sound,
}

/// How many members were seen voting under a membership record: none, a minority or a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    NoVoter,
    Minority,
    Quorum,
}

/// The newest record, and the evidence that decides whether it may be written on a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Newest<'a> {
    pub members: &'a Members,
    pub support: Support,
    /// Whether the membership record is known not to be obsolete, so that it may be written on a member that has none.
    pub is_witnessed: bool,
    /// Whether the previous generation has been unable to form a quorum for long enough.
    pub admits_newcomer: bool,
}

/// How to update a primary's membership record. Every write is a compare-and-set against the values last read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Duty {
    Nothing,
    /// Write the set's first record. It changes no membership, so the marker stays.
    Join,
    /// Write the record, with a new epoch so that proxies notice it. The primary stays sound.
    Follow,
    /// Write the membership record, and quarantine the primary: its marker gets a new epoch and the state `forgot`.
    Quarantine,
}

/// Decides how to update the membership record on the primary `name`. `memory` says how far its data is trusted, and
/// `held` is the record that it stores, unless that was loaded from disk or another server.
pub fn duty(name: &Name, memory: Memory, held: Option<&Members>, newest: Newest<'_>) -> Duty {
    let Newest { members, support, is_witnessed, admits_newcomer } = newest;
    let is_newcomer = members.is_newcomer(name);
    let is_first = members.generation() == 1;
    if !members.contains(name) || held == Some(members) || (is_newcomer && !admits_newcomer) {
        return Duty::Nothing;
    }

    let only_if = |may: bool, duty| if may { duty } else { Duty::Nothing };
    let Some(held) = held else {
        return match memory {
            // It was marked sound before the set had a membership record.
            Memory::Sound if is_first => only_if(support != Support::NoVoter, Duty::Join),
            Memory::Forgot if is_first => only_if(is_witnessed, Duty::Join),
            _ => only_if(is_witnessed, Duty::Quarantine),
        };
    };

    let has_stayed = held.generation() == members.generation() - 1 && held.contains(name) && !is_newcomer;
    match (held.generation().cmp(&members.generation()), memory) {
        (Ordering::Less, Memory::Sound) if has_stayed => Duty::Follow,
        // It has lost data, or has missed a change and so may have been removed and added again.
        (Ordering::Less, _) => Duty::Quarantine,
        // A conflicting record of the same generation yields only to one that a quorum holds.
        (Ordering::Equal, Memory::Sound) => only_if(support == Support::Quorum && !is_first, Duty::Quarantine),
        // A competing proposal yields to a record under which a member already votes.
        (Ordering::Equal, _) => only_if(support != Support::NoVoter, Duty::Quarantine),
        (Ordering::Greater, _) => Duty::Nothing,
    }
}

impl Membership {
    pub(super) fn duty(&self, peer: &KnownPrimary, now: Moment) -> Duty {
        if self.joins_without_quarantine(peer) {
            return Duty::Join;
        }
        let Some(newest) = &self.newest else {
            let founds = self.is_new() && self.peers.iter().all(KnownPrimary::is_reachable_and_read);
            return if founds && self.gets_first_record(peer, |_| true) { Duty::Quarantine } else { Duty::Nothing };
        };
        let members = &newest.members;
        if self.rival.is_some() {
            return Duty::Nothing;
        }

        let support = match (self.is_confirmed(members), newest.is_established) {
            (true, _) => Support::Quorum,
            (false, true) => Support::Minority,
            (false, false) => Support::NoVoter,
        };
        let is_witnessed = self.is_witnessed(peer, now);
        let admits_newcomer = self.admits_newcomer(peer);
        duty(&peer.name, peer.memory(now), peer.held(), Newest { members, support, is_witnessed, admits_newcomer })
    }

    /// All proxies write the first record on the same server (the candidate with the lowest run id), whatever name they
    /// know it by. So if their lists or names differ, one proxy wins and the others read its record.
    pub(super) fn gets_first_record(&self, peer: &KnownPrimary, is_candidate: fn(&KnownPrimary) -> bool) -> bool {
        let candidates = self.peers.iter().filter(|other| other.is_reachable_and_read() && is_candidate(other));
        self.peers.iter().all(|other| other.is_reached.is_some())
            && candidates.min_by_key(|other| &other.run).is_some_and(|first| first.name == peer.name)
    }

    /// Returns whether the newest membership record may be written on a primary that has none.
    ///
    /// This requires evidence that the record was not already obsolete when this proxy first read the primary's current
    /// marker. One of three things suffices: a quorum was seen voting within the last `members_memory`, enough other
    /// members have been seen voting since that read, or all members have lost their data.
    pub(super) fn is_witnessed(&self, peer: &KnownPrimary, now: Moment) -> bool {
        let (Some(members), Some(observation)) = (self.newest(), &peer.observation) else { return false };
        let lost_at = observation.first;
        let other_count = members.names().len() - 1;
        let others = || self.members().filter(|other| other.name != peer.name);

        // Only its marker has expired, so the record is the one that it held.
        if peer.server.has_had_grace && peer.shows(None) && peer.carried() == Some(members) {
            return true;
        }

        let remembers_quorum =
            self.quorum_seen_at().is_some_and(|at| now.max(lost_at).since(at) < self.rules.members_memory);

        let witnesses = others().filter(|other| other.voted_at >= Some(lost_at)).count();
        let has_witnesses = witnesses >= members.quorum().needed().min(other_count);

        let answers = |other: &KnownPrimary| {
            other.was_read_since(lost_at) || (self.is_proposal() && other.is_reachable_and_read())
        };
        let is_total_loss =
            others().filter(|other| answers(other) && !other.standing.is_voter()).count() == other_count;

        remembers_quorum || has_witnesses || is_total_loss
    }

    /// Whether enough reachable members have a record to be witnesses, once they are up to date and sound.
    pub(super) fn expects_witnesses(&self) -> bool {
        let coming = self.members().filter(|peer| peer.is_reachable_and_read() && peer.held().is_some()).count();
        let needed = |members: &Members| members.quorum().needed().min(members.names().len() - 1);
        self.has_begun() && self.newest().is_some_and(|members| coming >= needed(members))
    }

    /// When a quorum was last seen voting under any record, by the oldest probe in that quorum.
    pub(super) fn quorum_seen_at(&self) -> Option<Moment> {
        let newest = self.newest.as_ref()?;
        let mut votes: Vec<Moment> = self.members().filter_map(|peer| peer.voted_at).collect();
        votes.sort_unstable();
        votes.into_iter().nth_back(newest.members.quorum().needed() - 1).max(newest.vouched_at)
    }

    /// Records when the primary was last seen voting or, for the newcomer, without the newest record.
    pub(super) fn note_vote(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let asked = peer.observation.as_ref().map(|observation| observation.asked);
        if self.holds_newest(peer) || self.votes_without_record(peer) {
            if peer.standing.is_voter() {
                self.peers[node.index()].voted_at = asked;
            }
        } else if let Some(newest) =
            self.newest.as_mut().filter(|it| it.members.is_newcomer(&peer.name) && peer.is_reachable_and_read())
        {
            newest.newcomer_out_at = asked;
        }

        // Every reachable primary has been probed again, so waiting links must recheck their tasks.
        if let Some(since) = self.wants_probes_since
            && self.peers.iter().all(|peer| !peer.is_reachable_and_read() || peer.was_read_since(since))
        {
            self.wants_probes_since = None;
            self.has_changed = true;
        }
    }
}
