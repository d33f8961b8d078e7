//! Decides how a quarantined member can vote again before its quarantine ends.
//!
//! A member is a source or a target, never both. So records are copied only from sound members, and only to one that is
//! neither intact nor in its grace period.

use alloc::vec::Vec;
use core::time::Duration;

use super::standing::Standing;
use super::{Generation, Marker, Members, Membership, QuarantineReason, sources_needed};
use crate::lock::{Moment, NodeId, SafetyBounds};

/// What the target of a [`RefillOrder`] needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefillKind {
    /// It may lack records, and gets those of the sources.
    Copy,
    /// It is intact, and too few members are sound. It keeps its own records, which are prolonged. The sources are not
    /// read: they are the sound or intact members, itself included, with which it has exchanged incarnations.
    Resume,
    /// It is intact or in its grace period. Others may count on its records, so it must [give that
    /// up](Membership::prepare_refill) before it gets any copy.
    Prepare,
}

/// Describes a primary to refill (the target), and its sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefillOrder {
    pub kind: RefillKind,
    /// The target's marker, in the state `forgot`.
    pub marker: Marker,
    /// When this proxy first read the target's membership record after the data loss.
    pub since: Moment,
    /// The current members.
    pub members: Members,
    /// The length of a quarantine.
    pub quarantine: Duration,
    /// The sources, each with its marker: the members that are connected, may vote, and have stored the target's new
    /// incarnation.
    pub sources: Vec<(NodeId, Marker)>,
    /// Number of sources that must be read to be sure of finding every lock. With fewer there is no refill, and the
    /// quarantine runs its full length.
    pub needed: usize,
}

impl Membership {
    /// Returns the plan for refilling a quarantined member, once it has an up-to-date crash vector.
    ///
    /// There is none while a step of any primary's clock is unexplained, since the faulty clock may be the proxy's own.
    pub fn refill_order(&self, node: NodeId, now: Moment) -> Option<RefillOrder> {
        let peer = &self.peers[node.index()];
        if peer.is_exposed() || self.rules.refills && self.is_quarantine_over(peer, now) {
            return None;
        }

        match peer.standing {
            Standing::Intact(_) if self.needs_disk(peer, now) => self.order(node, RefillKind::Resume, now),
            Standing::Intact(_) => self.order(node, RefillKind::Prepare, now),
            // Members that lost their data together leave their quarantines almost together.
            Standing::Grace(..) if self.quarantine_left(peer, now) < SafetyBounds::PROMPT * 2 => None,
            Standing::Grace(..) => {
                self.order(node, RefillKind::Prepare, now).filter(|it| it.sources.len() >= it.needed)
            }
            _ => self.order(node, RefillKind::Copy, now),
        }
    }

    /// Like [`refill_order`](Self::refill_order), for a copy that is under way. That may outlast the quarantine, since the
    /// member would otherwise wait for partial copies of the same locks.
    pub fn continued_refill_order(&self, node: NodeId, now: Moment) -> Option<RefillOrder> {
        let peer = &self.peers[node.index()];
        let may_continue = matches!(peer.standing, Standing::Quarantined(_))
            && !peer.is_exposed()
            && !peer.standing.is_waived()
            && self.awaits_partial_copy(peer, now);

        if may_continue { self.order(node, RefillKind::Copy, now) } else { self.refill_order(node, now) }
    }

    /// Carries out a [`RefillKind::Prepare`], if that still applies. The new epoch and incarnation void whatever is in
    /// flight. Every reclaim that the member has voted for is also on one of the sources.
    pub fn prepare_refill(&mut self, node: NodeId, order: &RefillOrder, now: Moment) {
        if self.refill_order(node, now).as_ref() == Some(order) {
            let reason = self.reason_of(&self.peers[node.index()]);
            let reason = if reason.taints_marker() { QuarantineReason::FailedOver } else { reason };
            self.peers[node.index()].record_loss(reason);
            self.has_changed = true;
        }
    }

    fn order(&self, node: NodeId, kind: RefillKind, now: Moment) -> Option<RefillOrder> {
        let peer = &self.peers[node.index()];
        let newest = self.newest.as_ref()?;
        let waits = self.member_standing(peer, now).quarantine().is_some() && self.knows_all_losses(peer);
        if !waits || self.peers.iter().any(|peer| peer.distrusts_clock(now)) {
            return None;
        }

        let (members, sources) = (newest.members.clone(), self.sources(node, kind == RefillKind::Resume, now));
        let needed =
            if kind == RefillKind::Resume { members.names().len() / 2 + 1 } else { self.needed_for_copy(newest, now) };

        let (marker, since) = (peer.marker()?.clone(), peer.record()?.since);
        Some(RefillOrder { kind, marker, since, members, quarantine: self.quarantine(), sources, needed })
    }

    pub(super) fn needed_for_copy(&self, newest: &Generation, now: Moment) -> usize {
        // The previous generation's locks are only certain to be on the members that stayed.
        let has_newcomer =
            self.members().any(|it| newest.members.is_newcomer(&it.name) && self.is_sound_source(it, now));
        let for_previous = if newest.is_settled { 0 } else { newest.previous_blocking() + usize::from(has_newcomer) };
        sources_needed(&newest.members).max(for_previous)
    }

    fn sources(&self, target: NodeId, includes_intact: bool, now: Moment) -> Vec<(NodeId, Marker)> {
        let members = self.newest().into_iter().flat_map(Members::names).filter_map(|name| self.node_of(name));
        let sources = members.filter(|node| self.is_source(*node, target, includes_intact, now));
        sources.filter_map(|node| Some((node, self.peers[node.index()].marker()?.clone()))).collect()
    }

    /// A source has all its records, and has stored the target's incarnation, so that its later votes void the lost ones.
    fn is_source(&self, node: NodeId, target: NodeId, includes_intact: bool, now: Moment) -> bool {
        let peer = &self.peers[node.index()];
        let has_records = match self.member_standing(peer, now) {
            Standing::Sound(_) => true,
            Standing::Intact(_) => includes_intact,
            _ => false,
        };

        has_records && peer.is_reachable_and_read() && self.has_stored(node, &self.peers[target.index()])
    }
}
