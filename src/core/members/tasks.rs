//! Decides what a link must write on its primary, and when.

use alloc::sync::Arc;

use bytes::Bytes;

use super::failover::Superseded;
use super::peer::KnownPrimary;
use super::standing::Standing;
use super::{Duty, Epoch, Marker, MarkerState, Membership};
use crate::limits::MARKING_RETRY_DELAY;
use crate::lock::{Moment, NodeId};

/// The raw marker, membership record and crash vector of a primary. `None` is an absent key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct MemberKeys {
    pub marker: Option<Bytes>,
    pub members: Option<Bytes>,
    pub incarnations: Option<Bytes>,
}

/// What a link must do next to maintain its primary's marker and membership record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MarkerTask {
    Nothing,
    /// Nothing to do now: call `Membership::task` again at this time.
    At(Moment),
    /// Probe the primary now, because a decision about it or another needs a fresh result.
    Probe,
    /// Compare-and-set, and read the keys back.
    Write {
        found: MemberKeys,
        written: MemberKeys,
    },
}

impl Membership {
    /// Returns what the link to this primary must do next. `epoch` is random, and used if the marker needs a new one.
    pub fn task(&mut self, node: NodeId, now: Moment, epoch: Epoch) -> MarkerTask {
        self.classify_clock_steps(now);
        let peer = &self.peers[node.index()];
        let (Some(observation), Some(record), Some(run)) = (&peer.observation, peer.record(), &peer.run) else {
            return MarkerTask::Nothing;
        };
        if peer.is_busy {
            return MarkerTask::Nothing;
        }

        if let Some(superseded) = peer.standing.superseded().filter(|superseded| *superseded != Superseded::FailingBack)
        {
            // The reply to the probe closes the connection.
            let must_probe = superseded.must_reconnect(now);
            self.peers[node.index()].is_busy = must_probe;
            return if must_probe { MarkerTask::Probe } else { MarkerTask::Nothing };
        }

        let found = MemberKeys {
            marker: observation.value.clone(),
            members: record.value.clone(),
            incarnations: peer.vector.value.clone(),
        };
        let forgot = Marker {
            set: Arc::clone(&self.rules.set),
            total: 0,
            max_ttl: self.largest_max_ttl(),
            lowered_to: self.pending_limit(),
            run: Arc::clone(run),
            epoch,
            state: MarkerState::Forgot,
            is_in_grace: false,
            needs_record: false,
        };
        let next = self.next_write(peer, &found, forgot, now);
        let next = next.map(|(written, due)| (self.with_age(peer, written, now), due));
        self.schedule(node, found, next, now)
    }

    /// Returns the most urgent write, and when it is due. `forgot` is the marker for a new quarantine.
    fn next_write(
        &self,
        peer: &KnownPrimary,
        found: &MemberKeys,
        forgot: Marker,
        now: Moment,
    ) -> Option<(MemberKeys, Moment)> {
        if let Some(written) = self.restart_write(peer, found, &forgot) {
            return Some((written, now));
        }
        if let Some(written) = self.record_write(peer, found, &forgot, now) {
            return Some((written, now));
        }
        if let Some(write) = self.incarnations_write(peer, found) {
            return Some(write);
        }

        let marking = self.marker_write(peer, forgot, now).map(|(marker, due)| {
            let members = self.newest().map(|members| members.encode_for(&peer.name)).or(found.members.clone());
            (MemberKeys { marker: Some(self.encode_marker(marker)), members, ..found.clone() }, due)
        });
        let writes = [
            marking,
            self.grace_write(peer, found, now),
            self.checkpoint_write(peer, found, now),
            self.age_write(peer, found, now),
        ];
        writes.into_iter().flatten().min_by_key(|(_, due)| *due)
    }

    /// Begins the `next` write if it is due, or else the renewal of a grace period, or else a probe.
    fn schedule(
        &mut self,
        node: NodeId,
        found: MemberKeys,
        next: Option<(MemberKeys, Moment)>,
        now: Moment,
    ) -> MarkerTask {
        let clock = &self.peers[node.index()].clock;
        let clock_due = match clock.step {
            Some(since) => Some(self.classification_deadline(since)),
            None => clock.ignored_until.filter(|until| now < *until),
        };

        let peer = &mut self.peers[node.index()];
        let write_due = next.as_ref().and_then(|(_, due)| peer.next_write_at.max(Some(*due)));
        if let Some((written, _)) = next
            && write_due <= Some(now)
        {
            peer.next_write_at = Some(now.after(MARKING_RETRY_DELAY));
            peer.begin_write(now);
            return MarkerTask::Write { found, written };
        }

        let renewal_due = peer.grace_renewal(now);
        if renewal_due.is_some_and(|due| due <= now) {
            peer.begin_write(now);
            return MarkerTask::Write { written: found.clone(), found };
        }

        if peer.observation.as_ref().map(|it| it.asked) < self.wants_probes_since {
            peer.is_busy = true;
            return MarkerTask::Probe;
        }

        let due = [write_due.or(clock_due), renewal_due].into_iter().flatten().min();
        due.map_or(MarkerTask::Nothing, MarkerTask::At)
    }

