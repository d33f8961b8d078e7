//! Decides which quarantined members are *intact*: they have every record that they have voted for, each expiring at most
//! [`CLOCK_GAIN`] early. When too few members are sound, intact ones resume voting with those records.
//!
//! The evidence is a [`Seal`] that vouches for the member's marker. Whatever this proxy knows against it is recorded as a
//! further data loss, whose new epoch the seal does not vouch for.
//!
//! The design follows Kafka's marker of a clean shutdown (KIP-966). If enough others are sound, an intact member is
//! refilled like any other, so the failure of one member never depends on a disk. The exception is a member that was
//! unreachable while others resumed, and returns within one quarantine.
//!
//! A member is not intact if this proxy has seen a later stamp on its seal, if its clock has gained too much, or if
//! another member knows a later incarnation of it. That catches most restored backups.

use alloc::sync::Arc;

use super::peer::KnownPrimary;
use super::seal::Saves;
use super::standing::{Event, Standing};
use super::{
    ClockReading, DiskReading, Distrust, Incarnation, Marker, MarkerState, MemberKeys, Membership, Memory,
    NoVoteReason, Observation, QuarantineReason, Seal, SealState, SealStep,
};
use crate::limits::{CLOCK_GAIN, SEAL_LAPSE_MS};
use crate::lock::{Drift, Moment, NodeId};

/// What this proxy knows about one primary's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct KnownDisk {
    seal: Option<Seal>,
    /// When the read that showed `seal` was sent.
    asked: Option<Moment>,
    saves: Saves,
    /// Whether this proxy knows of a loss that the seal may not show yet.
    pub(super) is_doubted: bool,
    /// Why the latest restart is not trusted, if it is not.
    distrust: Distrust,
    /// The latest reading of the clock while the member was sound.
    last_sound: Option<ClockReading>,
    /// The latest stamp that was seen while the member was sound.
    stamp_ms: u64,
    /// Whether something other than a lack of sources keeps the member from being refilled.
    pub(super) is_unrefillable: bool,
    /// Until when it may have locks from before an outage in which other members have resumed from their disks.
    needed_until: Option<Moment>,
    /// The incarnation under which a seal was withdrawn that may still be on the disk.
    pub(super) withdrawn: Option<Incarnation>,
}

/// Inputs.
impl Membership {
    /// Records a periodic reading of the primary's seal and settings.
    pub fn observe_disk(&mut self, node: NodeId, reading: &DiskReading, clock: ClockReading) {
        let peer = &mut self.peers[node.index()];
        if reading.has_stranded_seal() && peer.run.as_ref() == Some(&reading.marker.run) {
            peer.disk.withdrawn = Some(peer.vector.own);
            self.has_changed = true;
        }
        // The seal of a member that has just become sound would make its quarantine look like a trusted restart.
        if reading.marker.state == MarkerState::Forgot || !peer.standing.is_recovering() {
            self.observe_seal(node, &reading.marker.run, reading.seal.clone(), clock);
        }
        if reading.is_misloaded() {
            self.distrust_disk(node, &reading.marker.run, Distrust::Misloaded);
        }
    }

    /// Records a read of the seal on the server `run`. A handshake must report it together with its first probe.
    pub fn observe_seal(&mut self, node: NodeId, run: &str, seal: Option<Seal>, clock: ClockReading) {
        let peer = &mut self.peers[node.index()];
        if peer.run.as_deref() != Some(run) || peer.disk.asked > Some(clock.asked) {
            return;
        }

        let is_news = peer.disk.seal.as_ref().map(Seal::body) != seal.as_ref().map(Seal::body);
        peer.store_seal(seal, clock);

        let doubt = peer.doubt_about_seal(clock, self.rules.drift);
        if let Some(doubt) = doubt.filter(|_| self.carries_seal(node)) {
            self.distrust_disk(node, run, doubt);
        }

        if is_news {
            self.recompute(clock.answered);
        } else {
            self.judge_disks();
        }
    }

    /// Returns what the proxy with this `id` must do about the primary's seal, or `None` if it must read it again first.
    pub fn seal_step(
        &mut self,
        node: NodeId,
        reading: &DiskReading,
        may_seal: bool,
        id: u64,
        now: Moment,
    ) -> Option<SealStep> {
        self.peers[node.index()].disk.saves.next(reading.next(may_seal), reading, id, now)
    }

