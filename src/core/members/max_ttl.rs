//! Raising and lowering `max_ttl`, which sets the length of a quarantine, and so says which locks are short.
//!
//! The smallest limit in the markers applies to new locks, and the largest `max_ttl` to quarantines. A proxy with a higher
//! setting raises both at once. Lowering takes an operator's command, and two steps:
//!
//! 1. Each marker gets the lower limit, and keeps its `max_ttl`. A vote counts only under a marker that the proxy has read, so
//!    this also binds a proxy that is cut off now.
//! 2. Once a proxy has seen that on every member for a whole quarantine, the longer locks have ended. It then lowers `max_ttl`.
//!
//! A proxy that still has the higher setting undoes either step by its raise.

use core::fmt;
use core::time::Duration;

use super::peer::KnownPrimary;
use super::standing::Standing;
use super::{Marker, Membership};
use crate::limits::ROUND_MAX_DURATION;
use crate::lock::{Moment, NodeId, Ttl};

/// The stored `max_ttl`, if it exceeds this proxy's setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excess {
    pub stored: Ttl,
    pub configured: Ttl,
    /// Whether every member has the limit of this proxy's setting, so that the stored value will follow.
    pub is_lowering: bool,
    /// How long that takes if all members keep voting.
    pub left: Duration,
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [stored, configured] = [self.stored, self.configured].map(Ttl::as_millis);
        if self.is_lowering {
            let left = self.left.as_secs() + 1;
            return write!(
                f,
                "max_ttl_ms falls from {stored} to {configured} in {left} s, when the longer locks have ended"
            );
        }
        write!(
            f,
            "the primaries store a max_ttl_ms of {stored}, above this proxy's {configured}, and pauses last that long. Once no \
             proxy has the higher value, run `redlock-proxy primaries lower-max-ttl`"
        )
    }
}

impl Membership {
    /// Changes this proxy's configured `max_ttl`. A higher explicit value is then written into the members' markers. A
    /// lower one shortens no quarantine, because longer locks may still be held.
    pub fn set_max_ttl(&mut self, max_ttl: Ttl, is_explicit: bool) {
        self.rules.max_ttl = max_ttl;
        self.rules.is_max_ttl_explicit = is_explicit;
        self.explicit_max_ttl = self.explicit_max_ttl.max(is_explicit.then_some(max_ttl));
        self.has_changed = true;
    }

    /// Starts to lower the stored value to this proxy's setting. Returns false if some member does not vote.
    pub fn lower_max_ttl(&mut self) -> bool {
        if !self.are_all_sound() {
            return false;
        }
        for peer in &mut self.peers {
            peer.lowers_epoch = peer.marker().map(|marker| marker.epoch);
        }
        self.has_changed = true;
        true
    }

    /// Returns the longest ttl that a member of any age grants: the minimum of this proxy's `max_ttl` and the limits in the members'
    /// markers. Other proxies derive the length of a quarantine from the markers, so a longer lock could outlast one.
    pub fn max_ttl_limit(&self) -> Ttl {
        let members = self.peers.iter().filter(|peer| self.newest().is_none_or(|members| members.contains(&peer.name)));
        members.filter_map(KnownPrimary::marker).map(Marker::limit).fold(self.rules.max_ttl, Ttl::min)
    }

    /// Whether this proxy is writing its configured `max_ttl` into markers that have a lower one. It does so only while
    /// every member is connected: a member that it has not read does not limit the ttl, and could keep the lower value
    /// unnoticed.
    pub fn is_raising(&self) -> bool {
        self.rules.is_max_ttl_explicit
            && self.max_ttl_limit() < self.rules.max_ttl
            && self.are_all_members(|peer| peer.is_reached == Some(true) && peer.marker().is_some())
    }

    /// Returns the largest `max_ttl` that has been read since all members last voted.
    pub fn stored_max_ttl(&self) -> Option<Ttl> {
        self.stored_max_ttl
    }

    /// Returns the `max_ttl` in the primary's marker.
    pub fn max_ttl_of(&self, node: NodeId) -> Option<Ttl> {
        self.peers[node.index()].marker().map(|marker| marker.max_ttl)
    }

    /// Returns `None` unless quarantines are longer than this proxy's setting requires.
    pub fn max_ttl_excess(&self, now: Moment) -> Option<Excess> {
        let configured = self.rules.max_ttl;
        let stored = self.stored_max_ttl.filter(|stored| *stored > configured)?;
        let is_lowering = self.markers().all(|marker| marker.limit() <= configured);
        Some(Excess { stored, configured, is_lowering, left: self.longer_locks_end().since(now) })
    }

    /// Returns the `max_ttl` that determines the length of a quarantine.
    pub(super) fn largest_max_ttl(&self) -> Ttl {
        self.explicit_max_ttl.max(self.stored_max_ttl).unwrap_or(self.rules.max_ttl)
    }

    /// Returns the limit for a new marker, so that a data loss does not cancel a lowering.
    pub(super) fn pending_limit(&self) -> Option<Ttl> {
        self.markers().filter_map(|marker| marker.lowered_to).max().filter(|limit| *limit < self.largest_max_ttl())
    }

    /// While all members vote, their markers cover every lock, and higher values from before a lowering can be forgotten.
    pub(super) fn forget_higher_max_ttl(&mut self) {
        if self.are_all_sound() {
            self.stored_max_ttl = self.markers().map(|marker| marker.max_ttl).max();
            self.explicit_max_ttl = self.rules.is_max_ttl_explicit.then_some(self.rules.max_ttl);
        }
    }

    /// Returns the next step of a raise or a lowering for a sound member, and when it is due.
    pub(super) fn max_ttl_write(&self, peer: &KnownPrimary, marker: &Marker, now: Moment) -> Option<(Marker, Moment)> {
        let configured = self.rules.max_ttl;
        let is_raised = marker.limit() < configured && self.is_raising();
        let is_lowered = marker.limit() > configured && peer.lowers_epoch == Some(marker.epoch);
        if is_raised || is_lowered {
            let lowered_to = Some(configured).filter(|limit| *limit < marker.max_ttl);
            return Some((Marker { max_ttl: marker.max_ttl.max(configured), lowered_to, ..marker.clone() }, now));
        }

        let limit = marker.lowered_to?;
        if !self.are_all_sound() || self.markers().any(|other| other.limit() > limit) {
            return None;
        }
        Some((Marker { max_ttl: limit, lowered_to: None, ..marker.clone() }, self.longer_locks_end()))
    }

    /// Returns when the locks have ended that were granted before the members got their present limits.
    fn longer_locks_end(&self) -> Moment {
        let is_lowering = |peer: &&KnownPrimary| peer.marker().is_some_and(|marker| marker.lowered_to.is_some());
        let limited_at = self.members().filter(is_lowering).filter_map(|peer| Some(peer.observation.as_ref()?.first));
        // A request from before the limit may still have been queued.
        limited_at.max().unwrap_or_default().after(ROUND_MAX_DURATION + self.quarantine())
    }

    fn markers(&self) -> impl Iterator<Item = &Marker> {
        self.members().filter_map(KnownPrimary::marker)
    }

    fn are_all_sound(&self) -> bool {
        self.are_all_members(|peer| {
            peer.is_reachable_and_read() && matches!(peer.standing, Standing::Sound(_)) && self.holds_newest(peer)
        })
    }

    fn are_all_members(&self, is_so: impl Fn(&KnownPrimary) -> bool) -> bool {
        self.newest().is_some_and(|members| self.members().filter(|peer| is_so(peer)).count() == members.names().len())
    }
}
