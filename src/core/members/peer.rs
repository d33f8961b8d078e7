//! A proxy's view of one configured primary, and how observations update it. No I/O.

use alloc::sync::Arc;

use bytes::Bytes;

use super::age::KnownAge;
use super::clock_steps::KnownClock;
use super::clock_watch::ClockReading;
use super::failover::KnownVector;
use super::incarnations::Checkpoint;
use super::intact::KnownDisk;
use super::marker::{Epoch, Marker, MarkerState};
use super::partial_copy::Copies;
use super::reason::QuarantineReason;
use super::server::KnownServer;
use super::standing::{Event, Phase, Standing};
use super::{Incarnation, Incarnations, Members, Memory, Name, Observation};
use crate::lock::{Drift, Moment};

/// What this proxy knows about one configured primary, whether or not that primary is a member of the set.
///
/// What ends with a standing is in [`Standing`]. The other fields outlast one, or are the evidence from which it follows.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct KnownPrimary {
    /// Initially the configured name, then the one in its copy of the membership record.
    pub(super) name: Name,
    /// The primary's member name as of the last time when all primaries had been read and no two showed the same name.
    pub(super) certain_name: Name,
    pub(super) standing: Standing,
    /// Whether the primary is reachable; `None` until the first connection attempt has ended.
    pub(super) is_reached: Option<bool>,
    /// Whether its latest probe's write was refused.
    pub(super) refuses_writes: bool,
    /// The `run_id` of the primary's server process; `None` before the first connection.
    pub(super) run: Option<Arc<str>>,
    /// The latest read of this server process. It is kept while the primary is unreachable, as the best knowledge.
    pub(super) observation: Option<MarkerObservation>,
    /// The epoch of its latest marker of this set, and when that was first read.
    pub(super) epoch: Option<(Epoch, Moment)>,
    /// When the latest probe was sent that showed it voting under the newest record.
    pub(super) voted_at: Option<Moment>,
    /// Why it is quarantined, for messages. The marker does not store that.
    pub(super) reason: QuarantineReason,
    pub(super) server: KnownServer,
    pub(super) clock: KnownClock,
    /// Whether the primary appears never to have been used: it had neither a marker nor a membership record when first
    /// probed, and has not lost a marker since. `None` before the first probe.
    pub(super) was_blank: Option<bool>,
    /// When an operator stated that no lock is held, until that statement has waived a quarantine or has lapsed.
    pub(super) waived_at: Option<Moment>,
    /// The epoch of its marker when an operator asked to lower `max_ttl`. Only that marker is lowered, so the command does not
    /// fight another proxy's raise.
    pub(super) lowers_epoch: Option<Epoch>,
    pub(super) disk: KnownDisk,
    pub(super) vector: KnownVector,
    pub(super) age: KnownAge,
    pub(super) copies: Copies,
    /// Whether the proxy has started a write or a read of this primary's marker and is still waiting for the reply.
    pub(super) is_busy: bool,
    /// Limits the rate at which a failed write is retried.
    pub(super) next_write_at: Option<Moment>,
}

/// The value of the marker, and the times of the probes that returned it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct MarkerObservation {
    pub(super) value: Option<Bytes>,
    /// `None` if the value is absent or invalid.
    pub(super) marker: Option<Marker>,
    /// Whether the marker's key holds something other than a marker of this set.
    pub(super) is_foreign: bool,
    /// When this proxy first received a reply that showed the primary's marker with its current epoch and state.
    pub(super) first: Moment,
    /// When the latest probe that returned this value was sent.
    pub(super) asked: Moment,
    /// When the latest reply that showed this value was received.
    answered: Moment,
    /// The membership record that the primary stores together with this marker; `None` until it has been read.
    pub(super) record: Option<StoredRecord>,
}

/// The membership record as it was read from one primary.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct StoredRecord {
    pub(super) value: Option<Bytes>,
    /// The members, and the name of the one that stores this copy.
    pub(super) parsed: Option<(Members, Name)>,
    /// When it was first read under the marker's current epoch.
    pub(super) since: Moment,
}

impl KnownPrimary {
    pub(super) fn new(name: Name, drift: Drift) -> Self {
        Self {
            certain_name: name.clone(),
            name,
            is_reached: None,
            refuses_writes: false,
            run: None,
            observation: None,
            epoch: None,
            voted_at: None,

            reason: QuarantineReason::Restarted,
            server: KnownServer::default(),
            clock: KnownClock::new(drift),
            disk: KnownDisk::default(),
            was_blank: None,
            waived_at: None,
            lowers_epoch: None,
            vector: KnownVector::default(),
            age: KnownAge::default(),
            copies: Copies::default(),
            is_busy: false,
            next_write_at: None,
            standing: Standing::Unmarked(None),
        }
    }