    /// Records that the save after `reading` has written the snapshot `id`. Returns the next state of the seal.
    pub fn record_save(&mut self, node: NodeId, reading: &DiskReading, id: Arc<str>, now: Moment) -> SealState {
        self.peers[node.index()].disk.saves.succeed(reading, id, now)
    }

    /// Records that it has failed, or `has_collided` with another. A member whose seal stays on its disk must not vote.
    pub fn record_failed_save(&mut self, node: NodeId, reading: &DiskReading, has_collided: bool) {
        let peer = &mut self.peers[node.index()];
        let is_stuck = peer.disk.saves.fail(reading, has_collided);
        if is_stuck && peer.run.as_ref() == Some(&reading.marker.run) && peer.disk.distrust != Distrust::Unsaved {
            peer.disk.distrust = Distrust::Unsaved;
            self.has_changed = true;
            if peer.standing.is_voter() {
                peer.record_loss(QuarantineReason::Untrusted(Distrust::Unsaved));
            }
        }
    }

    /// Records why the seal with which the server `run` has restarted is no evidence.
    fn distrust_disk(&mut self, node: NodeId, run: &str, why: Distrust) {
        let peer = &mut self.peers[node.index()];
        if peer.run.as_deref() == Some(run) && !peer.disk.is_doubted {
            peer.disk.distrust = why;
            peer.disk.is_doubted = true;
            self.has_changed = true;
            if peer.has_valid_seal() {
                peer.record_loss(QuarantineReason::Untrusted(why));
            }
        }
    }

    /// Records whether something other than a lack of sources keeps this primary from being refilled.
    pub fn set_unrefillable(&mut self, node: NodeId, is_unrefillable: bool) {
        let known = &mut self.peers[node.index()].disk.is_unrefillable;
        self.has_changed |= core::mem::replace(known, is_unrefillable) != is_unrefillable;
    }

    /// Like [`end_batch`](Self::end_batch), for a refill. Returns whether the replies are those of a source.
    pub fn end_refill_batch(&mut self, node: NodeId, run: &str, probe: &Observation) -> Result<bool, NoVoteReason> {
        let before = self.peers[node.index()].standing;
        if let counts @ (Ok(()) | Err(NoVoteReason::Unconfirmed)) = self.end_batch(node, run, probe) {
            return counts.map(|()| true);
        }

        let peer = &self.peers[node.index()];
        let is_current = peer.run.as_deref() == Some(run) && peer.shows(probe.marker.as_ref());
        // Another proxy has just let it resume. Failing here would make the other members begin their waits again.
        let has_resumed =
            matches!((before, peer.standing), (Standing::Intact(it), Standing::Sound(epoch)) if it.epoch == epoch);
        Ok(is_current && (has_resumed || self.has_all_records(peer)))
    }

    pub(super) fn note_sound(&mut self, node: NodeId, clock: ClockReading) {
        let peer = &mut self.peers[node.index()];
        // A classified step is no gain of the next restart. Its own distrust outlasts that restart.
        if matches!(peer.standing, Standing::Sound(_)) && peer.clock.step.is_none() {
            peer.disk.last_sound = Some(clock);
            peer.disk.distrust = Distrust::Unsealed;
            peer.disk.needed_until = None;
        }
    }

    /// Members that stopped together seldom return together. The last must keep its records too, although the first are
    /// sound by then: it may be one of the two that have a lock, and a refill could replace that record by a blocker.
    pub(super) fn note_outage(&mut self, now: Moment) {
        if self.peers.iter().any(|peer| matches!(peer.standing, Standing::Intact(_))) && self.lacks_sound_sources(now) {
            let until = now.after(self.quarantine());
            self.peers.iter_mut().for_each(|peer| peer.disk.needed_until = Some(until));
        }
    }

    /// Refutes the seals that this proxy knows better than, and lets the others show that the set is established.
    pub(super) fn weigh_seals(&mut self) {
        for index in (0..self.peers.len()).filter(|_| self.rules.trusts_disk) {
            let is_outdated =
                self.may_be_intact(&self.peers[index]) && self.has_missed_an_incarnation(&self.peers[index]);
            let peer = &mut self.peers[index];
            if is_outdated {
                peer.disk.distrust = Distrust::Outdated;
                peer.disk.is_doubted = true;
            }

            // Another proxy, which lacks this one's knowledge, may have carried the seal over.
            if peer.disk.is_doubted && peer.standing.loss().is_none() && peer.has_valid_seal() {
                peer.record_loss(QuarantineReason::Untrusted(peer.disk.distrust));
            }
        }

        let has_intact = self.members().any(|peer| self.has_all_records(peer));
        self.has_seen_sound |= has_intact;
        if let Some(newest) = &mut self.newest {
            newest.is_established |= has_intact;
        }
        self.judge_disks();
    }