    /// Returns the write that carries out the primary's [`Duty`]. `forgot` is the marker for a new quarantine.
    fn record_write(
        &self,
        peer: &KnownPrimary,
        found: &MemberKeys,
        forgot: &Marker,
        now: Moment,
    ) -> Option<MemberKeys> {
        let record = || Some(self.newest_or_configured().encode_for(&peer.name));
        let marker = match self.duty(peer, now) {
            // The record is current, but names another member as its owner.
            Duty::Nothing if self.holds_newest(peer) && self.shows_anothers_name(peer) && found.members != record() => {
                found.marker.clone()?
            }
            Duty::Nothing => return None,
            Duty::Join => found.marker.clone()?,
            Duty::Follow => self.encode_marker(Marker { epoch: forgot.epoch, ..peer.marker()?.clone() }),
            // Compare-and-set cannot tell one empty state from a later one (the ABA problem), however long the write
            // was in flight. So write only a marker first. The record follows from a proxy that can still vouch for it
            // after reading that marker.
            Duty::Quarantine if found.marker.is_none() && found.members.is_none() && !self.is_proposal() => {
                return Some(MemberKeys { marker: Some(self.encode_marker(forgot.clone())), ..found.clone() });
            }
            Duty::Quarantine => self.encode_marker(forgot.clone()),
        };
        Some(MemberKeys { marker: Some(marker), members: record(), ..found.clone() })
    }

    /// Returns the marker that records a loss, ends a quarantine or changes `max_ttl`, and when it is due.
    fn marker_write(&self, peer: &KnownPrimary, forgot: Marker, now: Moment) -> Option<(Marker, Moment)> {
        if self.newest.is_some() && !self.is_undisputed_member(peer) {
            return None;
        }
        if self.newest.is_none() && peer.marker().is_none_or(|marker| marker.needs_record) {
            return Some((forgot, self.unrecorded_loss_due(peer)?));
        }

        match (peer.standing, peer.marker()) {
            (Standing::Unmarked(_) | Standing::Superseded(..) | Standing::Damaged(..), _) | (_, None) => {
                Some((forgot, now))
            }

            // Every change of a sound marker takes a new epoch.
            (Standing::Sound(_), Some(marker)) => {
                let (changed, due) = self.max_ttl_write(peer, marker, now)?;
                Some((Marker { epoch: forgot.epoch, ..changed }, due))
            }

            // The proxy that marked the loss may have missed a raise, and would end the quarantine too early.
            (_, Some(marker)) if marker.max_ttl < self.largest_max_ttl() => Some((forgot, now)),
            (_, Some(marker)) => {
                let end =
                    self.quarantine_end(peer, now).filter(|end| now < *end || !self.awaits_partial_copy(peer, now))?;
                Some((Marker { state: MarkerState::Sound, ..marker.clone() }, end))
            }
        }
    }

    /// Whether a quarantined member has waited for long enough. It may still need [partial copies](super::partial_copy).
    pub(super) fn is_quarantine_over(&self, peer: &KnownPrimary, now: Moment) -> bool {
        peer.standing.quarantine().is_some() && self.quarantine_end(peer, now).is_some_and(|end| end <= now)
    }

    /// Returns when a quarantined member may vote again without a refill, or `None` if time alone does not suffice.
    fn quarantine_end(&self, peer: &KnownPrimary, now: Moment) -> Option<Moment> {
        if peer.is_exposed() {
            return None;
        }
        if peer.standing.is_waived() {
            return Some(now);
        }
        if !self.has_begun() || peer.clock.step.is_some() || !self.knows_longest_ttl(peer) {
            return None;
        }

        let locks_expired = now.after(self.quarantine_left(peer, now));
        Some(locks_expired).max(peer.clock.ignored_until)
    }

    /// Whether a quorum's markers have been read since the loss on `peer`. Others may have a larger maximum ttl.
    fn knows_longest_ttl(&self, peer: &KnownPrimary) -> bool {
        let lost_at = peer.epoch.map(|(_, since)| since);
        let is_fresh =
            |other: &KnownPrimary| other.epoch.is_some() && other.observation.as_ref().map(|it| it.asked) >= lost_at;

        self.peers.iter().filter(|other| other.name == peer.name || is_fresh(other)).count() >= self.quorum().needed()
    }

    /// Encodes `marker` with the size and the format version of the current members.
    pub(super) fn encode_marker(&self, marker: Marker) -> Bytes {
        let members = self.newest_or_configured();
        Marker { total: members.names().len(), needs_record: members.generation() > 1, ..marker }.encode()
    }
}
