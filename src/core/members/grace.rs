//! The grace period: the part of a quarantine in which a member lets holders *reclaim* their locks.
//!
//! When too many members lose their data for a refill, no lock can be granted until the quarantine ends. So a holder whose
//! validity has not ended may safely go on, as in NFS (RFC 7530, section 9.6.2) and Chubby.
//!
//! Entering it changes the marker, which ends any refill in progress, but not the epoch, so the quarantine runs on.
//! Another loss brings a new marker, and so ends it. The marker is a lease, which expires unless a proxy
//! renews it. A copy without an expiry then shows that the server is still the member.
//!
//! Once a refill is possible and no proxy needs the grace period, the member [leaves it](Membership::prepare_refill) as if it
//! had lost its data again.
//!
//! A member enters it once a renewal with a known validity has failed, too few sound members answer for a grant, no
//! refill is possible, and a reachable majority has stored the new incarnations. After a failover behind a plain
//! address, all members must have stored them, since nothing else stops the old server. It enters no earlier than 5 s
//! plus drift after the loss. With Sentinel or host names, and a member unreachable, it waits 5 s more.
//!
//! A delayed reclaim grants nothing, but its write may still arrive. That write compares the marker, so it runs only in
//! the same grace period, and it never replaces a record that was reclaimed there. No other record matters on that
//! member, which refuses all rivals until every validity from before its loss has ended.
//!
//! # Limits
//!
//! - A lock is not reclaimed if a primary that has kept its data, and takes writes, lacks it. It may have been
//!   released.
//! - If all reachable primaries restart before a holder learns that another client has ended its lock, that holder gets
//!   the lock back if it renews first, within its validity.
//! - If a replaced majority's old servers still serve a proxy, a second holder is possible after one ttl, instead of
//!   after `max_ttl_ms`.
//! - `RUNLOCK` in a grace period is final, but also answers 1 for a lock that has expired.

use core::time::Duration;

use bytes::Bytes;

use super::peer::KnownPrimary;
use super::standing::{Event, Standing};
use super::{Epoch, Marker, MemberKeys, Membership, QuarantineReason, sources_needed};
use crate::limits::GRACE_RENEWAL;
use crate::lock::{Moment, NodeId};

/// One member's grace period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grace {
    /// The marker under which alone a record may be reclaimed.
    pub marker: Bytes,
    pub epoch: Epoch,
    pub reason: QuarantineReason,
    pub left: Duration,
    /// The whole length of a quarantine, which no reclaim's validity exceeds.
    pub quarantine: Duration,
    /// Whether the member's records are its own latest, so that a reclaim must not replace them.
    pub is_intact: bool,
}

impl Membership {
    /// Returns the primary's grace period, if it votes for reclaims.
    pub fn grace(&self, node: NodeId, now: Moment) -> Option<Grace> {
        let peer = &self.peers[node.index()];
        let Standing::Grace(quarantine, _) = self.member_standing(peer, now) else { return None };
        Some(Grace {
            marker: peer.observation.as_ref()?.value.clone()?,
            epoch: quarantine.epoch,
            reason: self.reason_of(peer),
            is_intact: self.has_all_records(peer),
            left: self.quarantine_left(peer, now),
            quarantine: self.quarantine(),
        })
    }

    /// The primaries whose markers show a grace period, whether or not they can vote in it.
    pub fn marked_for_grace(&self) -> impl Iterator<Item = NodeId> {
        self.quorum().nodes().filter(|node| self.peers[node.index()].standing.takes_reclaims())
    }

    /// Records the copy of a grace period's marker that a handshake has found after its first probe.
    pub fn recall_grace(&mut self, node: NodeId, marker: &Marker) {
        let peer = &mut self.peers[node.index()];
        if marker.set == self.rules.set && peer.shows(None) && peer.carried().is_some() {
            peer.server.has_had_grace = peer.run.as_ref() == Some(&marker.run);
            self.stored_max_ttl = self.stored_max_ttl.max(Some(marker.max_ttl));
            self.has_seen_sound = true;
            self.has_changed = true;
        }
    }