    fn judge_disks(&mut self) {
        for index in 0..self.peers.len() {
            let before = self.peers[index].standing;
            let has_all_records = self.has_all_records(&self.peers[index]);
            self.peers[index].apply(Event::DiskJudged { has_all_records });
            self.has_changed |= self.peers[index].standing != before;
        }
    }

    /// Whether a member knows an incarnation of `peer` that came after the data that `peer` has loaded.
    fn has_missed_an_incarnation(&self, peer: &KnownPrimary) -> bool {
        let own = peer.vector.entries.of(&peer.name);
        let vectors =
            self.peers.iter().filter(|other| other.carried() == self.newest()).map(|other| &other.vector.entries);
        let mut known = vectors.chain([&self.incarnations]).map(|vector| vector.of(&peer.name));

        match peer.own_marker() {
            // Another proxy may have marked this very restart since it was read. The next reading shows that.
            None if peer.is_busy || !peer.is_reachable_and_read() => false,
            Some(marker) if own.began_with(marker.epoch) => known.any(|other| other != own && !other.precedes(own)),
            marker => known.any(|other| other > own && !marker.is_some_and(|marker| other.began_with(marker.epoch))),
        }
    }
}

/// Outputs.
impl Membership {
    /// Whether the primary had a seal when it was last read.
    pub fn has_seal(&self, node: NodeId) -> bool {
        self.peers[node.index()].disk.seal.is_some()
    }

    /// Whether a write of the primary's marker must carry its seal over to the new run and epoch.
    pub fn carries_seal(&self, node: NodeId) -> bool {
        self.may_be_intact(&self.peers[node.index()])
    }

    /// Whether too few members are sound to grant a lock, but intact ones will change that.
    pub fn is_restoring(&self, now: Moment) -> bool {
        let Some(members) = self.newest().filter(|_| self.rules.trusts_disk && self.lacks_sound_sources(now)) else {
            return false;
        };

        let reachable = || self.members().filter(|peer| peer.is_reachable_and_read());
        let sources = reachable().filter(|peer| self.is_sound_source(peer, now) || self.may_be_intact(peer));
        let is_coming = |peer: &&KnownPrimary| !peer.disk.is_unrefillable && !peer.standing.takes_reclaims();
        sources.count() > members.names().len() / 2 && reachable().filter(is_coming).count() >= self.quorum().needed()
    }

    /// Returns why no attempt should be sent to this primary. It could not succeed, but its record would be in the way of a
    /// reclaim, or be copied as if it were a lock.
    pub fn refuses_attempts(&self, node: NodeId, now: Moment) -> Option<NoVoteReason> {
        match self.grace(node, now) {
            Some(grace) => Some(NoVoteReason::InGrace(grace.reason, grace.left)),
            None => self.votes(node, now).err().filter(|_| self.carries_seal(node) && self.is_restoring(now)),
        }
    }

    /// Whether any member may be intact.
    pub fn may_have_intact(&self) -> bool {
        self.members().any(|peer| self.may_be_intact(peer))
    }

    /// Returns the write that quarantines a member that has restarted with a valid seal. Its membership record counts as it
    /// did before, so this needs no witness.
    pub(super) fn restart_write(&self, peer: &KnownPrimary, found: &MemberKeys, forgot: &Marker) -> Option<MemberKeys> {
        (peer.own_marker().is_none() && self.may_be_intact(peer))
            .then(|| MemberKeys { marker: Some(self.encode_marker(forgot.clone())), ..found.clone() })
    }

    /// Returns why the primary is quarantined, with what is known about its disk.
    pub(super) fn reason_of(&self, peer: &KnownPrimary) -> QuarantineReason {
        let is_unsaved = peer.disk.distrust == Distrust::Unsaved && peer.is_exposed();
        match peer.reason {
            _ if is_unsaved => QuarantineReason::Untrusted(Distrust::Unsaved),
            _ if self.may_be_intact(peer) => QuarantineReason::Intact,
            QuarantineReason::Restarted if self.rules.trusts_disk => QuarantineReason::Untrusted(peer.disk.distrust),
            reason => reason,
        }
    }

    pub(super) fn has_all_records(&self, peer: &KnownPrimary) -> bool {
        self.may_be_intact(peer) && peer.has_valid_seal() && !peer.is_exposed()
    }