    /// Updates what is known about the primary from one read of its clock, marker and membership record. Returns
    /// whether anything new was learned.
    ///
    /// If the marker differs from the known one but may be older, only the clock reading is used. `belongs_to_set` says
    /// whether a marker belongs to this set, given the primary's name and the membership record that it stores.
    pub(super) fn observe(
        &mut self,
        probe: &Observation,
        belongs_to_set: impl Fn(&Name, &Marker, Option<&Members>) -> bool,
    ) -> bool {
        let epoch = self.epoch;
        let has_returned = self.is_reached.replace(true) != Some(true);
        self.is_busy = false;

        let is_known = self.shows(probe.marker.as_ref()) && !self.is_foreign();
        let has_new_marker = !is_known && self.observation.as_ref().is_none_or(|it| probe.clock.asked >= it.answered);
        if has_new_marker {
            self.store_marker(probe, belongs_to_set);
        }

        let has_new_keys = self.store_other_keys(probe) || has_new_marker;
        if has_new_keys {
            self.next_write_at = None;
        }

        // Only a new `forgot` marker accounts for the step. Any other new marker may predate it.
        let is_marked_since = self.epoch != epoch && self.marker().is_some_and(|new| new.state == MarkerState::Forgot);
        let has_stepped = self.clock.observe(probe.clock, is_marked_since);
        has_returned || has_new_keys || has_stepped
    }

    /// Stores the membership record and the crash vector, if they go with the known marker. Returns whether either is new.
    fn store_other_keys(&mut self, probe: &Observation) -> bool {
        let ClockReading { asked, answered, .. } = probe.clock;
        let Some(observation) = self.observation.as_mut().filter(|it| it.value == probe.marker && !it.is_foreign)
        else {
            return false;
        };
        observation.asked = observation.asked.max(asked);
        observation.answered = observation.answered.max(answered);

        let differs = |value: &&Option<Bytes>| observation.record.as_ref().is_none_or(|kept| kept.value != **value);
        let new_record = probe.record.as_ref().filter(differs);
        if let Some(value) = new_record {
            let parsed = value.as_deref().and_then(Members::parse_kept);
            observation.record = Some(StoredRecord { value: owned(value.as_ref()), parsed, since: answered });
        }

        let has_new_vector = self.vector.value != probe.incarnations;
        if has_new_vector {
            self.vector.value = owned(probe.incarnations.as_ref());
            self.vector.entries = probe.incarnations.as_deref().and_then(Incarnations::parse).unwrap_or_default();
            self.read_age(probe.incarnations.as_deref());
            if let Some(checkpoint) = probe.incarnations.as_deref().and_then(Checkpoint::parse) {
                self.vector.checkpoint = Some((checkpoint, answered));
            }
        }

        new_record.is_some() || has_new_vector
    }

    /// Stores a marker that differs from the known one, and notes any loss that it shows.
    fn store_marker(&mut self, probe: &Observation, belongs_to_set: impl Fn(&Name, &Marker, Option<&Members>) -> bool) {
        let ClockReading { asked, answered, .. } = probe.clock;
        let marker = probe.marker.as_deref().and_then(Marker::parse);
        let read = probe.record.as_ref().map(|value| Some(Members::parse_kept(value.as_deref()?)?.0));
        let stored_members = read.as_ref().map_or(self.carried(), Option::as_ref);
        let is_foreign = probe.marker.is_some()
            && !marker.as_ref().is_some_and(|marker| belongs_to_set(&self.name, marker, stored_members));

        let unrecorded = match &marker {
            _ if is_foreign => self.standing.loss(),
            Some(marker) => self.read_marker(marker, probe),
            None => self.read_missing_marker(),
        };
        self.was_blank.get_or_insert(probe.marker.is_none() && !matches!(probe.record, Some(Some(_))));

        let (mut first, mut record) = (answered, None);
        if let Some(MarkerObservation { marker: Some(previous), first: since, record: kept, .. }) =
            self.observation.take()
            && let Some(marker) = marker.as_ref().filter(|_| !is_foreign)
        {
            first = if marker.describes_same_data(&previous) { since } else { answered };
            // The script that changes a record also writes a new epoch, so the same epoch implies the same record.
            record = kept.filter(|_| (marker.epoch, &marker.run) == (previous.epoch, &previous.run));
        }

        let value = owned(probe.marker.as_ref());
        self.observation = Some(MarkerObservation { value, marker, is_foreign, first, asked, answered, record });
        self.apply(Event::Marked { phase: self.written_phase(), unrecorded });
    }

    /// Whether the batch that ends with `probe` ran under one marker: it was known before the batch was sent, and still is there.
    pub(super) fn has_kept_marker_through(&self, probe: &Observation) -> bool {
        self.observation.as_ref().is_some_and(|it| it.value == probe.marker && probe.clock.asked >= it.first)
    }

