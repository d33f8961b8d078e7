//! The life of a member: its [`Standing`], and the [`Event`]s that change it.
//!
//! Any proxy may move a member on, by writing its marker. So a standing may skip the steps that happened between two reads.

use super::failover::Superseded;
use super::loss::Loss;
use super::peer::KnownPrimary;
use super::{Epoch, Marker, MarkerState, Membership, Name};
use crate::lock::Moment;

/// How far a primary's data can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Standing {
    /// No marker is known to describe its data: it is unread, empty, restarted, or a copy of another server.
    Unmarked(Option<Loss>),
    /// Another server has taken its place.
    Superseded(Superseded, Option<Loss>),
    /// This proxy knows of a loss that its marker does not show. Other proxies still go by that marker.
    Damaged(Loss, Phase),
    /// It may lack locks that are still held.
    Quarantined(Quarantine),
    /// It has restarted with every record that it has voted for, and does not vote yet.
    Intact(Quarantine),
    /// It votes only for reclaims. Has the time at which this proxy last renewed the marker.
    Grace(Quarantine, Option<Moment>),
    /// It has every lock that depends on its vote.
    Sound(Epoch),
}

/// The part of a standing that the marker shows to all proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Quarantined(Epoch),
    Grace(Epoch),
    Sound(Epoch),
}

/// What this proxy knows about one quarantine. It applies to no later loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Quarantine {
    pub(super) epoch: Epoch,
    /// Whether the loss cannot have cost a lock: the set is new and empty, or an operator has stated that none is held.
    pub(super) is_waived: bool,
    /// Whether a renewal has failed since the loss.
    pub(super) wants_grace: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    /// Another server answers at the primary's address, to which this loss still applies.
    NewServer(Option<Loss>),
    /// The marker has changed. It has a `phase` if it was written to this server process.
    Marked {
        phase: Option<Phase>,
        unrecorded: Option<Loss>,
    },
    Lost(Loss),
    /// A member knows of a later incarnation, or a failback has taken its next step.
    Superseded(Superseded),
    /// Its incarnation is the latest one.
    Current(Option<Phase>),
    /// The evidence on its disk has been weighed.
    DiskJudged {
        has_all_records: bool,
    },
    Waived,
    GraceWanted,
    MarkerWritten(Moment),
}

impl Standing {
    /// The transition function.
    fn after(self, event: Event) -> Self {
        match (self, event) {
            (_, Event::NewServer(loss)) => Self::Unmarked(loss),
            (_, Event::Superseded(step)) => Self::Superseded(step, self.loss()),

            // A superseded server's marker means nothing until its incarnation is current again.
            (Self::Superseded(step, _), Event::Marked { unrecorded, .. }) => Self::Superseded(step, unrecorded),
            (Self::Superseded(step, _), Event::Lost(loss)) => Self::Superseded(step, Some(loss)),
            (Self::Superseded(_, loss), Event::Current(phase)) => self.enter(phase, loss),

            (_, Event::Marked { phase, unrecorded }) => self.enter(phase, unrecorded),
            (_, Event::Lost(loss)) => self.enter(self.phase(), Some(loss)),

            (Self::Quarantined(it), Event::DiskJudged { has_all_records: true }) => Self::Intact(it),
            (Self::Intact(it), Event::DiskJudged { has_all_records: false }) => Self::Quarantined(it),

            (_, Event::Waived) => self.map_quarantine(|it| Quarantine { is_waived: true, ..it }),
            (_, Event::GraceWanted) => self.map_quarantine(|it| Quarantine { wants_grace: true, ..it }),
            (Self::Grace(it, _), Event::MarkerWritten(now)) => Self::Grace(it, Some(now)),

            (_, Event::Current(_) | Event::DiskJudged { .. } | Event::MarkerWritten(_)) => self,
        }
    }

    fn enter(self, phase: Option<Phase>, loss: Option<Loss>) -> Self {
        let quarantine = |epoch| match self.quarantine() {
            Some(ongoing) if ongoing.epoch == epoch => ongoing,
            _ => Quarantine { epoch, is_waived: false, wants_grace: false },
        };
        let renewed_at = if let Self::Grace(_, at) = self { at } else { None };

        match (phase, loss) {
            (None, _) => Self::Unmarked(loss),
            (Some(_), Some(it)) if it.taints_marker() => Self::Unmarked(loss),
            (Some(phase), Some(loss)) => Self::Damaged(loss, phase),
            (Some(Phase::Quarantined(epoch)), None) => Self::Quarantined(quarantine(epoch)),
            (Some(Phase::Grace(epoch)), None) => Self::Grace(quarantine(epoch), renewed_at),
            (Some(Phase::Sound(epoch)), None) => Self::Sound(epoch),
        }
    }

    fn map_quarantine(mut self, change: impl FnOnce(Quarantine) -> Quarantine) -> Self {
        if let Self::Quarantined(it) | Self::Intact(it) | Self::Grace(it, _) = &mut self {
            *it = change(*it);
        }
        self
    }