    /// Records whether the primary refuses writes. If so, it can store neither a renewal nor an incarnation.
    pub fn set_refuses_writes(&mut self, node: NodeId, refuses: bool) {
        self.has_changed |= core::mem::replace(&mut self.peers[node.index()].refuses_writes, refuses) != refuses;
    }

    /// Records that a renewal which could reclaim its lock has found no quorum.
    pub fn want_grace(&mut self) {
        for peer in &mut self.peers {
            self.has_changed |= peer.standing.quarantine().is_some_and(|it| !it.wants_grace);
            peer.apply(Event::GraceWanted);
        }
    }

    /// Whether members have lost their data, and the others that answer can neither grant a lock nor refill them.
    pub fn has_lost_majority(&self) -> bool {
        let Some(members) = self.newest() else { return false };

        // Members that are only unreachable may return with their records.
        if !self.members().any(|peer| peer.standing.is_recovering()) {
            return false;
        }

        let is_away = |peer: &KnownPrimary| peer.is_reached == Some(false) || peer.refuses_writes;
        let unusable = self.members().filter(|peer| peer.standing.is_recovering() || is_away(peer));
        let usable = members.names().len() - unusable.count();
        let can_grant = usable >= self.quorum().needed();
        let is_refillable = |peer: &KnownPrimary| peer.standing.is_recovering() && !peer.disk.is_unrefillable;
        let can_refill = usable >= sources_needed(members) && self.members().any(is_refillable);
        !can_grant && !can_refill
    }

    /// Returns the write that begins the primary's grace period, and when it is due.
    pub(super) fn grace_write(
        &self,
        peer: &KnownPrimary,
        found: &MemberKeys,
        now: Moment,
    ) -> Option<(MemberKeys, Moment)> {
        let (Standing::Quarantined(quarantine) | Standing::Intact(quarantine)) = peer.standing else { return None };

        let is_needed = quarantine.wants_grace && self.has_lost_majority() && !self.is_restoring(now);
        if !is_needed || !self.is_only_granter() || peer.is_exposed() {
            return None;
        }

        let due = now.after(self.lost_votes_end(peer)?.saturating_sub(peer.waited(now)));
        let marker = Marker { is_in_grace: true, ..peer.marker()?.clone() };
        Some((MemberKeys { marker: Some(marker.encode()), ..found.clone() }, due))
    }

    /// Whether no other list of members can grant a lock.
    fn is_only_granter(&self) -> bool {
        let is_settled = self.newest.as_ref().is_some_and(|newest| newest.is_settled);
        self.rival.is_none() && (is_settled || self.previous_blocked_for(Duration::ZERO).is_some())
    }

    /// Returns how long after the primary's loss no round counts a vote that it has lost. `None` if there is no bound.
    fn lost_votes_end(&self, peer: &KnownPrimary) -> Option<Duration> {
        let total = self.newest()?.names().len();
        let knows = |it: &KnownPrimary| it.standing.loss().is_none() && self.knows_all_losses(it);
        let knowing = self.members().filter(|it| knows(it)).count();

        // A member that knows of the losses can form no quorum with a replaced server.
        if knowing == total {
            return Some(self.bounds().grace_delay());
        }

        // One that is away can, so a replaced server must have stopped voting.
        let may_go_on_voting =
            self.members().any(|it| it.server.has_unfenced_predecessor && it.standing.is_recovering());
        if may_go_on_voting || knowing <= total / 2 || !knows(peer) {
            return None;
        }
        Some(self.bounds().grace_delay() + self.rules.confirmation)
    }
}

impl KnownPrimary {
    /// Returns when the marker of its grace period must be renewed.
    pub(super) fn grace_renewal(&self, now: Moment) -> Option<Moment> {
        let Standing::Grace(_, renewed_at) = self.standing else { return None };
        Some(renewed_at.map_or(now, |at| at.after(GRACE_RENEWAL)))
    }

    /// Records that a write of its marker begins, which renews that of a grace period.
    pub(super) fn begin_write(&mut self, now: Moment) {
        self.is_busy = true;
        self.apply(Event::MarkerWritten(now));
    }
}