    /// Whether its next epoch belongs to the recovery from a loss that has been counted already.
    pub(super) fn expects_new_epoch(&self) -> bool {
        match self.standing {
            Standing::Intact(_) | Standing::Grace(..) | Standing::Damaged(_, Phase::Grace(_)) => true,
            Standing::Damaged(loss, _) if loss.reason == QuarantineReason::Intact => true,
            _ => self.is_half_marked(),
        }
    }

    /// Whether the latest probe found exactly this marker.
    pub(super) fn shows(&self, value: Option<&Bytes>) -> bool {
        self.observation.as_ref().is_some_and(|observation| observation.value.as_ref() == value)
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.observation.as_ref().is_some_and(|observation| observation.is_foreign)
    }

    /// Returns the marker last read from the primary; `None` if it has none or the marker belongs to another set.
    pub(super) fn marker(&self) -> Option<&Marker> {
        self.observation.as_ref().filter(|observation| !observation.is_foreign)?.marker.as_ref()
    }

    /// Returns the marker, unless it was loaded from disk or replicated.
    pub(super) fn marker_of_run(&self) -> Option<&Marker> {
        self.marker().filter(|marker| self.run.as_ref() == Some(&marker.run) && !self.has_tainted_marker())
    }

    /// Returns the marker if it describes the member's current data.
    pub(super) fn own_marker(&self) -> Option<&Marker> {
        self.standing.phase().and(self.marker())
    }

    /// Returns what the marker shows, if it was written to this server process.
    pub(super) fn written_phase(&self) -> Option<Phase> {
        self.marker().filter(|marker| self.run.as_ref() == Some(&marker.run)).map(Phase::of)
    }

    /// Whether it may have voted. A snapshot from a quarantine does not show what came afterwards, but a new set has had
    /// only one incarnation of each member.
    pub(super) fn shows_earlier_use(&self) -> bool {
        let is_past_first_wait =
            self.marker().is_some() && !matches!(self.written_phase(), Some(Phase::Quarantined(_)));

        let is_first_generation = self.carried().is_some_and(|members| members.generation() == 1);
        let has_lost_data = Incarnation::ORIGINAL.next(Epoch(0)).precedes(self.vector.entries.of(&self.name));
        is_past_first_wait || is_first_generation && has_lost_data
    }

    /// Whether the primary is marked `forgot`, and has not been given a membership record since.
    pub(super) fn is_half_marked(&self) -> bool {
        self.carried().is_none() && self.standing.is_recovering()
    }

    /// Whether the primary's clock has jumped forward, or is gradually gaining on the proxy's.
    pub(super) fn is_clock_ahead(&self) -> bool {
        self.clock.step.is_some() || self.is_reached == Some(true) && self.clock.watch.is_gaining()
    }

    /// Whether a step of its clock is still unclassified, or has been classified as a majority's large one.
    pub(super) fn distrusts_clock(&self, now: Moment) -> bool {
        self.clock.step.is_some() || self.clock.ignored_until.is_some_and(|until| now < until)
    }

    /// Returns how far the primary's data can be trusted, judging by its marker, its clock and any detected data loss.
    pub(super) fn memory(&self, now: Moment) -> Memory {
        match self.standing {
            Standing::Unmarked(_) | Standing::Superseded(..) => Memory::Blank,
            Standing::Sound(_) if !self.distrusts_clock(now) => Memory::Sound,
            _ => Memory::Forgot,
        }
    }

    pub(super) fn record(&self) -> Option<&StoredRecord> {
        self.observation.as_ref()?.record.as_ref()
    }

    /// The members in the membership record that the primary stores, even if that was loaded from disk or replicated.
    pub(super) fn carried(&self) -> Option<&Members> {
        Some(&self.record()?.parsed.as_ref()?.0)
    }

    /// Likewise, but only beside its [own marker](Self::own_marker).
    pub(super) fn held(&self) -> Option<&Members> {
        self.standing.phase().and(self.carried())
    }

    /// Its name in a record that was written to this process. A copied record would show that of the server that it came
    /// from. A tainted marker suffices, since this proxy can replace it only on a member that it has identified.
    pub(super) fn shown_name(&self) -> Option<&Name> {
        let is_own = self.written_phase().is_some() && self.standing.superseded().is_none();
        self.recorded_name().filter(|_| is_own)
    }

    pub(super) fn recorded_name(&self) -> Option<&Name> {
        Some(&self.record()?.parsed.as_ref()?.1)
    }

    pub(super) fn is_reachable_and_read(&self) -> bool {
        self.is_reached == Some(true) && self.record().is_some()
    }

    pub(super) fn was_read_since(&self, since: Moment) -> bool {
        self.is_reachable_and_read() && self.observation.as_ref().is_some_and(|observation| observation.asked >= since)
    }
}

/// Copies a value that is kept, so that it does not pin the read buffer that it points into.
fn owned(value: Option<&Bytes>) -> Option<Bytes> {
    value.map(|value| Bytes::copy_from_slice(value))
}
