//! A data loss that this proxy has detected, from then until a new marker shows it to all proxies.

use super::peer::KnownPrimary;
use super::standing::{Event, Phase, Standing};
use super::{Epoch, Incarnations, Marker, MarkerState, Observation, QuarantineReason};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Loss {
    pub(super) reason: QuarantineReason,
    stale: StaleMarker,
}

/// The marker from before a detected loss, which proves nothing about the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum StaleMarker {
    /// Whichever marker is read next.
    NotReadYet,
    Unmarked,
    Epoch(Epoch),
}

impl Loss {
    /// After a role change or a slot migration, anything read from the primary may be incomplete or another server's
    /// data, even its marker. After a clock jump or an eviction, only locks are missing.
    pub(super) fn taints_marker(self) -> bool {
        self.reason.taints_marker()
    }

    /// Whether a marker with this `epoch` accounts for the loss. A raise of `max_ttl` and a change of the members bring a
    /// new epoch too, so it must be one that `follows_loss`.
    fn is_recorded_by(self, epoch: Epoch, follows_loss: bool) -> bool {
        match self.stale {
            StaleMarker::NotReadYet => false,
            StaleMarker::Unmarked => true,
            StaleMarker::Epoch(stale) => stale != epoch && follows_loss,
        }
    }
}

impl KnownPrimary {
    /// Records a data loss that the primary's marker does not show.
    pub(super) fn record_loss(&mut self, reason: QuarantineReason) {
        self.waived_at = None;
        self.disk.is_doubted = true;

        if reason.taints_marker() {
            self.observation = None;
            self.apply(Event::Lost(Loss { reason, stale: StaleMarker::NotReadYet }));
        } else if !self.has_tainted_marker() {
            self.apply(Event::Lost(Loss { reason, stale: self.latest_marker() }));
        }
    }

    pub(super) fn has_tainted_marker(&self) -> bool {
        self.standing.loss().is_some_and(Loss::taints_marker)
    }

    fn latest_marker(&self) -> StaleMarker {
        match (&self.observation, self.epoch) {
            (Some(read), _) => read.marker.as_ref().map_or(StaleMarker::Unmarked, |it| StaleMarker::Epoch(it.epoch)),
            (None, Some((epoch, _))) => StaleMarker::Epoch(epoch),
            (None, None) => StaleMarker::NotReadYet,
        }
    }

    /// Takes in that a probe has found no marker. Returns the loss that is still unrecorded.
    pub(super) fn read_missing_marker(&mut self) -> Option<Loss> {
        if self.marker().is_some() {
            self.reason = QuarantineReason::Flushed;
            self.waived_at = None;
        }
        if self.epoch.is_some() {
            // It had a marker, so it may have lost locks granted since.
            self.was_blank = Some(false);
        }

        let mut loss = self.standing.loss()?;
        if loss.stale == StaleMarker::NotReadYet {
            loss.stale = StaleMarker::Unmarked;
        }
        Some(loss)
    }

    /// Takes in a new `marker` of this set. Returns the loss that is still unrecorded.
    pub(super) fn read_marker(&mut self, marker: &Marker, probe: &Observation) -> Option<Loss> {
        let incarnations = probe.incarnations.as_deref().and_then(Incarnations::parse).unwrap_or_default();
        let incarnation = incarnations.of(&self.name);
        let is_sound = marker.state == MarkerState::Sound;
        let follows_loss = !is_sound || incarnation > self.vector.own || incarnation.began_with(marker.epoch);
        let has_recovered = is_sound && self.epoch.is_some() && self.vector.own.precedes(incarnation);

        // A marker goes back if the server has been a replica of an earlier copy of itself.
        if self.standing.phase().is_some_and(|before| Phase::of(marker).precedes(before)) {
            self.record_loss(QuarantineReason::FailedOver);
        }

        if self.epoch.is_none_or(|(epoch, _)| epoch != marker.epoch) {
            self.reason = self.reason_for_new_epoch(marker);
            self.epoch = Some((marker.epoch, probe.clock.answered));
            self.clock.step.take_if(|_| follows_loss);
        }
        self.server.has_had_grace = marker.is_in_grace && self.run.as_ref() == Some(&marker.run);

        let mut loss = self.standing.loss()?;
        if has_recovered && loss.taints_marker() {
            // Other proxies have restored its membership record meanwhile. This one may have no witness left for that.
            loss.reason = QuarantineReason::FailedOver;
        }
        if loss.is_recorded_by(marker.epoch, follows_loss) {
            self.reason = loss.reason;
            return None;
        }
        Some(Loss { stale: StaleMarker::Epoch(marker.epoch), ..loss })
    }

    /// A marker does not store its cause. So if another proxy has marked a loss that this one cannot explain, it assumes a flush.
    fn reason_for_new_epoch(&self, marker: &Marker) -> QuarantineReason {
        let previous = match (self.standing, self.marker()) {
            (Standing::Superseded(..), _) => return QuarantineReason::FailedBack,
            (Standing::Intact(_), _) => return QuarantineReason::Intact,
            (_, Some(previous)) if previous.run == marker.run && marker.state == MarkerState::Forgot => previous,
            _ => return self.reason,
        };

        let is_expected = self.clock.step.is_some() || self.is_half_marked() || self.standing.takes_reclaims();
        // Every proxy that has seen a role change or a slot migration marks it.
        let is_marked_again = previous.state == MarkerState::Forgot && self.reason.taints_marker();
        if is_expected || is_marked_again { self.reason } else { QuarantineReason::Flushed }
    }
}