    /// Whether the member is intact, or will be once it has been marked and its disk has been checked.
    pub(super) fn may_be_intact(&self, peer: &KnownPrimary) -> bool {
        if !self.rules.trusts_disk || peer.disk.is_doubted || self.rival.is_some() {
            return false;
        }

        let is_member = self.newest().is_some_and(|it| peer.carried() == Some(it) && it.contains(&peer.name));
        is_member && peer.has_restarted_sealed()
    }

    /// Whether an intact member keeps its records. The failure of one member alone never depends on a disk.
    pub(super) fn needs_disk(&self, peer: &KnownPrimary, now: Moment) -> bool {
        self.lacks_sound_sources(now) || peer.disk.needed_until > Some(now)
    }

    pub(super) fn lacks_sound_sources(&self, now: Moment) -> bool {
        let sound = self.members().filter(|peer| self.is_sound_source(peer, now)).count();
        self.peers.iter().all(|peer| peer.is_reached.is_some())
            && self.newest.as_ref().is_some_and(|it| sound < self.needed_for_copy(it, now))
    }

    pub(super) fn is_sound_source(&self, peer: &KnownPrimary, now: Moment) -> bool {
        peer.is_reachable_and_read() && matches!(self.member_standing(peer, now), Standing::Sound(_))
    }
}

impl KnownPrimary {
    /// Whether its disk may have a seal that its next vote would make false. It must not begin to vote meanwhile.
    pub(super) fn is_exposed(&self) -> bool {
        self.disk.seal.as_ref().zip(self.run.as_ref()).is_some_and(|(seal, run)| !seal.is_checked(run))
    }

    /// Whether it is quarantined under a marker that its seal vouches for.
    fn has_valid_seal(&self) -> bool {
        self.standing.is_recovering() && self.is_vouched_for()
    }

    fn is_vouched_for(&self) -> bool {
        let (Some(seal), Some(marker)) = (&self.disk.seal, self.marker()) else { return false };
        seal.vouches_for(marker)
    }

    /// Whether it has loaded a seal for its data, and has lost nothing since.
    fn has_restarted_sealed(&self) -> bool {
        let (Some(seal), Some(marker)) = (&self.disk.seal, self.marker()) else { return false };
        let is_loaded = self.run.as_ref() != Some(&seal.run) && !matches!(seal.state, SealState::Void(_));

        match self.standing {
            Standing::Unmarked(None) | Standing::Superseded(_, None) => {
                is_loaded && self.is_vouched_for() && !marker.is_in_grace
            }
            Standing::Unmarked(_) | Standing::Superseded(..) | Standing::Damaged(..) | Standing::Sound(_) => false,
            // The seal may have been carried over since it was read.
            _ if is_loaded => self.disk.asked < self.epoch.map(|(_, since)| since),
            _ => self.is_vouched_for(),
        }
    }

    fn store_seal(&mut self, seal: Option<Seal>, clock: ClockReading) {
        let is_sound = self.memory(clock.answered) == Memory::Sound;
        if is_sound && let Some(seal) = &seal {
            self.disk.stamp_ms = seal.stamp_ms;
        }
        if self.shows(None) {
            self.disk.distrust = Distrust::Empty;
        }
        self.disk.seal = seal;
        self.disk.asked = Some(clock.asked);

        // A doubt has served its purpose once the seal no longer vouches for the marker.
        let is_current = self.standing.phase().is_some() && self.epoch.is_some_and(|(_, since)| since <= clock.asked);
        let is_refuted = is_current && !self.is_vouched_for();
        if self.standing.loss().is_none() && (is_sound || is_refuted) {
            self.disk.is_doubted = false;
        }
    }

    /// Compares the seal and the clock with what this proxy saw before the restart.
    fn doubt_about_seal(&self, clock: ClockReading, drift: Drift) -> Option<Distrust> {
        let seal = self.disk.seal.as_ref()?;
        if self.reason == QuarantineReason::FailedOver {
            return Some(Distrust::Replaced);
        }

        let before = self.disk.last_sound?;
        if clock.gain_since(before, drift) > CLOCK_GAIN {
            return Some(Distrust::ClockGained);
        }

        let expected_ms = self.disk.stamp_ms.max((before.micros / 1_000).saturating_sub(SEAL_LAPSE_MS));
        (seal.stamp_ms < expected_ms).then_some(Distrust::Outdated)
    }
}