    /// Under one epoch, a member only moves towards voting, or is damaged. Only a new epoch repairs the damage.
    fn may_become(self, next: Self) -> bool {
        let (Some(before), Some(after)) = (self.phase(), next.phase()) else { return true };

        match (self, next) {
            (_, Self::Damaged(..)) => true,
            (Self::Damaged(..), _) => before.epoch() != after.epoch(),
            _ => !after.precedes(before),
        }
    }

    pub(super) const fn phase(self) -> Option<Phase> {
        match self {
            Self::Unmarked(_) | Self::Superseded(..) => None,
            Self::Damaged(_, phase) => Some(phase),
            Self::Quarantined(it) | Self::Intact(it) => Some(Phase::Quarantined(it.epoch)),
            Self::Grace(it, _) => Some(Phase::Grace(it.epoch)),
            Self::Sound(epoch) => Some(Phase::Sound(epoch)),
        }
    }

    pub(super) const fn quarantine(self) -> Option<Quarantine> {
        match self {
            Self::Quarantined(it) | Self::Intact(it) | Self::Grace(it, _) => Some(it),
            Self::Unmarked(_) | Self::Superseded(..) | Self::Damaged(..) | Self::Sound(_) => None,
        }
    }

    /// Returns the loss that its marker does not show yet.
    pub(super) const fn loss(self) -> Option<Loss> {
        match self {
            Self::Unmarked(loss) | Self::Superseded(_, loss) => loss,
            Self::Damaged(loss, _) => Some(loss),
            Self::Quarantined(_) | Self::Intact(_) | Self::Grace(..) | Self::Sound(_) => None,
        }
    }

    pub(super) const fn superseded(self) -> Option<Superseded> {
        if let Self::Superseded(step, _) = self { Some(step) } else { None }
    }

    /// Whether some proxy may count its votes.
    pub(super) const fn is_voter(self) -> bool {
        matches!(self, Self::Sound(_) | Self::Damaged(_, Phase::Sound(_)))
    }

    /// Whether all proxies know it to be in a quarantine, which includes a grace period.
    pub(super) const fn is_recovering(self) -> bool {
        matches!(self.phase(), Some(Phase::Quarantined(_) | Phase::Grace(_)))
    }

    /// Whether some proxy may reclaim locks on it.
    pub(super) const fn takes_reclaims(self) -> bool {
        matches!(self, Self::Grace(..) | Self::Damaged(_, Phase::Grace(_)))
    }

    /// Whether it skips its quarantine.
    pub(super) fn is_waived(self) -> bool {
        self.quarantine().is_some_and(|it| it.is_waived)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Unmarked(_) => "unmarked",
            Self::Superseded(..) => "superseded",
            Self::Damaged(..) => "damaged",
            Self::Quarantined(_) => "quarantined",
            Self::Intact(_) => "intact",
            Self::Grace(..) => "grace",
            Self::Sound(_) => "sound",
        }
    }
}

impl Phase {
    pub(super) const fn of(marker: &Marker) -> Self {
        match marker.state {
            MarkerState::Sound => Self::Sound(marker.epoch),
            MarkerState::Forgot if marker.is_in_grace => Self::Grace(marker.epoch),
            MarkerState::Forgot => Self::Quarantined(marker.epoch),
        }
    }

    pub(super) const fn epoch(self) -> Epoch {
        let (Self::Quarantined(epoch) | Self::Grace(epoch) | Self::Sound(epoch)) = self;
        epoch
    }

    /// Whether this is an earlier phase of the same recovery.
    pub(super) fn precedes(self, other: Self) -> bool {
        let is_earlier = matches!(
            (self, other),
            (Self::Quarantined(_), Self::Grace(_) | Self::Sound(_)) | (Self::Grace(_), Self::Sound(_))
        );
        is_earlier && self.epoch() == other.epoch()
    }
}

impl KnownPrimary {
    /// The only place in which a standing changes.
    pub(super) fn apply(&mut self, event: Event) {
        let next = self.standing.after(event);
        debug_assert!(self.standing.may_become(next), "{} goes from {:?} to {next:?}", self.name, self.standing);
        self.standing = next;
    }
}

impl Membership {
    /// Returns each configured primary's name, and that of its standing.
    pub fn standings(&self) -> impl Iterator<Item = (&Name, &'static str)> {
        self.peers.iter().map(|peer| (&peer.name, peer.standing.name()))
    }

    /// The rule of eligibility: returns the standing by which a primary votes, lets holders reclaim, is a source or is
    /// refilled. It counts as unmarked unless it is an undisputed member whose clock is trusted.
    pub(super) fn member_standing(&self, peer: &KnownPrimary, now: Moment) -> Standing {
        let is_eligible = self.is_undisputed_member(peer) && !peer.distrusts_clock(now);
        if is_eligible { peer.standing } else { Standing::Unmarked(None) }
    }

    pub(super) fn is_undisputed_member(&self, peer: &KnownPrimary) -> bool {
        self.rival.is_none() && self.holds_newest(peer)
    }
}
